//! Connections of one executor to other nodes: name resolution, connecting and buffered sending.
//!
//! A service passes every event to [`Links::on_event`] first, and handles what that returns. It receives from a link as from any socket, but sends only
//! through [`Links::send`].
//!
//! Invariants
//! - each attempt yields one [`Event::Connected`], or [`Event::Ended`] if the transport's handshake fails; after an error a link can only be closed
//! - a name's addresses are tried in the resolver's order
//! - at most [`Target::unsent_bytes`] are queued behind a send in flight

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};
use std::vec;

use socket2::{Domain, Protocol, Socket, Type};
use tracing::warn;

use super::connection::{Ends, ends, prepare_tcp};
use super::resolver::{self, Lookup, Resolver};
use super::tls;
use crate::resp::Out;
use crate::runtime::{Event, Io, SocketId};

/// How long a name may take: what the system's resolver gives three servers.
pub const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Whom to connect to, and how.
#[derive(Clone, Debug)]
pub struct Target {
    /// A name or an address.
    pub host: String,
    pub port: u16,
    /// The address of this host to connect from, if that can be.
    pub from: Option<IpAddr>,
    /// After so long a silence the kernel asks whether the peer is there; zero: never.
    pub keepalive: Duration,
    /// How much may wait to be sent.
    pub unsent_bytes: usize,
    /// `None` for a plain link.
    pub tls: Option<tls::Context>,
}

enum Stage {
    /// The name is being resolved since then.
    Resolving(Instant),
    /// The addresses that are tried if this one fails.
    Connecting(vec::IntoIter<SocketAddr>),
    Connected,
}

struct Link {
    target: Target,
    stage: Stage,
    ends: Ends,
    /// What waits for the connection, or for the send that is under way.
    unsent: Vec<u8>,
    /// What is left of that send.
    sending_bytes: usize,
}

pub struct Links {
    /// The service's token for the resolver's answers.
    token: u32,
    links: HashMap<SocketId, Link>,
    lookup: Lookup,
    /// Made for the first name.
    resolver: Option<Resolver>,
}

impl Links {
    /// `token` is one that the service gives to no other descriptor that it [watches](Io::watch).
    pub fn new(token: u32) -> Links {
        Links { token, links: HashMap::new(), lookup: resolver::system, resolver: None }
    }

    #[cfg(test)]
    pub fn with_lookup(token: u32, lookup: Lookup) -> Links {
        Links { lookup, ..Links::new(token) }
    }

    /// Begins a link. [`Event::Connected`] tells how that went, in a later tick. How long that may take, over all addresses of a name, is for the service to
    /// say: it [closes](Links::close) what takes too long.
    pub fn open<M>(&mut self, io: &mut Io<M>, target: Target) -> SocketId {
        let id = io.new_socket();
        let address = target.host.parse().map(|ip| SocketAddr::new(ip, target.port));
        let stage = match address {
            Ok(address) => Stage::Connecting(vec![address].into_iter()),
            Err(_) => Stage::Resolving(Instant::now()),
        };
        let mut link =
            Link { target, stage, ends: Ends { peer: None, local: None }, unsent: Vec::new(), sending_bytes: 0 };
        if let Err(error) = link.set_transport(io, id) {
            link.fail(io, id, error);
        } else if matches!(link.stage, Stage::Connecting(_)) {
            link.connect(io, id);
        } else if let Err(error) = self.resolve(io, &link.target.host) {
            link.fail(io, id, error);
        }
        self.links.insert(id, link);
        id
    }

    /// Takes an accepted connection as a link; `target` says how, and its address is not used. With TLS the peer must show a certificate, and
    /// [`Event::Connected`] tells when it has; a plain link is connected at once.
    pub fn accept<M>(&mut self, io: &mut Io<M>, fd: OwnedFd, target: Target) -> io::Result<SocketId> {
        let transport = target.tls.as_ref().map(tls::Context::accept_node).transpose()?;
        let stage = Stage::Connecting(Vec::new().into_iter());
        let mut link = Link { target, stage, ends: ends(&fd), unsent: Vec::new(), sending_bytes: 0 };
        let id = io.attach(fd.into());
        match transport {
            Some(transport) => io.accept_handshake(id, transport),
            None => link.connected(io, id),
        }
        self.links.insert(id, link);
        Ok(id)
    }

    /// Ends a link, however far it has come. What was not sent is dropped.
    pub fn close<M>(&mut self, io: &mut Io<M>, id: SocketId) {
        io.close(id);
        let Some(link) = self.links.remove(&id) else { return };
        let name = &link.target.host;
        if let Some(resolver) = &mut self.resolver
            && !self.links.values().any(|other| other.waits_for(name))
        {
            resolver.forget(name);
        }
    }

