//! Writes `nodes.conf` or `group.routes` on a dedicated thread, so that a slow disk does not stall the links.
//! `cluster/nodes_conf.rs` and `cluster/groups/directory.rs` have the formats.
//!
//! Invariants
//! - The file is replaced atomically. After a crash it is either the old or the new version.
//! - One write runs at a time, and the last one finishes before the process exits.
//! - Only one process uses the file at a time.

use std::ffi::OsStr;
use std::path::{self, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use tracing::{info, warn};

use crate::config;
use crate::control::Token;
use crate::persistence::Lock;
use crate::runtime::{Signal, Worker};
use crate::shard::ShardIo;

/// The delay before a failed write is retried.
const RETRY_MS: u64 = 1000;

pub(super) struct NodesFile {
    pub path: PathBuf,
    signal: Arc<Signal>,
    /// The writer thread. `None` only during `drop`.
    writer: Option<Worker<String, io::Result<()>>>,
    is_writing: bool,
    /// Whether the cluster's node table has changed since the last write of the file began.
    is_stale: bool,
    /// Why the last write failed, and when.
    failure: Option<(io::Error, u64)>,
    /// What a failed write means, for the log.
    if_unsaved: &'static str,
    _lock: Lock,
}

impl NodesFile {
    /// Locks the file and returns its content, which is empty if it is missing. The error is a message for the
    /// operator.
    pub(super) fn open(name: &OsStr, if_unsaved: &'static str) -> Result<(NodesFile, Vec<u8>), String> {
        let unusable = |error: io::Error| format!("The cluster config file {} cannot be used: {error}", name.display());
        let path = path::absolute(name).map_err(unusable)?;
        let lock = Lock::take(&path)
            .map_err(|error| format!("{error} (Each node needs a writable 'cluster-config-file' of its own.)"))?;
        let text = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            text => text.map_err(unusable)?,
        };
        let signal = Arc::new(Signal::new().map_err(unusable)?);
        let target = path.clone();
        let write = move |text: String| config::replace(&target, text.as_bytes());
        let writer = Some(Worker::start("nodes-conf", None, signal.clone(), write).map_err(unusable)?);
        Ok((
            NodesFile {
                path,
                signal,
                writer,
                is_writing: false,
                is_stale: false,
                failure: None,
                if_unsaved,
                _lock: lock,
            },
            text,
        ))
    }

    /// Makes each finished write raise [`Token::NodesFileSaved`].
    pub(super) fn watch(&self, io: &mut ShardIo) {
        io.watch(Token::NodesFileSaved, self.signal.fd());
    }

    pub(super) fn mark_stale(&mut self) {
        self.is_stale = true;
    }

    /// Whether a change is waiting to be written or being written.
    pub(super) fn has_unsaved_changes(&self) -> bool {
        self.is_writing || self.is_stale
    }

    pub(super) fn error(&self) -> Option<&io::Error> {
        self.failure.as_ref().map(|(error, _)| error)
    }

    /// Begins a write if one is due.
    pub(super) fn write(&mut self, now_ms: u64, text: impl FnOnce() -> String) {
        let retries = self.failure.as_ref().is_some_and(|(_, at_ms)| now_ms >= at_ms + RETRY_MS);
        if !self.is_writing && (self.is_stale || retries) {
            self.is_stale = false;
            self.is_writing = self.writer.as_ref().is_some_and(|writer| writer.submit(text()));
        }
    }

    /// Collects the result of a finished write, and returns whether the write succeeded. Returns `None` if no write has
    /// finished, or if the node table has changed since the write began.
    pub(super) fn take_result(&mut self, now_ms: u64) -> Option<bool> {
        self.signal.take();
        let result = self.writer.as_ref()?.done().pop()?;
        let path = self.path.display();
        match (&result, &self.failure) {
            (Err(error), None) => warn!("Could not save {path}: {error}. {}.", self.if_unsaved),
            (Ok(()), Some(_)) => info!("{path} can be saved again."),
            _ => {}
        }
        self.is_writing = false;
        self.failure = result.err().map(|error| (error, now_ms));
        (!self.is_stale).then_some(self.failure.is_none())
    }
}

impl Drop for NodesFile {
    fn drop(&mut self) {
        // Ignore the result of the join: a panic of the writer thread has already been logged.
        let _ = self.writer.take().map(|writer| writer.end().join());
    }
}
