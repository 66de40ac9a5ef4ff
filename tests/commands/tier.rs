//! Black-box tests of the SSD tier: clients, files and replicas see no difference, and a bad disk serves no bad value.

use std::fs::{self, OpenOptions};
use std::ops::Range;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::process::Command;

use crate::commands::compression::{for_keys, random_command};
use crate::common::conn::{Conn, Reply, encode_into};
use crate::common::server::basalt_binary;
use crate::common::{Kind, Node, Rng, data_bytes, free_port, info_number, seed, wait_for_tier_writes, wait_until};

const MIB: u64 = 1 << 20;
pub(crate) const MAXMEMORY: u64 = 8 * MIB;
/// Five times `maxmemory`.
pub(crate) const KEYS: usize = 10_000;
const VALUE_BYTES: usize = 4000;
pub(crate) const LRU: (&str, &str) = ("maxmemory-policy", "allkeys-lru");

pub(crate) fn start(shards: usize, more: &[(&str, &str)]) -> Node {
    let limit = MAXMEMORY.to_string();
    Node::start(
        Kind::Basalt(shards),
        &[&[("tier-dir", "."), ("tier-size", "80mb"), ("maxmemory", &limit)], more].concat(),
    )
}

pub(crate) fn value(key: usize) -> Vec<u8> {
    format!("{key:08}").repeat(VALUE_BYTES / 8).into_bytes()
}

/// Returns the number of refused writes.
pub(crate) fn set(conn: &mut Conn, keys: impl IntoIterator<Item = usize>) -> usize {
    let keys = Vec::from_iter(keys);
    let replies = for_keys(conn, keys.len(), |n, out| {
        encode_into(out, &[b"SET".to_vec(), keys[n].to_string().into(), value(keys[n])])
    });
    replies.iter().filter(|reply| reply.is_error()).inspect(|reply| assert!(reply.text().starts_with("OOM"))).count()
}

pub(crate) fn filled(shards: usize, more: &[(&str, &str)]) -> (Node, Conn) {
    let node = start(shards, more);
    let mut conn = node.conn();
    assert_eq!(set(&mut conn, 0..KEYS), 0);
    (node, conn)
}

/// Checks the values, and returns the number of keys without one.
pub(crate) fn count_lost(conn: &mut Conn, keys: Range<usize>) -> usize {
    let replies = conn.ok(&keys.clone().fold("MGET".to_owned(), |line, key| line + " " + &key.to_string())).items();
    let is_lost = |reply: &Reply| reply.is_nil() || reply.is_error() && reply.text().starts_with("IOERR");
    keys.zip(&replies).for_each(|(key, reply)| assert!(is_lost(reply) || reply.bytes() == value(key), "key {key}"));
    replies.iter().filter(|reply| is_lost(reply)).count()
}

pub(crate) fn is_cold(conn: &mut Conn, key: usize) -> bool {
    conn.ok(&format!("MEMORY USAGE {key}")).int() < 100
}

pub(crate) fn spill_all(conn: &mut Conn, values: u64) {
    conn.ok("CONFIG SET maxmemory 1");
    wait_until("all is spilled", || info_number(conn, "tier_values") >= values);
    conn.ok(&format!("CONFIG SET maxmemory {MAXMEMORY}"));
}

/// Spills the node's values, pushes them out of the open extents, and waits until only the disk has them.
pub(crate) fn move_to_disk(conn: &mut Conn, values: u64) {
    spill_all(conn, values);
    conn.ok("SELECT 5");
    assert_eq!(set(conn, 0..600), 0);
    spill_all(conn, values + 600);
    conn.ok("FLUSHDB SYNC");
    conn.ok("SELECT 0");
    wait_for_tier_writes(conn);
}

fn damage_first_record(node: &Node) {
    wait_for_tier_writes(&mut node.conn());
    let file = OpenOptions::new().write(true).open(node.server().dir().join("basalt.tier")).unwrap();
    file.write_all_at(b"damage", 100).and_then(|()| file.sync_all()).unwrap();
}

