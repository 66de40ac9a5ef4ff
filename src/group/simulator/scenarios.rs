//! Directed histories: the promises of the manual, the effect of each safety rule, and rare races.

use std::collections::BTreeSet;

use noraft::{LogIndex, LogPosition, Term};

use super::address;
use super::disk::Persistence;
use super::recovery::RECOVERY_MS;
use super::world::World;
use crate::group::consensus::RaftMessage;
use crate::group::record::Standing;
use crate::group::{Change, Duty, Group, Rule, Saved};

/// Long enough for an election, and for the first retries of everything.
const A_WHILE_MS: u64 = 1500;

fn started(mut world: World) -> World {
    world.member_hosts().into_iter().for_each(|host| world.start(host));
    world
}

pub(super) fn settled(world: World) -> World {
    let mut world = started(world);
    world.assert_settles();
    world
}

fn three(persistence: Persistence) -> World {
    settled(World::new(1, 3, persistence))
}

impl World {
    /// Returns the primary of three members, and the two others.
    pub(super) fn roles(&self) -> [usize; 3] {
        let primary = self.primary().expect("a primary");
        [primary, (primary + 1) % 3, (primary + 2) % 3]
    }

    fn save_snapshot(&mut self, host: usize) {
        let host = &mut self.hosts[host];
        host.process.as_ref().expect("a process").save_snapshot(&mut host.disk);
    }

    #[track_caller]
    pub(super) fn check(&self, holds: bool) {
        assert!(holds && self.env.oracle.violation.is_none(), "{:?}\n{}", self.env.oracle.violation, self.report());
    }

    #[track_caller]
    pub(super) fn await_that(&mut self, is_done: impl FnMut(&World) -> bool) {
        let is_done = self.run_until(RECOVERY_MS, is_done);
        self.check(is_done);
    }

    #[track_caller]
    pub(super) fn assert_writes(&mut self) {
        let writes = self.writes_within(RECOVERY_MS);
        self.check(writes);
    }

    #[track_caller]
    pub(super) fn assert_settles(&mut self) {
        self.assert_writes();
        self.await_that(World::is_settled);
    }

    /// Checks that the group takes no writes, and that `host` says so.
    #[track_caller]
    fn assert_stops(&mut self, host: usize) {
        let writes = self.writes_within(A_WHILE_MS);
        self.check(!writes && self.machine(host).status().state.name() == "no-quorum");
    }
}

/// Runs `scenario` with all rules and without `rule`. Only then must the oracle find `violation`.
fn assert_is_needed(rule: Rule, violation: &str, scenario: impl Fn(&mut World)) {
    for omitted in [None, Some(rule)] {
        let mut world = World::new(1, 3, Persistence::Nothing);
        world.omit(omitted);
        let mut world = settled(world);
        scenario(&mut world);
        let found = world.env.oracle.violation.as_ref().and_then(|found| found.split(':').next());
        assert_eq!(found, omitted.map(|_| violation), "{}", world.report());
    }
}

#[test]
fn without_the_lease_a_stalled_primary_answers_stale_reads() {
    assert_is_needed(Rule::Lease, "stale read", |world| {
        let [primary, ..] = world.roles();
        world.hosts[primary].process.as_mut().expect("a process").stalled_until_ms = u64::MAX;
        world.run_for(A_WHILE_MS);
    });
}

#[test]
fn without_the_window_a_primary_outruns_its_majority() {
    assert_is_needed(Rule::Window, "overrun", |world| {
        let [primary, ..] = world.roles();
        world.env.write_percent = 100;
        world.env.network.isolate(primary);
        world.run_for(A_WHILE_MS);
    });
}

#[test]
fn without_fencing_a_deposed_primary_answers_again() {
    assert_is_needed(Rule::Fencing, "stale read", |world| {
        let [primary, ..] = world.roles();
        world.env.network.isolate(primary);
        world.run_for(A_WHILE_MS);
        world.env.network.heal();
        world.run_for(A_WHILE_MS);
    });
}

