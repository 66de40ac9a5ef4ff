//! Gives the replies of a finished bundle to its clients, and sends its log batch.

use std::mem::take;
use std::ops::Range;
use std::sync::Arc;

use super::bundle::{Cut, Unit, UnitKind};
use super::deferred::DeferredRead;
use super::joining::Joiner;
use super::{Bundle, Sequenced};
use crate::base::swarm::rare_path;
use crate::commands::Error;
use crate::observe::stats::CallResult;
use crate::resp::{Out, Overflow, Writer};
use crate::session::batch::{Origin, Response};
use crate::session::client::Client;
use crate::session::credit::Dropped;
use crate::session::table::ClientTable;
use crate::shard::clients::credit::Need;
use crate::shard::clients::memory::ClientMemory;
use crate::shard::data::Data;
use crate::shard::limits::{KEY_ENTRY_BYTES, LONG_SLICE_NS, SLICE_NS};
use crate::shard::pipeline::Dispatch;
use crate::shard::pipeline::fairness::Fairness;
use crate::shard::pipeline::metrics::Metrics;
use crate::shard::replication::Replication;
use crate::shard::transactions::multi::execabort_error_for;
use crate::shard::{Env, Shard, ShardIo};

/// Consecutive replies of a pipeline that were written together.
#[derive(Default)]
struct Written {
    count: usize,
    /// The sum of their times, overflows and holds.
    total: Response,
    last: Response,
    /// Whether the last command must be observed.
    is_observed: bool,
}

/// Gives clients the replies of returned bundles, including those of deferred reads.
pub(in crate::shard) struct Responder<'a> {
    pub(super) env: &'a Env,
    pub(super) dispatch: &'a Dispatch,
    pub(super) data: &'a mut Data,
    pub(super) clients: &'a mut ClientTable,
    pub(super) client_memory: &'a mut ClientMemory,
    pub(super) fairness: &'a mut Fairness,
    pub(super) replication: &'a mut Replication,
    pub(super) metrics: &'a mut Metrics,
    pub(super) sequenced: &'a mut Sequenced,
}

