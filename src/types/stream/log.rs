//! The entries of a stream, and its counters of added and deleted entries.
//!
//! Invariants
//! - Every block has a live entry, and IDs are strictly increasing across blocks.
//! - The last block is the tail, which receives new entries. All others are sealed and indexed, and change only when an
//!   entry is deleted.
//! - The first block and the last few are uncompressed, because trimming and most reads happen there. The blocks
//!   between are compressed if that saves memory, except for the one with the most recent deletion.
//! - `first_id` is the ID of the first live entry, which is at offset `first_at` in the first block. It is 0-0 in an
//!   empty stream.
//! - No entry has an ID above `last_id`.
//!
//! A clone shares all blocks but copies the index's list of leaves. The first write to a shared block copies that
//! block.
//!
//! Block boundaries, trimming and counters match Redis 7.0 (`t_stream.c`).

use std::sync::Arc;

use super::block::{Block, BlockLimits, BlockMeta, Fields, Head, MAX_BLOCK_BYTES, State};
use super::id::{Id, NewId};
use super::id_map::{IdMap, Position};
use super::iter::Entries;
use super::radix;
use super::sealed::{OpenedBlock, SealedBlock, uncompressed_heap_bytes};
use crate::base::relocation::{Mover, Relocate, Walk};
use crate::types::lz4::{CompressionBackoff, Packing};
use crate::types::packed::Item;
use crate::types::scratch::with_scratch;

/// The number of most recent full blocks that stay uncompressed, because clients that read new entries mostly access
/// these blocks.
const PLAIN_BLOCKS: usize = if cfg!(test) { 2 } else { 16 };

/// The maximum initial capacity of a new block, in bytes. Below this limit, a new block starts with about the size of
/// the previous block.
const MAX_INITIAL_BLOCK_BYTES: usize = 4096;

/// Maximum number of field names and values in one entry, counted together. It is more than any real entry needs, and
/// small enough that the length of a stream block cannot overflow.
const MAX_ELEMENTS: usize = MAX_BLOCK_BYTES / 16;

/// Why an entry cannot be added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendError {
    /// "The stream has exhausted the last possible ID, unable to add more items".
    Exhausted,
    /// "The ID specified in XADD is equal or smaller than the target stream top item", or "must be greater than 0-0"
    /// for the ID 0-0.
    NotGreater,
    /// "Elements are too large to be stored".
    TooLarge,
}

/// Why XSETID fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetIdError {
    /// "The ID specified in XSETID is smaller than the target stream top item".
    BelowTop,
    /// "The entries_added specified in XSETID is smaller than the target stream length".
    FewerThanLength,
}

/// Which entries a trim keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// MAXLEN: the last `n` entries.
    Last(u64),
    /// MINID: the entries with this ID or higher.
    From(Id),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precision {
    /// `=`: trims exactly.
    Exact,
    /// `~`: removes only whole blocks, and at most `limit` entries unless that is 0.
    WholeBlocks { limit: u64 },
}

#[derive(Clone, Default)]
pub struct Log {
    length: u64,
    entries_added: u64,
    first_id: Id,
    last_id: Id,
    max_deleted_id: Id,
    first_at: u32,
    pub(super) sealed: IdMap<SealedBlock>,
    tail: Option<Arc<Block>>,
    /// Heap size of the sealed blocks: all stream blocks except the last one.
    sealed_bytes: usize,
    radix_tree_nodes: usize,
    compression_backoff: CompressionBackoff,
    /// The first ID of the block that was most recently decompressed for modification. That block is compressed again
    /// when another block is decompressed.
    last_decompressed: Option<Id>,
}

/// The location of a stream block, valid until the stream changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BlockPosition {
    Sealed(Position),
    Tail,
}

