//! The script cache and the function libraries, which all shards share. Evicts cached scripts to make room for new
//! ones.
//!
//! A shard that has compiled a script uses it without taking the lock. It only checks whether the script was removed,
//! and updates the last-use time only if a script has been added since the last use.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hashbrown::HashMap;
use sha1::{Digest, Sha1};

use super::libraries::{Libraries, Library};
use crate::commands::{Error, Outcome};

/// The maximum number of cached scripts that were loaded by EVAL and not by SCRIPT LOAD, as in Valkey 8.
pub(super) const MAX_EVICTABLE_SCRIPTS: usize = 500;

/// A SHA-1 in lower-case hex.
pub(crate) type Sha = [u8; 40];

pub(super) fn hex(digest: [u8; 20]) -> Sha {
    std::array::from_fn(|i| b"0123456789abcdef"[usize::from(digest[i / 2] >> (4 - i % 2 * 4) & 15)])
}

/// Converts `text` to the lower-case SHA-1 that keys the script cache, if it has the right length.
pub(super) fn parse_sha(text: &[u8]) -> Option<Sha> {
    let mut sha = Sha::try_from(text).ok()?;
    sha.make_ascii_lowercase();
    Some(sha)
}

pub(super) struct Script {
    pub sha: Sha,
    pub body: Arc<[u8]>,
    last_used: AtomicU64,
    removed: AtomicBool,
}

impl Script {
    pub(super) fn is_removed(&self) -> bool {
        self.removed.load(Acquire)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Retention {
    Evictable,
    UntilFlush,
}

/// Statistics for INFO and FUNCTION STATS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RegistryStats {
    pub scripts: usize,
    pub script_bytes: usize,
    pub evicted_scripts: u64,
    pub libraries: usize,
    pub functions: usize,
    pub function_bytes: usize,
}

/// The scripts and libraries of a node.
#[derive(Default)]
pub(crate) struct Registry {
    scripts: Mutex<Scripts>,
    libraries: Mutex<Libraries>,
    /// The logical clock for LRU eviction of scripts. Adding a script advances the clock by two. The new script's
    /// last-use time is the odd value in between, so it counts as newer than earlier uses and older than later uses.
    clock: AtomicU64,
    /// The total number of scripts flushed or evicted.
    removals: AtomicU64,
    /// The total number of functions deleted or replaced.
    function_removals: AtomicU64,
    evictions: AtomicU64,
}

#[derive(Default)]
struct Scripts {
    by_sha: HashMap<Sha, Arc<Script>>,
    evictable: Vec<Arc<Script>>,
    bytes: usize,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Registry {
    pub(crate) fn libraries(&self) -> Libraries {
        lock(&self.libraries).clone()
    }

    pub(crate) fn set_libraries(&self, mut libraries: Libraries) {
        let mut present = lock(&self.libraries);
        std::mem::swap(&mut *present, &mut libraries);
        self.function_removals.fetch_add(libraries.function_count() as u64, Release);
    }

    /// Changes the libraries in place. `change` returns how many functions it has removed, or fails without a change.
    pub(super) fn change_libraries(&self, change: impl FnOnce(&mut Libraries) -> Result<usize, Error>) -> Outcome {
        let mut libraries = lock(&self.libraries);
        self.function_removals.fetch_add(change(&mut libraries)? as u64, Release);
        Ok(())
    }

    pub(super) fn has_library(&self, name: &[u8]) -> bool {
        lock(&self.libraries).contains(name)
    }

    pub(super) fn library_with_function(&self, lower_case_name: &[u8]) -> Option<Arc<Library>> {
        lock(&self.libraries).with_function(lower_case_name).cloned()
    }

    pub(crate) fn stats(&self) -> RegistryStats {
        let (libraries, scripts) = (lock(&self.libraries), lock(&self.scripts));
        RegistryStats {
            scripts: scripts.by_sha.len(),
            script_bytes: scripts.bytes,
            evicted_scripts: self.evictions.load(Relaxed),
            libraries: libraries.len(),
            functions: libraries.function_count(),
            function_bytes: libraries.bytes(),
        }
    }

    /// Resets the statistics, for CONFIG RESETSTAT.
    pub(crate) fn reset_stats(&self) {
        self.evictions.store(0, Relaxed);
    }

    pub(super) fn function_removals(&self) -> u64 {
        self.function_removals.load(Acquire)
    }

    pub(super) fn removals(&self) -> u64 {
        self.removals.load(Acquire)
    }

    pub(crate) fn body_of(&self, sha: &[u8]) -> Option<Arc<[u8]>> {
        self.script(sha).map(|script| script.body.clone())
    }

    pub(super) fn script(&self, sha: &[u8]) -> Option<Arc<Script>> {
        lock(&self.scripts).by_sha.get(&parse_sha(sha)?).cloned()
    }

    #[inline]
    pub(super) fn touch(&self, script: &Script) {
        let now = self.clock.load(Relaxed);
        if script.last_used.load(Relaxed) != now {
            script.last_used.store(now, Relaxed);
        }
    }

    /// Registers a body. A shard compiles it at its first use.
    pub(super) fn add(&self, body: &[u8], retention: Retention) -> Arc<Script> {
        let (sha, body) = (hex(Sha1::digest(body).into()), Arc::from(body));
        let scripts = &mut *lock(&self.scripts);
        if let Some(known) = scripts.by_sha.get(&sha) {
            if retention == Retention::UntilFlush {
                scripts.evictable.retain(|script| !Arc::ptr_eq(script, known));
            }
            self.touch(known);
            return known.clone();
        }
        let last_used = AtomicU64::new(self.clock.fetch_add(2, Relaxed) + 1);
        let script = Arc::new(Script { sha, body, last_used, removed: AtomicBool::new(false) });
        if retention == Retention::Evictable {
            self.make_room(scripts);
            scripts.evictable.push(script.clone());
        }
        scripts.bytes += size_of::<Script>() + script.body.len();
        scripts.by_sha.insert(sha, script.clone());
        script
    }

    /// Caches a body that SCRIPT LOAD has accepted on a member of the group.
    pub(crate) fn keep(&self, body: &[u8]) -> Sha {
        self.add(body, Retention::UntilFlush).sha
    }

    fn make_room(&self, Scripts { by_sha, evictable, bytes }: &mut Scripts) {
        if evictable.len() >= MAX_EVICTABLE_SCRIPTS
            && let Some(oldest) = (0..evictable.len()).min_by_key(|i| evictable[*i].last_used.load(Relaxed))
        {
            let script = evictable.remove(oldest);
            by_sha.remove(&script.sha);
            *bytes -= size_of::<Script>() + script.body.len();
            script.removed.store(true, Release);
            self.removals.fetch_add(1, Release);
            self.evictions.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn flush_scripts(&self) {
        let mut scripts = lock(&self.scripts);
        let flushed = std::mem::take(&mut *scripts).by_sha;
        flushed.values().for_each(|script| script.removed.store(true, Release));
        self.removals.fetch_add(flushed.len() as u64, Release);
        // Release the lock before the bodies are freed.
        drop(scripts);
    }
}
