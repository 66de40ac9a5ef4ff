//! Dispatches the primary's stream to the shards: routing, ordering, and tracking of the applied offset.
//!
//! A unit is one command or one MULTI block. The virtual client is a connection-less client on shard 0 that runs the
//! units that no single shard can.
//!
//! Invariants
//! - Units on the same key reach their shard in stream order, and a MULTI block runs atomically.
//! - A unit that spans several shards or has no key takes effect after all earlier units, and before all later ones.
//!   The virtual client starts when the shards have answered, and they get nothing more until it is done.
//! - The applied offset never decreases, and everything before it is applied on every shard.
//! - Unanswered units are bounded ([`IN_FLIGHT_UNITS`], [`IN_FLIGHT_BYTES`]). At the bound, nothing is taken from the
//!   stream.
//! - Only commands that a primary propagates are run ([`is_replicated`]). Any other command, or one that fails only
//!   here, ends the stream ([`FollowError`]), because the data would diverge.
//!
//! Batches and bytes to apply go out through [`Applier::ready`], and answers come back. No sockets, no clock.

mod message;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use tracing::{error, warn};

use super::stream::{Block, Stream, StreamError, Unit};
use crate::commands::left_out;
use crate::commands::lookup::{CommandId, Commands};
use crate::commands::sort::uses_pattern_keys;
use crate::commands::traits::CombinedFlags;
use crate::commands::{Command, Flags, Group, Handler, Server, clipped, keys};
use crate::observe::stats::CallResult;
use crate::resp::{Args, OwnedArgs, Proto};
use crate::runtime::SocketId;
use crate::session::batch::{self, Batch, Origin};
use crate::shard::limits::{BATCH_BYTES, BATCH_COMMANDS, SPARE_BUFFERS};
use crate::shard::{Route, replay};
use crate::slots::{self, SlotMap};
use message::ApplyMessage;

/// The limit on commands that shards have not answered yet. At the limit, the stream pauses until half are answered.
pub const IN_FLIGHT_UNITS: usize = 64 * 1024;
/// The limit on stream bytes that shards have not answered yet.
pub const IN_FLIGHT_BYTES: usize = 8 * 1024 * 1024;
/// The size limit of one message to the virtual client, which runs the primary's cross-shard and keyless commands.
const MAX_APPLY_MESSAGE_BYTES: usize = 1024 * 1024;
/// The maximum number of single-shard units that follow a cross-shard unit to the virtual client. Switching between it
/// and the shards takes two round trips, and cross-shard commands rarely come alone.
const MAX_RIDERS: i32 = 32;
/// The number of commands from which a wave ends. It bounds the wait of readers, and the locks of a diverted wave.
pub(super) const MAX_WAVE_COMMANDS: usize = 4096;
/// The weight at which a wave ends while backpressure is expected. A shard cannot interrupt a wave, so this bounds the
/// old values that it keeps for a snapshot, and the writes that outrun eviction.
pub(super) const MAX_WAVE_WEIGHT: usize = 512;
/// The weight of a command that may copy a string of any length for a snapshot. Other commands weigh 1.
const STRING_COPY_WEIGHT: usize = 32;
/// The maximum number of failed commands from the primary that are logged individually per second. Further failures are
/// only counted.
const MAX_ERRORS_LOGGED_PER_SECOND: u64 = 20;

/// The pseudo socket that stream commands originate from. No real client has this ID.
const STREAM_SOCKET: SocketId = SocketId { index: u32::MAX, generation: u32::MAX };

/// Why a primary cannot be followed any further.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FollowError {
    Stream(StreamError),
    /// A command that this node does not know, or not with this number of arguments.
    Unknown(String),
    /// A command that a primary never propagates.
    NotReplicated(String),
    /// A command that failed on this node, with its error.
    Failed {
        command: String,
        error: String,
    },
}

