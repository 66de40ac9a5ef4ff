//! The primary's bookkeeping for the reply gate: which write-log batches a majority has.
//!
//! Members acknowledge offsets of the replication stream, and shards wait for batch numbers. This module remembers
//! where the batches end.

use std::collections::VecDeque;

use crate::base::clock;
use crate::control::replication::primary::Primary;
use crate::group::{Commits, Orders};

/// The most remembered batch ends. Beyond it the last one moves forward, and its replies wait a little longer.
const MAX_MARKS: usize = 4096;

/// A place in the stream that has not been committed.
struct Mark {
    offset: u64,
    /// The number of the first batch after this place.
    number: u64,
    time_ms: u64,
}

pub(super) struct CommitPoint {
    pub commits: Commits,
    marks: VecDeque<Mark>,
    /// The batch number of the last mark, once there has been one.
    marked: Option<u64>,
}

impl CommitPoint {
    /// Starts an epoch that began at offset `start`.
    pub(super) fn new(start: u64) -> CommitPoint {
        CommitPoint { commits: Commits::new(start), marks: VecDeque::new(), marked: None }
    }

    /// Takes note of new writes and acknowledgements. If more batches are committed, returns the number of the first
    /// that is not.
    pub(super) fn advance(&mut self, primary: &Primary, orders: &Orders) -> Option<u64> {
        let (offset, number) = (primary.stream().offset(), primary.stream().next_number());
        if self.marked.replace(number) != Some(number) {
            if self.marks.len() == MAX_MARKS {
                self.marks.pop_back();
            }
            self.marks.push_back(Mark { offset, number, time_ms: clock::lease_ms() });
        }
        self.commits.forget_acknowledgements();
        primary.member_acknowledgements().for_each(|(member, offset)| self.commits.acknowledge(member, offset));
        self.commits.advance(orders.acknowledgeable(offset, primary.durable_offset())?, &orders.voters);
        let committed = self.commits.committed()?;
        let done = self.marks.iter().take_while(|mark| mark.offset <= committed).count();
        self.marks.drain(..done).next_back().map(|mark| mark.number)
    }

    /// Returns the age of the oldest uncommitted write.
    pub(super) fn lag_ms(&self) -> u64 {
        self.marks.front().map_or(0, |mark| clock::lease_ms().saturating_sub(mark.time_ms))
    }
}
