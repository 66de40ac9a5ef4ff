//! Users: a model of each group's catalog, administrators who change and delete users, and the check that a group never
//! serves with a user whose deletion was confirmed.

use std::collections::BTreeSet;

use super::cluster::{Cluster, Env};
use super::node::Node;
use super::operator::{join, move_to};
use super::slots_of;
use crate::cluster::groups::{OwnUsers, SILENCE_MS, Wanted};
use crate::group::catalog::{SMALL_FILE_BYTES, UserList};
use crate::group::simulator::Persistence;

/// The users in every group's configuration.
pub(super) const USERS: usize = 12;

#[derive(Default)]
pub(super) struct Users {
    /// The document that a majority of each group has saved.
    pub documents: Vec<Vec<u8>>,
    pub revoked: BTreeSet<usize>,
    /// The number of documents that primaries have begun to offer.
    pub generations: u64,
    pub fetched_bytes: usize,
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

/// Appends to a document. A small one is rewritten about every fourth time, so that short histories have both.
fn amend(document: &mut Vec<u8>, cluster: u64, amendments: &[u8]) {
    document.extend(amendments);
    if document.len() < SMALL_FILE_BYTES && document.len().is_multiple_of(4) {
        *document = UserList::parse(document, cluster).encode();
    }
}

impl Users {
    pub(super) fn has(&self, group: usize, user: usize) -> bool {
        let document = String::from_utf8_lossy(&self.documents[group]);
        document.rfind(&format!("user {user} ")) > document.rfind(&format!("-{user}\n"))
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
            env.users.fetched_bytes += content.len();
            let list = UserList::parse(document, cluster);
            amend(document, cluster, &list.merge(&UserList::parse(&content, cluster), wanted == Wanted::AllUsers));
            self.machine.on_merged(Ok(()));
        }
        if (cluster, &*document) != (self.users.offered.0, &self.users.offered.1) {
            let (of, known, offered) = &mut self.users.offered;
            if *of != cluster || known.is_empty() || !document.starts_with(known) {
                env.users.generations += 1;
                *offered = OwnUsers::begin(env.users.generations);
                *of = cluster;
                known.clear();
            }
            offered.extend(&document[known.len()..], &UserList::parse(document, cluster));
            known.clone_from(document);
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
            let list = UserList::parse(&users.documents[group], machine.cluster_id());
            let amendments = list.change(&[user.to_string().into()], &UserList::parse(line.as_bytes(), 0), now_ms);
            amend(&mut users.documents[group], list.cluster(), &amendments);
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

#[test]
fn groups_fetch_only_amendments_unless_a_difference_lasts() {
    let mut cluster = Cluster::of_three(1, None);
    let large = format!("#{},0,1,large\nuser large ~{}\n", cluster.records[0].cluster, "x".repeat(SMALL_FILE_BYTES));
    cluster.env.users.documents[0].extend(large.bytes());
    cluster.run_for(SILENCE_MS);
    cluster.env.users.fetched_bytes = 0;
    (0..USERS).for_each(|user| cluster.revoke(user % 3, user));
    assert!((1..SMALL_FILE_BYTES).contains(&cluster.env.users.fetched_bytes), "{}", cluster.env.users.fetched_bytes);
    // One group forgets a deletion that lies before its cursors.
    cluster.env.users.documents[1].extend(b"-0\n");
    cluster.run_for(3 * SILENCE_MS);
    assert!(cluster.has_one_set_of_users());
}
