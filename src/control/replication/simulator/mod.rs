//! A seeded simulation of replication: nodes with several shards write, lose connections, die and change roles.
//!
//! The state machines are the real ones: write log, merge, primary, link, stream, applier and loader. Shards, network
//! and time are simulated, and run in an order that the seed decides. A connection may be cut at any byte.
//!
//! Invariants
//! - A primary's stream holds its shards' writes in batch order, and nothing else.
//! - A replica's data equals its claimed history at its claimed offset. While it is applying, each shard is somewhere
//!   between the applied and the taken offset.
//! - An acknowledged offset is applied. Within one history it never decreases, unless the replica loads the data of
//!   another replica that lags.
//! - A reconnecting replica resyncs partially exactly when its history is known and its offset is in the backlog.
//! - The ID and the offset that a replica reports match its data.
//! - A replica that has dropped its keys for a snapshot installs it, unless it is damaged.
//! - After FAILOVER, whether it succeeds or is aborted, the new primary has every write of the old one.
//! - A watched replica gives up its keys for an empty, unrelated primary only on command, and obeys every command.
//! - When faults stop, every hand-over terminates and all nodes converge to the same data.
//!
//! The simulation also covers shards that hold commands back during a slow snapshot for a chained replica, links
//! dropped at every stage of a load, and commands that replicas do not know.
//!
//! `BASALT_SIM_HISTORIES` is the number of histories; `BASALT_TEST_SEED` repeats one.

mod framed;
mod hand_over;
mod node;
pub(super) mod oracle;
mod repairs;
mod restarts;
mod upstream;
mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;

use self::node::{Node, Role, World};
use self::wire::{Phase, Wires};
use crate::commands::lookup::Commands;
use crate::config::OutputLimit;
use crate::control::replication::primary::{Event as PrimaryEvent, Settings};
use crate::control::replication::replica::link::Event as LinkEvent;
use crate::keyspace::Rng;
use crate::shard::simulator::{number_from_env, seeds};
use oracle::Truth;

const TICK_MS: u64 = 100;
/// The size of the data, as far as it limits the stream that is kept for absent replicas.
const MAX_RESERVED_BYTES: usize = 100_000;
/// The number of steps that run after an injected fault, before the simulation starts to repair the system.
const STEPS_AFTER_FAULT: u64 = 100;
/// An operation that takes more steps is waiting for a timer.
const MAX_INTERRUPTED_STEPS: u64 = 500;

/// Parameters that are chosen from the seed once per simulation run.
#[derive(Debug)]
struct Parameters {
    nodes: usize,
    /// The number of steps before faults stop and the nodes must converge.
    steps: u64,
    /// The maximum size of a written value.
    value_bytes: usize,
    piece_bytes: usize,
    /// The average number of steps between two writes.
    write_every: usize,
    tick_every: usize,
    fault_every: usize,
}

impl Parameters {
    fn roll(rng: &mut Rng) -> Parameters {
        let (value_bytes, piece_bytes) = [(0, 4), (10, 50), (200, 3000), (6000, 40_000)][rng.below(4)];
        Parameters {
            nodes: 2 + rng.below(3),
            steps: 300 + rng.below(1500) as u64,
            value_bytes,
            piece_bytes,
            write_every: 2 + rng.below(30),
            tick_every: [10, 30, 100][rng.below(3)],
            fault_every: [0, 200, 60, 20][rng.below(4)],
        }
    }
}

/// When faults are injected during a simulation run.
#[derive(Clone, Copy, Debug)]
enum Faults {
    /// Faults chosen by the seed.
    Random,
    None,
    /// A single fault at the given step.
    One {
        step: u64,
        fault: Fault,
    },
    /// Node 0 fails over to node 1 as soon as node 1 is in sync. The fault is injected on node `victim`, `after` steps
    /// later.
    InHandOver {
        after: u64,
        fault: Fault,
        victim: usize,
    },
    /// Node 1 is promoted, both nodes write, and node 0 follows node 1. The fault is injected on the replica if `victim`
    /// is 1 and otherwise on the primary, `after` steps after they have found their common offset.
    InRepair {
        after: u64,
        fault: Fault,
        victim: usize,
    },
    /// Node 1 is forced into another full sync as soon as it is in sync. The fault is injected on node `victim`,
    /// `after` steps after the snapshot begins.
    InLoad {
        after: u64,
        fault: Fault,
        victim: usize,
    },
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Cut,
    /// A connection delivers nothing for a while.
    Stall,
    /// A node loses all its data and restarts in the same role.
    Die,
    /// A replica restarts from its last save.
    Restart,
    /// The snapshot that a replica loads is damaged.
    Damage,
    /// FAILOVER.
    HandOver,
    /// A replica is promoted, and the others follow it.
    FailOver,
    /// A replica follows another node.
    Repoint,
}

