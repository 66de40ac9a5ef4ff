//! The catalog: the documents that members share beside their data. They hold the users, the members' logins and the
//! loaded scripts. Its announcements also carry the primary's `notify-keyspace-events` ([`events`]).
//!
//! Only the primary writes a document. Each member announces its versions when they or its links change, and copies a
//! later version from any member that has one. Nothing enters the replication stream or the data files, so a member
//! has its users before it loads or copies any data, and other replicas never see them.
//!
//! A small change is appended to its document, and only those bytes are copied ([`shelf`]), saved and applied.
//!
//! Invariants
//! - A write is confirmed only by a majority that has it and knows no later epoch.
//! - A new primary takes its role only after a majority has announced its versions in the new epoch, and it has the
//!   latest of them. It therefore has every confirmed write.
//! - Until it changes a document, it still copies a later version, which only an absent member may have kept.
//! - Users count as saved once the state file names their version. A member that starts with older ones is not intact
//!   until it has them again, or has the latest of a serving primary or of all voters.
//! - An announcement precedes the first beacon on a link. A member that is up and has sent none has no catalog.
//!
//! Knows nothing about sockets, files, ACL rules or the form of scripts.

mod document;
mod events;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz_entries;
mod note;
mod roster;
mod shelf;
#[cfg(test)]
mod tests;
mod user_list;

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::mem::{replace, take};

pub use document::MAX_DOCUMENT_BYTES;
pub(crate) use document::{Document, SMALL_FILE_BYTES, Topic, Version, encode_record};
pub(crate) use note::{Hex, Note};
pub(crate) use roster::{Roster, SavedUsers};
pub(crate) use shelf::Cursor;
pub use user_list::MAX_DELETED_USERS;
pub(crate) use user_list::{UserList, UserName};

use super::peers::MAX_PEERS;
use document::Term;
use events::Events;
use note::{Announcement, Body, Progress};
use roster::Seat;
use shelf::{Offer, Shelf};

/// How long a change of users or of keyspace events waits for a member that is up but not needed.
pub const STRAGGLER_WAIT_MS: u64 = 1000;
/// How long a change waits for a majority.
pub const MAJORITY_WAIT_MS: u64 = 10_000;

#[derive(Default)]
pub(crate) struct Catalog {
    shares_users: bool,
    login: Option<String>,
    /// Indexed by topic.
    shelves: [Shelf; 3],
    events: Events,
    /// The latest announcement from each address, with its serial number.
    peers: BTreeMap<String, (u64, Announcement)>,
    own: Announcement,
    serial: u64,
    /// A hash of the roster to which `own` has been sent.
    announced_to: Option<u64>,
    /// The epoch in which this member may write.
    writes_in: Option<Term>,
    /// The latest users that were confirmed without a straggler. Later changes do not wait for a member that lacks them.
    overdue: Version,
    /// The group from which this node has copied before it became a member.
    early_source: Option<u64>,
    /// The users that this member had before its start, while it lacks them.
    lost_users: Option<Version>,
    has_input: bool,
    outbox: Vec<(String, Body)>,
}

pub(crate) enum Edit {
    Replace(Vec<u8>),
    Append(Vec<u8>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    NotPrimary,
    /// No majority that replicates users is up.
    NoMajority,
    TooLarge,
}

/// A write that awaits its confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Receipt {
    pub topic: Topic,
    version: Version,
    /// The epoch in which it can be confirmed.
    term: Term,
    written_ms: u64,
}

impl Receipt {
    pub(crate) fn is_for_same_write(self, other: Receipt) -> bool {
        self == Receipt { written_ms: self.written_ms, ..other }
    }

    pub(crate) fn is_older_than(self, age_ms: u64, now_ms: u64) -> bool {
        now_ms >= self.written_ms + age_ms
    }
}

impl Catalog {
    /// Starts with the documents from this member's files, indexed by topic.
    pub(crate) fn new(shares_users: bool, documents: [Document; 3], roster: &Roster<'_>) -> Catalog {
        let is_lost =
            shares_users && roster.group.is_some() && documents[Topic::Users as usize].version < roster.recorded_users;
        let lost_users = is_lost.then_some(roster.recorded_users);
        let shelves = documents.map(Shelf::new);
        Catalog { shares_users, shelves, lost_users, ..Catalog::default() }
    }

    pub(crate) fn document(&self, topic: Topic) -> &Document {
        self.shelves[topic as usize].document()
    }

    /// Returns the cursor of a reader that has the whole document.
    pub(crate) fn end(&self, topic: Topic) -> Cursor {
        self.shelves[topic as usize].end()
    }

