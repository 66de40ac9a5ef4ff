//! Sockets with a [transport](crate::runtime::transport) such as TLS: received bytes are decoded before the executor's
//! service gets them.

use std::io;
use std::mem;
use std::time::Instant;

use super::driver::{Buffers, Completed, Driver};
use super::{AnyDriver, Event, Io, Pending, SocketId, ask};
use crate::runtime::descriptor;
use crate::runtime::limits::{HANDSHAKE_TIME_PER_TICK, WIRE_BYTES};
use crate::runtime::socket::Receiving;
use crate::runtime::transport::{Layer, Transport};

impl<M> Io<M> {
    fn layer(&mut self, id: SocketId) -> Option<&mut Layer> {
        self.open.socket(id)?.layer.as_deref_mut()
    }

    /// Installs a transport such as TLS on an accepted connection and runs its handshake, which ends in
    /// [`Event::Connected`] or [`Event::Ended`]. The caller must enforce a time limit.
    pub fn accept_handshake(&mut self, id: SocketId, transport: Box<dyn Transport>) {
        self.set_transport(id, transport);
        if let Some(layer) = self.layer(id) {
            layer.connecting = true;
            layer.awaits_greeting = true;
            self.receive_encoded_input(id, 0);
        }
    }

    pub fn is_handshaking(&mut self, id: SocketId) -> bool {
        self.layer(id).is_some_and(|layer| !layer.is_open)
    }

    /// See [`Transport::is_worn_out`].
    pub(crate) fn is_worn_out(&mut self, id: SocketId) -> bool {
        self.has_layers && self.layer(id).is_some_and(|layer| layer.is_worn_out())
    }

    /// See [`Transport::peer_certificate`].
    pub fn peer_certificate(&mut self, id: SocketId) -> Option<&[u8]> {
        self.layer(id)?.peer_certificate()
    }

    /// Continues the transport handshake that has waited longest, unless this tick's time budget for handshakes is used
    /// up.
    pub(super) fn next_handshake(&mut self) -> Option<Completed> {
        if self.handshake_time >= HANDSHAKE_TIME_PER_TICK {
            return None;
        }
        let id = self.handshakes.pop_front()?;
        let is_wanted = !self.open.is_shutting_down && self.open.is_open(id);
        let Some(layer) = self.layer(id).filter(|_| is_wanted) else { return Some(Completed::Nothing) };
        let (input, started) = (mem::take(&mut layer.handshake_input), Instant::now());
        // The first answer is the costly one, and no client can finish without it. In a storm, many have given up.
        let is_greeting = mem::take(&mut layer.awaits_greeting) && layer.is_greeting(&input);
        if is_greeting && self.fd(id).is_some_and(|fd| descriptor::detect_hang_ups(&[fd]) == [true]) {
            return Some(self.on_transport_closed(id, None));
        }
        let completed = self.on_encoded_input(id, &input);
        self.handshake_time += started.elapsed();
        Some(completed)
    }

    /// Implements [`Io::receive_into`] for a socket with a transport such as TLS. Uses buffered plaintext first, if
    /// there is any.
    pub(super) fn receive_into_layered(&mut self, id: SocketId, buffer: Vec<u8>, max: usize) {
        let Some(layer) = self.layer(id) else { return };
        layer.into = Some((buffer, max));
        if layer.buffered.is_empty() {
            self.receive_encoded_input(id, max);
        } else {
            self.pending.push_back(Pending::BufferedInput(id));
        }
    }

    fn receive_encoded_input(&mut self, id: SocketId, max: usize) {
        let Some(socket) = self.open.socket(id) else { return };
        let max = max.clamp(*WIRE_BYTES.start(), *WIRE_BYTES.end());
        socket.receive_into(Vec::with_capacity(max), max);
        ask!(&mut self.kernel, driver => driver.receive_into(id, socket));
    }

    /// Delivers a transport's buffered plaintext after the service has resumed receiving.
    pub(super) fn deliver_buffered(&mut self, id: SocketId) -> Completed {
        let Some(socket) = self.open.socket(id).filter(|socket| !socket.closing) else { return Completed::Nothing };
        let is_armed = matches!(socket.receiving, Receiving::Armed | Receiving::Restarting);
        let Some(layer) = &mut socket.layer else { return Completed::Nothing };
        let mut plain = mem::take(&mut layer.buffered);
        let filled = layer.fill_receive_buffer(&mut plain);
        if filled.is_none() && is_armed {
            return Completed::Decoded { socket: id, plain, stopped: false };
        }
        layer.buffered = plain;
        filled.map_or(Completed::Nothing, |buffer| Event::ReceivedInto { socket: id, buffer }.into())
    }

    /// Takes back a plaintext buffer for reuse.
    pub(in crate::runtime) fn recycle_plaintext(&mut self, mut plain: Vec<u8>) {
        plain.clear();
        self.plain = plain;
    }