const FAULTS: [Fault; 8] = [
    Fault::Cut,
    Fault::Stall,
    Fault::Die,
    Fault::Restart,
    Fault::Damage,
    Fault::HandOver,
    Fault::FailOver,
    Fault::Repoint,
];

/// A step that the simulation can take next.
#[derive(Clone, Copy, Debug)]
enum Event {
    CloseLog { node: usize, shard: usize },
    Deliver { node: usize, shard: usize },
    SendChunk { node: usize, shard: usize },
    Work { node: usize, shard: usize },
    WorkAlone { node: usize },
    Replace { node: usize },
    Flush { node: usize },
    Wake { node: usize },
    Connect { wire: u64 },
    Transmit { wire: u64 },
    ToReplica { wire: u64 },
    ToPrimary { wire: u64 },
}

struct Simulation {
    setting: Parameters,
    faults: Faults,
    world: World,
    nodes: Vec<Node>,
    steps: u64,
    written: u64,
    heals: bool,
}

impl Simulation {
    fn new(seed: u64, faults: Faults) -> Simulation {
        let mut rng = Rng::new(seed);
        let mut setting = Parameters::roll(&mut rng);
        if !matches!(faults, Faults::Random) {
            setting.fault_every = 0;
            setting.steps = setting.steps.min(800);
        }
        let is_operation =
            matches!(faults, Faults::InHandOver { .. } | Faults::InLoad { .. } | Faults::InRepair { .. });
        if is_operation {
            // Keep the failover or the load short, so that a fault can be tried at each of its steps.
            setting =
                Parameters { nodes: 2 + rng.below(2), value_bytes: 10, piece_bytes: 3000, write_every: 8, ..setting };
        }
        let mut world = World {
            now_ms: 1000,
            truth: Truth::default(),
            wires: Wires::default(),
            settings: Settings {
                backlog_bytes: [1 << 14, 1 << 20][rng.below(2)],
                backlog_ttl_s: [0, 2, 3600][rng.below(3)],
                ping_period_s: 1 + rng.below(3) as u64,
                timeout_s: [5, 60][rng.below(2)],
                compresses: seed % 5 < 3,
                diskless: rng.below(4) > 0,
                diskless_delay_s: rng.below(2) as u64,
                output_limit: OutputLimit {
                    hard_bytes: [0, 40_000][rng.below(2)],
                    soft_bytes: [0, 10_000][rng.below(2)],
                    soft_seconds: 1,
                },
                backlog_grows: !seed.is_multiple_of(3),
                repairs: true,
                ..Settings::default()
            },
            timeout_ms: 5000,
            flaw: None,
            frames: rng.below(2) == 0 || matches!(faults, Faults::InRepair { .. }),
            framed: seed % 4 < 3,
            sync_buffer_limit: (seed % 3 == 1).then_some(100),
            swaps: rng.below(2) == 0,
            has_unknown: rng.below(5) == 0 && !is_operation,
            commands: Arc::new(Commands::new()),
            up: vec![true; setting.nodes],
            is_watched: rng.below(2) == 0,
            handed_over: BTreeMap::new(),
            summary: Summary::default(),
            rng,
        };
        let mut nodes = Vec::new();
        for id in 0..setting.nodes {
            let shards = 1 + world.rng.below(3);
            nodes.push(Node::new(id, shards, &world));
        }
        let mut simulation = Simulation { setting, faults, world, nodes, steps: 0, written: 0, heals: false };
        for id in 1..simulation.nodes.len() {
            let to = if simulation.world.rng.below(3) == 0 { id - 1 } else { 0 };
            simulation.nodes[id].demote(to, &mut simulation.world.truth);
        }
        simulation
    }

