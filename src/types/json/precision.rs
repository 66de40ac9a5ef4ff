//! The floating-point formats to which `JSON.SET ... FPHA` rounds the numbers of arrays.

use half::{bf16, f16};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Precision {
    Bf16,
    F16,
    F32,
    F64,
}

/// The significant digits that identify every 16-bit float.
const MAX_DIGITS_OF_16_BITS: usize = 5;

impl Precision {
    /// Returns the name in Redis's error messages.
    pub(super) fn name(self) -> &'static str {
        match self {
            Precision::Bf16 => "BF16",
            Precision::F16 => "F16",
            Precision::F32 => "F32",
            Precision::F64 => "F64",
        }
    }

    fn nearest(self, number: f64) -> f64 {
        match self {
            Precision::Bf16 => bf16::from_f64(number).to_f64(),
            Precision::F16 => f16::from_f64(number).to_f64(),
            Precision::F32 => f64::from(number as f32),
            Precision::F64 => number,
        }
    }

    /// Rounds `number` to this format, and returns the short decimal by which Redis prints the result. It is infinite if
    /// the number is out of range.
    pub(super) fn round(self, number: f64) -> f64 {
        let nearest = self.nearest(number);
        match self {
            Precision::F32 => ryu::Buffer::new().format(nearest as f32).parse().unwrap_or(nearest),
            Precision::Bf16 | Precision::F16 if nearest.fract() != 0.0 => (0..MAX_DIGITS_OF_16_BITS)
                .filter_map(|decimals| format!("{nearest:.decimals$e}").parse().ok())
                .find(|short| self.nearest(*short) == nearest)
                .unwrap_or(nearest),
            Precision::Bf16 | Precision::F16 | Precision::F64 => nearest,
        }
    }
}
