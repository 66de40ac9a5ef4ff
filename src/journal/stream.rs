//! The replication stream, which turns the writes of all shards into bytes with offsets.
//!
//! A cut is the point in the stream at which a snapshot is taken.
//!
//! Invariants
//! - The backlog ends at the history's offset.
//! - Every command is preceded by a SELECT of its database. The SELECT is repeated after every point where a replica
//!   may start reading after a snapshot.
//! - While a cut is awaited, the start offset of every new batch is recorded and none of these batches is dropped.
//! - No byte that a [`Follower`] needs is dropped, and the stream is on while it has a follower.
//!
//! Without a backlog the stream is off: nothing is written and the offset does not advance. The first follower or cut
//! turns it on. It stays on after the last follower leaves, for replicas that reconnect, until [`Stream::free`]
//! (`repl-backlog-ttl`).

use std::mem::take;

use bytes::Bytes;
use slab::Slab;

use super::backlog::{Backlog, MAX_COPY_BYTES};
use super::history::{History, Refusal};
use super::log::LogBatch;
use super::merge::Merge;
use super::packed::Packed;
use crate::base::random::random_hex;
use crate::base::swarm::threshold;
use crate::base::transit;
use crate::resp::write_command;

/// A batch of at least this size that uses only one database is moved into the backlog without copying. A copy has no spare
/// capacity, so a smaller batch is moved only while the control executor is behind.
const LARGE_BATCH_BYTES: usize = 32 << 10;

/// Where in the stream a snapshot was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CutAt {
    /// The snapshot contains exactly the writes of the journal batches below this number.
    Number(u64),
    /// On a replica: the snapshot contains everything up to `offset`, and the stream continues in database `db`.
    Offset { offset: u64, db: u32 },
}

/// The state needed to find the stream offset of a snapshot that has been requested.
struct PendingCut {
    /// The number of the batch at `begins[0]`.
    number: u64,
    /// The start offset of each batch merged since the request.
    begins: Vec<u64>,
    /// The offset when the snapshot was requested.
    from: u64,
    /// The number of the first batch after the snapshot. `None` until the shards have reported it.
    at: Option<u64>,
}

/// A registered reader of the stream. It must be released with [`Stream::unregister`].
#[derive(Debug)]
#[must_use]
pub struct Follower(usize);

pub struct Stream {
    history: History,
    merge: Merge,
    backlog: Option<Backlog>,
    backlog_bytes: u64,
    /// Whether the backlog can serve partial resyncs. False while the backlog exists only for a snapshot that the
    /// shards have not started yet.
    live: bool,
    /// The stream's current database; `None` forces a SELECT before the next command.
    selected: Option<u16>,
    awaited: Option<PendingCut>,
    /// Batch bytes merged since the last [`Stream::take_merged`].
    merged: usize,
    packed: Vec<Packed>,
    /// For each registered reader, the offset from which it needs the stream.
    followers: Slab<u64>,
}

impl Stream {
    pub fn new(id: String, backlog_bytes: u64) -> Stream {
        Stream {
            history: History::new(id),
            merge: Merge::default(),
            backlog: None,
            backlog_bytes,
            live: false,
            selected: None,
            awaited: None,
            merged: 0,
            packed: Vec::new(),
            followers: Slab::new(),
        }
    }

    pub fn history(&self) -> &History {
        &self.history
    }

    /// Returns the backlog, if there is one that can serve partial resyncs.
    pub fn backlog(&self) -> Option<&Backlog> {
        self.backlog.as_ref().filter(|_| self.live)
    }

    pub fn offset(&self) -> u64 {
        self.history.offset()
    }

    /// Returns the number of the next journal batch to be merged into the stream.
    pub fn next_number(&self) -> u64 {
        self.merge.next_number()
    }

    pub fn set_backlog_bytes(&mut self, bytes: u64) {
        self.backlog_bytes = bytes;
        if let Some(backlog) = &mut self.backlog {
            backlog.set_size(bytes);
        }
    }

