//! Receives the payload of one large bulk string directly into its final allocation.
//!
//! Invariants
//! - The buffer never holds more bytes than were announced.
//! - Until [`TRUSTED_BYTES`] have arrived, it reserves at most [`FIRST_STEP_BYTES`] or twice the bytes received.
//!
//! Reserving the whole length up front would avoid all copies, but a client could then send twenty bytes and have 512
//! MB counted against `maxmemory`. Doubling the buffer up to the full length would stall the event loop by copying
//! hundreds of megabytes whenever the allocator cannot grow it in place. So the buffer doubles only while it is small,
//! which copies at most twice `TRUSTED_BYTES` in total. Once the client has really sent that much, the rest is reserved
//! in one step.

/// The initial reservation for a large bulk string.
pub const FIRST_STEP_BYTES: usize = 1024 * 1024;

/// After this many bytes have arrived, the whole announced length is reserved.
pub const TRUSTED_BYTES: usize = 32 * 1024 * 1024;

/// A large bulk string that is being received.
pub struct LargeBulk {
    buf: Vec<u8>,
    /// The length of `buf`, tracked separately because [`LargeBulk::lend`] may have taken `buf` for a socket read.
    received: usize,
    announced: usize,
}

impl LargeBulk {
    pub(super) fn new(announced: usize) -> LargeBulk {
        LargeBulk { buf: Vec::new(), received: 0, announced }
    }

    /// Returns the number of bytes not yet received.
    pub fn missing(&self) -> usize {
        self.announced - self.received
    }

    pub fn received(&self) -> usize {
        self.received
    }

    pub fn is_full(&self) -> bool {
        self.missing() == 0
    }

    /// Returns the bytes reserved so far, or those received while the buffer is lent.
    pub fn reserved_bytes(&self) -> usize {
        self.buf.capacity().max(self.received)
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
        if len >= TRUSTED_BYTES && self.buf.try_reserve_exact(missing).is_ok() {
            return;
        }
        self.buf.reserve_exact(missing.min(len.max(FIRST_STEP_BYTES)));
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
