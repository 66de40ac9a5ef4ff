//! `basalt add-group`, `remove-group` and `rebalance`.

use super::{PATIENT, Tool, assert_fails, assert_says, count_to, create_line, fields, run};
use crate::common::{Rng, ok, wait_until};
use crate::support::Cluster;

/// Makes the transfers of a group's current primary stop before the slots close.
fn hold(cluster: &Cluster, group: usize, is_held: bool) {
    cluster.conn(group).ok(&format!("DEBUG SLOTMIGRATION PREVENT-PAUSE {}", u8::from(is_held)));
}

#[track_caller]
fn wait_for_export(cluster: &Cluster, group: usize) {
    wait_until("the copy has begun", || cluster.info(group).number("cluster_transfer_copied_slots") > 0);
}

#[track_caller]
fn crash_primary(cluster: &mut Cluster, group: usize) {
    let old = cluster[group].settle();
    cluster[group][old].kill();
    cluster[group].primary();
    cluster[group][old].start();
}

#[test]
fn a_group_comes_and_goes_through_interruptions_and_failovers() {
    let mut cluster = Cluster::start(2, &[PATIENT]);
    count_to(&cluster, 1);
    // Its dump is longer than other replies to the tools may be.
    let noise: String = Rng::new(1).bytes(1_200_000).iter().map(|byte| char::from(b'0' + byte % 64)).collect();
    let library =
        |body: &str| format!("#!lua name=lib\nredis.register_function('f', function() return 7 end) -- {body}");
    assert_eq!(cluster.conn(0).argv(&["FUNCTION", "LOAD", &library(&noise)]).text(), "lib");
    cluster.groups.push(cluster.prepare_group("g2", &[PATIENT]).started());
    let add = format!("add-group {} {}", cluster[2][1].address, cluster[0][1].address);
    assert_eq!(cluster.conn(2).argv(&["FUNCTION", "LOAD", &library("other")]).text(), "lib");
    assert_fails(&add, "other function libraries");
    assert_eq!(cluster.conn(2).cmd("FUNCTION FLUSH"), ok());

    (0..2).for_each(|group| hold(&cluster, group, true));
    let killed = Tool::start(&add);
    wait_for_export(&cluster, 0);
    drop(killed);
    assert_fails(&format!("{add} --wait 1"), "No progress");
    let tool = Tool::start(&add);
    hold(&cluster, 0, false);
    wait_for_export(&cluster, 1);
    crash_primary(&mut cluster, 1);
    tool.finish(0);
    assert_eq!(fields(&cluster, "slots"), ["5462", "5461", "5461"]);
    assert_eq!(cluster.conn(2).cmd("FCALL f 0").int(), 7);
    assert!(!run(&add).contains("Plan"));
    count_to(&cluster, 2);

    let remove = format!("remove-group g2 {}", cluster[0][cluster[0].primary()].address);
    run(&format!("{remove} --dry-run"));
    hold(&cluster, 2, true);
    let tool = Tool::start(&remove);
    wait_for_export(&cluster, 2);
    let target = usize::from(cluster.field(2, "transfer_peer") == "g1");
    crash_primary(&mut cluster, target);
    hold(&cluster, 2, false);
    assert_says(&tool.finish(0), "will be repeated");
    assert_says(&run(&create_line(&cluster, "")), "Group 'g2' has left");
    assert_fails(&remove, "has no group 'g2'");
    assert_eq!((cluster.info(1).number("cluster_groups"), cluster.conn(2).cmd("DBSIZE").int()), (2, 0));
    assert!(!cluster.conn(2).ok("INFO keyspace").text().contains("db0"));
    assert_eq!([0, 1].map(|group| cluster.field(group, "ranges")), ["0-8191", "8192-16383"]);
    run(&add);
    count_to(&cluster, 3);
}

#[test]
fn disjoint_pairs_move_slots_at_the_same_time() {
    let cluster = Cluster::start(4, &[PATIENT]);
    count_to(&cluster, 1);
    let even = fields(&cluster, "ranges");
    for source in [0, 2] {
        cluster.move_slots(source + 1, source, cluster.share(source + 1));
        hold(&cluster, source, true);
    }
    let tool = Tool::start(&format!("rebalance {}", cluster[3][0].address));
    [0, 2].into_iter().for_each(|source| wait_for_export(&cluster, source));
    [0, 2].into_iter().for_each(|source| hold(&cluster, source, false));
    tool.finish(0);
    assert!(fields(&cluster, "ranges").iter().all(|range| even.contains(range)));
    count_to(&cluster, 2);
}

#[test]
fn a_cancellation_a_full_target_and_a_dead_group_are_explained() {
    let mut cluster = Cluster::start(2, &[PATIENT, ("maxmemory-policy", "noeviction")]);
    count_to(&cluster, 1);
    let remove = format!("remove-group g1 {}", cluster[0][0].address);
    hold(&cluster, 1, true);
    let tool = Tool::start(&remove);
    wait_for_export(&cluster, 1);
    cluster.ask_until_ok(1, "CLUSTER GROUPS CANCEL");
    assert_says(&tool.finish(1), "has cancelled");
    hold(&cluster, 1, false);

    cluster[0].set_on_all("maxmemory", "1");
    let output = Tool::start(&remove).finish(1);
    assert_says(output.split_once("has failed 3 times").expect(&output).1, "OOM");
    cluster[0].set_on_all("maxmemory", "0");
    count_to(&cluster, 2);

    (0..3).for_each(|member| cluster[1][member].kill());
    assert_fails(&remove, "CLUSTER GROUPS FORGET g1 FORCE");
    assert_eq!(cluster.field(0, "slots"), "8192");
}
