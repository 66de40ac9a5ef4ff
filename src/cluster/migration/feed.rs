//! The source's output in a slot migration: a snapshot of the slots in parts, merged with the journal.
//!
//! The target hides the keys until the hand-over, so the snapshot need not be point-in-time. A cursor visits the keys
//! in position order, and each part is inserted at its place in the journal. A key that the cursor has passed is
//! *synced*, and writes to it are forwarded. Writes to other keys are dropped, because a later part includes their
//! effect. So no backlog builds up during the snapshot, and it can run alongside snapshots for replicas and files.
//!
//! A part ends inside a slot only if the slot is large. A command may then touch both synced and unsynced keys. It is
//! dropped, and its synced keys become *stale*: they are sent again once the cursor has left their slot. If writers
//! make keys stale as fast as they are resent, writes are paused until the repair is done.
//!
//! Invariants
//! - Once the target has run the output, each synced key there equals the source's key at the same journal position.
//! - One part is requested at a time, and only while fewer than [`WINDOW_BYTES`] are unsent. The journal is held back
//!   until that part's position in it is known.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use super::values::{CollectionSnapshot, write_key};
use super::{FLUSHED, Protocol};
use crate::commands::lookup::Commands;
use crate::commands::{Flags, Handler, Server, keys};
use crate::journal::log::LogBatch;
use crate::keyspace::{Exported, Hasher, Held, Keyspace, Policy, first_position, slot_at};
use crate::rdb::Access;
use crate::resp::parser::{Limits, MAX_BULK_BYTES, Parsed, Parser};
use crate::resp::{Args, write_command};
use crate::slots::{SLOTS, SlotSet, slot_of};
use crate::tier::{Stub, Values};
use crate::types::Object;
use crate::types::numbers::parse_u64;
use crate::types::value::ValueRef;

/// The amount of unsent output at which the snapshot waits for the target.
const WINDOW_BYTES: usize = 512 << 10;
/// Once a snapshot part has this many bytes or keys, it ends at the next slot boundary. A shard reads this much in a
/// fraction of a millisecond. Each part costs a round trip to the shard, which on a busy node takes longer than that.
const PART_BYTES: usize = 512 << 10;
const PART_KEYS: usize = 1024;
/// A snapshot part ends inside a slot once it has this much of that slot.
const MAX_SLOT_BYTES: usize = 256 << 10;
/// What a large value counts towards those sizes. It is sent in pieces afterwards.
const LARGE_VALUE_BYTES: usize = 64 << 10;
/// The maximum number of stale keys (sent, but since outdated on the target) that one request reads again.
const MAX_KEYS_PER_REPAIR: usize = 1024;
/// Writes are paused after this many rounds of resending stale keys have failed to reduce their number.
const MAX_REPAIRS_WITHOUT_PROGRESS: u32 = 4;

type Key = Box<[u8]>;

/// The keys that a shard is asked to read for the next part of the migration snapshot.
pub(crate) enum PartRequest {
    /// The keys from keyspace position `from` onwards. The snapshot part may end early, and never extends beyond
    /// `last_slot`.
    Range {
        from: u64,
        last_slot: u16,
    },
    Stale {
        slot: u16,
        keys: Vec<Key>,
    },
}

impl PartRequest {
    pub(crate) fn slot(&self) -> u16 {
        match self {
            PartRequest::Range { from, .. } => slot_at(*from),
            PartRequest::Stale { slot, .. } => *slot,
        }
    }
}

enum PartCoverage {
    /// The snapshot part covers all keys up to and including this keyspace position.
    Through(u64),
    Stale(Vec<Key>),
}

/// A piece of the snapshot: some keys of all databases, as they were before journal batch `number`.
pub(crate) struct Part {
    number: u64,
    hasher: Hasher,
    covered: PartCoverage,
    contents: Contents,
}

/// A key whose value is in the SSD tier. Its stub keeps that value while it is fetched.
struct ColdKey {
    db: usize,
    key: Key,
    stub: Stub,
    expire_at_ms: Option<u64>,
    access: Access,
}

#[derive(Default)]
struct Contents {
    cold: Vec<ColdKey>,
    cold_bytes: usize,
    commands: LogBatch,
    large: Vec<CollectionSnapshot>,
    has_expiring_members: bool,
}

