use std::collections::{BTreeMap, HashMap};

use super::super::hash::Rng;
use super::super::{Borrowed, CollectionMut, Expiry, NewStr, PolicyKind, Value};
use super::*;
use crate::base::clock::Now;
use crate::observe::digest::{Expires, value_digest};
use crate::rdb::Records;
use crate::slots::{SLOTS, slot_of};
use crate::types::set::Set;

const DATABASES: usize = 3;
const COMPRESSED: RecordFormat = RecordFormat { compression: Compression::Lzf, ..RecordFormat::PLAIN };
const NOW_MS: u64 = 1_000_000;

/// Values and expiries by database and key.
type Contents = BTreeMap<(u32, Vec<u8>), (Value, Option<u64>)>;

fn text(value: StrRef<'_>) -> Value {
    match value {
        StrRef::Int(number) => Value::Int(number),
        StrRef::Inline(text) => Value::Str(text.to_vec().into()),
        StrRef::Shared(text) => Value::Str(text.clone()),
    }
}

fn contents(space: &Keyspace) -> Contents {
    let mut all = Contents::new();
    for db in 0..space.databases() {
        let next = space.walk(db, 0, SLOTS, usize::MAX, |entry| {
            let value = (text(entry.string()), entry.expire_at_ms());
            assert!(all.insert((db as u32, entry.key().to_vec()), value).is_none());
        });
        assert_eq!(next, super::super::Next::End);
    }
    all
}

fn marks(space: &Keyspace) -> usize {
    let mut count = 0;
    for db in 0..space.databases() {
        space.walk(db, 0, SLOTS, usize::MAX, |entry| count += usize::from(entry.is_marked()));
    }
    count
}

/// Adds a chunk's records to `found`, and asserts that no key appears twice.
fn read(found: &mut Contents, chunk: &SnapshotChunk) {
    let mut records = 0;
    for record in Records::new(&chunk.bytes, u64::MAX) {
        let record = record.expect("sound");
        let value = record.decode(u64::MAX, &crate::types::Encodings::default()).expect("sound");
        assert!(chunk.slots.contains(&slot_of(&record.key)), "{:?} is not in {:?}", &record.key[..], chunk.slots);
        let old = found.insert((chunk.db, record.key.to_vec()), (value, record.expire_at_ms));
        assert!(old.is_none(), "{:?} comes twice", &record.key[..]);
        records += 1;
    }
    assert_eq!(records, chunk.records);
    assert!(records > 0, "an empty chunk");
}

fn finish(space: &mut Keyspace) -> Contents {
    while space.snapshot_some(10_000) == Walk::More {}
    let mut found = Contents::new();
    while let Some(chunk) = space.take_chunk() {
        read(&mut found, &chunk);
    }
    assert_eq!(space.queued_bytes(), 0);
    assert!(!space.end_snapshot().drop_some(usize::MAX));
    found
}

/// The test state: a keyspace, the keys that another shard has borrowed from it, and the running snapshot.
struct World {
    space: Keyspace,
    borrowed: Keyspace,
    policy: Policy,
    now_ms: u64,
    rng: Rng,
    away: Vec<(usize, Vec<u8>, bool)>,
    lent: Vec<(usize, Vec<u8>)>,
    /// The keyspace's contents when the snapshot started, and the contents that the snapshot has produced so far.
    cut: Option<(Contents, Contents)>,
    complete: usize,
    forced: u64,
    /// Number of snapshots that began while entries had stale marks.
    after_stale_marks: usize,
}

impl World {
    fn new(seed: u64) -> World {
        let space = Keyspace::new(0..SLOTS, DATABASES, seed);
        let borrowed = space.new_for_borrowed();
        let policy = Policy { kind: PolicyKind::AllKeysRandom, ..Policy::default() };
        let rng = Rng::new(seed);
        World {
            space,
            borrowed,
            policy,
            now_ms: NOW_MS,
            rng,
            away: Vec::new(),
            lent: Vec::new(),
            cut: None,
            complete: 0,
            forced: 0,
            after_stale_marks: 0,
        }
    }

