//! The global allocator: mimalloc, with an exact count of allocated bytes.
//!
//! Invariants
//! - Every memory block is counted by its size class (the size that mimalloc reserves). The class is computed from the
//!   layout alone, so a free always subtracts what its allocation added.
//! - Each thread has a byte counter (a *slot*) that only it writes. Freeing a block on another thread makes one counter
//!   too small (even negative) and another too large, but the sum stays exact.
//! - A counter keeps its value when its thread exits, and the next thread that claims it continues from that value.
//!
//! Memory that bypasses the allocator (direct mappings and [`slab`] blocks) is added with [`adjust`].
//!
//! The count has two accounts: memory in [transit](super::transit), and data, which is all the rest. Other threads see
//! the growth of an executor's data only when it calls [`settle`], so a command's working memory never counts as data.
//! Summing the counters costs a cache miss per busy thread, so executors also add their changes to one total, in steps.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ffi::{c_int, c_long};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};

use mimalloc::MiMalloc;

use super::resident::Resident;
use super::slab;
use super::sys::{self, fatal};

/// The number of threads that get their own allocation counter. Further threads share one extra counter. A node has one
/// thread per executor and a few more.
const SLOTS: usize = 256;

/// Size classes up to this size are computed by [`good_size`]. Larger ones are queried from mimalloc.
const MAX_COMPUTED_CLASS_BYTES: usize = 32 << 10;

/// Blocks of these sizes share pages of 512 KiB or 4 MiB, which are rarely empty. Larger blocks have a page each.
pub(crate) const LARGE_BLOCK_BYTES: Range<usize> = 16 << 10..(512 << 10) + 1;

/// A growing block of more than this fraction of a container is moved in steps, so that it is never resident twice.
const STEPWISE_MOVE_DIVISOR: u64 = 64;
const MOVE_STEP_BYTES: usize = 1 << 20;
static MAX_COPIED_BLOCK_BYTES: AtomicUsize = AtomicUsize::new(usize::MAX);

/// A page is sparse if at most this percentage of its blocks is in use. This bounds what compaction leaves unused.
const SPARSE_PERCENT: usize = 90;
/// The percentage under pressure. A tenth of the data would be most of a small container's margin.
const SPARSE_PERCENT_UNDER_PRESSURE: usize = 96;

/// Whether memory comes from the system allocator, the only allocator that AddressSanitizer checks. Allocations are
/// still counted.
const USE_SYSTEM_ALLOCATOR: bool = cfg!(feature = "system-allocator");

/// One thread's byte counter. It is aligned to two cache lines, because the prefetcher fetches lines in pairs.
#[repr(align(128))]
struct Slot {
    bytes: AtomicI64,
    /// The part of `bytes` that is in transit.
    transit: AtomicI64,
    /// The thread's data at its last [`settle`], or [`NEVER_SETTLED`].
    settled: AtomicI64,
    /// The part of the data that [`PUBLISHED`] includes.
    published: AtomicI64,
    owned: AtomicBool,
}

const NEVER_SETTLED: i64 = i64::MAX;

impl Slot {
    const fn new(owned: bool) -> Slot {
        Slot {
            bytes: AtomicI64::new(0),
            transit: AtomicI64::new(0),
            settled: AtomicI64::new(NEVER_SETTLED),
            published: AtomicI64::new(0),
            owned: AtomicBool::new(owned),
        }
    }

    #[inline]
    fn data(&self) -> i64 {
        self.bytes.load(Ordering::Relaxed) - self.transit.load(Ordering::Relaxed)
    }
}

