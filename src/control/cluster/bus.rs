//! The sockets of the cluster bus. Translates socket events into events for the cluster state machine.
//! `src/cluster/bus.rs` decides when to connect and ping.
//!
//! Invariants
//! - Each link of the state machine has one socket here. No event is reported for a link after it has ended.
//! - A link with more than `cluster-link-sendbuf-limit` queued accepts no more data, and is closed within 100 ms.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use tracing::{debug, warn};

use crate::cluster::{Event, LinkId, LossReason};
use crate::config::Config;
use crate::control::Token;
use crate::net::{Links, Target};
use crate::runtime::{Event as SocketEvent, SocketId};
use crate::shard::ShardIo;
use crate::shard::listeners::{self, Listeners};

/// The maximum number of links: two for each of 2000 nodes, plus a reserve. Further connections are closed immediately.
pub const MAX_LINKS: usize = 4096;
/// The size limit of a link's send buffer when `cluster-link-sendbuf-limit` is 0.
const DEFAULT_SEND_LIMIT_BYTES: usize = 1 << 30;
/// The send buffer limit of an incoming bus link, which carries only replies. The limit is needed because any peer
/// could send PINGs without reading the replies.
const MAX_UNSENT_REPLY_BYTES: usize = 8 << 20;
/// The timeout for the TLS handshake of an incoming link.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Bus {
    pub port: u16,
    /// Bound listeners that do not accept yet. Until the data is loaded, connections wait in the kernel's queue.
    listeners: Listeners,
    links: Links,
    sockets: HashMap<LinkId, SocketId>,
    ids: HashMap<SocketId, LinkId>,
    /// Incoming links that have not been reported to the state machine yet, each with its accept time.
    handshakes: HashMap<LinkId, Instant>,
    accepted: u64,
    /// The connection settings for new links, without an address.
    template: Target,
    send_limit_bytes: usize,
}

fn template(config: &Config) -> Target {
    Target {
        host: String::new(),
        port: 0,
        from: config.bind_source_addr.parse().ok(),
        keepalive: config.keepalive(),
        // `Bus` enforces the send buffer limit itself, because the limit may change while a link is open.
        max_unsent_bytes: usize::MAX,
        tls: config.cluster_tls(),
    }
}

fn send_limit_bytes(config: &Config) -> usize {
    match config.cluster_link_sendbuf_limit {
        0 => DEFAULT_SEND_LIMIT_BYTES,
        bytes => usize::try_from(bytes).unwrap_or(usize::MAX),
    }
}

/// Returns the port of the bus. The error is a message for the operator.
pub(super) fn port(config: &Config) -> Result<u16, &'static str> {
    config.bus_port().ok_or("The port of the cluster bus, 10000 above that for clients, would lie above 65535. Use a port up to 55535, or set 'cluster-port'.")
}

impl Bus {
    /// Binds the bus port. The error is a message for the operator.
    pub(super) fn open(config: &Config) -> Result<Bus, String> {
        let port = port(config)?;
        Ok(Bus {
            port,
            listeners: listeners::open_single(config, port, Token::BusListener)?,
            links: Links::new(Token::BusResolver),
            sockets: HashMap::new(),
            ids: HashMap::new(),
            handshakes: HashMap::new(),
            accepted: 0,
            template: template(config),
            send_limit_bytes: send_limit_bytes(config),
        })
    }

    pub(super) fn configure(&mut self, config: &Config) {
        self.template = template(config);
        self.send_limit_bytes = send_limit_bytes(config);
    }

    pub(super) fn listen(&mut self, io: &mut ShardIo) {
        self.listeners.drain(..).for_each(|(token, fd)| io.listen(token, fd));
    }

    pub(super) fn connect(&mut self, io: &mut ShardIo, link: LinkId, host: String, port: u16) {
        let socket = self.links.open(io, Target { host, port, ..self.template.clone() });
        self.register(link, socket);
    }

