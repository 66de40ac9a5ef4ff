//! Cluster bus links, and the per-node timer that decides when to connect, ping (`cluster-ping-interval`), drop a link
//! or suspect the node. The sockets are in `control/cluster/bus.rs`.
//!
//! Invariants
//! - A node has at most one outgoing and one incoming link. Both refer to it in their `node` field.
//! - Every other link is incoming and listed as unidentified.
//! - A node's timer never fires later than its next deadline. A timer that fires early does nothing.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::net::IpAddr;

use bytes::Bytes;
use hashbrown::HashMap;
use tracing::{debug, warn};

use super::limits::{MAX_CONTROL_FRAME_BYTES, MAX_FRAME_BYTES, MAX_UNIDENTIFIED_LINKS};
use super::node::{Node, Role};
use super::table::{Key, MYSELF};
use super::wire::{self, Body, Dialect, Payload, kind};
use super::{Action, Cluster, LinkId, LossReason, Publication};

/// The delay between connection attempts. After `MAX_QUICK_DIAL_ATTEMPTS` attempts the longer `SLOW_REDIAL_MS` applies,
/// because a node that comes back opens a connection itself.
pub(super) const REDIAL_MS: u64 = 100;
const SLOW_REDIAL_MS: u64 = 500;
const MAX_QUICK_DIAL_ATTEMPTS: u32 = 20;
/// The connect timeout if the node has another host name to try.
const CONNECT_TIMEOUT_WITH_FALLBACK_HOST_MS: u64 = 2000;
/// The minimum timeout for links and handshakes, however short the node timeout is.
const MIN_LINK_TIMEOUT_MS: u64 = 1000;
const MIN_PING_INTERVAL_MS: u64 = 10;
/// Up to this cluster size, nodes are pinged four times per node timeout instead of twice, and a resolved epoch
/// collision is announced immediately.
pub(super) const SMALL_CLUSTER_NODES: usize = 100;

#[derive(Default)]
pub(super) struct Bus {
    pub links: HashMap<LinkId, Link>,
    unidentified: BTreeSet<LinkId>,
    last_link: u64,
    timers: BinaryHeap<Reverse<(u64, Key)>>,
    /// Whether this node has learned its IP address from a peer's connection since start-up. The saved address may be
    /// stale.
    pub knows_own_ip: bool,
    /// The earliest time at which the whole node table may be sent to a peer again.
    pub full_gossip_ms: u64,
    /// The settings of DEBUG DROP-CLUSTER-PACKET-FILTER and DEBUG CLOSE-CLUSTER-LINK-ON-PACKET-DROP.
    pub drop_filter: Option<i64>,
    pub closes_on_drop: bool,
    pub stats: Stats,
}

#[derive(Default)]
pub(super) struct Link {
    pub node: Option<Key>,
    /// The link's IP addresses. `None` until the link is established.
    pub addresses: Option<LinkAddresses>,
    pub is_dialled_by_name: bool,
    pub dialect: Dialect,
    pub created_ms: u64,
    pub received_ms: u64,
    pub pinged_ms: u64,
    /// The revision of this node's state at the time of the last full heartbeat on this link. Short heartbeats are
    /// enough as long as the revision is unchanged.
    pub revision: Option<u32>,
    /// The XOR of the two nodes' membership digests at the time when the whole node table was last sent on this link.
    pub members_difference: u32,
    /// An incomplete frame.
    pub input: Vec<u8>,
}

#[derive(Clone, Copy)]
pub(super) struct LinkAddresses {
    pub own_ip: IpAddr,
    pub peer_ip: IpAddr,
}

#[derive(Default)]
pub(super) struct Stats {
    pub sent: Traffic,
    pub received: Traffic,
    pub overflows: u64,
}

/// Message and byte counts, indexed by message type.
#[derive(Default)]
pub(super) struct Traffic {
    pub messages: [u64; kind::NAMES.len()],
    pub bytes: [u64; kind::NAMES.len()],
}

