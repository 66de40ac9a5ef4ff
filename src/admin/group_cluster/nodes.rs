//! The tools' connections. Finds each group's current primary, and sends it commands.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::time::Duration;

use super::memory::Weights;
use super::view::{INFO_COMMAND, Row, View};
use crate::admin::client::{Address, Client, Info, NODE_PORT, Options, accepted, at, items, refusal};
use crate::base::sort::IndirectSort;
use crate::cluster::groups::{REQUEST_TIMEOUT_MS, UNCONFIRMED};
use crate::resp::reply::Reply;
use crate::slots::{Ranges, SLOTS};

/// Few enough that the requests and their replies fit into the sockets' buffers.
const SLOTS_PER_PIPELINE: u16 = 256;

pub(super) struct Nodes {
    options: Options,
    clients: HashMap<String, Client>,
    /// The last known primary of each group name. Asking it first avoids timeouts on dead members.
    primaries: HashMap<String, String>,
}

impl Nodes {
    pub(super) fn new(options: Options) -> Nodes {
        Nodes { options, clients: HashMap::new(), primaries: HashMap::new() }
    }

    /// Runs `work` on the connection to a node, which is dropped after an error.
    pub(super) fn with<T>(&mut self, address: &str, work: impl FnOnce(&mut Client) -> io::Result<T>) -> io::Result<T> {
        let connect = || self.options.connect_to(&Address::parse(address, NODE_PORT)?);
        let mut client = self.clients.remove(address).map_or_else(connect, Ok)?;
        let result = work(&mut client).map_err(|error| at(address, error))?;
        self.clients.insert(address.to_owned(), client);
        Ok(result)
    }

    pub(super) fn view(&mut self, address: &str) -> io::Result<View> {
        self.with(address, |client| View::of(&Info::of(client.run(INFO_COMMAND)?)?))
    }

    /// Returns the view of the current primary of a node's group.
    pub(super) fn refresh(&mut self, node: &View) -> io::Result<View> {
        self.find_primary(&node.name, node.members.iter().map(|member| &member.address).collect())
    }

    pub(super) fn primary_of(&mut self, row: &Row) -> io::Result<View> {
        let primary = self.find_primary(&row.name, row.addresses.iter().collect())?;
        if primary.own.id == row.id && primary.is_in_cluster() {
            return Ok(primary);
        }
        Err(io::Error::other(format!(
            "{} no longer belongs to the cluster's group '{}'. If that group is lost, run 'basalt create-cluster' \
             with --replace-lost and the members of all groups",
            primary.address, row.name
        )))
    }

    fn find_primary(&mut self, name: &str, mut members: Vec<&String>) -> io::Result<View> {
        members.indirect_sort_by_key(|address| self.primaries.get(name) != Some(address));
        let mut reason = String::new();
        for address in members {
            let view = self.view(address).and_then(|view| match &*view.primary {
                primary if primary.is_empty() || primary == view.address => Ok(view),
                primary => self.view(primary),
            });
            match view {
                Ok(view) if view.name == name && view.primary == view.address => {
                    self.primaries.insert(view.name.clone(), view.address.clone());
                    return Ok(view);
                }
                Ok(view) => reason = view.problem,
                Err(error) if error.kind() == ErrorKind::PermissionDenied => return Err(error),
                Err(error) if reason.is_empty() => reason = error.to_string(),
                Err(_) => {}
            }
        }
        Err(io::Error::other(format!("Group '{name}' has no primary that answers. {reason}")))
    }

    /// Returns the views of the primaries of the `known` groups, and then of the other groups of their cluster.
    pub(super) fn survey(&mut self, known: &[View]) -> io::Result<Vec<View>> {
        let mut groups: Vec<View> = Vec::new();
        for node in known {
            if !groups.iter().any(|group| group.is_same_group(node)) {
                groups.push(self.refresh(node)?);
            }
        }
        let members = || groups.iter().filter(|group| group.is_in_cluster());
        if let Some((a, b)) = members().zip(members().skip(1)).find(|(a, b)| a.cluster_id != b.cluster_id) {
            return Err(refusal(format!("Groups '{}' and '{}' are in different clusters", a.name, b.name)));
        }
        for row in members().flat_map(|group| group.rows.clone()).collect::<Vec<_>>() {
            if groups.iter().all(|group| group.own.id != row.id) {
                groups.push(self.primary_of(&row)?);
            }
        }
        match groups.iter().find(|group| group.standing == "recovering") {
            Some(group) => {
                Err(io::Error::other(format!("Group '{}' is recovering. {}", group.name, group.cluster_problem)))
            }
            None => Ok(groups),
        }
    }

    /// Sends a primary a `CLUSTER GROUPS` command. The error is a [`refusal`] if the group has rejected it for good.
    pub(super) fn change(&self, primary: &View, line: &str) -> io::Result<()> {
        let mut options = self.options.clone();
        options.timeout += Duration::from_millis(REQUEST_TIMEOUT_MS);
        let mut client = options.connect_to(&Address::parse(&primary.address, NODE_PORT)?)?;
        client.run(line).map(drop).map_err(|error| match error.to_string().strip_prefix("ERR ") {
            Some(reason) if error.to_string() != UNCONFIRMED => at(&primary.address, refusal(reason)),
            _ => at(&primary.address, error),
        })
    }

    /// Returns the slots in which a group has keys, whether or not it owns them.
    pub(super) fn used_slots(&mut self, group: &View) -> io::Result<Ranges> {
        let mut used = Ranges::default();
        self.key_counts(group)?.into_iter().for_each(|(slot, _)| used.insert(slot));
        Ok(used)
    }

