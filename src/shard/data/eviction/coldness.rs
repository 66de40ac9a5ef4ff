//! Decides which shards evict, so that the victims are the coldest keys of the node whichever shard received a write.
//!
//! Each shard publishes its *cutoff*, the score of the warmest victim in its last two samples. The highest cutoff of
//! the node, less a margin, is the *bar*, and no shard evicts a key below it. A shard is *cold* if its cutoff reaches
//! the bar, and *warm* otherwise. With only one sample, the bar would be set by whichever shard was luckiest.
//!
//! Scores often tie: LRU counts seconds, and random eviction has no scores. Each shard therefore also publishes its
//! *progress*, the sum of the fractions of its keys that its samples were sized to evict. No shard samples while it is
//! far ahead of a cold shard, so equally cold shards lose equal fractions of their keys.
//!
//! Invariants
//! - The cold shard with the least progress may always sample and evict.
//! - No shard waits for one that is [blocked](Coldness::Blocked), or that has ignored a request for [`MAX_ANSWER_MS`].
//!   Flushed keys and locks on the whole node extend that to [`MAX_GARBAGE_WAIT_MS`] at most.
//!
//! Knows nothing about keys, memory or messages.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use smallvec::SmallVec;

use crate::base::clock::Now;
use crate::keyspace::{Policy, Sample};
use crate::shard::limits::EVICTIONS_PER_TURN;

/// The progress of a shard that has evicted as many keys as it holds.
const TURNOVER: u64 = 1 << 24;
/// How far a shard may be ahead of a cold shard. Within this lead, shards need no messages.
const MAX_LEAD: u64 = TURNOVER / 32;
/// A shard with few keys may be ahead by this many, up to [`MAX_SMALL_LEAD`], as chance alone makes such a difference.
const LEAD_KEYS: u64 = 16;
const MAX_SMALL_LEAD: u64 = TURNOVER / 5;
/// How far a shard can fall behind the first. One that was warm for an hour does not owe an hour of eviction.
const MAX_LAG: u64 = TURNOVER / 4;
/// How long shards wait for another shard to act on a request to evict. After that they evict warmer keys.
const MAX_ANSWER_MS: u64 = 100;
/// How long they wait for a shard that has flushed keys to free.
const MAX_GARBAGE_WAIT_MS: u64 = 1000;
/// A warm shard is asked for a new sample at most this often, however fast the others evict.
const MIN_REPORT_AGE_MS: u64 = 2;
/// A report of this age is renewed, however slowly the others evict.
const MAX_REPORT_AGE_MS: u64 = 1000;

/// How cold a shard's next victims are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coldness {
    /// The shard has not sampled its keys yet. They may be the coldest.
    Unknown,
    /// The shard cannot evict for now, and keeps trying by itself.
    Blocked,
    Cutoff(u64),
}

/// What one shard publishes for eviction. Without `maxmemory`, only `evictable` is maintained.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct Report {
    /// Number of keys that the policy may evict.
    pub evictable: AtomicUsize,
    /// Whether the shard has flushed keys to free. No other shard evicts meanwhile.
    garbage: AtomicBool,
    /// The size of the node's data at which a write that waits on this shard has room, or 0.
    pub awaited_bytes: AtomicUsize,
    /// 0 for [`Coldness::Unknown`], 1 for [`Coldness::Blocked`], or 2 plus the cutoff.
    coldness: AtomicU64,
    /// The score of the warmest victim in the last sample.
    last_cutoff: AtomicU64,
    progress: AtomicU64,
    sampled_ms: AtomicU64,
    /// When another shard sent the request to evict that this shard has yet to receive, or 0.
    asked_ms: AtomicU64,
}

impl Report {
    pub(in crate::shard) fn set_garbage(&self, has_garbage: bool) {
        self.garbage.store(has_garbage, Relaxed);
    }

    pub(super) fn has_garbage(&self) -> bool {
        self.garbage.load(Relaxed)
    }

    pub(super) fn can_shrink(&self) -> bool {
        self.evictable.load(Relaxed) > 0 || self.has_garbage()
    }

    fn max_lead(&self) -> u64 {
        (LEAD_KEYS * TURNOVER / self.evictable.load(Relaxed).max(1) as u64).clamp(MAX_LEAD, MAX_SMALL_LEAD)
    }

    /// Returns the number of keys that one request makes the shard evict at least.
    fn keys_per_request(&self) -> usize {
        (self.evictable.load(Relaxed) / (TURNOVER / self.max_lead()) as usize).clamp(1, EVICTIONS_PER_TURN)
    }

    pub(super) fn coldness(&self) -> Coldness {
        match self.coldness.load(Relaxed) {
            0 => Coldness::Unknown,
            1 => Coldness::Blocked,
            bits => Coldness::Cutoff(bits - 2),
        }
    }

