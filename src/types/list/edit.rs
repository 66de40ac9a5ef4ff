//! Edits in the middle of a large list (set, insert, remove), and trimming.
//!
//! An edit rebuilds the affected run. An oversized result is split, and a small one is joined with a neighbour.

use std::ops::{ControlFlow, Range};

use super::node::{NODE_BYTES, Node};
use super::run::{self, Side, Tally};
use super::tree::{CountBy, Tree};
use super::{List, encode_needle};
use crate::types::lz4::{Lz4, Packing};
use crate::types::packed::Item;
use crate::types::scratch::{Scratch, with_scratch};

/// A node of at most this many bytes is merged with a neighbour, if the result is at most `MAX_JOINED_BYTES`.
const SMALL_NODE_BYTES: usize = NODE_BYTES / 4;
const MAX_JOINED_BYTES: usize = NODE_BYTES * 3 / 4;

/// Nodes trimmed from a list, to be freed incrementally.
#[derive(Debug, Default)]
pub struct TrimmedNodes {
    trees: [Tree; 2],
}

impl TrimmedNodes {
    /// Returns whether there is nothing to free.
    pub fn is_empty(&self) -> bool {
        self.trees.iter().all(Tree::is_empty)
    }

    /// Returns the number of elements.
    pub fn len(&self) -> u64 {
        self.trees.iter().map(|tree| tree.sum().elements).sum()
    }

    /// Returns the heap size of the nodes.
    pub fn heap_bytes(&self) -> usize {
        self.trees.iter().map(|tree| tree.heap_bytes() as usize).sum()
    }

    /// Frees about `budget` elements. Returns whether more remain.
    pub fn drop_some(&mut self, budget: usize) -> bool {
        let [first, second] = &mut self.trees;
        if first.is_empty() { second.drop_some(budget) } else { first.drop_some(budget) || !second.is_empty() }
    }
}

/// A part of a large list: the buffer at either end, or the tree of nodes in the middle.
#[derive(Clone, Copy)]
enum Part {
    End(Side),
    Middle,
}

impl List {
    /// Replaces the element at `index`. Returns `false` if there is none.
    pub fn set(&mut self, index: u64, text: &[u8]) -> bool {
        let exists = index < self.len();
        if exists {
            let item = Item::of(text);
            self.edit_run_at(index, |run, tally, at, out| tally + Tally::of(item) - run::set(run, at, item, out));
        }
        exists
    }

    /// Inserts an element before `index`, which may equal the length. Returns `false` if `index` is greater.
    pub fn insert(&mut self, index: u64, text: &[u8]) -> bool {
        let len = self.len();
        match index {
            0 => self.push(Side::Front, text),
            _ if index == len => self.push(Side::Back, text),
            _ if index > len => return false,
            _ => {
                let item = Item::of(text);
                self.edit_run_at(index, |run, tally, at, out| {
                    run::insert(run, at, item, out);
                    tally + Tally::of(item)
                });
            }
        }
        true
    }

    /// Removes up to `max` elements equal to `text`, starting from `side`. Returns how many it removed.
    pub fn remove(&mut self, text: &[u8], side: Side, max: u64) -> u64 {
        with_scratch(|scratch| {
            encode_needle(&mut scratch.needle, text);
            let (mut removed, mut passed) = (0, 0);
            while removed < max {
                let mut found = None;
                let _ = self.matches_from(side, passed, u64::MAX, scratch, |index| {
                    found = Some(index);
                    ControlFlow::Break(())
                });
                let Some(index) = found else { break };
                let (now_removed, now_passed) =
                    self.remove_matches_in_run(index, Item::of(text), side, max - removed, scratch);
                removed += now_removed;
                passed = now_passed;
            }
            removed
        })
    }

