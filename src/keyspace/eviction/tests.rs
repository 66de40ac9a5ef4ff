use super::super::{Expiry, NewStr};
use super::policy::{INITIAL_LFU_COUNTER, LRU_CLOCK_PERIOD_SECONDS, lru_clock_seconds};
use super::*;
use crate::keyspace::Rng;
use crate::slots::SLOTS;

const DAY_MS: u64 = 86_400_000;

fn policy(kind: PolicyKind) -> Policy {
    Policy { kind, ..Policy::default() }
}

fn filled_keyspace(
    kind: PolicyKind,
    keys: usize,
    expiry: impl Fn(usize) -> Expiry,
    now: impl Fn(usize) -> u64,
) -> Keyspace {
    let mut space = Keyspace::new(0..SLOTS, 4, 77);
    let policy = policy(kind);
    for n in 0..keys {
        space.view(n % 2, now(n), &policy).set_string(format!("{n}").as_bytes(), NewStr::Copy(&[b'x'; 64]), expiry(n));
    }
    space
}

fn evict(space: &mut Keyspace, policy: &Policy, count: usize, now_ms: u64) -> Vec<usize> {
    let number = |evicted: &Evicted| std::str::from_utf8(evicted.key()).expect("text").parse().expect("a number");
    (0..count).map_while(|_| space.evict_one(policy, now_ms, |_| true)).map(|evicted| number(&evicted)).collect()
}

#[test]
fn nothing_is_evicted_under_noeviction_or_out_of_scope() {
    let mut space = filled_keyspace(PolicyKind::NoEviction, 100, |_| Expiry::None, |_| 0);
    for kind in [PolicyKind::NoEviction, PolicyKind::VolatileLru, PolicyKind::VolatileRandom, PolicyKind::VolatileTtl] {
        assert!(space.evict_one(&policy(kind), 0, |_| true).is_none());
    }
    assert_eq!(space.stats().evicted, 0);
}

#[test]
fn every_policy_can_evict_all_eligible_keys() {
    for kind in PolicyKind::ALL.into_iter().filter(|kind| *kind != PolicyKind::NoEviction) {
        let expiry = |n| if n % 5 == 0 { Expiry::AtMs(DAY_MS + n as u64) } else { Expiry::None };
        let mut space = filled_keyspace(kind, 3000, expiry, |_| 0);
        let gone = evict(&mut space, &policy(kind), usize::MAX, 1000);
        if kind.name().starts_with("allkeys") {
            assert_eq!(gone.len(), 3000, "{}", kind.name());
        } else {
            assert_eq!(gone.len(), 600, "{}", kind.name());
            assert!(gone.iter().all(|n| n % 5 == 0));
        }
        assert_eq!(space.stats().evicted, gone.len() as u64);
        space.tables.iter().for_each(|table| table.check(&space.hasher));
    }
}

#[test]
fn idle_keys_are_evicted_first() {
    let kind = PolicyKind::AllKeysLru;
    let mut space = filled_keyspace(kind, 4000, |_| Expiry::None, |n| n as u64 * 1000);
    let gone = evict(&mut space, &policy(kind), 1000, 4_000_000);
    let old = gone.iter().filter(|n| **n < 1500).count();
    assert!(old > 900, "{old} of 1000");
    // Random eviction would often pick these recently used keys, but LRU rarely does.
    assert!(gone.iter().filter(|n| **n > 3000).count() < 10);
}

#[test]
fn permanent_keys_do_not_hide_idle_ones() {
    let policy = policy(PolicyKind::VolatileLru);
    let expiry = |n| if n < 8000 { Expiry::None } else { Expiry::AtMs(DAY_MS) };
    let mut space = filled_keyspace(policy.kind, 10_000, expiry, |n| n as u64 * 1000);
    let gone = evict(&mut space, &policy, 1000, 10_000_000);
    let recent = gone.iter().filter(|n| **n >= 9500).count();
    assert!(recent < 50, "{recent} of the 500 newest keys");
}

