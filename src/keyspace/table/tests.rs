use super::*;
use crate::slots::{SLOTS, SlotHandover, SlotMap, slot_of};
use crate::types::rng::Rng;
use proptest::prelude::*;
use std::time::Instant;

impl Table {
    /// Walks the whole table and asserts its invariants.
    pub(crate) fn check(&self, hasher: &Hasher) {
        let (mut len, mut volatile, mut bytes, mut count, mut sum) = (0, 0, 0, 0, 0u128);
        let (first, end) = (self.directory.first(), self.directory.last());
        let mut at = first;
        let mut chunks = vec![0u32; self.volatile_in_chunk.len()];
        loop {
            let (number, last) = self.segment_at(at);
            let segment = self.segment(number);
            let start = last & !segment.varying_bits_mask();
            assert!(start == at || at == first && start < at, "each begins where the one before ends");
            assert_eq!(self.directory.required_depth(at, segment.depth), segment.depth);
            assert_eq!(self.directory.find(last.min(end)), number);
            if segment.varying_bits_mask() > 0 {
                assert!(segment.len() <= MAX_SEGMENT_LEN);
            }
            let slots = self.slots_of(hasher, segment);
            for entry in segment.iter() {
                let hash = hasher.hash(entry.key());
                assert!(slots.contains(&hash.slot), "slot {} of the segment's {slots:?}", hash.slot);
                assert!((at..=last).contains(&hash.position()));
                assert_eq!(entry.tag(), hash.tag());
                if let Some(at_ms) = entry.expire_at_ms() {
                    assert!(segment.earliest_ms <= at_ms && self.next_due_ms <= at_ms);
                    sum += u128::from(capped_expiry(at_ms));
                    chunks[number as usize / CHUNK_CELLS] += 1;
                }
            }
            let own = segment.iter().filter(|entry| entry.has_expiry()).count();
            assert_eq!(segment.volatile(), own);
            assert_eq!(
                segment.expiry_sum_ms(),
                segment.iter().filter_map(Entry::expire_at_ms).map(capped_expiry).sum::<u64>()
            );
            volatile += own;
            len += segment.len();
            bytes += segment.table_bytes();
            count += 1;
            match self.position_after(last) {
                Some(next) => at = next,
                None => break,
            }
        }
        assert_eq!((self.len, self.volatile, self.segment_table_bytes), (len, volatile, bytes));
        assert_eq!((self.expiry_sum_ms, &self.volatile_in_chunk), (sum, &chunks));
        assert_eq!(self.segments.len(), count, "every segment is in the directory");
    }
}

fn insert_key(table: &mut Table, hasher: &Hasher, key: impl AsRef<[u8]>, expiry: Option<u64>) {
    let key = key.as_ref();
    let hash = hasher.hash(key);
    assert_eq!(table.find(hash, key), None);
    let place = table.insert(hasher, hash, Entry::new(hash.tag(), key, NewStr::Int(0), expiry, 0));
    assert_eq!(table.entry(place).key(), key);
}

fn remove_key(table: &mut Table, hasher: &Hasher, key: impl AsRef<[u8]>) {
    let hash = hasher.hash(key.as_ref());
    let place = table.find(hash, key.as_ref()).expect("the key");
    assert_eq!(table.remove(place, hash).key(), key.as_ref());
}

fn keys_in_slots(slots: &Range<u16>, name: &str, count: usize) -> Vec<String> {
    let keys = (0..).map(|n| format!("{name}:{n}"));
    keys.filter(|key| slots.contains(&crate::slots::slot_of(key.as_bytes()))).take(count).collect()
}

#[test]
fn grows_and_shrinks_back_to_empty() {
    for (shard, shards) in [(0, 1), (1, 2), (0, 3), (2, 3), (4, 7)] {
        let slots = SlotMap::even(shards).range_of(shard);
        let hasher = Hasher::new(shard as u64);
        let mut table = Table::new(&slots);
        let keys = keys_in_slots(&slots, "key", 40_000);
        for (n, key) in keys.iter().enumerate() {
            insert_key(&mut table, &hasher, key, (n % 3 == 0).then_some(n as u64));
            if n % 8000 == 0 {
                table.check(&hasher);
            }
        }
        table.check(&hasher);
        assert!(table.segments() > keys.len() / MAX_SEGMENT_LEN);
        let full = table.overhead_bytes();
        assert!(full < keys.len() * 20, "{full}");
        for (n, key) in keys.iter().enumerate() {
            remove_key(&mut table, &hasher, key);
            if n % 8000 == 0 {
                table.check(&hasher);
            }
        }
        table.check(&hasher);
        assert_eq!(table.segments(), 1);
        // An arena chunk stays allocated while any of its segments is in use.
        assert!(table.overhead_bytes() < 24 << 10, "{}", table.overhead_bytes());
    }
}

