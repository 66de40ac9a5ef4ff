//! Postpones the commands of a client that does not read its replies, and decides when its input is accepted.
//!
//! Many clients write a whole pipeline before they read, so the node must keep receiving, or each would wait for the
//! other. It holds the commands or their replies, whichever are smaller: a client's unread output may exceed the common
//! limit by its *credit*, the bytes that it has written since it last read. So plain writes are never postponed.
//!
//! Invariants
//! - A socket that is not read either belongs to a client that waits for the node, or is in [`UnreadSockets`].
//! - A client waits for headroom only until `evicting.rs` has closed it or others.

use super::memory::ClientMemory;
use crate::base::swarm::threshold;
use crate::base::transit;
use crate::resp::Overflow;
use crate::runtime::SocketId;
use crate::session::client::{Client, Connection, Input, PauseReason};
use crate::session::table::ClientTable;
use crate::shard::limits::{
    CLOSABLE_AFTER_MS, HEADROOM_STEP_BYTES, INPUT_POLL, MAX_VALUE_WAIT_MS, OUTPUT_PAUSE_BYTES, STALLED_INPUT_BYTES,
    STALLED_MS, WAITING_VALUE_DIVISOR,
};
use crate::shard::{Env, ShardIo};

/// The sockets that are not read until their clients stall or headroom is freed. No event reports either.
#[derive(Default)]
pub(super) struct UnreadSockets {
    sockets: Vec<SocketId>,
    polled_ms: u64,
    /// The size of the largest value that waits for headroom.
    pub wanted_bytes: usize,
}

impl UnreadSockets {
    pub(super) fn add(&mut self, client: &mut Client) {
        if !std::mem::replace(&mut client.output.is_polled, true) {
            self.sockets.push(client.socket);
        }
    }
}

impl ClientMemory {
    /// Postpones or resumes a client that has `output_bytes` of unread output.
    #[inline]
    pub(super) fn postpone_or_resume(
        &self,
        env: &Env,
        clients: &mut ClientTable,
        Connection { input, client }: &mut Connection,
        output_bytes: usize,
    ) {
        let was_postponed = client.paused_by.has(PauseReason::OUTPUT);
        if output_bytes <= self.pause_bytes && !was_postponed || client.session.modes.from_primary {
            return;
        }
        // Postponing a subscriber's commands would not stop its messages.
        let limit = if client.is_listening() { self.pause_bytes.max(OUTPUT_PAUSE_BYTES) } else { self.pause_bytes };
        let credit = if self.headroom.is_exhausted() { 0 } else { client.output.credit_bytes };
        let is_behind = output_bytes > credit + if was_postponed { limit / 2 } else { limit };
        let postpones = (is_behind || client.output.missed_invalidations) && !is_query_buffer_full(env, input);
        if postpones == was_postponed {
            return;
        }
        if postpones {
            client.paused_by.add(PauseReason::OUTPUT);
        } else {
            client.paused_by.remove(PauseReason::OUTPUT);
            clients.yield_turn(client);
        }
        clients.mark_for_flush(client);
    }

    /// Returns whether a client's socket may be read now.
    #[inline]
    pub(super) fn accepts_input(&mut self, env: &Env, Connection { input, client }: &mut Connection) -> bool {
        let accepts = if !client.paused_by.any() && input.later.is_empty() {
            self.has_room_for_value(env, input, client)
        } else if input.len() < threshold!(STALLED_INPUT_BYTES) {
            true
        } else if is_query_buffer_full(env, input) {
            return false;
        } else if client.paused_by.has(PauseReason::BLOCKED) {
            !self.headroom.is_exhausted()
        } else if client.paused_by.has(PauseReason::OUTPUT) {
            // TCP can hold back a client that still reads.
            let is_stalled =
                client.output.sending_bytes > 0 && env.now.steady_ms.abs_diff(client.output.sent_ms) >= STALLED_MS;
            is_stalled && !self.headroom.is_exhausted()
        } else {
            return false;
        };
        if !accepts {
            self.unread.add(client);
        }
        accepts
    }

    /// Returns false if a client has announced a large value that must wait for headroom. Many clients can then write
    /// such values one after another, where they would not fit side by side. If waiting does not help, the client is
    /// marked to be closed.
    #[inline]
    pub(in crate::shard) fn has_room_for_value(&mut self, env: &Env, input: &mut Input, client: &mut Client) -> bool {
        let arrived_bytes = input.len();
        let Some(value) = input.parser.large().filter(|value| value.received() == 0) else { return true };
        let bytes = value.missing();
        if arrived_bytes >= bytes / WAITING_VALUE_DIVISOR || client.session.modes.from_primary {
            return true;
        }
        if bytes as u64 >= HEADROOM_STEP_BYTES {
            self.read_headroom();
        }
        let waited_ms = env.now.steady_ms.abs_diff(client.traffic.active_ms);
        // By then, the clients that could be closed for it have been.
        let is_overdue = waited_ms > CLOSABLE_AFTER_MS;
        if self.headroom.admits_value(bytes, is_overdue) && transit::may_allocate(bytes) {
            // The headroom has no room for the copies of a buffer that grows.
            value.set_trusted(bytes > self.headroom.half() / 2);
            return true;
        }
        if waited_ms >= MAX_VALUE_WAIT_MS || bytes > self.headroom.bytes {
            client.output.overflow = Overflow::Headroom;
        } else {
            client.output.held_ms = env.now.steady_ms;
            self.unread.wanted_bytes = self.unread.wanted_bytes.max(bytes);
        }
        false
    }

    /// Schedules the clients whose sockets are not read for another check.
    #[inline]
    pub(super) fn poll_unread_sockets(&mut self, env: &Env, clients: &mut ClientTable, io: &mut ShardIo) {
        let unread = &mut self.unread;
        if unread.sockets.is_empty() {
            return;
        }
        if u128::from(env.now.steady_ms.abs_diff(unread.polled_ms)) < INPUT_POLL.as_millis() {
            return io.wake_within(INPUT_POLL);
        }
        (unread.polled_ms, unread.wanted_bytes) = (env.now.steady_ms, 0);
        for socket in unread.sockets.drain(..) {
            if let Some(connection) = clients.get_mut(socket) {
                connection.client.output.is_polled = false;
                clients.schedule(socket);
            }
        }
        self.read_headroom();
    }
}

/// Returns whether a client's input nears `client-query-buffer-limit`. One tick can receive megabytes more.
fn is_query_buffer_full(env: &Env, input: &Input) -> bool {
    let limit = env.config.client_query_buffer_limit as usize;
    input.len() >= limit - limit / 8
}
