//! An ordered map from stream IDs to values: leaves of about a hundred entries, and a [`Sequence`] of the leaves.
//!
//! Invariants
//! - IDs are strictly increasing across leaves, no leaf is empty, and the sequence stores each leaf's first ID.
//! - Leaves are shared between clones and copied on write.
//! - Appending fills leaves completely. A leaf less than a quarter full joins a neighbour if the result is at most
//!   three quarters full.
//!
//! It holds the blocks of a stream, the pending entries of a group, and the pending IDs of a consumer.
//! IDs are appended at one end and mostly removed at the other. A cursor is two indexes instead of a path.

use std::mem::size_of;
use std::sync::Arc;

use super::id::Id;
use super::sequence::Sequence;
use crate::base::memory::ARC_HEADER_BYTES;
use crate::base::relocation::{Mover, Relocate, Walk};

/// Maximum entries per leaf. Small in tests, so that leaves split and join.
pub(super) const MAX_LEAF_LEN: usize = if cfg!(test) { 8 } else { 128 };
const SPARSE_LEAF_LEN: usize = MAX_LEAF_LEN / 4;
const MAX_JOINED_LEN: usize = MAX_LEAF_LEN / 4 * 3;

#[derive(Clone)]
pub(super) struct IdMap<V> {
    leaves: Sequence<LeafRef<V>>,
    len: usize,
}

struct LeafRef<V> {
    first: Id,
    leaf: Arc<Leaf<V>>,
}

impl<V> Clone for LeafRef<V> {
    fn clone(&self) -> Self {
        Self { first: self.first, leaf: Arc::clone(&self.leaf) }
    }
}

/// A leaf stores IDs separately from values, so that a search reads only IDs.
struct Leaf<V> {
    ids: Vec<Id>,
    values: Vec<V>,
}

impl<V> Leaf<V> {
    fn with_capacity(capacity: usize) -> Self {
        Self { ids: Vec::with_capacity(capacity), values: Vec::with_capacity(capacity) }
    }
}

impl<V: Clone> Clone for Leaf<V> {
    fn clone(&self) -> Self {
        // Round the capacity up to a power of two, so that later doubling by `push` never exceeds `MAX_LEAF_LEN`.
        let mut copy = Self::with_capacity(self.ids.len().next_power_of_two().min(MAX_LEAF_LEN));
        copy.ids.extend_from_slice(&self.ids);
        copy.values.extend_from_slice(&self.values);
        copy
    }
}

/// The location of an entry, valid until the map changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    leaf: usize,
    slot: usize,
}

impl Position {
    pub(super) const FIRST: Self = Self { leaf: 0, slot: 0 };
}

impl<V> Default for IdMap<V> {
    fn default() -> Self {
        Self { leaves: Sequence::new(), len: 0 }
    }
}

impl<V: Clone> IdMap<V> {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    pub(super) fn first(&self) -> Option<(Id, &V)> {
        self.at(Position::FIRST)
    }

    #[inline]
    pub(super) fn last(&self) -> Option<(Id, &V)> {
        let leaf = &self.leaves.last()?.leaf;
        leaf.ids.last().copied().zip(leaf.values.last())
    }

    #[inline]
    pub(super) fn last_position(&self) -> Option<Position> {
        let leaf = self.leaves.len().checked_sub(1)?;
        Some(Position { leaf, slot: self.leaves[leaf].leaf.ids.len() - 1 })
    }

    #[inline]
    pub(super) fn at(&self, position: Position) -> Option<(Id, &V)> {
        let leaf = &self.leaves.get(position.leaf)?.leaf;
        Some((*leaf.ids.get(position.slot)?, &leaf.values[position.slot]))
    }

    /// Returns the next position, which is past the end after the last entry.
    #[inline]
    pub(super) fn next(&self, position: Position) -> Position {
        match self.leaves.get(position.leaf) {
            Some(top) if position.slot + 1 < top.leaf.ids.len() => Position { slot: position.slot + 1, ..position },
            Some(_) | None => Position { leaf: position.leaf + 1, slot: 0 },
        }
    }

