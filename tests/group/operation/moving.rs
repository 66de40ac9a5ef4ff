//! Ordinary replicas of a group, and moving from a primary with replicas into a group and back.

use super::writers::Writers;
use super::{SAVES, assert_refused, end_all, make_primary, on_primary, prepare, start, start_all, wait_for_problem};
use crate::common::{Kind, Node, sentinels, wait_until};
use crate::group::support::{Group, STATE_FILE};
use std::fs;

const KINDS: [Kind; 2] = [Kind::Redis, Kind::Basalt(1)];

fn ports(old: &Node, group: &Group) -> Vec<u16> {
    [old.port].into_iter().chain(group.current().into_iter().map(|member| group[member].port)).collect()
}

/// Starts the members as ordinary replicas of `old`, and waits until they could form the group.
fn import_from(old: &Node, group: &mut Group) {
    for member in group.current() {
        group[member].configure("replicaof", &format!("127.0.0.1 {}", old.port));
        group[member].start();
    }
    for member in group.current() {
        group.wait_for_field(member, "master_link_status", "up");
    }
    group.current().into_iter().for_each(|member| wait_for_problem(&group[member], "is still a replica"));
}

#[test]
fn ordinary_replicas_follow_through_failovers_and_do_not_vote() {
    let mut group = start(&[]);
    let first = group.primary();
    let [second, third] = group.others(first)[..] else { panic!("two replicas") };
    let follow =
        |kind, member: usize| Node::start(kind, &[("replicaof", &format!("127.0.0.1 {}", group[member].port))]);
    let replicas: Vec<Node> = KINDS.into_iter().flat_map(|kind| [follow(kind, first), follow(kind, third)]).collect();
    let wait_for_value = |value: &str| {
        let has_it = |replica: &Node| replica.conn().cmd("GET key").text_or_nil() == value;
        wait_until("all ordinary replicas have the write", || replicas.iter().all(has_it));
    };
    on_primary(&group, "SET key 1");
    wait_for_value("1");
    make_primary(&group, second);
    group[second].kill();
    on_primary(&group, "SET key 2");
    wait_for_value("2");

    let primary = group.primary();
    group[first + third - primary].kill();
    group.wait_for_field(primary, "group_state", "no-quorum");
    assert_refused(&group[primary], "SET key 3", "NOQUORUM");
}

#[test]
fn a_watched_primary_hands_over_to_a_group_and_takes_over_again() {
    for kind in KINDS {
        let (old, mut group) = (Node::start(kind, &[]), prepare(&[]));
        let writers = Writers::on_ports(ports(&old, &group));
        import_from(&old, &mut group);
        let mut sentinel = Node::start_sentinel(kind, &format!("sentinel monitor group 127.0.0.1 {} 2", old.port));
        wait_until("the Sentinel takes the members for replicas", || sentinels::number(&sentinel, "num-slaves") == 3);
        sentinel.stop();
        old.conn().ok(&format!("FAILOVER TO 127.0.0.1 {} TIMEOUT 10000", group[1].port));
        assert_eq!(group.settle(), 1);
        writers.wait_for_progress();

        // The configuration still names the old primary.
        group[0].stop();
        group[0].start();
        group.settle();

        on_primary(&group, "CLIENT PAUSE 60000 WRITE");
        wait_until("the ordinary replica has all writes", || old.info().offset() == group[1].info().offset());
        old.promote();
        writers.assert_all_on(|| old.conn());
    }
}

#[test]
fn group_form_ends_the_import_from_a_primary_without_writers() {
    for kind in KINDS {
        let (old, mut group) = (Node::start(kind, &[]), prepare(&[]));
        let writers = Writers::on_ports(ports(&old, &group));
        import_from(&old, &mut group);
        old.conn().ok("CLIENT PAUSE 60000 WRITE");
        wait_until("a member has all writes", || group[2].info().offset() == old.info().offset());
        group[2].conn().ok("GROUP FORM");
        group.settle();
        assert_refused(&group[2], "GROUP FORM", "already formed");
        writers.assert_nothing_lost(&group);
    }
}

#[test]
fn stopped_nodes_become_a_group_with_their_files() {
    for kind in KINDS {
        let mut group = prepare(&[SAVES]);
        let start_node = |member: usize| Node::start_on(group[member].port, kind, &[SAVES]);
        let mut nodes = [1, 0, 2].map(start_node);
        nodes[1..].iter().for_each(|replica| replica.replicate(nodes[0].port));
        wait_until("the replicas are linked", || nodes[1..].iter().all(|replica| replica.info().link_up()));
        let writers = Writers::on(&group);
        for (node, member) in nodes.iter_mut().zip([1, 0, 2]) {
            node.stop();
            fs::copy(node.file.with_file_name("dump.rdb"), group[member].dir().join("dump.rdb")).unwrap();
        }
        start_all(&mut group);
        writers.assert_nothing_lost(&group);
    }
}

#[test]
fn a_node_that_ran_outside_its_group_keeps_what_it_wrote_there() {
    let mut group = start(&[SAVES]);
    let leaving = group.primary();
    on_primary(&group, "SET inside 1");
    end_all(&mut group, libc::SIGTERM);
    group[leaving].unconfigure("group");
    group[leaving].start();
    wait_until("it has its data", || group[leaving].conn().cmd("GET inside").text_or_nil() == "1");
    group[leaving].conn().ok("SET outside 1");
    assert!(!group[leaving].dir().join(STATE_FILE).exists());
    group[leaving].stop();

    group.configure_group_lines();
    start_all(&mut group);
    wait_for_problem(&group[leaving], "joining would overwrite it");
    assert!(group[leaving].info().text("db0").starts_with("keys=2,"));
}
