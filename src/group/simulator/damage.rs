//! Files that are flipped, cut, removed or replaced by an older copy, and the rules that deal with them.

use super::data_plane::Dataset;
use super::disk::{Disk, Persistence};
use super::recovery::RECOVERY_MS;
use super::world::World;
use super::{Dice, number_from_environment};
use crate::group::Rule;

/// Long enough for two members to elect a primary, if they are allowed to.
const ELECTION_MS: u64 = 2000;

/// Damages a disk, given an older copy of it.
type Fault = fn(&mut Disk, &Disk);

const FLIP_DATA: Fault = |disk, _| {
    disk.log.iter_mut().chain(&mut disk.snapshot).for_each(Dataset::flip_a_write);
    disk.is_damaged = true;
};
const CUT_LOG: Fault = |disk, _| disk.log.iter_mut().for_each(|log| log.cut(log.offset() * 3 / 4));
const OLDER_DATA: Fault = |disk, old| (disk.log, disk.snapshot) = (old.log.clone(), old.snapshot.clone());
const OLDER_STATE: Fault = |disk, old| disk.state.clone_from(&old.state);
const FAULTS: [Fault; 9] = [
    FLIP_DATA,
    CUT_LOG,
    OLDER_DATA,
    OLDER_STATE,
    |disk, _| disk.lose_data(),
    |disk, _| disk.state.iter_mut().for_each(|text| text.truncate(text.len() / 2)),
    |disk, _| disk.state = None,
    |disk, _| disk.bounds = None,
    |disk, old| disk.bounds.clone_from(&old.bounds),
];

impl World {
    fn with_three(seed: u64, persistence: Persistence, omitted: Option<Rule>) -> World {
        let mut world = World::new(seed, 3, persistence);
        world.omit(omitted);
        world.resume_all();
        world
    }

    /// Starts all members, which must then resume without an operator.
    fn resume_all(&mut self) {
        self.env.network.heal();
        (0..3).for_each(|host| self.start(host));
        if !self.writes_within(RECOVERY_MS) || !self.run_until(RECOVERY_MS, World::is_settled) {
            self.env.oracle.fail("no recovery: the members do not settle".into());
        }
    }

    /// Damages one of the two members that have the latest writes, and leaves it alone with the third. Returns the other
    /// of the two, which is cut off.
    fn damage_one_holder(&mut self, faults: &[Fault]) -> usize {
        let victim = self.env.dice.pick(&[0, 1, 2]);
        self.terminate(victim);
        self.run_until(RECOVERY_MS, |world| world.hosts[victim].process.is_none());
        let old = self.hosts[victim].disk.clone();
        self.resume_all();
        let holder = self.primary().filter(|primary| *primary != victim).unwrap_or((victim + 1) % 3);
        let lagging = 3 - victim - holder;
        self.env.network.isolate(lagging);
        self.run_for(ELECTION_MS);
        self.env.network.isolate(holder);
        self.kill(victim);
        self.note(format!("the files of {victim} are damaged"));
        faults.iter().for_each(|fault| fault(&mut self.hosts[victim].disk, &old));
        self.start(victim);
        self.env.network.set_cut(victim, lagging, false);
        self.run_for(ELECTION_MS);
        holder
    }

    #[track_caller]
    fn assert_violation(&self, expected: Option<&str>) {
        let found = self.env.oracle.violation.as_ref();
        assert_eq!(found.and_then(|found| found.split(':').next()), expected, "{found:?}\n{}", self.report());
    }
}

#[test]
fn random_damage_to_one_member_loses_nothing() {
    let first = number_from_environment("BASALT_TEST_SEED").unwrap_or(0);
    for seed in (first..).take(number_from_environment("BASALT_GROUP_HISTORIES").unwrap_or(18) as usize) {
        let mut dice = Dice::new(!seed);
        let modes = [Persistence::Snapshot, Persistence::EverySecond, Persistence::Always, Persistence::Always];
        let mut world = World::with_three(seed, dice.pick(&modes), None);
        world.note(format!("BASALT_TEST_SEED={seed}"));
        for fault in [FAULTS[seed as usize % FAULTS.len()], dice.pick(&FAULTS)] {
            world.damage_one_holder(&[fault]);
            world.resume_all();
            world.assert_violation(None);
        }
    }
}

#[test]
fn each_rule_about_files_is_needed() {
    for (rule, persistence, fault) in [
        (Rule::Checksums, Persistence::Always, FLIP_DATA),
        (Rule::SyncedBound, Persistence::Always, CUT_LOG),
        (Rule::StateBound, Persistence::Snapshot, OLDER_STATE),
    ] {
        for omitted in [None, Some(rule)] {
            let mut world = World::with_three(1, persistence, omitted);
            world.damage_one_holder(&[fault]);
            world.assert_violation(omitted.map(|_| "lost write"));
        }
    }
}

#[test]
fn a_cut_log_is_noticed_although_the_bounds_are_lost_too() {
    let mut world = World::with_three(1, Persistence::Always, None);
    world.damage_one_holder(&[CUT_LOG, |disk, _| disk.bounds = None]);
    world.resume_all();
    world.assert_violation(None);
}

#[test]
fn data_of_a_later_epoch_exposes_an_older_state_file_with_its_bounds() {
    let mut world = World::with_three(1, Persistence::Always, None);
    let host = world.primary().expect("a primary");
    let (old, id) = (world.hosts[host].disk.clone(), world.machine(host).id());
    world.kill(host);
    world.resume_all();
    world.kill(host);
    (world.hosts[host].disk.state, world.hosts[host].disk.bounds) = (old.state, old.bounds);
    world.resume_all();
    world.assert_violation(None);
    assert_ne!(world.machine(host).id(), id);
}

#[test]
fn all_members_resume_after_a_power_loss_that_leaves_older_bounds() {
    let mut world = World::with_three(1, Persistence::Always, None);
    let old = [0, 1, 2].map(|host| world.hosts[host].disk.bounds.clone());
    for _ in 0..3 {
        world.run_for(300);
        for (host, bounds) in old.iter().enumerate() {
            world.cut_power(host);
            world.hosts[host].disk.bounds.clone_from(bounds);
        }
        world.resume_all();
    }
    world.assert_violation(None);
}

#[test]
fn writes_that_a_rolled_back_volume_loses_are_kept_and_reported() {
    for omitted in [None, Some(Rule::LostWrites)] {
        let mut world = World::with_three(1, Persistence::Always, omitted);
        let holder = world.damage_one_holder(&[|disk, old| disk.clone_from(old)]);
        world.assert_violation(Some("lost write"));
        // From here on the oracle accepts the loss.
        (world.env.oracle.violation, world.env.oracle.is_async) = (None, true);
        world.kill(holder);
        let held = world.hosts[holder].disk.log.clone();
        world.resume_all();
        world.assert_violation(None);
        assert_eq!(world.hosts[holder].disk.kept, held.filter(|_| omitted.is_none()));
        assert_eq!(world.machine(holder).status().problem.contains("lost acknowledged writes"), omitted.is_none());
    }
}
