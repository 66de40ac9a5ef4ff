//! HyperLogLog: an estimate of the number of distinct elements, stored in a string value in Redis's byte format.
//!
//! After the same additions and merges, the bytes and the estimate equal those of Redis 7.0, so DUMP, GET and
//! replication are compatible. The only difference is that more kinds of corruption are detected (runs beyond the last
//! register, an opcode without its second byte, a sparse value that is too long).
//!
//! A value is a 16-byte header followed by the registers:
//!
//! | bytes | header |
//! |---|---|
//! | 0 .. 4 | `HYLL` |
//! | 4 | 0 dense, 1 sparse |
//! | 5 .. 8 | zeros |
//! | 8 .. 16 | the cached estimate, little endian; the highest bit marks it as stale |
//!
//! Invariants
//! - The functions accept any bytes. Invalid data that a client wrote with SET yields an [`Error`], never a panic.
//! - A function that fails leaves a valid value valid.
//!
//! The hash is MurmurHash64A. The estimator is from Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog
//! sketches", arXiv:1702.01284. [`sparse`] describes the sparse opcodes.

mod dense;
mod estimate;
mod sparse;

pub(crate) use sparse::decode;

use super::murmur::murmur_hash_64a;
use dense::{DENSE_BYTES, Unpacked};

/// Number of hash bits that select an element's register.
const INDEX_BITS: u32 = 14;
/// Number of registers.
pub(crate) const REGISTERS: usize = 1 << INDEX_BITS;
/// Number of hash bits searched for the first set bit.
const PATTERN_BITS: u32 = 64 - INDEX_BITS;
/// Number of distinct values of a 6-bit register.
const REGISTER_VALUES: usize = 64;

const MAGIC: &[u8; 4] = b"HYLL";
const ENCODING_OFFSET: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const CACHED_COUNT_OFFSET: usize = 8;
const HEADER_BYTES: usize = 16;
/// The size of a sparse value that has an opcode of two bytes for each register. Commands copy sparse values.
const MAX_SPARSE_BYTES: usize = HEADER_BYTES + 2 * REGISTERS;
/// The flag in the last header byte that marks the cached estimate as stale.
const STALE_CACHE_FLAG: u8 = 0x80;

/// Redis's seed for hashing elements.
const SEED: u64 = 0xadc8_3b19;

/// Unpacked registers, one byte each.
pub(crate) type Registers = [u8; REGISTERS];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Dense,
    Sparse,
}

impl Encoding {
    /// Returns the name that PFDEBUG ENCODING reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Dense => "dense",
            Self::Sparse => "sparse",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// The string is not a HyperLogLog. Redis replies with `WRONGTYPE`.
    NotHyperLogLog,
    /// The header is valid but the registers are not. Redis replies with `INVALIDOBJ`.
    Corrupted,
}

impl Error {
    /// Returns the error text that Redis sends.
    pub fn message(self) -> &'static str {
        match self {
            Self::NotHyperLogLog => "WRONGTYPE Key is not a valid HyperLogLog string value.",
            Self::Corrupted => "INVALIDOBJ Corrupted HLL object detected",
        }
    }
}

/// Creates an empty sparse sketch with a valid cached estimate of 0.
pub(crate) fn create() -> Vec<u8> {
    let mut value = vec![0; HEADER_BYTES];
    value[..MAGIC.len()].copy_from_slice(MAGIC);
    value[ENCODING_OFFSET] = SPARSE;
    sparse::push_empty(&mut value);
    value
}

/// Validates the header and returns the encoding. Sparse registers are validated by the functions that read them.
pub(crate) fn validate(value: &[u8]) -> Result<Encoding, Error> {
    if value.len() < HEADER_BYTES || !value.starts_with(MAGIC) {
        return Err(Error::NotHyperLogLog);
    }
    match value[ENCODING_OFFSET] {
        DENSE if value.len() == DENSE_BYTES => Ok(Encoding::Dense),
        SPARSE if value.len() > MAX_SPARSE_BYTES => Err(Error::Corrupted),
        SPARSE => Ok(Encoding::Sparse),
        _ => Err(Error::NotHyperLogLog),
    }
}

