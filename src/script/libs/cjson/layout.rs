//! Computes the insertion order that makes a presized Lua table identical to one that grew key by key.
//!
//! The order of `pairs` depends on key collisions, and therefore on every rehash during growth. Simulating the rehashes
//! on a few bytes is much cheaper than letting Lua perform them. This follows `ltable.c` of Lua 5.1.5. If that changed,
//! only the order would differ.

use crate::script::string_table;

/// The maximum number of keys whose insertion order is planned. It is a power of two, and small because the search for
/// duplicate keys takes quadratic time.
pub(super) const MAX_KEYS: usize = 16;

/// Returns the table size, and the indexes of `keys` in insertion order. The keys must be interned strings.
pub(super) fn plan_insertion_order(keys: &[&[u8]]) -> (u8, [u8; MAX_KEYS]) {
    let mut order = std::array::from_fn(|index| index as u8);
    if keys.iter().enumerate().any(|(index, key)| keys[..index].iter().any(|other| other.as_ptr() == key.as_ptr())) {
        return (0, order);
    }
    let final_size = keys.len().next_power_of_two();
    let mut hashes = [0; MAX_KEYS / 2];
    for (hash, key) in hashes.iter_mut().zip(&keys[..final_size / 2]) {
        *hash = string_table::hash(key) as usize;
    }
    for exponent in 1..final_size.ilog2() {
        rehash(&mut order[..1 << exponent], &hashes);
    }
    (final_size as u8, order)
}

/// Simulates a full Lua hash table that holds the keys in `order`. Reorders the keys into the order in which a rehash
/// visits them, from the last node to the first.
fn rehash(order: &mut [u8], hashes: &[usize]) {
    const FREE: u8 = u8::MAX;
    let last = order.len() - 1;
    let main_position = |key: u8| hashes[usize::from(key)] & last;
    let (mut nodes, mut last_free) = ([FREE; MAX_KEYS / 2], last);
    for &key in &*order {
        while nodes[last_free] != FREE {
            last_free -= 1;
        }
        let position = main_position(key);
        match nodes[position] {
            FREE => nodes[position] = key,
            occupant if main_position(occupant) == position => nodes[last_free] = key,
            occupant => (nodes[last_free], nodes[position]) = (occupant, key),
        }
    }
    for (index, key) in order.iter_mut().enumerate() {
        *key = nodes[last - index];
    }
}
