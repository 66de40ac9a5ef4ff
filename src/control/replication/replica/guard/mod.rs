//! Protects a replica's data from a primary that has restarted empty. `sentinel/restart.rs` is Sentinel's part of this
//! protection.
//!
//! A full synchronisation is refused when all of this holds:
//! - Sentinels or a cluster watch the node, so a failover can replace the primary
//! - no command has named this primary since the replica was last in sync
//! - the replica has keys that have not expired, and the snapshot has another replication ID
//! - the offset has started over, or this process was in sync within [`RECENT_SYNC_WINDOW_MS`]
//! - the snapshot has no keys; or, as clients may have written since the restart, the replica was in sync within
//!   [`RECENT_SYNC_WINDOW_MS`], the offset has started over, and the snapshot has less than half of the replica's keys
//!
//! Sentinels watch the node once a client has subscribed to `__sentinel__:hello`, and until it has been in sync for
//! [`UNWATCHED_AFTER_MS`] without one. After its own start it waits [`SENTINEL_WAIT_MS`] for them. An offset has
//! started over if it is 0, or lower than the replica's. For the last condition, the time at which a restarted replica
//! wrote its files counts as its last sync.
//!
//! Invariants
//! - a history that was refused stays refused, however many keys it gains, until a command orders the copy
//! - a refusal asks for a failover only while that would discard at most [`RECENT_SYNC_WINDOW_MS`] of the primary's
//!   writes
//!
//! The guard reads only the reply to PSYNC and the snapshot, so it works with any primary and needs no further
//! permission there. It knows nothing about sockets, shards or the clock.

use tracing::{info, warn};

use super::link::{Position, RETRY_MS};
use super::load::{LoadError, Loader};
use crate::observe::replication::SyncRefusal;

/// The period after the last sync during which a primary with few keys is assumed to have restarted empty. After this
/// period, the primary's keys may be the valid data and the replica's may be obsolete.
pub(crate) const RECENT_SYNC_WINDOW_MS: u64 = 300_000;
/// How long a replica must be in sync without seeing a Sentinel before it no longer counts as monitored.
pub(crate) const UNWATCHED_AFTER_MS: u64 = 60_000;
/// How long a replica that starts from its files waits for Sentinels before it copies an empty primary. Sentinels
/// reconnect every second.
pub(crate) const SENTINEL_WAIT_MS: u64 = 5000;
/// The longest pause after refusing a full sync. The pause doubles with each refusal, because every attempt costs the
/// primary a snapshot.
pub(crate) const MAX_PAUSE_MS: u64 = 60_000;

/// The snapshot that a primary offers in a full sync, with the replica's own position and key count for comparison.
pub(crate) struct OfferedSnapshot<'a> {
    pub own: &'a Position,
    pub own_keys: u64,
    pub snapshot: &'a Position,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(crate) enum Verdict {
    /// The snapshot is acceptable so far. The verdict is final only when [`Guard::finish`] returns it.
    Proceed,
    /// Drop the snapshot and the connection, and connect again after the pause.
    Decline { pause_ms: u64 },
}

#[derive(Default)]
pub(crate) struct Guard {
    /// Whether a command such as REPLICAOF has explicitly selected the primary since the replica was last in sync.
    is_ordered: bool,
    /// When Sentinels or a cluster last watched the node.
    watched_ms: Option<u64>,
    recent_until_ms: u64,
    /// Whether the data was loaded from files and the replica has not been in sync since.
    is_restored: bool,
    awaits_sentinels_until_ms: u64,
    inspection: Option<Inspection>,
    refusal: Option<Refusal>,
}

/// A snapshot that may come from a primary that restarted empty. Its keys are counted as it arrives.
struct Inspection {
    id: String,
    own_keys: u64,
    /// The number of keys that proves that the primary has not lost its data. Counting stops there.
    enough_keys: u64,
    counter: Box<Loader>,
}

struct Refusal {
    id: String,
    pause_ms: u64,
    fails_over_until_ms: u64,
}

impl Guard {
    /// Records that the node starts from files last written `age_ms` ago.
    pub(crate) fn on_restored_from_files(&mut self, age_ms: u64, now_ms: u64) {
        self.recent_until_ms = (now_ms + RECENT_SYNC_WINDOW_MS).saturating_sub(age_ms);
        self.is_restored = true;
    }

    /// Records the start of a new link.
    pub(crate) fn on_link_created(&mut self, now_ms: u64) {
        self.awaits_sentinels_until_ms = now_ms + SENTINEL_WAIT_MS;
    }

    /// Records that a command such as REPLICAOF has explicitly selected the primary, so the replica copies it even if
    /// it is empty. Returns whether the replica was refusing to sync until this call.
    pub(crate) fn allow_empty_primary(&mut self) -> bool {
        self.is_ordered = true;
        self.inspection = None;
        self.refusal.take().is_some()
    }

    /// Records that Sentinels or a cluster currently watch the node.
    pub(crate) fn mark_watched(&mut self, now_ms: u64) {
        self.watched_ms = Some(now_ms);
    }

    /// Records that the replica is currently in sync with its primary.
    pub(crate) fn mark_in_sync(&mut self, now_ms: u64) {
        // Sentinels that disappear together with the primary may come back. They are therefore forgotten only while the
        // replica is in sync.
        let watched_ms = self.watched_ms.filter(|watched_ms| now_ms <= watched_ms + UNWATCHED_AFTER_MS);
        *self = Guard { watched_ms, recent_until_ms: now_ms + RECENT_SYNC_WINDOW_MS, ..Guard::default() };
    }

