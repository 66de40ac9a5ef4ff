//! Parses an incoming snapshot and distributes its records to the shards.
//!
//! Invariants
//! - Every record goes to the shard that owns its key. Consecutive records of one database are sent together.
//!   A frame goes by its slot range, and its shard forwards the records that implicit tags place elsewhere.
//! - Bytes that the shards have not loaded yet are bounded by [`IN_FLIGHT_BYTES`] plus one call of [`Loader::feed`].
//!   The caller checks [`Loader::is_full`] first. Forwarded records count too, but can exceed the bound by their
//!   compression ratio.
//! - A snapshot is complete only when [`Loader::finish`] succeeds: the end mark was reached and the checksum is right.
//!
//! The first byte identifies the format: an RDB stream, or Basalt's frames, which are forwarded without decoding.
//!
//! No sockets, files or clock.

use std::collections::VecDeque;

use tracing::{info, warn};

use crate::base::margin::Margin;
use crate::base::swarm::threshold;
use crate::journal::history::{ID_LEN, MAX_OFFSET};
use crate::rdb::frame::{Frame, FrameItem, FrameReader, decode_frame};
use crate::rdb::pieces::{MIN_SPLIT_BYTES, MIN_SPLIT_STRING_BYTES};
use crate::rdb::{Error, Item, Reader, Reason, Record, Supplement, Version};
use crate::resp::OwnedArgs;
use crate::shard::limits::MAX_STRING_BYTES;
use crate::shard::loading::{LIBRARIES_SHARD, Parcel};
use crate::slots;
use crate::slots::SlotMap;
use crate::snapshot::LOCAL_WRITES;
use crate::snapshot::progress::estimate_size;
use crate::types::Encodings;

/// The limit on record bytes that the shards have not loaded yet.
pub const IN_FLIGHT_BYTES: usize = 8 * 1024 * 1024;
/// The number of buffered record bytes at which they are sent to their shard in one message.
const PARCEL_BYTES: usize = 128 * 1024;

/// The longest value that a check decodes, because decoding stalls the control executor and can take 100 times the memory.
const MAX_CHECKED_VALUE_BYTES: usize = 64 * 1024;

/// The first byte of the frame format.
const FRAMES_FIRST_BYTE: u8 = b'B';

/// The replication stream position at which a snapshot was taken.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotPosition {
    pub id: String,
    pub offset: u64,
    /// The stream's selected database at that position.
    pub db: u16,
}

/// Why a snapshot cannot be loaded.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LoadError {
    /// The bytes are malformed.
    Damaged(Error),
    /// The snapshot has keys in a database that this node does not have.
    NoSuchDatabase { database: u64, offset: u64 },
    /// Bytes follow the end of the snapshot.
    Trailing { offset: u64 },
}

impl std::fmt::Display for LoadError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            LoadError::Damaged(error) => error.fmt(f),
            LoadError::NoSuchDatabase { database, offset } => {
                write!(f, "at byte {offset}: database {database} is beyond what 'databases' allows; raise it")
            }
            LoadError::Trailing { offset } => {
                write!(f, "at byte {offset}: unexpected bytes follow the end of the data")
            }
        }
    }
}

impl std::error::Error for LoadError {}

impl From<Error> for LoadError {
    fn from(error: Error) -> LoadError {
        LoadError::Damaged(error)
    }
}

/// Records for one shard that have not been sent yet.
#[derive(Default)]
struct BufferedRecords {
    database: u16,
    bytes: Vec<u8>,
    /// The snapshot offset of the first record.
    offset: u64,
}

/// Facts about a complete snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    /// The selected database of the stream that follows the snapshot.
    pub stream_database: u16,
    pub keys: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Load,
    /// Count the keys.
    Count,
    /// Find out whether a load would succeed: read each record, and verify all checksums.
    Check,
}

enum SnapshotReader {
    Unknown,
    Rdb(Box<Reader>),
    Frames(FrameReader),
}

