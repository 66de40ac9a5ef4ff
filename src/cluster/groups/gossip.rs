//! Spreads the groups' summaries.
//!
//! A primary sends its summary to every node when it changes, and a heartbeat once per second. A replica sends
//! heartbeats only within its group. A node whose directory differs from a heartbeat's digest exchanges the later
//! summaries with the sender. That repairs lost messages, and carries news around a broken link.
//!
//! A group that has left gets gossip and published messages for as long as it sends heartbeats, because some clients stay
//! on its nodes until they stop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::GroupCluster;
use super::message::{Body, Message, Stamp, Summary};
use crate::group::Group;

/// The longest interval between heartbeats. Up to a fifth is taken off at random, so that their order varies.
pub(super) const HEARTBEAT_MS: u64 = 1000;
/// The least time between two exchanges that a node starts.
const EXCHANGE_INTERVAL_MS: u64 = 100;
/// How many primaries a starting node asks for news. A forgotten group should learn that before it elects a primary.
const FIRST_CONTACTS: usize = 3;

#[derive(Default)]
pub(super) struct Gossip {
    /// The summary that this node has last published.
    published: Option<Arc<Summary>>,
    next_heartbeat_ms: u64,
    next_exchange_ms: u64,
}

impl Gossip {
    /// Makes the next heartbeat due, for a node that has entered another cluster.
    pub(super) fn restart(&mut self) {
        (self.next_heartbeat_ms, self.next_exchange_ms) = (0, 0);
    }
}

impl GroupCluster {
    /// Handles a message from a node that has logged in. A call of `step` must follow.
    pub(crate) fn on_message(&mut self, Message { cluster, from, body }: Message) {
        match body {
            Body::Apply { group, name, contact } => self.on_application(&from, group, &name, contact),
            Body::Verdict { contact, refusal } => self.on_verdict(cluster, &contact, refusal),
            body if cluster != 0 && self.cluster_id() == 0 && self.outline.is_some() => {
                self.on_message_from_outside(Message { cluster, from, body })
            }
            _ if cluster != self.cluster_id() || self.outline.is_none() => {}
            Body::HandOver { epoch } => self.on_hand_over_request(from, epoch),
            _ if cluster == 0 => {}
            Body::Heartbeat { group, digest, offsets, inventory } => {
                offsets
                    .into_iter()
                    .for_each(|offsets| self.directory.on_heartbeat(group, &from, digest, offsets, inventory));
                if digest != self.directory.digest() {
                    self.begin_exchange(&from);
                }
            }
            Body::Summary { summary } => self.on_summary(summary),
            Body::Have { stamps, is_reply } => self.on_stamps(&from, &stamps, is_reply),
            Body::Get { wanted, offset, since } => self.on_part_request(from, wanted, offset, since),
            Body::Part { part } => self.on_part(&from, part),
        }
    }

    fn on_summary(&mut self, summary: Arc<Summary>) {
        let is_new_group = self.directory.get(summary.group()).is_none();
        if !self.directory.learn(summary.clone()) {
            return;
        }
        self.has_news = true;
        // The nodes of that group have missed the last publication, and the own members may not know them yet.
        if let Some(own) = self.gossip.published.clone().filter(|_| is_new_group && self.leads()) {
            summary.addresses().for_each(|to| self.send(to, Body::Summary { summary: own.clone() }));
            own.addresses().for_each(|to| self.send(to, Body::Summary { summary: summary.clone() }));
        }
    }

    pub(super) fn begin_exchange(&mut self, with: &str) {
        if self.now_ms >= self.gossip.next_exchange_ms {
            self.gossip.next_exchange_ms = self.now_ms + EXCHANGE_INTERVAL_MS;
            self.send_stamps(with, false);
        }
    }

    fn send_stamps(&mut self, to: &str, is_reply: bool) {
        self.send(to, Body::Have { stamps: self.directory.summaries().map(|it| it.stamp).collect(), is_reply });
    }