    #[inline]
    pub(super) fn prev(&self, position: Position) -> Option<Position> {
        if let Some(slot) = position.slot.checked_sub(1) {
            return Some(Position { slot, ..position });
        }
        let leaf = position.leaf.checked_sub(1)?;
        Some(Position { leaf, slot: self.leaves.get(leaf)?.leaf.ids.len() - 1 })
    }

    /// Returns the only leaf that can contain `id`.
    #[inline]
    fn leaf_of(&self, id: Id) -> usize {
        self.leaves.binary_search_by(|top| top.first.cmp(&id)).unwrap_or_else(|next| next.saturating_sub(1))
    }

    #[inline]
    pub(super) fn find(&self, id: Id) -> Option<Position> {
        let leaf = self.leaf_of(id);
        let slot = self.leaves.get(leaf)?.leaf.ids.binary_search(&id).ok()?;
        Some(Position { leaf, slot })
    }

    /// Returns the position of the last entry with an ID of at most `id`.
    #[inline]
    pub(super) fn floor(&self, id: Id) -> Option<Position> {
        let leaf = self.leaf_of(id);
        let slot = self.leaves.get(leaf)?.leaf.ids.partition_point(|&other| other <= id).checked_sub(1)?;
        Some(Position { leaf, slot })
    }

    /// Returns the position of the first entry with an ID of at least `id`, or a past-the-end position.
    #[inline]
    pub(super) fn ceiling(&self, id: Id) -> Position {
        let leaf = self.leaf_of(id);
        let Some(top) = self.leaves.get(leaf) else { return Position::FIRST };
        let slot = top.leaf.ids.partition_point(|&other| other < id);
        if slot < top.leaf.ids.len() { Position { leaf, slot } } else { Position { leaf: leaf + 1, slot: 0 } }
    }

    #[inline]
    pub(super) fn get(&self, id: Id) -> Option<&V> {
        let position = self.find(id)?;
        Some(&self.leaves[position.leaf].leaf.values[position.slot])
    }

    #[inline]
    pub(super) fn get_mut(&mut self, id: Id) -> Option<&mut V> {
        let position = self.find(id)?;
        self.value_mut(position)
    }

    #[inline]
    pub(super) fn value_mut(&mut self, position: Position) -> Option<&mut V> {
        let top = self.leaves.get_mut(position.leaf)?;
        Arc::make_mut(&mut top.leaf).values.get_mut(position.slot)
    }

    /// Inserts a value, and returns the one that it replaces, if any.
    #[inline]
    pub(super) fn insert(&mut self, id: Id, value: V) -> Option<V> {
        match self.last() {
            Some((last, _)) if last >= id => self.insert_or_replace_in_leaf(id, value),
            Some(_) | None => {
                self.push(id, value);
                None
            }
        }
    }

    /// Appends an entry whose ID is above all others.
    #[inline]
    fn push(&mut self, id: Id, value: V) {
        self.len += 1;
        if let Some(top) = self.leaves.last_mut()
            && top.leaf.ids.len() < MAX_LEAF_LEN
        {
            let leaf = Arc::make_mut(&mut top.leaf);
            leaf.ids.push(id);
            leaf.values.push(value);
            return;
        }
        // The first leaf starts small. Later ones are likely to fill up.
        let mut leaf = Leaf::with_capacity(if self.leaves.is_empty() { 1 } else { MAX_LEAF_LEN });
        leaf.ids.push(id);
        leaf.values.push(value);
        self.leaves.push(LeafRef { first: id, leaf: Arc::new(leaf) });
    }

    fn insert_or_replace_in_leaf(&mut self, id: Id, value: V) -> Option<V> {
        let mut at = self.leaf_of(id);
        let mut slot = match self.leaves[at].leaf.ids.binary_search(&id) {
            Ok(slot) => {
                let leaf = Arc::make_mut(&mut self.leaves[at].leaf);
                return Some(std::mem::replace(&mut leaf.values[slot], value));
            }
            Err(slot) => slot,
        };
        if self.leaves[at].leaf.ids.len() >= MAX_LEAF_LEN {
            self.split(at);
            let left = self.leaves[at].leaf.ids.len();
            if slot > left {
                at += 1;
                slot -= left;
            }
        }
        let top = &mut self.leaves[at];
        let leaf = Arc::make_mut(&mut top.leaf);
        leaf.ids.insert(slot, id);
        leaf.values.insert(slot, value);
        top.first = leaf.ids[0];
        self.len += 1;
        None
    }

