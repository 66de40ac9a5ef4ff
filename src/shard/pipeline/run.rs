//! Running a data command over this shard's keys, for a client of this shard or of another.

use super::call::Call;
use crate::base::provisional;
use crate::commands::Error;
use crate::keyspace::Stats;
use crate::observe::stats::CallResult;
use crate::resp::{Args, Out, Overflow, Writer};
use crate::session::batch::Response;
use crate::session::client::Client;
use crate::session::credit::Dropped;
use crate::session::hold::Hold;
use crate::shard::clients::credit::Need;
use crate::shard::mesh::backpressure;
use crate::shard::{Shard, ShardIo};
use crate::tracking::Reader;

/// Slower commands of many clients can make a tick so long that a group would take it for a hang.
const PULSE_AFTER_NANOSECONDS: u64 = 50_000;

impl Shard {
    /// Runs a command on the client's shard and records it.
    #[inline]
    pub(in crate::shard) fn execute_here(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        call: &Call,
        args: &Args<'_>,
    ) -> Result<(), Dropped> {
        let response = self.run_here(io, client, call, args)?;
        self.metrics.record_run(&self.env, &mut self.clients, client, call.id, args, &response);
        Ok(())
    }

    /// Runs a command on the client's shard, then the key-change hooks (WATCH, tracking, notifications).
    #[inline(always)]
    pub(in crate::shard) fn run_here(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        call: &Call,
        args: &Args<'_>,
    ) -> Result<Response, Dropped> {
        let mut response = if client.output.replies.is_empty() {
            self.clients.ensure_output_buffer(client);
            self.run_handler(call, args, &mut client.output.ready)
        } else {
            client.output.replies.stash(|out| self.run_handler(call, args, out))
        };
        if call.is_dropped(&response) {
            response = self.repeat_here(client, call, args, response)?;
        }
        client.note_overflow(response.overflow);
        client.output.hold |= response.hold;
        self.replication.applier.note_result(client, call.id, response.result);
        if call.visiting {
            self.tracking.invalidate_borrowed_changes(
                &self.env,
                &mut self.data,
                &mut self.clients,
                Some((self.env.id, client.socket)),
            );
        }
        if !self.data.keyspace().changes.is_empty() {
            let author = (self.env.id, client.socket);
            self.observed_keys().process_key_changes(io, Some(author));
            self.pubsub.flush_deferred(&mut self.clients, client);
            backpressure::apply(&mut self.clients, io, client);
        }
        if call.tracks {
            let sequence = client.output.replies.next_sequence().wrapping_sub(1);
            let reader = Reader::new(self.env.id, client.socket, sequence);
            self.remember_reads(io, call, args, reader);
        }
        Ok(response)
    }

    /// Runs a dropped command again if its client has credit.
    #[cold]
    fn repeat_here(
        &mut self,
        client: &mut Client,
        call: &Call,
        args: &Args<'_>,
        dropped: Response,
    ) -> Result<Response, Dropped> {
        let bytes = dropped.reply_bytes as usize;
        let replies = &mut client.output.replies;
        if !replies.is_empty() {
            replies.truncate_stashed_replies(replies.len() - 1);
            return Err(Dropped { bytes });
        }
        let need =
            if client.has_commands_in_flight() || client.paused_by.any() { Need::InFlight } else { Need::Command };
        if !self.client_memory.has_reply_credit(&self.env, client, need, bytes) {
            return Err(Dropped { bytes });
        }
        Ok(self.repeat_handler(call, args, dropped, &mut client.output.ready))
    }

    /// Runs a dropped command again, in a buffer of the measured size. The overflow stands if the node lacks that memory.
    #[cold]
    pub(in crate::shard) fn repeat_handler(
        &mut self,
        call: &Call,
        args: &Args<'_>,
        dropped: Response,
        out: &mut Out,
    ) -> Response {
        if !out.reserve_for_reply(self.dispatch.max_reply_bytes.min(dropped.reply_bytes as usize)) {
            return dropped;
        }
        self.run_handler(&Call { may_wait: false, ..*call }, args, out)
    }

    /// Returns the hits and misses so far, including those on borrowed keys.
    #[inline(always)]
    pub(in crate::shard) fn lookups(&mut self, call: &Call) -> Stats {
        if call.visiting {
            self.data.absorb_borrowed_stats();
        }
        self.data.keyspace().stats()
    }

