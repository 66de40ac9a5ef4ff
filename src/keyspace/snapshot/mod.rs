//! A point-in-time snapshot of the keyspace, without a fork or a second copy. That point in time is called the *cut*.
//!
//! Starting a snapshot only stores its epoch in each table. A segment is *pending* while its version is below that
//! epoch. A background walk serialises pending segments. Before an entry of a pending segment is changed, it is
//! serialised and *marked*. New entries of such a segment are marked too. The walk skips marked entries and clears
//! their marks.
//!
//! Aborted snapshots and lent entries leave stale marks. So a snapshot first *opens* a segment, which removes those.
//!
//! Invariants
//! - Every key present at the cut is written once, with the value and expiry that it had then. No other key is written.
//! - Every update, insertion and removal first calls [`Keyspace::before_change`] or [`Keyspace::before_insert`]. Access
//!   clock updates, lending, and re-encoding of the same value are exempt.
//! - Both halves of a split inherit the version. Only segments at the same [`Stage`] are merged.
//! - A table that is flushed during the snapshot is handed to the snapshot, which frees its segments as it writes them.
//! - A lent table takes a branch of the snapshot along, and the walk waits for its return.
//! - A table without a cut has no pending segment.
//! - In an open segment, exactly the entries that are written or newer than the cut are marked.
//!
//! Keys that have expired at the cut are written too, because their deletion is ordered after it.

mod cold;
mod digest;
mod moving;
mod selection;

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::entry::Entry;
use super::eviction::Policy;
use super::hash::{Hasher, KeyHash};
use super::segment::Segment;
use super::space::Garbage;
use super::table::{EntryPlace, Table};
use super::{Held, Keyspace, SHARED_BYTES, StrRef, ValueRef};
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::Transit;
use crate::rdb::pieces::StringWriter;
use crate::rdb::{Compression, LargeWriter, Piece, RecordFormat, approximate_bytes, is_large, write_record_in};
use crate::slots;
use crate::types::Object;
use cold::ColdKeys;
pub(crate) use cold::ColdWindow;
pub(crate) use digest::DataDigest;
use digest::Digester;
pub(crate) use selection::CopiedKeys;
use selection::Scope;

/// A chunk is closed once it reaches this size. Only a single very large record makes it much larger.
pub(super) const CHUNK_BYTES: usize = 64 << 10;
/// Extra capacity, so that the last record of a chunk usually fits without reallocation.
const CHUNK_SLACK_BYTES: usize = 4 << 10;

/// Maximum number of partly filled chunks. Each database fills its own chunk, so this bounds memory when there are many
/// databases.
const MAX_OPEN_CHUNKS: usize = 8;

/// The bytes that a snapshot may always queue, however little headroom the node has.
pub const BACKLOG_BYTES: usize = 4 << 20;

/// A value of this size is written in steps, however few elements it has.
const HUGE_BYTES: usize = BACKLOG_BYTES;

/// The distance between two epochs. The version between them is that of the later snapshot's open segments.
const EPOCH_STEP: u64 = 2;

/// The number of bytes that visiting one segment counts against the byte budget of a snapshot step.
const SEGMENT_VISIT_COST_BYTES: usize = 256;

/// A table's progress in the running snapshot.
#[derive(Clone, Copy, Debug)]
pub(super) struct SnapshotProgress {
    /// The running snapshot's sequence number. Segments with a lower `version` have yet to be written.
    epoch: u64,
    /// The table's database number when the snapshot started.
    db: u32,
    /// The key position at which the snapshot's background scan resumes.
    at: u64,
}

/// How far the running snapshot is with a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Untouched,
    Open,
    Written,
}

impl SnapshotProgress {
    pub(super) fn stage_of(self, segment: &Segment) -> Stage {
        match self.epoch.saturating_sub(segment.version) {
            0 => Stage::Written,
            1 => Stage::Open,
            EPOCH_STEP.. => Stage::Untouched,
        }
    }
}

