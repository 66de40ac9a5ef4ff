//! Memory in transit: client input and output, messages between executors, the stream for replicas, and snapshots.
//!
//! It never counts towards `maxmemory`, and is limited by the [`Headroom`] instead. A buffer's count is a value that
//! lives beside the buffer, so it follows the buffer to other threads and ends when the buffer is freed.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use super::margin::{self, Margin};
use super::memory::{self, good_size};
use super::resident::{self, Resident};
use super::{cgroup, swarm};

/// The fraction of the limit by which small requests may exceed the headroom. The oldest waiter may take more.
const OVERDRAFT_DIVISOR: usize = 32;
/// Credit is small if the room that is left would hold it this many times.
const SMALL_SHARE_DIVISOR: usize = 8;
/// The share of a container that one large allocation may fill.
const MAX_RESIDENT_PERCENT: usize = 95;
/// A buffer up to this size is allowed without a reading of the headroom.
pub(crate) const SMALL_BYTES: usize = 4 << 20;

/// Allocated bytes that count as in transit until this value is dropped.
///
/// Declare it after the buffers that it describes, so that they are freed first and never appear as data.
#[derive(Debug, Default)]
pub(crate) struct Transit {
    bytes: usize,
    /// The sum of the capacities in the last call to [`Transit::cover`].
    capacity: usize,
}

impl Transit {
    pub(crate) fn of(bytes: usize) -> Transit {
        let mut transit = Transit::default();
        transit.set(bytes);
        transit
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn capacity(&self) -> usize {
        self.capacity
    }

    #[inline]
    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            memory::adjust_transit(bytes as i64 - self.bytes as i64);
            self.bytes = bytes;
        }
    }

    pub(crate) fn add(&mut self, bytes: usize) {
        self.set(self.bytes + bytes);
    }

    /// Sets the count to the allocated size of buffers with these capacities in bytes.
    #[inline]
    pub(crate) fn cover<const N: usize>(&mut self, capacities: [usize; N]) {
        if capacities.iter().sum::<usize>() != self.capacity {
            // The copy keeps the array out of memory in the usual case.
            self.recount(&{ capacities });
        }
    }

    #[cold]
    fn recount(&mut self, capacities: &[usize]) {
        self.capacity = capacities.iter().sum();
        self.set(capacities.iter().filter(|bytes| **bytes > 0).map(|bytes| good_size(*bytes)).sum());
    }

    /// Adds this thread's allocations since it had `data_before` as its [`memory::thread_data_bytes`]. This is for a
    /// structure that has no single capacity.
    #[inline]
    pub(crate) fn absorb_since(&mut self, data_before: i64) {
        self.set(self.bytes.saturating_add_signed((memory::thread_data_bytes() - data_before) as isize));
    }
}

impl Drop for Transit {
    #[inline]
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Runs `build`, which must not change the data, and counts the memory of its result as in transit.
pub(crate) fn counted<T>(build: impl FnOnce() -> T) -> (T, Transit) {
    let (before, mut transit) = (memory::thread_data_bytes(), Transit::default());
    let value = build();
    transit.absorb_since(before);
    (value, transit)
}

/// Returns a vector's capacity in bytes.
#[inline]
pub(crate) fn capacity_of<T>(vector: &Vec<T>) -> usize {
    vector.capacity() * size_of::<T>()
}

struct Shared<T> {
    content: T,
    _transit: Transit,
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for Shared<T> {
    fn as_ref(&self) -> &[u8] {
        self.content.as_ref()
    }
}

/// Wraps a buffer of `capacity` bytes, which counts as in transit until the last clone of the result is dropped.
pub(crate) fn share<T: AsRef<[u8]> + Send + 'static>(capacity: usize, content: T) -> Bytes {
    let wrapper_bytes = good_size(size_of::<(usize, Shared<T>)>());
    Bytes::from_owner(Shared { content, _transit: Transit::of(good_size(capacity) + wrapper_bytes) })
}

/// Wraps a buffer together with its count, which ends when the last clone of the result is dropped.
pub(crate) fn share_counted(content: Vec<u8>, transit: Transit) -> Bytes {
    Bytes::from_owner(Shared { content, _transit: transit })
}

/// The sum of all reservations.
static RESERVED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Headroom that is set aside until this value is dropped.
#[derive(Default)]
pub(crate) struct Reservation(usize);

impl Reservation {
    pub(crate) fn merge(&mut self, mut other: Reservation) {
        self.0 += std::mem::take(&mut other.0);
    }

    /// Gives up `bytes`, or as many as there are.
    pub(crate) fn release(&mut self, bytes: usize) {
        let released = Reservation(bytes.min(self.0));
        self.0 -= released.0;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.0 > 0 {
            RESERVED_BYTES.fetch_sub(self.0, Relaxed);
        }
    }
}

/// One reading of the memory that the container or machine has beyond the data, less a margin.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Headroom {
    pub bytes: usize,
    /// The memory in transit.
    pub used_bytes: usize,
    overdraft_bytes: usize,
}

