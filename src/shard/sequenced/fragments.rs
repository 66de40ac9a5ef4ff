//! Runs the fragments of one part. A step prefetches the keys and arguments of a few fragments, and then runs them.

use std::convert::Infallible;
use std::mem::take;

use super::Bundle;
use super::bundle::Unit;
use super::deferred::Budget;
use super::part::{Fragment, Output, Part, Piece, Role};
use crate::base::prefetch;
use crate::base::swarm::threshold;
use crate::journal::log::{LogBlock, LogMark};
use crate::keyspace::KeyHash;
use crate::resp::{Args, Mark};
use crate::session::hold::Hold;
use crate::shard::limits::FRAGMENTS_PER_STEP;
use crate::shard::limits::{FEW_ARGUMENTS, KEY_ENTRY_BYTES};
use crate::shard::pipeline::call::Call;
use crate::shard::{Shard, ShardIo};
use crate::tracking::Reader;
use crate::transaction::locks::Mode;

/// A part that is running.
struct Progress<'a> {
    bundle: &'a Bundle,
    part: &'a Part,
    output: &'a mut Output,
    budget: Budget,
    /// The end of the pipelined commands' writes in the shard's open log batch.
    pipeline_end: LogMark,
    /// The writes of multi-shard units.
    unit_writes: LogBlock,
    /// The multi-shard unit that ran last, its first piece, and the size of the replies at which it overflows.
    unit: Option<u16>,
    first_piece: usize,
    unit_limit: usize,
    /// The number of commands and steps of multi-shard units so far.
    unit_steps: usize,
}

impl Shard {
    /// Runs a part. If the bundle is logged, the shard's open log batch must be empty. Returns the number of steps that
    /// multi-shard units have taken.
    pub(super) fn run_fragments(
        &mut self,
        io: &mut ShardIo,
        bundle: &Bundle,
        part: &Part,
        output: &mut Output,
    ) -> usize {
        output.pieces.reserve(part.fragments().len());
        output.count();
        let unit_writes = if bundle.is_logged { take(&mut output.extras().unit_writes) } else { LogBlock::default() };
        let mut progress = Progress {
            bundle,
            part,
            output,
            budget: Budget::new(self.client_memory.turn_bytes()),
            pipeline_end: LogMark::default(),
            unit_writes,
            unit: None,
            first_piece: 0,
            unit_limit: 0,
            unit_steps: 0,
        };
        self.metrics.begin_command();
        for step in part.fragments().chunks(threshold!(FRAGMENTS_PER_STEP)) {
            self.run_fragment_step(io, &mut progress, step);
        }
        let Progress { mut unit_writes, unit_steps, pipeline_end, .. } = progress;
        unit_writes.count_growth();
        if bundle.is_logged {
            assert_eq!(self.data.log().open_end(), pipeline_end, "a write belongs to no fragment");
            self.data.log_mut().swap_open(&mut output.extras().pipeline_writes);
            output.extras().unit_writes = unit_writes;
        }
        output.count();
        unit_steps
    }

    #[inline]
    fn run_fragment_step(&mut self, io: &mut ShardIo, progress: &mut Progress<'_>, mut step: &[Fragment]) {
        let Progress { bundle, part, .. } = *progress;
        let mut hashes = [KeyHash::default(); FRAGMENTS_PER_STEP];
        for (hash, fragment) in hashes.iter_mut().zip(step) {
            *hash = fragment.key_hash();
            prefetch::line(std::ptr::from_ref(fragment).wrapping_add(FRAGMENTS_PER_STEP));
            if let Role::Whole(at) = fragment.role {
                part.args.prefetch(at);
            }
        }
        let mut hashes = &hashes[..step.len()];
        self.data.keyspace().prefetch(bundle.units[usize::from(step[0].unit)].origin.database.into(), hashes);
        while let [first, ..] = step {
            let count = if first.is_pipelined {
                self.run_pipelined(io, progress, step)
            } else {
                let count = step.iter().take_while(|fragment| fragment.command == first.command).count();
                self.run_in_unit(io, progress, &step[..count], &hashes[..count]);
                count
            };
            step = &step[count..];
            hashes = &hashes[count..];
        }
    }