/// Consecutive snapshot records of one database.
#[derive(Debug)]
pub struct SnapshotChunk {
    pub db: u32,
    pub records: u64,
    /// A range that contains the [`slots::cluster_slot_of`] of all keys of the chunk.
    pub slots: RangeInclusive<u16>,
    /// Whether the last record continues in the next chunk.
    pub open: bool,
    pub bytes: Vec<u8>,
    transit: Transit,
}

/// Counters of the data that a snapshot has written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotStats {
    /// Segments that the snapshot's background scan has written.
    pub walked_segments: u64,
    /// Keys that were written before the background scan reached them, because they were about to change.
    pub forced_keys: u64,
    pub keys: u64,
    pub bytes: u64,
}

/// Whether a snapshot's background scan has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Walk {
    More,
    Done,
}

/// The state of the running snapshot.
#[derive(Debug)]
pub(super) struct Snapshot {
    writer: RecordWriter,
    /// If set, it gets the keys, and no record is written.
    digester: Option<Digester>,
    scope: Scope,
    /// Tables that were flushed after the snapshot started and that it still has to write.
    detached: Vec<Table>,
    /// The partly written segment of such a table, with the slots of its keys.
    detached_segment: Option<(SnapshotProgress, RangeInclusive<u16>, Segment)>,
    open: Vec<SnapshotChunk>,
    closed: VecDeque<SnapshotChunk>,
    /// Large values that still have to be written, as they were when the snapshot started. The first may be partly
    /// written.
    large: VecDeque<LargeValue>,
    /// The long strings that still have to be written.
    long_strings: Vec<LongString>,
    cold: ColdKeys,
    /// Completed chunks of large values.
    closed_large: VecDeque<SnapshotChunk>,
    /// Whether the most recently taken chunk ends in the middle of a record.
    mid_record: bool,
    /// Total bytes of the chunks that the consumer has not taken yet, including partly filled ones, of the
    /// `long_strings` and `cold` entries, and of the `large` values whose keys were evicted.
    queued_bytes: usize,
    stats: SnapshotStats,
    /// The database that the background scan is writing. It has finished all lower-numbered databases.
    walk_db: usize,
    walk: Walk,
}

/// A large value that is being written incrementally.
#[derive(Debug)]
struct LargeValue {
    db: u32,
    slot: u16,
    writer: ValueWriter,
    /// Whether the last chunk ended in the middle of a record.
    is_open: bool,
    /// The value's size once its key has been evicted. It is in transit from then on.
    evicted: Option<(usize, Transit)>,
}

impl LargeValue {
    fn new(db: u32, slot: u16, writer: ValueWriter) -> Self {
        LargeValue { db, slot, writer, is_open: false, evicted: None }
    }
}

#[derive(Debug)]
enum ValueWriter {
    Object(Box<LargeWriter>),
    String(StringWriter),
}

/// A long string as it was when the snapshot started. One MULTI block or script can touch any number of them, and their
/// records would be a second copy, or many times their compressed size.
#[derive(Debug)]
struct LongString {
    db: u32,
    /// A copy of the entry. It has the value only if that is compressed.
    entry: Entry,
    /// The uncompressed value, which its key may still share.
    shared: Option<Bytes>,
    _transit: Transit,
}

impl LongString {
    /// Whether the string fills the snapshot's queue by itself.
    fn is_huge(&self) -> bool {
        self.bytes() >= threshold!(HUGE_BYTES)
    }

    fn bytes(&self) -> usize {
        self.entry.heap_bytes() + self.shared.as_ref().map_or(0, Bytes::len)
    }
}

/// The settings for serialising entries as records.
#[derive(Clone, Debug)]
struct RecordWriter {
    format: RecordFormat,
    policy: Policy,
    now_ms: u64,
}

