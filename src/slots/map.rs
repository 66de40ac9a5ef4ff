//! Which core has which slot.

use std::ops::Range;
use std::sync::Arc;

use super::{SLOT_BITS, SLOTS, slot_of};

/// Slots that share an entry to begin the search with.
const GROUP_BITS: u32 = 7;
const GROUPS: usize = 1 << (SLOT_BITS - GROUP_BITS);

/// Everything that sends a command, a key or a message to the core that has it asks this, and nothing else.
///
/// Each core has one range of slots, which may be empty, behind those of the cores before it. A map never changes: another takes its place
/// (`shard::slot_moves`). Every core makes its own, so that none shares a cache line with another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotMap {
    cores: usize,
    /// For each group the core of its first slot; behind that where the slots of each core end.
    cells: Arc<[u16]>,
}

impl SlotMap {
    /// All cores have as many slots, one behind the other.
    pub fn even(cores: usize) -> SlotMap {
        SlotMap::even_over(cores, cores)
    }

    /// The same for the first `active` cores; the others have none.
    pub fn even_over(active: usize, cores: usize) -> SlotMap {
        SlotMap::with_ends((1..=cores).map(|core| (core.min(active) << SLOT_BITS).div_ceil(active) as u16).collect())
    }

    /// The cores have so many slots each. `None` if that is not all there are.
    pub fn with_counts(counts: &[u16]) -> Option<SlotMap> {
        let mut end = 0u16;
        let ends: Option<Vec<u16>> =
            counts.iter().map(|count| end.checked_add(*count).inspect(|next| end = *next)).collect();
        ends.filter(|ends| ends.last() == Some(&SLOTS)).map(SlotMap::with_ends)
    }

    /// `ends` rise, up to [`SLOTS`].
    fn with_ends(ends: Vec<u16>) -> SlotMap {
        let first_slots = (0..GROUPS).map(|group| (group << GROUP_BITS) as u16);
        let core_of = |slot: u16| ends.partition_point(|end| *end <= slot) as u16;
        SlotMap { cores: ends.len(), cells: first_slots.map(core_of).chain(ends.iter().copied()).collect() }
    }

    /// The same with memory of its own, for another core.
    pub fn copy(&self) -> SlotMap {
        SlotMap { cores: self.cores, cells: Arc::from(&*self.cells) }
    }

    pub fn cores(&self) -> usize {
        self.cores
    }

    #[inline]
    pub fn core_of(&self, slot: u16) -> usize {
        let mut core = usize::from(self.cells[usize::from(slot >> GROUP_BITS)]);
        while slot >= self.cells[GROUPS + core] {
            core += 1;
        }
        core
    }

    #[inline]
    pub fn core_of_key(&self, key: &[u8]) -> usize {
        // Spares the slot.
        if self.cores == 1 { 0 } else { self.core_of(slot_of(key)) }
    }

    /// Those for which [`SlotMap::core_of`] names this core.
    pub fn slots_of(&self, core: usize) -> Range<u16> {
        let end = |core: usize| self.cells[GROUPS + core];
        core.checked_sub(1).map_or(0, end)..end(core)
    }

    /// The map on the way to another one in which no border between cores is more than `most` slots from its place here.
    pub fn towards(&self, target: &SlotMap, most: u16) -> SlotMap {
        let near = |(from, to): (&u16, &u16)| (*to).clamp(from.saturating_sub(most), from.saturating_add(most));
        SlotMap::with_ends(self.cells[GROUPS..].iter().zip(&target.cells[GROUPS..]).map(near).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn check(map: &SlotMap) {
        let mut next = 0;
        for core in 0..map.cores() {
            let range = map.slots_of(core);
            assert_eq!(range.start, next);
            for slot in range.clone() {
                assert_eq!(map.core_of(slot), core);
            }
            next = range.end;
        }
        assert_eq!(next, SLOTS);
    }

    #[test]
    fn every_slot_has_one_core() {
        for cores in (1..=130).chain([1000, 16384]) {
            let map = SlotMap::even(cores);
            check(&map);
            assert!(
                (0..cores)
                    .all(|core| (SLOTS as usize / cores..=SLOTS as usize / cores + 1)
                        .contains(&map.slots_of(core).len()))
            );
        }
        assert_eq!(SlotMap::with_counts(&[100, 16284]).map(|map| map.core_of(100)), Some(1));
        assert!(
            [&[16383][..], &[16384, 1], &[60000, 60000], &[]]
                .iter()
                .all(|counts| SlotMap::with_counts(counts).is_none())
        );
    }

    proptest! {
        #[test]
        fn borders_move_step_by_step(from in proptest::collection::vec(0..=SLOTS, 5), to in proptest::collection::vec(0..=SLOTS, 5), most in 1..SLOTS) {
            let map = |mut ends: Vec<u16>| {
                ends.sort_unstable();
                SlotMap::with_ends(ends.into_iter().chain([SLOTS]).collect())
            };
            let (mut at, target) = (map(from), map(to));
            for _ in 0..=SLOTS / most {
                check(&at);
                at = at.towards(&target, most);
            }
            prop_assert_eq!(at, target);
        }
    }
}
