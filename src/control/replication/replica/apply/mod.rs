//! Prepares the primary's stream for the shards, and tracks the applied offset.
//!
//! A unit is one command or one MULTI block. Most units are cut into steps that the shards run in parallel
//! (`cutter.rs`). The virtual client, a connection-less client on shard 0, runs the others (`message.rs`): units
//! without keys, and those that need keys of several shards together. Where the latter are frequent, they form the
//! tail of a stretch instead (`tail.rs`).
//!
//! Invariants
//! - Stretches and messages are ready in stream order. Nothing follows a message until the virtual client is done.
//! - The applied offset never decreases, and everything before it is applied on every shard.
//! - Unapplied stretches are bounded ([`IN_FLIGHT_UNITS`], [`IN_FLIGHT_BYTES`]). At the bound, nothing is taken from the
//!   stream.
//! - Only commands that a primary propagates are run (`routes.rs`). Any other command, or one that fails only here,
//!   ends the stream (`failures.rs`), because the data would diverge.
//!
//! Knows nothing about sockets, threads or the clock.

mod cutter;
mod failures;
mod message;
mod precut;
mod routes;
mod tail;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::stream::{Stream, Unit};
use crate::base::margin::Margin;
use crate::base::swarm::threshold;
use crate::base::transit;
use crate::commands::lookup::Commands;
use crate::resp::{OwnedArgs, Proto};
use crate::runtime::SocketId;
use crate::session::batch::Origin;
use crate::shard::Stretch;
use crate::slots::SlotMap;
use cutter::{Cutter, Reach, Room, Totals};
use failures::Failures;
pub(crate) use failures::FollowError;
use message::ApplyMessage;
pub use message::MAX_SHARED_BLOCK_ARGS;
pub(crate) use precut::{Precutter, Section};

/// The limit on steps that shards have not applied yet. At the limit, the stream pauses until half are applied.
pub const IN_FLIGHT_UNITS: usize = 64 * 1024;
/// A read waits for all of those steps. So a command counts as this many if its arguments do not bound its cost.
pub const UNBOUNDED_STEPS: u8 = 8;
/// The steps that a command counts as if it builds a whole value, as ZUNIONSTORE does.
pub const NEW_VALUE_STEPS: u8 = 128;
/// With an SSD tier, the limit on unapplied commands that may store much more than they carry, such as SETBIT. Only the
/// commands that are still in the stream can wait for the tier.
pub const MAX_GROWING_COMMANDS: usize = 64;
/// The limit on stream bytes that shards have not applied yet.
pub const IN_FLIGHT_BYTES: usize = 8 * 1024 * 1024;
/// The size at which a stretch, or a message to the virtual client, ends.
const MAX_PIECE_BYTES: usize = 1024 * 1024;
/// The maximum number of units that could run in parallel, but follow another unit to the virtual client. Switching
/// between it and the shards takes a round trip, and cross-shard commands rarely come alone.
const MAX_RIDERS: usize = 32;
/// The number of unapplied waves at which the next one waits. It bounds the waves that a shard has to sort.
pub const MAX_UNAPPLIED_WAVES: usize = 128;
/// The number of steps from which a wave ends. It bounds the locks of a diverted wave.
pub const MAX_WAVE_STEPS: usize = 4096;
/// The weight at which a wave ends while backpressure is expected. A shard cannot interrupt a wave, so this bounds the
/// old values that it keeps for a snapshot, and the writes that outrun eviction.
pub const MAX_WAVE_WEIGHT: usize = 512;

/// The pseudo socket that stream commands originate from. No real client has this ID.
const STREAM_SOCKET: SocketId = SocketId { index: u32::MAX, generation: u32::MAX };

/// The states of the node that restrict how the stream is applied.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Conditions {
    /// Whether the node enforces `maxmemory`. No unit is split then, because it may have to be refused as a whole.
    pub limits_memory: bool,
    pub writes_snapshot: bool,
    /// Whether writes cause keyspace events or invalidations. A message, or any unit of the virtual client, then waits
    /// until those of the earlier writes have left.
    pub reports_changes: bool,
}

impl Conditions {
    /// Returns whether the shards may have to hold back writes, in which case waves stay short.
    fn expects_backpressure(self) -> bool {
        self.limits_memory || self.writes_snapshot
    }

    /// Returns whether several units may borrow their keys together. Backpressure cannot interrupt them then, and the
    /// changes of borrowed keys are reported only at the end.
    fn may_share_check_outs(self) -> bool {
        !self.expects_backpressure() && !self.reports_changes
    }

