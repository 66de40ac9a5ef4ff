//! A host's files, which outlive its process.

use super::Dice;
use super::data_plane::Dataset;
use crate::group::{Bounds, Saved, Settings, Start, StateMark};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Persistence {
    #[default]
    Nothing,
    /// A snapshot at an orderly exit, and on request.
    Snapshot,
    EverySecond,
    Always,
}

impl Persistence {
    pub(super) fn has_log(self) -> bool {
        matches!(self, Persistence::EverySecond | Persistence::Always)
    }
}

#[derive(Clone, Default)]
pub(super) struct Disk {
    pub persistence: Persistence,
    /// The text of `group.state`.
    pub state: Option<String>,
    /// The serial number of the last write of `state`.
    pub serial: u64,
    pub bounds: Option<Bounds>,
    /// Whether the data files do not match their checksums.
    pub is_damaged: bool,
    /// The data that was kept because the primary lacked committed writes.
    pub kept: Option<Dataset>,
    pub snapshot: Option<Dataset>,
    /// The synced part of the append-only file.
    pub log: Option<Dataset>,
    /// The shortest and the longest time that a write of the state file takes.
    pub min_delay_ms: u64,
    pub max_delay_ms: u64,
    /// Whether all writes fail.
    pub is_full: bool,
}

impl Disk {
    /// Models `StateFile::open`.
    pub(super) fn open(&mut self, settings: &Settings, dice: &mut Dice) -> Saved {
        let has_log = self.log.is_some() && self.persistence.has_log();
        let start = Start::judge(settings, self.state.as_deref(), self.bounds.as_ref(), has_log, || dice.next());
        let mut start = start.expect("a known format");
        if std::mem::take(&mut self.is_damaged) && start.replaces_damaged_data(settings) {
            start.forget_data();
            self.lose_data();
        }
        self.serial = start.serial;
        self.write_state(&start.saved);
        if has_log {
            self.note_synced();
        }
        start.saved
    }

    pub(super) fn write_state(&mut self, saved: &Saved) {
        self.serial += 1;
        self.state = Some(saved.encode_numbered(self.serial));
        self.bounds.get_or_insert_default().state = StateMark::of(saved, self.serial);
    }

    pub(super) fn note_synced(&mut self) {
        let history = self.log.as_ref().map(Dataset::history);
        self.bounds.get_or_insert_default().synced = history.map(|history| (history.id, history.offset));
    }

    /// Returns the data that a start loads, and whether it comes from the append-only file.
    pub(super) fn load(&self) -> Option<(Dataset, bool)> {
        let log = self.log.clone().filter(|_| self.persistence.has_log());
        log.map(|data| (data, true)).or_else(|| Some((self.snapshot.clone()?, false)))
    }

    pub(super) fn lose_data(&mut self) {
        (self.snapshot, self.log) = (None, None);
    }
}
