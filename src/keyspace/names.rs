//! Sets of key names for a repair, stored in blocks that travel as they are. A name stands for its key in every database.
//!
//! A block is a sequence of names, each after its length as two little-endian bytes.

use std::collections::VecDeque;
use std::hash::BuildHasher;

use bytes::Bytes;
use hashbrown::{DefaultHashBuilder, HashTable};

use crate::base::transit::{self, Headroom, SMALL_BYTES, Transit};

/// A block fits in one argument of a replica's command.
const BLOCK_BYTES: usize = 8 << 10;
pub const MAX_NAME_BYTES: usize = BLOCK_BYTES - size_of::<u16>();
/// The most bytes of names in a set. That is some millions of keys, which a replica installs within seconds.
pub const MAX_NAME_SET_BYTES: usize = 64 << 20;
/// The index has this many parts, so that growing one takes little time.
const INDEX_PARTS: usize = 256;

/// Removes the first name from a block. Returns `None` if the block does not start with a whole one.
pub(crate) fn take_name<'a>(block: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, rest) = block.split_first_chunk()?;
    let (name, rest) = rest.split_at_checked(u16::from_le_bytes(*len).into())?;
    *block = rest;
    Some(name)
}

pub(crate) struct NameSet {
    blocks: Vec<Bytes>,
    open: Vec<u8>,
    /// The low half of each name's hash, and its position if all blocks were full.
    index: Vec<HashTable<(u32, u32)>>,
    hasher: DefaultHashBuilder,
    index_transit: Transit,
}

impl NameSet {
    pub(crate) fn new() -> NameSet {
        NameSet {
            blocks: Vec::new(),
            open: Vec::new(),
            index: vec![HashTable::new(); INDEX_PARTS],
            hasher: DefaultHashBuilder::default(),
            index_transit: Transit::default(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.index.iter().map(HashTable::len).sum()
    }

    /// Adds a name unless it is present. The error says which limit it exceeds.
    pub(crate) fn insert(&mut self, name: &[u8]) -> Result<(), &'static str> {
        let hash = self.hasher.hash_one(name);
        let (part, hash) = ((hash >> 32) as usize % INDEX_PARTS, hash as u32);
        let widen = |hash: u32| u64::from(hash) << 32 | u64::from(hash);
        if self.index[part].find(widen(hash), |(other, at)| *other == hash && self.name_at(*at) == Some(name)).is_some()
        {
            return Ok(());
        }
        if name.len() > MAX_NAME_BYTES {
            return Err("the name of a key is too long");
        }
        if self.open.len() + name.len() > MAX_NAME_BYTES {
            self.close_block();
        }
        let closed_bytes = self.blocks.len() * BLOCK_BYTES;
        if self.open.is_empty() {
            if closed_bytes >= MAX_NAME_SET_BYTES || closed_bytes > SMALL_BYTES && Headroom::now().is_exhausted() {
                return Err("too many keys have changed");
            }
            self.open.reserve_exact(BLOCK_BYTES);
        }
        let (table, at) = (&mut self.index[part], (closed_bytes + self.open.len()) as u32);
        let bytes_before = table.allocation_size();
        table.insert_unique(widen(hash), (hash, at), |(hash, _)| widen(*hash));
        self.index_transit.add(table.allocation_size() - bytes_before);
        self.open.extend_from_slice(&(name.len() as u16).to_le_bytes());
        self.open.extend_from_slice(name);
        Ok(())
    }

    fn name_at(&self, at: u32) -> Option<&[u8]> {
        let block = self.blocks.get(at as usize / BLOCK_BYTES).map_or(&self.open[..], |block| block);
        take_name(&mut &block[at as usize % BLOCK_BYTES..])
    }

    fn close_block(&mut self) {
        if !self.open.is_empty() {
            self.blocks.push(transit::share(BLOCK_BYTES, std::mem::take(&mut self.open)));
        }
    }

    /// Returns all names. A name that is added later starts a new block.
    pub(crate) fn blocks(&mut self) -> &[Bytes] {
        self.close_block();
        &self.blocks
    }
}

/// The names that a shard has yet to visit.
#[derive(Debug, Default)]
pub(crate) struct NameQueue {
    blocks: VecDeque<Bytes>,
    /// The bytes taken from the first block.
    taken: usize,
}

impl NameQueue {
    pub(crate) fn push(&mut self, block: Bytes) {
        self.blocks.push_back(block);
    }

    pub(crate) fn pop(&mut self) -> Option<&[u8]> {
        while take_name(&mut &self.blocks.front()?[self.taken..]).is_none() {
            self.blocks.pop_front();
            self.taken = 0;
        }
        let name = take_name(&mut &self.blocks[0][self.taken..])?;
        self.taken += size_of::<u16>() + name.len();
        Some(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_comes_out_once() {
        let names: Vec<Vec<u8>> = (0..300).chain([MAX_NAME_BYTES, 301]).map(|len| vec![b'n'; len]).collect();
        let (mut set, mut queue) = (NameSet::new(), NameQueue::default());
        names.iter().chain(&names).for_each(|name| set.insert(name).unwrap());
        assert!(set.blocks().iter().all(|block| block.len() <= BLOCK_BYTES));
        set.blocks().iter().for_each(|block| queue.push(block.clone()));
        assert_eq!(std::iter::from_fn(|| queue.pop().map(<[u8]>::to_vec)).collect::<Vec<_>>(), names);
    }

    #[test]
    fn the_length_and_the_total_of_names_are_limited() {
        let mut set = NameSet::new();
        assert!(set.insert(&[0; MAX_NAME_BYTES + 1]).is_err());
        let fits = |number: &u32| set.insert(&number.to_le_bytes().repeat(BLOCK_BYTES / 8)).is_ok();
        assert_eq!((0..).take_while(fits).count(), MAX_NAME_SET_BYTES / BLOCK_BYTES);
    }
}
