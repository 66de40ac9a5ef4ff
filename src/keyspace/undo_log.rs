//! What a script saves for its rollback: before-images of keys, and the old state of parts of large values.
//!
//! A [before-image](super::undo) makes the next write copy the nodes that it touches, or a whole string. Saving only
//! the affected elements lets the write happen in place. `commands/undo/` knows which elements a command may change.
//!
//! Invariants
//! - A command whose parts are saved neither removes the key nor changes its encoding. Any other takes a before-image.
//! - A rollback undoes images and parts in the reverse order of their saving. A key can have several images.
//! - The parts take at most [`MAX_UNDO_BYTES`].
//! - A value whose parts are saved stays in memory, so a rollback does not depend on the SSD tier.

use std::cell::RefCell;
use std::ops::Range;

use super::entry::Entry;
use super::{BeforeImage, KeyHash, Keyspace};
use crate::base::shrinking::Map;
use crate::types::Object;
use crate::types::bloom::Bloom;
use crate::types::hash::Hash;
use crate::types::set::Set;

/// The most that a script saves as parts of values: a few thousand elements. Beyond it the script takes before-images,
/// whose cost its many writes share.
pub const MAX_UNDO_BYTES: usize = 256 << 10;
/// Looking at one image takes about as long as copying this much of a string.
const BYTES_PER_SEARCHED_IMAGE: usize = 512;

thread_local! {
    /// On a node with a tier, the hashes of the keys in this shard's logs, and how often each was saved.
    static PINNED: RefCell<Map<u64, usize>> = RefCell::default();
}

/// Returns whether a script may have to restore parts of a key's value.
pub(super) fn needs_in_memory(hash: impl FnOnce() -> KeyHash) -> bool {
    PINNED.with_borrow(|pinned| !pinned.is_empty() && pinned.contains_key(&hash().hash))
}

/// A range of [`UndoLog::bytes`].
type Text = Range<usize>;

/// A part of a value as it was. `None` stands for an absent element or expiry.
enum Part {
    Expiry(Option<u64>),
    Field {
        name: Text,
        value: Option<Text>,
        expire_at_ms: Option<u64>,
    },
    Member {
        name: Text,
        was_present: bool,
        expire_at_ms: Option<u64>,
    },
    Score {
        name: Text,
        score: Option<f64>,
    },
    Substring {
        at: usize,
        text: Text,
        string_len: usize,
    },
    /// The number of items in a filter's newest layer, and positions of unset bits in it, 8 bytes each.
    Bits {
        items: u64,
        unset: Text,
    },
    /// The key's string is the one that this member of [`UndoLog::images`] has let go of.
    StringOfImage(usize),
}

struct Step {
    db: usize,
    hash: KeyHash,
    part: Part,
}

#[derive(Default)]
pub(crate) struct UndoLog {
    steps: Vec<Step>,
    bytes: Vec<u8>,
    /// Each with the number of steps that precede it.
    images: Vec<(usize, BeforeImage)>,
    /// This log's members of [`PINNED`].
    pinned: Vec<u64>,
}

impl Drop for UndoLog {
    fn drop(&mut self) {
        self.clear();
    }
}

