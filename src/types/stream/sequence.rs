//! A vector whose clones share most of their memory. Every list in a stream that grows with use is one, so the first
//! write after a clone, such as a script's before-image, copies little.
//!
//! Up to [`MAX_WIDTH`] items are a plain `Vec`. More form a B+ tree that is indexed by position.
//!
//! Invariants
//! - A node has at most [`MAX_WIDTH`] items or children. Only the root may be empty, and all leaves have one depth.
//! - A clone copies the root. A write copies the shared nodes on one path, and a neighbour that it merges.
//! - Appending fills nodes completely.

use std::cmp::Ordering;
use std::mem;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

use crate::base::relocation::{DONE, Mover, Relocate, Walk};

/// Maximum items or children per node. Small in tests, so that nodes split and merge.
const MAX_WIDTH: usize = if cfg!(test) { 8 } else { 64 };
/// Maximum items that [`Sequence::estimate_sum`] reads.
const MAX_SAMPLED_ITEMS: usize = 64;

#[derive(Clone)]
pub(super) struct Sequence<T>(Node<T>);

#[derive(Clone)]
enum Node<T> {
    Leaf(Vec<T>),
    Inner(Box<[Child<T>]>),
}

#[derive(Clone)]
struct Child<T> {
    /// The number of items in this child and in those before it.
    end: usize,
    items: Arc<Sequence<T>>,
}

const _: () = assert!(size_of::<Sequence<u32>>() == size_of::<Vec<u32>>());

impl<T> Default for Sequence<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Sequence<T> {
    pub(super) const fn new() -> Self {
        Self(Node::Leaf(Vec::new()))
    }

