//! A simulated node: simulated shards around the real primary and replica state machines.
//!
//! A shard's actions take effect at once, but its messages to the control executor wait in a mailbox, out of step with
//! the other shards. The glue code here mirrors that of the control executor.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::Summary;
use super::hand_over::HOST;
use super::oracle::{Effect, Key, Recorder, State, Truth, UNKNOWN_COMMAND, Writes, commands};
use super::repairs::{Flaw, names_in};
use super::restarts::Dump;
use super::upstream::Upstream;
use super::wire::{Phase, Wires};
use crate::commands::lookup::Commands;
use crate::control::replication::primary::{Action, Event, LinkId, Primary, ReplicaHandshake, Settings};
use crate::control::replication::replica::apply::Applier;
use crate::control::replication::replica::guard::Guard;
use crate::control::replication::replica::position_state::PositionState;
use crate::control::replication::replica::stream::Stream;
use crate::journal::log::{Log, LogBatch, Sequencer};
use crate::journal::stream::CutAt;
use crate::keyspace::{Rng, StrRef};
use crate::rdb::frame::{BatchMetadata, FrameEncoder};
use crate::rdb::{Access, Compression, write_record};
use crate::shard::Stretch;
use crate::shard::loading::Parcel;
use crate::slots::SlotMap;
use crate::snapshot::{Chunk, SnapshotFormat, SnapshotHeader};

/// A shard's snapshot credit: the bytes that it may send before they are confirmed.
const CREDIT_BYTES: i64 = 500;

/// State shared by all nodes.
pub(super) struct World {
    pub rng: Rng,
    pub now_ms: u64,
    pub truth: Truth,
    pub wires: Wires,
    pub settings: Settings,
    pub timeout_ms: u64,
    pub frames: bool,
    /// A deliberate fault in repairs, which the checks must notice.
    pub flaw: Option<Flaw>,
    /// Whether replicas offer frames for the whole connection.
    pub framed: bool,
    pub sync_buffer_limit: Option<u64>,
    /// Whether a snapshot is loaded beside the old data and swapped in at the end. Otherwise the old data is dropped
    /// first.
    pub swaps: bool,
    /// Clients occasionally use a command that replicas do not know.
    pub has_unknown: bool,
    pub commands: Arc<Commands>,
    /// Which nodes accept connections.
    pub up: Vec<bool>,
    /// Sentinels or a cluster watch the nodes.
    pub is_watched: bool,
    /// Each node's data at the time it last asked another node to take over.
    pub handed_over: BTreeMap<usize, State>,
    pub summary: Summary,
}

/// A message from a shard to the control executor.
pub(super) enum Mail {
    Log(Box<LogBatch>),
    Cut {
        snapshot: u64,
        at: CutAt,
    },
    Chunk(Box<Chunk>),
    SnapshotOver {
        snapshot: u64,
    },
    LogIsOff,
    Demoted {
        number: u64,
    },
    WritesPaused {
        number: u64,
    },
    StretchApplied,
    AppliedAlone,
    /// The snapshot of full sync number `attempt` has been installed.
    Replaced {
        attempt: u64,
    },
    /// A shard has loaded `bytes` bytes of snapshot records for full sync number `attempt`.
    ParcelLoaded {
        attempt: u64,
        bytes: usize,
    },
    SpoolWritten {
        spool: u64,
        bytes: usize,
    },
    SpoolRead {
        spool: u64,
        link: LinkId,
        bytes: Bytes,
    },
}

/// A message from the control executor to a shard.
pub(super) enum Work {
    Stretch(Arc<Stretch>),
    Parcel { attempt: u64, parcel: Parcel },
}

/// The part of a snapshot that the shards have not sent yet.
struct Source {
    id: u64,
    format: SnapshotFormat,
    shards: Vec<Part>,
}

struct Part {
    left: VecDeque<(Key, Bytes)>,
    credit: i64,
    is_over: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Primary,
    /// Waiting until its own writes are all in its replication stream, before it becomes a replica of node `to`.
    Demoting {
        to: usize,
    },
    Replica,
    /// Waiting for dispatched commands to be applied before it becomes a primary.
    Promoting,
}

