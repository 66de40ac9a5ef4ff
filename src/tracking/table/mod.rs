//! The tracking table: which clients have read each of this shard's keys since it last changed.
//!
//! Invariants
//! - Every key in the table has a reader.
//! - A key keeps only the newest client per socket index of a shard, so disconnected clients do not accumulate.
//! - A slot has a [`Part`] exactly while it has a tracked key.
//!
//! Each slot has its own hash table, which moves between shards without copying.

mod bytes;

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::ops::Range;

use hashbrown::{DefaultHashBuilder, HashMap, HashTable};

use self::bytes::CountedBytes;
pub(crate) use self::bytes::all_bytes;
use super::Tracker;
use crate::base::memory::good_size;
use crate::base::transit::capacity_of;
use crate::runtime::{ExecutorId, SocketId};
use crate::slots::{SLOTS, slot_of};

/// Up to this many readers are kept in a vector and searched linearly. A map takes up to 2.5 times the memory.
const MAX_LINEAR_READERS: usize = if cfg!(test) { 8 } else { 64 };
/// The memory of a [`Part`] in the tree of slots, whose nodes are about two thirds full.
const PART_BYTES: usize = size_of::<(u16, Part)>() * 3 / 2;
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
    ///
    /// A later read stays. It can overtake one that waits for a lock, or that another shard reports.
    pub fn add(&mut self, reader: Reader) -> bool {
        if self.has_read_after(reader) {
            return false;
        }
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

    /// Returns whether a later read, or that of a later client, has this reader's socket index.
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

    fn retain(&mut self, mut keeps: impl FnMut(Tracker) -> bool) {
        let mut keeps_all = true;
        self.for_each(|reader| keeps_all &= keeps(reader.tracker()));
        if !keeps_all {
            // A new collection has the size and the form that suit the remaining readers.
            std::mem::take(self).for_each(|reader| {
                if keeps(reader.tracker()) {
                    self.add(reader);
                }
            });
        }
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

impl Entry {
    fn size(&self) -> Size {
        let reader_bytes = match &self.readers {
            Readers::Few(readers) => capacity_of(readers),
            Readers::Many(readers) => readers.allocation_size(),
        };
        Size { keys: 1, items: self.readers.len(), bytes: good_size(self.key.len()) + good_size(reader_bytes) }
    }
}

/// The size of an entry, a part or a table.
#[derive(Clone, Copy, Debug, Default)]
struct Size {
    keys: usize,
    /// The total number of readers over all keys.
    items: usize,
    bytes: usize,
}

impl Size {
    const NONE: Size = Size { keys: 0, items: 0, bytes: 0 };

    /// Updates a sum after one of its terms has changed.
    fn replace(&mut self, old: Size, new: Size) {
        self.keys = self.keys + new.keys - old.keys;
        self.items = self.items + new.items - old.items;
        self.bytes = self.bytes + new.bytes - old.bytes;
    }
}

/// The position of a [sweep](Table::sweep).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cursor {
    slot: u16,
    bucket: usize,
    /// The size of the slot's hash table. A resize moves the entries, so the slot is then swept again.
    buckets: usize,
}

/// The tracked keys of one slot. It has its own hasher, because it may move to another shard.
#[derive(Debug, Default)]
pub struct Part {
    entries: HashTable<Entry>,
    hasher: DefaultHashBuilder,
    /// The sum of the entries' sizes.
    contents: Size,
    /// The memory of the entries and the part itself.
    bytes: CountedBytes,
}

impl Part {
    fn size(&self) -> Size {
        Size { bytes: self.bytes.get(), ..self.contents }
    }

    /// Records that an entry was added, changed or removed, here and in the `counts` of the table.
    fn count_change(&mut self, counts: &mut Counts, slot: u16, old: Size, new: Size) {
        let before = self.size();
        self.contents.replace(old, new);
        let own_bytes =
            if self.entries.is_empty() { 0 } else { PART_BYTES + good_size(self.entries.allocation_size()) };
        self.bytes.set(self.contents.bytes + own_bytes);
        counts.replace(slot, before, self.size());
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.entries.iter().map(|entry| &*entry.key)
    }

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
    total: Size,
    /// The number of keys in each group of [`SLOTS_PER_GROUP`] slots, so that a random key is found without visiting
    /// all slots.
    keys_by_group: [usize; (SLOTS / SLOTS_PER_GROUP) as usize],
}

impl Default for Counts {
    fn default() -> Counts {
        Counts { total: Size::NONE, keys_by_group: [0; (SLOTS / SLOTS_PER_GROUP) as usize] }
    }
}

impl Counts {
    fn replace(&mut self, slot: u16, old: Size, new: Size) {
        self.total.replace(old, new);
        let keys = &mut self.keys_by_group[usize::from(slot / SLOTS_PER_GROUP)];
        *keys = *keys + new.keys - old.keys;
    }
}

impl Table {
    pub fn is_empty(&self) -> bool {
        self.counts.total.keys == 0
    }

    pub fn keys(&self) -> usize {
        self.counts.total.keys
    }

    /// Returns the total number of readers over all keys.
    pub fn items(&self) -> usize {
        self.counts.total.items
    }

    pub(crate) fn bytes(&self) -> usize {
        self.counts.total.bytes
    }

    pub fn clear(&mut self) {
        *self = Table::default();
    }

    /// Records that a client has read a key.
    pub fn remember(&mut self, key: &[u8], reader: Reader) {
        let slot = slot_of(key);
        let part = self.parts.entry(slot).or_default();
        let Part { entries, hasher, .. } = part;
        let hash = hasher.hash_one(key);
        let (old, new) = match entries.find_mut(hash, |entry| *entry.key == *key) {
            Some(entry) => {
                let old = entry.size();
                entry.readers.add(reader);
                (old, entry.size())
            }
            None => {
                let entry = Entry { key: key.into(), readers: Readers::Few(vec![reader]) };
                let inserted = entries.insert_unique(hash, entry, |entry| hasher.hash_one(&*entry.key));
                (Size::NONE, inserted.get().size())
            }
        };
        part.count_change(&mut self.counts, slot, old, new);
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
        parts.iter().for_each(|(slot, part)| self.counts.replace(*slot, part.size(), Size::NONE));
        parts
    }

    /// Inserts the tracked keys of slots that moved here from another shard. This table must have no keys in those
    /// slots.
    pub fn insert_slots(&mut self, parts: Vec<(u16, Part)>) {
        for (slot, part) in parts {
            self.counts.replace(slot, Size::NONE, part.size());
            assert!(self.parts.insert(slot, part).is_none(), "slot {slot} is tracked on two shards");
        }
    }

    /// Visits the keys of whole slots from `first` on, until it has seen `min_keys`. Returns the slot at which to
    /// continue, or `None` at the end of the table.
    pub(crate) fn visit_keys(&self, first: u16, min_keys: usize, mut visit: impl FnMut(&[u8])) -> Option<u16> {
        let mut visited = 0;
        for (&slot, part) in self.parts.range(first..) {
            if visited >= min_keys {
                return Some(slot);
            }
            part.keys().for_each(&mut visit);
            visited += part.entries.len();
        }
        None
    }

    /// Removes the readers that `keeps` rejects, visiting about `max_visits` buckets and readers from `cursor` on.
    /// Returns where to continue, or `None` at the end of the table.
    pub(crate) fn sweep(
        &mut self,
        mut cursor: Cursor,
        max_visits: usize,
        mut keeps: impl FnMut(Tracker) -> bool,
    ) -> Option<Cursor> {
        let mut visits = 0;
        while visits < max_visits {
            let (&slot, part) = self.parts.range_mut(cursor.slot..).next()?;
            let buckets = part.entries.num_buckets();
            let bucket = if slot == cursor.slot && buckets == cursor.buckets { cursor.bucket } else { 0 };
            cursor = if bucket + 1 < buckets {
                Cursor { slot, bucket: bucket + 1, buckets }
            } else {
                Cursor { slot: slot + 1, ..Cursor::default() }
            };
            visits += 1;
            let Some(entry) = part.entries.get_bucket_mut(bucket) else { continue };
            let old = entry.size();
            entry.readers.retain(&mut keeps);
            let new = entry.size();
            visits += old.items;
            part.count_change(&mut self.counts, slot, old, new);
            if new.items == 0 {
                self.remove(slot, |_| Some(bucket));
            }
        }
        Some(cursor)
    }

    /// Removes the entry in the bucket that `choose` returns. Shrinks the slot's hash table if it has become sparse.
    fn remove(&mut self, slot: u16, choose: impl FnOnce(&Part) -> Option<usize>) -> Option<Entry> {
        let part = self.parts.get_mut(&slot)?;
        let bucket = choose(part)?;
        let (entry, _) = part.entries.get_bucket_entry(bucket).ok()?.remove();
        let Part { entries, hasher, .. } = part;
        if entries.len() < entries.num_buckets() / 8 {
            entries.shrink_to(2 * entries.len(), |entry| hasher.hash_one(&*entry.key));
        }
        part.count_change(&mut self.counts, slot, entry.size(), Size::NONE);
        if part.entries.is_empty() {
            self.parts.remove(&slot);
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests;
