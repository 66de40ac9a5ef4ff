//! A group together with the directives of replication, memory and I/O.

use super::writers::Writers;
use super::{assert_refused, crash_primary, on_primary, prepare, start};
use crate::common::wait_until;

/// Runs a hand-over, a crash and a full sync under writers.
fn assert_loses_nothing_with(directives: &[(&str, &str)]) {
    let mut group = start(directives);
    let (writers, old) = (Writers::on(&group), group.primary());
    assert_refused(&group[group.others(old)[0]], "SET key 1", "READONLY");
    on_primary(&group, "FAILOVER");
    group.primary_among(&group.others(old));
    writers.wait_for_progress();
    crash_primary(&mut group);
    writers.assert_nothing_lost(&group);
}

#[test]
fn strict_replication_settings_lose_nothing() {
    assert_loses_nothing_with(&[
        ("min-replicas-to-write", "1"),
        ("replica-serve-stale-data", "no"),
        ("repl-diskless-sync", "no"),
        ("repl-diskless-load", "disabled"),
        ("rename-command", "REPLICAOF \"\""),
    ]);
}

#[test]
fn writable_replicas_swapdb_and_epoll_lose_nothing() {
    assert_loses_nothing_with(&[
        ("replica-read-only", "no"),
        ("repl-diskless-load", "swapdb"),
        ("io-driver", "epoll"),
        ("shards", "2"),
    ]);
}

#[test]
fn members_evict_the_same_keys() {
    const KEYS: i64 = 40;
    let mut group = start(&[("maxmemory-policy", "allkeys-lru")]);
    let limit = group[0].info().number("used_memory") + (2 << 20);
    group.current().into_iter().for_each(|member| group[member].set("maxmemory", &limit.to_string()));
    let old = group.primary();
    let mut conn = group[old].conn();
    (0..KEYS).for_each(|key| _ = conn.ok(&format!("SETRANGE {key} 200000 x")));
    group[old].kill();
    let mut conn = group[group.primary()].conn();
    (KEYS..2 * KEYS).for_each(|key| _ = conn.ok(&format!("SETRANGE {key} 200000 x")));
    assert!((1..KEYS).contains(&conn.ok("DBSIZE").int()));
    let keys = |member: usize| {
        let mut keys: Vec<String> = group[member].conn().ok("KEYS *").items().iter().map(|key| key.text()).collect();
        keys.sort();
        keys
    };
    let [one, other] = group.others(old)[..] else { panic!("two survivors") };
    wait_until("both have the same keys", || keys(one) == keys(other));
}

#[test]
fn priorities_choose_the_primary() {
    let mut group = prepare(&[]);
    for (member, priority) in ["0", "100", "10"].into_iter().enumerate() {
        group[member].configure("replica-priority", priority);
    }
    let mut group = group.started();
    group.primary_among(&[2]);
    // Without writes both replicas are level, so that their priorities decide the election.
    group.settle();
    group[2].kill();
    group.primary_among(&[1]);
    let writers = Writers::on(&group);
    // Soon after a failover that was not planned, the better member gets the role back.
    group[2].start();
    group.primary_among(&[2]);
    group.settle();

    let epoch = group[2].info().number("group_epoch");
    on_primary(&group, &format!("FAILOVER TO 127.0.0.1 {}", group[0].port));
    wait_until("the member with priority 0 has passed the role on", || {
        group.find_primary(&[1, 2]).is_some_and(|(_, later)| later >= epoch + 2)
    });
    writers.assert_nothing_lost(&group);
}
