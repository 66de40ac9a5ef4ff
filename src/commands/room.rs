//! Whether a write may store more than it carries. A short command can ask for gigabytes, and a script cannot wait for
//! eviction, so the check of `maxmemory` before the command is not enough.
//!
//! Invariants
//! - No such write takes the data beyond the [`ceiling`], whatever ran before it or runs on other shards.
//! - Growth counts from the moment it is allowed: as a promise at first, and then as allocated memory.
//! - A primary's command is never refused.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::{Ctx, Error, Outcome};
use crate::base::margin::Margin;
use crate::base::{cgroup, memory, provisional};
use crate::tracking;
use crate::types::{Growth, MemoryLimit, lazy_free};

/// Growth up to this size is not checked, because reading the node's memory use costs a cache miss per shard.
const MAX_UNCHECKED_BYTES: usize = 4 << 10;
/// A document or filter may exceed `maxmemory` by growth up to this size, like any other value.
const MAX_SMALL_GROWTH_BYTES: usize = 64 << 10;

/// The growth that running commands were allowed, and may not have allocated yet.
static PROMISED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The most that one command has recently asked for.
static RECENT_BYTES: AtomicUsize = AtomicUsize::new(0);

pub(crate) fn recent_growth_bytes() -> usize {
    RECENT_BYTES.load(Ordering::Relaxed)
}

/// Halves [`recent_growth_bytes`]. One shard calls it ten times per second.
pub(crate) fn forget_growth() {
    _ = RECENT_BYTES.try_update(Ordering::Relaxed, Ordering::Relaxed, |bytes| (bytes > 0).then_some(bytes / 2));
}

thread_local! {
    static GRANTED_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// Returns the growth that this thread's commands have asked for since the last call.
#[inline]
pub(crate) fn take_granted_bytes() -> usize {
    GRANTED_BYTES.take()
}

/// One command's permission to grow values. Keep it until the memory is allocated.
#[must_use]
pub(super) struct Room {
    limit: MemoryLimit,
    /// What the request itself carries is admitted like any other write.
    carried_bytes: usize,
    /// The sum of all steps so far.
    added_bytes: Cell<usize>,
    /// The latest step's part of [`PROMISED_BYTES`].
    promised_bytes: Cell<usize>,
}

impl Room {
    #[inline]
    pub(super) fn of(ctx: &Ctx<'_>) -> Room {
        Room::beyond(ctx, 0)
    }

    /// Returns the room of a command that carries `carried_bytes` of what it stores.
    #[inline]
    pub(super) fn beyond(ctx: &Ctx<'_>, carried_bytes: usize) -> Room {
        let limit = if ctx.keys.is_from_primary() { MemoryLimit::default() } else { ctx.encodings.memory };
        Room { limit, carried_bytes, added_bytes: Cell::new(0), promised_bytes: Cell::new(0) }
    }

    /// Returns room for `bytes` that the command is about to allocate.
    #[inline]
    pub(super) fn reserve(ctx: &Ctx<'_>, bytes: usize) -> Result<Room, Error> {
        let room = Room::of(ctx);
        room.extend(bytes).map(|()| room)
    }

    /// Adds room for `bytes`. The command must have allocated its earlier steps.
    #[inline]
    pub(super) fn extend(&self, bytes: usize) -> Outcome {
        let fits = !self.begin_step(bytes) || self.promise(bytes, ceiling(self.limit));
        if fits { Ok(()) } else { Err(Error::OutOfMemory) }
    }

    /// Checks that a result of about `bytes`, which is already in memory, may be stored.
    pub(super) fn check_result(ctx: &Ctx<'_>, bytes: usize) -> Outcome {
        let room = Room::of(ctx);
        let fits = !room.begin_step(bytes) || room.promise(0, ceiling(room.limit));
        if fits { Ok(()) } else { Err(Error::OutOfMemory) }
    }

    /// Returns whether a document or filter may grow. It must also fit in `maxmemory`: alone if other keys can be evicted,
    /// and otherwise beside them. The command must have allocated its earlier steps.
    #[inline]
    pub(super) fn allows(&self, growth: Growth) -> bool {
        if !self.begin_step(growth.added_bytes) {
            return true;
        }
        let MemoryLimit { maxmemory, evicts, can_shrink, .. } = self.limit;
        let is_small = self.added_bytes.get() - self.carried_bytes <= MAX_SMALL_GROWTH_BYTES;
        let may_exceed = is_small || evicts || can_shrink;
        // The tracking tables give way afterwards.
        let max_bytes = ceiling(self.limit).min(if may_exceed {
            usize::MAX
        } else {
            maxmemory.saturating_add(tracking::all_bytes())
        });
        (is_small || growth.total_bytes <= maxmemory) && self.promise(growth.added_bytes, max_bytes)
    }

    /// Notes that `bytes` are added, and returns whether that needs a check.
    #[inline]
    fn begin_step(&self, bytes: usize) -> bool {
        self.added_bytes.set(self.added_bytes.get() + bytes);
        if bytes == 0 || self.added_bytes.get() <= self.carried_bytes + MAX_UNCHECKED_BYTES {
            return false;
        }
        lazy_free::keep_pace_with(bytes);
        GRANTED_BYTES.set(GRANTED_BYTES.get().saturating_add(bytes));
        if bytes > recent_growth_bytes() {
            RECENT_BYTES.fetch_max(bytes, Ordering::Relaxed);
        }
        self.limit.maxmemory > 0
    }

    /// Promises `bytes` to this command, unless the data and all promises would then exceed `max_bytes`.
    fn promise(&self, bytes: usize, max_bytes: usize) -> bool {
        self.release();
        let add = |promised: usize| (data_bytes() + promised + bytes <= max_bytes).then_some(promised + bytes);
        let fits = PROMISED_BYTES.try_update(Ordering::AcqRel, Ordering::Acquire, add).is_ok();
        self.promised_bytes.set(if fits { bytes } else { 0 });
        fits
    }

    #[inline]
    fn release(&self) {
        if self.promised_bytes.get() > 0 {
            provisional::settle();
            PROMISED_BYTES.fetch_sub(self.promised_bytes.take(), Ordering::Release);
        }
    }
}

impl Drop for Room {
    #[inline]
    fn drop(&mut self) {
        self.release();
    }
}

/// Returns the most data that the node may hold until eviction catches up.
///
/// Twice `maxmemory` lets a full cache take any value that fits in it. In a container, half of the memory above
/// `maxmemory` stays free. A node that is already evicting an excess may add up to `maxmemory`, if memory allows.
pub(crate) fn ceiling(limit: MemoryLimit) -> usize {
    let MemoryLimit { maxmemory, can_shrink, base_bytes, .. } = limit;
    let above = cgroup::memory_limit().map_or(0, |limit| (limit as usize).saturating_sub(maxmemory));
    let usual = maxmemory.saturating_add(if above == 0 { maxmemory } else { maxmemory.min(above / 2) });
    if !can_shrink || base_bytes <= maxmemory {
        return usual;
    }
    let reach = Margin::now().max_data_bytes().saturating_sub(memory::transit_bytes());
    usual.max(reach.min(base_bytes + maxmemory))
}

/// Returns the bytes that count towards `maxmemory`, including those that the running block or script has stored.
fn data_bytes() -> usize {
    memory::data_bytes().saturating_sub(lazy_free::all_bytes())
}
