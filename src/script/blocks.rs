//! The memory blocks of a Lua state, which count as memory in transit.
//!
//! Each call of a script leaves several small tables and strings as garbage. Their blocks are kept in a list per size,
//! which saves the allocator's accounting and lets the next block be prefetched.
//!
//! Invariants
//! - A small block is allocated with the size of its class, so it can serve any request of that class.
//! - A spare block starts with the address of the next one in its list, or null.

use std::alloc::{self, Layout};
use std::cell::Cell;

use crate::base::memory::{self, good_size};
use crate::base::prefetch;

/// The alignment of every block. It suffices because Lua's objects consist of pointers and doubles.
const ALIGN: usize = 8;
/// The step between the sizes of small blocks, and the largest one. They match the allocator's size classes.
const CLASS_BYTES: usize = 16;
const MAX_SMALL_BYTES: usize = 128;
/// The limit on spare blocks, which is about the garbage of one collection cycle. AddressSanitizer must see each free.
const MAX_SPARE_BYTES: usize = if cfg!(feature = "system-allocator") { 0 } else { 256 << 10 };

#[derive(Default)]
pub(super) struct Blocks {
    spare: [Cell<*mut u8>; MAX_SMALL_BYTES / CLASS_BYTES],
    spare_bytes: Cell<usize>,
}

impl Blocks {
    /// Returns a block, or null if memory is exhausted.
    ///
    /// # Safety
    /// `bytes` is not 0, and is a valid size for a layout.
    #[inline]
    pub(super) unsafe fn allocate(&self, bytes: usize) -> *mut u8 {
        if let Some(block) = self.take_spare(bytes) {
            return block;
        }
        // SAFETY: guaranteed by the caller.
        let block = unsafe { alloc::alloc(layout(bytes)) };
        if !block.is_null() {
            memory::adjust_transit(counted(bytes));
        }
        block
    }

    /// # Safety
    /// `block` comes from `self` with a size of `bytes`, and is not used again.
    #[inline]
    pub(super) unsafe fn free(&self, block: *mut u8, bytes: usize) {
        let spare_bytes = self.spare_bytes.get() + rounded(bytes);
        // SAFETY: guaranteed by the caller. The smallest class has room for a pointer.
        unsafe {
            let Some(list) = self.list(bytes).filter(|_| spare_bytes <= MAX_SPARE_BYTES) else {
                return release(block, bytes);
            };
            block.cast::<*mut u8>().write(list.replace(block));
        }
        self.spare_bytes.set(spare_bytes);
    }

    /// Changes the size of a block. Returns null, and keeps the block, if there is no memory for its growth. The global
    /// allocator never fails to shrink a block, which the collector does where no Lua error can be raised.
    ///
    /// # Safety
    /// `block` and `old` are valid for [`Blocks::free`], and `new` for [`Blocks::allocate`].
    #[inline(never)]
    pub(super) unsafe fn resize(&self, block: *mut u8, old: usize, new: usize) -> *mut u8 {
        // SAFETY: guaranteed by the caller.
        unsafe {
            if let Some(moved) = self.take_spare(new) {
                moved.copy_from_nonoverlapping(block, old.min(new));
                self.free(block, old);
                return moved;
            }
            let moved = alloc::realloc(block, layout(old), rounded(new));
            if !moved.is_null() {
                memory::adjust_transit(counted(new) - counted(old));
            }
            moved
        }
    }

    /// Returns all spare blocks to the allocator.
    pub(super) fn release_spare(&self) {
        for bytes in (CLASS_BYTES..=MAX_SMALL_BYTES).step_by(CLASS_BYTES) {
            while let Some(block) = self.take_spare(bytes) {
                // SAFETY: the block has this size, and has left its list.
                unsafe { release(block, bytes) };
            }
        }
    }

    #[inline]
    fn list(&self, bytes: usize) -> Option<&Cell<*mut u8>> {
        self.spare.get((bytes - 1) / CLASS_BYTES)
    }

    #[inline]
    fn take_spare(&self, bytes: usize) -> Option<*mut u8> {
        let list = self.list(bytes).filter(|list| !list.get().is_null())?;
        // SAFETY: a spare block starts with a pointer.
        let next = unsafe { list.get().cast::<*mut u8>().read() };
        prefetch::line(next);
        self.spare_bytes.set(self.spare_bytes.get() - rounded(bytes));
        Some(list.replace(next))
    }
}

impl Drop for Blocks {
    fn drop(&mut self) {
        self.release_spare();
    }
}

#[inline]
fn rounded(bytes: usize) -> usize {
    if bytes <= MAX_SMALL_BYTES { bytes.next_multiple_of(CLASS_BYTES) } else { bytes }
}

fn counted(bytes: usize) -> i64 {
    good_size(rounded(bytes)) as i64
}

unsafe fn layout(bytes: usize) -> Layout {
    // SAFETY: the callers pass valid sizes.
    unsafe { Layout::from_size_align_unchecked(rounded(bytes), ALIGN) }
}

#[inline(never)]
unsafe fn release(block: *mut u8, bytes: usize) {
    // SAFETY: the callers give up a block of this size.
    unsafe { alloc::dealloc(block, layout(bytes)) };
    memory::adjust_transit(-counted(bytes));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_blocks_are_bounded_and_serve_their_whole_class() {
        let blocks = Blocks::default();
        // SAFETY: each block is used within its size, and is freed once.
        unsafe {
            let all: Vec<_> = (0..MAX_SPARE_BYTES / 32 + 10).map(|_| blocks.allocate(17)).collect();
            all.into_iter().for_each(|block| blocks.free(block, 17));
            assert_eq!(blocks.spare_bytes.get(), MAX_SPARE_BYTES);
            let mut block = blocks.allocate(1);
            block.write(7);
            for (old, new) in [(1, 32), (32, 1000), (1000, 20)] {
                block = blocks.resize(block, old, new);
                assert_eq!(block.add(old.min(new) - 1).read(), 7);
                block.write_bytes(7, new);
            }
            blocks.free(block, 20);
        }
        blocks.release_spare();
        assert_eq!(blocks.spare_bytes.get(), 0);
    }
}
