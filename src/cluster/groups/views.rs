//! Presents the groups as the node table of an ordinary cluster, for redirections and for CLUSTER NODES, SLOTS, SHARDS
//! and INFO. A node's ID follows from its group's name and its address.

use xxhash_rust::xxh3::xxh3_64;

use super::GroupCluster;
use super::message::Summary;
use super::profile::decode_profile;
use crate::base::sort::IndirectSort;
use crate::cluster::Request;
use crate::cluster::bus::Stats;
use crate::cluster::node::{Health, Node, NodeId, OpenSlots, Role};
use crate::cluster::table::{MYSELF, Table};
use crate::cluster::views::Views;
use crate::cluster::wire::kind;
use crate::commands::Error;
use crate::config::Config;
use crate::group::wire::Text;
use crate::observe::cluster_groups::Traffic;
use crate::resp::Writer;
use crate::slots::{GroupRouting, Topology};
use crate::types::rng::Rng;

pub(crate) struct NodeTable {
    table: Table,
    is_ok: bool,
}

fn node_id(group_name: &str, address: &str) -> NodeId {
    NodeId::random(&mut Rng::new(xxh3_64(format!("{group_name} {address}").as_bytes())))
}

fn new_node(config: &Config, group_name: &str, address: &str, profile: Option<&Text>) -> Node {
    let (announced, profile) = decode_profile(config, address, profile);
    let mut node = Node::new(node_id(group_name, address), Role::Primary, announced, 0);
    node.set_profile(&profile);
    node
}

impl GroupCluster {
    /// `offsets` is the result of [`Group::member_offsets`](crate::group::Group::member_offsets).
    pub(crate) fn node_table(&self, config: &Config, offsets: &[u64]) -> NodeTable {
        let mut table = Table::new(new_node(config, &self.settings.name, &self.address, Some(&self.settings.profile)));
        if let Some(own) = self.own_summary(&self.routing.primary, 0) {
            self.add_group(&mut table, config, &own, offsets, false);
            for entry in self.others() {
                self.add_group(&mut table, config, &entry.summary, &entry.offsets, self.is_down(entry));
            }
        }
        NodeTable { is_ok: !self.routing.is_group_down && table.assigned_slots() > 0, table }
    }

    fn add_group(&self, table: &mut Table, config: &Config, summary: &Summary, offsets: &[u64], is_down: bool) {
        let mut members: Vec<_> =
            summary.members.iter().zip(offsets.iter().copied().chain(std::iter::repeat(0))).collect();
        members.indirect_sort_by_key(|(member, _)| member.address != summary.primary);
        let mut primary = None;
        for (member, offset) in members {
            let is_myself = summary.group() == self.group_id() && member.address == self.address;
            let add = || table.add(new_node(config, &summary.name, &member.address, member.profile.as_ref()));
            let Some(key) = is_myself.then_some(MYSELF).or_else(add) else { continue };
            // Clients do not read from a replica whose offset is 0.
            table[key].offset = if member.has_data { offset.max(1) } else { 0 };
            if primary.is_some() {
                table.set_role(key, Role::Replica(primary));
            } else {
                primary = Some(key);
                table[key].shard = NodeId::random(&mut Rng::new(summary.group()));
                table[key].config_epoch = summary.assignment.version + summary.stamp.epoch;
                self.routing.owners.get(&summary.group()).inspect(|slots| table.assign_first(slots, key));
            }
            if !member.is_up || is_down && primary == Some(key) {
                table.set_health(key, Health::Failed { since_ms: 0 });
            }
        }
    }

    pub(crate) fn topology(&self, config: &Config, table: &NodeTable) -> Topology {
        let routing = &self.routing;
        let topology = table.views(config, &Stats::default(), &[]).topology();
        let fallback = routing.fallback.as_ref().and_then(|address| {
            let id = node_id(&self.settings.name, address).to_string();
            topology.nodes.iter().position(|node| node.id == id)?.try_into().ok()
        });
        let group = GroupRouting {
            fallback,
            is_down: routing.is_group_down,
            held: (&routing.held).into(),
            closed: (&routing.closed).into(),
            has_left: self.is_abandoned(),
        };
        Topology { is_down: false, group: Some(group), ..topology }
    }

    /// Returns the node IDs of this node and of a member of another group.
    pub(crate) fn node_ids(&self, peer_name: &str, peer_address: &str) -> [String; 2] {
        [node_id(&self.settings.name, &self.address), node_id(peer_name, peer_address)].map(|id| id.to_string())
    }

    /// Returns the name of the other group that has the node with this ID.
    pub(crate) fn group_of_node(&self, id: &str) -> Option<&str> {
        let has_node =
            |it: &&Summary| it.addresses().any(|address| node_id(&it.name, address).as_bytes() == id.as_bytes());
        self.others().map(|entry| &*entry.summary).find(has_node).map(|summary| &*summary.name)
    }
}

impl NodeTable {
    fn views<'a>(
        &'a self,
        config: &'a Config,
        stats: &'a Stats,
        migration_fields: &'a [(&'static str, u64)],
    ) -> Views<'a> {
        static NONE: OpenSlots = OpenSlots::new();
        let (table, is_ok) = (&self.table, self.is_ok);
        let current_epoch = table.iter().map(|(_, node)| node.config_epoch).max().unwrap_or(0);
        Views { table, config, open_slots: &NONE, bus: None, stats, is_ok, current_epoch, migration_fields }
    }

    /// Answers a subcommand that only reads the table. Returns false for any other. `traffic` is what this node has
    /// sent and received.
    pub(crate) fn answer(
        &self,
        config: &Config,
        traffic: &[Traffic; 2],
        migration_fields: &[(&'static str, u64)],
        request: &Request<'_>,
        out: &mut Writer<'_>,
    ) -> Result<bool, Error> {
        let mut stats = Stats::default();
        for (shown, traffic) in [&mut stats.sent, &mut stats.received].into_iter().zip(traffic) {
            for (kind, count) in [(kind::PING, traffic.gossip), (kind::PUBLISH, traffic.publications)] {
                (shown.messages[usize::from(kind)], shown.bytes[usize::from(kind)]) = (count.messages, count.bytes);
            }
        }
        match request.name {
            // There is no bus, and so there are no failure reports.
            "links" => out.array(0),
            "count-failure-reports" => self.table.find_named(request.args.get(2)).map(|_| out.int(0))?,
            _ => return self.views(config, &stats, migration_fields).answer(request, out),
        }
        Ok(true)
    }
}
