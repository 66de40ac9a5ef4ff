//! The multi-part append-only file. Its parts are a base file and the increments (incremental files) after it. A
//! manifest lists them in order.
//!
//! Invariants, at any power loss
//! - A manifest on disk lists only files that are completely on disk. Only the last increment may have a torn (partly
//!   written) tail, and only after its synced length.
//! - A file that the manifest does not list is not needed, and is removed only once that manifest is on disk.
//! - If there are parts but no manifest, a marker file shows that they were still being created. Without the marker
//!   they may be user data, and nothing is touched.
//!
//! Knows nothing about the files' contents, except for the RDB signature.

mod names;
#[cfg(test)]
mod tests;

use std::io::{self, IoSlice};
use std::path::PathBuf;

use tracing::warn;

use super::manifest::{Entry, Manifest};
use super::{Disk, Error, Storage, side_files};
use crate::rdb::{SIGNATURE_BYTES, has_signature};
use crate::types::byte_text;
use names::Names;

/// The size limit of a manifest. It is far larger than any real manifest.
pub(super) const MAX_MANIFEST_BYTES: u64 = 1 << 20;

/// The kernel's limit on buffers per vectored write.
const MAX_BUFFERS_PER_WRITE: usize = 1024;

/// The path of the manifest, relative to `dir`.
pub(crate) fn manifest_name(dir_name: &str, file_name: &str) -> String {
    Names::new(dir_name, file_name).manifest()
}

/// Returns [`manifest_name`] as a path.
pub(crate) fn manifest_path(dir_name: &str, file_name: &str) -> PathBuf {
    byte_text::decode_os(&manifest_name(dir_name, file_name)).into()
}

/// Whether a folder without a manifest has parts that need one.
pub(crate) fn lacks_manifest(dir_name: &str, file_name: &str) -> bool {
    let files = AppendOnly::new(Disk::here(), dir_name, file_name);
    matches!(files.refuse_parts_without_manifest(), Err(Error::NoManifest { .. }))
}

/// Returns the temporary path, relative to `dir`, of a base file that is being written.
pub(super) fn new_base_name(dir_name: &str, file_name: &str) -> String {
    Names::new(dir_name, file_name).new_base()
}

/// The format that a base or incremental file starts with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// RDB data, optionally followed by commands.
    Rdb,
    Commands,
}

impl Kind {
    /// Returns the format of the file `name`, given its first [`SIGNATURE_BYTES`] bytes.
    pub(super) fn of(name: &str, begins: &[u8]) -> io::Result<Kind> {
        // An empty RDB base file would otherwise be read as a file of commands, and look like a valid empty data set.
        if begins.is_empty() && name.ends_with(".base.rdb") {
            return Err(io::Error::other("it has 0 bytes. Restore it from a backup."));
        }
        Ok(if has_signature(begins) { Kind::Rdb } else { Kind::Commands })
    }
}

/// One base or incremental file of the append-only file. The files are loaded in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub path: PathBuf,
    pub kind: Kind,
    pub len: u64,
}

pub struct AppendOnly<S: Storage> {
    storage: S,
    names: Names,
    base: Option<ListedFile>,
    increments: Vec<ListedFile>,
    /// The last incremental file, once it is open for appending.
    tail: Option<OpenIncrement<S::File>>,
    /// The sequence number of the first incremental file that follows the new base file, while that base is being
    /// written.
    first_after_new_base: Option<u64>,
    next_base: u64,
    next_increment: u64,
    /// Whether the manifest describes this set of files. False until the first base is complete.
    has_manifest: bool,
    /// Whether the manifest's rename has been synced.
    is_manifest_synced: bool,
    base_size: u64,
    generation: u64,
}

#[derive(Clone)]
struct ListedFile {
    entry: Entry,
    kind: Kind,
    len: u64,
}

