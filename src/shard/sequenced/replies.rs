//! Joins the results of a finished bundle into its clients' replies and its log batch.

use std::mem::{replace, take};
use std::sync::Arc;

use super::Bundle;
use super::bundle::{FragmentResult, Output, Unit, UnitKind};
use crate::commands::Error;
use crate::commands::split::Combine;
use crate::journal::log::{LogBatch, LogBlock, LogMark};
use crate::observe::stats::CallResult;
use crate::resp::{Mark, Out, Overflow, Writer};
use crate::session::batch::Response;
use crate::session::client::Client;
use crate::shard::limits::{LONG_SLICE_NS, SLICE_NS};
use crate::shard::transactions::multi::execabort_error_for;
use crate::shard::{Shard, ShardIo};

/// Reads one part's output in order.
#[derive(Default)]
struct Reader {
    output: Output,
    // The next key, fragment and piece of the replies
    key: u32,
    fragment: usize,
    piece: usize,
    reply_start: Mark,
    log_start: LogMark,
}

impl Reader {
    #[inline]
    fn copy_piece(&mut self, out: &mut Out) {
        let end = self.output.ends[self.piece];
        self.piece += 1;
        let start = replace(&mut self.reply_start, end);
        if out.try_reserve(end.bytes - start.bytes) {
            out.append_range(&self.output.replies, start..end);
        }
    }

    /// Adds the next fragment's result to that of its command, and its writes to `log`.
    #[inline]
    fn add_result(&mut self, sum: &mut FragmentResult, log: &mut LogBlock) {
        let next = &self.output.results[self.fragment];
        self.fragment += 1;
        sum.nanoseconds += next.nanoseconds;
        sum.count += next.count;
        sum.changed |= next.changed;
        sum.overflow |= next.overflow;
        sum.hold |= next.hold;
        sum.result = next.result;
        if next.log_end != self.log_start {
            log.extend_range(&self.output.log, replace(&mut self.log_start, next.log_end)..next.log_end);
        }
    }
}

/// The state of joining one bundle.
#[derive(Default)]
pub(super) struct Joiner {
    /// The readers, indexed by shard.
    readers: Vec<Reader>,
    /// The results of the current unit's commands.
    responses: Vec<Response>,
    /// The writes of the current unit.
    log: LogBlock,
    /// Whether any owner has recently served a light client.
    has_light_clients: bool,
}

impl Joiner {
    /// Writes the reply of the bundle's next unit.
    #[inline]
    fn join_unit(&mut self, bundle: &Bundle, unit: &Unit, out: &mut Out) {
        self.responses.clear();
        if unit.kind == UnitKind::Block {
            Writer::new(out, Default::default()).array(unit.commands.len());
        }
        for command in unit.commands.clone() {
            let before = out.len();
            let FragmentResult { nanoseconds, result, overflow, hold, .. } = self.join_command(bundle, command, out);
            let reply_bytes = u32::try_from(out.len() - before).unwrap_or(u32::MAX);
            let overflow = if out.is_incomplete() { Overflow::Headroom } else { overflow };
            self.responses.push(Response { nanoseconds, reply_bytes, result, overflow, hold, ..Response::default() });
        }
    }

    #[inline]
    fn join_command(&mut self, bundle: &Bundle, command: usize, out: &mut Out) -> FragmentResult {
        let (cut, request) = (&bundle.cuts[command], &bundle.batch().requests[command]);
        let owners = bundle.owners[cut.owners.clone()].iter().map(|owner| usize::from(*owner));
        let mut sum = FragmentResult::default();
        let Some(split) = cut.split else {
            for owner in owners {
                let reader = &mut self.readers[owner];
                reader.copy_piece(out);
                reader.key = bundle.parts[owner].fragments[reader.fragment].keys_end;
                reader.add_result(&mut sum, &mut self.log);
            }
            return sum;
        };
        let args = bundle.batch().args(request);
        split.begin_reply(&mut Writer::new(out, request.origin.proto), &args);
        for owner in owners {
            let reader = &mut self.readers[owner];
            if split.combine == Combine::Values {
                reader.copy_piece(out);
            }
            reader.key += 1;
            if reader.key == bundle.parts[owner].fragments[reader.fragment].keys_end {
                reader.add_result(&mut sum, &mut self.log);
            }
        }
        split.end_reply(&mut Writer::new(out, request.origin.proto), sum.count as usize);
        if sum.changed && bundle.is_logged {
            self.log.enter(1, |batch| batch.command(request.origin.database.into(), &args));
        }
        sum
    }
}

