//! A group: three or five nodes that elect their primary, and lose no acknowledged write. `README.md` in this folder
//! explains the protocol.
//!
//! [`Group`] is one member's state machine. It gets messages, the time and the state of the data plane. It returns
//! messages, the content of the state file, and [`Orders`] for the data plane. `control/group/` drives it.
//!
//! Invariants
//! - A member stops acknowledging as soon as it learns that the epoch is over. It reports, or starts a new duty, only
//!   after that knowledge is saved.
//! - A member reports only if it has every write that it ever acknowledged, and no lease that it granted is running.
//! - A primary is appointed only if it has at least the data of a majority of reports, or of the primary that hands
//!   over to it.
//! - The set of voters changes by one member at a time, and only after the primary has committed under the last set.
//!
//! Knows nothing about sockets, files, the clock or keys.

mod commit;
mod consensus;
mod duty;
mod forming;
mod holdings;
mod interface;
mod invariants;
mod leader;
mod leadership;
mod message;
mod peers;
mod position;
mod primary;
mod record;
mod requests;
mod saved;
mod status;
mod wire;

use std::collections::BTreeSet;

use tracing::{info, warn};

pub(crate) use commit::Commits;
pub(crate) use interface::{Access, Data, Duty, Epoch, Orders, Rule, Settings};
pub(crate) use message::Message;
pub(crate) use position::{EpochId, History};
pub use primary::HAND_OVER_MS;
pub use record::MAX_MEMBERS;
pub(crate) use record::{Change, MemberId};
pub(crate) use saved::Saved;

use crate::types::rng::Rng;
use consensus::Consensus;
use holdings::Holdings;
use leadership::Leadership;
use message::{Beacon, Echo};
use peers::Peers;
use primary::Tenure;
use record::{Committed, Member, Record};
use requests::Requests;

/// The interval between beacons, and between Raft's heartbeats.
pub(crate) const BEACON_MS: u64 = 50;
/// How long a confirmed beacon lets the primary answer reads. Every unplanned failover waits this long. It is a
/// constant because all members must agree on it. A slower round trip only delays reads.
pub const LEASE_MS: u64 = 250;
/// How long a member honours a lease that it has granted. The margin covers clocks that run at different rates.
const PROMISE_MS: u64 = LEASE_MS + LEASE_MS / 10;
/// The delay before a failed write of the state file is retried.
const SAVE_RETRY_MS: u64 = 500;
/// The interval between steps while the member waits for an election.
const ELECTION_STEP_MS: u64 = 10;

#[derive(Clone)]
pub(crate) struct Group {
    settings: Settings,
    id: MemberId,
    /// Identifies this run of the process.
    run: u64,
    /// This member's address. Empty until it is known.
    address: String,
    rng: Rng,
    now_ms: u64,
    peers: Peers,
    /// `None` until this node is a member.
    consensus: Option<Consensus>,
    leadership: Leadership,
    data: Data,
    holdings: Holdings,
    /// The state of the appointed primary, from its appointment until the epoch is over.
    tenure: Option<Tenure>,
    requests: Requests,
    orders: Orders,
    /// The end of the leases that this member has granted, including those of an earlier run.
    promised_until_ms: u64,
    /// Whether this node has stopped importing, so that the group can form.
    has_cut_over: bool,
    /// The addresses under which members have reached this node, until it is a member.
    dialled_as: BTreeSet<String>,
    /// The content of the state file, and of the write in progress.
    saved: Saved,
    saving: Option<Saved>,
    save_began_ms: u64,
    /// Why the last write of the state file failed, and when.
    save_failure: Option<(String, u64)>,
    /// The latest beacon, and when it was sent.
    beacon: Beacon,
    beacon_ms: u64,
    outbox: Vec<(String, Message)>,
}

impl Group {
    /// Returns the content of a new node's state file.
    pub(crate) fn first_state(name: &str, seed: u64) -> Saved {
        let (id, files_cover) = (random_id(&mut Rng::new(seed)), Some(Default::default()));
        let (name, address) = (name.to_owned(), String::new());
        Saved { name, id, address, files_cover, relies_on_log: false, data_epoch: 0, raft: None }
    }

