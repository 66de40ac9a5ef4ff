//! Simulations of planned operations, with every kind of fault injected at every step.
//!
//! No two nodes may accept writes for the same slot. Planned operations alone must lose no acknowledged write, and must
//! leave no primary with keys of another primary's slots. With a crash, no confirmed write may be lost.

use super::deployment::{Deployment, NODE_TIMEOUT_MS, SHARDS};
use super::env_number;

const SOURCE: usize = 0;
const TARGET: usize = 1;
const SOURCE_REPLICA: usize = SOURCE + SHARDS;
const TARGET_REPLICA: usize = TARGET + SHARDS;

const SHORT_OUTAGE_MS: u64 = 200;
/// A stall duration that is longer than the start delay of a restarted primary, but too short to cause a failover.
const STALL_MS: u64 = NODE_TIMEOUT_MS * 5 / 8;
/// An outage duration that is long enough to cause a failover.
const LONG_OUTAGE_MS: u64 = NODE_TIMEOUT_MS * 3 / 2;

/// For this long after each state change, the simulation advances in ticks of 1 ms. At other times a tick lasts
/// `IDLE_TICK_MS`.
const BUSY_MS: u64 = 40;
const IDLE_TICK_MS: u64 = 50;
const MAX_HISTORY_MS: u64 = 20 * NODE_TIMEOUT_MS;

#[derive(Clone, Copy, Debug)]
enum Operation {
    Migrate,
    Failover(usize),
    /// SIGTERM, and a restart soon after the exit.
    Stop(usize),
    Load {
        host: usize,
        for_ms: u64,
    },
    Crash {
        host: usize,
        for_ms: u64,
    },
    EmptyRestart(usize),
    Stall {
        host: usize,
        for_ms: u64,
    },
}

impl Operation {
    fn may_lose_writes(self) -> bool {
        match self {
            Operation::Migrate | Operation::Failover(_) | Operation::Stop(_) | Operation::Load { .. } => false,
            Operation::Crash { .. } | Operation::EmptyRestart(_) => true,
            Operation::Stall { for_ms, .. } => for_ms > STALL_MS,
        }
    }
}

struct History {
    deployment: Deployment,
    /// Hosts that are down or stalled, each with the end time of its outage.
    outages: Vec<(usize, u64)>,
}

impl History {
    fn act(&mut self, act: Operation) {
        let (now_ms, deployment) = (self.deployment.world.now_ms, &mut self.deployment);
        match act {
            Operation::Migrate => deployment.migrate(),
            Operation::Failover(host) => drop(deployment.world.command(host, "failover")),
            Operation::Stop(host) => deployment.stop(host),
            Operation::Load { host, for_ms } => deployment.begin_load(host, for_ms),
            Operation::Crash { host, for_ms } => {
                deployment.crash(host, true);
                self.outages.push((host, now_ms + for_ms));
            }
            Operation::EmptyRestart(host) => deployment.crash(host, false),
            Operation::Stall { host, for_ms } => {
                deployment.world.hosts[host].is_stalled = true;
                self.outages.push((host, now_ms + for_ms));
            }
        }
    }

    /// Ends the outages that are due. A host that has exited without a scheduled outage is restarted soon.
    fn recover(&mut self) {
        let (now_ms, deployment) = (self.deployment.world.now_ms, &mut self.deployment);
        for host in 0..deployment.world.hosts.len() {
            if !deployment.is_running(host) && self.outages.iter().all(|(other, _)| *other != host) {
                self.outages.push((host, now_ms + SHORT_OUTAGE_MS));
            }
        }
        for (host, _) in self.outages.extract_if(.., |(_, until_ms)| *until_ms <= now_ms) {
            deployment.world.update_hosts(|index, other| other.is_stalled &= index != host);
            if !deployment.is_running(host) {
                deployment.start(host);
            }
        }
    }
}

/// Runs an operation and injects `faults` after `step` steps. Returns false if the operation has fewer steps.
fn run(seed: u64, hosts: usize, operation: Operation, faults: &[Operation], step: usize) -> bool {
    let mut history = History { deployment: Deployment::new(seed, hosts), outages: Vec::new() };
    let began_ms = history.deployment.world.now_ms;
    history.act(operation);
    let (mut progress, mut changed_ms, mut steps, mut pending) = (history.deployment.progress(), began_ms, 0, faults);
    loop {
        let now_ms = history.deployment.world.now_ms;
        if steps == step && !pending.is_empty() {
            std::mem::take(&mut pending).iter().for_each(|fault| history.act(*fault));
        }
        let is_busy = now_ms < changed_ms + BUSY_MS;
        if !is_busy && history.outages.is_empty() && history.deployment.is_at_rest() {
            break;
        }
        assert!(
            now_ms < began_ms + MAX_HISTORY_MS,
            "the cluster never comes to rest {}",
            history.deployment.world.tables()
        );
        history.recover();
        history.deployment.tick(if is_busy { 1 } else { IDLE_TICK_MS });
        let latest = history.deployment.progress();
        if latest != progress {
            (progress, changed_ms, steps) = (latest, now_ms, steps + 1);
        }
    }
    let may_lose_writes = pending.is_empty() && faults.iter().any(|fault| fault.may_lose_writes());
    history.deployment.check_keys(|write| write.is_confirmed || !may_lose_writes);
    // Leftover keys are allowed after a crash, because the log record of a key removal can be lost like any other
    // unconfirmed write.
    if !may_lose_writes {
        history.deployment.check_no_leftovers();
    }
    if !pending.is_empty() {
        assert_eq!(history.deployment.has_migrated(), matches!(operation, Operation::Migrate));
        let primary = history.deployment.world.machine(SOURCE).myself();
        assert_eq!(primary.is_replica(), !matches!(operation, Operation::Migrate), "the operation has had no effect");
    }
    pending.is_empty()
}

