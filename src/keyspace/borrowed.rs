//! Borrowed keys: how one shard lends keys to another for the duration of a command or transaction.
//!
//! The owner *checks out* keys. If a key may be written, its entry is removed from the table and sent. If it is
//! read-only, the entry stays and an alias is sent. The executing shard keeps borrowed entries in a separate keyspace,
//! which a [`KeyView`](super::KeyView) uses for all keys in other shards' slots. Afterwards each key is *checked in*:
//! its current entry returns to the owner's table.
//!
//! Key locks ensure that no other command accesses a removed entry or writes an aliased one. Expiry and eviction take
//! no locks, and skip lent entries.

use tracing::error;

use super::entry::{Entry, Lent};
use super::expiry::ExpiryMode;
use super::hash::{Hasher, KeyHash};
use super::space::Keyspace;
use crate::base::clock::Now;
use crate::slots::SLOTS;

/// The data sent between shards for one borrowed key.
#[derive(Debug, Default)]
pub enum Borrowed {
    /// No entry is sent, because the key does not exist or is not being transferred.
    #[default]
    None,
    /// The key's entry, which was removed from the owning shard's table so that the borrower can modify it.
    Moved(Entry),
    /// A read-only alias of an entry that stays with its owner.
    Lent(Lent),
}

impl Borrowed {
    /// Prefetches the entry, which another CPU has used last.
    #[inline]
    pub(crate) fn prefetch(&self) {
        match self {
            Borrowed::None => {}
            Borrowed::Moved(entry) => entry.prefetch(),
            Borrowed::Lent(entry) => entry.prefetch(),
        }
    }
}

impl Keyspace {
    /// Creates the keyspace that holds keys borrowed from all other shards.
    pub fn new_for_borrowed(&self) -> Keyspace {
        let mut borrowed = Keyspace::new(0..SLOTS, self.tables.len(), 0);
        borrowed.hasher = self.hasher.clone();
        borrowed.changes.set_recording(true);
        borrowed
    }

    pub fn hasher(&self) -> &Hasher {
        &self.hasher
    }

    /// Checks out a key: hands its entry to another shard for one command or transaction. If `changes` is set, the
    /// entry is removed so that it can be written. Otherwise a read-only alias is returned. The caller holds the key's
    /// lock.
    pub fn check_out(&mut self, db: usize, hash: KeyHash, key: &[u8], now: Now, changes: bool) -> Borrowed {
        let Some(place) = self.tables[db].find(hash, key) else { return Borrowed::None };
        // If this shard does not expire keys itself, the borrowing command decides whether an expired key is visible.
        if self.expiry_mode == ExpiryMode::Own && self.remove_if_due(db, place, now.unix_ms) {
            return Borrowed::None;
        }
        let entry = self.tables[db].entry_mut(place);
        if self.compressor.is_on | entry.is_compressed() {
            self.compressor.on_read(entry, now.steady_ms);
        }
        if self.tiering.is_on {
            self.tiering.mover.on_read(entry, db, &self.hasher);
        }
        if changes {
            self.checked_out[db] += 1;
            Borrowed::Moved(self.remove(db, place, hash))
        } else {
            *self.lent.entry((db, hash.hash)).or_default() += 1;
            Borrowed::Lent(self.tables[db].entry_mut(place).lend())
        }
    }

    /// Takes back a key that another shard borrowed for writing. `visit` is its current entry, or `Borrowed::None` if
    /// it was deleted. `was_there` is whether the key existed when it was borrowed.
    pub fn check_in(&mut self, db: usize, hash: KeyHash, visit: Borrowed, was_there: bool) {
        self.checked_out[db] -= usize::from(was_there);
        if let Borrowed::Moved(mut entry) = visit {
            if !was_there {
                self.adaptive.recall_entry(db, hash, &mut entry);
            }
            if let Some(place) = self.tables[db].find(hash, entry.key()) {
                error!(
                    "a key was written while checked out to another shard, which is a bug: '{}'",
                    entry.key().escape_ascii()
                );
                self.remove(db, place, hash);
            }
            if self.tiering.is_on {
                self.tiering.spiller.note_stored(entry.spillable_len(self.tiering.takes_collections).unwrap_or(0));
            }
            if self.compressor.is_on {
                self.compressor.schedule(&mut entry, db, hash);
            }
            self.insert(db, hash, entry);
        }
    }

    /// Records that another shard has stopped reading a key that was lent to it. Once no such reader remains, the entry
    /// can be modified and removed again.
    #[inline]
    pub fn end_lending(&mut self, db: usize, hash: KeyHash, key: &[u8]) {
        let Some(aliases) = self.lent.get_mut(&(db, hash.hash)) else { return };
        *aliases -= 1;
        if *aliases > 0 {
            return;
        }
        self.lent.remove(&(db, hash.hash));
        if let Some(place) = self.tables[db].find(hash, key) {
            self.tables[db].entry_mut(place).end_lending();
        }
    }