    /// Starts a member from the content of its state file.
    pub(crate) fn new(settings: Settings, saved: Saved, seed: u64, now_ms: u64) -> Group {
        let mut rng = Rng::new(seed);
        let mut peers = Peers::default();
        (peers.timeout_ms, peers.now_ms, peers.awake_ms) = (settings.timeout_ms, now_ms, now_ms);
        Group {
            settings,
            id: saved.id,
            run: random_id(&mut rng),
            address: saved.address.clone(),
            rng,
            now_ms,
            peers,
            consensus: saved.raft.clone().map(|state| Consensus::restore(saved.id, state)),
            leadership: Leadership::default(),
            data: Data::default(),
            holdings: Holdings::restore(&saved),
            tenure: None,
            requests: Requests::default(),
            orders: Orders::default(),
            promised_until_ms: if saved.raft.is_some() { now_ms + PROMISE_MS } else { 0 },
            has_cut_over: false,
            dialled_as: BTreeSet::new(),
            saved,
            saving: None,
            save_began_ms: now_ms,
            save_failure: None,
            beacon: Beacon::default(),
            beacon_ms: 0,
            outbox: Vec::new(),
        }
    }

    pub(crate) fn configure(&mut self, settings: Settings) {
        self.peers.timeout_ms = settings.timeout_ms;
        self.settings = settings;
    }

    pub(crate) fn id(&self) -> MemberId {
        self.id
    }

    pub(crate) fn is_member(&self) -> bool {
        self.consensus.is_some()
    }

    pub(crate) fn orders(&self) -> &Orders {
        &self.orders
    }

    /// Returns the addresses to keep a link to. A node that is not a member dials itself too, to learn its address.
    pub(crate) fn addresses(&self) -> BTreeSet<&str> {
        match self.record() {
            Some(record) => {
                record.members.iter().map(|member| &*member.address).filter(|a| *a != self.address).collect()
            }
            None => self.settings.listed.iter().map(String::as_str).collect(),
        }
    }

    /// Whether the link to `address` works in both directions.
    pub(crate) fn is_up(&self, address: &str) -> bool {
        self.peers.up_at(address).is_some()
    }

    // Input. A call of `step` must follow.

    /// Records that a connection to `address` has been made, or why that has failed.
    pub(crate) fn on_dialled(&mut self, address: &str, result: Result<(), String>) {
        self.peers.set_refusal(address, result.err());
    }

    pub(crate) fn on_message(&mut self, message: Message, now_ms: u64) {
        self.set_time(now_ms);
        let generation = self.record().map(|record| record.generation);
        match message {
            Message::Beacon { sent_ms, echo, state } => self.on_beacon(state, sent_ms, echo),
            Message::Raft { generation: of, from, message } if Some(of) == generation => {
                self.on_raft_message(from, message);
            }
            Message::HandOver { generation: of, epoch } if Some(of) == generation => self.on_hand_over_request(epoch),
            Message::Raft { .. } | Message::HandOver { .. } => {}
        }
    }

    /// Reports the result of the write that [`Group::take_save`] has requested.
    pub(crate) fn on_saved(&mut self, result: Result<(), String>) {
        let Some(saving) = self.saving.take() else { return };
        self.leadership.on_saved(self.now_ms - self.save_began_ms);
        match result {
            Ok(()) => (self.saved, self.save_failure) = (saving, None),
            Err(error) => self.save_failure = Some((error, self.now_ms)),
        }
    }

    /// Draws the conclusions from the input, the time and the state of the data plane.
    pub(crate) fn step(&mut self, data: Data, now_ms: u64) {
        self.set_time(now_ms);
        self.data = data;
        if self.is_raft_saved()
            && let Some(committed) = self.consensus.as_ref().and_then(Consensus::newly_committed)
        {
            self.learn(committed);
        }
        self.step_forming();
        self.step_holdings();
        self.step_primary();
        let orders = self.next_orders();
        self.assert_orders(&orders);
        self.orders = orders;
        self.step_requests();
        self.step_leadership();
        self.send_beacons();
        self.assert_report();
        self.step_leader();
        self.send_raft_messages();
    }

