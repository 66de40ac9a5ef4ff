//! The block sizes of the slab allocator.
//!
//! Sizes go up in steps of 4 bytes to 128, in steps of 8 to 256, and in eight steps per doubling to 8 KiB. The last
//! four are a seventh to a quarter of a page. Finer steps would waste less per block, but each class in use keeps a
//! partly filled page per thread.

use super::pool::PAGE_BYTES;

/// The largest block. A page holds four of them.
pub(super) const MAX_BLOCK_BYTES: usize = PAGE_BYTES / 4;
const MIN_BLOCK_BYTES: usize = 8;
const GRANULE_BYTES: usize = 4;

const fn next_block_bytes(bytes: usize) -> usize {
    match bytes {
        ..128 => bytes + GRANULE_BYTES,
        128..256 => bytes + 8,
        4096.. => PAGE_BYTES / (PAGE_BYTES / bytes - 1) / 8 * 8,
        _ => {
            let step = 1 << (bytes.ilog2() - 3);
            let blocks_per_page = PAGE_BYTES / ((bytes / step + 1) * step);
            // Give the blocks what would be left over at the end of the page.
            PAGE_BYTES / blocks_per_page / 8 * 8
        }
    }
}

pub(super) const CLASSES: usize = {
    let (mut count, mut bytes) = (1, MIN_BLOCK_BYTES);
    while bytes < MAX_BLOCK_BYTES {
        (count, bytes) = (count + 1, next_block_bytes(bytes));
    }
    count
};

/// A block size, and its index among all sizes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Class {
    pub index: u8,
    pub block_bytes: u16,
}

static BY_GRANULES: [Class; MAX_BLOCK_BYTES / GRANULE_BYTES + 1] = {
    let mut class = Class { index: 0, block_bytes: MIN_BLOCK_BYTES as u16 };
    let (mut table, mut granules) = ([class; MAX_BLOCK_BYTES / GRANULE_BYTES + 1], 0);
    while granules < table.len() {
        if granules * GRANULE_BYTES > class.block_bytes as usize {
            class = Class { index: class.index + 1, block_bytes: next_block_bytes(class.block_bytes as usize) as u16 };
        }
        table[granules] = class;
        granules += 1;
    }
    table
};

impl Class {
    /// Returns the smallest class that holds `bytes`, or `None` above [`MAX_BLOCK_BYTES`].
    #[inline]
    pub(super) fn of(bytes: usize) -> Option<Class> {
        BY_GRANULES.get(bytes.div_ceil(GRANULE_BYTES)).copied()
    }
}
