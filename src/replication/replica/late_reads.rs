//! Cores whose clients' reads wait until they have what had come of the primary's stream.

use crate::replication::Replication;
use crate::runtime::ExecutorId;
use crate::shard::fanout::Answer;
use crate::shard::orders::Order;
use crate::shard::{Message, ShardIo};

/// Who has asked.
pub enum Late {
    /// Reads of this core's clients.
    Reads(ExecutorId),
    /// All clients, who have waited while slots changed their core.
    SlotMove(Answer<()>),
}

/// Those who wait, and how often the kernel had been entered when they asked.
#[derive(Default)]
pub struct LateReads(Vec<(Late, u64)>);

impl Replication {
    pub fn on_late_reads(&mut self, io: &mut ShardIo, who: Late) {
        self.late_reads.0.push((who, io.counters.enters));
        io.tick_again();
    }

    /// The messages of a tick have been posted. Those who asked hear it behind what the kernel had to say since.
    pub(in crate::replication) fn answer_late_reads(&mut self, io: &mut ShardIo) {
        if self.late_reads.0.is_empty() {
            return;
        }
        let enters = io.counters.enters;
        for (who, _) in self.late_reads.0.extract_if(.., |(_, asked)| *asked < enters) {
            match who {
                Late::Reads(shard) => io.post(shard, Message::order(Order::ReleaseLateReads)),
                Late::SlotMove(answer) => answer.send(io, ()),
            }
        }
        if !self.late_reads.0.is_empty() {
            io.tick_again();
        }
    }
}
