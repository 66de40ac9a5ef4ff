//! Of which history a replica's data are, and up to where: from here a new link may go on.
//!
//! Invariants
//! - a position is reported only while the data are those of that position
//! - while a snapshot is taking the place of the data no position is reported; afterwards it is the snapshot's
//!
//! Knows nothing of links or shards.

use super::link::Position;
use crate::base::random::random_hex;
use crate::journal::stream::Stream;

#[derive(Default)]
pub enum Standing {
    /// The data are those at the end of the node's own stream.
    #[default]
    Known,
    /// A command of the primary has failed here, so the data belong to no history.
    Differs,
    /// The data were dropped for a snapshot that has not been installed.
    Dropped,
    /// The shards are installing a snapshot. The stream after it continues in `database`.
    Replacing { position: Option<Position>, database: u16 },
}

impl Standing {
    pub fn is_known(&self) -> bool {
        matches!(self, Standing::Known)
    }

    /// What the node reports for an offset in its primary's stream: 0 unless it holds the data up to there.
    pub fn reported(&self, offset: u64) -> u64 {
        if self.is_known() { offset } else { 0 }
    }

    /// The snapshot is installed. Returns its position, and the database in which the stream continues.
    pub fn replaced(&mut self) -> Option<(Position, u16)> {
        let Standing::Replacing { position, database } = self else { return None };
        // A primary that knows no positions cannot be resumed from, and neither can we.
        let replaced = (position.take().unwrap_or_else(|| Position { id: random_hex(), offset: 0 }), *database);
        *self = Standing::Known;
        Some(replaced)
    }

    /// Whether a snapshot is about to take the place of the data.
    pub fn is_being_replaced(&self) -> bool {
        matches!(self, Standing::Replacing { .. })
    }

    /// From where a link can go on; `stream` is the node's own.
    pub fn resume(&self, stream: &Stream) -> Option<Position> {
        let history = stream.history();
        let is_told = self.is_known() && stream.backlog().is_some();
        is_told.then(|| Position { id: history.id().to_owned(), offset: history.offset() })
    }
}
