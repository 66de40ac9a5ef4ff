//! Finds what keeps this member from serving: an error of its disk, or the part that it has awaited longest.
//! `group/trouble.rs` draws the conclusions.

use crate::base::clock;
use crate::control::Env;
use crate::control::persistence::Files;
use crate::group::Trouble;
use crate::shard::pipeline::admission::node_state::DiskTrouble;

/// Returns the start of the longest current wait, and the trouble that it would become. Of a script, only its
/// running time counts. A wait for the SSD tier counts twice, because it includes no sync that could be slow.
pub(super) fn longest_wait(env: &Env, files: &Files) -> Option<(u64, Trouble)> {
    let now_ms = clock::lease_ms();
    let script_ms = env.shared.scripting.long.longest_busy_ms().map(|ran_ms| now_ms.saturating_sub(ran_ms));
    let log_ms = files.log_wait().map(|wait| now_ms.saturating_sub(wait.as_millis() as u64));
    let tier_wait_ms = crate::tier::get().and_then(|tier| tier.queue.waited_ms(clock::steady_ms()));
    let waits = [
        (tier_wait_ms.map(|waited_ms| now_ms.saturating_sub(2 * waited_ms)), Trouble::DiskHangs),
        (env.shared.oldest_pulse_ms(), Trouble::ShardHangs),
        (log_ms, Trouble::DiskHangs),
        (script_ms, Trouble::ScriptRuns),
    ];
    waits.into_iter().filter_map(|(since_ms, trouble)| Some((since_ms?, trouble))).min()
}

/// Returns the error for which this member would refuse commands as the primary, or could not commit writes.
pub(super) fn disk_error(env: &Env, files: &Files) -> Option<Trouble> {
    match DiskTrouble::of(&env.shared) {
        _ if files.cannot_begin_log() => Some(Trouble::LogFails),
        Some(DiskTrouble::AppendOnly | DiskTrouble::Rewrite) => Some(Trouble::LogFails),
        Some(DiskTrouble::Snapshot) => Some(Trouble::SnapshotFails),
        // Every snapshot would fail. As a replica, this member gets the values again.
        None => crate::tier::has_lost_values().then_some(Trouble::SnapshotFails),
    }
}
