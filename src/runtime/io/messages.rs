//! The part of [`Io`] that exchanges messages with other executors.

use std::time::Instant;

use super::{AnyDriver, Driver, Io, ask};
use crate::runtime::mailbox::{Links, Members};
use crate::runtime::{CONTROL, ExecutorId};

impl<M> Io<M> {
    /// Queues a message for another executor. It is sent at the end of the tick.
    pub fn post(&mut self, to: ExecutorId, message: M) {
        self.counters.messages_sent += 1;
        self.mailboxes.post(to, message);
    }

    /// Queues a message that may wait for the end of its receiver's [nap](Io::nap_until). It keeps its order among the
    /// other messages, and wakes a receiver that sleeps in the ordinary way.
    pub fn post_lazily(&mut self, to: ExecutorId, message: M) {
        self.counters.messages_sent += 1;
        self.mailboxes.post_lazily(to, message);
    }

    /// Makes the sleep after this tick a *nap*: it lasts until `end` at most, and [lazy messages](Io::post_lazily) do
    /// not end it. Events and other messages do. To continue the nap after those, call this again in their tick.
    pub fn nap_until(&mut self, end: Instant) {
        self.nap = Some(end);
    }

    /// Returns the number of messages for `to` that were posted in this tick or did not fit into its mailbox.
    pub fn outbox_len(&self, to: ExecutorId) -> usize {
        self.mailboxes.outbox_len(to)
    }

    /// Returns the highest [`Io::outbox_len`] of any shard.
    pub(crate) fn longest_outbox(&self) -> usize {
        self.mailboxes.longest_outbox()
    }

    /// Returns the number of messages from this executor that executor `to` has not taken from its mailbox yet.
    pub fn untaken(&self, to: ExecutorId) -> usize {
        self.mailboxes.untaken(to)
    }

    /// Returns whether `executor` is asleep and every message that it sent to this executor has been taken from the
    /// mailbox.
    pub fn is_quiet(&self, executor: ExecutorId) -> bool {
        self.mailboxes.is_parked(executor)
            && !self.mailboxes.has_new_queues()
            && self.mailboxes.waiting_from(executor) == 0
    }

    /// Returns the ID of this executor.
    pub fn id(&self) -> ExecutorId {
        self.mailboxes.id()
    }

    /// Returns the number of shards that this executor can exchange messages with, including itself if it is a shard.
    pub fn shards(&self) -> usize {
        self.mailboxes.shards()
    }

    /// Returns the ID of the control executor, followed by those of the shards.
    pub fn executors(&self) -> impl Iterator<Item = ExecutorId> + use<M> {
        std::iter::once(CONTROL).chain(0..self.shards())
    }

    /// Returns the current executors, for [`Executors::start_more`](crate::runtime::Executors::start_more).
    pub fn members(&self) -> Members<M> {
        self.mailboxes.members()
    }

    /// Adds the message links between this executor and newly started shards.
    pub fn add_links(&mut self, links: Links<M>) {
        self.mailboxes.add_links(links);
    }

    /// Frees the mailboxes that were idle since the last call.
    pub fn free_idle_mailboxes(&mut self) {
        self.mailboxes.free_idle_queues();
    }

    /// Returns whether messages are waiting for space in the mailbox of a running executor.
    pub(in crate::runtime) fn has_unsent_messages(&self) -> bool {
        self.mailboxes.has_unsent()
    }

    /// Moves the posted messages into the receivers' mailboxes immediately, so that they precede any output that is
    /// sent later.
    pub fn flush_messages(&mut self) {
        let Io { kernel, mailboxes, counters, .. } = self;
        mailboxes.flush(|event_fd, ring| {
            counters.wake_ups_sent += 1;
            ask!(&mut *kernel, driver => driver.wake(event_fd, ring));
        });
    }
}
