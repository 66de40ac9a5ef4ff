//! Views of the node table: the topology for this node's shards, and the replies to CLUSTER NODES, SLOTS, SHARDS, LINKS
//! and INFO.
//!
//! SLOTS and SHARDS show a primary with `core-endpoints` as one primary per endpoint that has slots. NODES always shows
//! the real nodes, because tools use it to manage the cluster.

use std::collections::BTreeMap;

use super::bus::{Bus, Stats};
use super::node::{Direction, Node, NodeId, OpenSlots};
use super::table::{Key, MYSELF, Table};
use super::wire::kind;
use super::{Cluster, LinkId, Request, Viewer};
use crate::commands::Error;
use crate::config::{Config, EndpointType};
use crate::resp::Writer;
use crate::slots::Ranges;
use crate::slots::{Endpoint, NodeIndex, Topology};

/// A node, or one of its per-shard endpoints.
#[derive(Clone, Copy)]
struct Target {
    key: Key,
    core: usize,
    core_port: Option<u16>,
}

impl Target {
    fn node(key: Key) -> Target {
        Target { key, core: 0, core_port: None }
    }
}

enum Field<'a> {
    Text(&'a str),
    Number(u64),
}

/// Writes a map of the fields that are present.
fn write_fields(fields: &[(&str, Option<Field<'_>>)], out: &mut Writer<'_>) {
    let present = fields.iter().filter_map(|(name, field)| Some((name, field.as_ref()?)));
    out.map(present.clone().count());
    for (name, field) in present {
        out.bulk_str(name);
        match field {
            Field::Text(text) => out.bulk_str(text),
            Field::Number(number) => out.int(*number as i64),
        }
    }
}

fn text_field_unless_empty(text: &str) -> Option<Field<'_>> {
    (!text.is_empty()).then_some(Field::Text(text))
}

/// A node table, and what else its views show.
pub(super) struct Views<'a> {
    pub table: &'a Table,
    pub config: &'a Config,
    pub open_slots: &'a OpenSlots,
    /// `None` in a cluster of groups.
    pub bus: Option<&'a Bus>,
    pub stats: &'a Stats,
    pub is_ok: bool,
    pub current_epoch: u64,
    pub migration_fields: &'a [(&'static str, u64)],
}

impl Cluster {
    pub(super) fn views(&self) -> Views<'_> {
        let Cluster { table, config, open_slots, bus, migration_fields, .. } = self;
        let (is_ok, current_epoch) = (self.state.is_ok, self.current_epoch);
        Views { table, config, open_slots, bus: Some(bus), stats: &bus.stats, is_ok, current_epoch, migration_fields }
    }

    pub(crate) fn topology(&self) -> Topology {
        let mut topology = self.views().topology();
        for node in topology.nodes.iter_mut().filter(|node| node.secret.is_none()) {
            node.secret.clone_from(&self.assumed_secret);
        }
        topology
    }

    pub(super) fn write_links(&self, unsent_bytes: &dyn Fn(LinkId) -> usize, out: &mut Writer<'_>) {
        let ends =
            self.table.iter().flat_map(|(_, node)| [("to", node.id, node.outgoing), ("from", node.id, node.incoming)]);
        let links: Vec<_> = ends
            .filter_map(|(direction, node, link)| Some((direction, node.to_string(), self.bus.established_link(link)?)))
            .collect();
        out.array(links.len());
        for (direction, node, (id, link)) in links {
            let unsent = unsent_bytes(id) as u64;
            let fields = [
                ("direction", Field::Text(direction)),
                ("node", Field::Text(&node)),
                ("create-time", Field::Number(link.created_ms)),
                ("events", Field::Text(if unsent > 0 { "rw" } else { "r" })),
                ("send-buffer-allocated", Field::Number(unsent)),
                ("send-buffer-used", Field::Number(unsent)),
            ];
            write_fields(&fields.map(|(name, field)| (name, Some(field))), out);
        }
    }
}

