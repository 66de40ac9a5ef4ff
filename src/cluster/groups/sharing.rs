//! Keeps the groups' users alike. A group gets the users of the source of its first slots, and the scripts of every source.
//!
//! A primary's heartbeats carry an [`Inventory`]. A primary that sees changes which it lacks fetches that group's users, and
//! its driver merges them into the catalog (`group/catalog/user_list.rs`). It keeps a cursor into each group's document, and
//! fetches only the amendments after it.
//!
//! Invariants
//! - A group announces and sends only users that a majority of its members has saved.
//! - A change is confirmed when all groups that replicate users announce it, and know the same groups. Any later group
//!   therefore inherits it from the source of its first slots.
//! - A recovered group serves only after it has the changes of all others.

use std::collections::BTreeMap;

use tracing::warn;

use super::directory::Entry;
use super::message::{Body, Inventory, Part, UsersState, Wanted};
use super::{GroupCluster, MAX_GROUPS, OwnUsers, SILENCE_MS};
use crate::group::GroupId;
use crate::group::catalog::{Cursor, Hex, MAX_DOCUMENT_BYTES};
use crate::group::wire::MAX_NUMBER;
use crate::slots::SLOTS;

/// The most content in one message. It is sent in hexadecimal, and must fit a link's buffer.
const PART_BYTES: usize = 64 << 10;
/// The delay before an unanswered request for a part is repeated.
const REPEAT_MS: u64 = 250;
/// How long a fetch waits for a silent group, and the delay after a refused merge.
const RETRY_MS: u64 = 1000;
/// How long an import into a group with slots waits for the source's scripts. Clients can load a missing one again.
const SCRIPTS_WAIT_MS: u64 = 1000;

#[derive(Default)]
pub(super) struct Sharing {
    own: UsersState,
    own_end: Cursor,
    /// At most one for each group in the directory.
    merged: BTreeMap<GroupId, Merged>,
    announced: Option<Inventory>,
    /// The digests of changes that the own users include. They are forgotten periodically, which bounds them.
    included: Vec<u64>,
    forget_ms: u64,
    fetch: Option<Fetch>,
    /// Why the last merge of changes was refused, and when to try again.
    refusal: Option<(String, u64)>,
    /// The requests for parts since the last step.
    requests: Vec<(String, Wanted, u64, Option<Cursor>)>,
    /// The outcome of each document that this round has inherited.
    inherited: Vec<(Wanted, Result<(), String>)>,
    scripts_deadline_ms: Option<u64>,
}

/// What the own users include of another group's document.
#[derive(Default)]
struct Merged {
    end: Cursor,
    /// The digests of the own changes before the last merge, and of the merged ones.
    digests: [Option<u64>; 2],
}

struct Fetch {
    group: GroupId,
    address: String,
    wanted: Wanted,
    since: Cursor,
    /// The digest of the own changes at the start.
    own_changes: Option<u64>,
    /// The version and the end that the last part has named.
    version: (u64, u64),
    end: Option<Cursor>,
    content: Vec<u8>,
    stage: Stage,
}

#[derive(PartialEq)]
enum Stage {
    Asking { ask_ms: u64, heard_ms: u64 },
    Complete,
    Merging,
}

impl Sharing {
    /// Drops what belongs to the previous epoch or assignment.
    pub(super) fn renew(&mut self) {
        (self.fetch, self.included, self.inherited) = Default::default();
        self.merged.clear();
        self.scripts_deadline_ms = None;
    }

    /// Lets the next offer bring its own source's scripts.
    pub(super) fn forget_offer(&mut self) {
        if self.scripts_deadline_ms.take().is_some() {
            self.inherited.clear();
        }
    }

    fn begin_fetch(&mut self, from: &Entry, wanted: Wanted, now_ms: u64) {
        let (address, stage) = (from.summary.primary.clone(), Stage::Asking { ask_ms: 0, heard_ms: now_ms });
        let group = from.summary.group();
        let own_changes = self.own.changes();
        // A difference that a merge has left as it was may lie before the cursor, as does a forgotten deletion.
        let merged = self.merged.get(&group).filter(|it| it.digests != [own_changes, from.inventory.users.changes()]);
        let since = merged.filter(|_| wanted == Wanted::ChangedUsers).map(|it| it.end).unwrap_or_default();
        self.fetch.get_or_insert(Fetch {
            group,
            address,
            wanted,
            since,
            own_changes,
            version: (0, 0),
            end: None,
            content: Vec::new(),
            stage,
        });
    }
}

