//! The limits on the reply of XREAD and XREADGROUP: COUNT for each stream, and MAXCOUNT and MAXSIZE for all together.

use super::count_to_limit;
use crate::commands::options::int;
use crate::commands::{Error, Outcome};
use crate::resp::{Position, Writer};

/// The values of the three options. 0 means unlimited.
#[derive(Clone, Copy, Default)]
pub(super) struct Limits {
    pub count: u64,
    pub max_count: u64,
    pub max_bytes: u64,
}

impl Limits {
    pub(super) fn parse_total(arg: &[u8], option: &str) -> Result<u64, Error> {
        let total = u64::try_from(int(arg)?).ok().filter(|total| *total > 0);
        total.ok_or_else(|| Error::with(format!("ERR {option} must be a positive integer")))
    }

    pub(super) fn check(self) -> Outcome {
        if (1..self.count).contains(&self.max_count) {
            return Err(Error::text("ERR MAXCOUNT must be greater than or equal to COUNT"));
        }
        Ok(())
    }
}

/// The room that is left in one reply. The entry that reaches MAXSIZE is the last, so a reply has at least one.
pub(super) struct Quota {
    limits: Limits,
    /// The start of the reply.
    start: Position,
    entries: usize,
    left_in_stream: usize,
    is_full: bool,
}

impl Quota {
    pub(super) fn new(limits: Limits, start: Position) -> Quota {
        Quota { limits, start, entries: 0, left_in_stream: 0, is_full: false }
    }

    /// Moves on to the next stream. Returns whether the reply has room for it.
    pub(super) fn next_stream(&mut self) -> bool {
        self.left_in_stream =
            count_to_limit(self.limits.count).min(count_to_limit(self.limits.max_count) - self.entries);
        self.has_room()
    }

    pub(super) fn left_in_stream(&self) -> usize {
        self.left_in_stream
    }

    pub(super) fn has_room(&self) -> bool {
        self.left_in_stream > 0 && !self.is_full
    }

    /// Counts the entry that has just been written to `out`.
    pub(super) fn count_entry(&mut self, out: &mut Writer<'_>) {
        self.is_full = out.bytes_since(self.start) >= count_to_limit(self.limits.max_bytes);
        self.entries += 1;
        self.left_in_stream -= 1;
    }
}
