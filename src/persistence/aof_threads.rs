//! The I/O threads of the append-only file. They take jobs in order. Several can wait for the disk at once, so data
//! that arrives during a sync is appended and synced concurrently.
//!
//! Invariants
//! - The file holds the jobs' bytes in job order. After a failed job nothing is appended until [`Job::Recover`].
//! - A sync succeeds only if everything appended before it began is on disk.
//! - An append that ends between commands ends with a checksum.
//! - On a member of a group, a synced position is in `group.bounds` before its job is reported as done.
//! - Jobs other than appends run only while no sync is in flight.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tracing::warn;

use super::bounds_file::{BoundsFile, Line};
use super::checksums::{Checksum, part_head};
use super::patch::Patch;
use crate::persistence::{Annotation, AppendOnly, Disk};
use crate::resp::Out;
use crate::runtime::{Signal, spawn_helper};

/// The maximum number of concurrent fsync calls. With several, a client need not wait for an earlier fsync to finish
/// before its own starts, and the disk can combine them.
pub(crate) const MAX_CONCURRENT_SYNCS: usize = 3;

/// The folder and the file name prefix of the append-only file.
#[derive(Clone)]
pub struct Names {
    pub folder: String,
    pub file: String,
    /// The file in which a member of a group notes the synced position.
    pub bounds: Option<PathBuf>,
}

/// The end of the current incremental file at some moment.
#[derive(Clone, Default)]
pub(crate) struct FileEnd {
    /// The offset in the replication stream.
    offset: u64,
    sum: Checksum,
    /// The last replication ID in the file.
    id: Arc<str>,
    /// The last stream offset that is known to lie between commands, and so survives the removal of a torn end.
    whole_offset: u64,
}

impl FileEnd {
    /// `sum` may cover only the start of the file.
    pub(crate) fn new(id: &str, offset: u64, sum: Checksum) -> FileEnd {
        FileEnd { offset, sum, id: id.into(), whole_offset: offset }
    }

    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the end of a new file that consists of `head`.
    fn after_head(head: &[u8], offset: u64) -> FileEnd {
        FileEnd::new(annotated_id(head).unwrap_or_default(), offset, Checksum::of(head))
    }
}

fn annotated_id(notes: &[u8]) -> Option<&str> {
    notes.split_inclusive(|byte| *byte == b'\n').find_map(|line| match Annotation::parse(line)? {
        Annotation::Position(position) => Some(position.replication_id),
        Annotation::Time { .. } | Annotation::Closed => None,
    })
}

/// A unit of work for the I/O threads. In each variant, `at` is an offset in the replication stream, and `base` is the
/// number of the base file that the job belongs to.
pub(crate) enum Job {
    /// Appends the replication stream up to offset `at`.
    Append {
        note: Vec<u8>,
        out: Out,
        at: u64,
        /// Whether `at` lies between commands, and outside any MULTI block.
        is_whole: bool,
        sync: Sync,
    },
    /// Starts a new append-only file whose base file is not written yet. `head` is written at the start of the first
    /// incremental file.
    Begin {
        head: Vec<u8>,
        at: u64,
        base: u64,
    },
    /// Starts a new incremental file for a rewrite, and writes `head` at its start. The existing files stay valid until
    /// the new base file is finished.
    Increment {
        head: Vec<u8>,
        at: u64,
        base: u64,
    },
    /// Takes the file, which must end at offset `from`, to the position that `head` names.
    Patch {
        patch: Patch,
        from: u64,
        head: Vec<u8>,
        at: u64,
    },
    FinishBase {
        base: u64,
    },
    AbandonBase,
    /// Repairs the file after an error.
    Recover,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sync {
    No,
    Yes,
    /// Report that the write is complete, and then sync. Replicas that wait for the write thus do not wait for the
    /// sync.
    AfterReport,
}

impl Job {
    /// Returns the job's event name for the latency monitor.
    fn event(&self) -> &'static str {
        match self {
            Job::Append { sync: Sync::Yes, .. } => "aof-fsync-always",
            Job::Append { sync: Sync::AfterReport, .. } | Job::Recover => "aof-fsync",
            Job::Append { sync: Sync::No, .. } => "aof-write",
            Job::Begin { .. }
            | Job::Increment { .. }
            | Job::Patch { .. }
            | Job::FinishBase { .. }
            | Job::AbandonBase => "aof-rename",
        }
    }
}

