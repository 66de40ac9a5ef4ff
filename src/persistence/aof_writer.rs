//! Decides when the append-only file is written and synced (`appendfsync`). It follows the journal's stream and submits
//! jobs to the I/O threads. `control/persistence/aof.rs` drives the writer, and `shard/data/reply_gate/` holds
//! replies back under `always`.
//!
//! Invariants
//! - The file holds all bytes of the stream from its base's position on, in order.
//! - Bytes stay in the backlog until they are synced. After an error they are submitted again.
//! - Few jobs are in flight at a time. Bytes that arrive meanwhile are grouped into the next job.
//! - A new base and its first increment meet exactly at the cut of the base's snapshot.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::annotations::position_annotation;
use super::aof_threads::{AofThreads, Completion, FileEnd, Job, MAX_CONCURRENT_SYNCS, Names, Outcome, Sync};
use super::checksums::Checksum;
use super::patch::Patch;
use crate::base::transit::{self, Headroom, SMALL_BYTES};
use crate::config::AppendFsync;
use crate::journal::stream::Stream;
use crate::persistence::{Annotation, AppendOnly, Disk};
use crate::rdb::StreamPosition;
use crate::resp::Out;
use crate::runtime::Signal;

/// The maximum size of one append job.
const MAX_APPEND_BYTES: u64 = 8 << 20;
/// The minimum distance, in bytes of the replication stream, between two batch boundaries recorded in
/// [`AofWriter::marks`].
const MIN_MARK_DISTANCE_BYTES: u64 = 256 << 10;
/// When this many bytes are pending, they are written immediately, even if no client or replica waits for them.
const FLUSH_THRESHOLD_BYTES: u64 = 1 << 20;
/// How long small amounts of pending data are collected before they are written, if no client or replica waits for
/// them.
const BATCH_DELAY: Duration = Duration::from_millis(100);

/// Several syncs run concurrently only if a sync takes longer than this. On a faster disk, concurrent syncs would each
/// cover fewer writes, and the extra CPU time would outweigh the shorter wait.
const CONCURRENT_SYNC_THRESHOLD: Duration = Duration::from_millis(2);
/// The interval between syncs under `appendfsync everysec`.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between syncs under `appendfsync no`. Even this policy syncs, because the replication backlog keeps all
/// bytes in memory until they are synced.
const LAZY_SYNC_INTERVAL: Duration = Duration::from_secs(30);
const MAX_UNSYNCED_BYTES: u64 = 32 << 20;
/// Clients' write commands are paused while a file write or sync has been running for longer than this.
const MAX_IO_TIME_BEFORE_WRITE_PAUSE: Duration = Duration::from_secs(2);
/// The limit on stream bytes that wait in memory to be written to the file. Above it, writing clients are paused.
pub const MAX_PENDING_BYTES: u64 = 64 << 20;

/// Former name of [`MAX_PENDING_BYTES`].
#[deprecated(note = "use `MAX_PENDING_BYTES`")]
pub const MOST_WAITING_BYTES: u64 = MAX_PENDING_BYTES;
/// Replicas normally receive a command only after it is written to the file. If a write takes longer than this, they
/// receive it anyway.
const MAX_REPLICA_WAIT_FOR_WRITE: Duration = Duration::from_millis(200);
/// The delay before a failed job is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// A job that was submitted and has not completed.
struct InFlightJob {
    ticket: u64,
    /// The stream offset at which the job's data ends. All journal batches with a number below the `number` field end
    /// at or before this offset.
    end: u64,
    number: u64,
    syncs: bool,
    /// Whether no other job may be submitted until this one completes.
    is_exclusive: bool,
    began: Instant,
}

/// The state of the recovery that must precede any append after an error.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RepairState {
    None,
    Wanted,
    /// The recovery job is running or has failed. After a failure, it is retried at this time.
    Later(Instant),
}

