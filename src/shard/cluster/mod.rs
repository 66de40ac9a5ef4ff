//! A shard's part in cluster mode: redirection, removing the keys of slots, and pub/sub between nodes.
//!
//! `route.rs` holds the redirection rules and `checks.rs` applies them.
//!
//! Invariants
//! - No write runs in a slot that this shard knows to belong to another node, except as `checks.rs` says.
//! - Commands from the primary's stream or the node's files are never redirected.
//! - No client stays blocked on, or subscribed to, a slot that the node has lost. Its tracked keys are invalidated.
//! - A shard hides the keys of a lost slot in the step in which it begins to redirect them (`data/hidden.rs`).
//!
//! Knows the cluster only as a [`Topology`]. Shards apply a new topology without a barrier: a command has one slot, and
//! the shard that runs it decides.

mod checks;
pub(crate) mod migration;
mod pubsub;
mod removal;
mod route;
pub(super) mod stranded;

use std::rc::Rc;
use std::sync::Arc;

pub(super) use checks::ScriptSlots;
pub(super) use pubsub::is_bus_behind;
pub(crate) use pubsub::{BusDeliveries, BusMessages};
pub(crate) use removal::{await_removal, drop_slots, flush_slot};

use super::data::Data;
use super::failover::notices::report_transfers;
use super::limits::TRACKING_EVICTIONS_PER_ROUND;
use super::{Env, Shard, ShardIo};
use crate::commands::Error;
use crate::pubsub::Kind;
use crate::runtime::SocketId;
use crate::session::client::PauseReason;
use crate::session::table::ClientTable;
use crate::slots::{SlotSet, Topology};

pub(super) const NOT_ENABLED: Error = Error::text("ERR This instance has cluster support disabled");
pub(super) const HAS_LEFT: Error = Error::text("CLUSTERDOWN This node has left the cluster. Use another node.");

#[derive(Default)]
pub(super) struct ClusterPart {
    /// The current topology, shared with the scripts that started under it.
    view: Rc<route::View>,
    /// Clients whose next command waits for another role or topology, or for published messages to leave.
    held: Vec<SocketId>,
    pub removal: removal::Removal,
    outgoing: pubsub::Outgoing,
}

impl ClusterPart {
    /// Returns the current topology. Before the first update it is that of a node without slots.
    pub(super) fn topology(&self) -> &Arc<Topology> {
        &self.view.topology
    }

    /// Whether the slot belongs to this node or its primary. Always true outside cluster mode.
    pub(super) fn serves_slot(&self, env: &Env, slot: u16) -> bool {
        !env.config.cluster_enabled || self.view.is_owned_by_self_or_primary(slot)
    }

    /// Whether the slots are spread over several primaries, so that clients must follow redirections.
    pub(super) fn has_several_owners(&self) -> bool {
        self.topology().owners.windows(2).any(|pair| pair[0] != pair[1])
    }

    /// Whether the node's group is no longer in its cluster, and published messages do not reach it.
    pub(super) fn has_left(&self) -> bool {
        self.topology().group.as_ref().is_some_and(|group| group.has_left)
    }

    /// Whether this is a group's primary that reaches no other node.
    fn is_isolated(&self) -> bool {
        self.topology().group.as_ref().is_some_and(|group| group.fallback.is_some())
    }

    /// Lets the held clients try again.
    pub(super) fn release_held(&mut self, env: &Env, clients: &mut ClientTable) {
        for socket in std::mem::take(&mut self.held) {
            clients.resume_socket(&env.commands, socket, PauseReason::PAUSE);
        }
    }

    /// Hides the keys of those `slots` that belong to another node, and shows those of slots that no longer do.
    fn hide_foreign_slots(&self, data: &mut Data, slots: &SlotSet) {
        data.lose_slots(slots, &self.view.foreign_slots());
    }
}

impl Shard {
    pub(crate) fn take_topology(&mut self, io: &mut ShardIo, topology: Arc<Topology>) {
        let before = std::mem::replace(&mut self.cluster.view, Rc::new(route::View::new(topology)));
        self.lock_for_removal();
        self.cluster.release_held(&self.env, &mut self.clients);
        let has_held = before.topology.group.as_ref().is_some_and(|group| !group.held.is_empty());
        if !before.has_same_slots(&self.cluster.view) || has_held {
            self.redirect_blocked(io);
        }
        if !before.has_same_slots(&self.cluster.view) {
            self.cluster.hide_foreign_slots(&mut self.data, &before.slots_of_self_or_primary());
            self.metrics.slots.reset_where(|slot| {
                before.is_owned_by_self_or_primary(slot) != self.cluster.view.is_owned_by_self_or_primary(slot)
            });
            let lost =
                self.cluster.lost_shard_channels(&before, self.pubsub.registry().local_names(Kind::ShardChannel));
            self.pubsub.close_shard_channels(&self.env, &mut self.clients, &lost);
            let lost = before.slots_of_self_or_primary().difference(&self.cluster.view.slots_of_self_or_primary());
            self.tracking.lose_slots(lost.iter());
            self.invalidator().invalidate_lost_slots(TRACKING_EVICTIONS_PER_ROUND);
            if self.env.serves_as_primary() {
                let view = &self.cluster.view;
                let address = |node, slot, routing| view.address(node, slot, routing, &self.env.config);
                report_transfers(&self.env, &mut self.clients, &view.ranges_by_owner(&lost), address);
            }
            if !lost.is_empty() && self.cluster.topology().group.is_some() {
                // What these clients have cached is unknown, and the new owner will not notify them.
                self.invalidator().invalidate_everything(|mode| mode == crate::tracking::Mode::Broadcast);
            }
        }
        if self.cluster.has_left() {
            let subscribers =
                self.clients.iter().map(|connection| &connection.client).filter(|client| client.subscribed);
            let sockets = subscribers.map(|client| client.socket).collect();
            self.close_after_released_output(io, sockets);
        }
    }
}