static REGISTRY: [Slot; SLOTS] = [const { Slot::new(false) }; SLOTS];
/// The byte counter shared by threads that have no counter of their own: threads beyond the first `SLOTS`, and exiting
/// threads that have released their counter.
static SHARED_SLOT: Slot = Slot::new(true);
/// The counters in `REGISTRY` at or above this index have never been claimed by a thread.
static CLAIMED_SLOT_COUNT: AtomicUsize = AtomicUsize::new(0);
/// The sum of the threads' published data, in its own cache lines.
#[repr(align(128))]
struct Total(AtomicI64);
static PUBLISHED: Total = Total(AtomicI64::new(0));
/// The net change at which a thread updates that sum, and its range.
static PUBLISHING_STEP: AtomicI64 = AtomicI64::new(MAX_STEP_BYTES as i64);
const MIN_STEP_BYTES: usize = 4 << 10;
pub(super) const MAX_STEP_BYTES: usize = 64 << 10;
/// The largest block with a page of its own that was freed since [`take_largest_freed_bytes`].
static LARGEST_FREED: AtomicUsize = AtomicUsize::new(0);
static PEAK: AtomicUsize = AtomicUsize::new(0);
static IS_UNDER_PRESSURE: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// This thread's byte counter. It is const-initialized and has no destructor, so it is usable throughout the
    /// thread's life.
    static THREAD_SLOT: Cell<Option<&'static Slot>> = const { Cell::new(None) };
    static SLOT_RELEASER: SlotReleaser = const { SlotReleaser };
    static IS_PERMANENT: Cell<bool> = const { Cell::new(false) };
}

/// Runs `build`, whose result lives as long as the thread, and gives each of its large blocks a page of its own.
/// Compaction cannot move such a block, so in a shared page it would keep the freed buffers of a burst resident.
pub(crate) fn permanently<T>(build: impl FnOnce() -> T) -> T {
    IS_PERMANENT.set(true);
    let result = build();
    IS_PERMANENT.set(false);
    result
}

/// Releases the thread's byte counter for reuse when the thread exits.
struct SlotReleaser;

impl Drop for SlotReleaser {
    fn drop(&mut self) {
        if let Some(slot) = THREAD_SLOT.replace(Some(&SHARED_SLOT))
            && !std::ptr::eq(slot, &SHARED_SLOT)
        {
            slot.settled.store(NEVER_SETTLED, Ordering::Relaxed);
            slot.owned.store(false, Ordering::Release);
        }
    }
}

/// mimalloc with byte counters. Install it as the `#[global_allocator]`.
///
/// mimalloc aligns every memory block to its size class, up to 16 bytes. Its *aligned* allocation functions do not rely
/// on that, and waste memory: a request for 96 bytes aligned to 8 returns a block of 112. They are therefore used only
/// for stricter alignments.
pub struct Counting;

/// Returns whether mimalloc's default alignment for this size satisfies `layout`.
#[inline]
fn has_default_alignment(layout: Layout) -> bool {
    layout.align() <= 8 || (layout.align() <= 16 && layout.size() > 8)
}

