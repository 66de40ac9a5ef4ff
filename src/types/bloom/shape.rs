//! The parameters of one layer: how they follow from a capacity and an error rate, and which bits an item has.
//!
//! Every constant and rounding step here is part of the format. Changing one changes the answers of a filter that moves
//! between Basalt and Redis.

use std::f64::consts::LN_2;

use super::{MAX_BYTES, Refusal};
use crate::types::murmur::{murmur_hash_2, murmur_hash_64a};

/// The square of ln 2, to the 15 digits that reproduce the bits per item in Redis's dumps.
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;
const SEED_64: u64 = 0xc6a4_a793_5bd1_e995;
const SEED_32: u32 = 0x9747_b28c;

/// The most hashes per item. The smallest positive error rate needs 1075.
const MAX_HASHES: u32 = 1100;
/// The largest capacity or item count of a layer: far more than its bits can hold, and no sum over layers overflows.
pub(super) const MAX_ITEMS: u64 = 1 << 48;

/// The option flags of a filter, as they are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Options(u8);

impl Options {
    /// Sizes are not rounded up to a power of two. Only the first versions of RedisBloom rounded.
    const EXACT_SIZE: u8 = 1;
    /// The capacity of a new layer is taken as the binary logarithm of its size. No command sets this flag.
    const CAPACITY_IS_LOG_SIZE: u8 = 2;
    const HASH_64: u8 = 4;
    const NON_SCALING: u8 = 8;
    const ALL: u8 = 15;

    /// Returns the options of a new filter.
    pub(super) fn new(scales: bool) -> Options {
        Options(Self::EXACT_SIZE | Self::HASH_64 | if scales { 0 } else { Self::NON_SCALING })
    }

    /// Returns `None` if a flag is unknown.
    pub(crate) fn from_bits(bits: u64) -> Option<Options> {
        (bits <= u64::from(Self::ALL)).then_some(Options(bits as u8))
    }

    pub(crate) fn bits(self) -> u8 {
        self.0
    }

    pub(crate) fn scales(self) -> bool {
        !self.has(Self::NON_SCALING)
    }

    pub(crate) fn hash_width(self) -> u32 {
        if self.has(Self::HASH_64) { 64 } else { 32 }
    }

    fn has(self, flag: u8) -> bool {
        self.0 & flag != 0
    }
}

/// The two hashes of an item, from which its positions in every layer follow.
#[derive(Clone, Copy)]
pub(super) struct ItemHash {
    first: u64,
    step: u64,
}

impl ItemHash {
    #[inline]
    pub(super) fn of(item: &[u8], options: Options) -> ItemHash {
        if options.has(Options::HASH_64) {
            let first = murmur_hash_64a(item, SEED_64);
            ItemHash { first, step: murmur_hash_64a(item, first) }
        } else {
            let first = murmur_hash_2(item, SEED_32);
            ItemHash { first: first.into(), step: murmur_hash_2(item, first).into() }
        }
    }
}

/// The fixed parameters of a layer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Shape {
    /// The number of items after which the layer is full.
    pub capacity: u64,
    pub error_rate: f64,
    pub bits_per_item: f64,
    pub bits: u64,
    pub hashes: u32,
    /// If not 0, only the first 2 to the power of this many bits are used.
    pub log_bits: u8,
}

impl Shape {
    /// Returns the smallest shape that holds `capacity` items at `error_rate`.
    pub(super) fn fitting(mut capacity: u64, error_rate: f64, options: Options) -> Result<Shape, Refusal> {
        if capacity == 0 || !is_rate(error_rate) {
            return Err(Refusal::Invalid);
        }
        let bits_per_item = -error_rate.ln() / LN_2_SQUARED;
        let needed = capacity as f64 * bits_per_item;
        if needed > (MAX_BYTES * 8) as f64 {
            return Err(Refusal::TooLarge);
        }
        let (mut bits, mut log_bits) = ((needed as u64).max(1), 0);
        if options.has(Options::CAPACITY_IS_LOG_SIZE) {
            log_bits = u8::try_from(capacity).map_err(|_| Refusal::TooLarge)?;
            bits = 1_u64.checked_shl(log_bits.into()).ok_or(Refusal::TooLarge)?;
            capacity = (bits as f64 / bits_per_item) as u64;
        } else if !options.has(Options::EXACT_SIZE) {
            log_bits = bits.ilog2() as u8 + 1;
            bits = 1 << log_bits;
            capacity += ((bits as f64 - needed).trunc() / bits_per_item) as u64;
        }
        let (bits, hashes) = (bits.next_multiple_of(64), hashes_for(bits_per_item));
        let shape = Shape { capacity, error_rate, bits_per_item, bits, hashes, log_bits };
        if shape.is_valid() { Ok(shape) } else { Err(Refusal::Invalid) }
    }

    /// Returns whether the parameters agree with each other, so that every position is within the layer.
    pub(super) fn is_valid(&self) -> bool {
        (1..=MAX_ITEMS).contains(&self.capacity)
            && is_rate(self.error_rate)
            && (1..=MAX_HASHES).contains(&self.hashes)
            && self.hashes == hashes_for(self.bits_per_item)
            && self.bits.is_multiple_of(8)
            && self.bits.checked_ilog2().is_some_and(|most| u32::from(self.log_bits) <= most)
    }

    pub(crate) fn bytes(&self) -> usize {
        (self.bits / 8) as usize
    }

    /// Returns the positions of an item's bits.
    #[inline]
    pub(super) fn positions(&self, hash: ItemHash) -> impl Iterator<Item = u64> + use<> {
        let modulus = if self.log_bits == 0 { self.bits } else { 1 << self.log_bits };
        (0..u64::from(self.hashes)).map(move |n| hash.first.wrapping_add(n.wrapping_mul(hash.step)) % modulus)
    }
}

fn is_rate(rate: f64) -> bool {
    rate > 0.0 && rate < 1.0
}

fn hashes_for(bits_per_item: f64) -> u32 {
    (LN_2 * bits_per_item).ceil() as u32
}
