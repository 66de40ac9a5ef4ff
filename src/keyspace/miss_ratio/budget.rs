//! Keeps the simulation within its share of the processor time, by choosing how many keys are sampled.

/// The long-term share of the process's processor time.
const CPU_SHARE: f64 = 0.005;
/// Unused time is saved up to this much, so that a short workload on a small cache gets a large sample.
const MAX_CREDIT_NANOS: f64 = 20e6;
/// With all of that credit, the simulation may exceed its share by this many times. The excess falls with the credit.
const MAX_EXCESS: f64 = 8.0;
/// The simulation's work between two reviews. A review needs a system call.
const REVIEW_NANOS: u64 = 1_000_000;
/// A sample with fewer of the cache's keys grows if there is time. Growing disturbs the estimate, because the added
/// keys have no history.
const WANTED_KEYS: f64 = 512.0;

#[derive(Debug)]
pub(super) struct Budget {
    credit_nanos: f64,
    /// The simulation's time since the last review, and the process's time at that review.
    spent_nanos: u64,
    reviewed_cpu_nanos: u64,
}

impl Budget {
    pub(super) fn new(cpu_nanos: u64) -> Budget {
        Budget { credit_nanos: MAX_CREDIT_NANOS, spent_nanos: 0, reviewed_cpu_nanos: cpu_nanos }
    }

    /// Counts the simulation's work, and returns whether a review is due.
    pub(super) fn spend(&mut self, nanos: u64) -> bool {
        self.spent_nanos += nanos;
        self.spent_nanos >= REVIEW_NANOS
    }

    /// Returns the factor by which the sample should change, if any. `cpu_nanos` is the process's total time so far.
    pub(super) fn review(&mut self, cpu_nanos: u64, sampled_keys: f64) -> Option<f64> {
        let earned = cpu_nanos.saturating_sub(self.reviewed_cpu_nanos) as f64 * CPU_SHARE;
        let spent = self.spent_nanos as f64;
        (self.spent_nanos, self.reviewed_cpu_nanos) = (0, cpu_nanos);
        self.credit_nanos = (self.credit_nanos + earned - spent).min(MAX_CREDIT_NANOS);
        let saved = self.credit_nanos.max(0.0) / MAX_CREDIT_NANOS;
        let allowed = earned * (1.0 + MAX_EXCESS * saved);
        if spent > allowed && spent >= REVIEW_NANOS as f64 {
            Some((allowed / spent).clamp(0.25, 0.9))
        } else {
            (sampled_keys < WANTED_KEYS && saved > 0.5 && 2.0 * spent <= earned).then_some(2.0)
        }
    }
}
