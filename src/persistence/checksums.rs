//! The annotation lines with which an incremental file proves its content. Redis and older Basalt nodes skip them.
//!
//! - `#SUM:<offset>:<CRC-64>` ends each append, outside any MULTI block. It has its own offset in the file, and the
//!   checksum of all bytes before it. The last line therefore proves the whole file, including earlier lines and
//!   commands that another server has appended. Its offset tells it from such text in a value, without parsing.
//! - `#PART[:<CRC-64>]` starts an increment that begins at the cut of a base. It has the checksum of the previous
//!   increment, if it continues one.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::Annotation;
use super::annotations::MAX_LINE_BYTES;
use crate::base::checksum::StreamDigest;

pub(super) const SUM_PREFIX: &str = "#SUM:";
const PART_PREFIX: &str = "#PART";
/// The length of a `#SUM:` line with the longest offset.
const MAX_SUM_LINE_BYTES: usize = 44;
const READ_BYTES: usize = 256 << 10;

/// The running checksum of a file's first `len` bytes.
#[derive(Clone, Default)]
pub(crate) struct Checksum {
    digest: StreamDigest,
    len: u64,
}

impl Checksum {
    pub(crate) fn of(bytes: &[u8]) -> Checksum {
        let mut sum = Checksum::default();
        sum.add(bytes);
        sum
    }

    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.digest.write(bytes);
        self.len += bytes.len() as u64;
    }

    /// Adds the bytes of the file that are not covered yet.
    pub(crate) fn add_rest_of(&mut self, path: &Path) -> io::Result<()> {
        self.add_up_to(&File::open(path)?, u64::MAX)
    }

    fn add_up_to(&mut self, file: &File, end: u64) -> io::Result<()> {
        let mut buffer = vec![0; READ_BYTES];
        loop {
            let wanted = (end - self.len).min(READ_BYTES as u64) as usize;
            match file.read_at(&mut buffer[..wanted], self.len)? {
                0 => return Ok(()),
                read => self.add(&buffer[..read]),
            }
        }
    }

    /// Returns the checksum of a file up to the end of its last `#SUM:` line, without holding the file in memory.
    /// `None` if that text is wrong: it may then be damaged, or be part of a value.
    pub(super) fn up_to_last_line(file: &File) -> io::Result<Option<Checksum>> {
        let (mut sum, len) = (Checksum::default(), file.metadata()?.len());
        let mut buffer = Vec::new();
        for from in (0..len.div_ceil(READ_BYTES as u64)).rev().map(|block| block * READ_BYTES as u64) {
            buffer.resize((len - from).min((READ_BYTES + MAX_SUM_LINE_BYTES) as u64) as usize, 0);
            file.read_exact_at(&mut buffer, from)?;
            if let Some(line) = sum_lines(&buffer).next_back() {
                sum.add_up_to(file, from + line.start as u64)?;
                return Ok((sum.next_line() == buffer[line.start..line.end]).then_some(sum));
            }
        }
        Ok(Some(sum))
    }

    pub(crate) fn covered_bytes(&self) -> u64 {
        self.len
    }

    pub(crate) fn value(&self) -> u64 {
        self.digest.sum64()
    }

    /// Returns the line that proves the bytes so far, and adds it to them.
    pub(crate) fn next_line(&mut self) -> Vec<u8> {
        let line = format!("{SUM_PREFIX}{}:{:016x}\r\n", self.len, self.value()).into_bytes();
        self.add(&line);
        line
    }

    /// Adds `bytes`, and returns them followed by the line that proves them.
    pub(crate) fn prove(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.add(bytes);
        [bytes, &self.next_line()].concat()
    }
}

/// Returns the start of an increment with the annotation `position`. `previous` covers the increment that it continues.
pub(crate) fn part_head(position: &[u8], previous: Option<&Checksum>) -> Vec<u8> {
    let previous = previous.map(|sum| format!(":{:016x}", sum.value())).unwrap_or_default();
    Checksum::default().prove(&[format!("{PART_PREFIX}{previous}\r\n").as_bytes(), position].concat())
}

/// The content of a [`part_head`].
pub(super) struct PartHead {
    pub previous: Option<u64>,
    /// The replication ID and offset at which the increment begins.
    pub position: (String, u64),
    /// Whether anything has been appended after the head.
    pub has_appends: bool,
}

impl PartHead {
    pub(super) fn read(path: &Path) -> Option<PartHead> {
        let mut bytes = Vec::new();
        File::open(path).ok()?.take(MAX_LINE_BYTES as u64).read_to_end(&mut bytes).ok()?;
        let mut lines = bytes.split_inclusive(|byte| *byte == b'\n');
        let previous = str::from_utf8(lines.next()?).ok()?.strip_prefix(PART_PREFIX)?.trim_end().strip_prefix(':');
        let Annotation::Position(at) = Annotation::parse(lines.next()?)? else { return None };
        Some(PartHead {
            previous: previous.and_then(|digits| u64::from_str_radix(digits, 16).ok()),
            position: (at.replication_id.to_owned(), at.offset),
            has_appends: sum_lines(&bytes).next()?.end < bytes.len(),
        })
    }
}

/// Whether an annotation is one of this module's.
pub(super) fn is_proof(line: &[u8]) -> bool {
    line.starts_with(SUM_PREFIX.as_bytes()) || line.starts_with(PART_PREFIX.as_bytes())
}

/// Text that has the form of a `#SUM:` line.
pub(super) struct SumLine {
    pub start: usize,
    pub end: usize,
    /// Whether the line is at the offset that it names.
    pub is_in_place: bool,
    pub value: u64,
}

impl SumLine {
    fn at(bytes: &[u8], start: usize) -> Option<SumLine> {
        let rest = bytes.get(start..).filter(|rest| rest.starts_with(SUM_PREFIX.as_bytes()))?;
        let len = rest.iter().take(MAX_SUM_LINE_BYTES).position(|byte| *byte == b'\n')? + 1;
        let (offset, value) =
            str::from_utf8(&rest[SUM_PREFIX.len()..len]).ok()?.strip_suffix("\r\n")?.split_once(':')?;
        if value.contains(char::is_uppercase) {
            return None;
        }
        let (offset, value) = (offset.parse::<usize>().ok()?, u64::from_str_radix(value, 16).ok()?);
        Some(SumLine { start, end: start + len, is_in_place: offset == start, value })
    }
}

pub(super) fn sum_lines(bytes: &[u8]) -> impl DoubleEndedIterator<Item = SumLine> {
    // `contains` skips a block much faster than a loop over its bytes.
    const BLOCK_BYTES: usize = 256;
    let blocks = bytes.chunks(BLOCK_BYTES).enumerate().filter(|(_, block)| block.contains(&b'#'));
    let starts = blocks.flat_map(|(index, block)| index * BLOCK_BYTES..index * BLOCK_BYTES + block.len());
    starts.filter_map(move |start| SumLine::at(bytes, start))
}

/// Returns how many of `bytes` the loader should parse at once. It moves all unparsed input for each annotation, so
/// input with many of them is given to it in short pieces.
pub(crate) fn piece_len(bytes: &[u8]) -> usize {
    const SHORT_PIECE_BYTES: usize = 32 << 10;
    const MANY_LINES: usize = 8;
    let short = &bytes[..bytes.len().min(SHORT_PIECE_BYTES)];
    if sum_lines(short).nth(MANY_LINES).is_some() { short.len() } else { bytes.len() }
}
