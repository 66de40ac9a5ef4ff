//! Postpones the commands of a client that does not read its replies, and decides when its input is accepted.
//!
//! Many clients write a whole pipeline before they read, so the node must keep receiving, or each would wait for the
//! other. It holds the commands or their replies, whichever are smaller: a client's unread output may exceed the common
//! limit by the bytes that it has written since it last read. So plain writes are never postponed.
//!
//! Invariants
//! - A socket that is not read either belongs to a client that waits for the node, or is in [`UnreadSockets`].
//! - A client waits for headroom only until `evicting.rs` has closed it or others.

use super::memory::ClientMemory;
use crate::base::swarm::threshold;
use crate::runtime::SocketId;
use crate::runtime::limits::FIRST_RECEIVE_BYTES;
use crate::session::client::{Client, Connection, Input, PauseReason};
use crate::session::table::ClientTable;
use crate::shard::limits::{INPUT_POLL, OUTPUT_PAUSE_BYTES, STALLED_INPUT_BYTES, STALLED_MS};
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
        let written = if self.headroom.is_exhausted() { 0 } else { client.output.written_bytes };
        let is_behind = output_bytes > written + if was_postponed { limit / 2 } else { limit };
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
        } else if input.len() < if self.limits_intake { FIRST_RECEIVE_BYTES } else { threshold!(STALLED_INPUT_BYTES) } {
            true
        } else if is_query_buffer_full(env, input) {
            return false;
        } else if client.paused_by.has(PauseReason::BLOCKED) {
            !self.headroom.is_exhausted()
        } else if client.paused_by.has(PauseReason::OUTPUT)
            || client.paused_by.has(PauseReason::MEMORY) && client.output.sending_bytes > 0
        {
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