    /// Picks a key that no other shard has borrowed. Half of the keys share a hash tag.
    fn key(&mut self, db: usize) -> Vec<u8> {
        loop {
            let number = self.rng.below(3000);
            let key = if number.is_multiple_of(2) { format!("key:{number}") } else { format!("{{tag}}{number}") }
                .into_bytes();
            let away = self.away.iter().any(|(of, name, _)| (*of, name) == (db, &key));
            if !away && !self.lent.contains(&(db, key.clone())) {
                return key;
            }
        }
    }

    fn change(&mut self) {
        let db = self.rng.below(DATABASES);
        match self.rng.below(100) {
            0..30 => self.set(db),
            30..50 => self.change_one(db),
            50..54 => (0..self.rng.below(300)).for_each(|_| self.set(db)),
            54..58 => (0..self.rng.below(600)).for_each(|_| self.remove(db)),
            58..63 => {
                self.now_ms += self.rng.below(200) as u64;
                self.space.expire_some(self.now_ms, 300, |_| true);
            }
            63..66 => drop(self.space.evict_one(&self.policy, self.now_ms, |_| true)),
            66..75 => self.check_out(db),
            75..82 => self.check_in(),
            82..84 => self.run_whole_database_operation(db),
            84..86 => self.begin(),
            86..99 => self.walk(),
            _ => drop(self.space.random_key(db, self.now_ms)),
        }
    }

    fn set(&mut self, db: usize) {
        let key = self.key(db);
        let expiry = match self.rng.below(3) {
            0 => Expiry::AtMs(self.now_ms + self.rng.below(1000) as u64),
            1 => Expiry::Keep,
            _ => Expiry::None,
        };
        let long = vec![b'x'; SHARED_BYTES + self.rng.below(100)];
        let number = self.rng.next_u64() as i64 >> self.rng.below(64);
        let value = match self.rng.below(50) {
            0 => NewStr::Copy(&long),
            1..20 => NewStr::Int(number),
            length => NewStr::Copy(&long[..length]),
        };
        self.space.view(db, self.now_ms, &self.policy).set_string(&key, value, expiry);
    }

    fn remove(&mut self, db: usize) {
        let key = self.key(db);
        self.space.view(db, self.now_ms, &self.policy).remove(&key);
    }

    /// Applies a random single-key change other than SET.
    fn change_one(&mut self, db: usize) {
        let (key, other) = (self.key(db), self.key(db));
        let at_ms = self.now_ms + self.rng.below(500) as u64;
        let rng = self.rng.below(8);
        let mut view = self.space.view(db, self.now_ms, &self.policy);
        match rng {
            0 | 1 => {
                let length = view.string_for_write(&key).ok().flatten().map_or(0, |value| match value {
                    StrRef::Inline(text) => text.len(),
                    StrRef::Shared(text) => text.len(),
                    StrRef::Int(number) => number.to_string().len(),
                });
                let bytes = view.string_bytes_mut(&key, length + 3).expect("a string");
                bytes[length..].copy_from_slice(b"abc");
                bytes[0] = b'#';
            }
            2 => drop(view.set_expire_at_ms(&key, Some(at_ms))),
            3 => drop(view.set_expire_at_ms(&key, None)),
            4 => {
                if let Some(taken) = view.take(&key) {
                    view.put(&other, taken);
                }
            }
            5 => {
                if let Some(taken) = view.copy(&key) {
                    view.put(&other, taken);
                }
            }
            6 => drop(view.discard(&key)),
            _ => drop(view.touch(&key)),
        }
    }

    fn check_out(&mut self, db: usize) {
        let key = self.key(db);
        let hash = self.space.hasher().hash(&key);
        let changes = self.rng.below(2) == 0;
        let visit = self.space.check_out(db, hash, &key, Now::simulated(self.now_ms), changes);
        match &visit {
            Borrowed::Lent(_) => self.lent.push((db, key)),
            _ if changes => self.away.push((db, key, matches!(visit, Borrowed::Moved(_)))),
            _ => {}
        }
        self.borrowed.insert_borrowed(db, hash, visit, changes);
    }

