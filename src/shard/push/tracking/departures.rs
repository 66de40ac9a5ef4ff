//! Frees the recorded reads of clients that have disconnected or turned tracking off.
//!
//! The client's shard removes it from the node's [`Roster`]. Every shard then sweeps its table once, in bounded steps.
//! One sweep serves all the clients that were removed before it began.

use crate::base::shrinking::Map;
use crate::tracking::{Cursor, Roster, Table, Tracker};

/// How long the reads stay. As in Redis, a client that turns tracking off and on again is still notified of them.
const GRACE_MS: u64 = 3000;
/// The clients of one shard that can be in their grace period. Further ones get none.
const MAX_LEAVING_CLIENTS: usize = 1024;
/// The buckets and readers that a sweep visits per housekeeping round (ten per second): about a millisecond of work.
const SWEEP_VISITS_PER_ROUND: usize = 25_000;

#[derive(Default)]
pub(super) struct Departures {
    /// This shard's clients that have stopped tracking, each with the end of its grace period.
    leaving: Map<Tracker, u64>,
    /// [`Roster::removals`] when the last sweep began.
    swept_removals: u64,
    /// The position of the running sweep.
    cursor: Option<Cursor>,
}

impl Departures {
    pub(super) fn on_enabled(&mut self, roster: &Roster, client: Tracker) {
        self.leaving.remove(&client);
        roster.add(client);
    }

    pub(super) fn on_disabled(&mut self, roster: &Roster, client: Tracker, now_ms: u64) {
        if self.leaving.len() < MAX_LEAVING_CLIENTS {
            self.leaving.insert(client, now_ms + GRACE_MS);
        } else {
            roster.remove(client);
        }
    }

    /// Schedules another sweep, because the previous owner of new slots may not have swept them.
    pub(super) fn on_slots_received(&mut self) {
        self.swept_removals = 0;
    }

    pub(super) fn end_grace_periods(&mut self, roster: &Roster, now_ms: u64) {
        for (client, _) in self.leaving.extract_if(|_, end_ms| *end_ms <= now_ms) {
            roster.remove(client);
        }
    }

    /// Runs one step of a sweep, if one is running or due.
    pub(super) fn sweep(&mut self, roster: &Roster, table: &mut Table) {
        if self.cursor.is_none() && self.swept_removals != roster.removals() {
            self.swept_removals = roster.removals();
            self.cursor = Some(Cursor::default());
        }
        let Some(cursor) = self.cursor else { return };
        // An answer holds for one step only. Afterwards the client may track again, and add new reads.
        let mut answers = Map::default();
        let is_listed = |client| *answers.entry(client).or_insert_with(|| roster.contains(client));
        self.cursor = table.sweep(cursor, SWEEP_VISITS_PER_ROUND, is_listed);
    }
}
