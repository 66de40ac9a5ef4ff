//! Reads a key's whole value with ordinary commands, in a form that does not depend on the kind of server. `DEBUG
//! DIGEST` cannot do that for Redis 8.8 and Valkey, which digest scores and the expiries of fields in their own ways.

use super::{Conn, Reply};

/// The fields of XINFO that Redis 7.0 lacks.
pub(crate) const NEWER_STREAM_FIELDS: [&str; 9] = [
    "inactive",
    "active-time",
    "nacked-count",
    "idmp-duration",
    "idmp-maxsize",
    "pids-tracked",
    "iids-tracked",
    "iids-added",
    "iids-duplicates",
];

#[derive(Debug)]
pub(crate) struct Contents {
    value: Vec<Reply>,
    /// The expiry time of the key, and then those of a hash's fields. -1 means none.
    expiries_ms: Vec<i64>,
    /// The group and name of each consumer of a stream.
    consumers: Vec<(Reply, Reply)>,
}

impl Contents {
    /// Reads a key over a RESP2 connection.
    pub(crate) fn of(conn: &mut Conn, key: &[u8]) -> Contents {
        let mut key = Key { conn, name: key };
        let kind = key.ask("TYPE", &[]);
        let mut expiries_ms = vec![key.ask("PEXPIRETIME", &[]).int()];
        let mut consumers = Vec::new();
        let mut value = match kind.text().as_str() {
            "string" => vec![key.ask("GET", &[])],
            "list" => key.ask("LRANGE", &[b"0", b"-1"]).items(),
            "set" => sorted(key.ask("SMEMBERS", &[]).items(), 1),
            "zset" => key.scores(),
            "hash" => key.fields(&mut expiries_ms),
            "stream" => key.stream(&mut consumers),
            _ => Vec::new(),
        };
        value.insert(0, kind);
        Contents { value, expiries_ms, consumers }
    }

    /// Leaves out the consumers without pending entries. A claim that finds nothing creates one only on the primary.
    pub(crate) fn without_idle_consumers(self) -> Contents {
        Contents { consumers: Vec::new(), ..self }
    }

    /// Describes the first difference, if there is one. Expiry times may differ by `slack_ms`.
    pub(crate) fn difference(&self, other: &Contents, slack_ms: u64) -> Option<String> {
        let len = self.value.len().max(other.value.len());
        if let Some(at) = (0..len).find(|&at| self.value.get(at) != other.value.get(at)) {
            let (before, here, there) = (self.value.get(at.saturating_sub(1)), self.value.get(at), other.value.get(at));
            return Some(format!("{:?}, after {before:?}: {here:?} and {there:?}", self.value[0]));
        }
        if self.consumers != other.consumers {
            return Some(format!("consumers: {:?} and {:?}", self.consumers, other.consumers));
        }
        let mut pairs = self.expiries_ms.iter().zip(&other.expiries_ms);
        let at = pairs.position(|(&a, &b)| a != b && (a < 0 || b < 0 || a.abs_diff(b) > slack_ms))?;
        let owner = if at == 0 { "the key".to_owned() } else { format!("{:?}", self.value[2 * at - 1]) };
        Some(format!("{owner} expires at {} and at {}", self.expiries_ms[at], other.expiries_ms[at]))
    }
}

struct Key<'a> {
    conn: &'a mut Conn,
    name: &'a [u8],
}

impl Key<'_> {
    fn ask(&mut self, command: &str, more: &[&[u8]]) -> Reply {
        let words = command.split(' ').map(str::as_bytes);
        let args: Vec<&[u8]> = words.chain([self.name]).chain(more.iter().copied()).collect();
        self.conn.argv(&args)
    }

    /// Servers print the same score in different ways, so it is printed again here.
    fn scores(&mut self) -> Vec<Reply> {
        let mut items = self.ask("ZRANGE", &[b"0", b"-1", b"WITHSCORES"]).items();
        for score in items.iter_mut().skip(1).step_by(2) {
            // Adding zero turns -0 into 0. A compact sorted set does not keep the sign.
            let number = score.text().parse::<f64>().expect("a score") + 0.0;
            *score = Reply::Double(number.to_string().into_bytes());
        }
        items
    }

    fn fields(&mut self, expiries_ms: &mut Vec<i64>) -> Vec<Reply> {
        let pairs = sorted(self.ask("HGETALL", &[]).items(), 2);
        let mut args = vec![b"FIELDS".to_vec(), (pairs.len() / 2).to_string().into_bytes()];
        args.extend(pairs.iter().step_by(2).map(Reply::bytes));
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        if !pairs.is_empty() {
            expiries_ms.extend(self.ask("HPEXPIRETIME", &args).items().iter().map(Reply::int));
        }
        pairs
    }

    /// The entries, the counters, and each group with its consumers and pending entries. Idle times are left out.
    fn stream(&mut self, consumers: &mut Vec<(Reply, Reply)>) -> Vec<Reply> {
        let named = |reply: &Reply, names: &[&str]| -> Vec<Reply> {
            let pair = |name: &&str| [Reply::Simple(name.as_bytes().to_vec()), reply.get(name).expect(name)];
            names.iter().flat_map(pair).collect()
        };
        let mut all = self.ask("XRANGE", &[b"-", b"+"]).items();
        all.extend(named(&self.ask("XINFO STREAM", &[]), &["last-generated-id", "entries-added"]));
        for group in self.ask("XINFO GROUPS", &[]).items() {
            all.extend(named(&group, &["name", "last-delivered-id"]));
            let name = group.get("name").expect("a group's name").bytes();
            for consumer in self.ask("XINFO CONSUMERS", &[&name]).items() {
                consumers.push((Reply::Bulk(name.clone()), consumer.get("name").expect("a consumer's name")));
            }
            for entry in self.ask("XPENDING", &[&name, b"-", b"+", b"1000000"]).items() {
                let mut parts = entry.items();
                parts.remove(2);
                all.push(Reply::Array(parts));
            }
        }
        all
    }
}

/// Sorts runs of `width` items by their first item.
fn sorted(items: Vec<Reply>, width: usize) -> Vec<Reply> {
    let mut runs: Vec<&[Reply]> = items.chunks(width).collect();
    runs.sort_by_cached_key(|run| run[0].bytes());
    runs.concat()
}
