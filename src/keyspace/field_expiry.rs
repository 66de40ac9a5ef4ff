//! Expiry of hash fields, both lazy (when a command accesses the hash) and by the active expiry cycle. The same code
//! expires set members, so "hash" and "field" also mean "set" and "member" here.
//!
//! Each table has an index of its hashes with expiring fields, ordered by earliest deadline ([`FieldExpiries`]). The
//! index also holds the streams with idempotent producers, for `producer_expiry.rs`.
//!
//! Invariants
//! - A hash with expiring fields is indexed under a deadline no later than its earliest field expiry.
//! - A stale index entry (the hash is gone, or its deadline has changed) is dropped when it is reached.
//!
//! As with keys, fields are deleted only under [`ExpiryMode::Own`]. Reads skip expired fields, except for commands from
//! a primary.

use std::collections::BTreeSet;

use super::changes::{ChangeKind, EventClass};
use super::entry::Entry;
use super::expiry::{ExpireProgress, ExpiryMode, is_due};
use super::hash::KeyHash;
use super::segment::NEVER;
use super::table::EntryPlace;
use super::{Held, Keyspace, Kind, NewCollection, ValueRef};
use crate::base::relocation::Mover;
use crate::types::hash::{Hash, compact};
use crate::types::set::Set;
use crate::types::{Collection, Object};

/// Maximum expired fields that a command removes from the hash it accesses, in addition to the fields it names.
pub(super) const MAX_LAZY_EXPIRED_FIELDS: usize = 256;

/// The earliest time at which something within a value expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Deadline {
    /// Of a hash field or a set member.
    Fields(u64),
    /// Of a record of a stream's idempotent producers.
    Producers(u64),
}

impl Deadline {
    pub(super) fn has_due_fields(self, now_ms: u64) -> bool {
        matches!(self, Deadline::Fields(at_ms) if is_due(at_ms, now_ms))
    }
}

/// The index items that compaction rebuilds at once, in about 0.1 ms.
const RELOCATED_ITEMS_PER_RUN: usize = 512;

/// The position of compaction in a [`FieldExpiries`].
#[derive(Debug, Default)]
pub(super) struct IndexCursor {
    is_in_streams: bool,
    next: (u64, u16, u64),
}

/// The index of a table's hashes that have expiring fields.
#[derive(Debug)]
pub(super) struct FieldExpiries {
    /// The earliest field expiry, the slot and the key hash of each indexed key.
    expiries: BTreeSet<(u64, u16, u64)>,
    /// The earliest deadline in `expiries`, or [`NEVER`] if it is empty.
    earliest_ms: u64,
    /// The streams with idempotent producers, in the same form as `expiries`.
    streams: BTreeSet<(u64, u16, u64)>,
}

impl Default for FieldExpiries {
    fn default() -> Self {
        Self { expiries: BTreeSet::new(), earliest_ms: NEVER, streams: BTreeSet::new() }
    }
}

impl FieldExpiries {
    pub(super) fn len(&self) -> usize {
        self.expiries.len() + self.streams.len()
    }

