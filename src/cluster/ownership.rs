//! Slot ownership and replication roles: slot claims, configuration epochs and this node's role changes. Includes
//! replica migration to a primary without replicas (`cluster-allow-replica-migration`, `cluster-migration-barrier`).
//!
//! Apart from commands, a slot changes its owner only through a claim with a greater configuration epoch, or after the
//! owner has given it up.

use tracing::{info, warn};

use super::bus::SMALL_CLUSTER_NODES;
use super::limits::MAX_EPOCH;
use super::node::{Direction, Node, NodeId, Role};
use super::table::{Key, MYSELF};
use super::wire::{Body, Dialect, Header, Heartbeat};
use super::{Action, Cluster, LinkId};
use crate::slots::Ranges;
use crate::slots::SlotSet;

/// How long a primary must be without replicas before another primary's replica migrates to it. The delay is needed
/// because, after a failover, the remaining replicas take a moment to follow the new primary.
const ORPHAN_MIGRATION_DELAY_MS: u64 = 5000;

impl Cluster {
    pub(super) fn learn_role_and_slots(&mut self, link: LinkId, sender: Key, header: &Header, heartbeat: &Heartbeat) {
        if let Some(primary) = &header.primary {
            return self.learn_replica(sender, self.table.find(primary), header);
        }
        // If a replica becomes a primary without slots, it has been reset and is in a new shard, unless its heartbeat
        // names the same shard ID. If the sender claims slots, the claim is evaluated first, against the sender's old
        // shard.
        if header.slots.is_empty() {
            self.learn_shard(sender, heartbeat.shard.or(self.table[sender].is_replica().then_some(header.sender)));
        }
        self.apply_claim(sender, header.config_epoch, &header.slots);
        self.learn_shard(sender, heartbeat.shard);
        // Do not take a new epoch during a manual failover: it could outrank the epoch that the replica is about to
        // win.
        let may_take_epoch = self.handover.paused_offset().is_none();
        if may_take_epoch {
            self.finish_released_imports(sender);
        }
        self.send_update_if_claim_is_stale(link, sender, header);
        if may_take_epoch {
            self.resolve_epoch_collision(sender, header.config_epoch);
        }
        if self.myself().primary() == Some(sender) {
            self.learn_open_slots(heartbeat);
        }
    }

    /// Adopts the migrating and importing slots listed in a heartbeat of this replica's primary.
    fn learn_open_slots(&mut self, heartbeat: &Heartbeat) {
        let Some(mut open) = heartbeat.open_slots.clone() else { return };
        open.retain(|_, (_, other)| self.table.find(other).is_some());
        if open != self.open_slots {
            self.open_slots = open;
            self.record_persistent_change();
        }
    }

    fn learn_shard(&mut self, primary: Key, shard: Option<NodeId>) {
        let Some(shard) = shard.filter(|shard| *shard != self.table[primary].shard) else { return };
        for key in self.table[primary].replicas.clone().into_iter().chain([primary]) {
            self.table[key].shard = shard;
        }
        self.record_persistent_change();
    }

    fn learn_replica(&mut self, sender: Key, primary: Option<Key>, header: &Header) {
        let is_my_primary = self.myself().primary() == Some(sender);
        if is_my_primary && primary == Some(MYSELF) {
            return self.resolve_replication_cycle(sender, header);
        }
        if self.table[sender].role != Role::Replica(primary) {
            if let Some(primary) = primary {
                info!("Node {} is now a replica of node {}", self.table[sender], self.table[primary]);
            }
            // The sender's header repeats the slot claim of its new primary, so apply that claim right away. Waiting
            // for the new primary's own message would leave the slots without an owner for a moment.
            if let Some(heir) = primary.filter(|key| *key != MYSELF && self.table[sender].is_voter()) {
                if is_my_primary {
                    self.follow_as_sub_replica(heir);
                }
                if header.config_epoch > self.table[heir].config_epoch {
                    self.apply_claim(heir, header.config_epoch, &header.slots);
                }
                if self.table[heir].is_primary() {
                    let left = &self.table[sender].slots;
                    self.table.assign(&left.without(&left.without(&header.slots)), Some(heir));
                }
            }
            self.table.set_role(sender, Role::Replica(primary));
            self.pending_pushes.for_replicas |= primary == Some(MYSELF);
            self.record_persistent_change();
        }
        if let Some(primary) = primary.filter(|_| self.myself().primary() == Some(sender))
            && self.table[primary].primary() != Some(sender)
        {
            self.follow_as_sub_replica(primary);
        }
    }

