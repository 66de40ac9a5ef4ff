//! Counts by key prefix, in bounded memory.
//!
//! A key counts towards each of its first few prefixes. A full table drops its lighter half, so prefixes that contain an
//! ID come and go while the common ones stay. A listing then assigns each key to its longest listed prefix.

use std::borrow::Borrow;
use std::hash::{Hash, Hasher};

use hashbrown::HashMap;

pub const MAX_PREFIX_BYTES: usize = 55;
pub const MAX_PREFIX_LEVELS: usize = 8;
pub const MAX_LISTED_PREFIXES: usize = 64;
/// The most prefixes that a small key adds to the table. The longer ones probably contain an ID.
const MAX_NEW_PREFIXES: usize = 3;
/// Fills a hash table of 256 buckets.
const MAX_COUNTED_PREFIXES: usize = 224;
/// The least share of the memory, keys, reads or evictions for which a prefix is listed.
const MIN_SHARE: f64 = 0.005;
/// A prefix within another that has fewer keys is taken for one object, such as `user:7:`. It needs a larger share.
const MIN_NESTED_KEYS: f64 = 32.0;
const MIN_OBJECT_SHARE: f64 = 0.25;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Counts {
    pub keys: f64,
    /// The size in memory and in the SSD tier, and the part in the tier.
    pub bytes: f64,
    pub cold_bytes: f64,
    pub keys_without_ttl: f64,
    pub hits: f64,
    pub misses: f64,
    pub evictions: f64,
}

impl Counts {
    pub(super) fn add(&mut self, other: Counts) {
        *self = self.combine(other, |own, other| own + other);
    }

    pub(super) fn times(self, factor: f64) -> Counts {
        self.combine(self, |own, _| own * factor)
    }

    fn combine(self, other: Counts, with: impl Fn(f64, f64) -> f64) -> Counts {
        Counts {
            keys: with(self.keys, other.keys),
            bytes: with(self.bytes, other.bytes),
            cold_bytes: with(self.cold_bytes, other.cold_bytes),
            keys_without_ttl: with(self.keys_without_ttl, other.keys_without_ttl),
            hits: with(self.hits, other.hits),
            misses: with(self.misses, other.misses),
            evictions: with(self.evictions, other.evictions),
        }
    }

    /// Returns the largest share that these counts have of `total`. `max` ignores the NaN of an empty total.
    fn share_of(&self, total: &Counts) -> f64 {
        let reads = (self.hits + self.misses) / (total.hits + total.misses);
        [self.keys / total.keys, self.bytes / total.bytes, reads, self.evictions / total.evictions]
            .into_iter()
            .fold(0.0, f64::max)
    }
}

/// A prefix that needs no allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Name {
    len: u8,
    bytes: [u8; MAX_PREFIX_BYTES],
}

impl Name {
    fn of(prefix: &[u8]) -> Name {
        let mut bytes = [0; MAX_PREFIX_BYTES];
        bytes[..prefix.len()].copy_from_slice(prefix);
        Name { len: prefix.len() as u8, bytes }
    }

    fn text(&self) -> &[u8] {
        &self.bytes[..self.len.into()]
    }
}

impl Borrow<[u8]> for Name {
    fn borrow(&self) -> &[u8] {
        self.text()
    }
}

impl Hash for Name {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text().hash(state);
    }
}

/// Iterates over a key's prefixes, shortest first. They end at `:`, `/`, `|` or `_`, and after a letter at `-` or `.`.
/// Dates and IP addresses therefore stay whole.
fn prefixes_of(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let ends = move |at: &usize| match key[*at] {
        b':' | b'/' | b'|' | b'_' => true,
        b'-' | b'.' => key[*at - 1].is_ascii_alphabetic(),
        _ => false,
    };
    (1..key.len().min(MAX_PREFIX_BYTES)).filter(ends).take(MAX_PREFIX_LEVELS).map(move |at| &key[..=at])
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    pub total: Counts,
    by_prefix: HashMap<Name, Counts>,
}

