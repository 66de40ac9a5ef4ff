//! Reads the outputs of a finished bundle's parts in the order of its commands, and joins their replies and writes.

use std::mem::{replace, take};
use std::ops::Range;

use super::Bundle;
use super::bundle::{Cut, Entry, Unit, UnitKind};
use super::part::{Output, Piece};
use crate::base::prefetch;
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::{Headroom, Transit, capacity_of};
use crate::commands::split::Combine;
use crate::journal::log::{LogBatch, LogBlock, LogMark};
use crate::keyspace::KeyCopy;
use crate::resp::{BULK_FRAME_BYTES, Mark, Out, Overflow, Proto, SMALL_REPLY_BYTES, Writer};
use crate::session::batch::Response;
use crate::shard::limits::{KEY_ENTRY_BYTES, MIN_CREDIT_BYTES};
use crate::shard::pipeline::Dispatch;

/// How far ahead a reader prefetches the buffers that another CPU has written.
const PREFETCH_BYTES: usize = 8 * prefetch::LINE_BYTES;

/// Reads one part's output in order.
#[derive(Default)]
struct Reader {
    output: Output,
    /// The next piece, and where its reply starts.
    piece: usize,
    reply_start: Mark,
    /// The first piece that [`Reader::measure_piece`] has not seen.
    unmeasured: usize,
    /// The next entry of the output's `write_ends`, and where the next writes start in its two logs.
    write: usize,
    pipeline_start: LogMark,
    unit_start: LogMark,
}

impl Reader {
    /// Appends the next reply to `out`. Returns its piece and its size.
    #[inline(always)]
    fn copy_piece(&mut self, out: Option<&mut Out>) -> (&Piece, usize) {
        let Output { pieces, replies, .. } = &self.output;
        let piece = &pieces[self.piece];
        self.piece += 1;
        let start = replace(&mut self.reply_start, piece.end);
        prefetch::line(std::ptr::from_ref(piece).wrapping_byte_add(PREFETCH_BYTES));
        prefetch::line(replies.buf.as_ptr().wrapping_add(start.bytes + PREFETCH_BYTES));
        let Some(out) = out else { return (piece, 0) };
        (piece, out.try_append_range(replies, start..piece.end))
    }

    /// Returns the size of the first piece that has been neither read nor measured.
    fn measure_piece(&mut self) -> usize {
        let piece = self.unmeasured.max(self.piece);
        self.unmeasured = piece + 1;
        let pieces = &self.output.pieces;
        pieces[piece].end.bytes - piece.checked_sub(1).map_or(0, |previous| pieces[previous].end.bytes)
    }

    fn next_write_end(&mut self) -> LogMark {
        self.write += 1;
        self.output.extras().write_ends[self.write - 1]
    }

    /// Appends the writes of the pipelined command that was read last to `log`.
    #[inline(never)]
    fn copy_pipeline_writes(&mut self, log: &mut LogBatch) {
        let end = self.next_write_end();
        log.extend_range(&self.output.extras().pipeline_writes, replace(&mut self.pipeline_start, end)..end);
    }

    /// Adds the next piece, which belongs to a multi-shard unit, to the result of its command.
    #[inline(always)]
    fn join_piece(&mut self, sum: &mut Sum, out: Option<&mut Out>, log: &mut LogBlock) {
        let (piece, _) = self.copy_piece(out);
        sum.add(piece);
        if piece.has_writes {
            let end = self.next_write_end();
            log.extend_range(&self.output.extras().unit_writes, replace(&mut self.unit_start, end)..end);
        }
    }
}

/// The result of a command of a multi-shard unit.
#[derive(Default)]
struct Sum {
    response: Response,
    /// The number of keys that counted.
    count: usize,
    changed: bool,
}

impl Sum {
    #[inline(always)]
    fn add(&mut self, piece: &Piece) {
        self.response.nanoseconds += piece.nanoseconds;
        self.response.overflow |= piece.overflow;
        self.response.hold |= piece.hold;
        // The keys of a split command never fail.
        self.response.result = piece.result;
        self.count += usize::from(piece.counts);
        self.changed |= piece.changed;
    }
}

/// The state of joining one bundle.
#[derive(Default)]
pub(super) struct Joiner {
    /// The readers, indexed by shard.
    readers: Vec<Reader>,
    /// The next entry of [`Bundle::owners`].
    key: usize,
    /// The results of the commands of the multi-shard unit that was joined last.
    pub responses: Vec<Response>,
    /// The writes of the current multi-shard unit.
    unit_writes: LogBlock,
    /// The bundle's log batch so far.
    log: LogBatch,
    /// Whether any owner has recently served a light client.
    pub has_light_clients: bool,
    pub has_deferred_reads: bool,
    has_large_replies: bool,
    transit: Transit,
}

impl Joiner {
    /// Takes the outputs of a bundle's parts.
    pub(super) fn begin(&mut self, bundle: &Bundle, shards: usize) {
        self.readers.resize_with(shards, Reader::default);
        self.transit.cover([capacity_of(&self.readers)]);
        self.key = 0;
        self.has_light_clients = false;
        self.has_deferred_reads = false;
        let mut reply_bytes = 0;
        let mut logged_bytes = 0;
        for &owner in &bundle.participants {
            let output = take(&mut *bundle.parts[owner].output());
            assert!(!output.pieces.is_empty(), "a bundle returns before it has run");
            prefetch::line(output.pieces.as_ptr());
            prefetch::line(output.replies.buf.as_ptr());
            if let Some(extras) = &output.extras {
                self.log.extend(&extras.prelude);
                self.has_deferred_reads |= !extras.copies.is_empty();
                logged_bytes += extras.pipeline_writes.bytes.len() + extras.unit_writes.bytes();
            }
            self.has_light_clients |= output.has_light_clients;
            reply_bytes += output.replies.buf.len();
            self.readers[owner] = Reader { output, ..Reader::default() };
        }
        self.log.reserve(logged_bytes);
        self.has_large_replies = reply_bytes > threshold!(MIN_CREDIT_BYTES);
    }

