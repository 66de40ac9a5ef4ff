//! Commands of other cores that have come and may not run yet, as what follows from them could not leave this core, or as they wait for a time slice.
//!
//! Invariant: commands of one core run in the order in which they came. So while any wait, whatever comes of that core behind them waits too, single
//! commands and MULTI blocks alike. Those of other cores go past them. The one exception: a light batch overtakes a queue of only heavy ones, which
//! are of other clients.
//!
//! The commands of one client wait apart while it does not read what it was answered ([`Unread`]).
//!
//! Nothing has to wait here that comes when everything before it has been answered: check-outs, tasks' questions, and what the virtual client runs.
//! Bounded by what those who wait for the answers may have under way.

use std::collections::VecDeque;

use hashbrown::HashMap;

use crate::resp::Args;
use crate::runtime::{ExecutorId, SocketId};
use crate::session::batch::{Batch, Request};

#[derive(Default)]
pub struct HeldBack {
    /// One for each core with something here: the one whose turn is next first.
    queues: VecDeque<Queue>,
    /// An empty one, kept for its memory.
    spare: VecDeque<Box<Batch>>,
}

/// The batches of one core.
pub struct Queue {
    pub from: ExecutorId,
    batches: VecDeque<Box<Batch>>,
    /// How many of them are light.
    light: usize,
    /// The first is the rest of one that was split, as its replies or its writes were large.
    has_rest: bool,
}

impl Queue {
    pub fn has_light(&self) -> bool {
        self.light > 0
    }

    pub fn waits_only_for_slices(&self) -> bool {
        !self.has_light() && !self.has_rest
    }
}

impl HeldBack {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub fn len(&self) -> usize {
        self.queues.iter().map(|queue| queue.batches.len()).sum()
    }

    /// Takes in a batch that has come. `is_free`: nothing but order keeps it from running. Given back, it is to run at once.
    #[inline]
    pub fn arrive(&mut self, from: ExecutorId, batch: Box<Batch>, is_free: bool) -> Option<Box<Batch>> {
        let is_in_the_way = |queue: &Queue| queue.from == from && (queue.has_light() || batch.is_heavy());
        if is_free && !self.queues.iter().any(is_in_the_way) {
            return Some(batch);
        }
        self.queue_for(from, &batch).batches.push_back(batch);
        None
    }

    pub fn queues(&self) -> impl Iterator<Item = &Queue> {
        self.queues.iter()
    }

    /// What has waited longest of the next core that `may` go on; then it is the others' turn.
    pub fn take_next(&mut self, may: impl Fn(&Queue) -> bool) -> Option<(ExecutorId, Box<Batch>)> {
        let next = self.queues.iter().position(may)?;
        let mut queue = self.queues.remove(next)?;
        let (from, batch) = (queue.from, queue.batches.pop_front()?);
        queue.light -= usize::from(!batch.is_heavy());
        queue.has_rest = false;
        if queue.batches.is_empty() {
            self.spare = queue.batches;
        } else {
            self.queues.push_back(queue);
        }
        Some((from, batch))
    }

    /// Takes in the rest of a batch that had begun to run: before whatever has come since.
    pub fn put_back(&mut self, from: ExecutorId, rest: Box<Batch>) {
        let queue = self.queue_for(from, &rest);
        // One that the end of a slice has interrupted keeps its first responses.
        queue.has_rest |= rest.responses.is_empty();
        queue.batches.push_front(rest);
    }

    /// Counts a batch, and returns where it is to wait.
    fn queue_for(&mut self, from: ExecutorId, batch: &Batch) -> &mut Queue {
        let found = self.queues().position(|queue| queue.from == from);
        let at = found.unwrap_or_else(|| {
            self.queues.push_back(Queue { from, batches: std::mem::take(&mut self.spare), light: 0, has_rest: false });
            self.queues.len() - 1
        });
        self.queues[at].light += usize::from(!batch.is_heavy());
        &mut self.queues[at]
    }
}

/// Clients of other cores that do not read, each with the commands of it that have come since. Thousands are under way before the first answer shows how
/// large they are, and all of the answers would wait for the client.
#[derive(Default)]
pub struct Unread {
    clients: HashMap<(ExecutorId, SocketId), Box<Batch>>,
}

impl Unread {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    /// What waits for clients to read.
    pub fn batches(&self) -> impl Iterator<Item = &Batch> {
        self.clients.values().map(|batch| &**batch)
    }

    /// Whatever comes of that client waits from here on.
    pub fn begin(&mut self, client: (ExecutorId, SocketId)) {
        self.clients.entry(client).or_default();
    }

    /// Takes a command in if its client does not read.
    pub fn take_in(&mut self, from: ExecutorId, request: &Request, args: &Args<'_>) -> bool {
        let waiting = self.clients.get_mut(&(from, request.origin.socket));
        waiting.map(|batch| batch.push(request.origin, request.command, args, request.slot)).is_some()
    }

    /// The client has read on, or is gone: what has waited, if anything has.
    pub fn end(&mut self, client: (ExecutorId, SocketId)) -> Option<Box<Batch>> {
        self.clients.remove(&client).filter(|batch| !batch.requests.is_empty())
    }
}
