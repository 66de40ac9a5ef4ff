//! Data for which Redis and Valkey have different RDB types, and the snapshots of servers with modules.

use std::fs;

use crate::common::node::Info;
use crate::common::{Conn, Kind, Node, Reply, wait_until};
use crate::replication::support::{wait_link_up, wait_synced};

/// The DUMP payload of a hash whose field `a` expires at `AT_MS` and whose field `b` does not.
const VALKEY_9_HASH: &[u8] =
    b"\x16\x02\x01a\xc0\x01\x00@\x94R\xa3\x03\x00\x00\x01b\xc0\x02\xff\xff\xff\xff\xff\xff\xff\xffP\x00\xd7\xc8\xef\xadKc+\xce";
/// The DUMP payload of the string `x` from Redis 8.8, with RDB version 14.
const REDIS_8_STRING: &[u8] = b"\x00\x01x\x0e\x00P\xdb^ \xee\xdb\\\xa1";
/// The FUNCTION DUMP payload of one library from Redis 8.8.
const REDIS_8_LIBRARY: &[u8] =
    b"\xf5@B#!lua name=a\nredis.register_function('f', function() return 7 end)\x0e\x00\t\x13\x02K6\xc7\xb9e";
const AT_MS: i64 = 4_000_000_000_000;
const TRAILER_BYTES: usize = 10;

/// One hash in each encoding, and one that is written in pieces.
const HASHES: [(&str, i64); 3] = [("small", 4), ("medium", 600), ("large", 5000)];

/// Gives every second field an expiry of its own, and adds a large hash without any.
fn fill(conn: &mut Conn) {
    let script = "for i = 1, ARGV[1] do
        redis.call('HSET', KEYS[1], 'f' .. i, i)
        if i % ARGV[2] == 0 then
            redis.call('HPEXPIREAT', KEYS[1], string.format('%d', ARGV[3] + i), 'FIELDS', 1, 'f' .. i)
        end
    end";
    for (key, fields, step) in
        HASHES.map(|(key, fields)| (key, fields, "2")).into_iter().chain([("plain", 5000, "9999")])
    {
        let reply = conn.argv(&["EVAL", script, "1", key, &fields.to_string(), step, &AT_MS.to_string()]);
        assert!(reply.is_nil(), "{reply:?}");
    }
}

/// One stream that is written at once, and one that is written in pieces.
const STREAMS: [(&str, i64); 2] = [("short", 3), ("long", 3000)];

/// Adds streams with an idempotent producer, and with two pending entries of which one is released.
fn fill_streams(conn: &mut Conn) {
    for (key, entries) in STREAMS {
        let script = "for i = 2, ARGV[1] do redis.call('XADD', KEYS[1], i .. '-0', 'f', i) end";
        assert!(conn.argv(&["EVAL", script, "1", key, &entries.to_string()]).is_nil());
        conn.ok(&format!("XADD {key} IDMP producer message * f 1"));
        conn.ok(&format!("XGROUP CREATE {key} g 0"));
        conn.ok(&format!("XREADGROUP GROUP g c COUNT 2 STREAMS {key} >"));
        assert_eq!(conn.cmd(&format!("XNACK {key} g FAIL IDS 1 2-0")).int(), 1);
    }
}

#[track_caller]
fn assert_streams_converted(node: &Node) {
    let mut conn = node.conn();
    for (key, entries) in STREAMS {
        assert_eq!(conn.cmd(&format!("XLEN {key}")).int(), entries);
        let pending = conn.cmd(&format!("XPENDING {key} g - + 10")).items();
        let owners: Vec<String> = pending.iter().map(|entry| entry.items()[1].text()).collect();
        assert_eq!(owners, ["released-by-xnack", "c"]);
    }
}

