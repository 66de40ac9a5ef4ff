//! Tracks whether a replica's data matches a known replication position, from which a new link can resume.
//!
//! Invariants
//! - A position is reported only while the data matches it.
//! - No position is reported while a snapshot is replacing the data. Afterwards the position is the snapshot's.
//!
//! Knows nothing about links or shards.

use super::link::Position;
use crate::base::random::random_hex;
use crate::journal::stream::Stream;

#[derive(Default)]
pub(crate) enum PositionState {
    /// The data matches the end of the node's own stream.
    #[default]
    Known,
    /// A command from the primary has failed on this node, so the data matches no replication position.
    Diverged,
    /// The data was dropped for a snapshot that has not been installed.
    Dropped,
    /// The shards are installing a snapshot. The stream after it continues in `database`.
    Replacing { position: Option<Position>, database: u16 },
}

impl PositionState {
    pub(crate) fn is_known(&self) -> bool {
        matches!(self, PositionState::Known)
    }

    /// Returns the stream offset to report: `offset`, or 0 if the position is unknown.
    pub(crate) fn offset_to_report(&self, offset: u64) -> u64 {
        if self.is_known() { offset } else { 0 }
    }

    /// Records that the snapshot is installed. Returns its position and the database in which the stream continues.
    pub(crate) fn finish_replacement(&mut self) -> Option<(Position, u16)> {
        let PositionState::Replacing { position, database } = self else { return None };
        // If the primary reported no position, start a fresh history, from which no partial resync is possible.
        let replaced = (position.take().unwrap_or_else(|| Position { id: random_hex(), offset: 0 }), *database);
        *self = PositionState::Known;
        Some(replaced)
    }

    /// Whether a snapshot is about to replace the data.
    #[cfg(test)]
    pub(crate) fn is_being_replaced(&self) -> bool {
        matches!(self, PositionState::Replacing { .. })
    }

    /// Returns the position from which a link can resume. `stream` is the node's own stream.
    pub(crate) fn resume_position(&self, stream: &Stream) -> Option<Position> {
        let history = stream.history();
        let has_position = self.is_known() && stream.backlog().is_some();
        has_position.then(|| Position { id: history.id().to_owned(), offset: history.offset() })
    }
}