/// The driver's side. A call of `step` must follow.
impl GroupCluster {
    /// Sets the own users, and answers the requests for them and for the documents of `scripts` and `libraries`.
    pub(crate) fn offer_documents(&mut self, users: &OwnUsers, scripts: &[u8], libraries: impl Fn() -> Vec<u8>) {
        let is_earlier = |theirs: Inventory| theirs.users.changes().is_some() && theirs.end.is_none();
        let state = users.state(self.others().any(|entry| !entry.is_down && is_earlier(entry.inventory)));
        let before = std::mem::replace(&mut self.sharing.own, state);
        self.sharing.own_end = users.end();
        self.sharing.included.extend(before.changes().filter(|_| before != state));
        for (to, wanted, offset, since) in std::mem::take(&mut self.sharing.requests) {
            let listed = (wanted == Wanted::Libraries).then(&libraries);
            let (version, content, end) = match (wanted, state) {
                (Wanted::Scripts | Wanted::Libraries, _) => {
                    // Such a document only grows, until its first bytes change.
                    let content = listed.as_deref().unwrap_or(scripts);
                    (
                        (self.epoch(), content.first_chunk().map_or(0, |it| u32::from_le_bytes(*it).into())),
                        content,
                        None,
                    )
                }
                (_, UsersState::Confirmed { changes, others }) => {
                    ((changes, others), users.after(since), since.map(|_| users.end()))
                }
                (Wanted::ChangedUsers | Wanted::AllUsers, _) => continue,
            };
            let rest = content.get(offset as usize..).unwrap_or_default();
            let (bytes, is_last) = (Hex(rest[..rest.len().min(PART_BYTES)].to_vec()), rest.len() <= PART_BYTES);
            self.send(&to, Body::Part { part: Part { wanted, version, offset, is_last, bytes, end, since } });
        }
    }

    /// Returns a document to merge. The driver asks again only after [`GroupCluster::on_merged`].
    pub(crate) fn take_document(&mut self) -> Option<(Wanted, Vec<u8>)> {
        let fetch = self.sharing.fetch.as_mut().filter(|fetch| fetch.stage == Stage::Complete)?;
        fetch.stage = Stage::Merging;
        Some((fetch.wanted, std::mem::take(&mut fetch.content)))
    }

    /// Reports that a majority has the merged document, or why not.
    pub(crate) fn on_merged(&mut self, result: Result<(), String>) {
        let sharing = &mut self.sharing;
        let Some(fetch) = sharing.fetch.take_if(|fetch| fetch.stage == Stage::Merging) else { return };
        if let (Err(reason), None) = (&result, &sharing.refusal) {
            warn!("Cluster: the users or scripts from {} are refused: {reason}", fetch.address);
        }
        sharing.refusal = result.clone().err().map(|reason| (reason, self.now_ms + RETRY_MS));
        match fetch.wanted {
            Wanted::ChangedUsers if result.is_ok() => {
                sharing.included.push(fetch.version.0);
                let digests = [fetch.own_changes, Some(fetch.version.0)];
                sharing.merged.insert(fetch.group, Merged { end: fetch.end.unwrap_or_default(), digests });
            }
            Wanted::ChangedUsers => {}
            Wanted::AllUsers | Wanted::Scripts | Wanted::Libraries => sharing.inherited.push((fetch.wanted, result)),
        }
    }

    /// Returns whether all groups have the own changes of users, or `None` while one that is up may still get them and it
    /// is not `too_late`. The error has the reason and the remedy.
    pub(crate) fn verdict_on_users(&self, too_late: bool) -> Option<Result<(), String>> {
        let own = self.inventory();
        let lacks = |entry: &&Entry| {
            let theirs = entry.inventory;
            theirs.users.may_be_shared() && (theirs.users.changes(), theirs.groups) != (own.users.changes(), own.groups)
        };
        let lacking: Vec<&Entry> = self.others().filter(lacks).collect();
        let knows_all = self.routing.owners.values().map(|slots| slots.len()).sum::<usize>() == usize::from(SLOTS);
        if !self.is_in_cluster() {
            return Some(Err("this group is no longer in the cluster. Send it to another group.".into()));
        } else if lacking.is_empty() && knows_all {
            return Some(Ok(()));
        }
        let names = lacking.iter().map(|entry| format!("'{}'", entry.summary.name));
        let names: Vec<String> = names.chain((!knows_all).then(|| "an unknown group".into())).collect();
        (too_late || knows_all && lacking.iter().all(|entry| entry.is_down))
            .then(|| Err(names.join(" and ") + " did not confirm it. Repeat it when all groups work."))
    }
}

