//! The allocator for keyspace entries and the segments that hold them, which are most of a cache's memory.
//!
//! It does three things that the global allocator does not. Its size classes are two to four times finer. Its pages all
//! have one size, so memory that one value size frees can hold any other. And it knows how full each page is, whichever
//! thread freed the blocks, so compaction moves exactly the blocks that keep a sparse page resident.
//!
//! Invariants
//! - A block is aligned to 4 bytes, and to 8 if its size is a multiple of 8.
//! - The size alone decides where a block comes from: above 16 KiB it is the global allocator. Under a limit on
//!   [`address_space`], that has all blocks.
//! - Blocks count towards [`memory::used_bytes`] by their size class.
//! - Any thread may free a block. Neither allocating nor freeing takes a lock, unless the pool must grow.

mod classes;
mod heap;
mod page;
mod pool;
mod remote;
pub(crate) mod sanitizer;

use std::alloc::{self, Layout};
use std::ptr::NonNull;

use classes::Class;

use super::{address_space, memory};

/// Whether a checker runs that sees only the blocks of the global allocator.
const IS_BYPASSED: bool = cfg!(any(miri, all(feature = "system-allocator", not(feature = "address-sanitizer"))));

/// Returns the class of a block, or `None` if it comes from the global allocator.
#[inline]
fn class_of(bytes: usize) -> Option<Class> {
    if IS_BYPASSED || address_space::is_limited() { None } else { Class::of(bytes) }
}

/// Returns whether a block of `bytes` is in a page of this allocator.
#[inline]
pub(super) fn has_class(bytes: usize) -> bool {
    class_of(bytes).is_some()
}

#[inline]
fn layout(bytes: usize) -> Layout {
    Layout::from_size_align(bytes.max(1), 8).unwrap_or_else(|_| unreachable!("block too large: {bytes} bytes"))
}

/// Returns the memory that a block of `bytes` occupies.
#[inline]
pub(crate) fn block_bytes(bytes: usize) -> usize {
    class_of(bytes).map_or_else(|| memory::good_size(bytes), |class| class.block_bytes.into())
}

/// Allocates an uninitialised block.
#[inline]
pub(crate) fn allocate(bytes: usize) -> NonNull<u8> {
    let Some(class) = class_of(bytes) else {
        // SAFETY: the layout is not empty.
        return NonNull::new(unsafe { alloc::alloc(layout(bytes)) })
            .unwrap_or_else(|| alloc::handle_alloc_error(layout(bytes)));
    };
    memory::adjust(class.block_bytes.into());
    let block = heap::allocate(sanitizer::with_gap(class));
    sanitizer::resize(block.as_ptr(), 0, bytes);
    block
}

/// # Safety
/// The caller gives up `block`, which came from this module and has the size `bytes`.
#[inline]
pub(crate) unsafe fn free(block: NonNull<u8>, bytes: usize) {
    // SAFETY: the size selects the allocator that made the block.
    unsafe {
        let Some(class) = class_of(bytes) else { return alloc::dealloc(block.as_ptr(), layout(bytes)) };
        memory::adjust(-i64::from(class.block_bytes));
        if let Some(block) = sanitizer::quarantine(block, bytes) {
            heap::free(block);
        }
    }
}

/// Changes a block's size from `old` to `new` bytes, and returns its address. It moves only if its class changes.
///
/// # Safety
/// As for [`free`].
#[inline]
pub(crate) unsafe fn resize(block: NonNull<u8>, old: usize, new: usize) -> NonNull<u8> {
    // SAFETY: the size selects the allocator that made the block.
    unsafe {
        match (class_of(old), class_of(new)) {
            (None, None) => NonNull::new(alloc::realloc(block.as_ptr(), layout(old), layout(new).size()))
                .unwrap_or_else(|| alloc::handle_alloc_error(layout(new))),
            (from, to) if from == to => {
                sanitizer::resize(block.as_ptr(), old, new);
                block
            }
            _ => move_block(block, old, new),
        }
    }
}

/// Moves a block out of a sparse page. Returns its new address, or `None` if it stays.
///
/// # Safety
/// `block` came from this module and has the size `bytes`. If it moves, the caller gives up the old address.
#[inline]
pub(crate) unsafe fn relocate(block: NonNull<u8>, bytes: usize) -> Option<NonNull<u8>> {
    // SAFETY: the size selects the allocator that made the block, and the block is in use.
    unsafe {
        let moves = if has_class(bytes) { heap::should_move(block) } else { memory::is_sparse(block.as_ptr()) };
        moves.then(|| move_block(block, bytes, bytes))
    }
}

/// # Safety
/// As for [`free`].
#[inline]
pub(super) unsafe fn move_block(block: NonNull<u8>, old: usize, new: usize) -> NonNull<u8> {
    let moved = allocate(new);
    // SAFETY: the blocks are distinct, and each has at least the bytes that are copied.
    unsafe {
        block.copy_to_nonoverlapping(moved, old.min(new));
        free(block, old);
    }
    moved
}

/// Hands the calling thread's empty pages to the pool, including those that other threads have emptied. A thread that
/// allocates must call this from time to time.
pub(crate) fn collect() {
    sanitizer::end_quarantine();
    heap::collect();
}

/// Returns whether [`collect`] has more to do on the calling thread.
pub(crate) fn has_remote_frees() -> bool {
    heap::has_remote_frees()
}

/// Returns the pool's unused pages to the operating system.
pub(super) fn release() {
    pool::release();
}

#[cfg(all(test, not(miri), any(not(feature = "system-allocator"), feature = "address-sanitizer")))]
mod tests;
