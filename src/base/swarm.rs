//! Hooks for the swarm test (`tests/differential/swarm`). Builds without debug assertions contain none of them.
//!
//! - [`threshold!`] lets the test lower a constant, so that small data takes the paths of large data.
//! - [`rare_path!`] marks code that the test must reach, and counts how often it does.
//! - `DEBUG SHORT-MEMORY` refuses requests for memory and shrinks the headroom.
//!
//! The first two act only if `BASALT_SWARM` is set. It lists the lowered constants, as in `BUNDLE_KEYS=3 SEND_BYTES=90`.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::random::random_u64;

const VARIABLE: &str = "BASALT_SWARM";

// Zero turns each of these off.
static REFUSE_ONE_IN: AtomicUsize = AtomicUsize::new(0);
static MAX_HEADROOM_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Evaluates to a `usize` constant, or to the lower value that the swarm test has chosen for its name.
macro_rules! threshold {
    ($name:ident) => {
        if cfg!(debug_assertions) {
            static VALUE: std::sync::OnceLock<usize> = std::sync::OnceLock::new();
            *VALUE.get_or_init(|| $crate::base::swarm::lowered(stringify!($name), $name))
        } else {
            $name
        }
    };
}

/// Reports to the swarm test that the process has reached this place, optionally only if a condition holds.
macro_rules! rare_path {
    ($name:literal) => {
        if cfg!(debug_assertions) {
            static VISITS: std::sync::atomic::AtomicUsize = std::sync::atomic::AtomicUsize::new(0);
            $crate::base::swarm::report($name, &VISITS);
        }
    };
    ($name:literal if $condition:expr) => {
        if cfg!(debug_assertions) && $condition {
            $crate::base::swarm::rare_path! { $name }
        }
    };
}

pub(crate) use {rare_path, threshold};

pub(crate) fn lowered(name: &str, constant: usize) -> usize {
    let list = std::env::var(VARIABLE).unwrap_or_default();
    let value = list.split(' ').find_map(|entry| entry.strip_prefix(name)?.strip_prefix('=')?.parse().ok());
    value.unwrap_or(constant).min(constant)
}

/// Counts a visit, and logs the count whenever it has doubled.
pub(crate) fn report(path: &str, visits: &AtomicUsize) {
    let visits = visits.fetch_add(1, Ordering::Relaxed) + 1;
    if visits.is_power_of_two() && std::env::var_os(VARIABLE).is_some() {
        tracing::info!("rare path: {path}; visit {visits}");
    }
}

pub(crate) fn shorten_memory(refuse_one_in: usize, max_headroom_bytes: usize) {
    REFUSE_ONE_IN.store(refuse_one_in, Ordering::Relaxed);
    MAX_HEADROOM_BYTES.store(max_headroom_bytes, Ordering::Relaxed);
}

#[inline]
pub(super) fn refuses_memory() -> bool {
    setting(&REFUSE_ONE_IN).is_some_and(|one_in| random_u64().is_multiple_of(one_in as u64))
}

#[inline]
pub(super) fn max_headroom_bytes() -> usize {
    setting(&MAX_HEADROOM_BYTES).unwrap_or(usize::MAX)
}

#[inline]
fn setting(value: &AtomicUsize) -> Option<usize> {
    cfg!(debug_assertions).then(|| value.load(Ordering::Relaxed)).filter(|value| *value > 0)
}
