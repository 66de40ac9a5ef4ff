//! A cluster whose shards are groups. `README.md` in this folder explains the protocol.
//!
//! [`GroupCluster`] is one node's state machine. It steps after the member's [`Group`], whose record has the slots, and
//! says how to route, what to copy and which chore the shards must do. `control/cluster/groups/` drives it.
//!
//! Invariants
//! - A node serves or deletes a slot only on its own group's committed record. Gossip can only make it serve less.
//! - Only a serving primary changes the assignment or publishes its group's summary.
//! - A primary's progress in a transfer belongs to one epoch and one assignment, and is dropped with either.
//!
//! Knows nothing about sockets, files, the clock or keys.

mod directory;
mod gossip;
mod interface;
mod message;
mod own_users;
mod profile;
mod recovery;
mod replacement;
mod requests;
mod routing;
mod sharing;
mod status;
mod syntax;
mod transfer;
mod views;

use std::sync::Arc;

use tracing::warn;

pub use directory::{MAX_GROUPS, SILENCE_MS};
pub(crate) use interface::{Chore, CopyOrder, CopyProgress, Operation, Routing, Settings};
pub(crate) use message::{Message, Wanted};
pub(crate) use own_users::OwnUsers;
pub(crate) use profile::encode_profile;
pub(crate) use requests::{CANCELLED, UNCONFIRMED};
pub use requests::{MAX_RANGES, REQUEST_TIMEOUT_MS};
pub use routing::HOLD_MS;
pub(crate) use syntax::parse_operation;
pub(crate) use views::NodeTable;

use crate::group::{Assignment, Group, GroupId, Outline};
use crate::observe::cluster_groups::TransferStats;
use crate::types::rng::Rng;
use directory::Directory;
use gossip::Gossip;
use requests::Requests;
use transfer::Round;

pub(crate) struct GroupCluster {
    settings: Settings,
    rng: Rng,
    now_ms: u64,
    /// This member's address. Empty until it is known.
    address: String,
    /// The own group at the last step. `None` while this node is not a member.
    outline: Option<Arc<Outline>>,
    directory: Directory,
    caller: replacement::Caller,
    gossip: Gossip,
    requests: Requests,
    round: Round,
    sharing: sharing::Sharing,
    /// The number of chores so far.
    tickets: u64,
    routing: Routing,
    hold: routing::Hold,
    /// Whether the outline or the directory has changed since the slots' owners were computed.
    has_news: bool,
    has_routing_changed: bool,
    stats: TransferStats,
    outbox: Vec<(String, Message)>,
}

impl GroupCluster {
    /// `saved` is the last result of [`GroupCluster::directory_text`], or empty. `seed` must be random.
    pub(crate) fn new(settings: Settings, saved: &str, seed: u64, now_ms: u64) -> GroupCluster {
        GroupCluster {
            settings,
            rng: Rng::new(seed),
            now_ms,
            address: String::new(),
            outline: None,
            directory: Directory::decode(saved, now_ms),
            caller: Default::default(),
            gossip: Gossip::default(),
            requests: Requests::default(),
            round: Round::default(),
            sharing: Default::default(),
            tickets: 0,
            routing: Routing::default(),
            hold: routing::Hold::default(),
            has_news: true,
            has_routing_changed: true,
            stats: TransferStats::default(),
            outbox: Vec::new(),
        }
    }

    pub(crate) fn configure(&mut self, settings: Settings) {
        (self.settings, self.has_news) = (settings, true);
    }

    /// Draws the conclusions from the input, the time and the group. Call it after each step of `group` and after any
    /// input. Returns whether `group` has a new request, and must step again.
    pub(crate) fn step(&mut self, group: &mut Group, now_ms: u64) -> bool {
        self.read_group(group, now_ms);
        self.step_gossip(group);
        let may_change = self.leads() && self.outline.as_ref().is_some_and(|outline| !outline.is_changing);
        let next = self.step_requests(may_change).or_else(|| may_change.then(|| self.next_assignment(group))?);
        let has_request = next.map(|next| group.request_assignment(next)).is_some();
        self.step_sharing();
        self.step_routing();
        has_request | self.step_hand_over(group)
    }

