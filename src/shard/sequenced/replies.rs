//! Joins the results of a finished bundle into its clients' replies and its log batch.

use std::mem::{replace, take};
use std::ops::Range;
use std::sync::Arc;

use super::bundle::{Cut, FragmentResult, Output, Part, Unit, UnitKind};
use super::deferred::DeferredRead;
use super::placing::Placer;
use super::{Bundle, Sequenced};
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::{Transit, capacity_of};
use crate::commands::Error;
use crate::commands::split::Combine;
use crate::journal::log::{LogBatch, LogBlock, LogMark};
use crate::observe::stats::CallResult;
use crate::resp::{Mark, Out, Overflow, Writer};
use crate::session::batch::{Request, Response};
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::clients::memory::ClientMemory;
use crate::shard::data::Data;
use crate::shard::limits::{LONG_SLICE_NS, MIN_CREDIT_BYTES, SLICE_NS};
use crate::shard::pipeline::Dispatch;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::fairness::Fairness;
use crate::shard::pipeline::metrics::Metrics;
use crate::shard::replication::Replication;
use crate::shard::transactions::multi::execabort_error_for;
use crate::shard::{Env, Shard, ShardIo};

/// Reads one part's output in order.
#[derive(Default)]
struct Reader {
    output: Output,
    /// The number of keys left in the current fragment of a split command.
    keys_left: u32,
    // The next fragment and piece of the replies
    fragment: usize,
    piece: usize,
    /// The first piece that [`Reader::measure_piece`] has not seen.
    unmeasured: usize,
    reply_start: Mark,
    log_start: LogMark,
}

impl Reader {
    #[inline]
    fn next_piece(&mut self) -> Range<Mark> {
        let end = self.output.ends[self.piece];
        self.piece += 1;
        replace(&mut self.reply_start, end)..end
    }

    /// Returns the size of the first piece that has been neither read nor measured.
    fn measure_piece(&mut self) -> usize {
        let piece = self.unmeasured.max(self.piece);
        self.unmeasured = piece + 1;
        let ends = &self.output.ends;
        ends[piece].bytes - piece.checked_sub(1).map_or(0, |previous| ends[previous].bytes)
    }

    #[inline]
    fn copy(&self, piece: Range<Mark>, out: &mut Out) {
        if out.try_reserve(piece.end.bytes - piece.start.bytes) {
            out.append_range(&self.output.replies, piece);
        }
    }

    #[inline]
    fn copy_piece(&mut self, out: &mut Out) {
        let piece = self.next_piece();
        self.copy(piece, out);
    }

    /// Returns the next fragment's result, and adds its writes to `log`.
    #[inline]
    fn next_result(&mut self, log: &mut LogBlock) -> FragmentResult {
        let next = self.output.results[self.fragment];
        self.fragment += 1;
        if next.log_end != self.log_start {
            log.extend_range(&self.output.log, replace(&mut self.log_start, next.log_end)..next.log_end);
        }
        next
    }

    /// Passes one key of a split command. Returns whether it is the last key of its fragment.
    #[inline]
    fn pass_key(&mut self, part: &Part) -> bool {
        if self.keys_left == 0 {
            let start = self.fragment.checked_sub(1).map_or(0, |previous| part.fragments[previous].keys_end);
            self.keys_left = part.fragments[self.fragment].keys_end - start;
        }
        self.keys_left -= 1;
        self.keys_left == 0
    }
}

impl FragmentResult {
    /// Adds the result of another fragment of the same command.
    #[inline]
    fn add(&mut self, next: FragmentResult) {
        self.nanoseconds += next.nanoseconds;
        self.count += next.count;
        self.changed |= next.changed;
        self.overflow |= next.overflow;
        self.hold |= next.hold;
    }

    #[inline]
    fn response(&self) -> Response {
        let FragmentResult { nanoseconds, result, overflow, hold, .. } = *self;
        Response { nanoseconds, result, overflow, hold, ..Response::default() }
    }

    /// Returns the response of a command whose reply follows the first `bytes_before` bytes of `out`.
    #[inline]
    fn response_in(&self, out: &Out, bytes_before: usize) -> Response {
        let reply_bytes = u32::try_from(out.len() - bytes_before).unwrap_or(u32::MAX);
        let overflow = if out.is_incomplete() { Overflow::Headroom } else { self.overflow };
        Response { reply_bytes, overflow, ..self.response() }
    }
}

/// The state of joining one bundle.
#[derive(Default)]
pub(super) struct Joiner {
    /// The readers, indexed by shard.
    readers: Vec<Reader>,
    /// The next entry of [`Bundle::owners`].
    key: usize,
    /// The results of the current unit's commands.
    responses: Vec<Response>,
    /// The writes of the current unit.
    log: LogBlock,
    /// Whether any owner has recently served a light client.
    has_light_clients: bool,
    has_large_replies: bool,
    transit: Transit,
}

