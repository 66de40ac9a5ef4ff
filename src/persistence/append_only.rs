//! The append-only file as a set of files: a base, increments behind it, and the manifest that names them in their order.
//!
//! Invariants, whenever power is lost
//! - a manifest on disk names only files that are on disk with all of their bytes; only the last increment may end in the middle of something, behind what
//!   was synced
//! - what it does not name is not needed, and is removed only once that manifest is on disk
//! - where there is no manifest, but parts of an append-only file, a note beside them says that they were just being made; else they are somebody's data, and
//!   nothing is touched
//!
//! Knows nothing of what is in the files, but for how an RDB file begins.

mod names;
#[cfg(test)]
mod tests;

use std::io::{self, IoSlice};
use std::path::PathBuf;

use tracing::warn;

use super::manifest::{Entry, Manifest};
use super::{Error, Storage, side_files};
use crate::rdb::{SIGNATURE_BYTES, has_signature};
use names::Names;

/// Far more than a manifest has.
pub(super) const MAX_MANIFEST_BYTES: u64 = 1 << 20;

/// The most pieces that are handed to the kernel at once: its limit.
const MAX_PIECES: usize = 1024;

/// The path of the manifest, relative to `dir`.
pub fn manifest_name(dir_name: &str, file_name: &str) -> String {
    Names::new(dir_name, file_name).manifest()
}

/// The path of a base that is being written, relative to `dir`.
pub(super) fn new_base_name(dir_name: &str, file_name: &str) -> String {
    Names::new(dir_name, file_name).new_base()
}

/// What a part begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// RDB data. What is behind its end are commands.
    Rdb,
    Commands,
}

/// One of the files that hold the data, to be loaded one behind the other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub path: PathBuf,
    pub kind: Kind,
    pub len: u64,
}

pub struct AppendOnly<S: Storage> {
    storage: S,
    names: Names,
    base: Option<Piece>,
    increments: Vec<Piece>,
    /// The last increment, once it is open to be appended to.
    tail: Option<Tail<S::File>>,
    /// The number of the increment that is the first behind the base that is being written.
    behind_new_base: Option<u64>,
    next_base: u64,
    next_increment: u64,
    /// Whether the manifest is one of ours; not before the first base is whole.
    has_manifest: bool,
    /// Whether the manifest is on disk under its name.
    settled: bool,
    base_size: u64,
    generation: u64,
}

#[derive(Clone)]
struct Piece {
    entry: Entry,
    kind: Kind,
    len: u64,
}

