//! Measures the shards for [`Polling`], and publishes its interval (`shards-max-poll-interval`).

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::balance::polling::{Polling, Round};
use crate::base::sys::CpuTime;
use crate::runtime::Core;
use crate::shard::mesh::tasks::ask;
use crate::shard::{Shard, Shared};

/// Totals since the start of the node.
#[derive(Clone, Copy)]
struct Totals {
    commands: u64,
    sleeps: u64,
    idle_seconds: f64,
}

#[derive(Default)]
pub(super) struct PollingDriver {
    polling: Polling,
    /// The time of the last round, and the process's CPU seconds then.
    last: Option<(Instant, f64)>,
    /// Set if the last round was measured.
    totals: Option<Totals>,
}

impl PollingDriver {
    pub(super) async fn round(&mut self, core: &Rc<Core<Shard>>, shared: &Shared) {
        let interval = self.next_interval(core, shared).await.unwrap_or_default().as_micros() as u64;
        if shared.shards.poll_interval_us.load(Ordering::Relaxed) != interval {
            shared.shards.poll_interval_us.store(interval, Ordering::Relaxed);
        }
    }

    async fn next_interval(&mut self, core: &Rc<Core<Shard>>, shared: &Shared) -> Option<Duration> {
        let longest = Duration::from_micros(core.with(|shard, _| shard.env.config.shards_max_poll_interval).into());
        if shared.active_shards() == 1 || longest.is_zero() {
            *self = PollingDriver::default();
            return None;
        }
        let (now, cpu, before) = (Instant::now(), CpuTime::of_process(), self.totals.take());
        let cpu_seconds = (cpu.sys_us + cpu.user_us) as f64 / 1e6;
        let (then, cpu_seconds_then) = self.last.replace((now, cpu_seconds))?;
        let (seconds, used_seconds) = ((now - then).as_secs_f64(), cpu_seconds - cpu_seconds_then);
        let allowed_seconds = seconds * shared.shards.processors.quota() as f64;
        let used = used_seconds / allowed_seconds;
        if !self.polling.needs_round(used) {
            return None;
        }
        let totals = *self.totals.insert(measure(core, shared).await?);
        let before = before?;
        let round = Round {
            commands_per_second: totals.commands.saturating_sub(before.commands) as f64 / seconds,
            sleeps_per_cpu_second: totals.sleeps.saturating_sub(before.sleeps) as f64 / used_seconds,
            spare: ((totals.idle_seconds - before.idle_seconds) / allowed_seconds).min(1.0 - used),
        };
        Some(self.polling.decide(round, longest))
    }
}

/// Returns `None` if the kernel reports no idle time.
async fn measure(core: &Rc<Core<Shard>>, shared: &Shared) -> Option<Totals> {
    let mut totals = Totals { commands: 0, sleeps: 0, idle_seconds: shared.shards.processors.idle_seconds()? };
    let count = |id| ask(core, id, |shard, io| (shard.metrics.stats.counters.commands_processed, io.counters.parks));
    for answer in (0..shared.active_shards()).map(count).collect::<Vec<_>>() {
        let (commands, sleeps) = answer.await?;
        totals.commands += commands;
        totals.sleeps += sleeps;
    }
    Some(totals)
}