    /// Runs to the end, and checks everything.
    fn run(mut self) -> Summary {
        match self.faults {
            Faults::InHandOver { after, fault, victim } => {
                self.prepare_operation();
                self.nodes[0].hand_over(1, &mut self.world);
                self.inject_fault_after_steps(after, fault, victim);
            }
            Faults::InRepair { after, fault, victim } => {
                self.diverge();
                self.inject_fault_after_steps(after, fault, 1 - victim);
            }
            Faults::InLoad { after, fault, victim } => {
                self.prepare_operation();
                self.nodes[1].drive_link(LinkEvent::Refused("the history demands it"), &mut self.world);
                self.nodes[1].retry_link(&self.world);
                self.step_until("the snapshot does not begin", |it| it.nodes[1].is_loading());
                self.inject_fault_after_steps(after, fault, victim);
            }
            Faults::Random | Faults::None | Faults::One { .. } => {
                let steps = self.setting.steps;
                self.step_until("the history does not end", |it| it.steps >= steps);
            }
        }
        self.heal();
        self.step_until("the nodes do not converge", Simulation::has_converged);
        Summary { steps: self.setting.steps, ..self.world.summary }
    }

    fn step_until(&mut self, failure: &str, is_done: impl Fn(&Simulation) -> bool) {
        while !is_done(self) {
            self.step();
            assert!(self.steps < 1_000_000, "{failure}");
        }
    }

    /// Runs until node 1 follows node 0 and has saved some keys, and then lets node 0 write once more.
    fn prepare_operation(&mut self) {
        self.step_until("node 1 gets no data", |it| {
            let node = &it.nodes[1];
            node.upstream.as_ref().is_some_and(|link| link.is_up()) && node.applier.is_idle() && node.all().len() > 2
        });
        self.nodes[1].save();
        self.write(self.setting.value_bytes);
    }

    fn inject_fault_after_steps(&mut self, after: u64, fault: Fault, victim: usize) {
        (0..after).for_each(|_| self.step());
        let is_linked = |node: &Node| node.upstream.as_ref().is_some_and(|link| link.is_up());
        self.world.summary.was_linked_at_fault = self.nodes[..2].iter().any(is_linked);
        self.inject_fault(fault, victim);
        (0..STEPS_AFTER_FAULT).for_each(|_| self.step());
    }

    fn step(&mut self) {
        self.steps += 1;
        self.inject_faults();
        let Parameters { write_every, tick_every, value_bytes, .. } = self.setting;
        if !self.heals && self.world.rng.below(write_every) == 0 {
            self.write(value_bytes);
        }
        let events = self.events();
        // With no event available, only the passing of time can make progress.
        if events.is_empty() || self.world.rng.below(tick_every) == 0 {
            return self.tick();
        }
        let event = events[self.world.rng.below(events.len())];
        self.perform(event);
    }

    fn write(&mut self, value_bytes: usize) {
        let takes_writes = |node: &&Node| node.is_up && node.role == Role::Primary && !node.is_paused;
        let primaries: Vec<usize> = self.nodes.iter().filter(takes_writes).map(|node| node.id).collect();
        if !primaries.is_empty() {
            let node = primaries[self.world.rng.below(primaries.len())];
            self.written += 1;
            self.nodes[node].write(&mut self.world, value_bytes, self.written);
        }
    }

    fn tick(&mut self) {
        self.world.now_ms += TICK_MS;
        for node in self.nodes.iter_mut().filter(|node| node.is_up) {
            node.machine.review_reservations(MAX_RESERVED_BYTES, repairs::ample_headroom(), self.world.now_ms);
            node.drive_primary(PrimaryEvent::Tick, &mut self.world);
            let applied = node.applier.applied_offset();
            node.drive_link(LinkEvent::Tick { applied }, &mut self.world);
            if node.upstream.as_ref().is_some_and(|upstream| upstream.is_up()) {
                node.note_in_sync(&self.world);
            }
            if self.world.rng.below(10) == 0 {
                node.save();
            }
        }
        let refuses = |node: &&Node| node.role == Role::Replica && node.guard.refusal(self.world.now_ms).is_some();
        if let Some(id) = self.nodes.iter().find(refuses).map(|node| node.id) {
            // In the recovery phase, an operator forces the replica to sync. Before that phase, Sentinels eventually
            // fail over.
            if self.heals {
                self.nodes[id].allow_empty_primary(&self.world);
            } else if self.world.rng.below(5) == 0 {
                self.fail_over(id);
            }
        }
    }

