//! Slows writing clients to the speed of the disk, a group's majority and the replicas.
//!
//! Each of them has *room* for a number of further stream bytes. The shards compare the least room with the bytes that
//! they have logged since, so the bound also holds while the control executor does not run. A shard exceeds it by at
//! most the writes of one tick.

use super::{ControlExecutor, order_all};
use crate::shard::ShardIo;
use crate::shard::orders::Order;

impl ControlExecutor {
    /// Publishes the room for writes, and resumes the writers that have waited for it.
    pub(super) fn publish_room(&self, io: &mut ShardIo) {
        let primary = &self.primary.machine;
        let disk = if self.files.is_disk_lagging() { 0 } else { u64::MAX };
        let window = self.group.as_ref().and_then(|group| group.room(primary)).unwrap_or(u64::MAX);
        let room = disk.min(window).min(primary.room_of_replicas());
        if self.env.shared.sequencer.set_room(usize::try_from(room).unwrap_or(usize::MAX)) {
            order_all(io, || Order::Wake);
        }
    }
}
