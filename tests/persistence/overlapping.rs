//! Overlapping persistence operations: enabling, disabling, moving and requesting files while others are being written,
//! and shutting down meanwhile.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use crate::common::{Conn, Kind, Node, info_number, is_test_build, seed, skip, wait_until};
use crate::persistence::exchange::{assert_same, contents};
use crate::persistence::wait_loaded;
use crate::replication::support::{Load, Mix, wait_link_up, wait_synced};

/// Slows snapshots enough that the following commands arrive in the middle of one.
const SLOW_SAVE: &str = "CONFIG SET rdb-key-save-delay 2000";
/// Makes a snapshot last until it is cancelled.
const ENDLESS_SAVE: &str = "CONFIG SET rdb-key-save-delay 1000000000";
/// Holds its key for 70 ms, which delays the cut of a snapshot.
const SLOW_SCRIPT: &str = "redis.call('GET', KEYS[1]) local began = redis.call('TIME') \
    repeat local now = redis.call('TIME') until (now[1] - began[1]) * 1e6 + now[2] - began[2] > 70000";
const NOTHING_TO_CANCEL: &str = "ERR Background saving is currently not in progress or scheduled";
const SAVED: (&str, &str) = ("save", "10000 100000000");

fn fill(node: &Node) {
    let mut conn = node.conn();
    (0..500).for_each(|i| drop(conn.ok(&format!("SET key:{i} value"))));
}

#[test]
fn a_shutdown_during_a_snapshot_saves_the_latest_data() {
    let mut node = Node::start(Kind::Basalt(2), &[SAVED]);
    let replica = Node::start(Kind::Basalt(1), &[]);
    replica.replicate(node.port);
    wait_until("it follows", || replica.info().link_up());
    fill(&node);
    let mut conn = node.conn();
    conn.ok(SLOW_SAVE);
    conn.cmd("BGSAVE");
    conn.ok("SET late 1");
    conn.ok("CONFIG SET rdb-key-save-delay 0");
    node.stop();
    node.restart();
    wait_loaded(&node);
    assert_eq!(node.conn().cmd("GET late").text(), "1", "{}", node.log());
}

#[test]
fn snapshots_run_one_at_a_time_and_requests_are_queued() {
    let node = Node::start(Kind::Basalt(2), &[("appendonly", "yes")]);
    fill(&node);
    let mut conn = node.conn();
    conn.ok(SLOW_SAVE);
    assert_eq!(conn.cmd("BGSAVE").text(), "Background saving started");
    assert_eq!(conn.cmd("BGSAVE").text(), "ERR Background save already in progress");
    assert_eq!(conn.cmd("SAVE").text(), "ERR Background save already in progress");
    assert_eq!(conn.cmd("BGREWRITEAOF").text(), "Background append only file rewriting scheduled");
    assert_eq!(conn.cmd("BGSAVE SCHEDULE").text(), "ERR Background save already in progress");
    conn.ok("CONFIG SET rdb-key-save-delay 0");
    wait_until("both are done", || {
        let info = node.info();
        info.number("aof_rewrites") > 0 && info.number("rdb_saves") > 0
    });
}

#[test]
fn an_append_only_file_can_begin_and_end_at_any_time() {
    let mut node = Node::start(Kind::Basalt(2), &[]);
    let load = Load::start(node.port, seed(), Mix { short_ttls: false, ..Mix::KEEPING });
    load.wait_for(500);
    for round in 0..6 {
        node.set("appendonly", if round % 2 == 0 { "yes" } else { "no" });
        load.wait_for(50 * round);
    }
    node.set("appendonly", "yes");
    wait_until("its base is written", || {
        node.info().text("aof_last_bgrewrite_status") == "ok" && node.info().number("aof_base_size") > 0
    });
    load.wait_for(500);
    load.stop();
    let before = contents(&node);
    let mut conn = node.conn();
    wait_until("all of it is in the file", || conn.cmd("WAITAOF 1 0 0").items()[0].int() == 1);
    node.conn().ok("CONFIG REWRITE");
    node.kill();
    node.restart();
    wait_loaded(&node);
    assert_same(&contents(&node), &before, "after a restart");
}