impl Traffic {
    pub(super) fn count(&mut self, frame: &[u8]) {
        if let Some(kind) = wire::kind_of(frame).map(usize::from).filter(|kind| *kind < kind::NAMES.len()) {
            self.messages[kind] += 1;
            self.bytes[kind] += frame.len() as u64;
        }
    }
}

impl Bus {
    pub(super) fn next_timer_ms(&self) -> u64 {
        self.timers.peek().map_or(u64::MAX, |Reverse((at_ms, _))| *at_ms)
    }

    pub(super) fn established_link(&self, link: Option<LinkId>) -> Option<(LinkId, &Link)> {
        link.zip(self.links.get(&link?)).filter(|(_, link)| link.addresses.is_some())
    }
}

/// What a node's timer does next.
#[derive(Clone, Copy)]
enum Step {
    AbandonHandshake,
    Suspect,
    Dial,
    GiveUp(LinkId),
    Ping,
}

impl Cluster {
    pub(super) fn run_timers(&mut self) {
        while self.bus.next_timer_ms() <= self.now()
            && let Some(Reverse((at_ms, key))) = self.bus.timers.pop()
        {
            let Some(node) = self.table.get(key).filter(|node| node.timer_ms == at_ms) else { continue };
            let (due_ms, step) = self.next_step(node);
            self.table[key].timer_ms = u64::MAX;
            match step {
                _ if due_ms > self.now() => {}
                Step::AbandonHandshake => {
                    warn!("Handshake with {} timed out", self.table[key]);
                    self.remove_node(key);
                    continue;
                }
                Step::Suspect => self.suspect(key),
                Step::Dial => self.dial(key),
                Step::GiveUp(link) => self.close(link),
                Step::Ping => self.routine_ping(key),
            }
            self.schedule(key);
        }
    }

    /// Sets the node's timer to its next deadline if that is earlier. Call this whenever a deadline may have become
    /// earlier.
    pub(super) fn schedule(&mut self, key: Key) {
        debug_assert_ne!(key, MYSELF);
        let at_ms = self.next_step(&self.table[key]).0.max(self.now());
        if at_ms < self.table[key].timer_ms {
            self.table[key].timer_ms = at_ms;
            self.bus.timers.push(Reverse((at_ms, key)));
        }
    }

    fn next_step(&self, node: &Node) -> (u64, Step) {
        let earlier = |a: (u64, Step), b: (u64, Step)| if b.0 < a.0 { b } else { a };
        let of_node = match node.role {
            Role::Handshake => {
                (node.last_seen_ms + self.node_timeout().max(MIN_LINK_TIMEOUT_MS), Step::AbandonHandshake)
            }
            Role::Primary | Role::Replica(_) => (self.suspicion_deadline_ms(node).unwrap_or(u64::MAX), Step::Suspect),
        };
        let Some((&id, link)) = node.outgoing.and_then(|id| self.bus.links.get_key_value(&id)) else {
            return earlier(of_node, (node.dial_ms, Step::Dial));
        };
        let patience = (self.node_timeout() / 2).max(MIN_LINK_TIMEOUT_MS);
        if link.addresses.is_none() {
            let patience =
                if node.hosts().count() > 1 { patience.min(CONNECT_TIMEOUT_WITH_FALLBACK_HOST_MS) } else { patience };
            return earlier(of_node, (link.created_ms + patience, Step::GiveUp(id)));
        }
        // Allow more time if the node is still sending on its own link: the PING may be queued after published
        // messages.
        let give_up_ms = node.ping_sent_ms.map_or(u64::MAX, |sent_ms| {
            let since_ms = sent_ms.max(link.created_ms);
            node.last_seen_ms.clamp(since_ms, since_ms + 3 * patience) + patience
        });
        // Round the ping time down to a multiple of a tenth of the interval, so that one wake-up pings many nodes.
        let interval = self.ping_interval();
        let ping_ms = link.pinged_ms + interval;
        earlier(earlier(of_node, (give_up_ms, Step::GiveUp(id))), (ping_ms - ping_ms % (interval / 10), Step::Ping))
    }

