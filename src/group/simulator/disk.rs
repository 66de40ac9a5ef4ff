//! A host's files, which outlive its process.

use super::data_plane::Dataset;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Persistence {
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

#[derive(Default)]
pub(super) struct Disk {
    pub persistence: Persistence,
    /// The text of `group.state`.
    pub state: Option<String>,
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
    /// Returns the data that a start loads, and whether it comes from the append-only file.
    pub(super) fn load(&self) -> Option<(Dataset, bool)> {
        let log = self.log.clone().filter(|_| self.persistence.has_log());
        log.map(|data| (data, true)).or_else(|| Some((self.snapshot.clone()?, false)))
    }

    pub(super) fn lose_data(&mut self) {
        (self.snapshot, self.log) = (None, None);
    }
}
