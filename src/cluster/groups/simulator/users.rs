//! Users: a model of each group's catalog, administrators who change and delete users, and the check that a group never
//! serves with a user whose deletion was confirmed.

use std::collections::BTreeSet;

use super::cluster::{Cluster, Env};
use super::node::Node;
use super::operator::{join, move_to};
use super::slots_of;
use crate::cluster::groups::{OwnUsers, SILENCE_MS, Wanted};
use crate::group::catalog::UserList;
use crate::group::simulator::Persistence;

/// The users in every group's configuration.
pub(super) const USERS: usize = 12;

#[derive(Default)]
pub(super) struct Users {
    /// The document that a majority of each group has saved.
    pub documents: Vec<Vec<u8>>,
    pub revoked: BTreeSet<usize>,
}

/// A primary's state.
#[derive(Default)]
pub(super) struct Driver {
    /// The cluster and the document that it offers.
    offered: (u64, Vec<u8>, OwnUsers),
    /// The deletions that await the other groups.
    deleting: Vec<usize>,
}

pub(super) fn configured() -> Vec<u8> {
    (0..USERS).flat_map(|user| format!("user {user} on\n").into_bytes()).collect()
}

impl Users {
    pub(super) fn has(&self, group: usize, user: usize) -> bool {
        String::from_utf8_lossy(&self.documents[group]).contains(&format!("user {user} "))
    }
}

impl Node {
    /// Models `control/group/catalog/cluster.rs`. `may_write` is whether the node is a primary with its majority.
    pub(super) fn share_users(&mut self, env: &mut Env, group: usize, may_write: bool) {
        if !may_write {
            self.users = Driver::default();
            return self.machine.offer_documents(&OwnUsers::default(), &[], Vec::new);
        }
        let (cluster, document) = (self.machine.cluster_id(), &mut env.users.documents[group]);
        if let Some((wanted, content)) = self.machine.take_document() {
            let mut list = UserList::parse(document, cluster);
            list.merge(&UserList::parse(&content, cluster), wanted == Wanted::AllUsers);
            *document = list.encode();
            self.machine.on_merged(Ok(()));
        }
        if (cluster, &*document) != (self.users.offered.0, &self.users.offered.1) {
            self.users.offered = (cluster, document.clone(), OwnUsers::confirmed(&UserList::parse(document, cluster)));
        }
        self.machine.offer_documents(&self.users.offered.2, &[], Vec::new);
        if !self.users.deleting.is_empty()
            && let Some(verdict) = self.machine.verdict_on_users(false)
        {
            env.users.revoked.extend(self.users.deleting.drain(..).filter(|_| verdict.is_ok()));
        }
        if !self.served_keys().is_empty()
            && let Some(user) = env.users.revoked.iter().find(|user| env.users.has(group, **user))
        {
            env.oracle.violation.get_or_insert(format!("revoked user: g{group} serves user {user}"));
        }
    }
}

impl Cluster {
    /// Deletes a user, or changes its rules if the group has it.
    pub(super) fn change_user(&mut self, group: usize, user: usize, deletes: bool) {
        let Some(node) = self.primary(group).and_then(|place| self.nodes.get_mut(&place)) else { return };
        let (machine, users, now_ms) = (&node.machine, &mut self.env.users, self.env.now_ms);
        if machine.is_in_cluster() && !machine.assignment().is_unverified && (deletes || users.has(group, user)) {
            let line = if deletes { String::new() } else { format!("user {user} on ~{now_ms}") };
            let mut list = UserList::parse(&users.documents[group], machine.cluster_id());
            list.change(&[user.to_string().into()], &UserList::parse(line.as_bytes(), 0), now_ms);
            users.documents[group] = list.encode();
            node.users.deleting.extend(deletes.then_some(user));
            self.note(format!("g{group} sets user {user} to '{line}'"));
        }
    }

    pub(super) fn has_one_set_of_users(&self) -> bool {
        let stamped =
            |group: usize| UserList::parse(&self.env.users.documents[group], self.records[group].cluster).digest(true);
        self.active().map(stamped).collect::<BTreeSet<_>>().len() <= 1
    }

    fn revoke(&mut self, group: usize, user: usize) {
        self.change_user(group, user, true);
        self.wait_for("the deletion is confirmed", |cluster| cluster.env.users.revoked.contains(&user));
    }
}

#[test]
fn a_deleted_user_returns_with_no_added_recovered_or_replaced_group() {
    let mut cluster = Cluster::apart(1, 3, Persistence::Always, None);
    // This deletion is from before the cluster, and has no stamp.
    cluster.env.users.documents[0].drain(.."user 0 on\n".len());
    cluster.env.users.revoked.insert(0);
    cluster.unite(2);
    let backup = cluster.back_up(1);
    cluster.revoke(1, 1);
    cluster.carry_out(2, join((0, 0)));
    cluster.carry_out(0, move_to(2, slots_of(2)));
    cluster.recover_from(1, &backup);
    cluster.settle();
    cluster.replace(2);
    cluster.settle();
    assert_eq!(cluster.env.users.revoked.len(), 2);
}

#[test]
fn a_deletion_during_a_partition_is_unconfirmed_and_then_spreads() {
    let mut cluster = Cluster::of_three(1, None);
    cluster.isolate(2);
    cluster.change_user(0, 0, true);
    cluster.run_for(2 * SILENCE_MS);
    cluster.change_user(2, 0, false);
    assert!(cluster.env.users.revoked.is_empty() && !cluster.env.users.has(1, 0));
    cluster.mend();
    cluster.settle();
    assert!(cluster.groups().all(|group| !cluster.env.users.has(group, 0)));
}

#[test]
fn a_group_that_leaves_does_not_confirm_a_pending_deletion() {
    // In this history, g3 deletes a user and leaves while g1 has no primary. The oracle checks every tick.
    assert!(super::faults::run_history(71).env.oracle.violation.is_none());
}
