//! Decides when free pages are released, when a compaction pass starts, and how fast it runs. No I/O and no clock.

use crate::base::cgroup;
use crate::base::margin::Margin;
use crate::config::Config;

const MIB: usize = 1 << 20;

/// A gap, or a growth of the gap, that is worth a pass. It also applies while `active-defrag-ignore-bytes` is not set,
/// because Redis's default is more than a small node may exceed its `maxmemory` by.
const MIN_GAP_BYTES: usize = 4 * MIB;
/// The fewest changes after which a shard tries again to close a gap that has not grown.
const MIN_CHANGES_PER_PASS: usize = 1 << 16;
/// A pass that moves fewer than one in this many keys is fruitless.
const FRUITLESS_ONE_IN: usize = 64;
/// Each fruitless pass in a row doubles the growth of the gap that starts the next, up to this many times.
const MAX_DOUBLINGS: u32 = 3;
/// A gap of this many times the used memory is worth further passes although nothing has changed. A few large values
/// can keep it open, if the last pass moved them into pages that were sparse too.
const LARGE_GAP_FACTOR: usize = 2;
/// The maximum number of such passes in a row.
const MAX_REPEATS: u32 = 4;
/// A thorough pass copies all collections, so it needs this many times the growth of the gap that is worth a pass.
const THOROUGH_FACTOR: usize = 3;

/// Resident memory may exceed `maxmemory` by a quarter plus this: the program, stacks, and partly filled pages.
const FIXED_ALLOWANCE_BYTES: usize = 24 * MIB;
/// The quarter shrinks, at most by half, to keep this fraction of a container free for the kernel and for overshoots.
const RESERVE_DIVISOR: usize = 16;
/// The share of that allowance from which the node is under pressure.
const PRESSURE_PERCENT: usize = 40;
/// The share of that allowance by which a pass must be complete. The rest is for bursts of replies, and for the delay
/// until pages are released.
const DEADLINE_PERCENT: usize = 55;
/// The share of that allowance from which shards release pages themselves, as the thread that does so may lack a CPU.
const EMERGENCY_PERCENT: usize = 75;
/// Under pressure, `active-defrag-threshold-lower` is divided by this, because clients may need the rest of the
/// allowance.
const PRESSURE_DIVISOR: usize = 3;

/// The interval between releases under pressure.
const URGENT_RELEASE_INTERVAL_MS: u64 = 10;
/// Growth of the gap that is released without waiting for a quiet moment, unless the node uses more than 8 times this.
const BULK_RELEASE_BYTES: usize = 16 * MIB;
/// Growth of the gap that is released once used memory has changed by less than this for [`QUIET_MS`].
const QUIET_RELEASE_BYTES: usize = MIB / 2;
const QUIET_MS: u64 = 80;
/// The minimum interval between such releases. It bounds the cost of faulting in buffers that a busy node needs again.
const QUIET_RELEASE_INTERVAL_MS: u64 = 1000;

/// How long the pages of a freed large value are expected to be used again, and their largest fraction of the memory.
const REUSE_MS: u64 = 500;
const REUSE_DIVISOR: usize = 32;

/// The free pages that are no gap, because large values come and go. Faulting them in again would cost more than
/// receiving the value.
#[derive(Default)]
pub(super) struct Reuse {
    value_bytes: usize,
    freed_ms: u64,
}

impl Reuse {
    /// Takes the largest block that was freed since the last call.
    pub(super) fn kept_bytes(&mut self, freed_bytes: usize, limit: usize, now_ms: u64) -> usize {
        if freed_bytes >= self.value_bytes || now_ms.abs_diff(self.freed_ms) >= REUSE_MS {
            *self = Reuse { value_bytes: freed_bytes, freed_ms: now_ms };
        }
        // One value arrives, one is stored and one is evicted.
        (3 * self.value_bytes).min(limit / REUSE_DIVISOR)
    }
}

/// The resident memory above the bounds that a higher `maxmemory` has left behind. The machine has held it so far, so it
/// is compacted in the background. Only new growth may delay commands.
#[derive(Default)]
pub(super) struct Leftover {
    maxmemory: usize,
    bytes: usize,
}

