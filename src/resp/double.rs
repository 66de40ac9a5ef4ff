//! Formats floating point numbers as Redis 7.2 does: with the fewest digits that identify the value, and an exponent
//! where that is shorter.
//!
//! The format follows `d2string` in `util.c` of Redis 7.2, and the functions it calls in `fpconv_dtoa.c`.

use std::fmt::{self, Write};
use std::ops::Deref;

use crate::types::numbers::{as_integer, parts_of_double};

/// The size of the text buffer. The longest text consists of a sign, `0.`, six zeros and 17 digits.
const MAX_BYTES: usize = 32;

/// A number as text, without an allocation.
#[derive(Clone, Copy)]
pub struct DoubleText {
    bytes: [u8; MAX_BYTES],
    len: u8,
}

impl DoubleText {
    /// Formats `value`, with Redis's spelling of `inf`, `-inf` and `nan`. An integer is written without an exponent if
    /// its magnitude is at most 2^62, or if it has at most seven trailing zeros.
    pub fn of(value: f64) -> Self {
        let mut text = Self { bytes: [0; MAX_BYTES], len: 0 };
        if value.is_sign_negative() && !value.is_nan() {
            text.push(b"-");
        }
        match as_integer(value.abs()) {
            Some(whole) => text.push(itoa::Buffer::new().format(whole).as_bytes()),
            None if value.is_nan() => text.push(b"nan"),
            None if value.is_infinite() => text.push(b"inf"),
            None => text.push_digits(&Digits::shortest(value.abs())),
        }
        text
    }

    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }

    #[inline]
    fn push(&mut self, part: &[u8]) {
        self.bytes[usize::from(self.len)..][..part.len()].copy_from_slice(part);
        self.len += part.len() as u8;
    }

    fn push_digits(&mut self, number: &Digits) {
        const ZEROS: &[u8] = b"0000000";
        let (digits, last) = (&number.bytes[..number.len], number.last_exponent);
        let exponent = last + digits.len() as i32 - 1;
        if (0..=7).contains(&last) {
            self.push(digits);
            self.push(&ZEROS[..last as usize]);
        } else if last > 0 || last <= -7 && exponent.abs() >= 4 {
            self.push_with_point(digits, 1);
            self.push(if exponent < 0 { b"e-" } else { b"e+" });
            self.push(itoa::Buffer::new().format(exponent.abs()).as_bytes());
        } else if exponent < 0 {
            self.push(b"0.");
            self.push(&ZEROS[..(-exponent - 1) as usize]);
            self.push(digits);
        } else {
            self.push_with_point(digits, exponent as usize + 1);
        }
    }

    fn push_with_point(&mut self, digits: &[u8], whole: usize) {
        self.push(&digits[..whole]);
        if whole < digits.len() {
            self.push(b".");
            self.push(&digits[whole..]);
        }
    }
}

/// The significant digits of a positive number that is not printed as an integer.
#[derive(Debug, PartialEq, Eq)]
struct Digits {
    bytes: [u8; MAX_BYTES],
    len: usize,
    /// The decimal exponent of the last digit.
    last_exponent: i32,
}

impl Digits {
    /// Returns the fewest digits that identify `value`.
    fn shortest(value: f64) -> Digits {
        let digits = Digits::parse(ryu::Buffer::new().format_finite(value));
        // A value has as many decimal places as binary ones. If only the last is dropped, it is a 5, and two texts are
        // equally near. Ryu then picks the even one, and the standard library the greater one.
        let (mantissa, exponent) = parts_of_double(value);
        let is_tie = digits.last_exponent == exponent + mantissa.trailing_zeros() as i32 + 1;
        if is_tie { Digits::with_ties_up(value) } else { digits }
    }

    #[cold]
    fn with_ties_up(value: f64) -> Digits {
        let mut text = DoubleText { bytes: [0; MAX_BYTES], len: 0 };
        write!(text, "{value:e}").unwrap_or_else(|_| panic!("{value:e} needs more than {MAX_BYTES} bytes"));
        Digits::parse(&text)
    }

    /// Parses a text such as `0.0125` or `1.25e-2`.
    fn parse(text: &str) -> Digits {
        let (mut bytes, mut len, mut last_exponent, mut is_fraction) = ([0; MAX_BYTES], 0, 0, false);
        for (at, byte) in text.bytes().enumerate() {
            match byte {
                b'.' => is_fraction = true,
                b'e' => {
                    last_exponent += text[at + 1..].parse::<i32>().unwrap_or(0);
                    break;
                }
                digit => {
                    bytes[len] = digit;
                    len += usize::from(len > 0 || digit != b'0');
                    last_exponent -= i32::from(is_fraction);
                }
            }
        }
        Digits { bytes, len, last_exponent }
    }
}

impl Write for DoubleText {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let len = self.len as usize;
        self.bytes.get_mut(len..len + text.len()).ok_or(fmt::Error)?.copy_from_slice(text.as_bytes());
        self.len += text.len() as u8;
        Ok(())
    }
}

impl Deref for DoubleText {
    type Target = str;

    fn deref(&self) -> &str {
        // The bytes are ASCII or come from whole `str`s, so this never fails.
        std::str::from_utf8(self.as_bytes()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_format_matches_redis() {
        let forms = [
            (3.0, "3"),
            (-0.0, "-0"),
            (0.1, "0.1"),
            (-2.5, "-2.5"),
            (1e17, "100000000000000000"),
            (4611686018427387904.0, "4611686018427387904"),
            (9223372036854775808.0, "9223372036854776000"),
            (1e19, "1e+19"),
            (1e20, "1e+20"),
            (1.5e20, "1.5e+20"),
            (1e300, "1e+300"),
            (1e-6, "0.000001"),
            (1e-7, "1e-7"),
            (1.5e-7, "1.5e-7"),
            (-1.25e-300, "-1.25e-300"),
            (2.7182818284590455, "2.7182818284590455"),
            (1234.567890123, "1234.567890123"),
            (12345.67, "12345.67"),
            (12345.678901234, "1.2345678901234e+4"),
            (0.00012345678, "1.2345678e-4"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
            (f64::NAN, "nan"),
        ];
        for (value, text) in forms {
            assert_eq!(&*DoubleText::of(value), text);
        }
    }

    #[test]
    fn the_digits_match_the_standard_library_also_in_ties() {
        let mut rng = crate::types::rng::Rng::new(1);
        for _ in 0..20_000 {
            let short = (rng.next_u64() >> rng.below(64)) as f64 / (1u64 << rng.below(40)) as f64;
            for value in [short, f64::from_bits(rng.next_u64() >> 1)] {
                if value.is_finite() && as_integer(value).is_none() {
                    assert_eq!(Digits::shortest(value), Digits::with_ties_up(value), "{value}");
                }
            }
        }
    }

    proptest! {
        #[test]
        fn every_formatted_number_parses_back_unchanged(bits: u64) {
            let value = f64::from_bits(bits);
            let read: f64 = DoubleText::of(value).parse().expect("a number");
            prop_assert!(read.to_bits() == value.to_bits() || value.is_nan() && read.is_nan());
        }

        #[test]
        fn every_formatted_fraction_parses_back_unchanged(digits in -(1i64 << 53)..1 << 53, scale in 0..24) {
            let value = digits as f64 / 10f64.powi(scale);
            prop_assert_eq!(DoubleText::of(value).parse::<f64>(), Ok(value));
        }
    }
}
