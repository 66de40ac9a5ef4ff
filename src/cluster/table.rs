//! The node table: the known nodes, their roles, and the owner of each slot.
//!
//! Invariants
//! - [`MYSELF`] is always present, and every key stored in the table refers to a node in it.
//! - A slot is in the `slots` of its owner and of no other node. Only primaries own slots.
//! - A node is in the `replicas` of its primary and of no other node.
//!
//! Knows nothing about links or messages.

use std::collections::BTreeSet;
use std::ops::{Index, IndexMut};

use hashbrown::HashMap;
use slab::Slab;

use super::limits::MAX_NODES;
use super::node::{Health, Node, NodeId, Role};
use crate::slots::Ranges;
use crate::slots::SLOTS;
use crate::types::rng::Rng;

/// A node's index in the table. It may be reused after the node is removed.
pub(super) type Key = u16;
pub(super) const MYSELF: Key = 0;
const NO_OWNER: Key = Key::MAX;

pub(super) struct Table {
    nodes: Slab<Node>,
    keys: HashMap<NodeId, Key>,
    owners: Vec<Key>,
    /// Slots that their owners have stopped claiming. Clients are still redirected to the old owner, but a claim from
    /// any other node wins the slot.
    pub unclaimed: Ranges,
    suspected: BTreeSet<Key>,
    failed: BTreeSet<Key>,
    /// The primaries with slots, ordered by ID so that all nodes agree on the order.
    voters: BTreeSet<(NodeId, Key)>,
    assigned_slots: usize,
    members: u32,
}

impl Table {
    pub(super) fn new(myself: Node) -> Table {
        let mut table = Table {
            nodes: Slab::new(),
            keys: HashMap::new(),
            owners: vec![NO_OWNER; SLOTS.into()],
            unclaimed: Ranges::default(),
            suspected: BTreeSet::new(),
            failed: BTreeSet::new(),
            voters: BTreeSet::new(),
            assigned_slots: 0,
            members: 0,
        };
        table.add(myself);
        table
    }

    /// Adds a healthy node without slots or a primary. Returns `None` if the table is full or already has the ID.
    pub(super) fn add(&mut self, node: Node) -> Option<Key> {
        if self.nodes.len() >= MAX_NODES || self.keys.contains_key(&node.id) {
            return None;
        }
        let key = self.nodes.insert(node) as Key;
        self.keys.insert(self[key].id, key);
        self.toggle_member(key);
        Some(key)
    }

    pub(super) fn remove(&mut self, key: Key) {
        debug_assert_ne!(key, MYSELF);
        self.toggle_member(key);
        self.set_role(key, Role::Replica(None));
        self.set_health(key, Health::Ok);
        let node = self.nodes.remove(key.into());
        self.keys.remove(&node.id);
        for replica in node.replicas {
            self[replica].role = Role::Replica(None);
        }
        for (_, other) in &mut self.nodes {
            other.reports.remove(&key);
        }
    }

    /// Ends a handshake: the node gets its real ID, which the table does not have yet.
    pub(super) fn identify(&mut self, key: Key, id: NodeId) {
        let node = &mut self.nodes[key.into()];
        self.keys.remove(&node.id);
        (node.id, node.shard, node.role) = (id, id, Role::Primary);
        self.keys.insert(id, key);
        self.toggle_member(key);
    }

    fn toggle_member(&mut self, key: Key) {
        if self[key].role != Role::Handshake {
            self.members ^= self[key].id.digest() as u32;
        }
    }

    /// Sets a node's role. A node that stops being a primary loses its slots.
    pub(super) fn set_role(&mut self, key: Key, role: Role) {
        if let Some(old) = self[key].primary() {
            self[old].replicas.retain(|replica| *replica != key);
        }
        if role != Role::Primary {
            self.assign(&self[key].slots.clone(), None);
        }
        self[key].wants_replicas = role == Role::Primary && self[key].primary().is_some();
        self[key].role = role;
        if let Role::Replica(Some(primary)) = role {
            self[primary].replicas.push(key);
            self[primary].wants_replicas = true;
            self[key].shard = self[primary].shard;
        }
    }

    pub(super) fn set_health(&mut self, key: Key, health: Health) {
        self[key].health = health;
        self.suspected.remove(&key);
        self.failed.remove(&key);
        match health {
            Health::Ok => false,
            Health::Suspected => self.suspected.insert(key),
            Health::Failed { .. } => self.failed.insert(key),
        };
    }