impl Leftover {
    /// Returns the part of `resident` that does not count. The rest keeps the node just under pressure.
    pub(super) fn bytes(&mut self, settings: &Settings, resident: usize, limit: usize) -> usize {
        let has_changed = std::mem::replace(&mut self.maxmemory, settings.maxmemory) != settings.maxmemory;
        let most = settings.bounds.map_or(0, |bounds| {
            let room = (limit - limit / RESERVE_DIVISOR).saturating_sub(bounds.emergency);
            resident.saturating_sub(bounds.pressure).saturating_sub(1).min(room)
        });
        self.bytes = if has_changed { most } else { most.min(self.bytes) };
        // Compaction itself may fill new pages before it has emptied old ones.
        most.min(self.bytes + self.bytes / 2)
    }
}

/// One measurement of the node's memory, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    pub resident: usize,
    pub used: usize,
    /// Resident memory that holds nothing: free blocks and free pages.
    pub gap: usize,
}

/// The resident sizes that matter under `maxmemory`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pressure: usize,
    deadline: usize,
    emergency: usize,
}

impl Bounds {
    fn of(maxmemory: usize, available: usize) -> Bounds {
        let room = (available - available / RESERVE_DIVISOR).saturating_sub(maxmemory);
        let allowance = room.clamp(maxmemory / 8 + FIXED_ALLOWANCE_BYTES, maxmemory / 4 + FIXED_ALLOWANCE_BYTES);
        let at = |percent: usize| maxmemory.saturating_add(allowance / 100 * percent);
        Bounds { pressure: at(PRESSURE_PERCENT), deadline: at(DEADLINE_PERCENT), emergency: at(EMERGENCY_PERCENT) }
    }

    pub(super) fn is_near(self, resident: usize) -> bool {
        resident > self.pressure
    }

    /// Returns the share of a pass that must be done, given the resident size at its start and now.
    pub(super) fn due_share(self, at_start: usize, now: usize) -> f64 {
        let from = at_start.max(self.pressure);
        // A pass that starts late still gets some room. Otherwise it would stall the shard until it is complete.
        let room = self.deadline.saturating_sub(from).max((self.deadline - self.pressure) / 2).max(1);
        now.saturating_sub(from) as f64 / room as f64
    }
}

/// The directives that control compaction.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Settings {
    is_enabled: bool,
    ignore_bytes: usize,
    /// The gap, in percent of used memory, at which the effort is lowest and highest.
    threshold_percents: (usize, usize),
    cpu_percents: (u32, u32),
    maxmemory: usize,
    /// `None` without `maxmemory`.
    pub bounds: Option<Bounds>,
}

impl Settings {
    pub(super) fn of(config: &Config) -> Settings {
        Settings {
            is_enabled: config.activedefrag,
            ignore_bytes: match config.is_set("active-defrag-ignore-bytes") {
                true => config.active_defrag_ignore_bytes as usize,
                false => MIN_GAP_BYTES,
            },
            threshold_percents: (
                config.active_defrag_threshold_lower as usize,
                config.active_defrag_threshold_upper as usize,
            ),
            cpu_percents: (config.active_defrag_cycle_min, config.active_defrag_cycle_max),
            maxmemory: config.maxmemory as usize,
            bounds: (config.maxmemory > 0)
                .then(|| Bounds::of(config.maxmemory as usize, cgroup::available_bytes() as usize)),
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Returns whether the gap is large enough for a pass.
    pub(super) fn is_fragmented(&self, reading: Reading) -> bool {
        let percent = self.threshold_percents.0 / if self.is_under_pressure(reading) { PRESSURE_DIVISOR } else { 1 };
        self.is_enabled && reading.gap >= self.ignore_bytes.max(reading.used / 100 * percent)
    }

    /// Returns whether resident memory nears its bound, and releasing the gap would make a difference.
    pub(super) fn is_under_pressure(&self, reading: Reading) -> bool {
        self.bounds.is_some_and(|bounds| bounds.is_near(reading.resident)) && reading.gap > worthwhile_bytes(reading)
    }

    pub(super) fn is_emergency(&self, reading: Reading) -> bool {
        self.is_under_pressure(reading) && self.bounds.is_some_and(|bounds| reading.resident > bounds.emergency)
    }

    /// Returns whether the container is so full that the node cannot afford a gap, even without a `maxmemory`.
    pub(super) fn is_critical(&self, reading: Reading, margin: Margin) -> bool {
        reading.resident > margin.critical_bytes(self.maxmemory.min(reading.used))
            && reading.gap > margin.limit / REUSE_DIVISOR
    }

    /// Returns the share of a shard's time for a pass. As in Redis, it rises linearly between the two thresholds.
    pub(super) fn cpu_percent(&self, reading: Reading) -> u32 {
        let ((lower, upper), (least, most)) = (self.threshold_percents, self.cpu_percents);
        let gap_percent = reading.gap * 100 / reading.used.max(1);
        if gap_percent >= upper || least >= most || self.is_under_pressure(reading) {
            return most;
        }
        least
            + (gap_percent.saturating_sub(lower) * (most - least) as usize / upper.saturating_sub(lower).max(1)) as u32
    }
}

fn worthwhile_bytes(reading: Reading) -> usize {
    MIN_GAP_BYTES.max(reading.used / 32)
}

/// What a pass did.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outcome {
    pub visited_keys: usize,
    pub moved_keys: usize,
    /// The bytes moved out of sparse pages, as an estimate for the whole node.
    pub moved_bytes: usize,
}

/// Keeps a shard from walking its keys again and again for a gap that no pass can close.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Backoff {
    /// The smallest gap since the last pass, and the shard's count of changes at its end. `None` if a pass may start.
    since_pass: Option<(usize, u64)>,
    doublings: u32,
    /// The passes since the last change that only a large gap has started.
    repeats: u32,
    /// The smallest gap since the start of the last thorough pass.
    least_gap_since_thorough: usize,
}

