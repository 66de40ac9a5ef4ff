//! File operations that some file systems lack, such as network shares, FUSE mounts and a virtual machine's shared
//! folders. The node does without an operation that is not supported. An operation that fails is still an error.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::sys;

/// Returns whether the error of a valid call on an open file means that its file system lacks the operation.
pub(crate) fn is_unsupported(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EBADF | libc::EOPNOTSUPP | libc::ENOSYS))
}

/// Makes the names in a folder durable, if its file system can do that.
pub(crate) fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all().or_else(|error| if is_unsupported(&error) { Ok(()) } else { Err(error) })
}

/// Opens `path` and locks it. Returns `None` if another process holds the lock.
pub(crate) fn open_and_lock(options: &OpenOptions, path: &Path) -> io::Result<Option<File>> {
    loop {
        let file = options.open(path)?;
        if !lock(&file)? {
            return Ok(None);
        }
        // Check that `path` still names the locked file, and retry if not. The previous holder may have removed or
        // renamed the file before unlocking it.
        match fs::metadata(path) {
            Ok(named) if is_same_file(&named, &file.metadata()?) => return Ok(Some(file)),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(_) | Err(_) => {}
        }
    }
}

pub(crate) fn is_same_file(a: &fs::Metadata, b: &fs::Metadata) -> bool {
    (a.dev(), a.ino()) == (b.dev(), b.ino())
}

/// Tries to lock `file`. Returns false if another process holds the lock.
fn lock(file: &File) -> io::Result<bool> {
    let Err(error) = sys::try_lock(file) else { return Ok(true) };
    match error.raw_os_error() {
        Some(libc::EWOULDBLOCK) => Ok(false),
        // If the file system does not support locks, continue without the lock.
        code if code == Some(libc::ENOLCK) || is_unsupported(&error) => Ok(true),
        _ => Err(error),
    }
}
