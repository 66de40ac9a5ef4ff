//! Hash slots: maps a key to one of the 16384 slots, and a slot to its shard. This is the only source for a key's
//! location.
//!
//! As in the Redis Cluster specification, the slot is the CRC16 (XMODEM) of the key's hash tag, or of the whole key if
//! it has none. The tag is the text between the first `{` and the next `}`, unless that text is empty.
//!
//! Outside a cluster, an implicit tag can place a key in another slot. [`slot_of`] is therefore private to the node, and
//! [`cluster_slot_of`] is for clients and other nodes. With `cluster-enabled` or `core-endpoints` the two are equal.

mod implicit_tags;
mod map;
mod ranges;
mod set;
mod topology;

pub(crate) use implicit_tags::{ImplicitTags, implicit_slot_of, implicit_slots};
pub use map::{SlotHandover, SlotMap};
pub(crate) use ranges::Ranges;
pub use set::SlotSet;
pub use topology::{CoreEndpoint, Endpoint, GroupRouting, NodeIndex, Topology};

pub const SLOTS: u16 = 1 << SLOT_BITS;
pub const SLOT_BITS: u32 = 14;

const POLYNOMIAL: u16 = 0x1021;

/// `TABLES[k][b]` is the CRC of byte `b` followed by `k` zero bytes. This lets the CRC process eight bytes per step,
/// with eight independent lookups.
static TABLES: [[u16; 256]; 8] = tables();

const fn tables() -> [[u16; 256]; 8] {
    let mut tables = [[0u16; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 0x8000 != 0 { crc << 1 ^ POLYNOMIAL } else { crc << 1 };
            bit += 1;
        }
        tables[0][byte] = crc;
        byte += 1;
    }
    let mut k = 1;
    while k < 8 {
        let mut byte = 0;
        while byte < 256 {
            let shorter = tables[k - 1][byte];
            tables[k][byte] = shorter << 8 ^ tables[0][(shorter >> 8) as usize];
            byte += 1;
        }
        k += 1;
    }
    tables
}

/// Computes CRC16/XMODEM.
pub fn crc16(bytes: &[u8]) -> u16 {
    let step = |crc: u16, word: u64| {
        let bytes = (word ^ u64::from(crc.swap_bytes())).to_le_bytes();
        bytes.into_iter().zip(TABLES.iter().rev()).fold(0, |sum, (byte, table)| sum ^ table[usize::from(byte)])
    };
    // Leading zeros do not change this CRC, so they fill up the first word.
    let (head, words) = bytes.as_rchunks::<8>();
    let crc = match bytes.first_chunk() {
        _ if head.is_empty() => 0,
        Some(first) => step(0, u64::from_le_bytes(*first) << (64 - 8 * head.len())),
        None => head.iter().fold(0u16, |crc, byte| crc << 8 ^ TABLES[0][usize::from((crc >> 8) as u8 ^ byte)]),
    };
    words.iter().fold(crc, |crc, word| step(crc, u64::from_le_bytes(*word)))
}

/// Returns the slot in which this node keeps a key.
#[inline]
pub fn slot_of(key: &[u8]) -> u16 {
    implicit_slot_of(key).unwrap_or_else(|| cluster_slot_of(key))
}

/// Returns the slot that Redis Cluster gives a key, whatever this node's implicit tags are.
#[inline]
pub fn cluster_slot_of(key: &[u8]) -> u16 {
    slot_of_part(hashed_part(key))
}

#[inline]
fn slot_of_part(part: &[u8]) -> u16 {
    crc16(part) & (SLOTS - 1)
}

/// Returns the slot shared by all keys that match a glob pattern, or `None` if they can be in different slots. They
/// share a slot if the pattern has no special character, or has a complete hash tag before its first special character.
pub fn slot_of_pattern(pattern: &[u8]) -> Option<u16> {
    let literal = pattern.split(|byte| b"*?[\\".contains(byte)).next()?;
    (literal.len() == pattern.len() || hashed_part(literal).len() < literal.len()).then(|| slot_of(literal))
}

/// Returns whether a key has an explicit or implicit hash tag.
pub(crate) fn has_tag(key: &[u8]) -> bool {
    hashed_part(key).len() < key.len() || implicit_slot_of(key).is_some()
}

/// Returns the hash tag, or the whole key if it has none.
#[inline]
fn hashed_part(key: &[u8]) -> &[u8] {
    let Some(open) = find_brace(key) else { return key };
    let after_brace = &key[open + 1..];
    match after_brace.iter().position(|&byte| byte == b'}') {
        None | Some(0) => key,
        Some(length) => &after_brace[..length],
    }
}

/// Finds the first `{`. Checks eight bytes at a time, because this runs on every key of every command.
#[inline]
fn find_brace(key: &[u8]) -> Option<usize> {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    const BRACES: u64 = u64::from_ne_bytes([b'{'; 8]);
    let has_brace = |word: &[u8; 8]| {
        let different = u64::from_le_bytes(*word) ^ BRACES;
        different.wrapping_sub(ONES) & !different & (ONES << 7) != 0
    };
    if key.last_chunk().is_some_and(|last| !has_brace(last)) && !key.as_chunks().0.iter().any(has_brace) {
        return None;
    }
    key.iter().position(|&byte| byte == b'{')
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn bitwise(bytes: &[u8]) -> u16 {
        bytes.iter().fold(0, |crc, byte| {
            (0..8).fold(
                crc ^ u16::from(*byte) << 8,
                |crc, _| if crc & 0x8000 != 0 { crc << 1 ^ POLYNOMIAL } else { crc << 1 },
            )
        })
    }

    #[test]
    fn slots_match_known_values() {
        assert_eq!(crc16(b"123456789"), 0x31C3);
        assert_eq!(crc16(b""), 0);
        assert_eq!(slot_of(b"foo"), 12182);
        assert_eq!(slot_of(b"somekey"), 11058);
        assert_eq!(slot_of(b"foo{hash_tag}"), 2515);
    }

    #[test]
    fn only_the_hash_tag_determines_the_slot() {
        assert_eq!(hashed_part(b"{user1000}.following"), b"user1000");
        assert_eq!(slot_of(b"{user1000}.following"), slot_of(b"{user1000}.followers"));
        assert_eq!(hashed_part(b"foo{}{bar}"), b"foo{}{bar}");
        assert_eq!(hashed_part(b"foo{{bar}}zap"), b"{bar");
        assert_eq!(hashed_part(b"foo{bar}{zap}"), b"bar");
        assert_eq!(hashed_part(b"}foo{bar"), b"}foo{bar");
        assert_eq!(hashed_part(b"0123456789abcdef{tag}0123456789"), b"tag");
    }

    proptest! {
        #[test]
        fn table_crc_matches_bitwise_crc(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
            prop_assert_eq!(crc16(&bytes), bitwise(&bytes));
        }

        #[test]
        fn brace_is_found(bytes in "[a-z{|z\u{80}]{0,40}") {
            prop_assert_eq!(find_brace(bytes.as_bytes()), bytes.bytes().position(|b| b == b'{'));
        }
    }
}
