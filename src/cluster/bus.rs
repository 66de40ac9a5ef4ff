//! The links to other nodes, and each node's timer: when to connect, to ping, to give a link up and to suspect.
//!
//! Invariants
//! - a node has at most one outgoing and one incoming link, and these name it as their `node`
//! - every other link is incoming and listed as unidentified
//! - a node's timer is never later than its next deadline; a timer that fires early does nothing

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
use super::{Action, Cluster, LinkId, Loss, Publication};

/// The time between attempts to connect. After `QUICK_DIALS` attempts the longer one applies: a node that returns connects by itself.
pub const REDIAL_MS: u64 = 100;
const SLOW_REDIAL_MS: u64 = 500;
const QUICK_DIALS: u32 = 20;
/// How long an attempt to connect may take if the node has another name to try.
const NEXT_HOST_MS: u64 = 2000;
/// Links and handshakes get this long, however short the node timeout is.
const MIN_PATIENCE_MS: u64 = 1000;
const MIN_PING_INTERVAL_MS: u64 = 10;
/// Up to this size, nodes are pinged four times in a node timeout instead of twice, and a resolved epoch collision is announced at once.
pub const SMALL_CLUSTER_NODES: usize = 100;

#[derive(Default)]
pub struct Bus {
    pub links: HashMap<LinkId, Link>,
    unidentified: BTreeSet<LinkId>,
    last_link: u64,
    timers: BinaryHeap<Reverse<(u64, Key)>>,
    /// Whether a peer has shown this node its IP address since the start. The saved one may be out of date.
    pub knows_own_ip: bool,
    /// The earliest time to send the whole table to a peer again.
    pub full_gossip_ms: u64,
    /// DEBUG DROP-CLUSTER-PACKET-FILTER and CLOSE-CLUSTER-LINK-ON-PACKET-DROP.
    pub drop_filter: Option<i64>,
    pub closes_on_drop: bool,
    pub stats: Stats,
}

#[derive(Default)]
pub struct Link {
    pub node: Option<Key>,
    /// `None` until it is established.
    pub ends: Option<Ends>,
    pub is_dialled_by_name: bool,
    pub dialect: Dialect,
    pub created_ms: u64,
    pub received_ms: u64,
    pub pinged_ms: u64,
    /// This node's revision at the last full exchange. While it is the present one, beats suffice.
    pub revision: Option<u32>,
    /// The difference of the two digests of members when the whole table was last sent.
    pub members_difference: u32,
    /// An incomplete frame.
    pub input: Vec<u8>,
}

#[derive(Clone, Copy)]
pub struct Ends {
    pub own_ip: IpAddr,
    pub peer_ip: IpAddr,
}

#[derive(Default)]
pub struct Stats {
    pub sent: Traffic,
    pub received: Traffic,
    pub overflows: u64,
}

/// By type of message.
#[derive(Default)]
pub struct Traffic {
    pub messages: [u64; kind::NAMES.len()],
    pub bytes: [u64; kind::NAMES.len()],
}

impl Traffic {
    pub fn count(&mut self, frame: &[u8]) {
        if let Some(kind) = wire::kind_of(frame).map(usize::from).filter(|kind| *kind < kind::NAMES.len()) {
            self.messages[kind] += 1;
            self.bytes[kind] += frame.len() as u64;
        }
    }
}

impl Bus {
    pub fn next_timer_ms(&self) -> u64 {
        self.timers.peek().map_or(u64::MAX, |Reverse((at_ms, _))| *at_ms)
    }

    pub fn established(&self, link: Option<LinkId>) -> Option<(LinkId, &Link)> {
        link.zip(self.links.get(&link?)).filter(|(_, link)| link.ends.is_some())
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

    /// To be called when a deadline of the node may have come nearer.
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
            Role::Handshake => (node.heard_ms + self.node_timeout().max(MIN_PATIENCE_MS), Step::AbandonHandshake),
            Role::Primary | Role::Replica(_) => (self.suspects_at(node).unwrap_or(u64::MAX), Step::Suspect),
        };
        let Some((&id, link)) = node.outgoing.and_then(|id| self.bus.links.get_key_value(&id)) else {
            return earlier(of_node, (node.dial_ms, Step::Dial));
        };
        let patience = (self.node_timeout() / 2).max(MIN_PATIENCE_MS);
        if link.ends.is_none() {
            let patience = if node.hosts().count() > 1 { patience.min(NEXT_HOST_MS) } else { patience };
            return earlier(of_node, (link.created_ms + patience, Step::GiveUp(id)));
        }
        // A node that is heard on its own link gets longer: the PING may be queued behind published messages.
        let give_up_ms = node.ping_sent_ms.map_or(u64::MAX, |sent_ms| {
            let since_ms = sent_ms.max(link.created_ms);
            node.heard_ms.clamp(since_ms, since_ms + 3 * patience) + patience
        });
        // Rounded down to a grid, so that one wake-up serves many nodes.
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

