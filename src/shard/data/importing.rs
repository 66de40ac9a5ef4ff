//! The keys of slots that an atomic slot migration is importing. Clients do not see them. They neither expire nor are
//! evicted: the source sends their deletions.

use super::Data;
use crate::cluster::migration::Note;
use crate::shard::clients::pauses::Pauses;
use crate::shard::control::ControlRequest;
use crate::shard::migration::Report;
use crate::shard::role::Role;
use crate::shard::{Env, ShardIo, WritePauseReason, send_to_control};
use crate::slots::SlotSet;

/// How often the importing slots are logged again, for replicas and files that have started since.
const IMPORT_LOG_INTERVAL_MS: u64 = 1000;

/// The slots that are being imported.
#[derive(Default)]
pub(crate) struct Importing {
    pub(super) slots: Option<SlotSet>,
    /// When the set of importing slots is next written to the log. Only set on the first shard.
    note_at_ms: Option<u64>,
}

impl Importing {
    #[inline]
    pub(crate) fn contains(&self, slot: u16) -> bool {
        self.slots.as_ref().is_some_and(|slots| slots.contains(slot))
    }

    /// Fails all imports, after a command has emptied a database or an importing slot.
    pub(crate) fn fail_all(&self, io: &mut ShardIo) {
        if self.slots.is_some() {
            send_to_control(io, ControlRequest::Migration(Report::Flushed));
        }
    }
}

impl Data {
    /// Replaces the set of importing slots, and logs it.
    pub(crate) fn set_importing(&mut self, env: &Env, pauses: &Pauses, slots: SlotSet) {
        self.importing.slots = Some(slots).filter(|slots| !slots.is_empty());
        self.importing.note_at_ms = (env.id == 0).then_some(0);
        self.log_importing_slots_if_due(env, pauses);
    }

    /// Logs the set of importing slots for replicas and the append-only file, if it is time to do so.
    pub(super) fn log_importing_slots_if_due(&mut self, env: &Env, pauses: &Pauses) {
        if self.importing.note_at_ms.is_none_or(|at_ms| at_ms > env.now.steady_ms)
            || pauses.is_paused_except_for(WritePauseReason::Migration)
        {
            return;
        }
        let importing = &mut self.importing;
        importing.note_at_ms = importing.slots.as_ref().map(|_| env.now.steady_ms + IMPORT_LOG_INTERVAL_MS);
        let slots = importing.slots.clone().unwrap_or_default();
        self.log_slot_note(Note::Importing, &slots);
    }

    /// Logs the state of a migration job as Redis does, unless the replication stream must not grow.
    pub(crate) fn log_task_note(&mut self, env: &Env, pauses: &Pauses, task: &str) {
        if self.log.is_on() && env.role == Role::Primary && !pauses.is_paused_except_for(WritePauseReason::Migration) {
            self.log
                .enter(1, |batch| batch.words(0, &[b"CLUSTER", b"SYNCSLOTS", b"CONF", b"ASM-TASK", task.as_bytes()]));
        }
    }
}
