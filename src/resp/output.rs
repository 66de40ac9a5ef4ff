//! An output buffer: bytes with [`Attachment`]s spliced in at given offsets. A send gathers both.
//!
//! Invariants
//! - A buffer may hold the replies of several commands and clients. A reply that fails or does not fit leaves nothing
//!   in it ([`Out::write_reply`]), so it cannot affect the others.

use std::ops::Range;

use bytes::Bytes;

use super::attachment::{Attachment, MAX_REPLY_BYTES};
use super::writer::{Proto, Writer};
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::{self, Headroom, Transit, capacity_of};

/// The size of the blocks in which pushed messages wait. A backlog wastes less than one block.
pub(crate) const BLOCK_BYTES: usize = 32 * 1024;
/// A reply of up to this size never waits for memory.
pub const SMALL_REPLY_BYTES: usize = 32 * 1024;
/// A longer reply passes from one buffer to another by reference.
const MAX_COPIED_REPLY_BYTES: usize = 128 * 1024;
/// While the headroom is tight, a buffer of such a size grows by this fraction of itself.
const TIGHT_GROWTH_DIVISOR: usize = 8;
/// The room that is left behind a long reply. Numbers and statuses are written without a check, and double a full buffer.
const SPARE_BYTES: usize = 8 * 1024;

/// A position between two replies in an [`Out`]. It also counts attachments (values sent without a copy), because a
/// byte offset alone would not show whether an attachment at that offset belongs to the earlier or the later reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// Number of bytes of `buf` before this position.
    pub bytes: usize,
    /// Number of attachments before this position.
    pub attached: usize,
}

/// The reason why output was dropped, if any. Its client must then be closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Overflow {
    #[default]
    None,
    /// The output exceeded the hard limit of `client-output-buffer-limit`.
    Limit,
    /// The node had no memory for a reply or a value.
    Headroom,
}

impl Overflow {
    /// Compares the size of output with a limit.
    #[inline]
    pub(crate) fn of(bytes: usize, max_bytes: usize) -> Overflow {
        match bytes {
            _ if bytes <= max_bytes => Overflow::None,
            ..=MAX_REPLY_BYTES => Overflow::Limit,
            _ => Overflow::Headroom,
        }
    }

    #[inline]
    pub(crate) fn is_some(self) -> bool {
        self != Overflow::None
    }
}

impl std::ops::BitOrAssign for Overflow {
    #[inline]
    fn bitor_assign(&mut self, other: Overflow) {
        *self = other.max(*self);
    }
}

/// An output buffer: reply bytes waiting to be sent.
#[derive(Default)]
pub struct Out {
    pub buf: Vec<u8>,
    /// The reply parts that are sent without being copied into `buf`, in ascending order of offset. Each is sent before
    /// the byte of `buf` at its offset.
    pub attached: Vec<(usize, Attachment)>,
    /// Total bytes held by the attachments. Maintained incrementally, because the length is checked after each reply.
    attached_bytes: usize,
    /// What the last reply that found no memory has lost so far.
    dropped_bytes: usize,
    transit: Transit,
}

impl From<Vec<u8>> for Out {
    fn from(buf: Vec<u8>) -> Out {
        let mut out = Out { buf, ..Out::default() };
        out.count();
        out
    }
}

impl Out {
    pub fn is_empty(&self) -> bool {
        self.buf.is_empty() && self.attached.is_empty()
    }

    /// Returns the number of bytes waiting to be sent, including attachments. An attachment that is generated on demand
    /// counts with the memory that it holds, not with its total length.
    pub fn len(&self) -> usize {
        self.buf.len() + self.attached_bytes
    }

