//! Connects the catalog to a cluster of groups: offers its documents, merges those of other groups, and answers a change of
//! users once all groups have it. `cluster/groups/sharing.rs` has the protocol.
//!
//! Invariants
//! - Users are merged under the shards' configuration lock, so no command derives a user from an outdated one.
//! - Of two concurrent changes of one user in different groups, the one that loses gets an error.

use super::scripts::Scripts;
use super::{CatalogSide, UNCONFIRMED, refusal_of_users};
use crate::base::clock;
use crate::base::random::random_u64;
use crate::cluster::groups::{GroupCluster, OwnUsers, Wanted};
use crate::commands::{Error, Outcome};
use crate::group::Group;
use crate::group::catalog::{Cursor, MAJORITY_WAIT_MS, Receipt, Refusal, Roster, Topic, UserList, UserName};
use crate::script::Registry;
use crate::shard::control::UsersEdit;
use crate::shard::mesh::tasks::Answer;
use crate::shard::orders::Order;
use crate::shard::{Message, ShardIo, Shared};

const RECOVERING: Error = Error::text("CLUSTERDOWN This group has yet to compare its users with the other groups.");
const OVERRIDDEN: Error = Error::text("ERR Another group has changed the same user at the same time. Check ACL LIST.");

#[derive(Default)]
pub(super) struct ClusterPart {
    offered: OwnUsers,
    /// The end of `offered` in the catalog's document.
    offered_end: Cursor,
    /// The cluster and the document for which `offered` is or will be made, and whether it has been.
    latest: Option<(u64, Receipt, bool)>,
    merge: Option<Merge>,
    /// At most one per client.
    changes: Vec<Change>,
}

enum Merge {
    /// The first shard checks and applies these users.
    Applying {
        theirs: UserList,
        replaces: bool,
    },
    AddingLibraries,
    Confirming(Receipt),
    Done(Outcome),
}

/// A command's change that the other groups have yet to confirm.
struct Change {
    receipt: Receipt,
    names: Vec<UserName>,
    is_overridden: bool,
    /// Set once the own group has the change.
    answer: Option<Answer<Outcome>>,
}

impl ClusterPart {
    /// Answers a command on which the own group has decided, unless it must also wait for the others.
    pub(super) fn on_verdict(&mut self, io: &mut ShardIo, receipt: Receipt, outcome: Outcome, answer: Answer<Outcome>) {
        self.changes.retain(|change| change.receipt != receipt || outcome.is_ok());
        match self.changes.iter_mut().find(|change| change.receipt == receipt) {
            Some(change) => change.answer = Some(answer),
            None => answer.send(io, outcome),
        }
    }

    pub(super) fn on_applied(&mut self, result: Result<Option<Receipt>, Error>) {
        self.merge = Some(if let Ok(Some(receipt)) = result {
            Merge::Confirming(receipt)
        } else {
            Merge::Done(result.map(drop))
        });
    }
}

impl CatalogSide {
    pub(super) fn write_users(&mut self, group: &Group, edit: UsersEdit) -> Result<Receipt, Error> {
        let place = group.outline().and_then(|outline| outline.assignment).filter(|it| it.cluster != 0 && !it.has_left);
        let cluster = place.as_ref().map_or(0, |place| place.cluster);
        let (own, _) = self.users.read(&self.catalog, cluster);
        let (amendments, names) = match (edit, place, &self.cluster.merge) {
            (UsersEdit::Command { .. }, Some(place), _) if place.is_unverified => return Err(RECOVERING),
            (UsersEdit::Command { list, names }, place, _) => {
                (own.change(&names, &UserList::parse(&list, 0), clock::unix_ms()), place.map(|_| names))
            }
            (UsersEdit::Merge, Some(_), Some(Merge::Applying { theirs, replaces })) => {
                let amendments = own.merge(theirs, *replaces);
                let taken = UserList::parse(&amendments, cluster);
                let differs = |name: &UserName| taken.mentions(name) && taken.line_of(name) != own.line_of(name);
                for change in &mut self.cluster.changes {
                    change.is_overridden |= change.names.iter().any(differs);
                }
                (amendments, None)
            }
            (UsersEdit::Merge, ..) => return Err(UNCONFIRMED),
        };
        let receipt =
            self.users.write(&mut self.catalog, &group.roster(|_| None), amendments).map_err(refusal_of_users)?;
        self.cluster.changes.extend(names.map(|names| Change { receipt, names, is_overridden: false, answer: None }));
        Ok(receipt)
    }

