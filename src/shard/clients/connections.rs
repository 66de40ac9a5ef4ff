//! Client connections: accepting or refusing them (`maxclients`, protected mode), receiving, sending and closing.

use std::net::IpAddr;
use std::os::fd::{OwnedFd, RawFd};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::in_process;
use crate::base::memory;
use crate::config::OutputLimit;
use crate::net::{self, Endpoints, tls};
use crate::resp::Out;
use crate::runtime::{Event, SocketId};
use crate::session::Session;
use crate::session::client::{Client, Connection, HeldBackOn, Input, PauseReason};
use crate::shard::limits::{
    COALESCE_BYTES, COALESCE_MS, HANDSHAKE_TIMEOUT_MS, OUTBOX_BATCHES, OUTPUT_PAUSE_BYTES, STALLED_INPUT_BYTES,
    UNAUTHENTICATED_OUTPUT_BYTES,
};
use crate::shard::listeners::{self, LISTENER_IN_PROCESS, LISTENER_SHARD, LISTENER_UNIX};
use crate::shard::mesh::backpressure;
use crate::shard::transactions::multi::holds_tentative_reply;
use crate::shard::{Arrival, Message, Shard, ShardIo};
use crate::types::lazy_free;

const REFUSED_FULL: &[u8] = b"-ERR max number of clients reached\r\n";
pub(super) const REFUSED_PROTECTED: &[u8] = b"-DENIED Redis is running in protected mode because protected mode is enabled and no password is set for the default user. In this mode connections are only accepted from the loopback interface. If you want to connect from external computers to Redis you may adopt one of the following solutions: 1) Just disable protected mode sending the command 'CONFIG SET protected-mode no' from the loopback interface by connecting to Redis from the same host the server is running, however MAKE SURE Redis is not publicly accessible from internet if you do so. Use CONFIG REWRITE to make this change permanent. 2) Alternatively you can just disable the protected mode by editing the Redis configuration file, and setting the protected mode option to 'no', and then restarting the server. 3) If you started the server manually just for testing, restart it with the '--protected-mode no' option. 4) Setup a an authentication password for the default user. NOTE: You only need to do one of the above things in order for the server to start accepting connections from the outside.\r\n";

impl Shard {
    pub fn on_event(&mut self, io: &mut ShardIo, event: Event<'_>) {
        self.receive_invalidations(io);
        match event {
            _ if self.migrate_pool.owns(&event) => self.migrate_pool.on_event(io, event),
            Event::Received { socket, data } => self.on_received(io, socket, data),
            Event::SentPart { socket, bytes, held } => self.on_sent_part(socket, bytes, held),
            Event::Sent { socket, buffer, bytes } => self.on_sent(socket, buffer, bytes),
            Event::ReceivedInto { socket, buffer } => self.on_received_into(io, socket, buffer),
            Event::Stopped { socket } => self.on_stopped(io, socket),
            Event::Ended { socket, error: None } => self.on_ended(io, socket),
            Event::Ended { socket, error: Some(error) } if tls::is_failure(&error) => self.fail_tls(io, socket, error),
            Event::Ended { socket, error: Some(_) } | Event::SendFailed { socket, .. } => {
                self.run_last_turn(io, socket);
                self.close(io, socket);
            }
            Event::Accepted { listener, fd } => self.on_accepted(io, listener, fd),
            Event::AcceptFailed { error, .. } => {
                warn!("Accepting a connection failed: {error}. Raise the limit of open files if there are too many.");
            }
            Event::Connected { socket, .. } => self.on_handshake_done(io, socket),
            Event::Readable { token: in_process::SIGNAL_TOKEN } => self.accept_in_process(io),
            Event::Readable { .. } => self.migrate_pool.on_event(io, event),
        }
    }

    // Accepting

    fn on_accepted(&mut self, io: &mut ShardIo, listener: u32, fd: OwnedFd) {
        let ends = net::endpoints(&fd);
        let is_plain = !listeners::uses_tls(listener, &self.env.config);
        if self.env.shared.client_count() >= self.env.config.maxclients as usize {
            self.metrics.stats.counters.connections_rejected += 1;
            // As in Redis, no TLS handshake is performed just to report the error.
            if is_plain {
                net::refuse(fd, REFUSED_FULL);
            }
            return;
        }
        // A TLS client gets the error after its handshake.
        if is_plain && self.is_protected_from(&ends) {
            self.metrics.stats.counters.connections_rejected += 1;
            return net::refuse(fd, REFUSED_PROTECTED);
        }
        self.assign_to_shard(io, Arrival { fd, ends, listener });
    }

