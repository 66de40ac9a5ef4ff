//! What a replica has to do while slots of the node change their core: the stream rests, and whoever gives keys to cores goes by the new map.

use super::late_reads::Late;
use crate::replication::Replication;
use crate::shard::ShardIo;
use crate::shard::fanout::Answer;
use crate::shard::slot_moves::Hindrance;
use crate::slots::SlotMap;

impl Replication {
    /// Takes nothing more from the stream; what is still under way to shards.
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

    /// Shards have other slots. A snapshot of the primary may be on its way, and no shard knows of it yet.
    pub(in crate::replication) fn take_slots(&mut self, slots: &SlotMap) {
        self.replica.applier.set_slots(slots.copy());
        if let Some(sync) = &mut self.replica.sync {
            sync.loader.set_slots(slots.copy());
        }
    }

    /// `answer` is told behind what has come of the stream by now.
    pub(in crate::replication) fn resume_stream(&mut self, io: &mut ShardIo, answer: Answer<()>) {
        self.replica.applier.rests = false;
        self.catch_up(io);
        self.on_late_reads(io, Late::SlotMove(answer));
    }
}
