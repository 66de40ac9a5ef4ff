//! Sequenced commands: multi-shard commands and MULTI blocks that run on their keys' owners, without locks.
//!
//! A command or block qualifies if no shard needs another shard's result: it is one of `commands/split.rs`, or each of
//! its commands is such a command or uses one shard. It is then atomic if all shards agree on when it happens.
//!
//! A pipeline is sequenced too, from its first command for another shard. Its commands then take effect in order.
//! On a replica, the primary's stream takes its places in the same order (`wave.rs`).
//!
//! | step | file | job |
//! |---|---|---|
//! | gather | `gathering.rs`, `draft.rs` | Cuts the tick's qualifying commands into one [`Bundle`], with a part for each owner (`part.rs`). |
//! | place | `placing.rs` | Offers the bundle to the owners, and gives it a place in the node's order (`order.rs`). |
//! | run | `running.rs`, `fragments.rs` | Each owner runs its part. The last one to finish returns the bundle. |
//! | reply | `joining.rs`, `replies.rs`, `deferred.rs` | Joins the parts' outputs into replies and one log batch. |
//!
//! [`Sequenced`] owns the state. The view [`replies::Responder`] writes the replies.
//!
//! Invariants
//! - A bundle takes effect at the moment when it gets its place. It is in every owner's inbox by then.
//! - A shard *catches up* before it handles an event or a message: it runs, in order, its bundles that have a place.
//!   So once a client has seen a bundle's effect on one shard, no shard shows the state before it.
//! - A placed bundle never waits, and no owner refuses a multi-shard unit. The sender checks locks, pauses and the
//!   node's state first.
//! - No lock is granted on a key of a bundle that may get a place and has not run here. The sender offers the bundle
//!   and then reads the owners' lock summaries, while an owner marks its summary and then reads its inbox.
//! - A bundle that writes is one log batch, whose number is its place. An owner's earlier writes that have no lower
//!   number travel at the start of that batch, as the owner's *prelude*.
//! - A client's sequenced commands take effect after all its earlier commands, and before all its later ones.
//!
//! Everything else that spans shards uses check-out (`transactions/`): commands with dependent keys, WATCH, locked
//! keys, keys with blocked clients, and client-side caching, whose invalidations must all leave at one moment.

mod bundle;
mod deferred;
mod draft;
mod fragments;
mod gathering;
#[expect(unsafe_code)]
mod inbox;
mod joining;
pub(super) mod omission;
mod order;
mod part;
mod placing;
mod replies;
mod running;
mod steps;
mod stretch;
mod wave;

use std::sync::Arc;

pub(crate) use bundle::Bundle;
pub(super) use inbox::Inbox;
pub(super) use order::{Incoming, Tickets};
pub(crate) use stretch::{Step, StepKind, Stretch};
use wave::WaveOffer;
pub(crate) use wave::{FailedCommand, KeyFinder, Wave};

use super::clients::memory::ClientMemory;
use super::limits::{OUTBOX_BATCHES, SPARE_BUNDLES, TICK_HOLD_MS, TRIMS_PER_LAST_BUNDLE};
use super::{Env, ShardIo};
use crate::resp::Out;
use crate::transaction::summary::LockSummary;

/// The bundles that this shard sends, and those that it has run in this tick.
#[derive(Default)]
pub(super) struct Sequenced {
    /// The lock summary of each shard.
    summaries: Vec<Arc<LockSummary>>,
    draft: draft::Draft,
    /// The bundles to place at the end of the tick, in order.
    ready: Vec<Bundle>,
    /// Bundles, each of one client, that wait for a client pause to end.
    postponed: Vec<Bundle>,
    /// The number of placed bundles that have not returned.
    in_flight: usize,
    /// Whether this shard has just offered a bundle to itself.
    has_own_part: bool,
    /// The keys that the placed bundles read, and when the first left or one last returned.
    placed_read_keys: usize,
    progress_ms: u64,
    /// The bundles and waves that have run here in this tick.
    finished: Vec<order::Offer>,
    /// The buffer for the replies to a wave's commands.
    discarded_reply: Out,
    /// Whether a wave has sent output for subscribers or monitors, and their shards may be slow to take it.
    has_pushed: bool,
    spare: Vec<Bundle>,
    trims: u8,
    joiner: joining::Joiner,
    deferred: deferred::DeferredReads,
    /// Simulates a key that another thread locks just as a bundle is offered.
    #[cfg(test)]
    pub loses_next_offer: bool,
    /// Simulates a tracking client of another thread that begins to read a key at that moment.
    #[cfg(test)]
    pub key_read_at_next_offer: Option<String>,
}

