//! [`KeyView`], the interface through which commands read, write and delete the keys of one database.

mod any_type;
mod claims;
mod cold;
mod collections;
mod event_details;
mod sampling;
mod strings;

use claims::KeyLocation;
pub(crate) use strings::StrOrStub;
pub use strings::StrPart;

use super::changes::{ChangeKind, EventClass};
use super::entry::Entry;
use super::eviction::Policy;
use super::expiry::{ExpiryMode, is_due, note_expired};
use super::hash::{KeyHash, Rng};
use super::space::Keyspace;
use super::table::{EntryPlace, Table};
use crate::base::clock::Now;
use crate::types::value::{Expiry, Held, Kind, NewStr, ValueError};

/// Caches the hash of the most recently used key. The whole key is stored too, in four 64-bit words, so a different key
/// never matches.
#[derive(Clone, Copy)]
struct RecentKey {
    length: usize,
    words: [u64; 4],
    hash: KeyHash,
}

/// Maximum length of a cached key.
const MAX_CACHED_KEY_BYTES: usize = 32;

impl RecentKey {
    const NONE: Self = Self { length: usize::MAX, words: [0; 4], hash: KeyHash { slot: 0, hash: 0 } };

    /// Packs a key of up to 32 bytes into four 64-bit words. For a shorter key, the words overlap or are zero-padded.
    #[inline]
    fn words(key: &[u8]) -> [u64; 4] {
        if let (Some(first), Some(last)) = (key.first_chunk::<8>(), key.last_chunk::<8>()) {
            let inner = key.len() - 8;
            let word = |at: usize| key[at..].first_chunk::<8>().map_or(0, |bytes| u64::from_le_bytes(*bytes));
            [u64::from_le_bytes(*first), word(inner.min(8)), word(inner.min(16)), u64::from_le_bytes(*last)]
        } else {
            let mut bytes = [0; 8];
            bytes[..key.len()].copy_from_slice(key);
            [u64::from_le_bytes(bytes), 0, 0, 0]
        }
    }
}

/// One database of one shard, at a fixed time.
///
/// An expired key is removed on first access, so no method returns an expired value. Other [`ExpiryMode`]s only hide
/// the key, or treat it as live.
pub struct KeyView<'a> {
    space: &'a mut Keyspace,
    /// Keys borrowed from other shards, if the running command names any.
    borrowed: Option<&'a mut Keyspace>,
    /// The keyspace that holds the most recently accessed key.
    home: KeyLocation,
    /// Whether every access must look up which keyspace holds the key. Set if the view has borrowed keys or a key was
    /// redirected to the scratch keyspace.
    is_mixed: bool,
    defers_cold_reads: bool,
    policy: &'a Policy,
    now: Now,
    db: usize,
    recent: RecentKey,
    /// The address, length and hash of the key passed to [`KeyView::hint_hash`].
    known: Option<(*const u8, usize, KeyHash)>,
}

impl<'v> KeyView<'v> {
    /// Panics if there is no such database.
    #[inline]
    pub(super) fn new(space: &'v mut Keyspace, db: usize, now: Now, policy: &'v Policy) -> Self {
        assert!(db < space.tables.len(), "database {db} is out of range 0..{}", space.tables.len());
        Self {
            space,
            borrowed: None,
            home: KeyLocation::Here,
            is_mixed: false,
            defers_cold_reads: false,
            policy,
            now,
            db,
            recent: RecentKey::NONE,
            known: None,
        }
    }

    /// Adds the keys borrowed from other shards to the view. Copies this keyspace's expiry mode, and its settings for
    /// recording and for compression, to `borrowed`.
    pub fn with_borrowed(mut self, borrowed: &'v mut Keyspace) -> Self {
        self.add_borrowed(borrowed);
        self
    }

    /// Adds the keys borrowed from other shards, as [`KeyView::with_borrowed`] does, without moving the view.
    #[inline]
    pub fn add_borrowed(&mut self, borrowed: &'v mut Keyspace) {
        borrowed.expiry_mode = self.space.expiry_mode;
        borrowed.changes.details = self.space.changes.details;
        borrowed.removals.set_enabled(self.space.removals.is_enabled());
        borrowed.compressor.set_on(self.space.compressor.is_on);
        (self.borrowed, self.is_mixed) = (Some(borrowed), true);
    }
}

