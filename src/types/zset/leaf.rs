//! A leaf of the sorted-set tree: up to [`MAX_LEN`] elements in order, eight bytes each.
//!
//! A slot is a pointer to an element, with the element's *digest* in the 16 unused high bits. The digest is the
//! distance of the element's [`Key`] from the leaf's base, in a unit chosen to spread the leaf's elements over 16 bits.
//! A search therefore dereferences elements, each a cache miss, only where digests tie. If all elements have the same
//! score, digests ignore the score and the names' common prefix.
//!
//! Invariants
//! - Live slots are in element order, and so are their digests.
//! - Every key in the leaf fits its frame (base, unit, skipped bytes). `skip` is non-zero only if all elements have the
//!   same score, whose key is then the upper half of the base, and share the first `skip` bytes of their names.
//! - A leaf never owns elements. The set that contains the leaf keeps them alive (see [`Leaf::insert`]).
//! - A leaf has one of the [`CAPACITIES`], which are chosen to fill the allocator's size classes.

use std::cmp::Ordering;
use std::ops::Range;
use std::ptr::{self, NonNull};
use std::sync::Arc;

use super::element::ElementRef;
use super::order::{Key, Probe, common_prefix, key, score_key};
use crate::base::prefetch;
use crate::base::relocation::Mover;

/// The possible leaf capacities in elements. With a 40-byte header, they fill allocations of 64, 128, 256, 512, 640,
/// 768, 896 and 1024 bytes.
const CAPACITIES: [usize; 8] = [3, 11, 27, 59, 75, 91, 107, MAX_LEN];
/// The maximum number of elements in a leaf. Larger leaves would not speed up searches, and would slow down writes,
/// each of which shifts about half of a leaf's pointers.
pub(super) const MAX_LEN: usize = 123;
/// Size in bytes of a leaf's allocation before its element pointers, including the `Arc`'s two counts.
const HEAD_BYTES: usize = 40;
/// Number of additional elements for which a leaf keeps room when it shrinks.
const SPARE_SLOTS: usize = 8;

const SLOTS_PER_LINE: usize = 64 / size_of::<Slot>();
const DIGEST_BITS: u32 = 16;
const ADDRESS_BITS: u32 = 48;
const ADDRESS_MASK: usize = (1 << ADDRESS_BITS) - 1;

const _: () = assert!(usize::BITS == 64, "slots keep digests in the high bits of addresses");

#[derive(Clone, Copy, Debug)]
pub struct Slot(*mut u8);

// SAFETY: a `Slot` points to an element that is `Send + Sync`, and gives out only shared references to it.
unsafe impl Send for Slot {}
// SAFETY: a `Slot` points to an element that is `Send + Sync`, and gives out only shared references to it.
unsafe impl Sync for Slot {}

impl Slot {
    const VACANT: Self = Self(ptr::null_mut());

    #[inline]
    fn new(element: ElementRef<'_>, digest: u16) -> Self {
        let at = element.raw().as_ptr();
        // Linux user-space addresses have 47 bits, or 48 on some machines. The kernel returns wider addresses only if a
        // program asks for them.
        debug_assert!(at.addr() & !ADDRESS_MASK == 0);
        Self(at.map_addr(|addr| addr | usize::from(digest) << ADDRESS_BITS))
    }

    #[inline]
    fn digest(self) -> u16 {
        (self.0.addr() >> ADDRESS_BITS) as u16
    }

    #[inline]
    fn address(self) -> *mut u8 {
        self.0.map_addr(|addr| addr & ADDRESS_MASK)
    }
}

/// A leaf of the tree. `S` is an array during construction and a slice everywhere else.
#[derive(Debug)]
pub struct Leaf<S: ?Sized = [Slot]> {
    frame: Frame,
    len: u8,
    slots: S,
}

/// The mapping from 128-bit sort keys to the 16-bit approximations (digests) that a leaf stores in its element
/// pointers. A digest is `(key - base) >> shift`.
#[derive(Clone, Copy, Debug)]
struct Frame {
    base_score: u64,
    base_name: u64,
    /// The length of the name prefix that all elements of the leaf share. It is skipped when computing sort keys.
    skip: u32,
    /// The number of low bits dropped from `key - base`, so that the result (the digest) fits in 16 bits.
    shift: u8,
}