    pub fn take_merged(&mut self) -> usize {
        take(&mut self.merged)
    }

    /// Takes the compressed pieces of the batches that have been merged since the last call.
    pub(crate) fn take_packed(&mut self) -> impl Iterator<Item = Packed> {
        self.packed.drain(..)
    }

    // Input

    /// Adds a shard's batch to the stream. Returns the stream offset of the pending snapshot, if this batch makes it
    /// known.
    pub fn push(&mut self, batch: Box<LogBatch>) -> Option<u64> {
        self.merge.push(batch);
        let mut cut = self.cut_is_next();
        while let Some(batch) = self.merge.pop() {
            self.merged += batch.bytes.len();
            self.append_batch(*batch);
            cut = cut.or(self.cut_is_next());
        }
        cut
    }

    fn append_batch(&mut self, mut batch: LogBatch) {
        if let Some(awaited) = &mut self.awaited {
            assert_eq!(awaited.number + awaited.begins.len() as u64, batch.number, "a pending cut has missed a batch");
            awaited.begins.push(self.history.offset());
            // A replica may start reading at this batch after the pending snapshot, so repeat the SELECT.
            self.selected = None;
        }
        if self.backlog.is_none() || batch.is_empty() {
            return;
        }
        let is_moved =
            batch.runs.len() == 1 && (batch.prepared.is_some() || batch.bytes.len() >= threshold!(LARGE_BATCH_BYTES));
        let is_borrowed = batch.bytes.len() > threshold!(MAX_COPY_BYTES);
        let borrowed = is_borrowed.then(|| transit::share_counted(take(&mut batch.bytes), take(&mut batch.transit)));
        let (mut packed, mut from) = (batch.prepared.into_iter().flat_map(|done| done.packed).peekable(), 0);
        for run in &batch.runs {
            self.select(run.db);
            let base = self.offset() - from as u64;
            while let Some(mut piece) = packed.next_if(|piece| piece.span.end <= run.end as u64) {
                piece.span = base + piece.span.start..base + piece.span.end;
                self.packed.push(piece);
            }
            match &borrowed {
                Some(bytes) => self.append_borrowed(bytes.slice(from..run.end)),
                None if is_moved => self.append_owned(take(&mut batch.bytes)),
                None => self.append(&batch.bytes[from..run.end]),
            }
            from = run.end;
        }
    }

    fn select(&mut self, db: u16) {
        if self.selected != Some(db) {
            self.selected = Some(db);
            let mut command = Vec::new();
            let digits = db.to_string();
            write_command(&mut command, 2, [&b"SELECT"[..], digits.as_bytes()].into_iter());
            self.append(&command);
        }
    }

    /// Appends whole commands, or on a replica any bytes of its primary's stream.
    pub fn append(&mut self, bytes: &[u8]) {
        if let Some(backlog) = &mut self.backlog {
            backlog.append(bytes);
            self.history.advance(bytes.len() as u64);
        }
    }

    /// Appends a large part of the stream without copying it.
    pub(crate) fn append_borrowed(&mut self, bytes: Bytes) {
        if let Some(backlog) = &mut self.backlog {
            self.history.advance(bytes.len() as u64);
            backlog.append_borrowed(bytes);
        }
    }

    /// Appends bytes whose allocation the backlog keeps if it has a suitable size.
    pub(crate) fn append_owned(&mut self, bytes: Vec<u8>) {
        if let Some(backlog) = &mut self.backlog {
            self.history.advance(bytes.len() as u64);
            backlog.append_owned(bytes);
        }
    }

    /// Forces a SELECT before the next command, for a replica that starts reading here.
    pub fn select_again(&mut self) {
        self.selected = None;
    }

    // Snapshot positions

