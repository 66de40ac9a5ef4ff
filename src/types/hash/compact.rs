//! The compact encoding of a hash: alternating fields and values in a packed run.
//!
//! | bytes | content |
//! |---|---|
//! | 0 | header: bit 0 is set if expiries are stored; the rest is the field count, saturating at [`MAX_HEADER_COUNT`] |
//! | 1 .. 9 | only if expiries are stored: the earliest expiry, little endian, or [`NEVER`] |
//! | rest | the run; if expiries are stored, an integer expiry (0 for none) follows each value |
//!
//! Invariants
//! - Each field appears once, and fields are in insertion order.
//! - The count and the earliest expiry are exact.
//! - Once a hash stores expiries it keeps doing so, like Redis's `listpackex`.
//!
//! Reads work in place. Writes modify a copy that the caller stores as the new value, and one copy serves all fields of
//! a command. [`EMPTY`] is the starting point for a new hash and is never stored. `commands/hash/draft.rs` decides when
//! to convert to the full encoding.

use std::cell::Cell;

use super::{FieldState, Ttl, clamp_expiry, is_live};
use crate::types::packed::{self, Item};

/// A hash without fields.
pub(crate) const EMPTY: &[u8] = &[0];

const HAS_EXPIRIES_FLAG: u8 = 1;
const COUNT_SHIFT: u32 = 1;
/// The largest field count that the header can store. If the header holds this value, the real count is found by
/// scanning the fields.
const MAX_HEADER_COUNT: usize = 127;
const HEAD_BYTES: usize = 1;
const EARLIEST_EXPIRY_BYTES: usize = 8;
/// The number of new fields after which a command is likely to add many more.
const ADDED_BEFORE_FILTER: usize = 6;
const FILTER_WORDS: usize = 8;
const NEVER: u64 = u64::MAX;
const NO_EXPIRY: Item<'static> = Item::Int(0);

/// A stored field, which may have expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Field<'a> {
    pub name: Item<'a>,
    pub value: Item<'a>,
    pub expire_at_ms: Option<u64>,
}

impl Field<'_> {
    pub(crate) fn is_live(&self, now_ms: u64) -> bool {
        is_live(self.expire_at_ms, now_ms)
    }
}

/// Returns whether the hash stores expiries, in which case OBJECT ENCODING reports `listpackex` instead of `listpack`.
#[inline]
pub(crate) fn keeps_expiries(bytes: &[u8]) -> bool {
    bytes[0] & HAS_EXPIRIES_FLAG != 0
}

#[inline]
fn first_field_offset(bytes: &[u8]) -> usize {
    if keeps_expiries(bytes) { HEAD_BYTES + EARLIEST_EXPIRY_BYTES } else { HEAD_BYTES }
}

/// Returns the number of fields, including expired ones that have not been removed.
pub(crate) fn len(bytes: &[u8]) -> usize {
    match usize::from(bytes[0] >> COUNT_SHIFT) {
        MAX_HEADER_COUNT => {
            packed::items(&bytes[first_field_offset(bytes)..]).count() / (2 + usize::from(keeps_expiries(bytes)))
        }
        count => count,
    }
}

/// Encodes distinct fields without expiries, which take at most about `max_bytes`.
pub(super) fn of_pairs<'a>(pairs: impl Iterator<Item = &'a super::Pair>, max_bytes: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(max_bytes);
    bytes.extend_from_slice(EMPTY);
    let mut len = 0;
    for pair in pairs {
        packed::push(&mut bytes, pair.field());
        packed::push(&mut bytes, pair.value());
        len += 1;
    }
    set_len(&mut bytes, len);
    bytes
}

fn set_len(bytes: &mut [u8], len: usize) {
    bytes[0] = bytes[0] & HAS_EXPIRIES_FLAG | (len.min(MAX_HEADER_COUNT) as u8) << COUNT_SHIFT;
}

/// Returns the earliest field expiry, which is in the past if an expired field has not been removed.
pub(crate) fn earliest_expiry(bytes: &[u8]) -> Option<u64> {
    if !keeps_expiries(bytes) {
        return None;
    }
    let earliest = bytes[HEAD_BYTES..].first_chunk().map_or(NEVER, |earliest| u64::from_le_bytes(*earliest));
    (earliest != NEVER).then_some(earliest)
}

fn set_earliest_expiry(bytes: &mut [u8], earliest: Option<u64>) {
    let earliest = earliest.unwrap_or(NEVER).to_le_bytes();
    bytes[HEAD_BYTES..HEAD_BYTES + EARLIEST_EXPIRY_BYTES].copy_from_slice(&earliest);
}

