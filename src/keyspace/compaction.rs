//! A compaction pass: moves entries out of sparsely used allocator pages so that the pages can be returned to the
//! system. Without it, a tenth of the keys can keep every page in use. `shard/data/compaction/` decides when it runs.
//!
//! One pass visits each entry, all parts of its value, and each table's index of field expiries, in steps bounded by
//! count and by bytes. It may miss entries that are inserted, or change their place, during the pass.

use super::Keyspace;
use super::entry::Entry;
use super::field_expiry::IndexCursor;
use crate::base::relocation::{Mover, Relocate, Scope};

/// The cursor of a compaction pass.
#[derive(Debug, Default)]
pub struct Compaction {
    db: usize,
    /// The position (in the table's slot-then-hash key order) of the current segment.
    position: u64,
    bucket: usize,
    /// Set after the table's last segment.
    in_index: Option<IndexCursor>,
    mover: Mover,
    /// The bytes that had moved before the current entry.
    bytes_before_entry: usize,
    visited_keys: usize,
    moved_keys: usize,
}

impl Compaction {
    pub fn new(scope: Scope) -> Compaction {
        Compaction { mover: Mover::new(scope), ..Compaction::default() }
    }

    /// Returns the bytes moved, without the large blocks that every pass moves.
    pub fn moved_bytes(&self) -> usize {
        self.mover.moved_bytes() - self.mover.moved_large_bytes()
    }

    pub fn visited_keys(&self) -> usize {
        self.visited_keys
    }

    /// Returns the number of visited keys of which any part moved.
    pub fn moved_keys(&self) -> usize {
        self.moved_keys
    }

    fn visit(&mut self, entry: &mut Entry) {
        if !self.mover.is_resuming() {
            self.bytes_before_entry = self.mover.moved_bytes();
        }
        if entry.relocate(&mut self.mover).is_continue() {
            self.mover.finish_items(1);
            self.bucket += 1;
            self.visited_keys += 1;
            self.moved_keys += usize::from(self.mover.moved_bytes() > self.bytes_before_entry);
        }
    }
}

