//! When the append-only file is written and synced (`appendfsync`). It follows the journal's stream, and hands what is due to threads.
//!
//! Invariants
//! - the file has the stream's bytes, all of them from the place of its base on, in their order
//! - nothing is forgotten here before the file has it on disk for certain. After an error it is handed over once more
//! - few hand-overs at a time: what comes meanwhile goes together with the next
//! - a new base and the increment behind it meet at the cut of the base's snapshot, exactly

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::aof_threads::{AofThreads, Done, Job, Names, Outcome, SYNCS, Sync};
use crate::config::AppendFsync;
use crate::journal::stream::Stream;
use crate::persistence::{Annotation, AppendOnly, Disk};
use crate::rdb::StreamPosition;
use crate::resp::Out;
use crate::runtime::Signal;

/// The most that is handed over at once.
const MOST_BYTES: u64 = 8 << 20;
/// The ends of batches are remembered at least this far apart.
const MARK_BYTES: u64 = 256 << 10;
/// From so much on it is handed over at once, whoever waits for it or not.
const MANY_BYTES: u64 = 1 << 20;
/// How long less than that waits where nobody does.
const GATHER: Duration = Duration::from_millis(100);

/// Syncs overlap only on a disk that takes longer than this for one. On a quicker one that makes the groups smaller, and costs more processor time than it
/// saves waiting.
const SLOW_SYNC: Duration = Duration::from_millis(2);
/// `appendfsync everysec`.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// `appendfsync no`: what is not on disk is kept in memory, so it cannot be left to the kernel for ever.
const LAZY_SYNC_INTERVAL: Duration = Duration::from_secs(30);
const LAZY_SYNC_BYTES: u64 = 32 << 20;
/// A write or a sync that takes longer than this holds up who writes.
const LATE_SYNC: Duration = Duration::from_secs(2);
/// So much may wait for the thread; it is kept in memory.
pub const MOST_WAITING_BYTES: u64 = 64 << 20;
/// Replicas do not wait longer than that for what clients have been told of.
const SLOW_WRITE: Duration = Duration::from_millis(200);
/// How soon is tried again what has failed.
const RETRY: Duration = Duration::from_millis(500);

/// What was handed over and is not answered.
struct Flight {
    ticket: u64,
    /// Where it ends in the stream, which is the end of all batches below the number.
    end: u64,
    number: u64,
    syncs: bool,
    /// Nothing is handed over before its answer.
    is_alone: bool,
    began: Instant,
}

/// What is to be done before anything is appended behind an error.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Repair {
    None,
    Wanted,
    /// It is under way, or has failed, and is tried again then.
    Later(Instant),
}

/// Where a new base and the stream behind it are to meet.
enum Meeting {
    None,
    /// At this offset or later.
    Awaited {
        from: u64,
    },
    At {
        offset: u64,
        head: Vec<u8>,
    },
}

pub struct AofWriter {
    threads: AofThreads,
    /// The first is the oldest.
    flights: VecDeque<Flight>,
    tickets: u64,
    /// The file counts: what is appended to it survives.
    pub is_whole: bool,
    /// It follows the stream; before its first base is cut, and while the data are another node's, it does not.
    pub follows: bool,
    /// The stream up to there is with the thread, or in the file; and on disk.
    given: u64,
    synced: u64,
    /// All batches below this are on disk.
    pub synced_number: u64,
    meeting: Meeting,
    /// The number of the base that is being written, or of the next one.
    base: u64,
    given_at: Instant,
    synced_at: Instant,
    /// How long a sync takes: a moving average.
    sync_time: Duration,
    noted_s: u64,
    /// Where the last hand-over ended that ended with a whole command. Only there may a note follow.
    whole_end: u64,
    /// Ends of batches beyond what was handed over, each with the number of the next batch; not all of them.
    marks: VecDeque<(u64, u64)>,
    /// The history that the file has been told of last.
    id: String,
    /// The last hand-over was [`Annotation::Closed`].
    is_closed: bool,
    /// Why the last hand-over has failed, and when to try again.
    pub failed: Option<(String, Instant)>,
    repair: Repair,
    pub size: u64,
    pub base_size: u64,
}

