//! The multi-level extendible-hashing directory that maps a position to its segment.
//!
//! A level with `bits` bits has one child for each value of those position bits. A segment whose depth is less than the
//! level resolves occupies several adjacent children. The root doubles up to about 2^[`ROOT_BITS`] children. If a
//! segment must split beyond that, its child slot becomes a subdirectory, which doubles independently.
//!
//! The root is a window: it has children only for the range of positions in use, and that range can grow or shrink at
//! either end.
//!
//! Invariants
//! - Doubling or halving copies at most 2^[`ROOT_BITS`] children of 4 bytes, which takes microseconds at any database
//!   size.
//! - Evenly spread keys need at most two levels, up to about 10^9 keys per shard. Putting all keys in one slot adds
//!   levels.
//! - The root's `bits` is fixed while subdirectories exist. Only a level that can no longer double has subdirectories.
//! - `deepest` counts the children that differ from their sibling. When it reaches 0, the level is halved.
//! - A segment has the smallest depth at which its buddy range (the range that differs in the last bit) also contains
//!   positions in use. Unused positions therefore need no segments, although a segment at either end may cover some.
//!
//! Knows only positions and segment numbers. The table owns the segments.
//!
//! Separate from the directory of `Dict`, whose copy-on-write would slow down every write here. See
//! [`crate::types::extendible`].

use std::ops::Range;

use super::arena::Arena;
use crate::types::extendible::directory_index;

/// Limits the size of the root level to 2^`ROOT_BITS` children (64 KiB). The root doubles only while it has at most
/// half that many.
pub(super) const ROOT_BITS: u8 = 14;
/// Maximum number of position bits that index the root level. It applies even while the shard covers so few positions
/// that the root is small, so that the root stays within 1 MiB if the shard later gains slots.
const MAX_ROOT_BITS: u8 = 18;
/// Maximum number of position bits that index a subdirectory, which limits its children to 16 KiB.
const MAX_SUBDIRECTORY_BITS: u8 = 12;

const ROOT_LEVEL: u32 = u32::MAX;
const DIRECTORY_BIT: u32 = 1 << 31;

#[derive(Debug, Default)]
struct Level {
    /// The children. Each is a segment number or, if `DIRECTORY_BIT` is set, a subdirectory number.
    children: Vec<u32>,
    /// The index that `children[0]` would have if all 2^`bits` children were stored. Non-zero only in the root, which
    /// omits the children outside the shard's range.
    start: usize,
    deepest: u32,
    bits: u8,
    /// Number of position bits consumed by the levels above.
    used: u8,
}

impl Level {
    fn leaf(segment: u32, used: u8) -> Self {
        Self { children: vec![segment], start: 0, deepest: 0, bits: 0, used }
    }

    #[inline]
    fn place(&self, position: u64) -> usize {
        directory_index(position, self.used, self.bits)
    }

    #[inline]
    fn index(&self, position: u64) -> usize {
        self.place(position) - self.start
    }

    /// Returns the number of position bits resolved by this level and those above it.
    fn resolved_bits(&self) -> u8 {
        self.used + self.bits
    }

    /// Returns the indexes in `children` that point to the segment that covers `position`. `depth` is that segment's
    /// depth.
    fn children_of_segment(&self, position: u64, depth: u8) -> Range<usize> {
        let free = (self.resolved_bits() - depth).min(self.bits);
        let first = self.place(position) >> free << free;
        let end = (first + (1 << free)).min(self.start + self.children.len());
        first.max(self.start) - self.start..end - self.start
    }

    /// Changes the level's bit count or its range of children. Each new child copies the nearest existing one.
    fn reshape(&mut self, bits: u8, places: Range<usize>) {
        let (start, last) = (self.start, self.start + self.children.len() - 1);
        let before =
            |place: usize| if bits > self.bits { place >> (bits - self.bits) } else { place << (self.bits - bits) };
        self.children = places.clone().map(|place| self.children[before(place).clamp(start, last) - start]).collect();
        (self.start, self.bits) = (places.start, bits);
        self.recount_deepest_children();
    }

    fn recount_deepest_children(&mut self) {
        let pairs = self.children.get(self.start % 2..).unwrap_or_default().as_chunks::<2>().0.iter();
        self.deepest = 2 * pairs.filter(|pair| pair[0] != pair[1]).count() as u32;
    }

