//! JSON documents on a replica.

use crate::common::json::{Generator, create_huge, texts};
use crate::common::link::Direction;
use crate::common::{Kind, Link, Node, seed, wait_until};
use crate::replication::support::wait_synced;

const PATIENT: [(&str, &str); 1] = [("repl-timeout", "60")];

#[track_caller]
fn assert_same_data(primary: &Node, replica: &Node) {
    wait_synced(primary, &[replica]);
    assert_eq!(replica.conn().ok("DEBUG DIGEST"), primary.conn().ok("DEBUG DIGEST"));
}

#[test]
fn a_replica_has_the_same_documents_after_random_writes() {
    let (primary, replica) = (Node::start(Kind::Basalt(2), &PATIENT), Node::start(Kind::Basalt(3), &PATIENT));
    let (mut conn, mut generator) = (primary.conn(), Generator::new(seed(), "doc"));
    generator.fill(&mut conn);
    generator.run_writes(&mut conn, 50);
    replica.replicate(primary.port);
    wait_until("the snapshot is loaded", || {
        generator.run_writes(&mut conn, 2);
        replica.info().link_up()
    });
    for _ in 0..3 {
        generator.run_writes(&mut conn, 60);
        assert_same_data(&primary, &replica);
    }
    assert!(texts(&mut replica.conn(), &generator.keys()) == texts(&mut conn, &generator.keys()));
    assert_eq!(primary.info().number("sync_full"), 1, "{}", replica.log());
}

#[test]
fn blocks_and_restarted_scripts_reach_the_replica_once() {
    let (primary, replica) = (Node::start(Kind::Basalt(2), &PATIENT), Node::start(Kind::Basalt(1), &PATIENT));
    replica.replicate(primary.port);
    wait_synced(&primary, &[&replica]);
    let mut conn = primary.conn();
    for line in ["JSON.MSET a $ [] b $ []", "MULTI", "JSON.ARRAPPEND a $ 1", "JSON.ARRAPPEND b $ 2", "EXEC"] {
        conn.ok(line);
    }
    conn.ok("EVAL redis.call('JSON.ARRAPPEND','a','$',3);return(redis.call('DBSIZE')) 1 a");
    assert!(conn.cmd("JSON.MSET a $[0] 9 missing $.x 1").is_error());
    assert_same_data(&primary, &replica);
    assert_eq!(texts(&mut replica.conn(), &["a".into(), "b".into()]), ["[1,3]", "[2]"]);
}

#[test]
fn a_full_sync_that_breaks_within_a_large_document_is_repeated() {
    let primary = Node::start(Kind::Basalt(1), &[PATIENT[0], ("rdbcompression", "no")]);
    let (replica, link) = (Node::start(Kind::Basalt(2), &PATIENT), Link::to(primary.port));
    let mut conn = primary.conn();
    create_huge(&mut conn, "doc", 3);
    link.limit(Direction::Down, 1_500_000);
    replica.replicate(link.port);
    wait_until("the link is cut", || link.cuts() == 1);
    conn.ok("JSON.ARRPOP doc $.a 0");
    assert_same_data(&primary, &replica);
    assert_eq!(primary.info().number("sync_full"), 2);
}

#[test]
fn a_replica_that_dies_within_a_large_document_leaves_no_memory_behind() {
    let primary = Node::start(Kind::Basalt(1), &[PATIENT[0], ("rdbcompression", "no")]);
    let (mut replica, link) = (Node::start(Kind::Basalt(1), &PATIENT), Link::to(primary.port));
    let mut conn = primary.conn();
    let empty = primary.info().number("used_memory");
    create_huge(&mut conn, "doc", 12);
    link.limit(Direction::Down, 200_000);
    replica.replicate(link.port);
    wait_until("the link is cut", || link.cuts() == 1);
    replica.kill();
    assert_eq!(conn.ok("JSON.NUMINCRBY doc $.n 1").text(), "[1]");
    conn.ok("DEL doc");
    wait_until("the document is freed", || primary.info().number("used_memory") < empty + 4_000_000);
}
