//! The primary port: leads each new connection to the serving primary, or makes it wait for one.
//!
//! On the primary, the socket goes to a shard. Another member dials the primary's client port, logs in as a replica
//! would, announces itself, and sends `REPLCONF group-client NAME from ADDRESS`. After the reply, the primary treats the
//! connection as a new one from that address, and `relay.rs` copies its bytes.
//!
//! Invariants
//! - Nothing is read from a client before the primary has accepted it, so a failed attempt can be repeated.
//! - The member's own TLS session ends with the greeting. The client's runs from end to end, so the primary itself
//!   verifies the client's certificate, and a member cannot claim one.
//! - A relay ends when its primary neither serves nor forwards to a successor, or when this member exits.

mod relay;

use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

use tracing::warn;

use super::limits::{HALF_CLOSED_WAIT, MAX_GREETING_REPLY_BYTES, PRIMARY_WAIT_MARGIN, RETRY_PAUSE, WARNING_INTERVAL};
use super::{Env, PortIo, Token};
use crate::acl::login::{LinkRequest, Login, Progress, describe_refusal};
use crate::base::shrinking::Map;
use crate::config::PrimaryAddress;
use crate::net::{self, Links, Target};
use crate::runtime::{Event, SocketId, detect_hang_ups};
use crate::shard::{
    MAX_CLIENTS_ERROR_REPLY, NOT_THE_PRIMARY, PROTECTED_MODE_ERROR_REPLY, is_refused_by_protected_mode,
};
use relay::Relays;

const NO_QUORUM_REPLY: &[u8] =
    b"-NOQUORUM This member cannot reach a primary with a majority of the group. GROUP STATUS says why.\r\n";
const MEMBER_REFUSED_REPLY: &[u8] =
    b"-ERR The primary refuses this member's connections. The member's log says why.\r\n";

/// A client that has not reached the primary yet.
struct Caller {
    fd: OwnedFd,
    peer: SocketAddr,
    arrived: Instant,
    gives_up: Instant,
}

impl Caller {
    /// Returns the descriptor once its hang-up means that the client has stopped waiting. The client's commands must
    /// not run then: a pop would lose its element.
    fn watched_fd(&self, now: Instant) -> Option<RawFd> {
        (now >= self.arrived + HALF_CLOSED_WAIT).then(|| self.fd.as_raw_fd())
    }
}

/// A connection to the primary that has not been accepted yet.
struct Attempt {
    caller: Caller,
    login: Login,
    input: Vec<u8>,
}

enum Failure {
    /// Another attempt may succeed.
    Transient,
    /// The reply for the client.
    Refused(&'static [u8]),
}

pub(super) struct PrimaryPort {
    /// The serving primary, and its epoch.
    primary: Option<(String, u64)>,
    /// The address at which the primary has accepted the last client. It saves a name lookup per connection.
    primary_ip: Option<IpAddr>,
    /// The members to which relays may lead.
    gateways: Vec<String>,
    waiting: Vec<Caller>,
    next_retry: Instant,
    links: Links,
    attempts: Map<SocketId, Attempt>,
    relays: Relays,
    warned: Option<Instant>,
}

impl PrimaryPort {
    pub(super) fn new() -> PrimaryPort {
        PrimaryPort {
            primary: None,
            primary_ip: None,
            gateways: Vec::new(),
            waiting: Vec::new(),
            next_retry: Instant::now(),
            links: Links::new(Token::Resolver),
            attempts: Map::default(),
            relays: Relays::default(),
            warned: None,
        }
    }

    pub(super) fn accept(&mut self, io: &mut PortIo, env: &mut Env, fd: OwnedFd) {
        let ends = net::endpoints(&fd);
        // A connection without an address has been reset.
        let Some(peer) = ends.peer else { return };
        let count = self.waiting.len() + self.attempts.len() + self.relays.count() + env.exchange.passed_connections();
        if count >= env.config.maxclients as usize {
            // As on `tls-port`, no handshake is made just to report the error.
            return net::refuse(fd, if env.config.replication_tls().is_none() { MAX_CLIENTS_ERROR_REPLY } else { b"" });
        }
        if is_refused_by_protected_mode(&env.config, &env.users, &ends) {
            return self.relays.refuse(io, env, fd, PROTECTED_MODE_ERROR_REPLY);
        }
        let gives_up = env.now + Duration::from_millis(env.config.group_timeout) + PRIMARY_WAIT_MARGIN;
        self.lead_to_primary(io, env, Caller { fd, peer, arrived: env.now, gives_up });
    }

