//! What happens to the nodes while clients work. No disturbance may lose an acknowledged write.

use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::Duration;

use super::nodes::{DATABASES, Node, Nodes, PATIENCE};
use super::plan::{SETTINGS, Topology, one_of, size_up_to};
use super::{Round, checks};
use crate::common::{Rng, wait_up_to};

/// The disturbances of a round, and the clients' mean work between two of them.
const STEPS: usize = 9;
const STEP_WORK: usize = 1500;

#[derive(Clone, Copy, Debug)]
pub(super) enum Disturbance {
    Save,
    Rewrite,
    Pause,
    /// Stops a process for a moment, so that the requests of many clients arrive in one tick.
    Freeze,
    Reconfigure,
    MoveSlots,
    /// Moves slots while a slowed snapshot is written.
    MoveInSnapshot,
    /// Swaps the databases of the noisy clients with the last one.
    Swap,
    BreakLink,
    /// Lets a replica take writes of its own, so that it needs a repair or a full sync.
    Diverge,
    FullSync,
    RestartReplica,
    RestartPrimary,
    Failover,
    /// Makes the SSD tier slow, and lets its first reads and its writes fail.
    TierFaults,
}

use Disturbance::*;

impl Disturbance {
    pub(super) const ALL: &[Disturbance] = &[
        Save,
        Rewrite,
        Pause,
        Freeze,
        Reconfigure,
        MoveSlots,
        MoveInSnapshot,
        Swap,
        BreakLink,
        Diverge,
        FullSync,
        RestartReplica,
        RestartPrimary,
        Failover,
    ];
}

/// Disturbs the nodes for the length of a round. The clients' progress sets the pace.
pub(super) fn run(round: &Round, rng: &mut Rng) {
    let nodes = round.nodes;
    let mut left = nodes.plan.disturbances.clone();
    let mut due_work = nodes.work.load(SeqCst);
    for step in 0..STEPS {
        due_work += rng.below(2 * STEP_WORK);
        round.wait_for_work(due_work);
        // A sync or a restart would hide an earlier fault, so those come only at the start.
        left.retain(|it| step < STEPS / 3 || !matches!(it, Diverge | FullSync | RestartReplica | RestartPrimary));
        if !left.is_empty() {
            let disturbance = rng.pick(&left);
            nodes.note(format!("{disturbance:?}"));
            disturb(nodes, disturbance, rng);
        }
    }
    round.wait_for_work(nodes.work.load(SeqCst) + 2 * STEP_WORK);
}

/// A node may refuse many of these commands, for example while it loads or saves.
pub(super) fn disturb(nodes: &Nodes, disturbance: Disturbance, rng: &mut Rng) {
    let (plan, index) = (nodes.plan, rng.below(nodes.all.len()));
    let (node, replica, topology) = (&nodes.all[index], &nodes.all[nodes.replica_index()], plan.topology);
    match disturbance {
        Save => _ = node.cmd(one_of(rng, "BGSAVE|BGSAVE|BGSAVE SCHEDULE|BGSAVE CANCEL|SAVE")),
        TierFaults => {
            let (delay_us, reads, writes) = (rng.pick(&[0, 0, 500]), rng.pick(&[0, 1, 5]), rng.pick(&[0, 0, 20]));
            node.ok(&format!("DEBUG TIER-FAULTS {delay_us} {reads} {writes}"));
            node.cmd(&format!("CONFIG SET tier-collections {}", one_of(rng, "yes|yes|yes|no")));
        }
        Rewrite => _ = node.cmd("BGREWRITEAOF"),
        Pause => _ = node.cmd(&format!("CLIENT PAUSE {} {}", size_up_to(rng, 40), one_of(rng, "WRITE|ALL"))),
        Freeze => {
            node.server().iter().for_each(|server| server.signal(libc::SIGSTOP));
            sleep(Duration::from_millis(size_up_to(rng, 100) as u64));
            node.server().iter().for_each(|server| server.signal(libc::SIGCONT));
        }
        Reconfigure => {
            let (name, values) = rng.pick(SETTINGS);
            if plan.may_change(name) {
                node.ok(&format!("CONFIG SET {name} {}", one_of(rng, values)));
            }
        }
        MoveSlots => _ = node.cmd(&format!("CONFIG SET shards-active {}", 1 + rng.below(plan.shards[index]))),
        MoveInSnapshot => {
            node.cmd("CONFIG SET rdb-key-save-delay 20");
            // The end of the run checks a rewritten file.
            node.cmd(if plan.fsync.is_some() { "BGREWRITEAOF" } else { "BGSAVE" });
            for _ in 0..3 {
                let mut counts = vec![0; plan.shards[index]];
                [1, 383, 6000, 10_000].iter().for_each(|slots| counts[rng.below(plan.shards[index])] += slots);
                node.cmd(&counts.iter().fold("DEBUG CORE-SLOTS".to_owned(), |text, count| format!("{text} {count}")));
            }
            node.cmd("CONFIG SET rdb-key-save-delay 0");
        }
        Swap => (0..4).for_each(|_| {
            nodes.primary().cmd(&format!("SWAPDB {} {}", rng.between(1, 2), DATABASES - 1));
            sleep(Duration::from_millis(10));
        }),
        BreakLink => nodes.replica_outages.during(|| {
            ["replica", "master"].iter().for_each(|kind| _ = node.cmd(&format!("CLIENT KILL TYPE {kind}")));
        }),
        Diverge | FullSync if topology == Topology::Replica => nodes.replica_outages.during(|| {
            let (primary, meets_save) = (nodes.primary(), rng.chance(2));
            if meets_save {
                // The delay on the replica lets a restart find a repair in its files.
                replica.cmd("CONFIG SET rdb-key-save-delay 50");
                primary.cmd(&format!("CONFIG SET rdb-key-save-delay {}", 1000 / plan.shards[nodes.primary_index()]));
                primary.cmd("BGSAVE");
            }
            if nodes.primary_outages.ended() > 0 {
                // Clients that have stayed since a failover would take the diverged node for the primary.
                ["normal", "pubsub"].iter().for_each(|kind| _ = replica.cmd(&format!("CLIENT KILL TYPE {kind}")));
            }
            command_when_loaded(replica, "REPLICAOF NO ONE");
            let writes = "MSET diverged 1 ledger0:1 diverged|DEL ledger0:2 ledger0:3";
            replica.cmd(if matches!(disturbance, FullSync) { "FLUSHALL" } else { one_of(rng, writes) });
            command_when_loaded(replica, &nodes.replica_of_primary());
            if meets_save {
                sleep(Duration::from_millis(225));
                primary.cmd("CONFIG SET rdb-key-save-delay 50");
            }
        }),
        RestartReplica if topology != Topology::Single => {
            nodes.replica_outages.during(|| restart(nodes, nodes.replica_index(), rng.chance(2)));
        }
        RestartPrimary if topology == Topology::Group || plan.has_files() => {
            let may_crash = topology == Topology::Group || plan.fsync == Some("always");
            nodes.primary_outages.during(|| restart(nodes, nodes.primary_index(), !may_crash || rng.chance(3)));
        }
        Failover if topology != Topology::Single => nodes.primary_outages.during(|| {
            nodes.primary().cmd("FAILOVER TIMEOUT 1000");
            let has_ended = || nodes.primary().info().text("master_failover_state") == "no-failover";
            wait_up_to(PATIENCE, "the failover ends", has_ended);
            nodes.wait_for_primary();
        }),
        Diverge | FullSync | RestartReplica | RestartPrimary | Failover => {}
    }
}