struct OpenIncrement<F> {
    file: F,
    /// The length that is known to be on disk.
    synced: u64,
    state: IncrementState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum IncrementState {
    Sound,
    /// An append failed and may have been partly written.
    Torn,
    /// A sync failed. The kernel then treats the unwritten pages as clean and never retries them, so everything after
    /// the `synced` length must be written again.
    Unsynced,
}

impl<S: Storage> AppendOnly<S> {
    fn new(storage: S, dir_name: &str, file_name: &str) -> Self {
        AppendOnly {
            storage,
            names: Names::new(dir_name, file_name),
            base: None,
            increments: Vec::new(),
            tail: None,
            first_after_new_base: None,
            next_base: 1,
            next_increment: 1,
            has_manifest: false,
            is_manifest_synced: true,
            base_size: 0,
            generation: 0,
        }
    }

    /// Opens the existing files for loading and appending. `storage` is the node's `dir`, `dir_name` is
    /// `appenddirname`, and `file_name` is the name prefix (`appendfilename`).
    ///
    /// Returns `None` if there is neither a manifest nor an append-only file in Redis 6's single-file format. As in
    /// Redis 7, such a single file becomes the base. Files that the manifest does not list are removed.
    pub fn open(storage: S, dir_name: &str, file_name: &str) -> Result<Option<Self>, Error> {
        let mut files = AppendOnly::new(storage, dir_name, file_name);
        let Some(manifest) = files.read_or_upgrade_manifest()? else {
            files.remove_leftovers(&[]);
            return Ok(None);
        };
        // The previous process may have replaced the manifest without syncing it.
        files.sync_folder(&files.names.folder)?;
        files.has_manifest = true;
        files.base = manifest.base.map(|entry| files.inspect_listed_file(entry)).transpose()?;
        files.increments =
            manifest.increments.into_iter().map(|entry| files.inspect_listed_file(entry)).collect::<Result<_, _>>()?;
        files.next_base = files.base.as_ref().map_or(1, |base| base.entry.sequence + 1);
        files.next_increment = files.increments.last().map_or(1, |last| last.entry.sequence + 1);
        files.base_size = files.base.as_ref().map_or(0, |base| base.len);
        if !manifest.history.is_empty() {
            files.write_manifest().and_then(|()| files.sync_manifest()).map_err(|error| files.error(error))?;
        }
        files.preserve_unlisted_increments(&manifest.history).map_err(|error| files.error(error))?;
        files.remove_leftovers(&manifest.history);
        Ok(Some(files))
    }

    /// Creates an append-only file from `base` (RDB data) and an incremental file that starts with `head`. The new
    /// files are durable when this returns. Until then, the previous files remain valid.
    pub fn create(storage: S, dir_name: &str, file_name: &str, base: &[u8], head: &[u8]) -> Result<Self, Error> {
        let mut files = AppendOnly::begin(storage, dir_name, file_name, head)?;
        files.create_base(base).map_err(|error| files.error(error))?;
        Ok(files)
    }

    fn create_base(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.new_base();
        self.write_file(&self.names.new_base(), bytes)?;
        self.finish_base()?;
        self.sync_manifest()
    }

    /// Starts an append-only file whose base file is not written yet. Appends go to its first incremental file, which
    /// starts with `head`. The new files replace the previous ones only after [`Self::finish_base`] and the next
    /// [`Self::sync`].
    pub fn begin(storage: S, dir_name: &str, file_name: &str, head: &[u8]) -> Result<Self, Error> {
        let mut files = AppendOnly::new(storage, dir_name, file_name);
        let old = files.read_manifest()?;
        if old.is_none() {
            files.refuse_parts_without_manifest()?;
        }
        if let Some(old) = &old {
            files.next_base = old.base.as_ref().map_or(1, |base| base.sequence + 1);
            files.next_increment = old.increments.last().map_or(1, |last| last.sequence + 1);
        }
        files.start(old.is_none(), head).map_err(|error| files.error(error))?;
        Ok(files)
    }

    fn start(&mut self, is_first: bool, head: &[u8]) -> io::Result<()> {
        self.storage.create_folder(&self.names.folder)?;
        self.storage.sync_folder("")?;
        if is_first {
            self.write_file(&self.names.creation_marker(), b"")?;
            self.storage.sync_folder(&self.names.folder)?;
        }
        self.add_increments(&[&[head]])
    }