    /// Returns one borrowed key to its owner, modified or not.
    fn check_in(&mut self) {
        if let Some((db, key)) = self.lent.pop() {
            let hash = self.space.hasher().hash(&key);
            drop(self.borrowed.remove_borrowed(db, hash, &key));
            self.space.end_lending(db, hash, &key);
        }
        let Some((db, key, was_there)) = self.away.pop() else { return };
        let hash = self.space.hasher().hash(&key);
        let mut view = self.borrowed.view(db, self.now_ms, &self.policy);
        match self.rng.below(3) {
            0 => view.set_string(&key, NewStr::Copy(b"from abroad"), Expiry::None),
            1 => drop(view.remove(&key)),
            _ => {}
        }
        let visit = self.borrowed.remove_borrowed(db, hash, &key);
        self.space.check_in(db, hash, visit, was_there);
    }

    fn check_in_all(&mut self) {
        while !self.away.is_empty() || !self.lent.is_empty() {
            self.check_in();
        }
    }

    /// Runs a random operation that affects a whole database and therefore needs all key locks.
    fn run_whole_database_operation(&mut self, db: usize) {
        self.check_in_all();
        match self.rng.below(6) {
            0 => drop(self.space.flush(db)),
            1 => drop(self.space.flush_all()),
            _ => self.space.swap_db(db, (db + 1) % DATABASES),
        }
    }

    fn begin(&mut self) {
        if self.cut.is_some() {
            if self.rng.below(4) == 0 {
                drop(self.space.end_snapshot());
                self.cut = None;
            }
            return;
        }
        // Keys that another shard only reads may stay borrowed while a snapshot starts.
        let lent = std::mem::take(&mut self.lent);
        self.check_in_all();
        self.lent = lent;
        self.cut = Some((contents(&self.space), Contents::new()));
        self.space.begin_snapshot(COMPRESSED, &self.policy, self.now_ms);
        assert_eq!(self.space.snapshot_stats(), SnapshotStats::default(), "the cut writes nothing");
        self.after_stale_marks += usize::from(marks(&self.space) > 0);
    }

    fn walk(&mut self) {
        let walk = self.space.snapshot_some(1 + self.rng.below(20_000));
        let Some((_, found)) = &mut self.cut else { return };
        while let Some(chunk) = self.space.take_chunk() {
            read(found, &chunk);
        }
        if walk == Walk::Done {
            self.forced += self.space.snapshot_stats().forced_keys;
            assert_eq!(self.space.queued_bytes(), 0);
            drop(self.space.end_snapshot());
            let (expected, found) = self.cut.take().expect("runs");
            assert_eq!(found.len(), expected.len());
            assert!(found == expected, "other values");
            self.complete += 1;
        }
    }
}

#[test]
fn a_snapshot_has_the_contents_at_its_start_despite_concurrent_changes() {
    let (mut complete, mut forced, mut stale) = (0, 0, 0);
    for seed in 0..60 {
        let world = std::panic::catch_unwind(|| {
            let mut world = World::new(seed);
            (0..1500).for_each(|_| world.change());
            world.check_in_all();
            (world.complete, world.forced, world.after_stale_marks)
        });
        let Ok(counts) = world else { panic!("seed {seed}") };
        complete += counts.0;
        forced += counts.1;
        stale += counts.2;
    }
    assert!(complete > 60 && forced > 1000 && stale > 20, "too little was tried: {complete}, {forced}, {stale}");
}

fn filled_keyspace(keys: usize) -> Keyspace {
    let mut space = Keyspace::new(0..SLOTS, DATABASES, 7);
    let policy = Policy::default();
    for n in 0..keys {
        let mut view = space.view(n % 2, 0, &policy);
        view.set_string(format!("key:{n}").as_bytes(), NewStr::Copy(format!("value:{n}").as_bytes()), Expiry::None);
    }
    space
}

