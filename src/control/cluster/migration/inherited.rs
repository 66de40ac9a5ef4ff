//! The slot imports and key removals that a replica inherits: it learns of them from its primary's stream, and cleans
//! up after them if it is promoted. `src/cluster/migration/inherited.rs` keeps the record.

use std::mem;

use tracing::warn;

use super::{INHERITED_PURGE_TASK_ID, Migrations};
use crate::control::cluster::ClusterSide;
use crate::control::order_all;
use crate::control::replication::replica::io::ReplicaSide;
use crate::shard::ShardIo;
use crate::shard::orders::Order;
use crate::slots::{SlotSet, Topology};

impl Migrations {
    /// Applies the slot notes (log entries that say which slots are being imported or removed) that have been read from
    /// the primary's stream or the append-only file.
    pub(super) fn read_slot_notes(&mut self, replica: &mut ReplicaSide) {
        let notes = mem::take(&mut replica.applier.migration_notes);
        for note in notes.iter().filter(|_| self.is_in_cluster) {
            self.inherited.take_note(&note.args());
            self.hidden_is_outdated = true;
        }
    }

    /// Forgets the key removals that the primary has begun but not finished, because the log entries that end them may
    /// never arrive.
    ///
    /// A restarted primary, for example, does not log the end of a removal from its previous run. The primary announces
    /// a removal again if it is still running.
    pub(crate) fn forget_inherited_removals(&mut self, replica: &mut ReplicaSide) {
        replica.applier.pass_waiting_notes();
        self.read_slot_notes(replica);
        self.inherited.take_removals();
    }

    /// Forgets the primary's imports and removals, after a restart, a full sync or a change of the replication ID.
    pub(crate) fn forget_inherited(&mut self, replica: &mut ReplicaSide) {
        self.forget_inherited_removals(replica);
        self.inherited.forget_imports();
        self.hidden_is_outdated = true;
    }

    /// Finishes the removals that the former primary had begun. Slots that accept writes here keep their keys.
    ///
    /// Must be called during the promotion, when the old stream is fully applied and all keys are still locked.
    pub(crate) fn resume_inherited_removals(
        &mut self,
        io: &mut ShardIo,
        replica: &mut ReplicaSide,
        cluster: Option<&ClusterSide>,
    ) {
        self.read_slot_notes(replica);
        let slots = self.inherited.take_removals();
        let Some(cluster) = cluster.filter(|_| !slots.is_empty()) else { return };
        let topology = cluster.machine.topology();
        let is_foreign = |slot: &u16| topology.owner(*slot).is_some_and(|owner| owner != Topology::MYSELF);
        let slots: SlotSet =
            slots.iter().filter(is_foreign).filter(|slot| !topology.importing.contains_key(slot)).collect();
        order_all(io, || Order::DropSlots(slots.clone()));
    }

    /// Removes the keys of the slot imports that a former primary left unfinished. Call this only on a primary that has
    /// loaded its files and is not changing its role.
    pub(super) fn purge_inherited(&mut self, io: &mut ShardIo, cluster: &mut ClusterSide) {
        let Migrations { inherited, purging, topology, .. } = &*self;
        if inherited.is_empty() || purging.is_some() || topology.primary.is_some() {
            return;
        }
        if !self.update_topology(cluster) {
            return;
        }
        let inherited = mem::take(&mut self.inherited);
        // Do not purge slots that are being imported key by key: the keys that MIGRATE has already moved here exist
        // nowhere else.
        let manual_imports = &self.topology.importing;
        let slots = self.purge(
            io,
            INHERITED_PURGE_TASK_ID,
            inherited.slots().filter(|slot| !manual_imports.contains_key(slot)),
        );
        if !slots.is_empty() {
            warn!("The import of {} slots was interrupted: their keys are removed.", slots.len());
        }
        self.purging = Some(slots);
    }
}
