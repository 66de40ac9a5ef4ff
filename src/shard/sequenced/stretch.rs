//! A stretch of the primary's stream, as the shards of a replica receive it: its bytes, which all of them share, and for
//! each shard the steps that it runs.
//!
//! Invariants
//! - A stretch consists of whole commands and MULTI blocks, and never changes.
//! - A shard's steps are in stream order, and none depends on a step of another shard.
//! - The steps of the *tail* may use keys of any shards. They run in stream order after all other steps, none of which
//!   depends on them.

use std::ops::Range;

use bytes::Bytes;

use crate::base::transit::{Transit, capacity_of};
use crate::commands::lookup::CommandId;
use crate::resp::{Args, LargeArgs, Span};
use crate::runtime::ExecutorId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepKind {
    /// A command whose keys are all on the shard.
    Command,
    /// A command of a MULTI block, whose keys are all on the shard. It is never refused for lack of memory.
    InBlock,
    /// One key of a command that does the same to each of its keys (`commands/split.rs`).
    Key,
    /// PUBLISH or SPUBLISH. The first shard runs all of them, which keeps their order.
    Publish,
}

/// One shard's work for a command.
#[derive(Clone, Copy)]
pub(crate) struct Step {
    /// The index of the command's name among the arguments of the whole stretch.
    pub first_arg: u32,
    pub arg_count: u32,
    /// The index of the step's only key among the command's arguments, or 0.
    pub key: u32,
    /// The slot of that key, or [`Step::NO_SLOT`] if routing did not need it.
    pub slot: u16,
    pub command: CommandId,
    pub database: u16,
    pub kind: StepKind,
}

impl Step {
    pub(crate) const NO_SLOT: u16 = u16::MAX;

    /// Returns whether this is its command's first step, on whose shard the command is counted and shown.
    pub(super) fn is_first(&self) -> bool {
        self.kind != StepKind::Key || self.key == 1
    }
}

pub(crate) struct Stretch {
    text: Bytes,
    spans: Vec<Span>,
    large_args: LargeArgs,
    steps: Vec<Step>,
    /// The range of `steps` for each shard that has any, sorted by shard.
    shares: Vec<(ExecutorId, Range<usize>)>,
    tail: Vec<Step>,
    /// Whether a command or MULTI block has steps on several shards.
    pub has_split_units: bool,
    /// The number of MULTI blocks.
    pub blocks: u64,
    transit: Transit,
}

impl Stretch {
    /// Creates a stretch from the steps of each shard. `spans` locate all arguments in `text` or `large_args`.
    pub(crate) fn new(text: Bytes, spans: &[Span], large_args: LargeArgs, by_shard: &[Vec<Step>]) -> Stretch {
        let mut end = 0;
        let shares = by_shard.iter().enumerate().filter(|(_, steps)| !steps.is_empty()).map(|(shard, steps)| {
            end += steps.len();
            (shard, end - steps.len()..end)
        });
        let spans = spans.to_vec();
        let steps = by_shard.concat();
        let shares = shares.collect();
        let transit = Transit::default();
        Stretch { text, spans, large_args, steps, shares, tail: Vec::new(), has_split_units: false, blocks: 0, transit }
            .counted()
    }

    pub(crate) fn with_tail(self, tail: Vec<Step>) -> Stretch {
        Stretch { tail, ..self }.counted()
    }

    fn counted(mut self) -> Stretch {
        let step_bytes = capacity_of(&self.steps) + capacity_of(&self.tail);
        self.transit.set(capacity_of(&self.spans) + step_bytes + capacity_of(&self.shares));
        self
    }

    pub(crate) fn has_tail(&self) -> bool {
        !self.tail.is_empty()
    }

    pub(crate) fn tail(&self) -> &[Step] {
        &self.tail
    }

    pub(crate) fn step_count(&self) -> usize {
        self.steps.len()
    }

    /// Returns the shards that have steps.
    pub(crate) fn owners(&self) -> impl Iterator<Item = ExecutorId> {
        self.shares.iter().map(|(owner, _)| *owner)
    }

    pub(crate) fn steps_of(&self, shard: ExecutorId) -> &[Step] {
        let found = self.shares.binary_search_by_key(&shard, |(owner, _)| *owner);
        found.map_or(&[], |at| &self.steps[self.shares[at].1.clone()])
    }

    /// Returns all arguments of a step's command.
    #[inline]
    pub(crate) fn args(&self, step: &Step) -> Args<'_> {
        Args::new(&self.text, &self.spans[step.first_arg as usize..][..step.arg_count as usize], &self.large_args)
    }

    /// Returns a shard's steps as commands of their own, each with its database.
    #[cfg(test)]
    pub(crate) fn commands_of(&self, shard: ExecutorId) -> impl Iterator<Item = (crate::resp::OwnedArgs, u16)> {
        self.steps_of(shard).iter().map(|step| {
            let args = self.args(step);
            let (from, count) = match step.kind {
                StepKind::Key => (step.key as usize, 1 + usize::from(args.is(0, "mset"))),
                StepKind::Command | StepKind::InBlock | StepKind::Publish => (1, args.len()),
            };
            (args.iter_from(0).take(1).chain(args.iter_from(from).take(count)).collect(), step.database)
        })
    }
}
