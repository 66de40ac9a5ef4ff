//! Deferred reads, which bound the memory and time of a bundle.
//!
//! An owner cannot make a placed bundle wait, and a pipeline's replies may be far larger than expected. So once a client
//! has used its [`Budget`], the owner returns a copy-on-write copy of each large collection that the client reads.
//! It does that for a dropped read too (`clients/replies.rs`). The client's shard runs the command on that copy when it has
//! room for the reply.
//!
//! Invariants
//! - The owner admits a deferred read and records the access. The copy and the bundle's time decide the reply.
//! - A deferred read holds no lock. It counts as in flight, so `SEQUENCED_KEYS_PER_CLIENT` bounds their number.

use std::collections::VecDeque;
use std::sync::Arc;

use super::part::{Output, Piece};
use super::replies::Responder;
use super::{Bundle, Sequenced};
use crate::base::clock::Now;
use crate::base::swarm::{rare_path, threshold};
use crate::keyspace::{CopyReader, KeyCopy};
use crate::observe::stats::CallResult;
use crate::resp::{Args, Mark, Out, Overflow, Writer};
use crate::runtime::SocketId;
use crate::session::batch::{Origin, Response};
use crate::session::client::{Client, PauseReason};
use crate::session::credit::{Dropped, ReplyCredit};
use crate::session::hold::Hold;
use crate::session::table::ClientTable;
use crate::shard::clients::credit::Need;
use crate::shard::clients::memory::ClientMemory;
use crate::shard::limits::{DEFERRED_READ_WAIT_MS, LONG_SLICE_NS, SLICE_NS, UNDEFERRED_REPLY_BYTES};
use crate::shard::pipeline::call::Call;
use crate::shard::{Env, Shard};

/// The reply bytes and the time that one part may use before reads are deferred.
pub(super) struct Budget {
    max_bytes: usize,
    client: Option<SocketId>,
    nanoseconds: u64,
    /// The part's reply bytes and time beyond which the current client's reads are deferred.
    bytes_limit: usize,
    nanoseconds_limit: u64,
}

impl Budget {
    pub(super) fn new(max_bytes: usize) -> Budget {
        Budget { max_bytes, client: None, nanoseconds: 0, bytes_limit: 0, nanoseconds_limit: 0 }
    }

    /// Begins commands of `client`, in a part that has `bytes` of replies. A client spends the budget only if it has
    /// contributed to the part's excess.
    #[inline]
    pub(super) fn begin_unit(&mut self, client: SocketId, bytes: usize) {
        if self.client.replace(client) != Some(client) {
            self.bytes_limit = self.max_bytes.max(bytes + threshold!(UNDEFERRED_REPLY_BYTES));
            self.nanoseconds_limit = LONG_SLICE_NS.max(self.nanoseconds + SLICE_NS);
        }
    }

    #[inline]
    pub(super) fn is_spent(&self, bytes: usize) -> bool {
        bytes > self.bytes_limit || self.nanoseconds > self.nanoseconds_limit
    }

    #[inline]
    pub(super) fn charge(&mut self, nanoseconds: u64) {
        self.nanoseconds += nanoseconds;
    }
}

pub(super) struct DeferredRead {
    /// The read's index in its bundle.
    pub command: usize,
    pub origin: Origin,
    pub copy: KeyCopy,
    pub hold: Hold,
}

/// One client's deferred reads from one bundle, in order. There is at least one.
struct Queue {
    socket: SocketId,
    bundle: Arc<Bundle>,
    reads: VecDeque<DeferredRead>,
}

/// The deferred reads of this shard's clients.
#[derive(Default)]
pub(super) struct DeferredReads {
    queues: VecDeque<Queue>,
    reader: Option<CopyReader>,
}

impl DeferredReads {
    pub(super) fn push(&mut self, bundle: &Arc<Bundle>, read: DeferredRead) {
        let socket = read.origin.socket;
        match self.queues.back_mut() {
            Some(queue) if queue.socket == socket && Arc::ptr_eq(&queue.bundle, bundle) => queue.reads.push_back(read),
            _ => self.queues.push_back(Queue { socket, bundle: bundle.clone(), reads: [read].into() }),
        }
    }

    pub(super) fn trim(&mut self) {
        self.reader = None;
    }
}