impl Responder<'_> {
    /// Answers consecutive units of one client.
    fn answer_units(&mut self, bundle: &Arc<Bundle>, units: &[Unit], joiner: &mut Joiner) {
        let Some(mut connection) = self.clients.remove(units[0].socket()) else {
            return units.iter().for_each(|unit| self.discard_unit(bundle, unit, joiner));
        };
        let client = &mut connection.client;
        self.clients.ensure_output_buffer(client);
        for unit in units {
            match unit.kind {
                UnitKind::Pipeline => self.answer_pipeline(client, bundle, unit, joiner),
                UnitKind::Split | UnitKind::Block => self.answer_multi_shard(client, bundle, unit, joiner),
            }
        }
        if !client.is_heavy() {
            self.fairness.note_light_client();
        }
        self.clients.on_remote_reply(&self.env.commands, client);
        self.clients.insert(connection);
    }

    /// Logs and counts the commands of a client that has gone.
    #[cold]
    fn discard_unit(&mut self, bundle: &Bundle, unit: &Unit, joiner: &mut Joiner) {
        if unit.kind != UnitKind::Pipeline {
            joiner.join_unit(self.dispatch, bundle, unit, &mut Out::default());
            return self.record_multi_shard(bundle, unit, joiner);
        }
        for entry in &bundle.entries[unit.commands.clone()] {
            let has_run = joiner.take_copy(entry).is_none();
            let response = joiner.join_pipelined(entry, None);
            if has_run {
                self.metrics.record(entry.id, &response);
            }
        }
    }

    #[inline(never)]
    fn answer_pipeline(&mut self, client: &mut Client, bundle: &Arc<Bundle>, unit: &Unit, joiner: &mut Joiner) {
        let mut nanoseconds = 0;
        let mut command = unit.commands.start;
        while command < unit.commands.end {
            let sequence = unit.sequence_of(command);
            if joiner.has_deferred_reads
                && let Some(copy) = joiner.take_copy(&bundle.entries[command])
            {
                let hold = joiner.join_pipelined(&bundle.entries[command], None).hold;
                let read = DeferredRead { command, origin: Origin { sequence, ..unit.origin }, copy, hold };
                self.sequenced.deferred.push(bundle, read);
                command += 1;
                continue;
            }
            let count = if joiner.has_deferred_reads { 1 } else { unit.commands.end - command };
            let mut written = Written::default();
            let output = &mut client.output;
            let is_wanted = output.replies.answer_series(sequence, count, &mut output.ready, |out, max_count| {
                written = self.write_series(bundle, command..command + max_count, joiner, out);
                written.count
            });
            if is_wanted {
                output.overflow |= written.total.overflow;
            }
            command += written.count;
            nanoseconds += written.total.nanoseconds;
            client.output.hold |= written.total.hold;
            client.traffic.usage.add(written.total.nanoseconds);
            self.report(client, bundle, command - 1, &written.last, written.is_observed);
        }
        let yields = joiner.has_light_clients && unit.origin.heavy;
        client.output.replies.window.note_time(nanoseconds, if yields { SLICE_NS } else { LONG_SLICE_NS });
    }

    /// Writes and counts the replies of pipelined commands. Stops after one that must be observed.
    #[inline(always)]
    fn write_series(&mut self, bundle: &Bundle, commands: Range<usize>, joiner: &mut Joiner, out: &mut Out) -> Written {
        let start = out.end();
        let mut written = Written::default();
        for entry in &bundle.entries[commands] {
            let response = joiner.join_pipelined(entry, Some(out));
            self.metrics.record(entry.id, &response);
            written.count += 1;
            written.total.nanoseconds += response.nanoseconds;
            written.total.overflow |= response.overflow;
            written.total.hold |= response.hold;
            written.last = response;
            if self.metrics.charge_and_should_observe(response.nanoseconds) {
                written.is_observed = true;
                break;
            }
        }
        if out.is_incomplete() {
            written.total.overflow = Overflow::Headroom;
        }
        if !written.total.overflow.is_some() {
            out.debug_assert_values(start, written.count as i128..=written.count as i128);
        }
        written
    }

    fn answer_multi_shard(&mut self, client: &mut Client, bundle: &Bundle, unit: &Unit, joiner: &mut Joiner) {
        let output = &mut client.output;
        let mut is_dropped = false;
        let is_wanted = output.replies.answer_with(unit.origin.sequence, &mut output.ready, |out| {
            let start = out.end();
            joiner.join_unit(self.dispatch, bundle, unit, out);
            is_dropped = unit.may_wait && joiner.responses[0].overflow == Overflow::Headroom;
            if is_dropped {
                out.truncate(start);
            }
        });
        if is_dropped {
            // A transaction measures the reply without a copy of the values.
            let args = bundle.args(unit.commands.start);
            let entry = &bundle.entries[unit.commands.start];
            let origin = Origin { has_counted_lookups: matches!(entry.cut, Cut::Split { .. }), ..unit.origin };
            let command = (origin, entry.id, &args);
            let dropped = Dropped { bytes: args.len() * KEY_ENTRY_BYTES };
            return self.client_memory.retry_with_credit(self.env, client, command, Need::EntriesInFlight, dropped);
        }
        if is_wanted {
            joiner.responses.iter().for_each(|response| output.overflow |= response.overflow);
        }
        for (command, response) in unit.commands.clone().zip(&joiner.responses) {
            self.charge_client(client, bundle, command, response);
        }
        self.record_multi_shard(bundle, unit, joiner);
    }

    /// Counts the commands of the unit that was joined last.
    #[inline]
    fn record_multi_shard(&mut self, bundle: &Bundle, unit: &Unit, joiner: &Joiner) {
        for (entry, response) in bundle.entries[unit.commands.clone()].iter().zip(&joiner.responses) {
            self.metrics.record(entry.id, response);
        }
        if unit.kind == UnitKind::Block {
            let nanoseconds = joiner.responses.iter().map(|response| response.nanoseconds).sum();
            self.metrics.stats.record_call(self.dispatch.exec_id.index(), nanoseconds, CallResult::Ok);
        }
    }

    #[inline]
    pub(super) fn charge_client(&mut self, client: &mut Client, bundle: &Bundle, command: usize, response: &Response) {
        client.output.hold |= response.hold;
        client.traffic.usage.add(response.nanoseconds);
        let is_observed = self.metrics.charge_and_should_observe(response.nanoseconds);
        self.report(client, bundle, command, response, is_observed);
    }

    /// Shows a finished command to the command logs if `is_observed`, and its failure to the replica's link if it came
    /// from the primary. Such a command is never part of a longer series.
    #[inline]
    fn report(&mut self, client: &Client, bundle: &Bundle, command: usize, response: &Response, is_observed: bool) {
        let id = bundle.entries[command].id;
        if is_observed {
            let bytes = response.reply_bytes as usize;
            self.metrics.observe(self.env, client, id, &bundle.args(command), response.nanoseconds, bytes);
        }
        self.replication.applier.note_result(client, id, response.result);
    }
}