    fn split(&mut self, at: usize) {
        let leaf = Arc::make_mut(&mut self.leaves[at].leaf);
        let mut right = Leaf::with_capacity(MAX_LEAF_LEN);
        right.ids.extend(leaf.ids.drain(MAX_LEAF_LEN / 2..));
        right.values.extend(leaf.values.drain(MAX_LEAF_LEN / 2..));
        self.leaves.insert(at + 1, LeafRef { first: right.ids[0], leaf: Arc::new(right) });
    }

    #[inline]
    pub(super) fn remove(&mut self, id: Id) -> Option<V> {
        let position = self.find(id)?;
        self.remove_at(position)
    }

    pub(super) fn pop_last(&mut self) -> Option<(Id, V)> {
        let position = self.last_position()?;
        let (id, _) = self.at(position)?;
        Some((id, self.remove_at(position)?))
    }

    pub(super) fn remove_at(&mut self, Position { leaf: at, slot }: Position) -> Option<V> {
        let top = self.leaves.get_mut(at)?;
        if slot >= top.leaf.ids.len() {
            return None;
        }
        let leaf = Arc::make_mut(&mut top.leaf);
        leaf.ids.remove(slot);
        let value = leaf.values.remove(slot);
        self.len -= 1;
        match leaf.ids.first() {
            None => drop(self.leaves.remove(at)),
            Some(&first) => {
                top.first = first;
                if leaf.ids.len() < SPARSE_LEAF_LEN {
                    self.join(at);
                }
            }
        }
        Some(value)
    }

    /// Merges the nearly empty leaf at index `at` with a neighbour, if the result is at most three quarters full.
    fn join(&mut self, at: usize) {
        let len = |at: usize| self.leaves.get(at).map_or(MAX_LEAF_LEN, |top| top.leaf.ids.len());
        let left = if len(at) + len(at + 1) <= MAX_JOINED_LEN {
            at
        } else if at > 0 && len(at - 1) + len(at) <= MAX_JOINED_LEN {
            at - 1
        } else {
            return;
        };
        if let Some(right) = self.leaves.remove(left + 1) {
            append(&mut self.leaves[left], right);
        }
    }

