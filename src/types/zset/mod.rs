//! The sorted set type: a [`compact`] byte string while it is small, and a [`Zset`] otherwise.
//!
//! A `Zset` is a dictionary indexed by name plus a tree in score order. Each element is one reference-counted
//! allocation with its score and name ([`Scored`]).
//!
//! Ownership
//! - A set's dictionary holds a reference to each element and keeps it alive. Inner tree nodes hold references to their
//!   separators.
//! - Tree leaves hold plain addresses, so a leaf can be copied and freed without touching its elements.
//! - Therefore **every element in a leaf reachable from a set's tree is in that set's dictionary.** An element enters
//!   the dictionary before the tree, and leaves the tree before the dictionary.
//!
//! Clones share tree nodes and dictionary segments. Every set that shares a leaf has all of that leaf's elements in its
//! own dictionary, either through a shared segment or through a copied one, which takes new references to the same
//! elements. An element that one set removes therefore stays alive while another set's leaf points to it. For the same
//! reason, a score is updated in place only if the segment is unshared and the reference count is 1, so that no other
//! set or separator can see the element. Otherwise a new element replaces it.
//!
//! Guarantees
//! - A mutation touches one tree path and one segment.
//! - Reads do not allocate, and ranks and counts take O(log n).
//! - Scores are never NaN.
//!
//! Knows nothing about keys, commands or replies.

pub(crate) mod compact;
mod element;
mod leaf;
mod node;
mod order;
#[cfg(test)]
mod tests;
mod tree;
mod view;
mod walk;

use std::ops::Range;

use crate::base::relocation::{Mover, Relocate, Walk};
use crate::types::dict::{Dict, Element, hash};
use tree::Tree;

pub(crate) use element::{ElementRef, Scored};
pub(crate) use order::{LexBound, Probe, ScoreBound};
pub(crate) use view::{Direction, ZsetRef};
pub(crate) use walk::{Ascending, Descending};

/// A sorted set in the full encoding.
#[derive(Clone, Debug)]
pub struct Zset {
    names: Dict<Scored>,
    tree: Tree,
}

/// The effect of an update on a member's score.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Change {
    Added(f64),
    Moved {
        from: f64,
        to: f64,
    },
    /// Nothing changed. Holds the current score if the member exists.
    None(Option<f64>),
}

impl Default for Zset {
    fn default() -> Self {
        Self::new()
    }
}

impl Zset {
    pub fn new() -> Self {
        Self { names: Dict::new(), tree: Tree::new() }
    }

    /// Builds a full sorted set from a [`compact`] one.
    pub fn from_compact(run: &[u8]) -> Self {
        let mut room = [0; crate::types::packed::MAX_INTEGER_TEXT];
        Self::from_sorted(compact::entries(run).map(|entry| Scored::new(entry.score, entry.name.text(&mut room))))
    }

    /// Builds a set from elements in sort order. Skips a name that has already appeared.
    pub(crate) fn from_sorted(elements: impl Iterator<Item = Scored>) -> Self {
        let mut names = Dict::new();
        let owned = elements.filter_map(|element| {
            let (hash, address) = (hash(element.name()), element.borrow().raw());
            if names.contains(hash, element.name()) {
                return None;
            }
            names.insert(hash, element);
            // SAFETY: the dictionary now owns the element, and neither frees nor changes it while the tree is built.
            Some(unsafe { ElementRef::from_raw(address) })
        });
        // SAFETY: the dictionary owns the elements, and so will the dictionaries of future clones.
        let tree = unsafe { Tree::from_sorted(owned) };
        Self { names, tree }
    }

    /// Appends the set to `out` in the [`compact`] encoding.
    pub fn write_compact(&self, out: &mut Vec<u8>) {
        self.ascending(0..self.len()).for_each(|element| compact::push(out, element.score(), element.name()));
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.tree.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the total heap size. Memory shared between clones is counted in full by each clone.
    pub fn heap_bytes(&self) -> usize {
        self.names.heap_bytes() + self.tree.heap_bytes()
    }

    /// Frees about `budget` elements, starting with the tree and then the dictionary. Returns whether more remain. The
    /// set is unusable after the first call.
    pub fn drop_some(&mut self, mut budget: usize) -> bool {
        self.tree.drop_some(&mut budget) || self.names.drop_some(budget)
    }

    #[inline]
    pub fn score(&self, name: &[u8]) -> Option<f64> {
        self.names.get(hash(name), name).map(Scored::score)
    }

    /// Returns the ascending rank and the score of `name`.
    pub fn rank(&self, name: &[u8]) -> Option<(usize, f64)> {
        let score = self.score(name)?;
        Some((self.tree.position(&Probe::of(score, name)), score))
    }

    /// Returns the element at `rank`.
    pub fn get(&self, rank: usize) -> Option<ElementRef<'_>> {
        self.tree.get(rank)
    }

