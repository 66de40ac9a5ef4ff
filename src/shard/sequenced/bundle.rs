//! A bundle: the sequenced commands of one shard's tick, cut into one part per owner.
//!
//! The sender fills a bundle and then shares it. From then on only its place and each part's link and [`Output`] change.
//! An output is used by the part's owner and later by the sender, so its mutex is never contended.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::draft::{Draft, DraftKey, mode_of};
use super::inbox::Link;
use super::order::Placement;
use crate::base::memory;
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::{Transit, capacity_of};
use crate::commands::lookup::{CommandId, Commands};
use crate::commands::traits::CombinedFlags;
use crate::journal::log::{LogBatch, LogBlock, LogMark};
use crate::keyspace::{KeyCopy, KeyHash};
use crate::observe::stats::CallResult;
use crate::resp::{Args, Mark, Out, Overflow};
use crate::runtime::{ExecutorId, SocketId};
use crate::session::batch::{Batch, Origin, Request};
use crate::session::hold::Hold;
use crate::shard::limits::{BATCH_BYTES, BUNDLE_KEYS, FRAGMENT_KEYS, REUSED_BUNDLE_BYTES};
use crate::transaction::locks::Mode;
use crate::transaction::summary::{LockSummary, Refusal};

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
    pub socket: SocketId,
    /// The first reply's number in the client's reply queue.
    pub sequence: u32,
    pub kind: UnitKind,
    /// The flags that decide whether the unit may run. They are empty for a unit from this node's primary.
    pub traits: CombinedFlags,
    pub commands: Range<usize>,
}

/// How one command was cut.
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

/// The keys of one command that one owner handles in one step.
#[derive(Clone, Copy)]
pub(super) struct Fragment {
    pub unit: u32,
    pub command: u32,
    /// The end of the fragment's keys in its part. They start where those of the previous fragment end.
    pub keys_end: u32,
    pub mode: Mode,
    pub kind: UnitKind,
}

#[derive(Clone, Copy, Default)]
pub(super) struct FragmentResult {
    pub nanoseconds: u64,
    pub log_end: LogMark,
    /// For a split command, the number of keys that counted.
    pub count: u32,
    /// For a split command, whether data changed.
    pub changed: bool,
    /// Whether the fragment is a read that has a copy of its key instead of a reply.
    pub is_deferred: bool,
    pub result: CallResult,
    pub overflow: Overflow,
    pub hold: Hold,
}

/// The results of one part.
#[derive(Default)]
pub(super) struct Output {
    pub replies: Out,
    /// The end of each piece in `replies`: a whole command's reply, or one key's value.
    pub ends: Vec<Mark>,
    pub results: Vec<FragmentResult>,
    /// The keys of the deferred reads, in order.
    pub copies: VecDeque<KeyCopy>,
    /// The owner's earlier writes that the log must show before the bundle.
    pub prelude: LogBatch,
    /// The fragments' writes. For a split command they are only the removals of expired keys.
    pub log: LogBlock,
    /// Whether the owner has recently served a light client.
    pub has_light_clients: bool,
    transit: Transit,
}

impl Output {
    /// Counts the buffers as in transit.
    #[inline]
    pub(super) fn count(&mut self) {
        self.replies.count();
        self.transit.cover([capacity_of(&self.ends), capacity_of(&self.results)]);
    }

    /// Drops the content of the piece with index `first` and of all later ones.
    #[cold]
    pub(super) fn empty_pieces_from(&mut self, first: usize) {
        rare_path!("a unit's reply does not fit");
        let start = self.ends[..first].last().copied().unwrap_or_default();
        self.replies.truncate(start);
        self.ends[first..].fill(start);
    }

    /// Empties the output, and frees its buffers if they have grown large.
    pub(super) fn clear(&mut self) {
        if self.replies.buf.capacity().max(self.log.bytes()) > threshold!(REUSED_BUNDLE_BYTES) {
            return *self = Output::default();
        }
        self.replies.clear();
        self.ends.clear();
        self.results.clear();
        self.prelude = LogBatch::default();
        self.log.clear();
    }
}

/// One owner's share of a bundle.
#[derive(Default)]
#[repr(C, align(64))]
pub(super) struct Part {
    pub fragments: Vec<Fragment>,
    pub hashes: Vec<KeyHash>,
    /// For each key of a split command, its index among its command's arguments.
    pub arguments: Vec<u32>,
    /// It is next to the mutex, because the owner writes to both.
    pub link: Link,
    output: Mutex<Output>,
}

impl Part {
    pub(super) fn output(&self) -> MutexGuard<'_, Output> {
        self.output.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Iterates over the fragments, each with the range of its keys.
    pub(super) fn fragments(&self) -> impl Iterator<Item = (&Fragment, Range<usize>)> {
        let mut start = 0;
        self.fragments.iter().map(move |fragment| {
            let end = fragment.keys_end as usize;
            (fragment, std::mem::replace(&mut start, end)..end)
        })
    }

