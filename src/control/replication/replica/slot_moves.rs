//! A replica's part in moving slots between shards: it pauses the stream, and routes keys by the new slot map
//! afterwards.

use super::io::ReplicaSide;
use crate::shard::rebalance::slot_moves::Obstacle;
use crate::slots::SlotMap;

impl ReplicaSide {
    /// Pauses the primary's stream so that slots can move between shards. Returns the reason why they cannot move yet,
    /// if any.
    pub(crate) fn pause_for_slot_move(&mut self) -> Option<Obstacle> {
        self.applier.is_paused = true;
        if self.sync.as_ref().is_some_and(|sync| sync.is_on_shards()) {
            return Some(Obstacle::Loading);
        }
        (!self.applier.is_idle()).then_some(Obstacle::Commands)
    }

    /// Installs a new slot map. A snapshot may be arriving, but no shard has received any of it yet.
    pub(crate) fn set_slot_map(&mut self, slots: &SlotMap) {
        self.applier.set_slots(slots.copy());
        if let Some(sync) = &mut self.sync {
            sync.loader.set_slots(slots.copy());
        }
    }

    /// Resumes the primary's stream after slots have moved between shards. The caller must then apply the stream data
    /// that arrived meanwhile.
    pub(crate) fn resume_after_slot_move(&mut self) {
        self.applier.is_paused = false;
    }
}