impl Log {
    /// Returns the number of entries.
    #[inline]
    pub fn len(&self) -> u64 {
        self.length
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Returns the number of entries ever added.
    #[inline]
    pub fn entries_added(&self) -> u64 {
        self.entries_added
    }

    /// Returns the first entry's ID, or 0-0 if the stream is empty.
    #[inline]
    pub fn first_id(&self) -> Id {
        self.first_id
    }

    /// Returns the highest ID ever generated or set.
    #[inline]
    pub fn last_id(&self) -> Id {
        self.last_id
    }

    /// Returns the highest ID that XDEL has deleted.
    #[inline]
    pub fn max_deleted_id(&self) -> Id {
        self.max_deleted_id
    }

    /// Returns the number of blocks, which XINFO reports as `radix-tree-keys`.
    pub fn blocks(&self) -> usize {
        self.sealed.len() + usize::from(self.tail.is_some())
    }

    /// Iterates over the blocks whose first ID is at least `id`.
    pub fn blocks_from(&self, id: Id) -> impl Iterator<Item = OpenedBlock<'_>> {
        self.block_positions_from(id).filter_map(|place| self.block(place))
    }

    /// Iterates over the metadata of the blocks whose first ID is at least `id`, without decompressing them.
    pub fn block_metas_from(&self, id: Id) -> impl Iterator<Item = &BlockMeta> {
        self.block_positions_from(id).filter_map(|place| self.block_meta(place))
    }

    /// Iterates over the first ID of each stream block. Reads no block except the last, because the index holds the
    /// other IDs.
    #[cfg(test)]
    fn block_ids(&self) -> impl Iterator<Item = Id> {
        let sealed = self.sealed.range(Id::MIN, Id::MAX).map(|(id, _)| id);
        sealed.chain(self.tail.as_ref().map(|tail| tail.first()))
    }

    /// Returns the highest ID of a block that is at most `id`.
    pub(super) fn block_id_up_to(&self, id: Id) -> Option<Id> {
        let tail = self.tail.as_ref()?.first();
        if tail <= id { Some(tail) } else { Some(self.sealed.at(self.sealed.floor(id)?)?.0) }
    }

    /// Returns the lowest ID of a block that is at least `id`.
    pub(super) fn block_id_from(&self, id: Id) -> Option<Id> {
        let tail = self.tail.as_ref()?.first();
        (tail >= id).then(|| self.sealed.at(self.sealed.ceiling(id)).map_or(tail, |(first, _)| first))
    }

    /// Returns what XINFO reports as `radix-tree-nodes`. An empty tree has its root.
    pub fn radix_tree_nodes(&self) -> usize {
        self.radix_tree_nodes.max(1)
    }

    fn block_positions_from(&self, id: Id) -> impl Iterator<Item = BlockPosition> {
        let sealed = self.sealed.ceiling(id);
        let first = if self.sealed.at(sealed).is_some() { Some(BlockPosition::Sealed(sealed)) } else { self.back() };
        let places = std::iter::successors(first, |place| self.next_position(*place));
        places.skip_while(move |place| self.block_meta(*place).is_some_and(|block| block.first() < id))
    }

    /// Returns the first block's ID, or the maximum ID if there is none. An approximate MINID trim is propagated to
    /// replicas as an exact trim to this ID.
    pub fn first_block_id(&self) -> Id {
        self.front().and_then(|place| self.block_meta(place)).map_or(Id::MAX, BlockMeta::first)
    }

    /// Returns the last entry's ID.
    pub fn last_live_id(&self) -> Option<Id> {
        self.range_reversed(Id::MIN, Id::MAX).next().map(|entry| entry.id)
    }

