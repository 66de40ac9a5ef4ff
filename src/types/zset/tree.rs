//! The order-statistic B+ tree of a sorted set. Subtree counts make rank queries as cheap as lookups.
//!
//! Invariants
//! - All leaves are at the same depth. An inner node has 1 to [`MAX_CHILDREN`] - 1 children, and an inner root at
//!   least 2. Only the root can be an empty leaf.
//! - A child's separator is at most every element of that child, and greater than every element of the previous child.
//!   The first child's separator is arbitrary. A separator is an element that the node holds a reference to, and may
//!   have been removed from the set.
//! - Two adjacent sibling leaves total more than `MAX_MERGED_LEAF_LEN` elements, and two adjacent inner nodes more than
//!   `MAX_MERGED_CHILDREN` children. This bounds the height.
//! - Nodes are shared between clones. A mutation copies only the shared nodes on its path.
//!
//! Insertions at either end of the order do not halve a full node, so sequential filling produces full leaves.
//!
//! Separate from the other ordered containers because it is searched both by key and by rank, and its leaves hold
//! non-owning 8-byte pointers. A generic leaf would store each key, or update a reference count for every element it
//! copies.

use std::mem;
use std::ops::Range;
use std::sync::Arc;

use super::element::{ElementRef, Scored};
use super::leaf::{Leaf, MAX_LEN};
use super::node::{ByteCounter, Child, Inner, MAX_CHILDREN, Node};
use super::order::Probe;
use crate::base::relocation::{Mover, Relocate, Walk};

/// Maximum tree height. Inner nodes average at least 16 children, so this allows far more elements than fit in memory.
pub(super) const MAX_HEIGHT: usize = 16;

/// The tree. Its leaves point to elements without owning them. See [`Tree::insert`].
#[derive(Clone, Debug)]
pub struct Tree {
    root: Node,
    len: usize,
    bytes: usize,
}

/// Whether a node is the first or the last on its level.
#[derive(Clone, Copy)]
struct Edges {
    first: bool,
    last: bool,
}

/// The right half of a split node, with its first element as the separator.
struct Split {
    separator: Scored,
    node: Node,
}

/// How a removal locates its target: by sort position or by index.
enum RemovalTarget<'a> {
    Probe(Probe<'a>),
    Index(usize),
}

impl RemovalTarget<'_> {
    #[inline]
    fn child(&mut self, inner: &Inner) -> usize {
        match self {
            Self::Probe(probe) => inner.child_of(probe),
            Self::Index(index) => {
                let (child, rest) = inner.child_at(*index);
                *index = rest;
                child
            }
        }
    }

    #[inline]
    fn place(&self, leaf: &Leaf) -> usize {
        match self {
            Self::Probe(probe) => leaf.position(probe),
            Self::Index(index) => *index,
        }
    }
}

impl Node {
    /// Inserts an element into this subtree. Returns the right half if this node splits.
    ///
    /// # Safety
    /// The contract of [`Leaf::insert`] holds for all leaves of the tree.
    unsafe fn insert(
        &mut self,
        probe: &Probe<'_>,
        element: ElementRef<'_>,
        edges: Edges,
        bytes: &mut ByteCounter,
    ) -> Option<Split> {
        let inner = match self {
            // SAFETY: the caller guarantees that the element stays alive and unchanged while a leaf points to it.
            Self::Leaf(leaf) => return unsafe { insert_in_leaf(leaf, probe, element, edges, bytes) },
            Self::Inner(inner) => Arc::make_mut(inner),
        };
        let child = inner.child_of(probe);
        let at = Edges { first: edges.first && child == 0, last: edges.last && child + 1 == inner.len() };
        // SAFETY: the caller guarantees that the element stays alive and unchanged while a leaf points to it.
        let split = unsafe { inner.children[child].node.insert(probe, element, at, bytes) };
        let Some(split) = split else {
            inner.counts[child] += 1;
            return None;
        };
        let before = inner.heap_bytes();
        inner.counts[child] = inner.node(child).total();
        inner.insert(child + 1, split.separator, split.node);
        let mut split = None;
        let mut after = 0;
        if inner.len() == MAX_CHILDREN {
            let at = match at {
                Edges { last: true, .. } => MAX_CHILDREN - 1,
                Edges { first: true, .. } => 1,
                Edges { .. } => MAX_CHILDREN / 2,
            };
            let right = inner.split_off(at);
            after = right.heap_bytes();
            split = Some(Split { separator: right.children[0].separator.clone(), node: Node::Inner(Arc::new(right)) });
        }
        bytes.replace(before, after + inner.heap_bytes());
        split
    }

