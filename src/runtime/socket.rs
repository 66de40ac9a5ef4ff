//! The state of one connected socket, for either driver: its operations in flight and the buffers that the kernel uses
//! for them.
//!
//! Invariants
//! - at most one receive and one send are in flight; the descriptor is closed only when neither is
//! - the bytes of a send stay in `Sending`, at a fixed address, until it completes
//! - the next piece of a generated reply is produced only when all earlier output has been submitted and the previous
//!   piece has been sent
//! - with a [`Transport`](super::transport::Transport), only bytes that it has encoded are sent

use std::io::IoSlice;
use std::mem::{self, MaybeUninit};
use std::os::fd::{BorrowedFd, RawFd};
use std::{ptr, slice};

use socket2::SockAddr;

use super::limits::{FIRST_RECEIVE_BYTES, SEALED_BYTES, SEND_BYTES, SEND_PIECES};
use super::transport::Layer;
use crate::base::swarm::threshold;
use crate::base::transit::{Transit, capacity_of};
use crate::resp::{Attachment, Out};

/// The state of a socket's receiving side.
pub(super) enum Receiving {
    Idle,
    /// Receiving continuously.
    Armed,
    /// io_uring found no free receive buffer, or has filled the only one that was asked for. The
    /// receive is restarted when one may be free.
    Restarting,
    /// The io_uring receive is being cancelled. Bytes that arrive until then are still delivered.
    Stopping,
    /// One receive into the spare capacity of this vector, up to `max` bytes.
    Into {
        buffer: Vec<u8>,
        max: usize,
    },
}

/// How much a socket may deliver before the service can stop it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReceiveStep {
    /// With io_uring, all that it holds. With epoll, one buffer.
    #[default]
    All,
    Buffer,
    /// [`FIRST_RECEIVE_BYTES`], or one buffer under TLS, where a part of a record yields nothing.
    First,
}

/// A send in flight.
pub(super) struct Sending {
    out: Out,
    /// The number of bytes sent from `out.buf`.
    sent: usize,
    /// The number of attachments (reply parts stored outside `out.buf`) that have been sent completely.
    attachments_sent: usize,
    /// The number of bytes sent from the first unfinished attachment. For a generated attachment, it counts within the
    /// current piece.
    attachment_offset: usize,
    /// The part of [`Out::len`] that is still unsent: the remaining bytes of `out.buf` and the remaining attachments.
    held: usize,
    /// The encoded (TLS) chunk that is being sent. It represents `sealed_from` bytes of plaintext, and its first
    /// `sealed_sent` bytes have been sent.
    sealed: Vec<u8>,
    sealed_from: usize,
    sealed_sent: usize,
    pieces: Vec<libc::iovec>,
    transit: Transit,
    header: libc::msghdr,
}

