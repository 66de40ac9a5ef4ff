//! Splits a byte stream into frames, and decodes frames into records as a separate step.

use std::ops::RangeInclusive;

use super::{
    FLAG_LIBRARY, FLAG_LZ4, FLAG_NAMES, FrameHeader, HEADER_BYTES, MARK, PREAMBLE_BYTES, Preamble, Totals,
    frame_checksum,
};
use crate::rdb::{Error, Reason, Record, Records};

/// The most memory reserved up front for a frame. Larger frames grow as their bytes arrive.
const MAX_RESERVED_BYTES: usize = 512 << 10;
/// Once this much of a frame has arrived, the rest is reserved, because further doubling would stall the reader.
const TRUSTED_BYTES: usize = 2 << 20;

/// The largest expansion ratio of the LZ4 block format.
const MAX_LZ4_EXPANSION: u64 = 255;

/// An item in a stream of frames.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FrameItem {
    /// The snapshot's header, which is always the first item.
    Preamble(Preamble),
    Frame(Frame),
    /// The last item. The received frame and record counts match the sender's.
    End(Totals),
}

/// A complete frame. Its payload is unverified until [`decode_frame`] is called.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    /// The frame's byte offset in the stream.
    pub offset: u64,
    header: FrameHeader,
    bytes: Vec<u8>,
}

impl Frame {
    pub(crate) fn db(&self) -> u16 {
        self.header.db
    }

    /// Returns the slot range of the keys, according to the unverified header.
    pub(crate) fn slots(&self) -> RangeInclusive<u16> {
        self.header.slots()
    }

    /// Returns the number of records, according to the unverified header.
    pub(crate) fn records(&self) -> u64 {
        self.header.records
    }

    /// Returns the number of keys that begin in this frame, without verifying or decompressing it.
    pub(crate) fn keys(&self) -> u64 {
        let payload = &self.bytes[HEADER_BYTES..];
        // An LZ4 block begins with a token, the rest of a length of 15 or more, and that many plain bytes.
        let skipped = match payload {
            _ if self.header.mark != MARK | FLAG_LZ4 => 0,
            [0xf0..=0xff, length @ ..] => 2 + length.iter().take_while(|byte| **byte == u8::MAX).count(),
            _ => 1,
        };
        self.records().saturating_sub(payload.get(skipped..).is_some_and(Record::begins_with_part).into())
    }

    /// Verifies and returns the code if this frame holds a function library.
    pub(crate) fn library(&self) -> Result<Option<&[u8]>, Error> {
        self.payload_with(FLAG_LIBRARY)
    }

    /// Verifies and returns the block if this frame holds key names.
    pub(crate) fn names(&self) -> Result<Option<&[u8]>, Error> {
        self.payload_with(FLAG_NAMES)
    }

    fn payload_with(&self, flag: u32) -> Result<Option<&[u8]>, Error> {
        if self.header.mark != MARK | flag {
            return Ok(None);
        }
        verify(&self.header, &self.bytes).map_err(|reason| self.error(reason))?;
        Ok(Some(&self.bytes[HEADER_BYTES..]))
    }

    /// Returns the encoded size in bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    fn error(&self, reason: Reason) -> Error {
        Error { offset: self.offset, reason }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Preamble,
    Header,
    Payload(FrameHeader),
    Ended,
}

/// Reads the preamble and frames from a stream that arrives in arbitrary chunks.
pub(crate) struct FrameReader {
    max_string_bytes: u64,
    state: State,
    /// The bytes received so far of the current preamble or frame.
    arriving: Vec<u8>,
    /// The offset in the stream of the first byte in `arriving`.
    offset: u64,
    totals: Totals,
}

impl FrameReader {
    /// Creates a reader. It rejects any frame that is too long to consist of strings of at most `max_string_bytes`
    /// each.
    pub(crate) fn new(max_string_bytes: u64) -> FrameReader {
        FrameReader {
            max_string_bytes,
            state: State::Preamble,
            arriving: Vec::new(),
            offset: 0,
            totals: Totals::default(),
        }
    }

    /// Consumes the next item from `input`, which continues the previous input. Returns `None` if all input was
    /// consumed, or if the stream has ended and the remaining input is not part of it.
    ///
    /// Errors are fatal.
    pub(crate) fn next(&mut self, input: &mut &[u8]) -> Result<Option<FrameItem>, Error> {
        loop {
            let wanted = match self.state {
                State::Preamble => PREAMBLE_BYTES as u64,
                State::Header => HEADER_BYTES as u64,
                State::Payload(header) => HEADER_BYTES as u64 + header.payload_len,
                State::Ended => return Ok(None),
            };
            if !self.take(input, wanted) {
                return Ok(None);
            }
            if let Some(item) = self.advance().map_err(|reason| Error { offset: self.offset, reason })? {
                return Ok(Some(item));
            }
        }
    }

    /// Consumes `input` until `wanted` bytes are buffered, and returns whether they are.
    fn take(&mut self, input: &mut &[u8], wanted: u64) -> bool {
        let missing = wanted.saturating_sub(self.arriving.len() as u64);
        let take = input.len().min(usize::try_from(missing).unwrap_or(usize::MAX));
        let (taken, rest) = input.split_at(take);
        *input = rest;
        if self.arriving.len() >= TRUSTED_BYTES {
            // If this fails, the buffer keeps doubling.
            _ = self.arriving.try_reserve_exact(usize::try_from(missing).unwrap_or(usize::MAX));
        }
        self.arriving.extend_from_slice(taken);
        take as u64 == missing
    }

