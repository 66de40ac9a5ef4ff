//! Expires what streams remember about their idempotent producers, as part of the active expiry cycle.
//!
//! As in Redis, this is no modification of the key: it raises no event and is not propagated, and a replica does it by
//! its own clock. The streams are found through the index in `field_expiry.rs`.

use super::Keyspace;
use super::hash::KeyHash;
use crate::types::Collection;
use crate::types::stream::Stream;

impl Keyspace {
    /// Removes expired records of idempotent producers for about `budget` steps. Locked keys are left for a later call.
    /// Returns whether it made progress and used up the budget.
    pub fn expire_producers(&mut self, now_ms: u64, budget: usize, is_unlocked: impl Fn(KeyHash) -> bool) -> bool {
        let (mut steps, mut has_progressed, mut visited) = (0, false, Vec::new());
        for db in 0..self.used_databases {
            while steps < budget
                && let Some(hash) = self.tables[db].field_expiries.pop_stream(now_ms)
            {
                steps += 1;
                // The slot may have moved to another shard.
                if !self.slots.contains(hash.slot) {
                    continue;
                }
                let Some(place) = self.tables[db].find_hash(&self.hasher, hash) else { continue };
                // An entry lent to another shard cannot change until it is returned.
                if is_unlocked(hash) && !self.tables[db].entry(place).is_lent() {
                    self.before_change(db, place);
                    if let Some(stream) = self.tables[db].entry_mut(place).object_mut().and_then(Stream::of_mut) {
                        steps += stream.idempotency_mut().expire(now_ms, budget + 1 - steps);
                        has_progressed = true;
                    }
                }
                visited.push((db, hash, self.tables[db].entry(place).field_expiry()));
            }
        }
        for (db, hash, deadline) in visited {
            self.tables[db].field_expiries.note(hash, None, deadline);
        }
        has_progressed && steps >= budget
    }
}
