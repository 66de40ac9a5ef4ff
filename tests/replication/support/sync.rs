//! Waits until replicas have their primary's data, and reports the differences if they never do.

use crate::common::node::{Info, Node};
use crate::common::{Conn, Reply, WAIT_TIMEOUT, wait_up_to};
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

/// Long enough for a full resync under load on a busy machine.
const SYNC_TIMEOUT: Duration = WAIT_TIMEOUT.saturating_mul(3);
const DATABASES: usize = 16;

#[track_caller]
pub(crate) fn wait_link_up(replica: &Node) {
    wait_up_to(SYNC_TIMEOUT, &format!("port {} has its link up", replica.port), || {
        replica.try_info().is_ok_and(|info| info.link_up())
    });
}

/// Waits until every replica has reached the primary's offset and has the same keys, values and expiry times. Clients
/// must not write to the primary meanwhile, but keys may expire.
#[track_caller]
pub(crate) fn wait_synced(primary: &Node, replicas: &[&Node]) {
    let ports: Vec<u16> = replicas.iter().map(|node| node.port).collect();
    wait_synced_to(primary.port, &ports);
}

#[track_caller]
pub(crate) fn wait_synced_to(primary: u16, replicas: &[u16]) {
    let mut last = String::from("nothing was compared");
    let equal = |last: &mut String| {
        let compared = compare(primary, replicas);
        *last = match compared {
            Ok(None) => return true,
            Ok(Some(difference)) => difference,
            Err(e) => format!("a node did not answer: {e}"),
        };
        false
    };
    let start = std::time::Instant::now();
    while !equal(&mut last) {
        if start.elapsed() > SYNC_TIMEOUT {
            let details = replicas.iter().map(|&replica| differences(primary, replica)).collect::<Vec<_>>();
            panic!("not synced after {SYNC_TIMEOUT:?}: {last}\n{}", details.join("\n"));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Returns the current difference between the nodes, if any. Offsets are compared first.
fn compare(primary: u16, replicas: &[u16]) -> io::Result<Option<String>> {
    let mut conn = connect_with_long_timeout(primary)?;
    // Remove expired keys first, so that no node is compared in the middle of expiring them.
    for db in 0..DATABASES {
        ask(&mut conn, &["SELECT", &db.to_string()])?;
        ask(&mut conn, &["KEYS", "*"])?;
    }
    let offset = Info::from(&mut conn)?.offset();
    let mut others = Vec::new();
    for &replica in replicas {
        let mut other = connect_with_long_timeout(replica)?;
        let info = Info::from(&mut other)?;
        if !info.link_up() {
            return Ok(Some(format!("the link of {replica} is down")));
        }
        if info.offset() < offset {
            return Ok(Some(format!("{replica} is at {} of {offset}", info.offset())));
        }
        others.push((replica, other));
    }
    let times = times(&mut conn)?;
    for (replica, mut other) in others {
        if !is_comparable(&mut conn)? || !is_comparable(&mut other)? {
            let (here, there) = (values(&mut conn)?, values(&mut other)?);
            let differs = |key: &&Key| here.get(*key) != there.get(*key);
            if let Some(key) = here.keys().chain(there.keys()).find(differs) {
                let (name, here, there) = (crate::common::conn::escape(&key.1), here.get(key), there.get(key));
                return Ok(Some(format!(
                    "database {}, key {name}: {here:?} on {primary}, {there:?} on {replica}",
                    key.0
                )));
            }
        } else {
            let (digest, theirs) = (ask(&mut conn, &["DEBUG", "DIGEST"])?, ask(&mut other, &["DEBUG", "DIGEST"])?);
            if theirs != digest {
                return Ok(Some(format!("the digest of {primary} is {digest:?}, that of {replica} is {theirs:?}")));
            }
        }
        if self::times(&mut other)? != times {
            return Ok(Some(format!("expiry times of {primary} and {replica} differ")));
        }
    }
    Ok(None)
}

fn connect_with_long_timeout(port: u16) -> io::Result<Conn> {
    let conn = Conn::try_open(&format!("127.0.0.1:{port}"))?;
    conn.set_timeout(WAIT_TIMEOUT);
    Ok(conn)
}

fn ask(conn: &mut Conn, args: &[&str]) -> io::Result<Reply> {
    conn.send(args)?;
    match conn.read()? {
        reply if reply.is_error() => Err(io::Error::other(format!("{args:?}: {reply:?}"))),
        reply => Ok(reply),
    }
}

type Key = (usize, Vec<u8>);

/// Runs `command` on every visible key and returns the replies.
fn of_every_key(conn: &mut Conn, command: &str) -> io::Result<BTreeMap<Key, Reply>> {
    let mut all = BTreeMap::new();
    for db in 0..DATABASES {
        ask(conn, &["SELECT", &db.to_string()])?;
        let keys = ask(conn, &["KEYS", "*"])?.items();
        for some in keys.chunks(100) {
            let requests = some.iter().map(|key| crate::common::conn::encode(&[command.as_bytes(), &key.bytes()]));
            conn.send_raw(&requests.collect::<Vec<_>>().concat())?;
            for key in some {
                all.insert((db, key.bytes()), conn.read()?);
            }
        }
    }
    Ok(all)
}

/// Returns whether the node's digests match Redis 7.0's. From 7.2 on, and so in Valkey, scores are digested in another
/// form.
fn is_comparable(conn: &mut Conn) -> io::Result<bool> {
    Ok(!ask(conn, &["INFO", "server"])?.text().contains("valkey_version"))
}

/// Returns every key's value in comparable form: sorted sets in full, and a digest for all other types.
fn values(conn: &mut Conn) -> io::Result<BTreeMap<Key, Reply>> {
    let mut all = of_every_key(conn, "TYPE")?;
    for ((db, key), value) in &mut all {
        ask(conn, &["SELECT", &db.to_string()])?;
        let is_sorted_set = *value == Reply::Simple(b"zset".to_vec());
        let request: [&[u8]; 5] = [b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"];
        let digest: [&[u8]; 3] = [b"DEBUG", b"DIGEST-VALUE", key];
        conn.send(if is_sorted_set { &request[..] } else { &digest[..] })?;
        *value = match conn.read()? {
            // Some servers print large scores as integers, and others with an exponent.
            Reply::Array(items) => Reply::Array(items.into_iter().map(normalise_number).collect()),
            digest => digest,
        };
    }
    Ok(all)
}

/// Normalises a numeric string to Rust's formatting.
fn normalise_number(item: Reply) -> Reply {
    let number = std::str::from_utf8(&item.bytes()).ok().and_then(|text| text.parse::<f64>().ok());
    number.map_or(item, |number| Reply::Bulk(number.to_string().into_bytes()))
}

/// Returns the expiry time of every key. The digest reflects only whether a key has one.
fn times(conn: &mut Conn) -> io::Result<BTreeMap<Key, Reply>> {
    of_every_key(conn, "PEXPIRETIME")
}

/// Lists some keys that differ, for a failure message.
fn differences(primary: u16, replica: u16) -> String {
    let contents = |port: u16| {
        let mut conn = connect_with_long_timeout(port)?;
        Ok::<_, io::Error>((of_every_key(&mut conn, "GET")?, times(&mut conn)?))
    };
    let (here, there) = match (contents(primary), contents(replica)) {
        (Ok(here), Ok(there)) => (here, there),
        (here, there) => return format!("{primary}: {:?}, {replica}: {:?}", here.err(), there.err()),
    };
    let mut keys: Vec<&Key> = here.0.keys().chain(there.0.keys()).collect();
    keys.sort();
    keys.dedup();
    let differ = |key: &&Key| here.0.get(*key) != there.0.get(*key) || here.1.get(*key) != there.1.get(*key);
    let found: Vec<&Key> = keys.into_iter().filter(differ).collect();
    let shown: Vec<String> = found
        .iter()
        .take(8)
        .map(|key| {
            let of = |values: &BTreeMap<Key, Reply>, times: &BTreeMap<Key, Reply>| {
                format!("{:?} until {:?}", values.get(*key), times.get(*key))
            };
            let name = crate::common::conn::escape(&key.1);
            format!("  {} {name}: {} / {}", key.0, of(&here.0, &here.1), of(&there.0, &there.1))
        })
        .collect();
    format!("{primary} / {replica}: {} keys differ\n{}", found.len(), shown.join("\n"))
}