impl Backoff {
    pub(super) fn note_gap(&mut self, reading: Reading) {
        self.least_gap_since_thorough = self.least_gap_since_thorough.min(reading.gap);
    }

    /// Notes the start of a pass, and returns whether it is to be thorough.
    pub(super) fn begin_pass(&mut self, reading: Reading) -> bool {
        let is_thorough = self.has_hidden_gap(reading);
        if is_thorough {
            self.least_gap_since_thorough = reading.gap;
        }
        is_thorough
    }

    /// Returns whether the last pass found little, and yet left a gap that has grown much. That gap is in pages that
    /// mimalloc does not report as sparse, as after a slot move.
    fn has_hidden_gap(&self, reading: Reading) -> bool {
        let enough = self.least_gap_since_thorough + THOROUGH_FACTOR * worthwhile_bytes(reading);
        self.since_pass.is_some_and(|(gap, _)| gap.min(reading.gap) >= enough)
    }

    /// Notes the end of a pass. A pass that moved much may have left more to do, such as pages that deletions thinned
    /// out after it had passed.
    pub(super) fn after_pass(&mut self, reading: Reading, changes: u64, outcome: Outcome) {
        self.since_pass = (outcome.moved_bytes < worthwhile_bytes(reading)).then_some((reading.gap, changes));
        let is_fruitless = outcome.moved_keys < outcome.visited_keys / FRUITLESS_ONE_IN;
        self.doublings = if is_fruitless { MAX_DOUBLINGS.min(self.doublings + 1) } else { 0 };
    }

    /// Returns whether the next pass may start.
    pub(super) fn is_over(&mut self, reading: Reading, is_urgent: bool, changes: u64, keys: usize) -> bool {
        if self.has_changed(reading, is_urgent, changes, keys) {
            self.repeats = 0;
            return true;
        }
        if self.has_hidden_gap(reading) {
            return true;
        }
        let repeats = reading.gap / LARGE_GAP_FACTOR > reading.used && self.repeats < MAX_REPEATS;
        self.repeats += u32::from(repeats);
        repeats
    }

    /// Returns whether the gap has grown, or the shard has had as many changes as it has keys, since the last pass.
    fn has_changed(&mut self, reading: Reading, is_urgent: bool, changes: u64, keys: usize) -> bool {
        let Some((least_gap, changes_then)) = &mut self.since_pass else { return true };
        *least_gap = reading.gap.min(*least_gap);
        let enough =
            if is_urgent { worthwhile_bytes(reading) / 2 } else { worthwhile_bytes(reading) << self.doublings };
        reading.gap - *least_gap >= enough
            || changes.abs_diff(*changes_then) >= (keys.max(MIN_CHANGES_PER_PASS) as u64) << self.doublings
    }
}

/// Decides when the node returns its free pages to the operating system.
#[derive(Debug, Default)]
pub(super) struct Releases {
    released_ms: u64,
    /// The smallest gap since the last release.
    least_gap: usize,
    /// Whether the last release is to be repeated when the node is quiet. What was freed just after it may have
    /// refilled the gap before the next reading, which then shows no growth.
    is_repeat_due: bool,
    /// Used memory when it last changed noticeably, and the time of that change.
    steady_since: (usize, u64),
}