    /// Returns whether the part has a multi-shard write that its owner takes only with locks.
    pub(super) fn is_write_refused(&self, summary: &LockSummary) -> bool {
        let is_refused = |fragment: &Fragment| fragment.mode == Mode::Exclusive && fragment.kind != UnitKind::Pipeline;
        summary.refuses(Refusal::MultiShardWrites) && self.fragments.iter().any(is_refused)
    }

    /// Returns whether no key conflicts with a mark in its owner's summary.
    pub(super) fn is_free(&self, summary: &LockSummary) -> bool {
        summary.is_all_free(Mode::Exclusive)
            || self
                .fragments()
                .all(|(fragment, keys)| self.hashes[keys].iter().all(|hash| summary.is_free(hash.hash, fragment.mode)))
    }
}

#[derive(Default)]
#[repr(C)]
pub(crate) struct Bundle {
    /// The number of parts that have finished. It comes first, to share a cache line with the reference count.
    finished: AtomicUsize,
    batch: Batch,
    pub(super) units: Vec<Unit>,
    /// For each request in `batch`, how it was cut.
    pub(super) cuts: Vec<Cut>,
    /// The owner of each key of a split command.
    pub(super) owners: Vec<u16>,
    /// The parts, indexed by shard.
    pub(super) parts: Vec<Part>,
    /// The shards whose parts are not empty.
    pub(super) participants: Vec<ExecutorId>,
    pub(super) keys: usize,
    /// The number of keys in the units that only read.
    pub(super) read_keys: usize,
    /// The combined [`Unit::traits`].
    pub(super) traits: CombinedFlags,
    /// Whether any command may write, including those from this node's primary.
    pub(super) writes: bool,
    /// The sender's transaction that holds the locks of all keys, if they were not free.
    pub(super) transaction: Option<usize>,
    /// Whether these are one client's units after a diverted one. The parts are stale, so the bundle is never offered.
    pub(super) is_remainder: bool,
    pub(super) needs_slow_shard: bool,

    // Set when the bundle is offered
    pub(super) sender: ExecutorId,
    /// The time that all fragments see.
    pub(super) now_ms: u64,
    /// Whether the bundle is a log batch.
    pub(super) is_logged: bool,
    pub(super) placement: Placement,
    transit: Transit,
}

const LARGE_BLOCKS_PER_BUNDLE: usize = 4;

impl Bundle {
    pub(super) fn is_full(&self) -> bool {
        self.is_remainder || self.keys >= threshold!(BUNDLE_KEYS) || self.batch.bytes() >= threshold!(BATCH_BYTES)
    }

    /// Counts a block whose reply may be large. A bundle's replies share a buffer, which is freed only after the last.
    pub(super) fn count_large_block(&mut self) {
        self.keys += BUNDLE_KEYS / LARGE_BLOCKS_PER_BUNDLE;
    }

    pub(super) fn requests(&self, unit: &Unit) -> &[Request] {
        &self.batch.requests[unit.commands.clone()]
    }

    /// Iterates over the units, with each command of a pipeline as a unit of its own.
    pub(super) fn units_by_reply<'a>(&'a self, table: &'a Commands) -> impl Iterator<Item = Unit> + 'a {
        self.units.iter().flat_map(move |unit| {
            let replies = if unit.kind == UnitKind::Pipeline { unit.commands.len() } else { 1 };
            unit.commands.clone().take(replies).map(move |command| {
                if replies == 1 {
                    return unit.clone();
                }
                let request = &self.batch.requests[command];
                let traits = CombinedFlags::of_flags(table.get(request.command).flags);
                Unit { sequence: request.origin.sequence, traits, commands: command..command + 1, ..*unit }
            })
        })
    }

    pub(super) fn batch(&self) -> &Batch {
        &self.batch
    }

    /// Appends a command or block that `draft` describes. `unit.commands` is ignored. Returns the size of its
    /// arguments.
    #[inline]
    pub(super) fn add<'a>(
        &mut self,
        unit: Unit,
        draft: &Draft,
        commands: impl Iterator<Item = (Origin, CommandId, Args<'a>)>,
    ) -> usize {
        let first = self.cuts.len();
        let mut bytes = 0;
        let data_before = memory::thread_data_bytes();
        for ((origin, id, args), (keys, is_split)) in commands.zip(draft.commands()) {
            bytes += self.batch.push(origin, id, &args, None);
            self.add_keys(keys, is_split, unit.kind);
        }
        self.count_keys(draft.keys().len(), unit.traits, draft.traits().may_propagate());
        self.units.push(Unit { commands: first..self.cuts.len(), ..unit });
        self.transit.absorb_since(data_before);
        bytes
    }

