//! Edits, blocks and scripts fetch their declared cold values before they run, so that the disk stops no shard.

use std::ops::Range;

use crate::commands::compression::for_keys;
use crate::commands::tier::{KEYS, collection, filled, move_to_disk, set, start, value};
use crate::common::conn::{Conn, Reply, encode_into};
use crate::common::{Kind, Node, info_number, wait_until};

const SUM_OF_LENGTHS: &str = "local n = 0 for _, key in ipairs(KEYS) do n = n + #redis.call('GET', key) end return n";

fn ask(conn: &mut Conn, line: &str) -> Reply {
    conn.argv(&Vec::from_iter(line.split(' ')))
}

fn eval(conn: &mut Conn, script: &str, keys: Range<usize>) -> Reply {
    let mut words = vec!["EVAL".to_owned(), script.to_owned(), keys.len().to_string()];
    words.extend(keys.map(|key| key.to_string()));
    conn.argv(&words)
}

fn with_cold_strings(shards: usize, keys: usize) -> (Node, Conn) {
    let node = start(shards, &[]);
    let mut conn = node.conn();
    assert_eq!(set(&mut conn, 0..keys), 0);
    move_to_disk(&mut conn, keys as u64);
    (node, conn)
}

#[test]
fn edits_of_each_type_block_no_shard() {
    const LINES: &str = "HSET 0 f1 x|JSON.ARRAPPEND 1 $.n 2|HDEL 2 f1|JSON.MGET 3 5 $.n|COPY 4 other|HRANDFIELD 6 0|\
        JSON.SET 7 $.n 1|APPEND 10 x|SETRANGE 11 5 x|SETBIT 12 3 1|BITOP OR bits 13 14|SET 15 x IFEQ y|DELIFEQ 16 x|\
        FCALL length 1 17|SELECT 1|MULTI|SELECT 0|APPEND 18 x|HSET 8 f1 x|FCALL length 1 19|EXEC";
    const LIBRARY: &str =
        "#!lua name=tier\nredis.register_function('length', function(keys) return #redis.call('GET', keys[1]) end)";
    for shards in [1, 3] {
        let (plain, node) = (Node::start(Kind::Basalt(1), &[]), start(shards, &[("tier-collections", "yes")]));
        let (mut expected, mut conn) = (plain.conn(), node.conn());
        for conn in [&mut expected, &mut conn] {
            assert!(!conn.argv(&["FUNCTION", "LOAD", LIBRARY]).is_error());
            assert!((0..10).all(|key| !ask(conn, &collection(key)).is_error()));
            assert_eq!(set(conn, 10..20), 0);
        }
        move_to_disk(&mut conn, 20);
        for line in LINES.split('|') {
            assert_eq!(ask(&mut conn, line), ask(&mut expected, line), "{line}");
            assert_eq!(info_number(&mut node.conn(), "tier_blocking_reads"), 0, "{line}");
        }
        assert_eq!(conn.ok("DEBUG DIGEST"), expected.ok("DEBUG DIGEST"));
    }
}

#[test]
fn pipelines_keep_their_order_and_scripts_fetch_from_all_shards() {
    let len = value(0).len();
    for shards in [1, 3] {
        let (_node, mut conn) = with_cold_strings(shards, 400);
        conn.ok("DEBUG TIER-FAULTS 1000 0 0");
        let replies = for_keys(&mut conn, 900, |n, out| encode_into(out, &["APPEND", &(n / 3).to_string(), "x"]));
        assert!(replies.iter().enumerate().all(|(n, reply)| reply.int() as usize == len + n % 3 + 1));
        assert_eq!(eval(&mut conn, SUM_OF_LENGTHS, 300..400).int() as usize, 100 * len);
        assert_eq!(info_number(&mut conn, "tier_blocking_reads"), 0);
    }
}

#[test]
fn commands_that_need_no_value_fetch_none() {
    let (_node, mut conn) = with_cold_strings(3, 10);
    for line in
        "SET 0 x|DEL 1|EXPIRE 2 1000|RENAME 3 other|STRLEN 4|COPY 0 5 REPLACE|MULTI|APPEND 6 x|DISCARD".split('|')
    {
        conn.ok(line);
    }
    assert_eq!(info_number(&mut conn, "tier_hits"), 0);
}

#[test]
fn a_script_with_too_many_keys_fetches_only_some() {
    let (_node, mut conn) = filled(2, &[]);
    assert_eq!(eval(&mut conn, "return #KEYS", 0..KEYS).int() as usize, KEYS);
    assert!(info_number(&mut conn, "tier_hits") < KEYS as u64 / 10);
    assert_eq!(eval(&mut conn, SUM_OF_LENGTHS, 0..1000).int() as usize, 1000 * value(0).len());
}

#[test]
fn a_waiting_edit_holds_no_key_and_may_be_killed() {
    let (node, mut conn) = with_cold_strings(3, 10);
    let (mut waiting, mut killed) = (node.conn(), node.conn());
    let id = killed.ok("CLIENT ID").int();
    conn.ok("DEBUG TIER-FAULTS 5000000 0 0");
    waiting.send_raw(b"INCR arrived\r\nAPPEND 0 x\r\nGET 0\r\n").unwrap();
    killed.send_raw(b"INCR arrived\r\nAPPEND 1 x\r\n").unwrap();
    wait_until("both edits have arrived", || conn.ok("INCRBY arrived 0").int() == 2);
    conn.ok(&format!("CLIENT KILL ID {id}"));
    conn.ok("SET 0 new");
    let replies = [(); 3].map(|()| waiting.read().unwrap());
    assert_eq!(replies[2].text(), "newx");
    assert_eq!(conn.ok("STRLEN 1").int() as usize, value(1).len());
    assert_eq!(info_number(&mut conn, "tier_blocking_reads"), 0);
}