/// The offset in the replication stream at which a new base file ends and its first incremental file starts.
enum BaseBoundary {
    None,
    /// The snapshot for the base has not started yet. It will start at offset `from` or later.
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
    /// Jobs in flight, oldest first.
    in_flight: VecDeque<InFlightJob>,
    tickets: u64,
    /// Whether the append-only file has a complete base file. Only then does appended data survive a restart.
    pub has_base: bool,
    /// Whether the stream is being appended to the file. False before the snapshot for the first base has started, and
    /// while the data set is being replaced by another node's.
    pub follows: bool,
    /// The stream offsets up to which bytes are submitted and synced.
    submitted: u64,
    synced: u64,
    /// All journal batches with a lower number are on disk.
    pub synced_number: u64,
    base_cut: BaseBoundary,
    /// The sequence number that identifies the base file being written, or the next one, in jobs and their completions.
    base: u64,
    submitted_at: Instant,
    synced_at: Instant,
    /// How long a sync takes: a moving average.
    sync_time: Duration,
    noted_s: u64,
    /// The most recent end offset of a job that falls between two commands in the stream. An annotation may be inserted
    /// only at such an offset.
    command_boundary: u64,
    /// Offsets at which unsubmitted journal batches end, each with the number of the next batch. Not every batch is
    /// listed. Append jobs end at these offsets where possible.
    marks: VecDeque<(u64, u64)>,
    /// The replication ID last written to the file.
    id: String,
    /// Whether the last job wrote [`Annotation::Closed`].
    is_closed: bool,
    /// The error of the last job, and the time of the failure, from which the retry delay is measured.
    pub failed: Option<(String, Instant)>,
    repair: RepairState,
    pub size: u64,
    pub base_size: u64,
}

impl AofWriter {
    /// Starts a writer that appends to `files`, which contain the replication stream up to `offset`. If `files` is
    /// `None`, a base file must be written first.
    pub fn start(
        before: Option<JoinHandle<()>>,
        signal: Arc<Signal>,
        files: Option<AppendOnly<Disk>>,
        names: Names,
        offset: u64,
    ) -> std::io::Result<AofWriter> {
        AofWriter::start_at(before, signal, files, names, FileEnd::new("", offset, Checksum::default()))
    }

    /// Starts a writer like [`Self::start`], without reading the part of the last file that `end` has a checksum of.
    pub(crate) fn start_at(
        before: Option<JoinHandle<()>>,
        signal: Arc<Signal>,
        files: Option<AppendOnly<Disk>>,
        names: Names,
        end: FileEnd,
    ) -> std::io::Result<AofWriter> {
        let offset = end.offset();
        let (size, base_size) = files.as_ref().map_or((0, 0), |files| (files.size(), files.base_size()));
        let has_files = files.is_some();
        let now = Instant::now();
        Ok(AofWriter {
            threads: AofThreads::start(before, signal, files, names, end)?,
            in_flight: VecDeque::new(),
            tickets: 0,
            has_base: has_files,
            follows: has_files,
            submitted: offset,
            synced: offset,
            synced_number: 0,
            base_cut: BaseBoundary::None,
            base: 0,
            submitted_at: now,
            synced_at: now,
            sync_time: Duration::ZERO,
            noted_s: 0,
            command_boundary: offset,
            marks: VecDeque::new(),
            id: String::new(),
            is_closed: false,
            failed: None,
            repair: RepairState::None,
            size,
            base_size,
        })
    }

    /// Stops the writer once the rest of the stream is written and synced. The next writer joins the returned handle
    /// first.
    pub fn end(mut self, stream: &Stream) -> JoinHandle<()> {
        self.append_rest(stream);
        self.close();
        self.threads.end()
    }

    /// Submits a job that appends and syncs the rest of the replication stream. Call it only before [`Self::end`] or
    /// [`Self::suspend`].
    pub fn append_rest(&mut self, stream: &Stream) {
        if stream.bytes().is_none() || !self.has_base || self.repair != RepairState::None {
            return;
        }
        let first_end = self.stop_at_new_id(stream, stream.offset());
        if first_end < stream.offset() {
            self.append_and_sync(stream, first_end);
        }
        self.append_and_sync(stream, stream.offset());
    }

