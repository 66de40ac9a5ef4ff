//! Reads the keys and libraries of an RDB file in bounded memory, and removes the keys of other slots from one.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::ops::Range;
use std::path::Path;

use ring::digest::{Context, SHA256};

use super::manifest::hex;
use crate::admin::client::{at, refusal};
use crate::rdb::crc::Crc64;
use crate::rdb::{self, Access, Item, Reader, Record, pieces};
use crate::slots::{Ranges, cluster_slot_of};

pub(super) const CHUNK_BYTES: usize = 256 << 10;
/// A value of this size stays in its file.
const LARGE_BYTES: usize = 1 << 20;
const CHECKSUM_BYTES: u64 = 8;

pub(super) enum Entry<'a> {
    Key(Key<'a>),
    Library(&'a [u8]),
}

pub(super) struct Key<'a> {
    pub name: &'a [u8],
    pub head: Head,
    /// The end of the record in the file.
    pub end: u64,
    /// The encoded value, unless it is large. It is the end of the record.
    pub value: Option<&'a [u8]>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Head {
    /// The start of the record in the file.
    pub offset: u64,
    pub rdb_version: u16,
    pub database: u64,
    pub expire_at_ms: Option<u64>,
    pub access: Access,
    pub kind: u8,
    pub value_bytes: u64,
}

impl Key<'_> {
    pub(super) fn slot(&self) -> u16 {
        cluster_slot_of(self.name)
    }
}

pub(super) type Visit<'a> = &'a mut dyn FnMut(Entry<'_>) -> io::Result<()>;

pub(super) struct Scanner {
    reader: Reader,
    sha256: Context,
    /// That of the latest key.
    head: Head,
}

fn damage(error: impl std::fmt::Display) -> io::Error {
    refusal(format!("it is damaged: {error}"))
}

impl Head {
    /// Returns the name of a large key once its last piece has passed.
    fn take(&mut self, item: Item<'_>, visit: Visit<'_>) -> io::Result<Option<Vec<u8>>> {
        match item {
            Item::Version(number) => self.rdb_version = number as u16,
            Item::SelectDb(database) => self.database = database,
            Item::FunctionLibrary { code } => visit(Entry::Library(&code))?,
            Item::Record { offset, record } => {
                let Record { expire_at_ms, access, kind, value, .. } = record;
                let begun = Head { offset, expire_at_ms, access, kind, value_bytes: value.len() as u64, ..*self };
                if !record.is_piece() {
                    let end = offset + record.raw.len() as u64;
                    return visit(Entry::Key(Key { name: &record.key, head: begun, end, value: Some(value) }))
                        .map(|()| None);
                }
                let (bytes, is_last) = pieces::read(&mut { value }).map_err(damage)?;
                match bytes {
                    [kind, rest @ ..] if !record.part => {
                        *self = Head { kind: *kind, value_bytes: rest.len() as u64, ..begun }
                    }
                    _ => self.value_bytes += bytes.len() as u64,
                }
                return Ok(is_last.then(|| record.key.to_vec()));
            }
            _ => {}
        }
        Ok(None)
    }
}

impl Scanner {
    pub(super) fn new() -> Scanner {
        let reader = Reader::new(u32::MAX.into(), true).splitting_from(LARGE_BYTES, LARGE_BYTES);
        Scanner { reader, sha256: Context::new(&SHA256), head: Head::default() }
    }

    pub(super) fn feed(&mut self, mut bytes: &[u8], visit: Visit<'_>) -> io::Result<()> {
        self.sha256.update(bytes);
        while let Some(item) = self.reader.next(&mut bytes).map_err(damage)? {
            if let Some(name) = &self.head.take(item, visit)? {
                visit(Entry::Key(Key { name, head: self.head, end: self.reader.item_end(), value: None }))?;
            }
        }
        if bytes.is_empty() { Ok(()) } else { Err(damage(rdb::Reason::Trailing)) }
    }

    /// Returns the SHA-256 digest of the file.
    pub(super) fn finish(mut self, visit: Visit<'_>) -> io::Result<String> {
        while let Some(item) = self.reader.drain().map_err(damage)? {
            self.head.take(item, visit)?;
        }
        self.reader.finish().map_err(damage).map(|()| hex(self.sha256.finish()))
    }
}

/// Passes `take` all bytes of `input`. Returns their number.
pub(super) fn for_each_chunk(
    mut input: impl BufRead,
    mut take: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<u64> {
    let mut total = 0;
    loop {
        let len = match input.fill_buf()? {
            [] => return Ok(total),
            chunk => take(chunk).map(|()| chunk.len())?,
        };
        input.consume(len);
        total += len as u64;
    }
}

pub(super) fn open(path: &Path) -> io::Result<BufReader<File>> {
    File::open(path).map(|file| BufReader::with_capacity(CHUNK_BYTES, file))
}

/// Visits all entries of a file. Returns its SHA-256 digest. An error of the file names it.
pub(super) fn scan(path: &Path, visit: Visit<'_>) -> io::Result<String> {
    let (mut scanner, mut has_visit_failed) = (Scanner::new(), false);
    let visit = &mut |entry: Entry<'_>| visit(entry).inspect_err(|_| has_visit_failed = true);
    let fed = open(path).and_then(|file| for_each_chunk(file, |chunk| scanner.feed(chunk, visit)));
    fed.and_then(|_| scanner.finish(visit)).map_err(|it| if has_visit_failed { it } else { at(path.display(), it) })
}

/// Copies a file without the keys outside `slots`.
pub(super) fn copy_slots(path: &Path, slots: &Ranges, target: &File) -> io::Result<()> {
    let (mut input, mut output) = (open(path)?, BufWriter::with_capacity(CHUNK_BYTES, target));
    let (mut checksum, mut position, len) = (Crc64::new(), 0, input.get_ref().metadata()?.len());
    let mut leave_out = |gap: Range<u64>| {
        for_each_chunk(input.by_ref().take(gap.start.saturating_sub(position)), |chunk| {
            checksum.update(chunk);
            output.write_all(chunk)
        })?;
        position = gap.end;
        input.seek_relative((gap.end - gap.start) as i64)
    };
    scan(path, &mut |entry| match entry {
        Entry::Key(key) if !slots.contains(key.slot()) => leave_out(key.head.offset..key.end),
        Entry::Key(_) | Entry::Library(_) => Ok(()),
    })?;
    leave_out(len - CHECKSUM_BYTES..len)?;
    output.write_all(&checksum.finish().to_le_bytes())?;
    output.flush()
}
