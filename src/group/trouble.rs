//! Why a member that is up cannot serve as the primary, and when a primary gives up its role for that.
//!
//! An error is a trouble at once. A wait becomes one after `group-stall-timeout`, because a slow command or a slow disk
//! is no failure. A trouble that follows the role comes from the load, and another failover would not end it. Each
//! failover therefore doubles the time for which the next primary bears the same trouble.

use super::message::{Beacon, Leading};
use super::record::Record;
use super::wire::wire_enum;
use super::{Commits, Group, Rule};

/// The failovers for a trouble are forgotten once no primary has had it for this long.
const MEMORY_MS: u64 = 600_000;
/// The time that the shards and the disk get to respond after a pause of the whole process.
const RESUME_MS: u64 = 1000;
/// The age at which a replication link counts as working.
const LASTING_LINK_MS: u64 = 400;
/// The time in which the other members learn of a change.
const ANNOUNCED_MS: u64 = 1000;
/// The most doublings, so that a primary that is really stuck is still replaced.
const MAX_DOUBLINGS: u32 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trouble {
    LogFails,
    SnapshotFails,
    DiskHangs,
    /// The disk hangs, but no client is waiting for it yet.
    StateFileHangs,
    ShardHangs,
    ScriptRuns,
    NoFollowers,
}
wire_enum!(Trouble {
    "log" => LogFails {},
    "snapshot" => SnapshotFails {},
    "disk" => DiskHangs {},
    "state" => StateFileHangs {},
    "shard" => ShardHangs {},
    "script" => ScriptRuns {},
    "followers" => NoFollowers {},
});

impl Trouble {
    const COUNT: usize = Trouble::NoFollowers as usize + 1;

    /// Returns the words that follow the member's address in a sentence.
    pub(super) fn describe(self) -> &'static str {
        match self {
            Trouble::LogFails => "cannot write its append-only file",
            Trouble::SnapshotFails if crate::tier::get().is_some() => {
                "has failed to read its tier or to save a snapshot"
            }
            Trouble::SnapshotFails => "has failed to save its last snapshot",
            Trouble::DiskHangs | Trouble::StateFileHangs => "has a disk that hangs",
            Trouble::ShardHangs => "has a shard that does not respond",
            Trouble::ScriptRuns => "is busy running a script",
            Trouble::NoFollowers => "gets no replication links from the other members",
        }
    }
}

/// The recent failovers for one kind of trouble.
#[derive(Clone, Copy, Debug, Default)]
struct Failovers {
    count: u32,
    /// When a primary last had the trouble.
    seen_ms: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Troubles {
    /// This member's trouble, and since when it counts as one.
    own: Option<(Trouble, u64)>,
    /// The trouble of the current or sealed epoch's primary, and that epoch.
    of_primary: Option<(Trouble, u64)>,
    failovers: [Failovers; Trouble::COUNT],
    /// When this primary first and last had neither a lease nor enough replication links.
    unfollowed_ms: Option<(u64, u64)>,
    /// Since when the group could do without this member and its trouble.
    dispensable_ms: Option<u64>,
}

impl Troubles {
    pub(super) fn own(&self) -> Option<Trouble> {
        self.own.map(|(trouble, _)| trouble)
    }
}

impl Group {
    pub(super) fn step_troubles(&mut self) {
        self.note_followers();
        let saving = self.saving.as_ref().map(|_| (self.save_began_ms, Trouble::StateFileHangs));
        let unfollowed = self.troubles.unfollowed_ms.map(|(since_ms, _)| (since_ms, Trouble::NoFollowers));
        let longest = [self.data.longest_wait, unfollowed].into_iter().flatten().min();
        let is_stall = |&(since_ms, kind): &(u64, Trouble)| {
            let has_had_time = self.now_ms >= self.peers.awake_ms + RESUME_MS || self.troubles.own() == Some(kind);
            has_had_time && self.now_ms >= since_ms + self.settings.stall_timeout_ms
        };
        let stall = |wait: Option<(u64, Trouble)>| wait.filter(is_stall).map(|(_, kind)| kind);
        let trouble = stall(longest).or(self.data.error).or(stall(saving));
        if trouble != self.troubles.own() {
            self.troubles.own = trouble.map(|trouble| (trouble, self.now_ms));
        }
        self.count_failovers();
        self.note_dispensable();
    }

    /// Notes whether a majority is up, but does not connect to this primary. That lasts through the election, so that
    /// another member is chosen.
    fn note_followers(&mut self) {
        if self.record().is_some_and(|record| record.primary.is_none()) {
            return;
        }
        let needs_links = self.tenure.as_ref().is_some_and(|tenure| tenure.lease_until_ms <= self.now_ms);
        let unfollowed = &mut self.troubles.unfollowed_ms;
        if !needs_links || !self.beacon.has_majority {
            *unfollowed = None;
        } else if self.data.member_links < Commits::needed_of(&self.orders.voters) {
            *unfollowed = Some((unfollowed.map_or(self.now_ms, |(since_ms, _)| since_ms), self.now_ms));
        } else {
            // A link that lasts carries a full sync. One that breaks again at once is of no use.
            unfollowed.take_if(|(_, last_ms)| self.now_ms >= *last_ms + LASTING_LINK_MS);
        }
    }

