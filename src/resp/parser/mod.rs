//! The request parser: a resumable parser for multibulk and inline commands that works in the receive buffer. Malformed
//! input, or an argument above `proto-max-bulk-len`, is a "Protocol error". `shard/pipeline/parse.rs` sets the limits.
//!
//! Invariants
//! - The arguments are spans into the input, which the caller passes from the command's first byte on every call. No
//!   byte is parsed twice, however the input is split.
//! - The payload of a large bulk string that has not fully arrived is never part of the input. It goes to a
//!   [`LargeBulk`], which may reserve its announced length.
//! - All other memory grows with the bytes that have arrived.
//!
//! The accepted input and the errors match Redis 7: a line ends at its `\r` whatever byte follows, and the two bytes
//! after a bulk string are not checked. Unlike Redis, this parser does not stop searching for a line end at a NUL byte.

mod large;
#[cfg(test)]
mod tests;
mod whole;

use std::borrow::Cow;

use super::LargeArgs;
use super::{ATTACH_MIN_BYTES, Args, Span};
use crate::base::transit::{Transit, capacity_of};
use crate::types::numbers::parse_i64;
use crate::types::quote::split_quoted_into;
pub use large::{FIRST_STEP_BYTES, LargeBulk, TRUSTED_BYTES};
pub(crate) use whole::{WholeCommand, WholeParser};

/// Redis's `PROTO_INLINE_MAX_SIZE`: the maximum size of an inline command and of a length line.
pub const MAX_INLINE_BYTES_DEFAULT: usize = 64 * 1024;

/// The maximum argument count that Redis 7 accepts.
pub const MAX_MULTIBULK: i64 = i32::MAX as i64;

/// The hard limit for an argument or a string value, regardless of `proto-max-bulk-len`. Keyspace entries, collection
/// elements and argument spans store lengths in 32 bits, and the 1024-byte margin leaves room for their headers.
pub const MAX_BULK_BYTES: u64 = u32::MAX as u64 - 1024;

/// The maximum argument count that an unauthenticated client may announce.
pub const UNAUTHENTICATED_MAX_MULTIBULK: i64 = 10;

/// The maximum bulk string length that an unauthenticated client may announce.
pub const UNAUTHENTICATED_MAX_BULK_BYTES: u64 = 16 * 1024;

/// A bulk string of this many bytes or more is received into its own allocation.
pub const LARGE_MIN_BYTES: usize = ATTACH_MIN_BYTES;

/// The maximum size of a command in the input buffer, which is limited by the 32-bit offsets in spans. Large payloads
/// are stored separately, so a command needs about 250,000 arguments to reach this size.
const MAX_INPUT_BYTES: usize = u32::MAX as usize - 1;

/// The number of argument spans for which [`Parser::reset`] keeps capacity after a command with unusually many
/// arguments.
const MAX_RETAINED_SPANS: usize = 1024;
const MAX_RETAINED_SCRATCH_BYTES: usize = MAX_INLINE_BYTES_DEFAULT;

/// The size limits for a request.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// `proto-max-bulk-len`.
    pub max_bulk_bytes: u64,
    /// The maximum size of an inline command and of a length line.
    pub max_inline_bytes: usize,
    /// The maximum argument count. Redis 7 uses [`MAX_MULTIBULK`].
    pub max_multibulk: i64,
    /// Whether the client is authenticated or needs no authentication. If not, the stricter limits also apply.
    pub authenticated: bool,
}

impl Default for Limits {
    /// Returns Redis's defaults for an authenticated client.
    fn default() -> Limits {
        Limits {
            max_bulk_bytes: 512 * 1024 * 1024,
            max_inline_bytes: MAX_INLINE_BYTES_DEFAULT,
            max_multibulk: MAX_MULTIBULK,
            authenticated: true,
        }
    }
}

/// A protocol violation by the client. The connection is closed after the error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtocolError {
    InvalidMultibulkLength,
    InvalidBulkLength,
    /// An argument starts with this byte instead of `$`.
    ExpectedDollar(u8),
    TooBigInline,
    TooBigMultibulkCount,
    TooBigBulkCount,
    UnbalancedQuotes,
    UnauthenticatedMultibulk,
    UnauthenticatedBulk,
    /// The command has more than 4 GiB of small arguments, which spans cannot address. Redis has no such limit.
    TooBigCommand,
}