pub(super) struct Node {
    pub id: usize,
    pub is_up: bool,
    pub role: Role,
    pub machine: Primary,
    pub needs_flush: bool,
    logs: Vec<Log>,
    sequencer: Sequencer,
    pub data: Vec<State>,
    writes: Writes,
    recorder: Option<Recorder>,
    pub mail: Vec<VecDeque<Mail>>,
    source: Option<Source>,
    spools: BTreeMap<u64, Vec<u8>>,
    // During a FAILOVER
    pub is_paused: bool,
    pub asks_for_takeover: bool,
    pub returns_when_demoted: bool,
    /// The data that the node must hold when it is promoted.
    pub expected_data: Option<State>,
    // As a replica
    pub guard: Guard,
    /// REPLICAOF has named the primary, and the node has not been in sync since.
    pub is_ordered: bool,
    pub dump: Option<Dump>,
    pub upstream: Option<Upstream>,
    pub applier: Applier,
    /// The parser for the primary's stream.
    pub stream: Stream,
    pub history: Option<String>,
    pub standing: PositionState,
    /// The node to follow once the snapshot that is being loaded is installed.
    pub next_target: Option<usize>,
    /// The number of a full sync and the data that it has loaded, until that data is installed.
    pub replacement: Option<(u64, Vec<State>)>,
    pub inbox: Vec<VecDeque<Work>>,
    pub alone: Option<Vec<u8>>,
    /// A requested snapshot that waits until the shards have applied all dispatched commands from the primary.
    wants_cut: Option<(u64, SnapshotFormat)>,
    pub last_ack: Option<(String, u64)>,
}

impl Node {
    pub(super) fn new(id: usize, shards: usize, world: &World) -> Node {
        let settings = world.settings.clone();
        let mut writes = Writes::default();
        writes.restart(0, State::new());
        Node {
            id,
            is_up: true,
            role: Role::Primary,
            machine: Primary::new(crate::base::random::random_hex(), settings, world.now_ms),
            needs_flush: false,
            logs: (0..shards).map(|_| Log::default()).collect(),
            sequencer: Sequencer::default(),
            data: vec![State::new(); shards],
            writes,
            recorder: None,
            mail: (0..shards).map(|_| VecDeque::new()).collect(),
            source: None,
            spools: BTreeMap::new(),
            is_paused: false,
            asks_for_takeover: false,
            returns_when_demoted: false,
            expected_data: None,
            guard: Guard::default(),
            is_ordered: false,
            dump: None,
            upstream: None,
            applier: Applier::new(Arc::clone(&world.commands), SlotMap::even(shards)),
            stream: Stream::new(0, 0),
            history: None,
            standing: PositionState::default(),
            next_target: None,
            replacement: None,
            inbox: (0..shards).map(|_| VecDeque::new()).collect(),
            alone: None,
            wants_cut: None,
            last_ack: None,
        }
    }

    pub(super) fn shards(&self) -> usize {
        self.data.len()
    }

    pub(super) fn shard_of(&self, key: &[u8]) -> usize {
        SlotMap::even(self.shards()).shard_of_key(key)
    }

