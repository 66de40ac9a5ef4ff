//! A replica equals its primary, or says that it does not.

use crate::common::Kind::{Basalt, Redis};
use crate::common::conn::encode;
use crate::common::link::{Ending, Link};
use crate::common::node::Info;
use crate::common::{Node, wait_until};
use crate::replication::support::fake::{Answer, FakePrimary, SnapshotFraming, full_resync, take_snapshot};
use crate::replication::support::{Load, Mix, wait_link_up};

/// No timeout ends a stalled link.
const PATIENT: (&str, &str) = ("repl-timeout", "600");

fn run(node: &Node, lines: &str) {
    let mut conn = node.conn();
    lines.split(';').for_each(|line| drop(conn.ok(line.trim())));
}

fn linked_pair() -> (Node, Link, Node) {
    let primary = Node::start(Basalt(1), &[PATIENT, ("repl-backlog-size", "64mb")]);
    let (link, replica) = (Link::to(primary.port), Node::start(Basalt(3), &[PATIENT, ("shards-active", "3")]));
    replica.replicate(link.port);
    wait_link_up(&replica);
    (primary, link, replica)
}

/// Writes commands that a replica with several shards applies slowly, and then the key `last`. Returns the offset.
fn write_jobs(primary: &Node) -> i64 {
    let job = |n| [format!("LPUSH queue:{n} 1"), format!("LMOVE queue:{n} work:{n} LEFT LEFT")];
    let commands: Vec<_> = (0..4000).flat_map(job).map(|line| encode(&line.split(' ').collect::<Vec<_>>())).collect();
    let mut conn = primary.conn();
    conn.send_raw(&commands.concat()).unwrap();
    commands.iter().for_each(|_| assert!(!conn.read().unwrap().is_error()));
    conn.ok("SET last written");
    primary.info().offset()
}

#[test]
fn a_returning_replica_is_down_until_it_has_what_it_missed() {
    let (primary, link, replica) = linked_pair();
    replica.set("replica-serve-stale-data", "no");
    link.refuse(true);
    link.cut(Ending::Reset);
    wait_until("the link is down", || !replica.info().link_up());
    let missed_to = write_jobs(&primary);
    let load = Load::start(primary.port, 1, Mix::KEEPING);
    link.refuse(false);
    let mut conn = replica.conn();
    wait_until("the replica serves reads", || {
        let (info, role, read) = (Info::from(&mut conn).unwrap(), conn.ok("ROLE").items(), conn.cmd("GET last"));
        assert!(!read.is_nil(), "a stale read");
        assert!(!info.link_up() || info.offset() >= missed_to);
        assert!(role[3].text() != "connected" || role[4].int() >= missed_to);
        assert!(!info.has("master_catch_up_left_bytes") || info.number("master_link_down_since_seconds") == 0);
        info.link_up() && !read.is_error()
    });
    load.stop();
    assert_eq!(primary.info().number("sync_full"), 1);
}

#[test]
fn a_replica_that_catches_up_lets_its_own_replicas_resume() {
    let [middle, below] = [(); 2].map(|()| Node::start(Basalt(1), &[PATIENT]));
    let empty = take_snapshot(Node::start(Basalt(1), &[]).port).unwrap();
    let mut first = Some(full_resync(0, SnapshotFraming::Length, &empty, &[]));
    // The primary returns with a new ID, and never sends the bytes that it announces.
    let resumed = format!("+CONTINUE {} 1000\r\n", "a".repeat(40)).into_bytes();
    let primary = FakePrimary::start(move |_, _| Answer {
        bytes: first.take().unwrap_or_else(|| resumed.clone()),
        hang_up: false,
    });
    middle.replicate(primary.port);
    wait_link_up(&middle);
    below.replicate(middle.port);
    wait_link_up(&below);
    run(&middle, "CLIENT KILL TYPE master");
    wait_until("the last replica resumes", || below.info().has("master_catch_up_left_bytes"));
    assert_eq!(below.info().number("master_catch_up_left_bytes"), 1000);
}

