//! Decides from the nodes' tables what a new cluster still lacks. Does no I/O.
//!
//! Invariants
//! - Slots go only to a spare node: a primary without slots or keys. No node knows another owner of these slots.
//! - Only a spare node becomes a replica.
//! - Nodes are changed only while every slot owner has exactly one of the initial ranges, no two have the same, and
//!   no node knows a node outside the list. A meeting therefore never makes two claims compete.

use std::iter;

use crate::admin::client::Address;
use crate::admin::cluster_nodes::Entry;
use crate::slots::SLOTS;

#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub primaries: usize,
    /// Per primary.
    pub replicas: usize,
}

impl Shape {
    /// Returns each primary's first and last slot. They are those of `redis-cli --cluster create`, so that its
    /// interrupted work can be finished too.
    fn ranges(self) -> impl Iterator<Item = (usize, usize)> {
        let first = move |index: usize| (2 * index * usize::from(SLOTS) + self.primaries) / (2 * self.primaries);
        (0..self.primaries).map(move |index| (first(index), first(index + 1) - 1))
    }
}

/// One of the listed nodes, as it describes itself.
pub(super) struct Node<'a> {
    pub address: &'a Address,
    /// Nodes in the same place may fail together.
    pub place: String,
    pub myself: Entry,
    pub others: Vec<Entry>,
    pub has_keys: bool,
    pub is_synchronised: bool,
    pub is_up: bool,
}

impl Node<'_> {
    fn table(&self) -> impl Iterator<Item = &Entry> {
        iter::once(&self.myself).chain(&self.others)
    }

    fn entry_of(&self, other: &Node<'_>) -> Option<&Entry> {
        self.table().find(|entry| entry.id == other.myself.id)
    }

    fn is_spare(&self) -> bool {
        self.myself.primary.is_none() && !self.myself.owns_slots()
    }

    fn follows(&self, primary: &Node<'_>) -> bool {
        self.myself.primary.as_ref() == Some(&primary.myself.id)
    }
}

