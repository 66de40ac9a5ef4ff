//! Loads a snapshot from a primary into the shard that owns its keys.
//!
//! The keys go into a separate data set ([`Incoming`](crate::keyspace::Incoming)), which replaces the live one on all
//! shards at the same moment. Until then the live one is either served or empty, as the caller decides.
//!
//! Each data set has an id, so that leftovers of an aborted load are not mixed into the next one.
//!
//! A frame arrives at the shard that owns its range of Redis's slots. If an implicit tag places one of its keys on
//! another shard, the record is forwarded through the control executor. All parts of a large value take the same way,
//! so they stay in order.
//!
//! A shard loads one parcel per tick, so that it keeps serving its clients. A large record spans many parcels, as
//! [pieces](rdb::pieces), and its key is inserted with the last.

mod repair;

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

pub(crate) use repair::install_repair;

use super::Data;
use super::snapshot::key_delay;
use crate::commands::Error;
use crate::keyspace::{Incoming, KeyHash, Kind, NameQueue, NewCollection, NewStr, Policy, Value};
use crate::rdb::frame::{Frame, decode_frame};
use crate::rdb::pieces::Joiner;
use crate::rdb::{self, Reason, Record, Records, Text};
use crate::script::Libraries;
use crate::shard::control::ControlRequest;
use crate::shard::limits::MAX_STRING_BYTES;
use crate::shard::role::{Loading, Role};
use crate::shard::scripts::Scripts;
use crate::shard::{Env, Shard, ShardIo, send_to_control};
use crate::slots::implicit_slot_of;
use crate::types::{Encodings, Object};

/// Number of records whose memory is prefetched together.
const PREFETCH_RECORDS: usize = 16;

/// Largest frame scratch buffer that is kept for reuse.
const MAX_KEPT_SCRATCH_BYTES: usize = 1 << 20;

/// The shard that compiles and installs a snapshot's functions.
pub(crate) const LIBRARIES_SHARD: usize = 0;

/// The part of a snapshot that goes to one shard.
#[derive(Debug)]
pub(crate) enum Parcel {
    /// Serialised records of keys that the receiving shard owns.
    Records { database: u16, bytes: Vec<u8>, offset: u64 },
    /// A snapshot frame (a batch of encoded records) whose slot range belongs to the receiving shard.
    Frame(Box<Frame>),
    /// The source code of all function libraries.
    Libraries(Vec<Vec<u8>>),
    /// In a repair: a block with the names of keys that the snapshot replaces or deletes, on any shard.
    Names(bytes::Bytes),
}

impl Parcel {
    pub(crate) fn len(&self) -> usize {
        match self {
            Parcel::Records { bytes, .. } => bytes.len(),
            Parcel::Frame(frame) => frame.len(),
            Parcel::Names(block) => block.len(),
            Parcel::Libraries(codes) => codes.iter().map(|code| size_of_val(code) + code.len()).sum(),
        }
    }
}

/// Why records cannot be loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LoadError {
    Damaged(rdb::Error),
    /// A function library failed to load.
    Library(Error),
    /// The key already exists.
    Duplicate {
        offset: u64,
        database: u16,
        key: Vec<u8>,
    },
    /// The key belongs to another shard, or the database does not exist: the frame header is wrong.
    Misplaced {
        offset: u64,
    },
}

impl std::fmt::Display for LoadError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            LoadError::Damaged(error) => error.fmt(f),
            LoadError::Library(error) => write!(f, "a library of functions does not load: {error}"),
            LoadError::Duplicate { offset, database, key } => {
                let key = String::from_utf8_lossy(key);
                write!(f, "RDB: from byte {offset} on: duplicate key '{key}' in database {database}")
            }
            LoadError::Misplaced { offset } => {
                write!(f, "RDB: from byte {offset} on: a key is not where its frame says")
            }
        }
    }
}

impl std::error::Error for LoadError {}

impl From<rdb::Error> for LoadError {
    fn from(error: rdb::Error) -> LoadError {
        LoadError::Damaged(error)
    }
}

/// A data set that is being loaded.
pub(crate) struct Load {
    /// Identifies this load.
    id: u64,
    pub(super) incoming: Incoming,
    /// The parcels that wait for their tick. The control executor limits their size.
    waiting: VecDeque<Parcel>,
    joiner: Joiner,
    libraries: Libraries,
    stale_names: NameQueue,
    /// Reusable buffer for decoding snapshot frames.
    scratch: Vec<u8>,
    /// The time at which the simulated `key-load-delay` for all data received so far has elapsed.
    delayed_until: Instant,
}

