//! Directed histories of GROUP RECOVER FORCE, and of CLUSTER GROUPS FORGET and REPLACE.

use super::cluster::Cluster;
use super::operator::{forget, forget_without, join, move_to};
use super::transfers::{KEY, SOURCE, STAGES, TARGET};
use super::{name, slots_of};
use crate::cluster::groups::{Operation, SILENCE_MS};
use crate::group::simulator::Persistence;

/// Long enough for a group to count as down, or to verify its slots.
const A_WHILE_MS: u64 = SILENCE_MS + 1500;

#[test]
fn a_group_recovers_from_any_earlier_record_at_any_stage() {
    // A group's record changes at every second step.
    for (group, saved_steps) in [(SOURCE, [0, 2, 4, 6]), (TARGET, [0, 2, 3, 5])] {
        for (saved, lost) in saved_steps.into_iter().flat_map(|saved| (saved.max(1)..=7).map(move |it| (saved, it))) {
            let mut cluster = Cluster::of_three(lost as u64, None);
            let mut backup = cluster.back_up(group);
            cluster.move_until(STAGES[0]);
            for (stages, step) in STAGES[..lost].iter().zip(1..) {
                cluster.wait_for("the stage", |it| [SOURCE, TARGET].map(|group| it.stage(group)) == *stages);
                if step == saved {
                    cluster.run_for(10);
                    backup = cluster.back_up(group);
                }
            }
            cluster.recover_from(group, &backup);
            cluster.settle();
        }
    }
}

#[test]
fn two_recovered_groups_do_not_both_take_an_unclaimed_slot() {
    let mut cluster = Cluster::of_three(1, None);
    let before = cluster.back_up(TARGET);
    cluster.move_until(STAGES[6]);
    cluster.recover_from(TARGET, &before);
    cluster.recover_from(SOURCE, &cluster.back_up(SOURCE));
    cluster.settle();
}

#[test]
fn a_recovered_group_without_routes_waits_for_the_others() {
    let mut cluster = Cluster::of_three(1, None);
    cluster.isolate(2);
    let (files, _, users) = cluster.back_up(2);
    cluster.recover_from(2, &(files, String::new(), users));
    cluster.run_for(A_WHILE_MS);
    cluster.check("it waits", cluster.records[2].is_unverified);
    cluster.mend();
    cluster.settle();
}

#[test]
fn a_group_that_is_recovered_from_before_its_join_gets_its_slots_back() {
    let mut cluster = Cluster::apart(1, 2, Persistence::Always, None);
    let backup = cluster.back_up(1);
    cluster.unite(2);
    cluster.recover_from(1, &backup);
    cluster.carry_out(1, join((0, 0)));
    assert_eq!(cluster.server(1), Some(1));
}

#[test]
fn a_group_recovers_from_one_record_again_and_again() {
    let mut cluster = Cluster::of_three(1, None);
    let backup = cluster.back_up(TARGET);
    for is_isolated in [false, true, false, true] {
        if is_isolated {
            cluster.isolate(TARGET);
        }
        cluster.recover_from(TARGET, &backup);
        cluster.run_for(1000);
        cluster.mend();
        cluster.settle();
    }
}

#[test]
fn a_group_is_forgotten_at_any_stage() {
    for (stages, lost) in STAGES.into_iter().flat_map(|stages| [(stages, SOURCE), (stages, TARGET)]) {
        let (mut cluster, partner) = (Cluster::of_three(1, None), SOURCE + TARGET - lost);
        cluster.move_until(stages);
        cluster.lose(lost);
        cluster.run_for(A_WHILE_MS);
        if cluster.stage(partner).is_some() {
            cluster.check_refusal(2, forget(lost), "Send this command there");
        }
        cluster.carry_out(partner, forget(lost));
        assert_eq!(cluster.server(KEY), Some(partner));
    }
}

#[test]
fn a_group_is_replaced_at_any_stage() {
    for (stages, lost) in STAGES.into_iter().flat_map(|stages| [(stages, SOURCE), (stages, TARGET)]) {
        let mut cluster = Cluster::of_three(1, None);
        cluster.move_until(stages);
        cluster.replace(lost);
        cluster.settle();
        assert_eq!([3, 1, 2].map(|key| cluster.server(key)), [0, 1, 2].map(Some));
    }
}

#[test]
fn two_replaced_groups_each_get_their_own_slots() {
    let mut cluster = Cluster::of_three(1, None);
    cluster.lose(2);
    [1, 2].into_iter().for_each(|group| cluster.replace(group));
    cluster.settle();
    assert_eq!([1, 2].map(|key| cluster.server(key)), [1, 2].map(Some));
}

#[test]
fn a_source_is_not_forgotten_before_its_lost_target() {
    let mut cluster = Cluster::of_three(1, None);
    cluster.move_until(STAGES[3]);
    [SOURCE, TARGET].into_iter().for_each(|group| cluster.lose(group));
    cluster.run_for(A_WHILE_MS);
    cluster.check_refusal(2, forget(SOURCE), "forget it first");
    assert_eq!(cluster.ask(2, forget_without(TARGET, [SOURCE])), Ok(()));
    cluster.carry_out(2, forget(SOURCE));
    assert_eq!(cluster.server(KEY), Some(2));
}

