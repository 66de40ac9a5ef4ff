//! The simulation's oracle: the expected data at every offset of every history, against which replicas are checked.
//!
//! A [`Recorder`] reads a primary's stream as it is produced, and compares each command with the shards' writes in
//! batch order.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use bytes::Bytes;

use crate::journal::log::LogBatch;
use crate::journal::stream::Stream;
use crate::resp::parser::{Limits, Parsed, Parser};
use crate::resp::{Args, Out, OwnedArgs};

/// A command that clients may use and replicas do not know. It deletes its keys.
pub(crate) const UNKNOWN_COMMAND: &[u8] = b"NEWCOMMAND";

/// A database number and a key.
pub(crate) type Key = (u16, Vec<u8>);
pub(crate) type State = BTreeMap<Key, Bytes>;

/// The effect of a command on the data.
pub(crate) enum Effect {
    Set(Key, Bytes),
    Delete(Key),
    Flush(u16),
}

impl Effect {
    pub(crate) fn all(db: u16, args: &Args<'_>) -> Vec<Effect> {
        let key = |i: usize| (db, args.get(i).to_vec());
        let set = |i: usize| Effect::Set(key(i), Bytes::copy_from_slice(args.get(i + 1)));
        match args.get(0) {
            b"SET" => vec![set(1)],
            b"MSET" => (1..args.len()).step_by(2).map(set).collect(),
            b"DEL" | UNKNOWN_COMMAND => (1..args.len()).map(|i| Effect::Delete(key(i))).collect(),
            b"FLUSHDB" => vec![Effect::Flush(db)],
            other => panic!("the simulation never writes {:?}", other.escape_ascii().to_string()),
        }
    }

    pub(crate) fn apply(self, state: &mut State) {
        match self {
            Effect::Set(key, value) => drop(state.insert(key, value)),
            Effect::Delete(key) => drop(state.remove(&key)),
            Effect::Flush(db) => state.retain(|key, _| key.0 != db),
        }
    }
}

/// A command as it was written.
#[derive(Clone)]
pub(crate) struct WrittenCommand {
    pub db: u16,
    pub words: OwnedArgs,
}

impl PartialEq for WrittenCommand {
    fn eq(&self, other: &WrittenCommand) -> bool {
        self.db == other.db && self.words.args().iter_from(0).eq(other.words.args().iter_from(0))
    }
}

impl std::fmt::Debug for WrittenCommand {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let words = self.words.args();
        let shown = words.iter_from(0).map(|word| word[..word.len().min(12)].escape_ascii().to_string());
        write!(f, "{}: {}", self.db, shown.collect::<Vec<_>>().join(" "))
    }
}

/// Returns the complete commands at the start of `bytes`, each with its end offset.
pub(crate) fn commands(bytes: &[u8]) -> Vec<(usize, OwnedArgs)> {
    let (mut at, mut found, mut parser) = (0, Vec::new(), Parser::default());
    while at < bytes.len() {
        match parser.parse(&bytes[at..], &Limits::default()) {
            Ok(Parsed::Command { consumed }) => {
                found.push((at + consumed, parser.args(&bytes[at..]).to_owned()));
                at += consumed;
            }
            Ok(Parsed::Nothing { consumed }) => at += consumed,
            Ok(Parsed::Incomplete) => break,
            other => panic!("no command: {other:?}"),
        }
    }
    found
}

/// The writes of a node's shards, by batch number.
#[derive(Default)]
pub(crate) struct Writes {
    batches: BTreeMap<u64, Vec<WrittenCommand>>,
    /// For each batch number `n`, the data set after applying all batches below `n`.
    states: BTreeMap<u64, Rc<State>>,
    /// The numbers of the batches that follow unlogged writes, each with the data set at that point.
    restarts: BTreeMap<u64, Rc<State>>,
    state: State,
}

