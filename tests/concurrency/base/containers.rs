//! Stand-ins for the concurrent containers of other crates, with the orderings that `main.rs` lists.
//!
//! The values are in plain cells, which loom does not see, so only the atomics synchronise. Loom switches threads only
//! before an atomic operation, so the cell access after one belongs to the same step.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::Ordering::{Acquire, Release, SeqCst};

use super::sync::{AtomicBool, AtomicUsize};

/// Supports one initialising thread.
#[derive(Debug, Default)]
pub(crate) struct OnceLock<T> {
    is_set: AtomicBool,
    value: OnceCell<T>,
}

impl<T> OnceLock<T> {
    pub(crate) fn get(&self) -> Option<&T> {
        if self.is_set.load(Acquire) { self.value.get() } else { None }
    }

    pub(crate) fn get_or_init(&self, init: impl FnOnce() -> T) -> &T {
        self.value.get_or_init(|| {
            let value = init();
            self.is_set.store(true, Release);
            value
        })
    }
}

/// Supports one consumer.
pub(crate) struct SegQueue<T> {
    pushed: AtomicUsize,
    popped: Cell<usize>,
    values: RefCell<VecDeque<T>>,
}

impl<T> Default for SegQueue<T> {
    fn default() -> Self {
        SegQueue { pushed: Default::default(), popped: Default::default(), values: Default::default() }
    }
}

impl<T> SegQueue<T> {
    pub(crate) fn push(&self, value: T) {
        self.pushed.fetch_add(1, SeqCst);
        self.values.borrow_mut().push_back(value);
    }

    fn is_empty(&self) -> bool {
        self.pushed.load(SeqCst) == self.popped.get()
    }

    pub(crate) fn pop(&self) -> Option<T> {
        if self.is_empty() {
            return None;
        }
        self.popped.set(self.popped.get() + 1);
        self.values.borrow_mut().pop_front()
    }
}

pub(crate) struct RingBuffer<T> {
    capacity: usize,
    head: AtomicUsize,
    tail: AtomicUsize,
    is_abandoned: AtomicBool,
    values: RefCell<VecDeque<T>>,
}

impl<T> RingBuffer<T> {
    #[expect(clippy::new_ret_no_self, reason = "the signature is rtrb's")]
    pub(crate) fn new(capacity: usize) -> (Producer<T>, Consumer<T>) {
        let (head, tail, is_abandoned, values) = Default::default();
        let ring = Rc::new(RingBuffer { capacity, head, tail, is_abandoned, values });
        (End { ring: ring.clone(), position: 0 }, End { ring, position: 0 })
    }

    pub(crate) fn capacity(&self) -> usize {
        self.capacity
    }
}

pub(crate) enum PushError<T> {
    Full(T),
}

pub(crate) type Producer<T> = End<T, true>;
pub(crate) type Consumer<T> = End<T, false>;

pub(crate) struct End<T, const PRODUCES: bool> {
    ring: Rc<RingBuffer<T>>,
    position: usize,
}

impl<T, const PRODUCES: bool> End<T, PRODUCES> {
    pub(crate) fn buffer(&self) -> &RingBuffer<T> {
        &self.ring
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.ring.is_abandoned.load(Acquire)
    }
}

impl<T, const PRODUCES: bool> Drop for End<T, PRODUCES> {
    fn drop(&mut self) {
        self.ring.is_abandoned.store(true, Release);
    }
}

impl<T> Producer<T> {
    pub(crate) fn slots(&self) -> usize {
        self.ring.capacity + self.ring.head.load(Acquire) - self.position
    }

    pub(crate) fn push(&mut self, value: T) -> Result<(), PushError<T>> {
        // rtrb does not read the head during the first lap.
        if self.position >= self.ring.capacity && self.slots() == 0 {
            return Err(PushError::Full(value));
        }
        self.position += 1;
        self.ring.tail.store(self.position, Release);
        self.ring.values.borrow_mut().push_back(value);
        Ok(())
    }
}

impl<T> Consumer<T> {
    pub(crate) fn slots(&self) -> usize {
        self.ring.tail.load(Acquire) - self.position
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots() == 0
    }

    pub(crate) fn pop(&mut self) -> Result<T, ()> {
        if self.is_empty() {
            return Err(());
        }
        self.position += 1;
        self.ring.head.store(self.position, Release);
        self.ring.values.borrow_mut().pop_front().ok_or(())
    }
}
