//! Chooses the extents to reclaim. A *round* marks the emptiest ones as draining, and every shard then moves its records
//! out of them.
//!
//! Invariants
//! - A round marks no more records than the free extents can take, or they could run out before any extent is empty.
//! - An extent that a reply or a snapshot keeps in use stays marked, and does not count towards later rounds.

use std::sync::Mutex;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};

use super::extents::{Extent, Extents};

/// A fuller extent is not reclaimed. At this share, freeing a byte already writes nine.
pub const MAX_DRAINED_PERCENT: usize = 90;
/// The pause after a search that found no extent, and the extents that extend it by a millisecond.
const REST_MS: u64 = 20;
const EXTENTS_PER_REST_MS: usize = 1000;
/// The interval of rounds for only those records that earlier rounds could not move.
const REPEAT_MS: u64 = 1000;

#[derive(Default)]
pub(crate) struct Rounds {
    number: AtomicU64,
    /// Whether the last search found no extent.
    is_futile: AtomicBool,
    rest_until_ms: AtomicU64,
    /// When the last round began. No shard waits for this lock.
    began_ms: Mutex<u64>,
}

impl Rounds {
    pub(crate) fn current(&self) -> u64 {
        self.number.load(SeqCst)
    }

    pub(super) fn is_futile(&self) -> bool {
        self.is_futile.load(Relaxed)
    }

    /// Begins a round if one is needed, and all shards have finished the last. Returns whether it did.
    pub(crate) fn try_begin(&self, extents: &Extents, now_ms: u64, is_finished: impl FnOnce(u64) -> bool) -> bool {
        let last = self.current();
        if !extents.is_scarce() || now_ms < self.rest_until_ms.load(Relaxed) || !is_finished(last) {
            return false;
        }
        let Some(mut began_ms) = self.began_ms.try_lock().ok().filter(|_| self.current() == last) else { return false };
        let has_marked = mark_emptiest(extents);
        self.is_futile.store(!has_marked, Relaxed);
        if !has_marked {
            self.rest_until_ms.store(now_ms + REST_MS + (extents.all().len() / EXTENTS_PER_REST_MS) as u64, Relaxed);
            let is_left = |extent: &Extent| extent.weight() > 0 && extent.is_draining.load(Relaxed);
            if now_ms < *began_ms + REPEAT_MS || !extents.all().iter().any(is_left) {
                return false;
            }
        }
        *began_ms = now_ms;
        self.number.store(last + 1, SeqCst);
        true
    }
}

/// Marks the extents of a round, and returns whether there are any.
fn mark_emptiest(extents: &Extents) -> bool {
    let percent_of = |weight: usize| weight * 100 / extents.extent_bytes();
    let candidates = || {
        let unmarked = extents.all().iter().filter(|extent| !extent.is_draining.load(Relaxed));
        let weighed = unmarked.map(|extent| (extent, extent.weight()));
        weighed.filter(|(_, weight)| *weight > 0 && percent_of(*weight) < MAX_DRAINED_PERCENT)
    };
    // The bytes to mark, by the fullness of their extents.
    let mut quotas = [0; MAX_DRAINED_PERCENT];
    candidates().for_each(|(_, weight)| quotas[percent_of(weight)] += weight);
    let mut left_bytes = extents.round_bytes() * MAX_DRAINED_PERCENT / 100;
    for quota in &mut quotas {
        *quota = left_bytes.min(*quota);
        left_bytes -= *quota;
    }
    let mut has_marked = false;
    for (extent, weight) in candidates() {
        let quota = &mut quotas[percent_of(weight)];
        if weight <= *quota {
            *quota -= weight;
            extent.is_draining.store(true, Relaxed);
            has_marked = true;
        }
    }
    has_marked
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a file of 256 extents without room, which are in use to these percentages.
    fn filled(percent_of: impl Fn(u32) -> usize) -> Extents {
        let extents = Extents::new(16 << 20);
        while extents.has_room() {
            let number = extents.take().unwrap();
            extents.retain(number, (extents.extent_bytes() * percent_of(number)).div_ceil(100));
            extents.on_filled();
            extents.on_written(number);
        }
        extents
    }

    fn draining(extents: &Extents) -> Vec<u32> {
        (0..256).filter(|number| extents.get(*number).is_draining.load(Relaxed)).collect()
    }

    #[test]
    fn a_round_takes_the_emptiest_extents_that_fit_and_the_next_skips_pinned_ones() {
        let extents = filled(|number| if number % 100 == 9 { 60 } else { 85 });
        let rounds = Rounds::default();
        assert!(rounds.try_begin(&extents, 0, |_| true));
        assert_eq!(draining(&extents), [0, 1, 9, 109, 209]);
        assert!(!rounds.try_begin(&extents, 0, |round| round < 1));
        assert!(rounds.try_begin(&extents, 0, |_| true));
        assert_eq!(draining(&extents), [0, 1, 2, 3, 4, 5, 9, 109, 209]);
    }

    #[test]
    fn a_dense_file_is_left_alone_until_values_are_deleted() {
        let extents = filled(|_| 95);
        let rounds = Rounds::default();
        assert!(!rounds.try_begin(&extents, REPEAT_MS, |_| true) && rounds.is_futile());
        extents.release(7, extents.extent_bytes() / 10);
        assert!(rounds.try_begin(&extents, 2 * REPEAT_MS, |_| true) && !rounds.is_futile());
        // Its other records have not moved, so the shards look again after a while.
        assert!(!rounds.try_begin(&extents, 2 * REPEAT_MS, |_| true));
        assert!(rounds.try_begin(&extents, 3 * REPEAT_MS, |_| true));
        assert_eq!(draining(&extents), [7]);
    }
}
