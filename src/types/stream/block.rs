//! A stream block: a packed run of consecutive entries.
//!
//! A block starts with the field names of its first entry. An entry with the same fields stores only its values. An
//! entry consists of:
//!
//! - a head byte with flags and, in the upper six bits, the ID's delta from the previous ID (see [`IdDelta`]), followed
//!   by any varints that the delta needs
//! - the number of fields, if the entry has its own fields
//! - the length of the body, so that it can be skipped, unless the body is a single value
//! - the body: values, or alternating fields and values, as [`packed`] elements
//!
//! Invariants
//! - IDs are strictly increasing. The first entry has the block's ID, even if it is deleted, and the last entry's ID is
//!   cached.
//! - As in Redis, a deleted entry keeps its bytes and still counts towards the block's limits, because block boundaries
//!   determine what an approximate trim removes.
//! - `listpack_bytes` is exactly the size that the block would have in Redis.
//!
//! The bytes come from this process and are trusted.

use std::ops::Deref;

use super::id::Id;
use super::listpack::{EMPTY_BYTES, int_bytes, item_bytes};
use crate::base::relocation::{Mover, Relocate, Walk};
use crate::types::packed::{self, Item, Items};

/// The size limits of a stream block: `stream-node-max-bytes` and `stream-node-max-entries`. 0 means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockLimits {
    pub max_bytes: usize,
    pub max_entries: u32,
}

impl Default for BlockLimits {
    fn default() -> Self {
        Self { max_bytes: 4096, max_entries: 100 }
    }
}

/// Redis's hard limit on the size of a stream block, and on the total text of one entry.
pub(super) const MAX_BLOCK_BYTES: usize = 1 << 30;

/// Entry flags, with the same values as in Redis.
const DELETED: u8 = 1;
const SAME_FIELDS: u8 = 2;
const FLAG_BITS: u32 = 2;
const FLAGS_MASK: u8 = (1 << FLAG_BITS) - 1;

/// Maximum size of a stream entry's head: the byte with its flags and ID code, and the varints that follow it.
const MAX_ENTRY_HEAD_BYTES: usize = 1 + 4 * MAX_VARINT_BYTES;
const MAX_VARINT_BYTES: usize = 10;

/// The codes in a stream entry's first byte that describe its ID relative to the previous entry's ID.
struct IdDelta;

impl IdDelta {
    /// The code for an ID in the same millisecond as the previous ID, with the next sequence number.
    const NEXT: u8 = 0;
    /// A code from 1 to this value is the number of milliseconds since the previous ID. The sequence number is then 0.
    const MAX_INLINE_MS_DELTA: u8 = 60;
    /// The code for an ID in the same millisecond as the previous ID. A varint follows with the difference in sequence
    /// numbers, which is 0 for a block's first entry.
    const SEQ: u8 = 61;
    /// The code for an ID whose sequence number is 0. A varint follows with the milliseconds since the previous ID.
    const MS: u8 = 62;
    /// The code for any other ID. Two varints follow: the milliseconds since the previous ID, and the sequence number.
    const MS_SEQ: u8 = 63;
}

/// Whether an entry stores its own field names. See [`Block::push`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fields {
    /// The entry has the same field names as the block's first entry, and stores only its values.
    Same,
    /// The entry stores its own field names, alternating with the values.
    Own,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Live,
    Deleted,
}

/// The metadata of a stream block, available without reading or decompressing its entries.
#[derive(Clone, Copy, Debug)]
pub struct BlockMeta {
    first: Id,
    last: Id,
    live: u32,
    deleted: u32,
    listpack_bytes: u32,
    /// The number of field names stored at the start of the block. `fields_end` is the byte offset after the last name.
    fields: u32,
    fields_end: u32,
    /// Offset of the last entry.
    last_at: u32,
}

impl BlockMeta {
    /// Returns the ID of the first entry, which may be deleted.
    #[inline]
    pub fn first(&self) -> Id {
        self.first
    }

    /// Returns the ID of the last entry, which may be deleted.
    #[inline]
    pub fn last(&self) -> Id {
        self.last
    }

    /// Returns the number of entries that are not deleted.
    #[inline]
    pub fn live(&self) -> u32 {
        self.live
    }

    /// Returns the number of deleted entries that are still stored.
    #[inline]
    pub fn deleted(&self) -> u32 {
        self.deleted
    }

