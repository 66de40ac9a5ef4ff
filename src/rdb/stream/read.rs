//! Reads streams of the RDB types 15, 19, 21, 26 and 27.
//!
//! Input is untrusted. It is rejected unless commands could have produced the stream: IDs ascend, counts match, and
//! each pending entry has one owner or is released. No memory is reserved based on declared counts.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::{LISTPACKS, LISTPACKS_2, LISTPACKS_3, LISTPACKS_4, LISTPACKS_5};
use crate::rdb::Reason;
use crate::rdb::packed_read::Listpack;
use crate::rdb::source::Source;
use crate::types::Object;
use crate::types::packed::Item;
use crate::types::stream::load::{Block, Delta, Fields, State, read_flags};
use crate::types::stream::{Group, Id, Idempotency, IdempotencyLimits, Log, Stream, entries_added_up_to};
use crate::types::value::Value;

/// The reason why a stream is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// The ID of a block of stream entries is not 16 bytes long.
    BlockId,
    /// A block of stream entries is not a listpack or does not have the stream layout.
    Block,
    /// IDs are not ascending.
    Order,
    /// The entry count differs from the declared count.
    Length,
    /// There are entries beyond the last ID.
    LastId,
    /// Two groups, or two consumers of a group, have the same name.
    Duplicate,
    /// An entry is pending twice in a group, or has no owner or two.
    Pending,
    /// A consumer owns an entry that is not pending.
    Owner,
    /// A limit for idempotent producers is out of range.
    Limits,
    /// The ID of a producer or of one of its messages is empty or repeated.
    Producers,
    /// A released entry is not pending, has an owner, or is released twice.
    Released,
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Flaw::BlockId => "the ID of a stream's block is not 16 bytes long",
            Flaw::Block => "a block of a stream is damaged",
            Flaw::Order => "the IDs of a stream are not in order",
            Flaw::Length => "a stream does not have the announced number of entries",
            Flaw::LastId => "a stream has entries beyond its last ID",
            Flaw::Duplicate => "two consumer groups or consumers of a stream have the same name",
            Flaw::Pending => "an entry of a stream is pending twice or without a consumer",
            Flaw::Owner => "a consumer has an entry that is not pending",
            Flaw::Limits => "the IDMP duration or size of a stream is out of range",
            Flaw::Producers => "an idempotent producer of a stream has an empty or repeated ID",
            Flaw::Released => "an entry released by XNACK is not pending, has a consumer, or is listed twice",
        })
    }
}

impl From<Flaw> for Reason {
    fn from(flaw: Flaw) -> Self {
        Reason::Stream(flaw)
    }
}

/// Skips a stream of type `kind` in `input` without decoding it.
pub(crate) fn skip(kind: u8, input: &mut impl Source, max_string_bytes: u64) -> Result<(), Reason> {
    let kind = check_stream_type(kind)?;
    for _ in 0..input.length()? {
        input.skip_string(max_string_bytes)?;
        input.skip_string(max_string_bytes)?;
    }
    let counters = if kind == LISTPACKS { 3 } else { 8 };
    for _ in 0..counters {
        input.length()?;
    }
    for _ in 0..input.length()? {
        input.skip_string(max_string_bytes)?;
        let counters = if kind == LISTPACKS { 2 } else { 3 };
        for _ in 0..counters {
            input.length()?;
        }
        for _ in 0..input.length()? {
            input.array::<24>()?;
            input.length()?;
        }
        for _ in 0..input.length()? {
            input.skip_string(max_string_bytes)?;
            input.array::<8>()?;
            if kind >= LISTPACKS_3 {
                input.array::<8>()?;
            }
            for _ in 0..input.length()? {
                input.array::<16>()?;
            }
        }
        if kind >= LISTPACKS_5 {
            for _ in 0..input.length()? {
                input.array::<16>()?;
            }
        }
    }
    if kind >= LISTPACKS_4 { skip_idempotency(input, max_string_bytes) } else { Ok(()) }
}

