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

use std::collections::VecDeque;

use bytes::Bytes;

use crate::control::group::verify::MARKER_PREFIX;
use crate::journal::backlog::{COPY_STEP_BYTES, MAX_COPY_BYTES};
use crate::persistence::{Annotation, annotations};
use crate::resp::parser::{Limits, Parsed, Parser, ProtocolError};
use crate::resp::{Args, OwnedArgs, Span};
use crate::shard::limits::MAX_STRING_BYTES;

/// The buffer space for one receive.
pub(crate) const RECEIVE_BYTES: usize = 128 * 1024;
/// The capacity to which the receive buffer is shrunk when it is empty.
const MAX_IDLE_BUFFER_BYTES: usize = 1024 * 1024;
/// The maximum size of one command or MULTI block. It keeps buffer positions within 32 bits, with room for one more
/// receive. As in Redis, `client-query-buffer-limit` does not apply to commands from the primary.
const MAX_UNIT_BYTES: usize = 1 << 31;

/// Why the stream cannot be followed any further.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamError {
    Protocol(ProtocolError),
    /// A MULTI block exceeds this size limit.
    TooLargeBlock(usize),
    /// SELECT of a database that this node does not have.
    NoSuchDatabase,
    /// A line in an append-only file starts with this byte, and is neither a command nor an annotation.
    NoCommand(u8),
}

impl std::fmt::Display for StreamError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            StreamError::Protocol(error) => {
                write!(f, "what it has sent is no command: {}", error.to_string().escape_debug())
            }
            StreamError::TooLargeBlock(limit) => {
                write!(f, "it has sent a MULTI block of more than {limit} bytes")
            }
            StreamError::NoCommand(byte) => write!(f, "expected '*', read '{}'", byte.escape_ascii()),
            StreamError::NoSuchDatabase => f.write_str("it has selected a database beyond 'databases'"),
        }
    }
}

impl std::error::Error for StreamError {}

impl From<ProtocolError> for StreamError {
    fn from(error: ProtocolError) -> StreamError {
        StreamError::Protocol(error)
    }
}

/// The next item of the primary's stream: one command or one whole MULTI block.
#[derive(Clone, Copy)]
pub(crate) enum Unit<'a> {
    /// Input without effect on the data: PING, SELECT, an empty line, or a discarded MULTI block.
    Nothing,
    /// REPLCONF GETACK: the primary requests an acknowledgement of everything before this command.
    GetAck,
    /// A marker of GROUP VERIFY.
    Marker(&'a [u8]),
    Command {
        args: Args<'a>,
        database: u16,
    },
    Block(Block<'a>),
}

/// Consecutive bytes of the stream.
pub(crate) enum Piece<'a> {
    Plain(&'a [u8]),
    Value(&'a Bytes),
}

/// A transaction, from MULTI to EXEC.
#[derive(Clone, Copy)]
pub(crate) struct Block<'a> {
    buf: &'a [u8],
    commands: &'a [QueuedCommand],
    spans: &'a [Span],
    bigs: &'a [Bytes],
}

/// One command of a MULTI block.
#[derive(Clone, Copy)]
struct QueuedCommand {
    first_span: u32,
    spans: u32,
    first_big: u32,
    database: u16,
}

impl<'a> Block<'a> {
    /// Iterates over the commands between MULTI and EXEC with their databases, skipping SELECT.
    pub(crate) fn commands(self) -> impl Iterator<Item = (Args<'a>, u16)> {
        self.commands.iter().map(move |queued| {
            let spans = &self.spans[queued.first_span as usize..(queued.first_span + queued.spans) as usize];
            (Args::new(self.buf, spans, &self.bigs[queued.first_big as usize..]), queued.database)
        })
    }
}

/// The commands that the stream parser handles itself.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ControlCommand {
    Ping,
    Select,
    Multi,
    Exec,
    Discard,
    Replconf,
    Cluster,
    Other,
}