/// The data for the next send operation.
pub(super) enum Outgoing<'a> {
    Bytes(&'a [u8]),
    /// Several buffers for one `sendmsg`.
    Gathered(&'a libc::msghdr),
}

/// The readiness that epoll has reported for a socket. Edge-triggered events are reported only once, so they must be
/// remembered.
#[derive(Clone, Copy, Default)]
pub(super) struct Readiness {
    /// There may be something to receive.
    pub readable: bool,
    /// Whether the socket must be read again even after a short read, because the end of the stream, an error or urgent
    /// data may be pending.
    pub more: bool,
    /// Whether a read of this socket is queued.
    pub queued: bool,
    /// Whether a send is waiting for buffer space.
    pub blocked: bool,
}

pub(super) struct Socket {
    pub fd: RawFd,
    pub generation: u32,
    pub receiving: Receiving,
    pub step: ReceiveStep,
    /// The number of further receives that take only one buffer, because the last request had a large value.
    pub single_receives: u8,
    /// The send in flight. It is boxed because the kernel keeps a pointer to its `msghdr`.
    pub sending: Option<Box<Sending>>,
    /// The address that is being connected to. Boxed, as the kernel keeps a pointer to it.
    pub connecting: Option<Box<SockAddr>>,
    /// Whether the send in flight is *quiet*: its completion does not keep the executor awake.
    pub quiet: bool,
    /// The allocation of the last completed send, kept for reuse by the next send.
    spare: Option<Box<Sending>>,
    pub closing: bool,
    /// Whether io_uring has reported that the peer has closed its side.
    pub has_ended: bool,
    /// The number of the time window (see `activity.rs`) in which the socket last received data.
    pub activity_window: u32,
    pub ready: Readiness,
    /// The transport, such as TLS, that encodes and decodes this socket's data, if any.
    pub layer: Option<Box<Layer>>,
}

impl Socket {
    pub(super) fn new(fd: RawFd, generation: u32) -> Socket {
        Socket {
            fd,
            generation,
            receiving: Receiving::Idle,
            step: ReceiveStep::All,
            single_receives: 0,
            sending: None,
            connecting: None,
            quiet: false,
            spare: None,
            closing: false,
            has_ended: false,
            activity_window: 0,
            ready: Readiness::default(),
            layer: None,
        }
    }

    /// Returns a placeholder socket that has no descriptor and is never used.
    pub(super) fn closed() -> Socket {
        Socket { closing: true, ..Socket::new(-1, 0) }
    }

    pub(super) fn as_fd(&self) -> BorrowedFd<'_> {
        // SAFETY: the socket owns the descriptor. This is never called on a socket without one.
        unsafe { BorrowedFd::borrow_raw(self.fd) }
    }

    /// Returns how much of a buffer one receive may fill.
    #[inline]
    pub(super) fn step_bytes(&self, buffer_bytes: usize) -> usize {
        if self.step == ReceiveStep::First && self.layer.is_none() { FIRST_RECEIVE_BYTES } else { buffer_bytes }
    }

    /// Begins to receive into the spare capacity of `buffer`, up to `max` bytes.
    pub(super) fn receive_into(&mut self, buffer: Vec<u8>, max: usize) {
        // A second receive would free the previous buffer while the kernel writes to it.
        assert!(matches!(self.receiving, Receiving::Idle), "a second receive on a socket");
        debug_assert!(max > 0 && buffer.capacity() > buffer.len());
        self.receiving = Receiving::Into { buffer, max };
    }

    /// Returns the memory that the pending [`Socket::receive_into`] may write to.
    pub(super) fn receive_space(&mut self) -> &mut [MaybeUninit<u8>] {
        match &mut self.receiving {
            Receiving::Into { buffer, max } => {
                let spare = buffer.spare_capacity_mut();
                let len = spare.len().min(*max).min(i32::MAX as usize);
                &mut spare[..len]
            }
            Receiving::Idle | Receiving::Armed | Receiving::Restarting | Receiving::Stopping => &mut [],
        }
    }

    /// Returns the buffer of a completed receive, extended by `received` bytes.
    ///
    /// # Safety
    /// The kernel must have written `received` bytes to the spare capacity.
    pub(super) unsafe fn received_into(&mut self, received: usize) -> Option<Vec<u8>> {
        match mem::replace(&mut self.receiving, Receiving::Idle) {
            Receiving::Into { mut buffer, .. } => {
                // SAFETY: guaranteed by the caller.
                unsafe { buffer.set_len(buffer.len() + received) };
                Some(buffer)
            }
            other => {
                self.receiving = other;
                None
            }
        }
    }

    /// Starts sending `out`, which the socket owns until [`Socket::sent`] returns it. If `quiet` is set, the completion
    /// does not keep the executor awake.
    #[inline]
    pub(super) fn send(&mut self, out: Out, quiet: bool) {
        debug_assert!(!out.is_empty());
        // A second send would free the previous send's bytes while the kernel reads them.
        assert!(self.sending.is_none(), "a second send on a socket");
        let mut sending = self.spare.take().unwrap_or_else(|| Box::new(Sending::new()));
        sending.begin(out);
        self.sending = Some(sending);
        self.quiet = quiet;
    }

    /// Returns whether the send in flight was started with `Io::send_quietly` and is complete after `bytes` more bytes.
    pub(super) fn completes_quiet_send(&self, bytes: usize) -> bool {
        let is_rest = |sending: &Sending| {
            let bytes = if self.layer.is_some() { sending.plaintext_sent(bytes) } else { bytes };
            sending.out.attached.is_empty() && sending.sent + bytes == sending.out.buf.len()
        };
        self.quiet && self.sending.as_deref().is_some_and(is_rest)
    }

    /// Returns the data to send next, if sending is possible. It returns the same data until [`Socket::sent`] is
    /// called.
    pub(super) fn outgoing(&mut self) -> Option<Outgoing<'_>> {
        let sending = self.sending.as_mut()?;
        match &mut self.layer {
            None => Some(sending.next()),
            Some(layer) if layer.is_open => Some(Outgoing::Bytes(sending.next_encoded_bytes(layer))),
            Some(_) => None,
        }
    }

    /// Records that the kernel has accepted `bytes` bytes. Returns the number of plaintext bytes that they represent.
    /// If the send is complete, also returns the emptied buffer.
    pub(super) fn sent(&mut self, mut bytes: usize) -> (usize, Option<Out>) {
        let Some(sending) = &mut self.sending else { return (bytes, Some(Out::default())) };
        if self.layer.is_some() {
            let plain = sending.plaintext_sent(bytes);
            sending.sealed_sent += bytes;
            bytes = plain;
        }
        sending.advance(bytes);
        (bytes, sending.is_done().then(|| self.take_send()))
    }

    /// Returns the number of bytes held for the send in flight.
    pub(super) fn held_bytes(&self) -> usize {
        self.sending.as_ref().map_or(0, |sending| sending.held_bytes())
    }

    /// Takes back the buffer of a send that has ended.
    pub(super) fn take_send(&mut self) -> Out {
        let Some(mut sending) = self.sending.take() else { return Out::default() };
        let mut out = mem::take(&mut sending.out);
        out.clear();
        self.spare = Some(sending);
        out
    }

    /// Returns whether the kernel still holds memory of this socket or a reference to it.
    pub(super) fn has_operation_in_flight(&self) -> bool {
        !matches!(self.receiving, Receiving::Idle) || self.sending.is_some() || self.connecting.is_some()
    }

    /// Returns whether the service is waiting for a receive.
    pub(super) fn is_receiving(&self) -> bool {
        !matches!(self.receiving, Receiving::Idle)
            || self.layer.as_ref().is_some_and(|layer| layer.into.is_some() || layer.connecting)
    }

    /// Sends the transport's close notification, unless a send is in flight.
    pub(super) fn close_transport(&mut self) {
        let Some(layer) = &mut self.layer else { return };
        if !layer.is_open {
            // Drop a send that waits for a handshake that will never finish.
            self.sending = None;
        }
        if self.sending.is_none() {
            layer.end(self.fd);
        }
    }

    /// Frees memory that an idle connection does not need.
    pub(super) fn free_send_buffer(&mut self) {
        self.spare = None;
    }
}