    fn of_parts(parts: impl IntoIterator<Item = Arc<Self>>) -> Self {
        let mut end = 0;
        let child = |items: Arc<Self>| {
            end += items.len();
            Child { end, items }
        };
        Self(Node::Inner(parts.into_iter().map(child).collect()))
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        match &self.0 {
            Node::Leaf(items) => items.len(),
            Node::Inner(children) => start_of(children, children.len()),
        }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn width(&self) -> usize {
        match &self.0 {
            Node::Leaf(items) => items.len(),
            Node::Inner(children) => children.len(),
        }
    }

    /// Descends to a leaf through the children that `choose` selects.
    #[inline]
    fn leaf(&self, mut choose: impl FnMut(&[Child<T>]) -> usize) -> &[T] {
        let mut node = self;
        loop {
            match &node.0 {
                Node::Leaf(items) => return items,
                Node::Inner(children) => node = &children[choose(children)].items,
            }
        }
    }

    #[inline]
    pub(super) fn get(&self, mut index: usize) -> Option<&T> {
        self.leaf(|children| enter(children, &mut index)).get(index)
    }

    #[inline]
    pub(super) fn first(&self) -> Option<&T> {
        self.leaf(|_| 0).first()
    }

    #[inline]
    pub(super) fn last(&self) -> Option<&T> {
        self.leaf(|children| children.len() - 1).last()
    }

    /// Returns an item for writing, unless a clone shares it.
    pub(super) fn get_unshared(&mut self, mut index: usize) -> Option<&mut T> {
        match &mut self.0 {
            Node::Leaf(items) => items.get_mut(index),
            Node::Inner(children) => {
                Arc::get_mut(&mut children[enter(children, &mut index)].items)?.get_unshared(index)
            }
        }
    }

    /// Searches a sorted sequence. Returns the item's index, or `Err` with the index at which to insert it.
    #[inline]
    pub(super) fn binary_search_by(&self, compare: impl Fn(&T) -> Ordering) -> Result<usize, usize> {
        let mut start = 0;
        let leaf = self.leaf(|children| {
            let at = children[1..].partition_point(|child| child.items.first().is_some_and(|it| compare(it).is_le()));
            start += start_of(children, at);
            at
        });
        leaf.binary_search_by(&compare).map(|index| start + index).map_err(|index| start + index)
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &T> {
        let mut rest: &[T] = &[];
        (0..self.len()).map(move |mut index| {
            if rest.is_empty() {
                rest = self.leaf(|children| enter(children, &mut index));
            }
            let item = &rest[0];
            rest = &rest[1..];
            item
        })
    }

    /// Estimates the sum of `measure` over all items from a few evenly spaced ones.
    pub(super) fn estimate_sum(&self, measure: impl Fn(&T) -> usize) -> usize {
        let count = self.len().min(MAX_SAMPLED_ITEMS);
        let sum: usize = (0..count).map(|number| measure(&self[number * self.len() / count])).sum();
        sum * self.len() / count.max(1)
    }

    /// Estimates the heap size, without the memory that the items own.
    pub(super) fn heap_bytes(&self) -> usize {
        match &self.0 {
            Node::Leaf(items) => items.capacity() * size_of::<T>(),
            // A quarter is added for inner nodes and unused room.
            Node::Inner(_) => self.len() * size_of::<T>() * 5 / 4,
        }
    }

    /// Moves the nodes that no clone shares, and walks their items with `visit`.
    pub(super) fn relocate_with(
        &mut self,
        mover: &mut Mover,
        visit: &mut impl FnMut(&mut T, &mut Mover) -> Walk,
    ) -> Walk {
        match &mut self.0 {
            Node::Leaf(items) => {
                mover.vec(items);
                mover.each(items.len(), |mover, index| visit(&mut items[index], mover))
            }
            Node::Inner(children) => {
                let mut moved = mem::take(children).into_vec();
                mover.vec(&mut moved);
                *children = moved.into();
                mover.each(children.len(), |mover, at| {
                    mover.arc(&mut children[at].items).map_or(DONE, |items| items.relocate_with(mover, visit))
                })
            }
        }
    }

    /// Checks the invariants, and returns the depth.
    #[cfg(test)]
    pub(super) fn check(&self) -> usize {
        assert!(self.width() <= MAX_WIDTH);
        let Node::Inner(children) = &self.0 else { return 0 };
        for (at, child) in children.iter().enumerate() {
            assert!(!child.items.is_empty() && child.end == start_of(children, at) + child.items.len());
        }
        let depth = children[0].items.check();
        assert!(children[1..].iter().all(|child| child.items.check() == depth));
        depth + 1
    }
}

impl<T: Clone> Sequence<T> {
    #[inline]
    pub(super) fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        (index < self.len()).then(|| &mut self[index])
    }

    #[inline]
    pub(super) fn last_mut(&mut self) -> Option<&mut T> {
        self.get_mut(self.len().checked_sub(1)?)
    }

    pub(super) fn push(&mut self, item: T) {
        self.insert(self.len(), item);
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        self.remove(self.len().checked_sub(1)?)
    }

    /// Inserts an item before `index`, which is at most the length.
    pub(super) fn insert(&mut self, index: usize, item: T) {
        let split_at = if index == self.len() { MAX_WIDTH } else { MAX_WIDTH / 2 };
        if let Some(right) = self.insert_below(index, item, split_at) {
            *self = Self::of_parts([mem::take(self), right].map(Arc::new));
        }
    }

    /// Inserts an item into a subtree. Returns the new right neighbour if the node has split.
    fn insert_below(&mut self, mut index: usize, item: T, split_at: usize) -> Option<Self> {
        match &mut self.0 {
            Node::Leaf(items) => insert_or_split(items, index, item, split_at).map(|right| Self(Node::Leaf(right))),
            Node::Inner(children) => {
                let at = enter(children, &mut index);
                children[at..].iter_mut().for_each(|child| child.end += 1);
                let new = Arc::make_mut(&mut children[at].items).insert_below(index, item, split_at)?;
                let mut parts = take_parts(children);
                let right = insert_or_split(&mut parts, at + 1, Arc::new(new), split_at);
                *self = Self::of_parts(parts);
                right.map(Self::of_parts)
            }
        }
    }

    pub(super) fn remove(&mut self, index: usize) -> Option<T> {
        let item = (index < self.len()).then(|| self.remove_below(index))?;
        while let Node::Inner(children) = &mut self.0
            && let [only] = &mut **children
        {
            *self = mem::take(Arc::make_mut(&mut only.items));
        }
        Some(item)
    }

    fn remove_below(&mut self, mut index: usize) -> T {
        let children = match &mut self.0 {
            Node::Leaf(items) => return items.remove(index),
            Node::Inner(children) => children,
        };
        let at = enter(children, &mut index);
        children[at..].iter_mut().for_each(|child| child.end -= 1);
        let item = Arc::make_mut(&mut children[at].items).remove_below(index);
        let width = |at: usize| children.get(at).map_or(MAX_WIDTH, |child| child.items.width());
        if width(at) == 0 {
            *self = Self::of_parts(take_parts(children).into_iter().filter(|part| !part.is_empty()));
        } else if let Some(left) = (at.saturating_sub(1)..=at).find(|at| width(*at) + width(at + 1) <= MAX_WIDTH / 2) {
            let mut parts = take_parts(children);
            let right = Arc::unwrap_or_clone(parts.remove(left + 1));
            Arc::make_mut(&mut parts[left]).merge(right);
            *self = Self::of_parts(parts);
        }
        item
    }

    fn merge(&mut self, mut right: Self) {
        match (&mut self.0, &mut right.0) {
            (Node::Leaf(left), Node::Leaf(right)) => left.append(right),
            (Node::Inner(left), Node::Inner(right)) => {
                *self = Self::of_parts(take_parts(left).into_iter().chain(take_parts(right)));
            }
            (Node::Leaf(_), Node::Inner(_)) | (Node::Inner(_), Node::Leaf(_)) => unreachable!("leaves have one depth"),
        }
    }
}

/// Returns the number of items before the child `at`.
#[inline]
fn start_of<T>(children: &[Child<T>], at: usize) -> usize {
    children[..at].last().map_or(0, |child| child.end)
}

/// Returns the child that holds `index`, or else the last child, and makes `index` relative to it.
#[inline]
fn enter<T>(children: &[Child<T>], index: &mut usize) -> usize {
    let at = children[..children.len() - 1].partition_point(|child| child.end <= *index);
    *index -= start_of(children, at);
    at
}

fn take_parts<T>(children: &mut Box<[Child<T>]>) -> Vec<Arc<Sequence<T>>> {
    mem::take(children).into_iter().map(|child| child.items).collect()
}

/// Inserts into the contents of a node. A full node is split first, and its right part is returned.
fn insert_or_split<T>(items: &mut Vec<T>, index: usize, item: T, split_at: usize) -> Option<Vec<T>> {
    let mut right = (items.len() == MAX_WIDTH).then(|| items.split_off(split_at));
    let (items, index) = match &mut right {
        Some(right) if index >= split_at => (right, index - split_at),
        Some(_) | None => (items, index),
    };
    // Plain doubling would take a clone's capacity beyond `MAX_WIDTH`.
    items.reserve_exact((items.len() + 1).next_power_of_two() - items.len());
    items.insert(index, item);
    right
}

impl<T> Index<usize> for Sequence<T> {
    type Output = T;

