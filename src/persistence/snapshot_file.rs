//! Writes an RDB file under a temporary name until it is complete and synced.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::mem;
use std::path::{self, Path, PathBuf};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use super::storage::sync_parent;
use super::{lock, page_cache};
use crate::base::sys;

/// The file name prefix of Basalt's temporary snapshots. It distinguishes them from Redis's temporary snapshots, which
/// are not locked while they are being written.
pub(super) const TEMPORARY_PREFIX: &str = "temp-basalt-";

const BUFFER_BYTES: usize = 64 << 10;

/// When written data is synced: `rdb-save-incremental-fsync`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syncs {
    AsItGrows,
    AtTheEnd,
}

/// An RDB file being written. It is removed if dropped before completion.
#[derive(Debug)]
pub struct SnapshotFile {
    file: BufWriter<File>,
    path: PathBuf,
    syncs: Syncs,
    written: u64,
    synced: u64,
}

impl SnapshotFile {
    /// Creates `temp-basalt-<pid>.rdb` in `folder`, for a later [`Self::rename_to`] within that folder.
    pub fn in_folder(folder: &Path, syncs: Syncs) -> io::Result<SnapshotFile> {
        // Try further names if the first is locked, because containers that share a folder can have the same process
        // ID. An unlocked file is a dead process's leftover and can be reused.
        let pid = std::process::id();
        let names = std::iter::once(format!("{TEMPORARY_PREFIX}{pid}.rdb"))
            .chain((1..).map(|number| format!("{TEMPORARY_PREFIX}{pid}-{number}.rdb")));
        for name in names {
            if let Some(begun) = SnapshotFile::try_create_at(folder.join(name), syncs)? {
                return Ok(begun);
            }
        }
        unreachable!("there is always another number")
    }

    /// Creates the file at a path that no other writer uses, such as [`super::AppendOnly::new_base`]. Complete it with
    /// [`Self::finish`].
    pub fn at(path: impl Into<PathBuf>, syncs: Syncs) -> io::Result<SnapshotFile> {
        SnapshotFile::try_create_at(path.into(), syncs)?.ok_or_else(|| io::ErrorKind::ResourceBusy.into())
    }

    fn try_create_at(path: PathBuf, syncs: Syncs) -> io::Result<Option<SnapshotFile>> {
        let Some(file) = lock::open_and_lock(&path)? else { return Ok(None) };
        file.set_len(0)?;
        let file = BufWriter::with_capacity(BUFFER_BYTES, file);
        Ok(Some(SnapshotFile { file, path, syncs, written: 0, synced: 0 }))
    }

    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let start = self.flushed();
        self.file.write_all(bytes)?;
        self.written += bytes.len() as u64;
        match self.syncs {
            Syncs::AsItGrows => page_cache::release_written(self.file.get_ref(), start..self.flushed()),
            Syncs::AtTheEnd => Ok(()),
        }
    }

    /// Returns the number of bytes that have left the buffer.
    fn flushed(&self) -> u64 {
        self.written - self.file.buffer().len() as u64
    }

    /// Returns the number of bytes written so far.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Syncs the complete file, leaves it under its temporary name, and returns its length.
    pub fn finish(mut self) -> io::Result<u64> {
        self.sync()?;
        // An empty path keeps `drop` from removing the file.
        self.path = PathBuf::new();
        Ok(self.written)
    }

    /// Syncs the complete file, durably renames it to `path`, and returns its length.
    pub fn rename_to(mut self, path: &Path) -> io::Result<u64> {
        if self.synced < self.written {
            self.sync()?;
        }
        fs::rename(&self.path, path)?;
        self.path = PathBuf::new();
        sync_parent(path)?;
        Ok(self.written)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.flush()?;
        self.file.get_ref().sync_data()?;
        sys::drop_cached_pages(self.file.get_ref(), 0..self.written);
        self.synced = self.written;
        Ok(())
    }
}

impl Drop for SnapshotFile {
    fn drop(&mut self) {
        let path = mem::take(&mut self.path);
        if !path.as_os_str().is_empty() {
            // Ignore a failed removal. At worst the file remains, and the next snapshot reuses it.
            let _ = fs::remove_file(path);
        }
    }
}

/// Decides the race between cancelling a snapshot and installing it on another thread. At most one of the two succeeds.
#[derive(Clone, Default)]
pub struct Cancellation(Arc<AtomicU8>);

impl Cancellation {
    const UNDECIDED: u8 = 0;
    const CANCELLED: u8 = 1;
    const INSTALLING: u8 = 2;

    /// Prevents the snapshot from being installed. Returns false if its installation has already begun.
    pub fn try_cancel(&self) -> bool {
        self.decide(Self::CANCELLED)
    }

    /// Returns an error if the snapshot has been cancelled.
    pub fn check(&self) -> io::Result<()> {
        if self.0.load(Ordering::Relaxed) == Self::CANCELLED { Err(Self::error()) } else { Ok(()) }
    }

    /// Rules out a later cancellation, or returns an error if the snapshot has been cancelled.
    fn begin_installing(&self) -> io::Result<()> {
        if self.decide(Self::INSTALLING) { Ok(()) } else { Err(Self::error()) }
    }

    /// Records `outcome` unless there already is one. Returns whether `outcome` stands.
    fn decide(&self, outcome: u8) -> bool {
        let earlier = self.0.compare_exchange(Self::UNDECIDED, outcome, Ordering::Relaxed, Ordering::Relaxed);
        earlier.is_ok() || earlier == Err(outcome)
    }

