//! Slows writing clients to the speed of the disk, a group's majority and the replicas.
//!
//! Each of them has *room* for a number of further stream bytes. The shards compare the least room with the bytes that
//! they have logged since, so the bound also holds while the control executor does not run. A shard exceeds it by at
//! most the writes of one tick.

use super::{ControlExecutor, order_all};
use crate::base::write_waits::WaitReason;
use crate::journal::log::BACKPRESSURE_BYTES;
use crate::shard::ShardIo;
use crate::shard::orders::Order;

impl ControlExecutor {
    /// Publishes the room for writes, and resumes the writers that have waited for it.
    pub(super) fn publish_room(&self, io: &mut ShardIo) {
        let primary = &self.primary.machine;
        let none_if = |is_behind| if is_behind { 0 } else { u64::MAX };
        let rooms = [
            (WaitReason::Disk, none_if(self.files.is_disk_lagging())),
            (WaitReason::Majority, self.group.as_ref().and_then(|group| group.room(primary)).unwrap_or(u64::MAX)),
            (WaitReason::Compression, none_if(primary.is_compression_behind())),
            (WaitReason::Replica, primary.room_of_replicas()),
        ];
        let merge = (WaitReason::Merge, BACKPRESSURE_BYTES as u64);
        let (reason, room) = rooms.into_iter().fold(merge, |least, next| if next.1 < least.1 { next } else { least });
        self.env.shared.sequencer.set_wants_packed(primary.wants_packed());
        self.env.shared.write_waits.set_bottleneck(reason);
        if self.env.shared.sequencer.set_room(room as usize) {
            order_all(io, || Order::Wake);
        }
    }
}