    /// Submits the stream up to `at`, which is the end of a command.
    fn append_and_sync(&mut self, stream: &Stream, at: u64) {
        let (note, out) = self.take_commands(stream, at, None);
        self.submit(Job::Append { note, out, at, is_whole: true, sync: Sync::Yes });
        self.submitted = at;
        self.command_boundary = at;
    }

    /// Lowers a job's `limit` to the offset at which the stream's replication ID begins, if the job starts inside a
    /// command. The next job can then annotate that ID.
    fn stop_at_new_id(&mut self, stream: &Stream, limit: u64) -> u64 {
        match stream.history().ancestors().next() {
            Some((_, end)) if end == self.submitted => self.command_boundary = end,
            Some((_, end)) if end > self.submitted && self.submitted != self.command_boundary => return limit.min(end),
            Some(_) | None => {}
        }
        limit
    }

    /// Returns the annotations and the stream's bytes for a job that ends at `until`, and counts them as submitted.
    fn take_commands(&mut self, stream: &Stream, until: u64, note_s: Option<u64>) -> (Vec<u8>, Out) {
        let (offset, mut note, mut out) = (self.submitted, Vec::new(), Out::default());
        let max_bytes = usize::try_from(until.saturating_sub(offset)).unwrap_or(usize::MAX);
        self.submitted += stream.bytes().map_or(0, |backlog| backlog.read(offset, max_bytes, &mut out)) as u64;
        if self.submitted > offset && offset == self.command_boundary {
            // Without this, a restart would take the writes of a promoted node for those of its former primary.
            if self.id != stream.history().id() {
                self.id = stream.history().id().to_owned();
                Annotation::Position(StreamPosition { db: 0, replication_id: &self.id, offset }).write(&mut note);
            }
            if let Some(unix_s) = note_s.filter(|unix_s| *unix_s != self.noted_s) {
                self.noted_s = unix_s;
                Annotation::Time { unix_s }.write(&mut note);
            }
        }
        (note, out)
    }

    /// Writes a `#REPL-END` annotation to mark the end of this node's appends. Does nothing if the file has failed, has
    /// no base, or ends in the middle of a command. Appending may resume afterwards.
    pub fn close(&mut self) {
        let is_sound = self.has_base && self.failed.is_none() && self.repair == RepairState::None;
        if self.is_closed || !is_sound || self.submitted != self.command_boundary {
            return;
        }
        let mut note = Vec::new();
        Annotation::Closed.write(&mut note);
        self.submit_tracked(
            Job::Append { note, out: Out::default(), at: self.submitted, is_whole: true, sync: Sync::Yes },
            0,
            true,
        );
        self.is_closed = true;
        // Forget the ID, so that the next append starts with a `#REPL:` annotation.
        self.id.clear();
    }

    /// Returns the first stream offset that is not yet safely on disk.
    pub fn needed_offset(&self) -> Option<u64> {
        match self.base_cut {
            _ if self.follows => Some(self.synced),
            BaseBoundary::At { offset, .. } => Some(offset),
            BaseBoundary::None | BaseBoundary::Awaited { .. } => None,
        }
    }

    /// Returns the offset up to which the stream may be sent to replicas.
    ///
    /// Replicas must not receive data that this node would lose in a process crash (or, with `appendfsync always`, in a
    /// power loss). The limit is lifted if the disk fails or is slow, so that replicas still receive acknowledged
    /// writes.
    pub fn sendable(&self, policy: AppendFsync) -> u64 {
        let is_slow = || {
            let holds_up = |flight: &&InFlightJob| flight.is_exclusive || flight.end > self.threads.written();
            self.in_flight
                .iter()
                .find(holds_up)
                .is_some_and(|flight| flight.began.elapsed() > MAX_REPLICA_WAIT_FOR_WRITE)
        };
        match policy {
            _ if !self.has_base || !self.follows || self.failed.is_some() => u64::MAX,
            AppendFsync::Always => self.synced,
            AppendFsync::Everysec | AppendFsync::No if is_slow() => u64::MAX,
            AppendFsync::Everysec | AppendFsync::No => self.threads.written(),
        }
    }

