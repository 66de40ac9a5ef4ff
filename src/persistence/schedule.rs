//! Decides when a snapshot (`save`) or an AOF rewrite (`auto-aof-rewrite-*`) is due, and when a failed one is retried.
//! `control/persistence/schedule.rs` starts the work.
//!
//! The rules are Redis's. Time is an input.

use crate::config::{Config, SavePoint};

/// The pause after a failure: Redis's `CONFIG_BGSAVE_RETRY_DELAY`.
const RETRY_DELAY_S: u64 = 5;
/// After this many consecutive failed rewrites, the retry delay becomes long and doubles with each failure. The reason
/// is that every failed rewrite leaves one more incremental file.
const FAILURES_BEFORE_BACKOFF: u64 = 3;
const FIRST_BACKOFF_S: u64 = 60;
const MAX_BACKOFF_S: u64 = 3600;

/// Returns the first `save` rule that is satisfied, given `changes` changes since the last snapshot, which is `age_s`
/// seconds old.
pub(crate) fn due_save_point(points: &[SavePoint], changes: u64, age_s: u64) -> Option<&SavePoint> {
    points.iter().find(|point| changes >= point.changes.max(1) && age_s > point.seconds)
}

/// Returns the growth in percent if a rewrite is due. `base_bytes` is the file's size after its last rewrite.
pub(crate) fn due_rewrite(config: &Config, bytes: u64, base_bytes: u64) -> Option<u64> {
    let percentage = u64::from(config.auto_aof_rewrite_percentage);
    let growth = (bytes.saturating_mul(100) / base_bytes.max(1)).saturating_sub(100);
    (percentage > 0 && bytes > config.auto_aof_rewrite_min_size && growth >= percentage).then_some(growth)
}

/// The earliest time at which a failed save or rewrite is retried automatically. The default allows an immediate retry.
/// Commands such as BGSAVE ignore this time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Retry {
    after_s: u64,
}

impl Retry {
    /// Returns the retry time after a failed snapshot.
    pub(crate) fn after_save(now_s: u64) -> Retry {
        Retry { after_s: now_s + RETRY_DELAY_S }
    }

    /// Returns the retry time after a rewrite, given the number of consecutive `failures`.
    pub(crate) fn after_rewrite(now_s: u64, failures: u64) -> Retry {
        let pause_s = match failures {
            0 => return Retry::default(),
            1..FAILURES_BEFORE_BACKOFF => RETRY_DELAY_S,
            _ => (FIRST_BACKOFF_S << (failures - FAILURES_BEFORE_BACKOFF).min(u32::BITS.into())).min(MAX_BACKOFF_S),
        };
        Retry { after_s: now_s + pause_s }
    }

    pub(crate) fn is_allowed(self, now_s: u64) -> bool {
        now_s > self.after_s
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_save_point_needs_both_its_changes_and_its_time() {
        let points = [SavePoint { seconds: 100, changes: 0 }, SavePoint { seconds: 10, changes: 50 }];
        let due = |changes, age_s| due_save_point(&points, changes, age_s).map(|point| point.seconds);
        assert_eq!([due(0, 999), due(49, 100), due(50, 10)], [None; 3]);
        assert_eq!([due(1, 101), due(50, 11)], [Some(100), Some(10)]);
    }

    #[test]
    fn failing_rewrites_are_retried_less_and_less_often() {
        assert!(Retry::after_rewrite(1000, 0).is_allowed(1000));
        for (failures, pause_s) in [(1, 5), (2, 5), (3, 60), (4, 120), (9, 3600), (u64::MAX, 3600)] {
            let retry = Retry::after_rewrite(1000, failures);
            assert!(!retry.is_allowed(1000 + pause_s) && retry.is_allowed(1001 + pause_s), "{failures}");
        }
    }
}