/// Where a sort key lies relative to the key range that a leaf's 16-bit digests cover: before it, inside it (with the
/// digest), or after it.
#[derive(Clone, Copy, Debug)]
enum FramePosition {
    Before,
    At(u16),
    After,
}

impl Frame {
    const NEW: Self = Self { base_score: 0, base_name: 0, skip: 0, shift: 0 };

    /// Returns a key-to-digest mapping that covers `first..=last`. It has a margin on both sides, so that nearby
    /// insertions do not require a new mapping.
    fn around(first: ElementRef<'_>, last: ElementRef<'_>) -> Self {
        let one_score = score_key(first.score()) == score_key(last.score());
        let skip = if one_score { common_prefix(first.name(), last.name()) } else { 0 };
        let low = key(score_key(first.score()), &first.name()[skip..]);
        let high = key(score_key(last.score()), &last.name()[skip..]);
        let range = high - low;
        let bits = Key::BITS - range.leading_zeros() + 1;
        let shift = bits.saturating_sub(DIGEST_BITS).min(Key::BITS - DIGEST_BITS);
        let span = Key::MAX >> (Key::BITS - DIGEST_BITS - shift);
        let slack = (span - range) / 2;
        // The upper 64 bits of the base are a score. If all scores are equal, lookups read that common score from the
        // base, so subtracting the margin must not change those bits.
        let base = if one_score { low - slack.min(Key::from(low as u64)) } else { low.saturating_sub(slack) };
        Self { base_score: (base >> 64) as u64, base_name: base as u64, skip: skip as u32, shift: shift as u8 }
    }

    /// Maps `probe` to a digest (its 16-bit approximate sort key), or reports that it is outside the range that digests
    /// cover. `first` returns any element of the leaf, and is called only to compare name prefixes.
    #[inline]
    fn place<'a>(&self, probe: &Probe<'_>, first: impl FnOnce() -> ElementRef<'a>) -> FramePosition {
        let skip = self.skip as usize;
        if skip > 0 {
            let order = probe.score.cmp(&self.base_score).then_with(|| {
                let shared = &first().name()[..skip];
                // If the name is shorter than the leaf's common prefix, compare the whole name. The result cannot be
                // `Equal`.
                probe.name.get(..skip).unwrap_or(probe.name).cmp(shared)
            });
            match order {
                Ordering::Less => return FramePosition::Before,
                Ordering::Greater => return FramePosition::After,
                Ordering::Equal => {}
            }
        }
        self.place_of_key(key(probe.score, &probe.name[skip..]))
    }

    #[inline]
    fn place_of_key(&self, key: Key) -> FramePosition {
        let base = Key::from(self.base_score) << 64 | Key::from(self.base_name);
        match key.checked_sub(base) {
            None => FramePosition::Before,
            Some(above) => u16::try_from(above >> self.shift).map_or(FramePosition::After, FramePosition::At),
        }
    }

    /// Returns the 16-bit digest of an element, whose key must be within the range that this mapping covers.
    #[inline]
    fn digest(&self, element: ElementRef<'_>) -> u16 {
        match self.place_of_key(key(score_key(element.score()), &element.name()[self.skip as usize..])) {
            FramePosition::At(digest) => digest,
            FramePosition::Before | FramePosition::After => unreachable!("an element outside of its leaf's frame"),
        }
    }
}

fn allocate(capacity: usize) -> Arc<Leaf> {
    fn of<const N: usize>() -> Arc<Leaf> {
        Arc::new(Leaf { frame: Frame::NEW, len: 0, slots: [Slot::VACANT; N] })
    }
    match CAPACITIES.iter().position(|size| *size >= capacity) {
        Some(0) => of::<{ CAPACITIES[0] }>(),
        Some(1) => of::<{ CAPACITIES[1] }>(),
        Some(2) => of::<{ CAPACITIES[2] }>(),
        Some(3) => of::<{ CAPACITIES[3] }>(),
        Some(4) => of::<{ CAPACITIES[4] }>(),
        Some(5) => of::<{ CAPACITIES[5] }>(),
        Some(6) => of::<{ CAPACITIES[6] }>(),
        _ => of::<{ CAPACITIES[7] }>(),
    }
}

