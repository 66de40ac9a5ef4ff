//! The stream commands.
//!
//! A stream has no compact encoding. It is stored as a [`Stream`] from its first entry on, and remains after its last
//! entry is deleted.
//!
//! - this file: shared helpers, XLEN, XDEL and XSETID
//! - `add`: XADD and XTRIM, which share the trim logic
//! - `delete`: XDELEX, XACKDEL, and trims that are aware of groups
//! - `range`: XRANGE and XREVRANGE
//! - `read`: XREAD and XREADGROUP, which may block
//! - `claim`: commands on pending entries
//! - `release`: XNACK
//! - `idempotency`: the IDMP options of XADD, XIDMPRECORD and XCFGSET
//! - `group`: XGROUP
//! - `info`: XINFO
//!
//! As in Redis, a change to only a group or its consumers does not count as a modification for WATCH.

mod add;
mod claim;
mod delete;
mod group;
mod idempotency;
mod info;
mod quota;
mod range;
mod read;
mod release;

pub(crate) use add::{xadd, xtrim};
pub(crate) use claim::{xack, xautoclaim, xclaim, xpending};
pub(crate) use delete::{xackdel, xdelex};
pub(crate) use group::{
    xgroup_create, xgroup_createconsumer, xgroup_delconsumer, xgroup_destroy, xgroup_help, xgroup_setid,
};
pub(crate) use idempotency::{xcfgset, xidmprecord};
pub(crate) use info::{xinfo_consumers, xinfo_groups, xinfo_help, xinfo_stream};
pub(crate) use range::{xrange, xrevrange};
pub(crate) use read::{is_short_read, streams, xread, xreadgroup};
pub(crate) use release::xnack;

use super::error::c_string;
use super::options::int;
use super::propagation::Propagation;
use super::{Ctx, Error, Outcome};
use crate::keyspace::{CollectionMut, CollectionRef, EventClass, KeyView};
use crate::resp::{Args, Writer};
use crate::types::numbers::parse_i64;
use crate::types::packed::Item;
use crate::types::stream::{
    BoundError, ConsumerId, Entries, Entry, Group, Id, Log, MAX_ID_TEXT, Pending, SetIdError, Stream,
};

const INVALID_ID: Error = Error::text("ERR Invalid stream ID specified as stream command argument");

/// Looks up the stream at `key` for reading.
fn stream<'k>(keys: &'k mut KeyView<'_>, key: &[u8]) -> Result<Option<&'k Stream>, Error> {
    Ok(match keys.collection::<Stream>(key)? {
        None => None,
        Some(CollectionRef::Full(stream)) => Some(stream),
        Some(CollectionRef::Packed(_)) => unreachable!("no packed form of a stream"),
    })
}

/// Looks up the stream at `key` for writing.
fn stream_for_write<'k>(keys: &'k mut KeyView<'_>, key: &[u8]) -> Result<Option<&'k mut Stream>, Error> {
    Ok(match keys.collection_for_write::<Stream>(key)? {
        None => None,
        Some(CollectionMut::Full(stream)) => Some(stream),
        Some(CollectionMut::Packed(_)) => unreachable!("no packed form of a stream"),
    })
}

/// Returns the current time as the `i64` that consumers and pending entries use.
fn now_ms(keys: &KeyView<'_>) -> i64 {
    keys.now_ms() as i64
}

/// Parses an entry ID. `-` and `+` are not allowed.
fn parse_id(arg: &[u8]) -> Result<Id, Error> {
    Id::parse(arg, 0).ok_or(INVALID_ID)
}

/// Parses the start of an ID range.
fn parse_start(arg: &[u8]) -> Result<Id, Error> {
    Id::parse_start(arg).map_err(|error| match error {
        BoundError::InvalidId => INVALID_ID,
        BoundError::Empty => Error::text("ERR invalid start ID for the interval"),
    })
}