#[test]
fn the_append_only_file_restarts_in_a_new_folder() {
    let node = Node::start(Kind::Basalt(2), &[("appendonly", "yes"), ("enable-protected-configs", "yes")]);
    fill(&node);
    let folder = node.file.with_file_name("other");
    std::fs::create_dir(&folder).unwrap();
    node.set("dir", &folder.display().to_string());
    wait_until("there is a file", || folder.join("appendonlydir/appendonly.aof.manifest").exists());
    let mut conn = node.conn();
    conn.ok("SET after 1");
    wait_until("all of it is in the file", || conn.cmd("WAITAOF 1 0 0").items()[0].int() == 1);
    let mut other = Node::start(Kind::Redis, &[("appendonly", "yes"), ("dir", &folder.display().to_string())]);
    wait_loaded(&other);
    assert_eq!(other.conn().cmd("DBSIZE").int(), 501);
    other.kill();
}

#[test]
fn a_value_longer_than_one_chunk_stays_whole() {
    let mut node = Node::start(Kind::Basalt(2), &[("appendonly", "yes"), ("aof-timestamp-enabled", "yes")]);
    let value = "v".repeat(20 << 20);
    let mut conn = node.conn();
    conn.ok(&format!("SET large {value}"));
    conn.ok("SET small 1");
    wait_until("all of it is in the file", || conn.cmd("WAITAOF 1 0 0").items()[0].int() == 1);
    node.kill();
    node.restart();
    wait_loaded(&node);
    assert!(node.conn().cmd("GET large").text() == value);
    assert_eq!(node.conn().cmd("GET small").text(), "1");
}

#[test]
fn an_append_only_file_that_begins_with_a_snapshot_has_all_that_follows() {
    let mut node = Node::start(Kind::Basalt(2), &[SAVED]);
    fill(&node);
    node.stop();
    node.write_file(&(node.config_file() + "appendonly yes\nappendfsync always\n"));
    node.restart();
    wait_loaded(&node);
    node.conn().ok("SET new 1");
    node.kill();
    node.restart();
    wait_loaded(&node);
    assert_eq!(node.conn().cmd("DBSIZE").int(), 501);
}

#[test]
fn a_node_that_ends_leaves_nothing_half_written() {
    let mut node = Node::start(Kind::Basalt(2), &[]);
    fill(&node);
    let mut conn = node.conn();
    conn.ok(ENDLESS_SAVE);
    conn.cmd("BGSAVE");
    wait_until("it is being written", || node.files().iter().any(|name| name.starts_with("temp-")));
    node.stop();
    assert!(node.files().iter().all(|name| !name.ends_with(".rdb")), "{:?}", node.files());
}

#[test]
fn a_client_waiting_for_the_file_is_answered_when_it_is_turned_off() {
    let node = Node::start(Kind::Basalt(2), &[("appendonly", "yes")]);
    let mut conn = node.conn();
    conn.ok("SET a 1");
    conn.send(&["WAITAOF", "1", "1", "0"]).unwrap();
    wait_until("it waits", || node.info().number("blocked_clients") == 1);
    node.set("appendonly", "no");
    assert!(conn.read().unwrap().text().starts_with("ERR WAITAOF cannot be used"));
}

#[test]
fn flushed_keys_do_not_come_back() {
    let mut node = Node::start(Kind::Basalt(2), &[SAVED]);
    fill(&node);
    let mut conn = node.conn();
    conn.ok("SAVE");
    conn.ok(ENDLESS_SAVE);
    conn.cmd("BGSAVE");
    conn.ok("FLUSHALL");
    wait_until("that is saved", || node.info().number("rdb_saves") == 2);
    node.kill();
    node.restart();
    wait_loaded(&node);
    assert_eq!(node.conn().cmd("DBSIZE").int(), 0);
}

#[test]
fn reads_do_not_wait_for_writes_that_the_base_has() {
    let node = Node::start(Kind::Basalt(2), &[("appendonly", "yes"), ("appendfsync", "always")]);
    node.conn().ok("SET a 1");
    node.set("appendonly", "no");
    node.set("appendonly", "yes");
    wait_until("its base is written", || node.info().number("aof_rewrites") == 1);
    assert_eq!(node.conn().cmd("DBSIZE").int(), 1);
}

#[test]
fn always_syncs_during_a_snapshot_too() {
    let directives = [("appendonly", "yes"), ("appendfsync", "always"), ("no-appendfsync-on-rewrite", "yes")];
    let node = Node::start(Kind::Basalt(2), &directives);
    let mut conn = node.conn();
    conn.ok("SET a 1");
    conn.ok("CONFIG SET rdb-key-save-delay 25000000");
    conn.cmd("BGSAVE");
    conn.ok("SET b 1");
    assert_eq!(node.info().number("rdb_bgsave_in_progress"), 1);
}