    #[inline]
    fn index(&self, mut index: usize) -> &T {
        &self.leaf(|children| enter(children, &mut index))[index]
    }
}

impl<T: Clone> IndexMut<usize> for Sequence<T> {
    #[inline]
    fn index_mut(&mut self, mut index: usize) -> &mut T {
        let mut node = self;
        loop {
            match &mut node.0 {
                Node::Leaf(items) => return &mut items[index],
                Node::Inner(children) => node = Arc::make_mut(&mut children[enter(children, &mut index)].items),
            }
        }
    }
}

impl<T: Relocate> Relocate for Sequence<T> {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        self.relocate_with(mover, &mut T::relocate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::relocation::tests::move_everything;
    use crate::types::rng::Rng;

    #[test]
    fn behaves_like_a_vector_and_leaves_its_clones_alone() {
        let (mut list, mut model, mut rng) = (Sequence::<u32>::new(), Vec::new(), Rng::new(7));
        for round in 0..200 {
            let (frozen, frozen_model) = (list.clone(), model.clone());
            for _ in 0..300 {
                let item = rng.below(3000) as u32;
                // Grow first, then shrink.
                let removes = rng.below(200) < round;
                let found = list.binary_search_by(|other| other.cmp(&item));
                assert_eq!(found, model.binary_search(&item));
                match found {
                    Ok(at) if removes => assert_eq!(list.remove(at), Some(model.remove(at))),
                    Err(at) if !removes => {
                        list.insert(at, 0);
                        list[at] = item;
                        model.insert(at, item);
                    }
                    Ok(at) | Err(at) => assert_eq!(list.get(at), model.get(at)),
                }
            }
            move_everything(&mut list);
            list.check();
            assert!(list.iter().eq(&model) && frozen.iter().eq(&frozen_model));
        }
        while let Some(item) = model.pop() {
            assert_eq!((list.last().copied(), list.pop()), (Some(item), Some(item)));
        }
        assert_eq!((list.pop(), list.check()), (None, 0));
    }

    #[test]
    fn stays_shallow_when_filled_from_either_end() {
        let (mut ascending, mut descending) = (Sequence::new(), Sequence::new());
        for item in 0..MAX_WIDTH.pow(4) {
            ascending.push(item);
            descending.insert(0, item);
        }
        assert_eq!((ascending.check(), descending.check()), (3, 5));
    }

    #[test]
    fn estimates_sample_few_items() {
        for len in [0, 1, 60, 1000, 100_000] {
            let mut list = Sequence::new();
            (0..len).for_each(|item| list.push(item));
            let asked = std::cell::Cell::new(0);
            let sum = list.estimate_sum(|_| {
                asked.set(asked.get() + 1);
                100
            });
            assert_eq!((asked.get(), sum), (len.min(MAX_SAMPLED_ITEMS), 100 * len));
        }
    }
}