    fn halve_while_possible(&mut self) {
        while self.deepest == 0 && self.bits > 0 {
            let end = self.start + self.children.len();
            self.reshape(self.bits - 1, self.start / 2..end.div_ceil(2));
        }
    }
}

/// The location of a segment in the directory.
struct Location {
    level: u32,
    parent: u32,
    segment: u32,
}

/// A segment's buddy: the adjacent segment with which it could merge.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Neighbour {
    /// The segment covers all positions and has no buddy.
    None,
    /// A segment in the buddy's range of positions. It is at least as deep as the segment whose buddy was requested.
    Segment(u32),
    /// The buddy's range of positions is divided among the segments of a subdirectory.
    Directory,
}

#[derive(Debug)]
pub(super) struct Directory {
    root: Level,
    levels: Arena<Level>,
    /// The first and the last key position in the shard's range of slots.
    first: u64,
    last: u64,
}

impl Directory {
    /// Creates a directory with one segment of depth 0 that covers `first..=last`.
    pub(super) fn new(segment: u32, first: u64, last: u64) -> Self {
        Self { root: Level::leaf(segment, 0), levels: Arena::new(), first, last }
    }

    pub(super) fn first(&self) -> u64 {
        self.first
    }

    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Returns the segment that covers `position`, which must be in `first..=last`.
    #[inline(always)]
    pub(super) fn find(&self, position: u64) -> u32 {
        let mut child = self.root.children[self.root.index(position)];
        while child & DIRECTORY_BIT != 0 {
            let level = self.levels.get(child & !DIRECTORY_BIT);
            child = level.children[level.index(position)];
        }
        child
    }

    fn locate(&self, position: u64) -> Location {
        let (mut parent, mut level) = (ROOT_LEVEL, ROOT_LEVEL);
        loop {
            let here = self.level(level);
            let child = here.children[here.index(position)];
            if child & DIRECTORY_BIT == 0 {
                return Location { level, parent, segment: child };
            }
            parent = level;
            level = child & !DIRECTORY_BIT;
        }
    }

    fn level(&self, number: u32) -> &Level {
        if number == ROOT_LEVEL { &self.root } else { self.levels.get(number) }
    }

    fn level_mut(&mut self, number: u32) -> &mut Level {
        if number == ROOT_LEVEL { &mut self.root } else { self.levels.get_mut(number) }
    }

    /// Returns the child indexes that a root indexed by `bits` bits needs to cover the positions `first..=last`.
    fn places(&self, bits: u8) -> Range<usize> {
        let place = |position: u64| directory_index(position, 0, bits);
        place(self.first)..place(self.last) + 1
    }

    fn may_double(&self, number: u32) -> bool {
        let level = self.level(number);
        if number == ROOT_LEVEL {
            let has_room = level.children.len() <= 1 << (ROOT_BITS - 1) && level.bits < MAX_ROOT_BITS;
            return has_room && self.levels.len() == 0;
        }
        level.bits < MAX_SUBDIRECTORY_BITS
    }

    fn double(&mut self, number: u32) {
        let bits = self.level(number).bits + 1;
        let places = if number == ROOT_LEVEL { self.places(bits) } else { 0..1 << bits };
        self.level_mut(number).reshape(bits, places);
    }

    /// Records a split of the segment that covers `position`: positions that have bit number `bit` set now map to
    /// segment `upper`. `bit` counts from the most significant bit, and is the first bit in which the segment's
    /// positions differ.
    pub(super) fn split(&mut self, position: u64, bit: u8, upper: u32) {
        let spot = self.locate(position);
        let mut number = spot.level;
        while self.level(number).resolved_bits() <= bit {
            if !self.may_double(number) {
                number = self.add_level(number, position, spot.segment);
            }
            self.double(number);
        }
        let level = self.level_mut(number);
        let span = level.children_of_segment(position | 1 << (63 - bit), bit + 1);
        level.children[span].fill(upper);
        if level.resolved_bits() == bit + 1 {
            level.deepest += 2;
        }
    }

    /// Replaces the child at `position` with a new level that contains only `segment`.
    fn add_level(&mut self, number: u32, position: u64, segment: u32) -> u32 {
        let reach = self.level(number).resolved_bits();
        let added = self.levels.insert(Level::leaf(segment, reach));
        assert!(added < DIRECTORY_BIT, "too many subdirectories");
        let level = self.level_mut(number);
        let index = level.index(position);
        level.children[index] = added | DIRECTORY_BIT;
        added
    }