    /// Returns the number of hashes with expiring fields.
    pub(super) fn hashes(&self) -> usize {
        self.expiries.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether any field may have expired by `now_ms`.
    #[inline]
    pub(super) fn any_due(&self, now_ms: u64) -> bool {
        is_due(self.earliest_ms, now_ms)
    }

    /// Updates the index after the earliest field expiry of a hash has changed.
    #[inline]
    pub(super) fn note(&mut self, hash: KeyHash, before: Option<Deadline>, after: Option<Deadline>) {
        if before != after {
            self.replace(hash, before, after);
        }
    }

    #[inline(never)]
    fn replace(&mut self, hash: KeyHash, before: Option<Deadline>, after: Option<Deadline>) {
        if let Some((index, at_ms)) = before.map(|deadline| self.index_of(deadline)) {
            index.remove(&(at_ms, hash.slot, hash.hash));
        }
        if let Some((index, at_ms)) = after.map(|deadline| self.index_of(deadline)) {
            index.insert((at_ms, hash.slot, hash.hash));
        }
        self.earliest_ms = self.expiries.first().map_or(NEVER, |deadline| deadline.0);
    }

    fn index_of(&mut self, deadline: Deadline) -> (&mut BTreeSet<(u64, u16, u64)>, u64) {
        match deadline {
            Deadline::Fields(at_ms) => (&mut self.expiries, at_ms),
            Deadline::Producers(at_ms) => (&mut self.streams, at_ms),
        }
    }

    /// Removes and returns the first indexed stream if its deadline has passed.
    pub(super) fn pop_stream(&mut self, now_ms: u64) -> Option<KeyHash> {
        self.streams.first().filter(|(at_ms, ..)| is_due(*at_ms, now_ms))?;
        self.streams.pop_first().map(|(_, slot, hash)| KeyHash { slot, hash })
    }

    /// Removes and returns the first index entry if its deadline has passed.
    fn pop(&mut self, now_ms: u64) -> Option<KeyHash> {
        if !self.any_due(now_ms) {
            return None;
        }
        let (_, slot, hash) = self.expiries.pop_first()?;
        self.earliest_ms = self.expiries.first().map_or(NEVER, |deadline| deadline.0);
        Some(KeyHash { slot, hash })
    }

    /// Moves a run of items out of sparse allocator pages. Returns the position of the next run, if there is one.
    ///
    /// A `BTreeSet` cannot move its nodes, but removing adjacent items frees their nodes, and inserting makes new ones.
    pub(super) fn relocate(&mut self, from: IndexCursor, mover: &mut Mover) -> Option<IndexCursor> {
        let index = if from.is_in_streams { &mut self.streams } else { &mut self.expiries };
        let (mut items, mut run, mut moves) = (index.range(from.next..), Vec::new(), false);
        for item in items.by_ref().take(RELOCATED_ITEMS_PER_RUN) {
            moves |= mover.should_move(item, size_of_val(item));
            run.push(*item);
        }
        let next = items.next().map(|&next| IndexCursor { next, ..from });
        mover.finish_items(run.len());
        if moves {
            run.iter().for_each(|item| _ = index.remove(item));
            index.extend(run);
        }
        next.or_else(|| (!from.is_in_streams).then(|| IndexCursor { is_in_streams: true, ..IndexCursor::default() }))
    }

    /// Frees up to `budget` index entries of a discarded table. Returns whether any may remain.
    pub(super) fn drop_some(&mut self, budget: usize) -> bool {
        (0..budget).all(|_| self.expiries.pop_first().or_else(|| self.streams.pop_first()).is_some())
    }
}

/// Returns the earliest expiry among the fields, members or producers of a value, if it has any.
///
/// A value type that supports such expiries also needs handling in [`take_expired`], in the keyspace event that
/// `expire_fields` records, and in `Removals::note_fields`.
#[inline]
pub(super) fn earliest_field_expiry(value: ValueRef<'_>) -> Option<Deadline> {
    match value {
        ValueRef::Packed(Kind::Hash, bytes) => compact::earliest_expiry(bytes).map(Deadline::Fields),
        ValueRef::Object(Object::Hash(hash)) => hash.earliest_expiry().map(Deadline::Fields),
        ValueRef::Object(Object::Set(set)) => set.earliest_expiry().map(Deadline::Fields),
        ValueRef::Object(Object::Stream(stream)) => stream.idempotency().next_check_ms().map(Deadline::Producers),
        ValueRef::Str(_) | ValueRef::Compressed(_) | ValueRef::Packed(..) | ValueRef::Object(_) => None,
    }
}

/// Field names, concatenated in one buffer.
#[derive(Default)]
struct FieldNames {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl FieldNames {
    fn push(&mut self, name: &[u8]) {
        self.bytes.extend_from_slice(name);
        self.ends.push(self.bytes.len());
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut from = 0;
        self.ends.iter().map(move |end| &self.bytes[std::mem::replace(&mut from, *end)..*end])
    }
}

/// Whether a hash has fields left.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RemainingFields {
    Some,
    None,
}

/// Removes expired fields from the hash in `entry`. Removes up to `budget` fields in order of expiry, and also every
/// expired field listed in `named`. From a packed hash, it removes all expired fields.
fn take_expired<'n>(
    entry: &mut Entry,
    now_ms: u64,
    budget: usize,
    named: impl Iterator<Item = &'n [u8]>,
    gone: &mut FieldNames,
) -> RemainingFields {
    let key_expires_at_ms = entry.expire_at_ms();
    if let Some(full) = entry.object_mut().and_then(Hash::of_mut) {
        if full.expire_some(now_ms, budget, |field| gone.push(field)).more {
            for name in named {
                if full.field_state(name).is_some_and(|prior| !prior.is_live(now_ms)) {
                    full.delete(name);
                    gone.push(name);
                }
            }
        }
        return if full.is_empty() { RemainingFields::None } else { RemainingFields::Some };
    }
    if let Some(set) = entry.object_mut().and_then(Set::of_mut) {
        if set.expire_some(now_ms, budget, |member| gone.push(member)).more {
            for name in named {
                if set.has_expired(name, now_ms) {
                    set.remove(name);
                    gone.push(name);
                }
            }
        }
        return if set.is_empty() { RemainingFields::None } else { RemainingFields::Some };
    }
    let Held::Warm(ValueRef::Packed(Kind::Hash, bytes)) = entry.value() else { return RemainingFields::Some };
    let mut rest = bytes.to_vec();
    compact::expire(&mut rest, now_ms, |field| gone.push(field.text(&mut [0; _])));
    if compact::len(&rest) == 0 {
        return RemainingFields::None;
    }
    entry.assign_collection(NewCollection::Packed(Kind::Hash, &rest), key_expires_at_ms);
    RemainingFields::Some
}

