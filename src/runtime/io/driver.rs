//! The requests and results that both I/O drivers have in common.

use std::io;
use std::os::fd::RawFd;

use super::socket_table::SocketTable;
use super::{Event, SocketId};
use crate::runtime::receive_buffers::ReceiveBuffers;
use crate::runtime::ring::Wait;
use crate::runtime::socket::Socket;

/// The operations of an I/O driver. [`Io`](super::Io) calls them only when the socket's state allows it.
pub(super) trait Driver {
    /// Starts accepting connections on the listener at index `place`.
    fn listen(&mut self, open: &mut SocketTable, place: usize);

    /// Closes the listener at index `place`. The index is freed once the kernel has released the listener.
    fn stop_listening(&mut self, open: &mut SocketTable, place: usize);

    /// Reports [`Event::Readable`] with `token` each time `fd` becomes readable.
    fn watch(&mut self, token: u32, fd: RawFd);

    fn attach(&mut self, id: SocketId, socket: &mut Socket);

    /// Forgets a socket whose descriptor stays open.
    fn detach(&mut self, socket: &Socket);

    /// Connects to `socket.connecting`.
    fn connect(&mut self, id: SocketId, socket: &mut Socket);

    /// Starts receiving continuously.
    fn receive(&mut self, id: SocketId, socket: &mut Socket);

    /// Stops receiving, either immediately or with [`Event::Stopped`].
    fn stop_receiving(&mut self, id: SocketId, socket: &mut Socket);

    /// Receives once into the buffer in `socket.receiving`.
    fn receive_into(&mut self, id: SocketId, socket: &mut Socket);

    /// Sends the data in `socket.sending`.
    fn send(&mut self, id: SocketId, socket: &mut Socket);

    /// Closes the socket, after sending as much queued output as the kernel accepts without blocking. The socket's
    /// table entry is freed once the kernel has no operation on it.
    fn close(&mut self, open: &mut SocketTable, id: SocketId);

    /// Wakes a sleeping executor through its ring if it has one, and otherwise through its eventfd.
    fn wake(&mut self, event_fd: RawFd, ring: Option<RawFd>);

    /// Submits the operations that must reach the kernel before [`Driver::enter`] puts the executor to sleep.
    fn hand_over(&mut self, open: &mut SocketTable);

    /// Returns whether any event is ready for delivery. Completions of sends started with `Io::send_quietly` do not
    /// count.
    fn has_events(&mut self) -> bool;

    /// Enters the kernel and sleeps according to `wait`. [`Driver::next`] then returns the completions of this tick.
    fn enter(&mut self, open: &mut SocketTable, wait: Wait) -> io::Result<()>;

    fn next(&mut self, open: &mut SocketTable, buffers: &mut Buffers) -> Option<Completed>;

    /// Called after all completions of this tick were handled and their buffers returned.
    fn end_events(&mut self, open: &mut SocketTable, buffers: &mut Buffers);

    /// Returns how many times the kernel was entered.
    fn enters(&self) -> u64;

    /// Frees the room that a burst has left in the driver's queues.
    fn shrink(&mut self);
}

/// The buffers that hold received bytes until the executor's service has processed them.
pub(crate) enum Buffers {
    /// io_uring's provided buffers, from which the kernel picks one per receive.
    Provided(ReceiveBuffers),
    /// The epoll driver's single buffer, which every receive reuses.
    Single(Box<[u8]>),
}

impl Buffers {
    /// Returns the first `len` bytes of the buffer named by a completion.
    pub(crate) fn get(&self, buffer: u16, len: usize) -> &[u8] {
        match self {
            Buffers::Provided(buffers) => buffers.get(buffer, len),
            Buffers::Single(buffer) => &buffer[..len],
        }
    }

    pub(crate) fn give_back(&mut self, buffer: u16) {
        match self {
            Buffers::Provided(buffers) => buffers.give_back(buffer),
            Buffers::Single(_) => {}
        }
    }

    /// Makes all returned buffers available for receiving again.
    pub(crate) fn publish(&mut self) {
        match self {
            Buffers::Provided(buffers) => buffers.publish(),
            Buffers::Single(_) => {}
        }
    }
}

/// The result of an I/O operation, as a driver reports it. It refers to received bytes by buffer ID, and that buffer is
/// returned to the driver after the event is delivered.
pub(crate) enum Completed {
    Nothing,
    /// A completion for a socket that has been closed.
    Unclaimed {
        buffer: Option<u16>,
    },
    Event {
        event: Event<'static>,
        buffer: Option<u16>,
    },
    /// Delivered as [`Event::Received`], followed by [`Event::Stopped`] if `stopped` is set.
    Received {
        socket: SocketId,
        buffer: u16,
        len: usize,
        stopped: bool,
    },
    /// Plaintext decoded by a transport such as TLS, delivered like `Received`. The vector is then returned for reuse
    /// with [`Io::recycle_plaintext`](super::Io).
    Decoded {
        socket: SocketId,
        plain: Vec<u8>,
        stopped: bool,
    },
}

impl From<Event<'static>> for Completed {
    fn from(event: Event<'static>) -> Completed {
        Completed::Event { event, buffer: None }
    }
}
