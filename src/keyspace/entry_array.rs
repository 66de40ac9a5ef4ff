//! The storage of a segment: its entries, and a fingerprint byte for each, in one slab block.
//!
//! The block holds `capacity` entries and then `capacity` fingerprints. The capacity always fills the block's size
//! class, which leaves about four spare entries on average.
//!
//! Invariants
//! - The first `len` entries and fingerprints are initialised. The bytes of the spare entries are too.
//! - An array without capacity has no block.

use std::fmt;
use std::ptr::NonNull;
use std::slice;

use super::entry::Entry;
use crate::base::slab;
use crate::types::extendible::MAX_SEGMENT_LEN;

const BYTES_PER_ENTRY: usize = size_of::<Entry>() + 1;
/// The capacity grows by at least this many entries.
const MIN_GROWTH: usize = 6;
/// The number of spare entries at which an array shrinks. Growth leaves fewer, so that churn does not reallocate.
const MAX_SPARE: usize = 20;

pub(super) struct EntryArray {
    block: NonNull<Entry>,
    len: u32,
    capacity: u32,
}

// SAFETY: the array is the only owner of its block and its entries, which are `Send`.
unsafe impl Send for EntryArray {}

impl Default for EntryArray {
    fn default() -> Self {
        Self { block: NonNull::dangling(), len: 0, capacity: 0 }
    }
}

/// Returns the size of a block. It is a multiple of 8, for which the slab allocator aligns the entries.
fn block_bytes(capacity: usize) -> usize {
    (capacity * BYTES_PER_ENTRY).next_multiple_of(align_of::<Entry>())
}

impl EntryArray {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    #[inline]
    fn capacity(&self) -> usize {
        self.capacity as usize
    }

    #[inline]
    pub(super) fn entries(&self) -> &[Entry] {
        // SAFETY: the first `len` entries are initialised.
        unsafe { slice::from_raw_parts(self.block.as_ptr(), self.len()) }
    }

    #[inline]
    pub(super) fn entries_mut(&mut self) -> &mut [Entry] {
        // SAFETY: the first `len` entries are initialised, and `&mut self` makes the access exclusive.
        unsafe { slice::from_raw_parts_mut(self.block.as_ptr(), self.len()) }
    }

    #[inline]
    fn first_fingerprint(&self) -> *mut u8 {
        self.block.as_ptr().wrapping_add(self.capacity()).cast()
    }

    #[inline]
    pub(super) fn fingerprints(&self) -> &[u8] {
        // SAFETY: the first `len` fingerprints are initialised.
        unsafe { slice::from_raw_parts(self.first_fingerprint(), self.len()) }
    }

    /// Returns bytes of the block that end with the fingerprints, or with the first [`MAX_SEGMENT_LEN`] of them. The
    /// bytes before those mean nothing, but let a search have a fixed length. Returns `None` if the block is too short.
    #[inline(always)]
    pub(super) fn fingerprint_window(&self) -> Option<&[u8; MAX_SEGMENT_LEN]> {
        let end = self.capacity() * size_of::<Entry>() + self.len().min(MAX_SEGMENT_LEN);
        let start = end.checked_sub(MAX_SEGMENT_LEN)?;
        // SAFETY: the block is initialised up to its last fingerprint. An entry is a pointer, which has no padding and
        // cannot change while the array is borrowed.
        Some(unsafe { self.block.cast::<u8>().add(start).cast().as_ref() })
    }

    #[inline]
    pub(super) fn push(&mut self, entry: Entry, fingerprint: u8) {
        if self.len == self.capacity {
            // A segment exceeds its maximum length only if it cannot split.
            let len = self.len();
            self.resize(if len < MAX_SEGMENT_LEN { MAX_SEGMENT_LEN.min(len + MIN_GROWTH) } else { 2 * len });
        }
        // SAFETY: `len` is below the capacity.
        unsafe {
            self.block.add(self.len()).write(entry);
            self.first_fingerprint().add(self.len()).write(fingerprint);
        }
        self.len += 1;
    }

