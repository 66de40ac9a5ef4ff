//! Reads `group.state` at the start, and writes it on a thread, so that a slow disk does not delay beacons.
//! `group/saved.rs` has the format.
//!
//! Invariants
//! - The file is replaced atomically, and synced before a write is reported as done.
//! - A file that is damaged or belongs to another node is left as it is, and the node does not start.

use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use tracing::warn;

use crate::base::random::random_u64;
use crate::config::{self, GroupLine};
use crate::group::{Group, Saved};
use crate::persistence::Lock;
use crate::runtime::{Signal, Worker};
use crate::shard::ShardIo;

pub(super) const FILE_NAME: &str = "group.state";
const SET_ASIDE_NAME: &str = "group.state.old";

pub(super) struct StateFile {
    path: PathBuf,
    signal: Arc<Signal>,
    /// The writer thread. `None` once the file is closed.
    writer: Option<Worker<String, io::Result<()>>>,
    _lock: Lock,
}

impl StateFile {
    /// Locks and reads the file, or creates that of a new node. `has_log` says whether the start will load an existing
    /// append-only file. The error is a message for the operator.
    pub(super) fn open(line: &GroupLine, has_log: bool) -> Result<(StateFile, Saved), String> {
        let unusable = |error: io::Error| format!("{FILE_NAME} in 'dir' cannot be used: {error}");
        let path = path::absolute(FILE_NAME).map_err(unusable)?;
        let lock =
            Lock::take(&path).map_err(|error| format!("{error} (Each member needs a writable 'dir' of its own.)"))?;
        let mut saved = match fs::read(&path) {
            Ok(bytes) => Saved::decode(&String::from_utf8_lossy(&bytes)).and_then(|saved| check(saved, line)).map_err(
                |fault| {
                    format!(
                        "{} {fault}. Nothing was changed. If you remove the file, this node starts as a new member.",
                        path.display()
                    )
                },
            )?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let saved = Group::first_state(&line.name, random_u64());
                config::replace(&path, saved.encode().as_bytes()).map_err(unusable)?;
                saved
            }
            Err(error) => return Err(unusable(error)),
        };
        if saved.relies_on_log && !has_log {
            saved = saved.without_log();
            config::replace(&path, saved.encode().as_bytes()).map_err(unusable)?;
        }
        let signal = Arc::new(Signal::new().map_err(unusable)?);
        let target = path.clone();
        let write = move |text: String| config::replace(&target, text.as_bytes());
        let writer = Some(Worker::start("group-state", None, signal.clone(), write).map_err(unusable)?);
        Ok((StateFile { path, signal, writer, _lock: lock }, saved))
    }

    /// Registers `token` for the event that signals a finished write.
    pub(super) fn watch(&self, io: &mut ShardIo, token: u32) {
        io.watch(token, self.signal.fd());
    }

    pub(super) fn write(&self, saved: &Saved) {
        self.writer.iter().for_each(|writer| _ = writer.submit(saved.encode()));
    }

    pub(super) fn take_result(&self) -> Option<Result<(), String>> {
        self.signal.take();
        Some(self.writer.as_ref()?.done().pop()?.map_err(|error| error.to_string()))
    }

    /// Waits for the write in progress, and writes the last content.
    pub(super) fn close(&mut self, saved: &Saved) -> io::Result<()> {
        // Ignore the result of the join: a panic of the writer thread has already been logged.
        let _ = self.writer.take().map(|writer| writer.end().join());
        config::replace(&self.path, saved.encode().as_bytes())
    }
}

/// Renames the file of a node that starts without the `group` directive. That node may take writes of its own. If it
/// returned as the member that it was, the group would overwrite them; as a new node with other data it is refused.
pub(super) fn set_aside() {
    let path = Path::new(FILE_NAME);
    if !path.exists() {
        return;
    }
    let outcome = match Lock::take(path).map(|_lock| fs::rename(path, SET_ASIDE_NAME)) {
        Ok(Ok(())) => format!("This node has left its group, and the file is now {SET_ASIDE_NAME}."),
        Ok(Err(error)) => format!("Remove it before this node returns to a group. It cannot be renamed: {error}"),
        Err(error) => format!("It is left as it is: {error}"),
    };
    warn!("'dir' has a {FILE_NAME}, but there is no 'group' directive. {outcome}");
}

/// Checks that the file belongs to this node. The error completes the sentence "The file ...".
fn check(saved: Saved, line: &GroupLine) -> Result<Saved, String> {
    if saved.raft.is_none() {
        Ok(Saved { name: line.name.clone(), ..saved })
    } else if saved.name != line.name {
        Err(format!("belongs to group '{}', but the 'group' directive names '{}'", saved.name, line.name))
    } else if !line.addresses.contains(&saved.address) {
        Err(format!("belongs to member {}, which the 'group' directive does not list", saved.address))
    } else {
        Ok(saved)
    }
}
