//! Stream entry IDs: two 64-bit numbers written as `ms-seq`, and the parsing of their forms in commands.
//!
//! Accepts exactly what Redis 7.0 accepts, including the unusual number formats that its `strtoull` fallback allows.

use std::cmp::Ordering;
use std::fmt;

/// Maximum length of a formatted ID: two 20-digit numbers and a dash.
pub(crate) const MAX_ID_TEXT: usize = 41;

/// Maximum length of a text that can parse as an ID. Redis's buffer has 128 bytes, including the terminator.
const MAX_PARSED_ID_LEN: usize = 127;

/// An entry's ID. Ordered by time, then by sequence number.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Id {
    pub ms: u64,
    pub seq: u64,
}

impl Id {
    pub const MIN: Self = Self { ms: 0, seq: 0 };
    pub const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    #[inline]
    pub const fn new(ms: u64, seq: u64) -> Self {
        Self { ms, seq }
    }

    #[inline]
    const fn number(self) -> u128 {
        (self.ms as u128) << 64 | self.seq as u128
    }

    #[inline]
    const fn of_number(number: u128) -> Self {
        Self { ms: (number >> 64) as u64, seq: number as u64 }
    }

    /// Returns the next ID, or `None` for the maximum ID.
    #[inline]
    pub fn next(self) -> Option<Self> {
        self.number().checked_add(1).map(Self::of_number)
    }

    /// Returns the previous ID, or `None` for 0-0.
    #[inline]
    pub fn prev(self) -> Option<Self> {
        self.number().checked_sub(1).map(Self::of_number)
    }

    /// Returns the ID as stored in RDB data: big endian, so that the bytes sort like the IDs.
    pub fn to_bytes(self) -> [u8; 16] {
        self.number().to_be_bytes()
    }

    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        Self::of_number(u128::from_be_bytes(bytes))
    }

    /// Formats the ID as `ms-seq` into `room`.
    #[inline]
    pub fn text(self, room: &mut [u8; MAX_ID_TEXT]) -> &[u8] {
        let mut digits = itoa::Buffer::new();
        let ms = digits.format(self.ms).as_bytes();
        let dash = ms.len();
        room[..dash].copy_from_slice(ms);
        room[dash] = b'-';
        let seq = digits.format(self.seq).as_bytes();
        let end = dash + 1 + seq.len();
        room[dash + 1..end].copy_from_slice(seq);
        &room[..end]
    }

    /// Parses `ms-seq`, or `ms` with `missing_seq` as the sequence number. Rejects `-` and `+`.
    #[inline]
    pub fn parse(text: &[u8], missing_seq: u64) -> Option<Self> {
        match parse_parts(text)? {
            (ms, Sequence::Given(seq)) => Some(Self { ms, seq }),
            (ms, Sequence::Missing) => Some(Self { ms, seq: missing_seq }),
            (_, Sequence::Star) => None,
        }
    }

    /// Like [`Id::parse`], but also accepts `-` and `+` for the minimum and maximum ID.
    #[inline]
    pub fn parse_or_edge(text: &[u8], missing_seq: u64) -> Option<Self> {
        match text {
            b"-" => Some(Self::MIN),
            b"+" => Some(Self::MAX),
            _ => Self::parse(text, missing_seq),
        }
    }

    /// Parses the start of a range like [`Id::parse_or_edge`]. A leading `(` excludes the ID.
    pub fn parse_start(text: &[u8]) -> Result<Self, BoundError> {
        match parse_bound(text, 0)? {
            (id, Bound::Included) => Ok(id),
            (id, Bound::Excluded) => id.next().ok_or(BoundError::Empty),
        }
    }

    /// Parses the end of a range like [`Id::parse_start`]. A missing sequence number means the maximum.
    pub fn parse_end(text: &[u8]) -> Result<Self, BoundError> {
        match parse_bound(text, u64::MAX)? {
            (id, Bound::Included) => Ok(id),
            (id, Bound::Excluded) => id.prev().ok_or(BoundError::Empty),
        }
    }
}

impl Ord for Id {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.number().cmp(&other.number())
    }
}