impl ProtocolError {
    /// Returns the text after `ERR `. The reply writer replaces any line breaks in it.
    pub fn message(&self) -> Cow<'static, [u8]> {
        let text = match self {
            ProtocolError::InvalidMultibulkLength => "Protocol error: invalid multibulk length",
            ProtocolError::InvalidBulkLength => "Protocol error: invalid bulk length",
            ProtocolError::ExpectedDollar(got) => {
                return [b"Protocol error: expected '$', got '", &[*got][..], b"'"].concat().into();
            }
            ProtocolError::TooBigInline => "Protocol error: too big inline request",
            ProtocolError::TooBigMultibulkCount => "Protocol error: too big mbulk count string",
            ProtocolError::TooBigBulkCount => "Protocol error: too big bulk count string",
            ProtocolError::UnbalancedQuotes => "Protocol error: unbalanced quotes in request",
            ProtocolError::UnauthenticatedMultibulk => "Protocol error: unauthenticated multibulk length",
            ProtocolError::UnauthenticatedBulk => "Protocol error: unauthenticated bulk length",
            ProtocolError::TooBigCommand => "Protocol error: too big request",
        };
        Cow::Borrowed(text.as_bytes())
    }
}

impl std::fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.message()))
    }
}

impl std::error::Error for ProtocolError {}

/// The result of [`Parser::parse`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed {
    /// A complete command in `input[..consumed]`. [`Parser::args`] returns its arguments until the next `parse` or
    /// `reset`.
    Command { consumed: usize },
    /// An empty line, `*0` or `*-1`: nothing to execute.
    Nothing { consumed: usize },
    /// The command is incomplete. Call again with the same bytes followed by more.
    Incomplete,
    /// A large bulk string has started, and its payload bypasses the input buffer. The caller keeps `input[..header]`
    /// and feeds the following bytes to [`Parser::large`] until the payload is complete. It then calls `parse` again
    /// with `input[..header]`, directly followed by the bytes after the payload.
    Large { header: usize },
}

/// The parser's position within a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// At the command's first byte, or within its first line.
    #[default]
    Start,
    /// Within the `$<length>` line of an argument.
    Length,
    /// Within a payload of this many bytes, which starts at `pos`.
    Payload(usize),
    /// Within a large payload, which is received into `Parser::large` instead of the input. The input resumes at `pos`
    /// with the bytes after the payload.
    Large,
    /// The command is complete. The next byte belongs to the next command.
    Done,
}

/// The state of the command being read.
#[derive(Default)]
pub struct Parser {
    stage: Stage,
    /// `input[..pos]` is parsed.
    pos: usize,
    /// Number of bytes after `pos` that are known to contain no line end.
    searched: usize,
    /// Number of arguments not yet parsed.
    remaining: usize,
    spans: Vec<Span>,
    transit: Transit,
    bigs: LargeArgs,
    large: Option<LargeBulk>,
    /// The words of an inline command, unquoted.
    scratch: Vec<u8>,
    /// Whether the spans point into `scratch`.
    in_scratch: bool,
}

impl Parser {
    /// Continues parsing the command that starts at `input[0]`. After an error, call [`Self::reset`] before reusing the
    /// parser.
    #[inline(always)]
    pub fn parse(&mut self, input: &[u8], limits: &Limits) -> Result<Parsed, ProtocolError> {
        match self.stage {
            Stage::Start => {}
            Stage::Length | Stage::Payload(_) | Stage::Large => return self.parse_arguments(input, limits),
            Stage::Done => self.reset(),
        }
        match input.first() {
            Some(b'*') if self.parse_whole_command(input, limits) => Ok(Parsed::Command { consumed: self.pos }),
            Some(b'*') if self.stage == Stage::Length => self.parse_arguments(input, limits),
            Some(b'*') => self.parse_multibulk(input, limits),
            Some(_) => self.parse_inline(input, limits),
            None => Ok(Parsed::Incomplete),
        }
    }