    fn events(&self) -> Vec<Event> {
        let mut events = Vec::new();
        for node in self.nodes.iter().filter(|node| node.is_up) {
            let id = node.id;
            for shard in 0..node.shards() {
                let mut may = |is_possible: bool, event: Event| {
                    if is_possible {
                        events.push(event);
                    }
                };
                may(node.has_open_log(shard), Event::CloseLog { node: id, shard });
                may(!node.mail[shard].is_empty(), Event::Deliver { node: id, shard });
                may(node.can_send_chunk(shard), Event::SendChunk { node: id, shard });
                may(node.has_work(shard), Event::Work { node: id, shard });
            }
            if node.alone.is_some() {
                events.push(Event::WorkAlone { node: id });
            }
            if node.replacement.is_some() {
                events.push(Event::Replace { node: id });
            }
            if node.needs_flush {
                events.push(Event::Flush { node: id });
            }
            if node.awaits_cut() && node.applier.is_idle() {
                events.push(Event::Wake { node: id });
            }
        }
        self.wire_events(&mut events);
        events
    }

    fn wire_events(&self, events: &mut Vec<Event>) {
        for (id, wire) in &self.world.wires.all {
            if wire.stalled_until_ms > self.world.now_ms {
                continue;
            }
            let wire_id = *id;
            match wire.phase {
                Phase::Connecting | Phase::Refused if wire.replica_is_open => {
                    events.push(Event::Connect { wire: wire_id });
                    continue;
                }
                Phase::Connecting | Phase::Refused | Phase::Handshake(..) | Phase::Joined => {}
            }
            if !wire.unsent.is_empty() {
                events.push(Event::Transmit { wire: wire_id });
            }
            let upstream = &self.nodes[wire.replica].upstream;
            let is_full = upstream.as_ref().is_some_and(|upstream| upstream.is_full());
            if wire.replica_is_open && wire.to_replica.has_data_or_eof() && !is_full {
                events.push(Event::ToReplica { wire: wire_id });
            }
            if wire.primary_is_open && wire.to_primary.has_data_or_eof() {
                events.push(Event::ToPrimary { wire: wire_id });
            }
        }
    }

    fn perform(&mut self, event: Event) {
        let world = &mut self.world;
        let touched = match event {
            Event::CloseLog { node, shard } => {
                self.nodes[node].close_log(shard);
                node
            }
            Event::Deliver { node, shard } => {
                let mail = self.nodes[node].mail[shard].pop_front().expect("the event was possible");
                self.nodes[node].on_mail(mail, world);
                node
            }
            Event::SendChunk { node, shard } => {
                self.nodes[node].send_chunk(shard, &mut world.rng);
                node
            }
            Event::Work { node, shard } => {
                self.nodes[node].work(shard, &mut world.rng);
                node
            }
            Event::WorkAlone { node } => {
                self.nodes[node].run_virtual_client();
                node
            }
            Event::Replace { node } => {
                self.nodes[node].replace();
                node
            }
            Event::Flush { node } => {
                self.nodes[node].flush(world);
                node
            }
            Event::Wake { node } => {
                self.nodes[node].on_applied(world);
                node
            }
            Event::Connect { wire } => {
                let node = world.wires.all[&wire].replica;
                self.nodes[node].on_connect_finished(wire, world);
                node
            }
            Event::Transmit { wire } => self.transmit(wire),
            Event::ToReplica { wire } => self.deliver_to_replica(wire),
            Event::ToPrimary { wire } => self.deliver_to_primary(wire),
        };
        self.nodes[touched].check(&self.world.truth);
    }

    // The network

    fn transmit(&mut self, id: u64) -> usize {
        let wire = self.world.wires.all.get_mut(&id).expect("the event was possible");
        let count = 1 + self.world.rng.below(self.setting.piece_bytes.min(wire.unsent.len()));
        let bytes: Vec<u8> = wire.unsent.drain(..count).collect();
        wire.to_replica.push(&bytes);
        let node = wire.primary;
        self.nodes[node].drive_primary(PrimaryEvent::Sent { link: id, bytes: count }, &mut self.world);
        node
    }

