//! The links for gossip and copies. A cut holds a message back until its link times out. Messages may overtake each
//! other, as they do when a link is dialled again.

use std::collections::{BTreeMap, BTreeSet};

use super::Place;
use super::copy::Call;
use crate::observe::cluster_groups::Traffic;

const LINK_TIMEOUT_MS: u64 = 3000;

pub(super) enum Payload {
    Line(String),
    Call(Call),
}

#[derive(Default)]
pub(super) struct Network {
    /// Each node's input, with its time of arrival and its sender.
    inboxes: BTreeMap<Place, Vec<(u64, Place, Payload)>>,
    /// Pairs of a sender and a recipient.
    pub cuts: BTreeSet<(Place, Place)>,
    pub sent: BTreeMap<Place, Traffic>,
    /// Copies of the sent lines, if a test collects them.
    pub tapped: Option<Vec<String>>,
}

impl Network {
    pub(super) fn send(&mut self, from: Place, to: Place, arrival_ms: u64, payload: Payload) {
        if let Payload::Line(line) = &payload {
            self.sent.entry(from).or_default().gossip.add(line.len());
            self.tapped.iter_mut().for_each(|tapped| tapped.push(line.clone()));
        }
        self.inboxes.entry(to).or_default().push((arrival_ms, from, payload));
    }

    pub(super) fn receive(&mut self, to: Place, now_ms: u64) -> Vec<Payload> {
        let inbox = self.inboxes.entry(to).or_default();
        inbox.retain(|(arrival_ms, ..)| now_ms < arrival_ms + LINK_TIMEOUT_MS);
        let arrived = inbox.extract_if(.., |(at_ms, from, _)| *at_ms <= now_ms && !self.cuts.contains(&(*from, to)));
        arrived.map(|(.., payload)| payload).collect()
    }

    pub(super) fn cut(&mut self, a: Place, b: Place) {
        self.cuts.extend([(a, b), (b, a)]);
    }
}