    /// Sets the score of `name`. Bulk loading is fastest in sort order.
    pub fn insert(&mut self, score: f64, name: &[u8]) -> Change {
        self.update(name, |_| Some(score))
    }

    /// Calls `decide` with the current score of `name`, and stores the score that it returns. Nothing changes if
    /// `decide` returns `None` or the same score.
    pub fn update(&mut self, name: &[u8], decide: impl FnOnce(Option<f64>) -> Option<f64>) -> Change {
        let hash = hash(name);
        let present = self.names.get(hash, name);
        let old = present.map(Scored::score);
        match (present, decide(old)) {
            (None, Some(to)) => {
                self.add(hash, Scored::new(to, name));
                Change::Added(to)
            }
            (Some(element), Some(to)) if element.score() != to => {
                let from = element.score();
                self.tree.remove(element.borrow());
                self.set_score_and_reinsert(hash, name, to);
                Change::Moved { from, to }
            }
            (None | Some(_), None) | (Some(_), Some(_)) => Change::None(old),
        }
    }

    /// Adds an element whose name is absent.
    fn add(&mut self, hash: u64, element: Scored) {
        let owner = element.clone();
        self.names.insert(hash, element);
        // SAFETY: the dictionary owns the element, and so will the dictionaries of future clones. See the module
        // documentation.
        unsafe { self.tree.insert(owner.borrow()) };
    }

    /// Sets the score of a name that is in the dictionary but not in the tree, and inserts it into the tree.
    fn set_score_and_reinsert(&mut self, hash: u64, name: &[u8], score: f64) {
        let moved = self.names.update(hash, name, |element| {
            if !element.try_set_score(score) {
                let mut new = Scored::new(score, name);
                new.set_tag(element.tag());
                *element = new;
            }
            element.clone()
        });
        let Some(owner) = moved else { unreachable!("the name was just found in the dictionary") };
        // SAFETY: the dictionary owns the element, and so will the dictionaries of future clones.
        unsafe { self.tree.insert(owner.borrow()) };
    }

    /// Removes `name` and returns its score.
    pub fn remove(&mut self, name: &[u8]) -> Option<f64> {
        let hash = hash(name);
        let element = self.names.get(hash, name)?;
        let score = element.score();
        self.tree.remove(element.borrow());
        self.names.remove(hash, name);
        Some(score)
    }

    /// Removes and returns the element at `rank`: 0 for ZPOPMIN, the last rank for ZPOPMAX.
    pub fn take(&mut self, rank: usize) -> Option<Scored> {
        let mut taken = None;
        if rank < self.len() {
            self.remove_from_one_leaf(rank..rank + 1, &mut |element| taken = Some(element));
        }
        taken
    }

    /// Removes elements by rank, calling `each` for them in ascending order, and returns how many. Takes linear time,
    /// so use [`Zset::remove_some`] for large ranges.
    pub fn remove_range(&mut self, range: Range<usize>, mut each: impl FnMut(&[u8], f64)) -> usize {
        let mut left = range.start..range.end.min(self.len());
        let mut removed = 0;
        while !left.is_empty() {
            let some = self.remove_from_one_leaf(left.clone(), &mut |element| each(element.name(), element.score()));
            left.end -= some;
            removed += some;
        }
        removed
    }

    /// Removes elements from the start of a rank range, but only from one tree leaf. Returns the number removed, which
    /// is 0 if the range is empty. The remaining elements of the range then start at the same rank.
    pub fn remove_some(&mut self, range: Range<usize>, mut each: impl FnMut(&[u8], f64)) -> usize {
        let range = range.start..range.end.min(self.len());
        if range.is_empty() {
            return 0;
        }
        self.remove_from_one_leaf(range, &mut |element| each(element.name(), element.score()))
    }

