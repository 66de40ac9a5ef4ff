//! Packed runs: strings and integers concatenated in a byte string. Small values and the blocks of large ones use this
//! format.
//!
//! An element is a tag byte and its payload:
//!
//! | tag | element |
//! |---|---|
//! | 0 ..= 191 | a string of that many bytes, which follow |
//! | 192 ..= 199 | a signed little-endian integer in the following 1 to 8 bytes |
//! | 200 ..= 253 | the integers 0 to 53 |
//! | 254, 255 | a string with its length in the following 2 or 4 bytes |
//!
//! Invariants
//! - A text is stored as an integer exactly if it is the canonical decimal form of an `i64`, so equal texts have equal
//!   encodings.
//! - Each element has one encoding, the shortest.
//!
//! The bytes come from this process and are trusted, so a run that does not decode is a bug. Knows nothing about what
//! the elements mean.

const MAX_SHORT_STRING_LEN: usize = 191;
const INTEGER_TAG: u8 = 192;
const SMALL_INTEGER_TAG: u8 = 200;
const MAX_SMALL_INTEGER: i64 = 53;
const LENGTH_16: u8 = 254;
const LENGTH_32: u8 = 255;

/// Maximum length of an `i64` in decimal.
pub(crate) const MAX_INTEGER_TEXT: usize = 20;

/// A decoded element of a packed sequence: an integer or a byte string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Item<'a> {
    Int(i64),
    Str(&'a [u8]),
}

/// A buffer for an integer's decimal text.
pub(crate) type IntegerText = [u8; MAX_INTEGER_TEXT];

impl<'a> Item<'a> {
    /// Converts `text` to its stored form: an integer if it is a canonical decimal `i64`, and a string otherwise.
    #[inline]
    pub fn of(text: &'a [u8]) -> Self {
        match parse_canonical(text) {
            Some(number) => Self::Int(number),
            None => Self::Str(text),
        }
    }

    /// Returns the item as text. An integer is formatted into the buffer `room`.
    #[inline]
    pub fn text<'r>(self, room: &'r mut IntegerText) -> &'r [u8]
    where
        'a: 'r,
    {
        match self {
            Self::Str(text) => text,
            Self::Int(number) => write_integer(number, room),
        }
    }

    /// Returns the hash of the item's text.
    #[inline]
    pub(crate) fn hash_text(self) -> u64 {
        super::dict::hash(self.text(&mut [0; _]))
    }

    /// Orders two items by their texts.
    #[inline]
    pub(crate) fn cmp_text(self, other: Item<'_>) -> std::cmp::Ordering {
        match (self, other) {
            (Item::Str(text), Item::Str(other)) => text.cmp(other),
            _ => self.text(&mut [0; _]).cmp(other.text(&mut [0; _])),
        }
    }

    /// Returns the length of the item's text.
    #[inline]
    pub fn text_len(self) -> usize {
        match self {
            Self::Str(text) => text.len(),
            Self::Int(number) => write_integer(number, &mut [0; MAX_INTEGER_TEXT]).len(),
        }
    }

    /// Compares two items, last byte first, because names often differ only at the end.
    #[inline(always)]
    pub(crate) fn is_same(self, other: Item<'_>) -> bool {
        match (self, other) {
            (Item::Str(a), Item::Str(b)) => a.len() == b.len() && a.last() == b.last() && a == b,
            (Item::Int(a), Item::Int(b)) => a == b,
            (Item::Str(_), Item::Int(_)) | (Item::Int(_), Item::Str(_)) => false,
        }
    }

    pub fn to_vec(self) -> Vec<u8> {
        self.text(&mut [0; MAX_INTEGER_TEXT]).to_vec()
    }

    /// Returns the number of bytes that [`push_item`] appends for this item.
    #[inline]
    pub fn encoded_len(self) -> usize {
        match self {
            Self::Int(0..=MAX_SMALL_INTEGER) => 1,
            Self::Int(number) => 1 + integer_bytes(number),
            Self::Str(text) if text.len() <= MAX_SHORT_STRING_LEN => 1 + text.len(),
            Self::Str(text) if text.len() <= usize::from(u16::MAX) => 3 + text.len(),
            Self::Str(text) => 5 + text.len(),
        }
    }
}

/// Appends `text` to a packed run, as an integer if it is a canonical decimal number.
#[inline]
pub(crate) fn push(out: &mut Vec<u8>, text: &[u8]) {
    push_item(out, Item::of(text));
}

/// Appends an element to a packed run. An `Item::Str` must not hold a canonical decimal number.
#[inline]
pub(crate) fn push_item(out: &mut Vec<u8>, item: Item<'_>) {
    match item {
        Item::Int(number @ 0..=MAX_SMALL_INTEGER) => out.push(SMALL_INTEGER_TAG + number as u8),
        Item::Int(number) => {
            let bytes = integer_bytes(number);
            out.push(INTEGER_TAG + bytes as u8 - 1);
            out.extend_from_slice(&number.to_le_bytes()[..bytes]);
        }
        Item::Str(text) => {
            debug_assert!(parse_canonical(text).is_none());
            if text.len() <= MAX_SHORT_STRING_LEN {
                out.push(text.len() as u8);
            } else if let Ok(length) = u16::try_from(text.len()) {
                out.push(LENGTH_16);
                out.extend_from_slice(&length.to_le_bytes());
            } else {
                let length =
                    u32::try_from(text.len()).unwrap_or_else(|_| panic!("element too large: {} bytes", text.len()));
                out.push(LENGTH_32);
                out.extend_from_slice(&length.to_le_bytes());
            }
            out.extend_from_slice(text);
        }
    }
}