impl Joiner {
    /// Appends the writes of the command or block that was joined last to `log`.
    #[inline]
    fn move_writes(&mut self, bundle: &Bundle, log: &mut LogBatch) {
        if bundle.is_logged {
            log.append_block(&self.log);
            self.log.clear();
        }
    }

    /// Writes the reply of the bundle's next unit, which spans shards.
    #[inline]
    fn join_unit(&mut self, dispatch: &Dispatch, bundle: &Bundle, unit: &Unit, out: &mut Out) {
        self.responses.clear();
        let start = out.end();
        if unit.kind == UnitKind::Block {
            Writer::new(out, Default::default()).array(unit.commands.len());
        }
        for command in unit.commands.clone() {
            let before = out.len();
            let result = self.join_command(dispatch, bundle, command, out);
            self.responses.push(result.response_in(out, before));
        }
        if cfg!(debug_assertions) && !self.responses.iter().any(|response| response.overflow.is_some()) {
            out.debug_assert_values(start, 1..=1);
        }
    }

    #[inline]
    fn join_command(&mut self, dispatch: &Dispatch, bundle: &Bundle, command: usize, out: &mut Out) -> FragmentResult {
        let keys = match bundle.cuts[command] {
            Cut::Whole { owner } => {
                let reader = &mut self.readers[usize::from(owner)];
                reader.copy_piece(out);
                return reader.next_result(&mut self.log);
            }
            Cut::Split { keys } => self.key..self.key + keys as usize,
        };
        self.key = keys.end;
        let request = &bundle.batch().requests[command];
        let mut sum = FragmentResult::default();
        let Some(split) = dispatch.split(request.command) else { unreachable!("the command was split") };
        let args = bundle.batch().args(request);
        split.begin_reply(&mut Writer::new(out, request.origin.proto), &args);
        let owners = bundle.owners[keys].iter().map(|owner| usize::from(*owner));
        if self.has_large_replies && split.combine == Combine::Values {
            // A buffer that doubles would exceed the reply's credit.
            out.try_reserve(owners.clone().map(|owner| self.readers[owner].measure_piece()).sum());
        }
        for owner in owners {
            let reader = &mut self.readers[owner];
            if split.combine == Combine::Values {
                reader.copy_piece(out);
            }
            if reader.pass_key(&bundle.parts[owner]) {
                sum.add(reader.next_result(&mut self.log));
            }
        }
        split.end_reply(&mut Writer::new(out, request.origin.proto), sum.count as usize);
        if sum.changed && bundle.is_logged {
            self.log.enter(1, |batch| batch.command(request.origin.database.into(), &args));
        }
        sum
    }
}

