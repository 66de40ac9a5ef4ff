//! A shard's pool of connections to MIGRATE targets. Its failures are MIGRATE's IOERR replies.
//!
//! Invariants
//! - A link is either cached or leased to one MIGRATE, which has at most one pipeline in flight on it.
//! - A link that fails, times out or sends anything unexpected is closed, so a reply is never matched to the wrong
//!   command.
//! - At most [`MIGRATE_CACHED_LINKS`] links are cached, each for up to [`MIGRATE_LINK_IDLE`].

use std::collections::VecDeque;
use std::fmt::Display;
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use tracing::debug;

use crate::commands::{Error, Outcome};
use crate::config::Config;
use crate::net::{Links, Target};
use crate::resp::reply::{self, Reply};
use crate::resp::write_command;
use crate::runtime::task::Sender;
use crate::runtime::{Event, SocketId};
use crate::shard::ShardIo;
use crate::shard::Token;
use crate::shard::limits::{MIGRATE_CACHED_LINKS, MIGRATE_LINK_IDLE, MIGRATE_REPLY_BYTES};

/// The target and connection settings of a MIGRATE call. Calls may reuse a link only if these are equal.
#[derive(PartialEq, Eq)]
pub(super) struct Endpoint {
    pub host: String,
    pub port: u16,
    pub uses_tls: bool,
    /// Whether the call authenticates. A call without credentials must not inherit those of another.
    pub authenticates: bool,
}

/// One MIGRATE call's exclusive use of a connection to the target.
pub(super) struct Lease {
    socket: SocketId,
    /// The database that is selected on the target, if that is known.
    pub database: Option<i64>,
}

/// Commands in RESP, each of which is answered with OK or an error.
#[derive(Default)]
pub(super) struct Pipeline {
    bytes: Vec<u8>,
    count: usize,
}

impl Pipeline {
    pub(super) fn push(&mut self, words: &[&[u8]]) {
        write_command(&mut self.bytes, words.len(), words.iter().copied());
        self.count += 1;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }
}

pub(super) struct Replies {
    /// The outcome of each command, in order. If the link failed, only the commands answered before the failure are
    /// listed.
    pub outcomes: Vec<Outcome>,
    pub failure: Option<Failure>,
}

#[derive(Clone, Copy)]
pub(super) enum Failure {
    Connecting,
    Writing,
    Reading,
    /// A cached link broke before its first reply, so the commands can be retried on another link.
    Stale,
}

