//! Limits the output of one tick under `maxmemory`. Only a flush shows which clients read, so without the limit, many
//! clients that arrive together would each get a full turn first.

use crate::shard::limits::{MIN_OUTPUT_PER_TICK_BYTES, OUTPUT_PER_TICK_DIVISOR, TICK_HOLD_MS};

#[derive(Default)]
pub(in crate::shard) struct TickLimit {
    /// The output that clients have produced or ordered in this tick.
    bytes: usize,
    max_bytes: usize,
    /// When a tick last began with room for output.
    opened_ms: u64,
}

impl TickLimit {
    pub(super) fn configure(&mut self, maxmemory: usize) {
        self.max_bytes = match maxmemory {
            0 => usize::MAX,
            bytes => (bytes / OUTPUT_PER_TICK_DIVISOR).max(MIN_OUTPUT_PER_TICK_BYTES),
        };
    }

    #[inline]
    pub(in crate::shard) fn note_output(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Returns whether further turns must wait for the next tick.
    #[inline]
    pub(in crate::shard) fn is_reached(&self) -> bool {
        self.bytes > self.max_bytes
    }

    /// Returns whether the sequenced commands in flight, with replies of `expected_bytes`, leave no room for a turn.
    #[inline]
    pub(in crate::shard) fn waits_for_bundles(&self, now_ms: u64, expected_bytes: usize) -> bool {
        expected_bytes > self.max_bytes && now_ms.abs_diff(self.opened_ms) < TICK_HOLD_MS
    }

    /// Begins a tick, in which the expected replies of the sequenced commands in flight count as output.
    #[inline]
    pub(in crate::shard) fn begin_tick(&mut self, now_ms: u64, expected_bytes: usize) {
        if self.waits_for_bundles(now_ms, expected_bytes) {
            self.bytes = expected_bytes;
        } else {
            (self.bytes, self.opened_ms) = (expected_bytes.min(self.max_bytes / 2), now_ms);
        }
    }
}
