use super::background::{MAX_BYTES_PER_STEP, PASS_INTERVAL_MS};
use super::*;
use crate::base::clock::Now;
use crate::keyspace::entry::compressed::MAX_VALUE_BYTES;
use crate::keyspace::{Borrowed, Compaction, Expiry, KeyView, Keyspace, NewStr, Policy, Rng, Walk};
use crate::rdb::{RecordFormat, Records};
use crate::slots::SLOTS;

const UNLIMITED: HotLimits = HotLimits { ceiling_bytes: usize::MAX, share_bytes: 0, credit_bytes: 0, is_short: false };

/// A keyspace with compression on, and a clock that the test advances.
struct Cache {
    space: Keyspace,
    policy: Policy,
    now_ms: u64,
}

impl Cache {
    fn new() -> Cache {
        let mut space = Keyspace::new(0..SLOTS, 2, 7);
        space.compressor.set_on(true);
        space.compressor.set_limits(UNLIMITED);
        let mut cache = Cache { space, policy: Policy::default(), now_ms: 1_700_000_000_000 };
        cache.work();
        cache
    }

    fn view(&mut self) -> KeyView<'_> {
        self.space.view(0, self.now_ms, &self.policy)
    }

    fn set(&mut self, key: &str, value: &[u8]) {
        self.view().set_string(key.as_bytes(), NewStr::Copy(value), Expiry::None);
    }

    fn get(&mut self, key: &str) -> Vec<u8> {
        match self.view().string(key.as_bytes()) {
            Ok(Some(StrRef::Inline(text))) => text.to_vec(),
            Ok(Some(StrRef::Shared(text))) => text.to_vec(),
            _ => panic!("{key} is not a text"),
        }
    }

    fn heat(&mut self, key: &str) {
        (0..HOT_READS).for_each(|_| drop(self.get(key)));
    }

    fn entry(&self, key: &str) -> &Entry {
        let table = &self.space.tables[0];
        table.entry(table.find(self.space.hasher.hash(key.as_bytes()), key.as_bytes()).expect("the key exists"))
    }

    fn is_compressed(&self, key: &str) -> bool {
        self.entry(key).is_compressed()
    }

    fn count_compressed(&self, keys: usize) -> usize {
        (0..keys).filter(|n| self.is_compressed(&n.to_string())).count()
    }

    /// Runs the background work that is due, and returns the number of steps.
    fn work(&mut self) -> usize {
        (0..).take_while(|_| self.space.compress_some(self.now_ms) != CompressionStep::Idle).count()
    }

    fn next_pass(&mut self) -> usize {
        self.now_ms += PASS_INTERVAL_MS;
        self.work()
    }
}

