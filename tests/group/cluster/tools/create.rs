//! `basalt create-cluster` with groups.

use super::{PATIENT, Tool, assert_fails, assert_says, count_to, create_line, fields, run};
use crate::common::{Kind, Node, free_port, wait_until};
use crate::group::support::{Cluster, DURABLE};
use std::fs;

/// The manual's user for the tools.
const OPERATOR: &str =
    "operator on >secret +info +cluster|groups +cluster|countkeysinslot +function|dump +function|restore";

#[test]
fn it_waits_for_the_groups_and_later_adds_only_what_is_missing() {
    let cluster = Cluster::prepare(2, &[PATIENT]);
    let tool = Tool::start(&create_line(&cluster, "--replicas 2"));
    wait_until("the tool waits", || tool.output().contains("Waiting"));
    let mut cluster = cluster.started();
    assert_says(&tool.finish(0), "2 groups serve all 16384 slots");
    assert_eq!(fields(&cluster, "ranges"), ["0-8191", "8192-16383"]);
    count_to(&cluster, 1);

    cluster.move_slots(0, 1, 0..=99);
    let serials = fields(&cluster, "serial");
    assert_says(&run(&create_line(&cluster, "")), "basalt rebalance");
    assert_eq!(fields(&cluster, "serial"), serials);
    run(&format!("rebalance {}", cluster[1][2].address));
    assert_eq!(fields(&cluster, "ranges"), ["0-8191", "8192-16383"]);

    cluster.groups.push(cluster.prepare_group("g2", &[PATIENT]).started());
    run(&create_line(&cluster, ""));
    assert_eq!(fields(&cluster, "ranges"), ["0-5461", "10923-16383", "5462-10922"]);
    count_to(&cluster, 2);
}

#[test]
fn it_reconnects_groups_that_have_lost_their_routes() {
    let login = [("requirepass", "secret"), ("masterauth", "secret"), ("user", OPERATOR)];
    let mut cluster = Cluster::prepare(2, &[&[PATIENT][..], &login, &DURABLE].concat()).started();
    assert_fails(&create_line(&cluster, ""), "it wants a password");
    let file = cluster[0][0].dir().join("password");
    fs::write(&file, "secret\n").unwrap();
    let line = create_line(&cluster, &format!("--user operator --pass-file {}", file.display()));
    run(&line);
    for (group, member) in (0..6).map(|node| (node / 3, node % 3)) {
        let routes = cluster[group][member].dir().join("group.routes");
        wait_until("the routes are saved", || routes.exists());
        cluster[group][member].kill();
        fs::remove_file(routes).unwrap();
    }
    let cluster = cluster.started();
    assert_says(&run(&line), "reconnect group 'g1'");
    assert_eq!(cluster.info(0).number("cluster_groups"), 2);
    assert_eq!(fields(&cluster, "slots"), ["8192", "8192"]);
}

#[test]
fn a_wrong_list_changes_nothing() {
    let cluster = Cluster::prepare(2, &[PATIENT]).started();
    let (all, addresses) = (create_line(&cluster, ""), cluster.addresses());
    assert_says(&run(&format!("{all} --dry-run")), "Plan: move 8192 slots from 'g0' to 'g1': 8192-16383");
    assert_fails(&format!("{all} --replicas 1"), "3 members, which contradicts --replicas 1");
    assert_fails(&format!("{all} {}", addresses[0]), "is named twice");
    assert_fails(&format!("create-cluster {}", addresses[..5].join(" ")), "of group 'g1', but is not listed");
    assert_fails(&format!("rebalance {}", addresses[0]), "is not in a cluster");

    let other = Node::start(Kind::Basalt(1), &[("cluster-enabled", "yes"), ("cluster-port", &free_port().to_string())]);
    let address = format!("127.0.0.1:{}", other.port);
    assert_fails(&format!("{all} {address}"), "has no 'group' line");
    assert_fails(&create_line(&cluster, &address), "has no 'group' line");
    assert_fails(&format!("create-cluster --dry-run --replicas 0 {address}"), "needs nodes with a 'group' line");

    let twin = cluster.prepare_group("g1", &[PATIENT]).started();
    let twins = [0, 1, 2].map(|member| twin[member].address.clone()).join(" ");
    assert_fails(&format!("{all} {twins}"), "Two groups are named 'g1'");
    (0..2).for_each(|group| assert_eq!(cluster.info(group).text("cluster_groups_state"), "new"));

    (0..2).for_each(|group| cluster.ask_until_ok(group, "CLUSTER GROUPS CREATE"));
    assert_fails(&all, "are in different clusters");
    assert_fails(&format!("add-group {} {}", twin[0].address, addresses[3]), "Two groups are named 'g1'");
    assert_fails(&format!("remove-group g0 {}", addresses[0]), "the only group");
}