impl RecordWriter {
    #[inline]
    fn write(&self, out: &mut Vec<u8>, entry: &Entry, value: ValueRef<'_>) {
        let compression = match value {
            // Compressing a large value would stall the write that triggered its serialisation.
            ValueRef::Str(StrRef::Shared(_)) => Compression::None,
            ValueRef::Str(StrRef::Inline(text)) if text.len() >= SHARED_BYTES => Compression::None,
            ValueRef::Str(StrRef::Inline(_) | StrRef::Int(_)) => self.format.compression,
            ValueRef::Compressed(text) if text.plain_len() >= SHARED_BYTES => Compression::None,
            ValueRef::Compressed(_) | ValueRef::Packed(..) => self.format.compression,
            ValueRef::Object(_) => Compression::None,
        };
        let access = self.policy.saved_access(entry.clock(), self.now_ms);
        let format = RecordFormat { compression, ..self.format };
        write_record_in(format, out, entry.key(), value, entry.expire_at_ms(), access);
    }
}

impl Snapshot {
    fn new(writer: RecordWriter) -> Self {
        Self {
            writer,
            digester: None,
            scope: Scope::Tables,
            detached: Vec::new(),
            detached_segment: None,
            open: Vec::new(),
            closed: VecDeque::new(),
            large: VecDeque::new(),
            long_strings: Vec::new(),
            cold: ColdKeys::default(),
            closed_large: VecDeque::new(),
            mid_record: false,
            queued_bytes: 0,
            stats: SnapshotStats::default(),
            walk_db: 0,
            walk: Walk::More,
        }
    }

    /// Returns a snapshot that collects the records of a table while another shard has borrowed it.
    pub(super) fn branch(&mut self, cut: SnapshotProgress) -> Snapshot {
        let open = self.open.extract_if(.., |chunk| chunk.db == cut.db).collect();
        let digester = self.digester.as_ref().map(|_| Digester::default());
        Snapshot { open, digester, ..Snapshot::new(self.writer.clone()) }
    }

    /// Takes over the records of a [branch](Snapshot::branch).
    pub(super) fn join(&mut self, branch: Snapshot) {
        if let (Some(own), Some(other)) = (&mut self.digester, branch.digester) {
            own.join(other);
        }
        rare_path!("a lent table returns with records" if branch.stats.keys > 0);
        self.closed.extend(branch.closed);
        branch.open.into_iter().for_each(|chunk| self.store_open_chunk(chunk));
        self.large.extend(branch.large);
        self.long_strings.extend(branch.long_strings);
        self.cold.join(branch.cold);
        self.queued_bytes += branch.queued_bytes;
        self.stats.forced_keys += branch.stats.forced_keys;
        self.stats.keys += branch.stats.keys;
        self.stats.bytes += branch.stats.bytes;
    }

    /// Makes the marks of a pending segment valid for this snapshot. A lent entry cannot lose its mark, so it is written.
    fn open_segment(&mut self, cut: SnapshotProgress, segment: &mut Segment) {
        if cut.stage_of(segment) != Stage::Untouched {
            return;
        }
        segment.version = cut.version_of(Stage::Open);
        if segment.clear_marks() {
            segment.iter().filter(|entry| entry.is_marked()).for_each(|entry| self.write_alone(cut.db, entry));
        }
    }

    /// Writes the unmarked entries of an open segment, whose keys are all in the range `slots`.
    fn write_segment(&mut self, cut: SnapshotProgress, slots: RangeInclusive<u16>, segment: &mut Segment) {
        debug_assert_eq!(cut.stage_of(segment), Stage::Open);
        let mut chunk = self.take_open_chunk(cut.db);
        for entry in segment.iter().filter(|entry| !entry.is_marked()) {
            chunk = self.write_entry(chunk, &slots, entry);
        }
        self.store_open_chunk(chunk);
        segment.clear_marks();
        segment.version = cut.version_of(Stage::Written);
        self.stats.walked_segments += 1;
    }

    /// Appends an entry to a chunk. Returns the chunk to use for the next entry.
    #[inline]
    fn write_entry(&mut self, chunk: SnapshotChunk, slots: &RangeInclusive<u16>, entry: &Entry) -> SnapshotChunk {
        self.stats.keys += 1;
        let value = match entry.value() {
            Held::Warm(value) => value,
            Held::Cold(stub) => {
                self.defer_cold_value(chunk.db, entry, stub);
                return chunk;
            }
        };
        if let Some(digester) = &mut self.digester {
            digester.add_key(chunk.db, entry.key(), value, entry.expire_at_ms());
            return chunk;
        }
        match value {
            ValueRef::Object(object) if is_written_in_steps(object) => self.defer_large_value(chunk.db, object, entry),
            ValueRef::Compressed(text) if text.plain_len() >= SHARED_BYTES => {
                self.defer_string(chunk.db, entry.duplicate_compressed(), None)
            }
            ValueRef::Str(StrRef::Shared(text)) => {
                self.defer_string(chunk.db, entry.duplicate_key(), Some(text.clone()))
            }
            value => return self.append_record(chunk, slots, entry, value),
        }
        chunk
    }

