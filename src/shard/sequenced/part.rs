//! One owner's share of a bundle: the fragments that it runs, and the pieces of replies that it returns.
//!
//! A cache line takes as long to change CPUs as a command takes to run. So each direction has few arrays, which belong
//! to one owner and are read in order.
//!
//! Invariants
//! - A fragment has one key, and the fragments of a command are consecutive.
//! - Every fragment but a [`Role::FurtherKey`] gives one piece, in order.
//! - An output is used by the part's owner and later by the sender, so its mutex is never contended.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::inbox::Link;
use crate::base::prefetch;
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::{Transit, capacity_of};
use crate::commands::lookup::CommandId;
use crate::journal::log::{LogBatch, LogBlock, LogMark};
use crate::keyspace::{KeyCopy, KeyHash};
use crate::observe::stats::CallResult;
use crate::resp::{ArgStream, ArgsAt, Mark, Out, Overflow};
use crate::session::batch::Response;
use crate::session::hold::Hold;
use crate::shard::limits::REUSED_BUNDLE_BYTES;
use crate::transaction::locks::Mode;
use crate::transaction::summary::{LockSummary, Refusal};

/// What an owner does for a key.
#[derive(Clone, Copy)]
pub(super) enum Role {
    /// It runs the whole command, whose arguments are in the part.
    Whole(ArgsAt),
    /// Nothing. The key belongs to the preceding command, and only must not be locked.
    FurtherKey,
    /// It runs a split command for the key at this index of its arguments.
    SplitKey(u32),
}

/// One key of a command.
#[derive(Clone, Copy)]
pub(super) struct Fragment {
    pub hash: u64,
    pub slot: u16,
    pub id: CommandId,
    pub mode: Mode,
    /// Whether the command is part of a pipeline, as opposed to a multi-shard unit.
    pub is_pipelined: bool,
    /// The command's index in the bundle.
    pub command: u32,
    pub unit: u16,
    pub role: Role,
}

/// The memory that each key takes in a part, beside its arguments and its reply.
pub(super) const BYTES_PER_KEY: usize = size_of::<Fragment>() + size_of::<Piece>();
const _: () = assert!(BYTES_PER_KEY == 64);

impl Fragment {
    #[inline]
    pub(super) fn key_hash(&self) -> KeyHash {
        KeyHash { slot: self.slot, hash: self.hash }
    }
}

/// The result of a fragment. If several keys of a split command run in one step, the last piece describes that step.
#[derive(Clone, Copy, Default)]
pub(super) struct Piece {
    /// The end of the command's reply, or of the key's value, in [`Output::replies`].
    pub end: Mark,
    pub nanoseconds: u64,
    pub result: CallResult,
    pub overflow: Overflow,
    pub hold: Hold,
    /// For a split command, whether the key counts.
    pub counts: bool,
    /// For a split command, whether data changed.
    pub changed: bool,
    /// Whether the fragment is a read that has the next of [`Extras::copies`] instead of a reply.
    pub is_deferred: bool,
    /// Whether the fragment has logged the writes up to the next of [`Extras::write_ends`].
    pub has_writes: bool,
}

impl Piece {
    /// Describes the command whose reply is the last in `replies`.
    #[inline(always)]
    pub(super) fn of(response: Response, replies: &Out) -> Piece {
        let Response { nanoseconds, result, overflow, hold, .. } = response;
        // Copying `response.end` would stall, because it has just been stored in two halves.
        Piece { end: replies.end(), nanoseconds, result, overflow, hold, ..Piece::default() }
    }
}

/// The results that most parts lack.
#[derive(Default)]
pub(super) struct Extras {
    /// The keys of the deferred reads, in order.
    pub copies: VecDeque<KeyCopy>,
    /// The owner's earlier writes that the log must show before the bundle.
    pub prelude: LogBatch,
    /// The writes of pipelined commands, each with any MULTI that it needs.
    pub pipeline_writes: LogBatch,
    /// The writes of multi-shard units. For a split command they are only the removals of expired keys.
    pub unit_writes: LogBlock,
    /// Where each fragment's writes end, in the log for its kind of unit.
    pub write_ends: Vec<LogMark>,
}

/// The results of one part.
#[derive(Default)]
pub(super) struct Output {
    pub replies: Out,
    pub pieces: Vec<Piece>,
    pub extras: Option<Box<Extras>>,
    /// Whether the owner has recently served a light client.
    pub has_light_clients: bool,
    transit: Transit,
}

impl Output {
    #[inline]
    pub(super) fn extras(&mut self) -> &mut Extras {
        self.extras.get_or_insert_default()
    }

