//! The owner's side: catches up with the placed bundles, and runs its fragments of them.

use std::convert::Infallible;
use std::mem::{replace, take};

use super::Bundle;
use super::bundle::{Cut, FragmentResult, Output, Part, UnitKind};
use super::deferred::Budget;
use super::omission::Rule;
use super::order::{Incoming, Offer, Place};
use crate::base::swarm::threshold;
use crate::commands::split::{Combine, Split};
use crate::journal::log::LogBatch;
use crate::keyspace::{KeyHash, PREFETCH_BATCH};
use crate::resp::Args;
use crate::session::hold::Hold;
use crate::shard::data::eviction::Demand;
use crate::shard::limits::FRAGMENT_KEYS;
use crate::shard::mesh::backpressure::may_run_remote_commands;
use crate::shard::pipeline::call::Call;
use crate::shard::{Env, Message, Shard, ShardIo};
use crate::tracking::Reader;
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
        assert!(output.results.is_empty(), "a shard runs its part of a bundle twice");
        assert!(bundle.is_logged || prelude.is_empty(), "a prelude would not reach the log");
        if bundle.is_logged {
            self.data.move_log_to(&mut prelude);
            output.prelude = prelude;
        }
        let now_ms = replace(&mut self.env.now.unix_ms, bundle.now_ms);
        self.run_fragments(io, bundle, part, &mut output);
        output.log.count_growth();
        self.env.now.unix_ms = now_ms;
        output.has_light_clients = self.fairness.has_light_clients(self.env.now.steady_ms);
        *part.output() = output;
        if self.gates.memory_limit && bundle.writes {
            // Evict where the keys were written, as for single-key commands. The sender has decided about OOM.
            // One call evicts a bounded number of keys, so each fragment gets its own.
            for _ in part.fragments.iter().filter(|fragment| fragment.kind != UnitKind::Pipeline) {
                _ = self.evictor().make_room_for(bundle.traits.flags());
            }
        }
    }

    fn run_fragments(&mut self, io: &mut ShardIo, bundle: &Bundle, part: &Part, output: &mut Output) {
        let max_reply_bytes = self.dispatch.max_reply_bytes;
        let mut prefetched = 0;
        let mut unit = u32::MAX;
        let mut first_piece = 0;
        let mut unit_limit = 0;
        let mut budget = Budget::default();
        let turn_bytes = self.client_memory.turn_bytes();
        let mut arguments = &part.arguments[..];
        self.metrics.begin_command();
        for (fragment, keys) in part.fragments() {
            let request = &bundle.batch().requests[fragment.command as usize];
            while prefetched < keys.end.min(keys.start + threshold!(FRAGMENT_KEYS)) {
                let start = prefetched.max(keys.start);
                prefetched = part.hashes.len().min(start + PREFETCH_BATCH);
                self.data.keyspace().prefetch(request.origin.database.into(), &part.hashes[start..prefetched]);
            }
            let Some(call) = Call::of_request(&self.env.commands, request, false) else {
                unreachable!("only data commands are sequenced");
            };
            let args = bundle.batch().args(request);
            let mut sequence = request.origin.sequence;
            let result = if fragment.kind == UnitKind::Pipeline {
                self.metrics.stats.counters.remote_commands_executed += u64::from(bundle.sender != self.env.id);
                let call = Call { hash: Some(part.hashes[keys.start]), ..call };
                let credit =
                    || self.client_memory.credit_to_run(&self.env, self.data.keyspace(), call.id, call.database, &args);
                let defers = budget.is_spent_by(request.origin.socket, output.replies.buf.len(), turn_bytes)
                    || self.gates.large_replies && credit().is_some();
                let result = if defers && let Some(result) = self.defer_read(&call, &args, output) {
                    result
                } else {
                    self.run_whole(&call, &args, output)
                };
                budget.charge(result.nanoseconds);
                if bundle.is_logged {
                    // These entries already have any MULTI that they need, so they count as one command.
                    output.log.enter(1, |batch| self.data.move_log_to(batch));
                }
                result
            } else {
                if replace(&mut unit, fragment.unit) != fragment.unit {
                    // The output limit applies to each unit's reply, and not to the part's.
                    first_piece = output.ends.len();
                    unit_limit = max_reply_bytes.saturating_add(output.replies.len());
                }
                sequence = bundle.units[unit as usize].sequence;
                let indexes = match bundle.cuts[fragment.command as usize] {
                    Cut::Split { .. } => arguments.split_off(..keys.len()),
                    Cut::Whole { .. } => None,
                };
                self.dispatch.max_reply_bytes = unit_limit;
                let result = self.run_in_block(bundle, &call, &args, &part.hashes[keys], indexes, output);
                self.dispatch.max_reply_bytes = max_reply_bytes;
                // A replica finds the failures of its primary's commands in their replies.
                if result.overflow.is_some() && !(call.applied && indexes.is_none()) {
                    // The unit's client will be closed, so its reply leaves the room to other clients.
                    output.empty_pieces_from(first_piece);
                    first_piece = output.ends.len();
                    unit_limit = 0;
                }
                result
            };
            output.results.push(FragmentResult { log_end: output.log.end(), ..result });
            output.count();
            let socket = request.origin.socket;
            if !self.data.keyspace().changes.is_empty() {
                self.observed_keys().process_request_changes(io, (bundle.sender, socket), sequence);
            }
            if call.tracks {
                self.read_tracker().remember_reads(
                    io,
                    &call,
                    &args,
                    Reader::new(bundle.sender, socket, request.origin.sequence),
                );
            }
        }
    }

    /// Runs a fragment of a multi-shard unit. Inside a block, a command is not admitted a second time, and its writes
    /// are kept apart. `arguments` has the indexes of the keys if the command is split.
    #[inline]
    fn run_in_block(
        &mut self,
        bundle: &Bundle,
        call: &Call,
        args: &Args<'_>,
        hashes: &[KeyHash],
        arguments: Option<&[u32]>,
        output: &mut Output,
    ) -> FragmentResult {
        self.data.log_mut().begin_block(take(&mut output.log));
        let result = match self.dispatch.split(call.id).zip(arguments) {
            Some((split, arguments)) => self.run_split(call, args, split, (hashes, arguments), output),
            None => self.run_whole(&Call { hash: Some(hashes[0]), ..*call }, args, output),
        };
        output.log = self.data.log_mut().leave_block();
        if !bundle.is_logged && output.log.bytes() > 0 {
            self.data.log_mut().enter_block(take(&mut output.log));
        }
        result
    }

    /// Runs a command whose keys are all on this shard.
    #[inline]
    pub(super) fn run_whole(&mut self, call: &Call, args: &Args<'_>, output: &mut Output) -> FragmentResult {
        let response = self.run_handler(call, args, &mut output.replies);
        output.ends.push(response.end);
        FragmentResult {
            nanoseconds: response.nanoseconds,
            result: response.result,
            overflow: response.overflow,
            hold: response.hold,
            ..FragmentResult::default()
        }
    }

    /// Runs a split command for some of its keys.
    #[inline]
    fn run_split(
        &mut self,
        call: &Call,
        args: &Args<'_>,
        split: Split,
        (hashes, arguments): (&[KeyHash], &[u32]),
        output: &mut Output,
    ) -> FragmentResult {
        let Output { replies, ends, .. } = output;
        let overrides_expiry_mode = self.data.override_expiry_mode(&self.env, &self.gates, call);
        let mut count = 0;
        let mut changed = false;
        let Ok(overflow) = replies.write_reply::<Infallible>(call.proto, self.dispatch.max_reply_bytes, |out| {
            changed = self.data.run_for_keys(call, out, self.env.now, |ctx| {
                for (hash, argument) in hashes.iter().zip(arguments) {
                    ctx.keys.hint_hash(args.get(*argument as usize), *hash);
                    count += u32::from((split.run_key)(ctx, args, *argument as usize));
                    if split.combine == Combine::Values {
                        ends.push(ctx.out.mark().into());
                    }
                }
            });
            Ok(())
        });
        if overrides_expiry_mode {
            self.data.reset_expiry_mode(&self.env, &self.pauses);
        }
        let holds = self.gates.holds_replies && !call.applied;
        let hold = if holds { self.data.hold_for_keys(&self.env, hashes, changed) } else { Hold::NONE };
        FragmentResult { nanoseconds: self.metrics.lap(), count, changed, overflow, hold, ..FragmentResult::default() }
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
                Offer::Wave(wave) => self.placer().finish_wave(io, &wave),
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