struct Tail<F> {
    file: F,
    /// The length that is on disk for certain.
    synced: u64,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Sound,
    /// An append has failed, and may have left a part of its bytes.
    Torn,
    /// A sync has failed. After that the kernel takes pages for written that are not, so what is behind `synced` has to be written anew.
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
            behind_new_base: None,
            next_base: 1,
            next_increment: 1,
            has_manifest: false,
            settled: true,
            base_size: 0,
            generation: 0,
        }
    }

    /// What is there, to be loaded and gone on with. `storage` is the node's `dir`, `dir_name` the folder in it (`appenddirname`), `file_name` what all names
    /// begin with (`appendfilename`).
    ///
    /// `None` if there is neither a manifest nor the single file of Redis 6; that file is taken over as a base, as Redis 7 does. What the manifest does not name
    /// is removed.
    pub fn open(storage: S, dir_name: &str, file_name: &str) -> Result<Option<Self>, Error> {
        let mut files = AppendOnly::new(storage, dir_name, file_name);
        let Some(manifest) = files.find()? else {
            files.remove_leftovers(&[]);
            return Ok(None);
        };
        // It may have been replaced right before a process ended, and not be on disk yet.
        files.sync_folder(&files.names.folder)?;
        files.has_manifest = true;
        files.base = manifest.base.map(|entry| files.piece(entry)).transpose()?;
        files.increments = manifest.increments.into_iter().map(|entry| files.piece(entry)).collect::<Result<_, _>>()?;
        files.next_base = files.base.as_ref().map_or(1, |base| base.entry.sequence + 1);
        files.next_increment = files.increments.last().map_or(1, |last| last.entry.sequence + 1);
        files.base_size = files.base.as_ref().map_or(0, |base| base.len);
        if !manifest.history.is_empty() {
            files.write_manifest().and_then(|()| files.ensure_manifest()).map_err(|error| files.error(error))?;
        }
        files.keep_unlisted(&manifest.history).map_err(|error| files.error(error))?;
        files.remove_leftovers(&manifest.history);
        Ok(Some(files))
    }

    /// Begins one: this base (an RDB file), and an increment that begins with `head`. On disk when it returns; until then what was there before holds.
    pub fn create(storage: S, dir_name: &str, file_name: &str, base: &[u8], head: &[u8]) -> Result<Self, Error> {
        let mut files = AppendOnly::begin(storage, dir_name, file_name, head)?;
        files.create_base(base).map_err(|error| files.error(error))?;
        Ok(files)
    }

    fn create_base(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.new_base();
        self.write_file(&self.names.new_base(), bytes)?;
        self.finish_base()?;
        self.ensure_manifest()
    }

    /// Begins one whose base is still to be written: appends go to its first increment, which begins with `head`. Until [`Self::finish_base`], and the next
    /// [`Self::sync`], what was there before holds, and nothing of this one.
    pub fn begin(storage: S, dir_name: &str, file_name: &str, head: &[u8]) -> Result<Self, Error> {
        let mut files = AppendOnly::new(storage, dir_name, file_name);
        let old = files.read_manifest()?;
        if old.is_none() {
            files.refuse_orphans()?;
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
            self.write_file(&self.names.begun(), b"")?;
            self.storage.sync_folder(&self.names.folder)?;
        }
        self.add_increment(head)
    }

    /// To be loaded one behind the other.
    pub fn parts(&self) -> Vec<Part> {
        let part = |piece: &Piece| {
            let path = self.storage.path(&self.names.within(&piece.entry.name));
            Part { path, kind: piece.kind, len: piece.len }
        };
        self.base.iter().chain(&self.increments).map(part).collect()
    }

    /// Cuts the last part to `len` bytes: its tail was torn. To be done before [`Self::resume`].
    pub fn truncate_last(&mut self, len: u64) -> Result<(), Error> {
        debug_assert!(self.tail.is_none(), "the increment is appended to already");
        let Some(piece) = self.increments.last_mut().or(self.base.as_mut()) else { return Ok(()) };
        let name = self.names.within(&piece.entry.name);
        let cut = self.storage.open(&name).and_then(|mut file| {
            self.storage.truncate(&mut file, len)?;
            self.storage.sync(&mut file)
        });
        cut.map_err(|error| Error::io(self.storage.path(&name), error))?;
        piece.len = len;
        Ok(())
    }

    /// Opens the last increment to go on with.
    pub fn resume(&mut self) -> Result<(), Error> {
        let Some(last) = self.increments.last() else {
            return self.begin_increment(&[]).map_err(|error| self.error(error));
        };
        let name = self.names.within(&last.entry.name);
        let opened = self.storage.open(&name).and_then(|mut file| {
            // The process before this one may not have got round to it.
            self.storage.sync(&mut file)?;
            Ok(file)
        });
        let file = opened.map_err(|error| Error::io(self.storage.path(&name), error))?;
        self.tail = Some(Tail { file, synced: last.len, state: State::Sound });
        self.generation += 1;
        Ok(())
    }

    /// Appends the pieces behind everything that was appended. After an error nothing can be appended until [`Self::roll_back`].
    pub fn append(&mut self, pieces: &[&[u8]]) -> io::Result<()> {
        let (Some(tail), Some(piece)) = (&mut self.tail, self.increments.last_mut()) else {
            return Err(io::Error::other("the append-only file is not open to be appended to"));
        };
        tail.check()?;
        // Holds until all is written.
        tail.state = State::Torn;
        piece.len += write_all(&self.storage, &mut tail.file, pieces)?;
        tail.state = State::Sound;
        Ok(())
    }

    /// Everything that was appended is on disk. After an error that is as uncertain as before, and nothing can be appended until [`Self::roll_back`].
    pub fn sync(&mut self) -> io::Result<()> {
        let len = self.begin_sync()?;
        let result = self.tail.as_mut().map_or(Ok(()), |tail| self.storage.sync(&mut tail.file));
        self.end_sync(len, result)
    }

    /// Begins to sync what was appended up to now, while appends go on: the caller syncs a file of [`Self::open_tail`], and tells the result to [`Self::end_sync`]
    /// with this length. Several can be under way at a time; everything else waits for their ends.
    pub fn begin_sync(&mut self) -> io::Result<u64> {
        let settled = self.ensure_manifest();
        let (Some(tail), Some(piece)) = (&mut self.tail, self.increments.last()) else { return settled.map(|()| 0) };
        tail.check()?;
        if settled.is_err() {
            tail.state = State::Unsynced;
        }
        settled.map(|()| piece.len)
    }

    pub fn end_sync(&mut self, len: u64, result: io::Result<()>) -> io::Result<()> {
        let Some(tail) = &mut self.tail else { return result };
        if result.is_err() {
            tail.state = State::Unsynced;
        }
        if tail.state == State::Unsynced {
            // Also for one that has succeeded, as another had failed by then.
            return result.and_then(|()| tail.check());
        }
        tail.synced = tail.synced.max(len);
        Ok(())
    }

    /// The file that is appended to, once more. The kernel tells of a failed write once for each opening: one that is opened before an append hears of all that happens to it.
    pub fn open_tail(&self) -> io::Result<S::File> {
        let last = self.increments.last().ok_or_else(|| io::Error::other("there is nothing to append to"))?;
        self.storage.open(&self.names.within(&last.entry.name))
    }

    /// Another number says that files of [`Self::open_tail`] are out of date.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Bytes that a failing sync would take back.
    pub fn unsynced_bytes(&self) -> u64 {
        self.tail.as_ref().zip(self.increments.last()).map_or(0, |(tail, piece)| piece.len - tail.synced)
    }

    /// Whether appends can go on without [`Self::roll_back`].
    pub fn is_sound(&self) -> bool {
        self.tail.as_ref().is_none_or(|tail| tail.state == State::Sound)
    }

    /// Puts right what an error has left, so that appends can go on, and says how many bytes of appends that had succeeded are taken back: the caller appends them
    /// anew. After a failed append that is nothing, after a failed sync all since the last one that succeeded. To be tried again if it fails.
    pub fn roll_back(&mut self) -> io::Result<u64> {
        let (Some(tail), Some(piece)) = (&mut self.tail, self.increments.last_mut()) else { return Ok(0) };
        let len = match tail.state {
            State::Sound => return Ok(0),
            State::Torn => piece.len,
            State::Unsynced => tail.synced,
        };
        self.storage.truncate(&mut tail.file, len)?;
        // The cut has to be on disk before anything is written there again.
        tail.state = State::Unsynced;
        self.storage.sync(&mut tail.file)?;
        tail.synced = len;
        tail.state = State::Sound;
        let taken_back = piece.len - len;
        piece.len = len;
        self.generation += 1;
        Ok(taken_back)
    }

    /// Begins a new increment with `head`, and with it what belongs behind a base that is to be written. Syncs what was appended before. After an error
    /// the old increment goes on, behind a [`Self::roll_back`].
    pub fn begin_increment(&mut self, head: &[u8]) -> io::Result<()> {
        // Only the last part may have a torn tail.
        self.sync()?;
        self.add_increment(head)
    }

    fn add_increment(&mut self, head: &[u8]) -> io::Result<()> {
        let number = self.next_increment;
        let entry = Entry { name: self.names.increment(number), sequence: number };
        let file = self.write_file(&self.names.within(&entry.name), head)?;
        // Before the manifest names it.
        self.storage.sync_folder(&self.names.folder)?;
        let len = head.len() as u64;
        self.increments.push(Piece { entry, kind: Kind::Commands, len });
        if let Err(error) = self.write_manifest() {
            self.increments.pop();
            return Err(error);
        }
        self.next_increment += 1;
        self.tail = Some(Tail { file, synced: len, state: State::Sound });
        self.generation += 1;
        // If it fails, the next sync fails, or does it.
        let _ = self.ensure_manifest();
        Ok(())
    }

    /// Where a new base is to be written, with [`super::SnapshotFile::at`]: the data up to the beginning of the increment that is the last one now.
    pub fn new_base(&mut self) -> PathBuf {
        self.behind_new_base = self.increments.last().map(|last| last.entry.sequence);
        self.storage.path(&self.names.new_base())
    }

    /// The new base is whole and synced: it and the increments behind it are the append-only file from here on, the rest is removed. After an error everything
    /// is as it was before [`Self::new_base`].
    pub fn finish_base(&mut self) -> io::Result<()> {
        let result = self.replace_base();
        match result {
            Ok(()) if self.ensure_manifest().is_ok() => self.remove_leftovers(&[]),
            // The next sync settles it; then the old files are removed with those of the next base, or at the next start.
            Ok(()) => {}
            Err(_) => self.abandon_base(),
        }
        result
    }

    fn replace_base(&mut self) -> io::Result<()> {
        let Some(first) = self.behind_new_base else { return Err(io::Error::other("no base is being written")) };
        let entry = Entry { name: self.names.base(self.next_base), sequence: self.next_base };
        let name = self.names.within(&entry.name);
        self.storage.rename(&self.names.new_base(), &name)?;
        self.storage.sync_folder(&self.names.folder)?;
        let piece = Piece { entry, kind: Kind::Rdb, len: self.storage.length(&name)? };
        let behind = self.increments.partition_point(|increment| increment.entry.sequence < first);
        let increments = self.increments.split_off(behind);
        let old = (self.base.replace(piece), std::mem::replace(&mut self.increments, increments), self.has_manifest);
        self.has_manifest = true;
        if let Err(error) = self.write_manifest() {
            let (base, mut increments, has_manifest) = old;
            increments.append(&mut self.increments);
            (self.base, self.increments, self.has_manifest) = (base, increments, has_manifest);
            return Err(error);
        }
        self.behind_new_base = None;
        self.next_base += 1;
        self.base_size = self.size();
        Ok(())
    }

    /// The new base will not be finished.
    pub fn abandon_base(&mut self) {
        self.behind_new_base = None;
        // They need not be there, and one that stays behind is removed with the next base, or at the next start.
        for name in [self.names.new_base(), self.names.within(&self.names.base(self.next_base))] {
            let _ = self.storage.remove(&name);
        }
    }

    /// Bytes of all parts: INFO's `aof_current_size`.
    pub fn size(&self) -> u64 {
        self.base.iter().chain(&self.increments).map(|piece| piece.len).sum()
    }

    /// [`Self::size`] when the last base was finished, or of the base that was found at the start: INFO's `aof_base_size`.
    pub fn base_size(&self) -> u64 {
        self.base_size
    }
}

