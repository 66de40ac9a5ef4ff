//! Moves the allocations of a value out of sparse allocator pages, in bounded steps.
//!
//! A type implements [`Relocate`] by naming its allocations and its parts. The [`Mover`] decides which blocks move,
//! pauses the walk when the step's budget is spent, and resumes it at the same indexes.
//!
//! mimalloc does not report how full a page is if the page holds large blocks, or if another thread has filled it. Such
//! blocks are moved *blindly*, by their size: moving all of them packs the pages too. [`Scope`] selects the sizes.
//!
//! Invariants
//! - A move keeps contents and capacity. Memory that a clone shares does not move.
//! - A block with a page of its own does not move, so one move copies at most 512 KiB.
//! - A value may change or be replaced during a pause. The walk then skips or repeats some of its parts.

use std::mem::{self, ManuallyDrop};
use std::ops::ControlFlow;
use std::ptr::{self, NonNull};
use std::sync::Arc;

use super::memory::{ARC_HEADER_BYTES, LARGE_BLOCK_BYTES, is_sparse};
use super::slab;

/// The size above which [`Scope::skips_largest`] applies. The 4 KiB that a released block keeps are 5 % of it.
const LARGEST_FROM_BYTES: usize = 80 << 10;
/// The bytes after which a step pauses. Its last part can exceed the limit.
const MAX_MOVED_BYTES_PER_STEP: usize = 256 << 10;

/// The result of a walk: `Break` if it has paused.
pub(crate) type Walk = ControlFlow<()>;
pub(crate) const DONE: Walk = ControlFlow::Continue(());

pub(crate) trait Relocate {
    /// Moves the value's own allocations, and then walks its parts. Only the last call that this makes may return a
    /// [`Walk`], because a resumed walk enters the first such call. [`Mover::parts`] combines several.
    fn relocate(&mut self, mover: &mut Mover) -> Walk;
}

/// The blocks that move blindly. By default, these are the blocks of 16 to 512 KiB.
#[derive(Clone, Copy, Debug, Default)]
pub struct Scope {
    /// Adds all smaller blocks of mimalloc.
    pub is_thorough: bool,
    /// Leaves out the blocks above 80 KiB, for when freed ones are released anyway.
    pub skips_largest: bool,
}

/// The budget, the position within the current value, and the totals of one pass.
#[derive(Debug, Default)]
pub(crate) struct Mover {
    scope: Scope,
    /// The index at each level of a paused walk, innermost first. Its length is limited by the depth of the value.
    resume_at: Vec<usize>,
    items_left: usize,
    pause_at_bytes: usize,
    bytes: usize,
    /// The part of `bytes` in large blocks, which move whether or not that helps.
    large_bytes: usize,
}

impl Mover {
    pub(crate) fn new(scope: Scope) -> Mover {
        Mover { scope, ..Mover::default() }
    }

    /// Starts a step that visits about `items` parts of values.
    pub(crate) fn begin_step(&mut self, items: usize) {
        (self.items_left, self.pause_at_bytes) = (items, self.bytes + MAX_MOVED_BYTES_PER_STEP);
    }

    /// Counts `items` as visited. The walk then continues at the start of the next part or value.
    #[inline]
    pub(crate) fn finish_items(&mut self, items: usize) {
        self.items_left = self.items_left.saturating_sub(items);
        self.resume_at.clear();
    }

    #[inline]
    pub(crate) fn is_spent(&self) -> bool {
        self.items_left == 0 || self.bytes >= self.pause_at_bytes
    }

    /// Returns whether the walk has yet to reach the part before which it paused.
    #[inline]
    pub(crate) fn is_resuming(&self) -> bool {
        !self.resume_at.is_empty()
    }

    pub(crate) fn moved_bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn moved_large_bytes(&self) -> usize {
        self.large_bytes
    }

