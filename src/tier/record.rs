//! Records, each a value followed by its checksum, and the stubs that refer to them.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use tracing::error;

use super::extents::{Extent, extent_bytes, position_of};
use super::opened;
use crate::base::checksum::StreamDigest;
use crate::base::swarm::{rare_path, threshold};
use crate::base::{clock, sys};

/// A shorter value would save too little beside its key and stub.
const MIN_COLD_BYTES: usize = 512;
/// A value takes at most this fraction of an extent, so that a full extent is never sparse.
const MAX_VALUE_DIVISOR: usize = 4;
const CHECKSUM_BYTES: usize = size_of::<u64>();

/// The error reply for an [`Unreadable`] value.
pub(crate) const UNREADABLE: &str = "IOERR The value cannot be read from the SSD tier";

#[inline]
pub(crate) fn accepts_length(len: usize) -> bool {
    (threshold!(MIN_COLD_BYTES)..=extent_bytes() / MAX_VALUE_DIVISOR).contains(&len)
}

/// Error: two reads of a record have failed or returned damaged bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unreadable;

impl Unreadable {
    /// Ends the process, for a caller that could only continue with a wrong value.
    pub(crate) fn stop_node(self) -> ! {
        error!("A value cannot be read from {}, so the node stops. Check that disk.", opened().file.path().display());
        sys::exit_immediately(1)
    }
}

/// A counted reference to a record. It needs no alignment, so an entry stores it without padding.
#[derive(Debug, PartialEq, Eq)]
#[repr(C, packed)]
pub struct Stub {
    extent: u32,
    offset: u32,
    len: u32,
}

impl Stub {
    fn new(extent: u32, offset: u32, len: u32) -> Stub {
        opened().extents.retain(extent, len as usize);
        Stub { extent, offset, len }
    }

    /// Returns the length of the value.
    pub(crate) fn len(&self) -> usize {
        self.len as usize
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

    /// Reads the value for a caller that cannot fail.
    #[cold]
    pub(crate) fn read_or_stop(&self) -> Vec<u8> {
        self.read().unwrap_or_else(|error| error.stop_node())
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
        Stub::new(self.extent, self.offset, self.len)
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
    pub(crate) fn pack(&mut self, value: &[u8]) -> Option<Stub> {
        let tier = opened();
        if let Some((full, _)) = self.open.take_if(|(_, len)| *len + value.len() + CHECKSUM_BYTES > extent_bytes()) {
            tier.queue.write(full);
        }
        let (extent, offset) = self.open.or_else(|| Some((tier.extents.take()?, 0)))?;
        let stub = Stub::new(extent, offset as u32, value.len() as u32);
        let mut buffer = stub.extent().buffer();
        let bytes = &mut buffer.as_mut()?.bytes;
        bytes.extend_from_slice(value);
        bytes.extend_from_slice(&stub.checksum(value));
        self.open = Some((extent, bytes.len()));
        Some(stub)
    }
}