impl Headroom {
    /// Takes a reading, which costs a cache miss per busy thread.
    pub(crate) fn now() -> Headroom {
        Headroom::of(Margin::now(), memory::data_bytes(), memory::transit_bytes())
    }

    fn of(margin: Margin, data: usize, used_bytes: usize) -> Headroom {
        let bytes = margin.headroom_bytes(data).min(swarm::max_headroom_bytes());
        Headroom { bytes, used_bytes, overdraft_bytes: margin.limit / OVERDRAFT_DIVISOR }
    }

    /// Returns the bytes that are missing for `wanted_bytes` more.
    #[inline]
    pub(crate) fn shortage(self, wanted_bytes: usize) -> usize {
        (self.used_bytes + wanted_bytes).saturating_sub(self.bytes)
    }

    #[inline]
    pub(crate) fn is_exhausted(self) -> bool {
        self.used_bytes > self.bytes
    }

    /// Returns whether more than half of the headroom is in use.
    #[inline]
    pub(crate) fn is_tight(self) -> bool {
        self.used_bytes > self.half()
    }

    /// Returns whether the node can no longer wait for a replica to free memory.
    pub(crate) fn is_critical(self) -> bool {
        self.shortage(0) > self.overdraft_bytes / 2
    }

    /// Returns whether the shortage takes most of the margin, so that the kernel may soon kill the node.
    pub(crate) fn is_fatal(self) -> bool {
        self.shortage(0) > 2 * self.overdraft_bytes
    }

    /// Returns whether a value of `bytes` that has credit stays well short of a fatal shortage.
    pub(crate) fn admits_value(self, bytes: usize) -> bool {
        self.shortage(bytes) <= self.overdraft_bytes + self.overdraft_bytes / 2
    }

    pub(crate) fn with_overdraft(self) -> usize {
        self.bytes + self.overdraft_bytes
    }

    /// Returns whether the oldest waiter may take `bytes`. If they cannot fit beside anything, it tries once the headroom
    /// is no longer tight.
    pub(crate) fn admits_oldest(self, bytes: usize) -> bool {
        self.shortage(bytes + RESERVED_BYTES.load(Relaxed)) <= self.overdraft_bytes / 2
            || !self.is_tight() && (self.admits_value(bytes) || bytes > self.with_overdraft())
    }

    /// Returns whether the oldest waiter may take `bytes` because waiting frees too little: the requests of the waiters
    /// hold most of the memory in transit. If that would leave no reserve, they must hold nearly all.
    pub(crate) fn admits_beside_waiters(self, bytes: usize, waiting_bytes: usize) -> bool {
        let other_bytes = self.used_bytes.saturating_sub(waiting_bytes);
        other_bytes <= waiting_bytes && self.admits_value(bytes)
            || other_bytes <= (self.bytes + waiting_bytes) / SMALL_SHARE_DIVISOR
    }

    /// Returns whether `bytes` may be reserved now.
    pub(crate) fn grants(self, bytes: usize) -> bool {
        bytes <= self.max_credit(RESERVED_BYTES.load(Relaxed))
    }

    /// Returns the most that a large reply may take now.
    pub(crate) fn room_for_reply(self) -> usize {
        self.max_large_credit(RESERVED_BYTES.load(Relaxed))
    }

    /// Returns half of the free headroom, but nothing of the last quarter, in which the oldest waiter finishes.
    fn max_large_credit(self, reserved_bytes: usize) -> usize {
        let free = self.bytes.saturating_sub(self.used_bytes + reserved_bytes);
        (free / 2).min(free.saturating_sub(self.half() / 2))
    }

    /// Small requests may also use the last quarter and the overdraft, and so continue while a slow reader, a replica or
    /// a snapshot holds the rest.
    fn max_credit(self, reserved_bytes: usize) -> usize {
        let small = self.with_overdraft().saturating_sub(self.used_bytes + reserved_bytes) / SMALL_SHARE_DIVISOR;
        // A simulated shortage leaves the overdraft as it is.
        let small = if self.bytes == swarm::max_headroom_bytes() { 0 } else { small };
        self.max_large_credit(reserved_bytes).max(small)
    }

    pub(crate) fn reserve(self, bytes: usize) -> Option<Reservation> {
        let add = |reserved| (bytes <= self.max_credit(reserved)).then(|| reserved + bytes);
        RESERVED_BYTES.try_update(Relaxed, Relaxed, add).ok().map(|_| Reservation(bytes))
    }

    /// Reserves as much of `bytes` as is granted.
    pub(crate) fn reserve_up_to(self, bytes: usize) -> Reservation {
        self.reserve(bytes.min(self.max_credit(RESERVED_BYTES.load(Relaxed)))).unwrap_or_default()
    }

    /// Returns the part that the stream or a snapshot may keep although clients need it.
    pub(crate) fn half(self) -> usize {
        self.bytes / 2
    }
}

/// Returns whether one queue may hold `bytes`. Beyond half of the headroom, it must give way when that is exhausted.
pub(crate) fn may_queue(bytes: usize) -> bool {
    let allows = |headroom: Headroom| bytes <= headroom.half() || !headroom.is_exhausted();
    bytes <= SMALL_BYTES || allows(Headroom::now())
}