    /// Passes a driver's completion through the socket's transport (such as TLS), and returns the completion that the
    /// service sees.
    pub(super) fn apply_transport(&mut self, completed: Completed, buffers: &mut Buffers) -> Completed {
        let id = match &completed {
            Completed::Received { socket, .. } => Some(*socket),
            Completed::Event { event, .. } => event.socket(),
            Completed::Nothing | Completed::Unclaimed { .. } | Completed::Decoded { .. } => None,
        };
        let Some(id) = id.filter(|id| self.layer(*id).is_some()) else { return completed };
        match completed {
            Completed::Received { buffer, len, stopped, .. } => {
                let decoded = self.decode_input(id, buffers.get(buffer, len));
                buffers.give_back(buffer);
                match decoded {
                    Ok(plain) => Completed::Decoded { socket: id, plain, stopped },
                    Err(error) => self.report_connection_ended(id, Some(error)),
                }
            }
            Completed::Event { event: Event::ReceivedInto { buffer, .. }, .. } => match self.layer(id) {
                Some(layer) if layer.connecting => {
                    layer.handshake_input = buffer;
                    self.handshakes.push_back(id);
                    Completed::Nothing
                }
                _ => self.on_encoded_input(id, &buffer),
            },
            Completed::Event { event: Event::Connected { error: None, .. }, .. } => {
                if let Some(layer) = self.layer(id) {
                    layer.connecting = true;
                }
                self.on_encoded_input(id, &[])
            }
            Completed::Event { event: Event::Ended { error, .. }, buffer } => {
                if let Some(buffer) = buffer {
                    buffers.give_back(buffer);
                }
                self.on_transport_closed(id, error)
            }
            completed => {
                if let Some(socket) = self.open.socket(id)
                    && socket.sending.is_none()
                    && let Some(layer) = &mut socket.layer
                {
                    layer.flush_control_output(socket.fd);
                }
                completed
            }
        }
    }

    /// Decodes `wire` and returns the plaintext, preceded by any buffered plaintext.
    fn decode_input(&mut self, id: SocketId, wire: &[u8]) -> io::Result<Vec<u8>> {
        let mut plain = mem::take(&mut self.plain);
        let Some(socket) = self.open.socket(id) else { return Ok(plain) };
        let (fd, has_send) = (socket.fd, socket.sending.is_some());
        let Some(layer) = &mut socket.layer else { return Ok(plain) };
        plain.append(&mut layer.buffered);
        let was_open = layer.is_open;
        layer.receive(fd, wire, &mut plain, was_open && has_send)?;
        if layer.has_control_output() {
            // The transport's own protocol messages, such as TLS alerts, can be sent only after the send in flight
            // completes. The executor must therefore handle that completion without sleeping first.
            socket.quiet = false;
        }
        if has_send && !was_open && layer.is_open {
            // Start the send that was waiting for the handshake.
            ask!(&mut self.kernel, driver => driver.send(id, socket));
        }
        Ok(plain)
    }

    /// Handles encoded (TLS) bytes that the socket received for a handshake or for [`Io::receive_into`].
    fn on_encoded_input(&mut self, id: SocketId, wire: &[u8]) -> Completed {
        let mut plain = match self.decode_input(id, wire) {
            Ok(plain) => plain,
            Err(error) => return self.report_connection_ended(id, Some(error)),
        };
        let Some(layer) = self.layer(id) else { return Completed::Nothing };
        let max = layer.into.as_ref().map_or(0, |(_, max)| *max);
        let event = if layer.connecting && layer.is_open {
            layer.connecting = false;
            Some(Event::Connected { socket: id, error: None })
        } else {
            layer.fill_receive_buffer(&mut plain).map(|buffer| Event::ReceivedInto { socket: id, buffer })
        };
        layer.buffered.append(&mut plain);
        self.recycle_plaintext(plain);
        match event {
            Some(event) => event.into(),
            None => {
                self.receive_encoded_input(id, max);
                Completed::Nothing
            }
        }
    }

    /// Handles EOF or a receive error on a socket that has a transport.
    fn on_transport_closed(&mut self, id: SocketId, mut error: Option<io::Error>) -> Completed {
        // If the transport has failed, the service has already received `Event::Ended`.
        let Some(layer) = self.layer(id).filter(|layer| !layer.has_failed) else { return Completed::Nothing };
        if !layer.is_open && error.is_none() {
            // Report EOF during the handshake as an error. Otherwise queued output would wait for the handshake
            // forever.
            error = Some(io::Error::new(io::ErrorKind::UnexpectedEof, "the peer disconnected during the handshake"));
        }
        let plain = mem::take(&mut layer.buffered);
        if plain.is_empty() {
            return self.report_connection_ended(id, error);
        }
        // The service has just asked for the buffered plaintext. Deliver the plaintext first and `Event::Ended`
        // afterwards.
        self.pending.push_back(Pending::Event(Event::Ended { socket: id, error }));
        Completed::Decoded { socket: id, plain, stopped: false }
    }

    /// Reports that the connection has ended or its transport has failed.
    fn report_connection_ended(&mut self, id: SocketId, error: Option<io::Error>) -> Completed {
        if let Some(layer) = self.layer(id) {
            layer.into = None;
            layer.connecting = false;
        }
        Event::Ended { socket: id, error }.into()
    }
}
