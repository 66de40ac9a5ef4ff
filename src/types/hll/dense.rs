//! The dense HyperLogLog encoding: 16384 registers of 6 bits. The first is in the lowest bits of the first byte, and
//! four registers fill three bytes.

use super::estimate::Histogram;
use super::{HEADER_BYTES, REGISTER_VALUES, REGISTERS, RegisterUpdate, Registers};
use crate::base::simd::vectorised;

const BITS: usize = 6;
const MASK: u32 = (1 << BITS) - 1;
const REGISTERS_BYTES: usize = REGISTERS * BITS / 8;
/// Length of a dense value.
pub(super) const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS_BYTES;

/// The number of groups of four registers.
const GROUPS: usize = REGISTERS / 4;

/// All registers, with a byte for each. Register `i` is `planes[i % 4][i / 4]`: that saves the shuffles which would take
/// most of the time of a vectorised [`merge`] or [`pack`].
#[derive(Clone, Debug)]
pub(super) struct Unpacked {
    planes: [[u8; GROUPS]; 4],
}

impl Unpacked {
    pub(super) const ZERO: Unpacked = Unpacked { planes: [[0; GROUPS]; 4] };

    /// Sets a register to `value`, unless it is already larger.
    #[inline]
    pub(super) fn raise(&mut self, index: usize, value: u8) {
        let register = &mut self.planes[index % 4][index / 4];
        *register = value.max(*register);
    }

    pub(super) fn in_order(&self) -> Registers {
        let mut registers = [0; REGISTERS];
        vectorised(
            #[inline(always)]
            || {
                let [first, second, third, fourth] = &self.planes;
                for (at, group) in registers.as_chunks_mut::<4>().0.iter_mut().enumerate() {
                    [group[0], group[1], group[2], group[3]] = [first[at], second[at], third[at], fourth[at]];
                }
            },
        );
        registers
    }
}

/// Unpacks four registers from three bytes.
#[inline(always)]
fn unpack([a, b, c]: [u8; 3]) -> [u8; 4] {
    [a & 63, a >> 6 | (b & 15) << 2, b >> 4 | (c & 3) << 4, c >> 2]
}

#[inline]
fn packed_group_mut(registers: &mut [u8], index: usize) -> &mut [u8; 3] {
    &mut registers.as_chunks_mut::<3>().0[index / 4]
}

/// Returns a register's value.
pub(super) fn get(registers: &[u8], index: usize) -> u8 {
    unpack(registers.as_chunks::<3>().0[index / 4])[index % 4]
}

/// Sets register number `hit.index` to the value `hit.pattern`, unless it is already at least that large. Returns
/// whether the register changed.
pub(super) fn raise(registers: &mut [u8], hit: RegisterUpdate) -> bool {
    if get(registers, hit.index) >= hit.pattern {
        return false;
    }
    let quad = packed_group_mut(registers, hit.index);
    let shift = hit.index % 4 * BITS;
    let word = u32::from_le_bytes([quad[0], quad[1], quad[2], 0]) & !(MASK << shift) | u32::from(hit.pattern) << shift;
    quad.copy_from_slice(&word.to_le_bytes()[..3]);
    true
}

/// Packs all registers of `from` into `registers`.
pub(super) fn pack(from: &Unpacked, registers: &mut [u8]) {
    let quads = registers.as_chunks_mut::<3>().0;
    vectorised(
        #[inline(always)]
        || {
            let [first, second, third, fourth] = &from.planes;
            for (at, quad) in quads[..GROUPS].iter_mut().enumerate() {
                let [a, b, c, d] = [first[at], second[at], third[at], fourth[at]];
                *quad = [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
            }
        },
    );
}

/// Merges the registers into `into`, keeping the maximum of each.
pub(super) fn merge(registers: &[u8], into: &mut Unpacked) {
    vectorised(
        #[inline(always)]
        || {
            let [first, second, third, fourth] = &mut into.planes;
            for (at, quad) in registers.as_chunks::<3>().0[..GROUPS].iter().enumerate() {
                let [a, b, c, d] = unpack([quad[0], quad[1], quad[2]]);
                first[at] = first[at].max(a);
                second[at] = second[at].max(b);
                third[at] = third[at].max(c);
                fourth[at] = fourth[at].max(d);
            }
        },
    );
}

/// Counts the unpacked registers that hold each value. Few values occur, so one vectorised pass for each is quicker than
/// an increment for each register.
pub(super) fn unpacked_histogram(registers: &Unpacked) -> Histogram {
    const LANES: usize = 64;
    // The count of a lane within a plane must fit in a byte.
    const { assert!(GROUPS / LANES < 256) };
    let mut histogram = [0; REGISTER_VALUES];
    vectorised(
        #[inline(always)]
        || {
            for plane in &registers.planes {
                let mut left = GROUPS as u32;
                for (value, total) in (0u8..).zip(&mut histogram) {
                    let mut counts = [0u8; LANES];
                    for row in plane.as_chunks::<LANES>().0 {
                        for (count, register) in counts.iter_mut().zip(row) {
                            *count += u8::from(*register == value);
                        }
                    }
                    let count: u32 = counts.iter().map(|count| u32::from(*count)).sum();
                    *total += count;
                    left -= count;
                    if left == 0 {
                        break;
                    }
                }
            }
        },
    );
    histogram
}

/// Counts the registers that hold each value.
pub(super) fn histogram(registers: &[u8]) -> Histogram {
    // Adjacent registers are often equal, and consecutive increments of one counter cannot overlap in the CPU. Four
    // separate histograms avoid that.
    let mut counts = [[0u32; REGISTER_VALUES]; 4];
    for quad in registers.as_chunks::<3>().0 {
        for (count, value) in counts.iter_mut().zip(unpack(*quad)) {
            count[usize::from(value)] += 1;
        }
    }
    std::array::from_fn(|value| counts.iter().map(|count| count[value]).sum())
}