    /// Sends bytes on a link. If its buffer is full, closes the link and returns [`Event::Lost`].
    pub(super) fn send(&mut self, io: &mut ShardIo, link: LinkId, bytes: &[u8]) -> Option<Event<'static>> {
        let socket = *self.sockets.get(&link)?;
        let is_sent = !self.exceeds_send_limit(link) && self.links.send(io, socket, bytes);
        if is_sent { None } else { self.close_with_reason(io, link, LossReason::Overflow) }
    }

    pub(super) fn close(&mut self, io: &mut ShardIo, link: LinkId) {
        if let Some(socket) = self.sockets.remove(&link) {
            self.ids.remove(&socket);
            self.links.close(io, socket);
        }
    }

    pub(super) fn links(&self) -> impl Iterator<Item = LinkId> {
        self.sockets.keys().copied()
    }

    pub(super) fn pending_bytes(&self, link: LinkId) -> usize {
        self.sockets.get(&link).map_or(0, |socket| self.links.pending_bytes(*socket))
    }

    /// Closes links that have exceeded the send buffer limit or the handshake timeout.
    pub(super) fn on_timer(&mut self, io: &mut ShardIo) -> Vec<Event<'static>> {
        self.links.check_timeouts(io, Instant::now());
        let is_stalled = |link| self.handshakes.get(&link).is_some_and(|since| since.elapsed() > HANDSHAKE_TIMEOUT);
        let over: Vec<_> = self.links().filter(|link| self.exceeds_send_limit(*link) || is_stalled(*link)).collect();
        over.into_iter().filter_map(|link| self.close_with_reason(io, link, LossReason::Overflow)).collect()
    }

    pub(super) fn owns(&self, event: &SocketEvent<'_>) -> bool {
        match event {
            SocketEvent::Accepted { listener, .. } | SocketEvent::AcceptFailed { listener, .. } => {
                Token::from(*listener) == Token::BusListener
            }
            _ => event.is_readable(Token::BusResolver) || event.socket().is_some_and(|it| self.ids.contains_key(&it)),
        }
    }

    /// Handles a socket event for which [`Bus::owns`] is true.
    pub(super) fn on_event<'a>(&mut self, io: &mut ShardIo, event: SocketEvent<'a>) -> Option<Event<'a>> {
        let link = event.socket().and_then(|socket| self.ids.get(&socket).copied());
        match self.links.on_event(io, event)? {
            SocketEvent::Accepted { fd, .. } => self.accept(io, fd).unwrap_or_else(|error| {
                debug!("A connection to the cluster bus is refused: {error}");
                None
            }),
            SocketEvent::AcceptFailed { error, .. } => {
                warn!("Error accepting cluster node: {error}. Raise the limit of open files if there are too many.");
                None
            }
            SocketEvent::Received { data, .. } => Some(Event::Received { link: link?, bytes: data }),
            SocketEvent::Connected { socket, error: None } => self.on_connected(io, link?, socket),
            SocketEvent::Connected { error: Some(error), .. } if error.kind() == ErrorKind::ConnectionRefused => {
                self.close_with_reason(io, link?, LossReason::Refused)
            }
            SocketEvent::Connected { .. } | SocketEvent::Ended { .. } | SocketEvent::SendFailed { .. } => {
                self.close_with_reason(io, link?, LossReason::Other)
            }
            SocketEvent::Readable { .. }
            | SocketEvent::ReceivedInto { .. }
            | SocketEvent::Stopped { .. }
            | SocketEvent::SentPart { .. }
            | SocketEvent::Sent { .. } => None,
        }
    }

    fn accept(&mut self, io: &mut ShardIo, fd: OwnedFd) -> io::Result<Option<Event<'static>>> {
        if self.sockets.len() >= MAX_LINKS {
            return Err(io::Error::other("too many links"));
        }
        let socket = self.links.accept(io, fd, self.template.clone())?;
        self.accepted += 1;
        let link = LinkId::Incoming(self.accepted);
        self.register(link, socket);
        self.handshakes.insert(link, Instant::now());
        Ok(if self.template.tls.is_some() { None } else { self.on_connected(io, link, socket) })
    }

    fn register(&mut self, link: LinkId, socket: SocketId) {
        self.sockets.insert(link, socket);
        self.ids.insert(socket, link);
    }

    fn on_connected(&mut self, io: &mut ShardIo, link: LinkId, socket: SocketId) -> Option<Event<'static>> {
        let Some((own, peer)) = self.links.endpoints(socket).and_then(|ends| ends.local.zip(ends.peer)) else {
            return self.close_with_reason(io, link, LossReason::Other);
        };
        self.handshakes.remove(&link);
        io.start_receiving(socket);
        Some(Event::Connected { link, own_ip: own.ip().to_canonical(), peer_ip: peer.ip().to_canonical() })
    }

    fn exceeds_send_limit(&self, link: LinkId) -> bool {
        let bytes = self.pending_bytes(link);
        bytes > self.send_limit_bytes || matches!(link, LinkId::Incoming(_)) && bytes > MAX_UNSENT_REPLY_BYTES
    }

    /// Closes a link. Returns the event for the state machine, unless the link was never reported to it.
    fn close_with_reason(&mut self, io: &mut ShardIo, link: LinkId, reason: LossReason) -> Option<Event<'static>> {
        self.close(io, link);
        self.handshakes.remove(&link).is_none().then_some(Event::Lost { link, reason })
    }
}
