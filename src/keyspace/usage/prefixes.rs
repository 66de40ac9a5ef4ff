//! Counts by key prefix, in bounded memory.
//!
//! A key counts under its longest prefix. A full table is arranged as a tree, whose lighter prefixes pass their counts
//! to the enclosing ones. Prefixes that contain an ID therefore come and go while the common ones stay. The tree has
//! inner nodes only at the first level and where names diverge, so a long stem takes no more of them than a short one.

use std::cmp::Reverse;

use hashbrown::HashMap;

pub const MAX_PREFIX_BYTES: usize = 256;
pub const MAX_PREFIX_LEVELS: usize = 32;
pub const MAX_LISTED_PREFIXES: usize = 64;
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

fn longest_prefix(key: &[u8]) -> &[u8] {
    prefixes_of(key).last().unwrap_or_default()
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    pub total: Counts,
    /// Each key counts in one entry.
    by_prefix: HashMap<Box<[u8]>, Counts>,
}

impl Tally {
    pub(super) fn add(&mut self, key: &[u8], counts: Counts) {
        self.total.add(counts);
        self.add_to(longest_prefix(key), counts);
    }

    fn add_to(&mut self, prefix: &[u8], counts: Counts) {
        if let Some(known) = self.by_prefix.get_mut(prefix) {
            return known.add(counts);
        }
        self.by_prefix.insert(prefix.into(), counts);
        if self.by_prefix.len() == MAX_COUNTED_PREFIXES {
            let mut tree = Tree::of(self.by_prefix.drain());
            tree.keep_heaviest(MAX_COUNTED_PREFIXES / 2, &self.total);
            self.by_prefix.extend(tree.0);
        }
    }

    pub(super) fn scale(&mut self, factor: f64) {
        self.by_prefix.values_mut().chain([&mut self.total]).for_each(|counts| *counts = counts.times(factor));
    }

    /// Adds `other`, multiplied by `factor`.
    pub(super) fn merge(&mut self, other: &Tally, factor: f64) {
        self.total.add(other.total.times(factor));
        other.by_prefix.iter().for_each(|(name, counts)| self.add_to(name, counts.times(factor)));
    }

    /// Returns the notable prefixes that `may_show`, largest first. The empty prefix has all other keys.
    pub(crate) fn into_rows(self, may_show: impl Fn(&[u8]) -> bool) -> Vec<(Vec<u8>, Counts)> {
        let Tally { total, by_prefix } = self;
        let mut tree = Tree::of(by_prefix.into_iter());
        let sums = tree.sums();
        tree.retain(|at, (name, own)| {
            let is_object = sums[at].keys < MIN_NESTED_KEYS && prefixes_of(name).count() > 1;
            let is_small_object = is_object && sums[at].share_of(&total) < MIN_OBJECT_SHARE;
            own.share_of(&total) >= MIN_SHARE && !is_small_object && may_show(name)
        });
        tree.keep_heaviest(MAX_LISTED_PREFIXES, &total);
        let used = tree.0.into_iter().filter(|(_, counts)| *counts != Counts::default());
        let mut rows: Vec<_> = used.map(|(name, counts)| (name.into_vec(), counts)).collect();
        rows.sort_by(|a, b| b.1.bytes.total_cmp(&a.1.bytes).then_with(|| a.0.cmp(&b.0)));
        rows
    }
}

/// A prefix, and its counts without those of the longer prefixes within it.
type Node = (Box<[u8]>, Counts);

/// Prefixes in order of their names, so that each comes before those within it. The first is the empty prefix.
struct Tree(Vec<Node>);

impl Tree {
    fn of(counted: impl Iterator<Item = Node>) -> Tree {
        let mut nodes: Vec<Node> = counted.chain([Node::default()]).collect();
        nodes.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        let missing_prefix = |at: usize| {
            let (previous, name) = (&*nodes[at - 1].0, &*nodes[at].0);
            Some(enclosing_prefix(previous, name)).filter(|prefix| *prefix != previous && *prefix != name)
        };
        let mut inner: Vec<_> = (1..nodes.len()).filter_map(missing_prefix).collect();
        inner.dedup();
        let inner: Vec<Node> = inner.into_iter().map(|name| (name.into(), Counts::default())).collect();
        nodes.extend(inner);
        nodes.sort_by(|a, b| a.0.cmp(&b.0));
        nodes.dedup_by(|next, kept| {
            let is_same = next.0 == kept.0;
            if is_same {
                kept.1.add(next.1);
            }
            is_same
        });
        Tree(nodes)
    }

