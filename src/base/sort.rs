//! A stable sort for short lists outside the path of a request.
//!
//! Each call of `sort_by` or `sort_by_key` compiles its own copy of the algorithm, about 7 KB. These methods share one
//! copy, which shortens the build. In return they allocate, and compare through a pointer.

use std::cmp::Ordering;

pub(crate) trait IndirectSort<T> {
    fn indirect_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering);

    fn indirect_sort_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K) {
        self.indirect_sort_by(|a, b| key(a).cmp(&key(b)));
    }
}

impl<T> IndirectSort<T> for [T] {
    fn indirect_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering) {
        let swaps = swaps_to_sort(self.len(), &|a, b| compare(&self[a], &self[b]));
        for (position, other) in swaps.into_iter().enumerate() {
            self.swap(position, other);
        }
    }
}

/// Returns the position to swap with each position, from the first to the last.
#[inline(never)]
fn swaps_to_sort(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|a, b| compare(*a, *b));
    for position in 0..len {
        // Earlier swaps have moved an item that began before this position.
        while sources[position] < position {
            sources[position] = sources[sources[position]];
        }
    }
    sources
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_order_is_that_of_the_standard_stable_sort(keys in prop::collection::vec(0u8..20, 0..100)) {
            let mut items: Vec<(usize, u8)> = keys.into_iter().enumerate().collect();
            let mut expected = items.clone();
            expected.sort_by_key(|item| item.1);
            items.indirect_sort_by_key(|item| item.1);
            prop_assert_eq!(items, expected);
        }
    }
}
