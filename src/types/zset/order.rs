//! The sort order of a sorted set (by score, then by name bytes), and range bounds.
//!
//! Invariants
//! - As in Redis, `-0.0` and `0.0` are equal. Scores are never NaN.
//! - If the [`Key`]s of two elements differ, they determine the order. Equal keys require a full comparison.
//!
//! Knows nothing about how elements are stored.

use std::cmp::Ordering;

use super::element::ElementRef;

/// A score and the first eight bytes of a name, combined into one comparable integer.
pub(super) type Key = u128;

/// Maps a score to an integer with the same ordering.
#[inline]
pub(super) fn score_key(score: f64) -> u64 {
    debug_assert!(!score.is_nan());
    let bits = if score == 0.0 { 0 } else { score.to_bits() };
    if bits >> 63 == 1 { !bits } else { bits | 1 << 63 }
}

/// Returns the first eight bytes of a name as a big-endian integer, padded with zeros.
#[inline]
pub(super) fn prefix(name: &[u8]) -> u64 {
    match name.first_chunk::<8>() {
        Some(first) => u64::from_be_bytes(*first),
        None => name.iter().rev().fold(0, |value, byte| value >> 8 | u64::from(*byte) << 56),
    }
}

#[inline]
pub(super) fn key(score: u64, name: &[u8]) -> Key {
    Key::from(score) << 64 | Key::from(prefix(name))
}

/// Returns the length of the common prefix of two names.
pub(super) fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// A search position in a sorted set: immediately before the place where an element with this score and name would be.
#[derive(Clone, Copy, Debug)]
pub struct Probe<'a> {
    pub score: u64,
    pub name: &'a [u8],
}

impl<'a> Probe<'a> {
    #[inline]
    pub fn of(score: f64, name: &'a [u8]) -> Self {
        Self { score: score_key(score), name }
    }

    /// Returns the position before all elements with this score.
    #[inline]
    pub fn before(score: f64) -> Self {
        Self { score: score_key(score), name: b"" }
    }

    /// Returns the position after all elements with this score.
    #[inline]
    pub fn after(score: f64) -> Self {
        Self { score: score_key(score) + 1, name: b"" }
    }

    /// Returns how `element` compares to this position.
    #[inline]
    pub fn order_of(&self, element: ElementRef<'_>) -> Ordering {
        score_key(element.score()).cmp(&self.score).then_with(|| element.name().cmp(self.name))
    }
}

/// A bound of a score range, as in ZRANGEBYSCORE. The infinities are ordinary scores.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ScoreBound {
    Included(f64),
    Excluded(f64),
}

impl ScoreBound {
    /// Returns the start position of a range with this lower bound.
    pub fn start(self) -> Probe<'static> {
        match self {
            Self::Included(score) => Probe::before(score),
            Self::Excluded(score) => Probe::after(score),
        }
    }

    /// Returns the end position of a range with this upper bound.
    pub fn end(self) -> Probe<'static> {
        match self {
            Self::Included(score) => Probe::after(score),
            Self::Excluded(score) => Probe::before(score),
        }
    }

    pub fn allows_as_min(self, score: f64) -> bool {
        match self {
            Self::Included(min) => score >= min,
            Self::Excluded(min) => score > min,
        }
    }

    pub fn allows_as_max(self, score: f64) -> bool {
        match self {
            Self::Included(max) => score <= max,
            Self::Excluded(max) => score < max,
        }
    }
}

/// A bound of a name range, as in ZRANGEBYLEX: `-`, `+`, `[name` or `(name`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LexBound<'a> {
    Lowest,
    Highest,
    Included(&'a [u8]),
    Excluded(&'a [u8]),
}

impl LexBound<'_> {
    pub fn allows_as_min(self, name: &[u8]) -> bool {
        match self {
            Self::Lowest => true,
            Self::Highest => false,
            Self::Included(min) => name >= min,
            Self::Excluded(min) => name > min,
        }
    }

    pub fn allows_as_max(self, name: &[u8]) -> bool {
        match self {
            Self::Lowest => false,
            Self::Highest => true,
            Self::Included(max) => name <= max,
            Self::Excluded(max) => name < max,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_order_as_scores_do() {
        let scores = [f64::NEG_INFINITY, f64::MIN, -1.5, -5e-324, 0.0, 5e-324, 1.0, 1.5, f64::MAX, f64::INFINITY];
        assert!(scores.is_sorted_by(|a, b| score_key(*a) < score_key(*b)));
        assert_eq!(score_key(-0.0), score_key(0.0));
        assert_eq!(score_key(f64::INFINITY) + 1, Probe::after(f64::INFINITY).score);
    }

    #[test]
    fn prefixes_never_contradict_names() {
        let names: [&[u8]; 8] = [b"", b"\0", b"a", b"a\0", b"ab", b"abcdefgh", b"abcdefghi", b"b"];
        assert!(names.is_sorted_by(|a, b| a < b && prefix(a) <= prefix(b)));
    }
}
