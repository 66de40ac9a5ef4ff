//! Pub/sub over nodes. What clients and scripts publish travels on the cluster bus, not in the replication stream; keyspace events stay on their node.
//!
//! A core hands its messages to the replication executor in their order, once a tick or when a batch is full. Publishers wait while more than
//! [`UNTAKEN_FOR_BUS`] of this core's batches are on their way there. The other direction has no back pressure, as a bus that is not read would
//! make this node look failed: beyond [`UNDELIVERED_BUS_BYTES`] messages are dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use tracing::warn;

use super::route::View;
use crate::cluster::Publication;
use crate::pubsub::Kind;
use crate::runtime::REPLICATION;
use crate::shard::control::{ClusterControl, Control};
use crate::shard::limits::{BATCH_BYTES, BATCH_COMMANDS, UNDELIVERED_BUS_BYTES, UNTAKEN_FOR_BUS};
use crate::shard::{Notice, Shard, ShardIo};
use crate::slots::slot_of;

/// What was published in this tick.
#[derive(Default)]
pub struct Outgoing {
    messages: Vec<Publication>,
    bytes: usize,
}

/// The replication executor's account of the messages of other nodes that it has handed to the cores.
#[derive(Default)]
pub struct BusDeliveries {
    undelivered_bytes: Arc<AtomicUsize>,
    /// Since the limit was reached.
    dropped: usize,
}

/// Messages of other nodes. They count as undelivered until this is dropped.
pub struct BusMessages {
    messages: Vec<Publication>,
    bytes: usize,
    undelivered_bytes: Arc<AtomicUsize>,
}

impl BusDeliveries {
    /// `None` if the cores are too far behind; then until they have delivered half.
    pub fn admit(&mut self, messages: Vec<Publication>) -> Option<Arc<BusMessages>> {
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

impl Shard {
    pub(in crate::shard) fn publish_on_bus(&mut self, io: &mut ShardIo, kind: Kind, channel: &[u8], message: Bytes) {
        let outgoing = &mut self.cluster.outgoing;
        outgoing.bytes += channel.len() + message.len();
        let channel = Bytes::copy_from_slice(channel);
        outgoing.messages.push(Publication { is_sharded: kind == Kind::ShardChannel, channel, message });
        if outgoing.messages.len() >= BATCH_COMMANDS || outgoing.bytes >= BATCH_BYTES {
            self.post_to_bus(io);
        }
    }

    #[inline]
    pub(in crate::shard) fn post_to_bus(&mut self, io: &mut ShardIo) {
        if !self.cluster.outgoing.messages.is_empty() {
            let messages = std::mem::take(&mut self.cluster.outgoing).messages;
            self.tell_replication(io, Control::Cluster(ClusterControl::Publish(messages)));
        }
    }

    pub(in crate::shard) fn is_bus_behind(&self, io: &ShardIo) -> bool {
        self.gates.cluster && io.untaken(REPLICATION) > UNTAKEN_FOR_BUS
    }

    /// Delivers what was published on other nodes to the subscribers of all cores.
    pub(in crate::shard) fn on_bus_messages(&mut self, io: &mut ShardIo, batch: &Arc<BusMessages>) {
        for Publication { is_sharded, channel, message } in &batch.messages {
            self.publish_now(io, if *is_sharded { Kind::ShardChannel } else { Kind::Channel }, channel, message);
        }
        self.post_publications(io);
        for core in 0..self.shards() {
            if io.untaken(core) > 0 {
                self.notify(io, core, Notice::BusMessagesDelivered(batch.clone()));
            }
        }
    }

    /// Ends the subscriptions to shard channels whose slot is no longer served here. A failover within the shard ends none.
    pub(super) fn end_lost_subscriptions(&mut self, io: &mut ShardIo, before: &View) {
        let now = &self.cluster.view;
        let is_lost = |slot| !now.is_of_shard(slot) && (before.is_of_shard(slot) || !now.takes_writes(slot));
        let names = self.pubsub.registry.names(Kind::ShardChannel);
        let lost: Vec<Bytes> = names.filter(|name| is_lost(slot_of(name))).cloned().collect();
        self.close_shard_channels(io, &lost);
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