impl std::fmt::Display for FollowError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            FollowError::Stream(error) => error.fmt(f),
            FollowError::Unknown(command) => {
                let note = left_out::note(command.as_bytes());
                write!(
                    f,
                    "it has sent the command '{command}'{note}, which is not known here in this form or under this name"
                )
            }
            FollowError::NotReplicated(command) => {
                write!(f, "it has sent the command '{command}', which a primary never propagates to replicas")
            }
            FollowError::Failed { command, error } => {
                write!(f, "its command '{command}' has failed here, where it should not: '{error}'")
            }
        }
    }
}

impl FollowError {
    /// Returns whether the error could have been caused by writes of the replica's own clients. An unknown command or
    /// an invalid argument cannot be caused that way.
    pub(crate) fn may_depend_on_data(&self) -> bool {
        matches!(self, FollowError::Failed { error, .. } if replay::may_depend_on_data(error.as_bytes()))
    }
}

impl std::error::Error for FollowError {}

impl From<StreamError> for FollowError {
    fn from(error: StreamError) -> FollowError {
        FollowError::Stream(error)
    }
}

/// Returns whether a member's settings could make a command fail that has succeeded on its primary.
#[inline]
fn may_fail(command: &Command) -> bool {
    match command.group {
        Group::String | Group::Bitmap | Group::HyperLogLog | Group::Hash | Group::List => false,
        Group::Set | Group::SortedSet | Group::Geo | Group::Stream => false,
        Group::Generic => !matches!(command.name, "del" | "unlink" | "pexpireat" | "persist"),
        _ => true,
    }
}

/// Work for the [`Dispatcher`](super::dispatch::Dispatcher).
pub(crate) enum Ready {
    Batch(usize, Box<Batch>),
    /// The batches up to here hold a prefix of the stream, so a wave may end. `weight` is that of the batches since the
    /// previous boundary.
    Boundary {
        weight: usize,
    },
    /// The slot migration commands found among the preceding units.
    Notes(Vec<OwnedArgs>),
    /// Serialised commands that span shards or have no key. The virtual client (a client without a connection, on
    /// shard 0) runs them.
    Apply(Vec<Bytes>),
}

/// A batch of commands for a shard that is still being filled, or that has been sent and awaits answers.
struct OutstandingBatch {
    /// The stream offset of the batch's first command.
    start: u64,
    /// The number of unanswered commands.
    left: u32,
    bytes: usize,
    /// Whether any of the commands could fail on this node.
    may_fail: bool,
}

/// Why [`Applier::take`] has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopReason {
    /// All complete commands in the stream have been dispatched.
    Empty,
    /// Dispatching can resume once the shards have answered earlier commands.
    Busy,
}

/// Whether the virtual client is busy. It runs the primary's cross-shard and keyless commands, one message at a time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Alone {
    No,
    /// The virtual client is running the commands that begin at stream offset `start`.
    Runs {
        start: u64,
    },
}

/// The shard that owns a command's keys, and the slot if there is only one key.
#[derive(Clone, Copy)]
struct KeyOwner {
    shard: usize,
    slot: Option<u16>,
}

/// Where a command or MULTI block from the primary is executed.
enum Destination<S> {
    /// On the one shard that owns all its keys.
    Shard(S),
    /// On the virtual client, because it spans shards or has no key.
    Alone,
    /// Nowhere, because it is an empty MULTI block.
    Nowhere,
}

