//! Gives the tick's bundles their places, after taking out the units that cannot run now.
//!
//! A key may have been locked, an owner may have begun to refuse writes, or a pause may have begun, since a unit was
//! gathered. The unit is then *diverted*, with all later units of its client. The first of them waits for its locks or
//! for the pause, and the others follow it. The locks hide its writes until all owners have sent their invalidations.
//!
//! A write of a key that a client may cache is diverted, and all later units of its client share its locks. Otherwise
//! one owner could show a pipeline's later write before another has sent the invalidation for an earlier one.

use std::ops::Range;
use std::sync::Arc;

use super::bundle::{Unit, UnitKind};
use super::draft::Router;
use super::omission::Rule;
use super::order::Offer;
use super::{Bundle, Inbox, Sequenced};
use crate::base::swarm::rare_path;
use crate::commands::traits::CombinedFlags;
use crate::commands::{Error, Outcome};
use crate::journal::log::LogBatch;
use crate::runtime::{CONTROL, SocketId};
use crate::session::client::PauseReason;
use crate::shard::limits::BUNDLE_OFFERS;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::metrics::Metrics;
use crate::shard::push::tracking::Tracking;
use crate::shard::transactions::Work;
use crate::shard::{Env, Message, Shard, ShardIo};
use crate::transaction::checkout::Plan;
use crate::transaction::summary::Refusal;

/// The diverted units, in one bundle per client.
type Diverted = Vec<(SocketId, Bundle)>;

impl Shard {
    fn place_ready(&mut self, io: &mut ShardIo) {
        let mut diverted = Diverted::new();
        let mut ready = std::mem::take(&mut self.sequenced.ready);
        ready.drain(..).for_each(|bundle| self.place_bundle(io, bundle, &mut diverted));
        self.sequenced.ready = ready;
        for (socket, bundle) in diverted {
            self.divert_units(io, socket, bundle);
        }
        // Wake the owners before the tick's sends, which take much longer.
        io.flush_messages();
    }

    fn place_bundle(&mut self, io: &mut ShardIo, mut bundle: Bundle, diverted: &mut Diverted) {
        if bundle.is_remainder {
            return self.place_remainder(io, bundle, diverted);
        }
        let is_allowed =
            !is_paused_for(&self.gates, bundle.traits) && check_traits(&self.env, &self.gates, bundle.traits).is_ok();
        let needs_locks = invalidates_without_locks(&self.env, &self.tracking, &bundle, bundle.all_commands());
        if needs_locks || !(is_allowed && diverted.is_empty() && self.sequenced.are_keys_free(&bundle)) {
            bundle = self.sift_units(io, &bundle, diverted, false);
        }
        for offers in 1.. {
            if bundle.units.is_empty() {
                return self.sequenced.recycle(bundle);
            }
            bundle.is_logged = bundle.writes && self.data.log().is_on();
            let Err(withdrawn) = self.sequenced.offer(&self.env, &self.tracking, &mut self.metrics, io, bundle) else {
                return;
            };
            bundle = self.sift_units(io, &withdrawn, diverted, offers == BUNDLE_OFFERS);
        }
    }

    /// Places a client's units up to the next one that needs locks. The others stay where they are, because a pipeline
    /// on one key is diverted again for each of its commands.
    #[cold]
    fn place_remainder(&mut self, io: &mut ShardIo, mut rest: Bundle, diverted: &mut Diverted) {
        rare_path!("units follow a diverted unit");
        let mut free = self.sequenced.new_bundle();
        for unit in &rest.units {
            self.draft_unit(&rest, unit);
            if self.sequenced.needs_locks(unit.kind) {
                break;
            }
            free.copy_unit(&rest, unit, &self.sequenced.draft);
        }
        rest.units.drain(..free.units.len());
        self.place_bundle(io, free, diverted);
        match rest.units.first().map(Unit::socket) {
            Some(client) if diverted.iter().all(|(socket, _)| *socket != client) => diverted.push((client, rest)),
            Some(_) => drop(self.sift_units(io, &rest, diverted, true)),
            None => self.sequenced.recycle(rest),
        }
    }

