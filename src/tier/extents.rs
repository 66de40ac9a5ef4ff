//! The table of extents: which are free, how much of each is in use, and their buffers until they are written.

use std::sync::atomic::Ordering::{AcqRel, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crossbeam_queue::ArrayQueue;

use super::file::PAGE_BYTES;
use crate::base::swarm::threshold;
use crate::base::transit::Transit;

pub const EXTENT_BYTES: usize = 512 << 10;
/// A stub has 32 bits for the number of its extent.
const MAX_EXTENTS: usize = u32::MAX as usize;
/// The fraction of the extents that only reclaiming may take, and their least number.
const RESERVE_DIVISOR: usize = 32;
const MIN_RESERVE: usize = 4;
/// Space is reclaimed while fewer than this many reserves are free.
const SCARCE_RESERVES: usize = 3;
/// A pass over all keys is worthwhile once this fraction of the extents has become sparse.
const PASS_DIVISOR: usize = 128;

pub(super) fn extent_bytes() -> usize {
    threshold!(EXTENT_BYTES).next_multiple_of(PAGE_BYTES)
}

pub(super) fn position_of(extent: u32) -> u64 {
    u64::from(extent) * extent_bytes() as u64
}

pub(super) struct Buffer {
    pub bytes: Vec<u8>,
    _transit: Transit,
}

#[derive(Default)]
pub(super) struct Extent {
    /// A reference count: the length of each stub, and a whole extent until it is written.
    weight: AtomicUsize,
    /// Counts the uses of this place.
    pub serial: AtomicU64,
    /// Whether less than half is in use. Moving those records writes less than it frees.
    pub is_sparse: AtomicBool,
    /// Whether its records are being moved.
    is_draining: AtomicBool,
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
}

pub(crate) struct Extents {
    all: Box<[Extent]>,
    free: ArrayQueue<u32>,
    /// How often an extent has become sparse.
    sparse_count: AtomicUsize,
    /// The number of draining extents, and how often that has changed.
    draining: AtomicUsize,
    drain_epoch: AtomicUsize,
    /// The number of extents with a loss.
    losses: AtomicUsize,
}

impl Extents {
    pub(super) fn new(size_bytes: u64) -> Extents {
        let count = threshold!(MAX_EXTENTS).min(size_bytes as usize / extent_bytes()) as u32;
        let free = ArrayQueue::new(count as usize);
        (0..count).for_each(|number| _ = free.push(number));
        Extents {
            all: (0..count).map(|_| Extent::default()).collect(),
            free,
            sparse_count: 0.into(),
            draining: 0.into(),
            drain_epoch: 0.into(),
            losses: 0.into(),
        }
    }

    pub(super) fn get(&self, number: u32) -> &Extent {
        &self.all[number as usize]
    }

    /// Takes a free extent, and gives it an empty buffer until [`Extents::on_written`].
    pub(super) fn take(&self) -> Option<u32> {
        let number = self.free.pop()?;
        let (extent, bytes) = (self.get(number), extent_bytes());
        extent.weight.store(bytes, Relaxed);
        extent.serial.fetch_add(1, Relaxed);
        extent.is_sparse.store(false, Relaxed);
        extent.is_damaged.store(false, Relaxed);
        *extent.buffer() = Some(Box::new(Buffer { bytes: Vec::with_capacity(bytes), _transit: Transit::of(bytes) }));
        Some(number)
    }

    pub(super) fn on_written(&self, number: u32) {
        *self.get(number).buffer() = None;
        self.release(number, extent_bytes());
    }

    pub(super) fn retain(&self, number: u32, weight: usize) {
        self.get(number).weight.fetch_add(weight, Relaxed);
    }

    pub(super) fn release(&self, number: u32, weight: usize) {
        let extent = self.get(number);
        // This comes first, because the extent may be reused as soon as the reference is gone.
        if extent.weight.load(Relaxed) - weight < extent_bytes() / 2 && !extent.is_sparse.swap(true, Relaxed) {
            self.sparse_count.fetch_add(1, Relaxed);
        }
        if extent.weight.fetch_sub(weight, AcqRel) == weight {
            let was_draining = extent.is_draining.swap(false, Relaxed);
            self.set_loss(extent, false);
            _ = self.free.push(number);
            if was_draining {
                self.draining.fetch_sub(1, Relaxed);
                self.drain_epoch.fetch_add(1, Relaxed);
            }
        }
    }

    /// Returns whether the records of a sparse extent may move. Only as many extents drain as the reserve can take, or
    /// it could run out before any is empty.
    pub(super) fn try_drain(&self, number: u32) -> bool {
        let is_draining = &self.get(number).is_draining;
        if self.draining.load(Relaxed) < self.reserve().min(self.free.len()) && !is_draining.swap(true, Relaxed) {
            self.draining.fetch_add(1, Relaxed);
            self.drain_epoch.fetch_add(1, Relaxed);
        }
        is_draining.load(Relaxed)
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

    pub(crate) fn drain_epoch(&self) -> usize {
        self.drain_epoch.load(Relaxed)
    }

    fn reserve(&self) -> usize {
        MIN_RESERVE.max(self.all.len() / RESERVE_DIVISOR)
    }

    /// Returns whether further values may be spilled.
    pub(crate) fn has_room(&self) -> bool {
        self.free.len() > self.reserve()
    }

    pub(crate) fn is_scarce(&self) -> bool {
        self.free.len() < SCARCE_RESERVES * self.reserve()
    }

    /// Returns whether reclaiming has fallen behind.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.free.len() < (SCARCE_RESERVES - 1) * self.reserve()
    }

    /// Returns a number that grows whenever enough space is wasted for another pass of reclaiming.
    pub(crate) fn waste_epoch(&self) -> usize {
        self.sparse_count.load(Relaxed) / self.all.len().div_ceil(PASS_DIVISOR)
    }

    pub(super) fn size_bytes(&self) -> u64 {
        (self.all.len() * extent_bytes()) as u64
    }

    pub(super) fn used_bytes(&self) -> u64 {
        ((self.all.len() - self.free.len()) * extent_bytes()) as u64
    }
}