pub(crate) struct Applier {
    commands: Arc<Commands>,
    /// How to find the keys of each command, indexed by command ID. `None` for a command that a primary never
    /// propagates.
    routes: Vec<Option<Route>>,
    slots: SlotMap,
    /// Whether the node may drop writes that do not fit in its memory.
    pub may_drop_writes: bool,
    /// Whether dispatching is paused because slots are about to move between shards.
    pub is_paused: bool,
    /// For each shard, the batch of commands that is being filled, with its batch number.
    open: Vec<Option<(u32, Box<Batch>)>>,
    /// The batches that are being filled or await answers, ordered by the stream offset of their first commands.
    outstanding: VecDeque<OutstandingBatch>,
    /// The batch number of the first entry in `outstanding`.
    first_number: u32,
    in_flight_units: usize,
    in_flight_bytes: usize,
    /// Set when a limit on unanswered commands or bytes is reached. Cleared when both have dropped to half their
    /// limits.
    full: bool,
    alone: Alone,
    weighs_commands: bool,
    /// The weight of the commands since the last [`Ready::Boundary`].
    weight: usize,
    // The boxes are kept because batches are sent to the shards in boxes.
    #[allow(clippy::vec_box)]
    spare: Vec<Box<Batch>>,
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
    /// The first failure since the last [`Applier::take_failure`].
    failure: Option<FollowError>,
    /// The total number of commands from the primary that have failed.
    pub errors: u64,
    unlogged_errors: u64,
    logged_errors: u64,
}

impl Applier {
    pub(crate) fn new(commands: Arc<Commands>, slots: SlotMap) -> Applier {
        let routes = routes(&commands);
        Applier {
            may_drop_writes: true,
            commands,
            routes,
            open: (0..slots.shard_count()).map(|_| None).collect(),
            slots,
            is_paused: false,
            outstanding: VecDeque::new(),
            first_number: 0,
            in_flight_units: 0,
            in_flight_bytes: 0,
            full: false,
            alone: Alone::No,
            weighs_commands: false,
            weight: 0,
            spare: Vec::new(),
            ready: VecDeque::new(),
            migration_notes: Vec::new(),
            taken: 0,
            ack_at: None,
            marker: None,
            failure: None,
            errors: 0,
            unlogged_errors: 0,
            logged_errors: 0,
        }
    }

    /// Returns the map from slots to shards.
    pub(crate) fn slots(&self) -> &SlotMap {
        &self.slots
    }

    /// Replaces the slot map. The shards must have answered all dispatched commands.
    pub(crate) fn set_slots(&mut self, slots: SlotMap) {
        debug_assert!(self.is_idle());
        self.open.resize_with(slots.shard_count(), || None);
        self.slots = slots;
    }

    /// Restarts at stream offset `offset`, as after a full resync. The shards must have answered all dispatched
    /// commands.
    pub(crate) fn begin_at(&mut self, offset: u64) {
        debug_assert!(self.is_idle());
        self.taken = offset;
        self.ack_at = None;
    }

    /// Sets whether the shards may have to hold back writes, in which case waves stay short.
    pub(crate) fn expect_backpressure(&mut self, is_expected: bool) {
        self.weighs_commands = is_expected && self.slots.shard_count() > 1;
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
        match (self.alone, self.outstanding.front()) {
            (Alone::Runs { start }, _) => start,
            (Alone::No, Some(first)) => first.start,
            (Alone::No, None) => self.taken,
        }
    }

    /// Returns an offset before the first dispatched command that may still fail, if there is such a command.
    pub(crate) fn uncertain_from(&self) -> Option<u64> {
        match self.alone {
            Alone::Runs { start } => Some(start),
            Alone::No => {
                self.outstanding.iter().find(|batch| batch.may_fail && batch.left > 0).map(|batch| batch.start)
            }
        }
    }

    /// Whether the shards have applied all commands that were dispatched to them.
    pub(crate) fn is_idle(&self) -> bool {
        self.outstanding.is_empty() && self.alone == Alone::No
    }

    /// Returns true if the stream is applied up to the primary's pending GETACK, and clears that request.
    pub(crate) fn take_acknowledgement(&mut self) -> bool {
        let due = self.ack_at.is_some_and(|at| at <= self.applied_offset());
        if due {
            self.ack_at = None;
        }
        due
    }

    // Taking units

    /// Dispatches as many commands from the stream as the limits allow, and queues the resulting batches for the
    /// shards.
    pub(crate) fn take(&mut self, stream: &mut Stream) -> Result<StopReason, FollowError> {
        if self.is_paused || self.marker.is_some() {
            return Ok(StopReason::Busy);
        }
        let stop = self.take_units(stream);
        self.flush();
        if !stream.migration_notes.is_empty() {
            self.ready.push_back(Ready::Notes(std::mem::take(&mut stream.migration_notes)));
        }
        stop
    }