#[test]
fn without_the_restart_rule_an_empty_member_elects_one_that_lags() {
    assert_is_needed(Rule::EmptyRestart, "lost write", |world| {
        let [primary, current, lagging] = world.roles();
        world.env.network.isolate(lagging);
        world.run_for(300);
        world.kill(primary);
        world.kill(current);
        world.start(current);
        world.env.network.set_cut(current, lagging, false);
        world.run_for(2 * A_WHILE_MS);
    });
}

#[test]
fn an_election_waits_for_the_lease_of_a_primary_that_only_seems_dead() {
    for restarts in [false, true] {
        let mut world = three(Persistence::Always);
        let [primary, a, b] = world.roles();
        world.run_for(100);
        world.env.network.isolate(primary);
        world.env.network.rejecting = Some(primary);
        for follower in [a, b].into_iter().filter(|_| restarts) {
            world.kill(follower);
            world.start(follower);
        }
        world.run_for(A_WHILE_MS);
        world.check(world.env.oracle.epochs() == 2);
    }
}

#[test]
fn a_restarted_member_does_not_count_while_it_catches_up() {
    let mut world = three(Persistence::Snapshot);
    let [primary, restarted, lagging] = world.roles();
    world.save_snapshot(restarted);
    world.env.network.isolate(lagging);
    world.run_for(500);
    world.kill(restarted);
    world.start(restarted);
    world.env.network.max_delay_ms = 30;
    world.await_that(|world| world.machine(restarted).data.is_streaming);
    world.env.network.isolate(primary);
    world.kill(primary);
    world.env.network.set_cut(restarted, lagging, false);
    world.assert_stops(restarted);
}

#[test]
fn with_appendfsync_always_a_member_acknowledges_only_what_it_has_synced() {
    let mut world = three(Persistence::Always);
    let [primary, slow, lagging] = world.roles();
    world.env.network.isolate(lagging);
    world.hosts[slow].disk.max_delay_ms = 400;
    world.run_for(A_WHILE_MS);
    world.cut_power(primary);
    world.cut_power(slow);
    world.hosts[slow].disk.max_delay_ms = 1;
    world.start(slow);
    world.env.network.set_cut(slow, lagging, false);
    world.assert_writes();
}

#[test]
fn a_healthy_group_keeps_its_primary() {
    let mut world = World::new(1, 3, Persistence::Always);
    world.env.network.max_delay_ms = 30;
    world.hosts.iter_mut().for_each(|host| (host.settings.timeout_ms, host.disk.max_delay_ms) = (200, 40));
    let mut world = settled(world);
    world.check_calm(5000);
    world.check(world.env.oracle.epochs() == 1);
}

#[test]
fn an_orderly_restart_of_all_members_resumes() {
    let mut world = three(Persistence::Snapshot);
    (0..3).for_each(|host| world.terminate(host));
    world.await_that(|world| world.running().is_empty());
    settled(world);
}

#[test]
fn members_may_swap_the_append_only_file_for_snapshots_in_an_orderly_restart() {
    let mut world = three(Persistence::Always);
    (0..3).for_each(|host| world.terminate(host));
    world.await_that(|world| world.running().is_empty());
    world.hosts.iter_mut().for_each(|host| host.disk.persistence = Persistence::Snapshot);
    settled(world);
}

#[test]
fn a_power_loss_on_all_members_resumes_only_with_appendfsync_always() {
    for persistence in [Persistence::Always, Persistence::EverySecond] {
        let mut world = three(persistence);
        (0..3).for_each(|host| world.cut_power(host));
        let mut world = started(world);
        if persistence == Persistence::EverySecond {
            world.assert_stops(0);
            assert!((0..3).any(|host| world.recover(host).is_ok()));
        }
        world.assert_settles();
    }
}

#[test]
fn a_snapshot_does_not_stand_in_for_a_lost_append_only_file() {
    let mut world = three(Persistence::Always);
    let [primary, current, lagging] = world.roles();
    world.save_snapshot(current);
    world.env.network.isolate(lagging);
    world.run_for(300);
    world.kill(primary);
    world.kill(current);
    world.hosts[current].disk.log = None;
    world.start(current);
    world.env.network.heal();
    world.run_for(A_WHILE_MS);
    world.assert_stops(current);
}

