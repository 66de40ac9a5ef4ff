//! The bitmap commands: strings as arrays of bits.
//!
//! Bit 0 is the most significant bit of the first byte. All bits past the end of a string are 0.
//!
//! - this file: single bits, counting, searching
//! - `field`: BITFIELD
//! - `combine`: BITOP

mod combine;
mod field;

pub(crate) use combine::bitop;
pub(crate) use field::{bitfield, bitfield_length, bitfield_ro};

use std::ops::Range;

use super::options::{clamp_range, clamp_range_unless_reversed, int};
use super::string::bytes_of;
use super::{Ctx, Error, Outcome};
use crate::commands::room::Room;
use crate::keyspace::StrRef;
use crate::resp::Args;
use crate::types::bits;
use crate::types::numbers::parse_i64;

const BITS_PER_BYTE: u64 = 8;

const INVALID_OFFSET_ERROR: Error = Error::text("ERR bit offset is not an integer or out of range");

/// Parses a bit offset, which must lie within the maximum string size.
fn bit_offset(ctx: &Ctx<'_>, arg: &[u8]) -> Result<u64, Error> {
    check_offset(ctx, parse_i64(arg).ok_or(INVALID_OFFSET_ERROR)?)
}

fn check_offset(ctx: &Ctx<'_>, offset: i64) -> Result<u64, Error> {
    u64::try_from(offset).ok().filter(|offset| offset / BITS_PER_BYTE < ctx.max_bulk_bytes).ok_or(INVALID_OFFSET_ERROR)
}

/// Grows or creates the string at `key` so that it contains the bit at `offset`. Returns the string and whether it
/// grew.
fn grow_to_include_bit<'c>(ctx: &'c mut Ctx<'_>, key: &[u8], offset: u64) -> Result<(&'c mut [u8], bool), Error> {
    let old_len = ctx.keys.string_len_for_write(key)?.unwrap_or(0);
    let min_len = (offset / BITS_PER_BYTE) as usize + 1;
    let _room = Room::reserve(ctx, min_len.saturating_sub(old_len))?;
    let bytes = ctx.keys.string_bytes_mut(key, min_len)?;
    let grown = bytes.len() > old_len;
    Ok((bytes, grown))
}

/// Returns the byte index of a bit, and the bit's mask in that byte.
fn byte_index_and_mask(offset: u64) -> (usize, u8) {
    ((offset / BITS_PER_BYTE) as usize, 0x80 >> (offset % BITS_PER_BYTE))
}

/// GETBIT key offset
pub(crate) fn getbit(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (byte, mask) = byte_index_and_mask(bit_offset(ctx, args.get(2))?);
    let part = ctx.keys.string_part(args.get(1), |len| byte.min(len)..(byte + 1).min(len))?;
    let on = part.is_some_and(|part| {
        bytes_of(part.bytes, &mut itoa::Buffer::new())[part.range].first().is_some_and(|byte| byte & mask != 0)
    });
    ctx.out.int(on as i64);
    Ok(())
}

/// Returns about the length to which SETBIT pads its string.
pub(crate) fn setbit_length(args: &Args<'_>) -> usize {
    parse_i64(args.get(2)).map_or(0, |offset| (offset.unsigned_abs() / BITS_PER_BYTE) as usize)
}

/// SETBIT key offset value
pub(crate) fn setbit(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let offset = bit_offset(ctx, args.get(2))?;
    let on = match parse_i64(args.get(3)) {
        Some(0) => false,
        Some(1) => true,
        _ => return Err(Error::text("ERR bit is not an integer or out of range")),
    };
    let (byte, mask) = byte_index_and_mask(offset);
    let (bytes, grown) = grow_to_include_bit(ctx, args.get(1), offset)?;
    let was_on = bytes[byte] & mask != 0;
    bytes[byte] = if on { bytes[byte] | mask } else { bytes[byte] & !mask };
    if grown || was_on != on {
        ctx.keys.changed(args.get(1));
        ctx.string_event(args.get(1), "setbit");
        ctx.changed(1);
    }
    ctx.out.int(was_on as i64);
    Ok(())
}

