//! Whether a replica is close enough to its primary to count as caught up.
//!
//! The lag is the time that the replica takes to reach an offset that the primary has announced as committed. A number
//! of bytes would mean another delay on each network.

use super::message::Leading;
use super::{Group, Rule};

/// A replica has caught up once its lag is at most this. A hand-over may have to wait that long for it.
const CAUGHT_UP_MS: u64 = 400;
/// It has fallen behind once its lag exceeds this. The gap keeps a burst of writes from changing its health.
const BEHIND_MS: u64 = 5000;

#[derive(Clone, Debug, Default)]
pub(super) struct Lag {
    /// The committed offset to reach next, and when it was announced. `None` while the primary is out of sight.
    mark: Option<(u64, u64)>,
    pub is_small: bool,
}

impl Lag {
    fn update(&mut self, offset: u64, committed: u64, now_ms: u64) {
        let is_small = match self.mark {
            Some((mark, at_ms)) if offset < mark => return self.is_small &= now_ms <= at_ms + BEHIND_MS,
            Some((_, at_ms)) => self.is_small || now_ms <= at_ms + CAUGHT_UP_MS,
            None => false,
        };
        *self = Lag { mark: Some((committed, now_ms)), is_small: is_small || offset >= committed };
    }
}

impl Group {
    pub(super) fn step_lag(&mut self) {
        match (self.data.history.as_ref().filter(|_| self.data.is_streaming), self.primary_state()) {
            _ if self.omits(Rule::SmallLag) => self.lag.is_small = true,
            (Some(history), Some(Leading::Active { committed, .. })) => {
                self.lag.update(history.offset, committed, self.now_ms);
            }
            (Some(_), Some(Leading::Resigned { .. }) | None) => self.lag.mark = None,
            (None, _) => self.lag = Lag::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_catches_up_with_a_short_lag_and_falls_behind_with_a_long_one() {
        let mut lag = Lag::default();
        let mut is_small = |offset, committed, now_ms| {
            lag.update(offset, committed, now_ms);
            lag.is_small
        };
        assert!(!is_small(0, 100, 0));
        assert!(!is_small(100, 150, CAUGHT_UP_MS + 1));
        assert!(is_small(150, 160, 2 * CAUGHT_UP_MS));
        assert!(is_small(159, 900, 2 * CAUGHT_UP_MS + BEHIND_MS));
        assert!(!is_small(159, 900, 2 * CAUGHT_UP_MS + BEHIND_MS + 1));
        assert!(is_small(900, 900, 3 * BEHIND_MS));
    }
}