    /// Returns the size that the block would have in Redis.
    pub fn listpack_bytes(&self) -> usize {
        self.listpack_bytes as usize
    }
}

#[derive(Clone)]
pub struct Block {
    meta: BlockMeta,
    run: Vec<u8>,
}

impl Deref for Block {
    type Target = BlockMeta;

    #[inline]
    fn deref(&self) -> &BlockMeta {
        &self.meta
    }
}

/// The decoded head of a stream entry: everything except its field names and values.
#[derive(Clone, Copy)]
pub(super) struct Head {
    pub id: Id,
    pub state: State,
    fields: Fields,
    /// Number of fields.
    count: usize,
    /// The entry's byte offset in the block. `body` is the offset of its fields and values, and `end` is the offset of
    /// the next entry.
    pub at: usize,
    body: usize,
    pub end: usize,
}

/// An entry as stored in its block.
pub struct StoredEntry<'a> {
    pub id: Id,
    pub state: State,
    pub fields: Fields,
    /// Number of fields.
    pub count: usize,
    /// Values, or alternating fields and values.
    pub items: Items<'a>,
}

impl Block {
    /// Creates an empty block with these field names. Its first entry must have the ID `first`.
    pub fn new<'i>(first: Id, names: impl Iterator<Item = Item<'i>>, capacity: usize) -> Self {
        let mut run = Vec::with_capacity(capacity);
        let (mut fields, mut bytes) = (0u32, 0);
        for name in names {
            packed::push_item(&mut run, name);
            fields += 1;
            bytes += item_bytes(name);
        }
        // Add the fixed part of the "master entry" that starts a Redis stream listpack: the live, deleted and field
        // counts, and a zero after the field names.
        let fixed = 3 * int_bytes(0) + int_bytes(i64::from(fields));
        let listpack_bytes = (EMPTY_BYTES + fixed + bytes) as u32;
        let end = run.len() as u32;
        let (fields_end, last_at) = (end, end);
        let block_meta =
            BlockMeta { first, last: first, live: 0, deleted: 0, listpack_bytes, fields, fields_end, last_at };
        Self { meta: block_meta, run }
    }

    /// Returns whether an entry with `text_bytes` of text must start a new block.
    #[inline]
    pub fn is_full(&self, text_bytes: usize, limits: BlockLimits) -> bool {
        let max_bytes = if limits.max_bytes == 0 { MAX_BLOCK_BYTES } else { limits.max_bytes.min(MAX_BLOCK_BYTES) };
        let entries = self.live + self.deleted;
        self.listpack_bytes as usize + text_bytes >= max_bytes
            || (limits.max_entries > 0 && entries >= limits.max_entries)
    }

    /// Returns whether `names` equals the block's field names, in the same order.
    #[inline]
    pub fn has_fields<'i>(&self, mut names: impl Iterator<Item = &'i [u8]>) -> bool {
        self.names().all(|own| names.next().is_some_and(|name| Item::of(name) == own)) && names.next().is_none()
    }

    #[inline]
    fn names_run(&self) -> &[u8] {
        &self.run[..self.fields_end as usize]
    }

    /// Iterates over the block's field names.
    #[inline]
    pub fn names(&self) -> Items<'_> {
        packed::items(self.names_run())
    }

    /// Reassembles a stream block from its metadata and its encoded entries.
    pub(super) fn from_parts(block_meta: BlockMeta, run: Vec<u8>) -> Self {
        Self { meta: block_meta, run }
    }

    #[inline]
    pub(super) fn meta(&self) -> &BlockMeta {
        &self.meta
    }

    #[inline]
    pub(super) fn run(&self) -> &[u8] {
        &self.run
    }

    #[inline]
    pub fn run_capacity(&self) -> usize {
        self.run.capacity()
    }

    /// Releases spare capacity. Call it once no more entries will be appended.
    pub fn seal(&mut self) {
        // Copy the bytes instead of using `shrink_to_fit`, because allocators shrink in place without releasing memory.
        if self.run.capacity() - self.run.len() > self.run.len() / 16 {
            self.run = self.run.as_slice().to_vec();
        }
    }

    /// Appends an entry with `count` fields. `items` are its values, or alternating fields and values, with
    /// `text_bytes` of text in total.
    pub fn push<'i>(
        &mut self,
        id: Id,
        state: State,
        fields: Fields,
        count: usize,
        items: impl Iterator<Item = Item<'i>>,
        text_bytes: usize,
    ) {
        debug_assert!(id > self.last || (self.live + self.deleted == 0 && id == self.first));
        debug_assert!(fields == Fields::Own || count == self.fields as usize);
        let (elements, count_bytes) = match fields {
            Fields::Same => (count, 0),
            Fields::Own => (2 * count, int_bytes(count as i64)),
        };
        let mut head = HeadBuffer::new();
        head.push_id(self.last, id, flags(state, fields));
        if fields == Fields::Own {
            head.varint(count as u64);
        }
        let per_element = if text_bytes < 192 { 1 } else { 5 };
        self.reserve(head.len + MAX_VARINT_BYTES / 2 + text_bytes + per_element * elements);
        self.meta.last_at = self.run.len() as u32;
        self.run.extend_from_slice(head.bytes());
        let mut bytes = 0;
        if fields == Fields::Same && count == 1 {
            items.for_each(|item| bytes += push_and_get_listpack_size(&mut self.run, item));
        } else {
            // Reserve one byte for the length of the entry's body (its fields and values), which usually suffices. If
            // the length needs more bytes, the body is shifted afterwards.
            let at = self.run.len();
            self.run.push(0);
            items.for_each(|item| bytes += push_and_get_listpack_size(&mut self.run, item));
            let length = self.run.len() - at - 1;
            if length < 0x80 {
                self.run[at] = length as u8;
            } else {
                let mut long = HeadBuffer::new();
                long.varint(length as u64);
                self.run.splice(at..=at, long.bytes().iter().copied());
            }
        }
        let (delta, extra) = (Delta::between(self.first, id), usize::from(fields == Fields::Own));
        bytes += int_bytes(0) + int_bytes(delta.ms) + int_bytes(delta.seq) + count_bytes;
        bytes += int_bytes((3 + elements + extra) as i64);
        self.meta.listpack_bytes += bytes as u32;
        self.meta.last = id;
        match state {
            State::Live => self.set_counts(self.live + 1, self.deleted),
            State::Deleted => self.set_counts(self.live, self.deleted + 1),
        }
    }

    fn set_counts(&mut self, live: u32, deleted: u32) {
        let bytes = |live: u32, deleted: u32| (int_bytes(i64::from(live)) + int_bytes(i64::from(deleted))) as u32;
        let block_meta = &mut self.meta;
        block_meta.listpack_bytes += bytes(live, deleted);
        block_meta.listpack_bytes -= bytes(block_meta.live, block_meta.deleted);
        (block_meta.live, block_meta.deleted) = (live, deleted);
    }

    /// Reserves room for `more` bytes. The capacity grows by 50% instead of doubling, because the stream may stay
    /// small.
    #[inline]
    fn reserve(&mut self, more: usize) {
        let needed = self.run.len() + more;
        if needed > self.run.capacity() {
            let capacity = needed.max(self.run.len() + self.run.len() / 2).next_multiple_of(16);
            self.run.reserve_exact(capacity - self.run.len());
        }
    }

    /// Returns the offset of the first entry, and the ID to pass to [`Block::head`] as that entry's predecessor.
    #[inline]
    pub(super) fn start(&self) -> (usize, Id) {
        (self.fields_end as usize, self.first)
    }

    /// Decodes the head of the entry at offset `at`, whose predecessor has the ID `before`. Returns `None` at the end.
    // Loops that scan a block mostly use only part of the returned `Head`. Inlining lets the compiler omit the unused
    // parts.
    #[inline(always)]
    pub(super) fn head(&self, at: usize, before: Id) -> Option<Head> {
        let &tag = self.run.get(at)?;
        let mut cursor = at + 1;
        // IDs are stored as deltas from `before`. Use wrapping arithmetic, because some callers do not know the
        // previous ID. They pass another ID as `before` and overwrite the decoded ID.
        let id = match tag >> FLAG_BITS {
            IdDelta::NEXT => Id::new(before.ms, before.seq.wrapping_add(1)),
            IdDelta::SEQ => Id::new(before.ms, before.seq.wrapping_add(self.varint(&mut cursor))),
            IdDelta::MS => Id::new(before.ms.wrapping_add(self.varint(&mut cursor)), 0),
            IdDelta::MS_SEQ => {
                let ms = before.ms.wrapping_add(self.varint(&mut cursor));
                Id::new(ms, self.varint(&mut cursor))
            }
            later => Id::new(before.ms.wrapping_add(u64::from(later)), 0),
        };
        let state = if tag & DELETED == 0 { State::Live } else { State::Deleted };
        let (fields, count) = if tag & SAME_FIELDS != 0 {
            (Fields::Same, self.fields as usize)
        } else {
            (Fields::Own, self.varint(&mut cursor) as usize)
        };
        let (body, end) = if fields == Fields::Same && count == 1 {
            (cursor, cursor + first_element_bytes(&self.run[cursor..]))
        } else {
            let length = self.varint(&mut cursor) as usize;
            (cursor, cursor + length)
        };
        Some(Head { id, state, fields, count, at, body, end })
    }

    /// Returns the head of the last entry, which may be deleted.
    #[inline]
    pub(super) fn last_head(&self) -> Option<Head> {
        Some(Head { id: self.last, ..self.head(self.last_at as usize, self.last)? })
    }

    #[inline(always)]
    fn varint(&self, cursor: &mut usize) -> u64 {
        let byte = self.run[*cursor];
        if byte & 0x80 != 0 {
            return self.long_varint(cursor);
        }
        *cursor += 1;
        u64::from(byte)
    }

    fn long_varint(&self, cursor: &mut usize) -> u64 {
        let (mut value, mut shift) = (0, 0);
        loop {
            let byte = self.run[*cursor];
            *cursor += 1;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return value;
            }
            shift += 7;
        }
    }

    /// Iterates over the heads of all entries, including deleted ones.
    #[inline(always)]
    pub(super) fn heads(&self) -> impl Iterator<Item = Head> + '_ {
        let (mut at, mut before) = self.start();
        std::iter::from_fn(move || {
            let head = self.head(at, before)?;
            (at, before) = (head.end, head.id);
            Some(head)
        })
    }

    /// Finds the live entry with this ID.
    pub(super) fn find(&self, id: Id) -> Option<Head> {
        if id > self.last {
            return None;
        }
        self.heads().find(|head| head.id >= id).filter(|head| head.id == id && head.state == State::Live)
    }

    /// Marks the live entry at `at` as deleted.
    pub(super) fn mark_deleted(&mut self, at: usize) {
        debug_assert!(self.run[at] & DELETED == 0);
        self.run[at] |= DELETED;
        self.set_counts(self.live - 1, self.deleted + 1);
    }

    /// Removes the deleted entries with IDs above `id`. At least one entry must remain in the block.
    pub(super) fn drop_deleted_above(&mut self, id: Id) {
        *self = self.copy_filtered(|head| head.state == State::Live || head.id <= id);
    }

    /// Returns a copy of the block with only the entries that satisfy `keep`.
    fn copy_filtered(&self, keep: impl Fn(&Head) -> bool) -> Self {
        let mut kept = self.heads().filter(keep).peekable();
        let first = kept.peek().map_or(self.first, |head| head.id);
        let mut block = Self::new(first, self.names(), self.run.len());
        for head in kept {
            let items = &self.run[head.body..head.end];
            block.push(head.id, head.state, head.fields, head.count, packed::items(items), items.len());
        }
        block
    }

    #[inline]
    pub(super) fn entry(&self, head: &Head) -> Entry<'_> {
        let names = match head.fields {
            Fields::Same => Some(self.names_run()),
            Fields::Own => None,
        };
        Entry { id: head.id, count: head.count, names, items: &self.run[head.body..head.end] }
    }

    /// Iterates over the stored entries, including deleted ones, for serialisation.
    pub fn stored(&self) -> impl Iterator<Item = StoredEntry<'_>> {
        self.heads().map(|head| StoredEntry {
            id: head.id,
            state: head.state,
            fields: head.fields,
            count: head.count,
            items: packed::items(&self.run[head.body..head.end]),
        })
    }

    #[cfg(test)]
    pub(super) fn check(&self) {
        let heads: Vec<Head> = self.heads().collect();
        assert_eq!(heads.iter().filter(|head| head.state == State::Live).count(), self.live as usize);
        assert_eq!(heads.len(), (self.live + self.deleted) as usize);
        assert!(heads.is_sorted_by(|a, b| a.id < b.id));
        assert_eq!((heads[0].id, heads[heads.len() - 1].id), (self.first, self.last));
        let last = self.last_head().expect("an entry");
        assert_eq!((last.at, last.end), (heads[heads.len() - 1].at, self.run.len()));
    }
}

