//! Finds the nodes that have the slots, starting from any node of a group or of either kind of cluster.

use std::io;
use std::time::Duration;

use super::patient::Patient;
use crate::admin::client::{Address, Client, Info, NODE_PORT, Options, at, is_final, refusal, retry};
use crate::admin::cluster_nodes;
use crate::admin::group_cluster::View;
use crate::base::sort::IndirectSort;
use crate::group::EpochId;
use crate::rdb::{Dialect, Recipient};
use crate::slots::Ranges;

/// The fewest steps of a group's serial number in which a slot can leave the group and return.
const ROUND_TRIP_STEPS: u64 = 5;

/// What one node reports about itself.
#[derive(Clone)]
pub(super) struct Node {
    pub options: Options,
    /// The name of its group, or else its address.
    pub name: String,
    /// Changes with each restart, election and promotion, after which acknowledged writes may be missing.
    pub identity: String,
    /// Changes when a node outside a group restarts, or a group forms anew or is recovered by force.
    pub lineage: String,
    /// The slots whose latest values it has. A node outside groups and clusters has all, even as a replica.
    pub slots: Ranges,
    pub is_replica: bool,
    /// The kind of server, unless it is Basalt.
    pub foreign: Option<Recipient>,
    pub keys: u64,
    pub evicted_keys: u64,
    /// Grows by at least [`ROUND_TRIP_STEPS`] if a slot leaves and returns.
    steps: u64,
    /// The addresses of the other primaries, and of all other nodes.
    primaries: Vec<String>,
    pub peers: Vec<String>,
    /// How peers identify this node and the other primaries: by address in groups, and otherwise by cluster ID.
    id: String,
    primary_ids: Vec<String>,
}

impl Node {
    pub(super) fn ask(options: &Options, client: &mut Client) -> io::Result<Node> {
        let info = Info::of(client.run("INFO server persistence stats replication group cluster keyspace")?)?;
        if info.get("loading").ok_or(refusal("it stores no keys. Name a data node"))? == "1" {
            return Err(io::Error::other("it is loading its data"));
        }
        let group = info.get("group_name");
        let mut node = Node {
            options: options.clone(),
            name: group.map_or_else(|| options.address(), Into::into),
            identity: ["run_id", "group_epoch", "master_replid2"]
                .map(|name| info.get(name).unwrap_or_default())
                .join(" "),
            lineage: match group {
                Some(_) => info.get("master_replid").and_then(EpochId::generation_in),
                None => info.get("run_id"),
            }
            .unwrap_or_default()
            .into(),
            slots: Ranges::all(),
            is_replica: info.get("role") != Some("master"),
            foreign: foreign_server(&info),
            keys: info.sum_over_databases("keys"),
            evicted_keys: info.number("evicted_keys"),
            steps: 0,
            primaries: Vec::new(),
            peers: Vec::new(),
            id: String::new(),
            primary_ids: Vec::new(),
        };
        if group.is_some() {
            node.read_group(&info)?;
        } else if info.get("cluster_enabled") == Some("1") {
            node.read_cluster(client)?;
        }
        Ok(node)
    }

    fn read_group(&mut self, info: &Info) -> io::Result<()> {
        let text = |name| info.get(name).unwrap_or_default();
        let (address, primary) = (text("group_address"), text("group_primary"));
        if primary.is_empty() {
            return Err(io::Error::other(format!("group '{}' has no primary. {}", self.name, text("group_problem"))));
        }
        self.peers = info.numbered_parts("group_member", "address").map(Into::into).collect();
        if text("cluster_enabled") == "1" {
            let view = View::of(info)?;
            if !matches!(&*view.standing, "member" | "alone") {
                return Err(io::Error::other(format!(
                    "group '{}' serves no slots. {}",
                    self.name, view.cluster_problem
                )));
            }
            for row in view.rows.into_iter().filter(|row| row.id != view.own.id) {
                self.primaries.push(row.primary);
                self.peers.extend(row.addresses);
            }
            (self.slots, self.steps) = (view.own.slots.without(&view.own.given_slots), view.own.serial);
        }
        self.peers.retain(|peer| peer != address);
        self.is_replica |= primary != address;
        if self.is_replica {
            self.slots = Ranges::default();
            self.primaries.push(primary.into());
        }
        self.id = address.into();
        self.primary_ids = self.primaries.clone();
        Ok(())
    }

    fn read_cluster(&mut self, client: &mut Client) -> io::Result<()> {
        let (myself, others) = cluster_nodes::read(client)?;
        // The keys of a slot that moves key by key are on two nodes.
        self.slots = myself.owned.without(&myself.moving);
        self.steps = myself.epoch.saturating_mul(ROUND_TRIP_STEPS);
        self.primaries = others.iter().filter(|it| it.owns_slots()).map(|it| it.address.with_brackets()).collect();
        self.id = myself.id;
        self.primary_ids = others.iter().filter(|it| it.owns_slots()).map(|it| it.id.clone()).collect();
        self.peers = others.iter().map(|it| it.address.with_brackets()).collect();
        Ok(())
    }

