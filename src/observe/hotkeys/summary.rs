//! Finds the keys with the largest total weight (CPU time or bytes) in bounded memory: a weighted Misra-Gries summary
//! that drops its lighter half when it is full.
//!
//! Invariants
//! - At most [`MAX_KEYS`] keys are tracked, and each name is truncated to [`MAX_KEY_BYTES`].
//! - A key's recorded weight counts only from when it last entered the summary. It never exceeds the true weight, and
//!   is at most `Summary::floor` below it.
//! - `floor` is at most 2 / [`MAX_KEYS`] of the total weight, so every key with a larger share is present.

use std::cmp::Reverse;

use hashbrown::HashMap;

use crate::observe::commandlog::truncated;

/// The maximum number of keys tracked per shard and metric. It is enough to find every key with at least 0.1% of the
/// total CPU time or traffic.
pub const MAX_KEYS: usize = 2048;
/// The length at which key names are truncated.
pub const MAX_KEY_BYTES: usize = 512;

#[derive(Clone)]
struct Counter {
    name: Vec<u8>,
    weight: u64,
    /// An upper bound on the weight that the key accumulated before this counter was created.
    missed: u64,
}

#[derive(Clone, Default)]
pub(super) struct Summary {
    /// The counters, keyed by the hash of the untruncated key.
    counters: HashMap<u64, Counter>,
    /// An upper bound on the weight of any untracked key.
    floor: u64,
}

impl Summary {
    pub(super) fn add(&mut self, hash: u64, key: &[u8], weight: u64) {
        if let Some(counter) = self.counters.get_mut(&hash) {
            counter.weight += weight;
            return;
        }
        let missed = self.floor;
        if self.counters.len() == MAX_KEYS {
            self.drop_lighter_half();
        }
        self.counters.insert(hash, Counter { name: truncated(key, MAX_KEY_BYTES), weight, missed });
    }

    fn drop_lighter_half(&mut self) {
        let upper_bound = |counter: &Counter| counter.weight + counter.missed;
        let mut bounds: Vec<u64> = self.counters.values().map(upper_bound).collect();
        self.floor = *bounds.select_nth_unstable(MAX_KEYS / 2).1;
        self.counters.retain(|_, counter| upper_bound(counter) > self.floor);
    }
}

/// Returns the `count` heaviest keys across several summaries, heaviest first.
pub(super) fn top_keys_by_weight<'a>(
    summaries: impl Iterator<Item = &'a Summary>,
    count: usize,
) -> Vec<(&'a [u8], u64)> {
    let mut sums: HashMap<u64, (&[u8], u64)> = HashMap::new();
    for (hash, counter) in summaries.flat_map(|summary| &summary.counters) {
        sums.entry(*hash).or_insert((&counter.name, 0)).1 += counter.weight;
    }
    let mut keys: Vec<_> = sums.into_values().collect();
    if keys.len() > count {
        keys.select_nth_unstable_by_key(count, |(name, weight)| (Reverse(*weight), *name));
        keys.truncate(count);
    }
    keys.sort_unstable_by_key(|(name, weight)| (Reverse(*weight), *name));
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_key_with_small_increments_is_found_within_the_error_bound() {
        let mut summary = Summary::default();
        let mut total = 0;
        for i in 1..=50_000 {
            summary.add(i, b"cold", 100 + i % 50);
            total += 100 + i % 50;
            if i > 30_000 {
                summary.add(0, b"hot", 1);
                total += 1;
            }
            assert!(summary.counters.len() <= MAX_KEYS && summary.floor <= 2 * total / MAX_KEYS as u64);
        }
        let (name, weight) = top_keys_by_weight([&summary].into_iter(), 1)[0];
        assert_eq!(name, b"hot");
        assert!((20_000 - summary.floor..=20_000).contains(&weight), "{weight}");
    }
}
