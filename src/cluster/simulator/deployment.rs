//! Extends the simulated [`World`] with data: continuous client writes, replication, disks and one atomic slot
//! migration.
//!
//! The cluster state machines and migration [`Job`]s are the production code. The rest models their driver: a node's
//! data is a log, with one prefix on disk and one on its replica.
//!
//! Every tick checks that no two nodes accept writes for the same slot.

use std::collections::{BTreeSet, VecDeque};

use super::world::World;
use crate::cluster::migration::{Direction, Input, Job, Phase, Step, Subcommand, Timeouts};
use crate::cluster::{Event, ReplicationState};
use crate::slots::{SlotSet, Topology};

pub(super) const NODE_TIMEOUT_MS: u64 = 4000;
pub(super) const SHARDS: usize = 3;
/// Two hash slots per simulated primary.
const SLOTS: u16 = 6;
/// The hash slot that migrates from the first primary to the second.
const MOVED_SLOT: u16 = 0;

const JOB_TICK_MS: u64 = 100;
const SYNC_INTERVAL_MS: u64 = 1000;
const FULL_SYNC_MS: u64 = 30;
const REMOVAL_MS: u64 = 15;
const SHUTDOWN_TIMEOUT_MS: u64 = 1000;

#[derive(Clone, Copy, PartialEq, Eq)]
struct Entry {
    /// A unique ID. Two logs that share an entry are equal up to that entry.
    id: u64,
    slot: u16,
    change: Change,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Key(u64),
    /// A marker that the slot's keys are being removed or imported. Any later log entry for the same slot cancels the
    /// marker.
    Note,
    /// Removes all keys of the slot.
    Flush,
}

pub(super) struct Write {
    pub slot: u16,
    pub key: u64,
    /// Whether the write has reached its primary's disk and the replica, so that a single crash cannot lose it.
    pub is_confirmed: bool,
}

enum Message {
    Establish,
    Accepted,
    Word(Subcommand),
    Keys(BTreeSet<u64>),
    Closed,
}

/// One side of the migration.
struct MigrationSide {
    job: Job,
    peer: usize,
    /// The migration phase whose step is running, and the time at which that step stops waiting for replicas.
    awaited: Option<(Phase, u64)>,
    ticked_ms: u64,
    is_closed: bool,
}

#[derive(Default)]
struct Node {
    log: Vec<Entry>,
    synced: usize,
    synced_ms: u64,
    /// This node's unconfirmed writes. Each entry holds the log length after the write, and the write's index in
    /// `writes`.
    unconfirmed: VecDeque<(usize, usize)>,
    /// The time at which the current full sync ends. The node has already flushed its data for that sync.
    loads_until_ms: Option<u64>,
    /// Whether the node has restarted without data and has not synced any since.
    is_blank: bool,
    reported: Option<ReplicationState>,
    /// The topology that the node uses to serve clients. `version` holds the state machine's incarnation, revision and
    /// cluster state from when the topology was built.
    topology: Topology,
    version: Option<(u32, u32, bool)>,
    removals: Vec<(u16, u64)>,
    /// On a replica: the length of the log when it began to replicate. `Change::Note` entries before that are ignored.
    notes_from: Option<usize>,
    side: Option<MigrationSide>,
    inbox: VecDeque<(u64, Message)>,
    is_stopping: bool,
    exits_ms: Option<u64>,
}

pub(super) struct Deployment {
    pub world: World,
    pub writes: Vec<Write>,
    nodes: Vec<Node>,
    last_id: u64,
}

impl Deployment {
    /// Host `n` is in shard `n % SHARDS`, and the first hosts are the primaries.
    pub(super) fn new(seed: u64, hosts: usize) -> Deployment {
        let mut world = World::new(seed, NODE_TIMEOUT_MS);
        (world.slots, world.has_migrations, world.holds_bus) = (SLOTS, true, true);
        world.config.cluster_require_full_coverage = false;
        world.populate(hosts, SHARDS);
        let nodes = (0..hosts).map(|_| Node::default()).collect();
        let mut deployment = Deployment { world, writes: Vec::new(), nodes, last_id: 0 };
        (0..10).for_each(|_| deployment.tick(SYNC_INTERVAL_MS / 4));
        deployment
    }