    /// Moves `cursor` to the end of a document. Returns the offset of the bytes that it has passed.
    pub(crate) fn advance(&self, topic: Topic, cursor: &mut Cursor) -> usize {
        replace(cursor, self.end(topic)).offset_in(*cursor)
    }

    /// Returns the version that is in effect, if the document has a later one.
    pub(crate) fn outdated(&self, topic: Topic) -> Option<Version> {
        Some(self.shelves[topic as usize].applied).filter(|applied| *applied != self.document(topic).version)
    }

    pub(crate) fn is_saved(&self, topic: Topic) -> bool {
        self.shelves[topic as usize].saved == self.document(topic).version
    }

    pub(crate) fn saved_users(&self) -> SavedUsers {
        let version = self.lost_users.unwrap_or(self.shelves[Topic::Users as usize].saved);
        SavedUsers { version, is_lost: self.lost_users.is_some() }
    }

    /// Whether an appointed member must wait for the catalog before it takes the primary's role.
    pub(crate) fn delays_promotion(&self, roster: &Roster<'_>) -> bool {
        roster.leads && self.writes_in != Some(roster.term)
    }

    /// Whether all members accept each other's logins whatever the users are.
    pub(crate) fn has_all_logins(&self, roster: &Roster<'_>) -> bool {
        roster.seats.iter().all(|seat| self.recorded_login(seat).is_some())
    }

    /// Whether this member replicates users, and so does a majority that is up.
    pub(crate) fn is_sharing_users(&self, roster: &Roster<'_>) -> bool {
        self.shares_users && roster.is_majority(|seat| self.progress_of(seat, Topic::Users).is_some())
    }

    /// Whether this member does not replicate users, or no majority would even with all members up.
    pub(crate) fn keeps_own_users(&self, roster: &Roster<'_>) -> bool {
        let voters = || roster.seats.iter().filter(|seat| seat.votes);
        let may_share = voters().filter(|seat| seat.run.is_none() || self.progress_of(seat, Topic::Users).is_some());
        !self.shares_users || may_share.count() <= voters().count() / 2
    }

    // Input. A call of `step` must follow.

    pub(crate) fn set_login(&mut self, login: Option<String>) {
        (self.login, self.has_input) = (login, true);
    }

    pub(crate) fn on_applied(&mut self, topic: Topic, version: Version) {
        (self.shelves[topic as usize].applied, self.has_input) = (version, true);
    }

    pub(crate) fn on_saved(&mut self, topic: Topic, version: Version) {
        (self.shelves[topic as usize].saved, self.has_input) = (version, true);
    }

    /// Records that a link had no room for a note.
    pub(crate) fn on_unsent(&mut self) {
        self.announced_to = None;
    }

    pub(crate) fn on_note(&mut self, Note { from, body }: Note) {
        self.has_input = true;
        match body {
            Body::Have { serial, state } => {
                if self.peers.get(&from).is_some_and(|(_, known)| known.run != state.run) {
                    // This may come from an earlier run, or from a node with a copy of the member's state file.
                    self.outbox.push((from.clone(), Body::Repeat));
                }
                let is_news = |(last, known): &(u64, Announcement)| known.run != state.run || *last < serial;
                if self.peers.get(&from).map_or(self.peers.len() < MAX_PEERS, is_news) {
                    self.peers.insert(from, (serial, state));
                }
            }
            Body::Repeat => self.announced_to = None,
            Body::Get { topic, version, offset, is_raw } => {
                let part = self.shelves[topic as usize].part(topic, version, offset, is_raw);
                self.outbox.extend(part.map(|part| (from, part)));
            }
            Body::Part { topic, version, offset, bytes, is_raw } => {
                self.shelves[topic as usize].on_part(version, offset, &bytes.0, is_raw);
            }
        }
    }

    /// Changes a document on the primary.
    pub(crate) fn write(
        &mut self,
        roster: &Roster<'_>,
        topic: Topic,
        edit: Edit,
        now_ms: u64,
    ) -> Result<Receipt, Refusal> {
        if !self.may_write(roster) {
            return Err(Refusal::NotPrimary);
        }
        if topic == Topic::Users && !self.is_sharing_users(roster) {
            return Err(Refusal::NoMajority);
        }
        let shelf = &mut self.shelves[topic as usize];
        match edit {
            Edit::Replace(content) if content.len() <= MAX_DOCUMENT_BYTES => shelf.replace(roster.term, content),
            Edit::Append(more) if shelf.document().content.len() + more.len() <= MAX_DOCUMENT_BYTES => {
                shelf.append(topic, roster.term, &more);
            }
            Edit::Replace(_) | Edit::Append(_) => return Err(Refusal::TooLarge),
        }
        self.has_input = true;
        Ok(self.receipt(roster, topic, now_ms))
    }