    /// Starts recording the offset of each batch, because a snapshot has been requested and any later batch may be the
    /// first one after it.
    pub fn await_cut(&mut self) {
        if self.backlog.is_none() {
            // Take a new replication ID. The offset did not count the writes made while there was no backlog, so no
            // replica may resync partially with the old ID.
            self.history.renew(random_hex());
            self.backlog = Some(Backlog::new(self.backlog_bytes, self.history.offset()));
            self.live = false;
        }
        self.awaited =
            Some(PendingCut { number: self.merge.next_number(), begins: Vec::new(), from: self.offset(), at: None });
    }

    /// Records where the snapshot was taken. Returns the offset if already known; otherwise [`Stream::push`] returns
    /// it.
    pub fn cut(&mut self, at: CutAt) -> Option<u64> {
        let awaited = self.awaited.as_mut()?;
        self.live = true;
        match at {
            CutAt::Offset { offset, .. } => {
                self.awaited = None;
                Some(offset)
            }
            CutAt::Number(number) => {
                let place = number.checked_sub(awaited.number).expect("a cut is never earlier than its request");
                if let Some(offset) = awaited.begins.get(place as usize) {
                    let offset = *offset;
                    self.awaited = None;
                    return Some(offset);
                }
                awaited.at = Some(number);
                self.cut_is_next()
            }
        }
    }

    /// Returns the stream offset of the pending snapshot, if all batches before the snapshot have just been merged.
    fn cut_is_next(&mut self) -> Option<u64> {
        if self.awaited.as_ref()?.at? != self.merge.next_number() {
            return None;
        }
        self.awaited = None;
        self.selected = None;
        Some(self.history.offset())
    }

    /// Stops waiting for the offset of a requested snapshot.
    pub fn cancel_cut(&mut self) {
        self.awaited = None;
        if !self.live && !self.is_followed() {
            self.backlog = None;
        }
    }

    // Followers

    /// Adds a follower that needs the stream from `offset` on.
    pub fn register(&mut self, offset: u64) -> Follower {
        if self.backlog.is_none() {
            self.start_backlog();
        }
        Follower(self.followers.insert(offset))
    }

    pub fn unregister(&mut self, follower: Follower) {
        self.followers.remove(follower.0);
    }

    /// Moves a reader of the stream to `offset`, registering it if necessary. An `offset` of `None` unregisters the
    /// reader.
    pub fn update_follower(&mut self, follower: &mut Option<Follower>, offset: Option<u64>) {
        if let Some(old) = follower.take() {
            self.unregister(old);
        }
        *follower = offset.map(|offset| self.register(offset));
    }

    /// Returns the offset from which a registered reader needs the stream.
    pub fn position(&self, follower: &Follower) -> u64 {
        self.followers[follower.0]
    }

    /// Returns the lowest offset that must be kept. This includes the offset at which a pending snapshot was requested,
    /// because its readers will start there or later.
    fn lowest_needed_offset(&self) -> Option<u64> {
        let cut = self.awaited.as_ref().map(|awaited| awaited.from);
        self.followers.iter().map(|(_, offset)| *offset).chain(cut).min()
    }

    /// Whether a registered reader or a pending snapshot still needs the stream.
    pub fn is_followed(&self) -> bool {
        self.lowest_needed_offset().is_some()
    }

    // Roles

    /// Frees a backlog that has long been unused. Also takes a new replication ID, because the shards' write logs will
    /// be turned off and the offset will miss later writes.
    pub fn free(&mut self) {
        debug_assert!(!self.is_followed());
        self.history.renew(random_hex());
        self.backlog = None;
        self.live = false;
    }

    /// Starts a new history because the node has become a primary.
    pub fn promote(&mut self) {
        self.promote_as(random_hex());
    }

    /// Starts a new history with the replication ID `id`, because the node has become a primary.
    pub(crate) fn promote_as(&mut self, id: String) {
        self.history.shift(id);
        self.selected = None;
        if self.backlog.is_none() {
            self.start_backlog();
        }
    }

