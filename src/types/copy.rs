//! Copies of values for another key.
//!
//! A clone shares memory with its original, which suits a snapshot or a reply. Two keys never do: a restart or a replica
//! loads each on its own, so shared memory would count towards `maxmemory` only once and then be needed twice.

use std::sync::Arc;

use bytes::Bytes;

use super::Object;
use super::bloom::Bloom;
use super::hash::Hash;
use super::json::Document;
use super::list::{List, Side};
use super::set::Set;
use super::stream::load::Block;
use super::stream::{Group, Id, Idempotency, Stream};
use super::value::Value;
use super::zset::{Scored, Zset};

/// The bits of a filter are copied through a buffer of this size.
const FILTER_CHUNK_BYTES: usize = 64 << 10;

impl Value {
    /// Returns the approximate memory of the value, including what it shares.
    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Value::Int(_) => 0,
            Value::Str(bytes) | Value::Packed(_, bytes) => bytes.len(),
            Value::Object(object) => object.heap_bytes(),
        }
    }

    /// Returns an equal value that shares no memory, in time proportional to its size. It is built as a loader builds it,
    /// so the result is `None` only for a value that breaks the invariants of its type.
    pub(crate) fn into_unshared(self) -> Option<Value> {
        Some(match self {
            Value::Str(text) if !text.is_unique() => Value::Str(Bytes::copy_from_slice(&text)),
            // An entry copies packed bytes into its own allocation.
            Value::Int(_) | Value::Str(_) | Value::Packed(..) => self,
            Value::Object(object) => Value::Object(Box::new(match &*object {
                Object::List(list) => Object::List(copy_list(list)),
                Object::Set(set) => Object::Set(copy_set(set)),
                Object::Zset(zset) => Object::Zset(copy_zset(zset)),
                Object::Hash(hash) => Object::Hash(copy_hash(hash)),
                Object::Stream(stream) => Object::Stream(copy_stream(stream)?),
                Object::Json(document) => Object::Json(Document::copy_of(document.root())),
                Object::Bloom(filter) => Object::Bloom(copy_filter(filter)?),
            })),
        })
    }
}

fn copy_list(list: &List) -> List {
    // An emptied clone keeps the encoding and the compression depth.
    let mut copy = list.clone();
    drop(copy.trim(0..0));
    list.range(Side::Front, 0, list.len(), |item| copy.push_item(Side::Back, item));
    copy
}

fn copy_set(set: &Set) -> Set {
    let mut copy = Set::new();
    for member in set.iter() {
        copy.load(member, set.expiry(member));
    }
    copy
}

fn copy_zset(zset: &Zset) -> Zset {
    Zset::from_sorted(zset.ascending(0..zset.len()).map(|element| Scored::new(element.score(), element.name())))
}

fn copy_hash(hash: &Hash) -> Hash {
    let mut copy = Hash::new();
    for pair in hash.iter() {
        copy.load(pair.field(), pair.value(), pair.expire_at_ms());
    }
    copy
}

fn copy_filter(filter: &Bloom) -> Option<Bloom> {
    let mut copy = Bloom::new(&filter.outline(), |_| true).ok()?;
    let (mut chunk, mut next) = (Vec::new(), 0);
    while let Some(offsets) = filter.copy_used_chunk(next, FILTER_CHUNK_BYTES, &mut chunk) {
        copy.write_chunk(offsets.start, &chunk).ok()?;
        chunk.clear();
        next = offsets.end;
    }
    Some(copy)
}

fn copy_stream(stream: &Stream) -> Option<Stream> {
    let (log, idempotency) = (stream.log(), stream.idempotency());
    let mut copy = Stream::with_directives(idempotency.limits());
    if idempotency.is_used() || idempotency.added > 0 {
        *copy.idempotency_mut() = copy_idempotency(idempotency);
    }
    let is_whole = log.blocks_from(Id::MIN).all(|block| copy.log_mut().load_block(Block::clone(&block)))
        && copy.log_mut().load_counters(log.last_id(), log.max_deleted_id(), log.entries_added())
        && stream.groups().all(|group| copy_group(group).is_some_and(|group| copy.load_group(Arc::new(group))));
    is_whole.then_some(copy)
}

fn copy_idempotency(state: &Idempotency) -> Idempotency {
    let mut copy = if state.is_used() { state.with_limits(state.limits()) } else { Idempotency::new(state.limits()) };
    for (name, producer) in state.producers() {
        producer.records().for_each(|(iid, id)| copy.record(name, iid, id, 0));
    }
    (copy.added, copy.duplicates) = (state.added, state.duplicates);
    copy
}

fn copy_group(group: &Group) -> Option<Group> {
    let mut copy = Group::new(group.name(), group.last_id, group.entries_read);
    for consumer in group.consumers() {
        let owner = copy.create_consumer(consumer.name(), consumer.seen_ms)?;
        copy.consumer_mut(owner)?.active_ms = consumer.active_ms;
    }
    for (id, mut entry) in group.pending(Id::MIN, Id::MAX).filter(|(_, entry)| !entry.is_released()) {
        entry.owner = copy.find_consumer(group.consumer(entry.owner)?.name())?;
        copy.set_pending(id, entry);
    }
    group.released().for_each(|(id, entry)| copy.set_pending(id, entry));
    Some(copy)
}