    fn take_units(&mut self, stream: &mut Stream) -> Result<StopReason, FollowError> {
        let mut wave_end = self.in_flight_units + MAX_WAVE_COMMANDS;
        while !self.full && self.alone == Alone::No {
            let start = stream.offset();
            match stream.unit()? {
                None => return Ok(StopReason::Empty),
                Some(Unit::Nothing) => {}
                Some(Unit::GetAck) => self.ack_at = Some(start),
                Some(Unit::Marker(text)) => {
                    self.marker = Some(text.to_vec());
                    stream.consume();
                    self.taken = stream.offset();
                    break;
                }
                Some(Unit::Command { args, database }) => match self.destination_of_command(&args)? {
                    Destination::Shard((home, command)) => self.push(start, home, command, &args, database),
                    Destination::Alone => return self.dispatch_to_virtual_client(stream),
                    Destination::Nowhere => {}
                },
                Some(Unit::Block(block)) => match self.destination_of_block(block)? {
                    Destination::Shard(shard) => self.push_block(start, shard, block),
                    Destination::Alone => return self.dispatch_to_virtual_client(stream),
                    Destination::Nowhere => {}
                },
            }
            let bytes = stream.unit_bytes();
            stream.consume();
            self.taken = stream.offset();
            if let Some(last) = self.outstanding.back_mut() {
                // Count the bytes towards the newest batch. The command may have gone to another batch, but only the
                // total matters.
                last.bytes += bytes;
                self.in_flight_bytes += bytes;
            }
            self.full = self.in_flight_units >= IN_FLIGHT_UNITS || self.in_flight_bytes >= IN_FLIGHT_BYTES;
            if self.weight >= MAX_WAVE_WEIGHT || self.in_flight_units >= wave_end {
                wave_end = self.in_flight_units + MAX_WAVE_COMMANDS;
                self.flush();
            }
        }
        Ok(StopReason::Busy)
    }

    /// Dispatches cross-shard or keyless commands, and those between them, to the virtual client. Does nothing until
    /// all earlier commands have been applied.
    fn dispatch_to_virtual_client(&mut self, stream: &mut Stream) -> Result<StopReason, FollowError> {
        if !self.outstanding.is_empty() {
            return Ok(StopReason::Busy);
        }
        let start = stream.offset();
        let mut message = ApplyMessage::default();
        message.select(stream.database());
        // The number of further single-shard units that may follow without ending the message.
        let max_riders = if self.slots.shards_in_use() > 1 { MAX_RIDERS } else { 0 };
        let mut riders = max_riders;
        let mut joins = |is_alone: bool| {
            riders = if is_alone { max_riders } else { riders - 1 };
            riders >= 0
        };
        // A parse error only ends this loop. A later call hits the same error and reports it, after the preceding
        // commands have been applied.
        while message.bytes() < MAX_APPLY_MESSAGE_BYTES
            && let Ok(Some(unit)) = stream.unit()
        {
            match unit {
                Unit::Nothing => {}
                Unit::GetAck => self.ack_at = Some(stream.offset()),
                Unit::Marker(_) => break,
                Unit::Command { args, database } => match self.destination_of_command(&args) {
                    Ok(Destination::Nowhere) => {}
                    Ok(to) if joins(matches!(to, Destination::Alone)) => message.command(&args, database),
                    Ok(_) | Err(_) => break,
                },
                Unit::Block(block) => match self.destination_of_block(block) {
                    Ok(Destination::Nowhere) => {}
                    Ok(to) if joins(matches!(to, Destination::Alone)) => {
                        let before = message.database();
                        message.words(&[b"MULTI"]);
                        for (args, database) in block.commands() {
                            message.command(&args, database);
                        }
                        message.words(&[b"EXEC"]);
                        if message.database() != before {
                            // Repeat the SELECT after the MULTI block. If the block is refused, for example for lack of
                            // memory, the SELECT inside it has no effect.
                            message.select(message.database());
                        }
                    }
                    Ok(_) | Err(_) => break,
                },
            }
            stream.consume();
        }
        self.taken = stream.offset();
        self.alone = Alone::Runs { start };
        self.ready.push_back(Ready::Apply(message.into_pieces()));
        Ok(StopReason::Busy)
    }