    /// Runs before each step of `cluster`. Returns whether the catalog needs a step.
    pub(in crate::control) fn share(
        &mut self,
        io: &mut ShardIo,
        shared: &Shared,
        group: &Group,
        cluster: &mut GroupCluster,
    ) -> bool {
        let (roster, now_ms) = (group.roster(|_| None), clock::lease_ms());
        let is_current = self.update_offer(&roster, cluster.cluster_id(), now_ms);
        let libraries = || Scripts::document_of(&shared.library_codes());
        cluster.offer_documents(&self.cluster.offered, &self.catalog.document(Topic::Scripts).content, libraries);
        let document = if self.cluster.merge.is_none() { cluster.take_document() } else { None };
        if let Some((wanted, content)) = &document {
            self.cluster.merge = Some(match wanted {
                Wanted::Scripts => self.add_scripts(&shared.scripting.registry, &roster, content),
                Wanted::Libraries => {
                    io.post(
                        0,
                        Message::order(Order::AddLibraries(Scripts::bodies(content, 0).map(Into::into).collect())),
                    );
                    Merge::AddingLibraries
                }
                Wanted::ChangedUsers | Wanted::AllUsers => {
                    self.merge_users(io, &roster, cluster.cluster_id(), content, *wanted == Wanted::AllUsers)
                }
            });
        }
        let outcome = match &self.cluster.merge {
            Some(Merge::Confirming(receipt)) => {
                self.catalog.verdict(&roster, *receipt, now_ms).map(|is| is.then_some(()).ok_or(UNCONFIRMED))
            }
            Some(Merge::Done(outcome)) => Some(outcome.clone()),
            Some(Merge::Applying { .. } | Merge::AddingLibraries) | None => None,
        };
        if let Some(outcome) = outcome {
            self.cluster.merge = None;
            cluster.on_merged(
                outcome.map_err(|it| String::from_utf8_lossy(it.message()).trim_start_matches("ERR ").into()),
            );
        }
        self.answer_changes(io, &roster, cluster, is_current);
        document.is_some()
    }

    /// Offers the users once a majority has them. Returns whether the offered ones are the latest.
    fn update_offer(&mut self, roster: &Roster<'_>, cluster: u64, now_ms: u64) -> bool {
        if !self.catalog.may_write(roster) || !self.catalog.is_sharing_users(roster) {
            let is_certain = self.catalog.may_write(roster) && self.catalog.keeps_own_users(roster);
            self.cluster.offered = if is_certain { OwnUsers::not_shared() } else { OwnUsers::default() };
            self.cluster.latest = None;
            return false;
        }
        if self.cluster.latest.is_none_or(|(of, ..)| of != cluster) {
            self.cluster.offered_end = Cursor::default();
        }
        let current = self.catalog.receipt(roster, Topic::Users, now_ms);
        let known = self.cluster.latest.filter(|(of, receipt, _)| *of == cluster && receipt.is_for_same_write(current));
        let (_, receipt, mut is_offered) = known.unwrap_or((cluster, current, false));
        if !is_offered && self.catalog.verdict(roster, receipt, now_ms) == Some(true) {
            let start = self.catalog.advance(Topic::Users, &mut self.cluster.offered_end);
            if start == 0 {
                self.cluster.offered = OwnUsers::begin(random_u64());
            }
            let (list, content) = self.users.read(&self.catalog, cluster);
            self.cluster.offered.extend(&content[start..], list);
            is_offered = true;
        }
        self.cluster.latest = Some((cluster, receipt, is_offered));
        is_offered
    }

    fn merge_users(
        &mut self,
        io: &mut ShardIo,
        roster: &Roster<'_>,
        cluster: u64,
        content: &[u8],
        replaces: bool,
    ) -> Merge {
        let theirs = UserList::parse(content, cluster);
        let (own, _) = self.users.read(&self.catalog, cluster);
        let amendments = own.merge(&theirs, replaces);
        if amendments.is_empty() {
            return Merge::Confirming(self.catalog.receipt(roster, Topic::Users, clock::lease_ms()));
        }
        io.post(0, Message::order(Order::MergeUsers(amendments)));
        Merge::Applying { theirs, replaces }
    }

    fn add_scripts(&mut self, registry: &Registry, roster: &Roster<'_>, content: &[u8]) -> Merge {
        let mut merge = Merge::Done(Ok(()));
        for body in Scripts::bodies(content, 0) {
            match self.write_scripts(registry, roster, Some(body)) {
                Ok(receipt) => merge = Merge::Confirming(receipt),
                Err(Refusal::TooLarge) => {}
                Err(Refusal::NotPrimary | Refusal::NoMajority) => return Merge::Done(Err(UNCONFIRMED)),
            }
        }
        merge
    }

    fn answer_changes(&mut self, io: &mut ShardIo, roster: &Roster<'_>, cluster: &GroupCluster, is_current: bool) {
        let partial = |reason| Error::with(format!("ERR The change is in effect here, but {reason}"));
        self.cluster.changes.retain_mut(|change| {
            let too_late = change.receipt.is_older_than(MAJORITY_WAIT_MS, clock::lease_ms());
            let outcome = match &change.answer {
                None => None,
                Some(_) if change.is_overridden => Some(Err(OVERRIDDEN)),
                Some(_) if is_current => cluster.verdict_on_users(too_late).map(|it| it.map_err(partial)),
                Some(_) => {
                    (too_late || !self.catalog.may_write(roster)).then(|| Err(partial("the other groups".into())))
                }
            };
            outcome.and_then(|outcome| change.answer.take().map(|answer| answer.send(io, outcome))).is_none()
        });
    }
}
