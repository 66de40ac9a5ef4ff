//! Chooses the files that a node loads at start-up, and locks them. Runs before the executors start, and
//! `restore/mod.rs` then loads the files.
//!
//! With `appendonly yes`, an existing append-only file (`appenddirname`) wins over the RDB file (`dbfilename`), even a
//! newer one. If there is none, the RDB file becomes the base of a new one. With `appendonly no`, only the RDB file is
//! loaded.

use std::collections::VecDeque;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use tracing::{info, warn};

use super::{Names, aof_names};
use crate::base::clock;
use crate::config::Config;
use crate::persistence::annotations::position_annotation;
use crate::persistence::append_only::manifest_path;
use crate::persistence::check::trial;
use crate::persistence::checksums::{Checksum, part_head};
use crate::persistence::manifest::Manifest;
use crate::persistence::verify::{self, Scope};
use crate::persistence::{AppendOnly, Disk, Kind, Lock, Part, leftovers, side_files};
use crate::rdb::StreamPosition;
use crate::snapshot::SnapshotHeader;
use crate::snapshot::assembly::empty_rdb;
use crate::types::byte_text;

/// The files found at start-up.
#[derive(Default)]
pub(crate) struct StartupFiles {
    /// The files to load, in order.
    pub(super) parts: VecDeque<Part>,
    /// The append-only file that `parts` belong to, or a newly created append-only file.
    pub(super) files: Option<AppendOnly<Disk>>,
    /// The checksum of the verified start of the last part.
    pub(super) proven: Checksum,
    /// Locks that keep other nodes from writing the files.
    pub(super) locks: Vec<Lock>,
}

impl StartupFiles {
    /// The snapshot that DEBUG RELOAD has just saved.
    pub(super) fn of_snapshot(path: PathBuf) -> StartupFiles {
        let len = fs::metadata(&path).map_or(0, |file| file.len());
        StartupFiles { parts: [Part { path, kind: Kind::Rdb, len }].into(), ..StartupFiles::default() }
    }

    pub(crate) fn has_data(&self) -> bool {
        !self.parts.is_empty()
    }

    pub(crate) fn total_bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.len).sum()
    }

    /// The time since the newest of the files was written.
    pub(super) fn age(&self) -> Option<Duration> {
        let written = self.parts.iter().filter_map(|part| part.path.metadata().ok()?.modified().ok()).max()?;
        Some(written.elapsed().unwrap_or_default())
    }
}

/// Whether [`find`] will load an append-only file that already exists.
pub(crate) fn finds_log(config: &Config) -> bool {
    config.appendonly && aof_modification_time(&aof_names(config)).is_some()
}