    #[inline]
    fn destination_of_command(&self, args: &Args<'_>) -> Result<Destination<(KeyOwner, CommandId)>, FollowError> {
        let id = self.find(args)?;
        Ok(match self.key_owner(id, args) {
            Some(home) => Destination::Shard((home, id)),
            None => Destination::Alone,
        })
    }

    /// Looks up a command from the primary, and refuses it unless a primary may propagate it.
    #[inline]
    fn find(&self, args: &Args<'_>) -> Result<CommandId, FollowError> {
        match self.commands.lookup(args) {
            Some(id) if self.routes[id.index()].is_some() && self.commands.get(id).accepts(args) => Ok(id),
            found => Err(self.refuse(found, args)),
        }
    }

    #[cold]
    fn refuse(&self, found: Option<CommandId>, args: &Args<'_>) -> FollowError {
        match found.filter(|id| self.commands.get(*id).accepts(args)) {
            Some(id) => FollowError::NotReplicated(self.commands.full_name(id).to_owned()),
            None => FollowError::Unknown(clipped(args.get(0)).escape_ascii().to_string()),
        }
    }

    /// Returns the shard that owns all keys of a command, if there is one.
    #[inline]
    fn key_owner(&self, id: CommandId, args: &Args<'_>) -> Option<KeyOwner> {
        let of = |index: usize| self.slots.shard_of_key(args.get(index));
        match self.routes[id.index()]? {
            Route::Keyless => None,
            Route::One(_) if self.slots.shard_count() == 1 => Some(KeyOwner { shard: 0, slot: None }),
            Route::One(index) => {
                let slot = slots::slot_of(args.get(index.into()));
                Some(KeyOwner { shard: self.slots.shard_of(slot), slot: Some(slot) })
            }
            // The command uses key patterns, so the keys that it reads depend on the elements of the value.
            Route::Many if uses_pattern_keys(self.commands.get(id).name, args) => None,
            Route::Many | Route::Blocking => {
                let (mut first, mut several) = (None, false);
                let found = keys::for_each_key(self.commands.get(id), args, |index| {
                    several |= *first.get_or_insert(of(index)) != of(index);
                });
                // Treat the command as keyless if its keys cannot be extracted: its handler will reject the arguments
                // on any shard.
                first.filter(|_| found.is_ok() && !several).map(|shard| KeyOwner { shard, slot: None })
            }
        }
    }

    /// Chooses where a MULTI block runs, from the keys of all its commands.
    fn destination_of_block(&self, block: Block<'_>) -> Result<Destination<usize>, FollowError> {
        let (mut shard, mut several) = (None, false);
        for (args, _) in block.commands() {
            match self.key_owner(self.find(&args)?, &args) {
                Some(home) => several |= *shard.get_or_insert(home.shard) != home.shard,
                None => several = true,
            }
        }
        Ok(match shard {
            _ if several => Destination::Alone,
            Some(shard) => Destination::Shard(shard),
            None => Destination::Nowhere,
        })
    }

    // Batches

    #[inline]
    fn push(
        &mut self,
        start: u64,
        KeyOwner { shard, slot }: KeyOwner,
        command: CommandId,
        args: &Args<'_>,
        database: u16,
    ) {
        if self.open[shard].is_none() {
            self.open_batch(start, shard);
        }
        let Some((number, batch)) = &mut self.open[shard] else { return };
        batch.push(origin(*number, database), command, args, slot);
        self.in_flight_units += 1;
        if self.weighs_commands {
            self.weight += weight_of(self.commands.get(command));
        }
        let place = number.wrapping_sub(self.first_number) as usize;
        self.outstanding[place].left += 1;
        self.outstanding[place].may_fail |= may_fail(self.commands.get(command));
        if batch.requests.len() >= BATCH_COMMANDS || batch.bytes() >= BATCH_BYTES {
            self.close_batch(shard);
        }
    }