    /// Returns the receipt for a document as it is now.
    pub(crate) fn receipt(&self, roster: &Roster<'_>, topic: Topic, now_ms: u64) -> Receipt {
        Receipt { topic, version: self.document(topic).version, term: roster.term, written_ms: now_ms }
    }

    /// Returns the notes to send, each with its recipient. They must leave before the group's messages of this step.
    pub(crate) fn step(&mut self, roster: &Roster<'_>, now_ms: u64) -> Vec<(String, Note)> {
        let hash = Some(BuildHasherDefault::<DefaultHasher>::default().hash_one(roster));
        let has_new_roster = replace(&mut self.announced_to, hash) != hash;
        let is_copying = self.shelves.iter().any(Shelf::is_copying);
        if !take(&mut self.has_input) && !has_new_roster && !is_copying {
            return Vec::new();
        }
        if self.peers.len() == MAX_PEERS {
            self.peers.retain(|address, _| roster.seats.iter().any(|seat| seat.address == address));
        }
        if roster.group.is_some() && self.early_source.take().is_some_and(|source| Some(source) != roster.group) {
            self.shelves.iter_mut().for_each(|shelf| shelf.set(Document::default()));
        }
        let mut has_changed = self.update_announcement(roster);
        self.lost_users = self.lost_users.filter(|lost| !self.has_recovered(roster, *lost));
        if self.delays_promotion(roster) && self.has_confirmed_writes(roster) {
            self.writes_in = Some(roster.term);
            // Apply all scripts again, because a replica can flush its own cache.
            self.shelves[Topic::Scripts as usize].applied = Version::default();
        }
        if self.may_write(roster) && self.shares_users {
            self.record_logins(roster);
        }
        Topic::ALL.into_iter().for_each(|topic| self.copy(roster, topic, now_ms));
        self.copy_events(roster);
        has_changed |= self.update_announcement(roster);
        if has_changed || has_new_roster {
            self.serial += 1;
            let have = Body::Have { serial: self.serial, state: self.own.clone() };
            let others = roster.seats.iter().filter(|seat| seat.address != roster.address);
            self.outbox.extend(others.map(|seat| (seat.address.to_owned(), have.clone())));
        }
        self.outbox.drain(..).map(|(to, body)| (to, Note { from: roster.address.to_owned(), body })).collect()
    }

    /// Returns whether a write is confirmed, or `None` while that is open. Users must be on a majority of the disks.
    /// Scripts need only be in memory, and only on members that have a catalog.
    pub(crate) fn verdict(&mut self, roster: &Roster<'_>, receipt: Receipt, now_ms: u64) -> Option<bool> {
        let Receipt { topic, version, term, .. } = receipt;
        if !self.may_write(roster) || term < roster.term {
            return Some(false);
        }
        let is_users = topic == Topic::Users;
        // A member can copy a later primary's document, which lacks this write, before it learns of that epoch.
        let has_it = |progress: Progress| {
            progress.held.term == version.term
                && progress.applied >= version
                && (!is_users || progress.saved >= version)
        };
        let confirms = |state: &Announcement| state.term == roster.term && state.progress(topic).is_some_and(has_it);
        if !roster.is_majority(|seat| self.announcement_of(seat).map_or(!is_users, confirms)) {
            let is_hopeless = !is_users && !roster.is_majority(|_| true);
            return (is_hopeless || receipt.is_older_than(MAJORITY_WAIT_MS, now_ms)).then_some(false);
        }
        let is_awaited = |state: &Announcement| {
            // A member without digests begins its copy anew at each change, so it cannot catch up unless changes wait.
            let copies_all = |progress: Progress| state.digests.is_empty() && progress.held < version;
            state.progress(topic).is_some_and(|it| (self.overdue..version).contains(&it.applied) || copies_all(it))
        };
        if is_users && roster.seats.iter().any(|seat| self.announcement_of(seat).is_some_and(is_awaited)) {
            if !receipt.is_older_than(STRAGGLER_WAIT_MS, now_ms) {
                return None;
            }
            self.overdue = version;
        }
        Some(true)
    }

    /// Whether this member is the primary. A document of a later epoch shows that it has been replaced.
    pub(crate) fn may_write(&self, roster: &Roster<'_>) -> bool {
        roster.leads
            && self.writes_in == Some(roster.term)
            && self.shelves.iter().all(|shelf| shelf.document().version.term <= roster.term)
    }

    /// Returns the announcement of a member that is up.
    fn announcement_of(&self, seat: &Seat<'_>) -> Option<&Announcement> {
        let theirs = self.peers.get(seat.address).map(|(_, state)| state);
        [&self.own].into_iter().chain(theirs).find(|state| Some(state.run) == seat.run)
    }