    /// Returns the size at which any stretch ends.
    fn room(self) -> Room {
        let weight = if self.expects_backpressure() { MAX_WAVE_WEIGHT } else { usize::MAX };
        Room { steps: threshold!(MAX_WAVE_STEPS), weight, bytes: threshold!(MAX_PIECE_BYTES) }
    }
}

/// Work for the [`Dispatcher`](super::dispatch::Dispatcher).
pub(crate) enum Ready {
    /// `weight` is 0 unless backpressure is expected.
    Stretch { stretch: Stretch, weight: usize },
    /// The slot migration commands found among the preceding units.
    Notes(Vec<OwnedArgs>),
    /// Serialised units for the virtual client. `merged_blocks` of them have lost their own MULTI and EXEC.
    Apply { bytes: Vec<Bytes>, merged_blocks: u32 },
}

/// A stretch that is not known to be applied.
struct Outstanding {
    /// The stream offset at which it begins.
    start: u64,
    steps: usize,
    bytes: usize,
    /// Whether any of the commands could fail on this node.
    may_fail: bool,
}

/// Why [`Applier::take`] has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopReason {
    /// All complete commands in the stream have been dispatched.
    Empty,
    /// Dispatching can resume once the shards have applied earlier commands.
    Busy,
}

/// What follows a stretch.
enum StretchEnd {
    /// Another stretch may follow.
    Boundary,
    NoInput,
    /// A unit that needs the virtual client or a tail.
    VirtualClient,
}

pub(crate) struct Applier {
    cutter: Cutter,
    pub conditions: Conditions,
    /// Whether dispatching is paused because slots are about to move between shards.
    pub is_paused: bool,
    /// In stream order.
    outstanding: VecDeque<Outstanding>,
    in_flight_steps: usize,
    in_flight_bytes: usize,
    max_in_flight_bytes: usize,
    /// Set when a limit on unapplied steps or bytes is reached. Cleared when both have dropped to half their limits.
    is_full: bool,
    /// The stream offset of the message that the virtual client has not finished, if there is one.
    message_start: Option<u64>,
    /// The stream offset at which the last stretch with a tail ends.
    tail_end: u64,
    /// Messages to post, in order.
    pub ready: VecDeque<Ready>,
    /// Slot migration commands found in the stream. They are drained every tick.
    pub migration_notes: Vec<OwnedArgs>,
    /// The stream offset up to which commands have been dispatched to the shards.
    taken: u64,
    /// The stream offset of a REPLCONF GETACK that has not been answered. It is answered once the stream is applied up
    /// to there.
    ack_at: Option<u64>,
    /// The marker of GROUP VERIFY at which dispatching has stopped, until the driver takes it.
    pub marker: Option<Vec<u8>>,
    pub failures: Failures,
}

impl Applier {
    pub(crate) fn new(commands: Arc<Commands>, slots: SlotMap) -> Applier {
        Applier {
            cutter: Cutter::new(commands, slots),
            conditions: Conditions::default(),
            is_paused: false,
            outstanding: VecDeque::new(),
            in_flight_steps: 0,
            in_flight_bytes: 0,
            max_in_flight_bytes: threshold!(IN_FLIGHT_BYTES).min(Margin::now().max_queue_bytes()),
            is_full: false,
            message_start: None,
            tail_end: 0,
            ready: VecDeque::new(),
            migration_notes: Vec::new(),
            taken: 0,
            ack_at: None,
            marker: None,
            failures: Failures::default(),
        }
    }

    /// Returns the map from slots to shards.
    pub(crate) fn slots(&self) -> &SlotMap {
        self.cutter.slots()
    }

    /// Replaces the slot map. The shards must have applied all dispatched commands.
    pub(crate) fn set_slots(&mut self, slots: SlotMap) {
        debug_assert!(self.is_idle());
        self.cutter.set_slots(slots);
    }

    /// Restarts at stream offset `offset`, as after a full resync. The shards must have applied all dispatched
    /// commands.
    pub(crate) fn begin_at(&mut self, offset: u64) {
        debug_assert!(self.is_idle());
        self.taken = offset;
        self.tail_end = 0;
        self.ack_at = None;
    }

    /// Passes on the notes that wait for a wave, so that none arrives after the earlier ones are forgotten.
    pub(crate) fn pass_waiting_notes(&mut self) {
        for ready in &mut self.ready {
            if let Ready::Notes(notes) = ready {
                self.migration_notes.append(notes);
            }
        }
    }

    /// Drops a pending GETACK, because the link that requested it is gone.
    pub(crate) fn forget_acknowledgement(&mut self) {
        self.ack_at = None;
    }