    /// Runs the first fragments, as far as they belong to one unit of pipelined commands. Returns their number.
    #[inline(never)]
    fn run_pipelined(&mut self, io: &mut ShardIo, progress: &mut Progress<'_>, fragments: &[Fragment]) -> usize {
        let Progress { bundle, part, ref mut output, ref mut budget, ref mut pipeline_end, .. } = *progress;
        let unit = &bundle.units[usize::from(fragments[0].unit)];
        let pieces_before = output.pieces.len();
        budget.begin_unit(unit.socket(), output.replies.len());
        let mut count = 0;
        for fragment in fragments.iter().take_while(|fragment| fragment.unit == fragments[0].unit) {
            count += 1;
            let Role::Whole(at) = fragment.role else { continue };
            let args = part.args.get(at);
            output.prefetch_room();
            let call = Call {
                hash: Some(fragment.key_hash()),
                may_wait: fragment.mode == Mode::Shared,
                ..Call::of_sequenced(&self.env.commands, &unit.origin, fragment.id)
            };
            let defers = budget.is_spent(output.replies.len());
            let piece = match defers.then(|| self.defer_read(&call, &args, output)).flatten() {
                Some(piece) => piece,
                None => self.run_or_defer_read(&call, &args, output),
            };
            budget.charge(piece.nanoseconds);
            output.pieces.push(piece);
            if bundle.is_logged && self.data.log_end() != *pipeline_end {
                *pipeline_end = self.data.log_end();
                output.note_writes(*pipeline_end);
            }
            self.run_hooks(io, bundle, unit, fragment, &call, &args);
        }
        if bundle.sender != self.env.id {
            self.metrics.stats.counters.remote_commands_executed += (output.pieces.len() - pieces_before) as u64;
        }
        count
    }

    /// Runs a whole command. A pipelined read whose reply finds no room is deferred if it can be.
    #[inline(always)]
    fn run_or_defer_read(&mut self, call: &Call, args: &Args<'_>, output: &mut Output) -> Piece {
        let start = output.replies.end();
        let mut response = self.run_handler(call, args, &mut output.replies);
        if call.is_dropped(&response) {
            if let Some(piece) = self.defer_read(call, args, output) {
                return piece;
            }
            response = self.repeat_handler(call, args, response, &mut output.replies);
        }
        if !call.applied {
            output.replies.share_long_reply(start);
        }
        Piece::of(response, &output.replies)
    }

    /// Runs fragments of one command of a multi-shard unit. Inside a block, a command is not admitted a second time,
    /// and its writes are kept apart.
    #[inline(never)]
    fn run_in_unit(
        &mut self,
        io: &mut ShardIo,
        progress: &mut Progress<'_>,
        fragments: &[Fragment],
        hashes: &[KeyHash],
    ) {
        let Progress { bundle, part, .. } = *progress;
        let first = &fragments[0];
        let (args, is_split) = match first.role {
            Role::Whole(at) => (part.args.get(at), false),
            Role::SplitKey(_) => (bundle.args(first.command as usize), true),
            Role::FurtherKey => return,
        };
        let unit = &bundle.units[usize::from(first.unit)];
        let call = Call { may_wait: unit.may_wait, ..Call::of_sequenced(&self.env.commands, &unit.origin, first.id) };
        let output = &mut *progress.output;
        let max_reply_bytes = self.dispatch.max_reply_bytes;
        if progress.unit.replace(first.unit) != Some(first.unit) {
            // The output limit applies to each unit's reply, and not to the part's.
            progress.first_piece = output.pieces.len();
            progress.unit_limit = max_reply_bytes.saturating_add(output.replies.len());
        }
        progress.unit_steps += 1;
        let writes_before = progress.unit_writes.end();
        self.dispatch.max_reply_bytes = progress.unit_limit;
        self.data.log_mut().begin_block(take(&mut progress.unit_writes));
        let piece = if is_split {
            let droppable_after = droppable_after(&args, output, progress.first_piece);
            let share = (droppable_after, bundle.participants.len());
            self.run_split(&call, &args, fragments, hashes, share, output)
        } else {
            let call = Call { hash: Some(hashes[0]), ..call };
            self.run_or_defer_read(&call, &args, output)
        };
        progress.unit_writes = self.data.log_mut().leave_block();
        self.dispatch.max_reply_bytes = max_reply_bytes;
        output.pieces.push(piece);
        match progress.unit_writes.end() {
            end if end == writes_before => {}
            end if bundle.is_logged => output.note_writes(end),
            _ => self.data.log_mut().enter_block(take(&mut progress.unit_writes)),
        }
        // A replica finds the failures of its primary's commands in their replies.
        if piece.overflow.is_some() && (is_split || !call.applied) {
            // The unit will run again or its client be closed, so its reply leaves the room to other clients.
            output.empty_pieces_from(progress.first_piece);
            progress.first_piece = output.pieces.len();
            progress.unit_limit = 0;
        }
        output.replies.count();
        self.run_hooks(io, bundle, unit, first, &call, &args);
    }

