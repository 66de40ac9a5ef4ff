//! The compact encodings of small sets: sorted integers (`intset`), or a packed list of members (`listpack`).
//!
//! The first byte selects the encoding:
//!
//! | first byte | rest |
//! |---|---|
//! | 1 | listpack: the member count (2 bytes, little endian), then the members as a packed run, oldest first |
//! | 2, 4, 8 | intset: integers of that many bytes each, little endian, ascending |
//!
//! Invariants
//! - Each member appears once. An empty set is valid but never stored.
//! - As in Redis, all integers have the same width: the largest that any member has ever needed.
//! - Conversions between encodings follow Redis 7.2 (`t_set.c`).
//!
//! The bytes come from this process and are trusted.

use crate::types::packed::{self, Item, Items};

const LISTPACK_TAG: u8 = 1;
/// Size of a listpack's header: the encoding byte and the count.
const LISTPACK_HEADER_BYTES: usize = 3;
const INTSET_HEADER_BYTES: usize = 1;
const MIN_INT_WIDTH: u8 = 2;
/// The largest count that a listpack's header can hold.
const MAX_LISTPACK_LEN: usize = u16::MAX as usize;

/// The size limits of compact sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of members in an intset (`set-max-intset-entries`).
    pub intset_entries: usize,
    /// The maximum number of members in a listpack (`set-max-listpack-entries`).
    pub listpack_entries: usize,
    /// The maximum length in bytes of a listpack member (`set-max-listpack-value`).
    pub listpack_value: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { intset_entries: 512, listpack_entries: 128, listpack_value: 64 }
    }
}

/// The result of adding a member to a compact set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AddResult {
    Added,
    Present,
    /// The member is absent, and adding it would exceed the compact encoding's limits. The set is unchanged.
    NeedsFull,
}

/// An empty intset.
pub(crate) const EMPTY_INTSET: [u8; INTSET_HEADER_BYTES] = [MIN_INT_WIDTH];

/// An empty listpack.
pub(crate) const EMPTY_LISTPACK: [u8; LISTPACK_HEADER_BYTES] = [LISTPACK_TAG, 0, 0];

/// Creates an empty intset.
pub(crate) fn intset() -> Vec<u8> {
    EMPTY_INTSET.to_vec()
}

/// Creates an empty listpack.
pub(crate) fn list() -> Vec<u8> {
    EMPTY_LISTPACK.to_vec()
}

/// Returns the encoding name that OBJECT ENCODING reports.
pub(crate) fn encoding(set: &[u8]) -> &'static str {
    if is_listpack(set) { "listpack" } else { "intset" }
}

/// Returns whether the set is an intset rather than a listpack.
#[inline]
pub(crate) fn is_intset(set: &[u8]) -> bool {
    !is_listpack(set)
}

#[inline]
fn is_listpack(set: &[u8]) -> bool {
    set[0] == LISTPACK_TAG
}

/// Returns the number of members.
#[inline]
pub(crate) fn len(set: &[u8]) -> usize {
    match set[0] {
        LISTPACK_TAG => usize::from(u16::from_le_bytes([set[1], set[2]])),
        width => (set.len() - INTSET_HEADER_BYTES) / usize::from(width),
    }
}

fn set_list_len(set: &mut [u8], len: usize) {
    set[1..LISTPACK_HEADER_BYTES].copy_from_slice(&(len as u16).to_le_bytes());
}

/// Returns an intset's integer width in bytes, and its integers in ascending order, little endian.
pub(crate) fn integer_bytes(set: &[u8]) -> (u8, &[u8]) {
    debug_assert!(is_intset(set));
    (set[0], &set[INTSET_HEADER_BYTES..])
}

/// Returns the integer at `index` of an intset.
#[inline]
fn integer(set: &[u8], index: usize) -> i64 {
    let width = usize::from(set[0]);
    let bytes = &set[INTSET_HEADER_BYTES + index * width..];
    let known = "an intset holds whole integers";
    match width {
        2 => i64::from(i16::from_le_bytes(*bytes.first_chunk().expect(known))),
        4 => i64::from(i32::from_le_bytes(*bytes.first_chunk().expect(known))),
        _ => i64::from_le_bytes(*bytes.first_chunk().expect(known)),
    }
}

/// Binary-searches an intset. Returns the integer's index, or `Err` with its insertion point.
#[inline]
fn search(set: &[u8], wanted: i64) -> Result<usize, usize> {
    let (mut start, mut count) = (0, len(set));
    // Branchless search: `start` ends at the last integer that is not greater than `wanted`.
    while count > 1 {
        let half = count / 2;
        start = if integer(set, start + half) <= wanted { start + half } else { start };
        count -= half;
    }
    if count == 0 {
        return Err(0);
    }
    match integer(set, start).cmp(&wanted) {
        std::cmp::Ordering::Equal => Ok(start),
        std::cmp::Ordering::Less => Err(start + 1),
        std::cmp::Ordering::Greater => Err(start),
    }
}

