//! Copies bytes between clients and the primary without looking at them, and delivers refusals.
//!
//! Invariants
//! - A side is read only while the other has less than [`RELAY_PAUSE_BYTES`] queued.
//! - The end of one side's input reaches the other side after all earlier bytes.
//! - Whatever the primary has sent is delivered, even if the client is still sending.
//! - This member ends a relay by ending the primary's input. The primary then sends its last replies and empties the
//!   client's cache, which a relay cannot do within TLS. Only a deadline cuts a relay off.
//! - The primary's close starts no deadline. A client is then closed if it has received nothing for
//!   [`RELAY_STALL_SECONDS`], or for [`LINGER_TIMEOUT`] once the kernel has the rest.

use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use slab::Slab;

use crate::base::shrinking::{Map, Shrink};
use crate::base::swarm::threshold;
use crate::net::tls;
use crate::ports::limits::{FAILOVER_GRACE, LINGER, RELAY_PAUSE_BYTES, RELAY_STALL_SECONDS, REMOVAL_GRACE};
use crate::ports::{Env, PortIo};
use crate::resp::Out;
use crate::runtime::{DeliveryProgress, Event, SocketId, detect_hang_ups, is_delivered};
use crate::shard::limits::{HANDSHAKE_TIMEOUT_MS, LINGER_TIMEOUT};

/// One of a relay's connections.
struct Side {
    socket: SocketId,
    unsent: Vec<u8>,
    has_input_ended: bool,
    /// Whether nothing more can be sent.
    is_shut: bool,
}

impl Side {
    fn attach(io: &mut PortIo, fd: OwnedFd, unsent: Vec<u8>) -> Side {
        Side { socket: io.attach(fd.into()), unsent, has_input_ended: false, is_shut: false }
    }

    /// Sends the queued bytes. If `are_last`, ends the output after them.
    fn flush(&mut self, io: &mut PortIo, are_last: bool) {
        if self.is_shut || io.is_sending(self.socket) {
            return;
        }
        if !self.unsent.is_empty() {
            io.send(self.socket, Out::from(std::mem::take(&mut self.unsent)));
        } else if are_last {
            self.is_shut = io.end_output(self.socket);
        }
    }

    fn has_received_all(&self, io: &mut PortIo) -> bool {
        self.is_shut && is_delivered(io.fd(self.socket))
    }

    /// Receives or pauses, depending on the bytes that are queued for the other side.
    fn regulate(&self, io: &mut PortIo, queued_bytes: usize) {
        if queued_bytes >= RELAY_PAUSE_BYTES {
            io.stop_receiving(self.socket);
        } else if !self.has_input_ended {
            io.start_receiving(self.socket);
        }
    }
}

struct Relay {
    client: Side,
    /// `None` once the primary has closed its side, or if the client is refused.
    primary: Option<Side>,
    /// The primary's address when the relay began.
    member: Option<String>,
    /// Whether the client's further input is discarded. A deadline or the exit then closes the relay.
    is_ending: bool,
    deadline: Option<Instant>,
    /// When to close the client, unless it is still receiving its last bytes.
    lingers_until: Option<Instant>,
    progress: DeliveryProgress,
}

impl Relay {
    fn new(client: Side, primary: Option<Side>, member: Option<String>) -> Relay {
        let progress = DeliveryProgress::default();
        Relay { client, primary, member, is_ending: false, deadline: None, lingers_until: None, progress }
    }

    /// Moves bytes on after an event. Returns false if the relay is finished.
    fn advance(&mut self, io: &mut PortIo, env: &mut Env) -> bool {
        let was_shut = self.client.is_shut;
        self.client.flush(io, self.primary.is_none());
        if let Some(primary) = &mut self.primary {
            primary.flush(io, self.client.has_input_ended || self.is_ending);
            primary.regulate(io, self.client.unsent.len());
        }
        self.client.regulate(io, self.primary.as_ref().map_or(0, |primary| primary.unsent.len()));
        if self.client.is_shut && !was_shut && !self.is_ending {
            self.lingers_until = Some(env.wake_after(LINGER));
        }
        !(self.client.is_shut && self.client.has_input_ended)
    }

    /// Ends the primary's input after the bytes that are queued for it.
    fn begin_end(&mut self, io: &mut PortIo) {
        self.is_ending = true;
        if let Some(primary) = &mut self.primary {
            primary.flush(io, true);
        }
    }

    /// Returns whether the client has stopped reading, and the primary has closed.
    fn is_abandoned(&mut self, io: &mut PortIo) -> bool {
        let timeout = Duration::from_secs(threshold!(RELAY_STALL_SECONDS) as u64);
        if !io.is_sending(self.client.socket) || self.progress.stalled_for(io.fd(self.client.socket)) < timeout {
            return false;
        }
        // No event reports the close of a side that is not being read.
        let primary_fd = self.primary.as_ref().and_then(|primary| io.fd(primary.socket));
        primary_fd.is_none_or(|fd| detect_hang_ups(&[fd]) == [true])
    }