fn run_at_every_step(hosts: usize, operation: Operation, faults: impl Iterator<Item = Vec<Operation>>) {
    let rounds = env_number("BASALT_CLUSTER_ROUNDS").unwrap_or(1);
    let mut failures = Vec::new();
    for faults in faults {
        for seed in env_number("BASALT_TEST_SEED").map_or(0..rounds, |seed| seed..seed + 1) {
            for step in 0.. {
                match std::panic::catch_unwind(|| run(seed, hosts, operation, &faults, step)) {
                    Ok(true) => {}
                    Ok(false) => break,
                    Err(_) => {
                        failures.push(format!("{operation:?} with {faults:?} at step {step}: BASALT_TEST_SEED={seed}"));
                        break;
                    }
                }
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

/// Returns the faults that can hit a primary and its replica.
fn faults_of_shard(primary: usize) -> impl Iterator<Item = Vec<Operation>> {
    let replica = primary + SHARDS;
    let of_host = |host| {
        [
            Operation::Stop(host),
            Operation::Crash { host, for_ms: SHORT_OUTAGE_MS },
            Operation::Crash { host, for_ms: LONG_OUTAGE_MS },
            Operation::EmptyRestart(host),
            Operation::Stall { host, for_ms: STALL_MS },
            Operation::Stall { host, for_ms: LONG_OUTAGE_MS },
        ]
    };
    let loads = [SHORT_OUTAGE_MS, LONG_OUTAGE_MS].map(|for_ms| Operation::Load { host: replica, for_ms });
    let single = [primary, replica].into_iter().flat_map(of_host).chain(loads).chain([Operation::Failover(replica)]);
    single.map(|act| vec![act]).chain([vec![Operation::Stop(primary), Operation::Stop(replica)]])
}

#[test]
fn a_manual_failover_survives_a_fault_at_every_step() {
    let late_replica = Operation::Stall { host: SOURCE_REPLICA, for_ms: STALL_MS };
    let forgotten_pause = vec![late_replica, Operation::Crash { host: SOURCE, for_ms: SHORT_OUTAGE_MS }];
    let others = [vec![Operation::Migrate], vec![Operation::Failover(TARGET_REPLICA)], forgotten_pause];
    let faults = faults_of_shard(SOURCE).chain(others);
    run_at_every_step(2 * SHARDS, Operation::Failover(SOURCE_REPLICA), faults);
}

#[test]
fn the_hand_over_of_a_shutdown_survives_a_fault_at_every_step() {
    let all_stop = (0..2 * SHARDS).map(Operation::Stop).collect();
    run_at_every_step(2 * SHARDS, Operation::Stop(SOURCE), faults_of_shard(SOURCE).chain([all_stop]));
}

#[test]
fn a_migration_survives_a_fault_of_its_source_at_every_step() {
    run_at_every_step(2 * SHARDS, Operation::Migrate, faults_of_shard(SOURCE));
}

#[test]
fn a_migration_survives_a_fault_of_its_target_at_every_step() {
    run_at_every_step(2 * SHARDS, Operation::Migrate, faults_of_shard(TARGET));
}

#[test]
fn a_migration_survives_faults_on_both_sides_at_every_step() {
    let late_target = Operation::Stall { host: TARGET, for_ms: STALL_MS };
    let faults = [
        vec![late_target, Operation::Failover(SOURCE_REPLICA)],
        vec![late_target, Operation::Stop(SOURCE)],
        vec![late_target, Operation::Crash { host: SOURCE, for_ms: SHORT_OUTAGE_MS }],
        vec![Operation::Failover(SOURCE_REPLICA), Operation::Failover(TARGET_REPLICA)],
        vec![Operation::Stop(SOURCE), Operation::Stop(TARGET)],
    ];
    run_at_every_step(2 * SHARDS, Operation::Migrate, faults.into_iter());
}

#[test]
fn a_migration_without_replicas_survives_a_crash_at_every_step() {
    let crashes = [SHORT_OUTAGE_MS, LONG_OUTAGE_MS]
        .map(|for_ms| [SOURCE, TARGET].map(|host| vec![Operation::Crash { host, for_ms }]));
    run_at_every_step(SHARDS, Operation::Migrate, crashes.into_iter().flatten());
}
