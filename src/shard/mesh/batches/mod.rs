//! Batches of commands that go to other shards or wait for locks, and the replies that come back.
//!
//! [`Batches`] gathers the commands for each shard during a tick. `serving.rs` runs the batches that arrive, and
//! `sending.rs` passes the replies to the clients.

mod sending;
mod serving;

use std::time::{Duration, Instant};

use super::backpressure;
use super::held_back::{HeldBack, Queue, StalledClients};
use crate::base::swarm::threshold;
use crate::commands::lookup::CommandId;
use crate::observe::stats::Counters;
use crate::resp::Args;
use crate::session::batch::{Batch, Origin};
use crate::session::client::Client;
use crate::shard::data::key_changes::Author;
use crate::shard::limits::{
    BATCH_BYTES, BATCH_COMMANDS, FILL_POLLS, FILLED_BATCH_COMMANDS, MAX_ANSWERS_IN_FLIGHT, MIN_BATCHES_TO_FILL,
    SPARE_BUFFERS,
};
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::call::Call;
use crate::shard::{Message, ShardIo};

/// Limits the round trips that it takes to forget a [`Crowd`].
const MAX_CROWD: usize = 64;

/// Command batches in transit between this shard and the others.
#[derive(Default)]
pub(in crate::shard) struct Batches {
    /// The batches to send at the end of the tick, indexed by target shard. Each pair holds the light clients' batch,
    /// then the heavy (low-priority) clients' batch. This order keeps a client's commands in sequence if it becomes
    /// heavy within a tick.
    outgoing: Vec<[Option<Box<Batch>>; 2]>,
    /// The shards for which a batch was begun since all were last sent.
    targets: Vec<usize>,
    /// Empty batches, kept for reuse.
    #[allow(clippy::vec_box)] // batches are sent between shards in boxes
    spare: Vec<Box<Batch>>,
    /// When the outgoing batches were first kept for more commands.
    filling_since: Option<Instant>,
    crowd: Crowd,
    held_back: HeldBack,
    unread: StalledClients,
}

/// The most replies that have recently arrived in one tick. It falls by one in each tick that receives fewer.
#[derive(Default)]
struct Crowd {
    size: usize,
    tick: u64,
    replies_in_tick: usize,
}

impl Crowd {
    fn count(&mut self, tick: u64, replies: usize) {
        if std::mem::replace(&mut self.tick, tick) != tick {
            self.replies_in_tick = 0;
            self.size = self.size.saturating_sub(1);
        }
        self.replies_in_tick += replies;
        self.size = self.size.max(self.replies_in_tick).min(MAX_CROWD);
    }
}

/// The state of an outgoing batch after a command has been added.
#[derive(PartialEq, Eq)]
pub(in crate::shard) enum BatchFill {
    HasRoom,
    /// The batch should be posted without waiting for the end of the tick.
    Full,
}

impl Batches {
    pub(crate) fn set_shards(&mut self, shards: usize) {
        self.outgoing.resize_with(shards, Default::default);
    }

    /// Returns whether this shard has no batched commands left to send or run. Commands held back for clients that are
    /// not reading their replies are ignored.
    pub(crate) fn is_idle(&self) -> bool {
        self.outgoing.iter().flatten().all(Option::is_none) && self.held_back.is_empty()
    }

    /// Returns an empty batch.
    pub(crate) fn take(&mut self) -> Box<Batch> {
        self.spare.pop().unwrap_or_default()
    }

    /// Keeps a batch for reuse.
    pub(crate) fn recycle(&mut self, batch: Box<Batch>) {
        if self.spare.len() < SPARE_BUFFERS
            && let Some(batch) = batch.recycle()
        {
            self.spare.push(batch);
        }
    }

    /// Creates a batch of one command.
    pub(crate) fn batch_of(&mut self, client: &Client, call: &Call, sequence: u32, args: &Args<'_>) -> Box<Batch> {
        let origin = origin_of(client, call, sequence);
        let mut batch = self.take();
        batch.push(origin, call.id, args, None);
        batch
    }

    /// Adds a command to the outgoing batch for `shard`, and reserves the place of its reply.
    #[inline]
    pub(crate) fn gather(
        &mut self,
        shard: usize,
        client: &mut Client,
        call: &Call,
        args: &Args<'_>,
        slot: Option<u16>,
    ) -> BatchFill {
        let origin = origin_of(client, call, client.output.replies.next_sequence());
        self.gather_from(shard, client, origin, call.id, args, slot)
    }