impl Writes {
    /// Records a batch that has just been numbered.
    pub(crate) fn record_batch(&mut self, batch: &LogBatch) {
        let mut written = Vec::new();
        for (db, bytes) in batch.iter() {
            written.extend(commands(bytes).into_iter().map(|(_, words)| WrittenCommand { db, words }));
        }
        for WrittenCommand { db, words } in &written {
            if !matches!(words.args().get(0), b"MULTI" | b"EXEC") {
                Effect::all(*db, &words.args()).into_iter().for_each(|effect| effect.apply(&mut self.state));
            }
        }
        self.batches.insert(batch.number, written);
        self.states.insert(batch.number + 1, Rc::new(self.state.clone()));
    }

    /// Records that the batches from `number` on start from `state`.
    pub(crate) fn restart(&mut self, number: u64, state: State) {
        self.state = state;
        let state = Rc::new(self.state.clone());
        self.restarts.insert(number, Rc::clone(&state));
        self.states.insert(number, state);
    }

    /// Returns the data after all batches so far.
    pub(crate) fn state(&self) -> &State {
        &self.state
    }
}

/// The part of a replication stream that was written under one replication ID.
struct Segment {
    /// The node that wrote it.
    author: usize,
    parent: Option<String>,
    start: u64,
    bytes: Vec<u8>,
    states: BTreeMap<u64, Rc<State>>,
}

#[derive(Default)]
pub(crate) struct Truth {
    histories: BTreeMap<String, Segment>,
}

impl Truth {
    /// Returns the data at `offset` of a history. The offset must be a command boundary.
    pub(crate) fn at(&self, id: &str, offset: u64) -> Option<&Rc<State>> {
        let segment = self.histories.get(id)?;
        match &segment.parent {
            Some(parent) if offset < segment.start => self.at(parent, offset),
            _ => segment.states.get(&offset),
        }
    }

    /// Returns the data at every offset in `from..=to`.
    pub(crate) fn between(&self, id: &str, from: u64, to: u64) -> Vec<&Rc<State>> {
        let Some(segment) = self.histories.get(id) else { return Vec::new() };
        let mut states: Vec<_> = segment.states.range(from..=to.max(from)).map(|(_, state)| state).collect();
        if let Some(parent) = segment.parent.as_ref().filter(|_| from < segment.start) {
            states.extend(self.between(parent, from, to.min(segment.start)));
        }
        states
    }

    /// Whether a history has `bytes` right after `offset`.
    pub(crate) fn has(&self, id: &str, offset: u64, bytes: &[u8]) -> bool {
        let Some(segment) = self.histories.get(id) else { return false };
        let before = segment.start.saturating_sub(offset).min(bytes.len() as u64) as usize;
        let (inherited, own) = bytes.split_at(before);
        let from = (offset + before as u64).saturating_sub(segment.start) as usize;
        let shared = match &segment.parent {
            Some(parent) => inherited.is_empty() || self.has(parent, offset, inherited),
            None => inherited.is_empty(),
        };
        shared && segment.bytes.get(from..from + own.len()) == Some(own)
    }

    /// Whether two histories are identical up to `offset`.
    pub(crate) fn agree_up_to(&self, a: &str, b: &str, offset: u64) -> bool {
        self.owner(a, offset) == self.owner(b, offset)
    }

    /// Returns the ID under which the byte before `offset` was written.
    fn owner<'a>(&'a self, id: &'a str, offset: u64) -> &'a str {
        match self.histories.get(id) {
            Some(Segment { parent: Some(parent), start, .. }) if offset <= *start => self.owner(parent, offset),
            _ => id,
        }
    }

    /// Returns the node that wrote a history.
    pub(crate) fn author(&self, id: &str) -> Option<usize> {
        self.histories.get(id).map(|segment| segment.author)
    }

    fn segment_mut(&mut self, id: &str) -> &mut Segment {
        self.histories.get_mut(id).expect("a history is recorded from its beginning")
    }
}

/// Follows a primary's stream and records it in the oracle.
pub(crate) struct Recorder {
    id: String,
    /// The offset up to which the stream has been read.
    read: u64,
    at: u64,
    unread: Vec<u8>,
    /// The number of the next batch that is expected in the stream.
    number: u64,
    number_since: u64,
    expected: VecDeque<WrittenCommand>,
    selected: Option<u16>,
    in_block: bool,
    state: State,
}

