//! Decides which strings are in the SSD tier. `spilling.rs` moves them there, and `moving.rs` back or within the file.
//!
//! Invariants
//! - Tiering changes no value, so it is not logged, notifies no client and needs no key lock. It skips lent entries.
//! - A fetched value is installed only if its entry still has the same stub.

mod moving;
mod spilling;

pub(crate) use moving::Move;

use super::entry::Entry;
use super::segment::Segment;
use super::table::Table;
use crate::tier::Packer;

/// The entries and segments that one step visits, which takes about 50 µs.
const MAX_VISITS_PER_STEP: usize = 2048;

/// The tiering state of one keyspace.
#[derive(Debug, Default)]
pub(crate) struct Tiering {
    pub is_on: bool,
    /// The cold bytes that edits have brought into memory in this tick.
    pub warmed_bytes: usize,
    pub spiller: spilling::Spiller,
    pub mover: moving::Mover,
    packer: Packer,
}

/// The place of a pass over all tables.
#[derive(Clone, Copy, Debug, Default)]
struct Hand {
    table: usize,
    position: u64,
}

impl Hand {
    /// Returns the segment at this place and the place after it, or `None` at the end.
    fn segment<'a>(self, mut tables: impl Iterator<Item = &'a mut Table>) -> Option<(&'a mut Segment, Hand)> {
        let table = tables.nth(self.table)?;
        let (number, last) = table.segment_at(table.clamp_position(self.position));
        let next = match table.position_after(last) {
            Some(position) => Hand { position, ..self },
            None => Hand { table: self.table + 1, position: 0 },
        };
        table.segment(number).iter().for_each(Entry::prefetch_header);
        Some((table.segment_mut(number), next))
    }
}
