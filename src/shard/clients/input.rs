//! Client input: passes received bytes to the pipeline, and decides when and how a socket receives more.
//!
//! Closes a client whose unexecuted input and MULTI queue exceed `client-query-buffer-limit`. The buffer itself is
//! `session/query_buffer.rs`.

use tracing::warn;

use super::Disposition;
use super::credit::return_spent_credit;
use super::memory::ClientMemory;
use crate::base::swarm::{rare_path, threshold};
use crate::commands::clients::ReplyMode;
use crate::net::tls;
use crate::observe::stats::Counters;
use crate::runtime::SocketId;
use crate::session::client::{Client, Connection, PauseReason};
use crate::session::table::ClientTable;
use crate::shard::limits::DIRECT_RECEIVE_BYTES;
use crate::shard::{Env, Shard, ShardIo};

impl Shard {
    pub(in crate::shard) fn on_received(&mut self, io: &mut ShardIo, socket: SocketId, data: &[u8]) {
        self.metrics.stats.counters.net_input_bytes += data.len() as u64;
        self.metrics.stats.counters.reads_processed += 1;
        if tls::is_client_hello(data)
            && self.clients.get(socket).is_some_and(|client| client.traffic.received_bytes == 0)
        {
            return self.fail_tls(io, socket, "a handshake on a plain port (connect to 'tls-port', or without TLS)");
        }
        let now_ms = self.env.now.steady_ms;
        self.serve(io, socket, |shard, io, connection| {
            connection.client.traffic.active_ms = now_ms;
            connection.client.traffic.received_bytes += data.len() as u64;
            connection.client.output.written_bytes += data.len();
            shard.receive(io, connection, data);
        });
        self.client_memory.check_intake(&self.env, &mut self.clients, io);
    }

    /// Handles part of a large value that was received directly into its final buffer.
    pub(in crate::shard) fn on_received_into(&mut self, io: &mut ShardIo, socket: SocketId, buffer: Vec<u8>) {
        let now_ms = self.env.now.steady_ms;
        self.serve(io, socket, |shard, io, connection| {
            connection.client.traffic.active_ms = now_ms;
            if let Some(large) = connection.input.parser.large() {
                let before = large.received();
                large.put_back(buffer);
                let received = (large.received() - before) as u64;
                connection.client.traffic.received_bytes += received;
                connection.client.output.written_bytes += received as usize;
                shard.metrics.stats.counters.net_input_bytes += received;
                shard.metrics.stats.counters.reads_processed += 1;
            }
            shard.receive(io, connection, &[]);
        });
    }

    /// Resumes processing a client's input after a pause.
    pub(in crate::shard) fn resume_input(&mut self, io: &mut ShardIo, socket: SocketId) {
        self.serve(io, socket, |shard, io, connection| {
            if connection.client.credit.reply.is_granted() {
                shard.retry_transaction(io, &mut connection.client);
            }
            shard.receive(io, connection, &[]);
            if connection.input.ended && !connection.client.paused_by.any() {
                // What is left will never become a whole command.
                connection.input.bytes.free();
                connection.input.parser.reset();
            }
        });
    }

    /// Runs `f` on a connection, then applies input flow control and closes the connection if necessary.
    #[inline]
    pub(in crate::shard) fn serve(
        &mut self,
        io: &mut ShardIo,
        socket: SocketId,
        f: impl FnOnce(&mut Shard, &mut ShardIo, &mut Connection),
    ) {
        if self.pubsub.exchange.has_arrived() {
            self.publisher().deliver_before_commands_of(io, socket);
        }
        let disposition = self.with_connection(socket, |shard, connection| {
            f(shard, io, connection);
            if connection.input.ended && connection.client.paused_by.has(PauseReason::BLOCKED) {
                shard.drop_blocked_command(io, &mut connection.client);
            }
            if connection.client.session.modes.from_primary {
                shard.clients.mark_for_flush(&mut connection.client);
            }
            if shard.client_memory.exceeds_maxmemory_clients(
                &shard.env,
                shard.pubsub.registry(),
                &mut shard.metrics.stats.counters,
                io,
                connection,
            ) {
                return Disposition::Close;
            }
            let Shard { env, client_memory, clients, metrics, .. } = shard;
            regulate_input(env, client_memory, clients, &mut metrics.stats.counters, io, connection)
        });
        if disposition == Some(Disposition::Close) {
            self.close(io, socket);
        }
    }

    /// Drops the blocked command of a client whose input has ended, and the commands after it. The client still gets the
    /// earlier replies, because a relay or a former primary half-closes its connection to collect them.
    #[cold]
    fn drop_blocked_command(&mut self, io: &mut ShardIo, client: &mut Client) {
        if client.output.is_broken {
            self.failover.links.close(io, client);
        }
        if let Some(upstream) = &mut client.upstream {
            upstream.is_cancelled = true;
            if !upstream.withdraw_last_command() {
                // The command may have run on the primary, which therefore decides.
                self.failover.dismiss(client);
                return;
            }
        }
        self.end_waiting(io, client);
        self.clients.end(client);
        client.paused_by.remove(PauseReason::BLOCKED);
    }

