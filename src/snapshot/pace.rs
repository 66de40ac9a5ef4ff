//! Divides a shard's time between its clients and a running snapshot.
//!
//! The snapshot works in short turns and sleeps between them, which also leaves the CPU to clients on the same machine.
//! The time that the shard spends on commands pays for that sleep. The snapshot thus gets an eighth of a busy shard,
//! most of a lightly loaded one, and all of an idle one.

use std::time::Duration;

/// The snapshot sleeps at most this many times as long as it has just worked.
const SLEEP_PER_WORK: u32 = 7;
/// It also sleeps at most this many times as long as commands have taken. One client that awaits each reply uses more
/// than a fifth of its shard, so it keeps the snapshot at its smallest share.
const SLEEP_PER_COMMAND_TIME: u32 = 5;
/// The most sleep that commands can save up. It allows for clients that go unscheduled for a few milliseconds.
const MAX_CREDIT: Duration = Duration::from_millis(10);
/// The longest single sleep.
pub(crate) const MAX_SLEEP: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(crate) struct Pace {
    /// The sleep that commands have paid for.
    credit: Duration,
}

impl Pace {
    /// Records that the shard has spent `time` on commands.
    pub(crate) fn note_commands(&mut self, time: Duration) {
        self.credit = (self.credit + time * SLEEP_PER_COMMAND_TIME).min(MAX_CREDIT);
    }

    /// Returns how long the snapshot sleeps after a turn that took `work`, if at all.
    pub(crate) fn sleep_after(&mut self, work: Duration) -> Option<Duration> {
        let sleep = (work * SLEEP_PER_WORK).min(MAX_SLEEP);
        self.credit = self.credit.checked_sub(sleep)?;
        Some(sleep)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the snapshot's percentage of the time while commands take `load_percent` of it.
    fn share_beside(load_percent: u32) -> u128 {
        let (mut pace, turn, mut total) = (Pace::default(), Duration::from_micros(100), Duration::ZERO);
        for _ in 0..10_000 {
            let round = turn + pace.sleep_after(turn).unwrap_or_default();
            pace.note_commands(round * load_percent / 100);
            total += round;
        }
        (turn * 10_000 * 100).as_nanos() / total.as_nanos()
    }

    #[test]
    fn the_share_of_a_snapshot_falls_with_the_load_to_an_eighth() {
        assert_eq!([0, 2, 10, 20, 80].map(share_beside), [100, 90, 50, 12, 12]);
    }
}