fn skip_idempotency(input: &mut impl Source, max_string_bytes: u64) -> Result<(), Reason> {
    let (_duration, _max_size) = (input.length()?, input.length()?);
    for _ in 0..input.length()? {
        input.skip_string(max_string_bytes)?;
        for _ in 0..input.length()? {
            input.skip_string(max_string_bytes)?;
            read_id(input)?;
        }
    }
    let (_added, _duplicates) = (input.length()?, input.length()?);
    Ok(())
}

fn check_stream_type(kind: u8) -> Result<u8, Reason> {
    if matches!(kind, LISTPACKS | LISTPACKS_2 | LISTPACKS_3 | LISTPACKS_4 | LISTPACKS_5) {
        Ok(kind)
    } else {
        Err(Reason::Type(kind))
    }
}

/// Reads a stream of type `kind` from `input`. An empty stream is valid. A type before 26 has no limits for idempotent
/// producers, and takes `directives`.
pub(crate) fn read(
    kind: u8,
    input: &mut impl Source,
    max_string_bytes: u64,
    directives: IdempotencyLimits,
) -> Result<Value, Reason> {
    let stream = read_stream(kind, input, max_string_bytes, directives)?;
    Ok(Value::Object(Box::new(Object::Stream(stream))))
}

pub(super) fn read_stream(
    kind: u8,
    input: &mut impl Source,
    max_string_bytes: u64,
    directives: IdempotencyLimits,
) -> Result<Stream, Reason> {
    check_stream_type(kind)?;
    let mut stream = Stream::with_directives(directives);
    for _ in 0..input.length()? {
        let base =
            input.with_string(max_string_bytes, |id| Ok(Id::from_bytes(id.try_into().map_err(|_| Flaw::BlockId)?)))?;
        if let Some(block) = input.with_string(max_string_bytes, |listpack| Ok(read_block(base, listpack)?))?
            && !stream.log_mut().load_block(block)
        {
            return Err(Flaw::Order.into());
        }
    }
    read_counters(kind, input, stream.log_mut())?;
    for _ in 0..input.length()? {
        let group = read_group(kind, input, max_string_bytes, stream.log())?;
        if !stream.load_group(Arc::new(group)) {
            return Err(Flaw::Duplicate.into());
        }
    }
    if kind >= LISTPACKS_4 {
        let state = read_idempotency(input, max_string_bytes, directives)?;
        if state.is_used() || state.added > 0 {
            stream.replace_idempotency(state);
        }
    }
    Ok(stream)
}

/// Reads the state for idempotent producers. Redis stores limits with every stream, so they count as the stream's own
/// only if they differ from `directives`. Expired records are loaded too, and left to the active expiry cycle.
fn read_idempotency(
    input: &mut impl Source,
    max_string_bytes: u64,
    directives: IdempotencyLimits,
) -> Result<Idempotency, Reason> {
    let mut read_limit = |range: RangeInclusive<u32>| -> Result<u32, Reason> {
        Ok(u32::try_from(input.length()?).ok().filter(|limit| range.contains(limit)).ok_or(Flaw::Limits)?)
    };
    let duration_s = read_limit(IdempotencyLimits::DURATIONS_S)?;
    let limits = IdempotencyLimits { duration_s, max_size: read_limit(IdempotencyLimits::MAX_SIZES)? };
    let mut state = Idempotency::new(directives);
    if limits != directives {
        state = state.with_limits(limits);
    }
    for _ in 0..input.length()? {
        let producer = read_name(input, max_string_bytes)?;
        if producer.is_empty() || state.has_producer(&producer) {
            return Err(Flaw::Producers.into());
        }
        for _ in 0..input.length()? {
            let iid = read_name(input, max_string_bytes)?;
            if iid.is_empty() || state.find(&producer, &iid).is_some() {
                return Err(Flaw::Producers.into());
            }
            state.record(&producer, &iid, read_id(input)?, 0);
        }
    }
    (state.added, state.duplicates) = (input.length()?, input.length()?);
    Ok(state)
}