/// Returns the element at offset `at` and its end offset.
#[inline(always)]
fn element(bytes: &[u8], at: usize) -> (Item<'_>, usize) {
    match packed::first(&bytes[at..]) {
        Some((item, length)) => (item, at + length),
        None => unreachable!("a compact hash ends within a field"),
    }
}

fn expiry_of(item: Item<'_>) -> Option<u64> {
    match item {
        Item::Int(at_ms) => u64::try_from(at_ms).ok().filter(|at_ms| *at_ms != 0),
        Item::Str(_) => unreachable!("an expiry is an integer"),
    }
}

fn expiry_item(expire_at_ms: Option<u64>) -> Item<'static> {
    expire_at_ms.map_or(NO_EXPIRY, |at_ms| Item::Int(at_ms as i64))
}

/// An iterator over all fields, including expired ones.
#[derive(Clone, Debug)]
pub(crate) struct Fields<'a> {
    bytes: &'a [u8],
    at: usize,
}

pub(crate) fn fields(bytes: &[u8]) -> Fields<'_> {
    Fields { bytes, at: first_field_offset(bytes) }
}

impl<'a> Iterator for Fields<'a> {
    type Item = Field<'a>;

    #[inline]
    fn next(&mut self) -> Option<Field<'a>> {
        if self.at == self.bytes.len() {
            return None;
        }
        let (name, value_at) = element(self.bytes, self.at);
        let (value, end) = element(self.bytes, value_at);
        self.at = end;
        let mut expire_at_ms = None;
        if keeps_expiries(self.bytes) {
            let (expiry, end) = element(self.bytes, end);
            expire_at_ms = expiry_of(expiry);
            self.at = end;
        }
        Some(Field { name, value, expire_at_ms })
    }
}

/// The byte offsets of a field's parts.
#[derive(Clone, Copy)]
struct FieldOffsets {
    start: usize,
    value: usize,
    value_end: usize,
    end: usize,
}

impl FieldOffsets {
    fn field_state(self, bytes: &[u8]) -> FieldState {
        let expiry = (self.end > self.value_end).then(|| element(bytes, self.value_end).0);
        FieldState { expire_at_ms: expiry.and_then(expiry_of) }
    }
}

/// Finds and changes the fields of one hash. Each search starts at the previous result and wraps around, so a command
/// that names fields in their stored order reads the hash once. The hash must change only through its cursor.
#[derive(Default)]
pub(crate) struct Cursor {
    /// The offset of a field or of the end. It is 0 before the first search.
    at: Cell<usize>,
    /// The number of fields that the cursor has added.
    added: Cell<usize>,
    /// One bit for each name in the hash, once [`ADDED_BEFORE_FILTER`] fields have been added. A new name then rarely
    /// needs a search.
    filter: [Cell<u64>; FILTER_WORDS],
}

impl Cursor {
    fn filter_bit(&self, name: &[u8]) -> (&Cell<u64>, u64) {
        let hash = rapidhash::v3::rapidhash_v3(name) as usize;
        (&self.filter[hash / 64 % FILTER_WORDS], 1 << (hash % 64))
    }

    fn is_certainly_new(&self, name: &[u8]) -> bool {
        self.added.get() >= ADDED_BEFORE_FILTER && {
            let (word, bit) = self.filter_bit(name);
            word.get() & bit == 0
        }
    }

    fn note_added(&self, bytes: &[u8], name: &[u8]) {
        let mark = |name: &[u8]| {
            let (word, bit) = self.filter_bit(name);
            word.set(word.get() | bit);
        };
        self.added.set(self.added.get() + 1);
        match self.added.get() {
            ..ADDED_BEFORE_FILTER => {}
            ADDED_BEFORE_FILTER => fields(bytes).for_each(|field| mark(field.name.text(&mut [0; _]))),
            _ => mark(name),
        }
    }

    fn find(&self, bytes: &[u8], field: &[u8]) -> Option<FieldOffsets> {
        let (wanted, expiring, first) = (Item::of(field), keeps_expiries(bytes), first_field_offset(bytes));
        let from = self.at.get().max(first);
        for (mut start, until) in [(from, bytes.len()), (first, from)] {
            while start < until {
                let (name, value) = element(bytes, start);
                let value_end = element(bytes, value).1;
                let end = if expiring { element(bytes, value_end).1 } else { value_end };
                if name.is_same(wanted) {
                    self.at.set(start);
                    return Some(FieldOffsets { start, value, value_end, end });
                }
                start = end;
            }
        }
        None
    }