    // Operator actions and faults

    pub(super) fn migrate(&mut self) {
        self.world.send_event(0, Event::Exporting(&moved_slots()));
        self.begin_job(0, 1, Direction::Export);
        self.send(0, Message::Establish);
    }

    /// Sends SIGTERM. The host stays down after it exits.
    pub(super) fn stop(&mut self, host: usize) {
        self.nodes[host].is_stopping = self.is_running(host);
        self.world.send_event(host, Event::Leave);
    }

    /// Simulates a power loss or, without `keeps_data`, the death of a node that saves only `nodes.conf`.
    pub(super) fn crash(&mut self, host: usize, keeps_data: bool) {
        if self.nodes[host].side.is_some() {
            self.send(host, Message::Closed);
        }
        self.world.kill(host);
        let Node { mut log, synced, .. } = std::mem::take(&mut self.nodes[host]);
        log.truncate(if keeps_data { synced } else { 0 });
        self.nodes[host] = Node { synced: log.len(), is_blank: log.is_empty(), log, ..Node::default() };
    }

    pub(super) fn start(&mut self, host: usize) {
        self.nodes[host].inbox.clear();
        self.world.hosts[host].offset = self.nodes[host].log.len() as u64;
        self.world.start(host);
        let with_keys: SlotSet = (0..SLOTS).filter(|slot| !self.keys(host, *slot).is_empty()).collect();
        self.world.send_event(host, Event::Loaded(&with_keys));
    }

    /// Makes a replica flush its data for a full sync.
    pub(super) fn begin_load(&mut self, host: usize, duration_ms: u64) {
        if self.primary_of(host).is_some() {
            let node = &mut self.nodes[host];
            (node.log, node.synced, node.loads_until_ms) = (Vec::new(), 0, Some(self.world.now_ms + duration_ms));
            node.unconfirmed.clear();
            node.notes_from = None;
            self.report(host, false);
        }
    }

    // Inspection

    pub(super) fn is_running(&self, host: usize) -> bool {
        self.world.hosts[host].machine.is_some()
    }

    /// Returns a value that changes with each step of a failover, a shutdown or the migration.
    pub(super) fn progress(&self) -> Vec<impl PartialEq + use<>> {
        let of = |(host, node): (usize, &Node)| {
            let host = &self.world.hosts[host];
            let phase = node.side.as_ref().map(|side| std::mem::discriminant(&side.job.phase()));
            let machine = host.machine.as_ref().map(|it| (it.is_failing_over(), it.election.is_some()));
            (phase, machine, host.are_writes_paused, node.topology.primary, node.topology.owner(MOVED_SLOT))
        };
        self.nodes.iter().enumerate().map(of).collect()
    }

    /// Whether all operations have ended, every slot is served, and the replicas follow their primaries.
    pub(super) fn is_at_rest(&self) -> bool {
        let is_idle = |(host, node): (usize, &Node)| {
            self.world.hosts[host]
                .machine
                .as_ref()
                .is_some_and(|machine| !machine.is_failing_over() && machine.election.is_none())
                && node.side.as_ref().is_none_or(|side| side.job.has_ended())
                && (node.removals.is_empty() && !node.is_stopping)
                && self.primary_of(host).is_none_or(|primary| self.follows(host, primary))
        };
        self.nodes.iter().enumerate().all(is_idle)
            && (0..SLOTS).all(|slot| self.host_accepting_writes(slot).is_some())
            && self.world.hosts.iter().all(|host| self.world.is_known_to_all_nodes(host))
    }

    pub(super) fn has_migrated(&self) -> bool {
        self.host_accepting_writes(MOVED_SLOT).is_some_and(|host| host % SHARDS == 1)
    }

