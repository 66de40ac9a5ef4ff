//! Pub/sub over nodes. What clients and scripts publish travels on the cluster bus, not in the replication stream; keyspace events stay on their node.
//!
//! A core hands its messages to the replication executor in their order, once a tick or when a batch is full. Publishers wait while more than
//! [`UNTAKEN_FOR_BUS`] of this core's batches are on their way there.

use bytes::Bytes;

use super::route::View;
use crate::cluster::Publication;
use crate::pubsub::Kind;
use crate::shard::control::{ClusterControl, Control};
use crate::shard::limits::{BATCH_BYTES, BATCH_COMMANDS, UNTAKEN_FOR_BUS};
use crate::shard::{Shard, ShardIo};
use crate::slots::slot_of;

/// What was published in this tick.
#[derive(Default)]
pub struct Outgoing {
    messages: Vec<Publication>,
    bytes: usize,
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
        self.gates.cluster && io.untaken(self.shared.shards()) > UNTAKEN_FOR_BUS
    }

    /// Delivers what was published on other nodes to the subscribers of all cores.
    pub(in crate::shard) fn on_bus_messages(&mut self, io: &mut ShardIo, messages: &[Publication]) {
        for Publication { is_sharded, channel, message } in messages {
            self.publish_now(io, if *is_sharded { Kind::ShardChannel } else { Kind::Channel }, channel, message);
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