    /// Appends what `write` writes, unless it fails or makes the output exceed `max_bytes` or the node's memory.
    #[inline(always)]
    pub(crate) fn write_reply<E>(
        &mut self,
        proto: Proto,
        max_bytes: usize,
        write: impl FnOnce(Writer<'_>) -> Result<(), E>,
    ) -> Result<Overflow, E> {
        let start = self.end();
        let outcome = write(Writer::new(self, proto).with_limit(max_bytes));
        // A client's own buffer may have been incomplete before, and `max_bytes` may count from its length.
        let outcome = outcome.map(|()| Overflow::of(self.len(), max_bytes.min(MAX_REPLY_BYTES)));
        if !matches!(outcome, Ok(Overflow::None)) {
            self.drop_reply(start);
        }
        outcome
    }

    /// Drops the reply that begins at `start`, and frees its memory if that was most of a large buffer. Many replies
    /// can find no memory in one tick, and their clients are closed only at its end.
    #[cold]
    fn drop_reply(&mut self, start: Mark) {
        // The small replies that follow must not need new memory.
        let kept_bytes = start.bytes + BLOCK_BYTES;
        let shrinks = self.buf.len() > 2 * kept_bytes;
        self.count_dropped(self.buf.len() - start.bytes);
        self.truncate(start);
        if shrinks {
            self.buf.shrink_to(kept_bytes);
            self.count();
        }
    }

    #[inline]
    pub(super) fn count_dropped(&mut self, bytes: usize) {
        self.dropped_bytes = self.dropped_bytes.saturating_add(bytes);
    }

    /// Returns the memory that a reply needs which has just been dropped with [`Overflow::Headroom`].
    pub(crate) fn dropped_bytes(&self) -> usize {
        self.dropped_bytes
    }

    /// Makes room for a reply of known size in one step. Returns false if the node lacks the memory.
    pub(crate) fn reserve_for_reply(&mut self, bytes: usize) -> bool {
        let fits = transit::may_extend_reply(self.buf.len() + bytes);
        if fits {
            self.buf.reserve_exact(bytes + SPARE_BYTES);
            self.count();
        }
        fits
    }

    /// Counts the buffers as in transit. Writing a string does that too, but writing a number or a status does not.
    #[inline]
    pub(crate) fn count(&mut self) {
        self.transit.cover([self.buf.capacity(), capacity_of(&self.attached)]);
    }

    #[inline]
    pub(super) fn has_room_for(&self, bytes: usize) -> bool {
        self.buf.capacity() - self.buf.len() >= bytes
    }

    /// Makes room for `bytes` more bytes in `buf`.
    #[inline]
    pub(super) fn reserve(&mut self, bytes: usize) {
        if !self.has_room_for(bytes) {
            self.grow(bytes);
        }
    }

    /// A long reply has credit only for its own size, so the replies that follow it must not double its buffer.
    #[cold]
    pub(super) fn grow(&mut self, bytes: usize) {
        if self.buf.len() + bytes <= threshold!(MAX_COPIED_REPLY_BYTES) {
            self.buf.reserve(bytes);
        } else if Headroom::now().is_tight() {
            self.buf.reserve_exact(bytes.max(self.buf.len() / TIGHT_GROWTH_DIVISOR) + SPARE_BYTES);
        } else {
            self.buf.reserve(bytes + SPARE_BYTES);
        }
        self.count();
    }

    /// Makes room for `bytes` more bytes in `buf`, unless the node lacks the memory. The output is then incomplete.
    #[inline]
    pub(crate) fn try_reserve(&mut self, bytes: usize) -> bool {
        self.has_room_for(bytes) || self.grow_or_omit(bytes)
    }

    #[cold]
    fn grow_or_omit(&mut self, bytes: usize) -> bool {
        if self.is_incomplete() {
            return false;
        }
        let fits = transit::may_extend_reply(self.buf.len() + bytes);
        if fits {
            self.grow(bytes);
        } else {
            rare_path!("a reply finds no memory");
            self.omit_rest();
        }
        fits
    }

    /// Makes the output incomplete.
    pub(crate) fn omit_rest(&mut self) {
        self.dropped_bytes = 0;
        self.attach(Attachment::Omitted);
    }

    /// Returns whether part of the output was omitted, so that it must not be sent.
    #[inline]
    pub(crate) fn is_incomplete(&self) -> bool {
        self.attached_bytes > MAX_REPLY_BYTES
    }

    /// Begins a new buffer if the current one is large. Output that waits then never doubles a large buffer, and is
    /// freed piece by piece as it is sent. This invalidates every [`Mark`] into the output.
    pub(crate) fn close_block(&mut self) {
        if self.buf.len() >= 2 * threshold!(BLOCK_BYTES) {
            self.buf.shrink_to_fit();
            self.attach_buffer();
        }
    }

    /// Appends pushed messages. A long backlog becomes a list of full blocks, instead of one buffer that doubles. This
    /// invalidates every [`Mark`] into the output.
    #[inline]
    pub(crate) fn append_in_blocks(&mut self, messages: &Out) {
        if self.buf.len() + messages.buf.len() <= threshold!(BLOCK_BYTES) / 2 {
            self.append(messages);
        } else {
            self.append_to_backlog(messages);
        }
    }

    fn append_to_backlog(&mut self, messages: &Out) {
        rare_path!("pushed messages form a backlog");
        let mut from = 0;
        for (offset, part) in &messages.attached {
            self.fill_blocks(&messages.buf[from..*offset]);
            self.attach(part.clone());
            from = *offset;
        }
        self.fill_blocks(&messages.buf[from..]);
        self.count();
    }

    fn fill_blocks(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.buf.len() >= threshold!(BLOCK_BYTES).max(self.buf.capacity()) {
                self.attach_buffer();
            }
            self.buf.reserve_exact(threshold!(BLOCK_BYTES).saturating_sub(self.buf.len()));
            let (fitting, rest) = bytes.split_at(bytes.len().min(self.buf.capacity() - self.buf.len()));
            self.buf.extend_from_slice(fitting);
            bytes = rest;
        }
    }

