//! Turns the record of a large filter into parts while it arrives. A filter is often most of a node's data, and reading
//! it as one record would need its size twice more.
//!
//! The stream has each layer's shape just before its bits. So the first part has only the first layer, and a
//! [`LAYER_END`] part adds each further one.
//!
//! Invariants
//! - A piece of the input becomes exactly one record, with about [`PIECE_BYTES`] of bits at most.
//! - Where a piece ends depends on no byte after it.

use super::{DAMAGED, ID, LAYER_END, MIN_LARGE_BYTES, PARTS, read_head, read_shape, write_shape};
use crate::rdb::large::PART;
use crate::rdb::module::{ItemReader, ItemWriter, TYPE};
use crate::rdb::string::{self, Remainder};
use crate::rdb::{Access, Compression, Reason, Record, Text, lzf};
use crate::types::bloom::{Outline, Shape};

const PIECE_BYTES: usize = 64 << 10;
/// Every part repeats the key, so a filter with a longer key stays whole.
const MAX_KEY_BYTES: usize = 4 << 10;

/// The position within a filter's record.
#[derive(Clone, Copy)]
struct Position {
    later_layers: u64,
    next: Next,
}

#[derive(Clone, Copy)]
enum Next {
    /// The string with the bits of a layer of this many bytes.
    Bits(usize),
    MoreBits(Remainder),
    /// The layer's number of items, and then a shape or the end mark.
    LayerEnd,
}

enum Piece<'a> {
    Bits(Text<'a>),
    /// LZF data that expands to `len` bytes.
    Compressed {
        data: &'a [u8],
        len: usize,
    },
    LayerEnd {
        items: u64,
        next: Option<Shape>,
    },
}

impl Position {
    /// Consumes a value up to its first bits, if it is a large filter. Returns the outline with the first layer.
    fn open(key: &[u8], input: &mut &[u8], max_string_bytes: u64) -> Result<Option<(Position, Outline)>, Reason> {
        let mut rest = *input;
        let mut items = ItemReader::open(&mut rest, max_string_bytes)?;
        if items.id() != ID || key.len() > MAX_KEY_BYTES {
            return Ok(None);
        }
        let (mut outline, count) = read_head(&mut items)?;
        let Some(later_layers) = count.checked_sub(1) else { return Ok(None) };
        let shape = read_shape(&mut items)?;
        // The sizes of later layers are not known yet, so this is an estimate.
        let factor = (outline.expansion as usize).saturating_pow(later_layers as u32).max(count as usize);
        if shape.bytes().saturating_mul(factor) < MIN_LARGE_BYTES {
            return Ok(None);
        }
        outline.layers.push((shape, 0));
        *input = rest;
        Ok(Some((Position { later_layers, next: Next::Bits(shape.bytes()) }, outline)))
    }

    /// Consumes the next piece.
    fn take<'a>(&mut self, input: &mut &'a [u8], max_string_bytes: u64) -> Result<Piece<'a>, Reason> {
        let mut items = ItemReader::resume(ID, input, max_string_bytes);
        let mut remainder = match self.next {
            Next::Bits(bytes) if bytes <= PIECE_BYTES => {
                let bits = items.string()?;
                self.next = Next::LayerEnd;
                return if bits.len() == bytes { Ok(Piece::Bits(bits)) } else { Err(DAMAGED) };
            }
            Next::Bits(bytes) => items.begin_string()?.filter(|string| string.len() == bytes).ok_or(DAMAGED)?,
            Next::MoreBits(remainder) => remainder,
            Next::LayerEnd => {
                let count = items.unsigned()?;
                let Some(later_layers) = self.later_layers.checked_sub(1) else {
                    return items.end().map(|()| Piece::LayerEnd { items: count, next: None });
                };
                let shape = read_shape(&mut items)?;
                (self.later_layers, self.next) = (later_layers, Next::Bits(shape.bytes()));
                return Ok(Piece::LayerEnd { items: count, next: Some(shape) });
            }
        };
        let (data, len) = remainder.take(input, PIECE_BYTES)?;
        self.next = if remainder.len() == 0 { Next::LayerEnd } else { Next::MoreBits(remainder) };
        Ok(if remainder.is_compressed() { Piece::Compressed { data, len } } else { Piece::Bits(Text::Borrowed(data)) })
    }
}