impl AofWriter {
    /// Goes on with these files, which have the stream up to `offset`; without them it begins with a base that is to be written.
    pub fn start(
        before: Option<JoinHandle<()>>,
        signal: Arc<Signal>,
        files: Option<AppendOnly<Disk>>,
        names: Names,
        offset: u64,
    ) -> std::io::Result<AofWriter> {
        let (size, base_size) = files.as_ref().map_or((0, 0), |files| (files.size(), files.base_size()));
        let has_files = files.is_some();
        let now = Instant::now();
        Ok(AofWriter {
            threads: AofThreads::start(before, signal, files, names, offset)?,
            flights: VecDeque::new(),
            tickets: 0,
            is_whole: has_files,
            follows: has_files,
            given: offset,
            synced: offset,
            synced_number: 0,
            meeting: Meeting::None,
            base: 0,
            given_at: now,
            synced_at: now,
            sync_time: Duration::ZERO,
            noted_s: 0,
            whole_end: offset,
            marks: VecDeque::new(),
            id: String::new(),
            is_closed: false,
            failed: None,
            repair: Repair::None,
            size,
            base_size,
        })
    }

    /// Ends it, once the rest of the stream is written and synced; the next one begins behind that.
    pub fn end(mut self, stream: &Stream) -> JoinHandle<()> {
        self.append_rest(stream);
        self.close();
        self.threads.end()
    }

    /// Hands over all that the file lacks of the stream. Only before [`Self::end`] or [`Self::suspend`].
    pub fn append_rest(&mut self, stream: &Stream) {
        if let Some(backlog) = stream.bytes().filter(|_| self.is_whole && self.repair == Repair::None) {
            let mut out = Out::default();
            backlog.read(self.given, usize::MAX, &mut out);
            self.give(Job::Append { note: Vec::new(), out, at: stream.offset(), sync: Sync::Yes });
            (self.given, self.whole_end) = (stream.offset(), stream.offset());
        }
    }

    /// Marks the end of what this node has appended, unless the file cannot take a note now. Appending may resume afterwards.
    pub fn close(&mut self) {
        let is_sound = self.is_whole && self.failed.is_none() && self.repair == Repair::None;
        if self.is_closed || !is_sound || self.given != self.whole_end {
            return;
        }
        let mut note = Vec::new();
        Annotation::Closed.write(&mut note);
        self.give_in_turn(Job::Append { note, out: Out::default(), at: self.given, sync: Sync::Yes }, 0, true);
        self.is_closed = true;
        // The next append begins with its position.
        self.id.clear();
    }

    /// What of the stream is not on disk for certain begins there.
    pub fn needs(&self) -> Option<u64> {
        match self.meeting {
            _ if self.follows => Some(self.synced),
            Meeting::At { offset, .. } => Some(offset),
            Meeting::None | Meeting::Awaited { .. } => None,
        }
    }

    /// How far replicas may be: not beyond what this node finds again if its process ends, or its machine where clients wait for the disk, too. A disk that
    /// fails or is slow does not keep from them what clients have been told of.
    pub fn sendable(&self, policy: AppendFsync) -> u64 {
        let is_slow = || {
            let holds_up = |flight: &&Flight| flight.is_alone || flight.end > self.threads.written();
            self.flights.iter().find(holds_up).is_some_and(|flight| flight.began.elapsed() > SLOW_WRITE)
        };
        match policy {
            _ if !self.is_whole || !self.follows || self.failed.is_some() => u64::MAX,
            AppendFsync::Always => self.synced,
            AppendFsync::Everysec | AppendFsync::No if is_slow() => u64::MAX,
            AppendFsync::Everysec | AppendFsync::No => self.threads.written(),
        }
    }

    /// Whether who writes has to wait for the disk.
    pub fn is_late(&self, stream: &Stream) -> bool {
        let unwritten = stream.offset().saturating_sub(self.threads.written());
        let is_slow = self.flights.front().is_some_and(|flight| flight.began.elapsed() > LATE_SYNC);
        is_slow || (self.follows && self.is_whole && unwritten > MOST_WAITING_BYTES)
    }

    /// Bytes that the file does not have yet.
    pub fn behind(&self, stream: &Stream) -> u64 {
        if self.follows { stream.offset().saturating_sub(self.synced) } else { 0 }
    }

    /// Whether nothing is to be done, as far as the disk takes it.
    pub fn is_at_rest(&self, stream: &Stream) -> bool {
        let has_failed = self.failed.is_some() && self.repair != Repair::Wanted;
        self.flights.is_empty() && (has_failed || self.behind(stream) == 0)
    }

    pub fn is_syncing(&self) -> bool {
        self.flights.iter().any(|flight| flight.syncs)
    }