    /// Turns the content of `buf` into attachments, which a send frees one by one.
    fn attach_buffer(&mut self) {
        rare_path!("output waits in blocks");
        let attached = self.attached.partition_point(|(offset, _)| *offset == 0);
        self.attach_buffer_from(Mark { bytes: 0, attached }, threshold!(BLOCK_BYTES));
    }

    /// Turns a long reply after `start` into attachments, so that appending it to another buffer copies nothing. Returns
    /// its new end. Earlier marks stay valid.
    #[inline]
    pub(crate) fn share_long_reply(&mut self, start: Mark) -> Mark {
        if self.buf.len() - start.bytes > threshold!(MAX_COPIED_REPLY_BYTES).max(start.bytes) {
            rare_path!("a long reply moves by reference");
            self.attach_buffer_from(start, start.bytes);
        }
        self.end()
    }

    /// Turns the content after `start` into attachments, and copies the rest into a new buffer.
    #[cold]
    fn attach_buffer_from(&mut self, start: Mark, capacity: usize) {
        let full = std::mem::replace(&mut self.buf, Vec::with_capacity(capacity));
        self.buf.extend_from_slice(&full[..start.bytes]);
        let block = transit::share(full.capacity(), full);
        self.attached_bytes += block.len() - start.bytes;
        let mut from = start.bytes;
        for (offset, part) in self.attached.split_off(start.attached) {
            if from < offset {
                self.attached.push((start.bytes, block.slice(from..offset).into()));
            }
            self.attached.push((start.bytes, part));
            from = offset;
        }
        if from < block.len() {
            self.attached.push((start.bytes, block.slice(from..).into()));
        }
        self.count();
    }

    /// Frees the attachment at `index`, which has been sent. An empty placeholder remains.
    pub(crate) fn release_attachment(&mut self, index: usize) {
        let part = std::mem::replace(&mut self.attached[index].1, Attachment::Shared(Bytes::new()));
        self.attached_bytes -= part.held_bytes();
    }

    /// Attaches `part` after the current content.
    pub fn attach(&mut self, part: impl Into<Attachment>) {
        self.attach_at(self.buf.len(), part.into());
    }

    fn attach_at(&mut self, offset: usize, part: Attachment) {
        self.attached_bytes += part.held_bytes();
        self.attached.push((offset, part));
        self.count();
    }

    fn detach(&mut self, range: Range<usize>) {
        self.attached_bytes -= self.attached.drain(range).map(|(_, part)| part.held_bytes()).sum::<usize>();
    }

    /// Returns the output as a list of byte slices, in order. It must not contain attachments that are generated on
    /// demand.
    pub fn pieces(&self) -> Vec<&[u8]> {
        let (mut pieces, mut from): (Vec<&[u8]>, usize) = (Vec::with_capacity(2 * self.attached.len() + 1), 0);
        for (offset, part) in &self.attached {
            debug_assert!(!part.has_more());
            pieces.extend([&self.buf[from..*offset], &part[..]]);
            from = *offset;
        }
        pieces.push(&self.buf[from..]);
        pieces
    }