    /// Returns the field's value if it exists and has not expired.
    #[inline]
    pub(crate) fn get<'a>(&self, bytes: &'a [u8], field: &[u8], now_ms: u64) -> Option<Item<'a>> {
        let spot = self.find(bytes, field)?;
        is_live(spot.field_state(bytes).expire_at_ms, now_ms).then(|| element(bytes, spot.value).0)
    }

    /// Returns the field's state even if it has expired, or `None` if it is absent.
    pub(crate) fn field_state(&self, bytes: &[u8], field: &[u8]) -> Option<FieldState> {
        self.find(bytes, field).map(|spot| spot.field_state(bytes))
    }

    /// Sets a field, and returns its previous state or `None` if it is new. As in Redis, an expired field counts as
    /// existing.
    pub(crate) fn set(&self, bytes: &mut Vec<u8>, field: &[u8], value: &[u8], ttl: Ttl) -> Option<FieldState> {
        let found = if self.is_certainly_new(field) { None } else { self.find(bytes, field) };
        let Some(spot) = found else {
            self.at.set(bytes.len());
            push(bytes, field, value, None);
            self.note_added(bytes, field);
            return None;
        };
        let prior = spot.field_state(bytes);
        if prior.expire_at_ms.is_some() && ttl == Ttl::Drop {
            replace_element(bytes, spot.value_end, spot.end, NO_EXPIRY);
            self.on_expiry_removed(bytes, prior);
        }
        replace_element(bytes, spot.value, spot.value_end, Item::of(value));
        Some(prior)
    }

    /// Removes a field and returns its previous state.
    pub(crate) fn delete(&self, bytes: &mut Vec<u8>, field: &[u8]) -> Option<FieldState> {
        let spot = self.find(bytes, field)?;
        let (prior, len) = (spot.field_state(bytes), len(bytes));
        bytes.drain(spot.start..spot.end);
        set_len(bytes, len - 1);
        self.on_expiry_removed(bytes, prior);
        Some(prior)
    }

    /// Sets or clears a field's expiry. Returns its previous state, or `None` if it is absent.
    pub(crate) fn set_expiry(
        &self,
        bytes: &mut Vec<u8>,
        field: &[u8],
        expire_at_ms: Option<u64>,
    ) -> Option<FieldState> {
        let expire_at_ms = clamp_expiry(expire_at_ms);
        let mut spot = self.find(bytes, field)?;
        let before = spot.field_state(bytes);
        if before.expire_at_ms == expire_at_ms {
            return Some(before);
        }
        if !keeps_expiries(bytes) {
            convert_to_expiry_layout(bytes);
            self.at.set(0);
            spot = self.find(bytes, field)?;
        }
        replace_element(bytes, spot.value_end, spot.end, expiry_item(expire_at_ms));
        self.on_expiry_removed(bytes, before);
        lower_earliest_expiry(bytes, expire_at_ms);
        Some(before)
    }

    /// Updates the earliest expiry after the current field's expiry was removed or replaced.
    fn on_expiry_removed(&self, bytes: &mut [u8], prior: FieldState) {
        let Some(removed) = prior.expire_at_ms.filter(|at_ms| Some(*at_ms) == earliest_expiry(bytes)) else { return };
        let at = self.at.get();
        let around = Fields { bytes, at }.chain(fields(&bytes[..at]));
        let mut earliest = NEVER;
        for at_ms in around.filter_map(|field| field.expire_at_ms) {
            earliest = earliest.min(at_ms);
            // Fields that were written together expire together, so this is usually the next one.
            if earliest <= removed {
                break;
            }
        }
        set_earliest_expiry(bytes, Some(earliest));
    }
}

/// Returns the field's value if it exists and has not expired.
#[inline]
pub(crate) fn get<'a>(bytes: &'a [u8], field: &[u8], now_ms: u64) -> Option<Item<'a>> {
    Cursor::default().get(bytes, field, now_ms)
}

#[cfg(test)]
pub(crate) fn contains(bytes: &[u8], field: &[u8], now_ms: u64) -> bool {
    field_state(bytes, field).is_some_and(|prior| prior.is_live(now_ms))
}

/// Returns the field's state even if it has expired, or `None` if it is absent.
pub(crate) fn field_state(bytes: &[u8], field: &[u8]) -> Option<FieldState> {
    Cursor::default().field_state(bytes, field)
}