    /// Removes the entry at `index`, and moves the last one into its place.
    #[inline]
    pub(super) fn swap_remove(&mut self, index: usize) -> Option<Entry> {
        if index >= self.len() {
            return None;
        }
        self.len -= 1;
        // SAFETY: both indexes were below the length. The last entry is moved, and is now beyond the length.
        unsafe {
            let (entry, fingerprints) = (self.block.add(index).read(), self.first_fingerprint());
            self.block.add(index).copy_from(self.block.add(self.len()), 1);
            fingerprints.add(index).write(fingerprints.add(self.len()).read());
            Some(entry)
        }
    }

    /// Swaps two entries with their fingerprints.
    #[inline]
    pub(super) fn swap(&mut self, a: usize, b: usize) {
        self.entries_mut().swap(a, b);
        // SAFETY: the first `len` fingerprints are initialised, and `&mut self` makes the access exclusive.
        unsafe { slice::from_raw_parts_mut(self.first_fingerprint(), self.len()) }.swap(a, b);
    }

    /// Removes the entries one by one, from the last to the first.
    pub(super) fn into_entries(mut self) -> impl Iterator<Item = Entry> {
        std::iter::from_fn(move || self.swap_remove(self.len().checked_sub(1)?))
    }

    /// Makes room for `len` entries in all.
    pub(super) fn reserve(&mut self, len: usize) {
        if len > self.capacity() {
            self.resize(len);
        }
    }

    /// Releases spare capacity if there is much of it.
    #[inline]
    pub(super) fn shrink(&mut self) {
        let max_spare = if self.len() > MAX_SEGMENT_LEN { 2 * self.len() } else { MAX_SPARE };
        if self.len == 0 || self.capacity() - self.len() >= max_spare {
            self.resize(self.len());
        }
    }

    /// Moves the entries to a block for at least `wanted` of them, which must be no fewer than there are.
    #[cold]
    fn resize(&mut self, wanted: usize) {
        assert!(wanted >= self.len());
        let mut new = EntryArray::default();
        if wanted > 0 {
            let capacity = slab::block_bytes(block_bytes(wanted)) / BYTES_PER_ENTRY;
            new.block = slab::allocate(block_bytes(capacity)).cast();
            new.capacity = u32::try_from(capacity).unwrap_or_else(|_| unreachable!("a segment of {capacity} entries"));
        }
        // SAFETY: the new block is distinct and has room for `len` entries, which the old array then no longer owns.
        unsafe {
            new.block.copy_from_nonoverlapping(self.block, self.len());
            new.block.add(self.len()).write_bytes(0, new.capacity() - self.len());
            new.first_fingerprint().copy_from_nonoverlapping(self.first_fingerprint(), self.len());
        }
        new.len = std::mem::take(&mut self.len);
        *self = new;
    }

    /// Moves the block out of a sparse allocator page. Returns the bytes moved.
    pub(super) fn relocate(&mut self) -> usize {
        let bytes = block_bytes(self.capacity());
        // SAFETY: an array with capacity owns a block of this size, and entries can be moved bitwise.
        let moved = (bytes > 0).then(|| unsafe { slab::relocate(self.block.cast(), bytes) }).flatten();
        self.block = moved.map_or(self.block, NonNull::cast);
        moved.map_or(0, |_| bytes)
    }

    /// Returns the size of the block, without the entries' own allocations.
    #[inline]
    pub(super) fn heap_bytes(&self) -> usize {
        self.capacity() * BYTES_PER_ENTRY
    }
}

impl Drop for EntryArray {
    fn drop(&mut self) {
        // SAFETY: the array owns its entries and, if it has capacity, a block of this size. Neither is used again.
        unsafe {
            std::ptr::drop_in_place(self.entries_mut());
            if self.capacity > 0 {
                slab::free(self.block.cast(), block_bytes(self.capacity()));
            }
        }
    }
}

impl fmt::Debug for EntryArray {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.entries().fmt(formatter)
    }
}
