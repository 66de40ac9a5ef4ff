//! Three Redis Sentinels monitor a group of one primary and two replicas.
//!
//! The primary is killed under write load. Sentinel promotes the only eligible replica, and the other follows it. The
//! old primary returns as a replica, and the operator then requests another failover. The time from the kill to the
//! first accepted write is printed for each kind of group, but not asserted.

use crate::common::sentinels::{FAILOVER_TIMEOUT, NEVER_DOWN_MS};
use crate::common::{Conn, Kind, Node, Reply, Sentinels, seed, sized, wait_until, wait_up_to};
use crate::replication::support::{Load, Mix, in_parallel, wait_link_up, wait_synced};
use std::time::Instant;

/// Applied only while the primary is down, so that a live primary on a busy machine is not replaced.
const DOWN_AFTER_MS: u32 = 3000;

/// Sets a key on the first node that accepts it, and returns that node's port.
fn first_write(nodes: &[&Node]) -> u16 {
    let start = Instant::now();
    loop {
        for node in nodes {
            let Ok(mut conn) = Conn::try_open(&format!("127.0.0.1:{}", node.port)) else { continue };
            if conn.send(&["SET", "after-the-kill", "1"]).is_ok() && matches!(conn.read(), Ok(Reply::Simple(_))) {
                return node.port;
            }
        }
        assert!(start.elapsed() < FAILOVER_TIMEOUT, "no node takes writes");
        std::thread::sleep(std::time::Duration::from_millis(2));
    }
}

fn watched(kinds: &[Kind; 3], seed: u64) {
    let backlog = ("repl-backlog-size", "32mb");
    // The third node is not eligible, so the promoted node is known in advance.
    let mut first = Node::start(kinds[0], &[backlog]);
    let (second, third) =
        (Node::start(kinds[1], &[backlog]), Node::start(kinds[2], &[backlog, ("replica-priority", "0")]));
    for replica in [&second, &third] {
        replica.replicate(first.port);
        wait_link_up(replica);
    }
    let sentinels = Sentinels::over(&first, &[&second, &third], NEVER_DOWN_MS);
    let pause = sized(std::time::Duration::from_millis(10), Mix::ALL.pause);
    let load = Load::start(first.port, seed, Mix { pause, ..Mix::ALL });
    load.wait_for(3000);

    let before = first.info().text("master_replid").to_owned();
    first.kill();
    let killed = Instant::now();
    sentinels.set_down_after(DOWN_AFTER_MS);
    // The third node's offset from the old primary. It stays unknown if the node switches before it is polled.
    let mut third_offset = None;
    wait_up_to(FAILOVER_TIMEOUT, "a replica is promoted", || {
        let info = third.info();
        if !info.link_up() && info.number("master_port") == i64::from(first.port) {
            third_offset = Some(info.offset());
        }
        !second.info().is_replica()
    });
    let new = first_write(&[&second, &third]);
    let took = killed.elapsed();
    println!("{kinds:?}: writes are accepted again {:.2} s after the kill", took.as_secs_f64());
    assert_eq!(new, second.port, "the third one has priority 0");
    assert_eq!(second.info().text("master_replid2"), before, "promoted with the history that it had");
    sentinels.wait_for_primary(&second);
    sentinels.set_down_after(NEVER_DOWN_MS);
    wait_up_to(FAILOVER_TIMEOUT, "the third one follows", || {
        let info = third.info();
        info.link_up() && info.number("master_port") == i64::from(second.port)
    });
    // The old primary's last writes may have reached only the third node, which then needs a full sync.
    let promoted = second.info();
    if third_offset.is_some_and(|offset| offset < promoted.number("second_repl_offset")) {
        assert_eq!(promoted.number("sync_full"), 0, "a partial resync is enough");
    }
    load.set_port(second.port);
    load.wait_for(1000);

    first.restart();
    wait_up_to(FAILOVER_TIMEOUT, "the old primary is made a replica", || {
        let info = first.info();
        info.link_up() && info.number("master_port") == i64::from(second.port)
    });
    load.wait_for(500);
    load.stop();
    wait_synced(&second, &[&first, &third]);
    wait_until("the roles are in the configuration files", || {
        let line = format!("replicaof 127.0.0.1 {}", second.port);
        [&first, &third].iter().all(|node| node.config_file().lines().any(|has| has == line))
            && !second.config_file().contains("\nreplicaof")
    });
    change_places(&sentinels, &second, &first, &third, seed);
}

/// Runs SENTINEL FAILOVER from a live primary to the only eligible replica.
fn change_places(sentinels: &Sentinels, old: &Node, new: &Node, other: &Node, seed: u64) {
    sentinels.wait_for(old, &[new, other]);
    sentinels.fail_over();
    wait_up_to(FAILOVER_TIMEOUT, "the roles are switched", || {
        let follows = |node: &Node| {
            let info = node.info();
            info.link_up() && info.number("master_port") == i64::from(new.port)
        };
        !new.info().is_replica() && follows(old) && follows(other)
    });
    let load = Load::start(new.port, seed + 1, Mix::ALL);
    load.wait_for(500);
    load.stop();
    wait_synced(new, &[old, other]);
}

#[test]
fn a_killed_primary_is_replaced() {
    let seed = seed();
    let groups = vec![
        [Kind::Basalt(2), Kind::Basalt(2), Kind::Basalt(2)],
        [Kind::Redis, Kind::Redis, Kind::Redis],
        [Kind::Basalt(2), Kind::Redis, Kind::Basalt(1)],
        [Kind::Redis, Kind::Basalt(2), Kind::Redis],
    ];
    in_parallel(groups, |kinds| watched(kinds, seed));
}