    /// Returns the index of each node's longest enclosing prefix.
    fn parents(&self) -> Vec<usize> {
        let mut parents = vec![0; self.0.len()];
        for (at, (name, _)) in self.0.iter().enumerate().skip(1) {
            let mut parent = at - 1;
            while parent > 0 && !name.starts_with(&self.0[parent].0) {
                parent = parents[parent];
            }
            parents[at] = parent;
        }
        parents
    }

    /// Returns each node's counts including those of the prefixes within it.
    fn sums(&self) -> Vec<Counts> {
        let mut sums: Vec<Counts> = self.0.iter().map(|node| node.1).collect();
        for (at, parent) in self.parents().into_iter().enumerate().skip(1).rev() {
            let sum = sums[at];
            sums[parent].add(sum);
        }
        sums
    }

    /// Passes each node and its index to `keeps`, inner prefixes first. A rejected node leaves its counts to its parent.
    /// The empty prefix always stays.
    fn retain(&mut self, keeps: impl Fn(usize, &Node) -> bool) {
        let mut kept = Vec::with_capacity(self.0.len());
        let parents = self.parents();
        while let Some(node) = self.0.pop() {
            let at = self.0.len();
            if at == 0 || keeps(at, &node) {
                kept.push(node);
            } else {
                self.0[parents[at]].1.add(node.1);
            }
        }
        kept.reverse();
        self.0 = kept;
    }

    /// Keeps the empty prefix and the `count` others with the largest share of `total`. Among equals, the shorter stay.
    fn keep_heaviest(&mut self, count: usize, total: &Counts) {
        // Shares are not negative, so their bits have the same order.
        let rank = |(at, sum): (usize, &Counts)| (Reverse(sum.share_of(total).abs().to_bits()), self.0[at].0.len(), at);
        let ranks: Vec<_> = self.sums().iter().enumerate().map(rank).collect();
        if count < ranks.len() - 1 {
            let first_dropped = *ranks[1..].to_vec().select_nth_unstable(count).1;
            self.retain(|at, _| ranks[at] < first_dropped);
        }
    }
}

/// Returns the longest prefix that `name` shares with `previous`, or else its first prefix.
fn enclosing_prefix<'a>(previous: &[u8], name: &'a [u8]) -> &'a [u8] {
    let shared_bytes = previous.iter().zip(name).take_while(|(a, b)| a == b).count();
    prefixes_of(&name[..shared_bytes]).last().or_else(|| prefixes_of(name).next()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: Counts = Counts {
        keys: 1.0,
        bytes: 100.0,
        cold_bytes: 0.0,
        keys_without_ttl: 0.0,
        hits: 0.0,
        misses: 0.0,
        evictions: 0.0,
    };
    const STEMS: [&str; 3] = [
        "my_web_shop_database_my_web_shop_cache_:",
        "com.example.shop.catalog.infrastructure.persistence.",
        "page:https://www.my-shop.co.uk/",
    ];

    #[test]
    fn families_after_long_stems_get_their_own_rows_among_stray_keys() {
        for (stems, suffix) in [(1, ""), (3, ":a:b"), (20, ""), (20, ":a:b")] {
            let stems = (0..stems).map(|n| format!("{n}{}", STEMS[n % 3]));
            let families: Vec<_> = stems.flat_map(|stem| [format!("{stem}products:"), stem + "users:"]).collect();
            let mut tally = Tally::default();
            (1..30).step_by(5).for_each(|len| tally.add(format!("{}stray:1", &families[0][..len]).as_bytes(), KEY));
            for id in 0..1000 {
                families.iter().for_each(|family| tally.add(format!("{family}{id}{suffix}").as_bytes(), KEY));
            }
            let rows = tally.into_rows(|_| true);
            assert_eq!(rows.len(), families.len() + 1);
            for family in families {
                assert!(rows.iter().any(|row| row.0 == family.as_bytes() && row.1.keys == 1000.0), "{family}");
            }
        }
    }

    #[test]
    fn the_table_stays_bounded_and_loses_no_key() {
        let mut tally = Tally::default();
        for id in 0..5000 {
            tally.add(format!("{}{}", "a:".repeat(id % 50), format!("{id:020}:").repeat(30)).as_bytes(), KEY);
            assert!(tally.by_prefix.capacity() <= MAX_COUNTED_PREFIXES);
        }
        assert!(tally.by_prefix.keys().all(|name| name.len() <= MAX_PREFIX_BYTES));
        assert_eq!(tally.into_rows(|_| true).iter().map(|row| row.1.keys).sum::<f64>(), 5000.0);
    }
}