/// Returns the byte range of a member in a listpack.
#[inline]
fn find_in_listpack(set: &[u8], wanted: Item<'_>) -> Option<std::ops::Range<usize>> {
    let mut at = LISTPACK_HEADER_BYTES;
    while let Some((item, length)) = packed::first(&set[at..]) {
        if item.is_same(wanted) {
            return Some(at..at + length);
        }
        at += length;
    }
    None
}

/// Returns the byte range of a member.
#[inline]
fn find(set: &[u8], member: Item<'_>) -> Option<std::ops::Range<usize>> {
    if is_listpack(set) {
        return find_in_listpack(set, member);
    }
    let Item::Int(number) = member else { return None };
    Some(integer_range(set, search(set, number).ok()?))
}

fn integer_range(set: &[u8], index: usize) -> std::ops::Range<usize> {
    let width = usize::from(set[0]);
    let at = INTSET_HEADER_BYTES + index * width;
    at..at + width
}

#[inline]
pub(crate) fn contains(set: &[u8], member: Item<'_>) -> bool {
    find(set, member).is_some()
}

/// Adds a member if the set can stay compact. The first non-integer converts an intset to a listpack.
pub(crate) fn add(set: &mut Vec<u8>, member: Item<'_>, limits: &Limits) -> AddResult {
    match member {
        _ if is_listpack(set) => add_to_listpack(set, member, limits),
        Item::Int(number) => add_integer(set, number, limits),
        Item::Str(_) => {
            let most_text = longest_integer_text_len(set);
            if !fits_in_listpack(len(set), member.text_len().max(most_text), limits) {
                return AddResult::NeedsFull;
            }
            *set = intset_to_listpack(set);
            append(set, member);
            AddResult::Added
        }
    }
}

/// Returns whether a listpack with `len` members can take another one of length `text_len`.
fn fits_in_listpack(len: usize, text_len: usize, limits: &Limits) -> bool {
    len < limits.listpack_entries.min(MAX_LISTPACK_LEN) && text_len <= limits.listpack_value
}

fn add_to_listpack(set: &mut Vec<u8>, member: Item<'_>, limits: &Limits) -> AddResult {
    if find_in_listpack(set, member).is_some() {
        return AddResult::Present;
    }
    if !fits_in_listpack(len(set), member.text_len(), limits) {
        return AddResult::NeedsFull;
    }
    append(set, member);
    AddResult::Added
}

/// Appends a member to a listpack.
fn append(set: &mut Vec<u8>, member: Item<'_>) {
    packed::push_item(set, member);
    let added = len(set) + 1;
    set_list_len(set, added);
}

fn add_integer(set: &mut Vec<u8>, number: i64, limits: &Limits) -> AddResult {
    let Err(index) = search(set, number) else { return AddResult::Present };
    if len(set) >= limits.intset_entries {
        return AddResult::NeedsFull;
    }
    let width = width_of(number);
    if width > set[0] {
        *set = copy_with_wider_integers(set, width);
    }
    let range = integer_range(set, index);
    let bytes = number.to_le_bytes();
    let (old_len, width) = (set.len(), range.len());
    set.extend_from_slice(&bytes[..width]);
    set.copy_within(range.start..old_len, range.end);
    set[range].copy_from_slice(&bytes[..width]);
    AddResult::Added
}

fn width_of(number: i64) -> u8 {
    if i16::try_from(number).is_ok() {
        2
    } else if i32::try_from(number).is_ok() {
        4
    } else {
        8
    }
}

/// Returns a copy of an intset with a larger integer width.
fn copy_with_wider_integers(set: &[u8], width: u8) -> Vec<u8> {
    let count = len(set);
    let mut wide = Vec::with_capacity(INTSET_HEADER_BYTES + (count + 1) * usize::from(width));
    wide.push(width);
    for index in 0..count {
        wide.extend_from_slice(&integer(set, index).to_le_bytes()[..usize::from(width)]);
    }
    wide
}

/// Returns the longest decimal length of any integer in an intset. Only the minimum and the maximum need to be checked.
fn longest_integer_text_len(set: &[u8]) -> usize {
    let Some(last) = len(set).checked_sub(1) else { return 0 };
    [0, last].map(|index| Item::Int(integer(set, index)).text_len()).into_iter().max().unwrap_or(0)
}