// SAFETY: every method forwards its arguments to one allocator, which upholds the contract. The unaligned entry points
// are only used where their alignment suffices, and `mi_free` and `mi_realloc` accept blocks of either kind. Counting
// neither allocates nor unwinds.
unsafe impl GlobalAlloc for Counting {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the `GlobalAlloc` contract.
        let block = unsafe {
            if USE_SYSTEM_ALLOCATOR {
                System.alloc(layout)
            } else if layout.size() > MAX_COMPUTED_CLASS_BYTES && IS_PERMANENT.get() {
                // The padding is never touched, so it takes no memory.
                MiMalloc
                    .alloc(Layout::from_size_align_unchecked(layout.size().max(LARGE_BLOCK_BYTES.end), layout.align()))
            } else if has_default_alignment(layout) {
                mi_malloc(layout.size())
            } else {
                MiMalloc.alloc(layout)
            }
        };
        debug_assert!(block.addr().is_multiple_of(layout.align()));
        count_allocation(block, layout)
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the `GlobalAlloc` contract.
        let block = unsafe {
            if USE_SYSTEM_ALLOCATOR {
                System.alloc_zeroed(layout)
            } else if has_default_alignment(layout) {
                mi_zalloc(layout.size())
            } else {
                MiMalloc.alloc_zeroed(layout)
            }
        };
        debug_assert!(block.addr().is_multiple_of(layout.align()));
        count_allocation(block, layout)
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        adjust(-(good_size(layout.size()) as i64));
        // Only an ordinary block of mimalloc is known to reach to its rounded size.
        let is_rounded = !USE_SYSTEM_ALLOCATOR && has_default_alignment(layout);
        if layout.size() >= LARGE_BLOCK_BYTES.end {
            LARGEST_FREED.fetch_max(layout.size(), Ordering::Relaxed);
        } else if layout.size() >= LARGE_BLOCK_BYTES.start && is_rounded && IS_UNDER_PRESSURE.load(Ordering::Relaxed) {
            // SAFETY: the caller gives the block up. Its first page stays, because mimalloc writes a link there.
            unsafe { sys::discard(block.addr() + 1..block.addr() + good_size(layout.size())) };
        }
        // SAFETY: the caller upholds the `GlobalAlloc` contract.
        unsafe { if USE_SYSTEM_ALLOCATOR { System.dealloc(block, layout) } else { MiMalloc.dealloc(block, layout) } }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // mimalloc shrinks a block in place down to half of its size, and frees an outgrown one without `dealloc`.
        // Either would leave memory resident that is neither counted nor visible to compaction. Copying the largest
        // blocks would stall the thread.
        if layout.size() < LARGE_BLOCK_BYTES.end && good_size(new_size) != good_size(layout.size()) {
            // SAFETY: the caller guarantees that the new size is valid with this alignment. Both blocks are at least as
            // long as the copy.
            return unsafe {
                let moved = self.alloc(Layout::from_size_align_unchecked(new_size, layout.align()));
                if moved.is_null() {
                    return after_failed_resize(block, layout.size(), new_size);
                }
                block.copy_to_nonoverlapping(moved, new_size.min(layout.size()));
                self.dealloc(block, layout);
                moved
            };
        }
        let plain = has_default_alignment(layout) && (layout.align() <= 8 || new_size > 8);
        // SAFETY: the caller upholds the `GlobalAlloc` contract.
        let moved = unsafe {
            if USE_SYSTEM_ALLOCATOR {
                System.realloc(block, layout, new_size)
            } else if plain && is_moved_in_steps(layout.size(), new_size) {
                move_in_steps(block, layout.size(), new_size)
            } else if plain {
                mi_realloc(block, new_size)
            } else {
                MiMalloc.realloc(block, layout, new_size)
            }
        };
        if moved.is_null() {
            return after_failed_resize(block, layout.size(), new_size);
        }
        adjust(good_size(new_size) as i64 - good_size(layout.size()) as i64);
        moved
    }
}

/// Tells the allocator the container's memory limit. It cannot ask, because reading the limit allocates.
pub(super) fn set_limit(bytes: u64) {
    MAX_COPIED_BLOCK_BYTES.store((bytes / STEPWISE_MOVE_DIVISOR) as usize, Ordering::Relaxed);
}

#[inline]
fn is_moved_in_steps(old_bytes: usize, new_bytes: usize) -> bool {
    old_bytes > MAX_COPIED_BLOCK_BYTES.load(Ordering::Relaxed) && new_bytes > good_size(old_bytes)
}

/// Grows a block like `mi_realloc`, but returns each old page to the operating system once it is copied. mimalloc would
/// keep them all resident for a second, while the new block fills.
///
/// # Safety
/// `block` is a block of mimalloc with `old_bytes`, which are fewer than `new_bytes`. The caller gives it up on success.
#[cold]
unsafe fn move_in_steps(block: *mut u8, old_bytes: usize, new_bytes: usize) -> *mut u8 {
    // SAFETY: each step lies within both blocks, and is not read after it has been discarded.
    unsafe {
        let moved = mi_malloc(new_bytes);
        if moved.is_null() {
            return moved;
        }
        let mut start = 0;
        while start < old_bytes {
            // A page that two steps share would stay resident.
            let end = old_bytes.min((block.addr() + start + 1).next_multiple_of(MOVE_STEP_BYTES) - block.addr());
            block.add(start).copy_to_nonoverlapping(moved.add(start), end - start);
            sys::discard(block.addr() + start..block.addr() + end);
            start = end;
        }
        mi_free(block);
        moved
    }
}

/// Returns the result of a `realloc` that has found no memory. A block that should shrink stays as it is, because
/// giving memory back must not end the process. Neither allocator needs a block's size to free it.
#[cold]
fn after_failed_resize(block: *mut u8, old_bytes: usize, new_bytes: usize) -> *mut u8 {
    if new_bytes > old_bytes {
        fatal::note_failed_allocation(new_bytes);
        return std::ptr::null_mut();
    }
    adjust(good_size(new_bytes) as i64 - good_size(old_bytes) as i64);
    block
}