impl Sequenced {
    pub(super) fn set_shards(&mut self, env: &Env) {
        self.summaries = (0..env.shards()).map(|shard| env.shared.of(shard).lock_summary.clone()).collect();
    }

    /// Returns whether all of this shard's bundles have returned, apart from those that wait for locks.
    pub(super) fn is_idle(&self) -> bool {
        self.ready.is_empty() && self.postponed.is_empty() && self.in_flight == 0
    }

    /// Returns whether a bundle waits for the end of a tick.
    #[inline]
    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns the number of keys whose values the owners will copy without being able to wait.
    #[inline]
    fn read_keys(&self) -> usize {
        self.placed_read_keys + self.ready.iter().map(|bundle| bundle.read_keys).sum::<usize>()
    }

    /// Returns whether further turns should wait for the bundles in flight, instead of taking a slower path.
    #[inline]
    pub(super) fn has_enough_reads(&self, env: &Env, memory: &ClientMemory) -> bool {
        self.read_keys() > memory.enough_read_keys()
            && (self.in_flight == 0 || env.now.steady_ms.abs_diff(self.progress_ms) < TICK_HOLD_MS)
    }

    /// Frees the buffers that are left over from a burst. One small bundle and the joiner last longer unless memory is
    /// short, because they have allocations for every shard.
    pub(super) fn trim(&mut self, is_memory_short: bool) {
        self.trims = (self.trims + 1) % TRIMS_PER_LAST_BUNDLE;
        let keeps_one = self.trims > 0 && !is_memory_short && self.spare.first().is_none_or(Bundle::is_small);
        self.spare.truncate((self.spare.len() / 2).max(keeps_one.into()));
        self.spare.shrink_to_fit();
        self.draft = Default::default();
        if !keeps_one {
            self.joiner = Default::default();
        }
        self.deferred.trim();
    }

    /// Returns whether the next wave must wait for the shards of subscribers or monitors. A wave has no client to pause.
    #[inline]
    fn awaits_listeners(&mut self, env: &Env, io: &mut ShardIo) -> bool {
        self.has_pushed = self.has_pushed && (0..env.shards()).any(|shard| io.untaken(shard) > OUTBOX_BATCHES);
        if self.has_pushed {
            // No event signals that a mailbox has drained.
            io.poll_soon();
        }
        self.has_pushed
    }

    fn new_bundle(&mut self) -> Bundle {
        self.spare.pop().unwrap_or_default()
    }

    fn recycle(&mut self, bundle: Bundle) {
        if self.spare.len() < SPARE_BUNDLES {
            self.spare.extend(bundle.recycle());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_spare_bundle_stays_for_a_while_unless_memory_is_short() {
        for (is_memory_short, trims) in [(false, TRIMS_PER_LAST_BUNDLE), (true, 3)] {
            let mut sequenced = Sequenced::default();
            (0..4).for_each(|_| sequenced.recycle(Bundle::default()));
            for left in (0..trims).rev() {
                sequenced.trim(is_memory_short);
                assert_eq!(sequenced.spare.is_empty(), left == 0);
            }
        }
    }

    #[test]
    fn the_last_spare_bundle_stays_only_if_all_its_parts_together_are_small() {
        for (reply_bytes, kept) in [(1000, 1), (30_000, 0)] {
            let (mut sequenced, mut bundle) = (Sequenced::default(), Bundle::default());
            bundle.parts.resize_with(63, Default::default);
            bundle.parts.iter().for_each(|part| part.output().replies.buf.reserve(reply_bytes));
            sequenced.recycle(bundle);
            sequenced.trim(false);
            assert_eq!(sequenced.spare.len(), kept);
        }
    }
}
