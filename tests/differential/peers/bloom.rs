//! Compares Bloom filters with those of RedisBloom: replies, bits, dumps, and replication in both directions.

use crate::common::bloom::{chunks, contents, create_large, random_write, write_randomly};
use crate::common::{Conn, Kind, Module, Node, Rng, seed, wait_until};

const KEYS: [&str; 5] = ["a", "b", "c", "d", "large"];

fn random_read(rng: &mut Rng) -> String {
    let key = rng.pick(&KEYS[..4]);
    match rng.below(6) {
        0 => format!("BF.EXISTS {key} item{}", rng.below(500)),
        1 => format!("BF.MEXISTS {key} item{} item{}", rng.below(500), rng.below(500)),
        2 => format!("BF.INFO {key}{}", rng.pick(&["", " CAPACITY", " SIZE", " FILTERS", " ITEMS", " EXPANSION"])),
        3 => format!("BF.SCANDUMP {key} {}", rng.between(-1, 40)),
        _ => format!("{} {key}", rng.pick(&["BF.CARD", "BF.DEBUG", "TYPE", "OBJECT ENCODING"])),
    }
}

#[track_caller]
fn assert_same_filters(one: &mut Conn, other: &mut Conn) {
    KEYS.iter().for_each(|key| assert!(contents(one, key) == contents(other, key), "{key}"));
}

#[test]
#[ignore = "needs Redis 8.8 with RedisBloom: run tests/peers.sh"]
fn random_commands_get_the_same_replies() {
    let mut rng = Rng::new(seed());
    for (shards, protocol) in [(1, 2), (3, 3)] {
        let Some(redis) = Module::Bloom.start_redis(&[]) else { return };
        let basalt = Node::start(Kind::Basalt(shards), &[]);
        let [mut own, mut theirs] = [basalt.conn(), redis.conn()];
        own.ok(&format!("HELLO {protocol}"));
        theirs.ok(&format!("HELLO {protocol}"));
        for _ in 0..10_000 {
            let line = if rng.chance(2) { random_write(&mut rng, &KEYS[..4]) } else { random_read(&mut rng) };
            assert_eq!(own.cmd(&line), theirs.cmd(&line), "{line}");
        }
        assert_same_filters(&mut own, &mut theirs);
        for name in theirs.ok("ACL CAT bloom").items() {
            let line = format!("COMMAND INFO {}", name.text());
            let mut expected = theirs.ok(&line).items()[0].items();
            // Basalt's arities always cover the key.
            if expected[1].int() == -1 {
                expected[1] = crate::common::Reply::Int(-2);
            }
            // From the name to the ACL categories.
            assert_eq!(own.ok(&line).items()[0].items()[..7], expected[..7]);
        }
    }
}

#[test]
#[ignore = "needs Redis 8.8 with RedisBloom: run tests/peers.sh"]
fn filters_move_in_both_directions() {
    let Some(redis) = Module::Bloom.start_redis(&[]) else { return };
    let (basalt, mut rng) = (Node::start(Kind::Basalt(2), &[]), Rng::new(seed()));
    for (source, target) in [(&redis, &basalt), (&basalt, &redis)] {
        let [mut from, mut to] = [source.conn(), target.conn()];
        source.promote();
        from.ok("FLUSHALL");
        create_large(&mut from, "large");
        from.ok("BF.INSERT small CAPACITY 2 ITEMS a b c d e f g");
        for key in ["large", "small"] {
            to.ok("DEL loaded restored");
            for (iterator, data) in chunks(&mut from, key) {
                to.argv(&[&b"BF.LOADCHUNK"[..], b"loaded", iterator.to_string().as_bytes(), &data]);
            }
            to.argv(&[&b"RESTORE"[..], b"restored", b"0", &from.ok(&format!("DUMP {key}")).bytes()]);
            let original = contents(&mut from, key);
            assert!(contents(&mut to, "loaded") == original && contents(&mut to, "restored") == original, "{key}");
        }
        write_randomly(&mut from, &mut rng, &KEYS[..4], 200);
        target.replicate(source.port);
        wait_until("the snapshot is loaded", || target.info().link_up());
        write_randomly(&mut from, &mut rng, &KEYS[..4], 2000);
        assert_eq!(from.ok("WAIT 1 10000").int(), 1, "{}", target.log());
        assert_same_filters(&mut from, &mut to);
        assert_eq!(source.info().number("sync_full"), 1, "{}", target.log());
    }
}