    /// Takes the replication ID and offset of a data set that has replaced this node's, and starts an empty backlog
    /// there.
    pub fn adopt(&mut self, id: String, offset: u64) {
        self.awaited = None;
        self.history.adopt(id, offset);
        self.start_backlog();
    }

    /// Continues the history under `id` from `offset` on. Returns whether the ID changed.
    pub fn follow(&mut self, id: &str, offset: u64) -> bool {
        let before = self.history.id().to_owned();
        self.history.follow(id, offset);
        if self.backlog.is_none() {
            self.start_backlog();
        }
        self.history.id() != before
    }

    fn start_backlog(&mut self) {
        self.backlog = Some(Backlog::new(self.backlog_bytes, self.history.offset()));
        self.live = true;
    }

    // Output

    /// Checks whether a replica can resume at byte `asked` of history `id`, and returns its offset.
    pub fn can_continue(&self, id: &[u8], asked: i64) -> Result<u64, Refusal> {
        let kept = self.backlog().map(|backlog| (backlog.start() + 1, backlog.end() + 1));
        self.history.can_continue(id, asked, kept)
    }

    /// Returns the backlog for reading. Unlike [`Stream::backlog`], this includes a backlog that was created for a
    /// pending snapshot.
    pub fn bytes(&self) -> Option<&Backlog> {
        self.backlog.as_ref()
    }

    /// Drops the bytes that exceed the backlog size and that no registered reader needs.
    pub fn trim(&mut self) {
        debug_assert!(self.backlog.is_some() || !self.is_followed(), "the stream is off while it has a follower");
        let needed = self.lowest_needed_offset().unwrap_or(self.offset());
        if let Some(backlog) = &mut self.backlog {
            assert_eq!(backlog.end(), self.history.offset(), "the backlog does not end at the stream's offset");
            backlog.trim(needed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_follower_limits_trimming() {
        let mut stream = Stream::new(random_hex(), 0);
        stream.append(b"nobody follows");
        assert_eq!(stream.offset(), 0);
        let (slow, mut quick) = (stream.register(0), Some(stream.register(0)));
        stream.append(&vec![0; 4 << 20]);
        let kept_from = |stream: &mut Stream| {
            stream.trim();
            stream.backlog().unwrap().start()
        };
        stream.update_follower(&mut quick, Some(1 << 20));
        assert_eq!(kept_from(&mut stream), 0);
        stream.unregister(slow);
        assert_eq!(kept_from(&mut stream), 1 << 20);
        stream.update_follower(&mut quick, None);
        assert!(!stream.is_followed() && kept_from(&mut stream) > 3 << 20);
    }

    #[test]
    fn an_empty_batch_takes_a_number_and_adds_no_bytes() {
        let batch = |number, db, bytes: &[u8]| {
            let mut batch = Box::new(LogBatch { number, ..LogBatch::default() });
            batch.append(db, bytes);
            batch
        };
        let mut stream = Stream::new(random_hex(), 1 << 20);
        let _follower = stream.register(0);
        stream.push(batch(0, 0, b"a"));
        let offset = stream.offset();
        stream.push(batch(3, 0, b"b"));
        stream.push(batch(1, 5, b""));
        assert_eq!((stream.next_number(), stream.offset()), (2, offset));
        stream.push(Box::new(LogBatch { number: 2, ..LogBatch::default() }));
        assert_eq!((stream.next_number(), stream.offset()), (4, offset + 1), "no SELECT was added");
        stream.await_cut();
        stream.push(batch(4, 0, b""));
        stream.push(batch(5, 0, b"c"));
        assert_eq!(stream.cut(CutAt::Number(5)), Some(offset + 1));
    }

    #[test]
    fn a_cut_that_waits_for_batches_keeps_the_stream_on() {
        let mut stream = Stream::new(random_hex(), 0);
        stream.await_cut();
        assert_eq!(stream.cut(CutAt::Number(stream.next_number() + 1)), None);
        assert!(stream.is_followed());
    }
}
