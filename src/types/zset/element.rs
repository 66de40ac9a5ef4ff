//! An element of a large sorted set: score and name in one reference-counted allocation.
//!
//! Invariants
//! - The layout is `[count: u32][score: f64][length][name]`. A length below 255 is one byte, and any other is 255
//!   followed by four bytes.
//! - `count` is the number of [`Scored`] handles. The last one frees the allocation.
//! - The name and count never move. The score changes only through a mutable borrow of the only [`Scored`].
//!
//! The count is wide enough that a clone never has to copy, because tree leaves identify elements by address.
//!
//! A [`Scored`] is an owning handle. An [`ElementRef`] borrows from whatever keeps a `Scored` of the same allocation
//! alive.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::marker::PhantomData;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU32, Ordering, fence};

use crate::base::memory::good_size;
use crate::base::prefetch;
use crate::base::relocation::Mover;
use crate::types::dict::Element;

const ADDRESS_BITS: u32 = 48;
const ADDRESS_MASK: usize = (1 << ADDRESS_BITS) - 1;
const SCORE_OFFSET: usize = 4;
const LENGTH_OFFSET: usize = 12;
/// The length byte that indicates a following four-byte length.
const LONG_NAME_MARKER: u8 = u8::MAX;
const NAME_OFFSET: usize = LENGTH_OFFSET + 1;
const LONG_NAME_OFFSET: usize = NAME_OFFSET + 4;
/// Cloning aborts the process if the reference count exceeds this value. The gap to `u32::MAX` ensures that concurrent
/// clones cannot overflow the count before the abort.
const MAX_REFERENCE_COUNT: u32 = i32::MAX as u32;

/// An owning, reference-counted handle to a sorted-set element. The pointer's high 16 bits hold hash bits (a tag) for
/// the dictionary that indexes elements by name.
#[derive(Debug)]
pub struct Scored(NonNull<u8>);

const _: () = assert!(usize::BITS == 64, "pointers have 16 bits that addresses do not use");

// SAFETY: the count is atomic, and everything else changes only through `&mut Scored` while the count is 1, when no
// other thread can see it.
unsafe impl Send for Scored {}
// SAFETY: a shared `Scored` only reads the element and updates the atomic count.
unsafe impl Sync for Scored {}

/// A borrowed element.
#[derive(Clone, Copy, Debug)]
pub struct ElementRef<'a> {
    at: NonNull<u8>,
    owner: PhantomData<&'a Scored>,
}

fn layout(name_len: usize) -> Layout {
    let head = if name_len < usize::from(LONG_NAME_MARKER) { NAME_OFFSET } else { LONG_NAME_OFFSET };
    match Layout::from_size_align(head + name_len, align_of::<AtomicU32>()) {
        Ok(layout) => layout,
        Err(_) => panic!("name too long: {name_len} bytes"),
    }
}

impl Scored {
    pub fn new(score: f64, name: &[u8]) -> Self {
        let layout = layout(name.len());
        // SAFETY: the layout includes a count, a score and a length, so its size is not zero.
        let Some(at) = NonNull::new(unsafe { alloc(layout) }) else { handle_alloc_error(layout) };
        // SAFETY: all writes are within the new allocation, which `layout` sized for this name. It is aligned for the
        // count, and the other fields are written unaligned.
        unsafe {
            at.cast::<AtomicU32>().write(AtomicU32::new(1));
            at.add(SCORE_OFFSET).cast::<f64>().write_unaligned(score);
            let to = if name.len() < usize::from(LONG_NAME_MARKER) {
                at.add(LENGTH_OFFSET).write(name.len() as u8);
                at.add(NAME_OFFSET)
            } else {
                let Ok(length) = u32::try_from(name.len()) else { panic!("name too long: {} bytes", name.len()) };
                at.add(LENGTH_OFFSET).write(LONG_NAME_MARKER);
                at.add(NAME_OFFSET).cast::<u32>().write_unaligned(length);
                at.add(LONG_NAME_OFFSET)
            };
            to.copy_from_nonoverlapping(NonNull::from(name).cast(), name.len());
        }
        debug_assert!(at.addr().get() & !ADDRESS_MASK == 0);
        Self(at)
    }

    #[inline]
    fn address(&self) -> NonNull<u8> {
        // SAFETY: masking off the tag restores the original address, which is not null.
        unsafe { NonNull::new_unchecked(self.0.as_ptr().map_addr(|addr| addr & ADDRESS_MASK)) }
    }

