//! A full sync beside writers and background saves, and its progress.

use crate::common::{Conn, Kind, Node, wait_until};
use crate::replication::support::fake::take_snapshot_with;
use crate::replication::support::{in_parallel, wait_link_up, wait_synced};

/// Makes a snapshot stand still after each shard's first chunk.
const FROZEN: &str = "10000000";

fn primary_with(keys: usize, directives: &[(&str, &str)]) -> Node {
    let primary = Node::start(Kind::Basalt(2), &[&[("repl-timeout", "600")], directives].concat());
    wait_for_field(&primary, "aof_rewrite_scheduled", 0);
    wait_for_field(&primary, "aof_rewrite_in_progress", 0);
    primary.conn().ok(&format!("DEBUG POPULATE {keys} key 8000"));
    primary
}

fn wait_for_field(node: &Node, field: &str, value: i64) {
    wait_until(&format!("{field} is {value}"), || node.info().number(field) == value);
}

fn wait_for_first_chunks(node: &Node) {
    wait_until("the snapshot runs", || node.info().number("current_save_keys_processed") > 0);
}

/// Starts a save or rewrite that promises no particular moment.
fn schedule(node: &Node, command: &str) {
    let mut conn = node.conn();
    ["MULTI", command, "EXEC"].iter().for_each(|line| _ = conn.ok(line));
    wait_for_first_chunks(node);
}

/// Returns a connection that has requested a snapshot, and reads none of it.
fn ask_for_sync(primary: &Node) -> Conn {
    let mut conn = primary.conn();
    conn.ok("REPLCONF capa eof");
    conn.send(&["PSYNC", "?", "-1"]).unwrap();
    conn
}

#[test]
fn old_values_are_kept_compressed_and_beyond_the_output_limit() {
    let limit = ("client-output-buffer-limit", "replica 1mb 0 0");
    let primary = primary_with(5000, &[limit, ("rdb-key-save-delay", "20000")]);
    let replica = Node::start(Kind::Basalt(1), &[("repl-timeout", "600")]);
    replica.replicate(primary.port);
    wait_for_first_chunks(&primary);
    let mut conn = primary.conn();
    (0..5000).for_each(|key| _ = conn.ok(&format!("APPEND key:{key} x")));
    let info = primary.info();
    assert!(info.text("slave0").contains("send_bulk"), "{}", primary.log());
    assert!(info.number("mem_not_counted_for_evict") < 10_000_000);
    primary.set("rdb-key-save-delay", "0");
    wait_synced(&primary, &[&replica]);
    assert_eq!(primary.info().number("sync_full"), 1);
}

#[test]
fn a_save_or_rewrite_gives_way_and_completes_afterwards() {
    let cases = vec![
        ("BGSAVE", "no", "rdb_saves"),
        ("BGREWRITEAOF", "yes", "aof_rewrites"),
        ("BGREWRITEAOF", "no", "aof_rewrites"),
    ];
    in_parallel(cases, |&(command, appendonly, count)| {
        let mut primary = primary_with(100, &[("appendonly", appendonly)]);
        let before = primary.info().number(count);
        primary.set("rdb-key-save-delay", FROZEN);
        schedule(&primary, command);
        wait_for_field(&primary, "current_save_keys_processed", 100);
        primary.set("rdb-key-save-delay", "0");
        let replica = Node::start(Kind::Basalt(1), &[]);
        replica.replicate(primary.port);
        wait_link_up(&replica);
        wait_for_field(&primary, count, before + 1);
        let info = primary.info();
        assert_eq!([info.text("rdb_last_bgsave_status"), info.text("aof_last_bgrewrite_status")], ["ok"; 2]);
        if command == "BGSAVE" || appendonly == "yes" {
            primary.kill();
            primary.restart();
            wait_for_field(&primary, "loading", 0);
            assert_eq!(primary.conn().ok("DBSIZE").int(), 100);
        }
    });
}

