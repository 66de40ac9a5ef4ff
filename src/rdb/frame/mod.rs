//! The snapshot format between two Basalt nodes. Batches of records travel in frames that are compressed and
//! checksummed independently, so all shards of both nodes can process them in parallel.
//!
//! | preamble | bytes |
//! |---|---|
//! | 8 | `BASALTF1` |
//! | 4 | number of databases |
//! | 4 | number of shards |
//! | 4 | the database selected in the replication stream after the snapshot |
//! | 8 | approximate number of keys |
//! | 8 | CRC-64/XZ of the above |
//!
//! | frame | bytes |
//! |---|---|
//! | 8 | payload length, as sent |
//! | 4 | mark: [`MARK`] and flags |
//! | 8 | CRC-64/XZ of the rest of the header and the payload |
//! | 2, 2, 2 | database, first slot, last slot |
//! | 8 | payload length, uncompressed |
//! | 8 | number of records |
//! | | payload: a batch of records, in LZ4 block format if that saves space |
//!
//! All numbers are little-endian. The last frame has no payload, and its last two fields hold the total numbers of
//! frames and records. A frame with the library flag holds the code of a function library instead of records.
//!
//! Invariants
//! - All records of a frame belong to its database and its slot range. Slots are Redis's: implicit tags do not count.
//! - No record is returned before the checksum of its frame has been verified.
//! - Memory for a frame grows with the bytes received, whatever length its header claims.

mod encode;
mod read;

pub(crate) use encode::{BatchMetadata, FrameEncoder, Totals, library_frame, names_frame};
pub(crate) use read::{Frame, FrameItem, FrameReader, decode_frame};

use std::ops::RangeInclusive;

use super::{Reason, take_array};

/// The maximum size of a frame's records, excluding the last record.
pub(crate) const MAX_BYTES_BEFORE_LAST_RECORD: usize = 4 << 20;

/// An upper bound on the bytes that a record needs for opcodes, type and lengths, in addition to its key and value.
const MAX_RECORD_OVERHEAD_BYTES: u64 = 64;

const PREAMBLE_MAGIC: &[u8; 8] = b"BASALTF1";
const PREAMBLE_BYTES: usize = 36;
const HEADER_BYTES: usize = 42;
/// The header offsets at which the checksum starts and ends.
const CHECKSUM_OFFSET: usize = 12;
const CHECKSUM_END: usize = 20;

/// The magic number in the upper 16 bits of each frame's mark field. It distinguishes a frame from other bytes.
pub(crate) const MARK: u32 = 0xba5a_0000;
const FLAG_LZ4: u32 = 1;
const FLAG_END: u32 = 2;
const FLAG_LIBRARY: u32 = 8;
/// Only in a repair: the frame holds a block of key names (`keyspace/names.rs`) instead of records.
const FLAG_NAMES: u32 = 0x100;

/// The header of the whole snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Preamble {
    pub databases: u32,
    pub shards: u32,
    /// The database selected in the replication stream after the snapshot.
    pub stream_db: u32,
    /// The approximate number of keys.
    pub keys: u64,
}

impl Preamble {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = PREAMBLE_MAGIC.to_vec();
        out.extend_from_slice(&self.databases.to_le_bytes());
        out.extend_from_slice(&self.shards.to_le_bytes());
        out.extend_from_slice(&self.stream_db.to_le_bytes());
        out.extend_from_slice(&self.keys.to_le_bytes());
        let sum = checksum(&[&out]);
        out.extend_from_slice(&sum.to_le_bytes());
        out
    }

    fn decode(bytes: &[u8; PREAMBLE_BYTES]) -> Result<Preamble, Reason> {
        let (mut input, stored) = bytes.split_last_chunk().ok_or(Reason::FrameMagic)?;
        if checksum(&[input]) != u64::from_le_bytes(*stored) || take_array(&mut input)? != *PREAMBLE_MAGIC {
            return Err(Reason::FrameMagic);
        }
        Ok(Preamble {
            databases: u32::from_le_bytes(take_array(&mut input)?),
            shards: u32::from_le_bytes(take_array(&mut input)?),
            stream_db: u32::from_le_bytes(take_array(&mut input)?),
            keys: u64::from_le_bytes(take_array(&mut input)?),
        })
    }
}