    /// Appends an entry for XADD, and returns its ID. `fields` must not be empty, and their order is kept.
    pub fn append<'f>(
        &mut self,
        new: NewId,
        now_ms: u64,
        fields: impl Iterator<Item = (&'f [u8], &'f [u8])> + Clone,
        limits: BlockLimits,
    ) -> Result<Id, AppendError> {
        if self.last_id == Id::MAX {
            return Err(AppendError::Exhausted);
        }
        let id = new.resolve(self.last_id, now_ms).ok_or(AppendError::NotGreater)?;
        let (mut count, mut text_bytes, mut value_bytes) = (0, 0, 0);
        for (field, value) in fields.clone() {
            count += 1;
            text_bytes += field.len() + value.len();
            value_bytes += value.len();
        }
        if text_bytes > MAX_BLOCK_BYTES || count > MAX_ELEMENTS / 2 {
            return Err(AppendError::TooLarge);
        }
        let tail = self.tail_block_for_entry(id, text_bytes, limits, fields.clone().map(|(field, _)| field));
        if tail.has_fields(fields.clone().map(|(field, _)| field)) {
            tail.push(id, State::Live, Fields::Same, count, fields.map(|(_, value)| Item::of(value)), value_bytes);
        } else {
            let items = fields.flat_map(|(field, value)| [Item::of(field), Item::of(value)]);
            tail.push(id, State::Live, Fields::Own, count, items, text_bytes);
        }
        self.length += 1;
        self.entries_added = self.entries_added.wrapping_add(1);
        self.last_id = id;
        if self.length == 1 {
            self.update_first_entry(None);
        }
        Ok(id)
    }

    /// Returns the stream block to which a new entry is appended. Starts a new block if the last one is full.
    #[inline]
    fn tail_block_for_entry<'f>(
        &mut self,
        id: Id,
        text_bytes: usize,
        limits: BlockLimits,
        names: impl Iterator<Item = &'f [u8]>,
    ) -> &mut Block {
        let full = self.tail.as_ref().is_none_or(|tail| tail.is_full(text_bytes, limits));
        if full {
            let capacity = self
                .tail
                .as_ref()
                .map_or(0, |tail| (tail.run().len() + tail.run().len() / 32).min(MAX_INITIAL_BLOCK_BYTES));
            let names = names.map(Item::of);
            self.push_block(Block::new(id, names, capacity));
        }
        let tail = self.tail.get_or_insert_with(|| Arc::new(Block::new(id, std::iter::empty(), 0)));
        Arc::make_mut(tail)
    }

    /// Makes `block` the stream's last block. The previous last block is sealed: it is moved to the index and receives
    /// no more entries.
    fn push_block(&mut self, block: Block) {
        self.radix_tree_nodes += radix::nodes_for_block(self, block.first());
        if let Some(mut full) = self.tail.replace(Arc::new(block)) {
            // Do not shrink a block that a clone of the stream shares. That would need a copy and free nothing.
            if let Some(full) = Arc::get_mut(&mut full) {
                full.seal();
            }
            self.sealed_bytes += uncompressed_heap_bytes(&full);
            self.sealed.insert(full.first(), SealedBlock::Plain(full));
            self.compress_cold_block();
        }
    }

    /// Compresses the stream block that has just ceased to be one of the [`PLAIN_BLOCKS`] most recent full blocks.
    fn compress_cold_block(&mut self) {
        if self.sealed.len() <= PLAIN_BLOCKS + 1 || self.compression_backoff.next() == Packing::Plain {
            return;
        }
        let last = self.sealed.last_position();
        let Some(position) = (0..PLAIN_BLOCKS).try_fold(last, |at, _| at.map(|at| self.sealed.prev(at))).flatten()
        else {
            return;
        };
        let became = if self.compress(position) { Packing::Compressed } else { Packing::Plain };
        self.compression_backoff.record_result(became);
    }

    /// Compresses a sealed block if that saves memory. Returns whether it is compressed afterwards.
    fn compress(&mut self, position: Position) -> bool {
        let Some(block) = self.sealed.value_mut(position) else { return false };
        self.sealed_bytes -= block.heap_bytes();
        let compressed = with_scratch(|scratch| block.compress(&mut scratch.lz4));
        self.sealed_bytes += block.heap_bytes();
        compressed
    }

    /// Decompresses a stream block and keeps it uncompressed.
    fn decompress_permanently(&mut self, position: Position) {
        if self.sealed.at(position).is_some_and(|(_, block)| block.is_compressed())
            && let Some(block) = self.sealed.value_mut(position)
        {
            self.sealed_bytes -= block.heap_bytes();
            self.sealed_bytes += uncompressed_heap_bytes(block.plain_mut());
        }
    }

    /// Prepares for modifying the block at `place`, and must be called first. If that block is compressed, the
    /// previously modified block is compressed again, so that at most one modified block stays decompressed.
    fn prepare_block_for_write(&mut self, place: BlockPosition) {
        let BlockPosition::Sealed(position) = place else { return };
        let Some((id, block)) = self.sealed.at(position) else { return };
        if block.is_compressed()
            && let Some(before) = self.last_decompressed.replace(id).and_then(|id| self.sealed.find(id))
            && before != Position::FIRST
        {
            self.compress(before);
        }
    }

    /// Appends a loaded stream block, which must have undeleted entries. Returns `false` unless its IDs are above the
    /// existing ones.
    #[must_use]
    pub fn load_block(&mut self, mut block: Block) -> bool {
        debug_assert!(block.live() > 0);
        if let Some(before) = block.first().prev() {
            self.drop_deleted_above(before);
        }
        if self.tail.as_ref().is_some_and(|tail| tail.last() >= block.first()) {
            return false;
        }
        block.seal();
        self.length += u64::from(block.live());
        self.last_id = block.last();
        let is_first = self.tail.is_none();
        self.push_block(block);
        if is_first {
            self.update_first_entry(None);
        }
        true
    }

    /// Sets the loaded counters. Returns `false` if an entry is above `last_id`.
    #[must_use]
    pub fn load_counters(&mut self, last_id: Id, max_deleted_id: Id, entries_added: u64) -> bool {
        self.drop_deleted_above(last_id);
        (self.last_id, self.max_deleted_id, self.entries_added) = (last_id, max_deleted_id, entries_added);
        self.tail.as_ref().is_none_or(|tail| tail.last() <= last_id)
    }

    /// Implements XSETID. As in Redis, an `entries_added` of `None` or a `max_deleted_id` of 0-0 leaves that value
    /// unchanged.
    pub fn set_last_id(&mut self, id: Id, entries_added: Option<u64>, max_deleted_id: Id) -> Result<(), SetIdError> {
        if self.last_live_id().is_some_and(|top| id < top) {
            return Err(SetIdError::BelowTop);
        }
        if entries_added.is_some_and(|added| added < self.length) {
            return Err(SetIdError::FewerThanLength);
        }
        // Deleted entries stay in the last block with their IDs. Remove those above the new last ID, or new entries
        // could be stored after higher IDs.
        self.drop_deleted_above(id);
        self.last_id = id;
        self.entries_added = entries_added.unwrap_or(self.entries_added);
        if max_deleted_id != Id::MIN {
            self.max_deleted_id = max_deleted_id;
        }
        Ok(())
    }

    /// Removes deleted entries with IDs above `id` from the last block. Redis keeps such entries, so IDs in its blocks
    /// can be out of order.
    fn drop_deleted_above(&mut self, id: Id) {
        if let Some(tail) = &mut self.tail
            && tail.last() > id
        {
            Arc::make_mut(tail).drop_deleted_above(id);
        }
    }

    /// Returns whether an entry with this ID exists.
    pub fn contains(&self, id: Id) -> bool {
        self.find(id).is_some()
    }

    fn find(&self, id: Id) -> Option<(BlockPosition, Head)> {
        let place = self.seek(id)?;
        self.block_meta(place).filter(|block| id <= block.last())?;
        Some((place, self.block(place)?.find(id)?))
    }

    /// Deletes an entry for XDEL, and returns whether it existed.
    pub fn delete(&mut self, id: Id) -> bool {
        let Some((place, head)) = self.find(id) else { return false };
        self.length -= 1;
        let mut from = Some(head);
        if self.block_meta(place).is_some_and(|block| block.live() == 1) {
            self.remove_block(place);
            from = None;
        } else {
            self.prepare_block_for_write(place);
            if let Some(block) = self.block_mut(place) {
                block.mark_deleted(head.at);
            }
        }
        self.max_deleted_id = self.max_deleted_id.max(id);
        if id == self.first_id {
            self.update_first_entry(from);
        }
        true
    }

    /// Removes the oldest entries for XTRIM, and returns how many.
    pub fn trim(&mut self, keep: Keep, precision: Precision) -> u64 {
        let mut trimmed = 0;
        while let Some(place) = self.front()
            && let Some(front) = self.block_meta(place)
        {
            let entries = u64::from(front.live());
            let whole = match keep {
                Keep::Last(entries_kept) if self.length <= entries_kept => break,
                Keep::Last(entries_kept) => self.length - entries >= entries_kept,
                Keep::From(id) => front.last() < id,
            };
            if let Precision::WholeBlocks { limit } = precision
                && (!whole || (limit > 0 && trimmed + entries > limit))
            {
                break;
            }
            if !whole {
                return trimmed + self.trim_front(place, keep, trimmed);
            }
            self.remove_block(place);
            self.length -= entries;
            trimmed += entries;
        }
        if trimmed > 0 {
            self.update_first_entry(None);
        }
        trimmed
    }

    /// Marks entries of the first block as deleted until `keep` is satisfied, and returns the number deleted. `before`
    /// is the number of entries that this trim has already removed as whole blocks.
    fn trim_front(&mut self, place: BlockPosition, keep: Keep, before: u64) -> u64 {
        let mut trimmed = 0;
        if before > 0 {
            self.update_first_entry(None);
        }
        while let Some(head) = self.first_head() {
            let done = match keep {
                Keep::Last(entries) => self.length <= entries,
                Keep::From(id) => head.id >= id,
            };
            let last = self.block_meta(place).is_none_or(|block| block.live() == 1);
            if done {
                break;
            }
            self.length -= 1;
            trimmed += 1;
            if last {
                // This was the block's last undeleted entry, so remove the block. Any entries in it that MINID would
                // have kept were already deleted.
                self.remove_block(place);
                self.update_first_entry(None);
                break;
            }
            if let Some(block) = self.block_mut(place) {
                block.mark_deleted(head.at);
            }
            self.update_first_entry(Some(head));
        }
        trimmed
    }

    /// Sets `first_id` and `first_at` to the first undeleted entry of the first block. The search starts after the
    /// entry `from`, or at the block's start if that is `None`.
    fn update_first_entry(&mut self, from: Option<Head>) {
        self.decompress_permanently(Position::FIRST);
        let first = self.front().and_then(|place| self.block(place)).and_then(|block| {
            let (mut at, mut before) = from.map_or_else(|| block.start(), |head| (head.end, head.id));
            loop {
                let head = block.head(at, before)?;
                if head.state == State::Live {
                    return Some((head.id, head.at));
                }
                (at, before) = (head.end, head.id);
            }
        });
        let (id, at) = first.unwrap_or_default();
        (self.first_id, self.first_at) = (id, at as u32);
    }

    /// Returns the offset of the first live entry in the first block.
    #[inline]
    pub(super) fn first_at(&self) -> usize {
        self.first_at as usize
    }

    /// Returns the head of the first live entry.
    #[inline]
    fn first_head(&self) -> Option<Head> {
        let mut head = self.block(self.front()?)?.head(self.first_at(), self.first_id)?;
        // IDs are stored as deltas, and the previous entry's ID is unknown, so replace the decoded ID with the cached
        // one.
        head.id = self.first_id;
        Some(head)
    }

    #[inline]
    pub(super) fn front(&self) -> Option<BlockPosition> {
        if self.sealed.is_empty() { self.back() } else { Some(BlockPosition::Sealed(Position::FIRST)) }
    }

    #[inline]
    pub(super) fn back(&self) -> Option<BlockPosition> {
        self.tail.as_ref().map(|_| BlockPosition::Tail)
    }

    /// Returns the position of the next stream block, or `None` after the last one.
    #[inline]
    pub(super) fn next_position(&self, place: BlockPosition) -> Option<BlockPosition> {
        let BlockPosition::Sealed(position) = place else { return None };
        let next = self.sealed.next(position);
        Some(if self.sealed.at(next).is_some() { BlockPosition::Sealed(next) } else { BlockPosition::Tail })
    }

    #[inline]
    pub(super) fn previous_position(&self, place: BlockPosition) -> Option<BlockPosition> {
        let position = match place {
            BlockPosition::Sealed(position) => self.sealed.prev(position),
            BlockPosition::Tail => self.sealed.last_position(),
        };
        position.map(BlockPosition::Sealed)
    }

    /// Returns the only block that can contain `id`: the last that starts at or before it.
    #[inline]
    pub(super) fn seek(&self, id: Id) -> Option<BlockPosition> {
        if self.tail.as_ref()?.first() <= id {
            return Some(BlockPosition::Tail);
        }
        self.sealed.floor(id).map(BlockPosition::Sealed)
    }

    #[inline]
    fn block_meta(&self, place: BlockPosition) -> Option<&BlockMeta> {
        match place {
            BlockPosition::Sealed(position) => self.sealed.at(position).map(|(_, block)| block.meta()),
            BlockPosition::Tail => self.tail.as_deref().map(Block::meta),
        }
    }

    #[inline]
    pub(super) fn block(&self, place: BlockPosition) -> Option<OpenedBlock<'_>> {
        match place {
            BlockPosition::Sealed(position) => self.sealed.at(position).map(|(_, block)| block.open()),
            BlockPosition::Tail => self.tail.as_deref().map(OpenedBlock::Stored),
        }
    }

    fn block_mut(&mut self, place: BlockPosition) -> Option<&mut Block> {
        match place {
            BlockPosition::Sealed(position) => {
                let block = self.sealed.value_mut(position)?;
                // Decompressing or copying the block changes its capacity.
                self.sealed_bytes -= block.heap_bytes();
                let block = Arc::make_mut(block.plain_mut());
                self.sealed_bytes += uncompressed_heap_bytes(block);
                Some(block)
            }
            BlockPosition::Tail => self.tail.as_mut().map(Arc::make_mut),
        }
    }

    fn remove_block(&mut self, place: BlockPosition) {
        let Some(id) = self.block_meta(place).map(BlockMeta::first) else { return };
        match place {
            BlockPosition::Sealed(position) => {
                if let Some(block) = self.sealed.remove_at(position) {
                    self.sealed_bytes -= block.heap_bytes();
                }
            }
            BlockPosition::Tail => self.tail = self.take_last_sealed().map(SealedBlock::into_plain),
        }
        self.radix_tree_nodes -= radix::nodes_for_block(self, id);
    }

    /// Removes and returns the newest sealed block. The caller may make it the stream's last block again, which
    /// receives new entries if it has room.
    fn take_last_sealed(&mut self) -> Option<SealedBlock> {
        let (_, block) = self.sealed.pop_last()?;
        self.sealed_bytes -= block.heap_bytes();
        Some(block)
    }

    /// Frees about `budget` entries, and returns the number freed. See [`super::Stream::drop_some`].
    pub(super) fn drop_some(&mut self, budget: usize) -> usize {
        let mut freed = self.tail.take().map_or(0, |tail| tail.live() as usize + 1);
        while freed < budget
            && let Some(block) = self.take_last_sealed()
        {
            freed += block.meta().live() as usize + 1;
        }
        freed
    }

    /// Estimates the heap size of the entries.
    pub fn heap_bytes(&self) -> usize {
        let tail = self.tail.as_deref().map_or(0, uncompressed_heap_bytes);
        self.sealed.heap_bytes() + self.sealed_bytes + tail
    }

    #[cfg(test)]
    pub(super) fn check(&self) {
        self.sealed.check();
        assert_eq!(self.radix_tree_nodes, radix::count_nodes(&self.block_ids().collect::<Vec<_>>(), None));
        let (mut place, mut live, mut last) = (self.front(), 0, None);
        let mut bytes = 0;
        while let Some(at) = place {
            let block = self.block(at).expect("a block");
            block.check();
            assert!(block.live() > 0 && last < Some(block.first()));
            last = Some(block.last());
            live += u64::from(block.live());
            if let BlockPosition::Sealed(position) = at {
                bytes += self.sealed.at(position).map_or(0, |(_, block)| block.heap_bytes());
            }
            place = self.next_position(at);
        }
        assert_eq!((live, bytes), (self.length, self.sealed_bytes));
        assert!(last <= Some(self.last_id));
        assert_eq!(self.tail.is_none(), self.length == 0);
        assert!(self.sealed.first().is_none_or(|(_, block)| !block.is_compressed()));
        let first = self.front().and_then(|place| self.block(place)?.heads().find(|head| head.state == State::Live));
        assert_eq!(self.first_id, first.map_or(Id::MIN, |head| head.id));
        assert_eq!(self.first_at(), first.map_or(0, |head| head.at));
    }
}

impl Relocate for Log {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        mover.parts(&mut [&mut self.sealed, &mut self.tail])
    }
}