    /// Gives an accepted connection to a shard.
    pub(super) fn assign_to_shard(&mut self, io: &mut ShardIo, arrival: Arrival) {
        // A client of a per-shard port has chosen its shard. Any other goes to the shard with the fewest clients.
        let target = if arrival.listener == LISTENER_SHARD { self.env.id } else { self.shard_with_fewest_clients() };
        self.env.shared.add_client(target);
        if target == self.env.id {
            self.on_arrival(io, arrival);
        } else {
            io.post(target, Message::Connection(Box::new(arrival)));
        }
    }

    /// Returns whether protected mode refuses a connection.
    pub(super) fn is_protected_from(&self, ends: &Endpoints) -> bool {
        let open = |ip: IpAddr| !ip.to_canonical().is_loopback();
        self.env.config.protected_mode
            && self.access.users.default_user().takes_any_password()
            && ends.peer.is_some_and(|peer| open(peer.ip()))
    }

    /// Returns the active shard with the fewest clients, preferring this one in a tie.
    fn shard_with_fewest_clients(&self) -> usize {
        let count = |shard: usize| self.env.shared.of(shard).clients.load(Ordering::Relaxed);
        let (active, avoided) = (self.env.shared.active_shards(), self.env.shared.avoided.load(Ordering::Relaxed));
        (0..active).min_by_key(|shard| (*shard == avoided, count(*shard), *shard != self.env.id)).unwrap_or(self.env.id)
    }

    /// Starts serving a connection that is already included in this shard's client count.
    pub fn on_arrival(&mut self, io: &mut ShardIo, arrival: Arrival) {
        let Arrival { fd, ends, listener } = arrival;
        self.metrics.stats.counters.connections_received += 1;
        let socket = listeners::attach(io, fd, listener, &self.env.config);
        let id = self.env.shared.next_client_id.fetch_add(1, Ordering::Relaxed);
        let unix_path = (listener == LISTENER_UNIX).then(|| self.env.config.unixsocket.display().to_string());
        let client = Client::new(id, socket, ends, unix_path, Session::new(&self.access.users), self.env.now_ms);
        client.placement.pinned.set(matches!(listener, LISTENER_SHARD | LISTENER_IN_PROCESS));
        self.clients.insert(Box::new(Connection { input: Input::default(), client }));
        if listeners::uses_tls(listener, &self.env.config) {
            self.begin_handshake(io, socket);
        } else {
            io.start_receiving(socket);
        }
    }

    // Receiving