    /// Hands over a job that the stream does not wait for.
    fn give(&mut self, job: Job) {
        self.tickets += 1;
        self.threads.give(self.tickets, job);
    }

    /// One that the stream waits for, and that ends where `given` is now.
    fn give_in_turn(&mut self, job: Job, number: u64, syncs: bool) {
        let is_alone = !matches!(job, Job::Append { .. });
        self.give(job);
        let now = Instant::now();
        self.given_at = now;
        self.is_closed = false;
        self.flights.push_back(Flight { ticket: self.tickets, end: self.given, number, syncs, is_alone, began: now });
    }

    // A new base

    /// The cut of a new base is awaited: what comes from here on may belong behind it.
    pub fn await_cut(&mut self, from: u64) {
        self.meeting = Meeting::Awaited { from };
    }

    /// It is there.
    pub fn cut(&mut self, position: StreamPosition<'_>) {
        let mut head = Vec::new();
        Annotation::Position(position).write(&mut head);
        self.meeting = Meeting::At { offset: position.offset, head };
    }

    pub fn finish_base(&mut self) {
        self.give(Job::FinishBase { base: self.base });
    }

    /// Nothing comes of the base.
    pub fn abandon_base(&mut self) {
        self.meeting = Meeting::None;
        self.base += 1;
        self.follows &= self.is_whole;
        self.give(Job::AbandonBase);
    }

    /// The data are not those that the file has any more: it ends here, and begins anew with the next base.
    pub fn suspend(&mut self) {
        self.close();
        self.meeting = Meeting::None;
        self.base += 1;
        (self.is_whole, self.follows) = (false, false);
        self.failed = None;
    }

    // The stream

    /// Remembers that a batch ends where the stream is now.
    fn mark(&mut self, stream: &Stream) {
        let here = (stream.offset(), stream.next_number());
        // Those of another history mean nothing.
        if self.marks.back().is_some_and(|(offset, _)| *offset > here.0) {
            self.marks.clear();
        }
        let is_close = self.marks.iter().nth_back(1).is_some_and(|(offset, _)| here.0 - offset < MARK_BYTES);
        if is_close || self.marks.back().is_some_and(|(offset, _)| *offset == here.0) {
            self.marks.pop_back();
        }
        self.marks.push_back(here);
    }

    /// The last remembered end of a batch up to `limit` that is not handed over: offset, and number of the next batch.
    fn take_mark(&mut self, limit: u64) -> Option<(u64, u64)> {
        let mut last = None;
        while let Some(mark) = self.marks.front().copied().filter(|(offset, _)| *offset <= limit) {
            self.marks.pop_front();
            last = Some(mark).filter(|(offset, _)| *offset > self.given || *offset == limit);
        }
        last
    }

