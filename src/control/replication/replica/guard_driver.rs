//! Drives the [`Guard`](super::guard::Guard): reports Sentinels and explicit choices of a primary to it, and carries
//! out its verdicts.

use tracing::{info, warn};

use super::guard::{Offer, Verdict};
use super::link::{Event, Position};
use super::load::LoadError;
use crate::control::Replication;
use crate::shard::orders::Order;
use crate::shard::{Message, ShardIo};

impl Replication {
    /// Finds out whether Sentinels or a cluster watch the node. Every shard knows the subscribers of all shards.
    pub(super) fn look_for_watchers(&mut self, io: &mut ShardIo) {
        if self.cluster.is_some() {
            self.on_watchers_found(true);
        } else if !std::mem::replace(&mut self.replica.looks_for_sentinels, true) {
            io.post(0, Message::order(Order::LookForSentinels));
        }
    }

    pub(in crate::control) fn on_watchers_found(&mut self, is_watched: bool) {
        self.replica.looks_for_sentinels = false;
        if is_watched {
            let now_ms = self.replica.now_ms();
            self.replica.guard.watched(now_ms);
        }
    }

    /// Lets the node copy a primary that a command has named, even if it is empty. An order that is already fulfilled
    /// does not apply to a later restart of the primary.
    pub(in crate::control) fn obey_choice_of_primary(&mut self) {
        let now_ms = self.replica.now_ms();
        if !self.replica.is_streaming()
            && self.replica.guard.order()
            && let Some(link) = &mut self.replica.link
        {
            info!("Copying the master that was refused, as requested. This replica's data will be discarded.");
            link.retry_now(now_ms);
        }
    }

    /// Shows the guard a snapshot that is to replace `own_keys` keys.
    pub(super) fn guard_snapshot(&mut self, snapshot: Option<&Position>, own_keys: u64) {
        let history = self.primary.machine.stream().history();
        let own = Position { id: history.id().to_owned(), offset: history.offset() };
        let snapshot = snapshot.filter(|_| self.replica.position_state.is_known());
        let now_ms = self.replica.now_ms();
        self.replica.guard.begin(snapshot.map(|snapshot| Offer { own: &own, own_keys, snapshot }), now_ms);
    }

    /// Shows the guard the next bytes of the snapshot. Returns false if that has ended the synchronisation.
    pub(super) fn guard_bytes(&mut self, io: &mut ShardIo, bytes: &[u8]) -> bool {
        let now_ms = self.replica.now_ms();
        let verdict = self.replica.guard.feed(bytes, now_ms);
        self.carry_out_verdict(io, verdict)
    }

    /// Gets the guard's verdict on the complete snapshot. Returns whether it may replace the data; if not, the sync has
    /// ended.
    pub(super) fn guard_end(&mut self, io: &mut ShardIo) -> bool {
        let now_ms = self.replica.now_ms();
        let verdict = self.replica.guard.finish(now_ms);
        self.carry_out_verdict(io, verdict)
    }

    fn carry_out_verdict(&mut self, io: &mut ShardIo, verdict: Result<Verdict, LoadError>) -> bool {
        match verdict {
            Ok(Verdict::Proceed) => return true,
            Ok(Verdict::Decline { pause_ms }) => self.drive_link(io, Event::Declined { pause_ms }),
            Err(error) => {
                warn!("Failed trying to load the MASTER synchronization DB: {error}");
                self.drive_link(io, Event::Failed);
            }
        }
        false
    }
}
