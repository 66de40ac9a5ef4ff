//! A snapshot of the whole node, assembled from the chunks that each shard sends.
//!
//! Shards serialise their data as of one common moment, the cut (`keyspace/snapshot/`, `shard/data/snapshot.rs`), and
//! send it as [`Chunk`]s. [`assembly`] joins them into one byte stream in the readers' format. It keeps each piece
//! until the slowest reader has it, and only then lets the shard send more.
//!
//! Knows nothing about the readers or the transport.

pub(crate) mod assembly;

use bytes::Bytes;

use crate::rdb::Dialect;

/// The encoding of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotFormat {
    /// Records of an RDB file.
    Rdb(Dialect),
    /// Compressed frames, which shards encode and decode themselves.
    Frames,
}

/// Metadata about the node at the moment when the snapshot was taken.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotHeader {
    pub unix_s: u64,
    pub used_memory: usize,
    pub databases: u32,
    pub shards: u32,
    /// The numbers of keys and of expiring keys in each database, so that readers can preallocate.
    pub sizes: Vec<(u64, u64)>,
    /// The source code of each function library.
    pub libraries: Vec<Bytes>,
}

/// A part of a snapshot from one shard.
pub(crate) struct Chunk {
    /// The snapshot's ID.
    pub id: u64,
    pub shard: usize,
    /// The database of all records in this chunk. In the frame format, `data` also contains this number.
    pub db: u32,
    /// Whether the last record continues in this shard's next chunk. If so, no other shard's chunk may come between the
    /// two.
    pub open: bool,
    pub data: Bytes,
    /// Whether this is the shard's last chunk.
    pub last: bool,
}

/// The readers of a snapshot, as far as they decide how long writers wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// A file, or the replicas of a node that leads no group.
    Ordinary,
    /// A member without which the group cannot commit.
    Needed,
    /// Replicas without which the group commits.
    Spare,
}

impl Audience {
    pub(crate) const ALL: [Audience; 3] = [Audience::Ordinary, Audience::Needed, Audience::Spare];
}
