//! The tracking table: which clients have read each of this shard's keys since it last changed.
//!
//! Invariants
//! - Every key in the table has a reader.
//! - A key keeps only the newest client per socket index of a shard, so disconnected clients do not accumulate.
//! - A slot has a [`Part`] exactly while it has a tracked key.
//!
//! Each slot has its own hash table, which moves between shards without copying.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::ops::Range;

use hashbrown::{DefaultHashBuilder, HashMap, HashTable};

use super::Tracker;
use crate::runtime::{ExecutorId, SocketId};
use crate::slots::{SLOTS, slot_of};

/// Up to this many readers are kept in a vector and searched linearly.
const MAX_LINEAR_READERS: usize = 8;
/// The number of slots whose keys are counted together.
const SLOTS_PER_GROUP: u16 = 128;

/// Sequence numbers and generations wrap around. One counts as later than another up to this distance, which exceeds
/// the replies that a client can await and the clients that a shard accepts while a message travels.
const MAX_LEAD: u32 = 1 << 13;

/// A client's latest read of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reader {
    shard: u32,
    socket: SocketId,
    /// The sequence number of that read's reply in the client's reply queue. An invalidation must not overtake that
    /// reply.
    pub sequence: u32,
}

impl Reader {
    pub fn new(shard_id: ExecutorId, socket: SocketId, sequence: u32) -> Reader {
        Reader { shard: shard_id as u32, socket, sequence }
    }

    pub fn tracker(self) -> Tracker {
        Tracker { shard: self.shard as ExecutorId, socket: self.socket }
    }

    /// Returns the shard and the socket index. A later client can reuse the same pair.
    fn socket_slot(self) -> (u32, u32) {
        (self.shard, self.socket.index)
    }
}

/// The clients that have read one key.
#[derive(Clone, Debug)]
pub enum Readers {
    Few(Vec<Reader>),
    /// Maps a reader's shard and socket index to the socket's generation and the sequence number of the read's reply.
    Many(HashMap<(u32, u32), (u32, u32)>),
}

impl Default for Readers {
    fn default() -> Readers {
        Readers::Few(Vec::new())
    }
}

