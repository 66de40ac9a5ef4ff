//! Reply attachments: values that are sent without a copy, and parts that are generated while they are sent.
//!
//! A value of [`ATTACH_MIN_BYTES`](super::ATTACH_MIN_BYTES) or more is sent from where it is stored, without a copy
//! ([`bulk_shared`](super::Writer::bulk_shared)).
//!
//! Any client can request a reply larger than memory: `SRANDMEMBER s -9223372036854775807`. [`RandomDraws`] generates
//! such a reply piece by piece, from a pool of copied elements. Like any attachment, it can move between shards,
//! through the reply queue, or into the reply of EXEC. Each piece is generated after the previous one has been sent.
//!
//! Invariants
//! - A generator's memory does not depend on the reply's length. It holds its pool and one piece of at most
//!   [`PIECE_BYTES`].
//! - A generator produces exactly as many elements as the reply's array header announces for it.
//! - A clone of a generator that has not started produces the same bytes.

use std::ops::{Deref, Range};
use std::sync::Arc;

use bytes::Bytes;

use super::cold::ColdReply;
use super::output::Out;
use super::writer::{Proto, Writer};
use crate::base::swarm::threshold;
use crate::base::transit::{Transit, capacity_of};
use crate::types::rng::Rng;

/// The number of bytes of a lazily generated reply that are produced at a time. It is enough to keep a fast client
/// busy, and takes roughly 0.1 ms to generate.
pub(crate) const PIECE_BYTES: usize = 64 * 1024;
/// The size at which a [`Pool`] of elements for random draws is full: about 40,000 short members.
pub const POOL_BYTES: usize = 1024 * 1024;
/// The limit on a reply where the configuration sets none. Only [`Attachment::Omitted`] exceeds it.
pub(crate) const MAX_REPLY_BYTES: usize = 1 << 46;

/// Data that is sent as part of a reply without being copied into the reply buffer. It dereferences to the bytes that
/// are ready to send: either a whole shared value, or the current piece of data that is generated on demand.
#[derive(Clone)]
pub enum Attachment {
    Shared(Bytes),
    Generated(Box<RandomDraws>),
    Cold(Box<ColdReply>),
    /// Stands for the rest of a reply that the node has no memory for. It exceeds every limit, so the reply is dropped.
    Omitted,
}

impl Attachment {
    /// Returns the bytes of memory that the attachment holds. For generated data, this does not depend on the total
    /// length.
    pub fn held_bytes(&self) -> usize {
        match self {
            Attachment::Shared(bytes) => bytes.len(),
            Attachment::Generated(draws) => threshold!(PIECE_BYTES) + draws.pool.held_bytes(),
            Attachment::Cold(cold) => cold.held_bytes(),
            Attachment::Omitted => 2 * MAX_REPLY_BYTES,
        }
    }

    /// Returns whether a generated attachment has more bytes to produce after its current piece.
    pub fn has_more(&self) -> bool {
        match self {
            Attachment::Shared(_) | Attachment::Omitted => false,
            Attachment::Cold(cold) => cold.reply.is_empty(),
            Attachment::Generated(draws) => draws.left > 0 || !draws.rest.is_empty(),
        }
    }

    /// Replaces the current piece with the next one. Requires [`Attachment::has_more`].
    pub fn next_piece(&mut self) {
        debug_assert!(self.has_more());
        match self {
            Attachment::Generated(draws) => draws.next_piece(),
            Attachment::Cold(cold) => cold.read(),
            Attachment::Shared(_) | Attachment::Omitted => {}
        }
    }
}

impl Deref for Attachment {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Attachment::Shared(bytes) => bytes,
            Attachment::Generated(draws) => &draws.piece,
            Attachment::Cold(string) => &string.reply,
            Attachment::Omitted => &[],
        }
    }
}

impl From<Bytes> for Attachment {
    fn from(bytes: Bytes) -> Attachment {
        Attachment::Shared(bytes)
    }
}

/// RESP-encoded copies of a collection's elements, from which [`RandomDraws`] picks at random.
pub struct Pool {
    written: Out,
    /// The end offset of each element in `written`.
    ends: Vec<usize>,
    transit: Transit,
    proto: Proto,
}

impl Pool {
    pub fn new(proto: Proto) -> Pool {
        Pool { written: Out::default(), ends: Vec::new(), transit: Transit::default(), proto }
    }