/// Parses the end of an ID range.
fn parse_end(arg: &[u8]) -> Result<Id, Error> {
    Id::parse_end(arg).map_err(|error| match error {
        BoundError::InvalidId => INVALID_ID,
        BoundError::Empty => Error::text("ERR invalid end ID for the interval"),
    })
}

/// Parses a COUNT. A negative value counts as 0.
fn parse_count(arg: &[u8]) -> Result<u64, Error> {
    Ok(int(arg)?.max(0) as u64)
}

/// Parses an integer, failing with the given error text.
fn parse_int_or(arg: &[u8], error: &'static str) -> Result<i64, Error> {
    parse_i64(arg).ok_or(Error::text(error))
}

fn no_key_or_group_error(key: &[u8], group: &[u8]) -> Error {
    Error::concat(&[b"NOGROUP No such key '", c_string(key), b"' or consumer group '", c_string(group), b"'"])
}

fn no_group_error(key: &[u8], group: &[u8]) -> Error {
    Error::concat(&[b"NOGROUP No such consumer group '", c_string(group), b"' for key name '", c_string(key), b"'"])
}

fn write_id(out: &mut Writer<'_>, id: Id) {
    out.bulk(id.text(&mut [0; MAX_ID_TEXT]));
}

fn write_item(out: &mut Writer<'_>, item: Item<'_>) {
    match item {
        Item::Int(number) => out.bulk_int(number),
        Item::Str(text) => out.bulk(text),
    }
}

fn write_entry(out: &mut Writer<'_>, entry: &Entry<'_>) {
    out.array(2);
    write_id_and_fields(out, entry);
}

fn write_id_and_fields(out: &mut Writer<'_>, entry: &Entry<'_>) {
    write_id(out, entry.id);
    out.array(2 * entry.len());
    for (field, value) in entry.fields() {
        write_item(out, field);
        write_item(out, value);
    }
}

/// Writes up to `max_count` entries as an array.
fn write_entries(out: &mut Writer<'_>, mut entries: impl Entries, max_count: usize) {
    let (mark, mut count) = (out.mark(), 0);
    while count < max_count
        && let Some(entry) = entries.next()
    {
        write_entry(out, &entry);
        count += 1;
    }
    out.array_from(mark, count);
}

/// Converts a COUNT to a limit. 0 means unlimited.
fn count_to_limit(count: u64) -> usize {
    if count == 0 { usize::MAX } else { usize::try_from(count).unwrap_or(usize::MAX) }
}

/// A group of nodes replicates a consumer's seen time once per this interval, so that not every poll is a write.
const SEEN_TIME_STEP_MS: i64 = 10_000;

/// The consumer that a command names.
struct Touched {
    owner: ConsumerId,
    is_new: bool,
    /// The number of propagated changes.
    changes: u64,
}

/// Finds or creates the named consumer and updates its seen time.
fn touch_consumer(group: &mut Group, name: &[u8], propagator: &mut GroupPropagator<'_, '_>) -> Touched {
    let now_ms = propagator.now_ms;
    if let Some(owner) = group.find_consumer(name) {
        let seen_ms = group.consumer_mut(owner).map_or(now_ms, |known| std::mem::replace(&mut known.seen_ms, now_ms));
        let is_due = propagator.is_member && seen_ms / SEEN_TIME_STEP_MS != now_ms / SEEN_TIME_STEP_MS;
        if is_due {
            propagator.seen(name);
        }
        return Touched { owner, is_new: false, changes: is_due.into() };
    }
    propagator.consumer(name);
    match group.create_consumer(name, now_ms) {
        Some(owner) => Touched { owner, is_new: true, changes: 1 },
        None => unreachable!("creating a missing consumer cannot fail"),
    }
}

/// Records that a consumer received an entry.
fn mark_consumer_active(group: &mut Group, owner: ConsumerId, now_ms: i64) {
    if let Some(consumer) = group.consumer_mut(owner) {
        consumer.active_ms = now_ms;
    }
}

