//! Waves: how a replica applies its primary's stream on all shards in parallel, while every read sees a prefix of it.
//!
//! A wave is a stretch of the stream, cut into batches for the keys' owners. It takes one place in the node's order,
//! under the rules for a bundle. `control/replication/replica/dispatch.rs` forms the waves and offers them.
//!
//! Invariants
//! - A placed wave never waits: an owner runs all its batches in one go, and answers each of them once.
//! - A wave that meets a lock or backpressure is *diverted* to the first shard, which waits for the backpressure to
//!   end, locks the wave's keys and then places it.
//! - A wave's keys are hashed in advance only if their shard has locks or blocked clients.

use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::omission::Rule;
use super::order::{Inbox, Placement};
use crate::commands::Error;
use crate::commands::lookup::Commands;
use crate::commands::traits::CombinedFlags;
use crate::keyspace::{Hasher, KeyHash};
use crate::runtime::task::Sender;
use crate::runtime::{CONTROL, ExecutorId};
use crate::session::batch::Batch;
use crate::shard::limits::WAVE_RETRY;
use crate::shard::transactions::Work;
use crate::shard::{Env, Message, Shard, ShardIo, Shared};
use crate::transaction::checkout::{Plan, for_each_lock};
use crate::transaction::locks::{LockKey, Mode};
use crate::transaction::summary::{LockSummary, Refusal};

/// Finds the keys of commands, and hashes them as the shards do.
pub(crate) struct KeyFinder {
    pub commands: Arc<Commands>,
    pub hasher: Hasher,
}

/// One owner's share of a wave.
#[derive(Default)]
struct Part {
    /// Empty once the owner has begun to run them.
    #[allow(clippy::vec_box)] // batches are answered in boxes
    batches: Vec<Box<Batch>>,
    keys: Option<Vec<(KeyHash, Mode)>>,
}

impl Part {
    fn keys(&mut self, finder: &KeyFinder) -> &[(KeyHash, Mode)] {
        self.keys.get_or_insert_with(|| {
            let mut keys = Vec::new();
            let mut add = |key: LockKey, mode| keys.push((KeyHash { slot: key.slot, hash: key.hash }, mode));
            for batch in &self.batches {
                for request in &batch.requests {
                    for_each_lock(finder.commands.get(request.command), &batch.args(request), &finder.hasher, &mut add);
                }
            }
            keys
        })
    }
}

pub(crate) struct Wave {
    pub(super) placement: Placement,
    /// Whether a transaction holds the locks on all keys.
    pub(super) has_locks: bool,
    /// Sorted by owner.
    parts: Vec<(ExecutorId, Mutex<Part>)>,
    finder: Arc<KeyFinder>,
}

impl Wave {
    pub(crate) fn new(finder: Arc<KeyFinder>) -> Wave {
        Wave { placement: Placement::default(), has_locks: false, parts: Vec::new(), finder }
    }

    pub(crate) fn add(&mut self, owner: ExecutorId, batch: Box<Batch>) {
        let at = self.position(owner);
        if self.parts.get(at).is_none_or(|(other, _)| *other != owner) {
            self.parts.insert(at, (owner, Mutex::default()));
        }
        self.parts[at].1.get_mut().unwrap_or_else(PoisonError::into_inner).batches.push(batch);
    }

    /// Gives the wave its place. Returns it instead if it must be diverted.
    pub(crate) fn place(self, shared: &Shared, io: &mut ShardIo) -> Result<(), Wave> {
        if self.meets_backpressure(shared) || !self.are_keys_free(shared) {
            return Err(self);
        }
        let wave = self.offer(shared);
        let is_free = wave.are_keys_free(shared);
        if is_free {
            wave.placement.take_place(false, &shared.sequencer, &shared.tickets);
        } else {
            wave.placement.withdraw();
        }
        // Notify every time, because `replication/late_reads.rs` recognises pending writes by an unread message.
        wave.owners().for_each(|owner| io.post(owner, Message::BundlesPending));
        if is_free {
            return Ok(());
        }
        let parts = wave.owners().map(|owner| (owner, Mutex::new(take(&mut *wave.part(owner))))).collect();
        Err(Wave { parts, ..Wave::new(wave.finder.clone()) })
    }