    /// Returns the units of a bundle that can run now, and refuses or diverts the others. If `diverts_all` is true, all
    /// keys count as locked.
    #[cold]
    fn sift_units(&mut self, io: &mut ShardIo, bundle: &Bundle, diverted: &mut Diverted, diverts_all: bool) -> Bundle {
        let mut kept = self.sequenced.new_bundle();
        for unit in &bundle.units_by_reply(&self.env.commands).collect::<Vec<_>>() {
            self.draft_unit(bundle, unit);
            let needs_locks = || {
                bundle.transaction.is_none() && self.sequenced.needs_locks(unit.kind)
                    || invalidates_without_locks(&self.env, &self.tracking, bundle, unit.commands.clone())
            };
            let earlier = diverted.iter().position(|(socket, _)| *socket == unit.socket());
            if earlier.is_some() || diverts_all || needs_locks() || is_paused_for(&self.gates, unit.traits) {
                let at = earlier.unwrap_or_else(|| {
                    diverted.push((unit.socket(), self.sequenced.new_bundle()));
                    diverted.len() - 1
                });
                diverted[at].1.copy_unit(bundle, unit, &self.sequenced.draft);
            } else if let Err(error) = check_traits(&self.env, &self.gates, unit.traits) {
                self.refuse_unit(bundle, unit, &error);
            } else {
                kept.copy_unit(bundle, unit, &self.sequenced.draft);
            }
        }
        match bundle.transaction {
            Some(transaction) if kept.units.is_empty() => self.unlock_bundle(io, transaction),
            transaction => kept.transaction = transaction,
        }
        kept
    }

    fn draft_unit(&mut self, bundle: &Bundle, unit: &Unit) {
        let router = Router { env: &self.env, dispatch: &self.dispatch, hasher: self.data.keyspace().hasher() };
        let qualifies = self.sequenced.draft.of_commands(router, bundle.commands(unit.commands.clone()));
        assert!(qualifies, "slots do not move while a shard has bundles");
    }

    /// Makes one client's units wait for the end of the pause, or for the locks of the first unit.
    #[cold]
    fn divert_units(&mut self, io: &mut ShardIo, socket: SocketId, mut rest: Bundle) {
        rare_path!("a sequenced unit takes locks");
        self.metrics.stats.counters.bundles_diverted += 1;
        if let Some(connection) = self.clients.get_mut(socket) {
            connection.client.paused_by.add(PauseReason::BARRIER);
        }
        // The units of a withdrawn offer were added after the later ones that had been taken out of it.
        let base = rest.units[0].origin.sequence;
        rest.units.sort_by_key(|unit| unit.origin.sequence.wrapping_sub(base) as i32);
        // Locking a whole pipeline's keys would divert other clients in turn, and the node might never recover.
        // So that is done only while invalidations require it.
        let locked = if may_invalidate(&self.env, rest.traits) { rest.units.len() } else { 1 };
        let mut first = self.sequenced.new_bundle();
        let mut plan = Plan::new(&self.env.slots, socket);
        for unit in &rest.units[..locked] {
            self.draft_unit(&rest, unit);
            first.copy_unit(&rest, unit, &self.sequenced.draft);
            self.sequenced.draft.keys().iter().for_each(|key| plan.lock_in_mode(key.hash, key.mode));
        }
        rest.units.drain(..locked);
        rest.is_remainder = true;
        if is_paused_for(&self.gates, first.traits) {
            return self.sequenced.postponed.extend([first, rest]);
        }
        self.transactor().begin_transaction(io, plan, Work::Sequenced { socket, bundles: Box::new([first, rest]) });
        io.tick_again();
    }

    /// Continues a client's diverted units, after the first one has got its locks or has been refused.
    pub(in crate::shard) fn on_bundle_locked(
        &mut self,
        [mut first, rest]: [Bundle; 2],
        transaction: Result<usize, Error>,
    ) {
        match transaction {
            Ok(transaction) => {
                first.transaction = Some(transaction);
                self.sequenced.ready.push(first);
            }
            Err(error) => first.units.iter().for_each(|unit| self.refuse_unit(&first, unit, &error)),
        }
        self.sequenced.ready.push(rest);
    }

    pub(super) fn unlock_bundle(&mut self, io: &mut ShardIo, transaction: usize) {
        // A bundle or a wave locks only its keys, never the whole node.
        self.transactor().end_work(io, transaction).debug_assert_unchanged();
        // This may be the end of the tick, and waiters for the locks have to resume.
        io.tick_again();
    }

