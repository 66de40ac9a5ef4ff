//! Presents a file of any length as one slice.
//!
//! The file is mapped, so the kernel can evict its pages. Each range is read with `read_at` just before it is accessed,
//! because a mapping can report a disk error only by killing the process.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use crate::base::sys::MappedFile;

/// The minimum number of bytes made readable at once.
const STEP_BYTES: usize = 1 << 20;
const BUFFER_BYTES: usize = 256 << 10;

/// The offset and description of damage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flaw {
    pub at: u64,
    pub what: String,
}

/// The contents of a file being checked. Only a growing prefix is exposed, which has been verified to be readable.
pub struct Source<'a> {
    bytes: &'a [u8],
    readable: usize,
    step: usize,
    file: Option<(&'a File, Vec<u8>)>,
}

impl<'a> Source<'a> {
    pub fn of_file(mapped: &'a MappedFile, file: &'a File) -> Source<'a> {
        let buffer = vec![0; BUFFER_BYTES.min(mapped.bytes().len())];
        Source { bytes: mapped.bytes(), readable: 0, step: STEP_BYTES, file: Some((file, buffer)) }
    }

    /// Wraps bytes in memory, which become readable `step` bytes at a time.
    pub fn of_bytes(bytes: &'a [u8], step: usize) -> Source<'a> {
        Source { bytes, readable: 0, step, file: None }
    }

    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the readable bytes starting at `at`.
    pub fn rest(&self, at: usize) -> &'a [u8] {
        self.bytes[..self.readable].get(at..).unwrap_or_default()
    }

    /// Makes at least `wanted` more bytes readable, or all that remain. Returns false at the end of the file.
    pub fn more(&mut self, wanted: usize) -> Result<bool, Flaw> {
        let end = self.readable.saturating_add(wanted.max(self.step)).min(self.len());
        if end == self.readable {
            return Ok(false);
        }
        let Some((file, buffer)) = &mut self.file else {
            self.readable = end;
            return Ok(true);
        };
        while self.readable < end {
            let at = self.readable as u64;
            let what = match file.read_at(buffer, at) {
                Ok(0) => "the file shrank while it was being read".to_owned(),
                Ok(read) => {
                    self.readable = (self.readable + read).min(self.bytes.len());
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => format!("the file cannot be read: {error}"),
            };
            return Err(Flaw { at, what });
        }
        Ok(true)
    }

    /// Makes everything up to `end` readable. Returns false if the file is shorter.
    pub fn reach(&mut self, end: usize) -> Result<bool, Flaw> {
        while self.readable < end {
            if !self.more(end - self.readable)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