fn read_name(input: &mut impl Source, max_string_bytes: u64) -> Result<Vec<u8>, Reason> {
    input.with_string(max_string_bytes, |name| Ok(name.to_vec()))
}

fn read_id(input: &mut impl Source) -> Result<Id, Reason> {
    Ok(Id::new(input.length()?, input.length()?))
}

fn read_time(input: &mut impl Source) -> Result<i64, Reason> {
    input.array().map(i64::from_le_bytes)
}

fn read_counters(kind: u8, input: &mut impl Source, log: &mut Log) -> Result<(), Reason> {
    let entries = input.length()?;
    let last_id = read_id(input)?;
    let (max_deleted_id, entries_added) = if kind == LISTPACKS {
        (Id::MIN, entries)
    } else {
        // Skip the stored ID of the first entry, which is already known from the entries that were loaded.
        read_id(input)?;
        (read_id(input)?, input.length()?)
    };
    if entries != log.len() {
        return Err(Flaw::Length.into());
    }
    if log.load_counters(last_id, max_deleted_id, entries_added) { Ok(()) } else { Err(Flaw::LastId.into()) }
}

/// Reads a block of stream entries whose IDs are relative to `base`. Returns `None` if the block has no live entries.
fn read_block(base: Id, listpack: &[u8]) -> Result<Option<Block>, Flaw> {
    match read_entries(base, listpack, EntryFilter::All) {
        // After XSETID, Redis can leave deleted entries out of order. They are not needed, so drop them.
        Err(Flaw::Order) => read_entries(base, listpack, EntryFilter::Live),
        result => result,
    }
}

/// Selects the entries to load.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EntryFilter {
    All,
    Live,
}

fn read_entries(base: Id, listpack: &[u8], taken: EntryFilter) -> Result<Option<Block>, Flaw> {
    let sound = Listpack::new(listpack).map_err(|_| Flaw::Block)?;
    let mut reader = Reader { items: sound.iter() };
    let (live, deleted) = (reader.count()?, reader.count()?);
    let fields = reader.count()?;
    let names = reader.items(fields)?;
    if reader.int()? != 0 {
        return Err(Flaw::Block);
    }
    let mut block: Option<Block> = None;
    let mut found_live = 0;
    for _ in 0..live.checked_add(deleted).ok_or(Flaw::Block)? {
        let entry = read_entry(&mut reader, base, fields)?;
        found_live += usize::from(entry.state == State::Live);
        if taken == EntryFilter::Live && entry.state == State::Deleted {
            continue;
        }
        let first = block.is_none();
        let block = block.get_or_insert_with(|| Block::new(entry.id, names.iter().copied(), listpack.len() / 4 * 3));
        if !first && entry.id <= block.last() {
            return Err(Flaw::Order);
        }
        let text_bytes = entry.items.iter().map(|item| item.text_len()).sum();
        block.push(entry.id, entry.state, entry.fields, entry.count, entry.items.iter().copied(), text_bytes);
    }
    reader.finish()?;
    if found_live != live {
        return Err(Flaw::Block);
    }
    Ok(block.filter(|block| block.live() > 0))
}

/// A cursor over the listpack elements of one block of stream entries.
struct Reader<I> {
    items: I,
}

