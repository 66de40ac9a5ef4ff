//! One document of the catalog: its version, its content, and the form of its file.

use crate::group::wire::{Wire, wire_enum, wire_struct};

/// The largest document. It is written whole after each change, and copied whole after the first change of each epoch.
pub const MAX_DOCUMENT_BYTES: usize = 16 << 20;

const FILE_MAGIC: &str = "basalt-catalog-1 ";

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
}

/// Orders the epochs of a group, also across forced recoveries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Term {
    pub recoveries: u64,
    pub tag: u64,
    pub epoch: u64,
}
wire_struct!(Term { recoveries, tag, epoch });

/// Names a content. Within one edition a document only grows. The default is that of a document never written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Version {
    pub(super) term: Term,
    pub(super) edition: u64,
    pub(super) bytes: u64,
}
wire_struct!(Version { term, edition, bytes });

impl Version {
    /// Returns the length of this version's content if `later` starts with that content, and 0 otherwise.
    pub(crate) fn bytes_kept_by(self, later: Version) -> usize {
        if self.is_prefix_of(later) { self.bytes as usize } else { 0 }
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

    pub(super) fn begin_edition(&mut self, term: Term) {
        let edition = self.version.edition + 1;
        self.version = Version { term, edition, bytes: self.content.len() as u64 };
    }

    /// Returns the file: a line with the version, the content, and a checksum of both.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut head = FILE_MAGIC.to_owned();
        self.version.write(&mut head);
        let mut file = [head.as_bytes(), b"\n", &self.content].concat();
        file.extend(checksum(&file).into_bytes());
        file
    }

    /// Returns `None` if the file is damaged.
    pub(crate) fn decode(file: &[u8]) -> Option<Document> {
        let (checked, sum) = file.split_at(file.len().checked_sub(checksum(b"").len())?);
        let mut parts = checked.strip_prefix(FILE_MAGIC.as_bytes())?.splitn(2, |byte| *byte == b'\n');
        let version = Version::read(&mut std::str::from_utf8(parts.next()?).ok()?.split_ascii_whitespace())?;
        let content = parts.next()?.to_vec();
        let is_whole = sum == checksum(checked).as_bytes() && version.bytes == content.len() as u64;
        is_whole.then_some(Document { version, content })
    }

    /// Iterates over the addresses and digests in a document of [`Topic::Logins`].
    pub(crate) fn logins(&self) -> impl Iterator<Item = (&str, &str)> {
        std::str::from_utf8(&self.content).unwrap_or_default().lines().filter_map(|line| line.split_once(' '))
    }
}

fn checksum(bytes: &[u8]) -> String {
    let mut digest = crc64fast::Digest::new();
    digest.write(bytes);
    format!("\n{:016x}\n", digest.sum64())
}
