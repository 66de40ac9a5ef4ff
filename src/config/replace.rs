//! Replaces a small file that the node keeps: the configuration, the ACL file, nodes.conf or a Sentinel's state.
//!
//! Invariants
//! - The new content is on disk when the call succeeds, and the file keeps its owner and permissions.
//! - Where the folder allows it, a new file is renamed over the old one, so a crash leaves one of the two whole.
//! - Elsewhere (a read-only folder, a single bind-mounted file) the file is overwritten in place. A full disk then
//!   still leaves the old content, but a power loss during the write can leave a mix of both.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::Duration;

use tracing::warn;

use crate::base::files;

/// The number of temporary file names to try before failing.
const MAX_TEMPORARY_NAMES: u32 = 1000;
/// The age at which a temporary file is assumed to be left over from a killed process. A normal replacement takes only
/// milliseconds.
const ABANDONED_FILE_MIN_AGE: Duration = Duration::from_secs(60);

/// Replaces the content of `path`, or of the file that it links to, with `text`. Creates a missing file.
pub fn replace(path: &Path, text: &[u8]) -> io::Result<()> {
    replace_or_create(path, text, 0o644)
}

/// Replaces the content of `path` with `text`. Creates a missing file so that only its owner can read it.
pub(crate) fn replace_private(path: &Path, text: &[u8]) -> io::Result<()> {
    replace_or_create(path, text, 0o600)
}

fn replace_or_create(path: &Path, text: &[u8], new_mode: u32) -> io::Result<()> {
    let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
    let folder = path.parent().unwrap_or(&path);
    remove_abandoned_temporary_files(folder, path.file_name().unwrap_or_default());
    match replace_by_rename(&path, text, new_mode) {
        Ok(()) => files::sync_folder(folder),
        Err(error) if is_rename_forbidden_error(&error) && path.is_file() => {
            overwrite(&path, text)?;
            static WARNING: Once = Once::new();
            WARNING.call_once(|| {
                warn!(
                    "{} cannot be replaced by a new file ({error}), so it is overwritten in place. A power loss \
                     during a write can damage it. To avoid that, keep it in a writable folder.",
                    path.display()
                );
            });
            Ok(())
        }
        Err(error) => Err(error),
    }
}

/// Returns whether the error means that the directory is not writable or the file is a mount point.
fn is_rename_forbidden_error(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem | ErrorKind::ResourceBusy)
}

fn replace_by_rename(path: &Path, text: &[u8], new_mode: u32) -> io::Result<()> {
    let (temporary, file) = create_temporary_file_beside(path)?;
    write_new(file, path, text, new_mode).and_then(|()| fs::rename(&temporary, path)).inspect_err(|_| {
        // Ignore a failure to remove the temporary file, so that the original error is reported. A later replacement
        // cleans the file up.
        let _ = fs::remove_file(&temporary);
    })
}

/// Overwrites the file in place. After each step, the file holds either the complete old text or the complete new text,
/// possibly followed by blank lines.
fn overwrite(path: &Path, text: &[u8]) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    let old_len = file.metadata()?.len();
    let mut padded = text.to_vec();
    padded.resize(text.len().max(old_len as usize), b'\n');
    // Extend the file first. If the disk is full, the call then fails before any of the old content is overwritten.
    if let Err(error) = file.write_all_at(&vec![b'\n'; padded.len() - old_len as usize], old_len) {
        // If this fails, the extra blank lines are harmless.
        let _ = file.set_len(old_len);
        return Err(error);
    }
    file.write_all_at(&padded, 0)?;
    file.sync_data()?;
    file.set_len(text.len() as u64)?;
    file.sync_all()
}

/// Creates a temporary file with an unused name next to `path`. The PID alone is not unique enough: a server in another
/// container may have the same PID and rewrite the same file.
fn create_temporary_file_beside(path: &Path) -> io::Result<(PathBuf, File)> {
    let mut number = 0;
    loop {
        let mut name = path.as_os_str().to_owned();
        name.push(format!("-{}-{number}.tmp", std::process::id()));
        // The new file may contain passwords, so only its owner may read it until it is given the old file's
        // permissions.
        match OpenOptions::new().write(true).create_new(true).mode(0o600).open(&name) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists && number < MAX_TEMPORARY_NAMES => number += 1,
            opened => return Ok((PathBuf::from(name), opened?)),
        }
    }
}

/// Removes the temporary files that killed processes left while they replaced the file `name`.
fn remove_abandoned_temporary_files(folder: &Path, name: &OsStr) {
    let is_number = |text: &[u8]| !text.is_empty() && text.iter().all(u8::is_ascii_digit);
    let is_temporary = |found: &OsStr| {
        let middle = found.as_bytes().strip_prefix(name.as_bytes()).and_then(|rest| rest.strip_suffix(b".tmp"));
        let parts: Vec<&[u8]> = middle.unwrap_or_default().split(|byte| *byte == b'-').collect();
        matches!(parts[..], [[], pid, number] if is_number(pid) && is_number(number))
    };
    let age = |entry: &fs::DirEntry| entry.metadata().ok()?.modified().ok()?.elapsed().ok();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if is_temporary(&entry.file_name()) && age(&entry).is_some_and(|age| age > ABANDONED_FILE_MIN_AGE) {
            // If this fails, the file only wastes space.
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn write_new(mut file: File, path: &Path, text: &[u8], new_mode: u32) -> io::Result<()> {
    file.write_all(text)?;
    let mode = match fs::metadata(path) {
        Ok(old) => {
            keep_owner(&file, &old)?;
            old.permissions().mode()
        }
        Err(error) if error.kind() == ErrorKind::NotFound => new_mode,
        Err(error) => return Err(error),
    };
    ignore_refusal(file.set_permissions(fs::Permissions::from_mode(mode & 0o7777)))?;
    file.sync_all()
}

/// Sets the new file's owner to the old file's owner. If the server lacks the privilege to do so, the server's user
/// stays the owner, as in Redis.
fn keep_owner(file: &File, old: &fs::Metadata) -> io::Result<()> {
    let new = file.metadata()?;
    if (new.uid(), new.gid()) == (old.uid(), old.gid()) {
        return Ok(());
    }
    ignore_refusal(fchown(file, Some(old.uid()), Some(old.gid())))
}

/// Accepts that the server may not, or the file system cannot, change a file's owner or permissions.
fn ignore_refusal(changed: io::Result<()>) -> io::Result<()> {
    match changed {
        Err(error) if error.kind() == ErrorKind::PermissionDenied || files::is_unsupported(&error) => Ok(()),
        changed => changed,
    }
}
