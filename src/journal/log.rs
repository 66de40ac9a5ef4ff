//! The write log of one shard: propagated commands on their way to the control executor.
//!
//! Invariants
//! - The log holds only complete RESP commands, in the form that replicas execute.
//! - A batch is closed and numbered before any reply or message of its tick is sent. A write that depends on an
//!   observed earlier write therefore gets a higher number.
//! - All shards take batch numbers from one counter, without gaps: every numbered batch is sent.
//! - While the log is held, no batch is closed and new commands accumulate in the open batch.
//!
//! Knows nothing about offsets, which are assigned when batches are merged.

use std::ops::Range;

use super::backlog::{MAX_COPY_BYTES, MIN_BLOCK_BYTES, wastes_capacity};
use super::packed::Packed;
pub use super::sequencer::Sequencer;
use crate::base::provisional::Provisional;
use crate::base::swarm::threshold;
use crate::base::transit::Transit;
use crate::resp::{Args, write_command};

/// The writes of one shard during one tick.
#[derive(Debug, Default)]
pub struct LogBatch {
    /// The batch's position in the global order of all shards' batches, starting at 0.
    pub number: u64,
    /// Concatenated RESP commands.
    pub bytes: Vec<u8>,
    /// The database of each group of consecutive commands, in the order of `bytes`.
    pub runs: Vec<Run>,
    /// The number of clients that the shard answered in the batch's tick, as a measure of its load.
    pub clients: usize,
    /// The ID of the first of these clients, or 0.
    pub first_client: u64,
    /// Set by [`LogBatch::prepare`]. It is boxed because few batches have it.
    pub(crate) prepared: Option<Box<Prepared>>,
    pub(crate) transit: Transit,
}

#[derive(Debug)]
pub(crate) struct Prepared {
    /// Compressed copies of parts of the batch, in order.
    pub packed: Vec<Packed>,
}

/// The owner of a clone must count its bytes as in transit.
impl Clone for LogBatch {
    fn clone(&self) -> LogBatch {
        LogBatch {
            bytes: self.bytes.clone(),
            runs: self.runs.clone(),
            prepared: None,
            transit: Transit::default(),
            ..*self
        }
    }
}

/// Consecutive commands in the same database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    pub db: u16,
    /// The offset in the batch's bytes at which these commands end.
    pub end: usize,
}

impl LogBatch {
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Makes room for `bytes` more bytes of commands.
    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(bytes);
        self.count();
    }

    /// Appends bytes of whole commands in a database.
    pub fn append(&mut self, db: usize, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        self.end_run(db);
    }

    /// Appends one command, usually as the exact bytes that its client sent.
    pub fn command(&mut self, db: usize, args: &Args<'_>) {
        match args.clean_frame() {
            Some(frame) => self.bytes.extend_from_slice(frame),
            None => write_command(&mut self.bytes, args.len(), (0..args.len()).map(|i| args.get(i))),
        }
        self.end_run(db);
    }

    /// Appends one command made of `words`.
    pub fn words(&mut self, db: usize, words: &[&[u8]]) {
        write_command(&mut self.bytes, words.len(), words.iter().copied());
        self.end_run(db);
    }

    /// Appends all commands of another batch.
    pub fn extend(&mut self, other: &LogBatch) {
        let mut from = 0;
        for run in &other.runs {
            self.append(run.db.into(), &other.bytes[from..run.end]);
            from = run.end;
        }
    }

    /// Appends the commands between two marks of another batch.
    #[inline]
    pub(crate) fn extend_range(&mut self, other: &LogBatch, Range { start, end }: Range<LogMark>) {
        let mut from = start.bytes;
        for run in &other.runs[other.runs.partition_point(|run| run.end <= start.bytes)..] {
            let to = run.end.min(end.bytes);
            if from == to {
                break;
            }
            self.append(run.db.into(), &other.bytes[std::mem::replace(&mut from, to)..to]);
        }
    }

    /// Appends the writes of a MULTI block or script. Several commands are wrapped in MULTI and EXEC.
    #[inline]
    pub fn append_block(&mut self, LogBlock { writes, count, .. }: &LogBlock) {
        let (Some(first), Some(last)) = (writes.runs.first(), writes.runs.last()) else { return };
        if *count > 1 {
            self.words(first.db.into(), &[b"MULTI"]);
        }
        self.extend(writes);
        if *count > 1 {
            self.words(last.db.into(), &[b"EXEC"]);
        }
    }

    /// Does the work per byte for a control executor that is behind, so that it need not copy or compress the batch.
    #[cold]
    pub(crate) fn prepare(&mut self, compresses: bool) {
        let is_block = self.bytes.len() >= MIN_BLOCK_BYTES && self.runs.len() == 1;
        if is_block && wastes_capacity(&self.bytes) {
            self.bytes.shrink_to_fit();
            self.count();
        }
        let packed = if compresses { self.pack() } else { Vec::new() };
        self.prepared = (is_block || !packed.is_empty()).then(|| Box::new(Prepared { packed }));
    }

    /// Removes all commands.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.runs.clear();
        debug_assert!(self.prepared.is_none(), "only a finished batch is prepared");
    }

    /// Iterates over the groups of consecutive commands in the same database. Yields each group's database and bytes.
    pub fn iter(&self) -> impl Iterator<Item = (u16, &[u8])> {
        let mut from = 0;
        self.runs.iter().map(move |run| (run.db, &self.bytes[std::mem::replace(&mut from, run.end)..run.end]))
    }

    #[inline]
    fn count(&mut self) {
        self.transit.cover([self.bytes.capacity()]);
    }

    fn end_run(&mut self, db: usize) {
        self.count();
        let (db, end) = (db as u16, self.bytes.len());
        match self.runs.last_mut() {
            Some(run) if run.db == db => run.end = end,
            _ => self.runs.push(Run { db, end }),
        }
    }
}