/// Adds an element, and returns whether a register changed. The value becomes dense if the sparse encoding, including
/// the header, would exceed `sparse_max_bytes` (`hll-sparse-max-bytes`).
///
/// The caller must call [`invalidate_cache`] once after adding all elements of a command, even if the command only
/// created an empty value.
pub(crate) fn add(value: &mut Vec<u8>, element: &[u8], sparse_max_bytes: usize) -> Result<bool, Error> {
    let hit = RegisterUpdate::of(element);
    match validate(value)? {
        Encoding::Dense => Ok(hit.apply_to_dense(value)),
        Encoding::Sparse => sparse::raise(value, hit, sparse_max_bytes, &mut sparse::SearchHint::default()),
    }
}

/// Returns the cached estimate, or `None` if it is stale. The value must pass [`validate`].
pub(crate) fn cached_count(value: &[u8]) -> Option<u64> {
    let (cache, _) = value.get(CACHED_COUNT_OFFSET..)?.split_first_chunk::<8>()?;
    (cache[7] & STALE_CACHE_FLAG == 0).then_some(u64::from_le_bytes(*cache))
}

/// Caches an estimate in the value. As in Redis, an estimate of 2^63 or more sets the stale bit.
pub(crate) fn set_cached_count(value: &mut [u8], count: u64) {
    debug_assert!(validate(value).is_ok());
    value[CACHED_COUNT_OFFSET..HEADER_BYTES].copy_from_slice(&count.to_le_bytes());
}

/// Marks the cached estimate as stale.
pub(crate) fn invalidate_cache(value: &mut [u8]) {
    debug_assert!(validate(value).is_ok());
    value[HEADER_BYTES - 1] |= STALE_CACHE_FLAG;
}

/// Computes the estimate from the registers, ignoring the cache. Redis replies with it as an `i64`.
pub(crate) fn count(value: &[u8]) -> Result<u64, Error> {
    let histogram = match validate(value)? {
        Encoding::Dense => dense::histogram(&value[HEADER_BYTES..]),
        Encoding::Sparse => sparse::histogram(value)?,
    };
    Ok(estimate::cardinality(&histogram))
}

/// Converts the value to the dense encoding, keeping the cached estimate. Returns whether it was sparse.
pub(crate) fn convert_to_dense(value: &mut Vec<u8>) -> Result<bool, Error> {
    match validate(value)? {
        Encoding::Dense => Ok(false),
        Encoding::Sparse => {
            let mut registers = Unpacked::ZERO;
            sparse::merge(value, &mut registers)?;
            make_dense(value, &registers);
            Ok(true)
        }
    }
}

/// Overwrites the value's registers, in the dense encoding.
fn make_dense(value: &mut Vec<u8>, registers: &Unpacked) {
    value.resize(DENSE_BYTES, 0);
    value[ENCODING_OFFSET] = DENSE;
    dense::pack(registers, &mut value[HEADER_BYTES..]);
}

/// The union of several sketches: the maximum of each register.
#[derive(Clone, Debug)]
pub(crate) struct Union {
    registers: Box<Unpacked>,
    /// Whether any input was dense.
    dense: bool,
}

impl Default for Union {
    fn default() -> Self {
        Self { registers: Box::new(Unpacked::ZERO), dense: false }
    }
}

impl Union {
    /// Merges a value into the union. After an error the union is unusable.
    pub(crate) fn add(&mut self, value: &[u8]) -> Result<(), Error> {
        match validate(value)? {
            Encoding::Dense => {
                self.dense = true;
                dense::merge(&value[HEADER_BYTES..], &mut self.registers);
                Ok(())
            }
            Encoding::Sparse => sparse::merge(value, &mut self.registers),
        }
    }

    /// Returns the registers, which PFDEBUG GETREG reports for a union of one value.
    pub(crate) fn registers(&self) -> Registers {
        self.registers.in_order()
    }

    /// Estimates the union's cardinality, for PFCOUNT with several keys.
    pub(crate) fn count(&self) -> u64 {
        estimate::cardinality(&dense::unpacked_histogram(&self.registers))
    }

