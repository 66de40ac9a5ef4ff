//! Passes reads and writes of sampled keys to the miss ratio estimate. A borrowed key is recorded by the shard that
//! runs the command.

use super::KeyView;
use crate::keyspace::hash::KeyHash;
use crate::keyspace::miss_ratio::Found;
use crate::keyspace::table::EntryPlace;

impl KeyView<'_> {
    /// Records a lookup that counts as a hit or a miss.
    #[inline]
    pub(super) fn sample_read(&mut self, hash: KeyHash, place: Option<EntryPlace>) {
        if self.space.recorder.samples(hash) {
            self.record_sampled_read(hash, place);
        }
    }

    /// Records the state of the most recently accessed key after a write or a deletion.
    #[inline]
    pub(super) fn sample_write(&mut self, hash: KeyHash, key: &[u8]) {
        if self.space.recorder.samples(hash) {
            self.record_sampled_write(hash, key);
        }
    }

    #[cold]
    #[inline(never)]
    fn record_sampled_read(&mut self, hash: KeyHash, place: Option<EntryPlace>) {
        let (now, table) = (self.now, &*self.table());
        let found = Found::of(place.map(|place| table.entry(place)), now);
        self.space.record_read(self.db, hash, found, self.now.steady_ms);
    }

    #[cold]
    #[inline(never)]
    fn record_sampled_write(&mut self, hash: KeyHash, key: &[u8]) {
        let (now, table) = (self.now, &*self.table());
        let found = Found::of(table.find(hash, key).map(|place| table.entry(place)), now);
        self.space.record_write(self.db, hash, found, self.now.steady_ms);
    }
}