    /// Prefetches the room for later results, which the sender has read when the part was last used.
    #[inline(always)]
    pub(super) fn prefetch_room(&self) {
        prefetch::for_append(&self.pieces, 2);
        prefetch::for_append(&self.replies.buf, 2);
    }

    /// Notes that the last piece has logged the writes up to `end`.
    #[inline]
    pub(super) fn note_writes(&mut self, end: LogMark) {
        if let Some(last) = self.pieces.last_mut() {
            last.has_writes = true;
            self.extras().write_ends.push(end);
        }
    }

    /// Counts the buffers as in transit.
    #[inline]
    pub(super) fn count(&mut self) {
        self.replies.count();
        let extras =
            self.extras.as_ref().map_or([0; 2], |extras| [size_of::<Extras>(), capacity_of(&extras.write_ends)]);
        self.transit.cover([capacity_of(&self.pieces), extras[0], extras[1]]);
    }

    /// Drops the content of the piece with index `first` and of all later ones.
    #[cold]
    pub(super) fn empty_pieces_from(&mut self, first: usize) {
        rare_path!("a unit's reply does not fit");
        let start = self.start_of(first);
        self.replies.truncate(start);
        self.pieces[first..].iter_mut().for_each(|piece| piece.end = start);
    }

    pub(super) fn start_of(&self, piece: usize) -> Mark {
        self.pieces[..piece].last().map(|before| before.end).unwrap_or_default()
    }

    /// Empties the output, and frees its buffers if they have grown large.
    pub(super) fn clear(&mut self) {
        let logged_bytes = |extras: &Extras| extras.pipeline_writes.bytes.capacity().max(extras.unit_writes.bytes());
        let largest = self.replies.buf.capacity().max(self.extras.as_deref().map_or(0, logged_bytes));
        if largest > threshold!(REUSED_BUNDLE_BYTES) || capacity_of(&self.pieces) > REUSED_BUNDLE_BYTES {
            return *self = Output::default();
        }
        self.replies.clear();
        self.pieces.clear();
        if let Some(extras) = &mut self.extras {
            extras.prelude = LogBatch::default();
            extras.pipeline_writes.clear();
            extras.unit_writes.clear();
            extras.write_ends.clear();
        }
    }
}

#[derive(Default)]
#[repr(C, align(64))]
pub(super) struct Part {
    pub link: Link,
    fragments: Vec<Fragment>,
    /// The arguments of the commands that the owner runs whole.
    pub args: ArgStream,
    transit: Transit,
    output: Mutex<Output>,
}

impl Part {
    #[inline]
    pub(super) fn fragments(&self) -> &[Fragment] {
        &self.fragments
    }

    #[inline(always)]
    pub(super) fn push(&mut self, fragment: Fragment) {
        if self.fragments.len() == self.fragments.capacity() {
            self.reserve(1);
        }
        self.fragments.push(fragment);
    }

    /// Prefetches the room for later commands, which the owner has read when the part was last used.
    #[inline(always)]
    pub(super) fn prefetch_room(&self) {
        prefetch::for_append(&self.fragments, 2);
        self.args.prefetch_room();
    }

    /// Makes room for `count` more fragments.
    #[cold]
    pub(super) fn reserve(&mut self, count: usize) {
        self.fragments.reserve(count);
        self.transit.cover([capacity_of(&self.fragments)]);
    }

    pub(super) fn output(&self) -> MutexGuard<'_, Output> {
        self.output.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the part has a multi-shard write that its owner takes only with locks.
    pub(super) fn is_write_refused(&self, summary: &LockSummary) -> bool {
        let is_refused = |fragment: &Fragment| fragment.mode == Mode::Exclusive && !fragment.is_pipelined;
        summary.refuses(Refusal::MultiShardWrites) && self.fragments.iter().any(is_refused)
    }

    /// Returns whether no key conflicts with a mark in its owner's summary.
    pub(super) fn is_free(&self, summary: &LockSummary) -> bool {
        summary.is_all_free(Mode::Exclusive)
            || self.fragments.iter().all(|fragment| summary.is_free(fragment.hash, fragment.mode))
    }

    /// Removes the fragments, and frees the buffers if they have grown large.
    pub(super) fn clear(&mut self) {
        if self.args.capacity().max(capacity_of(&self.fragments)) > threshold!(REUSED_BUNDLE_BYTES) {
            self.fragments = Vec::new();
            self.args = ArgStream::default();
            self.transit = Transit::default();
        }
        self.fragments.clear();
        self.args.clear();
    }
}