    /// Counts a move that the caller has decided on.
    pub(crate) fn count_move(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// Walks `len` parts by their index. Each call finishes at least one innermost part.
    #[inline]
    pub(crate) fn each(&mut self, len: usize, mut visit: impl FnMut(&mut Mover, usize) -> Walk) -> Walk {
        let first = self.resume_at.pop().unwrap_or(0);
        for index in first..len {
            if (index > first && self.is_spent()) || visit(self, index).is_break() {
                self.resume_at.push(index);
                return ControlFlow::Break(());
            }
            self.finish_items(1);
        }
        DONE
    }

    /// Walks parts of different types.
    pub(crate) fn parts(&mut self, parts: &mut [&mut dyn Relocate]) -> Walk {
        self.each(parts.len(), |mover, index| parts[index].relocate(mover))
    }

    /// Decides whether the block of `bytes` that contains `inside` moves, and counts the move. The block is from the
    /// global allocator.
    #[inline]
    pub(crate) fn should_move<T>(&mut self, inside: *const T, bytes: usize) -> bool {
        // An earlier step has handled the blocks on the way to the paused part.
        if self.is_resuming() || !(1..LARGE_BLOCK_BYTES.end).contains(&bytes) {
            return false;
        }
        let is_large = bytes >= LARGE_BLOCK_BYTES.start;
        let is_blind =
            if is_large { !self.scope.skips_largest || bytes <= LARGEST_FROM_BYTES } else { self.scope.is_thorough };
        let moves = is_blind || is_sparse(inside);
        if moves {
            self.bytes += bytes;
            self.large_bytes += if is_large { bytes } else { 0 };
        }
        moves
    }

    /// Moves a vector's buffer, without visiting its items.
    pub(crate) fn vec<T>(&mut self, items: &mut Vec<T>) {
        if self.should_move(items.as_ptr(), items.capacity() * size_of::<T>()) {
            let mut old = mem::replace(items, Vec::with_capacity(items.capacity()));
            items.append(&mut old);
        }
    }

    pub(crate) fn boxed_bytes(&mut self, bytes: &mut Box<[u8]>) {
        if self.should_move(bytes.as_ptr(), bytes.len()) {
            *bytes = Box::from(&**bytes);
        }
    }

    pub(crate) fn arc_bytes(&mut self, bytes: &mut Arc<[u8]>) {
        if Arc::strong_count(bytes) == 1 && self.should_move_arc(bytes) {
            *bytes = Arc::from(&**bytes);
        }
    }

    /// Decides whether the allocation of an `Arc` moves, and counts the move. The caller holds all its references.
    pub(crate) fn should_move_arc<T: ?Sized>(&mut self, arc: &Arc<T>) -> bool {
        // The byte before the contents is within the block even if they are empty.
        self.should_move(Arc::as_ptr(arc).cast::<u8>().wrapping_sub(1), ARC_HEADER_BYTES + size_of_val(&**arc))
    }

    /// Moves the allocation of an `Arc`. Returns its contents, or `None` if a clone shares them.
    pub(crate) fn arc<'a, T>(&mut self, arc: &'a mut Arc<T>) -> Option<&'a mut T> {
        if Arc::strong_count(arc) == 1 && self.should_move_arc(arc) {
            let contents = Arc::get_mut(arc)?;
            // SAFETY: this is the only reference. The contents get one new owner, because the old allocation is freed
            // as a `ManuallyDrop`, which has the same layout. Nothing unwinds in between.
            unsafe {
                let moved = Arc::new(ptr::read(contents));
                drop(Arc::from_raw(Arc::into_raw(mem::replace(arc, moved)).cast::<ManuallyDrop<T>>()));
            }
        }
        Arc::get_mut(arc)
    }

    /// Moves a block of [`slab`]. Returns its new address, or `None` if it stays.
    ///
    /// # Safety
    /// As for [`slab::relocate`].
    #[inline]
    pub(crate) unsafe fn slab_block(&mut self, block: NonNull<u8>, bytes: usize) -> Option<NonNull<u8>> {
        // SAFETY: the caller gives up the old address if the block moves.
        unsafe {
            if slab::has_class(bytes) {
                slab::relocate(block, bytes).inspect(|_| self.count_move(bytes))
            } else {
                self.should_move(block.as_ptr(), bytes).then(|| slab::move_block(block, bytes, bytes))
            }
        }
    }
}

