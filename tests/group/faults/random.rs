//! Random clients under random faults: every history is linearisable, and writes resume after the faults have healed.
//!
//! `BASALT_GROUP_FAILOVERS=N` runs until N failovers, half in each test. `BASALT_TEST_SEED` repeats the random choices,
//! but not the timing of the processes. `--nocapture` shows the faults and the totals.

use super::clients::{Habit, PRIMARY_PORT_OFFSET, Workload};
use super::history::Counts;
use super::model::Kind;
use super::nemesis::{Abilities, Nemesis, RELAXED_TIMEOUT_MS, Tally};
use super::requests::Layout;
use crate::common::{Rng, seed, skip_part};
use crate::group::support::{DURABLE, Group, TIMEOUT_MS, faketime_library};
use std::thread;

const DEFAULT_FAILOVERS: u64 = 4;
/// A round has one group and one history. The upper limit lets a long run try many configurations, and fail early.
const MIN_FAULTS_PER_ROUND: usize = 6;
pub(super) const MAX_FAULTS_PER_ROUND: usize = 32;
const CLIENTS: [Habit; 7] = [
    Habit::Roaming,
    Habit::Roaming,
    Habit::Roaming,
    Habit::Loyal,
    Habit::LoyalReader,
    Habit::LoyalReader,
    Habit::Relayed,
];

#[test]
fn histories_are_linearisable_on_one_shard() {
    run(1);
}

#[test]
fn histories_are_linearisable_on_three_shards() {
    run(3);
}

fn run(shards: u64) {
    let failovers = std::env::var("BASALT_GROUP_FAILOVERS")
        .map_or(DEFAULT_FAILOVERS, |text| text.parse().expect("BASALT_GROUP_FAILOVERS must be a number"))
        .div_ceil(2);
    if faketime_library().is_none() {
        skip_part("clock jumps need libfaketime");
    }
    let mut rng = Rng::new(seed() ^ shards);
    let (mut tally, mut total) = (Tally::default(), Counts::default());
    while tally.failovers < failovers {
        let before = tally.failovers;
        let counts = run_round(shards, failovers, &mut tally, Rng::new(rng.next()));
        assert!(tally.failovers > before, "no fault of a whole round has caused a failover");
        total += counts;
        println!("shards {shards}, so far: {tally:?}; operations: {total:?}");
    }
}

/// Runs a new group until the tally has `failovers` or the round is over, and checks its history.
fn run_round(shards: u64, failovers: u64, tally: &mut Tally, mut rng: Rng) -> Counts {
    let abilities = Abilities { is_durable: rng.chance(2), faketime: faketime_library(), other_groups: Vec::new() };
    let mut group = start_group(rng.pick(&[3, 3, 5]), shards, &abilities);
    let workload = &Workload::new(Layout::Group);
    workload.set_members(&group, &group.current());
    thread::scope(|scope| {
        let _stop = workload.stop_on_drop();
        let clients = CLIENTS.map(|habit| {
            let rng = Rng::new(rng.next());
            scope.spawn(move || workload.run_client(habit, &Kind::ALL, rng))
        });
        let mut nemesis = Nemesis::new(&mut group, workload, tally, abilities, rng);
        for faults in 1..=MAX_FAULTS_PER_ROUND {
            nemesis.strike();
            assert!(!clients.iter().any(|client| client.is_finished()), "a client has failed");
            if faults >= MIN_FAULTS_PER_ROUND && nemesis.failovers() >= failovers {
                break;
            }
        }
        nemesis.await_recovery();
    });
    workload.history.read_all_objects(Layout::Group, &group);
    if let Some(violation) = workload.history.find_violation() {
        panic!("{violation}");
    }
    workload.history.counts()
}

fn start_group(size: usize, shards: u64, abilities: &Abilities) -> Group {
    println!("a group of {size} members with {shards} shards; appendfsync always: {}", abilities.is_durable);
    let shards = shards.to_string();
    let mut directives = vec![("shards", shards.as_str())];
    if abilities.is_durable {
        directives.extend(DURABLE);
    }
    let mut group = Group::prepare_proxied(size, &directives);
    if let Some(library) = &abilities.faketime {
        (0..size).for_each(|member| group[member].fake_clock(library));
    }
    for member in 0..size {
        let port = group[member].port + PRIMARY_PORT_OFFSET;
        group[member].configure("group-primary-port", &port.to_string());
    }
    // A busy machine may need the longer timeout to form the group.
    (0..size).for_each(|member| group[member].configure("group-timeout", RELAXED_TIMEOUT_MS));
    let mut group = group.started();
    shorten_timeout(&mut group);
    group
}

pub(super) fn shorten_timeout(group: &mut Group) {
    group.current().into_iter().for_each(|member| group[member].configure("group-timeout", TIMEOUT_MS));
    group.set_on_all("group-timeout", TIMEOUT_MS);
}
