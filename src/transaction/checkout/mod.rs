//! Check-out (locking and borrowing) of keys for multi-shard commands and transactions: the request sent to each shard,
//! and the plan that builds those requests.
//!
//! A [`CheckOut`] travels to the shard that owns its keys, returns with their entries, and travels there again to give
//! them back (the check-in).

use hashbrown::HashMap;

use super::locks::{Claims, LockKey, LockTable, Mode, Ticket};
use super::waiters::KeyId;
use super::watch::Watched;
use crate::base::clock::Now;
use crate::base::transit::{Transit, capacity_of};
use crate::commands::{Command, Error, Flags, KeyAccess, generic, keys};
use crate::keyspace::{Borrowed, Changes, Hasher, KeyHash, Keyspace};
use crate::resp::Args;
use crate::runtime::SocketId;
use crate::slots::SlotMap;
use crate::tracking::Readers;

/// Returns the lock table's identifier for a key. The identifier omits the database number, because a few commands,
/// such as MOVE and COPY, access a database other than the selected one.
pub(crate) fn lock_key(hash: KeyHash) -> LockKey {
    LockKey { db: 0, slot: hash.slot, hash: hash.hash }
}

fn mode(changes: bool) -> Mode {
    if changes { Mode::Exclusive } else { Mode::Shared }
}

/// A command's use of one key.
#[derive(Clone, Copy)]
pub(crate) struct KeyUse<'a> {
    pub db: usize,
    pub hash: KeyHash,
    pub name: &'a [u8],
    pub changes: bool,
}

impl KeyUse<'_> {
    /// Returns whether no lock of the key's shard conflicts with this use.
    #[inline]
    pub(crate) fn is_free<W>(self, locks: &LockTable<W>) -> bool {
        locks.is_free(lock_key(self.hash), mode(self.changes))
    }
}

/// The number of keys that a check-out prefetches together.
const KEY_GROUP: usize = 16;
/// A check-out with more keys does not prefetch them, because they would not stay cached.
const MAX_PREFETCHED_KEYS: usize = 256;
/// The keys, and the bytes of their names, for which a check-out makes room at its first optional key. That is enough
/// for most pipelines of 16 commands.
const RESERVED_KEYS: usize = 24;
const RESERVED_NAME_BYTES: usize = RESERVED_KEYS * 32;

/// One key that a transaction locks and borrows from the shard that owns it.
struct Key {
    db: usize,
    hash: KeyHash,
    start: usize,
    length: usize,
    changes: bool,
    /// For an optional key, the position of its command in the pipeline. 0 for a key that the transaction needs.
    position: usize,
    /// Whether the key's entry was moved out of the owner's table.
    was_moved: bool,
    lent: bool,
    visit: Borrowed,
}

pub struct CheckOut {
    /// The transaction's index on the requesting shard.
    pub transaction: usize,
    /// The client that sent the command.
    pub client: SocketId,
    /// The client's shard, if it is not the requesting shard.
    pub client_shard: Option<usize>,
    /// Whether the request fails, instead of waiting, if its keys are locked by a script that is past
    /// `busy-reply-threshold`.
    pub can_be_refused: bool,
    /// Whether the owner queues the request if its keys are locked, instead of refusing it.
    pub waits: bool,
    /// Whether the enclosing MULTI block or script already holds the locks on these keys.
    pub locked: bool,
    pub claims: Claims,
    keys: Vec<Key>,
    bytes: Vec<u8>,
    /// Keys that must not have changed since they were watched.
    pub watched: Vec<Watched>,
    /// Whether the shard that owns the keys granted the request. That shard fills in this field and the following
    /// fields as its response.
    pub granted: bool,
    /// The error reply, if waiting for the locks failed.
    pub refusal: Option<Error>,
    /// The handle for releasing the granted locks. `None` if the request needed no new locks.
    pub ticket: Option<Ticket>,
    /// Whether a watched key has changed.
    pub watch_failed: bool,
    /// Whether a client is blocked on a writable key.
    pub(crate) has_blocked_clients: bool,
    /// Whether any key-change hook was active on the owner when it lent the keys.
    pub(crate) has_hooks: bool,
    /// Whether a key may have a write that is not durable yet, which the reply gate must wait for.
    pub has_recent_writes: bool,
    /// Whether the transaction is known to have written nothing, although it may hold exclusive locks.
    pub is_unchanged: bool,
    /// The changes that the transaction made to the keys. The shard that owns the keys uses them to run its key-change
    /// hooks, such as WATCH and keyspace notifications.
    pub changes: Changes,
    /// For each writable key, the clients that have read it with CLIENT TRACKING on.
    pub readers: HashMap<Box<[u8]>, Readers>,
    /// A key with blocked clients. Its shard resumes serving those clients when the borrowed keys are returned.
    pub resumes: Option<KeyId>,
    /// Whether a change may wake a blocked move. The keys then return with a [hold](super::blocked_moves).
    pub has_due_move: bool,
    transit: Transit,
}