/// A test step that adds or removes keys, or moves slots between two shards.
#[derive(Clone, Debug)]
enum Step {
    /// Adds a range of numbered keys. `Remove` deletes such a range.
    Add(usize, usize),
    Remove(usize, usize),
    /// Assigns this slot and all higher slots to the second shard. The list holds exceptions, as (slot, shard) pairs.
    Move(u16, Vec<(u16, usize)>),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let slot = prop_oneof![Just(0), Just(SLOTS), Just(slot_of(b"tag")), Just(slot_of(b"tag") + 1), 0..=SLOTS];
    let pins = proptest::collection::vec((slot.clone().prop_map(|slot| slot.min(SLOTS - 1)), 0..2usize), 0..3);
    let step = prop_oneof![
        2 => (0..4000usize, 1..2000usize).prop_map(|(from, count)| Step::Add(from, count)),
        2 => (0..4000usize, 1..2000usize).prop_map(|(from, count)| Step::Remove(from, count)),
        4 => (slot, pins).prop_map(|(slot, pins)| Step::Move(slot, pins)),
    ];
    proptest::collection::vec(step, 1..30)
}

/// Returns the name of key number `n`. Every third key belongs to the same slot.
fn name(n: usize) -> String {
    if n.is_multiple_of(3) { format!("{{tag}}{n}") } else { format!("key:{n}") }
}

/// Moves the keys of shards 1 and 2 to their owners in `next`, and checks both tables.
fn move_slots(tables: &mut [Table; 2], hasher: &Hasher, map: &mut SlotMap, next: SlotMap) {
    let slots = [1, 2].map(|shard| (map.slots_of(shard), next.slots_of(shard)));
    tables.chunks_mut(1).zip(&slots).for_each(|(table, (old, new))| Table::change_slots(table, old, &old.union(new)));
    for giver in 0..2 {
        for SlotHandover { slots, to } in map.handovers(giver + 1, &next) {
            let detached = tables[giver].detach(hasher, &slots);
            tables[to - 1].attach(hasher, detached);
        }
    }
    tables.chunks_mut(1).zip(&slots).for_each(|(table, (old, new))| Table::change_slots(table, &old.union(new), new));
    tables.iter().for_each(|table| table.check(hasher));
    *map = next;
}

/// Returns a map in which shards 1 and 2 split `slots` at `border`, and two other shards own the rest.
fn map_of(slots: Range<u16>, border: u16) -> SlotMap {
    SlotMap::with_counts(&[slots.start, border - slots.start, slots.end - border, SLOTS - slots.end])
        .expect("all slots")
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn slots_move_between_tables(steps in steps(), ends in (0..200u16, 0..200u16)) {
        let hasher = Hasher::new(7);
        let (from, to) = (ends.0, SLOTS - ends.1);
        let fits = |n: &usize| (from..to).contains(&slot_of(name(*n).as_bytes()));
        let mut map = map_of(from..to, (from + to) / 2);
        let mut tables = [1, 2].map(|shard| Table::new(&map.range_of(shard)));
        let mut present = std::collections::BTreeSet::new();
        let owner = |map: &SlotMap, n: usize| map.shard_of_key(name(n).as_bytes()) - 1;
        for step in steps.into_iter().chain([Step::Remove(0, 6000)]) {
            match step {
                Step::Add(first, count) => for n in (first..first + count).filter(fits) {
                    if present.insert(n) {
                        insert_key(&mut tables[owner(&map, n)], &hasher, name(n), (n % 5 == 0).then_some(n as u64));
                    }
                },
                Step::Remove(first, count) => for n in first..first + count {
                    if present.remove(&n) {
                        remove_key(&mut tables[owner(&map, n)], &hasher, name(n));
                    }
                },
                Step::Move(slot, pins) => {
                    let pins = pins.into_iter().map(|(slot, shard)| (slot.clamp(from, to - 1), shard + 1));
                    move_slots(&mut tables, &hasher, &mut map, map_of(from..to, slot.clamp(from, to)).with_pins(pins));
                }
            }
            tables.iter().for_each(|table| table.check(&hasher));
            prop_assert_eq!(tables[0].len() + tables[1].len(), present.len());
            for n in &present {
                let name = name(*n);
                prop_assert!(tables[owner(&map, *n)].find(hasher.hash(name.as_bytes()), name.as_bytes()).is_some());
            }
        }
        prop_assert!(tables.iter().all(|table| table.segments() < 60 && table.directory.heap_bytes() < 80 << 10));
    }
}

