//! One shard's part in a slot move: holding back commands, reporting what prevents the move, and handing over the keys
//! of slots with the state attached to them. `coordinator/slot_moves.rs` drives the move and states its invariants.

use std::ops::Range;

use crate::base::memory;
use crate::base::swarm::rare_path;
use crate::runtime::ExecutorId;
use crate::session::batch::Batch;
use crate::session::client::PauseReason;
use crate::shard::data::{Data, MovedData};
use crate::shard::pipeline::admission::Gates;
use crate::shard::scripts::is_script;
use crate::shard::{Env, Notice, Shard, ShardIo};
use crate::slots::{SLOTS, SlotHandover, SlotMap};
use crate::tracking;
use crate::transaction::checkout::for_each_claim;
use crate::transaction::waiters::{MovedQueue, Waiter};
use crate::transaction::watch::{MovedVersions, Watched};

/// Maximum number of transfers out of one shard per step of a slot move. A transfer is usually one hash table segment
/// of about 80 keys, so a full step stalls clients for a few milliseconds. A slot always moves whole, even if it needs
/// more transfers.
pub(super) const TRANSFERS_PER_STEP: usize = 4 * 1024;

/// The change that is made while the node is quiesced.
#[derive(Clone)]
pub(super) enum Step {
    /// Adopt this slot map.
    Move(SlotMap),
    AddShards,
}

/// What prevents slots from moving. Later variants tend to last longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Obstacle {
    /// Commands are in flight.
    Commands,
    /// Clients are paused, or are not reading their replies.
    Clients,
    Snapshot,
    Loading,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Idle,
    /// New commands wait while those in flight finish.
    Draining,
    /// Keys and their attached state may be on any shard.
    Moving,
}

/// Per-shard state of slot moves.
#[derive(Default)]
pub(crate) struct SlotMoves {
    phase: Phase,
    /// Number of commands that are running as async tasks. `routed_calls` counts those that depend on the current slot
    /// map.
    calls: usize,
    routed_calls: usize,
    /// Clients that stopped blocking during the slot move, and (`unwatched`) keys that clients stopped watching. The
    /// shards that own the keys are notified after the move.
    unblocked: Vec<Waiter>,
    unwatched: Vec<Watched>,
}

impl SlotMoves {
    pub(super) fn enter_phase(&mut self, gates: &mut Gates, phase: Phase) {
        self.phase = phase;
        gates.moving = self.is_on();
    }

    /// Returns whether new commands are held back.
    pub(crate) fn is_on(&self) -> bool {
        self.phase != Phase::Idle
    }

    /// Returns whether keys may be on any shard, so that notices to their owners must wait.
    pub(crate) fn has_keys_in_transit(&self) -> bool {
        self.phase == Phase::Moving
    }

    /// Remembers a client that stopped blocking, until the keys' owners can be notified.
    pub(crate) fn postpone_unblocked(&mut self, waiter: Waiter) {
        self.unblocked.push(waiter);
    }

    /// Remembers keys that a client stopped watching, until their owners can be notified.
    pub(crate) fn postpone_unwatched(&mut self, watched: impl IntoIterator<Item = Watched>) {
        self.unwatched.extend(watched);
    }

    /// Records the start of a command that runs as an async task. No shard joins the node while such a task runs.
    pub(crate) fn begin_call(&mut self) {
        self.calls += 1;
    }

    pub(crate) fn end_call(&mut self) {
        self.calls -= 1;
    }

    pub(super) fn has_calls(&self) -> bool {
        self.calls > 0
    }

    /// Records the start of a command task that depends on the current slot map. Slots cannot move while such a task
    /// runs.
    pub(crate) fn begin_routed_call(&mut self) {
        self.routed_calls += 1;
    }

    pub(crate) fn end_routed_call(&mut self) {
        self.routed_calls -= 1;
    }
}

/// The keys of some slots, with their blocked clients, WATCH versions and tracking readers.
pub(super) struct SlotData {
    keys: MovedData,
    queues: Vec<MovedQueue>,
    versions: MovedVersions,
    readers: Vec<(u16, tracking::Part)>,
}

impl Shard {
    /// Adopts a new slot map and restricts the keyspace to this shard's slots in it.
    pub(super) fn adopt_slot_map(&mut self, map: &SlotMap) {
        let slots = map.slots_of(self.env.id);
        self.metrics.stats.counters.slot_moves += u64::from(slots != self.env.slots.slots_of(self.env.id));
        self.data.keyspace_mut().set_slots(slots);
        self.env.slots = map.copy();
    }

    pub(super) fn take_slot_data(&mut self, slots: &Range<u16>) -> SlotData {
        let (queues, versions) = self.transactions.take_slots(slots);
        let keys = self.data.take_slots(slots);
        let readers = self.tracking.take_slots(slots);
        self.update_recording();
        SlotData { keys, queues, versions, readers }
    }

    pub(super) fn insert_slot_data(&mut self, slot_data: SlotData) {
        rare_path!("slots change their shard");
        let SlotData { keys, queues, versions, readers } = slot_data;
        rare_path!("a key moves with its blocked clients" if !queues.is_empty());
        rare_path!("a key moves with its tracking readers" if !readers.is_empty());
        self.metrics.stats.counters.keys_moved_in += self.data.insert_moved(keys) as u64;
        self.evictor().on_keys_moved_in();
        self.tracking.insert_slots(&self.env, readers);
        let names: Vec<_> = queues.iter().map(MovedQueue::name).collect();
        self.transactions.insert_moved(queues, versions);
        // Recheck the moved keys that clients block on. One may have become ready during a client pause, and its
        // clients still have to be served.
        names.into_iter().for_each(|name| self.rounds().key_changed(name.db, name.key_hash()));
        self.update_recording();
    }