impl UndoLog {
    /// Calls `save` to save parts of one key. If it returns `None`, drops those parts and returns false.
    pub(crate) fn save(
        &mut self,
        db: usize,
        hash: KeyHash,
        save: impl FnOnce(&mut PartSaver<'_>) -> Option<()>,
    ) -> bool {
        let (steps, bytes) = (self.steps.len(), self.bytes.len());
        let is_saved = save(&mut PartSaver { log: self, db, hash }).is_some();
        if !is_saved {
            self.steps.truncate(steps);
            self.bytes.truncate(bytes);
        } else if crate::tier::get().is_some() {
            PINNED.with_borrow_mut(|pinned| *pinned.entry(hash.hash).or_default() += 1);
            self.pinned.push(hash.hash);
        }
        is_saved
    }

    pub(crate) fn save_image(&mut self, image: BeforeImage) {
        self.images.push((self.steps.len(), image));
    }

    pub(crate) fn images(&self) -> impl Iterator<Item = &BeforeImage> {
        self.images.iter().map(|(_, image)| image)
    }

    /// Makes the before-image that shares a key's string let go of it, so that an edit need not copy it. If this
    /// returns true, the key's further changes must be saved again, because a rollback takes the string from that key.
    pub(crate) fn unshare_string(&mut self, space: &Keyspace, db: usize, hash: KeyHash, key: &[u8]) -> bool {
        let Some(text) = space.shared_string(db, hash, key) else { return false };
        let mut newest = (0..self.images.len()).rev().take(text.len() / BYTES_PER_SEARCHED_IMAGE);
        let Some(at) = newest.find(|at| self.images[*at].1.shares(text)) else { return false };
        let is_saved = self.save(db, hash, |saver| saver.push(Part::StringOfImage(at)));
        if is_saved {
            self.images[at].1.unshare();
        }
        is_saved
    }

    #[inline]
    pub(crate) fn take_images(&mut self) -> impl Iterator<Item = BeforeImage> {
        self.images.drain(..).map(|(_, image)| image)
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        self.images.clear();
        self.steps.clear();
        self.bytes.clear();
        for hash in self.pinned.drain(..) {
            // The map is gone if the thread is exiting.
            _ = PINNED.try_with(|pinned| {
                pinned.borrow_mut().entry(hash).and_replace_entry_with(|_, count| (count > 1).then(|| count - 1));
            });
        }
    }

    /// Returns the slot of the key whose image or part was saved last.
    pub(crate) fn last_slot(&self) -> Option<u16> {
        match self.images.last() {
            Some((steps, image)) if *steps == self.steps.len() => Some(image.slot()),
            _ => self.steps.last().map(|step| step.hash.slot),
        }
    }

    /// Restores what was saved last, without recording a change or an event. `space` has its key.
    pub(crate) fn undo_last(&mut self, space: &mut Keyspace) {
        if let Some((_, image)) = self.images.pop_if(|(steps, _)| *steps == self.steps.len()) {
            return space.restore(image);
        }
        let Some(Step { db, hash, part }) = self.steps.pop() else { return };
        let Some(place) = space.tables[db].find_hash(&space.hasher, hash) else { return };
        // Taking the entry out keeps a snapshot and the table's records of expiries right.
        let mut entry = space.remove(db, place, hash);
        part.restore(&mut entry, &self.bytes, &mut self.images);
        if space.compressor.is_on {
            space.compressor.schedule(&mut entry, db, hash);
        }
        space.insert(db, hash, entry);
    }
}

impl Part {
    fn restore(self, entry: &mut Entry, bytes: &[u8], images: &mut [(usize, BeforeImage)]) {
        match (self, entry.object_mut()) {
            (Part::StringOfImage(at), _) => images[at].1.take_string_from(entry),
            (Part::Expiry(at_ms), _) => entry.set_expire_at_ms(at_ms),
            (Part::Substring { at, text, string_len }, _) => {
                let Some(string) = entry.bytes_mut(0) else { unreachable!("a string with saved parts is spilled") };
                string[at..at + text.len()].copy_from_slice(&bytes[text]);
                entry.truncate_string(string_len);
            }
            (Part::Field { name, value, expire_at_ms }, Some(Object::Hash(hash))) => {
                hash.delete(&bytes[name.clone()]);
                if let Some(value) = value {
                    hash.load(&bytes[name], &bytes[value], expire_at_ms);
                }
            }
            (Part::Member { name, was_present, expire_at_ms }, Some(Object::Set(set))) => {
                set.remove(&bytes[name.clone()]);
                if was_present {
                    set.load(&bytes[name], expire_at_ms);
                }
            }
            (Part::Score { name, score }, Some(Object::Zset(set))) => {
                set.remove(&bytes[name.clone()]);
                if let Some(score) = score {
                    set.insert(score, &bytes[name]);
                }
            }
            (Part::Bits { items, unset }, Some(Object::Bloom(filter))) => {
                filter.take_back(items, bytes[unset].as_chunks().0.iter().map(|bit| u64::from_ne_bytes(*bit)));
            }
            (Part::Field { .. } | Part::Member { .. } | Part::Score { .. } | Part::Bits { .. }, _) => {
                unreachable!("a value keeps its encoding until its key has a before-image")
            }
        }
    }
}

/// Saves parts of one key. Each method returns `None` if the log is full.
pub(crate) struct PartSaver<'a> {
    log: &'a mut UndoLog,
    db: usize,
    hash: KeyHash,
}

impl PartSaver<'_> {
    pub(crate) fn expiry(&mut self, at_ms: Option<u64>) -> Option<()> {
        self.push(Part::Expiry(at_ms))
    }

    pub(crate) fn field(&mut self, hash: &Hash, name: &[u8]) -> Option<()> {
        let (value, expire_at_ms) = match hash.get(name, 0) {
            Some(value) if hash.expiring_len() == 0 => (Some(self.store(value)?), None),
            Some(value) => (Some(self.store(value)?), hash.field_state(name)?.expire_at_ms),
            None => (None, None),
        };
        let name = self.store(name)?;
        self.push(Part::Field { name, value, expire_at_ms })
    }

    pub(crate) fn member(&mut self, set: &Set, name: &[u8]) -> Option<()> {
        let part =
            Part::Member { name: self.store(name)?, was_present: set.contains(name), expire_at_ms: set.expiry(name) };
        self.push(part)
    }

    pub(crate) fn score(&mut self, name: &[u8], score: Option<f64>) -> Option<()> {
        let name = self.store(name)?;
        self.push(Part::Score { name, score })
    }

    /// Saves a string's length, and the `len` bytes from `at` as far as they exist. Growth must fit the log too,
    /// because a rollback does not free its memory.
    pub(crate) fn substring(&mut self, string: &[u8], at: usize, len: usize) -> Option<()> {
        let (end, string_len) = (at.checked_add(len)?, string.len());
        self.check_room(end.saturating_sub(string_len))?;
        let at = at.min(string_len);
        let text = self.store(&string[at..end.min(string_len)])?;
        self.push(Part::Substring { at, text, string_len })
    }

    /// Saves what adding `items` changes in a filter. Also returns `None` if they may need a new layer.
    pub(crate) fn bits<'i>(&mut self, filter: &Bloom, items: impl ExactSizeIterator<Item = &'i [u8]>) -> Option<()> {
        let (count, start) = (filter.newest_items_with_room_for(items.len())?, self.log.bytes.len());
        for bit in items.flat_map(|item| filter.unset_bits(item)) {
            self.store(&bit.to_ne_bytes())?;
        }
        self.push(Part::Bits { items: count, unset: start..self.log.bytes.len() })
    }

    fn check_room(&self, bytes: usize) -> Option<()> {
        (bytes <= MAX_UNDO_BYTES - self.log.bytes.len() - size_of_val(&*self.log.steps)).then_some(())
    }

    fn store(&mut self, text: &[u8]) -> Option<Text> {
        self.check_room(text.len())?;
        self.log.bytes.extend_from_slice(text);
        Some(self.log.bytes.len() - text.len()..self.log.bytes.len())
    }

    fn push(&mut self, part: Part) -> Option<()> {
        self.check_room(size_of::<Step>())?;
        self.log.steps.push(Step { db: self.db, hash: self.hash, part });
        Some(())
    }
}
