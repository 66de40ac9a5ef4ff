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

/// What a period's traffic says about the cache's size, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Traffic {
    Idle,
    /// Reads that hit at every size, as of a few hot keys. A large sample would learn nothing from them.
    OnlyHits,
    MissesOrWrites,
}

#[derive(Debug)]
pub(super) struct Budget {
    credit_nanos: f64,
    /// The process's time at the start of the current period.
    start_cpu_nanos: u64,
    /// The simulation's time in that period.
    spent_nanos: u64,
    traffic: Traffic,
}

impl Budget {
    pub(super) fn new(cpu_nanos: u64) -> Budget {
        Budget { credit_nanos: MAX_CREDIT_NANOS, start_cpu_nanos: cpu_nanos, spent_nanos: 0, traffic: Traffic::Idle }
    }

    /// Counts the simulation's work, and returns whether a review is due.
    pub(super) fn spend(&mut self, nanos: u64, traffic: Traffic) -> bool {
        self.spent_nanos += nanos;
        self.traffic = self.traffic.max(traffic);
        self.spent_nanos >= REVIEW_NANOS
    }

    /// Returns the factor by which the sample should change, if any. `cpu_nanos` is the process's total time so far.
    pub(super) fn review(&mut self, cpu_nanos: u64, sampled_keys: f64) -> Option<f64> {
        let earned = cpu_nanos.saturating_sub(self.start_cpu_nanos) as f64 * CPU_SHARE;
        let spent = self.spent_nanos as f64;
        let credit_nanos = (self.credit_nanos + earned - spent).min(MAX_CREDIT_NANOS);
        let saved = if self.traffic == Traffic::OnlyHits { 0.0 } else { credit_nanos.max(0.0) / MAX_CREDIT_NANOS };
        let allowed = earned * (1.0 + MAX_EXCESS * saved);
        let factor = if sampled_keys < WANTED_KEYS && saved > 0.5 && 2.0 * spent <= earned {
            Some(2.0)
        } else if spent.max(earned) < REVIEW_NANOS as f64 {
            // The period is too short to judge, so it continues.
            return None;
        } else {
            (spent > allowed).then(|| (allowed / spent).clamp(0.25, 0.9))
        };
        *self = Budget { credit_nanos, ..Budget::new(cpu_nanos) };
        factor
    }
}