    pub(super) fn set_coldness(&self, coldness: Coldness) {
        let bits = match coldness {
            Coldness::Unknown => 0,
            Coldness::Blocked => 1,
            Coldness::Cutoff(cutoff) => cutoff + 2,
        };
        self.coldness.store(bits, Relaxed);
    }

    /// Publishes a new sample.
    pub(super) fn note_sample(&self, sample: Sample, turn: &Turn, now_ms: u64) {
        let step = TURNOVER * sample.victims as u64 / sample.keys as u64;
        let is_in_series = matches!(self.coldness(), Coldness::Cutoff(_)) && self.age_ms(now_ms) < MAX_REPORT_AGE_MS;
        let previous = if is_in_series { self.last_cutoff.load(Relaxed) } else { u64::MAX };
        self.last_cutoff.store(sample.cutoff, Relaxed);
        self.progress.store(self.progress(turn) + step.max(1), Relaxed);
        self.sampled_ms.store(now_ms, Relaxed);
        self.set_coldness(Coldness::Cutoff(sample.cutoff.min(previous)));
    }

    /// Postpones the next sample until the cold shards have moved on, after a sample without a key above the bar.
    pub(super) fn sit_out(&self, turn: &Turn) {
        if let Some(slowest) = turn.slowest {
            self.progress.store(self.progress(turn).max(slowest + self.max_lead() + MAX_LEAD / 2), Relaxed);
        }
    }

    /// Records a request to evict. Returns false if one is already on its way.
    pub(super) fn ask(&self, now_ms: u64) -> bool {
        self.asked_ms.load(Relaxed) == 0 && self.asked_ms.compare_exchange(0, now_ms.max(1), Relaxed, Relaxed).is_ok()
    }

    pub(super) fn note_request_received(&self) {
        self.asked_ms.store(0, Relaxed);
    }

    /// Receives a request that has come without a message of its own. Returns whether there was one.
    pub(super) fn take_request(&self) -> bool {
        self.asked_ms.load(Relaxed) > 0 && self.asked_ms.swap(0, Relaxed) > 0
    }

    fn progress(&self, turn: &Turn) -> u64 {
        self.progress.load(Relaxed).max(turn.min_progress)
    }

    fn age_ms(&self, now_ms: u64) -> u64 {
        now_ms.abs_diff(self.sampled_ms.load(Relaxed))
    }

    /// Returns for how long the shard has ignored a request.
    fn silence_ms(&self, now_ms: u64) -> u64 {
        Some(self.asked_ms.load(Relaxed))
            .filter(|asked_ms| *asked_ms > 0)
            .map_or(0, |asked_ms| now_ms.abs_diff(asked_ms))
    }
}

/// What the other shards' reports allow one shard to do. The default allows everything.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Turn {
    /// The lowest score that the shard may evict.
    pub min_score: u64,
    /// Whether another shard has flushed keys.
    pub awaits_garbage: bool,
    /// The node's bar, which includes the shard's own cutoff.
    bar: u64,
    /// The least progress among the other cold shards.
    slowest: Option<u64>,
    /// The progress that shards which lag further are taken to have.
    min_progress: u64,
}

impl Turn {
    /// Returns whether the shard with this report may sample its keys.
    pub(super) fn may_sample(&self, own: &Report, now_ms: u64) -> bool {
        match own.coldness() {
            Coldness::Unknown | Coldness::Blocked => true,
            Coldness::Cutoff(_) => {
                self.slowest.is_none_or(|slowest| own.progress(self) <= slowest + own.max_lead())
                    || own.age_ms(now_ms) >= MAX_REPORT_AGE_MS
            }
        }
    }
}

/// The reports of all shards, as one of them sees them.
pub(super) struct Reports<'a, F> {
    pub of: F,
    pub shards: usize,
    pub own: usize,
    pub policy: &'a Policy,
    pub now: Now,
    /// When the whole shard was last locked. The others probably were too, so their silence counts from then.
    pub locked_ms: u64,
}

