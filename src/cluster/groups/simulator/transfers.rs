//! Directed histories of transfers: faults at every stage, the epoch conditions, and concurrent requests.

use super::cluster::Cluster;
use super::node::Command;
use super::operator::{join, move_to};
use super::{places, slots_of};
use crate::cluster::groups::Operation;
use crate::group::Rule;
use crate::group::TransferStage::{self, Exporting, Given, Importing, Prepared, Purging};
use crate::group::simulator::Persistence;

pub(super) const SOURCE: usize = 0;
pub(super) const TARGET: usize = 1;
/// The key that moves.
pub(super) const KEY: usize = 0;

/// The stages of the source and the target.
pub(super) type Stages = [Option<TransferStage>; 2];

pub(super) const STAGES: [Stages; 7] = [
    [Some(Exporting), None],
    [Some(Exporting), Some(Importing)],
    [Some(Exporting), Some(Prepared)],
    [Some(Given), Some(Prepared)],
    [Some(Given), None],
    [Some(Purging), None],
    [None, None],
];

impl Cluster {
    pub(super) fn move_until(&mut self, stages: Stages) {
        self.command(SOURCE, Command::Set(KEY));
        self.wait_for("an idle group", |cluster| cluster.submit(SOURCE, move_to(TARGET, slots_of(KEY))).is_ok());
        self.wait_for("the transfer begins", |cluster| cluster.stage(SOURCE).is_some());
        self.wait_for("the stage", |cluster| [SOURCE, TARGET].map(|group| cluster.stage(group)) == stages);
    }
}

#[test]
fn a_transfer_ends_after_a_failover_or_a_power_loss_at_any_stage() {
    let mut cluster = Cluster::of_three(1, None);
    for (step, stages) in STAGES.into_iter().enumerate() {
        for group in [Some(SOURCE), Some(TARGET), None] {
            cluster.move_until(stages);
            let victims: Vec<_> = match group {
                Some(group) => cluster.primary(group).into_iter().collect(),
                None => cluster.groups().flat_map(places).collect(),
            };
            victims.into_iter().for_each(|(group, host)| cluster.worlds[group].cut_power(host));
            cluster.run_for(500);
            cluster.mend();
            cluster.settle();
            cluster.check("Given is final", step < 3 || cluster.server(KEY) == Some(TARGET));
            if cluster.server(KEY) == Some(TARGET) {
                cluster.carry_out(TARGET, move_to(SOURCE, slots_of(KEY)));
            }
        }
    }
}

/// Delays a primary's request for `stage` until its successor has run `command`. Returns the violation.
fn delay_request(group: usize, stage: TransferStage, command: Command, omitted: Option<Rule>) -> Option<String> {
    let mut cluster = Cluster::of_three(1, omitted);
    cluster.env.write_percent = 0;
    cluster.move_until(STAGES[1]);
    let old = cluster.primary(group).expect("a primary");
    cluster.wait_for("the request", |cluster| cluster.worlds[group].announced_stage(old.1) == Some(stage));
    cluster.worlds[group].isolate(old.1);
    cluster.worlds[group].stall(old.1, 2000);
    cluster.wait_for("a failover", |cluster| cluster.primary(group).is_some_and(|new| new != old));
    cluster.command(group, command);
    cluster.mend();
    cluster.run_for(2000);
    if omitted.is_none() {
        cluster.settle();
    }
    cluster.env.oracle.violation
}

#[test]
fn each_epoch_condition_is_needed() {
    for (rule, group, stage, command, expected) in [
        (Rule::PreparedEpoch, TARGET, Prepared, Command::Flush, "lost key"),
        (Rule::GivenEpoch, SOURCE, Given, Command::Set(KEY), "lost key"),
        (Rule::GivenEpoch, SOURCE, Given, Command::Delete(KEY), "revived key"),
    ] {
        assert_eq!(delay_request(group, stage, command, None), None);
        let violation = delay_request(group, stage, command, Some(rule));
        assert!(violation.as_ref().is_some_and(|it| it.starts_with(expected)), "{rule:?}: {violation:?}");
    }
}

#[test]
fn a_decision_travels_around_a_broken_link() {
    let mut cluster = Cluster::of_three(1, None);
    cluster.move_until(STAGES[2]);
    cluster.separate(SOURCE, TARGET);
    cluster.settle();
}

#[test]
fn concurrent_requests_are_answered_and_leave_one_owner() {
    let give = |from: usize, to: usize| (from, move_to(to, slots_of(from)));
    for (requests, successes) in [
        (vec![give(0, 1), give(0, 2)], 1),
        (vec![give(0, 2), give(1, 2)], 1),
        (vec![give(0, 1), give(1, 0)], 0),
        (vec![give(0, 1), give(1, 2), give(2, 0)], 0),
        (vec![give(0, 1), give(2, 3)], 2),
        (vec![give(0, 3), (3, Operation::Leave)], 1),
    ] {
        let mut cluster = Cluster::apart(1, 4, Persistence::Nothing, None);
        cluster.unite(3);
        cluster.carry_out(3, join((1, 1)));
        let begun: Vec<_> = requests.into_iter().flat_map(|(group, request)| cluster.submit(group, request)).collect();
        let replies: Vec<_> = begun.into_iter().map(|place| cluster.reply(place)).collect();
        cluster.settle();
        cluster.check(&format!("{successes} of {replies:?}"), replies.iter().flatten().count() == successes);
    }
}

#[test]
fn join_reconnects_groups_that_have_lost_all_routes_in_a_transfer() {
    let mut cluster = Cluster::of_three(1, None);
    cluster.move_until(STAGES[3]);
    cluster.groups().flat_map(places).for_each(|(group, host)| cluster.worlds[group].kill(host));
    cluster.run_for(50);
    cluster.env.routes.clear();
    cluster.mend();
    cluster.wait_for("each group serves", |cluster| (1..4).all(|key| cluster.server(key).is_some()));
    assert_eq!(cluster.ask(1, join((0, 0))), Ok(()));
    cluster.carry_out(2, join((0, 0)));
    assert_eq!(cluster.server(KEY), Some(TARGET));
}
