//! An executor's connections (*links*) to other nodes: name resolution, connecting and buffered sending.
//!
//! A service passes every event to [`Links::on_event`] first, and handles the event that it returns. The service
//! receives from a link as from any socket, but sends only through [`Links::send`].
//!
//! Invariants
//! - Each attempt yields one [`Event::Connected`], or [`Event::Ended`] if the transport's handshake fails. After an
//!   error, a link can only be closed.
//! - The addresses of a name are tried in the resolver's order.
//! - Every attempt looks its name up. If the name service fails or stalls, the link uses the name's last answer. It
//!   ends if a late answer shows that the name has moved.
//! - At most [`Target::max_unsent_bytes`] are queued while a send is in flight.

use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};
use std::vec;

use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tracing::warn;

use super::connection::{Endpoints, endpoints, prepare_tcp};
use super::known_names::{KnownNames, Proof};
use super::resolver::{self, Lookup, Resolver};
use super::tls;
use crate::base::shrinking::Map;
use crate::resp::Out;
use crate::runtime::{Detached, Event, Io, SocketId};

/// The time limit for name resolution. It matches the system resolver's total timeout for three servers.
pub(super) const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The destination and options of a link.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// A host name or an IP address.
    pub host: String,
    pub port: u16,
    /// The local source address to bind to, if possible.
    pub from: Option<IpAddr>,
    /// The idle time before TCP keepalive probes. Zero disables them.
    pub keepalive: Duration,
    /// The limit on bytes queued for sending.
    pub max_unsent_bytes: usize,
    /// The TLS context, or `None` for a plaintext link.
    pub tls: Option<tls::Context>,
}

enum Stage {
    /// Name resolution has been in progress since this time.
    Resolving(Instant),
    /// Connecting, with the addresses to try if the current one fails.
    Connecting(vec::IntoIter<SocketAddr>),
    Connected,
}

struct Link {
    target: Target,
    stage: Stage,
    endpoints: Endpoints,
    /// Bytes that wait for the connection to be established, or for the previous send to finish.
    unsent: Vec<u8>,
    /// The remaining bytes of the send in flight.
    sending_bytes: usize,
    /// Whether the link uses its name's last answer, and the lookup may still contradict that.
    is_provisional: bool,
    /// Keeps the name's last answer while the link is connected.
    proof: Option<Proof>,
}

pub(crate) struct Links {
    /// The [`Io::watch`] token of the resolver's descriptor. An [`Event::Readable`] with it means that a name lookup
    /// has finished.
    token: u32,
    links: Map<SocketId, Link>,
    lookup: Lookup,
    uses_last_answers: bool,
    /// The resolver, created when the first name is looked up.
    resolver: Option<Resolver>,
}

impl Links {
    /// Creates an empty set of links. The service must not use `token` for any other descriptor that it
    /// [watches](Io::watch).
    pub(crate) fn new(token: impl Into<u32>) -> Links {
        Links {
            token: token.into(),
            links: Map::default(),
            lookup: resolver::resolve_with_system,
            uses_last_answers: true,
            resolver: None,
        }
    }

    /// Creates links that always wait for the name service, for requests that must not reach a name's former address.
    pub(crate) fn without_last_answers(token: impl Into<u32>) -> Links {
        Links { uses_last_answers: false, ..Links::new(token) }
    }

    #[cfg(test)]
    pub(crate) fn with_lookup(token: u32, lookup: Lookup) -> Links {
        Links { lookup, ..Links::new(token) }
    }