/// Returns the encoded size of the first packed element in `run`. Faster than [`packed::first`] if only the size is
/// needed.
#[inline(always)]
fn first_element_bytes(run: &[u8]) -> usize {
    match run[0] {
        short @ 0..=191 => 1 + usize::from(short),
        _ => packed::first(run).map_or(0, |(_, length)| length),
    }
}

#[inline]
fn push_and_get_listpack_size(run: &mut Vec<u8>, item: Item<'_>) -> usize {
    packed::push_item(run, item);
    item_bytes(item)
}

/// Returns an entry's flags in Redis's format.
#[inline]
pub(crate) fn flags(state: State, fields: Fields) -> u8 {
    let state = if state == State::Deleted { DELETED } else { 0 };
    let fields = if fields == Fields::Same { SAME_FIELDS } else { 0 };
    state | fields
}

/// Decodes the flags of a listpack entry. Returns `None` if an unknown bit is set.
pub(crate) fn read_flags(flags: i64) -> Option<(State, Fields)> {
    let flags = u8::try_from(flags).ok().filter(|flags| flags & !FLAGS_MASK == 0)?;
    let state = if flags & DELETED == 0 { State::Live } else { State::Deleted };
    let fields = if flags & SAME_FIELDS == 0 { Fields::Own } else { Fields::Same };
    Some((state, fields))
}

