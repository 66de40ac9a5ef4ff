//! Sealed stream blocks. They are never appended to and rarely read, so most are stored compressed.

use std::mem::size_of;
use std::ops::Deref;
use std::sync::Arc;

use super::block::{Block, BlockMeta};
use crate::base::memory::ARC_HEADER_BYTES;
use crate::base::relocation::{DONE, Mover, Relocate, Walk};
use crate::types::lz4::{Lz4, decompress};

/// A stream block that receives no more entries. It is shared between clones and copied on write.
#[derive(Clone)]
pub(super) enum SealedBlock {
    Plain(Arc<Block>),
    Compressed(Arc<Compressed>),
}

/// A stream block whose entries are compressed with LZ4.
pub(super) struct Compressed {
    meta: BlockMeta,
    run_bytes: usize,
    data: Box<[u8]>,
}

/// A block opened for reading.
pub enum OpenedBlock<'a> {
    Stored(&'a Block),
    /// A temporary decompressed copy.
    Unpacked(Block),
}

impl Deref for OpenedBlock<'_> {
    type Target = Block;

    #[inline]
    fn deref(&self) -> &Block {
        match self {
            OpenedBlock::Stored(block) => block,
            OpenedBlock::Unpacked(block) => block,
        }
    }
}

impl SealedBlock {
    #[inline]
    pub(super) fn meta(&self) -> &BlockMeta {
        match self {
            SealedBlock::Plain(block) => block.meta(),
            SealedBlock::Compressed(block) => &block.meta,
        }
    }

    #[inline]
    pub(super) fn open(&self) -> OpenedBlock<'_> {
        match self {
            SealedBlock::Plain(block) => OpenedBlock::Stored(block),
            SealedBlock::Compressed(block) => OpenedBlock::Unpacked(block.unpack()),
        }
    }

    /// Decompresses the block in place if necessary, and returns it.
    pub(super) fn plain_mut(&mut self) -> &mut Arc<Block> {
        if let SealedBlock::Compressed(block) = self {
            *self = SealedBlock::Plain(Arc::new(block.unpack()));
        }
        match self {
            SealedBlock::Plain(block) => block,
            SealedBlock::Compressed(_) => unreachable!("the block was just decompressed"),
        }
    }

    pub(super) fn into_plain(self) -> Arc<Block> {
        match self {
            SealedBlock::Plain(block) => block,
            SealedBlock::Compressed(block) => Arc::new(block.unpack()),
        }
    }

    /// Compresses the block if that saves memory. Returns whether it is compressed afterwards.
    pub(super) fn compress(&mut self, lz4: &mut Lz4) -> bool {
        let SealedBlock::Plain(block) = self else { return true };
        let Some(data) = lz4.compress(block.run()) else { return false };
        let compressed = Compressed { meta: *block.meta(), run_bytes: block.run().len(), data: data.into() };
        *self = SealedBlock::Compressed(Arc::new(compressed));
        true
    }

    pub(super) fn is_compressed(&self) -> bool {
        matches!(self, SealedBlock::Compressed(_))
    }

    /// Returns the block's heap size.
    #[inline]
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            SealedBlock::Plain(block) => uncompressed_heap_bytes(block),
            SealedBlock::Compressed(block) => ARC_HEADER_BYTES + size_of::<Compressed>() + block.data.len(),
        }
    }
}

impl Compressed {
    fn unpack(&self) -> Block {
        let mut run = Vec::new();
        decompress(&self.data, self.run_bytes, &mut run);
        Block::from_parts(self.meta, run)
    }
}

/// Returns the heap size of an uncompressed block in an `Arc`.
#[inline]
pub(super) fn uncompressed_heap_bytes(block: &Block) -> usize {
    ARC_HEADER_BYTES + size_of::<Block>() + block.run_capacity()
}

impl Relocate for SealedBlock {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        match self {
            SealedBlock::Plain(block) => block.relocate(mover),
            SealedBlock::Compressed(block) => block.relocate(mover),
        }
    }
}

impl Relocate for Compressed {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        mover.boxed_bytes(&mut self.data);
        DONE
    }
}
