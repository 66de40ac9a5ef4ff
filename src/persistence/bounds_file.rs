//! `group.bounds`: lower bounds on what a member's other files must hold. `group/start.rs` gives them their meaning.
//!
//! Invariants
//! - A line is written only after the state that it describes is durable, so it needs no sync: an older line is true too.
//! - The lines have a fixed length, lie in one sector and are overwritten in place, so a power loss damages none.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use tracing::warn;

use super::checksums::Checksum;
use crate::config;

pub(crate) const FILE_NAME: &str = "group.bounds";
const LINE_BYTES: usize = 96;
/// The room before a line's checksum. The longest text has 62 bytes.
const TEXT_BYTES: usize = LINE_BYTES - 17;

/// The lines in the order of the file. Each has one writer.
#[derive(Clone, Copy)]
pub(crate) enum Line {
    State,
    Synced,
    Committed,
}

pub(crate) struct BoundsFile {
    file: File,
    has_failed: bool,
}

impl BoundsFile {
    /// Returns the text of each line, or `None` if the file is missing or damaged.
    pub(crate) fn read(path: &Path) -> io::Result<Option<[String; 3]>> {
        let decode = |line: &[u8]| {
            let text = str::from_utf8(line.get(..TEXT_BYTES)?).ok()?.trim_end();
            (encode(text).as_bytes() == line).then(|| text.to_owned())
        };
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes?,
        };
        Ok(bytes.chunks(LINE_BYTES).map(decode).collect::<Option<Vec<_>>>().and_then(|lines| lines.try_into().ok()))
    }

    /// Durably replaces the file by one with empty lines.
    pub(crate) fn reset(path: &Path) -> io::Result<()> {
        config::replace(path, encode("").repeat(3).as_bytes())
    }

    pub(crate) fn open(path: &Path) -> io::Result<BoundsFile> {
        Ok(BoundsFile { file: File::options().write(true).open(path)?, has_failed: false })
    }

    /// Overwrites a line. A failure is only logged, because the old line remains true.
    pub(crate) fn write(&mut self, line: Line, text: &str) {
        let result = self.file.write_all_at(encode(text).as_bytes(), (line as usize * LINE_BYTES) as u64);
        if let (Err(error), false) = (&result, self.has_failed) {
            warn!("{FILE_NAME} cannot be written: {error}. A restart may not notice files that have lost their end.");
        }
        self.has_failed = result.is_err();
    }
}

fn encode(text: &str) -> String {
    let text = format!("{text:TEXT_BYTES$}");
    format!("{text}{:016x}\n", Checksum::of(text.as_bytes()).value())
}
