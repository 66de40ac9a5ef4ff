//! A scaling Bloom filter with the same bits as RedisBloom's.
//!
//! A filter is a list of layers, which Redis calls sub-filters. Items are added to the newest layer and looked up in all.
//! When the newest layer is full, the next one gets a multiple of its capacity and half its error rate.
//!
//! Invariants
//! - A filter has 1 to [`MAX_LAYERS`] layers with valid shapes, whose bits take at most [`MAX_BYTES`].
//! - The result of every operation depends only on the filter, never on a setting of the node.
//! - An *offset* counts bytes through the bits of all layers, oldest first.

#[expect(unsafe_code)]
mod bits;
mod outline;
mod shape;

use std::ops::Range;

use bits::Bits;
pub(crate) use outline::Outline;
use shape::ItemHash;
pub(crate) use shape::{Options, Shape};

use crate::base::memory;
use crate::base::relocation::{Mover, Relocate, Walk};
use crate::types::Growth;

/// The maximum size of a filter's bits. A layer is one string in a snapshot, and strings are shorter than 4 GiB.
pub(crate) const MAX_BYTES: usize = 4_000_000_000;
/// The maximum number of layers. Growth ends before that, when the halved error rate is too small for an `f64`.
pub(crate) const MAX_LAYERS: usize = 1100;

/// The largest capacity and expansion that a command or directive may ask for, as in Redis.
pub(crate) const MAX_CAPACITY: i64 = 1 << 30;
pub(crate) const MAX_EXPANSION: i64 = 1 << 15;
/// As in Redis, a higher error rate that is asked for counts as this one.
pub(crate) const MAX_ERROR_RATE: f64 = 0.25;

/// The iterator of the outline in BF.SCANDUMP and BF.LOADCHUNK. A chunk of bits has this plus the offset of its end.
pub(crate) const HEADER_ITERATOR: usize = 1;

/// The error rate of a layer, relative to the previous layer's.
const TIGHTENING: f64 = 0.5;

/// The settings of a node that commands apply when they create or grow a filter.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Settings {
    pub error_rate: f64,
    pub capacity: u64,
    /// 0 means that the filter does not scale.
    pub expansion: u32,
}

impl Settings {
    /// Redis's defaults.
    pub const DEFAULT: Settings = Settings { error_rate: 0.01, capacity: 100, expansion: 2 };
}

/// Why a filter cannot be created, or cannot take an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// No layer can have these parameters.
    Invalid,
    /// The filter would exceed [`MAX_BYTES`].
    TooLarge,
    /// The filter does not scale, and has reached its capacity.
    Full,
    /// The caller has not allowed the memory.
    NoMemory,
}

/// Why a chunk of bits does not fit a filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChunkError {
    StartsOutside,
    ExceedsLayer,
}

#[derive(Clone)]
pub struct Bloom {
    /// Most filters have one layer, which therefore needs no allocation and no pointer to follow.
    newest: Layer,
    older: Vec<Layer>,
    options: Options,
    expansion: u32,
}

#[derive(Clone)]
struct Layer {
    shape: Shape,
    items: u64,
    bits: Bits,
}

impl Layer {
    fn new(shape: Shape, items: u64) -> Layer {
        Layer { shape, items, bits: Bits::zeroed(shape.bytes()) }
    }

    #[inline]
    fn contains(&self, hash: ItemHash) -> bool {
        self.bits.has_all(self.shape.positions(hash))
    }
}

impl Bloom {
    /// Returns a filter with no bit set. `has_room` is asked before any memory is taken.
    pub(crate) fn new(outline: &Outline, has_room: impl FnOnce(Growth) -> bool) -> Result<Bloom, Refusal> {
        let bytes = outline.checked_bytes()?;
        if !has_room(Growth { added_bytes: bytes, total_bytes: bytes }) {
            return Err(Refusal::NoMemory);
        }
        let layer = |&(shape, items): &(Shape, u64)| Layer::new(shape, items);
        let (newest, older) = outline.layers.split_last().ok_or(Refusal::Invalid)?;
        let (newest, older) = (layer(newest), older.iter().map(layer).collect());
        Ok(Bloom { newest, older, options: outline.options, expansion: outline.expansion })
    }

