//! Glob expansion for the paths of `include`.

use std::path::{Component, Path, PathBuf};

use crate::types::glob::{self, Case};

/// Returns whether the text contains a glob character.
pub(super) fn is_pattern(text: &str) -> bool {
    text.contains(['*', '?', '['])
}

/// Returns the existing paths that match `pattern`, sorted. As in a shell, wildcards do not match a leading dot.
/// Unreadable directories count as empty.
pub(super) fn expand_glob(pattern: &Path) -> Vec<PathBuf> {
    let mut found = vec![PathBuf::new()];
    for component in pattern.components() {
        found = match component {
            Component::Normal(name) if is_pattern(&name.to_string_lossy()) => {
                found.iter().flat_map(|folder| matching_entries(folder, &name.to_string_lossy())).collect()
            }
            fixed => found.into_iter().map(|folder| folder.join(fixed)).collect(),
        };
    }
    found.retain(|path| path.exists());
    found.sort();
    found
}

fn matching_entries(folder: &Path, pattern: &str) -> Vec<PathBuf> {
    let read_from = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
    let Ok(listing) = std::fs::read_dir(read_from) else { return Vec::new() };
    let names = listing.flatten().map(|entry| entry.file_name());
    let wanted = names.filter(|name| {
        let name = name.as_encoded_bytes();
        let hidden = name.starts_with(b".") && !pattern.starts_with('.');
        !hidden && glob::matches(pattern.as_bytes(), name, Case::Sensitive)
    });
    wanted.map(|name| folder.join(name)).collect()
}