impl Load {
    pub(super) fn set_compression(&mut self, is_on: bool) {
        self.incoming.set_compression(is_on);
    }
}

impl Data {
    /// Starts loading a data set, dropping any load in progress.
    fn begin_load(&mut self, env: &Env, id: u64) {
        self.drop_load(env);
        self.load = Some(Box::new(Load {
            id,
            incoming: self.keyspace.incoming(),
            waiting: VecDeque::new(),
            joiner: Joiner::default(),
            libraries: Libraries::default(),
            stale_names: NameQueue::default(),
            scratch: Vec::new(),
            delayed_until: Instant::now(),
        }));
    }

    /// Queues a parcel. It is dropped unless `id` is the load in progress.
    pub(crate) fn on_parcel(&mut self, env: &Env, id: u64, parcel: Parcel) {
        let Some(load) = self.load.as_mut().filter(|load| load.id == id) else { return };
        load.waiting.push_back(parcel);
        if load.waiting.len() == 1
            && let Some((core, tasks)) = env.executor()
        {
            tasks.spawn(async move {
                loop {
                    if crate::tier::is_behind() {
                        core.tasks.sleep(super::tier::TIER_POLL).await;
                    } else if core.with(|shard, io| shard.data.load_next_parcel(&shard.env, &mut shard.scripts, io, id))
                    {
                        core.tasks.turn().await;
                    } else {
                        break;
                    }
                }
            });
        }
    }

    /// Loads the oldest waiting parcel of load `id`. Returns whether more are waiting.
    fn load_next_parcel(&mut self, env: &Env, scripts: &mut Scripts, io: &mut ShardIo, id: u64) -> bool {
        let Some(load) = self.load.as_mut().filter(|load| load.id == id) else { return false };
        let Some(parcel) = load.waiting.pop_front() else { return false };
        let has_more = !load.waiting.is_empty();
        self.keyspace.tiering.spiller.note_stored(parcel.len());
        self.load_and_report(env, scripts, io, id, &parcel);
        has_more
    }

    /// Loads a parcel and reports the result to the control executor.
    fn load_and_report(&mut self, env: &Env, scripts: &mut Scripts, io: &mut ShardIo, id: u64, parcel: &Parcel) {
        let loaded = self.load_parcel(env, scripts, io, id, parcel).map_err(|error| error.to_string());
        let delay =
            loaded.as_ref().map_or(Duration::ZERO, |keys| key_delay(env.config.key_load_delay, *keys, env.shards()));
        let report = ControlRequest::ParcelLoaded { id, bytes: parcel.len(), result: loaded.map(drop) };
        match (env.executor(), &mut self.load) {
            (Some((core, tasks)), Some(load)) if !delay.is_zero() => {
                let now = Instant::now();
                load.delayed_until = load.delayed_until.max(now) + delay;
                let delay = load.delayed_until - now;
                tasks.spawn(async move {
                    core.tasks.sleep(delay).await;
                    core.with(|_, io| send_to_control(io, report));
                });
            }
            _ => send_to_control(io, report),
        }
    }

