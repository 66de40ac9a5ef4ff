//! A large array, object or string, as a list of runs that clones share.
//!
//! Invariants
//! - A run is never empty. It holds packed entries, or one entry whose value is a tree, or a part of a string that ends
//!   between two characters.
//! - The runs of a tree have at least [`RUN_BYTES`] together.
//! - An object of [`INDEX_FROM_MEMBERS`] or more has an index. Each member has a serial number there, and the numbers
//!   ascend in the order of the members. A run knows the number of its first member, so splitting a run changes nothing
//!   in the index.

use std::ops::Range;
use std::sync::Arc;

use super::packed::{self, CONTAINER_HEADER_BYTES, Name, STRING_HEADER_BYTES, TREE_FROM_BYTES, Type};
use super::value::Entries;
use crate::base::memory::{ARC_HEADER_BYTES, good_size};
use crate::types::hash::Hash;

/// The size into which packed entries are cut. A run is cut again once it has doubled.
pub(super) const RUN_BYTES: usize = TREE_FROM_BYTES / 2;

/// Up to here, searching the members of an object takes about a microsecond.
const INDEX_FROM_MEMBERS: usize = 256;

/// Consecutive entries of a tree, or a part of its text.
#[derive(Clone, Default)]
pub(super) struct Run {
    /// The packed entries, the packed name of `child`, or escaped text.
    pub(super) bytes: Option<Arc<[u8]>>,
    pub(super) child: Option<Arc<Tree>>,
    /// The number of entries. For a string, its bytes without escapes.
    len: u32,
    /// The sum of `len` over all earlier runs.
    start: u32,
    /// The serial number of the first member, if the tree has an index.
    serial: u64,
}

impl Run {
    pub(super) fn packed(bytes: &[u8], len: usize) -> Run {
        Run { bytes: Some(bytes.into()), len: len as u32, ..Run::default() }
    }

    pub(super) fn of_child(name: &[u8], child: Arc<Tree>) -> Run {
        Run { bytes: (!name.is_empty()).then(|| name.into()), child: Some(child), len: 1, ..Run::default() }
    }

    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        self.bytes.as_deref().unwrap_or_default()
    }

    #[inline]
    pub(super) fn child(&self) -> Option<&Arc<Tree>> {
        self.child.as_ref()
    }

    pub(super) fn take_child(&mut self) -> Option<Arc<Tree>> {
        self.child.take()
    }

    /// Returns the positions of the entries within the tree.
    #[inline]
    pub(super) fn positions(&self) -> Range<usize> {
        self.start as usize..self.start as usize + self.len as usize
    }

    fn size(&self) -> usize {
        self.bytes().len() + self.child().map_or(0, |child| child.size())
    }

    fn heap_bytes(&self) -> usize {
        let own = self.bytes.as_ref().map_or(0, |bytes| good_size(ARC_HEADER_BYTES + bytes.len()));
        own + self.child().map_or(0, |child| child.heap_bytes())
    }
}

/// The serial numbers of an object's members, by name.
#[derive(Clone, Default)]
pub(super) struct Index {
    pub(super) serials: Hash,
    next: u64,
}

impl Index {
    /// Adds a member that follows all others.
    pub(super) fn push(&mut self, name: &Name<'_>) {
        self.serials.load(name.escaped(), &self.next.to_le_bytes(), None);
        self.next += 1;
    }

    pub(super) fn remove(&mut self, name: &Name<'_>) {
        self.serials.delete(name.escaped());
    }

    fn serial(&self, name: &Name<'_>) -> Option<u64> {
        self.serials.get(name.escaped(), 0)?.try_into().ok().map(u64::from_le_bytes)
    }
}

#[derive(Clone)]
pub(crate) struct Tree {
    kind: Type,
    pub(super) runs: Vec<Run>,
    /// The sums of [`Run::size`] and of [`Run::heap_bytes`].
    run_sizes: usize,
    run_heap_bytes: usize,
    pub(super) index: Option<Box<Index>>,
}

impl Tree {
    pub(super) fn new(kind: Type, runs: Vec<Run>) -> Tree {
        let mut tree = Tree { kind, runs: Vec::new(), run_sizes: 0, run_heap_bytes: 0, index: None };
        tree.runs.reserve_exact(runs.len());
        tree.replace_runs(0..0, runs);
        tree
    }