impl GroupCluster {
    pub(super) fn inventory(&self) -> Inventory {
        let groups = self.others().fold(self.group_id(), |all, entry| all ^ entry.summary.group());
        Inventory { users: self.sharing.own, groups: groups % MAX_NUMBER, end: Some(self.sharing.own_end) }
    }

    pub(super) fn on_part_request(&mut self, from: String, wanted: Wanted, offset: u64, since: Option<Cursor>) {
        let is_in_cluster = self.others().any(|entry| entry.summary.addresses().any(|address| *address == from));
        if self.leads() && self.sharing.requests.len() < MAX_GROUPS && is_in_cluster {
            self.sharing.requests.push((from, wanted, offset, since));
        }
    }

    pub(super) fn on_part(&mut self, from: &str, Part { wanted, version, offset, is_last, bytes, end, since }: Part) {
        let Some(fetch @ Fetch { stage: Stage::Asking { .. }, .. }) = &mut self.sharing.fetch else { return };
        let answers_earlier_fetch = since.is_some_and(|since| since != fetch.since);
        if answers_earlier_fetch || (from, wanted, offset) != (&fetch.address, fetch.wanted, fetch.content.len() as u64)
        {
            return;
        }
        fetch.content.extend(bytes.0);
        let generation = |end: Option<Cursor>| end.map(|end| end.generation);
        let fits = generation(fetch.end) == generation(end) && (end.is_some() || fetch.version == version);
        fetch.version = version;
        fetch.end = end;
        if !fits && offset > 0 {
            self.sharing.fetch = None;
        } else if fetch.content.len() > MAX_DOCUMENT_BYTES {
            fetch.stage = Stage::Merging;
            self.on_merged(Err(format!("They exceed {MAX_DOCUMENT_BYTES} bytes.")));
        } else {
            fetch.stage = if is_last { Stage::Complete } else { Stage::Asking { ask_ms: 0, heard_ms: self.now_ms } };
        }
    }

    pub(super) fn step_sharing(&mut self) {
        if self.now_ms >= self.sharing.forget_ms {
            (self.sharing.included, self.sharing.forget_ms) = (Vec::new(), self.now_ms + SILENCE_MS);
        }
        if !self.leads() || !self.is_in_cluster() {
            return self.sharing.refusal = None;
        }
        self.skip_included_amendments();
        let is_source = |entry: &&Entry| entry.inventory.users.changes().is_some() && self.may_lack_changes_of(entry);
        let sources: Vec<GroupId> =
            self.others().filter(|it| !it.is_down).filter(is_source).map(|it| it.summary.group()).collect();
        // A random choice keeps one stuck group from blocking the others' changes.
        if !sources.is_empty()
            && self.may_fetch()
            && let Some(source) = self.directory.get(sources[self.rng.next_u64() as usize % sources.len()])
        {
            self.sharing.begin_fetch(source, Wanted::ChangedUsers, self.now_ms);
        }
        self.sharing.refusal.take_if(|(_, retry_ms)| self.now_ms >= *retry_ms + SILENCE_MS);
        let Some(Fetch { address, wanted, since, content, stage: Stage::Asking { ask_ms, heard_ms }, .. }) =
            &mut self.sharing.fetch
        else {
            return;
        };
        if self.now_ms >= *heard_ms + RETRY_MS {
            self.sharing.fetch = None;
        } else if self.now_ms >= *ask_ms {
            *ask_ms = self.now_ms + REPEAT_MS;
            let (to, request) =
                (address.clone(), Body::Get { wanted: *wanted, offset: content.len() as u64, since: Some(*since) });
            self.send(&to, request);
        }
    }

