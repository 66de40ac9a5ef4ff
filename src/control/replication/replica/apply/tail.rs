//! Chooses the commands for the tail of a stretch (`shard/sequenced/stretch.rs`).
//!
//! The virtual client parses a command again and borrows its keys, which costs several times as much as a step. Where
//! *joint* commands, which need keys of several shards together, follow each other closely, it would get the whole
//! stream. A tail takes only the joint commands and the commands that depend on them.
//!
//! Invariants
//! - A command is in the tail if it shares a slot with an earlier command of the tail. So each key sees its commands in
//!   stream order, although the tail runs last.

use super::MAX_WAVE_STEPS;
use crate::base::swarm::threshold;
use crate::commands::{Command, keys};
use crate::resp::Args;
use crate::shard::Step;
use crate::slots::{SLOTS, slot_of};

/// The least number of keys in a stretch with a tail. The virtual client takes fewer round trips for a shorter one.
const MIN_TAILED_KEYS: usize = 128;
/// The number of keys after the last joint command at which the stretch ends. All its keys have to be locked.
const MAX_GAP_KEYS: usize = 64;

pub(super) struct Tail {
    steps: Vec<Step>,
    /// One bit for each slot that `steps` use.
    slots: [u8; SLOTS as usize / 8],
    /// The number of keys in all commands of the stretch.
    keys: usize,
    /// The value of `keys` after the last joint command.
    gap_start: usize,
}

impl Tail {
    pub(super) fn new() -> Tail {
        Tail { steps: Vec::new(), slots: [0; SLOTS as usize / 8], keys: 0, gap_start: 0 }
    }

    /// Returns whether the stretch may take another unit.
    pub(super) fn has_room(&self) -> bool {
        self.keys < threshold!(MAX_WAVE_STEPS) && self.keys - self.gap_start < MAX_GAP_KEYS
    }

    /// Adds the stretch's next command if it belongs in the tail. Returns whether it does.
    pub(super) fn offer(&mut self, step: Step, command: &Command, args: &Args<'_>, is_joint: bool) -> bool {
        let mut belongs = is_joint;
        for_each_slot(command, args, |slot| {
            self.keys += 1;
            belongs |= self.slots[slot / 8] & (1 << (slot % 8)) != 0;
        });
        if is_joint {
            self.gap_start = self.keys;
        }
        if belongs {
            for_each_slot(command, args, |slot| self.slots[slot / 8] |= 1 << (slot % 8));
            self.steps.push(step);
        }
        belongs
    }

    /// Returns the steps within the stretch's first `args` arguments, or `None` if they do not justify a tail.
    pub(super) fn finish(mut self, args: usize) -> Option<Vec<Step>> {
        self.steps.retain(|step| (step.first_arg as usize) < args);
        let is_worthwhile = !self.steps.is_empty() && self.keys >= threshold!(MIN_TAILED_KEYS);
        is_worthwhile.then_some(self.steps)
    }
}

fn for_each_slot(command: &Command, args: &Args<'_>, mut f: impl FnMut(usize)) {
    // A command whose keys cannot be extracted fails wherever it runs.
    _ = keys::for_each_key(command, args, |index| f(slot_of(args.get(index)).into()));
}
