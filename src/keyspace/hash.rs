//! Key hashing: the slot, the seeded hash, and the 64-bit *position* that combines them and orders all keys of a node.

use rapidhash::v3::{RapidSecrets, rapidhash_v3_micro_inline};

use crate::slots::{self, SLOT_BITS};
pub use crate::types::rng::Rng;

/// Number of low hash bits stored in an entry's pointer (its tag). A key's position in the table is computed from the
/// other hash bits, so keys that are stored together still have different tags.
pub(super) const TAG_BITS: u32 = 14;
/// Number of low bits of a key's 64-bit position that come from its hash. The remaining high bits are its slot.
pub(super) const BELOW_SLOT_BITS: u32 = u64::BITS - SLOT_BITS;

/// A key's slot and hash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyHash {
    pub slot: u16,
    pub hash: u64,
}

impl KeyHash {
    /// Returns the key's position, which orders keys by slot and then by hash. SCAN iterates in this order.
    #[inline]
    pub fn position(self) -> u64 {
        first_position(self.slot) | self.hash >> TAG_BITS
    }

    #[inline]
    pub fn tag(self) -> u16 {
        (self.hash & ((1 << TAG_BITS) - 1)) as u16
    }
}

/// Returns the lowest position in a slot.
#[inline]
pub fn first_position(slot: u16) -> u64 {
    u64::from(slot) << BELOW_SLOT_BITS
}

/// Returns the slot that contains a position.
#[inline]
pub fn slot_at(position: u64) -> u16 {
    (position >> BELOW_SLOT_BITS) as u16
}

/// The process's seeded key hasher. An unguessable seed keeps clients from choosing keys that collide.
#[derive(Clone, Debug)]
pub struct Hasher {
    secrets: RapidSecrets,
}

impl Hasher {
    pub fn new(seed: u64) -> Self {
        Self { secrets: RapidSecrets::seed(seed) }
    }

    #[inline]
    pub fn hash(&self, key: &[u8]) -> KeyHash {
        self.hash_in_slot(key, slots::slot_of(key))
    }

    /// Hashes a key whose slot is already known.
    #[inline]
    pub fn hash_in_slot(&self, key: &[u8], slot: u16) -> KeyHash {
        KeyHash { slot, hash: rapidhash_v3_micro_inline::<true, false>(key, &self.secrets) }
    }

    #[inline]
    pub fn position(&self, key: &[u8]) -> u64 {
        self.hash(key).position()
    }

    /// Returns whether a key's position has `bit` set, which counts from the most significant bit. That takes either the
    /// slot or the hash.
    #[inline]
    pub(super) fn has_position_bit(&self, key: &[u8], bit: u8) -> bool {
        let part = if u32::from(bit) < SLOT_BITS {
            first_position(slots::slot_of(key))
        } else {
            self.hash_in_slot(key, 0).position()
        };
        part << bit >> 63 != 0
    }
}