    /// Starts connecting. [`Event::Connected`] reports the outcome in a later tick. `Links` has no connect timeout, so
    /// the caller must [close](Links::close) a link that takes too long.
    pub(crate) fn open<M>(&mut self, io: &mut Io<M>, target: Target) -> SocketId {
        let id = io.new_socket();
        let address = target.host.parse().map(|ip| SocketAddr::new(ip, target.port));
        let stage = match address {
            Ok(address) => Stage::Connecting(vec![address].into_iter()),
            Err(_) => Stage::Resolving(Instant::now()),
        };
        let mut link = Link::new(target, stage, Endpoints { peer: None, local: None });
        if let Err(error) = link.set_transport(io, id) {
            link.fail(io, id, error);
        } else if matches!(link.stage, Stage::Connecting(_)) {
            link.connect(io, id);
        } else if let Err(error) = self.resolve(io, &link.target.host) {
            link.fail(io, id, error);
        } else if self.uses_last_answers
            && self.resolver.as_ref().is_some_and(|resolver| resolver.is_overdue(&link.target.host))
        {
            link.connect_to_last_answer(io, id);
        }
        self.links.insert(id, link);
        id
    }

    /// Adopts an accepted connection as a link, using the options of `target` but not its address. With TLS the peer
    /// must present a certificate, and [`Event::Connected`] follows the handshake. A plaintext link is connected
    /// immediately.
    pub(crate) fn accept<M>(&mut self, io: &mut Io<M>, fd: OwnedFd, target: Target) -> io::Result<SocketId> {
        let transport = target.tls.as_ref().map(tls::Context::accept_node).transpose()?;
        let stage = Stage::Connecting(Vec::new().into_iter());
        let mut link = Link::new(target, stage, endpoints(&fd));
        let id = io.attach(fd.into());
        match transport {
            Some(transport) => io.accept_handshake(id, transport),
            None => link.mark_connected(io, id),
        }
        self.links.insert(id, link);
        Ok(id)
    }

    /// Adopts an established connection from another executor, using the options of `target` but not its address.
    pub(crate) fn adopt<M>(&mut self, io: &mut Io<M>, connection: Detached, target: Target) -> SocketId {
        let (stage, endpoints) = (Stage::Connected, Endpoints { peer: None, local: None });
        let mut link = Link::new(target, stage, endpoints);
        let id = io.attach(connection);
        link.mark_connected(io, id);
        self.links.insert(id, link);
        id
    }

    /// Closes a link in any state. Unsent bytes are dropped.
    pub(crate) fn close<M>(&mut self, io: &mut Io<M>, id: SocketId) {
        io.close(id);
        let Some(link) = self.links.remove(&id) else { return };
        let name = &link.target.host;
        if let Some(resolver) = &mut self.resolver
            && !self.links.values().any(|other| other.awaits_answer(name))
        {
            resolver.cancel(name);
        }
    }

    /// Queues `bytes` after all earlier data, even if the link is not connected yet. Returns false, and queues nothing,
    /// if they do not fit.
    pub(crate) fn send<M>(&mut self, io: &mut Io<M>, id: SocketId, bytes: &[u8]) -> bool {
        let Some(link) = self.links.get_mut(&id) else { return false };
        let has_room = link.unsent.len() + bytes.len() <= link.target.max_unsent_bytes;
        if has_room {
            link.unsent.extend_from_slice(bytes);
            link.flush(io, id);
        }
        has_room
    }

    /// Returns the number of bytes that were passed to [`Links::send`] for this link and that the kernel has not
    /// accepted yet.
    pub(crate) fn pending_bytes(&self, id: SocketId) -> usize {
        self.links.get(&id).map_or(0, |link| link.unsent.len() + link.sending_bytes)
    }

    /// Returns the endpoints of a link. While connecting, the peer is the address being tried.
    pub(crate) fn endpoints(&self, id: SocketId) -> Option<&Endpoints> {
        self.links.get(&id).map(|link| &link.endpoints)
    }

