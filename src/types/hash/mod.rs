//! The hash type: fields with values, each of which may expire.
//!
//! A small hash is a packed byte string (see [`compact`]), and a [`Hash`] holds any number of fields. As in Redis, a
//! hash stays compact until a command (`commands/hash/draft.rs`) exceeds the [`Limits`], and never converts back.
//!
//! Field expiry follows Redis 7.4:
//! - A field is stored until it is removed. Reads skip it from the millisecond after its expiry.
//! - Counts and writes see expired fields: the length includes them, and setting one does not count as creating it. To
//!   avoid that, call [`Hash::expire_some`] or [`compact::expire`] first.
//! - A plain HSET clears a field's expiry, while HINCRBY and similar commands keep it. See [`Ttl`].
//!
//! Times are Unix milliseconds, and expiries are clamped to `1..=`[`MAX_EXPIRE_AT_MS`]. Knows nothing about keys,
//! commands or propagation.

pub(crate) mod compact;
mod expiry_index;
#[cfg(test)]
mod tests;

use crate::base::relocation::{Mover, Relocate, Walk};
use crate::types::dict::{self, Dict};
pub(crate) use crate::types::member::Pair;
use expiry_index::{Deadline, ExpiryIndex};

/// Maximum random picks when looking for an unexpired field.
const MAX_RANDOM_PICKS: usize = 32;
/// The maximum number of fields that are searched in order when all random picks hit expired fields.
const MAX_FIELDS_SEARCHED_AFTER_PICKS: usize = 4096;

/// The latest possible field expiry, as in Redis 7.4: about 2200 years after the epoch.
pub(crate) const MAX_EXPIRE_AT_MS: u64 = (1 << 46) - 1;

/// The limits of the compact encoding: `hash-max-listpack-entries` and `hash-max-listpack-value`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub max_fields: usize,
    /// Maximum length of a field or value.
    pub max_bytes: usize,
}

impl Limits {
    /// Redis 7's defaults.
    pub const DEFAULT: Self = Self { max_fields: 512, max_bytes: 64 };

    /// Returns whether the field and value are short enough for a compact hash.
    #[inline]
    pub fn allow(&self, field: &[u8], value: &[u8]) -> bool {
        field.len() <= self.max_bytes && value.len() <= self.max_bytes
    }

    /// Returns whether a compact hash may have this many fields.
    #[inline]
    pub fn allow_fields(&self, fields: usize) -> bool {
        fields <= self.max_fields
    }
}

/// Whether writing a value clears or keeps the field's expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    Drop,
    Keep,
}

/// A field's state before a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FieldState {
    pub expire_at_ms: Option<u64>,
}

impl FieldState {
    #[inline]
    pub fn is_live(self, now_ms: u64) -> bool {
        is_live(self.expire_at_ms, now_ms)
    }
}

/// Returns whether a field with this expiry is still readable.
#[inline]
pub(crate) fn is_live(expire_at_ms: Option<u64>, now_ms: u64) -> bool {
    expire_at_ms.is_none_or(|at_ms| at_ms >= now_ms)
}

/// Clamps an expiry to the storable range.
fn clamp_expiry(expire_at_ms: Option<u64>) -> Option<u64> {
    expire_at_ms.map(|at_ms| at_ms.clamp(1, MAX_EXPIRE_AT_MS))
}

/// The result of [`Hash::expire_some`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expired {
    pub removed: usize,
    /// Whether expired fields are left.
    pub more: bool,
}

/// A hash in the full encoding: a hash table, used once the hash outgrows the compact encoding.
///
/// A clone costs one pointer per about 15,000 fields. Afterwards each side copies on write, one field and one table
/// segment (about 80 pointers) at a time.
///
/// Invariants
/// - `expiries` has exactly one deadline for each field that has an expiry.
#[derive(Clone, Debug, Default)]
pub struct Hash {
    fields: Dict<Pair>,
    expiries: ExpiryIndex,
}

impl Hash {
    pub fn new() -> Self {
        Self::default()
    }