    fn push_block(&mut self, start: u64, shard: usize, block: Block<'_>) {
        self.close_batch(shard);
        self.open_batch(start, shard);
        let Some((number, batch)) = &mut self.open[shard] else { return };
        let place = number.wrapping_sub(self.first_number) as usize;
        for (args, database) in block.commands() {
            // The lookup cannot fail: `destination_of_block` has just looked up the same command.
            if let Some(command) = self.commands.lookup(&args) {
                batch.push(origin(*number, database), command, &args, None);
                self.outstanding[place].may_fail |= may_fail(self.commands.get(command));
                if self.weighs_commands {
                    self.weight += weight_of(self.commands.get(command));
                }
            }
        }
        batch.block = Some(Box::new(batch::Block { watched: Vec::new(), verdict: batch::Verdict::Runs }));
        self.outstanding[place].left = batch.requests.len() as u32;
        self.in_flight_units += batch.requests.len();
        self.close_batch(shard);
    }

    fn open_batch(&mut self, start: u64, shard: usize) {
        let number = self.first_number.wrapping_add(self.outstanding.len() as u32);
        self.outstanding.push_back(OutstandingBatch { start, left: 0, bytes: 0, may_fail: false });
        self.open[shard] = Some((number, self.spare.pop().unwrap_or_default()));
    }

    fn close_batch(&mut self, shard: usize) {
        if let Some((_, batch)) = self.open[shard].take() {
            self.ready.push_back(Ready::Batch(shard, batch));
        }
    }

    fn flush(&mut self) {
        for shard in 0..self.slots.shard_count() {
            self.close_batch(shard);
        }
        if matches!(self.ready.back(), Some(Ready::Batch(..))) {
            self.ready.push_back(Ready::Boundary { weight: std::mem::take(&mut self.weight) });
        }
    }

    // Answers

    /// Handles a shard's answers. Commands that wait for locks are answered in a later batch.
    pub(crate) fn on_answers(&mut self, batch: Box<Batch>) {
        let mut answers = 0;
        for (i, response) in batch.responses.iter().enumerate() {
            answers += u32::from(!response.deferred);
            if response.result != CallResult::Ok {
                self.on_command_failed(&batch, i);
            }
        }
        // Every command in a batch carries the batch's number as its sequence number.
        if let Some(request) = batch.requests.first() {
            let place = request.origin.sequence.wrapping_sub(self.first_number) as usize;
            if let Some(outstanding) = self.outstanding.get_mut(place) {
                outstanding.left = outstanding.left.saturating_sub(answers);
                self.in_flight_units = self.in_flight_units.saturating_sub(answers as usize);
            }
        }
        while let Some(first) = self.outstanding.front()
            && first.left == 0
        {
            self.in_flight_bytes -= first.bytes;
            self.first_number = self.first_number.wrapping_add(1);
            self.outstanding.pop_front();
        }
        self.full &= self.in_flight_units > IN_FLIGHT_UNITS / 2 || self.in_flight_bytes > IN_FLIGHT_BYTES / 2;
        if self.spare.len() < SPARE_BUFFERS
            && let Some(batch) = batch.recycle()
        {
            self.spare.push(batch);
        }
    }

    /// Gradually frees the spare buffers left by a burst. Call it several times per second.
    pub(crate) fn shrink_spares(&mut self) {
        self.spare.truncate(self.spare.len() / 2);
    }

    /// Records that the virtual client has executed all the cross-shard and keyless commands that were sent to it.
    pub(crate) fn on_virtual_client_done(&mut self) {
        self.alone = Alone::No;
    }