impl PartialOrd for Id {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

impl fmt::Debug for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Why a range bound is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BoundError {
    /// The text is not a stream ID. The error reply is "Invalid stream ID specified as stream command argument".
    InvalidId,
    /// The bound excludes the maximum ID as a start, or the minimum ID as an end. The error reply is "invalid start ID
    /// for the interval" or "invalid end ID for the interval".
    Empty,
}

enum Bound {
    Included,
    Excluded,
}

fn parse_bound(text: &[u8], missing_seq: u64) -> Result<(Id, Bound), BoundError> {
    let (id, bound) = match text {
        [b'(', rest @ ..] if !rest.is_empty() => (Id::parse(rest, missing_seq), Bound::Excluded),
        _ => (Id::parse_or_edge(text, missing_seq), Bound::Included),
    };
    Ok((id.ok_or(BoundError::InvalidId)?, bound))
}

/// The ID argument of XADD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewId {
    /// `*`: generated from the clock.
    Auto,
    /// `ms-*`: the next sequence number in that millisecond.
    AutoSeq {
        ms: u64,
    },
    Given(Id),
}

impl NewId {
    #[inline]
    pub fn parse(text: &[u8]) -> Option<Self> {
        if text == b"*" {
            return Some(Self::Auto);
        }
        Some(match parse_parts(text)? {
            (ms, Sequence::Given(seq)) => Self::Given(Id { ms, seq }),
            (ms, Sequence::Missing) => Self::Given(Id { ms, seq: 0 }),
            (ms, Sequence::Star) => Self::AutoSeq { ms },
        })
    }

    /// Returns the ID for an entry that follows `last`, or `None` if it would not be greater.
    ///
    /// If the clock goes backwards, the last entry's time is used until the clock catches up.
    #[inline]
    pub fn resolve(self, last: Id, now_ms: u64) -> Option<Id> {
        let id = match self {
            Self::Auto if now_ms > last.ms => Id { ms: now_ms, seq: 0 },
            Self::Auto => last.next()?,
            Self::AutoSeq { ms } if ms == last.ms => Id { ms, seq: last.seq.checked_add(1)? },
            Self::AutoSeq { ms } => Id { ms, seq: 0 },
            Self::Given(id) => id,
        };
        (id > last).then_some(id)
    }
}

enum Sequence {
    Given(u64),
    Missing,
    Star,
}

#[inline]
fn parse_parts(text: &[u8]) -> Option<(u64, Sequence)> {
    if text.len() > MAX_PARSED_ID_LEN {
        return None;
    }
    // Redis reads the text as a C string.
    let text = text.split(|&byte| byte == 0).next()?;
    let Some(dash) = text.iter().position(|&byte| byte == b'-') else {
        return Some((parse_number(text)?, Sequence::Missing));
    };
    let ms = parse_number(&text[..dash])?;
    match &text[dash + 1..] {
        b"*" => Some((ms, Sequence::Star)),
        seq => Some((ms, Sequence::Given(parse_number(seq)?))),
    }
}

/// Parses a number as Redis's `string2ull` does.
#[inline]
fn parse_number(text: &[u8]) -> Option<u64> {
    if text.is_empty() || !text.iter().all(u8::is_ascii_digit) {
        return parse_with_strtoull_rules(text);
    }
    text.iter().try_fold(0u64, |value, &byte| value.checked_mul(10)?.checked_add(u64::from(byte - b'0')))
}