    fn all_layers(&self) -> impl Iterator<Item = &Layer> {
        self.older.iter().chain([&self.newest])
    }

    /// Returns the layer at `index`, or the newest one if there is none.
    fn layer_mut(&mut self, index: usize) -> &mut Layer {
        self.older.get_mut(index).unwrap_or(&mut self.newest)
    }

    pub(crate) fn outline(&self) -> Outline {
        Outline { options: self.options, expansion: self.expansion, layers: self.layers().collect() }
    }

    /// Returns the shape of each layer and its number of items, oldest first.
    pub(crate) fn layers(&self) -> impl Iterator<Item = (Shape, u64)> {
        self.all_layers().map(|layer| (layer.shape, layer.items))
    }

    pub(crate) fn options(&self) -> Options {
        self.options
    }

    pub(crate) fn expansion(&self) -> u32 {
        self.expansion
    }

    /// Returns the number of layers.
    pub(crate) fn len(&self) -> usize {
        self.older.len() + 1
    }

    /// Returns the number of items that were new when they were added.
    pub(crate) fn items(&self) -> u64 {
        self.all_layers().map(|layer| layer.items).sum()
    }

    /// Returns the size of all layers' bits.
    pub(crate) fn bytes(&self) -> usize {
        self.all_layers().map(|layer| layer.shape.bytes()).sum()
    }

    /// Returns whether `item` may have been added.
    #[inline]
    pub(crate) fn contains(&self, item: &[u8]) -> bool {
        self.contains_hash(ItemHash::of(item, self.options))
    }

    #[inline]
    fn contains_hash(&self, hash: ItemHash) -> bool {
        // The newest layer is the largest, and so the most likely to have the item.
        self.newest.contains(hash) || self.older.iter().rev().any(|layer| layer.contains(hash))
    }

    /// Adds `item`, and returns whether it is new. If that needs another layer, `has_room` is asked first.
    /// An error leaves the filter unchanged.
    #[inline]
    pub(crate) fn add(&mut self, item: &[u8], has_room: impl FnOnce(Growth) -> bool) -> Result<bool, Refusal> {
        let hash = ItemHash::of(item, self.options);
        self.newest.bits.prefetch(self.newest.shape.positions(hash));
        if self.contains_hash(hash) {
            return Ok(false);
        }
        if self.newest.items >= self.newest.shape.capacity {
            self.grow(has_room)?;
        }
        self.newest.bits.set_all(self.newest.shape.positions(hash));
        self.newest.items += 1;
        Ok(true)
    }

    /// Returns the number of items in the newest layer, if that layer can take `more`.
    pub(crate) fn newest_items_with_room_for(&self, more: usize) -> Option<u64> {
        Some(self.newest.items).filter(|items| items.saturating_add(more as u64) <= self.newest.shape.capacity)
    }

    /// Returns the positions of the bits that adding `item` to the newest layer would change.
    pub(crate) fn unset_bits(&self, item: &[u8]) -> impl Iterator<Item = u64> {
        let (hash, Layer { shape, bits, .. }) = (ItemHash::of(item, self.options), &self.newest);
        bits.prefetch(shape.positions(hash));
        shape.positions(hash).filter(|bit| !bits.has_all(std::iter::once(*bit)))
    }

    /// Undoes the latest additions: resets the newest layer to `items` items, and clears their [`Bloom::unset_bits`].
    pub(crate) fn take_back(&mut self, items: u64, bits: impl Iterator<Item = u64>) {
        self.newest.items = items;
        bits.for_each(|bit| self.newest.bits.clear(bit));
    }

    /// Starts a new layer.
    #[cold]
    fn grow(&mut self, has_room: impl FnOnce(Growth) -> bool) -> Result<(), Refusal> {
        if !self.options.scales() {
            return Err(Refusal::Full);
        }
        let full = self.newest.shape;
        let capacity = full.capacity.saturating_mul(self.expansion.into());
        let shape = Shape::fitting(capacity, full.error_rate * TIGHTENING, self.options)?;
        let total_bytes = self.bytes() + shape.bytes();
        if self.len() == MAX_LAYERS || total_bytes > MAX_BYTES {
            return Err(Refusal::TooLarge);
        }
        if !has_room(Growth { added_bytes: shape.bytes(), total_bytes }) {
            return Err(Refusal::NoMemory);
        }
        self.push_layer(shape);
        Ok(())
    }