/// Returns the command that creates a packed hash, or a document for an odd key, of about 2.5 KB.
pub(crate) fn collection(key: usize) -> String {
    let fields = (0..40).map(|field| (field, format!("v{key:060}")));
    if key.is_multiple_of(2) {
        fields.fold(format!("HSET {key}"), |line, (field, value)| format!("{line} f{field} {value}"))
    } else {
        let members: String = fields.map(|(field, value)| format!(r#""f{field}":"{value}","#)).collect();
        format!(r#"JSON.SET {key} $ {{{members}"n":[1]}}"#)
    }
}

fn run_for_keys(conn: &mut Conn, line: impl Fn(usize) -> String) -> Vec<Reply> {
    for_keys(conn, KEYS, |key, out| encode_into(out, &Vec::from_iter(line(key).split(' '))))
}

#[test]
fn cold_values_of_each_type_give_the_same_replies_and_most_reads_block_no_shard() {
    const DEFERRED: &str = "HGET 0 f1|HMGET 0 f2 x f3|HGETALL 0|HLEN 0|HSCAN 0 0 MATCH f1*|HTTL 0 FIELDS 1 f1|\
        JSON.GET 1|JSON.GET 1 $.n $.f2|JSON.GET 1 .none|JSON.OBJKEYS 1|JSON.RESP 1|JSON.SET 1 $ 7|JSON.SET 1 $ 7 NX|\
        GETRANGE 2 5 9|BITCOUNT 2|GETBIT 2 3|DIGEST 2|DUMP 0|DUMP 1|DUMP 2|TYPE 0|TYPE 1|OBJECT ENCODING 0|\
        OBJECT ENCODING 1|GET 0|STRLEN 1|MGET 0 1 2|HGET 1 f|JSON.GET 2|LLEN 0|RENAME 0 other|MOVE 1 1|\
        JSON.DEL 1|SET 0 x";
    const BLOCKING: &str = "HSET 0 f1 x|HDEL 0 f1 none|HINCRBY 0 n 2|HEXPIREAT 0 4000000000 FIELDS 1 f1|\
        HGETDEL 0 FIELDS 1 f1|JSON.ARRAPPEND 1 $.n 2|JSON.MGET 1 0 1 none $.n|JSON.MSET 1 $.n 1 1 $.f1 2|JSON.DEL 1 $.n|\
        JSON.DEBUG MEMORY 1|COPY 0 other|COPY 1 other|SORT names GET *->f1 GET *|DEBUG DIGEST-VALUE 0 1 2|\
        EVAL return(#redis.call('HRANDFIELD',0,-99999)) 0|EVAL return(redis.call('HGETALL',0)) 0";
    let (plain, node) = (Node::start(Kind::Basalt(1), &[]), start(3, &[("tier-collections", "yes")]));
    let (mut expected, mut conn) = (plain.conn(), node.conn());
    let ask = |conn: &mut Conn, line: &str| conn.argv(&Vec::from_iter(line.split(' ')));
    for (lines, hello) in [(DEFERRED, "HELLO 2"), (DEFERRED, "HELLO 3"), (BLOCKING, "HELLO 2")] {
        for line in lines.split('|') {
            for conn in [&mut expected, &mut conn] {
                let setup = [hello, "FLUSHALL SYNC", &collection(0), &collection(1), "RPUSH names 0 1 2"];
                assert!(setup.iter().all(|line| !ask(conn, line).is_error()) && set(conn, [2]) == 0);
            }
            move_to_disk(&mut conn, 3);
            let blocked = info_number(&mut conn, "tier_blocking_reads");
            assert_eq!(ask(&mut conn, line), ask(&mut expected, line), "{line}");
            assert!(lines == BLOCKING || info_number(&mut conn, "tier_blocking_reads") == blocked, "{line}");
            assert_eq!(conn.ok("DEBUG DIGEST"), expected.ok("DEBUG DIGEST"), "{line}");
        }
    }
}

#[test]
fn collections_move_on_request_and_survive_edits_a_sync_and_a_restart() {
    let (plain, mut node) = (Node::start(Kind::Basalt(1), &[]), start(2, &[("tier-collections", "yes")]));
    let (mut expected, mut conn) = (plain.conn(), node.conn());
    node.set("tier-collections", "no");
    assert!(run_for_keys(&mut conn, collection).iter().any(Reply::is_error));
    assert_eq!(info_number(&mut conn, "tier_values"), 0);
    conn.ok("FLUSHALL SYNC");
    node.set("tier-collections", "yes");
    assert!(run_for_keys(&mut conn, collection) == run_for_keys(&mut expected, collection));
    for lines in [["HSET # f1 x", "JSON.ARRAPPEND # $.n 2"], ["HGETALL #", "JSON.GET #"]] {
        let line = |key: usize| lines[key % 2].replace('#', &key.to_string());
        assert!(run_for_keys(&mut conn, line) == run_for_keys(&mut expected, line));
    }
    assert_eq!(conn.ok("INFO keysizes"), expected.ok("INFO keysizes"));
    conn.ok("SAVE");
    node.stop();
    node.restart();
    let replica = start(1, &[("tier-collections", "yes")]);
    replica.replicate(node.port);
    wait_until("the link is up", || replica.info().link_up());
    for mut conn in [node.conn(), replica.conn()] {
        assert_eq!(conn.ok("DEBUG DIGEST"), expected.ok("DEBUG DIGEST"));
        wait_until("the data fits", || data_bytes(&mut conn) < MAXMEMORY);
    }
}

#[test]
fn a_replica_gets_a_lost_value_again() {
    let (primary, replica) = (Node::start(Kind::Basalt(1), &[]), start(2, &[]));
    assert_eq!(set(&mut primary.conn(), 0..KEYS / 2), 0);
    replica.replicate(primary.port);
    wait_until("the link is up", || replica.info().link_up());
    damage_first_record(&replica);
    assert_eq!(count_lost(&mut replica.conn(), 0..KEYS / 2), 1);
    wait_until("the second sync", || primary.info().number("sync_full") == 2 && replica.info().link_up());
    assert_eq!(count_lost(&mut replica.conn(), 0..KEYS / 2), 0);
}

#[test]
fn a_damaged_replica_resumes_the_stream_of_a_damaged_primary() {
    let ((primary, mut conn), replica) = (filled(1, &[]), start(1, &[]));
    replica.replicate(primary.port);
    wait_until("the link is up", || replica.info().link_up());
    [&primary, &replica].into_iter().for_each(damage_first_record);
    assert!(replica.conn().cmd("DEBUG DIGEST").is_error());
    wait_until("the stream resumes", || info_number(&mut conn, "sync_partial_ok") == 1 && replica.info().link_up());
    assert_eq!(count_lost(&mut replica.conn(), 0..KEYS), 1);
}

#[test]
fn a_reply_from_a_cold_hash_keeps_to_the_output_limit() {
    let node = start(1, &[("tier-collections", "yes"), ("hash-max-listpack-value", "4096")]);
    node.set("client-output-buffer-limit", "normal 4mb 0 0");
    let mut conn = node.conn();
    conn.ok(&format!("HSET h f {}", "v".repeat(4000)));
    spill_all(&mut conn, 1);
    assert!(conn.cmd(&format!("HMGET h{}", " f".repeat(50_000))).text().starts_with("OOM"));
}

#[test]
fn a_snapshot_of_a_full_file_evicts_few_keys() {
    let (_node, mut conn) = filled(2, &[LRU]);
    assert_eq!(set(&mut conn, KEYS..3 * KEYS), 0);
    let before = conn.ok("DBSIZE").int();
    ["DEBUG TIER-FAULTS 100000 0 0", "BGSAVE"].iter().for_each(|line| drop(conn.ok(line)));
    assert_eq!(set(&mut conn, 3 * KEYS..3 * KEYS + 4000), 0);
    wait_until("the save ends", || {
        info_number(&mut conn, "rdb_saves") == 1 && info_number(&mut conn, "rdb_bgsave_in_progress") == 0
    });
    let after = conn.ok("DBSIZE").int();
    assert!(after > before * 9 / 10, "{after} of {before} keys are left");
}

#[test]
fn a_client_that_reads_nothing_does_not_keep_the_file_full() {
    let (node, mut conn) = filled(1, &[("tier-size", "48mb")]);
    let mut stalled = node.conn();
    stalled.send(&Vec::from_iter(["MGET".to_owned()].into_iter().chain((0..KEYS).map(|key| key.to_string())))).unwrap();
    wait_until("it has run", || info_number(&mut conn, "tier_hits") > 0);
    conn.ok("FLUSHALL SYNC");
    assert!(set(&mut conn, 0..KEYS) > 0);
    // The file may get some room after it has refused writes, and only a full file closes a client.
    let mut more_keys = KEYS..;
    wait_until("it is closed", || {
        set(&mut conn, more_keys.by_ref().take(20));
        info_number(&mut conn, "client_output_buffer_limit_disconnections") == 1
    });
    conn.ok("FLUSHALL SYNC");
    assert_eq!(set(&mut conn, 0..KEYS), 0);
}

#[test]
fn sixty_three_shards_share_the_file() {
    let (_node, mut conn) = filled(63, &[("maxmemory", "32mb"), ("tier-size", "200mb")]);
    assert_eq!(set(&mut conn, KEYS..3 * KEYS) + count_lost(&mut conn, 0..3 * KEYS), 0);
}

#[test]
fn more_data_than_memory_is_kept_on_a_slow_disk_with_bad_reads() {
    for (shards, driver, policy) in [(1, "auto", "noeviction"), (4, "epoll", "allkeys-lru")] {
        let node = start(shards, &[("io-driver", driver), ("maxmemory-policy", policy)]);
        let mut conn = node.conn();
        conn.ok("DEBUG TIER-FAULTS 300000 0 0");
        assert_eq!(set(&mut conn, 0..KEYS), 0);
        assert!(data_bytes(&mut conn) < MAXMEMORY + 2 * MIB);
        conn.ok("DEBUG TIER-FAULTS 0 3 0");
        assert_eq!(count_lost(&mut conn, 0..KEYS), 0);
        assert!(info_number(&mut conn, "tier_read_errors") > 0 && info_number(&mut conn, "tier_blocking_reads") == 0);
        conn.ok("FLUSHALL");
        wait_until("only open extents are left", || {
            info_number(&mut conn, "tier_used_bytes") <= shards as u64 * MIB / 2
        });
        assert_eq!(info_number(&mut conn, "tier_values"), 0);
    }
}

#[test]
fn random_commands_get_the_same_replies_as_without_a_tier() {
    let (mut rng, plain, node) =
        (Rng::new(seed()), Node::start(Kind::Basalt(1), &[]), start(3, &[("value-compression", "lz4")]));
    let (mut expected, mut conn) = (plain.conn(), node.conn());
    for line in ["SET short state", "RPUSH names 0 1 2 3"] {
        assert_eq!(conn.ok(line), expected.ok(line));
    }
    for _ in 0..60 {
        for _ in 0..20 {
            let command = random_command(&mut rng);
            assert!(conn.argv(&command) == expected.argv(&command), "{}", command[0].escape_ascii());
        }
        conn.ok("SELECT 5");
        // Compressed, these would be too short to push the other values out of the open extents.
        node.set("value-compression", "no");
        assert_eq!(set(&mut conn, 0..500), 0);
        conn.ok("CONFIG SET maxmemory 1");
        wait_until("all is spilled", || conn.cmd("SET probe x").is_error());
        wait_for_tier_writes(&mut conn);
        node.set("value-compression", "lz4");
        ["FLUSHDB", "SELECT 0", "CONFIG SET maxmemory 0"].iter().for_each(|line| drop(conn.ok(line)));
    }
    assert!(info_number(&mut conn, "tier_hits") > 50 && info_number(&mut conn, "tier_blocking_reads") > 0);
    assert_eq!(conn.ok("DEBUG DIGEST"), expected.ok("DEBUG DIGEST"));
}

#[test]
fn a_reply_that_waits_for_the_disk_keeps_its_value_and_delays_no_other_client() {
    let (node, mut conn) = filled(1, &[]);
    move_to_disk(&mut conn, KEYS as u64);
    assert!(is_cold(&mut conn, 0));
    conn.ok("DEBUG TIER-FAULTS 3000000 0 0");
    let mut waiting = node.conn();
    waiting.send_raw(b"GET 0\r\nSET 0 new\r\nGET 0\r\n").unwrap();
    wait_until("the write has run", || conn.ok("STRLEN 0").int() == 3);
    conn.ok("FLUSHALL SYNC");
    assert_eq!(info_number(&mut conn, "tier_reads"), 0);
    assert!(waiting.read().unwrap().bytes() == value(0));
    assert_eq!([(); 2].map(|()| waiting.read().unwrap().text()), ["OK", "new"]);
}

#[test]
fn values_are_read_from_the_disk_once_no_write_is_pending() {
    let node = start(3, &[]);
    let mut conn = node.conn();
    conn.ok("DEBUG TIER-FAULTS 1000000 0 0");
    assert_eq!(set(&mut conn, 0..10), 0);
    move_to_disk(&mut conn, 10);
    conn.ok("DEBUG TIER-FAULTS 0 0 0");
    assert!((0..10).all(|key| count_lost(&mut conn, key..key + 1) == 0));
    assert_eq!(info_number(&mut conn, "tier_reads"), 10);
}

#[test]
fn pipelines_of_many_clients_get_their_own_values() {
    let (node, _conn) = filled(1, &[]);
    let (mut conns, mut rng) = ([(); 30].map(|()| node.conn()), Rng::new(1));
    for _ in 0..100 {
        let pipelines = [(); 30].map(|()| (0..rng.pick(&[1, 2, 3, 80])).map(|_| rng.below(KEYS)).collect::<Vec<_>>());
        // Later commands arrive while earlier replies wait for the disk.
        for at in 0..80 {
            let due = conns.iter_mut().zip(&pipelines).filter_map(|(conn, keys)| Some((conn, keys.get(at)?)));
            due.for_each(|(conn, key)| conn.send(&["GET", &key.to_string()]).unwrap());
        }
        for (conn, keys) in conns.iter_mut().zip(pipelines) {
            assert!(keys.into_iter().all(|key| conn.read().unwrap().bytes() == value(key)));
        }
    }
}

#[test]
fn slots_migrate_to_a_slow_disk_without_blocking_reads() {
    let ports = [(); 2].map(|()| free_port().to_string());
    let nodes = ports.each_ref().map(|port| start(2, &[("cluster-enabled", "yes"), ("cluster-port", port)]));
    let [mut source, mut target] = nodes.each_ref().map(Node::conn);
    source.ok("CLUSTER ADDSLOTSRANGE 0 16383");
    source.ok(&format!("CLUSTER MEET 127.0.0.1 {} {}", nodes[1].port, ports[1]));
    for conn in [&mut source, &mut target] {
        wait_until("the cluster is up", || conn.ok("CLUSTER INFO").text().contains("cluster_state:ok"));
    }
    assert_eq!(set(&mut source, 0..KEYS), 0);
    target.ok("DEBUG TIER-FAULTS 1500000 0 0");
    let migrate = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 16383 NODE {}", target.ok("CLUSTER MYID").text());
    wait_until("the migration begins", || !source.cmd(&migrate).is_error());
    wait_until("the slots have moved", || !target.cmd("STRLEN 0").is_error());
    target.ok("DEBUG TIER-FAULTS 0 0 0");
    assert!((0..KEYS).all(|key| count_lost(&mut target, key..key + 1) == 0));
    assert_eq!(info_number(&mut source, "tier_blocking_reads"), 0);
}

#[test]
fn renames_and_short_edits_do_not_load_all_values() {
    let (_node, mut conn) = filled(1, &[]);
    for_keys(&mut conn, KEYS, |n, out| encode_into(out, &["RENAME", &n.to_string(), &format!("r{n}")]));
    assert_eq!(info_number(&mut conn, "tier_blocking_reads"), 0);
    conn.ok("MULTI");
    for_keys(&mut conn, KEYS, |n, out| encode_into(out, &["APPEND", &format!("r{n}"), "x"]));
    assert_eq!(conn.ok("EXEC").items(), vec![Reply::Int(VALUE_BYTES as i64 + 1); KEYS]);
    assert!(info_number(&mut conn, "used_memory_peak") < 6 * MAXMEMORY);
}

#[test]
fn a_full_file_is_reclaimed_although_each_extent_spans_all_keys() {
    let node = start(1, &[("tier-size", "32mb")]);
    let mut conn = node.conn();
    // With so little room for values, each lap spills only a few.
    let limit = data_bytes(&mut conn) + MIB;
    node.set("maxmemory", &limit.to_string());
    assert!(set(&mut conn, 0..KEYS) > 0);
    for_keys(&mut conn, KEYS * 3 / 5, |n, out| encode_into(out, &["DEL", &(n / 3 * 5 + n % 3).to_string()]));
    wait_until("there is room again", || set(&mut conn, KEYS..KEYS + 2000) == 0);
}

#[test]
fn repeated_reads_bring_a_value_back() {
    let (_node, mut conn) = filled(2, &[]);
    let key = (0..KEYS).find(|key| is_cold(&mut conn, *key)).unwrap();
    assert!(count_lost(&mut conn, key..key + 1) == 0 && is_cold(&mut conn, key));
    wait_until("it is promoted", || count_lost(&mut conn, key..key + 1) == 0 && !is_cold(&mut conn, key));
}

#[test]
fn overwriting_reuses_the_file_and_writes_each_byte_at_most_twice() {
    let ((_node, mut conn), mut rng) = (filled(2, &[]), Rng::new(1));
    assert_eq!(set(&mut conn, (0..5 * KEYS).map(|_| rng.below(KEYS))), 0);
    assert_eq!(count_lost(&mut conn, 0..KEYS), 0);
    let [written, spilled] = ["tier_written_bytes", "tier_spilled_bytes"].map(|name| info_number(&mut conn, name));
    assert!(written > 160 * MIB && written < 2 * spilled, "{written} bytes for {spilled}");
}

#[test]
fn files_and_replicas_work_within_the_same_memory() {
    for appends in ["no", "yes"] {
        let (mut node, streamed) = (start(2, &[("appendonly", appends)]), start(1, &[]));
        let (mut conn, synced) = (node.conn(), start(3, &[]));
        streamed.replicate(node.port);
        wait_until("the link is up", || streamed.info().link_up());
        assert_eq!(set(&mut conn, 0..KEYS), 0);
        synced.replicate(node.port);
        for replica in [&streamed, &synced] {
            wait_until("the replica has all keys", || replica.conn().cmd("DBSIZE") == Reply::Int(KEYS as i64));
        }
        wait_until("the save", || !conn.cmd("SAVE").is_error());
        assert_eq!(info_number(&mut conn, "tier_blocking_reads"), 0);
        node.stop();
        node.restart();
        wait_until("the load", || node.conn().cmd("DBSIZE") == Reply::Int(KEYS as i64));
        for node in [&node, &streamed, &synced] {
            assert_eq!(count_lost(&mut node.conn(), 0..KEYS), 0);
            wait_until("the data fits", || data_bytes(&mut node.conn()) < MAXMEMORY);
        }
    }
}

#[test]
fn a_snapshot_keeps_cold_values_that_change_meanwhile() {
    let (mut node, mut conn) = filled(2, &[]);
    ["DEBUG TIER-FAULTS 200000 0 0", "BGSAVE", "MSET 1 x 2 x", "DEL 3", "FLUSHDB", "DEBUG TIER-FAULTS 0 2 0"]
        .iter()
        .for_each(|line| drop(conn.ok(line)));
    wait_until("the save ends", || info_number(&mut conn, "rdb_bgsave_in_progress") == 0);
    node.kill();
    node.restart();
    wait_until("the load", || !node.conn().cmd("DBSIZE").is_error());
    assert_eq!(count_lost(&mut node.conn(), 0..KEYS), 0);
}

#[test]
fn a_full_or_failing_disk_leads_to_oom_or_eviction() {
    for (size, faults, state) in [("16mb", "0 0 0", "tier_full"), ("80mb", "0 0 1", "tier_failing")] {
        let node = start(2, &[("tier-size", size)]);
        let mut conn = node.conn();
        conn.ok(&format!("DEBUG TIER-FAULTS {faults}"));
        let refused = set(&mut conn, 0..KEYS);
        assert!(refused > 0 && count_lost(&mut conn, 0..KEYS) == refused);
        assert_eq!(info_number(&mut conn, state), 1);
        let top = Command::new(basalt_binary()).args(["top", "-p", &node.port.to_string()]).output().unwrap();
        assert!(String::from_utf8_lossy(&top.stdout).contains("The SSD tier "), "{top:?}");
        node.set(LRU.0, LRU.1);
        assert!(set(&mut conn, KEYS..2 * KEYS) == 0 && info_number(&mut conn, "evicted_keys") > 0);
        conn.ok("DEBUG TIER-FAULTS 0 0 0");
        conn.ok("FLUSHALL");
        wait_until("the tier recovers", || info_number(&mut conn, state) == 0);
        assert_eq!(set(&mut conn, 0..KEYS / 3) + count_lost(&mut conn, 0..KEYS / 3), 0);
    }
}

#[test]
fn a_damaged_record_is_never_served_or_saved() {
    let (node, mut conn) = filled(2, &[]);
    damage_first_record(&node);
    let key = (0..KEYS).find(|key| count_lost(&mut conn, *key..key + 1) == 1).unwrap();
    assert_eq!(info_number(&mut conn, "total_error_replies"), 1);
    conn.ok(&format!("RPUSH names {key}"));
    let lines = "GET #|APPEND # x|GETRANGE # 0 1|COPY # b|DUMP #|EVAL return(redis.call('GET',#)) 0|SORT names GET *|\
        SORT names BY *|MIGRATE 127.0.0.1 1 # 0 10|DEBUG DIGEST|DEBUG DIGEST-VALUE #";
    for line in lines.split('|') {
        assert!(conn.cmd(&line.replace('#', &key.to_string())).text().starts_with("IOERR"), "{line}");
    }
    assert!(conn.cmd("SAVE").is_error());
    node.set(LRU.0, LRU.1);
    conn.ok("CLIENT PAUSE 2500 WRITE");
    conn.cmd(&format!("GET {key}"));
    wait_until("the key is evicted", || conn.ok(&format!("EXISTS {key}")).int() == 0);
    conn.ok("SAVE");
    assert_eq!(count_lost(&mut conn, 0..KEYS), 1);
}

#[test]
fn the_file_is_private_and_a_bad_folder_stops_the_start() {
    let mut node = start(1, &[]);
    let (dir, port) = (node.server().dir().to_owned(), free_port().to_string());
    fs::create_dir(dir.join("other")).unwrap();
    for (folder, size, reason) in [
        ("..", "16mb", "another node"),
        ("none", "16mb", "does not exist"),
        (".", "999999gb", "lacks room"),
        (".", "0", "at least 16mb"),
    ] {
        let options = ["--port", &port, "--tier-dir", folder, "--tier-size", size];
        let output = Command::new(basalt_binary()).current_dir(dir.join("other")).args(options).output().unwrap();
        assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
    }
    assert_eq!(fs::metadata(dir.join("basalt.tier")).unwrap().permissions().mode() & 0o777, 0o600);
    node.stop();
    assert!(!dir.join("basalt.tier").exists());
}
