//! Fits the process into a limit on its address space (`ulimit -v`) or on its writable mappings (`ulimit -d`).
//!
//! These limits count memory that is mapped, whether or not it is used, and allocators keep what they have mapped. So
//! under a limit all blocks come from mimalloc, where space that one size frees can hold any other, and no allocator
//! maps much ahead of its need.
//!
//! Invariants
//! - The limit is read once, before the first allocation. It decides which allocator owns a block, so it never changes.

use std::sync::atomic::{AtomicU64, Ordering};

use super::{memory, sys};

/// The share of the limit that counts as memory. The rest is for the program, stacks and gaps between blocks.
const USABLE_PERCENT: u64 = 75;

/// The usable bytes, or 0 without a limit. Every slab allocation reads it, so it shares no cache line.
#[repr(align(128))]
struct UsableBytes(AtomicU64);

static USABLE_BYTES: UsableBytes = UsableBytes(AtomicU64::new(0));

/// Configures the allocators for the process's limit, if it has one.
///
/// # Safety
/// The process has one thread, and has not allocated yet.
pub unsafe extern "C" fn fit_to_limit() {
    let Some(limit) = sys::mapping_limit_bytes() else { return };
    USABLE_BYTES.0.store(limit / 100 * USABLE_PERCENT, Ordering::Relaxed);
    memory::use_small_arenas();
    sys::share_one_malloc_arena();
}

/// Returns the memory that fits into the limit, or `None` without a limit.
#[inline]
pub(crate) fn usable_bytes() -> Option<u64> {
    Some(USABLE_BYTES.0.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
}

#[inline]
pub(super) fn is_limited() -> bool {
    usable_bytes().is_some()
}