    fn error() -> io::Error {
        io::Error::other("the save was cancelled")
    }
}

/// Orders the snapshots of a node, which different threads write, so that an older one never replaces a newer one.
#[derive(Default)]
pub struct Destinations {
    count: u64,
    /// The number and path of the last snapshot that was installed.
    installed: Arc<Mutex<(u64, PathBuf)>>,
}

impl Destinations {
    /// Returns the destination for a snapshot that is newer than all earlier ones. A later change of `dir` does not
    /// affect it.
    pub fn next(&mut self, path: &Path) -> io::Result<Destination> {
        self.count += 1;
        let installed = self.installed.clone();
        Ok(Destination { path: path::absolute(path)?, manifest: None, number: self.count, installed })
    }
}

/// The target path of one snapshot, and its position in the save order.
#[derive(Clone)]
pub struct Destination {
    pub path: PathBuf,
    /// The path of the append-only file's manifest, if that file also contains all writes in the snapshot. The manifest
    /// is given the snapshot's modification time, so that the next start-up does not consider the append-only file
    /// stale.
    pub manifest: Option<PathBuf>,
    number: u64,
    installed: Arc<Mutex<(u64, PathBuf)>>,
}

impl Destination {
    pub fn create(&self, syncs: Syncs) -> io::Result<SnapshotFile> {
        SnapshotFile::in_folder(self.path.parent().unwrap_or(Path::new(".")), syncs)
    }

    /// Prevents older snapshots from being installed, without installing this snapshot.
    pub fn supersede_older(&self) {
        let mut installed = self.installed.lock().unwrap_or_else(PoisonError::into_inner);
        if installed.0 < self.number {
            *installed = (self.number, self.path.clone());
        }
    }

    /// Durably installs the complete file, unless a newer one is already installed. Returns its length.
    pub fn install(&self, file: SnapshotFile) -> io::Result<u64> {
        self.install_unless_cancelled(file, &Cancellation::default())
    }

    /// Installs the file like [`Self::install`], or removes it and fails if it is cancelled before it has been synced.
    pub fn install_unless_cancelled(&self, mut file: SnapshotFile, cancellation: &Cancellation) -> io::Result<u64> {
        file.sync()?;
        let mut installed = self.installed.lock().unwrap_or_else(PoisonError::into_inner);
        cancellation.begin_installing()?;
        if installed.0 > self.number && installed.1 == self.path {
            return Ok(file.written);
        }
        if let Some(manifest) = &self.manifest {
            // Ignore a failure to update the manifest's modification time. The next start-up would then only treat the
            // snapshot as newer than the append-only file, keep a copy of it and log a warning.
            let _ = file.file.get_ref().metadata().and_then(|own| File::open(manifest)?.set_modified(own.modified()?));
        }
        let len = file.rename_to(&self.path)?;
        *installed = (self.number, self.path.clone());
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_snapshot_that_finishes_later_is_dropped() {
        let folder = std::env::temp_dir().join(format!("basalt-destinations-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let (path, mut destinations) = (folder.join("dump.rdb"), Destinations::default());
        let [older, newer] = [(); 2].map(|()| destinations.next(&path).unwrap());
        for (destination, text) in [(newer, b"newer"), (older, b"older")] {
            let mut file = destination.create(Syncs::AtTheEnd).unwrap();
            file.write(text).unwrap();
            destination.install(file).unwrap();
        }
        assert_eq!(fs::read(&path).unwrap(), b"newer");
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
        fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn a_snapshot_is_either_cancelled_or_installed() {
        let folder = std::env::temp_dir().join(format!("basalt-cancellation-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let (path, mut destinations) = (folder.join("dump.rdb"), Destinations::default());
        let mut install = |text: &[u8], cancellation: &Cancellation| {
            let destination = destinations.next(&path).unwrap();
            let mut file = destination.create(Syncs::AtTheEnd).unwrap();
            file.write(text).unwrap();
            destination.install_unless_cancelled(file, cancellation)
        };
        let (late, early) = (Cancellation::default(), Cancellation::default());
        install(b"installed", &late).unwrap();
        assert!(!late.try_cancel());
        assert!(early.try_cancel() && early.try_cancel());
        install(b"cancelled", &early).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"installed");
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
        fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn only_a_complete_file_gets_the_final_name() {
        let folder = std::env::temp_dir().join(format!("basalt-snapshot-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let path = folder.join("dump.rdb");
        fs::write(&path, "old").unwrap();
        let mut dropped = SnapshotFile::in_folder(&folder, Syncs::AsItGrows).unwrap();
        dropped.write(&vec![1; 9 << 20]).unwrap();
        let mut whole = SnapshotFile::in_folder(&folder, Syncs::AtTheEnd).unwrap();
        whole.write(b"ne").unwrap();
        whole.write(b"w").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 3, "each has a file of its own");
        drop(dropped);
        assert_eq!(whole.rename_to(&path).unwrap(), 3);
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
        // Left behind by a process that was killed.
        let old = folder.join(format!("{TEMPORARY_PREFIX}{}.rdb", std::process::id()));
        fs::write(&old, "something longer").unwrap();
        let mut again = SnapshotFile::in_folder(&folder, Syncs::AtTheEnd).unwrap();
        again.write(b"short").unwrap();
        assert_eq!(again.finish().unwrap(), 5);
        assert_eq!(fs::read(&old).unwrap(), b"short");
        fs::remove_dir_all(&folder).unwrap();
    }
}
