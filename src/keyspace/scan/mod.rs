//! Cursor-based iteration over keys in position order, for SCAN, KEYS and DIGEST.
//!
//! The cursor is the position to resume from, so a walk is stateless and unaffected by splits and merges between calls.
//! A key has a fixed position, and every position is passed once.
//!
//! Invariants
//! - A walk stops only at positions that a client's cursor can express ([`cursor_of`]). Keys between two such positions
//!   are returned together.
//! - Any number is a valid cursor. Below the shard's range it means the start, and above it the end.
//! - A call visits `count` entries plus those that share the last entry's cursor.
//! - In sorted segments ([`Keyspace::sort_for_scan`]), a call hashes only a few keys to find its start and end.
//!
//! Shards share the cursor space. A walk over the node switches shards at slot boundaries, at a
//! [`first_position`](super::first_position).

use std::borrow::Borrow;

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
    /// Sorts the segments in which a scan from `cursor` finds `count` entries. A segment stays sorted until it gains or
    /// loses a key, whereas a scan alone sorts a copy for each of the segment's pages.
    pub(crate) fn sort_for_scan(&mut self, db: usize, cursor: u64, count: usize) {
        let table = &mut self.tables[db];
        let (mut at, mut left) = (table.start_position(cursor), count);
        let mut is_first = true;
        while let Some(from) = at.filter(|_| left > 0) {
            let (number, last) = table.segment_at(from);
            let segment = table.segment_mut(number);
            segment.sort(&self.hasher);
            // All entries of the first segment may precede the cursor.
            if !std::mem::take(&mut is_first) {
                left = left.saturating_sub(segment.len().max(1));
            }
            at = table.position_after(last);
        }
    }

    /// Returns true only if more than `count` entries lie between `cursor` and slot `end`. Reads no entry, and therefore
    /// ignores the segments at both ends.
    pub(crate) fn surely_fills_page(&self, db: usize, cursor: u64, end: u16, count: usize) -> bool {
        let segments = self.tables[db].segments_of(slot_at(cursor) + 1..end).skip(1);
        let mut found = 0;
        segments.take(count.saturating_mul(EMPTY_SEGMENTS_PER_ENTRY)).any(|(segment, slots)| {
            found += segment.len();
            found > count && *slots.end() < end
        })
    }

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
        while let Some(from) = at {
            let (number, last) = table.segment_at(from);
            let segment = table.segment(number);
            let window = Window {
                from,
                cuts_start: from & segment.varying_bits_mask() != 0,
                end: (!is_below(&last)).then_some(end),
            };
            let (visited, stop) = if let Some(entries) = segment.sorted() {
                self.walk_segment(entries, window, left, &mut visit)
            } else {
                let mut entries: Vec<&Entry> = segment.iter().inspect(|entry| entry.prefetch()).collect();
                entries.sort_by_cached_key(|entry| self.hasher.position(entry.key()));
                self.walk_segment(&entries, window, left, &mut visit)
            };
            if let Some(stop) = stop {
                return Next::At(stop);
            }
            left = left.saturating_sub(visited);
            empty_left = empty_left.saturating_sub(usize::from(visited == 0));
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

    /// Visits about `count` of a segment's sorted entries. Returns their number and, if more remain in the window, the
    /// position at which to resume.
    fn walk_segment<E: Borrow<Entry>>(
        &self,
        mut entries: &[E],
        window: Window,
        count: usize,
        visit: &mut impl FnMut(&Entry),
    ) -> (usize, Option<u64>) {
        let position = |entry: &E| self.hasher.position(entry.borrow().key());
        if window.cuts_start {
            entries = &entries[entries.partition_point(|entry| position(entry) < window.from)..];
        }
        if let Some(end) = window.end {
            entries = &entries[..entries.partition_point(|entry| slot_at(position(entry)) < end)];
        }
        entries.iter().take(count.saturating_add(1)).for_each(|entry| entry.borrow().prefetch());
        let (mut len, mut stop) = (entries.len(), None);
        if count < len {
            // Keys with the same cursor must be returned in one call, also if they began in an earlier segment.
            let last = cursor_of(entries[..count].last().map_or(window.from, position));
            let mut later = (count..len).map(|at| (at, cursor_of(position(&entries[at]))));
            if let Some((at, cursor)) = later.find(|(_, cursor)| *cursor != last) {
                (len, stop) = (at, Some(position_of(cursor)));
            }
        }
        entries[..len].iter().for_each(|entry| visit(entry.borrow()));
        (len, stop)
    }
}

/// The part of a segment that a walk covers.
#[derive(Clone, Copy)]
struct Window {
    from: u64,
    /// Whether the segment begins before `from`.
    cuts_start: bool,
    /// The slot before which the walk ends, if the segment reaches it.
    end: Option<u16>,
}

#[cfg(test)]
mod tests;
