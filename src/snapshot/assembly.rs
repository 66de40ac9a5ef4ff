//! Assembles the shards' chunks into one snapshot byte stream, with flow control by its readers.
//!
//! Invariants
//! - There is one snapshot at a time: the shards finish one before the next is requested.
//! - Every reader gets the same bytes. A piece is kept until the slowest reader has it, and only then may its shard
//!   send more.
//! - The replication stream that follows the snapshot starts at the offset at which the snapshot was taken.
//!
//! A snapshot can have any number of consumers: [`Sink`]s (files), and readers that keep their own position and use
//! [`Snapshot::read`] (replicas' sockets).
//!
//! The snapshot goes through a file if its length must be sent first: for a replica without `REPLCONF capa eof`, or
//! with `repl-diskless-sync no`.

use std::collections::VecDeque;

use bytes::Bytes;

use super::progress::estimate_size;
use super::{Chunk, LOCAL_WRITES, SnapshotFormat, SnapshotHeader};
use crate::base::swarm::threshold;
use crate::base::transit;
use crate::commands::identity::RDB_REDIS_VERSION;
use crate::rdb::frame::{Preamble, Totals, library_frame, names_frame};
use crate::rdb::{Dialect, Header, StreamPosition, StreamWriter};
use crate::resp::{ATTACH_MIN_BYTES, Out};

/// How a snapshot reaches its consumers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// Streamed to replicas as it is produced, with this EOF mark.
    Direct { mark: String },
    /// Sent to replicas through a temporary file.
    Spool,
    /// Written to one of the node's own files. `is_base` marks the base of an append-only file.
    File { is_base: bool },
}

/// A snapshot's progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The snapshot has been requested, but the shards have not started it yet.
    Starting,
    /// The shards have started the snapshot and are sending chunks.
    Running,
    /// All chunks have arrived.
    Complete,
    /// Aborted, and awaiting the shards' confirmation.
    Aborting,
}

/// A contiguous part of a snapshot.
struct Piece {
    /// The snapshot offset at which the piece ends.
    end: u64,
    bytes: Bytes,
    /// The shard that sent this piece, and the number of bytes that the shard may send again once all readers have the
    /// piece.
    credit: Option<(usize, usize)>,
}

/// The format-specific bytes before, between and after the chunks.
enum Framing {
    None,
    Rdb(Box<StreamWriter>),
    Frames(Totals),
}

/// A registered consumer of one snapshot, which takes it piece by piece.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sink(usize);

/// The number of snapshot bytes handed to a consumer, and the number that it has confirmed as stored.
#[derive(Default)]
struct Progress {
    given: u64,
    confirmed: u64,
}

pub(crate) struct Snapshot {
    pub id: u64,
    pub format: SnapshotFormat,
    pub delivery: Delivery,
    pub stage: Stage,
    /// Whether the RDB data ends with a checksum (`rdbchecksum`). Always true for a snapshot sent over the network.
    pub has_checksum: bool,
    /// The replication offset that the snapshot corresponds to, once known.
    pub offset: Option<u64>,
    framing: Framing,
    pieces: VecDeque<Piece>,
    /// The snapshot offsets at which the first piece begins and the last piece ends.
    begin: u64,
    end: u64,
    /// The shard whose latest chunk ended in the middle of a record. Chunks from other shards queue in `waiting` until
    /// that record is complete.
    open: Option<usize>,
    waiting: VecDeque<Chunk>,
    /// The number of shards that have not sent their last chunk.
    shards_left: u32,
    /// Chunks that arrived before the snapshot's replication offset was known.
    early: Vec<Chunk>,
    sinks: Vec<Progress>,
    /// The number of keys that have arrived, and the number at the cut.
    keys: u64,
    total_keys: u64,
}

impl Snapshot {
    pub(crate) fn new(id: u64, format: SnapshotFormat, delivery: Delivery) -> Snapshot {
        Snapshot {
            id,
            format,
            delivery,
            stage: Stage::Starting,
            has_checksum: true,
            offset: None,
            framing: Framing::None,
            pieces: VecDeque::new(),
            begin: 0,
            end: 0,
            open: None,
            waiting: VecDeque::new(),
            shards_left: 0,
            early: Vec::new(),
            sinks: Vec::new(),
            keys: 0,
            total_keys: 0,
        }
    }