pub(crate) struct Loader {
    form: SnapshotReader,
    max_string_bytes: u64,
    verify: bool,
    databases: u16,
    database: u16,
    /// The database that has made the load fail, because this node does not have it.
    pub missing_database: Option<u64>,
    /// Whether the stream after the snapshot continues in a database that this node does not have.
    lacks_stream_database: bool,
    slots: SlotMap,
    runs: Vec<BufferedRecords>,
    /// Function libraries, which are sent together at the end.
    libraries: Vec<Vec<u8>>,
    /// The groups of records that are ready to be sent, each with its destination shard.
    pub ready: VecDeque<(usize, Parcel)>,
    /// The number of record bytes in `ready`, plus the bytes sent to shards that they have not confirmed as loaded.
    in_flight: usize,
    /// The number of snapshot bytes fed so far.
    pub taken: u64,
    summary: Summary,
    /// The number of keys that the snapshot has announced. An RDB stream does so at the start of each database.
    announced_keys: u64,
    /// Keys that expire before this time are counted in `expired`. They are still loaded, so that their removal is
    /// propagated to replicas.
    pub expired_before_ms: u64,
    pub expired: u64,
    /// The replication position from the RDB file's auxiliary fields.
    replication_id: Option<String>,
    replication_offset: Option<u64>,
    /// The field [`LOCAL_WRITES`], which the files of Redis and of older versions lack.
    pub may_have_local_writes: Option<bool>,
    /// The slot imports in progress on a Valkey or Redis primary, as the commands that announce them in its stream.
    pub slot_imports: Vec<OwnedArgs>,
    /// A buffer for decoding the frames whose keys belong to several shards.
    scratch: Vec<u8>,
    /// Whether the snapshot was announced as a repair.
    pub is_repair: bool,
    /// Only a load keeps the records and writes log lines.
    purpose: Purpose,
    /// Whether the snapshot has a newer RDB version. A check then also decodes its values.
    is_newer: bool,
}

impl Loader {
    /// Creates a loader. If `verify` (`rdbchecksum`) is set, the checksum of an RDB stream must be correct.
    pub(crate) fn new(slots: SlotMap, databases: u16, max_string_bytes: u64, verify: bool) -> Loader {
        Loader {
            form: SnapshotReader::Unknown,
            max_string_bytes,
            verify,
            databases,
            database: 0,
            missing_database: None,
            lacks_stream_database: false,
            runs: (0..slots.shard_count()).map(|_| BufferedRecords::default()).collect(),
            slots,
            libraries: Vec::new(),
            ready: VecDeque::new(),
            in_flight: 0,
            taken: 0,
            expired_before_ms: 0,
            expired: 0,
            summary: Summary::default(),
            announced_keys: 0,
            replication_id: None,
            replication_offset: None,
            may_have_local_writes: None,
            slot_imports: Vec::new(),
            scratch: Vec::new(),
            is_repair: false,
            purpose: Purpose::Load,
            is_newer: false,
        }
    }

    /// Creates a loader that only counts keys, for use with [`Loader::count`].
    pub(crate) fn for_counting() -> Loader {
        Loader { purpose: Purpose::Count, ..Loader::new(SlotMap::even(1), u16::MAX, MAX_STRING_BYTES, false) }
    }

    /// Creates a loader that fails where this one would, but discards the records.
    pub(crate) fn checker(&self) -> Loader {
        let loader = Loader::new(SlotMap::even(1), self.databases, self.max_string_bytes, self.verify);
        Loader { purpose: Purpose::Check, ..loader }
    }

    /// Returns the code of the libraries that a [`Loader::checker`] has found.
    pub(crate) fn libraries(&self) -> impl Iterator<Item = &[u8]> {
        self.libraries.iter().map(Vec::as_slice)
    }

    /// Returns whether a snapshot that starts with `header` is in a format that Basalt is tested with.
    pub(crate) fn is_familiar(mut header: &[u8]) -> bool {
        header.first() == Some(&FRAMES_FIRST_BYTE)
            || Version::read(&mut header).is_ok_and(|version| !version.is_newer())
    }

    /// Takes the next bytes of the snapshot and discards their records. Returns the number of keys so far.
    pub(crate) fn count(&mut self, input: &[u8]) -> Result<u64, LoadError> {
        self.feed(input)?;
        self.ready.clear();
        Ok(self.summary.keys)
    }

    /// Estimates the snapshot's size from the keys so far. Returns 0 if it is unknown.
    pub(crate) fn expected_bytes(&self) -> u64 {
        estimate_size(self.taken, self.summary.keys, self.announced_keys)
    }

