//! The Sentinel port: its connections, their input and output, and the delivery of events.
//!
//! `commands.rs` dispatches the commands, `session.rs` answers those about the connection, and `topology.rs` describes
//! the group in a Sentinel's terms.
//!
//! A member that is cut off sends its clients to the next Sentinel. No single signal does that for all of them:
//! - HELLO closes the connection. Lettuce moves on only after a failed handshake, and redis-py would pass an error
//!   reply on to the application.
//! - So does SENTINEL GET-MASTER-ADDR-BY-NAME. Jedis and Redisson would follow a stale address, and Predis and redis-rb
//!   would pass an error on.
//! - So does SENTINEL SENTINELS. Redisson would forget the members flagged as down, and node-redis would stay here.
//! - A client that has sent PING or subscribes gets an error for these two queries. Redisson would repeat them here for
//!   8 s after a close.
//! - SENTINEL MASTERS answers, with the flags that redis-py checks.
//! - Subscribers stay, unless they need a close to move on. After a close Jedis sleeps for 5 s, and node-redis gives up
//!   after 16 s, so both could miss the return of the majority.

mod commands;
mod session;
mod topology;

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::limits::{
    ELECTION_MARGIN, IDLE_TIMEOUT, MAX_ARGUMENT_BYTES, MAX_ARGUMENTS, MAX_OUTPUT_BYTES, MAX_REQUEST_BYTES,
    OUTPUT_PAUSE_BYTES, QUERY_HOLD,
};
use super::{Env, PortIo};
use crate::acl::{Denial, Reason};
use crate::base::shrinking::Map;
use crate::commands::lookup::Commands;
use crate::config::Config;
use crate::net::{self, Endpoints, tls};
use crate::observe::group::{GroupState, GroupStatus};
use crate::resp::parser::{Limits, Parsed, Parser, ProtocolError};
use crate::resp::{Out, Proto, Writer};
use crate::runtime::{Event, SocketId};
use crate::shard::limits::HANDSHAKE_TIMEOUT_MS;
use crate::shard::{MAX_CLIENTS_ERROR_REPLY, PROTECTED_MODE_ERROR_REPLY, is_refused_by_protected_mode, user_named_by};
use commands::{Sentinel, Step};
use session::Session;

const REQUEST_LIMITS: Limits = Limits {
    max_bulk_bytes: MAX_ARGUMENT_BYTES,
    max_inline_bytes: MAX_REQUEST_BYTES,
    max_multibulk: MAX_ARGUMENTS,
    authenticated: true,
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Handshake,
    Ready,
    /// The next command waits for the end of a failover.
    Held,
    /// SENTINEL FAILOVER waits for the group's verdict.
    Asking,
    /// The connection closes once its output is sent.
    Ending,
}

struct Connection {
    session: Session,
    stage: Stage,
    parser: Parser,
    input: Vec<u8>,
    has_input_ended: bool,
    output: Out,
    active: Instant,
    /// The end of the wait for a failover. The queries of one pipeline share it.
    held_until: Option<Instant>,
}

impl Connection {
    /// Executes the received commands, until one must wait or the client has too much to read.
    fn execute(&mut self, sentinel: &mut Sentinel, env: &mut Env, socket: SocketId) {
        let mut at = 0;
        while matches!(self.stage, Stage::Ready | Stage::Held) && self.output.len() < OUTPUT_PAUSE_BYTES {
            let rest = &self.input[at..];
            let parsed = match self.parser.parse(rest, &REQUEST_LIMITS) {
                Ok(Parsed::Incomplete) if rest.len() < MAX_REQUEST_BYTES => {
                    self.held_until = None;
                    self.stage = if self.has_input_ended { Stage::Ending } else { Stage::Ready };
                    break;
                }
                Ok(Parsed::Nothing { consumed }) => {
                    at += consumed;
                    continue;
                }
                Ok(Parsed::Command { consumed }) => Ok(consumed),
                Ok(Parsed::Incomplete | Parsed::Large { .. }) => Err(ProtocolError::TooBigCommand),
                Err(error) => Err(error),
            };
            let consumed = match parsed {
                Ok(consumed) => consumed,
                Err(error) => {
                    Writer::new(&mut self.output, self.session.proto).error(format!("ERR {error}"));
                    self.stage = Stage::Ending;
                    break;
                }
            };
            let may_wait = self.held_until.is_none_or(|until| env.now < until);
            let step = sentinel.execute(env, &mut self.session, &self.parser.args(rest), may_wait, &mut self.output);
            self.parser.reset();
            self.stage = match step {
                Step::Done => Stage::Ready,
                Step::Quit => Stage::Ending,
                Step::Ask => {
                    sentinel.asking = Some(socket);
                    env.exchange.ask_for_hand_over();
                    Stage::Asking
                }
                Step::Wait => {
                    env.wake_at(*self.held_until.get_or_insert(env.now + QUERY_HOLD));
                    self.stage = Stage::Held;
                    break;
                }
            };
            at += consumed;
        }
        self.input.drain(..at);
    }

