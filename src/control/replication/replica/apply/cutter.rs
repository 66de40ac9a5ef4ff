//! Cuts units of the stream into steps for the shards, and gathers them in a stretch (`shard/sequenced/stretch.rs`).
//!
//! This is the control executor's only work per command, so it copies no argument. `precut.rs` runs it on shards.
//!
//! Invariants
//! - A unit is in the stretch with all its steps, or with none.
//! - Positions count from the start of the stretch's text.

use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;

use super::routes::{Route, Routes, Shape};
use super::tail::Tail;
use super::{Conditions, FollowError};
use crate::base::transit::{Transit, capacity_of};
use crate::commands::Growth;
use crate::commands::keys;
use crate::commands::lookup::Commands;
use crate::commands::sort::uses_pattern_keys;
use crate::control::replication::replica::stream::{Unit, scan};
use crate::resp::{Args, LargeArgs, Span};
use crate::shard::{Step, StepKind, Stretch};
use crate::slots::{SlotMap, slot_of};

/// How much of the node a unit needs at once. A block has the greatest reach among its commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    /// Each shard can run its steps alone.
    Steps,
    /// Known keys of several shards are needed together, as for RENAME.
    Keys,
    /// The unit has no keys, or keys that depend on the data.
    Node,
}

/// The size at which a stretch ends. Its last unit may exceed it.
#[derive(Clone, Copy)]
pub(super) struct Room {
    pub steps: usize,
    pub weight: usize,
    pub bytes: usize,
}

/// A summary of the steps in a stretch.
#[derive(Clone, Copy, Default)]
pub(super) struct Totals {
    pub steps: usize,
    pub weight: usize,
    /// Whether any of the commands could fail on this node.
    pub may_fail: bool,
    has_split_units: bool,
    blocks: u64,
}

/// The state before a unit, to which the cutter returns if the unit does not consist of steps.
#[derive(Clone, Copy)]
struct Mark {
    args: usize,
    totals: Totals,
}

pub(super) struct Cutter {
    routes: Routes,
    spans: Vec<Span>,
    large_args: LargeArgs,
    steps: Steps,
    transit: Transit,
}

impl Cutter {
    pub(super) fn new(commands: Arc<Commands>, slots: SlotMap) -> Cutter {
        Cutter::with(Routes::new(commands), Steps::new(slots))
    }

    /// Returns an empty cutter with the same routing.
    pub(super) fn fork(&self, conditions: Conditions) -> Cutter {
        Cutter::with(self.routes.clone(), Steps { conditions, ..Steps::new(self.slots().clone()) })
    }

    fn with(routes: Routes, steps: Steps) -> Cutter {
        Cutter { routes, spans: Vec::new(), large_args: LargeArgs::default(), steps, transit: Transit::default() }
    }

    pub(super) fn slots(&self) -> &SlotMap {
        &self.steps.slots
    }

    pub(super) fn set_slots(&mut self, slots: SlotMap) {
        self.steps = Steps::new(slots);
    }

    pub(super) fn set_conditions(&mut self, conditions: Conditions) {
        self.steps.conditions = conditions;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.steps.totals.steps == 0
    }

    /// Returns whether a stretch of `bytes` may take another unit.
    #[inline]
    pub(super) fn has_room(&self, room: Room, bytes: usize) -> bool {
        self.steps.totals.steps < room.steps && self.steps.totals.weight < room.weight && bytes < room.bytes
    }

    /// Adds the units from `text[at]` on, up to the first that needs the parser or does not consist of steps. Returns
    /// the position after the added units.
    #[inline(never)]
    pub(super) fn add_scanned(&mut self, text: &[u8], mut at: usize, database: u16, room: Room) -> usize {
        while at < text.len() && self.has_room(room, at) {
            let mark = self.begin_unit();
            match self.scan_unit(text, at, database, None) {
                Some(end) if self.steps.end_unit() == Reach::Steps => at = end,
                Some(_) | None => {
                    self.return_to(mark);
                    break;
                }
            }
        }
        at
    }