    fn progress_of(&self, seat: &Seat<'_>, topic: Topic) -> Option<Progress> {
        self.announcement_of(seat)?.progress(topic)
    }

    /// Returns whether the announcement has changed.
    fn update_announcement(&mut self, roster: &Roster<'_>) -> bool {
        let progress = |topic: Topic| {
            let Shelf { applied, saved, .. } = self.shelves[topic as usize];
            let saved = if topic == Topic::Users { saved.min(roster.recorded_users) } else { saved };
            let is_shared = self.shares_users || topic == Topic::Scripts;
            is_shared.then_some(Progress { held: self.document(topic).version, applied, saved })
        };
        let new = Announcement {
            group: roster.group.unwrap_or(0),
            run: roster.run,
            term: roster.term,
            login: self.login.clone(),
            topics: Topic::ALL.map(progress).to_vec(),
            events: Some(Box::new(self.events.latest().clone())),
            digests: self.shelves.iter().map(Shelf::digest).collect(),
        };
        replace(&mut self.own, new) != self.own
    }

    /// Whether every write that an earlier primary has confirmed, or can still confirm, is in effect here.
    fn has_confirmed_writes(&self, roster: &Roster<'_>) -> bool {
        let has_nothing_newer = |state: &Announcement| {
            let mut pairs = self.own.topics.iter().zip(&state.topics).filter_map(|(own, theirs)| own.zip(*theirs));
            pairs.all(|(own, theirs)| own.applied >= theirs.held)
        };
        roster.is_majority(|seat| self.announcement_of(seat).is_none_or(|state| state.term >= roster.term))
            && roster.seats.iter().filter_map(|seat| self.announcement_of(seat)).all(has_nothing_newer)
    }

    /// Whether this member has saved the `lost` users again, or the latest that are left.
    fn has_recovered(&self, roster: &Roster<'_>, lost: Version) -> bool {
        let saved = self.shelves[Topic::Users as usize].saved;
        let mut witnesses =
            roster.seats.iter().filter(|seat| roster.primary.map_or(seat.votes, |at| at == seat.address));
        let has_nothing_newer =
            |seat: &Seat<'_>| self.progress_of(seat, Topic::Users).is_none_or(|it| it.held <= saved);
        saved >= lost || witnesses.all(|seat| seat.run.is_some() && has_nothing_newer(seat))
    }

    fn recorded_login(&self, seat: &Seat<'_>) -> Option<&str> {
        self.document(Topic::Logins).logins().find(|(address, _)| *address == seat.address).map(|(_, login)| login)
    }

    /// Records the login that each member uses. That of an absent member stays, so that it can return.
    fn record_logins(&mut self, roster: &Roster<'_>) {
        let line = |seat: &Seat<'_>| {
            let login = match self.announcement_of(seat) {
                Some(state) => state.login.as_deref(),
                None => self.recorded_login(seat),
            };
            Some(format!("{} {}\n", seat.address, login?))
        };
        let content = roster.seats.iter().filter_map(line).collect::<String>().into_bytes();
        if self.document(Topic::Logins).content != content {
            self.shelves[Topic::Logins as usize].replace(roster.term, content);
        }
    }

    /// Returns a member with a later version, and its offer. A member that is not up qualifies too, because it may
    /// be unable to log in here until this node has its documents.
    fn source(&self, roster: &Roster<'_>, topic: Topic) -> Option<(String, Offer)> {
        let is_author = self.may_write(roster) && self.document(topic).version.term == roster.term;
        let own = self.own.progress(topic).filter(|_| !is_author)?.held;
        let offers = self.peers.iter().filter_map(|(address, (_, state))| {
            let held = state.progress(topic)?.held;
            let is_up = roster.seats.iter().any(|seat| seat.run == Some(state.run));
            let is_valid = roster.group.or(self.early_source).is_none_or(|own| own == state.group)
                && held.bytes <= MAX_DOCUMENT_BYTES as u64;
            (is_valid && held > own).then_some((is_up, held, state.digests.get(topic as usize).copied(), address))
        });
        offers.max().map(|(_, version, digest, address)| (address.clone(), Offer { version, digest }))
    }

    /// Starts, continues or abandons the copy of a document.
    fn copy(&mut self, roster: &Roster<'_>, topic: Topic, now_ms: u64) {
        let (address, offer) = self.source(roster, topic).unzip();
        let request = self.shelves[topic as usize].copy(topic, offer, now_ms);
        let Some(address) = address else { return };
        self.early_source = self.peers.get(&address).map(|(_, state)| state.group).filter(|_| roster.group.is_none());
        self.outbox.extend(request.map(|request| (address, request)));
    }
}
