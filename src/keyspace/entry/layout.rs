//! Field offsets within an entry's allocation; see the table in [`entry`](super).

use bytes::{Bytes, BytesMut};

use super::encoding::{Encoding, any_cold, any_object, any_packed};
use crate::types::Object;

const HEADER_BYTES: usize = 8;
const LENGTHS_OFFSET: usize = 4;
/// A special value of the key length field. It means that the lengths do not fit in the short header and are stored in
/// two 32-bit fields after it.
const WIDE: u32 = 0xff;
const WIDE_HEADER_BYTES: usize = 16;
const WIDE_LENGTHS_OFFSET: usize = 8;
const KEY_LENGTH_BITS: u32 = 8;
const MAX_NARROW_KEY_BYTES: usize = WIDE as usize - 1;
pub(super) const MAX_NARROW_VALUE_BYTES: usize = (1 << (u32::BITS - KEY_LENGTH_BITS)) - 1;
const EXPIRY_BYTES: usize = 8;
/// The alignment of a `Bytes` or `BytesMut` value. The size of such an entry is a multiple of it, for which the slab
/// allocator aligns the block.
const ALIGN: usize = 8;

/// The key and value lengths stored in a header.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Lengths {
    pub(super) key: usize,
    /// The length of an inline value in bytes, or 0 if the value is not inline.
    pub(super) value: usize,
    pub(super) wide: bool,
}

impl Lengths {
    #[inline]
    pub(super) fn new(key: usize, value: usize) -> Self {
        Self { key, value, wide: key > MAX_NARROW_KEY_BYTES || value > MAX_NARROW_VALUE_BYTES }
    }

    /// Returns these lengths with a new value length, or `None` if that length does not fit in a short header's 24-bit
    /// field.
    #[inline]
    pub(super) fn with_value(self, value: usize) -> Option<Self> {
        (self.wide || value <= MAX_NARROW_VALUE_BYTES).then_some(Self { value, ..self })
    }

    #[inline]
    pub(super) fn header_bytes(self) -> usize {
        if self.wide { WIDE_HEADER_BYTES } else { HEADER_BYTES }
    }

    /// Returns the offset of the key.
    #[inline]
    pub(super) fn key_at(self, has_expiry: bool) -> usize {
        self.header_bytes() + if has_expiry { EXPIRY_BYTES } else { 0 }
    }

    /// Reads the lengths from the header of an entry's allocation.
    ///
    /// # Safety
    /// `block` points to an initialised entry header.
    #[inline]
    pub(super) unsafe fn read(block: *const u8) -> Self {
        // SAFETY: the 32-bit lengths field is aligned and always present. The two wide length fields are read only if
        // that field contains the `WIDE` marker, which means that they exist.
        unsafe {
            let lengths = block.add(LENGTHS_OFFSET).cast::<u32>().read();
            if lengths & WIDE != WIDE {
                let (key, value) = (lengths & WIDE, lengths >> KEY_LENGTH_BITS);
                return Self { key: key as usize, value: value as usize, wide: false };
            }
            let [key, value] = block.add(WIDE_LENGTHS_OFFSET).cast::<[u32; 2]>().read();
            Self { key: key as usize, value: value as usize, wide: true }
        }
    }

    /// Writes the lengths into the header of an entry's allocation.
    ///
    /// # Safety
    /// `block` has room for a header of `self.header_bytes()` bytes.
    #[inline(always)]
    pub(super) unsafe fn write(self, block: *mut u8) {
        // With a truncated length, the entry's allocation would later be freed with the wrong size.
        assert!(!self.wide || u32::try_from(self.value).is_ok(), "inline value too long: {} bytes", self.value);
        let narrow = self.key as u32 | (self.value as u32) << KEY_LENGTH_BITS;
        // SAFETY: the caller guarantees room for the header. The allocation is 4-aligned, so the fields are aligned.
        unsafe {
            block.add(LENGTHS_OFFSET).cast::<u32>().write(if self.wide { WIDE } else { narrow });
            if self.wide {
                block.add(WIDE_LENGTHS_OFFSET).cast::<[u32; 2]>().write([self.key as u32, self.value as u32]);
            }
        }
    }
}

/// The size of an entry's allocation, and the offsets of the key and the value in it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct EntryLayout {
    pub(super) lengths: Lengths,
    pub(super) key_at: usize,
    pub(super) value_at: usize,
    pub(super) size: usize,
}

impl EntryLayout {
    #[inline(always)]
    pub(super) fn new(lengths: Lengths, has_expiry: bool, form: Encoding) -> Self {
        let (key_length, value_length) = (lengths.key, lengths.value);
        let key_at = lengths.key_at(has_expiry);
        let key_end = key_at + key_length;
        let (value_at, value_size) = match form {
            Encoding::Int => (key_end, size_of::<i64>()),
            Encoding::Inline | Encoding::Compressed | any_cold!() | any_packed!() => (key_end, value_length),
            any_object!() => (key_end, size_of::<Box<Object>>()),
            Encoding::Shared => (key_end.next_multiple_of(ALIGN), size_of::<Bytes>()),
            Encoding::Growing => (key_end.next_multiple_of(ALIGN), size_of::<BytesMut>()),
        };
        Self { lengths, key_at, value_at, size: value_at + value_size }
    }
}

const _: () = assert!(align_of::<Bytes>() == ALIGN && align_of::<BytesMut>() == ALIGN);
