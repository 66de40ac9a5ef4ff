//! Pub/sub between cluster nodes.
//!
//! Messages from clients and scripts travel on the cluster bus, not in the replication stream. Keyspace events stay on
//! their node.
//!
//! A shard sends its messages to the control executor in order, once per tick or when a batch is full. Publishers wait
//! while more than [`MAX_BUS_MESSAGES_IN_FLIGHT`] of this shard's batches are in flight. Incoming messages have no
//! backpressure, because a node that stops reading the bus looks failed. Beyond [`UNDELIVERED_BUS_BYTES`] they are
//! dropped.
//!
//! On a group's primary, messages first wait at the reply gate for the writes that precede them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use tracing::warn;

use super::ClusterPart;
use super::route::View;
use crate::cluster::Publication;
use crate::pubsub::{Kind, Name};
use crate::runtime::CONTROL;
use crate::session::hold::{Hold, Release};
use crate::session::table::ClientTable;
use crate::shard::control::{ClusterControl, ControlRequest};
use crate::shard::limits::{
    BATCH_BYTES, BATCH_COMMANDS, MAX_BUS_MESSAGES_IN_FLIGHT, UNDELIVERED_BUS_BYTES, WITHHELD_BUS_BYTES,
};
use crate::shard::orders::Order;
use crate::shard::pipeline::admission::Gates;
use crate::shard::{Env, Message, Notice, Shard, ShardIo, post_notice, send_to_control};
use crate::slots::slot_of;

/// The messages published in this tick.
#[derive(Default)]
pub(super) struct Outgoing {
    messages: Vec<Publication>,
    bytes: usize,
    /// On a group's primary: the messages of earlier ticks that wait for a commit, with their sizes.
    withheld: VecDeque<(Release, Vec<Publication>, usize)>,
    withheld_bytes: usize,
}

impl Outgoing {
    /// Whether publishers must wait for a commit.
    pub(super) fn is_full(&self) -> bool {
        self.withheld_bytes > WITHHELD_BUS_BYTES
    }
}

/// The control executor's accounting of messages from other nodes that it has passed to the shards.
#[derive(Default)]
pub(crate) struct BusDeliveries {
    undelivered_bytes: Arc<AtomicUsize>,
    /// The number of messages dropped since the limit was reached.
    dropped: usize,
}

/// Messages from other nodes. They count as undelivered until this value is dropped.
pub(crate) struct BusMessages {
    messages: Vec<Publication>,
    bytes: usize,
    undelivered_bytes: Arc<AtomicUsize>,
}

impl BusDeliveries {
    /// Passes messages from other nodes to the first shard, unless too many are waiting.
    pub(crate) fn deliver(&mut self, io: &mut ShardIo, messages: Vec<Publication>) {
        if !messages.is_empty()
            && let Some(messages) = self.admit(messages)
        {
            io.post(0, Message::order(Order::BusMessages(messages)));
        }
    }

    /// Accepts messages for delivery. Once the undelivered bytes exceed the limit, drops messages and returns `None`
    /// until those bytes have fallen to half the limit.
    fn admit(&mut self, messages: Vec<Publication>) -> Option<Arc<BusMessages>> {
        let limit = if self.dropped == 0 { UNDELIVERED_BUS_BYTES } else { UNDELIVERED_BUS_BYTES / 2 };
        if self.undelivered_bytes.load(Ordering::Relaxed) > limit {
            if self.dropped == 0 {
                warn!("Other nodes publish faster than this one delivers: their messages are dropped.");
            }
            self.dropped += messages.len();
            return None;
        }
        if let dropped @ 1.. = std::mem::take(&mut self.dropped) {
            warn!("Messages of other nodes are delivered again; {dropped} were dropped.");
        }
        let bytes = messages.iter().map(|it| size_of::<Publication>() + it.channel.len() + it.message.len()).sum();
        self.undelivered_bytes.fetch_add(bytes, Ordering::Relaxed);
        Some(Arc::new(BusMessages { messages, bytes, undelivered_bytes: self.undelivered_bytes.clone() }))
    }
}

