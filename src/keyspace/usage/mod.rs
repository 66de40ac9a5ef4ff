//! What fills the memory, and how it is used: the figures of MEMORY PREFIXES and `INFO keysizes`.
//!
//! Sizes come from a pass over the keys, and traffic from a sample of the reads and evictions. Neither runs unless a
//! client asks. A pass takes no lock, so it misses the keys that a transaction has borrowed at that moment.

mod census;
mod prefixes;
mod sizes;
mod slot_sizes;
mod watch;

pub(crate) use census::Census;
pub use census::{MAX_LARGE_KEY_BYTES, MAX_LARGE_KEYS};
pub(crate) use prefixes::{Counts, Tally};
pub use prefixes::{MAX_LISTED_PREFIXES, MAX_PREFIX_BYTES, MAX_PREFIX_LEVELS};
pub(crate) use sizes::KeySizes;
pub(crate) use slot_sizes::SlotSizes;
pub(crate) use watch::{Passes, Watch};

use super::entry::Entry;
use super::table::Table;
use super::{Keyspace, first_position, slot_at};
use crate::base::swarm::threshold;

/// The most segments of each database in one slice of a pass.
const SEGMENTS_PER_SLICE: usize = 32;

/// The result of a pass so far. It travels from shard to shard, so its size does not depend on their number.
pub(crate) trait Collector: Send + 'static {
    fn add(&mut self, db: usize, entry: &Entry);
}

impl Keyspace {
    /// Passes a slice of the keys from position `from` on to `collector`. Returns the last position covered, or `None`
    /// if `from` belongs to another shard.
    pub(crate) fn collect_slice(&self, from: u64, collector: &mut impl Collector) -> Option<u64> {
        let slot = Some(slot_at(from)).filter(|slot| self.slots.contains(*slot))?;
        let tables = || self.tables[..self.used_databases].iter().enumerate().filter(|(_, table)| table.len() > 0);
        let end_of_run = first_position(self.slots.end_of_run(slot) - 1) | (first_position(1) - 1);
        let until = tables().fold(end_of_run, |until, (_, table)| {
            segments(table, from, until).take(threshold!(SEGMENTS_PER_SLICE)).last().map_or(until, |it| it.1.min(until))
        });
        for (db, table) in tables() {
            for (number, last) in segments(table, from, until) {
                let segment = table.segment(number);
                let is_whole = last & !segment.varying_bits_mask() >= from && last <= until;
                let is_inside =
                    |entry: &&Entry| is_whole || (from..=until).contains(&self.hasher.position(entry.key()));
                segment.iter().for_each(Entry::prefetch_header);
                segment.iter().filter(is_inside).for_each(|entry| collector.add(db, entry));
            }
        }
        Some(until)
    }
}

/// Iterates over the segments that overlap a range of positions, each with its last position.
fn segments(table: &Table, from: u64, until: u64) -> impl Iterator<Item = (u32, u64)> {
    std::iter::successors(Some(table.segment_at(from)), move |&(_, last)| {
        (last < until).then(|| table.segment_at(last + 1))
    })
}