impl Shard {
    /// Answers a unit that will not run.
    pub(super) fn refuse_unit(&mut self, bundle: &Bundle, unit: &Unit, error: &Error) {
        rare_path!("a sequenced unit is refused");
        let (id, error) = match unit.kind {
            UnitKind::Block => (self.dispatch.exec_id, execabort_error_for(error)),
            UnitKind::Pipeline | UnitKind::Split => (bundle.entries[unit.commands.start].id, error.clone()),
        };
        self.metrics.stats.record_rejected(id.index());
        self.metrics.stats.record_error(error.message());
        self.clients.with_client(unit.socket(), |clients, client| {
            let write = |out: &mut Out| Writer::new(out, Default::default()).error(error.message());
            client.output.replies.answer_with(unit.origin.sequence, &mut client.output.ready, write);
            clients.on_remote_reply(&self.env.commands, client);
        });
    }

    /// Handles a bundle of this shard whose parts have all finished.
    pub(in crate::shard) fn on_bundle_finished(&mut self, io: &mut ShardIo, bundle: Arc<Bundle>) {
        assert!(bundle.sender == self.env.id && self.sequenced.in_flight > 0, "a bundle returns that is not in flight");
        self.sequenced.in_flight -= 1;
        self.sequenced.placed_read_keys -= bundle.read_keys;
        self.sequenced.progress_ms = self.env.now.steady_ms;
        let mut joiner = take(&mut self.sequenced.joiner);
        joiner.begin(&bundle, self.env.shards());
        let mut responder = self.responder();
        for units in bundle.units.chunk_by(|a, b| a.socket() == b.socket()) {
            responder.answer_units(&bundle, units, &mut joiner);
        }
        let mut log = joiner.end(&bundle);
        self.sequenced.joiner = joiner;
        if let Some(place) = bundle.placement.place().filter(|_| bundle.is_logged) {
            log.number = place.batch;
            self.env.shared.sequencer.submit(&log);
            // Sending flushes all posted messages, and those may reveal this shard's own writes.
            self.close_log(io);
            self.send_log_batch(io, Some(Box::new(log)));
        }
        if let Some(transaction) = bundle.transaction {
            self.unlock_bundle(io, transaction);
        }
        // An owner may not have dropped its reference yet, and then frees the bundle.
        if let Some(bundle) = Arc::into_inner(bundle) {
            self.sequenced.recycle(bundle);
        }
    }

    #[inline]
    pub(in crate::shard) fn responder(&mut self) -> Responder<'_> {
        Responder {
            env: &self.env,
            dispatch: &self.dispatch,
            data: &mut self.data,
            clients: &mut self.clients,
            client_memory: &mut self.client_memory,
            fairness: &mut self.fairness,
            replication: &mut self.replication,
            metrics: &mut self.metrics,
            sequenced: &mut self.sequenced,
        }
    }
}
