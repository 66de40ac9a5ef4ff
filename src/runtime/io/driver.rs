//! The requests and results that both I/O drivers have in common.

use std::io;
use std::os::fd::RawFd;

use super::socket_table::Open;
use super::{Event, SocketId};
use crate::runtime::receive_buffers::ReceiveBuffers;
use crate::runtime::ring::Wait;
use crate::runtime::socket::Socket;

/// What a driver does. It is asked only for what the socket may do in its present state.
pub trait Driver {
    /// Accepts connections at the listener in this place from now on.
    fn listen(&mut self, open: &mut Open, place: usize);

    /// Closes the listener in this place, which is free when the kernel has let go of it.
    fn stop_listening(&mut self, open: &mut Open, place: usize);

    /// Tells [`Event::Readable`] each time that something comes.
    fn watch(&mut self, token: u32, fd: RawFd);

    fn attach(&mut self, id: SocketId, socket: &mut Socket);

    /// Forgets a socket whose descriptor stays open.
    fn detach(&mut self, socket: &Socket);

    /// Connects to `socket.connecting`.
    fn connect(&mut self, id: SocketId, socket: &mut Socket);

    /// Receives whatever comes.
    fn receive(&mut self, id: SocketId, socket: &mut Socket);

    /// Ends that, at once or with [`Event::Stopped`].
    fn stop_receiving(&mut self, id: SocketId, socket: &mut Socket);

    /// Receives once, to where `socket.receiving` says.
    fn receive_into(&mut self, id: SocketId, socket: &mut Socket);

    /// Sends what `socket.sending` has.
    fn send(&mut self, id: SocketId, socket: &mut Socket);

    /// Closes the socket, which is free when the kernel has let go of it. What was given to it before is sent as far as there is room.
    fn close(&mut self, open: &mut Open, id: SocketId);

    /// Wakes an executor that sleeps; in that ring, if it has one, else by its event descriptor.
    fn wake(&mut self, event_fd: RawFd, ring: Option<RawFd>);

    /// Hands over what cannot wait for [`Driver::enter`], as that may sleep.
    fn hand_over(&mut self, open: &mut Open);

    /// Whether there is something to be taken without a sleep. The end of a quiet send can wait.
    fn has_events(&mut self) -> bool;

    /// Enters the kernel, and sleeps there as told. Then [`Driver::next`] gives what belongs to this tick.
    fn enter(&mut self, open: &mut Open, wait: Wait) -> io::Result<()>;

    fn next(&mut self, open: &mut Open, buffers: &mut Buffers) -> Option<Completed>;

    /// Everything of this tick was taken, and buffers have been given back.
    fn end_events(&mut self, open: &mut Open, buffers: &mut Buffers);

    /// How often the kernel was entered.
    fn enters(&self) -> u64;
}

/// Received bytes lie here until the service has seen them.
pub enum Buffers {
    /// The kernel's own choice among those that it was given.
    Provided(ReceiveBuffers),
    /// One after the other in the same place.
    One(Box<[u8]>),
}

impl Buffers {
    /// The first `len` bytes of a buffer that was just named.
    pub fn get(&self, buffer: u16, len: usize) -> &[u8] {
        match self {
            Buffers::Provided(buffers) => buffers.get(buffer, len),
            Buffers::One(buffer) => &buffer[..len],
        }
    }

    pub fn give_back(&mut self, buffer: u16) {
        match self {
            Buffers::Provided(buffers) => buffers.give_back(buffer),
            Buffers::One(_) => {}
        }
    }

    /// All that were given back can be used again.
    pub fn publish(&mut self) {
        match self {
            Buffers::Provided(buffers) => buffers.publish(),
            Buffers::One(_) => {}
        }
    }
}

/// Something that has happened, with received bytes still named by their buffer. A buffer goes back when the service has been told.
pub enum Completed {
    Nothing,
    /// Of a socket that is gone.
    Unclaimed {
        buffer: Option<u16>,
    },
    Event {
        event: Event<'static>,
        buffer: Option<u16>,
    },
    /// To be told as [`Event::Received`], and [`Event::Stopped`] behind it if that is so.
    Received {
        socket: SocketId,
        buffer: u16,
        len: usize,
        stopped: bool,
    },
    /// The same from a transport. The memory goes back with [`Io::give_back`](super::Io).
    Opened {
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