#[test]
fn a_member_acknowledges_nothing_while_its_state_file_accepts_empty_files() {
    let mut world = started(World::new(1, 3, Persistence::Always));
    world.await_that(|world| world.primary().is_some());
    let [primary, follower, absent] = world.roles();
    world.await_that(|world| matches!(world.machine(follower).orders.duty, Duty::Follow { .. }));
    world.env.network.isolate(absent);
    world.hosts[follower].disk.is_full = true;
    world.run_for(300);
    world.kill(primary);
    world.wipe(follower, false);
    world.hosts[follower].disk.is_full = false;
    world.start(follower);
    world.env.network.set_cut(follower, absent, false);
    world.assert_writes();
}

#[test]
fn a_recovered_member_that_restarts_empty_does_not_overwrite_the_others() {
    let mut world = three(Persistence::Snapshot);
    let [survivor, ..] = world.roles();
    world.save_snapshot(survivor);
    (0..3).for_each(|host| world.kill(host));
    world.start(survivor);
    world.run_for(A_WHILE_MS);
    world.recover(survivor).expect("a group without a majority");
    world.await_that(|world| world.machine(survivor).is_epoch_saved());
    world.wipe(survivor, false);
    world.start(survivor);
    world.assert_stops(survivor);
    world.recover(survivor).expect("a second recovery");
    world.assert_writes();
}

#[test]
fn a_member_rejoins_after_a_recovery_that_knows_only_its_earlier_id() {
    let mut world = settled(World::new(1, 5, Persistence::Nothing));
    world.env.network.isolate(0);
    world.wipe(1, true);
    world.start(1);
    world.await_that(|world| world.machine(1).is_member());
    world.run_for(500);
    world.recover(0).expect("a member without a majority");
    world.check_recovery_of_all();
    world.check(world.is_settled());
}

#[test]
fn a_serving_primary_can_be_recovered_if_raft_has_lost_its_majority() {
    let mut world = three(Persistence::Nothing);
    let [primary, lost, moved] = world.roles();
    let address = address(moved).to_owned();
    for (change, voters) in [(Change::Remove { address: address.clone() }, 2), (Change::Add { address }, 3)] {
        world.run_for(500);
        world.command(primary, "a change", |machine| machine.request_change(change)).expect("a working group");
        world.await_that(|world| world.machine(primary).record().is_some_and(|r| r.voters().count() == voters));
    }
    world.wipe(lost, true);
    world.start(lost);
    world.await_that(|world| world.machine(primary).status().problem.starts_with("No failover"));
    world.assert_writes();
    world.recover(primary).expect("a group that cannot fail over");
    world.assert_settles();
}

#[test]
fn a_group_whose_full_sync_has_lost_its_source_says_so_and_can_be_recovered() {
    let mut world = three(Persistence::Nothing);
    let [primary, current, copying] = world.roles();
    world.env.network.isolate(copying);
    world.hosts[copying].process.as_mut().expect("a process").plane.break_link(0);
    world.run_for(A_WHILE_MS);
    world.env.max_work_ms = 300;
    world.env.network.heal();
    world.await_that(|world| world.machine(copying).position().is_none());
    world.kill(primary);
    world.assert_stops(current);
    assert!(world.recover(copying).is_err_and(|error| error.contains("Recover on another member")));
    world.recover(current).expect("a group without enough data");
    world.assert_writes();
}

#[test]
fn a_raft_leader_that_sees_too_few_reports_is_replaced() {
    let mut world = three(Persistence::Nothing);
    let [restarted, bridge, other] = world.roles();
    world.kill(restarted);
    world.env.network.set_cut(bridge, other, true);
    world.env.network.set_cut(restarted, other, true);
    world.start(restarted);
    world.await_that(|world| world.primary().is_none());
    world.hosts[restarted].process.as_mut().and_then(|p| p.machine.consensus.as_mut()).expect("a member").on_timeout();
    world.run_for(300);
    world.check(world.machine(restarted).beacon.raft.is_leader);
    world.env.network.set_cut(bridge, other, false);
    world.assert_writes();
}

