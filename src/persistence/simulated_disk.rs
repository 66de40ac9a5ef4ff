//! Simulated storage for tests, with power loss and I/O errors.
//!
//! A power loss keeps any subset of the unsynced changes: each [`SECTOR_BYTES`] piece of a write, each truncation, each
//! new name and each rename survives independently. Writes may be short. Any call can be made to fail. A failing write
//! first writes some of its bytes. A failing sync persists some of the data, and no later sync persists the rest.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use super::Storage;
use crate::types::rng::Rng;

const SECTOR_BYTES: usize = 8;

/// An in-memory file system. Clones share the same files.
#[derive(Clone)]
pub(crate) struct SimulatedDisk(Arc<Mutex<State>>);

struct State {
    contents: Vec<Content>,
    /// The map from file names to indices in `contents`, as processes currently see it. `durable` is the same map as
    /// stored on disk.
    visible: BTreeMap<String, usize>,
    durable: BTreeMap<String, usize>,
    /// Directory changes that are not on disk yet.
    renamed: Vec<Vec<(String, Option<usize>)>>,
    /// The number of calls that succeed before one fails.
    fails_after: Option<usize>,
    rng: Rng,
}

#[derive(Default)]
struct Content {
    visible: Vec<u8>,
    durable: Vec<u8>,
    changes: Vec<Change>,
}

enum Change {
    Write { at: usize, bytes: Vec<u8> },
    Cut { len: usize },
}

impl SimulatedDisk {
    pub(crate) fn new(seed: u64) -> SimulatedDisk {
        let state = State {
            contents: Vec::new(),
            visible: BTreeMap::new(),
            durable: BTreeMap::new(),
            renamed: Vec::new(),
            fails_after: None,
            rng: Rng::new(seed),
        };
        SimulatedDisk(Arc::new(Mutex::new(state)))
    }

    /// Makes one call fail after `calls` successful ones. `None` disables failures.
    pub(crate) fn fail_after(&self, calls: Option<usize>) {
        self.state().fails_after = calls;
    }

    /// Simulates a power loss and a restart. Open files become invalid.
    pub(crate) fn crash(&self) {
        let State { contents, visible: seen, durable: kept, renamed, rng, fails_after } = &mut *self.state();
        *fails_after = None;
        for change in renamed.drain(..).filter(|_| rng.below(2) == 0) {
            rename(kept, change);
        }
        for content in contents {
            content.crash(rng);
        }
        let folders: Vec<String> = kept.keys().cloned().collect();
        kept.retain(|name, _| parent(name).is_empty() || folders.iter().any(|folder| folder == parent(name)));
        seen.clone_from(kept);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Locks the state, or returns an error if this call is the one to fail.
    fn lock_or_inject_failure(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.state();
        match &mut state.fails_after {
            Some(0) => {
                state.fails_after = None;
                Err(io::Error::from_raw_os_error(libc::EIO))
            }
            Some(calls) => {
                *calls -= 1;
                Ok(state)
            }
            None => Ok(state),
        }
    }
}

fn parent(name: &str) -> &str {
    name.rsplit_once('/').map_or("", |(folder, _)| folder)
}

fn rename(names: &mut BTreeMap<String, usize>, change: Vec<(String, Option<usize>)>) {
    for (name, content) in change {
        match content {
            Some(content) => drop(names.insert(name, content)),
            None => drop(names.remove(&name)),
        }
    }
}

impl State {
    fn rename(&mut self, change: Vec<(String, Option<usize>)>) {
        rename(&mut self.visible, change.clone());
        self.renamed.push(change);
    }