    /// Tries the node's address and names in turn.
    fn dial(&mut self, key: Key) {
        let now_ms = self.now();
        let node = &mut self.table[key];
        let turn = node.dials as usize % node.hosts().count().max(1);
        node.dials = node.dials.checked_add(1).unwrap_or(QUICK_DIALS);
        node.dial_ms = now_ms + if node.dials < QUICK_DIALS { REDIAL_MS } else { SLOW_REDIAL_MS };
        node.ping_sent_ms.get_or_insert(now_ms);
        let port = node.address.bus_port;
        let Some(host) = node.hosts().nth(turn).filter(|_| port != 0).map(str::to_owned) else { return };
        self.bus.last_link += 1;
        let id = LinkId::Outgoing(self.bus.last_link);
        node.outgoing = Some(id);
        let link = Link {
            node: Some(key),
            is_dialled_by_name: host != node.address.ip,
            // The node may have been restarted as another program.
            dialect: node.dialect.min(Dialect::Redis72),
            created_ms: now_ms,
            ..Link::default()
        };
        self.bus.links.insert(id, link);
        self.actions.push(Action::Connect { link: id, host, port });
    }

    /// Connects to the node's address without delay, in place of the present outgoing link.
    pub(super) fn redial(&mut self, key: Key) {
        if let Some(link) = self.table[key].outgoing {
            self.close(link);
        }
        self.table[key].dials = 0;
        self.dial(key);
        self.schedule(key);
    }

    pub(super) fn connected(&mut self, id: LinkId, own_ip: IpAddr, peer_ip: IpAddr) {
        let ends = Some(Ends { own_ip: own_ip.to_canonical(), peer_ip: peer_ip.to_canonical() });
        if let LinkId::Incoming(_) = id {
            if self.bus.unidentified.len() >= MAX_UNIDENTIFIED_LINKS
                && let Some(&oldest) = self.bus.unidentified.first()
            {
                self.close(oldest);
            }
            self.bus
                .links
                .insert(id, Link { ends, created_ms: self.now(), received_ms: self.now(), ..Link::default() });
            self.bus.unidentified.insert(id);
        } else if let Some(link) = self.bus.links.get_mut(&id)
            && let Some(key) = link.node
        {
            link.ends = ends;
            self.table[key].refused_since_ms = None;
            self.greet(key);
        }
    }

    /// An incoming link turns out to be from a known node, which therefore knows this one.
    pub(super) fn identify_link(&mut self, id: LinkId, key: Key) {
        if let Some(old) = self.table[key].incoming {
            self.close(old);
        }
        let Some(link) = self.bus.links.get_mut(&id) else { return };
        link.node = Some(key);
        self.bus.unidentified.remove(&id);
        let node = &mut self.table[key];
        (node.incoming, node.needs_meet, node.dial_ms) = (Some(id), false, 0);
        // It may have ignored earlier heartbeats, and it accepts light messages only on a link that it has identified.
        self.ping(key, Vec::new());
        self.schedule(key);
    }

    pub(super) fn lost(&mut self, id: LinkId, reason: Loss) {
        let Some(link) = self.bus.links.remove(&id) else { return };
        if reason == Loss::Overflow {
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
        // A node that has not answered since this one started may itself be about to start.
        if reason == Loss::Refused && !link.is_dialled_by_name && node.pong_received_ms != 0 {
            node.refused_since_ms.get_or_insert(self.clock.now_ms);
        }
        self.schedule(key);
    }

    pub(super) fn close(&mut self, link: LinkId) {
        if self.bus.links.contains_key(&link) {
            self.actions.push(Action::Close { link });
            self.lost(link, Loss::Other);
        }
    }

    pub(super) fn close_silent_links(&mut self) {
        let patience = 2 * self.node_timeout().max(MIN_PATIENCE_MS);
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
        if let Some((_, Link { dialect, .. })) = self.bus.established(Some(link)) {
            self.send_frame(link, wire::encode(&self.header(body), body, *dialect));
        }
    }

    /// Sends to those of the nodes that have an established link. The message is encoded once for each dialect.
    pub(super) fn send(&mut self, nodes: &[Key], body: &Body<'_>) {
        let mut frames: [Option<Bytes>; Dialect::Basalt as usize + 1] = Default::default();
        for &key in nodes {
            let Some((id, link)) = self.bus.established(self.table[key].outgoing) else { continue };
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
        let head = self.table.head(MYSELF);
        let mut nodes =
            if is_sharded { [&[head], &self.table[head].replicas[..]].concat() } else { self.table.peers() };
        let mut light = None;
        nodes.retain(|&key| match self.bus.established(self.table[key].outgoing) {
            Some((id, link)) if link.dialect >= Dialect::Valkey && self.table[key].incoming.is_some() => {
                self.send_frame(id, light.get_or_insert_with(|| wire::encode_light(&payload)).clone());
                false
            }
            _ => true,
        });
        self.send(&nodes, &Body::Publish(payload));
    }
}
