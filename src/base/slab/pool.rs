//! The node's supply of slab pages, and their return to the operating system.
//!
//! Pages come from aligned regions of address space that are never unmapped. The first page of a region holds the
//! descriptors of all its pages, so a block's address gives its descriptor, and a page has no header.

use std::alloc::{Layout, handle_alloc_error};
use std::ops::Range;
use std::ptr;
use std::sync::{Mutex, PoisonError};

use crossbeam_queue::SegQueue;

use super::page::Page;
use super::sanitizer;
use crate::base::memory;
use crate::base::sys::{self, PageAdvice};

pub(super) const PAGE_BYTES: usize = 64 << 10;
const REGION_BYTES: usize = 32 << 20;
/// The pool grows by one huge page at a time.
const GROWTH_BYTES: usize = 2 << 20;
/// The pool's first bytes stay in small pages, so that a node with few keys stays small.
const SMALL_PAGES_BYTES: usize = 2 * GROWTH_BYTES;

const _: () = assert!(REGION_BYTES / PAGE_BYTES * size_of::<Page>() <= PAGE_BYTES);

/// Unused pages that may be resident.
static RESIDENT: SegQueue<&'static Page> = SegQueue::new();
/// Unused pages that are not resident.
static RELEASED: SegQueue<&'static Page> = SegQueue::new();
static EXTENT: Mutex<Extent> = Mutex::new(Extent { unused: 0..0, total_bytes: 0, newest_huge: 0..0 });

struct Extent {
    /// The part of the newest region that has not been added to the pool.
    unused: Range<usize>,
    total_bytes: usize,
    /// The pages that were added last, if they are a huge page.
    newest_huge: Range<usize>,
}

/// Returns the descriptor of the page that contains `address`.
///
/// # Safety
/// `address` is in a region of the pool.
#[inline]
pub(super) unsafe fn page_at(address: usize) -> &'static Page {
    let (region, index) = (address & !(REGION_BYTES - 1), address % REGION_BYTES / PAGE_BYTES);
    // SAFETY: a region starts with its descriptors, for which zeroed memory is valid, and is never unmapped.
    unsafe { &*ptr::with_exposed_provenance::<Page>(region).add(index) }
}

/// Returns the first address of the page that `page` describes.
#[inline]
pub(super) fn start_of(page: &Page) -> usize {
    let address = ptr::from_ref(page).addr();
    (address & !(REGION_BYTES - 1)) + address % REGION_BYTES / size_of::<Page>() * PAGE_BYTES
}

pub(super) fn take() -> &'static Page {
    loop {
        match RESIDENT.pop().or_else(|| RELEASED.pop()) {
            Some(page) => return page,
            None => grow(),
        }
    }
}

/// Takes back a page that has no block in use.
pub(super) fn put_back(page: &'static Page) {
    RESIDENT.push(page);
}

#[cold]
fn grow() {
    let mut extent = EXTENT.lock().unwrap_or_else(PoisonError::into_inner);
    if !RESIDENT.is_empty() || !RELEASED.is_empty() {
        return;
    }
    if extent.unused.is_empty() {
        let Ok(start) = sys::map_aligned(REGION_BYTES) else {
            sys::fatal::note_failed_allocation(REGION_BYTES);
            handle_alloc_error(Layout::new::<[u8; REGION_BYTES]>())
        };
        extent.unused = start..start + REGION_BYTES;
        sanitizer::add_region(&extent.unused);
        sys::advise(extent.unused.clone(), PageAdvice::Small);
    }
    let added = extent.unused.start..extent.unused.start + GROWTH_BYTES;
    // Many shards with a few keys each take many pages and touch little of them. Huge pages would make it all resident.
    let is_huge = extent.total_bytes >= SMALL_PAGES_BYTES && memory::used_bytes() >= extent.total_bytes / 2;
    (extent.unused.start, extent.total_bytes) = (added.end, extent.total_bytes + GROWTH_BYTES);
    let previous = std::mem::replace(&mut extent.newest_huge, if is_huge { added.clone() } else { 0..0 });
    for addresses in [previous, extent.newest_huge.clone()].into_iter().filter(|addresses| !addresses.is_empty()) {
        sys::advise(addresses, PageAdvice::Huge);
    }
    let queue = if is_huge { &RESIDENT } else { &RELEASED };
    for start in added.step_by(PAGE_BYTES).filter(|start| start % REGION_BYTES != 0) {
        // SAFETY: the address is in the newest region.
        queue.push(unsafe { page_at(start) });
    }
}

/// Returns the unused pages to the operating system. Adjacent pages go in one call, which keeps whole huge pages from
/// being split.
pub(super) fn release() {
    let mut pages: Vec<&Page> = std::iter::from_fn(|| RESIDENT.pop()).take(RESIDENT.len()).collect();
    if !pages.is_empty() {
        // The newest huge page is partly unused. The kernel must not fill it again until the pool has grown past it.
        let extent = EXTENT.lock().unwrap_or_else(PoisonError::into_inner);
        sys::advise(extent.newest_huge.clone(), PageAdvice::Small);
    }
    pages.sort_unstable_by_key(|page| start_of(page));
    // A run ends at a huge page boundary, so that its pages are soon available again.
    let is_same_run =
        |a: &&Page, b: &&Page| start_of(a) + PAGE_BYTES == start_of(b) && !start_of(b).is_multiple_of(GROWTH_BYTES);
    for run in pages.chunk_by(is_same_run) {
        let start = start_of(run[0]);
        if run.len() * PAGE_BYTES < GROWTH_BYTES {
            sys::advise(start..start + PAGE_BYTES, PageAdvice::Split);
        }
        // SAFETY: these pages are unused and in neither queue, so nothing else refers to their memory.
        unsafe { sys::discard(start..start + run.len() * PAGE_BYTES) };
        run.iter().for_each(|page| RELEASED.push(page));
    }
}