    /// Fills the empty stretch from the start of `text`, including units of [`Reach::Keys`]. Returns the length of the
    /// added units and their tail. Adds nothing if they do not justify a tail.
    #[inline(never)]
    pub(super) fn add_with_tail(&mut self, text: &[u8], database: u16, room: Room) -> Option<(usize, Vec<Step>)> {
        debug_assert!(self.is_empty() && !self.steps.conditions.limits_memory);
        let empty = self.begin_unit();
        let mut tail = Tail::new();
        let mut at = 0;
        while at < text.len() && self.has_room(room, at) && tail.has_room() {
            let mark = self.begin_unit();
            let Some(end) = self.scan_unit(text, at, database, Some(&mut tail)) else {
                self.return_to(mark);
                break;
            };
            at = end;
        }
        let Some(steps) = tail.finish(self.spans.len()) else {
            self.return_to(empty);
            return None;
        };
        self.steps.totals.has_split_units = true;
        Some((at, steps))
    }

    #[inline(always)]
    fn scan_unit(&mut self, text: &[u8], mut at: usize, database: u16, mut tail: Option<&mut Tail>) -> Option<usize> {
        if !text[at..].starts_with(scan::MULTI) {
            return self.scan_command(text, at, database, StepKind::Command, tail);
        }
        at += scan::MULTI.len();
        while !text[at..].starts_with(scan::EXEC) {
            at = self.scan_command(text, at, database, StepKind::InBlock, tail.as_deref_mut())?;
        }
        self.steps.totals.blocks += 1;
        Some(at + scan::EXEC.len())
    }

    #[inline(always)]
    fn scan_command(
        &mut self,
        text: &[u8],
        at: usize,
        database: u16,
        kind: StepKind,
        tail: Option<&mut Tail>,
    ) -> Option<usize> {
        let first_arg = self.spans.len();
        let end = scan::command(text, at, &mut self.spans)?;
        let args = Args::new(text, &self.spans[first_arg..], &[]);
        let route = self.routes.find(&args)?;
        let step = whole_step(route, &args, first_arg, database, kind);
        if let Some(tail) = tail
            && self.steps.add_to_tail(route, &args, step, tail)
        {
            return Some(end);
        }
        (self.steps.add(route, &args, step) == Reach::Steps).then_some(end)
    }

    /// Adds the parsed unit at `text[at]`, if it consists of steps.
    pub(super) fn add_parsed(&mut self, unit: Unit<'_>, text: &[u8], at: usize) -> Result<Reach, FollowError> {
        let mark = self.begin_unit();
        let reach = self.add_steps(unit);
        if reach != Ok(Reach::Steps) {
            self.return_to(mark);
            return reach;
        }
        // The arguments of an inline command are not in the text, because the parser has unquoted them.
        let is_in_text = text[at] == b'*' || matches!(unit, Unit::Block(_));
        for (args, _) in unit.commands() {
            for (index, span) in args.parts().1.iter().enumerate() {
                match args.separate(index) {
                    None if is_in_text => self.spans.push(span.moved(at as isize, 0)),
                    large => {
                        self.spans.push(Span::separate(self.large_args.len()));
                        self.large_args.push(large.cloned().unwrap_or_else(|| Bytes::copy_from_slice(args.get(index))));
                    }
                }
            }
        }
        reach
    }

    /// Returns the reach of a unit without adding it.
    pub(super) fn reach_of(&mut self, unit: Unit<'_>) -> Result<Reach, FollowError> {
        let mark = self.begin_unit();
        let reach = self.add_steps(unit);
        self.return_to(mark);
        reach
    }

    /// Counts the commands of a unit that may store much more than they carry.
    pub(super) fn count_growing(&self, unit: Unit<'_>) -> usize {
        let routes = unit.commands().filter_map(|(args, _)| self.routes.find(&args));
        routes.filter(|route| matches!(route.command.growth, Growth::Padded(_) | Growth::NewValue)).count()
    }