    /// Returns the slots that the node has had all the time since an earlier report.
    pub(super) fn slots_kept_since(&self, earlier: &Node) -> Ranges {
        match self.steps.wrapping_sub(earlier.steps) < ROUND_TRIP_STEPS {
            true => self.slots.intersection(&earlier.slots),
            false => Ranges::default(),
        }
    }

    /// Whether the node at the address `peer` answers, and no longer counts this node among the primaries.
    pub(super) fn is_replaced_according_to(&self, peer: &str) -> bool {
        let report = Address::parse(peer, NODE_PORT).and_then(|address| visit(&self.options.at(&address)));
        report.is_ok_and(|peer| !peer.primary_ids.contains(&self.id))
    }

    /// Opens a connection for bulk data.
    pub(super) fn connect(&self) -> io::Result<Client> {
        Patient::connect(self).map(Client::from_stream)
    }

    /// Runs `work` on a new connection. Every error names the node.
    pub(super) fn with<T>(&self, work: impl FnOnce(&mut Client) -> io::Result<T>) -> io::Result<T> {
        work(&mut self.connect()?).map_err(|error| at(self.options.address(), error))
    }
}

fn foreign_server(info: &Info) -> Option<Recipient> {
    let (dialect, version) = match (info.get("basalt_version"), info.get("valkey_version")) {
        (Some(_), _) => return None,
        (None, Some(version)) => (Dialect::Valkey, version),
        (None, None) => (Dialect::Redis, info.get("redis_version")?),
    };
    let mut numbers = version.split('.').flat_map(str::parse::<u32>);
    Some(Recipient { dialect, release: (numbers.next()?, numbers.next()?) })
}

fn visit(options: &Options) -> io::Result<Node> {
    Node::ask(options, &mut options.connect()?).map_err(|error| at(options.address(), error))
}

/// A node, a group or a cluster.
pub(super) struct Deployment {
    /// All known nodes. The first is asked next.
    contacts: Vec<Options>,
    /// How long a step may make no progress.
    pub wait: Duration,
}

impl Deployment {
    pub(super) fn new(seed: Options, wait: Duration) -> Deployment {
        Deployment { contacts: vec![seed], wait }
    }

    pub(super) fn all_nodes(&self) -> &[Options] {
        &self.contacts
    }

    /// Returns the primaries. No slot is on two of them, but a slot that is changing hands may be on none.
    pub(super) fn survey(&mut self) -> io::Result<Vec<Node>> {
        self.ask_first_contact().inspect_err(|error| self.contacts.rotate_left(usize::from(!is_final(error))))
    }

    fn ask_first_contact(&mut self) -> io::Result<Vec<Node>> {
        let contact = visit(&self.contacts[0])?;
        let options_of = |address: &String| Address::parse(address, NODE_PORT).map(|it| contact.options.at(&it));
        self.contacts.retain(|known| known.address() == contact.options.address());
        self.contacts.extend(contact.peers.iter().flat_map(options_of));
        let mut nodes: Vec<Node> =
            contact.primaries.iter().map(|it| visit(&options_of(it)?)).collect::<Result<_, _>>()?;
        if let Some(former) = nodes.iter().find(|node| node.is_replica) {
            return Err(io::Error::other(format!("{} is not a primary now", former.options.address())));
        }
        nodes.extend((!contact.is_replica || !contact.slots.is_empty()).then_some(contact));
        nodes.indirect_sort_by(|a, b| a.name.cmp(&b.name));
        if nodes.iter().map(|node| node.slots.len()).sum::<usize>() > slots_of(&nodes).len() {
            return Err(io::Error::other("two primaries claim the same slots"));
        }
        Ok(nodes)
    }

    /// Repeats `work` on the current primaries until it succeeds. Together they have all slots.
    pub(super) fn with_primaries<T>(&mut self, mut work: impl FnMut(&[Node]) -> io::Result<T>) -> io::Result<T> {
        retry(self.wait, || {
            let nodes = self.survey()?;
            match Ranges::all().without(&slots_of(&nodes)) {
                missing if missing.is_empty() => work(&nodes),
                missing => Err(unserved(&missing)),
            }
        })
    }
}

fn slots_of(nodes: &[Node]) -> Ranges {
    nodes.iter().fold(Ranges::default(), |all, node| all.union(&node.slots))
}

pub(super) fn unserved(slots: &Ranges) -> io::Error {
    io::Error::other(format!("these slots are moving or have no primary:{slots}"))
}