    /// Processes the completed preamble, header or payload.
    fn advance(&mut self) -> Result<Option<FrameItem>, Reason> {
        match self.state {
            State::Preamble => {
                let preamble = Preamble::decode(self.arriving.first_chunk().ok_or(Reason::FrameMagic)?)?;
                self.state = State::Header;
                self.take_buffered_item();
                Ok(Some(FrameItem::Preamble(preamble)))
            }
            State::Header => {
                let header = FrameHeader::decode(&self.arriving)?;
                header.check(self.max_string_bytes)?;
                let reserve = usize::try_from(header.payload_len).unwrap_or(usize::MAX).min(MAX_RESERVED_BYTES);
                self.arriving.reserve_exact(reserve);
                self.state = State::Payload(header);
                Ok(None)
            }
            State::Payload(header) if header.is_end() => {
                verify(&header, &self.arriving)?;
                self.state = State::Ended;
                let announced = Totals { frames: header.records_len, records: header.records };
                if announced != self.totals {
                    let pair = |totals: Totals| (totals.frames, totals.records);
                    return Err(Reason::Totals { announced: pair(announced), counted: pair(self.totals) });
                }
                self.take_buffered_item();
                Ok(Some(FrameItem::End(announced)))
            }
            State::Payload(header) => {
                self.totals.frames += 1;
                self.totals.records = self.totals.records.saturating_add(header.records);
                self.state = State::Header;
                let offset = self.offset;
                let bytes = self.take_buffered_item();
                Ok(Some(FrameItem::Frame(Frame { offset, header, bytes })))
            }
            State::Ended => Ok(None),
        }
    }

    /// Takes the buffered bytes and advances the offset to the next item.
    fn take_buffered_item(&mut self) -> Vec<u8> {
        self.offset += self.arriving.len() as u64;
        std::mem::take(&mut self.arriving)
    }

    /// Returns whether [`FrameItem::End`] has been returned.
    #[cfg(test)]
    pub(crate) fn has_ended(&self) -> bool {
        self.state == State::Ended
    }

    /// Returns the number of bytes consumed so far.
    pub(crate) fn offset(&self) -> u64 {
        self.offset + self.arriving.len() as u64
    }

    #[cfg(test)]
    pub(super) fn buffer_capacity(&self) -> usize {
        self.arriving.capacity()
    }

    /// Call at the end of the input. Fails unless the stream has ended.
    pub(crate) fn finish(&self) -> Result<(), Error> {
        match self.state {
            State::Ended => Ok(()),
            _ => Err(Error { offset: self.offset(), reason: Reason::Incomplete { missing: 1 } }),
        }
    }
}

fn verify(header: &FrameHeader, frame: &[u8]) -> Result<(), Reason> {
    let (head, payload) = frame.split_first_chunk().ok_or(Reason::FrameMark(header.mark))?;
    let computed = frame_checksum(head, payload);
    if computed == header.checksum { Ok(()) } else { Err(Reason::FrameChecksum { computed, stored: header.checksum }) }
}

/// Verifies a frame and returns its records, decompressing into `scratch` if needed.
pub(crate) fn decode_frame<'a>(
    frame: &'a Frame,
    scratch: &'a mut Vec<u8>,
    max_string_bytes: u64,
) -> Result<FrameRecords<'a>, Error> {
    verify(&frame.header, &frame.bytes).map_err(|reason| frame.error(reason))?;
    let payload = &frame.bytes[HEADER_BYTES..];
    let bytes = if frame.header.mark == MARK | FLAG_LZ4 {
        decompress(payload, frame.header.records_len, scratch).map_err(|reason| frame.error(reason))?
    } else {
        payload
    };
    Ok(FrameRecords { frame, records: Records::new(bytes, max_string_bytes), left: frame.header.records })
}

fn decompress<'a>(payload: &[u8], len: u64, scratch: &'a mut Vec<u8>) -> Result<&'a [u8], Reason> {
    // Reject an impossible length before allocating: no valid LZ4 data expands this much.
    if len > (payload.len() as u64).saturating_mul(MAX_LZ4_EXPANSION) {
        return Err(Reason::Lz4);
    }
    let len = usize::try_from(len).map_err(|_| Reason::Lz4)?;
    scratch.clear();
    scratch.shrink_to(MAX_RESERVED_BYTES.max(len));
    scratch.resize(len, 0);
    match lz4_flex::block::decompress_into(payload, scratch) {
        Ok(written) if written == len => Ok(scratch),
        Ok(_) | Err(_) => Err(Reason::Lz4),
    }
}

/// An iterator over the records of a frame. It ends after an error.
pub(crate) struct FrameRecords<'a> {
    frame: &'a Frame,
    records: Records<'a>,
    left: u64,
}

impl<'a> Iterator for FrameRecords<'a> {
    type Item = Result<Record<'a>, Error>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match (self.records.next(), self.left) {
            (None, 0) => None,
            (Some(Ok(record)), 1..) => {
                self.left -= 1;
                Some(Ok(record))
            }
            (Some(Err(reason)), _) => {
                self.left = 0;
                Some(Err(self.frame.error(reason)))
            }
            (None, 1..) | (Some(Ok(_)), 0) => {
                self.left = 0;
                self.records = Records::new(&[], 0);
                let announced = self.frame.header.records;
                Some(Err(self.frame.error(Reason::FrameRecords { announced })))
            }
        }
    }
}