impl Failure {
    pub(super) fn error(self) -> Error {
        Error::text(match self {
            Failure::Connecting => "IOERR error or timeout connecting to the client",
            Failure::Writing => "IOERR error or timeout writing to target instance",
            Failure::Reading | Failure::Stale => "IOERR error or timeout reading to target instance",
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Health {
    Connecting,
    Alive,
    /// Nothing has been received on the link since it was cached, so the target may have closed it.
    Unknown,
}

struct Link {
    endpoint: Endpoint,
    health: Health,
    /// When the link last made progress or was given work.
    active: Instant,
    /// A partly received reply.
    input: Vec<u8>,
    in_flight: Option<InFlight>,
}

struct InFlight {
    commands: usize,
    outcomes: Vec<Outcome>,
    timeout: Duration,
    sender: Sender<Replies>,
}

pub(crate) struct MigratePool {
    /// Number of MIGRATE calls on this shard that have locked their keys.
    pub(super) transfers: usize,
    net: Links,
    links: HashMap<SocketId, Link>,
    /// The idle links, least recently used first.
    cached: VecDeque<Lease>,
}

impl Default for MigratePool {
    fn default() -> MigratePool {
        MigratePool {
            transfers: 0,
            net: Links::without_last_answers(Token::MigrateResolver),
            links: HashMap::new(),
            cached: VecDeque::new(),
        }
    }
}

impl MigratePool {
    /// Returns the number of cached and leased links.
    pub(crate) fn open_links(&self) -> usize {
        self.links.len()
    }

    /// Leases a cached link to `endpoint`, or opens a new one.
    pub(super) fn lease(&mut self, io: &mut ShardIo, config: &Config, endpoint: Endpoint) -> Lease {
        let fits = |lease: &Lease| self.links.get(&lease.socket).is_some_and(|link| link.endpoint == endpoint);
        if let Some(lease) = self.cached.iter().rposition(fits).and_then(|at| self.cached.remove(at)) {
            return lease;
        }
        let target = Target {
            host: endpoint.host.clone(),
            port: endpoint.port,
            from: config.bind_source_addr.parse().ok(),
            keepalive: config.keepalive(),
            // No output limit is needed, as only one pipeline is in flight.
            max_unsent_bytes: usize::MAX,
            tls: config.tls.clone().filter(|_| endpoint.uses_tls),
        };
        let socket = self.net.open(io, target);
        let (health, active) = (Health::Connecting, Instant::now());
        self.links.insert(socket, Link { endpoint, health, active, input: Vec::new(), in_flight: None });
        Lease { socket, database: None }
    }

    /// Caches a link, unless it has failed.
    pub(super) fn release(&mut self, io: &mut ShardIo, lease: Lease) {
        let Some(link) = self.links.get_mut(&lease.socket) else { return };
        link.health = Health::Unknown;
        self.cached.push_back(lease);
        if self.cached.len() > MIGRATE_CACHED_LINKS {
            self.close(io, self.cached[0].socket, "too many links are cached");
        }
    }

    /// Sends a pipeline. `sender` gets the replies once all have arrived, or the link has failed or made no progress
    /// for `timeout`.
    pub(super) fn send(
        &mut self,
        io: &mut ShardIo,
        lease: &Lease,
        pipeline: &Pipeline,
        timeout: Duration,
        sender: Sender<Replies>,
    ) {
        match self.links.get_mut(&lease.socket) {
            Some(link) if self.net.send(io, lease.socket, &pipeline.bytes) => {
                link.active = Instant::now();
                link.in_flight = Some(InFlight { commands: pipeline.count, outcomes: Vec::new(), timeout, sender });
            }
            _ => sender.send(Replies { outcomes: Vec::new(), failure: Some(Failure::Writing) }),
        }
    }

    /// Returns whether an event belongs to one of these links.
    #[inline]
    pub(crate) fn owns(&self, event: &Event<'_>) -> bool {
        !self.links.is_empty() && event.socket().is_some_and(|socket| self.links.contains_key(&socket))
    }

    /// Handles an event of a link or of the resolver.
    #[cold]
    pub(crate) fn on_event(&mut self, io: &mut ShardIo, event: Event<'_>) {
        let Some(event) = self.net.on_event(io, event) else { return };
        let Some((socket, link)) = event.socket().and_then(|id| Some((id, self.links.get_mut(&id)?))) else { return };
        link.active = Instant::now();
        match event {
            Event::Connected { error: None, .. } => {
                link.health = Health::Alive;
                io.start_receiving(socket);
            }
            Event::Received { data, .. } => {
                if let Err(reason) = link.receive(data) {
                    self.close(io, socket, reason);
                }
            }
            Event::Connected { error: Some(error), .. }
            | Event::Ended { error: Some(error), .. }
            | Event::SendFailed { error, .. } => self.close(io, socket, error),
            Event::Ended { error: None, .. } => self.close(io, socket, "closed by the target"),
            _ => {}
        }
    }

    /// Closes links that have timed out or were cached for too long.
    pub(crate) fn close_timed_out_links(&mut self, io: &mut ShardIo) {
        let now = Instant::now();
        self.net.check_timeouts(io, now);
        let mut overdue = Vec::new();
        for (socket, link) in &mut self.links {
            let limit = match &link.in_flight {
                Some(in_flight) => in_flight.timeout,
                None if link.health == Health::Unknown => MIGRATE_LINK_IDLE,
                None => continue,
            };
            if now.saturating_duration_since(link.active) >= limit {
                // The target may just be slow. Do not treat the link as stale, which would send the commands again.
                if link.health == Health::Unknown {
                    link.health = Health::Alive;
                }
                overdue.push(*socket);
            }
        }
        overdue.into_iter().for_each(|socket| self.close(io, socket, "timed out"));
    }

    fn close(&mut self, io: &mut ShardIo, socket: SocketId, reason: impl Display) {
        let Some(Link { endpoint, health, in_flight, .. }) = self.links.remove(&socket) else { return };
        debug!("Closing the MIGRATE link to {}:{}: {reason}", endpoint.host.escape_debug(), endpoint.port);
        let failure = match health {
            Health::Connecting => Failure::Connecting,
            Health::Unknown => Failure::Stale,
            Health::Alive if io.is_sending(socket) => Failure::Writing,
            Health::Alive => Failure::Reading,
        };
        self.net.close(io, socket);
        self.cached.retain(|lease| lease.socket != socket);
        if let Some(InFlight { outcomes, sender, .. }) = in_flight {
            sender.send(Replies { outcomes, failure: Some(failure) });
        }
    }
}

impl Link {
    fn receive(&mut self, data: &[u8]) -> Result<(), &'static str> {
        const UNEXPECTED: &str = "unexpected reply";
        self.health = Health::Alive;
        self.input.extend_from_slice(data);
        let mut rest = self.input.as_slice();
        while !rest.is_empty() {
            let in_flight = self.in_flight.as_mut().ok_or(UNEXPECTED)?;
            let (outcome, length) = match reply::parse(&rest[..rest.len().min(MIGRATE_REPLY_BYTES)]) {
                Ok(None) if rest.len() < MIGRATE_REPLY_BYTES => break,
                Ok(Some((Reply::Simple(text), length))) if text == "OK" => (Ok(()), length),
                Ok(Some((Reply::Error(text), length))) => (Err(target_error(&text)), length),
                _ => return Err(UNEXPECTED),
            };
            rest = &rest[length..];
            in_flight.outcomes.push(outcome);
            if let Some(done) = self.in_flight.take_if(|all| all.outcomes.len() == all.commands) {
                done.sender.send(Replies { outcomes: done.outcomes, failure: None });
            }
        }
        self.input.drain(..self.input.len() - rest.len());
        Ok(())
    }
}

fn target_error(text: &str) -> Error {
    Error::concat(&[b"ERR Target instance replied with error: ", text.replace(['\r', '\n'], " ").as_bytes()])
}
