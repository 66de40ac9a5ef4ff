//! Records, each some bytes of a value followed by their checksum, and the packer that writes them.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use smallvec::SmallVec;

use super::extents::Extent;
use super::{PendingRead, Stub, opened};
use crate::base::checksum::StreamDigest;
use crate::base::clock;
use crate::base::swarm::{rare_path, threshold};

/// A shorter value would save too little beside its key and stub.
pub const MIN_COLD_BYTES: usize = 512;
/// A value is copied in one step, and is in memory as a whole while it is read.
pub const MAX_VALUE_BYTES: usize = 4 << 20;
/// A value is split rather than leave more than this fraction of an extent unused.
const MAX_WASTE_DIVISOR: usize = 32;
const CHECKSUM_BYTES: usize = size_of::<u64>();

/// The error reply for an [`Unreadable`] value.
pub(crate) const UNREADABLE: &str = "IOERR The value cannot be read from the SSD tier";

#[inline]
pub(crate) fn accepts_length(len: usize) -> bool {
    len >= threshold!(MIN_COLD_BYTES) && len <= opened().extents.max_value_bytes()
}

/// Error: two reads of a record have failed or returned damaged bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unreadable;

/// The place of a record. It is valid while a stub refers to it.
#[derive(Clone, Copy)]
pub(super) struct Record {
    pub extent: u32,
    pub offset: u32,
    /// The length without the checksum.
    pub len: usize,
}

impl Record {
    pub(super) fn size_bytes(self) -> usize {
        self.len + CHECKSUM_BYTES
    }

    pub(super) fn extent(self) -> &'static Extent {
        opened().extents.get(self.extent)
    }

    /// Returns the record's place in the file.
    pub(super) fn range(self) -> Range<u64> {
        let start = opened().extents.position_of(self.extent) + u64::from(self.offset);
        start..start + self.size_bytes() as u64
    }

    /// Appends the content to `out`, and blocks the thread meanwhile. Returns whether it was readable.
    pub(super) fn read_into(self, out: &mut Vec<u8>) -> bool {
        if self.with_unwritten(|content| out.extend_from_slice(content)).is_some() {
            return true;
        }
        rare_path!("a shard waits for the tier");
        let tier = opened();
        tier.stats.blocking_reads.fetch_add(1, Relaxed);
        [false, true].into_iter().any(|is_retry| {
            let _pending = PendingRead::begin();
            let began_us = clock::steady_us();
            std::thread::sleep(tier.faults.delay());
            let blocks = tier.blocks_of_read(tier.file.read(&self.range()), is_retry);
            let content = self.content_in(blocks.bytes());
            tier.stats.count_read(blocks.bytes().len(), began_us, content.is_some());
            out.extend_from_slice(content.unwrap_or_default());
            content.is_some()
        })
    }

    /// Calls `read` with the content if the file does not have it yet.
    pub(super) fn with_unwritten<R>(self, read: impl FnOnce(&[u8]) -> R) -> Option<R> {
        self.extent().buffer().as_ref().map(|buffer| read(&buffer.bytes[self.offset as usize..][..self.len]))
    }

    /// Returns the content if `bytes` begin with this record.
    pub(super) fn content_in(self, bytes: &[u8]) -> Option<&[u8]> {
        let (content, rest) = bytes.split_at_checked(self.len)?;
        rest.starts_with(&self.checksum(content)).then_some(content)
    }

    fn checksum(self, content: &[u8]) -> [u8; CHECKSUM_BYTES] {
        let mut digest = StreamDigest::default();
        digest.write([self.extent().serial.load(Relaxed), self.range().start].map(u64::to_le_bytes).as_flattened());
        digest.write(content);
        digest.sum64().to_le_bytes()
    }
}

/// Fills one extent at a time.
#[derive(Debug, Default)]
pub(crate) struct Packer {
    /// The extent's number, and its bytes so far.
    open: Option<(u32, usize)>,
    /// Whether this thread writes the filled extents itself, so that they take no more memory.
    pub bypasses_queue: bool,
}

impl Packer {
    /// Adds a value of 1 to [`MAX_VALUE_BYTES`] bytes. Returns `None` if too few extents are free.
    pub(crate) fn pack(&mut self, mut value: &[u8], label: u8) -> Option<Stub> {
        let mut parts = SmallVec::<Stub, 1>::new();
        while !value.is_empty() {
            let record = self.append(value)?;
            parts.push(Stub::of_record(record, label));
            value = &value[record.len..];
        }
        Some(Stub::join(parts))
    }

    /// Writes a record with as much of `value` as fits into one extent.
    fn append(&mut self, value: &[u8]) -> Option<Record> {
        let tier = opened();
        let extent_bytes = tier.extents.extent_bytes();
        let least_bytes = value.len().min(extent_bytes / MAX_WASTE_DIVISOR) + CHECKSUM_BYTES;
        if let Some((full, _)) = self.open.take_if(|(_, len)| *len + least_bytes > extent_bytes) {
            tier.extents.on_filled();
            let write = tier.queue.begin_write(full);
            if self.bypasses_queue { write.run_blocking(tier) } else { tier.queue.submit(write) }
        }
        let (extent, offset) = self.open.or_else(|| Some((tier.extents.take()?, 0)))?;
        let content = &value[..value.len().min(extent_bytes - offset - CHECKSUM_BYTES)];
        let record = Record { extent, offset: offset as u32, len: content.len() };
        let checksum = record.checksum(content);
        let mut buffer = record.extent().buffer();
        let bytes = &mut buffer.as_mut()?.bytes;
        bytes.extend_from_slice(content);
        bytes.extend_from_slice(&checksum);
        self.open = Some((extent, bytes.len()));
        Some(record)
    }
}
