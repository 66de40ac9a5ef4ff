//! The query buffer: a client's input that has not been executed yet. Consuming bytes from the front copies nothing, so
//! a long pipeline can run in many short turns. `shard/clients/input.rs` enforces `client-query-buffer-limit`.

use std::collections::VecDeque;
use std::ops::{Deref, Range};

use super::limits::KEEP_BUFFER_BYTES;
use crate::base::swarm::threshold;
use crate::base::transit::Transit;

#[derive(Default)]
pub(crate) struct QueryBuffer {
    bytes: Vec<u8>,
    consumed: usize,
    transit: Transit,
}

impl QueryBuffer {
    #[inline]
    pub(crate) fn append(&mut self, data: &[u8]) {
        if !data.is_empty() {
            // Moving a long rest for each small receive would take quadratic time.
            if self.len() <= self.consumed.max(threshold!(KEEP_BUFFER_BYTES)) {
                self.bytes.drain(..std::mem::take(&mut self.consumed));
            }
            self.bytes.extend_from_slice(data);
            self.transit.cover([self.bytes.capacity()]);
        }
    }

    /// Removes `range`, in time proportional to the number of bytes before it.
    pub(crate) fn remove(&mut self, range: Range<usize>) {
        self.bytes[self.consumed..].copy_within(..range.start, range.len());
        self.consumed += range.len();
        if self.is_empty() && self.capacity() > threshold!(KEEP_BUFFER_BYTES) {
            self.free();
        }
    }

    /// Gives up the capacity if little of it is in use. A pipeline's next command would keep that of a long one.
    pub(crate) fn shrink(&mut self) {
        if self.len() < self.capacity() / 4 {
            let mut rest = QueryBuffer::default();
            rest.append(self);
            *self = rest;
        }
    }

    /// Drops the content and the allocation.
    pub(crate) fn free(&mut self) {
        *self = QueryBuffer::default();
    }

    pub(crate) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    pub(crate) fn allocated_bytes(&self) -> usize {
        self.transit.bytes()
    }
}

impl Deref for QueryBuffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[self.consumed..]
    }
}

/// Input that has not reached the query buffer. It is kept in blocks, so a long pipeline takes no more memory than its
/// size, and is freed as it runs.
#[derive(Default)]
pub(crate) struct InputBlocks {
    /// All blocks but the last are full.
    blocks: VecDeque<QueryBuffer>,
}

impl InputBlocks {
    const BLOCK_BYTES: usize = 64 * 1024;

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.blocks.back().map_or(0, |last| (self.blocks.len() - 1) * Self::BLOCK_BYTES + last.len())
    }

    pub(crate) fn append(&mut self, mut data: &[u8]) {
        while !data.is_empty() {
            let last = self.blocks.back().is_some_and(|last| last.len() < Self::BLOCK_BYTES);
            let mut block = last.then(|| self.blocks.pop_back()).flatten().unwrap_or_default();
            let room = Self::BLOCK_BYTES - block.len();
            let (fitting, rest) = data.split_at(data.len().min(room));
            block.bytes.reserve_exact(room);
            block.append(fitting);
            self.blocks.push_back(block);
            data = rest;
        }
    }

    pub(crate) fn pop(&mut self) -> Option<QueryBuffer> {
        let block = self.blocks.pop_front();
        if self.is_empty() {
            self.blocks = VecDeque::new();
        }
        block
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn blocks_return_their_input_in_order(steps in prop::collection::vec((0..150_000usize, any::<bool>()), 0..8)) {
            let (mut blocks, mut sent, mut taken) = (InputBlocks::default(), Vec::new(), Vec::new());
            for (length, pops) in steps {
                let data = vec![length as u8; length];
                blocks.append(&data);
                sent.extend(data);
                taken.extend_from_slice(&pops.then(|| blocks.pop()).flatten().unwrap_or_default());
                prop_assert_eq!(blocks.len(), sent.len() - taken.len());
            }
            std::iter::from_fn(|| blocks.pop()).for_each(|block| taken.extend_from_slice(&block));
            prop_assert!(taken == sent);
        }

        #[test]
        fn behaves_like_a_vector(steps: Vec<(Vec<u8>, usize, usize)>) {
            let (mut buffer, mut model) = (QueryBuffer::default(), Vec::new());
            for (data, start, end) in steps {
                buffer.append(&data);
                model.extend(data);
                let end = end % (model.len() + 1);
                buffer.remove(start % (end + 1)..end);
                model.drain(start % (end + 1)..end);
                prop_assert_eq!(&*buffer, &*model);
            }
        }
    }
}
