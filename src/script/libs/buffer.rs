//! A vector without a destructor: it starts on the native stack and grows into memory that Lua's collector owns.
//!
//! Invariant: the storage in use has space for `capacity` items, of which the first `length` are initialised.

use std::mem::MaybeUninit;
use std::{ptr, slice};

use super::stack::{Anchor, Stack};

/// An output buffer. Typical documents need no allocation.
pub(super) type Bytes<'call> = Buffer<'call, u8, 2048>;
/// The stack of arrays and maps that enclose the value being converted. The Lua stack size bounds their number.
pub(super) type Nesting<'call, T> = Buffer<'call, T, 16>;

pub(super) struct Buffer<'call, T, const INLINE: usize> {
    inline: MaybeUninit<[T; INLINE]>,
    /// The Lua-owned memory block that `anchor` keeps alive, or null while the items are in `inline`.
    block: *mut T,
    anchor: Anchor<'call>,
    length: usize,
    capacity: usize,
}

impl<'call, T: Copy, const INLINE: usize> Buffer<'call, T, INLINE> {
    /// Creates a buffer, which occupies one Lua stack slot for the rest of the call.
    #[inline]
    pub(super) fn new(stack: &mut Stack<'call>) -> Self {
        const { assert!(align_of::<T>() <= 8) };
        let anchor = stack.push_anchor();
        Buffer { inline: MaybeUninit::uninit(), block: ptr::null_mut(), anchor, length: 0, capacity: INLINE }
    }

    pub(super) fn len(&self) -> usize {
        self.length
    }

    pub(super) fn items(&mut self) -> &mut [T] {
        // SAFETY: the first `length` items are initialised.
        unsafe { slice::from_raw_parts_mut(self.start(), self.length) }
    }

    pub(super) fn clear(&mut self) {
        self.length = 0;
    }

    pub(super) fn pop(&mut self) {
        self.length = self.length.saturating_sub(1);
    }

    #[inline]
    pub(super) fn push(&mut self, stack: &Stack<'call>, item: T) {
        self.extend(stack, &[item]);
    }

    #[inline]
    pub(super) fn extend(&mut self, stack: &Stack<'call>, items: &[T]) {
        if items.len() > self.capacity - self.length {
            self.grow(stack, items.len());
        }
        // SAFETY: there is space, and `items` cannot borrow from `self`.
        unsafe { self.start().add(self.length).copy_from_nonoverlapping(items.as_ptr(), items.len()) };
        self.length += items.len();
    }

    #[cold]
    fn grow(&mut self, stack: &Stack<'call>, additional: usize) {
        let capacity = (self.length + additional).saturating_add(self.capacity);
        let previous = self.start();
        // If the size saturates, Lua refuses the allocation.
        stack.allocate(&mut self.anchor, capacity.saturating_mul(size_of::<T>()), |block| {
            self.block = block.cast();
            // SAFETY: the new memory block is larger than the previous storage, which is still alive.
            unsafe { self.block.copy_from_nonoverlapping(previous, self.length) };
        });
        self.capacity = capacity;
    }

    fn start(&mut self) -> *mut T {
        if self.block.is_null() { self.inline.as_mut_ptr().cast() } else { self.block }
    }
}
