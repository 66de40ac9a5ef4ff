//! Compares the warm keys of a node with an SSD tier with its cold keys. A cold key frees some 50 bytes and a warm one
//! its value too, so a key's *weight* is its age times its memory.
//!
//! Weights only choose between the two kinds. The policy then ranks the keys, so that size alone makes no key a victim.

use super::adaptive::Adaptive;
use super::policy::{EvictionOrder, Policy};

/// The access clock counts whole seconds, so a key's idle time may be this much shorter than it shows.
const CLOCK_STEP_MS: u64 = 1000;
/// The idle time of a key that may just have been used.
const MIN_IDLE_MS: u64 = 125;

/// Returns a number in proportion to the time until the next access that the policy expects from an access clock.
pub(super) fn age(policy: &Policy, adaptive: &Adaptive, clock: u32, now_ms: u64) -> f64 {
    match policy.kind.order() {
        EvictionOrder::Idle => (Policy::idle_ms(clock, now_ms).saturating_sub(CLOCK_STEP_MS) + MIN_IDLE_MS) as f64,
        // The counter is logarithmic.
        EvictionOrder::Frequency => 0.5_f64.powi(policy.frequency(clock, now_ms).into()),
        EvictionOrder::Adaptive => adaptive.weights.score(policy.time, clock) as f64,
        EvictionOrder::Expiry | EvictionOrder::Random => 1.0,
    }
}

/// The sums over the sampled keys of one kind.
#[derive(Default)]
pub(super) struct Tally {
    pub keys: usize,
    pub bytes: usize,
    weight: f64,
}

impl Tally {
    #[inline]
    pub(super) fn add(&mut self, bytes: usize, age: f64) {
        self.keys += 1;
        self.bytes += bytes;
        self.weight += age * bytes as f64;
    }

    /// Returns whether these keys weigh more than the `others` on average. It is false if either kind has no keys.
    pub(super) fn outweighs(&self, others: &Tally) -> bool {
        self.weight * others.keys as f64 > others.weight * self.keys as f64
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Keyspace, PolicyKind};
    use super::*;

    #[test]
    fn an_unread_small_key_outweighs_a_new_large_one_in_time() {
        let space = Keyspace::new(0..1, 1, 0);
        for (kind, early_seconds, late_seconds) in [(PolicyKind::AllKeysLru, 2, 3), (PolicyKind::AllKeysLfu, 180, 240)]
        {
            let policy = Policy { kind, ..Policy::default() };
            let outweighs_after = |seconds: u64| {
                let (mut small, mut large, now_ms) = (Tally::default(), Tally::default(), seconds * 1000);
                (0..100).for_each(|_| small.add(50, age(&policy, &space.adaptive, policy.new_clock(0), now_ms)));
                large.add(500, age(&policy, &space.adaptive, policy.new_clock(now_ms), now_ms));
                small.outweighs(&large)
            };
            assert!(!outweighs_after(early_seconds) && outweighs_after(late_seconds), "{kind:?}");
        }
    }
}
