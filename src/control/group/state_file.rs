//! Reads `group.state` at the start, and writes it on a thread, so that a slow disk does not delay beacons.
//! `group/saved.rs` has the format, and `group/start.rs` judges the files.
//!
//! Invariants
//! - The file is replaced atomically, and synced before a write is reported as done.
//! - The file records that data is lost before the evidence is removed.
//! - A file of a later version or of another node is left as it is, and the node does not start.

use std::io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use tracing::warn;

use super::data_files::{DataFiles, find_damage};
use crate::base::random::random_u64;
use crate::config::{self, Config};
use crate::control::Token;
use crate::control::persistence::startup;
use crate::group::{Bounds, CommitMark, Saved, Settings, Start, StateMark};
use crate::observe::daemon::Signals;
use crate::persistence::Lock;
use crate::persistence::bounds_file::{self, BoundsFile, Line};
use crate::runtime::{Signal, Worker};
use crate::shard::ShardIo;

pub(super) const FILE_NAME: &str = "group.state";
const SET_ASIDE_NAME: &str = "group.state.old";
const DAMAGED_NAME: &str = "group.state.damaged";
const PROBE_NAME: &str = "temp-group.room";
/// Enough for the state file and the first lines of the append-only file.
const START_ROOM_BYTES: usize = 64 << 10;
const ROOM_POLL: Duration = Duration::from_millis(250);

pub(super) struct StateFile {
    signal: Arc<Signal>,
    /// The writer thread. `None` once the file is closed.
    writer: Option<Worker<Saved, io::Result<()>>>,
    _lock: Lock,
}

impl StateFile {
    /// Locks and reads the file, or creates that of a new node, and sets damaged files aside. Also returns the committed
    /// position that the previous run has noted. The error is a message for the operator.
    pub(super) fn open(config: &Config, settings: &Settings) -> Result<(StateFile, Saved, Option<CommitMark>), String> {
        let path = path::absolute(FILE_NAME).map_err(unusable)?;
        let lock =
            Lock::take(&path).map_err(|error| format!("{error} (Each member needs a writable 'dir' of its own.)"))?;
        let bounds_path = Path::new(bounds_file::FILE_NAME);
        let bounds = BoundsFile::read(bounds_path).map_err(unusable_bounds)?.map(Bounds::decode);
        let (mut start, found) = read(&path, config, settings, bounds.as_ref())?;
        let mut committed = bounds.as_ref().and_then(|bounds| bounds.committed);
        let has_copied_primary = start.saved.data_epoch > 0 || committed.is_some();
        let has_bound = start.is_numbered && bounds.as_ref().is_some_and(|bounds| bounds.synced.is_some());
        let damage = if start.replaces_damaged_data(settings) { find_damage(config, has_bound)? } else { None };
        if damage.is_some() {
            start.forget_data();
        }
        let is_written = found.as_ref() == Some(&start.saved);
        if bounds.is_none() {
            if bounds_path.exists() {
                warn!("Group: {} is damaged, and is replaced.", bounds_file::FILE_NAME);
            }
            // A serial number says that there are bounds, so this write has none.
            if !is_written && found.is_some() {
                config::replace(&path, start.saved.encode().as_bytes()).map_err(unusable)?;
            }
            BoundsFile::reset(bounds_path).map_err(unusable_bounds)?;
        }
        let mut writer =
            Writer { path, serial: start.serial, bounds: BoundsFile::open(bounds_path).map_err(unusable_bounds)? };
        if !start.is_numbered {
            // An earlier version may have appended since this bound was written.
            writer.bounds.write(Line::Synced, "");
        }
        if !is_written {
            writer.write(&start.saved).map_err(unusable)?;
        }
        if let Some(damage) = damage {
            // If this start fails, the next one must not remove a further copy.
            writer.bounds.write(Line::Committed, "");
            committed = None;
            let moved = DataFiles::of(config).set_aside(has_copied_primary);
            let folder = moved.map_err(|error| format!("{damage}. The data files cannot be set aside: {error}."))?;
            warn!("Group: {damage}. The data files are moved to {folder}, and this member copies the primary.");
        }
        let signal = Arc::new(Signal::new().map_err(unusable)?);
        let write = move |saved: Saved| writer.write(&saved);
        let writer = Some(Worker::start("group-state", None, signal.clone(), write).map_err(unusable)?);
        Ok((StateFile { signal, writer, _lock: lock }, start.saved, committed))
    }

    /// Makes each finished write raise [`Token::GroupStateSaved`].
    pub(super) fn watch(&self, io: &mut ShardIo) {
        io.watch(Token::GroupStateSaved, self.signal.fd());
    }

    pub(super) fn write(&self, saved: &Saved) {
        self.writer.iter().for_each(|writer| _ = writer.submit(saved.clone()));
    }

    pub(super) fn take_result(&self) -> Option<Result<(), String>> {
        self.signal.take();
        Some(self.writer.as_ref()?.done().pop()?.map_err(|error| error.to_string()))
    }