    /// Runs a split command for some of its keys. Adds a piece for each key but the last, and returns that one's.
    #[inline]
    fn run_split(
        &mut self,
        call: &Call,
        args: &Args<'_>,
        fragments: &[Fragment],
        hashes: &[KeyHash],
        (droppable_after, parts): (Mark, usize),
        output: &mut Output,
    ) -> Piece {
        let Some(split) = self.dispatch.split(call.id) else { unreachable!("the command was split") };
        let Output { replies, pieces, .. } = output;
        let overrides_expiry_mode = self.data.override_expiry_mode(&self.env, &self.gates, call);
        let mut changed = false;
        let Ok(overflow) = replies.write_reply::<Infallible>(call.proto, self.dispatch.max_reply_bytes, |out| {
            let out = out.droppable_after(call.may_wait.then_some(droppable_after)).one_of(parts);
            changed = self.data.run_for_keys(call, out, self.env.now, |ctx| {
                for (fragment, hash) in fragments.iter().zip(hashes) {
                    let Role::SplitKey(argument) = fragment.role else { unreachable!("the command was split") };
                    ctx.keys.hint_hash(args.get(argument as usize), *hash);
                    let counts = (split.run_key)(ctx, args, argument as usize);
                    pieces.push(Piece { end: ctx.out.mark().into(), counts, ..Piece::default() });
                }
            });
            Ok(())
        });
        if overrides_expiry_mode {
            self.data.reset_expiry_mode(&self.env, &self.gates);
        }
        let holds = self.gates.holds_replies && !call.applied;
        let hold = if holds { self.data.hold_for_keys(&self.env, hashes, changed) } else { Hold::NONE };
        Piece { nanoseconds: self.metrics.lap(), changed, overflow, hold, ..pieces.pop().unwrap_or_default() }
    }

    /// Runs the key-change hooks for a fragment that has just run, and records its reads for client-side caching.
    #[inline(always)]
    fn run_hooks(
        &mut self,
        io: &mut ShardIo,
        bundle: &Bundle,
        unit: &Unit,
        fragment: &Fragment,
        call: &Call,
        args: &Args<'_>,
    ) {
        let sequence = || unit.sequence_of(fragment.command as usize);
        if !self.data.keyspace().changes.is_empty() {
            self.observed_keys().process_request_changes(io, (bundle.sender, unit.socket()), sequence());
        }
        if call.tracks {
            self.remember_reads(io, call, args, Reader::new(bundle.sender, unit.socket(), sequence()));
        }
    }
}

/// Returns where a split command's reply begins to count as large, given its first piece in the part's output.
///
/// Small parts of many units can fill the headroom too, so the size counts from the start of the output. But a command
/// with many keys has credit for each, and its transaction would take more than a reply within that.
#[inline]
fn droppable_after(args: &Args<'_>, output: &Output, first_piece: usize) -> Mark {
    if args.len() <= FEW_ARGUMENTS {
        return Mark::default();
    }
    let keys = output.pieces.len() - first_piece + FRAGMENTS_PER_STEP;
    Mark { bytes: output.start_of(first_piece).bytes + keys * KEY_ENTRY_BYTES / 2, attached: 0 }
}
