//! Reads the keys and libraries of an RDB file in bounded memory, and removes the keys of other slots from one.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::Path;

use ring::digest::{Context, SHA256};

use super::manifest::hex;
use crate::admin::client::{at, refusal};
use crate::admin::sample::frame::printable_up_to;
use crate::rdb::crc::Crc64;
use crate::rdb::{self, Access, Item, Reader, Recipient, Record, WRITE_VERSION, pieces};
use crate::slots::{Ranges, cluster_slot_of};

pub(super) const CHUNK_BYTES: usize = 256 << 10;
/// A value of this size stays in its file.
const LARGE_BYTES: usize = 1 << 20;
const CHECKSUM_BYTES: u64 = 8;
/// How much of a key's name an error shows.
const MAX_SHOWN_NAME_BYTES: usize = 100;

pub(super) enum Entry<'a> {
    Key(Key<'a>),
    Library(&'a [u8]),
}

pub(super) struct Key<'a> {
    pub name: &'a [u8],
    pub head: Head,
    /// The end of the record in the file.
    pub end: u64,
    /// The encoded value, unless it is large. A large value is the end of its record.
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

    pub(super) fn label(&self) -> String {
        label(self.name, self.head.kind)
    }

    /// Returns a reader of the encoded value. `path` is the key's file.
    pub(super) fn open_value(&self, path: &Path) -> io::Result<Box<dyn BufRead + '_>> {
        if let Some(value) = self.value {
            return Ok(Box::new(value));
        }
        let mut file = open(path)?;
        file.seek(SeekFrom::Start(self.end - self.head.value_bytes))?;
        Ok(Box::new(file.take(self.head.value_bytes)))
    }

    /// Visits the key in a form that `recipient` reads, where `None` is Basalt. `path` is the key's file.
    pub(super) fn with_encoding_for<T>(
        &self,
        recipient: Option<Recipient>,
        path: &Path,
        visit: impl FnOnce(&Key<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        let Some(recipient) = recipient else { return visit(self) };
        // Redis and Valkey refuse each other's versions, but read all their types under this one.
        let head = Head { rdb_version: WRITE_VERSION, ..self.head };
        if !Recipient::needs_conversion(head.kind) {
            return visit(&Key { head, ..*self });
        }
        let (kind, value) = self.convert(recipient, path)?;
        let head = Head { kind, value_bytes: value.len() as u64, ..head };
        visit(&Key { name: self.name, head, end: self.end, value: Some(&value) })
    }

    fn convert(&self, recipient: Recipient, path: &Path) -> io::Result<(u8, Vec<u8>)> {
        let mut bytes = Vec::with_capacity(self.head.value_bytes as usize);
        self.open_value(path)?.read_to_end(&mut bytes)?;
        recipient.convert(self.head.kind, &bytes).map_err(|reason| refusal(format!("{}: {reason}", self.label())))
    }
}

/// Names a key and its type for an error.
pub(super) fn label(name: &[u8], kind: u8) -> String {
    format!("key '{}' (a {})", printable_up_to(name, MAX_SHOWN_NAME_BYTES), rdb::feature_name(kind))
}

