//! The compact encoding of a sorted set: a packed run of alternating names and scores, in sort order.
//!
//! An integral score is an integer item. Any other score is a string item with the double's big-endian bytes, without
//! trailing zero bytes. If those would parse as an integer's text, the item is a marker byte and all eight bytes
//! instead.
//!
//! Invariants
//! - Entries are in [`Probe`] order, and each name appears once.
//! - A run is within [`Limits`] when written. Limits can be lowered later, so readers accept any number of entries.
//!
//! Read functions take the run. Write functions append the new run to `out`.

use std::ops::Range;

use super::Change;
use super::order::{LexBound, Probe, ScoreBound, score_key};
use crate::types::packed::{self, Item, MAX_INTEGER_TEXT};

/// The size limits of a compact sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// `zset-max-listpack-entries`.
    pub entries: usize,
    /// `zset-max-listpack-value`: the maximum length of a name.
    pub value: usize,
}

impl Limits {
    pub const REDIS: Self = Self { entries: 128, value: 64 };

    /// Returns whether a set can stay compact with `len` elements, including a new one called `name`.
    pub fn admit(self, len: usize, name: &[u8]) -> bool {
        len <= self.entries && name.len() <= self.value
    }
}

/// The largest absolute score that is stored as an integer. Above it, doubles cannot represent every integer, and
/// storing the double's bytes is usually shorter.
const MAX_INTEGER_SCORE: f64 = (1u64 << 53) as f64;
/// The byte that precedes a score if all eight bytes of the double are stored. That form is used if the shortened bytes
/// would be mistaken for a decimal integer.
const FULL_SCORE_MARKER: u8 = u8::MAX;
/// The number of entry offsets that reverse iteration collects at a time, in an array on the stack.
const REVERSE_BATCH_LEN: usize = 128;

/// A name and its score.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Entry<'a> {
    pub name: Item<'a>,
    pub score: f64,
}

impl Entry<'_> {
    /// Returns whether the entry sorts before `probe`.
    fn is_before(&self, probe: &Probe<'_>) -> bool {
        let score = score_key(self.score);
        score < probe.score || score == probe.score && self.with_name(|name| name < probe.name)
    }

    fn with_name<R>(&self, of: impl FnOnce(&[u8]) -> R) -> R {
        match self.name {
            Item::Str(name) => of(name),
            Item::Int(_) => of(self.name.text(&mut [0; MAX_INTEGER_TEXT])),
        }
    }
}

/// Appends an entry, which must sort after all existing ones.
pub(crate) fn push(out: &mut Vec<u8>, score: f64, name: &[u8]) {
    packed::push(out, name);
    push_score(out, score);
}

/// Returns whether the compact encoding stores `score` exactly, which it does for all but negative zero.
pub(crate) fn keeps(score: f64) -> bool {
    score.to_bits() != (-0.0f64).to_bits()
}

fn push_score(out: &mut Vec<u8>, score: f64) {
    let whole = score as i64;
    // As in Redis, negative zero becomes the integer 0. Only the full encoding keeps its sign.
    if score.abs() <= MAX_INTEGER_SCORE && whole as f64 == score {
        return packed::push_item(out, Item::Int(whole));
    }
    let bytes = score.to_bits().to_be_bytes();
    let used = 8 - score.to_bits().trailing_zeros() as usize / 8;
    if packed::parse_canonical(&bytes[..used]).is_none() {
        return packed::push_item(out, Item::Str(&bytes[..used]));
    }
    let mut full = [FULL_SCORE_MARKER; 9];
    full[1..].copy_from_slice(&bytes);
    packed::push_item(out, Item::Str(&full));
}

#[inline]
fn score_of(item: Item<'_>) -> f64 {
    match item {
        Item::Int(whole) => whole as f64,
        Item::Str(bytes) => {
            let shortened = || bytes.iter().rev().fold(0, |bits, byte| bits >> 8 | u64::from(*byte) << 56);
            f64::from_bits(bytes.last_chunk().map_or_else(shortened, |all| u64::from_be_bytes(*all)))
        }
    }
}

/// An iterator over the entries of a compact sorted set.
#[derive(Clone, Debug)]
pub(crate) struct Entries<'a> {
    items: packed::Items<'a>,
}

impl Entries<'_> {
    /// Returns the byte offset of the next entry in the compact sorted set.
    #[inline]
    fn offset(&self) -> usize {
        self.items.offset()
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Entry<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Entry<'a>> {
        let name = self.items.next()?;
        let score = score_of(self.items.next()?);
        Some(Entry { name, score })
    }
}

/// Iterates over all entries in ascending order.
#[inline]
pub(crate) fn entries(run: &[u8]) -> Entries<'_> {
    Entries { items: packed::items(run) }
}

/// Returns the number of entries.
pub(crate) fn len(run: &[u8]) -> usize {
    packed::items(run).count() / 2
}

