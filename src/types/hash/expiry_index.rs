//! The expiry index of a large hash: a B+ tree of (expiry, field hash), earliest first.
//!
//! Guarantees
//! - Inserting, removing and finding the first deadline touch one node per level. A node has at most [`LEAF_EXPIRIES`]
//!   expiries or [`INNER_CHILDREN`] children.
//! - A clone costs one pointer. Afterwards each side copies the nodes that it writes to.
//!
//! Invariants
//! - All leaves have the same depth. No node is empty, except a root that is a leaf.
//! - A child's `least` is a lower bound for its subtree and an upper bound for the preceding children.
//!
//! Two deadlines can be equal if their field hashes collide. Either then stands for both, and `remove` may miss one if
//! they are in different nodes. The caller must therefore check that a field really has a deadline's expiry. Knows
//! nothing about the fields.

use std::sync::Arc;

use crate::base::relocation::{DONE, Mover, Relocate, Walk};

/// The maximum number of field expiries in a tree leaf. A full leaf takes 2 KiB.
const LEAF_EXPIRIES: usize = if cfg!(test) { 8 } else { 128 };
/// The maximum number of children of an inner node. A full node takes 1.5 KiB.
const INNER_CHILDREN: usize = if cfg!(test) { 6 } else { 64 };
/// Initial capacity of a node.
const MIN_CAPACITY: usize = 4;

/// The expiry time of one field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Deadline {
    pub at_ms: u64,
    /// The hash of the field's name.
    pub hash: u64,
}

#[derive(Clone, Debug)]
enum Node {
    Leaf(Vec<Deadline>),
    Inner(Vec<Child>),
}

#[derive(Clone, Debug)]
struct Child {
    least: Deadline,
    node: Arc<Node>,
}

#[derive(Clone, Debug)]
pub(super) struct ExpiryIndex {
    root: Arc<Node>,
    len: usize,
}

impl Default for ExpiryIndex {
    fn default() -> Self {
        Self { root: Arc::new(Node::Leaf(Vec::new())), len: 0 }
    }
}

impl ExpiryIndex {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn first(&self) -> Option<Deadline> {
        let mut node = &self.root;
        loop {
            match &**node {
                Node::Leaf(expiries) => return expiries.first().copied(),
                Node::Inner(children) => node = &children.first()?.node,
            }
        }
    }

    /// Counts the deadlines before `at_ms`, visiting every leaf that contains one.
    pub(super) fn count_before(&self, at_ms: u64) -> usize {
        count_before(&self.root, at_ms)
    }

    pub(super) fn insert(&mut self, deadline: Deadline) {
        self.len += 1;
        if let Some(right) = insert(&mut self.root, deadline) {
            let left = Child { least: Deadline { at_ms: 0, hash: 0 }, node: self.root.clone() };
            self.root = Arc::new(Node::Inner(vec![left, right]));
        }
    }

    /// Removes a deadline, and returns whether it was present.
    pub(super) fn remove(&mut self, deadline: Deadline) -> bool {
        if !contains(&self.root, deadline) {
            return false;
        }
        self.len -= 1;
        remove(&mut self.root, deadline);
        while let Node::Inner(children) = &*self.root
            && let [only] = &children[..]
        {
            self.root = only.node.clone();
        }
        true
    }

    /// Estimates the heap size. Leaves are two thirds full when expiries arrive in random order.
    pub(super) fn heap_bytes(&self) -> usize {
        (self.len + self.len / 2 + MIN_CAPACITY) * size_of::<Deadline>()
    }

    /// Frees about `budget` deadlines, and returns whether more remain. No other method may be called until it returns
    /// `false`.
    pub(super) fn drop_some(&mut self, mut budget: usize) -> bool {
        match drop_subtree(&mut self.root, &mut budget) {
            Remaining::More => true,
            Remaining::Nothing => {
                *self = Self::default();
                false
            }
        }
    }
}

impl Node {
    fn len(&self) -> usize {
        match self {
            Self::Leaf(expiries) => expiries.len(),
            Self::Inner(children) => children.len(),
        }
    }

    fn max_len(&self) -> usize {
        match self {
            Self::Leaf(_) => LEAF_EXPIRIES,
            Self::Inner(_) => INNER_CHILDREN,
        }
    }
}

/// Returns the index of the child whose subtree a deadline belongs in.
fn child_index_for(children: &[Child], deadline: Deadline) -> usize {
    children.partition_point(|child| child.least <= deadline).saturating_sub(1)
}

fn count_before(node: &Node, at_ms: u64) -> usize {
    match node {
        Node::Leaf(expiries) => expiries.partition_point(|deadline| deadline.at_ms < at_ms),
        Node::Inner(children) => {
            children.iter().map(|child| count_before(&child.node, at_ms)).take_while(|count| *count > 0).sum()
        }
    }
}

