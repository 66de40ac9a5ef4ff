//! Queues for commands from other shards that cannot run yet, because of backpressure or because they wait for a time
//! slice.
//!
//! Invariants
//! - Commands from one shard run in arrival order. While any of them wait, that shard's later commands and MULTI blocks
//!   wait too; other shards' commands pass them.
//! - A batch of light clients overtakes a queue that holds only batches of heavy (low-priority) clients.
//! - While writers wait, a read overtakes the commands of other clients.
//! - The commands of a client that is not reading its replies, or that lacks credit, wait separately
//!   ([`StalledClients`]).
//!
//! Requests to borrow keys, closures from tasks, and multi-shard commands from the primary never wait here, because
//! they arrive only after everything before them was answered. Nor do sequenced commands, whose senders check this
//! shard's state. The queues are bounded by the senders' limits on
//! requests in flight.

use std::collections::VecDeque;

use crate::base::shrinking::Map;
use crate::resp::Args;
use crate::runtime::{ExecutorId, SocketId};
use crate::session::batch::{Batch, Origin, Request};

#[derive(Default)]
pub(crate) struct HeldBack {
    /// One queue per shard with waiting batches, in round-robin order.
    queues: VecDeque<Queue>,
    /// An empty queue, kept to reuse its allocation.
    spare: VecDeque<Box<Batch>>,
}

/// The waiting batches from one shard.
pub(crate) struct Queue {
    pub from: ExecutorId,
    batches: VecDeque<Box<Batch>>,
    /// The number of queued batches that belong to light (high-priority) clients.
    light: usize,
    /// Whether the first batch is the remainder of one that was split because its replies or writes were large.
    has_remainder: bool,
}

impl Queue {
    pub(crate) fn has_light(&self) -> bool {
        self.light > 0
    }

    pub(crate) fn waits_only_for_slices(&self) -> bool {
        !self.has_light() && !self.has_remainder
    }
}

impl HeldBack {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.queues.iter().map(|queue| queue.batches.len()).sum()
    }

    /// Queues an arriving batch, or returns the batch if it can run at once. `is_free` is true if the only possible
    /// reason to wait is that earlier batches are queued.
    #[inline]
    pub(crate) fn arrive(&mut self, from: ExecutorId, batch: Box<Batch>, is_free: bool) -> Option<Box<Batch>> {
        let is_in_the_way = |queue: &Queue| queue.from == from && (queue.has_light() || batch.is_heavy());
        if is_free && !self.queues.iter().any(is_in_the_way) {
            return Some(batch);
        }
        self.queue_for(from, &batch).batches.push_back(batch);
        None
    }

    pub(crate) fn queues(&self) -> impl Iterator<Item = &Queue> {
        self.queues.iter()
    }

    /// Returns the clients of shard `from` that have commands here. A client may occur several times.
    pub(crate) fn clients_of(&self, from: ExecutorId) -> impl Iterator<Item = SocketId> {
        let batches = self.queues().filter(move |queue| queue.from == from).flat_map(|queue| &queue.batches);
        let runs = batches.flat_map(|batch| batch.requests.chunk_by(|a, b| a.origin.socket == b.origin.socket));
        runs.map(|run| run[0].origin.socket)
    }

    /// Takes the oldest batch of the next queue that `may` accepts, and moves that queue to the back.
    pub(crate) fn take_next(&mut self, may: impl Fn(&Queue) -> bool) -> Option<(ExecutorId, Box<Batch>)> {
        let next = self.queues.iter().position(may)?;
        let mut queue = self.queues.remove(next)?;
        let (from, batch) = (queue.from, queue.batches.pop_front()?);
        queue.light -= usize::from(!batch.is_heavy());
        queue.has_remainder = false;
        if queue.batches.is_empty() {
            self.spare = queue.batches;
        } else {
            self.queues.push_back(queue);
        }
        Some((from, batch))
    }

    /// Requeues the remainder of a partly run batch, ahead of later arrivals.
    pub(crate) fn put_back(&mut self, from: ExecutorId, rest: Box<Batch>) {
        let queue = self.queue_for(from, &rest);
        // Set `has_remainder` only for a batch that was split off because of size. Such a batch has no responses yet,
        // whereas a batch interrupted by the end of a time slice has some.
        queue.has_remainder |= rest.responses.is_empty();
        queue.batches.push_front(rest);
    }

    /// Returns the queue for shard `from`, creating it if needed, and updates its `light` count for `batch`. The caller
    /// inserts the batch.
    fn queue_for(&mut self, from: ExecutorId, batch: &Batch) -> &mut Queue {
        let found = self.queues().position(|queue| queue.from == from);
        let at = found.unwrap_or_else(|| {
            self.queues.push_back(Queue {
                from,
                batches: std::mem::take(&mut self.spare),
                light: 0,
                has_remainder: false,
            });
            self.queues.len() - 1
        });
        self.queues[at].light += usize::from(!batch.is_heavy());
        &mut self.queues[at]
    }
}

/// Clients of other shards that are not reading their replies, each with the commands held back for it. Thousands of
/// commands can be in flight before the first reply reveals how large the replies are. Running them all would pile up
/// their replies in memory.
#[derive(Default)]
pub(crate) struct StalledClients {
    clients: Map<(ExecutorId, SocketId), Box<Batch>>,
}

impl StalledClients {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    /// Returns the batches that wait for their clients to read.
    pub(crate) fn batches(&self) -> impl Iterator<Item = &Batch> {
        self.clients.values().map(|batch| &**batch)
    }

    /// Starts holding back this client's commands.
    pub(crate) fn begin(&mut self, client: (ExecutorId, SocketId)) {
        self.clients.entry(client).or_default();
    }

    /// Holds back a command, and its client's later ones, until the client has credit for the reply.
    pub(crate) fn hold_for_credit(
        &mut self,
        from: ExecutorId,
        request: &Request,
        args: &Args<'_>,
        user: Option<Box<str>>,
    ) {
        let batch = self.clients.entry((from, request.origin.socket)).or_default();
        batch.push(Origin { has_credit: true, ..request.origin }, request.command, args, request.slot);
        batch.user = user;
    }

    /// Holds a command back if its client is not reading. Returns whether it did.
    pub(crate) fn try_hold(&mut self, from: ExecutorId, request: &Request, args: &Args<'_>) -> bool {
        let waiting = self.clients.get_mut(&(from, request.origin.socket));
        waiting.map(|batch| batch.push(request.origin, request.command, args, request.slot)).is_some()
    }

    /// Stops holding back a client that has resumed reading or disconnected. Returns its held commands, if any.
    pub(crate) fn end(&mut self, client: (ExecutorId, SocketId)) -> Option<Box<Batch>> {
        self.clients.remove(&client).filter(|batch| !batch.requests.is_empty())
    }
}