/// The unit of a range's start and end.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Byte,
    Bit,
}

impl Unit {
    /// Parses argument `i`. Defaults to bytes if it is absent.
    fn parse(args: &Args<'_>, i: usize) -> Result<Unit, Error> {
        match args.opt(i) {
            None => Ok(Unit::Byte),
            Some(word) if word.eq_ignore_ascii_case(b"bit") => Ok(Unit::Bit),
            Some(word) if word.eq_ignore_ascii_case(b"byte") => Ok(Unit::Byte),
            Some(_) => Err(Error::Syntax),
        }
    }

    /// Returns the length, in this unit, of a string of `bytes` bytes.
    fn count(self, bytes: usize) -> u64 {
        match self {
            Unit::Byte => bytes as u64,
            Unit::Bit => bytes as u64 * BITS_PER_BYTE,
        }
    }

    /// Converts a range in this unit to a range of bits.
    fn bits(self, range: Range<u64>) -> Range<u64> {
        match self {
            Unit::Byte => range.start * BITS_PER_BYTE..range.end * BITS_PER_BYTE,
            Unit::Bit => range,
        }
    }
}

/// BITCOUNT key [start [end [BYTE | BIT]]]
pub(crate) fn bitcount(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let ends = match args.len() {
        2 => None,
        3..=5 => Some((int(args.get(2))?, args.opt(3).map_or(Ok(-1), int)?)),
        _ => return Err(Error::Syntax),
    };
    let unit = Unit::parse(args, 4)?;
    let mut digits = itoa::Buffer::new();
    let bytes = ctx.keys.string(args.get(1))?.map_or(&b""[..], |value| bytes_of(value, &mut digits));
    let units = unit.count(bytes.len());
    let range = match ends {
        None => Some(0..units),
        Some((start, end)) => clamp_range_unless_reversed(start, end, units),
    };
    let count = range.map_or(0, |range| bits::count_ones(bytes, unit.bits(range)));
    ctx.out.int(count as i64);
    Ok(())
}

/// BITPOS key bit [start [end [BYTE | BIT]]]
pub(crate) fn bitpos(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let wanted = match int(args.get(2))? {
        0 => bits::Bit::Zero,
        1 => bits::Bit::One,
        _ => return Err(Error::text("ERR The bit argument must be 1 or 0.")),
    };
    if args.len() > 6 {
        return Err(Error::Syntax);
    }
    let start = args.opt(3).map_or(Ok(0), int)?;
    let unit = Unit::parse(args, 5)?;
    let end = args.opt(4).map(int).transpose()?;
    let found = match ctx.keys.string(args.get(1))? {
        Some(value) => find_in_string(value, wanted, start, end, unit),
        // A missing key is an endless run of zeroes, regardless of the requested range.
        None => (wanted == bits::Bit::Zero).then_some(0),
    };
    ctx.out.int(found.map_or(-1, |offset| offset as i64));
    Ok(())
}

/// Returns the offset of the first `wanted` bit in the range. If `end` is omitted, the string is treated as padded with
/// zero bits. Returns `None` if `start` is past the end of the string.
fn find_in_string(value: StrRef<'_>, wanted: bits::Bit, start: i64, end: Option<i64>, unit: Unit) -> Option<u64> {
    let mut digits = itoa::Buffer::new();
    let bytes = bytes_of(value, &mut digits);
    let range = unit.bits(clamp_range(start, end.unwrap_or(-1), unit.count(bytes.len()))?);
    let past_end = (end.is_none() && wanted == bits::Bit::Zero).then_some(range.end);
    bits::find(bytes, wanted, range).or(past_end)
}

#[cfg(test)]
mod tests;
