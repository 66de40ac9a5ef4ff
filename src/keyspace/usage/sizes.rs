//! `INFO keysizes`: for each database and basic type, the number of keys by their length, in powers of two.

use std::collections::BTreeMap;
use std::fmt;

use super::Collector;
use crate::keyspace::entry::Entry;
use crate::keyspace::{Held, Kind, StrRef, ValueRef};
use crate::types::{hash, list, set, zset};

/// The names of the histograms, in the order of [`Kind`]. Redis has none for the later types.
const NAMES: [&str; 5] = ["strings_sizes", "lists_items", "sets_items", "zsets_items", "hashes_items"];

/// The histogram of each database and type, indexed by the number of bits in a length.
#[derive(Default)]
pub(crate) struct KeySizes(BTreeMap<(usize, usize), [u64; usize::BITS as usize]>);

impl Collector for KeySizes {
    fn add(&mut self, db: usize, entry: &Entry) {
        let kind = entry.kind() as usize;
        let len = match entry.value() {
            _ if kind >= NAMES.len() => return,
            Held::Warm(ValueRef::Str(StrRef::Int(number))) => itoa::Buffer::new().format(number).len(),
            Held::Warm(ValueRef::Str(StrRef::Inline(text))) => text.len(),
            Held::Warm(ValueRef::Str(StrRef::Shared(text))) => text.len(),
            Held::Warm(ValueRef::Compressed(text)) => text.plain_len(),
            Held::Cold(stub) => stub.rounded_fields().or(entry.decompressed_len()).unwrap_or(stub.len()),
            Held::Warm(ValueRef::Packed(Kind::List, bytes)) => list::compact::len(bytes),
            Held::Warm(ValueRef::Packed(Kind::Set, bytes)) => set::compact::len(bytes),
            Held::Warm(ValueRef::Packed(Kind::Zset, bytes)) => zset::compact::len(bytes),
            Held::Warm(ValueRef::Packed(_, bytes)) => hash::compact::len(bytes),
            Held::Warm(ValueRef::Object(object)) => object.len(),
        };
        self.0.entry((db, kind)).or_insert([0; _])[(usize::BITS - len.leading_zeros()) as usize] += 1;
    }
}

impl fmt::Display for KeySizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bucket = |(bits, keys): (usize, &u64)| match bits.checked_sub(1) {
            Some(power) => format!("{}{}={keys}", 1 << (power % 10), ["", "K", "M", "G", "T", "P", "E"][power / 10]),
            None => format!("0={keys}"),
        };
        f.write_str("# Keysizes\r\n")?;
        self.0.iter().try_for_each(|((db, kind), histogram)| {
            let buckets: Vec<String> =
                histogram.iter().enumerate().filter(|(_, keys)| **keys > 0).map(bucket).collect();
            write!(f, "db{db}_distrib_{}:{}\r\n", NAMES[*kind], buckets.join(","))
        })
    }
}