    /// Stores a key that was borrowed from another shard. If `changes` is set, this shard may modify, create or delete
    /// the key.
    pub fn insert_borrowed(&mut self, db: usize, hash: KeyHash, visit: Borrowed, changes: bool) {
        self.claims.add(db, hash, changes);
        let entry = match visit {
            Borrowed::None => return,
            Borrowed::Moved(entry) => entry,
            Borrowed::Lent(lent) => lent.into_entry(),
        };
        self.insert(db, hash, entry);
    }

    /// Removes a key that was borrowed from another shard, and returns its current entry.
    pub fn remove_borrowed(&mut self, db: usize, hash: KeyHash, key: &[u8]) -> Borrowed {
        self.claims.remove(db, hash);
        let Some(place) = self.tables[db].find(hash, key) else { return Borrowed::None };
        Lent::of(self.remove(db, place, hash)).map_or_else(Borrowed::Moved, Borrowed::Lent)
    }

    /// Returns whether a key with this hash exists, even if it has expired.
    pub fn has_hash(&self, db: usize, hash: KeyHash) -> bool {
        self.tables[db].find_hash(&self.hasher, hash).is_some()
    }

    /// Removes the key with this hash if it has expired and the expiry mode allows removal.
    pub fn remove_due_hash(&mut self, db: usize, hash: KeyHash, now_ms: u64) {
        if let Some(place) = self.tables[db].find_hash(&self.hasher, hash) {
            self.remove_if_due(db, place, now_ms);
        }
    }

    /// Returns whether the key has expired and must be treated as absent. Removes it if the expiry mode allows.
    pub fn remove_due_key(&mut self, db: usize, hash: KeyHash, key: &[u8], now_ms: u64) -> bool {
        self.tables[db].find(hash, key).is_some_and(|place| self.remove_if_due(db, place, now_ms))
    }

    /// Moves the hit, miss and expiry counters of `borrowed` into this keyspace's counters.
    pub fn absorb_stats(&mut self, borrowed: &mut Keyspace) {
        let theirs = std::mem::take(&mut borrowed.stats);
        self.stats.hits += theirs.hits;
        self.stats.misses += theirs.misses;
        self.stats.expired += theirs.expired;
        self.stats.expired_fields += theirs.expired_fields;
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ChangeKind, Expiry, NewStr, Policy, StrRef};
    use super::*;

    const NOW_MS: u64 = 1_000_000;

    /// Returns two shards that split the slots, and the first shard's keyspace of borrowed keys.
    fn shards() -> (Keyspace, Keyspace, Keyspace) {
        let one = Keyspace::new(0..SLOTS / 2, 2, 7);
        let two = Keyspace::new(SLOTS / 2..SLOTS, 2, 7);
        let borrowed = one.new_for_borrowed();
        (one, two, borrowed)
    }

    fn set(space: &mut Keyspace, key: &[u8], value: &[u8], expiry: Expiry) {
        space.view(0, NOW_MS, &Policy::default()).set_string(key, NewStr::Copy(value), expiry);
    }

    /// `foo` belongs to the second shard, `bar` to the first.
    #[test]
    fn a_moved_entry_is_changed_by_the_borrower_and_returned() {
        let (mut one, mut two, mut borrowed) = shards();
        let policy = Policy::default();
        set(&mut two, b"foo", b"old", Expiry::None);
        let hash = two.hasher().hash(b"foo");
        let visit = two.check_out(0, hash, b"foo", Now::simulated(NOW_MS), true);
        assert_eq!((two.len(0), two.db_stats(0, NOW_MS).keys), (0, 1));
        borrowed.insert_borrowed(0, hash, visit, true);
        {
            let mut view = one.view(0, NOW_MS, &policy).with_borrowed(&mut borrowed);
            let taken = view.take(b"foo").expect("visits");
            view.put(b"bar", taken);
            view.set_string(b"foo", NewStr::Copy(b"new value"), Expiry::AtMs(NOW_MS + 5));
        }
        two.check_in(0, hash, borrowed.remove_borrowed(0, hash, b"foo"), true);
        assert_eq!((one.len(0), two.len(0), borrowed.len(0)), (1, 1, 0));
        assert_eq!(two.db_stats(0, NOW_MS).keys, 1);
        assert_eq!(two.view(0, NOW_MS, &policy).expire_at_ms(b"foo"), Some(Some(NOW_MS + 5)));
        assert!(one.view(0, NOW_MS, &policy).exists(b"bar"));
    }

