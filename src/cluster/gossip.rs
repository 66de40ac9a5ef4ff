//! Outgoing heartbeats and their gossip about other nodes.
//!
//! Heartbeats to Redis and Valkey carry what those servers rely on: a tenth of the node table, and all unreachable
//! nodes. Between Basalt nodes a change is pushed once. Three mechanisms repair a lost push:
//! - The first heartbeat on a link after a change at either end is a full one.
//! - A PING asks about the nodes that its sender cannot reach.
//! - A PONG carries the whole table if the membership digests differ.

use std::collections::BTreeSet;
use std::mem::take;

use super::node::{Node, Role};
use super::table::{Key, MYSELF};
use super::wire::{self, Address, Body, Dialect, Gossip, Header, Heartbeat, Mark, flag, kind, option};
use super::{Cluster, LinkId};

/// How many unreachable nodes a PING to a Basalt node asks about.
const MAX_UNREACHABLE_NODES_PER_PING: usize = 8;
/// The number of voting primaries that collect failure reports: the other voters report a suspected node to them
/// immediately. One reachable collector is enough to detect the failure.
const COLLECTORS: usize = 5;
/// The minimum number of gossip entries in a heartbeat to Redis.
const MIN_GOSSIP_ENTRIES: usize = 3;
/// The delay before the whole table is sent again, per node in the table.
const FULL_GOSSIP_MS_PER_NODE: u64 = 2;

impl Cluster {
    pub(super) fn header(&self, body: &Body<'_>) -> Header {
        let (myself, head) = (self.myself(), &self.table[self.table.primary_or_self(MYSELF)]);
        let paused_offset = self.handover.paused_offset();
        let options = match body {
            Body::Heartbeat(..) => option::EXTENSIONS,
            Body::VoteRequest if self.handover.is_ready() || self.is_primary_empty() => option::FORCE_VOTE,
            _ => 0,
        };
        Header {
            sender: myself.id,
            current_epoch: self.current_epoch,
            config_epoch: head.config_epoch,
            offset: paused_offset.unwrap_or(myself.offset),
            slots: head.slots.clone(),
            primary: myself.primary().map(|_| head.id),
            address: Address { ip: self.config.cluster_announce_ip.clone(), ..myself.address },
            flags: myself.flags() | flag::MYSELF | flag::EXTENSIONS | flag::LIGHT_PUBLISH | flag::MULTI_MEET,
            is_down: !self.state.is_ok,
            options: options | paused_offset.map_or(0, |_| option::PAUSED),
            mark: Some(Mark {
                incarnation: self.incarnation,
                revision: self.revision,
                members: self.table.members_digest(),
            }),
        }
    }

    /// Sends the first message on an outgoing link: MEET or PING.
    pub(super) fn send_meet_or_ping(&mut self, key: Key) {
        if !self.table[key].needs_meet {
            self.ping(key, Vec::new());
        } else if let Some(link) = self.begin_ping(key) {
            self.send_heartbeat(link, kind::MEET, self.table.peers());
        }
    }

    pub(super) fn routine_ping(&mut self, key: Key) {
        let node = &self.table[key];
        let has_questions = node.is_voter() && !self.table.suspected().is_empty();
        if has_questions || node.incoming.is_none() || !node.outgoing.is_some_and(|link| self.is_link_up_to_date(link))
        {
            self.send_meet_or_ping(key);
        } else if let Some(link) = self.begin_ping(key) {
            self.send_frame(link, wire::encode_short_heartbeat(kind::PING, self.myself().offset));
        }
    }

    fn is_link_up_to_date(&self, link: LinkId) -> bool {
        self.bus.links.get(&link).is_some_and(|link| link.revision == Some(self.revision))
    }

    /// Sends a PING with a full heartbeat, if the node has an established link. `about` lists nodes to gossip about.
    pub(super) fn ping(&mut self, key: Key, mut about: Vec<Key>) {
        let Some(link) = self.begin_ping(key) else { return };
        let start = self.rng.below(self.table.len()) as Key;
        about.extend(sample_from(self.table.suspected(), start));
        about.extend(self.myself().primary().filter(|primary| !self.table[*primary].is_healthy()));
        self.send_heartbeat(link, kind::PING, about);
    }

    fn begin_ping(&mut self, key: Key) -> Option<LinkId> {
        let id = self.table[key].outgoing?;
        self.bus.links.get_mut(&id).filter(|link| link.addresses.is_some())?.pinged_ms = self.clock.now_ms;
        self.table[key].ping_sent_ms.get_or_insert(self.clock.now_ms);
        self.schedule(key);
        Some(id)
    }

    /// Exchanges full heartbeats with one random node.
    pub(super) fn gossip_round(&mut self) {
        let Some(peer) = self.table.peers_from_random_start(&mut self.rng).find(|key| self.table[*key].is_linked())
        else {
            return;
        };
        let start = self.rng.below(self.table.len()) as Key;
        let about = self
            .table
            .peers_from_random_start(&mut self.rng)
            .take(1)
            .chain(sample_from(self.table.failed(), start))
            .collect();
        self.ping(peer, about);
    }

    pub(super) fn answer_short_heartbeat(&mut self, link: LinkId) {
        if self.is_link_up_to_date(link) {
            self.send_frame(link, wire::encode_short_heartbeat(kind::PONG, self.myself().offset));
        } else {
            self.pong(link, Vec::new());
        }
    }