#[test]
fn failing_replicas_prevent_neither_a_save_nor_a_shutdown() {
    let primary = primary_with(2000, &[("rdbcompression", "no"), ("rdb-key-save-delay", "20000")]);
    schedule(&primary, "BGSAVE");
    for _ in 0..3 {
        let replica = postpone_save(&primary);
        drop(replica);
        wait_for_field(&primary, "connected_slaves", 0);
        assert_eq!(primary.info().number("rdb_bgsave_in_progress"), 1);
    }
    // A waiting replica gets a newline every second.
    let sent = primary.info().number("total_net_repl_output_bytes");
    let replica = ask_for_sync(&primary);
    wait_until("it is kept alive", || primary.info().number("total_net_repl_output_bytes") > sent + 1);
    assert!(primary.info().text("slave0").contains("wait_bgsave"));
    drop(replica);
    primary.set("rdb-key-save-delay", "0");
    wait_for_field(&primary, "rdb_saves", 1);
    wait_for_field(&primary, "rdb_bgsave_in_progress", 0);

    primary.set("rdb-key-save-delay", FROZEN);
    schedule(&primary, "BGSAVE");
    let _replica = postpone_save(&primary);
    primary.set("rdb-key-save-delay", "0");
    primary.conn().send(&["SHUTDOWN", "SAVE", "NOW"]).unwrap();
    wait_until("the node has saved", || primary.log().matches("DB saved on disk").count() == 2);
}

/// Makes the running save give way to a sync, which lasts until the returned connection is dropped.
fn postpone_save(primary: &Node) -> Conn {
    let replica = ask_for_sync(primary);
    wait_until("the sync runs", || primary.info().has("full_sync0"));
    replica
}

#[test]
fn commands_treat_a_postponed_save_as_running() {
    let primary = primary_with(100, &[("rdbcompression", "no"), ("rdb-key-save-delay", FROZEN)]);
    let mut conn = primary.conn();
    schedule(&primary, "BGSAVE");
    let replica = postpone_save(&primary);
    let second = conn.cmd("BGSAVE");
    conn.ok("FLUSHALL");
    drop(replica);
    wait_for_field(&primary, "rdb_bgsave_in_progress", 0);
    assert_eq!(primary.info().number("rdb_saves"), 0, "an empty snapshot has replaced the file");
    assert!(format!("{second:?}").contains("already in progress"), "{second:?}");
}

#[test]
fn a_shutdown_does_not_wait_for_a_postponed_rewrite() {
    let primary = primary_with(100, &[("rdbcompression", "no"), ("rdb-key-save-delay", FROZEN)]);
    primary.conn().ok("BGREWRITEAOF");
    let _replica = postpone_save(&primary);
    primary.set("rdb-key-save-delay", "0");
    let mut conn = primary.conn();
    conn.send(&["SHUTDOWN", "SAVE", "NOW"]).unwrap();
    wait_until("the node has saved", || primary.log().contains("DB saved on disk"));
    let log = primary.log();
    assert!(!log.split_once("Saving the final").unwrap().1.contains("rewriting started"), "{log}");
}

#[test]
fn a_client_replaces_the_save_after_a_sync_even_if_that_has_given_way() {
    let primary = primary_with(100, &[]);
    let replica = Node::start(Kind::Basalt(1), &[("save", "3600 1"), ("rdb-key-save-delay", FROZEN)]);
    replica.replicate(primary.port);
    wait_for_first_chunks(&replica);
    drop(postpone_save(&replica));
    wait_until("the save runs again", || replica.log().matches("Background saving started").count() == 2);
    replica.conn().ok("BGSAVE");
}

#[test]
fn a_replica_waits_for_the_save_that_a_client_awaits() {
    let primary = primary_with(100, &[("rdbcompression", "no"), ("rdb-key-save-delay", "10000")]);
    let mut conn = primary.conn();
    conn.send(&["SAVE"]).unwrap();
    wait_until("the save runs", || primary.log().contains("saving started"));
    let _replica = ask_for_sync(&primary);
    assert_eq!(conn.read().unwrap().text(), "OK");
}

