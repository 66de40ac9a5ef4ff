//! Brings cold values into memory for requests that wait for them, and keeps them there until those have run.

use hashbrown::HashSet;

use crate::base::swarm::rare_path;
use crate::keyspace::table::EntryPlace;
use crate::keyspace::{KeyHash, Keyspace};
use crate::tier::{Stub, Values};

/// The lifetime of one generation of pins. A resumed request runs within a few ticks.
const GENERATION_MS: u64 = 250;

/// The hashes of the keys that the spiller must leave in memory. No request releases its pins: they end with the
/// generation after their own, and a generation ends by its age or its size.
#[derive(Debug, Default)]
pub(super) struct Pins {
    current: HashSet<u64>,
    previous: HashSet<u64>,
    current_bytes: usize,
    began_ms: u64,
}

impl Pins {
    pub(super) fn contains(&self, hash: impl FnOnce() -> KeyHash) -> bool {
        if self.current.is_empty() && self.previous.is_empty() {
            return false;
        }
        let hash = hash().hash;
        self.current.contains(&hash) || self.previous.contains(&hash)
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        let generations = now_ms.saturating_sub(self.began_ms) / GENERATION_MS;
        for _ in 0..generations.min(2) {
            self.begin_generation(now_ms);
        }
    }

    fn add(&mut self, hash: KeyHash, bytes: usize, max_bytes: usize, now_ms: u64) {
        self.expire(now_ms);
        if self.current_bytes >= max_bytes {
            self.begin_generation(now_ms);
        }
        if self.current.insert(hash.hash) {
            self.current_bytes += bytes;
        }
    }

    fn begin_generation(&mut self, now_ms: u64) {
        self.previous = std::mem::take(&mut self.current);
        self.current_bytes = 0;
        self.began_ms = now_ms;
    }
}

impl Keyspace {
    /// Returns whether this keyspace has the key, with a cold value.
    pub(crate) fn has_cold_value(&self, db: usize, hash: KeyHash) -> bool {
        self.find_own(db, hash).is_some_and(|place| self.tables[db].entry(place).is_cold())
    }

    /// Pins the warm values of `keys` and chooses cold ones to fetch, up to `max_bytes` together. The first cold value
    /// may have any size. Leaves the chosen keys in `keys`. Returns their stubs, and whether those are all cold values.
    pub(crate) fn plan_fetch(
        &mut self,
        keys: &mut Vec<(usize, KeyHash)>,
        max_bytes: usize,
        now_ms: u64,
    ) -> (Vec<Stub>, bool) {
        let mut stubs = Vec::new();
        let mut seen = HashSet::new();
        let mut bytes = 0;
        let mut is_complete = true;
        for (db, hash) in std::mem::take(keys) {
            let Some(place) = self.find_own(db, hash).filter(|_| seen.insert((db, hash.hash))) else { continue };
            let entry = self.tables[db].entry(place);
            if let Some(stub) = entry.stub() {
                self.tiering.has_needed_cold_value = true;
                if stubs.is_empty() || bytes + stub.warm_bytes() <= max_bytes {
                    bytes += stub.warm_bytes();
                    stubs.push(stub.clone());
                    keys.push((db, hash));
                } else {
                    is_complete = false;
                }
            } else if let Some(len) = entry.spillable_len(self.tiering.takes_collections)
                && bytes + len <= max_bytes
            {
                bytes += len;
                self.tiering.pins.add(hash, len, max_bytes, now_ms);
            }
        }
        (stubs, is_complete)
    }

    /// Installs and pins the values that [`Keyspace::plan_fetch`] has chosen.
    pub(crate) fn install_fetched(
        &mut self,
        keys: &[(usize, KeyHash)],
        values: &Values,
        max_bytes: usize,
        now_ms: u64,
    ) {
        for (&(db, hash), (stub, value)) in keys.iter().zip(values.iter()) {
            let (Some(place), Ok(bytes)) = (self.find_own(db, hash), value) else { continue };
            let entry = self.tables[db].entry_mut(place);
            if entry.is_lent() || entry.stub() != Some(stub) {
                rare_path!("a value changes while it is fetched for a request");
                continue;
            }
            rare_path!("a value is fetched for a request");
            stub.count_hit();
            entry.make_warm(bytes);
            self.tiering.spiller.note_stored(stub.max_plain_len());
            self.tiering.pins.add(hash, stub.max_plain_len(), max_bytes, now_ms);
            self.compressor.request_pass();
        }
    }

    /// Finds a key, unless its slot is on another shard.
    fn find_own(&self, db: usize, hash: KeyHash) -> Option<EntryPlace> {
        self.tables.get(db).filter(|_| self.slots.contains(hash.slot))?.find_hash(&self.hasher, hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pins_end_by_their_size_and_their_age() {
        let key = |hash: u64| KeyHash { slot: 0, hash };
        let pinned = |pins: &Pins| Vec::from_iter((0..5).filter(|hash| pins.contains(|| key(*hash))));
        let mut pins = Pins::default();
        (0..5).for_each(|hash| pins.add(key(hash), 100, 200, 0));
        assert_eq!(pinned(&pins), [2, 3, 4]);
        pins.expire(GENERATION_MS);
        assert_eq!(pinned(&pins), [4]);
        pins.expire(2 * GENERATION_MS);
        assert!(pinned(&pins).is_empty());
    }
}
