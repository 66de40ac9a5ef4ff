//! Estimates the size of the replies that a shard's bundles will return. They are written on other shards, before any
//! of them shows whether its client reads, so the shard limits them in advance (`shard/clients/tick_limit.rs`).

use crate::shard::limits::SEQUENCED_VALUE_BYTES;

pub(super) struct Forecast {
    /// The number of keys that the bundles in flight read.
    keys: usize,
    /// The recent reply size per key. It rises at once, and falls slowly.
    bytes_per_key: usize,
}

impl Default for Forecast {
    fn default() -> Forecast {
        Forecast { keys: 0, bytes_per_key: Forecast::FIRST_BYTES_PER_KEY }
    }
}

impl Forecast {
    const FIRST_BYTES_PER_KEY: usize = 1024;

    #[inline]
    pub(super) fn bytes_for(&self, keys: usize) -> usize {
        keys * self.bytes_per_key
    }

    #[inline]
    pub(super) fn bytes_in_flight(&self) -> usize {
        self.bytes_for(self.keys)
    }

    pub(super) fn on_placed(&mut self, keys: usize) {
        self.keys += keys;
    }

    pub(super) fn on_finished(&mut self, keys: usize, reply_bytes: usize) {
        self.keys -= keys;
        if let Some(measured) = reply_bytes.checked_div(keys) {
            let bytes = measured.max(self.bytes_per_key - self.bytes_per_key / 8);
            self.bytes_per_key = bytes.clamp(*SEQUENCED_VALUE_BYTES.start(), *SEQUENCED_VALUE_BYTES.end());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_rises_at_once_and_falls_slowly() {
        let mut forecast = Forecast::default();
        forecast.on_placed(30);
        forecast.on_finished(10, 80_000);
        assert_eq!(forecast.bytes_in_flight(), 20 * 8000);
        forecast.on_finished(10, 0);
        forecast.on_finished(0, 1 << 20);
        assert_eq!(forecast.bytes_in_flight(), 10 * 7000);
    }
}
