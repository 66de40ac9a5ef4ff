//! Chooses the keys and values of generated writes by the names of their arguments, so that most writes have an effect.
//!
//! It avoids the calls whose effect differs even between two nodes of one Redis: lexical ranges over unequal scores,
//! and ties in SORT BY.

use super::grammar::Command;
use crate::common::{Conn, Kind, Node, Reply, Rng};
use crate::differential::generator::Args;
use std::time::{SystemTime, UNIX_EPOCH};

/// The longest expiry that ends during a test. All others last for days.
pub(super) const SHORT_TTL_MS: i64 = 30;
const DAY_MS: i64 = 86_400_000;
/// A key's name begins with its pool, and the keys of a pool have one type.
const POOLS: [&str; 10] =
    ["string", "number", "bitmap", "hyperloglog", "list", "set", "sorted-set", "geo", "hash", "stream"];
const KEYS_PER_POOL: usize = 3;
const RECENT_IDS: usize = 12;
const PASSWORD: &str = "target";

pub(super) fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock after 1970").as_millis() as i64
}

pub(super) struct Values {
    pub rng: Rng,
    /// How often each repeated argument of this call occurs, and thus the value of `numkeys` and the like.
    pub repeats: usize,
    /// The pool of this call's keys.
    pool: &'static str,
    /// The latest IDs that XADD has returned.
    ids: Vec<String>,
    serial: u64,
    /// The source of payloads for RESTORE.
    primary: Conn,
    /// The target of MIGRATE.
    target: Node,
}

impl Values {
    pub(super) fn new(seed: u64, primary: &Node) -> Values {
        let kind = if let Kind::Basalt(_) = primary.kind { Kind::Basalt(1) } else { primary.kind };
        let (target, ids) = (Node::start(kind, &[("requirepass", PASSWORD)]), vec!["1-1".to_owned()]);
        Values { rng: Rng::new(seed), repeats: 1, pool: "", ids, serial: 0, primary: primary.conn(), target }
    }

    pub(super) fn begin(&mut self, command: &Command) {
        self.repeats = 1 + self.rng.below(3);
        self.serial += 1;
        self.pool = match command.name.as_str() {
            "incr" | "incrby" | "decr" | "decrby" | "incrbyfloat" | "increx" => "number",
            "sort" => self.rng.pick(&["list", "set", "sorted-set"]),
            "zremrangebylex" => "lexical",
            "zadd" | "zrangestore" if self.rng.chance(3) => "lexical",
            _ => POOLS.into_iter().find(|pool| *pool == command.group).unwrap_or_else(|| self.rng.pick(&POOLS)),
        };
    }

    pub(super) fn note_reply(&mut self, command: &Command, reply: &Reply) {
        if let ("xadd", Reply::Bulk(_)) = (command.name.as_str(), reply) {
            self.ids.insert(0, reply.text());
            self.ids.truncate(RECENT_IDS);
        }
    }

    pub(super) fn key(&mut self, command: &Command, argument: &str) -> Vec<u8> {
        let pool = match (command.name.as_str(), argument) {
            ("sort", "destination") => "list",
            ("zrangestore", "dst") => "sorted-set",
            ("zunionstore" | "zinterstore" | "zdiffstore", "key") if self.rng.chance(4) => "set",
            ("geosearchstore", "destination") | (_, "storekey" | "storedistkey") => "found",
            _ => self.pool,
        };
        format!("{pool}:{}", self.rng.below(KEYS_PER_POOL)).into_bytes()
    }