    /// Whether writing clients must pause, because a write or sync is taking too long or too many bytes wait to be
    /// written.
    pub fn is_lagging(&self, stream: &Stream) -> bool {
        let unwritten = stream.offset().saturating_sub(self.threads.written());
        let is_slow = self.longest_wait() > Some(MAX_IO_TIME_BEFORE_WRITE_PAUSE);
        let is_too_much =
            unwritten > SMALL_BYTES as u64 && unwritten > MAX_PENDING_BYTES.min(Headroom::now().half() as u64);
        is_slow || (self.follows && self.has_base && is_too_much)
    }

    /// Whether writing clients must pause until a sync lets the stream free its bytes.
    pub(crate) fn lacks_memory(&self, stream: &Stream) -> bool {
        self.failed.is_none() && !transit::may_queue(self.unsynced_bytes(stream) as usize)
    }

    /// Returns the age of the oldest job in flight.
    pub(crate) fn longest_wait(&self) -> Option<Duration> {
        self.in_flight.front().map(|flight| flight.began.elapsed())
    }

    /// Returns the number of stream bytes that are not synced yet.
    pub fn unsynced_bytes(&self, stream: &Stream) -> u64 {
        if self.follows { stream.offset().saturating_sub(self.synced) } else { 0 }
    }

    /// Returns whether no job is in flight, and either everything is synced or the disk is failing.
    pub fn is_idle(&self, stream: &Stream) -> bool {
        let has_failed = self.failed.is_some() && self.repair != RepairState::Wanted;
        self.in_flight.is_empty() && (has_failed || self.unsynced_bytes(stream) == 0)
    }

    pub fn is_syncing(&self) -> bool {
        self.in_flight.iter().any(|flight| flight.syncs)
    }

    /// Whether the next job must wait for a job in flight.
    pub(crate) fn is_full(&self, policy: AppendFsync) -> bool {
        // Only under `appendfsync always` do clients wait for syncs. Otherwise one sync at a time is enough, and one
        // append may run beside it.
        let max_jobs = match policy {
            AppendFsync::Always if self.sync_time > CONCURRENT_SYNC_THRESHOLD => MAX_CONCURRENT_SYNCS,
            AppendFsync::Always => 1,
            AppendFsync::Everysec | AppendFsync::No => 1 + usize::from(self.is_syncing()),
        };
        self.in_flight.len() >= max_jobs || self.in_flight.back().is_some_and(|flight| flight.is_exclusive)
    }

    /// Returns how long a sync takes, if the whole stream is synced and the disk is so fast that syncs do not overlap.
    pub(crate) fn idle_sync_time(&self, stream: &Stream) -> Option<Duration> {
        let is_synced = self.has_base && self.in_flight.is_empty() && self.synced == stream.offset();
        (is_synced && self.sync_time <= CONCURRENT_SYNC_THRESHOLD).then_some(self.sync_time)
    }

    /// Submits a job without tracking it as in flight.
    fn submit(&mut self, job: Job) {
        self.tickets += 1;
        self.threads.submit(self.tickets, job);
    }

    /// Submits a job that ends at the current `submitted` offset, and tracks it as in flight.
    fn submit_tracked(&mut self, job: Job, number: u64, syncs: bool) {
        let is_alone = !matches!(job, Job::Append { .. });
        self.submit(job);
        let now = Instant::now();
        self.submitted_at = now;
        self.is_closed = false;
        self.in_flight.push_back(InFlightJob {
            ticket: self.tickets,
            end: self.submitted,
            number,
            syncs,
            is_exclusive: is_alone,
            began: now,
        });
    }

    // A new base