    /// Sends the output and regulates the input. Returns false if the connection must be closed.
    fn flush(&mut self, io: &mut PortIo, socket: SocketId) -> bool {
        if self.stage == Stage::Handshake {
            return true;
        }
        if !self.output.is_empty() && !io.is_sending(socket) {
            io.send(socket, std::mem::take(&mut self.output));
        }
        if self.stage == Stage::Ending {
            self.input = Vec::new();
        }
        if self.input.len() >= MAX_REQUEST_BYTES {
            io.stop_receiving(socket);
        } else if !self.has_input_ended {
            io.start_receiving(socket);
        }
        self.output.len() <= MAX_OUTPUT_BYTES && (self.stage != Stage::Ending || io.is_sending(socket))
    }

    /// Starts serving a client that has connected, and has finished its TLS handshake if there is one.
    fn begin(&mut self, env: &Env, certificate: Option<&[u8]>) {
        self.stage = Stage::Ready;
        let ends = Endpoints { peer: Some(self.session.peer), local: None };
        if is_refused_by_protected_mode(&env.config, &env.users, &ends) {
            Writer::new(&mut self.output, Proto::Resp2).raw(PROTECTED_MODE_ERROR_REPLY);
            self.stage = Stage::Ending;
        } else if let Some(name) = certificate.and_then(|der| user_named_by(&env.config, &env.users, der)) {
            match env.users.get(&name).filter(|user| user.is_enabled()) {
                Some(user) => self.session.user = Some(user.name().to_owned()),
                None => self.session.log_denial(env, Denial::new(Reason::TlsCertificate, &name, b"")),
            }
        }
    }

    fn has_timed_out(&self, now: Instant) -> bool {
        let idle = now.saturating_duration_since(self.active);
        match self.stage {
            Stage::Handshake | Stage::Ending => idle > Duration::from_millis(HANDSHAKE_TIMEOUT_MS),
            Stage::Ready | Stage::Held | Stage::Asking => idle > IDLE_TIMEOUT && self.session.subscriptions() == 0,
        }
    }
}

pub(super) struct SentinelPort {
    sentinel: Sentinel,
    connections: Map<SocketId, Connection>,
    last_id: u64,
    /// When the current election counts as failed.
    election_deadline: Option<Instant>,
}

impl SentinelPort {
    /// `node_commands` are the commands that the users' rules refer to.
    pub(super) fn new(config: &Config, node_commands: Arc<Commands>) -> SentinelPort {
        SentinelPort {
            sentinel: Sentinel::new(config, node_commands),
            connections: Map::default(),
            last_id: 0,
            election_deadline: None,
        }
    }

    pub(super) fn owns(&self, event: &Event<'_>) -> bool {
        event.socket().is_some_and(|socket| self.connections.contains_key(&socket))
    }

    pub(super) fn accept(&mut self, io: &mut PortIo, env: &Env, fd: OwnedFd) {
        // A connection without an address has been reset.
        let Endpoints { peer: Some(peer), local: Some(local) } = net::endpoints(&fd) else { return };
        let context = env.config.replication_tls();
        if self.connections.len() >= env.config.maxclients as usize {
            // As on `tls-port`, no handshake is made just to report the error.
            return net::refuse(fd, if context.is_none() { MAX_CLIENTS_ERROR_REPLY } else { b"" });
        }
        let transport = match context.as_ref().map(tls::Context::accept).transpose() {
            Ok(transport) => transport,
            Err(error) => return tls::log_failure(Some(peer), error),
        };
        let socket = io.attach(fd.into());
        self.last_id += 1;
        let mut connection = Connection {
            session: Session::new(self.last_id, peer, local, env.now),
            stage: Stage::Handshake,
            parser: Parser::default(),
            input: Vec::new(),
            has_input_ended: false,
            output: Out::default(),
            active: env.now,
            held_until: None,
        };
        match transport {
            Some(transport) => io.accept_handshake(socket, transport),
            None => connection.begin(env, None),
        }
        connection.flush(io, socket);
        self.connections.insert(socket, connection);
    }