    /// Writes the union to `destination`, for PFMERGE. The destination must be one of the inputs, or new from
    /// [`create`]. It becomes dense if any input was dense, and its cached estimate is marked as stale.
    pub(crate) fn write_to(&self, destination: &mut Vec<u8>, sparse_max_bytes: usize) -> Result<(), Error> {
        let mut is_dense = validate(destination)? == Encoding::Dense || self.dense;
        if !is_dense {
            let mut trail = sparse::SearchHint::default();
            for (index, &pattern) in self.registers().iter().enumerate().filter(|(_, pattern)| **pattern > 0) {
                sparse::raise(destination, RegisterUpdate { index, pattern }, sparse_max_bytes, &mut trail)?;
                is_dense = validate(destination)? == Encoding::Dense;
                if is_dense {
                    break;
                }
            }
        }
        if is_dense {
            make_dense(destination, &self.registers);
        }
        invalidate_cache(destination);
        Ok(())
    }
}

/// Number of elements in the self-test, small enough not to block a shard for long.
const TEST_ELEMENTS: u64 = 10_000;
/// The size limit of the sparse encoding during PFSELFTEST, equal to the default of `hll-sparse-max-bytes`. A sparse
/// insertion takes linear time, so without a limit the test would take almost a second.
const TEST_SPARSE_BYTES: usize = 3000;
/// Maximum deviation of an estimate in the self-test, in standard errors.
const SELF_TEST_MAX_STANDARD_ERRORS: f64 = 6.0;

/// Runs PFSELFTEST: checks that both encodings agree and that their estimates are accurate. Returns a description of
/// any failure.
pub(crate) fn self_test(seed: u64) -> Result<(), String> {
    let (mut sparse, mut dense) = (create(), create());
    let failed = |error: Error| error.message().to_owned();
    convert_to_dense(&mut dense).map_err(failed)?;
    let standard_error = 1.04 / (REGISTERS as f64).sqrt();
    let mut checkpoint = 1;
    for number in 1..=TEST_ELEMENTS {
        let element = (number ^ seed).to_le_bytes();
        let raised = add(&mut sparse, &element, TEST_SPARSE_BYTES).map_err(failed)?;
        if RegisterUpdate::of(&element).apply_to_dense(&mut dense) != raised {
            return Err(format!("dense/sparse disagree on element {number}"));
        }
        if number < checkpoint {
            continue;
        }
        let estimate = count(&dense).map_err(failed)?;
        if count(&sparse) != Ok(estimate) {
            return Err("dense/sparse disagree".to_owned());
        }
        // Allow an error of at least 1, because a collision among ten elements is unlikely but legitimate.
        let max_error = (standard_error * SELF_TEST_MAX_STANDARD_ERRORS * number as f64).ceil().max(1.0);
        if (estimate.abs_diff(number)) as f64 > max_error {
            return Err(format!("Too big error. card:{number} abserr:{}", estimate.abs_diff(number)));
        }
        checkpoint *= 10;
    }
    Ok(())
}

/// The effect of adding one element: the index of its register, and the minimum value that the register must then have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RegisterUpdate {
    index: usize,
    /// The register's candidate value, from 1 to 51: the position of the hash's lowest set bit above the index bits.
    pattern: u8,
}

impl RegisterUpdate {
    pub(crate) fn of(element: &[u8]) -> Self {
        let hash = murmur_hash_64a(element, SEED);
        // Set the bit above the searched bits, so that `trailing_zeros` stops there if they are all zero.
        let pattern = (hash >> INDEX_BITS | 1 << PATTERN_BITS).trailing_zeros() + 1;
        Self { index: hash as usize % REGISTERS, pattern: pattern as u8 }
    }

    /// Returns whether the update would change a value that [`validate`] has found dense.
    pub(crate) fn would_change_dense(self, value: &[u8]) -> bool {
        dense::get(&value[HEADER_BYTES..], self.index) < self.pattern
    }

    /// Updates a value that [`validate`] has found dense, and returns whether its register changed.
    pub(crate) fn apply_to_dense(self, value: &mut [u8]) -> bool {
        dense::raise(&mut value[HEADER_BYTES..], self)
    }
}

#[cfg(test)]
mod tests;
