//! Splits the primary's command stream into units: single commands and whole MULTI blocks.
//!
//! Invariants
//! - The offset counts every byte of every consumed unit, as the primary does, and no byte of an unconsumed one.
//! - A unit is presented whole, and repeatedly until it is consumed. An incomplete unit has no effect, so the link may
//!   break at any byte.
//! - [`Stream::drain`] returns consumed bytes once and verbatim.
//!
//! Bytes stay where they were received: the buffer is lent to the kernel, and arguments are slices of it. A large value
//! has its own allocation, which is lent in the same way.
//!
//! Knows nothing about keys, shards or sockets.

mod error;
mod file;
pub(super) mod scan;
#[cfg(test)]
mod tests;
mod unit;

use std::collections::VecDeque;

use bytes::Bytes;

use crate::base::swarm::{rare_path, threshold};
use crate::control::group::verify::MARKER_PREFIX;
use crate::journal::backlog::{COPY_STEP_BYTES, MAX_COPY_BYTES};
use crate::resp::parser::{Limits, Parsed, Parser};
use crate::resp::{Args, OwnedArgs};
use crate::shard::limits::MAX_STRING_BYTES;
pub(crate) use error::StreamError;
pub(crate) use unit::Unit;
use unit::{ControlCommand, Queue, word};

/// The buffer space for one receive.
pub(crate) const RECEIVE_BYTES: usize = 128 * 1024;
/// The capacity to which the receive buffer is shrunk when it is empty.
const MAX_IDLE_BUFFER_BYTES: usize = 1024 * 1024;
/// The maximum size of one command or MULTI block. It keeps buffer positions within 32 bits, with room for one more
/// receive. As in Redis, `client-query-buffer-limit` does not apply to commands from the primary.
const MAX_UNIT_BYTES: usize = 1 << 31;

/// Consecutive bytes of the stream.
pub(crate) enum Piece<'a> {
    Plain(&'a [u8]),
    Value(&'a Bytes),
}

/// The kind of unit (a command or a whole MULTI block) that has been parsed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UnitKind {
    Nothing,
    GetAck,
    Marker,
    Command,
    Block,
}

/// A large value that is stored outside the receive buffer. In the stream, its bytes come just before buffer position
/// `at`.
struct Splice {
    at: usize,
    bytes: Bytes,
}

#[derive(Clone, Copy)]
enum LentBufferKind {
    Buffer,
    LargeValue,
}

/// The parser state: the unconsumed input and the consumed offset.
pub(crate) struct Stream {
    buf: Vec<u8>,
    /// The position in `buf` up to which bytes have been drained. `drained <= start <= parsed`, where `start` ends the
    /// consumed bytes and `parsed` ends the parsed bytes.
    drained: usize,
    start: usize,
    parsed: usize,
    splices: Vec<Splice>,
    /// The number of entries in `splices` that belong to commands already consumed.
    consumed_splices: usize,
    /// The buffer positions of the large values of the command being parsed.
    large_at: Vec<usize>,
    parser: Parser,
    queue: Queue,
    found: Option<UnitKind>,
    failed: Option<StreamError>,
    /// The replication offset after the last consumed command.
    offset: u64,
    received: u64,
    /// The database that is selected after the last consumed command.
    database: u16,
    parsed_database: u16,
    limits: Limits,
    max_block_bytes: usize,
    databases: u16,
    /// Which buffer is lent to the kernel for a receive, and its length when it was lent.
    lent: Option<(LentBufferKind, usize)>,
    /// Whether the input is an append-only file, whose `#` annotation lines are not part of the replication stream.
    has_annotations: bool,
    /// The last two replication IDs named by the append-only file's annotations, each with its start offset.
    annotated_ids: VecDeque<(String, u64)>,
    /// Whether the last annotation other than a timestamp was [`Annotation::Closed`].
    is_closed: bool,
    has_foreign_commands: bool,
    /// The number of annotation bytes inside the MULTI block that has not been consumed yet.
    block_annotation_bytes: usize,
    /// The slot migration commands found in the stream. [`Stream::unit`] does not return them, so the caller must drain
    /// this list separately.
    pub migration_notes: Vec<OwnedArgs>,
}