    /// Returns whether the relay's time is over. Otherwise asks for the next sweep that it needs.
    fn has_expired(&mut self, io: &mut PortIo, env: &mut Env) -> bool {
        if self.is_abandoned(io) {
            return true;
        }
        if self.lingers_until.is_some_and(|until| env.now >= until)
            && !self.client.has_received_all(io)
            && self.progress.stalled_for(io.fd(self.client.socket)) < LINGER_TIMEOUT
        {
            self.lingers_until = Some(env.now + LINGER);
        }
        let Some(next) = self.deadline.into_iter().chain(self.lingers_until).min() else { return false };
        if env.now < next {
            env.wake_at(next);
        }
        env.now >= next
    }

    fn end_within(&mut self, env: &mut Env, delay: Duration) {
        let deadline = env.wake_after(delay);
        self.deadline = Some(self.deadline.map_or(deadline, |earlier| earlier.min(deadline)));
    }
}

#[derive(Default)]
pub(super) struct Relays {
    relays: Slab<Relay>,
    /// The relay of each socket.
    keys: Map<SocketId, usize>,
}

impl Relays {
    pub(super) fn count(&self) -> usize {
        self.relays.len()
    }

    /// Starts a relay. `first` are bytes that the primary has already sent.
    pub(super) fn join(&mut self, io: &mut PortIo, env: &mut Env, client: OwnedFd, primary: OwnedFd, first: Vec<u8>) {
        let (client, primary) = (Side::attach(io, client, first), Side::attach(io, primary, Vec::new()));
        let sockets = [client.socket, primary.socket];
        let key = self.relays.insert(Relay::new(client, Some(primary), env.status.primary.clone()));
        self.keys.extend(sockets.map(|socket| (socket, key)));
        self.relays[key].advance(io, env);
    }

    /// Sends a client one reply, after a TLS handshake if the port has TLS, and closes it.
    pub(super) fn refuse(&mut self, io: &mut PortIo, env: &mut Env, fd: OwnedFd, reply: &[u8]) {
        let Ok(transport) = env.config.replication_tls().as_ref().map(tls::Context::accept).transpose() else { return };
        let mut relay = Relay::new(Side::attach(io, fd, reply.to_vec()), None, None);
        let socket = relay.client.socket;
        relay.end_within(env, Duration::from_millis(HANDSHAKE_TIMEOUT_MS));
        match transport {
            Some(transport) => io.accept_handshake(socket, transport),
            None => drop(relay.advance(io, env)),
        }
        self.keys.insert(socket, self.relays.insert(relay));
    }

    pub(super) fn on_event(&mut self, io: &mut PortIo, env: &mut Env, socket: SocketId, event: Event<'_>) {
        let Some(&key) = self.keys.get(&socket) else { return };
        let relay = &mut self.relays[key];
        let is_client = socket == relay.client.socket;
        match (event, &mut relay.primary) {
            (Event::Received { data, .. }, _) if !is_client => relay.client.unsent.extend_from_slice(data),
            (Event::Received { data, .. }, Some(primary)) if !primary.is_shut && !relay.is_ending => {
                primary.unsent.extend_from_slice(data)
            }
            // A refilled send queue can have its earlier length.
            (Event::Sent { .. } | Event::SentPart { .. }, _) if is_client => {
                relay.progress = DeliveryProgress::default()
            }
            (Event::Ended { error: None, .. }, _) if is_client => relay.client.has_input_ended = true,
            (Event::Ended { .. } | Event::SendFailed { .. } | Event::Connected { error: Some(_), .. }, _)
                if is_client =>
            {
                return self.close(io, key);
            }
            (Event::Ended { .. }, _) => {
                relay.primary = None;
                self.keys.remove(&socket);
                io.close(socket);
            }
            // The primary has closed the connection, but its last reply may still be unread.
            (Event::SendFailed { .. }, Some(primary)) => (primary.is_shut, primary.unsent) = (true, Vec::new()),
            _ => {}
        }
        if !relay.advance(io, env) {
            self.close(io, key);
        }
    }

    fn close(&mut self, io: &mut PortIo, key: usize) {
        let Relay { client, primary, .. } = self.relays.remove(key);
        self.relays.shrink_if_sparse();
        for side in std::iter::once(client).chain(primary) {
            self.keys.remove(&side.socket);
            io.close(side.socket);
        }
    }

    /// Ends the relays that lead to none of the `gateways`. A removed member gets the time to close its clients itself.
    pub(super) fn end_all_except_to(&mut self, io: &mut PortIo, env: &mut Env, gateways: &[String]) {
        for (_, relay) in self.relays.iter_mut().filter(|(_, relay)| relay.primary.is_some()) {
            match &relay.member {
                Some(address) if gateways.contains(address) => {}
                Some(address) if env.status.members.iter().all(|member| member.address != *address) => {
                    relay.end_within(env, REMOVAL_GRACE);
                }
                Some(_) | None => {
                    relay.begin_end(io);
                    relay.end_within(env, FAILOVER_GRACE);
                }
            }
        }
    }

    pub(super) fn end_all(&mut self, io: &mut PortIo) {
        self.relays.iter_mut().for_each(|(_, relay)| relay.begin_end(io));
    }

    pub(super) fn have_ended(&self, io: &mut PortIo) -> bool {
        self.relays.iter().all(|(_, relay)| relay.client.has_received_all(io))
    }

    pub(super) fn sweep(&mut self, io: &mut PortIo, env: &mut Env) {
        let expired = self.relays.iter_mut().filter_map(|(key, relay)| relay.has_expired(io, env).then_some(key));
        for key in expired.collect::<Vec<_>>() {
            self.close(io, key);
        }
    }
}