/// Gives clients the replies of returned bundles, including those of deferred reads.
pub(in crate::shard) struct Responder<'a> {
    pub(super) env: &'a Env,
    pub(super) gates: &'a mut Gates,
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
    /// Answers consecutive units of one client, and appends their writes to `log`.
    fn answer_units(&mut self, bundle: &Arc<Bundle>, units: &[Unit], joiner: &mut Joiner, log: &mut LogBatch) {
        let mut connection = self.clients.remove(units[0].socket);
        if let Some(connection) = &mut connection {
            self.clients.ensure_output_buffer(&mut connection.client);
        }
        for unit in units {
            let client = connection.as_mut().map(|connection| &mut connection.client);
            match unit.kind {
                UnitKind::Pipeline => self.answer_pipeline(client, bundle, unit, joiner, log),
                UnitKind::Split | UnitKind::Block => {
                    self.answer_multi_shard(client, bundle, unit, joiner);
                    joiner.move_writes(bundle, log);
                }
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

    #[inline(never)]
    fn answer_pipeline(
        &mut self,
        mut client: Option<&mut Client>,
        bundle: &Arc<Bundle>,
        unit: &Unit,
        joiner: &mut Joiner,
        log: &mut LogBatch,
    ) {
        let requests = bundle.requests(unit);
        let mut nanoseconds = 0;
        for (command, request) in unit.commands.clone().zip(requests) {
            let Cut::Whole { owner } = bundle.cuts[command] else { unreachable!("a split command is a unit") };
            let result = joiner.readers[usize::from(owner)].next_result(&mut joiner.log);
            joiner.move_writes(bundle, log);
            let reader = &mut joiner.readers[usize::from(owner)];
            let sequence = request.origin.sequence;
            let piece = reader.next_piece();
            if result.is_deferred
                && let Some(copy) = reader.output.copies.pop_front()
            {
                let read = DeferredRead { command, sequence, copy, hold: result.hold };
                self.sequenced.deferred.push(unit.socket, bundle, read);
                continue;
            }
            let mut response = result.response();
            self.metrics.record(request.command, &response);
            let Some(client) = &mut client else { continue };
            let output = &mut client.output;
            let write = |out: &mut Out| {
                let start = out.end();
                let before = out.len();
                reader.copy(piece, out);
                response = result.response_in(out, before);
                if !response.overflow.is_some() {
                    out.debug_assert_values(start, 1..=1);
                }
            };
            if output.replies.answer_with(sequence, &mut output.ready, write) {
                output.overflow |= response.overflow;
            }
            nanoseconds += response.nanoseconds;
            self.charge_client(client, bundle, request, &response);
        }
        if let Some(client) = client {
            let yields = joiner.has_light_clients && requests.last().is_some_and(|request| request.origin.heavy);
            client.output.replies.window.note_time(nanoseconds, if yields { SLICE_NS } else { LONG_SLICE_NS });
        }
    }

    fn answer_multi_shard(&mut self, client: Option<&mut Client>, bundle: &Bundle, unit: &Unit, joiner: &mut Joiner) {
        if let Some(client) = client {
            let output = &mut client.output;
            if output
                .replies
                .answer_with(unit.sequence, &mut output.ready, |out| joiner.join_unit(self.dispatch, bundle, unit, out))
            {
                joiner.responses.iter().for_each(|response| output.overflow |= response.overflow);
            }
            for (request, response) in bundle.requests(unit).iter().zip(&joiner.responses) {
                self.charge_client(client, bundle, request, response);
            }
        } else {
            joiner.join_unit(self.dispatch, bundle, unit, &mut Out::default());
        }
        for (request, response) in bundle.requests(unit).iter().zip(&joiner.responses) {
            self.metrics.record(request.command, response);
            self.client_memory.note_remote_reply(self.gates, self.dispatch, request.command, response);
        }
        if unit.kind == UnitKind::Block {
            let nanoseconds = joiner.responses.iter().map(|response| response.nanoseconds).sum();
            self.metrics.stats.record_call(self.dispatch.exec_id.index(), nanoseconds, CallResult::Ok);
        }
    }

    #[inline]
    pub(super) fn charge_client(
        &mut self,
        client: &mut Client,
        bundle: &Bundle,
        request: &Request,
        response: &Response,
    ) {
        client.output.hold |= response.hold;
        client.traffic.usage.add(response.nanoseconds);
        if self.metrics.charge_and_should_observe(response.nanoseconds) {
            let args = bundle.batch().args(request);
            let bytes = response.reply_bytes as usize;
            self.metrics.observe(self.env, client, request.command, &args, response.nanoseconds, bytes);
        }
        self.replication.applier.note_result(client, request.command, response.result);
    }
}

impl Placer<'_> {
    /// Answers a unit that will not run.
    pub(super) fn refuse_unit(&mut self, bundle: &Bundle, unit: &Unit, error: &Error) {
        rare_path!("a sequenced unit is refused");
        let (id, error) = match unit.kind {
            UnitKind::Block => (self.dispatch.exec_id, execabort_error_for(error)),
            UnitKind::Pipeline | UnitKind::Split => (bundle.requests(unit)[0].command, error.clone()),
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

impl Shard {
    /// Handles a bundle of this shard whose parts have all finished.
    pub(in crate::shard) fn on_bundle_finished(&mut self, io: &mut ShardIo, bundle: Arc<Bundle>) {
        assert!(bundle.sender == self.env.id && self.sequenced.in_flight > 0, "a bundle returns that is not in flight");
        self.sequenced.in_flight -= 1;
        let mut joiner = take(&mut self.sequenced.joiner);
        joiner.readers.resize_with(self.env.shards(), Reader::default);
        joiner.transit.cover([capacity_of(&joiner.readers)]);
        let mut log = LogBatch::default();
        let mut reply_bytes = 0;
        joiner.key = 0;
        joiner.has_light_clients = false;
        for &owner in &bundle.participants {
            let output = take(&mut *bundle.parts[owner].output());
            assert_eq!(output.results.len(), bundle.parts[owner].fragments.len(), "a bundle returns before it has run");
            log.extend(&output.prelude);
            joiner.has_light_clients |= output.has_light_clients;
            reply_bytes += output.replies.buf.len();
            joiner.readers[owner] = Reader { output, ..Reader::default() };
        }
        joiner.has_large_replies = reply_bytes > threshold!(MIN_CREDIT_BYTES);
        self.sequenced.forecast.on_finished(bundle.read_keys, reply_bytes);
        let mut responder = self.responder();
        for units in bundle.units.chunk_by(|a, b| a.socket == b.socket) {
            responder.answer_units(&bundle, units, &mut joiner, &mut log);
        }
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
            self.log_sender().close_log(io);
            self.log_sender().send_batch(io, Some(Box::new(log)));
        }
        if let Some(transaction) = bundle.transaction {
            self.placer().unlock_bundle(io, transaction);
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
            gates: &mut self.gates,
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