    /// Returns whether the snapshot that is arriving may still be refused.
    pub(crate) fn is_inspecting(&self) -> bool {
        self.inspection.is_some()
    }

    pub(crate) fn refusal(&self, now_ms: u64) -> Option<SyncRefusal> {
        let fails_over = now_ms <= self.refusal.as_ref()?.fails_over_until_ms;
        Some(if fails_over { SyncRefusal::EmptyPrimary } else { SyncRefusal::Diverged })
    }

    /// Starts checking whether a snapshot comes from a primary that restarted empty. `offer` is `None` if the replica
    /// or the snapshot has no replication position to compare.
    pub(crate) fn begin(&mut self, offer: Option<OfferedSnapshot<'_>>, now_ms: u64) {
        self.inspection = offer.and_then(|offer| self.inspect(&offer, now_ms));
        if self.inspection.is_none() {
            self.refusal = None;
        }
    }

    fn inspect(
        &self,
        &OfferedSnapshot { own, own_keys, snapshot }: &OfferedSnapshot<'_>,
        now_ms: u64,
    ) -> Option<Inspection> {
        let may_be_watched = self.watched_ms.is_some() || now_ms < self.awaits_sentinels_until_ms;
        if self.is_ordered || !may_be_watched || own_keys == 0 || snapshot.id == own.id {
            return None;
        }
        // A lower offset shows that the primary has started over, because offsets never decrease along a replication
        // history, even when its ID changes.
        let has_started_over = snapshot.offset < own.offset || snapshot.offset == 0;
        let is_recent = now_ms < self.recent_until_ms || self.refusal.is_some();
        // A restarted primary can reach a higher offset than the replica if the old offset was small. But if the
        // replica has been disconnected for a while, it is more likely that the primary changed its ID and clients
        // deleted the keys.
        let may_have_overtaken = is_recent && !self.is_restored || self.refusal.is_some();
        if !has_started_over && !may_have_overtaken {
            return None;
        }
        let tolerates_writes = has_started_over && is_recent && !self.has_refused(&snapshot.id);
        let enough_keys = if tolerates_writes { own_keys.div_ceil(2) } else { 1 };
        Some(Inspection { id: snapshot.id.clone(), own_keys, enough_keys, counter: Box::new(Loader::for_counting()) })
    }

    fn has_refused(&self, id: &str) -> bool {
        self.refusal.as_ref().is_some_and(|refusal| refusal.id == id)
    }

    /// Takes the next bytes of the snapshot.
    pub(crate) fn feed(&mut self, bytes: &[u8], now_ms: u64) -> Result<Verdict, LoadError> {
        let Some(inspection) = &mut self.inspection else { return Ok(Verdict::Proceed) };
        let keys = inspection.counter.count(bytes)?;
        Ok(if keys < inspection.enough_keys { Verdict::Proceed } else { self.decide_verdict(keys, now_ms) })
    }

    /// Returns the final verdict once the whole snapshot has arrived.
    pub(crate) fn finish(&mut self, now_ms: u64) -> Result<Verdict, LoadError> {
        let Some(inspection) = &mut self.inspection else { return Ok(Verdict::Proceed) };
        let keys = inspection.counter.finish()?.keys;
        Ok(self.decide_verdict(keys, now_ms))
    }

    /// Stops checking an abandoned snapshot.
    pub(crate) fn cancel(&mut self) {
        self.inspection = None;
    }

    /// Returns the final verdict on a primary that has `keys` keys.
    pub(crate) fn decide_verdict(&mut self, keys: u64, now_ms: u64) -> Verdict {
        let Some(Inspection { id, own_keys, enough_keys, .. }) = self.inspection.take() else {
            return Verdict::Proceed;
        };
        if keys >= enough_keys && !self.has_refused(&id) {
            self.refusal = None;
            return Verdict::Proceed;
        }
        if self.watched_ms.is_none() {
            info!("The master has come back without its data. Waiting briefly for Sentinels before copying it.");
            return Verdict::Decline { pause_ms: RETRY_MS };
        }
        let (pause_ms, fails_over_until_ms) = match &self.refusal {
            None => (RETRY_MS, now_ms + RECENT_SYNC_WINDOW_MS),
            Some(before) if keys == 0 => (before.pause_ms * 2, now_ms + RECENT_SYNC_WINDOW_MS),
            Some(before) => (before.pause_ms * 2, before.fails_over_until_ms),
        };
        let pause_ms = pause_ms.min(MAX_PAUSE_MS);
        let outlook = if now_ms <= fails_over_until_ms {
            "A cluster and Basalt's Sentinels fail over by themselves. If no failover follows"
        } else {
            "The master has taken writes for too long for an automatic failover. Decide which data to keep"
        };
        warn!(
            "Refusing to copy the master: it has come back with an unrelated history ({id}) and without its data, and \
             this replica holds {own_keys} keys. {outlook}: to keep these keys, promote this replica (REPLICAOF NO \
             ONE and point the other nodes at it, or CLUSTER FAILOVER FORCE); to discard them, repeat REPLICAOF or \
             CLUSTER REPLICATE here."
        );
        self.refusal = Some(Refusal { id, pause_ms, fails_over_until_ms });
        Verdict::Decline { pause_ms }
    }
}

#[cfg(test)]
mod tests;
