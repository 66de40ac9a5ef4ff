//! Classifies clients as heavy or light by their command execution time.
//!
//! A burst is a run of one client's commands. It ends when the node has executed all input received from the client. A
//! client is heavy while over a third of its recent bursts are long, and for the remainder of a very long burst. A
//! single slow command or a preempted thread therefore does not leave a client heavy.
//!
//! A heavy client becomes light only between bursts, when none of its commands is in flight.

const LONG_BURST_NS: u64 = 40_000;
const VERY_LONG_BURST_NS: u64 = 2_000_000;
/// The amount that a long-running burst of commands adds to a client's heaviness score. A short burst subtracts 1.
const LONG_BURST_SCORE: u8 = 2;
const MIN_SCORE_FOR_HEAVY: u8 = 8;
const MAX_SCORE: u8 = 12;
const SMALL_REQUEST_BYTES: u64 = 1024;
const COPIED_BYTES_PER_NS: u64 = 1;

#[derive(Default)]
pub(crate) struct Usage {
    burst_ns: u64,
    score: u8,
}

impl Usage {
    #[inline]
    pub(crate) fn begin_burst(&mut self) {
        let was_long = std::mem::take(&mut self.burst_ns) >= LONG_BURST_NS;
        self.score =
            if was_long { (self.score + LONG_BURST_SCORE).min(MAX_SCORE) } else { self.score.saturating_sub(1) };
    }

    #[inline]
    pub(crate) fn add(&mut self, nanoseconds: u64) {
        self.burst_ns = self.burst_ns.saturating_add(nanoseconds);
    }

    /// Adds a turn without its time for copying large values. Keeping them for a later time slice would copy them too.
    #[inline]
    pub(crate) fn add_turn(&mut self, nanoseconds: u64, request_bytes: usize, commands: u64) {
        let value_bytes = (request_bytes as u64).saturating_sub(commands * SMALL_REQUEST_BYTES);
        self.add(nanoseconds.saturating_sub(value_bytes / COPIED_BYTES_PER_NS));
    }

    #[inline]
    pub(crate) fn is_heavy(&self) -> bool {
        (self.score >= MIN_SCORE_FOR_HEAVY) | (self.burst_ns >= VERY_LONG_BURST_NS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_long_bursts_make_a_client_heavy() {
        let mut usage = Usage::default();
        let mut is_heavy_after = |bursts: &[u64]| {
            for nanoseconds in bursts {
                usage.add(*nanoseconds);
                usage.begin_burst();
            }
            usage.is_heavy()
        };
        assert!(!is_heavy_after(&[0, 0, u64::MAX].repeat(100)));
        assert!(is_heavy_after(&[LONG_BURST_NS, 0].repeat(100)));
        assert!(!is_heavy_after(&[LONG_BURST_NS - 1; 5]));
        usage.add(VERY_LONG_BURST_NS);
        assert!(usage.is_heavy());
    }

    #[test]
    fn large_values_make_a_client_neither_heavy_nor_light() {
        let mut usage = Usage::default();
        usage.add_turn(VERY_LONG_BURST_NS, 4 << 20, 256);
        assert!(!usage.is_heavy());
        usage.add(VERY_LONG_BURST_NS);
        usage.add_turn(1, 4 << 20, 256);
        assert!(usage.is_heavy());
    }
}
