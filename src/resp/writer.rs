//! The reply writer: produces RESP2 or RESP3 bytes, with large values attached instead of copied.
//!
//! [`Out`] is a byte buffer with [`Attachment`]s spliced in at given offsets; a send gathers both. [`Writer`] writes
//! values into it in the client's protocol, so a command handler does not need to know the version.
//!
//! The formats follow the RESP2 and RESP3 specifications. The RESP2 forms of RESP3 types match Redis.

use std::ops::Range;

use bytes::Bytes;

use super::attachment::{Attachment, MAX_REPLY_BYTES, RandomDraws};
use super::double::DoubleText;
use crate::base::transit::{self, Transit, capacity_of};
use crate::types::numbers::as_integer;

/// A value of this many bytes or more is sent from its own allocation; smaller ones are copied into the reply.
pub const ATTACH_MIN_BYTES: usize = 16 * 1024;

/// The size of the blocks in which pushed messages wait. A backlog wastes less than one block.
pub(crate) const BLOCK_BYTES: usize = 32 * 1024;

/// The most bytes that a bulk string adds to its content, with room for the header of the next value.
const BULK_FRAME_BYTES: usize = 32;

/// The protocol version a client speaks (HELLO).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Proto {
    #[default]
    Resp2,
    Resp3,
}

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

    /// Counts the buffers as in transit. Writing a string does that too, but writing a number or a status does not.
    #[inline]
    pub(crate) fn count(&mut self) {
        self.transit.cover([self.buf.capacity(), capacity_of(&self.attached)]);
    }

    #[inline]
    fn has_room_for(&self, bytes: usize) -> bool {
        self.buf.capacity() - self.buf.len() >= bytes
    }

    /// Makes room for `bytes` more bytes in `buf`.
    #[inline]
    fn reserve(&mut self, bytes: usize) {
        if !self.has_room_for(bytes) {
            self.grow(bytes);
        }
    }

    #[cold]
    fn grow(&mut self, bytes: usize) {
        self.buf.reserve(bytes);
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
        // The buffer doubles, and is copied once more if its client is on another shard.
        let fits = transit::may_allocate(3 * self.buf.len() + bytes);
        if fits {
            self.grow(bytes);
        } else {
            self.attach(Attachment::Omitted);
        }
        fits
    }

    /// Returns whether part of the output was omitted, so that it must not be sent.
    #[inline]
    pub(crate) fn is_incomplete(&self) -> bool {
        self.attached_bytes > MAX_REPLY_BYTES
    }

    /// Begins a new buffer if the current one is large. Output that waits then never doubles a large buffer, and is
    /// freed piece by piece as it is sent. This invalidates every [`Mark`] into the output.
    pub(crate) fn close_block(&mut self) {
        if self.buf.len() >= 2 * BLOCK_BYTES {
            self.buf.shrink_to_fit();
            self.attach_buffer();
        }
    }

    /// Appends pushed messages. A long backlog becomes a list of full blocks, instead of one buffer that doubles. This
    /// invalidates every [`Mark`] into the output.
    #[inline]
    pub(crate) fn append_in_blocks(&mut self, messages: &Out) {
        if self.buf.len() + messages.buf.len() <= BLOCK_BYTES / 2 {
            self.append(messages);
        } else {
            self.append_to_backlog(messages);
        }
    }

    fn append_to_backlog(&mut self, messages: &Out) {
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
            if self.buf.len() >= BLOCK_BYTES.max(self.buf.capacity()) {
                self.attach_buffer();
            }
            self.buf.reserve_exact(BLOCK_BYTES.saturating_sub(self.buf.len()));
            let (fitting, rest) = bytes.split_at(bytes.len().min(self.buf.capacity() - self.buf.len()));
            self.buf.extend_from_slice(fitting);
            bytes = rest;
        }
    }

    /// Turns the content of `buf` into attachments, which a send frees one by one.
    fn attach_buffer(&mut self) {
        let full = std::mem::replace(&mut self.buf, Vec::with_capacity(BLOCK_BYTES));
        let block = transit::share(full.capacity(), full);
        self.attached_bytes += block.len();
        let inside = self.attached.split_off(self.attached.partition_point(|(offset, _)| *offset == 0));
        let mut from = 0;
        for (offset, part) in inside {
            if from < offset {
                self.attached.push((0, block.slice(from..offset).into()));
            }
            self.attached.push((0, part));
            from = offset;
        }
        if from < block.len() {
            self.attached.push((0, block.slice(from..).into()));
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
        self.buf.drain(..mark.bytes);
        self.detach(0..mark.attached);
        self.attached.iter_mut().for_each(|(offset, _)| *offset -= mark.bytes);
    }

    /// Appends all of `other`.
    pub fn append(&mut self, other: &Out) {
        self.append_range(other, Mark::default()..other.end());
    }

    /// Appends the content between two marks of `other`.
    #[inline]
    pub fn append_range(&mut self, other: &Out, range: Range<Mark>) {
        let Range { start, end } = range;
        let base = self.buf.len();
        self.reserve(end.bytes - start.bytes);
        for (offset, bytes) in &other.attached[start.attached..end.attached] {
            self.attach_at(base + offset - start.bytes, bytes.clone());
        }
        self.buf.extend_from_slice(&other.buf[start.bytes..end.bytes]);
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

/// Appends a header line: a type byte and a number.
#[inline]
fn write_header(out: &mut Vec<u8>, kind: u8, n: i64) {
    // Most numbers are small, and a fixed-size copy needs no `memcpy` call.
    match n {
        0..=9 => out.extend_from_slice(&[kind, b'0' + n as u8, b'\r', b'\n']),
        10..=99 => out.extend_from_slice(&[kind, b'0' + (n / 10) as u8, b'0' + (n % 10) as u8, b'\r', b'\n']),
        _ => write_long_header(out, kind, n),
    }
}

#[inline(never)]
fn write_long_header(out: &mut Vec<u8>, kind: u8, n: i64) {
    let digit = |place: i64| b'0' + (n / place % 10) as u8;
    if let 100..=999 = n {
        return out.extend_from_slice(&[kind, digit(100), digit(10), digit(1), b'\r', b'\n']);
    }
    out.push(kind);
    out.extend_from_slice(itoa::Buffer::new().format(n).as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// Appends a command of `count` words as a multibulk request.
pub fn write_command<'a>(out: &mut Vec<u8>, count: usize, words: impl Iterator<Item = &'a [u8]>) {
    write_header(out, b'*', count as i64);
    words.for_each(|word| write_bulk(out, word));
}

/// Appends a bulk string.
#[inline]
pub(crate) fn write_bulk(out: &mut Vec<u8>, text: &[u8]) {
    write_header(out, b'$', text.len() as i64);
    // Otherwise the line end could double the buffer of a long text.
    out.reserve(text.len() + BULK_FRAME_BYTES);
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

/// Returns the words of an AUTH command. Without a user it is the short form, which logs in as the default user.
pub(crate) fn auth_command<'a>(user: Option<&'a [u8]>, password: &'a [u8]) -> Vec<&'a [u8]> {
    [b"AUTH".as_slice()].into_iter().chain(user).chain([password]).collect()
}

/// Writes reply values in the client's protocol.
pub struct Writer<'a> {
    out: &'a mut Out,
    proto: Proto,
    /// The reply size limit in bytes. Once `out` exceeds it, further strings are omitted.
    max_bytes: usize,
}

impl<'a> Writer<'a> {
    pub fn new(out: &'a mut Out, proto: Proto) -> Writer<'a> {
        Writer { out, proto, max_bytes: usize::MAX }
    }

    /// Limits the reply: strings are omitted once `out` exceeds `max_bytes`. The reply is then incomplete and must not
    /// be sent. Without this limit, a command such as `MGET k k k ...` could use unbounded memory before its reply is
    /// checked, because a few bytes of request can ask for kilobytes each.
    pub fn with_limit(self, max_bytes: usize) -> Writer<'a> {
        Writer { max_bytes, ..self }
    }

    /// Returns the number of bytes left before the limit of [`Self::with_limit`], or `None` once the limit is exceeded.
    /// The output stops growing at the limit, so a loop that writes until the output reaches some size must also check
    /// this method.
    #[inline]
    pub fn room(&self) -> Option<usize> {
        self.max_bytes.checked_sub(self.out.len())
    }

    pub fn proto(&self) -> Proto {
        self.proto
    }

    fn resp3(&self) -> bool {
        self.proto == Proto::Resp3
    }

    #[inline]
    fn header(&mut self, kind: u8, n: i64) {
        write_header(&mut self.out.buf, kind, n);
    }

    /// Writes a simple string, such as `+OK`.
    pub fn simple(&mut self, text: &str) {
        self.out.buf.push(b'+');
        self.out.buf.extend_from_slice(text.as_bytes());
        self.out.buf.extend_from_slice(b"\r\n");
    }

    #[inline]
    pub fn ok(&mut self) {
        self.out.buf.extend_from_slice(b"+OK\r\n");
    }

    /// Writes an error. `text` starts with its code (`ERR ...`). Line breaks become spaces, as they would end the
    /// reply.
    pub fn error(&mut self, text: impl AsRef<[u8]>) {
        self.out.buf.push(b'-');
        self.out.buf.extend(text.as_ref().iter().map(|b| if matches!(b, b'\r' | b'\n') { b' ' } else { *b }));
        self.out.buf.extend_from_slice(b"\r\n");
    }

    #[inline]
    pub fn int(&mut self, n: i64) {
        self.header(b':', n);
    }

    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        self.bulk_with(bytes.len(), |buf| buf.extend_from_slice(bytes));
    }

    /// Writes a bulk string whose content `append` adds to the buffer. It must add exactly `len` bytes.
    #[inline(always)]
    pub fn bulk_with(&mut self, len: usize, append: impl FnOnce(&mut Vec<u8>)) {
        let bytes = len + BULK_FRAME_BYTES;
        if self.room().is_none() || !(self.out.has_room_for(bytes) || self.try_grow(bytes)) {
            return;
        }
        self.header(b'$', len as i64);
        let end = self.out.buf.len() + len;
        append(&mut self.out.buf);
        debug_assert_eq!(self.out.buf.len(), end);
        self.out.buf.extend_from_slice(b"\r\n");
    }

    #[cold]
    fn try_grow(&mut self, bytes: usize) -> bool {
        // Only the caller that has set a limit checks whether the reply is complete.
        if self.max_bytes == usize::MAX {
            self.out.grow(bytes);
        }
        self.out.try_reserve(bytes)
    }

    pub fn bulk_str(&mut self, text: &str) {
        self.bulk(text.as_bytes());
    }

    pub fn bulk_int(&mut self, n: i64) {
        let mut digits = itoa::Buffer::new();
        self.bulk(digits.format(n).as_bytes());
    }

    /// Writes a bulk string. A large one is referenced from the output buffer instead of copied into it.
    pub fn bulk_shared(&mut self, bytes: &Bytes) {
        if bytes.len() < ATTACH_MIN_BYTES {
            return self.bulk(bytes);
        }
        if self.room().is_none() {
            return;
        }
        self.header(b'$', bytes.len() as i64);
        self.out.attach(bytes.clone());
        self.out.buf.extend_from_slice(b"\r\n");
    }

    /// Writes a bulk string that was built for this reply. A large one is not copied again.
    pub(crate) fn bulk_owned(&mut self, bytes: Vec<u8>) {
        if bytes.len() < ATTACH_MIN_BYTES {
            return self.bulk(&bytes);
        }
        self.bulk_shared(&transit::share(bytes.capacity(), bytes));
    }

    /// Writes a null: `$-1` or `_`.
    #[inline]
    pub fn null(&mut self) {
        let text: &[u8] = if self.resp3() { b"_\r\n" } else { b"$-1\r\n" };
        self.out.buf.extend_from_slice(text);
    }

    /// Writes a null array: `*-1` or `_`.
    pub fn null_array(&mut self) {
        let text: &[u8] = if self.resp3() { b"_\r\n" } else { b"*-1\r\n" };
        self.out.buf.extend_from_slice(text);
    }

    pub fn array(&mut self, len: usize) {
        self.header(b'*', len as i64);
    }

    /// Writes the header of a map with `pairs` entries. In RESP2 it is an array of twice that length.
    pub fn map(&mut self, pairs: usize) {
        if self.resp3() { self.header(b'%', pairs as i64) } else { self.header(b'*', 2 * pairs as i64) }
    }

    pub fn set(&mut self, len: usize) {
        self.header(if self.resp3() { b'~' } else { b'*' }, len as i64);
    }

    /// Writes a set of unknown length. `fill` writes the members and returns their number.
    pub fn set_counted(&mut self, fill: impl FnOnce(&mut Writer<'_>) -> usize) {
        let (start, first) = (self.out.buf.len(), self.out.attached.len());
        let len = fill(self);
        let members = self.out.buf.len();
        self.set(len);
        let header = self.out.buf.len() - members;
        self.out.buf[start..].rotate_right(header);
        self.out.attached[first..].iter_mut().for_each(|(offset, _)| *offset += header);
    }

    /// Writes the header of an out-of-band push message. In RESP2 it is an array.
    pub fn push(&mut self, len: usize) {
        self.header(if self.resp3() { b'>' } else { b'*' }, len as i64);
    }

    /// Writes a floating point number: a RESP3 double, or in RESP2 a bulk string of the same text.
    pub fn double(&mut self, value: f64) {
        // Most values are integers, which need no float formatting.
        if let Some(whole) = as_integer(value).filter(|whole| *whole != 0 || value.is_sign_positive()) {
            return if self.resp3() { self.header(b',', whole) } else { self.bulk_int(whole) };
        }
        let text = DoubleText::of(value);
        if self.resp3() {
            self.out.buf.push(b',');
            self.out.buf.extend_from_slice(text.as_bytes());
            self.out.buf.extend_from_slice(b"\r\n");
        } else {
            self.bulk(text.as_bytes());
        }
    }

    /// Writes a boolean: `#t`/`#f`, or 1/0 in RESP2.
    pub fn bool(&mut self, value: bool) {
        if self.resp3() {
            self.out.buf.extend_from_slice(if value { b"#t\r\n" } else { b"#f\r\n" });
        } else {
            self.int(value as i64);
        }
    }

    /// Writes human-readable text, such as INFO: a verbatim string, or in RESP2 a bulk string.
    pub fn verbatim(&mut self, text: &str) {
        if self.resp3() {
            self.header(b'=', text.len() as i64 + 4);
            self.out.buf.extend_from_slice(b"txt:");
            self.out.buf.extend_from_slice(text.as_bytes());
            self.out.buf.extend_from_slice(b"\r\n");
        } else {
            self.bulk(text.as_bytes());
        }
    }

    /// Returns the current offset, as the start of an array whose length is not yet known. See [`Self::array_from`].
    pub fn mark(&mut self) -> usize {
        self.out.buf.len()
    }

    /// Wraps the `len` values written since `mark` in an array.
    pub fn array_from(&mut self, mark: usize, len: usize) {
        self.insert_header(mark, b'*', len as i64);
    }

    /// Wraps the `pairs` key-value pairs written since `mark` in a map. In RESP2 it is an array of twice that length.
    pub fn map_from(&mut self, mark: usize, pairs: usize) {
        if self.resp3() {
            self.insert_header(mark, b'%', pairs as i64);
        } else {
            self.insert_header(mark, b'*', 2 * pairs as i64);
        }
    }

    fn insert_header(&mut self, mark: usize, kind: u8, n: i64) {
        let end = self.out.buf.len();
        self.header(kind, n);
        let bytes = self.out.buf.len() - end;
        self.out.buf[mark..].rotate_right(bytes);
        let following = self.out.attached.iter_mut().rev().take_while(|(offset, _)| *offset >= mark);
        following.for_each(|(offset, _)| *offset += bytes);
    }

    /// Appends random elements that are generated lazily while the reply is sent. The array header must already be
    /// written.
    pub fn draws(&mut self, draws: RandomDraws) {
        self.out.attach(Attachment::Generated(Box::new(draws)));
    }

    /// Appends bytes that are already RESP.
    pub fn raw(&mut self, bytes: &[u8]) {
        self.out.reserve(bytes.len());
        self.out.buf.extend_from_slice(bytes);
    }

    /// Returns the output buffer, for callers that splice whole replies.
    pub fn out(&mut self) -> &mut Out {
        self.out
    }
}

/// Runs `write` on a new writer and returns the output as text.
#[cfg(test)]
pub fn written(proto: Proto, write: impl FnOnce(&mut Writer<'_>)) -> String {
    let mut out = Out::default();
    write(&mut Writer::new(&mut out, proto));
    assert!(out.attached.is_empty());
    String::from_utf8(out.buf).expect("text")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attachments_keep_their_position_in_the_output() {
        let big = Bytes::from(vec![b'x'; ATTACH_MIN_BYTES]);
        let mut out = Out::default();
        let mut writer = Writer::new(&mut out, Proto::Resp2);
        writer.int(1);
        let start = writer.out().end();
        writer.bulk_shared(&big);
        let end = writer.out().end();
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

    #[test]
    fn a_late_header_is_inserted_before_its_elements() {
        let big = Bytes::from(vec![b'x'; ATTACH_MIN_BYTES]);
        let mut out = Out::default();
        let mut writer = Writer::new(&mut out, Proto::Resp3);
        writer.int(7);
        writer.set_counted(|writer| {
            writer.bulk(b"a");
            writer.bulk_shared(&big);
            2
        });
        assert_eq!(out.buf, b":7\r\n~2\r\n$1\r\na\r\n$16384\r\n\r\n");
        assert_eq!(out.attached[0].0, out.buf.len() - 2);
    }
}