    // Output

    /// Returns the time by which the next step is due.
    pub(crate) fn deadline_ms(&self) -> u64 {
        let is_calm = self.record().is_none() || self.serving_primary().is_some() && self.beacon.raft.has_leader;
        if is_calm || !self.beacon.has_majority { self.beacon_ms + BEACON_MS } else { self.now_ms + ELECTION_STEP_MS }
    }

    /// Whether a further acknowledgement or write can change nothing, so that the next step may wait for its deadline.
    pub(crate) fn is_steady(&self) -> bool {
        self.beacon.is_caught_up
            && !self.orders.pauses_writes
            && self.tenure.as_ref().is_none_or(|_| self.orders.lease_until_ms > 0)
    }

    pub(crate) fn take_messages(&mut self) -> Vec<(String, Message)> {
        std::mem::take(&mut self.outbox)
    }

    /// Returns the content to write to the state file, if it has changed and no write is in progress.
    pub(crate) fn take_save(&mut self) -> Option<Saved> {
        let waits = self.save_failure.as_ref().is_some_and(|(_, at_ms)| self.now_ms < at_ms + SAVE_RETRY_MS);
        if self.saving.is_some() || waits {
            return None;
        }
        self.save_began_ms = self.now_ms;
        self.saving = Some(self.state()).filter(|state| *state != self.saved || self.save_failure.is_some());
        self.saving.clone()
    }

    /// Ends all acknowledgements, and returns the last content of the state file. The process must exit afterwards.
    pub(crate) fn close(&mut self, data: Data) -> Saved {
        self.data = data;
        self.orders.acknowledges = false;
        self.close_holdings();
        self.state()
    }

    fn state(&self) -> Saved {
        Saved {
            name: self.settings.name.clone(),
            id: self.id,
            address: if self.is_member() { self.address.clone() } else { String::new() },
            files_cover: self.holdings.files_cover,
            relies_on_log: self.holdings.relies_on_log,
            data_epoch: self.holdings.data_epoch,
            raft: self.consensus.as_ref().map(Consensus::state),
        }
    }

    fn is_raft_saved(&self) -> bool {
        self.saved.raft == self.consensus.as_ref().map(Consensus::state)
    }

    /// Whether the state file has the current epoch, its primary or seal, and the epoch of the data.
    fn is_epoch_saved(&self) -> bool {
        let records = self.saved.raft.as_ref().zip(self.record());
        records.is_some_and(|(saved, record)| saved.known.record.has_same_primary(record))
            && (self.saved.id, self.saved.data_epoch) == (self.id, self.holdings.data_epoch)
    }

    fn set_time(&mut self, now_ms: u64) {
        if now_ms > self.now_ms + BEACON_MS + self.settings.timeout_ms / 2 {
            self.peers.awake_ms = now_ms;
        }
        (self.now_ms, self.peers.now_ms) = (now_ms, now_ms);
    }

    fn record(&self) -> Option<&Record> {
        self.consensus.as_ref().map(|consensus| &consensus.known().record)
    }

    /// Returns the latest beacon of a member that is up, which may be this one.
    fn beacon_of(&self, member: &Member) -> Option<&Beacon> {
        if member.id == self.id { Some(&self.beacon) } else { self.peers.up(member) }
    }

    fn is_lost(&self, member: &Member) -> bool {
        member.id != self.id && self.peers.is_lost(member)
    }

    fn has_majority(&self) -> bool {
        self.record().is_some_and(|record| record.is_majority(|member| !self.is_lost(member)))
    }

    #[cfg(any(test, feature = "omit-rules"))]
    fn omits(&self, rule: Rule) -> bool {
        self.settings.omitted == Some(rule)
    }

    #[cfg(not(any(test, feature = "omit-rules")))]
    fn omits(&self, _: Rule) -> bool {
        false
    }

