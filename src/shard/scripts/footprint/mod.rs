//! A script's footprint: the keys, locks and effects of one attempt to run it, and how they are committed or rolled
//! back.
//!
//! Invariants
//! - While the script runs, each key that it has touched is either locked by it, or local and unlocked. While it is
//!   suspended, all are locked.
//! - Until it holds the whole-node lock, the changed parts or the old value (before-image) of each changed key are
//!   saved, and none of its effects are visible.
//! - An attempt that holds the whole-node lock is never rolled back. It borrows whole tables instead of keys.

mod claims;

use hashbrown::HashMap;

use super::expected::KeySet;
use super::invocation::Invocation;
use super::{Need, Scope, Scripts};
use crate::base::swarm::{rare_path, threshold};
use crate::journal::log::LogBlock;
use crate::keyspace::{Changes, Hasher, KeyHash, UndoLog};
use crate::pubsub::Kind;
use crate::resp::{Args, Out, OwnedArgs};
use crate::session::hold::{Hold, UnloggedWrite};
use crate::shard::cluster::ScriptSlots;
use crate::shard::data::Data;
use crate::shard::limits::{SCRIPT_DEFERRED_BYTES, SCRIPT_FETCHES, SCRIPT_KEYS};
use crate::shard::pipeline::call::Call;
use crate::shard::rebalance::key_usage::KeySample;
use crate::shard::transactions::loans::Loans;
use crate::shard::{Env, Shard, ShardIo};
use crate::tracking::Reader;
use crate::transaction::checkout::{KeyUse, Plan};
use crate::transaction::locks::{Claims, Ticket};
use claims::KeyClaims;

/// A `Footprint` whose key table has grown beyond this capacity is freed instead of reused for the next script.
const MAX_REUSED_KEY_CAPACITY: usize = 4096;
/// The deferred effects for which a reused `Footprint` keeps room.
const MAX_REUSED_EFFECTS: usize = 32;
/// The longest key whose hash is cached in `last_key`.
const MAX_CACHED_KEY_BYTES: usize = 256;

/// A key's database and hash.
type DatabaseAndKeyHash = (usize, u64);

#[derive(Default)]
pub(super) struct Footprint {
    /// The selected database.
    pub database: usize,
    /// The frozen time that all of the script's commands see.
    pub now_ms: u64,
    /// The time that TIME returns to the script. It is frozen as in Redis 7.2, but only for one time slice, so that a
    /// loop that waits for TIME to advance can end.
    pub time_us: Option<u64>,
    /// Whether memory was above `maxmemory` at the start and the script lacks `allow-oom`.
    pub is_out_of_memory: bool,
    /// Whether the script has called a write command.
    pub wrote: bool,
    /// What the script's reply must wait for in the reply gate.
    pub hold: Hold,
    /// Set if the script's effects were applied before its end, while the reply gate is on.
    unlogged: Option<UnloggedWrite>,
    /// Whether a message that the script published has subscribers.
    pub has_receivers: bool,
    pub log: LogBlock,
    /// The slots that the script uses. Set in cluster mode, unless the script comes from the primary.
    pub slots: Option<ScriptSlots>,
    /// The keys used so far, if this attempt is sampled for the balancer.
    pub sample: Option<KeySample>,

    holds_whole_node: bool,
    pub was_suspended: bool,
    /// Whether the script has run longer than `busy-reply-threshold`.
    pub is_busy: bool,
    /// The keys that the script has reserved for its use. Empty while the script holds the whole-node lock.
    keys: HashMap<DatabaseAndKeyHash, Key>,
    /// The keys that the script has asked for without declaring or expecting them.
    pub undeclared: KeySet,
    /// The most recent key and its hash. Most calls use the same key as the previous call.
    last_key: Option<(Vec<u8>, KeyHash)>,
    /// The databases that occur in `keys`. Needed because a lock on a key name covers that name in all databases.
    databases: Vec<usize>,
    /// The local keys that the script must lock before it is suspended.
    unlocked: Claims,
    tickets: Vec<Ticket>,
    /// The transaction under which the script began.
    pub transaction: Option<usize>,
    /// The transactions that fetched undeclared keys, in order.
    fetches: Vec<usize>,
    pub loans: Loans,

    undo: UndoLog,
    deferred_effects: Vec<Effect>,
    deferred_bytes: usize,
}

#[derive(Clone, Copy, Default)]
struct Key {
    /// The transaction that locked the key and borrowed it from its shard, if any.
    transaction: Option<usize>,
    was_read: bool,
    has_image: bool,
}

