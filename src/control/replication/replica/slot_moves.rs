//! A replica's part in moving slots between shards: it pauses the stream, and routes keys by the new slot map
//! afterwards.

use super::late_reads::DelayedRequester;
use crate::control::Replication;
use crate::shard::ShardIo;
use crate::shard::mesh::tasks::Answer;
use crate::shard::rebalance::slot_moves::Obstacle;
use crate::slots::SlotMap;

impl Replication {
    /// Pauses the stream. Returns the work in flight that still prevents the move, if any.
    pub(in crate::control) fn pause_for_slot_move(&mut self) -> Option<Obstacle> {
        if self.is_restoring() || self.migrations.is_importing() {
            return Some(Obstacle::Loading);
        }
        let replica = &mut self.replica;
        replica.applier.is_paused = true;
        if replica.sync.as_ref().is_some_and(|sync| sync.is_on_shards()) {
            return Some(Obstacle::Loading);
        }
        (!replica.applier.is_idle()).then_some(Obstacle::Commands)
    }

    /// Installs a new slot map. A snapshot may be arriving, but no shard has received any of it yet.
    pub(in crate::control) fn set_slot_map(&mut self, slots: &SlotMap) {
        self.replica.applier.set_slots(slots.copy());
        if let Some(sync) = &mut self.replica.sync {
            sync.loader.set_slots(slots.copy());
        }
    }

    /// Resumes the stream. `answer` is sent after the stream data that has already arrived.
    pub(in crate::control) fn resume_stream(&mut self, io: &mut ShardIo, answer: Answer<()>) {
        self.replica.applier.is_paused = false;
        self.catch_up(io);
        self.on_late_reads(io, DelayedRequester::SlotMove(answer));
    }
}