    /// Returns the data of all shards.
    pub(super) fn all(&self) -> State {
        self.data.iter().flatten().map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    fn apply(&mut self, effect: Effect) {
        match &effect {
            Effect::Set(key, _) | Effect::Delete(key) => {
                let shard = self.shard_of(&key.1);
                effect.apply(&mut self.data[shard]);
            }
            Effect::Flush(db) => self.data.iter_mut().for_each(|state| Effect::Flush(*db).apply(state)),
        }
    }

    // Shards of a primary

    /// Performs a random client write within one tick of one shard.
    pub(super) fn write(&mut self, world: &mut World, value_bytes: usize, number: u64) {
        let rng = &mut world.rng;
        let mut value = || {
            let mut value = format!("{number}:").into_bytes();
            value.resize(value.len() + rng.below(value_bytes + 1), b'v');
            value
        };
        let values = [value(), value(), value()];
        let mut key = || format!("k{}", rng.below(9)).into_bytes();
        let keys = [key(), key(), key()];
        let dbs = [rng.below(3) as u16, rng.below(3) as u16];
        let shard = self.shard_of(&keys[0]);
        if world.has_unknown && rng.below(20) == 0 {
            let set: (u16, &[&[u8]]) = (dbs[0], &[b"SET", &keys[0], &values[0]]);
            let unknown: (u16, &[&[u8]]) = (dbs[0], &[UNKNOWN_COMMAND, &keys[0]]);
            return if rng.below(2) == 0 { self.log(shard, &[unknown]) } else { self.log(shard, &[set, unknown]) };
        }
        match rng.below(20) {
            0..=9 => self.log(shard, &[(dbs[0], &[b"SET", &keys[0], &values[0]])]),
            10..=12 => self.log(shard, &[(dbs[0], &[b"DEL", &keys[0]])]),
            // A MULTI block on one shard, whose two commands may use different databases.
            13..=15 => {
                self.log(shard, &[(dbs[0], &[b"SET", &keys[0], &values[0]]), (dbs[1], &[b"SET", &keys[0], &values[1]])])
            }
            // A cross-shard write is logged by one shard, after all shards have closed their batches.
            16..=18 => {
                self.close_logs();
                let all = [&b"MSET"[..], &keys[0], &values[0], &keys[1], &values[1], &keys[2], &values[2]];
                self.log(rng.below(self.shards()), &[(dbs[0], &all)]);
                self.close_logs();
            }
            _ => {
                self.close_logs();
                self.log(rng.below(self.shards()), &[(dbs[0], &[b"FLUSHDB"])]);
                self.close_logs();
            }
        }
    }

    fn log(&mut self, shard: usize, commands: &[(u16, &[&[u8]])]) {
        for (db, words) in commands {
            let words: crate::resp::OwnedArgs = words.iter().collect();
            Effect::all(*db, &words.args()).into_iter().for_each(|effect| self.apply(effect));
        }
        if self.logs[shard].is_on() {
            self.logs[shard].enter(commands.len(), |batch| {
                commands.iter().for_each(|(db, words)| batch.words((*db).into(), words));
            });
        }
    }

    pub(super) fn has_open_log(&self, shard: usize) -> bool {
        self.logs[shard].is_waiting()
    }

    /// Ends a shard's tick.
    pub(super) fn close_log(&mut self, shard: usize) {
        if let Some(batch) = self.logs[shard].close(&self.sequencer) {
            self.writes.record_batch(&batch);
            self.mail[shard].push_back(Mail::Log(batch));
        }
    }

    /// Closes the open journal batch of every shard, and returns the number of the next batch.
    pub(super) fn close_logs(&mut self) -> u64 {
        (0..self.shards()).for_each(|shard| self.close_log(shard));
        self.sequencer.next()
    }

    /// Turns the shards' write logs on or off at one moment. Writes made while the logs are off appear in no batch.
    fn turn_logs(&mut self, on: bool, truth: &mut Truth) -> u64 {
        let (number, was_on) = (self.close_logs(), self.logs[0].is_on());
        self.logs.iter_mut().for_each(|log| log.set_enabled(on));
        if on && !was_on {
            self.writes.restart(number, self.all());
            if let Some(recorder) = &mut self.recorder {
                recorder.on_log_restarted(number, &self.writes, truth);
            }
        } else if on {
            assert_eq!(*self.writes.state(), self.all(), "the batches account for all the data");
        }
        number
    }

    // Snapshots

    fn start_snapshot(&mut self, snapshot: u64, format: SnapshotFormat, world: &mut World) {
        let number = match self.role {
            Role::Primary => self.turn_logs(true, &mut world.truth),
            // Writes have already stopped.
            Role::Demoting { .. } => self.sequencer.next(),
            Role::Replica | Role::Promoting => {
                self.wants_cut = Some((snapshot, format));
                return;
            }
        };
        self.freeze(snapshot, format);
        self.mail[0].push_back(Mail::Cut { snapshot, at: CutAt::Number(number) });
    }

    fn freeze(&mut self, id: u64, format: SnapshotFormat) {
        let part = |state: &State| Part {
            left: state.iter().map(|(key, value)| (key.clone(), value.clone())).collect(),
            credit: CREDIT_BYTES,
            is_over: false,
        };
        self.source = Some(Source { id, format, shards: self.data.iter().map(part).collect() });
    }

    /// Reduces a snapshot to the named keys, and a few others as if they had changed since the cut.
    fn select_keys(&mut self, id: u64, blocks: &[u8], world: &mut World) {
        let Some(source) = self.source.as_mut().filter(|source| source.id == id) else { return };
        let names = names_in(blocks);
        source.format = SnapshotFormat::Frames;
        for part in &mut source.shards {
            part.left.retain(|(key, _)| names.contains(&key.1) || world.rng.below(10) == 0);
        }
    }

    /// Whether this replica is waiting to start a snapshot. It applies no new commands meanwhile.
    pub(super) fn awaits_cut(&self) -> bool {
        self.wants_cut.is_some()
    }

    /// Starts a replica's pending snapshot if all dispatched commands have been applied.
    pub(super) fn try_cut(&mut self, world: &mut World) {
        if self.applier.is_idle()
            && !self.standing.is_being_replaced()
            && let Some((snapshot, format)) = self.wants_cut.take()
        {
            self.freeze(snapshot, format);
            let at = CutAt::Offset { offset: self.applier.applied_offset(), db: self.stream.database().into() };
            self.cut(snapshot, at, world);
        }
    }

    fn cut(&mut self, snapshot: u64, at: CutAt, world: &mut World) {
        let header = SnapshotHeader {
            libraries: Vec::new(),
            may_have_local_writes: false,
            unix_s: 1,
            used_memory: 1,
            databases: 16,
            shards: self.shards() as u32,
            sizes: vec![(
                self.source.iter().flat_map(|source| &source.shards).map(|part| part.left.len() as u64).sum(),
                0,
            )],
        };
        self.drive_primary(Event::Cut { snapshot, at, header }, world);
    }

    fn abort_snapshot(&mut self, snapshot: u64) {
        self.source = None;
        self.wants_cut = None;
        self.mail[0].push_back(Mail::SnapshotOver { snapshot });
    }

    /// Whether a shard has snapshot data left, and flow control allows it to send more.
    pub(super) fn can_send_chunk(&self, shard: usize) -> bool {
        self.source.as_ref().is_some_and(|source| {
            let part = &source.shards[shard];
            !part.is_over && part.credit > 0 && source.format != SnapshotFormat::Selection
        })
    }

    pub(super) fn send_chunk(&mut self, shard: usize, rng: &mut Rng) {
        let Some(source) = &mut self.source else { return };
        let part = &mut source.shards[shard];
        let (mut run, mut records, db) = (Vec::new(), 0, part.left.front().map_or(0, |(key, _)| key.0));
        for _ in 0..=rng.below(4) {
            let Some((key, value)) = part.left.pop_front_if(|(key, _)| key.0 == db) else { break };
            let compression = if rng.below(2) == 0 { Compression::Lzf } else { Compression::None };
            write_record(&mut run, &key.1, StrRef::Inline(&value), None, Access::Unknown, compression);
            records += 1;
        }
        let data = match source.format {
            SnapshotFormat::Frames | SnapshotFormat::FramesWithPieces if records > 0 => {
                let of = SlotMap::even(self.data.len()).range_of(shard);
                FrameEncoder::new().encode(&BatchMetadata { db, slots: of.start..=of.end - 1, records }, &run)
            }
            SnapshotFormat::Frames
            | SnapshotFormat::FramesWithPieces
            | SnapshotFormat::Selection
            | SnapshotFormat::Rdb(_) => run,
        };
        part.credit -= data.len() as i64;
        part.is_over = part.left.is_empty();
        let (id, last) = (source.id, part.is_over);
        let chunk = Chunk { id, shard, db: db.into(), open: false, data: data.into(), keys: 0, last };
        self.mail[shard].push_back(Mail::Chunk(Box::new(chunk)));
    }

    // The control executor

    /// Handles a message from a shard.
    pub(super) fn on_mail(&mut self, mail: Mail, world: &mut World) {
        match mail {
            Mail::Log(batch) => self.drive_primary(Event::Log(batch), world),
            Mail::Cut { snapshot, at } => self.cut(snapshot, at, world),
            Mail::Chunk(chunk) => self.drive_primary(Event::Chunk(chunk), world),
            Mail::SnapshotOver { snapshot } => self.drive_primary(Event::SnapshotOver { snapshot, error: None }, world),
            Mail::LogIsOff => self.drive_primary(Event::LogIsOff, world),
            Mail::Demoted { number } => self.drive_primary(Event::Demoted { number }, world),
            Mail::WritesPaused { number } => self.drive_primary(Event::WritesPaused { number }, world),
            Mail::SpoolWritten { spool, bytes } => {
                self.drive_primary(Event::SpoolWritten { spool, result: Ok(bytes) }, world);
            }
            Mail::SpoolRead { spool, link, bytes } => {
                self.drive_primary(Event::SpoolRead { spool, link, result: Ok(bytes) }, world);
            }
            Mail::StretchApplied => {
                self.applier.on_stretches_applied(1);
                self.on_applied(world);
            }
            Mail::AppliedAlone => {
                self.applier.on_virtual_client_done();
                self.on_applied(world);
            }
            Mail::Replaced { attempt } => self.on_data_replaced(attempt, world),
            Mail::ParcelLoaded { attempt, bytes } => self.on_parcel_loaded(attempt, bytes, world),
        }
    }

    /// Passes an event to the primary's state machine and carries out the resulting actions.
    pub(super) fn drive_primary(&mut self, event: Event<'_>, world: &mut World) {
        self.machine.handle(event, world.now_ms);
        self.needs_flush = true;
        self.act(world);
        if world.rng.below(2) == 0 {
            self.flush(world);
        }
    }

    pub(super) fn flush(&mut self, world: &mut World) {
        self.needs_flush = self.advance_repairs(world);
        self.observe(world);
        self.machine.flush(world.now_ms);
        self.act(world);
    }

    /// Records the stream that this node produces as a primary.
    fn observe(&mut self, world: &mut World) {
        let stream = self.machine.stream();
        let makes = matches!(self.role, Role::Primary | Role::Demoting { .. }) && stream.bytes().is_some();
        if !makes {
            self.recorder = None;
            return;
        }
        if self.recorder.as_ref().is_none_or(|recorder| recorder.id() != stream.history().id()) {
            self.recorder = Some(Recorder::begin(self.id, stream, &self.writes, &mut world.truth));
        }
        if let Some(recorder) = &mut self.recorder {
            recorder.read(stream, &self.writes, &mut world.truth);
        }
    }

    fn act(&mut self, world: &mut World) {
        self.observe(world);
        for action in self.machine.take_actions() {
            self.act_on(action, world);
        }
    }

    fn act_on(&mut self, action: Action, world: &mut World) {
        match action {
            Action::Send { link, out } => {
                if let Some(wire) = world.wires.all.get_mut(&link) {
                    assert!(wire.unsent.is_empty(), "one send at a time");
                    wire.unsent.extend(out.to_vec());
                }
            }
            Action::Close { link, .. } => world.wires.close_by_primary(link),
            Action::StartSnapshot { id, format } => self.start_snapshot(id, format, world),
            Action::AbortSnapshot { id } => self.abort_snapshot(id),
            Action::SelectKeys { id, names } => self.select_keys(id, &names.concat(), world),
            Action::Grant { snapshot, shard, bytes } => {
                if let Some(source) = self.source.as_mut().filter(|source| source.id == snapshot) {
                    source.shards[shard].credit += bytes as i64;
                }
            }
            Action::TurnLogOff => {
                self.turn_logs(false, &mut world.truth);
                self.mail[0].push_back(Mail::LogIsOff);
            }
            Action::Merged { bytes } => drop(self.sequencer.merged(bytes)),
            Action::GoodReplicas(_) | Action::MaySave | Action::AskCommands { .. } => {}
            Action::Answer { .. } | Action::SavedAt { .. } => panic!("the action was not requested"),
            Action::PromoteSelf => self.promote(world),
            Action::PauseWrites => self.pause_writes(),
            Action::ResumeWrites => (self.is_paused, self.asks_for_takeover) = (false, false),
            Action::FollowTarget { port, .. } => self.follow_successor(port, world),
            Action::RevertToPrimary => self.revert_to_primary(world),
            Action::Demoted => self.on_demoted(world),
            Action::SpoolOpen { spool } => drop(self.spools.insert(spool, Vec::new())),
            Action::SpoolWrite { spool, bytes } => {
                if let Some(file) = self.spools.get_mut(&spool) {
                    file.extend_from_slice(&bytes);
                    self.mail[0].push_back(Mail::SpoolWritten { spool, bytes: bytes.len() });
                }
            }
            Action::SpoolRead { spool, link, offset, len } => {
                if let Some(file) = self.spools.get(&spool) {
                    let part = 1 + world.rng.below(len);
                    let bytes = Bytes::copy_from_slice(&file[offset as usize..][..part]);
                    self.mail[0].push_back(Mail::SpoolRead { spool, link, bytes });
                }
            }
            Action::SpoolClose { spool } => drop(self.spools.remove(&spool)),
        }
    }

    // Roles

    /// Handles REPLICAOF on a primary. The shards' write logs are turned off, and the writes still in them become part
    /// of the node's replication history.
    pub(super) fn demote(&mut self, to: usize, truth: &mut Truth) {
        let number = self.turn_logs(false, truth);
        self.role = Role::Demoting { to };
        self.mail[0].push_back(Mail::Demoted { number });
    }

    fn on_demoted(&mut self, world: &mut World) {
        let Role::Demoting { to } = self.role else { panic!("the action was not requested") };
        self.role = Role::Replica;
        self.recorder = None;
        let stream = self.machine.stream();
        // Without a backlog the offset does not describe the data.
        let has_position = stream.backlog().is_some();
        self.history = has_position.then(|| stream.history().id().to_owned());
        // The stream's database is unknown, so the node that continues it must send a SELECT.
        self.stream = Stream::new(stream.offset(), 0);
        self.applier.begin_at(stream.offset());
        self.follow(to, world);
        if std::mem::take(&mut self.returns_when_demoted) {
            self.promote(world);
        }
    }

    /// Runs REPLICAOF NO ONE on this node.
    pub(super) fn promote(&mut self, world: &mut World) {
        self.next_target = None;
        self.role = Role::Promoting;
        self.try_promote(world);
    }

    pub(super) fn try_promote(&mut self, world: &mut World) {
        if self.role != Role::Promoting || self.must_finish_load() {
            return;
        }
        self.leave_upstream(world);
        self.upstream = None;
        if !self.applier.is_idle() {
            return;
        }
        // A snapshot that was requested while the node was a replica must start before the promotion, or not at all.
        self.try_cut(world);
        self.role = Role::Primary;
        self.standing = PositionState::Known;
        self.allow_empty_primary(world);
        self.check_hand_over(world);
        self.turn_logs(true, &mut world.truth);
        self.drive_primary(Event::Promoted, world);
    }

    // Shards of a replica

    pub(super) fn has_work(&self, shard: usize) -> bool {
        !self.inbox[shard].is_empty()
    }

    pub(super) fn work(&mut self, shard: usize, rng: &mut Rng) {
        // A shard that is sending a snapshot holds back writes when the reader is slow.
        if self.source.is_none() || rng.below(2) == 0 {
            self.run_next(shard);
        }
    }

    fn run_next(&mut self, shard: usize) {
        match self.inbox[shard].pop_front() {
            Some(Work::Stretch(stretch)) => self.execute(shard, &stretch),
            Some(Work::Parcel { attempt, parcel }) => {
                let bytes = parcel.len();
                if let Some(loading) = self.upstream.as_mut().and_then(|upstream| upstream.loading_of(attempt)) {
                    loading.load_parcel(shard, &parcel);
                }
                self.mail[shard].push_back(Mail::ParcelLoaded { attempt, bytes });
            }
            None => {}
        }
    }

    /// Runs a shard's steps. Every shard gets every stretch, so stretches end in stream order.
    fn execute(&mut self, shard: usize, stretch: &Arc<Stretch>) {
        for (words, db) in stretch.commands_of(shard) {
            assert_ne!(words.args().get(0), UNKNOWN_COMMAND, "a replica ran an unknown command");
            Effect::all(db, &words.args()).into_iter().for_each(|effect| effect.apply(&mut self.data[shard]));
        }
        if Arc::strong_count(stretch) == 1 {
            self.mail[shard].push_back(Mail::StretchApplied);
        }
    }

    /// Installs the loaded data on all shards at once, whatever has happened to the link.
    pub(super) fn replace(&mut self) {
        if let Some((attempt, data)) = self.replacement.take() {
            self.data = data;
            self.history = None;
            self.mail[0].push_back(Mail::Replaced { attempt });
        }
    }

    /// Runs the pending cross-shard and keyless commands from the primary.
    pub(super) fn run_virtual_client(&mut self) {
        let Some(bytes) = self.alone.take() else { return };
        // A shard catches up with the earlier waves before the virtual client reaches it.
        for shard in 0..self.inbox.len() {
            while self.has_work(shard) {
                self.run_next(shard);
            }
        }
        let mut db = 0;
        let mut at = 0;
        for (end, words) in commands(&bytes) {
            let args = words.args();
            match args.get(0) {
                b"SELECT" => db = String::from_utf8_lossy(args.get(1)).parse().expect("a database"),
                b"MULTI" | b"EXEC" | b"PING" => {}
                _ => Effect::all(db, &args).into_iter().for_each(|effect| self.apply(effect)),
            }
            at = end;
        }
        assert_eq!(at, bytes.len(), "units are whole");
        self.mail[0].push_back(Mail::AppliedAlone);
    }

    /// Checks a replica's data against the history that it claims to follow.
    pub(super) fn check(&self, truth: &Truth) {
        self.check_report(truth);
        let Some(id) = self.history.as_ref().filter(|_| self.role != Role::Primary && self.is_up) else { return };
        if matches!(self.role, Role::Demoting { .. }) {
            return;
        }
        let (applied, taken) = (self.applier.applied_offset(), self.stream.offset());
        if self.applier.is_idle() {
            assert_eq!(applied, taken, "nothing is in flight");
            let expected = truth.at(id, applied).unwrap_or_else(|| panic!("no data is recorded for {id} at {applied}"));
            assert_eq!(self.all(), **expected, "node {} at {applied} of {id}", self.id);
            return;
        }
        let states: Vec<&Rc<State>> = truth.between(id, applied, taken);
        for (shard, data) in self.data.iter().enumerate() {
            let is_part =
                |state: &&Rc<State>| state.iter().filter(|(key, _)| self.shard_of(&key.1) == shard).eq(data.iter());
            let found = states.iter().any(is_part);
            assert!(found, "shard {shard} of node {} is nowhere between {applied} and {taken} of {id}", self.id);
        }
    }

    /// Checks the replication ID and the offset that a replica reports in INFO against the data that it holds.
    fn check_report(&self, truth: &Truth) {
        if self.role != Role::Replica || !self.applier.is_idle() || self.standing.is_being_replaced() {
            return;
        }
        let stream = self.machine.stream();
        let (id, offset) =
            (stream.history().id(), self.standing.offset_to_report(self.applier.applied_offset()).max(stream.offset()));
        match &self.history {
            // The reported position must be the replica's real one. `check` then compares the data with that position.
            Some(held) => assert_eq!((id, offset), (held.as_str(), self.applier.applied_offset()), "node {}", self.id),
            // A former primary without a backlog has made writes that its offset does not count.
            None if stream.backlog().is_none() => {}
            None => assert!(offset == 0 && truth.author(id).is_none(), "node {} reports {offset} of {id}", self.id),
        }
    }

    // Replicas of this node

    /// Handles a replica's handshake bytes, as a shard does before it hands the connection over.
    pub(super) fn on_handshake_bytes(&mut self, id: LinkId, bytes: &[u8], world: &mut World) {
        let Some(wire) = world.wires.all.get_mut(&id) else { return };
        let Phase::Handshake(held, capabilities) = &mut wire.phase else { return };
        held.extend_from_slice(bytes);
        let input = std::mem::take(held);
        let mut from = 0;
        for (end, words) in commands(&input) {
            let args = words.args();
            from = end;
            if args.is(0, "psync") {
                let handshake = ReplicaHandshake {
                    capabilities: capabilities.clone(),
                    request: words.clone(),
                    peer: Some((HOST.parse::<std::net::IpAddr>().expect("an address"), 0).into()),
                    ..ReplicaHandshake::default()
                };
                wire.phase = Phase::Joined;
                if args.len() > 3 {
                    let asker = wire.replica;
                    self.join_to_take_over(id, handshake, asker, world);
                } else {
                    self.join(id, handshake, world);
                }
                if from < input.len() {
                    self.drive_primary(Event::Received { link: id, bytes: &input[from..] }, world);
                }
                return;
            }
            let reply: &[u8] = if args.is(0, "ping") { b"+PONG\r\n" } else { b"+OK\r\n" };
            if args.is(0, "replconf") {
                crate::commands::replication::replconf(capabilities, &args).expect("valid options");
            }
            wire.to_replica.push(reply);
        }
        held.extend_from_slice(&input[from..]);
    }

    /// Handles a PSYNC FAILOVER request from node `asker`.
    fn join_to_take_over(&mut self, link: LinkId, handshake: ReplicaHandshake, asker: usize, world: &mut World) {
        let before = std::mem::replace(&mut self.expected_data, world.handed_over.get(&asker).cloned());
        self.drive_primary(Event::Joined { link, handshake: Box::new(handshake) }, world);
        if self.role != Role::Promoting {
            self.expected_data = before;
        }
    }

    /// Admits a replica, and checks that it resyncs partially exactly when it should.
    fn join(&mut self, link: LinkId, handshake: ReplicaHandshake, world: &mut World) {
        let request = handshake.request.clone();
        let args = request.args();
        let (id, asked) = (String::from_utf8_lossy(args.get(1)).into_owned(), String::from_utf8_lossy(args.get(2)));
        let asked: i64 = asked.parse().expect("a number");
        let stream = self.machine.stream();
        let history = stream.history();
        let is_kept = stream
            .backlog()
            .is_some_and(|backlog| (backlog.start() as i64 + 1..=backlog.end() as i64 + 1).contains(&asked));
        let is_own = history.id() == id;
        let is_second = history.second().is_some_and(|(second, valid_to)| second == id && asked <= valid_to as i64);
        let serves = self.role == Role::Primary || self.upstream.as_ref().is_some_and(|upstream| upstream.is_up());
        let should_resume = serves && !self.is_handing_over() && is_kept && (is_own || is_second);
        if should_resume {
            let offset = asked as u64 - 1;
            assert!(world.truth.agree_up_to(history.id(), &id, offset), "{id} is another history at {offset}");
        }
        let before = self.machine.counters();
        self.drive_primary(Event::Joined { link, handshake: Box::new(handshake) }, world);
        let counters = self.machine.counters();
        let resumed = counters.sync_partial_ok > before.sync_partial_ok;
        // The state machine may not have received `Demoted` yet.
        let should_resume = should_resume
            || (resumed && is_kept && (is_own || is_second) && matches!(self.role, Role::Demoting { .. }));
        assert_eq!(resumed, should_resume, "{id} at {asked}, where the backlog reaches: {is_kept}, as {:?}", self.role);
        world.summary.partial += u64::from(resumed);
        world.summary.full += counters.sync_full - before.sync_full;
    }
}