/// The fields before a frame's payload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct FrameHeader {
    payload_len: u64,
    mark: u32,
    checksum: u64,
    db: u16,
    first_slot: u16,
    last_slot: u16,
    /// The uncompressed payload length. In the end frame, the total number of frames.
    records_len: u64,
    /// The number of records. In the end frame, the total for the snapshot.
    records: u64,
}

impl FrameHeader {
    fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut out = [0; HEADER_BYTES];
        out[..8].copy_from_slice(&self.payload_len.to_le_bytes());
        out[8..12].copy_from_slice(&self.mark.to_le_bytes());
        out[12..20].copy_from_slice(&self.checksum.to_le_bytes());
        out[20..22].copy_from_slice(&self.db.to_le_bytes());
        out[22..24].copy_from_slice(&self.first_slot.to_le_bytes());
        out[24..26].copy_from_slice(&self.last_slot.to_le_bytes());
        out[26..34].copy_from_slice(&self.records_len.to_le_bytes());
        out[34..].copy_from_slice(&self.records.to_le_bytes());
        out
    }

    fn decode(mut input: &[u8]) -> Result<FrameHeader, Reason> {
        let input = &mut input;
        Ok(FrameHeader {
            payload_len: u64::from_le_bytes(take_array(input)?),
            mark: u32::from_le_bytes(take_array(input)?),
            checksum: u64::from_le_bytes(take_array(input)?),
            db: u16::from_le_bytes(take_array(input)?),
            first_slot: u16::from_le_bytes(take_array(input)?),
            last_slot: u16::from_le_bytes(take_array(input)?),
            records_len: u64::from_le_bytes(take_array(input)?),
            records: u64::from_le_bytes(take_array(input)?),
        })
    }

    fn slots(&self) -> RangeInclusive<u16> {
        self.first_slot..=self.last_slot
    }

    /// Checks that the frame's magic number, flags and lengths are plausible. The frame checksum protects the other
    /// fields.
    fn check(&self, max_string_bytes: u64) -> Result<(), Reason> {
        if !matches!(self.mark ^ MARK, 0 | FLAG_LZ4 | FLAG_END | FLAG_LIBRARY | FLAG_NAMES) {
            return Err(Reason::FrameMark(self.mark));
        }
        let longest_record = max_string_bytes.saturating_mul(2).saturating_add(MAX_RECORD_OVERHEAD_BYTES);
        let max = longest_record.saturating_add(MAX_BYTES_BEFORE_LAST_RECORD as u64);
        let (sent, records) = (self.payload_len, self.records_len);
        let fits = match self.mark ^ MARK {
            FLAG_END => sent == 0,
            FLAG_LZ4 => sent < records && records <= max,
            _ => sent == records && records <= max,
        };
        if fits { Ok(()) } else { Err(Reason::FrameLength { len: sent.max(records), max }) }
    }

    fn is_end(&self) -> bool {
        self.mark == MARK | FLAG_END
    }
}

/// Returns the checksum over all bytes of a frame except the checksum field.
fn frame_checksum(header: &[u8; HEADER_BYTES], payload: &[u8]) -> u64 {
    checksum(&[&header[..CHECKSUM_OFFSET], &header[CHECKSUM_END..], payload])
}

fn checksum(pieces: &[&[u8]]) -> u64 {
    let mut digest = crc64fast::Digest::new();
    pieces.iter().for_each(|piece| digest.write(piece));
    digest.sum64()
}

#[cfg(test)]
mod tests;
