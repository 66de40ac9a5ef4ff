//! A script's footprint: the keys, locks and effects of one attempt, and how they are committed or rolled back.
//!
//! Invariants
//! - While the script runs, each key that it has touched is either locked by it, or local and unlocked. While it is
//!   suspended, all are locked.
//! - Until it holds the whole node, each key that it has changed has a before-image, and none of its effects are
//!   visible.
//! - An attempt that holds the whole node is never rolled back.

use hashbrown::HashMap;

use super::{Invocation, Need, Scope, declared_keys};
use crate::commands::lookup::CommandId;
use crate::commands::{Command, Flags};
use crate::journal::log::LogBlock;
use crate::keyspace::{BeforeImage, Changes, Hasher, KeyHash, UndoCost};
use crate::pubsub::Kind;
use crate::resp::{Args, Out, OwnedArgs};
use crate::shard::cluster::ScriptSlots;
use crate::shard::limits::{SCRIPT_FETCHES, SCRIPT_KEYS, SCRIPT_UNTOLD_BYTES};
use crate::shard::pipeline::call::Call;
use crate::shard::{Route, Shard, ShardIo};
use crate::tracking::Reader;
use crate::transaction::checkout::{Plan, for_each_claim, lock_key};
use crate::transaction::locks::{Claims, Mode, Ticket};

/// A footprint with capacity for more keys than this is not reused for the next script.
const KEPT_KEYS: usize = 4096;
/// The longest key whose hash is cached in `last_key`.
const KEPT_KEY_BYTES: usize = 256;

/// A key's database and hash.
type Name = (usize, u64);

#[derive(Default)]
pub(super) struct Footprint {
    /// The selected database.
    pub database: usize,
    /// The time that all its commands see.
    pub now_ms: u64,
    /// The reply to TIME. It is frozen as in Redis 7.2, but only for one time slice, so that a loop waiting on it ends.
    pub time_us: Option<u64>,
    /// Whether memory was above `maxmemory` at the start and the script lacks `allow-oom`.
    pub is_out_of_memory: bool,
    /// Whether it has called a write command.
    pub wrote: bool,
    pub reply_needs_fsync: bool,
    /// Whether a message that it published has subscribers.
    pub has_receivers: bool,
    pub log: LogBlock,
    /// The slots that it uses. Set in cluster mode, unless the script comes from the primary.
    pub slots: Option<ScriptSlots>,

    holds_whole_node: bool,
    pub was_suspended: bool,
    /// Whether it has passed `busy-reply-threshold`.
    pub is_busy: bool,
    /// The keys that it has claimed. When it holds the whole node, only those of other shards.
    keys: HashMap<Name, Key>,
    /// The most recent key and its hash. Most calls use the same key as the previous call.
    last_key: Option<(Vec<u8>, KeyHash)>,
    /// The databases of `keys`. A lock covers a key in all databases.
    databases: Vec<usize>,
    /// The local keys that it must lock before it is suspended.
    unlocked: Claims,
    tickets: Vec<Ticket>,
    /// The transaction under which it began.
    transaction: Option<usize>,
    /// The transactions that fetched undeclared keys, in order.
    fetches: Vec<usize>,

    images: Vec<BeforeImage>,
    deferred_effects: Vec<Effect>,
    deferred_bytes: usize,
}

#[derive(Clone, Copy, Default)]
struct Key {
    /// The transaction that checked the key out.
    transaction: Option<usize>,
    was_read: bool,
    has_image: bool,
}

/// A side effect that is deferred until the attempt commits.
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

/// Keys of other shards that a call needs.
pub(super) struct Fetch {
    pub plan: Plan,
    pub keys: Fetched,
    /// Whether the script already holds their locks.
    are_locked: bool,
}

#[derive(Default)]
pub(super) struct Fetched(Vec<Name>);

impl Footprint {
    pub fn defer(&mut self, effect: Effect) {
        self.deferred_bytes += size_of::<Effect>()
            + match &effect {
                Effect::KeyChanges(changes) | Effect::BorrowedKeyChanges(changes) => changes.bytes(),
                Effect::Publish { channel, payload, .. } => channel.len() + payload.len(),
                Effect::MonitorLine(line) => line.len(),
                Effect::TrackedRead(_, args, _) => args.args().iter_from(0).map(<[u8]>::len).sum(),
            };
        self.deferred_effects.push(effect);
    }