    fn follow_as_sub_replica(&mut self, primary: Key) {
        info!("I'm a sub-replica! Reconfiguring myself as a replica of {}", self.table[primary]);
        self.follow(primary);
    }

    /// Resolves a cycle in which this node and its primary are replicas of each other. That happens if one of them
    /// crashed before its promotion was saved. Each node has a configuration epoch on record for the other, and the
    /// node with the greater recorded epoch becomes the primary.
    fn resolve_replication_cycle(&mut self, primary: Key, header: &Header) {
        let other = &self.table[primary];
        if (header.config_epoch, self.myself().id) > (other.config_epoch, other.id) {
            warn!("My primary {other} is my replica: I am the primary of epoch {}", header.config_epoch);
            self.promote(header.config_epoch);
        }
    }

    pub(super) fn on_update(&mut self, id: &NodeId, epoch: u64, slots: &Ranges) {
        if let Some(key) = self.table.find(id).filter(|key| *key != MYSELF && self.table[*key].config_epoch < epoch) {
            self.current_epoch = self.current_epoch.max(epoch);
            self.apply_claim(key, epoch, slots);
        }
    }

    /// Applies a node's claim to be the primary of exactly these slots in this epoch.
    fn apply_claim(&mut self, key: Key, epoch: u64, slots: &Ranges) {
        let was_replica = self.table[key].is_replica();
        if was_replica {
            self.table.set_role(key, Role::Primary);
        }
        if was_replica || epoch > self.table[key].config_epoch {
            self.table[key].config_epoch = epoch.max(self.table[key].config_epoch);
            self.redirect_open_slots(key);
            self.record_persistent_change();
        }
        let head = self.table.primary_or_self(MYSELF);
        let contested = self.contested_imports(key, slots);
        let lost = self.transfer_slots(key, epoch, &slots.without(&contested));
        if !contested.is_empty() {
            self.raise_epoch_above(key);
        }
        if !lost.is_empty() {
            self.on_shard_lost_slots(key);
            if self.myself().is_primary() {
                info!("Slots{lost} now belong to node {}: deleting their keys", self.table[key]);
                self.actions.push(Action::DropSlots(lost.iter().collect()));
                // Notify the replicas. A replica that missed this update and then took over would claim the lost slots
                // again, under a greater epoch.
                let replicas = self.myself().replicas.iter();
                let links: Vec<LinkId> = replicas.filter_map(|replica| self.table[*replica].outgoing).collect();
                links.into_iter().for_each(|link| self.send_update(link, key));
            }
        } else if !self.table[head].is_voter() && self.is_in_my_shard(key) && epoch > self.table[head].config_epoch {
            info!(
                "Node {} has taken over my shard, which has no slots: reconfiguring myself as its replica",
                self.table[key]
            );
            self.follow(key);
        }
    }

    /// Assigns the claimed slots to node `key`. Returns the slots that this node, or its primary, has lost as a result.
    fn transfer_slots(&mut self, key: Key, epoch: u64, slots: &Ranges) -> Ranges {
        let mut lost = Ranges::default();
        if self.table[key].slots == *slots && self.table.unclaimed.is_empty() {
            return lost;
        }
        let was_voter = self.table[key].is_voter();
        for slot in slots.without(&self.table[key].slots).iter() {
            if self.table.claimant(slot).is_some_and(|owner| self.table[owner].config_epoch >= epoch) {
                continue;
            }
            if self.table.owner(slot) == Some(self.table.primary_or_self(MYSELF)) {
                lost.insert(slot);
            }
            let is_move_over = match self.open_slots.get(&slot) {
                Some((Direction::Migrating, _)) => !self.is_in_my_shard(key),
                Some((Direction::Importing, source)) => *source != self.table[key].id,
                None => false,
            };
            if is_move_over {
                self.open_slots.remove(&slot);
                self.pending_pushes.for_replicas = true;
            }
            self.table.set_owner(slot, Some(key));
            self.record_persistent_change();
        }
        self.table.unclaimed = self.table.unclaimed.without(slots);
        for slot in self.table[key].slots.without(slots).without(&self.table.unclaimed).iter() {
            self.table.unclaimed.insert(slot);
        }
        // In a cluster that uses replicas, a new primary should get one too.
        if !was_voter && self.table[key].is_voter() && self.table.iter().any(|(_, node)| !node.replicas.is_empty()) {
            self.table[key].wants_replicas = true;
        }
        lost
    }

    fn is_in_my_shard(&self, key: Key) -> bool {
        self.table[key].shard == self.myself().shard
    }