/// A side effect of a script that is deferred until the script commits, so that a rollback can discard it.
pub(super) enum Effect {
    KeyChanges(Changes),
    /// Changes to keys borrowed from other shards.
    BorrowedKeyChanges(Changes),
    Publish {
        kind: Kind,
        channel: Vec<u8>,
        payload: Vec<u8>,
    },
    MonitorLine(Out),
    /// A read by a client with client-side caching.
    TrackedRead(Call, OwnedArgs, Reader),
}

/// Keys on other shards that a script's `redis.call` needs.
pub(super) struct Fetch {
    pub plan: Plan,
    pub keys: FetchedKeys,
    /// Whether the script already holds their locks.
    are_locked: bool,
}

#[derive(Default)]
pub(super) struct FetchedKeys(Vec<DatabaseAndKeyHash>);

impl Footprint {
    /// Restores the old values of the keys that the script changed, and drops its logged writes and deferred effects.
    pub(super) fn roll_back(&mut self, data: &mut Data) {
        rare_path!("a script is rolled back");
        assert!(!self.holds_whole_node, "a script that holds the whole node is never rolled back");
        // These keys may hold a renamed string, which would have to be copied to undo its earlier edits.
        for image in self.undo.images().filter(|image| self.keys.get(&image.name()).is_some_and(|key| key.has_image)) {
            data.keyspace_with(image.slot()).clear_for(image);
        }
        while let Some(slot) = self.undo.last_slot() {
            self.undo.undo_last(data.keyspace_with(slot));
        }
        self.log = LogBlock::default();
        self.deferred_effects = Vec::new();
    }

    /// Collects write log entries in the script's own buffer until [`Footprint::leave_log`] is called. If `replicates`
    /// is false, only expiries are logged.
    #[inline]
    pub(super) fn enter_log(&mut self, data: &mut Data, replicates: bool) {
        data.begin_block(std::mem::take(&mut self.log));
        data.set_unlogged(!replicates);
    }

    #[inline]
    pub(super) fn leave_log(&mut self, data: &mut Data) {
        data.set_unlogged(false);
        self.log = data.log_mut().leave_block();
    }

    pub(super) fn defer(&mut self, effect: Effect) {
        self.deferred_bytes += size_of::<Effect>()
            + match &effect {
                Effect::KeyChanges(changes) | Effect::BorrowedKeyChanges(changes) => changes.bytes(),
                Effect::Publish { channel, payload, .. } => channel.len() + payload.len(),
                Effect::MonitorLine(line) => line.len(),
                Effect::TrackedRead(_, args, _) => args.args().iter_from(0).map(<[u8]>::len).sum(),
            };
        self.deferred_effects.push(effect);
    }

    /// Arranges for a read by a tracking client to be recorded again after the script commits. The commit removes the
    /// keys that the script wrote from the tracking table, which would also erase a later read of those keys.
    pub(super) fn repeat_read_after_changes(&mut self, call: &Call, args: &Args<'_>, reader: Reader) {
        if self.wrote && !self.deferred_effects.is_empty() {
            self.defer(Effect::TrackedRead(*call, args.to_owned(), reader));
        }
    }

    /// Returns whether the script has too many keys, fetches or deferred effects to keep the state for a rollback.
    /// Under the whole-node lock, it then applies its effects and returns its tables.
    pub(super) fn is_too_large(&self) -> bool {
        self.deferred_bytes > SCRIPT_DEFERRED_BYTES
            || self.keys.len() + self.loans.uses() > threshold!(SCRIPT_KEYS)
            || self.fetches.len() >= threshold!(SCRIPT_FETCHES)
    }

    pub(super) fn can_roll_back(&self) -> bool {
        !self.holds_whole_node
    }

    /// Returns the undeclared keys that this attempt has used or asked for.
    pub(super) fn undeclared_keys(&self, invocation: &Invocation) -> KeySet {
        let mut keys = self.undeclared.clone();
        let was_used = |key: &KeyUse<'_>| self.keys.get(&(key.db, key.hash.hash)).is_some_and(|key| key.was_read);
        invocation.expected_keys().filter(was_used).for_each(|key| keys.insert(key));
        keys
    }

    pub(super) fn holds_anything(&self) -> bool {
        self.holds_whole_node || !self.keys.is_empty()
    }

    pub(super) fn add_fetched(&mut self, keys: FetchedKeys, transaction: usize) {
        self.fetches.push(transaction);
        keys.0.into_iter().for_each(|name| self.add(name, Some(transaction)));
    }

    /// Returns the script's locks on this shard, and the transactions that hold its other locks.
    pub(super) fn locks(&self) -> (&[Ticket], impl Iterator<Item = usize>) {
        (&self.tickets, self.transaction.iter().chain(&self.fetches).copied())
    }