impl Leaf {
    pub fn empty() -> Arc<Self> {
        allocate(0)
    }

    /// Creates a leaf with one element.
    ///
    /// # Safety
    /// The same as for [`Leaf::insert`].
    pub unsafe fn single(element: ElementRef<'_>) -> Arc<Self> {
        let mut leaf = allocate(1);
        // SAFETY: the caller guarantees that the element stays alive and unchanged, as `insert` requires.
        unsafe { Self::insert(&mut leaf, 0, element) };
        leaf
    }

    /// Creates a leaf from the next [`MAX_LEN`] sorted elements, or from all that remain.
    ///
    /// # Safety
    /// The same as for [`Leaf::insert`].
    pub unsafe fn filled_from<'a>(elements: &mut impl Iterator<Item = ElementRef<'a>>) -> Arc<Self> {
        let (mut slots, mut len) = ([Slot::VACANT; MAX_LEN], 0);
        for element in elements.take(MAX_LEN) {
            slots[len] = Slot::new(element, 0);
            len += 1;
        }
        Self::of([&slots[..len], &[]])
    }

    /// Creates a leaf from two slices of element pointers, using the smallest capacity that leaves room for a few more
    /// elements.
    fn of(parts: [&[Slot]; 2]) -> Arc<Self> {
        let len = parts[0].len() + parts[1].len();
        let mut leaf = allocate((len + SPARE_SLOTS).min(MAX_LEN));
        let new = make_mut(&mut leaf);
        new.slots[..parts[0].len()].copy_from_slice(parts[0]);
        new.slots[parts[0].len()..len].copy_from_slice(parts[1]);
        new.len = len as u8;
        new.recompute_digests();
        leaf
    }

    #[inline]
    pub fn len(&self) -> usize {
        usize::from(self.len)
    }

    /// Returns the size of the leaf's allocation.
    pub fn heap_bytes(&self) -> usize {
        HEAD_BYTES + size_of_val(&self.slots)
    }

    #[inline]
    fn occupied_slots(&self) -> &[Slot] {
        &self.slots[..usize::from(self.len)]
    }

    #[inline]
    pub fn get(&self, at: usize) -> ElementRef<'_> {
        self.element(self.occupied_slots()[at])
    }

    /// Dereferences `slot`, which must be one of this leaf's element pointers.
    #[inline]
    fn element(&self, slot: Slot) -> ElementRef<'_> {
        // SAFETY: the slot was made from an element's non-null pointer. By the contract of `insert`, that element stays
        // alive and unchanged while this leaf is reachable, which includes the borrow of `self`.
        unsafe { ElementRef::from_raw(NonNull::new_unchecked(slot.address())) }
    }

    /// Prefetches the element at `at`.
    #[inline]
    pub fn prefetch(&self, at: usize) {
        if let Some(slot) = self.occupied_slots().get(at) {
            prefetch::line(slot.address());
        }
    }

    /// Prefetches the whole array of element pointers at once. A binary search would otherwise take about four
    /// consecutive cache misses.
    #[inline]
    fn prefetch_digests(&self) {
        self.occupied_slots().chunks(SLOTS_PER_LINE).for_each(|line| prefetch::line(line.as_ptr()));
    }

    /// Returns the number of elements that sort before `probe`.
    #[inline]
    pub fn position(&self, probe: &Probe<'_>) -> usize {
        let live = self.occupied_slots();
        let Some(&first) = live.first() else { return 0 };
        self.prefetch_digests();
        let digest = match self.frame.place(probe, || self.element(first)) {
            FramePosition::Before => return 0,
            FramePosition::After => return live.len(),
            FramePosition::At(digest) => digest,
        };
        let from = live.partition_point(|slot| slot.digest() < digest);
        let ties = live[from..].iter().take_while(|slot| slot.digest() == digest).count();
        from + live[from..from + ties].partition_point(|slot| probe.order_of(self.element(*slot)) == Ordering::Less)
    }

    /// Returns the number of leading elements whose names satisfy `before`. The names must be in order.
    pub fn position_by_name(&self, before: impl Fn(&[u8]) -> bool) -> usize {
        self.occupied_slots().partition_point(|slot| before(self.element(*slot).name()))
    }

    /// Inserts an element at index `at`. The leaf must have fewer than [`MAX_LEN`] elements, and is replaced if it is
    /// shared or at capacity.
    ///
    /// # Safety
    /// An owner must keep the element alive and unchanged until it is removed from this leaf and from every leaf
    /// derived from it (by cloning the `Arc`, splitting or appending), or until those leaves are never read again.
    pub unsafe fn insert(leaf: &mut Arc<Self>, at: usize, element: ElementRef<'_>) {
        let len = leaf.len();
        debug_assert!(len < MAX_LEN && at <= len);
        if len == leaf.slots.len() {
            *leaf = leaf.copy(len + 1);
        }
        let leaf = make_mut(leaf);
        let place = if len == 0 {
            FramePosition::Before
        } else {
            leaf.frame.place(&Probe::of(element.score(), element.name()), || leaf.get(0))
        };
        let (digest, fits) = match place {
            FramePosition::At(digest) => (digest, true),
            FramePosition::Before | FramePosition::After => (0, false),
        };
        leaf.slots.copy_within(at..len, at + 1);
        leaf.slots[at] = Slot::new(element, digest);
        leaf.len += 1;
        if !fits {
            leaf.recompute_digests();
        }
    }

    /// Replaces the pointer at index `at` with a pointer to `element`, a copy made by defragmentation.
    ///
    /// # Safety
    /// The same as for [`Leaf::insert`]. In addition, `element` has the score and name of the element at `at`.
    pub unsafe fn readdress(leaf: &mut Arc<Self>, at: usize, element: ElementRef<'_>) {
        let slot = &mut make_mut(leaf).slots[at];
        *slot = Slot::new(element, slot.digest());
    }

    /// Moves the leaf out of a sparse allocator page, unless a clone shares it.
    pub(super) fn relocate(leaf: &mut Arc<Self>, mover: &mut Mover) {
        if Arc::strong_count(leaf) == 1 && mover.should_move_arc(leaf) {
            *leaf = leaf.copy(leaf.slots.len());
        }
    }

    /// Removes a range of elements. `leaf` is replaced if it is shared or much larger than needed.
    pub fn remove(leaf: &mut Arc<Self>, range: Range<usize>) {
        let left = leaf.len() - range.len();
        let new = make_mut(leaf);
        new.slots.copy_within(range.end..usize::from(new.len), range.start);
        new.len = left as u8;
        if left * 2 < new.slots.len() && left + SPARE_SLOTS < new.slots.len() {
            *leaf = leaf.copy(left + SPARE_SLOTS);
        }
    }

    /// Returns two new leaves, with the elements before `at` and the rest.
    pub fn split(&self, at: usize) -> (Arc<Self>, Arc<Self>) {
        let (left, right) = self.occupied_slots().split_at(at);
        (Self::of([left, &[]]), Self::of([right, &[]]))
    }

    /// Returns a new leaf with this leaf's elements followed by those of `right`. The total must be at most
    /// [`MAX_LEN`].
    pub fn append(&self, right: &Self) -> Arc<Self> {
        Self::of([self.occupied_slots(), right.occupied_slots()])
    }

    /// Returns a copy with room for `capacity` elements.
    fn copy(&self, capacity: usize) -> Arc<Self> {
        let mut copy = allocate(capacity);
        let new = make_mut(&mut copy);
        new.frame = self.frame;
        new.len = self.len;
        new.slots[..self.len()].copy_from_slice(self.occupied_slots());
        copy
    }

    /// Recomputes each element's digest (its 16-bit approximate sort key), and the mapping ([`Frame`]) that produces
    /// the digests.
    fn recompute_digests(&mut self) {
        let len = usize::from(self.len);
        if len == 0 {
            return;
        }
        self.frame = Frame::around(self.get(0), self.get(len - 1));
        for at in 0..len {
            let element = self.get(at);
            self.slots[at] = Slot::new(element, self.frame.digest(element));
        }
    }
}

/// Returns the leaf for writing, copying it first if it is shared.
fn make_mut(leaf: &mut Arc<Leaf>) -> &mut Leaf {
    if Arc::get_mut(leaf).is_none() {
        *leaf = leaf.copy(leaf.slots.len());
    }
    Arc::get_mut(leaf).expect("a leaf just made is not shared")
}
