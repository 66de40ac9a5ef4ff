//! A snapshot's cold values. Their keys and stubs wait here, and are fetched and written in *windows*.

use std::collections::VecDeque;

use super::{Snapshot, slots};
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::Transit;
use crate::keyspace::entry::Entry;
use crate::keyspace::{Keyspace, ValueRef};
use crate::tier::{Stub, Values};

/// The values of a window. The walk pauses while this much waits to be fetched.
const COLD_WINDOW_BYTES: usize = 1 << 20;
/// The windows that are being fetched or written.
const MAX_WINDOWS: usize = 3;

#[derive(Debug)]
struct ColdKey {
    db: u32,
    /// The key, without a value.
    entry: Entry,
    stub: Stub,
    /// What the key counts in the snapshot's queue.
    transit: Transit,
}

#[derive(Debug)]
pub(crate) struct ColdWindow {
    /// Identifies the snapshot.
    epoch: u64,
    keys: Vec<ColdKey>,
}

#[derive(Debug, Default)]
pub(super) struct ColdKeys {
    waiting: VecDeque<ColdKey>,
    waiting_bytes: usize,
    fetching: usize,
    fetched: VecDeque<(ColdWindow, Values)>,
    /// Whether the walk cannot continue until a window is taken or returned.
    blocks_walk: bool,
    /// Whether a value was unreadable. The walk then continues, so that it finds all such values, but never completes.
    has_loss: bool,
}

impl ColdKeys {
    pub(super) fn is_full(&self) -> bool {
        self.waiting_bytes >= threshold!(COLD_WINDOW_BYTES)
    }

    pub(super) fn is_pending(&self) -> bool {
        self.has_loss || self.has_values()
    }

    fn has_values(&self) -> bool {
        !self.waiting.is_empty() || self.fetching > 0 || !self.fetched.is_empty()
    }

    pub(super) fn join(&mut self, branch: ColdKeys) {
        self.waiting.extend(branch.waiting);
        self.waiting_bytes += branch.waiting_bytes;
    }
}

impl Snapshot {
    #[cold]
    pub(super) fn defer_cold_value(&mut self, db: u32, entry: &Entry, stub: &Stub) {
        rare_path!("a snapshot fetches a cold value");
        // The lists of keys and stubs may be half empty.
        let bytes = entry.heap_bytes() + 2 * size_of::<ColdKey>();
        let key = ColdKey { db, entry: entry.duplicate_key(), stub: stub.clone(), transit: Transit::of(bytes) };
        self.queued_bytes += key.transit.bytes();
        self.cold.waiting_bytes += stub.max_plain_len();
        self.cold.waiting.push_back(key);
    }

    /// Writes one fetched value, and returns its length. Without one, the walk must wait.
    pub(super) fn write_cold_value(&mut self) -> Option<usize> {
        self.cold.blocks_walk = self.cold.fetched.is_empty();
        let (mut window, values) = self.cold.fetched.pop_front()?;
        let key = window.keys.pop()?;
        self.queued_bytes -= key.transit.bytes();
        match values.get(window.keys.len()) {
            Ok(bytes) => key.stub.with_value(bytes, |value| self.write_fetched(key.db, &key.entry, value)),
            Err(_) => self.cold.has_loss = true,
        }
        if !window.keys.is_empty() {
            self.cold.fetched.push_front((window, values));
        }
        Some(key.stub.max_plain_len())
    }

    fn write_fetched(&mut self, db: u32, entry: &Entry, value: ValueRef<'_>) {
        if let Some(digester) = &mut self.digester {
            digester.add_key(db, entry.key(), value, entry.expire_at_ms());
        } else {
            let chunk = self.take_open_chunk(db);
            let slot = slots::cluster_slot_of(entry.key());
            let chunk = self.append_record(chunk, &(slot..=slot), entry, value);
            self.store_open_chunk(chunk);
        }
    }
}

impl Keyspace {
    pub(crate) fn snapshot_awaits_tier(&self) -> bool {
        self.snapshot.as_ref().is_some_and(|snapshot| snapshot.cold.blocks_walk)
    }

    /// Returns whether the snapshot holds stubs, whose extents cannot be reused yet. A digest does not count, because
    /// it never holds writers back.
    pub(crate) fn snapshot_pins_extents(&self) -> bool {
        self.snapshot.as_ref().is_some_and(|snapshot| snapshot.digester.is_none() && snapshot.cold.has_values())
    }

    /// Returns whether the snapshot has read all cold values, and must fail because some were unreadable.
    pub(crate) fn has_snapshot_lost_values(&self) -> bool {
        self.snapshot.as_ref().is_some_and(|snapshot| {
            snapshot.cold.has_loss && !snapshot.cold.has_values() && snapshot.has_walked(self.tables.len())
        })
    }

    /// Takes the next window to fetch for [`Keyspace::return_cold_window`].
    pub(crate) fn take_cold_window(&mut self) -> Option<(ColdWindow, Vec<Stub>)> {
        let cold = &mut self.snapshot.as_mut()?.cold;
        let is_due = cold.is_full() || cold.blocks_walk && !cold.waiting.is_empty();
        if !is_due || cold.fetching + cold.fetched.len() >= MAX_WINDOWS {
            return None;
        }
        let (mut keys, mut stubs) = (Vec::new(), Vec::new());
        let rest_bytes = cold.waiting_bytes.saturating_sub(threshold!(COLD_WINDOW_BYTES));
        while cold.waiting_bytes > rest_bytes
            && let Some(key) = cold.waiting.pop_front()
        {
            cold.waiting_bytes -= key.stub.max_plain_len();
            stubs.push(key.stub.clone());
            keys.push(key);
        }
        (cold.fetching, cold.blocks_walk) = (cold.fetching + 1, false);
        Some((ColdWindow { epoch: self.epoch, keys }, stubs))
    }

    /// Gives a window its values, unless its snapshot has ended.
    pub(crate) fn return_cold_window(&mut self, window: ColdWindow, values: Values) {
        rare_path!("cold values arrive for an earlier snapshot" if self.snapshot.is_some() && window.epoch != self.epoch);
        let Some(snapshot) = self.snapshot.as_mut().filter(|_| window.epoch == self.epoch) else { return };
        let cold = &mut snapshot.cold;
        (cold.fetching, cold.blocks_walk) = (cold.fetching - 1, false);
        cold.fetched.push_back((window, values));
    }
}