    /// Handles the loss of slots from this node, or from its primary, to the node `heir`. If no slots remain, this node
    /// may become a replica of `heir`.
    pub(super) fn on_shard_lost_slots(&mut self, heir: Key) {
        if self.table[self.table.primary_or_self(MYSELF)].is_voter() {
            return;
        }
        if self.config.cluster_allow_replica_migration || self.is_in_my_shard(heir) {
            info!("Configuration change detected. Reconfiguring myself as a replica of node {}", self.table[heir]);
            self.follow(heir);
        } else if self.myself().is_primary() {
            info!("My last slot was migrated to node {}. I am now an empty primary.", self.table[heir]);
        }
    }

    /// Redirects key-by-key slot migrations to `primary` if it has replaced the node at their other end in a failover.
    fn redirect_open_slots(&mut self, primary: Key) {
        let new = &self.table[primary];
        for (slot, (_, other)) in &mut self.open_slots {
            let Some(old) = self.table.find(other).map(|key| &self.table[key]) else { continue };
            if old.shard == new.shard && (old.is_replica() || old.config_epoch < new.config_epoch) {
                info!("Failover at the other end of the migration of slot {slot}: continuing with node {new}");
                *other = new.id;
                self.pending_pushes.for_replicas = true;
            }
        }
    }

    /// Claims importing slots that the source has already given up. That happens if only the source has received
    /// SETSLOT NODE, and would leave the slots unserved.
    fn finish_released_imports(&mut self, source: Key) {
        if self.table.unclaimed.is_empty() || self.open_slots.is_empty() {
            return;
        }
        let node = &self.table[source];
        let imported = self.open_slots.iter().filter(|(_, open)| **open == (Direction::Importing, node.id));
        let released: SlotSet = imported
            .map(|(slot, _)| *slot)
            .filter(|slot| node.slots.contains(*slot) && self.table.unclaimed.contains(*slot))
            .collect();
        if !released.is_empty() {
            self.claim_slots(&released);
        }
    }

    /// Sends UPDATE if the header claims a slot for `claimant` although the slot's owner has a greater epoch. Returns
    /// whether UPDATE was sent.
    pub(super) fn send_update_if_claim_is_stale(&mut self, link: LinkId, claimant: Key, header: &Header) -> bool {
        let foreign = header.slots.without(&self.table[claimant].slots);
        let mut owners = foreign.iter().filter_map(|slot| self.table.claimant(slot));
        let Some(owner) = owners.find(|owner| self.table[*owner].config_epoch > header.config_epoch) else {
            return false;
        };
        self.send_update(link, owner);
        true
    }

    pub(super) fn send_update(&mut self, link: LinkId, owner: Key) {
        let node = &self.table[owner];
        let slots = node.slots.without(&self.table.unclaimed);
        self.send_on(link, &Body::Update { node: node.id, epoch: node.config_epoch, slots });
    }

    /// Resolves an epoch collision between two primaries: the one with the smaller ID takes a new epoch.
    fn resolve_epoch_collision(&mut self, sender: Key, epoch: u64) {
        let myself = self.myself();
        if myself.is_primary() && myself.config_epoch == epoch && myself.id < self.table[sender].id && epoch < MAX_EPOCH
        {
            self.table[MYSELF].config_epoch = self.next_epoch();
            info!("configEpoch collision with node {}. configEpoch set to {}", self.table[sender], self.current_epoch);
            self.pending_pushes.for_all |= self.table.len() <= SMALL_CLUSTER_NODES;
            self.pending_pushes.for_replicas = true;
        }
    }

    pub(super) fn next_epoch(&mut self) -> u64 {
        self.current_epoch = MAX_EPOCH.min(self.current_epoch + 1);
        self.record_persistent_change();
        self.current_epoch
    }

    /// Takes a new epoch without an election, unless this node has the greatest. Returns whether it has taken one.
    pub(super) fn bump_epoch(&mut self) -> bool {
        let is_needed = self.myself().config_epoch == 0 || self.myself().config_epoch < self.current_epoch;
        if is_needed {
            self.table[MYSELF].config_epoch = self.next_epoch();
            info!("New configEpoch set to {}", self.current_epoch);
            self.announce();
        }
        is_needed
    }

    /// Claims the slots under a new epoch. Does nothing on a replica.
    pub(super) fn claim_slots(&mut self, slots: &SlotSet) {
        if self.myself().is_primary() {
            self.table[MYSELF].config_epoch = self.next_epoch();
            info!("Claiming slots {slots:?} with configEpoch {}", self.current_epoch);
            self.take_slots(slots.iter());
        }
    }