/// Parses the other forms that `strtoull` accepts: digits with leading whitespace or a sign. A negative number wraps
/// around, unless it is a canonical `i64`, which Redis rejects.
#[cold]
fn parse_with_strtoull_rules(text: &[u8]) -> Option<u64> {
    if crate::types::packed::parse_canonical(text).is_some() {
        return None;
    }
    let blanks = text.iter().take_while(|byte| matches!(byte, b' ' | b'\t'..=b'\r')).count();
    let (negative, digits) = match &text[blanks..] {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let magnitude = parse_number(digits)?;
    Some(if negative { magnitude.wrapping_neg() } else { magnitude })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_id_syntax_is_parsed() {
        assert_eq!(Id::parse(b"5-7", 0), Some(Id::new(5, 7)));
        assert_eq!(Id::parse(b"5", 9), Some(Id::new(5, 9)));
        assert_eq!(Id::parse(b"007-01", 9), Some(Id::new(7, 1)));
        assert_eq!(Id::parse(b"+5- 7", 9), Some(Id::new(5, 7)));
        assert_eq!(Id::parse(b"5\0rest", 9), Some(Id::new(5, 9)));
        assert_eq!(Id::parse(b"18446744073709551615-18446744073709551615", 0), Some(Id::MAX));
        for wrong in
            [&b"-"[..], b"+", b"", b"-5", b"5-", b"5--7", b"5-*", b"a", b"18446744073709551616", b"1-2-3", &[b'1'; 128]]
        {
            assert_eq!(Id::parse(wrong, 0), None, "{wrong:?}");
        }
        assert_eq!(Id::parse(b"5--07", 0), Some(Id::new(5, 7u64.wrapping_neg())));
        assert_eq!(Id::parse_or_edge(b"-", 0), Some(Id::MIN));
        assert_eq!(Id::parse_or_edge(b"+", 0), Some(Id::MAX));
    }

    #[test]
    fn range_bounds_are_parsed() {
        assert_eq!(Id::parse_start(b"(5"), Ok(Id::new(5, 1)));
        assert_eq!(Id::parse_start(b"(5-18446744073709551615"), Ok(Id::new(6, 0)));
        assert_eq!(Id::parse_end(b"(5"), Ok(Id::new(5, u64::MAX - 1)));
        assert_eq!(Id::parse_end(b"5"), Ok(Id::new(5, u64::MAX)));
        assert_eq!(Id::parse_end(b"(5-0"), Ok(Id::new(4, u64::MAX)));
        assert_eq!(Id::parse_end(b"(0-0"), Err(BoundError::Empty));
        assert_eq!(Id::parse_start(b"(18446744073709551615-18446744073709551615"), Err(BoundError::Empty));
        for wrong in [&b"("[..], b"(-", b"(+", b"((1", b"*"] {
            assert_eq!(Id::parse_start(wrong), Err(BoundError::InvalidId));
        }
    }

    #[test]
    fn xadd_ids_are_parsed_and_resolved() {
        let last = Id::new(100, 5);
        assert_eq!(NewId::parse(b"*"), Some(NewId::Auto));
        assert_eq!(NewId::parse(b"7-*"), Some(NewId::AutoSeq { ms: 7 }));
        assert_eq!(NewId::parse(b"7"), Some(NewId::Given(Id::new(7, 0))));
        assert_eq!(NewId::parse(b"**"), None);
        assert_eq!(NewId::parse(b"-"), None);
        assert_eq!(NewId::Auto.resolve(last, 101), Some(Id::new(101, 0)));
        assert_eq!(NewId::Auto.resolve(last, 50), Some(Id::new(100, 6)));
        assert_eq!(NewId::Auto.resolve(Id::new(100, u64::MAX), 50), Some(Id::new(101, 0)));
        assert_eq!(NewId::Auto.resolve(Id::MAX, 50), None);
        assert_eq!(NewId::AutoSeq { ms: 100 }.resolve(last, 0), Some(Id::new(100, 6)));
        assert_eq!(NewId::AutoSeq { ms: 101 }.resolve(last, 0), Some(Id::new(101, 0)));
        assert_eq!(NewId::AutoSeq { ms: 99 }.resolve(last, 0), None);
        assert_eq!(NewId::AutoSeq { ms: 100 }.resolve(Id::new(100, u64::MAX), 0), None);
        assert_eq!(NewId::AutoSeq { ms: 0 }.resolve(Id::MIN, 0), Some(Id::new(0, 1)));
        assert_eq!(NewId::Given(last).resolve(last, 0), None);
        assert_eq!(NewId::Given(Id::new(100, 6)).resolve(last, 0), Some(Id::new(100, 6)));
        assert_eq!(NewId::Given(Id::MIN).resolve(Id::MIN, 0), None);
    }

    #[test]
    fn ids_are_formatted_as_text() {
        assert_eq!(Id::new(15, 3).text(&mut [0; MAX_ID_TEXT]), b"15-3");
        assert_eq!(Id::MAX.text(&mut [0; MAX_ID_TEXT]).len(), MAX_ID_TEXT);
        assert_eq!(Id::from_bytes(Id::new(15, 3).to_bytes()), Id::new(15, 3));
    }
}