impl Keyspace {
    /// Continues a pass until it has visited about `budget` items (entries, parts of values and segments). Returns
    /// whether work remains.
    pub fn compact_some(&mut self, walk: &mut Compaction, budget: usize) -> bool {
        walk.mover.begin_step(budget);
        while let Some(table) = self.tables.get_mut(walk.db) {
            if walk.mover.is_spent() {
                return true;
            }
            if let Some(cursor) = walk.in_index.take() {
                walk.in_index = table.field_expiries.relocate(cursor, &mut walk.mover);
                walk.db += usize::from(walk.in_index.is_none());
                continue;
            }
            let (number, last) = table.segment_at(table.clamp_position(walk.position));
            let segment = table.segment_mut(number);
            segment.iter().skip(walk.bucket).for_each(Entry::prefetch_header);
            while let Some(entry) = segment.get_mut(walk.bucket) {
                if walk.mover.is_spent() {
                    return true;
                }
                walk.visit(entry);
            }
            walk.mover.count_move(segment.relocate());
            walk.mover.finish_items(1);
            walk.bucket = 0;
            match table.position_after(last) {
                Some(next) => walk.position = next,
                None => (walk.in_index, walk.position) = (Some(IndexCursor::default()), 0),
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::super::{CollectionRef, Expiry, NewCollection, NewStr, Policy, StrRef, ValueRef};
    use super::*;
    use crate::base::memory;
    use crate::slots::SLOTS;
    use crate::types::hash::{Hash, Ttl};
    use crate::types::list::{CompressDepth, List, Side};
    use crate::types::set::Set;
    use crate::types::zset::Zset;
    use crate::types::{Collection, Object};

    /// Runs a full pass and returns the bytes moved.
    fn run_full_pass(space: &mut Keyspace) -> usize {
        let mut walk = Compaction::default();
        while space.compact_some(&mut walk, 50) {}
        walk.moved_bytes()
    }

    #[test]
    fn lists_move_with_their_elements() {
        const LISTS: usize = 5000;
        const ELEMENTS: usize = 60;
        let mut space = Keyspace::new(0..SLOTS, 1, 7);
        let policy = Policy::default();
        let name = |n: usize| format!("key:{n}").into_bytes();
        let text = |n: usize, at: u64| format!("element {at} of {n}").into_bytes();
        for n in 0..LISTS {
            let mut list = List::new(CompressDepth::All);
            (0..ELEMENTS as u64).for_each(|at| list.push(Side::Back, &text(n, at)));
            space.view(0, 0, &policy).set_full(&name(n), list);
        }
        let kept = |n: &usize| n.is_multiple_of(11);
        // A copy shares memory with its original, and defragmentation does not move shared memory.
        let copy = space.view(0, 0, &policy).copy(&name(11));
        for n in (0..LISTS).filter(|n| !kept(n)) {
            assert!(space.view(0, 0, &policy).remove(&name(n)));
        }
        memory::release();
        let (first, second) = (run_full_pass(&mut space), run_full_pass(&mut space));
        let elements = LISTS / 11 * ELEMENTS * 10;
        assert!(first > elements && second < first / 4, "{first} bytes, then {second}");
        drop(copy);
        for n in (0..LISTS).filter(kept) {
            let mut view = space.view(0, 0, &policy);
            let Ok(Some(CollectionRef::Full(list))) = view.collection::<List>(&name(n)) else { panic!("a large list") };
            let mut at = 0;
            list.range(Side::Front, 0, u64::MAX, |item| {
                assert_eq!(item.text(&mut Default::default()), text(n, at));
                at += 1;
            });
            assert_eq!(at, ELEMENTS as u64);
        }
    }

    /// After deletions, defragmentation moves the remaining elements of large collections and their data in bounded
    /// steps.
    #[test]
    fn elements_of_large_collections_move() {
        const ELEMENTS: usize = 60_000;
        let policy = Policy::default();
        let name = |n: usize| format!("element {n:08}").into_bytes();
        let score = |n: usize| (n * 7919 % ELEMENTS) as f64;
        let kept = |n: &usize| n.is_multiple_of(11);
        let (mut set, mut zset, mut hash) = (Set::new(), Zset::new(), Hash::new());
        for n in 0..ELEMENTS {
            set.add(&name(n));
            zset.insert(score(n), &name(n));
            hash.set(&name(n), &name(n + 1), Ttl::Drop);
        }
        for n in (0..ELEMENTS).filter(|n| !kept(n)) {
            assert!(set.remove(&name(n)) && zset.remove(&name(n)).is_some() && hash.delete(&name(n)).is_some());
        }
        memory::release();
        for object in [set.into_object(), zset.into_object(), hash.into_object()] {
            let mut space = Keyspace::new(0..SLOTS, 1, 7);
            let kind = object.kind();
            space.view(0, 0, &policy).set_collection(b"large", NewCollection::Object(Box::new(object)));
            let (first, second) = (run_full_pass(&mut space), run_full_pass(&mut space));
            assert!(first > ELEMENTS / 11 * 16 && second < first / 4, "{kind:?}: {first} bytes, then {second}");
            let mut view = space.view(0, 0, &policy);
            let Some(ValueRef::Object(object)) = view.value(b"large").unwrap().warm() else {
                panic!("a large {kind:?}")
            };
            assert_eq!(object.len(), ELEMENTS.div_ceil(11));
            for n in (0..ELEMENTS).filter(kept) {
                assert!(match object {
                    Object::Set(set) => set.contains(&name(n)),
                    Object::Zset(zset) => zset.score(&name(n)) == Some(score(n)),
                    Object::Hash(hash) => hash.get(&name(n), 0) == Some(&name(n + 1)),
                    _ => false,
                });
            }
        }
    }

    #[test]
    fn a_thorough_pass_reaches_all_memory_of_expiring_fields() {
        for (keys, fields) in [(2000usize, 1u64), (1, 5000)] {
            let (mut space, policy) = (Keyspace::new(0..SLOTS, 1, 7), Policy::default());
            let before = memory::thread_bytes();
            for key in 0..keys {
                let mut hash = Hash::new();
                (0..fields).for_each(|field| _ = hash.load(&field.to_be_bytes(), &[0; 13], Some(1000 + field)));
                space.view(0, 0, &policy).set_full(&key.to_be_bytes(), hash);
            }
            let used = (memory::thread_bytes() - before) as usize;
            let mut walk = Compaction::new(Scope { is_thorough: true, skips_largest: false });
            while space.compact_some(&mut walk, 50) {}
            assert!((used * 8 / 10..=used).contains(&walk.moved_bytes()), "{} of {used} bytes", walk.moved_bytes());
            assert_eq!(space.tables[0].field_expiries.hashes(), keys);
        }
    }

    /// Values of every encoding and size keep their contents, and few remain on sparse pages.
    #[test]
    fn remaining_entries_are_compacted() {
        const KEYS: usize = 20_000;
        let mut space = Keyspace::new(0..SLOTS, 2, 7);
        let policy = Policy::default();
        let name = |n: usize| format!("key:{n}").into_bytes();
        let text = |n: usize| vec![b'a' + (n % 26) as u8; [10, 100, 900, 3000, 20_000][n % 5]];
        for n in 0..KEYS {
            let expiry = if n % 3 == 0 { Expiry::AtMs(1 << 40) } else { Expiry::None };
            space.view(n % 2, 0, &policy).set_string(&name(n), NewStr::Copy(&text(n)), expiry);
        }
        let kept = |n: &usize| n.is_multiple_of(11);
        for n in (0..KEYS).filter(|n| !kept(n)) {
            assert!(space.view(n % 2, 0, &policy).remove(&name(n)));
        }
        memory::release();
        let mut walk_all = || {
            let (mut walk, mut steps) = (Compaction::default(), 1);
            while space.compact_some(&mut walk, 50) {
                steps += 1;
            }
            assert!(steps >= KEYS / 11 / 50, "{steps} steps");
            walk.moved_bytes()
        };
        let (first, second) = (walk_all(), walk_all());
        assert!(first > KEYS / 11 * 600 && second < first / 4, "{first} bytes, then {second}");
        for n in (0..KEYS).filter(kept) {
            let mut view = space.view(n % 2, 0, &policy);
            assert!(view.exists(&name(n)));
            let expected = if n % 3 == 0 { Some(1 << 40) } else { None };
            assert_eq!(view.expire_at_ms(&name(n)), Some(expected));
            let value = view.string(&name(n)).expect("a string").expect("it was kept");
            let bytes: &[u8] = match value {
                StrRef::Int(number) => panic!("{number} was a text"),
                StrRef::Inline(bytes) => bytes,
                StrRef::Shared(bytes) => bytes,
            };
            assert!(bytes == text(n));
        }
    }
}