impl Contents {
    fn add(&mut self, exported: Exported<'_, Held<'_>>) {
        match exported.warm() {
            Ok(warm) => self.add_warm(warm),
            Err(stub) => {
                let Exported { db, key, expire_at_ms, access, .. } = exported;
                self.cold_bytes += exported.approximate_bytes();
                self.cold.push(ColdKey { db, key: key.into(), stub: stub.clone(), expire_at_ms, access });
            }
        }
    }

    fn add_warm(&mut self, key: Exported<'_>) {
        self.has_expiring_members |=
            matches!(key.value, ValueRef::Object(Object::Set(set)) if set.earliest_expiry().is_some());
        self.large.extend(write_key(&mut self.commands, key));
    }

    fn weight(&self) -> usize {
        self.commands.bytes.len() + self.cold_bytes + self.large.len() * LARGE_VALUE_BYTES
    }
}

impl Part {
    /// Reads a part of the snapshot. The keyspace must own the requested slot, and none of the slot's keys may be
    /// checked out (locked and borrowed by a transaction) for writing.
    pub(crate) fn read(
        keyspace: &Keyspace,
        policy: Option<&Policy>,
        now_ms: u64,
        wanted: PartRequest,
        number: u64,
    ) -> Part {
        let mut contents = Contents::default();
        let covered = match wanted {
            PartRequest::Range { from, last_slot } => {
                let (mut previous, mut keys, mut before_slot) = (from, 0, 0);
                PartCoverage::Through(keyspace.export_range(from, last_slot, policy, now_ms, |position, key| {
                    let slot = slot_at(position);
                    if slot != slot_at(previous) {
                        before_slot = contents.weight();
                        if before_slot >= PART_BYTES || keys >= PART_KEYS {
                            return ControlFlow::Break(first_position(slot) - 1);
                        }
                    }
                    if position != previous && contents.weight() >= before_slot + MAX_SLOT_BYTES {
                        return ControlFlow::Break(previous);
                    }
                    (previous, keys) = (position, keys + 1);
                    contents.add(key);
                    ControlFlow::Continue(())
                }))
            }
            PartRequest::Stale { mut keys, .. } => {
                keys.retain(|key| {
                    let fits = contents.weight() < MAX_SLOT_BYTES;
                    if fits {
                        keyspace.export_key(key, policy, now_ms, |key| contents.add(key));
                    }
                    fits
                });
                PartCoverage::Stale(keys)
            }
        };
        Part { number, hasher: keyspace.hasher().clone(), covered, contents }
    }

    /// Returns the stubs to fetch for [`Part::add_cold_values`].
    pub(crate) fn stubs(&self) -> Vec<Stub> {
        self.contents.cold.iter().map(|cold| cold.stub.clone()).collect()
    }

    /// Completes the part. A key whose value is unreadable stays cold, and fails the migration.
    pub(crate) fn add_cold_values(&mut self, values: &Values) {
        let contents = &mut self.contents;
        for (cold, (stub, bytes)) in std::mem::take(&mut contents.cold).into_iter().zip(values.iter()) {
            let ColdKey { db, ref key, expire_at_ms, access, .. } = cold;
            match bytes {
                Ok(bytes) => {
                    stub.with_value(bytes, |value| contents.add_warm(Exported { db, key, value, expire_at_ms, access }))
                }
                Err(_) => contents.cold.push(cold),
            }
        }
    }
}

enum ReadState {
    Idle,
    Asked,
    /// The snapshot part has arrived and waits for the journal batches that precede it.
    Arrived(Box<Part>),
    /// The large values of the snapshot part are being sent in pieces.
    Large(Vec<CollectionSnapshot>),
}

