//! Defragmentation of one entry: reallocates it so that a sparsely used page can be returned to the system.

use bytes::{Bytes, BytesMut};

use super::encoding::{Encoding, any_object, any_packed};
use super::{ADDRESS_MASK, Entry, tag_pointer};
use crate::base::memory::{DefragStats, LARGE_BLOCK_BYTES, is_sparse};
use crate::base::slab;
use crate::types::Object;

/// The size above which [`DefragStats::skips_largest`] applies. The 4 KiB that a released block keeps are 5 % of it.
const LARGEST_FROM_BYTES: usize = 80 << 10;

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
                Encoding::Compressed => moves.bytes += self.relocate_tail(),
                Encoding::Shared => relocate_shared(&mut *value.cast::<Bytes>(), moves),
                Encoding::Growing => relocate_growing(&mut *value.cast::<BytesMut>(), moves),
                Encoding::Int | Encoding::Inline => {}
                any_packed!() => {}
                any_object!() => {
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
        // any Rust value.
        if let Some(moved) = unsafe { slab::relocate(self.allocation(), shape.size) } {
            self.tagged = tag_pointer(moved, self.tagged.addr().get() & !ADDRESS_MASK);
            moves.bytes += shape.size;
        }
        next
    }
}

/// Decides whether to move a string with an allocation of `capacity` bytes, and counts the move.
///
/// A large string always moves. It may have been allocated by the shard that received it, or be in a page for large
/// blocks, and mimalloc does not tell how full those pages are. Moving all of them packs the pages just as well.
fn begin_move(text: &[u8], capacity: usize, moves: &mut DefragStats) -> bool {
    let is_blind = LARGE_BLOCK_BYTES.contains(&capacity) && !(moves.skips_largest && capacity > LARGEST_FROM_BYTES);
    let is_moved = is_blind || text.first().is_some_and(is_sparse);
    moves.bytes += if is_moved { text.len() } else { 0 };
    moves.blind_bytes += if is_blind { text.len() } else { 0 };
    is_moved
}

fn relocate_shared(text: &mut Bytes, moves: &mut DefragStats) {
    if text.is_unique() && begin_move(text, text.len(), moves) {
        *text = Bytes::copy_from_slice(text);
    }
}

fn relocate_growing(text: &mut BytesMut, moves: &mut DefragStats) {
    if begin_move(text, text.capacity(), moves) {
        let mut copy = BytesMut::with_capacity(text.capacity());
        copy.extend_from_slice(text);
        *text = copy;
    }
}
