//! A log of key changes made by commands, expiry and eviction. It feeds WATCH, client-side caching, keyspace events and
//! blocked clients. `shard/data/key_changes.rs` acts on the records.
//!
//! When disabled, it costs one branch per change. When enabled, it records each change with its key, in order, and the
//! shard drains it after every command. Its length is therefore bounded by what one command touches plus what one
//! expiry step removes.

use super::hash::KeyHash;
use crate::base::transit::{Transit, capacity_of};

/// The largest buffers that are kept for reuse. They hold the changes of a short pipeline.
const MAX_RECYCLED_BYTES: usize = 16 << 10;

/// The class of a keyspace event, as selected by `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EventClass {
    Generic,
    String,
    List,
    Set,
    Hash,
    SortedSet,
    Stream,
    Module,
    Expired,
    Evicted,
    KeyMiss,
    New,
    /// Basalt has no arrays, so it only accepts this class in the configuration.
    Array,
    Overwritten,
    TypeChanged,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// The key was created or deleted, or its value or expiry changed.
    Modified,
    /// The value may now satisfy a blocked client, although WATCH and client tracking see no change.
    Ready,
    /// A keyspace event with its class and name.
    Event(EventClass, &'static str),
    /// A hash field that the key's next event is about. The record holds the field in place of the key.
    Field,
}

/// The records that only some settings of `notify-keyspace-events` need. They cost extra, so WATCH and the other hooks
/// do not turn them on.
#[derive(Clone, Copy, Debug, Default)]
pub struct EventDetails {
    /// The events `overwritten` and `type_changed`.
    pub overwrites: bool,
    /// [`ChangeKind::Field`].
    pub fields: bool,
}

/// One recorded change. Its key is stored in the enclosing [`Changes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    pub db: u16,
    pub hash: KeyHash,
    pub what: ChangeKind,
    key_at: usize,
    key_length: usize,
}

/// Recorded changes, oldest first.
#[derive(Debug, Default)]
pub struct Changes {
    recording: bool,
    pub details: EventDetails,
    list: Vec<Change>,
    keys: Vec<u8>,
    /// Number of changes that [`Changes::unseen`] has returned.
    seen: usize,
    transit: Transit,
}

impl Changes {
    /// Turns recording on or off. Existing records are kept.
    pub fn set_recording(&mut self, on: bool) {
        self.recording = on;
    }

    #[inline]
    pub fn is_recording(&self) -> bool {
        self.recording
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns the bytes allocated for the records.
    pub fn bytes(&self) -> usize {
        self.list.capacity() * size_of::<Change>() + self.keys.capacity()
    }

    /// Records a change if recording is on.
    #[inline]
    pub fn note(&mut self, db: usize, hash: KeyHash, key: &[u8], what: ChangeKind) {
        if self.recording {
            self.push(db as u16, hash, key, what);
        }
    }

    /// Records the eviction of a key.
    pub fn note_evicted(&mut self, db: usize, hash: KeyHash, key: &[u8]) {
        self.note(db, hash, key, ChangeKind::Modified);
        self.note(db, hash, key, ChangeKind::Event(EventClass::Evicted, "evicted"));
    }

    /// Records a change even if recording is off.
    #[cold]
    pub fn push(&mut self, db: u16, hash: KeyHash, key: &[u8], what: ChangeKind) {
        self.list.push(Change { db, hash, what, key_at: self.keys.len(), key_length: key.len() });
        self.keys.extend_from_slice(key);
        self.transit.cover([capacity_of(&self.list), self.keys.capacity()]);
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Change, &[u8])> {
        self.iter_from(0)
    }

    /// Returns the changes recorded since the previous call.
    pub fn unseen(&mut self) -> impl Iterator<Item = (&Change, &[u8])> {
        let from = std::mem::replace(&mut self.seen, self.list.len());
        self.iter_from(from)
    }

    fn iter_from(&self, from: usize) -> impl Iterator<Item = (&Change, &[u8])> {
        self.list[from..].iter().map(|change| (change, &self.keys[change.key_at..change.key_at + change.key_length]))
    }

    /// Removes and returns all recorded changes.
    pub fn take(&mut self) -> Changes {
        let empty = Changes { recording: self.recording, details: self.details, ..Changes::default() };
        std::mem::replace(self, empty)
    }

    /// Reuses the buffers of records that were taken and have been processed, unless they are large.
    pub(crate) fn recycle(&mut self, mut used: Changes) {
        if self.list.capacity() == 0 && used.bytes() <= MAX_RECYCLED_BYTES {
            used.clear();
            *self = Changes { recording: self.recording, details: self.details, ..used };
        }
    }

    pub fn clear(&mut self) {
        self.list.clear();
        self.keys.clear();
        self.seen = 0;
    }
}