impl<T: Relocate> Relocate for Box<T> {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        if mover.should_move(&raw const **self, size_of::<T>()) {
            // SAFETY: the contents get one new owner, because the old allocation is freed as a `ManuallyDrop`, which
            // has the same layout. Nothing unwinds in between.
            unsafe {
                let moved = Box::new(ptr::read(&raw const **self));
                drop(Box::from_raw(Box::into_raw(mem::replace(self, moved)).cast::<ManuallyDrop<T>>()));
            }
        }
        T::relocate(self, mover)
    }
}

impl<T: Relocate> Relocate for Arc<T> {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        mover.arc(self).map_or(DONE, |contents| contents.relocate(mover))
    }
}

impl<T: Relocate> Relocate for Option<T> {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        self.as_mut().map_or(DONE, |value| value.relocate(mover))
    }
}

impl<T: Relocate> Relocate for [T] {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        // Items without a destructor own no memory.
        if mem::needs_drop::<T>() { mover.each(self.len(), |mover, index| self[index].relocate(mover)) } else { DONE }
    }
}

impl<T: Relocate, const N: usize> Relocate for [T; N] {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        self.as_mut_slice().relocate(mover)
    }
}

impl<T: Relocate> Relocate for Vec<T> {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        mover.vec(self);
        self.as_mut_slice().relocate(mover)
    }
}

/// Implements [`Relocate`] for types without allocations, so that containers of them can be walked.
macro_rules! owns_no_memory {
    ($($plain:ty),*) => {$(
        const _: () = assert!(!std::mem::needs_drop::<$plain>());

        impl $crate::base::relocation::Relocate for $plain {
            fn relocate(&mut self, _: &mut $crate::base::relocation::Mover) -> $crate::base::relocation::Walk {
                $crate::base::relocation::DONE
            }
        }
    )*};
}

pub(crate) use owns_no_memory;

owns_no_memory!((), u8, u32);

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn thorough() -> Mover {
        Mover::new(Scope { is_thorough: true, skips_largest: false })
    }

    /// Moves every block of a value, and pauses wherever it can. Returns the bytes that each step has moved.
    pub(crate) fn move_everything(value: &mut impl Relocate) -> Vec<usize> {
        let (mut mover, mut steps) = (thorough(), Vec::new());
        loop {
            let before = mover.bytes;
            mover.begin_step(1);
            let walk = value.relocate(&mut mover);
            steps.push(mover.bytes - before);
            if walk.is_continue() {
                return steps;
            }
        }
    }

    #[test]
    fn each_unshared_block_moves_once() {
        let part = |byte| Arc::new(vec![Box::new(vec![byte; 100]), Box::new(vec![byte; 200])]);
        let mut value = vec![part(1u8), part(2), part(3)];
        let (shared, old) = (Arc::clone(&value[1]), value[0][0].as_ptr());
        let (first, second) = (40 + 16 + 24 + 100, 24 + 200);
        assert_eq!(move_everything(&mut value), [24 + first, second, 0, first, second]);
        assert_eq!(value, [part(1), part(2), part(3)]);
        assert!(Arc::ptr_eq(&shared, &value[1]) && value[0][0].as_ptr() != old);
    }

    #[test]
    fn a_step_is_limited_in_bytes_and_survives_a_changed_value() {
        let mut value = vec![vec![vec![0u8; 100 << 10]; 10]];
        let mut mover = thorough();
        mover.begin_step(usize::MAX);
        assert!(value.relocate(&mut mover).is_break());
        assert_eq!(mover.moved_large_bytes(), 300 << 10);

        value = vec![Vec::new(), vec![vec![0; 20 << 10], vec![0; 1 << 20]]];
        mover.begin_step(usize::MAX);
        assert!(value.relocate(&mut mover).is_continue());
        assert_eq!(mover.moved_large_bytes(), 320 << 10);
    }
}