    /// Consumes the events that `Links` handles completely, such as resolver answers. Returns all other events for the
    /// caller to handle.
    pub(crate) fn on_event<'a, M>(&mut self, io: &mut Io<M>, event: Event<'a>) -> Option<Event<'a>> {
        if event.is_readable(self.token) {
            self.on_resolver_answers(io);
            return None;
        }
        let Some((id, link)) = event.socket().and_then(|id| Some((id, self.links.get_mut(&id)?))) else {
            return Some(event);
        };
        match &event {
            Event::Connected { error: None, .. } => link.mark_connected(io, id),
            Event::Connected { error: Some(_), .. } if link.connect(io, id) => return None,
            Event::Ended { error: Some(error), .. } if tls::is_failure(error) => {
                tls::log_failure(link.endpoints.peer, error)
            }
            Event::SentPart { bytes, .. } => link.sending_bytes = link.sending_bytes.saturating_sub(*bytes),
            Event::Sent { .. } => {
                link.sending_bytes = 0;
                link.flush(io, id);
            }
            _ => {}
        }
        Some(event)
    }

    /// Like [`Links::on_event`], for links that receive as soon as they are connected. Returns the bytes that have
    /// arrived on a link, or the reason why it is lost.
    pub(crate) fn receive<'a, M>(
        &mut self,
        io: &mut Io<M>,
        event: Event<'a>,
    ) -> Option<(SocketId, Result<&'a [u8], String>)> {
        match self.on_event(io, event)? {
            Event::Connected { socket, error: None } => {
                io.start_receiving(socket);
                None
            }
            Event::Received { socket, data } => Some((socket, Ok(data))),
            Event::Ended { socket, error: None } => Some((socket, Err("it has closed the connection".to_owned()))),
            Event::Connected { socket, error: Some(error) }
            | Event::Ended { socket, error: Some(error) }
            | Event::SendFailed { socket, error } => Some((socket, Err(error.to_string()))),
            _ => None,
        }
    }

    /// Fails the links whose name resolution has timed out. Call this periodically.
    pub(crate) fn check_timeouts<M>(&mut self, io: &mut Io<M>, now: Instant) {
        for (id, link) in self.links.iter_mut() {
            if let Stage::Resolving(since) = link.stage
                && now.saturating_duration_since(since) >= RESOLVE_TIMEOUT
            {
                let text = format!("no resolver has answered for {} s", RESOLVE_TIMEOUT.as_secs());
                link.fail(io, *id, io::Error::new(io::ErrorKind::TimedOut, text));
            }
        }
    }

    fn resolve<M>(&mut self, io: &mut Io<M>, name: &str) -> io::Result<()> {
        let resolver = match &mut self.resolver {
            Some(resolver) => resolver,
            none => {
                let resolver = Resolver::new(self.lookup)?;
                io.watch(self.token, resolver.fd());
                none.insert(resolver)
            }
        };
        resolver.request(name);
        Ok(())
    }

    fn on_resolver_answers<M>(&mut self, io: &mut Io<M>) {
        let Some(resolver) = &mut self.resolver else { return };
        for (name, found) in resolver.answers() {
            for (id, link) in self.links.iter_mut().filter(|(_, link)| link.awaits_answer(&name)) {
                match &found {
                    Ok(addresses) if link.is_provisional => link.end_if_moved(io, *id, addresses),
                    Ok(addresses) => {
                        link.stage = Stage::Connecting(addresses.clone().into_iter());
                        if !link.connect(io, *id) {
                            link.fail(io, *id, io::Error::other("the name has no address"));
                        }
                    }
                    Err(_) if link.is_provisional && KnownNames::lock().last_answer(&name).is_none() => {
                        link.end_if_moved(io, *id, &[]);
                    }
                    Err(_) if link.is_provisional || self.uses_last_answers && link.connect_to_last_answer(io, *id) => {
                    }
                    Err(error) => link.fail(io, *id, io::Error::new(error.kind(), error.to_string())),
                }
                link.is_provisional = false;
                link.prove_name();
            }
        }
        for (id, link) in self.links.iter_mut().filter(|(_, link)| matches!(link.stage, Stage::Resolving(_))) {
            if self.uses_last_answers && resolver.is_overdue(&link.target.host) {
                link.connect_to_last_answer(io, *id);
            }
        }
    }
}

impl Link {
    fn new(target: Target, stage: Stage, endpoints: Endpoints) -> Link {
        Link { target, stage, endpoints, unsent: Vec::new(), sending_bytes: 0, is_provisional: false, proof: None }
    }

