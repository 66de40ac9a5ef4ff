//! What one node's INFO says about its group and its cluster.

use std::io;

use super::memory::Memory;
use crate::admin::client::{Info, part, refusal};
use crate::observe::cluster_groups::receives_gossip;
use crate::slots::{Ranges, SLOTS};

pub(super) const INFO_COMMAND: &str = "INFO group cluster keyspace memory persistence";

#[derive(Clone)]
pub(in crate::admin) struct View {
    /// The node's address in its group.
    pub address: String,
    /// The group's name.
    pub name: String,
    /// The address of the serving primary, or empty.
    pub primary: String,
    pub problem: String,
    pub members: Vec<Member>,
    pub keys: u64,
    pub expiring_keys: u64,
    pub memory: Memory,
    pub cluster_id: String,
    /// The value of `cluster_groups_state`.
    pub standing: String,
    pub cluster_problem: String,
    pub shares_users: bool,
    /// The own group's row, which is empty after it has left.
    pub own: Row,
    pub rows: Vec<Row>,
    /// The names of the groups that have left. Older nodes list none.
    pub left: Vec<String>,
    pub copied_slots: usize,
    /// The progress of a running save.
    pub saved_keys: u64,
    pub last_error: String,
}

#[derive(Clone)]
pub(in crate::admin) struct Member {
    pub address: String,
    pub is_caught_up: bool,
}

/// A `cluster_groupN` line.
#[derive(Clone, Default)]
pub(in crate::admin) struct Row {
    pub name: String,
    pub id: String,
    pub is_down: bool,
    pub epoch: u64,
    pub serial: u64,
    /// The group that has gained slots last has the highest. It is 0 until a group gains any, and on older nodes.
    pub version: u64,
    pub addresses: Vec<String>,
    pub primary: String,
    pub slots: Ranges,
    /// The slots that the group may still claim, although its target may already serve them.
    pub given_slots: Ranges,
    /// The stage of the group's transfer.
    pub transfer: Option<String>,
    pub transfer_slots: usize,
}

impl Row {
    fn parse(line: &str) -> Option<Row> {
        let ranges = |name| Ranges::parse(part(line, name)?.split_terminator(';'));
        let stage = part(line, "transfer")?;
        Some(Row {
            name: part(line, "name")?.into(),
            id: part(line, "id")?.into(),
            is_down: part(line, "state")? == "down",
            epoch: part(line, "epoch")?.parse().ok()?,
            serial: part(line, "serial")?.parse().ok()?,
            version: part(line, "version").map_or(Ok(0), str::parse).ok()?,
            addresses: part(line, "addresses")?.split_terminator(';').map(Into::into).collect(),
            primary: part(line, "primary")?.into(),
            slots: ranges("ranges")?,
            given_slots: if stage == "given" { ranges("transfer_ranges")? } else { Ranges::default() },
            transfer: (stage != "none").then(|| stage.into()),
            transfer_slots: part(line, "transfer_slots")?.parse().ok()?,
        })
    }
}

impl View {
    /// Fails unless the node is a member of a formed group, and runs in cluster mode.
    pub(in crate::admin) fn of(info: &Info) -> io::Result<View> {
        let text = |name| info.get(name).unwrap_or_default().to_owned();
        let (name, address, problem) = (text("group_name"), text("group_address"), text("group_problem"));
        match (info.get("group_state"), info.get("cluster_groups_state")) {
            (None, _) => return Err(refusal("it has no 'group' line, which every node of a cluster of groups needs")),
            _ if text("cluster_enabled") != "1" => return Err(refusal("start it with cluster-enabled yes")),
            (Some("removed"), _) => return Err(refusal(format!("it has been removed from group '{name}'"))),
            (_, None | Some("forming")) => {
                return Err(io::Error::other(format!("group '{name}' is forming. {problem}")));
            }
            _ => {}
        }
        let rows: Option<Vec<Row>> = info.numbered("cluster_group").map(Row::parse).collect();
        let rows = rows.ok_or(refusal("INFO cluster is malformed"))?;
        let member = |line| Member {
            address: part(line, "address").unwrap_or_default().into(),
            is_caught_up: part(line, "caught_up") == Some("1"),
        };
        let members: Vec<Member> = info.numbered("group_member").map(member).collect();
        let is_own = |row: &&Row| row.name == name && members.iter().any(|it| row.addresses.contains(&it.address));
        Ok(View {
            own: rows.iter().find(is_own).cloned().unwrap_or_default(),
            primary: text("group_primary"),
            keys: info.sum_over_databases("keys"),
            expiring_keys: info.sum_over_databases("expires"),
            memory: Memory::of(info),
            cluster_id: text("cluster_groups_id"),
            standing: text("cluster_groups_state"),
            cluster_problem: text("cluster_groups_problem"),
            shares_users: text("cluster_groups_share_users") == "1",
            left: text("cluster_groups_left").split_terminator(';').map(Into::into).collect(),
            copied_slots: text("cluster_transfer_copied_slots").parse().unwrap_or(0),
            saved_keys: info.number("current_save_keys_processed"),
            last_error: text("cluster_transfer_last_error"),
            address,
            name,
            problem,
            members,
            rows,
        })
    }

    pub(super) fn is_in_cluster(&self) -> bool {
        receives_gossip(&self.standing)
    }

    pub(super) fn has_keys(&self) -> bool {
        self.keys > 0
    }

    pub(super) fn is_busy(&self) -> bool {
        self.own.transfer.is_some()
    }

    /// Whether the group has had slots, and is not the one into which the cluster is growing.
    pub(super) fn may_be_draining(&self) -> bool {
        let Row { version, slots, .. } = &self.own;
        let is_small = slots.len() < usize::from(SLOTS) / self.rows.len().max(1);
        *version > 0 && (slots.is_empty() || is_small && self.rows.iter().any(|row| row.version > *version))
    }

    pub(super) fn is_same_group(&self, other: &View) -> bool {
        self.name == other.name && self.members.iter().any(|member| member.address == other.address)
    }

    pub(super) fn knows(&self, other: &View) -> bool {
        self.rows.iter().any(|row| row.id == other.own.id)
    }
}