    /// Passes a client to a shard or starts an attempt, or else lets the client wait.
    fn lead_to_primary(&mut self, io: &mut PortIo, env: &mut Env, caller: Caller) {
        if env.now >= caller.gives_up {
            return self.relays.refuse(io, env, caller.fd, NO_QUORUM_REPLY);
        }
        // A primary that hands over would close the connection at once. It may also be waiting for a successor for
        // longer than the client can wait, so the wait ends early.
        let awaits_successor = env.status.awaits_successor && env.now + PRIMARY_WAIT_MARGIN < caller.gives_up;
        let address = self.primary.as_ref().map(|(address, _)| address).filter(|_| !awaits_successor);
        if address == Some(&env.status.address) {
            if let Err(fd) = env.exchange.pass_connection(caller.fd) {
                self.wait(env, Caller { fd, ..caller });
            }
        } else if let Some(address) = address.and_then(|address| PrimaryAddress::of_member(address)) {
            self.dial(io, env, address, caller);
        } else {
            self.wait(env, caller);
        }
    }

    fn wait(&mut self, env: &mut Env, caller: Caller) {
        if self.waiting.is_empty() {
            self.next_retry = env.wake_after(RETRY_PAUSE);
        }
        self.waiting.push(caller);
    }

    fn retry_waiting(&mut self, io: &mut PortIo, env: &mut Env) {
        let fds: Vec<RawFd> = self.waiting.iter().map(|caller| caller.watched_fd(env.now).unwrap_or(-1)).collect();
        for (caller, has_left) in std::mem::take(&mut self.waiting).into_iter().zip(detect_hang_ups(&fds)) {
            if has_left {
                self.relays.refuse(io, env, caller.fd, NO_QUORUM_REPLY);
            } else {
                self.lead_to_primary(io, env, caller);
            }
        }
    }

    fn dial(&mut self, io: &mut PortIo, env: &Env, address: PrimaryAddress, caller: Caller) {
        let own = PrimaryAddress::of_member(&env.status.address);
        let request = LinkRequest::Client { from: &caller.peer.to_string(), own };
        let (login, greeting) = Login::as_member(&env.config, request);
        let target = Target {
            host: self.primary_ip.map_or(address.host, |ip| ip.to_string()),
            port: address.port,
            from: env.config.bind_source_addr.parse().ok(),
            keepalive: env.config.keepalive(),
            max_unsent_bytes: greeting.len(),
            tls: env.config.replication_tls(),
        };
        let socket = self.links.open(io, target);
        self.links.send(io, socket, &greeting);
        self.attempts.insert(socket, Attempt { caller, login, input: Vec::new() });
    }

    pub(super) fn on_event(&mut self, io: &mut PortIo, env: &mut Env, event: Event<'_>) {
        let Some(event) = self.links.on_event(io, event) else { return };
        let Some(socket) = event.socket() else { return };
        let Some(attempt) = self.attempts.get_mut(&socket) else { return self.relays.on_event(io, env, socket, event) };
        let progress = match event {
            Event::Connected { error: None, .. } => return io.start_receiving(socket),
            Event::Received { data, .. } => attempt.on_received(data).map_err(|line| self.classify(env, &line)),
            Event::Connected { .. } | Event::Ended { .. } | Event::SendFailed { .. } => Err(Failure::Transient),
            _ => return,
        };
        match progress {
            Ok(false) => {}
            Ok(true) => self.begin_relay(io, env, socket),
            Err(failure) => self.end_attempt(io, env, socket, failure),
        }
    }

    /// Decides what an error reply to the greeting means.
    fn classify(&mut self, env: &Env, line: &str) -> Failure {
        if line.strip_prefix('-') == Some(NOT_THE_PRIMARY) {
            return Failure::Transient;
        }
        if line.as_bytes() == MAX_CLIENTS_ERROR_REPLY.trim_ascii_end() {
            return Failure::Refused(MAX_CLIENTS_ERROR_REPLY);
        }
        if self.warned.is_none_or(|warned| env.now >= warned + WARNING_INTERVAL) {
            self.warned = Some(env.now);
            warn!("Group: clients of 'group-primary-port' cannot reach the primary: {}.", describe_refusal(line));
        }
        Failure::Refused(MEMBER_REFUSED_REPLY)
    }

