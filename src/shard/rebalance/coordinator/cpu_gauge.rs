//! Estimates how many CPUs are available to the shards: those in use plus idle ones, within the affinity mask and the
//! cgroup quota.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use crate::runtime::available_cpus;

/// `USER_HZ`, the unit of `/proc/stat`.
const TICKS_PER_SECOND: f64 = 100.0;

pub(crate) struct Processors {
    cpus: Vec<usize>,
    quota: AtomicUsize,
}

impl Processors {
    /// Reads the process's CPU mask and quota. Must be called on a thread that is not pinned.
    pub(crate) fn of_process() -> Processors {
        let cpus = available_cpus();
        let processors = Processors { quota: cpus.len().into(), cpus };
        processors.read_quota();
        processors
    }

    /// Reads the quota from its files. Must be called on a thread that is not pinned.
    pub(crate) fn read_quota(&self) {
        // Without a free descriptor, the standard library would report that there is no quota.
        let is_short_of_files =
            |error: std::io::Error| matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE));
        if let Ok(quota) = std::thread::available_parallelism()
            && !std::fs::File::open("/proc/self/cgroup").is_err_and(is_short_of_files)
        {
            self.quota.store(quota.get().min(self.cpus.len()), Ordering::Relaxed);
        }
    }

    /// Returns the number of CPUs that the process may keep busy.
    pub(crate) fn quota(&self) -> usize {
        self.quota.load(Ordering::Relaxed)
    }

    /// Returns the total idle time of the process's CPUs, or `None` if the kernel does not report it.
    pub(super) fn idle_seconds(&self) -> Option<f64> {
        idle_seconds(&std::fs::read_to_string("/proc/stat").ok()?, &self.cpus)
    }
}

#[derive(Default)]
pub(crate) struct CpuGauge {
    /// The time and value of the last reading of idle seconds.
    last: Option<(Instant, f64)>,
    /// CPU seconds used by the shards since the last reading.
    pub used: f64,
    /// Mean number of available CPUs between the last two readings, or the cgroup CPU quota if the kernel reports no
    /// idle time.
    pub available: Option<f64>,
}

impl CpuGauge {
    pub(crate) fn age_ms(&self) -> Option<u128> {
        self.last.map(|(then, _)| then.elapsed().as_millis())
    }

    pub(crate) fn read(&mut self, processors: &Processors) {
        let (now, quota) = (Instant::now(), processors.quota() as f64);
        let idle = processors.idle_seconds();
        self.available = idle.map_or(Some(quota), |idle| {
            self.last.map(|(then, before)| quota.min((self.used + idle - before) / (now - then).as_secs_f64()))
        });
        (self.last, self.used) = (idle.map(|idle| (now, idle)), 0.0);
    }
}

/// Returns the total idle time of these CPUs, in seconds, from the text of `/proc/stat`. Returns `None` in sandboxes
/// that list other CPUs or only zeros.
fn idle_seconds(stat: &str, cpus: &[usize]) -> Option<f64> {
    let idle_ticks = |line: &str| {
        let numbers: Vec<u64> = line.strip_prefix("cpu")?.split(' ').map_while(|word| word.parse().ok()).collect();
        let [cpu, _user, _nice, _system, idle, iowait, _irq, _softirq, steal, ..] = numbers[..] else { return None };
        cpus.contains(&(cpu as usize)).then_some(idle as f64 + iowait as f64 + steal as f64)
    };
    let each: Vec<f64> = stat.lines().filter_map(idle_ticks).collect();
    Some(each.iter().sum::<f64>() / TICKS_PER_SECOND).filter(|seconds| each.len() == cpus.len() && *seconds > 0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_cpus_of_the_mask_count() {
        let stat = "cpu  1 9 9 900 9 9 9 9 0 0\ncpu0 0 0 0 0 0 0 0 0 0 0\ncpu1 7 7 7 100 20 7 7 5 0 0\ncpu2 1 1 1 50 0 1 1 0\nintr 1 2";
        let masks: [&[usize]; 4] = [&[1], &[1, 2], &[0], &[1, 3]];
        assert_eq!(masks.map(|cpus| idle_seconds(stat, cpus)), [Some(1.25), Some(1.75), None, None]);
    }
}
