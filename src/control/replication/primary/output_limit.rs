//! Enforces `client-output-buffer-limit replica` and the headroom: slows the writers for a replica that lags too far, or
//! disconnects it. The limits for other clients are in `shard/clients/`.

use tracing::warn;

use super::link::{Link, Phase};
use super::{LinkId, Primary, Reason};
use crate::base::transit::Headroom;
use crate::base::write_waits::Patience;

/// The time for which writers have waited for replicas.
#[derive(Default)]
pub(super) struct WriterHold {
    is_on: bool,
    updated_ms: u64,
    period_began_ms: u64,
    spent_ms: u64,
}

impl WriterHold {
    fn update(&mut self, is_wanted: bool, patience: Patience, now_ms: u64) {
        if self.is_on {
            self.spent_ms += now_ms - self.updated_ms;
        } else if self.spent_ms == 0 || now_ms - self.period_began_ms >= patience.period_ms {
            (self.period_began_ms, self.spent_ms) = (now_ms, 0);
        }
        (self.is_on, self.updated_ms) = (is_wanted && self.spent_ms < patience.wait_ms, now_ms);
    }
}

impl Primary {
    /// Returns the hard limit, raised to the backlog size. A lower limit could disconnect a replica right after its
    /// partial resync.
    pub(super) fn hard_limit_bytes(&self) -> u64 {
        match self.settings.output_limit.hard_bytes {
            0 => u64::MAX,
            bytes => bytes.max(self.settings.backlog_bytes),
        }
    }

    /// Returns how much of the stream may stay in memory although clients need the headroom.
    pub(super) fn affordable_bytes(&self, headroom: Headroom) -> u64 {
        self.settings.backlog_bytes.saturating_add(headroom.half() as u64)
    }

    pub(super) fn check_output_limits(&mut self, now_ms: u64) {
        let limit = self.settings.output_limit;
        let (mut over, mut crossings) = (Vec::new(), Vec::new());
        for link in self.links.values() {
            let lag = self.lag_bytes(link);
            let is_soft = limit.soft_bytes > 0 && lag >= limit.soft_bytes;
            let since_ms = is_soft.then(|| link.soft_since_ms.unwrap_or(now_ms));
            if since_ms != link.soft_since_ms {
                crossings.push((link.id, since_ms));
            }
            let is_overdue = since_ms.is_some_and(|since_ms| now_ms - since_ms > u64::from(limit.soft_seconds) * 1000);
            if (is_overdue || lag >= self.hard_limit_bytes()) && !self.is_needed(link, now_ms) {
                over.push((link.id, link.unsent_stream_bytes(self.stream.offset())));
            }
        }
        for (id, since_ms) in crossings {
            self.links.entry(id).and_modify(|link| link.soft_since_ms = since_ms);
        }
        self.close_lagging(over, "overcoming of output buffer limits", now_ms);
    }

    /// Handles the replicas that hold more than half of the headroom. Writers wait for those that make progress, and the
    /// others are disconnected when the headroom is exhausted, or has no room for a client's value of `wanted_bytes`.
    pub(super) fn check_headroom(&mut self, headroom: Headroom, wanted_bytes: usize, now_ms: u64) {
        self.fit_reservations(headroom, wanted_bytes);
        let max_bytes = self.affordable_bytes(headroom);
        self.update_room(max_bytes, now_ms);
        if headroom.is_critical() || headroom.shortage(wanted_bytes) > 0 && !self.holds_writers() {
            // A group's clients do not wait for memory that a stalled replica holds beyond the backlog.
            let is_stalled =
                |link: &Link| self.majority.is_some() && now_ms - link.progress_ms >= Patience::MEMBER.stall_ms;
            let is_over = |link: &&Link| {
                self.lag_bytes(link) > max_bytes
                    || link.is_sending() && is_stalled(link) && self.kept_bytes(link) > self.settings.backlog_bytes
            };
            let over = self.links.values().filter(is_over).filter(|link| !self.is_needed(link, now_ms));
            let lags = over.map(|link| (link.id, link.unsent_stream_bytes(self.stream.offset()))).collect();
            self.close_lagging(lags, "lack of headroom", now_ms);
        }
    }

    /// Finds how much more may be written before a replica that is worth waiting for lags by `max_bytes`.
    pub(super) fn update_room(&mut self, max_bytes: u64, now_ms: u64) {
        let (max_bytes, patience) = match self.majority {
            Some(_) => (max_bytes.min(self.hard_limit_bytes() / 2), Patience::MEMBER),
            None => (max_bytes, Patience::REPLICA),
        };
        let makes_progress = |link: &Link| match self.majority {
            Some(_) => link.member().is_some() && link.takes_stream() && now_ms - link.progress_ms < patience.stall_ms,
            // A replica takes nothing while it loads its snapshot. Closing it then would only start the next one.
            None => link.phase == Phase::Loading || now_ms - link.progress_ms < patience.stall_ms,
        };
        // Until it is merged, a batch can take twice its length in memory.
        let room_of = |link: &Link| {
            Some(max_bytes.saturating_sub(self.lag_bytes(link)) / 2).filter(|room| *room > 0 || makes_progress(link))
        };
        let least = self.links.values().filter_map(room_of).min().unwrap_or(u64::MAX);
        // Without a window, writers follow the fastest member, so that the group keeps a successor.
        let is_async = self.majority.as_ref().is_some_and(|majority| majority.voters.is_empty());
        let members = self.links.values().filter(|link| is_async && link.member().is_some());
        let fastest = members.filter(|link| link.phase == Phase::Online).filter_map(room_of).max();
        self.writer_hold.update(least == 0, patience, now_ms);
        self.room_bytes = if least > 0 || self.writer_hold.is_on { least } else { fastest.unwrap_or(max_bytes / 2) };
    }

    /// Whether writers wait for the compression. The next flush must then follow at once, because it may end that wait.
    pub(crate) fn is_compression_behind(&self) -> bool {
        self.links.values().any(Link::holds_writers)
    }

    /// Returns the number of further stream bytes for which the replicas have room.
    pub(crate) fn room_of_replicas(&self) -> u64 {
        if self.is_compression_behind() { 0 } else { self.room_bytes }
    }

    /// Returns whether writing clients must wait for a replica.
    pub(super) fn holds_writers(&self) -> bool {
        self.room_bytes == 0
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
            hold.update(true, Patience::REPLICA, second * 1000);
            hold.is_on
        });
        assert_eq!(seconds_held.collect::<Vec<_>>(), [100, 101, 102, 130, 131, 132]);
    }
}