    /// Appends a client's command that has one key. Returns the size of its arguments.
    #[inline(always)]
    pub(super) fn add_one_key(
        &mut self,
        (origin, id, args): (Origin, CommandId, &Args<'_>),
        traits: CombinedFlags,
        hash: KeyHash,
        owner: usize,
    ) -> usize {
        let command = self.cuts.len();
        let kind = UnitKind::Pipeline;
        let data_before = memory::thread_data_bytes();
        let Origin { socket, sequence, .. } = origin;
        let is_continued = |last: &Unit| {
            (last.socket, last.kind) == (socket, kind)
                && last.sequence.wrapping_add(last.commands.len() as u32) == sequence
        };
        match self.units.last_mut() {
            Some(last) if is_continued(last) => {
                last.commands.end = command + 1;
                last.traits = last.traits.and(traits);
            }
            _ => self.units.push(Unit { socket, sequence, kind, traits, commands: command..command + 1 }),
        }
        let unit = self.units.len() as u32 - 1;
        let part = self.part_for(owner);
        part.hashes.push(hash);
        let keys_end = part.hashes.len() as u32;
        part.fragments.push(Fragment { unit, command: command as u32, keys_end, mode: mode_of(traits), kind });
        self.cuts.push(Cut::Whole { owner: owner as u16 });
        self.count_keys(1, traits, traits.may_propagate());
        let bytes = self.batch.push(origin, id, args, None);
        self.transit.absorb_since(data_before);
        bytes
    }

    #[inline(always)]
    fn count_keys(&mut self, keys: usize, traits: CombinedFlags, writes: bool) {
        self.keys += keys;
        self.read_keys += if writes { 0 } else { keys };
        self.traits = self.traits.and(traits);
        self.writes |= writes;
    }

    /// Returns an owner's part, to which the caller must add a fragment if it has none.
    #[inline(always)]
    fn part_for(&mut self, owner: usize) -> &mut Part {
        if self.parts.get(owner).is_none_or(|part| part.fragments.is_empty()) {
            self.add_participant(owner);
        }
        &mut self.parts[owner]
    }

    #[inline(never)]
    fn add_participant(&mut self, owner: usize) {
        self.parts.resize_with(self.parts.len().max(owner + 1), Part::default);
        self.participants.push(owner);
    }

    /// Appends a unit of another bundle, which `draft` describes.
    pub(super) fn copy_unit(&mut self, from: &Bundle, unit: &Unit, draft: &Draft) {
        let commands =
            from.requests(unit).iter().map(|request| (request.origin, request.command, from.batch.args(request)));
        self.add(unit.clone(), draft, commands);
    }

    /// Adds the keys of the next command to their owners' parts.
    #[inline(always)]
    fn add_keys(&mut self, keys: &[DraftKey], is_split: bool, kind: UnitKind) {
        let unit = self.units.len() as u32;
        let command = self.cuts.len() as u32;
        for key in keys {
            let part = self.part_for(key.owner.into());
            let begins_step = is_split && part.hashes.len().is_multiple_of(threshold!(FRAGMENT_KEYS));
            part.hashes.push(key.hash);
            if is_split {
                part.arguments.push(key.argument);
            }
            match part.fragments.last_mut() {
                Some(last) if last.command == command && !begins_step => last.keys_end += 1,
                _ => {
                    let keys_end = part.hashes.len() as u32;
                    part.fragments.push(Fragment { unit, command, keys_end, mode: key.mode, kind });
                }
            }
        }
        if is_split {
            self.owners.extend(keys.iter().map(|key| key.owner));
            self.cuts.push(Cut::Split { keys: keys.len() as u32 });
        } else {
            self.cuts.push(Cut::Whole { owner: keys[0].owner });
        }
    }

    /// Records that a part has finished. Returns whether it was the last one.
    pub(super) fn finish_part(&self) -> bool {
        self.finished.fetch_add(1, Ordering::AcqRel) + 1 == self.participants.len()
    }

    /// Whether the reply buffers of all parts together are small enough to keep while they are unused.
    pub(super) fn is_small(&self) -> bool {
        self.parts.iter().map(|part| part.output().replies.buf.capacity()).sum::<usize>() <= REUSED_BUNDLE_BYTES
    }

    /// Empties the bundle for reuse. Returns `None` if it has grown too large to keep.
    pub(super) fn recycle(mut self) -> Option<Bundle> {
        if self.batch.bytes() > threshold!(REUSED_BUNDLE_BYTES) {
            return None;
        }
        for owner in self.participants.drain(..) {
            let part = &mut self.parts[owner];
            part.fragments.clear();
            part.hashes.clear();
            part.arguments.clear();
        }
        self.batch.clear();
        self.units.clear();
        self.cuts.clear();
        self.owners.clear();
        self.keys = 0;
        self.read_keys = 0;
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
