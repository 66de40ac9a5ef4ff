//! Time: a wall clock for expiry, and a cheap tick counter for measuring commands.

use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Unix time in milliseconds.
#[inline]
pub fn unix_ms() -> u64 {
    unix_us() / 1000
}

/// Unix time in microseconds.
pub fn unix_us() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64)
}

/// Milliseconds on a clock for leases: it never jumps, and it keeps running while the machine is suspended.
pub(crate) fn lease_ms() -> u64 {
    super::sys::boot_time().as_millis() as u64
}

/// Microseconds on the clock of [`lease_ms`].
pub(crate) fn lease_us() -> u64 {
    super::sys::boot_time().as_micros() as u64
}

/// Reads a monotonic counter in a few nanoseconds. Uses the CPU's time stamp counter where one exists.
#[inline]
pub fn ticks() -> u64 {
    #[cfg(test)]
    if let Some(ticks) = simulated::read() {
        return ticks;
    }
    #[cfg(target_arch = "x86_64")]
    {
        // SAFETY: RDTSC is available on every x86_64 CPU; it reads a register.
        unsafe { std::arch::x86_64::_rdtsc() }
    }
    #[cfg(not(target_arch = "x86_64"))]
    {
        static START: OnceLock<Instant> = OnceLock::new();
        START.get_or_init(Instant::now).elapsed().as_nanos() as u64
    }
}

/// How long the tick counter is compared with the system clock to measure its rate. The resulting error is below 0.1%.
const CALIBRATION_DURATION: Duration = Duration::from_millis(2);

fn nanoseconds_per_tick() -> f64 {
    static RATE: OnceLock<f64> = OnceLock::new();
    *RATE.get_or_init(|| {
        let (from, started) = (ticks(), Instant::now());
        while started.elapsed() < CALIBRATION_DURATION {
            std::hint::spin_loop();
        }
        let elapsed = started.elapsed().as_nanos() as f64;
        elapsed / (ticks().wrapping_sub(from).max(1)) as f64
    })
}

/// The duration of one tick in nanoseconds, for converting tick counts to time. Create one per executor in advance,
/// because the first measurement calibrates the counter.
#[derive(Clone, Copy)]
pub struct TickRate(f64);

impl TickRate {
    pub fn measure() -> TickRate {
        #[cfg(test)]
        if simulated::read().is_some() {
            return TickRate(1.0);
        }
        TickRate(nanoseconds_per_tick())
    }

    /// Converts nanoseconds to ticks.
    pub fn ticks(self, nanoseconds: u64) -> u64 {
        (nanoseconds as f64 / self.0) as u64
    }

    /// Returns the nanoseconds between two readings, or 0 if the counter went backwards (the thread changed CPUs).
    #[inline]
    pub fn nanoseconds(self, from: u64, to: u64) -> u64 {
        (to.saturating_sub(from) as f64 * self.0) as u64
    }
}

/// A tick counter for simulations, which must not depend on how fast they run.
#[cfg(test)]
pub mod simulated {
    use std::cell::Cell;

    thread_local! {
        static NOW: Cell<u64> = const { Cell::new(0) };
        static STEP: Cell<Option<u64>> = const { Cell::new(None) };
    }

    /// Makes every later call of `ticks` on this thread advance the simulated counter by `nanoseconds`.
    pub fn set_step(nanoseconds: u64) {
        STEP.set(Some(nanoseconds));
    }

    pub(super) fn read() -> Option<u64> {
        NOW.set(NOW.get() + STEP.get()?);
        Some(NOW.get())
    }
}