    #[inline]
    fn append_record(
        &mut self,
        mut chunk: SnapshotChunk,
        slots: &RangeInclusive<u16>,
        entry: &Entry,
        value: ValueRef<'_>,
    ) -> SnapshotChunk {
        let length = chunk.bytes.len();
        self.writer.write(&mut chunk.bytes, entry, value);
        chunk.transit.cover([chunk.bytes.capacity()]);
        chunk.records += 1;
        if slots::implicit_slot_of(entry.key()).is_some() {
            // `slots` may be the range of the key's segment, which means nothing to another node.
            let slot = slots::cluster_slot_of(entry.key());
            chunk.widen_slot_range(&(slot..=slot));
        } else {
            chunk.widen_slot_range(slots);
        }
        let written = chunk.bytes.len() - length;
        self.queued_bytes += written;
        self.stats.bytes += written as u64;
        if chunk.bytes.len() < threshold!(CHUNK_BYTES) {
            return chunk;
        }
        let next = SnapshotChunk::new(chunk.db);
        self.closed.push_back(chunk);
        next
    }

    /// Captures the current state of a large value, to be written incrementally.
    #[cold]
    fn defer_large_value(&mut self, db: u32, object: &Object, entry: &Entry) {
        rare_path!("a snapshot writes a value in steps");
        let access = self.writer.policy.saved_access(entry.clock(), self.writer.now_ms);
        let writer = LargeWriter::new(entry.key(), object, entry.expire_at_ms(), access, self.writer.format);
        let writer = ValueWriter::Object(Box::new(writer));
        self.large.push_back(LargeValue::new(db, slots::cluster_slot_of(entry.key()), writer));
    }

    /// Counts the unwritten large value of an evicted key as queued. If it still counted as data, its eviction would
    /// gain nothing, and all other keys would follow.
    #[cold]
    fn adopt_evicted_value(&mut self, db: u32, key: &[u8]) {
        rare_path!("a key is evicted during a snapshot");
        let slot = slots::cluster_slot_of(key);
        let size_of_match = |(index, large): (usize, &LargeValue)| match &large.writer {
            ValueWriter::Object(writer) if (large.db, large.slot) == (db, slot) && large.evicted.is_none() => {
                (writer.key() == key).then(|| (index, writer.value_heap_bytes()))
            }
            ValueWriter::Object(_) | ValueWriter::String(_) => None,
        };
        let Some((index, bytes)) = self.large.iter().enumerate().rev().find_map(size_of_match) else { return };
        self.queued_bytes += bytes;
        self.large[index].evicted = Some((bytes, Transit::of(bytes)));
        // Writers may have to wait for it, so it comes next.
        if let Some(large) = self.large.remove(index) {
            self.large.insert(index.min(1), large);
        }
    }

    #[cold]
    fn defer_string(&mut self, db: u32, entry: Entry, shared: Option<Bytes>) {
        rare_path!("a snapshot defers a string");
        let string = LongString { db, _transit: Transit::of(entry.heap_bytes()), entry, shared };
        self.queued_bytes += string.bytes();
        self.long_strings.push(string);
    }

