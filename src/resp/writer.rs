//! The reply writer: produces RESP2 or RESP3 bytes, with large values attached instead of copied.
//!
//! [`Writer`] writes values into an [`Out`] in the client's protocol, so a command handler does not need to know the
//! version. It only appends, or inserts at a [`Position`] that it has passed, so a handler cannot reach earlier replies.
//!
//! The formats follow the RESP2 and RESP3 specifications. The RESP2 forms of RESP3 types match Redis.

use bytes::Bytes;

use super::args::Args;
use super::attachment::{Attachment, RandomDraws};
use super::double::DoubleText;
use super::output::{Mark, Out, SMALL_REPLY_BYTES};
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::{self, Headroom};
use crate::tier::Stub;
use crate::types::numbers::as_integer;

/// A value of this many bytes or more is sent from its own allocation; smaller ones are copied into the reply.
pub const ATTACH_MIN_BYTES: usize = 16 * 1024;

/// The most bytes that a bulk string adds to its content, with room for the header of the next value.
pub(crate) const BULK_FRAME_BYTES: usize = 32;

/// The protocol version a client speaks (HELLO).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Proto {
    #[default]
    Resp2,
    Resp3,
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

/// A place in the reply that a [`Writer`] is writing. Only [`Writer::mark`] makes one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position(Mark);

impl From<Position> for Mark {
    fn from(position: Position) -> Mark {
        position.0
    }
}

/// Writes reply values in the client's protocol.
pub struct Writer<'a> {
    out: &'a mut Out,
    proto: Proto,
    /// The reply size limit in bytes. Once `out` exceeds it, further strings are omitted.
    max_bytes: usize,
    /// The length of `out.buf` from which the reply may be dropped, or `usize::MAX` if it cannot be built again.
    droppable_from: usize,
    /// The reply may take this fraction of the room for replies.
    room_divisor: u16,
}

impl<'a> Writer<'a> {
    pub fn new(out: &'a mut Out, proto: Proto) -> Writer<'a> {
        Writer { out, proto, max_bytes: usize::MAX, droppable_from: usize::MAX, room_divisor: 1 }
    }

    /// Limits the reply: strings are omitted once `out` exceeds `max_bytes`. The reply is then incomplete and must not
    /// be sent. Without this limit, a command such as `MGET k k k ...` could use unbounded memory before its reply is
    /// checked, because a few bytes of request can ask for kilobytes each.
    pub fn with_limit(self, max_bytes: usize) -> Writer<'a> {
        Writer { max_bytes, ..self }
    }

