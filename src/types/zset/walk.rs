//! Iterators over the sorted-set tree, from any index in either direction.
//!
//! An iterator finds its first leaf by index and then moves from leaf to leaf without allocating. It prefetches
//! elements a few steps ahead, because their allocations are scattered.

use std::ops::Range;

use super::element::ElementRef;
use super::leaf::Leaf;
use super::node::{Inner, Node};
use super::order::Probe;
use super::tree::{MAX_HEIGHT, Tree};

/// Prefetch distance in elements.
const PREFETCH_DISTANCE: usize = 8;

/// The path from the root to a leaf.
#[derive(Clone, Debug)]
struct Path<'a> {
    /// The inner nodes on the path, each with the child taken. The first `depth` are valid.
    steps: [Option<(&'a Inner, usize)>; MAX_HEIGHT],
    depth: usize,
    leaf: &'a Leaf,
}

/// The first or last child of a node.
#[derive(Clone, Copy)]
enum ChildEnd {
    First,
    Last,
}

impl<'a> Path<'a> {
    /// Returns the path to the element at `index`, and the element's offset in its leaf. If `index` equals the tree's
    /// length, the offset is the length of the last leaf.
    fn to(tree: &'a Tree, mut index: usize) -> (Self, usize) {
        let (mut steps, mut depth, mut node) = ([None; MAX_HEIGHT], 0, tree.root());
        loop {
            match node {
                Node::Leaf(leaf) => return (Self { steps, depth, leaf }, index),
                Node::Inner(inner) => {
                    let (child, rest) = inner.child_at(index);
                    steps[depth] = Some((inner, child));
                    depth += 1;
                    (node, index) = (inner.node(child), rest);
                }
            }
        }
    }

    /// Returns the path to the first element at or after `probe`, its offset in the leaf, and its index in the tree.
    fn to_probe(tree: &'a Tree, probe: &Probe<'_>) -> (Self, usize, usize) {
        let (mut steps, mut depth, mut node, mut before) = ([None; MAX_HEIGHT], 0, tree.root(), 0);
        loop {
            match node {
                Node::Leaf(leaf) => {
                    let at = leaf.position(probe);
                    return (Self { steps, depth, leaf }, at, before + at);
                }
                Node::Inner(inner) => {
                    let child = inner.child_of(probe);
                    before += inner.elements_before(child);
                    steps[depth] = Some((inner, child));
                    depth += 1;
                    node = inner.node(child);
                }
            }
        }
    }

    /// Moves to the next leaf if `to` is `First`, or to the previous leaf if it is `Last`. That leaf must exist.
    fn move_to_adjacent_leaf(&mut self, to: ChildEnd) {
        while let Some((inner, child)) = self.steps[self.depth - 1] {
            let next = match to {
                ChildEnd::First => Some(child + 1).filter(|next| *next < inner.len()),
                ChildEnd::Last => child.checked_sub(1),
            };
            if let Some(next) = next {
                self.steps[self.depth - 1] = Some((inner, next));
                return self.descend(inner.node(next), to);
            }
            self.depth -= 1;
        }
    }

    fn descend(&mut self, mut node: &'a Node, to: ChildEnd) {
        loop {
            match node {
                Node::Leaf(leaf) => {
                    self.leaf = leaf;
                    return;
                }
                Node::Inner(inner) => {
                    let child = match to {
                        ChildEnd::First => 0,
                        ChildEnd::Last => inner.len() - 1,
                    };
                    self.steps[self.depth] = Some((inner, child));
                    self.depth += 1;
                    node = inner.node(child);
                }
            }
        }
    }
}

/// An iterator over elements in ascending order.
#[derive(Clone, Debug)]
pub struct Ascending<'a> {
    path: Path<'a>,
    /// Offset of the next element in the leaf.
    at: usize,
    left: usize,
}

/// An iterator over elements in descending order.
#[derive(Clone, Debug)]
pub struct Descending<'a> {
    path: Path<'a>,
    /// One past the offset of the next element in the leaf.
    at: usize,
    left: usize,
}

impl<'a> Ascending<'a> {
    /// Iterates over the elements in `range`. Indexes beyond the end are ignored.
    pub fn over(tree: &'a Tree, range: Range<usize>) -> Self {
        let range = clamp(tree, range);
        let (path, at) = Path::to(tree, range.start);
        (at..path.leaf.len().min(at + PREFETCH_DISTANCE.min(range.len()))).for_each(|at| path.leaf.prefetch(at));
        Self { path, at, left: range.len() }
    }

    /// Iterates over the elements at or after `probe`.
    pub fn from(tree: &'a Tree, probe: &Probe<'_>) -> Self {
        let (path, at, index) = Path::to_probe(tree, probe);
        Self { path, at, left: tree.len() - index }
    }
}

impl<'a> Descending<'a> {
    /// Iterates over the elements in `range`. Indexes beyond the end are ignored.
    pub fn over(tree: &'a Tree, range: Range<usize>) -> Self {
        let range = clamp(tree, range);
        let (path, at) = Path::to(tree, range.end);
        (at.saturating_sub(PREFETCH_DISTANCE.min(range.len()))..at).for_each(|at| path.leaf.prefetch(at));
        Self { path, at, left: range.len() }
    }
}

fn clamp(tree: &Tree, range: Range<usize>) -> Range<usize> {
    let end = range.end.min(tree.len());
    range.start.min(end)..end
}

impl<'a> Iterator for Ascending<'a> {
    type Item = ElementRef<'a>;

    #[inline]
    fn next(&mut self) -> Option<ElementRef<'a>> {
        if self.left == 0 {
            return None;
        }
        if self.at == self.path.leaf.len() {
            self.path.move_to_adjacent_leaf(ChildEnd::First);
            self.at = 0;
            (0..PREFETCH_DISTANCE).for_each(|at| self.path.leaf.prefetch(at));
        }
        if self.left > PREFETCH_DISTANCE {
            self.path.leaf.prefetch(self.at + PREFETCH_DISTANCE);
        }
        self.left -= 1;
        self.at += 1;
        Some(self.path.leaf.get(self.at - 1))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<'a> Iterator for Descending<'a> {
    type Item = ElementRef<'a>;

    #[inline]
    fn next(&mut self) -> Option<ElementRef<'a>> {
        if self.left == 0 {
            return None;
        }
        if self.at == 0 {
            self.path.move_to_adjacent_leaf(ChildEnd::Last);
            self.at = self.path.leaf.len();
            (self.at.saturating_sub(PREFETCH_DISTANCE)..self.at).for_each(|at| self.path.leaf.prefetch(at));
        }
        if self.left > PREFETCH_DISTANCE && self.at > PREFETCH_DISTANCE {
            self.path.leaf.prefetch(self.at - 1 - PREFETCH_DISTANCE);
        }
        self.left -= 1;
        self.at -= 1;
        Some(self.path.leaf.get(self.at))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Ascending<'_> {}
impl ExactSizeIterator for Descending<'_> {}