    fn add_steps(&mut self, unit: Unit<'_>) -> Result<Reach, FollowError> {
        let kind = if matches!(unit, Unit::Block(_)) { StepKind::InBlock } else { StepKind::Command };
        let (mut reach, mut first_arg) = (Reach::Steps, self.spans.len());
        for (args, database) in unit.commands() {
            let route = self.routes.find(&args).ok_or_else(|| self.routes.refusal(&args))?;
            reach = reach.max(self.steps.add(route, &args, whole_step(route, &args, first_arg, database, kind)));
            first_arg += args.len();
        }
        self.steps.totals.blocks += u64::from(kind == StepKind::InBlock);
        Ok(reach.max(self.steps.end_unit()))
    }

    #[inline(always)]
    fn begin_unit(&mut self) -> Mark {
        self.steps.unit_shards = Steps::NO_SHARDS;
        // Copy field by field: a wider load would stall on the narrow stores of the previous unit.
        let Totals { steps, weight, may_fail, has_split_units, blocks } = self.steps.totals;
        Mark { args: self.spans.len(), totals: Totals { steps, weight, may_fail, has_split_units, blocks } }
    }

    fn return_to(&mut self, mark: Mark) {
        self.spans.truncate(mark.args);
        self.steps.totals = mark.totals;
        for steps in &mut self.steps.by_shard {
            while steps.pop_if(|step| step.first_arg as usize >= mark.args).is_some() {}
        }
    }

    /// Ends the stretch, whose units make up `text`.
    pub(super) fn finish(&mut self, text: Bytes) -> (Stretch, Totals) {
        let totals = take(&mut self.steps.totals);
        let mut stretch = Stretch::new(text, &self.spans, take(&mut self.large_args), &self.steps.by_shard);
        (stretch.has_split_units, stretch.blocks) = (totals.has_split_units, totals.blocks);
        self.spans.clear();
        self.steps.by_shard.iter_mut().for_each(Vec::clear);
        self.count_buffers();
        (stretch, totals)
    }

    /// Halves the buffers, which are empty between stretches.
    pub(super) fn shrink(&mut self) {
        self.spans.shrink_to(self.spans.capacity() / 2);
        self.steps.by_shard.iter_mut().for_each(|steps| steps.shrink_to(steps.capacity() / 2));
        self.count_buffers();
    }

    fn count_buffers(&mut self) {
        self.transit.cover([capacity_of(&self.spans), self.steps.by_shard.iter().map(capacity_of).sum()]);
    }
}

/// Returns the step that runs all of a command.
#[inline(always)]
fn whole_step(route: &Route, args: &Args<'_>, first_arg: usize, database: u16, kind: StepKind) -> Step {
    let (first_arg, arg_count) = (first_arg as u32, args.len() as u32);
    Step { first_arg, arg_count, key: 0, slot: Step::NO_SLOT, command: route.id, database, kind }
}

/// The steps of the stretch, and the routing that assigns them to shards.
struct Steps {
    slots: SlotMap,
    /// Whether the first shard owns all slots, so that no key has to be hashed.
    has_one_owner: bool,
    conditions: Conditions,
    by_shard: Vec<Vec<Step>>,
    totals: Totals,
    /// The lowest and the highest shard with a step of the current unit.
    unit_shards: (usize, usize),
}

impl Steps {
    const NO_SHARDS: (usize, usize) = (usize::MAX, 0);

    fn new(slots: SlotMap) -> Steps {
        Steps {
            has_one_owner: slots.owns_all_slots(0),
            conditions: Conditions::default(),
            by_shard: vec![Vec::new(); slots.shard_count()],
            totals: Totals::default(),
            unit_shards: Steps::NO_SHARDS,
            slots,
        }
    }