    pub(super) fn take_slots(&mut self, slots: impl Iterator<Item = u16>) {
        for slot in slots {
            self.open_slots.remove(&slot);
            self.table.set_owner(slot, Some(MYSELF));
        }
        self.announce();
    }

    /// After loading its data, a primary claims the unassigned slots in which it has keys, and deletes the keys of
    /// other nodes' slots.
    pub(super) fn reconcile_with_data(&mut self, with_keys: &SlotSet) {
        if !self.myself().is_primary() {
            return;
        }
        let stray = with_keys
            .iter()
            .filter(|slot| self.table.owner(*slot) != Some(MYSELF) && !self.open_slots.contains_key(slot));
        let (foreign, unassigned): (SlotSet, SlotSet) = stray.partition(|slot| self.table.owner(*slot).is_some());
        if !unassigned.is_empty() {
            info!("I have keys for {} unassigned slots. Taking responsibility for them.", unassigned.len());
            self.take_slots(unassigned.iter());
        }
        if !foreign.is_empty() {
            warn!("I have keys for {} slots that are assigned to other nodes. Deleting the keys.", foreign.len());
            self.actions.push(Action::DropSlots(foreign));
        }
    }

    /// Makes this node a replica.
    pub(super) fn follow(&mut self, primary: Key) {
        // Keep the migrating and importing slots only when following a Valkey or Basalt primary of the same cluster
        // shard. Redis does not notify its replicas when a slot stops migrating or importing.
        if !self.is_in_my_shard(primary) || self.table[primary].dialect < Dialect::Valkey {
            self.open_slots.clear();
        }
        self.change_role(Role::Replica(Some(primary)));
    }

    /// Makes this replica a primary with the slots of its primary.
    pub(super) fn promote(&mut self, epoch: u64) {
        let slots = self.table[self.table.primary_or_self(MYSELF)].slots.clone();
        self.change_role(Role::Primary);
        self.table.assign(&slots, Some(MYSELF));
        self.table[MYSELF].config_epoch = epoch;
        self.state.serves_from_ms = 0;
    }

    pub(super) fn change_role(&mut self, role: Role) {
        // A primary that steps down in a manual failover has given its successor all of its data. If the successor
        // later turns out to be empty, it has lost that data, and this node must not sync from it.
        let is_hand_over = self.handover.paused_offset().is_some()
            && matches!(role, Role::Replica(Some(key)) if self.is_in_my_shard(key));
        self.has_chosen_primary |= self.myself().role != role && !is_hand_over;
        self.table.set_role(MYSELF, role);
        self.election = None;
        self.end_handover();
        self.announce();
    }

    pub(super) fn migrate_to_orphan(&mut self) {
        let previous = self.orphan.take();
        let Some(key) = self.orphan_to_migrate_to() else { return };
        let id = self.table[key].id;
        let since_ms = previous.filter(|(known, _)| *known == id).map_or(self.now(), |(_, since_ms)| since_ms);
        if self.now() < since_ms + ORPHAN_MIGRATION_DELAY_MS {
            self.orphan = Some((id, since_ms));
        } else {
            info!("Migrating to orphaned primary {}", self.table[key]);
            self.follow(key);
        }
    }

    /// Returns a primary without working replicas, if this replica should migrate to it. Only one replica migrates:
    /// among the replicas of the primaries with the most replicas, the one with the smallest ID.
    fn orphan_to_migrate_to(&self) -> Option<Key> {
        let table = &self.table;
        let count = |primary: &Node| primary.replicas.iter().filter(|key| !table[**key].has_failed()).count();
        let primary = &table[self.myself().primary()?];
        let healthy = primary.replicas.iter().filter(|key| table[**key].is_healthy()).count();
        if !self.config.cluster_allow_replica_migration
            || !self.state.is_ok
            || healthy <= self.config.cluster_migration_barrier.max(1) as usize
        {
            return None;
        }
        let orphan = table
            .voters()
            .find(|&key| table[key].wants_replicas && !table[key].has_failed() && count(&table[key]) == 0)?;
        let replicas = table.iter().filter(|(_, node)| !node.has_failed()).filter_map(|(key, node)| {
            let primary = Some(&table[node.primary()?]).filter(|primary| !primary.has_failed())?;
            Some((std::cmp::Reverse(count(primary)), node.id, key))
        });
        (replicas.min()?.2 == MYSELF).then_some(orphan)
    }
}
