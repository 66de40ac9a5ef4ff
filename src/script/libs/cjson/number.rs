//! Formats and parses numbers like C's `%.*g` and `strtod`. Plain decimals have exact fast paths, because libc would
//! dominate the conversion time.

use super::super::buffer::Bytes;
use super::super::stack::Stack;
use crate::base::sys;

const POWERS_OF_TEN: [u64; 18] = {
    let mut powers = [1; 18];
    let mut exponent = 1;
    while exponent < powers.len() {
        powers[exponent] = powers[exponent - 1] * 10;
        exponent += 1;
    }
    powers
};
/// The number of decimal digits up to which a double represents every integer exactly.
const MAX_EXACT_DIGITS: usize = 15;

/// Writes `number` with at most `precision` (1 to 14) significant digits.
pub(super) fn write<'call>(stack: &Stack<'call>, output: &mut Bytes<'call>, number: f64, precision: i32) {
    let Some((digits, decimals)) = round(number.abs(), precision as usize) else {
        return output.extend(stack, sys::format_general(&mut [0; 32], number, precision));
    };
    if number.is_sign_negative() {
        output.push(stack, b'-');
    }
    let mut text = itoa::Buffer::new();
    let text = text.format(digits).as_bytes();
    let (whole, fraction) = text.split_at(text.len().saturating_sub(decimals));
    output.extend(stack, if whole.is_empty() { b"0" } else { whole });
    if let Some(last) = fraction.iter().rposition(|&digit| digit != b'0') {
        output.extend(stack, &b".000"[..=decimals - fraction.len()]);
        output.extend(stack, &fraction[..=last]);
    }
}

/// Returns the rounded digits and the number of decimal places, or `None` if the number may need an exponent.
fn round(magnitude: f64, precision: usize) -> Option<(u64, usize)> {
    let (whole, limit) = (magnitude as i64, POWERS_OF_TEN[precision] as i64);
    if whole >= limit - 1 {
        return None;
    }
    if whole as f64 == magnitude {
        return Some((whole as u64, 0));
    }
    let decimals = match whole.checked_ilog10() {
        Some(exponent) => precision - 1 - exponent as usize,
        None => precision + [1e-1, 1e-2, 1e-3, 1e-4].iter().position(|&power| magnitude >= power)?,
    };
    // The number equals `mantissa / 2^shift`. The product of the mantissa and the power of ten has at most 53 + 57
    // bits, so it fits in a `u128`.
    let bits = magnitude.to_bits();
    let (mantissa, shift) = (bits & ((1 << 52) - 1) | 1 << 52, 1075 - (bits >> 52));
    let scaled = u128::from(mantissa) * u128::from(POWERS_OF_TEN[decimals]);
    let half_to_even = (1 << (shift - 1)) - 1 + (scaled >> shift & 1);
    Some((((scaled + half_to_even) >> shift) as u64, decimals))
}

/// Parses the number at the start of the zero-terminated `text`. Returns it with its length, which is zero if there is
/// no number.
pub(super) fn parse(text: &[u8]) -> (f64, usize) {
    parse_plain(text).unwrap_or_else(|| sys::strtod(text))
}

/// Parses a short plain decimal. The result is exact because the quotient of two exact doubles is correctly rounded.
fn parse_plain(text: &[u8]) -> Option<(f64, usize)> {
    let start = usize::from(text[0] == b'-');
    let (mut digits, mut point) = (0, None);
    for (length, &byte) in text[start..].iter().enumerate().take(MAX_EXACT_DIGITS + 1) {
        match byte {
            b'0'..=b'9' => digits = digits * 10 + i64::from(byte - b'0'),
            _ if length == 0 || byte.is_ascii_alphabetic() => break,
            b'.' if point.is_none() => point = Some(length + 1),
            _ => {
                let number = point.map_or(digits as f64, |point| digits as f64 / POWERS_OF_TEN[length - point] as f64);
                return Some((if start == 0 { number } else { -number }, start + length));
            }
        }
    }
    None
}
