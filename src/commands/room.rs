//! Whether a value may grow. A short command can ask for gigabytes, so the check of `maxmemory` before the command is not
//! enough for Bloom filters and JSON documents.

use super::Ctx;
use crate::base::memory;
use crate::types::{Growth, MemoryLimit, lazy_free};

/// Growth up to this size is admitted like any other write: the node may exceed `maxmemory` by it for a moment.
const MAX_UNCHECKED_BYTES: usize = 64 << 10;

/// The memory that one value may take.
#[derive(Clone, Copy)]
pub(super) enum Room {
    Unlimited,
    /// Other keys are evicted to make room, so the value alone must fit in this many bytes.
    AfterEviction(usize),
    /// All used memory must fit in this many bytes.
    WithoutEviction(usize),
}

impl Room {
    #[inline]
    pub(super) fn of(ctx: &Ctx<'_>) -> Room {
        let MemoryLimit { maxmemory, evicts } = ctx.encodings.memory;
        match (maxmemory == 0 || ctx.keys.is_from_primary(), evicts) {
            (true, _) => Room::Unlimited,
            (false, true) => Room::AfterEviction(maxmemory),
            (false, false) => Room::WithoutEviction(maxmemory),
        }
    }

    pub(super) fn allows(self, growth: Growth) -> bool {
        self.allows_beside(growth, used_bytes)
    }

    /// Returns whether `growth` fits. `used_bytes` is called only if the node's other memory matters.
    fn allows_beside(self, growth: Growth, used_bytes: impl FnOnce() -> usize) -> bool {
        match self {
            _ if growth.added_bytes <= MAX_UNCHECKED_BYTES => true,
            Room::Unlimited => true,
            Room::AfterEviction(limit) => growth.total_bytes <= limit,
            Room::WithoutEviction(limit) => used_bytes() + growth.added_bytes <= limit,
        }
    }
}

fn used_bytes() -> usize {
    memory::used_bytes().saturating_sub(memory::uncounted_bytes() + lazy_free::all_bytes())
}

/// Sums the growth of one command that changes values in several steps.
pub(super) struct Tally {
    room: Room,
    /// What the request itself carries is admitted like any other write.
    request_bytes: usize,
    /// The size of the values before the command.
    value_bytes: usize,
    added_bytes: usize,
    /// The node's memory before the first checked step. Measuring it again would count the steps since then twice.
    used_bytes: Option<usize>,
}

impl Tally {
    pub(super) fn new(room: Room, request_bytes: usize) -> Tally {
        Tally { room, request_bytes, value_bytes: 0, added_bytes: 0, used_bytes: None }
    }

    /// Notes a value of `bytes` that the command changes.
    pub(super) fn include(&mut self, bytes: usize) {
        self.value_bytes += bytes;
    }

    /// Adds a step by which the values grow, and returns whether all steps so far fit.
    pub(super) fn admits(&mut self, bytes: usize) -> bool {
        self.added_bytes += bytes;
        let growth = Growth {
            added_bytes: self.added_bytes.saturating_sub(self.request_bytes),
            total_bytes: self.value_bytes + self.added_bytes,
        };
        self.room.allows_beside(growth, || *self.used_bytes.get_or_insert_with(used_bytes))
    }
}
