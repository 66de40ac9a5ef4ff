//! What a group means for the limits on replicas: which members the primary must keep, and how far a member counts as
//! behind.
//!
//! Invariants
//! - A voter is *needed* unless a majority without it is further ahead and keeps acknowledging. No limit on memory
//!   disconnects a needed voter. The group's window bounds its stream instead.
//! - Uncommitted bytes count against no member, because disconnecting it would not free them.

use tracing::warn;

use super::link::{Link, Phase};
use super::{LinkId, Primary, Reason};
use crate::base::write_waits::Patience;
use crate::group::{Commits, MemberId};
use crate::snapshot::Audience;

/// The window is this fraction of the backlog, so that a member that lacks all uncommitted writes can still resume.
const WINDOW_BACKLOG_DIVISOR: u64 = 4;
pub const MIN_WINDOW_BYTES: u64 = 1 << 20;
/// How long a replica that takes nothing of its snapshot may delay the full sync of another member.
pub const MAX_SYNC_BLOCK_MS: u64 = 2000;

/// The state of the group that this node leads.
#[derive(Default)]
pub(super) struct Majority {
    /// The other voters. Empty with `durability async`.
    pub voters: Vec<MemberId>,
    uncommitted_bytes: u64,
    /// How many needed members have been disconnected for delaying a full sync.
    dropped_syncs: u64,
    /// The end of the last batch that was larger than the window, and the size of the largest one that is not yet sent.
    large_batch: (u64, u64),
}

impl Primary {
    /// Returns the number of uncommitted bytes at which a group's writers wait.
    pub(crate) fn window_bytes(&self) -> u64 {
        (self.settings.backlog_bytes / WINDOW_BACKLOG_DIVISOR).max(MIN_WINDOW_BYTES)
    }

    /// Sets the other voters and the commits, or `None` if this node does not lead a group. Call it before each flush.
    pub(crate) fn set_majority(&mut self, state: Option<(&[MemberId], &Commits)>, now_ms: u64) {
        let Some((voters, commits)) = state else { return self.majority = None };
        let (majority, end) = (self.majority.get_or_insert_default(), self.stream.offset());
        voters.clone_into(&mut majority.voters);
        majority.uncommitted_bytes = commits.uncommitted(end);
        // A link that has nothing to do has not stalled.
        for link in self.links.values_mut() {
            if link.group_ack >= end {
                link.group_ack_ms = now_ms;
            }
            if link.phase == Phase::Online && !link.is_sending() {
                link.progress_ms = now_ms;
            }
        }
    }

    /// Records that the stream has grown by `bytes` in one step.
    pub(super) fn note_batch(&mut self, bytes: u64) {
        if bytes > self.window_bytes()
            && let Some(Majority { large_batch: (end, largest), .. }) = &mut self.majority
        {
            let is_unsent = self.links.values().filter_map(|link| link.position).any(|position| position < *end);
            (*end, *largest) = (self.stream.offset(), if is_unsent { bytes.max(*largest) } else { bytes });
        }
    }

    pub(super) fn is_needed(&self, link: &Link, now_ms: u64) -> bool {
        let Some(Majority { voters, .. }) = &self.majority else { return false };
        let votes = |link: &Link| link.member().is_some_and(|id| voters.contains(&id));
        let replaces = |other: &&Link| {
            votes(other) && other.group_ack > link.group_ack && now_ms - other.group_ack_ms < Patience::MEMBER.stall_ms
        };
        votes(link) && self.links.values().filter(replaces).count() < Commits::needed_of(voters)
    }

    /// Returns the unsent bytes that are kept only for replicas as far behind as this one.
    pub(super) fn kept_bytes(&self, link: &Link) -> u64 {
        let majority = self.majority.as_ref().filter(|_| link.member().is_some());
        let uncommitted_bytes = majority.map_or(0, |majority| majority.uncommitted_bytes);
        link.unsent_stream_bytes(self.stream.offset()).saturating_sub(uncommitted_bytes)
    }

    /// Returns the bytes that count towards a replica's limits. A member may be behind by one large value in addition.
    pub(super) fn lag_bytes(&self, link: &Link) -> u64 {
        let majority = self.majority.as_ref().filter(|_| link.member().is_some());
        let (end, largest) = majority.map_or((0, 0), |majority| majority.large_batch);
        let large_bytes = end.saturating_sub(link.position.unwrap_or(end)).min(largest);
        self.kept_bytes(link).saturating_sub(large_bytes + link.missed_bytes)
    }

    /// Returns how the shards must treat the readers of the running snapshot.
    pub(super) fn snapshot_audience(&self, now_ms: u64) -> Audience {
        if self.majority.is_none() || self.snapshot.is_none() || self.saving.uses_shards() {
            Audience::Ordinary
        } else if self.links.values().any(|link| link.wants_snapshot() && self.is_needed(link, now_ms)) {
            Audience::Needed
        } else {
            Audience::Spare
        }
    }

    /// Disconnects the stalled readers of a snapshot if a member waits for its next part, or for the next snapshot.
    pub(super) fn unblock_full_syncs(&mut self, now_ms: u64) {
        let reads = |link: &Link| matches!(link.phase, Phase::Snapshot { .. });
        let waits = |link: &Link| matches!(link.phase, Phase::Waiting { .. }) || reads(link) && !link.is_sending();
        if !self.links.values().any(|link| link.member().is_some() && waits(link)) {
            return;
        }
        // The patience grows, so that two slow members cannot displace each other for ever.
        let patience_ms = MAX_SYNC_BLOCK_MS * (1 + self.majority.as_ref().map_or(0, |majority| majority.dropped_syncs));
        let blocks = |link: &&Link| reads(link) && link.is_sending() && now_ms - link.progress_ms > patience_ms;
        let blocking = self.links.values().filter(blocks).map(|link| (link.id, self.is_needed(link, now_ms)));
        for (id, is_needed) in blocking.collect::<Vec<(LinkId, bool)>>() {
            self.majority.iter_mut().for_each(|majority| majority.dropped_syncs += u64::from(is_needed));
            warn!("Disconnecting a stalled replica that delays the full sync of a member: {}", self.display(id));
            self.close(id, Reason::TimedOut, now_ms);
        }
    }
}