    fn count_failovers(&mut self) {
        let Some(epoch) = self.record().map(|record| record.epoch) else { return };
        if let Some((trouble, _)) = self.troubles.of_primary.take_if(|(_, of)| *of != epoch) {
            self.troubles.failovers[trouble as usize].count += 1;
        }
        let Some(beacon) = self.appointed().and_then(|primary| self.beacon_of(primary)) else { return };
        self.troubles.of_primary = beacon.health.trouble.map(|trouble| (trouble, epoch));
        if let Some((trouble, _)) = self.troubles.of_primary {
            self.troubles.failovers[trouble as usize] =
                Failovers { count: self.recent_failovers(trouble), seen_ms: self.now_ms };
        }
    }

    fn recent_failovers(&self, trouble: Trouble) -> u32 {
        let Failovers { count, seen_ms } = self.troubles.failovers[trouble as usize];
        if self.now_ms < seen_ms + MEMORY_MS && !self.omits(Rule::Backoff) { count } else { 0 }
    }

    /// Returns the trouble for which this primary should give up its role now.
    pub(super) fn reason_to_resign(&self) -> Option<Trouble> {
        let (trouble, since_ms) = self.troubles.own.filter(|_| !self.omits(Rule::Resignation))?;
        // Other troubles rarely follow the role, so their second failover is as quick as the first.
        let is_from_command = matches!(trouble, Trouble::ShardHangs | Trouble::ScriptRuns);
        let doublings = self.recent_failovers(trouble).saturating_sub((!is_from_command).into()).min(MAX_DOUBLINGS);
        (self.now_ms >= since_ms + self.settings.stall_timeout_ms * ((1 << doublings) - 1)).then_some(trouble)
    }

    /// Returns why the serving primary cannot acknowledge writes, if a member's trouble is the cause.
    pub(super) fn impairment(&self, record: &Record) -> Option<&'static str> {
        let primary = self.beacon_of(self.serving_primary()?)?;
        if primary.health.trouble.is_some_and(|trouble| trouble != Trouble::StateFileHangs) {
            return Some("The primary cannot serve fully, and has not been replaced");
        }
        let Leading::Active { committed, .. } = primary.leading? else { return None };
        let is_stopped = |beacon: &Beacon| {
            !matches!(beacon.health.trouble, None | Some(Trouble::SnapshotFails | Trouble::StateFileHangs))
        };
        let commits = record.is_majority(|member| self.beacon_of(member).is_some_and(|beacon| !is_stopped(beacon)));
        let has_cause = record.voters().filter_map(|member| self.beacon_of(member)).any(is_stopped);
        let waits = !primary.is_async && primary.position?.offset > committed;
        (waits && !commits && has_cause).then_some("Too few members can acknowledge writes")
    }

    /// Notes whether this member has a trouble, and a healthy primary would keep its majority without it.
    fn note_dispensable(&mut self) {
        let stays = |beacon: &Beacon| beacon.is_caught_up && beacon.id != self.id;
        let primary = self.serving_primary().and_then(|primary| self.beacon_of(primary));
        let is_dispensable = self.troubles.own.is_some()
            && primary.is_some_and(|beacon| beacon.health.trouble.is_none())
            && self.record().is_some_and(|record| record.is_majority(|it| self.beacon_of(it).is_some_and(stays)));
        self.troubles.dispensable_ms = is_dispensable.then(|| self.troubles.dispensable_ms.unwrap_or(self.now_ms));
    }

    /// Whether this replica may interrupt its stream for a full sync that would end its trouble. Members with a trouble
    /// and a lower ID get the time to leave first.
    pub(crate) fn may_leave_for_sync(&self) -> bool {
        let beacons = self.record().into_iter().flat_map(Record::voters).filter_map(|member| self.beacon_of(member));
        let earlier = beacons.filter(|beacon| beacon.health.trouble.is_some() && beacon.id < self.id).count() as u64;
        self.troubles.dispensable_ms.is_some_and(|since_ms| self.now_ms >= since_ms + (1 + 2 * earlier) * ANNOUNCED_MS)
    }

    /// Whether the state file cannot be written now.
    pub(super) fn cannot_save(&self) -> bool {
        let hangs = matches!(self.troubles.own(), Some(Trouble::DiskHangs | Trouble::StateFileHangs));
        self.save_failure.is_some() || self.saving.is_some() && hangs
    }
}
