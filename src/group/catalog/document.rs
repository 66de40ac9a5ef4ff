//! One document of the catalog: its version, its content, and the form of its file.
//!
//! A file is a sequence of *records*. Each has a line with a version, the bytes that this version adds to the content, and a
//! checksum of both. Releases up to 0.5.0 read only a single record of the plain form, and take any other file for damaged.

use super::user_list;
use crate::group::wire::{Wire, wire_enum, wire_struct};

/// The largest document. Each member keeps it in memory.
pub const MAX_DOCUMENT_BYTES: usize = 16 << 20;
/// A disk writes a file of this size in one block, so replacing it costs little more than appending to it.
pub(crate) const SMALL_FILE_BYTES: usize = 4096;

const PLAIN_MAGIC: &str = "basalt-catalog-1 ";
const RECORD_MAGIC: &str = "basalt-catalog-2 ";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    /// A line for each member: its address, and the digest of its `masteruser` and `masterauth`.
    Logins,
    Users,
    Scripts,
}
wire_enum!(Topic { "logins" => Logins {}, "users" => Users {}, "scripts" => Scripts {} });

impl Topic {
    /// All topics, indexed by their number.
    pub(crate) const ALL: [Topic; 3] = [Topic::Logins, Topic::Users, Topic::Scripts];

    /// Returns the form of `content` that releases up to 0.5.0 understand, if it differs. It has the same length.
    pub(crate) fn plain_form(self, content: &[u8]) -> Option<Vec<u8>> {
        match self {
            Topic::Users => user_list::blank_outdated_lines(content),
            Topic::Logins | Topic::Scripts => None,
        }
    }
}

/// Orders the epochs of a group, also across forced recoveries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Term {
    pub recoveries: u64,
    pub tag: u64,
    pub epoch: u64,
}
wire_struct!(Term { recoveries, tag, epoch });

/// Names a content. Within one edition its plain form only grows. The default is that of a document never written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Version {
    pub(super) term: Term,
    pub(super) edition: u64,
    pub(super) bytes: u64,
}
wire_struct!(Version { term, edition, bytes });

impl Version {
    pub(super) fn may_be_prefix_of(self, later: Version) -> bool {
        self <= later && self.bytes <= later.bytes
    }

    pub(super) fn is_prefix_of(self, later: Version) -> bool {
        (self.term, self.edition) == (later.term, later.edition) && self.bytes <= later.bytes
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Document {
    pub version: Version,
    pub content: Vec<u8>,
}

impl Document {
    pub(crate) fn exists(&self) -> bool {
        self.version != Version::default()
    }

    /// Returns the file for a content that is in its plain form.
    pub(crate) fn encode(&self) -> Vec<u8> {
        record(PLAIN_MAGIC, self.version, &self.content)
    }

    /// Reads the records before the first torn or damaged one. Also returns their length in the file.
    pub(crate) fn decode(file: &[u8]) -> Option<(Document, usize)> {
        let mut document = Document::default();
        let mut used = document.add_record(file)?;
        while let Some(length) = document.add_record(&file[used..]) {
            used += length;
        }
        Some((document, used))
    }

    /// Applies the record at the start of `file`, and returns its length.
    fn add_record(&mut self, file: &[u8]) -> Option<usize> {
        let head = str::from_utf8(file.split_inclusive(|byte| *byte == b'\n').next()?).ok()?;
        let words = head.strip_prefix(PLAIN_MAGIC).or_else(|| head.strip_prefix(RECORD_MAGIC))?;
        let version =
            Version::read(&mut words.split_ascii_whitespace()).filter(|new| self.version.may_be_prefix_of(*new))?;
        let (checked, rest) = file.split_at_checked(head.len() + (version.bytes - self.version.bytes) as usize)?;
        let after = rest.strip_prefix(checksum(checked).as_bytes())?;
        self.version = version;
        self.content.extend_from_slice(&checked[head.len()..]);
        Some(file.len() - after.len())
    }

    /// Iterates over the addresses and digests in a document of [`Topic::Logins`].
    pub(crate) fn logins(&self) -> impl Iterator<Item = (&str, &str)> {
        std::str::from_utf8(&self.content).unwrap_or_default().lines().filter_map(|line| line.split_once(' '))
    }
}

/// Returns the record that brings a file to `version`, whose content has the further bytes `added`.
pub(crate) fn encode_record(version: Version, added: &[u8]) -> Vec<u8> {
    record(RECORD_MAGIC, version, added)
}

fn record(magic: &str, version: Version, added: &[u8]) -> Vec<u8> {
    let mut head = magic.to_owned();
    version.write(&mut head);
    let mut record = [head.as_bytes(), b"\n", added].concat();
    record.extend(checksum(&record).into_bytes());
    record
}

pub(super) fn checksum(bytes: &[u8]) -> String {
    let mut digest = crc64fast::Digest::new();
    digest.write(bytes);
    format!("\n{:016x}\n", digest.sum64())
}