impl Recorder {
    /// Starts recording at the stream's current offset.
    pub(crate) fn begin(maker: usize, stream: &Stream, writes: &Writes, truth: &mut Truth) -> Recorder {
        let (history, number) = (stream.history(), stream.next_number());
        let (id, at) = (history.id().to_owned(), history.offset());
        let parent = history.second().filter(|(_, valid_to)| *valid_to == at + 1).map(|(id, _)| id.to_owned());
        let state = writes.states.get(&number).expect("the data is recorded for each batch number");
        let states = BTreeMap::from([(at, Rc::clone(state))]);
        let segment = Segment { author: maker, parent, start: at, bytes: Vec::new(), states };
        assert!(truth.histories.insert(id.clone(), segment).is_none(), "history {id} begins again");
        Recorder {
            id,
            read: at,
            at,
            unread: Vec::new(),
            number,
            number_since: at,
            expected: VecDeque::new(),
            selected: None,
            in_block: false,
            state: (**state).clone(),
        }
    }

    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    /// Corrects the expected data after the write logs were off, because the batches from `number` on start from data
    /// that includes unlogged writes.
    pub(crate) fn on_log_restarted(&mut self, number: u64, writes: &Writes, truth: &mut Truth) {
        if self.number == number {
            let state = &writes.states[&number];
            self.state = (**state).clone();
            for (_, segment) in truth.segment_mut(&self.id).states.range_mut(self.number_since..) {
                *segment = Rc::clone(state);
            }
        }
    }

    /// Reads and checks the stream's new bytes.
    pub(crate) fn read(&mut self, stream: &Stream, writes: &Writes, truth: &mut Truth) {
        let backlog = stream.bytes().expect("a stream that is recorded has bytes");
        assert_eq!(backlog.end(), stream.offset(), "offsets count what is in the backlog");
        if self.read == backlog.end() {
            return;
        }
        let mut out = Out::default();
        backlog.read(self.read, usize::MAX, &mut out);
        let bytes = out.to_vec();
        self.read = backlog.end();
        truth.segment_mut(&self.id).bytes.extend_from_slice(&bytes);
        self.unread.extend_from_slice(&bytes);
        let mut from = 0;
        for (end, words) in commands(&self.unread) {
            self.at += (end - from) as u64;
            from = end;
            self.command(words, writes);
            if !self.in_block {
                truth.segment_mut(&self.id).states.insert(self.at, Rc::new(self.state.clone()));
            }
        }
        self.unread.drain(..from);
    }

    fn command(&mut self, words: OwnedArgs, writes: &Writes) {
        let args = words.args();
        match args.get(0) {
            b"PING" | b"REPLCONF" => return,
            b"SELECT" => {
                self.selected = std::str::from_utf8(args.get(1)).ok().and_then(|db| db.parse().ok());
                return;
            }
            _ => {}
        }
        let db = self.selected.expect("a database is selected before the first command");
        if self.expected.is_empty() {
            let batch = writes.batches.get(&self.number);
            self.expected.extend(batch.into_iter().flatten().cloned());
        }
        let written = WrittenCommand { db, words: args.to_owned() };
        assert_eq!(Some(&written), self.expected.front(), "batch {} of {}", self.number, self.id);
        self.expected.pop_front();
        match args.get(0) {
            b"MULTI" => self.in_block = true,
            b"EXEC" => self.in_block = false,
            _ => Effect::all(db, &args).into_iter().for_each(|effect| effect.apply(&mut self.state)),
        }
        if self.expected.is_empty() {
            self.number += 1;
            self.number_since = self.at;
            match writes.restarts.get(&self.number) {
                Some(state) => self.state = (**state).clone(),
                None => assert_eq!(self.state, *writes.states[&self.number], "after batch {}", self.number - 1),
            }
        }
    }
}