impl CheckOut {
    pub(crate) fn new(author: SocketId) -> CheckOut {
        CheckOut {
            transaction: 0,
            client: author,
            client_shard: None,
            can_be_refused: false,
            waits: false,
            locked: false,
            claims: Claims::new(),
            keys: Vec::new(),
            bytes: Vec::new(),
            watched: Vec::new(),
            granted: false,
            refusal: None,
            ticket: None,
            watch_failed: false,
            has_blocked_clients: false,
            has_hooks: false,
            has_recent_writes: false,
            is_unchanged: false,
            changes: Changes::default(),
            readers: HashMap::new(),
            resumes: None,
            has_due_move: false,
            transit: Transit::default(),
        }
    }

    /// Creates a request to borrow one key for writing.
    pub fn for_key(author: SocketId, db: usize, hash: KeyHash, key: &[u8]) -> CheckOut {
        let mut checkout = CheckOut::new(author);
        checkout.key(db, hash, key, true);
        checkout
    }

    fn key(&mut self, db: usize, hash: KeyHash, key: &[u8], changes: bool) {
        self.claims.add(lock_key(hash), mode(changes));
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        let (position, was_moved, lent, visit) = (0, false, false, Borrowed::None);
        self.keys.push(Key { db, hash, start, length: key.len(), changes, position, was_moved, lent, visit });
        self.count();
    }

    fn count(&mut self) {
        self.transit.cover([capacity_of(&self.keys), self.bytes.capacity(), self.claims.capacity_bytes()]);
    }

    /// Returns a fresh copy of the request, for a retry after its entries were returned.
    pub fn for_retry(&self) -> CheckOut {
        let fresh = |key: &Key| Key { was_moved: false, lent: false, visit: Borrowed::None, ..*key };
        let mut copy = CheckOut {
            transaction: self.transaction,
            client_shard: self.client_shard,
            can_be_refused: self.can_be_refused,
            claims: self.claims.clone(),
            keys: self.keys.iter().map(fresh).collect(),
            bytes: self.bytes.clone(),
            watched: self.watched.clone(),
            ..CheckOut::new(self.client)
        };
        copy.count();
        copy
    }