    fn awaits_answer(&self, name: &str) -> bool {
        (self.is_provisional || matches!(self.stage, Stage::Resolving(_))) && self.target.host == name
    }

    /// Starts connecting without a new answer. Returns false if the name has no last answer.
    fn connect_to_last_answer<M>(&mut self, io: &mut Io<M>, id: SocketId) -> bool {
        let Some(last) = KnownNames::lock().last_answer(&self.target.host) else { return false };
        (self.stage, self.is_provisional) = (Stage::Connecting(last.addresses.into_iter()), !last.is_final);
        self.connect(io, id)
    }

    /// Breaks the connection, or the attempt, unless its peer is among the name's current `addresses`.
    fn end_if_moved<M>(&mut self, io: &mut Io<M>, id: SocketId, addresses: &[SocketAddr]) {
        if let Stage::Connecting(untried) = &mut self.stage {
            *untried = Vec::from(addresses).into_iter();
        }
        let peer = self.endpoints.peer.map(|peer| peer.ip().to_canonical());
        if !addresses.iter().any(|address| Some(address.ip().to_canonical()) == peer)
            && let Some(fd) = io.borrow_fd(id)
        {
            // The service sees the end as a socket event. An error means that there is no connection to break.
            let _ = SockRef::from(&fd).shutdown(Shutdown::Both);
        }
    }

    fn set_transport<M>(&self, io: &mut Io<M>, id: SocketId) -> io::Result<()> {
        if let Some(context) = &self.target.tls {
            io.set_transport(id, context.connect(&self.target.host)?);
        }
        Ok(())
    }

    /// Tries the next address. Returns false if there is none.
    fn connect<M>(&mut self, io: &mut Io<M>, id: SocketId) -> bool {
        let Stage::Connecting(addresses) = &mut self.stage else { return false };
        let Some(mut address) = addresses.next() else { return false };
        address.set_port(self.target.port);
        self.endpoints.peer = Some(address);
        match socket_for(address, self.target.from) {
            Ok(socket) => io.connect(id, socket, address),
            Err(error) => io.fail_connect(id, error),
        }
        true
    }

    fn fail<M>(&mut self, io: &mut Io<M>, id: SocketId, error: io::Error) {
        self.stage = Stage::Connecting(Vec::new().into_iter());
        io.fail_connect(id, error);
    }

    /// Keeps the name's last answer for as long as this link is connected. A provisional link proves nothing.
    fn prove_name(&mut self) {
        if matches!(self.stage, Stage::Connected) && !self.is_provisional {
            self.proof = KnownNames::lock().proof(&self.target.host);
        }
    }

    fn mark_connected<M>(&mut self, io: &mut Io<M>, id: SocketId) {
        self.stage = Stage::Connected;
        self.prove_name();
        if let Some(fd) = io.borrow_fd(id) {
            prepare_tcp(&fd, self.target.keepalive);
            let ends = endpoints(&fd);
            self.endpoints = Endpoints { peer: ends.peer.or(self.endpoints.peer), local: ends.local };
        }
        self.flush(io, id);
    }

    /// Sends the queued bytes, unless a send is in flight.
    fn flush<M>(&mut self, io: &mut Io<M>, id: SocketId) {
        if matches!(self.stage, Stage::Connected) && !self.unsent.is_empty() && !io.is_sending(id) {
            self.sending_bytes = self.unsent.len();
            io.send(id, Out::from(std::mem::take(&mut self.unsent)));
        }
    }
}

/// Creates a socket for connecting to `address`, bound to `from` if possible. As in Redis, a failed bind does not
/// prevent the connection.
fn socket_for(address: SocketAddr, from: Option<IpAddr>) -> io::Result<OwnedFd> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.cloexec(), Some(Protocol::TCP))?;
    if let Some(from) = from
        && let Err(error) = socket.bind(&SocketAddr::new(from, 0).into())
    {
        warn!("The source address {from} cannot be used, so the kernel chooses one: {error}");
    }
    Ok(socket.into())
}

#[cfg(test)]
mod tests;