    /// Defers a tracked read so that it is recorded again after the commit. The script's earlier writes remove their
    /// keys from the tracking table only then.
    pub fn repeat_read_after_changes(&mut self, call: &Call, args: &Args<'_>, reader: Reader) {
        if self.wrote && !self.deferred_effects.is_empty() {
            self.defer(Effect::TrackedRead(*call, args.to_owned(), reader));
        }
    }

    /// Returns whether the footprint exceeds the limits on rollback state.
    pub fn is_too_large(&self) -> bool {
        self.deferred_bytes > SCRIPT_UNTOLD_BYTES
            || self.keys.len() > SCRIPT_KEYS
            || self.fetches.len() >= SCRIPT_FETCHES
    }

    pub fn can_roll_back(&self) -> bool {
        !self.holds_whole_node
    }

    pub fn holds_anything(&self) -> bool {
        self.holds_whole_node || !self.keys.is_empty()
    }

    pub fn add_fetched(&mut self, keys: Fetched, transaction: usize) {
        self.fetches.push(transaction);
        keys.0.into_iter().for_each(|name| self.add(name, Some(transaction)));
    }

    /// Returns its locks on this shard, and the transactions that hold its other locks.
    pub fn locks(&self) -> (&[Ticket], impl Iterator<Item = usize>) {
        (&self.tickets, self.transaction.iter().chain(&self.fetches).copied())
    }

    fn add(&mut self, name: Name, transaction: Option<usize>) {
        if !self.databases.contains(&name.0) {
            self.databases.push(name.0);
        }
        self.keys.insert(name, Key { transaction, ..Key::default() });
    }

    fn covers(&self, hash: KeyHash) -> bool {
        self.holds_whole_node || self.databases.iter().any(|db| self.keys.contains_key(&(*db, hash.hash)))
    }

