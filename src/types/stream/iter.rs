//! Forward and reverse iteration over stream entries.
//!
//! To resume an interrupted iteration, create a new iterator from the ID after the last entry, which costs one search.

use super::block::{Entry, Head, State};
use super::id::Id;
use super::log::{BlockPosition, Log};
use super::sealed::OpenedBlock;

/// A lending iterator over entries. Each is valid only until the next call, because its block may be a temporary
/// decompressed copy.
pub(crate) trait Entries: Sized {
    fn next(&mut self) -> Option<Entry<'_>>;

    /// Returns a standard iterator over the results of calling `read` on each entry.
    #[cfg(test)]
    fn map<T>(mut self, mut read: impl FnMut(Entry<'_>) -> T) -> impl Iterator<Item = T> {
        std::iter::from_fn(move || self.next().map(&mut read))
    }
}

/// The iterator returned by [`Log::range`].
pub struct Range<'a> {
    log: &'a Log,
    /// The position and contents of the current block.
    current: Option<(BlockPosition, OpenedBlock<'a>)>,
    at: usize,
    before: Id,
    start: Id,
    end: Id,
    /// Whether the next entry is the stream's first undeleted entry. Its predecessor's ID is unknown, so its ID is
    /// taken from `Log::first_id` instead of being decoded.
    at_first: bool,
}

impl Log {
    /// Iterates over the entries in `start..=end`.
    #[inline]
    pub fn range(&self, start: Id, end: Id) -> Range<'_> {
        let mut range = Range { log: self, current: None, at: 0, before: Id::MIN, start, end, at_first: false };
        if start <= self.first_id() {
            range.enter_block(self.front());
            (range.at, range.before) = (self.first_at(), self.first_id());
            range.at_first = range.current.is_some();
        } else if start <= self.last_id() && start <= end {
            range.enter_block(self.seek(start));
        }
        range
    }

    /// Iterates over the entries in `start..=end` in reverse order.
    pub fn range_reversed(&self, start: Id, end: Id) -> RangeReversed<'_> {
        let place = if start <= end { self.seek(end) } else { None };
        RangeReversed { log: self, place, block: None, has_unscanned_entries: false, start, end, marks: Vec::new() }
    }
}

impl Range<'_> {
    fn enter_block(&mut self, place: Option<BlockPosition>) {
        self.current = place.and_then(|place| Some((place, self.log.block(place)?)));
        if let Some((_, block)) = &self.current {
            (self.at, self.before) = block.start();
        }
    }

    /// Advances to the next entry in the range and returns its decoded head. Afterwards `current` is the stream block
    /// that contains the entry.
    #[inline]
    fn advance(&mut self) -> Option<Head> {
        loop {
            let (place, block) = self.current.as_ref()?;
            let Some(mut head) = block.head(self.at, self.before) else {
                let next = self.log.next_position(*place);
                self.enter_block(next);
                continue;
            };
            if self.at_first {
                self.at_first = false;
                head.id = self.log.first_id();
            }
            (self.at, self.before) = (head.end, head.id);
            if head.id > self.end {
                self.current = None;
                return None;
            }
            if head.state == State::Live && head.id >= self.start {
                return Some(head);
            }
        }
    }
}

impl Entries for Range<'_> {
    #[inline(always)]
    fn next(&mut self) -> Option<Entry<'_>> {
        let head = self.advance()?;
        let (_, block) = self.current.as_ref()?;
        Some(block.entry(&head))
    }
}

/// The iterator returned by [`Log::range_reversed`]. Entries can only be decoded forwards. A block's last entry is read
/// directly; for the earlier entries, the iterator scans the block once and records their offsets.
pub struct RangeReversed<'a> {
    log: &'a Log,
    /// The next block to be read.
    place: Option<BlockPosition>,
    block: Option<OpenedBlock<'a>>,
    /// Whether only the last entry of `block` has been examined.
    has_unscanned_entries: bool,
    start: Id,
    end: Id,
    /// IDs and offsets of the entries in `block` that have yet to be returned.
    marks: Vec<(Id, usize)>,
}

impl RangeReversed<'_> {
    /// Moves back to the previous entry in the range and returns its head. Afterwards `block` is the block that
    /// contains the entry.
    fn advance(&mut self) -> Option<Head> {
        loop {
            if let Some(block) = self.block.as_ref().filter(|_| self.has_unscanned_entries) {
                self.has_unscanned_entries = false;
                self.marks.reserve(block.live() as usize);
                for head in block.heads().take_while(|head| head.id <= self.end) {
                    if head.state == State::Live && head.id >= self.start {
                        self.marks.push((head.id, head.at));
                    }
                }
            }
            if let Some((id, at)) = self.marks.pop() {
                let mut head = self.block.as_ref()?.head(at, id)?;
                head.id = id;
                return Some(head);
            }
            let place = self.place?;
            let block = self.log.block(place)?;
            self.place = if block.first() > self.start { self.log.previous_position(place) } else { None };
            let last = block.last_head().filter(|head| head.state == State::Live);
            (self.block, self.has_unscanned_entries) = (Some(block), true);
            if let Some(head) = last.filter(|head| head.id >= self.start && head.id <= self.end) {
                self.end = head.id.prev()?;
                return Some(head);
            }
        }
    }
}

impl Entries for RangeReversed<'_> {
    fn next(&mut self) -> Option<Entry<'_>> {
        let head = self.advance()?;
        Some(self.block.as_ref()?.entry(&head))
    }
}
