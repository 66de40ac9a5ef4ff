//! Reads the catalog's files at the start, and writes them on a thread. `group/catalog/document.rs` has their form.
//!
//! Invariants
//! - One write is in progress at a time. It appends a record, or replaces the file atomically.
//! - A record is appended only directly after a whole one. After a failed write or a torn end, the file is replaced.
//! - A file that cannot be used is set aside. The member then copies the document from the others.
//! - An orderly stop leaves files that releases up to 0.5.0 can read.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tracing::warn;

use crate::base::swarm::threshold;
use crate::config;
use crate::control::Token;
use crate::group::catalog::{Catalog, Cursor, Document, SMALL_FILE_BYTES, Topic, Version, encode_record};
use crate::runtime::{Signal, Worker};
use crate::shard::ShardIo;

/// Indexed by topic.
const FILE_NAMES: [&str; 3] = ["group.logins", "group.users", "group.scripts"];
/// The delay before a failed write is retried.
const RETRY_MS: u64 = 500;
/// The least time between two writes of the scripts. No command waits for them.
const SCRIPTS_INTERVAL_MS: u64 = 1000;

pub(super) struct Files {
    folder: PathBuf,
    signal: Arc<Signal>,
    /// Returns the file's new shape. `None` once the files are closed.
    writer: Option<Worker<(Topic, Job), io::Result<Shape>>>,
    /// The write in progress.
    writing: Option<(Topic, Version, Cursor)>,
    next_scripts_ms: u64,
    /// Indexed by topic.
    states: [State; 3],
}

#[derive(Default)]
struct State {
    /// The end of the saved content, and the file that has it. `None` if the next write must replace the file.
    saved: Option<(Cursor, Shape)>,
    /// If the last write has failed, the time of the next attempt.
    retry_ms: Option<u64>,
}

/// Describes a file that ends with a whole record.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    bytes: usize,
    /// Whether releases up to 0.5.0 can read it.
    is_plain: bool,
}

enum Job {
    Append { file_bytes: usize, record: Vec<u8> },
    Replace(Document),
}

/// Reads a document, or returns `None` if its file is damaged. `obstacle` is the reason why an existing file must not be used.
pub(super) fn read(topic: Topic, obstacle: Option<&str>) -> Option<(Document, Option<Shape>)> {
    let name = FILE_NAMES[topic as usize];
    let reason = match (fs::read(name), obstacle) {
        (Err(error), _) if error.kind() == io::ErrorKind::NotFound => return Some(Default::default()),
        (_, Some(obstacle)) => obstacle.to_owned(),
        (Err(error), None) => format!("it cannot be read: {error}"),
        (Ok(file), None) => match Document::decode(&file) {
            Some((document, bytes)) if bytes == file.len() => {
                let is_plain = document.encode() == file;
                return Some((document, Some(Shape { bytes, is_plain })));
            }
            // The state file shows whether the rest had users that this member has confirmed.
            Some((document, bytes)) => {
                let copy = match fs::copy(name, format!("{name}.old")) {
                    Ok(_) => format!("{name}.old is a copy."),
                    Err(error) => format!("It cannot be copied: {error}"),
                };
                warn!("Group: {name} is used only up to byte {bytes}, because the rest is torn or damaged. {copy}");
                return Some((document, None));
            }
            None => "it is damaged".to_owned(),
        },
    };
    match fs::rename(name, format!("{name}.old")) {
        Ok(()) => warn!("Group: {name} is not used, because {reason}. It is now {name}.old."),
        Err(error) => warn!("Group: {name} is not used, because {reason}. It cannot be renamed: {error}"),
    }
    obstacle.map(|_| Default::default())
}

impl Files {
    /// `shapes` describes the files from which `catalog` has its documents.
    pub(super) fn open(catalog: &Catalog, shapes: [Option<Shape>; 3]) -> io::Result<Files> {
        let signal = Arc::new(Signal::new()?);
        let folder = Path::new(".").canonicalize()?;
        let writers_folder = folder.clone();
        let work = move |(topic, job)| write(&writers_folder, topic, job);
        let writer = Some(Worker::start("group-catalog", None, signal.clone(), work)?);
        let saved = |topic| shapes[topic as usize].map(|shape| (catalog.end(topic), shape));
        let states = Topic::ALL.map(|topic| State { saved: saved(topic), retry_ms: None });
        Ok(Files { folder, signal, writer, writing: None, next_scripts_ms: 0, states })
    }