#[test]
fn starting_a_snapshot_touches_no_segment_and_empty_databases_finish_at_once() {
    let mut space = filled_keyspace(20_000);
    space.begin_snapshot(RecordFormat::PLAIN, &Policy::default(), 0);
    assert_eq!((space.queued_bytes(), space.snapshot_stats()), (0, SnapshotStats::default()));
    for table in &space.tables {
        let unwritten =
            (0..table.segments() as u32).filter(|number| table.snapshot_stage(*number) == Stage::Untouched).count();
        assert_eq!(unwritten, if table.len() > 0 { table.segments() } else { 0 });
        assert!((0..table.segments() as u32).all(|number| table.segment(number).version == 0));
    }
    assert_eq!(finish(&mut space).len(), 20_000);
    // Abort a snapshot before it has written anything.
    space.begin_snapshot(RecordFormat::PLAIN, &Policy::default(), 0);
    assert!(!space.end_snapshot().drop_some(1));
    assert_eq!(contents(&space).len(), 20_000);
    let mut empty = Keyspace::new(0..SLOTS, DATABASES, 7);
    empty.begin_snapshot(RecordFormat::PLAIN, &Policy::default(), 0);
    assert_eq!(empty.snapshot_some(1 << 20), Walk::Done);
    assert!(empty.take_chunk().is_none());
}

#[test]
fn a_flushed_table_is_written_and_freed_incrementally() {
    let mut space = filled_keyspace(20_000);
    let before = contents(&space);
    space.begin_snapshot(RecordFormat::PLAIN, &Policy::default(), 0);
    space.snapshot_some(100_000);
    let mut garbage = space.flush_all();
    while garbage.drop_some(1000) {}
    assert_eq!((0..DATABASES).map(|db| space.len(db)).sum::<usize>(), 0);
    space.view(1, 0, &Policy::default()).set_string(b"new", NewStr::Int(1), Expiry::None);
    space.swap_db(0, 1);
    let held = |space: &Keyspace| -> usize {
        space.snapshot.iter().flat_map(|snapshot| &snapshot.detached).map(Table::segments_left).sum()
    };
    let (mut steps, mut last) = (0, held(&space));
    assert!(last > 100);
    while space.snapshot_some(10_000) == Walk::More {
        assert!(held(&space) < last, "nothing was freed");
        (steps, last) = (steps + 1, held(&space));
    }
    assert!(steps > 10);
    assert_eq!(held(&space), 0);
    assert_eq!(finish(&mut space), before);
    assert_eq!(space.len(0), 1);
}

#[test]
fn open_chunks_are_bounded_with_many_databases() {
    let mut space = Keyspace::new(0..SLOTS, 100, 7);
    let policy = Policy::default();
    for n in 0..1000 {
        space.view(n % 100, 0, &policy).set_string(format!("key:{n}").as_bytes(), NewStr::Int(1), Expiry::None);
    }
    let before = contents(&space);
    space.begin_snapshot(RecordFormat::PLAIN, &policy, 0);
    for n in 0..1000 {
        space.view(n % 100, 0, &policy).set_string(format!("key:{n}").as_bytes(), NewStr::Int(2), Expiry::None);
    }
    assert!(space.snapshot.as_ref().is_some_and(|snapshot| snapshot.open.len() == MAX_OPEN_CHUNKS));
    assert_eq!(space.snapshot_stats().walked_segments, 0);
    assert_eq!(finish(&mut space), before);
}

#[test]
fn access_data_is_saved_only_if_the_policy_uses_it() {
    use crate::rdb::Access;
    let saved_access = |kind: PolicyKind, now_ms: u64| {
        let policy = Policy { kind, ..Policy::default() };
        let mut space = Keyspace::new(0..SLOTS, 1, 7);
        space.view(0, NOW_MS, &policy).set_string(b"key", NewStr::Int(1), Expiry::None);
        space.begin_snapshot(RecordFormat::PLAIN, &policy, now_ms);
        while space.snapshot_some(1000) == Walk::More {}
        let chunk = space.take_chunk().expect("a key");
        let record = Records::new(&chunk.bytes, u64::MAX).next().expect("a key").expect("sound");
        record.access
    };
    assert_eq!(saved_access(PolicyKind::NoEviction, NOW_MS), Access::Unknown);
    assert_eq!(saved_access(PolicyKind::VolatileTtl, NOW_MS), Access::Unknown);
    assert_eq!(saved_access(PolicyKind::AllKeysLru, NOW_MS + 7000), Access::IdleSeconds(7));
    assert_eq!(saved_access(PolicyKind::VolatileLfu, NOW_MS), Access::Frequency(5));
    assert_eq!(saved_access(PolicyKind::AllKeysLrm, NOW_MS + 7000), Access::IdleSeconds(7));
    assert_eq!(saved_access(PolicyKind::AllKeysAdaptive, NOW_MS), Access::Frequency(5));
}