    fn offer(self, shared: &Shared) -> Arc<Wave> {
        let wave = Arc::new(self);
        Inbox::offer(wave.owners().map(|owner| &*shared.of(owner).bundles), &wave);
        wave
    }

    fn meets_backpressure(&self, shared: &Shared) -> bool {
        self.owners().any(|owner| shared.of(owner).lock_summary.refuses(Refusal::AllWrites))
    }

    fn are_keys_free(&self, shared: &Shared) -> bool {
        Rule::LockCheck.is_omitted() || self.owners().all(|owner| self.is_free(owner, &shared.of(owner).lock_summary))
    }

    /// Returns whether no mark conflicts with the keys of one owner. A running part conflicts with every mark.
    pub(super) fn is_free(&self, owner: ExecutorId, summary: &LockSummary) -> bool {
        if summary.is_all_free(Mode::Exclusive) {
            return true;
        }
        let mut part = self.part(owner);
        !part.batches.is_empty() && part.keys(&self.finder).iter().all(|(key, mode)| summary.is_free(key.hash, *mode))
    }

    fn owners(&self) -> impl Iterator<Item = ExecutorId> {
        self.parts.iter().map(|(owner, _)| *owner)
    }

    fn position(&self, owner: ExecutorId) -> usize {
        self.parts.partition_point(|(other, _)| *other < owner)
    }

    fn part(&self, owner: ExecutorId) -> MutexGuard<'_, Part> {
        self.parts[self.position(owner)].1.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the task that places a diverted wave.
    pub(in crate::shard) fn place_under_locks(self, env: &Env) {
        let Some((core, tasks)) = env.executor() else {
            return; // the executor is stopping
        };
        tasks.spawn(async move {
            // Wait without the locks, so that reads continue.
            while core.with(|shard, _| self.meets_backpressure(&shard.env.shared)) {
                core.tasks.sleep(WAVE_RETRY).await;
            }
            let (sender, receiver) = core.tasks.oneshot();
            core.with(|shard, io| shard.lock_wave(io, &self, sender));
            let Some(locked) = receiver.await else { return };
            let Ok(transaction) = locked else { unreachable!("the primary's stream is never refused") };
            core.with(|shard, io| shard.place_locked_wave(io, self, transaction));
        });
    }
}

impl Shard {
    fn lock_wave(&mut self, io: &mut ShardIo, wave: &Wave, sender: Sender<Result<usize, Error>>) {
        let socket = self.replication.applier.socket(io);
        let mut plan = Plan::new(&self.env.slots, socket);
        for owner in wave.owners() {
            wave.part(owner).keys(&wave.finder).iter().for_each(|(key, mode)| plan.lock_in_mode(*key, *mode));
        }
        self.metrics.stats.counters.bundles_diverted += 1;
        self.begin_transaction(io, plan, Work::Task { socket, sender, traits: CombinedFlags::default() });
        io.tick_again();
    }

    fn place_locked_wave(&mut self, io: &mut ShardIo, wave: Wave, transaction: usize) {
        let shared = &self.env.shared;
        let wave = Wave { has_locks: true, ..wave }.offer(shared);
        wave.placement.take_place(false, &shared.sequencer, &shared.tickets);
        self.run_bundles(io);
        // The other owners catch up before they handle the message that releases their locks.
        self.end_transaction(io, transaction);
        wave.owners().filter(|owner| *owner != self.env.id).for_each(|owner| io.post(owner, Message::BundlesPending));
        io.tick_again();
    }

    /// Runs and answers this shard's batches of a placed wave.
    #[inline(never)]
    pub(super) fn run_wave(&mut self, io: &mut ShardIo, wave: &Wave) {
        if !self.data.keyspace().changes.is_empty() {
            self.process_key_changes(io, None);
        }
        self.fairness.note_light_client();
        let batches = take(&mut wave.part(self.env.id).batches);
        for mut batch in batches {
            self.metrics.stats.counters.remote_commands_executed += batch.requests.len() as u64;
            self.run_batch(io, CONTROL, &mut batch);
            self.answer_batch(io, CONTROL, batch);
        }
        // The answers make room for the next wave, which must know whether this one has caused backpressure.
        self.publish_write_refusal(io);
    }
}
