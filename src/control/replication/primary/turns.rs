//! Decides when waiting replicas get their snapshot (`repl-diskless-sync-delay`, `repl-diskless-sync-max-replicas`), and
//! which of them share it. The shards produce one snapshot at a time, at the speed of its slowest reader.
//!
//! Invariants
//! - A member that the majority needs neither waits for the snapshot of other replicas, nor shares one with them.
//! - A snapshot starts *early*, before the delay has passed, only for Basalt replicas, and only if the operator has not
//!   set the delay. If that would keep a replica that arrives within the delay waiting for long, the snapshot starts
//!   again for all of them, once.

use tracing::info;

use super::link::{Link, Phase};
use super::{LinkId, Primary, Reason};
use crate::snapshot::SnapshotFormat;
use crate::snapshot::assembly::Snapshot;
use crate::snapshot::progress::Transfer;

/// How long an early snapshot waits for replicas that arrive together.
const GATHER_MS: u64 = 250;
/// How long a transfer runs before its remaining time is trusted. At first it only fills socket buffers.
const MIN_MEASURED_MS: u64 = 1000;
/// How long the readers of a restarted snapshot have to connect again.
const RECONNECT_MS: u64 = 2000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Start {
    #[default]
    Regular,
    /// The last snapshot started before its delay ended at `due_ms`.
    Early { due_ms: u64 },
    /// An early snapshot was given up, and the next one is due at `due_ms`.
    Again { due_ms: u64 },
}

/// The next snapshot.
pub(super) struct Plan {
    pub readers: Vec<LinkId>,
    pub format: SnapshotFormat,
    /// Whether it is sent without a temporary file.
    pub is_direct: bool,
    pub start: Start,
}

impl Plan {
    pub(super) fn of_repair(link: &Link) -> Plan {
        Plan { readers: vec![link.id], format: SnapshotFormat::Selection, is_direct: true, start: Start::Regular }
    }
}

fn waiting_since(link: &Link) -> Option<u64> {
    if let Phase::Waiting { since_ms } = link.phase { Some(since_ms) } else { None }
}

impl Primary {
    /// Returns the snapshot that waiting replicas are due now, if any.
    pub(super) fn plan_snapshot(&self, now_ms: u64) -> Option<Plan> {
        let mut waiting: Vec<&Link> = self.links.values().filter(|link| waiting_since(link).is_some()).collect();
        let count = waiting.len();
        if waiting.iter().any(|link| self.is_needed(link, now_ms)) {
            waiting.retain(|link| self.is_needed(link, now_ms));
        } else if self.save_goes_first {
            return None;
        }
        // A repair has a snapshot of its own, which is short and so goes first.
        if let Some(link) = waiting.iter().find(|link| link.repair.as_ref().is_some_and(|repair| repair.is_ready())) {
            return Some(Plan::of_repair(link));
        }
        waiting.retain(|link| link.repair.is_none());
        let first = *waiting.iter().min_by_key(|link| (waiting_since(link), link.id))?;
        let first_ms = waiting_since(first)?;
        // A snapshot has one dialect. Replicas that need the other one wait for the next snapshot.
        let dialect_of = |link: &Link| link.handshake.capabilities.dialect().unwrap_or(self.settings.file_dialect);
        let dialect = dialect_of(first);
        waiting.retain(|link| dialect_of(link) == dialect);
        let is_direct = self.settings.diskless && waiting.iter().all(|link| link.handshake.capabilities.eof);
        let frames = is_direct && waiting.iter().all(|link| link.handshake.capabilities.frames);
        let max = self.settings.diskless_max_replicas;
        let due_ms = first_ms + self.settings.diskless_delay_s * 1000;
        let start = match self.start {
            _ if !is_direct || (max > 0 && count >= max) => Start::Regular,
            Start::Again { due_ms } if first_ms < due_ms => (now_ms >= due_ms).then_some(Start::Regular)?,
            _ if now_ms >= due_ms => Start::Regular,
            _ if frames && self.settings.may_sync_early && now_ms >= first_ms + GATHER_MS => Start::Early { due_ms },
            Start::Regular | Start::Early { .. } | Start::Again { .. } => return None,
        };
        let format = match (frames, waiting.iter().all(|link| link.handshake.capabilities.pieces)) {
            (true, true) => SnapshotFormat::FramesWithPieces,
            (true, false) => SnapshotFormat::Frames,
            (false, _) => SnapshotFormat::Rdb(dialect),
        };
        Some(Plan { readers: waiting.iter().map(|link| link.id).collect(), format, is_direct, start })
    }

    /// Disconnects the readers of the running snapshot that must give way to another replica.
    pub(super) fn displace_readers(&mut self, now_ms: u64) {
        let syncs = |link: &&Link| link.wants_snapshot() || waiting_since(link).is_some();
        let cause = if self.links.values().filter(syncs).any(|link| self.is_needed(link, now_ms)) {
            "it delays the full sync of a member that the group needs"
        } else if let Start::Early { due_ms } = self.start
            && self.delays_latecomer(due_ms, now_ms)
        {
            self.start = Start::Again { due_ms: due_ms.max(now_ms + RECONNECT_MS) };
            "its full sync starts again, together with a replica that has arrived since"
        } else {
            return;
        };
        let readers = self.links.values().filter(|link| link.wants_snapshot() && !self.is_needed(link, now_ms));
        for id in readers.map(|link| link.id).collect::<Vec<_>>() {
            info!("Disconnecting replica {}: {cause}.", self.display(id));
            self.close(id, Reason::Resync, now_ms);
        }
    }

    /// Whether a replica that would have shared a snapshot at `due_ms` must wait for more than a whole further delay.
    fn delays_latecomer(&self, due_ms: u64, now_ms: u64) -> bool {
        let is_long = |transfer: Transfer| {
            transfer.elapsed_ms >= MIN_MEASURED_MS
                && transfer.remaining_ms().is_none_or(|left_ms| left_ms > self.settings.diskless_delay_s * 1000)
        };
        let readers = self.links.values().filter(|link| link.wants_snapshot());
        now_ms < due_ms + MIN_MEASURED_MS
            && self.links.values().filter_map(waiting_since).any(|since_ms| since_ms < due_ms)
            && readers.filter_map(|link| self.transfer_to(link, now_ms)).any(is_long)
    }

    /// Returns the progress of the snapshot that is being sent to a replica.
    pub(super) fn transfer_to(&self, link: &Link, now_ms: u64) -> Option<Transfer> {
        let (done_bytes, total_bytes) = if let Phase::File { taken, len, .. } = link.phase {
            (taken, len)
        } else {
            (link.snapshot_bytes_sent()?, self.snapshot.as_ref().map_or(0, Snapshot::expected_bytes))
        };
        Some(Transfer { done_bytes, total_bytes, elapsed_ms: now_ms.saturating_sub(link.transfer_began_ms) })
    }
}
