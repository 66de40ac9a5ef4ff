//! The tier's counters, and its fields of INFO.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::{Stub, Tier, opened};
use crate::base::clock;

/// About the memory of a cold key beside its name.
const STUB_BYTES: u64 = 40;

#[derive(Default)]
#[repr(align(128))]
pub(super) struct Stats {
    values: AtomicU64,
    value_bytes: AtomicU64,
    pub plain_bytes: AtomicU64,
    key_bytes: AtomicU64,
    hits: AtomicU64,
    spilled_bytes: AtomicU64,
    reads: AtomicU64,
    read_bytes: AtomicU64,
    read_us: AtomicU64,
    last_read_us: AtomicU64,
    read_errors: AtomicU64,
    pub blocking_reads: AtomicU64,
    pub unreadable: AtomicU64,
    pub written_bytes: AtomicU64,
    pub write_errors: AtomicU64,
}

impl Stats {
    pub(super) fn count_read(&self, bytes: usize, began_us: u64, is_sound: bool) {
        self.reads.fetch_add(1, Relaxed);
        self.read_bytes.fetch_add(bytes as u64, Relaxed);
        let duration_us = clock::steady_us().saturating_sub(began_us);
        self.read_us.fetch_add(duration_us, Relaxed);
        self.last_read_us.store(duration_us, Relaxed);
        self.read_errors.fetch_add((!is_sound).into(), Relaxed);
    }
}

impl Stub {
    /// Records that an entry takes this stub (1) or gives it up (-1).
    pub(crate) fn count_entry(&self, sign: i64, key: &[u8], plain_len: usize) {
        opened().stats.plain_bytes.fetch_add((sign * plain_len as i64) as u64, Relaxed);
        opened().stats.key_bytes.fetch_add((sign * key.len() as i64) as u64, Relaxed);
        opened().stats.values.fetch_add(sign as u64, Relaxed);
        opened().stats.value_bytes.fetch_add((sign * self.len() as i64) as u64, Relaxed);
    }

    pub(crate) fn count_spill(&self) {
        opened().stats.spilled_bytes.fetch_add(self.len() as u64, Relaxed);
    }

    pub(crate) fn count_hit(&self) {
        opened().stats.hits.fetch_add(1, Relaxed);
    }
}

impl Tier {
    /// Returns about the memory that the cold keys take.
    pub(crate) fn stub_bytes(&self) -> usize {
        (self.stats.values.load(Relaxed) * STUB_BYTES + self.stats.key_bytes.load(Relaxed)) as usize
    }

    pub(crate) fn value_bytes(&self) -> usize {
        self.stats.value_bytes.load(Relaxed) as usize
    }

    /// Returns about the time that a read would take now.
    pub(crate) fn read_time_us(&self, now_ms: u64) -> u64 {
        self.stats.last_read_us.load(Relaxed).max(self.queue.waited_ms(now_ms).unwrap_or(0) * 1000)
    }

    /// Returns how often a value has been unreadable.
    pub(crate) fn unreadable_count(&self) -> u64 {
        self.stats.unreadable.load(Relaxed)
    }

    pub(crate) fn write_info(&self, text: &mut String) {
        let stats = &self.stats;
        let states = [
            ("size_bytes", self.extents.size_bytes()),
            ("used_bytes", self.extents.used_bytes()),
            ("full", self.is_full().into()),
            ("failing", self.queue.is_failing(clock::steady_ms()).into()),
            ("pending_writes", self.queue.pending_writes() as u64),
        ];
        let counters = [
            ("values", &stats.values),
            ("values_bytes", &stats.value_bytes),
            ("hits", &stats.hits),
            ("reads", &stats.reads),
            ("read_bytes", &stats.read_bytes),
            ("read_usec", &stats.read_us),
            ("blocking_reads", &stats.blocking_reads),
            ("read_errors", &stats.read_errors),
            ("unreadable", &stats.unreadable),
            ("spilled_bytes", &stats.spilled_bytes),
            ("written_bytes", &stats.written_bytes),
            ("write_errors", &stats.write_errors),
        ];
        let all = states.into_iter().chain(counters.map(|(name, counter)| (name, counter.load(Relaxed))));
        text.extend(all.map(|(name, value)| format!("tier_{name}:{value}\r\n")));
    }
}