    /// Resumes commands after a move.
    pub(super) fn end_slot_move(&mut self, io: &mut ShardIo) {
        self.send_postponed_notices(io, Phase::Idle);
        if self.gates.writers_wait.is_some() {
            // The move has held all commands, and only writes need to wait longer.
            for socket in self.clients.take_throttled() {
                self.clients.resume_socket(&self.env.commands, socket, PauseReason::OUTBOX);
            }
        }
        io.tick_again();
    }

    /// Enters `phase`, in which every key is on the shard that the slot map names. Then notifies the keys' owners about
    /// the clients that stopped blocking or watching meanwhile.
    pub(super) fn send_postponed_notices(&mut self, io: &mut ShardIo, phase: Phase) {
        self.slot_moves.enter_phase(&mut self.gates, phase);
        let unwatched = std::mem::take(&mut self.slot_moves.unwatched);
        self.forget_watched(io, unwatched);
        for waiter in std::mem::take(&mut self.slot_moves.unblocked) {
            self.notify_all(io, || Notice::Unblocked(waiter));
        }
    }

    /// Returns what, on this shard, prevents a slot move step or the adding of shards. This includes work with or for
    /// other shards. `holder` is the shard whose single transaction holds all locks.
    pub(super) fn obstacle(&self, step: &Step, holder: Option<ExecutorId>) -> Option<Obstacle> {
        if self.data.is_loading() {
            return Some(Obstacle::Loading);
        }
        let snapshots = self.data.snapshots();
        let disturbs_snapshot = match step {
            Step::Move(next) => {
                let may_evict_soon =
                    self.gates.memory_limit && memory::data_bytes() as u64 > self.env.config.maxmemory / 2;
                let mut shared_keys = self.data.keyspace().keys_shared_with_snapshot();
                !snapshots.allows_slot_moves()
                    || may_evict_soon && shared_keys.any(|key| next.shard_of_key(key) != self.env.id)
            }
            Step::AddShards => snapshots.is_running(),
        };
        if disturbs_snapshot {
            return Some(Obstacle::Snapshot);
        }
        let (kept_commands_stay, calls) = match step {
            Step::Move(next) => (
                self.batches.batches_of_stalled_clients().all(|batch| keys_stay_on_their_shard(&self.env, batch, next)),
                self.slot_moves.routed_calls,
            ),
            // Any command task may be halfway through a broadcast to all shards, so count all of them.
            Step::AddShards => (true, self.slot_moves.calls),
        };
        // Report a pause or a client that is not reading as a lasting obstacle. Either can continue indefinitely, so
        // stalling all other clients would not help.
        if self.pauses.is_paused() || !kept_commands_stay {
            return Some(Obstacle::Clients);
        }
        let is_idle = self.transactions.lock_table().len() == usize::from(holder.is_some())
            && self.transactions.is_idle_except(usize::from(holder == Some(self.env.id)))
            && self.batches.is_idle()
            && self.sequenced.is_idle()
            && self.scripts.is_idle()
            && !self.cluster.removal.is_running()
            && self.data.own_expiries().are_all_updates_sent()
            && calls == 0;
        (!is_idle).then_some(Obstacle::Commands)
    }
}

/// Returns the number of slots by which the shard boundaries may move towards `target` in one step, without this shard
/// exceeding [`TRANSFERS_PER_STEP`]. The result is at least 1.
pub(super) fn longest_step(env: &Env, data: &Data, tracked_keys: usize, target: &SlotMap) -> u16 {
    let of_handover = |SlotHandover { slots, .. }: &SlotHandover| {
        data.transfers_of(slots, TRANSFERS_PER_STEP) + tracked_keys.min(slots.len())
    };
    let of_step = |slots: u16| -> usize {
        env.slots.handovers(env.id, &env.slots.towards(target, slots)).iter().map(of_handover).sum()
    };
    // Counting the transfers costs about 20% of performing them, so start from a good guess: the largest step that
    // would fit if the keys were spread evenly.
    let even = TRANSFERS_PER_STEP * 3 / 4 * data.keyspace().slots().len() / data.transfers().max(1);
    let mut slots = even.clamp(1, SLOTS.into()) as u16;
    let mut transfers = of_step(slots);
    while transfers <= TRANSFERS_PER_STEP / 2 && slots < SLOTS {
        slots *= 2;
        transfers = of_step(slots);
    }
    while transfers > TRANSFERS_PER_STEP && slots > 1 {
        slots /= 2;
        transfers = of_step(slots);
    }
    slots
}

/// Returns whether all keys of a batch stay on their shard under the new map.
fn keys_stay_on_their_shard(env: &Env, batch: &Batch, next: &SlotMap) -> bool {
    let mut stays = true;
    for request in &batch.requests {
        // A script may use any key.
        stays &= !is_script(env.commands.get(request.command));
        for_each_claim(env.commands.get(request.command), &batch.args(request), 0, |_, key, _| {
            stays &= env.slots.shard_of_key(key) == next.shard_of_key(key);
        });
    }
    stays
}
