//! Helpers for inputs: their division into parts, the sample files of released versions, and temporary folders.

use std::fs;
use std::path::{Path, PathBuf};

use super::Seeds;
use crate::base::random::random_u64;
use crate::resp::OwnedArgs;
use crate::types::quote::split_quoted;

/// Separates the parts of an input. Unlike a length, it survives insertions and deletions.
pub(super) const SEPARATOR: &[u8] = b"\x1e--\x1e";
/// The most parts, lines or commands of an input that are used. It keeps each run short.
pub(crate) const MAX_STEPS: usize = 24;

pub(crate) fn parts(input: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = Some(input);
    let next = move || {
        let bytes = rest?;
        let end = (0..bytes.len()).find(|&at| bytes[at] == SEPARATOR[0] && bytes[at..].starts_with(SEPARATOR));
        rest = end.map(|end| &bytes[end + SEPARATOR.len()..]);
        Some(&bytes[..end.unwrap_or(bytes.len())])
    };
    std::iter::from_fn(next).take(MAX_STEPS)
}

pub(crate) fn join(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    parts.into_iter().map(|part| part.as_ref().to_vec()).collect::<Vec<_>>().join(SEPARATOR)
}

/// Returns `rest` after a byte with a choice of the entry point, such as the size of chunks.
pub(crate) fn tagged(choice: u8, rest: impl AsRef<[u8]>) -> Vec<u8> {
    [&[choice], rest.as_ref()].concat()
}

/// Splits `bytes` as a network might. A `size` of 0 leaves them whole.
pub(crate) fn chunks(bytes: &[u8], size: u8) -> impl Iterator<Item = &[u8]> {
    bytes.chunks(if size == 0 { usize::MAX } else { size.into() })
}

/// Returns the arguments of a command that is written as in redis-cli.
pub(crate) fn command(line: &str) -> OwnedArgs {
    split_quoted(line.as_bytes()).expect("balanced quotes").iter().collect()
}

pub(crate) fn crc64(pieces: &[&[u8]]) -> u64 {
    let mut digest = crc64fast::Digest::new();
    pieces.iter().for_each(|piece| digest.write(piece));
    digest.sum64()
}

pub(super) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the distinct contents of the files in `tests/upgrade` whose names end with `suffix`.
pub(crate) fn fixtures(suffix: &str) -> Seeds {
    let mut paths = vec![root().join("tests/upgrade")];
    let mut found = Vec::new();
    while let Some(path) = paths.pop() {
        if let Ok(entries) = path.read_dir() {
            paths.extend(entries.map(|entry| entry.expect("an entry").path()));
        } else if path.to_string_lossy().ends_with(suffix) {
            found.push(fs::read(path).expect("a sample file"));
        }
    }
    assert!(!found.is_empty(), "no sample file ends with {suffix}");
    found.sort();
    found.dedup();
    found
}

/// A temporary folder, for parsers that take a path.
pub(crate) struct Folder(pub PathBuf);

impl Folder {
    pub(crate) fn new() -> Folder {
        let path = std::env::temp_dir().join(format!("basalt-fuzz-{:016x}", random_u64()));
        fs::create_dir(&path).expect("a temporary folder");
        Folder(path)
    }

    pub(crate) fn write(&self, name: &str, bytes: &[u8]) -> PathBuf {
        let path = self.0.join(name);
        fs::write(&path, bytes).expect("a temporary file");
        path
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        _ = fs::remove_dir_all(&self.0);
    }
}