    /// Makes each finished write raise [`Token::CatalogSaved`].
    pub(super) fn watch(&self, io: &mut ShardIo) {
        io.watch(Token::CatalogSaved, self.signal.fd());
    }

    /// Starts the next write that is due.
    pub(super) fn save(&mut self, catalog: &Catalog, now_ms: u64) {
        let Some(writer) = self.writer.as_ref().filter(|_| self.writing.is_none()) else { return };
        let is_due = |topic: &Topic| !catalog.is_saved(*topic) && self.states[*topic as usize].retry_ms <= Some(now_ms);
        let Some(topic) = Topic::ALL.into_iter().find(is_due) else { return };
        if topic == Topic::Scripts {
            if now_ms < self.next_scripts_ms {
                return;
            }
            self.next_scripts_ms = now_ms + SCRIPTS_INTERVAL_MS;
        }
        let document = catalog.document(topic);
        let end = catalog.end(topic);
        let job = match self.states[topic as usize].saved.take().map(|(saved, file)| (saved.offset_in(end), file.bytes))
        {
            // The records' heads and checksums may take as much room as the content.
            Some((start @ 1.., file_bytes))
                if file_bytes <= 2 * document.content.len() + threshold!(SMALL_FILE_BYTES) =>
            {
                Job::Append { file_bytes, record: encode_record(document.version, &document.content[start..]) }
            }
            Some(_) | None => Job::Replace(document.clone()),
        };
        self.writing = writer.submit((topic, job)).then_some((topic, document.version, end));
    }

    pub(super) fn on_signal(&mut self, catalog: &mut Catalog, now_ms: u64) {
        self.signal.take();
        let Some(result) = self.writer.as_ref().and_then(|writer| writer.done().pop()) else { return };
        let Some((topic, version, end)) = self.writing.take() else { return };
        let state = &mut self.states[topic as usize];
        match result {
            Ok(shape) => {
                *state = State { saved: Some((end, shape)), retry_ms: None };
                catalog.on_saved(topic, version);
            }
            Err(error) => {
                if state.retry_ms.replace(now_ms + RETRY_MS).is_none() {
                    warn!("Group: {} cannot be written: {error}", FILE_NAMES[topic as usize]);
                }
            }
        }
    }

    /// Saves the documents in their plain form, and waits for that.
    pub(super) fn close(&mut self, catalog: &Catalog) {
        // A write in progress is repeated below, so its result does not matter.
        self.writer.take().and_then(Worker::finish);
        for topic in Topic::ALL {
            let document = catalog.document(topic);
            let is_plain = self.states[topic as usize].saved.is_some_and(|(_, file)| file.is_plain);
            if document.exists() && !(is_plain && catalog.is_saved(topic)) {
                let content = topic.plain_form(&document.content).unwrap_or_else(|| document.content.clone());
                let job = Job::Replace(Document { version: document.version, content });
                if let Err(error) = write(&self.folder, topic, job) {
                    warn!("Group: {} cannot be written: {error}", FILE_NAMES[topic as usize]);
                }
            }
        }
    }
}

fn write(folder: &Path, topic: Topic, job: Job) -> io::Result<Shape> {
    let path = folder.join(FILE_NAMES[topic as usize]);
    match job {
        Job::Append { file_bytes, record } => {
            let mut file = File::options().append(true).open(path)?;
            if file.metadata()?.len() != file_bytes as u64 {
                return Err(io::Error::other("another program has changed it"));
            }
            file.write_all(&record)?;
            file.sync_data()?;
            Ok(Shape { bytes: file_bytes + record.len(), is_plain: false })
        }
        Job::Replace(document) => {
            let is_plain = topic.plain_form(&document.content).is_none();
            let file = if is_plain { document.encode() } else { encode_record(document.version, &document.content) };
            config::replace_private(&path, &file)?;
            Ok(Shape { bytes: file.len(), is_plain })
        }
    }
}