/// Returns the rank and score of `name`.
pub(crate) fn find(run: &[u8], name: &[u8]) -> Option<(usize, f64)> {
    let name = Item::of(name);
    let mut items = packed::items(run);
    let mut rank = 0;
    // Decode only the score of the matching entry.
    while let (Some(item), Some(score)) = (items.next(), items.next()) {
        if item.is_same(name) {
            return Some((rank, score_of(score)));
        }
        rank += 1;
    }
    None
}

/// Returns the entry at `rank`.
pub(crate) fn get(run: &[u8], rank: usize) -> Option<Entry<'_>> {
    entries(run).nth(rank)
}

/// Sets the score of `name`. Writes the updated set to `out` only if something changes.
pub(crate) fn insert(run: &[u8], score: f64, name: &[u8], out: &mut Vec<u8>) -> Change {
    let item = Item::of(name);
    let probe = Probe::of(score, name);
    let (mut old, mut place) = (None, run.len());
    let mut walk = entries(run);
    loop {
        let from = walk.offset();
        let Some(entry) = walk.next() else { break };
        if entry.name.is_same(item) {
            old = Some((from..walk.offset(), entry.score));
        } else if place == run.len() && !entry.is_before(&probe) {
            place = from;
        }
        if old.is_some() && place < run.len() {
            break;
        }
    }
    match old {
        None => {
            out.extend_from_slice(&run[..place]);
            push(out, score, name);
            out.extend_from_slice(&run[place..]);
            Change::Added(score)
        }
        Some((_, from)) if from == score => Change::None(Some(from)),
        Some((old, from)) => {
            if place <= old.start {
                out.extend_from_slice(&run[..place]);
                push(out, score, name);
                out.extend_from_slice(&run[place..old.start]);
                out.extend_from_slice(&run[old.end..]);
            } else {
                out.extend_from_slice(&run[..old.start]);
                out.extend_from_slice(&run[old.end..place]);
                push(out, score, name);
                out.extend_from_slice(&run[place..]);
            }
            Change::Moved { from, to: score }
        }
    }
}

/// The result of [`update`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Update {
    Done(Change),
    /// Adding the name would exceed the limits, so the set must be converted to the full encoding.
    NeedsFull,
}

/// Calls `decide` with the current score of `name`, and stores the score that it returns. Nothing changes if `decide`
/// returns `None` or the same score. Writes the updated set to `out` only if something changes.
pub(crate) fn update(
    run: &[u8],
    name: &[u8],
    limits: Limits,
    decide: impl FnOnce(Option<f64>) -> Option<f64>,
    out: &mut Vec<u8>,
) -> Update {
    let item = Item::of(name);
    let mut items = packed::items(run);
    let (mut old, mut len) = (None, 0);
    while let (Some(name), Some(score)) = (items.next(), items.next()) {
        if name.is_same(item) {
            old = Some(score_of(score));
            break;
        }
        len += 1;
    }
    match decide(old).filter(|score| Some(*score) != old) {
        None => Update::Done(Change::None(old)),
        Some(_) if old.is_none() && !limits.admit(len + 1, name) => Update::NeedsFull,
        Some(score) => Update::Done(insert(run, score, name, out)),
    }
}

/// Removes `name` and returns its score. Writes the updated set to `out` only if the name was present.
pub(crate) fn remove(run: &[u8], name: &[u8], out: &mut Vec<u8>) -> Option<f64> {
    let (rank, score) = find(run, name)?;
    remove_range(run, rank..rank + 1, out);
    Some(score)
}

/// Removes entries by rank and returns how many. Always writes the updated set to `out`.
pub(crate) fn remove_range(run: &[u8], ranks: Range<usize>, out: &mut Vec<u8>) -> usize {
    let mut walk = entries(run);
    let skipped = walk.by_ref().take(ranks.start).count();
    let start = walk.offset();
    let removed = if skipped < ranks.start { 0 } else { walk.by_ref().take(ranks.len()).count() };
    out.extend_from_slice(&run[..start]);
    out.extend_from_slice(&run[walk.offset()..]);
    removed
}

/// Returns the ranks of the entries between two scores.
pub(crate) fn score_range(run: &[u8], min: ScoreBound, max: ScoreBound) -> Range<usize> {
    range(run, |entry| min.allows_as_min(entry.score), |entry| max.allows_as_max(entry.score))
}

/// Returns the range of ranks whose names lie between `min` and `max`. This is meaningful only if all scores are equal.
/// Otherwise the result matches Redis, which checks the first and last entry and then scans in ascending order.
pub(crate) fn lex_range(run: &[u8], min: LexBound<'_>, max: LexBound<'_>) -> Range<usize> {
    if !overlaps_lex_range(run, min, max) {
        return 0..0;
    }
    range(
        run,
        |entry| entry.with_name(|name| min.allows_as_min(name)),
        |entry| entry.with_name(|name| max.allows_as_max(name)),
    )
}