    #[cold]
    fn on_command_failed(&mut self, batch: &Batch, index: usize) {
        let start = if index == 0 { 0 } else { batch.responses[index - 1].end.bytes };
        let reply = batch.replies.buf.get(start..batch.responses[index].end.bytes).unwrap_or_default();
        let command = batch.requests[index].command;
        let name = self.commands.full_name(command).to_owned();
        self.record_failure(reply.trim_ascii().strip_prefix(b"-").unwrap_or(reply), &name);
    }

    /// Notes that a command of the primary has failed.
    pub(crate) fn record_failure(&mut self, message: &[u8], command: &str) {
        self.errors += 1;
        // An OOM error does not end replication: a replica with its own memory limit (`replica-ignore-maxmemory no`) is
        // expected to keep only what fits.
        if !(self.may_drop_writes && message.starts_with(b"OOM ")) {
            let error = message.escape_ascii().to_string();
            let failure = FollowError::Failed { command: command.to_owned(), error };
            // Keep the first failure. The exception is a failure that a writable replica tolerates, which must not hide
            // a later, fatal one.
            if self.failure.as_ref().is_none_or(|first| first.may_depend_on_data() && !failure.may_depend_on_data()) {
                self.failure = Some(failure);
            }
        }
        if self.logged_errors >= MAX_ERRORS_LOGGED_PER_SECOND {
            self.unlogged_errors += 1;
            return;
        }
        self.logged_errors += 1;
        let message = String::from_utf8_lossy(message);
        error!(
            "== CRITICAL == This replica is sending an error to its master: '{message}' after processing the command '{command}'"
        );
    }

    /// Takes the first failure since the last call. From that command on, the data differs from the primary's.
    #[inline]
    pub(crate) fn take_failure(&mut self) -> Option<FollowError> {
        self.failure.take()
    }

    /// Logs the number of suppressed errors. Call it once per second.
    pub(crate) fn report_errors(&mut self) {
        self.logged_errors = 0;
        let more = std::mem::take(&mut self.unlogged_errors);
        if more > 0 {
            warn!("{more} more commands from the master failed in the last second");
        }
    }
}

fn weight_of(command: &Command) -> usize {
    if command.edits_string() { STRING_COPY_WEIGHT } else { 1 }
}

/// Builds the table that says how to find each command's keys. Replicated commands other than data commands are treated
/// as keyless.
fn routes(commands: &Commands) -> Vec<Option<Route>> {
    let routes = Route::table(commands).into_iter().enumerate();
    let of_streams = |(id, route): (usize, Route)| {
        let command = commands.get(CommandId(id as u16));
        let has_keys = matches!(command.handler, Handler::Data(_));
        is_replicated(command).then_some(if has_keys { route } else { Route::Keyless })
    };
    routes.map(of_streams).collect()
}

/// Whether a primary propagates `command`, which is the case if it changes data or publishes a message. Blocking
/// commands are replaced by their non-blocking effects. [`Stream`] handles SELECT, PING, MULTI, EXEC and REPLCONF
/// itself.
fn is_replicated(command: &Command) -> bool {
    match command.handler {
        Handler::Data(_) => {
            let changes = command.flags.has(Flags::WRITE) || command.flags.has(Flags::MAY_REPLICATE);
            changes && !command.flags.has(Flags::BLOCKING)
        }
        // Accept script calls, because Redis before version 5 propagated and logged them verbatim.
        Handler::Server(Server::Eval | Server::EvalSha | Server::Fcall | Server::Function) => {
            CombinedFlags::of(command).may_propagate()
        }
        Handler::Server(Server::Script) => matches!(command.name, "load" | "flush"),
        Handler::Server(Server::Cluster) => matches!(command.name, "setslot" | "flushslot"),
        Handler::Server(server) => {
            matches!(
                server,
                Server::FlushAll
                    | Server::FlushDb
                    | Server::SwapDb
                    | Server::TrimSlots
                    | Server::Publish
                    | Server::Spublish
            )
        }
        Handler::Container => false,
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
    }
}

#[cfg(test)]
mod tests;