    /// Asserts that each slot's owner has the writes that must survive. Call this once all operations have ended.
    pub(super) fn check_keys(&self, must_survive: impl Fn(&Write) -> bool) {
        for slot in 0..SLOTS {
            let keys = self.keys(self.host_accepting_writes(slot).expect("an owner"), slot);
            let wanted = self.writes.iter().filter(|write| write.slot == slot && must_survive(write));
            assert_eq!(wanted.filter(|write| !keys.contains(&write.key)).count(), 0, "writes to slot {slot} are lost");
        }
    }

    /// Asserts that no primary has keys of another primary's slots. Call this once all operations have ended.
    pub(super) fn check_no_leftovers(&self) {
        for host in (0..self.nodes.len()).filter(|host| self.primary_of(*host).is_none()) {
            for slot in (0..SLOTS).filter(|slot| self.host_accepting_writes(*slot) != Some(host)) {
                assert!(self.keys(host, slot).is_empty(), "host {host} keeps keys of slot {slot}");
            }
        }
    }

    // Time

    pub(super) fn tick(&mut self, duration_ms: u64) {
        self.world.run(duration_ms);
        for host in 0..self.nodes.len() {
            if self.is_awake(host) {
                self.follow_topology(host);
                self.drive_job(host);
                // Start key removals before a waiting failover pauses writes. The production driver uses the same
                // order.
                self.remove_keys(host);
                self.drain(host);
                self.replicate(host);
                self.confirm(host);
                self.exit_if_due(host);
            }
        }
        for slot in 0..SLOTS {
            let Some(host) = self.host_accepting_writes(slot) else { continue };
            let key = self.last_id;
            self.append(host, slot, Change::Key(key));
            let node = &mut self.nodes[host];
            node.unconfirmed.push_back((node.log.len(), self.writes.len()));
            self.writes.push(Write { slot, key, is_confirmed: false });
        }
    }

    fn is_awake(&self, host: usize) -> bool {
        self.is_running(host) && !self.world.hosts[host].is_stalled
    }

    fn is_paused(&self, host: usize) -> bool {
        let node = &self.nodes[host];
        self.world.hosts[host].are_writes_paused
            || node.exits_ms.is_some()
            || node.side.as_ref().is_some_and(|side| side.job.pauses_writes())
    }

    fn host_accepting_writes(&self, slot: u16) -> Option<usize> {
        let mut writers = (0..self.nodes.len()).filter(|host| {
            let topology = &self.nodes[*host].topology;
            topology.owner(slot) == Some(Topology::MYSELF)
                && !topology.is_down
                && self.is_awake(*host)
                && !self.is_paused(*host)
        });
        let (first, second) = (writers.next(), writers.next());
        assert_eq!(second, None, "host {first:?} and another take writes to slot {slot} {}", self.world.tables());
        first
    }

    fn follow_topology(&mut self, host: usize) {
        let (machine, node) = (self.world.machine(host), &mut self.nodes[host]);
        let version = Some((machine.incarnation, machine.revision, machine.state.is_ok));
        let is_claiming = node.side.as_ref().is_some_and(|side| side.job.phase() == Phase::Claiming);
        if version == node.version || (is_claiming && self.world.hosts[host].is_saving) {
            return;
        }
        (node.topology, node.version) = (machine.topology(), version);
        if let Some(side) = &mut node.side {
            side.job.handle(Input::Topology(&node.topology), self.world.now_ms);
        }
    }

    fn exit_if_due(&mut self, host: usize) {
        if !self.nodes[host].is_stopping || !self.world.hosts[host].may_leave {
            return;
        }
        let exits_ms = *self.nodes[host].exits_ms.get_or_insert(self.world.now_ms + SHUTDOWN_TIMEOUT_MS);
        if self.replicas_have(host, self.nodes[host].log.len()) || exits_ms <= self.world.now_ms {
            self.nodes[host].synced = self.nodes[host].log.len();
            self.crash(host, true);
        }
    }

    // Data

    fn keys(&self, host: usize, slot: u16) -> BTreeSet<u64> {
        let changes = self.nodes[host].log.iter().rev().filter(|entry| entry.slot == slot).map(|entry| entry.change);
        let current = changes.take_while(|change| *change != Change::Flush);
        current.filter_map(|change| if let Change::Key(key) = change { Some(key) } else { None }).collect()
    }