    /// Handles an event for which [`SentinelPort::owns`] is true.
    pub(super) fn on_event(&mut self, io: &mut PortIo, env: &mut Env, event: Event<'_>) {
        let Some(socket) = event.socket() else { return };
        let Some(connection) = self.connections.get_mut(&socket) else { return };
        match event {
            Event::Connected { error: None, .. } => connection.begin(env, io.peer_certificate(socket)),
            Event::Received { data, .. } if connection.stage != Stage::Ending => {
                connection.input.extend_from_slice(data);
                connection.active = env.now;
            }
            Event::Ended { error: None, .. } => connection.has_input_ended = true,
            Event::Connected { error: Some(error), .. }
            | Event::Ended { error: Some(error), .. }
            | Event::SendFailed { error, .. } => {
                if tls::is_failure(&error) {
                    tls::log_failure(Some(connection.session.peer), error);
                }
                self.connections.remove(&socket);
                return io.close(socket);
            }
            _ => {}
        }
        self.serve(io, env, socket);
    }

    fn serve(&mut self, io: &mut PortIo, env: &mut Env, socket: SocketId) {
        self.sentinel.clients = self.connections.len();
        let Some(connection) = self.connections.get_mut(&socket) else { return };
        connection.execute(&mut self.sentinel, env, socket);
        if !connection.flush(io, socket) {
            self.connections.remove(&socket);
            io.close(socket);
        }
    }

    /// Closes the connections for which `stays` returns false.
    fn retain(&mut self, io: &mut PortIo, mut stays: impl FnMut(&mut PortIo, SocketId, &mut Connection) -> bool) {
        self.connections.retain(|socket, connection| {
            let stays = stays(io, *socket, connection);
            if !stays {
                io.close(*socket);
            }
            stays
        });
    }

    fn resume_held(&mut self, io: &mut PortIo, env: &mut Env) {
        let held = self.connections.iter().filter(|(_, connection)| connection.stage == Stage::Held);
        for socket in held.map(|(socket, _)| *socket).collect::<Vec<_>>() {
            self.serve(io, env, socket);
        }
    }

    /// Returns the status to report. An overdue election counts as a lost majority, because a member that is stalled,
    /// or cut off from the primary alone, stays `electing` while the others are served.
    fn reported_status(&mut self, env: &mut Env) -> GroupStatus {
        let mut status = env.status.clone();
        if status.state != GroupState::Electing {
            self.election_deadline = None;
            return status;
        }
        let patience = Duration::from_millis(status.timeout_ms) + ELECTION_MARGIN;
        let deadline = *self.election_deadline.get_or_insert(env.now + patience);
        if env.now < deadline {
            env.wake_at(deadline);
        } else {
            status.state = GroupState::NoQuorum;
        }
        status
    }

    /// Publishes the events that a new status means, and answers the queries that have waited for it.
    pub(super) fn on_status(&mut self, io: &mut PortIo, env: &mut Env) {
        let was_changing = self.sentinel.topology.is_changing();
        let status = self.reported_status(env);
        let events = self.sentinel.topology.update(&status);
        if !events.is_empty() {
            self.retain(io, |io, socket, connection| {
                if connection.stage != Stage::Ending {
                    let out = &mut Writer::new(&mut connection.output, connection.session.proto);
                    events.iter().for_each(|(channel, message)| connection.session.notify(channel, message, out));
                }
                connection.flush(io, socket)
            });
        }
        if was_changing && !self.sentinel.topology.is_changing() {
            self.resume_held(io, env);
        }
    }

    /// Answers SENTINEL FAILOVER.
    pub(super) fn on_verdict(&mut self, io: &mut PortIo, env: &mut Env, verdict: Result<(), String>) {
        let Some(socket) = self.sentinel.asking.take() else { return };
        let Some(connection) = self.connections.get_mut(&socket) else { return };
        let mut out = Writer::new(&mut connection.output, connection.session.proto);
        match verdict {
            _ if !connection.session.end_command() => {}
            Ok(()) => out.ok(),
            Err(error) => out.error(error),
        }
        connection.stage = Stage::Ready;
        self.serve(io, env, socket);
    }

    /// Closes the clients that have logged in as a user for whom `is_revoked` returns true.
    pub(super) fn close_users(&mut self, io: &mut PortIo, is_revoked: impl Fn(&str) -> bool) {
        self.retain(io, |_, _, connection| !connection.session.user.as_deref().is_some_and(&is_revoked));
    }

    pub(super) fn sweep(&mut self, io: &mut PortIo, env: &mut Env) {
        if self.election_deadline.is_some() {
            self.on_status(io, env);
        }
        let is_cut_off = self.sentinel.topology.is_cut_off();
        self.retain(io, |_, _, connection| {
            let is_stranded = is_cut_off && connection.session.relies_on_one_sentinel();
            !is_stranded && !connection.has_timed_out(env.now)
        });
        self.resume_held(io, env);
    }
}
