//! Counts active connections and idle time to decide whether a sleeping executor should coalesce events before it wakes.
//!
//! With few connections, clients wait for each reply and every microsecond counts. With many, the next event is only
//! microseconds away, and handling several events per wake-up is cheaper than waking for each.

use std::time::{Duration, Instant};

/// The interval over which activity is counted.
const WINDOW: Duration = Duration::from_millis(1);
/// A sleeping executor waits for several events per wake-up if at least this many connections were active in one
/// [`WINDOW`].
const MIN_CONNECTIONS_TO_COALESCE: u32 = 16;
/// An executor is busy if it has been awake for at least one part in this many of a [`WINDOW`].
const BUSY_DIVISOR: u32 = 5;

/// What a sleep waits for: `events` events during the first `wait_us` microseconds, and any event after that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Coalescing {
    pub events: u32,
    pub wait_us: u32,
}

impl Coalescing {
    const BRIEF: Coalescing = Coalescing { events: 4, wait_us: 25 };
    /// For a busy executor, where requests wait for each other anyway.
    const LONG: Coalescing = Coalescing { events: 8, wait_us: 60 };
}

pub(super) struct Activity {
    window: u32,
    began: Instant,
    /// The number of connections that received input in the current time window. `before` is the count for the previous
    /// window.
    active: u32,
    before: u32,
    /// The time asleep in the current window.
    slept: Duration,
    was_busy: bool,
}

impl Activity {
    pub(super) fn new() -> Activity {
        // Window numbers start at 1. A new socket records window 0 as its last activity, so its first input is always
        // counted.
        Activity { window: 1, began: Instant::now(), active: 0, before: 0, slept: Duration::ZERO, was_busy: false }
    }

    /// Records input on a connection. `seen` is the number of the time window in which that connection last had input.
    #[inline]
    pub(super) fn record_input(&mut self, seen: &mut u32) {
        if *seen != self.window {
            *seen = self.window;
            self.active += 1;
        }
    }

    pub(super) fn record_sleep(&mut self, duration: Duration) {
        self.slept += duration;
    }

    /// Returns how the executor's next sleep coalesces events, if it does.
    pub(super) fn coalescing(&mut self, now: Instant) -> Option<Coalescing> {
        let elapsed = now.saturating_duration_since(self.began);
        if elapsed >= WINDOW {
            self.window = self.window.wrapping_add(1);
            self.began = now;
            self.before = std::mem::take(&mut self.active);
            self.was_busy = std::mem::take(&mut self.slept) + elapsed / BUSY_DIVISOR <= elapsed;
        }
        let coalescing = if self.was_busy { Coalescing::LONG } else { Coalescing::BRIEF };
        (self.before.max(self.active) >= MIN_CONNECTIONS_TO_COALESCE).then_some(coalescing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_one_window(connections: u32, times: usize, asleep_percent: u32) -> (Activity, Option<Coalescing>) {
        let mut activity = Activity::new();
        let mut seen = vec![0; connections as usize];
        for _ in 0..times {
            seen.iter_mut().for_each(|seen| activity.record_input(seen));
        }
        activity.record_sleep(WINDOW / 100 * asleep_percent);
        let coalescing = activity.coalescing(activity.began + WINDOW);
        (activity, coalescing)
    }

    #[test]
    fn events_are_coalesced_for_many_connections_and_longer_by_a_busy_executor() {
        assert_eq!(after_one_window(1, 1000, 0).1, None);
        assert_eq!(after_one_window(MIN_CONNECTIONS_TO_COALESCE - 1, 10, 0).1, None);
        assert_eq!(after_one_window(MIN_CONNECTIONS_TO_COALESCE, 1, 81).1, Some(Coalescing::BRIEF));
        assert_eq!(after_one_window(MIN_CONNECTIONS_TO_COALESCE, 1, 80).1, Some(Coalescing::LONG));
    }

    #[test]
    fn coalescing_ends_with_the_activity() {
        let (mut activity, coalescing) = after_one_window(100, 1, 0);
        assert!(coalescing.is_some());
        assert_eq!(activity.coalescing(activity.began + WINDOW), None);
    }
}
