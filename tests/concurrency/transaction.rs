//! Stands in for `src/transaction`, and has the models of a lock summary alone. The test in `shard.rs` runs them.

#[path = "../../src/transaction/summary.rs"]
pub(crate) mod summary;

pub(crate) mod locks {
    #[derive(Clone, Copy, PartialEq)]
    pub(crate) enum Mode {
        Shared,
        Exclusive,
    }
}

use std::rc::Rc;

use locks::Mode;
use loom::thread;
use summary::LockSummary;

use crate::weakening::{Verdict, ensure};

const SUMMARY_BUCKETS: usize = 3;

/// The hash of the key that all bundles write.
pub(crate) const KEY: u64 = 1;

pub(crate) fn lock_key(summary: &LockSummary) {
    summary.mark_key(KEY, Mode::Exclusive, 1);
}

pub(crate) fn lock_shard(summary: &LockSummary) {
    summary.mark_shard(Mode::Shared, 1);
}

pub(crate) fn a_key_is_marked_before_the_shard_is_unlocked() -> Verdict {
    let summary = Rc::new(LockSummary::default());
    lock_shard(&summary);
    let sender = summary.clone();
    let sender = thread::spawn(move || sender.is_free(KEY, Mode::Exclusive));
    lock_key(&summary);
    summary.mark_shard(Mode::Shared, -1);
    ensure(!sender.join().expect("the thread ends"), "a marked key appears free")
}

pub(crate) fn a_key_is_awaited_before_it_is_unlocked() -> Verdict {
    let summary = Rc::new(LockSummary::default());
    lock_key(&summary);
    let sender = summary.clone();
    let sender = thread::spawn(move || sender.is_free(KEY, Mode::Shared));
    summary.mark_awaited(KEY, 1);
    summary.mark_key(KEY, Mode::Exclusive, -1);
    ensure(!sender.join().expect("the thread ends"), "an awaited key appears free")
}

pub(crate) fn a_mark_conflicts_as_its_lock_does_until_it_is_removed() -> Verdict {
    let summary = LockSummary::default();
    let free_modes = |hash| [Mode::Shared, Mode::Exclusive].map(|mode| summary.is_free(hash, mode));
    summary.mark_key(1, Mode::Shared, 1);
    summary.mark_key(2, Mode::Exclusive, 1);
    ensure([1, 2, 3].map(free_modes) == [[true, false], [false, false], [true, true]], "a key's mark is wrong")?;
    summary.mark_shard(Mode::Shared, 1);
    ensure(free_modes(3) == [true, false], "the shard's mark is wrong")?;
    summary.mark_shard(Mode::Shared, -1);
    summary.mark_key(2, Mode::Exclusive, -1);
    summary.mark_key(1, Mode::Shared, -1);
    ensure(summary.is_all_free(Mode::Exclusive), "a mark remains")
}