/// The writes of one MULTI block or script, which replicas also execute atomically.
#[derive(Debug, Default)]
pub struct LogBlock {
    writes: LogBatch,
    count: usize,
    /// The data that the writes have added.
    growth: Provisional,
}

/// A position between two commands of a [`LogBlock`] or a [`LogBatch`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogMark {
    bytes: usize,
    count: usize,
}

impl LogBlock {
    /// Lets the data that the block has stored so far count towards `maxmemory`. Dropping the block does that too.
    #[inline]
    pub(crate) fn count_growth(&mut self) {
        self.growth = Provisional::default();
    }

    pub fn bytes(&self) -> usize {
        self.writes.bytes.len()
    }

    #[inline]
    pub fn end(&self) -> LogMark {
        LogMark { bytes: self.bytes(), count: self.count }
    }

    pub fn extend(&mut self, other: &LogBlock) {
        self.writes.extend(&other.writes);
        self.count += other.count;
    }

    /// Appends the commands between two marks of another block.
    pub fn extend_range(&mut self, other: &LogBlock, range: Range<LogMark>) {
        self.count += range.end.count - range.start.count;
        self.writes.extend_range(&other.writes, range);
    }

    /// Adds `count` commands, which `write` appends.
    #[inline]
    pub fn enter(&mut self, count: usize, write: impl FnOnce(&mut LogBatch)) {
        self.count += count;
        write(&mut self.writes);
    }

    /// Removes all commands, and frees the buffer if it has grown large.
    #[inline]
    pub fn clear(&mut self) {
        self.writes.clear();
        self.writes.bytes.shrink_to(MAX_PREALLOCATED_BYTES);
        self.writes.count();
        self.count = 0;
    }
}

/// The limit on logged bytes that the control executor has not merged yet. Above it, shards stop reading from writing
/// clients until the amount has dropped to half the limit.
pub const BACKPRESSURE_BYTES: usize = 16 << 20;

/// Former name of [`BACKPRESSURE_BYTES`].
#[deprecated(note = "use `BACKPRESSURE_BYTES`")]
pub const BEHIND_BYTES: usize = BACKPRESSURE_BYTES;

/// The most buffer capacity that is reserved in advance for the next batch.
const MAX_PREALLOCATED_BYTES: usize = 256 << 10;

/// The write log of one shard.
#[derive(Debug, Default)]
pub struct Log {
    on: bool,
    held: bool,
    open: LogBatch,
    /// The writes of the MULTI block or script that is running.
    block: Option<LogBlock>,
}

