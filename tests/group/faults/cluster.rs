//! Three groups under simultaneous random faults, while the clients' slots move between them all the time.
//!
//! `BASALT_CLUSTER_FAILOVERS=N` runs until N failovers and N completed transfers. `--nocapture` shows the counts.

use super::clients::{Habit, Workload};
use super::history::Counts;
use super::model::Kind;
use super::mover::Mover;
use super::nemesis::{Abilities, Nemesis, RELAXED_TIMEOUT_MS, Tally};
use super::random::{MAX_FAULTS_PER_ROUND, shorten_timeout};
use super::requests::Layout;
use crate::common::{Rng, seed};
use crate::group::support::{Cluster, DURABLE, poll};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;

const GROUPS: usize = 3;
const DEFAULT_GOAL: u64 = 6;
/// The clients of each slot.
const CLIENTS: [Habit; 3] = [Habit::Roaming, Habit::Loyal, Habit::LoyalReader];

#[derive(Default)]
struct Progress {
    goal: u64,
    failovers: AtomicU64,
    transfers: AtomicU64,
}

impl Progress {
    fn counts(&self) -> [u64; 2] {
        [self.failovers.load(Relaxed), self.transfers.load(Relaxed)]
    }

    fn is_done(&self) -> bool {
        self.counts().iter().all(|count| *count >= self.goal)
    }
}

#[test]
fn histories_are_linearisable_while_slots_move() {
    let goal = std::env::var("BASALT_CLUSTER_FAILOVERS")
        .map_or(DEFAULT_GOAL, |text| text.parse().expect("BASALT_CLUSTER_FAILOVERS must be a number"));
    let (progress, mut rng) = (Progress { goal, ..Progress::default() }, Rng::new(seed()));
    let (mut tallies, mut total) = (<[Tally; GROUPS]>::default(), Counts::default());
    while !progress.is_done() {
        let before = progress.counts();
        total += run_round(&progress, &mut tallies, &mut rng);
        let [failovers, transfers] = progress.counts();
        println!("{tallies:?}\nso far: {failovers} failovers, {transfers} completed transfers; operations: {total:?}");
        let has_advanced = failovers > before[0] && transfers > before[1];
        assert!(has_advanced || progress.is_done(), "a whole round had no failover, or no transfer");
    }
}

/// Runs a new cluster until the goal is reached or the round is over, and checks its history and its final state.
fn run_round(progress: &Progress, tallies: &mut [Tally], rng: &mut Rng) -> Counts {
    let (mut cluster, abilities) = start_cluster(rng);
    let names: Vec<String> = cluster.groups.iter().map(|group| group.name.clone()).collect();
    let workload = &Workload::new(Layout::Cluster);
    cluster.groups.iter().for_each(|group| workload.set_members(group, &group.current()));
    thread::scope(|scope| {
        let _stop = workload.stop_on_drop();
        let mut clients = Vec::new();
        for kind in Kind::ALL {
            let mover = Mover { kind, groups: &names, transfers: &progress.transfers, rng: Rng::new(rng.next()) };
            clients.push(scope.spawn(move || mover.run(workload)));
            for (habit, rng) in CLIENTS.map(|habit| (habit, Rng::new(rng.next()))) {
                clients.push(scope.spawn(move || workload.run_client(habit, &[kind], rng)));
            }
        }
        let has_failed = &|| clients.iter().any(|client| client.is_finished());
        thread::scope(|scope| {
            for ((group, tally), abilities) in cluster.groups.iter_mut().zip(tallies).zip(abilities) {
                let nemesis = Nemesis::new(group, workload, tally, abilities, Rng::new(rng.next()));
                scope.spawn(move || apply_faults(nemesis, progress, has_failed));
            }
        });
    });
    cluster.groups.iter().for_each(|group| group.set_on_all("group-timeout", RELAXED_TIMEOUT_MS));
    cluster.assert_ownership();
    workload.history.read_all_objects(Layout::Cluster, &cluster[0]);
    if let Some(violation) = workload.history.find_violation() {
        panic!("{violation}");
    }
    let counts = workload.history.counts();
    assert!(counts.reads > 0 && counts.writes > 0, "{counts:?}");
    counts
}

fn apply_faults(mut nemesis: Nemesis<'_>, progress: &Progress, has_client_failed: impl Fn() -> bool) {
    for _ in (0..MAX_FAULTS_PER_ROUND).take_while(|_| !progress.is_done()) {
        let before = nemesis.failovers();
        nemesis.strike();
        progress.failovers.fetch_add(nemesis.failovers() - before, Relaxed);
        assert!(!has_client_failed(), "a client has failed");
        // A transfer needs two healthy groups, so all faults wait while the transfers are behind.
        while let [failovers, transfers] = progress.counts()
            && transfers < failovers
        {
            let has_moved = || (progress.transfers.load(Relaxed) > transfers).then_some(());
            nemesis.await_patiently("a slot moves", |_, timeout| poll(timeout, has_moved).is_some());
        }
    }
    nemesis.await_recovery();
}

/// Starts groups with or without files, whose members have one, two and three shards.
fn start_cluster(rng: &mut Rng) -> (Cluster, Vec<Abilities>) {
    let mut cluster = Cluster::prepare_proxied(0, &[]);
    let durable = [(); GROUPS].map(|()| rng.chance(2));
    println!("a cluster; appendfsync always: {durable:?}");
    for (index, is_durable) in durable.into_iter().enumerate() {
        let mut group = cluster.prepare_group(&format!("g{index}"), if is_durable { &DURABLE } else { &[] });
        for member in group.current() {
            group[member].configure("group-timeout", RELAXED_TIMEOUT_MS);
            group[member].configure("shards", &(1 + (index + member) % 3).to_string());
            group[member].configure("shards-balance", "no");
        }
        cluster.groups.push(group);
    }
    let mut cluster = cluster.started().joined();
    cluster.groups.iter_mut().for_each(shorten_timeout);
    let abilities_of = |group: usize| Abilities {
        is_durable: durable[group],
        faketime: None,
        other_groups: (0..GROUPS).filter(|&other| other != group).map(|other| cluster.all_nodes(other)).collect(),
    };
    let abilities = (0..GROUPS).map(abilities_of).collect();
    (cluster, abilities)
}
