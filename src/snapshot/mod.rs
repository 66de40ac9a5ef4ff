//! A snapshot of the whole node, assembled from the chunks that each shard sends.
//!
//! Shards serialise their data as of one common moment, the cut (`keyspace/snapshot/`, `shard/data/snapshot.rs`), and
//! send it as [`Chunk`]s. [`assembly`] joins them into one byte stream in the readers' format. It keeps each piece
//! until the slowest reader has it, and only then lets the shard send more. [`pace`] limits the time that a shard
//! spends on a snapshot, and [`bound`] the memory.
//!
//! Knows nothing about the readers or the transport.

pub(crate) mod assembly;
pub(crate) mod bound;
pub(crate) mod pace;
pub(crate) mod progress;
pub(crate) mod sprint;
pub(crate) mod walks;

use bytes::Bytes;

use crate::rdb::Dialect;
pub(crate) use bound::Audience;

/// The encoding of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotFormat {
    /// Records of an RDB file.
    Rdb(Dialect),
    /// Compressed frames, which shards encode and decode themselves.
    Frames,
    /// Frames with only the keys of a repair, which the shards are given after the cut.
    Selection,
    /// Frames in which a long string travels in [pieces](crate::rdb::pieces).
    FramesWithPieces,
}

/// The name of [`SnapshotHeader::may_have_local_writes`] as an auxiliary field, and as a word after `+FULLRESYNC`.
pub(crate) const LOCAL_WRITES: &str = "basalt-local-writes";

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
    /// Whether the data may have changes that the replication stream lacks, which rules out a repair.
    pub may_have_local_writes: bool,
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
    /// The number of keys that begin in this chunk.
    pub keys: u64,
    /// Whether this is the shard's last chunk.
    pub last: bool,
}