    fn deliver_to_replica(&mut self, id: u64) -> usize {
        let wire = self.world.wires.all.get_mut(&id).expect("the event was possible");
        let node = wire.replica;
        if wire.to_replica.bytes.is_empty() {
            self.nodes[node].upstream_ended(id, &mut self.world);
            self.world.wires.close_by_replica(id);
            return node;
        }
        let count = 1 + self.world.rng.below(self.setting.piece_bytes.min(wire.to_replica.bytes.len()));
        let mut bytes: Vec<u8> = wire.to_replica.bytes.drain(..count).collect();
        if matches!(self.faults, Faults::Random) && self.setting.fault_every > 0 && !self.heals {
            self.nodes[node].damage_frames(&mut bytes, &mut self.world);
        }
        self.nodes[node].on_upstream_bytes(&bytes, &mut self.world);
        node
    }

    fn deliver_to_primary(&mut self, id: u64) -> usize {
        let wire = self.world.wires.all.get_mut(&id).expect("the event was possible");
        let node = wire.primary;
        let is_joined = matches!(wire.phase, Phase::Joined);
        if wire.to_primary.bytes.is_empty() {
            self.world.wires.close_by_primary(id);
            if is_joined {
                self.nodes[node].drive_primary(PrimaryEvent::Closed { link: id }, &mut self.world);
            }
            return node;
        }
        let count = 1 + self.world.rng.below(self.setting.piece_bytes.min(wire.to_primary.bytes.len()));
        let bytes: Vec<u8> = wire.to_primary.bytes.drain(..count).collect();
        if is_joined {
            self.nodes[node].drive_primary(PrimaryEvent::Received { link: id, bytes: &bytes }, &mut self.world);
        } else {
            self.nodes[node].on_handshake_bytes(id, &bytes, &mut self.world);
        }
        node
    }

    // Faults

    fn inject_faults(&mut self) {
        match self.faults {
            _ if self.heals => {}
            Faults::Random if self.setting.fault_every > 0 && self.world.rng.below(self.setting.fault_every) == 0 => {
                let fault = FAULTS[self.world.rng.below(FAULTS.len())];
                self.inject_fault_on_random_node(fault);
            }
            Faults::One { step, fault } if step == self.steps => self.inject_fault_on_random_node(fault),
            Faults::Random
            | Faults::One { .. }
            | Faults::None
            | Faults::InHandOver { .. }
            | Faults::InLoad { .. }
            | Faults::InRepair { .. } => {}
        }
    }

    fn inject_fault_on_random_node(&mut self, fault: Fault) {
        let node = self.world.rng.below(self.nodes.len());
        self.inject_fault(fault, node);
    }

    fn inject_fault(&mut self, fault: Fault, node: usize) {
        match fault {
            Fault::Cut | Fault::Stall => {
                let ids: Vec<u64> = self.world.wires.all.keys().copied().collect();
                if ids.is_empty() {
                    return;
                }
                let id = ids[self.world.rng.below(ids.len())];
                if matches!(fault, Fault::Cut) {
                    self.world.wires.cut(id);
                } else if let Some(wire) = self.world.wires.all.get_mut(&id) {
                    wire.stalled_until_ms = self.world.now_ms + 100 * (1 + self.world.rng.below(100)) as u64;
                }
            }
            Fault::Die => self.die(node, false),
            Fault::Restart => self.die(node, true),
            Fault::Damage => self.nodes[node].fail_load(&mut self.world),
            Fault::HandOver => {
                if let Some(primary) = self.target(node) {
                    self.nodes[primary].hand_over(node, &mut self.world);
                }
            }
            Fault::FailOver => self.fail_over(node),
            Fault::Repoint => {
                let to = self.world.rng.below(self.nodes.len());
                self.repoint(node, to);
            }
        }
    }

    /// Kills a node and restarts it with its configuration, and optionally its files.
    fn die(&mut self, id: usize, keeps_files: bool) {
        let dump = self.nodes[id].dump.take().filter(|_| keeps_files);
        self.world.wires.on_node_died(id);
        let (role, shards) = (self.nodes[id].role, self.nodes[id].shards());
        let target = self.nodes[id].target();
        self.nodes[id] = Node::new(id, shards, &self.world);
        let to = match role {
            Role::Primary | Role::Promoting => None,
            Role::Demoting { to } => Some(to),
            Role::Replica => target,
        };
        match (to, dump) {
            (Some(to), Some(dump)) => self.nodes[id].restore(dump, to, &mut self.world),
            (Some(to), None) => self.nodes[id].demote(to, &mut self.world.truth),
            (None, _) => {}
        }
    }

