//! What an executor reports to its service about sockets and descriptors.

use std::io;
use std::os::fd::OwnedFd;

#[cfg(doc)]
use super::Io;
use crate::resp::Out;

/// Identifies a socket of one executor. The generation distinguishes it from earlier sockets with the same index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SocketId {
    pub index: u32,
    pub generation: u32,
}

/// An I/O event that is delivered to a service.
pub enum Event<'a> {
    /// A connection was accepted at the listener with this token.
    Accepted {
        listener: u32,
        fd: OwnedFd,
    },
    /// An accept failed. Accepting resumes after a pause.
    AcceptFailed {
        listener: u32,
        error: io::Error,
    },
    Received {
        socket: SocketId,
        data: &'a [u8],
    },
    /// [`Io::receive_into`] has added bytes to the buffer.
    ReceivedInto {
        socket: SocketId,
        buffer: Vec<u8>,
    },
    /// [`Io::stop_receiving`] has taken effect.
    Stopped {
        socket: SocketId,
    },
    /// The peer has closed its side, or the connection broke.
    Ended {
        socket: SocketId,
        error: Option<io::Error>,
    },
    /// A send has partly completed. `bytes` is the number of bytes sent since the previous `SentPart`. `held` is the
    /// memory, in bytes, that the unsent output still occupies.
    SentPart {
        socket: SocketId,
        bytes: usize,
        held: usize,
    },
    /// A send has completed. `buffer` is the emptied output buffer, for reuse. `bytes` is the number of bytes that no
    /// `SentPart` has reported.
    Sent {
        socket: SocketId,
        buffer: Out,
        bytes: usize,
    },
    SendFailed {
        socket: SocketId,
        error: io::Error,
    },
    /// [`Io::connect`] or [`Io::accept_handshake`] has finished. The service must close a socket that failed.
    Connected {
        socket: SocketId,
        error: Option<io::Error>,
    },
    /// A descriptor given to [`Io::watch`] is readable.
    Readable {
        token: u32,
    },
}

impl Event<'_> {
    /// Returns whether this event reports the descriptor that is watched with `token`.
    pub(crate) fn is_readable(&self, token: impl Into<u32>) -> bool {
        matches!(self, Event::Readable { token: reported } if *reported == token.into())
    }

    /// Returns the socket that this event concerns, if any.
    pub fn socket(&self) -> Option<SocketId> {
        match self {
            Event::Received { socket, .. }
            | Event::ReceivedInto { socket, .. }
            | Event::Stopped { socket }
            | Event::Ended { socket, .. }
            | Event::SentPart { socket, .. }
            | Event::Sent { socket, .. }
            | Event::SendFailed { socket, .. }
            | Event::Connected { socket, .. } => Some(*socket),
            Event::Accepted { .. } | Event::AcceptFailed { .. } | Event::Readable { .. } => None,
        }
    }
}