#[test]
fn a_slow_consumer_causes_backpressure() {
    let mut space = Keyspace::new(0..SLOTS, 1, 7);
    let policy = Policy::default();
    let value = vec![b'x'; 1 << 20];
    for n in 0..20 {
        space.view(0, 0, &policy).set_string(format!("key:{n}").as_bytes(), NewStr::Copy(&value), Expiry::None);
    }
    space.begin_snapshot(COMPRESSED, &policy, 0);
    for n in 0..4 {
        assert!(space.queued_bytes() < BACKLOG_BYTES);
        assert!(space.view(0, 0, &policy).remove(format!("key:{n}").as_bytes()));
    }
    assert!(space.queued_bytes() >= BACKLOG_BYTES);
    while space.queued_bytes() >= BACKLOG_BYTES {
        space.snapshot_some(1);
        assert!(space.take_chunk().is_some());
    }
    assert!(space.queued_bytes() < BACKLOG_BYTES);
}

#[test]
fn long_strings_of_a_flushed_table_are_copied_one_at_a_time() {
    let (mut space, policy, value) = (Keyspace::new(0..SLOTS, 1, 7), Policy::default(), vec![b'x'; 100_000]);
    (0..50u8).for_each(|key| space.view(0, 0, &policy).set_string(&[key], NewStr::Copy(&value), Expiry::None));
    space.begin_snapshot(RecordFormat::PLAIN, &policy, 0);
    drop(space.flush(0));
    space.snapshot_some(10_000);
    assert_eq!(space.snapshot_stats().keys, 1);
    assert_eq!(finish(&mut space).len(), 50);
}

/// Overwrites the first `keys` keys.
fn overwrite(space: &mut Keyspace, keys: usize) {
    let policy = Policy::default();
    for n in 0..keys {
        space.view(n % 2, 0, &policy).set_string(format!("key:{n}").as_bytes(), NewStr::Int(1), Expiry::None);
    }
}

#[test]
fn a_change_makes_the_snapshot_write_only_the_changed_key() {
    let mut space = filled_keyspace(10_000);
    let before = contents(&space);
    space.begin_snapshot(RecordFormat::PLAIN, &Policy::default(), 0);
    for _ in 0..3 {
        overwrite(&mut space, 100);
        assert_eq!((space.snapshot_stats().forced_keys, space.snapshot_stats().keys), (100, 100));
    }
    assert_eq!(finish(&mut space), before);
    assert_eq!(marks(&space), 0);
}

#[test]
fn stale_marks_are_never_mistaken_for_current_ones() {
    let mut space = filled_keyspace(5000);
    for _ in 0..8 {
        space.begin_snapshot(RecordFormat::PLAIN, &Policy::default(), 0);
        overwrite(&mut space, 1000);
        assert_eq!(space.snapshot_stats().keys, 1000, "aborted snapshots make a change write no other key");
        drop(space.end_snapshot());
    }
    for _ in 0..4 {
        let before = contents(&space);
        space.begin_snapshot(RecordFormat::PLAIN, &Policy::default(), 0);
        overwrite(&mut space, 2000);
        assert_eq!(finish(&mut space), before);
    }
    assert_eq!(marks(&space), 0);
    // An entry that is lent to another shard when the snapshot's scan reaches it keeps its snapshot mark.
    space.begin_snapshot(RecordFormat::PLAIN, &Policy::default(), 0);
    overwrite(&mut space, 1);
    let hash = space.hasher().hash(b"key:0");
    let visit = space.check_out(0, hash, b"key:0", Now::simulated(0), false);
    assert_eq!(finish(&mut space).len(), 5000);
    assert_eq!(marks(&space), 1);
    space.begin_snapshot(RecordFormat::PLAIN, &Policy::default(), 0);
    assert_eq!(finish(&mut space).len(), 5000);
    drop(visit);
    space.end_lending(0, hash, b"key:0");
    for _ in 0..4 {
        let before = contents(&space);
        space.begin_snapshot(RecordFormat::PLAIN, &Policy::default(), 0);
        assert_eq!(finish(&mut space), before);
    }
}