impl<'a, I: Iterator<Item = Item<'a>>> Reader<I> {
    fn item(&mut self) -> Result<Item<'a>, Flaw> {
        self.items.next().ok_or(Flaw::Block)
    }

    fn items(&mut self, count: usize) -> Result<Vec<Item<'a>>, Flaw> {
        (0..count).map(|_| self.item()).collect()
    }

    /// Reads the next element, which must be an integer.
    fn int(&mut self) -> Result<i64, Flaw> {
        match self.item()? {
            Item::Int(number) => Ok(number),
            Item::Str(_) => Err(Flaw::Block),
        }
    }

    /// Reads a non-negative integer.
    fn count(&mut self) -> Result<usize, Flaw> {
        usize::try_from(self.int()?).map_err(|_| Flaw::Block)
    }

    /// Fails unless all elements were read.
    fn finish(mut self) -> Result<(), Flaw> {
        if self.items.next().is_none() { Ok(()) } else { Err(Flaw::Block) }
    }
}

struct ReadEntry<'a> {
    id: Id,
    state: State,
    fields: Fields,
    count: usize,
    items: Vec<Item<'a>>,
}

fn read_entry<'a>(
    reader: &mut Reader<impl Iterator<Item = Item<'a>>>,
    base: Id,
    block_fields: usize,
) -> Result<ReadEntry<'a>, Flaw> {
    let (state, fields) = read_flags(reader.int()?).ok_or(Flaw::Block)?;
    let id = Delta { ms: reader.int()?, seq: reader.int()? }.from(base);
    let (count, items, elements) = match fields {
        Fields::Same => (block_fields, block_fields, block_fields.checked_add(3)),
        Fields::Own => {
            let count = reader.count()?;
            let items = count.checked_mul(2).ok_or(Flaw::Block)?;
            (count, items, items.checked_add(4))
        }
    };
    let items = reader.items(items)?;
    if Some(reader.count()?) != elements {
        return Err(Flaw::Block);
    }
    Ok(ReadEntry { id, state, fields, count, items })
}

fn read_group(kind: u8, input: &mut impl Source, max_string_bytes: u64, log: &Log) -> Result<Group, Reason> {
    let name = read_name(input, max_string_bytes)?;
    let last_id = read_id(input)?;
    let entries_read = if kind == LISTPACKS {
        entries_added_up_to(log, last_id)
    } else {
        // Accept any value: XGROUP and XSETID can make this counter wrap around in Redis.
        Some(input.length()? as i64).filter(|&read| read != -1)
    };
    let mut group = Group::new(&name, last_id, entries_read);
    for _ in 0..input.length()? {
        let id = Id::from_bytes(input.array()?);
        let (delivered_ms, deliveries) = (read_time(input)?, input.length()?);
        if !group.load_pending(id, delivered_ms, deliveries) {
            return Err(Flaw::Pending.into());
        }
    }
    let mut owned = 0;
    for _ in 0..input.length()? {
        owned += read_consumer(kind, input, max_string_bytes, &mut group)?;
    }
    if kind >= LISTPACKS_5 {
        for _ in 0..input.length()? {
            if !group.load_released(Id::from_bytes(input.array()?)) {
                return Err(Flaw::Released.into());
            }
        }
    }
    // No pending entry can be owned or released twice. If the counts add up, none has therefore been left out.
    if owned + group.released_len() == group.pending_len() { Ok(group) } else { Err(Flaw::Pending.into()) }
}

/// Reads a consumer and returns the number of pending entries that it owns.
fn read_consumer(kind: u8, input: &mut impl Source, max_string_bytes: u64, group: &mut Group) -> Result<usize, Reason> {
    let name = read_name(input, max_string_bytes)?;
    let seen_ms = read_time(input)?;
    let active_ms = if kind >= LISTPACKS_3 { read_time(input)? } else { seen_ms };
    let owner = group.create_consumer(&name, seen_ms).ok_or(Flaw::Duplicate)?;
    if let Some(consumer) = group.consumer_mut(owner) {
        consumer.active_ms = active_ms;
    }
    let mut owned = 0;
    for _ in 0..input.length()? {
        if !group.load_owner(Id::from_bytes(input.array()?), owner) {
            return Err(Flaw::Owner.into());
        }
        owned += 1;
    }
    Ok(owned)
}