    /// Writes the record of a deferred string, or makes a huge one the next large value. Returns the bytes written.
    fn write_long_string(&mut self, string: &LongString) -> usize {
        let LongString { db, entry, shared, .. } = string;
        self.queued_bytes -= string.bytes();
        let (before, slot) = (self.queued_bytes, slots::cluster_slot_of(entry.key()));
        if let Some(text) = shared.as_ref().filter(|_| string.is_huge() && self.writer.format.splits_strings) {
            let access = self.writer.policy.saved_access(entry.clock(), self.writer.now_ms);
            let writer =
                StringWriter::new(entry.key(), text.clone(), entry.expire_at_ms(), access, self.writer.format.pieces);
            self.large.push_front(LargeValue::new(*db, slot, ValueWriter::String(writer)));
            return 0;
        }
        let value = shared
            .as_ref()
            .map_or_else(|| ValueRef::Compressed(entry.compressed()), |text| ValueRef::Str(StrRef::Shared(text)));
        // A replica passes a chunk of one slot to its shard without copying it.
        let chunk = if string.is_huge() { SnapshotChunk::new(*db) } else { self.take_open_chunk(*db) };
        let chunk = self.append_record(chunk, &(slot..=slot), entry, value);
        self.store_open_chunk(chunk);
        self.queued_bytes - before
    }

    /// Whether the first large value comes before the long strings, for which writers may be waiting. No record can
    /// leave in the middle of another, and only one string at a time is left out of `queued_bytes`.
    fn is_large_value_next(&self) -> bool {
        self.large.front().is_some_and(|large| {
            large.is_open || matches!(large.writer, ValueWriter::String(_)) || self.long_strings.is_empty()
        })
    }

    fn has_walked(&self, databases: usize) -> bool {
        self.walk_db >= databases && self.detached.is_empty()
    }

    /// Writes one chunk of the first large value. Returns the bytes written.
    fn write_large(&mut self) -> usize {
        let Some(large) = self.large.front_mut() else { return 0 };
        let mut chunk = SnapshotChunk::new(large.db);
        let piece = match &mut large.writer {
            ValueWriter::Object(writer) => writer.step(&mut chunk.bytes, threshold!(CHUNK_BYTES)),
            ValueWriter::String(writer) => writer.step(&mut chunk.bytes, threshold!(CHUNK_BYTES)),
        };
        chunk.transit.cover([chunk.bytes.capacity()]);
        let written = chunk.bytes.len();
        self.queued_bytes += written;
        self.stats.bytes += written as u64;
        chunk.widen_slot_range(&(large.slot..=large.slot));
        chunk.records = 1;
        large.is_open = piece == Piece::Open;
        chunk.open = large.is_open;
        if piece == Piece::Last {
            self.queued_bytes -= large.evicted.as_ref().map_or(0, |(bytes, _)| *bytes);
            self.large.pop_front();
        }
        self.closed_large.push_back(chunk);
        written
    }

    /// Takes the oldest complete chunk. The chunks of one record are always consecutive.
    fn take_complete_chunk(&mut self) -> Option<SnapshotChunk> {
        let next = if self.mid_record { None } else { self.closed.pop_front() };
        let chunk = next.or_else(|| self.closed_large.pop_front())?;
        self.mid_record = chunk.open;
        Some(chunk)
    }

    /// Takes the database's partly filled chunk, or creates an empty chunk.
    fn take_open_chunk(&mut self, db: u32) -> SnapshotChunk {
        match self.open.iter().position(|chunk| chunk.db == db) {
            Some(index) => self.open.swap_remove(index),
            None if self.digester.is_some() => SnapshotChunk::with_capacity(db, 0),
            None => SnapshotChunk::new(db),
        }
    }

    fn store_open_chunk(&mut self, chunk: SnapshotChunk) {
        if chunk.records == 0 {
            return;
        }
        if self.open.len() == MAX_OPEN_CHUNKS {
            let full = self.open.swap_remove(0);
            self.closed.push_back(full);
        }
        self.open.push(chunk);
    }

    /// Advances the background scan of a table by one segment, or by one long string. Returns the bytes written.
    fn walk_next_segment(&mut self, hasher: &Hasher, table: &mut Table, cut: SnapshotProgress) -> usize {
        let (number, last) = table.segment_at(table.clamp_position(cut.at));
        let (before, slots) = (self.queued_bytes, table.slots_of(hasher, table.segment(number)));
        if self.write_part_of(cut, slots, table.segment_mut(number)) == Walk::Done {
            table.cut = table.position_after(last).map(|at| SnapshotProgress { at, ..cut });
        }
        self.queued_bytes - before
    }

