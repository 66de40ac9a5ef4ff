//! What a shard keeps between calls of MEMORY PREFIXES: its sampled reads and evictions, and the node's passes.

use super::{Census, Counts, Tally};
use crate::keyspace::Keyspace;

/// How long a shard keeps counting after the last call.
const WATCH_MS: u64 = 120_000;
/// Counts that cover this time are halved, so that the rates follow the load.
const WINDOW_MS: u64 = 30_000;
/// The gap between samples grows by one after this number of them, until the next housekeeping. A light load is counted
/// exactly, and the cost grows with the square root of a heavy one.
const SAMPLES_PER_GAP: u32 = 63;

/// The progress of MEMORY PREFIXES STEP.
#[derive(Clone, Debug, Default)]
pub(crate) struct Passes {
    pub running: Census,
    pub position: u64,
    pub complete: Option<Census>,
    /// The node's number of keys when the running pass began.
    pub keys: usize,
    /// When the next step is allowed.
    pub due_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Watch {
    traffic: Tally,
    since_ms: u64,
    until_ms: u64,
    samples: u32,
    events_since_sample: u32,
    /// Used only on the first shard.
    pub passes: Passes,
}

impl Watch {
    #[cold]
    #[inline(never)]
    pub(in crate::keyspace) fn count_read(&mut self, key: &[u8], is_hit: bool) {
        self.count(key, Counts { hits: is_hit.into(), misses: (!is_hit).into(), ..Counts::default() });
    }

    #[cold]
    #[inline(never)]
    pub(in crate::keyspace) fn count_eviction(&mut self, key: &[u8]) {
        self.count(key, Counts { evictions: 1.0, ..Counts::default() });
    }

    #[inline]
    fn count(&mut self, key: &[u8], event: Counts) {
        self.events_since_sample += 1;
        if self.events_since_sample > self.samples / SAMPLES_PER_GAP {
            self.samples += 1;
            self.traffic.add(key, event.times(std::mem::take(&mut self.events_since_sample).into()));
        }
    }

    /// Adds the reads and evictions per second to `tally`.
    pub(crate) fn add_rates_to(&self, tally: &mut Tally, now_ms: u64) {
        tally.merge(&self.traffic, 1000.0 / now_ms.saturating_sub(self.since_ms).max(1) as f64);
    }
}

impl Keyspace {
    /// Begins or prolongs the counting by prefix.
    pub(crate) fn watch_usage(&mut self, now_ms: u64) -> &mut Watch {
        self.maintain_usage(now_ms);
        let watch = self.usage.get_or_insert_with(|| Box::new(Watch { since_ms: now_ms, ..Watch::default() }));
        watch.until_ms = now_ms + WATCH_MS;
        watch
    }

    pub(crate) fn maintain_usage(&mut self, now_ms: u64) {
        self.usage.take_if(|watch| now_ms >= watch.until_ms);
        let Some(watch) = &mut self.usage else { return };
        watch.samples = 0;
        if now_ms >= watch.since_ms + WINDOW_MS {
            watch.traffic.scale(0.5);
            watch.since_ms = watch.since_ms.midpoint(now_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_survive_the_halving_and_counting_ends_without_calls() {
        let (mut space, mut tally) = (Keyspace::new(0..1, 1, 7), Tally::default());
        (0..60).for_each(|_| space.watch_usage(0).count_read(b"a:1", true));
        space.watch_usage(WINDOW_MS).add_rates_to(&mut tally, WINDOW_MS);
        assert_eq!(tally.total.hits.round(), 2.0);
        space.maintain_usage(WINDOW_MS + WATCH_MS);
        assert!(space.usage.is_none());
    }
}
