//! SCAN for a script, which has borrowed the other shards' tables and so needs no messages.

use super::scan::{Page, PagePart, ScanOptions, parse};
use crate::commands::{Outcome, scan_options};
use crate::keyspace::{Next, ScannedKey, cursor_of};
use crate::resp::{Args, Writer};
use crate::shard::data::Data;
use crate::shard::transactions::loans::{Loans, TableId};
use crate::slots::{SLOTS, SlotMap};

/// One database of the whole node: this shard's table, and those of all other shards in `loans`.
pub(in crate::shard) struct HeldDatabase<'a> {
    pub slots: &'a SlotMap,
    pub data: &'a mut Data,
    pub loans: &'a mut Loans,
    pub db: usize,
    /// Keys that have expired by this time are hidden, but not removed.
    pub now_ms: u64,
}

impl HeldDatabase<'_> {
    /// SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]
    pub(in crate::shard) fn scan(&mut self, args: &Args<'_>, out: &mut Writer<'_>) -> Outcome {
        let (position, options) = parse(args)?;
        scan_options::reply(out, |found| {
            let mut page = Page::new(self.db, position, SLOTS, options.count);
            while let Some((owner, part)) = page.next_part(self.slots) {
                page.advance(part, self.scan_part(owner, part, &options, |key| found.push(key)));
            }
            page.position().map_or(0, cursor_of)
        });
        Ok(())
    }

    /// Passes the matching keys to `found`. Also returns the number of keys examined, matching or not.
    fn scan_part(
        &mut self,
        owner: usize,
        PagePart { database: db, cursor, end, count }: PagePart,
        options: &ScanOptions,
        mut found: impl FnMut(&[u8]),
    ) -> (Next, usize) {
        let mut lent = self.loans.table_mut(TableId { owner, db });
        match &mut lent {
            Some(table) => table.sort_for_scan(cursor, count),
            None => self.data.keyspace_mut().sort_for_scan(db, cursor, count),
        }
        let mut examined = 0;
        let emit = |met: ScannedKey<'_>| {
            examined += 1;
            if !met.is_due && options.wants(&met) && !self.data.hides(met.key) {
                found(met.key);
            }
        };
        let next = match lent {
            Some(table) => table.scan_below(cursor, end, count, self.now_ms, emit),
            None => self.data.keyspace().scan_below(db, cursor, end, count, self.now_ms, emit),
        };
        (next, examined)
    }
}