/// Converts the large filters of one RDB stream.
#[derive(Default)]
pub(in crate::rdb) struct FilterSplitter {
    /// `Some` within a large filter.
    position: Option<Position>,
    key: Vec<u8>,
    /// The filter's offset of the next bits.
    offset: usize,
    expander: lzf::Expander,
    /// The latest part.
    record: Vec<u8>,
}

impl FilterSplitter {
    /// Consumes a module's value up to its first bits, if it is a large filter. Returns the consumed bytes.
    pub(in crate::rdb) fn take_head<'a>(
        key: &[u8],
        input: &mut &'a [u8],
        max_string_bytes: u64,
    ) -> Result<Option<&'a [u8]>, Reason> {
        let all = *input;
        Ok(Position::open(key, input, max_string_bytes)?.map(|_| &all[..all.len() - input.len()]))
    }

    /// Returns whether the next bytes of the stream continue a large filter.
    #[inline]
    pub(in crate::rdb) fn is_open(&self) -> bool {
        self.position.is_some()
    }

    /// Consumes the next piece of the open filter. The result is meaningful only to [`FilterSplitter::convert`].
    pub(in crate::rdb) fn take_piece<'a>(
        &self,
        input: &mut &'a [u8],
        max_string_bytes: u64,
    ) -> Result<Record<'a>, Reason> {
        let all = *input;
        self.position.ok_or(Reason::OrphanPart)?.take(input, max_string_bytes)?;
        let (key, raw) = (Text::Borrowed(&[]), &all[..all.len() - input.len()]);
        Ok(Record { key, expire_at_ms: None, access: Access::Unknown, kind: TYPE, value: raw, part: true, raw })
    }

    /// Returns the part for a head or piece that was just taken. Returns any other record of a module unchanged.
    pub(in crate::rdb) fn convert<'a>(
        &'a mut self,
        taken: Record<'a>,
        max_string_bytes: u64,
    ) -> Result<Record<'a>, Reason> {
        self.record.clear();
        let mut value = taken.value;
        if let Some(mut position) = self.position.take() {
            let piece = position.take(&mut value, max_string_bytes)?;
            self.position = (!matches!(piece, Piece::LayerEnd { next: None, .. })).then_some(position);
            self.write_part(piece)?;
        } else if let Some((position, outline)) = Position::open(&taken.key, &mut value, max_string_bytes)? {
            (self.position, self.key, self.offset) = (Some(position), taken.key.to_vec(), 0);
            self.record.extend_from_slice(&taken.raw[..taken.raw.len() - taken.value.len()]);
            let mut out = ItemWriter(&mut self.record);
            out.id(PARTS);
            out.string(&outline.encode(), Compression::None);
            out.end();
        } else {
            return Ok(taken);
        }
        Record::read(&mut &self.record[..], u64::MAX)
    }

    fn write_part(&mut self, piece: Piece<'_>) -> Result<(), Reason> {
        self.record.extend([PART, TYPE]);
        string::write_bytes(&mut self.record, &self.key, Compression::None);
        let mut out = ItemWriter(&mut self.record);
        out.id(PARTS);
        let bits: &[u8] = match &piece {
            Piece::Bits(bits) => bits,
            Piece::Compressed { data, len } => self.expander.expand(data, *len).ok_or(Reason::Lzf)?,
            Piece::LayerEnd { items, next } => {
                self.expander = lzf::Expander::default();
                [LAYER_END, *items, next.is_some().into()].into_iter().for_each(|number| out.unsigned(number));
                next.iter().for_each(|shape| write_shape(&mut out, shape));
                out.end();
                return Ok(());
            }
        };
        out.unsigned(self.offset as u64);
        // A few compressed bytes expand to many zeros, which the filter has already.
        let is_zero = bits.iter().fold(0, |all, byte| all | byte) == 0;
        out.string(if is_zero { &[] } else { bits }, Compression::None);
        out.end();
        self.offset += bits.len();
        Ok(())
    }
}
