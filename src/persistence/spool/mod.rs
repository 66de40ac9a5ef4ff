//! A spool: a temporary file in which replication data waits for its reader.
//!
//! Invariants
//! - All I/O, including creating and closing the file, runs on the spool's own thread. A slow disk blocks nothing else.
//! - Jobs run in submission order, so a read sees every earlier append. Each job has one [`Completion`].
//! - After a job has failed, all later jobs fail with the same error. No reader sees a gap.
//! - The file is unlinked as soon as it is open, so nothing remains however the process ends.
//!
//! The owner of a [`Spool`] limits its outstanding jobs. A [`SpoolQueue`] does that for one sequential reader.

mod queue;
#[cfg(test)]
mod tests;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

pub use queue::MAX_UNWRITTEN_BYTES;
pub(crate) use queue::SpoolQueue;

use super::page_cache;
use crate::base::{clock, transit};
use crate::runtime::{Signal, Worker};

/// The number of file names to try. A name is taken only while another spool is being created, or after a crash then.
const MAX_FILE_NAME_ATTEMPTS: u64 = 16;

enum Job<R> {
    Append(Bytes),
    Read { reader: R, offset: u64, len: usize },
}

/// The result of a job. An error is a text for the log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Completion<R> {
    /// The number of bytes that were appended.
    Appended(Result<usize, String>),
    Read(R, Result<Bytes, String>),
}

/// An open spool, whose readers are identified by `R`. Dropping it frees the file.
pub(crate) struct Spool<R>(Worker<Job<R>, Completion<R>>);

impl<R: Send + 'static> Spool<R> {
    /// Starts a spool in the working directory (`dir`), which raises `signal` for each completion. The first job
    /// creates the file.
    pub(crate) fn start(signal: Arc<Signal>) -> io::Result<Self> {
        Self::start_with(signal, || create(Path::new("."), clock::unix_ms() / 1000))
    }

    fn start_with(
        signal: Arc<Signal>,
        mut open: impl FnMut() -> io::Result<File> + Send + 'static,
    ) -> io::Result<Self> {
        let mut file = None;
        let work = move |job| file.get_or_insert_with(|| SpoolFile::new(open())).run(job);
        Worker::start("spool", None, signal, work).map(Spool)
    }

    pub(crate) fn append(&self, bytes: Bytes) {
        self.0.submit(Job::Append(bytes));
    }

    /// Reads exactly `len` bytes.
    pub(crate) fn read(&self, reader: R, offset: u64, len: usize) {
        self.0.submit(Job::Read { reader, offset, len });
    }

    /// Returns the jobs completed since the last call. Reset the signal first.
    pub(crate) fn completions(&self) -> Vec<Completion<R>> {
        self.0.done()
    }
}

/// The state of a spool's thread.
struct SpoolFile {
    file: Result<File, String>,
    len: u64,
}

impl SpoolFile {
    fn new(opened: io::Result<File>) -> SpoolFile {
        SpoolFile { file: opened.map_err(|error| describe("created", &error)), len: 0 }
    }

    fn run<R>(&mut self, job: Job<R>) -> Completion<R> {
        match job {
            Job::Append(bytes) => {
                let range = self.len..self.len + bytes.len() as u64;
                self.len = range.end;
                Completion::Appended(self.attempt("written", |mut file| {
                    file.write_all(&bytes)?;
                    page_cache::release_written(file, range).map(|()| bytes.len())
                }))
            }
            Job::Read { reader, offset, len } => {
                let result = self.attempt("read", |file| {
                    let mut bytes = vec![0; len];
                    let counted = transit::Transit::of(len);
                    file.read_exact_at(&mut bytes, offset)?;
                    page_cache::release_read(file, offset..offset + len as u64);
                    Ok(transit::share_counted(bytes, counted))
                });
                Completion::Read(reader, result)
            }
        }
    }

    /// Runs `work` unless the spool has failed. A failure closes the file, which gives its space back at once.
    fn attempt<T>(&mut self, verb: &str, work: impl FnOnce(&File) -> io::Result<T>) -> Result<T, String> {
        let result = work(self.file.as_ref()?).map_err(|error| describe(verb, &error));
        result.inspect_err(|error| self.file = Err(error.clone()))
    }
}

fn describe(verb: &str, error: &io::Error) -> String {
    let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    let remedy = if is_full { ". Make room on that disk" } else { "" };
    format!("{error}: a temporary file in 'dir' cannot be {verb}{remedy}")
}

/// Creates a file without a name, never reusing an existing one.
pub(crate) fn create(folder: &Path, unix_s: u64) -> io::Result<File> {
    for attempt in 0..MAX_FILE_NAME_ATTEMPTS {
        let path = folder.join(format!("temp-{unix_s}.{}.{attempt}.rdb", std::process::id()));
        match OpenOptions::new().read(true).write(true).create_new(true).open(&path) {
            Ok(file) => return fs::remove_file(path).map(|()| file),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}