    /// Returns the depth (prefix length in bits) that the segment covering `position` needs, at most `depth`. A level
    /// of depth is needed only if the sibling range at that level overlaps the shard's range of positions.
    pub(super) fn required_depth(&self, position: u64, depth: u8) -> u8 {
        let is_needed = |depth: &u8| {
            let (other, free) = (position ^ 1 << (64 - depth), u64::MAX.checked_shr((*depth).into()).unwrap_or(0));
            other & !free <= self.last && other | free >= self.first
        };
        (1..=depth).rev().find(is_needed).unwrap_or(0)
    }

    /// Returns the merge candidate for the segment of the given depth at `position`.
    pub(super) fn neighbour(&mut self, position: u64, depth: u8) -> Neighbour {
        self.collapse_single_segment_level(position, depth);
        if depth == 0 {
            return Neighbour::None;
        }
        let level = self.level(self.locate(position).level);
        let beside = (position ^ 1 << (64 - depth)).clamp(self.first, self.last);
        let other = level.children[level.index(beside)];
        if other & DIRECTORY_BIT == 0 { Neighbour::Segment(other) } else { Neighbour::Directory }
    }

    /// Replaces a level that contains a single segment with that segment.
    fn collapse_single_segment_level(&mut self, position: u64, depth: u8) {
        let spot = self.locate(position);
        if spot.level == ROOT_LEVEL || self.level(spot.level).used < depth {
            return;
        }
        self.levels.remove(spot.level);
        let parent = self.level_mut(spot.parent);
        let index = parent.index(position);
        parent.children[index] = spot.segment;
        self.halve_while_possible(ROOT_LEVEL);
    }

    fn halve_while_possible(&mut self, number: u32) {
        if number != ROOT_LEVEL || self.levels.len() == 0 {
            self.level_mut(number).halve_while_possible();
        }
    }

    /// Updates the directory after two buddy segments were merged into the segment `merged`. `before` is their old
    /// depth, which is above 0, and `depth` is the new depth.
    pub(super) fn merge(&mut self, position: u64, before: u8, depth: u8, merged: u32) {
        let number = self.locate(position).level;
        let level = self.level_mut(number);
        let span = level.children_of_segment(position, depth);
        level.children[span].fill(merged);
        if level.resolved_bits() == before {
            level.deepest -= 2;
            self.halve_while_possible(number);
        }
    }

    // Changing the range of positions in use

    /// Shrinks the range of positions in use. Returns the segments that fall entirely outside it.
    pub(super) fn narrow_range(&mut self, first: u64, last: u64) -> Vec<u32> {
        (self.first, self.last) = (first, last);
        let (places, start) = (self.places(self.root.bits), self.root.start);
        let (below, rest) = self.root.children.split_at(places.start - start);
        let (left, above) = rest.split_at(places.len());
        let stays = |child: &&u32| left.first() == Some(child) || left.last() == Some(child);
        let mut gone: Vec<u32> = below.iter().chain(above).filter(|child| !stays(child)).copied().collect();
        gone.dedup();
        self.root.reshape(self.root.bits, places);
        let mut segments = Vec::new();
        while let Some(child) = gone.pop() {
            if child & DIRECTORY_BIT == 0 {
                segments.push(child);
            } else {
                let mut level = self.levels.remove(child & !DIRECTORY_BIT);
                level.children.dedup();
                gone.append(&mut level.children);
            }
        }
        segments
    }

    /// Extends the range of positions in use. The caller must cover the new positions with [`Directory::put`].
    pub(super) fn widen_range(&mut self, first: u64, last: u64) {
        (self.first, self.last) = (first, last);
        let places = self.places(self.root.bits);
        self.root.reshape(self.root.bits, places);
    }

    /// Installs a segment of the given depth at positions that had none.
    pub(super) fn put(&mut self, position: u64, depth: u8, segment: u32) {
        let span = self.root.children_of_segment(position, depth);
        self.root.children[span].fill(segment);
    }

    /// Recounts the root's children that differ from their sibling, and halves the root if there are none. Must be
    /// called after the range of positions in use has changed.
    pub(super) fn finish_range_change(&mut self) {
        self.root.recount_deepest_children();
        self.halve_while_possible(ROOT_LEVEL);
    }

    /// Returns the bytes allocated by all levels.
    pub(super) fn heap_bytes(&self) -> usize {
        // Subdirectories are small compared with the segments that they point to, so their `children` arrays are not
        // counted.
        self.root.children.capacity() * size_of::<u32>() + self.levels.heap_bytes()
    }
}
