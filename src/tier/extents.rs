//! The table of extents: which are free, how much of each is in use, and their buffers until they are written.

use std::sync::atomic::Ordering::{AcqRel, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crossbeam_queue::ArrayQueue;

use super::file::PAGE_BYTES;
use crate::base::margin::Margin;
use crate::base::swarm::threshold;
use crate::base::transit::Transit;

pub const EXTENT_BYTES: usize = 512 << 10;
/// A small file has smaller extents, down to this size, so that it has this many.
const MIN_EXTENT_BYTES: usize = 64 << 10;
const WANTED_EXTENTS: usize = 512;
/// Each reader of a cold value holds a copy. So a value above the second size takes at most this fraction of the container.
const CONTAINER_DIVISOR: usize = 256;
const ALWAYS_COLD_BYTES: usize = 1 << 20;
/// A stub has 32 bits for the number of its extent.
const MAX_EXTENTS: usize = u32::MAX as usize;
/// One round of reclaiming fills at most this fraction of the extents.
const ROUND_DIVISOR: usize = 64;
/// Space is reclaimed while less than this many rounds' extents are free beyond the reserve.
const SCARCE_ROUNDS: usize = 2;
/// The reserve is at most this fraction of the extents, however many shards there are.
const MAX_RESERVE_DIVISOR: usize = 4;
/// A cache keeps its live bytes at this share of the file. The cost of reclaiming rises steeply above it.
pub const LIVE_PERCENT: usize = 75;
/// The share of the extents beside the reserve and the open ones. It is the lower limit for many shards on a small file.
const USABLE_LIVE_PERCENT: usize = 82;

pub(super) struct Buffer {
    pub bytes: Vec<u8>,
    _transit: Transit,
}

#[derive(Default)]
pub(super) struct Extent {
    /// A reference count: the size of the record of each stub, and a whole extent until it is written.
    weight: AtomicUsize,
    /// Counts the uses of this place.
    pub serial: AtomicU64,
    /// Whether its records are to be moved.
    pub is_draining: AtomicBool,
    /// Whether a record could not be read.
    pub is_damaged: AtomicBool,
    /// Whether a key still refers to such a record.
    has_loss: AtomicBool,
    buffer: Mutex<Option<Box<Buffer>>>,
}

impl Extent {
    pub(super) fn buffer(&self) -> MutexGuard<'_, Option<Box<Buffer>>> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn weight(&self) -> usize {
        self.weight.load(Relaxed)
    }
}

pub(crate) struct Extents {
    all: Box<[Extent]>,
    extent_bytes: usize,
    max_fetched_bytes: usize,
    free: ArrayQueue<u32>,
    /// The number of extents that packers are filling.
    open: AtomicUsize,
    /// The number of extents with a loss.
    losses: AtomicUsize,
}

impl Extents {
    pub(super) fn new(size_bytes: u64) -> Extents {
        let fitting_bytes = (size_bytes as usize / WANTED_EXTENTS).max(MIN_EXTENT_BYTES);
        let extent_bytes = threshold!(EXTENT_BYTES).next_multiple_of(PAGE_BYTES).min(1 << fitting_bytes.ilog2());
        let count = threshold!(MAX_EXTENTS).min(size_bytes as usize / extent_bytes) as u32;
        let free = ArrayQueue::new(count as usize);
        (0..count).for_each(|number| _ = free.push(number));
        let all = (0..count).map(|_| Extent::default()).collect();
        let max_fetched_bytes =
            (Margin::now().limit / CONTAINER_DIVISOR).clamp(ALWAYS_COLD_BYTES, super::MAX_VALUE_BYTES);
        Extents { all, extent_bytes, max_fetched_bytes, free, open: 0.into(), losses: 0.into() }
    }

    pub(super) fn extent_bytes(&self) -> usize {
        self.extent_bytes
    }

    pub(super) fn position_of(&self, number: u32) -> u64 {
        u64::from(number) * self.extent_bytes as u64
    }

    pub(super) fn all(&self) -> &[Extent] {
        &self.all
    }

