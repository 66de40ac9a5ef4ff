//! The units of the stream, and the commands that delimit them.

use bytes::Bytes;

use crate::resp::{Args, Span};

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

impl<'a> Unit<'a> {
    /// Iterates over the commands to run, with their databases.
    pub(crate) fn commands(self) -> impl Iterator<Item = (Args<'a>, u16)> {
        let (single, block) = match self {
            Unit::Command { args, database } => (Some((args, database)), None),
            Unit::Block(block) => (None, Some(block)),
            Unit::Nothing | Unit::GetAck | Unit::Marker(_) => (None, None),
        };
        single.into_iter().chain(block.into_iter().flat_map(Block::commands))
    }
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
pub(super) enum ControlCommand {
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
pub(super) fn word(name: &[u8]) -> ControlCommand {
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

/// The parsed commands of the MULTI block that is being read.
#[derive(Default)]
pub(super) struct Queue {
    pub open: bool,
    commands: Vec<QueuedCommand>,
    spans: Vec<Span>,
    bigs: Vec<Bytes>,
}

impl Queue {
    pub(super) fn begin(&mut self) {
        self.open = true;
        self.commands.clear();
        self.spans.clear();
        self.bigs.clear();
    }

    /// Adds a command that starts `offset` bytes into the MULTI block.
    pub(super) fn push(&mut self, args: &Args<'_>, offset: usize, in_place: bool, database: u16) {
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

    /// Returns the block, whose MULTI is at the start of `buf`.
    pub(super) fn block<'a>(&'a self, buf: &'a [u8]) -> Block<'a> {
        Block { buf, commands: &self.commands, spans: &self.spans, bigs: &self.bigs }
    }
}