    /// Writes the snapshot's header. `position` is the snapshot's position in the replication stream, if it has one.
    pub(crate) fn begin(&mut self, header: &SnapshotHeader, position: Option<StreamPosition<'_>>) {
        debug_assert_eq!(self.stage, Stage::Starting);
        self.stage = Stage::Running;
        self.shards_left = header.shards;
        self.total_keys = header.sizes.iter().map(|(keys, _)| keys).sum();
        self.offset = position.map(|position| position.offset);
        match self.format {
            SnapshotFormat::Rdb(dialect) => {
                let is_base = self.delivery == Delivery::File { is_base: true };
                let (writer, head) = rdb_head(dialect, header, position, is_base, self.has_checksum);
                self.framing = Framing::Rdb(writer);
                self.push(head.into(), None);
            }
            SnapshotFormat::Frames | SnapshotFormat::FramesWithPieces | SnapshotFormat::Selection => {
                let SnapshotHeader { databases, shards, .. } = *header;
                let keys = self.total_keys;
                let stream_db = position.map_or(0, |position| position.db as u32);
                self.push(Preamble { databases, shards, stream_db, keys }.encode().into(), None);
                let mut totals = Totals::default();
                for frame in header.libraries.iter().map(|code| library_frame(code)) {
                    totals.add(&frame);
                    self.push(frame.into(), None);
                }
                self.framing = Framing::Frames(totals);
            }
        }
    }

    /// Adds a block with the names of a repair's keys.
    pub(crate) fn add_names(&mut self, block: &[u8]) {
        if let Framing::Frames(totals) = &mut self.framing {
            let frame = names_frame(block);
            totals.add(&frame);
            self.push(transit::share(frame.capacity(), frame), None);
        }
    }

    /// Buffers a chunk until the snapshot's replication offset is known. Flow control limits how many chunks the shards
    /// can send meanwhile.
    pub(crate) fn defer_chunk(&mut self, chunk: Chunk) {
        self.early.push(chunk);
    }

    pub(crate) fn take_deferred_chunks(&mut self) -> Vec<Chunk> {
        std::mem::take(&mut self.early)
    }

    /// Adds a chunk. Returns true if it completes the snapshot.
    pub(crate) fn chunk(&mut self, chunk: Chunk) -> bool {
        // This queue stays small, because flow control limits how many chunks the shards send.
        self.waiting.push_back(chunk);
        while let Some(next) = self.waiting.iter().position(|chunk| self.open.is_none_or(|shard| chunk.shard == shard))
            && let Some(chunk) = self.waiting.remove(next)
        {
            if self.append_chunk(chunk) {
                return true;
            }
        }
        false
    }

    fn append_chunk(&mut self, chunk: Chunk) -> bool {
        let Chunk { shard, db, data, keys, last, open, .. } = chunk;
        self.keys += keys;
        self.open = open.then_some(shard);
        if !data.is_empty() {
            match &mut self.framing {
                Framing::Rdb(writer) => {
                    let prefix = writer.chunk(db as u16, &data);
                    self.push(prefix.into(), None);
                }
                Framing::Frames(totals) => totals.add(&data),
                Framing::None => {}
            }
            let credit = (shard, data.len());
            self.push(data, Some(credit));
        }
        self.shards_left -= u32::from(last);
        if self.shards_left > 0 {
            return false;
        }
        match std::mem::replace(&mut self.framing, Framing::None) {
            Framing::Rdb(writer) => self.push(writer.finish().into(), None),
            Framing::Frames(totals) => self.push(totals.end_frame().into(), None),
            Framing::None => {}
        }
        if let Delivery::Direct { mark } = &self.delivery {
            let mark = Bytes::copy_from_slice(mark.as_bytes());
            self.push(mark, None);
        }
        self.stage = Stage::Complete;
        true
    }

    fn push(&mut self, bytes: Bytes, credit: Option<(usize, usize)>) {
        if !bytes.is_empty() {
            self.end += bytes.len() as u64;
            self.pieces.push_back(Piece { end: self.end, bytes, credit });
        }
    }

    /// Returns the length so far, which is the total once the snapshot is complete.
    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    /// Returns the total length, which is an estimate until the snapshot is complete, or 0 if it is unknown.
    pub(crate) fn expected_bytes(&self) -> u64 {
        if self.stage == Stage::Complete { self.end } else { estimate_size(self.end, self.keys, self.total_keys) }
    }

    /// Whether the snapshot is complete and ends at `to`.
    pub(crate) fn ends_at(&self, to: u64) -> bool {
        self.stage == Stage::Complete && to == self.end
    }

    /// Appends up to `max` bytes, starting at `from`, to `out` and returns the count.
    pub(crate) fn read(&self, from: u64, max: usize, out: &mut Out) -> usize {
        debug_assert!((self.begin..=self.end).contains(&from));
        let mut taken = 0;
        let first = self.pieces.partition_point(|piece| piece.end <= from);
        for piece in self.pieces.iter().skip(first) {
            let start = piece.bytes.len() - (piece.end - from - taken as u64) as usize;
            let len = (piece.bytes.len() - start).min(max - taken);
            if len >= threshold!(ATTACH_MIN_BYTES) {
                out.attach(piece.bytes.slice(start..start + len));
            } else {
                out.buf.extend_from_slice(&piece.bytes[start..start + len]);
            }
            taken += len;
            if taken == max {
                break;
            }
        }
        taken
    }