    /// Adds the output of `write` as one element.
    pub fn add(&mut self, write: impl FnOnce(&mut Writer<'_>)) {
        write(&mut Writer::new(&mut self.written, self.proto));
        self.ends.push(self.written.buf.len());
        self.transit.cover([capacity_of(&self.ends)]);
    }

    pub fn is_full(&self) -> bool {
        self.held_bytes() >= POOL_BYTES
    }

    fn held_bytes(&self) -> usize {
        self.written.buf.len() + self.ends.len() * size_of::<usize>()
    }

    fn element(&self, index: usize) -> Range<usize> {
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        start..self.ends[index]
    }
}

/// Lazily generates a reply of elements picked at random from a [`Pool`], with repetition.
#[derive(Clone)]
pub struct RandomDraws {
    pool: Arc<Pool>,
    rng: Rng,
    /// The number of elements that remain to be drawn.
    left: u64,
    /// The part of the most recently drawn element that did not fit in `piece`, as a byte range in `pool`.
    rest: Range<usize>,
    piece: Vec<u8>,
}

impl RandomDraws {
    /// Creates a generator of `count` elements. `pool` must not be empty.
    pub fn new(pool: Pool, count: u64, rng: Rng) -> RandomDraws {
        assert!(
            !pool.ends.is_empty() && pool.written.attached.is_empty(),
            "a pool must be non-empty and have no attachments"
        );
        RandomDraws { pool: Arc::new(pool), rng, left: count, rest: 0..0, piece: Vec::new() }
    }

    /// Returns one element of the pool, and the number of elements that remain to be drawn.
    pub(super) fn sample(&self) -> (&[u8], u64) {
        (&self.pool.written.buf[self.pool.element(0)], self.left)
    }

    fn next_piece(&mut self) {
        self.piece.clear();
        while self.piece.len() < threshold!(PIECE_BYTES) {
            if self.rest.is_empty() {
                if self.left == 0 {
                    return;
                }
                self.left -= 1;
                self.rest = self.pool.element(self.rng.below(self.pool.ends.len()));
            }
            let taken = self.rest.len().min(threshold!(PIECE_BYTES) - self.piece.len());
            self.piece.extend_from_slice(&self.pool.written.buf[self.rest.start..self.rest.start + taken]);
            self.rest.start += taken;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draws(members: &[&str], count: u64) -> RandomDraws {
        let mut pool = Pool::new(Proto::Resp2);
        members.iter().for_each(|member| pool.add(|out| out.bulk_str(member)));
        RandomDraws::new(pool, count, Rng::new(7))
    }

    /// Returns all bytes of an attachment, and the length of its longest piece.
    fn read_all_pieces(part: &mut Attachment) -> (Vec<u8>, usize) {
        let (mut bytes, mut longest) = (part.to_vec(), part.len());
        while part.has_more() {
            part.next_piece();
            bytes.extend_from_slice(part);
            longest = longest.max(part.len());
        }
        (bytes, longest)
    }

    #[test]
    fn a_generator_yields_the_announced_elements_in_bounded_pieces() {
        let long = "x".repeat(3 * PIECE_BYTES);
        for (members, count) in [(vec!["a", "bb", ""], 100_000), (vec![long.as_str(), "b"], 20), (vec!["a"], 1)] {
            let mut part = Attachment::Generated(Box::new(draws(&members, count)));
            let mut copy = part.clone();
            let held = part.held_bytes();
            assert!(part.is_empty(), "nothing is made before it is asked for");
            let (bytes, longest) = read_all_pieces(&mut part);
            assert!(longest <= PIECE_BYTES && part.held_bytes() == held);
            assert_eq!(read_all_pieces(&mut copy).0, bytes, "a copy sends the same");
            let text = String::from_utf8(bytes).expect("text");
            let (mut rest, mut seen) = (text.as_str(), vec![0; members.len()]);
            while !rest.is_empty() {
                let element = |member: &&str| rest.starts_with(&format!("${}\r\n{member}\r\n", member.len()));
                let index = members.iter().position(element).expect("an element of the pool");
                seen[index] += 1;
                rest = &rest[format!("${}\r\n\r\n", members[index].len()).len() + members[index].len()..];
            }
            assert_eq!(seen.iter().sum::<u64>(), count);
            assert!(count == 1 || seen.iter().all(|times| *times > 0), "{seen:?}");
        }
    }
}
