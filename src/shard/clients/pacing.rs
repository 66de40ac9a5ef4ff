//! Pauses clients that do not read their replies.
//!
//! Any client is paused at [`OUTPUT_PAUSE_BYTES`]. While the node's budget is used up (`memory.rs`), a client that is
//! behind with reading is also *paced*: its next turn begins only when its socket has room for as much output as its
//! last turn produced. A client that reads nearly always has that room. One that does not read ends up with its replies
//! in the kernel, and with at most one turn's output in the node.
//!
//! A client may write a whole pipeline before it reads, and would wait forever if neither side read. So the node *reads
//! ahead*: it buffers the input of a paced client that has stopped reading, or runs that input if the replies are
//! smaller, as far as the limit on backlogs allows.
//!
//! Invariants
//! - A paced client that is paused is in the [`Pacer`]'s list, because no event reports room in a socket.
//! - Subscribers and monitors are never paced, as pausing their commands would not stop their output.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

use tracing::warn;

use super::memory::{ClientMemory, safe_bytes};
use crate::runtime::SocketId;
use crate::session::client::{Client, Connection, PauseReason};
use crate::session::pacing::{Flow, LongPipeline, Paced, ReadAhead, Window};
use crate::session::table::ClientTable;
use crate::shard::limits::{
    BUDGET_USED_UP_MS, LONG_PIPELINE_BYTES, MIN_OUTPUT_PER_TICK_BYTES, MIN_READ_AHEAD_CHARGE_BYTES, OUTPUT_PAUSE_BYTES,
    OUTPUT_PER_TURN_BYTES, PACED_POLL, PACED_POLLS_PER_MS, PACED_TURN_BYTES, READ_AHEAD_RATIO, SMALL_OUTPUT_BYTES,
    STALLED_INPUT_BYTES, STALLED_MS, TICK_HOLD_MS,
};
use crate::shard::{Env, Shard, ShardIo};

/// One shard's limits on the output that it produces, and its paced clients that wait.
#[derive(Default)]
pub(in crate::shard) struct Pacer {
    /// The output that clients have produced or ordered in this tick, and the amount after which further turns wait for
    /// the next tick. Only a flush shows which clients read.
    tick_bytes: usize,
    max_tick_bytes: usize,
    /// When a tick last began with room for output.
    opened_ms: u64,
    /// When the budget was last found used up, if that was within [`BUDGET_USED_UP_MS`].
    used_up_ms: Option<u64>,
    /// When to check each waiting client's socket again, with the socket's index and generation.
    polls: BinaryHeap<Reverse<(Instant, u32, u32)>>,
}

impl Pacer {
    pub(super) fn set_budget(&mut self, budget: usize) {
        self.max_tick_bytes = if budget == 0 { usize::MAX } else { (budget / 8).max(MIN_OUTPUT_PER_TICK_BYTES) };
        self.used_up_ms = None;
    }

    /// Returns the output after which a client's turn ends.
    #[inline]
    pub(in crate::shard) fn turn_bytes(&self, client: &Client) -> usize {
        match &client.output.paced {
            Some(paced) => paced.turn_bytes,
            None if self.used_up_ms.is_some() => *PACED_TURN_BYTES.start(),
            None => OUTPUT_PER_TURN_BYTES,
        }
    }

    #[inline]
    pub(in crate::shard) fn note_output(&mut self, bytes: usize) {
        self.tick_bytes = self.tick_bytes.saturating_add(bytes);
    }

    /// Returns whether further turns must wait for the next tick.
    #[inline]
    pub(in crate::shard) fn is_tick_full(&self) -> bool {
        self.tick_bytes > self.max_tick_bytes
    }

    /// Lets further turns run in this tick.
    pub(in crate::shard) fn reopen_tick(&mut self) {
        self.tick_bytes = 0;
    }

    /// Returns whether the sequenced commands in flight, with replies of `expected_bytes`, leave no room for a turn.
    #[inline]
    pub(in crate::shard) fn waits_for_bundles(&self, now_ms: u64, expected_bytes: usize) -> bool {
        expected_bytes > self.max_tick_bytes && now_ms.abs_diff(self.opened_ms) < TICK_HOLD_MS
    }

    /// Begins a tick, in which the expected replies of the sequenced commands in flight count as output.
    #[inline]
    pub(in crate::shard) fn begin_tick(&mut self, now_ms: u64, expected_bytes: usize) {
        if self.waits_for_bundles(now_ms, expected_bytes) {
            self.tick_bytes = expected_bytes;
        } else {
            (self.tick_bytes, self.opened_ms) = (expected_bytes.min(self.max_tick_bytes / 2), now_ms);
        }
        self.used_up_ms = self.used_up_ms.filter(|since_ms| now_ms.abs_diff(*since_ms) < BUDGET_USED_UP_MS);
    }