/// Converts an intset to a listpack. The caller has checked the limits.
fn intset_to_listpack(set: &[u8]) -> Vec<u8> {
    let mut list = list();
    members(set).for_each(|member| packed::push_item(&mut list, member));
    set_list_len(&mut list, len(set));
    list
}

/// Converts a listpack that holds only integers to an intset, as Redis does for the result of SINTERSTORE. Leaves other
/// sets unchanged.
pub(crate) fn convert_to_intset_if_possible(set: &mut Vec<u8>, limits: &Limits) {
    if !is_listpack(set) || len(set) > limits.intset_entries {
        return;
    }
    let mut integers = Vec::with_capacity(len(set));
    for member in members(set) {
        let Item::Int(number) = member else { return };
        integers.push(number);
    }
    integers.sort_unstable();
    let width = integers.iter().map(|number| width_of(*number)).max().unwrap_or(MIN_INT_WIDTH);
    set.clear();
    set.push(width);
    integers.iter().for_each(|number| set.extend_from_slice(&number.to_le_bytes()[..usize::from(width)]));
}

/// Removes a member, and returns whether it was present.
pub(crate) fn remove(set: &mut Vec<u8>, member: Item<'_>) -> bool {
    let Some(range) = find(set, member) else { return false };
    remove_range(set, range);
    true
}

fn remove_range(set: &mut Vec<u8>, range: std::ops::Range<usize>) {
    if is_listpack(set) {
        let left = len(set) - 1;
        set_list_len(set, left);
    }
    set.drain(range);
}

/// Returns the member at `index`, in the order of [`members`]. Takes linear time for a listpack.
pub(crate) fn nth(set: &[u8], index: usize) -> Option<Item<'_>> {
    if is_listpack(set) {
        packed::items(&set[LISTPACK_HEADER_BYTES..]).nth(index)
    } else {
        (index < len(set)).then(|| Item::Int(integer(set, index)))
    }
}

/// Removes the member at `index`, and returns whether there was one.
pub(crate) fn remove_nth(set: &mut Vec<u8>, index: usize) -> bool {
    if index >= len(set) {
        return false;
    }
    let range = if is_listpack(set) {
        let mut items = packed::items(&set[LISTPACK_HEADER_BYTES..]);
        // Sum the sizes of the preceding members, leaving the iterator at the target.
        let start = items.by_ref().take(index).map(|item| item.encoded_len()).sum::<usize>() + LISTPACK_HEADER_BYTES;
        start..start + items.next().map_or(0, Item::encoded_len)
    } else {
        integer_range(set, index)
    };
    remove_range(set, range);
    true
}

/// Keeps only the members that satisfy `keep`, in one pass.
pub(crate) fn retain(set: &mut Vec<u8>, mut keep: impl FnMut(Item<'_>) -> bool) {
    let start = if is_listpack(set) { LISTPACK_HEADER_BYTES } else { INTSET_HEADER_BYTES };
    let (mut read, mut write, mut kept) = (start, start, 0);
    while let Some((item, length)) = member_at(set, read) {
        if keep(item) {
            set.copy_within(read..read + length, write);
            write += length;
            kept += 1;
        }
        read += length;
    }
    set.truncate(write);
    if is_listpack(set) {
        set_list_len(set, kept);
    }
}

/// Returns the member at byte `offset` and its encoded size.
fn member_at(set: &[u8], offset: usize) -> Option<(Item<'_>, usize)> {
    if is_listpack(set) {
        return packed::first(&set[offset..]);
    }
    let width = usize::from(set[0]);
    let index = (offset - INTSET_HEADER_BYTES) / width;
    (index < len(set)).then(|| (Item::Int(integer(set, index)), width))
}

/// An iterator over the members: ascending for an intset, oldest first for a listpack.
#[derive(Clone, Debug)]
pub(crate) enum Members<'a> {
    Integers { set: &'a [u8], next: usize },
    List(Items<'a>),
}

pub(crate) fn members(set: &[u8]) -> Members<'_> {
    if is_listpack(set) {
        Members::List(packed::items(&set[LISTPACK_HEADER_BYTES..]))
    } else {
        Members::Integers { set, next: 0 }
    }
}

impl<'a> Iterator for Members<'a> {
    type Item = Item<'a>;

    #[inline]
    fn next(&mut self) -> Option<Item<'a>> {
        match self {
            Self::List(items) => items.next(),
            Self::Integers { set, next } => {
                let number = (*next < len(set)).then(|| integer(set, *next))?;
                *next += 1;
                Some(Item::Int(number))
            }
        }
    }
}