/// Returns the evidence that the nodes are not simply on their way to a new cluster of this shape.
pub(super) fn reason_to_leave_alone(nodes: &[Node<'_>], shape: Shape) -> Option<String> {
    for (index, node) in nodes.iter().enumerate() {
        let (address, myself) = (node.address, &node.myself);
        if let Some(twin) = nodes[..index].iter().find(|other| other.myself.id == myself.id) {
            return Some(format!("{} and {address} are the same node", twin.address));
        }
        if let Some(stranger) = node.others.iter().find(|entry| nodes.iter().all(|other| other.myself.id != entry.id)) {
            return Some(format!("{address} knows the node {}, which is not among those named", stranger.id));
        }
        if node.is_spare() && node.has_keys {
            return Some(format!("{address} has keys"));
        }
        if myself.owns_slots() && !shape.ranges().any(|range| myself.has_only(range)) {
            return Some(format!("{address} has other slots than a new cluster would give it"));
        }
        let is_rival = |other: &&Node<'_>| other.myself.owns_slots() && other.myself.owned == myself.owned;
        if let Some(rival) = nodes[..index].iter().find(is_rival) {
            return Some(format!("{} and {address} both have the slots{}", rival.address, myself.owned));
        }
    }
    None
}

/// A command, and the index of the node that must run it.
pub(super) type Step = (usize, String);

/// Returns the steps of the first unfinished stage. Requires that there is no [`reason_to_leave_alone`].
pub(super) fn next_steps(nodes: &[Node<'_>], shape: Shape) -> Vec<Step> {
    let mut steps = set_epochs(nodes);
    steps.extend(assign_slots(nodes, shape));
    if steps.is_empty() {
        steps = meet(nodes);
    }
    if steps.is_empty() && nodes.iter().all(|node| node.others.len() + 1 == nodes.len()) {
        steps = attach_replicas(nodes, shape);
    }
    steps
}

/// Distinct epochs spare the nodes a series of collisions when they meet.
fn set_epochs(nodes: &[Node<'_>]) -> Vec<Step> {
    let new = nodes.iter().enumerate().filter(|(_, node)| node.others.is_empty() && node.myself.epoch == 0);
    new.map(|(index, _)| (index, format!("CLUSTER SET-CONFIG-EPOCH {}", index + 1))).collect()
}

fn assign_slots(nodes: &[Node<'_>], shape: Shape) -> Vec<Step> {
    let is_free = |range: &(usize, usize)| !nodes.iter().flat_map(Node::table).any(|entry| entry.has_only(*range));
    // The first node of each place, then the second of each, and so on.
    let mut order: Vec<usize> = (0..nodes.len()).collect();
    order.sort_by_cached_key(|index| nodes[..*index].iter().filter(|node| node.place == nodes[*index].place).count());
    let spares = order.into_iter().filter(|index| nodes[*index].is_spare());
    let steps = spares.zip(shape.ranges().filter(is_free));
    steps.map(|(index, (first, last))| (index, format!("CLUSTER ADDSLOTSRANGE {first} {last}"))).collect()
}

/// Introduces every node to the first. Gossip does the rest.
fn meet(nodes: &[Node<'_>]) -> Vec<Step> {
    let Some(first) = nodes.first() else { return Vec::new() };
    let command = format!("CLUSTER MEET {} {} {}", first.address.host, first.address.port, first.myself.bus_port);
    let has_met = |node: &Node<'_>| node.entry_of(first).is_some() && first.entry_of(node).is_some();
    nodes.iter().enumerate().filter(|(_, node)| !has_met(node)).map(|(index, _)| (index, command.clone())).collect()
}

fn attach_replicas(nodes: &[Node<'_>], shape: Shape) -> Vec<Step> {
    let mut spares: Vec<usize> = (0..nodes.len()).filter(|index| nodes[*index].is_spare()).collect();
    let vacancies = vacancies(nodes, shape);
    // Counts the nodes that share a place with their primary, or with another of its replicas.
    let clashes = |spares: &[usize]| -> usize {
        let pairs = || spares.iter().map(|index| &nodes[*index]).zip(&vacancies);
        let count = |(spare, primary): (&Node<'_>, &&Node<'_>)| {
            let planned = pairs().filter(|(_, other)| other.myself.id == primary.myself.id).map(|(node, _)| node);
            let siblings = nodes.iter().filter(|node| node.follows(primary)).chain(planned);
            siblings.chain([*primary]).filter(|node| node.place == spare.place).count() - 1
        };
        pairs().map(count).sum()
    };
    // Swap spares while that helps. Each swap lowers the count, so this ends.
    let (mut least, mut has_improved) = (clashes(&spares), true);
    while least > 0 && std::mem::take(&mut has_improved) {
        let len = spares.len();
        for (a, b) in (0..len).flat_map(|a| (a + 1..len).map(move |b| (a, b))) {
            if nodes[spares[a]].place != nodes[spares[b]].place {
                spares.swap(a, b);
                match clashes(&spares) {
                    count if count < least => (least, has_improved) = (count, true),
                    _ => spares.swap(a, b),
                }
            }
        }
    }
    let steps = spares.into_iter().zip(&vacancies);
    steps.map(|(index, primary)| (index, format!("CLUSTER REPLICATE {}", primary.myself.id))).collect()
}

/// Returns each slot owner once for every replica that it lacks, those with the fewest replicas first.
fn vacancies<'a>(nodes: &'a [Node<'a>], shape: Shape) -> Vec<&'a Node<'a>> {
    let lacks = |owner: &Node<'_>, rank: usize| nodes.iter().filter(|node| node.follows(owner)).count() <= rank;
    let owners = || nodes.iter().filter(|node| node.myself.owns_slots());
    (0..shape.replicas).flat_map(|rank| owners().filter(move |owner| lacks(owner, rank))).collect()
}

/// Checks that all nodes agree, all slots are served, all replicas are synchronised, and no node is idle while a
/// primary lacks a replica.
pub(super) fn check_complete(nodes: &[Node<'_>], shape: Shape) -> Result<(), String> {
    for (index, node) in nodes.iter().enumerate() {
        let address = node.address;
        if nodes[..index].iter().any(|other| other.myself.id == node.myself.id) {
            return Err(format!("{address} is named twice"));
        }
        if let Some(other) =
            nodes.iter().find(|other| node.entry_of(other).is_none_or(|entry| entry.primary != other.myself.primary))
        {
            return Err(format!("{address} does not know {} or its role", other.address));
        }
        // `cluster_state` alone is not enough, because of `cluster-require-full-coverage no`.
        if node.table().map(|entry| entry.owned.len()).sum::<usize>() != usize::from(SLOTS) || !node.is_up {
            return Err(format!("{address} does not see all slots served"));
        }
        if node.myself.primary.is_some() && !node.is_synchronised {
            return Err(format!("{address} is not synchronised with its primary"));
        }
    }
    match (nodes.iter().find(|node| node.is_spare()), vacancies(nodes, shape).first()) {
        (Some(spare), Some(owner)) => Err(format!("{} is idle while {} lacks a replica", spare.address, owner.address)),
        _ => Ok(()),
    }
}
