//! Defragmentation of one entry: reallocates it so that a sparsely used page can be returned to the system.

use std::alloc;
use std::ptr::{self, NonNull};

use bytes::{Bytes, BytesMut};

use super::encoding::Encoding;
use super::layout::layout;
use super::{ADDRESS_MASK, Entry, tag_pointer};
use crate::base::memory::{DefragStats, is_sparse};
use crate::types::Object;

impl Entry {
    /// Reallocates the parts of the entry and its value that are on sparsely used allocator pages. Shared memory is not
    /// moved.
    ///
    /// A large collection takes several calls. Pass 0 as `position` in the first call, and the returned cursor in each
    /// later call. A result of 0 means that the entry is finished.
    pub fn relocate(&mut self, position: u64, moves: &mut DefragStats) -> u64 {
        moves.seen += 1;
        if self.is_lent() {
            return 0;
        }
        let shape = self.shape();
        let mut next = 0;
        // SAFETY: the encoding specifies the stored type, and `&mut self` makes the access exclusive.
        unsafe {
            let value = self.block().add(shape.value_at);
            match Encoding::of(self.header_word()) {
                Encoding::Shared => moves.bytes += relocate_shared(&mut *value.cast::<Bytes>()),
                Encoding::Growing => moves.bytes += relocate_growing(&mut *value.cast::<BytesMut>()),
                Encoding::Compressed => moves.bytes += self.relocate_tail(),
                Encoding::Int | Encoding::Inline => {}
                Encoding::PackedList | Encoding::PackedSet | Encoding::PackedZset | Encoding::PackedHash => {}
                Encoding::List | Encoding::Set | Encoding::Zset | Encoding::Hash | Encoding::Stream => {
                    let mut object = Box::from_raw(value.cast::<*mut Object>().read_unaligned());
                    next = object.relocate(position, moves);
                    if is_sparse(&*object) {
                        object = Box::new(*object);
                        moves.bytes += size_of::<Object>();
                    }
                    value.cast::<*mut Object>().write_unaligned(Box::into_raw(object));
                }
            }
        }
        // SAFETY: the entry owns the allocation, which has `shape.size` bytes. Its contents can be moved bitwise like
        // any Rust value, and the old allocation is freed without dropping them.
        unsafe {
            let old = self.block();
            if is_sparse(&*old)
                && let Some(new) = NonNull::new(alloc::alloc(layout(shape.size)))
            {
                ptr::copy_nonoverlapping(old, new.as_ptr(), shape.size);
                self.tagged = tag_pointer(new, self.tagged.addr().get() & !ADDRESS_MASK);
                alloc::dealloc(old, layout(shape.size));
                moves.bytes += shape.size;
            }
        }
        next
    }
}

fn relocate_shared(text: &mut Bytes) -> usize {
    if !text.first().is_some_and(is_sparse) || !text.is_unique() {
        return 0;
    }
    *text = Bytes::copy_from_slice(text);
    text.len()
}

fn relocate_growing(text: &mut BytesMut) -> usize {
    if !text.first().is_some_and(is_sparse) {
        return 0;
    }
    let mut copy = BytesMut::with_capacity(text.capacity());
    copy.extend_from_slice(text);
    *text = copy;
    text.len()
}
