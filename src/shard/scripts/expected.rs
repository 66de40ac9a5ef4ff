//! Expected keys: the undeclared keys that a script locks before it starts, as if it had declared them.
//!
//! A script that finds an undeclared key locked is rolled back, and then expects the keys that it has used so far. Later
//! calls of the same script on this shard expect them too. They queue for one check-out instead of failing in turn.
//!
//! Invariants
//! - Expected keys change only which locks a script waits for. It may leave them unused, and may use any other key.
//! - A further key becomes expected when two calls in a row have used it. One that differs per call is only fetched.
//! - A shard stops expecting a key when a call ends without using it, or when no call has needed locks for a while.

use std::ops::Range;
use std::rc::Rc;

use hashbrown::HashMap;

use crate::keyspace::KeyHash;
use crate::script::Program;
use crate::shard::limits::{SCRIPT_EXPECTED_KEY_BYTES, SCRIPT_EXPECTED_KEYS};
use crate::transaction::checkout::KeyUse;

/// The number of scripts whose keys a shard remembers. The calls of further scripts each learn their own.
const MAX_REMEMBERED_SCRIPTS: usize = 64;

/// A small set of keys with their databases.
#[derive(Clone, Default)]
pub(super) struct KeySet {
    keys: Vec<(usize, KeyHash, Range<usize>)>,
    names: Vec<u8>,
    has_overflowed: bool,
}

impl KeySet {
    pub(super) fn iter(&self) -> impl Iterator<Item = KeyUse<'_>> {
        self.keys.iter().cloned().map(|(db, hash, name)| KeyUse { db, hash, name: &self.names[name], changes: true })
    }

    /// Returns whether all inserted keys have fitted.
    pub(super) fn is_complete(&self) -> bool {
        !self.has_overflowed
    }

    pub(super) fn insert(&mut self, key: KeyUse<'_>) {
        if self.has_overflowed || self.contains(key) {
            return;
        }
        let name = self.names.len()..self.names.len() + key.name.len();
        self.has_overflowed = self.keys.len() == SCRIPT_EXPECTED_KEYS || name.end > SCRIPT_EXPECTED_KEY_BYTES;
        if !self.has_overflowed {
            self.keys.push((key.db, key.hash, name));
            self.names.extend_from_slice(key.name);
        }
    }

    pub(super) fn clear(&mut self) {
        self.keys.clear();
        self.names.clear();
        self.has_overflowed = false;
    }

    fn contains(&self, key: KeyUse<'_>) -> bool {
        self.keys.iter().any(|(db, hash, _)| (*db, *hash) == (key.db, key.hash))
    }
}

impl<'a> FromIterator<KeyUse<'a>> for KeySet {
    fn from_iter<I: IntoIterator<Item = KeyUse<'a>>>(keys: I) -> KeySet {
        let mut set = KeySet::default();
        keys.into_iter().for_each(|key| set.insert(key));
        set
    }
}

struct Expectation {
    keys: Rc<KeySet>,
    /// The keys that the latest call has used without expecting them.
    candidates: KeySet,
    /// Whether a call has needed locks since the last [`Expectations::forget_idle`].
    is_recent: bool,
}

/// The keys that new calls expect, by the name of their script or function.
#[derive(Default)]
pub(super) struct Expectations(HashMap<Box<[u8]>, Expectation>);

impl Expectations {
    #[inline]
    pub(super) fn of(&self, program: &Program) -> Option<Rc<KeySet>> {
        self.0.get(program.name()).map(|known| known.keys.clone())
    }

    /// Adds the keys of a call that has met a lock.
    pub(super) fn learn(&mut self, program: &Program, keys: &KeySet) {
        let known = self.0.remove(program.name());
        let keys: Rc<KeySet> = Rc::new(keys.iter().chain(known.iter().flat_map(|known| known.keys.iter())).collect());
        if self.0.len() < MAX_REMEMBERED_SCRIPTS && !keys.keys.is_empty() {
            self.0.insert(program.name().into(), Expectation { keys, candidates: KeySet::default(), is_recent: true });
        }
    }

    /// Records the end of a call that has left the expected keys in `unused` alone, and has used those in `unexpected`.
    pub(super) fn review(&mut self, program: &Program, unused: &KeySet, unexpected: &KeySet, needed_locks: bool) {
        let Some(Expectation { keys, candidates, is_recent }) = self.0.get_mut(program.name()) else { return };
        *is_recent |= needed_locks;
        let is_gained = |key: &KeyUse<'_>| keys.is_complete() && candidates.contains(*key) && !keys.contains(*key);
        if unused.iter().any(|key| keys.contains(key)) || unexpected.iter().any(|key| is_gained(&key)) {
            let kept = keys.iter().filter(|key| !unused.contains(*key));
            let revised = kept.chain(unexpected.iter().filter(is_gained)).collect();
            *keys = Rc::new(revised);
        }
        candidates.clear();
        unexpected.iter().for_each(|key| candidates.insert(key));
        if keys.keys.is_empty() {
            self.0.remove(program.name());
        }
    }

    pub(super) fn forget_idle(&mut self) {
        self.0.retain(|_, known| std::mem::take(&mut known.is_recent));
    }
}
