//! The keys that a command has declared (its claims), and the handling of accesses to undeclared keys.
//!
//! A command's keys are locked, and fetched from other shards, before it runs. A handler that touches an undeclared
//! key, or writes a read-only one, has a bug. That must fail the command without ending the process or damaging data,
//! so such *stray* accesses go to a scratch keyspace that is dropped after the command. The caller checks
//! [`Keyspace::take_had_strays`] and replies with an error.
//!
//! Accesses to the executing shard's own keys are not checked, unless the key is lent to another shard.

use hashbrown::{HashMap, HashSet};
use tracing::error;

use super::hash::KeyHash;
use super::space::Keyspace;
use crate::base::shrinking::Shrink;

/// Identifies a key by database and hash.
type KeyId = (usize, u64);

/// The access rights to a borrowed key.
#[derive(Debug, Default)]
struct Claim {
    /// Number of transactions that have borrowed the key. It is always 1 if the key was borrowed for writing.
    holders: usize,
    changes: bool,
}

/// The keys currently borrowed from other shards, whether or not they exist.
#[derive(Debug, Default)]
pub(super) struct Claims(HashMap<KeyId, Claim>);

impl Claims {
    #[inline]
    pub(super) fn add(&mut self, db: usize, hash: KeyHash, changes: bool) {
        let claim = self.0.entry((db, hash.hash)).or_default();
        claim.holders += 1;
        claim.changes |= changes;
    }

    #[inline]
    pub(super) fn remove(&mut self, db: usize, hash: KeyHash) {
        let name = (db, hash.hash);
        if let Some(claim) = self.0.get_mut(&name) {
            claim.holders -= 1;
            if claim.holders == 0 {
                self.0.remove(&name);
            }
        }
    }

    #[inline]
    pub(super) fn has(&self, db: usize, hash: KeyHash) -> bool {
        self.0.contains_key(&(db, hash.hash))
    }

    pub(super) fn may_change(&self, db: usize, hash: KeyHash) -> bool {
        self.0.get(&(db, hash.hash)).is_some_and(|claim| claim.changes)
    }
}

/// Scratch space for a command's accesses to keys that it may not touch.
#[derive(Debug)]
pub(super) struct StrayAccesses {
    names: HashSet<KeyId>,
    space: Keyspace,
}

impl Keyspace {
    pub(super) fn has_borrowed_keys(&self) -> bool {
        !self.claims.0.is_empty()
    }

    /// Frees the room of the keys that were lent or borrowed. Part of housekeeping.
    pub(crate) fn shrink_loans(&mut self) {
        self.lent.shrink_if_sparse();
        self.claims.0.shrink_if_sparse();
    }

    /// Returns whether the last command accessed a key that it had not declared. Discards the scratch keyspace that
    /// received such accesses.
    #[inline]
    pub fn take_had_strays(&mut self) -> bool {
        self.strays.is_some() && self.strays.take().is_some()
    }

    /// Returns whether the key has been borrowed from another shard for writing.
    pub fn may_change(&self, db: usize, hash: KeyHash) -> bool {
        self.claims.may_change(db, hash)
    }

    /// Returns whether accesses to the key are redirected to the scratch keyspace.
    #[inline]
    pub(super) fn is_stray(&self, db: usize, hash: KeyHash) -> bool {
        self.strays.as_ref().is_some_and(|strays| strays.names.contains(&(db, hash.hash)))
    }

    /// Returns the scratch keyspace that receives accesses to undeclared keys, creating it if needed.
    pub(super) fn strays(&mut self) -> &mut Keyspace {
        if self.strays.is_none() {
            let mut space = self.new_for_borrowed();
            space.expiry_mode = self.expiry_mode;
            self.strays = Some(Box::new(StrayAccesses { names: HashSet::new(), space }));
        }
        match &mut self.strays {
            Some(strays) => &mut strays.space,
            None => unreachable!("the scratch keyspace was just created"),
        }
    }

    /// Logs a command's access to an undeclared key, and redirects that key to the scratch keyspace.
    #[cold]
    pub(super) fn add_stray(&mut self, db: usize, hash: KeyHash, key: &[u8], what: &str) {
        error!("a command {what}, which is a bug: '{}' in database {db}", key.escape_ascii());
        self.strays();
        if let Some(strays) = &mut self.strays {
            strays.names.insert((db, hash.hash));
        }
    }
}