    /// Changes to a borrowed key are recorded for its owner even if no client watches keys on the executing shard.
    #[test]
    fn every_change_of_a_borrowed_key_is_recorded() {
        let (mut one, two, mut borrowed) = shards();
        let hash = two.hasher().hash(b"foo");
        let policy = Policy::default();
        borrowed.insert_borrowed(0, hash, Borrowed::None, true);
        let changes: [fn(&mut super::super::KeyView<'_>); 5] = [
            |view| view.set_string(b"foo", NewStr::Copy(b"value"), Expiry::None),
            |view| view.changed(b"foo"),
            |view| assert!(view.set_expire_at_ms(b"foo", Some(NOW_MS + 5))),
            |view| assert!(view.remove(b"foo")),
            |view| view.changed(b"foo"),
        ];
        for (number, change) in changes.iter().enumerate() {
            change(&mut one.view(0, NOW_MS, &policy).with_borrowed(&mut borrowed));
            let taken = borrowed.changes.take();
            let modified = taken.iter().filter(|(change, _)| change.what == ChangeKind::Modified);
            let noted: Vec<KeyHash> = modified.map(|(change, _)| change.hash).collect();
            assert_eq!(noted, [hash], "change {number}");
        }
        assert!(one.changes.is_empty());
    }

    /// Applies every kind of modification to `key`.
    fn apply_every_modification(view: &mut super::super::KeyView<'_>, key: &[u8]) {
        view.set_string(key, NewStr::Copy(b"1"), Expiry::None);
        assert!(view.string_bytes_mut(key, 3).is_ok_and(|bytes| bytes == b"1\0\0"));
        assert!(view.set_expire_at_ms(key, Some(NOW_MS + 5)));
        let taken = view.take(key).expect("it was set");
        view.put(key, taken);
        assert!(view.remove(key));
        view.set_packed::<crate::types::set::Set>(key, b"");
        assert!(view.discard(key) && !view.exists(key));
    }

    /// Changes that the first shard makes to `foo`, a key of the second shard, are discarded unless it has borrowed the
    /// key.
    #[test]
    fn changes_to_unclaimed_keys_are_discarded() {
        let (mut one, mut two, mut borrowed) = shards();
        let policy = Policy::default();
        set(&mut two, b"foo", b"value", Expiry::None);
        let hash = two.hasher().hash(b"foo");
        apply_every_modification(&mut one.view(0, NOW_MS, &policy), b"foo");
        assert!(one.take_had_strays() && !one.take_had_strays());
        apply_every_modification(&mut one.view(0, NOW_MS, &policy).with_borrowed(&mut borrowed), b"foo");
        assert!(one.take_had_strays());
        // The first shard borrows two keys for reading: one exists and one does not.
        borrowed.insert_borrowed(0, hash, two.check_out(0, hash, b"foo", Now::simulated(NOW_MS), false), false);
        let absent = two.hasher().hash(b"{foo}2");
        borrowed.insert_borrowed(0, absent, Borrowed::None, false);
        for key in [&b"foo"[..], b"{foo}2"] {
            let mut view = one.view(0, NOW_MS, &policy).with_borrowed(&mut borrowed);
            assert_eq!(view.exists(key), key == b"foo");
            apply_every_modification(&mut view, key);
            assert!(one.take_had_strays());
        }
        assert!(matches!(borrowed.remove_borrowed(0, absent, b"{foo}2"), Borrowed::None));
        // While a key is lent to another shard, its owner cannot modify it either.
        apply_every_modification(&mut two.view(0, NOW_MS, &policy), b"foo");
        assert!(two.take_had_strays());
        assert!(matches!(borrowed.remove_borrowed(0, hash, b"foo"), Borrowed::Lent(_)));
        two.end_lending(0, hash, b"foo");
        assert_eq!((one.len(0), borrowed.len(0), two.len(0)), (0, 0, 1));
        assert!(matches!(two.view(0, NOW_MS, &policy).string(b"foo"), Ok(Some(StrRef::Inline(b"value")))));
        assert!(!two.take_had_strays());
    }

    #[test]
    fn a_lent_entry_is_neither_expired_nor_evicted() {
        let (mut one, mut two, mut borrowed) = shards();
        let policy = Policy { kind: super::super::PolicyKind::AllKeysRandom, ..Policy::default() };
        set(&mut two, b"foo", b"value", Expiry::AtMs(NOW_MS + 1));
        let hash = two.hasher().hash(b"foo");
        borrowed.insert_borrowed(0, hash, two.check_out(0, hash, b"foo", Now::simulated(NOW_MS), false), false);
        let later = NOW_MS + 10;
        assert!(!two.view(0, later, &policy).exists(b"foo"), "the key has expired");
        assert_eq!(two.expire_some(later, 1000, |_| true).expired, 0);
        assert!(two.evict_one(&policy, later, |_| true).is_none());
        assert_eq!(two.len(0), 1);
        {
            let mut view = one.view(0, NOW_MS, &policy).with_borrowed(&mut borrowed);
            assert!(view.touch(b"foo"));
        }
        drop(borrowed.remove_borrowed(0, hash, b"foo"));
        two.end_lending(0, hash, b"foo");
        assert_eq!(two.expire_some(later, 1000, |_| true).expired, 1);
        assert_eq!((two.len(0), borrowed.len(0)), (0, 0));
    }
}