/// Returns the first element of a run and its encoded size, or `None` if the run is empty.
#[inline(always)]
pub(crate) fn first(run: &[u8]) -> Option<(Item<'_>, usize)> {
    let (&tag, rest) = run.split_first()?;
    Some(match tag {
        0..=191 => (Item::Str(&rest[..usize::from(tag)]), 1 + usize::from(tag)),
        INTEGER_TAG..SMALL_INTEGER_TAG => {
            let bytes = usize::from(tag - INTEGER_TAG) + 1;
            // A read of fixed size needs no `memcpy` call. The shifts drop the bytes of later elements.
            let word = rest.first_chunk().map_or_else(|| short_word(rest), |word| i64::from_le_bytes(*word));
            let excess = 64 - 8 * bytes;
            (Item::Int(word << excess >> excess), 1 + bytes)
        }
        SMALL_INTEGER_TAG..LENGTH_16 => (Item::Int(i64::from(tag - SMALL_INTEGER_TAG)), 1),
        LENGTH_16 => {
            let length = usize::from(u16::from_le_bytes([rest[0], rest[1]]));
            (Item::Str(&rest[2..2 + length]), 3 + length)
        }
        LENGTH_32 => {
            let length = u32::from_le_bytes([rest[0], rest[1], rest[2], rest[3]]) as usize;
            (Item::Str(&rest[4..4 + length]), 5 + length)
        }
    })
}

/// Reads fewer than eight bytes as a little-endian number.
#[inline(never)]
fn short_word(bytes: &[u8]) -> i64 {
    bytes.iter().rev().fold(0, |word, byte| word << 8 | i64::from(*byte))
}

/// An iterator over the elements of a run.
#[derive(Clone, Debug)]
pub struct Items<'a> {
    run: &'a [u8],
    at: usize,
}

/// Iterates over the elements of a run.
#[inline]
pub(crate) fn items(run: &[u8]) -> Items<'_> {
    Items { run, at: 0 }
}

impl Items<'_> {
    /// Returns the offset of the next element in the run.
    #[inline]
    pub fn offset(&self) -> usize {
        self.at
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Item<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Item<'a>> {
        let (item, length) = first(&self.run[self.at..])?;
        self.at += length;
        Some(item)
    }
}

/// Parses `text` if it is the canonical decimal form of an `i64`.
#[inline]
pub fn parse_canonical(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    let ([b'1'..=b'9', ..] | [b'0']) = digits else { return None };
    if digits.len() >= MAX_INTEGER_TEXT || (negative && digits == b"0") {
        return None;
    }
    let mut magnitude = 0u64;
    for digit in digits {
        let digit = digit.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        magnitude = magnitude * 10 + u64::from(digit);
    }
    if negative { 0i64.checked_sub_unsigned(magnitude) } else { i64::try_from(magnitude).ok() }
}

#[inline]
fn write_integer(number: i64, room: &mut IntegerText) -> &[u8] {
    let mut at = room.len();
    let mut magnitude = number.unsigned_abs();
    loop {
        at -= 1;
        room[at] = b'0' + (magnitude % 10) as u8;
        magnitude /= 10;
        if magnitude == 0 {
            break;
        }
    }
    if number < 0 {
        at -= 1;
        room[at] = b'-';
    }
    &room[at..]
}

/// Returns the minimum number of bytes that hold `number` in two's complement.
#[inline]
fn integer_bytes(number: i64) -> usize {
    let significant = 65 - (if number < 0 { !number } else { number }).leading_zeros() as usize;
    significant.div_ceil(8)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn round_trip(text: &[u8]) {
        let mut run = Vec::new();
        push(&mut run, text);
        assert_eq!(run.len(), Item::of(text).encoded_len());
        let (item, length) = first(&run).expect("an element");
        assert_eq!((item.to_vec(), length, item.text_len()), (text.to_vec(), run.len(), text.len()));
    }

    #[test]
    fn integers_of_every_size_round_trip() {
        for shift in 0..64 {
            for near in -2i64..=2 {
                for number in [(1i64 << shift).wrapping_add(near), (1i64 << shift).wrapping_neg().wrapping_add(near)] {
                    let text = number.to_string();
                    assert_eq!(parse_canonical(text.as_bytes()), Some(number));
                    round_trip(text.as_bytes());
                }
            }
        }
    }

    #[test]
    fn non_canonical_numbers_stay_strings() {
        for text in [
            "",
            "-",
            "-0",
            "00",
            "01",
            "+1",
            "1 ",
            "9223372036854775808",
            "-9223372036854775809",
            "99999999999999999999",
        ] {
            assert_eq!(parse_canonical(text.as_bytes()), None, "{text}");
            round_trip(text.as_bytes());
        }
    }

    #[test]
    fn strings_of_every_length_class_round_trip() {
        for length in [0, 1, 63, 64, 190, 191, 192, 255, 256, 65_535, 65_536, 70_000] {
            round_trip(&vec![b'x'; length]);
        }
    }

    proptest! {
        #[test]
        fn any_sequence_of_texts_round_trips(texts: Vec<Vec<u8>>) {
            let mut run = Vec::new();
            texts.iter().for_each(|text| push(&mut run, text));
            prop_assert_eq!(items(&run).map(Item::to_vec).collect::<Vec<_>>(), texts);
        }
    }
}
