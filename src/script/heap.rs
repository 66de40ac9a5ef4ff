//! The allocator of a Lua state. It tracks memory, enforces `script-max-memory` and requests *checkpoints*, at which a
//! script checks its memory and yields to the shard.
//!
//! Lua 5.1 cannot collect garbage during an allocation, so an allocation may exceed the limit. The instruction hook
//! then fires at the next instruction, collects garbage, and ends the script if live data is above the limit.
//!
//! Invariants
//! - No single allocation is larger than the limit, and the total is at most [`MAX_OVERSHOOT_FACTOR`] times the limit.
//! - Shrinking is never refused.

use std::cell::Cell;
use std::ffi::c_void;
use std::ptr::null_mut;

use mlua_sys::{LUA_GCCOLLECT, LUA_MASKCOUNT, lua_State, lua_gc, lua_gethook, lua_sethook};

use super::blocks::Blocks;

const DEFAULT_LIMIT_BYTES: usize = 1 << 30;
/// The lowest limit, which must fit the interpreter and its libraries.
const MIN_LIMIT_BYTES: usize = 256 << 10;
/// The factor by which the heap may exceed the limit. It leaves room for garbage and for the temporary copy made while
/// building a string.
const MAX_OVERSHOOT_FACTOR: usize = 3;
/// The work that a script may do before it must check its memory and yield to the shard, in bytes allocated or scanned.
const BUDGET_BYTES: isize = 1 << 20;

#[derive(Default)]
pub(super) struct Heap {
    pub blocks: Blocks,
    used: Cell<usize>,
    limit: Cell<usize>,
    /// The heap size above which a full garbage collection is due. When live data is close to the memory limit, this
    /// threshold is set above the limit so that collections do not run back to back.
    threshold: Cell<usize>,
    /// The bytes of work that the script may still do before it must yield to the shard.
    budget: Cell<isize>,
    /// Whether the memory limit is lifted. This is the case while garbage is collected outside a script run.
    pub unlimited: Cell<bool>,
    /// The Lua thread that is currently executing a script, or null.
    pub running: Cell<*mut lua_State>,
}

impl Heap {
    pub(super) fn new() -> Heap {
        let heap = Heap::default();
        heap.set_limit(DEFAULT_LIMIT_BYTES);
        heap
    }

    pub(super) fn used(&self) -> usize {
        self.used.get()
    }

    pub(super) fn limit(&self) -> usize {
        self.limit.get()
    }

    pub(super) fn set_limit(&self, bytes: usize) {
        let bytes = bytes.clamp(MIN_LIMIT_BYTES, isize::MAX as usize / MAX_OVERSHOOT_FACTOR);
        if self.limit.replace(bytes) != bytes {
            self.threshold.set(bytes);
        }
    }

    pub(super) fn needs_collection(&self) -> bool {
        self.used() > self.threshold.get()
    }

    pub(super) fn renew_budget(&self) {
        self.budget.set(BUDGET_BYTES);
    }

    /// Subtracts `bytes` of work from the script's budget. Returns whether the budget is used up, so that the script
    /// must yield.
    #[inline]
    pub(super) fn spend(&self, bytes: usize) -> bool {
        self.budget.set(self.budget.get().saturating_sub_unsigned(bytes));
        self.budget.get() < 0
    }

    /// Runs a full collection, and returns whether the live data is within the limit.
    ///
    /// # Safety
    /// `l` is the running thread of this heap's state, in a protected call.
    pub(super) unsafe fn collect(&self, l: *mut lua_State) -> bool {
        // SAFETY: guaranteed by the caller. Scripts cannot set finalizers.
        unsafe { lua_gc(l, LUA_GCCOLLECT, 0) };
        let (used, limit) = (self.used(), self.limit());
        self.threshold.set(if used > limit { limit } else { limit.max(used + limit / 8) });
        used <= limit
    }

    /// Makes Lua's instruction hook fire at the next instruction, so that the script checks its memory and yields.
    #[cold]
    fn request_checkpoint(&self) {
        let thread = self.running.get();
        if !thread.is_null() {
            // SAFETY: a running thread is alive, and `lua_sethook` may be called at any point.
            unsafe { lua_sethook(thread, lua_gethook(thread), LUA_MASKCOUNT, 1) };
        }
    }
}

/// The `lua_Alloc` callback.
///
/// # Safety
/// `heap` points to a [`Heap`]. `block` is null, or was allocated by this function with `old` bytes.
pub(super) unsafe extern "C" fn allocate(heap: *mut c_void, block: *mut c_void, old: usize, new: usize) -> *mut c_void {
    // SAFETY: guaranteed by the caller. Any size that passes the limit check forms a valid layout.
    unsafe {
        let heap = &*heap.cast::<Heap>();
        let used = (heap.used() - old).saturating_add(new);
        if new == 0 {
            if !block.is_null() {
                heap.blocks.free(block.cast(), old);
                heap.used.set(used);
            }
            return null_mut();
        }
        if new > old && (heap.spend(new - old) || used > heap.threshold.get()) {
            heap.request_checkpoint();
        }
        if used > heap.limit()
            && new > old
            && (new > heap.limit() || used > heap.limit() * MAX_OVERSHOOT_FACTOR)
            && !heap.unlimited.get()
        {
            return null_mut();
        }
        let moved =
            if block.is_null() { heap.blocks.allocate(new) } else { heap.blocks.resize(block.cast(), old, new) };
        if !moved.is_null() {
            heap.used.set(used);
        }
        moved.cast()
    }
}
