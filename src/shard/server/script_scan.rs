//! SCAN for a script, which has borrowed the other shards' tables and so needs no messages.

use super::scan::{ScanOptions, parse};
use crate::commands::{Outcome, scan_options};
use crate::keyspace::{Next, ScannedKey, cursor_of, first_position, slot_at};
use crate::resp::{Args, Writer};
use crate::shard::data::Data;
use crate::shard::transactions::loans::{Loans, TableId};
use crate::slots::{SLOTS, SlotMap};

/// One database of the whole node: this shard's table, and those of all other shards in `loans`.
pub(in crate::shard) struct HeldDatabase<'a> {
    pub slots: &'a SlotMap,
    pub data: &'a Data,
    pub loans: &'a Loans,
    pub db: usize,
    /// Keys that have expired by this time are hidden, but not removed.
    pub now_ms: u64,
}

impl HeldDatabase<'_> {
    /// SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]
    pub(in crate::shard) fn scan(&self, args: &Args<'_>, out: &mut Writer<'_>) -> Outcome {
        let (position, options) = parse(args)?;
        scan_options::reply(out, |found| {
            self.scan_page(position, &options, |key| found.push(key)).map_or(0, cursor_of)
        });
        Ok(())
    }

    /// Returns the position after the page, or `None` after the last slot.
    fn scan_page(&self, mut position: u64, options: &ScanOptions, mut found: impl FnMut(&[u8])) -> Option<u64> {
        let mut left = options.count;
        while left > 0 {
            let ((owner, end), count) = (self.slots.run_from(slot_at(position)), left);
            let emit = |met: ScannedKey<'_>| {
                left = left.saturating_sub(1);
                if !met.is_due && options.wants(&met) && !self.data.importing().hides(met.key) {
                    found(met.key);
                }
            };
            let next = match self.loans.table(TableId { owner, db: self.db }) {
                Some(table) => table.scan_below(position, end, count, self.now_ms, emit),
                None => self.data.keyspace().scan_below(self.db, position, end, count, self.now_ms, emit),
            };
            match next {
                Next::At(at) => return Some(at),
                Next::End if end < SLOTS => position = first_position(end),
                Next::End => return None,
            }
        }
        Some(position)
    }
}