    fn begin_relay(&mut self, io: &mut PortIo, env: &mut Env, socket: SocketId) {
        let ip = self.links.endpoints(socket).and_then(|ends| ends.peer).map(|peer| peer.ip());
        io.stop_receiving(socket);
        let Some(connection) = io.detach(socket) else { return self.end_attempt(io, env, socket, Failure::Transient) };
        // The link no longer has a socket, so this only forgets it.
        self.links.close(io, socket);
        let Some(Attempt { caller, input, .. }) = self.attempts.remove(&socket) else { return };
        self.primary_ip = ip;
        if caller.watched_fd(env.now).is_some_and(|fd| detect_hang_ups(&[fd]) == [true]) {
            return self.relays.refuse(io, env, caller.fd, NO_QUORUM_REPLY);
        }
        self.relays.join(io, env, caller.fd, connection.into_bare(), input);
    }

    fn end_attempt(&mut self, io: &mut PortIo, env: &mut Env, socket: SocketId, failure: Failure) {
        self.links.close(io, socket);
        self.primary_ip = None;
        let Some(Attempt { caller, .. }) = self.attempts.remove(&socket) else { return };
        match failure {
            Failure::Transient => self.wait(env, caller),
            Failure::Refused(reply) => self.relays.refuse(io, env, caller.fd, reply),
        }
    }

    /// Ends the attempts for which `is_over` returns true, and lets their clients wait.
    fn cancel_attempts(&mut self, io: &mut PortIo, env: &mut Env, is_over: impl Fn(&Caller) -> bool) {
        let over = self.attempts.iter().filter(|(_, attempt)| is_over(&attempt.caller));
        for socket in over.map(|(socket, _)| *socket).collect::<Vec<_>>() {
            self.end_attempt(io, env, socket, Failure::Transient);
        }
    }

    pub(super) fn on_status(&mut self, io: &mut PortIo, env: &mut Env) {
        if self.gateways != env.status.gateways {
            self.gateways = env.status.gateways.clone();
            self.relays.end_all_except_to(io, env, &self.gateways);
        }
        let primary = env.status.primary.clone().map(|address| (address, env.status.epoch));
        if primary != self.primary {
            (self.primary, self.primary_ip) = (primary, None);
            self.cancel_attempts(io, env, |_| true);
            self.retry_waiting(io, env);
        }
    }

    /// Closes the clients that have not reached the primary, and begins to end the relays.
    pub(super) fn begin_exit(&mut self, io: &mut PortIo, env: &mut Env) {
        self.cancel_attempts(io, env, |_| true);
        self.waiting.clear();
        self.relays.end_all(io);
    }

    pub(super) fn relays(&self) -> usize {
        self.relays.count()
    }

    pub(super) fn may_exit(&self, io: &mut PortIo) -> bool {
        self.relays.have_ended(io)
    }

    pub(super) fn sweep(&mut self, io: &mut PortIo, env: &mut Env) {
        let now = env.now;
        self.cancel_attempts(io, env, |caller| now >= caller.gives_up);
        if now >= self.next_retry {
            self.retry_waiting(io, env);
        } else {
            env.wake_at(self.next_retry);
        }
        self.relays.sweep(io, env);
    }
}

impl Attempt {
    /// Reads the replies to the greeting, and returns whether the last one has arrived. Any bytes after it remain in
    /// `input`, and are for the client. The error is the line that refuses the greeting.
    fn on_received(&mut self, data: &[u8]) -> Result<bool, String> {
        self.input.extend_from_slice(data);
        while self.login.is_pending() {
            let end = match self.input.iter().position(|byte| *byte == b'\n') {
                Some(last) => last + 1,
                None if self.input.len() > MAX_GREETING_REPLY_BYTES => self.input.len(),
                None => return Ok(false),
            };
            let line: Vec<u8> = self.input.drain(..end).collect();
            let line = String::from_utf8_lossy(line.trim_ascii_end());
            if self.login.on_reply(&line) == Progress::Refused {
                return Err(line.into_owned());
            }
        }
        Ok(true)
    }
}