#[track_caller]
fn assert_filled(node: &Node) {
    wait_until("the node has loaded", || node.try_info().is_ok_and(|info: Info| info.number("loading") == 0));
    let mut conn = node.conn();
    assert_eq!(conn.cmd("HLEN plain").int(), 5000);
    for (key, fields) in HASHES {
        let names = (1..=fields).map(|i| format!(" f{i}")).collect::<String>();
        let times = conn.cmd(&format!("HPEXPIRETIME {key} FIELDS {fields}{names}"));
        let expected = (1..=fields).map(|i| if i % 2 == 0 { AT_MS + i } else { -1 });
        assert!(times.items().iter().map(Reply::int).eq(expected), "{key} on {:?}", node.kind);
        let values = conn.cmd(&format!("HMGET {key}{names}"));
        assert!(values.items().iter().map(Reply::text).eq((1..=fields).map(|i| i.to_string())), "{key}");
    }
}

fn restore(conn: &mut Conn, key: &str, payload: &[u8]) {
    assert_eq!(conn.argv(&[b"RESTORE", key.as_bytes(), b"0", payload]).text(), "OK");
}

/// Saves in Valkey's dialect, and starts a server of kind `next` on that file.
fn restart_from_valkey_file(next: Kind) {
    let mut node = Node::start(Kind::Basalt(2), &[]);
    fill(&mut node.conn());
    fill_streams(&mut node.conn());
    node.set("rdb-dialect", "valkey");
    node.conn().ok("SAVE");
    node.stop();
    let file = fs::read(node.file.with_file_name("dump.rdb")).expect("the snapshot exists");
    assert!(file.starts_with(b"VALKEY080"));
    node.kind = next;
    node.write_file(&node.config_file().replace("shards 2\n", ""));
    node.restart();
    assert_filled(&node);
    assert_streams_converted(&node);
}

#[test]
fn a_file_in_valkeys_dialect_is_read_back() {
    restart_from_valkey_file(Kind::Basalt(1));
}

#[test]
fn choosing_valkeys_dialect_warns_once_of_the_state_that_streams_lose() {
    const WARNING: &str = "'rdb-dialect valkey' saves streams without their idempotent producers";
    let node = Node::start(Kind::Basalt(2), &[("rdb-dialect", "valkey")]);
    let warnings = || node.log().matches(WARNING).count();
    assert_eq!(warnings(), 1, "{}", node.log());
    fill_streams(&mut node.conn());
    node.conn().ok("SAVE");
    node.set("rdb-dialect", "redis");
    assert_eq!(warnings(), 1, "{}", node.log());
    node.set("rdb-dialect", "valkey");
    wait_until("CONFIG SET has warned", || warnings() == 2);
}

#[test]
fn dump_in_valkeys_dialect_has_valkeys_bytes() {
    let node = Node::start(Kind::Basalt(1), &[("rdb-dialect", "valkey")]);
    let mut conn = node.conn();
    restore(&mut conn, "h", VALKEY_9_HASH);
    let payload = conn.cmd("DUMP h").bytes();
    assert_eq!(payload[..payload.len() - TRAILER_BYTES], VALKEY_9_HASH[..VALKEY_9_HASH.len() - TRAILER_BYTES]);
}

#[test]
fn a_payload_of_a_newer_server_reaches_every_replica() {
    let primary = Node::start(Kind::Basalt(2), &[]);
    let (redis, basalt) = (Node::start(Kind::Redis, &[]), Node::start(Kind::Basalt(1), &[]));
    [&redis, &basalt].iter().for_each(|replica| replica.replicate(primary.port));
    wait_synced(&primary, &[&redis, &basalt]);
    restore(&mut primary.conn(), "s", REDIS_8_STRING);
    assert_eq!(primary.conn().argv(&[&b"FUNCTION"[..], b"RESTORE", REDIS_8_LIBRARY, b"REPLACE"]).text(), "OK");
    wait_synced(&primary, &[&redis, &basalt]);
    assert_eq!(redis.conn().cmd("FUNCTION LIST").items().len(), 1);
    assert_eq!(redis.conn().cmd("GET s").text(), "x");
    restore(&mut primary.conn(), "h", VALKEY_9_HASH);
    wait_synced(&primary, &[&basalt]);
    assert_eq!(basalt.conn().cmd("HPEXPIRETIME h FIELDS 2 a b"), Reply::Array(vec![Reply::Int(AT_MS), Reply::Int(-1)]));
}