    fn use_of(&self, key: &Key) -> KeyUse<'_> {
        KeyUse { db: key.db, hash: key.hash, name: &self.bytes[key.start..][..key.length], changes: key.changes }
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = KeyUse<'_>> {
        self.keys.iter().map(|key| self.use_of(key))
    }

    pub(crate) fn required_keys(&self) -> impl Iterator<Item = KeyUse<'_>> {
        self.keys.iter().filter(|key| key.position == 0).map(|key| self.use_of(key))
    }

    /// Returns whether the request includes a key, with a lock that is strong enough for this use.
    pub(crate) fn covers(&self, wanted: KeyUse<'_>) -> bool {
        let mut same = self.keys.iter().filter(|key| key.hash == wanted.hash).map(|key| self.use_of(key));
        same.any(|key| key.db == wanted.db && key.changes >= wanted.changes && key.name == wanted.name)
    }

    /// Removes the optional keys of the commands after `position`. Returns whether anything is left to request.
    pub(crate) fn keep_keys_up_to(&mut self, position: usize) -> bool {
        self.drop_keys_from(self.keys.iter().position(|key| key.position > position));
        !self.claims.is_empty()
    }

    /// Removes the first optional key that is not available, and all after it, whose commands cannot run either.
    pub(crate) fn drop_unavailable_keys(&mut self, is_available: impl Fn(KeyUse<'_>) -> bool) {
        let first = self.keys.iter().position(|key| key.position > 0 && !is_available(self.use_of(key)));
        self.drop_keys_from(first);
    }

    fn drop_keys_from(&mut self, first: Option<usize>) {
        if let Some(first) = first {
            debug_assert_eq!(self.keys.len(), self.claims.keys().len(), "each key has one claim");
            self.keys.truncate(first);
            self.claims.truncate(first);
        }
    }

    /// Overlaps the cache misses on the keys' places in their owner's table.
    fn prefetch(&self, space: &Keyspace) {
        if !(2..=MAX_PREFETCHED_KEYS).contains(&self.keys.len()) {
            return;
        }
        let mut hashes = [KeyHash::default(); KEY_GROUP];
        for keys in self.keys.chunks(KEY_GROUP) {
            hashes.iter_mut().zip(keys).for_each(|(hash, key)| *hash = key.hash);
            space.prefetch(keys[0].db, &hashes[..keys.len()]);
        }
    }

    /// Overlaps the cache misses on the entries that have arrived from another shard.
    fn prefetch_entries(&self) {
        self.keys.iter().take(MAX_PREFETCHED_KEYS).for_each(|key| key.visit.prefetch());
    }

    pub(crate) fn has_optional_keys(&self) -> bool {
        self.keys.last().is_some_and(|key| key.position > 0)
    }

    /// Iterates over the writable keys, each with its slot.
    pub fn writable_keys(&self) -> impl Iterator<Item = (u16, &[u8])> {
        let writable = self.keys.iter().filter(|key| key.changes);
        writable.map(|key| (key.hash.slot, &self.bytes[key.start..key.start + key.length]))
    }

    /// Takes the requested entries from the keyspace, on the shard that owns them. Writable keys are moved out, and are
    /// handled before read-only keys, which are only lent. This order ensures that a key requested both ways is not
    /// moved while it is lent.
    pub fn collect(&mut self, space: &mut Keyspace, now: Now) {
        self.prefetch(space);
        for changes in [true, false] {
            for key in self.keys.iter_mut().filter(|key| key.changes == changes) {
                let name = &self.bytes[key.start..key.start + key.length];
                key.visit = space.check_out(key.db, key.hash, name, now, changes);
                key.was_moved = matches!(key.visit, Borrowed::Moved(_));
                key.lent = matches!(key.visit, Borrowed::Lent(_));
            }
        }
    }

    /// Inserts the borrowed entries into the temporary keyspace `borrowed`, on the shard that executes the command.
    pub fn visit(&mut self, borrowed: &mut Keyspace) {
        self.prefetch_entries();
        for key in &mut self.keys {
            borrowed.insert_borrowed(key.db, key.hash, std::mem::take(&mut key.visit), key.changes);
        }
    }

    /// Removes the keys' entries from the temporary keyspace `borrowed` after the command has run, so that they can be
    /// returned to their owner.
    pub fn reclaim_entries(&mut self, borrowed: &mut Keyspace) {
        for key in &mut self.keys {
            let name = &self.bytes[key.start..key.start + key.length];
            key.visit = borrowed.remove_borrowed(key.db, key.hash, name);
        }
    }

    /// Copies the records in `changes` that concern this request's keys.
    pub fn take_changes(&mut self, changes: &Changes) {
        for (change, key) in changes.iter() {
            if self.keys.iter().any(|own| own.db == usize::from(change.db) && own.hash == change.hash) {
                self.changes.push(change.db, change.hash, key, change.what);
            }
        }
    }

    /// Reinserts all borrowed entries into the keyspace, on the shard that owns them.
    pub fn put_back(&mut self, space: &mut Keyspace) {
        self.prefetch_entries();
        self.prefetch(space);
        for key in &mut self.keys {
            let visit = std::mem::take(&mut key.visit);
            if key.lent {
                drop(visit);
                space.end_lending(key.db, key.hash, &self.bytes[key.start..key.start + key.length]);
            } else {
                space.check_in(key.db, key.hash, visit, key.was_moved);
            }
        }
    }
}

