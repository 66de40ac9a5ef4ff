//! The time of day that all shards judge expiry by.
//!
//! A read may find a key expired and leave it in place: on a replica, during a pause, or while the key is lent. A command
//! that follows its reply must not see an earlier time, even on a shard whose tick began long ago. So a shard publishes
//! the time of each tick, and takes the latest one before it handles an event or a message, or places bundles.
//!
//! Commands that overlap may still run in another order than that of their times.

use std::sync::atomic::{AtomicU64, Ordering};

use super::Env;
use crate::base::clock::Now;

/// The Unix time of the latest reading, in milliseconds. It goes back only if the system's clock does.
#[derive(Default)]
#[repr(align(128))]
pub(super) struct NodeClock(AtomicU64);

impl NodeClock {
    /// Reads the system's clocks, and publishes the result.
    #[inline]
    pub(super) fn read(&self) -> Now {
        self.publish(Now::read)
    }

    /// Publishes the result of `read`. Repeats it if another shard has published meanwhile, which happens at most once
    /// per millisecond.
    #[inline]
    pub(super) fn publish(&self, mut read: impl FnMut() -> Now) -> Now {
        loop {
            let latest_ms = self.latest_ms();
            let now = read();
            if now.unix_ms == latest_ms
                || self.0.compare_exchange(latest_ms, now.unix_ms, Ordering::Release, Ordering::Relaxed).is_ok()
            {
                return now;
            }
        }
    }

    #[inline]
    fn latest_ms(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
}

impl Env {
    /// Takes the latest time that any shard has published.
    #[inline]
    pub(super) fn follow_clock(&mut self) {
        self.now.unix_ms = self.shared.clock.latest_ms();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delayed_reading_does_not_set_the_time_back_but_a_jump_does() {
        let clock = NodeClock::default();
        let mut readings = [5, 9].into_iter();
        clock.publish(|| {
            let own = Now::simulated(readings.next().unwrap());
            clock.publish(|| Now::simulated(8));
            own
        });
        assert_eq!(clock.latest_ms(), 9);
        clock.publish(|| Now::simulated(2));
        assert_eq!(clock.latest_ms(), 2);
    }
}