    /// Returns the base and incremental files in load order.
    pub fn parts(&self) -> Vec<Part> {
        let part = |piece: &ListedFile| {
            let path = self.storage.path(&self.names.path_in_folder(&piece.entry.name));
            Part { path, kind: piece.kind, len: piece.len }
        };
        self.base.iter().chain(&self.increments).map(part).collect()
    }

    /// Truncates the last file to `len` bytes, to remove an incomplete command. Call it before [`Self::resume`].
    pub fn truncate_last(&mut self, len: u64) -> Result<(), Error> {
        debug_assert!(self.tail.is_none(), "the increment is already open for appending");
        let Some(piece) = self.increments.last_mut().or(self.base.as_mut()) else { return Ok(()) };
        let name = self.names.path_in_folder(&piece.entry.name);
        let cut = self.storage.open(&name).and_then(|mut file| {
            self.storage.truncate(&mut file, len)?;
            self.storage.sync(&mut file)
        });
        cut.map_err(|error| Error::io(self.storage.path(&name), error))?;
        piece.len = len;
        Ok(())
    }

    /// Opens the last incremental file for appending.
    pub fn resume(&mut self) -> Result<(), Error> {
        let Some(last) = self.increments.last() else {
            return self.begin_increment(&[]).map_err(|error| self.error(error));
        };
        let name = self.names.path_in_folder(&last.entry.name);
        let opened = self.storage.open(&name).and_then(|mut file| {
            // The previous process may not have synced the file.
            self.storage.sync(&mut file)?;
            Ok(file)
        });
        let file = opened.map_err(|error| Error::io(self.storage.path(&name), error))?;
        self.tail = Some(OpenIncrement { file, synced: last.len, state: IncrementState::Sound });
        self.generation += 1;
        Ok(())
    }

    /// Appends the pieces. After an error nothing can be appended until [`Self::roll_back`].
    pub fn append(&mut self, pieces: &[&[u8]]) -> io::Result<()> {
        let (Some(tail), Some(piece)) = (&mut self.tail, self.increments.last_mut()) else {
            return Err(io::Error::other("the append-only file is not open for appending"));
        };
        tail.check()?;
        // The state stays `Torn` unless the whole write succeeds.
        tail.state = IncrementState::Torn;
        piece.len += write_all(&self.storage, &mut tail.file, pieces)?;
        tail.state = IncrementState::Sound;
        Ok(())
    }

    /// Makes all appended bytes durable. After an error their durability is unknown, and nothing can be appended until
    /// [`Self::roll_back`].
    pub fn sync(&mut self) -> io::Result<()> {
        let len = self.begin_sync()?;
        let result = self.tail.as_mut().map_or(Ok(()), |tail| self.storage.sync(&mut tail.file));
        self.end_sync(len, result)
    }

    /// Begins a sync that runs concurrently with further appends. The caller syncs a file from [`Self::open_tail`] and
    /// passes the result and the returned length to [`Self::end_sync`]. Several syncs can be in flight; operations
    /// other than appends must wait for them.
    pub fn begin_sync(&mut self) -> io::Result<u64> {
        let settled = self.sync_manifest();
        let (Some(tail), Some(piece)) = (&mut self.tail, self.increments.last()) else { return settled.map(|()| 0) };
        tail.check()?;
        if settled.is_err() {
            tail.state = IncrementState::Unsynced;
        }
        settled.map(|()| piece.len)
    }

    pub fn end_sync(&mut self, len: u64, result: io::Result<()>) -> io::Result<()> {
        let Some(tail) = &mut self.tail else { return result };
        if result.is_err() {
            tail.state = IncrementState::Unsynced;
        }
        if tail.state == IncrementState::Unsynced {
            // Even a successful sync counts as failed if another one failed first.
            return result.and_then(|()| tail.check());
        }
        tail.synced = tail.synced.max(len);
        Ok(())
    }

    /// Opens another descriptor for the current incremental file. The kernel reports a failed write once per open file,
    /// so a descriptor opened before an append sees all errors of that append.
    pub fn open_tail(&self) -> io::Result<S::File> {
        let last = self.increments.last().ok_or_else(|| io::Error::other("there is nothing to append to"))?;
        self.storage.open(&self.names.path_in_folder(&last.entry.name))
    }

