//! Lets requests wait in their sockets until they have [credit](super::credit).
//!
//! While the headroom is tight, a shard receives only the first bytes of a request, which is enough for most reads and
//! for an operator. The size of the rest is unknown, so the client takes new credit whenever its input has doubled. A
//! large value announces its size, and takes credit for all of it and for its copies in the log.

use super::credit::Need;
use super::memory::{ClientMemory, input_bytes};
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::{self, logged_bytes};
use crate::resp::Overflow;
use crate::runtime::limits::FIRST_RECEIVE_BYTES;
use crate::runtime::{ReceiveStep, SocketId};
use crate::session::client::{Client, Connection, Input};
use crate::session::table::ClientTable;
use crate::shard::limits::{MAX_VALUE_WAIT_MS, MIN_CREDIT_BYTES};
use crate::shard::{Env, ShardIo};

/// Returns the size of a client's unexecuted commands.
pub(super) fn request_bytes(input: &Input, client: &Client) -> usize {
    input_bytes(input) + client.block.queued_bytes()
}

impl ClientMemory {
    /// Returns whether a client's socket may be read, and sets in which steps.
    #[inline]
    pub(super) fn admits_input(&mut self, env: &Env, io: &mut ShardIo, connection: &mut Connection) -> bool {
        if (self.limits_intake || connection.client.credit.awaits_input)
            && !connection.client.session.modes.from_primary
        {
            return self.admits_limited_input(env, io, connection);
        }
        set_step(io, connection.client.socket, &mut connection.input, ReceiveStep::All);
        true
    }

    #[cold]
    fn admits_limited_input(&mut self, env: &Env, io: &mut ShardIo, connection: &mut Connection) -> bool {
        let Connection { input, client } = connection;
        // The large values of the current command have been admitted one by one.
        let held_bytes = input.len() + client.block.queued_bytes();
        let is_short = held_bytes < FIRST_RECEIVE_BYTES;
        set_step(io, client.socket, input, if is_short { ReceiveStep::First } else { ReceiveStep::Buffer });
        // `postponing.rs` bounds the input of a client that cannot run.
        let is_paused = client.paused_by.any() || !input.later.is_empty();
        is_short || is_paused || input.parser.large().is_some() || self.has_input_credit(env, client, held_bytes, 0)
    }

    /// Returns whether a client that holds `held_bytes` of a request may receive more, including a value of
    /// `value_bytes`. If not, the client waits, or is marked to be closed because its request cannot fit alone.
    fn has_input_credit(&mut self, env: &Env, client: &mut Client, held_bytes: usize, value_bytes: usize) -> bool {
        if value_bytes > self.headroom.bytes || held_bytes + value_bytes > self.headroom.with_overdraft() {
            client.output.overflow = Overflow::Headroom;
            return false;
        }
        let allowed_bytes = client.credit.grant.as_ref().map_or(0, |grant| grant.input_bytes);
        if held_bytes + value_bytes < allowed_bytes && !self.requests.has_used_pass(client) {
            return true;
        }
        if client.credit.awaits_input {
            return false;
        }
        if !client.has_commands_in_flight() {
            client.credit.grant = None;
        }
        // The input may double, and is copied when it runs.
        let bytes = (4 * held_bytes).max(threshold!(MIN_CREDIT_BYTES));
        let need = Need::Input { held_bytes, allowed_bytes: bytes / 2 + value_bytes, value_bytes };
        let bytes = bytes + value_bytes + logged_bytes(self.logs_writes, value_bytes);
        if self.take_credit(env, client, need, bytes) {
            return true;
        }
        rare_path!("a request waits in its socket");
        client.credit.awaits_input = true;
        self.await_credit(env, client.socket, need, bytes);
        false
    }

    /// Returns false if a client has announced a large value that must wait. If waiting does not help, the client is
    /// marked to be closed.
    #[inline]
    pub(in crate::shard) fn has_room_for_value(&mut self, env: &Env, input: &mut Input, client: &mut Client) -> bool {
        let Some(value) = input.parser.large().filter(|value| value.received() == 0) else { return true };
        let bytes = value.missing();
        input.len() >= bytes || client.session.modes.from_primary || self.admit_value(env, input, client, bytes)
    }

    fn admit_value(&mut self, env: &Env, input: &mut Input, client: &mut Client, bytes: usize) -> bool {
        if bytes >= MIN_CREDIT_BYTES {
            self.read_headroom();
        }
        // The value counts from its first byte on, but the copies of many values can appear in one tick.
        let is_ample = self.headroom.used_bytes + bytes <= self.headroom.half()
            && !self.needs_credit(logged_bytes(self.logs_writes, bytes), env.shared.client_count());
        let has_credit = is_ample || self.has_input_credit(env, client, request_bytes(input, client), bytes);
        // Before a value overdraws the headroom, the copies of the previous one get time to reach the replicas.
        let awaits_copies = self.logs_writes
            && bytes > transit::SMALL_BYTES
            && self.headroom.shortage(bytes) > 0
            && self.requests.has_new_pass(client.socket, env.now.steady_ms);
        if has_credit && !awaits_copies && self.headroom.admits_value(bytes) && transit::may_allocate(bytes) {
            if let Some(value) = input.parser.large() {
                // The headroom has no room for the copies of a buffer that grows.
                value.set_trusted(bytes > self.headroom.half() / 2);
            }
            return true;
        }
        if has_credit && !awaits_copies && env.now.steady_ms.abs_diff(client.traffic.active_ms) >= MAX_VALUE_WAIT_MS {
            client.output.overflow = Overflow::Headroom;
        }
        if !client.output.overflow.is_some() {
            client.output.held_ms = env.now.steady_ms;
            self.unread.wanted_bytes = self.unread.wanted_bytes.max(bytes);
        }
        false
    }

    #[cold]
    fn limit_intake(&mut self, env: &Env, clients: &mut ClientTable, io: &mut ShardIo) {
        self.limits_intake = true;
        let mut held_bytes = 0;
        for connection in clients.iter_mut() {
            held_bytes += request_bytes(&connection.input, &connection.client);
            connection.free_idle_buffers();
            set_step(io, connection.client.socket, &mut connection.input, ReceiveStep::First);
        }
        // No request waits yet. Unless the queue is crowded from now on, each gets the credit to double once more.
        self.requests.note_held_bytes(env, self.headroom, held_bytes);
    }

    /// Starts the limit if the headroom is tight. This runs within a tick too, because epoll reads a thousand sockets
    /// in one. Housekeeping ends the limit.
    #[inline]
    pub(super) fn check_intake(&mut self, env: &Env, clients: &mut ClientTable, io: &mut ShardIo) {
        if self.is_tight() && !self.limits_intake {
            self.limit_intake(env, clients, io);
        }
    }
}

#[inline]
fn set_step(io: &mut ShardIo, socket: SocketId, input: &mut Input, step: ReceiveStep) {
    if input.step != step {
        input.step = step;
        io.set_receive_step(socket, step);
    }
}
