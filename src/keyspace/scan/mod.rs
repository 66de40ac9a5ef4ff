//! Cursor-based iteration over keys in position order, for SCAN, KEYS and DIGEST.
//!
//! The cursor is the position to resume from, so a walk is stateless and unaffected by splits and merges between calls.
//! A key has a fixed position, and every position is passed once.
//!
//! Invariants
//! - A walk stops only at positions that a client's cursor can express ([`cursor_of`]). Keys between two such positions
//!   are returned together.
//! - Any number is a valid cursor. Below the shard's range it means the start, and above it the end.
//! - A call visits `count` entries plus those that share the last entry's cursor, and hashes at most one more segment.
//!
//! Shards share the cursor space. A walk over the node switches shards at slot boundaries, at a
//! [`first_position`](super::first_position).

use super::entry::Entry;
use super::{Keyspace, Kind, slot_at};
use crate::slots::SLOTS;

/// Where a scan resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// The position in this shard at which the scan continues. It is never 0.
    At(u64),
    /// This shard's part of the requested range is complete.
    End,
}

/// A key visited by a scan.
pub struct ScannedKey<'a> {
    pub key: &'a [u8],
    pub kind: Kind,
    /// Whether the key has expired and must be hidden from clients.
    pub is_due: bool,
}

/// Number of empty segments that one scan call may skip per requested key (COUNT) before it returns.
const EMPTY_SEGMENTS_PER_ENTRY: usize = 10;

/// Number of bits in a SCAN cursor: 14 for the slot and 32 from the hash. Some clients store cursors in doubles, and
/// Lua and PHP print doubles with only 14 digits. Numbers below 2^46 survive both.
const CURSOR_BITS: u32 = 46;
const POSITION_BITS_NOT_IN_CURSOR: u32 = u64::BITS - CURSOR_BITS;

/// Converts the key position at which a scan stopped to the SCAN cursor for the client.
pub fn cursor_of(position: u64) -> u64 {
    position >> POSITION_BITS_NOT_IN_CURSOR
}

/// Converts a client's SCAN cursor to the key position at which the scan resumes. An oversized cursor maps to the end.
pub fn position_of(cursor: u64) -> u64 {
    cursor.saturating_mul(1 << POSITION_BITS_NOT_IN_CURSOR)
}

impl Keyspace {
    /// Visits about `count` entries, starting at `cursor`.
    pub fn scan(&self, db: usize, cursor: u64, count: usize, now_ms: u64, emit: impl FnMut(ScannedKey<'_>)) -> Next {
        self.scan_below(db, cursor, SLOTS, count, now_ms, emit)
    }

    /// Visits about `count` entries, starting at `cursor` and stopping before slot `end`.
    pub fn scan_below(
        &self,
        db: usize,
        cursor: u64,
        end: u16,
        count: usize,
        now_ms: u64,
        mut emit: impl FnMut(ScannedKey<'_>),
    ) -> Next {
        self.walk(db, cursor, end, count, |entry| {
            emit(ScannedKey { key: entry.key(), kind: entry.kind(), is_due: entry.is_due(now_ms) });
        })
    }

    pub(super) fn walk(&self, db: usize, cursor: u64, end: u16, count: usize, mut visit: impl FnMut(&Entry)) -> Next {
        let table = &self.tables[db];
        let mut left = count.max(1);
        let mut empty_left = left.saturating_mul(EMPTY_SEGMENTS_PER_ENTRY);
        let is_below = |position: &u64| slot_at(*position) < end;
        let mut at = table.start_position(cursor).filter(is_below);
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
                // Keys that map to the same SCAN cursor must be returned in one call. If a group of such keys began in
                // an earlier segment, some of them were already returned, so the scan cannot stop before this group.
                if left == 0 && start >= from {
                    return Next::At(start);
                }
                group.iter().for_each(|(_, entry)| visit(entry));
                left = left.saturating_sub(group.len());
            }
            at = table.position_after(last).filter(is_below);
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
mod tests;