    /// Notes that the snapshot for a new base file is about to start. Stream bytes after `from` are held back, because
    /// they may belong to the next incremental file.
    pub fn await_cut(&mut self, from: u64) {
        self.base_cut = BaseBoundary::Awaited { from };
    }

    /// Records the stream position at which the snapshot for the new base file was taken.
    pub fn cut(&mut self, position: StreamPosition<'_>) {
        let mut head = Vec::new();
        Annotation::Position(position).write(&mut head);
        self.base_cut = BaseBoundary::At { offset: position.offset, head };
    }

    pub fn finish_base(&mut self) {
        self.submit(Job::FinishBase { base: self.base });
    }

    /// Abandons the base file that is being written.
    pub fn abandon_base(&mut self) {
        self.base_cut = BaseBoundary::None;
        self.base += 1;
        self.follows &= self.has_base;
        self.submit(Job::AbandonBase);
    }

    /// Stops appending, because the data set has been replaced. Appending resumes in a new append-only file when the
    /// next base snapshot starts.
    pub fn suspend(&mut self) {
        self.close();
        self.base_cut = BaseBoundary::None;
        self.base += 1;
        (self.has_base, self.follows) = (false, false);
        self.failed = None;
    }

    /// Continues a suspended file, which has had all data up to offset `from`, with `patch` and the new `stream`.
    pub(crate) fn resume_with(&mut self, patch: Patch, from: u64, stream: &Stream, db: u16) {
        let at = stream.offset();
        // The offsets of the old history mean nothing in the new one.
        self.in_flight.iter_mut().for_each(|flight| flight.end = at);
        self.marks.clear();
        (self.submitted, self.synced, self.command_boundary, self.follows) = (at, at, at, true);
        let head = position_annotation(stream.history().id(), at, db);
        self.submit_tracked(Job::Patch { patch, from, head, at }, 0, false);
    }

    // The stream

    /// Records in `marks` that a journal batch ends at the stream's current offset.
    fn record_batch_end(&mut self, stream: &Stream) {
        let here = (stream.offset(), stream.next_number());
        // If the stream's offset has moved backwards, the recorded batch ends belong to an earlier replication history.
        if self.marks.back().is_some_and(|(offset, _)| *offset > here.0) {
            self.marks.clear();
        }
        let is_close =
            self.marks.iter().nth_back(1).is_some_and(|(offset, _)| here.0 - offset < MIN_MARK_DISTANCE_BYTES);
        if is_close || self.marks.back().is_some_and(|(offset, _)| *offset == here.0) {
            self.marks.pop_back();
        }
        self.marks.push_back(here);
    }

    /// Removes the recorded ends of journal batches up to offset `limit`. Returns the last one, with the number of the
    /// batch after it, unless its bytes are already submitted.
    fn take_batch_end(&mut self, limit: u64) -> Option<(u64, u64)> {
        let mut last = None;
        while let Some(mark) = self.marks.front().copied().filter(|(offset, _)| *offset <= limit) {
            self.marks.pop_front();
            last = Some(mark).filter(|(offset, _)| *offset > self.submitted || *offset == limit);
        }
        last
    }

