//! Before-images of keys, used to roll back a script's writes.
//!
//! An image is a copy of the entry. Collections are copy-on-write and large strings are shared, so taking an image does
//! not copy a large value. The next write to the key pays for what it has to copy ([`UndoCost`]). Most small
//! writes to large values need no image: see `undo_log.rs`.

use bytes::Bytes;

use super::entry::Entry;
use super::{Held, KeyHash, Keyspace, NewStr, StrRef, ValueRef};
use crate::types::retired;
use crate::types::value::Value;

/// Length from which a string is too expensive to copy for a single write.
const LONG_STRING_BYTES: usize = 256 << 10;

/// The cost that keeping a key's before-image (its copy for rollback) adds to the next write to that key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UndoCost {
    /// A small value is copied.
    Small,
    /// The write copies only the nodes on one path through a collection, which takes microseconds. A long
    /// string is shared too, but the caller must not write to it in place.
    Collection,
    /// A long string is copied.
    Unbounded,
}

/// The saved state of a key, including one that is absent or expired.
pub struct BeforeImage {
    db: usize,
    hash: KeyHash,
    entry: Option<Entry>,
}

impl BeforeImage {
    pub fn slot(&self) -> u16 {
        self.hash.slot
    }

    /// Returns the key's database and hash.
    pub(crate) fn name(&self) -> (usize, u64) {
        (self.db, self.hash.hash)
    }

    pub(crate) fn has_long_string(&self) -> bool {
        self.entry.as_ref().and_then(sharable_string).is_some_and(|text| text.len() >= LONG_STRING_BYTES)
    }

    pub(super) fn shares(&self, text: &Bytes) -> bool {
        self.entry.as_ref().and_then(sharable_string).is_some_and(|own| std::ptr::eq::<[u8]>(&**own, &**text))
    }

    /// Lets go of a string that a key may share.
    pub(super) fn unshare(&mut self) {
        if let Some(entry) = &mut self.entry {
            entry.unshare();
        }
    }

    /// Reverses [`BeforeImage::unshare`], and leaves `holder` empty.
    pub(super) fn take_string_from(&mut self, holder: &mut Entry) {
        let (Some(entry), Ok(Value::Str(text))) = (&mut self.entry, holder.shared_value()) else {
            unreachable!("a string with saved parts stays in memory")
        };
        holder.unshare();
        entry.assign(NewStr::Text(text), entry.expire_at_ms());
    }
}

impl Drop for BeforeImage {
    fn drop(&mut self) {
        self.unshare();
    }
}

fn sharable_string(entry: &Entry) -> Option<&Bytes> {
    if let Held::Warm(ValueRef::Str(StrRef::Shared(text))) = entry.value() { Some(text) } else { None }
}

fn has_due(entry: &Entry, now_ms: u64) -> bool {
    entry.is_due(now_ms) || entry.field_expiry().is_some_and(|deadline| deadline.has_due_fields(now_ms))
}

impl Keyspace {
    /// Returns whether the key or any of its fields has expired. If so, even a read command modifies the key.
    pub fn has_due(&self, db: usize, hash: KeyHash, key: &[u8], now_ms: u64) -> bool {
        let table = &self.tables[db];
        table.find(hash, key).is_some_and(|place| has_due(table.entry(place), now_ms))
    }

    /// Returns a key's value and expiry, unless the key or any of its fields has expired.
    pub(crate) fn unexpired_value(
        &self,
        db: usize,
        hash: KeyHash,
        key: &[u8],
        now_ms: u64,
    ) -> Option<(Held<'_>, Option<u64>)> {
        let entry = self.tables[db].entry(self.tables[db].find(hash, key)?);
        (!has_due(entry, now_ms)).then(|| (entry.value(), entry.expire_at_ms()))
    }

    /// Takes a before-image of a key: a copy with which a script's writes can be rolled back. Returns `None` if its
    /// cost would exceed `max_cost`.
    pub fn before_image(&mut self, db: usize, hash: KeyHash, key: &[u8], max_cost: UndoCost) -> Option<BeforeImage> {
        let table = &mut self.tables[db];
        let Some(place) = table.find(hash, key) else { return Some(BeforeImage { db, hash, entry: None }) };
        let entry = table.entry_mut(place);
        entry.share();
        let cost = match entry.value() {
            Held::Warm(ValueRef::Str(StrRef::Inline(text))) if text.len() >= LONG_STRING_BYTES => UndoCost::Unbounded,
            Held::Warm(ValueRef::Str(StrRef::Shared(text))) if text.len() >= LONG_STRING_BYTES => UndoCost::Collection,
            Held::Warm(ValueRef::Compressed(text)) if text.plain_len() >= LONG_STRING_BYTES => UndoCost::Unbounded,
            Held::Warm(ValueRef::Str(_) | ValueRef::Compressed(_) | ValueRef::Packed(..)) => UndoCost::Small,
            Held::Cold(_) => UndoCost::Small,
            Held::Warm(ValueRef::Object(_)) => UndoCost::Collection,
        };
        (cost <= max_cost).then(|| BeforeImage { db, hash, entry: Some(entry.duplicate()) })
    }

    /// Returns a key's string if a write in place would have to copy it, because a before-image or a reply shares it.
    pub(super) fn shared_string(&self, db: usize, hash: KeyHash, key: &[u8]) -> Option<&Bytes> {
        sharable_string(self.tables[db].entry(self.tables[db].find(hash, key)?)).filter(|text| !text.is_unique())
    }

    pub(crate) fn shares_long_string(&self, db: usize, hash: KeyHash, key: &[u8]) -> bool {
        self.shared_string(db, hash, key).is_some_and(|text| text.len() >= LONG_STRING_BYTES)
    }

    /// Removes the key that a before-image is about to restore.
    pub(crate) fn clear_for(&mut self, image: &BeforeImage) {
        if let Some(place) = self.tables[image.db].find_hash(&self.hasher, image.hash) {
            // After a RENAME, the string may be one that another image restores.
            self.remove(image.db, place, image.hash).unshare();
        }
    }

    /// Restores a key from its before-image, without recording a change or an event.
    pub fn restore(&mut self, mut image: BeforeImage) {
        self.clear_for(&image);
        let (db, hash, entry) = (image.db, image.hash, image.entry.take());
        if let Some(mut entry) = entry {
            if let Some(text) = sharable_string(&entry) {
                retired::revive(text);
            }
            if self.compressor.is_on {
                self.compressor.schedule(&mut entry, db, hash);
            }
            self.insert(db, hash, entry);
        }
    }

    /// Drops a before-image (a key's copy for rollback) that is no longer needed. A collection that shares most of its
    /// memory with the current value is dropped immediately instead of being queued for lazy freeing. The queue would
    /// wrongly count the shared memory as about to be freed.
    pub fn discard_image(&self, mut image: BeforeImage) {
        let Some(entry) = image.entry.take_if(|entry| matches!(entry.value(), Held::Warm(ValueRef::Object(_)))) else {
            return;
        };
        let Held::Warm(ValueRef::Object(before)) = entry.value() else { return };
        let table = &self.tables[image.db];
        let now = table.find(image.hash, entry.key()).map(|place| table.entry(place).value());
        if matches!(now, Some(Held::Warm(ValueRef::Object(now))) if now.len() >= before.len() / 2) {
            drop(entry.into_value());
        }
    }
}
