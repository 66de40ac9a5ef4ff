//! Readers for the packed encodings of small collections in RDB data.
//!
//! | types | collection | encoding |
//! |---|---|---|
//! | 9 | hash | [`Zipmap`] |
//! | 10, 12, 13 | list, sorted set, hash | [`Ziplist`] |
//! | 11 | set | [`Intset`] |
//! | 14, 18 | list | any number of [`ListNode`] |
//! | 16, 17, 20 | hash, sorted set, set | [`Listpack`] |
//!
//! Invariants
//! - Input is untrusted. A reader validates all of it on construction, and then yields every element.
//! - The structural checks match Redis 7.0 with `sanitize-dump-payload yes`.
//! - Nothing allocates or panics.
//! - An element that parses as an integer is returned as an integer, however it was stored.
//!
//! The caller checks that pairs are complete, scores are numbers and elements are unique, and handles empty
//! collections. Knows nothing of RDB strings, lengths and compression.

mod intset;
mod list_node;
mod listpack;
mod ziplist;
mod zipmap;

use std::fmt;

pub(super) use intset::Intset;
pub(super) use list_node::{ListNode, PACKED, PLAIN};
pub(super) use listpack::{Listpack, back_length};
pub(super) use ziplist::Ziplist;
pub(super) use zipmap::Zipmap;

/// The kind of corruption in a packed encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// The data is shorter than the minimum size.
    TooShort,
    /// The size in the header differs from the actual size.
    Size { announced: u64, actual: u64 },
    /// The end marker is missing or appears too early.
    EndMark,
    /// An element extends past the end.
    Overrun,
    /// An invalid first byte of an element.
    Tag(u8),
    /// The stored length of an element, or of the previous element, is wrong.
    BackLength,
    /// A ziplist's tail offset does not point to its last element.
    Tail,
    /// The element count in the header is wrong.
    Count { announced: u64, counted: u64 },
    /// An invalid integer width, in bytes.
    IntegerSize(u32),
    /// Integers that are not in strictly ascending order.
    Order,
    /// An encoding that must not be empty is empty.
    Empty,
    /// A list node of an unknown kind.
    Container(u64),
}

/// The kind of corruption in packed data, and its byte offset within that data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Error {
    pub offset: usize,
    pub flaw: Flaw,
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Flaw::TooShort => f.write_str("too short"),
            Flaw::Size { announced, actual } => write!(f, "{announced} bytes are announced, there are {actual}"),
            Flaw::EndMark => f.write_str("the end mark is not at the end"),
            Flaw::Overrun => f.write_str("an element reaches beyond the end"),
            Flaw::Tag(tag) => write!(f, "no element begins with the byte {tag:#04x}"),
            Flaw::BackLength => f.write_str("an element's back-length is wrong"),
            Flaw::Tail => f.write_str("the last element is not where the header says"),
            Flaw::Count { announced, counted } => {
                write!(f, "{announced} elements are announced, there are {counted}")
            }
            Flaw::IntegerSize(bytes) => write!(f, "integers of {bytes} bytes"),
            Flaw::Order => f.write_str("integers are not in ascending order"),
            Flaw::Empty => f.write_str("there are no elements"),
            Flaw::Container(kind) => write!(f, "unknown kind {kind} of a list's node"),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at byte {}: {}", self.offset, self.flaw)
    }
}

impl std::error::Error for Error {}

impl Flaw {
    fn at(self, offset: usize) -> Error {
        Error { offset, flaw: self }
    }
}

/// The packed data without its end marker, with bounds-checked accessors.
struct Body<'a>(&'a [u8]);

impl<'a> Body<'a> {
    /// Returns the `N` bytes at offset `at`.
    fn array<const N: usize>(&self, at: usize) -> Result<[u8; N], Error> {
        self.0.get(at..).and_then(|rest| rest.first_chunk()).copied().ok_or(Flaw::Overrun.at(at))
    }

    fn byte(&self, at: usize) -> Result<u8, Error> {
        self.array(at).map(|[byte]| byte)
    }

    /// Returns the `len` bytes at offset `at`.
    fn bytes(&self, at: usize, len: usize) -> Result<&'a [u8], Error> {
        at.checked_add(len).and_then(|end| self.0.get(at..end)).ok_or(Flaw::Overrun.at(at))
    }

    /// Returns the `N`-byte little-endian signed integer at offset `at`.
    fn integer<const N: usize>(&self, at: usize) -> Result<i64, Error> {
        Ok(sign_extend(self.array::<N>(at)?))
    }
}

/// Decodes a little-endian signed integer of up to 8 bytes.
fn sign_extend<const N: usize>(bytes: [u8; N]) -> i64 {
    let mut all = [0; 8];
    all[8 - N..].copy_from_slice(&bytes);
    i64::from_le_bytes(all) >> (64 - 8 * N)
}