impl Log {
    /// Whether writes must be logged.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.on
    }

    /// Turns the log on or off. Turning it off discards the batch that is being filled, so call [`Log::close`] first to
    /// keep those writes.
    pub fn set_enabled(&mut self, on: bool) {
        self.on = on;
        if !on {
            self.open = LogBatch::default();
            self.block = None;
        }
    }

    /// Keeps the current batch open until [`Log::release`].
    pub fn hold(&mut self) {
        self.held = true;
    }

    pub fn release(&mut self) {
        self.held = false;
    }

    pub fn is_held(&self) -> bool {
        self.held
    }

    /// Logs `count` commands in one database, which `write` appends. Several commands are wrapped in MULTI and EXEC.
    /// The log must be on.
    #[inline]
    pub fn enter(&mut self, count: usize, write: impl FnOnce(&mut LogBatch)) {
        debug_assert!(self.on);
        match &mut self.block {
            Some(block) => block.enter(count, write),
            None if count == 1 => write(&mut self.open),
            None => {
                let mut block = LogBlock { count, ..LogBlock::default() };
                write(&mut block.writes);
                self.enter_block(block);
            }
        }
    }

    /// Starts or resumes collecting the writes of a MULTI block or script. Further commands are appended to `block`.
    #[inline]
    pub fn begin_block(&mut self, block: LogBlock) {
        self.block.insert(block).growth.resume();
    }

    /// Whether the writes of a MULTI block or script are being collected.
    #[inline]
    pub fn is_in_block(&self) -> bool {
        self.block.is_some()
    }

    /// Moves the commands of the batch that is being filled to the end of `batch`.
    pub fn move_open_to(&mut self, batch: &mut LogBatch) {
        batch.extend(&self.open);
        self.open.clear();
    }

    /// Returns the end of the batch that is being filled.
    #[inline]
    pub(crate) fn open_end(&self) -> LogMark {
        LogMark { bytes: self.open.bytes.len(), count: 0 }
    }

    /// Exchanges the batch that is being filled for an empty one, without copying its commands.
    pub(crate) fn swap_open(&mut self, empty: &mut LogBatch) {
        debug_assert!(empty.is_empty(), "writes would be logged twice");
        std::mem::swap(&mut self.open, empty);
    }

    /// Stops collecting the writes of a MULTI block or script, and returns them.
    pub fn leave_block(&mut self) -> LogBlock {
        let mut block = self.block.take().unwrap_or_default();
        block.growth.suspend();
        block
    }

    /// Logs the collected writes of a MULTI block or script, unless the log has been turned off meanwhile.
    pub fn enter_block(&mut self, block: LogBlock) {
        if self.on {
            self.open.append_block(&block);
        }
    }

    /// Whether [`Log::close`] would return a batch.
    #[inline]
    pub fn is_waiting(&self) -> bool {
        !self.open.is_empty() && !self.held
    }

    /// Closes the batch that is being filled, gives it the next batch number, and returns it. Returns `None` if the
    /// batch is empty or the log is held.
    pub fn close(&mut self, sequencer: &Sequencer) -> Option<Box<LogBatch>> {
        if !self.is_waiting() {
            return None;
        }
        debug_assert_eq!(
            self.open.runs.last().map(|run| run.end),
            Some(self.open.bytes.len()),
            "a write has no database"
        );
        let keep = self.open.bytes.capacity().min(MAX_PREALLOCATED_BYTES);
        let mut batch = Box::new(std::mem::take(&mut self.open));
        if batch.bytes.len() > threshold!(MAX_COPY_BYTES) {
            // The backlog keeps this allocation.
            batch.bytes.shrink_to_fit();
            batch.count();
        }
        // Preallocate the next batch, because a busy shard usually writes about as much as in the previous tick.
        self.open.reserve(keep.min(batch.bytes.len()));
        sequencer.submit(&batch);
        batch.number = sequencer.reserve();
        Some(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::parser::{Limits, Parsed, Parser};

    #[test]
    fn commands_of_one_database_are_one_run() {
        let mut batch = LogBatch::default();
        batch.words(0, &[b"SET", b"a", b"1"]);
        batch.words(0, &[b"DEL", b"a"]);
        batch.words(3, &[b"SET", b"b", b""]);
        batch.words(0, &[b"DEL", b"c"]);
        let runs: Vec<(u16, &[u8])> = batch.iter().collect();
        assert_eq!(
            runs,
            [
                (0, &b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n*2\r\n$3\r\nDEL\r\n$1\r\na\r\n"[..]),
                (3, b"*3\r\n$3\r\nSET\r\n$1\r\nb\r\n$0\r\n\r\n"),
                (0, b"*2\r\n$3\r\nDEL\r\n$1\r\nc\r\n"),
            ]
        );
        let mut other = LogBatch::default();
        other.words(3, &[b"DEL", b"x"]);
        other.extend(&batch);
        assert_eq!(other.iter().map(|(db, _)| db).collect::<Vec<_>>(), [3, 0, 3, 0]);
    }

    /// A command is logged verbatim only if it is well formed, so that bad line ends are not propagated.
    #[test]
    fn a_command_is_written_as_clients_should_send_it() {
        let clean: &[u8] = b"*3\r\n$3\r\nset\r\n$1\r\na\r\n$0\r\n\r\n";
        let sloppy: &[u8] = b"*3\r\n$3\rxset__$1\r\na\r\n$0\r\n__";
        let inline: &[u8] = b"set  'a' \"\"\r\n";
        for bytes in [clean, sloppy, inline] {
            let mut parser = Parser::default();
            assert_eq!(parser.parse(bytes, &Limits::default()), Ok(Parsed::Command { consumed: bytes.len() }));
            let mut batch = LogBatch::default();
            batch.command(7, &parser.args(bytes));
            assert_eq!(batch.iter().collect::<Vec<_>>(), [(7, clean)]);
        }
    }

    #[test]
    fn only_a_block_of_several_commands_is_wrapped_in_multi_exec() {
        let mut log = Log::default();
        log.set_enabled(true);
        log.begin_block(LogBlock::default());
        log.enter(1, |batch| batch.words(0, &[b"DEL", b"a"]));
        let block = log.leave_block();
        log.enter(1, |batch| batch.words(0, &[b"DEL", b"between"]));
        log.begin_block(block);
        log.enter(1, |batch| batch.words(1, &[b"DEL", b"b"]));
        let block = log.leave_block();
        log.enter_block(block);
        log.enter_block(LogBlock::default());
        log.enter(2, |batch| batch.append(1, b"(two)"));
        let sequencer = Sequencer::default();
        let batch = log.close(&sequencer).expect("has commands");
        let text: Vec<(u16, String)> =
            batch.iter().map(|(db, bytes)| (db, String::from_utf8_lossy(bytes).replace("\r\n", " "))).collect();
        let expected = [
            (0, "*2 $3 DEL $7 between *1 $5 MULTI *2 $3 DEL $1 a "),
            (1, "*2 $3 DEL $1 b *1 $4 EXEC *1 $5 MULTI (two)*1 $4 EXEC "),
        ];
        assert_eq!(text, expected.map(|(db, text)| (db, text.to_owned())));
    }

    #[test]
    fn a_block_is_dropped_if_the_log_is_turned_off_meanwhile() {
        let (mut log, sequencer) = (Log::default(), Sequencer::default());
        log.set_enabled(true);
        log.begin_block(LogBlock::default());
        log.enter(1, |batch| batch.words(0, &[b"PUBLISH", b"a", b"b"]));
        let block = log.leave_block();
        log.set_enabled(false);
        log.enter_block(block);
        log.set_enabled(true);
        assert!(log.close(&sequencer).is_none());
    }

    #[test]
    fn held_writes_keep_their_order_after_release() {
        let sequencer = Sequencer::default();
        let mut logs = [Log::default(), Log::default()];
        logs.iter_mut().for_each(|log| log.set_enabled(true));
        logs[0].hold();
        logs[0].enter(1, |batch| batch.words(0, &[b"DEL", b"a"]));
        assert!(logs[0].close(&sequencer).is_none());
        logs[1].enter(1, |batch| batch.words(0, &[b"DEL", b"b"]));
        assert_eq!(logs[1].close(&sequencer).map(|batch| batch.number), Some(0));
        logs[0].release();
        let batch = logs[0].close(&sequencer).expect("was held");
        assert_eq!((batch.number, sequencer.next()), (1, 2));
        assert!(logs[0].close(&sequencer).is_none());
    }

    #[test]
    fn writers_wait_until_half_is_merged() {
        let sequencer = Sequencer::default();
        let mut log = Log::default();
        log.set_enabled(true);
        let part = vec![b'x'; BACKPRESSURE_BYTES / 4];
        for _ in 0..5 {
            log.enter(1, |batch| batch.append(0, &part));
            assert!(log.close(&sequencer).is_some());
        }
        assert!(sequencer.must_pause_writers() && sequencer.must_keep_waiting());
        assert!(!sequencer.merged(part.len()) && !sequencer.merged(part.len()));
        assert!(!sequencer.must_pause_writers() && sequencer.must_keep_waiting());
        assert!(sequencer.merged(part.len()), "a shard is waiting");
        assert!(!sequencer.must_keep_waiting());
    }
}
