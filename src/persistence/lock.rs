//! File locks that keep two processes from writing the same data files.
//!
//! The lock is a kernel lock on a small file next to the locked path, so it is released however the process ends, and a
//! stale lock file locks nothing. The file's content names the holder, for the error message of a second process.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{self, Path, PathBuf};

use super::Error;
use super::storage::FILE_MODE;
use crate::base::{files, sys};

/// The maximum number of bytes read from a lock file.
const MAX_HOLDER_BYTES: u64 = 256;

/// The right to write a file or folder, until it is dropped.
#[derive(Debug)]
pub struct Lock {
    /// The kernel's lock is held as long as this file is open.
    _file: File,
    path: PathBuf,
    killed_pid: Option<u32>,
}

impl Lock {
    /// Locks `path`, which is an append-only folder or an RDB file and need not exist yet. Other paths in the same
    /// parent folder are not locked.
    pub fn take(path: &Path) -> Result<Lock, Error> {
        // Use an absolute path, because the working directory may change before the lock file is removed.
        let lock = lock_file(&path::absolute(path).map_err(|error| Error::io(path, error))?);
        match open_and_lock(&lock) {
            Ok(Some(mut file)) => {
                let killed_pid = holder(&lock).split(' ').nth(1).and_then(|pid| pid.parse().ok());
                // The lock is held even if the description of this process cannot be written to the lock file.
                let _ = file.set_len(0).and_then(|()| file.write_all(describe_this_process().as_bytes()));
                Ok(Lock { _file: file, path: lock, killed_pid })
            }
            Ok(None) => Err(Error::Held { path: path.to_owned(), holder: holder(&lock) }),
            Err(error) => Err(Error::io(lock, error)),
        }
    }

    /// The ID of the process that held the lock last, if it ended without releasing it.
    pub fn killed_pid(&self) -> Option<u32> {
        self.killed_pid
    }

    /// Whether this is the lock for `path`.
    pub fn is_for(&self, path: &Path) -> bool {
        path::absolute(path).is_ok_and(|path| lock_file(&path) == self.path)
    }
}

fn lock_file(path: &Path) -> PathBuf {
    let mut name = std::ffi::OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    name.push(".lock");
    path.with_file_name(name)
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Remove the lock file before unlocking it, so that a process that has already opened it notices that it is
        // unlinked. If the removal fails, the leftover file is harmless.
        let _ = fs::remove_file(&self.path);
    }
}

/// Opens or creates `path` and locks it. Returns `None` if another process holds the lock.
pub(super) fn open_and_lock(path: &Path) -> io::Result<Option<File>> {
    files::open_and_lock(OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(FILE_MODE), path)
}

/// Removes a file that was locked with [`open_and_lock`], if the locking process is gone. Returns whether the file was
/// removed. On a file system without locks, the file is never removed.
pub(super) fn remove_if_unlocked(path: &Path) -> io::Result<bool> {
    let remove = || {
        let file = OpenOptions::new().write(true).open(path)?;
        let is_dead = sys::try_lock(&file).is_ok() && files::is_same_file(&fs::metadata(path)?, &file.metadata()?);
        if is_dead { fs::remove_file(path).map(|()| true) } else { Ok(false) }
    };
    remove().or_else(|error: io::Error| if error.kind() == io::ErrorKind::NotFound { Ok(false) } else { Err(error) })
}

/// Describes this process. It includes the host name, because a process ID is meaningless in another container.
fn describe_this_process() -> String {
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("process {} on host {}\n", std::process::id(), host.trim())
}

fn holder(lock: &Path) -> String {
    let mut text = String::new();
    let read = File::open(lock).and_then(|file| file.take(MAX_HOLDER_BYTES).read_to_string(&mut text));
    match text.trim() {
        text if read.is_ok() && !text.is_empty() => text.to_owned(),
        _ => "another process".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_path_has_its_own_exclusive_lock() {
        let folder = std::env::temp_dir().join(format!("basalt-lock-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let path = folder.join("dump.rdb");
        // Left behind by a process that was killed.
        fs::write(folder.join(".dump.rdb.lock"), "process 1 on host gone\n").unwrap();
        let first = Lock::take(&path).unwrap();
        let said = Lock::take(&path).unwrap_err().to_string();
        assert!(
            said.contains("dump.rdb is in use by process") && said.contains(&std::process::id().to_string()),
            "{said}"
        );
        let other = Lock::take(&folder.join("other.rdb")).unwrap();
        drop(first);
        drop(Lock::take(&path).unwrap());
        drop(other);
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 0, "nothing is left behind");
        fs::remove_dir(&folder).unwrap();
    }

    #[test]
    fn only_one_thread_holds_the_lock_at_a_time() {
        let folder = std::env::temp_dir().join(format!("basalt-locks-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let path = folder.join("dump.rdb");
        let held = std::sync::atomic::AtomicU32::new(0);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    let mut taken = 0;
                    while taken < 100 {
                        if let Ok(lock) = Lock::take(&path) {
                            assert_eq!(held.fetch_add(1, std::sync::atomic::Ordering::SeqCst), 0, "two have it");
                            held.fetch_sub(1, std::sync::atomic::Ordering::SeqCst);
                            taken += 1;
                            drop(lock);
                        }
                    }
                });
            }
        });
        fs::remove_dir(&folder).unwrap();
    }
}
