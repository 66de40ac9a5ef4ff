//! The last defence against a fault that no file can show, such as a whole volume that was rolled back: a member
//! notices that the primary lacks writes which the member holds and knows to be committed.
//!
//! Invariants
//! - Such a member does not follow the primary until the driver has kept its files.

use tracing::error;

use super::message::Leading;
use super::position::Position;
use super::wire::{Wire, wire_struct};
use super::{EpochId, Group, Rule};

/// The end of the committed writes that a member has held, in the generation `tag`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CommitMark {
    tag: u64,
    position: Position,
}
wire_struct!(CommitMark { tag, position });

impl CommitMark {
    pub(crate) fn encode(self) -> String {
        let mut text = String::new();
        self.write(&mut text);
        text
    }
}

/// The state that the machine shares with its driver.
#[derive(Clone, Debug, Default)]
pub(crate) struct Losses {
    pub committed: Option<CommitMark>,
    /// Whether the driver must keep the data files, and then call [`Losses::on_kept`].
    pub must_keep: bool,
    /// A folder with kept files. The alarm lasts as long as there is one.
    pub folder: Option<String>,
    failure: Option<String>,
}

impl Losses {
    /// Reports the folder in which the data files are kept, or why that has failed.
    pub(crate) fn on_kept(&mut self, result: Result<String, String>) {
        match result {
            Ok(folder) => *self = Losses { folder: Some(folder), ..Losses::default() },
            Err(error) => self.failure = Some(error),
        }
    }

    /// Puts the alarm, if there is one, before the text of another problem.
    pub(super) fn add_alarm(&self, problem: String) -> String {
        let files = match (&self.failure, &self.folder) {
            (Some(error), _) => format!("This member has them, and waits until it can keep its files: {error}"),
            (None, Some(folder)) => format!("This member's files of that time are in {folder}; move that folder away"),
            (None, None) => return problem,
        };
        format!("The group has lost acknowledged writes. {files}. {problem}").trim_end().to_owned()
    }
}

impl Group {
    pub(crate) fn losses(&mut self) -> &mut Losses {
        &mut self.losses
    }

    pub(super) fn step_losses(&mut self) {
        let (Some(record), Some(own)) = (self.record(), self.position()) else { return };
        let Some(Leading::Active { committed, .. }) = self.primary_state() else { return };
        let Some(primary) = self.appointed().and_then(|primary| self.beacon_of(primary)) else { return };
        let tag = record.generation.tag;
        if self.losses.committed.is_some_and(|mark| mark.tag != tag) {
            // GROUP RECOVER FORCE has given up the writes.
            self.losses = Losses { folder: self.losses.folder.take(), ..Losses::default() };
        } else if self.settings.is_async || primary.is_async || self.omits(Rule::LostWrites) {
            self.losses.committed = None;
        } else if own.epoch == record.epoch {
            // An epoch's commits begin after its marker.
            if committed > 0 {
                let position = Position { offset: own.offset.min(committed), ..own };
                self.losses.committed = Some(CommitMark { tag, position });
            }
        } else if let Some(mark) = self.losses.committed.filter(|_| !self.losses.must_keep)
            && mark.position.epoch <= own.epoch
            && own.epoch < record.epoch
        {
            let held = mark.position.min(own);
            let ids = primary.history.iter().flat_map(|history| [&history.id, &history.previous_id]);
            let cuts = |later: EpochId| later.epoch > held.epoch && later.start < held.offset;
            if ids.filter_map(|id| EpochId::parse(id, tag)).any(cuts)
                || record.primary.is_some_and(|appointment| appointment.position.epoch < held.epoch)
            {
                error!(
                    "Group: the primary lacks acknowledged writes that this member has, up to offset {} of epoch {}.",
                    held.offset, held.epoch
                );
                self.losses.must_keep = true;
            }
        }
    }
}
