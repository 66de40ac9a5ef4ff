//! Tests of the model against full-size reference caches, of the budget, and of the path from commands to the model.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::budget::{Budget, Traffic};
use super::miniature::{Key, MAX_ITEMS, Miniature, Value};
use super::model::{Access, Event, Footprint, Model};
use super::recorder::MAX_WAITING_EVENTS;
use super::*;
use crate::base::memory;
use crate::keyspace::{Expiry, Keyspace, NewStr, Policy, Rng};
use crate::slots::SLOTS;

const KEY_BYTES: u64 = 1000;
const FIXED_BYTES: u64 = 1_000_000;

fn key(number: u64) -> Key {
    Key { hash: Rng::new(number).next_u64(), db: 0 }
}

/// An exact LRU cache, beside a model that sees its events.
struct Lru {
    maxmemory: u64,
    /// Each key's last use and expiry, and the keys by last use.
    keys: HashMap<u64, (u64, Option<u64>)>,
    by_use: BTreeMap<u64, u64>,
    /// Advances with every use, and also serves as the time in milliseconds.
    clock: u64,
    model: Model,
}

impl Lru {
    fn new(maxmemory: u64, rate: f64) -> Lru {
        let mut model = Model::new(Rules::default());
        model.scale_rate(rate);
        Lru { maxmemory, keys: HashMap::new(), by_use: BTreeMap::new(), clock: 0, model }
    }

    fn notify(&mut self, number: u64, access: Access) {
        let (maxmemory, keys) = (self.maxmemory, self.keys.len() as u64);
        let (min_fixed_bytes, max_fixed_bytes) = (FIXED_BYTES / 2, FIXED_BYTES * 2);
        let used_bytes = FIXED_BYTES + keys * KEY_BYTES;
        self.model.resize(Footprint { maxmemory, used_bytes, keys, min_fixed_bytes, max_fixed_bytes });
        self.model.apply(Event { key: key(number), access, now_ms: self.clock });
    }

    fn take(&mut self, number: u64) -> Option<Option<u64>> {
        let (used, expiry) = self.keys.remove(&number)?;
        self.by_use.remove(&used);
        Some(expiry).filter(|expiry| expiry.is_none_or(|at| at >= self.clock))
    }

    fn put(&mut self, number: u64, expiry: Option<u64>) -> Value {
        self.clock += 100;
        self.keys.insert(number, (self.clock, expiry));
        self.by_use.insert(self.clock, number);
        while FIXED_BYTES + self.keys.len() as u64 * KEY_BYTES > self.maxmemory {
            self.keys.remove(&self.by_use.pop_first().unwrap().1);
        }
        Value::new(KEY_BYTES as usize, expiry)
    }

    fn get(&mut self, number: u64) -> bool {
        let found = self.take(number).map(|expiry| self.put(number, expiry));
        self.notify(number, found.map_or(Access::Miss, Access::Hit));
        self.model.count_reads(found.is_some().into(), found.is_none().into(), 0);
        found.is_some()
    }

    fn set(&mut self, number: u64, ttl: Option<u64>) {
        self.take(number);
        let value = self.put(number, ttl.map(|ttl| self.clock + ttl));
        self.notify(number, Access::Write(value));
    }

    fn delete(&mut self, number: u64) {
        self.take(number);
        self.notify(number, Access::Delete);
    }

    /// Reads a key and refills it. Returns whether that was a miss.
    fn fetch(&mut self, number: u64, ttl: Option<u64>) -> bool {
        let is_miss = !self.get(number);
        if is_miss {
            self.set(number, ttl);
        }
        is_miss
    }
}

/// Returns one of 20 000 keys. The lowest 2500 get half of the requests.
fn skewed(rng: &mut Rng) -> u64 {
    ((rng.below(1 << 20) as f64 / f64::from(1 << 20)).powi(3) * 20_000.0) as u64
}