#[test]
fn a_long_key_is_not_repeated_for_each_restored_field() {
    let (primary, replica) = (Node::start(Kind::Basalt(1), &[]), Node::start(Kind::Basalt(1), &[]));
    let mut conn = primary.conn();
    fill(&mut conn);
    replica.replicate(primary.port);
    wait_synced(&primary, &[&replica]);
    let (payload, before) = (conn.cmd("DUMP large").bytes(), primary.info().offset());
    restore(&mut conn, &"k".repeat(20_000), &payload);
    wait_synced(&primary, &[&replica]);
    assert!(primary.info().offset() - before < 1 << 20);
}

/// Redis 8.8 wrote the file, with a module that saves one item of each kind before the keys and after them.
#[test]
fn the_aux_records_of_a_module_are_skipped_and_logged() {
    let mut node = Node::start(Kind::Basalt(2), &[]);
    node.stop();
    fs::write(node.file.with_file_name("dump.rdb"), include_bytes!("fixtures/module-aux.rdb"))
        .expect("a writable folder");
    node.restart();
    wait_until("the key is loaded", || node.conn().cmd("GET k") == Reply::Bulk(b"v".to_vec()));
    assert_eq!(node.log().matches("module type 'sampleaux'").count(), 2, "{}", node.log());
}

mod peers {
    use super::*;

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn expiring_fields_travel_from_valkey_to_redis_and_back() {
        for (first, last) in [(Kind::Valkey, Kind::Redis8), (Kind::Redis8, Kind::Valkey)] {
            for diskless in ["yes", "no"] {
                let source = Node::start(first, &[]);
                fill(&mut source.conn());
                // The delay makes all three replicas wait at the same time.
                let middle = Node::start(
                    Kind::Basalt(3),
                    &[("repl-diskless-sync", diskless), ("repl-diskless-sync-delay", "1")],
                );
                middle.replicate(source.port);
                wait_link_up(&middle);
                middle.promote();
                let replicas = [last, first, Kind::Basalt(1)].map(|kind| Node::start(kind, &[]));
                replicas.iter().for_each(|replica| replica.replicate(middle.port));
                replicas.iter().for_each(wait_link_up);
                restore(&mut middle.conn(), "h", VALKEY_9_HASH);
                restore(&mut middle.conn(), "s", REDIS_8_STRING);
                for replica in &replicas {
                    assert_filled(replica);
                    wait_until("both keys arrive", || replica.conn().cmd("EXISTS h s").int() == 2);
                    wait_until("the expiry arrives", || {
                        replica.conn().cmd("HPEXPIRETIME h FIELDS 1 a").items()[0].int() == AT_MS
                    });
                }
                assert_eq!(middle.info().number("sync_full"), 3);
            }
        }
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn valkey_starts_from_a_file_in_its_dialect() {
        restart_from_valkey_file(Kind::Valkey);
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn migrate_finds_the_dialect_of_its_target() {
        for kind in [Kind::Valkey, Kind::Redis8] {
            let (source, target) = (Node::start(Kind::Basalt(3), &[]), Node::start(kind, &[]));
            let (mut conn, port) = (source.conn(), target.port.to_string());
            fill(&mut conn);
            let migrate = ["MIGRATE", "127.0.0.1", &port, "", "0", "5000", "KEYS", "small", "plain", "medium", "large"];
            assert_eq!(conn.argv(&migrate).text(), "OK");
            assert_eq!(conn.cmd("DBSIZE").int(), 0);
            assert_filled(&target);
        }
    }
}
