//! The latest beacon from each address, and whether the link to it works in both directions.

use std::collections::BTreeMap;

use super::BEACON_MS;
use super::message::{Beacon, Echo};
use super::record::Member;

/// The most addresses that are remembered: the members, and a few nodes that want to join or have been removed.
pub(super) const MAX_PEERS: usize = 32;

#[derive(Clone, Debug, Default)]
pub(super) struct Peer {
    pub beacon: Option<Box<Beacon>>,
    /// When the beacon was sent, on the peer's clock.
    sent_ms: u64,
    pub received_ms: u64,
    /// When this member sent the latest beacon that the peer has confirmed.
    confirmed_ms: Option<u64>,
    /// Why no connection to the address can be made, if an attempt has failed since the last success.
    pub refusal: Option<String>,
}

impl Peer {
    /// Returns by how much the peer's wall clock is at least ahead, or if negative behind. The beacon was made between
    /// the one that it confirms and its arrival, so no delay can raise the result.
    pub(super) fn clock_lead_ms(&self, own_origin_ms: u64) -> Option<i128> {
        let theirs = i128::from(self.beacon.as_ref()?.health.clock_origin_ms? + self.sent_ms);
        let lead_at = |own_ms: u64| theirs - i128::from(own_origin_ms + own_ms);
        Some(lead_at(self.received_ms).max(0) + lead_at(self.confirmed_ms?).min(0))
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Peers {
    by_address: BTreeMap<String, Peer>,
    pub timeout_ms: u64,
    pub now_ms: u64,
    /// When this process started or resumed from a stall. Silence before that says nothing about a peer.
    pub awake_ms: u64,
}

impl Peers {
    pub(super) fn get(&self, address: &str) -> Option<&Peer> {
        self.by_address.get(address)
    }

    /// Returns the entry for `address`. If the table is full, the peer that has been silent longest makes room.
    fn entry(&mut self, address: &str) -> &mut Peer {
        if self.by_address.len() >= MAX_PEERS
            && !self.by_address.contains_key(address)
            && let Some((oldest, _)) = self.by_address.iter().min_by_key(|(_, peer)| peer.received_ms)
        {
            self.by_address.remove(&oldest.clone());
        }
        self.by_address.entry(address.to_owned()).or_default()
    }

    /// Stores a beacon. `confirmed_ms` is the time of the own beacon that it echoes. Returns false if a later beacon
    /// has overtaken it, or if it may come from a node with a copy of another member's state file.
    pub(super) fn record(&mut self, beacon: Box<Beacon>, sent_ms: u64, confirmed_ms: Option<u64>) -> bool {
        // Only the node that really is at the address receives this member's beacons, and can confirm one.
        if confirmed_ms.is_none() && self.up_at(&beacon.address).is_some_and(|known| known.run != beacon.run) {
            return false;
        }
        let now_ms = self.now_ms;
        let peer = self.entry(&beacon.address);
        let is_same_run = peer.beacon.as_ref().is_some_and(|known| known.run == beacon.run);
        if is_same_run && sent_ms < peer.sent_ms {
            return false;
        }
        (peer.beacon, peer.sent_ms, peer.received_ms) = (Some(beacon), sent_ms, now_ms);
        peer.confirmed_ms = confirmed_ms;
        true
    }

    pub(super) fn set_refusal(&mut self, address: &str, refusal: Option<String>) {
        self.entry(address).refusal = refusal;
    }

    /// Returns the confirmation of the latest beacon from `address`.
    pub(super) fn echo(&self, address: &str) -> Option<Echo> {
        let peer = self.get(address)?;
        Some(Echo { run: peer.beacon.as_ref()?.run, sent_ms: peer.sent_ms, grants_lease: false })
    }

    /// Returns the beacon from `address`, if the link has worked in both directions within the timeout.
    pub(super) fn up_at(&self, address: &str) -> Option<&Beacon> {
        let peer = self.get(address).filter(|peer| peer.refusal.is_none())?;
        // A confirmation takes up to one beacon interval in each direction.
        let contact_ms = peer.received_ms.min(peer.confirmed_ms? + 2 * BEACON_MS);
        peer.beacon.as_deref().filter(|_| self.now_ms < contact_ms + self.timeout_ms)
    }

    /// Returns the beacon of `member`, if it is up.
    pub(super) fn up(&self, member: &Member) -> Option<&Beacon> {
        self.up_at(&member.address).filter(|beacon| beacon.id == member.id)
    }

    /// Whether there is evidence that `member` cannot be reached. Just after a start or a stall, a member is neither up
    /// nor lost.
    pub(super) fn is_lost(&self, member: &Member) -> bool {
        let is_refused = self.get(&member.address).is_some_and(|peer| peer.refusal.is_some());
        match self.up_at(&member.address) {
            Some(beacon) => beacon.id != member.id,
            None => is_refused || self.now_ms >= self.awake_ms + self.timeout_ms,
        }
    }

    /// Iterates over the beacons of all nodes that are up, members or not.
    pub(super) fn all_up(&self) -> impl Iterator<Item = &Beacon> {
        self.by_address.keys().filter_map(|address| self.up_at(address))
    }

    /// Iterates over the addresses from which a beacon has arrived within the timeout.
    pub(super) fn callers(&self) -> impl Iterator<Item = &String> {
        let calls = |peer: &Peer| peer.beacon.is_some() && self.now_ms < peer.received_ms + self.timeout_ms;
        self.by_address.iter().filter(move |(_, peer)| calls(peer)).map(|(address, _)| address)
    }
}
