//! The state of a cluster of groups as one node sees it, for the `cluster` section of INFO.

use std::fmt::Write;

use super::group::without_separators;
use crate::slots::{Ranges, SLOTS};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterStatus {
    /// The cluster's ID, or 0.
    pub id: u64,
    /// The own group's place: `forming`, `alone`, `new`, `member`, `recovering`, `left` or `forgotten`.
    pub state: &'static str,
    /// Sentences for the operator, or empty.
    pub problem: String,
    /// Whether this node exchanges users with other groups.
    pub shares_users: bool,
    /// Whether a cluster expects this group to serve, although the group is in none.
    pub is_missed: bool,
    pub groups: Vec<GroupRow>,
    /// The names of the groups that have left.
    pub left: Vec<String>,
    /// Why the own group's last transfer has failed, or empty.
    pub last_failure: String,
    pub transfers: TransferStats,
    /// On a source's primary: the slots of the running transfer whose keys have been sent.
    pub copied_slots: usize,
}

/// The transfers of the own group that this process has seen end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TransferStats {
    pub completed: u64,
    pub failed: u64,
    /// On the primary: how long commands on the moving slots had to wait in the last transfer.
    pub last_pause_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupRow {
    pub name: String,
    pub id: u64,
    /// `ok`, `down` or `recovering`.
    pub state: &'static str,
    /// The address of the current or last primary.
    pub primary: String,
    pub epoch: u64,
    /// Grows with every change of the group's slots or transfer.
    pub serial: u64,
    /// The version of its claim to the slots.
    pub version: u64,
    pub addresses: Vec<String>,
    pub members_up: usize,
    pub slots: Ranges,
    pub transfer: Option<TransferRow>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TransferRow {
    pub stage: &'static str,
    /// The other group's name.
    pub peer: String,
    pub slots: Ranges,
}

/// One direction of the traffic between nodes, for CLUSTER INFO.
#[derive(Clone, Copy, Default)]
pub(crate) struct Traffic {
    pub gossip: Count,
    pub publications: Count,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Count {
    pub messages: u64,
    pub bytes: u64,
}

impl Count {
    pub(crate) fn add(&mut self, bytes: usize) {
        (self.messages, self.bytes) = (self.messages + 1, self.bytes + bytes as u64);
    }
}

/// Whether a node with this [`ClusterStatus::state`] has a current view of the other groups.
pub(crate) fn receives_gossip(state: &str) -> bool {
    matches!(state, "member" | "recovering")
}

fn ranges_text(slots: &Ranges) -> String {
    slots.pairs().iter().map(|(first, last)| format!("{first}-{last}")).collect::<Vec<_>>().join(";")
}

impl ClusterStatus {
    /// Appends the fields to the INFO section.
    pub(crate) fn write_info(&self, text: &mut String) {
        // Writing to a `String` cannot fail.
        let mut field = |name: &str, value: &dyn std::fmt::Display| _ = write!(text, "cluster_{name}:{value}\r\n");
        field("groups_id", &if self.id == 0 { String::new() } else { format!("{:016x}", self.id) });
        field("groups_state", &self.state);
        field("groups_problem", &without_separators(&self.problem));
        field("groups_share_users", &u8::from(self.shares_users));
        field("groups_miss_this_group", &u8::from(self.is_missed));
        field("groups_left", &self.left.join(";"));
        field("groups", &self.groups.len());
        field("groups_down", &self.groups.iter().filter(|group| group.state != "ok").count());
        let owned: usize = self.groups.iter().map(|group| group.slots.len()).sum();
        field("unowned_slots", &usize::from(SLOTS).saturating_sub(owned));
        field("transfers_completed", &self.transfers.completed);
        field("transfers_failed", &self.transfers.failed);
        field("transfer_copied_slots", &self.copied_slots);
        field("transfer_last_pause_ms", &self.transfers.last_pause_ms);
        field("transfer_last_error", &without_separators(&self.last_failure));
        for (index, group) in self.groups.iter().enumerate() {
            field(&format!("group{index}"), &group.fields());
        }
    }
}

impl GroupRow {
    fn fields(&self) -> String {
        let GroupRow { name, id, state, primary, epoch, serial, version, addresses, members_up, slots, transfer } =
            self;
        let none = TransferRow { stage: "none", peer: String::new(), slots: Ranges::default() };
        let TransferRow { stage, peer, slots: moving } = transfer.as_ref().unwrap_or(&none);
        format!(
            "name={name},id={id:016x},state={state},primary={primary},epoch={epoch},serial={serial},members={},\
             members_up={members_up},addresses={},slots={},ranges={},transfer={stage},transfer_peer={peer},\
             transfer_slots={},transfer_ranges={},version={version}",
            addresses.len(),
            addresses.join(";"),
            slots.len(),
            ranges_text(slots),
            moving.len(),
            ranges_text(moving)
        )
    }
}

#[cfg(test)]
pub(crate) mod examples {
    use super::*;

    /// Group `a` moves slots to `b`, `c` went down in an earlier transfer, and the last slots have no owner.
    pub(crate) fn troubled() -> ClusterStatus {
        let ranges = |pair| Ranges::from_valid_pairs(vec![pair]).unwrap();
        let transfer = |stage, peer: &str| Some(TransferRow { stage, peer: peer.into(), slots: ranges((0, 99)) });
        let group = |name: &str, state, slots, transfer| GroupRow {
            name: name.into(),
            id: 1,
            state,
            primary: format!("{name}:1"),
            epoch: 2,
            serial: 5,
            version: 1,
            addresses: (1..=3).map(|port| format!("{name}:{port}")).collect(),
            members_up: 3,
            slots: ranges(slots),
            transfer,
        };
        ClusterStatus {
            id: 0xab,
            state: "member",
            problem: "c is down.".into(),
            groups: vec![
                group("a", "ok", (0, 7999), transfer("exporting", "b")),
                group("b", "ok", (8000, 11999), transfer("importing", "a")),
                group("c", "down", (12000, 15999), transfer("importing", "b")),
            ],
            transfers: TransferStats { completed: 2, failed: 1, last_pause_ms: 12 },
            copied_slots: 25,
            ..ClusterStatus::default()
        }
    }

    /// Returns INFO as the primary of `a` writes it.
    pub(crate) fn info_text(status: &ClusterStatus) -> String {
        let mut text = "group_name:a\r\ngroup_role:primary\r\n".to_owned();
        status.write_info(&mut text);
        text
    }
}
