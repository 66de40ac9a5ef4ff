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

mod assignment;
mod beacons;
pub(crate) mod catalog;
mod check;
mod commit;
mod consensus;
mod duty;
mod forming;
mod hand_over;
mod holdings;
mod interface;
mod invariants;
mod lag;
mod leader;
mod leadership;
mod losses;
mod message;
mod peers;
mod position;
mod primary;
mod record;
mod requests;
mod risks;
mod saved;
mod start;
mod status;
mod trouble;
pub(crate) mod wire;

use std::collections::BTreeSet;

use tracing::{info, warn};

pub(crate) use assignment::{Assignment, GroupId, MemberOutline, Outline, Transfer, TransferStage};
pub use check::CHECK_INTERVAL_MS;
pub(crate) use commit::Commits;
pub use hand_over::HAND_OVER_MS;
pub(crate) use interface::{Access, Data, Duty, Epoch, Orders, Rule, Settings};
pub(crate) use losses::{CommitMark, Losses};
pub(crate) use message::Message;
pub(crate) use position::{EpochId, History};
pub use record::MAX_MEMBERS;
pub(crate) use record::{Change, Generation, MemberId};
pub(crate) use risks::{digest_directives, short_digest};
pub(crate) use saved::Saved;
pub(crate) use start::{Bounds, Start, StateMark};
pub(crate) use trouble::Trouble;

use crate::types::rng::Rng;
use catalog::SavedUsers;
use check::Check;
use consensus::Consensus;
use holdings::Holdings;
use lag::Lag;
use leadership::Leadership;
use message::{Beacon, Health};
use peers::Peers;
use primary::Tenure;
use record::{Committed, Member, Record};
use requests::Requests;
use trouble::Troubles;

/// The interval between beacons, and between Raft's heartbeats, unless the group is calm.
const BEACON_MS: u64 = 50;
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
    /// In a cluster: how clients reach this member.
    profile: wire::Text,
    rng: Rng,
    now_ms: u64,
    peers: Peers,
    /// `None` until this node is a member.
    consensus: Option<Consensus>,
    leadership: Leadership,
    data: Data,
    holdings: Holdings,
    users: SavedUsers,
    lag: Lag,
    troubles: Troubles,
    check: Check,
    losses: Losses,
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
    /// The latest beacon, when it was sent, and when it was last sent to all peers.
    beacon: Beacon,
    beacon_ms: u64,
    broadcast_ms: u64,
    outbox: Vec<(String, Message)>,
}

impl Group {
    /// Returns the content of a new node's state file.
    pub(crate) fn first_state(name: &str, seed: u64) -> Saved {
        let (id, files_cover) = (random_id(&mut Rng::new(seed)), Some(Default::default()));
        let (name, address) = (name.to_owned(), String::new());
        Saved {
            name,
            id,
            address,
            files_cover,
            relies_on_log: false,
            data_epoch: 0,
            raft: None,
            users: Default::default(),
        }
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
            profile: wire::Text::default(),
            rng,
            now_ms,
            peers,
            consensus: saved.raft.clone().map(|state| Consensus::restore(saved.id, state)),
            leadership: Leadership::default(),
            data: Data::default(),
            holdings: Holdings::restore(&saved),
            users: SavedUsers { version: saved.users, is_lost: false },
            lag: Lag::default(),
            troubles: Troubles::default(),
            check: Check::new(now_ms),
            losses: Losses::default(),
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
            broadcast_ms: 0,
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
        // One slow check must not slow the next election down.
        if saving != self.saved {
            self.leadership.on_saved(self.now_ms - self.save_began_ms);
        }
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
        self.step_lag();
        self.step_troubles();
        self.step_losses();
        self.step_primary();
        self.step_check();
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
        let is_waiting = self.is_member() && self.beacon.has_majority && !self.is_calm();
        if is_waiting { self.now_ms + ELECTION_STEP_MS } else { self.beacon_due_ms() }
    }

    /// Whether the group serves, and no election or hand-over is under way.
    fn is_calm(&self) -> bool {
        self.serving_primary().is_some() && self.beacon.raft.has_leader && self.requested_check().is_none()
    }

    /// Whether a further acknowledgement or write can change nothing, so that the next step may wait for its deadline.
    pub(crate) fn is_steady(&self) -> bool {
        self.is_in_step()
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
        let is_forced = std::mem::take(&mut self.check.wants_save) || self.save_failure.is_some();
        self.saving = Some(self.state()).filter(|state| is_forced || *state != self.saved);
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
            users: self.users.version,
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

    fn omits(&self, rule: Rule) -> bool {
        self.settings.omits(rule)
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
}

/// Returns a random number that fits the wire format and is not [`record::VACANT`].
pub(crate) fn random_id(rng: &mut Rng) -> u64 {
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
#[cfg(any(test, fuzzing))]
pub(crate) mod simulator;