#[test]
fn a_candidate_accessed_after_sampling_is_not_evicted() {
    let kind = PolicyKind::AllKeysLru;
    let policy = policy(kind);
    let mut space = filled_keyspace(kind, 10, |_| Expiry::None, |n| n as u64 * 1000);
    assert_eq!(evict(&mut space, &Policy { samples: 10, ..policy }, 1, 100_000), [0]);
    assert!(space.view(1, 200_000, &policy).touch(b"1"));
    assert_eq!(evict(&mut space, &Policy { samples: 10, ..policy }, 1, 200_000), [2]);
}

#[test]
fn keys_that_expire_soonest_are_evicted_first() {
    let kind = PolicyKind::VolatileTtl;
    let mut space = filled_keyspace(kind, 4000, |n| Expiry::AtMs(DAY_MS + n as u64), |_| 0);
    let gone = evict(&mut space, &policy(kind), 1000, 0);
    assert!(gone.iter().filter(|n| **n < 1500).count() > 900);
}

#[test]
fn rarely_used_keys_are_evicted_first() {
    let kind = PolicyKind::AllKeysLfu;
    let policy = policy(kind);
    let mut space = filled_keyspace(kind, 2000, |_| Expiry::None, |_| 0);
    for n in (0..2000).filter(|n| n % 2 == 0) {
        for _ in 0..200 {
            assert!(space.view(n % 2, 0, &policy).touch(format!("{n}").as_bytes()));
        }
    }
    let gone = evict(&mut space, &policy, 800, 0);
    assert!(gone.iter().filter(|n| **n % 2 == 1).count() > 780);
}

#[test]
fn clocks_wrap() {
    assert_eq!(Policy::idle_ms(lru_clock_seconds(5000), 9999), 4000);
    let wrap_ms = LRU_CLOCK_PERIOD_SECONDS * 1000;
    assert_eq!(Policy::idle_ms(lru_clock_seconds(wrap_ms - 2000), wrap_ms + 3000), 5000);
    let policy = policy(PolicyKind::AllKeysLfu);
    let clock = policy.frequency_clock(100, 65_535 * 60_000);
    assert_eq!(policy.frequency(clock, 65_538 * 60_000), 97);
    assert_eq!(policy.frequency(clock, 65_535 * 60_000 + 300 * 60_000), 0);
    assert_eq!(Policy { lfu_decay_time: 0, ..policy }.frequency(clock, 70_000 * 60_000), 100);
    assert_eq!(Policy { lfu_decay_time: 10, ..policy }.frequency(clock, (65_535 + 25) * 60_000), 98);
}

#[test]
fn the_counter_is_logarithmic() {
    let mut rng = Rng::new(1);
    let policy = policy(PolicyKind::AllKeysLfu);
    let after = |hits: usize, rng: &mut Rng| {
        (0..hits).fold(INITIAL_LFU_COUNTER, |counter, _| policy.increment_counter(counter, rng))
    };
    // Redis documents 10, 18, 142 and 255 for 100, 1000, 100 000 and a million hits at factor 10.
    assert!((7..=13).contains(&after(100, &mut rng)));
    assert!((14..=22).contains(&after(1000, &mut rng)));
    assert!((130..=155).contains(&after(100_000, &mut rng)));
    assert_eq!(after(1_000_000, &mut rng), 255);
    let flat = Policy { lfu_log_factor: 0, ..policy };
    assert_eq!((0..300).fold(INITIAL_LFU_COUNTER, |counter, _| flat.increment_counter(counter, &mut rng)), 255);
}

#[test]
fn reported_evicted_bytes_match_the_freed_memory() {
    let kind = PolicyKind::AllKeysRandom;
    let mut space = filled_keyspace(kind, 1, |_| Expiry::None, |_| 0);
    let evicted = space.evict_one(&policy(kind), 0, |_| true).expect("the key");
    assert_eq!((evicted.db, evicted.key(), evicted.bytes), (0, &b"0"[..], 76));
    assert!(space.evict_one(&policy(kind), 0, |_| true).is_none());
}

