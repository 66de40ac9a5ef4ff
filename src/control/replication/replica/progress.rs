//! Measures the progress of a snapshot from the primary. A diskless snapshot has no announced length, so its size is
//! estimated from the share of its keys that have arrived.

use std::time::Instant;

use super::load::Loader;
use crate::snapshot::progress::Transfer;

#[derive(Default)]
pub(super) struct Progress {
    began: Option<Instant>,
    received_bytes: u64,
    /// Counts the keys of a snapshot that no other loader reads on its way to the file.
    counter: Option<Box<Loader>>,
}

impl Progress {
    /// Starts counting keys. `early` has all bytes received so far.
    pub(super) fn count_keys(&mut self, early: &[u8]) {
        let mut counter = Box::new(Loader::for_counting());
        self.counter = counter.count(early).is_ok().then_some(counter);
    }

    pub(super) fn on_received(&mut self, bytes: &[u8]) {
        self.began.get_or_insert_with(Instant::now);
        self.received_bytes += bytes.len() as u64;
        // The load reports any damage.
        self.counter.take_if(|counter| counter.count(bytes).is_err());
    }

    pub(super) fn received_bytes(&self) -> u64 {
        self.received_bytes
    }

    /// Returns the progress, given the exact size if it is known, and the loader that reads the bytes as they arrive.
    pub(super) fn transfer(&self, size: Option<u64>, reader: &Loader) -> Transfer {
        let total_bytes = match size.unwrap_or_else(|| self.counter.as_deref().unwrap_or(reader).expected_bytes()) {
            0 => 0,
            bytes => bytes.max(self.received_bytes),
        };
        let elapsed_ms = self.began.map_or(0, |began| began.elapsed().as_millis() as u64);
        Transfer { done_bytes: self.received_bytes, total_bytes, elapsed_ms }
    }
}
