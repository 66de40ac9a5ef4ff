//! Which clients have read which of this core's keys since they last changed.
//!
//! Invariants
//! - every key in the table has a reader
//! - of one place among a core's sockets only the youngest client is kept for a key, so those that left do not pile up
//! - a slot has a part exactly while it has a key
//!
//! Each slot has a hash table of its own, which changes its core by pointer.

use std::hash::BuildHasher;
use std::ops::Range;

use hashbrown::hash_map::Entry as MapEntry;
use hashbrown::{DefaultHashBuilder, HashMap, HashTable};

use super::Tracker;
use crate::runtime::{ExecutorId, SocketId};
use crate::slots::slot_of;

/// Up to so many readers are searched one by one.
const FEW: usize = 8;

/// The clients that have read one key.
#[derive(Clone, Debug)]
pub enum Readers {
    Few(Vec<Tracker>),
    /// By core and place among its sockets, the generation of the socket.
    Many(HashMap<(ExecutorId, u32), u32>),
}

impl Readers {
    fn new(tracker: Tracker) -> Readers {
        Readers::Few(vec![tracker])
    }

    pub fn len(&self) -> usize {
        match self {
            Readers::Few(readers) => readers.len(),
            Readers::Many(readers) => readers.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds a client, in place of an earlier one on the same socket. Whether there is one more now.
    fn add(&mut self, tracker: Tracker) -> bool {
        match self {
            Readers::Few(readers) => {
                let same =
                    |known: &&mut Tracker| known.core == tracker.core && known.socket.index == tracker.socket.index;
                if let Some(known) = readers.iter_mut().find(same) {
                    *known = tracker;
                    return false;
                }
                if readers.len() < FEW {
                    readers.push(tracker);
                    return true;
                }
                let place = |known: &Tracker| ((known.core, known.socket.index), known.socket.generation);
                *self = Readers::Many(readers.iter().chain([&tracker]).map(place).collect());
                true
            }
            Readers::Many(readers) => match readers.entry((tracker.core, tracker.socket.index)) {
                MapEntry::Occupied(mut known) => {
                    known.insert(tracker.socket.generation);
                    false
                }
                MapEntry::Vacant(place) => {
                    place.insert(tracker.socket.generation);
                    true
                }
            },
        }
    }

    pub fn for_each(&self, mut f: impl FnMut(Tracker)) {
        match self {
            Readers::Few(readers) => readers.iter().for_each(|tracker| f(*tracker)),
            Readers::Many(readers) => {
                for (&(core, index), &generation) in readers {
                    f(Tracker { core, socket: SocketId { index, generation } });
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

/// The keys of one slot. It has its own hasher, as it may go to another core.
#[derive(Debug)]
pub struct Part {
    slot: u16,
    entries: HashTable<Entry>,
    hasher: DefaultHashBuilder,
    /// Readers of all its keys together.
    items: usize,
}

/// Keys that were read, each with its readers.
#[derive(Debug, Default)]
pub struct Table {
    parts: Vec<Part>,
    /// Where in `parts` each slot is.
    places: HashMap<u16, usize>,
    keys: usize,
    items: usize,
}

impl Table {
    pub fn is_empty(&self) -> bool {
        self.keys == 0
    }

    pub fn keys(&self) -> usize {
        self.keys
    }

    /// Readers of all keys together.
    pub fn items(&self) -> usize {
        self.items
    }

    pub fn clear(&mut self) {
        *self = Table::default();
    }

    /// Notes that a client has read a key.
    pub fn remember(&mut self, key: &[u8], tracker: Tracker) {
        let slot = slot_of(key);
        let at = *self.places.entry(slot).or_insert_with(|| {
            self.parts.push(Part { slot, entries: HashTable::new(), hasher: Default::default(), items: 0 });
            self.parts.len() - 1
        });
        let Part { entries, hasher, items, .. } = &mut self.parts[at];
        let hash = hasher.hash_one(key);
        let is_new = match entries.find_mut(hash, |entry| *entry.key == *key) {
            Some(entry) => entry.readers.add(tracker),
            None => {
                let entry = Entry { key: key.into(), readers: Readers::new(tracker) };
                entries.insert_unique(hash, entry, |entry| hasher.hash_one(&*entry.key));
                self.keys += 1;
                true
            }
        };
        if is_new {
            *items += 1;
            self.items += 1;
        }
    }

    /// Forgets a key; who had read it.
    pub fn take(&mut self, key: &[u8]) -> Option<Readers> {
        let at = *self.places.get(&slot_of(key))?;
        let part = &mut self.parts[at];
        let (entry, _) = part.entries.find_entry(part.hasher.hash_one(key), |entry| *entry.key == *key).ok()?.remove();
        self.note_removal(at, &entry);
        Some(entry.readers)
    }

    /// Forgets the key that `dice` falls on, any number; it and who had read it. Every slot has the same chance, however many keys it has.
    pub fn take_any(&mut self, dice: u64) -> Option<(Box<[u8]>, Readers)> {
        let parts = self.parts.len() as u64;
        let at = dice.checked_rem(parts)? as usize;
        let entries = &mut self.parts[at].entries;
        let start = (dice / parts) as usize % entries.num_buckets();
        let bucket = (start..entries.num_buckets()).chain(0..start).find(|at| entries.get_bucket(*at).is_some())?;
        let (entry, _) = entries.get_bucket_entry(bucket).ok()?.remove();
        self.note_removal(at, &entry);
        Some((entry.key, entry.readers))
    }

    /// Takes out the keys in these slots, for another core's table.
    pub fn take_slots(&mut self, slots: &Range<u16>) -> Vec<Part> {
        let places: Vec<usize> = (0..self.parts.len()).filter(|at| slots.contains(&self.parts[*at].slot)).collect();
        // From the back, as the last part fills each gap.
        places.into_iter().rev().map(|at| self.remove_part(at)).collect()
    }

    /// Takes in slots of which this table has no key.
    pub fn take_in(&mut self, parts: Vec<Part>) {
        for part in parts {
            self.keys += part.entries.len();
            self.items += part.items;
            let before = self.places.insert(part.slot, self.parts.len());
            debug_assert!(before.is_none(), "slot {} is tracked on two cores", part.slot);
            self.parts.push(part);
        }
    }

    /// Counts an entry out that has left the part at this place. A part that has shrunk much gives its memory back.
    fn note_removal(&mut self, at: usize, entry: &Entry) {
        let Part { entries, hasher, items, .. } = &mut self.parts[at];
        *items -= entry.readers.len();
        self.items -= entry.readers.len();
        self.keys -= 1;
        if entries.is_empty() {
            self.remove_part(at);
        } else if entries.len() < entries.num_buckets() / 8 {
            entries.shrink_to(2 * entries.len(), |entry| hasher.hash_one(&*entry.key));
        }
    }

    fn remove_part(&mut self, at: usize) -> Part {
        let part = self.parts.swap_remove(at);
        self.places.remove(&part.slot);
        if let Some(moved) = self.parts.get(at) {
            self.places.insert(moved.slot, at);
        }
        self.keys -= part.entries.len();
        self.items -= part.items;
        if self.parts.len() < self.parts.capacity() / 4 && self.parts.capacity() > 64 {
            self.parts.shrink_to(2 * self.parts.len());
            self.places.shrink_to(2 * self.parts.len());
        }
        part
    }
}

#[cfg(test)]
#[path = "table_tests.rs"]
mod tests;
