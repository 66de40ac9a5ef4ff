//! The bound on the old values that one shard keeps for a snapshot, and what happens there.
//!
//! Invariants
//! - Below the bound, no writer waits and no snapshot is abandoned, however slow the readers are.
//! - At the bound, writers wait for the readers. The [`Audience`] decides for how long.

use crate::base::swarm::threshold;
use crate::base::transit::Headroom;
use crate::base::write_waits::Patience;
use crate::keyspace::BACKLOG_BYTES;

/// The readers of a snapshot, as far as they decide how long writers wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// A file, or the replicas of a node that leads no group.
    Ordinary,
    /// A member without which the group cannot commit.
    Needed,
    /// Replicas without which the group commits.
    Spare,
}

impl Audience {
    pub(crate) const ALL: [Audience; 3] = [Audience::Ordinary, Audience::Needed, Audience::Spare];

    /// Returns whether writers keep waiting after `waited_ms` at the bound, when the readers have read no data for
    /// `stalled_ms`. If not, the snapshot is abandoned.
    pub(crate) fn is_awaited(self, waited_ms: u64, stalled_ms: u64) -> bool {
        let patience = match self {
            Audience::Ordinary => Patience::SNAPSHOT,
            Audience::Needed => Patience::NEEDED_SNAPSHOT,
            Audience::Spare => Patience::SPARE_SNAPSHOT,
        };
        waited_ms < patience.wait_ms && stalled_ms < patience.stall_ms
    }
}

/// Returns the bytes of old values that each of `shards` shards may keep.
pub(crate) fn max_kept_bytes(headroom: Headroom, shards: usize) -> usize {
    // Only the swarm test lowers this.
    const MAX_KEPT_BYTES: usize = usize::MAX;
    (headroom.half() / shards).max(BACKLOG_BYTES).min(threshold!(MAX_KEPT_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_needed_member_is_awaited_without_end() {
        let awaited = |waited_ms, stalled_ms| Audience::ALL.map(|audience| audience.is_awaited(waited_ms, stalled_ms));
        assert_eq!(awaited(0, 0), [true, true, true]);
        assert_eq!(awaited(60_000, 0), [true, true, false]);
        assert_eq!(awaited(60_000, 60_000), [false, true, false]);
    }
}
