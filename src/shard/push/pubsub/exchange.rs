//! Carries batches of publications between shards, in the order of cause and effect.
//!
//! Mailboxes keep order only between two executors, and the reply to a block does not wait for its messages. So the
//! batches of all senders pass through one [`Inbox`] per receiver.
//!
//! Invariants
//! - A batch enters the inbox after its tick's invalidations, and before any reply or message leaves its sender.
//! - A shard delivers batches in the order of its inbox, and before it publishes a message itself.
//! - Each batch has one [`Message::PublicationsPending`]. It bounds the inbox through the mailbox's backpressure, and
//!   normally triggers the delivery, so that a subscriber gets the sender's earlier replies first.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};

use crossbeam_queue::SegQueue;

use super::Publications;
use super::batch::{Address, Payload};
use crate::runtime::ExecutorId;
use crate::shard::limits::SPARE_BUFFERS;
use crate::shard::{Env, Message, ShardIo};

/// The publications for one shard's subscribers.
#[derive(Default)]
pub(crate) struct Inbox {
    /// The batches, each with its sender.
    batches: SegQueue<(ExecutorId, Box<Publications>)>,
    /// The number of batches that senders have begun and the shard has not delivered.
    expected: AtomicUsize,
}

impl Inbox {
    #[inline]
    pub(super) fn expects_batches(&self) -> bool {
        self.expected.load(Ordering::Relaxed) > 0
    }
}

/// One shard's outgoing and incoming batches.
#[derive(Default)]
pub(crate) struct Exchange {
    /// The batch that is being filled, by receiver.
    open: Vec<Option<Box<Publications>>>,
    has_open: bool,
    /// The complete batches that are in no inbox yet, each with its receiver.
    closed: Vec<(ExecutorId, Box<Publications>)>,
    /// The receiver of each complete batch whose notification has not been posted.
    to_notify: Vec<ExecutorId>,
    /// The batches that have left this shard's inbox, each with its sender.
    arrived: VecDeque<(ExecutorId, Box<Publications>)>,
    #[allow(clippy::vec_box)] // batches are sent between shards in these boxes
    spare: Vec<Box<Publications>>,
}

impl Exchange {
    pub(super) fn set_shards(&mut self, shards: usize) {
        self.open.resize_with(shards, || None);
    }

    // Sending

    /// Adds a message to the batch for `shard`.
    pub(super) fn add(
        &mut self,
        env: &Env,
        io: &mut ShardIo,
        shard: ExecutorId,
        to: Address<'_>,
        payload: Payload<'_>,
        ticket: Option<usize>,
    ) {
        self.has_open = true;
        let batch = self.open[shard].get_or_insert_with(|| {
            env.shared.of(shard).publications.expected.fetch_add(1, Ordering::Relaxed);
            self.spare.pop().unwrap_or_default()
        });
        batch.push(to, payload, ticket);
        if let Some(full) = self.open[shard].take_if(|batch| batch.is_full()) {
            self.closed.push((shard, full));
            io.post(shard, Message::PublicationsPending);
        }
    }

    /// Puts all batches into their inboxes. The shard's log batch must be closed, and its invalidations posted.
    #[inline]
    pub(crate) fn fill_inboxes(&mut self, env: &Env) {
        if self.has_open | !self.closed.is_empty() {
            self.close_all();
            for (shard, batch) in self.closed.drain(..) {
                env.shared.of(shard).publications.batches.push((env.id, batch));
            }
        }
    }

    /// Posts the notifications for all batches. [`Exchange::fill_inboxes`] must run before messages are flushed.
    #[inline]
    pub(crate) fn notify(&mut self, io: &mut ShardIo) {
        if self.has_open | !self.to_notify.is_empty() {
            self.close_all();
            self.to_notify.drain(..).for_each(|shard| io.post(shard, Message::PublicationsPending));
        }
    }

    fn close_all(&mut self) {
        self.has_open = false;
        for (shard, open) in self.open.iter_mut().enumerate() {
            if let Some(batch) = open.take() {
                self.closed.push((shard, batch));
                self.to_notify.push(shard);
            }
        }
    }

    pub(super) fn recycle(&mut self, mut batch: Box<Publications>) {
        batch.clear();
        if self.spare.len() < SPARE_BUFFERS && batch.is_reusable() {
            self.spare.push(batch);
        }
    }

    /// Frees half of the spare batches.
    pub(super) fn trim(&mut self) {
        self.spare.truncate(self.spare.len() / 2);
    }

    // Receiving

    /// Empties this shard's inbox. Returns false if no batch can have arrived.
    #[inline]
    pub(crate) fn receive(&mut self, env: &Env) -> bool {
        let inbox = &env.shared.of(env.id).publications;
        let is_expecting = inbox.expects_batches();
        if is_expecting {
            self.arrived.extend(std::iter::from_fn(|| inbox.batches.pop()));
        }
        is_expecting
    }

    #[inline]
    pub(crate) fn has_arrived(&self) -> bool {
        !self.arrived.is_empty()
    }

    /// Returns the number of arrived batches up to and including the first from `sender`, or 0 if it has none.
    pub(super) fn count_through(&self, sender: ExecutorId) -> usize {
        self.arrived.iter().position(|(from, _)| *from == sender).map_or(0, |at| at + 1)
    }

    /// Takes the next batch to deliver, with its sender.
    #[inline]
    pub(super) fn take_next(&mut self, env: &Env) -> Option<(ExecutorId, Box<Publications>)> {
        let next = self.arrived.pop_front()?;
        env.shared.of(env.id).publications.expected.fetch_sub(1, Ordering::Relaxed);
        Some(next)
    }
}
