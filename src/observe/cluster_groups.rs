//! The state of a cluster of groups as one node sees it, for the `cluster` section of INFO.

use std::fmt::Write;

use super::group::without_separators;
use crate::slots::Ranges;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterStatus {
    /// The cluster's ID, or 0.
    pub id: u64,
    /// The own group's place: `forming`, `alone`, `new`, `member`, `recovering`, `left` or `forgotten`.
    pub state: &'static str,
    /// Sentences for the operator, or empty.
    pub problem: String,
    pub groups: Vec<GroupRow>,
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
        field("groups", &self.groups.len());
        field("groups_down", &self.groups.iter().filter(|group| group.state != "ok").count());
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
        let GroupRow { name, id, state, primary, epoch, serial, addresses, members_up, slots, transfer } = self;
        let none = TransferRow { stage: "none", peer: String::new(), slots: Ranges::default() };
        let TransferRow { stage, peer, slots: moving } = transfer.as_ref().unwrap_or(&none);
        format!(
            "name={name},id={id:016x},state={state},primary={primary},epoch={epoch},serial={serial},members={},\
             members_up={members_up},addresses={},slots={},ranges={},transfer={stage},transfer_peer={peer},\
             transfer_slots={},transfer_ranges={}",
            addresses.len(),
            addresses.join(";"),
            slots.len(),
            ranges_text(slots),
            moving.len(),
            ranges_text(moving)
        )
    }
}
