//! The bit array of one layer. A large array consists of copy-on-write pages, which are allocated on their first write.
//!
//! Invariants
//! - Creating or cloning an array takes time proportional to its number of groups, one per MiB.
//! - An array counts as used memory with its full size from the start, so `maxmemory` makes room for it before it is
//!   filled. A [`Reservation`] stands in for the pages that do not exist yet.
//! - No `Weak` points to a page or a group.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering, fence};

use crate::base::memory::{self, ARC_HEADER_BYTES};
use crate::base::prefetch;
use crate::base::relocation::{DONE, Mover, Relocate, Walk};

/// The allocation of one page. An item touches a page per hash, so adding to a shared array copies this much per hash.
const PAGE_BLOCK_BYTES: usize = 4096;
const PAGE_BYTES: usize = PAGE_BLOCK_BYTES - ARC_HEADER_BYTES;
/// With its header, a group's table of pages fills an allocation of 2 KiB.
const GROUP_PAGES: usize = 254;
const GROUP_BYTES: usize = GROUP_PAGES * PAGE_BYTES;
/// An array up to this size is one allocation. Above it, the unused end of the last page is at most an eighth.
const MAX_FLAT_BYTES: usize = 32 << 10;

type Page = [u8; PAGE_BYTES];
type Group = [Option<Arc<Page>>; GROUP_PAGES];

static ZEROS: Page = [0; PAGE_BYTES];

#[derive(Clone)]
pub(super) enum Bits {
    Flat(Arc<[u8]>),
    Paged(Paged),
}

#[derive(Clone)]
pub(super) struct Paged {
    /// A missing group or page contains only zeros.
    groups: Vec<Option<Arc<Group>>>,
    /// The memory of the missing groups and pages. Each clone has its own count, because a script that is rolled back
    /// continues with an older one.
    missing_bytes: usize,
    reservation: Arc<Reservation>,
}

/// Bytes that count as used memory although they are not allocated yet. The clones of an array share them.
struct Reservation(AtomicUsize);

impl Reservation {
    fn new(bytes: usize) -> Reservation {
        memory::adjust(bytes as i64);
        Reservation(AtomicUsize::new(bytes))
    }