    /// Adds the waiting clients whose sockets are due for a check to the flush list.
    #[inline]
    pub(super) fn flush_due(&mut self, clients: &mut ClientTable) {
        if self.polls.is_empty() {
            return;
        }
        let now = Instant::now();
        while let Some(&Reverse((_, index, generation))) = self.polls.peek().filter(|poll| poll.0.0 <= now) {
            self.polls.pop();
            clients.with_client(SocketId { index, generation }, |clients, client| {
                if let Some(paced) = &mut client.output.paced {
                    paced.is_polled = false;
                    clients.mark_for_flush(client);
                }
            });
        }
    }

    /// Asks for a tick when the next check is due.
    #[inline]
    pub(super) fn set_timer(&self, io: &mut ShardIo) {
        if let Some(Reverse((due, ..))) = self.polls.peek() {
            io.wake_within(due.saturating_duration_since(Instant::now()).max(*PACED_POLL.start()));
        }
    }

    /// Schedules the next check of a paused client. The interval grows with the time that it has waited.
    fn poll_later(&mut self, env: &Env, socket: SocketId, paced: &mut Paced) {
        let now = Instant::now();
        let waited = now - *paced.paused_since.get_or_insert(now);
        if !std::mem::replace(&mut paced.is_polled, true) {
            let spread_ms = (self.polls.len() / PACED_POLLS_PER_MS).next_power_of_two();
            let longest = Duration::from_millis(spread_ms as u64).max(*PACED_POLL.end());
            let mut due = now + (waited / 4).clamp(*PACED_POLL.start(), longest);
            if waited / 4 >= longest {
                // Clients that have waited for long share their ticks, so that the shard sleeps in between.
                let phase_ns = (due - env.shared.started).as_nanos() % PACED_POLL.end().as_nanos();
                due -= Duration::from_nanos(phase_ns as u64);
            }
            self.polls.push(Reverse((due, socket.index, socket.generation)));
        }
    }
}

impl ClientMemory {
    /// Returns the buffered input at which a paused client's socket is no longer read.
    #[inline]
    pub(super) fn max_stalled_input(&self, env: &Env, client: &Client) -> usize {
        let may_grow =
            |paced: &Paced| paced.read_ahead.is_some_and(|ahead| ahead.is_growing) && self.may_read_ahead(env, paced);
        if client.paused_by.has(PauseReason::OUTPUT) && client.output.paced.as_deref().is_some_and(may_grow) {
            max_read_ahead(env)
        } else {
            STALLED_INPUT_BYTES
        }
    }

    /// Sizes a client's window for replies from other shards by the replies that have just arrived.
    #[inline]
    pub(super) fn adjust_window(&self, client: &mut Client) {
        if self.limits.budget == 0 {
            client.output.replies.window = Window::default();
        } else {
            let room_bytes = self.pacer.turn_bytes(client);
            client.output.replies.window.adjust(room_bytes);
        }
    }

    fn may_read_ahead(&self, env: &Env, paced: &Paced) -> bool {
        match paced.long {
            // A buffer may take twice the size of its content.
            Some(_) => paced.held_bytes < LONG_PIPELINE_BYTES.min(safe_bytes(env) / 2).max(self.limits.backlog(env)),
            None => env.shared.client_totals.backlog_bytes() < self.limits.backlog(env),
        }
    }

    /// Returns whether the budget applies to a client. With `maxmemory-clients`, a client that does not read is closed
    /// instead, as in Redis.
    fn may_pace(&self, client: &Client) -> bool {
        self.limits.budget > 0 && (self.limits.total == 0 || client.session.no_evict) && !client.is_listening()
    }
}

/// Pauses or resumes a client that is not paced, and that has `pending` bytes of output.
#[inline]
pub(super) fn pause_at_fixed_limit(env: &Env, clients: &mut ClientTable, client: &mut Client, pending: usize) {
    if pending > OUTPUT_PAUSE_BYTES {
        client.paused_by.add(PauseReason::OUTPUT);
    } else if pending < OUTPUT_PAUSE_BYTES / 2 {
        clients.resume(&env.commands, client, PauseReason::OUTPUT);
    }
}