pub(crate) struct Feed {
    slots: SlotSet,
    protocol: Protocol,
    commands: Arc<Commands>,
    /// The shards' key hasher. `None` until the first snapshot part has been emitted.
    hasher: Option<Hasher>,
    /// The first keyspace position that has not been sent. `None` once the snapshot is complete.
    cursor: Option<u64>,
    reading: ReadState,
    stale: BTreeSet<(u16, Key)>,
    /// The lowest number of stale (outdated on the target) keys since resending began. `futile_repairs` counts the
    /// rounds of resending that have not lowered this number.
    fewest_stale: usize,
    futile_repairs: u32,
    /// The journal batches that have not been processed yet, starting at `next_number`.
    journal: BTreeMap<u64, LogBatch>,
    next_number: u64,
    /// The bytes held in `journal` and `stale`.
    held_bytes: usize,
    largest_part_bytes: usize,
    selected: Option<u16>,
    /// The databases in which the target may have keys.
    used: BTreeSet<u16>,
    /// Whether a set with expiring members has been emitted.
    has_expiring_members: bool,
}

impl Feed {
    /// Creates the source's output stream for migrating `slots`. The caller must pass it every journal batch from
    /// `next_number` on.
    pub(crate) fn new(slots: SlotSet, protocol: Protocol, commands: Arc<Commands>, next_number: u64) -> Feed {
        let cursor = slots.iter().next().map(first_position);
        Feed {
            slots,
            protocol,
            commands,
            hasher: None,
            cursor,
            reading: ReadState::Idle,
            stale: BTreeSet::new(),
            fewest_stale: usize::MAX,
            futile_repairs: 0,
            journal: BTreeMap::new(),
            next_number,
            held_bytes: 0,
            largest_part_bytes: 0,
            selected: None,
            used: BTreeSet::new(),
            has_expiring_members: false,
        }
    }

    pub(crate) fn take_batch(&mut self, batch: &LogBatch) {
        if batch.number >= self.next_number {
            self.held_bytes += batch.bytes.len();
            self.journal.insert(batch.number, batch.clone());
        }
    }

    /// Accepts the requested snapshot part. `None` means that the shard could not read it, so it is requested again.
    pub(crate) fn take_part(&mut self, part: Option<Box<Part>>) {
        self.reading = part.map_or(ReadState::Idle, ReadState::Arrived);
    }

    /// Emits a SELECT before the next command. Targets differ in which database is selected after SNAPSHOT-EOF.
    pub(crate) fn force_select(&mut self) {
        self.selected = None;
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Returns how many unsent bytes may belong to the snapshot. They do not count against the output limit.
    pub(crate) fn snapshot_allowance(&self) -> usize {
        WINDOW_BYTES + self.largest_part_bytes
    }

    /// Whether the output has a current copy of every key: the snapshot is complete and no key needs resending.
    pub(crate) fn is_synced(&self) -> bool {
        self.cursor.is_none() && self.stale.is_empty() && matches!(self.reading, ReadState::Idle)
    }

    /// Whether the output includes every write before journal batch `number`.
    pub(crate) fn has_reached(&self, number: u64) -> bool {
        self.is_synced() && self.next_number >= number
    }

    /// Checks that the target can store everything in the output. A Redis target only logs a command that fails, so it
    /// would take the slots without those keys.
    pub(crate) fn check_storable(&self) -> Result<(), &'static str> {
        match self.protocol {
            Protocol::Redis if self.used.last().is_some_and(|db| *db > 0) => {
                Err("The slots have keys outside database 0, which a Redis cluster cannot store")
            }
            Protocol::Redis if self.has_expiring_members => {
                Err("The slots have a set with expiring members, which Redis cannot store")
            }
            Protocol::Redis | Protocol::Valkey => Ok(()),
        }
    }

    /// Whether the output has included any key.
    pub(crate) fn has_keys(&self) -> bool {
        !self.used.is_empty()
    }

    /// Returns the number of slots that the snapshot has passed.
    pub(crate) fn copied_slots(&self) -> usize {
        self.slots.iter().take_while(|slot| self.has_cursor_passed_slot(*slot)).count()
    }

    pub(crate) fn needs_pause(&self) -> bool {
        self.futile_repairs >= MAX_REPAIRS_WITHOUT_PROGRESS
    }

