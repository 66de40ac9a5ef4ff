//! The primitives of the lock-free protocols that `tests/concurrency` checks.
//!
//! That suite compiles each file that imports this module a second time, with loom's primitives in place of these. Such
//! a file has no unit tests of its own, and anything else that it imports from this crate needs a stand-in there.

pub(crate) use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU8, AtomicU64, AtomicUsize, fence};
pub(crate) use std::sync::{Mutex, MutexGuard, OnceLock};
pub(crate) use std::thread::yield_now;

pub(crate) use rtrb::{Consumer, Producer, PushError, RingBuffer};
