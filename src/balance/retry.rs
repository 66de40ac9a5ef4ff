//! Continues a slot move after a failure, from the map that it has reached.
//!
//! A failed step is retried within milliseconds ([`StepRetries`]). If it keeps failing, the move is interrupted, and
//! the balancer resumes it after seconds ([`UnfinishedMove`]).

use std::time::Duration;

use super::Decision;
use crate::slots::SlotMap;

/// The pause before the first retry of a step. It doubles with each retry.
const FIRST_STEP_PAUSE: Duration = Duration::from_millis(10);
/// The retries of one step, which span 630 ms. Each may stall clients for a few milliseconds.
const MAX_STEP_RETRIES: u32 = 6;
/// How often an interrupted move is resumed. That takes three minutes or more, after which its target is out of date.
pub(super) const MAX_RESUMPTIONS: u32 = 8;

#[derive(Default)]
pub(crate) struct StepRetries {
    retries: u32,
}

impl StepRetries {
    /// Records a failed step, and returns the pause before its retry, if one is left. `has_advanced` says whether a
    /// step has succeeded since the last failure.
    pub(crate) fn pause(&mut self, has_advanced: bool) -> Option<Duration> {
        self.retries = if has_advanced { 1 } else { self.retries + 1 };
        (self.retries <= MAX_STEP_RETRIES).then(|| FIRST_STEP_PAUSE * (1 << (self.retries - 1)))
    }
}

/// A slot move that is in progress or was interrupted.
pub(super) struct UnfinishedMove {
    pub target: Decision,
    origin: SlotMap,
    resumptions: u32,
}

impl UnfinishedMove {
    pub(super) fn new(origin: SlotMap, target: Decision) -> UnfinishedMove {
        UnfinishedMove { target, origin, resumptions: 0 }
    }

    /// Counts a resumption. Returns `None` if none is left, or if no slot has moved yet.
    pub(super) fn resume(mut self, current: &SlotMap) -> Option<UnfinishedMove> {
        self.resumptions += 1;
        (self.resumptions <= MAX_RESUMPTIONS && self.origin != *current).then_some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_has_its_own_bounded_retries() {
        let mut retries = StepRetries::default();
        let pauses: Vec<_> = std::iter::from_fn(|| retries.pause(false)).map(|pause| pause.as_millis()).collect();
        assert_eq!(pauses, [10, 20, 40, 80, 160, 320]);
        assert_eq!(retries.pause(true), Some(FIRST_STEP_PAUSE));
    }
}