#[inline]
fn word(name: &[u8]) -> ControlCommand {
    // Dispatch on the length first, which rules out most commands.
    let (name_of_length, meaning): (&[u8], ControlCommand) = match name.len() {
        4 if name[0] | 0x20 == b'p' => (b"ping", ControlCommand::Ping),
        4 => (b"exec", ControlCommand::Exec),
        5 => (b"multi", ControlCommand::Multi),
        6 => (b"select", ControlCommand::Select),
        7 if name[0] | 0x20 == b'c' => (b"cluster", ControlCommand::Cluster),
        7 => (b"discard", ControlCommand::Discard),
        8 => (b"replconf", ControlCommand::Replconf),
        _ => return ControlCommand::Other,
    };
    if name.eq_ignore_ascii_case(name_of_length) { meaning } else { ControlCommand::Other }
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

/// The parsed commands of the MULTI block that is being read.
#[derive(Default)]
struct Queue {
    open: bool,
    commands: Vec<QueuedCommand>,
    spans: Vec<Span>,
    bigs: Vec<Bytes>,
}

impl Queue {
    fn begin(&mut self) {
        self.open = true;
        self.commands.clear();
        self.spans.clear();
        self.bigs.clear();
    }

    /// Adds a command that starts `offset` bytes into the MULTI block.
    fn push(&mut self, args: &Args<'_>, offset: usize, in_place: bool, database: u16) {
        let (first_span, first_big) = (self.spans.len(), self.bigs.len());
        let (_, spans, _) = args.parts();
        for (i, span) in spans.iter().enumerate() {
            match args.separate(i) {
                None if in_place => self.spans.push(span.moved(offset as isize, 0)),
                big => {
                    self.spans.push(Span::separate(self.bigs.len() - first_big));
                    self.bigs.push(big.cloned().unwrap_or_else(|| Bytes::copy_from_slice(args.get(i))));
                }
            }
        }
        self.commands.push(QueuedCommand {
            first_span: first_span as u32,
            spans: args.len() as u32,
            first_big: first_big as u32,
            database,
        });
    }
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

    /// Makes the parser skip annotations, for input from an append-only file.
    pub(crate) fn skip_annotations(&mut self) {
        self.has_annotations = true;
    }

    /// Takes the last replication IDs named by annotations since the previous call, with their start offsets.
    pub(crate) fn take_annotated_ids(&mut self) -> VecDeque<(String, u64)> {
        std::mem::take(&mut self.annotated_ids)
    }

    /// Whether another server has appended to the file. [`Stream::take_annotated_ids`] then returns only the IDs named
    /// after its commands.
    pub(crate) fn has_foreign_commands(&self) -> bool {
        self.has_foreign_commands
    }

    /// Sets the number of databases that SELECT may name.
    pub(crate) fn set_databases(&mut self, databases: u16) {
        self.databases = databases;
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

    /// Returns the number of bytes read from the file since the end of the last consumed command. Unlike
    /// `pending_bytes`, it includes annotations.
    pub(crate) fn pending_file_bytes(&self) -> u64 {
        (self.pending_bytes() + self.block_annotation_bytes) as u64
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
        let found = match self.found {
            Some(found) => found,
            None => match self.find_or_fail()? {
                Some(found) => *self.found.insert(found),
                None => return Ok(None),
            },
        };
        Ok(Some(match found {
            UnitKind::Nothing => Unit::Nothing,
            UnitKind::GetAck => Unit::GetAck,
            UnitKind::Marker => Unit::Marker(self.parser.args(&self.buf[self.start..]).get(1)),
            UnitKind::Command => {
                Unit::Command { args: self.parser.args(&self.buf[self.start..]), database: self.database }
            }
            UnitKind::Block => Unit::Block(Block {
                buf: &self.buf[self.start..],
                commands: &self.queue.commands,
                spans: &self.queue.spans,
                bigs: &self.queue.bigs,
            }),
        }))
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
            while self.has_annotations && self.parser.is_idle() {
                match self.buf.get(self.parsed).copied() {
                    Some(b'*') if self.is_closed => {
                        self.has_foreign_commands = true;
                        self.annotated_ids.clear();
                        break;
                    }
                    Some(b'*') => break,
                    Some(b'#') if self.take_annotation()? => {}
                    Some(b'#') | None => return Ok(None),
                    Some(byte) => return Err(StreamError::NoCommand(byte)),
                }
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

    /// Removes an annotation line from the buffer. Returns false if the line is incomplete.
    #[cold]
    fn take_annotation(&mut self) -> Result<bool, StreamError> {
        let rest = &self.buf[self.parsed..];
        let Some(length) = rest.iter().take(annotations::MAX_LINE_BYTES).position(|byte| *byte == b'\n') else {
            return if rest.len() < annotations::MAX_LINE_BYTES {
                Ok(false)
            } else {
                Err(StreamError::NoCommand(b'#'))
            };
        };
        let mut range = self.parsed..self.parsed + length + 1;
        let note = Annotation::parse(&self.buf[range.clone()]);
        self.is_closed |= matches!(note, Some(Annotation::Closed));
        if let Some(Annotation::Position(position)) = note {
            self.is_closed = false;
            let (selecting, after) = (annotations::select_command(position.db), &self.buf[range.end..]);
            if after.len() < selecting.len() && selecting.starts_with(after) {
                return Ok(false);
            }
            if after.starts_with(&selecting) && !selecting.is_empty() {
                range.end += selecting.len();
                let database = u16::try_from(position.db).ok().filter(|database| *database < self.databases);
                self.parsed_database = database.ok_or(StreamError::NoSuchDatabase)?;
                if !self.queue.open {
                    self.database = self.parsed_database;
                }
            }
            if self.annotated_ids.back().is_none_or(|(id, _)| id != position.replication_id) {
                self.annotated_ids.push_back((position.replication_id.to_owned(), position.offset));
            }
            if self.annotated_ids.len() > 2 {
                self.annotated_ids.pop_front();
            }
        }
        self.received -= range.len() as u64;
        if self.queue.open {
            self.block_annotation_bytes += range.len();
        }
        self.buf.drain(range);
        Ok(true)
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
    let is_large = splices.iter().map(|splice| splice.bytes.len()).sum::<usize>() > MAX_COPY_BYTES;
    let mut from = range.start;
    for splice in splices {
        f(Piece::Plain(&buf[from..splice.at]));
        f(if is_large { Piece::Value(&splice.bytes) } else { Piece::Plain(&splice.bytes) });
        from = splice.at;
    }
    f(Piece::Plain(&buf[from..range.end]));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resp(words: &[&[u8]]) -> Vec<u8> {
        let mut out = Vec::new();
        crate::resp::write_command(&mut out, words.len(), words.iter().copied());
        out
    }

    fn line(text: &str) -> Vec<u8> {
        resp(&text.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    fn show(args: &Args<'_>, database: u16) -> String {
        let words = args.iter_from(0).map(|word| {
            if word.len() > 20 { format!("<{}>", word.len()) } else { String::from_utf8_lossy(word).into_owned() }
        });
        format!("{database}: {}", words.collect::<Vec<_>>().join(" "))
    }

    /// Consumes all complete commands and MULTI blocks. Returns each as text, with the offset after it.
    fn take(stream: &mut Stream, raw: &mut Vec<u8>) -> Vec<(String, u64)> {
        let mut units = Vec::new();
        loop {
            let text = match stream.unit().expect("a valid stream") {
                None => break,
                Some(Unit::Nothing) => "nothing".to_owned(),
                Some(Unit::GetAck) => "getack".to_owned(),
                Some(Unit::Marker(_)) => "marker".to_owned(),
                Some(Unit::Command { args, database }) => show(&args, database),
                Some(Unit::Block(block)) => {
                    let commands: Vec<String> = block.commands().map(|(args, db)| show(&args, db)).collect();
                    format!("[{}]", commands.join(", "))
                }
            };
            stream.consume();
            units.push((text, stream.offset()));
        }
        stream.drain(|piece| raw.extend_from_slice(piece));
        units
    }

    fn sample() -> (Vec<u8>, Vec<(String, u64)>) {
        let large = vec![b'v'; 40_000];
        let parts: Vec<(Vec<u8>, &str)> = vec![
            (line("SELECT 0"), "nothing"),
            (line("set a 1"), "0: set a 1"),
            (b"\n".to_vec(), "nothing"),
            (line("PING"), "nothing"),
            (line("ZZZZ"), "0: ZZZZ"),
            (resp(&[b"SET", b"big", &large]), "0: SET big <40000>"),
            (line("REPLCONF GETACK *"), "getack"),
            (line("select 3"), "nothing"),
            (
                [
                    line("MULTI"),
                    line("SET x 1"),
                    resp(&[b"MSET", b"k", &large, b"l", &large[..20_000]]),
                    b"\r\n".to_vec(),
                    line("SELECT 5"),
                    b"del y\r\n".to_vec(),
                    line("exec"),
                ]
                .concat(),
                "[3: SET x 1, 3: MSET k <40000> l <20000>, 5: del y]",
            ),
            (line("DEL z"), "5: DEL z"),
            ([line("MULTI"), line("SET x 1"), line("DISCARD")].concat(), "nothing"),
            (line("EXEC"), "5: EXEC"),
            (b"set inline yes\r\n".to_vec(), "5: set inline yes"),
        ];
        let mut offset = 100;
        let units = parts.iter().map(|(bytes, text)| {
            offset += bytes.len() as u64;
            ((*text).to_owned(), offset)
        });
        let units = units.collect();
        (parts.into_iter().flat_map(|(bytes, _)| bytes).collect(), units)
    }

    /// If the replica had a lower value size limit than the primary, one large value would break the link and every
    /// later full sync.
    #[test]
    fn the_value_size_limit_matches_the_primary() {
        for (bytes, taken) in [(MAX_STRING_BYTES, true), (MAX_STRING_BYTES + 1, false)] {
            let mut stream = Stream::new(0, 0);
            stream.feed(format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${bytes}\r\n").as_bytes());
            assert_eq!(stream.unit().is_ok(), taken, "{bytes}");
        }
    }

    #[test]
    fn parsing_does_not_depend_on_how_the_input_is_split() {
        let (bytes, expected) = sample();
        for piece in [1, 2, 3, 7, 61, 1000, 17_000, 39_999, 50_000, bytes.len()] {
            let (mut stream, mut raw, mut units) = (Stream::new(100, 0), Vec::new(), Vec::new());
            for chunk in bytes.chunks(piece) {
                stream.feed(chunk);
                units.extend(take(&mut stream, &mut raw));
                let (buffer, _) = stream.lend();
                stream.put_back(buffer);
            }
            assert_eq!(units, expected, "in pieces of {piece}");
            assert!(raw == bytes, "in pieces of {piece}");
            assert_eq!((stream.database(), stream.pending_bytes()), (5, 0));
        }
    }

    #[test]
    fn units_are_received_in_place() {
        let (bytes, expected) = sample();
        let (mut stream, mut raw, mut units, mut from) = (Stream::new(100, 0), Vec::new(), Vec::new(), 0);
        while from < bytes.len() {
            let (mut buffer, max) = stream.lend();
            let room = (buffer.capacity() - buffer.len()).min(max).min(3000).min(bytes.len() - from);
            buffer.extend_from_slice(&bytes[from..from + room]);
            from += room;
            stream.put_back(buffer);
            assert_eq!(stream.received_offset(), 100 + from as u64);
            units.extend(take(&mut stream, &mut raw));
        }
        assert_eq!(units, expected);
        assert!(raw == bytes);
    }

    #[test]
    fn an_incomplete_unit_does_not_advance_the_offset() {
        let (bytes, expected) = sample();
        let mut ends: Vec<u64> = expected.iter().map(|(_, end)| end - 100).collect();
        ends.insert(0, 0);
        for cut in (0..bytes.len()).step_by(13) {
            let (mut stream, mut raw) = (Stream::new(100, 0), Vec::new());
            stream.feed(&bytes[..cut]);
            take(&mut stream, &mut raw);
            let whole = *ends.iter().rfind(|end| **end <= cut as u64).expect("the first is 0");
            assert_eq!(stream.offset(), 100 + whole);
            assert!(raw == bytes[..whole as usize]);
        }
    }

    #[test]
    fn a_unit_stays_until_it_is_consumed() {
        let mut stream = Stream::new(0, 2);
        stream.feed(&line("SET a 1"));
        for _ in 0..3 {
            assert!(matches!(stream.unit(), Ok(Some(Unit::Command { args, database: 2 })) if args.get(1) == b"a"));
            stream.feed(&line("SET b 1"));
        }
        assert_eq!(stream.offset(), 0);
        stream.consume();
        assert!(matches!(stream.unit(), Ok(Some(Unit::Command { args, .. })) if args.get(1) == b"b"));
    }

    #[test]
    fn an_invalid_stream_is_an_error() {
        let error = |bytes: &[u8]| {
            let mut stream = Stream::new(0, 0);
            stream.set_databases(16);
            stream.max_block_bytes = 1000;
            stream.feed(bytes);
            while let Ok(Some(_)) = stream.unit() {
                stream.consume();
            }
            stream.unit().err()
        };
        assert_eq!(error(&line("SELECT 16")), Some(StreamError::NoSuchDatabase));
        assert_eq!(error(b"*1\r\n+PING\r\n"), Some(StreamError::Protocol(ProtocolError::ExpectedDollar(b'+'))));
        let block = [line("MULTI"), line("SET a 1").repeat(40)].concat();
        assert_eq!(error(&block), Some(StreamError::TooLargeBlock(1000)));
        assert_eq!(error(&[block, line("EXEC")].concat()), None);
    }
}
