//! Spills values by the CLOCK algorithm: a hand circles over all keys, and takes those not read since its last *lap*.
//!
//! Neighbours in a table thus become neighbours in the file, so a snapshot reads long runs of records. Loaded values
//! take this way too. Packing them on arrival would be a quarter cheaper, but their order is that of another table.

use super::fetching::Pins;
use super::{Hand, MAX_VISITS_PER_STEP, Tiering};
use crate::base::swarm::rare_path;
use crate::keyspace::entry::Entry;
use crate::keyspace::{Incoming, Keyspace, undo_log};
use crate::tier::{self, Tier};
use crate::types::lazy_free;

/// The bytes that one step spills.
const MAX_BYTES_PER_STEP: usize = 256 << 10;
/// A lap is *poor* if it finds fewer spillable bytes per key. Eviction then makes room instead.
const MIN_BYTES_PER_VISIT: usize = 8;
/// The pause after a poor lap, which keeps futile searches near 2 % of the time.
const MIN_REST_MS: u64 = 100;
const VISITS_PER_REST_MS: usize = 1000;

#[derive(Debug, Default)]
struct Lap {
    hand: Hand,
    visits: usize,
    spilled_bytes: usize,
    spared_bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Spiller {
    lap: Lap,
    /// Whether the last lap spared nearly all values, so that this one spares none.
    takes_all: bool,
    /// The spillable bytes that were stored since the last lap began.
    stored_bytes: usize,
    /// After a poor lap: the stored bytes that promise a better one, and the time of the next lap without them.
    awaited_bytes: usize,
    rest_until_ms: u64,
}

impl Spiller {
    pub(crate) fn note_stored(&mut self, bytes: usize) {
        self.stored_bytes += bytes;
    }

    pub(in crate::keyspace) fn note_value(&mut self, len: usize) {
        self.note_stored(if tier::accepts_length(len) { len } else { 0 });
    }

    /// Returns whether there are probably values to spill.
    pub(crate) fn has_candidates(&self) -> bool {
        self.stored_bytes >= self.awaited_bytes
    }

    /// Forgets a poor lap.
    pub(crate) fn expect_candidates(&mut self) {
        self.awaited_bytes = 0;
    }

    pub(crate) fn has_work(&self, now_ms: u64) -> bool {
        self.has_candidates() || now_ms >= self.rest_until_ms
    }

    fn end_lap(&mut self, now_ms: u64) {
        let Lap { visits, spilled_bytes, spared_bytes, .. } = std::mem::take(&mut self.lap);
        let enough_bytes = visits * MIN_BYTES_PER_VISIT;
        let is_poor = spilled_bytes + spared_bytes < enough_bytes;
        self.takes_all = !is_poor && spilled_bytes < enough_bytes;
        self.awaited_bytes = if is_poor { enough_bytes } else { 0 };
        self.rest_until_ms = now_ms + MIN_REST_MS + (visits / VISITS_PER_REST_MS) as u64;
    }
}

impl Keyspace {
    /// Runs one step of spilling, over this keyspace and a dataset that is being loaded. Returns the bytes freed.
    pub(crate) fn spill_some(&mut self, tier: &Tier, incoming: Option<&mut Incoming>, now_ms: u64) -> usize {
        let Tiering { spiller, packer, pins, takes_collections, .. } = &mut self.tiering;
        pins.expire(now_ms);
        if spiller.lap.visits == 0 {
            if spiller.has_candidates() {
                spiller.expect_candidates();
            }
            spiller.stored_bytes = 0;
        }
        let loading = incoming.map(Incoming::tables_mut).unwrap_or_default();
        let max_visits = spiller.lap.visits + MAX_VISITS_PER_STEP;
        // The step's work goes by plain lengths. A string that was compressed already frees less.
        let mut plain_bytes = 0;
        let mut freed_bytes = 0;
        'step: while spiller.lap.visits < max_visits {
            let lap = &mut spiller.lap;
            let Some((segment, next)) = lap.hand.segment(self.tables.iter_mut().chain(&mut *loading)) else {
                let took_all = spiller.takes_all;
                spiller.end_lap(now_ms);
                // Only pinned values are left, and writers wait for their memory.
                if took_all && spiller.takes_all && tier.is_above_limit() {
                    *pins = Pins::default();
                }
                break;
            };
            segment.iter().for_each(Entry::prefetch_header);
            let mut spared_bytes = 0;
            for entry in segment.iter_mut().filter(|entry| !entry.is_lent()) {
                let Some(len) = entry.spillable_len(*takes_collections) else { continue };
                if undo_log::needs_in_memory(|| self.hasher.hash(entry.key())) {
                    continue;
                } else if entry.was_read() && !spiller.takes_all || pins.contains(|| self.hasher.hash(entry.key())) {
                    spared_bytes += len;
                } else if plain_bytes < MAX_BYTES_PER_STEP
                    && tier.extents.has_room()
                    && let Some(freed) = entry.spill(packer, &mut self.compressor)
                {
                    rare_path!("a value is spilled");
                    plain_bytes += len;
                    freed_bytes += freed;
                    lap.spilled_bytes += len;
                } else {
                    // The next step starts the segment again, because its entries may have moved.
                    break 'step;
                }
            }
            segment.iter_mut().filter(|entry| !entry.is_lent()).for_each(Entry::forget_reads);
            lap.spared_bytes += spared_bytes;
            (lap.hand, lap.visits) = (next, lap.visits + segment.len() + 1);
        }
        // A block or script may spill many tables before the background task frees any.
        lazy_free::keep_pace_with(plain_bytes);
        freed_bytes
    }

    /// Spills the value of a key that this shard has borrowed for writing. A value that is edited again is probably in
    /// steady use, so it then stays unless memory `is_critical`.
    pub(crate) fn spill_borrowed(&mut self, borrowed: &mut Keyspace, db: usize, key: &[u8], is_critical: bool) {
        let hash = self.hasher.hash(key);
        let Some(table) = borrowed.tables.get_mut(db) else { return };
        let Some(place) = table.find(hash, key) else { return };
        let entry = table.entry_mut(place);
        if !entry.is_lent()
            && !undo_log::needs_in_memory(|| hash)
            && let Some(len) = entry.spillable_len(self.tiering.takes_collections)
            && (borrowed.tiering.spilled.insert(hash.hash) || is_critical)
            && entry.spill(&mut self.tiering.packer, &mut self.compressor).is_some()
        {
            rare_path!("a borrowed value is spilled");
            lazy_free::keep_pace_with(len);
        }
    }

    /// Forgets what the borrowed keys have loaded and spilled, once all have returned.
    #[inline]
    pub(crate) fn forget_returned_keys(&mut self) {
        if self.tiering.warmed_bytes > 0 && !self.has_borrowed_keys() {
            (self.tiering.warmed_bytes, self.tiering.spilled) = Default::default();
        }
    }
}