    /// Returns the snapshot's stream position, if the file records one that this node can continue from. A partial
    /// resync repeats no SELECT, so the writes to a missing database would go to another one.
    pub(crate) fn position(&self) -> Option<SnapshotPosition> {
        let (id, offset) =
            self.replication_id.clone().zip(self.replication_offset).filter(|_| !self.lacks_stream_database)?;
        Some(SnapshotPosition { id, offset, db: self.summary.stream_database })
    }

    /// Replaces the slot map. Call it only before anything is fed.
    pub(crate) fn set_slots(&mut self, slots: SlotMap) {
        debug_assert_eq!(self.taken, 0);
        self.runs.resize_with(slots.shard_count(), BufferedRecords::default);
        self.slots = slots;
    }

    /// Whether feeding must pause until the shards have loaded more.
    pub(crate) fn is_full(&self) -> bool {
        self.in_flight >= threshold!(IN_FLIGHT_BYTES).min(Margin::now().max_queue_bytes())
    }

    /// Whether the shards have loaded everything that was posted.
    pub(crate) fn is_drained(&self) -> bool {
        self.in_flight == 0
    }

    /// Records that `bytes` bytes of a frame's records are on their way to another shard.
    pub(crate) fn on_parcel_forwarded(&mut self, bytes: usize) {
        self.in_flight += bytes;
    }

    /// Records that a shard has loaded one group of records, of `bytes` bytes.
    pub(crate) fn on_parcel_loaded(&mut self, bytes: usize) {
        debug_assert!(bytes <= self.in_flight);
        self.in_flight = self.in_flight.saturating_sub(bytes);
    }

    /// Takes the next bytes of the snapshot. After an error nothing may be fed any more.
    pub(crate) fn feed(&mut self, input: &[u8]) -> Result<(), LoadError> {
        let Some(first) = input.first() else { return Ok(()) };
        if matches!(self.form, SnapshotReader::Unknown) {
            self.form = if *first == FRAMES_FIRST_BYTE {
                SnapshotReader::Frames(FrameReader::new(self.max_string_bytes))
            } else {
                let reader = Reader::new(self.max_string_bytes, self.verify);
                SnapshotReader::Rdb(Box::new(
                    reader.splitting_from(threshold!(MIN_SPLIT_BYTES), threshold!(MIN_SPLIT_STRING_BYTES)),
                ))
            };
        }
        self.taken += input.len() as u64;
        let mut rest = input;
        // Move the reader out of `self`, because its items borrow from it.
        let mut form = std::mem::replace(&mut self.form, SnapshotReader::Unknown);
        let fed = match &mut form {
            SnapshotReader::Rdb(reader) => self.feed_rdb(reader, &mut rest),
            SnapshotReader::Frames(reader) => self.feed_frames(reader, &mut rest),
            SnapshotReader::Unknown => Ok(()),
        };
        self.form = form;
        fed?;
        if rest.is_empty() { Ok(()) } else { Err(LoadError::Trailing { offset: self.taken - rest.len() as u64 }) }
    }

    /// Ends the input, validates the snapshot's end, and flushes the remaining records.
    pub(crate) fn finish(&mut self) -> Result<Summary, LoadError> {
        // Move the reader out of `self`, because its items borrow from it.
        let mut form = std::mem::replace(&mut self.form, SnapshotReader::Unknown);
        match &mut form {
            SnapshotReader::Rdb(reader) => {
                while let Some(item) = reader.drain()? {
                    self.on_rdb_item(&item, self.taken)?;
                }
                reader.finish()?;
            }
            SnapshotReader::Frames(reader) => reader.finish()?,
            SnapshotReader::Unknown => {
                return Err(Error { offset: 0, reason: Reason::Incomplete { missing: 1 } }.into());
            }
        }
        self.form = form;
        Ok(self.flush())
    }

    /// Queues all buffered records for the shards.
    pub(crate) fn flush(&mut self) -> Summary {
        for shard in 0..self.runs.len() {
            self.dispatch(shard);
        }
        if !self.libraries.is_empty() && self.purpose != Purpose::Check {
            let parcel = Parcel::Libraries(std::mem::take(&mut self.libraries));
            self.in_flight += parcel.len();
            self.ready.push_back((LIBRARIES_SHARD, parcel));
        }
        self.summary
    }

