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
        match self {
            _ if growth.added_bytes <= MAX_UNCHECKED_BYTES => true,
            Room::Unlimited => true,
            Room::AfterEviction(limit) => growth.total_bytes <= limit,
            Room::WithoutEviction(limit) => {
                let used = memory::used_bytes().saturating_sub(memory::uncounted_bytes() + lazy_free::all_bytes());
                used + growth.added_bytes <= limit
            }
        }
    }
}
