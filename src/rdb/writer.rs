//! Writes the framing of an RDB stream around batches of records, which may come in any order of databases.
//!
//! Invariants
//! - The checksum covers every byte in the order in which the caller sends them: the header, then each chunk's prefix
//!   and the chunk, then the end.

use super::crc::Crc64;
use super::reader::{AUX, END, FUNCTION, RESIZE, SELECT_DB};
use super::string::{self, Compression};
use super::{Dialect, length};

/// The metadata at the start of a stream.
#[derive(Clone, Copy, Debug)]
pub struct Header<'a> {
    /// The value of the `redis-ver` field.
    pub redis_version: &'a str,
    /// The creation time as Unix time.
    pub created_s: u64,
    pub used_memory_bytes: u64,
    /// The replication position that the data corresponds to.
    pub position: Option<StreamPosition<'a>>,
    /// Whether this is the base of an append-only file, so that commands follow it.
    pub is_base: bool,
    /// For each database, the approximate number of keys and of keys with an expiry. May be empty.
    pub sizes: &'a [(u64, u64)],
}

#[derive(Clone, Copy, Debug)]
pub struct StreamPosition<'a> {
    /// The database selected in the replication stream.
    pub db: u64,
    pub replication_id: &'a str,
    pub offset: u64,
}

/// Produces the header, the bytes between batches of records, and the trailer.
pub struct StreamWriter {
    checksum: Option<Crc64>,
    /// The database of the last batch of records.
    db: Option<u16>,
    /// For each database, the key count and expiry count, until they have been written to the stream.
    sizes: Vec<Option<(u64, u64)>>,
}

impl StreamWriter {
    /// Creates a writer. Without `checksum` (`rdbchecksum`), the stream ends with a zero checksum, which readers do not
    /// check.
    pub fn new(checksum: bool) -> StreamWriter {
        StreamWriter { checksum: checksum.then(Crc64::new), db: None, sizes: Vec::new() }
    }

    /// Returns the start of a stream in Redis's dialect.
    pub fn header(&mut self, header: &Header<'_>) -> Vec<u8> {
        self.header_in(Dialect::Redis, header)
    }

    /// Returns the start of a stream whose records are in `dialect`.
    pub fn header_in(&mut self, dialect: Dialect, header: &Header<'_>) -> Vec<u8> {
        let mut out = dialect.magic();
        let mut number = itoa::Buffer::new();
        write_aux(&mut out, "redis-ver", header.redis_version);
        write_aux(&mut out, "redis-bits", "64");
        write_aux(&mut out, "ctime", number.format(header.created_s));
        write_aux(&mut out, "used-mem", number.format(header.used_memory_bytes));
        if let Some(position) = &header.position {
            write_aux(&mut out, "repl-stream-db", number.format(position.db));
            write_aux(&mut out, "repl-id", position.replication_id);
            write_aux(&mut out, "repl-offset", number.format(position.offset));
        }
        write_aux(&mut out, "aof-base", if header.is_base { "1" } else { "0" });
        self.sizes = header.sizes.iter().copied().map(Some).collect();
        self.update_checksum(&out);
        out
    }

    /// Appends an auxiliary field, which a server that does not know it skips.
    pub(crate) fn aux(&mut self, out: &mut Vec<u8>, key: &str, value: &str) {
        let start = out.len();
        write_aux(out, key, value);
        self.update_checksum(&out[start..]);
    }

    /// Appends a function library. Libraries follow the header.
    pub fn library(&mut self, out: &mut Vec<u8>, code: &[u8]) {
        let start = out.len();
        out.push(FUNCTION);
        string::write_bytes(out, code, Compression::None);
        self.update_checksum(&out[start..]);
    }

    /// Returns the prefix to send before this batch of records for database `db`. It is often empty.
    pub fn chunk(&mut self, db: u16, records: &[u8]) -> Vec<u8> {
        let mut prefix = Vec::new();
        if self.db != Some(db) {
            self.db = Some(db);
            prefix.push(SELECT_DB);
            length::write(&mut prefix, db.into());
            if let Some((keys, expires)) = self.sizes.get_mut(usize::from(db)).and_then(Option::take) {
                prefix.push(RESIZE);
                length::write(&mut prefix, keys);
                length::write(&mut prefix, expires);
            }
        }
        self.update_checksum(&prefix);
        self.update_checksum(records);
        prefix
    }

    /// Returns the end marker and the checksum.
    pub fn finish(mut self) -> Vec<u8> {
        let mut out = vec![END];
        self.update_checksum(&out);
        let sum = self.checksum.map_or(0, |checksum| checksum.finish());
        out.extend_from_slice(&sum.to_le_bytes());
        out
    }

    fn update_checksum(&mut self, bytes: &[u8]) {
        if let Some(checksum) = &mut self.checksum {
            checksum.update(bytes);
        }
    }
}

fn write_aux(out: &mut Vec<u8>, key: &str, value: &str) {
    out.push(AUX);
    string::write_bytes(out, key.as_bytes(), Compression::None);
    string::write_bytes(out, value.as_bytes(), Compression::None);
}