    /// Returns a counter that changes whenever files from [`Self::open_tail`] become stale.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the number of bytes that a failed sync would roll back.
    pub fn unsynced_bytes(&self) -> u64 {
        self.tail.as_ref().zip(self.increments.last()).map_or(0, |(tail, piece)| piece.len - tail.synced)
    }

    /// Whether a start after a power loss would load these files.
    pub(crate) fn is_installed(&self) -> bool {
        self.has_manifest && self.is_manifest_synced
    }

    /// Whether appends can continue without [`Self::roll_back`].
    pub fn is_sound(&self) -> bool {
        self.tail.as_ref().is_none_or(|tail| tail.state == IncrementState::Sound)
    }

    /// Repairs the file after an error so that appends can resume. The caller may retry if the repair fails.
    ///
    /// Returns the number of successfully appended bytes that were discarded, which the caller must append again. After
    /// a failed append, this is 0. After a failed sync, it is everything since the last successful sync.
    pub fn roll_back(&mut self) -> io::Result<u64> {
        let (Some(tail), Some(piece)) = (&mut self.tail, self.increments.last_mut()) else { return Ok(0) };
        let len = match tail.state {
            IncrementState::Sound => return Ok(0),
            IncrementState::Torn => piece.len,
            IncrementState::Unsynced => tail.synced,
        };
        self.storage.truncate(&mut tail.file, len)?;
        // The truncation must be durable before that range is written again.
        tail.state = IncrementState::Unsynced;
        self.storage.sync(&mut tail.file)?;
        tail.synced = len;
        tail.state = IncrementState::Sound;
        let taken_back = piece.len - len;
        piece.len = len;
        self.generation += 1;
        Ok(taken_back)
    }

    /// Syncs the current incremental file and starts a new one that begins with `head`. The new file will follow the
    /// base that is about to be written. After an error, call [`Self::roll_back`] to continue appending to the old
    /// file.
    pub fn begin_increment(&mut self, head: &[u8]) -> io::Result<()> {
        // Sync the current file first, because only the last file may end with a partial write after a power loss.
        self.sync()?;
        self.add_increments(&[&[head]])
    }

    /// Syncs the current incremental file, and adds one for each list of pieces. A crash leaves all of them or none.
    pub(super) fn add_together(&mut self, contents: &[&[&[u8]]]) -> io::Result<()> {
        self.sync()?;
        // Beside an unfinished base, the next start removes the files that the manifest does not list.
        self.write_file(&self.names.new_base(), b"")?;
        let result = self.add_increments(contents).and_then(|()| self.sync_manifest());
        self.abandon_base();
        result
    }

    fn add_increments(&mut self, contents: &[&[&[u8]]]) -> io::Result<()> {
        let listed = self.increments.len();
        self.tail = self.write_increments(contents).inspect_err(|_| {
            for unlisted in self.increments.drain(listed..) {
                // A file that remains is a leftover.
                let _ = self.storage.remove(&self.names.path_in_folder(&unlisted.entry.name));
            }
        })?;
        self.next_increment += contents.len() as u64;
        self.generation += 1;
        // If syncing the manifest fails here, the next sync of the file retries it and reports any error.
        let _ = self.sync_manifest();
        Ok(())
    }

    /// Writes and lists the next incremental files. Returns the last one.
    fn write_increments(&mut self, contents: &[&[&[u8]]]) -> io::Result<Option<OpenIncrement<S::File>>> {
        let mut last = None;
        for (pieces, sequence) in contents.iter().zip(self.next_increment..) {
            let (name, len) = (self.names.increment(sequence), pieces.iter().map(|piece| piece.len() as u64).sum());
            let path = self.names.path_in_folder(&name);
            self.increments.push(ListedFile { entry: Entry { name, sequence }, kind: Kind::Commands, len });
            let file = self.write_pieces(&path, pieces)?;
            last = Some(OpenIncrement { file, synced: len, state: IncrementState::Sound });
        }
        // The files must be durable before the manifest lists them.
        self.storage.sync_folder(&self.names.folder)?;
        self.write_manifest().map(|()| last)
    }

