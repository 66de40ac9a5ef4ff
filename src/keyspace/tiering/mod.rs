//! Decides which values are in the SSD tier. `spilling.rs` moves them there, and `moving.rs` back or within the file.
//! `fetching.rs` brings back the values that a waiting request needs.
//!
//! Invariants
//! - Tiering changes no value, so it is not logged, notifies no client and needs no key lock. It skips lent entries.
//! - A fetched value is installed only if its entry still has the same stub.

mod fetching;
mod moving;
mod spilling;

use hashbrown::HashSet;
pub(crate) use moving::Move;

use super::ValueRef;
use super::hand::Hand;
use crate::tier::{Packer, Stub};

/// The entries and segments that one step visits.
const MAX_VISITS_PER_STEP: usize = 2048;

/// The tiering state of one keyspace.
#[derive(Debug, Default)]
pub(crate) struct Tiering {
    pub is_on: bool,
    /// Whether hashes and packed JSON are spilled too.
    pub takes_collections: bool,
    /// Whether any hash or document may be cold.
    pub has_taken_collections: bool,
    /// Whether a request has needed a cold value in memory in this tick.
    pub has_needed_cold_value: bool,
    /// The value for which the running command has failed, because its read is deferred.
    pub deferred: Option<Stub>,
    /// The memory that edits of cold values have taken in this tick. For borrowed keys, since none was borrowed.
    pub warmed_bytes: usize,
    /// The hashes of the borrowed keys that were spilled in that time.
    spilled: HashSet<u64>,
    pub spiller: spilling::Spiller,
    pub mover: moving::Mover,
    pub packer: Packer,
    pins: fetching::Pins,
}

impl Tiering {
    /// Reports a collection that is being stored or edited. Returns whether its type may be spilled.
    pub(super) fn note_collection(&mut self, value: ValueRef<'_>) -> bool {
        let Some(len) = value.cold_len(self.takes_collections) else { return false };
        self.spiller.note_value(len);
        true
    }
}
