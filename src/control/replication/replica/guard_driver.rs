//! Drives the [`Guard`](super::guard::Guard), which keeps a replica from copying a primary that restarted empty.
//! Reports Sentinels and explicit choices of a primary to it, and turns its verdicts into events for the link.

use tracing::info;

use super::guard::{OfferedSnapshot, Verdict};
use super::io::ReplicaSide;
use super::link::{Event, Position};
use super::load::LoadError;
use super::sync::{SyncStep, unreadable};
use crate::control::replication::primary::io::PrimarySide;
use crate::shard::orders::Order;
use crate::shard::{Message, ShardIo};

impl ReplicaSide {
    /// Checks whether Sentinels or a cluster monitor this node. It is enough to ask shard 0, because every shard knows
    /// all pub/sub subscribers.
    pub(super) fn check_for_sentinels_or_cluster(&mut self, io: &mut ShardIo) {
        if self.is_in_cluster {
            self.on_watchers_found(true);
        } else if !std::mem::replace(&mut self.looks_for_sentinels, true) {
            io.post(0, Message::order(Order::LookForSentinels));
        }
    }

    pub(crate) fn on_watchers_found(&mut self, is_watched: bool) {
        self.looks_for_sentinels = false;
        if is_watched {
            let now_ms = self.now_ms();
            self.guard.mark_watched(now_ms);
        }
    }

    /// Lets the node copy a primary that a command has explicitly named, even if that primary is empty. If the node is
    /// already in sync with it, the permission does not carry over to a later restart of the primary.
    pub(crate) fn allow_sync_from_empty_primary(&mut self) {
        let now_ms = self.now_ms();
        if !self.is_streaming()
            && self.guard.allow_empty_primary()
            && let Some(link) = &mut self.link
        {
            info!("Copying the master that was refused, as requested. This replica's data will be discarded.");
            link.retry_now(now_ms);
        }
    }

    /// Starts the check that the incoming snapshot does not come from a primary that restarted empty. `own_keys` is the
    /// number of local keys that the snapshot would replace.
    pub(super) fn guard_snapshot(&mut self, primary: &PrimarySide, snapshot: Option<&Position>, own_keys: u64) {
        let history = primary.machine.stream().history();
        let own = Position { id: history.id().to_owned(), offset: history.offset() };
        let snapshot = snapshot.filter(|_| self.position_state.is_known());
        let now_ms = self.now_ms();
        self.guard.begin(snapshot.map(|snapshot| OfferedSnapshot { own: &own, own_keys, snapshot }), now_ms);
    }

    /// Finishes the check for a repair, whose snapshot does not show how many keys the primary has.
    pub(super) fn guard_repair(&mut self, primary_keys: u64) -> SyncStep {
        let now_ms = self.now_ms();
        verdict_to_sync_step(Ok(self.guard.decide_verdict(primary_keys, now_ms)))
    }

    /// Passes the next snapshot bytes to the guard that detects a primary that restarted empty.
    pub(super) fn guard_bytes(&mut self, bytes: &[u8]) -> SyncStep {
        let now_ms = self.now_ms();
        let verdict = self.guard.feed(bytes, now_ms);
        verdict_to_sync_step(verdict)
    }

    /// Finishes the check that the snapshot does not come from a primary that restarted empty. `Ok` means that the
    /// snapshot may replace the data.
    pub(super) fn guard_end(&mut self) -> SyncStep {
        let now_ms = self.now_ms();
        let verdict = self.guard.finish(now_ms);
        verdict_to_sync_step(verdict)
    }
}

fn verdict_to_sync_step(verdict: Result<Verdict, LoadError>) -> SyncStep {
    match verdict {
        Ok(Verdict::Proceed) => Ok(()),
        Ok(Verdict::Decline { pause_ms }) => Err(Event::Declined { pause_ms }),
        Err(error) => Err(unreadable(&error)),
    }
}
