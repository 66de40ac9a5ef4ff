//! Operations on whole values of any type (moving, exporting, importing), and a key's metadata.

use super::KeyView;
use crate::keyspace::entry::{EMBEDDED_BYTES, Entry, RAW_ENCODING_NAME};
use crate::keyspace::eviction::Policy;
use crate::tier::Stub;
use crate::types::value::{DetachedValue, Expiry, Meta, NewCollection, NewStr, Value, ValueError};

/// A value on its way to another key. A cold one stays in the tier.
pub(crate) enum MovingValue {
    Warm(DetachedValue),
    Cold { stub: Stub, decompressed_len: Option<usize>, expire_at_ms: Option<u64> },
}

impl KeyView<'_> {
    /// Removes the key, and returns its value for [`Self::put_moving`].
    pub(crate) fn take_moving(&mut self, key: &[u8]) -> Option<MovingValue> {
        let place = self.lookup(key)?;
        let hash = self.hash(key);
        let entry = self.remove_at(hash, key, place);
        self.record_modification(hash, key);
        let (raw, expire_at_ms) = (entry.encoding() == RAW_ENCODING_NAME, entry.expire_at_ms());
        let decompressed_len = entry.decompressed_len();
        Some(match entry.into_value() {
            Ok(value) => MovingValue::Warm(DetachedValue { value, raw, expire_at_ms }),
            Err(stub) => MovingValue::Cold { stub, decompressed_len, expire_at_ms },
        })
    }

    /// Stores a value as a new key, discarding any existing one.
    pub(crate) fn put_moving(&mut self, key: &[u8], value: MovingValue) {
        match value {
            MovingValue::Warm(taken) => self.put(key, taken),
            MovingValue::Cold { stub, decompressed_len, expire_at_ms } => {
                self.discard(key);
                let hash = self.hash(key);
                let empty = Entry::new(hash.tag(), key, NewStr::Copy(b""), expire_at_ms, self.new_clock(hash));
                self.insert_entry(hash, empty.with_stub(stub, decompressed_len));
                self.record_creation(hash, key);
                self.record_modification(hash, key);
            }
        }
    }

    /// Returns a copy of the key's value and expiry, sharing large strings. Updates neither statistics nor the access
    /// clock. A cold value is fetched.
    pub fn try_copy(&mut self, key: &[u8]) -> Result<Option<DetachedValue>, ValueError> {
        let Some(place) = self.lookup(key) else { return Ok(None) };
        let entry = self.table().entry_mut(place);
        let (raw, expire_at_ms) = (entry.encoding() == RAW_ENCODING_NAME, entry.expire_at_ms());
        let value = match entry.shared_value() {
            Ok(value) => value,
            Err(stub) => stub.value(&self.read_cold(&stub)?),
        };
        Ok(Some(DetachedValue { value, raw, expire_at_ms }))
    }

    /// Stores a value as a new key, discarding any existing one.
    pub fn put(&mut self, key: &[u8], taken: DetachedValue) {
        self.discard(key);
        let expiry = taken.expire_at_ms.map_or(Expiry::None, Expiry::AtMs);
        match taken.value {
            Value::Int(number) => self.set_string(key, NewStr::Int(number), expiry),
            Value::Str(text) => {
                let short = text.len() <= EMBEDDED_BYTES;
                self.set_string(key, NewStr::Text(text), expiry);
                if taken.raw
                    && short
                    && let Some(place) = self.lookup(key)
                {
                    let (table, place) = self.table_for_write(key, place);
                    table.entry_mut(place).bytes_mut(0);
                }
            }
            Value::Packed(kind, bytes) => {
                self.put_collection(key, NewCollection::Packed(kind, &bytes), taken.expire_at_ms)
            }
            Value::Object(object) => self.put_collection(key, NewCollection::Object(object), taken.expire_at_ms),
        }
    }

    fn put_collection(&mut self, key: &[u8], value: NewCollection<'_>, expire_at_ms: Option<u64>) {
        self.note_collection(&value);
        let hash = self.hash(key);
        let entry = Entry::of_collection(hash.tag(), key, value, expire_at_ms, self.new_clock(hash));
        self.insert_entry(hash, entry);
        self.record_creation(hash, key);
        self.record_modification(hash, key);
    }

    /// Returns the metadata for OBJECT and MEMORY USAGE. Updates neither statistics nor the access clock.
    pub fn meta(&mut self, key: &[u8]) -> Option<Meta> {
        let place = self.lookup(key)?;
        let (policy, now_ms) = (self.policy, self.now.steady_ms);
        let entry = self.table().entry(place);
        Some(Meta {
            kind: entry.kind(),
            encoding: entry.encoding(),
            idle_ms: Policy::idle_ms(entry.clock(), now_ms),
            frequency: policy.frequency(entry.clock(), now_ms),
            bytes: entry.usage_bytes(),
        })
    }

    /// Sets the key's idle time, for RESTORE's IDLETIME. Does nothing under an LFU or adaptive policy.
    pub fn set_idle_ms(&mut self, key: &[u8], idle_ms: u64) {
        if !self.is_lfu() {
            self.set_clock(key, Policy::idle_clock(idle_ms, self.now.steady_ms));
        }
    }

    /// Sets the key's LFU counter, for RESTORE's FREQ. Does nothing unless the policy is LFU or adaptive.
    pub fn set_frequency(&mut self, key: &[u8], frequency: u8) {
        if self.is_lfu() {
            self.set_clock(key, self.policy.frequency_clock(frequency, self.now.steady_ms));
        }
    }

    fn set_clock(&mut self, key: &[u8], clock: u32) {
        if let Some(place) = self.lookup(key) {
            self.table().entry_mut(place).set_clock(clock);
        }
    }

    /// Returns whether `maxmemory-policy` is an LFU or adaptive policy, which enables OBJECT FREQ instead of OBJECT
    /// IDLETIME.
    pub fn is_lfu(&self) -> bool {
        self.policy.kind.counts_accesses()
    }
}

/// Shorthands for tests without a tier.
#[cfg(test)]
impl KeyView<'_> {
    pub(crate) fn take(&mut self, key: &[u8]) -> Option<DetachedValue> {
        let MovingValue::Warm(taken) = self.take_moving(key)? else { panic!("a cold value") };
        Some(taken)
    }

    pub(crate) fn copy(&mut self, key: &[u8]) -> Option<DetachedValue> {
        self.try_copy(key).expect("a warm value")
    }
}
