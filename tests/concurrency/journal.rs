//! Stands in for `src/journal`, and has the models of its backpressure. The test in `shard.rs` runs them.

#[expect(dead_code, unreachable_pub, reason = "the library uses and exports more")]
#[path = "../../src/journal/sequencer.rs"]
mod sequencer;

pub(crate) mod log {
    pub(crate) use super::sequencer::Sequencer;

    pub(super) const BACKPRESSURE_BYTES: usize = 2;

    #[derive(Default)]
    pub(crate) struct LogBatch {
        pub bytes: Vec<u8>,
    }
}

use std::rc::Rc;

use log::{LogBatch, Sequencer};
use loom::thread;

use crate::weakening::{Verdict, ensure};

pub(crate) fn a_shard_pauses_while_its_batches_are_merged() -> Verdict {
    let sequencer = Rc::new(Sequencer::default());
    sequencer.submit(&LogBatch { bytes: vec![0; 4] });
    // This makes the latest write a `SeqCst` one. Loom would let a `SeqCst` load return the relaxed one for ever.
    sequencer.merged(1);
    let control = sequencer.clone();
    let control = thread::spawn(move || control.merged(1) | control.merged(2));
    let waits = sequencer.must_keep_waiting();
    ensure(control.join().expect("the thread ends") || !waits, "writers stay paused")
}

/// The join stands for the message that the control executor sends to all shards when a hold ends.
pub(crate) fn a_hold_ends() -> Verdict {
    let sequencer = Rc::new(Sequencer::default());
    sequencer.set_room(0);
    let control = sequencer.clone();
    let control = thread::spawn(move || control.set_room(usize::MAX));
    let waits = sequencer.must_keep_waiting();
    let is_woken = control.join().expect("the thread ends");
    ensure(!waits || is_woken && !sequencer.must_keep_waiting(), "writers stay paused")
}