    /// Builds a full hash from a compact one.
    pub fn from_compact(bytes: &[u8]) -> Self {
        let mut hash = Self::new();
        for field in compact::fields(bytes) {
            let (mut name, mut value) = (Default::default(), Default::default());
            let is_new = hash.load(field.name.text(&mut name), field.value.text(&mut value), field.expire_at_ms);
            debug_assert!(is_new);
        }
        hash
    }

    /// Returns the compact encoding of a hash without field expiries, whatever the [`Limits`].
    pub(crate) fn to_compact(&self) -> Vec<u8> {
        compact::of_pairs(self.fields.iter(), self.heap_bytes())
    }

    /// Returns the number of fields, including expired ones that have not been removed.
    #[inline]
    pub fn len(&self) -> usize {
        self.fields.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// Returns the total heap size. Memory shared between clones is counted in full by each clone.
    pub fn heap_bytes(&self) -> usize {
        self.fields.heap_bytes() + self.expiries.heap_bytes()
    }

    /// Returns the earliest field expiry, which is in the past if an expired field has not been removed.
    #[inline]
    pub fn earliest_expiry(&self) -> Option<u64> {
        self.expiries.first().map(|deadline| deadline.at_ms)
    }

    /// Returns the number of fields that have an expiry.
    pub fn expiring_len(&self) -> usize {
        self.expiries.len()
    }

    /// Returns the number of expired fields that have not been removed.
    pub fn expired_len(&self, now_ms: u64) -> usize {
        self.expiries.count_before(now_ms)
    }

    /// Prefetches the memory that a lookup of `field` reads first.
    #[inline]
    pub fn prefetch(&self, field: &[u8]) {
        self.fields.prefetch(dict::hash(field));
    }

    /// Returns the field if it exists and has not expired.
    #[inline]
    fn unexpired_pair(&self, field: &[u8], now_ms: u64) -> Option<&Pair> {
        self.fields.get(dict::hash(field), field).filter(|pair| is_live(pair.expire_at_ms(), now_ms))
    }

    /// Returns the field's value if it exists and has not expired.
    #[inline]
    pub fn get(&self, field: &[u8], now_ms: u64) -> Option<&[u8]> {
        self.unexpired_pair(field, now_ms).map(Pair::value)
    }

    #[inline]
    pub fn contains(&self, field: &[u8], now_ms: u64) -> bool {
        self.unexpired_pair(field, now_ms).is_some()
    }

    /// Prepares for reading several fields.
    #[inline]
    pub(crate) fn prefetch_if_small(&self) {
        self.fields.prefetch_if_small();
    }

    /// Returns the field's state even if it has expired, or `None` if it is absent.
    pub fn field_state(&self, field: &[u8]) -> Option<FieldState> {
        self.fields.get(dict::hash(field), field).map(|pair| FieldState { expire_at_ms: pair.expire_at_ms() })
    }

    /// Sets a field, and returns its previous state or `None` if it is new. As in Redis, an expired field counts as
    /// existing.
    pub fn set(&mut self, field: &[u8], value: &[u8], ttl: Ttl) -> Option<FieldState> {
        let hash = dict::hash(field);
        let replaced = self.fields.update(hash, field, |pair| {
            let before = pair.expire_at_ms();
            let after = if ttl == Ttl::Keep { before } else { None };
            pair.set(value, after);
            (before, after)
        });
        let Some((before, after)) = replaced else {
            self.fields.insert(hash, Pair::new(field, value, None));
            return None;
        };
        self.update_expiry_index(hash, before, after);
        Some(FieldState { expire_at_ms: before })
    }

    /// Adds a field, for bulk loading. Returns `false` and changes nothing if the field exists.
    pub fn load(&mut self, field: &[u8], value: &[u8], expire_at_ms: Option<u64>) -> bool {
        let hash = dict::hash(field);
        let expire_at_ms = clamp_expiry(expire_at_ms);
        let is_new = self.fields.insert_with(hash, field, || Pair::new(field, value, expire_at_ms));
        if is_new {
            self.update_expiry_index(hash, None, expire_at_ms);
        }
        is_new
    }

    /// Removes a field and returns its previous state.
    pub fn delete(&mut self, field: &[u8]) -> Option<FieldState> {
        let hash = dict::hash(field);
        let expire_at_ms = self.fields.remove(hash, field)?.expire_at_ms();
        self.update_expiry_index(hash, expire_at_ms, None);
        Some(FieldState { expire_at_ms })
    }

    /// Sets or clears a field's expiry. Returns its previous state, or `None` if it is absent.
    pub fn set_expiry(&mut self, field: &[u8], expire_at_ms: Option<u64>) -> Option<FieldState> {
        let hash = dict::hash(field);
        let before = self.fields.get(hash, field)?.expire_at_ms();
        let expire_at_ms = clamp_expiry(expire_at_ms);
        if before != expire_at_ms {
            self.fields.update(hash, field, |pair| pair.set_expire_at_ms(expire_at_ms));
            self.update_expiry_index(hash, before, expire_at_ms);
        }
        Some(FieldState { expire_at_ms: before })
    }

    /// Updates the expiry index after a field's expiry has changed.
    #[inline]
    fn update_expiry_index(&mut self, hash: u64, before: Option<u64>, after: Option<u64>) {
        if before == after {
            return;
        }
        if let Some(at_ms) = before {
            self.expiries.remove(Deadline { at_ms, hash });
        }
        if let Some(at_ms) = after {
            self.expiries.insert(Deadline { at_ms, hash });
        }
    }

    /// Removes up to `budget` expired fields, earliest first, and calls `removed` for each.
    pub fn expire_some(&mut self, now_ms: u64, budget: usize, mut removed: impl FnMut(&[u8])) -> Expired {
        let mut count = 0;
        while let Some(deadline) = self.expiries.first().filter(|deadline| !is_live(Some(deadline.at_ms), now_ms)) {
            if count == budget {
                return Expired { removed: count, more: true };
            }
            self.expiries.remove(deadline);
            let is_due =
                |pair: &Pair| pair.expire_at_ms() == Some(deadline.at_ms) && dict::hash(pair.field()) == deadline.hash;
            if let Some(pair) = self.fields.take_where(deadline.hash, is_due) {
                removed(pair.field());
                count += 1;
            }
        }
        Expired { removed: count, more: false }
    }

    /// Iterates over all fields, including expired ones.
    pub fn iter(&self) -> impl Iterator<Item = &Pair> {
        self.fields.iter()
    }

    /// Visits about `count` fields from `cursor`, including expired fields, and returns the next cursor. A walk starts
    /// with cursor 0 and is complete when 0 is returned. If the hash changes during the walk, the guarantees of SCAN
    /// apply. Otherwise each field is visited exactly once.
    pub fn walk(&self, cursor: u64, count: usize, visit: impl FnMut(&Pair)) -> u64 {
        self.fields.scan(cursor, count, visit)
    }

    /// Implements HSCAN: like [`Self::walk`], but skips expired fields.
    pub fn scan(&self, cursor: u64, count: usize, now_ms: u64, mut visit: impl FnMut(&Pair)) -> u64 {
        self.walk(cursor, count, |pair| {
            if is_live(pair.expire_at_ms(), now_ms) {
                visit(pair);
            }
        })
    }

    /// Returns a nearly uniform random unexpired field. `random` returns 64 random bits per call. Returns `None` only
    /// if there is no such field, or if nearly all fields of a very large hash have expired without being removed.
    pub fn random(&self, now_ms: u64, mut random: impl FnMut() -> u64) -> Option<&Pair> {
        let is_live = |pair: &&Pair| is_live(pair.expire_at_ms(), now_ms);
        if self.earliest_expiry().is_none_or(|at_ms| at_ms >= now_ms) {
            return self.fields.random(random);
        }
        for _ in 0..MAX_RANDOM_PICKS {
            if let Some(pair) = self.fields.random(&mut random).filter(is_live) {
                return Some(pair);
            }
        }
        self.iter().take(MAX_FIELDS_SEARCHED_AFTER_PICKS).find(is_live)
    }

    /// Empties the hash and frees about `budget` of its fields. Returns whether more remain to be freed.
    pub fn drop_some(&mut self, budget: usize) -> bool {
        self.fields.drop_some(budget) || self.expiries.drop_some(budget)
    }
}

impl Relocate for Hash {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        mover.parts(&mut [&mut self.fields, &mut self.expiries])
    }
}