    fn ping_interval(&self) -> u64 {
        let interval = match self.config.cluster_ping_interval {
            0 if self.table.len() <= SMALL_CLUSTER_NODES => self.node_timeout() / 4,
            0 => self.node_timeout() / 2,
            configured => configured,
        };
        interval.max(MIN_PING_INTERVAL_MS)
    }

    /// Connects to the node, trying its address and host names in turn.
    fn dial(&mut self, key: Key) {
        let now_ms = self.now();
        let node = &mut self.table[key];
        let turn = node.dials as usize % node.hosts().count().max(1);
        node.dials = node.dials.checked_add(1).unwrap_or(MAX_QUICK_DIAL_ATTEMPTS);
        node.dial_ms = now_ms + if node.dials < MAX_QUICK_DIAL_ATTEMPTS { REDIAL_MS } else { SLOW_REDIAL_MS };
        node.ping_sent_ms.get_or_insert(now_ms);
        let port = node.address.bus_port;
        let Some(host) = node.hosts().nth(turn).filter(|_| port != 0).map(str::to_owned) else { return };
        self.bus.last_link += 1;
        let id = LinkId::Outgoing(self.bus.last_link);
        node.outgoing = Some(id);
        let link = Link {
            node: Some(key),
            is_dialled_by_name: host != node.address.ip,
            // Assume no dialect newer than Redis 7.2, because the peer may have been restarted as a different server or
            // version.
            dialect: node.dialect.min(Dialect::Redis72),
            created_ms: now_ms,
            ..Link::default()
        };
        self.bus.links.insert(id, link);
        self.actions.push(Action::Connect { link: id, host, port });
    }

    /// Replaces the outgoing link with an immediate new connection to the node's address.
    pub(super) fn redial(&mut self, key: Key) {
        if let Some(link) = self.table[key].outgoing {
            self.close(link);
        }
        self.table[key].dials = 0;
        self.dial(key);
        self.schedule(key);
    }

    pub(super) fn on_connected(&mut self, id: LinkId, own_ip: IpAddr, peer_ip: IpAddr) {
        let ends = Some(LinkAddresses { own_ip: own_ip.to_canonical(), peer_ip: peer_ip.to_canonical() });
        if let LinkId::Incoming(_) = id {
            if self.bus.unidentified.len() >= MAX_UNIDENTIFIED_LINKS
                && let Some(&oldest) = self.bus.unidentified.first()
            {
                self.close(oldest);
            }
            self.bus.links.insert(
                id,
                Link { addresses: ends, created_ms: self.now(), received_ms: self.now(), ..Link::default() },
            );
            self.bus.unidentified.insert(id);
        } else if let Some(link) = self.bus.links.get_mut(&id)
            && let Some(key) = link.node
        {
            link.addresses = ends;
            self.table[key].refused_since_ms = None;
            self.send_meet_or_ping(key);
        }
    }

    /// Assigns an incoming link to a known node. The link proves that the peer knows this node.
    pub(super) fn identify_link(&mut self, id: LinkId, key: Key) {
        if let Some(old) = self.table[key].incoming {
            self.close(old);
        }
        let Some(link) = self.bus.links.get_mut(&id) else { return };
        link.node = Some(key);
        self.bus.unidentified.remove(&id);
        let node = &mut self.table[key];
        (node.incoming, node.needs_meet, node.dial_ms) = (Some(id), false, 0);
        // Ping the peer again, because it may have ignored earlier heartbeats. It also accepts light-header messages
        // only on a link whose sender it has identified.
        self.ping(key, Vec::new());
        self.schedule(key);
    }

