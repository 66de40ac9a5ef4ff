//! The replication backlog (`repl-backlog-size`): the end of the stream, kept for replicas that reconnect and for
//! connected replicas that lag.
//!
//! All replicas and the backlog share the same bytes. Full blocks are reference-counted, so unread data takes memory
//! only once, however many replicas are slow.
//!
//! A large value is *borrowed*, because copying it would stall the control executor. The part of it that belongs to the
//! last `size` bytes is then copied in steps, so that the value is freed as soon as the readers have passed it.
//!
//! Invariants
//! - Blocks are contiguous: each starts where the previous one ends.
//! - At least the last `size` bytes are kept, once that many have been written.
//! - Nothing after the position passed to [`Backlog::trim`] is dropped.
//!
//! Positions are offsets: after `n` bytes of the stream the position is `n`.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::base::memory::good_size;
use crate::base::swarm::{rare_path, threshold};
use crate::resp::{ATTACH_MIN_BYTES, Out};

/// The smallest size of the memory blocks that hold the backlog. A block is a sixteenth of the backlog size, clamped
/// between this and `MAX_BLOCK_BYTES`, so that the backlog holds little more than its configured size.
pub(super) const MIN_BLOCK_BYTES: usize = 16 << 10;
pub(crate) const MAX_BLOCK_BYTES: usize = 64 << 10;

/// `repl-backlog-size` is at least this (Redis's `CONFIG_REPL_BACKLOG_MIN_SIZE`).
pub(crate) const MIN_SIZE: u64 = 16 << 10;

/// More bytes than this are borrowed.
pub(crate) const MAX_COPY_BYTES: usize = 4 << 20;
/// The most bytes of a large value that are copied in one step.
pub(crate) const COPY_STEP_BYTES: usize = 1 << 20;

pub(super) fn wastes_capacity(bytes: &Vec<u8>) -> bool {
    good_size(bytes.capacity()) > bytes.len() + bytes.len() / 2
}

struct Block {
    start: u64,
    bytes: Bytes,
    /// The block's allocation size in bytes, or 0 if it is borrowed.
    capacity: usize,
}

impl Block {
    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }
}

/// The replication backlog: the most recent bytes of the replication stream, stored in memory blocks.
pub struct Backlog {
    size: u64,
    /// The memory blocks that are no longer appended to, oldest first.
    blocks: VecDeque<Block>,
    blocks_capacity: usize,
    borrowed_bytes: usize,
    /// Whether the last `size` bytes may include borrowed ones.
    is_copying: bool,
    /// The memory block that is being filled. It never grows beyond its initial capacity.
    tail: Vec<u8>,
    tail_start: u64,
}

impl Backlog {
    /// Creates an empty backlog that starts at `position`.
    pub fn new(size: u64, position: u64) -> Backlog {
        Backlog {
            size: size.max(MIN_SIZE),
            blocks: VecDeque::new(),
            blocks_capacity: 0,
            borrowed_bytes: 0,
            is_copying: false,
            tail: Vec::new(),
            tail_start: position,
        }
    }

    /// Returns the configured size in bytes (`repl-backlog-size`).
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Changes the configured size. Excess bytes are dropped by the next [`Backlog::trim`].
    pub fn set_size(&mut self, size: u64) {
        (self.size, self.is_copying) = (size.max(MIN_SIZE), self.borrowed_bytes > 0);
    }

    /// The position of the first byte that is kept.
    pub fn start(&self) -> u64 {
        self.blocks.front().map_or(self.tail_start, |block| block.start)
    }

    /// The position after the last byte.
    pub fn end(&self) -> u64 {
        self.tail_start + self.tail.len() as u64
    }

    /// How many bytes are kept.
    pub fn histlen(&self) -> u64 {
        self.end() - self.start()
    }

    /// Returns the backlog's memory usage in bytes.
    pub fn memory(&self) -> usize {
        self.blocks_capacity + self.borrowed_bytes + self.tail.capacity() + self.blocks.capacity() * size_of::<Block>()
    }

