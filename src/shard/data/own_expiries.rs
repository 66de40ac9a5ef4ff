//! Expiry of keys that clients wrote on a writable replica, on the shard that owns them.
//!
//! A replica normally leaves expiry to its primary. The primary may not know these keys, so the replica removes them
//! itself, as Redis does. The removals are not propagated: sub-replicas receive only the primary's stream.
//!
//! Invariants
//! - A key is removed only at the deadline that it had after a client's write. If the primary changes the deadline, the
//!   primary removes the key.
//! - No keys are tracked on a primary, or for a data set that was replaced or flushed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::Data;
use super::key_changes::ObservedKeys;
use crate::resp::Args;
use crate::shard::limits::MAX_OWN_EXPIRIES;
use crate::shard::pipeline::call::Call;
use crate::shard::{Env, Notice, ShardIo, post_notice};
use crate::transaction::checkout::{for_each_claim, lock_key};
use crate::transaction::locks::Mode;
use crate::transaction::waiters::KeyId;

/// Keys that moved to another shard, with their deadlines.
pub(crate) type MovedExpiries = Vec<(KeyId, u64)>;

#[derive(Default)]
pub(crate) struct OwnExpiries {
    times: BTreeMap<KeyId, u64>,
    by_time: BTreeSet<(u64, KeyId)>,
    /// Deadline updates not yet sent to the shards that own the keys.
    unsent: Vec<(KeyId, Option<u64>)>,
}

impl OwnExpiries {
    pub(crate) fn len(&self) -> usize {
        self.times.len()
    }

    pub(crate) fn clear(&mut self) {
        *self = OwnExpiries::default();
    }

    /// Sets the deadline of a key that this shard owns, or forgets the key.
    pub(crate) fn note(&mut self, name: KeyId, at_ms: Option<u64>) {
        if let Some(before) = self.times.remove(&name) {
            self.by_time.remove(&(before, name));
        }
        if let Some(at_ms) = at_ms.filter(|_| self.times.len() < MAX_OWN_EXPIRIES) {
            self.times.insert(name, at_ms);
            self.by_time.insert((at_ms, name));
        }
    }

    /// Updates the keys after databases were flushed or swapped. `place` maps each database to its new index, or to
    /// `None` if it was flushed.
    pub(crate) fn move_databases(&mut self, place: impl Fn(usize) -> Option<usize>) {
        self.by_time.clear();
        for (name, at_ms) in std::mem::take(&mut self.times) {
            if let Some(db) = place(name.db) {
                self.note(KeyId { db, ..name }, Some(at_ms));
            }
        }
    }

    /// Returns the keys in these slots, with their deadlines.
    pub(crate) fn in_slots(&self, slots: &Range<u16>) -> impl Iterator<Item = (KeyId, u64)> {
        let first = |slot| KeyId { slot, db: 0, hash: 0 };
        self.times.range(first(slots.start)..first(slots.end)).map(|(name, at_ms)| (*name, *at_ms))
    }

    /// Removes and returns the keys in these slots.
    pub(crate) fn take_slots(&mut self, slots: &Range<u16>) -> MovedExpiries {
        let taken: MovedExpiries = self.in_slots(slots).collect();
        taken.iter().for_each(|(name, _)| self.note(*name, None));
        taken
    }

    /// Adds keys that moved here from another shard.
    pub(crate) fn insert_moved(&mut self, keys: MovedExpiries) {
        keys.into_iter().for_each(|(name, at_ms)| self.note(name, Some(at_ms)));
    }

    /// Returns whether all deadline updates have been sent.
    pub(crate) fn are_all_updates_sent(&self) -> bool {
        self.unsent.is_empty()
    }

    /// Returns the first key whose deadline has passed.
    fn first_due(&self, now_ms: u64) -> Option<(u64, KeyId)> {
        self.by_time.first().copied().filter(|(at_ms, _)| *at_ms < now_ms)
    }
}

impl Data {
    /// Records the deadlines of the keys that a client has just written on this replica.
    #[cold]
    pub(crate) fn note_own_expiries(&mut self, env: &Env, call: &Call, args: &Args<'_>) {
        for_each_claim(env.commands.get(call.id), args, call.database, |db, key, changes| {
            if !changes || db >= self.keyspace.databases() {
                return;
            }
            let name = KeyId::new(db, self.keyspace.hasher().hash(key));
            let at_ms = self.view(db, env.now, call.visiting).expire_at_ms(key).flatten();
            self.own_expiries.unsent.push((name, at_ms));
        });
    }

    /// Sends the recorded deadlines to the shards that own the keys.
    pub(in crate::shard) fn send_own_expiries(&mut self, env: &Env, io: &mut ShardIo) {
        for (name, at_ms) in std::mem::take(&mut self.own_expiries.unsent) {
            let owner = env.slots.shard_of(name.slot);
            if owner == env.id {
                self.own_expiries.note(name, at_ms);
            } else {
                post_notice(io, owner, Notice::OwnExpiry { name, at_ms });
            }
        }
    }
}

impl ObservedKeys<'_> {
    /// Removes up to `most` expired keys that clients wrote on this writable replica. Returns whether there may be
    /// more.
    pub(super) fn expire_locally_written_keys(&mut self, io: &mut ShardIo, now_ms: u64, most: usize) -> bool {
        for _ in 0..most {
            let Some((at_ms, name)) = self.data.own_expiries.first_due(now_ms) else { return false };
            if !self.transactions.lock_table().is_free(lock_key(name.key_hash()), Mode::Exclusive) {
                return false;
            }
            self.data.own_expiries.note(name, None);
            self.data.keyspace.expire_at(name.db, name.key_hash(), at_ms);
            self.process_key_changes(io, None);
        }
        true
    }
}
