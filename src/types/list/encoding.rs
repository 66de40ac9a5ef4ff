//! The rules by which Redis 7.2 reports a list as `listpack` or `quicklist`, based on `list-max-listpack-size`.
//!
//! A list starts as a listpack. It becomes a quicklist before an addition would exceed the limit. It becomes a listpack
//! again when a removal or replacement brings it within half of the limit (`listTypeTryConversion*` in Redis's
//! `t_list.c`). Redis also requires that the quicklist has a single node. Basalt's nodes have a different size, so it
//! checks the total size instead.
//!
//! All sizes are those of Redis's listpack. They do not determine how Basalt stores the list.

use crate::types::packed::Item;

/// Overhead of a listpack: a 6-byte header and a 1-byte terminator.
pub(crate) const LISTPACK_FRAME_BYTES: u64 = 7;

/// The listpack size limits in bytes that `list-max-listpack-size` values -1 to -5 select.
const SIZE_LIMITS: [u64; 5] = [4096, 8192, 16384, 32768, 65536];

/// Maximum listpack size when the limit is an element count.
const SAFETY_LIMIT_BYTES: u64 = 8192;

/// The encoding that `OBJECT ENCODING` reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encoding {
    #[default]
    Listpack,
    Quicklist,
}

impl Encoding {
    pub fn name(self) -> &'static str {
        match self {
            Encoding::Listpack => "listpack",
            Encoding::Quicklist => "quicklist",
        }
    }
}

/// The value of `list-max-listpack-size`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    Bytes(u64),
    Elements(u64),
}

impl Limit {
    /// Parses the directive's value: -1 to -5 select a size, and a positive value is an element count. 0 means 1, and
    /// values below -5 mean -5.
    pub fn from_directive(value: i32) -> Limit {
        match value {
            0.. => Limit::Elements(value.max(1) as u64),
            _ => Limit::Bytes(SIZE_LIMITS[(value.unsigned_abs() as usize - 1).min(SIZE_LIMITS.len() - 1)]),
        }
    }

    /// Returns whether a listpack of this size and element count exceeds the limit.
    ///
    /// Before adding elements, Redis checks this with their text length and count included.
    #[inline]
    pub fn is_exceeded(self, listpack_bytes: u64, count: u64) -> bool {
        match self {
            Limit::Bytes(max) => listpack_bytes > max,
            Limit::Elements(max) => listpack_bytes > SAFETY_LIMIT_BYTES || count > max,
        }
    }

    /// Returns whether a quicklist that has shrunk to this size becomes a listpack.
    #[inline]
    pub fn is_within_half(self, listpack_bytes: u64, count: u64) -> bool {
        match self {
            Limit::Bytes(max) => listpack_bytes <= max / 2,
            // Redis also requires a single quicklist node. A node stays within the safety limit unless it holds one
            // large element, so a larger list must remain a quicklist.
            Limit::Elements(max) => count <= max / 2 && listpack_bytes <= SAFETY_LIMIT_BYTES,
        }
    }
}

/// Returns an element's size in a listpack, including its trailing back-length.
#[inline]
pub(crate) fn entry_len(item: Item<'_>) -> u64 {
    match item {
        Item::Int(0..=127) => 2,
        Item::Int(-4096..=4095) => 3,
        Item::Int(-32_768..=32_767) => 4,
        Item::Int(-8_388_608..=8_388_607) => 5,
        Item::Int(number) if i32::try_from(number).is_ok() => 6,
        Item::Int(_) => 10,
        Item::Str(text) => {
            let len = text.len() as u64;
            let head = match len {
                0..64 => 1,
                64..4096 => 2,
                _ => 5,
            };
            head + len + back_length_bytes(head + len)
        }
    }
}

/// Returns the size of the back-length field for an element of `len` bytes, which exclude that field. The thresholds
/// are Redis's.
#[inline]
pub(crate) fn back_length_bytes(len: u64) -> u64 {
    match len {
        0..128 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_follow_list_max_listpack_size() {
        let two = Limit::from_directive(-2);
        assert!(!two.is_exceeded(8192, 1_000_000) && two.is_exceeded(8193, 1));
        assert!(two.is_within_half(4096, 4000) && !two.is_within_half(4097, 1));
        assert_eq!(Limit::from_directive(-9), Limit::Bytes(65536));
        assert_eq!(Limit::from_directive(0), Limit::Elements(1));
        let three = Limit::from_directive(3);
        assert!(!three.is_exceeded(100, 3) && three.is_exceeded(100, 4) && three.is_exceeded(8193, 1));
        assert!(three.is_within_half(100, 1) && !three.is_within_half(100, 2));
    }
}