#[test]
fn a_file_that_is_turned_off_has_all_writes_before_that() {
    let node = Node::start(Kind::Basalt(1), &[("appendonly", "yes")]);
    let mut conn = node.conn();
    conn.ok("SET first 1");
    conn.ok("SET last 1");
    conn.ok("CONFIG SET appendonly no");
    let file = node.file.with_file_name("appendonlydir/appendonly.aof.1.incr.aof");
    wait_until("it is in the file", || std::fs::read_to_string(&file).unwrap().contains("last"));
}

#[test]
fn a_rewrite_does_not_need_appendonly() {
    let mut node = Node::start(Kind::Basalt(2), &[]);
    fill(&node);
    node.conn().ok("BGREWRITEAOF");
    wait_until("it is done", || node.info().number("aof_rewrites") == 1);
    node.conn().ok("CONFIG RESETSTAT");
    assert_eq!((node.info().number("aof_enabled"), node.info().number("aof_rewrites")), (0, 0));
    node.conn().ok("SET later 1");
    node.stop();
    node.write_file(&(node.config_file() + "appendonly yes\n"));
    node.restart();
    wait_loaded(&node);
    assert_eq!(node.conn().cmd("DBSIZE").int(), 500);
}

#[test]
fn unsynced_writes_stay_within_the_headroom() {
    const HEADROOM_BYTES: u64 = 12 << 20;
    if !is_test_build() {
        return skip("needs the test build to simulate a shortage");
    }
    for policy in ["everysec", "no"] {
        let node = Node::start(Kind::Basalt(1), &[("appendonly", "yes"), ("appendfsync", policy)]);
        let (mut conn, value) = (node.conn(), "v".repeat(4000));
        conn.ok(&format!("DEBUG SHORT-MEMORY 0 {HEADROOM_BYTES}"));
        for _ in 0..500 {
            assert!((0..20).all(|_| !conn.argv(&["SET", "a", &value]).is_error()));
            assert!(info_number(&mut conn, "mem_aof_buffer") < 2 * HEADROOM_BYTES);
        }
    }
}

#[test]
fn slow_syncs_are_latency_events() {
    let node = Node::start(
        Kind::Basalt(1),
        &[("appendonly", "yes"), ("appendfsync", "always"), ("latency-monitor-threshold", "1")],
    );
    let (mut conn, value) = (node.conn(), "v".repeat(8 << 20));
    wait_until("one takes a millisecond", || {
        conn.argv(&["SET", "a", &value]);
        !conn.cmd("LATENCY HISTORY aof-fsync-always").items().is_empty()
    });
}

#[test]
fn a_replica_reloads_and_ends_while_its_primary_writes() {
    let primary = Node::start(Kind::Basalt(1), &[]);
    let mut replica =
        Node::start(Kind::Basalt(2), &[("appendonly", "yes"), ("replicaof", &format!("127.0.0.1 {}", primary.port))]);
    wait_link_up(&replica);
    wait_until("its file has the primary's data", || replica.info().number("aof_rewrites") > 0);
    fill(&primary);
    replica.set("rdb-key-save-delay", "200");
    let (mut writer, mut admin) = (primary.conn(), replica.conn());
    admin.send(&["DEBUG", "RELOAD"]).unwrap();
    wait_until("it has reloaded", || {
        writer.ok("INCR count");
        admin.try_read().unwrap().inspect(|reply| assert_eq!(reply.text(), "OK")).is_some()
    });
    wait_synced(&primary, &[&replica]);
    let load = Load::start(primary.port, seed(), Mix::KEEPING);
    load.wait_for(100);
    replica.stop();
    load.stop();
    replica.restart();
    wait_loaded(&replica);
    wait_synced(&primary, &[&replica]);
}

#[test]
fn a_replica_that_ends_while_it_loads_keeps_its_snapshot() {
    let mut node =
        Node::start(Kind::Basalt(2), &[SAVED, ("repl-diskless-load", "on-empty-db"), ("repl-timeout", "60")]);
    let mut conn = node.conn();
    conn.ok("SET kept 1");
    conn.ok("SAVE");
    conn.ok("DEL kept");
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    node.replicate(listener.local_addr().unwrap().port());
    let mut link = Conn::over(listener.accept().unwrap().0).unwrap();
    crate::replication::support::fake::await_psync(&mut link).unwrap();
    link.send_raw(format!("+FULLRESYNC {} 0\r\n$1000\r\nREDIS0010", "a".repeat(40)).as_bytes()).unwrap();
    wait_until("it loads", || node.info().number("loading") == 1);
    node.stop();
    node.restart();
    wait_loaded(&node);
    assert_eq!(node.conn().cmd("DBSIZE").int(), 1);
}