    fn push_layer(&mut self, shape: Shape) {
        self.older.reserve_exact(1);
        self.older.push(std::mem::replace(&mut self.newest, Layer::new(shape, 0)));
    }

    /// Sets the number of items in the newest layer of a filter that is being loaded, and starts the `next` layer.
    pub(crate) fn end_loaded_layer(&mut self, items: u64, next: Option<Shape>) -> Result<(), Refusal> {
        let mut outline = self.outline();
        outline.layers[self.older.len()].1 = items;
        outline.layers.extend(next.map(|shape| (shape, 0)));
        outline.checked_bytes()?;
        self.newest.items = items;
        next.into_iter().for_each(|shape| self.push_layer(shape));
        Ok(())
    }

    /// Returns the index of the layer that contains `offset`, and the offsets of that layer.
    fn locate(&self, offset: usize) -> Option<(usize, Range<usize>)> {
        self.spans().enumerate().find(|(_, span)| span.contains(&offset))
    }

    /// Returns the offsets of each layer.
    pub(crate) fn spans(&self) -> impl Iterator<Item = Range<usize>> {
        self.all_layers().scan(0, |end, layer| {
            let start = std::mem::replace(end, *end + layer.shape.bytes());
            Some(start..*end)
        })
    }

    /// Passes up to `max_bytes` from `offset` to `visit` in pieces, but stops at the end of the layer. Returns the offset
    /// after them, or `None` if `offset` is past the last layer.
    pub(crate) fn read_chunk(&self, offset: usize, max_bytes: usize, visit: impl FnMut(&[u8])) -> Option<usize> {
        let (index, span) = self.locate(offset)?;
        let end = span.end.min(offset.saturating_add(max_bytes));
        self.older.get(index).unwrap_or(&self.newest).bits.read(offset - span.start..end - span.start, visit);
        Some(end)
    }

    /// Works like [`Bloom::read_chunk`], but first skips pages that were never written. Returns the offsets that it
    /// appended to `out`.
    pub(crate) fn copy_used_chunk(&self, from: usize, max_bytes: usize, out: &mut Vec<u8>) -> Option<Range<usize>> {
        let start = self.all_layers().zip(self.spans()).find_map(|(layer, span)| {
            Some(span.start + layer.bits.first_allocated(from.saturating_sub(span.start)..span.len())?)
        })?;
        Some(start..self.read_chunk(start, max_bytes, |piece| out.extend_from_slice(piece))?)
    }

    /// Overwrites the bits from `offset`, all of which must be in one layer.
    pub(crate) fn write_chunk(&mut self, offset: usize, data: &[u8]) -> Result<(), ChunkError> {
        let (index, span) = self.locate(offset).ok_or(ChunkError::StartsOutside)?;
        if data.len() > span.end - offset {
            return Err(ChunkError::ExceedsLayer);
        }
        self.layer_mut(index).bits.write(offset - span.start, data);
        Ok(())
    }

    /// Returns the memory that the filter counts for, including pages that are reserved but not written yet.
    pub(crate) fn heap_bytes(&self) -> usize {
        let bits: usize = self.all_layers().map(|layer| Bits::heap_bytes(layer.shape.bytes())).sum();
        bits + if self.older.is_empty() { 0 } else { memory::good_size(self.older.capacity() * size_of::<Layer>()) }
    }

    /// Frees about `budget` pages of a discarded filter. Returns whether more remain.
    pub(crate) fn drop_some(&mut self, mut budget: usize) -> bool {
        while budget > 0
            && let Some(layer) = self.older.last_mut()
        {
            if !layer.bits.drop_some(&mut budget) {
                self.older.pop();
                budget = budget.saturating_sub(1);
            }
        }
        self.newest.bits.drop_some(&mut budget) || !self.older.is_empty()
    }
}

impl Relocate for Bloom {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        mover.parts(&mut [&mut self.newest, &mut self.older])
    }
}

impl Relocate for Layer {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        self.bits.relocate(mover)
    }
}

#[cfg(test)]
mod tests;
