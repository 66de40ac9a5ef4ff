//! Records, each a value followed by its checksum, and the stubs that refer to them.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use super::extents::{Extent, extent_bytes, position_of};
use super::opened;
use crate::base::checksum::StreamDigest;
use crate::base::clock;
use crate::base::swarm::{rare_path, threshold};

/// A shorter value would save too little beside its key and stub.
pub const MIN_COLD_BYTES: usize = 512;
/// A value takes at most this fraction of an extent, so that a full extent is never sparse.
pub const MAX_VALUE_DIVISOR: usize = 4;
const CHECKSUM_BYTES: usize = size_of::<u64>();

/// The error reply for an [`Unreadable`] value.
pub(crate) const UNREADABLE: &str = "IOERR The value cannot be read from the SSD tier";

#[inline]
pub(crate) fn accepts_length(len: usize) -> bool {
    (threshold!(MIN_COLD_BYTES)..=max_value_bytes()).contains(&len)
}

pub(crate) fn max_value_bytes() -> usize {
    extent_bytes() / MAX_VALUE_DIVISOR
}

/// Error: two reads of a record have failed or returned damaged bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unreadable;

/// A counted reference to a record. It needs no alignment, so an entry stores it without padding.
#[derive(Debug, PartialEq, Eq)]
#[repr(C, packed)]
pub struct Stub {
    extent: u32,
    offset: u32,
    /// The length of the value, and its label in the lowest byte.
    len_and_label: u32,
}

impl Stub {
    fn new(extent: u32, offset: u32, len: usize, label: u8) -> Stub {
        opened().extents.retain(extent, len);
        Stub { extent, offset, len_and_label: (len as u32) << u8::BITS | u32::from(label) }
    }

    /// Returns the length of the value.
    pub(crate) fn len(&self) -> usize {
        (self.len_and_label >> u8::BITS) as usize
    }

    /// Returns the byte that was passed to [`Packer::pack`].
    pub(crate) fn label(&self) -> u8 {
        self.len_and_label as u8
    }

    pub(crate) fn is_in_sparse_extent(&self) -> bool {
        self.extent().is_sparse.load(Relaxed)
    }

    pub(crate) fn try_drain_extent(&self) -> bool {
        opened().extents.try_drain(self.extent)
    }

    pub(crate) fn is_in_damaged_extent(&self) -> bool {
        self.extent().is_damaged.load(Relaxed)
    }

    /// Reads the value, and blocks the thread meanwhile.
    #[cold]
    pub(crate) fn read(&self) -> Result<Vec<u8>, Unreadable> {
        if let Some(value) = self.with_unwritten(<[u8]>::to_vec) {
            return Ok(value);
        }
        rare_path!("a shard waits for the tier");
        let tier = opened();
        tier.stats.blocking_reads.fetch_add(1, Relaxed);
        for is_retry in [false, true] {
            let began_us = clock::steady_us();
            std::thread::sleep(tier.faults.delay());
            let mut record = tier.faults.spoil(tier.file.read(&self.range()).unwrap_or_default(), is_retry);
            let is_sound = self.value_in(&record).is_some();
            tier.stats.count_read(record.len(), began_us, is_sound);
            if is_sound {
                record.truncate(self.len());
                return Ok(record);
            }
        }
        Err(self.report_damage())
    }

    /// Records that the node keeps the key of this unreadable value.
    pub(crate) fn report_loss(&self) {
        opened().extents.set_loss(self.extent(), true);
    }

    pub(super) fn report_damage(&self) -> Unreadable {
        self.extent().is_damaged.store(true, Relaxed);
        opened().stats.unreadable.fetch_add(1, Relaxed);
        Unreadable
    }

    /// Returns the record's place in the file.
    pub(super) fn range(&self) -> Range<u64> {
        let start = position_of(self.extent) + u64::from(self.offset);
        start..start + (self.len() + CHECKSUM_BYTES) as u64
    }

    /// Calls `read` with the value if the file does not have it yet.
    pub(super) fn with_unwritten<R>(&self, read: impl FnOnce(&[u8]) -> R) -> Option<R> {
        self.extent().buffer().as_ref().map(|buffer| read(&buffer.bytes[self.offset as usize..][..self.len()]))
    }

    /// Returns the value if `bytes` begin with this record.
    pub(super) fn value_in<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let (value, rest) = bytes.split_at_checked(self.len())?;
        rest.starts_with(&self.checksum(value)).then_some(value)
    }

    fn checksum(&self, value: &[u8]) -> [u8; CHECKSUM_BYTES] {
        let mut digest = StreamDigest::default();
        digest.write([self.extent().serial.load(Relaxed), self.range().start].map(u64::to_le_bytes).as_flattened());
        digest.write(value);
        digest.sum64().to_le_bytes()
    }

    fn extent(&self) -> &'static Extent {
        opened().extents.get(self.extent)
    }
}

impl Clone for Stub {
    fn clone(&self) -> Stub {
        Stub::new(self.extent, self.offset, self.len(), self.label())
    }
}

impl Drop for Stub {
    #[inline(never)]
    fn drop(&mut self) {
        opened().extents.release(self.extent, self.len());
    }
}

/// Fills one extent at a time.
#[derive(Debug, Default)]
pub(crate) struct Packer {
    /// The extent's number, and its bytes so far.
    open: Option<(u32, usize)>,
}

impl Packer {
    /// Adds a value whose length is [accepted](accepts_length). Returns `None` if no extent is free.
    pub(crate) fn pack(&mut self, value: &[u8], label: u8) -> Option<Stub> {
        let tier = opened();
        if let Some((full, _)) = self.open.take_if(|(_, len)| *len + value.len() + CHECKSUM_BYTES > extent_bytes()) {
            tier.queue.write(full);
        }
        let (extent, offset) = self.open.or_else(|| Some((tier.extents.take()?, 0)))?;
        let stub = Stub::new(extent, offset as u32, value.len(), label);
        let mut buffer = stub.extent().buffer();
        let bytes = &mut buffer.as_mut()?.bytes;
        bytes.extend_from_slice(value);
        bytes.extend_from_slice(&stub.checksum(value));
        self.open = Some((extent, bytes.len()));
        Some(stub)
    }
}