    /// Adds the steps of a command, if it consists of steps.
    #[inline(always)]
    fn add(&mut self, route: &Route, args: &Args<'_>, step: Step) -> Reach {
        self.totals.may_fail |= route.may_fail;
        match route.shape {
            Shape::OneKey(index) => self.push_for_key(route, step, args, index.into()),
            Shape::EachKey(width)
                if !self.conditions.limits_memory && (step.arg_count - 1).is_multiple_of(width.into()) =>
            {
                for index in (1..args.len()).step_by(width.into()) {
                    self.push_for_key(route, Step { kind: StepKind::Key, ..step }, args, index);
                }
            }
            Shape::EachKey(_) | Shape::SeveralKeys => match self.owner_of_keys(route, args) {
                Ok(owner) => self.push(route, owner, step),
                Err(reach) => return reach,
            },
            Shape::Publish if !self.conditions.reports_changes => {
                self.push(route, 0, Step { kind: StepKind::Publish, ..step })
            }
            Shape::Publish | Shape::Node => return Reach::Node,
        }
        Reach::Steps
    }

    /// Adds a command to `tail` if it belongs there. Returns whether it does.
    fn add_to_tail(&mut self, route: &Route, args: &Args<'_>, step: Step, tail: &mut Tail) -> bool {
        let reach = match route.shape {
            Shape::OneKey(_) | Shape::EachKey(_) => Reach::Steps,
            Shape::SeveralKeys => self.owner_of_keys(route, args).err().unwrap_or(Reach::Steps),
            Shape::Publish | Shape::Node => return false,
        };
        if reach == Reach::Node || !tail.offer(step, route.command, args, reach == Reach::Keys) {
            return false;
        }
        self.totals.may_fail |= route.may_fail;
        self.totals.steps += usize::from(route.steps);
        if route.counts_padding {
            self.totals.steps += route.padding_steps(args);
        }
        true
    }

    /// Returns the shard that owns all keys of a command, or else the command's reach.
    fn owner_of_keys(&self, route: &Route, args: &Args<'_>) -> Result<usize, Reach> {
        let (mut first, mut has_several) = (None, false);
        let found = keys::for_each_key(route.command, args, |index| {
            let (owner, _) = self.locate(args.get(index));
            has_several |= *first.get_or_insert(owner) != owner;
        });
        // If the keys cannot be extracted, the handler will reject the arguments on any shard.
        let owner =
            first.filter(|_| found.is_ok() && !uses_pattern_keys(route.command.name, args)).ok_or(Reach::Node)?;
        if has_several { Err(Reach::Keys) } else { Ok(owner) }
    }

    #[inline(always)]
    fn locate(&self, key: &[u8]) -> (usize, u16) {
        if self.has_one_owner {
            return (0, Step::NO_SLOT);
        }
        let slot = slot_of(key);
        (self.slots.shard_of(slot), slot)
    }

    #[inline(always)]
    fn push_for_key(&mut self, route: &Route, step: Step, args: &Args<'_>, index: usize) {
        let (owner, slot) = self.locate(args.get(index));
        self.push(route, owner, Step { key: index as u32, slot, ..step });
        if route.counts_padding {
            self.totals.steps += route.padding_steps(args);
        }
    }

    #[inline(always)]
    fn push(&mut self, route: &Route, shard: usize, step: Step) {
        self.by_shard[shard].push(step);
        self.totals.steps += usize::from(route.steps);
        self.totals.weight += usize::from(route.weight);
        self.unit_shards = (self.unit_shards.0.min(shard), self.unit_shards.1.max(shard));
    }

    /// Returns the reach that follows from the shards of the current unit's steps.
    #[inline(always)]
    fn end_unit(&mut self) -> Reach {
        let is_split = self.unit_shards.0 < self.unit_shards.1;
        self.totals.has_split_units |= is_split;
        if self.conditions.limits_memory && is_split { Reach::Keys } else { Reach::Steps }
    }
}