impl Drop for BusMessages {
    fn drop(&mut self) {
        self.undelivered_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl ClusterPart {
    /// Queues a message for the other nodes.
    pub(crate) fn publish_on_bus(&mut self, env: &Env, io: &mut ShardIo, kind: Kind, channel: &[u8], message: Bytes) {
        let outgoing = &mut self.outgoing;
        outgoing.bytes += channel.len() + message.len();
        let channel = Bytes::copy_from_slice(channel);
        outgoing.messages.push(Publication { is_sharded: kind == Kind::ShardChannel, channel, message });
        if outgoing.messages.len() >= BATCH_COMMANDS || outgoing.bytes >= BATCH_BYTES {
            self.post_to_bus(env, io);
        }
    }

    /// Sends the queued messages to the control executor, unless they must pass the reply gate.
    #[inline]
    pub(crate) fn post_to_bus(&mut self, env: &Env, io: &mut ShardIo) {
        if !self.outgoing.messages.is_empty() && !env.leads_group() {
            let messages = std::mem::take(&mut self.outgoing).messages;
            send_to_control(io, ControlRequest::Cluster(ClusterControl::Publish(messages)));
        }
    }

    /// Sends the messages that the reply gate lets pass. Call it at the end of a tick, when the log batch is closed.
    #[inline]
    pub(crate) fn post_committed(&mut self, env: &Env, clients: &mut ClientTable, io: &mut ShardIo) {
        if !self.outgoing.messages.is_empty() | !self.outgoing.withheld.is_empty() {
            self.pass_gate(env, clients, io);
        }
    }

    fn pass_gate(&mut self, env: &Env, clients: &mut ClientTable, io: &mut ShardIo) {
        let was_full = self.outgoing.is_full();
        let Outgoing { messages, bytes, withheld, withheld_bytes } = &mut self.outgoing;
        if !messages.is_empty() {
            let bytes = std::mem::take(bytes) + messages.len() * size_of::<Publication>();
            withheld.push_back((env.release_for(Hold::PUSH), std::mem::take(messages), bytes));
            *withheld_bytes += bytes;
        }
        while withheld.front_mut().is_some_and(|(release, ..)| env.reaches_or_awaits(release))
            && let Some((_, messages, bytes)) = withheld.pop_front()
        {
            *withheld_bytes -= bytes;
            send_to_control(io, ControlRequest::Cluster(ClusterControl::Publish(messages)));
        }
        if was_full && !self.outgoing.is_full() {
            self.release_held(env, clients);
        }
    }

    /// Drops the messages of a primary that no longer serves. The writes before them may never commit.
    pub(crate) fn drop_uncommitted(&mut self) {
        self.outgoing = Outgoing::default();
    }

    /// Returns the shard channels whose slot this node has lost. A failover to its own replica or primary loses none.
    pub(super) fn lost_shard_channels<'a>(&self, before: &View, names: impl Iterator<Item = &'a Name>) -> Vec<Name> {
        let now = &self.view;
        let is_lost = |slot| {
            !now.is_owned_by_self_or_primary(slot)
                && (before.is_owned_by_self_or_primary(slot) || !now.accepts_writes(slot))
        };
        names.filter(|name| is_lost(slot_of(name))).cloned().collect()
    }
}

/// Returns whether publishers must wait for the control executor.
pub(crate) fn is_bus_behind(gates: Gates, io: &ShardIo) -> bool {
    gates.cluster && io.untaken(CONTROL) > MAX_BUS_MESSAGES_IN_FLIGHT
}

impl Shard {
    /// Delivers messages from other nodes to the subscribers on all shards.
    pub(in crate::shard) fn on_bus_messages(&mut self, io: &mut ShardIo, batch: &Arc<BusMessages>) {
        for Publication { is_sharded, channel, message } in &batch.messages {
            self.pubsub.receive_announcements(&self.env);
            self.publisher().publish_now(
                io,
                if *is_sharded { Kind::ShardChannel } else { Kind::Channel },
                channel,
                message,
            );
        }
        self.post_publications(io);
        for shard in 0..self.env.shards() {
            if shard != self.env.id && io.untaken(shard) > 0 {
                post_notice(io, shard, Notice::BusMessagesDelivered(batch.clone()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_dropped_only_while_too_many_are_undelivered() {
        let message = Publication { is_sharded: false, channel: Bytes::new(), message: vec![0; 1 << 20].into() };
        let mut deliveries = BusDeliveries::default();
        let mut admit = || deliveries.admit(vec![message.clone()]);
        let mut undelivered: Vec<_> = std::iter::from_fn(&mut admit).take(10_000).collect();
        assert_eq!(undelivered.len(), UNDELIVERED_BUS_BYTES >> 20);
        undelivered.pop();
        assert!(admit().is_none());
        undelivered.clear();
        assert!(admit().is_some());
    }
}