    /// Divides each group's memory among its slots. Keys count as equally large on a primary that cannot measure.
    pub(super) fn weigh(&mut self, groups: &[View]) -> io::Result<Weights> {
        let mut weights = Weights::new();
        for group in groups {
            let parts = self.slot_sizes(group)?.map_or_else(|| self.key_counts(group), Ok)?;
            weights.add(group, &parts);
        }
        Ok(weights)
    }

    /// Returns the bytes of the keys and values in each slot, or `None` if a primary cannot measure them.
    pub(super) fn measure(&mut self, groups: &[View]) -> io::Result<Option<Weights>> {
        let mut weights = Weights::new();
        for group in groups {
            let Some(sizes) = self.slot_sizes(group)? else { return Ok(None) };
            weights.add_measured(group, &sizes);
        }
        Ok(Some(weights))
    }

    /// Fails if `primary` has lost its role since that view. As a replica, it may have dropped its keys for a full sync
    /// while they were measured.
    fn check_still_primary(&mut self, primary: &View) -> io::Result<()> {
        let now = self.view(&primary.address)?;
        if now.primary == primary.address && now.own.epoch == primary.own.epoch {
            return Ok(());
        }
        Err(io::Error::other(format!("Group '{}' had a failover while its keys were measured", primary.name)))
    }

    /// Returns `None` if the primary's release lacks `CLUSTER GROUPS SIZES`. A slot may be listed in several parts.
    fn slot_sizes(&mut self, group: &View) -> io::Result<Option<Vec<(u16, u64)>>> {
        let primary = self.refresh(group)?;
        let sizes = self.with(&primary.address, |client| {
            let (mut cursor, mut sizes) = (0, Vec::new());
            loop {
                let reply = match client.run(&format!("CLUSTER GROUPS SIZES {cursor}")) {
                    Err(error) if error.to_string() == "ERR syntax error" => return Ok(None),
                    result => result?,
                };
                cursor = read_sizes(&reply, &mut sizes).ok_or_else(|| refusal("the slots' sizes are malformed"))?;
                if cursor == 0 {
                    return Ok(Some(sizes));
                }
            }
        })?;
        self.check_still_primary(&primary)?;
        Ok(sizes)
    }

    fn key_counts(&mut self, group: &View) -> io::Result<Vec<(u16, u64)>> {
        let (primary, mut used) = (self.refresh(group)?, Vec::new());
        for first in (0..SLOTS).step_by(SLOTS_PER_PIPELINE.into()).filter(|_| primary.has_keys()) {
            let slots = first..first + SLOTS_PER_PIPELINE;
            let lines: Vec<String> = slots.clone().map(|slot| format!("CLUSTER COUNTKEYSINSLOT {slot}")).collect();
            let counts: Vec<Reply> =
                self.with(&primary.address, |client| client.pipeline(&lines)?.into_iter().map(accepted).collect())?;
            for (slot, count) in slots.zip(counts) {
                if let Reply::Int(count @ 1..) = count {
                    used.push((slot, count as u64));
                }
            }
        }
        self.check_still_primary(&primary)?;
        Ok(used)
    }
}

/// Adds a reply of `CLUSTER GROUPS SIZES` to `sizes`, and returns its cursor.
fn read_sizes(reply: &Reply, sizes: &mut Vec<(u16, u64)>) -> Option<u64> {
    let [cursor, list] = items(reply) else { return None };
    for pair in list.text()?.split_ascii_whitespace() {
        let (slot, bytes) = pair.split_once(':')?;
        sizes.push((slot.parse::<u16>().ok().filter(|slot| *slot < SLOTS)?, bytes.parse().ok()?));
    }
    cursor.text()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::Shutdown;
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::admin::client::is_final;
    use crate::admin::group_cluster::rebalance_command;

    /// Returns the INFO reply of the member `a`.
    fn info(primary: &str, epoch: u64) -> String {
        let text = format!(
            "group_name:g\ngroup_address:a\ngroup_state:ok\ngroup_primary:{primary}\ngroup_member0:address=a\n\
             cluster_enabled:1\ncluster_groups_state:member\ncluster_group0:name=g,id=1,state=ok,epoch={epoch},\
             serial=1,addresses=a;b,primary={primary},ranges=0-16383,transfer=none,transfer_slots=0\n"
        );
        format!("${}\r\n{text}\r\n", text.len())
    }

    #[test]
    fn sizes_are_measured_again_after_a_failover() {
        let matches = Options::add_arguments_to(rebalance_command()).get_matches_from(["rebalance", "a"]);
        for (primary, epoch, expected) in [("a", 1, Some(90)), ("", 1, None), ("b", 2, None), ("a", 3, None)] {
            let (stream, mut node) = UnixStream::pair().unwrap();
            let before = info("a", 1);
            write!(node, "{before}{before}*2\r\n$1\r\n0\r\n$4\r\n7:90\r\n{}", info(primary, epoch)).unwrap();
            node.shutdown(Shutdown::Write).unwrap();
            let mut nodes = Nodes::new(Options::of(&matches).unwrap());
            nodes.clients.insert("a".into(), Client::from_stream(stream));
            let group = nodes.view("a").unwrap();
            let measured = nodes.measure(&[group]).inspect_err(|error| assert!(!is_final(error)));
            assert_eq!(measured.ok().flatten().map(|weights| weights.of_slot(7)), expected);
        }
    }
}
