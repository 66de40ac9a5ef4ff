//! Cluster membership and node addresses: handshakes, gossip, address changes and the blacklist.
//!
//! A node enters the table only through MEET or a member's gossip, and leaves it only when it is forgotten. Nodes are
//! identified by ID, never by address. If another server answers at a node's old address, the node keeps its entry and
//! is looked up by its host names.

use std::net::IpAddr;

use tracing::{debug, info};

use super::limits::{MAX_FORGOTTEN_NODES, MAX_HANDSHAKES};
use super::node::{Node, NodeId, Role};
use super::table::{Key, MYSELF};
use super::wire::{Address, Gossip, Header, Heartbeat, flag, kind};
use super::{Cluster, LinkId};

impl Cluster {
    /// Starts a handshake with the host in `address.ip`, or finds the one in progress. Returns `None` at the node or
    /// handshake limit.
    pub(super) fn begin_handshake(&mut self, mut address: Address) -> Option<Key> {
        let name = address.ip.parse::<IpAddr>().is_err().then(|| std::mem::take(&mut address.ip).into_boxed_str());
        let handshakes = || self.table.iter().filter(|(_, node)| node.role == Role::Handshake);
        if let Some((key, _)) = handshakes().find(|(_, node)| node.address == address && node.met_as == name) {
            return Some(key);
        }
        if handshakes().count() >= MAX_HANDSHAKES {
            return None;
        }
        let key = self.table.add(Node::new(NodeId::random(&mut self.rng), Role::Handshake, address, self.now()))?;
        self.table[key].met_as = name;
        self.redial(key);
        Some(key)
    }

    pub(super) fn on_meet(&mut self, link: LinkId, header: &Header, heartbeat: &Heartbeat) {
        if self.address_of_sender(link, header).and_then(|address| self.begin_handshake(address)).is_some() {
            self.learn_gossip(None, &heartbeat.gossip);
        }
    }

    /// Completes a handshake and returns the node's index in the node table. If the node was already known, removes the
    /// handshake and its link and returns `None`.
    pub(super) fn finish_handshake(&mut self, key: Key, link: LinkId, header: &Header) -> Option<Key> {
        let address = self.address_of_sender(link, header)?;
        if let Some(known) = self.table.find_any(&header.sender) {
            let (name, needs_meet) = (self.table[key].met_as.take(), self.table[key].needs_meet);
            self.remove_node(key);
            if known != MYSELF && known != key {
                let node = &mut self.table[known];
                node.met_as = name.or(node.met_as.take());
                node.needs_meet |= needs_meet && node.incoming.is_none();
                if !node.is_linked() {
                    self.move_node(known, address);
                }
            }
            return None;
        }
        self.forgotten.remove(&header.sender);
        self.table.identify(key, header.sender);
        self.table[key].address = address;
        info!("Successfully completed handshake with {}", self.table[key]);
        self.pending_pushes.joined.push(key);
        self.announce();
        self.ping(key, self.table.peers());
        Some(key)
    }

    /// Handles a message whose sender is not the node that the link belongs to.
    pub(super) fn on_sender_mismatch(&mut self, key: Key, link: LinkId, header: &Header) {
        let is_by_name = self.bus.links.get(&link).is_some_and(|link| link.is_dialled_by_name);
        let node = &mut self.table[key];
        // Do not send MEET to the server that has taken over the address: it would join the cluster.
        node.needs_meet = false;
        if node.outgoing == Some(link) && !is_by_name && !node.is_displaced {
            info!("PONG contains mismatching sender ID: {} answers at the address of node {node}", header.sender);
            node.is_displaced = true;
            self.record_persistent_change();
        }
        let found = self.table.find(&header.sender).filter(|other| *other != MYSELF && !self.table[*other].is_linked());
        let address = self.address_of_sender(link, header);
        self.close(link);
        if let Some((other, address)) = found.zip(address) {
            self.move_node(other, address);
        }
    }

    fn address_of_sender(&self, link: LinkId, header: &Header) -> Option<Address> {
        let mut address = header.address.clone();
        if address.ip.is_empty() {
            address.ip = self.bus.links.get(&link)?.addresses?.peer_ip.to_string();
        }
        Some(address)
    }

    pub(super) fn learn_own_ip(&mut self, link: LinkId, kind: u16) {
        let is_open = kind == kind::MEET || !self.bus.knows_own_ip || self.myself().address.ip.is_empty();
        if !is_open || matches!(link, LinkId::Outgoing(_)) || !self.config.cluster_announce_ip.is_empty() {
            return;
        }
        let Some(ends) = self.bus.links.get(&link).and_then(|link| link.addresses) else { return };
        self.bus.knows_own_ip = true;
        let ip = ends.own_ip.to_string();
        if self.myself().address.ip != ip {
            info!("IP address for this node updated to {ip}");
            self.table[MYSELF].address.ip = ip;
            self.record_persistent_change();
        }
    }