fn contains(node: &Node, deadline: Deadline) -> bool {
    match node {
        Node::Leaf(expiries) => expiries.binary_search(&deadline).is_ok(),
        Node::Inner(children) => contains(&children[child_index_for(children, deadline)].node, deadline),
    }
}

/// Inserts a deadline into a subtree. Returns the right half if the node splits.
fn insert(node: &mut Arc<Node>, deadline: Deadline) -> Option<Child> {
    match Arc::make_mut(node) {
        Node::Leaf(expiries) => {
            let at = expiries.partition_point(|other| *other < deadline);
            let right = insert_at(expiries, at, deadline, LEAF_EXPIRIES)?;
            Some(Child { least: right[0], node: Arc::new(Node::Leaf(right)) })
        }
        Node::Inner(children) => {
            let at = child_index_for(children, deadline);
            children[at].least = children[at].least.min(deadline);
            let child = insert(&mut children[at].node, deadline)?;
            let right = insert_at(children, at + 1, child, INNER_CHILDREN)?;
            Some(Child { least: right[0].least, node: Arc::new(Node::Inner(right)) })
        }
    }
}

/// Inserts `item` at index `at`. If `items` is full, it is split first and the right half is returned. When appending
/// to a full node, only the new item goes into the right half, so that ascending expiry times leave the nodes full.
fn insert_at<T>(items: &mut Vec<T>, at: usize, item: T, max_items: usize) -> Option<Vec<T>> {
    if items.len() < max_items {
        reserve(items, 1, max_items);
        items.insert(at, item);
        return None;
    }
    let middle = if at == max_items { max_items } else { max_items / 2 };
    let mut right = Vec::with_capacity(max_items);
    right.extend(items.drain(middle..));
    if at >= middle {
        right.insert(at - middle, item);
    } else {
        items.insert(at, item);
    }
    Some(right)
}

/// Reserves room for `more` items by doubling the capacity, up to `max_items`.
fn reserve<T>(items: &mut Vec<T>, more: usize, max_items: usize) {
    if items.capacity() < items.len() + more {
        let room = (items.len() + more).max(items.len() * 2).max(MIN_CAPACITY).min(max_items);
        items.reserve_exact(room - items.len());
    }
}

/// Removes a deadline that is known to be present.
fn remove(node: &mut Arc<Node>, deadline: Deadline) {
    match Arc::make_mut(node) {
        Node::Leaf(expiries) => {
            if let Ok(at) = expiries.binary_search(&deadline) {
                expiries.remove(at);
            }
        }
        Node::Inner(children) => {
            let at = child_index_for(children, deadline);
            remove(&mut children[at].node, deadline);
            if children[at].node.len() == 0 {
                children.remove(at);
            } else {
                merge_underfull_child(children, at);
            }
        }
    }
}

/// Merges an underfull child with a neighbour, if their contents fit in one node.
fn merge_underfull_child(children: &mut Vec<Child>, at: usize) {
    let (len, max_items) = (children[at].node.len(), children[at].node.max_len());
    if len > max_items / 4 {
        return;
    }
    // Leave some room, so that the next insertions do not split the merged node.
    let fits = |left: usize| {
        let pair = children.get(left..left + 2);
        pair.is_some_and(|pair| pair[0].node.len() + pair[1].node.len() <= max_items * 3 / 4)
    };
    if let Some(left) = [Some(at), at.checked_sub(1)].into_iter().flatten().find(|left| fits(*left)) {
        let right = children.remove(left + 1);
        merge(Arc::make_mut(&mut children[left].node), right);
    }
}

/// Appends the contents of `right` to its left neighbour.
fn merge(left: &mut Node, right: Child) {
    match (left, Arc::unwrap_or_clone(right.node)) {
        (Node::Leaf(expiries), Node::Leaf(more)) => {
            reserve(expiries, more.len(), LEAF_EXPIRIES);
            expiries.extend(more);
        }
        (Node::Inner(children), Node::Inner(more)) => {
            reserve(children, more.len(), INNER_CHILDREN);
            children.extend(more);
        }
        (Node::Leaf(_), Node::Inner(_)) | (Node::Inner(_), Node::Leaf(_)) => {
            unreachable!("all leaves are equally deep")
        }
    }
}

enum Remaining {
    Nothing,
    More,
}

/// Frees a subtree from its end until the budget is spent. Nodes that a clone shares count against the budget too,
/// because the clone may be dropped first, and this tree would then have to free them.
fn drop_subtree(node: &mut Arc<Node>, budget: &mut usize) -> Remaining {
    if let Node::Leaf(expiries) = &**node {
        *budget = budget.saturating_sub(expiries.len());
        return Remaining::Nothing;
    }
    if let Node::Inner(children) = Arc::make_mut(node) {
        while let Some(last) = children.last_mut() {
            if *budget == 0 || matches!(drop_subtree(&mut last.node, budget), Remaining::More) {
                return Remaining::More;
            }
            children.pop();
        }
    }
    Remaining::Nothing
}