/// Returns the size of the copies that the write log and the stream make of a write of `bytes`.
#[inline]
pub(crate) fn logged_bytes(is_logged: bool, bytes: usize) -> usize {
    if is_logged { 2 * bytes } else { 0 }
}

/// The memory that a command or block is about to allocate.
#[derive(Clone, Copy)]
pub(crate) struct Work {
    pub bytes: usize,
    /// The part of `bytes` that takes headroom. The rest becomes data.
    pub transit_bytes: usize,
    /// An estimate of the many small allocations besides, for which a container must have room too.
    pub overhead_bytes: usize,
}

impl Work {
    #[inline]
    fn buffer(bytes: usize) -> Work {
        Work { bytes, transit_bytes: bytes, overhead_bytes: 0 }
    }
}

/// Returns whether a command may allocate `bytes` at once without endangering the node.
#[inline]
pub(crate) fn may_allocate(bytes: usize) -> bool {
    may_allocate_for(Work::buffer(bytes))
}

#[inline]
pub(crate) fn may_allocate_for(work: Work) -> bool {
    (work.bytes <= SMALL_BYTES || has_room_for(work)) && !swarm::refuses_memory()
}

/// Returns whether many small allocations of `bytes` fit beside the data, whatever is in transit at the moment.
pub(crate) fn fits_beside_data(bytes: usize) -> bool {
    memory::data_bytes() + margin::FIXED_BYTES / 2 + bytes <= Margin::now().limit / 100 * MAX_RESIDENT_PERCENT
}

/// Returns whether a reply may allocate `bytes`. Many replies of moderate size can exhaust the memory together, so
/// those are refused too if the kernel is about to kill the node.
pub(crate) fn may_extend_reply(bytes: usize) -> bool {
    let is_checked = bytes > SMALL_BYTES / SMALL_SHARE_DIVISOR && {
        // The headroom does not count the pages of replies that have just been freed, and all shards may grow at once.
        resident::check_for_shortage();
        bytes > SMALL_BYTES || Headroom::now().is_fatal()
    };
    (!is_checked || has_room_for(Work::buffer(bytes))) && !swarm::refuses_memory()
}

/// In a container, this goes by resident memory, because a large buffer cannot use the gaps that eviction has left.
#[cold]
fn has_room_for(Work { bytes, transit_bytes, overhead_bytes }: Work) -> bool {
    let headroom = Headroom::now();
    let Some(limit) = cgroup::memory_limit() else { return headroom.shortage(bytes) == 0 };
    // Work that credit has admitted must be able to finish. Anything larger leaves a reserve for the other shards.
    let is_admitted = headroom.admits_value(bytes) || transit_bytes <= headroom.half() && !headroom.is_fatal();
    let reserve = if is_admitted { Margin::now().measured_kernel_bytes } else { margin::FIXED_BYTES };
    let fits =
        |taken: usize| taken + reserve.max(overhead_bytes) + bytes <= limit as usize / 100 * MAX_RESIDENT_PERCENT;
    let fits_resident = || fits(Resident::now().map_or(0, |now| now.anonymous_bytes));
    let fits_after_release = || {
        memory::release();
        fits_resident()
    };
    fits(memory::used_bytes()) && (fits_resident() || fits_after_release())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_covered_buffer_is_not_data() {
        let before = (memory::thread_data_bytes(), memory::thread_transit_bytes());
        let (buffer, mut transit) = (std::hint::black_box(vec![0u32; 25_000]), Transit::default());
        transit.cover([capacity_of(&buffer), 0]);
        let absorbed = std::hint::black_box(vec![0u8; 3000]);
        transit.absorb_since(before.0);
        let shared = share(5000, vec![0; 5000]).slice(1..);
        assert_eq!(memory::thread_data_bytes(), before.0);
        assert!(memory::thread_transit_bytes() >= before.1 + 108_000);
        drop((buffer, absorbed, shared, transit));
        assert_eq!((memory::thread_data_bytes(), memory::thread_transit_bytes()), before);
    }

    #[test]
    fn the_headroom_shrinks_with_the_data_down_to_its_floor() {
        let at = |data: usize, transit: usize| Headroom::of(Margin::of(512 << 20, 0), data << 20, transit << 20);
        assert_eq!([0, 384, 600].map(|data| at(data, 0).bytes >> 20), [424, 40, 32]);
        let states = [40, 41, 49].map(|transit| (at(384, transit).is_exhausted(), at(384, transit).is_critical()));
        assert_eq!(states, [(false, false), (true, false), (true, true)]);
    }

    #[test]
    fn small_requests_get_credit_when_large_ones_have_taken_theirs() {
        let at = |transit: usize| Headroom::of(Margin::of(512 << 20, 0), 384 << 20, transit << 20);
        assert_eq!([0, 30, 40, 52, 56].map(|transit| at(transit).max_credit(0) >> 10), [20480, 3328, 2048, 512, 0]);
        assert_eq!(at(10).max_credit(20 << 20), at(30).max_credit(0));
    }
}