pub struct Completion {
    /// The event name under which the latency monitor records the job.
    pub event: &'static str,
    pub took: Duration,
    /// The ID with which the job was submitted.
    pub ticket: u64,
    pub base: Option<u64>,
    pub result: Result<Outcome, String>,
    /// Whether an error has blocked all appends until a [`Job::Recover`] succeeds.
    pub is_broken: bool,
    pub size: u64,
    pub base_size: u64,
}

pub enum Outcome {
    Appended,
    /// The path to which the new base file must be written.
    BaseAt(PathBuf),
    BaseFinished,
    BaseAbandoned,
    /// Whether the file has the patch. Otherwise it needs a new base.
    Patched(bool),
    /// The stream offset at which the repaired file ends.
    Recovered(u64),
}

pub(crate) struct AofThreads {
    jobs: JobSender,
    completions: Receiver<Completion>,
    /// The thread that exits last. The threads exit once `jobs` is dropped and drained.
    thread: JoinHandle<()>,
    written: Arc<AtomicU64>,
}

impl AofThreads {
    /// Starts the I/O threads. `files` contain the replication stream up to `end`. The new threads first wait for
    /// `before`, the previous I/O threads, to exit. `signal` is raised whenever there is progress.
    pub(crate) fn start(
        before: Option<JoinHandle<()>>,
        signal: Arc<Signal>,
        files: Option<AppendOnly<Disk>>,
        names: Names,
        mut end: FileEnd,
    ) -> io::Result<AofThreads> {
        const THREAD_NAME: &str = "append-only";
        let jobs = JobSender(Arc::default());
        let (sender, done) = mpsc::channel();
        let written = Arc::new(AtomicU64::new(end.offset));
        if let Some(last) = files.as_ref().and_then(|files| files.parts().pop()) {
            end.sum.add_rest_of(&last.path)?;
        }
        let common = SharedState {
            names,
            jobs: jobs.0.clone(),
            turn: Mutex::new(()),
            work: Mutex::new(FileState::new(files, end)),
            sync_ended: Condvar::new(),
            written: written.clone(),
            signal,
        };
        let thread = spawn_helper(THREAD_NAME, move || {
            // A panic of the previous threads has been logged already.
            let _ = before.map(JoinHandle::join);
            lock(&common.work).note_synced(&common.names);
            thread::scope(|scope| {
                for _ in 1..MAX_CONCURRENT_SYNCS {
                    // If no more threads can be spawned, fewer syncs overlap.
                    let _ =
                        thread::Builder::new().name(THREAD_NAME.to_owned()).spawn_scoped(scope, || common.run(&sender));
                }
                common.run(&sender);
            });
        })?;
        Ok(AofThreads { jobs, completions: done, thread, written })
    }

    /// Lets the I/O threads exit after their last job. Returns a handle that the next set of I/O threads joins before
    /// it starts.
    pub(crate) fn end(self) -> JoinHandle<()> {
        self.thread
    }

    pub(crate) fn submit(&self, ticket: u64, job: Job) {
        self.jobs.send(ticket, job);
    }

    /// Returns the jobs completed since the last call.
    pub(crate) fn completions(&self) -> Vec<Completion> {
        self.completions.try_iter().collect()
    }

    /// Returns the stream offset up to which the file is written, though not necessarily synced.
    pub(crate) fn written(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }
}

/// The submitted jobs with their tickets. The writer limits their number. Each job wakes one thread, whereas threads
/// that share a channel's receiver would also wake each other to pass it on.
#[derive(Default)]
struct JobQueue {
    /// The control executor takes this lock too, so it is never held during I/O.
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct QueueState {
    jobs: VecDeque<(u64, Job)>,
    is_closed: bool,
}

impl JobQueue {
    /// Waits until there is a job, which another thread may still take. Returns false if no job will come any more.
    fn await_job(&self) -> bool {
        let waited = self.changed.wait_while(lock(&self.state), |state| state.jobs.is_empty() && !state.is_closed);
        !waited.unwrap_or_else(PoisonError::into_inner).jobs.is_empty()
    }