    /// Inserts one parcel (a piece of a snapshot) and returns the number of keys inserted. The parcel is dropped unless
    /// `id` is the load in progress.
    fn load_parcel(
        &mut self,
        env: &Env,
        scripts: &mut Scripts,
        io: &mut ShardIo,
        id: u64,
        parcel: &Parcel,
    ) -> Result<u64, LoadError> {
        let Some(load) = self.load.as_mut().filter(|load| load.id == id) else { return Ok(0) };
        let max_string_bytes = MAX_STRING_BYTES;
        let run = |database: u16, offset: u64| RecordContext {
            database,
            offset,
            policy: &self.policy,
            now_ms: env.now.steady_ms,
            max_string_bytes,
            encodings: &self.encodings,
        };
        match parcel {
            Parcel::Records { database, bytes, offset } => {
                let damaged = |reason| rdb::Error { offset: *offset, reason };
                let records = Records::new(bytes, max_string_bytes).map(|record| record.map_err(damaged));
                insert_all(&mut load.incoming, &mut load.joiner, &run(*database, *offset), records)
            }
            Parcel::Names(block) => {
                load.stale_names.push(block.clone());
                Ok(0)
            }
            Parcel::Libraries(codes) => {
                load.libraries = scripts.compile_libraries(codes).map_err(LoadError::Library)?;
                Ok(0)
            }
            Parcel::Frame(frame) => {
                let records = decode_frame(frame, &mut load.scratch, max_string_bytes)?;
                let mut foreign = BTreeMap::<usize, Vec<u8>>::new();
                let records = records.filter(|record| {
                    let Ok(record) = record else { return true };
                    let owner = implicit_slot_of(&record.key).map_or(env.id, |slot| env.slots.shard_of(slot));
                    if owner != env.id {
                        foreign.entry(owner).or_default().extend_from_slice(record.raw);
                    }
                    owner == env.id
                });
                let loaded = insert_all(&mut load.incoming, &mut load.joiner, &run(frame.db(), frame.offset), records);
                for (shard, bytes) in foreign {
                    let parcel = Parcel::Records { database: frame.db(), bytes, offset: frame.offset };
                    send_to_control(io, ControlRequest::ForwardParcel { id, shard, parcel });
                }
                if load.scratch.capacity() > MAX_KEPT_SCRATCH_BYTES {
                    load.scratch = Vec::new();
                }
                loaded
            }
        }
    }

    /// Replaces the live keys and functions with those of a load. Returns false if that load is not in progress.
    fn switch_to_loaded_data(&mut self, env: &Env, id: u64) -> bool {
        let Some(load) = self.load.take_if(|load| load.id == id) else { return false };
        self.upkeep.discard(env, self.keyspace.adopt(load.incoming));
        self.own_expiries.clear();
        crate::tier::get().inspect(|tier| tier.extents.forget_losses());
        install_libraries(env, load.libraries);
        true
    }

    fn drop_load(&mut self, env: &Env) {
        if let Some(load) = self.load.take() {
            self.upkeep.discard(env, load.incoming.into_garbage());
        }
    }
}

fn install_libraries(env: &Env, libraries: Libraries) {
    if env.id == LIBRARIES_SHARD {
        env.shared.scripting.registry.set_libraries(libraries);
    }
}

impl Shard {
    /// Starts loading a data set, dropping any load in progress. With `flush`, the live data is deleted now. The caller
    /// holds all locks and calls this on every shard.
    pub(in crate::shard) fn begin_loading(&mut self, io: &mut ShardIo, id: u64, loading: Loading, flush: bool) {
        self.data.begin_load(&self.env, id);
        if flush {
            let garbage = self.data.keyspace.flush_all();
            self.data.upkeep.discard(&self.env, garbage);
            install_libraries(&self.env, Libraries::default());
            self.note_all_keys_changed(io, 2 * id);
        }
        self.set_loading(loading);
    }

    /// Replaces the live data set with the loaded one. The caller holds all locks and calls this on every shard.
    pub(in crate::shard) fn finish_loading(&mut self, io: &mut ShardIo, id: u64) {
        if self.data.switch_to_loaded_data(&self.env, id) {
            self.serve_loaded_data(io, id);
        }
    }

    fn serve_loaded_data(&mut self, io: &mut ShardIo, id: u64) {
        self.note_all_keys_changed(io, 2 * id + 1);
        for database in 0..self.data.keyspace.databases() {
            self.rounds().database_changed(database);
        }
        // When restoring from the node's own files, more data follows.
        self.set_loading(if self.env.role == Role::Restoring { Loading::Blocking } else { Loading::No });
    }

    /// Drops a partly loaded data set. The live data stays.
    pub(in crate::shard) fn abort_loading(&mut self, id: u64) {
        if self.data.load.as_ref().is_some_and(|load| load.id == id) {
            self.data.drop_load(&self.env);
            self.set_loading(Loading::No);
        }
    }

    /// Reports every key as changed to WATCH and tracking clients. `moment` must be unique per call.
    fn note_all_keys_changed(&mut self, io: &mut ShardIo, moment: u64) {
        for database in 0..self.data.keyspace.databases() {
            self.transactions.note_all_modified(database);
        }
        self.invalidator().announce_load(io, moment);
    }
}

/// Parameters shared by consecutive snapshot records that are loaded together.
struct RecordContext<'a> {
    database: u16,
    offset: u64,
    policy: &'a Policy,
    now_ms: u64,
    max_string_bytes: u64,
    encodings: &'a Encodings,
}

