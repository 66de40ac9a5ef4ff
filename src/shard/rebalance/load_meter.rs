//! Measures one shard's load for the balancer: CPU time, time in the run queue, command rates and active clients.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::balance::{LoadMetrics, MIN_CPUS_FOR_BALANCING};
use crate::base::sys;
use crate::observe::stats::Counters;
use crate::session::client::{Connection, PauseReason};
use crate::session::table::ClientTable;
use crate::shard::limits::CLIENTS_WEIGHED_PER_ROUND;
use crate::shard::{Env, ShardIo};

/// The longest time that a busy executor is assumed to sleep, in seconds. Any further time that is unaccounted for is
/// attributed to interrupts or the hypervisor.
const MAX_BUSY_SLEEP_SECONDS: f64 = 1e-3;
/// CPU share below which a shard's connections are not inspected.
const IDLE_CPU_SHARE: f64 = 0.01;
/// The cost of running a script on the shard of its key, relative to a check-out. It is far above that of a hop,
/// because the client's pipeline waits for the script.
const CHECK_OUTS_PER_SCRIPT: f64 = 0.2;

#[derive(Default)]
pub(crate) struct LoadMeter {
    /// This thread's scheduler statistics, opened by the first measurement. Not every kernel provides them.
    schedstat: Option<Option<File>>,
    last: Reading,
}

/// Cumulative counters since start-up.
#[derive(Default)]
struct Reading {
    uptime: Duration,
    ran: Duration,
    waited: Duration,
    parks: u64,
    counters: Counters,
}

impl LoadMeter {
    /// Returns this shard's load since the last call. The `background` time serves no client, and is no reason to grow.
    pub(crate) fn measure(
        &mut self,
        env: &Env,
        clients: &ClientTable,
        counters: &Counters,
        io: &ShardIo,
        background: Duration,
    ) -> LoadMetrics {
        let schedstat = self.schedstat.get_or_insert_with(|| File::open("/proc/thread-self/schedstat").ok());
        let now = Reading {
            uptime: env.shared.process.started.elapsed(),
            ran: sys::thread_cpu_time().unwrap_or_default(),
            waited: schedstat.as_ref().and_then(time_in_run_queue).unwrap_or_default(),
            parks: io.counters.parks,
            counters: counters.clone(),
        };
        let (last, now) = (std::mem::replace(&mut self.last, now), &self.last);
        let elapsed = (now.uptime - last.uptime).max(Duration::from_micros(1));
        // A counter can go backwards after CONFIG RESETSTAT. Count from zero in that case.
        let per_second = |now: u64, last: u64| now.checked_sub(last).unwrap_or(now) as f64 / elapsed.as_secs_f64();
        let rate = |counter: fn(&Counters) -> u64| per_second(counter(&now.counters), counter(&last.counters));
        let busy = now.ran.saturating_sub(last.ran).div_duration_f64(elapsed);
        let parks = per_second(now.parks, last.parks);
        let missing = if busy > MIN_CPUS_FOR_BALANCING { 1.0 - busy - parks * MAX_BUSY_SLEEP_SECONDS } else { 0.0 };
        let (clients, queued) = if busy > IDLE_CPU_SHARE { count_clients(env, clients, elapsed) } else { (0.0, 0.0) };
        let commands = (rate(|all| all.commands_processed) - rate(|all| all.nested_commands)).max(0.0);
        LoadMetrics {
            busy: (busy - background.div_duration_f64(elapsed)).max(0.0),
            waited: now.waited.saturating_sub(last.waited).div_duration_f64(elapsed).max(missing),
            commands,
            executing: (rate(|all| all.command_nanos) - rate(|all| all.nested_nanos)).max(0.0) / 1e9,
            reads: rate(|all| all.reads_processed),
            keys: commands + rate(|all| all.extra_split_keys),
            batches: rate(|all| all.batches_sent + all.bundle_parts_sent),
            check_outs: rate(|all| all.check_out_commands) + CHECK_OUTS_PER_SCRIPT * rate(|all| all.single_key_scripts),
            parks,
            clients,
            queued,
        }
    }
}

/// Returns the number of clients active during `within`, and the number waiting for a shard. Both are extrapolated
/// from about [`CLIENTS_WEIGHED_PER_ROUND`] clients.
fn count_clients(env: &Env, clients: &ClientTable, within: Duration) -> (f64, f64) {
    let stride = 1 + env.shared.of(env.id).clients.load(Ordering::Relaxed) / CLIENTS_WEIGHED_PER_ROUND;
    let since_ms = env.now.steady_ms.saturating_sub(within.as_millis() as u64);
    let (mut in_use, mut queued) = (0, 0);
    for Connection { client, .. } in clients.sample(stride) {
        let waits = [PauseReason::TURN, PauseReason::SLICE, PauseReason::TRANSACTION]
            .into_iter()
            .any(|reason| client.paused_by.has(reason));
        if (waits || !client.output.replies.is_empty()) && !client.paused_by.has(PauseReason::OUTPUT) {
            queued += stride;
        } else if client.traffic.active_ms >= since_ms {
            in_use += stride;
        }
    }
    ((in_use + queued) as f64, queued as f64)
}

fn time_in_run_queue(schedstat: &File) -> Option<Duration> {
    let mut text = [0; 64];
    let len = schedstat.read_at(&mut text, 0).ok()?;
    str::from_utf8(&text[..len]).ok()?.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
}