/// For each participating shard, the request to lock and borrow its keys.
pub(crate) type Parts = Vec<(usize, Box<CheckOut>)>;

/// A builder that groups the keys of a transaction into one lock-and-borrow request per shard.
pub struct Plan {
    slots: SlotMap,
    parts: Vec<Option<Box<CheckOut>>>,
    client: SocketId,
    client_shard: Option<usize>,
}

impl Plan {
    pub fn new(slots: &SlotMap, author: SocketId) -> Plan {
        Plan {
            slots: slots.clone(),
            parts: (0..slots.shard_count()).map(|_| None).collect(),
            client: author,
            client_shard: None,
        }
    }

    /// Records which shard the requesting client is on.
    pub fn with_client_shard(self, shard_index: usize) -> Plan {
        Plan { client_shard: Some(shard_index), ..self }
    }

    fn part(&mut self, shard: usize) -> &mut CheckOut {
        let (author, author_core) = (self.client, self.client_shard);
        self.parts[shard]
            .get_or_insert_with(|| Box::new(CheckOut { client_shard: author_core, ..CheckOut::new(author) }))
    }

    /// Adds all keys of a command that will run in database `db`. Keys in a nonexistent database are skipped.
    pub fn command(&mut self, space: &Keyspace, command: &Command, args: &Args<'_>, db: usize) {
        for_each_claim(command, args, db, |db, key, changes| {
            if db >= space.databases() {
                return;
            }
            let hash = space.hasher().hash(key);
            let shard = self.slots.shard_of(hash.slot);
            self.part(shard).key(db, hash, key, changes);
        });
    }

    /// Adds one writable key.
    pub fn key(&mut self, db: usize, hash: KeyHash, key: &[u8]) {
        self.part(self.slots.shard_of(hash.slot)).key(db, hash, key, true);
    }

    /// Adds a key that its owner may leave out, for the pipelined command at `position`, counted from 1. Optional keys
    /// must be added last, in the order of their commands.
    pub(crate) fn optional_key(&mut self, key: KeyUse<'_>, position: usize) {
        let part = self.part(self.slots.shard_of(key.hash.slot));
        if part.covers(key) {
            return;
        }
        if !part.has_optional_keys() {
            part.keys.reserve(RESERVED_KEYS);
            part.claims.reserve(RESERVED_KEYS);
            part.bytes.reserve(RESERVED_NAME_BYTES);
        }
        part.key(key.db, key.hash, key.name, key.changes);
        if let Some(added) = part.keys.last_mut() {
            added.position = position;
        }
    }

    /// Removes the optional keys of the commands after `position`.
    pub(crate) fn drop_keys_after(&mut self, position: usize) {
        for part in &mut self.parts {
            part.take_if(|part| !part.keep_keys_up_to(position));
        }
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = KeyUse<'_>> {
        self.parts.iter().flatten().flat_map(|part| part.keys())
    }

    pub(crate) fn key_count(&self) -> usize {
        self.parts.iter().flatten().map(|part| part.keys.len()).sum()
    }

    /// Returns a hash of the keys, their databases and their lock modes that does not depend on their order.
    pub(crate) fn fingerprint(&self) -> u64 {
        let of_key = |key: KeyUse<'_>| (key.hash.hash ^ key.db as u64).rotate_left(key.changes.into());
        self.keys().map(of_key).fold(0, u64::wrapping_add)
    }

