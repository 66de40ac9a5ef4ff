//! Why writing clients wait, and for how long. `deploy/manual/waiting-writers.md` has the same for operators.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitReason {
    /// The control executor has yet to merge earlier writes into the stream.
    Merge,
    /// The append-only file lags.
    Disk,
    /// A group's window of uncommitted writes is full.
    Majority,
    /// The stream that a replica lacks takes too much memory.
    Replica,
    /// Writers have outrun `repl-compression`.
    Compression,
    /// The old values that a snapshot needs take too much memory.
    Snapshot,
    /// The data is too far above `maxmemory`.
    Eviction,
    /// Writers have outrun the SSD tier.
    Tier,
}

impl WaitReason {
    pub(crate) const ALL: [(WaitReason, &str); 8] = [
        (WaitReason::Merge, "merge"),
        (WaitReason::Disk, "disk"),
        (WaitReason::Majority, "majority"),
        (WaitReason::Replica, "replica"),
        (WaitReason::Compression, "compression"),
        (WaitReason::Snapshot, "snapshot"),
        (WaitReason::Eviction, "eviction"),
        (WaitReason::Tier, "tier"),
    ];
}

/// How long writers wait for a reader that the node can give up. For the other reasons they wait until there is room.
#[derive(Clone, Copy)]
pub(crate) struct Patience {
    /// The longest wait: within each period if there is one, and otherwise at a stretch.
    pub wait_ms: u64,
    pub period_ms: u64,
    /// Writers do not wait for a reader that has read no data for this long.
    pub stall_ms: u64,
}

const UNLIMITED: u64 = u64::MAX;

impl Patience {
    /// The stream for a replica outside a group. A slow link cannot stop the primary.
    pub(crate) const REPLICA: Patience = Patience { wait_ms: 3000, period_ms: 30_000, stall_ms: 300 };
    /// The stream for a member: just enough to keep one that is a little slower than its majority.
    pub(crate) const MEMBER: Patience = Patience { wait_ms: 100, period_ms: 400, stall_ms: 300 };
    /// A snapshot for a file, or for replicas outside a group.
    pub(crate) const SNAPSHOT: Patience = Patience { wait_ms: UNLIMITED, period_ms: 0, stall_ms: 3000 };
    /// A snapshot for a member without which the group cannot commit.
    pub(crate) const NEEDED_SNAPSHOT: Patience = Patience { wait_ms: UNLIMITED, period_ms: 0, stall_ms: UNLIMITED };
    /// A snapshot for replicas without which the group commits.
    pub(crate) const SPARE_SNAPSHOT: Patience = Patience { wait_ms: 250, period_ms: 0, stall_ms: UNLIMITED };
}

/// What the executors share about waits.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct WriteWaits {
    /// The reader of the stream that has the least room.
    bottleneck: AtomicU8,
    /// For each reason, the steady time up to which some shard has counted its wait.
    counted_to_us: [AtomicU64; WaitReason::ALL.len()],
}

impl WriteWaits {
    pub(crate) fn bottleneck(&self) -> WaitReason {
        WaitReason::ALL[usize::from(self.bottleneck.load(Ordering::Relaxed))].0
    }

    pub(crate) fn set_bottleneck(&self, reason: WaitReason) {
        if self.bottleneck() != reason {
            self.bottleneck.store(reason as u8, Ordering::Relaxed);
        }
    }

    /// Returns the part of a wait that no other shard has counted, so that the sum never runs faster than the clock.
    pub(crate) fn uncounted_us(&self, reason: WaitReason, from_us: u64, to_us: u64) -> u64 {
        to_us.saturating_sub(self.counted_to_us[reason as usize].fetch_max(to_us, Ordering::Relaxed).max(from_us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_waits_count_once_per_reason() {
        let waits = WriteWaits::default();
        for (reason, _) in WaitReason::ALL {
            let counted =
                [(10, 20), (15, 22), (16, 18), (30, 31)].map(|(from, to)| waits.uncounted_us(reason, from, to));
            waits.set_bottleneck(reason);
            assert_eq!((counted, waits.bottleneck()), ([10, 2, 0, 1], reason));
        }
    }
}
