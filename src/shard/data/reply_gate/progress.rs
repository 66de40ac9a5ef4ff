//! The node's progress that the reply gate waits for: durable batches, the lease, and writes that are not logged yet.
//!
//! Invariants
//! - A shard that finds a release unreached sets its flag and looks again. An executor that makes progress publishes it
//!   and then reads the flags. No notification is lost between the two.
//! - A lease that ends early still covers the replies that were produced before its end.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::base::clock;
use crate::session::hold::{Hold, Release};
use crate::shard::{Env, Shared};

/// The control executor publishes progress with these methods, and then notifies [`Shared::take_waiting_shards`].
impl Shared {
    /// Records that every batch numbered below `below` is on disk. Returns whether that is a change.
    pub(crate) fn set_on_disk(&self, below: u64) -> bool {
        self.progress.on_disk.swap(below, Ordering::SeqCst) != below
    }

    /// Records that every batch numbered below `below` is on a majority of the group.
    pub(crate) fn set_committed(&self, below: u64) {
        self.progress.committed.store(below, Ordering::SeqCst);
    }

    /// Returns the number of the first batch that a majority of the group may lack.
    #[inline]
    pub(crate) fn committed(&self) -> u64 {
        self.progress.committed.load(Ordering::SeqCst)
    }

    /// Sets the end of the lease. A lease that is given up ends at this moment, so other members must learn of that
    /// only afterwards.
    pub(crate) fn set_lease(&self, until_ms: u64) {
        let covered_us = self.progress.lease_until_us.load(Ordering::SeqCst).min(clock::lease_us());
        self.progress.lease_until_us.store(until_ms.saturating_mul(1000).max(covered_us), Ordering::SeqCst);
    }

    /// Returns the shards that have asked to be notified of progress.
    pub(crate) fn take_waiting_shards(&self, shards: usize) -> impl Iterator<Item = usize> {
        let waits = |awaits: &AtomicBool| awaits.load(Ordering::SeqCst) && awaits.swap(false, Ordering::SeqCst);
        (0..shards).filter(move |shard| waits(&self.of(*shard).has_withheld_replies))
    }
}

impl Env {
    /// Returns the number of the first write-log batch that is not durable.
    #[inline]
    pub(super) fn durable_below(&self) -> u64 {
        let on_disk = self.shared.progress.on_disk.load(Ordering::SeqCst);
        if self.leads_group() { on_disk.min(self.shared.committed()) } else { on_disk }
    }

    /// Returns the serial number of a new unlogged write. The first is 1.
    pub(super) fn count_unlogged_write(&self) -> u64 {
        self.shared.progress.unlogged_writes.fetch_add(1, Ordering::SeqCst) + 1
    }

    pub(super) fn set_oldest_unlogged_write(&self, serial: Option<u64>) {
        self.shared.of(self.id).oldest_unlogged_write.store(serial.unwrap_or(0), Ordering::SeqCst);
    }

    /// Returns the release for output that has been produced by now. This shard's log batch must be closed.
    #[inline]
    pub(in crate::shard) fn release_for(&self, hold: Hold) -> Release {
        let (shared, leads) = (&self.shared, self.leads_group());
        let awaits_unlogged = hold.has(Hold::UNLOGGED) || leads && hold.has(Hold::PUSH);
        Release {
            // A shard numbers its batch before it sends anything, so the batches below the next number include every
            // logged write that this output can reveal.
            below: if awaits_unlogged || hold.has(Hold::WRITES) { shared.sequencer.next() } else { 0 },
            at_us: if leads && hold.has(Hold::LEASE) { clock::lease_us() } else { 0 },
            unlogged: if awaits_unlogged { shared.progress.unlogged_writes.load(Ordering::SeqCst) } else { 0 },
        }
    }

    /// Returns whether `release` is reached. Replaces its unlogged writes with their batches once they are logged.
    #[inline]
    pub(super) fn reaches(&self, release: &mut Release) -> bool {
        if release.unlogged > 0 {
            let oldest = |shard| self.shared.of(shard).oldest_unlogged_write.load(Ordering::SeqCst);
            if (0..self.shards()).any(|shard| (1..=release.unlogged).contains(&oldest(shard))) {
                return false;
            }
            (release.unlogged, release.below) = (0, self.shared.sequencer.next());
        }
        (release.below == 0 || release.below <= self.durable_below())
            && (release.at_us == 0 || release.at_us < self.shared.progress.lease_until_us.load(Ordering::SeqCst))
    }

    pub(in crate::shard) fn has_lease(&self) -> bool {
        clock::lease_us() < self.shared.progress.lease_until_us.load(Ordering::SeqCst)
    }

    /// Returns whether all numbered batches are durable. At a barrier they have every write that output can reveal.
    pub(in crate::shard) fn has_committed_all(&self) -> bool {
        self.shared.sequencer.next() <= self.durable_below()
    }

    /// Returns whether `release` is reached. If not, this shard will be notified of the next progress.
    pub(in crate::shard) fn reaches_or_awaits(&self, release: &mut Release) -> bool {
        self.reaches(release) || {
            self.shared.of(self.id).has_withheld_replies.store(true, Ordering::SeqCst);
            self.reaches(release)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_that_is_given_up_covers_earlier_replies_only() {
        let env = Env::for_tests();
        env.shared.set_lease(u64::MAX);
        let mut earlier = Release { at_us: clock::lease_us() - 1, ..Release::default() };
        env.shared.set_lease(0);
        let mut later = Release { at_us: clock::lease_us(), ..Release::default() };
        env.shared.set_lease(0);
        assert!(env.reaches(&mut earlier));
        assert!(!env.reaches(&mut later));
    }
}
