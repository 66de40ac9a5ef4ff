//! The part of [`Io`] that works on one socket: connecting, receiving, sending and closing.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{BorrowedFd, FromRawFd, IntoRawFd, OwnedFd, RawFd};

use super::{AnyDriver, Driver, Event, Io, Pending, SocketId, ask};
use crate::base::shrinking::Shrink;
use crate::resp::Out;
use crate::runtime::descriptor::{shutdown_write, unread_bytes};
use crate::runtime::socket::{ReceiveStep, Receiving};
use crate::runtime::transport::{Detached, Layer, Transport};

impl<M> Io<M> {
    /// Takes ownership of a connected descriptor or a connection from [`Io::detach`]. Nothing is received until
    /// [`Io::start_receiving`].
    pub fn attach(&mut self, connection: Detached) -> SocketId {
        self.prepare_for_sockets();
        let Detached { fd, layer } = connection;
        let id = self.open.add(fd);
        self.has_layers |= layer.is_some();
        if let Some(socket) = self.open.socket(id) {
            socket.layer = layer;
            ask!(&mut self.kernel, driver => driver.attach(id, socket));
        }
        id
    }

    /// Installs a transport such as TLS on a socket, before any data is received or sent. An outgoing socket reports
    /// [`Event::Connected`] after the handshake. On a socket that is already connected, the handshake runs once the
    /// caller starts receiving.
    pub fn set_transport(&mut self, id: SocketId, transport: Box<dyn Transport>) {
        self.has_layers = true;
        if let Some(socket) = self.open.socket(id) {
            // The socket must be idle. A plaintext send in flight would be mistaken for a send that waits for the
            // handshake, and its buffer could be freed while the kernel reads it.
            assert!(!socket.has_operation_in_flight(), "a transport for a socket in use");
            socket.layer = Some(Box::new(Layer::new(transport)));
        }
    }

    /// Reserves a socket ID without a connection, for an internal client. All operations on it are no-ops.
    pub fn reserve(&mut self) -> SocketId {
        self.open.reserve()
    }

    /// Creates an unconnected socket. Until [`Io::connect`] has finished, the only other valid operation is to close
    /// it.
    pub fn new_socket(&mut self) -> SocketId {
        self.prepare_for_sockets();
        self.open.add_unconnected()
    }

    fn prepare_for_sockets(&mut self) {
        if let AnyDriver::Uring(uring) = &mut self.kernel
            && uring.enlarge_ring()
        {
            self.mailboxes.publish_ring(uring.sleeping_ring());
        }
    }

    /// Connects a [new socket](Io::new_socket) using `fd`. [`Event::Connected`] reports the result. After a failure,
    /// another address may be tried.
    pub fn connect(&mut self, id: SocketId, fd: OwnedFd, address: SocketAddr) {
        let Some(socket) = self.open.socket(id) else { return };
        // Starting a second connect would free the address of the first connect while the kernel reads it.
        assert!(!socket.has_operation_in_flight(), "a second connect on a socket");
        let failed = std::mem::replace(&mut socket.fd, fd.into_raw_fd());
        if failed >= 0 {
            // SAFETY: the socket owned the descriptor of the failed attempt, and the kernel has no operation on that
            // descriptor.
            drop(unsafe { OwnedFd::from_raw_fd(failed) });
        }
        socket.connecting = Some(Box::new(address.into()));
        ask!(&mut self.kernel, driver => driver.connect(id, socket));
    }

    /// Queues a failed [`Event::Connected`] for a new socket.
    pub fn fail_connect(&mut self, id: SocketId, error: io::Error) {
        self.pending.push_back(Pending::Event(Event::Connected { socket: id, error: Some(error) }));
    }

    /// Returns whether the connection is open and has no receive or send in flight.
    pub fn can_detach(&mut self, id: SocketId) -> bool {
        self.open
            .socket(id)
            .is_some_and(|socket| !(socket.has_operation_in_flight() || socket.is_receiving() || socket.closing))
    }

    /// Removes a connection from this executor, so that another can attach it. If an operation is in flight, closes the
    /// connection instead and returns `None`.
    pub fn detach(&mut self, id: SocketId) -> Option<Detached> {
        if !self.can_detach(id) {
            self.close(id);
            return None;
        }
        let socket = self.open.remove(id);
        ask!(&mut self.kernel, driver => driver.detach(&socket));
        // SAFETY: the socket owned the descriptor, and the kernel has no operation on it.
        Some(Detached { fd: unsafe { OwnedFd::from_raw_fd(socket.fd) }, layer: socket.layer })
    }

    /// Returns the raw descriptor, for socket options.
    pub fn fd(&mut self, id: SocketId) -> Option<RawFd> {
        self.open.socket(id).map(|socket| socket.fd)
    }

