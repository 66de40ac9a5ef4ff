//! An optional layer, such as TLS, between a connection's plaintext and the bytes on the wire.
//!
//! It is transparent to the service: [`Io`](super::Io) decodes received bytes before reporting them, and encodes output
//! before sending it. Byte counts refer to plaintext. A connection keeps its transport when it moves to another
//! executor.
//!
//! Buffers per connection, in addition to the transport's own buffer for an incomplete record:
//! - input: one receive, at most [`WIRE_BYTES`](super::limits::WIRE_BYTES), until the service takes it
//! - output: [`SEALED_BYTES`](super::limits::SEALED_BYTES), until the connection is idle
//! - control messages (the transport's own, such as TLS alerts): [`MAX_CONTROL_OUTPUT_BYTES`]. A peer that triggers
//!   more without reading them is disconnected.
//!
//! Handshakes that end in [`Event::Connected`](super::Event::Connected) wait in a queue. Their input is processed after
//! the other events of a tick, for up to [`HANDSHAKE_TIME_PER_TICK`](super::limits::HANDSHAKE_TIME_PER_TICK). Nothing
//! more is received from a peer while its handshake is queued.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

use super::descriptor;
use super::limits::MAX_CONTROL_OUTPUT_BYTES;

/// The state of a transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The handshake is in progress, so no application data can be sent yet.
    Handshake,
    Open,
    /// The peer has closed its sending side after the handshake. It may still read.
    Ended,
}

pub trait Transport: Send {
    /// Consumes all of `wire`, which is empty for the first call on an outgoing connection. Appends the decoded bytes
    /// to `plain` and the transport's control messages to `answer`. It may append to both even when it returns an
    /// error, which ends the connection.
    ///
    /// After the handshake, if the peer does not read, `answer` may be delayed until the next bytes flow in either
    /// direction. This method is not called again after it returns [`Progress::Ended`], and must ignore the rest of
    /// that `wire`.
    fn receive(&mut self, wire: &[u8], plain: &mut Vec<u8>, answer: &mut Vec<u8>) -> io::Result<Progress>;