    pub(super) fn answer_ping(&mut self, id: LinkId, header: &Header, heartbeat: &Heartbeat) {
        let difference = header.mark.map_or(0, |mark| mark.members ^ self.table.members_digest());
        if difference != 0
            && self.bus.full_gossip_ms <= self.now()
            && let Some(link) = self.bus.links.get_mut(&id).filter(|link| link.members_difference != difference)
        {
            link.members_difference = difference;
            self.bus.full_gossip_ms = self.now() + FULL_GOSSIP_MS_PER_NODE * self.table.len() as u64;
            return self.pong(id, self.table.peers());
        }
        let questions = heartbeat.gossip.iter().filter(|entry| entry.is_unreachable() || entry.pong_received_s == 0);
        self.pong(id, questions.filter_map(|entry| self.table.find(&entry.id)).collect());
    }

    pub(super) fn pong(&mut self, link: LinkId, about: Vec<Key>) {
        self.send_heartbeat(link, kind::PONG, about);
    }

    pub(super) fn send_pending_pushes(&mut self) {
        let news = take(&mut self.pending_pushes);
        if news.for_all {
            self.push(self.table.peers(), &news.joined);
        } else if news.for_replicas {
            let replicas = self.myself().replicas.iter().copied();
            self.push(replicas.filter(|key| self.table[*key].dialect == Dialect::Basalt).collect(), &[]);
        }
        if !news.health.is_empty() && self.myself().is_voter() {
            let subjects: Vec<Key> = news.health.into_iter().filter(|key| self.table.get(*key).is_some()).collect();
            let collectors: Vec<Key> =
                self.table.voters().filter(|key| self.table[*key].is_healthy()).take(COLLECTORS).collect();
            for &subject in &subjects {
                self.push(self.table[subject].replicas.clone(), &[subject]);
            }
            self.push(collectors, &subjects);
        }
    }

    /// Sends an unsolicited PONG to each of `nodes`.
    pub(super) fn push(&mut self, nodes: Vec<Key>, about: &[Key]) {
        for key in nodes {
            if let Some(link) = self.table[key].outgoing {
                self.pong(link, about.to_vec());
            }
        }
    }

    fn send_heartbeat(&mut self, id: LinkId, kind: u16, mut about: Vec<Key>) {
        let Some(link) = self.bus.links.get_mut(&id).filter(|link| link.addresses.is_some()) else { return };
        let is_push = kind == kind::PONG && matches!(id, LinkId::Outgoing(_));
        if link.dialect == Dialect::Basalt && !is_push {
            link.revision = Some(self.revision);
        }
        let (peer, is_basalt) = (link.node, link.dialect == Dialect::Basalt);
        // Until the peer has answered on the outgoing link, it is unknown whether it needs a gossip sample.
        let is_greeting = peer.is_some_and(|key| self.table[key].outgoing == Some(id) && !self.table[key].is_linked());
        if !is_basalt && !is_greeting {
            let linked = self
                .table
                .peers_from_random_start(&mut self.rng)
                .filter(|key| self.table[*key].is_linked() && Some(*key) != peer);
            about.extend(linked.take(MIN_GOSSIP_ENTRIES.max(self.table.len() / 10)));
            about.extend(self.table.suspected().iter().chain(self.table.failed()));
        }
        about.sort_unstable();
        about.dedup();
        about.retain(|key| *key != MYSELF && Some(*key) != peer);
        let nodes = about.into_iter().filter_map(|key| self.table.get(key)).filter(|node| node.role != Role::Handshake);
        // While this node withholds the PFAIL flag, it gossips about a suspected node only to Basalt peers. They read
        // the entry as a request for that node's address. Redis would read it as a confirmed address.
        let hidden_flags = if self.state.trusts_suspicions() { 0 } else { flag::PFAIL };
        let nodes = nodes.filter(|node| is_basalt || node.flags() & hidden_flags == 0);
        let ttl_s = |until_ms: u64| until_ms.saturating_sub(self.now()) / 1000;
        let is_my_replica = peer.is_some_and(|key| self.table[key].primary() == Some(MYSELF));
        let heartbeat = Heartbeat {
            gossip: nodes.map(|node| gossip_about(node, hidden_flags)).collect(),
            profile: self.myself().profile().clone(),
            shard: Some(self.myself().shard),
            forgotten: self
                .forgotten
                .iter()
                .map(|(id, until_ms)| (*id, ttl_s(*until_ms)))
                .filter(|(_, ttl_s)| *ttl_s > 0)
                .collect(),
            open_slots: is_my_replica.then(|| self.open_slots.clone()),
            secret: None,
        };
        self.send_on(id, &Body::Heartbeat(kind, Box::new(heartbeat)));
    }
}

fn sample_from(nodes: &BTreeSet<Key>, start: Key) -> impl Iterator<Item = Key> {
    nodes.range(start..).chain(nodes.range(..start)).take(MAX_UNREACHABLE_NODES_PER_PING).copied()
}

fn gossip_about(node: &Node, hidden_flags: u16) -> Gossip {
    Gossip {
        id: node.id,
        ping_sent_s: (node.ping_sent_ms.unwrap_or(0) / 1000) as u32,
        // Send 0 unless the node has answered on its current link. Basalt nodes read 0 as "this address is
        // unconfirmed".
        pong_received_s: if node.is_linked() { (node.pong_received_ms / 1000) as u32 } else { 0 },
        address: node.address.clone(),
        flags: node.flags() & !hidden_flags,
    }
}