/// Propagates changes to one consumer group of a stream.
///
/// The first TIME of each XCLAIM is the time of the command, which a replica takes for the consumer's seen and active
/// times. A second TIME follows if the delivery time differs. Redis uses only the last one.
///
/// RETRYCOUNT never comes directly after TIME. That order identifies the claims of Redis and of older versions, whose
/// TIME is only the delivery time.
struct GroupPropagator<'p, 'a> {
    propagation: Option<&'p mut Propagation>,
    key: &'a [u8],
    group: &'a [u8],
    /// Whether the node is a member of a group of nodes.
    is_member: bool,
    now_ms: i64,
}

impl GroupPropagator<'_, '_> {
    /// Suppresses propagation of the client's command, so that only the changes reported through this propagator reach
    /// replicas.
    fn suppress_original(&mut self) {
        if let Some(propagation) = &mut self.propagation {
            propagation.suppress();
        }
    }

    /// Propagates the creation of a consumer.
    fn consumer(&mut self, name: &[u8]) {
        if let Some(propagation) = &mut self.propagation {
            propagation.push(&[b"XGROUP", b"CREATECONSUMER", self.key, self.group, name]);
        }
        self.seen(name);
    }

    /// Propagates that a consumer was seen, as a claim of the ID that no entry has.
    fn seen(&mut self, name: &[u8]) {
        if let Some(propagation) = &mut self.propagation {
            let mut now = itoa::Buffer::new();
            let now = now.format(self.now_ms).as_bytes();
            propagation.push(&[b"XCLAIM", self.key, self.group, name, b"0", b"0-0", b"TIME", now]);
        }
    }

    /// Propagates the current pending state of an entry that has an owner.
    fn claim(&mut self, group: &Group, id: Id, pending: Pending) {
        let Some(propagation) = &mut self.propagation else { return };
        let Some(consumer) = group.consumer(pending.owner) else { return };
        let (mut time, mut deliveries) = (itoa::Buffer::new(), itoa::Buffer::new());
        let (mut id_text, mut last_text) = ([0; MAX_ID_TEXT], [0; MAX_ID_TEXT]);
        let words: [&[u8]; 14] = [
            b"XCLAIM",
            self.key,
            self.group,
            consumer.name(),
            b"0",
            id.text(&mut id_text),
            b"TIME",
            time.format(pending.delivered_ms).as_bytes(),
            b"FORCE",
            b"RETRYCOUNT",
            deliveries.format(pending.deliveries).as_bytes(),
            b"JUSTID",
            b"LASTID",
            group.last_id.text(&mut last_text),
        ];
        if pending.delivered_ms == self.now_ms {
            return propagation.push(&words);
        }
        let ((head, options), mut now) = (words.split_at(6), itoa::Buffer::new());
        propagation.push(&[head, &[b"TIME", now.format(self.now_ms).as_bytes()], options].concat());
    }

    /// Propagates that a consumer has read its own pending entries, given with their new delivery counts. These claims
    /// lack FORCE, which tells a replica to keep the consumer's active time.
    fn redelivered(&mut self, group: &Group, owner: ConsumerId, entries: &[(Id, i64)]) {
        const MAX_IDS_PER_CLAIM: usize = 1000;
        let Some(propagation) = &mut self.propagation else { return };
        let Some(consumer) = group.consumer(owner) else { return };
        let head: [&[u8]; 5] = [b"XCLAIM", self.key, self.group, consumer.name(), b"0"];
        let (mut now, mut deliveries) = (itoa::Buffer::new(), itoa::Buffer::new());
        let now = now.format(self.now_ms).as_bytes();
        for run in entries.chunk_by(|a, b| a.1 == b.1).flat_map(|run| run.chunks(MAX_IDS_PER_CLAIM)) {
            let options: [&[u8]; 5] = [b"TIME", now, b"JUSTID", b"RETRYCOUNT", deliveries.format(run[0].1).as_bytes()];
            let mut texts = vec![[0; MAX_ID_TEXT]; run.len()];
            let ids = run.iter().zip(&mut texts).map(|((id, _), text)| id.text(text));
            let words: Vec<&[u8]> = head.into_iter().chain(ids).chain(options).collect();
            propagation.push(&words);
        }
    }