    fn on_received(&mut self, io: &mut ShardIo, socket: SocketId, data: &[u8]) {
        self.metrics.stats.counters.net_input_bytes += data.len() as u64;
        self.metrics.stats.counters.reads_processed += 1;
        if tls::is_client_hello(data)
            && self.clients.get(socket).is_some_and(|client| client.traffic.received_bytes == 0)
        {
            return self.fail_tls(io, socket, "a handshake on a plain port (connect to 'tls-port', or without TLS)");
        }
        let now_ms = self.env.now_ms;
        self.serve(io, socket, |shard, io, connection| {
            connection.client.traffic.active_ms = now_ms;
            connection.client.traffic.received_bytes += data.len() as u64;
            shard.receive(io, connection, data);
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
        let fate = self.with_connection(socket, |shard, connection| {
            f(shard, io, connection);
            if connection.client.session.modes.from_primary {
                shard.clients.mark_for_flush(&mut connection.client);
            }
            shard.regulate_input(io, connection)
        });
        if fate == Some(Disposition::Close) {
            self.close(io, socket);
        }
    }

    /// Handles part of a large value that was received directly into its final buffer.
    fn on_received_into(&mut self, io: &mut ShardIo, socket: SocketId, buffer: Vec<u8>) {
        let now_ms = self.env.now_ms;
        self.serve(io, socket, |shard, io, connection| {
            connection.client.traffic.active_ms = now_ms;
            if let Some(large) = connection.input.parser.large() {
                let before = large.received();
                large.put_back(buffer);
                let received = (large.received() - before) as u64;
                connection.client.traffic.received_bytes += received;
                shard.metrics.stats.counters.net_input_bytes += received;
                shard.metrics.stats.counters.reads_processed += 1;
            }
            shard.receive(io, connection, &[]);
        });
    }

    fn on_stopped(&mut self, io: &mut ShardIo, socket: SocketId) {
        self.serve(io, socket, |_, _, _| ());
    }

    /// Handles end of input. Commands already received are still executed and answered, as the client may keep reading.
    fn on_ended(&mut self, io: &mut ShardIo, socket: SocketId) {
        self.serve(io, socket, |_, _, connection| connection.input.ended = true);
    }

    /// Decides what a client's socket receives next: nothing while the client is stalled, the rest of a large value
    /// directly into its buffer, or ordinary input.
    fn regulate_input(&mut self, io: &mut ShardIo, connection: &mut Connection) -> Disposition {
        let Connection { input, client } = connection;
        if client.paused_by.has(PauseReason::ENDING) {
            input.bytes.free();
        }
        let queued = client.block.queued.as_ref().map_or(0, |multi| multi.bytes());
        // The backlog of a paused client does not count: one tick can receive more than the limit.
        // `STALLED_INPUT_BYTES` bounds it.
        let held = queued + input.parser.unread_bytes(if client.paused_by.any() { &[] } else { &input.bytes });
        if held > self.env.config.client_query_buffer_limit as usize && !client.session.modes.from_primary {
            warn!("Closing client that reached max query buffer length: id={} addr={}", client.id, client.address());
            self.metrics.stats.counters.query_buffer_limit_disconnections += 1;
            return Disposition::Close;
        }
        // Checked here as well as at the end of the tick, because one tick's input can produce any amount of output.
        if client.output_bytes() > OUTPUT_PAUSE_BYTES && !client.session.modes.from_primary {
            client.paused_by.add(PauseReason::OUTPUT);
        }
        if client.paused_by.has(PauseReason::LEAVING) && !input.ended {
            io.stop_receiving(client.socket);
            self.clients.mark_for_flush(client);
            return Disposition::Keep;
        }
        if input.ended {
            return self.finish_input(client);
        }
        if client.paused_by.has(PauseReason::MOVING) {
            return Disposition::Keep;
        }
        let full = client.paused_by.any() && input.bytes.len() >= STALLED_INPUT_BYTES;
        let large = !client.paused_by.any() && input.parser.large().is_some_and(|large| !large.is_full());
        if full || large {
            io.stop_receiving(client.socket);
        }
        if io.is_receiving(client.socket) || full {
            return Disposition::Keep;
        }
        match input.parser.large() {
            Some(large) if !client.paused_by.any() && !large.is_full() => {
                let missing = large.missing();
                let buffer = large.lend();
                io.receive_into(client.socket, buffer, missing);
            }
            _ => io.start_receiving(client.socket),
        }
        Disposition::Keep
    }

    /// Ends a half-closed client once all its commands have been executed.
    fn finish_input(&mut self, client: &mut Client) -> Disposition {
        if client.paused_by.has(PauseReason::PAUSE)
            || client.paused_by.has(PauseReason::BLOCKED)
            || client.paused_by.has(PauseReason::LEAVING)
        {
            // As in Redis, a client that disconnects while paused or blocked gets no reply.
            return Disposition::Close;
        }
        if !client.paused_by.any() {
            self.clients.end(client);
        }
        Disposition::Keep
    }

    /// Resumes processing a client's input after a pause.
    pub(in crate::shard) fn resume_input(&mut self, io: &mut ShardIo, socket: SocketId) {
        self.serve(io, socket, |shard, io, connection| shard.receive(io, connection, &[]));
    }

    // Sending

    /// Handles a partial send. The unsent rest occupies `held` bytes.
    fn on_sent_part(&mut self, socket: SocketId, bytes: usize, held: usize) {
        self.metrics.stats.counters.net_output_bytes += bytes as u64;
        let now_ms = self.env.now_ms;
        let Some(connection) = self.clients.get_mut(socket) else { return };
        let client = &mut connection.client;
        client.output.sending_bytes = held;
        client.traffic.sent_bytes += bytes as u64;
        client.traffic.active_ms = now_ms;
        client.output.sent_ms = now_ms;
        let needs_flush = client.paused_by.any() || client.output.over_soft_limit.is_some();
        if needs_flush {
            self.clients.mark_socket_for_flush(socket);
        }
    }

    fn on_sent(&mut self, socket: SocketId, buffer: Out, bytes: usize) {
        self.metrics.stats.counters.net_output_bytes += bytes as u64;
        let now_ms = self.env.now_ms;
        let Some(connection) = self.clients.get_mut(socket) else { return };
        let client = &mut connection.client;
        client.output.sending_bytes = 0;
        if !buffer.uncounted.is_empty() {
            // The reply queue has grown for the same reason, so shrink it too.
            client.output.replies.shrink();
        }
        client.traffic.sent_bytes += bytes as u64;
        client.traffic.active_ms = now_ms;
        let needs_flush = !client.output.ready.is_empty() || client.paused_by.any();
        if needs_flush {
            self.clients.mark_socket_for_flush(socket);
        }
        self.clients.recycle(buffer);
    }

    /// Ends the tick: sends replies and batches, and resumes waiting clients.
    pub fn end_tick(&mut self, io: &mut ShardIo) {
        if self.has_heavy_work() {
            self.run_heavy_work(io);
        }
        if self.gates.memory_limit {
            self.share_eviction(io);
        }
        if !self.data.keyspace.changes.is_empty() {
            // Changes made by expiry and eviction outside commands.
            self.process_key_changes(io, None);
        }
        if !lazy_free::is_empty() {
            self.free_in_background();
        }
        if self.data.snapshots.is_running() {
            self.check_snapshot_backlog(io);
        }
        if self.cluster.removal.is_running() {
            self.tend_removal(io);
        }
        self.run_granted(io);
        self.send_own_expiries(io);
        if self.has_deferred_pushes() {
            self.flush_all_deferred_pushes();
        }
        self.flush_invalidations(io);
        self.resume_after_backpressure(io);
        self.send_pushed(io);
        // Nothing below writes data. A send can leave as soon as it is queued, because a full submission queue is
        // submitted at once.
        self.close_log(io);
        let to_flush = self.clients.begin_flush();
        for &socket in &to_flush {
            let fate = self.with_connection(socket, |shard, connection| {
                connection.client.output.queued = false;
                if connection.client.session.modes.from_primary {
                    shard.report_apply_progress(io, connection);
                    return Disposition::Keep;
                }
                shard.send(io, &mut connection.client)
            });
            match fate {
                Some(Disposition::Close) => self.close(io, socket),
                Some(Disposition::HandOver) => self.finish_handover(io, socket),
                Some(Disposition::Keep) | None => {}
            }
        }
        self.clients.end_flush(to_flush);
        // Post publications first, so that they reach subscribers before the publisher's later commands run.
        self.post_publications(io);
        self.batches.post_all(&mut self.metrics.stats.counters, io);
        if self.moves.has_pending() {
            self.advance_moves(io);
        }
        debug_assert!(self.data.is_log_closed(), "a write was logged after the tick's batch was closed");
        self.metrics.end_tick();
        if self.clients.has_runnable() || self.fairness.has_queued() {
            io.tick_again();
        }
    }

    /// Resumes the clients and batches that are scheduled for this tick.
    pub fn resume_waiting(&mut self, io: &mut ShardIo) {
        self.fairness.begin_tick(self.env.now_ms, self.has_heavy_work());
        let looks_for_stream = self.suspend_stream_check(io);
        // A task may have ended a pause.
        self.resume_after_pause(io);
        if self.batches.has_held_back() {
            self.run_held_back(io);
        }
        for socket in self.clients.take_runnable() {
            if let Some(connection) = self.clients.get_mut(socket) {
                connection.client.paused_by.remove(PauseReason::TURN);
                self.resume_input(io, socket);
            }
        }
        self.set_stream_check(looks_for_stream);
    }

    fn resume_after_backpressure(&mut self, io: &mut ShardIo) {
        if !self.clients.has_throttled() && !self.batches.has_held_back() && !self.gates.log_backpressure {
            return;
        }
        if (0..self.env.shards()).any(|shard| io.outbox_len(shard) > OUTBOX_BATCHES / 2) || self.is_bus_behind(io) {
            // No event signals that the outbox has drained, so poll.
            io.poll_soon();
            return;
        }
        if self.is_log_behind() {
            return;
        }
        // Eviction schedules its own ticks.
        if self.batches.has_held_back() && (!self.gates.full || self.gates.paused) {
            if self.may_answer_held_back(io) { io.tick_again() } else { io.poll_soon() }
        }
        if self.gates.moving {
            return;
        }
        for socket in self.clients.take_throttled() {
            self.clients.resume_socket(&self.env.commands, socket, PauseReason::OUTBOX);
        }
    }

    /// Submits a client's output and enforces its output limits.
    fn send(&mut self, io: &mut ShardIo, client: &mut Client) -> Disposition {
        if client.disconnected {
            return Disposition::Close;
        }
        if self.is_ready_for_handover(io, client) {
            return Disposition::HandOver;
        }
        let pending = client.output_bytes();
        let working = client.paused_by.has(PauseReason::WORKING) || !client.output.replies.is_empty();
        if client.paused_by.has(PauseReason::ENDING) && pending == 0 && !working {
            return Disposition::Close;
        }
        let limits = &self.env.config.client_output_buffer_limit;
        let limit = if client.subscribed { limits.pubsub } else { limits.normal };
        let over_unauthenticated_limit = !client.session.is_authenticated() && pending > UNAUTHENTICATED_OUTPUT_BYTES;
        if client.output.overflowed
            || over_unauthenticated_limit
            || over_limit(limit, pending, &mut client.output.over_soft_limit)
        {
            // Output beyond the hard limit was never written.
            let more = if client.output.overflowed { ", and more was to come" } else { "" };
            warn!(
                "Client id={} addr={} closed for overcoming of output buffer limits: {pending} bytes wait for it{more}.",
                client.id,
                client.address()
            );
            self.metrics.stats.counters.output_buffer_limit_disconnections += 1;
            return Disposition::Close;
        }
        if client.output.missed_invalidations && pending < OUTPUT_PAUSE_BYTES / 2 {
            self.send_missed_invalidations(client);
        }
        // Must follow the limit check: truncated output must not be sent.
        let has_output = (!client.output.ready.is_empty() || client.output.awaiting_fsync.is_some())
            && !(client.session.modes.in_block && holds_tentative_reply(client));
        if has_output && (self.awaits_rest_of_pipeline(client) || self.fairness.gathers_replies(client)) {
            self.clients.mark_for_flush(client);
            io.poll_soon();
        } else if has_output
            && client.output.sending_bytes == 0
            && let Some(mut out) = self.take_output(client)
        {
            debug_assert!(self.data.is_log_closed(), "a reply would be sent before its tick's log batch is numbered");
            if !client.output.uncounted.is_empty() {
                out.uncounted = client.output.uncounted.take(memory::good_size(out.buf.capacity()));
                // The rest is queued after pending replies from other shards.
                client.output.uncounted = client.output.uncounted.take(2 * client.output_bytes());
            }
            client.output.sending_bytes = out.len();
            client.output.sent_ms = self.env.now_ms;
            self.metrics.stats.counters.writes_processed += 1;
            io.send_quietly(client.socket, out);
            if client.paused_by.has(PauseReason::ENDING) {
                // Close right after the last reply, so that a connection pool does not mistake this connection for a
                // live one.
                io.tick_again();
            }
        }
        if pending > OUTPUT_PAUSE_BYTES {
            client.paused_by.add(PauseReason::OUTPUT);
        } else if pending < OUTPUT_PAUSE_BYTES / 2 {
            self.clients.resume(&self.env.commands, client, PauseReason::OUTPUT);
        }
        if client.paused_by.has(PauseReason::OUTPUT) | (client.output.held_back != HeldBackOn::Nowhere) {
            backpressure::regulate_remote_commands(&self.env, io, client);
        }
        // Only these clients need the send's completion. The send may have started several ticks ago, with more output
        // queued since.
        let waits =
            client.paused_by.any() || client.output.over_soft_limit.is_some() || !client.output.ready.is_empty();
        if client.output.sending_bytes > 0 && waits {
            io.await_sent(client.socket);
        }
        Disposition::Keep
    }

    /// Returns whether ready replies should wait for those from other shards or from the next time slice: a second send
    /// costs more than all the hops of a short pipeline. A light client that sends more before it has its replies is
    /// not delayed, since its queue may never empty.
    #[inline]
    fn awaits_rest_of_pipeline(&self, client: &Client) -> bool {
        let output = &client.output;
        let is_more_coming = if client.paused_by.any() {
            self.fairness.is_next(client.socket)
        } else {
            output.replies.awaits_key_command()
        };
        is_more_coming
            && output.ready.len() <= COALESCE_BYTES
            && output.pipeline_began_ms.is_some_and(|began| self.env.now_ms.abs_diff(began) < COALESCE_MS)
    }

    /// Takes the output that may be sent now.
    #[inline]
    fn take_output(&mut self, client: &mut Client) -> Option<Out> {
        if self.gates.unsaved || client.output.awaiting_fsync.is_some() {
            return self.take_saved_output(client);
        }
        Some(std::mem::take(&mut client.output.ready))
    }

    // Closing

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

    /// Ends any of these clients whose peer hung up without an event. Before Linux 6.18.20, a multishot receive can
    /// miss an EOF that directly follows the last bytes, and nothing else would reveal it for a silent client.
    pub(in crate::shard) fn end_hung_up(&mut self, io: &mut ShardIo, sockets: &[SocketId]) {
        // Unprocessed completions may still hold some clients' last bytes.
        if sockets.is_empty() || !io.has_delivered_all_events() {
            return;
        }
        let fds: Vec<RawFd> = sockets.iter().map(|socket| io.fd(*socket).unwrap_or(-1)).collect();
        let gone = sockets.iter().zip(net::hung_up(&fds)).filter(|(_, gone)| *gone);
        for (socket, _) in gone {
            // Unread input must be executed first, unless the client is blocked: then its later commands never run.
            let waits = self.clients.get(*socket).is_some_and(|client| client.blocked.is_some());
            if waits || io.unread_bytes(*socket) == 0 {
                self.on_ended(io, *socket);
            }
        }
    }

    /// Closes clients that have been idle or unable to receive for longer than `timeout`, detects silent disconnects,
    /// and frees the buffers of idle clients. Each call visits only some clients, so thousands of them cost an idle
    /// shard almost nothing.
    pub fn sweep_clients(&mut self, io: &mut ShardIo) {
        let timeout_ms = u64::from(self.env.config.timeout) * 1000;
        let now_ms = self.env.now_ms;
        let (mut idle, mut silent, mut over_limit) = (Vec::new(), Vec::new(), Vec::new());
        let mut unfinished = Vec::new();
        for Connection { input, client } in self.clients.sweep() {
            let silent_ms = now_ms.saturating_sub(client.traffic.active_ms);
            let exempt =
                client.monitor || client.subscribed || client.paused_by.any() || client.session.modes.from_primary;
            let stuck = client.output.sending_bytes > 0 && now_ms.saturating_sub(client.output.sent_ms) > timeout_ms;
            if timeout_ms > 0 && (stuck || (silent_ms > timeout_ms && !exempt)) {
                idle.push(client.socket);
            } else if silent_ms > HANDSHAKE_TIMEOUT_MS && io.is_handshaking(client.socket) {
                unfinished.push(client.socket);
            }
            if silent_ms > 1000 && client.output.sending_bytes == 0 {
                silent.push(client.socket);
                io.free_send_buffer(client.socket);
                client.output.replies.shrink();
                if input.bytes.is_empty() {
                    input.bytes.free();
                }
            }
            // A soft limit can expire without any event on the connection.
            if client.output.over_soft_limit.is_some() {
                over_limit.push(client.socket);
            }
        }
        over_limit.into_iter().for_each(|socket| self.clients.mark_socket_for_flush(socket));
        for socket in idle {
            info!("Closing idle client");
            self.close(io, socket);
        }
        for socket in unfinished {
            self.fail_tls(io, socket, "the handshake has timed out");
        }
        self.end_hung_up(io, &silent);
    }
}

/// What happens to a client at the end of a tick.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disposition {
    Keep,
    Close,
    /// Hand the connection over to the control executor.
    HandOver,
}

/// Returns whether `pending` bytes of output exceed the hard limit, or have exceeded the soft limit for too long.
fn over_limit(limit: OutputLimit, pending: usize, over_since: &mut Option<Instant>) -> bool {
    if limit.hard_bytes > 0 && pending as u64 > limit.hard_bytes {
        return true;
    }
    if limit.soft_bytes == 0 || pending as u64 <= limit.soft_bytes {
        *over_since = None;
        return false;
    }
    let since = *over_since.get_or_insert_with(Instant::now);
    since.elapsed() > Duration::from_secs(limit.soft_seconds.into())
}