impl KeyView<'_> {
    /// Returns the Unix time in milliseconds, which is fixed for the whole command.
    pub fn now_ms(&self) -> u64 {
        self.now.unix_ms
    }

    /// Returns the time on the steady clock, from which timeouts count.
    pub fn steady_ms(&self) -> u64 {
        self.now.steady_ms
    }

    /// Returns whether setting the expiry `at_ms` must delete the key immediately.
    ///
    /// Always false for commands from a primary, even if they are applied late. A later command may extend the expiry,
    /// and the primary sends deletions explicitly.
    pub fn is_past(&self, at_ms: u64) -> bool {
        at_ms <= self.now.unix_ms && !self.space.expiry_mode.keeps_expired()
    }

    /// Returns whether the commands come from a primary. The primary has validated them, so they may use syntax that is
    /// refused from clients.
    pub fn is_from_primary(&self) -> bool {
        self.space.expiry_mode == ExpiryMode::Ignored
    }

    /// Counts a RESTORE payload that is about to be validated.
    pub fn count_checked_payload(&mut self) {
        self.space.stats.checked_payloads += 1;
    }

    /// Returns the selected database.
    pub fn db(&self) -> usize {
        self.db
    }

    /// Returns the number of databases.
    pub fn databases(&self) -> usize {
        self.space.tables.len()
    }

    /// Returns a view of another database in the same keyspace. Panics if there is no such database.
    pub fn in_db(&mut self, db: usize) -> KeyView<'_> {
        let (recent, known, is_mixed) = (self.recent, self.known, self.is_mixed);
        let borrowed = self.borrowed.as_deref_mut();
        KeyView { borrowed, recent, known, is_mixed, ..KeyView::new(self.space, db, self.now, self.policy) }
    }

    /// Supplies the slot of the key that the next calls will use, if the router has already computed it.
    #[inline]
    pub fn hint_slot(&mut self, key: &[u8], slot: u16) {
        debug_assert_eq!(slot, crate::slots::slot_of(key));
        self.hash_and_cache(key, RecentKey::words, slot);
    }

    /// Supplies the precomputed hash of the key that the next calls will use. The key is recognised by its address, so
    /// it must not move while this view is in use. That holds for a command's arguments.
    #[inline]
    pub fn hint_hash(&mut self, key: &[u8], hash: KeyHash) {
        debug_assert_eq!(hash, self.space.hasher.hash(key));
        self.known = Some((key.as_ptr(), key.len(), hash));
    }

    /// Hashes a key, for [`KeyView::prefetch`] and [`KeyView::hint_hash`].
    #[inline]
    pub fn hash_of(&self, key: &[u8]) -> KeyHash {
        self.space.hasher.hash(key)
    }

    /// Prefetches the entries of several keys, unless some belong to other shards.
    #[inline]
    pub fn prefetch(&self, keys: &[KeyHash]) {
        if keys.len() > 1 && keys.iter().all(|hash| self.space.slots.contains(hash.slot)) {
            self.space.prefetch(self.db, keys);
        }
    }

    #[inline]
    fn hash_and_cache(&mut self, key: &[u8], words: impl Fn(&[u8]) -> [u64; 4], slot: u16) -> KeyHash {
        let hash = self.space.hasher.hash_in_slot(key, slot);
        if key.len() <= MAX_CACHED_KEY_BYTES {
            self.recent = RecentKey { length: key.len(), words: words(key), hash };
        }
        hash
    }

    /// Returns the key's hash, and selects the keyspace that holds the key for subsequent calls.
    #[inline(always)]
    fn hash(&mut self, key: &[u8]) -> KeyHash {
        let hash = match self.known {
            Some((at, length, hash)) if at == key.as_ptr() && length == key.len() => hash,
            Some(_) | None => self.find_hash(key),
        };
        if self.is_mixed || !self.space.slots.contains(hash.slot) {
            self.select_keyspace(hash, key);
        }
        hash
    }

    #[inline(never)]
    fn find_hash(&mut self, key: &[u8]) -> KeyHash {
        if key.len() > MAX_CACHED_KEY_BYTES {
            return self.space.hasher.hash(key);
        }
        let words = RecentKey::words(key);
        if self.recent.length == key.len() && self.recent.words == words {
            return self.recent.hash;
        }
        self.hash_and_cache(key, |_| words, crate::slots::slot_of(key))
    }

    /// Returns the keyspace that holds the most recently accessed key.
    #[inline]
    fn space(&mut self) -> &mut Keyspace {
        if self.home == KeyLocation::Here { self.space } else { self.foreign_space() }
    }

    /// Prepares the entry at `place` for modification. Returns the table and the place to modify.
    #[inline]
    fn table_for_write(&mut self, key: &[u8], place: EntryPlace) -> (&mut Table, EntryPlace) {
        let place = self.place_for_write(key, place);
        let db = self.db;
        let space = self.space();
        space.before_change(db, place);
        (&mut space.tables[db], place)
    }

    /// Removes and returns the entry at `place`.
    fn remove_at(&mut self, hash: KeyHash, key: &[u8], place: EntryPlace) -> Entry {
        let place = self.place_for_write(key, place);
        let db = self.db;
        self.space().remove(db, place, hash)
    }

    #[inline]
    fn table(&mut self) -> &mut Table {
        let db = self.db;
        &mut self.space().tables[db]
    }

    /// Records a modification of the most recently accessed key.
    #[inline]
    fn record_modification(&mut self, hash: KeyHash, key: &[u8]) {
        let db = self.db;
        self.space().changes.note(db, hash, key, ChangeKind::Modified);
        self.touch_modified(key);
        self.sample_write(hash, key);
    }

    /// Returns whether key changes need to be recorded. Always true if the view has borrowed keys, because only the
    /// owning shards know whether those keys are watched.
    #[inline]
    pub fn is_watched(&self) -> bool {
        self.borrowed.is_some() || self.space.changes.is_recording()
    }

    /// Offers the key to the clients that are blocked on it. [`Self::changed`] includes this. Call it alone for a change
    /// that WATCH ignores.
    pub fn wake_blocked(&mut self, key: &[u8]) {
        if self.is_watched() {
            let (hash, db) = (self.hash(key), self.db);
            self.space().changes.note(db, hash, key, ChangeKind::Ready);
        }
    }

    /// Records a keyspace event for a key.
    #[inline]
    pub fn event(&mut self, key: &[u8], class: EventClass, name: &'static str) {
        if self.is_watched() {
            self.record_event(key, class, name);
        }
    }

    #[inline(never)]
    fn record_event(&mut self, key: &[u8], class: EventClass, name: &'static str) {
        let hash = self.hash(key);
        let db = self.db;
        self.space().changes.note(db, hash, key, ChangeKind::Event(class, name));
    }

    /// Records the creation of the most recently accessed key.
    #[inline]
    fn record_creation(&mut self, hash: KeyHash, key: &[u8]) {
        let db = self.db;
        self.space().changes.note(db, hash, key, ChangeKind::Event(EventClass::New, "new"));
    }

    /// Returns the key's place if it exists and has not expired.
    #[inline]
    fn lookup(&mut self, key: &[u8]) -> Option<EntryPlace> {
        let hash = self.hash(key);
        self.lookup_hashed(hash, key)
    }

    #[inline(always)]
    fn lookup_hashed(&mut self, hash: KeyHash, key: &[u8]) -> Option<EntryPlace> {
        let (db, now_ms) = (self.db, self.now.unix_ms);
        let (place, entry) = self.table().find_entry(hash, key)?;
        let gone = entry.is_due(now_ms) && self.space().remove_if_due(db, place, now_ms);
        (!gone).then_some(place)
    }

    /// Looks up a live key, and counts a hit or a miss.
    #[inline]
    fn lookup_counted(&mut self, key: &[u8]) -> Option<EntryPlace> {
        let hash = self.hash(key);
        let found = self.lookup_hashed(hash, key);
        match found {
            Some(_) => self.space().stats.hits += 1,
            None => {
                self.space().stats.misses += 1;
                self.event(key, EventClass::KeyMiss, "keymiss");
            }
        }
        self.sample_read(hash, found);
        if let Some(usage) = &mut self.space.usage {
            usage.count_read(key, found.is_some());
        }
        found
    }

    #[inline]
    fn touch_at(&mut self, place: EntryPlace) {
        let clock = self.count_access(place);
        self.table().entry_mut(place).update_clock(clock);
    }

    /// Counts an access to the entry at `place`, unless the command touches no keys. Returns the entry's next clock.
    #[inline(always)]
    fn count_access(&mut self, place: EntryPlace) -> Option<u32> {
        self.policy.recency_clock(self.now.steady_ms).or_else(|| self.advance_clock(place))
    }

    #[inline(never)]
    fn advance_clock(&mut self, place: EntryPlace) -> Option<u32> {
        let clock = self.table().entry(place).clock();
        self.policy.touches.then(|| self.space.clock_after_access(self.policy, clock, self.now.steady_ms))
    }

    /// Returns the access clock for a key that the command creates.
    #[inline]
    fn new_clock(&mut self, hash: KeyHash) -> u32 {
        self.space.clock_of_new_key(self.policy, self.db, hash, self.now.steady_ms)
    }

    /// Makes the key the most recently modified one under an LRM policy. [`Self::changed`] includes this. Call it alone
    /// for a change that WATCH ignores, such as one to a consumer group.
    #[inline]
    pub fn touch_modified(&mut self, key: &[u8]) {
        if self.policy.kind.is_lrm() {
            self.set_modification_time(key);
        }
    }

    #[inline(never)]
    fn set_modification_time(&mut self, key: &[u8]) {
        let (hash, clock) = (self.hash(key), self.policy.new_clock(self.now.steady_ms));
        if let Some(place) = self.table().find(hash, key) {
            self.table().entry_mut(place).set_clock(clock);
        }
    }

    /// Returns whether the key exists. Counts a hit or miss, but does not update the access clock.
    pub fn exists(&mut self, key: &[u8]) -> bool {
        self.lookup_counted(key).is_some()
    }

    /// Returns whether the key exists. Counts a hit or miss, and updates the access clock.
    pub fn touch(&mut self, key: &[u8]) -> bool {
        let found = self.lookup_counted(key);
        if let Some(place) = found {
            self.touch_at(place);
        }
        found.is_some()
    }

    /// Returns the value's type, without updating statistics or the access clock.
    pub fn kind(&mut self, key: &[u8]) -> Option<Kind> {
        let place = self.lookup(key)?;
        Some(self.table().entry(place).kind())
    }

    /// Returns the value of any type or its stub, without updating statistics or the access clock.
    pub fn value(&mut self, key: &[u8]) -> Option<Held<'_>> {
        let place = self.lookup(key)?;
        Some(self.table().entry(place).value())
    }

    /// Returns a random number generator for a command that picks elements at random.
    pub fn rng(&mut self) -> Rng {
        Rng::new(self.space.rng.next_u64())
    }

    /// Inserts an entry for a key that a lookup did not find. The table may still hold an expired entry for the key, as
    /// on a replica. That entry is replaced.
    fn insert_absent(&mut self, hash: KeyHash, key: &[u8], entry: Entry) {
        if let Some(place) = self.table().find(hash, key) {
            self.remove_at(hash, key, place);
        }
        self.insert_entry(hash, entry);
        self.record_creation(hash, key);
    }

    /// Stores a string without compressing it, replacing any existing value.
    fn set_plain_string(&mut self, key: &[u8], value: NewStr<'_>, expiry: Expiry) {
        let hash = self.hash(key);
        let Some((place, entry)) = self.table().find_entry(hash, key) else {
            return self.insert(hash, key, value, expiry);
        };
        let is_lent = entry.is_lent();
        let old = entry.expire_at_ms();
        let due = old.is_some_and(|at_ms| is_due(at_ms, self.now.unix_ms));
        let replaced = !due || self.space().expiry_mode != ExpiryMode::Own;
        let expire_at_ms = match expiry {
            Expiry::None => None,
            Expiry::Keep => old.filter(|_| replaced),
            Expiry::AtMs(at_ms) => Some(at_ms),
        };
        let place = if is_lent { self.place_for_write(key, place) } else { place };
        let clock = if replaced { self.count_access(place) } else { None };
        let db = self.db;
        let space = self.space();
        space.before_change(db, place);
        space.tables[db].assign(place, hash, value, expire_at_ms, clock);
        if !replaced {
            // The old key had expired, so this counts as creating a new one.
            space.stats.expired += 1;
            space.removals.note(db, key);
            note_expired(&mut space.changes, &space.hasher, db, key);
            let clock = self.new_clock(hash);
            self.table().entry_mut(place).set_clock(clock);
            self.record_creation(hash, key);
        }
        self.record_modification(hash, key);
    }

    #[inline(never)]
    fn insert(&mut self, hash: KeyHash, key: &[u8], value: NewStr<'_>, expiry: Expiry) {
        let expire_at_ms = match expiry {
            Expiry::None | Expiry::Keep => None,
            Expiry::AtMs(at_ms) => Some(at_ms),
        };
        let entry = Entry::new(hash.tag(), key, value, expire_at_ms, self.new_clock(hash));
        self.insert_entry(hash, entry);
        self.record_creation(hash, key);
        self.record_modification(hash, key);
    }

    /// Returns the string at `key` as writable bytes, zero-extended to at least `min_len`. Creates a missing key,
    /// copies a shared value and converts an integer to text. Growth is amortised, and the expiry is kept. A caller
    /// that modifies the bytes must call [`Self::changed`].
    pub fn string_bytes_mut(&mut self, key: &[u8], min_len: usize) -> Result<&mut [u8], ValueError> {
        let place = match self.lookup(key) {
            Some(place) => place,
            None => {
                let hash = self.hash(key);
                let clock = self.new_clock(hash);
                let entry = Entry::new(hash.tag(), key, NewStr::Copy(b""), None, clock);
                self.record_creation(hash, key);
                self.insert_entry(hash, entry)
            }
        };
        if self.table().entry(place).kind() != Kind::String {
            return Err(ValueError::WrongType);
        }
        self.string_bytes_mut_at(key, place, min_len)
    }

    /// Returns whether a read-only command may modify the string at `key`. Returns false on a replica, while clients
    /// are paused, and while another shard is reading the key.
    pub fn may_modify_on_read(&mut self, key: &[u8]) -> bool {
        self.space.expiry_mode != ExpiryMode::Hidden
            && self.lookup(key).is_some_and(|place| !self.table().entry(place).is_lent())
    }

    /// Returns 64 random bits, not suitable for cryptography.
    pub fn random_u64(&mut self) -> u64 {
        self.space.rng.next_u64()
    }

    /// Records that the value at `key` was modified.
    #[inline]
    pub fn changed(&mut self, key: &[u8]) {
        if self.is_watched() || self.policy.kind.is_lrm() || self.space.recorder.is_on() {
            let hash = self.hash(key);
            self.record_modification(hash, key);
        }
    }

    /// Removes the key, and returns whether it existed.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        let hash = self.hash(key);
        let Some(place) = self.lookup_hashed(hash, key) else {
            // A larger cache might still hold the key.
            self.sample_write(hash, key);
            return false;
        };
        self.remove_at(hash, key, place);
        self.record_modification(hash, key);
        true
    }

    /// Removes the key, and returns whether the table contained it. An expired key counts as contained, and no expiry
    /// event is recorded for it.
    pub fn discard(&mut self, key: &[u8]) -> bool {
        let hash = self.hash(key);
        let Some(place) = self.table().find(hash, key) else { return false };
        self.remove_at(hash, key, place);
        self.record_modification(hash, key);
        true
    }

    /// Returns the expiry in Unix milliseconds: `None` if the key is absent, `Some(None)` if it has no expiry. Does not
    /// update the access clock.
    pub fn expire_at_ms(&mut self, key: &[u8]) -> Option<Option<u64>> {
        let place = self.lookup(key)?;
        Some(self.table().entry(place).expire_at_ms())
    }

    /// Sets or clears the expiry, and returns whether the key exists. A time in the past is stored, and the next lookup
    /// removes the key.
    pub fn set_expire_at_ms(&mut self, key: &[u8], at_ms: Option<u64>) -> bool {
        let Some(place) = self.lookup(key) else { return false };
        let (table, place) = self.table_for_write(key, place);
        table.set_expire_at_ms(place, at_ms);
        self.changed(key);
        true
    }
}

#[cfg(test)]
mod tests;
