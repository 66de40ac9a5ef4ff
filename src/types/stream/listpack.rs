//! The sizes of elements in a Redis listpack, which is what `stream-node-max-bytes` counts.
//!
//! Each element is an encoding byte with its data, followed by a back-length that gives the size of both. A canonical
//! decimal `i64` is stored as a number, as in [`crate::types::packed`].

use crate::types::packed::Item;

/// Size of an empty listpack: its header and terminator.
pub(super) const EMPTY_BYTES: usize = 7;

/// The smallest element sizes for which the listpack back-length field takes 2, 3, 4 and 5 bytes. The values are copied
/// from Redis, where the last three are one lower than the encoding requires.
const BACK_LENGTH_THRESHOLDS: [usize; 4] = [128, 16_383, 2_097_151, 268_435_455];

#[inline]
fn back_length_bytes(entry: usize) -> usize {
    1 + BACK_LENGTH_THRESHOLDS.iter().filter(|&&step| entry >= step).count()
}

#[inline]
const fn int_entry_bytes(number: i64) -> usize {
    match number {
        0..=127 => 1,
        -4096..=4095 => 2,
        -32_768..=32_767 => 3,
        -8_388_608..=8_388_607 => 4,
        -2_147_483_648..=2_147_483_647 => 5,
        _ => 9,
    }
}

/// Returns the size of an integer in a listpack.
#[inline]
pub(super) const fn int_bytes(number: i64) -> usize {
    int_entry_bytes(number) + 1
}

/// Returns the size of an element in a listpack.
#[inline]
pub(super) fn item_bytes(item: Item<'_>) -> usize {
    let text = match item {
        Item::Int(number) => return int_bytes(number),
        Item::Str(text) => text.len(),
    };
    let entry = match text {
        0..64 => return 2 + text,
        64..4096 => 2 + text,
        _ => 5 + text,
    };
    entry + back_length_bytes(entry)
}