#[inline]
fn count_allocation(block: *mut u8, layout: Layout) -> *mut u8 {
    if block.is_null() {
        fatal::note_failed_allocation(layout.size());
    } else {
        adjust(good_size(layout.size()) as i64);
    }
    block
}

/// Counts bytes that were obtained outside the allocator, or released if `bytes` is negative.
#[inline]
pub fn adjust(bytes: i64) {
    add(|slot| &slot.bytes, bytes);
}

/// Moves allocated bytes from data to transit, or back if `bytes` is negative.
#[inline]
pub(crate) fn adjust_transit(bytes: i64) {
    add(|slot| &slot.transit, bytes);
}

#[inline(always)]
fn add(counter: impl FnOnce(&Slot) -> &AtomicI64, bytes: i64) {
    let slot = THREAD_SLOT.get().unwrap_or_else(claim_thread_slot);
    let counter = counter(slot);
    if std::ptr::eq(slot, &SHARED_SLOT) {
        counter.fetch_add(bytes, Ordering::Relaxed);
    } else {
        // Only this thread writes this counter, so no atomic addition is needed.
        counter.store(counter.load(Ordering::Relaxed) + bytes, Ordering::Relaxed);
    }
}

/// Shows this thread's data to the other threads. Call it where no command is half done.
#[inline]
pub(crate) fn settle() {
    if let Some(slot) = THREAD_SLOT.get().filter(|slot| !std::ptr::eq(*slot, &SHARED_SLOT)) {
        let data = slot.data();
        // A needless store would take the cache line from the threads that read it.
        if slot.settled.load(Ordering::Relaxed) != data {
            slot.settled.store(data, Ordering::Relaxed);
            let change = data - slot.published.load(Ordering::Relaxed);
            if change.abs() >= PUBLISHING_STEP.load(Ordering::Relaxed) {
                slot.published.store(data, Ordering::Relaxed);
                PUBLISHED.0.fetch_add(change, Ordering::Relaxed);
            }
        }
    }
}

pub(crate) fn set_publishing_step(bytes: usize) {
    let step = bytes.clamp(MIN_STEP_BYTES, MAX_STEP_BYTES) as i64;
    if PUBLISHING_STEP.load(Ordering::Relaxed) != step {
        PUBLISHING_STEP.store(step, Ordering::Relaxed);
    }
}

/// Returns the data that the other threads have published, plus all of this thread's.
#[inline]
pub(crate) fn published_data_bytes() -> i64 {
    let own = THREAD_SLOT.get().unwrap_or(&SHARED_SLOT);
    PUBLISHED.0.load(Ordering::Relaxed) + own.data() - own.published.load(Ordering::Relaxed)
}

/// Returns the settled data that [`published_data_bytes`] lacks. It changes by less than two steps per executor.
pub(crate) fn unpublished_data_bytes() -> i64 {
    let own = THREAD_SLOT.get().unwrap_or(&SHARED_SLOT);
    let slots = REGISTRY[..CLAIMED_SLOT_COUNT.load(Ordering::Acquire)].iter().chain([&SHARED_SLOT]);
    let unpublished = |slot: &Slot| match (slot.settled.load(Ordering::Relaxed), slot.published.load(Ordering::Relaxed))
    {
        (NEVER_SETTLED, published) => slot.data() - published,
        // A larger change is being published right now.
        (settled, published) if settled.abs_diff(published) >= MAX_STEP_BYTES as u64 => 0,
        (settled, published) => settled - published,
    };
    slots.filter(|slot| !std::ptr::eq(*slot, own)).map(unpublished).sum()
}

pub(crate) fn take_largest_freed_bytes() -> usize {
    LARGEST_FREED.swap(0, Ordering::Relaxed)
}

#[cold]
fn claim_thread_slot() -> &'static Slot {
    let free = |slot: &&Slot| {
        !slot.owned.load(Ordering::Relaxed)
            && slot.owned.compare_exchange(false, true, Ordering::Acquire, Ordering::Relaxed).is_ok()
    };
    let found = REGISTRY.iter().enumerate().find(|(_, slot)| free(slot));
    let Some((index, slot)) = found else {
        THREAD_SLOT.set(Some(&SHARED_SLOT));
        return &SHARED_SLOT;
    };
    CLAIMED_SLOT_COUNT.fetch_max(index + 1, Ordering::Release);
    // Set `THREAD_SLOT` before registering the destructor, because the registration may itself allocate.
    THREAD_SLOT.set(Some(slot));
    if SLOT_RELEASER.try_with(|_| ()).is_err() {
        // The thread's destructors have already run, so the claimed counter would never be released. Use the shared
        // one.
        THREAD_SLOT.set(Some(&SHARED_SLOT));
        slot.owned.store(false, Ordering::Release);
        return &SHARED_SLOT;
    }
    slot
}