    /// Submits the writes and syncs that are due. `is_awaited` is whether a replica waits for the write. If `note_s`
    /// gives the current Unix time, a timestamp annotation is written whenever the second has changed.
    pub fn pump(&mut self, stream: &Stream, policy: AppendFsync, is_awaited: bool, note_s: Option<u64>) {
        self.record_batch_end(stream);
        if self.follows && self.synced == stream.offset() {
            // The whole stream is synced. This includes journal batches that were never appended, because the base file
            // contains their writes.
            self.synced_number = stream.next_number();
        }
        if self.is_full(policy) || self.repair != RepairState::None {
            return self.repair();
        }
        if self.failed.as_ref().is_some_and(|(_, at)| at.elapsed() < RETRY_DELAY) {
            return;
        }
        let end = match &mut self.base_cut {
            BaseBoundary::None => stream.offset(),
            BaseBoundary::Awaited { from } => *from,
            BaseBoundary::At { offset, head } if !self.follows || self.submitted >= *offset => {
                if !self.in_flight.is_empty() {
                    return;
                }
                let (at, head) = (*offset, std::mem::take(head));
                self.base_cut = BaseBoundary::None;
                let base = self.base;
                let job = if self.follows { Job::Increment { head, at, base } } else { Job::Begin { head, at, base } };
                (self.submitted, self.follows) = (at, true);
                self.synced = if self.has_base { self.synced } else { at };
                self.command_boundary = at;
                return self.submit_tracked(job, 0, true);
            }
            BaseBoundary::At { offset, .. } => *offset,
        };
        if !self.follows {
            return;
        }
        let pending = end.saturating_sub(self.submitted);
        let unsynced = end.saturating_sub(self.synced);
        let is_sync_due = unsynced > 0
            && match policy {
                AppendFsync::Always => true,
                AppendFsync::Everysec | AppendFsync::No if self.is_syncing() => false,
                // The stream keeps these bytes in memory, and as many again may arrive during the sync.
                _ if unsynced as usize > SMALL_BYTES && unsynced as usize > Headroom::now().half() / 2 => true,
                AppendFsync::Everysec => self.synced_at.elapsed() >= SYNC_INTERVAL,
                AppendFsync::No => self.synced_at.elapsed() >= LAZY_SYNC_INTERVAL || unsynced >= MAX_UNSYNCED_BYTES,
            };
        // After a failure, always sync, because only a successful sync shows that the disk works again.
        let syncs = is_sync_due || self.failed.is_some();
        let is_asked = is_awaited || matches!(self.base_cut, BaseBoundary::At { .. });
        let is_due =
            syncs || is_asked || pending >= FLUSH_THRESHOLD_BYTES || self.submitted_at.elapsed() >= BATCH_DELAY;
        if !is_due || (pending == 0 && (!syncs || self.is_syncing())) {
            return;
        }
        // End the job at the end of a journal batch, because a batch that is split is reported as durable only after a
        // later job. A batch is split only if it exceeds the size limit of a job.
        let limit = self.stop_at_new_id(stream, end.min(self.submitted + MAX_APPEND_BYTES));
        let mark = self.take_batch_end(limit);
        let (note, out) = self.take_commands(stream, mark.map_or(limit, |(offset, _)| offset), note_s);
        let mark = mark.filter(|(offset, _)| *offset == self.submitted);
        if mark.is_some() {
            self.command_boundary = self.submitted;
        }
        let number = mark.map_or(0, |(_, number)| number);
        let sync = match policy {
            _ if !syncs => Sync::No,
            AppendFsync::Always => Sync::Yes,
            AppendFsync::Everysec | AppendFsync::No => Sync::AfterReport,
        };
        let is_whole = mark.is_some() || self.submitted == end;
        self.submit_tracked(Job::Append { note, out, at: self.submitted, is_whole, sync }, number, syncs);
    }

    /// Submits the recovery job once it is due and no other job is in flight.
    fn repair(&mut self) {
        let is_due = match self.repair {
            RepairState::None => false,
            RepairState::Wanted => true,
            RepairState::Later(at) => at <= Instant::now(),
        };
        if is_due && self.in_flight.is_empty() {
            self.repair = RepairState::Later(Instant::now() + RETRY_DELAY);
            self.submit_tracked(Job::Recover, 0, false);
        }
    }

    /// Returns the jobs that the I/O threads have completed.
    pub fn completions(&mut self) -> Vec<Completion> {
        self.threads.completions()
    }

    /// Whether the completed job `done` concerns the base file that is being written, rather than an abandoned one.
    pub fn is_for_current_base(&self, done: &Completion) -> bool {
        done.base == Some(self.base)
    }