impl Keyspace {
    /// Removes expired fields from the hash at `place`, if the expiry mode allows. Removes up to `budget` fields in
    /// order of expiry, and also every expired field listed in `named`. Deletes the key if the hash becomes empty.
    /// Returns the number of fields removed.
    pub(super) fn expire_fields<'n>(
        &mut self,
        db: usize,
        place: EntryPlace,
        hash: KeyHash,
        now_ms: u64,
        budget: usize,
        named: impl Iterator<Item = &'n [u8]>,
    ) -> usize {
        let entry = self.tables[db].entry(place);
        let before = entry.field_expiry();
        let due = before.is_some_and(|deadline| deadline.has_due_fields(now_ms));
        // An entry lent to another shard cannot change until it is returned.
        if !due || self.expiry_mode != ExpiryMode::Own || entry.is_lent() {
            return 0;
        }
        self.before_change(db, place);
        let mut gone = FieldNames::default();
        let table = &mut self.tables[db];
        let entry = table.entry_mut(place);
        let left = take_expired(entry, now_ms, budget, named, &mut gone);
        let after = if left == RemainingFields::Some { entry.field_expiry() } else { None };
        self.stats.expired_fields += gone.ends.len() as u64;
        self.removals.note_fields(db, entry.kind(), entry.key(), gone.iter());
        if self.changes.is_recording() {
            let (class, name) =
                if entry.kind() == Kind::Set { (EventClass::Set, "sexpired") } else { (EventClass::Hash, "hexpired") };
            self.changes.note(db, hash, entry.key(), ChangeKind::Modified);
            if self.changes.details.fields && class == EventClass::Hash {
                gone.iter().for_each(|field| self.changes.note(db, hash, field, ChangeKind::Field));
            }
            self.changes.note(db, hash, entry.key(), ChangeKind::Event(class, name));
            if left == RemainingFields::None {
                self.changes.note(db, hash, entry.key(), ChangeKind::Event(EventClass::Generic, "del"));
            }
        }
        // Reinsert the hash into the expiry index even if its deadline is unchanged, because the active expiry cycle
        // may have popped it from the index.
        table.field_expiries.replace(hash, before, after);
        if left == RemainingFields::None {
            drop(table.remove(place, hash));
        }
        gone.ends.len()
    }

    /// Runs the active expiry cycle for hash fields and set members, for about `budget` steps. Locked keys are skipped.
    /// Returns whether the cycle finished within the budget.
    pub(super) fn expire_due_fields(
        &mut self,
        now_ms: u64,
        budget: usize,
        is_unlocked: &impl Fn(KeyHash) -> bool,
        progress: &mut ExpireProgress,
    ) -> bool {
        let mut deferred = Vec::new();
        let mut complete = true;
        for db in 0..self.used_databases {
            while progress.steps < budget
                && let Some(hash) = self.tables[db].field_expiries.pop(now_ms)
            {
                progress.steps += 1;
                // The slot may have moved to another shard.
                if !self.slots.contains(hash.slot) {
                    continue;
                }
                let Some(place) = self.tables[db].find_hash(&self.hasher, hash) else { continue };
                let most = if is_unlocked(hash) { budget - progress.steps + 1 } else { 0 };
                let gone = match most {
                    0 => 0,
                    _ => self.expire_fields(db, place, hash, now_ms, most, std::iter::empty()),
                };
                progress.steps += gone;
                progress.fields += gone;
                if gone == 0 {
                    deferred.push((db, hash, self.tables[db].entry(place).field_expiry()));
                }
            }
            complete &= !self.tables[db].field_expiries.any_due(now_ms);
        }
        for (db, hash, deadline) in deferred {
            self.tables[db].field_expiries.note(hash, None, deadline);
        }
        complete
    }
}
