//! The hash table of named elements that underlies sets, hashes and the name index of sorted sets.
//!
//! It uses extendible hashing with three levels: a root directory of nodes, each node a directory of about 170
//! segments, and each segment up to 112 elements. The leading bits of an element's hash, its *position*, determine its
//! location, so iteration is in hash order.
//!
//! Guarantees
//! - No operation touches more than one segment's elements and a few directories' slots. Full segments and nodes split,
//!   and the root directory doubles, which copies 1 MiB at 10^9 elements.
//! - A clone costs one pointer per node (about 15,000 elements). Afterwards each side copies a node and a segment on
//!   first write, and a copied segment shares its elements.
//! - A cursor scan visits every element that exists throughout the scan, despite concurrent insertions and removals.
//! - Several threads may read a shared table.
//!
//! Invariants
//! - Each name appears once, in the segment that covers its hash.
//! - No segment is deeper than [`MAX_DEPTH`]. A segment of that depth can hold any number of elements.
//! - `pending_free` holds the nodes that `drop_some` has yet to free, and nothing else refers to them.
//!
//! Knows nothing about an element except its name.

mod directory;
mod segment;
#[cfg(test)]
mod tests;
mod walk;

use std::sync::{Arc, OnceLock};

use rapidhash::v3::{RapidSecrets, rapidhash_v3_micro_inline};

use directory::{Directory, Emptied, LocalDepth, drop_from_end};
use segment::{FINER_BITS, Segment};

use crate::base::memory::ARC_HEADER_BYTES;
use crate::base::prefetch;
use crate::types::extendible::MAX_MERGED_LEN;

/// The maximum number of hash bits that index a node's directory. At this size, its array of pointers takes 2 KiB.
const MAX_NODE_BITS: u8 = 8;
/// The maximum number of hash bits that index the root directory. Only tables with more than 10^10 elements reach it.
const MAX_ROOT_BITS: u8 = 20;
/// Maximum number of hash bits that the directories resolve.
pub(crate) const MAX_DEPTH: u8 = MAX_ROOT_BITS + MAX_NODE_BITS;
/// Two sibling nodes merge if they have at most this many segments in total.
const MAX_MERGED_SEGMENTS: usize = 1 << (MAX_NODE_BITS - 1);
/// Average unused capacity of a segment, in elements: half of the 16 by which its array grows.
const MEAN_SPARE_ELEMENTS: usize = 8;
/// Average number of pointers in a node's directory per segment, including empty ones.
const MEAN_SLOTS_PER_SEGMENT: usize = 2;

/// An owning pointer to one allocation that contains a name. A clone either shares the allocation or copies it.
///
/// The name of an element never changes.
pub(crate) trait Element: Clone + Send + Sync {
    fn name(&self) -> &[u8];

    /// Returns the tag: 16 bits of the name's hash, which the containing table stores in this pointer. A clone has the
    /// same tag.
    fn tag(&self) -> u16;
    fn set_tag(&mut self, tag: u16);

    /// Returns the size of the allocation, rounded as the allocator rounds it.
    fn heap_bytes(&self) -> usize;

    /// Prefetches the allocation's first cache line.
    fn prefetch(&self) {}

    /// Returns [`hash`] of the name. Only tests may override this.
    fn hash(&self) -> u64 {
        hash(self.name())
    }
}