    fn remove_from_one_leaf(&mut self, range: Range<usize>, each: &mut dyn FnMut(Scored)) -> usize {
        let mut owners = Vec::with_capacity(range.len().min(leaf::MAX_LEN));
        let removed = self.tree.remove_some(range, &mut |element| owners.push(element.to_owner()));
        for owner in owners {
            self.names.remove(hash(owner.name()), owner.name());
            each(owner);
        }
        removed
    }

    /// Iterates over the elements in `ranks` in ascending order. Ranks beyond the end are ignored.
    pub fn ascending(&self, ranks: Range<usize>) -> Ascending<'_> {
        Ascending::over(&self.tree, ranks)
    }

    /// Iterates in ascending order, starting at the score bound `min`.
    pub fn ascending_from(&self, min: ScoreBound) -> Ascending<'_> {
        Ascending::from(&self.tree, &min.start())
    }

    /// Iterates over the elements in `ranks` in descending order. Ranks beyond the end are ignored.
    pub fn descending(&self, ranks: Range<usize>) -> Descending<'_> {
        Descending::over(&self.tree, ranks)
    }

    /// Returns the ranks of the elements between two scores.
    pub fn score_range(&self, min: ScoreBound, max: ScoreBound) -> Range<usize> {
        let start = self.tree.position(&min.start());
        start..self.tree.position(&max.end()).max(start)
    }

    /// Returns the range of ranks whose names lie between `min` and `max`. This is meaningful only if all scores are
    /// equal. Otherwise the only guarantee is Redis's: the result is empty if the last name is below `min` or the first
    /// name is above `max`.
    pub fn lex_range(&self, min: LexBound<'_>, max: LexBound<'_>) -> Range<usize> {
        let last = self.len().checked_sub(1).and_then(|last| self.get(last));
        let (Some(first), Some(last)) = (self.get(0), last) else { return 0..0 };
        let score = (first.score() == last.score()).then(|| first.score());
        let ends_admit = || min.allows_as_min(last.name()) && max.allows_as_max(first.name());
        if score.is_none() && !ends_admit() {
            return 0..0;
        }
        let start = self.lex_partition_point(|name| !min.allows_as_min(name), min, score);
        start..self.lex_partition_point(|name| max.allows_as_max(name), max, score).max(start)
    }

    /// Returns the number of leading elements whose names satisfy `before`, which must be true below `bound` and false
    /// above it. `score` is set if all elements have that same score.
    fn lex_partition_point(&self, before: impl Fn(&[u8]) -> bool, bound: LexBound<'_>, score: Option<f64>) -> usize {
        let name = match bound {
            LexBound::Included(name) | LexBound::Excluded(name) => name,
            LexBound::Lowest => return 0,
            LexBound::Highest => return self.len(),
        };
        let Some(score) = score else { return self.tree.position_by_name(before) };
        // All scores are equal, so search by score and name. That compares the sort keys stored in the tree, and avoids
        // reading most names.
        let place = self.tree.position(&Probe::of(score, name));
        let skips_match = self.get(place).is_some_and(|element| element.name() == name && before(name));
        place + usize::from(skips_match)
    }

    /// Returns a nearly uniform random element. `random` returns 64 random bits per call.
    pub fn random(&self, random: impl FnMut() -> u64) -> Option<&Scored> {
        self.names.random(random)
    }

    /// Runs one step of ZSCAN. See [`Dict::scan`].
    pub fn scan(&self, cursor: u64, count: usize, mut visit: impl FnMut(&[u8], f64)) -> u64 {
        self.names.scan(cursor, count, |element| visit(element.name(), element.score()))
    }

    /// Prefetches the memory that a lookup of `name` reads first.
    pub fn prefetch(&self, name: &[u8]) {
        self.names.prefetch(hash(name));
    }
}

impl Relocate for Zset {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        let Zset { names, tree } = self;
        mover.each(2, |mover, part| match part {
            0 => tree.relocate(mover),
            // SAFETY: the dictionary belongs to this set, and passes only elements of unshared segments.
            _ => names.relocate_with(mover, |element, mover| unsafe { tree.relocate_element(element, mover) }),
        })
    }
}