    /// Keeps only the entries that satisfy `keep`. A leaf whose entries are all kept is not copied for filtering.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(Id, &V) -> bool) {
        let mut kept = Self::default();
        while let Some(mut top) = self.leaves.remove(0) {
            let flags: Vec<bool> =
                top.leaf.ids.iter().zip(&top.leaf.values).map(|(&id, value)| keep(id, value)).collect();
            if flags.contains(&false) {
                let leaf = Arc::make_mut(&mut top.leaf);
                let (mut ids, mut values) = (flags.iter().copied(), flags.iter().copied());
                leaf.ids.retain(|_| ids.next().unwrap_or(true));
                leaf.values.retain(|_| values.next().unwrap_or(true));
                let Some(&first) = leaf.ids.first() else { continue };
                top.first = first;
            }
            kept.len += top.leaf.ids.len();
            match kept.leaves.last_mut() {
                Some(last) if last.leaf.ids.len() + top.leaf.ids.len() <= MAX_JOINED_LEN => append(last, top),
                Some(_) | None => kept.leaves.push(top),
            }
        }
        *self = kept;
    }

    /// Iterates over the entries in `start..=end`.
    #[inline]
    pub(super) fn range(&self, start: Id, end: Id) -> Range<'_, V> {
        let position = self.ceiling(start);
        Range { map: self, top: self.leaves.get(position.leaf), position, end }
    }

    /// Frees about `budget` values, and returns the number freed.
    pub(super) fn drop_some(&mut self, budget: usize) -> usize {
        let mut freed = 0;
        while freed < budget
            && let Some(mut top) = self.leaves.pop()
        {
            // Dropping a leaf that a clone shares frees nothing.
            let Some(leaf) = Arc::get_mut(&mut top.leaf) else {
                self.len -= top.leaf.ids.len();
                freed += 1;
                continue;
            };
            let keep = leaf.ids.len().saturating_sub(budget - freed);
            freed += leaf.ids.len() - keep;
            self.len -= leaf.ids.len() - keep;
            leaf.ids.truncate(keep);
            leaf.values.truncate(keep);
            if keep > 0 {
                self.leaves.push(top);
            }
        }
        freed
    }

    /// Estimates the heap size, excluding memory owned by the values. Assumes that leaves have full capacity, unless
    /// there is only one.
    pub(super) fn heap_bytes(&self) -> usize {
        let entry = size_of::<Id>() + size_of::<V>();
        let entries = match (self.leaves.len(), self.leaves.first()) {
            (1, Some(top)) => top.leaf.ids.capacity(),
            (leaves, _) => leaves * MAX_LEAF_LEN,
        };
        self.leaves.heap_bytes() + self.leaves.len() * (ARC_HEADER_BYTES + size_of::<Leaf<V>>()) + entries * entry
    }

    #[cfg(test)]
    pub(super) fn check(&self) {
        let mut last = None;
        let mut len = 0;
        self.leaves.check();
        for top in self.leaves.iter() {
            assert!(
                !top.leaf.ids.is_empty()
                    && top.leaf.ids.len() <= MAX_LEAF_LEN
                    && top.leaf.ids.capacity() <= MAX_LEAF_LEN
            );
            assert_eq!(top.leaf.ids.len(), top.leaf.values.len());
            assert_eq!(top.first, top.leaf.ids[0]);
            for &id in &top.leaf.ids {
                assert!(last < Some(id));
                last = Some(id);
            }
            len += top.leaf.ids.len();
        }
        assert_eq!(len, self.len);
    }
}

fn append<V: Clone>(left: &mut LeafRef<V>, right: LeafRef<V>) {
    let leaf = Arc::make_mut(&mut left.leaf);
    let together = leaf.ids.len() + right.leaf.ids.len();
    if leaf.ids.capacity() < together {
        let more = MAX_LEAF_LEN - leaf.ids.len();
        leaf.ids.reserve_exact(more);
        leaf.values.reserve_exact(more);
    }
    match Arc::try_unwrap(right.leaf) {
        Ok(mut right) => {
            leaf.ids.append(&mut right.ids);
            leaf.values.append(&mut right.values);
        }
        Err(shared) => {
            leaf.ids.extend_from_slice(&shared.ids);
            leaf.values.extend_from_slice(&shared.values);
        }
    }
}

/// The iterator returned by [`IdMap::range`].
pub(super) struct Range<'a, V> {
    map: &'a IdMap<V>,
    /// The leaf at `position`.
    top: Option<&'a LeafRef<V>>,
    position: Position,
    end: Id,
}

impl<'a, V: Clone> Iterator for Range<'a, V> {
    type Item = (Id, &'a V);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let leaf = &self.top?.leaf;
        let (id, value) = (leaf.ids[self.position.slot], &leaf.values[self.position.slot]);
        if id > self.end {
            return None;
        }
        self.position.slot += 1;
        if self.position.slot == leaf.ids.len() {
            self.position = Position { leaf: self.position.leaf + 1, slot: 0 };
            self.top = self.map.leaves.get(self.position.leaf);
        }
        Some((id, value))
    }
}

impl<V: Relocate> Relocate for IdMap<V> {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        self.leaves.relocate_with(mover, &mut |top, mover| top.leaf.relocate(mover))
    }
}

impl<V: Relocate> Relocate for Leaf<V> {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        mover.vec(&mut self.ids);
        self.values.relocate(mover)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    #[derive(Clone, Debug)]
    enum Op {
        Insert(u64, u32),
        Append(u32),
        Remove(u64),
        PopLast,
        RemoveFirst(u8),
        Update(u64, u32),
        Retain(u32),
        Swap,
        Clone,
    }