    /// Hands over what is due. `hurries`: somebody waits for it. `note_s`: the time is to be noted if another second has begun.
    pub fn pump(&mut self, stream: &Stream, policy: AppendFsync, hurries: bool, note_s: Option<u64>) {
        self.mark(stream);
        if self.follows && self.synced == stream.offset() {
            // Also batches that were never appended, as the base has them.
            self.synced_number = stream.next_number();
        }
        // Where nobody waits for a sync, one at a time does; appends go on beside it.
        let most = match policy {
            AppendFsync::Always if self.sync_time > SLOW_SYNC => SYNCS,
            AppendFsync::Always => 1,
            AppendFsync::Everysec | AppendFsync::No => 1 + usize::from(self.is_syncing()),
        };
        let is_full = self.flights.len() >= most || self.flights.back().is_some_and(|flight| flight.is_alone);
        if is_full || self.repair != Repair::None {
            return self.repair();
        }
        if self.failed.as_ref().is_some_and(|(_, at)| at.elapsed() < RETRY) {
            return;
        }
        let end = match &mut self.meeting {
            Meeting::None => stream.offset(),
            Meeting::Awaited { from } => *from,
            Meeting::At { offset, head } if !self.follows || self.given >= *offset => {
                if !self.flights.is_empty() {
                    return;
                }
                let (at, head) = (*offset, std::mem::take(head));
                self.meeting = Meeting::None;
                let base = self.base;
                let job = if self.follows { Job::Increment { head, at, base } } else { Job::Begin { head, at, base } };
                (self.given, self.follows) = (at, true);
                self.synced = if self.is_whole { self.synced } else { at };
                self.whole_end = at;
                return self.give_in_turn(job, 0, true);
            }
            Meeting::At { offset, .. } => *offset,
        };
        if !self.follows {
            return;
        }
        let pending = end.saturating_sub(self.given);
        let unsynced = end.saturating_sub(self.synced);
        let is_sync_due = unsynced > 0
            && match policy {
                AppendFsync::Always => true,
                AppendFsync::Everysec | AppendFsync::No if self.is_syncing() => false,
                AppendFsync::Everysec => self.synced_at.elapsed() >= SYNC_INTERVAL,
                AppendFsync::No => self.synced_at.elapsed() >= LAZY_SYNC_INTERVAL || unsynced >= LAZY_SYNC_BYTES,
            };
        // Only a sync shows that the disk works again.
        let syncs = is_sync_due || self.failed.is_some();
        let is_asked = hurries || matches!(self.meeting, Meeting::At { .. });
        let is_due = syncs || is_asked || pending >= MANY_BYTES || self.given_at.elapsed() >= GATHER;
        if !is_due || (pending == 0 && (!syncs || self.is_syncing())) {
            return;
        }
        // To the end of a batch, or it would be known too late that it is on disk. One that is larger goes in parts.
        let limit = end.min(self.given + MOST_BYTES);
        let mark = self.take_mark(limit);
        let until = mark.map_or(limit, |(offset, _)| offset);
        let (start, mut out, mut note) = (self.given, Out::default(), Vec::new());
        let most = usize::try_from(until - start).unwrap_or(usize::MAX);
        let taken = stream.bytes().map_or(0, |backlog| backlog.read(start, most, &mut out));
        self.given += taken as u64;
        let may_note = taken > 0 && start == self.whole_end;
        if may_note && self.id != stream.history().id() {
            self.id = stream.history().id().to_owned();
            Annotation::Position(StreamPosition { db: 0, replication_id: &self.id, offset: start }).write(&mut note);
        }
        if let Some(unix_s) = note_s.filter(|unix_s| may_note && *unix_s != self.noted_s) {
            self.noted_s = unix_s;
            Annotation::Time { unix_s }.write(&mut note);
        }
        let mark = mark.filter(|(offset, _)| *offset == self.given);
        if mark.is_some() {
            self.whole_end = self.given;
        }
        let number = mark.map_or(0, |(_, number)| number);
        let sync = match policy {
            _ if !syncs => Sync::No,
            AppendFsync::Always => Sync::Yes,
            AppendFsync::Everysec | AppendFsync::No => Sync::Late,
        };
        self.give_in_turn(Job::Append { note, out, at: self.given, sync }, number, syncs);
    }

    /// Gives what puts right the state behind an error, once that is all that is left to do.
    fn repair(&mut self) {
        let is_due = match self.repair {
            Repair::None => false,
            Repair::Wanted => true,
            Repair::Later(at) => at <= Instant::now(),
        };
        if is_due && self.flights.is_empty() {
            self.repair = Repair::Later(Instant::now() + RETRY);
            self.give_in_turn(Job::Recover, 0, false);
        }
    }

    /// What the thread has done.
    pub fn done(&mut self) -> Vec<Done> {
        self.threads.done()
    }

    /// Whether that is about the base that is being written, and not one that was given up.
    pub fn is_of_base(&self, done: &Done) -> bool {
        done.base == Some(self.base)
    }

    /// Takes account of it. Whether more is on disk than before.
    pub fn take(&mut self, done: &Done) -> bool {
        (self.size, self.base_size) = (done.size, done.base_size);
        let Some(at) = self.flights.iter().position(|flight| flight.ticket == done.ticket) else { return false };
        let Some(Flight { end, number, syncs, began, .. }) = self.flights.remove(at) else { return false };
        if done.is_broken && self.repair == Repair::None {
            self.repair = Repair::Wanted;
        }
        match &done.result {
            Ok(Outcome::Recovered(offset)) => {
                self.given = *offset;
                // The notes may be gone, too.
                self.id.clear();
                self.repair = Repair::None;
                false
            }
            Ok(_) => {
                if !done.is_broken && self.repair == Repair::None {
                    self.failed = None;
                }
                if syncs {
                    // It was begun when everything before had been appended.
                    self.synced = self.synced.max(end);
                    self.synced_number = self.synced_number.max(number);
                    self.synced_at = self.synced_at.max(began);
                    self.sync_time = (self.sync_time * 7 + done.took) / 8;
                }
                syncs
            }
            Err(error) => {
                self.id.clear();
                if done.is_broken {
                    self.failed = Some((error.clone(), Instant::now()));
                }
                false
            }
        }
    }
}
