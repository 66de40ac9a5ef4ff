//! Stands in for `src/base/sync.rs`: loom's primitives, with orderings that can be weakened by call site.

use std::cell::RefCell;
use std::marker::PhantomData;
use std::rc::Rc;
use std::sync::atomic::Ordering::{self, AcqRel, Acquire, Relaxed, Release, SeqCst};

use loom::sync::atomic;
pub(crate) use loom::sync::{Mutex, MutexGuard};
pub(crate) use loom::thread::yield_now;

pub(crate) use super::containers::{Consumer, OnceLock, Producer, PushError, RingBuffer, SegQueue};
use crate::weakening::effective;

/// Makes loom try the operations that pass this point in each order, without synchronising them.
///
/// By itself, loom does not switch threads at a fence. It also compares a store only with the latest access, so a
/// thread that loads before it stores hides its race with another thread's load.
#[derive(Debug, Default)]
struct SwitchPoint(atomic::AtomicBool);

impl SwitchPoint {
    fn pass(&self) {
        self.0.store(false, Relaxed);
    }
}

thread_local! {
    /// All threads of a model share this, because loom runs them on the test's thread.
    static FENCES: RefCell<Option<Rc<SwitchPoint>>> = const { RefCell::new(None) };
}

pub(crate) fn begin_execution() {
    FENCES.set(Some(Default::default()));
}

#[track_caller]
pub(crate) fn fence(order: Ordering) {
    let order = effective(order, AcqRel);
    if order == SeqCst {
        FENCES.with_borrow(Clone::clone).expect("an execution has begun").pass();
    }
    if order != Relaxed {
        atomic::fence(order);
    }
}

pub(crate) type AtomicBool = Atomic<bool>;
pub(crate) type AtomicI32 = Atomic<i32>;
pub(crate) type AtomicU8 = Atomic<u8>;
pub(crate) type AtomicU64 = Atomic<u64>;
pub(crate) type AtomicUsize = Atomic<usize>;

pub(crate) trait Word: Default {
    fn pack(self) -> u64;
    fn unpack(word: u64) -> Self;
}

macro_rules! words {
    ($word:ident: $($type:ty = $unpacked:expr),*) => {$(
        impl Word for $type {
            fn pack(self) -> u64 {
                self as u64
            }

            fn unpack($word: u64) -> $type {
                $unpacked
            }
        }
    )*};
}

words!(word: bool = word != 0, i32 = word as i32, u8 = word as u8, u64 = word, usize = word as usize);

#[derive(Debug)]
pub(crate) struct Atomic<T> {
    word: atomic::AtomicU64,
    switch: SwitchPoint,
    value: PhantomData<T>,
}

impl<T: Word> Default for Atomic<T> {
    fn default() -> Atomic<T> {
        Atomic::new(T::default())
    }
}

impl<T: Word> Atomic<T> {
    pub(crate) fn new(value: T) -> Atomic<T> {
        let word = atomic::AtomicU64::new(0);
        // Loom would let a `SeqCst` load return the constructor's value even after a `SeqCst` store.
        word.store(value.pack(), SeqCst);
        Atomic { word, switch: SwitchPoint::default(), value: PhantomData }
    }

    fn access(&self) -> &atomic::AtomicU64 {
        self.switch.pass();
        &self.word
    }

    #[track_caller]
    pub(crate) fn load(&self, order: Ordering) -> T {
        T::unpack(self.access().load(effective(order, Acquire)))
    }

    #[track_caller]
    pub(crate) fn store(&self, value: T, order: Ordering) {
        self.access().store(value.pack(), effective(order, Release));
    }

    #[track_caller]
    pub(crate) fn swap(&self, value: T, order: Ordering) -> T {
        T::unpack(self.access().swap(value.pack(), effective(order, AcqRel)))
    }

    #[track_caller]
    pub(crate) fn fetch_add(&self, value: T, order: Ordering) -> T {
        T::unpack(self.access().fetch_add(value.pack(), effective(order, AcqRel)))
    }

    #[track_caller]
    pub(crate) fn fetch_sub(&self, value: T, order: Ordering) -> T {
        T::unpack(self.access().fetch_sub(value.pack(), effective(order, AcqRel)))
    }
}

impl AtomicU64 {
    #[track_caller]
    pub(crate) fn fetch_or(&self, bits: u64, order: Ordering) -> u64 {
        self.access().fetch_or(bits, effective(order, AcqRel))
    }

    #[track_caller]
    pub(crate) fn compare_exchange(&self, old: u64, new: u64, set: Ordering, fetch: Ordering) -> Result<u64, u64> {
        self.access().compare_exchange(old, new, effective(set, AcqRel), fetch)
    }

    #[track_caller]
    pub(crate) fn try_update(
        &self,
        set: Ordering,
        fetch: Ordering,
        update: impl Fn(u64) -> Option<u64>,
    ) -> Result<u64, u64> {
        self.access().try_update(effective(set, AcqRel), fetch, |word| update(word).inspect(|_| self.switch.pass()))
    }
}
