//! Closing connections: on request, when a client has been idle for `timeout`, or when the peer has disconnected
//! without the kernel reporting it.

use std::os::fd::RawFd;

use tracing::{info, warn};

use super::stalls::is_stalled;
use super::tls::end_if_worn_out;
use crate::runtime::{SocketId, detect_hang_ups};
use crate::session::client::{Connection, HeldBackOn, PauseReason};
use crate::shard::cluster::stranded;
use crate::shard::data::tier;
use crate::shard::limits::{CLOSABLE_AFTER_MS, HANDSHAKE_TIMEOUT_MS};
use crate::shard::mesh::backpressure;
use crate::shard::{Shard, ShardIo};

impl Shard {
    /// Closes a connection at once or, if its MULTI block is running, when the block has finished.
    pub(in crate::shard) fn close(&mut self, io: &mut ShardIo, socket: SocketId) {
        match self.clients.get_mut(socket) {
            Some(connection) if connection.client.session.modes.in_block => {
                connection.client.disconnected = true;
                return;
            }
            Some(_) => {}
            None => return,
        }
        io.close(socket);
        self.remove_connection(io, socket);
    }

    /// Removes a connection and every reference to it on this shard.
    pub(in crate::shard) fn remove_connection(
        &mut self,
        io: &mut ShardIo,
        socket: SocketId,
    ) -> Option<Box<Connection>> {
        let mut connection = self.clients.remove(socket)?;
        self.client_memory.release(&self.env, &mut connection.client);
        self.failover.links.close(io, &mut connection.client);
        self.end_waiting(io, &mut connection.client);
        if let Some(number) = connection.client.block.transaction {
            self.cancel_transaction(io, number, socket);
        }
        if connection.client.output.held_back != HeldBackOn::Nowhere {
            connection.client.paused_by.remove(PauseReason::OUTPUT);
            backpressure::regulate_remote_commands(&self.env, io, &mut connection.client);
        }
        self.unwatch(io, &mut connection.client);
        self.stop_tracking(io, &mut connection.client);
        if !connection.client.session.modes.from_primary && !connection.client.session.is_reserved() {
            self.env.shared.remove_client(self.env.id);
        }
        self.stop_monitor(io, &mut connection.client);
        if connection.client.subscribed {
            self.pubsub.unsubscribe_all(&self.env, socket);
        }
        Some(connection)
    }

    /// Closes clients that have neither written nor read for longer than `timeout`, detects silent disconnects,
    /// and frees the buffers of idle clients. Each call visits only some clients, so thousands of them cost an idle
    /// shard almost nothing.
    pub(crate) fn sweep_clients(&mut self, io: &mut ShardIo) {
        self.trim_reserve(io);
        let timeout_ms = u64::from(self.env.config.timeout) * 1000;
        let now_ms = self.env.now.steady_ms;
        self.client_memory.shard_pauses.note_run(now_ms);
        let mut idle = Vec::new();
        let mut silent = Vec::new();
        let mut to_check = Vec::new();
        let mut unfinished = Vec::new();
        let mut stalled = Vec::new();
        for connection in self.clients.sweep() {
            let client = &mut connection.client;
            if (client.credit.grant.is_some() || client.output.sending_bytes > 0)
                && is_stalled(io, client, now_ms, CLOSABLE_AFTER_MS)
            {
                client.credit.grant = None;
            }
            let silent_ms =
                now_ms.saturating_sub(client.traffic.active_ms.max(client.output.sent_ms).max(client.output.held_ms));
            let waits_for_node =
                client.output.sending_bytes == 0 && (client.paused_by.any() || client.output_bytes() > 0);
            let exempt = client.is_listening()
                || client.blocked.is_some()
                || client.awaits_upstream() && client.output.sending_bytes == 0
                || waits_for_node
                || client.credit.awaits_input
                || client.session.modes.from_primary;
            if timeout_ms > 0 && silent_ms > timeout_ms && !exempt {
                idle.push(client.socket);
            } else if silent_ms > HANDSHAKE_TIMEOUT_MS && io.is_handshaking(client.socket) {
                unfinished.push(client.socket);
            } else if tier::is_hindered_by(client, now_ms) {
                stalled.push(client.socket);
            }
            if stranded::end_if_stranded(&self.env, &self.cluster, client) || end_if_worn_out(io, client) {
                to_check.push(client.socket);
            }
            // The time allowed above the soft output limit can run out without any event on the connection.
            if client.output.over_soft_limit.is_some() {
                to_check.push(client.socket);
            }
            if silent_ms > 1000 && client.output.sending_bytes == 0 {
                silent.push(client.socket);
                io.free_send_buffer(client.socket);
                connection.free_idle_buffers();
            }
        }
        to_check.into_iter().for_each(|socket| self.clients.mark_socket_for_flush(socket));
        for socket in idle {
            info!("Closing idle client");
            self.close(io, socket);
        }
        for socket in stalled {
            warn!("Closing a client that does not read its replies, because they occupy the full tier.");
            self.metrics.stats.counters.output_buffer_limit_disconnections += 1;
            self.close(io, socket);
        }
        for socket in unfinished {
            self.fail_tls(io, socket, "the handshake has timed out");
        }
        self.end_disconnected_clients(io, &silent);
    }

    /// Ends any of these clients whose peer hung up without an io_uring completion reporting it. Before Linux 6.18.20,
    /// a multishot receive can miss an EOF that directly follows the last bytes, and nothing else would reveal it for a
    /// silent client.
    pub(in crate::shard) fn end_disconnected_clients(&mut self, io: &mut ShardIo, sockets: &[SocketId]) {
        // Skip the check while io_uring completions are unprocessed, because they may hold a client's last bytes.
        if sockets.is_empty() || !io.has_delivered_all_events() {
            return;
        }
        let fds: Vec<RawFd> = sockets.iter().map(|socket| io.fd(*socket).unwrap_or(-1)).collect();
        let gone = sockets.iter().zip(detect_hang_ups(&fds)).filter(|(_, gone)| *gone);
        for (socket, _) in gone {
            // Unread input must be executed first, unless the client is blocked: then its later commands never run.
            let waits = self.clients.get(*socket).is_some_and(|client| client.paused_by.has(PauseReason::BLOCKED));
            if waits || io.unread_bytes(*socket) == 0 {
                self.serve(io, *socket, |_, _, connection| connection.input.ended = true);
            }
        }
    }
}