    fn find(&self, name: &str) -> io::Result<usize> {
        self.visible.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Content {
    fn crash(&mut self, rng: &mut Rng) {
        for change in self.changes.drain(..) {
            match change {
                Change::Cut { len } if rng.below(2) == 0 => self.durable.truncate(len),
                Change::Cut { .. } => {}
                Change::Write { at, bytes } => {
                    let luck = rng.below(4);
                    for (number, sector) in bytes.chunks(SECTOR_BYTES).enumerate() {
                        if luck == 0 || luck == 1 && rng.below(2) == 0 {
                            write_at(&mut self.durable, at + number * SECTOR_BYTES, sector);
                        }
                    }
                }
            }
        }
        self.visible.clone_from(&self.durable);
    }

    /// Persists the changes, except the writes for which `loses` returns true.
    fn sync(&mut self, mut loses: impl FnMut() -> bool) {
        for change in self.changes.drain(..) {
            match change {
                Change::Cut { len } => self.durable.truncate(len),
                Change::Write { at, bytes } if !loses() => write_at(&mut self.durable, at, &bytes),
                Change::Write { .. } => {}
            }
        }
    }
}

fn write_at(bytes: &mut Vec<u8>, at: usize, written: &[u8]) {
    let end = at + written.len();
    if bytes.len() < end {
        bytes.resize(end, 0);
    }
    bytes[at..end].copy_from_slice(written);
}

impl Storage for SimulatedDisk {
    type File = usize;

    fn create(&self, name: &str) -> io::Result<usize> {
        let mut state = self.lock_or_inject_failure()?;
        if let Ok(there) = state.find(name) {
            let content = &mut state.contents[there];
            content.visible.clear();
            content.changes.push(Change::Cut { len: 0 });
            return Ok(there);
        }
        if !parent(name).is_empty() {
            state.find(parent(name))?;
        }
        state.contents.push(Content::default());
        let new = state.contents.len() - 1;
        state.rename(vec![(name.to_owned(), Some(new))]);
        Ok(new)
    }

    fn open(&self, name: &str) -> io::Result<usize> {
        self.lock_or_inject_failure()?.find(name)
    }

    fn write(&self, file: &mut usize, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let fails = self.lock_or_inject_failure().is_err();
        let state = &mut *self.state();
        let mut bytes = pieces.iter().flat_map(|piece| piece.iter().copied()).collect::<Vec<u8>>();
        if fails || state.rng.below(3) == 0 {
            bytes.truncate(1 + state.rng.below(bytes.len()));
        }
        let content = &mut state.contents[*file];
        let (at, written) = (content.visible.len(), bytes.len());
        content.visible.extend_from_slice(&bytes);
        content.changes.push(Change::Write { at, bytes });
        if fails { Err(io::Error::from_raw_os_error(libc::ENOSPC)) } else { Ok(written) }
    }

    fn truncate(&self, file: &mut usize, len: u64) -> io::Result<()> {
        let mut state = self.lock_or_inject_failure()?;
        let content = &mut state.contents[*file];
        content.visible.truncate(len as usize);
        content.changes.push(Change::Cut { len: len as usize });
        Ok(())
    }

    fn sync(&self, file: &mut usize) -> io::Result<()> {
        let result = self.lock_or_inject_failure().map(drop);
        let State { contents, rng, .. } = &mut *self.state();
        contents[*file].sync(|| result.is_err() && rng.below(2) == 0);
        result
    }

    fn read(&self, name: &str, max_bytes: u64) -> io::Result<Vec<u8>> {
        let state = self.lock_or_inject_failure()?;
        let seen = &state.contents[state.find(name)?].visible;
        Ok(seen[..seen.len().min(max_bytes as usize)].to_vec())
    }

    fn length(&self, name: &str) -> io::Result<u64> {
        let state = self.lock_or_inject_failure()?;
        Ok(state.contents[state.find(name)?].visible.len() as u64)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.lock_or_inject_failure()?;
        let content = state.find(from)?;
        state.rename(vec![(from.to_owned(), None), (to.to_owned(), Some(content))]);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.lock_or_inject_failure()?;
        state.find(name)?;
        state.rename(vec![(name.to_owned(), None)]);
        Ok(())
    }

    fn create_folder(&self, name: &str) -> io::Result<()> {
        let is_there = self.state().visible.contains_key(name);
        if is_there { Ok(()) } else { self.create(name).map(drop) }
    }

    fn sync_folder(&self, folder: &str) -> io::Result<()> {
        let State { durable: kept, renamed, .. } = &mut *self.lock_or_inject_failure()?;
        // A rename across folders becomes durable when either folder is synced.
        for change in renamed.extract_if(.., |change| change.iter().any(|(name, _)| parent(name) == folder)) {
            rename(kept, change);
        }
        Ok(())
    }

    fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        let state = self.lock_or_inject_failure()?;
        let names = state.visible.keys().filter(|name| parent(name) == folder);
        Ok(names.filter_map(|name| name.rsplit('/').next()).map(str::to_owned).collect())
    }

    fn path(&self, name: &str) -> PathBuf {
        name.into()
    }
}
