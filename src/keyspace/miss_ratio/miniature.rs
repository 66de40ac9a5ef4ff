//! A simulated cache for the sampled keys. It stores no names or values, only what its eviction policy needs.
//!
//! The policies resemble the real ones but need not equal them, because the estimate uses only the differences between
//! miniatures of different sizes.

use hashbrown::HashTable;

use crate::types::rng::Rng;

/// The most keys in one miniature. With some thousands, the sampling error is well below 0.01.
pub(super) const MAX_ITEMS: usize = 4096;
/// Items compared per eviction. About as accurate as `maxmemory-samples 5` with its pool of candidates.
const EVICTION_SAMPLES: usize = 8;
/// Items checked for expiry per write.
const EXPIRY_CHECKS: usize = 4;
/// Under [`Order::Adaptive`], the weight of an item's age by its uses. An unused item is on probation and ages ten
/// times as fast as the next, because S3-FIFO gives such items a tenth of the cache.
const ADAPTIVE_WEIGHTS: [u64; 8] = [600, 60, 30, 20, 15, 12, 10, 8];
const SCORE_SHIFT: u32 = u16::BITS + EVICTION_SAMPLES.ilog2();
const MAX_SCORE: u64 = u64::MAX >> SCORE_SHIFT;
const NEVER_MS: u64 = u64::MAX;

/// Which key a policy evicts first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    #[default]
    LeastRecentlyUsed,
    LeastRecentlyModified,
    LeastFrequentlyUsed,
    Adaptive,
    SoonestExpiry,
    Random,
}

/// The eviction policy, as far as a miniature follows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    pub order: Order,
    /// Whether only keys with an expiry may be evicted.
    pub is_volatile: bool,
    pub lfu_log_factor: u32,
    pub lfu_decay_minutes: u32,
}

/// A sampled key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Key {
    pub hash: u64,
    pub db: u16,
}

impl Key {
    /// Returns a hash whose bits are all uniform. The high bits of a sampled key's own hash are mostly zero.
    pub(super) fn spread(self) -> u64 {
        let product = (self.hash ^ u64::from(self.db)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        product ^ product >> 32
    }
}

/// The size and the expiry of a key in the real cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Value {
    pub bytes: u32,
    expire_at_ms: u64,
}

impl Value {
    pub(super) fn new(bytes: usize, expire_at_ms: Option<u64>) -> Value {
        Value { bytes: u32::try_from(bytes).unwrap_or(u32::MAX), expire_at_ms: expire_at_ms.unwrap_or(NEVER_MS) }
    }
}

/// The fields of a [`Key`] and a [`Value`] with the policy's state, laid out in 32 bytes.
#[derive(Clone, Copy, Debug)]
struct Item {
    hash: u64,
    expire_at_ms: u64,
    bytes: u32,
    /// The time of the last use: the second, the minute under LFU, or one of the adaptive policy's clocks.
    used_at: u32,
    db: u16,
    uses: u8,
}

impl Item {
    fn key(&self) -> Key {
        Key { hash: self.hash, db: self.db }
    }
}

/// A key that [`Order::Adaptive`] has evicted.
#[derive(Clone, Copy, Debug, Default)]
struct Ghost {
    fingerprint: u16,
    /// The low bits of `Miniature::evictions` at the time.
    evicted_at: u16,
}

#[derive(Debug)]
pub(super) struct Miniature {
    rules: Rules,
    items: Vec<Item>,
    /// Positions in `items`.
    index: HashTable<u16>,
    ghosts: Vec<Ghost>,
    bytes: u64,
    capacity_bytes: u64,
    /// Counts insertions, by which an item on probation ages.
    clock: u32,
    /// Counts the items that [`Order::Adaptive`] has taken off probation. They age by this clock, so a scan does not
    /// age them.
    promotions: u32,
    evictions: u16,
    /// Whether an eviction has happened since the miniature last began to see new keys of the real cache.
    is_warm: bool,
    /// The next item to check for expiry.
    sweep: usize,
    rng: Rng,
}

impl Miniature {
    /// An upper bound of what [`Miniature::new`] allocates. Nothing is allocated later.
    pub(super) const MAX_BYTES: usize = MAX_ITEMS * (size_of::<Item>() + 2 * size_of::<Ghost>() + 16);

