//! Fetches one primary's snapshot, as a replica does.
//!
//! The snapshot is taken at some moment between the request and its first byte. It counts only for the slots that the
//! primary has during all of that time.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use super::catalog;
use super::manifest::Part;
use super::primaries::{Node, unserved};
use super::scan::{self, CHUNK_BYTES, Entry, Scanner};
use crate::admin::client::{Client, accepted, at, refusal};
use crate::admin::users;
use crate::commands::identity::REPLICA_VERSION;
use crate::rdb::Dialect;
use crate::resp::reply::Reply;
use crate::slots::Ranges;

/// How often the primary is asked for its slots until the snapshot begins.
const POLL_PERIOD: Duration = Duration::from_millis(20);
const MAX_LINE_BYTES: u64 = 4096;

pub(super) struct Download {
    pub node: Node,
    pub wanted: Ranges,
    pub file: String,
}

/// What all downloads have received.
#[derive(Default)]
pub(super) struct Received {
    pub bytes: AtomicU64,
    pub keys: AtomicU64,
}

/// Opens a file that only its owner can read.
pub(super) fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).mode(0o600).open(path).map_err(failure_of(path))
}

/// Makes an error of the disk final.
pub(super) fn failure_of(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| refusal(format!("{}: {error}", path.display()))
}

impl Download {
    pub(super) fn run(&self, folder: &Path, received: &Received) -> io::Result<Part> {
        let users = self.node.with(users::list)?;
        let (snapshot, slots) = self.await_snapshot().map_err(|error| at(&self.node.name, error))?;
        let (file, source) = (self.file.clone(), self.node.name.clone());
        let mut part = Part { file, source, slots, keys: 0, sha256: String::new(), users };
        let (path, draft) = (folder.join(&self.file), folder.join(format!("{}.part", self.file)));
        let outcome = store(snapshot, &mut part, &draft, &path, received);
        // The draft is gone unless it had other keys, or the download has failed.
        let _ = fs::remove_file(draft);
        outcome.map(|()| part).map_err(|error| at(&self.node.name, error))
    }

    fn await_snapshot(&self) -> io::Result<(Snapshot, Ranges)> {
        let options = &self.node.options;
        let mut link = self.node.connect()?;
        // Valkey 9 needs the version to send expiring fields, and Valkey 7 rejects it. Basalt would answer in Valkey's
        // dialect, which omits some state of streams.
        if self.node.foreign.is_some_and(|server| server.dialect == Dialect::Valkey) {
            link.request(&["REPLCONF", "version", REPLICA_VERSION])?;
        }
        let mut client = options.connect()?;
        let mut last = Node::ask(options, &mut client)?;
        let ((sender, receiver), mut slots) = (mpsc::channel(), self.wanted.clone());
        thread::Builder::new().spawn(move || drop(sender.send(Snapshot::request(link))))?;
        loop {
            let snapshot = receiver.recv_timeout(POLL_PERIOD).ok().transpose()?;
            let now = Node::ask(options, &mut client)?;
            (slots, last) = (slots.intersection(&now.slots_kept_since(&last)), now);
            if slots.is_empty() {
                return Err(unserved(&self.wanted));
            } else if let Some(snapshot) = snapshot {
                return Ok((snapshot, slots));
            }
        }
    }
}

/// Writes the keys of the part's slots to `path`, and completes the part.
fn store(snapshot: Snapshot, part: &mut Part, draft: &Path, path: &Path, received: &Received) -> io::Result<()> {
    let (mut file, mut scanner, mut has_other_keys) = (create_private(draft)?, Scanner::new(), false);
    let mut count = |entry: Entry<'_>| {
        match entry {
            Entry::Key(key) if part.slots.contains(key.slot()) => {
                part.keys += 1;
                received.keys.fetch_add(1, Relaxed);
            }
            Entry::Key(_) => has_other_keys = true,
            Entry::Library(code) if catalog::is_mark(code) => catalog::warn_of_mark()?,
            Entry::Library(_) => {}
        }
        Ok(())
    };
    snapshot.for_each_chunk(|chunk| {
        received.bytes.fetch_add(chunk.len() as u64, Relaxed);
        file.write_all(chunk).map_err(failure_of(draft))?;
        scanner.feed(chunk, &mut count)
    })?;
    part.sha256 = scanner.finish(&mut count)?;
    if has_other_keys {
        file = create_private(path)?;
        let copied = scan::copy_slots(draft, &part.slots, &file).and_then(|()| scan::scan(path, &mut |_| Ok(())));
        part.sha256 = copied.map_err(failure_of(path))?;
    } else {
        fs::rename(draft, path).map_err(failure_of(path))?;
    }
    file.sync_all().map_err(failure_of(path))
}

/// A connection on which an RDB file follows.
struct Snapshot {
    input: BufReader<Client>,
    end: End,
}

enum End {
    After(u64),
    Mark(Vec<u8>),
}

impl Snapshot {
    fn request(mut client: Client) -> io::Result<Snapshot> {
        client.run("REPLCONF capa eof rdb-only 1")?;
        client.send(&["SYNC"])?;
        let (mut input, mut line) = (BufReader::with_capacity(CHUNK_BYTES, client), String::new());
        // Empty lines keep the connection alive.
        while line.trim().is_empty() {
            line.clear();
            if input.by_ref().take(MAX_LINE_BYTES).read_line(&mut line)? == 0 {
                return Err(broken_off());
            }
        }
        let line = line.trim();
        if let Some(text) = line.strip_prefix('-') {
            accepted(Reply::Error(text.replace(char::is_control, "?")))?;
        }
        let len = || line.strip_prefix('$')?.parse().ok().map(End::After);
        let end = line.strip_prefix("$EOF:").map(|mark| End::Mark(mark.into())).or_else(len);
        Ok(Snapshot { input, end: end.ok_or(refusal("the reply to SYNC is not a snapshot"))? })
    }

    fn for_each_chunk(mut self, mut take: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let mark = match self.end {
            End::After(len) if scan::for_each_chunk(self.input.by_ref().take(len), &mut take)? == len => return Ok(()),
            End::After(_) => return Err(broken_off()),
            End::Mark(mark) => mark,
        };
        // The last bytes are held back, because they may be the mark.
        let mut held = Vec::new();
        while held != mark {
            match held.write(self.input.fill_buf()?)? {
                0 => return Err(broken_off()),
                len => self.input.consume(len),
            }
            take(held.drain(..held.len().saturating_sub(mark.len())).as_slice())?;
        }
        Ok(())
    }
}

fn broken_off() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the node has ended its snapshot early. Its log may say why")
}