impl Stream {
    /// Creates a stream that starts at `offset`, with `database` selected.
    pub(crate) fn new(offset: u64, database: u16) -> Stream {
        Stream {
            buf: Vec::new(),
            drained: 0,
            start: 0,
            parsed: 0,
            splices: Vec::new(),
            consumed_splices: 0,
            large_at: Vec::new(),
            parser: Parser::default(),
            queue: Queue::default(),
            found: None,
            failed: None,
            offset,
            received: offset,
            database,
            parsed_database: database,
            limits: Limits { max_bulk_bytes: MAX_STRING_BYTES, ..Limits::default() },
            max_block_bytes: MAX_UNIT_BYTES,
            databases: u16::MAX,
            lent: None,
            has_annotations: false,
            annotated_ids: VecDeque::new(),
            is_closed: false,
            has_foreign_commands: false,
            block_annotation_bytes: 0,
            migration_notes: Vec::new(),
        }
    }

    /// Sets the number of databases that SELECT may name.
    pub(crate) fn set_databases(&mut self, databases: u16) {
        self.databases = databases;
    }

    pub(super) fn databases(&self) -> u16 {
        self.databases
    }

    /// Returns the replication offset after the last consumed command or MULTI block.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the replication offset after the last received byte.
    pub(crate) fn received_offset(&self) -> u64 {
        self.received
    }

    /// The database selected at [`Stream::offset`].
    pub(crate) fn database(&self) -> u16 {
        self.database
    }

    /// Selects a database as a SELECT command would. Call it only directly after [`Stream::consume`].
    pub(crate) fn select(&mut self, database: u16) {
        (self.database, self.parsed_database) = (database, database);
    }

    /// Bytes received and not consumed.
    pub(crate) fn pending_bytes(&self) -> usize {
        (self.received - self.offset) as usize
    }

    // Receiving

    /// Lends out a receive buffer, with the maximum number of bytes to receive. All consumed bytes must be drained
    /// first.
    pub(crate) fn lend(&mut self) -> (Vec<u8>, usize) {
        if let Some(large) = self.parser.large()
            && !large.is_full()
        {
            self.lent = Some((LentBufferKind::LargeValue, large.received()));
            // Doubling the buffer any further would copy too much in one step.
            large.set_trusted(large.received() >= COPY_STEP_BYTES);
            let missing = large.missing().min(COPY_STEP_BYTES);
            return (large.lend(), missing);
        }
        self.compact();
        self.buf.reserve(RECEIVE_BYTES);
        self.lent = Some((LentBufferKind::Buffer, self.buf.len()));
        (std::mem::take(&mut self.buf), RECEIVE_BYTES)
    }

    /// Takes back the buffer from [`Stream::lend`].
    pub(crate) fn put_back(&mut self, buffer: Vec<u8>) {
        let Some((lent, held)) = self.lent.take() else { return };
        self.received += (buffer.len() - held) as u64;
        match (lent, self.parser.large()) {
            (LentBufferKind::LargeValue, Some(large)) => large.put_back(buffer),
            _ => self.buf = buffer,
        }
    }

    /// Adds received bytes by copying them.
    pub(crate) fn feed(&mut self, mut bytes: &[u8]) {
        if self.start > 0 && self.drained == self.start {
            self.compact();
        }
        self.received += bytes.len() as u64;
        if let Some(large) = self.parser.large() {
            bytes = &bytes[large.fill(bytes)..];
        }
        self.buf.extend_from_slice(bytes);
    }

    fn compact(&mut self) {
        debug_assert!(self.drained == self.start, "consumed bytes were not drained");
        if self.start == self.buf.len() {
            self.buf.clear();
            self.buf.shrink_to(MAX_IDLE_BUFFER_BYTES);
        } else if self.start > 0 {
            self.buf.drain(..self.start);
        }
        for splice in &mut self.splices {
            splice.at -= self.start;
        }
        for at in &mut self.large_at {
            *at -= self.start;
        }
        self.parsed -= self.start;
        (self.drained, self.start) = (0, 0);
    }

    // Units