    pub(super) fn assign(&mut self, slots: &Ranges, owner: Option<Key>) {
        slots.iter().for_each(|slot| self.set_owner(slot, owner));
    }

    /// Gives a primary without slots some that have no owner. The cost hardly depends on their number.
    pub(super) fn assign_first(&mut self, slots: &Ranges, owner: Key) {
        debug_assert!(self[owner].slots.is_empty() && !slots.is_empty());
        slots.pairs().iter().for_each(|&(first, last)| self.owners[first.into()..=last.into()].fill(owner));
        self.voters.insert((self[owner].id, owner));
        self.assigned_slots += slots.len();
        self[owner].slots.clone_from(slots);
    }

    pub(super) fn set_owner(&mut self, slot: u16, owner: Option<Key>) {
        if let Some(old) = self.owner(slot) {
            self.unclaimed.remove(slot);
            self[old].slots.remove(slot);
            self.assigned_slots -= 1;
            if !self[old].is_voter() {
                self.voters.remove(&(self[old].id, old));
            }
        }
        self.owners[usize::from(slot)] = owner.unwrap_or(NO_OWNER);
        if let Some(new) = owner {
            debug_assert!(self[new].is_primary());
            if !self[new].is_voter() {
                self.voters.insert((self[new].id, new));
            }
            self[new].slots.insert(slot);
            self.assigned_slots += 1;
        }
    }

    pub(super) fn owner(&self, slot: u16) -> Option<Key> {
        Some(self.owners[usize::from(slot)]).filter(|owner| *owner != NO_OWNER)
    }

    /// Returns the slot's owner, unless it has given the slot up.
    pub(super) fn claimant(&self, slot: u16) -> Option<Key> {
        self.owner(slot).filter(|_| !self.unclaimed.contains(slot))
    }

    /// Finds a node by ID, including the placeholder ID of a handshake.
    pub(super) fn find_any(&self, id: &NodeId) -> Option<Key> {
        self.keys.get(id).copied()
    }

    pub(super) fn find(&self, id: &NodeId) -> Option<Key> {
        self.find_any(id).filter(|key| self[*key].role != Role::Handshake)
    }

    pub(super) fn get(&self, key: Key) -> Option<&Node> {
        self.nodes.get(key.into())
    }

    /// Iterates over all nodes, starting with this node.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Key, &Node)> {
        self.nodes.iter().map(|(key, node)| (key as Key, node))
    }

    /// Iterates over all nodes that are not in a handshake.
    pub(super) fn members(&self) -> impl Iterator<Item = (Key, &Node)> {
        self.iter().filter(|(_, node)| node.role != Role::Handshake)
    }

    /// Returns all members except this node.
    pub(super) fn peers(&self) -> Vec<Key> {
        self.members().skip(1).map(|(key, _)| key).collect()
    }

    /// Iterates once over the other nodes, starting at a random position.
    pub(super) fn peers_from_random_start(&self, rng: &mut Rng) -> impl Iterator<Item = Key> + use<'_> {
        let end = self.nodes.iter().next_back().map_or(1, |(key, _)| key + 1);
        let start = 1 + rng.below(end.max(2) - 1);
        (start..end).chain(1..start).filter(|key| self.nodes.contains(*key)).map(|key| key as Key)
    }

    /// Returns the node's primary, or the node itself if it has none.
    pub(super) fn primary_or_self(&self, key: Key) -> Key {
        self[key].primary().unwrap_or(key)
    }

    pub(super) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn suspected(&self) -> &BTreeSet<Key> {
        &self.suspected
    }

    pub(super) fn failed(&self) -> &BTreeSet<Key> {
        &self.failed
    }

    pub(super) fn voters(&self) -> impl ExactSizeIterator<Item = Key> {
        self.voters.iter().map(|(_, key)| *key)
    }

    pub(super) fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    pub(super) fn assigned_slots(&self) -> usize {
        self.assigned_slots
    }

    /// Returns a hash of the member IDs, which is equal on nodes that know the same members.
    pub(super) fn members_digest(&self) -> u32 {
        self.members
    }
}

impl Index<Key> for Table {
    type Output = Node;

    fn index(&self, key: Key) -> &Node {
        &self.nodes[key.into()]
    }
}

impl IndexMut<Key> for Table {
    fn index_mut(&mut self, key: Key) -> &mut Node {
        &mut self.nodes[key.into()]
    }
}
