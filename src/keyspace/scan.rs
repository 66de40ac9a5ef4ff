//! Walks in the order of positions: SCAN, KEYS, DIGEST.
//!
//! The cursor is the position to go on from, so a walk needs no memory of its own and splits and merges between calls change
//! nothing: what is present from start to end has one position, and every position is passed once.
//!
//! Guarantees
//! - a walk stops only at positions that a client's cursor can express ([`cursor_of`]); the keys between two such
//!   positions come together
//! - any number is a valid cursor: below the shard's range it means the start, above it the end
//! - a call visits `count` entries and those with the last one's cursor, and one segment's worth of hashing more
//!
//! Shards share the cursor space: a walk of the node changes the shard wherever the slots do, at a [`first_position`](super::first_position).

use super::entry::Entry;
use super::{Keyspace, Kind, slot_at};
use crate::slots::SLOTS;

/// Where a walk goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// A cursor of this shard; never 0.
    At(u64),
    /// Everything that was asked of this shard was visited.
    End,
}

/// A key that a walk has met.
pub struct Met<'a> {
    pub key: &'a [u8],
    pub kind: Kind,
    /// Its time has passed: nobody is to see it any more.
    pub is_due: bool,
}

/// Segments without a visit that a call passes before it returns, for each entry it was asked for.
const EMPTY_SEGMENTS_PER_ENTRY: usize = 10;

/// Bits of the cursor that a client gets: the slot and 32 bits of the hash. Clients keep cursors in doubles, which are
/// exact below 2^53, and Lua and PHP print doubles with 14 digits, which are exact below 2^46.
const CURSOR_BITS: u32 = 46;
const DROPPED_BITS: u32 = u64::BITS - CURSOR_BITS;

/// The cursor that a client gets for a position at which a walk has stopped.
pub fn cursor_of(position: u64) -> u64 {
    position >> DROPPED_BITS
}

/// The position at which a client's cursor resumes a walk. A number that is too large for a cursor means the end.
pub fn position_of(cursor: u64) -> u64 {
    cursor.saturating_mul(1 << DROPPED_BITS)
}

impl Keyspace {
    /// Visits some `count` entries from the cursor on.
    pub fn scan(&self, db: usize, cursor: u64, count: usize, now_ms: u64, emit: impl FnMut(Met<'_>)) -> Next {
        self.scan_below(db, cursor, SLOTS, count, now_ms, emit)
    }

    /// The same in the slots below `end`.
    pub fn scan_below(
        &self,
        db: usize,
        cursor: u64,
        end: u16,
        count: usize,
        now_ms: u64,
        mut emit: impl FnMut(Met<'_>),
    ) -> Next {
        self.walk(db, cursor, end, count, |entry| {
            emit(Met { key: entry.key(), kind: entry.kind(), is_due: entry.is_due(now_ms) });
        })
    }

    pub(super) fn walk(&self, db: usize, cursor: u64, end: u16, count: usize, mut visit: impl FnMut(&Entry)) -> Next {
        let table = &self.tables[db];
        let mut left = count.max(1);
        let mut empty_left = left.saturating_mul(EMPTY_SEGMENTS_PER_ENTRY);
        let is_below = |position: &u64| slot_at(*position) < end;
        let mut at = table.enter(cursor).filter(is_below);
        let mut sorted: Vec<(u64, &Entry)> = Vec::new();
        while let Some(from) = at {
            let (number, last) = table.segment_at(from);
            let segment = table.segment(number);
            sorted.clear();
            segment.iter().for_each(Entry::prefetch);
            let placed = segment.iter().map(|entry| (self.hasher.position(entry.key()), entry));
            sorted.extend(placed.filter(|(position, _)| *position >= from && is_below(position)));
            sorted.sort_unstable_by_key(|(position, _)| *position);
            if sorted.is_empty() {
                empty_left = empty_left.saturating_sub(1);
            }
            for group in sorted.chunk_by(|a, b| cursor_of(a.0) == cursor_of(b.0)) {
                let start = position_of(cursor_of(group[0].0));
                // A group that starts before this segment has been visited in part.
                if left == 0 && start >= from {
                    return Next::At(start);
                }
                group.iter().for_each(|(_, entry)| visit(entry));
                left = left.saturating_sub(group.len());
            }
            at = table.behind(last).filter(is_below);
            if let Some(next) = at
                && (left == 0 || empty_left == 0)
                && position_of(cursor_of(next)) == next
            {
                return Next::At(next);
            }
        }
        Next::End
    }
}

#[cfg(test)]
#[path = "scan_tests.rs"]
mod tests;