    /// Removes elements equal to `scratch.needle` from the node or end buffer that contains `index`. Returns the number
    /// of elements removed, and the number of list elements, counted from `side`, that need not be searched again.
    fn remove_matches_in_run(
        &mut self,
        index: u64,
        item: Item<'_>,
        side: Side,
        max: u64,
        scratch: &mut Scratch,
    ) -> (u64, u64) {
        let Scratch { raw, built, needle, starts, lz4 } = scratch;
        let max_here = usize::try_from(max).unwrap_or(usize::MAX);
        let (mut removed, mut run_first, mut run_count) = (0, 0, 0);
        self.edit_run_with_buffers(index, raw, built, lz4, |run, tally, at, out| {
            removed = run::remove(run, needle, side, max_here, starts, out) as u64;
            (run_first, run_count) = (index - at as u64, u64::from(tally.count));
            tally - Tally::of_copies(item, removed as u32)
        });
        let after_run = |len: u64| len + removed - run_first - run_count;
        let passed = match side {
            Side::Front => run_first + run_count - removed,
            Side::Back => after_run(self.len()) + run_count - removed,
        };
        (removed, passed)
    }

    /// Keeps only the elements in `keep`, which must be a valid range within the list. Elements of the end buffers are
    /// dropped immediately, and the removed nodes are returned.
    pub fn trim(&mut self, keep: Range<u64>) -> TrimmedNodes {
        let len = self.len();
        debug_assert!(keep.start <= keep.end && keep.end <= len);
        let after = self.cut_back(len - keep.end);
        let before = self.cut_front(keep.start);
        TrimmedNodes { trees: [before, after] }
    }

    fn cut_front(&mut self, count: u64) -> Tree {
        let Some(beyond_end) = count.checked_sub(self.front.count()) else {
            self.front.drop_front(count);
            return Tree::default();
        };
        self.front.clear();
        let in_middle = self.middle.sum().elements;
        if let Some(beyond_middle) = beyond_end.checked_sub(in_middle) {
            self.back.drop_front(beyond_middle);
            return std::mem::take(&mut self.middle);
        }
        let in_whole_nodes = beyond_end - self.shorten_node_at(beyond_end, Side::Front);
        if in_whole_nodes == 0 {
            return Tree::default();
        }
        let kept = self.middle.split_off(in_whole_nodes);
        std::mem::replace(&mut self.middle, kept)
    }

    fn cut_back(&mut self, count: u64) -> Tree {
        let Some(beyond_end) = count.checked_sub(self.back.count()) else {
            self.back.drop_back(count);
            return Tree::default();
        };
        self.back.clear();
        let in_middle = self.middle.sum().elements;
        if let Some(beyond_middle) = beyond_end.checked_sub(in_middle) {
            self.front.drop_back(beyond_middle);
            return std::mem::take(&mut self.middle);
        }
        let kept = in_middle - beyond_end;
        let in_whole_nodes = beyond_end - self.shorten_node_at(kept, Side::Back);
        if in_whole_nodes == 0 { Tree::default() } else { self.middle.split_off(kept) }
    }

    /// If a cut before index `element` of the middle tree divides a node, removes that node's part on `side` of the
    /// cut. Returns the number of removed elements.
    fn shorten_node_at(&mut self, element: u64, side: Side) -> u64 {
        if self.middle.find(CountBy::Element, element).is_none_or(|(_, offset)| offset == 0) {
            return 0;
        }
        // The node will end the tree. Pushes compress it when it passes the depth, unless it is already beyond that.
        let is_beyond_depth = self.compress_depth == super::CompressDepth::Nodes(1);
        with_scratch(|Scratch { raw, lz4, .. }| {
            self.middle.edit(CountBy::Element, element, |nodes, at, offset| {
                let node = &mut nodes[at];
                let run = node.run(raw);
                let (before, after) = run.split_at(run::offset_of(run, offset as usize));
                let (cut, kept) = if side == Side::Front { (before, after) } else { (after, before) };
                let removed = Tally::of_run(cut);
                let packing = if is_beyond_depth { node.packing() } else { Packing::Plain };
                *node = Node::new(kept, node.tally() - removed, packing, lz4);
                removed.count.into()
            })
        })
    }