/// An ID relative to its block's first ID, which is how Redis stores it. Both parts wrap around.
#[derive(Clone, Copy)]
pub(crate) struct Delta {
    pub ms: i64,
    pub seq: i64,
}

impl Delta {
    #[inline]
    pub(crate) fn between(base: Id, id: Id) -> Self {
        Self { ms: id.ms.wrapping_sub(base.ms) as i64, seq: id.seq.wrapping_sub(base.seq) as i64 }
    }

    pub(crate) fn from(self, base: Id) -> Id {
        Id::new(base.ms.wrapping_add_signed(self.ms), base.seq.wrapping_add_signed(self.seq))
    }
}

/// A buffer for encoding an entry's head.
struct HeadBuffer {
    room: [u8; MAX_ENTRY_HEAD_BYTES],
    len: usize,
}

impl HeadBuffer {
    #[inline]
    fn new() -> Self {
        Self { room: [0; MAX_ENTRY_HEAD_BYTES], len: 0 }
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        &self.room[..self.len]
    }

    #[inline]
    fn push_id(&mut self, before: Id, id: Id, flags: u8) {
        let later = id.ms - before.ms;
        let step = match (later, id.seq) {
            (0, seq) if seq.wrapping_sub(before.seq) == 1 => IdDelta::NEXT,
            (0, _) => IdDelta::SEQ,
            (_, 0) if later <= u64::from(IdDelta::MAX_INLINE_MS_DELTA) => later as u8,
            (_, 0) => IdDelta::MS,
            (_, _) => IdDelta::MS_SEQ,
        };
        self.room[0] = step << FLAG_BITS | flags;
        self.len = 1;
        match step {
            IdDelta::SEQ => self.varint(id.seq - before.seq),
            IdDelta::MS => self.varint(later),
            IdDelta::MS_SEQ => {
                self.varint(later);
                self.varint(id.seq);
            }
            _ => {}
        }
    }

    #[inline]
    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.room[self.len] = value as u8 | 0x80;
            self.len += 1;
            value >>= 7;
        }
        self.room[self.len] = value as u8;
        self.len += 1;
    }
}

/// An entry of a stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a> {
    pub id: Id,
    count: usize,
    /// The block's field names, or `None` if the entry has its own in `items`.
    names: Option<&'a [u8]>,
    items: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Returns the number of fields.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Iterates over the (field, value) pairs.
    #[inline]
    pub(crate) fn fields(&self) -> EntryFields<'a> {
        EntryFields { names: self.names.map(packed::items), items: packed::items(self.items) }
    }
}

/// An iterator over an entry's (field, value) pairs.
#[derive(Clone, Debug)]
pub(crate) struct EntryFields<'a> {
    names: Option<Items<'a>>,
    items: Items<'a>,
}

impl<'a> Iterator for EntryFields<'a> {
    type Item = (Item<'a>, Item<'a>);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        let name = match &mut self.names {
            Some(names) => names.next()?,
            None => self.items.next()?,
        };
        Some((name, self.items.next()?))
    }
}

impl Relocate for Block {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        self.run.relocate(mover)
    }
}