    fn pop(&self) -> Option<(u64, Job)> {
        lock(&self.state).jobs.pop_front()
    }
}

/// The submitting end of the queue. Dropping it closes the queue.
struct JobSender(Arc<JobQueue>);

impl JobSender {
    fn send(&self, ticket: u64, job: Job) {
        lock(&self.0.state).jobs.push_back((ticket, job));
        self.0.changed.notify_one();
    }
}

impl Drop for JobSender {
    fn drop(&mut self) {
        lock(&self.0.state).is_closed = true;
        self.0.changed.notify_all();
    }
}

const FILE_NOT_OPEN_ERROR: &str = "the append-only file is not open";

/// State shared by the threads.
struct SharedState {
    names: Names,
    jobs: Arc<JobQueue>,
    /// A thread holds this lock from taking a job until it has appended the job's data, which keeps the jobs in order.
    turn: Mutex<()>,
    work: Mutex<FileState>,
    sync_ended: Condvar,
    written: Arc<AtomicU64>,
    signal: Arc<Signal>,
}

struct FileState {
    files: Option<AppendOnly<Disk>>,
    appended: FileEnd,
    synced: FileEnd,
    /// `group.bounds` once it is open, and the offset that was last written to it.
    bounds: Option<BoundsFile>,
    noted_offset: Option<u64>,
    /// The number of syncs in flight.
    syncs: usize,
    /// The error that blocks further appends.
    broken: Option<String>,
    /// The descriptors of the current incremental file that no sync uses now. Concurrent syncs need one each, because
    /// the kernel reports a write error only once per open file.
    spare_tails: Vec<File>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SharedState {
    fn run(&self, done: &Sender<Completion>) {
        while self.jobs.await_job() {
            let Some(answer) = self.next() else { continue };
            // A closed channel is not an error: the remaining jobs are carried out even if their results are no longer
            // awaited.
            if done.send(answer).is_ok() {
                self.signal.raise();
            }
        }
    }

    /// Runs the next job, if there is one.
    fn next(&self) -> Option<Completion> {
        let turn = lock(&self.turn);
        let (ticket, job) = self.jobs.pop()?;
        let (event, began) = (job.event(), Instant::now());
        let mut work = lock(&self.work);
        let (base, result) = match job {
            Job::Append { note, out, at, is_whole, sync } => {
                let mut tail = if sync == Sync::No { None } else { work.spare_tails.pop() };
                if sync != Sync::No && tail.is_none() {
                    // This thread is about to open a new descriptor, which will not report earlier write errors. So
                    // wait for the syncs of the other threads, which may have received such an error and not recorded
                    // it yet.
                    work = self.await_syncs(work);
                }
                let mut result = work.append(&mut tail, &note, &out, at, is_whole, sync);
                if let Ok(Some((file, len))) = result {
                    self.written.store(at, Ordering::Release);
                    if sync == Sync::AfterReport {
                        self.signal.raise();
                    }
                    work.syncs += 1;
                    let end = work.appended.clone();
                    drop((work, turn));
                    let synced = file.sync_data();
                    work = lock(&self.work);
                    work.syncs -= 1;
                    self.sync_ended.notify_all();
                    result = work.end_sync(len, end, synced).map(|()| None);
                }
                let result = result.map(|_| Outcome::Appended).map_err(|error| work.fail(&error));
                work.spare_tails.extend(tail);
                (None, result)
            }
            job => {
                work = self.await_syncs(work);
                let generation = work.generation();
                let done = work.run(job, &self.names);
                if work.generation() != generation {
                    // An open descriptor would keep the disk space of a deleted file.
                    work.spare_tails.clear();
                }
                done
            }
        };
        work.note_synced(&self.names);
        self.written.store(work.appended.offset, Ordering::Release);
        let (size, base_size) = work.files.as_ref().map_or((0, 0), |files| (files.size(), files.base_size()));
        Some(Completion {
            event,
            took: began.elapsed(),
            ticket,
            base,
            result,
            is_broken: work.broken.is_some(),
            size,
            base_size,
        })
    }

    fn await_syncs<'w>(&self, work: MutexGuard<'w, FileState>) -> MutexGuard<'w, FileState> {
        let waited = self.sync_ended.wait_while(work, |work| work.syncs > 0);
        waited.unwrap_or_else(PoisonError::into_inner)
    }
}

