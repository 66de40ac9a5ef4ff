//! A replica equals its primary, or says that it does not.

use crate::common::Kind::Basalt;
use crate::common::conn::encode;
use crate::common::link::{Ending, Link};
use crate::common::node::Info;
use crate::common::{Node, wait_until};
use crate::support::{Load, Mix, wait_link_up};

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
    link.stall(true);
    let offset = write_jobs(&primary);
    let mut conn = replica.conn();
    link.stall(false);
    wait_until("the replica reports the offset", || {
        let (info, role) = (Info::from(&mut conn).unwrap(), conn.ok("ROLE").items());
        info.number("slave_repl_offset").max(info.number("master_repl_offset")).max(role[4].int()) >= offset
    });
    assert!(!conn.ok("GET last").is_nil());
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