    fn set(&self, bytes: usize) {
        memory::adjust(bytes as i64 - self.0.swap(bytes, Ordering::Relaxed) as i64);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Bits {
    /// Returns an array of `len` zero bytes. The caller keeps the length, and passes only positions below it.
    pub(super) fn zeroed(len: usize) -> Bits {
        if len <= MAX_FLAT_BYTES {
            return Bits::Flat(vec![0; len].into());
        }
        let reservation = Arc::new(Reservation::new(paged_bytes(len)));
        Bits::Paged(Paged {
            groups: vec![None; len.div_ceil(GROUP_BYTES)],
            missing_bytes: paged_bytes(len),
            reservation,
        })
    }

    /// Returns the memory that an array of `len` bytes counts for.
    pub(super) fn heap_bytes(len: usize) -> usize {
        if len <= MAX_FLAT_BYTES {
            return memory::good_size(ARC_HEADER_BYTES + len);
        }
        let table = memory::good_size(len.div_ceil(GROUP_BYTES) * size_of::<usize>());
        paged_bytes(len) + table + memory::good_size(ARC_HEADER_BYTES + size_of::<Reservation>())
    }

    /// Returns whether all the bits at `positions` are set.
    #[inline]
    pub(super) fn has_all(&self, mut positions: impl Iterator<Item = u64>) -> bool {
        match self {
            Bits::Flat(bytes) => positions.all(|bit| bytes[byte_of(bit)] & mask_of(bit) != 0),
            Bits::Paged(paged) => positions.all(|bit| {
                paged.page(byte_of(bit)).is_some_and(|page| page[byte_of(bit) % PAGE_BYTES] & mask_of(bit) != 0)
            }),
        }
    }

    /// Sets the bits at `positions`.
    #[inline]
    pub(super) fn set_all(&mut self, positions: impl Iterator<Item = u64>) {
        match self {
            Bits::Flat(bytes) => {
                let bytes = Arc::make_mut(bytes);
                positions.for_each(|bit| bytes[byte_of(bit)] |= mask_of(bit));
            }
            Bits::Paged(paged) => {
                positions.for_each(|bit| paged.page_mut(byte_of(bit))[byte_of(bit) % PAGE_BYTES] |= mask_of(bit));
            }
        }
    }

    /// Clears the bit at `position`.
    pub(super) fn clear(&mut self, position: u64) {
        let (offset, mut byte) = (byte_of(position), 0);
        self.read(offset..offset + 1, |piece| byte = piece[0]);
        self.write(offset, &[byte & !mask_of(position)]);
    }

    /// Starts to load the cache lines that [`Bits::set_all`] needs, so that their misses overlap.
    #[inline]
    pub(super) fn prefetch(&self, positions: impl Iterator<Item = u64>) {
        let Bits::Paged(paged) = self else { return };
        for offset in positions.map(byte_of) {
            if let Some(page) = paged.page(offset) {
                let start = page.as_ptr();
                prefetch::line(start.wrapping_sub(ARC_HEADER_BYTES));
                prefetch::line(start.wrapping_add(offset % PAGE_BYTES));
            }
        }
    }

    /// Passes the bytes of `range` to `visit`, in order and in pieces.
    pub(super) fn read(&self, range: Range<usize>, mut visit: impl FnMut(&[u8])) {
        match self {
            Bits::Flat(bytes) => visit(&bytes[range]),
            Bits::Paged(paged) => {
                for (offset, within) in pieces(range) {
                    visit(&paged.page(offset).unwrap_or(&ZEROS)[within]);
                }
            }
        }
    }

    /// Overwrites the bytes from `start`. Zeros allocate no page.
    pub(super) fn write(&mut self, start: usize, mut data: &[u8]) {
        let range = start..start + data.len();
        match self {
            Bits::Flat(bytes) => Arc::make_mut(bytes)[range].copy_from_slice(data),
            Bits::Paged(paged) => {
                for (offset, within) in pieces(range) {
                    let piece;
                    (piece, data) = data.split_at(within.len());
                    if paged.page(offset).is_some() || *piece != ZEROS[within.clone()] {
                        paged.page_mut(offset)[within].copy_from_slice(piece);
                    }
                }
            }
        }
    }

    /// Returns the first offset in `range` that has memory, and so may not be zero.
    pub(super) fn first_allocated(&self, range: Range<usize>) -> Option<usize> {
        let mut offset = range.start;
        while offset < range.end {
            let step = match self {
                Bits::Paged(paged) if paged.groups[offset / GROUP_BYTES].is_none() => GROUP_BYTES,
                Bits::Paged(paged) if paged.page(offset).is_none() => PAGE_BYTES,
                Bits::Paged(_) | Bits::Flat(_) => return Some(offset),
            };
            offset = (offset + 1).next_multiple_of(step);
        }
        None
    }

    /// Frees about `budget` pages of a discarded array, and subtracts them from it. Returns whether more remain.
    pub(super) fn drop_some(&mut self, budget: &mut usize) -> bool {
        let Bits::Paged(paged) = self else { return false };
        while *budget > 0
            && let Some(group) = paged.groups.pop()
        {
            *budget = budget.saturating_sub(if group.is_some() { GROUP_PAGES } else { 1 });
        }
        !paged.groups.is_empty()
    }
}

impl Paged {
    /// Returns the page that contains the byte at `offset`.
    #[inline]
    fn page(&self, offset: usize) -> Option<&Page> {
        let index = offset / PAGE_BYTES;
        self.groups[index / GROUP_PAGES].as_ref()?[index % GROUP_PAGES].as_deref()
    }

    #[inline]
    fn page_mut(&mut self, offset: usize) -> &mut Page {
        let index = offset / PAGE_BYTES;
        let mut redeem = |bytes: usize| {
            self.missing_bytes -= bytes;
            self.reservation.set(self.missing_bytes);
        };
        let group = self.groups[index / GROUP_PAGES].get_or_insert_with(|| new_group(&mut redeem));
        unshared(unshared(group)[index % GROUP_PAGES].get_or_insert_with(|| new_page(redeem)))
    }
}

#[cold]
fn new_group(redeem: impl FnOnce(usize)) -> Arc<Group> {
    redeem(ARC_HEADER_BYTES + size_of::<Group>());
    Arc::new([const { None }; GROUP_PAGES])
}

#[cold]
fn new_page(redeem: impl FnOnce(usize)) -> Arc<Page> {
    redeem(PAGE_BLOCK_BYTES);
    Arc::new([0; PAGE_BYTES])
}

/// Returns the memory of all pages and groups of an array of `len` bytes.
fn paged_bytes(len: usize) -> usize {
    len.div_ceil(PAGE_BYTES) * PAGE_BLOCK_BYTES + len.div_ceil(GROUP_BYTES) * (ARC_HEADER_BYTES + size_of::<Group>())
}

/// Works like `Arc::make_mut`, without its locked instruction, which would run twice per hash of every added item.
#[inline]
fn unshared<T: Clone>(shared: &mut Arc<T>) -> &mut T {
    if Arc::strong_count(shared) != 1 {
        return Arc::make_mut(shared);
    }
    // Orders the writes after the reads of a thread that has just dropped its clone.
    fence(Ordering::Acquire);
    // SAFETY: this is the only `Arc`, it is borrowed exclusively, and this module creates no `Weak`.
    unsafe { &mut *Arc::as_ptr(shared).cast_mut() }
}

/// Cuts `range` at page boundaries. Yields each piece's offset in the array and its range within its page.
fn pieces(mut range: Range<usize>) -> impl Iterator<Item = (usize, Range<usize>)> {
    std::iter::from_fn(move || {
        let (offset, start) = (range.start, range.start % PAGE_BYTES);
        let len = range.len().min(PAGE_BYTES - start);
        range.start += len;
        (len > 0).then_some((offset, start..start + len))
    })
}

#[inline]
fn byte_of(bit: u64) -> usize {
    (bit / 8) as usize
}

#[inline]
fn mask_of(bit: u64) -> u8 {
    1 << (bit % 8)
}

impl Relocate for Bits {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        match self {
            Bits::Flat(bytes) => {
                mover.arc_bytes(bytes);
                DONE
            }
            Bits::Paged(paged) => {
                mover.arc(&mut paged.reservation);
                paged.groups.relocate(mover)
            }
        }
    }
}
