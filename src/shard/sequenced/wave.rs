//! Waves: how a replica applies its primary's stream on all shards in parallel, while every read sees a prefix of it.
//!
//! A wave consists of consecutive stretches of the stream (`stretch.rs`). It takes one place in the node's order, under
//! the rules for a bundle, so a command or MULTI block with steps on several shards is atomic.
//! `control/replication/replica/dispatch.rs` forms the waves and offers them, and `steps.rs` runs them.
//!
//! Invariants
//! - A placed wave never waits: an owner runs all its steps in one go.
//! - A wave that meets a lock or backpressure is *diverted* to the first shard, which waits for the backpressure to
//!   end, locks the wave's keys and then places it. The locks stay until all owners have sent their invalidations.
//! - A wave with split units is also diverted if a client may cache its keys. That client could otherwise read one half
//!   of a block while it still has the other half cached.
//! - A wave with a tail is always diverted. After placing it, the first shard borrows the tail's keys and runs the tail.
//!   An owner catches up before it lends a key, and the locks hide all keys until the tail has run.
//! - A wave's keys are hashed in advance only if their shard has locks or blocked clients.
//! - The end of a wave wakes the control executor only if that has asked for it, or if a command has failed.

use std::mem::take;
use std::rc::Rc;
use std::sync::atomic::Ordering::{AcqRel, Acquire};
use std::sync::atomic::{AtomicU8, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use super::inbox::{Inbox, Link};
use super::omission::Rule;
use super::order::{Offer, Placement};
use super::steps::Share;
use super::stretch::{StepKind, Stretch};
use crate::commands::lookup::{CommandId, Commands};
use crate::commands::traits::CombinedFlags;
use crate::keyspace::{Hasher, KeyHash, Keyspace};
use crate::observe::stats::Counters;
use crate::runtime::{Core, ExecutorId};
use crate::shard::control::ControlRequest;
use crate::shard::limits::WAVE_RETRY;
use crate::shard::orders::Order;
use crate::shard::replication::Replication;
use crate::shard::transactions::Work;
use crate::shard::{Env, Message, Shard, ShardIo, Shared, send_to_control};
use crate::transaction::checkout::{Plan, for_each_lock};
use crate::transaction::locks::Mode;
use crate::transaction::summary::{LockSummary, Refusal};

// The flags in a wave's state.
const AWAITED: u8 = 1;
const APPLIED: u8 = 2;

/// Finds the keys of commands, and hashes them as the shards do.
pub(crate) struct KeyFinder {
    pub commands: Arc<Commands>,
    pub hasher: Hasher,
}

/// A command of a wave that has failed.
pub(crate) struct FailedCommand {
    pub command: CommandId,
    /// The command's first words, for a log message.
    pub beginning: String,
    pub error: Vec<u8>,
}

struct Owner {
    id: ExecutorId,
    keys: OnceLock<Vec<(KeyHash, Mode)>>,
}

pub(crate) struct Wave {
    stretches: Vec<Stretch>,
    /// Sorted by id.
    owners: Vec<Owner>,
    finder: Arc<KeyFinder>,
    /// Each owner has one share, and the tail is another.
    unfinished_shares: AtomicUsize,
    state: AtomicU8,
    failures: Mutex<Vec<FailedCommand>>,
}

/// One attempt to give a wave its place.
pub(super) struct WaveOffer {
    pub placement: Placement,
    /// The first shard's transaction that holds the locks on all keys.
    pub transaction: Option<usize>,
    wave: Arc<Wave>,
    /// One for each of the wave's owners.
    links: Vec<Link>,
}

impl WaveOffer {
    fn index_of(&self, owner: ExecutorId) -> usize {
        self.wave.owners.partition_point(|other| other.id < owner)
    }

    pub(super) fn link(&self, owner: ExecutorId) -> &Link {
        &self.links[self.index_of(owner)]
    }

    pub(super) fn is_free(&self, owner: ExecutorId, summary: &LockSummary) -> bool {
        self.wave.is_free(&self.wave.owners[self.index_of(owner)], summary)
    }
}

impl Wave {
    pub(crate) fn new(stretches: Vec<Stretch>, finder: Arc<KeyFinder>) -> Arc<Wave> {
        let ids = stretches.iter().flat_map(Stretch::owners);
        let mut owners: Vec<_> = ids.map(|id| Owner { id, keys: OnceLock::new() }).collect();
        owners.sort_unstable_by_key(|owner| owner.id);
        owners.dedup_by_key(|owner| owner.id);
        let has_tail = stretches.iter().any(Stretch::has_tail);
        assert!(!has_tail || stretches.len() == 1, "a stretch with a tail shares its wave");
        let unfinished_shares = (owners.len() + usize::from(has_tail)).into();
        Arc::new(Wave { stretches, owners, finder, unfinished_shares, state: 0.into(), failures: Mutex::default() })
    }

    pub(crate) fn stretch_count(&self) -> usize {
        self.stretches.len()
    }

    /// Gives the wave its place. Returns false if it must be diverted instead.
    pub(crate) fn place(self: &Arc<Wave>, shared: &Shared, io: &mut ShardIo) -> bool {
        let is_split = self.stretches.iter().any(|stretch| stretch.has_split_units);
        let refusal = if is_split { Refusal::MultiShardWrites } else { Refusal::AllWrites };
        if self.has_tail() || self.meets(refusal, shared) || !self.are_keys_free(shared) {
            return false;
        }
        let offer = self.offer(shared, None);
        let is_free = self.are_keys_free(shared);
        if is_free {
            offer.placement.take_place(false, &shared.sequencer, &shared.tickets);
        } else {
            offer.placement.withdraw();
        }
        // Notify every time, because `replication/late_reads.rs` recognises pending writes by an unread message.
        self.owners.iter().for_each(|owner| io.post(owner.id, Message::BundlesPending));
        is_free
    }

    pub(crate) fn is_applied(&self) -> bool {
        self.state.load(Acquire) & APPLIED != 0
    }

    /// Asks for [`ControlRequest::WaveApplied`]. Returns false if the wave is already applied.
    pub(crate) fn request_notification(&self) -> bool {
        self.state.fetch_or(AWAITED, AcqRel) & APPLIED == 0
    }

    pub(crate) fn take_failures(&self) -> Vec<FailedCommand> {
        take(&mut self.failures.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn offer(self: &Arc<Wave>, shared: &Shared, transaction: Option<usize>) -> Arc<WaveOffer> {
        let links = self.owners.iter().map(|_| Link::default()).collect();
        let offer = Arc::new(WaveOffer { placement: Placement::default(), transaction, wave: self.clone(), links });
        Inbox::offer(self.owners.iter().map(|owner| &*shared.of(owner.id).bundles), Offer::Wave(offer.clone()));
        offer
    }

    fn has_tail(&self) -> bool {
        self.stretches.first().is_some_and(Stretch::has_tail)
    }

    fn meets(&self, refusal: Refusal, shared: &Shared) -> bool {
        self.owners.iter().any(|owner| shared.of(owner.id).lock_summary.refuses(refusal))
    }

    fn are_keys_free(&self, shared: &Shared) -> bool {
        Rule::LockCheck.is_omitted()
            || self.owners.iter().all(|owner| self.is_free(owner, &shared.of(owner.id).lock_summary))
    }

    /// Returns whether no mark conflicts with the keys of one owner.
    fn is_free(&self, owner: &Owner, summary: &LockSummary) -> bool {
        summary.is_all_free(Mode::Exclusive)
            || self.keys(owner).iter().all(|(key, mode)| summary.is_free(key.hash, *mode))
    }

    fn keys<'a>(&self, owner: &'a Owner) -> &'a [(KeyHash, Mode)] {
        owner.keys.get_or_init(|| {
            let mut keys = Vec::new();
            self.stretches.iter().for_each(|stretch| self.finder.add_keys(stretch, owner.id, &mut keys));
            keys
        })
    }

    /// Starts the task that places a diverted wave.
    pub(in crate::shard) fn place_under_locks(self: Arc<Wave>, env: &Env) {
        let Some((core, tasks)) = env.executor() else {
            return; // the executor is stopping
        };
        tasks.spawn(async move {
            // Wait without the locks, so that reads continue.
            while core.with(|shard, _| self.meets(Refusal::AllWrites, &shard.env.shared)) {
                core.tasks.sleep(WAVE_RETRY).await;
            }
            let fetch = self.has_tail().then(|| {
                core.with(|shard, io| self.plan_tail(&shard.env, shard.data.keyspace(), &mut shard.replication, io))
            });
            let mut transaction = None;
            if fetch.is_some() || self.owners.iter().any(|owner| !self.keys(owner).is_empty()) {
                let locks = core.with(|shard, io| {
                    self.plan_locks(
                        &shard.env,
                        &mut shard.replication,
                        &mut shard.metrics.stats.counters,
                        io,
                        fetch.as_ref(),
                    )
                });
                let Some(number) = check_out(&core, locks).await else { return };
                transaction = Some(number);
            }
            core.with(|shard, io| shard.place_locked_wave(io, &self, transaction));
            let Some(fetch) = fetch else { return };
            let Some(fetched) = check_out(&core, fetch).await else { return };
            core.with(|shard, io| {
                shard.run_share(io, &self, Share::Tail);
                shard.end_transaction(io, fetched);
                shard.finish_share(io, &self, transaction);
                io.tick_again();
            });
        });
    }

    fn mark_applied(&self, io: &mut ShardIo) {
        if self.state.fetch_or(APPLIED, AcqRel) & AWAITED != 0 {
            send_to_control(io, ControlRequest::WaveApplied);
        }
    }

    /// Plans to borrow the keys of a wave's tail, under the wave's locks.
    fn plan_tail(&self, env: &Env, keyspace: &Keyspace, replication: &mut Replication, io: &mut ShardIo) -> Plan {
        let mut plan = Plan::new(&env.slots, replication.applier.socket(io));
        for stretch in &self.stretches {
            for step in stretch.tail() {
                let command = env.commands.get(step.command);
                plan.command(keyspace, command, &stretch.args(step), step.database.into());
            }
        }
        plan.mark_locked();
        plan
    }

    fn plan_locks(
        &self,
        env: &Env,
        replication: &mut Replication,
        counters: &mut Counters,
        io: &mut ShardIo,
        tail: Option<&Plan>,
    ) -> Plan {
        let mut plan = Plan::new(&env.slots, replication.applier.socket(io));
        self.owners.iter().flat_map(|owner| self.keys(owner)).for_each(|(key, mode)| plan.lock_in_mode(*key, *mode));
        if let Some(tail) = tail {
            tail.keys().for_each(|key| plan.lock(key.hash));
        }
        counters.bundles_diverted += 1;
        plan
    }
}

/// Begins a transaction for the stream, and returns its number once it is granted. Returns `None` if the process exits.
async fn check_out(core: &Rc<Core<Shard>>, plan: Plan) -> Option<usize> {
    let (sender, receiver) = core.tasks.oneshot();
    core.with(|shard, io| {
        let socket = shard.replication.applier.socket(io);
        shard.transactor().begin_transaction(io, plan, Work::Task { socket, sender, traits: CombinedFlags::default() });
        io.tick_again();
    });
    let Ok(number) = receiver.await? else { unreachable!("the primary's stream is never refused") };
    Some(number)
}

impl KeyFinder {
    fn add_keys(&self, stretch: &Stretch, owner: ExecutorId, keys: &mut Vec<(KeyHash, Mode)>) {
        for step in stretch.steps_of(owner) {
            let command = self.commands.get(step.command);
            let args = stretch.args(step);
            match step.kind {
                StepKind::Command | StepKind::InBlock if step.key == 0 => {
                    for_each_lock(command, &args, &self.hasher, |key, mode| {
                        keys.push((KeyHash { slot: key.slot, hash: key.hash }, mode))
                    })
                }
                StepKind::Command | StepKind::InBlock | StepKind::Key => {
                    keys.push((self.hasher.hash(args.get(step.key as usize)), Mode::Exclusive))
                }
                StepKind::Publish => {}
            }
        }
    }
}

impl Shard {
    /// Reports that this shard has run its steps of a wave and sent the invalidations for them.
    pub(super) fn finish_wave(&mut self, io: &mut ShardIo, WaveOffer { wave, transaction, .. }: &WaveOffer) {
        self.finish_share(io, wave, *transaction);
    }

    fn finish_share(&mut self, io: &mut ShardIo, wave: &Arc<Wave>, transaction: Option<usize>) {
        if wave.unfinished_shares.fetch_sub(1, AcqRel) > 1 {
            return;
        }
        match transaction {
            None => wave.mark_applied(io),
            Some(transaction) if self.env.id == 0 => self.unlock_wave(io, wave, transaction),
            Some(transaction) => io.post(0, Message::order(Order::UnlockWave { wave: wave.clone(), transaction })),
        }
    }

    pub(in crate::shard) fn unlock_wave(&mut self, io: &mut ShardIo, wave: &Wave, transaction: usize) {
        self.unlock_bundle(io, transaction);
        wave.mark_applied(io);
    }

    fn place_locked_wave(&mut self, io: &mut ShardIo, wave: &Arc<Wave>, transaction: Option<usize>) {
        let shared = &self.env.shared;
        wave.offer(shared, transaction).placement.take_place(false, &shared.sequencer, &shared.tickets);
        let others = wave.owners.iter().filter(|owner| owner.id != self.env.id);
        others.for_each(|owner| io.post(owner.id, Message::BundlesPending));
        self.run_bundles(io);
        io.tick_again();
    }

    /// Runs this shard's steps of a placed wave.
    pub(super) fn run_wave(&mut self, io: &mut ShardIo, WaveOffer { wave, .. }: &WaveOffer) {
        self.run_share(io, wave, Share::Own);
    }

    #[inline(never)]
    fn run_share(&mut self, io: &mut ShardIo, wave: &Wave, share: Share) {
        if !self.data.keyspace().changes.is_empty() {
            self.observed_keys().process_key_changes(io, None);
        }
        self.fairness.note_light_client();
        let mut failures = Vec::new();
        wave.stretches.iter().for_each(|stretch| self.run_steps(io, stretch, share, &mut failures));
        if !failures.is_empty() {
            wave.failures.lock().unwrap_or_else(PoisonError::into_inner).append(&mut failures);
            wave.request_notification();
        }
        // The next wave must know whether this one has caused backpressure.
        self.publish_write_refusal(io);
    }
}