impl Sending {
    fn new() -> Sending {
        // SAFETY: an all-zero msghdr is the documented empty one.
        let header = unsafe { mem::zeroed() };
        Sending {
            out: Out::default(),
            sent: 0,
            attachments_sent: 0,
            attachment_offset: 0,
            held: 0,
            sealed: Vec::new(),
            sealed_from: 0,
            sealed_sent: 0,
            pieces: Vec::new(),
            transit: Transit::of(size_of::<Sending>()),
            header,
        }
    }

    fn begin(&mut self, out: Out) {
        (self.sent, self.attachments_sent, self.attachment_offset) = (0, 0, 0);
        self.sealed.clear();
        self.sealed_sent = 0;
        self.held = out.len();
        self.out = out;
    }

    /// Advances the send position by `bytes` plaintext bytes. `bytes` is 0 when only part of an encoded (TLS) chunk was
    /// sent.
    fn advance(&mut self, mut bytes: usize) {
        while let Some((offset, part)) = self.out.attached.get_mut(self.attachments_sent) {
            let before = bytes.min(*offset - self.sent);
            self.sent += before;
            self.held -= before;
            if self.sent < *offset {
                return;
            }
            bytes -= before;
            let of_part = bytes.min(part.len() - self.attachment_offset);
            self.attachment_offset += of_part;
            if self.attachment_offset < part.len() {
                return;
            }
            if part.has_more() {
                part.next_piece();
                self.attachment_offset = 0;
                return;
            }
            bytes -= of_part;
            self.held -= part.held_bytes();
            self.out.release_attachment(self.attachments_sent);
            self.attachment_offset = 0;
            self.attachments_sent += 1;
        }
        self.sent += bytes;
        self.held -= bytes;
    }