impl FileState {
    fn new(files: Option<AppendOnly<Disk>>, end: FileEnd) -> FileState {
        FileState {
            files,
            appended: end.clone(),
            synced: end,
            bounds: None,
            noted_offset: None,
            syncs: 0,
            broken: None,
            spare_tails: Vec::new(),
        }
    }

    fn generation(&self) -> Option<u64> {
        self.files.as_ref().map(AppendOnly::generation)
    }

    /// Writes the position that a restart would load to `group.bounds`, if it has changed.
    fn note_synced(&mut self, names: &Names) {
        let Some(path) = &names.bounds else { return };
        let FileEnd { id, whole_offset, .. } = &self.synced;
        if self.noted_offset == Some(*whole_offset) || !self.files.as_ref().is_some_and(AppendOnly::is_installed) {
            return;
        }
        // If descriptors have run out, the next job tries again.
        self.bounds = self.bounds.take().or_else(|| BoundsFile::open(path).ok());
        if let Some(bounds) = &mut self.bounds {
            bounds.write(Line::Synced, &format!("{id} {whole_offset}"));
            self.noted_offset = Some(*whole_offset);
        }
    }

    /// Appends, and begins a sync if requested. A sync uses `tail`, which is opened if necessary. Returns the file to sync
    /// and the length to pass to `end_sync`.
    fn append<'t>(
        &mut self,
        tail: &'t mut Option<File>,
        note: &[u8],
        out: &Out,
        at: u64,
        is_whole: bool,
        sync: Sync,
    ) -> io::Result<Option<(&'t File, u64)>> {
        if let Some(error) = &self.broken {
            return Err(io::Error::other(error.clone()));
        }
        let files = self.files.as_mut().ok_or_else(|| io::Error::other(FILE_NOT_OPEN_ERROR))?;
        if sync != Sync::No && tail.is_none() {
            *tail = Some(files.open_tail()?);
        }
        let mut pieces = vec![note];
        pieces.extend(out.pieces());
        let mut end = FileEnd { offset: at, ..self.appended.clone() };
        pieces.iter().for_each(|piece| end.sum.add(piece));
        let has_grown = end.sum.covered_bytes() > self.appended.sum.covered_bytes();
        let proof = if is_whole && has_grown { end.sum.next_line() } else { Vec::new() };
        pieces.push(&proof);
        files.append(&pieces)?;
        if let Some(id) = annotated_id(note) {
            end.id = id.into();
        }
        if is_whole {
            end.whole_offset = at;
        }
        self.appended = end;
        match (sync, tail) {
            (Sync::Yes | Sync::AfterReport, Some(file)) => Ok(Some((file, files.begin_sync()?))),
            _ => Ok(None),
        }
    }

    fn end_sync(&mut self, len: u64, end: FileEnd, result: io::Result<()>) -> io::Result<()> {
        let Some(files) = &mut self.files else { return result };
        files.end_sync(len, result)?;
        if end.sum.covered_bytes() >= self.synced.sum.covered_bytes() {
            self.synced = end;
        }
        Ok(())
    }

    /// Blocks appends until recovery, and returns the error text.
    fn fail(&mut self, error: &io::Error) -> String {
        self.broken.get_or_insert_with(|| error.to_string()).clone()
    }

    /// Repairs and syncs the file. Returns the stream offset at which it ends.
    fn recover(&mut self) -> io::Result<u64> {
        if let Some(files) = &mut self.files {
            if files.roll_back()? > 0 {
                self.appended = self.synced.clone();
            }
            // If the error did not come from the file itself, `roll_back` has not synced anything, so sync here.
            if files.unsynced_bytes() > 0 {
                files.sync()?;
            }
        }
        (self.synced, self.broken) = (self.appended.clone(), None);
        Ok(self.appended.offset)
    }

    fn patch(&mut self, patch: &Patch, from: u64, position: &[u8], at: u64) -> io::Result<()> {
        let files = self.files.as_mut().filter(|_| self.broken.is_none() && self.appended.offset == from);
        let files = files.ok_or_else(|| io::Error::other("the file lacks earlier writes"))?;
        let head = patch.write(&self.appended.sum, from.max(at) + 1, position, |parts| files.add_together(parts))?;
        *self = FileState::new(self.files.take(), FileEnd::after_head(&head, at));
        Ok(())
    }

    /// Runs any job other than an append.
    fn run(&mut self, job: Job, names: &Names) -> (Option<u64>, Result<Outcome, String>) {
        let text = |error: io::Error| error.to_string();
        match (job, &mut self.files) {
            (Job::Begin { head, at, base }, _) => {
                let head = part_head(&head, None);
                let begun = AppendOnly::begin(Disk::here(), &names.folder, &names.file, &head).map(|mut files| {
                    let place = files.new_base();
                    *self = FileState::new(Some(files), FileEnd::after_head(&head, at));
                    Outcome::BaseAt(place)
                });
                (Some(base), begun.map_err(|error| error.to_string()))
            }
            (Job::Increment { base, .. } | Job::FinishBase { base }, None) => {
                (Some(base), Err(FILE_NOT_OPEN_ERROR.to_owned()))
            }
            (Job::Increment { head, at, base }, Some(files)) => {
                let head = part_head(&head, Some(&self.appended.sum));
                match files.begin_increment(&head) {
                    Ok(()) => {
                        let place = files.new_base();
                        self.appended = FileEnd::after_head(&head, at);
                        self.synced = self.appended.clone();
                        (Some(base), Ok(Outcome::BaseAt(place)))
                    }
                    Err(error) if files.is_sound() => {
                        // The previous incremental file has been synced, so a later rollback must not go back before this
                        // offset.
                        self.synced = self.appended.clone();
                        (Some(base), Err(error.to_string()))
                    }
                    Err(error) => (Some(base), Err(self.fail(&error))),
                }
            }
            (Job::FinishBase { base }, Some(files)) => {
                (Some(base), files.finish_base().map(|()| Outcome::BaseFinished).map_err(text))
            }
            (Job::AbandonBase, files) => {
                files.iter_mut().for_each(AppendOnly::abandon_base);
                (None, Ok(Outcome::BaseAbandoned))
            }
            (Job::Patch { patch, from, head, at }, _) => {
                let result = self.patch(&patch, from, &head, at);
                let result = result.inspect_err(|error| warn!("The repair cannot be appended to the AOF: {error}"));
                (None, Ok(Outcome::Patched(result.is_ok())))
            }
            (Job::Recover, _) => (None, self.recover().map(Outcome::Recovered).map_err(text)),
            (Job::Append { .. }, _) => unreachable!("appends are handled by Common::next"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that after `first_error` and a failed sync, the resume offset equals the file length. Otherwise bytes
    /// would be lost or duplicated.
    fn assert_resumes_at_file_end(name: &str, first_error: impl Fn(&mut FileState, &std::path::Path)) {
        let dir = std::env::temp_dir().join(format!("basalt-{name}-{}", std::process::id()));
        let files = AppendOnly::create(Disk::new(&dir), "d", "f", b"REDIS", b"").unwrap();
        let mut work = FileState::new(Some(files), FileEnd::default());
        let mut tail = None;
        work.append(&mut tail, b"abc", &Out::default(), 3, false, Sync::No).unwrap();
        first_error(&mut work, &dir);
        let (_, len) = work.append(&mut tail, b"de", &Out::default(), 5, true, Sync::Yes).unwrap().unwrap();
        work.end_sync(len, work.appended.clone(), Err(io::Error::other("EIO"))).unwrap_err();
        assert_eq!(work.recover().unwrap(), 3);
        assert_eq!(std::fs::read(dir.join("d/f.1.incr.aof")).unwrap(), b"abc");
        work.append(&mut tail, b"de", &Out::default(), 5, true, Sync::No).unwrap();
        assert_eq!(std::fs::read(dir.join("d/f.1.incr.aof")).unwrap(), Checksum::default().prove(b"abcde"));
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn a_sync_fails_after_a_rewrite_could_not_begin() {
        assert_resumes_at_file_end("no-increment", |work, dir| {
            std::fs::create_dir(dir.join("d/f.2.incr.aof")).unwrap();
            let names = Names { folder: "d".into(), file: "f".into(), bounds: None };
            assert!(work.run(Job::Increment { head: Vec::new(), at: 3, base: 0 }, &names).1.is_err());
        });
    }

    #[test]
    fn a_sync_fails_after_descriptors_ran_out() {
        assert_resumes_at_file_end("no-descriptor", |work, _| {
            work.fail(&io::Error::other("EMFILE"));
            work.recover().unwrap();
        });
    }
}