    fn feed_rdb(&mut self, reader: &mut Reader, rest: &mut &[u8]) -> Result<(), LoadError> {
        while let Some(item) = reader.next(rest)? {
            self.on_rdb_item(&item, self.taken - rest.len() as u64)?;
        }
        Ok(())
    }

    /// Handles an RDB item that ends at offset `end`.
    #[inline]
    fn on_rdb_item(&mut self, item: &Item<'_>, end: u64) -> Result<(), LoadError> {
        match item {
            Item::Record { offset, record } => self.record(*offset, record)?,
            Item::SelectDb(database) => self.select(*database, end)?,
            Item::Aux { .. } | Item::ModuleAux(_) if self.purpose != Purpose::Load => {}
            Item::ModuleAux(id) => warn!(
                "The snapshot has state of the module type '{id}', such as index definitions. It is not loaded, because \
                 Basalt loads no modules. No key is affected."
            ),
            Item::SlotImport { name, bounds } => self.slot_imports.push(import_note(name, bounds)),
            Item::Aux { key, value } => match Supplement::record_in(key, value) {
                Some(record) => self.record(end, &record)?,
                None => self.aux_field(key, value),
            },
            Item::FunctionLibrary { code } => self.libraries.push(code.to_vec()),
            Item::Version(number) => self.on_version(*number),
            Item::Resize { keys, .. } => self.announced_keys = self.announced_keys.saturating_add(*keys),
            Item::SlotInfo { .. } | Item::End => {}
        }
        Ok(())
    }

    fn on_version(&mut self, number: u32) {
        self.is_newer = Version::of_number(number).is_newer();
        if self.is_newer && self.purpose == Purpose::Load {
            warn!(
                "The snapshot has RDB format version {number}, which is newer than those that Basalt is tested with. It \
                 loads only if every record in it is known and its checksum holds."
            );
        }
    }

    fn feed_frames(&mut self, reader: &mut FrameReader, rest: &mut &[u8]) -> Result<(), LoadError> {
        while let Some(item) = reader.next(rest)? {
            match item {
                FrameItem::Preamble(preamble) if self.purpose != Purpose::Load => self.announced_keys = preamble.keys,
                FrameItem::Preamble(preamble) => {
                    self.announced_keys = preamble.keys;
                    let database = u16::try_from(preamble.stream_db).ok().filter(|database| *database < self.databases);
                    self.summary.stream_database = database.unwrap_or(0);
                    info!("Loading about {} keys in frames from {} shards", preamble.keys, preamble.shards);
                }
                FrameItem::Frame(frame) => self.on_frame(frame)?,
                FrameItem::End(_) => {}
            }
        }
        Ok(())
    }

    fn select(&mut self, database: u64, offset: u64) -> Result<(), LoadError> {
        match u16::try_from(database) {
            Ok(known) if known < self.databases => {
                self.database = known;
                Ok(())
            }
            _ => {
                self.missing_database = Some(database);
                Err(LoadError::NoSuchDatabase { database, offset })
            }
        }
    }

    /// Handles an auxiliary field.
    fn aux_field(&mut self, key: &[u8], value: &[u8]) {
        let text = String::from_utf8_lossy(value);
        match key {
            b"repl-stream-db" => {
                self.lacks_stream_database =
                    text.parse::<u64>().is_ok_and(|database| database >= self.databases.into());
                let database = text.parse().ok().filter(|database| *database < self.databases);
                self.summary.stream_database = database.unwrap_or(0);
            }
            b"repl-id" if value.len() == ID_LEN && value.iter().all(u8::is_ascii_hexdigit) => {
                self.replication_id = Some(text.into_owned())
            }
            b"repl-offset" => self.replication_offset = text.parse().ok().filter(|offset| *offset <= MAX_OFFSET),
            b"cluster-asm-task" => self
                .slot_imports
                .push([&b"CLUSTER"[..], b"SYNCSLOTS", b"CONF", b"ASM-TASK", value].into_iter().collect()),
            b"redis-ver" | b"valkey-ver" => info!("Loading RDB produced by version {text}"),
            b"used-mem" => {
                let bytes: u64 = text.parse().unwrap_or(0);
                info!("RDB memory usage when created {:.2} Mb", bytes as f64 / (1024.0 * 1024.0));
            }
            _ if key == LOCAL_WRITES.as_bytes() => self.may_have_local_writes = Some(value != b"0"),
            _ => {}
        }
    }

