//! Carries a large record of any type in pieces, so that no node holds it whole or decodes it in one step.
//!
//! A piece is a record of the type [`TYPE`] with the large record's key. Its value is a byte that is 1 in the last
//! piece, a length, and that many bytes. Together those bytes are the large record's type and value, cut anywhere. The
//! first piece has the key's expiry and access data, and each later one starts with [`PART`].
//!
//! Pieces are routed, framed and checksummed like other records, which may come between them. No file contains one.
//! - A [`Splitter`] makes them from an RDB stream, on the node that loads it.
//! - A [`StringWriter`] makes them from a long string, for a replica that has announced that it reads them.
//! - A [`Joiner`] decodes them on the key's shard.
//!
//! The splitter and the joiner run the ordinary decoders, which [`paused`] suspends at the end of each piece.

mod join;
mod paused;
mod split;
mod string_writer;
#[cfg(test)]
pub(super) mod tests;

pub(crate) use join::Joiner;
pub(super) use split::Splitter;
pub(crate) use string_writer::StringWriter;

use super::large::PART;
use super::{Compression, Reason, length, string, take, take_array};
use crate::base::swarm::threshold;

/// The type byte of a piece.
pub(super) const TYPE: u8 = 0xe0;

/// A record of this size is cut into pieces. Decoding a smaller one takes a few milliseconds at most.
pub const MIN_SPLIT_BYTES: usize = 256 << 10;
/// An uncompressed string is cut only from this size. Copying a shorter one is cheaper than starting two decoders.
pub const MIN_SPLIT_STRING_BYTES: usize = 2 << 20;
pub const PIECE_BYTES: usize = 64 << 10;
/// The most records that a shard joins at once. Each of the primary's up to 1024 shards sends one at a time.
pub const MAX_OPEN_RECORDS: usize = 1024;

/// Consumes the value of a piece. Returns its bytes, and whether it is the last.
pub(crate) fn read<'a>(input: &mut &'a [u8]) -> Result<(&'a [u8], bool), Reason> {
    let [is_last] = take_array(input)?;
    let len = usize::try_from(length::read_plain(input)?).unwrap_or(usize::MAX);
    Ok((take(input, len)?, is_last != 0))
}

/// Writes the pieces of one record.
struct PieceWriter {
    /// The bytes before the next piece's type.
    head: Vec<u8>,
    key: Box<[u8]>,
}

impl PieceWriter {
    /// Returns the size of a piece. Each repeats the key, which must not multiply the record's size.
    fn piece_bytes(&self) -> usize {
        threshold!(PIECE_BYTES).max(self.key.len())
    }

    /// Appends the next piece, whose bytes are those of all `slices`.
    fn write(&mut self, out: &mut Vec<u8>, slices: &[&[u8]], is_last: bool) {
        out.append(&mut self.head);
        self.head.push(PART);
        out.push(TYPE);
        string::write_bytes(out, &self.key, Compression::None);
        out.push(is_last.into());
        length::write(out, slices.iter().map(|bytes| bytes.len() as u64).sum());
        slices.iter().for_each(|bytes| out.extend_from_slice(bytes));
    }
}