/// Compares the estimates of one cache with runs at the other sizes. `step` makes one read, and returns whether it
/// missed.
#[track_caller]
fn assert_estimates_match(step: impl Fn(&mut Lru, &mut Rng) -> bool) {
    const READS: usize = 40_000;
    let run = |maxmemory, rate| {
        let (mut cache, mut rng) = (Lru::new(maxmemory, rate), Rng::new(1));
        let misses = (0..READS).filter(|_| step(&mut cache, &mut rng)).count();
        (misses as f64 / READS as f64, cache.model.miss_ratios())
    };
    let (current, estimate) = run(4_000_000, 0.25);
    let (estimate, half, double) = (estimate.unwrap(), run(2_000_000, 0.0).0, run(8_000_000, 0.0).0);
    assert!(half - double > 0.08, "the size must matter: {half} {double}");
    let errors = [estimate.half - half, estimate.current - current, estimate.double - double];
    assert!(errors.iter().all(|error| error.abs() < 0.02), "{estimate:?} is not {half} {current} {double}");
}

#[test]
fn estimates_match_replays_although_a_part_of_the_memory_is_fixed() {
    assert_estimates_match(|cache, rng| cache.fetch(skewed(rng), None));
}

#[test]
fn more_memory_does_not_save_expired_or_deleted_keys() {
    assert_estimates_match(|cache, rng| {
        if rng.below(5) == 0 {
            cache.delete(skewed(rng));
        }
        cache.fetch(skewed(rng), Some(1_000_000))
    });
}

#[test]
fn estimates_match_if_clients_do_not_refill_missing_keys() {
    assert_estimates_match(|cache, rng| {
        if rng.below(4) == 0 {
            cache.set(skewed(rng), None);
        }
        !cache.get(skewed(rng))
    });
}

#[test]
fn misses_that_one_write_refills_count_once() {
    let mut cache = Lru::new(4_000_000, 1.0);
    for number in 0..500 {
        assert!(!cache.get(number) && !cache.get(number));
        cache.set(number, None);
        assert!(!cache.get(1_000_000) && !cache.get(1_000_000), "this key is never written");
    }
    assert_eq!(cache.model.miss_ratios().unwrap(), MissRatios { half: 0.75, current: 0.75, double: 0.75 });
}

#[test]
fn old_reads_lose_their_weight() {
    let mut model = Model::new(Rules::default());
    model.count_reads(0, 499, 0);
    assert_eq!(model.miss_ratios(), None);
    model.count_reads(0, 50_000_000, 0);
    (0..100).for_each(|_| model.count_reads(100_000, 0, 0));
    assert!(model.miss_ratios().unwrap().current < 0.05, "by volume");
    (1..20).for_each(|hours| model.count_reads(0, 5000, hours * 3_600_000));
    assert!(model.miss_ratios().unwrap().current > 0.95, "by time");
}

#[test]
fn the_sample_shrinks_instead_of_allocating() {
    for order in [Order::Adaptive, Order::LeastFrequentlyUsed] {
        let empty = memory::thread_bytes();
        let mut model = Model::new(Rules { order, ..Rules::default() });
        let allocated = memory::thread_bytes() - empty;
        assert!(allocated <= Model::MAX_BYTES as i64 && Model::MAX_BYTES < 1 << 20, "{allocated}");
        for number in 0..10 * MAX_ITEMS as u64 {
            model.apply(Event { key: key(number), access: Access::Write(Value::new(100, None)), now_ms: 0 });
        }
        assert!((0.06..0.11).contains(&model.rate()), "{}", model.rate());
        assert_eq!(memory::thread_bytes() - empty, allocated);
    }
}

