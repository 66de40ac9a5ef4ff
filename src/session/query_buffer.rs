//! The query buffer: a client's input that has not been executed yet. Consuming bytes from the front copies nothing, so
//! a long pipeline can run in many short turns. `shard/clients/input.rs` enforces `client-query-buffer-limit`.

use std::ops::{Deref, Range};

use super::limits::KEEP_BUFFER_BYTES;

#[derive(Default)]
pub(crate) struct QueryBuffer {
    bytes: Vec<u8>,
    consumed: usize,
}

impl QueryBuffer {
    #[inline]
    pub(crate) fn append(&mut self, data: &[u8]) {
        if !data.is_empty() {
            // Moving a long rest for each small receive would take quadratic time.
            if self.len() <= self.consumed.max(KEEP_BUFFER_BYTES) {
                self.bytes.drain(..std::mem::take(&mut self.consumed));
            }
            self.bytes.extend_from_slice(data);
        }
    }

    /// Returns about how much the allocation grows if `bytes` more are appended.
    #[inline]
    pub(crate) fn growth_for(&self, bytes: usize) -> usize {
        if self.bytes.len() + bytes > self.capacity() { self.capacity().max(bytes) } else { 0 }
    }

    /// Removes `range`, in time proportional to the number of bytes before it.
    pub(crate) fn remove(&mut self, range: Range<usize>) {
        self.bytes[self.consumed..].copy_within(..range.start, range.len());
        self.consumed += range.len();
        if self.is_empty() && self.capacity() > KEEP_BUFFER_BYTES {
            self.free();
        }
    }

    /// Drops the content and the allocation.
    pub(crate) fn free(&mut self) {
        *self = QueryBuffer::default();
    }

    pub(crate) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }
}

impl Deref for QueryBuffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[self.consumed..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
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