#[test]
fn a_second_shutdown_waits_like_the_first_unless_it_says_now() {
    let primary =
        Node::start(Kind::Basalt(2), &[("appendonly", "yes"), ("shutdown-timeout", "1000"), ("repl-timeout", "1000")]);
    let replica = Node::start(Kind::Basalt(1), &[]);
    replica.replicate(primary.port);
    wait_link_up(&replica);
    let mut conn = primary.conn();
    conn.ok("SET a 1");
    assert_eq!(conn.cmd("WAIT 1 0").int(), 1);
    replica.pause();
    conn.ok("SET a 2");
    // Send all at once, so that some arrive before the previous shutdown's barrier has stopped the writers.
    let mut clients: Vec<Conn> = (0..21).map(|_| primary.conn()).collect();
    for (i, client) in clients.iter_mut().enumerate() {
        client.send(&["SHUTDOWN", "ABORT"][..1 + i % 2]).unwrap();
    }
    clients.iter_mut().skip(1).step_by(2).for_each(|client| drop(client.read().unwrap()));
    conn.send(&["SHUTDOWN"]).unwrap();
    wait_until("it waits", || {
        primary.log().rsplit("aborted").next().is_some_and(|log| log.contains("Waiting for replicas"))
    });
    let mut last = primary.conn();
    assert_eq!(last.cmd("GET a").text(), "2");
    last.send(&["SHUTDOWN", "NOW"]).unwrap();
    wait_until("it ends", || primary.log().contains("bye bye"));
}

#[test]
fn flushall_ends_a_snapshot_without_save_points_too() {
    let node = Node::start(Kind::Basalt(1), &[("rdb-key-save-delay", "1000000000")]);
    let mut conn = node.conn();
    ["SET a 1", "BGSAVE", "FLUSHALL"].into_iter().for_each(|line| drop(conn.ok(line)));
    wait_until("it is given up", || node.info().number("rdb_bgsave_in_progress") == 0);
    assert_eq!(node.info().number("rdb_saves"), 0);
}

#[test]
fn key_delays_hold_up_a_full_synchronisation() {
    for directive in ["rdb-key-save-delay", "key-load-delay"] {
        let [primary, replica] = [(); 2].map(|()| Node::start(Kind::Basalt(2), &[(directive, "1000000000")]));
        primary.conn().ok("SET a 1");
        replica.replicate(primary.port);
        wait_until("it loads", || replica.info().number("loading") == 1);
        let mut conn = primary.conn();
        conn.ok("SET b 1");
        assert_eq!(conn.ok("WAIT 1 100").int(), 0, "{directive}");
        assert!(!replica.info().link_up(), "{directive}");
    }
}

#[test]
fn bgsave_cancel_ends_only_a_background_save() {
    let node = Node::start(Kind::Basalt(2), &[]);
    if !node.server().is_basalt_or_skip("BGSAVE CANCEL") {
        return;
    }
    let (mut conn, mut saver) = (node.conn(), node.conn());
    let saved = || std::fs::read(node.file.with_file_name("dump.rdb")).expect("a snapshot");
    conn.ok("SAVE");
    let before = saved();
    conn.ok("DEBUG POPULATE 20000");
    conn.ok("CONFIG SET rdb-key-save-delay 5000");
    assert_eq!(conn.cmd("BGSAVE CANCEL").text(), NOTHING_TO_CANCEL);

    conn.ok("BGSAVE");
    wait_until("the file is open", || node.files().iter().any(|name| name.starts_with("temp-")));
    assert_eq!(conn.cmd("BGSAVE CANCEL").text(), "Background saving cancelled");
    wait_until("the file is removed", || node.files().iter().all(|name| !name.starts_with("temp-")));
    let info = node.info();
    assert_eq!((info.number("rdb_bgsave_in_progress"), info.text("rdb_last_bgsave_status")), (0, "ok"));
    assert_eq!(saved(), before);

    saver.send(&["SAVE"]).unwrap();
    wait_until("SAVE runs", || node.info().number("rdb_bgsave_in_progress") == 1);
    assert_eq!(conn.cmd("BGSAVE CANCEL").text(), NOTHING_TO_CANCEL);
    conn.ok("FLUSHALL");

    conn.ok("DEBUG POPULATE 20000");
    conn.ok("BGREWRITEAOF");
    assert_eq!(conn.cmd("BGSAVE SCHEDULE").text(), "Background saving scheduled");
    assert_eq!(conn.cmd("BGSAVE CANCEL").text(), "Scheduled background saving cancelled");
    assert_eq!(conn.cmd("BGSAVE CANCEL").text(), NOTHING_TO_CANCEL);
    assert_eq!(node.info().number("aof_rewrite_in_progress"), 1);
}

