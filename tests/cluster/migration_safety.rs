//! Tests of atomic slot migration combined with failovers, crashes and slow disks.

use crate::cluster::failover::wait_for_promotion;
use crate::cluster::migration::{await_failure, await_state, begin, begin_and_hold, restart, tagged_keys};
use crate::cluster::support::{Cluster, key_in};
use crate::common::Kind::Basalt;
use crate::common::wait_until;

/// Timeouts long enough that no grant or pause expires during a test.
const LONG_TIMEOUTS: [(&str, &str); 2] =
    [("cluster-node-timeout", "600000"), ("cluster-manual-failover-timeout", "600000")];

/// Runs a migration from the first node to the second up to the grant, which the target does not act on yet.
fn begin_and_grant(cluster: &Cluster) {
    cluster.nodes[1].conn().ok("DEBUG SLOTMIGRATION PREVENT-FAILOVER 1");
    begin(cluster, 0);
    await_state(&cluster.nodes[0], "failover-granted");
}

#[test]
fn a_manual_failover_of_either_side_waits_for_the_hand_over() {
    for side in [0, 1] {
        let cluster = Cluster::start(&[Basalt(1); 2], &[Basalt(1); 2], &LONG_TIMEOUTS);
        let (replica, target) = (&cluster.nodes[2 + side], &cluster.nodes[1]);
        cluster.nodes[0].conn().ok("SET b 1");
        begin_and_grant(&cluster);

        replica.set("cluster-manual-failover-timeout", "200");
        replica.conn().ok("CLUSTER FAILOVER");
        wait_until("the failover ends", || {
            replica.log().contains("failover timed out") || !replica.info().is_replica()
        });
        assert!(replica.info().is_replica(), "side {side}");

        replica.set("cluster-manual-failover-timeout", "600000");
        replica.conn().ok("CLUSTER FAILOVER");
        target.conn().ok("DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
        wait_for_promotion(replica, &if side == 0 { key_in(0..=1999) } else { "b".to_owned() });
        wait_until("the roles are swapped", || cluster.nodes[side].info().link_up());
        let replies = cluster.nodes.iter().map(|node| node.conn().cmd("INCR b"));
        assert_eq!(replies.filter(|reply| !reply.is_error()).map(|reply| reply.int()).collect::<Vec<_>>(), [2]);
    }
}

#[test]
fn a_manual_failover_aborts_a_migration_before_its_hand_over() {
    let cluster = Cluster::start(&[Basalt(1); 2], &[Basalt(1)], &LONG_TIMEOUTS);
    cluster.nodes[0].conn().ok("SET b 1");
    begin_and_hold(&cluster);
    cluster.nodes[2].conn().ok("CLUSTER FAILOVER");
    await_failure(&cluster.nodes[0], "failover or a shutdown");
    wait_for_promotion(&cluster.nodes[2], "b");
    assert_eq!(cluster.nodes[2].conn().ok("INCR b").int(), 2);
}

#[test]
fn the_target_has_the_keys_on_disk_before_it_asks_for_the_slots() {
    const VALUE_BYTES: i64 = 100_000;
    let directives = [LONG_TIMEOUTS[0], LONG_TIMEOUTS[1], ("appendonly", "yes"), ("appendfsync", "no")];
    let mut cluster = Cluster::start(&[Basalt(1); 2], &[], &directives);
    cluster.nodes[0].conn().ok(&format!("SETRANGE b {VALUE_BYTES} x"));
    begin_and_grant(&cluster);
    assert!(cluster.nodes[1].info().number("aof_buffer_length") < VALUE_BYTES);
    cluster.nodes[1].conn().ok("DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
    await_state(&cluster.nodes[0], "success");
    cluster.nodes[1].kill();
    restart(&mut cluster.nodes[1]);
    assert_eq!(tagged_keys(&cluster.nodes[1]), 1);
}

#[test]
fn an_import_fails_if_the_append_only_file_never_gets_the_keys() {
    let cluster = Cluster::start(&[Basalt(1); 2], &[], &[]);
    let (source, target) = (&cluster.nodes[0], &cluster.nodes[1]);
    source.conn().ok("SET b 1");
    // Keep the initial rewrite of the append-only file from finishing.
    target.conn().ok(&format!("SET {} 1", cluster.key_of(1)));
    target.conn().ok("CONFIG SET rdb-key-save-delay 600000000 repl-timeout 2");
    target.set("appendonly", "yes");
    source.set("repl-timeout", "2");
    begin(&cluster, 0);
    await_failure(target, "Timed out");
    assert_eq!((tagged_keys(target), source.conn().ok("INCR b").int()), (0, 2));
}
