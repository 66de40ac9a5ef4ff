//! A bundle: the sequenced commands of one shard's tick, cut into one [`Part`] per owner.
//!
//! The sender fills a bundle and then shares it. From then on only its place and each part's link and output change.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::draft::{Draft, DraftKey, mode_of};
use super::order::Placement;
use super::part::{Fragment, Part, Role};
use crate::base::swarm::threshold;
use crate::base::transit::{Transit, capacity_of};
use crate::commands::lookup::{CommandId, Commands};
use crate::commands::traits::CombinedFlags;
use crate::keyspace::KeyHash;
use crate::resp::{ArgStream, Args, ArgsAt};
use crate::runtime::{ExecutorId, SocketId};
use crate::session::batch::Origin;
use crate::shard::limits::{BATCH_BYTES, BUNDLE_KEYS, MAX_PENDING_REPLIES, REUSED_BUNDLE_BYTES};
use crate::shard::pipeline::lookahead::MAX_LOOKAHEAD_COMMANDS;
use crate::shard::pipeline::series::OneKey;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UnitKind {
    /// Consecutive commands of a client, each on one shard and with its own reply. They are sequenced to keep their
    /// order, and their owners admit them as usual.
    Pipeline,
    /// A command on several shards.
    Split,
    Block,
}

/// A multi-shard command, a MULTI block, or part of a pipeline.
#[derive(Clone)]
pub(super) struct Unit {
    /// The origin of all commands, with the number of the first reply.
    pub origin: Origin,
    pub kind: UnitKind,
    /// The flags that decide whether the unit may run. They are empty for a unit from this node's primary.
    pub traits: CombinedFlags,
    pub commands: Range<usize>,
    /// Whether this is a split read that its owners may drop for lack of memory. Its client has nothing else in flight.
    pub may_wait: bool,
}

impl Unit {
    #[inline]
    pub(super) fn socket(&self) -> SocketId {
        self.origin.socket
    }

    /// Returns the number of the reply that a command of the unit belongs to.
    #[inline]
    pub(super) fn sequence_of(&self, command: usize) -> u32 {
        let earlier_replies = if self.kind == UnitKind::Pipeline { command - self.commands.start } else { 0 };
        self.origin.sequence.wrapping_add(earlier_replies as u32)
    }
}

/// Which shards run a command.
#[derive(Clone, Copy)]
pub(super) enum Cut {
    Whole {
        owner: u16,
    },
    /// The owners of its keys are the next `keys` entries of [`Bundle::owners`].
    Split {
        keys: u32,
    },
}

/// A command, as its sender knows it.
#[derive(Clone, Copy)]
pub(super) struct Entry {
    pub id: CommandId,
    pub cut: Cut,
    /// The position of the arguments in the owner's part, or in [`Bundle::split_args`].
    args: ArgsAt,
}

/// The totals of consecutive [`OneKey`] commands.
#[derive(Default)]
pub(super) struct Series {
    pub count: usize,
    pub owners: [u16; MAX_LOOKAHEAD_COMMANDS],
    pub bytes: usize,
    pub weight: usize,
    pub reads: usize,
    /// The number of commands for other shards.
    pub remote: u64,
    pub traits: CombinedFlags,
    pub last: Option<CommandId>,
}

#[derive(Default)]
#[repr(C)]
pub(crate) struct Bundle {
    /// The number of parts that have finished. It comes first, to share a cache line with the reference count.
    finished: AtomicUsize,
    pub(super) placement: Placement,
    /// The parts, indexed by shard.
    pub(super) parts: Vec<Part>,
    /// The shards whose parts are not empty.
    pub(super) participants: Vec<ExecutorId>,
    pub(super) units: Vec<Unit>,
    /// The sender's transaction that holds the locks of all keys, if they were not free.
    pub(super) transaction: Option<usize>,
    /// The combined [`Unit::traits`].
    pub(super) traits: CombinedFlags,
    /// Whether any command may write, including those from this node's primary.
    pub(super) writes: bool,

    // Set when the bundle is offered
    /// Whether the bundle is a log batch.
    pub(super) is_logged: bool,
    pub(super) sender: ExecutorId,
    /// The time that all fragments see.
    pub(super) now_ms: u64,

    // The owners read the following only for split commands.
    pub(super) entries: Vec<Entry>,
    split_args: ArgStream,
    /// The owner of each key of a split command.
    pub(super) owners: Vec<u16>,
    keys: usize,
    /// The number of keys that are read without credit, and cannot be dropped.
    pub(super) read_keys: usize,
    /// The size of all arguments.
    bytes: usize,
    /// Whether these are one client's units after a diverted one. The parts are stale, so the bundle is never offered.
    pub(super) is_remainder: bool,
    pub(super) needs_slow_shard: bool,
    transit: Transit,
}