#[test]
fn a_started_bgsave_keeps_its_data_when_a_replica_arrives() {
    let mut primary = primary_with(100, &[("rdbcompression", "no"), ("rdb-key-save-delay", "10000")]);
    primary.conn().ok("BGSAVE");
    primary.conn().ok("DEL key:1");
    let _replica = ask_for_sync(&primary);
    wait_until("the file is complete", || primary.log().contains("DB saved on disk"));
    primary.kill();
    primary.restart();
    wait_for_field(&primary, "loading", 0);
    assert_eq!(primary.conn().ok("DBSIZE").int(), 100);
}

#[test]
fn both_sides_estimate_the_size_and_the_remaining_time() {
    let (basalt, redis) = (Kind::Basalt(2), Kind::Redis);
    let cases =
        vec![(basalt, "on-empty-db", 0), (basalt, "disabled", 0), (basalt, "disabled", 1), (redis, "swapdb", 0)];
    in_parallel(cases, |&(kind, load, own_keys)| {
        let primary = Node::start(kind, &[("rdbcompression", "no"), ("rdb-key-save-delay", "5000")]);
        primary.conn().ok("DEBUG POPULATE 3000 key 4000");
        let replica = Node::start(basalt, &[("repl-diskless-load", load)]);
        replica.conn().ok(&format!("DEBUG POPULATE {own_keys}"));
        replica.replicate(primary.port);
        wait_until("the replica has an estimate", || {
            let info = replica.info();
            info.has("master_sync_perc") && (5.0..90.0).contains(&info.text("master_sync_perc").parse().unwrap_or(0.0))
        });
        let info = replica.info();
        assert!(info.number("master_sync_eta_seconds") > 0 && info.number("master_sync_left_bytes") > 0);
        let assert_near = |estimate: i64, size: i64| assert!((estimate - size).abs() < size / 4, "{estimate}, {size}");
        if !primary.is_basalt() {
            return assert_near(info.number("master_sync_total_bytes"), 3000 * 4000);
        }
        let line = primary.info().text("full_sync0").to_owned();
        let field = |name| line.split(',').find_map(|pair| pair.strip_prefix(name)?.parse::<i64>().ok()).unwrap();
        assert!(field("eta_seconds=") > 0, "{line}");
        primary.set("rdb-key-save-delay", "0");
        wait_link_up(&replica);
        let after = primary.info();
        assert!(!after.has("full_sync0"));
        for estimate in [field("total_bytes="), info.number("master_sync_total_bytes")] {
            assert_near(estimate, after.number("total_net_repl_output_bytes"));
        }
    });
}

#[test]
fn a_replica_frees_its_old_data_before_it_loads_the_new() {
    let primary = primary_with(8000, &[]);
    let replica = Node::start(Kind::Basalt(1), &[("repl-timeout", "600")]);
    // Many small keys are freed more slowly than a few large ones are loaded.
    (0..10).for_each(|part| _ = replica.conn().ok(&format!("DEBUG POPULATE 30000 old{part} 200")));
    let before = replica.server().peak_rss();
    replica.replicate(primary.port);
    wait_link_up(&replica);
    let grown = replica.server().peak_rss().saturating_sub(before);
    assert!(grown < 32 << 20, "{grown} bytes");
}

#[test]
fn a_value_in_many_frames_counts_as_one_key() {
    let (primary, replica) = (primary_with(10, &[]), Node::start(Kind::Basalt(1), &[]));
    let script = "for i = 1, 20000 do redis.call('HSET', KEYS[1], i, string.rep('v', 100)) end";
    primary.conn().argv(&["EVAL", script, "1", "a hash whose name begins with a long literal"]);
    primary.conn().argv(&["EVAL", script, "1", "aaaaaaaaaaaaaaaa"]);
    replica.replicate(primary.port);
    wait_link_up(&replica);
    assert!(replica.log().contains("keys loaded: 12,"), "{}", replica.log());
}

