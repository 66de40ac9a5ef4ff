//! Of which history a replica's data are, and up to where: from here a new link may go on.
//!
//! Invariants
//! - a position is told only while the data are those of it
//! - a snapshot that is to take the place of the data does so, even if the link that has brought it is given up meanwhile. Until then no position is
//!   told; afterwards it is the snapshot's
//!
//! Knows nothing of links or shards.

use std::collections::VecDeque;

use super::link::Position;
use crate::base::random::random_hex;
use crate::journal::stream::Stream;

/// What the data will be once a snapshot has taken their place.
struct Snapshot {
    position: Option<Position>,
    /// The database that the stream behind it is in.
    database: u16,
}

pub struct Standing {
    is_known: bool,
    /// Those that were told to take the place of the data and have not, in their order.
    coming: VecDeque<Snapshot>,
}

impl Default for Standing {
    /// The data are the node's own.
    fn default() -> Standing {
        Standing { is_known: true, coming: VecDeque::new() }
    }
}

impl Standing {
    /// The data are where the node's own stream is.
    pub fn is_own(&mut self) {
        self.is_known = true;
    }

    /// The data are of no history any more: they were dropped, or differ from the primary's.
    pub fn is_lost(&mut self) {
        self.is_known = false;
    }

    pub fn is_known(&self) -> bool {
        self.is_known
    }

    /// The shards were told to let a snapshot of this position take the place of the data.
    pub fn begin_replacing(&mut self, position: Option<Position>, database: u16) {
        self.is_known = false;
        self.coming.push_back(Snapshot { position, database });
    }

    /// They have: the position of the data from here on, and the database that the stream behind it is in.
    pub fn replaced(&mut self) -> Option<(Position, u16)> {
        let Snapshot { position, database } = self.coming.pop_front()?;
        self.is_known = self.coming.is_empty();
        // A primary that knows no positions cannot be resumed from, and neither can we.
        Some((position.unwrap_or_else(|| Position { id: random_hex(), offset: 0 }), database))
    }

    /// Whether a snapshot is about to take the place of the data.
    pub fn is_being_replaced(&self) -> bool {
        !self.coming.is_empty()
    }

    /// From where a link can go on; `stream` is the node's own.
    pub fn resume(&self, stream: &Stream) -> Option<Position> {
        let history = stream.history();
        let is_told = self.is_known && stream.backlog().is_some();
        is_told.then(|| Position { id: history.id().to_owned(), offset: history.offset() })
    }
}