    /// Adds a command with a given origin to the outgoing batch for `shard`, and reserves the place of its reply.
    #[inline]
    pub(crate) fn gather_from(
        &mut self,
        shard: usize,
        client: &mut Client,
        origin: Origin,
        id: CommandId,
        args: &Args<'_>,
        slot: Option<u16>,
    ) -> BatchFill {
        client.output.replies.wait(shard, client.output.muted);
        let outgoing = &mut self.outgoing[shard][usize::from(origin.heavy)];
        let batch = outgoing.get_or_insert_with(|| {
            self.targets.push(shard);
            self.spare.pop().unwrap_or_default()
        });
        client.output.replies.add_request_bytes(batch.push(origin, id, args, slot));
        let is_full = batch.requests.len() >= threshold!(BATCH_COMMANDS) || batch.bytes() >= threshold!(BATCH_BYTES);
        if is_full { BatchFill::Full } else { BatchFill::HasRoom }
    }

    /// Sends the commands that have been gathered for one shard.
    #[inline]
    pub(crate) fn post(&mut self, counters: &mut Counters, io: &mut ShardIo, shard: usize) {
        for batch in self.outgoing[shard].iter_mut().filter_map(Option::take) {
            counters.batches_sent += 1;
            io.post(shard, Message::Requests(batch));
        }
    }

    /// Sends the commands that have been gathered for all shards. Between polls, many small batches first get some time
    /// to fill.
    pub(crate) fn post_all(&mut self, counters: &mut Counters, io: &mut ShardIo, polling: Option<Duration>) {
        if let Some(interval) = polling.filter(|_| self.are_outgoing_sparse()) {
            let now = Instant::now();
            if now < *self.filling_since.get_or_insert(now) + interval * FILL_POLLS {
                return;
            }
        }
        self.filling_since = None;
        while let Some(shard) = self.targets.pop() {
            self.post(counters, io, shard);
        }
    }

    fn are_outgoing_sparse(&self) -> bool {
        let lengths = self.outgoing.iter().flatten().flatten().map(|batch| batch.requests.len());
        let (batches, commands) = lengths.fold((0, 0), |(batches, commands), length| (batches + 1, commands + length));
        batches >= MIN_BATCHES_TO_FILL && commands < batches * FILLED_BATCH_COMMANDS
    }

    /// Returns about how many commands of this shard's clients have recently shared a round trip.
    #[inline]
    pub(crate) fn crowd(&self) -> usize {
        self.crowd.size
    }

    /// Frees half of the spare batches.
    pub(crate) fn trim_spare_batches(&mut self) {
        self.spare.truncate(self.spare.len() / 2);
    }

    pub(crate) fn has_held_back(&self) -> bool {
        !self.held_back.is_empty()
    }

    pub(crate) fn held_back_len(&self) -> usize {
        self.held_back.len()
    }

    /// Returns whether any held-back batch could run without putting too many replies in flight to its sender.
    pub(crate) fn may_answer_held_back(&self, io: &ShardIo) -> bool {
        self.held_back.queues().any(|queue| has_room_for_answers(io, queue))
    }

    /// Takes the next held-back batch from a queue that `is_due` accepts. Returns `None` under backpressure.
    fn next_held_back(
        &mut self,
        gates: &Gates,
        io: &ShardIo,
        is_due: impl Fn(&Queue) -> bool,
    ) -> Option<(usize, Box<Batch>)> {
        if !self.has_held_back() || backpressure::is_outbox_full(io) || gates.writers_wait.is_some() || gates.lacks_room
        {
            return None;
        }
        self.held_back.take_next(|queue| is_due(queue) && has_room_for_answers(io, queue))
    }

    /// Returns the batches that are held back because their clients are not reading replies.
    pub(crate) fn batches_of_stalled_clients(&self) -> impl Iterator<Item = &Batch> {
        self.unread.batches()
    }

    /// Starts holding back the commands of a client that is not reading its replies.
    pub(crate) fn hold_commands_of(&mut self, client: Author) {
        self.unread.begin(client);
    }

    pub(crate) fn release_commands_of(&mut self, client: Author) {
        if let Some(batch) = self.unread.end(client) {
            self.held_back.put_back(client.0, batch);
        }
    }
}

fn origin_of(client: &Client, call: &Call, sequence: u32) -> Origin {
    Origin {
        socket: client.socket,
        sequence,
        database: call.database as u16,
        proto: call.proto,
        touches: call.touches,
        tracks: call.tracks,
        from_primary: call.applied,
        heavy: client.is_heavy(),
        has_credit: false,
        has_counted_lookups: false,
        routing: call.routing,
    }
}

/// Returns whether more of a queue's held-back commands may run. They may if the sending shard has received enough of
/// the earlier reply batches, each of which can be large. A queue that waits only for a time slice is not limited.
fn has_room_for_answers(io: &ShardIo, queue: &Queue) -> bool {
    queue.waits_only_for_slices() || io.untaken(queue.from) <= MAX_ANSWERS_IN_FLIGHT
}
