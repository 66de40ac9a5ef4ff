//! Receives the payload of one large bulk string directly into its final allocation.
//!
//! Invariants
//! - The buffer never holds more bytes than were announced.
//! - Nothing is reserved before the first byte of the payload.
//!
//! A payload of up to [`TRUSTED_BYTES`] is reserved whole, which avoids all copies. For a longer one, that would let a
//! client take 512 MB of the headroom with twenty bytes. Doubling the buffer up to the full length would stall the event
//! loop by copying hundreds of megabytes. So its buffer doubles until the client has really sent `TRUSTED_BYTES`, and
//! the rest is then reserved in one step. The shard can waive this with [`LargeBulk::set_trusted`].

use crate::base::transit::Transit;

/// The initial reservation for a bulk string that is longer than [`TRUSTED_BYTES`].
pub const FIRST_STEP_BYTES: usize = 1024 * 1024;

/// The whole announced length is reserved if it is at most this, or once this many bytes have arrived.
pub const TRUSTED_BYTES: usize = 32 * 1024 * 1024;

/// A large bulk string that is being received.
pub struct LargeBulk {
    buf: Vec<u8>,
    transit: Transit,
    /// The length of `buf`, tracked separately because [`LargeBulk::lend`] may have taken `buf` for a socket read.
    received: usize,
    announced: usize,
    is_trusted: bool,
}

impl LargeBulk {
    pub(super) fn new(announced: usize) -> LargeBulk {
        LargeBulk { buf: Vec::new(), transit: Transit::default(), received: 0, announced, is_trusted: false }
    }

    /// Sets whether the whole length is reserved with the first byte, even beyond [`TRUSTED_BYTES`].
    pub(crate) fn set_trusted(&mut self, is_trusted: bool) {
        self.is_trusted = is_trusted;
    }

    /// Returns the number of bytes not yet received.
    pub fn missing(&self) -> usize {
        self.announced - self.received
    }

    pub fn received(&self) -> usize {
        self.received
    }

    /// Returns whether the payload has begun and is not complete.
    pub(crate) fn is_filling(&self) -> bool {
        self.received > 0 && !self.is_full()
    }

    pub fn is_full(&self) -> bool {
        self.missing() == 0
    }

    /// Returns the bytes reserved so far, also while the buffer is lent.
    pub fn reserved_bytes(&self) -> usize {
        self.transit.capacity()
    }

    /// Copies the start of `bytes` into the payload, up to its announced length. Returns the number of bytes copied.
    pub fn fill(&mut self, bytes: &[u8]) -> usize {
        let taken = bytes.len().min(self.missing());
        let mut rest = &bytes[..taken];
        while !rest.is_empty() {
            self.grow_if_full();
            let room = rest.len().min(self.buf.capacity() - self.buf.len());
            self.buf.extend_from_slice(&rest[..room]);
            rest = &rest[room..];
            self.received += room;
        }
        taken
    }

    /// Lends out the buffer, with spare capacity, so that bytes can be received directly into it.
    pub fn lend(&mut self) -> Vec<u8> {
        self.grow_if_full();
        std::mem::take(&mut self.buf)
    }

    /// Takes back the buffer that [`Self::lend`] handed out. It may have grown by at most [`Self::missing`] bytes.
    pub fn put_back(&mut self, buf: Vec<u8>) {
        assert!(buf.len() >= self.received && buf.len() <= self.announced, "more received than was announced");
        self.received = buf.len();
        self.buf = buf;
    }

    fn grow_if_full(&mut self) {
        let len = self.buf.len();
        if len < self.buf.capacity() || self.is_full() {
            return;
        }
        let missing = self.missing();
        // If the whole remainder cannot be allocated, keep doubling: the bytes that actually arrive may still fit.
        let is_trusted = self.is_trusted || len >= TRUSTED_BYTES || self.announced <= TRUSTED_BYTES;
        if !is_trusted || self.buf.try_reserve_exact(missing).is_err() {
            self.buf.reserve_exact(missing.min(len.max(FIRST_STEP_BYTES)));
        }
        self.transit.cover([self.buf.capacity()]);
    }

    pub(super) fn into_bytes(self) -> bytes::Bytes {
        debug_assert!(self.is_full());
        self.buf.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fill_copies_no_more_than_the_announced_length() {
        let mut bulk = LargeBulk::new(5);
        assert_eq!(bulk.fill(b"abc"), 3);
        assert_eq!(bulk.missing(), 2);
        assert_eq!(bulk.fill(b"de\r\n*1"), 2);
        assert!(bulk.is_full());
        assert_eq!(bulk.fill(b"x"), 0);
        assert_eq!(bulk.into_bytes(), &b"abcde"[..]);
    }

    #[test]
    fn bytes_can_be_received_directly_into_the_lent_buffer() {
        let mut bulk = LargeBulk::new(3);
        let mut buf = bulk.lend();
        assert!(buf.capacity() >= 3);
        buf.extend_from_slice(b"ab");
        bulk.put_back(buf);
        assert_eq!((bulk.received(), bulk.missing()), (2, 1));
        assert_eq!(bulk.fill(b"c"), 1);
        assert_eq!(bulk.into_bytes(), &b"abc"[..]);
    }

    #[test]
    fn a_bulk_length_without_data_reserves_little_memory() {
        let announced = 512 * 1024 * 1024;
        let mut bulk = LargeBulk::new(announced);
        assert_eq!(bulk.reserved_bytes(), 0);
        let piece = vec![7; 300_000];
        while bulk.announced - bulk.missing() < TRUSTED_BYTES {
            bulk.fill(&piece);
            let received = announced - bulk.missing();
            assert!(bulk.reserved_bytes() <= FIRST_STEP_BYTES.max(2 * received) || received >= TRUSTED_BYTES);
        }
        bulk.fill(&piece);
        assert_eq!(bulk.reserved_bytes(), announced);
    }

    #[test]
    fn the_final_allocation_is_handed_over_without_a_copy() {
        let mut bulk = LargeBulk::new(100_000);
        bulk.fill(&[1; 100_000]);
        let address = bulk.buf.as_ptr();
        assert_eq!(bulk.into_bytes().as_ptr(), address);
    }
}