    fn on_beacon(&mut self, beacon: Box<Beacon>, sent_ms: u64, echo: Option<Echo>) {
        if beacon.run == self.run || beacon.address.is_empty() || beacon.name != self.settings.name {
            return;
        }
        let echo = echo.filter(|echo| echo.run == self.run && echo.sent_ms <= self.now_ms);
        let is_new = self.peers.echo(&beacon.address).is_none_or(|known| known.run != beacon.run);
        let is_news = is_new || echo.is_some() && !self.is_up(&beacon.address);
        if !self.peers.record(beacon.clone(), sent_ms, echo.map(|echo| echo.sent_ms)) {
            return;
        }
        if is_news {
            // Confirm at once, so that the peer soon counts this link as up.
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

    /// Adopts a record that another member knows, if it is later than the own.
    fn on_known(&mut self, theirs: &Committed) {
        let Some(own) = self.consensus.as_ref().map(Consensus::known) else { return self.join(theirs) };
        if own.record.generation.group != theirs.record.generation.group || own.version() >= theirs.version() {
            return;
        }
        if own.record.generation == theirs.record.generation {
            self.learn(theirs.clone());
        } else {
            warn!("The group has been recovered by force. This member copies the data of the new primary.");
            self.enter_generation(theirs.clone());
        }
    }

    fn learn(&mut self, committed: Committed) {
        let Some(consensus) = &mut self.consensus else { return };
        log_changes(&consensus.known().record, &committed.record);
        consensus.learn(committed);
    }

    /// Starts as a member of a generation in which this node has neither voted nor acknowledged anything.
    fn enter_generation(&mut self, committed: Committed) {
        self.consensus = Some(Consensus::join(self.id, committed));
        self.leadership = Leadership::default();
        self.holdings = Holdings::new();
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
            cannot_save: self.save_failure.is_some(),
            has_majority: self.has_majority(),
            raft: self.raft_summary(),
            history: self.data.history.clone(),
            position: self.position(),
            is_loading: self.data.history.is_none() && self.data.duty.is_none(),
            is_intact: self.holdings.is_intact(),
            is_caught_up: self.is_caught_up(),
            reports: self.reports(),
            suspects_primary: self.suspects_primary(),
            leading: self.leading(),
            is_importing: !is_member && (self.orders.duty != Duty::Idle || self.data.duty != Some(Duty::Idle)),
            cuts_over: self.requests.cuts_over,
            change: self.requests.change(),
        }
    }

    /// Sends a beacon to every peer, if the state has changed or the interval has passed.
    fn send_beacons(&mut self) {
        let beacon = self.next_beacon();
        let has_changed = beacon.without_progress() != self.beacon.without_progress();
        self.beacon = beacon;
        if !has_changed && self.now_ms < self.beacon_ms + BEACON_MS && !self.holdings.has_begun_granting {
            return;
        }
        (self.beacon_ms, self.holdings.has_begun_granting) = (self.now_ms, false);
        // A new node must not make its ID known before a restart would keep it.
        if self.address.is_empty() || self.saved.id != self.id {
            return;
        }
        let mut addresses: BTreeSet<String> = self.addresses().into_iter().map(str::to_owned).collect();
        addresses.extend(self.peers.callers().cloned());
        addresses.remove(&self.address);
        for address in addresses {
            let echo = self.peers.echo(&address).map(|echo| Echo { grants_lease: self.grant(&address), ..echo });
            let state = Box::new(self.beacon.clone());
            self.outbox.push((address, Message::Beacon { sent_ms: self.now_ms, echo, state }));
        }
    }
}

/// Returns a random number that fits the wire format and is not [`record::VACANT`].
fn random_id(rng: &mut Rng) -> u64 {
    rng.next_u64() % wire::MAX_NUMBER + 1
}

fn log_changes(old: &Record, new: &Record) {
    if !old.has_same_primary(new) {
        match new.primary.and_then(|primary| new.member(primary.member)) {
            Some(primary) => info!("Group: {} is the primary of epoch {}.", primary.address, new.epoch),
            None => warn!("Group: epoch {} is sealed, and the members elect a new primary.", new.epoch),
        }
    }
    for member in new.members.iter().filter(|member| !old.members.contains(member)) {
        info!("Group: member {} ({:016x}) is {}.", member.address, member.id, status::standing_name(member.standing));
    }
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod simulator;