    /// Writes one long string of a segment, or else all that is left of the segment. A copy of all its long strings at
    /// once could be most of the node's data.
    fn write_part_of(&mut self, cut: SnapshotProgress, slots: RangeInclusive<u16>, segment: &mut Segment) -> Walk {
        if cut.stage_of(segment) == Stage::Written {
            return Walk::Done;
        }
        segment.iter().for_each(Entry::prefetch);
        self.open_segment(cut, segment);
        let long = segment.iter().position(|entry| is_long_string(entry) && !entry.is_marked() && !entry.is_lent());
        if let Some(entry) = long.and_then(|bucket| mark_for_writing(segment, bucket)) {
            self.write_alone(cut.db, entry);
            return Walk::More;
        }
        self.write_segment(cut, slots, segment);
        Walk::Done
    }

    fn write_alone(&mut self, db: u32, entry: &Entry) {
        let slot = slots::cluster_slot_of(entry.key());
        let chunk = self.take_open_chunk(db);
        let chunk = self.write_entry(chunk, &(slot..=slot), entry);
        self.store_open_chunk(chunk);
    }

    /// Advances the most recently flushed table (FLUSHDB, FLUSHALL), and frees each segment that is written. Returns the
    /// bytes written.
    fn walk_detached(&mut self, hasher: &Hasher) -> usize {
        rare_path!("a snapshot walks a flushed table");
        let pop = |table: &mut Table| {
            let (cut, segment) = (table.cut?, table.pop_segment()?);
            Some((cut, table.slots_of(hasher, &segment), segment))
        };
        let next = self.detached_segment.take().or_else(|| self.detached.last_mut().and_then(pop));
        let Some((cut, slots, mut segment)) = next else {
            self.detached.pop();
            return 0;
        };
        let before = self.queued_bytes;
        if segment.len() > 0 && self.write_part_of(cut, slots.clone(), &mut segment) == Walk::More {
            self.detached_segment = Some((cut, slots, segment));
        }
        self.queued_bytes - before
    }
}

/// Marks an entry and returns it, unless it is marked already. A huge string that was edited in place becomes shared,
/// so that it can be written without a copy.
fn mark_for_writing(segment: &mut Segment, bucket: usize) -> Option<&Entry> {
    let entry = segment.get_mut(bucket).filter(|entry| !entry.is_marked())?;
    if matches!(entry.value(), Held::Warm(ValueRef::Str(StrRef::Inline(text))) if text.len() >= threshold!(HUGE_BYTES))
    {
        entry.share();
    }
    segment.mark(bucket)
}

fn is_written_in_steps(object: &Object) -> bool {
    is_large(object) || approximate_bytes(object) >= threshold!(HUGE_BYTES)
}

fn is_long_string(entry: &Entry) -> bool {
    let Held::Warm(value) = entry.value() else { return false };
    match value {
        ValueRef::Str(StrRef::Shared(_)) => true,
        ValueRef::Str(StrRef::Inline(text)) => text.len() >= SHARED_BYTES,
        ValueRef::Compressed(text) => text.plain_len() >= SHARED_BYTES,
        ValueRef::Str(StrRef::Int(_)) | ValueRef::Packed(..) | ValueRef::Object(_) => false,
    }
}

impl SnapshotChunk {
    fn new(db: u32) -> Self {
        Self::with_capacity(db, threshold!(CHUNK_BYTES) + CHUNK_SLACK_BYTES)
    }

    fn with_capacity(db: u32, capacity: usize) -> Self {
        // An empty range.
        let slots = RangeInclusive::new(u16::MAX, 0);
        let bytes = Vec::with_capacity(capacity);
        Self { db, records: 0, slots, open: false, bytes, transit: Transit::default() }
    }

    fn widen_slot_range(&mut self, slots: &RangeInclusive<u16>) {
        self.slots = *self.slots.start().min(slots.start())..=*self.slots.end().max(slots.end());
    }
}

