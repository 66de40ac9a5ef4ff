//! What a member knows about its own data: its position, and whether it still has every write that it has acknowledged.
//!
//! A member is *intact* if it has them all. A restart can lose them, so the state file says in advance which data files
//! would be good enough ([`Saved::files_cover`]). A member that is not intact becomes so by catching up with a primary.

use tracing::{info, warn};

use super::message::{Beacon, Leading};
use super::position::Position;
use super::{Duty, Epoch, EpochId, Group, Rule, Saved, random_id};

#[derive(Clone, Debug)]
pub(super) struct Holdings {
    /// Whether the member is intact. `None` until its files are loaded.
    intact: Option<bool>,
    pub files_cover: Option<Position>,
    pub relies_on_log: bool,
    pub data_epoch: u64,
    /// The latest epoch that the state file knew at the start.
    known_at_start: Option<Epoch>,
    /// Whether the data has been complete and free of an uncommitted tail at some time since it was last in doubt.
    pub has_caught_up: bool,
    /// A position that the primary has had during this run of the member. It covers all earlier acknowledgements.
    target: Option<Position>,
    /// Whether the member grants leases, and whether the primary has yet to learn that.
    pub grants: bool,
    pub has_begun_granting: bool,
}

impl Holdings {
    /// Returns the state of a member that has acknowledged nothing.
    pub(super) fn new() -> Holdings {
        Holdings {
            intact: Some(true),
            files_cover: Some(Position::default()),
            relies_on_log: false,
            data_epoch: 0,
            known_at_start: None,
            has_caught_up: false,
            target: None,
            grants: false,
            has_begun_granting: false,
        }
    }

    pub(super) fn restore(saved: &Saved) -> Holdings {
        let Saved { files_cover, relies_on_log, data_epoch, .. } = *saved;
        let record = saved.raft.as_ref().map(|raft| &raft.known.record);
        let known_at_start = record.map(|record| Epoch { tag: record.generation.tag, number: record.epoch });
        Holdings { intact: None, files_cover, relies_on_log, data_epoch, known_at_start, ..Holdings::new() }
    }

    pub(super) fn is_intact(&self) -> bool {
        self.intact == Some(true)
    }
}

impl Group {
    /// Returns the position of the data in memory.
    pub(super) fn position(&self) -> Option<Position> {
        self.position_at(self.data.history.as_ref()?.offset)
    }

    fn position_at(&self, offset: u64) -> Option<Position> {
        let tag = self.record().map_or(0, |record| record.generation.tag);
        Some(self.data.history.as_ref()?.position_at(offset, tag, self.holdings.data_epoch))
    }

    /// Returns the position that the member may acknowledge.
    pub(super) fn acknowledgeable_position(&self) -> Option<Position> {
        let offset = self.data.history.as_ref()?.offset;
        self.position_at(if self.needs_disk() { offset.min(self.data.synced_offset?) } else { offset })
    }

    /// Whether the state file says, or is about to say, that the files cover all acknowledgements.
    pub(super) fn needs_disk(&self) -> bool {
        let mut states = [Some(&self.saved), self.saving.as_ref()].into_iter().flatten();
        self.settings.syncs_always
            || self.holdings.files_cover.is_some()
            || states.any(|state| state.files_cover.is_some())
    }

    /// Whether a restart would notice the loss of a write that the member acknowledges now. It would not while the
    /// state file accepts any files that reach a fixed position.
    pub(super) fn may_acknowledge(&self) -> bool {
        let mut states = [Some(&self.saved), self.saving.as_ref()].into_iter().flatten();
        (self.holdings.files_cover.is_none() || self.holdings.relies_on_log)
            && states.all(|state| state.files_cover.is_none() || state.relies_on_log)
    }

    /// Takes the position to catch up with from a beacon that was sent during this run.
    pub(super) fn note_primary_offset(&mut self, beacon: &Beacon) {
        let is_current = self.record().is_some_and(|record| beacon.agrees_with(record));
        if is_current
            && matches!(beacon.leading, Some(Leading::Active { .. }))
            && let Some(position) = beacon.position
            && self.holdings.target.is_none_or(|target| target.epoch < position.epoch)
        {
            self.holdings.target = Some(position);
        }
    }