#[test]
fn a_few_locked_keys_do_not_hide_the_others() {
    let policy = policy(PolicyKind::AllKeysLru);
    let mut space = filled_keyspace(policy.kind, 10, |_| Expiry::None, |n| n as u64 * 1000);
    let unlocked = space.hasher.hash(b"9");
    let evicted = space.evict_one(&policy, 100_000, |hash| hash == unlocked).expect("the unlocked key");
    assert_eq!(evicted.key(), b"9");
    assert!(space.evict_one(&policy, 100_000, |hash| hash == unlocked).is_none());
}

#[test]
fn a_small_database_loses_no_more_than_its_share() {
    let policy = policy(PolicyKind::AllKeysRandom);
    let mut space = filled_keyspace(policy.kind, 4000, |_| Expiry::None, |_| 0);
    for n in 4000..4200 {
        space.view(3, 0, &policy).set_string(format!("{n}").as_bytes(), NewStr::Int(1), Expiry::None);
    }
    evict(&mut space, &policy, 2100, 0);
    assert!((70..130).contains(&space.len(3)), "{} of 200 keys are left", space.len(3));
}

#[test]
fn old_victims_are_not_used() {
    let policy = policy(PolicyKind::VolatileTtl);
    let mut space = filled_keyspace(policy.kind, 4000, |_| Expiry::AtMs(2 * DAY_MS), |_| 0);
    evict(&mut space, &policy, 1, 0);
    for n in 4000..8000 {
        space.view(0, 0, &policy).set_string(format!("{n}").as_bytes(), NewStr::Int(1), Expiry::AtMs(DAY_MS));
    }
    assert!(evict(&mut space, &policy, 10, 1000).iter().all(|n| *n >= 4000));
}

/// A look-aside cache with room for [`Cache::KEYS`] keys, whose wall clock stands still.
struct Cache {
    space: Keyspace,
    policy: Policy,
    node: AdaptiveNode,
}

impl Cache {
    const KEYS: usize = 1000;
    /// A moment whose LRU clock reads as that of a protected key at logical time 0.
    const NOW_MS: u64 = (3430 << 19) * 1000;

    fn new(kind: PolicyKind) -> Cache {
        Cache { space: Keyspace::new(0..SLOTS, 1, 77), policy: policy(kind), node: AdaptiveNode::default() }
    }

    fn report(&mut self) {
        self.space.report_adaptive(&mut self.policy, &self.node);
    }

    /// Requests the keys, stores the missing ones, and returns the number of misses.
    fn misses(&mut self, keys: impl IntoIterator<Item = usize>) -> usize {
        let mut misses = 0;
        for key in keys.into_iter().map(usize::to_le_bytes) {
            if self.space.view(0, Self::NOW_MS, &self.policy).touch(&key) {
                continue;
            }
            misses += 1;
            if self.space.len(0) == Self::KEYS {
                self.space.evict_one(&self.policy, Self::NOW_MS, |_| true).expect("a victim");
            }
            self.space.view(0, Self::NOW_MS, &self.policy).set_string(&key, NewStr::Int(1), Expiry::None);
            self.space.sync_adaptive(&mut self.policy, &self.node);
        }
        misses
    }
}

#[test]
fn a_long_scan_spares_the_keys_that_were_used_again() {
    const HOT: usize = Cache::KEYS / 2;
    let mut cache = Cache::new(PolicyKind::AllKeysAdaptive);
    assert_eq!(cache.misses((0..HOT).chain(0..HOT)), HOT);
    cache.misses(HOT..30 * Cache::KEYS);
    let lost = cache.misses(0..HOT);
    assert!(lost < HOT / 20, "{lost} of {HOT} hot keys were evicted");
    assert!(cache.space.ghost_bytes() < 3 * Cache::KEYS, "{} bytes", cache.space.ghost_bytes());
}