#[test]
fn a_full_cache_of_large_values_evicts_no_more_during_a_sync() {
    const FILL: &str = "for i = 1, 2100 do redis.call('HSET', KEYS[1], i, ARGV[1]) end";
    let primary = primary_with(0, &[("maxmemory-policy", "allkeys-lru"), ("rdb-key-save-delay", "100000")]);
    let (mut conn, value) = (primary.conn(), "v".repeat(500));
    conn.argv(&["EVAL", FILL, "1", "0", &value]);
    (1..40).for_each(|key| _ = conn.ok(&format!("COPY 0 {key}")));
    let replica = Node::start(Kind::Basalt(1), &[("repl-timeout", "600")]);
    replica.replicate(primary.port);
    wait_for_first_chunks(&primary);
    let limit = primary.info().number("used_memory") / 10 * 8;
    primary.set("maxmemory", &limit.to_string());
    wait_until("the data fits", || {
        let info = primary.info();
        assert!(info.number("evicted_keys") < 20);
        info.number("used_memory") - info.number("mem_not_counted_for_evict") <= limit
    });
    primary.set("rdb-key-save-delay", "0");
    wait_synced(&primary, &[&replica]);
    assert!((1..20).contains(&primary.info().number("evicted_keys")));
    assert!(replica.log().contains("keys loaded: 40,"), "{}", replica.log());
    wait_until("the values are freed", || primary.info().number("mem_not_counted_for_evict") < 4 << 20);
}

/// A replica passes its stream on unchanged, so no SELECT follows the snapshot.
#[test]
fn a_replicas_snapshot_without_keys_names_the_database_of_the_stream() {
    let [primary, replica] = [(); 2].map(|()| Node::start(Kind::Basalt(2), &[]));
    replica.replicate(primary.port);
    wait_link_up(&replica);
    let mut writer = primary.conn();
    writer.ok("SELECT 5");
    writer.ok("SET unwanted 1");
    wait_synced(&primary, &[&replica]);
    let snapshot = take_snapshot_with(replica.port, "rdb-filter-only functions").unwrap();
    let has = |bytes: &[u8]| snapshot.windows(bytes.len()).any(|window| window == bytes);
    assert!(has(b"repl-stream-db\xc0\x05") && !has(b"unwanted"), "{}", snapshot.escape_ascii());
}

/// A write from before the first full sync has offset 0, like a replica that has loaded nothing yet.
#[test]
fn a_write_in_the_first_snapshot_counts_only_once_the_replica_acknowledges() {
    let primary = primary_with(1, &[("repl-diskless-sync-delay", "0"), ("repl-ping-replica-period", "600")]);
    let mut writer = primary.conn();
    writer.ok("SET early 1");
    let mut replica = ask_for_sync(&primary);
    wait_for_field(&primary, "connected_slaves", 1);
    wait_until("the snapshot is sent", || primary.info().text("slave0").contains("state=online"));
    assert_eq!(primary.conn().ok("WAIT 1 0").int(), 1, "this client has written nothing");
    assert_eq!(writer.ok("WAIT 1 50").int(), 0);
    assert_eq!(writer.ok("WAITAOF 0 1 50").items()[1].int(), 0);
    replica.send(&["REPLCONF", "ACK", "1000"]).unwrap();
    assert_eq!(writer.ok("WAIT 1 0").int(), 1);
}

#[test]
fn a_partial_resync_acknowledges_the_first_snapshot() {
    let primary = primary_with(1, &[("repl-diskless-sync-delay", "0"), ("repl-ping-replica-period", "600")]);
    let mut writer = primary.conn();
    writer.ok("SET early 1");
    take_snapshot_with(primary.port, "").unwrap();
    let mut replica = primary.conn();
    replica.ok(&format!("PSYNC {} 1", primary.info().text("master_replid")));
    assert_eq!(writer.ok("WAIT 1 1000").int(), 1);
}
