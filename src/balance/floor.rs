//! The *floor*: the fewest shards that a node keeps active for the size of its data.
//!
//! Moving a large data set takes seconds, so its shards must be active before the load arrives.

/// A node keeps one shard for each of these amounts. Either moves in about 100 ms.
const BYTES_PER_SHARD: f64 = (1 << 30) as f64;
const KEYS_PER_SHARD: f64 = 4e6;
/// The floor falls only when the data is below this fraction of the size that raised it. Data that hovers around a
/// threshold therefore moves no slots.
const RELEASE_FRACTION: f64 = 0.8;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NodeSize {
    pub keys: usize,
    pub bytes: usize,
    /// The number of CPUs that the process may use, whether or not they are idle.
    pub cpus: usize,
}

#[derive(Default)]
pub(super) struct Floor {
    shards: usize,
}

impl Floor {
    /// Returns the floor for this size: at most half of the CPUs, and at least 1.
    pub(super) fn update(&mut self, size: NodeSize) -> usize {
        let wanted = (size.bytes as f64 / BYTES_PER_SHARD).max(size.keys as f64 / KEYS_PER_SHARD);
        self.shards = self.shards.clamp(wanted as usize, (wanted / RELEASE_FRACTION) as usize).min(size.cpus / 2);
        self.shards.max(1)
    }
}