pub(super) type Visit<'a> = &'a mut dyn FnMut(Entry<'_>) -> io::Result<()>;

pub(super) struct Scanner {
    reader: Reader,
    sha256: Context,
    latest: Latest,
}

/// A copy of the latest key. Only the reader knows where its record ends: a compact hash arrives with the field names
/// of its template, and so is longer than in the file.
#[derive(Default)]
struct Latest {
    head: Head,
    name: Vec<u8>,
    /// Empty if the value is large.
    value: Vec<u8>,
}

fn damage(error: impl std::fmt::Display) -> io::Error {
    refusal(format!("it is damaged: {error}"))
}

fn unreadable(error: rdb::Error) -> io::Error {
    match error.reason.is_unsupported() {
        true => refusal(format!("it has data that this tool cannot copy: {}", error.reason)),
        false => damage(error),
    }
}

impl Latest {
    /// Returns whether the item completes a key.
    fn absorb(&mut self, item: Item<'_>, visit: Visit<'_>) -> io::Result<bool> {
        match item {
            Item::Version(number) => self.head.rdb_version = number as u16,
            Item::SelectDb(database) => self.head.database = database,
            Item::FunctionLibrary { code } => visit(Entry::Library(&code))?,
            Item::Record { offset, record } => {
                let Record { expire_at_ms, access, kind, value, .. } = record;
                let begun = Head { offset, expire_at_ms, access, kind, value_bytes: value.len() as u64, ..self.head };
                self.name.clear();
                self.name.extend_from_slice(&record.key);
                self.value.clear();
                if !record.is_piece() {
                    self.head = begun;
                    self.value.extend_from_slice(value);
                    return Ok(true);
                }
                let (bytes, is_last) = pieces::read(&mut { value }).map_err(damage)?;
                match bytes {
                    [kind, rest @ ..] if !record.part => {
                        self.head = Head { kind: *kind, value_bytes: rest.len() as u64, ..begun }
                    }
                    _ => self.head.value_bytes += bytes.len() as u64,
                }
                return Ok(is_last);
            }
            _ => {}
        }
        Ok(false)
    }

    fn ending_at(&self, end: u64) -> Entry<'_> {
        let value = Some(self.value.as_slice()).filter(|value| !value.is_empty());
        Entry::Key(Key { name: &self.name, head: self.head, end, value })
    }
}

impl Scanner {
    pub(super) fn new() -> Scanner {
        let reader = Reader::new(u32::MAX.into(), true).splitting_from(LARGE_BYTES, LARGE_BYTES);
        Scanner { reader, sha256: Context::new(&SHA256), latest: Latest::default() }
    }

    pub(super) fn feed(&mut self, mut bytes: &[u8], visit: Visit<'_>) -> io::Result<()> {
        self.sha256.update(bytes);
        while let Some(item) = self.reader.next(&mut bytes).map_err(unreadable)? {
            if self.latest.absorb(item, visit)? {
                visit(self.latest.ending_at(self.reader.item_end()))?;
            }
        }
        if bytes.is_empty() { Ok(()) } else { Err(damage(rdb::Reason::Trailing)) }
    }

    /// Returns the SHA-256 digest of the file.
    pub(super) fn finish(mut self, visit: Visit<'_>) -> io::Result<String> {
        while let Some(item) = self.reader.drain().map_err(unreadable)? {
            if self.latest.absorb(item, visit)? {
                visit(self.latest.ending_at(self.reader.item_end()))?;
            }
        }
        self.reader.finish().map_err(unreadable).map(|()| hex(self.sha256.finish()))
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

fn open(path: &Path) -> io::Result<BufReader<File>> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compact_hash_ends_where_it_does_in_the_file() {
        let records = [&b"\x20\x01h\x07\x01v"[..], b"\x00\x01s\x01w"];
        let file = [&b"REDIS0015\xf2\x07\x01\x05field"[..], records[0], records[1], b"\xff\0\0\0\0\0\0\0\0"].concat();
        for chunk_bytes in [1, file.len()] {
            let mut found = Vec::new();
            let mut note = |entry: Entry<'_>| {
                if let Entry::Key(key) = entry {
                    found.push(&file[key.head.offset as usize..key.end as usize]);
                }
                Ok(())
            };
            let mut scanner = Scanner::new();
            file.chunks(chunk_bytes).for_each(|chunk| scanner.feed(chunk, &mut note).unwrap());
            scanner.finish(&mut note).unwrap();
            assert_eq!(found, records);
        }
    }

    #[test]
    fn a_label_shows_the_bytes_of_a_binary_name() {
        assert_eq!(label(b"a\xff\x1b", 0), r"key 'a\xff\x1b' (a string)");
    }

    #[test]
    fn an_unsupported_type_is_not_called_damage() {
        let error = Scanner::new().feed(b"REDIS0014\x1c\x01a", &mut |_| Ok(())).unwrap_err().to_string();
        assert!(error.contains("array values are not supported") && !error.contains("damaged"), "{error}");
    }
}