#[test]
fn a_successor_whose_disk_fills_or_hangs_after_its_check_declines() {
    for (is_full, max_delay_ms) in [(true, 1), (false, 1 << 40)] {
        let mut world = three(Persistence::Nothing);
        let [primary, heir, _] = world.roles();
        world.command(primary, "FAILOVER", |machine| machine.fail_over(Some(address(heir)), None)).expect("an heir");
        world.await_that(|world| world.machine(primary).orders.pauses_writes);
        (world.hosts[heir].disk.is_full, world.hosts[heir].disk.max_delay_ms) = (is_full, max_delay_ms);
        world.await_that(|world| world.primary() != Some(primary));
        world.assert_writes();
    }
}

#[test]
fn nodes_from_one_cloned_volume_become_distinct_members() {
    let mut world = World::new(1, 3, Persistence::Nothing);
    let image = Some(Group::first_state("g", 1).encode());
    world.hosts.iter_mut().for_each(|host| host.disk.state.clone_from(&image));
    let mut world = settled(world);
    world.check(world.machines().map(Group::id).collect::<BTreeSet<_>>().len() == 3);

    // A copy that was taken before its original became a member.
    let copy = Saved { id: world.machine(0).id(), ..Group::first_state("g", 1) };
    world.wipe(1, true);
    world.hosts[1].disk.state = Some(copy.encode());
    world.start(1);
    world.run_for(A_WHILE_MS);
    world.assert_settles();
    world.check(world.machine(1).id() != copy.id);
}

#[test]
fn a_member_may_lose_its_state_again_while_it_rejoins() {
    let mut world = three(Persistence::Nothing);
    let [_, host, _] = world.roles();
    world.wipe(host, true);
    world.start(host);
    let id = world.machine(host).id;
    let votes =
        |world: &World| world.record().and_then(|r| r.member(id)).is_some_and(|m| m.standing == Standing::Voter);
    world.await_that(votes);
    world.wipe(host, true);
    world.start(host);
    world.run_for(A_WHILE_MS);
    world.assert_settles();
}

#[test]
fn the_only_founder_with_data_may_be_killed_before_the_others_have_copied_it() {
    let mut world = World::new(1, 3, Persistence::Snapshot);
    world.give_data(&[1]);
    let mut world = started(world);
    world.await_that(|world| world.env.oracle.epochs() == 1);
    world.env.network.isolate(1);
    world.run_for(20);
    world.kill(1);
    world.start(1);
    world.env.network.heal();
    world.assert_settles();
}

#[test]
fn an_election_finishes_although_every_save_takes_seconds() {
    const SAVE_MS: u64 = 2500;
    let mut world = three(Persistence::Snapshot);
    let [primary, ..] = world.roles();
    for host in &mut world.hosts {
        (host.disk.min_delay_ms, host.disk.max_delay_ms) = (SAVE_MS, SAVE_MS + 100);
    }
    world.kill(primary);
    let writes = world.writes_within(40 * SAVE_MS);
    world.check(writes);
}

#[test]
fn a_member_reports_a_contradicting_leader_and_still_helps_in_a_failover() {
    let mut world = three(Persistence::Nothing);
    let [primary, member, _] = world.roles();
    let (from, term) = (world.machine(primary).id, Term::new(1000));
    let contradict = |machine: &mut Group| {
        let after = LogPosition { term, ..machine.consensus.as_ref().expect("a member").known().position };
        machine.on_raft_message(from, RaftMessage::Append { term, commit: LogIndex::ZERO, after, entries: Vec::new() });
        Ok(())
    };
    world.command(member, "a contradiction", contradict).expect("a running member");
    let problem = format!("The Raft log of {} contradicts", address(primary));
    world.check(world.machine(member).status().problem.contains(&problem));
    world.kill(primary);
    world.await_that(|world| !world.machine(member).status().problem.contains(&problem));
    world.assert_writes();
}