    /// Returns the value of an argument that follows `before`.
    pub(super) fn value(&mut self, command: &Command, argument: &str, before: &Args) -> Vec<u8> {
        let name = command.name.as_str();
        if argument == "serialized-value" {
            return self.payload(command);
        }
        let follows = |token: &str| before.iter().any(|arg| arg == token.as_bytes());
        let text = match (name, argument) {
            (_, "numkeys" | "numfields" | "numids") => self.repeats.to_string(),
            (_, "num-vertices") => {
                self.repeats += 2;
                self.repeats.to_string()
            }
            ("xreadgroup", "milliseconds") => "1".into(),
            ("xclaim", "unix-time-milliseconds") => now_ms().to_string(),
            (_, "seconds") => (self.ttl_ms() / 1000).to_string(),
            (_, "milliseconds") => self.ttl_ms().to_string(),
            (_, "unix-time-seconds") => ((now_ms() + self.ttl_ms()) / 1000 - 1).to_string(),
            (_, "unix-time-milliseconds") => (now_ms() + self.ttl_ms()).to_string(),
            (_, "ttl") => self.rng.pick(&[0, 0, DAY_MS, now_ms() + DAY_MS]).to_string(),
            ("migrate", "host") => "127.0.0.1".into(),
            ("migrate", "port") => self.target.port.to_string(),
            ("migrate", "timeout") => "10000".into(),
            (_, "timeout") => "0.001".into(),
            (_, "auth" | "password") => PASSWORD.into(),
            (_, "username") => "default".into(),
            (_, "db" | "destination-db" | "index1" | "index2") | ("setbit", "value") => self.number(0, 1),
            ("pfdebug", "subcommand") => "TODENSE".into(),
            (_, "library-name") => format!("library{}", self.rng.below(2)),
            (_, "function-code") => {
                let (n, serial) = (self.rng.below(2), self.serial);
                format!("#!lua name=library{n}\nredis.register_function('f{n}', function() return {serial} end)")
            }
            (_, "encoding") => self.one_of(&["u4", "i8", "u33"]),
            (_, "by-pattern") => "nosort".into(),
            (_, "get-pattern") => self.one_of(&["#", "string:*", "hash:*->1"]),
            (_, "ifdeq-digest" | "ifdne-digest") => "fb95a7322f5da314".into(),
            (_, "lowerbound") => self.number(-20, 0),
            (_, "upperbound") => self.number(0, 20),
            (_, "longitude" | "latitude") => format!("{}.{:06}", self.number(10, 12), self.rng.below(1_000_000)),
            (_, "radius" | "width" | "height") => self.one_of(&["100", "300", "200000", "900000"]),
            ("zadd", "score") if self.pool == "lexical" => "0".into(),
            (_, "min" | "max") if self.pool == "lexical" => self.one_of(&["-", "+", "[2", "(5"]),
            (_, "score" | "weight" | "float") | ("zincrby" | "incrbyfloat" | "hincrbyfloat", "increment") => {
                self.one_of(&["1", "2", "-3", "0.5", "0.1", "7.25"])
            }
            (_, "threshold") if follows("MAXLEN") => self.number(3, 30),
            ("xreadgroup", "id") => ">".into(),
            ("xadd", "id") | (_, "last-id") => format!("{}-{}", now_ms(), self.serial),
            ("xautoclaim", "start") => "0".into(),
            (_, "id" | "lastid" | "stream-id" | "max-deleted-id" | "threshold") => {
                self.ids[self.rng.below(self.ids.len())].clone()
            }
            (_, "entries-added") => (self.serial + 100).to_string(),
            (_, "min-idle-time") => self.one_of(&["0", "0", "5"]),
            (_, "group" | "consumer" | "pid" | "channel") => format!("{argument}{}", self.rng.below(2)),
            (_, "idmp-duration" | "idmp-maxsize") => self.number(1, 200),
            (_, "count" | "entriesread" | "frequency" | "ms") => self.number(1, 4),
            (_, "offset") => self.number(0, 20),
            (_, "start" | "min") => self.number(0, 2),
            (_, "index" | "stop" | "max" | "increment" | "decrement" | "integer") => self.number(-3, 6),
            ("bitfield", "value") => self.number(-300, 300),
            (_, "value" | "element" | "member" | "field") if self.rng.chance(50) => "long".repeat(20),
            ("pfadd", "element") => self.number(0, 100_000),
            (_, "value" | "element" | "member" | "field" | "pivot" | "iid" | "message")
            | (_, "ifeq-value" | "ifne-value" | "comparison-value") => self.number(0, 7),
            _ => panic!("no value is known for the argument {argument} of {name}"),
        };
        text.into_bytes()
    }

    fn number(&mut self, low: i64, high: i64) -> String {
        self.rng.between(low, high).to_string()
    }

    fn one_of(&mut self, texts: &[&str]) -> String {
        self.rng.pick(texts).to_owned()
    }

    fn ttl_ms(&mut self) -> i64 {
        match self.rng.below(8) {
            0 => 0,
            1 => self.rng.between(1, SHORT_TTL_MS),
            _ => self.rng.between(DAY_MS, 9 * DAY_MS),
        }
    }

    fn payload(&mut self, command: &Command) -> Vec<u8> {
        let source = self.key(command, "key");
        let request: [&[u8]; 2] =
            if command.group == "scripting" { [b"FUNCTION", b"DUMP"] } else { [b"DUMP", &source] };
        if let Reply::Bulk(payload) = self.primary.argv(&request) { payload } else { Vec::new() }
    }
}