    /// Returns the offset up to which everything is applied.
    pub(crate) fn applied_offset(&self) -> u64 {
        self.outstanding.front().map(|first| first.start).or(self.message_start).unwrap_or(self.taken)
    }

    /// Returns an offset before the first dispatched command that may still fail, if there is such a command.
    pub(crate) fn uncertain_from(&self) -> Option<u64> {
        self.outstanding.iter().find(|stretch| stretch.may_fail).map(|stretch| stretch.start).or(self.message_start)
    }

    /// Whether the shards have applied all commands that were dispatched to them.
    pub(crate) fn is_idle(&self) -> bool {
        self.outstanding.is_empty() && self.message_start.is_none()
    }

    /// Returns true if the stream is applied up to the primary's pending GETACK, and clears that request.
    pub(crate) fn take_acknowledgement(&mut self) -> bool {
        let due = self.ack_at.is_some_and(|at| at <= self.applied_offset());
        if due {
            self.ack_at = None;
        }
        due
    }

    /// Returns whether work, an acknowledgement or the release of much memory waits for the shards' progress.
    pub(crate) fn awaits_progress(&self) -> bool {
        self.is_paused
            || !self.ready.is_empty()
            || self.ack_at.is_some()
            || self.in_flight_bytes >= threshold!(MAX_PIECE_BYTES)
            || self.uncertain_from().is_some()
    }

    // Taking units

    /// Takes as many units from the stream as the limits allow, and queues the resulting work in [`Applier::ready`].
    pub(crate) fn take(&mut self, stream: &mut Stream) -> Result<StopReason, FollowError> {
        self.cutter.set_conditions(self.conditions);
        while self.accepts_units() {
            let (start, from) = (stream.offset(), stream.position());
            let end = self.cut_stretch(stream);
            if !self.cutter.is_empty() {
                let text = &stream.buffer()[from..stream.position()];
                let (stretch, totals) = self.cutter.finish(transit::share(text.len(), text.to_vec()));
                self.queue_stretch(start..stream.offset(), stretch, totals);
            }
            self.taken = stream.offset();
            if matches!(end, Ok(StretchEnd::VirtualClient)) {
                // The units that arrive while a tail is applied share the round trips of the next one.
                let awaits_tail = self.outstanding.front().is_some_and(|first| first.start < self.tail_end);
                if awaits_tail || self.conditions.reports_changes && !self.is_idle() {
                    break;
                }
                if !self.queue_stretch_with_tail(stream) {
                    self.queue_message(stream);
                }
            }
            if !stream.migration_notes.is_empty() {
                self.ready.push_back(Ready::Notes(std::mem::take(&mut stream.migration_notes)));
            }
            if matches!(end?, StretchEnd::NoInput) {
                return Ok(StopReason::Empty);
            }
        }
        Ok(StopReason::Busy)
    }

    fn accepts_units(&self) -> bool {
        !self.is_paused && !self.is_full && self.marker.is_none() && self.message_start.is_none()
    }

    fn cut_stretch(&mut self, stream: &mut Stream) -> Result<StretchEnd, FollowError> {
        let (start, from, room) = (stream.offset(), stream.position(), self.room());
        loop {
            if stream.may_scan() {
                let at = stream.position() - from;
                let end = self.cutter.add_scanned(&stream.buffer()[from..], at, stream.database(), room);
                stream.consume_scanned(end - at);
            }
            if !self.cutter.has_room(room, (stream.offset() - start) as usize) {
                return Ok(StretchEnd::Boundary);
            }
            stream.unit()?;
            let at = stream.position() - from;
            match stream.found_unit() {
                None => return Ok(StretchEnd::NoInput),
                // A large unit begins its own stretch, which keeps the positions of its arguments within 32 bits.
                Some(_) if at > 0 && stream.unit_bytes() > threshold!(MAX_PIECE_BYTES) => {
                    return Ok(StretchEnd::Boundary);
                }
                Some(Unit::Nothing) => {}
                Some(Unit::GetAck) => self.ack_at = Some(stream.offset()),
                Some(Unit::Marker(text)) => self.marker = Some(text.to_vec()),
                Some(unit @ (Unit::Command { .. } | Unit::Block(_))) => {
                    if self.cutter.add_parsed(unit, &stream.buffer()[from..], at)? != Reach::Steps {
                        return Ok(StretchEnd::VirtualClient);
                    }
                }
            }
            stream.consume();
            if self.cutter.is_empty() || self.marker.is_some() || !stream.migration_notes.is_empty() {
                return Ok(StretchEnd::Boundary);
            }
        }
    }