#[test]
fn a_recovery_that_undoes_forget_waits_until_it_is_repeated() {
    let mut cluster = Cluster::of_three(1, None);
    let backup = cluster.back_up(0);
    cluster.lose(2);
    cluster.run_for(A_WHILE_MS);
    cluster.carry_out(0, forget(2));
    cluster.recover_from(0, &backup);
    cluster.run_for(A_WHILE_MS);
    cluster.check_refusal(0, move_to(1, slots_of(0)), "It waits for 'g2'");
    cluster.carry_out(0, forget(2));
    assert_eq!(cluster.server(2), Some(0));
}

#[test]
fn a_recovered_partner_forgets_the_other_side_of_its_transfer() {
    let mut cluster = Cluster::of_three(1, None);
    cluster.lose(2);
    cluster.submit(1, move_to(2, slots_of(1))).expect("a target that still counts as up");
    cluster.run_for(500);
    cluster.recover_from(1, &cluster.back_up(1));
    cluster.run_for(A_WHILE_MS);
    cluster.check_refusal(0, forget(2), "Send this command there");
    cluster.carry_out(1, forget(2));
    assert_eq!([cluster.server(1), cluster.server(2)], [Some(1); 2]);
}

#[test]
fn a_group_forgets_its_lost_partner_before_any_other() {
    let mut cluster = Cluster::of_three(1, None);
    cluster.move_until(STAGES[3]);
    [TARGET, 2].into_iter().for_each(|group| cluster.lose(group));
    cluster.run_for(A_WHILE_MS);
    cluster.check_refusal(SOURCE, forget(2), "a transfer with 'g1'");
    assert_eq!(cluster.ask(SOURCE, forget_without(TARGET, [2])), Ok(()));
    cluster.carry_out(SOURCE, forget(2));
}

#[test]
fn a_forgotten_group_that_returns_stops_serving() {
    let mut cluster = Cluster::of_three(1, None);
    cluster.check_refusal(0, forget(2), "is up");
    cluster.lose(2);
    cluster.run_for(A_WHILE_MS);
    cluster.check_refusal(0, Operation::Forget { name: name(2), also_lost: Vec::new(), is_forced: false }, "add FORCE");
    cluster.carry_out(0, forget(2));
    cluster.mend();
    cluster.run_for(A_WHILE_MS);
    cluster.check_refusal(2, move_to(1, slots_of(2)), "has forgotten this group");
    assert_eq!(cluster.server(2), Some(0));
}

#[test]
fn only_one_group_takes_the_slots_of_a_lost_one() {
    let mut cluster = Cluster::of_three(1, None);
    cluster.lose(2);
    cluster.run_for(A_WHILE_MS);
    let [first, second] = [0, 1].map(|group| cluster.submit(group, forget(2)));
    assert!(second.is_err_and(|error| error.contains("Group 'g0' takes the slots")));
    assert_eq!(first.and_then(|place| cluster.reply(place)), Ok(()));
    cluster.settle();
    assert_eq!(cluster.server(2), Some(0));
}

#[test]
fn groups_that_cannot_reach_each_other_forget_no_third() {
    let mut cluster = Cluster::of_three(1, None);
    cluster.lose(2);
    cluster.separate(0, 1);
    cluster.run_for(A_WHILE_MS);
    cluster.check_refusal(0, forget(2), "'g1' is down, and must agree");
    cluster.check_refusal(1, forget(2), "'g0' is down, and must agree");
}

#[test]
fn a_group_that_is_recovered_from_when_it_was_alone_takes_no_slot_back() {
    let mut cluster = Cluster::apart(1, 2, Persistence::Always, None);
    cluster.carry_out(0, Operation::Create);
    let backup = cluster.back_up(0);
    cluster.carry_out(1, join((0, 0)));
    cluster.carry_out(0, move_to(1, slots_of(1)));
    cluster.isolate(0);
    cluster.recover_from(0, &backup);
    cluster.run_for(A_WHILE_MS);
    cluster.mend();
    cluster.settle();
    assert_eq!([cluster.server(0), cluster.server(1)], [Some(0), Some(1)]);
}

#[test]
fn the_operator_confirms_that_a_recovered_group_is_alone() {
    let mut cluster = Cluster::apart(1, 1, Persistence::Always, None);
    cluster.carry_out(0, Operation::Create);
    let version = cluster.records[0].version;
    cluster.recover_from(0, &cluster.back_up(0));
    cluster.run_for(A_WHILE_MS);
    cluster.check_refusal(0, Operation::Leave, "CLUSTER GROUPS CREATE");
    cluster.carry_out(0, Operation::Create);
    assert_eq!((cluster.server(0), cluster.records[0].version), (Some(0), version));
}