#[cfg(test)]
thread_local! {
    /// Counts the calls of [`hash`], as a measure of work.
    pub(crate) static HASHED_NAMES: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Hashes a name with the process's random seed. An unguessable seed keeps clients from choosing names that collide.
#[inline]
pub(crate) fn hash(name: &[u8]) -> u64 {
    #[cfg(test)]
    HASHED_NAMES.set(HASHED_NAMES.get() + 1);
    static SECRETS: OnceLock<RapidSecrets> = OnceLock::new();
    rapidhash_v3_micro_inline::<true, false>(name, SECRETS.get_or_init(RapidSecrets::random))
}

/// A directory of about 170 adjacent segments.
#[derive(Clone, Debug)]
struct Node<E: Element> {
    segments: Directory<Segment<E>>,
}

impl<E: Element> LocalDepth for Node<E> {
    #[inline]
    fn depth(&self) -> u8 {
        self.segments.consumed_bits()
    }
}

/// The hash table. Every `hash` argument must be [`hash`] of the name.
#[derive(Clone, Debug)]
pub(crate) struct Dict<E: Element> {
    nodes: Directory<Node<E>>,
    len: usize,
    segments: usize,
    /// Total allocation size of the elements.
    element_bytes: usize,
    pending_free: Vec<Option<Arc<Node<E>>>>,
}

impl<E: Element> Default for Dict<E> {
    fn default() -> Self {
        Self::new()
    }
}

impl<E: Element> Dict<E> {
    pub(crate) fn new() -> Self {
        let node = Node { segments: Directory::new(Segment::new()) };
        Self { nodes: Directory::new(node), len: 0, segments: 1, element_bytes: 0, pending_free: Vec::new() }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    fn segment(&self, position: u64) -> &Segment<E> {
        self.nodes.get(position).segments.get(position)
    }

    #[inline]
    fn segment_mut(&mut self, position: u64) -> &mut Segment<E> {
        self.nodes.get_mut(position).segments.get_mut(position)
    }

    #[inline]
    pub(crate) fn get(&self, hash: u64, name: &[u8]) -> Option<&E> {
        let segment = self.segment(hash);
        segment.find(hash, name).map(|index| &segment.elements()[index])
    }

    #[inline]
    pub(crate) fn contains(&self, hash: u64, name: &[u8]) -> bool {
        self.segment(hash).find(hash, name).is_some()
    }

    /// Prefetches the elements of a small table, so that their cache misses overlap.
    #[inline]
    pub(crate) fn prefetch_if_small(&self) {
        const MAX_LEN: usize = 16;
        if self.len() <= MAX_LEN {
            self.segment(0).elements().iter().for_each(Element::prefetch);
        }
    }

    /// Prefetches the memory that a lookup of `hash` reads first.
    #[inline]
    pub(crate) fn prefetch(&self, hash: u64) {
        let segment: *const Segment<E> = self.segment(hash);
        prefetch::line(segment);
        prefetch::line(segment.cast::<u8>().wrapping_add(64));
    }

    /// Modifies an element in place. `change` must not alter its name. Returns `None` if the name is absent.
    #[inline]
    pub(crate) fn update<R>(&mut self, hash: u64, name: &[u8], change: impl FnOnce(&mut E) -> R) -> Option<R> {
        let index = self.segment(hash).find(hash, name)?;
        let element = self.segment_mut(hash).element_mut(index);
        let before = element.heap_bytes();
        let result = change(element);
        let after = element.heap_bytes();
        self.element_bytes = self.element_bytes - before + after;
        Some(result)
    }

    /// Inserts an element whose name is absent. Use this for bulk loading.
    #[inline]
    pub(crate) fn insert(&mut self, hash: u64, element: E) {
        debug_assert!(!self.contains(hash, element.name()));
        self.len += 1;
        self.element_bytes += element.heap_bytes();
        loop {
            let segment = self.segment_mut(hash);
            if !segment.is_full() || segment.depth() == MAX_DEPTH {
                segment.push(hash, element);
                return;
            }
            self.split(hash);
        }
    }

    /// Inserts the result of `make` if `name` is absent. Returns whether it was inserted.
    #[inline]
    pub(crate) fn insert_with(&mut self, hash: u64, name: &[u8], make: impl FnOnce() -> E) -> bool {
        let absent = !self.contains(hash, name);
        if absent {
            self.insert(hash, make());
        }
        absent
    }

    /// Inserts an element, and returns the element with the same name that it replaces, if any.
    #[cfg(test)]
    pub(crate) fn replace(&mut self, hash: u64, element: E) -> Option<E> {
        let Some(index) = self.segment(hash).find(hash, element.name()) else {
            self.insert(hash, element);
            return None;
        };
        self.element_bytes += element.heap_bytes();
        let old = self.segment_mut(hash).replace(index, element);
        self.element_bytes -= old.heap_bytes();
        Some(old)
    }

    #[inline]
    pub(crate) fn remove(&mut self, hash: u64, name: &[u8]) -> Option<E> {
        let index = self.segment(hash).find(hash, name)?;
        Some(self.remove_at(hash, index))
    }

    /// Removes an element whose hash is known but whose name is not. `is_meant` picks the element from the few
    /// candidates that match the hash.
    pub(crate) fn take_where(&mut self, hash: u64, is_meant: impl Fn(&E) -> bool) -> Option<E> {
        let index = self.segment(hash).find_where(hash, is_meant)?;
        Some(self.remove_at(hash, index))
    }

    /// Removes the element at `index` from the segment at `position`.
    fn remove_at(&mut self, position: u64, index: usize) -> E {
        let segment = self.segment_mut(position);
        let element = segment.swap_remove(index);
        // Try to merge only if this segment has at most half of `MAX_MERGED_LEN` elements. If two siblings can merge,
        // the smaller one always meets that condition.
        let may_merge = segment.len() <= MAX_MERGED_LEN / 2;
        self.len -= 1;
        self.element_bytes -= element.heap_bytes();
        if may_merge {
            while self.merge_segment(position) || self.merge_node(position) {}
        }
        element
    }

    /// Splits the segment that covers `position`. Its depth must be less than `MAX_DEPTH`. Splits the segment's node
    /// first if the node's directory cannot double any more.
    #[cold]
    fn split(&mut self, position: u64) {
        let node = self.nodes.get_mut(position);
        let depth = node.segments.get(position).depth();
        if depth == node.segments.resolved_bits() && node.segments.bits() == MAX_NODE_BITS {
            let node_depth = node.depth();
            let upper = node.segments.split_off_upper();
            self.nodes.split(position, node_depth, Node { segments: upper });
        }
        let segments = &mut self.nodes.get_mut(position).segments;
        let upper = segments.get_mut(position).split();
        segments.split(position, depth, upper);
        self.segments += 1;
    }

    /// Merges the segment at `position` with its sibling if their elements fit in one segment. Returns whether they
    /// were merged.
    fn merge_segment(&mut self, position: u64) -> bool {
        let segments = &self.nodes.get(position).segments;
        let segment = segments.get(position);
        let depth = segment.depth();
        let fits = |sibling: &Segment<E>| segment.len() + sibling.len() <= MAX_MERGED_LEN;
        if !segments.sibling(position, depth).is_some_and(fits) {
            return false;
        }
        self.nodes.get_mut(position).segments.merge(position, depth, Segment::merge);
        self.segments -= 1;
        true
    }

    /// Merges the node at `position` with its sibling if their segments fit in one node. Returns whether they were
    /// merged.
    fn merge_node(&mut self, position: u64) -> bool {
        let node = self.nodes.get(position);
        let depth = node.depth();
        let fits = |sibling: &Node<E>| {
            node.segments.len() + sibling.segments.len() <= MAX_MERGED_SEGMENTS
                && node.segments.bits().max(sibling.segments.bits()) < MAX_NODE_BITS
        };
        if !self.nodes.sibling(position, depth).is_some_and(fits) {
            return false;
        }
        self.nodes.merge(position, depth, |lower, upper| lower.segments.join(upper.segments));
        true
    }

    /// Returns the total heap size, with an estimate for the table structure. Memory shared between clones is counted
    /// in full by each clone.
    pub(crate) fn heap_bytes(&self) -> usize {
        let spare = MEAN_SPARE_ELEMENTS * size_of::<E>() + MEAN_SLOTS_PER_SEGMENT * size_of::<usize>();
        let segment = ARC_HEADER_BYTES + size_of::<Segment<E>>() + spare;
        let nodes = self.nodes.len() * (ARC_HEADER_BYTES + size_of::<Node<E>>()) + self.nodes.heap_bytes();
        self.element_bytes + self.len * size_of::<E>() + self.segments * segment + nodes
    }

    /// Empties the table and frees about `budget` of the removed elements. Returns whether more elements remain to be
    /// freed.
    pub(crate) fn drop_some(&mut self, budget: usize) -> bool {
        if self.len > 0 {
            let old = std::mem::take(self);
            self.pending_free = old.pending_free;
            // Append to the nodes that still wait to be freed, because the table may have been refilled since an
            // earlier call. That is rare, and costs only a few pointers per element.
            self.pending_free.extend(old.nodes.into_slots());
        }
        let left = drop_from_end(&mut self.pending_free, budget, |node, budget| {
            let left = drop_from_end(node.segments.slots_mut(), budget, |segment, budget| {
                let freed = segment.drop_some(budget);
                (freed, if segment.len() == 0 { Emptied::Yes } else { Emptied::NotYet })
            });
            (budget - left, if left > 0 { Emptied::Yes } else { Emptied::NotYet })
        });
        left == 0 && !self.pending_free.is_empty()
    }
}