    /// Sends `bytes` behind everything that was said before, if only when the link is connected. False if there is no room for them: then none of them
    /// will be sent.
    pub fn send<M>(&mut self, io: &mut Io<M>, id: SocketId, bytes: &[u8]) -> bool {
        let Some(link) = self.links.get_mut(&id) else { return false };
        let has_room = link.unsent.len() + bytes.len() <= link.target.unsent_bytes;
        if has_room {
            link.unsent.extend_from_slice(bytes);
            link.flush(io, id);
        }
        has_room
    }

    /// What the kernel has not taken yet of all that was sent on a link.
    pub fn pending_bytes(&self, id: SocketId) -> usize {
        self.links.get(&id).map_or(0, |link| link.unsent.len() + link.sending_bytes)
    }

    /// The two ends of a link; of one that is not connected yet, the address that is being tried.
    pub fn ends(&self, id: SocketId) -> Option<&Ends> {
        self.links.get(&id).map(|link| &link.ends)
    }

    /// Takes what is for the links alone; the rest is the service's.
    pub fn on_event<'a, M>(&mut self, io: &mut Io<M>, event: Event<'a>) -> Option<Event<'a>> {
        if matches!(event, Event::Readable { token } if token == self.token) {
            self.on_answers(io);
            return None;
        }
        let Some((id, link)) = event.socket().and_then(|id| Some((id, self.links.get_mut(&id)?))) else {
            return Some(event);
        };
        match &event {
            Event::Connected { error: None, .. } => link.connected(io, id),
            Event::Connected { error: Some(_), .. } if link.connect(io, id) => return None,
            Event::Ended { error: Some(error), .. } if tls::is_failure(error) => {
                tls::log_failure(link.ends.peer, error)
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

    /// Lets links fail whose names take too long; to be called every now and then.
    pub fn tend<M>(&mut self, io: &mut Io<M>, now: Instant) {
        for (id, link) in &mut self.links {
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
        resolver.ask(name);
        Ok(())
    }

    fn on_answers<M>(&mut self, io: &mut Io<M>) {
        let Some(resolver) = &mut self.resolver else { return };
        for (name, found) in resolver.answers() {
            for (id, link) in self.links.iter_mut().filter(|(_, link)| link.waits_for(&name)) {
                match &found {
                    Ok(addresses) => {
                        link.stage = Stage::Connecting(addresses.clone().into_iter());
                        if !link.connect(io, *id) {
                            link.fail(io, *id, io::Error::other("the name has no address"));
                        }
                    }
                    Err(error) => link.fail(io, *id, io::Error::new(error.kind(), error.to_string())),
                }
            }
        }
    }
}

impl Link {
    fn waits_for(&self, name: &str) -> bool {
        matches!(self.stage, Stage::Resolving(_)) && self.target.host == name
    }

    fn set_transport<M>(&self, io: &mut Io<M>, id: SocketId) -> io::Result<()> {
        if let Some(context) = &self.target.tls {
            io.set_transport(id, context.connect(&self.target.host)?);
        }
        Ok(())
    }

    /// Tries the next address; false if there is none.
    fn connect<M>(&mut self, io: &mut Io<M>, id: SocketId) -> bool {
        let Stage::Connecting(addresses) = &mut self.stage else { return false };
        let Some(mut address) = addresses.next() else { return false };
        address.set_port(self.target.port);
        self.ends.peer = Some(address);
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

    fn connected<M>(&mut self, io: &mut Io<M>, id: SocketId) {
        self.stage = Stage::Connected;
        if let Some(fd) = io.borrow_fd(id) {
            prepare_tcp(&fd, self.target.keepalive);
            let ends = ends(&fd);
            self.ends = Ends { peer: ends.peer.or(self.ends.peer), local: ends.local };
        }
        self.flush(io, id);
    }

    /// Sends what waits, unless a send is under way.
    fn flush<M>(&mut self, io: &mut Io<M>, id: SocketId) {
        if matches!(self.stage, Stage::Connected) && !self.unsent.is_empty() && !io.is_sending(id) {
            self.sending_bytes = self.unsent.len();
            io.send(id, Out::from(std::mem::take(&mut self.unsent)));
        }
    }
}

/// A socket to connect to `address` with, bound to `from` if that can be: as in Redis, it is better to connect from another address than not.
fn socket_for(address: SocketAddr, from: Option<IpAddr>) -> io::Result<OwnedFd> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.cloexec(), Some(Protocol::TCP))?;
    if let Some(from) = from
        && let Err(error) = socket.bind(&SocketAddr::new(from, 0).into())
    {
        warn!("The source address {from} cannot be used, the kernel chooses: {error}");
    }
    Ok(socket.into())
}
