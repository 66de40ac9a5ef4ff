//! Removes the temporary files of processes that were killed.
//!
//! Several servers may share a folder, also from different containers, so a process ID proves nothing. A file is
//! removed only if it is known to be Basalt's, and the lock that its writer held is free.

use std::fs;
use std::path::Path;

use tracing::{info, warn};

use super::append_only::new_base_name;
use super::lock::{self, Lock};
use super::snapshot_file::TEMPORARY_PREFIX;
use crate::types::byte_text;

/// Removes unfinished snapshots from `folder`. `killed_pid` is the ID of a Basalt process that died while using the
/// folder. Older releases named their temporary files as Redis does, so such a file is removed only if its name
/// contains that ID.
pub(crate) fn remove_snapshots(folder: &Path, killed_pid: Option<u32>) {
    for name in file_names(folder) {
        let Some(stem) = name.strip_suffix(".rdb") else { continue };
        if stem.strip_prefix(TEMPORARY_PREFIX).is_some_and(is_number_sequence) {
            remove(&folder.join(&name));
        } else if let Some(numbers) = stem.strip_prefix("temp-").filter(|numbers| is_number_sequence(numbers)) {
            // The numbers in the file name have the form `<pid>`, `<pid>-<n>` or `<time>.<pid>`.
            let pid = numbers.split(['-', '.']).nth(usize::from(numbers.contains('.')));
            if killed_pid.is_some() && pid.and_then(|pid| pid.parse().ok()) == killed_pid {
                remove(&folder.join(&name));
            } else {
                info!(
                    "{name} may be another server's unfinished snapshot, and stays. Remove it if no server writes it."
                );
            }
        }
    }
}

/// Removes the unfinished base from an append-only folder that this node does not open.
pub(crate) fn remove_base(folder: &str, file: &str) {
    let base = byte_text::decode_os(&new_base_name(folder, file));
    if Path::new(&base).exists()
        && let Ok(_lock) = Lock::take(Path::new(&byte_text::decode_os(folder)))
    {
        remove(Path::new(&base));
    }
}

fn is_number_sequence(text: &str) -> bool {
    text.split(['-', '.']).all(|number| number.parse::<u64>().is_ok())
}

/// The regular files in `folder`; none if it cannot be listed.
fn file_names(folder: &Path) -> impl Iterator<Item = String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let files = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    files.filter_map(|entry| entry.file_name().into_string().ok())
}

fn remove(path: &Path) {
    match lock::remove_if_unlocked(path) {
        Ok(true) => info!("Removed {}, which a killed process left unfinished", path.display()),
        Ok(false) => {}
        Err(error) => warn!("The temporary file {} cannot be removed: {error}", path.display()),
    }
}
