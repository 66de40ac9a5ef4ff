//! Lazy free: large objects are freed incrementally, so dropping an entry never waits for its elements.
//!
//! The object of every dropped entry (deleted, overwritten, expired, evicted or flushed) passes through here. A small
//! one is freed immediately. A large one is queued for [`free_some`] if the thread has called [`enable`], and otherwise
//! freed immediately too.
//!
//! Queues are thread-local. Only the total of queued bytes is shared.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicUsize, Ordering};

use super::Object;
use super::list::TrimmedNodes;
use crate::base::memory;
use crate::base::swarm::threshold;

/// An item in the lazy-free queue.
enum Pending {
    Object(Object),
    /// Nodes trimmed from a list that is still in use.
    Trimmed(TrimmedNodes),
}

impl Pending {
    fn heap_bytes(&self) -> usize {
        match self {
            Pending::Object(object) => object.heap_bytes(),
            Pending::Trimmed(nodes) => nodes.heap_bytes(),
        }
    }

    fn drop_some(&mut self, budget: usize) -> bool {
        match self {
            Pending::Object(object) => object.drop_some(budget),
            Pending::Trimmed(nodes) => nodes.drop_some(budget),
        }
    }
}

/// Maximum elements of an object that is freed immediately, which takes a few microseconds.
const MAX_IMMEDIATE_ELEMENTS: usize = 256;
/// Maximum heap size of an object that is freed immediately. An object with few entries can still own many allocations.
const MAX_IMMEDIATE_BYTES: usize = 64 << 10;

/// The bytes that a thread's queue may hold before [`keep_pace_with`] frees any.
const MAX_BACKLOG_BYTES: usize = 4 << 20;

/// Bytes queued on all threads.
static ALL_BYTES: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static IS_ENABLED: Cell<bool> = const { Cell::new(false) };
    /// Queued items, each with the bytes that it has yet to free (at least 1).
    static QUEUE: RefCell<Vec<(Pending, usize)>> = const { RefCell::new(Vec::new()) };
    static BYTES: Cell<usize> = const { Cell::new(0) };
}

/// Enables lazy freeing on this thread, which must then call [`free_some`] whenever [`is_empty`] is false.
pub(crate) fn enable() {
    IS_ENABLED.set(true);
}

/// Frees an unreachable object, immediately if it is small and otherwise incrementally.
pub(crate) fn free_later(object: Box<Object>) {
    let is_small = object.len() <= threshold!(MAX_IMMEDIATE_ELEMENTS) && object.heap_bytes() <= MAX_IMMEDIATE_BYTES;
    if is_small || !is_enabled() {
        return drop(object);
    }
    enqueue(Pending::Object(*object));
}

/// Frees a clone, which may or may not still share its nodes. Its size does not count as about to be freed.
pub(crate) fn free_clone_later(object: Box<Object>) {
    if object.len() > threshold!(MAX_IMMEDIATE_ELEMENTS) && is_enabled() {
        enqueue_as(1, Pending::Object(*object));
    }
}

/// Frees nodes trimmed from a list, incrementally if there are many.
pub(crate) fn free_trimmed_later(nodes: TrimmedNodes) {
    if nodes.len() > threshold!(MAX_IMMEDIATE_ELEMENTS) as u64 && is_enabled() {
        enqueue(Pending::Trimmed(nodes));
    }
}

fn is_enabled() -> bool {
    // Thread-locals may already be destroyed while the thread exits.
    IS_ENABLED.try_with(Cell::get).unwrap_or(false)
}

fn enqueue(pending: Pending) {
    enqueue_as(pending.heap_bytes().max(1), pending);
}

fn enqueue_as(bytes: usize, pending: Pending) {
    set_bytes(BYTES.get() + bytes);
    QUEUE.with_borrow_mut(|queue| queue.push((pending, bytes)));
}

fn set_bytes(bytes: usize) {
    // If the byte count decreases, the difference wraps around. `fetch_add` wraps too, so the total stays correct.
    ALL_BYTES.fetch_add(bytes.wrapping_sub(BYTES.replace(bytes)), Ordering::Relaxed);
}

/// Returns whether this thread's queue is empty.
#[inline]
pub(crate) fn is_empty() -> bool {
    BYTES.get() == 0
}

/// Returns the number of objects in this thread's queue.
pub(crate) fn len() -> usize {
    QUEUE.with_borrow(Vec::len)
}

/// Returns the approximate number of bytes waiting to be freed on all threads. These bytes still count as used memory,
/// but no keys need to be evicted for them.
#[inline]
pub(crate) fn all_bytes() -> usize {
    ALL_BYTES.load(Ordering::Relaxed)
}

/// Frees about as many queued bytes as a command is going to allocate. The background task cannot run within a MULTI
/// block or script, so one that replaces a large value again and again would keep all the old ones.
pub(crate) fn keep_pace_with(bytes: usize) {
    let goal = BYTES.get().saturating_sub(bytes).max(MAX_BACKLOG_BYTES);
    while BYTES.get() > goal && free_some(threshold!(MAX_IMMEDIATE_ELEMENTS)) {}
}

/// Frees about `budget` elements. Returns whether more remain.
pub(crate) fn free_some(budget: usize) -> bool {
    let Some((mut pending, bytes)) = QUEUE.with_borrow_mut(Vec::pop) else { return false };
    // Update the item's remaining size by measuring what this step frees. Recomputing the size from the object could
    // take longer than the step itself.
    let before = memory::thread_bytes();
    let left = if pending.drop_some(budget) {
        let freed = usize::try_from(before - memory::thread_bytes()).unwrap_or(0);
        let left = bytes.saturating_sub(freed).max(1);
        QUEUE.with_borrow_mut(|queue| queue.push((pending, left)));
        left
    } else {
        0
    };
    set_bytes(BYTES.get() - bytes + left);
    !is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Collection;
    use crate::types::stream::{Id, Stream};

    /// One lazy-free step must not traverse the parts of the object that it does not free, or this test would take
    /// minutes.
    #[test]
    fn step_time_is_proportional_to_the_memory_freed() {
        const CONSUMERS: usize = 300_000;
        enable();
        let mut stream = Stream::new();
        assert!(stream.create_group(b"group", Id::MIN, None));
        let group = stream.group_mut(b"group").expect("it was created");
        for n in (0..CONSUMERS).rev() {
            assert!(group.create_consumer(format!("consumer:{n:06}").as_bytes(), 0).is_some());
        }
        free_later(Box::new(stream.into_object()));
        let (mut steps, waiting) = (1, BYTES.get());
        assert!(waiting > CONSUMERS * 50 && all_bytes() >= waiting);
        let mut left = waiting;
        while free_some(10) {
            steps += 1;
            assert!(BYTES.get() <= left, "{} after {left}", BYTES.get());
            left = BYTES.get();
        }
        assert!(steps >= CONSUMERS / 10, "{steps} steps");
        assert!(is_empty() && len() == 0 && left < waiting / 10, "{left} of {waiting} came in the last step");
    }
}
