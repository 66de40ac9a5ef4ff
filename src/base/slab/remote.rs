//! The blocks of one slab page that other threads have freed: a list that any thread extends and the owner takes whole.
//!
//! Knows blocks only by their offsets, and never touches their memory.

use std::sync::atomic::Ordering;

use crate::base::sync::AtomicU64;

#[derive(Clone, Copy)]
pub(super) struct BlockList {
    pub first: u16,
    pub last: u16,
    pub len: u16,
}

impl BlockList {
    #[inline]
    fn unpack(word: u64) -> BlockList {
        BlockList { first: word as u16, last: (word >> 16) as u16, len: (word >> 32) as u16 }
    }

    #[inline]
    fn pack(self) -> u64 {
        u64::from(self.first) | u64::from(self.last) << 16 | u64::from(self.len) << 32
    }
}

/// A packed [`BlockList`]. Zeroed memory is an empty list.
#[derive(Default)]
pub(super) struct RemoteFrees(AtomicU64);

impl RemoteFrees {
    /// Prepends the block at offset `first`, and returns whether the list was empty. `set_link` must write the offset
    /// of the next block into that block. It is called before each attempt, while the block is still the caller's.
    #[inline]
    pub(super) fn push(&self, first: u16, set_link: impl Fn(u16)) -> bool {
        let prepend = |word: u64| {
            let list = BlockList::unpack(word);
            set_link(list.first);
            Some(BlockList { first, last: if list.len == 0 { first } else { list.last }, len: list.len + 1 }.pack())
        };
        self.0.try_update(Ordering::Release, Ordering::Relaxed, prepend) == Ok(0)
    }

    /// Empties the list, and makes its blocks the caller's.
    #[inline]
    pub(super) fn take(&self) -> BlockList {
        BlockList::unpack(self.0.swap(0, Ordering::Acquire))
    }

    #[inline]
    pub(super) fn len(&self) -> u16 {
        BlockList::unpack(self.0.load(Ordering::Relaxed)).len
    }
}