    /// Returns the arguments of the command that `parse` just found in `input`.
    #[inline]
    pub fn args<'a>(&'a self, input: &'a [u8]) -> Args<'a> {
        debug_assert_eq!(self.stage, Stage::Done);
        if self.in_scratch {
            Args::new(&self.scratch, &self.spans, &self.bigs)
        } else if self.bigs.is_empty() {
            Args::framed(&input[..self.pos], &self.spans)
        } else {
            Args::new(input, &self.spans, &self.bigs)
        }
    }

    /// Prepares for the next command. Keeps the capacity that ordinary commands need.
    #[inline(always)]
    pub fn reset(&mut self) {
        self.stage = Stage::Start;
        self.pos = 0;
        self.searched = 0;
        self.remaining = 0;
        self.spans.clear();
        if self.in_scratch | self.large.is_some() | !self.bigs.is_empty() | (self.spans.capacity() > MAX_RETAINED_SPANS)
        {
            self.release_buffers();
        }
    }

    #[inline(never)]
    fn release_buffers(&mut self) {
        self.spans.shrink_to(MAX_RETAINED_SPANS);
        self.transit.cover([capacity_of(&self.spans)]);
        self.bigs.clear();
        self.large = None;
        if self.in_scratch {
            self.in_scratch = false;
            self.scratch.clear();
            self.scratch.shrink_to(MAX_RETAINED_SCRATCH_BYTES);
        }
    }

    /// Returns true if no part of a command has been read yet.
    pub fn is_idle(&self) -> bool {
        matches!(self.stage, Stage::Done) || (matches!(self.stage, Stage::Start) && self.pos == 0 && self.searched == 0)
    }

    /// Returns the destination buffer while a large bulk string is being received.
    pub fn large(&mut self) -> Option<&mut LargeBulk> {
        self.large.as_mut()
    }

    /// Returns the bytes of the current command that are held outside the input.
    pub fn held_bytes(&self) -> usize {
        self.bigs.bytes() + self.large.as_ref().map_or(0, LargeBulk::reserved_bytes) + self.scratch.len()
    }

    /// Returns [`Self::held_bytes`] and the memory for the positions of the arguments.
    pub(crate) fn allocated_bytes(&self) -> usize {
        self.held_bytes() + self.transit.bytes()
    }

    /// Returns the bytes that count against `client-query-buffer-limit`: the unparsed part of `input`, plus the large
    /// bulk string being received. As in Redis, complete arguments do not count, however many there are.
    pub fn unread_bytes(&self, input: &[u8]) -> usize {
        input.len().saturating_sub(self.pos) + self.large.as_ref().map_or(0, LargeBulk::reserved_bytes)
    }

    /// Returns the bytes that have arrived of the large argument that is being received.
    pub(crate) fn large_bytes_received(&self) -> usize {
        self.large.as_ref().map_or(0, LargeBulk::received)
    }

    /// The fast path: parses a plain count and the arguments that [`Self::parse_whole_arguments`] takes. Returns whether
    /// that completes the command.
    #[inline(never)]
    fn parse_whole_command(&mut self, input: &[u8], limits: &Limits) -> bool {
        let Some((count @ 1.., at)) = parse_short_length_line(input, 0, b'*') else { return false };
        if count as i64 > limits.max_multibulk || !limits.authenticated || input.len() > MAX_INPUT_BYTES {
            return false;
        }
        self.searched = 0;
        self.parse_whole_arguments(input, at, count, limits);
        self.stage = if self.remaining == 0 { Stage::Done } else { Stage::Length };
        self.transit.cover([capacity_of(&self.spans)]);
        self.remaining == 0
    }

    fn parse_multibulk(&mut self, input: &[u8], limits: &Limits) -> Result<Parsed, ProtocolError> {
        let Some(end) = self.find_cr(input, limits, ProtocolError::TooBigMultibulkCount)? else {
            return Ok(Parsed::Incomplete);
        };
        let count = parse_i64(&input[1..end]).ok_or(ProtocolError::InvalidMultibulkLength)?;
        let next = end + 2;
        if count > limits.max_multibulk {
            return Err(ProtocolError::InvalidMultibulkLength);
        }
        if count > UNAUTHENTICATED_MAX_MULTIBULK && !limits.authenticated {
            return Err(ProtocolError::UnauthenticatedMultibulk);
        }
        if count <= 0 {
            self.stage = Stage::Done;
            return Ok(Parsed::Nothing { consumed: next });
        }
        self.remaining = count as usize;
        self.advance(next, Stage::Length);
        self.parse_arguments(input, limits)
    }