    #[inline]
    fn hash(&mut self, hasher: &Hasher, key: &[u8]) -> KeyHash {
        if key.len() > KEPT_KEY_BYTES {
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

impl Shard {
    /// Creates the footprint for a new attempt. Returns `None` if the script must wait for its declared keys.
    pub(super) fn begin_footprint(
        &mut self,
        invocation: &Invocation,
        args: &Args<'_>,
        scope: Scope,
        transaction: Option<usize>,
    ) -> Option<Box<Footprint>> {
        let mut footprint = self.scripts.spare.take().unwrap_or_default();
        let database = usize::from(invocation.origin.database);
        (footprint.database, footprint.now_ms, footprint.transaction) = (database, self.env.now_ms, transaction);
        (footprint.wrote, footprint.reply_needs_fsync, footprint.was_suspended) = (false, false, false);
        (footprint.time_us, footprint.has_receivers, footprint.is_busy) = (None, false, false);
        footprint.holds_whole_node = scope == Scope::WholeNode;
        footprint.log = self.log_of_block(invocation);
        if self.gates.cluster {
            footprint.slots = (!invocation.origin.from_primary).then(|| {
                let mut slots =
                    self.script_slots(declared_keys(args, invocation.keys).next(), invocation.origin.routing);
                slots.may_cross = invocation.program.flags().is_none_or(|flags| flags.allow_cross_slot_keys);
                slots
            });
        }
        for key in declared_keys(args, invocation.keys).filter(|_| scope == Scope::DeclaredKeys) {
            let hash = footprint.hash(self.data.keyspace.hasher(), key);
            if transaction.is_none() && !self.claim_here(&mut footprint, hash) {
                self.recycle_footprint(footprint);
                return None;
            }
            footprint.add((database, hash.hash), transaction);
        }
        Some(footprint)
    }

    /// Claims a key for the script if it is local and unlocked. Returns whether it did.
    fn claim_here(&self, footprint: &mut Footprint, hash: KeyHash) -> bool {
        let is_free = self.env.slots.shard_of(hash.slot) == self.env.id
            && self.transactions.locks().is_free(lock_key(hash), Mode::Exclusive);
        if is_free {
            footprint.unlocked.add(lock_key(hash), Mode::Exclusive);
        }
        is_free
    }

    /// Returns whether the whole node can be claimed without messages or waiting.
    fn is_alone(&self) -> bool {
        self.env.slots.shard_count() == 1 && !self.gates.locks && !self.gates.paused
    }

    pub(super) fn claim_whole_node(&self, footprint: &mut Footprint) -> Result<(), Need> {
        if !footprint.holds_whole_node {
            if !self.is_alone() {
                return Err(Need::WholeNode);
            }
            footprint.holds_whole_node = true;
            footprint.keys.clear();
            footprint.unlocked.add_all(Mode::Exclusive);
        }
        Ok(())
    }

    /// Ensures that a command's keys are available and that its changes can be undone. Returns the hash of its single
    /// key, if that was computed.
    pub(super) fn claim_keys(
        &mut self,
        invocation: &Invocation,
        footprint: &mut Footprint,
        id: CommandId,
        command: &Command,
        args: &Args<'_>,
    ) -> Result<Option<KeyHash>, Need> {
        if footprint.holds_whole_node && self.env.slots.shard_count() == 1 {
            return Ok(None);
        }
        let (mut need, mut single) = (None, None);
        match self.dispatch.route(id) {
            // MOVE uses its one key in two databases.
            Route::One(index) if command.name != "move" => {
                let changes = command.flags.has(Flags::WRITE) || command.flags.has(Flags::MAY_REPLICATE);
                let (db, key) = (footprint.database, args.get(index.into()));
                single = Some(self.claim_key(invocation, footprint, db, key, changes, &mut need));
            }
            _ => for_each_claim(command, args, footprint.database, |db, key, changes| {
                if db < self.data.keyspace.databases() {
                    self.claim_key(invocation, footprint, db, key, changes, &mut need);
                }
            }),
        }
        match need {
            None => Ok(single),
            Some(Need::Keys(mut fetch)) if fetch.are_locked => {
                fetch.plan.mark_locked();
                Err(Need::Keys(fetch))
            }
            Some(need) => Err(need),
        }
    }

    fn claim_key(
        &mut self,
        invocation: &Invocation,
        footprint: &mut Footprint,
        db: usize,
        key: &[u8],
        changes: bool,
        need: &mut Option<Need>,
    ) -> KeyHash {
        let hash = footprint.hash(self.data.keyspace.hasher(), key);
        let (name, is_here) = ((db, hash.hash), self.env.slots.shard_of(hash.slot) == self.env.id);
        match footprint.keys.get(&name).copied() {
            Some(known) if known.has_image || known.was_read && !changes => return hash,
            Some(_) => {}
            None if !is_here => {
                let are_locked = footprint.covers(hash);
                let new = || {
                    let plan =
                        Plan::new(&self.env.slots, invocation.origin.socket).with_client_shard(invocation.client_shard);
                    Need::Keys(Box::new(Fetch { plan, keys: Fetched::default(), are_locked }))
                };
                // Keys that need a lock and keys that do not are fetched separately.
                if let Need::Keys(fetch) = need.get_or_insert_with(new)
                    && fetch.are_locked == are_locked
                {
                    fetch.plan.key(db, hash, key);
                    fetch.keys.0.push(name);
                }
                return hash;
            }
            None if footprint.holds_whole_node => {}
            None if footprint.covers(hash) || self.claim_here(footprint, hash) => footprint.add(name, None),
            None => {
                *need = Some(Need::WholeNode);
                return hash;
            }
        }
        if !footprint.holds_whole_node
            && let Err(more) = self.take_image(footprint, db, hash, key, changes)
        {
            *need = Some(more);
        }
        hash
    }

    /// Saves a key's before-image if the next command may change it. If that would cost more than locking the whole
    /// node, claims the node instead.
    fn take_image(
        &mut self,
        footprint: &mut Footprint,
        db: usize,
        hash: KeyHash,
        key: &[u8],
        changes: bool,
    ) -> Result<(), Need> {
        let most = if self.is_alone() { UndoCost::Small } else { UndoCost::Collection };
        let space = self.data.keyspace_with(hash.slot);
        let known = footprint.keys.entry((db, hash.hash)).or_default();
        known.was_read = true;
        if changes || space.has_due(db, hash, key, footprint.now_ms) {
            let Some(image) = space.before_image(db, hash, key, most) else { return self.claim_whole_node(footprint) };
            known.has_image = true;
            footprint.images.push(image);
        }
        Ok(())
    }

    /// Locks the keys that the script has touched, because other commands are about to run.
    pub(super) fn suspend(
        &mut self,
        io: &mut ShardIo,
        invocation: &Invocation,
        footprint: &mut Footprint,
        need: &Need,
    ) {
        footprint.was_suspended = true;
        if !footprint.unlocked.is_empty() {
            let Some(ticket) = self.transactions.locks.try_acquire(&footprint.unlocked) else {
                unreachable!("no lock is taken on a shard while a script runs there");
            };
            self.transactions.locks.update_gate(&mut self.gates);
            footprint.tickets.push(ticket);
            footprint.unlocked.clear();
        }
        // A command over all keys expects each key to be on its owner.
        let is_task = matches!(need, Need::Task(_));
        if footprint.holds_whole_node && (is_task || footprint.is_too_large()) {
            self.apply_deferred_effects(io, invocation, footprint);
            footprint.keys.clear();
            footprint.deferred_bytes = 0;
            footprint.fetches.drain(..).for_each(|fetch| self.end_transaction(io, fetch));
        }
    }

    /// Commits the attempt. Returns whether its reply reveals writes that are not on disk.
    pub(super) fn commit(&mut self, io: &mut ShardIo, invocation: &Invocation, mut footprint: Box<Footprint>) -> bool {
        let log = std::mem::take(&mut footprint.log);
        if invocation.in_block {
            self.data.begin_block(log);
        } else {
            self.data.log.enter_block(log);
        }
        // Its keys are marked with log batches that were closed without its writes.
        if footprint.was_suspended && footprint.wrote {
            self.note_unsaved();
        }
        for image in footprint.images.drain(..) {
            self.data.keyspace_with(image.slot()).discard_image(image);
        }
        self.apply_deferred_effects(io, invocation, &mut footprint);
        let has_asked_others = footprint.was_suspended || footprint.transaction.is_some();
        let reply_needs_fsync = self.gates.unsaved && (footprint.reply_needs_fsync || has_asked_others);
        self.release_footprint(io, footprint);
        reply_needs_fsync
    }

    pub(super) fn roll_back(&mut self, io: &mut ShardIo, mut footprint: Box<Footprint>) {
        assert!(!footprint.holds_whole_node, "a script that holds the whole node is never rolled back");
        for image in footprint.images.drain(..) {
            self.data.keyspace_with(image.slot()).restore(image);
        }
        (footprint.log, footprint.deferred_effects) = Default::default();
        self.release_footprint(io, footprint);
    }

    fn apply_deferred_effects(&mut self, io: &mut ShardIo, invocation: &Invocation, footprint: &mut Footprint) {
        for effect in std::mem::take(&mut footprint.deferred_effects) {
            match effect {
                Effect::KeyChanges(changes) => {
                    self.process_changes(io, &changes, Some((invocation.client_shard, invocation.origin.socket)));
                }
                Effect::BorrowedKeyChanges(mut changes) => {
                    self.invalidate_borrowed_in(
                        &mut changes,
                        Some((invocation.client_shard, invocation.origin.socket)),
                    );
                    for (change, key) in changes.iter() {
                        let known = footprint.keys.get(&(change.db.into(), change.hash.hash));
                        let Some(transaction) = known.and_then(|known| known.transaction) else {
                            unreachable!("every borrowed key belongs to a transaction");
                        };
                        self.transactions.in_progress.note_for_owner(&self.env, transaction, change, key);
                    }
                }
                Effect::Publish { kind, channel, payload } => {
                    self.publish_now(io, kind, &channel, &payload);
                    if footprint.slots.is_some() {
                        self.publish_on_bus(io, kind, &channel, payload.into());
                    }
                }
                Effect::MonitorLine(line) => self.send_to_monitors(io, &line),
                Effect::TrackedRead(call, args, reader) => self.remember_reads(io, &call, &args.args(), reader),
            }
        }
    }

    fn release_footprint(&mut self, io: &mut ShardIo, mut footprint: Box<Footprint>) {
        // Release in reverse order, so that a key fetched under an earlier lock is returned before that lock is
        // released.
        while let Some(transaction) = footprint.fetches.pop().or_else(|| footprint.transaction.take()) {
            self.end_transaction(io, transaction);
        }
        footprint.tickets.drain(..).for_each(|ticket| self.rounds().release_lock(ticket));
        self.recycle_footprint(footprint);
    }

    fn recycle_footprint(&mut self, mut footprint: Box<Footprint>) {
        if footprint.keys.capacity().max(footprint.unlocked.keys().len()) <= KEPT_KEYS {
            footprint.keys.clear();
            footprint.databases.clear();
            footprint.unlocked.clear();
            footprint.deferred_bytes = 0;
            self.scripts.spare = Some(footprint);
        }
    }
}