impl Relocate for ExpiryIndex {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        self.root.relocate(mover)
    }
}

impl Relocate for Node {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        match self {
            Node::Leaf(expiries) => {
                mover.vec(expiries);
                DONE
            }
            Node::Inner(children) => children.relocate(mover),
        }
    }
}

impl Relocate for Child {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        self.node.relocate(mover)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    impl ExpiryIndex {
        fn check(&self) -> Vec<Deadline> {
            let mut all = Vec::new();
            check(&self.root, &mut all);
            assert!(all.is_sorted());
            assert_eq!((all.len(), all.first().copied()), (self.len(), self.first()));
            all
        }
    }

    /// Collects the deadlines into `all`, and returns the depth of the leaves.
    fn check(node: &Node, all: &mut Vec<Deadline>) -> usize {
        assert!(node.len() <= node.max_len());
        match node {
            Node::Leaf(expiries) => {
                assert!(expiries.capacity() <= LEAF_EXPIRIES);
                all.extend(expiries);
                0
            }
            Node::Inner(children) => {
                assert!(children.is_sorted_by_key(|child| child.least) && children.capacity() <= INNER_CHILDREN);
                let mut depths = Vec::new();
                for (at, child) in children.iter().enumerate() {
                    let start = all.len();
                    depths.push(check(&child.node, all));
                    assert!(all.len() > start && child.least <= all[start]);
                    assert!(children.get(at + 1).is_none_or(|next| all[all.len() - 1] < next.least));
                }
                assert!(depths.iter().all(|depth| *depth == depths[0]));
                depths[0] + 1
            }
        }
    }

    #[test]
    fn ascending_expiries_leave_full_leaves() {
        let mut expiries = ExpiryIndex::default();
        (0..1000).for_each(|at_ms| expiries.insert(Deadline { at_ms, hash: 7 }));
        expiries.check();
        fn leaves(node: &Node) -> usize {
            match node {
                Node::Leaf(_) => 1,
                Node::Inner(children) => children.iter().map(|child| leaves(&child.node)).sum(),
            }
        }
        assert_eq!(leaves(&expiries.root), 1000 / LEAF_EXPIRIES);
    }

    #[test]
    fn equal_expiries_are_all_kept() {
        let mut expiries = ExpiryIndex::default();
        let deadline = Deadline { at_ms: 1, hash: 1 };
        (0..3).for_each(|_| expiries.insert(deadline));
        (0..3).for_each(|_| assert!(expiries.remove(deadline)));
        assert!(!expiries.remove(deadline) && expiries.first().is_none());
    }

    #[derive(Clone, Debug)]
    enum Step {
        Insert(Deadline),
        Remove(Deadline),
        RemoveFirst(u8),
        Fork,
    }

    fn deadline() -> impl Strategy<Value = Deadline> {
        (0u64..40, 0u64..20).prop_map(|(at_ms, hash)| Deadline { at_ms, hash })
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            8 => deadline().prop_map(Step::Insert),
            5 => deadline().prop_map(Step::Remove),
            1 => any::<u8>().prop_map(Step::RemoveFirst),
            1 => Just(Step::Fork),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]

        #[test]
        fn behaves_as_a_sorted_set(steps in prop::collection::vec(step(), 0..800), budget in 1usize..50) {
            let (mut expiries, mut model) = (ExpiryIndex::default(), BTreeSet::new());
            let mut forks = Vec::new();
            for step in steps {
                match step {
                    Step::Insert(deadline) => if model.insert(deadline) { expiries.insert(deadline) },
                    Step::Remove(deadline) => prop_assert_eq!(expiries.remove(deadline), model.remove(&deadline)),
                    Step::RemoveFirst(count) => for _ in 0..count % 60 {
                        let first = expiries.first();
                        prop_assert_eq!(first, model.pop_first());
                        let Some(first) = first else { break };
                        prop_assert!(expiries.remove(first));
                    },
                    Step::Fork => {
                        // Continue with the clone. The original must stay unchanged.
                        forks.push((expiries.clone(), model.clone()));
                        std::mem::swap(&mut forks.last_mut().expect("pushed").0, &mut expiries);
                    }
                }
                expiries.check();
            }
            for (fork, model) in &forks {
                prop_assert_eq!(fork.check(), model.iter().copied().collect::<Vec<_>>());
            }
            let mut calls = 0;
            while expiries.drop_some(budget) {
                calls += 1;
            }
            prop_assert!(calls <= model.len() && expiries.first().is_none());
            for (fork, model) in &forks {
                prop_assert_eq!(fork.check().len(), model.len());
            }
        }
    }
}