#[test]
fn an_empty_database_costs_almost_nothing() {
    let table = Table::new(&(0..SLOTS));
    assert!(size_of::<Table>() + table.overhead_bytes() < 1024);
}

#[test]
fn all_keys_in_one_slot() {
    let hasher = Hasher::new(3);
    let mut table = Table::new(&(0..SLOTS));
    let count = 500_000;
    for n in 0..count {
        insert_key(&mut table, &hasher, format!("{{tag}}{n}"), None);
    }
    table.check(&hasher);
    assert!(table.overhead_bytes() < count * 24);
    for n in 0..count {
        remove_key(&mut table, &hasher, format!("{{tag}}{n}"));
    }
    table.check(&hasher);
    assert_eq!(table.segments(), 1);
}

/// Finding keys with colliding positions is infeasible, so these entries share one key and differ in their tag.
#[test]
fn all_keys_at_one_position() {
    let hasher = Hasher::new(3);
    let mut table = Table::new(&(0..SLOTS));
    let at = hasher.hash(b"any");
    for n in 0..1000u16 {
        let hash = KeyHash { hash: at.hash & !0x3fff | u64::from(n), ..at };
        table.insert(&hasher, hash, Entry::new(hash.tag(), b"any", NewStr::Int(n.into()), None, 0));
    }
    assert_eq!(table.len(), 1000);
    assert!(table.segments() <= 65);
    for n in 0..1000u16 {
        let hash = KeyHash { hash: at.hash & !0x3fff | u64::from(n), ..at };
        let place = table.find(hash, b"any").expect("the entry");
        assert!(matches!(table.entry(place).string(), crate::keyspace::StrRef::Int(v) if v == i64::from(n)));
        table.remove(place, hash);
    }
    assert_eq!((table.len(), table.segments()), (0, 1));
}

#[test]
fn random_picks_are_nearly_uniform() {
    let hasher = Hasher::new(3);
    let mut table = Table::new(&(0..SLOTS));
    // Half of the keys are in one slot, and half are spread out.
    let keys = 2000;
    for n in 0..keys {
        insert_key(&mut table, &hasher, if n % 2 == 0 { format!("{{tag}}{n}") } else { format!("spread:{n}") }, None);
    }
    let mut rng = Rng::new(11);
    let mut picked = std::collections::HashMap::<Vec<u8>, usize>::new();
    for _ in 0..keys * 50 {
        let place = table.pick(&mut rng).expect("a key");
        *picked.entry(table.entry(place).key().to_vec()).or_default() += 1;
    }
    assert_eq!(picked.len(), keys);
    let tagged: usize = picked.iter().filter(|(key, _)| key.starts_with(b"{")).map(|(_, count)| count).sum();
    assert!((40..60).contains(&(tagged * 100 / (keys * 50))), "{tagged}");
    assert!(*picked.values().max().expect("keys") < 150);
}

#[test]
fn the_few_keys_with_an_expiry_are_found_in_a_large_table() {
    let hasher = Hasher::new(3);
    let mut table = Table::new(&(0..SLOTS));
    for n in 0..50_000 {
        insert_key(&mut table, &hasher, format!("key:{n}"), (n == 31_000).then_some(7));
    }
    let number = table.find_volatile_segment(&mut Rng::new(1)).expect("the segment");
    assert_eq!(table.segment(number).volatile(), 1);
    remove_key(&mut table, &hasher, "key:31000");
    assert_eq!(table.find_volatile_segment(&mut Rng::new(1)), None);
}