    /// Processes a completed job. Returns whether it was a successful sync.
    pub fn on_completion(&mut self, done: &Completion) -> bool {
        (self.size, self.base_size) = (done.size, done.base_size);
        let Some(at) = self.in_flight.iter().position(|flight| flight.ticket == done.ticket) else { return false };
        let Some(InFlightJob { end, number, syncs, began, .. }) = self.in_flight.remove(at) else { return false };
        if done.is_broken && self.repair == RepairState::None {
            self.repair = RepairState::Wanted;
        }
        match &done.result {
            Ok(Outcome::Recovered(offset)) => {
                self.submitted = *offset;
                // The recovery may have truncated the last `#REPL:` annotation. Forget the replication ID, so that the
                // next append writes it again.
                self.id.clear();
                self.repair = RepairState::None;
                false
            }
            Ok(Outcome::Patched(has_patch)) => {
                self.follows &= has_patch;
                self.has_base = self.follows;
                true
            }
            Ok(_) => {
                if !done.is_broken && self.repair == RepairState::None {
                    self.failed = None;
                }
                if syncs {
                    // Everything up to this job's end is on disk, because its sync began after all earlier bytes had
                    // been appended.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::log::LogBatch;

    fn start(name: &str) -> (std::path::PathBuf, AofWriter) {
        let dir = std::env::temp_dir().join(format!("basalt-{name}-{}", std::process::id()));
        let files = AppendOnly::create(Disk::new(&dir), "d", "f", b"REDIS", b"").unwrap();
        let (signal, names) =
            (Arc::new(Signal::new().unwrap()), Names { folder: "d".into(), file: "f".into(), bounds: None });
        (dir, AofWriter::start(None, signal, Some(files), names, 0).unwrap())
    }

    #[test]
    fn the_last_writes_of_a_promoted_node_have_its_new_id() {
        // A command that is longer than a job is half written at the promotion.
        for (old_bytes, pumps) in [(0, 0), (MAX_APPEND_BYTES + 5, 0), (MAX_APPEND_BYTES + 5, 2)] {
            let (dir, mut writer) = start("promoted");
            let mut stream = Stream::new("a".repeat(40), 1 << 20);
            let _follower = stream.register(0);
            stream.append(&vec![b'o'; old_bytes as usize]);
            writer.pump(&stream, AppendFsync::No, true, None);
            stream.promote_as("b".repeat(40));
            stream.append(b"write");
            for _ in 0..pumps {
                while !writer.in_flight.is_empty() {
                    writer.completions().iter().for_each(|done| _ = writer.on_completion(done));
                }
                writer.pump(&stream, AppendFsync::No, true, None);
            }
            writer.end(&stream).join().unwrap();
            let text = std::fs::read_to_string(dir.join("d/f.1.incr.aof")).unwrap();
            let (_, rest) = text.split_once(&format!("#REPL:{}:{old_bytes}", "b".repeat(40))).expect("the new ID");
            assert!(rest.contains("write"), "{rest}");
            std::fs::remove_dir_all(dir).unwrap();
        }
    }

    #[test]
    fn empty_batches_count_as_synced_once_the_bytes_before_them_are() {
        let (dir, mut writer) = start("empty-batches");
        let mut stream = Stream::new("a".repeat(40), 1 << 20);
        let _follower = stream.register(0);
        let mut push = |writer: &mut AofWriter, number, bytes: &[u8]| {
            let mut batch = Box::new(LogBatch { number, ..LogBatch::default() });
            batch.append(0, bytes);
            stream.push(batch);
            writer.pump(&stream, AppendFsync::Always, false, None);
            (writer.synced_number, writer.is_syncing())
        };
        assert_eq!(push(&mut writer, 0, b""), (1, false));
        assert_eq!(push(&mut writer, 1, b"write"), (1, true));
        assert_eq!(push(&mut writer, 2, b""), (1, true));
        while !writer.completions().iter().any(|done| writer.on_completion(done)) {
            std::thread::yield_now();
        }
        writer.pump(&stream, AppendFsync::Always, false, None);
        assert_eq!((writer.synced_number, writer.is_syncing()), (3, false));
        writer.end(&stream).join().unwrap();
        std::fs::remove_dir_all(dir).unwrap();
    }
}