/// Stores a set with `members` members at `key`.
fn large_set(space: &mut Keyspace, db: usize, key: &str, members: usize) {
    let mut set = Set::new();
    (0..members).for_each(|n| assert!(set.add(format!("member:{n}").as_bytes())));
    space.view(db, 0, &Policy::default()).set_full(key.as_bytes(), set);
}

fn digest(value: ValueRef<'_>) -> String {
    value_digest(value, Expires::Never).hex()
}

/// Decodes the chunks and reassembles values that span several. The chunks of one record must be consecutive.
fn read_large(chunks: Vec<SnapshotChunk>) -> HashMap<(u32, Vec<u8>), Value> {
    let encodings = crate::types::Encodings::default();
    let mut found: HashMap<(u32, Vec<u8>), Value> = HashMap::new();
    let mut bytes = Vec::new();
    for chunk in chunks {
        bytes.extend(chunk.bytes);
        if chunk.open {
            continue;
        }
        for record in Records::new(&std::mem::take(&mut bytes), u64::MAX) {
            let record = record.expect("sound");
            let value = record.decode(u64::MAX, &encodings).expect("sound");
            let name = (chunk.db, record.key.to_vec());
            if record.part {
                let Some(Value::Object(whole)) = found.get_mut(&name) else { panic!("a part without a beginning") };
                crate::rdb::append(whole, &record, u64::MAX, &encodings).expect("new members");
            } else {
                assert!(found.insert(name, value).is_none(), "a key comes twice");
            }
        }
    }
    assert!(bytes.is_empty(), "the last record is not whole");
    found
}

#[test]
fn large_values_are_written_in_pieces_as_of_the_snapshot_start() {
    let policy = Policy::default();
    for format in [RecordFormat::PLAIN, RecordFormat::FRAMES] {
        let mut space = filled_keyspace(500);
        let sizes = [("a", 30_000), ("b", 20_000), ("c", 10_000), ("gone", 15_000)];
        sizes.iter().for_each(|(key, members)| large_set(&mut space, 0, key, *members));
        large_set(&mut space, 1, "flushed", 12_000);
        let mut expected = HashMap::new();
        for db in 0..2 {
            space.for_each_from(db, 0, usize::MAX, 0, |key, value, _| {
                expected.insert((db as u32, key.to_vec()), digest(value.warm().unwrap()));
            });
        }
        space.begin_snapshot(format, &policy, 0);
        let (mut chunks, mut turn, mut largest) = (Vec::new(), 0, 0);
        loop {
            let walk = space.snapshot_some(1);
            while let Some(chunk) = space.take_chunk() {
                largest = largest.max(chunk.bytes.len());
                chunks.push(chunk);
            }
            if walk == Walk::Done {
                break;
            }
            turn += 1;
            let mut view = space.view(0, 0, &policy);
            view.set_string(format!("key:{}", turn * 2 % 500).as_bytes(), NewStr::Copy(&[b'x'; 30_000]), Expiry::None);
            if let Ok(Some(CollectionMut::Full(set))) = view.collection_for_write::<Set>(b"b") {
                set.remove(format!("member:{turn}").as_bytes());
                set.add(format!("new:{turn}").as_bytes());
            }
            match turn {
                2 => assert!(view.remove(b"gone")),
                3 => drop(space.flush(1)),
                _ => {}
            }
        }
        assert!(turn > 10 && largest < 2 * CHUNK_BYTES, "{turn} turns, chunks of up to {largest} bytes");
        drop(space.end_snapshot());
        let found = read_large(chunks);
        assert_eq!(found.len(), expected.len());
        for (name, value) in &found {
            assert_eq!(digest(value.as_ref()), expected[name], "{format:?} {name:?}");
        }
    }
}