/// Finds and locks the node's files in its working directory. `id` is the initial replication ID. The error is a
/// message for the operator.
pub(crate) fn find(config: &Config, id: &str) -> Result<StartupFiles, String> {
    let mut found = StartupFiles::default();
    if config.is_trial() {
        found.parts = trial::begin(&config.trial_parts)?.into();
        return Ok(found);
    }
    let snapshot = Path::new(&config.dbfilename);
    if config.appendonly {
        found.locks.push(Lock::take(Path::new(&config.appenddirname)).map_err(|error| error.to_string())?);
    }
    if !config.save.0.is_empty() {
        match Lock::take(snapshot) {
            Ok(lock) => found.locks.push(lock),
            Err(error @ crate::persistence::Error::Held { .. }) => return Err(error.to_string()),
            Err(error) => warn!("No snapshot can be saved here: {error}. Choose another 'dir', or write 'save \"\"'."),
        }
    }
    let names = aof_names(config);
    leftovers::remove_snapshots(Path::new("."), found.locks.iter().find_map(Lock::killed_pid));
    // Read the modification times first, because opening the append-only file may write its manifest.
    let (snapshot_time, log_time) = (modification_time(snapshot), aof_modification_time(&names));
    if config.appendonly {
        found.proven = verify::append_only(&manifest_path(&names.folder, &names.file), Scope::Proofs)
            .map_err(|damage| format!("Bad file format reading the append only file {damage}. {}", verify::ADVICE))?;
        found.files = AppendOnly::open(Disk::here(), &names.folder, &names.file).map_err(|error| error.to_string())?;
        if let Some(files) = &found.files {
            // Another server's file has no checksum yet. Computing it later would stop the control executor.
            if let Some(last) = files.parts().pop().filter(|_| found.proven.covered_bytes() == 0) {
                found.proven.add_rest_of(&last.path).map_err(|error| format!("{}: {error}", last.path.display()))?;
            }
            if snapshot_time > log_time {
                keep_newer_snapshot(snapshot, &names)?;
            }
            found.parts = files.parts().into();
            return Ok(found);
        }
    } else {
        leftovers::remove_base(&names.folder, &names.file);
        if log_time > snapshot_time {
            warn!(
                "The append-only file in {} may have writes that {} lacks, but is not loaded because 'appendonly' is no. \
                 To load it, start with 'appendonly yes'.",
                names.folder,
                snapshot.display()
            );
        }
    }
    match fs::metadata(snapshot) {
        Ok(file) if file.len() > 0 => {
            if config.appendonly {
                let files = create_aof_from_snapshot(snapshot, &names)?;
                found.parts = files.parts().into();
                found.files = Some(files);
                return Ok(found);
            }
            found.parts.push_back(Part { path: snapshot.to_owned(), kind: Kind::Rdb, len: file.len() });
        }
        Ok(_) => {
            return Err(format!(
                "Fatal error loading the DB: {} has 0 bytes. Restore it from a backup, or move it away to begin without its data.",
                snapshot.display()
            ));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(format!("{} cannot be read: {error}", snapshot.display())),
    }
    if config.appendonly {
        let header = SnapshotHeader { unix_s: clock::unix_ms() / 1000, ..SnapshotHeader::default() };
        let base = empty_rdb(&header, StreamPosition { db: 0, replication_id: id, offset: 0 });
        let head = part_head(&position_annotation(id, 0, 0), None);
        let created = AppendOnly::create(Disk::here(), &names.folder, &names.file, &base, &head);
        found.files = Some(created.map_err(|error| error.to_string())?);
    }
    Ok(found)
}

fn modification_time(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).and_then(|file| file.modified()).ok()
}

/// Returns the last time at which the append-only file was known to be up to date. Saving an RDB snapshot also counts,
/// because it updates the modification time of the AOF manifest.
fn aof_modification_time(names: &Names) -> Option<SystemTime> {
    let path = manifest_path(&names.folder, &names.file);
    let Some(manifest) = fs::read(&path).ok().and_then(|text| Manifest::parse(&text).ok()) else {
        return modification_time(Path::new(&byte_text::decode_os(&names.file)));
    };
    manifest.paths(&path).iter().chain([&path]).filter_map(|path| modification_time(path)).max()
}

/// Keeps an RDB file that is newer than the append-only file under another name, so that the next save does not
/// overwrite it. File times cannot prove which file has the right data, so the configuration decides which one is
/// loaded.
fn keep_newer_snapshot(snapshot: &Path, names: &Names) -> Result<(), String> {
    let (name, folder) = (snapshot.display(), &names.folder);
    if !snapshot.is_file() {
        return Ok(());
    }
    let side = side_files::preserve_file(snapshot, "not-loaded").map_err(|error| {
        format!(
            "{name} is newer than the append-only file and cannot be kept in a side file: {error}. Move either {name} \
             or {folder} away."
        )
    })?;
    let side = side.display();
    warn!(
        "{name} is newer than the append-only file, which is loaded because 'appendonly' is yes. If the node ran with \
         'appendonly no' meanwhile, those writes are missing. The snapshot is kept as {side}. To start from it: stop \
         the node, move {folder} away, and rename {side} to {name}. Otherwise remove {side}."
    );
    Ok(())
}

/// Creates an append-only file whose base is a copy of the snapshot, so that it holds the whole data set from the
/// start.
fn create_aof_from_snapshot(snapshot: &Path, names: &Names) -> Result<AppendOnly<Disk>, String> {
    info!("There is no append-only file yet: it begins with a copy of {}", snapshot.display());
    let mut files =
        AppendOnly::begin(Disk::here(), &names.folder, &names.file, b"").map_err(|error| error.to_string())?;
    let mut copy = || {
        let place = files.new_base();
        // An interrupted start may have left a partial copy. If that cannot be removed, the next line fails.
        let _ = fs::remove_file(&place);
        side_files::copy(snapshot, 0, &place)?;
        files.finish_base()?;
        files.sync()
    };
    match copy() {
        Ok(()) => Ok(files),
        Err(error) => Err(format!("{} cannot be copied for the append-only file: {error}", snapshot.display())),
    }
}