    /// Handles a connection that has failed. The writes that have arrived still run, because a client may send commands
    /// and close without reading the replies.
    #[cold]
    pub(in crate::shard) fn on_broken(&mut self, io: &mut ShardIo, socket: SocketId) {
        rare_path!("a connection breaks");
        let is_done = |Connection { input, client }: &mut Connection| input.is_empty() || leaves_during_pause(client);
        if self.clients.get_mut(socket).is_none_or(is_done) {
            return self.close(io, socket);
        }
        self.serve(io, socket, |shard, _, Connection { input, client }| {
            input.ended = true;
            client.output.is_broken = true;
            client.output.sending_bytes = 0;
            client.session.reply_mode = ReplyMode::Off;
            shard.clients.mark_for_flush(client);
        });
    }
}

/// Decides what a client's socket receives next: nothing while the client must wait, the rest of a large value
/// directly into its buffer, or ordinary input.
#[inline]
fn regulate_input(
    env: &Env,
    memory: &mut ClientMemory,
    clients: &mut ClientTable,
    counters: &mut Counters,
    io: &mut ShardIo,
    connection: &mut Connection,
) -> Disposition {
    let Connection { input, client } = connection;
    if client.paused_by.has(PauseReason::ENDING) {
        (input.bytes, input.later) = Default::default();
    }
    let queued = client.block.queued_bytes();
    // A paused client's buffered input does not count towards `client-query-buffer-limit`, because one tick can receive
    // more than that. `postponing.rs` bounds that input instead.
    let held = queued + input.parser.unread_bytes(if client.paused_by.any() { &[] } else { &input.bytes });
    if held > env.config.client_query_buffer_limit as usize && !client.session.modes.from_primary {
        warn!("Closing client that reached max query buffer length: id={} addr={}", client.id, client.address());
        counters.query_buffer_limit_disconnections += 1;
        return Disposition::Close;
    }
    // Check the output size after each input as well as at the end of the tick, because one tick's input can produce
    // any amount of output.
    let output_bytes = client.output_bytes();
    memory.follow_headroom();
    return_spent_credit(connection);
    memory.postpone_or_resume(env, clients, connection, output_bytes);
    let Connection { input, client } = connection;
    if client.paused_by.has(PauseReason::LEAVING) && !input.ended {
        io.stop_receiving(client.socket);
        clients.mark_for_flush(client);
        return Disposition::Keep;
    }
    if input.ended {
        return finish_input(clients, connection);
    }
    if client.paused_by.has(PauseReason::MOVING) {
        return Disposition::Keep;
    }
    let full = !(memory.admits_input(env, io, connection) && memory.accepts_input(env, connection));
    let Connection { input, client } = connection;
    if full && client.output.overflow.is_some() {
        clients.mark_for_flush(client);
    }
    let runs = !client.paused_by.any() && input.later.is_empty();
    let min_missing = if io.is_receiving(client.socket) { threshold!(DIRECT_RECEIVE_BYTES) } else { 0 };
    let fills_value =
        runs && input.parser.large().is_some_and(|large| large.is_filling() && large.missing() >= min_missing);
    if fills_value {
        io.expect_large_value(client.socket);
    }
    if full || fills_value {
        io.stop_receiving(client.socket);
    }
    if io.is_receiving(client.socket) || full {
        return Disposition::Keep;
    }
    match input.parser.large() {
        Some(large) if fills_value => {
            let missing = large.missing();
            let buffer = large.lend();
            io.receive_into(client.socket, buffer, missing);
        }
        _ => io.start_receiving(client.socket),
    }
    Disposition::Keep
}

/// Ends a half-closed client once all its commands have been executed.
fn finish_input(clients: &mut ClientTable, Connection { input, client }: &mut Connection) -> Disposition {
    if client.paused_by.has(PauseReason::LEAVING) {
        return Disposition::Close;
    }
    if leaves_during_pause(client) {
        // As in Redis, the paused commands do not run. Only a close cancels a transaction that has begun.
        if client.paused_by.has(PauseReason::WORKING) {
            return Disposition::Close;
        }
        clients.end(client);
    } else if !client.paused_by.any() {
        if input.is_empty() { clients.end(client) } else { clients.schedule(client.socket) }
    }
    Disposition::Keep
}

/// Returns whether a client pause held the client when it left. Commands that the node had postponed outlast a pause.
fn leaves_during_pause(client: &Client) -> bool {
    client.paused_by.has(PauseReason::PAUSE) && !client.output.is_broken
}
