//! Reads the keys of a slot range from all databases at once, for migration to another node.
//!
//! Expired keys are included, because their deletion follows later in the journal.

use std::ops::ControlFlow;

use super::entry::Entry;
use super::{Held, Keyspace, Policy, StrRef, ValueRef, first_position, slot_at};
use crate::rdb::{Access, approximate_bytes};
use crate::tier::Stub;

/// A key that is read for a migration. Only the form with a warm value can be serialised.
#[derive(Clone, Copy)]
pub(crate) struct Exported<'a, V = ValueRef<'a>> {
    pub db: usize,
    pub key: &'a [u8],
    pub value: V,
    pub expire_at_ms: Option<u64>,
    /// Unknown if the key is read without an eviction policy.
    pub access: Access,
}

impl<'a> Exported<'a, Held<'a>> {
    pub(super) fn of(db: usize, entry: &'a Entry, policy: Option<&Policy>, now_ms: u64) -> Self {
        let access = policy.map_or(Access::Unknown, |policy| policy.saved_access(entry.clock(), now_ms));
        Exported { db, key: entry.key(), value: entry.value(), expire_at_ms: entry.expire_at_ms(), access }
    }

    /// Returns the key with its warm value, or the stub to fetch.
    pub(crate) fn warm(self) -> Result<Exported<'a>, &'a Stub> {
        let Exported { db, key, value, expire_at_ms, access } = self;
        match value {
            Held::Warm(value) => Ok(Exported { db, key, value, expire_at_ms, access }),
            Held::Cold(stub) => Err(stub),
        }
    }

    /// Returns about the size of the key and its serialised value.
    pub(crate) fn approximate_bytes(&self) -> usize {
        let value_bytes = match self.value {
            Held::Warm(ValueRef::Str(StrRef::Int(_))) => size_of::<i64>(),
            Held::Warm(ValueRef::Str(StrRef::Inline(bytes)) | ValueRef::Packed(_, bytes)) => bytes.len(),
            Held::Warm(ValueRef::Str(StrRef::Shared(text))) => text.len(),
            Held::Warm(ValueRef::Compressed(text)) => text.plain_len(),
            Held::Cold(stub) => stub.max_plain_len(),
            Held::Warm(ValueRef::Object(object)) => approximate_bytes(object),
        };
        self.key.len() + value_bytes
    }
}

impl Keyspace {
    /// Calls `visit` with each key and its position, in position order (by slot, then by hash).
    ///
    /// Starts at position `from`, which must be in a slot of this keyspace. Stops after `last_slot`, or earlier at a
    /// slot that another shard owns. Returns the last position covered, or the value with which `visit` breaks.
    pub(crate) fn export_range(
        &self,
        mut from: u64,
        last_slot: u16,
        policy: Option<&Policy>,
        now_ms: u64,
        mut visit: impl FnMut(u64, Exported<'_, Held<'_>>) -> ControlFlow<u64>,
    ) -> u64 {
        let last = first_position(last_slot.min(self.slots.end_of_run(slot_at(from)) - 1)) | (first_position(1) - 1);
        let tables: Vec<_> = self.tables.iter().enumerate().filter(|(_, table)| table.len() > 0).collect();
        let mut sorted: Vec<(u64, usize, &Entry)> = Vec::new();
        loop {
            let until = tables.iter().map(|(_, table)| table.segment_at(from).1).fold(last, u64::min);
            for (db, table) in &tables {
                let segment = table.segment(table.segment_at(from).0);
                segment.iter().for_each(Entry::prefetch);
                let placed = segment.iter().map(|entry| (self.hasher.position(entry.key()), *db, entry));
                sorted.extend(placed.filter(|(position, ..)| (from..=until).contains(position)));
            }
            sorted.sort_unstable_by_key(|(position, ..)| *position);
            for (position, db, entry) in sorted.drain(..) {
                if let ControlFlow::Break(end) = visit(position, Exported::of(db, entry, policy, now_ms)) {
                    return end;
                }
            }
            if until == last {
                return last;
            }
            from = until + 1;
        }
    }

    /// Calls `visit` for each database that contains `key`.
    pub(crate) fn export_key(
        &self,
        key: &[u8],
        policy: Option<&Policy>,
        now_ms: u64,
        mut visit: impl FnMut(Exported<'_, Held<'_>>),
    ) {
        let hash = self.hasher.hash(key);
        for (db, table) in self.tables.iter().enumerate() {
            if let Some(entry) = table.find(hash, key).map(|place| table.entry(place)) {
                visit(Exported::of(db, entry, policy, now_ms));
            }
        }
    }
}