#[test]
fn a_new_working_set_replaces_one_that_was_hotter() {
    const SET: usize = Cache::KEYS * 8 / 10;
    let mut cache = Cache::new(PolicyKind::AllKeysAdaptive);
    cache.misses((0..30).flat_map(|_| 0..SET));
    cache.misses((0..8).flat_map(|_| SET..2 * SET));
    let misses = cache.misses(SET..2 * SET);
    assert!(misses < SET / 20, "{misses} of {SET} keys are still missing");
}

/// Each key is requested three times in a short while and never again, so protecting it wastes room.
#[test]
fn the_adaptive_policy_learns_to_favour_recency() {
    const KEYS: usize = 20 * Cache::KEYS;
    let mut cache = Cache::new(PolicyKind::AllKeysAdaptive);
    let misses = cache.misses((400..400 + KEYS).flat_map(|n| [n, n - 300, n - 400]));
    assert!(misses < KEYS * 12 / 10, "{misses} misses for {KEYS} keys");
}

#[test]
fn the_adaptive_policy_takes_over_from_any_other() {
    const HOT: usize = 200;
    for kind in [PolicyKind::AllKeysLru, PolicyKind::AllKeysLfu] {
        let mut cache = Cache::new(kind);
        cache.misses(0..Cache::KEYS);
        cache.node.take_over_from(&cache.policy, Cache::NOW_MS);
        cache.policy.kind = PolicyKind::AllKeysAdaptive;
        cache.report();
        let hot = Cache::KEYS..Cache::KEYS + HOT;
        assert_eq!(cache.misses((0..3).flat_map(|_| hot.clone())), HOT, "the old keys go first");
        cache.misses(hot.end..5 * Cache::KEYS);
        assert!(cache.misses(hot) < HOT / 20, "after {}", kind.name());
    }
}

#[test]
fn ghosts_exist_only_while_the_adaptive_policy_has_keys_to_evict() {
    let mut cache = Cache::new(PolicyKind::AllKeysLfu);
    cache.misses(0..2 * Cache::KEYS);
    assert_eq!(cache.space.ghost_bytes(), 0);
    cache.policy.kind = PolicyKind::AllKeysAdaptive;
    cache.misses(2 * Cache::KEYS..4 * Cache::KEYS);
    assert!(cache.space.ghost_bytes() > Cache::KEYS);
    drop(cache.space.flush_all());
    cache.report();
    assert_eq!(cache.space.ghost_bytes(), 0);
    cache.misses(0..2 * Cache::KEYS);
    cache.policy.kind = PolicyKind::AllKeysLru;
    cache.report();
    assert_eq!(cache.space.ghost_bytes(), 0);
}

#[test]
fn a_key_that_another_shard_creates_finds_its_ghost() {
    let mut cache = Cache::new(PolicyKind::AllKeysAdaptive);
    cache.misses(0..Cache::KEYS);
    let evicted = cache.space.evict_one(&cache.policy, Cache::NOW_MS, |_| true).expect("a victim");
    let (key, hash) = (evicted.key(), cache.space.hasher.hash(evicted.key()));
    let entry = Entry::new(hash.tag(), key, NewStr::Int(1), None, cache.policy.new_clock(Cache::NOW_MS));
    cache.space.check_in(0, hash, crate::keyspace::Borrowed::Moved(entry), false);
    let meta = cache.space.view(0, Cache::NOW_MS, &cache.policy).meta(key).expect("the key");
    assert_eq!(meta.frequency, 8);
}

#[test]
fn a_key_that_is_read_during_a_snapshot_is_saved_as_hot() {
    use crate::rdb::Access;
    let (lru, lfu) = (policy(PolicyKind::AllKeysLru), policy(PolicyKind::AllKeysLfu));
    for (read_ms, idle_s, frequency) in [(DAY_MS - 120_000, 120, 48), (DAY_MS + 120_000, 0, 50)] {
        assert_eq!(lru.saved_access(lru_clock_seconds(read_ms), DAY_MS), Access::IdleSeconds(idle_s));
        assert_eq!(lfu.saved_access(lfu.frequency_clock(50, read_ms), DAY_MS), Access::Frequency(frequency));
    }
}