    fn append(&mut self, host: usize, slot: u16, change: Change) {
        self.nodes[host].log.push(Entry { id: self.last_id, slot, change });
        self.last_id += 1;
        self.world.hosts[host].offset = self.nodes[host].log.len() as u64;
    }

    /// Advances key removals. They are suspended while writes are paused, and dropped when the node becomes a replica.
    fn remove_keys(&mut self, host: usize) {
        let (now_ms, dropped) = (self.world.now_ms, std::mem::take(&mut self.world.hosts[host].dropped));
        let mut removals = std::mem::take(&mut self.nodes[host].removals);
        removals.extend(dropped.iter().flat_map(SlotSet::iter).map(|slot| (slot, now_ms + REMOVAL_MS)));
        if self.primary_of(host).is_some() {
            let node = &mut self.nodes[host];
            node.notes_from.get_or_insert(node.log.len());
            return;
        }
        if let Some(from) = self.nodes[host].notes_from.take() {
            let is_foreign = |slot: &u16| self.nodes[host].topology.owner(*slot) != Some(Topology::MYSELF);
            let inherited = (0..SLOTS).filter(is_foreign).filter(|slot| self.has_open_note(host, *slot, from));
            removals.extend(inherited.map(|slot| (slot, now_ms + REMOVAL_MS)));
        }
        let is_paused = self.is_paused(host);
        for (slot, due_ms) in removals {
            let has_returned = self.nodes[host].topology.owner(slot) == Some(Topology::MYSELF);
            if !is_paused && (due_ms <= now_ms || has_returned) {
                self.append(host, slot, Change::Flush);
            } else {
                if !self.world.hosts[host].are_writes_paused && !self.has_open_note(host, slot, 0) {
                    self.append(host, slot, Change::Note);
                }
                self.nodes[host].removals.push((slot, due_ms));
            }
        }
    }

    /// Returns whether the slot's last log entry at or after index `from` is a [`Change::Note`], which marks an
    /// unfinished removal or import.
    fn has_open_note(&self, host: usize, slot: u16, from: usize) -> bool {
        let last = self.nodes[host].log[from..].iter().rfind(|entry| entry.slot == slot);
        last.is_some_and(|entry| entry.change == Change::Note)
    }

    // Replication

    fn primary_of(&self, host: usize) -> Option<usize> {
        let machine = self.world.hosts[host].machine.as_ref()?;
        let ip = &machine.table[machine.myself().primary()?].address.ip;
        // Hosts keep their addresses, which end in their number plus one.
        Some(ip.rsplit_once('.')?.1.parse::<usize>().ok()? - 1)
    }

    /// Whether the replica's log is a prefix of the primary's.
    fn follows(&self, host: usize, primary: usize) -> bool {
        let node = &self.nodes[host];
        node.loads_until_ms.is_none()
            && node.log.last().is_none_or(|last| self.nodes[primary].log.get(node.log.len() - 1) == Some(last))
    }

    /// Returns whether all online replicas of `primary` have at least `length` log entries.
    fn replicas_have(&self, primary: usize, length: usize) -> bool {
        let online = (0..self.nodes.len()).filter(|host| self.primary_of(*host) == Some(primary));
        online.filter(|host| self.follows(*host, primary)).all(|host| self.nodes[host].log.len() >= length)
    }

    fn replicate(&mut self, host: usize) {
        let Some(primary) = self.primary_of(host).filter(|primary| self.is_awake(*primary)) else {
            return self.report(host, false);
        };
        let is_loaded = self.nodes[host].loads_until_ms.map(|until_ms| until_ms <= self.world.now_ms);
        let copies = match is_loaded {
            Some(is_loaded) => is_loaded,
            // The replica lags by a random number of ticks.
            None if self.follows(host, primary) => self.world.rng.below(2) == 0,
            None if self.nodes[primary].is_blank && !self.world.hosts[host].has_chosen_primary => {
                return self.report(host, true);
            }
            None => return self.begin_load(host, FULL_SYNC_MS),
        };
        if copies {
            let rest = self.nodes[primary].log[self.nodes[host].log.len()..].to_vec();
            let node = &mut self.nodes[host];
            node.log.extend(rest);
            node.loads_until_ms = None;
            node.is_blank &= node.log.is_empty();
            self.world.hosts[host].has_chosen_primary = false;
        }
        self.report(host, false);
    }

