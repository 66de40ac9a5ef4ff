//! Collections that return their memory after a burst.
//!
//! A table that clients can grow is a [`Map`] or a [`Set`], which shrink as entries leave. A collection that fills and
//! empties in every tick would then allocate each time, so its owner calls [`Shrink::shrink_if_sparse`] in housekeeping.
//! `tests/server/returning.rs` checks both kinds.

use std::collections::VecDeque;
use std::hash::{BuildHasher, Hash};
use std::ops::{Deref, DerefMut};

use hashbrown::{Equivalent, HashMap};
use slab::Slab;

/// A collection of up to this size keeps its memory, so that ordinary load does not allocate.
const KEPT_BYTES: usize = 8 << 10;
/// A collection shrinks when less than this fraction of it is in use. The work per removal is then constant on average.
const SPARSE_DIVISOR: usize = 8;

/// Returns whether `len` items of type `T` leave most of a large allocation unused.
#[inline]
fn is_sparse<T>(len: usize, allocated_bytes: usize) -> bool {
    allocated_bytes > KEPT_BYTES && len * size_of::<T>() < allocated_bytes / SPARSE_DIVISOR
}

pub(crate) trait Shrink {
    fn shrink_if_sparse(&mut self);
}

impl<T> Shrink for Vec<T> {
    fn shrink_if_sparse(&mut self) {
        if is_sparse::<T>(self.len(), self.capacity() * size_of::<T>()) {
            self.shrink_to(2 * self.len());
        }
    }
}

impl<T> Shrink for VecDeque<T> {
    fn shrink_if_sparse(&mut self) {
        if is_sparse::<T>(self.len(), self.capacity() * size_of::<T>()) {
            self.shrink_to(2 * self.len());
        }
    }
}

/// Entries keep their indexes, so only the part after the last one is freed.
impl<T> Shrink for Slab<T> {
    fn shrink_if_sparse(&mut self) {
        if is_sparse::<T>(self.len(), self.capacity() * size_of::<T>()) {
            self.shrink_to_fit();
        }
    }
}

impl<K: Eq + Hash, V, S: BuildHasher> Shrink for HashMap<K, V, S> {
    #[inline]
    fn shrink_if_sparse(&mut self) {
        if is_sparse::<(K, V)>(self.len(), self.allocation_size()) {
            self.shrink_to(2 * self.len());
        }
    }
}

/// A hash map whose own methods for removal also shrink it. Those that it inherits from [`HashMap`] do not.
#[derive(Clone, Debug)]
pub(crate) struct Map<K, V>(HashMap<K, V>);

impl<K: Eq + Hash, V> Map<K, V> {
    #[inline]
    pub(crate) fn remove<Q: Hash + Equivalent<K> + ?Sized>(&mut self, key: &Q) -> Option<V> {
        self.remove_entry(key).map(|(_, value)| value)
    }

    #[inline]
    pub(crate) fn remove_entry<Q: Hash + Equivalent<K> + ?Sized>(&mut self, key: &Q) -> Option<(K, V)> {
        let entry = self.0.remove_entry(key)?;
        self.0.shrink_if_sparse();
        Some(entry)
    }

    /// Removes and returns the entries that `is_taken` selects.
    pub(crate) fn extract_if(&mut self, is_taken: impl FnMut(&K, &mut V) -> bool) -> Vec<(K, V)> {
        let taken = self.0.extract_if(is_taken).collect();
        self.0.shrink_if_sparse();
        taken
    }

    pub(crate) fn retain(&mut self, keeps: impl FnMut(&K, &mut V) -> bool) {
        self.0.retain(keeps);
        self.0.shrink_if_sparse();
    }

    pub(crate) fn clear(&mut self) {
        self.retain(|_, _| false);
    }
}

impl<K, V> Default for Map<K, V> {
    fn default() -> Self {
        Map(HashMap::new())
    }
}

impl<K, V> Deref for Map<K, V> {
    type Target = HashMap<K, V>;

    #[inline]
    fn deref(&self) -> &HashMap<K, V> {
        &self.0
    }
}

impl<K, V> DerefMut for Map<K, V> {
    #[inline]
    fn deref_mut(&mut self) -> &mut HashMap<K, V> {
        &mut self.0
    }
}

/// A hash set that shrinks like a [`Map`].
#[derive(Debug)]
pub(crate) struct Set<K>(Map<K, ()>);

impl<K: Eq + Hash> Set<K> {
    /// Returns whether the key is new.
    pub(crate) fn insert(&mut self, key: K) -> bool {
        self.0.insert(key, ()).is_none()
    }

    /// Returns whether the key was present.
    pub(crate) fn remove(&mut self, key: &K) -> bool {
        self.0.remove(key).is_some()
    }

    pub(crate) fn retain(&mut self, mut keeps: impl FnMut(&K) -> bool) {
        self.0.retain(|key, ()| keeps(key));
    }

    pub(crate) fn contains(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }
}

impl<K> Default for Set<K> {
    fn default() -> Self {
        Set(Map::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_follows_its_entries_down_in_few_steps() {
        let mut map = Map::default();
        map.extend((0..100_000_u64).map(|key| (key, key)));
        let mut sizes = vec![map.allocation_size()];
        for key in 0..100_000 {
            assert_eq!(map.remove(&key), Some(key));
            assert!(map.allocation_size() <= KEPT_BYTES.max((map.len() + 1) * 16 * SPARSE_DIVISOR));
            sizes.push(map.allocation_size());
        }
        sizes.dedup();
        assert!(sizes.len() < 12, "{sizes:?}");
    }

    #[test]
    fn a_slab_keeps_its_indexes() {
        let mut slab: Slab<usize> = (0..10_000).map(|index| (index, index)).collect();
        slab.retain(|index, _| index == 99);
        slab.shrink_if_sparse();
        assert_eq!((slab[99], slab.capacity()), (99, 100));
    }
}
