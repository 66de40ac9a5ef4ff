//! Compares the keyspace events of Redis 8.8 with Basalt's: `overwritten`, `type_changed` and the subkey channels.

use crate::common::{Conn, Kind, Node, Reply, Rng, seed};
use std::collections::BTreeMap;

const ROUNDS: usize = 60;
const COMMANDS_PER_ROUND: usize = 50;
/// Enough keys that each shard has one.
const MARKERS: usize = 12;

/// `k` is a key, `f` a field, and `dump` a DUMP payload.
const COMMANDS: &[&str] = &[
    "SET k 1",
    "SET k 1 XX GET",
    "SET k 2 IFEQ 1 EX 1000",
    "SETEX k 1000 1",
    "SETNX k 1",
    "GETSET k 1",
    "MSET k 1 k 2",
    "MSETNX k 1 k 2",
    "MSETEX 2 k 1 k 2",
    "INCR k",
    "INCREX k",
    "APPEND k 1",
    "BITOP OR k k k",
    "BITOP ONE k k k",
    "RPUSH k 1",
    "SADD k 1",
    "ZADD k 1 a",
    "GEOADD k 1 1 a",
    "SORT k STORE k",
    "SUNIONSTORE k k k",
    "SINTERSTORE k k",
    "SDIFFSTORE k k",
    "ZUNIONSTORE k 1 k AGGREGATE COUNT",
    "ZINTERSTORE k 1 k",
    "ZDIFFSTORE k 1 k",
    "ZRANGESTORE k k 0 -1",
    "GEOSEARCHSTORE k k FROMLONLAT 1 1 BYRADIUS 1 km",
    "RENAME k k",
    "RENAMENX k k",
    "COPY k k REPLACE",
    "COPY k k DB 1 REPLACE",
    "RESTORE k 0 dump REPLACE",
    "DEL k k",
    "DEL k k",
    "DEL k k",
    "HSET k f 1 f 2",
    "HSET k f 1 f 2",
    "HMSET k f 1",
    "HSETNX k f 1",
    "HINCRBY k f 1",
    "HINCRBYFLOAT k f 1",
    "HDEL k f f",
    "HGETDEL k FIELDS 2 f f",
    "HEXPIRE k 1000 FIELDS 2 f f",
    "HEXPIRE k 0 FIELDS 2 f f",
    "HPERSIST k FIELDS 2 f f",
    "HSETEX k EX 1000 FIELDS 2 f 1 f 2",
    "HSETEX k FXX PXAT 1 FIELDS 1 f 1",
    "HSETEX k KEEPTTL FIELDS 1 f 1",
    "HGETEX k PERSIST FIELDS 2 f f",
    "HGETEX k EX 1000 FIELDS 2 f f",
    "HGETEX k PXAT 1 FIELDS 2 f f",
    "EVAL return{redis.pcall('HSET',KEYS[1],'a',1),redis.pcall('SET',KEYS[2],1)} 2 k k",
];
const KEYS: [&str; 6] = ["<a>", "<b>", "<c>", "<d>", "<e\n>", "<f|>"];

struct Side {
    _node: Node,
    conn: Conn,
    subscriber: Conn,
}

impl Side {
    fn start(kind: Kind, protocol: u8) -> Side {
        let node = Node::start(kind, &[("notify-keyspace-events", "KEAnocSTIV")]);
        let mut subscriber = node.conn();
        subscriber.ok(&format!("HELLO {protocol}"));
        subscriber.ok("PSUBSCRIBE __*");
        Side { conn: node.conn(), _node: node, subscriber }
    }

    /// Returns the messages so far for each key. Shards do not order the events of different keys.
    fn messages(&mut self) -> BTreeMap<&'static str, Vec<String>> {
        let (mut messages, mut missing) = (BTreeMap::<_, Vec<_>>::new(), MARKERS);
        (0..MARKERS).for_each(|marker| drop(self.conn.ok(&format!("XADD marker{marker} * f v"))));
        while missing > 0 {
            let items = self.subscriber.read().unwrap().items();
            let message = format!("{} {}", items[2].text(), items[3].text());
            missing -= usize::from(message.starts_with("__keyevent@0__:xadd"));
            if let Some(key) = KEYS.into_iter().find(|key| message.contains(key)) {
                messages.entry(key).or_default().push(message);
            }
        }
        messages
    }
}

fn compare(shards: usize, protocol: u8) {
    let (mut redis, mut basalt) = (Side::start(Kind::Redis8, protocol), Side::start(Kind::Basalt(shards), protocol));
    let mut rng = Rng::new(seed());
    redis.conn.ok("SADD payload 1");
    let dump = redis.conn.ok("DUMP payload").bytes();
    for _ in 0..ROUNDS {
        let mut script = Vec::new();
        for _ in 0..COMMANDS_PER_ROUND {
            let template = rng.pick(COMMANDS);
            let fill = |word: &str| match word {
                "k" => rng.pick(&KEYS).into(),
                "f" => rng.pick(&["a", "bc", "", "1:x,"]).into(),
                "dump" => dump.clone(),
                _ => word.into(),
            };
            let args: Vec<Vec<u8>> = template.split(' ').map(fill).collect();
            script.push(args.iter().cloned().map(Reply::Bulk).collect::<Vec<_>>());
            assert_eq!(redis.conn.argv(&args).is_error(), basalt.conn.argv(&args).is_error(), "{script:?}");
        }
        let (there, here) = (redis.messages(), basalt.messages());
        for key in KEYS {
            assert_eq!(there.get(key), here.get(key), "{script:?}");
        }
    }
}

#[test]
#[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
fn one_shard() {
    compare(1, 2);
}

#[test]
#[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
fn three_shards_in_resp3() {
    compare(3, 3);
}