#[test]
fn a_new_replica_is_down_until_it_has_the_writes_made_during_its_sync() {
    let primary = Node::start(Basalt(1), &[PATIENT, ("rdb-key-save-delay", "1000")]);
    let replica = Node::start(Basalt(3), &[PATIENT, ("shards-active", "3"), ("replica-serve-stale-data", "no")]);
    run(&primary, "DEBUG POPULATE 100000");
    replica.replicate(primary.port);
    wait_until("the replica loads", || replica.info().number("loading") == 1);
    write_jobs(&primary);
    assert!(!replica.info().link_up());
    primary.set("rdb-key-save-delay", "0");
    let mut conn = replica.conn();
    wait_until("the replica serves reads", || {
        let read = conn.cmd("GET last");
        assert!(!read.is_nil(), "a stale read");
        !read.is_error()
    });
}

#[test]
fn a_reload_does_not_make_stale_data_current() {
    let (_primary, link, replica) = linked_pair();
    replica.set("replica-serve-stale-data", "no");
    link.refuse(true);
    link.cut(Ending::Reset);
    wait_until("the link is down", || !replica.info().link_up());
    let mut conn = replica.conn();
    conn.ok("DEBUG RELOAD");
    assert!(conn.cmd("GET key").is_error());
}

#[test]
fn a_read_sees_every_write_up_to_the_reported_offset() {
    let (primary, link, replica) = linked_pair();
    let mut conn = replica.conn();
    for _ in 0..8 {
        link.stall(true);
        let offset = write_jobs(&primary);
        link.stall(false);
        let mut is_reached = || {
            let info = Info::from(&mut conn).unwrap();
            info.number("slave_repl_offset").max(info.number("master_repl_offset")) >= offset
                || conn.ok("ROLE").items()[4].int() >= offset
        };
        // A pause after each question would give the data time to follow.
        wait_until("the replica reports the offset", || (0..10_000).any(|_| is_reached()));
        assert!(!conn.ok("GET last").is_nil());
        run(&primary, "FLUSHALL;WAIT 1 0");
    }
}

#[test]
fn a_zero_score_keeps_its_sign() {
    let [primary, replica] = [(); 2].map(|()| Node::start(Basalt(1), &[PATIENT]));
    let (huge, long) = ("z".repeat(5_000_000), "z".repeat(100));
    run(&primary, &format!("ZADD parts 1 {huge} -0 m;ZADD shrunk 1 {long} -0 m;ZREM shrunk {long}"));
    replica.replicate(primary.port);
    wait_link_up(&replica);
    run(
        &primary,
        &format!("ZADD long 1 {long};ZUNIONSTORE stored 2 shrunk long WEIGHTS -0 1 AGGREGATE COUNT;WAIT 1 0"),
    );
    let scores =
        |node: &Node| ["parts", "shrunk", "stored"].map(|key| node.conn().ok(&format!("ZSCORE {key} m")).text());
    assert_eq!([scores(&primary), scores(&replica)], [["-0"; 3]; 2]);
    run(&primary, "DEBUG RELOAD");
    assert_eq!(scores(&primary), ["-0"; 3]);
}

#[test]
fn consumers_have_the_times_of_the_primary_however_late_they_arrive() {
    let (primary, link, replica) = linked_pair();
    link.stall(true);
    run(
        &primary,
        "XADD s 1 f v;XADD s 2 f v;XADD s 3 f v;XGROUP CREATE s g 0;XGROUP CREATECONSUMER s g created;
         XREADGROUP GROUP g reader STREAMS s >;XREADGROUP GROUP g unserved STREAMS s >;
         XAUTOCLAIM s g automatic 0 0 COUNT 1;XCLAIM s g claimer 0 2;XCLAIM s g backdating 0 3 IDLE 5000;
         SET delay 1 PX 20",
    );
    wait_until("time has passed", || primary.conn().ok("GET delay").is_nil());
    link.stall(false);
    run(&primary, "SET last 1;WAIT 1 0");
    let state = |node: &Node| node.conn().ok("XINFO STREAM s FULL");
    assert_eq!(state(&replica), state(&primary));
}

