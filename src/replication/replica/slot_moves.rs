//! A replica's part in moving slots between shards: it pauses the stream, and routes keys by the new slot map
//! afterwards.

use super::late_reads::Late;
use crate::replication::Replication;
use crate::shard::ShardIo;
use crate::shard::fanout::Answer;
use crate::shard::slot_moves::Hindrance;
use crate::slots::SlotMap;

impl Replication {
    /// Pauses the stream. Returns the work in flight that still prevents the move, if any.
    pub(in crate::replication) fn rest_stream(&mut self) -> Option<Hindrance> {
        if self.is_restoring() || self.migrations.is_importing() {
            return Some(Hindrance::Loading);
        }
        let replica = &mut self.replica;
        replica.applier.rests = true;
        if replica.sync.as_ref().is_some_and(|sync| sync.is_on_shards()) {
            return Some(Hindrance::Loading);
        }
        (!replica.applier.is_idle()).then_some(Hindrance::Commands)
    }

    /// Installs a new slot map. A snapshot may be arriving, but no shard has received any of it yet.
    pub(in crate::replication) fn take_slots(&mut self, slots: &SlotMap) {
        self.replica.applier.set_slots(slots.copy());
        if let Some(sync) = &mut self.replica.sync {
            sync.loader.set_slots(slots.copy());
        }
    }

    /// Resumes the stream. `answer` is sent after the stream data that has already arrived.
    pub(in crate::replication) fn resume_stream(&mut self, io: &mut ShardIo, answer: Answer<()>) {
        self.replica.applier.rests = false;
        self.catch_up(io);
        self.on_late_reads(io, Late::SlotMove(answer));
    }
}
