//! Temporary files for snapshots whose length must be sent before their content.
//!
//! Each file has its own thread, so a slow disk blocks nothing else. A file is unlinked as soon as it is open, so
//! nothing remains however the process ends.
//!
//! Invariants
//! - The jobs of one file run in submission order.
//! - A thread exits when its file is closed.

use std::collections::HashMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::RawFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;

use bytes::Bytes;

use super::LinkId;
use crate::base::clock;
use crate::runtime::Signal;

enum Job {
    Write(Bytes),
    Read { link: LinkId, offset: u64, len: usize },
}

/// A completed read or write of a temporary snapshot file.
pub(super) enum Completion {
    Written { spool: u64, result: Result<usize, String> },
    Read { spool: u64, link: LinkId, result: Result<Bytes, String> },
}

/// The spool files (temporary snapshot files for replicas), by snapshot ID.
pub(super) struct Spools {
    files: HashMap<u64, Sender<Job>>,
    sender: Sender<Completion>,
    receiver: Receiver<Completion>,
    /// Readable when a job has completed.
    signal: Arc<Signal>,
}

impl Spools {
    pub(super) fn new() -> io::Result<Spools> {
        let (sender, receiver) = mpsc::channel();
        let signal = Arc::new(Signal::new()?);
        Ok(Spools { files: HashMap::new(), sender, receiver, signal })
    }

    /// Returns the descriptor to watch for completions.
    pub(super) fn fd(&self) -> RawFd {
        self.signal.fd()
    }

    /// Creates a file in the working directory (`dir`). A failure is reported by the first write.
    pub(super) fn open(&mut self, spool: u64) {
        let (jobs, receiver) = mpsc::channel();
        let (done, signal) = (self.sender.clone(), self.signal.clone());
        let started = thread::Builder::new().name(format!("spool-{spool}")).spawn(move || {
            let file = create(spool);
            for job in receiver {
                let answer = run(spool, &file, job);
                if done.send(answer).is_err() {
                    return; // the executor is gone
                }
                signal.raise();
            }
        });
        match started {
            Ok(_) => {
                self.files.insert(spool, jobs);
            }
            Err(error) => self.fail(spool, &error.to_string()),
        }
    }

    pub(super) fn write(&mut self, spool: u64, bytes: Bytes) {
        self.submit(spool, Job::Write(bytes));
    }

    pub(super) fn read(&mut self, spool: u64, link: LinkId, offset: u64, len: usize) {
        self.submit(spool, Job::Read { link, offset, len });
    }

    fn submit(&mut self, spool: u64, job: Job) {
        let Some(jobs) = self.files.get(&spool) else { return };
        if jobs.send(job).is_err() {
            self.fail(spool, "its thread has ended");
        }
    }

    fn fail(&mut self, spool: u64, error: &str) {
        // Cannot fail, because `self` owns the receiver.
        let _ = self.sender.send(Completion::Written { spool, result: Err(error.to_owned()) });
        self.signal.raise();
    }

    /// Closes a file, which ends its thread.
    pub(super) fn close(&mut self, spool: u64) {
        self.files.remove(&spool);
    }

    /// Returns the jobs completed since the last call.
    pub(super) fn completions(&mut self) -> Vec<Completion> {
        self.signal.take();
        self.receiver.try_iter().collect()
    }
}

fn create(spool: u64) -> io::Result<File> {
    let name = format!("temp-{}.{}.{spool}.rdb", clock::unix_ms() / 1000, std::process::id());
    let file = OpenOptions::new().read(true).write(true).create_new(true).open(&name)?;
    fs::remove_file(&name)?;
    Ok(file)
}

fn run(spool: u64, file: &io::Result<File>, job: Job) -> Completion {
    match job {
        Job::Write(bytes) => {
            let result = with_open_file(file, |mut file| file.write_all(&bytes)).map(|()| bytes.len());
            Completion::Written { spool, result }
        }
        Job::Read { link, offset, len } => {
            let mut part = vec![0; len];
            let result = with_open_file(file, |file| file.read_exact_at(&mut part, offset)).map(|()| part.into());
            Completion::Read { spool, link, result }
        }
    }
}

fn with_open_file<R>(file: &io::Result<File>, work: impl FnOnce(&File) -> io::Result<R>) -> Result<R, String> {
    match file {
        Ok(file) => work(file).map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    }
}