    pub(super) fn new(rules: Rules) -> Miniature {
        Miniature {
            rules,
            items: Vec::with_capacity(MAX_ITEMS),
            // A table that is at most half full reuses deleted buckets instead of growing.
            index: HashTable::with_capacity(2 * MAX_ITEMS),
            ghosts: vec![Ghost::default(); 2 * MAX_ITEMS],
            bytes: 0,
            capacity_bytes: u64::MAX,
            clock: 0,
            promotions: 0,
            evictions: 0,
            is_warm: false,
            sweep: 0,
            rng: Rng::new(0),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    pub(super) fn mean_bytes(&self) -> Option<f64> {
        (!self.items.is_empty()).then(|| self.bytes as f64 / self.items.len() as f64)
    }

    /// Returns whether a key that is absent here would also be absent from a real cache of this size. Before the first
    /// eviction it may only be older than the miniature.
    pub(super) fn is_warm(&self) -> bool {
        self.is_warm
    }

    pub(super) fn expect_unseen_keys(&mut self) {
        self.is_warm = false;
    }

    /// Takes effect at the next write.
    pub(super) fn set_capacity(&mut self, bytes: u64) {
        self.capacity_bytes = bytes;
    }

    /// Looks a key up for a read, and returns whether it is there.
    pub(super) fn read(&mut self, key: Key, now_ms: u64) -> bool {
        let Some(at) = self.find_live(key, now_ms) else { return false };
        if self.rules.order != Order::LeastRecentlyModified {
            self.touch(at, now_ms);
        }
        true
    }

    /// Stores a key, and evicts others if necessary. The caller keeps the length below [`MAX_ITEMS`].
    pub(super) fn write(&mut self, key: Key, value: Value, now_ms: u64) {
        self.expire_next(now_ms);
        let found = self.find_live(key, now_ms);
        if let Some(at) = found {
            self.touch(at, now_ms);
            let item = &mut self.items[at];
            self.bytes -= u64::from(item.bytes);
            (item.bytes, item.expire_at_ms) = (value.bytes, value.expire_at_ms);
        }
        self.bytes += u64::from(value.bytes);
        while self.bytes > self.capacity_bytes && self.evict_one(now_ms) {}
        if found.is_none() {
            self.insert(key, value, now_ms);
        }
    }

    pub(super) fn remove(&mut self, key: Key) {
        if let Some(at) = self.find(key) {
            self.remove_at(at);
        }
    }

    pub(super) fn retain(&mut self, keep: impl Fn(Key) -> bool) {
        for at in (0..self.items.len()).rev() {
            if !keep(self.items[at].key()) {
                self.remove_at(at);
            }
        }
    }

    #[inline]
    fn find(&self, key: Key) -> Option<usize> {
        self.index.find(key.spread(), |at| self.items[usize::from(*at)].key() == key).map(|at| usize::from(*at))
    }

    #[inline]
    fn find_live(&mut self, key: Key, now_ms: u64) -> Option<usize> {
        let at = self.find(key)?;
        if self.items[at].expire_at_ms < now_ms {
            self.remove_at(at);
            return None;
        }
        Some(at)
    }

    fn insert(&mut self, key: Key, value: Value, now_ms: u64) {
        self.clock = self.clock.wrapping_add(1);
        let (used_at, uses) = match self.rules.order {
            Order::LeastFrequentlyUsed => (minute(now_ms), INITIAL_LFU_COUNTER),
            Order::Adaptive if self.is_ghost(key) => {
                self.promotions = self.promotions.wrapping_add(1);
                (self.promotions, 1)
            }
            Order::Adaptive => (self.clock, 0),
            Order::LeastRecentlyUsed | Order::LeastRecentlyModified | Order::SoonestExpiry | Order::Random => {
                (second(now_ms), 0)
            }
        };
        let (Key { hash, db }, Value { bytes, expire_at_ms }) = (key, value);
        self.items.push(Item { hash, expire_at_ms, bytes, used_at, db, uses });
        let (items, at) = (&self.items, self.items.len() - 1);
        self.index.insert_unique(key.spread(), at as u16, |at| items[usize::from(*at)].key().spread());
    }

    fn remove_at(&mut self, at: usize) -> Item {
        let item = self.items.swap_remove(at);
        self.bytes -= u64::from(item.bytes);
        if let Ok(entry) = self.index.find_entry(item.key().spread(), |known| usize::from(*known) == at) {
            entry.remove();
        }
        let last = self.items.len();
        if let Some(moved) = self.items.get(at)
            && let Some(known) = self.index.find_mut(moved.key().spread(), |known| usize::from(*known) == last)
        {
            *known = at as u16;
        }
        item
    }

    #[inline]
    fn touch(&mut self, at: usize, now_ms: u64) {
        let item = &mut self.items[at];
        match self.rules.order {
            Order::LeastFrequentlyUsed => {
                let counter = lfu_counter(item, self.rules, now_ms);
                let steps = usize::from(counter.saturating_sub(INITIAL_LFU_COUNTER));
                let is_counted = self.rng.below(steps * self.rules.lfu_log_factor as usize + 1) == 0;
                (item.used_at, item.uses) = (minute(now_ms), counter.saturating_add(is_counted.into()));
            }
            Order::Adaptive => {
                self.promotions = self.promotions.wrapping_add((item.uses == 0).into());
                (item.used_at, item.uses) = (self.promotions, (item.uses + 1).min(ADAPTIVE_WEIGHTS.len() as u8 - 1));
            }
            Order::LeastRecentlyUsed | Order::LeastRecentlyModified | Order::SoonestExpiry | Order::Random => {
                item.used_at = second(now_ms);
            }
        }
    }

    /// Stands in for active expiry, which frees the room of expired keys long before eviction would.
    fn expire_next(&mut self, now_ms: u64) {
        for _ in 0..EXPIRY_CHECKS.min(self.items.len()) {
            self.sweep = if self.sweep + 1 < self.items.len() { self.sweep + 1 } else { 0 };
            if self.items[self.sweep].expire_at_ms < now_ms {
                self.remove_at(self.sweep);
            }
        }
    }

    /// Returns false if the sample has no key that may be evicted.
    fn evict_one(&mut self, now_ms: u64) -> bool {
        self.is_warm = true;
        // Score, draw and position share one word, so that finding the highest score needs no unpredictable branch. The
        // draw breaks ties at random.
        let mut best = 0;
        for draw in 0..EVICTION_SAMPLES.min(self.items.len()) {
            let at = self.rng.below(self.items.len());
            best = best.max(self.score(&self.items[at], now_ms) << SCORE_SHIFT | (draw << u16::BITS | at) as u64);
        }
        if best >> SCORE_SHIFT == 0 {
            return false;
        }
        let key = self.remove_at(usize::from(best as u16)).key();
        if self.rules.order == Order::Adaptive {
            self.evictions = self.evictions.wrapping_add(1);
            let (place, fingerprint) = self.ghost_of(key);
            self.ghosts[place] = Ghost { fingerprint, evicted_at: self.evictions };
        }
        true
    }

    /// Returns 0 for an item that may not be evicted. Otherwise the highest score is evicted first.
    #[inline]
    fn score(&self, item: &Item, now_ms: u64) -> u64 {
        if self.rules.is_volatile && item.expire_at_ms == NEVER_MS {
            return 0;
        }
        let age = |clock: u32| u64::from(clock.wrapping_sub(item.used_at)) + 1;
        match self.rules.order {
            Order::LeastRecentlyUsed | Order::LeastRecentlyModified => u64::from(u32::MAX - item.used_at) + 1,
            Order::LeastFrequentlyUsed => 256 - u64::from(lfu_counter(item, self.rules, now_ms)),
            Order::Adaptive => {
                age(if item.uses == 0 { self.clock } else { self.promotions })
                    * ADAPTIVE_WEIGHTS[usize::from(item.uses)]
            }
            Order::SoonestExpiry => MAX_SCORE.saturating_sub(item.expire_at_ms).max(1),
            Order::Random => 1,
        }
    }

    fn ghost_of(&self, key: Key) -> (usize, u16) {
        (key.spread() as usize % (2 * MAX_ITEMS), (key.spread() >> 48) as u16)
    }

    /// Returns whether the key is among as many of the last evicted keys as the miniature holds.
    fn is_ghost(&self, key: Key) -> bool {
        let (place, fingerprint) = self.ghost_of(key);
        let ghost = self.ghosts[place];
        ghost.fingerprint == fingerprint && usize::from(self.evictions.wrapping_sub(ghost.evicted_at)) < self.len()
    }
}

/// A new key's LFU counter, as in Redis.
const INITIAL_LFU_COUNTER: u8 = 5;

/// The real LRU clock counts seconds too, so a cache whose keys turn over faster than that evicts almost at random.
fn second(now_ms: u64) -> u32 {
    (now_ms / 1000) as u32
}

fn minute(now_ms: u64) -> u32 {
    (now_ms / 60_000) as u32
}

#[inline]
fn lfu_counter(item: &Item, rules: Rules, now_ms: u64) -> u8 {
    let idle = minute(now_ms).saturating_sub(item.used_at);
    let lost = if idle == 0 { 0 } else { idle.checked_div(rules.lfu_decay_minutes).unwrap_or(0) };
    item.uses.saturating_sub(u8::try_from(lost).unwrap_or(u8::MAX))
}