    /// Returns the part of [`Backlog::memory`] that is borrowed, and that its owners account for.
    pub(crate) fn borrowed_bytes(&self) -> usize {
        self.borrowed_bytes
    }

    /// Whether a further [`Backlog::trim`] would continue to replace borrowed bytes.
    pub(crate) fn is_copying(&self) -> bool {
        self.is_copying
    }

    fn block_bytes(&self) -> usize {
        ((self.size / 16) as usize).clamp(MIN_BLOCK_BYTES, MAX_BLOCK_BYTES)
    }

    /// Appends a copy of `bytes`.
    pub fn append(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.tail.capacity() == 0 {
                self.tail = Vec::with_capacity(self.block_bytes());
            }
            let room = (self.tail.capacity() - self.tail.len()).min(bytes.len());
            let (now, rest) = bytes.split_at(room);
            self.tail.extend_from_slice(now);
            bytes = rest;
            if self.tail.len() == self.tail.capacity() {
                self.seal();
            }
        }
    }

    /// Appends `bytes`. If their size is suitable, the vector becomes a memory block of the backlog without being
    /// copied.
    pub fn append_owned(&mut self, bytes: Vec<u8>) {
        // Blocks are only dropped whole. A very large block would keep too much memory alive when only a few of its
        // bytes are needed.
        let range = MIN_BLOCK_BYTES..=(self.size / 4).max(MAX_BLOCK_BYTES as u64) as usize;
        if !range.contains(&bytes.len()) || wastes_capacity(&bytes) {
            return self.append(&bytes);
        }
        self.seal();
        self.push(bytes);
    }

    /// Appends `bytes` without copying them, unless they are short.
    pub(crate) fn append_borrowed(&mut self, bytes: Bytes) {
        if bytes.len() < MAX_BLOCK_BYTES {
            return self.append(&bytes);
        }
        self.seal();
        self.borrowed_bytes += bytes.len();
        self.is_copying = true;
        let block = Block { start: self.tail_start, bytes, capacity: 0 };
        self.tail_start = block.end();
        self.blocks.push_back(block);
    }

    /// Replaces up to [`COPY_STEP_BYTES`] borrowed bytes within the last `size` bytes with copies, newest first.
    #[cold]
    fn copy_borrowed(&mut self) {
        rare_path!("the backlog copies borrowed values");
        let (from, block_bytes) = (self.end().saturating_sub(self.size), self.block_bytes());
        let (mut after, mut copied) = (self.blocks.len(), 0);
        while after > 0 && copied < COPY_STEP_BYTES && self.blocks[after - 1].end() > from {
            let block = &mut self.blocks[after - 1];
            if block.capacity > 0 {
                after -= 1;
                continue;
            }
            let bytes = Bytes::copy_from_slice(&block.bytes.split_off(block.bytes.len().saturating_sub(block_bytes)));
            let copy = Block { start: block.end(), capacity: good_size(bytes.len()), bytes };
            copied += copy.bytes.len();
            self.blocks_capacity += copy.capacity;
            if block.bytes.is_empty() {
                *block = copy;
            } else {
                self.blocks.insert(after, copy);
            }
        }
        self.is_copying = copied > 0;
        self.borrowed_bytes -= copied;
    }

    /// Closes the memory block that is being filled, so that it can be shared with readers.
    fn seal(&mut self) {
        if !self.tail.is_empty() {
            let mut tail = std::mem::take(&mut self.tail);
            tail.shrink_to_fit();
            self.push(tail);
        }
    }

    fn push(&mut self, bytes: Vec<u8>) {
        debug_assert!(self.tail.is_empty());
        assert!(self.blocks.back().is_none_or(|last| last.end() == self.tail_start), "the backlog has a gap");
        let capacity = good_size(bytes.capacity());
        let block = Block { start: self.tail_start, bytes: Bytes::from(bytes), capacity };
        self.tail_start = block.end();
        self.blocks_capacity += capacity;
        self.blocks.push_back(block);
    }

    /// Drops the oldest memory blocks, but keeps the last `size` bytes and all bytes from position `needed` on.
    pub fn trim(&mut self, needed: u64) {
        let (start, end) = (self.start(), self.end());
        if self.is_copying {
            self.copy_borrowed();
        }
        while let Some(first) = self.blocks.front()
            && first.end() <= needed
            && end - first.end() >= self.size
        {
            self.blocks_capacity -= first.capacity;
            self.borrowed_bytes -= if first.capacity == 0 { first.bytes.len() } else { 0 };
            self.blocks.pop_front();
        }
        debug_assert!(self.start() <= needed.max(start), "the backlog has dropped bytes that a reader needs");
        debug_assert!(self.histlen() >= self.size.min(end - start), "the backlog has dropped too much");
    }

    /// Returns the bytes from `position` to the end of their memory block. `position` must be within the backlog.
    pub(crate) fn block_from(&self, position: u64) -> &[u8] {
        match self.blocks.get(self.blocks.partition_point(|block| block.end() <= position)) {
            Some(block) => &block.bytes[(position - block.start) as usize..],
            None => &self.tail[(position - self.tail_start) as usize..],
        }
    }

    /// Appends up to `max` bytes, starting at `position`, to `out` and returns the count. Full blocks are not copied.
    /// `position` must be within the backlog.
    pub fn read(&self, position: u64, max: usize, out: &mut Out) -> usize {
        assert!((self.start()..=self.end()).contains(&position), "position {position} of the stream is not kept");
        let mut taken = 0;
        let first = self.blocks.partition_point(|block| block.end() <= position);
        for block in self.blocks.iter().skip(first) {
            let from = (position + taken as u64 - block.start) as usize;
            let len = (block.bytes.len() - from).min(max - taken);
            if len >= threshold!(ATTACH_MIN_BYTES) {
                out.attach(block.bytes.slice(from..from + len));
            } else {
                out.buf.extend_from_slice(&block.bytes[from..from + len]);
            }
            taken += len;
            if taken == max {
                return taken;
            }
        }
        // The last memory block is still being filled, so its bytes are copied rather than shared.
        let from = (position + taken as u64 - self.tail_start) as usize;
        let len = (self.tail.len() - from).min(max - taken);
        out.buf.extend_from_slice(&self.tail[from..from + len]);
        taken + len
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(backlog: &Backlog, position: u64, max: usize) -> Vec<u8> {
        let mut out = Out::default();
        let taken = backlog.read(position, max, &mut out);
        assert_eq!(taken, out.len());
        out.to_vec()
    }

    fn byte(position: u64) -> u8 {
        (position % 251) as u8
    }

    fn bytes(from: u64, len: usize) -> Vec<u8> {
        (from..from + len as u64).map(byte).collect()
    }

    #[test]
    fn a_large_value_is_copied_in_steps_and_then_released() {
        let value = Bytes::from(bytes(0, 251).repeat(3 * COPY_STEP_BYTES / 251));
        for (size, steps) in [(COPY_STEP_BYTES / 2, 1), (2 * COPY_STEP_BYTES, 2), (4 * COPY_STEP_BYTES, 3)] {
            let mut backlog = Backlog::new(size as u64, 0);
            backlog.append_borrowed(value.clone());
            for _ in 0..steps {
                assert!(!value.is_unique());
                backlog.trim(backlog.end());
            }
            assert!(value.is_unique() && backlog.borrowed_bytes() == 0);
            let mut kept = Vec::new();
            while kept.len() < size.min(value.len()) {
                kept.extend_from_slice(backlog.block_from(backlog.start() + kept.len() as u64));
            }
            assert!(value.ends_with(&kept));
        }
    }

    #[test]
    fn the_backlog_keeps_little_more_than_its_size() {
        let mut backlog = Backlog::new(1 << 20, 5);
        assert_eq!((backlog.start(), backlog.end(), backlog.histlen()), (5, 5, 0));
        for _ in 0..5000 {
            let end = backlog.end();
            backlog.append(&bytes(end, 1000));
            backlog.trim(end);
        }
        assert_eq!(backlog.end(), 5_000_005);
        let size = 1 << 20;
        assert!((size..size + 2 * MAX_BLOCK_BYTES as u64).contains(&backlog.histlen()), "{}", backlog.histlen());
        assert!(backlog.memory() < size as usize + 3 * MAX_BLOCK_BYTES);
        assert_eq!(read(&backlog, backlog.start(), usize::MAX), bytes(backlog.start(), backlog.histlen() as usize));
    }

    #[test]
    fn bytes_needed_by_a_replica_are_kept_beyond_the_size() {
        let mut backlog = Backlog::new(MIN_SIZE, 0);
        for _ in 0..1000 {
            backlog.append(&bytes(backlog.end(), 1000));
            backlog.trim(3000);
        }
        assert!(backlog.start() <= 3000);
        assert_eq!(read(&backlog, 3000, 100), bytes(3000, 100));
        backlog.trim(backlog.end());
        assert!(backlog.start() > 900_000);
    }

    #[test]
    fn a_smaller_size_takes_effect_with_the_next_trim() {
        let mut backlog = Backlog::new(1 << 20, 0);
        backlog.append(&bytes(0, 1 << 20));
        backlog.set_size(1);
        assert_eq!(backlog.size(), MIN_SIZE);
        backlog.trim(backlog.end());
        assert!(backlog.histlen() < MIN_SIZE + 2 * MAX_BLOCK_BYTES as u64);
    }

    #[test]
    fn large_pieces_become_blocks_and_are_sent_without_a_copy() {
        let mut backlog = Backlog::new(1 << 20, 0);
        backlog.append(b"head");
        let large = bytes(4, 100_000);
        let at = large.as_ptr();
        backlog.append_owned(large);
        backlog.append(&bytes(100_004, 10));
        let mut out = Out::default();
        backlog.read(4, usize::MAX, &mut out);
        assert_eq!(out.attached[0].1.as_ptr(), at);
        assert_eq!(out.to_vec(), bytes(4, 100_010));
    }

    #[test]
    #[should_panic(expected = "is not kept")]
    fn a_position_beyond_the_end_is_not_read() {
        Backlog::new(1, 10).read(11, 1, &mut Out::default());
    }

    proptest! {
        /// Compares with a plain vector: after any appends, trims and resizes, the backlog holds the end of the stream.
        #[test]
        fn the_backlog_holds_the_end_of_the_stream(
            start in 0u64..1000,
            steps in prop::collection::vec((0usize..50_000, any::<bool>(), 0u64..200_000, 0u64..400_000, 1usize..100_000), 1..40),
        ) {
            let mut backlog = Backlog::new(MIN_SIZE, start);
            let mut needed = start;
            let mut droppable = start;
            for (len, owned, size, ahead, max) in steps {
                let end = backlog.end();
                if owned { backlog.append_owned(bytes(end, len)) } else { backlog.append(&bytes(end, len)) }
                prop_assert_eq!(backlog.end(), end + len as u64);
                backlog.set_size(size);
                needed = (needed + ahead).min(backlog.end());
                backlog.trim(needed);
                droppable = droppable.max(needed.min(backlog.end().saturating_sub(backlog.size())));
                prop_assert!(backlog.start() <= droppable);
                let from = backlog.start() + ahead % (backlog.histlen() + 1);
                let expected = (backlog.end() - from).min(max as u64) as usize;
                prop_assert_eq!(read(&backlog, from, max), bytes(from, expected));
            }
        }
    }

    /// Memory that the backlog does not report counts as data, and evicts keys.
    #[test]
    fn its_memory_includes_the_rounding_of_adopted_blocks() {
        let (before, mut backlog) = (crate::base::memory::thread_data_bytes(), Backlog::new(64 << 20, 0));
        (0..100).for_each(|_| backlog.append_owned(vec![0; 33_000]));
        let allocated = (crate::base::memory::thread_data_bytes() - before) as usize;
        assert!(allocated.abs_diff(backlog.memory()) < allocated / 100, "{allocated} {}", backlog.memory());
    }
}