    /// Returns the path at which to write a new base file with [`super::SnapshotFile::at`]. The base must hold the data
    /// up to the start of the current incremental file.
    pub fn new_base(&mut self) -> PathBuf {
        self.first_after_new_base = self.increments.last().map(|last| last.entry.sequence);
        self.storage.path(&self.names.new_base())
    }

    /// Installs the new base file, which must be complete and synced, and removes the files that it replaces. After an
    /// error everything is as it was before [`Self::new_base`].
    pub fn finish_base(&mut self) -> io::Result<()> {
        let result = self.replace_base();
        match result {
            Ok(()) if self.sync_manifest().is_ok() => self.remove_leftovers(&[]),
            // The manifest could not be synced, so keep the old files for now. The next sync makes the manifest
            // durable, and the old files are removed after the next rewrite or at the next start-up.
            Ok(()) => {}
            Err(_) => self.abandon_base(),
        }
        result
    }

    fn replace_base(&mut self) -> io::Result<()> {
        let Some(first) = self.first_after_new_base else { return Err(io::Error::other("no base is being written")) };
        let entry = Entry { name: self.names.base(self.next_base), sequence: self.next_base };
        let name = self.names.path_in_folder(&entry.name);
        self.storage.rename(&self.names.new_base(), &name)?;
        self.storage.sync_folder(&self.names.folder)?;
        let piece = ListedFile { entry, kind: Kind::Rdb, len: self.storage.length(&name)? };
        let first_kept = self.increments.partition_point(|increment| increment.entry.sequence < first);
        let increments = self.increments.split_off(first_kept);
        let old = (self.base.replace(piece), std::mem::replace(&mut self.increments, increments), self.has_manifest);
        self.has_manifest = true;
        if let Err(error) = self.write_manifest() {
            let (base, mut increments, has_manifest) = old;
            increments.append(&mut self.increments);
            (self.base, self.increments, self.has_manifest) = (base, increments, has_manifest);
            return Err(error);
        }
        self.first_after_new_base = None;
        self.next_base += 1;
        self.base_size = self.size();
        Ok(())
    }

    /// Discards the unfinished base.
    pub fn abandon_base(&mut self) {
        self.first_after_new_base = None;
        // Ignore errors, because the files may not exist. Any leftover is removed after the next rewrite or at the next
        // start-up.
        for name in [self.names.new_base(), self.names.path_in_folder(&self.names.base(self.next_base))] {
            let _ = self.storage.remove(&name);
        }
    }

    /// Returns the total size of the base and incremental files: INFO's `aof_current_size`.
    pub fn size(&self) -> u64 {
        self.base.iter().chain(&self.increments).map(|piece| piece.len).sum()
    }

    /// Returns INFO's `aof_base_size`. This is the total size of all parts when the last rewrite finished or, before
    /// any rewrite, the size of the base file found at start-up.
    pub fn base_size(&self) -> u64 {
        self.base_size
    }
}

/// Manifest handling and removal of unlisted files.
impl<S: Storage> AppendOnly<S> {
    fn error(&self, error: io::Error) -> Error {
        Error::io(self.storage.path(&self.names.folder), error)
    }

    fn sync_folder(&self, folder: &str) -> Result<(), Error> {
        self.storage.sync_folder(folder).map_err(|error| Error::io(self.storage.path(folder), error))
    }

    fn exists(&self, name: &str) -> Result<bool, Error> {
        match self.storage.length(name) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(Error::io(self.storage.path(name), error)),
        }
    }

    fn read_manifest(&self) -> Result<Option<Manifest>, Error> {
        let name = self.names.manifest();
        match self.storage.read(&name, MAX_MANIFEST_BYTES) {
            // Refuse a manifest that reaches the size limit. The files listed in its unread part would be removed as
            // leftovers.
            Ok(text) if text.len() as u64 == MAX_MANIFEST_BYTES => {
                Err(Error::io(self.storage.path(&name), io::ErrorKind::FileTooLarge.into()))
            }
            Ok(text) => match Manifest::parse(&text) {
                Ok(manifest) => Ok(Some(manifest)),
                Err(bad) => Err(Error::Manifest { path: self.storage.path(&name), bad }),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::io(self.storage.path(&name), error)),
        }
    }

