//! A node of a large list: an immutable packed run, optionally compressed, shared by all clones of the list.
//!
//! Invariants
//! - A node has at least one element. With more than one, its uncompressed size is at most [`NODE_BYTES`].
//! - A node is compressed only if that saves memory.
//!
//! Knows nothing about its position in a list.

use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::sync::Arc;

use super::run::Tally;
use crate::base::memory::ARC_HEADER_BYTES;
use crate::base::relocation::{DONE, Mover, Relocate, Walk};
use crate::types::lz4::{self, Lz4, Packing};

/// Maximum size of a node with several elements. With the `Arc`'s counters, the allocation is 2 KiB. Smaller nodes have
/// more overhead, and larger ones are slower to decompress and copy.
pub(super) const NODE_BYTES: usize = if cfg!(test) { 64 } else { 2048 - ARC_HEADER_BYTES };

#[derive(Clone, Debug)]
pub(super) struct Node {
    data: Arc<[u8]>,
    /// Size in bytes of the packed elements before compression.
    run_bytes: u32,
    tally: Tally,
    packing: Packing,
}

impl Node {
    pub(super) fn new(run: &[u8], tally: Tally, packing: Packing, lz4: &mut Lz4) -> Self {
        debug_assert!(tally.count == 1 || (tally.count > 1 && run.len() <= NODE_BYTES));
        let compressed = if packing == Packing::Compressed { lz4.compress(run) } else { None };
        let (data, packing) = match compressed {
            Some(packed) => (packed, Packing::Compressed),
            None => (run, Packing::Plain),
        };
        let run_bytes = u32::try_from(run.len()).unwrap_or_else(|_| panic!("element too large: {} bytes", run.len()));
        Self { data: data.into(), run_bytes, tally, packing }
    }

    /// Returns the packed elements, decompressing into `room` if necessary.
    #[inline]
    pub(super) fn run<'a>(&'a self, room: &'a mut Vec<u8>) -> &'a [u8] {
        match self.packing {
            Packing::Plain => &self.data,
            Packing::Compressed => lz4::decompress(&self.data, self.run_bytes as usize, room),
        }
    }

    #[inline]
    pub(super) fn tally(&self) -> Tally {
        self.tally
    }

    pub(super) fn packing(&self) -> Packing {
        self.packing
    }

    #[inline]
    pub(super) fn run_bytes(&self) -> usize {
        self.run_bytes as usize
    }

    /// Returns whether the node is a single element larger than [`NODE_BYTES`].
    #[inline]
    pub(super) fn is_large(&self) -> bool {
        self.run_bytes() > NODE_BYTES
    }

    #[inline]
    pub(super) fn sum(&self) -> Totals {
        Totals {
            elements: self.tally.count.into(),
            nodes: 1,
            heap_bytes: allocated_bytes(self.data.len() + ARC_HEADER_BYTES) as u64,
            run_bytes: self.run_bytes.into(),
            listpack_extra_bytes: self.tally.listpack_extra_bytes.into(),
        }
    }
}

/// The summed counts and sizes of a group of list nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub elements: u64,
    pub nodes: u64,
    pub heap_bytes: u64,
    /// Uncompressed size of the elements.
    pub run_bytes: u64,
    /// Additional bytes that a Redis listpack would need.
    pub listpack_extra_bytes: u64,
}

impl Add for Totals {
    type Output = Self;

    #[inline]
    fn add(self, other: Self) -> Self {
        Self {
            elements: self.elements + other.elements,
            nodes: self.nodes + other.nodes,
            heap_bytes: self.heap_bytes + other.heap_bytes,
            run_bytes: self.run_bytes + other.run_bytes,
            listpack_extra_bytes: self.listpack_extra_bytes + other.listpack_extra_bytes,
        }
    }
}

impl Sub for Totals {
    type Output = Self;

    #[inline]
    fn sub(self, other: Self) -> Self {
        Self {
            elements: self.elements - other.elements,
            nodes: self.nodes - other.nodes,
            heap_bytes: self.heap_bytes - other.heap_bytes,
            run_bytes: self.run_bytes - other.run_bytes,
            listpack_extra_bytes: self.listpack_extra_bytes - other.listpack_extra_bytes,
        }
    }
}

impl AddAssign for Totals {
    #[inline]
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl SubAssign for Totals {
    #[inline]
    fn sub_assign(&mut self, other: Self) {
        *self = *self - other;
    }
}

impl std::iter::Sum for Totals {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), Add::add)
    }
}

/// Returns mimalloc's allocation size for `bytes`. Above 64 bytes there are four size classes per doubling.
pub(super) fn allocated_bytes(bytes: usize) -> usize {
    if bytes <= 64 {
        return bytes.next_multiple_of(8);
    }
    bytes.next_multiple_of(1 << ((bytes - 1).ilog2() - 2))
}

impl Relocate for Node {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        mover.arc_bytes(&mut self.data);
        DONE
    }
}