    fn add(&mut self, name: DatabaseAndKeyHash, transaction: Option<usize>) {
        if !self.databases.contains(&name.0) {
            self.databases.push(name.0);
        }
        self.keys.insert(name, Key { transaction, ..Key::default() });
    }

    fn covers(&self, hash: KeyHash) -> bool {
        self.databases.iter().any(|db| self.keys.contains_key(&(*db, hash.hash)))
    }

    #[inline]
    fn hash(&mut self, hasher: &Hasher, key: &[u8]) -> KeyHash {
        if key.len() > MAX_CACHED_KEY_BYTES {
            return hasher.hash(key);
        }
        let (last, hash) = self.last_key.get_or_insert_with(|| (Vec::new(), hasher.hash(b"")));
        if last != key {
            key.clone_into(last);
            *hash = hasher.hash(key);
        }
        *hash
    }
}

impl Scripts {
    /// Returns an empty `Footprint` (keys, locks and effects) for a new attempt to run a script. `transaction` holds
    /// the locks of `scope`.
    #[inline]
    pub(super) fn new_footprint(
        &mut self,
        env: &Env,
        data: &mut Data,
        invocation: &Invocation,
        scope: Scope,
        transaction: Option<usize>,
    ) -> Box<Footprint> {
        let mut footprint = self.spare.take().unwrap_or_default();
        let database = usize::from(invocation.origin.database);
        footprint.database = database;
        footprint.now_ms = env.now.unix_ms;
        footprint.transaction = transaction;
        footprint.wrote = false;
        footprint.hold = Hold::NONE;
        footprint.was_suspended = false;
        footprint.time_us = None;
        footprint.has_receivers = false;
        footprint.is_busy = false;
        footprint.holds_whole_node = scope == Scope::WholeNode;
        footprint.log = invocation.take_block_log(data);
        footprint
    }

    /// Compares the keys that a script has expected with those that it has used by its end.
    pub(super) fn review_expected_keys(&mut self, invocation: &Invocation, footprint: &Footprint) {
        let is_unused =
            |key: &KeyUse<'_>| footprint.keys.get(&(key.db, key.hash.hash)).is_some_and(|key| !key.was_read);
        let unused = invocation.expected_keys().filter(is_unused).collect();
        let needed_locks = footprint.transaction.is_some() && !footprint.holds_whole_node;
        self.expectations.review(&invocation.program, &unused, &footprint.undeclared, needed_locks);
    }

    /// Keeps a `Footprint`'s allocations for the next script, unless they have grown large.
    #[inline]
    pub(super) fn recycle(&mut self, mut footprint: Box<Footprint>) {
        if footprint.keys.capacity().max(footprint.unlocked.keys().len()) <= MAX_REUSED_KEY_CAPACITY {
            footprint.keys.clear();
            footprint.undeclared.clear();
            footprint.databases.clear();
            footprint.undo.clear();
            footprint.unlocked.clear();
            footprint.deferred_effects.shrink_to(MAX_REUSED_EFFECTS);
            footprint.deferred_bytes = 0;
            self.spare = Some(footprint);
        }
    }
}

impl Shard {
    /// Locks the keys that the script has touched, because other commands are about to run. Returns false if a
    /// sequenced command on one of them has taken effect meanwhile, in which case the script must be rolled back.
    pub(super) fn suspend_script(
        &mut self,
        io: &mut ShardIo,
        invocation: &Invocation,
        footprint: &mut Footprint,
        need: &Need,
    ) -> bool {
        footprint.was_suspended = true;
        if !footprint.unlocked.is_empty() {
            let Some(ticket) = self.transactions.locks.try_acquire(&mut self.gates, &footprint.unlocked) else {
                return false;
            };
            footprint.tickets.push(ticket);
            footprint.unlocked.clear();
        }
        let owners_need_tables = match need {
            // A multi-shard command such as KEYS expects each key to be on the shard that owns it.
            Need::Task(_) => true,
            // Only the owner can send the old values that its snapshot has got during the time slice.
            Need::Turn => footprint.loans.delays_snapshot(),
            // One command may need several tables at once, however many keys it has.
            Need::Tables(_) => return true,
            Need::Keys(_) | Need::LockedKey | Need::WholeNode => false,
        };
        if footprint.holds_whole_node && (owners_need_tables || footprint.is_too_large()) {
            if footprint.unlogged.is_none() && (footprint.wrote || !footprint.deferred_effects.is_empty()) {
                footprint.unlogged = self.data.reply_gate_mut().begin_unlogged_write(&self.env);
            }
            self.apply_deferred_effects(io, invocation, footprint);
            footprint.deferred_bytes = 0;
            footprint.loans.return_tables(&mut self.data, &mut self.tracking, io);
        }
        true
    }

