//! Compares JSON documents with those of RedisJSON: replies, dumps, snapshots, and replication in both directions.

use serde_json::Value;

use crate::common::json::{Generator, texts};
use crate::common::{Conn, Kind, Module, Node, ok, seed, wait_until};

const PATIENT: [(&str, &str); 1] = [("repl-timeout", "60")];

/// Whether the command can delete a member, after which Redis moves the last member into the gap.
fn deletes(command: &[String]) -> bool {
    ["JSON.DEL", "JSON.FORGET", "JSON.MERGE"].contains(&command[0].as_str())
}

/// Returns the documents in a form whose equality ignores the order of members.
#[track_caller]
fn unordered(conn: &mut Conn, keys: &[String]) -> Vec<Value> {
    texts(conn, keys).iter().map(|text| serde_json::from_str(text).unwrap()).collect()
}

fn compare_replies(shards: usize, protocol: u8) {
    let Some(redis) = Module::Json.start_redis(&[]) else { return };
    let basalt = Node::start(Kind::Basalt(shards), &[]);
    let ([mut own, mut theirs], seed) = ([basalt.conn(), redis.conn()], seed());
    for conn in [&mut own, &mut theirs] {
        conn.ok(&format!("HELLO {protocol}"));
        Generator::portable(seed, "doc").fill(conn);
    }
    let mut generator = Generator::portable(seed, "doc");
    for step in 0..600 {
        let command = if step % 2 == 0 { generator.write() } else { generator.read() };
        let line: String = command.join(" ").chars().take(200).collect();
        let reply = own.argv(&command);
        assert_eq!(reply, theirs.argv(&command), "{line}");
        let key = &command[1..2];
        if deletes(&command) {
            assert!(unordered(&mut own, key) == unordered(&mut theirs, key), "{line}");
        }
        // A command that fails in Redis may have changed some of its matches.
        if deletes(&command) || reply.is_error() {
            assert_eq!(theirs.argv(&["JSON.SET", &key[0], "$", &texts(&mut own, key)[0]]), ok());
        }
    }
    assert!(texts(&mut own, &generator.keys()) == texts(&mut theirs, &generator.keys()));
}

#[test]
#[ignore = "needs Redis 8.8 with RedisJSON: run tests/peers.sh"]
fn one_shard() {
    compare_replies(1, 2);
}

#[test]
#[ignore = "needs Redis 8.8 with RedisJSON: run tests/peers.sh"]
fn three_shards_in_resp3() {
    compare_replies(3, 3);
}

/// Runs `check` from Redis to Basalt and from Basalt to Redis, with documents of every size on the source.
fn in_both_directions(check: impl Fn(&Node, &mut Node, &mut Generator)) {
    let seed = seed();
    for from_redis in [true, false] {
        let Some(redis) = Module::Json.start_redis(&PATIENT) else { return };
        let basalt = Node::start(Kind::Basalt(2), &PATIENT);
        let (source, mut target) = if from_redis { (redis, basalt) } else { (basalt, redis) };
        let mut generator = Generator::portable(seed, "doc");
        generator.fill(&mut source.conn());
        // Redis stores arrays of numbers in typed forms.
        let numbers = "[[1,255],[-1,-40000],[0.5,1.25],[0.1,1e100],[18446744073709551615],[1,2.0]]";
        source.conn().ok(&format!("JSON.SET doc3 $.numbers {numbers}"));
        check(&source, &mut target, &mut generator);
    }
}

#[test]
#[ignore = "needs Redis 8.8 with RedisJSON: run tests/peers.sh"]
fn payloads_and_snapshots_move_in_both_directions() {
    in_both_directions(|source, target, generator| {
        let ([mut from, mut to], keys) = ([source.conn(), target.conn()], generator.keys());
        let expected = texts(&mut from, &keys);
        for key in &keys {
            let payload = from.ok(&format!("DUMP {key}")).bytes();
            assert_eq!(to.argv(&[b"RESTORE", key.as_bytes(), b"0", &payload]), ok());
        }
        assert!(texts(&mut to, &keys) == expected, "payloads of {:?}", source.kind);

        from.ok("SAVE");
        std::fs::copy(source.server().dir().join("dump.rdb"), target.server().dir().join("dump.rdb")).unwrap();
        target.kill();
        target.restart();
        wait_until("the snapshot is loaded", || target.info().number("loading") == 0);
        assert!(texts(&mut target.conn(), &keys) == expected, "the snapshot of {:?}", source.kind);
    });
}

#[test]
#[ignore = "needs Redis 8.8 with RedisJSON: run tests/peers.sh"]
fn each_server_replicates_the_other() {
    in_both_directions(|primary, replica, generator| {
        let (mut from, keys) = (primary.conn(), generator.keys());
        replica.replicate(primary.port);
        wait_until("the snapshot is loaded", || replica.info().link_up());
        assert!(texts(&mut replica.conn(), &keys) == texts(&mut from, &keys), "the snapshot of {:?}", primary.kind);
        (0..200).for_each(|_| drop(from.argv(&generator.write())));
        assert_eq!(from.ok("WAIT 1 20000").int(), 1, "{}", replica.log());
        assert!(
            unordered(&mut replica.conn(), &keys) == unordered(&mut from, &keys),
            "the stream of {:?}",
            primary.kind
        );
        assert_eq!(primary.info().number("sync_full"), 1, "{}", replica.log());
    });
}
