//! The memory by prefix and by type, and the largest keys.

use super::{Collector, Counts, Tally};
use crate::keyspace::Kind;
use crate::keyspace::entry::Entry;

pub const MAX_LARGE_KEYS: usize = 16;
/// The length at which the name of a large key is truncated.
pub const MAX_LARGE_KEY_BYTES: usize = 512;
/// A key with more than this share of a partial pass is taken to have no equals in the rest.
const OUTLIER_SHARE: f64 = 0.01;

#[derive(Clone, Debug)]
pub(crate) struct LargeKey {
    pub name: Vec<u8>,
    pub db: usize,
    pub kind: Kind,
    pub counts: Counts,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Census {
    pub prefixes: Tally,
    pub kinds: [Counts; Kind::ALL.len()],
    /// The largest first.
    pub largest: Vec<LargeKey>,
}

impl Collector for Census {
    fn add(&mut self, db: usize, entry: &Entry) {
        let (key, kind) = (entry.key(), entry.kind());
        let cold_bytes = entry.stub().map_or(0, |stub| stub.len()) as f64;
        let bytes = entry.usage_bytes() as f64 + cold_bytes;
        let keys_without_ttl = (!entry.has_expiry()).into();
        let counts = Counts { keys: 1.0, bytes, cold_bytes, keys_without_ttl, ..Counts::default() };
        self.prefixes.add(key, counts);
        self.kinds[kind as usize].add(counts);
        if self.largest.get(MAX_LARGE_KEYS - 1).is_none_or(|least| bytes > least.counts.bytes) {
            self.largest.truncate(MAX_LARGE_KEYS - 1);
            let name = key[..key.len().min(MAX_LARGE_KEY_BYTES)].to_vec();
            let at = self.largest.partition_point(|larger| larger.counts.bytes >= bytes);
            self.largest.insert(at, LargeKey { name, db, kind, counts });
        }
    }
}

impl Census {
    /// Turns a partial pass into an estimate for a node with `keys`. Returns the share of them that it has seen.
    pub(crate) fn extrapolate(&mut self, keys: usize) -> f64 {
        let seen = self.prefixes.total;
        if seen.keys == 0.0 {
            return 0.0;
        }
        let share = (seen.keys / keys as f64).min(1.0);
        for outlier in self.largest.iter().filter(|key| key.counts.bytes > seen.bytes * OUTLIER_SHARE) {
            let excess = Counts { keys: 0.0, keys_without_ttl: 0.0, ..outlier.counts }.times(share - 1.0);
            self.prefixes.add(&outlier.name, excess);
            self.kinds[outlier.kind as usize].add(excess);
        }
        self.prefixes.scale(1.0 / share);
        self.kinds = self.kinds.map(|counts| counts.times(1.0 / share));
        share
    }
}