/// Sends the cancellation at every stage of a save, including the sync and the renaming of its file.
#[test]
fn a_save_whose_cancellation_was_confirmed_never_replaces_the_file() {
    const ROUNDS: u32 = 200;
    const TOO_LATE: &str = "ERR Background saving is already replacing the snapshot file and cannot be cancelled";
    let node = Node::start(Kind::Basalt(2), &[("rdbcompression", "no")]);
    if !node.server().is_basalt_or_skip("BGSAVE CANCEL") {
        return;
    }
    let mut conn = node.conn();
    let saved = || std::fs::read(node.file.with_file_name("dump.rdb")).expect("a snapshot");
    conn.ok("SETRANGE large 500000 x");
    conn.ok("SAVE");
    // The delay seeks the end of a save: it grows while cancellations succeed, and shrinks when they come too late.
    let mut delay = Duration::from_micros(500);
    let mut expected = saved();
    for round in 0..ROUNDS {
        conn.ok("INCR round");
        assert!(saved() == expected, "the file was replaced after round {round}");
        conn.ok("BGSAVE");
        std::thread::sleep(delay);
        let reply = conn.cmd("BGSAVE CANCEL").text();
        wait_until("the save has ended", || {
            info_number(&mut conn, "rdb_bgsave_in_progress") == 0
                && node.files().iter().all(|name| !name.starts_with("temp-"))
        });
        let before = std::mem::replace(&mut expected, saved());
        if reply == "Background saving cancelled" {
            assert!(expected == before, "the file was replaced in round {round}, cancelled after {delay:?}");
            delay = delay * 5 / 4 + Duration::from_micros(10);
        } else {
            assert!(reply == TOO_LATE || reply == NOTHING_TO_CANCEL, "{reply}");
            assert!(expected != before, "the file was not replaced in round {round}: {reply}");
            delay = delay * 3 / 4;
        }
    }
    assert_eq!(node.info().text("rdb_last_bgsave_status"), "ok");
}

/// A partial resync repeats no SELECT, so the files must name the stream's database.
#[test]
fn a_snapshot_during_a_change_of_primary_keeps_the_database_of_the_stream() {
    for (appendonly, snapshot) in [("yes", "BGREWRITEAOF"), ("no", "BGSAVE")] {
        let primary = Node::start(Kind::Basalt(1), &[]);
        let port = primary.port.to_string();
        let address = format!("127.0.0.1 {port}");
        let mut replica = Node::start(Kind::Basalt(2), &[("appendonly", appendonly), ("replicaof", &address)]);
        let wait_idle = |replica: &Node| {
            wait_synced(&primary, &[replica]);
            let activities = ["aof_rewrite_in_progress", "aof_rewrite_scheduled", "rdb_bgsave_in_progress"];
            wait_until("no snapshot runs", || activities.iter().all(|field| replica.info().number(field) == 0));
        };
        let mut writer = primary.conn();
        writer.ok("SELECT 5");
        for round in 0..15 {
            wait_idle(&replica);
            writer.ok("INCR count");
            wait_idle(&replica);
            let (mut changing, mut saving) = (replica.conn(), replica.conn());
            changing.send(&["REPLICAOF", "localhost", &port]).unwrap();
            std::thread::sleep(Duration::from_micros(20 * round));
            saving.ok(snapshot);
            assert!(!changing.read().unwrap().is_error());
            wait_idle(&replica);
            writer.ok("INCR count");
            wait_idle(&replica);
            replica.kill();
            replica.restart();
            wait_loaded(&replica);
            wait_idle(&replica);
            let mut reader = replica.conn();
            assert_eq!(reader.ok("DBSIZE").int(), 0, "{snapshot} in round {round}");
            reader.ok("SELECT 5");
            assert_eq!(reader.ok("GET count").text(), (2 * round + 2).to_string());
        }
    }
}

