//! Formats migration jobs for Valkey's CLUSTER GETSLOTMIGRATIONS and Redis's CLUSTER MIGRATION STATUS.

use super::{Direction, End, Job, Phase};
use crate::resp::Writer;
use crate::slots::SlotSet;

pub(super) fn ranges_text(slots: &SlotSet) -> String {
    slots.ranges().map(|range| format!("{}-{}", range.start(), range.end())).collect::<Vec<_>>().join(" ")
}

/// Returns a phase's name in Valkey and in Redis.
fn state_names(phase: Phase) -> (&'static str, &'static str) {
    match phase {
        Phase::Establishing => ("reading-establish-response", "connecting"),
        Phase::Snapshotting => ("snapshotting", "send-bulk-and-stream"),
        Phase::Streaming => ("replicating", "send-stream"),
        Phase::WaitingToPause => ("waiting-to-pause", "send-stream"),
        Phase::Pausing => ("waiting-to-pause", "handoff-prep"),
        Phase::Paused => ("failover-paused", "handoff"),
        Phase::Granted { .. } | Phase::Reclaiming => ("failover-granted", "stream-eof"),
        Phase::Inviting => ("connecting", "connecting"),
        Phase::Preparing | Phase::AwaitingAck => ("waiting-for-ack", "syncslots-reply"),
        Phase::Receiving | Phase::ReplicatingSnapshot => ("receiving-snapshot", "accumulate-buffer"),
        Phase::CatchingUp => ("receiving-snapshot", "streaming-buffer"),
        Phase::AwaitingPause | Phase::ReplicatingRest => ("waiting-for-paused", "wait-stream-eof"),
        Phase::AwaitingGrant => ("failover-requested", "wait-stream-eof"),
        Phase::Claiming => ("failover-granted", "takeover"),
        Phase::CleaningUp(End::Cancelled) => ("cleaning-up", "canceled"),
        Phase::CleaningUp(_) => ("cleaning-up", "failed"),
        Phase::Ended(End::Success) => ("success", "completed"),
        Phase::Ended(End::Cancelled) => ("cancelled", "canceled"),
        Phase::Ended(End::Failed) => ("failed", "failed"),
    }
}

pub(super) fn redis_state(phase: Phase) -> &'static str {
    state_names(phase).1
}

pub(super) fn redis_operation(job: &Job) -> &'static str {
    if job.direction == Direction::Import { "import" } else { "migrate" }
}

/// Writes one element of the GETSLOTMIGRATIONS reply.
pub(crate) fn write_migration(out: &mut Writer<'_>, job: &Job, unsent_bytes: usize) {
    out.map(12);
    text(out, "name", &job.name);
    text(out, "operation", if job.direction == Direction::Import { "IMPORT" } else { "EXPORT" });
    text(out, "slot_ranges", &ranges_text(&job.slots));
    text(out, "target_node", &job.target);
    text(out, "source_node", &job.source);
    number(out, "create_time", job.created_ms as i64 / 1000);
    number(out, "last_update_time", job.updated_ms as i64 / 1000);
    number(out, "last_ack_time", job.last_received_ms as i64 / 1000);
    text(out, "state", state_names(job.phase()).0);
    text(out, "message", &job.message);
    // Basalt does not fork.
    number(out, "cow_size", 0);
    number(out, "remaining_repl_size", unsent_bytes as i64);
}

/// Writes one element of the MIGRATION STATUS reply.
pub(crate) fn write_task(out: &mut Writer<'_>, job: &Job) {
    out.map(12);
    text(out, "id", &job.id);
    text(out, "slots", &ranges_text(&job.slots));
    text(out, "source", &job.source);
    text(out, "dest", &job.target);
    text(out, "operation", redis_operation(job));
    text(out, "state", redis_state(job.phase()));
    text(out, "last_error", &job.message);
    number(out, "retries", job.retries.into());
    number(out, "create_time", job.created_ms as i64);
    number(out, "start_time", job.created_ms as i64);
    number(out, "end_time", if job.has_ended() { job.updated_ms as i64 } else { -1 });
    let paused_ms = job.paused_ms.filter(|_| job.has_ended());
    number(out, "write_pause_ms", paused_ms.map_or(0, |at_ms| job.updated_ms.saturating_sub(at_ms) as i64));
}

fn text(out: &mut Writer<'_>, name: &str, value: &str) {
    out.bulk_str(name);
    out.bulk_str(value);
}

fn number(out: &mut Writer<'_>, name: &str, value: i64) {
    out.bulk_str(name);
    out.int(value);
}