impl Readers {
    pub fn len(&self) -> usize {
        match self {
            Readers::Few(readers) => readers.len(),
            Readers::Many(readers) => readers.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds a reader, replacing an earlier one with the same socket index. Returns whether the count grew.
    pub fn add(&mut self, reader: Reader) -> bool {
        let entry = |reader: &Reader| (reader.socket_slot(), (reader.socket.generation, reader.sequence));
        match self {
            Readers::Few(readers) => {
                if let Some(known) = readers.iter_mut().find(|known| known.socket_slot() == reader.socket_slot()) {
                    *known = reader;
                    return false;
                }
                if readers.len() < MAX_LINEAR_READERS {
                    readers.push(reader);
                } else {
                    *self = Readers::Many(readers.iter().chain([&reader]).map(entry).collect());
                }
                true
            }
            Readers::Many(readers) => {
                let (seat, read) = entry(&reader);
                readers.insert(seat, read).is_none()
            }
        }
    }

    /// Returns whether [`Readers::add`] would replace a later read, or that of a later client.
    fn has_read_after(&self, reader: Reader) -> bool {
        let known = match self {
            Readers::Few(readers) => {
                let known = readers.iter().find(|known| known.socket_slot() == reader.socket_slot());
                known.map(|known| (known.socket.generation, known.sequence))
            }
            Readers::Many(readers) => readers.get(&reader.socket_slot()).copied(),
        };
        known.is_some_and(|(generation, sequence)| match reader.socket.generations_until(generation) {
            0 => sequence.wrapping_sub(reader.sequence) < MAX_LEAD,
            lead => lead < MAX_LEAD,
        })
    }

    pub fn for_each(&self, mut f: impl FnMut(Reader)) {
        match self {
            Readers::Few(readers) => readers.iter().copied().for_each(f),
            Readers::Many(readers) => {
                for (&(shard_id, index), &(generation, sequence)) in readers {
                    f(Reader { shard: shard_id, socket: SocketId { index, generation }, sequence });
                }
            }
        }
    }
}

#[derive(Debug)]
struct Entry {
    key: Box<[u8]>,
    readers: Readers,
}

/// The tracked keys of one slot. It has its own hasher, because it may move to another shard.
#[derive(Debug, Default)]
pub struct Part {
    entries: HashTable<Entry>,
    hasher: DefaultHashBuilder,
    /// The total number of readers over all its keys.
    items: usize,
}

impl Part {
    pub(crate) fn into_keys(self) -> impl Iterator<Item = (Box<[u8]>, Readers)> {
        self.entries.into_iter().map(|Entry { key, readers }| (key, readers))
    }
}

/// Keys that were read, each with its readers.
#[derive(Debug, Default)]
pub struct Table {
    parts: BTreeMap<u16, Part>,
    counts: Counts,
}

#[derive(Debug)]
struct Counts {
    keys: usize,
    items: usize,
    /// The number of keys in each group of [`SLOTS_PER_GROUP`] slots, so that a random key is found without visiting
    /// all slots.
    keys_by_group: [usize; (SLOTS / SLOTS_PER_GROUP) as usize],
}

impl Default for Counts {
    fn default() -> Counts {
        Counts { keys: 0, items: 0, keys_by_group: [0; (SLOTS / SLOTS_PER_GROUP) as usize] }
    }
}

impl Counts {
    fn add(&mut self, slot: u16, keys: usize, items: usize) {
        self.keys += keys;
        self.items += items;
        self.keys_by_group[usize::from(slot / SLOTS_PER_GROUP)] += keys;
    }

    fn subtract(&mut self, slot: u16, keys: usize, items: usize) {
        self.keys -= keys;
        self.items -= items;
        self.keys_by_group[usize::from(slot / SLOTS_PER_GROUP)] -= keys;
    }
}

impl Table {
    pub fn is_empty(&self) -> bool {
        self.counts.keys == 0
    }

    pub fn keys(&self) -> usize {
        self.counts.keys
    }

    /// Returns the total number of readers over all keys.
    pub fn items(&self) -> usize {
        self.counts.items
    }

    pub fn clear(&mut self) {
        *self = Table::default();
    }

    /// Records a read that another shard reports. A later read may have overtaken the report, and then stays.
    pub(crate) fn remember_reported(&mut self, key: &[u8], reader: Reader) {
        if !self.readers(slot_of(key), key).is_some_and(|readers| readers.has_read_after(reader)) {
            self.remember(key, reader);
        }
    }

    /// Records that a client has read a key.
    pub fn remember(&mut self, key: &[u8], reader: Reader) {
        let slot = slot_of(key);
        let Part { entries, hasher, items } = self.parts.entry(slot).or_default();
        let hash = hasher.hash_one(key);
        let (new_keys, new_items) = match entries.find_mut(hash, |entry| *entry.key == *key) {
            Some(entry) => (0, usize::from(entry.readers.add(reader))),
            None => {
                let entry = Entry { key: key.into(), readers: Readers::Few(vec![reader]) };
                entries.insert_unique(hash, entry, |entry| hasher.hash_one(&*entry.key));
                (1, 1)
            }
        };
        *items += new_items;
        self.counts.add(slot, new_keys, new_items);
    }

    pub fn readers(&self, slot: u16, key: &[u8]) -> Option<&Readers> {
        let Part { entries, hasher, .. } = self.parts.get(&slot)?;
        entries.find(hasher.hash_one(key), |entry| *entry.key == *key).map(|entry| &entry.readers)
    }

    /// Removes a key and returns its readers.
    pub fn take(&mut self, key: &[u8]) -> Option<Readers> {
        let find = |part: &Part| part.entries.find_bucket_index(part.hasher.hash_one(key), |entry| *entry.key == *key);
        self.remove(slot_of(key), find).map(|entry| entry.readers)
    }

    /// Removes the key selected by the number `random`, and returns it with its readers. Slots are weighted by their
    /// key count.
    pub fn take_random(&mut self, random: u64) -> Option<(Box<[u8]>, Readers)> {
        let mut rank = (random as usize).checked_rem(self.keys())?;
        let mut is_within = |keys: usize| rank.checked_sub(keys).map(|rest| rank = rest).is_none();
        let group = self.counts.keys_by_group.iter().position(|keys| is_within(*keys))? as u16;
        let (&slot, _) = self.parts.range(group * SLOTS_PER_GROUP..).find(|(_, part)| is_within(part.entries.len()))?;
        let random = random as usize / self.keys();
        let draw = |Part { entries, .. }: &Part| {
            let start = random % entries.num_buckets();
            (start..entries.num_buckets()).chain(0..start).find(|bucket| entries.get_bucket(*bucket).is_some())
        };
        self.remove(slot, draw).map(|Entry { key, readers }| (key, readers))
    }

    /// Removes and returns the keys in `slots`, for another shard's table.
    pub fn take_slots(&mut self, slots: &Range<u16>) -> Vec<(u16, Part)> {
        let used: Vec<u16> = self.parts.range(slots.clone()).map(|(slot, _)| *slot).collect();
        let parts: Vec<_> = used.iter().filter_map(|slot| self.parts.remove_entry(slot)).collect();
        parts.iter().for_each(|(slot, part)| self.counts.subtract(*slot, part.entries.len(), part.items));
        parts
    }

    /// Inserts the tracked keys of slots that moved here from another shard. This table must have no keys in those
    /// slots.
    pub fn insert_slots(&mut self, parts: Vec<(u16, Part)>) {
        for (slot, part) in parts {
            self.counts.add(slot, part.entries.len(), part.items);
            assert!(self.parts.insert(slot, part).is_none(), "slot {slot} is tracked on two shards");
        }
    }

    /// Removes the entry in the bucket that `choose` returns. Shrinks the slot's hash table if it has become sparse.
    fn remove(&mut self, slot: u16, choose: impl FnOnce(&Part) -> Option<usize>) -> Option<Entry> {
        let part = self.parts.get_mut(&slot)?;
        let bucket = choose(part)?;
        let (entry, _) = part.entries.get_bucket_entry(bucket).ok()?.remove();
        part.items -= entry.readers.len();
        self.counts.subtract(slot, 1, entry.readers.len());
        let Part { entries, hasher, .. } = part;
        if entries.is_empty() {
            self.parts.remove(&slot);
        } else if entries.len() < entries.num_buckets() / 8 {
            entries.shrink_to(2 * entries.len(), |entry| hasher.hash_one(&*entry.key));
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests;