    /// Moves the cursor to the end for each group that has the same changes as this one.
    fn skip_included_amendments(&mut self) {
        let mut merged = std::mem::take(&mut self.sharing.merged);
        merged.retain(|group, _| self.directory.get(*group).is_some());
        let own = self.sharing.own.changes();
        for entry in self.others().filter(|entry| own.is_some() && entry.inventory.users.changes() == own) {
            merged.entry(entry.summary.group()).or_default().end = entry.inventory.end.unwrap_or_default();
        }
        self.sharing.merged = merged;
    }

    fn may_fetch(&self) -> bool {
        self.sharing.own != UsersState::Unknown
            && self.sharing.refusal.as_ref().is_none_or(|(_, retry_ms)| self.now_ms >= *retry_ms)
    }

    /// Whether the inventory has changed since the last call.
    pub(super) fn take_new_inventory(&mut self) -> bool {
        let inventory = self.leads().then(|| self.inventory());
        std::mem::replace(&mut self.sharing.announced, inventory) != inventory && inventory.is_some()
    }

    pub(super) fn may_lack_changes_of(&self, entry: &Entry) -> bool {
        let Sharing { own, included, .. } = &self.sharing;
        let is_included = |changes| changes == 0 || own.changes() == Some(changes) || included.contains(&changes);
        let theirs = entry.inventory.users;
        own.may_be_shared() && theirs.may_be_shared() && !theirs.changes().is_some_and(is_included)
    }

    /// Copies those of the `wanted` documents that group `source` shares with this one. Returns the outcome once there is
    /// one. After an error, the next call tries again.
    pub(super) fn inherit(&mut self, source: GroupId, wanted: &[Wanted]) -> Option<Result<(), String>> {
        let (entry, may_fetch) = (self.directory.get(source)?, self.may_fetch());
        let shares_users = match entry.inventory.users {
            UsersState::Unknown => return None,
            UsersState::EarlierRelease => return Some(Ok(())),
            UsersState::NotShared => false,
            UsersState::Confirmed { .. } => self.sharing.own.may_be_shared(),
        };
        let mut wanted = wanted.iter().filter(|wanted| shares_users || **wanted != Wanted::AllUsers);
        let inherited = &mut self.sharing.inherited;
        if let Some((_, failure)) = inherited.pop_if(|(_, result)| result.is_err()) {
            return Some(failure);
        }
        match wanted.find(|wanted| inherited.iter().all(|(done, _)| done != *wanted)) {
            Some(next) if may_fetch => self.sharing.begin_fetch(entry, *next, self.now_ms),
            Some(_) => {}
            None => return Some(Ok(())),
        }
        None
    }

    /// Copies the scripts of group `source`. Returns `Some` once that has succeeded, failed or taken too long.
    pub(super) fn try_to_inherit_scripts(&mut self, source: GroupId) -> Option<()> {
        let deadline_ms = *self.sharing.scripts_deadline_ms.get_or_insert(self.now_ms + SCRIPTS_WAIT_MS);
        (self.now_ms >= deadline_ms || self.inherit(source, &[Wanted::Scripts]).is_some()).then_some(())
    }

    pub(super) fn refusal_of_users(&self) -> Option<String> {
        self.sharing
            .refusal
            .as_ref()
            .map(|(reason, _)| format!("This group cannot take the cluster's users or scripts: {reason}"))
    }

    /// Describes a lasting difference between the users of this group and of another one that has slots.
    pub(super) fn difference_of_users(&self) -> Option<String> {
        let own = if self.leads() { self.inventory() } else { self.directory.get(self.group_id())?.inventory }.users;
        let changes = own.changes().filter(|_| !self.assignment().slots.is_empty())?;
        self.others().filter(|entry| !entry.summary.assignment.slots.is_empty()).find_map(|entry| {
            let (name, theirs) = (&entry.summary.name, entry.inventory.users);
            if theirs.changes() == Some(changes) && theirs != own {
                Some(format!(
                    "Group '{name}' has other users. Compare ACL LIST. Then send ACL SETUSER NAME to the \
                     group whose user is right."
                ))
            } else {
                (changes != 0 && !theirs.may_be_shared()).then(|| {
                    format!(
                        "Group '{name}' gets no changes of users. It needs an upgrade or 'group-replicate-acl yes'."
                    )
                })
            }
        })
    }
}