#[test]
fn each_policy_keeps_its_kind_of_keys() {
    // Of 100 old keys that are read often and have no expiry, how many outlast a scan of twice the capacity?
    let kept = |order, is_volatile| {
        let mut cache = Miniature::new(Rules { order, is_volatile, lfu_log_factor: 10, lfu_decay_minutes: 1 });
        cache.set_capacity(1000);
        (0..100).for_each(|number| cache.write(key(number), Value::new(1, None), 0));
        (0..300).for_each(|number| assert!(cache.read(key(number % 100), 0)));
        (100..2100).for_each(|number| cache.write(key(number), Value::new(1, Some(number)), 0));
        (0..100).filter(|number| cache.read(key(*number), 0)).count()
    };
    for order in [Order::LeastRecentlyUsed, Order::LeastRecentlyModified, Order::Random] {
        assert!(kept(order, false) < 50, "{order:?}");
        assert_eq!(kept(order, true), 100, "{order:?}");
    }
    for order in [Order::LeastFrequentlyUsed, Order::Adaptive, Order::SoonestExpiry] {
        assert!(kept(order, false) > 95, "{order:?}");
    }
}

/// Runs a budget for `millis` of a node on which simulating all keys would cost a fifth of the time. Returns the budget
/// and the simulation's share of the time.
fn run_budget(millis: u64, traffic: Traffic) -> (Budget, f64) {
    let (mut budget, mut rate, mut spent) = (Budget::new(0), 1.0, 0);
    for now in 1..=millis {
        let nanos = (200_000.0 * rate) as u64;
        spent += nanos;
        if budget.spend(nanos, traffic) || now % 100 == 0 {
            rate *= budget.review(now * 1_000_000, 2000.0 * rate).unwrap_or(1.0);
        }
    }
    (budget, spent as f64 / (millis as f64 * 1e6))
}

#[test]
fn the_budget_finds_a_rate_within_its_share_and_raises_it_when_idle() {
    let (mut budget, share) = run_budget(20_000, Traffic::MissesOrWrites);
    assert!((0.003..0.007).contains(&share), "{share}");
    assert_eq!(budget.review(30_000_000_000, 1000.0), None, "the sample is large enough");
    assert_eq!(budget.review(31_000_000_000, 50.0), Some(2.0));
}

#[test]
fn the_credit_is_not_spent_on_reads_that_always_hit() {
    assert!(run_budget(1000, Traffic::MissesOrWrites).1 > 0.015);
    assert!(run_budget(1000, Traffic::OnlyHits).1 < 0.009);
}

fn estimating(estimator: &Arc<Estimator>) -> Keyspace {
    let mut space = Keyspace::new(0..SLOTS, 2, 7);
    let settings = Settings { maxmemory: 1 << 40, rules: Rules::default() };
    space.update_estimator(estimator, Some(settings), Overhead::default(), 0);
    space
}

#[test]
fn the_estimator_is_left_out_of_used_memory() {
    let (estimator, before) = (Arc::new(Estimator::default()), memory::thread_bytes());
    estimator.configure(Some(Settings { maxmemory: 1, rules: Rules::default() }));
    assert_eq!((estimator.estimate(), memory::thread_bytes()), (Estimate::Collecting, before));
    estimator.configure(None);
    assert_eq!((estimator.estimate(), memory::thread_bytes()), (Estimate::Off, before));
}

#[test]
fn a_shard_does_not_wait_for_a_busy_estimator_and_keeps_few_events() {
    let estimator = Arc::new(Estimator::default());
    let (mut space, policy) = (estimating(&estimator), Policy::default());
    let busy = estimator.lock();
    (0..1000).for_each(|number| assert!(!space.view(0, 0, &policy).exists(number.to_string().as_bytes())));
    assert_eq!(space.recorder.waiting_events(), MAX_WAITING_EVENTS);
    drop(busy);
    space.view(0, 0, &policy).set_string(b"key", NewStr::Int(1), Expiry::None);
    assert_eq!(space.recorder.waiting_events(), 0);
    assert!(matches!(estimator.estimate(), Estimate::Ready(MissRatios { current: 1.0, .. })));
}