/// Returns the bytes allocated and not yet freed by all threads. Exact if no thread allocates concurrently.
pub fn used_bytes() -> usize {
    sum(|slot| slot.bytes.load(Ordering::Relaxed))
}

/// Returns the part of [`used_bytes`] that is in transit.
pub(crate) fn transit_bytes() -> usize {
    sum(|slot| slot.transit.load(Ordering::Relaxed))
}

/// Returns the bytes that count towards `maxmemory`, without the growth that other threads have not settled.
pub(crate) fn data_bytes() -> usize {
    let own = THREAD_SLOT.get().unwrap_or(&SHARED_SLOT);
    sum(
        |slot| {
            if std::ptr::eq(slot, own) { slot.data() } else { slot.data().min(slot.settled.load(Ordering::Relaxed)) }
        },
    )
}

/// Returns the data as eviction sees it. Unlike [`data_bytes`], it does not dip while another thread has freed buffers
/// that it still counts as in transit.
pub(crate) fn settled_data_bytes() -> usize {
    let own = THREAD_SLOT.get().unwrap_or(&SHARED_SLOT);
    sum(|slot| match slot.settled.load(Ordering::Relaxed) {
        settled if settled != NEVER_SETTLED && !std::ptr::eq(slot, own) => settled,
        _ => slot.data(),
    })
}

fn sum(bytes: impl Fn(&Slot) -> i64) -> usize {
    let claimed = &REGISTRY[..CLAIMED_SLOT_COUNT.load(Ordering::Acquire)];
    usize::try_from(claimed.iter().map(&bytes).sum::<i64>() + bytes(&SHARED_SLOT)).unwrap_or(0)
}

/// Samples current usage and returns the highest sample so far. Call it from a timer and before reporting the peak.
pub fn peak_bytes() -> usize {
    let used = used_bytes();
    PEAK.fetch_max(used, Ordering::Relaxed).max(used)
}

/// Returns the resident set size of the process, from `/proc/self/statm`.
pub fn resident_bytes() -> std::io::Result<usize> {
    Ok(Resident::now()?.total_bytes)
}

/// Returns the net allocated bytes of each per-thread counter, for MEMORY MALLOC-STATS.
pub fn by_thread() -> Vec<i64> {
    let claimed = CLAIMED_SLOT_COUNT.load(Ordering::Acquire);
    REGISTRY[..claimed].iter().map(|slot| slot.bytes.load(Ordering::Relaxed)).collect()
}

/// Returns the net bytes allocated by the calling thread.
pub fn thread_bytes() -> i64 {
    THREAD_SLOT.get().map_or(0, |slot| slot.bytes.load(Ordering::Relaxed))
}

/// Returns the part of [`thread_bytes`] that is data.
#[inline]
pub(crate) fn thread_data_bytes() -> i64 {
    THREAD_SLOT.get().map_or(0, Slot::data)
}

/// Returns the part of [`thread_bytes`] that is in transit.
#[inline]
pub(crate) fn thread_transit_bytes() -> i64 {
    THREAD_SLOT.get().map_or(0, |slot| slot.transit.load(Ordering::Relaxed))
}

/// Gives up the calling thread's empty pages, so that other threads can use or release them.
pub(crate) fn collect() {
    slab::collect();
    mi_collect(false);
}

/// Returns the calling thread's empty pages, and all that no thread holds, to the operating system. This takes
/// milliseconds after much was freed.
pub fn release() {
    slab::collect();
    slab::release();
    mi_collect(true);
}

