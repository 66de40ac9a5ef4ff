//! The clients of the node whose recorded reads must be kept.
//!
//! A client is listed before its first tracked read, and stays listed while it tracks. So if a table holds a read and
//! the client is then found unlisted, the client has stopped tracking since that read, and needs no invalidation.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::Tracker;
use crate::base::shrinking::Set;

#[derive(Default)]
pub(crate) struct Roster {
    clients: Mutex<Set<Tracker>>,
    removals: AtomicU64,
}

impl Roster {
    pub(crate) fn add(&self, client: Tracker) {
        self.lock().insert(client);
    }

    pub(crate) fn remove(&self, client: Tracker) {
        self.lock().remove(&client);
        self.removals.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn contains(&self, client: Tracker) -> bool {
        self.lock().contains(&client)
    }

    /// Returns the number of clients that have ever been removed.
    pub(crate) fn removals(&self) -> u64 {
        self.removals.load(Ordering::Acquire)
    }

    fn lock(&self) -> MutexGuard<'_, Set<Tracker>> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
