//! Sends and receives beacons: at once when the state changes, and otherwise as rarely as leases and timeouts allow.

use std::collections::BTreeSet;

use super::message::{Beacon, Echo};
use super::{BEACON_MS, Duty, Group, Message};

/// The longest interval between the beacons of a calm group. It leaves 150 ms of a lease for the round trip.
const CALM_BEACON_MS: u64 = 100;
/// The longest [routine interval](Group::routine_interval_ms). Another member may have a shorter `group-timeout`.
const MAX_ROUTINE_MS: u64 = 250;

impl Group {
    pub(super) fn on_beacon(&mut self, beacon: Box<Beacon>, sent_ms: u64, echo: Option<Echo>) {
        if beacon.run == self.run || beacon.address.is_empty() || beacon.name != self.settings.name {
            return;
        }
        let echo = echo.filter(|echo| echo.run == self.run && echo.sent_ms <= self.now_ms);
        let is_new = self.peers.echo(&beacon.address).is_none_or(|known| known.run != beacon.run);
        let is_news = is_new || echo.is_some() && !self.is_up(&beacon.address);
        if !self.peers.record(beacon.clone(), sent_ms, echo.map(|echo| echo.sent_ms)) {
            return;
        }
        // Confirm at once, so that the peer soon counts this link as up, or the primary gets the most of its lease.
        if is_news {
            (self.beacon_ms, self.broadcast_ms) = (0, 0);
        } else if beacon.leading.is_some() && self.followed_address() == Some(&beacon.address) {
            self.beacon_ms = 0;
        }
        if let Some(known) = &beacon.known {
            self.on_known(known);
        }
        self.leadership.on_beacon(&beacon);
        if let Some(echo) = echo {
            self.note_primary_offset(&beacon);
            self.note_grant(&beacon, echo);
        }
    }

    /// Returns when the next periodic beacon is due. In a calm group the primary sets the pace and the others answer,
    /// so that an idle member wakes rarely.
    pub(super) fn beacon_due_ms(&self) -> u64 {
        let calm_ms = (self.settings.timeout_ms / 10).clamp(BEACON_MS, CALM_BEACON_MS);
        self.beacon_ms
            + match &self.tenure {
                _ if !self.is_calm() => BEACON_MS,
                Some(_) => calm_ms,
                None => calm_ms + calm_ms / 4,
            }
    }

    /// Returns the interval of a calm group's messages that carry no lease: Raft's heartbeats, and beacons between
    /// replicas.
    pub(super) fn routine_interval_ms(&self) -> u64 {
        MAX_ROUTINE_MS.min(self.settings.timeout_ms / 4)
    }

    pub(super) fn followed_address(&self) -> Option<&String> {
        match &self.orders.duty {
            Duty::Follow { address, .. } => Some(address),
            Duty::Idle | Duty::Import(_) | Duty::Lead(_) => None,
        }
    }

    fn next_beacon(&self) -> Beacon {
        let is_member = self.is_member();
        Beacon {
            name: self.settings.name.clone(),
            address: self.address.clone(),
            id: self.id,
            run: self.run,
            known: self.consensus.as_ref().map(|consensus| consensus.known().clone()),
            listed: if is_member { Vec::new() } else { self.settings.listed.clone() },
            priority: self.settings.priority,
            sentinel_port: self.settings.sentinel_port,
            is_async: self.settings.is_async,
            is_exiting: self.requests.is_exiting,
            cannot_save: self.cannot_save(),
            has_majority: self.has_majority(),
            raft: self.raft_summary(),
            history: self.data.history.clone(),
            position: self.position(),
            is_loading: self.data.history.is_none() && self.data.duty.is_none(),
            is_intact: self.holdings.is_intact() && !self.users.is_lost,
            is_caught_up: self.is_caught_up(),
            reports: self.reports(),
            suspects_primary: self.suspects_primary(),
            leading: self.leading(),
            is_importing: !is_member && (self.orders.duty != Duty::Idle || self.data.duty != Some(Duty::Idle)),
            cuts_over: self.requests.cuts_over,
            change: self.requests.change(),
            health: self.health(),
            profile: self.settings.is_in_cluster.then(|| self.profile.clone()),
            request: self.requested_assignment().cloned(),
            users_digest: self.data.users_digest,
            takes_sessions: true,
        }
    }

    /// Sends a beacon, if the state has changed or the interval has passed.
    pub(super) fn send_beacons(&mut self) {
        let beacon = self.next_beacon();
        let has_changed = beacon.without_progress() != self.beacon.without_progress();
        self.beacon = beacon;
        if !has_changed && self.now_ms < self.beacon_due_ms() && !self.holdings.has_begun_granting {
            return;
        }
        (self.beacon_ms, self.holdings.has_begun_granting) = (self.now_ms, false);
        // A new node must not make its ID known before a restart would keep it.
        if self.address.is_empty() || self.saved.id != self.id {
            return;
        }
        let is_routine = !has_changed && self.is_calm() && self.now_ms < self.broadcast_ms + self.routine_interval_ms();
        let addresses: BTreeSet<String> = match self.followed_address().filter(|_| is_routine) {
            Some(primary) => [primary.clone()].into(),
            None => {
                self.broadcast_ms = self.now_ms;
                let all = self.addresses().into_iter().chain(self.peers.callers().map(String::as_str));
                all.filter(|address| *address != self.address).map(str::to_owned).collect()
            }
        };
        for address in addresses {
            let echo = self.peers.echo(&address).map(|echo| Echo { grants_lease: self.grant(&address), ..echo });
            let state = Box::new(self.beacon.clone());
            self.outbox.push((address, Message::Beacon { sent_ms: self.now_ms, echo, state }));
        }
    }
}