    /// Adds an exclusive lock on a key without borrowing the key's entry from the shard that owns it.
    pub fn lock(&mut self, hash: KeyHash) {
        self.lock_in_mode(hash, Mode::Exclusive);
    }

    /// Adds a lock on a key without borrowing the key's entry from the shard that owns it.
    pub fn lock_in_mode(&mut self, hash: KeyHash, mode: Mode) {
        self.part(self.slots.shard_of(hash.slot)).claims.add(lock_key(hash), mode);
    }

    /// Adds a lock on the whole of one shard.
    pub fn all_of(&mut self, shard: usize, mode: Mode) {
        self.part(shard).claims.add_all(mode);
    }

    /// Adds a lock on the whole of each given shard.
    pub fn all_of_each(&mut self, shards: &[usize], mode: Mode) {
        shards.iter().for_each(|shard| self.all_of(*shard, mode));
    }

    pub fn watched(&mut self, watched: Watched) {
        let shard = self.slots.shard_of(watched.hash.slot);
        let part = self.part(shard);
        part.claims.add(lock_key(watched.hash), Mode::Shared);
        part.watched.push(watched);
    }

    /// Returns whether any shard other than `here` is involved.
    pub fn involves_other_shards(&self, here: usize) -> bool {
        self.parts.iter().enumerate().any(|(shard, part)| shard != here && part.is_some())
    }

    /// Marks the request for every shard as needing no new locks, because the caller already holds them.
    pub fn mark_locked(&mut self) {
        self.parts.iter_mut().flatten().for_each(|part| part.locked = true);
    }

    /// Returns the lock-and-borrow request for each participating shard, in ascending shard order.
    pub fn into_parts(self) -> Parts {
        self.parts.into_iter().enumerate().filter_map(|(shard, part)| part.map(|part| (shard, part))).collect()
    }
}

impl From<Plan> for Parts {
    fn from(plan: Plan) -> Parts {
        plan.into_parts()
    }
}

/// Calls `f` for each key of a command, with the database, the key, and whether the key needs an exclusive lock. If the
/// arguments are malformed, `f` is not called, because the command will be rejected.
///
/// A command that writes any key locks all its keys exclusively, even those that it only reads. Under a shared lock, an
/// expired source key could not be deleted. The primary would then treat the key as missing, while a replica that
/// re-executes the command would still see it.
pub(crate) fn for_each_claim(command: &Command, args: &Args<'_>, db: usize, mut f: impl FnMut(usize, &[u8], bool)) {
    let writes = command.flags.has(Flags::WRITE);
    // PFCOUNT is not a write command, but changes the value by caching its result there.
    let updates_cache = command.flags.has(Flags::MAY_REPLICATE);
    let is_changed = |access: KeyAccess| {
        let written = writes && (!access.has(KeyAccess::RO) || access.has(KeyAccess::CHANGED));
        written || updates_cache && access.has(KeyAccess::RW)
    };
    let Ok(changes) = keys::has_access(command, args, is_changed) else { return };
    _ = keys::for_each_key(command, args, |index| {
        let key = args.get(index);
        match command.name {
            "copy" if index == 2 => f(generic::copy_destination_db(args, db), key, changes),
            "move" => {
                f(db, key, changes);
                generic::move_destination_db(args).into_iter().for_each(|target| f(target, key, changes));
            }
            _ => f(db, key, changes),
        }
    });
}

/// Calls `f` with the lock that a command needs on each of its keys.
pub(crate) fn for_each_lock(command: &Command, args: &Args<'_>, hasher: &Hasher, mut f: impl FnMut(LockKey, Mode)) {
    for_each_claim(command, args, 0, |_, key, changes| f(lock_key(hasher.hash(key)), mode(changes)));
}

#[cfg(test)]
mod tests;