    /// Creates output from `buf` and attachments at ascending offsets.
    #[cfg(test)]
    pub fn with(buf: &[u8], attached: impl IntoIterator<Item = (usize, Attachment)>) -> Out {
        let mut out = Out::from(buf.to_vec());
        attached.into_iter().for_each(|(offset, part)| out.attach_at(offset, part));
        out
    }

    /// Returns all bytes that would be sent, running generated parts to completion.
    #[cfg(test)]
    pub fn to_vec(&self) -> Vec<u8> {
        let (mut bytes, mut from) = (Vec::new(), 0);
        for (offset, part) in &self.attached {
            bytes.extend_from_slice(&self.buf[from..*offset]);
            let mut part = part.clone();
            bytes.extend_from_slice(&part);
            while part.has_more() {
                part.next_piece();
                bytes.extend_from_slice(&part);
            }
            from = *offset;
        }
        bytes.extend_from_slice(&self.buf[from..]);
        bytes
    }

    #[inline]
    pub fn clear(&mut self) {
        if self.attached.is_empty() { self.buf.clear() } else { self.truncate(Mark::default()) }
    }

    /// Returns the position at which the next reply will begin.
    #[inline]
    pub fn end(&self) -> Mark {
        Mark { bytes: self.buf.len(), attached: self.attached.len() }
    }

    /// Drops everything after `mark`.
    pub fn truncate(&mut self, mark: Mark) {
        self.buf.truncate(mark.bytes);
        self.detach(mark.attached..self.attached.len());
    }

    /// Drops everything before `mark`.
    pub fn drop_front(&mut self, mark: Mark) {
        rare_path!("the stash of replies is compacted");
        self.buf.drain(..mark.bytes);
        self.detach(0..mark.attached);
        self.attached.iter_mut().for_each(|(offset, _)| *offset -= mark.bytes);
    }

    /// Appends all of `other`.
    pub fn append(&mut self, other: &Out) {
        self.append_range(other, Mark::default()..other.end());
    }

    /// Appends the content between two marks of `other`.
    #[inline(always)]
    pub fn append_range(&mut self, other: &Out, range: Range<Mark>) {
        let Range { start, end } = range;
        let base = self.buf.len();
        self.reserve(end.bytes - start.bytes);
        for (offset, bytes) in &other.attached[start.attached..end.attached] {
            self.attach_at(base + offset - start.bytes, bytes.clone());
        }
        self.buf.extend_from_slice(&other.buf[start.bytes..end.bytes]);
    }

    /// Appends the content between two marks of `other`, unless the node lacks the memory, which makes the output
    /// incomplete. Returns the size that it has gained.
    #[inline(always)]
    pub(crate) fn try_append_range(&mut self, other: &Out, range: Range<Mark>) -> usize {
        let bytes = &other.buf[range.start.bytes..range.end.bytes];
        if range.start.attached != range.end.attached || !self.has_room_for(bytes.len()) {
            return self.grow_and_append(other, range);
        }
        self.buf.extend_from_slice(bytes);
        bytes.len()
    }

    #[inline(never)]
    fn grow_and_append(&mut self, other: &Out, range: Range<Mark>) -> usize {
        let before = self.len();
        if self.try_reserve(range.end.bytes - range.start.bytes) {
            self.append_range(other, range);
        }
        self.len() - before
    }