/// Returns text that LZ4 shrinks to about half.
fn text(seed: usize, length: usize) -> Vec<u8> {
    let mut rng = Rng::new(seed as u64);
    let mut text = Vec::new();
    while text.len() < length {
        text.extend(format!(r#"{{"id":{},"state":"active"}},"#, rng.below(1 << 30)).bytes());
    }
    text.truncate(length);
    text
}

fn noise(length: usize) -> Vec<u8> {
    let mut rng = Rng::new(3);
    (0..length).map(|_| rng.next_u64() as u8).collect()
}

#[test]
fn only_strings_within_the_size_limits_are_compressed() {
    let mut cache = Cache::new();
    for (length, at_once, in_the_end) in [
        (MIN_VALUE_BYTES - 1, false, false),
        (MIN_VALUE_BYTES, true, true),
        (MAX_IMMEDIATE_BYTES, true, true),
        (MAX_IMMEDIATE_BYTES + 1, false, true),
        (MAX_VALUE_BYTES, false, true),
        (MAX_VALUE_BYTES + 1, false, false),
    ] {
        let value = text(length, length);
        cache.set("key", &value);
        assert_eq!(cache.is_compressed("key"), at_once, "{length}");
        let steps = cache.work();
        assert_eq!(cache.is_compressed("key"), in_the_end, "{length}");
        assert!(at_once == in_the_end || steps >= length / BLOCK_BYTES, "{length} bytes in {steps} steps");
        assert_eq!(cache.view().string_len(b"key"), Ok(Some(length)));
        assert!(cache.get("key") == value && cache.entry("key").encoding() == "raw");
        cache.view().remove(b"key");
    }
}

#[test]
fn compressed_entries_waste_little_of_their_size_class() {
    let mut cache = Cache::new();
    let (mut held, mut needed) = (0, 0);
    for length in (2000..8000).step_by(37) {
        let (value, mut blocks) = (text(length, length), Vec::new());
        append_blocks(&mut blocks, &value);
        cache.set("key", &value);
        let before = cache.entry("key").heap_bytes();
        cache.view().set_expire_at_ms(b"key", Some(u64::MAX >> 2));
        assert!(cache.entry("key").heap_bytes() <= before + 16 && cache.get("key") == value);
        (held, needed) = (held + before, needed + blocks.len());
        cache.view().remove(b"key");
    }
    assert!(needed < held && held < needed + needed / 25, "{held} bytes for {needed}");
}

#[test]
fn frequent_reads_make_a_value_plain_until_it_is_unused() {
    let (mut cache, value) = (Cache::new(), text(1, 4000));
    cache.set("key", &value);
    for _ in 0..3 * HOT_READS {
        cache.now_ms += 1000;
        assert!(cache.get("key") == value && cache.is_compressed("key"));
        (0..HOT_READS).for_each(|_| assert_eq!(cache.view().string_len(b"key"), Ok(Some(4000))));
    }
    cache.now_ms += 3000;
    cache.heat("key");
    for _ in 0..3 {
        cache.set("key", &value);
        cache.next_pass();
        assert!(!cache.is_compressed("key") && cache.get("key") == value);
    }
    cache.next_pass();
    cache.next_pass();
    assert!(cache.is_compressed("key"));
    assert_eq!(cache.next_pass(), 0, "nothing is left to watch");
}

#[test]
fn a_value_that_does_not_shrink_is_tried_again_only_after_a_change() {
    for length in [2000, 40_000, 200_000] {
        let mut cache = Cache::new();
        cache.set("key", &noise(length));
        cache.work();
        cache.heat("key");
        assert!(!cache.is_compressed("key") && cache.entry("key").compressible().is_none());
        assert_eq!(cache.next_pass(), 0);
        assert!(cache.get("key") == noise(length));
        cache.view().string_bytes_mut(b"key", 0).expect("a string").fill(7);
        cache.next_pass();
        assert!(!cache.is_compressed("key"), "a modified value is hot");
        cache.next_pass();
        assert!(cache.is_compressed("key") && cache.get("key") == vec![7; length]);
    }
}

#[test]
fn turning_it_on_compresses_old_values_in_bounded_steps() {
    const KEYS: usize = 1000;
    let mut cache = Cache::new();
    cache.space.compressor.set_on(false);
    (0..KEYS).for_each(|n| cache.set(&n.to_string(), &text(n, 2000)));
    (0..KEYS).for_each(|n| cache.set(&format!("short:{n}"), b"v"));
    assert_eq!((cache.next_pass(), cache.count_compressed(KEYS)), (0, 0));
    cache.space.compressor.set_on(true);
    let (mut done, mut short) = (0, 0..KEYS);
    while cache.space.compress_some(cache.now_ms) != CompressionStep::Idle {
        let before = std::mem::replace(&mut done, cache.count_compressed(KEYS));
        assert!((done - before) * 2000 <= MAX_BYTES_PER_STEP);
        // Removals reorder and merge segments under the pass.
        short.by_ref().take(40).for_each(|n| assert!(cache.view().remove(format!("short:{n}").as_bytes())));
    }
    assert_eq!(done, KEYS);
    let mut walk = Compaction::default();
    (0..KEYS).filter(|n| n % 10 != 0).for_each(|n| assert!(cache.view().remove(n.to_string().as_bytes())));
    while cache.space.compact_some(&mut walk, 50) {}
    cache.space.compressor.set_on(false);
    assert!((0..KEYS).step_by(10).all(|n| cache.get(&n.to_string()) == text(n, 2000)));
    cache.heat("0");
    assert!(!cache.is_compressed("0") && cache.is_compressed("10"));
}

#[test]
fn hot_values_stay_within_their_share_of_a_full_cache() {
    const KEYS: usize = 100;
    let mut cache = Cache::new();
    (0..KEYS).for_each(|n| cache.set(&n.to_string(), &text(n, 1000)));
    let heat_all = |cache: &mut Cache, limits: HotLimits| {
        cache.space.compressor.set_limits(limits);
        (0..KEYS).for_each(|n| cache.heat(&n.to_string()));
        KEYS - cache.count_compressed(KEYS)
    };
    let full = HotLimits { ceiling_bytes: 0, share_bytes: 16_000, credit_bytes: 10_000, is_short: true };
    assert_eq!(heat_all(&mut cache, HotLimits { credit_bytes: 0, ..full }), 0);
    assert_eq!(heat_all(&mut cache, full), 10);
    assert_eq!(heat_all(&mut cache, full), 16);
    // A pass makes room for a value that has become hot since.
    cache.next_pass();
    cache.heat("99");
    assert!(!cache.is_compressed("99"));
    assert_eq!(heat_all(&mut cache, UNLIMITED), KEYS);
    cache.space.compressor.set_limits(full);
    cache.now_ms += 1000;
    cache.work();
    assert_eq!(KEYS - cache.count_compressed(KEYS), 16);
}

#[test]
fn a_write_between_the_steps_of_a_job_is_not_lost() {
    let (mut cache, mut value) = (Cache::new(), text(1, 300_000));
    for replaces in [false, true] {
        cache.set("key", &value);
        (0..3).for_each(|_| assert_eq!(cache.space.compress_some(cache.now_ms), CompressionStep::Compressed));
        value[0] ^= 1;
        if replaces {
            cache.set("key", &value);
        } else {
            cache.view().string_bytes_mut(b"key", 0).expect("a string")[0] = value[0];
        }
        cache.next_pass();
        cache.next_pass();
        assert!(cache.is_compressed("key") && cache.get("key") == value);
    }
}

#[test]
fn long_values_beyond_the_queue_are_compressed_at_once() {
    let (mut cache, value) = (Cache::new(), text(1, MAX_IMMEDIATE_BYTES + 1));
    let shared = Bytes::from(value.clone());
    for _ in 0..MAX_QUEUED_KEYS {
        cache.view().set_string(b"first", NewStr::Take(shared.clone()), Expiry::None);
    }
    cache.set("last", &value);
    assert!(!cache.is_compressed("first") && cache.is_compressed("last"));
    cache.work();
    assert!(cache.is_compressed("first"));
}

#[test]
fn a_lent_entry_is_left_as_it_is() {
    let mut cache = Cache::new();
    cache.set("cold", &text(1, 3000));
    cache.set("queued", &text(2, 200_000));
    let hashes = ["cold", "queued"].map(|key| (key, cache.space.hasher.hash(key.as_bytes())));
    let lent =
        hashes.map(|(key, hash)| cache.space.check_out(0, hash, key.as_bytes(), Now::simulated(cache.now_ms), false));
    cache.heat("cold");
    (0..3).for_each(|_| assert!(cache.next_pass() > 0));
    assert!(cache.is_compressed("cold") && !cache.is_compressed("queued"));
    assert!(matches!(&lent[0], Borrowed::Lent(entry) if entry.compressed().to_vec() == text(1, 3000)));
    drop(lent);
    hashes.into_iter().for_each(|(key, hash)| cache.space.end_lending(0, hash, key.as_bytes()));
    cache.next_pass();
    cache.next_pass();
    assert!(cache.is_compressed("queued"));
}

/// Values are compressed, made plain and overwritten while the snapshot runs.
#[test]
fn a_snapshot_holds_each_original_value_once() {
    const KEYS: usize = 150;
    let value = |n: usize| text(n, if n.is_multiple_of(5) { 70_000 } else { 1500 });
    let mut cache = Cache::new();
    (0..KEYS).for_each(|n| cache.set(&n.to_string(), &value(n)));
    cache.space.begin_snapshot(RecordFormat::PLAIN, &cache.policy, cache.now_ms);
    for n in (0..KEYS).step_by(2) {
        cache.set(&n.to_string(), &text(n + KEYS, 2000));
        cache.heat(&n.to_string());
        cache.heat(&(n + 1).to_string());
    }
    cache.next_pass();
    cache.next_pass();
    assert_eq!(cache.count_compressed(KEYS), KEYS);
    let mut written = Vec::new();
    let mut walk = Walk::More;
    while walk == Walk::More {
        walk = cache.space.snapshot_some(1);
        while let Some(chunk) = cache.space.take_chunk() {
            assert!(chunk.bytes.len() < 140_000);
            for record in Records::new(&chunk.bytes, u64::MAX) {
                let record = record.expect("a record");
                let n: usize = String::from_utf8_lossy(&record.key).parse().expect("a number");
                assert!(record.value.ends_with(&value(n)), "{n}");
                written.push(n);
            }
        }
    }
    written.sort_unstable();
    assert!(written.into_iter().eq(0..KEYS));
    assert_eq!((cache.space.queued_bytes(), cache.space.snapshot_stats().keys), (0, KEYS as u64));
}

#[test]
fn a_returned_table_gets_a_pass_only_if_it_needs_one() {
    let mut cache = Cache::new();
    let (mut borrowed, hash) = (cache.space.new_for_borrowed(), cache.space.hasher.hash(b"k"));
    for (length, needs_pass) in [(1, false), (4000, true)] {
        let mut table = cache.space.lend_table(0, cache.now_ms);
        table.check_out(&mut borrowed, hash, b"k");
        borrowed.view(0, cache.now_ms, &cache.policy).set_string(b"k", NewStr::Copy(&vec![b'x'; length]), Expiry::None);
        table.check_in(&mut borrowed, hash, b"k");
        cache.space.take_back_table(table);
        assert_eq!(cache.space.compressor.needs_pass, needs_pass);
    }
    let table = cache.space.lend_table(0, cache.now_ms);
    cache.next_pass();
    cache.space.take_back_table(table);
    cache.next_pass();
    assert!(cache.is_compressed("k"), "the pass that missed the table is repeated");
}