/// What is done to the manifest, and to files that it does not name.
impl<S: Storage> AppendOnly<S> {
    fn error(&self, error: io::Error) -> Error {
        Error::io(self.storage.path(&self.names.folder), error)
    }

    fn sync_folder(&self, folder: &str) -> Result<(), Error> {
        self.storage.sync_folder(folder).map_err(|error| Error::io(self.storage.path(folder), error))
    }

    fn is_there(&self, name: &str) -> Result<bool, Error> {
        match self.storage.length(name) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(Error::io(self.storage.path(name), error)),
        }
    }

    fn read_manifest(&self) -> Result<Option<Manifest>, Error> {
        let name = self.names.manifest();
        match self.storage.read(&name, MAX_MANIFEST_BYTES) {
            // Files that are named behind the limit would be removed as leftovers.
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

    /// The manifest. Where there is only the single file of Redis 6, it is moved into the folder, and a manifest made for it; the manifest comes first, so that
    /// it can be seen if that was cut short.
    fn find(&mut self) -> Result<Option<Manifest>, Error> {
        let single = self.names.file.clone();
        let inside = self.names.within(&single);
        let manifest = self.read_manifest()?;
        let may_move = match &manifest {
            Some(manifest) => {
                let names_it = manifest.base.as_ref().is_some_and(|base| base.name == single);
                names_it && manifest.increments.is_empty() && !self.is_there(&inside)?
            }
            None => {
                self.refuse_orphans()?;
                true
            }
        };
        if !may_move || !self.is_there(&single)? {
            return Ok(manifest);
        }
        self.storage.create_folder(&self.names.folder).map_err(|error| self.error(error))?;
        self.sync_folder("")?;
        let manifest = Manifest { base: Some(Entry { name: single.clone(), sequence: 1 }), ..Manifest::default() };
        self.replace_manifest(&manifest).and_then(|()| self.ensure_manifest()).map_err(|error| self.error(error))?;
        self.storage.rename(&single, &inside).map_err(|error| Error::io(self.storage.path(&single), error))?;
        self.sync_folder("")?;
        Ok(Some(manifest))
    }

    fn piece(&self, entry: Entry) -> Result<Piece, Error> {
        let name = self.names.within(&entry.name);
        let looked = self.storage.length(&name).and_then(|len| {
            let begins = self.storage.read(&name, SIGNATURE_BYTES as u64)?;
            Ok((len, if has_signature(&begins) { Kind::Rdb } else { Kind::Commands }))
        });
        match looked {
            // Read as commands, it would pass for an empty data set.
            Ok((0, _)) if entry.name.ends_with(".base.rdb") => {
                Err(Error::io(self.storage.path(&name), io::Error::other("it has 0 bytes. Restore it from a backup.")))
            }
            Ok((len, kind)) => Ok(Piece { entry, kind, len }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(Error::Missing {
                manifest: self.storage.path(&self.names.manifest()),
                file: self.storage.path(&name),
            }),
            Err(error) => Err(Error::io(self.storage.path(&name), error)),
        }
    }

    /// There is no manifest. An error if there are parts all the same, unless they were just being made.
    fn refuse_orphans(&self) -> Result<(), Error> {
        let names = self.storage.list(&self.names.folder).map_err(|error| self.error(error))?;
        let begun = self.names.begun();
        if names.iter().any(|name| self.names.within(name) == begun) {
            return Ok(());
        }
        match names.iter().find(|name| self.names.is_part(name)) {
            Some(part) => Err(Error::NoManifest {
                manifest: self.storage.path(&self.names.manifest()),
                part: self.storage.path(&self.names.within(part)),
            }),
            None => Ok(()),
        }
    }

    /// A new file with this in it, on disk but for its name.
    fn write_file(&self, name: &str, bytes: &[u8]) -> io::Result<S::File> {
        let mut file = self.storage.create(name)?;
        write_all(&self.storage, &mut file, &[bytes])?;
        self.storage.sync(&mut file)?;
        Ok(file)
    }

    /// Makes the manifest name what there is now. After an error the old one holds.
    fn write_manifest(&mut self) -> io::Result<()> {
        if !self.has_manifest {
            return Ok(());
        }
        let base = self.base.as_ref().map(|piece| piece.entry.clone());
        let increments = self.increments.iter().map(|piece| piece.entry.clone()).collect();
        self.replace_manifest(&Manifest { base, increments, history: Vec::new() })
    }

    fn replace_manifest(&mut self, manifest: &Manifest) -> io::Result<()> {
        let temporary = self.names.new_manifest();
        self.write_file(&temporary, manifest.text().as_bytes())?;
        self.storage.rename(&temporary, &self.names.manifest())?;
        self.settled = false;
        Ok(())
    }

    /// The last manifest is on disk under its name.
    fn ensure_manifest(&mut self) -> io::Result<()> {
        if !self.settled {
            self.storage.sync_folder(&self.names.folder)?;
            self.settled = true;
        }
        Ok(())
    }

    /// Renames increments that are later than those of the manifest. A crash can leave one, but so can a manifest that
    /// lost its last line, and then it is the only copy of its writes.
    fn keep_unlisted(&self, history: &[Entry]) -> io::Result<()> {
        const SUFFIX: &str = "unlisted";
        let names = self.storage.list(&self.names.folder)?;
        let is_unfinished_base = |name: &String| {
            self.names.within(name) == self.names.new_base() || *name == self.names.base(self.next_base)
        };
        if names.iter().any(is_unfinished_base) {
            return Ok(()); // they follow that base, and are useless without it
        }
        let listed = || self.increments.iter().map(|piece| &piece.entry).chain(history);
        for name in names.iter().filter(|name| self.names.increment_number(name) >= Some(self.next_increment)) {
            let path = self.names.within(name);
            if listed().any(|entry| entry.name == *name) || self.storage.length(&path)? == 0 {
                continue;
            }
            let mut sides = side_files::endings(SUFFIX).map(|ending| format!("{name}{ending}"));
            let side = sides.find(|side| !names.contains(side)).ok_or_else(|| side_files::too_many(SUFFIX))?;
            self.storage.rename(&path, &self.names.within(&side))?;
            self.storage.sync_folder(&self.names.folder)?;
            warn!(
                "The manifest of the append-only file does not list {name}. It is not loaded, and is kept as {side}."
            );
        }
        Ok(())
    }

    /// Removes our files that the manifest does not name, and those of its `history`. It is on disk, so nothing needs them any more. What cannot be removed stays
    /// for the next time.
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
        let begun = self.names.begun();
        let mut was_begun = false;
        for name in self.storage.list(&self.names.folder)?.iter().filter(|name| is_old(name) && !is_named(name)) {
            let name = self.names.within(name);
            if name == begun {
                was_begun = true;
            } else {
                self.storage.remove(&name)?;
            }
        }
        if was_begun {
            // The note goes last, as without it the others would be somebody's data.
            self.storage.sync_folder(&self.names.folder)?;
            self.storage.remove(&begun)?;
        }
        Ok(())
    }
}

impl<F> Tail<F> {
    fn check(&self) -> io::Result<()> {
        match self.state {
            State::Sound => Ok(()),
            State::Torn | State::Unsynced => Err(io::Error::other("a write to the append-only file has failed before")),
        }
    }
}

/// Writes all of the pieces; how many bytes they have.
fn write_all<S: Storage>(storage: &S, file: &mut S::File, pieces: &[&[u8]]) -> io::Result<u64> {
    let mut total = 0;
    for pieces in pieces.chunks(MAX_PIECES) {
        let mut slices: Vec<IoSlice<'_>> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
        let mut rest = &mut slices[..];
        // Takes off what is empty.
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