impl Views<'_> {
    /// Answers a subcommand that only reads the table. Returns false for any other.
    pub(super) fn answer(&self, request: &Request<'_>, out: &mut Writer<'_>) -> Result<bool, Error> {
        let Request { args, viewer, .. } = request;
        match (request.name, args.len()) {
            ("info", 2) => out.verbatim(&self.info_text()),
            ("myid", 2) => out.bulk(self.table[MYSELF].id.as_bytes()),
            ("myshardid", 2) => out.bulk(self.table[MYSELF].shard.as_bytes()),
            ("nodes", 2) => out.verbatim(
                &self.table.iter().map(|(key, _)| self.format_nodes_line(key, viewer) + "\n").collect::<String>(),
            ),
            ("slots", 2) => self.write_slots(viewer, out),
            ("shards", 2) => self.write_shards(viewer, out),
            ("replicas" | "slaves", 3) => {
                let node = &self.table[self.table.find_named(args.get(2))?];
                if node.is_replica() {
                    return Err(Error::text("ERR The specified node is not a master"));
                }
                out.array(node.replicas.len());
                node.replicas.iter().for_each(|key| out.bulk_str(&self.format_nodes_line(*key, viewer)));
            }

            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(super) fn is_connected(&self, node: &Node) -> bool {
        self.bus.map_or(node.is_healthy(), |bus| bus.established_link(node.outgoing).is_some())
    }

    pub(super) fn topology(&self) -> Topology {
        let keys: Vec<Key> = self.table.members().map(|(key, _)| key).collect();
        let index = |key| keys.binary_search(&key).ok().map(|index| index as NodeIndex);
        let open = |wanted| {
            let slots = self.open_slots.iter().filter(|(_, (direction, _))| *direction == wanted);
            slots.filter_map(|(slot, (_, other))| Some((*slot, index(self.table.find(other)?)?))).collect()
        };
        let mut topology = Topology {
            nodes: keys.iter().map(|key| self.endpoint(&self.table[*key])).collect(),
            primary: self.table[MYSELF].primary().and_then(index),
            migrating: open(Direction::Migrating),
            importing: open(Direction::Importing),
            is_down: !self.is_ok,
            ..Topology::default()
        };
        for (key, index) in keys.iter().zip(0..) {
            for &(first, last) in self.table[*key].slots.pairs() {
                topology.owners[usize::from(first)..=usize::from(last)].fill(index);
            }
        }
        topology
    }

    fn endpoint(&self, node: &Node) -> Endpoint {
        let profile = node.profile().clone();
        Endpoint {
            id: node.id.to_string(),
            is_primary: node.is_primary(),
            ip: node.address.ip.clone(),
            hostname: profile.hostname,
            port: self.port(node, false),
            tls_port: self.port(node, true),
            client_ipv4: profile.client_ipv4,
            client_ipv6: profile.client_ipv6,
            client_port: profile.client_port,
            client_tls_port: profile.client_tls_port,
            core_endpoints: profile.cores,
            core_endpoints_use_tls: self.shard_endpoints_use_tls(node),
            secret: node.secret.clone(),
        }
    }

    fn shard_endpoints_use_tls(&self, node: &Node) -> bool {
        self.config.tls_cluster || node.address.port == 0
    }

    /// Returns the node's TLS or plain port, or 0 if it has none.
    pub(super) fn port(&self, node: &Node, uses_tls: bool) -> u16 {
        if uses_tls == self.config.tls_cluster { node.address.port } else { node.address.second_port }
    }

    /// Returns the node's TLS or plain port, falling back to its main port. Redis 7.0 does not always announce both.
    pub(super) fn reachable_port(&self, node: &Node, uses_tls: bool) -> u16 {
        Some(self.port(node, uses_tls)).filter(|port| *port != 0).unwrap_or(node.address.port)
    }

    fn client_port(&self, target: Target, uses_tls: bool) -> u16 {
        let node = &self.table[target.key];
        let announced = if uses_tls { node.profile().client_tls_port } else { node.profile().client_port };
        match target.core_port {
            Some(port) if uses_tls == self.shard_endpoints_use_tls(node) => port,
            _ if announced != 0 => announced,
            _ => self.port(node, uses_tls),
        }
    }

    fn client_ip(&self, key: Key, viewer: &Viewer) -> &str {
        let node = &self.table[key];
        let uses_ipv6 = viewer.local_ip.is_some_and(|ip| ip.to_canonical().is_ipv6());
        let announced = if uses_ipv6 { &node.profile().client_ipv6 } else { &node.profile().client_ipv4 };
        if announced.is_empty() { &node.address.ip } else { announced }
    }

    /// Returns the IP address to show to a client. If this node has not learned its own address, uses the one that the
    /// client connected to.
    fn routable_ip(&self, key: Key, viewer: &Viewer) -> String {
        match (self.client_ip(key, viewer), viewer.local_ip) {
            ("", Some(ip)) if key == MYSELF => ip.to_canonical().to_string(),
            (ip, _) => ip.to_owned(),
        }
    }

    fn preferred_host<'a>(&self, node: &'a Node, ip: &'a str) -> Option<&'a str> {
        match self.config.cluster_preferred_endpoint_type {
            EndpointType::Ip => Some(ip),
            EndpointType::Hostname if node.profile().hostname.is_empty() => Some("?"),
            EndpointType::Hostname => Some(&node.profile().hostname),
            EndpointType::Unknown => None,
        }
    }

    /// Formats one line of CLUSTER NODES.
    fn format_nodes_line(&self, key: Key, viewer: &Viewer) -> String {
        let node = &self.table[key];
        let (ip, port) = (self.client_ip(key, viewer), self.client_port(Target::node(key), viewer.uses_tls));
        let address =
            if node.is_displaced { ":0@0".to_owned() } else { format!("{ip}:{port}@{}", node.address.bus_port) };
        match node.profile().hostname.as_str() {
            "" => self.node_line(key, &address),
            hostname => self.node_line(key, &format!("{address},{hostname}")),
        }
    }

    /// Returns the endpoints to which the client should send commands, each with its share of the node's slots.
    fn targets(&self, key: Key, viewer: &Viewer) -> Vec<(Target, Ranges)> {
        let node = &self.table[key];
        if node.profile().cores.is_empty() || !node.is_voter() || viewer.uses_tls != self.shard_endpoints_use_tls(node)
        {
            return vec![(Target::node(key), node.slots.clone())];
        }
        let cores = node.profile().cores.iter().enumerate();
        let targets = cores.map(|(core, endpoint)| {
            (Target { key, core, core_port: Some(endpoint.port) }, node.slots.within(&endpoint.slots))
        });
        targets.filter(|(_, slots)| !slots.is_empty()).collect()
    }

    fn write_slots(&self, viewer: &Viewer, out: &mut Writer<'_>) {
        let mut ranges = BTreeMap::new();
        for (target, slots) in self.table.voters().flat_map(|key| self.targets(key, viewer)) {
            ranges.extend(slots.pairs().iter().map(|range| (*range, target)));
        }
        out.array(ranges.len());
        for ((first, last), target) in ranges {
            let mut replicas = self.table[target.key].replicas.clone();
            replicas.retain(|key| !self.table[*key].has_failed() && self.table[*key].offset != 0);
            replicas.sort_by_key(|key| self.table[*key].id);
            out.array(3 + replicas.len());
            out.int(first.into());
            out.int(last.into());
            self.write_slots_node(target, viewer, out);
            replicas.into_iter().for_each(|key| self.write_slots_node(Target::node(key), viewer, out));
        }
    }

    fn write_slots_node(&self, target: Target, viewer: &Viewer, out: &mut Writer<'_>) {
        let (node, ip) = (&self.table[target.key], self.routable_ip(target.key, viewer));
        out.array(4);
        match self.preferred_host(node, &ip) {
            Some(host) => out.bulk_str(host),
            None => out.null(),
        }
        out.int(self.client_port(target, viewer.uses_tls).into());
        out.bulk(node.id.shard_endpoint_id(target.core).as_bytes());
        let preferred = self.config.cluster_preferred_endpoint_type;
        let fields = [
            ("ip", (preferred != EndpointType::Ip).then_some(Field::Text(&ip))),
            (
                "hostname",
                text_field_unless_empty(&node.profile().hostname).filter(|_| preferred != EndpointType::Hostname),
            ),
            ("availability-zone", text_field_unless_empty(&node.profile().zone)),
        ];
        write_fields(&fields, out);
    }

    fn write_shards(&self, viewer: &Viewer, out: &mut Writer<'_>) {
        // Each primary with slots starts an entry of the reply. A primary without slots, such as one that was replaced,
        // is listed in the entry with the same shard ID.
        let mut heads: BTreeMap<NodeId, Key> = self.table.voters().map(|key| (self.table[key].shard, key)).collect();
        let mut shards: BTreeMap<Key, Vec<Key>> = BTreeMap::new();
        for (key, _) in self.table.members() {
            let mut head = self.table.primary_or_self(key);
            if !self.table[head].is_voter() {
                head = *heads.entry(self.table[head].shard).or_insert(head);
            }
            shards.entry(head).or_default().extend(Some(key).filter(|key| *key != head));
        }
        let mut entries: Vec<_> = shards.keys().flat_map(|head| self.targets(*head, viewer)).collect();
        entries.sort_by_key(|(target, slots)| (slots.iter().next().unwrap_or(u16::MAX), self.table[target.key].id));
        out.array(entries.len());
        for (target, slots) in entries {
            out.map(2);
            out.bulk_str("slots");
            out.array(2 * slots.pairs().len());
            slots.pairs().iter().flat_map(|(first, last)| [*first, *last]).for_each(|slot| out.int(slot.into()));
            out.bulk_str("nodes");
            let others = &shards[&target.key];
            out.array(1 + others.len());
            self.write_shards_node(target, viewer, out);
            others.iter().for_each(|key| self.write_shards_node(Target::node(*key), viewer, out));
        }
    }

    fn write_shards_node(&self, target: Target, viewer: &Viewer, out: &mut Writer<'_>) {
        let (node, ip) = (&self.table[target.key], self.routable_ip(target.key, viewer));
        let id = node.id.shard_endpoint_id(target.core).to_string();
        let port =
            |uses_tls| Some(self.client_port(target, uses_tls).into()).filter(|port| *port != 0).map(Field::Number);
        let health = match node.offset {
            _ if node.has_failed() => "fail",
            0 if node.is_replica() => "loading",
            _ => "online",
        };
        let fields = [
            ("id", Some(Field::Text(&id))),
            ("port", port(false)),
            ("tls-port", port(true)),
            ("ip", Some(Field::Text(&ip))),
            ("endpoint", Some(Field::Text(self.preferred_host(node, &ip).unwrap_or_default()))),
            ("hostname", text_field_unless_empty(&node.profile().hostname)),
            ("role", Some(Field::Text(if node.is_replica() { "replica" } else { "master" }))),
            ("replication-offset", Some(Field::Number(node.offset))),
            ("health", Some(Field::Text(health))),
            ("availability-zone", text_field_unless_empty(&node.profile().zone)),
        ];
        write_fields(&fields, out);
    }

    fn info_text(&self) -> String {
        let (table, stats) = (self.table, self.stats);
        let unreachable = [table.suspected(), table.failed()];
        let [slots_pfail, slots_fail] =
            unreachable.map(|nodes| nodes.iter().map(|key| table[*key].slots.len()).sum::<usize>());
        let [voters_pfail, voters_fail] =
            unreachable.map(|nodes| nodes.iter().filter(|key| table[**key].is_voter()).count());
        let mut text = format!("cluster_state:{}\r\n", if self.is_ok { "ok" } else { "fail" });
        let mut field = |name: &str, value: u64| text += &format!("cluster_{name}:{value}\r\n");
        for (name, count) in [
            ("slots_assigned", table.assigned_slots()),
            ("slots_ok", table.assigned_slots() - slots_pfail - slots_fail),
            ("slots_pfail", slots_pfail),
            ("slots_fail", slots_fail),
            ("nodes_pfail", table.suspected().len()),
            ("nodes_fail", table.failed().len()),
            ("voting_nodes_pfail", voters_pfail),
            ("voting_nodes_fail", voters_fail),
            ("known_nodes", table.len()),
            ("size", table.voters().len()),
        ] {
            field(name, count as u64);
        }
        field("current_epoch", self.current_epoch);
        field("my_epoch", table[table.primary_or_self(MYSELF)].config_epoch);
        for (direction, traffic) in [("sent", &stats.sent), ("received", &stats.received)] {
            for (name, count) in kind::NAMES.iter().zip(traffic.messages).filter(|(_, count)| *count > 0) {
                field(&format!("stats_messages_{name}_{direction}"), count);
            }
            let bytes = |kind: u16| traffic.bytes[usize::from(kind)];
            field(&format!("stats_messages_{direction}"), traffic.messages.iter().sum());
            field(&format!("stats_bytes_{direction}"), traffic.bytes.iter().sum());
            field(&format!("stats_pubsub_bytes_{direction}"), bytes(kind::PUBLISH) + bytes(kind::PUBLISH_SHARD));
            field(&format!("stats_module_bytes_{direction}"), bytes(kind::MODULE));
        }
        text += &format!("total_cluster_links_buffer_limit_exceeded:{}\r\n", stats.overflows);
        self.migration_fields.iter().fold(text, |text, (name, value)| text + &format!("cluster_{name}:{value}\r\n"))
    }
}