    fn parse_arguments(&mut self, input: &[u8], limits: &Limits) -> Result<Parsed, ProtocolError> {
        debug_assert!(
            self.remaining > 0 && self.pos <= input.len(),
            "the input must be passed again from the start of the command"
        );
        if input.len() > MAX_INPUT_BYTES {
            return Err(ProtocolError::TooBigCommand);
        }
        loop {
            if self.stage == Stage::Length && self.searched == 0 {
                self.parse_whole_arguments(input, self.pos, self.remaining, limits);
            }
            self.transit.cover([capacity_of(&self.spans)]);
            if self.remaining == 0 {
                break;
            }
            let stopped = match self.stage {
                Stage::Length => self.parse_length(input, limits)?,
                Stage::Payload(len) => self.parse_payload(input, len),
                Stage::Large => self.finish_large(input),
                Stage::Start | Stage::Done => unreachable!("no argument is read in {:?}", self.stage),
            };
            if let Some(parsed) = stopped {
                return Ok(parsed);
            }
        }
        self.stage = Stage::Done;
        Ok(Parsed::Command { consumed: self.pos })
    }

    /// Consumes up to `remaining` arguments from offset `at` on, as far as they are small and whole.
    #[inline(always)]
    fn parse_whole_arguments(&mut self, input: &[u8], at: usize, remaining: usize, limits: &Limits) {
        let max_len = limits.max_bulk_bytes.min(UNAUTHENTICATED_MAX_BULK_BYTES) as usize;
        (self.pos, self.remaining) = take_whole_arguments(input, at, remaining, max_len, &mut self.spans);
    }

    fn parse_length(&mut self, input: &[u8], limits: &Limits) -> Result<Option<Parsed>, ProtocolError> {
        let Some(end) = self.find_cr(input, limits, ProtocolError::TooBigBulkCount)? else {
            return Ok(Some(Parsed::Incomplete));
        };
        // If the line is empty, the error message names its `\r` as the unexpected byte.
        if input[self.pos] != b'$' {
            return Err(ProtocolError::ExpectedDollar(input[self.pos]));
        }
        let len = parse_i64(&input[self.pos + 1..end]).and_then(|len| u64::try_from(len).ok());
        let max_len = limits.max_bulk_bytes.min(MAX_BULK_BYTES);
        let len = len.filter(|&len| len <= max_len).ok_or(ProtocolError::InvalidBulkLength)?;
        if len > UNAUTHENTICATED_MAX_BULK_BYTES && !limits.authenticated {
            return Err(ProtocolError::UnauthenticatedBulk);
        }
        let len = usize::try_from(len).map_err(|_| ProtocolError::InvalidBulkLength)?;
        self.advance(end + 2, Stage::Payload(len));
        if len >= LARGE_MIN_BYTES && input.len() - self.pos < len {
            self.large = Some(LargeBulk::new(len));
            self.stage = Stage::Large;
        }
        Ok(None)
    }

    fn parse_payload(&mut self, input: &[u8], len: usize) -> Option<Parsed> {
        if input.len() - self.pos < len + 2 {
            return Some(Parsed::Incomplete);
        }
        self.spans.push(Span::inline(self.pos, len));
        self.remaining -= 1;
        self.advance(self.pos + len + 2, Stage::Length);
        None
    }

    fn finish_large(&mut self, input: &[u8]) -> Option<Parsed> {
        if !self.large.as_ref().is_some_and(LargeBulk::is_full) {
            return Some(Parsed::Large { header: self.pos });
        }
        if input.len() - self.pos < 2 {
            return Some(Parsed::Incomplete);
        }
        self.spans.push(Span::separate(self.bigs.len()));
        self.bigs.push(self.large.take()?.into_bytes());
        self.remaining -= 1;
        self.advance(self.pos + 2, Stage::Length);
        None
    }