    fn report(&mut self, host: usize, is_primary_empty: bool) {
        let is_streaming = |primary| self.is_running(primary) && self.follows(host, primary);
        let is_link_down = !self.primary_of(host).is_some_and(is_streaming);
        let node = &mut self.nodes[host];
        let offset = node.log.len() as u64;
        let is_loading = node.loads_until_ms.is_some();
        let synced_offset = Some(node.synced as u64);
        let state = ReplicationState {
            offset,
            primary_heard_ms: Some(0),
            synced_offset,
            is_loading,
            is_link_down,
            is_primary_empty,
        };
        self.world.hosts[host].offset = offset;
        if node.reported.replace(state) != Some(state) {
            self.world.send_event(host, Event::Replication(state));
        }
    }

    fn confirm(&mut self, host: usize) {
        let is_due = self.nodes[host].synced_ms + SYNC_INTERVAL_MS <= self.world.now_ms;
        if is_due || self.world.machine(host).awaits_disk() {
            (self.nodes[host].synced, self.nodes[host].synced_ms) = (self.nodes[host].log.len(), self.world.now_ms);
        }
        let copy = Some((host + SHARDS) % (2 * SHARDS)).filter(|other| *other < self.nodes.len());
        let copied =
            copy.map_or(usize::MAX, |other| usize::from(self.follows(other, host)) * self.nodes[other].log.len());
        let node = &mut self.nodes[host];
        while let Some(&(length, index)) = node.unconfirmed.front()
            && length <= node.synced.min(copied)
        {
            node.unconfirmed.pop_front();
            self.writes[index].is_confirmed = true;
        }
    }

    // The migration

    fn begin_job(&mut self, host: usize, peer: usize, direction: Direction) {
        let ids = [0, 1].map(|host| self.world.ids[host].to_string());
        let (timeouts, now_ms) = (Timeouts::of(&self.world.config), self.world.now_ms);
        let mut job = Job::new(direction, "job".into(), moved_slots(), [&ids[0], &ids[1]], timeouts, now_ms);
        job.handle(Input::Topology(&self.nodes[host].topology), now_ms);
        self.nodes[host].side = Some(MigrationSide { job, peer, awaited: None, ticked_ms: now_ms, is_closed: false });
    }

    fn side(&mut self, host: usize) -> &mut MigrationSide {
        self.nodes[host].side.as_mut().expect("a job")
    }

    fn handle(&mut self, host: usize, input: Input<'_>) {
        if let Some(side) = &mut self.nodes[host].side {
            side.job.handle(input, self.world.now_ms);
        }
    }

    fn send(&mut self, from: usize, message: Message) {
        let (to, arrives_ms) = (self.side(from).peer, self.world.now_ms + 1);
        if self.is_running(to) {
            self.nodes[to].inbox.push_back((arrives_ms, message));
        } else {
            self.nodes[from].inbox.push_back((arrives_ms, Message::Closed));
        }
    }

    fn drive_job(&mut self, host: usize) {
        let machine = self.world.hosts[host].machine.as_mut().expect("the host runs");
        let (interruptions, is_failing_over) = (machine.take_interruptions(), machine.is_failing_over());
        interruptions.for_each(|interruption| self.handle(host, Input::Interrupted(&interruption)));
        if is_failing_over || self.nodes[host].is_stopping {
            self.handle(host, Input::SteppingDown);
        }
        // Handle one message per tick, so that a fault can be injected between any two messages.
        if self.nodes[host].inbox.front().is_some_and(|(arrives_ms, _)| *arrives_ms <= self.world.now_ms)
            && let Some((_, message)) = self.nodes[host].inbox.pop_front()
        {
            self.receive(host, message);
        } else if self.nodes[host].side.is_some() {
            self.finish_work(host);
        }
        if self.nodes[host].side.is_none() {
            return;
        }
        let (now_ms, cluster_is_down) = (self.world.now_ms, self.nodes[host].topology.is_down);
        if self.side(host).ticked_ms + JOB_TICK_MS <= now_ms {
            self.side(host).ticked_ms = now_ms;
            self.handle(host, Input::Tick { cluster_is_down });
        }
        while let Some(step) = self.side(host).job.steps.pop_front() {
            self.take_step(host, step);
        }
        if !self.side(host).job.needs_link() && !std::mem::replace(&mut self.side(host).is_closed, true) {
            self.send(host, Message::Closed);
        }
    }