    /// Like [`Out::append_range`], but moves the attachments out of `other` instead of cloning them. Empty placeholders
    /// remain, so every [`Mark`] into `other` stays valid.
    pub fn take_range(&mut self, other: &mut Out, range: Range<Mark>) {
        let Range { start, end } = range;
        let base = self.buf.len();
        self.reserve(end.bytes - start.bytes);
        for (offset, place) in &mut other.attached[start.attached..end.attached] {
            let part = std::mem::replace(place, Attachment::Shared(Bytes::new()));
            other.attached_bytes -= part.held_bytes();
            self.attach_at(base + *offset - start.bytes, part);
        }
        self.buf.extend_from_slice(&other.buf[start.bytes..end.bytes]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::ATTACH_MIN_BYTES;

    #[test]
    fn attachments_keep_their_position_in_the_output() {
        let big = Bytes::from(vec![b'x'; ATTACH_MIN_BYTES]);
        let mut out = Out::default();
        let mut writer = Writer::new(&mut out, Proto::Resp2);
        writer.int(1);
        let start = writer.mark().into();
        writer.bulk_shared(&big);
        let end = writer.mark().into();
        writer.ok();
        assert_eq!(out.len(), b":1\r\n$16384\r\n\r\n+OK\r\n".len() + big.len());

        let mut copy = Out::default();
        copy.append_range(&out, start..end);
        assert_eq!(copy.buf, b"$16384\r\n\r\n");
        assert_eq!(copy.attached[0].0, b"$16384\r\n".len());
    }

    #[test]
    fn a_backlog_keeps_its_bytes_and_wastes_less_than_a_block() {
        let (mut backlog, mut expected) = (Out::from(vec![b'r'; 100_000]), vec![b'r'; 100_000]);
        for number in 0..2000 {
            let text = vec![number as u8; number * 7 % 3000];
            let shared = (number % 50 == 0).then(|| (text.len() / 2, Bytes::from_static(b"shared").into()));
            let message = Out::with(&text, shared);
            backlog.append_in_blocks(&message);
            expected.extend(message.to_vec());
            assert_eq!(backlog.len(), expected.len());
        }
        assert_eq!(backlog.to_vec(), expected);
        assert_eq!(backlog.buf.capacity(), BLOCK_BYTES);
        assert!(backlog.attached.len() < expected.len() / BLOCK_BYTES + 100);
    }

    #[test]
    fn no_reply_is_added_to_incomplete_output() {
        let mut out = Out::with(b"", [(0, Attachment::Omitted)]);
        let written = out.write_reply::<()>(Proto::Resp2, out.len() + MAX_REPLY_BYTES, |mut out| {
            out.array(1);
            out.bulk(&[b'v'; 100]);
            Ok(())
        });
        assert_eq!((written, out.buf.len()), (Ok(Overflow::Headroom), 0));
    }

    #[test]
    fn a_dropped_reply_frees_its_memory() {
        let mut out = Out::from(b"+OK\r\n".to_vec());
        let written = out.write_reply::<()>(Proto::Resp2, 1 << 20, |mut out| {
            (0..2000).for_each(|_| out.bulk(&[b'v'; 1000]));
            Ok(())
        });
        assert_eq!((written, out.to_vec()), (Ok(Overflow::Limit), b"+OK\r\n".to_vec()));
        assert!(out.transit.bytes() < 2 * BLOCK_BYTES && out.has_room_for(BLOCK_BYTES));
    }

    #[test]
    fn a_dropped_reply_reports_the_memory_that_it_needs() {
        let write = |out: &mut Writer<'_>| (0..3000).for_each(|len| out.bulk(&vec![b'v'; len]));
        let (mut out, mut whole) = (Out::from(b"+OK\r\n".to_vec()), Out::default());
        write(&mut Writer::new(&mut whole, Proto::Resp2));
        out.omit_rest();
        write(&mut Writer::new(&mut out, Proto::Resp2).with_limit(MAX_REPLY_BYTES));
        assert_eq!(out.dropped_bytes(), whole.len());
    }

    #[test]
    fn a_long_reply_is_shared_and_keeps_its_place() {
        let mut out = Out::with(b"+OK\r\n", [(5, Bytes::from_static(b"earlier").into())]);
        let start = out.end();
        out.append(&Out::with(&[b'v'; 200_000], [0, 700].map(|at| (at, Bytes::from_static(b"inside").into()))));
        let (expected, mut copy) = (out.to_vec(), Out::default());
        let end = out.share_long_reply(start);
        copy.append_range(&out, start..end);
        assert_eq!((out.to_vec(), out.len(), copy.buf.len()), (expected.clone(), expected.len(), 0));
        assert_eq!(copy.to_vec(), expected[12..]);
    }

    #[test]
    fn waiting_output_is_not_data() {
        let (before, mut out) = (crate::base::memory::thread_data_bytes(), Out::default());
        for _ in 0..1000 {
            Writer::new(&mut out, Proto::Resp2).bulk(&[b'v'; 1000]);
            out.close_block();
            assert!(crate::base::memory::thread_data_bytes().abs_diff(before) < 1000);
        }
        assert!(out.buf.capacity() <= 4 * BLOCK_BYTES);
        assert_eq!(out.to_vec(), format!("$1000\r\n{}\r\n", "v".repeat(1000)).repeat(1000).as_bytes());
    }
}