    #[inline]
    fn record(&mut self, offset: u64, record: &Record<'_>) -> Result<(), Error> {
        self.summary.keys += u64::from(!record.part);
        match self.purpose {
            Purpose::Load => self.buffer_record(offset, record),
            Purpose::Check if self.is_newer && record.is_whole() && record.value.len() <= MAX_CHECKED_VALUE_BYTES => {
                record.load(self.max_string_bytes, &Encodings::default()).map_err(|reason| Error { offset, reason })?;
            }
            Purpose::Count | Purpose::Check => {}
        }
        Ok(())
    }

    #[inline]
    fn buffer_record(&mut self, offset: u64, record: &Record<'_>) {
        let shard = self.slots.shard_of_key(&record.key);
        if self.runs[shard].database != self.database {
            self.dispatch(shard);
            self.runs[shard].database = self.database;
        }
        let run = &mut self.runs[shard];
        if run.bytes.is_empty() {
            run.offset = offset;
        }
        run.bytes.extend_from_slice(record.raw);
        self.expired += u64::from(record.expire_at_ms.is_some_and(|at_ms| at_ms < self.expired_before_ms));
        if run.bytes.len() >= threshold!(PARCEL_BYTES) {
            self.dispatch(shard);
        }
    }

    /// Forwards a frame unchanged if one shard owns all its slots. Otherwise decodes the frame and distributes its
    /// records.
    fn on_frame(&mut self, frame: Frame) -> Result<(), LoadError> {
        if let Some(block) = frame.names()? {
            return self.on_names(frame.offset, block);
        }
        if let Some(code) = frame.library()? {
            self.libraries.push(code.to_vec());
            return Ok(());
        }
        let offset = frame.offset;
        self.select(frame.db().into(), offset)?;
        let slots = frame.slots();
        if slots.is_empty() || *slots.end() >= slots::SLOTS {
            return Err(Error { offset, reason: Reason::FrameMagic }.into());
        }
        let (shard, end) = self.slots.run_from(*slots.start());
        if *slots.end() < end && self.purpose != Purpose::Check {
            self.summary.keys = self.summary.keys.saturating_add(frame.keys());
            self.in_flight += frame.len();
            self.ready.push_back((shard, Parcel::Frame(Box::new(frame))));
            return Ok(());
        }
        let mut scratch = std::mem::take(&mut self.scratch);
        for record in decode_frame(&frame, &mut scratch, self.max_string_bytes)? {
            self.record(offset, &record?)?;
        }
        self.scratch = scratch;
        Ok(())
    }

    /// Sends a repair's block of key names to every shard.
    fn on_names(&mut self, offset: u64, block: &[u8]) -> Result<(), LoadError> {
        if !self.is_repair {
            return Err(Error { offset, reason: Reason::FrameMagic }.into());
        }
        let block = crate::base::transit::share(block.len(), block.to_vec());
        for shard in 0..self.runs.len() {
            self.in_flight += block.len();
            self.ready.push_back((shard, Parcel::Names(block.clone())));
        }
        Ok(())
    }

    fn dispatch(&mut self, shard: usize) {
        let run = &mut self.runs[shard];
        if run.bytes.is_empty() {
            return;
        }
        let bytes = std::mem::take(&mut run.bytes);
        self.in_flight += bytes.len();
        let parcel = Parcel::Records { database: run.database, bytes, offset: run.offset };
        self.ready.push_back((shard, parcel));
    }
}

fn import_note(name: &[u8], bounds: &[u64]) -> OwnedArgs {
    let mut note: OwnedArgs =
        [&b"CLUSTER"[..], b"SYNCSLOTS", b"ESTABLISH", b"NAME", name, b"SLOTSRANGE"].into_iter().collect();
    bounds.iter().for_each(|slot| note.push(slot.to_string().as_bytes()));
    note
}

#[cfg(test)]
mod tests;
