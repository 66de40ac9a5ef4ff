//! Provisional data: what the running MULTI blocks and scripts have stored so far. They may still delete it, so it uses
//! the headroom, and evicts nothing until they end.
//!
//! Invariants
//! - Other threads learn that data is provisional before they see the data, and see it freed before the count falls.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::memory;

/// A block's growth is published in whole steps, so that ordinary blocks write no shared memory.
const STEP_BYTES: usize = memory::MAX_STEP_BYTES;

static ALL_BYTES: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// The size of this thread's data without the growth of its current block, if it has one.
    static BASE_BYTES: Cell<Option<i64>> = const { Cell::new(None) };
    /// The current block's part of [`ALL_BYTES`].
    static PUBLISHED_BYTES: Cell<usize> = const { Cell::new(0) };
}

#[inline]
pub(crate) fn all_bytes() -> usize {
    ALL_BYTES.load(Ordering::Relaxed)
}

/// The net growth of a block or script between two of its commands. Dropping it makes the growth ordinary data.
#[derive(Debug, Default)]
pub(crate) struct Provisional {
    bytes: i64,
    published_bytes: usize,
}

impl Provisional {
    /// Attributes the changes in this thread's data to the block, until [`Provisional::suspend`].
    #[inline]
    pub(crate) fn resume(&mut self) {
        BASE_BYTES.set(Some(memory::thread_data_bytes() - self.bytes));
        PUBLISHED_BYTES.set(PUBLISHED_BYTES.get() + std::mem::take(&mut self.published_bytes));
    }

    #[inline]
    pub(crate) fn suspend(&mut self) {
        if let Some(base) = BASE_BYTES.take() {
            self.bytes = memory::thread_data_bytes() - base;
            self.published_bytes = PUBLISHED_BYTES.take();
        }
    }
}

impl Drop for Provisional {
    #[inline]
    fn drop(&mut self) {
        if self.published_bytes > 0 {
            memory::settle();
            ALL_BYTES.fetch_sub(self.published_bytes, Ordering::Relaxed);
        }
    }
}

/// Shows this thread's data to the other threads after a command, which may be part of a block or script.
#[inline]
pub(crate) fn settle() {
    match BASE_BYTES.get() {
        None => memory::settle(),
        Some(base) => settle_growth(usize::try_from(memory::thread_data_bytes() - base).unwrap_or(0)),
    }
}

fn settle_growth(bytes: usize) {
    let bytes = bytes - bytes % STEP_BYTES;
    let before = PUBLISHED_BYTES.replace(bytes);
    if bytes > before {
        ALL_BYTES.fetch_add(bytes - before, Ordering::Relaxed);
    }
    memory::settle();
    if bytes < before {
        ALL_BYTES.fetch_sub(before - bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_counts_only_the_net_growth_of_its_own_commands() {
        let mut block = Provisional::default();
        let mut values = Vec::with_capacity(2);
        let mut run = |command: fn(&mut Vec<Vec<u8>>)| {
            block.resume();
            command(std::hint::black_box(&mut values));
            settle();
            block.suspend();
            block.published_bytes >> 20
        };
        assert_eq!(run(|values| values.push(vec![1; 2 << 20])), 2);
        let _of_another_client = std::hint::black_box(vec![1u8; 8 << 20]);
        assert_eq!(run(|values| values.push(vec![1; 1 << 20])), 3);
        assert_eq!(run(Vec::clear), 0);
    }
}
