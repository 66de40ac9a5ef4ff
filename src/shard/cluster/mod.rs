//! What a core does in cluster mode: redirection (`route.rs` decides, `checks.rs` asks), removing the keys of slots, and pub/sub over nodes.
//!
//! Guarantees
//! - no write runs in a slot that this core knows to be another node's
//! - what comes from the primary's stream or from the node's files is never redirected
//! - nobody stays blocked on, or subscribed to, a slot that is gone
//!
//! Knows the cluster only as a [`Topology`]. Cores take a new one without a barrier: a command has one slot, and the core that runs it decides.

mod checks;
pub mod migration;
mod pubsub;
mod removal;
mod route;

use std::rc::Rc;
use std::sync::Arc;

pub(super) use checks::ScriptSlots;
pub use pubsub::{BusDeliveries, BusMessages};
pub use removal::{await_removal, drop_slots, flush_slot};

use super::{Shard, ShardIo};
use crate::commands::Error;
use crate::runtime::SocketId;
use crate::session::client::PauseReason;
use crate::slots::Topology;

pub(super) const NOT_ENABLED: Error = Error::text("ERR This instance has cluster support disabled");

#[derive(Default)]
pub(super) struct ClusterPart {
    /// Shared with the scripts that began under it.
    view: Rc<route::View>,
    /// Clients of slots that this node has won, until it has the role of a primary.
    awaiting_role: Vec<SocketId>,
    pub removal: removal::Removal,
    outgoing: pubsub::Outgoing,
}

impl ClusterPart {
    /// Until the first one comes, that of a node without slots.
    pub fn topology(&self) -> &Arc<Topology> {
        &self.view.topology
    }
}

impl Shard {
    pub fn take_topology(&mut self, io: &mut ShardIo, topology: Arc<Topology>) {
        let before = std::mem::replace(&mut self.cluster.view, Rc::new(route::View::new(topology)));
        self.lock_for_removal();
        self.release_awaiting_role();
        if !before.has_same_slots(&self.cluster.view) {
            self.metrics.slots.reset_where(|slot| before.is_of_shard(slot) != self.cluster.view.is_of_shard(slot));
            self.redirect_blocked(io);
            self.end_lost_subscriptions(io, &before);
        }
    }

    /// Whether the slot belongs to this node or its primary. Outside of a cluster all do.
    pub(super) fn serves_slot(&self, slot: u16) -> bool {
        !self.config.cluster_enabled || self.cluster.view.is_of_shard(slot)
    }

    /// The role or the topology has changed: the commands that waited for them to agree are looked at again.
    pub(super) fn release_awaiting_role(&mut self) {
        for socket in std::mem::take(&mut self.cluster.awaiting_role) {
            self.with_connection(socket, |shard, connection| shard.release(&mut connection.client, PauseReason::PAUSE));
        }
    }
}