impl Responder<'_> {
    /// Runs deferred reads for one time slice. Their clients take turns.
    #[cold]
    pub(in crate::shard) fn run_deferred_reads(&mut self) {
        self.metrics.begin_command();
        let slice_end = self.fairness.slice_end(self.metrics);
        for _ in 0..self.sequenced.deferred.queues.len() {
            let Some(mut queue) = self.sequenced.deferred.queues.pop_front() else { break };
            if let Some(mut connection) = self.clients.remove(queue.socket) {
                self.run_queue(&mut connection.client, &mut queue, slice_end);
                self.clients.insert(connection);
                if !queue.reads.is_empty() {
                    self.sequenced.deferred.queues.push_back(queue);
                }
            }
            if self.metrics.command_began() > slice_end || self.client_memory.is_tick_full() {
                break;
            }
        }
    }

    fn run_queue(&mut self, client: &mut Client, queue: &mut Queue, slice_end: u64) {
        let mut bytes = 0;
        while bytes <= self.client_memory.turn_bytes()
            && self.metrics.command_began() <= slice_end
            && self.client_memory.is_due(self.env, client, queue)
            && let Some(read) = queue.reads.front_mut()
            && let Some(response) = self.run_deferred_read(client, &queue.bundle, read)
        {
            let command = read.command;
            queue.reads.pop_front();
            self.metrics.record(queue.bundle.entries[command].id, &response);
            self.charge_client(client, &queue.bundle, command, &response);
            client.output.replies.window.note_time(response.nanoseconds, LONG_SLICE_NS);
            self.clients.on_remote_reply(&self.env.commands, client);
            bytes += response.reply_bytes as usize;
        }
    }

    /// Answers a deferred read. Returns `None` if it waits for credit instead.
    fn run_deferred_read(&mut self, client: &mut Client, bundle: &Bundle, read: &mut DeferredRead) -> Option<Response> {
        rare_path!("a read is deferred");
        let mut out = self.clients.take_buffer();
        let mut response = self.read_copy(bundle, read, &mut out, Some(Mark::default()));
        if response.overflow == Overflow::Headroom {
            let bytes = out.dropped_bytes();
            if !self.client_memory.has_reply_credit(self.env, client, Need::InFlight, bytes) {
                rare_path!("a deferred read waits for credit");
                self.client_memory.await_credit_in_flight(self.env, client, Need::InFlight, Dropped { bytes });
                return None;
            }
            if out.reserve_for_reply(bytes.min(self.dispatch.max_reply_bytes)) {
                response = self.read_copy(bundle, read, &mut out, None);
            }
        }
        let reply = Mark::default()..out.share_long_reply(Mark::default());
        self.clients.ensure_output_buffer(client);
        if client.output.replies.answer(read.origin.sequence, &out, reply, &mut client.output.ready) {
            client.output.overflow |= response.overflow;
        }
        self.clients.recycle(out);
        self.metrics.stats.counters.deferred_reads += 1;
        Some(Response { nanoseconds: self.metrics.lap(), ..response })
    }

    /// Writes a deferred read's reply into an empty buffer.
    fn read_copy(
        &mut self,
        bundle: &Bundle,
        read: &mut DeferredRead,
        out: &mut Out,
        droppable: Option<Mark>,
    ) -> Response {
        let call = Call::of_sequenced(&self.env.commands, &read.origin, bundle.entries[read.command].id);
        let reader = self.sequenced.deferred.reader.get_or_insert_with(|| self.data.keyspace_mut().new_copy_reader());
        let mut response = Response { hold: read.hold, ..Response::default() };
        self.env.set_busy_since(self.metrics.command_began());
        let outcome = out.write_reply(call.proto, self.dispatch.max_reply_bytes, |out| {
            let args = bundle.args(read.command);
            let now = Now { unix_ms: bundle.now_ms, ..self.env.now };
            reader.read(&mut read.copy, now, |keys| {
                self.data.read_from(keys, &call, &args, out.droppable_after(droppable))
            })
        });
        self.env.set_busy_since(0);
        response.overflow = outcome.unwrap_or_else(|error| {
            Writer::new(out, call.proto).error(error.message());
            self.metrics.stats.record_error(error.message());
            response.result = CallResult::Failed;
            Overflow::None
        });
        out.debug_assert_values(Mark::default(), i128::from(!response.overflow.is_some())..=1);
        Response { reply_bytes: u32::try_from(out.len()).unwrap_or(u32::MAX), ..response }
    }
}

impl Shard {
    /// Copies the key of a read instead of running it. Returns `None` if the command or its value does not qualify.
    #[cold]
    pub(super) fn defer_read(&mut self, call: &Call, args: &Args<'_>, output: &mut Output) -> Option<Piece> {
        // An import source sees expired keys.
        let hash = call.hash.filter(|_| self.dispatch.cost(call.id).reads_one_value() && !self.gates.import_mode)?;
        if !self.data.keyspace().is_large_collection(call.database, hash, args.get(1)) {
            return None;
        }
        let access = Call {
            handler: |ctx, args| {
                ctx.keys.expire_fields(args.get(1), std::iter::empty());
                ctx.keys.touch(args.get(1));
                // A placeholder, which the joiner skips.
                ctx.out.null();
                Ok(())
            },
            may_wait: false,
            ..*call
        };
        let piece = Piece::of(self.run_handler(&access, args, &mut output.replies), &output.replies);
        let is_deferred = piece.result == CallResult::Ok;
        if is_deferred {
            output.extras().copies.push_back(self.data.keyspace_mut().copy_key(call.database, hash, args.get(1)));
        }
        Some(Piece { is_deferred, ..piece })
    }
}

impl ClientMemory {
    fn is_due(&self, env: &Env, client: &Client, queue: &Queue) -> bool {
        let output = &client.output;
        // Replies that wait for this one may be what postpones the client, so they do not count.
        let is_behind = client.paused_by.has(PauseReason::OUTPUT)
            && output.unread_bytes() > self.turn_bytes()
            && env.now.steady_ms.abs_diff(output.sent_ms) < DEFERRED_READ_WAIT_MS;
        !is_behind
            && client.credit.reply != ReplyCredit::Awaited
            && queue.reads.front().is_some_and(|read| output.replies.is_next(read.origin.sequence))
    }
}

impl Sequenced {
    #[inline]
    pub(in crate::shard) fn has_deferred_reads(&self) -> bool {
        !self.deferred.queues.is_empty()
    }

    /// Returns whether a deferred read can run, or has lost its client.
    pub(in crate::shard) fn is_deferred_read_due(
        &self,
        env: &Env,
        clients: &ClientTable,
        client_memory: &ClientMemory,
    ) -> bool {
        let is_due =
            |queue: &Queue| clients.get(queue.socket).is_none_or(|client| client_memory.is_due(env, client, queue));
        self.deferred.queues.iter().any(is_due)
    }
}