    #[inline]
    pub(super) fn kind(&self) -> Type {
        self.kind
    }

    #[inline]
    pub(super) fn runs(&self) -> &[Run] {
        &self.runs
    }

    /// Returns the number of entries. For a string, its bytes without escapes.
    pub(super) fn len(&self) -> usize {
        self.runs.last().map_or(0, |run| run.positions().end)
    }

    /// Returns the bytes that the value would have if it were packed.
    pub(super) fn size(&self) -> usize {
        self.run_sizes + if self.kind == Type::String { STRING_HEADER_BYTES } else { CONTAINER_HEADER_BYTES }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let index = self.index.as_ref().map_or(0, |index| size_of::<Index>() + index.serials.heap_bytes());
        let own = good_size(ARC_HEADER_BYTES + size_of::<Tree>()) + good_size(self.runs.capacity() * size_of::<Run>());
        own + index + self.run_heap_bytes
    }

    /// Returns the number of the run with the entry at `position`, or of the last run if there is no such entry.
    pub(super) fn run_at(&self, position: usize) -> usize {
        self.runs.partition_point(|run| run.start as usize <= position).saturating_sub(1)
    }

    /// Returns the runs that can hold the member `name`.
    pub(super) fn runs_for(&self, name: &Name<'_>) -> &[Run] {
        let Some(index) = &self.index else { return &self.runs };
        let Some(serial) = index.serial(name) else { return &[] };
        let after = self.runs.partition_point(|run| run.serial <= serial);
        &self.runs[after.saturating_sub(1)..after]
    }

    /// Lends the index to an edit, which records there the members that it adds and removes.
    pub(super) fn index_mut(&mut self) -> Option<&mut Index> {
        self.index.as_deref_mut()
    }

    /// Moves a run out. Its place stays empty until [`Tree::replace_runs`].
    pub(super) fn take_run(&mut self, number: usize) -> Run {
        let run = std::mem::take(&mut self.runs[number]);
        self.run_sizes -= run.size();
        self.run_heap_bytes -= run.heap_bytes();
        run
    }

    /// Puts `runs` in place of the runs in `taken`, which have all been moved out.
    pub(super) fn replace_runs(&mut self, taken: Range<usize>, runs: Vec<Run>) {
        self.run_sizes += runs.iter().map(Run::size).sum::<usize>();
        self.run_heap_bytes += runs.iter().map(Run::heap_bytes).sum::<usize>();
        let mut added = taken.start..taken.start + runs.len();
        self.runs.splice(taken, runs);
        if self.runs.len() < self.runs.capacity() / 4 {
            self.runs.shrink_to(2 * self.runs.len());
        }

        let mut start = self.runs[..added.start].last().map_or(0, |run| run.start + run.len);
        for (number, run) in self.runs.iter_mut().enumerate().skip(added.start) {
            if number >= added.end && run.start == start {
                break;
            }
            run.start = start;
            start += run.len;
        }

        if self.kind == Type::Object && self.index.is_none() && self.len() >= INDEX_FROM_MEMBERS {
            let index = self.index.insert(Box::default());
            Entries::of_runs(Type::Object, &self.runs).for_each(|(name, _)| index.push(&name));
            added = 0..self.runs.len();
        }
        if let Some(index) = &self.index {
            for run in &mut self.runs[added] {
                run.serial = index.serial(&Name::of_packed(packed::split_value(run.bytes()).0)).unwrap_or_default();
            }
        }
    }

    /// Frees parts of a discarded tree and deducts them from `budget`. Returns whether more remain. A tree that a clone
    /// still uses has nothing to free.
    pub(super) fn drop_some(tree: &mut Arc<Tree>, budget: &mut usize) -> bool {
        let Some(tree) = Arc::get_mut(tree) else { return false };
        if let Some(index) = &mut tree.index {
            let more = index.serials.drop_some(std::mem::take(budget));
            tree.index.take_if(|_| !more);
            return true;
        }
        while *budget > 0
            && let Some(run) = tree.runs.last_mut()
        {
            if run.child.as_mut().is_some_and(|child| Tree::drop_some(child, budget)) {
                return true;
            }
            *budget = budget.saturating_sub(1 + run.bytes().len() / RUN_BYTES);
            tree.runs.pop();
        }
        !tree.runs.is_empty()
    }
}