    #[cold]
    pub(in crate::shard) fn forget_lookups_since(&mut self, call: &Call, earlier: Stats) {
        self.lookups(call);
        self.data.keyspace_mut().forget_lookups_since(earlier);
    }

    /// Runs a data command over this shard's keys.
    pub(in crate::shard) fn run_handler(&mut self, call: &Call, args: &Args<'_>, out: &mut Out) -> Response {
        let Call { id, proto, applied, .. } = *call;
        let start = out.end();
        let bytes_before = out.len();
        // The replies of a MULTI block count as one reply for the output limit.
        let max_bytes =
            if self.data.log().is_in_block() { 0 } else { out.len() }.saturating_add(self.dispatch.max_reply_bytes);
        let needs_admission = self.gates.guarded | self.gates.memory_limit | self.gates.cluster;
        let refused = if needs_admission { self.admit(call, args) } else { Ok(()) };
        let mut result = if refused.is_err() { CallResult::Rejected } else { CallResult::Ok };
        let overrides_expiry_mode = self.data.override_expiry_mode(&self.env, &self.gates, call);
        let mut changed = false;
        let may_be_slow = !self.dispatch.cost(id).is_bounded();
        if may_be_slow {
            self.env.set_busy_since(self.metrics.command_began());
        }
        let lookups_before = self.lookups(call);
        let outcome = out.write_reply(
            proto,
            max_bytes,
            #[inline(always)]
            |out| {
                refused?;
                let out = out.droppable_after(call.may_wait.then_some(start));
                let outcome;
                let counters = &mut self.metrics.stats.counters;
                (outcome, changed) = self.data.run(call, &self.dispatch, args, out, &self.env, counters);
                outcome
            },
        );
        if may_be_slow {
            self.env.set_busy_since(0);
        }
        if overrides_expiry_mode {
            if changed && !applied && self.env.role.is_replica() {
                self.data.note_own_expiries(&self.env, call, args);
            }
            self.data.reset_expiry_mode(&self.env, &self.gates);
        }
        self.data.throttle_for_snapshot(&mut self.gates);
        let overflow = match outcome {
            Ok(overflow) => overflow,
            Err(error) => {
                if self.write_failure(error, call, args, out) && result == CallResult::Ok {
                    result = CallResult::Failed;
                }
                Overflow::of(out.len(), max_bytes)
            }
        };
        out.debug_assert_values(start, i128::from(!call.blocks && !overflow.is_some())..=1);
        let mut reply_bytes = out.len() - bytes_before;
        if overflow == Overflow::Headroom && call.may_wait {
            reply_bytes = out.dropped_bytes();
            self.forget_lookups_since(call, lookups_before);
        }
        let reply_bytes = u32::try_from(reply_bytes).unwrap_or(u32::MAX);
        if needs_admission {
            out.count();
            provisional::settle();
        }
        // A refusal by a group's primary must not wait for the lease, whose absence may be its reason.
        let hold =
            if self.gates.holds_replies && !applied && !(result == CallResult::Rejected && self.env.leads_group()) {
                self.data.hold_for_reply(&self.env, self.dispatch.route(call.id), call, args, changed)
            } else {
                Hold::NONE
            };
        let nanoseconds = self.metrics.lap();
        if nanoseconds >= PULSE_AFTER_NANOSECONDS {
            self.env.shared.pulse(self.env.id);
        }
        Response { end: out.end(), nanoseconds, reply_bytes, result, overflow, deferred: false, hold }
    }

    /// Writes the reply of a command that has returned an error. Returns false if it only waits for the SSD tier.
    #[cold]
    #[inline(never)]
    fn write_failure(&mut self, error: Error, call: &Call, args: &Args<'_>, out: &mut Out) -> bool {
        let max_bytes = self.dispatch.max_reply_bytes;
        if let Some((stub, render)) = self.data.take_cold_read(&error, call, args, self.env.now, max_bytes) {
            out.attach_cold(stub, Some((render, args.request_bytes())));
            return false;
        }
        Writer::new(out, call.proto).error(error.message());
        self.metrics.stats.record_error(error.message());
        true
    }
}