    /// Removes up to `max` elements from one leaf, starting at `seek`. Calls `each` for every element before removing
    /// it. Returns the number removed.
    fn remove(
        &mut self,
        mut seek: RemovalTarget<'_>,
        max: usize,
        each: &mut dyn FnMut(ElementRef<'_>),
        bytes: &mut ByteCounter,
    ) -> usize {
        let inner = match self {
            Self::Leaf(leaf) => return remove_from_leaf(leaf, seek.place(leaf), max, each, bytes),
            Self::Inner(inner) => Arc::make_mut(inner),
        };
        let child = seek.child(inner);
        let children_of = |node: &Node| match node {
            Node::Leaf(_) => 0,
            Node::Inner(inner) => inner.len(),
        };
        let before = children_of(inner.node(child));
        let removed = inner.children[child].node.remove(seek, max, each, bytes);
        inner.counts[child] -= removed;
        let shrunk = children_of(inner.node(child)) < before;
        inner.rebalance(child, shrunk, bytes);
        removed
    }

    /// Frees nodes from the end until nodes holding `budget` elements have been freed. A node that a clone still uses
    /// is not freed.
    fn drop_subtree(&mut self, budget: &mut usize) -> DropProgress {
        let Self::Inner(inner) = self else {
            *budget = budget.saturating_sub(self.total());
            return DropProgress::Done;
        };
        if Arc::get_mut(inner).is_none() {
            // If several owners release a shared node concurrently, `into_inner` gives it to exactly one, which frees
            // it.
            let Some(last_owned) = Arc::into_inner(mem::take(inner)) else { return DropProgress::Done };
            *inner = Arc::new(last_owned);
        }
        let Some(inner) = Arc::get_mut(inner) else { return DropProgress::Done };
        while *budget > 0 {
            let Some(last) = inner.children.last_mut() else { return DropProgress::Done };
            if last.node.drop_subtree(budget) == DropProgress::Done {
                inner.children.pop();
            }
        }
        if inner.children.is_empty() { DropProgress::Done } else { DropProgress::More }
    }
}

/// Whether a node has been freed completely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DropProgress {
    Done,
    More,
}

/// Inserts an element into a leaf. Returns the right half if the leaf splits.
///
/// # Safety
/// The caller must uphold the contract of [`Leaf::insert`].
unsafe fn insert_in_leaf(
    leaf: &mut Arc<Leaf>,
    probe: &Probe<'_>,
    element: ElementRef<'_>,
    edges: Edges,
    bytes: &mut ByteCounter,
) -> Option<Split> {
    let at = leaf.position(probe);
    let before = leaf.heap_bytes();
    if leaf.len() < MAX_LEN {
        // SAFETY: the caller guarantees that the element stays alive and unchanged while a leaf points to it.
        unsafe { Leaf::insert(leaf, at, element) };
        bytes.replace(before, leaf.heap_bytes());
        return None;
    }
    let right = if edges.last && at == MAX_LEN {
        // SAFETY: the caller guarantees that the element stays alive and unchanged while a leaf points to it.
        unsafe { Leaf::single(element) }
    } else if edges.first && at == 0 {
        // SAFETY: the caller guarantees that the element stays alive and unchanged while a leaf points to it.
        mem::replace(leaf, unsafe { Leaf::single(element) })
    } else {
        let (mut left, mut right) = leaf.split(MAX_LEN / 2);
        let (into, at) = if at <= left.len() { (&mut left, at) } else { (&mut right, at - left.len()) };
        // SAFETY: the caller guarantees that the element stays alive and unchanged while a leaf points to it.
        unsafe { Leaf::insert(into, at, element) };
        *leaf = left;
        right
    };
    bytes.replace(before, leaf.heap_bytes() + right.heap_bytes());
    Some(Split { separator: right.get(0).to_owner(), node: Node::Leaf(right) })
}