#[test]
fn a_primarys_rewrite_forgets_the_last_database_of_the_loaded_file() {
    let mut node = Node::start(Kind::Basalt(2), &[("appendonly", "yes")]);
    let restart = |node: &mut Node| {
        node.stop();
        node.restart();
        wait_loaded(node);
        node.conn()
    };
    let mut conn = node.conn();
    conn.ok("SELECT 5");
    conn.ok("SET other 1");
    let mut conn = restart(&mut node);
    conn.ok("FLUSHALL");
    conn.ok("SET before 1");
    conn.ok("BGREWRITEAOF");
    wait_until("the rewrite has ended", || node.info().number("aof_rewrite_in_progress") == 0);
    conn.ok("SET after 1");
    node.write_file(&format!("{}databases 1\n", node.config_file()));
    assert_eq!(restart(&mut node).ok("EXISTS before after").int(), 2);
}

#[test]
fn a_replica_that_starts_its_append_only_file_from_a_snapshot_keeps_the_database_of_the_stream() {
    let primary = Node::start(Kind::Basalt(1), &[]);
    let mut replica = Node::start(Kind::Basalt(2), &[("replicaof", &format!("127.0.0.1 {}", primary.port))]);
    wait_link_up(&replica);
    let mut writer = primary.conn();
    writer.ok("SELECT 5");
    writer.ok("INCR count");
    wait_synced(&primary, &[&replica]);
    replica.conn().ok("SAVE");
    replica.stop();
    writer.ok("INCR count");
    replica.write_file(&format!("{}appendonly yes\n", replica.config_file()));
    replica.restart();
    wait_loaded(&replica);
    wait_synced(&primary, &[&replica]);
    assert_eq!(replica.conn().ok("DBSIZE").int(), 0);
}

/// A busy script delays the rewrite's cut until the node has been demoted, and receives its successor's writes.
#[test]
fn a_rewrite_that_begins_before_a_demotion_loses_no_write_of_the_successor() {
    for round in 0..6 {
        let mut node = Node::start(Kind::Basalt(2), &[("appendonly", "yes"), ("busy-reply-threshold", "20")]);
        let successor = Node::start(Kind::Basalt(2), &[]);
        successor.replicate(node.port);
        wait_synced(&node, &[&successor]);
        successor.promote();
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut writer = successor.conn();
                // The count is limited, so that a failure below cannot hang the test.
                for _ in (0..20_000).take_while(|_| !is_over.load(Relaxed)) {
                    writer.send_raw(&b"INCR count\r\n".repeat(10)).unwrap();
                    (0..10).for_each(|_| drop(writer.read().unwrap()));
                }
            });
            let [mut running, mut saving] = [(); 2].map(|()| node.conn());
            running.send(&["EVAL", SLOW_SCRIPT, "1", "key"]).unwrap();
            std::thread::sleep(Duration::from_millis(45));
            saving.send(&["BGREWRITEAOF"]).unwrap();
            assert!(!running.read().unwrap().is_error());
            let demotion = format!("REPLICAOF 127.0.0.1 {}", successor.port);
            wait_until("the node is demoted", || !running.cmd(&demotion).is_error());
            saving.read().unwrap();
            wait_until("the rewrite has ended", || node.info().number("aof_rewrite_in_progress") == 0);
            is_over.store(true, Relaxed);
        });
        wait_synced(&successor, &[&node]);
        wait_until("no rewrite runs", || node.info().number("aof_rewrite_in_progress") == 0);
        node.stop();
        node.restart();
        wait_loaded(&node);
        assert_eq!(node.conn().ok("GET count"), successor.conn().ok("GET count"), "round {round}");
    }
}

#[test]
fn a_reload_succeeds_before_the_cut_of_a_cancelled_snapshot() {
    let node = Node::start(Kind::Basalt(2), &[]);
    // The commands must run on another shard than the script. A client cannot choose its shard, so the key varies.
    for key in ["a", "b", "b", "a"] {
        let [mut running, mut reloading] = [(); 2].map(|()| node.conn());
        reloading.ok("SET kept 1");
        running.send(&["EVAL", SLOW_SCRIPT, "1", key]).unwrap();
        std::thread::sleep(Duration::from_millis(10));
        reloading.send_raw(b"CONFIG SET appendonly yes\r\nCONFIG SET appendonly no\r\nDEBUG RELOAD\r\n").unwrap();
        (0..3).for_each(|_| assert_eq!(reloading.read().unwrap().text(), "OK"));
        assert_eq!(reloading.ok("GET kept").text(), "1");
        running.read().unwrap();
    }
}