    fn apply_deferred_effects(&mut self, io: &mut ShardIo, invocation: &Invocation, footprint: &mut Footprint) {
        for effect in footprint.deferred_effects.drain(..) {
            match effect {
                Effect::KeyChanges(changes) => {
                    self.observed_keys().process_changes(
                        io,
                        &changes,
                        Some((invocation.client_shard, invocation.origin.socket)),
                    );
                    self.data.keyspace_mut().changes.recycle(changes);
                }
                Effect::BorrowedKeyChanges(mut changes) => {
                    self.invalidator().invalidate_borrowed_in(
                        &mut changes,
                        Some((invocation.client_shard, invocation.origin.socket)),
                    );
                    for (change, key) in changes.iter() {
                        let known = footprint.keys.get(&(change.db.into(), change.hash.hash));
                        match known.and_then(|known| known.transaction) {
                            Some(number) => {
                                self.transactions.in_progress.note_for_owner(&self.env, number, change, key)
                            }
                            None => footprint.loans.note_for_owner(&self.env, change, key),
                        }
                    }
                    self.data.borrowed().changes.recycle(changes);
                }
                Effect::Publish { kind, channel, payload } => {
                    self.publisher().publish_now(io, kind, &channel, &payload);
                    if footprint.slots.is_some() {
                        self.cluster.publish_on_bus(&self.env, io, kind, &channel, payload.into());
                    }
                }
                Effect::MonitorLine(line) => {
                    self.monitors.send(&self.env, &mut self.clients, &mut self.pubsub, io, &line)
                }
                Effect::TrackedRead(call, args, reader) => self.remember_reads(io, &call, &args.args(), reader),
            }
        }
    }

    #[inline]
    pub(super) fn key_claims(&mut self) -> KeyClaims<'_> {
        KeyClaims {
            env: &self.env,
            gates: &mut self.gates,
            locks: &mut self.transactions.locks,
            transactions: &self.transactions.in_progress,
            data: &mut self.data,
        }
    }

    /// Commits a script's writes and deferred effects. Returns what its reply must wait for.
    pub(super) fn commit(&mut self, io: &mut ShardIo, invocation: &Invocation, mut footprint: Box<Footprint>) -> Hold {
        let log = std::mem::take(&mut footprint.log);
        if self.gates.holds_replies && log.bytes() == 0 {
            footprint.locks().1.for_each(|transaction| self.transactions.in_progress.mark_unchanged(transaction));
        } else if footprint.was_suspended {
            // The keys were marked as written in earlier ticks, whose log batches lack the script's writes.
            let gate = self.data.reply_gate_mut();
            if footprint.holds_whole_node {
                gate.note_write_to_any_key();
            }
            gate.note_writes(footprint.keys.keys().map(|(_, hash)| *hash));
        }
        if invocation.in_block {
            self.data.begin_block(log);
        } else {
            self.data.log_mut().enter_block(log);
        }
        footprint.unlogged = None;
        for image in footprint.undo.take_images() {
            self.data.keyspace_with(image.slot()).discard_image(image);
        }
        if !footprint.deferred_effects.is_empty() {
            let outer = self
                .pubsub
                .fix_audience_of_script(&self.clients, invocation.in_block.then_some(invocation.origin.socket));
            self.apply_deferred_effects(io, invocation, &mut footprint);
            self.pubsub.fix_audience(outer);
        }
        if invocation.in_block {
            self.transactions.block_loans = std::mem::take(&mut footprint.loans);
        }
        let hold = footprint.hold;
        self.release_footprint(io, footprint);
        hold
    }

    /// Ends the transactions that a script has started, and releases its locks.
    pub(super) fn release_footprint(&mut self, io: &mut ShardIo, mut footprint: Box<Footprint>) {
        footprint.loans.return_tables(&mut self.data, &mut self.tracking, io);
        if let Some(number) = footprint.transaction.filter(|_| footprint.databases.len() > 1) {
            self.transactions.close_run(number);
        }
        // Release in reverse order, so that a key fetched under an earlier lock is returned before that lock is
        // released.
        while let Some(transaction) = footprint.fetches.pop().or_else(|| footprint.transaction.take()) {
            self.end_transaction(io, transaction);
        }
        footprint.tickets.drain(..).for_each(|ticket| self.rounds().release_lock(ticket));
        self.scripts.recycle(footprint);
    }
}