    /// Registers a consumer that takes the snapshot piece by piece. Call it only before the first
    /// [`Snapshot::release`].
    pub(crate) fn add_sink(&mut self) -> Sink {
        debug_assert_eq!(self.begin, 0);
        self.sinks.push(Progress::default());
        Sink(self.sinks.len() - 1)
    }

    /// Returns the next piece of the snapshot for the consumer `sink`, if it has arrived.
    pub(crate) fn next_for(&mut self, sink: Sink) -> Option<Bytes> {
        let progress = &mut self.sinks[sink.0];
        let piece = self.pieces.get(self.pieces.partition_point(|piece| piece.end <= progress.given))?;
        progress.given = piece.end;
        Some(piece.bytes.clone())
    }

    /// Records that the consumer `sink` has stored `bytes` more bytes.
    pub(crate) fn confirm(&mut self, sink: Sink, bytes: usize) {
        self.sinks[sink.0].confirmed += bytes as u64;
    }

    pub(crate) fn confirmed(&self, sink: Sink) -> u64 {
        self.sinks[sink.0].confirmed
    }

    /// Drops the pieces before offset `to` that all sinks have confirmed. For each dropped piece, calls `grant` with
    /// the shard that sent it and the number of additional bytes that the shard may send.
    pub(crate) fn release(&mut self, to: u64, mut grant: impl FnMut(usize, usize)) {
        let to = self.sinks.iter().fold(to, |to, progress| to.min(progress.confirmed));
        while self.pieces.front().is_some_and(|piece| piece.end <= to)
            && let Some(piece) = self.pieces.pop_front()
        {
            self.begin = piece.end;
            if let Some((shard, bytes)) = piece.credit {
                grant(shard, bytes);
            }
        }
    }

    /// Drops all buffered pieces and chunks.
    pub(crate) fn clear(&mut self) {
        self.pieces.clear();
        self.early.clear();
        self.waiting.clear();
        self.begin = self.end;
    }
}

fn rdb_head(
    dialect: Dialect,
    header: &SnapshotHeader,
    position: Option<StreamPosition<'_>>,
    is_base: bool,
    has_checksum: bool,
) -> (Box<StreamWriter>, Vec<u8>) {
    let mut writer = Box::new(StreamWriter::new(has_checksum));
    let mut head = writer.header_in(
        dialect,
        &Header {
            redis_version: RDB_REDIS_VERSION,
            created_s: header.unix_s,
            used_memory_bytes: header.used_memory as u64,
            position,
            is_base,
            sizes: &header.sizes,
        },
    );
    if position.is_some() {
        writer.aux(&mut head, LOCAL_WRITES, if header.may_have_local_writes { "1" } else { "0" });
    }
    header.libraries.iter().for_each(|code| writer.library(&mut head, code));
    (writer, head)
}

/// Returns an RDB file without keys for the given stream position.
pub(crate) fn empty_rdb(header: &SnapshotHeader, position: StreamPosition<'_>) -> Vec<u8> {
    let (writer, mut bytes) = rdb_head(Dialect::Redis, header, Some(position), false, true);
    bytes.extend(writer.finish());
    bytes
}

/// Returns an RDB file without keys or a stream position, to be saved after FLUSHALL.
pub(crate) fn flushed_rdb(header: &SnapshotHeader, has_checksum: bool) -> Vec<u8> {
    let (writer, mut bytes) = rdb_head(Dialect::Redis, header, None, false, has_checksum);
    bytes.extend(writer.finish());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_readers_get_the_same_bytes_and_the_slowest_limits_the_shards() {
        let mut snapshot = Snapshot::new(1, SnapshotFormat::Rdb(Dialect::Redis), Delivery::File { is_base: false });
        let sinks = [snapshot.add_sink(), snapshot.add_sink()];
        snapshot.begin(&SnapshotHeader { shards: 1, ..SnapshotHeader::default() }, None);
        let data = Bytes::from_static(b"\x00\x01k\x01v");
        assert!(snapshot.chunk(Chunk { id: 1, shard: 0, db: 0, open: false, data, keys: 1, last: true }));
        let mut read = Out::default();
        snapshot.read(0, usize::MAX, &mut read);
        for (sink, credit) in sinks.into_iter().zip([0, 5]) {
            let bytes: Vec<u8> = std::iter::from_fn(|| snapshot.next_for(sink)).flatten().collect();
            assert_eq!(bytes, read.buf);
            snapshot.confirm(sink, bytes.len());
            let mut granted = 0;
            snapshot.release(snapshot.end(), |_, bytes| granted += bytes);
            assert_eq!(granted, credit);
        }
    }
}
