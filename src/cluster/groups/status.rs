//! Describes the cluster as this node sees it, for INFO.

use std::collections::BTreeSet;

use super::GroupCluster;
use super::directory::Entry;
use super::message::Summary;
use crate::base::sort::IndirectSort;
use crate::group::TransferStage;
use crate::observe::cluster_groups::{ClusterStatus, GroupRow, TransferRow};
use crate::slots::SLOTS;

impl GroupCluster {
    pub(crate) fn status(&self) -> ClusterStatus {
        let own = self.own_summary(&self.routing.primary, 0).filter(|own| !own.assignment.has_left);
        let others = self.others().map(|entry| self.row(&entry.summary, self.is_down(entry)));
        let is_down = !self.outline.as_ref().is_some_and(|outline| outline.is_serving);
        let mut groups: Vec<GroupRow> = own.iter().map(|own| self.row(own, is_down)).chain(others).collect();
        groups.indirect_sort_by(|a, b| a.name.cmp(&b.name));
        let left = self.directory.summaries().filter(|it| it.assignment.has_left);
        ClusterStatus {
            id: self.cluster_id(),
            state: self.state(),
            problem: self.problem(),
            shares_users: self.settings.shares_users,
            is_missed: self.predecessor().is_some(),
            groups,
            left: left.map(|it| it.name.clone()).collect(),
            last_failure: self.assignment().failure.as_str().to_owned(),
            transfers: self.stats,
            copied_slots: 0,
        }
    }

    /// A group outside the cluster may get no heartbeats, so it cannot tell.
    pub(super) fn is_down(&self, entry: &Entry) -> bool {
        entry.is_down && self.is_in_cluster()
    }

    fn state(&self) -> &'static str {
        match self.outline.as_ref().map(|outline| outline.assignment.as_deref()) {
            None => "forming",
            Some(None) => "alone",
            Some(Some(own)) if own.cluster == 0 => "new",
            Some(Some(own)) if own.has_left => "left",
            Some(Some(_)) if !self.is_in_cluster() => "forgotten",
            Some(Some(own)) if own.is_unverified => "recovering",
            Some(Some(_)) => "member",
        }
    }

    /// Returns the most urgent thing that the operator should know, or an empty string.
    pub(crate) fn problem(&self) -> String {
        let own = self.assignment();
        if self.directory.is_forgotten(self.group_id()) {
            return "The cluster has forgotten this group. It keeps its keys but serves nothing.".into();
        } else if self.predecessor().is_some() {
            return "A cluster has lost this group's earlier state. Restore its files or run 'basalt add-group \
                    --replace-lost'."
                .into();
        } else if self.outline.is_some() && own.cluster == 0 && own.slots.is_empty() {
            return "This group has no slots yet. Run 'basalt create-cluster' or 'basalt add-group'.".into();
        } else if !self.is_in_cluster() {
            return String::new();
        }
        let down: Vec<&str> = self.others().filter(|entry| entry.is_down).map(|entry| &*entry.summary.name).collect();
        let mut names = BTreeSet::from([&self.settings.name]);
        let unknown = usize::from(SLOTS) - self.routing.owners.values().map(|slots| slots.len()).sum::<usize>();
        if let Some(refusal) = self.refusal_of_users() {
            refusal
        } else if self.may_be_alone(&own) {
            "This recovered group knows no other group. Start the others. If there are none then send it CLUSTER \
             GROUPS CREATE."
                .into()
        } else if own.is_unverified && self.lacks_routes(&own) {
            "This recovered group knows no other group. If this lasts then send it CLUSTER GROUPS JOIN.".into()
        } else if own.is_unverified {
            let awaited = self.awaited_group().map(|entry| format!(" It waits for '{}'.", entry.summary.name));
            format!(
                "This group serves once all others have confirmed its recovered slots.{}",
                awaited.unwrap_or_default()
            )
        } else if !down.is_empty() {
            format!("These groups have no primary that reaches this node: {}.", down.join(" "))
        } else if let Some(twin) = self.others().find(|entry| !names.insert(&entry.summary.name)) {
            format!("Two groups are named '{}'. Remove one of them.", twin.summary.name)
        } else if unknown > 0 {
            format!("No known group has {unknown} of the slots. If this lasts then run 'basalt create-cluster' again.")
        } else {
            self.difference_of_users().unwrap_or_default()
        }
    }

    fn row(&self, summary: &Summary, is_down: bool) -> GroupRow {
        let assignment = &summary.assignment;
        let transfer = assignment.transfer.as_ref().map(|transfer| TransferRow {
            stage: match transfer.stage {
                TransferStage::Exporting => "exporting",
                TransferStage::Importing => "importing",
                TransferStage::Prepared => "prepared",
                TransferStage::Given => "given",
                TransferStage::Purging => "purging",
            },
            peer: self.directory.get(transfer.peer).map(|peer| peer.summary.name.clone()).unwrap_or_default(),
            slots: transfer.slots.clone(),
        });
        GroupRow {
            name: summary.name.clone(),
            id: summary.group(),
            state: match (is_down, assignment.is_unverified) {
                (true, _) => "down",
                (false, true) => "recovering",
                (false, false) => "ok",
            },
            primary: summary.primary.clone(),
            epoch: summary.stamp.epoch,
            serial: assignment.serial,
            version: assignment.version,
            addresses: summary.addresses().cloned().collect(),
            members_up: summary.members.iter().filter(|member| member.has_data).count(),
            slots: self.routing.owners.get(&summary.group()).cloned().unwrap_or_default(),
            transfer,
        }
    }
}