    fn parse_inline(&mut self, input: &[u8], limits: &Limits) -> Result<Parsed, ProtocolError> {
        let Some(offset) = input[self.searched..].iter().position(|&byte| byte == b'\n') else {
            self.searched = input.len();
            return if input.len() > limits.max_inline_bytes {
                Err(ProtocolError::TooBigInline)
            } else {
                Ok(Parsed::Incomplete)
            };
        };
        let end = self.searched + offset;
        let line = &input[..end];
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if line.len() > MAX_INPUT_BYTES {
            return Err(ProtocolError::TooBigInline);
        }
        self.split_line(line)?;
        self.stage = Stage::Done;
        let consumed = end + 1;
        Ok(if self.spans.is_empty() { Parsed::Nothing { consumed } } else { Parsed::Command { consumed } })
    }

    fn split_line(&mut self, line: &[u8]) -> Result<(), ProtocolError> {
        self.in_scratch = true;
        self.scratch.clear();
        let spans = &mut self.spans;
        split_quoted_into(line, &mut self.scratch, |word| spans.push(Span::inline(word.start, word.len())))
            .map_err(|_| ProtocolError::UnbalancedQuotes)
    }

    fn advance(&mut self, pos: usize, stage: Stage) {
        self.pos = pos;
        self.searched = 0;
        self.stage = stage;
    }

    /// Returns the offset of the `\r` that ends the line at `pos`, once the byte after it has also arrived. Fails with
    /// `too_big` if the line exceeds the limit for a length line.
    fn find_cr(
        &mut self,
        input: &[u8],
        limits: &Limits,
        too_big: ProtocolError,
    ) -> Result<Option<usize>, ProtocolError> {
        let from = self.pos + self.searched;
        match input[from..].iter().position(|&byte| byte == b'\r') {
            Some(offset) => {
                self.searched += offset;
                let end = from + offset;
                Ok((end + 1 < input.len()).then_some(end))
            }
            None => {
                self.searched = input.len() - self.pos;
                if self.searched > limits.max_inline_bytes { Err(too_big) } else { Ok(None) }
            }
        }
    }
}

/// Adds the spans of up to `remaining` arguments from offset `at` on, while each has fully arrived, has a plain
/// `$<digits>` length line, and has at most `max_len` bytes. Returns the offset after them, and the number that is
/// still missing.
#[inline(always)]
fn take_whole_arguments(
    input: &[u8],
    mut at: usize,
    mut remaining: usize,
    max_len: usize,
    spans: &mut Vec<Span>,
) -> (usize, usize) {
    while remaining > 0
        && let Some((len, start)) = parse_short_length_line(input, at, b'$')
        && len <= max_len
        && start + len + 2 <= input.len()
    {
        spans.push(Span::inline(start, len));
        remaining -= 1;
        at = start + len + 2;
    }
    (at, remaining)
}

/// Parses `<marker><one to seven digits>\r` and the byte after it, at offset `at`. Returns the number and the offset
/// after the line. Returns `None` for other input, or if the line has one digit and ends the input. The slow path then
/// takes it.
#[inline(always)]
fn parse_short_length_line(input: &[u8], at: usize, marker: u8) -> Option<(usize, usize)> {
    const MAX_VALUE: usize = 9_999_999;
    let value_of = |digit: u8| usize::from(digit - b'0');
    let line = input.get(at..)?;
    let mut value = match *line.first_chunk::<5>()? {
        [first, ..] if first != marker => return None,
        [_, ones @ b'0'..=b'9', b'\r', _, _] => return Some((value_of(ones), at + 4)),
        [_, tens @ b'1'..=b'9', ones @ b'0'..=b'9', next, _] => match value_of(tens) * 10 + value_of(ones) {
            value if next == b'\r' => return Some((value, at + 5)),
            value => value,
        },
        _ => return None,
    };
    let mut rest = &line[3..];
    loop {
        match rest {
            [b'\r', _, after @ ..] => return Some((value, input.len() - after.len())),
            [digit @ b'0'..=b'9', _, _, ..] if value <= MAX_VALUE / 10 => {
                value = value * 10 + value_of(*digit);
                rest = &rest[1..];
            }
            _ => return None,
        }
    }
}