impl<'r, F: Fn(usize) -> &'r Report> Reports<'_, F> {
    fn others(&self) -> impl Iterator<Item = (usize, &'r Report)> {
        let others = (0..self.shards).filter(|shard| *shard != self.own).map(|shard| (shard, (self.of)(shard)));
        others.filter(|(_, report)| report.evictable.load(Relaxed) > 0 && self.silence_ms(report) < MAX_ANSWER_MS)
    }

    fn silence_ms(&self, report: &Report) -> u64 {
        match report.silence_ms(self.now.steady_ms) {
            // Repeated locks must not keep this shard waiting.
            long_ms @ MAX_GARBAGE_WAIT_MS.. => long_ms,
            short_ms => short_ms.min(self.now.steady_ms.saturating_sub(self.locked_ms)),
        }
    }

    fn with_garbage(&self) -> impl Iterator<Item = usize> {
        let is_awaited = |report: &Report| report.has_garbage() && self.silence_ms(report) < MAX_GARBAGE_WAIT_MS;
        (0..self.shards).filter(move |shard| *shard != self.own && is_awaited((self.of)(*shard)))
    }

    pub(super) fn turn(&self) -> Turn {
        let own = (self.of)(self.own);
        let (mut coldest, mut first, mut awaits_report) = (0, own.progress.load(Relaxed), false);
        for (_, report) in self.others() {
            first = first.max(report.progress.load(Relaxed));
            match report.coldness() {
                Coldness::Unknown => awaits_report = true,
                Coldness::Blocked => {}
                Coldness::Cutoff(cutoff) => coldest = coldest.max(cutoff),
            }
        }
        let bar_of = |cutoff| self.policy.about_as_cold_as(cutoff, self.policy.scoring_ms(self.now));
        let min_score = if awaits_report { u64::MAX } else { bar_of(coldest) };
        let bar = bar_of(if let Coldness::Cutoff(cutoff) = own.coldness() { coldest.max(cutoff) } else { coldest });
        let awaits_garbage = self.with_garbage().next().is_some();
        let turn = Turn { min_score, awaits_garbage, bar, slowest: None, min_progress: first.saturating_sub(MAX_LAG) };
        let cold = self.others().filter(|(_, report)| match report.coldness() {
            Coldness::Unknown => true,
            Coldness::Blocked => false,
            Coldness::Cutoff(cutoff) => cutoff >= bar,
        });
        Turn { slowest: cold.map(|(_, report)| report.progress(&turn)).min(), ..turn }
    }

    /// Calls `ask` for each shard that should renew its report, and for enough shards to evict a `share` of all keys.
    pub(super) fn for_each_to_ask(&self, share: f64, mut ask: impl FnMut(usize)) {
        let turn = self.turn();
        if turn.awaits_garbage {
            // A blocked shard retries by itself. Two of them would otherwise wake each other without end.
            return self.with_garbage().filter(|shard| (self.of)(*shard).coldness() != Coldness::Blocked).for_each(ask);
        }
        let (own, mut cold) = ((self.of)(self.own), SmallVec::<_, 64>::new());
        let (slowest, mut keys) = (turn.slowest.unwrap_or(own.progress(&turn)), own.evictable.load(Relaxed));
        for (shard, report) in self.others() {
            let (progress, age_ms) = (report.progress(&turn), report.age_ms(self.now.steady_ms));
            let is_due = progress <= slowest + report.max_lead();
            keys += report.evictable.load(Relaxed);
            match report.coldness() {
                Coldness::Unknown => ask(shard),
                Coldness::Cutoff(cutoff) if cutoff < turn.bar => {
                    if age_ms >= if is_due { MIN_REPORT_AGE_MS } else { MAX_REPORT_AGE_MS } {
                        ask(shard);
                    }
                }
                Coldness::Cutoff(_) if is_due && share > 0.0 => cold.push((progress, shard)),
                Coldness::Cutoff(_) | Coldness::Blocked => {}
            }
        }
        cold.sort_unstable();
        let mut wanted = (share * keys as f64).ceil() as usize;
        for (_, shard) in cold {
            if wanted > 0 {
                ask(shard);
                wanted = wanted.saturating_sub((self.of)(shard).keys_per_request());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::PolicyKind;

    const NOW_MS: u64 = 1_000_000;
    const KEYS: usize = 10_000;

    struct Node {
        reports: Vec<Report>,
        policy: Policy,
    }

    impl Node {
        /// Creates a node whose shards have sampled these cutoffs.
        fn new(cutoffs: &[u64]) -> Node {
            let reports = cutoffs.iter().map(|_| Report { evictable: KEYS.into(), ..Report::default() }).collect();
            let node = Node { reports, policy: Policy { kind: PolicyKind::AllKeysLfu, ..Policy::default() } };
            cutoffs.iter().enumerate().for_each(|(shard, cutoff)| node.sample(shard, *cutoff, KEYS));
            node
        }

        fn seen_by<'a>(&'a self, own: usize, now_ms: u64) -> Reports<'a, impl Fn(usize) -> &'a Report> {
            let of = |shard: usize| &self.reports[shard];
            Reports {
                locked_ms: 0,
                of,
                shards: self.reports.len(),
                own,
                policy: &self.policy,
                now: Now::simulated(now_ms),
            }
        }

        fn sample(&self, shard: usize, cutoff: u64, keys: usize) {
            let turn = self.seen_by(shard, NOW_MS).turn();
            self.reports[shard].note_sample(Sample { cutoff, victims: 32, keys }, &turn, NOW_MS);
        }

        fn may_sample(&self, shard: usize) -> bool {
            self.seen_by(shard, NOW_MS).turn().may_sample(&self.reports[shard], NOW_MS)
        }

        fn asked_by(&self, shard: usize, share: f64, now_ms: u64) -> Vec<usize> {
            let mut asked = Vec::new();
            self.seen_by(shard, now_ms).for_each_to_ask(share, |shard| asked.push(shard));
            asked
        }
    }

    #[test]
    fn a_warm_shard_asks_a_cold_one() {
        let node = Node::new(&[200, 250, 250, 210]);
        assert_eq!(node.seen_by(0, NOW_MS).turn().min_score, 250);
        assert_eq!(node.asked_by(0, 0.001, NOW_MS), [1]);
        assert_eq!(node.asked_by(0, 0.5, NOW_MS), [1, 2]);
        assert!(node.asked_by(0, 0.0, NOW_MS).is_empty());
    }

    #[test]
    fn equally_cold_shards_evict_in_proportion_to_their_keys() {
        let node = Node::new(&[250, 250]);
        let mut samples = [0, 0];
        for _ in 0..4000 {
            // The first shard evicts whenever it may.
            let shard = usize::from(!node.may_sample(0));
            assert!(node.may_sample(shard));
            node.sample(shard, 250, [KEYS, 3 * KEYS][shard]);
            samples[shard] += 1;
        }
        assert!((980..=1020).contains(&samples[0]), "{samples:?}");
    }

    #[test]
    fn a_warm_report_is_renewed_as_the_others_evict() {
        let node = Node::new(&[250, 200]);
        node.reports[1].sit_out(&node.seen_by(1, NOW_MS).turn());
        assert!(!node.may_sample(1));
        assert!(node.asked_by(0, 0.0, NOW_MS + MIN_REPORT_AGE_MS).is_empty());
        assert_eq!(node.asked_by(0, 0.0, NOW_MS + MAX_REPORT_AGE_MS), [1]);
        (0..KEYS * 2 / 32).for_each(|_| node.sample(0, 250, KEYS));
        assert!(node.asked_by(0, 0.0, NOW_MS).is_empty());
        assert_eq!(node.asked_by(0, 0.0, NOW_MS + MIN_REPORT_AGE_MS), [1]);
        // It missed two turnovers, and makes up for a quarter of one.
        node.sample(1, 250, KEYS);
        assert_eq!(node.reports[1].coldness(), Coldness::Cutoff(200));
        node.sample(1, 250, KEYS);
        let owed = (0..).take_while(|_| !node.may_sample(0)).inspect(|_| node.sample(1, 250, KEYS)).count();
        assert!((KEYS / 5..KEYS / 4).contains(&(owed * 32)), "{owed}");
    }

    #[test]
    fn flushed_keys_go_first_unless_their_shard_is_stuck() {
        let node = Node::new(&[250, 200, 250]);
        node.reports[1].set_garbage(true);
        assert_eq!(node.asked_by(0, 0.5, NOW_MS), [1]);
        node.reports[1].set_coldness(Coldness::Blocked);
        assert!(node.asked_by(0, 0.5, NOW_MS).is_empty() && node.reports[1].ask(NOW_MS));
        let awaits = [MAX_ANSWER_MS, MAX_GARBAGE_WAIT_MS].map(|ms| node.seen_by(0, NOW_MS + ms).turn().awaits_garbage);
        assert_eq!(awaits, [true, false]);
    }

    #[test]
    fn no_shard_waits_for_one_that_cannot_evict() {
        let node = Node::new(&[200, 250]);
        let min_score = |now_ms| node.seen_by(0, now_ms).turn().min_score;
        assert!(node.reports[1].ask(NOW_MS) && !node.reports[1].ask(NOW_MS));
        assert_eq!((min_score(NOW_MS + MAX_ANSWER_MS - 1), min_score(NOW_MS + MAX_ANSWER_MS)), (250, 0));
        node.reports[1].note_request_received();
        node.reports[1].set_coldness(Coldness::Blocked);
        assert_eq!(min_score(NOW_MS), 0);
        node.reports[1].set_coldness(Coldness::Unknown);
        assert_eq!((min_score(NOW_MS), node.asked_by(0, 0.0, NOW_MS)), (u64::MAX, vec![1]));
        node.reports[1].evictable.store(0, Relaxed);
        assert_eq!((min_score(NOW_MS), node.asked_by(0, 0.5, NOW_MS)), (0, vec![]));
    }
}