    /// Appends everything that is ready to `out`. Returns the next snapshot part to request, or the reason why the
    /// migration fails.
    pub(crate) fn produce(&mut self, out: &mut Vec<u8>) -> Result<Option<PartRequest>, &'static str> {
        loop {
            match &mut self.reading {
                ReadState::Asked => return Ok(None),
                ReadState::Large(_) if out.len() >= WINDOW_BYTES => return Ok(None),
                ReadState::Large(values) => {
                    let mut piece = LogBatch::default();
                    values.pop_if(|value| !value.write_piece(&mut piece));
                    if values.is_empty() {
                        self.reading = ReadState::Idle;
                    }
                    self.emit_keys(out, &piece);
                }
                ReadState::Arrived(part) if !part.contents.cold.is_empty() => {
                    return Err("A value in the source's SSD tier is unreadable");
                }
                ReadState::Arrived(part) if part.number <= self.next_number => self.emit_part(out),
                ReadState::Arrived(_) | ReadState::Idle => {
                    let Some(batch) = self.journal.remove(&self.next_number) else { break };
                    self.next_number += 1;
                    self.held_bytes -= batch.bytes.len();
                    self.filter(out, &batch)?;
                }
            }
        }
        if !matches!(self.reading, ReadState::Idle) || out.len() >= WINDOW_BYTES {
            return Ok(None);
        }
        let wanted = self.next_repair().or_else(|| self.next_range());
        Ok(wanted.inspect(|_| self.reading = ReadState::Asked))
    }

    fn next_range(&self) -> Option<PartRequest> {
        let from = self.cursor?;
        let last_slot = (slot_at(from)..SLOTS).take_while(|slot| self.slots.contains(*slot)).last()?;
        Some(PartRequest::Range { from, last_slot })
    }

    fn next_repair(&mut self) -> Option<PartRequest> {
        let Some(slot) = self.stale.first().map(|(slot, _)| *slot).filter(|slot| self.has_cursor_passed_slot(*slot))
        else {
            (self.fewest_stale, self.futile_repairs) = (usize::MAX, 0);
            return None;
        };
        if self.stale.len() < self.fewest_stale {
            self.fewest_stale = self.stale.len();
        } else {
            self.futile_repairs = self.futile_repairs.saturating_add(1);
        }
        tracing::debug!(
            "Slot migration has {} stale keys to send again, after {} futile rounds",
            self.stale.len(),
            self.futile_repairs
        );
        let keys = self.stale.iter().take_while(|(of, _)| *of == slot).take(MAX_KEYS_PER_REPAIR);
        Some(PartRequest::Stale { slot, keys: keys.map(|(_, key)| key.clone()).collect() })
    }

    fn emit_part(&mut self, out: &mut Vec<u8>) {
        let ReadState::Arrived(part) = std::mem::replace(&mut self.reading, ReadState::Idle) else { return };
        let Part { hasher, covered, contents, .. } = *part;
        let mut removals = LogBatch::default();
        match covered {
            PartCoverage::Through(last) => {
                self.cursor = last.checked_add(1).and_then(|next| {
                    let slot = (slot_at(next)..SLOTS).find(|slot| self.slots.contains(*slot))?;
                    Some(next.max(first_position(slot)))
                });
            }
            PartCoverage::Stale(keys) => {
                for db in &self.used {
                    keys.iter().for_each(|key| removals.words((*db).into(), &[b"UNLINK", key]));
                }
                for key in keys {
                    self.held_bytes -= key.len();
                    self.stale.remove(&(slot_of(&key), key));
                }
            }
        }
        self.emit_keys(out, &removals);
        self.emit_keys(out, &contents.commands);
        self.hasher = Some(hasher);
        self.has_expiring_members |= contents.has_expiring_members;
        if !contents.large.is_empty() {
            self.reading = ReadState::Large(contents.large);
        }
    }

    fn emit_keys(&mut self, out: &mut Vec<u8>, commands: &LogBatch) {
        self.largest_part_bytes = self.largest_part_bytes.max(commands.bytes.len());
        commands.iter().for_each(|(db, bytes)| self.emit(out, db, bytes));
    }

    fn emit(&mut self, out: &mut Vec<u8>, db: u16, commands: &[u8]) {
        if self.selected.replace(db) != Some(db) {
            self.used.insert(db);
            write_command(out, 2, [b"SELECT", db.to_string().as_bytes()].into_iter());
        }
        out.extend_from_slice(commands);
    }

    fn filter(&mut self, out: &mut Vec<u8>, batch: &LogBatch) -> Result<(), &'static str> {
        let limits = Limits { max_bulk_bytes: MAX_BULK_BYTES, ..Limits::default() };
        let mut parser = Parser::default();
        for (db, mut rest) in batch.iter() {
            while !rest.is_empty() {
                let Ok(Parsed::Command { consumed }) = parser.parse(rest, &limits) else {
                    return Err("A write is too large to be forwarded");
                };
                if self.should_forward(&parser.args(rest))? {
                    self.emit(out, db, &rest[..consumed]);
                }
                rest = &rest[consumed..];
            }
        }
        Ok(())
    }

    /// Whether a command is forwarded to the target. MULTI and EXEC are omitted, because the target still hides the
    /// imported keys from its clients.
    fn should_forward(&mut self, args: &Args<'_>) -> Result<bool, &'static str> {
        const UNKNOWN: &str = "A write cannot be forwarded, as its command is renamed or its keys are not known";
        if args.is(0, "ping") || args.is(0, "cluster") {
            // These announce a slot migration or a key removal to replicas (see `inherited.rs`) and are not forwarded.
            // They keep their names, even if `rename-command` has changed the commands.
            return Ok(false);
        }
        let command = self.commands.get(self.commands.lookup(args).ok_or(UNKNOWN)?);
        match command.handler {
            Handler::Data(_) => {}
            Handler::Server(Server::FlushAll | Server::FlushDb | Server::SwapDb) => return Err(FLUSHED),
            Handler::Server(_) | Handler::Container => return Ok(false),
        }
        let (mut synced_slot, mut is_mixed) = (None, false);
        let found = keys::for_each_key(command, args, |index| match self.slot_if_synced(args.get(index)) {
            Some(slot) => is_mixed |= *synced_slot.get_or_insert(slot) != slot,
            None => is_mixed = true,
        });
        found.map_err(|_| UNKNOWN)?;
        if synced_slot.is_none() {
            return Ok(false);
        }
        // Send the keys again instead of a command that the target would skip.
        is_mixed |= self.protocol == Protocol::Redis && is_unknown_to_redis(command.name, args);
        if is_mixed && command.flags.has(Flags::WRITE) {
            keys::for_each_key(command, args, |index| self.mark_stale(args.get(index))).map_err(|_| UNKNOWN)?;
        }
        if matches!(command.name, "move" | "copy") {
            // The only numeric argument after the keys is the destination database.
            let options = args.iter_from(if command.name == "move" { 2 } else { 3 });
            self.used.extend(options.filter_map(|word| u16::try_from(parse_u64(word)?).ok()));
        }
        Ok(!is_mixed)
    }

    fn mark_stale(&mut self, key: &[u8]) {
        if let Some(slot) = self.slot_if_synced(key) {
            self.held_bytes += key.len();
            self.stale.insert((slot, key.into()));
        }
    }

    fn slot_if_synced(&self, key: &[u8]) -> Option<u16> {
        let slot = Some(slot_of(key)).filter(|slot| self.slots.contains(*slot))?;
        let was_sent = self.has_cursor_passed_slot(slot)
            || self.hasher.as_ref()?.hash_in_slot(key, slot).position() < self.cursor?;
        (was_sent && (self.stale.is_empty() || !self.stale.contains(&(slot, key.into())))).then_some(slot)
    }

    fn has_cursor_passed_slot(&self, slot: u16) -> bool {
        self.cursor.is_none_or(|cursor| slot < slot_at(cursor))
    }
}

/// Whether a command of the journal has a name or an option that Redis 8.8 lacks.
fn is_unknown_to_redis(name: &str, args: &Args<'_>) -> bool {
    let has = |word: &str| args.iter_from(2).any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
    match name {
        "saddex" | "sexpire" | "sexpireat" | "spexpire" | "spexpireat" | "spersist" => true,
        "geosearchstore" => has("bypolygon"),
        "hsetex" => has("nx") || has("xx"),
        // The payload may have a type that only Basalt or Valkey knows.
        "restore" | "restore-asking" => true,
        _ => false,
    }
}
