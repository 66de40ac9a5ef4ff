//! What one core is asked for on behalf of a command or transaction whose keys are on several cores, and the plan of who is asked for what.
//!
//! A [`CheckOut`] travels to the owner of its keys, comes back with their entries, and goes there again to check them in.

use hashbrown::HashMap;

use super::locks::{Claims, LockKey, Mode, Ticket};
use super::waiters::Name;
use super::watch::Watched;
use crate::commands::{Command, Error, Flags, KeyAccess, generic, keys};
use crate::keyspace::{Borrowed, Changes, Hasher, KeyHash, Keyspace};
use crate::resp::Args;
use crate::runtime::SocketId;
use crate::slots::SlotMap;
use crate::tracking::Readers;

/// A key as the lock table knows it. Databases are not told apart, as a few commands reach into another one than the client's.
pub fn lock_key(hash: KeyHash) -> LockKey {
    LockKey { db: 0, slot: hash.slot, hash: hash.hash }
}

fn mode(changes: bool) -> Mode {
    if changes { Mode::Exclusive } else { Mode::Shared }
}

/// One key that travels.
struct Key {
    db: usize,
    hash: KeyHash,
    start: usize,
    length: usize,
    changes: bool,
    /// It was handed out as an entry, so the owner misses one.
    was_there: bool,
    lent: bool,
    visit: Borrowed,
}

pub struct CheckOut {
    /// The transaction on the core that asks.
    pub transaction: usize,
    /// The client whose command it is.
    pub author: SocketId,
    /// Its core, if that is not the one that asks.
    pub author_core: Option<usize>,
    /// It does not wait for a script that has run for too long.
    pub can_be_refused: bool,
    /// Whether the owner is to wait until everything is free, or to refuse.
    pub waits: bool,
    /// The locks are held already, by the block that this is a step of.
    pub locked: bool,
    pub claims: Claims,
    keys: Vec<Key>,
    bytes: Vec<u8>,
    /// Keys that must not have changed since they were watched.
    pub watched: Vec<Watched>,
    /// From here on the owner's answer.
    pub granted: bool,
    /// Why it has waited in vain.
    pub refusal: Option<Error>,
    /// The lock, if one was needed.
    pub ticket: Option<Ticket>,
    /// A watched key has changed.
    pub broken: bool,
    /// A key may have a write that is not on disk (`appendfsync always`).
    pub unsaved: bool,
    /// What was done to the keys, for the owner to tell.
    pub changes: Changes,
    /// The tracking clients that have read those keys which may change.
    pub readers: HashMap<Box<[u8]>, Readers>,
    /// A key of the owner whose waiters are to be served from here on.
    pub resumes: Option<Name>,
}

impl CheckOut {
    fn new(author: SocketId) -> CheckOut {
        CheckOut {
            transaction: 0,
            author,
            author_core: None,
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
            broken: false,
            unsaved: false,
            changes: Changes::default(),
            readers: HashMap::new(),
            resumes: None,
        }
    }

    /// One key that may change, whose lock is held.
    pub fn of_one(author: SocketId, db: usize, hash: KeyHash, key: &[u8]) -> CheckOut {
        let mut checkout = CheckOut::new(author);
        checkout.key(db, hash, key, true);
        checkout
    }

    fn key(&mut self, db: usize, hash: KeyHash, key: &[u8], changes: bool) {
        self.claims.add(lock_key(hash), mode(changes));
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        let (was_there, lent, visit) = (false, false, Borrowed::None);
        self.keys.push(Key { db, hash, start, length: key.len(), changes, was_there, lent, visit });
    }

    /// The same wish once more, after its entries went back.
    pub fn again(&self) -> CheckOut {
        let fresh = |key: &Key| Key { was_there: false, lent: false, visit: Borrowed::None, ..*key };
        CheckOut {
            transaction: self.transaction,
            author_core: self.author_core,
            can_be_refused: self.can_be_refused,
            claims: self.claims.clone(),
            keys: self.keys.iter().map(fresh).collect(),
            bytes: self.bytes.clone(),
            watched: self.watched.clone(),
            ..CheckOut::new(self.author)
        }
    }

    /// The keys that may change, each with its slot.
    pub fn writable_keys(&self) -> impl Iterator<Item = (u16, &[u8])> {
        let writable = self.keys.iter().filter(|key| key.changes);
        writable.map(|key| (key.hash.slot, &self.bytes[key.start..key.start + key.length]))
    }

    /// On the owner: takes the entries along. Those that may change go first: a key that is named twice must not be lent and then moved.
    pub fn collect(&mut self, space: &mut Keyspace, now_ms: u64) {
        for changes in [true, false] {
            for key in self.keys.iter_mut().filter(|key| key.changes == changes) {
                let name = &self.bytes[key.start..key.start + key.length];
                key.visit = space.check_out(key.db, key.hash, name, now_ms, changes);
                key.was_there = matches!(key.visit, Borrowed::Moved(_));
                key.lent = matches!(key.visit, Borrowed::Lent(_));
            }
        }
    }

    /// On the executing core: lets the entries in.
    pub fn visit(&mut self, borrowed: &mut Keyspace) {
        for key in &mut self.keys {
            borrowed.insert_borrowed(key.db, key.hash, std::mem::take(&mut key.visit), key.changes);
        }
    }

    /// On the executing core: takes along what stands under the keys now.
    pub fn leave(&mut self, borrowed: &mut Keyspace) {
        for key in &mut self.keys {
            let name = &self.bytes[key.start..key.start + key.length];
            key.visit = borrowed.remove_borrowed(key.db, key.hash, name);
        }
    }

