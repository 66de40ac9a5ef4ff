//! The node's clocks.
//!
//! | clock | use |
//! |---|---|
//! | [`unix_ms`], the time of day, which can jump | expiry, and timestamps that are shown or stored |
//! | [`steady_ms`], or [`Instant`] | every other deadline, duration or age |
//! | `lease_ms` | a group's leases and timeouts |
//! | [`ticks`] | the running time of commands |

use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The first reading of the steady clock. It leaves room to subtract any age, and makes 0 mean "long ago". It is decades
/// away from the Unix time, so code that mixes the two clocks fails in any test, not only after a jump.
const STEADY_ORIGIN: Duration = Duration::from_secs(1_000_000_020);

/// One moment on both clocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// The time of day. Use it only for expiry and timestamps.
    pub unix_ms: u64,
    /// The time for deadlines, durations and ages.
    pub steady_ms: u64,
}

impl Now {
    #[inline]
    pub fn read() -> Now {
        Now { unix_ms: unix_ms(), steady_ms: steady_ms() }
    }

    /// Returns a moment at which both clocks read `ms`, for tests and benchmarks.
    #[inline]
    pub fn simulated(ms: u64) -> Now {
        Now { unix_ms: ms, steady_ms: ms }
    }

    /// Converts a Unix time to the steady clock.
    pub(crate) fn steady_ms_at(self, unix_ms: u64) -> u64 {
        unix_ms.saturating_add(self.steady_ms).saturating_sub(self.unix_ms)
    }
}

/// Milliseconds on a clock that never jumps. A reading means nothing outside this process.
#[inline]
pub fn steady_ms() -> u64 {
    steady_us() / 1000
}

/// Microseconds on the clock of [`steady_ms`].
#[inline(never)]
pub(crate) fn steady_us() -> u64 {
    static START: OnceLock<Instant> = OnceLock::new();
    (STEADY_ORIGIN + START.get_or_init(Instant::now).elapsed()).as_micros() as u64
}

/// Unix time in milliseconds.
#[inline]
pub fn unix_ms() -> u64 {
    unix_us() / 1000
}

/// Unix time in microseconds.
#[inline(never)]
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
pub struct TickRate(u64);

impl TickRate {
    /// The rate is a fixed-point number, because converting to and from `f64` would cost each command 20 instructions.
    const FRACTION_BITS: u32 = 32;
    const ONE: u64 = 1 << Self::FRACTION_BITS;

    pub fn measure() -> TickRate {
        #[cfg(test)]
        if simulated::read().is_some() {
            return TickRate(Self::ONE);
        }
        TickRate((nanoseconds_per_tick() * Self::ONE as f64) as u64)
    }

    /// Converts nanoseconds to ticks.
    pub fn ticks(self, nanoseconds: u64) -> u64 {
        (nanoseconds as f64 * Self::ONE as f64 / self.0 as f64) as u64
    }

    /// Returns the nanoseconds between two readings, or 0 if the counter went backwards (the thread changed CPUs).
    #[inline]
    pub fn nanoseconds(self, from: u64, to: u64) -> u64 {
        ((u128::from(to.saturating_sub(from)) * u128::from(self.0)) >> Self::FRACTION_BITS) as u64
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
