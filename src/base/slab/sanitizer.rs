//! Shows the slab's blocks to AddressSanitizer. Without the feature `address-sanitizer`, all of this compiles to nothing.
//!
//! Invariants
//! - In a page, only the requested bytes of the blocks in use are addressable. The rest is poisoned.
//! - A block starts at a multiple of 8, the sanitizer's granule. A gap follows it, except in the largest class.
//! - A freed block waits before it is used again, so a stale pointer meets poison instead of another entry.

use std::cell::Cell;
use std::ops::Range;
use std::ptr::{self, NonNull};

use super::classes::Class;
use super::heap;

const IS_ON: bool = cfg!(feature = "address-sanitizer");
const GAP_BYTES: usize = 16;
/// The number of freed blocks that wait in each thread. Those of a thread that exits are never used again.
const QUARANTINE_BLOCKS: usize = 256;

thread_local! {
    static QUARANTINE: [Cell<Option<NonNull<u8>>>; QUARANTINE_BLOCKS] = const { [const { Cell::new(None) }; _] };
    static OLDEST: Cell<usize> = const { Cell::new(0) };
}

// These change only the sanitizer's own records.
unsafe extern "C" {
    safe fn __asan_poison_memory_region(start: *const u8, bytes: usize);
    safe fn __asan_unpoison_memory_region(start: *const u8, bytes: usize);
    safe fn __lsan_register_root_region(start: *const u8, bytes: usize);
}

/// Makes the check for leaks follow the pointers in a new region of the pool.
pub(super) fn add_region(addresses: &Range<usize>) {
    if IS_ON {
        __lsan_register_root_region(ptr::without_provenance(addresses.start), addresses.len());
    }
}

/// Returns the class whose pages hold the blocks of `class`.
#[inline(always)]
pub(super) fn with_gap(class: Class) -> Class {
    if !IS_ON {
        return class;
    }
    Class::of((usize::from(class.block_bytes) + GAP_BYTES).next_multiple_of(8)).unwrap_or(class)
}

/// Changes the number of addressable bytes at `start` from `old` to `new`.
#[inline(always)]
pub(super) fn resize(start: *const u8, old: usize, new: usize) {
    if IS_ON {
        __asan_poison_memory_region(start, old);
        __asan_unpoison_memory_region(start, new);
    }
}

/// Lets `access` use the link at the start of a free block.
#[inline(always)]
pub(super) fn with_link<T>(link: *mut u16, access: impl FnOnce(*mut u16) -> T) -> T {
    resize(link.cast(), 0, size_of::<u16>());
    let result = access(link);
    resize(link.cast(), size_of::<u16>(), 0);
    result
}

/// Poisons a block, and returns the block to free in its place.
///
/// # Safety
/// The caller gives up `block`, which is in a page and has the size `bytes`.
#[inline(always)]
pub(super) unsafe fn quarantine(block: NonNull<u8>, bytes: usize) -> Option<NonNull<u8>> {
    if !IS_ON {
        return Some(block);
    }
    if let Some(last) = bytes.checked_sub(1) {
        // SAFETY: the byte is in the block. After an earlier free or with too large a size, the sanitizer reports it.
        unsafe { block.add(last).write_volatile(0) };
    }
    resize(block.as_ptr(), bytes, 0);
    let oldest = OLDEST.replace((OLDEST.get() + 1) % QUARANTINE_BLOCKS);
    QUARANTINE.with(|blocks| blocks[oldest].replace(Some(block)))
}

/// Frees the calling thread's waiting blocks.
pub(super) fn end_quarantine() {
    if IS_ON {
        // SAFETY: each block was given up, and is in the list once.
        QUARANTINE.with(|blocks| blocks.iter().filter_map(Cell::take).for_each(|block| unsafe { heap::free(block) }));
    }
}

/// Makes the named mistake with a block. `tests/fuzz/run.sh` checks that the sanitizer ends the process for each.
#[cfg(all(any(test, fuzzing), feature = "address-sanitizer"))]
pub fn misuse(mistake: &str) {
    const BYTES: usize = 32;
    let [block, _neighbour] = [BYTES; 2].map(super::allocate);
    // SAFETY: the sanitizer ends the process before the invalid access.
    unsafe {
        match mistake {
            "overrun" => block.add(BYTES).write_volatile(1),
            "overrun-after-shrinking" => super::resize(block, BYTES, BYTES - 1).add(BYTES - 1).write_volatile(1),
            "use-after-free" => {
                super::free(block, BYTES);
                super::allocate(BYTES);
                block.write_volatile(1);
            }
            "double-free" => (0..2).for_each(|_| super::free(block, BYTES)),
            _ => panic!("unknown mistake {mistake}"),
        }
    }
}
