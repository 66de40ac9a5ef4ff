//! Restarts a primary or a replica from its files, after a shutdown or a kill. Replication must resume where it
//! stopped.

use crate::common::{Kind, Node, seed};
use crate::persistence::wait_loaded;
use crate::replication::support::{Load, Mix, wait_link_up, wait_synced};
use std::time::Duration;

const MIX: Mix = Mix { pause: Duration::from_millis(1), ..Mix::KEEPING };

const LOGGED: &[(&str, &str)] = &[("appendonly", "yes")];
/// Saves only at shutdown.
const SAVED: &[(&str, &str)] = &[("save", "10000 100000000")];

fn write(port: u16, seed: u64, count: u64) {
    let load = Load::start(port, seed, MIX);
    load.wait_for(count);
    load.stop();
}

fn full_syncs(node: &Node) -> i64 {
    node.info().number("sync_full")
}

#[track_caller]
fn orderly(directives: &[(&str, &str)]) {
    let mut primary = Node::start(Kind::Basalt(2), directives);
    let mut replicas = [Kind::Redis, Kind::Basalt(2)].map(|kind| Node::start(kind, directives));
    write(primary.port, seed(), 300);
    for replica in &replicas {
        replica.replicate(primary.port);
        wait_link_up(replica);
        // Persist the replica's role in its configuration file.
        replica.conn().ok("CONFIG REWRITE");
    }
    write(primary.port, seed() + 1, 300);
    primary.stop();
    primary.restart();
    wait_loaded(&primary);
    replicas.iter().for_each(wait_link_up);
    write(primary.port, seed() + 2, 300);
    wait_synced(&primary, &replicas.iter().collect::<Vec<_>>());
    assert_eq!(full_syncs(&primary), 0, "replicas resume with the restarted primary\n{}", primary.log());

    let ours = &mut replicas[1];
    ours.stop();
    write(primary.port, seed() + 3, 300);
    ours.restart();
    wait_loaded(ours);
    wait_synced(&primary, &[ours]);
    assert_eq!(full_syncs(&primary), 0, "a restarted replica resumes\n{}", ours.log());
}

#[test]
fn an_orderly_restart_costs_no_full_synchronisation() {
    orderly(LOGGED);
}

#[test]
fn a_restart_from_a_snapshot_costs_no_full_synchronisation() {
    orderly(SAVED);
}

/// `BASALT_CRASH_ROUNDS` (default 4) sets how often each node is killed.
#[test]
fn after_a_crash_replicas_hold_what_the_primary_holds() {
    for policy in ["everysec", "always"] {
        let directives = [("appendonly", "yes"), ("appendfsync", policy)];
        let mut primary = Node::start(Kind::Basalt(2), &directives);
        let replicas = [Kind::Redis, Kind::Basalt(2)].map(|kind| Node::start(kind, &[]));
        for replica in &replicas {
            replica.replicate(primary.port);
            wait_link_up(replica);
        }
        for round in 0..crate::persistence::crash::rounds() {
            let load = Load::start(primary.port, seed() + round as u64, MIX);
            load.wait_for(300);
            primary.kill();
            load.stop();
            primary.restart();
            wait_loaded(&primary);
            replicas.iter().for_each(wait_link_up);
            write(primary.port, seed() ^ round as u64, 50);
            wait_synced(&primary, &replicas.iter().collect::<Vec<_>>());
            assert_eq!(full_syncs(&primary), 0, "round {round}, {policy}\n{}", primary.log());
        }
    }
}

#[test]
fn a_replica_that_comes_back_knows_its_database() {
    let primary = Node::start(Kind::Basalt(2), &[]);
    let mut replica = Node::start(Kind::Basalt(2), LOGGED);
    replica.replicate(primary.port);
    wait_link_up(&replica);
    replica.conn().ok("CONFIG REWRITE");
    let mut conn = primary.conn();
    conn.ok("SELECT 3");
    for round in 0..3 {
        conn.ok(&format!("SET before:{round} 1"));
        if round == 1 {
            wait_synced(&primary, &[&replica]);
            replica.conn().cmd("BGREWRITEAOF");
            crate::common::wait_until("it is rewritten", || replica.info().number("aof_rewrites") > 0);
        }
        wait_synced(&primary, &[&replica]);
        replica.stop();
        conn.ok(&format!("SET after:{round} 1"));
        replica.restart();
        wait_loaded(&replica);
        wait_synced(&primary, &[&replica]);
    }
    assert_eq!(full_syncs(&primary), 1);
}

#[test]
fn commands_that_another_server_appended_are_not_counted_as_the_stream() {
    let primary = Node::start(Kind::Basalt(1), &[]);
    let target = format!("127.0.0.1 {}", primary.port);
    let mut replica = Node::start(Kind::Basalt(1), &[("appendonly", "yes"), ("replicaof", &target)]);
    wait_link_up(&replica);
    let dir = replica.server().dir().to_str().unwrap().to_owned();
    replica.stop();

    let mut other = Node::start(Kind::Redis, &[("appendonly", "yes"), ("dir", &dir)]);
    wait_loaded(&other);
    other.conn().ok("SET foreign 1");
    other.stop();
    // The miscounted offset is within the backlog.
    primary.conn().ok("SET primary 1");
    primary.conn().ok("SET more 1");

    replica.restart();
    wait_loaded(&replica);
    wait_link_up(&replica);
    assert_eq!(primary.info().number("sync_partial_ok"), 0);
    wait_synced(&primary, &[&replica]);
}