/// Frees a list, and returns the pages of a very long one to the operating system at once. mimalloc would keep them
/// resident for a second, and may take other pages for the next large block.
pub(crate) fn release_list<T: Copy>(list: Vec<T>) {
    let (start, bytes) = (list.as_ptr().addr(), size_of_val(&list[..]));
    if bytes >= LARGE_BLOCK_BYTES.end {
        // SAFETY: the list owns these bytes, and is dropped without being read.
        unsafe { sys::discard(start..start + bytes) };
    }
}

/// Sets how long mimalloc keeps a free page for reuse, and returns the previous time.
pub(super) fn replace_purge_delay_ms(delay_ms: c_long) -> c_long {
    /// A value of `mi_option_t`.
    const PURGE_DELAY: c_int = 15;
    let previous_ms = mi_option_get(PURGE_DELAY);
    mi_option_set(PURGE_DELAY, delay_ms);
    previous_ms
}

/// Sets whether resident memory nears its bound. More pages then count as sparse, and a freed block of
/// [`LARGE_BLOCK_BYTES`] is returned to the operating system at once, but for its first 4 KiB. Both cost CPU time.
pub(crate) fn set_pressure(is_on: bool) {
    if IS_UNDER_PRESSURE.load(Ordering::Relaxed) != is_on {
        IS_UNDER_PRESSURE.store(is_on, Ordering::Relaxed);
    }
}

#[inline]
pub(super) fn sparse_percent() -> usize {
    if IS_UNDER_PRESSURE.load(Ordering::Relaxed) { SPARSE_PERCENT_UNDER_PRESSURE } else { SPARSE_PERCENT }
}

/// Returns whether `block` is on a sparse page of mimalloc. Compaction moves such blocks so that the page can be freed.
///
/// mimalloc knows this only for pages that a thread holds. A thread lets go of a full page, and takes it back only when
/// it frees a block of up to 80 KiB there itself.
#[inline]
pub(super) fn is_sparse<T>(block: *const T) -> bool {
    if USE_SYSTEM_ALLOCATOR {
        return false; // not a mimalloc page
    }
    // SAFETY: this reads the counters of the block's page, which lives as long as the block. Another thread that
    // allocates in the page may be changing them, in which case the result reflects the old or the new value.
    unsafe { mi_unsafe_heap_page_is_under_utilized(std::ptr::null_mut(), block.cast(), sparse_percent()) }
}

