//! What one node's INFO says about its group and its cluster.

use std::io;

use crate::admin::client::{Info, parse_name_value_pairs, refusal};
use crate::observe::cluster_groups::receives_gossip;
use crate::slots::Ranges;

pub(super) const INFO_COMMAND: &str = "INFO group cluster keyspace";

#[derive(Clone)]
pub(super) struct View {
    /// The node's address in its group.
    pub address: String,
    /// The group's name.
    pub name: String,
    /// The address of the serving primary, or empty.
    pub primary: String,
    pub problem: String,
    pub members: Vec<Member>,
    pub keys: u64,
    pub cluster_id: String,
    /// The value of `cluster_groups_state`.
    pub standing: String,
    /// The own group's row, which is empty after it has left.
    pub own: Row,
    pub rows: Vec<Row>,
    pub copied_slots: usize,
    pub last_error: String,
}

#[derive(Clone)]
pub(super) struct Member {
    pub address: String,
    pub is_caught_up: bool,
}

/// A `cluster_groupN` line.
#[derive(Clone, Default)]
pub(super) struct Row {
    pub name: String,
    pub id: String,
    pub is_down: bool,
    pub epoch: u64,
    pub serial: u64,
    pub addresses: Vec<String>,
    pub slots: Ranges,
    /// The stage of the group's transfer.
    pub transfer: Option<String>,
    pub transfer_slots: usize,
}

fn part<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    parse_name_value_pairs(line).find_map(|(key, value)| (key == name).then_some(value))
}

impl Row {
    fn parse(line: &str) -> Option<Row> {
        let range =
            |text: &str| text.split_once('-').and_then(|(first, last)| first.parse().ok().zip(last.parse().ok()));
        Some(Row {
            name: part(line, "name")?.into(),
            id: part(line, "id")?.into(),
            is_down: part(line, "state")? == "down",
            epoch: part(line, "epoch")?.parse().ok()?,
            serial: part(line, "serial")?.parse().ok()?,
            addresses: part(line, "addresses")?.split_terminator(';').map(Into::into).collect(),
            slots: Ranges::from_valid_pairs(
                part(line, "ranges")?.split_terminator(';').map(range).collect::<Option<_>>()?,
            )?,
            transfer: part(line, "transfer").filter(|stage| *stage != "none").map(Into::into),
            transfer_slots: part(line, "transfer_slots")?.parse().ok()?,
        })
    }
}

impl View {
    /// Fails unless the node is a member of a formed group, and runs in cluster mode.
    pub(super) fn of(info: &Info) -> io::Result<View> {
        let text = |name| info.get(name).unwrap_or_default().to_owned();
        let lines = |prefix: &'static str| {
            let is_numbered = move |name: &str| name.strip_prefix(prefix).is_some_and(|it| it.parse::<u32>().is_ok());
            info.fields().filter(move |(name, _)| is_numbered(name)).map(|(_, line)| line)
        };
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
        let rows: Option<Vec<Row>> = lines("cluster_group").map(Row::parse).collect();
        let rows = rows.ok_or(refusal("INFO cluster is malformed"))?;
        let member = |line| Member {
            address: part(line, "address").unwrap_or_default().into(),
            is_caught_up: part(line, "caught_up") == Some("1"),
        };
        let members: Vec<Member> = lines("group_member").map(member).collect();
        let is_own = |row: &&Row| row.name == name && members.iter().any(|it| row.addresses.contains(&it.address));
        Ok(View {
            own: rows.iter().find(is_own).cloned().unwrap_or_default(),
            primary: text("group_primary"),
            keys: lines("db").filter_map(|line| part(line, "keys")?.parse::<u64>().ok()).fold(0, u64::saturating_add),
            cluster_id: text("cluster_groups_id"),
            standing: text("cluster_groups_state"),
            copied_slots: text("cluster_transfer_copied_slots").parse().unwrap_or(0),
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

    pub(super) fn is_same_group(&self, other: &View) -> bool {
        self.name == other.name && self.members.iter().any(|member| member.address == other.address)
    }

    pub(super) fn knows(&self, other: &View) -> bool {
        self.rows.iter().any(|row| row.id == other.own.id)
    }
}
