//! One thread's slab pages.
//!
//! Invariants
//! - A heap is held by one thread at a time. When that thread exits, the next new thread takes the heap over.
//! - The pages of a class that have a free block form a ring. Allocations fill its first page, and a full page that
//!   gets a free block joins at the end. Full pages are in no list.
//! - An empty page returns to the pool, unless it is the only page in its ring.

use std::cell::Cell;
use std::ptr::{self, NonNull};

use crossbeam_queue::SegQueue;

use super::classes::{CLASSES, Class};
use super::page::Page;
use super::pool;

/// Pages with remote frees that an allocation collects before it takes a new page.
const COLLECTED_PAGES_PER_REFILL: usize = 32;
/// Pages with remote frees that one call of [`Heap::collect`] handles: 128 MiB, in about 0.2 ms.
const COLLECTED_PAGES_PER_CALL: usize = 2048;

pub(super) struct Heap {
    /// The first page of each class's ring.
    rings: [Cell<Option<&'static Page>>; CLASSES],
    /// The pages with blocks that other threads have freed. Each is here at most once.
    with_remote_frees: SegQueue<&'static Page>,
}

// SAFETY: only the holding thread uses `rings`, and a heap changes hands only through `ORPHANS`.
unsafe impl Sync for Heap {}

/// The heaps of threads that have exited.
static ORPHANS: SegQueue<&'static Heap> = SegQueue::new();

thread_local! {
    static HELD: Cell<Option<&'static Heap>> = const { Cell::new(None) };
    static RELEASER: Releaser = const { Releaser };
}

struct Releaser;

impl Drop for Releaser {
    fn drop(&mut self) {
        HELD.take().into_iter().for_each(|heap| ORPHANS.push(heap));
    }
}

#[cold]
fn claim_heap() -> &'static Heap {
    let new = || Heap { rings: [const { Cell::new(None) }; CLASSES], with_remote_frees: SegQueue::new() };
    let heap = ORPHANS.pop().unwrap_or_else(|| Box::leak(Box::new(new())));
    HELD.set(Some(heap));
    // This fails only while the thread exits. No other thread then gets the heap, and its blocks stay valid.
    let _ = RELEASER.try_with(|_| ());
    heap
}

#[inline]
fn is_held(heap: &Heap) -> bool {
    HELD.get().is_some_and(|held| ptr::eq(held, heap))
}

#[inline]
pub(super) fn allocate(class: Class) -> NonNull<u8> {
    let heap = HELD.get().unwrap_or_else(claim_heap);
    let page = heap.ring(class).get().unwrap_or_else(|| heap.refill(class));
    // SAFETY: this thread holds the heap, and a page in a ring is not full.
    let block = unsafe { page.pop() };
    if page.is_full() {
        heap.unlink(page);
    }
    if let Some(next) = heap.ring(class).get() {
        // SAFETY: this thread holds the heap.
        unsafe { next.prefetch_next() };
    }
    block
}

/// # Safety
/// The caller gives up `block`, which came from [`allocate`] on any thread.
#[inline]
pub(super) unsafe fn free(block: NonNull<u8>) {
    // SAFETY: the block is in the pool, and `push` runs only on the thread that holds its page's heap.
    unsafe {
        let page = pool::page_at(block.addr().get());
        let heap = page.owner();
        if is_held(heap) {
            let was_full = page.is_full();
            page.push(block);
            heap.after_free(page, was_full);
        } else if page.push_remote(block) {
            heap.with_remote_frees.push(page);
        }
    }
}

/// Returns whether moving `block` helps to empty its page: the page is sparse, and is not the one being filled.
///
/// # Safety
/// `block` came from [`allocate`], and is in use.
#[inline]
pub(super) unsafe fn should_move(block: NonNull<u8>) -> bool {
    // SAFETY: the block is in the pool.
    let page = unsafe { pool::page_at(block.addr().get()) };
    let is_being_filled = |heap: &Heap| is_held(heap) && heap.is_first(page);
    page.is_sparse() && !is_being_filled(page.owner())
}

/// Collects the calling thread's remotely freed blocks, and returns its empty pages to the pool.
pub(super) fn collect() {
    HELD.get().into_iter().for_each(Heap::collect);
}

pub(super) fn has_remote_frees() -> bool {
    HELD.get().is_some_and(|heap| !heap.with_remote_frees.is_empty())
}

impl Heap {
    #[inline]
    fn ring(&self, class: Class) -> &Cell<Option<&'static Page>> {
        &self.rings[usize::from(class.index)]
    }

    #[inline]
    fn is_first(&self, page: &Page) -> bool {
        self.ring(page.class()).get().is_some_and(|first| ptr::eq(first, page))
    }

    /// Returns a page with a free block for a class whose ring is empty.
    #[cold]
    fn refill(&'static self, class: Class) -> &'static Page {
        self.collect_remote_frees(COLLECTED_PAGES_PER_REFILL);
        self.ring(class).get().unwrap_or_else(|| {
            let page = pool::take();
            page.assign(self, class);
            self.link(page);
            page
        })
    }

    #[inline]
    fn after_free(&self, page: &'static Page, was_full: bool) {
        if was_full {
            self.link(page);
        }
        if page.is_empty() && page.next.get().is_some_and(|next| !ptr::eq(next, page)) {
            self.retire(page);
        }
    }

    fn collect(&self) {
        self.collect_remote_frees(COLLECTED_PAGES_PER_CALL);
        self.rings.iter().filter_map(Cell::get).filter(|page| page.is_empty()).for_each(|page| self.retire(page));
    }

    fn collect_remote_frees(&self, max_pages: usize) {
        for page in std::iter::from_fn(|| self.with_remote_frees.pop()).take(max_pages) {
            let was_full = page.is_full();
            // SAFETY: this thread holds the heap, and the page was in the queue of notifications.
            unsafe { page.collect_remote() };
            self.after_free(page, was_full);
        }
    }

    #[cold]
    fn retire(&self, page: &'static Page) {
        self.unlink(page);
        pool::put_back(page);
    }

    /// Adds a page at the end of its ring.
    #[inline]
    fn link(&self, page: &'static Page) {
        let ring = self.ring(page.class());
        let first = ring.get().unwrap_or(page);
        let last = first.previous.replace(Some(page)).unwrap_or(page);
        page.previous.set(Some(last));
        last.next.set(Some(page));
        page.next.set(Some(first));
        ring.set(Some(first));
    }

    #[inline]
    fn unlink(&self, page: &'static Page) {
        let (Some(previous), Some(next)) = (page.previous.get(), page.next.get()) else {
            unreachable!("the page is in no ring")
        };
        previous.next.set(Some(next));
        next.previous.set(Some(previous));
        if self.is_first(page) {
            self.ring(page.class()).set(Some(next).filter(|next| !ptr::eq(*next, page)));
        }
        page.previous.set(None);
        page.next.set(None);
    }
}