fn remove_from_leaf(
    leaf: &mut Arc<Leaf>,
    at: usize,
    max: usize,
    each: &mut dyn FnMut(ElementRef<'_>),
    bytes: &mut ByteCounter,
) -> usize {
    let range = at..leaf.len().min(at + max);
    range.clone().for_each(|at| each(leaf.get(at)));
    let before = leaf.heap_bytes();
    Leaf::remove(leaf, range.clone());
    bytes.replace(before, leaf.heap_bytes());
    range.len()
}

impl Tree {
    pub fn new() -> Self {
        let leaf = Leaf::empty();
        Self { len: 0, bytes: leaf.heap_bytes(), root: Node::Leaf(leaf) }
    }

    /// Builds a tree of full nodes from sorted elements, level by level and without a search.
    ///
    /// # Safety
    /// The contract of [`Tree::insert`] holds for each element.
    pub unsafe fn from_sorted<'a>(elements: impl Iterator<Item = ElementRef<'a>>) -> Self {
        let (mut elements, mut level, mut bytes) = (elements.peekable(), Vec::new(), 0);
        while let Some(separator) = elements.peek().map(|first| first.to_owner()) {
            // SAFETY: the caller keeps the elements alive for this tree and its clones.
            let leaf = unsafe { Leaf::filled_from(&mut elements) };
            bytes += leaf.heap_bytes();
            level.push(Child { separator, node: Node::Leaf(leaf) });
        }
        while level.len() > 1 {
            let mut children = mem::take(&mut level).into_iter().peekable();
            while let Some(separator) = children.peek().map(|first| first.separator.clone()) {
                let mut inner = Inner::default();
                for child in children.by_ref().take(MAX_CHILDREN - 1) {
                    inner.insert(inner.len(), child.separator, child.node);
                }
                bytes += inner.heap_bytes();
                level.push(Child { separator, node: Node::Inner(Arc::new(inner)) });
            }
        }
        level.pop().map_or_else(Self::new, |root| Self { len: root.node.total(), root: root.node, bytes })
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns the total size of all nodes.
    pub fn heap_bytes(&self) -> usize {
        self.bytes
    }

    pub fn root(&self) -> &Node {
        &self.root
    }

    /// Returns the number of elements before `probe`, which is the rank of the first element at or after it.
    pub fn position(&self, probe: &Probe<'_>) -> usize {
        let (mut node, mut before) = (&self.root, 0);
        loop {
            match node {
                Node::Leaf(leaf) => return before + leaf.position(probe),
                Node::Inner(inner) => {
                    let child = inner.child_of(probe);
                    before += inner.elements_before(child);
                    node = inner.node(child);
                }
            }
        }
    }

    /// Returns the number of leading elements whose names satisfy `before`. Meant for sets with a single score, where
    /// names are in order.
    pub fn position_by_name(&self, before: impl Fn(&[u8]) -> bool) -> usize {
        let (mut node, mut passed) = (&self.root, 0);
        loop {
            match node {
                Node::Leaf(leaf) => return passed + leaf.position_by_name(before),
                Node::Inner(inner) => {
                    let accepted = |child: &Child| before(child.separator.borrow().name());
                    let child = inner.children[1..].partition_point(accepted);
                    passed += inner.elements_before(child);
                    node = inner.node(child);
                }
            }
        }
    }

    pub fn get(&self, mut index: usize) -> Option<ElementRef<'_>> {
        if index >= self.len {
            return None;
        }
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(leaf) => return Some(leaf.get(index)),
                Node::Inner(inner) => {
                    let (child, rest) = inner.child_at(index);
                    (node, index) = (inner.node(child), rest);
                }
            }
        }
    }

    /// Inserts an element that is not in the tree.
    ///
    /// # Safety
    /// An owner must keep the element alive and unchanged until it is removed from this tree and from every clone made
    /// in the meantime, or until those trees are dropped.
    pub unsafe fn insert(&mut self, element: ElementRef<'_>) {
        let probe = Probe::of(element.score(), element.name());
        let mut bytes = ByteCounter(&mut self.bytes);
        // SAFETY: the caller keeps the element alive for this tree and its clones. No other tree can share their
        // leaves, so that covers every leaf that will point to the element.
        let split = unsafe { self.root.insert(&probe, element, Edges { first: true, last: true }, &mut bytes) };
        self.len += 1;
        let Some(split) = split else { return };
        let left = mem::replace(&mut self.root, Node::Inner(Arc::default()));
        let mut root = Inner::default();
        // The separator of a node's first child is never used in searches, so it can be any element.
        root.insert(0, split.separator.clone(), left);
        root.insert(1, split.separator, split.node);
        self.bytes += root.heap_bytes();
        self.root = Node::Inner(Arc::new(root));
    }

    /// Removes an element that is in the tree.
    pub fn remove(&mut self, element: ElementRef<'_>) {
        let probe = Probe::of(element.score(), element.name());
        // Check that the removed element is this very allocation. The caller may free it next, so removing a different
        // one would leave a dangling pointer in the tree.
        let mut same = |removed: ElementRef<'_>| {
            assert!(removed.raw() == element.raw(), "the tree holds a different element at this position")
        };
        let removed = self.root.remove(RemovalTarget::Probe(probe), 1, &mut same, &mut ByteCounter(&mut self.bytes));
        assert!(removed == 1, "the element is missing from the tree");
        self.len -= removed;
        self.collapse_root();
    }

    /// Removes elements from the start of the non-empty `range`, but only from one leaf. Calls `each` for every element
    /// before removing it. Returns the number removed, which is at least 1.
    pub fn remove_some(&mut self, range: Range<usize>, each: &mut dyn FnMut(ElementRef<'_>)) -> usize {
        debug_assert!(!range.is_empty() && range.end <= self.len);
        let mut bytes = ByteCounter(&mut self.bytes);
        let removed = self.root.remove(RemovalTarget::Index(range.start), range.len(), each, &mut bytes);
        self.len -= removed;
        self.collapse_root();
        removed
    }

    fn collapse_root(&mut self) {
        while let Node::Inner(inner) = &self.root {
            let root = match inner.len() {
                0 => Node::Leaf(Leaf::empty()),
                1 => inner.node(0).clone(),
                _ => return,
            };
            self.bytes -= inner.heap_bytes();
            if inner.len() == 0 {
                self.bytes += root.heap_bytes();
            }
            self.root = root;
        }
    }

    /// Moves an element out of a sparse allocator page, unless it or the path to its leaf is shared.
    ///
    /// # Safety
    /// `element` is the handle owned by this set's dictionary, in a segment that no clone of the dictionary shares.
    pub(super) unsafe fn relocate_element(&mut self, element: &mut Scored, mover: &mut Mover) {
        if !element.is_unique() || !element.should_move(mover) {
            return;
        }
        let mut node = &mut self.root;
        let (leaf, at) = loop {
            let probe = Probe::of(element.score(), element.borrow().name());
            match node {
                Node::Leaf(leaf) => {
                    let at = leaf.position(&probe);
                    break (leaf, at);
                }
                Node::Inner(inner) => {
                    let Some(inner) = Arc::get_mut(inner) else { return };
                    let child = inner.child_of(&probe);
                    node = &mut inner.children[child].node;
                }
            }
        };
        if Arc::get_mut(leaf).is_none() {
            return;
        }
        assert!(leaf.get(at).raw() == element.borrow().raw(), "the tree holds a different element at this position");
        let copy = element.copy();
        // SAFETY: the old element has no other owner, so no other set contains it and only this leaf points to it. No
        // pointer remains when it is freed. The dictionary then owns the copy, as `insert` requires.
        unsafe { Leaf::readdress(leaf, at, copy.borrow()) };
        *element = copy;
    }

    /// Frees the nodes of about `budget` elements, and returns whether more remain. The tree must not be used otherwise
    /// afterwards.
    pub fn drop_some(&mut self, budget: &mut usize) -> bool {
        if self.root.drop_subtree(budget) == DropProgress::More {
            return true;
        }
        *self = Self::new();
        false
    }

    #[cfg(test)]
    pub fn check(&self) {
        let mut leaves = Vec::new();
        let (mut bytes, mut depths) = (0, Vec::new());
        self.root.check(0, &mut leaves, &mut depths, &mut bytes, true);
        assert!(depths.iter().all(|depth| *depth == depths[0]) && depths[0] < MAX_HEIGHT);
        assert_eq!((leaves.len(), bytes), (self.len, self.bytes));
        assert!(leaves.is_sorted_by(|(a_score, a_name), (b_score, b_name)| {
            Probe::of(*b_score, b_name).order_of(Scored::new(*a_score, a_name).borrow()).is_lt()
        }));
    }
}

impl Relocate for Tree {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        self.root.relocate(mover)
    }
}