impl Keyspace {
    /// Starts a snapshot of the keyspace as it is at this moment. The cost is independent of the number of keys. No
    /// other shard may be borrowing a key for writing, and no other snapshot may be running.
    pub fn begin_snapshot(&mut self, format: RecordFormat, policy: &Policy, now_ms: u64) {
        debug_assert!(self.snapshot.is_none(), "one snapshot at a time");
        debug_assert!(self.checked_out.iter().all(|away| *away == 0), "keys are checked out at the cut");
        assert!(self.absent_tables.is_empty(), "a table is lent at the cut");
        self.epoch += EPOCH_STEP;
        for (db, table) in self.tables.iter_mut().enumerate().filter(|(_, table)| table.len() > 0) {
            table.cut = Some(SnapshotProgress { epoch: self.epoch, db: db as u32, at: 0 });
        }
        let writer = RecordWriter { format, policy: *policy, now_ms };
        self.snapshot = Some(Box::new(Snapshot::new(writer)));
    }

    /// Makes the snapshot that has just begun yield a digest of its keys and of `libraries`, in place of chunks.
    pub(crate) fn digest_instead(&mut self, libraries: &[Bytes]) {
        if let Some(snapshot) = &mut self.snapshot {
            let digester = snapshot.digester.get_or_insert_default();
            libraries.iter().for_each(|code| digester.add_library(code));
        }
    }

    /// Returns the digest so far, if the running snapshot yields one.
    pub(crate) fn digest(&self) -> Option<DataDigest> {
        self.snapshot.as_ref()?.digester.as_ref().map(Digester::digest)
    }

    /// Writes about `budget` more bytes of the snapshot. Tables that were flushed during the snapshot are written
    /// before live tables, to free their memory early.
    pub fn snapshot_some(&mut self, budget: usize) -> Walk {
        let awaits_table = self.snapshot_awaits_table();
        let Some(snapshot) = &mut self.snapshot else { return Walk::Done };
        let mut spent = 0;
        while spent < budget {
            spent += SEGMENT_VISIT_COST_BYTES;
            let had_strings = !snapshot.long_strings.is_empty();
            if snapshot.is_large_value_next() {
                spent += snapshot.write_large();
            } else if let Some(string) = snapshot.long_strings.pop() {
                spent += snapshot.write_long_string(&string);
            } else if snapshot.digester.as_mut().is_some_and(Digester::step) {
                // The step's cost is counted below.
            } else if snapshot.cold.is_full() || snapshot.cold.is_pending() && snapshot.has_walked(self.tables.len()) {
                // Walking comes before this, so that the next window is ready for the disk.
                let Some(bytes) = snapshot.write_cold_value() else { break };
                spent += bytes;
            } else if !snapshot.detached.is_empty() {
                spent += snapshot.walk_detached(&self.hasher);
            } else if awaits_table {
                break;
            } else if let Scope::Names(_) = snapshot.scope {
                spent += snapshot.write_selected(&self.hasher, &self.slots, &mut self.tables);
            } else if let Some(table) = self.tables.get_mut(snapshot.walk_db) {
                match table.cut {
                    Some(cut) => spent += snapshot.walk_next_segment(&self.hasher, table, cut),
                    None => snapshot.walk_db += 1,
                }
            } else {
                snapshot.closed.extend(std::mem::take(&mut snapshot.open));
                snapshot.walk = Walk::Done;
                break;
            }
            spent += snapshot.digester.as_mut().map_or(0, Digester::take_cost);
            // A string that the walk has found must leave in this turn, or it would count towards the queue's limits.
            if let Some(string) = snapshot.long_strings.pop_if(|string| !had_strings && string.is_huge()) {
                spent += snapshot.write_long_string(&string);
            }
        }
        snapshot.walk
    }

    /// Takes the oldest complete chunk.
    pub fn take_chunk(&mut self) -> Option<SnapshotChunk> {
        let snapshot = self.snapshot.as_deref_mut()?;
        let chunk = snapshot.take_complete_chunk()?;
        snapshot.queued_bytes -= chunk.bytes.len();
        Some(chunk)
    }