/// Returns a random unexpired field. `random` is 64 random bits.
pub(crate) fn random(bytes: &[u8], random: u64, now_ms: u64) -> Option<Field<'_>> {
    let pick = |among: usize| ((u128::from(random) * among as u128) >> 64) as usize;
    let live = || fields(bytes).filter(|field| field.is_live(now_ms));
    if is_live(earliest_expiry(bytes), now_ms) {
        return fields(bytes).nth(pick(len(bytes)));
    }
    live().nth(pick(live().count()))
}

/// Appends a field that is absent. Use this for bulk loading.
pub(crate) fn push(bytes: &mut Vec<u8>, field: &[u8], value: &[u8], expire_at_ms: Option<u64>) {
    let expire_at_ms = clamp_expiry(expire_at_ms);
    if expire_at_ms.is_some() {
        convert_to_expiry_layout(bytes);
        lower_earliest_expiry(bytes, expire_at_ms);
    }
    // The count in the header saturates at `MAX_HEADER_COUNT`, so it can be incremented without counting the fields.
    let known = usize::from(bytes[0] >> COUNT_SHIFT);
    set_len(bytes, known + 1);
    packed::push(bytes, field);
    packed::push(bytes, value);
    if keeps_expiries(bytes) {
        packed::push_item(bytes, expiry_item(expire_at_ms));
    }
}

/// Removes all expired fields, and calls `removed` with each name before the field is removed. Returns the number of
/// fields removed.
pub(crate) fn expire(bytes: &mut Vec<u8>, now_ms: u64, mut removed: impl FnMut(Item<'_>)) -> usize {
    if is_live(earliest_expiry(bytes), now_ms) {
        return 0;
    }
    let (len, mut gone, mut kept_to) = (len(bytes), 0, first_field_offset(bytes));
    let mut at = kept_to;
    while at < bytes.len() {
        let mut rest = Fields { bytes, at };
        let Some(field) = rest.next() else { break };
        let end = rest.at;
        if field.is_live(now_ms) {
            bytes.copy_within(at..end, kept_to);
            kept_to += end - at;
        } else {
            removed(field.name);
            gone += 1;
        }
        at = end;
    }
    bytes.truncate(kept_to);
    set_len(bytes, len - gone);
    recompute_earliest_expiry(bytes);
    gone
}

/// Replaces the element at `start..end` with `item`.
fn replace_element(bytes: &mut Vec<u8>, start: usize, end: usize, item: Item<'_>) {
    let (old, new, before) = (end - start, item.encoded_len(), bytes.len());
    // Encode the new item at the end of the buffer, as temporary storage. If it is longer than the old item, the
    // elements after it shift towards the end, so first move the encoded item out of their way.
    packed::push_item(bytes, item);
    let mut from = before;
    if new > old {
        from = before + new - old;
        bytes.resize(from + new, 0);
        bytes.copy_within(before..before + new, from);
    }
    if new != old {
        bytes.copy_within(end..before, start + new);
    }
    bytes.copy_within(from..from + new, start);
    bytes.truncate(before + new - old);
}

/// Converts the hash to the layout that stores expiries.
fn convert_to_expiry_layout(bytes: &mut Vec<u8>) {
    if keeps_expiries(bytes) {
        return;
    }
    let head_bytes = HEAD_BYTES + EARLIEST_EXPIRY_BYTES;
    let mut expiring = Vec::with_capacity(bytes.len() + head_bytes + len(bytes) * NO_EXPIRY.encoded_len());
    expiring.push(bytes[0] | HAS_EXPIRIES_FLAG);
    expiring.extend_from_slice(&NEVER.to_le_bytes());
    let mut rest = fields(bytes);
    let mut at = rest.at;
    while rest.next().is_some() {
        expiring.extend_from_slice(&bytes[at..rest.at]);
        packed::push_item(&mut expiring, NO_EXPIRY);
        at = rest.at;
    }
    *bytes = expiring;
}

fn lower_earliest_expiry(bytes: &mut [u8], expire_at_ms: Option<u64>) {
    let earliest = earliest_expiry(bytes).unwrap_or(NEVER);
    if expire_at_ms.is_some_and(|at_ms| at_ms < earliest) {
        set_earliest_expiry(bytes, expire_at_ms);
    }
}

fn recompute_earliest_expiry(bytes: &mut [u8]) {
    let earliest = fields(bytes).filter_map(|field| field.expire_at_ms).min();
    set_earliest_expiry(bytes, earliest);
}