impl RecordContext<'_> {
    fn corruption_error(&self, reason: Reason) -> LoadError {
        LoadError::Damaged(rdb::Error { offset: self.offset, reason })
    }
}

/// Inserts records in small groups, so that their cache misses overlap.
fn insert_all<'a>(
    incoming: &mut Incoming,
    joiner: &mut Joiner,
    run: &RecordContext<'_>,
    mut records: impl Iterator<Item = Result<Record<'a>, rdb::Error>>,
) -> Result<u64, LoadError> {
    let database = usize::from(run.database);
    if database >= incoming.databases() {
        return Err(LoadError::Misplaced { offset: run.offset });
    }
    let mut group: Vec<Record<'_>> = Vec::with_capacity(PREFETCH_RECORDS);
    let mut hashes: Vec<KeyHash> = Vec::with_capacity(PREFETCH_RECORDS);
    let mut count = 0;
    loop {
        group.clear();
        hashes.clear();
        for record in records.by_ref().take(PREFETCH_RECORDS) {
            let record = record?;
            let hash = incoming.hash(&record.key);
            if !incoming.has_slot(hash.slot) {
                return Err(LoadError::Misplaced { offset: run.offset });
            }
            hashes.push(hash);
            group.push(record);
        }
        if group.is_empty() {
            return Ok(count);
        }
        incoming.prefetch(database, &hashes);
        for (record, hash) in group.iter().zip(&hashes) {
            insert(incoming, joiner, run, record, *hash)?;
        }
        count += group.len() as u64;
    }
}

#[inline]
fn insert(
    incoming: &mut Incoming,
    joiner: &mut Joiner,
    run: &RecordContext<'_>,
    record: &Record<'_>,
    hash: KeyHash,
) -> Result<(), LoadError> {
    let mut clock = run.policy.loaded_clock(record.access, run.now_ms);
    let database = usize::from(run.database);
    let key = &record.key;
    let mut expire_at_ms = record.expire_at_ms;
    if record.part && !record.is_piece() {
        let unpack = |kind: Kind, bytes: &[u8]| rdb::unpacked(kind, bytes, run.encodings);
        if let Some(supplement) = rdb::Supplement::of(record) {
            incoming.extend(database, hash, key, unpack, |object| supplement.apply(object));
            return Ok(());
        }
        let append = |whole: &mut Object| rdb::append(whole, record, run.max_string_bytes, run.encodings);
        let appended = incoming.extend(database, hash, key, unpack, append).unwrap_or(Err(Reason::OrphanPart));
        return appended.map_err(|reason| run.corruption_error(reason));
    }
    let inserted = if record.kind == rdb::value::STRING {
        let mut bytes = record.value;
        let text =
            rdb::string::read_text(&mut bytes, run.max_string_bytes).map_err(|reason| run.corruption_error(reason))?;
        let value = match text {
            Text::Owned(text) => NewStr::Take(text.into()),
            Text::Borrowed(_) | Text::Number(_) => NewStr::Copy(&text),
        };
        incoming.insert(database, hash, key, value, expire_at_ms, clock)
    } else {
        let loaded = if record.is_piece() {
            let joined = joiner.add(run.database, record, run.max_string_bytes, run.encodings);
            let Some(joined) = joined.map_err(|reason| run.corruption_error(reason))? else { return Ok(()) };
            expire_at_ms = joined.expire_at_ms;
            clock = run.policy.loaded_clock(joined.access, run.now_ms);
            Ok(Some(joined.value))
        } else {
            record.load(run.max_string_bytes, run.encodings)
        };
        let Some(value) = loaded.map_err(|reason| run.corruption_error(reason))? else { return Ok(()) };
        match value {
            Value::Packed(kind, bytes) => {
                let value = NewCollection::Packed(kind, &bytes);
                incoming.insert_collection(database, hash, key, value, expire_at_ms, clock)
            }
            Value::Object(object) => {
                let value = NewCollection::Object(object);
                incoming.insert_collection(database, hash, key, value, expire_at_ms, clock)
            }
            Value::Int(number) => incoming.insert(database, hash, key, NewStr::Int(number), expire_at_ms, clock),
            Value::Str(text) => incoming.insert(database, hash, key, NewStr::Text(text), expire_at_ms, clock),
        }
    };
    inserted.map_err(|_| {
        let key = record.key.to_vec();
        LoadError::Duplicate { offset: run.offset, database: run.database, key }
    })
}

#[cfg(test)]
mod tests;