impl Tally {
    pub(super) fn add(&mut self, key: &[u8], counts: Counts) {
        self.total.add(counts);
        let max_new = if counts.bytes > self.total.bytes * MIN_SHARE { MAX_PREFIX_LEVELS } else { MAX_NEW_PREFIXES };
        prefixes_of(key).filter(|prefix| self.add_to(prefix, counts)).take(max_new).for_each(drop);
    }

    /// Returns whether the prefix is new.
    fn add_to(&mut self, prefix: &[u8], counts: Counts) -> bool {
        if let Some(known) = self.by_prefix.get_mut(prefix) {
            known.add(counts);
            return false;
        }
        if self.by_prefix.len() == MAX_COUNTED_PREFIXES {
            self.keep_heaviest(MAX_COUNTED_PREFIXES / 2);
        }
        self.by_prefix.insert(Name::of(prefix), counts).is_none()
    }

    #[inline(never)]
    fn keep_heaviest(&mut self, count: usize) {
        let (mut all, len) = ([(0.0, Name::of(b""), Counts::default()); MAX_COUNTED_PREFIXES], self.by_prefix.len());
        // Removals would leave tombstones, which make the table grow.
        for (place, (name, counts)) in all.iter_mut().zip(self.by_prefix.drain()) {
            *place = (counts.share_of(&self.total), name, counts);
        }
        if count < len {
            all[..len].select_nth_unstable_by(count, |a, b| b.0.total_cmp(&a.0).then(a.1.len.cmp(&b.1.len)));
        }
        self.by_prefix.extend(all[..len.min(count)].iter().map(|&(_, name, counts)| (name, counts)));
    }

    pub(super) fn scale(&mut self, factor: f64) {
        self.by_prefix.values_mut().chain([&mut self.total]).for_each(|counts| *counts = counts.times(factor));
    }

    /// Adds `other`, multiplied by `factor`.
    pub(super) fn merge(&mut self, other: &Tally, factor: f64) {
        self.total.add(other.total.times(factor));
        other.by_prefix.iter().for_each(|(name, counts)| _ = self.add_to(name.text(), counts.times(factor)));
    }

    /// Returns the notable prefixes that `may_show`, largest first. The empty prefix has all other keys.
    pub(crate) fn into_rows(mut self, may_show: impl Fn(&[u8]) -> bool) -> Vec<(Vec<u8>, Counts)> {
        self.by_prefix.retain(|name, counts| {
            let is_object = counts.keys < MIN_NESTED_KEYS && prefixes_of(name.text()).count() > 1;
            counts.share_of(&self.total) >= if is_object { MIN_OBJECT_SHARE } else { MIN_SHARE }
                && may_show(name.text())
        });
        // A prefix that only leads to longer ones needs no row.
        let own = self.without_inner_prefixes();
        self.by_prefix.retain(|name, _| own[name].share_of(&self.total) >= MIN_SHARE);
        self.keep_heaviest(MAX_LISTED_PREFIXES);
        let used = self.without_inner_prefixes().into_iter().filter(|(_, counts)| *counts != Counts::default());
        let mut rows: Vec<_> = used.map(|(name, counts)| (name.text().to_vec(), counts)).collect();
        rows.sort_by(|a, b| b.1.bytes.total_cmp(&a.1.bytes).then_with(|| a.0.cmp(&b.0)));
        rows
    }

    /// Returns the counts of each prefix, and of the empty one, less those of the longer prefixes within it.
    fn without_inner_prefixes(&self) -> HashMap<Name, Counts> {
        let mut rows = self.by_prefix.clone();
        rows.insert(Name::of(b""), self.total);
        for (name, counts) in &self.by_prefix {
            let outer = prefixes_of(name.text()).filter(|it| *it != name.text() && rows.contains_key(*it)).last();
            if let Some(outer) = rows.get_mut(outer.unwrap_or_default()) {
                // What remains of equal sums is a rounding error.
                *outer = outer
                    .combine(*counts, |all, part| Some(all - part).filter(|rest| *rest > all * 1e-9).unwrap_or(0.0));
            }
        }
        rows
    }
}