/// Like [`lex_range`], but matches Redis's result for a reversed range, which scans downwards.
pub(crate) fn lex_range_reversed(run: &[u8], min: LexBound<'_>, max: LexBound<'_>) -> Range<usize> {
    if !overlaps_lex_range(run, min, max) {
        return 0..0;
    }
    let (mut start, mut found) = (0, 0..0);
    for (rank, entry) in entries(run).enumerate() {
        if !entry.with_name(|name| min.allows_as_min(name)) {
            start = rank + 1;
        }
        if entry.with_name(|name| max.allows_as_max(name)) {
            found = start..rank + 1;
        }
    }
    found
}

/// Returns whether the last name satisfies `min` and the first satisfies `max`.
fn overlaps_lex_range(run: &[u8], min: LexBound<'_>, max: LexBound<'_>) -> bool {
    let mut walk = entries(run);
    let Some(first) = walk.next() else { return false };
    let last = walk.last().unwrap_or(first);
    last.with_name(|name| min.allows_as_min(name)) && first.with_name(|name| max.allows_as_max(name))
}

/// Returns the ranks from the first entry that satisfies `min` up to, but excluding, the next that fails `max`.
fn range(run: &[u8], min: impl Fn(&Entry<'_>) -> bool, max: impl Fn(&Entry<'_>) -> bool) -> Range<usize> {
    let mut walk = entries(run).enumerate().skip_while(|(_, entry)| !min(entry)).peekable();
    let Some((start, _)) = walk.peek().copied() else { return 0..0 };
    start..start + walk.take_while(|(_, entry)| max(entry)).count()
}

/// Iterates over the entries in `ranks` in ascending order. Ranks beyond the end are ignored.
pub(crate) fn ascending(run: &[u8], ranks: Range<usize>) -> impl Iterator<Item = Entry<'_>> {
    entries(run).skip(ranks.start).take(ranks.len())
}

/// Iterates over the entries in `ranks` in descending order. Ranks beyond the end are ignored.
pub(crate) fn descending(run: &[u8], ranks: Range<usize>) -> Descending<'_> {
    let end = ranks.end.min(len(run));
    Descending { run, start: ranks.start.min(end), block: end, left: 0, offsets: [0; REVERSE_BATCH_LEN] }
}

/// The iterator returned by [`descending`].
#[derive(Clone, Debug)]
pub(crate) struct Descending<'a> {
    run: &'a [u8],
    start: usize,
    /// Rank of the first entry in `offsets`.
    block: usize,
    /// Number of `offsets` not yet consumed.
    left: usize,
    offsets: [u32; REVERSE_BATCH_LEN],
}

impl<'a> Iterator for Descending<'a> {
    type Item = Entry<'a>;

    fn next(&mut self) -> Option<Entry<'a>> {
        if self.left == 0 {
            let from = self.block.saturating_sub(REVERSE_BATCH_LEN).max(self.start);
            let mut walk = entries(self.run);
            walk.by_ref().take(from).for_each(drop);
            for offset in &mut self.offsets[..self.block - from] {
                *offset = walk.offset() as u32;
                walk.next();
            }
            self.left = self.block - from;
            self.block = from;
        }
        self.left = self.left.checked_sub(1)?;
        entries(&self.run[self.offsets[self.left] as usize..]).next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_of_every_kind_round_trip() {
        let ascii_like = f64::from_bits(u64::from_be_bytes(*b"12345678"));
        let short_ascii_like = f64::from_bits(u64::from_be_bytes(*b"1\0\0\0\0\0\0\0"));
        for (score, bytes) in [
            (0.0, 1),
            (-0.0, 1),
            (53.0, 1),
            (-1.0, 2),
            (1.5, 3),
            (0.1, 9),
            (3_471_579_339_700_058.0, 8),
            (MAX_INTEGER_SCORE * 2.0, 3),
            (f64::INFINITY, 3),
            (f64::NEG_INFINITY, 3),
            (f64::MAX, 9),
            (5e-324, 9),
            (ascii_like, 10),
            (short_ascii_like, 10),
        ] {
            let mut run = Vec::new();
            push_score(&mut run, score);
            assert_eq!(run.len(), bytes, "{score}");
            let (item, _) = packed::first(&run).expect("an item");
            assert_eq!(score_of(item).to_bits(), (score + 0.0).to_bits());
        }
    }

    #[test]
    fn descending_iteration_spans_several_batches() {
        let mut run = Vec::new();
        (0..300).for_each(|at| push(&mut run, f64::from(at), format!("m{at}").as_bytes()));
        let scores: Vec<f64> = descending(&run, 5..290).map(|entry| entry.score).collect();
        assert_eq!(scores, (5..290).rev().map(f64::from).collect::<Vec<_>>());
        assert_eq!(descending(&run, 300..400).count() + descending(&[], 0..1).count(), 0);
    }
}