    fn receive(&mut self, host: usize, message: Message) {
        match message {
            Message::Establish => {
                self.begin_job(host, 0, Direction::Import);
                self.handle(host, Input::Established);
            }
            _ if self.nodes[host].side.as_ref().is_none_or(|side| !side.job.needs_link()) => {}
            Message::Accepted => self.handle(host, Input::Established),
            Message::Word(word) => self.handle(host, Input::Received(Some(word))),
            Message::Keys(keys) => {
                let present = self.keys(host, MOVED_SLOT);
                keys.difference(&present).for_each(|key| self.append(host, MOVED_SLOT, Change::Key(*key)));
                self.append(host, MOVED_SLOT, Change::Note);
            }
            Message::Closed => self.handle(host, Input::LinkLost),
        }
    }

    fn take_step(&mut self, host: usize, step: Step) {
        let (phase, now_ms) = (self.side(host).job.phase(), self.world.now_ms);
        match step {
            Step::Send(word) => return self.send(host, Message::Word(word)),
            Step::Accept => return self.send(host, Message::Accepted),
            Step::Claim => self.world.send_event(host, Event::ClaimSlots(&moved_slots())),
            Step::Purge | Step::Replicate { .. } => {}
        }
        let patience_ms = if let Step::Replicate { timeout_ms } = step { timeout_ms } else { None };
        self.side(host).awaited = Some((phase, patience_ms.map_or(u64::MAX, |patience_ms| now_ms + patience_ms)));
    }

    /// Reports [`Input::Done`] when the work of the job's phase is done.
    fn finish_work(&mut self, host: usize) {
        let phase = self.side(host).job.phase();
        let until_ms = self.side(host).awaited.filter(|(of, _)| *of == phase).map(|(_, until_ms)| until_ms);
        match (phase, until_ms) {
            (Phase::Snapshotting | Phase::Pausing, _) => self.send(host, Message::Keys(self.keys(host, MOVED_SLOT))),
            (Phase::WaitingToPause, _) => {}
            (Phase::Preparing | Phase::CleaningUp(_), Some(_)) if self.primary_of(host).is_some() => {}
            (Phase::Preparing | Phase::CleaningUp(_), Some(_)) if !self.is_paused(host) => {
                if self.nodes[host].topology.owner(MOVED_SLOT) != Some(Topology::MYSELF) {
                    self.append(host, MOVED_SLOT, Change::Flush);
                }
            }
            (Phase::ReplicatingSnapshot | Phase::ReplicatingRest, Some(until_ms)) => {
                let length =
                    self.nodes[host].log.iter().rposition(|entry| entry.slot == MOVED_SLOT).map_or(0, |at| at + 1);
                self.nodes[host].synced = self.nodes[host].log.len();
                if !self.replicas_have(host, length) && self.world.now_ms < until_ms {
                    return;
                }
            }
            (Phase::Claiming | Phase::Reclaiming, Some(_)) if !self.world.hosts[host].is_saving => {}
            _ => return,
        }
        self.handle(host, Input::Done);
    }

    fn drain(&mut self, host: usize) {
        let Some(drain) = self.world.machine(host).wanted_drain() else { return };
        if self.nodes[host].side.as_ref().is_none_or(|side| !side.job.delays_failover(drain)) {
            self.world.send_event(host, Event::Drained);
        }
    }
}

fn moved_slots() -> SlotSet {
    [MOVED_SLOT].into_iter().collect()
}