    fn read_group(&mut self, group: &mut Group, now_ms: u64) {
        self.has_news |= self.directory.set_time(now_ms);
        self.now_ms = now_ms;
        group.set_profile(&self.settings.profile);
        let outline = group.outline();
        if self.outline.as_deref() == outline.as_ref() && self.address == group.address() {
            return;
        }
        let before = self.assignment();
        group.address().clone_into(&mut self.address);
        (self.outline, self.has_news) = (outline.map(Arc::new), true);
        if self.outline.is_some() && self.directory.cluster() != self.assignment().cluster {
            let (cluster, known) = (self.assignment().cluster, std::mem::take(&mut self.caller).directory);
            self.directory = if known.cluster() == cluster { known } else { Directory::new(cluster, now_ms) };
            self.routing.owners.clear();
            self.gossip.restart();
        }
        self.note_outcome(&before);
        self.renew_round();
    }

    fn next_assignment(&mut self, group: &Group) -> Option<Assignment> {
        let own = self.assignment();
        match &own.transfer {
            _ if own.cluster == 0 && self.settings.replaces_lost => self.replacement(&own).ok().inspect(|_| {
                warn!("Cluster: this group takes the place of the lost group of its name, because of 'cluster-replace-lost'.");
            }),
            _ if !self.is_in_cluster() => None,
            _ if own.is_unverified => self.inherit_as_replacement().and_then(|()| self.verify(&own)),
            Some(transfer) => self.advance_transfer(group, &own, transfer),
            None => self.accept_offer(&own),
        }
    }

    pub(crate) fn take_messages(&mut self) -> Vec<(String, Message)> {
        std::mem::take(&mut self.outbox)
    }

    /// Whether [`GroupCluster::directory_text`] has changed.
    pub(crate) fn take_unsaved(&mut self) -> bool {
        self.directory.take_unsaved()
    }

    /// Whether the directory has a new group or member. Gossip repairs any other change after a restart, but only
    /// between nodes that can find each other.
    pub(crate) fn take_new_addresses(&mut self) -> bool {
        self.directory.take_new_addresses()
    }

    pub(crate) fn directory_text(&self) -> String {
        self.directory.encode()
    }

    /// Returns this member's address, or an empty string until it is known.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Returns the ID of the cluster, or 0.
    pub(crate) fn cluster_id(&self) -> u64 {
        self.directory.cluster()
    }

    /// Returns the group's ID, or 0 while this node is not a member.
    pub(crate) fn group_id(&self) -> GroupId {
        self.outline.as_ref().map_or(0, |outline| outline.generation.group)
    }

    fn epoch(&self) -> u64 {
        self.outline.as_ref().map_or(0, |outline| outline.epoch)
    }

    /// Returns the committed assignment. A member of a group without one has all slots.
    fn assignment(&self) -> Arc<Assignment> {
        let all = || Arc::new(Assignment { slots: crate::slots::Ranges::all(), ..Assignment::default() });
        self.outline.as_ref().map(|outline| outline.assignment.clone().unwrap_or_else(all)).unwrap_or_default()
    }

    fn is_appointed(&self) -> bool {
        self.outline.as_ref().is_some_and(|outline| outline.primary.as_ref() == Some(&self.address))
    }

    /// Whether this member is the primary, and answers clients.
    fn leads(&self) -> bool {
        self.is_appointed() && self.outline.as_ref().is_some_and(|outline| outline.is_serving)
    }

    fn is_in_cluster(&self) -> bool {
        let own = self.assignment();
        own.cluster != 0 && !own.has_left && !self.directory.is_forgotten(self.group_id())
    }

    /// Iterates over the other groups of the cluster.
    fn others(&self) -> impl Iterator<Item = &directory::Entry> {
        self.directory.active().filter(|entry| entry.summary.group() != self.group_id())
    }
}

#[cfg(test)]
mod model;
#[cfg(any(test, fuzzing))]
pub(crate) mod simulator;
