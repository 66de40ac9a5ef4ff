//! Visits the segments of several tables in steps, between which the tables may change.

use super::segment::Segment;
use super::table::Table;

/// The place of a pass over all tables.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Hand {
    pub table: usize,
    position: u64,
}

impl Hand {
    /// Returns the segment at this place and the place after it, or `None` at the end.
    pub(super) fn segment<'a>(
        self,
        mut tables: impl Iterator<Item = &'a mut Table>,
    ) -> Option<(&'a mut Segment, Hand)> {
        let table = tables.nth(self.table)?;
        let (number, last) = table.segment_at(table.clamp_position(self.position));
        let next = match table.position_after(last) {
            Some(position) => Hand { position, ..self },
            None => Hand { table: self.table + 1, position: 0 },
        };
        Some((table.segment_mut(number), next))
    }
}
