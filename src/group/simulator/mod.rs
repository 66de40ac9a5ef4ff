//! Deterministic simulation of the production [`Group`](super::Group) and [`Commits`](super::Commits), over models of
//! the driver, replication, disks, clocks and the network.
//!
//! A history has random [`faults`] while clients write and read, and the [`oracle`] judges every reply. Then the group
//! must show its [`recovery`]. [`scenarios`] has directed histories, and [`fuzz`] has damaged messages.
//! [`damage`] has histories with damaged files.
//!
//! `BASALT_GROUP_HISTORIES` (default 24) sets the number of histories. `BASALT_TEST_SEED` repeats one, or with
//! `BASALT_GROUP_HISTORIES` is the first.

mod damage;
mod data_plane;
mod disk;
mod faults;
mod fuzz;
pub(crate) mod fuzz_entries;
mod impairments;
mod in_cluster;
mod network;
mod oracle;
mod process;
mod recovery;
mod repairs;
mod scenarios;
mod world;

use super::Rule;
use crate::types::rng::Rng;
pub(crate) use disk::Persistence;
pub(crate) use fuzz::damage_line;
pub(crate) use in_cluster::{Backup, Member, Stream};
pub(crate) use world::{TICK_MS, World};

/// Five members and two spare hosts.
const HOSTS: usize = 7;
const ADDRESSES: [&str; HOSTS] = ["h:0", "h:1", "h:2", "h:3", "h:4", "h:5", "h:6"];

fn address(host: usize) -> &'static str {
    ADDRESSES[host]
}

fn host_at(address: &str) -> usize {
    usize::from(address.as_bytes()[address.len() - 1] - b'0')
}

pub(crate) struct Dice(Rng);

impl Dice {
    pub(crate) fn new(seed: u64) -> Dice {
        Dice(Rng::new(seed))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number from `low` to `high`, both included.
    pub(crate) fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.next() % (high - low + 1)
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.0.below(end)
    }

    pub(crate) fn percent(&mut self, chance: u64) -> bool {
        self.next() % 100 < chance
    }

    pub(crate) fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.0.below(items.len())]
    }
}

pub(crate) fn number_from_environment(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().expect("a number"))
}

fn run_history(seed: u64, omitted: Option<Rule>) -> World {
    let mut world = faults::random_world(seed, omitted);
    if world.env.dice.percent(80) {
        world.writes_within(recovery::RECOVERY_MS);
    }
    let mut repaired_ms = 0;
    for _ in 0..world.env.dice.between(4, 40) {
        // Short pauses let a fault strike while the group still deals with the last one.
        let max_pause_ms = world.env.dice.pick(&[20, 150, 400, 1200]);
        let pause_ms = world.env.dice.between(0, max_pause_ms);
        world.run_for(pause_ms);
        world.inject_fault();
        // Otherwise most faults would strike a group that has already stopped.
        if world.env.now_ms > world.env.oracle.acknowledged_ms.max(repaired_ms) + 1500 {
            world.repair();
            repaired_ms = world.env.now_ms;
        }
    }
    world.end_faults();
    world.check_recovery_of_a_majority();
    world.check_recovery_of_all();
    world.check_calm(500);
    world
}

#[test]
fn random_histories_lose_nothing_and_recover() {
    let first = number_from_environment("BASALT_TEST_SEED");
    let count = number_from_environment("BASALT_GROUP_HISTORIES").unwrap_or(if first.is_some() { 1 } else { 24 });
    let (mut epochs, mut repairs, mut simulated_ms, mut failures) = (0, 0, 0, Vec::new());
    for seed in (first.unwrap_or(0)..).take(count as usize) {
        let world = std::panic::catch_unwind(|| run_history(seed, None));
        let world = world.unwrap_or_else(|_| panic!("repeat with BASALT_TEST_SEED={seed}"));
        (epochs, simulated_ms) = (epochs + world.env.oracle.epochs(), simulated_ms + world.env.now_ms);
        repairs += world.env.begun_repairs;
        if let Some(violation) = &world.env.oracle.violation {
            println!("BASALT_TEST_SEED={seed}: {violation}\n{}", world.report());
            failures.push(seed);
        }
    }
    println!("{count} histories, {epochs} epochs, {repairs} repairs, {} simulated seconds", simulated_ms / 1000);
    assert!(repairs > 0 || count < 500, "no member is repaired");
    assert!(failures.is_empty(), "repeat with BASALT_TEST_SEED set to one of {failures:?}");
}

#[test]
fn random_histories_notice_each_omitted_rule() {
    // Each search starts at a seed that has shown the violation. After a change of the code it may take a few more.
    for (rule, first) in [(Rule::Fencing, 12), (Rule::Lease, 12), (Rule::EmptyRestart, 10)] {
        let is_unsafe = |violation: String| violation.starts_with("lost write") || violation.starts_with("stale read");
        let seed =
            (first..1000).find(|seed| run_history(*seed, Some(rule)).env.oracle.violation.is_some_and(is_unsafe));
        println!("{rule:?}: seed {}", seed.expect("a history with a violation"));
    }
}