    /// Waits for the write in progress, and writes the last content.
    pub(super) fn close(&mut self, saved: &Saved) -> io::Result<()> {
        let last = self.writer.take().filter(|writer| writer.submit(saved.clone())).and_then(Worker::finish);
        last.unwrap_or_else(|| Err(io::Error::other("its thread has ended")))
    }
}

/// Delays the start of a member with an append-only file until `dir` has room. Such a member must write its state and
/// that file before it serves. Returns false if a signal ends the wait.
pub(crate) fn await_room(config: &Config, signals: &Signals) -> bool {
    let is_full = |error: &io::Error| matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge);
    let lack_of_room = || {
        let result = fs::write(PROBE_NAME, vec![b'x'; START_ROOM_BYTES]);
        // A file that remains is overwritten at the next start.
        let _ = fs::remove_file(PROBE_NAME);
        result.err().filter(is_full)
    };
    let must_write = config.group.is_some() && config.appendonly && Path::new(FILE_NAME).exists();
    let Some(error) = must_write.then(lack_of_room).flatten() else { return true };
    warn!("Group: 'dir' cannot be written: {error}. This member starts as soon as there is room.");
    while signals.next().is_none() {
        std::thread::sleep(ROOM_POLL);
        if lack_of_room().is_none() {
            return true;
        }
    }
    false
}

/// Numbers the writes of the file, and notes each in `group.bounds`.
struct Writer {
    path: PathBuf,
    serial: u64,
    bounds: BoundsFile,
}

impl Writer {
    fn write(&mut self, saved: &Saved) -> io::Result<()> {
        self.serial += 1;
        config::replace(&self.path, saved.encode_numbered(self.serial).as_bytes())?;
        self.bounds.write(Line::State, &StateMark::of(saved, self.serial).encode());
        Ok(())
    }
}

fn unusable(error: io::Error) -> String {
    format!("{FILE_NAME} in 'dir' cannot be used: {error}")
}

pub(super) fn unusable_bounds(error: io::Error) -> String {
    format!("{} in 'dir' cannot be used: {error}", bounds_file::FILE_NAME)
}

/// Returns the state to start with, and the state in the file. Keeps a copy of a file that is rejected.
fn read(
    path: &Path,
    config: &Config,
    settings: &Settings,
    bounds: Option<&Bounds>,
) -> Result<(Start, Option<Saved>), String> {
    let bytes = match fs::read(path) {
        Ok(bytes) => Some(bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(unusable(error)),
    };
    let refusal = |fault: String| {
        let path = path.display();
        format!("{path} {fault}. Nothing was changed. If you remove the file, this node starts as a new member.")
    };
    let text = bytes.as_deref().map(String::from_utf8_lossy);
    let found = text.as_ref().and_then(|text| Saved::decode(text).ok());
    found.iter().try_for_each(|saved| check(saved, settings)).map_err(refusal)?;
    let mut start =
        Start::judge(settings, text.as_deref(), bounds, startup::finds_log(config), random_u64).map_err(refusal)?;
    start.saved.name.clone_from(&settings.name);
    if let Some((fault, bytes)) = start.rejection.as_ref().zip(bytes.as_ref()) {
        fs::write(DAMAGED_NAME, bytes).map_err(unusable)?;
        warn!("Group: {FILE_NAME} {fault}. It is kept as {DAMAGED_NAME}, and this node rejoins as a new member.");
    }
    Ok((start, found))
}

/// Renames the file of a node that starts without the `group` directive. That node may take writes of its own. If it
/// returned as the member that it was, the group would overwrite them; as a new node with other data it is refused.
pub(super) fn set_aside() {
    let path = Path::new(FILE_NAME);
    if !path.exists() {
        return;
    }
    let outcome = match Lock::take(path).map(|_lock| fs::rename(path, SET_ASIDE_NAME)) {
        Ok(Ok(())) => {
            // An older version has not written this file.
            let _ = fs::remove_file(bounds_file::FILE_NAME);
            format!("This node has left its group, and the file is now {SET_ASIDE_NAME}.")
        }
        Ok(Err(error)) => format!("Remove it before this node returns to a group. It cannot be renamed: {error}"),
        Err(error) => format!("It is left as it is: {error}"),
    };
    warn!("'dir' has a {FILE_NAME}, but there is no 'group' directive. {outcome}");
}

/// Checks that the file belongs to this node. The error completes the sentence "The file ...".
fn check(saved: &Saved, settings: &Settings) -> Result<(), String> {
    if saved.raft.is_none() {
        Ok(())
    } else if saved.name != settings.name {
        Err(format!("belongs to group '{}', but the 'group' directive names '{}'", saved.name, settings.name))
    } else if saved.has_assignment() && !settings.is_in_cluster {
        Err("belongs to a shard of a cluster, which needs 'cluster-enabled yes'".into())
    } else if !settings.listed.contains(&saved.address) {
        Err(format!("belongs to member {}, which the 'group' directive does not list", saved.address))
    } else {
        Ok(())
    }
}