/// Redis propagates these commands as they are. All times have passed long ago on the replica's clock.
#[test]
fn replayed_commands_see_what_has_expired_only_on_the_replica() {
    let lines = "RPUSH list a b;HSET h:a f 2;HSET h:b f 1;HPEXPIREAT h:a 9 FIELDS 1 f;HINCRBY h:a f 1;\
        SORT list BY h:*->f GET h:*->f STORE fields;SET s:a 4 PXAT 9;INCR s:a;COPY s:a s:c;RENAME s:c s:b;\
        SORT list BY nosort GET s:* STORE strings;SADD set 6 7;SPEXPIREAT set 9 MEMBERS 1 6;SUNIONSTORE union set;\
        ZINTERSTORE both 2 set union;SORT both STORE members";
    let stream: Vec<u8> = lines.split(';').flat_map(|line| encode(&line.split(' ').collect::<Vec<_>>())).collect();
    let empty = take_snapshot(Node::start(Basalt(1), &[]).port).unwrap();
    for shards in [1, 3] {
        let bytes = full_resync(0, SnapshotFraming::Length, &empty, &stream);
        let primary = FakePrimary::start(move |_, _| Answer { bytes: bytes.clone(), hang_up: false });
        let replica = Node::start(Basalt(shards), &[PATIENT, ("shards-active", &shards.to_string())]);
        replica.replicate(primary.port);
        wait_until("the stream is applied", || replica.conn().ok("ROLE").items()[4].int() == stream.len() as i64);
        let list = |key| replica.conn().ok(&format!("LRANGE {key} 0 -1")).items();
        let stored: Vec<_> =
            ["fields", "strings", "members"].into_iter().flat_map(list).map(|item| item.text()).collect();
        assert_eq!(stored, ["1", "3", "5", "5", "6", "7"]);
    }
}

#[test]
fn a_replica_counts_the_redelivery_of_a_pending_entry() {
    let (primary, _link, replica) = linked_pair();
    run(&primary, "XADD s 1 f v; XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >");
    run(&primary, "XREADGROUP GROUP g c STREAMS s 0; SET last written; WAIT 1 0");
    assert_eq!(replica.conn().ok("XPENDING s g - + 1").items()[0].items()[3].int(), 2);
}

#[test]
fn a_redelivery_leaves_equal_counts_and_times() {
    let (primary, _link, replica) = linked_pair();
    run(&primary, "XADD s 1 f v;XADD s 2 f v;XADD s 3 f v;XGROUP CREATE s g 0");
    run(&primary, "XREADGROUP GROUP g c STREAMS s >;SET delay 1 PX 20");
    wait_until("time has passed", || primary.conn().ok("GET delay").is_nil());
    run(&primary, "XREADGROUP GROUP g c STREAMS s 2;XREADGROUP GROUP g c STREAMS s 0;SET last 1;WAIT 1 0");
    let state = |node: &Node| node.conn().ok("XINFO STREAM s FULL");
    assert_eq!(state(&replica), state(&primary));
}

#[test]
fn a_backdated_claim_from_redis_does_not_backdate_the_consumer() {
    let (primary, replica) = (Node::start(Redis, &[]), Node::start(Basalt(1), &[PATIENT]));
    replica.replicate(primary.port);
    wait_link_up(&replica);
    run(&primary, "XADD s 1 f v;XGROUP CREATE s g 0;XCLAIM s g c 0 1 IDLE 3600000 FORCE;WAIT 1 0");
    let idle_ms = replica.conn().ok("XINFO CONSUMERS s g").items()[0].items()[5].int();
    assert!(idle_ms < 1_800_000, "{idle_ms}");
}

/// A rewrite is due at each start. With many shards, it sometimes begins before the node has taken its role.
#[test]
fn a_rewrite_at_the_start_keeps_the_database_of_the_stream() {
    let primary = Node::start(Basalt(1), &[PATIENT]);
    let upstream = format!("127.0.0.1 {}", primary.port);
    let directives = [("appendonly", "yes"), ("auto-aof-rewrite-min-size", "1"), ("replicaof", &upstream)];
    let mut replica = Node::start(Basalt(63), &directives);
    for start in 0..20 {
        wait_until("the file is rewritten", || {
            let info = replica.info();
            let is_short = info.has("aof_current_size") && info.number("aof_current_size") < 3000;
            info.link_up() && is_short && info.number("aof_rewrite_in_progress") == 0
        });
        assert!(!replica.info().has("db0"), "after {start} restarts");
        replica.set("auto-aof-rewrite-percentage", "0");
        run(&primary, &format!("SELECT 1; SET key {}; WAIT 1 0", "x".repeat(5000)));
        replica.stop();
        replica.restart();
    }
}