    /// Propagates the removal of a pending entry that was deleted from the stream.
    fn gone(&mut self, id: Id) {
        if let Some(propagation) = &mut self.propagation {
            propagation.push(&[b"XACK", self.key, self.group, id.text(&mut [0; MAX_ID_TEXT])]);
        }
    }

    /// Propagates the group's read position.
    fn position(&mut self, log: &Log, group: &mut Group) {
        if self.is_member {
            // XGROUP SETID caps the counter on the other members.
            let added = i64::try_from(log.entries_added()).unwrap_or(i64::MAX);
            group.entries_read = group.entries_read.map(|read| read.min(added));
        }
        let Some(propagation) = &mut self.propagation else { return };
        let mut read = itoa::Buffer::new();
        propagation.push(&[
            b"XGROUP",
            b"SETID",
            self.key,
            self.group,
            group.last_id.text(&mut [0; MAX_ID_TEXT]),
            b"ENTRIESREAD",
            read.format(group.entries_read.unwrap_or(-1)).as_bytes(),
        ]);
    }
}

fn event(keys: &mut KeyView<'_>, key: &[u8], name: &'static str) {
    keys.event(key, EventClass::Stream, name);
}

/// XLEN key
pub(crate) fn xlen(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let len = stream(&mut ctx.keys, args.get(1))?.map_or(0, Stream::len);
    ctx.out.int(len as i64);
    Ok(())
}

/// XDEL key id [id ...]
pub(crate) fn xdel(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    let mut deleted = 0;
    if let Some(stream) = stream_for_write(&mut ctx.keys, key)? {
        args.iter_from(2).try_for_each(|id| parse_id(id).map(drop))?;
        for id in args.iter_from(2) {
            deleted += u64::from(stream.log_mut().delete(parse_id(id)?));
        }
    }
    if deleted > 0 {
        ctx.keys.changed(key);
        event(&mut ctx.keys, key, "xdel");
        ctx.changed(deleted);
    }
    ctx.out.int(deleted as i64);
    Ok(())
}

/// XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]
pub(crate) fn xsetid(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let id = parse_id(args.get(2))?;
    // Skip the check against the largest deleted ID for replicated commands. Redis 7.0 accepts a last ID below the
    // largest deleted ID, so its replication stream and append-only files can contain such an XSETID.
    let checks_deleted = !ctx.keys.is_from_primary();
    let (mut entries_added, mut max_deleted_id) = (None, Id::MIN);
    for i in (3..args.len()).step_by(2) {
        let value = args.opt(i + 1).ok_or(Error::Syntax)?;
        if args.is(i, "entriesadded") {
            let added = u64::try_from(int(value)?).map_err(|_| Error::text("ERR entries_added must be positive"))?;
            entries_added = Some(added);
        } else if args.is(i, "maxdeletedid") {
            max_deleted_id = parse_id(value)?;
            if checks_deleted && id < max_deleted_id {
                return Err(Error::text(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                ));
            }
        } else {
            return Err(Error::Syntax);
        }
    }
    let key = args.get(1);
    let log = stream_for_write(&mut ctx.keys, key)?.ok_or(Error::NoSuchKey)?.log_mut();
    if checks_deleted && id < log.max_deleted_id() {
        return Err(Error::text("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"));
    }
    log.set_last_id(id, entries_added, max_deleted_id).map_err(|error| match error {
        SetIdError::BelowTop => {
            Error::text("ERR The ID specified in XSETID is smaller than the target stream top item")
        }
        SetIdError::FewerThanLength => {
            Error::text("ERR The entries_added specified in XSETID is smaller than the target stream length")
        }
    })?;
    ctx.keys.touch_modified(key);
    event(&mut ctx.keys, key, "xsetid");
    ctx.changed(1);
    ctx.out.ok();
    Ok(())
}

#[cfg(test)]
mod tests;