    /// Returns the next command or MULTI block, if it is complete. Returns the same one again until [`Stream::consume`]
    /// is called.
    #[inline]
    pub(crate) fn unit(&mut self) -> Result<Option<Unit<'_>>, StreamError> {
        if self.found.is_none() {
            self.found = self.find_or_fail()?;
        }
        Ok(self.found_unit())
    }

    /// Returns the unit that [`Stream::unit`] has found, without parsing.
    #[inline]
    pub(super) fn found_unit(&self) -> Option<Unit<'_>> {
        Some(match self.found? {
            UnitKind::Nothing => Unit::Nothing,
            UnitKind::GetAck => Unit::GetAck,
            UnitKind::Marker => Unit::Marker(self.parser.args(&self.buf[self.start..]).get(1)),
            UnitKind::Command => {
                Unit::Command { args: self.parser.args(&self.buf[self.start..]), database: self.database }
            }
            UnitKind::Block => Unit::Block(self.queue.block(&self.buf[self.start..])),
        })
    }

    /// Returns the receive buffer. Consumed bytes keep their positions until more bytes are received.
    pub(super) fn buffer(&self) -> &[u8] {
        &self.buf
    }

    /// Returns the position of the next unit in [`Stream::buffer`].
    pub(super) fn position(&self) -> usize {
        self.start
    }

    /// Returns whether the caller may [`scan`] the next units itself, because the parser has not begun with them.
    pub(super) fn may_scan(&self) -> bool {
        self.parsed == self.start && self.parser.is_idle() && self.failed.is_none() && !self.is_closed
    }

    /// Returns whether the caller may [`scan`] the unit that [`Stream::unit`] has found, and the units after it.
    pub(super) fn may_rescan(&self) -> bool {
        self.found.is_some() && self.splices.len() == self.consumed_splices && !self.is_closed
    }

    /// Advances past whole units without a SELECT, which the caller has scanned.
    pub(super) fn consume_scanned(&mut self, bytes: usize) {
        debug_assert!(self.may_scan());
        self.offset += bytes as u64;
        self.start += bytes;
        self.parsed = self.start;
    }

    /// Returns whether the received bytes end with a unit, and have all been consumed and drained.
    pub(super) fn may_skip(&self) -> bool {
        self.may_scan() && self.pending_bytes() == 0 && self.drained == self.start
    }

    /// Advances past whole units that the stream does not receive, after which `database` is selected.
    pub(super) fn skip(&mut self, bytes: usize, database: u16) {
        debug_assert!(self.may_skip());
        self.offset += bytes as u64;
        self.received = self.offset;
        self.select(database);
    }

    /// Returns the length in bytes of the command or MULTI block that [`Stream::unit`] has found.
    #[inline]
    pub(crate) fn unit_bytes(&self) -> usize {
        let plain = self.parsed - self.start;
        if self.splices.len() == self.consumed_splices {
            return plain;
        }
        plain + self.splices[self.consumed_splices..].iter().map(|splice| splice.bytes.len()).sum::<usize>()
    }

    /// Advances past the command or MULTI block that [`Stream::unit`] has found.
    #[inline]
    pub(crate) fn consume(&mut self) {
        debug_assert!(self.found.is_some());
        self.offset += self.unit_bytes() as u64;
        self.start = self.parsed;
        self.consumed_splices = self.splices.len();
        self.database = self.parsed_database;
        self.found = None;
        self.block_annotation_bytes = 0;
    }

    /// Passes all stream bytes consumed since the last call to `f`, in order.
    pub(crate) fn drain(&mut self, mut f: impl FnMut(&[u8])) {
        self.drain_pieces(|piece| match piece {
            Piece::Plain(bytes) => f(bytes),
            Piece::Value(bytes) => f(bytes),
        });
    }

    /// Passes all stream bytes consumed since the last call to `f`, with the values that are too large to copy apart.
    pub(crate) fn drain_pieces(&mut self, f: impl FnMut(Piece<'_>)) {
        if self.drained < self.start {
            for_each_stream_piece(&self.buf, self.drained..self.start, &self.splices[..self.consumed_splices], f);
            self.drained = self.start;
        }
        self.splices.drain(..self.consumed_splices);
        self.consumed_splices = 0;
    }

    /// Finds the next command or MULTI block. After an error, every call returns that error.
    #[inline]
    fn find_or_fail(&mut self) -> Result<Option<UnitKind>, StreamError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        self.find().inspect_err(|error| self.failed = Some(*error))
    }

    /// Parses until a command or MULTI block is complete, or the input runs out.
    fn find(&mut self) -> Result<Option<UnitKind>, StreamError> {
        loop {
            if self.has_annotations && self.parser.is_idle() && !self.pass_annotations()? {
                return Ok(None);
            }
            let command = self.parsed;
            match self.parse()? {
                None => return Ok(None),
                Some(Parsed::Command { .. }) => {
                    if let Some(found) = self.take_command(command)? {
                        return Ok(Some(found));
                    }
                }
                Some(_) if self.queue.open => {}
                Some(_) => return Ok(Some(UnitKind::Nothing)),
            }
        }
    }

    /// Parses the next command after the parse position.
    #[inline]
    fn parse(&mut self) -> Result<Option<Parsed>, StreamError> {
        loop {
            let parsed = self.parser.parse(&self.buf[self.parsed..], &self.limits)?;
            match parsed {
                Parsed::Command { consumed } | Parsed::Nothing { consumed } => {
                    if !self.large_at.is_empty() {
                        self.place_large_values();
                    }
                    self.parsed += consumed;
                    return Ok(Some(parsed));
                }
                Parsed::Large { header } if self.take_large(self.parsed + header) => {}
                Parsed::Incomplete | Parsed::Large { .. } => {
                    self.check_block_size()?;
                    return Ok(None);
                }
            }
        }
    }

    /// Moves the buffered part of a large value into its own allocation. Returns whether the value is complete.
    fn take_large(&mut self, at: usize) -> bool {
        let Some(large) = self.parser.large() else { return false };
        if self.large_at.last() != Some(&at) {
            self.large_at.push(at);
        }
        let taken = large.fill(&self.buf[at..]);
        self.buf.drain(at..at + taken);
        large.is_full()
    }

    /// Records the buffer positions of a fully parsed command's large values.
    #[cold]
    fn place_large_values(&mut self) {
        rare_path!("a replica receives a large value");
        let args = self.parser.args(&self.buf[self.parsed..]);
        let (_, _, bigs) = args.parts();
        self.splices.extend(self.large_at.drain(..).zip(bigs).map(|(at, bytes)| Splice { at, bytes: bytes.clone() }));
    }

    fn check_block_size(&self) -> Result<(), StreamError> {
        let too_large = self.queue.open && self.pending_bytes() > self.max_block_bytes;
        if too_large { Err(StreamError::TooLargeBlock(self.max_block_bytes)) } else { Ok(()) }
    }

    /// Classifies the parsed command at buffer position `command`. Returns `None` if it begins or continues a MULTI
    /// block.
    #[inline]
    fn take_command(&mut self, command: usize) -> Result<Option<UnitKind>, StreamError> {
        let args = self.parser.args(&self.buf[command..]);
        let word = word(args.get(0));
        if word == ControlCommand::Select && args.len() == 2 {
            self.parsed_database = crate::types::numbers::parse_u64(args.get(1))
                .filter(|database| *database < u64::from(self.databases))
                .ok_or(StreamError::NoSuchDatabase)? as u16;
        }
        let in_block = self.queue.open;
        Ok(match word {
            ControlCommand::Multi if !in_block => {
                self.queue.begin();
                None
            }
            ControlCommand::Exec | ControlCommand::Discard if in_block => {
                self.queue.open = false;
                Some(if word == ControlCommand::Exec { UnitKind::Block } else { UnitKind::Nothing })
            }
            ControlCommand::Ping | ControlCommand::Cluster if crate::cluster::migration::is_note(&args) => {
                self.migration_notes.push(args.to_owned());
                (!in_block).then_some(UnitKind::Nothing)
            }
            ControlCommand::Select | ControlCommand::Ping if in_block => None,
            _ if in_block => {
                let in_place = self.buf[command] == b'*';
                self.queue.push(&args, command - self.start, in_place, self.parsed_database);
                None
            }
            ControlCommand::Ping if !self.has_annotations && is_marker(&args) => Some(UnitKind::Marker),
            ControlCommand::Select | ControlCommand::Ping => Some(UnitKind::Nothing),
            ControlCommand::Replconf => {
                let asks = args.len() > 1 && args.is(1, "getack");
                Some(if asks { UnitKind::GetAck } else { UnitKind::Nothing })
            }
            ControlCommand::Multi
            | ControlCommand::Exec
            | ControlCommand::Discard
            | ControlCommand::Cluster
            | ControlCommand::Other => Some(UnitKind::Command),
        })
    }
}

fn is_marker(ping: &Args<'_>) -> bool {
    ping.opt(1).is_some_and(|text| text.starts_with(MARKER_PREFIX.as_bytes()))
}

/// Calls `f` with the bytes of `range`, with large values spliced back in.
fn for_each_stream_piece(buf: &[u8], range: std::ops::Range<usize>, splices: &[Splice], mut f: impl FnMut(Piece<'_>)) {
    let is_large = splices.iter().map(|splice| splice.bytes.len()).sum::<usize>() > threshold!(MAX_COPY_BYTES);
    let mut from = range.start;
    for splice in splices {
        f(Piece::Plain(&buf[from..splice.at]));
        f(if is_large { Piece::Value(&splice.bytes) } else { Piece::Plain(&splice.bytes) });
        from = splice.at;
    }
    f(Piece::Plain(&buf[from..range.end]));
}