    fn on_stamps(&mut self, from: &str, stamps: &[Stamp], is_reply: bool) {
        let theirs: BTreeMap<_, _> = stamps.iter().map(|stamp| (stamp.generation.group, stamp)).collect();
        let is_later = |summary: &&Arc<Summary>| Some(&&summary.stamp) > theirs.get(&summary.group());
        for summary in self.directory.summaries().filter(is_later).cloned().collect::<Vec<_>>() {
            self.send(from, Body::Summary { summary });
        }
        if !is_reply && stamps.iter().any(|stamp| self.directory.is_news(*stamp)) {
            self.send_stamps(from, true);
        }
    }

    pub(super) fn step_gossip(&mut self, group: &Group) {
        if self.assignment().cluster == 0 {
            return;
        }
        if self.has_news && self.leads() {
            self.publish();
        }
        if self.gossip.next_heartbeat_ms == 0 {
            let contacts: Vec<_> = self.others().take(FIRST_CONTACTS).map(|it| it.summary.primary.clone()).collect();
            contacts.iter().for_each(|to| self.send_stamps(to, false));
        }
        let has_new_inventory = self.take_new_inventory();
        if self.now_ms >= self.gossip.next_heartbeat_ms {
            self.gossip.next_heartbeat_ms = self.now_ms + HEARTBEAT_MS - self.rng.next_u64() % (HEARTBEAT_MS / 5);
            self.broadcast(self.leads(), &self.heartbeat(group));
        } else if has_new_inventory {
            let primaries: Vec<String> = self.others().map(|entry| entry.summary.primary.clone()).collect();
            let heartbeat = self.heartbeat(group);
            primaries.iter().for_each(|to| self.send(to, heartbeat.clone()));
        }
    }

    fn heartbeat(&self, group: &Group) -> Body {
        let (digest, offsets) = (self.directory.digest(), self.leads().then(|| group.member_offsets()));
        Body::Heartbeat { group: self.group_id(), digest, offsets, inventory: self.inventory() }
    }

    /// Sends the own group's summary to all nodes, if it has changed.
    fn publish(&mut self) {
        let number = self.gossip.published.as_ref().map_or(0, |last| last.stamp.number);
        let summary = self.own_summary(&self.address, number);
        if let Some(mut summary) = summary.filter(|summary| self.gossip.published.as_deref() != Some(summary)) {
            summary.stamp.number += 1;
            let summary = self.gossip.published.insert(Arc::new(summary)).clone();
            self.directory.learn(summary.clone());
            self.broadcast(true, &Body::Summary { summary });
        }
    }

    /// Describes the own group as this member sees it.
    pub(super) fn own_summary(&self, primary: &str, number: u64) -> Option<Summary> {
        let outline = self.outline.as_ref()?;
        Some(Summary {
            stamp: Stamp { generation: outline.generation, epoch: outline.epoch, number },
            name: self.settings.name.clone(),
            primary: primary.to_owned(),
            members: outline.members.clone(),
            assignment: self.assignment(),
        })
    }

    /// Returns the addresses of the other members, and with `everywhere` those of all other groups too, including the
    /// lingering ones.
    pub(crate) fn audience(&self, everywhere: bool) -> BTreeSet<&String> {
        let own = self.outline.iter().flat_map(|outline| &outline.members).map(|member| &member.address);
        let lingering = self.directory.lingering().filter(|entry| entry.summary.group() != self.group_id());
        let others =
            self.others().chain(lingering).take_while(|_| everywhere).flat_map(|entry| entry.summary.addresses());
        own.chain(others).filter(|address| **address != self.address).collect()
    }

    /// Whether this node is outside its cluster, and cannot count on its published messages. A group that sends it no
    /// heartbeats sends no messages either, as is the case with an earlier release.
    pub(super) fn is_abandoned(&self) -> bool {
        self.directory.is_forgotten(self.group_id())
            || self.assignment().has_left && self.others().any(|entry| entry.is_down)
    }

    fn broadcast(&mut self, everywhere: bool, body: &Body) {
        let addresses: Vec<String> = self.audience(everywhere).into_iter().cloned().collect();
        addresses.iter().for_each(|to| self.send(to, body.clone()));
    }

    pub(super) fn send(&mut self, to: &str, body: Body) {
        if to != self.address {
            self.outbox.push((to.to_owned(), Message { cluster: self.cluster_id(), from: self.address.clone(), body }));
        }
    }
}
