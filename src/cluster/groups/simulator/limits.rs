//! Each limit and timeout takes effect.

use std::sync::Arc;

use super::cluster::Cluster;
use super::node::PAUSE_TIMEOUT_MS;
use super::operator::{forget_without, join, move_to};
use super::transfers::{KEY, SOURCE, STAGES, TARGET};
use super::{name, places, slots_of};
use crate::cluster::groups::directory::{Directory, MAX_ENTRIES};
use crate::cluster::groups::message::{Body, Summary};
use crate::cluster::groups::recovery::MAX_FORGOTTEN;
use crate::cluster::groups::transfer::ACCEPT_TIMEOUT_MS;
use crate::cluster::groups::{GroupCluster, HOLD_MS, MAX_GROUPS, MAX_RANGES, REQUEST_TIMEOUT_MS, SILENCE_MS};
use crate::group::Assignment;
use crate::group::simulator::Persistence;
use crate::slots::Ranges;

fn one_group() -> Cluster {
    let mut cluster = Cluster::apart(1, 1, Persistence::Nothing, None);
    cluster.unite(1);
    cluster
}

fn primary(cluster: &mut Cluster) -> &mut GroupCluster {
    let place = cluster.primary(0).expect("a primary");
    &mut cluster.nodes.get_mut(&place).expect("a node").machine
}

/// Returns the summary of a group without members or slots.
fn phantom(machine: &GroupCluster, group: usize, has_left: bool) -> Arc<Summary> {
    let mut summary = machine.own_summary("", 1).expect("a member");
    summary.stamp.generation.group = group as u64;
    let assignment =
        Assignment { cluster: machine.cluster_id(), has_left, version: group as u64, ..Default::default() };
    Arc::new(Summary { name: name(group), members: Vec::new(), assignment: assignment.into(), ..summary })
}

/// Checks that `is_done` comes true after about `duration_ms` of simulated time.
#[track_caller]
fn check_takes(cluster: &mut Cluster, duration_ms: u64, is_done: impl Fn(&mut Cluster) -> bool) {
    let is_on_time = !cluster.run_until(duration_ms * 7 / 10, &is_done) && cluster.run_until(duration_ms / 2, &is_done);
    cluster.check("the timeout", is_on_time);
}

#[test]
fn a_full_cluster_refuses_a_further_group() {
    let mut cluster = one_group();
    let machine = primary(&mut cluster);
    for groups in 2..=MAX_GROUPS {
        machine.directory.learn(phantom(machine, groups, false));
        machine.on_application("new:1", 1, "new", String::new());
        let (_, verdict) = machine.take_messages().pop().expect("a verdict");
        assert_eq!(verdict.body == Body::Verdict { contact: String::new(), refusal: None }, groups < MAX_GROUPS);
    }
}

#[test]
fn a_full_directory_drops_the_group_that_left_first() {
    let mut cluster = one_group();
    let machine = primary(&mut cluster);
    (1..=MAX_ENTRIES).for_each(|group| _ = machine.directory.learn(phantom(machine, group, group > 1)));
    assert_eq!([1, 2, 3].map(|group| machine.directory.get(group).is_some()), [true, false, true]);
    let read = Directory::decode(&machine.directory_text(), 0);
    assert_eq!((read.summaries().count(), read.digest()), (MAX_ENTRIES, machine.directory.digest()));
}

#[test]
fn a_record_names_only_the_latest_forgotten_groups() {
    let mut cluster = one_group();
    let machine = primary(&mut cluster);
    (1..=MAX_FORGOTTEN + 1).for_each(|group| _ = machine.directory.learn(phantom(machine, group, false)));
    check_takes(&mut cluster, SILENCE_MS, |cluster| primary(cluster).others().all(|entry| entry.is_down));
    (1..=MAX_FORGOTTEN + 1).for_each(|group| cluster.carry_out(0, forget_without(group, 1..=MAX_FORGOTTEN + 1)));
    assert_eq!(cluster.records[0].forgotten, (2..).take(MAX_FORGOTTEN).collect::<Vec<_>>());
}

#[test]
fn a_move_may_not_scatter_the_slots_beyond_the_limit() {
    let mut cluster = Cluster::apart(1, 2, Persistence::Nothing, None);
    cluster.unite(1);
    cluster.carry_out(1, join((0, 0)));
    let every_other = |first: u16, count: usize| {
        Ranges::from_valid_pairs((first..).step_by(2).take(count).map(|slot| (slot, slot)).collect()).expect("ranges")
    };
    cluster.check_refusal(0, move_to(1, every_other(0, MAX_RANGES + 1)), "at most");
    cluster.check_refusal(0, move_to(1, every_other(1, MAX_RANGES)), "at most");
    cluster.carry_out(0, move_to(1, every_other(0, MAX_RANGES)));
    cluster.check_refusal(0, move_to(1, slots_of(7)), "at most");
    cluster.carry_out(0, move_to(1, every_other(1, MAX_RANGES)));
}

#[test]
fn a_join_without_an_answer_times_out() {
    let mut cluster = Cluster::apart(1, 1, Persistence::Nothing, None);
    let place = cluster.submit(0, join((1, 0))).expect("a new group");
    check_takes(&mut cluster, REQUEST_TIMEOUT_MS, |cluster| matches!(cluster.nodes[&place].outcome, Some(Err(_))));
}

#[test]
fn an_offer_without_an_answer_times_out() {
    let mut cluster = Cluster::of_three(1, None);
    for from in [SOURCE, 2].into_iter().flat_map(places) {
        cluster.env.network.cuts.extend(places(TARGET).map(|to| (from, to)));
    }
    cluster.move_until(STAGES[0]);
    check_takes(&mut cluster, ACCEPT_TIMEOUT_MS, |it| it.records[SOURCE].failure.as_str().contains("does not answer"));
}

#[test]
fn a_restarted_member_holds_commands_while_it_looks_for_its_group() {
    let mut cluster = one_group();
    cluster.worlds[0].kill(1);
    cluster.run_for(50);
    cluster.mend();
    cluster.worlds[0].isolate(1);
    let holds = |it: &Cluster| it.nodes.get(&(0, 1)).is_some_and(|node| !node.machine.routing().held.is_empty());
    cluster.wait_for("commands wait", |cluster| holds(cluster));
    check_takes(&mut cluster, HOLD_MS, |cluster| !holds(cluster));
}

#[test]
fn a_source_stops_waiting_but_a_prepared_target_does_not() {
    let mut cluster = Cluster::of_three(1, None);
    cluster.move_until(STAGES[1]);
    cluster.wait_for("Prepared", |cluster| cluster.stage(TARGET) == STAGES[2][TARGET]);
    cluster.isolate(TARGET);
    check_takes(&mut cluster, HOLD_MS, |cluster| primary(cluster).routing().held.is_empty());
    check_takes(&mut cluster, PAUSE_TIMEOUT_MS - HOLD_MS, |cluster| cluster.server(KEY) == Some(SOURCE));
    cluster.run_for(REQUEST_TIMEOUT_MS);
    assert_eq!(cluster.stage(TARGET), STAGES[2][TARGET]);
    cluster.mend();
    cluster.settle();
}
