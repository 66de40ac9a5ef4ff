//! Enforces `client-output-buffer-limit replica` and the headroom: slows the writers for a replica that lags too far, or
//! disconnects it. The limits for other clients are in `shard/clients/`.

use tracing::warn;

use super::link::{Link, Phase};
use super::{LinkId, Primary, Reason};
use crate::base::transit::Headroom;

/// Writers do not wait for a replica that has taken nothing for this long.
const STALL_MS: u64 = 300;
/// The longest that writers wait for replicas within one period, so that a slow link cannot stop the primary.
const MAX_HOLD_MS: u64 = 3000;
const HOLD_PERIOD_MS: u64 = 30_000;

/// The time for which writers have waited for replicas.
#[derive(Default)]
pub(super) struct WriterHold {
    is_on: bool,
    updated_ms: u64,
    period_began_ms: u64,
    spent_ms: u64,
}

impl WriterHold {
    fn update(&mut self, is_wanted: bool, now_ms: u64) {
        if self.is_on {
            self.spent_ms += now_ms - self.updated_ms;
        } else if self.spent_ms == 0 || now_ms - self.period_began_ms >= HOLD_PERIOD_MS {
            (self.period_began_ms, self.spent_ms) = (now_ms, 0);
        }
        (self.is_on, self.updated_ms) = (is_wanted && self.spent_ms < MAX_HOLD_MS, now_ms);
    }
}

impl Primary {
    pub(super) fn check_output_limits(&mut self, now_ms: u64) {
        let limit = self.settings.output_limit;
        let end = self.stream.offset();
        // Raise the hard limit to at least the backlog size. A lower limit could disconnect a replica right after its
        // partial resync.
        let hard = limit.hard_bytes.max(self.settings.backlog_bytes);
        let mut over = Vec::new();
        for link in self.links.values_mut() {
            let pending = link.unsent_stream_bytes(end);
            let soft = limit.soft_bytes > 0 && pending >= limit.soft_bytes;
            let since = *link.soft_since_ms.get_or_insert(now_ms);
            if !soft {
                link.soft_since_ms = None;
            }
            let soft_over = soft && now_ms - since > u64::from(limit.soft_seconds) * 1000;
            if soft_over || (limit.hard_bytes > 0 && pending >= hard) {
                over.push((link.id, pending));
            }
        }
        self.close_lagging(over, "overcoming of output buffer limits", now_ms);
    }

    /// Handles the replicas that hold more than half of the headroom. Writers wait for those that make progress, and the
    /// others are disconnected when the headroom is exhausted, or has no room for a client's value of `wanted_bytes`.
    pub(super) fn check_headroom(&mut self, headroom: Headroom, wanted_bytes: usize, now_ms: u64) {
        let (max_bytes, end) =
            (self.settings.backlog_bytes.saturating_add(headroom.half() as u64), self.stream.offset());
        let lagging = || self.links.values().filter(|link| link.unsent_stream_bytes(end) > max_bytes);
        // A replica takes nothing while it loads its snapshot. Closing it then would only start the next one.
        let makes_progress = |link: &Link| link.phase == Phase::Loading || now_ms - link.progress_ms < STALL_MS;
        self.writer_hold.update(lagging().any(makes_progress), now_ms);
        if headroom.is_critical() || headroom.shortage(wanted_bytes) > 0 && !self.writer_hold.is_on {
            let lags = lagging().map(|link| (link.id, link.unsent_stream_bytes(end))).collect();
            self.close_lagging(lags, "lack of headroom", now_ms);
        }
    }

    /// Returns whether writing clients must wait for a replica.
    pub(crate) fn holds_writers(&self) -> bool {
        self.writer_hold.is_on
    }

    fn close_lagging(&mut self, lags: Vec<(LinkId, u64)>, cause: &str, now_ms: u64) {
        for (id, pending) in lags {
            warn!(
                "Client {} closed for {cause}: {pending} bytes of the replication stream are pending.",
                self.display(id)
            );
            self.counters.output_limit_disconnections += 1;
            self.close(id, Reason::OutputLimit, now_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writers_wait_for_a_limited_part_of_each_period() {
        let mut hold = WriterHold::default();
        let seconds_held = (100..160).filter(|second| {
            hold.update(true, second * 1000);
            hold.is_on
        });
        assert_eq!(seconds_held.collect::<Vec<_>>(), [100, 101, 102, 130, 131, 132]);
    }
}