    /// Encodes the concatenation of `plain` and appends it to `wire`. Not called during the handshake.
    fn send(&mut self, plain: &[IoSlice<'_>], wire: &mut Vec<u8>);

    /// Appends the close notification to `wire`.
    fn end(&mut self, wire: &mut Vec<u8>);

    /// Returns whether the transport will soon be unable to send, so that the connection should be ended in order.
    fn is_worn_out(&self) -> bool {
        false
    }

    /// Returns whether a client's first bytes ask for a handshake. Others are always decoded, to report their error.
    fn is_greeting(&self, _wire: &[u8]) -> bool {
        true
    }

    /// Returns the certificate that the peer authenticated with, in DER. Valid only after the handshake.
    fn peer_certificate(&self) -> Option<&[u8]> {
        None
    }
}

/// A transport together with its buffers and state for one socket.
pub(super) struct Layer {
    transport: Box<dyn Transport>,
    /// Whether the handshake has completed.
    pub is_open: bool,
    /// Whether the transport has reported an error and the connection is shut down.
    pub has_failed: bool,
    /// Whether the peer has signalled the end of its data. Any further input is dropped.
    has_ended: bool,
    /// Whether the service is waiting for `Event::Connected`, which is reported when the handshake completes.
    pub connecting: bool,
    /// Whether this side has accepted the connection and has not processed any of its handshake.
    pub awaits_greeting: bool,
    /// Received handshake bytes that wait until a tick has time to process them.
    pub handshake_input: Vec<u8>,
    /// Plaintext that the service has not taken yet.
    pub buffered: Vec<u8>,
    /// The service's buffer for the next plaintext, and the maximum number of bytes to add.
    pub into: Option<(Vec<u8>, usize)>,
    /// The transport's control messages, such as TLS alerts, that the kernel has not accepted yet.
    control_output: Vec<u8>,
}

impl Layer {
    pub(super) fn new(transport: Box<dyn Transport>) -> Layer {
        Layer {
            transport,
            is_open: false,
            has_failed: false,
            has_ended: false,
            connecting: false,
            awaits_greeting: false,
            handshake_input: Vec::new(),
            buffered: Vec::new(),
            into: None,
            control_output: Vec::new(),
        }
    }

    /// Decodes `wire` and appends the plaintext to `plain`. Any control messages that the transport produces in
    /// response are sent immediately, unless `is_sending` says that a send is in flight.
    pub(super) fn receive(&mut self, fd: RawFd, wire: &[u8], plain: &mut Vec<u8>, is_sending: bool) -> io::Result<()> {
        if self.has_failed || self.has_ended {
            return Ok(());
        }
        let mut progress = self.transport.receive(wire, plain, &mut self.control_output);
        if !is_sending {
            self.flush_control_output(fd);
        }
        // During the handshake, no output may remain unsent. Otherwise each side would wait for the other forever.
        let room = if self.is_open { MAX_CONTROL_OUTPUT_BYTES } else { 0 };
        if progress.is_ok() && self.control_output.len() > room {
            progress = Err(io::Error::other("the peer does not read the control messages that it requested"));
        }
        match progress {
            Ok(Progress::Handshake) => {}
            Ok(Progress::Open) => self.is_open = true,
            Ok(Progress::Ended) => {
                self.is_open = true;
                self.has_ended = true;
                // The kernel then reports EOF after all data received so far.
                descriptor::shutdown_read(fd);
            }
            Err(_) => {
                self.has_failed = true;
                // Shut down the connection immediately, because the service may take a while to close the socket.
                descriptor::hang_up(fd);
            }
        }
        progress.map(drop)
    }

    /// Returns whether the transport's control messages are waiting for a send to complete or for socket buffer space.
    pub(super) fn has_control_output(&self) -> bool {
        !self.control_output.is_empty()
    }

    pub(super) fn is_worn_out(&self) -> bool {
        self.transport.is_worn_out()
    }

    pub(super) fn is_greeting(&self, wire: &[u8]) -> bool {
        self.transport.is_greeting(wire)
    }

    pub(super) fn peer_certificate(&self) -> Option<&[u8]> {
        self.transport.peer_certificate().filter(|_| self.is_open)
    }

    /// Sends as many bytes of the transport's pending control messages as the socket accepts. No send may be in flight.
    pub(super) fn flush_control_output(&mut self, fd: RawFd) {
        if !self.control_output.is_empty() {
            let sent = descriptor::send_now(fd, &self.control_output);
            self.control_output.drain(..sent);
        }
    }

    /// Appends the pending control messages and then the encoding of `plain` to `wire`.
    pub(super) fn encode_output(&mut self, plain: &[IoSlice<'_>], wire: &mut Vec<u8>) {
        wire.append(&mut self.control_output);
        self.transport.send(plain, wire);
    }

    /// Sends the close notification. No send may be in flight.
    pub(super) fn end(&mut self, fd: RawFd) {
        if self.is_open && !self.has_failed {
            self.transport.end(&mut self.control_output);
            self.flush_control_output(fd);
        }
    }

    /// Moves bytes from `plain` into the service's pending receive buffer and returns that buffer. Returns `None` if
    /// there is no such buffer or no data.
    pub(super) fn fill_receive_buffer(&mut self, plain: &mut Vec<u8>) -> Option<Vec<u8>> {
        let (mut buffer, max) = self.into.take_if(|_| !plain.is_empty())?;
        let taken = plain.len().min(max).min(buffer.capacity() - buffer.len());
        buffer.extend_from_slice(&plain[..taken]);
        plain.drain(..taken);
        Some(buffer)
    }
}

/// A connection that belongs to no executor, between [`Io::detach`](super::Io::detach) and
/// [`Io::attach`](super::Io::attach).
pub struct Detached {
    pub(super) fd: OwnedFd,
    pub(super) layer: Option<Box<Layer>>,
}

impl Detached {
    /// Sends a short message without waiting. Returns whether the kernel has taken all of it.
    pub fn send_now(&mut self, message: &[u8]) -> bool {
        let mut wire = Vec::new();
        match &mut self.layer {
            Some(layer) => layer.encode_output(&[IoSlice::new(message)], &mut wire),
            None => wire.extend_from_slice(message),
        }
        descriptor::send_now(self.fd.as_raw_fd(), &wire) == wire.len()
    }

    /// Returns the connection without its transport, which sends no close notification. The peer must drop its own
    /// transport at the same place in the stream.
    pub fn into_bare(self) -> OwnedFd {
        self.fd
    }
}

/// Wraps a connected descriptor that has no transport.
impl<T: Into<OwnedFd>> From<T> for Detached {
    fn from(fd: T) -> Detached {
        Detached { fd: fd.into(), layer: None }
    }
}

impl AsFd for Detached {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl AsRawFd for Detached {
    fn as_raw_fd(&self) -> RawFd {
        self.fd.as_raw_fd()
    }
}

#[cfg(test)]
mod tests;