    /// Returns the emptied outputs to their parts, and takes the bundle's log batch.
    pub(super) fn end(&mut self, bundle: &Bundle) -> LogBatch {
        for &owner in &bundle.participants {
            let reader = &mut self.readers[owner];
            debug_assert_eq!(reader.piece, reader.output.pieces.len(), "a piece was not joined");
            reader.output.clear();
            std::mem::swap(&mut reader.output, &mut *bundle.parts[owner].output());
        }
        take(&mut self.log)
    }

    /// Takes the copy of a pipelined command's key, if its owner has deferred the read.
    pub(super) fn take_copy(&mut self, entry: &Entry) -> Option<KeyCopy> {
        let Reader { output, piece, .. } = &mut self.readers[owner_of(entry)];
        output.pieces[*piece].is_deferred.then(|| output.extras().copies.pop_front())?
    }

    /// Appends the reply of the next command, which is pipelined, to `out`.
    #[inline(always)]
    pub(super) fn join_pipelined(&mut self, entry: &Entry, out: Option<&mut Out>) -> Response {
        let reader = &mut self.readers[owner_of(entry)];
        let (&Piece { nanoseconds, result, overflow, hold, has_writes, .. }, bytes) = reader.copy_piece(out);
        if has_writes {
            reader.copy_pipeline_writes(&mut self.log);
        }
        let reply_bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        Response { nanoseconds, reply_bytes, result, overflow, hold, ..Response::default() }
    }

    /// Writes the reply of the bundle's next unit, which spans shards.
    #[inline]
    pub(super) fn join_unit(&mut self, dispatch: &Dispatch, bundle: &Bundle, unit: &Unit, out: &mut Out) {
        self.responses.clear();
        let start = out.end();
        if unit.kind == UnitKind::Block {
            Writer::new(out, Proto::default()).array(unit.commands.len());
        }
        for command in unit.commands.clone() {
            let before = out.len();
            let mut sum = Sum::default();
            match bundle.entries[command].cut {
                Cut::Whole { owner } => {
                    let out = (!out.is_incomplete()).then_some(&mut *out);
                    self.readers[usize::from(owner)].join_piece(&mut sum, out, &mut self.unit_writes)
                }
                Cut::Split { keys } => {
                    let keys = self.key..self.key + keys as usize;
                    sum = self.join_split(dispatch, bundle, unit, command, keys, out);
                }
            }
            let reply_bytes = u32::try_from(out.len() - before).unwrap_or(u32::MAX);
            let overflow = if out.is_incomplete() { Overflow::Headroom } else { sum.response.overflow };
            self.responses.push(Response { reply_bytes, overflow, ..sum.response });
        }
        if cfg!(debug_assertions) && !self.responses.iter().any(|response| response.overflow.is_some()) {
            out.debug_assert_values(start, 1..=1);
        }
        if bundle.is_logged {
            self.log.append_block(&self.unit_writes);
            self.unit_writes.clear();
        }
    }

    /// Writes the reply of a split command. `keys` is its range of [`Bundle::owners`].
    #[inline(never)]
    fn join_split(
        &mut self,
        dispatch: &Dispatch,
        bundle: &Bundle,
        unit: &Unit,
        command: usize,
        keys: Range<usize>,
        out: &mut Out,
    ) -> Sum {
        self.key = keys.end;
        let Some(split) = dispatch.split(bundle.entries[command].id) else { unreachable!("the command was split") };
        let args = bundle.args(command);
        let has_values = split.combine == Combine::Values;
        let owners = bundle.owners[keys].iter().map(|owner| usize::from(*owner));
        if self.has_large_replies {
            let bytes = owners.clone().filter(|_| has_values).map(|owner| self.readers[owner].measure_piece()).sum();
            if unit.may_wait && !has_room_to_join(bytes, owners.len()) {
                rare_path!("a joined reply is dropped");
                out.omit_rest();
            }
            // A header would double a full buffer without a check, and later values would fill it.
            out.try_reserve(bytes + BULK_FRAME_BYTES);
        }
        split.begin_reply(&mut Writer::new(out, unit.origin.proto), &args);
        let copies_values = has_values && !out.is_incomplete();
        let mut sum = Sum::default();
        for owner in owners {
            self.readers[owner].join_piece(&mut sum, copies_values.then_some(&mut *out), &mut self.unit_writes);
        }
        split.end_reply(&mut Writer::new(out, unit.origin.proto), sum.count);
        if sum.changed && bundle.is_logged {
            self.unit_writes.enter(1, |batch| batch.command(unit.origin.database.into(), &args));
        }
        sum
    }
}

/// The parts of several bundles may have taken the room that each has left for joining. A transaction for this many
/// keys would take more than a short reply.
fn has_room_to_join(bytes: usize, keys: usize) -> bool {
    bytes <= threshold!(SMALL_REPLY_BYTES).max(keys * KEY_ENTRY_BYTES / 2) || bytes <= Headroom::now().room_for_reply()
}

#[inline(always)]
fn owner_of(pipelined: &Entry) -> usize {
    let Cut::Whole { owner } = pipelined.cut else { unreachable!("a split command is a unit") };
    owner.into()
}