    /// Places the bundles that are ready. The shard's log batch must be closed. Returns whether this shard has a part
    /// in them, for which it gets no notification.
    #[inline]
    #[must_use]
    pub(in crate::shard) fn place_bundles(&mut self, io: &mut ShardIo) -> bool {
        if !self.sequenced.postponed.is_empty() && !self.gates.paused {
            self.sequenced.ready.append(&mut self.sequenced.postponed);
        }
        if self.sequenced.ready.is_empty() {
            return false;
        }
        // The bundles take effect now, which may be long after their commands arrived.
        self.env.follow_clock();
        self.place_ready(io);
        std::mem::take(&mut self.sequenced.has_own_part)
    }
}

impl Sequenced {
    /// Puts a bundle into its owners' inboxes and takes its place. Withdraws and returns it if a key is locked, or
    /// has just been read by a tracking client.
    fn offer(
        &mut self,
        env: &Env,
        tracking: &Tracking,
        metrics: &mut Metrics,
        io: &mut ShardIo,
        mut bundle: Bundle,
    ) -> Result<(), Arc<Bundle>> {
        bundle.sender = env.id;
        bundle.now_ms = env.now.unix_ms;
        let bundle = Arc::new(bundle);
        let shared = &env.shared;
        Inbox::offer(
            bundle.participants.iter().map(|owner| &*shared.of(*owner).bundles),
            Offer::Bundle(bundle.clone()),
        );
        let is_free = self.are_keys_free(&bundle);
        #[cfg(test)]
        let is_free = is_free && (bundle.transaction.is_some() || !std::mem::take(&mut self.loses_next_offer));
        #[cfg(test)]
        if let Some(key) = self.key_read_at_next_offer.take() {
            shared.tracking.cached.add(key.as_bytes());
        }
        let is_uncached = || !invalidates_without_locks(env, tracking, &bundle, bundle.all_commands());
        let is_placed = is_free
            && bundle.placement.take_place_if(bundle.is_logged, &shared.sequencer, &shared.tickets, is_uncached);
        if is_placed {
            if self.in_flight == 0 {
                self.progress_ms = env.now.steady_ms;
            }
            self.in_flight += 1;
            self.placed_read_keys += bundle.read_keys;
            metrics.stats.counters.bundles += 1;
            let others = bundle.participants.iter().filter(|owner| **owner != env.id);
            metrics.stats.counters.bundle_parts_sent += others.count() as u64;
        } else if !is_free {
            bundle.placement.withdraw();
        } else if bundle.is_logged {
            // The log must have no gap at the place that was given up.
            let mut empty = Box::<LogBatch>::default();
            empty.number = bundle.placement.taken().batch;
            io.post(CONTROL, Message::Log(empty));
        }
        for &owner in &bundle.participants {
            if owner == env.id {
                self.has_own_part = true;
            } else if shared.of(owner).bundles.needs_notification() {
                io.post(owner, Message::BundlesPending);
            }
        }
        if is_placed { Ok(()) } else { Err(bundle) }
    }

    /// Returns whether the drafted unit cannot run without locks now.
    fn needs_locks(&self, kind: UnitKind) -> bool {
        !self.draft.is_free(&self.summaries)
            || kind != UnitKind::Pipeline && self.draft.is_write_refused(&self.summaries, Refusal::MultiShardWrites)
    }

    fn are_keys_free(&self, bundle: &Bundle) -> bool {
        let is_free = |owner: &usize| {
            let part = &bundle.parts[*owner];
            let summary = &self.summaries[*owner];
            part.is_free(summary) && !part.is_write_refused(summary)
        };
        bundle.transaction.is_some() || Rule::LockCheck.is_omitted() || bundle.participants.iter().all(is_free)
    }
}

/// Returns whether commands may cause invalidations that have to precede their clients' later commands.
fn may_invalidate(env: &Env, traits: CombinedFlags) -> bool {
    traits.may_propagate() && env.shared.has_tracking_clients() && env.config.shards_pipeline_order
}

/// Returns whether some commands of a bundle without locks write a key that a client may cache.
#[inline]
fn invalidates_without_locks(env: &Env, tracking: &Tracking, bundle: &Bundle, commands: Range<usize>) -> bool {
    may_invalidate(env, bundle.traits)
        && bundle.transaction.is_none()
        && tracking.writes_cached_key(env, bundle.commands(commands))
}

fn is_paused_for(gates: &Gates, traits: CombinedFlags) -> bool {
    gates.paused && traits.may_propagate()
}

fn check_traits(env: &Env, gates: &Gates, traits: CombinedFlags) -> Outcome {
    if gates.guarded { env.check_node_state(traits, false) } else { Ok(()) }
}
