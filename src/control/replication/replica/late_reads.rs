//! Delays reads on a replica until the shards have been given the part of the primary's stream that had already
//! arrived. `shard/replication/late_reads.rs` decides which reads wait.

use crate::runtime::ExecutorId;
use crate::shard::mesh::tasks::Answer;
use crate::shard::orders::Order;
use crate::shard::{Message, ShardIo};

/// A party that waits until the shards have been given the stream data that has already arrived from the primary.
pub(crate) enum DelayedRequester {
    /// The reads of this shard's clients.
    Reads(ExecutorId),
    /// All clients, which were paused while slots moved between shards.
    SlotMove(Answer<()>),
}

/// The delayed requests. Each is stored with the executor's count of kernel polls at the time it arrived.
#[derive(Default)]
pub(crate) struct LateReads(Vec<(DelayedRequester, u64)>);

impl LateReads {
    /// Queues a requester until the kernel has been polled again.
    pub(crate) fn delay(&mut self, io: &mut ShardIo, who: DelayedRequester) {
        self.0.push((who, io.counters.enters));
        io.tick_again();
    }

    /// Releases each delayed request if the sockets have been polled since it arrived. Call this after posting the
    /// tick's messages, so that the shards get the stream data before the release.
    pub(crate) fn release(&mut self, io: &mut ShardIo) {
        if self.0.is_empty() {
            return;
        }
        let enters = io.counters.enters;
        for (who, _) in self.0.extract_if(.., |(_, asked)| *asked < enters) {
            match who {
                DelayedRequester::Reads(shard) => io.post(shard, Message::order(Order::ReleaseLateReads)),
                DelayedRequester::SlotMove(answer) => answer.send(io, ()),
            }
        }
        if !self.0.is_empty() {
            io.tick_again();
        }
    }
}