    /// Lets the reply be dropped while the headroom is short, once it is larger than [`SMALL_REPLY_BYTES`] from `start`
    /// on. The writer then only counts the strings, for [`Out::dropped_bytes`]. `None` changes nothing.
    #[inline(always)]
    pub(crate) fn droppable_after(self, start: Option<Mark>) -> Writer<'a> {
        let droppable_from = start.map_or(usize::MAX, |start| start.bytes + threshold!(SMALL_REPLY_BYTES));
        Writer { droppable_from, ..self }
    }

    /// Makes a droppable reply take only its share of the room, as one of `parts` parts. Joining them takes as
    /// much again.
    #[inline(always)]
    pub(crate) fn one_of(self, parts: usize) -> Writer<'a> {
        Writer { room_divisor: 2 * parts as u16, ..self }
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

    /// Changes the protocol of the following values, as HELLO does.
    pub(crate) fn set_proto(&mut self, proto: Proto) {
        self.proto = proto;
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

    /// Writes an error. `text` starts with its code (`ERR ...`).
    pub fn error(&mut self, text: impl AsRef<[u8]>) {
        self.line(b"-", text.as_ref());
    }

    /// Writes `prefix` and `text` as one line. Line breaks in `text` become spaces.
    pub(crate) fn line(&mut self, prefix: &[u8], text: &[u8]) {
        self.out.buf.extend_from_slice(prefix);
        self.out.buf.extend(text.iter().map(|b| if matches!(b, b'\r' | b'\n') { b' ' } else { *b }));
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
            return self.omit_bulk(len);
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
        self.may_take(self.out.buf.len() + bytes) && self.out.try_reserve(bytes)
    }

    /// Returns whether the reply may take memory to reach `end`. If not, the output is incomplete.
    fn may_take(&mut self, end: usize) -> bool {
        let drops =
            end > self.droppable_from && end > Headroom::now().room_for_reply() / usize::from(self.room_divisor);
        if drops {
            rare_path!("a reply is only measured");
            self.out.omit_rest();
        }
        !drops
    }

    #[cold]
    fn omit_bulk(&mut self, len: usize) {
        let digits = len.checked_ilog10().unwrap_or(0) as usize + 1;
        self.out.count_dropped(len + digits + "$\r\n\r\n".len());
    }

    pub fn bulk_str(&mut self, text: &str) {
        self.bulk(text.as_bytes());
    }

    pub fn bulk_int(&mut self, n: i64) {
        let mut digits = itoa::Buffer::new();
        self.bulk(digits.format(n).as_bytes());
    }

    /// Writes a bulk string that is fetched from the SSD tier before it is sent.
    #[cold]
    pub(crate) fn bulk_cold(&mut self, stub: &Stub) {
        rare_path!("a reply has a cold string");
        stub.count_hit();
        if self.room().is_some() {
            self.out.attach_cold(stub.clone(), None);
        } else {
            self.out.count_dropped("\r\n".len());
        }
    }

    /// Writes a bulk string. A large one is referenced from the output buffer instead of copied into it.
    pub fn bulk_shared(&mut self, bytes: &Bytes) {
        if bytes.len() < threshold!(ATTACH_MIN_BYTES) {
            return self.bulk(bytes);
        }
        if self.room().is_none() {
            return;
        }
        self.header(b'$', bytes.len() as i64);
        self.out.attach(bytes.clone());
        self.out.buf.extend_from_slice(b"\r\n");
    }

    /// Writes argument `index` as a bulk string. A large one is not copied.
    pub(crate) fn bulk_arg(&mut self, args: &Args<'_>, index: usize) {
        match args.separate(index) {
            Some(large) => self.bulk_shared(&transit::share(large.len(), large.clone())),
            None => self.bulk(args.get(index)),
        }
    }

    /// Writes a bulk string that was built for this reply. A large one is not copied again.
    pub(crate) fn bulk_owned(&mut self, bytes: Vec<u8>) {
        if bytes.len() < threshold!(ATTACH_MIN_BYTES) {
            return self.bulk(&bytes);
        }
        if self.room().is_none() || !self.may_take(self.out.buf.len() + bytes.len()) {
            return self.omit_bulk(bytes.len());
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
        let start = self.mark();
        let len = fill(self);
        self.insert(start, |out| out.set(len));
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

    /// Returns the current position, such as the start of an array whose length is not yet known.
    #[inline]
    pub fn mark(&self) -> Position {
        Position(self.out.end())
    }

    /// Returns the number of bytes that were copied into the reply after `position`.
    pub(crate) fn bytes_since(&self, Position(start): Position) -> usize {
        self.out.buf.len() - start.bytes
    }

    /// Wraps the `len` values written since `start` in an array.
    pub fn array_from(&mut self, start: Position, len: usize) {
        self.insert(start, |out| out.array(len));
    }

    /// Wraps the `pairs` key-value pairs written since `start` in a map. In RESP2 it is an array of twice that length.
    pub fn map_from(&mut self, start: Position, pairs: usize) {
        self.insert(start, |out| out.map(pairs));
    }

    /// Inserts the headers and short strings that `write` writes at a position. Later positions become invalid.
    pub(crate) fn insert(&mut self, Position(at): Position, write: impl FnOnce(&mut Writer<'_>)) {
        let end = self.out.end();
        write(self);
        debug_assert!(self.out.attached.len() == end.attached || self.out.is_incomplete());
        let bytes = self.out.buf.len() - end.bytes;
        self.out.buf[at.bytes..].rotate_right(bytes);
        self.out.attached[at.attached..end.attached].iter_mut().for_each(|(offset, _)| *offset += bytes);
    }

    /// Appends random elements that are generated lazily while the reply is sent. The array header must already be
    /// written.
    pub fn draws(&mut self, draws: RandomDraws) {
        rare_path!("a reply is generated while it is sent");
        self.out.attach(Attachment::Generated(Box::new(draws)));
    }

    /// Appends bytes that are already RESP.
    pub fn raw(&mut self, bytes: &[u8]) {
        self.out.reserve(bytes.len());
        self.out.buf.extend_from_slice(bytes);
    }
}

/// Runs `write` on a new writer and returns the output as text.
#[cfg(any(test, fuzzing))]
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