    /// Borrows the descriptor. The socket cannot be closed during the borrow.
    pub fn borrow_fd(&mut self, id: SocketId) -> Option<BorrowedFd<'_>> {
        self.open.socket(id).filter(|socket| !socket.closing && socket.fd >= 0).map(|socket| socket.as_fd())
    }

    /// Starts receiving continuously, unless a receive is already in flight.
    pub fn start_receiving(&mut self, id: SocketId) {
        let ending = self.open.is_shutting_down;
        let Some(socket) = self.open.socket(id) else { return };
        if !ending && !socket.closing && !socket.is_receiving() {
            if socket.layer.as_ref().is_some_and(|layer| !layer.buffered.is_empty()) {
                self.pending.push_back(Pending::BufferedInput(id));
            }
            ask!(&mut self.kernel, driver => driver.receive(id, socket));
        }
    }

    /// Stops continuous receiving. This takes effect either immediately (see [`Io::is_receiving`]) or with
    /// [`Event::Stopped`]. Bytes may still be delivered until then.
    pub fn stop_receiving(&mut self, id: SocketId) {
        if let Some(socket) = self.open.socket(id) {
            ask!(&mut self.kernel, driver => driver.stop_receiving(id, socket));
        }
    }

    /// Makes the next few receives take one buffer each. A multishot receive would take all of the next large value
    /// before it is cancelled, and all would be copied.
    pub(crate) fn expect_large_value(&mut self, id: SocketId) {
        const SINGLE_RECEIVES: u8 = 3;
        if let Some(socket) = self.open.socket(id) {
            socket.single_receives = SINGLE_RECEIVES;
        }
    }

    /// Sets a socket's step. A receive that would ignore it ends with [`Event::Stopped`].
    pub(crate) fn set_receive_step(&mut self, id: SocketId, step: ReceiveStep) {
        let is_handshaking = self.is_handshaking(id);
        let Some(socket) = self.open.socket(id) else { return };
        let was_multishot = std::mem::replace(&mut socket.step, step) == ReceiveStep::All;
        if let (AnyDriver::Uring(driver), Receiving::Armed) = (&mut self.kernel, &socket.receiving)
            && was_multishot
            && !is_handshaking
        {
            driver.stop_receiving(id, socket);
        }
    }

    /// Returns the number of bytes that have arrived but have not been delivered yet.
    pub fn unread_bytes(&mut self, id: SocketId) -> usize {
        let Some(socket) = self.open.socket(id) else { return 0 };
        unread_bytes(socket.fd)
            + socket.layer.as_ref().map_or(0, |layer| layer.buffered.len() + layer.handshake_input.len())
    }

    /// Returns whether a receive is in flight.
    pub fn is_receiving(&mut self, id: SocketId) -> bool {
        self.open.socket(id).is_some_and(|socket| socket.is_receiving())
    }

    /// Receives once, up to `max` bytes, directly into the spare capacity of `buffer`. No other receive may be in
    /// flight.
    pub fn receive_into(&mut self, id: SocketId, buffer: Vec<u8>, max: usize) {
        let Some(socket) = self.open.socket(id) else { return };
        if !socket.closing {
            if socket.layer.is_some() {
                return self.receive_into_layered(id, buffer, max);
            }
            socket.receive_into(buffer, max);
            ask!(&mut self.kernel, driver => driver.receive_into(id, socket));
        }
    }

    /// Returns whether a send is in flight. The next send must wait for its [`Event::Sent`].
    pub fn is_sending(&mut self, id: SocketId) -> bool {
        self.open.socket(id).is_some_and(|socket| socket.sending.is_some())
    }

    /// Sends all of `out`. No other send may be in flight.
    pub fn send(&mut self, id: SocketId, out: Out) {
        self.begin_send(id, out, false);
    }

    /// Sends all of `out` as a *quiet* send: its completion does not keep the executor awake, and is delivered with the
    /// next event.
    pub fn send_quietly(&mut self, id: SocketId, out: Out) {
        self.begin_send(id, out, true);
    }

    /// Makes the executor handle the completion of an [`Io::send_quietly`] without sleeping first. Call this when more
    /// output follows or a client is waiting for the send.
    pub fn await_sent(&mut self, id: SocketId) {
        if let Some(socket) = self.open.socket(id) {
            socket.quiet = false;
        }
    }

    fn begin_send(&mut self, id: SocketId, out: Out, quiet: bool) {
        let Some(socket) = self.open.socket(id) else { return };
        if !socket.closing && !out.is_empty() {
            socket.send(out, quiet);
            ask!(&mut self.kernel, driver => driver.send(id, socket));
        }
    }

    /// Frees the room of sockets that have been closed.
    pub(crate) fn shrink(&mut self) {
        self.open.shrink();
        self.pending.shrink_if_sparse();
        ask!(&mut self.kernel, driver => driver.shrink());
    }

    /// Frees the memory cached for the socket's next send.
    pub fn free_send_buffer(&mut self, id: SocketId) {
        if let Some(socket) = self.open.socket(id) {
            socket.free_send_buffer();
        }
    }

    /// Sends the end of the stream, after the transport's close notification. The socket can still receive, and a
    /// receive reports a broken connection. No send may be in flight.
    ///
    /// Returns false if the kernel has no room for the notification. The call must then be repeated.
    pub(crate) fn end_output(&mut self, id: SocketId) -> bool {
        let Some(socket) = self.open.socket(id).filter(|socket| !socket.closing) else { return true };
        socket.close_transport();
        let has_notified = !socket.layer.as_ref().is_some_and(|layer| layer.has_control_output());
        if has_notified {
            shutdown_write(socket.fd);
        }
        has_notified
    }

    /// Closes the connection. No further event refers to this socket. The descriptor is closed once the kernel has
    /// released it.
    pub fn close(&mut self, id: SocketId) {
        let Some(socket) = self.open.socket(id).filter(|socket| !socket.closing) else { return };
        if socket.fd < 0 {
            self.open.remove(id);
            return;
        }
        socket.closing = true;
        socket.close_transport();
        ask!(&mut self.kernel, driver => driver.close(&mut self.open, id));
    }
}