/// Returns the process's bytes in anonymous huge pages (`AnonHugePages` in `/proc/self/smaps_rollup`), or 0 if
/// unreadable.
pub fn huge_page_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/self/smaps_rollup").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("AnonHugePages:"));
    let kib = line.and_then(|rest| rest.trim().trim_end_matches(" kB").trim().parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

/// Returns the address range of mimalloc's first arena, the mapping that holds the first allocations. Call it before
/// `madvise` splits the mapping.
pub(super) fn first_arena() -> Option<Range<usize>> {
    let maps = std::fs::read_to_string("/proc/self/maps").ok().filter(|_| !USE_SYSTEM_ALLOCATOR)?;
    let addresses = |line: &str| {
        let (start, end) = line.split(' ').next()?.split_once('-')?;
        Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
    };
    // mimalloc has no function that returns its first arena. A small allocation from the main heap lands in that arena,
    // so its address identifies the mapping.
    let block = Box::new(0u8);
    maps.lines().filter_map(addresses).find(|mapping| mapping.contains(&std::ptr::from_ref(&*block).addr()))
}

/// Makes mimalloc reserve address space in small steps instead of 1 GiB at a time. A block that is too large for such
/// an arena gets its own mapping, which is unmapped when the block is freed.
pub(super) fn use_small_arenas() {
    // Values of `mi_option_t`. mimalloc keeps the numbers of retired options, so these do not shift.
    const ARENA_RESERVE: c_int = 23;
    const ARENA_MAX_OBJECT_SIZE: c_int = 45;
    const STEP_KIB: c_long = 32 << 10;
    mi_option_set(ARENA_RESERVE, STEP_KIB);
    mi_option_set(ARENA_MAX_OBJECT_SIZE, STEP_KIB);
}

/// Reserves an address range that mimalloc uses up before reserving more by itself. Returns the range.
pub(super) fn reserve_arena(bytes: usize) -> Option<Range<usize>> {
    let (mut arena, mut reserved) = (std::ptr::null_mut(), 0);
    // SAFETY: the calls write only to the locals `arena` and `reserved`. The second call receives the arena that the
    // first created.
    let start = unsafe {
        if USE_SYSTEM_ALLOCATOR || mi_reserve_os_memory_ex(bytes, true, false, false, &mut arena) != 0 {
            return None;
        }
        mi_arena_area(arena, &mut reserved).addr()
    };
    Some(start..start + reserved)
}

unsafe extern "C" {
    // Part of mimalloc's stable interface, linked through the mimalloc crate.
    safe fn mi_good_size(bytes: usize) -> usize;
    safe fn mi_collect(force: bool);
    fn mi_unsafe_heap_page_is_under_utilized(heap: *mut u8, block: *const u8, percent: usize) -> bool;
    fn mi_reserve_os_memory_ex(bytes: usize, commit: bool, large: bool, exclusive: bool, arena: *mut *mut u8) -> c_int;
    safe fn mi_option_get(option: c_int) -> c_long;
    safe fn mi_option_set(option: c_int, value: c_long);
    fn mi_arena_area(arena: *mut u8, bytes: *mut usize) -> *mut u8;
    fn mi_malloc(bytes: usize) -> *mut u8;
    fn mi_free(block: *mut u8);
    fn mi_zalloc(bytes: usize) -> *mut u8;
    fn mi_realloc(block: *mut u8, bytes: usize) -> *mut u8;
}

/// The size of the two reference counts that precede the contents of an `Arc`.
pub(crate) const ARC_HEADER_BYTES: usize = 2 * size_of::<usize>();

/// Returns the size class that mimalloc uses for `bytes`: steps of 16 up to 128, then four classes per doubling.
#[inline]
pub fn good_size(bytes: usize) -> usize {
    if bytes <= 8 {
        8
    } else if bytes <= 128 {
        bytes.next_multiple_of(16)
    } else if bytes <= MAX_COMPUTED_CLASS_BYTES || cfg!(miri) {
        // Miri cannot call mimalloc.
        let step = 1 << ((bytes - 1).ilog2() - 2);
        bytes.next_multiple_of(step)
    } else {
        mi_good_size(bytes)
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    #[global_allocator]
    static GLOBAL: Counting = Counting;

    #[test]
    fn only_a_growing_resize_can_fail() {
        let block = std::ptr::dangling_mut();
        let before = thread_bytes();
        assert!(after_failed_resize(block, 1024, 2048).is_null());
        assert_eq!(after_failed_resize(block, 1024, 256), block);
        assert_eq!(thread_bytes(), before - 768);
        adjust(768);
    }

    #[test]
    fn a_block_that_moves_in_steps_keeps_its_content() {
        for bytes in [100, MOVE_STEP_BYTES, 3 * MOVE_STEP_BYTES + 5] {
            let content = Vec::from_iter((0..bytes).map(|index| (index % 251) as u8));
            // SAFETY: the block has the content's length, and the larger one is freed after it has been read.
            unsafe {
                let block = mi_malloc(bytes);
                block.copy_from_nonoverlapping(content.as_ptr(), bytes);
                let moved = move_in_steps(block, bytes, 2 * bytes);
                assert!(std::slice::from_raw_parts(moved, bytes) == content);
                mi_free(moved);
            }
        }
    }

    #[test]
    fn size_classes_match_mimalloc() {
        for bytes in 0..=100_000 {
            assert_eq!(good_size(bytes), mi_good_size(bytes), "{bytes}");
        }
    }

    /// The counted size equals the size that mimalloc uses, including for aligned layouts.
    #[test]
    fn counted_size_equals_mimalloc_block_size() {
        unsafe extern "C" {
            fn mi_usable_size(block: *const u8) -> usize;
        }
        for size in (1..200).chain([592, 1000, 1168, 5000, 20_000]) {
            for align in [1, 2, 4, 8, 16] {
                let layout = Layout::from_size_align(size, align).expect("a layout");
                // SAFETY: the block is allocated, inspected and freed with the same layout.
                let (usable, aligned) = unsafe {
                    let block = GLOBAL.alloc(layout);
                    let looked_at = (mi_usable_size(block), block.addr().is_multiple_of(align));
                    GLOBAL.dealloc(block, layout);
                    looked_at
                };
                assert!(aligned);
                if has_default_alignment(layout) {
                    assert_eq!(usable, good_size(size), "{size} {align}");
                }
            }
        }
    }

    #[test]
    fn a_shrunk_block_keeps_no_uncounted_memory() {
        unsafe extern "C" {
            fn mi_usable_size(block: *const u8) -> usize;
        }
        for (old, new) in [(1000, 600), (16_000, 9000), (400_000, 250_000)] {
            let mut block = vec![7u8; old];
            block.truncate(new);
            block.shrink_to_fit();
            // SAFETY: the block is allocated.
            assert_eq!(unsafe { mi_usable_size(block.as_ptr()) }, good_size(new));
            assert!(block.iter().all(|byte| *byte == 7));
        }
    }

    #[test]
    fn an_outgrown_block_is_released_under_pressure() {
        const BYTES: usize = 200 << 10;
        // The other blocks keep the page in use.
        let mut blocks = std::hint::black_box([(); 3].map(|()| vec![7u8; BYTES]));
        let start = (blocks[1].as_ptr().addr() + 1).next_multiple_of(sys::page_bytes());
        let resident_bytes =
            || sys::resident_bytes_in(start..start + BYTES / 2, &mut Vec::new()).expect("it is mapped");
        assert!(resident_bytes() >= BYTES / 2);
        set_pressure(true);
        blocks[1].push(7);
        set_pressure(false);
        assert_eq!(resident_bytes(), 0);
        assert_eq!(blocks[1], [7; BYTES + 1]);
    }

    /// Returns whether `measure` gives a change of less than 1 MiB. The counters belong to the process, and other tests
    /// allocate meanwhile, so this repeats the measurement until it falls into a quiet moment.
    fn is_about_zero(measure: impl Fn() -> i64) -> bool {
        (0..200).any(|_| measure().abs() < 1 << 20)
    }

    #[test]
    fn freeing_on_another_thread_keeps_the_total_exact() {
        const BYTES: usize = 64 << 20;
        assert!(is_about_zero(|| {
            let block = std::thread::spawn(|| Vec::<u8>::with_capacity(BYTES)).join().expect("the thread ends");
            let with = used_bytes() as i64;
            std::thread::spawn(move || drop(std::hint::black_box(block))).join().expect("the thread ends");
            with - used_bytes() as i64 - BYTES as i64
        }));
        let _block = std::hint::black_box(Vec::<u8>::with_capacity(BYTES));
        assert!(peak_bytes() >= BYTES);
        assert!(resident_bytes().expect("statm is readable") > 0);
    }

    /// Held by the test that takes all counters, and by the one that needs its own.
    static COUNTERS: std::sync::Mutex<()> = std::sync::Mutex::new(());

    #[test]
    fn settled_data_ignores_half_freed_buffers() {
        let _counters = COUNTERS.lock();
        const BYTES: usize = 64 << 20;
        let _data = std::hint::black_box(Vec::<u8>::with_capacity(BYTES));
        let step = std::sync::Barrier::new(2);
        assert!(is_about_zero(|| std::thread::scope(|scope| {
            let before = settled_data_bytes() as i64;
            scope.spawn(|| {
                let (buffer, _transit) = crate::base::transit::counted(|| Vec::<u8>::with_capacity(BYTES));
                settle();
                drop(std::hint::black_box(buffer));
                step.wait();
                step.wait();
            });
            step.wait();
            let change = settled_data_bytes() as i64 - before;
            step.wait();
            change
        })));
    }

    #[test]
    fn allocations_are_counted_with_more_threads_than_slots() {
        let _counters = COUNTERS.lock();
        assert!(is_about_zero(shared_counter_change_by_many_threads));
    }

    fn shared_counter_change_by_many_threads() -> i64 {
        let before = SHARED_SLOT.bytes.load(Ordering::Relaxed);
        let barrier = std::sync::Barrier::new(SLOTS + 20);
        std::thread::scope(|scope| {
            for _ in 0..SLOTS + 20 {
                std::thread::Builder::new()
                    .stack_size(64 << 10)
                    .spawn_scoped(scope, || {
                        let kept = std::hint::black_box(vec![0u8; 1000]);
                        barrier.wait();
                        drop(kept);
                    })
                    .expect("a thread");
            }
        });
        SHARED_SLOT.bytes.load(Ordering::Relaxed) - before
    }
}