#[test]
fn huge_strings_that_are_deleted_within_another_record_are_written_in_steps() {
    let (mut space, policy) = (Keyspace::new(0..SLOTS, 2, 7), Policy::default());
    large_set(&mut space, 0, "set", 30_000);
    for key in [b"a", b"b"] {
        space.view(1, 0, &policy).set_string(key, NewStr::Copy(&key.repeat(HUGE_BYTES)), Expiry::None);
    }
    space.begin_snapshot(RecordFormat::PLAIN, &policy, 0);
    while space.queued_bytes() == 0 {
        space.snapshot_some(1);
    }
    assert!([b"a", b"b"].into_iter().all(|key| space.view(1, 0, &policy).remove(key)));
    while space.snapshot_some(1) == Walk::More {}
    let chunks: Vec<_> = std::iter::from_fn(|| space.take_chunk()).collect();
    assert!(chunks.iter().all(|chunk| chunk.bytes.len() < 2 * CHUNK_BYTES));
    let found = read_large(chunks);
    assert_eq!(found.len(), 3);
    for key in [b"a", b"b"] {
        assert!(found[&(1, key.to_vec())] == Value::Str(key.repeat(HUGE_BYTES).into()));
    }
}

#[test]
fn keys_moved_from_another_shard_are_all_in_the_next_snapshot() {
    let policy = Policy::default();
    for earlier in 0..4 {
        let [mut giver, mut taker] = [(); 2].map(|()| Keyspace::new(0..SLOTS, 1, 7));
        for _ in 0..=earlier {
            giver.begin_snapshot(RecordFormat::PLAIN, &policy, 0);
            giver.snapshot_some(200);
            for n in 0..2000 {
                giver.view(0, NOW_MS, &policy).set_string(format!("{n}").as_bytes(), NewStr::Int(n), Expiry::None);
            }
            giver.end_snapshot();
        }
        taker.attach_slots(giver.take_slots(&(0..SLOTS)));
        for _ in 0..2 {
            taker.begin_snapshot(RecordFormat::PLAIN, &policy, 0);
            assert_eq!(finish(&mut taker).len(), 2000);
        }
    }
}

#[test]
fn a_snapshot_waits_for_a_lent_table_and_has_its_old_values() {
    let (policy, key) = (Policy::default(), |n: usize| format!("key:{n}").into_bytes());
    for is_aborted in [false, true] {
        let (mut owner, mut borrower) = (Keyspace::new(0..SLOTS, 2, 7), Keyspace::new(0..0, 2, 7));
        for n in 0..2000 {
            let value = vec![b'v'; if n % 100 == 0 { SHARED_BYTES } else { 200 }];
            owner.view(1, NOW_MS, &policy).set_string(&key(n), NewStr::Copy(&value), Expiry::None);
        }
        let mut expected = contents(&owner);
        owner.begin_snapshot(RecordFormat::PLAIN, &policy, NOW_MS);
        owner.snapshot_some(50_000);
        let (mut table, mut borrowed) = (owner.lend_table(1, NOW_MS), borrower.new_for_borrowed());
        for n in 1000..3000 {
            let hash = owner.hasher().hash(&key(n));
            table.check_out(&mut borrowed, hash, &key(n));
            let mut view = borrower.view(1, NOW_MS, &policy).with_borrowed(&mut borrowed);
            view.set_string(&key(n), NewStr::Int(1), Expiry::None);
            assert!(n % 2 == 0 || view.remove(&key(n)));
            table.check_in(&mut borrowed, hash, &key(n));
        }
        assert_eq!((owner.snapshot_some(usize::MAX), owner.len(1), owner.evictable(false)), (Walk::More, 2000, 2000));
        if is_aborted {
            owner.end_snapshot();
        }
        owner.take_back_table(table);
        if is_aborted {
            assert!(owner.tables[1].cut.is_none());
            expected = contents(&owner);
            owner.begin_snapshot(RecordFormat::PLAIN, &policy, NOW_MS);
        }
        assert!(finish(&mut owner) == expected);
    }
}