    fn count(&mut self) {
        self.transit.cover([size_of::<Sending>(), self.sealed.capacity(), capacity_of(&self.pieces)]);
    }

    fn is_done(&self) -> bool {
        self.sent == self.out.buf.len() && self.attachments_sent == self.out.attached.len()
    }

    fn held_bytes(&self) -> usize {
        match self.out.attached.get(self.attachments_sent) {
            Some((_, Attachment::Shared(_))) => self.held - self.attachment_offset,
            Some((_, Attachment::Generated(_) | Attachment::Cold(_) | Attachment::Omitted)) | None => self.held,
        }
    }

    /// Returns the data to send next. It returns the same data until [`Sending::advance`] is called.
    fn next(&mut self) -> Outgoing<'_> {
        if self.out.attached.is_empty() {
            let rest = &self.out.buf[self.sent..];
            return Outgoing::Bytes(&rest[..rest.len().min(threshold!(SEND_BYTES))]);
        }
        self.gather(threshold!(SEND_BYTES));
        self.count();
        self.header.msg_name = ptr::null_mut();
        self.header.msg_iov = self.pieces.as_mut_ptr();
        self.header.msg_iovlen = self.pieces.len() as _;
        Outgoing::Gathered(&self.header)
    }

    /// Returns the data to send next, encoded by `layer`.
    fn next_encoded_bytes(&mut self, layer: &mut Layer) -> &[u8] {
        if self.sealed_sent == self.sealed.len() {
            self.sealed.clear();
            self.sealed_sent = 0;
            self.gather(threshold!(SEALED_BYTES));
            // SAFETY: `pieces` points into `self.out`, which does not change while the slice is used. `iovec` and
            // `IoSlice` have the same layout.
            let pieces: &[IoSlice<'_>] =
                unsafe { slice::from_raw_parts(self.pieces.as_ptr().cast(), self.pieces.len()) };
            self.sealed_from = pieces.iter().map(|piece| piece.len()).sum();
            layer.encode_output(pieces, &mut self.sealed);
            self.count();
        }
        &self.sealed[self.sealed_sent..]
    }

    /// Returns how many plaintext bytes count as sent after `bytes` more encoded (TLS) bytes. This is the plaintext
    /// size of the current encoded chunk if these bytes complete it, and 0 otherwise.
    fn plaintext_sent(&self, bytes: usize) -> usize {
        if self.sealed_sent + bytes == self.sealed.len() { self.sealed_from } else { 0 }
    }

    /// Collects the buffers for the next send, up to [`SEND_PIECES`] buffers and `room` bytes.
    fn gather(&mut self, mut room: usize) {
        let pieces = &mut self.pieces;
        pieces.clear();
        // Adds a buffer, and returns whether there is room for more.
        let mut add = |bytes: &[u8]| {
            let bytes = &bytes[..bytes.len().min(room)];
            if !bytes.is_empty() {
                room -= bytes.len();
                pieces.push(libc::iovec { iov_base: bytes.as_ptr() as *mut _, iov_len: bytes.len() });
            }
            pieces.len() < threshold!(SEND_PIECES) && room > 0
        };
        let (mut from, mut begun) = (self.sent, self.attachment_offset);
        for (offset, part) in &mut self.out.attached[self.attachments_sent..] {
            if !add(&self.out.buf[from..*offset]) {
                return;
            }
            from = *offset;
            if part.is_empty() && part.has_more() {
                part.next_piece();
            }
            // A cold reply has cost a blocking read, so each gets a send of its own.
            if !add(&part[mem::take(&mut begun)..]) || part.has_more() || matches!(part, Attachment::Cold(_)) {
                return;
            }
        }
        add(&self.out.buf[from..]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::PIECE_BYTES;
    use crate::runtime::testing::generated_attachment;
    use bytes::Bytes;

    fn text(pieces: &[libc::iovec]) -> Vec<u8> {
        pieces
            .iter()
            // SAFETY: the pieces point into the `Sending` of the test, which is alive.
            .flat_map(|piece| unsafe { std::slice::from_raw_parts(piece.iov_base as *const u8, piece.iov_len) })
            .copied()
            .collect()
    }

    /// Returns the bytes sent when the kernel accepts up to `step` bytes at a time. Calls `look` for each send.
    fn sent(out: Out, step: usize, mut look: impl FnMut(&Sending)) -> Vec<u8> {
        let mut sending = Sending::new();
        sending.begin(out);
        let mut sent = Vec::new();
        while !sending.is_done() {
            sending.gather(SEND_BYTES);
            look(&sending);
            let mut bytes = text(&sending.pieces);
            assert!(!bytes.is_empty(), "an empty send would make no progress");
            bytes.truncate(step);
            sending.advance(0);
            sending.advance(bytes.len());
            sent.extend(bytes);
        }
        assert_eq!(sending.held_bytes(), 0);
        sent
    }

    #[test]
    fn a_send_resumes_at_any_byte() {
        let parts: [(usize, Attachment); 7] = [
            (0, generated_attachment(2)),
            (4, Bytes::from_static(b"-big-").into()),
            (4, generated_attachment(3)),
            (4, generated_attachment(1)),
            (4, Bytes::from_static(b"+more+").into()),
            (8, Bytes::from_static(b"!").into()),
            (8, generated_attachment(2)),
        ];
        // Try each suffix of the list, so that every part comes first once.
        for first in 0..=parts.len() {
            let out = || Out::with(b"headtail", parts[first..].iter().cloned());
            let whole = out().to_vec();
            for step in 1..=whole.len() {
                let mut held = usize::MAX;
                let sent = sent(out(), step, |sending| {
                    assert!(sending.held_bytes() <= held, "sent bytes must be released");
                    held = sending.held_bytes();
                });
                assert_eq!(sent, whole, "{step} bytes at a time");
            }
        }
    }

    #[test]
    fn a_generated_part_is_produced_as_it_is_sent() {
        let mut sending = Sending::new();
        let out = Out::with(b"headtail", [(4, generated_attachment(u64::MAX))]);
        let held = out.len();
        sending.begin(out);
        for _ in 0..100 {
            sending.gather(SEND_BYTES);
            let bytes = text(&sending.pieces);
            assert!(!bytes.is_empty() && bytes.len() <= 4 + PIECE_BYTES);
            // The kernel accepts only half, so the next send continues with the rest of the piece.
            sending.advance(bytes.len() / 2);
            sending.gather(SEND_BYTES);
            assert_eq!(text(&sending.pieces), bytes[bytes.len() / 2..]);
            sending.advance(bytes.len() - bytes.len() / 2);
            assert_eq!(sending.held_bytes(), held - 4);
        }
    }

    #[test]
    fn a_send_has_no_more_pieces_than_the_kernel_takes() {
        let out = Out::with(&[b'.'; 3000], (0..3000).map(|i| (i, Bytes::from_static(b"x").into())));
        let whole = out.to_vec();
        assert_eq!(sent(out, usize::MAX, |sending| assert!(sending.pieces.len() <= SEND_PIECES)), whole);
    }

    #[test]
    fn a_send_respects_the_byte_limit() {
        let big = Attachment::from(Bytes::from(vec![b'x'; SEND_BYTES]));
        let out = Out::with(b"headtail", [(4, big.clone()), (8, big)]);
        let whole = out.to_vec();
        let mut sends = 0;
        let sent = sent(out, usize::MAX, |sending| {
            sends += 1;
            assert!(text(&sending.pieces).len() <= SEND_BYTES);
        });
        assert_eq!(sent, whole);
        assert_eq!(sends, whole.len().div_ceil(SEND_BYTES), "each but the last is as long as it may be");
    }
}