    /// Edits the node or end buffer that contains element `index`. `change` receives its packed elements, their
    /// [`Tally`] (element count and listpack overhead) and the element's index among them. It appends the edited
    /// elements to the vector and returns their tally.
    fn edit_run_at(&mut self, index: u64, change: impl FnOnce(&[u8], Tally, usize, &mut Vec<u8>) -> Tally) {
        with_scratch(|Scratch { raw, built, lz4, .. }| self.edit_run_with_buffers(index, raw, built, lz4, change));
    }

    fn edit_run_with_buffers(
        &mut self,
        index: u64,
        raw: &mut Vec<u8>,
        built: &mut Vec<u8>,
        lz4: &mut Lz4,
        change: impl FnOnce(&[u8], Tally, usize, &mut Vec<u8>) -> Tally,
    ) {
        built.clear();
        let (part, position) = self.part_at(index);
        let Part::End(side) = part else {
            return self.middle.edit(CountBy::Element, position, |nodes, at, offset| {
                let packing = nodes[at].packing();
                let tally = change(nodes[at].run(raw), nodes[at].tally(), offset as usize, built);
                replace_node(nodes, at, built, tally, packing, raw, lz4);
            });
        };
        let end = self.end(side);
        let tally = change(end.run(), end.tally(), position as usize, built);
        if built.len() <= NODE_BYTES {
            return end.load(built, tally);
        }
        end.clear();
        let mut cut = Vec::new();
        run::split_into_pieces(built, NODE_BYTES, |piece, tally| cut.push((piece, tally)));
        if side == Side::Front {
            cut.reverse();
        }
        cut.into_iter().for_each(|(piece, tally)| self.push_node(side, piece, tally, lz4));
    }

    /// Returns the part that contains `index`, and the index within that part.
    fn part_at(&self, index: u64) -> (Part, u64) {
        let (in_front, in_middle) = (self.front.count(), self.middle.sum().elements);
        if index < in_front {
            (Part::End(Side::Front), index)
        } else if index - in_front < in_middle {
            (Part::Middle, index - in_front)
        } else {
            (Part::End(Side::Back), index - in_front - in_middle)
        }
    }
}

/// Replaces the node at `at` with the edited elements in `run`. Depending on their size, this results in zero to three
/// nodes.
fn replace_node(
    nodes: &mut Vec<Node>,
    at: usize,
    run: &mut Vec<u8>,
    tally: Tally,
    packing: Packing,
    raw: &mut Vec<u8>,
    lz4: &mut Lz4,
) {
    if run.is_empty() {
        nodes.remove(at);
    } else if run.len() > NODE_BYTES && tally.count > 1 {
        nodes.remove(at);
        let mut to = at;
        run::split_into_pieces(run, NODE_BYTES, |piece, tally| {
            nodes.insert(to, Node::new(piece, tally, packing, lz4));
            to += 1;
        });
    } else if run.len() <= SMALL_NODE_BYTES && merge_with_neighbour(nodes, at, run, tally, packing, raw, lz4) {
    } else {
        nodes[at] = Node::new(run, tally, packing, lz4);
    }
}

/// Merges `run`, the edited elements of the node at `at`, into a neighbouring node. Returns `false` if neither
/// neighbour is small enough.
fn merge_with_neighbour(
    nodes: &mut Vec<Node>,
    at: usize,
    run: &mut Vec<u8>,
    tally: Tally,
    packing: Packing,
    raw: &mut Vec<u8>,
    lz4: &mut Lz4,
) -> bool {
    let fits = |node: &Node| node.run_bytes() + run.len() <= MAX_JOINED_BYTES;
    let lower = if nodes.get(at + 1).is_some_and(fits) {
        run.extend_from_slice(nodes[at + 1].run(raw));
        at
    } else if at > 0 && fits(&nodes[at - 1]) {
        let before = nodes[at - 1].run(raw);
        run.splice(..0, before.iter().copied());
        at - 1
    } else {
        return false;
    };
    let neighbour = if lower == at { at + 1 } else { lower };
    let tally = tally + nodes[neighbour].tally();
    nodes[lower] = Node::new(run, tally, packing, lz4);
    nodes.remove(lower + 1);
    true
}