    /// Reads the manifest. If there is only an append-only file in Redis 6's single-file format, creates a manifest for
    /// that file and moves the file into the folder. The manifest is written first, so that an interrupted upgrade can
    /// be detected.
    fn read_or_upgrade_manifest(&mut self) -> Result<Option<Manifest>, Error> {
        let single = self.names.file.clone();
        let inside = self.names.path_in_folder(&single);
        let manifest = self.read_manifest()?;
        let may_move = match &manifest {
            Some(manifest) => {
                let names_it = manifest.base.as_ref().is_some_and(|base| base.name == single);
                names_it && manifest.increments.is_empty() && !self.exists(&inside)?
            }
            None => {
                self.refuse_parts_without_manifest()?;
                true
            }
        };
        if !may_move || !self.exists(&single)? {
            return Ok(manifest);
        }
        self.storage.create_folder(&self.names.folder).map_err(|error| self.error(error))?;
        self.sync_folder("")?;
        let manifest = Manifest { base: Some(Entry { name: single.clone(), sequence: 1 }), ..Manifest::default() };
        self.replace_manifest(&manifest).and_then(|()| self.sync_manifest()).map_err(|error| self.error(error))?;
        self.storage.rename(&single, &inside).map_err(|error| Error::io(self.storage.path(&single), error))?;
        self.sync_folder("")?;
        Ok(Some(manifest))
    }