    pub(super) fn on_link_lost(&mut self, id: LinkId, reason: LossReason) {
        let Some(link) = self.bus.links.remove(&id) else { return };
        if reason == LossReason::Overflow {
            self.bus.stats.overflows += 1;
            let peer = link.node.map_or("that is not known".into(), |key| self.table[key].to_string());
            warn!("Closing a cluster link with node {peer}: cluster-link-sendbuf-limit exceeded");
        }
        let Some(key) = link.node else {
            self.bus.unidentified.remove(&id);
            return;
        };
        let node = &mut self.table[key];
        debug!("Cluster link {id:?} with node {node} ended: {reason:?}");
        match id {
            LinkId::Incoming(_) => node.incoming = None,
            LinkId::Outgoing(_) => node.outgoing = None,
        }
        // A refused connection suggests a crash only if the peer has answered since our own start. Otherwise the peer
        // may simply not have started yet.
        if reason == LossReason::Refused && !link.is_dialled_by_name && node.pong_received_ms != 0 {
            node.refused_since_ms.get_or_insert(self.clock.now_ms);
        }
        self.schedule(key);
    }

    pub(super) fn close(&mut self, link: LinkId) {
        if self.bus.links.contains_key(&link) {
            self.actions.push(Action::Close { link });
            self.on_link_lost(link, LossReason::Other);
        }
    }

    pub(super) fn close_silent_links(&mut self) {
        let patience = 2 * self.node_timeout().max(MIN_LINK_TIMEOUT_MS);
        let is_silent =
            |id: &LinkId| self.bus.links.get(id).is_some_and(|link| link.received_ms + patience < self.now());
        let silent: Vec<LinkId> = self.bus.unidentified.iter().copied().filter(is_silent).collect();
        silent.into_iter().for_each(|link| self.close(link));
    }

    pub(super) fn send_frame(&mut self, link: LinkId, bytes: Bytes) {
        self.bus.stats.sent.count(&bytes);
        self.actions.push(Action::Send { link, bytes });
    }

    pub(super) fn send_on(&mut self, link: LinkId, body: &Body<'_>) {
        if let Some((_, Link { dialect, .. })) = self.bus.established_link(Some(link)) {
            self.send_frame(link, wire::encode(&self.header(body), body, *dialect));
        }
    }

    /// Sends a message to each of `nodes` that has an established link. It is encoded once per bus protocol dialect.
    pub(super) fn send(&mut self, nodes: &[Key], body: &Body<'_>) {
        let mut frames: [Option<Bytes>; Dialect::Basalt as usize + 1] = Default::default();
        for &key in nodes {
            let Some((id, link)) = self.bus.established_link(self.table[key].outgoing) else { continue };
            let frame = frames[link.dialect as usize]
                .get_or_insert_with(|| wire::encode(&self.header(body), body, link.dialect));
            self.send_frame(id, frame.clone());
        }
    }

    pub(super) fn publish(&mut self, publication: &Publication) {
        let Publication { is_sharded, ref channel, ref message } = *publication;
        if channel.len() + message.len() > MAX_FRAME_BYTES - MAX_CONTROL_FRAME_BYTES {
            return warn!("A published message of {} bytes is too long for the cluster bus", message.len());
        }
        let payload = Payload { channel, message, is_sharded };
        let head = self.table.primary_or_self(MYSELF);
        let mut nodes =
            if is_sharded { [&[head], &self.table[head].replicas[..]].concat() } else { self.table.peers() };
        let mut light = None;
        nodes.retain(|&key| match self.bus.established_link(self.table[key].outgoing) {
            Some((id, link)) if link.dialect >= Dialect::Valkey && self.table[key].incoming.is_some() => {
                self.send_frame(id, light.get_or_insert_with(|| wire::encode_light(&payload)).clone());
                false
            }
            _ => true,
        });
        self.send(&nodes, &Body::Publish(payload));
    }
}