    #[inline]
    pub fn borrow(&self) -> ElementRef<'_> {
        ElementRef { at: self.address(), owner: PhantomData }
    }

    #[inline]
    pub fn score(&self) -> f64 {
        self.borrow().score()
    }

    /// Returns whether this is the only handle. With `&mut self`, that stays true until the borrow ends.
    pub fn is_unique(&mut self) -> bool {
        // Acquire: reads by former owners must happen before the writes that follow.
        self.count().load(Ordering::Acquire) == 1
    }

    /// Decides whether compaction moves the element, and counts the move.
    #[inline]
    pub(super) fn should_move(&self, mover: &mut Mover) -> bool {
        mover.should_move(self.address().as_ptr(), self.heap_bytes())
    }

    /// Returns a new allocation with the same score, name and tag.
    pub fn copy(&self) -> Self {
        let mut copy = Self::new(self.score(), self.borrow().name());
        copy.set_tag(self.tag());
        copy
    }

    /// Changes the score in place if this is the only handle. Returns whether it did.
    pub fn try_set_score(&mut self, score: f64) -> bool {
        let alone = self.is_unique();
        if alone {
            // SAFETY: this is the only handle to the allocation, and it is borrowed mutably. Every `ElementRef` borrows
            // from a handle, so none is in use.
            unsafe { self.address().add(SCORE_OFFSET).cast::<f64>().write_unaligned(score) };
        }
        alone
    }

    #[inline]
    fn count(&self) -> &AtomicU32 {
        // SAFETY: the allocation starts with the aligned count, and lives at least as long as this owner.
        unsafe { self.address().cast::<AtomicU32>().as_ref() }
    }
}

impl Clone for Scored {
    #[inline]
    fn clone(&self) -> Self {
        if self.count().fetch_add(1, Ordering::Relaxed) > MAX_REFERENCE_COUNT {
            std::process::abort();
        }
        Self(self.0)
    }
}

impl Drop for Scored {
    #[inline]
    fn drop(&mut self) {
        // A sole owner skips the locked instruction, because no other thread can clone the element.
        if !self.is_unique() && self.count().fetch_sub(1, Ordering::Release) != 1 {
            return;
        }
        fence(Ordering::Acquire);
        let layout = layout(self.borrow().name().len());
        // SAFETY: this was the last owner, and the allocation was made with the layout for its name's length.
        unsafe { dealloc(self.address().as_ptr(), layout) };
    }
}

impl Element for Scored {
    #[inline]
    fn name(&self) -> &[u8] {
        self.borrow().name()
    }

    #[inline]
    fn tag(&self) -> u16 {
        (self.0.addr().get() >> ADDRESS_BITS) as u16
    }

    #[inline]
    fn set_tag(&mut self, tag: u16) {
        let tagged = self.address().as_ptr().map_addr(|addr| addr | usize::from(tag) << ADDRESS_BITS);
        // SAFETY: the address part is not null.
        self.0 = unsafe { NonNull::new_unchecked(tagged) };
    }

    fn heap_bytes(&self) -> usize {
        good_size(layout(self.borrow().name().len()).size())
    }

    #[inline]
    fn prefetch(&self) {
        prefetch::line(self.address().as_ptr());
    }
}

impl<'a> ElementRef<'a> {
    /// Creates a reference from an element's address.
    ///
    /// # Safety
    /// `at` comes from [`ElementRef::raw`], and a `Scored` of that allocation stays alive for `'a` without being
    /// borrowed mutably.
    #[inline]
    pub unsafe fn from_raw(at: NonNull<u8>) -> Self {
        Self { at, owner: PhantomData }
    }

    #[inline]
    pub fn raw(self) -> NonNull<u8> {
        self.at
    }

    #[inline]
    pub fn score(self) -> f64 {
        // SAFETY: an owner keeps the allocation alive and unchanged for `'a`, and every element has its score at this
        // offset.
        unsafe { self.at.add(SCORE_OFFSET).cast::<f64>().read_unaligned() }
    }

    #[inline]
    pub fn name(self) -> &'a [u8] {
        // SAFETY: an owner keeps the allocation alive for `'a`. `Scored::new` wrote the length and name, which never
        // change.
        unsafe {
            let length = self.at.add(LENGTH_OFFSET).read();
            if length != LONG_NAME_MARKER {
                return NonNull::slice_from_raw_parts(self.at.add(NAME_OFFSET), usize::from(length)).as_ref();
            }
            let length = self.at.add(NAME_OFFSET).cast::<u32>().read_unaligned();
            NonNull::slice_from_raw_parts(self.at.add(LONG_NAME_OFFSET), length as usize).as_ref()
        }
    }

    /// Returns a new owning handle to the element.
    #[inline]
    pub fn to_owner(self) -> Scored {
        // The temporary handle exists only to be cloned. It has not incremented the reference count, so it must not be
        // dropped.
        Scored::clone(&std::mem::ManuallyDrop::new(Scored(self.at)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_every_length_class_round_trip() {
        for length in [0, 1, 14, 254, 255, 256, 70_000] {
            let name = vec![b'n'; length];
            let element = Scored::new(1.5, &name);
            let other = element.clone();
            drop(element);
            assert_eq!((other.score(), other.name()), (1.5, &name[..]));
        }
    }

    #[test]
    fn a_score_changes_in_place_only_for_a_single_owner() {
        let mut element = Scored::new(1.0, b"name");
        let other = element.borrow().to_owner();
        assert!(!element.try_set_score(2.0));
        drop(other);
        assert!(element.try_set_score(2.0));
        assert_eq!(element.score(), 2.0);
    }
}