    pub(super) fn step_holdings(&mut self) {
        if self.holdings.intact.is_none() {
            if self.data.duty.is_none() {
                return;
            }
            self.judge_files();
        }
        if let Some(position) = self.acknowledgeable_position() {
            self.holdings.data_epoch = self.holdings.data_epoch.max(position.epoch);
            let has_reached = |target: Position| target.epoch == position.epoch && target.offset <= position.offset;
            let is_current = self.record().is_some_and(|record| record.epoch == position.epoch);
            let is_complete = match self.data.duty {
                Some(Duty::Follow { .. }) => self.data.is_streaming && self.holdings.target.is_some_and(has_reached),
                Some(Duty::Lead(_)) => self.orders.acknowledges,
                Some(Duty::Idle | Duty::Import(_)) | None => false,
            };
            if is_complete && is_current {
                if !self.holdings.is_intact() {
                    info!("Group: this member has caught up, and counts in elections again.");
                }
                (self.holdings.intact, self.holdings.has_caught_up) = (Some(true), true);
            }
        }
        self.holdings.has_caught_up &= self.data.history.is_some();
        self.holdings.files_cover = self.next_files_cover();
        // An empty append-only file reaches every position of epoch 0.
        self.holdings.relies_on_log = (self.holdings.relies_on_log || self.settings.syncs_always)
            && self.holdings.files_cover.is_some_and(|needed| needed.epoch > 0);
    }

    /// Keeps the member from counting until it has caught up. Call it before the first step.
    pub(crate) fn distrust_files(&mut self) {
        self.holdings.files_cover = None;
    }

    /// Keeps a deposed primary from serving reads until it has caught up, because it is about to log further writes.
    pub(crate) fn expect_tail(&mut self) {
        self.holdings.has_caught_up = false;
    }

    /// Decides whether the files that were loaded at the start hold every acknowledged write.
    fn judge_files(&mut self) {
        if self.is_state_older_than_data() && !self.omits(Rule::StateBound) {
            warn!("Group: the state file is older than the data. This node rejoins as a new member.");
            (self.id, self.consensus, self.holdings.files_cover) = (random_id(&mut self.rng), None, None);
        }
        let are_enough = self.holdings.files_cover.is_some_and(|needed| self.position() >= Some(needed));
        self.holdings.intact = Some(are_enough || self.omits(Rule::EmptyRestart));
        if !self.holdings.is_intact() {
            if let Some((needed, found)) = self.holdings.files_cover.zip(self.position()) {
                warn!(
                    "Group: the data files end at offset {} of epoch {}, but had reached offset {} of epoch {}.",
                    found.offset, found.epoch, needed.offset, needed.epoch
                );
            }
            // The files may be older than the last marker, so only they can say which epoch they belong to.
            self.holdings.data_epoch = 0;
            warn!("Group: this member may have lost writes in its restart. It does not count until it has caught up.");
        }
    }

    /// A member saves an epoch before it takes any of its data.
    fn is_state_older_than_data(&self) -> bool {
        let (Some(known), Some(history)) = (self.holdings.known_at_start, &self.data.history) else { return false };
        EpochId::parse(&history.id, known.tag).is_some_and(|id| id.epoch > known.number)
    }

    fn next_files_cover(&self) -> Option<Position> {
        let Holdings { files_cover, data_epoch, .. } = self.holdings;
        if !self.holdings.is_intact() {
            None
        } else if self.settings.syncs_always {
            // From now on only synced writes are acknowledged. Earlier acknowledgements end at the current position.
            files_cover.or(self.position()).map(|needed| needed.max(Position { epoch: data_epoch, offset: 0 }))
        } else {
            files_cover.filter(|_| matches!(self.orders.duty, Duty::Idle | Duty::Import(_)))
        }
    }

    /// Records that the member has acknowledged nothing beyond its current position.
    pub(super) fn close_holdings(&mut self) {
        if self.holdings.is_intact() && self.holdings.files_cover.is_none() {
            self.holdings.files_cover = self.position();
            self.holdings.data_epoch = self.holdings.data_epoch.max(self.position().unwrap_or_default().epoch);
        } else if self.holdings.is_intact()
            && self.holdings.relies_on_log
            && let Some(synced) = self.acknowledgeable_position()
        {
            // The last acknowledgement is known now, so a snapshot that has it will do as well.
            self.holdings.files_cover = self.holdings.files_cover.max(Some(synced));
            self.holdings.relies_on_log = false;
        }
    }

    /// Whether this member is the primary, or follows it and has caught up.
    pub(super) fn is_caught_up(&self) -> bool {
        self.is_in_step() && (self.lag.is_small || matches!(self.orders.duty, Duty::Lead(_)))
    }

    /// Whether this member is the primary, or acknowledges its writes with any lag.
    pub(super) fn is_in_step(&self) -> bool {
        let is_current = self.record().is_some_and(|record| record.epoch == self.holdings.data_epoch);
        let is_linked = match self.orders.duty {
            Duty::Follow { .. } => self.holdings.grants && self.data.is_streaming,
            Duty::Lead(_) => true,
            Duty::Idle | Duty::Import(_) => false,
        };
        self.holdings.has_caught_up && is_current && is_linked
    }
}
