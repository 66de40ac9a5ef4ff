//! Judges what clients see.
//!
//! A state of the data is a [`Mark`]. A linearisable keyspace shows its clients one growing log: every state that a
//! reply reveals contains each state that was revealed before the request, and no two revealed states diverge.

use std::collections::{BTreeMap, BTreeSet};

use super::data_plane::Dataset;
use crate::group::Epoch;

/// A log's length, and the hash of its entries.
pub(super) type Mark = (u64, u64);

#[derive(Default)]
pub(super) struct Oracle {
    /// With `durability async` only the number of primaries is checked.
    pub is_async: bool,
    /// The data that the group is founded with.
    pub founded_with: Mark,
    /// The revealed states of each generation, by its tag.
    revealed: BTreeMap<u64, Vec<Mark>>,
    /// The epochs that have begun, each with its generation's tag.
    epochs: BTreeSet<(u64, u64)>,
    /// When the latest acknowledged write was requested.
    pub acknowledged_ms: u64,
    pub violation: Option<String>,
}

impl Oracle {
    pub(super) fn fail(&mut self, violation: String) {
        self.violation.get_or_insert(violation);
    }

    pub(super) fn epochs(&self) -> usize {
        self.epochs.len()
    }

    pub(super) fn on_promotion(&mut self, epoch: Epoch) {
        if !self.epochs.insert((epoch.tag, epoch.number)) {
            self.fail(format!("two primaries: epoch {} has begun twice", epoch.number));
        }
    }

    /// Starts a generation that may lack earlier writes, but must keep the data of the member that was recovered.
    pub(super) fn on_recovery(&mut self, tag: u64, kept: Mark) {
        self.revealed.insert(tag, vec![kept]);
    }

    /// Checks a reply that has waited at the gate, and that reveals the data up to `offset`. A later primary may have
    /// revealed more meanwhile. Its next read then shows whether it has this data.
    pub(super) fn on_late_reply(&mut self, epoch: Epoch, data: &Dataset, offset: u64) {
        let revealed = self.revealed(epoch);
        let mark = data.mark_at(offset).expect("an offset in the log");
        if offset > revealed.last().map_or(0, |last| last.0) {
            self.on_read(epoch, data, offset);
        } else if !revealed.contains(&mark) && !self.is_async {
            self.fail(format!("lost write: epoch {} acknowledges offset {offset}, which is overwritten", epoch.number));
        }
    }

    /// Checks a reply that is sent at once, and that reveals the data up to `offset`.
    pub(super) fn on_read(&mut self, epoch: Epoch, data: &Dataset, offset: u64) {
        let revealed = self.revealed(epoch);
        let last = revealed.last().copied().unwrap_or_default();
        if offset >= last.0 && data.mark_at(last.0) == Some(last) {
            revealed.extend((last.0 + 1..=offset).filter_map(|offset| data.mark_at(offset)));
        } else if !self.is_async {
            let is_deposed = self.epochs.iter().any(|(tag, number)| *tag == epoch.tag && *number > epoch.number);
            let kind = if is_deposed { "stale read" } else { "lost write" };
            self.fail(format!("{kind}: epoch {} answers without the data up to offset {}", epoch.number, last.0));
        }
    }

    fn revealed(&mut self, epoch: Epoch) -> &mut Vec<Mark> {
        self.revealed.entry(epoch.tag).or_insert_with(|| vec![self.founded_with])
    }
}