    /// Returns the bytes that are serialised but not yet taken.
    #[inline]
    pub fn queued_bytes(&self) -> usize {
        self.snapshot.as_ref().map_or(0, |snapshot| snapshot.queued_bytes)
    }

    /// Returns whether flushed keys stay in memory until the snapshot has written them.
    #[inline]
    pub(crate) fn snapshot_holds_flushed_keys(&self) -> bool {
        self.snapshot.as_ref().is_some_and(|snapshot| !snapshot.detached.is_empty())
    }

    /// Returns whether a snapshot is active. A finished snapshot stays active until [`Keyspace::end_snapshot`].
    pub fn has_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    pub fn snapshot_stats(&self) -> SnapshotStats {
        self.snapshot.as_ref().map_or_else(SnapshotStats::default, |snapshot| snapshot.stats)
    }

    /// Ends the snapshot, complete or not, and drops the chunks not yet taken. Returns the remains of flushed tables
    /// for the caller to free.
    pub fn end_snapshot(&mut self) -> Garbage {
        self.tables.iter_mut().for_each(|table| table.cut = None);
        Garbage::new(self.snapshot.take().map_or_else(Vec::new, |snapshot| snapshot.detached))
    }

    /// Lets a running snapshot write the entry at `place` first. Must be called before the entry is modified in any
    /// way.
    #[inline]
    pub(super) fn before_change(&mut self, db: usize, place: EntryPlace) {
        if self.snapshot.is_some() {
            self.write_before_change(db, place);
        }
    }

    /// Lets a running snapshot take over the memory of an evicted entry that it has yet to write.
    #[inline]
    pub(super) fn after_eviction(&mut self, db: usize, entry: &Entry) {
        if let Some(snapshot) = &mut self.snapshot
            && matches!(entry.value(), Held::Warm(ValueRef::Object(object)) if is_written_in_steps(object))
        {
            snapshot.adopt_evicted_value(self.tables[db].cut.map_or(db as u32, |cut| cut.db), entry.key());
        }
    }

    /// Keeps a new entry out of a running snapshot. Must be called before the entry is inserted.
    #[inline]
    pub(super) fn before_insert(&mut self, db: usize, hash: KeyHash, entry: &mut Entry) {
        if self.snapshot.is_some() {
            self.exclude_new_entry_from_snapshot(db, hash, entry);
        }
    }

    #[cold]
    fn write_before_change(&mut self, db: usize, place: EntryPlace) {
        rare_path!("a key changes during a snapshot");
        let table = &mut self.tables[db];
        let (Some(snapshot), Some(cut)) = (&mut self.snapshot, table.cut) else { return };
        let segment = table.segment_mut(place.segment);
        if cut.stage_of(segment) != Stage::Written {
            snapshot.open_segment(cut, segment);
            if let Some(entry) = mark_for_writing(segment, place.bucket) {
                snapshot.write_alone(cut.db, entry);
                snapshot.stats.forced_keys += 1;
            }
        }
    }

    #[cold]
    fn exclude_new_entry_from_snapshot(&mut self, db: usize, hash: KeyHash, entry: &mut Entry) {
        let table = &mut self.tables[db];
        let (Some(snapshot), Some(cut)) = (&mut self.snapshot, table.cut) else { return };
        let segment = table.segment_mut(table.segment_of(hash));
        if cut.stage_of(segment) != Stage::Written {
            snapshot.open_segment(cut, segment);
            entry.set_marked(true);
        }
    }

    /// Restarts the snapshot's pass over the databases, after they have been reordered.
    pub(super) fn restart_snapshot_walk(&mut self) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.walk_db = 0;
        }
    }

    /// Disposes of a flushed table. If a running snapshot still has to write the table, the snapshot takes it over.
    /// Otherwise the table is returned for the caller to free.
    pub(super) fn retire_table(&mut self, table: Table) -> Garbage {
        match &mut self.snapshot {
            Some(snapshot) if table.cut.is_some() => {
                snapshot.detached.push(table);
                Garbage::new(Vec::new())
            }
            Some(_) | None => Garbage::new(vec![table]),
        }
    }
}

#[cfg(test)]
mod tests;
