//! Counts active connections to decide whether a sleeping executor should coalesce events before it wakes.
//!
//! With few connections, clients wait for each reply and every microsecond counts. With many, the next event is only
//! microseconds away, and handling several events per wake-up is cheaper than waking for each.

use std::time::{Duration, Instant};

/// The interval over which activity is counted.
const WINDOW: Duration = Duration::from_millis(1);
/// A sleeping executor waits for several events per wake-up if at least this many connections were active in one
/// [`WINDOW`].
const MIN_CONNECTIONS_TO_COALESCE: u32 = 16;
/// The number of additional events that a sleeping executor waits for after the first event, when events are coalesced.
const EXTRA_EVENTS_TO_COALESCE: u32 = 3;

pub(super) struct Activity {
    window: u32,
    began: Instant,
    /// The number of connections that received input in the current time window. `before` is the count for the previous
    /// window.
    active: u32,
    before: u32,
}

impl Activity {
    pub(super) fn new() -> Activity {
        // Window numbers start at 1. A new socket records window 0 as its last activity, so its first input is always
        // counted.
        Activity { window: 1, began: Instant::now(), active: 0, before: 0 }
    }

    /// Records input on a connection. `seen` is the number of the time window in which that connection last had input.
    #[inline]
    pub(super) fn record_input(&mut self, seen: &mut u32) {
        if *seen != self.window {
            *seen = self.window;
            self.active += 1;
        }
    }

    /// Returns how many additional events the executor's next sleep should wait for after the first event.
    pub(super) fn extra_events_to_wait_for(&mut self, now: Instant) -> u32 {
        if now.saturating_duration_since(self.began) >= WINDOW {
            self.window = self.window.wrapping_add(1);
            self.began = now;
            self.before = std::mem::take(&mut self.active);
        }
        if self.before.max(self.active) >= MIN_CONNECTIONS_TO_COALESCE { EXTRA_EVENTS_TO_COALESCE } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extra_events_after_one_window(connections: usize, times: usize) -> u32 {
        let mut activity = Activity::new();
        let mut seen = vec![0; connections];
        for _ in 0..times {
            seen.iter_mut().for_each(|seen| activity.record_input(seen));
        }
        activity.extra_events_to_wait_for(activity.began + WINDOW)
    }

    #[test]
    fn events_are_coalesced_for_many_connections_but_not_for_one() {
        assert_eq!(extra_events_after_one_window(1, 1000), 0);
        assert_eq!(extra_events_after_one_window(MIN_CONNECTIONS_TO_COALESCE as usize - 1, 10), 0);
        assert_eq!(extra_events_after_one_window(MIN_CONNECTIONS_TO_COALESCE as usize, 1), EXTRA_EVENTS_TO_COALESCE);
    }

    #[test]
    fn coalescing_ends_with_the_activity() {
        let mut activity = Activity::new();
        let mut seen = vec![0; 100];
        seen.iter_mut().for_each(|seen| activity.record_input(seen));
        let next = activity.began + WINDOW;
        assert_eq!(activity.extra_events_to_wait_for(next), EXTRA_EVENTS_TO_COALESCE);
        assert_eq!(activity.extra_events_to_wait_for(next + WINDOW), 0);
    }
}