impl Shard {
    /// Handles a bundle of this shard whose parts have all finished.
    pub(in crate::shard) fn on_bundle_finished(&mut self, io: &mut ShardIo, bundle: Arc<Bundle>) {
        assert!(bundle.sender == self.env.id && self.sequenced.in_flight > 0, "a bundle returns that is not in flight");
        self.sequenced.in_flight -= 1;
        let mut joiner = take(&mut self.sequenced.joiner);
        joiner.readers.resize_with(self.env.shards(), Reader::default);
        let (mut log, mut reply_bytes) = (LogBatch::default(), 0);
        joiner.has_light_clients = false;
        for &owner in &bundle.participants {
            let output = take(&mut *bundle.parts[owner].output());
            assert_eq!(output.results.len(), bundle.parts[owner].fragments.len(), "a bundle returns before it has run");
            log.extend(&output.prelude);
            joiner.has_light_clients |= output.has_light_clients;
            reply_bytes += output.replies.buf.len();
            joiner.readers[owner] = Reader { output, ..Reader::default() };
        }
        self.sequenced.forecast.on_finished(bundle.read_keys, reply_bytes);
        for units in bundle.units.chunk_by(|a, b| a.socket == b.socket) {
            self.answer_units(&bundle, units, &mut joiner, &mut log);
        }
        self.client_memory.note_replies(reply_bytes, self.env.now_ms);
        for &owner in &bundle.participants {
            let mut output = take(&mut joiner.readers[owner].output);
            debug_assert_eq!(joiner.readers[owner].fragment, output.results.len(), "a fragment was not joined");
            output.clear();
            *bundle.parts[owner].output() = output;
        }
        self.sequenced.joiner = joiner;
        if let Some(place) = bundle.placement.place().filter(|_| bundle.is_logged) {
            log.number = place.batch;
            self.env.shared.sequencer.submit(&log);
            // Sending flushes all posted messages, and those may reveal this shard's own writes.
            self.close_log(io);
            self.send_batch(io, Some(Box::new(log)));
        }
        if let Some(transaction) = bundle.transaction {
            self.unlock_bundle(io, transaction);
        }
        // An owner may not have dropped its reference yet, and then frees the bundle.
        if let Some(bundle) = Arc::into_inner(bundle) {
            self.sequenced.recycle(bundle);
        }
    }

    /// Answers consecutive units of one client, and appends their writes to `log`.
    fn answer_units(&mut self, bundle: &Bundle, units: &[Unit], joiner: &mut Joiner, log: &mut LogBatch) {
        let mut connection = self.clients.remove(units[0].socket);
        for unit in units {
            match &mut connection {
                Some(connection) => self.answer_unit(&mut connection.client, bundle, unit, joiner),
                None => joiner.join_unit(bundle, unit, &mut Out::default()),
            }
            for (request, response) in bundle.requests(unit).iter().zip(&joiner.responses) {
                self.metrics.record(request.command, response);
            }
            if unit.kind == UnitKind::Block {
                let nanoseconds = joiner.responses.iter().map(|response| response.nanoseconds).sum();
                self.metrics.stats.record_call(self.dispatch.exec_id.index(), nanoseconds, CallResult::Ok);
            }
            if bundle.is_logged {
                log.append_block(&joiner.log);
                joiner.log.clear();
            }
        }
        if let Some(mut connection) = connection {
            if !connection.client.is_heavy() {
                self.fairness.note_light_client();
            }
            self.clients.on_remote_reply(&self.env.commands, &mut connection.client);
            self.clients.insert(connection);
        }
    }

    #[inline]
    fn answer_unit(&mut self, client: &mut Client, bundle: &Bundle, unit: &Unit, joiner: &mut Joiner) {
        self.clients.ensure_output_buffer(client);
        let output = &mut client.output;
        let is_wanted =
            output.replies.answer_with(unit.sequence, &mut output.ready, |out| joiner.join_unit(bundle, unit, out));
        for (request, response) in bundle.requests(unit).iter().zip(&joiner.responses) {
            if is_wanted {
                client.output.overflow |= response.overflow;
            }
            if unit.kind == UnitKind::Single {
                let yields = joiner.has_light_clients && request.origin.heavy;
                client
                    .output
                    .replies
                    .window
                    .note_time(response.nanoseconds, if yields { SLICE_NS } else { LONG_SLICE_NS });
            }
            client.output.hold |= response.hold;
            client.traffic.usage.add(response.nanoseconds);
            if self.metrics.charge_and_should_observe(response.nanoseconds) {
                let (args, bytes) = (bundle.batch().args(request), response.reply_bytes as usize);
                self.metrics.observe(&self.env, client, request.command, &args, response.nanoseconds, bytes);
            }
            self.replication.applier.note_result(client, request.command, response.result);
        }
    }

    /// Answers a unit that will not run.
    pub(super) fn refuse_unit(&mut self, bundle: &Bundle, unit: &Unit, error: &Error) {
        let (id, error) = match unit.kind {
            UnitKind::Block => (self.dispatch.exec_id, execabort_error_for(error)),
            UnitKind::Single | UnitKind::Split => (bundle.requests(unit)[0].command, error.clone()),
        };
        self.metrics.stats.record_rejected(id.index());
        self.metrics.stats.record_error(error.message());
        self.clients.with_client(unit.socket, |clients, client| {
            let write = |out: &mut Out| Writer::new(out, Default::default()).error(error.message());
            client.output.replies.answer_with(unit.sequence, &mut client.output.ready, write);
            clients.on_remote_reply(&self.env.commands, client);
        });
    }
}