    pub(super) fn learn_address(&mut self, key: Key, link: LinkId, header: &Header) {
        let Some(mut address) = self.address_of_sender(link, header) else { return };
        let node = &self.table[key];
        if node.outgoing == Some(link) {
            return self.set_address(key, address);
        }
        // Prefer an address resolved from a host name to the source address of the node's own link.
        let is_by_name = self.bus.established_link(node.outgoing).is_some_and(|(_, link)| link.is_dialled_by_name);
        if is_by_name && node.is_linked() && header.address.ip.is_empty() {
            address.ip.clone_from(&node.address.ip);
        }
        self.move_node(key, address);
    }

    /// Sets an unconfirmed address, and reconnects if the bus address has changed.
    fn move_node(&mut self, key: Key, address: Address) {
        let old = &self.table[key].address;
        if *old != address {
            let has_bus_moved = old.ip != address.ip || old.bus_port != address.bus_port;
            self.set_address(key, address);
            if has_bus_moved {
                self.redial(key);
            }
        }
    }

    fn set_address(&mut self, key: Key, address: Address) {
        let node = &mut self.table[key];
        if node.address != address || node.is_displaced {
            info!("Address updated for node {node}, now {}:{}", address.ip, address.port);
            (node.address, node.is_displaced) = (address, false);
            self.record_persistent_change();
        }
    }

    pub(super) fn learn_gossip(&mut self, sender: Option<Key>, gossip: &[Gossip]) {
        for entry in gossip {
            let has_address = entry.flags & (flag::NO_ADDRESS | flag::HANDSHAKE) == 0 && !entry.address.ip.is_empty();
            match self.table.find(&entry.id) {
                None if has_address && !self.is_forgotten(&entry.id) => self.add_from_gossip(entry),
                None | Some(MYSELF) => {}
                Some(key) => {
                    if let Some(voter) = sender.filter(|sender| self.table[*sender].is_voter()) {
                        self.on_report(voter, key, entry);
                    }
                    let node = &self.table[key];
                    let is_missing =
                        !node.is_linked() && (!node.is_healthy() || node.is_displaced || node.pong_received_ms == 0);
                    let is_confirmed =
                        entry.pong_received_s != 0 && (!entry.is_unreachable() || entry.ping_sent_s == 0);
                    if is_missing && has_address && is_confirmed {
                        self.move_node(key, entry.address.clone());
                    }
                }
            }
        }
    }

    fn add_from_gossip(&mut self, entry: &Gossip) {
        let role = if entry.flags & flag::REPLICA != 0 { Role::Replica(None) } else { Role::Primary };
        let Some(key) = self.table.add(Node::new(entry.id, role, entry.address.clone(), self.now())) else {
            return debug!("Node {} is not added: the node table is full", entry.id);
        };
        self.redial(key);
        self.record_persistent_change();
    }

    pub(super) fn is_forgotten(&self, id: &NodeId) -> bool {
        self.forgotten.get(id).is_some_and(|until_ms| *until_ms > self.now())
    }

    pub(super) fn learn_forgotten(&mut self, sender: Key, forgotten: &[(NodeId, u64)]) {
        for (id, ttl_s) in forgotten {
            if let Some(key) =
                self.table.find(id).filter(|key| ![MYSELF, self.table.primary_or_self(MYSELF), sender].contains(key))
            {
                self.forget(key, *ttl_s);
            }
        }
    }

    pub(super) fn forget(&mut self, key: Key, ttl_s: u64) {
        info!("Forgetting node {} for {ttl_s} seconds", self.table[key]);
        if self.forgotten.len() >= MAX_FORGOTTEN_NODES
            && let Some((&first, _)) = self.forgotten.iter().min_by_key(|(_, until_ms)| **until_ms)
        {
            self.forgotten.remove(&first);
        }
        self.forgotten.insert(self.table[key].id, self.now().saturating_add(ttl_s.saturating_mul(1000)));
        self.remove_node(key);
    }

    pub(super) fn remove_node(&mut self, key: Key) {
        let Node { id, outgoing, incoming, .. } = self.table[key];
        outgoing.into_iter().chain(incoming).for_each(|link| self.close(link));
        self.open_slots.retain(|_, (_, other)| *other != id);
        self.table.remove(key);
        self.record_persistent_change();
    }
}
