//! Merges the logs of all shards in the order of their batch numbers.
//!
//! Invariants
//! - Batches come out in ascending order without a gap: an early batch waits for its predecessors.
//! - Every number arrives exactly once. A duplicate means that two shards got the same position in the order. Nothing
//!   after it could be trusted, so the process exits.
//! - The waiting batches are bounded by `log::BACKPRESSURE_BYTES`, because each batch has at least one command,
//!   apart from a shard's empty batches while a bundle is on its way to it (`shard/sequenced/`).
//!
//! Knows nothing about offsets or replicas.

use std::collections::VecDeque;

use super::log::LogBatch;

/// The largest allowed distance between an arriving batch number and the next number to merge. Backpressure
/// ([`super::log::BACKPRESSURE_BYTES`]) keeps the real distance far smaller, so only a corrupt number exceeds it.
const MAX_BATCH_NUMBER_GAP: u64 = 1 << 22;

/// Puts batches into the order of their numbers.
#[derive(Debug, Default)]
pub(crate) struct Merge {
    /// The number of the next batch to be popped, which belongs in `waiting[0]`.
    next: u64,
    /// The batches that have arrived, indexed by their number minus `next`. A missing batch is `None`. The last element
    /// is always `Some`.
    #[allow(clippy::vec_box)] // they arrive boxed
    waiting: VecDeque<Option<Box<LogBatch>>>,
}

impl Merge {
    /// Returns the number of the next batch to be popped. All earlier batches have been popped.
    pub(crate) fn next_number(&self) -> u64 {
        self.next
    }

    pub(crate) fn push(&mut self, batch: Box<LogBatch>) {
        let number = batch.number;
        assert!(number >= self.next, "log batch {number} came after batch {} was merged", self.next);
        let ahead = number - self.next;
        assert!(ahead <= MAX_BATCH_NUMBER_GAP, "log batch {number} came while batch {} is to be merged", self.next);
        let place = ahead as usize;
        if self.waiting.len() <= place {
            self.waiting.resize_with(place + 1, || None);
        }
        let before = self.waiting[place].replace(batch);
        assert!(before.is_none(), "two log batches have the number {number}");
    }

    /// Returns the next batch in order, if it has arrived.
    pub(crate) fn pop(&mut self) -> Option<Box<LogBatch>> {
        let batch = self.waiting.front_mut()?.take()?;
        self.waiting.pop_front();
        self.next += 1;
        Some(batch)
    }

    /// Counts the batches that are waiting for a predecessor.
    #[cfg(test)]
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.iter().flatten().count()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn batch(number: u64) -> Box<LogBatch> {
        let mut batch = LogBatch { number, ..LogBatch::default() };
        batch.words(0, &[b"DEL", number.to_string().as_bytes()]);
        Box::new(batch)
    }

    #[test]
    fn a_batch_waits_for_its_missing_predecessors() {
        let mut merge = Merge::default();
        merge.push(batch(1));
        merge.push(batch(2));
        assert!(merge.pop().is_none());
        assert_eq!((merge.next_number(), merge.waiting()), (0, 2));
        merge.push(batch(0));
        let out: Vec<u64> = std::iter::from_fn(|| merge.pop()).map(|batch| batch.number).collect();
        assert_eq!(out, [0, 1, 2]);
        assert_eq!((merge.next_number(), merge.waiting()), (3, 0));
    }

    #[test]
    #[should_panic(expected = "two log batches have the number 1")]
    fn a_duplicate_of_a_waiting_batch_panics() {
        let mut merge = Merge::default();
        merge.push(batch(1));
        merge.push(batch(1));
    }

    #[test]
    #[should_panic(expected = "came after batch 1 was merged")]
    fn a_duplicate_of_a_merged_batch_panics() {
        let mut merge = Merge::default();
        merge.push(batch(0));
        assert!(merge.pop().is_some());
        merge.push(batch(0));
    }

    proptest! {
        /// Batches come out in numeric order for any arrival order and any timing of `pop`.
        #[test]
        fn any_order_of_arrival_comes_out_in_order(
            order in Just((0..64u64).collect::<Vec<_>>()).prop_shuffle(),
            looks in prop::collection::vec(any::<bool>(), 64),
        ) {
            let mut merge = Merge::default();
            let mut out = Vec::new();
            let mut arrived = [false; 64];
            for (number, looks) in order.into_iter().zip(looks) {
                merge.push(batch(number));
                arrived[number as usize] = true;
                if looks {
                    out.extend(std::iter::from_fn(|| merge.pop()));
                    let expected = arrived.iter().position(|arrived| !arrived).unwrap_or(64);
                    prop_assert_eq!(out.len(), expected);
                    prop_assert_eq!(merge.next_number(), expected as u64);
                }
            }
            out.extend(std::iter::from_fn(|| merge.pop()));
            prop_assert!(out.iter().map(|batch| batch.number).eq(0..64));
            prop_assert!(out.iter().all(|out| out.bytes == batch(out.number).bytes));
        }
    }
}