impl Shard {
    /// Pauses or resumes a client that has just been flushed, and charges it. `was_sending` says that an earlier send
    /// is still in flight.
    pub(super) fn pace(&mut self, io: &mut ShardIo, connection: &mut Connection, was_sending: bool) {
        let Shard { env, clients, client_memory: memory, pubsub, .. } = self;
        let Connection { input, client } = connection;
        let pending = client.output_bytes();
        let is_behind = was_sending || pending > SMALL_OUTPUT_BYTES;
        if !memory.may_pace(client) {
            client.output.paced = None;
        } else if is_behind {
            if memory.is_used_up(env) {
                memory.pacer.used_up_ms = Some(env.now_ms);
            }
            if client.output.paced.is_none() && (memory.pacer.used_up_ms.is_some() || pending > OUTPUT_PAUSE_BYTES) {
                let turn_bytes = *PACED_TURN_BYTES.start();
                let paced = Paced {
                    turn_bytes,
                    burst_bytes: pending,
                    paused_since: None,
                    is_polled: false,
                    read_ahead: None,
                    held_bytes: 0,
                    long: None,
                };
                (client.output.paced, client.output.is_charged) = (Some(Box::new(paced)), true);
            }
        }
        let Some(mut paced) = client.output.paced.take() else {
            pause_at_fixed_limit(env, clients, client, pending);
            return memory.charge(env, pubsub.registry(), io, connection);
        };
        if is_behind && !was_sending {
            paced.burst_bytes = pending;
        }
        let has_room = !is_behind && has_room_for_turn(io, client.socket, &mut paced);
        if has_room {
            let ahead = paced.read_ahead.filter(|_| input.bytes.len() >= STALLED_INPUT_BYTES);
            paced.read_ahead = ahead.map(|ahead| ReadAhead { is_growing: false, ..ahead });
        }
        if has_room || read_ahead(env, memory, clients, io, &mut paced, input.bytes.len(), client) {
            paced.paused_since = None;
            clients.resume(&env.commands, client, PauseReason::OUTPUT);
        } else {
            client.paused_by.add(PauseReason::OUTPUT);
            client.output.replies.shrink();
            memory.pacer.poll_later(env, client.socket, &mut paced);
        }
        let has_caught_up = has_room && input.bytes.is_empty() && client.output.replies.is_empty();
        client.output.paced = (!has_caught_up).then_some(paced);
        memory.charge(env, pubsub.registry(), io, connection);
    }
}

/// Returns whether a socket can take the output of another turn, and sizes that turn.
fn has_room_for_turn(io: &mut ShardIo, socket: SocketId, paced: &mut Paced) -> bool {
    let Some(buffer) = io.send_buffer(socket) else { return true };
    let room = buffer.capacity.saturating_sub(buffer.queued);
    paced.turn_bytes = (room / 4).clamp(*PACED_TURN_BYTES.start(), *PACED_TURN_BYTES.end());
    // The kernel's figures include its own overhead. A reply that is larger than the buffer must begin before the
    // buffer is empty, or a fast reader would have to wait.
    room >= (paced.burst_bytes + paced.burst_bytes / 8).min(buffer.capacity / 4 * 3)
}

fn max_read_ahead(env: &Env) -> usize {
    OUTPUT_PAUSE_BYTES.min(env.config.client_query_buffer_limit as usize / 2)
}

/// Keeps a client that writes without reading from blocking, if there is room. Returns whether its `buffered` bytes of
/// input should run now. Otherwise more of its input is buffered.
fn read_ahead(
    env: &Env,
    memory: &ClientMemory,
    clients: &mut ClientTable,
    io: &mut ShardIo,
    paced: &mut Paced,
    buffered: usize,
    client: &Client,
) -> bool {
    let pending = client.output_bytes();
    let is_growing = paced.read_ahead.is_some_and(|ahead| ahead.is_growing);
    let is_stalled = env.now_ms.abs_diff(client.output.sent_ms) >= STALLED_MS;
    if buffered < STALLED_INPUT_BYTES || !(is_growing || is_stalled && io.unread_bytes(client.socket) > 0) {
        return false;
    }
    paced.held_bytes = buffered + pending;
    if paced.long.is_none() && !memory.may_read_ahead(env, paced) {
        paced.long = LongPipeline::claim();
    }
    if !memory.may_read_ahead(env, paced) {
        if let Some(ahead) = paced.read_ahead.as_mut().filter(|ahead| !ahead.has_warned) {
            ahead.has_warned = true;
            warn!(
                "Client id={} addr={} sends commands without reading the replies, and there is no memory for more. It \
                 waits until it reads. Use shorter pipelines, or read while writing.",
                client.id,
                client.address()
            );
        }
        return false;
    }
    let commands = client.traffic.received_bytes.saturating_sub(buffered as u64);
    let flow = Flow { commands, replies: client.traffic.sent_bytes + pending as u64 };
    let base_bytes = buffered.min(MIN_READ_AHEAD_CHARGE_BYTES) + pending;
    let first = ReadAhead { base_bytes, base_flow: flow, is_growing: true, has_warned: false };
    let ahead = paced.read_ahead.get_or_insert(first);
    ahead.is_growing = true;
    // Mostly hold whichever has been smaller so far, commands or replies. The other keeps a share, because the rest of
    // the pipeline may differ.
    let enough = match flow.expands(ahead.base_flow) {
        true => pending.max(paced.burst_bytes).saturating_mul(READ_AHEAD_RATIO),
        false => pending / READ_AHEAD_RATIO,
    };
    if buffered < max_read_ahead(env) && !io.is_receiving(client.socket) {
        // Serving the client restarts its receive.
        clients.schedule(client.socket);
    }
    paced.turn_bytes = *PACED_TURN_BYTES.end();
    pending < OUTPUT_PAUSE_BYTES && buffered >= enough.min(max_read_ahead(env))
}