    /// Takes over those notes that are of its keys.
    pub fn take_changes(&mut self, changes: &Changes) {
        for (change, key) in changes.iter() {
            if self.keys.iter().any(|own| own.db == usize::from(change.db) && own.hash == change.hash) {
                self.changes.push(change.db, change.hash, key, change.what);
            }
        }
    }

    /// On the owner: puts everything back.
    pub fn put_back(&mut self, space: &mut Keyspace) {
        for key in &mut self.keys {
            let visit = std::mem::take(&mut key.visit);
            if key.lent {
                drop(visit);
                space.end_lending(key.db, key.hash, &self.bytes[key.start..key.start + key.length]);
            } else {
                space.check_in(key.db, key.hash, visit, key.was_there);
            }
        }
    }
}

/// What is asked of each core.
pub type Parts = Vec<(usize, Box<CheckOut>)>;

/// Who is to be asked for what.
pub struct Plan {
    slots: SlotMap,
    parts: Vec<Option<Box<CheckOut>>>,
    author: SocketId,
    author_core: Option<usize>,
}

impl Plan {
    pub fn new(slots: &SlotMap, author: SocketId) -> Plan {
        Plan { slots: slots.clone(), parts: (0..slots.cores()).map(|_| None).collect(), author, author_core: None }
    }

    /// The author is a client of that core.
    pub fn for_client_of(self, core: usize) -> Plan {
        Plan { author_core: Some(core), ..self }
    }

    fn part(&mut self, shard: usize) -> &mut CheckOut {
        let (author, author_core) = (self.author, self.author_core);
        self.parts[shard].get_or_insert_with(|| Box::new(CheckOut { author_core, ..CheckOut::new(author) }))
    }

    /// All keys of a command that is about to run in that database. A database that is not there has none.
    pub fn command(&mut self, space: &Keyspace, command: &Command, args: &Args<'_>, db: usize) {
        for_each_claim(command, args, db, |db, key, changes| {
            if db >= space.databases() {
                return;
            }
            let hash = space.hasher().hash(key);
            let shard = self.slots.core_of(hash.slot);
            self.part(shard).key(db, hash, key, changes);
        });
    }

    /// One key that may change.
    pub fn key(&mut self, db: usize, hash: KeyHash, key: &[u8]) {
        self.part(self.slots.core_of(hash.slot)).key(db, hash, key, true);
    }

    /// The exclusive lock of a key whose entry stays with its owner.
    pub fn lock(&mut self, hash: KeyHash) {
        self.part(self.slots.core_of(hash.slot)).claims.add(lock_key(hash), Mode::Exclusive);
    }

    /// Everything on a core.
    pub fn all_of(&mut self, shard: usize, mode: Mode) {
        self.part(shard).claims.add_all(mode);
    }

    /// Everything there is.
    pub fn all(&mut self, mode: Mode) {
        (0..self.parts.len()).for_each(|shard| self.all_of(shard, mode));
    }

    pub fn watched(&mut self, watched: Watched) {
        let shard = self.slots.core_of(watched.hash.slot);
        let part = self.part(shard);
        part.claims.add(lock_key(watched.hash), Mode::Shared);
        part.watched.push(watched);
    }

    /// Whether any core but this one is asked.
    pub fn is_away(&self, here: usize) -> bool {
        self.parts.iter().enumerate().any(|(shard, part)| shard != here && part.is_some())
    }

    /// Who asks has all the locks.
    pub fn need_no_locks(&mut self) {
        self.parts.iter_mut().flatten().for_each(|part| part.locked = true);
    }

    /// By shard, ascending.
    pub fn into_parts(self) -> Parts {
        self.parts.into_iter().enumerate().filter_map(|(shard, part)| part.map(|part| (shard, part))).collect()
    }
}

/// Calls `f` with database and name of each key that a command names, and whether it may change there. Of no key behind arguments that
/// do not make sense: the handler refuses those.
///
/// A command that changes a key has those that it reads for itself, too: replicas are told of the command and read them again. Were they shared, one whose
/// time passes meanwhile would have to stay, unseen here and found there.
pub fn for_each_claim(command: &Command, args: &Args<'_>, db: usize, mut f: impl FnMut(usize, &[u8], bool)) {
    let Ok(keys) = keys::keys(command, args) else { return };
    let writes = command.flags.has(Flags::WRITE);
    // PFCOUNT keeps in the value what it has counted.
    let touches_up = command.flags.has(Flags::MAY_REPLICATE);
    let is_changed = |access: KeyAccess| {
        let written = writes && (!access.has(KeyAccess::RO) || access.has(KeyAccess::CHANGED));
        written || touches_up && access.has(KeyAccess::RW)
    };
    let changes = (writes || touches_up) && keys.clone().any(|(_, access)| is_changed(access));
    for (index, _) in keys {
        let key = args.get(index);
        match command.name {
            "copy" if index == 2 => f(generic::copied_to(args, db), key, changes),
            "move" => {
                f(db, key, changes);
                generic::moved_to(args).into_iter().for_each(|target| f(target, key, changes));
            }
            _ => f(db, key, changes),
        }
    }
}

/// Calls `f` with the lock that a command needs of each of its keys.
pub fn for_each_lock(command: &Command, args: &Args<'_>, hasher: &Hasher, mut f: impl FnMut(LockKey, Mode)) {
    for_each_claim(command, args, 0, |_, key, changes| f(lock_key(hasher.hash(key)), mode(changes)));
}

#[cfg(test)]
mod tests;
