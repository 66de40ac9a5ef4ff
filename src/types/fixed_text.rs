//! Formats a binary fraction like C's `%.*f`, with 128-bit integers and without an allocation.

use std::ops::Range;

use super::float_text::drop_low_bits;
use super::numbers::parts_of_double;

/// Room for a sign, a point and the 39 digits of a `u128`.
const MAX_BYTES: usize = 41;

/// A number that is rounded to some decimal places, with ties to even. It has no trailing zeros and is never `-0`.
pub(crate) struct FixedText {
    bytes: [u8; MAX_BYTES],
    used: Range<usize>,
}

impl FixedText {
    /// Formats a value whose magnitude is below 2^53, with at most 22 decimal places.
    pub(crate) fn of(value: f64, decimals: u32) -> FixedText {
        let (mantissa, exponent) = parts_of_double(value);
        debug_assert!(exponent <= 0);
        FixedText::of_fraction(value < 0.0, mantissa, exponent.unsigned_abs(), decimals)
    }

    /// Formats `mantissa / 2^shift`. The product of `mantissa` and `10^decimals` must fit in 128 bits.
    pub(crate) fn of_fraction(is_negative: bool, mantissa: u64, shift: u32, decimals: u32) -> FixedText {
        let scaled = u128::from(mantissa) * 10u128.pow(decimals);
        let scaled = match shift {
            0 => scaled,
            1..=128 => drop_low_bits(scaled, shift, false),
            _ => 0,
        };
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(scaled).as_bytes();
        let (whole, fraction) = digits.split_at(digits.len().saturating_sub(decimals as usize));
        let (mut bytes, point) = ([b'0'; MAX_BYTES], MAX_BYTES - 1 - decimals as usize);
        bytes[point - whole.len()..point].copy_from_slice(whole);
        bytes[point] = b'.';
        bytes[MAX_BYTES - fraction.len()..].copy_from_slice(fraction);
        let mut start = point - whole.len().max(1);
        if is_negative && scaled != 0 {
            start -= 1;
            bytes[start] = b'-';
        }
        let end = (point + 1..MAX_BYTES).rfind(|at| bytes[*at] != b'0').map_or(point, |last| last + 1);
        FixedText { bytes, used: start..end }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes[self.used.clone()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::numbers::{general, general_17};
    use crate::types::rng::Rng;

    #[test]
    fn the_text_matches_the_standard_library() {
        let mut rng = Rng::new(1);
        let random =
            (0..5000).map(|_| (rng.next_u64() >> (11 + rng.below(53))) as f64 / (1u64 << rng.below(64)) as f64);
        let powers = (-30..16).map(|exponent| format!("1e{exponent}").parse::<f64>().expect("a number"));
        let edges = powers.chain([0.0]).flat_map(|power| [power.next_down(), power, power.next_up()]);
        for value in random.chain(edges).flat_map(|value| [value, -value]) {
            let expected = format!("{value:.17}");
            let expected = match expected.trim_end_matches('0').trim_end_matches('.') {
                "-0" => "0",
                text => text,
            };
            assert_eq!(str::from_utf8(FixedText::of(value, 17).as_bytes()), Ok(expected));
            assert_eq!(general_17(value), general(value, 17));
        }
    }
}
