//! The node's latest reading of resident memory. The shard that finds it stale takes a new one, and acts for the whole
//! node. No shard waits for another.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use tracing::warn;

use super::policy::{Leftover, Reading, Releases, Reuse, Settings};
use crate::base::margin::Margin;
use crate::base::resident::{self, Meter};
use crate::base::{huge_pages, memory};

#[derive(Default)]
#[repr(align(128))]
pub(crate) struct Gauge {
    sampled_ms: AtomicU64,
    resident: AtomicUsize,
    used: AtomicUsize,
    gap: AtomicUsize,
    /// The number of releases of free pages so far.
    releases: AtomicU64,
    /// `None` until [`Gauge::start`]. The reading is then all zeros.
    sampler: Mutex<Option<Sampler>>,
}

struct Sampler {
    meter: Meter,
    /// Resident memory outside the allocators at start-up: stacks, rings and the program's data.
    base_bytes: usize,
    releases: Releases,
    reuse: Reuse,
    leftover: Leftover,
}

impl Gauge {
    pub(in crate::shard) fn start(&self) {
        let sampler = Meter::open().and_then(|meter| {
            let base_bytes = meter.read()?.anonymous_bytes.saturating_sub(memory::used_bytes());
            Ok(Sampler {
                meter,
                base_bytes,
                releases: Releases::default(),
                reuse: Reuse::default(),
                leftover: Leftover::default(),
            })
        });
        match sampler {
            Ok(sampler) => *self.sampler.lock().unwrap_or_else(PoisonError::into_inner) = Some(sampler),
            Err(error) => warn!("Cannot read /proc/self/statm: {error}. Only MEMORY PURGE will compact memory."),
        }
    }

    pub(super) fn reading(&self) -> Reading {
        let load = |bytes: &AtomicUsize| bytes.load(Ordering::Relaxed);
        Reading { resident: load(&self.resident), used: load(&self.used), gap: load(&self.gap) }
    }

    pub(super) fn releases(&self) -> u64 {
        self.releases.load(Ordering::Relaxed)
    }

    /// Counts a release, which makes every shard give up its empty pages soon.
    pub(super) fn note_release(&self) {
        self.releases.fetch_add(1, Ordering::Relaxed);
    }

    /// Takes a new reading if the last one is `max_age_ms` old, and has free pages released if that is due.
    pub(super) fn refresh(&self, settings: &Settings, now_ms: u64, max_age_ms: u64) {
        if now_ms.abs_diff(self.sampled_ms.load(Ordering::Relaxed)) < max_age_ms {
            return;
        }
        self.sampled_ms.store(now_ms, Ordering::Relaxed);
        let Ok(mut sampler) = self.sampler.try_lock() else { return };
        let Some(sampler) = sampler.as_mut() else { return };
        let Ok(resident) = sampler.meter.read() else { return };
        let used = memory::used_bytes();
        let gap = resident.anonymous_bytes.saturating_sub(used + sampler.base_bytes);
        let margin = Margin::now();
        let charged = resident.total_bytes + margin.measured_kernel_bytes;
        let is_critical = settings.is_critical(Reading { resident: charged, used, gap }, margin);
        let reused = sampler.reuse.kept_bytes(memory::take_largest_freed_bytes(), margin.limit, now_ms);
        let kept = if is_critical { 0 } else { reused.min(gap) };
        let resident = charged - kept;
        let reading = Reading {
            resident: resident - sampler.leftover.bytes(settings, resident, margin.limit),
            used,
            gap: gap - kept,
        };
        self.resident.store(reading.resident, Ordering::Relaxed);
        self.used.store(used, Ordering::Relaxed);
        self.gap.store(reading.gap, Ordering::Relaxed);

        let is_under_pressure = is_critical || settings.is_under_pressure(reading);
        memory::set_pressure(is_under_pressure);
        if is_critical {
            resident::note_shortage();
        }
        if is_under_pressure {
            huge_pages::suspend_until_used(reading.resident);
        }
        if sampler.releases.is_due(reading, is_under_pressure, now_ms) {
            self.note_release();
            if settings.is_emergency(reading) { memory::release() } else { resident::release_in_background() }
        }
    }
}