#[test]
fn a_selection_has_its_keys_as_they_were_at_the_cut() {
    let (mut space, policy) = (Keyspace::new(0..SLOTS, DATABASES, 1), Policy::default());
    let set = |space: &mut Keyspace, db: usize, key: &str, value: &[u8]| {
        space.view(db, NOW_MS, &policy).set_string(key.as_bytes(), NewStr::Copy(value), Expiry::None);
    };
    (0..20_000).for_each(|number| set(&mut space, 0, &number.to_string(), b"old"));
    [(1, "1"), (2, "2")].into_iter().for_each(|(db, key)| set(&mut space, db, key, b"other"));
    let at_cut = contents(&space);
    space.begin_snapshot(COMPRESSED, &policy, NOW_MS);
    space.await_selection();
    assert_eq!((space.snapshot_some(usize::MAX), space.queued_bytes()), (Walk::More, 0));
    ["3", "new", "99"].into_iter().for_each(|key| set(&mut space, 0, key, b"later"));
    space.swap_db(0, 1);
    drop(space.flush(2));
    let hash = space.hasher.hash(b"4");
    let lent = space.check_out(1, hash, b"4", Now::simulated(NOW_MS), false);
    let (names, mut selected) = ([&b"1"[..], b"2", b"3", b"4", b"new", b"absent"], crate::keyspace::NameSet::new());
    names.iter().for_each(|name| selected.insert(name).unwrap());
    space.select_keys(selected.blocks());
    let found = finish(&mut space);
    drop(lent);
    space.end_lending(1, hash, b"4");
    assert!(found.iter().all(|(key, value)| at_cut.get(key) == Some(value)));
    assert_eq!(found.keys().filter(|(_, key)| names.contains(&&key[..])).count(), 6);
    assert!(found.len() < at_cut.len() / 10);
    space.begin_snapshot(COMPRESSED, &policy, NOW_MS);
    assert_eq!(finish(&mut space), contents(&space), "the marks that are left do no harm");
}

/// Moves the border between the slots of two keyspaces.
fn move_border(spaces: &mut [Keyspace; 2], from: u16, to: u16) {
    let (taker, slots) = (usize::from(to < from), [0..to, to..SLOTS]);
    spaces[taker].set_slots(slots[taker].clone().collect());
    let moved = spaces[1 - taker].take_slots(&(from.min(to)..from.max(to)));
    // Both walks continue while the keys travel.
    spaces.iter_mut().for_each(|space| _ = space.snapshot_some(1000));
    spaces[taker].attach_slots(moved);
    spaces[1 - taker].set_slots(slots[1 - taker].clone().collect());
}

#[test]
fn slots_move_during_a_snapshot() {
    let policy = Policy::default();
    for seed in 0..60 {
        let (mut rng, keys, mut border) = (Rng::new(seed), [20, 500, 8000][seed as usize % 3], SLOTS);
        let mut spaces = [filled_keyspace(keys), Keyspace::new(SLOTS..SLOTS, DATABASES, 7)];
        spaces[seed as usize % 2].epoch += 3 * EPOCH_STEP;
        for _ in 0..3 {
            let expected: Contents = spaces.iter().flat_map(contents).collect();
            spaces.iter_mut().for_each(|space| space.begin_snapshot(RecordFormat::PLAIN, &policy, 0));
            for step in 0..400 {
                let (db, key) = (rng.below(DATABASES), format!("key:{}", rng.below(keys)).into_bytes());
                let owner = &mut spaces[usize::from(slot_of(&key) >= border)];
                match rng.below(400) {
                    0 => spaces.iter_mut().for_each(|space| drop(space.flush(db))),
                    1..4 => spaces.iter_mut().for_each(|space| space.swap_db(0, db)),
                    4..24 => {
                        let next = rng.below(20_000).saturating_sub(2000).min(SLOTS.into()) as u16;
                        move_border(&mut spaces, std::mem::replace(&mut border, next), next);
                    }
                    24..60 => _ = owner.snapshot_some(keys / 2),
                    60..120 => _ = owner.view(db, 0, &policy).discard(&key),
                    _ => owner.view(db, 0, &policy).set_string(
                        &key,
                        NewStr::Copy(format!("step {step}").as_bytes()),
                        Expiry::None,
                    ),
                }
            }
            let found: Vec<_> = spaces.iter_mut().flat_map(finish).collect();
            assert_eq!(found.len(), expected.len(), "seed {seed}");
            assert!(Contents::from_iter(found) == expected, "seed {seed}");
        }
    }
}