    fn inspect_listed_file(&self, entry: Entry) -> Result<ListedFile, Error> {
        let name = self.names.path_in_folder(&entry.name);
        let looked = self.storage.length(&name).and_then(|len| {
            let begins = self.storage.read(&name, SIGNATURE_BYTES as u64)?;
            Ok((len, Kind::of(&entry.name, &begins)?))
        });
        match looked {
            Ok((len, kind)) => Ok(ListedFile { entry, kind, len }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(Error::Missing {
                manifest: self.storage.path(&self.names.manifest()),
                file: self.storage.path(&name),
            }),
            Err(error) => Err(Error::io(self.storage.path(&name), error)),
        }
    }

    /// Fails if base or incremental files exist without a manifest, unless the marker file shows that their creation
    /// was interrupted.
    fn refuse_parts_without_manifest(&self) -> Result<(), Error> {
        let names = self.storage.list(&self.names.folder).map_err(|error| self.error(error))?;
        let begun = self.names.creation_marker();
        if names.iter().any(|name| self.names.path_in_folder(name) == begun) {
            return Ok(());
        }
        match names.iter().find(|name| self.names.is_part(name)) {
            Some(part) => Err(Error::NoManifest {
                manifest: self.storage.path(&self.names.manifest()),
                part: self.storage.path(&self.names.path_in_folder(part)),
            }),
            None => Ok(()),
        }
    }

    /// Creates a file with `bytes` and syncs it. The directory entry is not synced.
    fn write_file(&self, name: &str, bytes: &[u8]) -> io::Result<S::File> {
        self.write_pieces(name, &[bytes])
    }

    fn write_pieces(&self, name: &str, pieces: &[&[u8]]) -> io::Result<S::File> {
        let mut file = self.storage.create(name)?;
        write_all(&self.storage, &mut file, pieces)?;
        self.storage.sync(&mut file)?;
        Ok(file)
    }

    /// Rewrites the manifest to list the current parts. After an error the old manifest remains valid.
    fn write_manifest(&mut self) -> io::Result<()> {
        if !self.has_manifest {
            return Ok(());
        }
        let base = self.base.as_ref().map(|piece| piece.entry.clone());
        let increments = self.increments.iter().map(|piece| piece.entry.clone()).collect();
        self.replace_manifest(&Manifest { base, increments, history: Vec::new() })
    }

    fn replace_manifest(&mut self, manifest: &Manifest) -> io::Result<()> {
        let temporary = self.names.temporary_manifest_path();
        self.write_file(&temporary, manifest.text().as_bytes())?;
        self.storage.rename(&temporary, &self.names.manifest())?;
        self.is_manifest_synced = false;
        Ok(())
    }

    /// Makes the latest manifest's rename durable.
    fn sync_manifest(&mut self) -> io::Result<()> {
        if !self.is_manifest_synced {
            self.storage.sync_folder(&self.names.folder)?;
            self.is_manifest_synced = true;
        }
        Ok(())
    }

    /// Preserves incremental files that are newer than those in the manifest, by renaming them. Such a file may be a
    /// harmless leftover of a crash. But if the manifest has lost its last line, the file is the only copy of its
    /// writes.
    fn preserve_unlisted_increments(&self, history: &[Entry]) -> io::Result<()> {
        const SUFFIX: &str = "unlisted";
        let names = self.storage.list(&self.names.folder)?;
        let is_unfinished_base = |name: &String| {
            self.names.path_in_folder(name) == self.names.new_base() || *name == self.names.base(self.next_base)
        };
        if names.iter().any(is_unfinished_base) {
            return Ok(()); // The unlisted incremental files are useless without their unfinished base file.
        }
        let listed = || self.increments.iter().map(|piece| &piece.entry).chain(history);
        for name in names.iter().filter(|name| self.names.increment_number(name) >= Some(self.next_increment)) {
            let path = self.names.path_in_folder(name);
            if listed().any(|entry| entry.name == *name) || self.storage.length(&path)? == 0 {
                continue;
            }
            let mut sides = side_files::candidate_suffixes(SUFFIX).map(|ending| format!("{name}{ending}"));
            let side = sides
                .find(|side| !names.contains(side))
                .ok_or_else(|| side_files::too_many_side_files_error(SUFFIX))?;
            self.storage.rename(&path, &self.names.path_in_folder(&side))?;
            self.storage.sync_folder(&self.names.folder)?;
            warn!(
                "The manifest of the append-only file does not list {name}. It is not loaded, and is kept as {side}."
            );
        }
        Ok(())
    }

    /// Removes base, incremental and temporary files that the manifest does not list, and the files in `history`. The
    /// manifest is durable, so these files are not needed. A failed removal is retried on the next call.
    fn remove_leftovers(&self, history: &[Entry]) {
        if let Err(error) = self.try_remove_leftovers(history) {
            let folder = self.storage.path(&self.names.folder);
            warn!("Old files of the append-only file in {} were not removed: {error}", folder.display());
        }
    }

    fn try_remove_leftovers(&self, history: &[Entry]) -> io::Result<()> {
        let is_named = |name: &String| self.base.iter().chain(&self.increments).any(|piece| piece.entry.name == *name);
        let is_old = |name: &String| {
            self.names.is_part(name) || self.names.is_temporary(name) || history.iter().any(|entry| entry.name == *name)
        };
        let begun = self.names.creation_marker();
        let mut was_begun = false;
        for name in self.storage.list(&self.names.folder)?.iter().filter(|name| is_old(name) && !is_named(name)) {
            let name = self.names.path_in_folder(name);
            if name == begun {
                was_begun = true;
            } else {
                self.storage.remove(&name)?;
            }
        }
        if was_begun {
            // Remove the creation marker last, because without the marker any remaining files would look like user
            // data.
            self.storage.sync_folder(&self.names.folder)?;
            self.storage.remove(&begun)?;
        }
        Ok(())
    }
}

impl<F> OpenIncrement<F> {
    fn check(&self) -> io::Result<()> {
        match self.state {
            IncrementState::Sound => Ok(()),
            IncrementState::Torn | IncrementState::Unsynced => {
                Err(io::Error::other("a write to the append-only file has failed before"))
            }
        }
    }
}

/// Writes all pieces and returns their total length.
fn write_all<S: Storage>(storage: &S, file: &mut S::File, pieces: &[&[u8]]) -> io::Result<u64> {
    let mut total = 0;
    for pieces in pieces.chunks(MAX_BUFFERS_PER_WRITE) {
        let mut slices: Vec<IoSlice<'_>> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
        let mut rest = &mut slices[..];
        // Skips leading empty slices.
        IoSlice::advance_slices(&mut rest, 0);
        while !rest.is_empty() {
            match storage.write(file, rest) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    total += written as u64;
                    IoSlice::advance_slices(&mut rest, written);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(total)
}