    fn fail_over(&mut self, id: usize) {
        if self.nodes[id].role != Role::Replica || self.nodes[id].is_handing_over() {
            return;
        }
        self.nodes[id].promote(&mut self.world);
        for other in 0..self.nodes.len() {
            // Leave some nodes following their old primary, as if the reconfiguration had not reached them yet.
            if other != id && (self.heals || self.world.rng.below(4) > 0) {
                self.run_replicaof(other, id);
            }
        }
    }

    fn repoint(&mut self, id: usize, to: usize) {
        let mut above = Some(to);
        for _ in 0..=self.nodes.len() {
            match above {
                Some(node) if node == id => return, // it would follow itself
                Some(node) => above = self.target(node),
                None => break,
            }
        }
        if self.nodes[id].role == Role::Replica {
            self.run_replicaof(id, to);
        }
    }

    fn target(&self, id: usize) -> Option<usize> {
        match self.nodes[id].role {
            Role::Primary | Role::Promoting => None,
            Role::Demoting { to } => Some(to),
            Role::Replica => self.nodes[id].target(),
        }
    }

    /// Runs REPLICAOF on node `id`, so that it follows node `to`.
    fn run_replicaof(&mut self, id: usize, to: usize) {
        let node = &mut self.nodes[id];
        if node.is_handing_over() {
            return;
        }
        (node.expected_data, node.returns_when_demoted) = (None, false);
        match node.role {
            Role::Primary => node.demote(to, &mut self.world.truth),
            Role::Replica => node.follow(to, &mut self.world),
            Role::Demoting { .. } => node.role = Role::Demoting { to },
            // Take a shortcut: a real node would briefly become a primary before it follows `to`.
            Role::Promoting => {
                node.role = Role::Replica;
                node.follow(to, &mut self.world);
            }
        }
        node.allow_empty_primary(&self.world);
    }

    // Healing

    /// Stops all faults, picks one primary, and makes all other nodes follow it.
    fn heal(&mut self) {
        self.heals = true;
        for wire in self.world.wires.all.values_mut() {
            wire.stalled_until_ms = 0;
        }
        let is_settled = |node: &Node| !node.is_handing_over() && !node.returns_when_demoted;
        self.step_until("a hand-over does not end", |it| it.nodes.iter().all(is_settled));
        let is_primary = |node: &&Node| matches!(node.role, Role::Primary | Role::Promoting);
        let primary = self.nodes.iter().find(is_primary).map(|node| node.id);
        let primary = primary.unwrap_or_else(|| {
            // Wait until a node has finished its demotion, so that it can be promoted.
            while !self.nodes.iter().any(|node| node.role == Role::Replica) {
                self.step();
            }
            let replica = self.nodes.iter().find(|node| node.role == Role::Replica).map_or(0, |node| node.id);
            self.nodes[replica].promote(&mut self.world);
            replica
        });
        for id in 0..self.nodes.len() {
            if id != primary && (self.target(id).is_none() || self.root(id) != Some(primary)) {
                self.run_replicaof(id, primary);
            }
        }
    }

    /// Returns the top of node `id`'s replication chain, or `None` if the chain is a cycle.
    fn root(&self, id: usize) -> Option<usize> {
        let mut at = id;
        for _ in 0..self.nodes.len() {
            match self.target(at) {
                Some(above) => at = above,
                None => return Some(at),
            }
        }
        None
    }

    /// Whether all nodes have the primary's data and history.
    fn has_converged(&self) -> bool {
        let Some(primary) = self.nodes.iter().find(|node| node.role == Role::Primary) else { return false };
        let history = primary.machine.stream().history();
        self.nodes.iter().all(|node| {
            let upstream = node.upstream.as_ref();
            node.id == primary.id
                || (node.role == Role::Replica
                    && upstream.is_some_and(|upstream| upstream.is_up())
                    && node.history.as_deref() == Some(history.id())
                    && node.applier.is_idle()
                    && node.all() == primary.all())
        })
    }
}

/// Statistics of one simulated history.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Summary {
    steps: u64,
    /// The number of partial resyncs.
    partial: u64,
    full: u64,
    repairs: u64,
    /// The number of promotions that ended a FAILOVER.
    hand_overs: u64,
    /// Snapshots whose load continued after their connection had ended.
    orphaned_loads: u64,
    /// Frames of the stream that arrived during a full sync and were applied after it.
    held_frames: u64,
    damaged_frames: u64,
    /// Snapshots of an empty primary that were refused.
    refusals: u64,
    /// Whether the link of an interrupted operation was up when the fault struck.
    was_linked_at_fault: bool,
}

