//! The owner's side: catches up with the placed bundles, and reports the parts that have run.

use std::mem::{replace, take};

use super::Bundle;
use super::omission::Rule;
use super::order::{Incoming, Offer, Place};
use crate::journal::log::LogBatch;
use crate::shard::data::eviction::Demand;
use crate::shard::mesh::backpressure::may_run_remote_commands;
use crate::shard::{Env, Message, Shard, ShardIo};
use crate::transaction::summary::Refusal;

impl Shard {
    /// Runs the bundles that must take effect before an event or a message that has just arrived.
    #[inline]
    pub(in crate::shard) fn catch_up(&mut self, io: &mut ShardIo) {
        if !self.transactions.locks.incoming.is_empty() && !Rule::CatchUp.is_omitted() {
            self.run_bundles(io);
        }
    }

    /// Runs this shard's fragments of all bundles that have a place.
    #[inline]
    pub(in crate::shard) fn run_bundles(&mut self, io: &mut ShardIo) {
        if !self.transactions.locks.incoming.is_empty() {
            let limit = Place::next(&self.env.shared.sequencer, &self.env.shared.tickets);
            while let Some((offer, prelude)) = self.transactions.locks.incoming.begin_next(limit) {
                match &offer {
                    Offer::Bundle(bundle) => self.run_part(io, bundle, prelude),
                    Offer::Wave(wave) => self.run_wave(io, wave),
                }
                self.transactions.locks.incoming.end(&offer);
                self.sequenced.finished.push(offer);
            }
        }
        // A request may also have waited for a bundle that was withdrawn.
        self.transactions.locks.resume_after_bundles();
    }

    fn run_part(&mut self, io: &mut ShardIo, bundle: &Bundle, mut prelude: LogBatch) {
        if !self.data.keyspace().changes.is_empty() {
            self.observed_keys().process_key_changes(io, None);
        }
        let part = &bundle.parts[self.env.id];
        let mut output = take(&mut *part.output());
        debug_assert!(bundle.placement.place().is_some(), "a bundle runs without a place");
        assert!(output.pieces.is_empty(), "a shard runs its part of a bundle twice");
        assert!(bundle.is_logged || prelude.is_empty(), "a prelude would not reach the log");
        if bundle.is_logged {
            self.data.move_log_to(&mut prelude);
            output.extras().prelude = prelude;
        }
        let now_ms = replace(&mut self.env.now.unix_ms, bundle.now_ms);
        let unit_steps = self.run_fragments(io, bundle, part, &mut output);
        self.env.now.unix_ms = now_ms;
        output.has_light_clients = self.fairness.has_light_clients(self.env.now.steady_ms);
        *part.output() = output;
        if self.gates.memory_limit && bundle.writes {
            // Evict where the keys were written, as for single-key commands. The sender has decided about OOM.
            // One call evicts a bounded number of keys, so each step gets its own.
            for _ in 0..unit_steps {
                _ = self.evictor().make_room_for(bundle.traits.flags());
            }
        }
    }

    /// Publishes whether bundles may write to this shard. They could not wait here for the log, a snapshot or an
    /// outbox, and their invalidations would not all leave at one moment. A wave has no client to wait for eviction.
    #[inline]
    pub(in crate::shard) fn publish_write_refusal(&mut self, io: &mut ShardIo) {
        let refusal = if self.sequenced.awaits_listeners(&self.env, io)
            || !may_run_remote_commands(&self.env, &self.gates, io)
            || self.gates.full && self.env.role.is_replica() && self.evictor().holds_back(Demand::default())
        {
            Refusal::AllWrites
        } else if self.tracking.may_invalidate(&self.env) {
            Refusal::MultiShardWrites
        } else {
            Refusal::None
        };
        self.transactions.lock_table().summary().set_refusal(refusal);
    }

    /// Reports the parts that have run in this tick. Their results may reveal any earlier write, so the shard's log
    /// batch must be closed.
    #[inline]
    pub(in crate::shard) fn finish_parts(&mut self, io: &mut ShardIo) {
        if self.sequenced.finished.is_empty() {
            return;
        }
        let mut finished = take(&mut self.sequenced.finished);
        for offer in finished.drain(..) {
            match offer {
                Offer::Bundle(bundle) if !bundle.finish_part() => {}
                Offer::Bundle(bundle) if bundle.sender == self.env.id => self.on_bundle_finished(io, bundle),
                Offer::Bundle(bundle) => io.post(bundle.sender, Message::BundleFinished(bundle)),
                Offer::Wave(wave) => self.finish_wave(io, &wave),
            }
        }
        self.sequenced.finished = finished;
    }
}

impl Incoming {
    /// Moves the writes of a batch that has just been numbered into the prelude of a bundle, if that bundle has a lower
    /// number but runs after them.
    #[inline]
    pub(in crate::shard) fn keep_writes_before_bundles(&mut self, env: &Env, batch: &mut LogBatch) {
        if !self.is_empty()
            && let Some(prelude) = self.prelude_below(batch.number)
        {
            env.shared.sequencer.withdraw(batch);
            prelude.extend(batch);
            batch.clear();
        }
    }
}