// A unit's index has 16 bits. The first limit bounds a tick's bundle, and the second a client's diverted units.
const _: () = assert!(BUNDLE_KEYS + MAX_PENDING_REPLIES < u16::MAX as usize);

impl Bundle {
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.is_remainder || self.keys >= threshold!(BUNDLE_KEYS) || self.bytes >= threshold!(BATCH_BYTES)
    }

    /// Returns the arguments of the command with this index.
    #[inline]
    pub(super) fn args(&self, command: usize) -> Args<'_> {
        let Entry { cut, args, .. } = self.entries[command];
        match cut {
            Cut::Whole { owner } => self.parts[usize::from(owner)].args.get(args),
            Cut::Split { .. } => self.split_args.get(args),
        }
    }

    pub(super) fn all_commands(&self) -> Range<usize> {
        0..self.entries.len()
    }

    pub(super) fn commands(&self, range: Range<usize>) -> impl Iterator<Item = (CommandId, Args<'_>)> {
        range.map(|command| (self.entries[command].id, self.args(command)))
    }

    /// Iterates over the units, with each command of a pipeline as a unit of its own.
    pub(super) fn units_by_reply<'a>(&'a self, table: &'a Commands) -> impl Iterator<Item = Unit> + 'a {
        self.units.iter().flat_map(move |unit| {
            let replies = if unit.kind == UnitKind::Pipeline { unit.commands.len() } else { 1 };
            unit.commands.clone().take(replies).map(move |command| {
                if replies == 1 {
                    return unit.clone();
                }
                Unit {
                    origin: Origin { sequence: unit.sequence_of(command), ..unit.origin },
                    kind: unit.kind,
                    traits: CombinedFlags::of_flags(table.get(self.entries[command].id).flags),
                    commands: command..command + 1,
                    may_wait: false,
                }
            })
        })
    }

    /// Appends a command or block that `draft` describes. `unit.commands` is ignored. Returns the size of its
    /// arguments.
    #[inline]
    pub(super) fn add<'a>(
        &mut self,
        unit: Unit,
        draft: &Draft,
        commands: impl Iterator<Item = (CommandId, Args<'a>)>,
    ) -> usize {
        let first = self.entries.len();
        let bytes_before = self.bytes;
        if draft.is_long() {
            self.reserve_fragments(draft.keys());
        }
        for ((id, args), (keys, is_split)) in commands.zip(draft.commands()) {
            self.add_command(id, &args, keys, is_split, unit.kind == UnitKind::Pipeline);
        }
        self.keys += draft.keys().len();
        let read_keys = if unit.may_wait || unit.kind == UnitKind::Block { 0 } else { draft.read_keys() };
        self.end_unit(unit.traits, draft.traits().may_propagate(), read_keys);
        self.units.push(Unit { commands: first..self.entries.len(), ..unit });
        self.count();
        self.bytes - bytes_before
    }

    /// Makes room for many keys at once. The outgrown buffers of a list that doubles would stay resident.
    #[cold]
    fn reserve_fragments(&mut self, keys: &[DraftKey]) {
        let shards = keys.iter().map(|key| usize::from(key.owner) + 1).fold(self.parts.len(), usize::max);
        let mut counts = vec![0; shards];
        for key in keys {
            counts[usize::from(key.owner)] += 1;
        }
        self.parts.resize_with(shards, Part::default);
        for (part, count) in self.parts.iter_mut().zip(counts) {
            part.reserve(count);
        }
    }

    /// Appends a unit of another bundle, which `draft` describes.
    pub(super) fn copy_unit(&mut self, from: &Bundle, unit: &Unit, draft: &Draft) {
        self.add(unit.clone(), draft, from.commands(unit.commands.clone()));
    }

    /// Appends a command of the unit that is about to be pushed.
    #[inline(always)]
    fn add_command(&mut self, id: CommandId, args: &Args<'_>, keys: &[DraftKey], is_split: bool, is_pipelined: bool) {
        let unit = self.units.len() as u16;
        let command = self.entries.len() as u32;
        let (stream, cut) = match is_split {
            true => (&mut self.split_args, Cut::Split { keys: keys.len() as u32 }),
            false => (&mut self.part_for(keys[0].owner).args, Cut::Whole { owner: keys[0].owner }),
        };
        let at = stream.end();
        let bytes = stream.push(args);
        self.bytes += bytes;
        self.entries.push(Entry { id, cut, args: at });
        for (index, &DraftKey { hash: KeyHash { slot, hash }, argument, owner, mode }) in keys.iter().enumerate() {
            let role = match index {
                _ if is_split => Role::SplitKey(argument),
                0 => Role::Whole(at),
                _ => Role::FurtherKey,
            };
            let part = if is_split { self.part_for(owner) } else { &mut self.parts[usize::from(owner)] };
            part.push(Fragment { hash, slot, id, mode, is_pipelined, command, unit, role });
        }
        if is_split {
            self.owners.extend(keys.iter().map(|key| key.owner));
        }
    }

    /// Appends the first commands, which `series` describes. They continue the last unit if they can.
    #[inline(never)]
    pub(super) fn add_series<'a>(
        &mut self,
        origin: Origin,
        series: &Series,
        commands: impl Iterator<Item = OneKey<'a>>,
    ) {
        let first = self.entries.len();
        let end = first + series.count;
        let is_continued = |last: &&mut Unit| {
            last.kind == UnitKind::Pipeline && Origin { sequence: last.sequence_of(first), ..last.origin } == origin
        };
        if let Some(last) = self.units.last_mut().filter(is_continued) {
            last.commands.end = end;
            last.traits = last.traits.and(series.traits);
        } else {
            self.units.push(Unit {
                origin,
                kind: UnitKind::Pipeline,
                traits: series.traits,
                commands: first..end,
                may_wait: false,
            });
        }
        let unit = self.units.len() as u16 - 1;
        for (OneKey { id, flags, args, hash, .. }, &owner) in commands.zip(&series.owners[..series.count]) {
            let command = self.entries.len() as u32;
            let part = self.part_for(owner);
            part.prefetch_room();
            let at = part.args.end();
            let KeyHash { slot, hash } = hash;
            let mode = mode_of(CombinedFlags::of_flags(flags));
            part.push(Fragment { hash, slot, id, mode, is_pipelined: true, command, unit, role: Role::Whole(at) });
            part.args.push(&args);
            self.entries.push(Entry { id, cut: Cut::Whole { owner }, args: at });
        }
        self.keys += series.count;
        self.bytes += series.bytes;
        self.end_unit(series.traits, series.traits.may_propagate(), series.reads);
        self.count();
    }

    #[inline(always)]
    fn end_unit(&mut self, traits: CombinedFlags, writes: bool, read_keys: usize) {
        self.read_keys += read_keys;
        self.traits = self.traits.and(traits);
        self.writes |= writes;
    }

    /// Counts the lists as in transit.
    #[inline]
    fn count(&mut self) {
        let Bundle { parts, participants, units, entries, owners, transit, .. } = self;
        transit.cover([
            capacity_of(parts),
            capacity_of(participants),
            capacity_of(units),
            capacity_of(entries),
            capacity_of(owners),
        ]);
    }

    /// Returns an owner's part, to which the caller must add a fragment if it has none.
    #[inline(always)]
    fn part_for(&mut self, owner: u16) -> &mut Part {
        let owner = usize::from(owner);
        if self.parts.get(owner).is_none_or(|part| part.fragments().is_empty()) {
            self.add_participant(owner);
        }
        &mut self.parts[owner]
    }

    #[inline(never)]
    fn add_participant(&mut self, owner: usize) {
        if self.parts.len() <= owner {
            self.parts.resize_with(owner + 1, Part::default);
        }
        self.participants.push(owner);
    }

    /// Records that a part has finished. Returns whether it was the last one.
    pub(super) fn finish_part(&self) -> bool {
        self.finished.fetch_add(1, Ordering::AcqRel) + 1 == self.participants.len()
    }

    /// Whether the buffers of all parts together are small enough to keep while they are unused.
    pub(super) fn is_small(&self) -> bool {
        let bytes_of = |part: &Part| part.args.capacity() + part.output().replies.buf.capacity();
        self.parts.iter().map(bytes_of).sum::<usize>() <= REUSED_BUNDLE_BYTES
    }

    /// Empties the bundle for reuse. Returns `None` if it has grown too large to keep.
    pub(super) fn recycle(mut self) -> Option<Bundle> {
        if self.split_args.copied_bytes().max(size_of_val(&self.entries[..])) > threshold!(REUSED_BUNDLE_BYTES) {
            return None;
        }
        for owner in self.participants.drain(..) {
            self.parts[owner].clear();
        }
        self.units.clear();
        self.entries.clear();
        self.split_args.clear();
        self.owners.clear();
        self.keys = 0;
        self.read_keys = 0;
        self.bytes = 0;
        self.traits = CombinedFlags::default();
        self.writes = false;
        self.needs_slow_shard = false;
        self.transaction = None;
        self.is_remainder = false;
        self.placement = Placement::default();
        self.finished = AtomicUsize::new(0);
        Some(self)
    }
}