fn command_when_loaded(node: &Node, line: &str) {
    wait_up_to(PATIENCE, &format!("the node accepts {line}"), || !node.cmd(line).is_error());
}

fn restart(nodes: &Nodes, index: usize, is_graceful: bool) {
    // A group survives the loss of only one member's data.
    if nodes.plan.topology == Topology::Group && nodes.primary().info().text("group_redundant") != "1" {
        return;
    }
    nodes.note(format!("port {} {}", nodes.all[index].port, if is_graceful { "stops" } else { "is killed" }));
    nodes.all[index].stop(is_graceful);
    nodes.start(index);
    nodes.wait_for_primary();
}

/// Begins a round: makes the cache nearly full, and memory in transit short, as far as the plan has that.
pub(super) fn limit_memory(nodes: &Nodes, rng: &mut Rng) {
    let delay = nodes.plan.settings.iter().filter(|line| line.starts_with("rdb-key-save-delay"));
    let mut lines: Vec<String> = delay.map(|line| format!("CONFIG SET {line}")).collect();
    if nodes.plan.eviction.is_some() {
        let room = (nodes.plan.max_value_bytes * 10).clamp(200_000, 3_000_000) as i64;
        lines.push(format!("CONFIG SET maxmemory {}", checks::data_bytes(nodes) + rng.between(0, room)));
    }
    if nodes.plan.has_shortages && !rng.chance(3) {
        nodes.is_short_of_memory.store(true, SeqCst);
        // INFO of 63 shards must still fit.
        let bytes = nodes.plan.max_value_bytes.max(100_000) * size_up_to(rng, 4);
        lines.push(match rng.below(if nodes.has_hooks.load(SeqCst) { 10 } else { 2 }) {
            0 => format!("CONFIG SET client-output-buffer-limit 'normal {bytes} 0 0'"),
            1 => format!("CONFIG SET maxmemory-clients {}", 10 * bytes),
            2 | 3 => format!("DEBUG SHORT-MEMORY 0 {}", rng.pick(&[2, 4, 16]) << 20),
            _ => format!("DEBUG SHORT-MEMORY {} 0", rng.pick(&[8, 20, 100])),
        });
    }
    nodes.note(format!("a round begins {lines:?}"));
    lines.iter().for_each(|line| nodes.all.iter().for_each(|node| node.ok(line)));
}

pub(super) fn end_shortage(nodes: &Nodes) {
    for node in &nodes.all {
        node.hurry_snapshots();
        if nodes.plan.has_tier {
            node.ok("DEBUG TIER-FAULTS 0 0 0");
        }
        if nodes.has_hooks.load(SeqCst) {
            node.ok("DEBUG SHORT-MEMORY 0 0");
        }
        node.ok("CONFIG SET client-output-buffer-limit 'normal 0 0 0' maxmemory-clients 0");
    }
    nodes.is_short_of_memory.store(false, SeqCst);
}