    pub(super) fn get(&self, number: u32) -> &Extent {
        &self.all[number as usize]
    }

    /// Takes a free extent, and gives it an empty buffer until [`Extents::on_written`].
    pub(super) fn take(&self) -> Option<u32> {
        let number = self.free.pop()?;
        let (extent, bytes) = (self.get(number), self.extent_bytes);
        extent.weight.store(bytes, Relaxed);
        extent.serial.fetch_add(1, Relaxed);
        extent.is_draining.store(false, Relaxed);
        extent.is_damaged.store(false, Relaxed);
        *extent.buffer() = Some(Box::new(Buffer { bytes: Vec::with_capacity(bytes), _transit: Transit::of(bytes) }));
        self.open.fetch_add(1, Relaxed);
        Some(number)
    }

    pub(super) fn on_filled(&self) {
        self.open.fetch_sub(1, Relaxed);
    }

    pub(super) fn on_written(&self, number: u32) {
        *self.get(number).buffer() = None;
        self.release(number, self.extent_bytes);
    }

    pub(super) fn retain(&self, number: u32, weight: usize) {
        self.get(number).weight.fetch_add(weight, Relaxed);
    }

    pub(super) fn release(&self, number: u32, weight: usize) {
        let extent = self.get(number);
        if extent.weight.fetch_sub(weight, AcqRel) == weight {
            self.set_loss(extent, false);
            _ = self.free.push(number);
        }
    }

    pub(super) fn set_loss(&self, extent: &Extent, has_loss: bool) {
        if extent.has_loss.swap(has_loss, Relaxed) != has_loss {
            if has_loss && !self.has_losses() {
                tracing::warn!(
                    "Some keys cannot be read from the tier, and answer IOERR. Check the disk of 'tier-dir'."
                );
            }
            _ = if has_loss { self.losses.fetch_add(1, Relaxed) } else { self.losses.fetch_sub(1, Relaxed) };
        }
    }

    pub(super) fn has_losses(&self) -> bool {
        self.losses.load(Relaxed) > 0
    }

    /// Call this when all keys are replaced, because the old ones are freed later.
    pub(crate) fn forget_losses(&self) {
        self.all.iter().take_while(|_| self.has_losses()).for_each(|extent| self.set_loss(extent, false));
    }

    fn round_extents(&self) -> usize {
        self.all.len().div_ceil(ROUND_DIVISOR)
    }

    /// Returns the size of the free extents that a round of reclaiming may fill.
    pub(super) fn round_bytes(&self) -> usize {
        self.round_extents().min(self.free.len()) * self.extent_bytes
    }

    /// Returns the number of extents that only reclaiming may take. Each packer may need one for its first record.
    fn reserve(&self) -> usize {
        (self.round_extents() + self.open.load(Relaxed)).min(self.all.len() / MAX_RESERVE_DIVISOR)
    }

    /// Returns the size of the longest value. It is no more than a round fills, because spilling needs that much room.
    pub(super) fn max_value_bytes(&self) -> usize {
        self.max_fetched_bytes.min(self.round_extents() * self.extent_bytes)
    }

    /// Returns whether a value of any length may be spilled.
    pub(crate) fn has_room(&self) -> bool {
        self.free.len() > self.reserve() + self.max_value_bytes() / self.extent_bytes
    }

    pub(crate) fn is_scarce(&self) -> bool {
        self.free.len() <= self.reserve() + SCARCE_ROUNDS * self.round_extents()
    }

    /// Returns the live bytes above which a cache evicts.
    pub(crate) fn capacity_bytes(&self) -> usize {
        let usable = self.all.len().saturating_sub(self.reserve() + self.open.load(Relaxed));
        (self.all.len() * LIVE_PERCENT).min(usable * USABLE_LIVE_PERCENT) * self.extent_bytes / 100
    }

    pub(super) fn size_bytes(&self) -> u64 {
        (self.all.len() * self.extent_bytes) as u64
    }

    pub(super) fn used_bytes(&self) -> u64 {
        ((self.all.len() - self.free.len()) * self.extent_bytes) as u64
    }
}
