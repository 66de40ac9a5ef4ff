//! Determines which entries consumer groups still need, for trims that take this into account.

use super::block::State;
use super::{Id, Keep, Log, Precision, Stream};

impl Stream {
    /// Returns whether any group has yet to read or acknowledge this ID.
    pub fn is_referenced(&self, id: Id) -> bool {
        self.groups().any(|group| group.last_id < id || group.get_pending(id).is_some())
    }

    /// Returns the highest ID that all consumer groups have read, or `None` if that is below the first entry.
    pub fn read_by_all(&mut self) -> Option<Id> {
        let first_id = self.log.first_id();
        if self.groups.get(self.slowest_group).is_some_and(|group| group.last_id < first_id) {
            return None;
        }
        let (last_id, index) = self.groups().map(|group| group.last_id).zip(0..).min().unwrap_or((Id::MAX, 0));
        self.slowest_group = index;
        (last_id >= first_id).then_some(last_id)
    }
}

impl Log {
    /// Calls `is_removed` for each entry up to `end` that a trim may remove, oldest first, without changing the stream.
    /// `is_removed` returns whether the entry counts as removed.
    ///
    /// The visit stops where a trim with DELREF or ACKED stops in Redis 8.2, because a Redis replica must remove the
    /// same entries. It stops after the first block that cannot be removed entirely. An approximate trim also stops
    /// before a block that could exceed the limit.
    pub fn select_for_trim(&self, keep: Keep, precision: Precision, end: Id, mut is_removed: impl FnMut(Id) -> bool) {
        let mut selected = 0;
        for block in self.blocks_from(Id::MIN) {
            let entries = u64::from(block.live());
            if matches!(precision, Precision::WholeBlocks { limit } if limit > 0 && selected + entries > limit) {
                return;
            }
            let is_last = match keep {
                Keep::Last(kept) => self.len() - selected - entries < kept,
                Keep::From(id) => block.last() >= id,
            };
            for head in block.heads().filter(|head| head.state == State::Live) {
                let is_done = match keep {
                    Keep::Last(kept) => self.len() - selected <= kept,
                    Keep::From(id) => head.id >= id,
                };
                if is_done || head.id > end {
                    return;
                }
                selected += u64::from(is_removed(head.id));
            }
            if is_last {
                return;
            }
        }
    }
}
