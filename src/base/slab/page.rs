//! The descriptor of one slab page, which holds blocks of one size.
//!
//! Invariants
//! - Only the thread that holds the owning heap uses the `Cell` fields. Other threads use the atomic ones.
//! - A free block starts with the offset of the next block in its list.
//! - `used` includes the blocks in `remote`, so a page with remote frees stays with its owner until they are collected.

use std::cell::Cell;
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicPtr, AtomicU16, Ordering};

use super::classes::Class;
use super::heap::Heap;
use super::pool::{self, PAGE_BYTES};
use super::remote::RemoteFrees;
use super::sanitizer::{self, with_link};
use crate::base::memory::sparse_percent;
use crate::base::prefetch;

/// The end of a list of blocks. No block has an odd offset.
const END: u16 = u16::MAX;

#[repr(align(64))]
pub(super) struct Page {
    owner: AtomicPtr<Heap>,
    /// The blocks that other threads have freed.
    remote: RemoteFrees,
    used: AtomicU16,
    capacity: AtomicU16,
    class: Cell<Class>,
    /// The offset of the first free block.
    free: Cell<u16>,
    /// The offset of the first block that was never allocated. The memory from there on is untouched.
    fresh: Cell<u16>,
    /// The neighbours in the owner's ring of pages with a free block.
    pub previous: Cell<Option<&'static Page>>,
    pub next: Cell<Option<&'static Page>>,
}

// SAFETY: the `Cell` fields are used by one thread at a time, and a page changes hands only through a queue.
unsafe impl Sync for Page {}

impl Page {
    /// Prepares a page from the pool for blocks of `class`.
    pub(super) fn assign(&self, owner: &'static Heap, class: Class) {
        self.owner.store(ptr::from_ref(owner).cast_mut(), Ordering::Relaxed);
        self.capacity.store((PAGE_BYTES / usize::from(class.block_bytes)) as u16, Ordering::Relaxed);
        self.class.set(class);
        self.free.set(END);
        self.fresh.set(0);
        sanitizer::resize(self.block(0).cast(), PAGE_BYTES, 0);
    }

    /// Returns the owner of a page that has a block in use.
    #[inline]
    pub(super) fn owner(&self) -> &'static Heap {
        // SAFETY: `assign` stored a `&'static Heap` before the first block was allocated.
        unsafe { &*self.owner.load(Ordering::Relaxed) }
    }

    #[inline]
    pub(super) fn class(&self) -> Class {
        self.class.get()
    }

    #[inline]
    fn used(&self) -> u16 {
        self.used.load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.used() == 0
    }

    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.used() == self.capacity.load(Ordering::Relaxed)
    }

    /// Returns whether at most [`sparse_percent`] of the blocks are in use. Any thread may call this.
    #[inline]
    pub(super) fn is_sparse(&self) -> bool {
        let live = self.used().saturating_sub(self.remote.len());
        usize::from(live) * 100 <= usize::from(self.capacity.load(Ordering::Relaxed)) * sparse_percent()
    }

    #[inline]
    fn block(&self, offset: u16) -> *mut u16 {
        ptr::with_exposed_provenance_mut(pool::start_of(self) + usize::from(offset))
    }

    /// Allocates a block.
    ///
    /// # Safety
    /// The caller holds the owning heap, and the page is not full.
    #[inline]
    pub(super) unsafe fn pop(&self) -> NonNull<u8> {
        self.used.store(self.used() + 1, Ordering::Relaxed);
        let offset = match self.free.get() {
            END => self.fresh.replace(self.fresh.get().wrapping_add(self.class().block_bytes)),
            // SAFETY: the block is free, so it holds a link.
            first => self.free.replace(with_link(self.block(first), |link| unsafe { link.read() })),
        };
        // SAFETY: no region starts at address 0.
        unsafe { NonNull::new_unchecked(self.block(offset).cast()) }
    }

    /// Prefetches the freed block that [`Page::pop`] returns next. In a full cache it has often left the CPU's cache.
    ///
    /// # Safety
    /// The caller holds the owning heap.
    #[inline]
    pub(super) unsafe fn prefetch_next(&self) {
        if self.free.get() != END {
            prefetch::line(self.block(self.free.get()).cast_const());
        }
    }

    /// Frees a block.
    ///
    /// # Safety
    /// The caller holds the owning heap, and gives up `block`, which is in this page.
    #[inline]
    pub(super) unsafe fn push(&self, block: NonNull<u8>) {
        self.used.store(self.used() - 1, Ordering::Relaxed);
        // SAFETY: the caller no longer uses the block.
        with_link(block.as_ptr().cast(), |link| unsafe { link.write(self.free.replace(offset_of(block))) });
    }

    /// Frees a block from any thread. Returns whether it is the first since [`Page::collect_remote`]. The caller must
    /// then notify the owner.
    ///
    /// # Safety
    /// The caller gives up `block`, which is in this page.
    pub(super) unsafe fn push_remote(&self, block: NonNull<u8>) -> bool {
        // SAFETY: the block is the caller's until it is in the list.
        self.remote.push(offset_of(block), |next| with_link(block.as_ptr().cast(), |link| unsafe { link.write(next) }))
    }

    /// Makes the blocks that other threads have freed available again.
    ///
    /// # Safety
    /// The caller holds the owning heap, and was notified of a remote free in this page.
    pub(super) unsafe fn collect_remote(&self) {
        let list = self.remote.take();
        self.used.store(self.used() - list.len, Ordering::Relaxed);
        // SAFETY: the notification means that the list has a last block, and `take` made it the caller's.
        with_link(self.block(list.last), |link| unsafe { link.write(self.free.replace(list.first)) });
    }
}

#[inline]
fn offset_of(block: NonNull<u8>) -> u16 {
    (block.addr().get() % PAGE_BYTES) as u16
}