/// Prints the seed when a history fails.
struct Seed(u64, Faults);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("repeat with BASALT_TEST_SEED={} (faults: {:?})", self.0, self.1);
        }
    }
}

fn simulate(seed: u64, faults: Faults) -> Summary {
    let _printed_on_failure = Seed(seed, faults);
    Simulation::new(seed, faults).run()
}

#[test]
fn random_histories_keep_the_replication_invariants() {
    let mut counts = [0; 7];
    for seed in seeds(number_from_env("BASALT_SIM_HISTORIES").unwrap_or(150)) {
        let summary = simulate(seed, Faults::Random);
        let more = [
            summary.partial,
            summary.full,
            summary.repairs,
            summary.hand_overs,
            summary.refusals,
            summary.held_frames,
            summary.damaged_frames,
        ];
        counts.iter_mut().zip(more).for_each(|(count, more)| *count += more);
    }
    if number_from_env("BASALT_TEST_SEED").is_none() {
        assert!(!counts.contains(&0), "every kind of event occurs: {counts:?}");
    }
}

/// Repeats a simulation run once for each of its steps, with a fault injected at that step.
#[test]
fn a_fault_may_strike_at_every_step() {
    let histories = number_from_env("BASALT_SIM_HISTORIES").unwrap_or(300);
    let mut run = 0;
    for seed in seeds(u64::MAX) {
        let steps = simulate(seed, Faults::None).steps;
        for step in 1..=steps {
            let fault = FAULTS[(seed + step) as usize % FAULTS.len()];
            simulate(seed, Faults::One { step, fault });
            run += 1;
            if run >= histories {
                return;
            }
        }
    }
}

/// Runs the operation once for each fault at each step, on the primary and on the replica. It covers at least `steps`
/// steps, and continues until the link is up. Further seeds follow until one has reached that end, and `is_wanted`.
fn interrupt_at_every_step(steps: u64, faults: fn(u64, Fault, usize) -> Faults, is_wanted: fn(&Summary) -> bool) {
    const SPARE_SEEDS: u64 = 20;
    let min_seeds = number_from_env("BASALT_SIM_HISTORIES").map_or(1, |histories| histories.div_ceil(1000));
    let (mut runs, mut wanted) = (0, 0);
    for seed in seeds(min_seeds + SPARE_SEEDS) {
        let late = faults(MAX_INTERRUPTED_STEPS, Fault::Cut, 0);
        if matches!(late, Faults::InRepair { .. }) && simulate(seed, late).repairs == 0 {
            continue; // a full sync has followed instead
        }
        let mut summaries = Vec::new();
        for after in 0..MAX_INTERRUPTED_STEPS {
            let on_replica = [Fault::Cut, Fault::Die, Fault::Restart, Fault::Damage, Fault::FailOver, Fault::Repoint];
            let cases = on_replica.map(|fault| (fault, 1)).into_iter().chain([(Fault::Die, 0)]);
            summaries.extend(cases.map(|(fault, victim)| simulate(seed, faults(after, fault, victim))));
            if after >= steps && summaries.last().is_some_and(|summary| summary.was_linked_at_fault) {
                wanted += summaries.iter().filter(|summary| is_wanted(summary)).count();
                break;
            }
        }
        runs += summaries.len();
        if wanted > 0 && seed + 1 >= min_seeds {
            break;
        }
    }
    println!("{runs} runs, {wanted} of them with the wanted event");
    assert!(wanted > 0 || number_from_env("BASALT_TEST_SEED").is_some(), "no run has the wanted event");
}

#[test]
fn a_hand_over_may_be_interrupted_at_every_step() {
    let faults = |after, fault, victim| Faults::InHandOver { after, fault, victim };
    interrupt_at_every_step(120, faults, |summary| summary.hand_overs > 0);
}

#[test]
fn a_load_may_be_interrupted_at_every_step() {
    let faults = |after, fault, victim| Faults::InLoad { after, fault, victim };
    interrupt_at_every_step(48, faults, |summary| summary.orphaned_loads > 0);
}