impl Releases {
    pub(super) fn is_due(&mut self, reading: Reading, is_under_pressure: bool, now_ms: u64) -> bool {
        self.least_gap = self.least_gap.min(reading.gap);
        if reading.used.abs_diff(self.steady_since.0) >= QUIET_RELEASE_BYTES {
            self.steady_since = (reading.used, now_ms);
        }
        let (grown, waited_ms) = (reading.gap - self.least_gap, now_ms.abs_diff(self.released_ms));
        let is_quiet = now_ms.abs_diff(self.steady_since.1) >= QUIET_MS;
        let has_rested = is_quiet && waited_ms >= QUIET_RELEASE_INTERVAL_MS;
        let has_cause = (is_under_pressure && waited_ms >= URGENT_RELEASE_INTERVAL_MS)
            || grown >= BULK_RELEASE_BYTES.max(reading.used / 8)
            || (grown >= QUIET_RELEASE_BYTES && has_rested);
        let is_due = has_cause || (self.is_repeat_due && has_rested);
        if is_due {
            (self.released_ms, self.least_gap, self.is_repeat_due) = (now_ms, reading.gap, has_cause);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Origin, set};

    fn reading(used_mib: usize, gap_mib: usize) -> Reading {
        Reading { resident: (used_mib + gap_mib + 12) * MIB, used: used_mib * MIB, gap: gap_mib * MIB }
    }

    fn settings(change: impl FnOnce(&mut Config)) -> Settings {
        let mut config = Config::default();
        change(&mut config);
        Settings::of(&config)
    }

    #[test]
    fn a_pass_needs_a_gap_above_both_thresholds() {
        let default = settings(|_| ());
        let gaps = [(10, 3), (10, 5), (1000, 99), (1000, 101)];
        assert_eq!(gaps.map(|(used, gap)| default.is_fragmented(reading(used, gap))), [false, true, false, true]);
        assert!(settings(|config| config.maxmemory = 900 << 20).is_fragmented(reading(1000, 40)));
        assert!(!settings(|config| config.activedefrag = false).is_fragmented(reading(10, 500)));
        for size in ["99mb", "100mb"] {
            let (config, _) = set(&Config::default(), &[("active-defrag-ignore-bytes", size)], Origin::Local).unwrap();
            assert_eq!([98, 100].map(|gap| Settings::of(&config).is_fragmented(reading(10, gap))), [false, true]);
        }
        assert!(!settings(|config| config.active_defrag_threshold_lower = 300).is_fragmented(reading(100, 290)));
    }

    #[test]
    fn effort_rises_with_the_gap_and_never_exceeds_the_maximum() {
        let default = settings(|_| ());
        assert_eq!([0, 10, 55, 100, 900].map(|gap| default.cpu_percent(reading(100, gap))), [1, 1, 13, 25, 25]);
        assert_eq!(settings(|config| config.maxmemory = 100 << 20).cpu_percent(reading(100, 12)), 25);
        assert_eq!(settings(|config| config.active_defrag_cycle_min = 50).cpu_percent(reading(100, 12)), 25);
        assert_eq!(settings(|config| config.active_defrag_threshold_upper = 0).cpu_percent(reading(100, 12)), 25);
    }

    #[test]
    fn a_pass_is_due_before_resident_memory_reaches_its_bound() {
        for maxmemory in [MIB, 256 * MIB, 100_000 * MIB] {
            let (bounds, bound) = (Bounds::of(maxmemory, usize::MAX), maxmemory + maxmemory / 4 + 24 * MIB);
            assert_eq!(bounds.due_share(0, maxmemory + 8 * MIB), 0.0);
            assert!(bounds.due_share(0, bound) > 1.0 && bounds.due_share(bounds.deadline, bound) > 1.0);
            assert_eq!(bounds.due_share(2 * bound, 2 * bound), 0.0);
        }
        assert_eq!(Bounds::of(usize::MAX, MIB).due_share(0, 1 << 40), 0.0);
    }

    #[test]
    fn a_small_container_lowers_the_bounds() {
        let emergency_mib = |available| Bounds::of(384 * MIB, available * MIB).emergency.div_ceil(MIB);
        assert_eq!([4096, 512, 256].map(emergency_mib), [474, 456, 438]);
    }

    #[test]
    fn a_lower_maxmemory_is_an_emergency_only_with_new_growth_or_in_a_full_container() {
        let (lowered, mut leftover) = (settings(|config| config.maxmemory = 100 << 20), Leftover::default());
        let mut is_emergency = |gap, limit_mib: usize| {
            let mut reading = reading(100, gap);
            reading.resident -= leftover.bytes(&lowered, reading.resident, limit_mib * MIB);
            assert!(lowered.is_under_pressure(reading));
            lowered.is_emergency(reading)
        };
        assert_eq!([200, 100, 150, 180].map(|gap| is_emergency(gap, 1000)), [false, false, false, true]);
        assert!(is_emergency(100, 220));
    }

    #[test]
    fn a_high_maxmemory_does_not_make_an_ordinary_gap_critical() {
        let is_critical = |maxmemory_mib: usize, used, gap| {
            let settings = Settings { maxmemory: maxmemory_mib * MIB, ..Settings::default() };
            settings.is_critical(reading(used, gap), Margin::of(10_000 * MIB, 0))
        };
        assert_eq!([400, 600].map(|gap| is_critical(9000, 9000, gap)), [false, true]);
        for maxmemory_mib in [0, 7500, 20_000] {
            assert_eq!([1200, 1300].map(|gap| is_critical(maxmemory_mib, 7500, gap)), [false, true]);
        }
    }

    fn after_passes(count: usize, moved_keys: usize, moved_mib: usize) -> Backoff {
        // A thorough pass has failed to close a larger gap.
        let mut backoff = Backoff { least_gap_since_thorough: 100 * MIB, ..Backoff::default() };
        let moved_bytes = moved_mib * MIB;
        for _ in 0..count {
            backoff.after_pass(reading(100, 30), 500, Outcome { visited_keys: 100_000, moved_keys, moved_bytes });
        }
        backoff
    }

    #[test]
    fn a_pass_that_moved_little_is_repeated_only_after_a_change() {
        let is_over = |mut backoff: Backoff, gap, changes| backoff.is_over(reading(100, gap), false, changes, 100_000);
        let mut little = after_passes(1, 10_000, 1);
        assert!(!is_over(little, 33, 100_499));
        assert!(is_over(little, 34, 500) && is_over(little, 30, 100_500));
        assert!(is_over(after_passes(1, 90_000, 20), 30, 500));
        assert!(!little.is_over(reading(100, 11), false, 500, 100_000) && is_over(little, 15, 500));
    }

    #[test]
    fn a_gap_that_a_pass_does_not_find_gets_one_thorough_pass() {
        let mut backoff = after_passes(1, 10, 0);
        backoff.note_gap(reading(100, 5));
        assert!(!backoff.begin_pass(reading(100, 16)));
        assert!(backoff.is_over(reading(100, 30), false, 500, 100_000) && backoff.begin_pass(reading(100, 30)));
        assert!(!backoff.is_over(reading(100, 30), false, 500, 100_000) && !backoff.begin_pass(reading(100, 30)));
    }

    #[test]
    fn a_large_gap_gets_a_limited_number_of_further_passes() {
        let mut backoff = after_passes(1, 10_000, 1);
        let passes = (0..10).filter(|_| backoff.is_over(reading(6, 30), false, 500, 100_000)).count();
        assert_eq!(passes, MAX_REPEATS as usize);
    }

    #[test]
    fn fruitless_passes_become_rarer_unless_the_node_is_under_pressure() {
        let growth = |passes, is_urgent| {
            (0..100).find(|more| after_passes(passes, 10, 0).is_over(reading(100, 30 + more), is_urgent, 500, 100_000))
        };
        assert_eq!([1, 2, 3, 9].map(|passes| growth(passes, false)), [8, 16, 32, 32].map(Some));
        assert_eq!(growth(9, true), Some(2));
    }

    #[test]
    fn a_small_gap_is_released_twice_when_the_node_is_quiet() {
        let mut releases = Releases::default();
        let mut due = |used, gap, now_ms| releases.is_due(reading(used, gap), false, now_ms);
        assert_eq!([due(50, 2, 5000), due(90, 3, 5100), due(90, 3, 5200)], [false, false, true]);
        assert_eq!([due(90, 3, 5300), due(90, 3, 6200), due(90, 3, 60_000)], [false, true, false]);
        assert!(due(40, 53, 60_100));
    }
}