/// Measures the memory overhead per key and the slowest insertion. Only the first line of output shows meaningful
/// resident memory, because later cases reuse freed memory. Run with `cargo test --release --lib million -- --ignored
/// --nocapture`.
#[test]
#[ignore = "a measurement: two million keys"]
fn million_keys() {
    use crate::base::memory;
    let hasher = Hasher::new(99);
    for (count, shards) in [(1_000_000usize, 1), (1_000_000, 2), (2_000_000, 1)] {
        let map = SlotMap::even(shards);
        let keys: Vec<String> = (0..count).map(|n| format!("memtier-{n:012}")).collect();
        let before = (memory::used_bytes(), memory::resident_bytes().expect("statm"));
        let mut tables: Vec<Table> = (0..shards).map(|shard| Table::new(&map.range_of(shard))).collect();
        let (mut longest, start) = (0, Instant::now());
        for key in &keys {
            let hash = hasher.hash(key.as_bytes());
            let at = Instant::now();
            let entry = Entry::new(hash.tag(), key.as_bytes(), NewStr::Copy(&[b'x'; 64]), None, 0);
            tables[map.shard_of(hash.slot)].insert(&hasher, hash, entry);
            longest = longest.max(at.elapsed().as_micros());
        }
        let insert_ns = start.elapsed().as_nanos() as usize / count;
        let start = Instant::now();
        for key in &keys {
            let hash = hasher.hash(key.as_bytes());
            std::hint::black_box(tables[map.shard_of(hash.slot)].find(hash, key.as_bytes()));
        }
        let find_ns = start.elapsed().as_nanos() as usize / count;
        let per_key = |after: usize, before: usize| (after as f64 - before as f64) / count as f64 - 84.0;
        println!(
            "{count} keys, {shards} shards: {:.2} bytes a key over 84 ({:.2} resident), {:.2} of it tables, {} segments; \
             insert {insert_ns} ns (longest {longest} us), find {find_ns} ns",
            per_key(memory::used_bytes(), before.0),
            per_key(memory::resident_bytes().expect("statm"), before.1),
            tables.iter().map(Table::overhead_bytes).sum::<usize>() as f64 / count as f64,
            tables.iter().map(Table::segments).sum::<usize>(),
        );
        assert!(per_key(memory::used_bytes(), before.0) <= 30.0);
    }
}

#[test]
fn a_large_table_moves_by_whole_segments_in_either_direction() {
    let hasher = Hasher::new(7);
    let mut tables = [Table::new(&(0..SLOTS)), Table::new(&(SLOTS..SLOTS))];
    (0..100_000)
        .for_each(|n| insert_key(&mut tables[0], &hasher, name(n), (n % 5 == 0).then_some(u64::MAX >> (1 + n % 60))));
    let (segments, tagged, mut map) = (tables[0].segments(), slot_of(b"tag"), map_of(0..SLOTS, SLOTS));
    let exact = tables[0].transfers_of(&(tagged..tagged + 1), usize::MAX);
    assert!((exact / 2..=2 * exact).contains(&tables[0].estimate_transfers(tagged)));
    let ranges =
        [SLOTS - 1, tagged + 1, tagged, 1, 0, tagged, tagged + 1, 77, SLOTS].map(|border| map_of(0..SLOTS, border));
    // The pinned slot stays on its shard while the slots around it move, which leaves a gap in the other shard's range.
    let pinned = [(SLOTS, 2), (SLOTS, 1), (1, 1), (1, 2), (SLOTS - 1, 2)];
    let pinned = pinned.map(|(border, shard)| map_of(0..SLOTS, border).with_pins([(tagged, shard)]));
    for next in ranges.into_iter().chain(pinned) {
        for (table, shard) in tables.iter().zip(1..) {
            let handovers = map.handovers(shard, &next);
            let transfers = handovers.iter().map(|handover| table.transfers_of(&handover.slots, usize::MAX));
            assert!(transfers.sum::<usize>() < segments + 300);
        }
        move_slots(&mut tables, &hasher, &mut map, next);
        assert_eq!(tables[0].len() + tables[1].len(), 100_000);
        assert!(tables[0].segments() + tables[1].segments() < segments + 100);
    }
}