    fn room(&self) -> Room {
        let Room { steps, weight, bytes } = self.conditions.room();
        Room {
            steps: steps.min(IN_FLIGHT_UNITS - self.in_flight_steps),
            weight,
            bytes: bytes.min(self.max_in_flight_bytes - self.in_flight_bytes),
        }
    }

    fn queue_stretch(&mut self, Range { start, end }: Range<u64>, stretch: Stretch, totals: Totals) {
        let bytes = (end - start) as usize;
        let weight = if self.conditions.expects_backpressure() { totals.weight } else { 0 };
        self.ready.push_back(Ready::Stretch { stretch, weight });
        self.outstanding.push_back(Outstanding { start, steps: totals.steps, bytes, may_fail: totals.may_fail });
        self.in_flight_steps += totals.steps;
        self.in_flight_bytes += bytes;
        self.is_full = self.in_flight_steps >= IN_FLIGHT_UNITS || self.in_flight_bytes >= self.max_in_flight_bytes;
    }

    /// Queues a stretch with a tail that begins at the unit which the stream has found. Returns whether it has.
    fn queue_stretch_with_tail(&mut self, stream: &mut Stream) -> bool {
        if self.is_full || !self.conditions.may_share_check_outs() || !stream.may_rescan() {
            return false;
        }
        // The stretch is a whole wave, so its costly commands count only towards the limit on unapplied steps.
        let room = Room { steps: IN_FLIGHT_UNITS - self.in_flight_steps, ..self.room() };
        let text = &stream.buffer()[stream.position()..];
        let Some((bytes, tail)) = self.cutter.add_with_tail(text, stream.database(), room) else { return false };
        let (stretch, totals) = self.cutter.finish(transit::share(bytes, text[..bytes].to_vec()));
        let start = stream.offset();
        let unparsed_bytes = bytes - stream.unit_bytes();
        stream.consume();
        stream.consume_scanned(unparsed_bytes);
        self.taken = stream.offset();
        self.tail_end = self.taken;
        self.queue_stretch(start..self.taken, stretch.with_tail(tail), totals);
        true
    }

    /// Queues the next units that need the virtual client, and those between them.
    fn queue_message(&mut self, stream: &mut Stream) {
        self.message_start = Some(stream.offset());
        let mut message = ApplyMessage::new(stream.database(), self.conditions.may_share_check_outs());
        let (mut riders, max_riders) = (0, if self.slots().owns_all_slots(0) { 0 } else { MAX_RIDERS });
        let has_tier = crate::tier::get().is_some();
        let mut growing = 0;
        // An error only ends this loop. A later call meets the same error and reports it.
        while message.bytes() < threshold!(MAX_PIECE_BYTES)
            && growing < MAX_GROWING_COMMANDS
            && let Ok(Some(unit)) = stream.unit()
        {
            match unit {
                Unit::Nothing => {}
                Unit::GetAck => self.ack_at = Some(stream.offset()),
                Unit::Marker(_) => break,
                Unit::Command { .. } | Unit::Block(_) => {
                    let Ok(reach) = self.cutter.reach_of(unit) else { break };
                    riders = if reach == Reach::Steps { riders + 1 } else { 0 };
                    if riders > max_riders {
                        break;
                    }
                    if has_tier {
                        growing += self.cutter.count_growing(unit);
                    }
                    message.push(unit, reach);
                }
            }
            stream.consume();
        }
        self.ready.push_back(message.finish());
        self.taken = stream.offset();
    }

    // Progress

    /// Records that all shards have applied the oldest `count` stretches.
    pub(crate) fn on_stretches_applied(&mut self, count: usize) {
        for stretch in self.outstanding.drain(..count) {
            self.in_flight_steps -= stretch.steps;
            self.in_flight_bytes -= stretch.bytes;
        }
        self.is_full &=
            self.in_flight_steps > IN_FLIGHT_UNITS / 2 || self.in_flight_bytes > self.max_in_flight_bytes / 2;
    }

    /// Records that the virtual client has run its message.
    pub(crate) fn on_virtual_client_done(&mut self) {
        self.message_start = None;
    }

    /// Gradually frees the spare buffers left by a burst. Call it several times per second.
    pub(crate) fn shrink_spares(&mut self) {
        self.cutter.shrink();
    }
}

pub(crate) fn origin(number: u32, database: u16) -> Origin {
    Origin {
        socket: STREAM_SOCKET,
        sequence: number,
        database,
        proto: Proto::Resp2,
        touches: true,
        tracks: false,
        routing: Default::default(),
        from_primary: true,
        heavy: false,
        has_credit: false,
        has_counted_lookups: false,
    }
}

#[cfg(test)]
mod tests;
