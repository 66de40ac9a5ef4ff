//! Reads the catalog's files at the start, and writes them on a thread.
//!
//! Invariants
//! - A file is replaced atomically, and one write is in progress at a time.
//! - A file that cannot be used is set aside. The member then copies the document from the others.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use tracing::warn;

use crate::config;
use crate::group::catalog::{Catalog, Document, Topic, Version};
use crate::runtime::{Signal, Worker};
use crate::shard::ShardIo;

/// Indexed by topic.
const FILE_NAMES: [&str; 3] = ["group.logins", "group.users", "group.scripts"];
/// The delay before a failed write is retried.
const RETRY_MS: u64 = 500;
/// The least time between two writes of the scripts, which can be large. No command waits for them.
const SCRIPTS_INTERVAL_MS: u64 = 1000;

pub(super) struct Files {
    signal: Arc<Signal>,
    writer: Worker<(Topic, Document), (Topic, io::Result<Version>)>,
    is_writing: bool,
    next_scripts_ms: u64,
    /// For each topic whose last write has failed, the time of the next attempt.
    retry_ms: [Option<u64>; 3],
}

/// Reads a document, or returns `None` if its file is damaged. `obstacle` is the reason why an existing file must not be used.
pub(super) fn read(topic: Topic, obstacle: Option<&str>) -> Option<Document> {
    let name = FILE_NAMES[topic as usize];
    let reason = match (fs::read(name).map(|file| Document::decode(&file)), obstacle) {
        (Err(error), _) if error.kind() == io::ErrorKind::NotFound => return Some(Document::default()),
        (Ok(Some(document)), None) => return Some(document),
        (_, Some(obstacle)) => obstacle.to_owned(),
        (Ok(None), None) => "it is damaged".to_owned(),
        (Err(error), None) => format!("it cannot be read: {error}"),
    };
    match fs::rename(name, format!("{name}.old")) {
        Ok(()) => warn!("Group: {name} is not used, because {reason}. It is now {name}.old."),
        Err(error) => warn!("Group: {name} is not used, because {reason}. It cannot be renamed: {error}"),
    }
    obstacle.map(|_| Document::default())
}

impl Files {
    pub(super) fn open() -> io::Result<Files> {
        let (signal, folder) = (Arc::new(Signal::new()?), Path::new(".").canonicalize()?);
        let write = move |(topic, document): (Topic, Document)| {
            let written = config::replace_private(&folder.join(FILE_NAMES[topic as usize]), &document.encode());
            (topic, written.map(|()| document.version))
        };
        let writer = Worker::start("group-catalog", None, signal.clone(), write)?;
        Ok(Files { signal, writer, is_writing: false, next_scripts_ms: 0, retry_ms: [None; 3] })
    }

    /// Registers `token` for the event that signals a finished write.
    pub(super) fn watch(&self, io: &mut ShardIo, token: u32) {
        io.watch(token, self.signal.fd());
    }

    /// Starts the next write that is due.
    pub(super) fn save(&mut self, catalog: &Catalog, now_ms: u64) {
        let is_due = |topic: &Topic| !catalog.is_saved(*topic) && self.retry_ms[*topic as usize] <= Some(now_ms);
        if let Some(topic) = Topic::ALL.into_iter().find(is_due).filter(|_| !self.is_writing) {
            if topic == Topic::Scripts {
                if now_ms < self.next_scripts_ms {
                    return;
                }
                self.next_scripts_ms = now_ms + SCRIPTS_INTERVAL_MS;
            }
            self.is_writing = self.writer.submit((topic, catalog.document(topic).clone()));
        }
    }

    pub(super) fn on_signal(&mut self, catalog: &mut Catalog, now_ms: u64) {
        self.signal.take();
        let Some((topic, result)) = self.writer.done().pop() else { return };
        self.is_writing = false;
        let retry_ms = result.is_err().then_some(now_ms + RETRY_MS);
        match (result, std::mem::replace(&mut self.retry_ms[topic as usize], retry_ms)) {
            (Ok(version), _) => catalog.on_saved(topic, version),
            (Err(error), None) => warn!("Group: {} cannot be written: {error}", FILE_NAMES[topic as usize]),
            (Err(_), Some(_)) => {}
        }
    }
}