    fn ops() -> impl Strategy<Value = Vec<Op>> {
        let key = 0..80u64;
        let op = prop_oneof![
            6 => (key.clone(), any::<u32>()).prop_map(|(key, value)| Op::Insert(key, value)),
            6 => any::<u32>().prop_map(Op::Append),
            6 => key.clone().prop_map(Op::Remove),
            1 => Just(Op::PopLast),
            2 => (1..12u8).prop_map(Op::RemoveFirst),
            3 => (key, any::<u32>()).prop_map(|(key, value)| Op::Update(key, value)),
            1 => (1..5u32).prop_map(Op::Retain),
            2 => Just(Op::Swap),
            1 => Just(Op::Clone),
        ];
        proptest::collection::vec(op, 0..300)
    }

    fn id(key: u64) -> Id {
        Id::new(key / 3, key % 3)
    }

    fn assert_matches_model(map: &IdMap<u32>, model: &BTreeMap<Id, u32>) {
        map.check();
        assert_eq!(map.len(), model.len());
        let all: Vec<_> = map.range(Id::MIN, Id::MAX).map(|(id, &value)| (id, value)).collect();
        assert_eq!(all, model.iter().map(|(&id, &value)| (id, value)).collect::<Vec<_>>());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(150))]
        #[test]
        fn behaves_as_a_btree_map(ops in ops(), probe in 0..100u64) {
            let (mut map, mut model) = (IdMap::default(), BTreeMap::new());
            let (mut other, mut other_model) = (map.clone(), model.clone());
            for op in ops {
                match op {
                    Op::Insert(key, value) => prop_assert_eq!(map.insert(id(key), value), model.insert(id(key), value)),
                    Op::Append(value) => {
                        let next = model.last_key_value().map_or(Id::MIN, |(&last, _)| Id::new(last.ms + 1, 0));
                        map.insert(next, value);
                        model.insert(next, value);
                    }
                    Op::Remove(key) => prop_assert_eq!(map.remove(id(key)), model.remove(&id(key))),
                    Op::PopLast => prop_assert_eq!(map.pop_last(), model.pop_last()),
                    Op::RemoveFirst(times) => {
                        for _ in 0..times {
                            prop_assert_eq!(map.remove_at(Position::FIRST), model.pop_first().map(|(_, value)| value));
                        }
                    }
                    Op::Update(key, value) => {
                        if let Some(old) = map.get_mut(id(key)) {
                            *old = value;
                        }
                        model.entry(id(key)).and_modify(|old| *old = value);
                    }
                    Op::Retain(part) => {
                        map.retain(|_, value| value % part == 0);
                        model.retain(|_, value| *value % part == 0);
                    }
                    Op::Swap => {
                        std::mem::swap(&mut map, &mut other);
                        std::mem::swap(&mut model, &mut other_model);
                    }
                    Op::Clone => (other, other_model) = (map.clone(), model.clone()),
                }
                assert_matches_model(&map, &model);
            }
            assert_matches_model(&other, &other_model);
            let probe = id(probe);
            prop_assert_eq!(map.get(probe), model.get(&probe));
            let floor = map.floor(probe).and_then(|position| map.at(position)).map(|(id, _)| id);
            prop_assert_eq!(floor, model.range(..=probe).next_back().map(|(&id, _)| id));
            let ceiling = map.at(map.ceiling(probe)).map(|(id, _)| id);
            prop_assert_eq!(ceiling, model.range(probe..).next().map(|(&id, _)| id));
            let mut backwards = Vec::new();
            let mut position = map.last_position();
            while let Some(at) = position {
                backwards.extend(map.at(at).map(|(id, _)| id));
                position = map.prev(at);
            }
            prop_assert_eq!(backwards, model.keys().rev().copied().collect::<Vec<_>>());
            while map.drop_some(5) > 0 {
                map.check();
            }
            prop_assert!(map.is_empty());
            assert_matches_model(&other, &other_model);
        }
    }
}
