//! Which core has which slot.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use super::{SLOT_BITS, SLOTS, SlotSet, slot_of};

/// Slots that share an entry to begin the search with.
const GROUP_BITS: u32 = 7;
const GROUPS: usize = 1 << (SLOT_BITS - GROUP_BITS);

/// Everything that sends a command, a key or a message to the core that has it asks this, and nothing else.
///
/// Each core has one range of slots, which may be empty, behind those of the cores before it. A few slots may be *pinned* to a core, whichever range they
/// lie in: a hot one that has a core to itself, or one that is too large to move.
///
/// A map never changes: another takes its place (`shard::slot_moves`). Every core makes its own, so that none shares a cache line with another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotMap {
    cores: usize,
    layout: Arc<Layout>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Layout {
    /// Where the range of each core ends.
    ends: Vec<u16>,
    /// Slots with their cores, in ascending order.
    pins: Vec<(u16, usize)>,
    /// What follows from both: the end and the core of each longest run of slots with one owner, and for each group the run of its first slot.
    runs: Vec<(u16, u16)>,
    first_runs: [u16; GROUPS],
}

/// Slots that have another core in the next map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotHandover {
    pub slots: Range<u16>,
    pub to: usize,
}

impl SlotMap {
    /// All cores have as many slots, one behind the other.
    pub fn even(cores: usize) -> SlotMap {
        SlotMap::even_over(cores, cores)
    }

    /// The same for the first `active` cores; the others have none.
    pub fn even_over(active: usize, cores: usize) -> SlotMap {
        let ends = (1..=cores).map(|core| (core.min(active) << SLOT_BITS).div_ceil(active) as u16);
        SlotMap::new(ends.collect(), Vec::new())
    }

    /// The cores have so many slots each. `None` if that is not all there are.
    pub fn with_counts(counts: &[u16]) -> Option<SlotMap> {
        let mut end = 0u16;
        let ends: Option<Vec<u16>> =
            counts.iter().map(|count| end.checked_add(*count).inspect(|next| end = *next)).collect();
        ends.filter(|ends| ends.last() == Some(&SLOTS)).map(|ends| SlotMap::new(ends, Vec::new()))
    }

    /// The same map with these slots pinned to these cores, too. Of several for one slot, the first counts.
    pub fn pinning(&self, pins: impl IntoIterator<Item = (u16, usize)>) -> SlotMap {
        let mut pins: Vec<_> = pins.into_iter().chain(self.layout.pins.iter().copied()).collect();
        assert!(pins.iter().all(|(slot, core)| *slot < SLOTS && *core < self.cores));
        pins.sort_by_key(|(slot, _)| *slot);
        pins.dedup_by_key(|(slot, _)| *slot);
        SlotMap::new(self.layout.ends.clone(), pins)
    }

    /// `ends` rise, up to [`SLOTS`].
    fn new(ends: Vec<u16>, pins: Vec<(u16, usize)>) -> SlotMap {
        let owner = |slot: u16| match pins.binary_search_by_key(&slot, |(slot, _)| *slot) {
            Ok(at) => pins[at].1,
            Err(_) => ends.partition_point(|end| *end <= slot),
        };
        let around_pins = pins.iter().flat_map(|(slot, _)| [*slot, slot + 1]);
        let mut cuts: Vec<u16> = ends.iter().copied().chain(around_pins).filter(|cut| *cut > 0).collect();
        cuts.sort_unstable();
        cuts.retain(|&cut| cut == SLOTS || owner(cut - 1) != owner(cut));
        cuts.dedup();
        let first_runs = std::array::from_fn(|group| cuts.partition_point(|end| *end <= (group as u16) << GROUP_BITS));
        let runs = cuts.into_iter().map(|end| (end, owner(end - 1) as u16)).collect();
        let layout = Layout { ends, pins, runs, first_runs: first_runs.map(|run| run as u16) };
        SlotMap { cores: layout.ends.len(), layout: Arc::new(layout) }
    }

    /// The same with memory of its own, for another core.
    pub fn copy(&self) -> SlotMap {
        SlotMap { cores: self.cores, layout: Arc::new(Layout::clone(&self.layout)) }
    }

    /// The same for so many cores, of which the additional ones have no slots.
    pub fn with_cores(&self, cores: usize) -> SlotMap {
        let ends = self.layout.ends.iter().copied().chain((self.cores..cores).map(|_| SLOTS));
        SlotMap::new(ends.collect(), self.layout.pins.clone())
    }

    pub fn cores(&self) -> usize {
        self.cores
    }

    /// The number of cores up to the last one that has a slot.
    pub fn cores_in_use(&self) -> usize {
        self.runs().map(|(_, core)| core + 1).max().unwrap_or(0)
    }

    /// The core of a slot, and the first slot behind it that has another one, or [`SLOTS`].
    #[inline]
    pub fn run_from(&self, slot: u16) -> (usize, u16) {
        let mut at = usize::from(self.layout.first_runs[usize::from(slot >> GROUP_BITS)]);
        loop {
            let (end, core) = self.layout.runs[at];
            if slot < end {
                return (core.into(), end);
            }
            at += 1;
        }
    }

    #[inline]
    pub fn core_of(&self, slot: u16) -> usize {
        self.run_from(slot).0
    }

    #[inline]
    pub fn core_of_key(&self, key: &[u8]) -> usize {
        // Spares the slot.
        if self.cores == 1 { 0 } else { self.core_of(slot_of(key)) }
    }

    #[inline]
    pub fn has_all(&self, core: usize) -> bool {
        self.run_from(0) == (core, SLOTS)
    }

    /// The longest runs of slots with one owner, in ascending order.
    pub fn runs(&self) -> impl Iterator<Item = (Range<u16>, usize)> {
        let mut start = 0;
        self.layout.runs.iter().map(move |&(end, core)| (std::mem::replace(&mut start, end)..end, core.into()))
    }

    /// Those for which [`SlotMap::core_of`] names this core.
    pub fn slots_of(&self, core: usize) -> SlotSet {
        self.runs().filter(|(_, owner)| *owner == core).flat_map(|(slots, _)| slots).collect()
    }

    /// The core's range, regardless of pinned slots.
    pub fn range_of(&self, core: usize) -> Range<u16> {
        let ends = &self.layout.ends;
        core.checked_sub(1).map_or(0, |before| ends[before])..ends[core]
    }

    /// Whether the slot's core has only pinned ones.
    pub fn isolates(&self, slot: u16) -> bool {
        self.range_of(self.core_of(slot)).is_empty()
    }

    /// What `core` has to give away for the next map.
    pub fn handovers(&self, core: usize, next: &SlotMap) -> Vec<SlotHandover> {
        let mut handovers = Vec::new();
        for (mut rest, _) in self.runs().filter(|(_, owner)| *owner == core) {
            while !rest.is_empty() {
                let (to, end) = next.run_from(rest.start);
                if to != core {
                    handovers.push(SlotHandover { slots: rest.start..end.min(rest.end), to });
                }
                rest.start = end;
            }
        }
        handovers
    }

    /// The next map on the way to another one: one pinned slot has changed its core, or no border is more than `most` slots from its place here.
    ///
    /// Slots are pinned before the borders move and let go afterwards, so that one with the same core in both maps never leaves it.
    pub fn towards(&self, target: &SlotMap, most: u16) -> SlotMap {
        let (Layout { ends, pins, .. }, goal) = (&*self.layout, &*target.layout);
        let is_there = |&(slot, core): &(u16, usize)| self.core_of(slot) == core;
        let pinned = self.pinning(goal.pins.iter().copied().filter(is_there));
        if let Some(pin) = goal.pins.iter().find(|pin| !is_there(pin)) {
            return pinned.pinning([*pin]);
        }
        if *ends != goal.ends {
            let near = |(from, to): (&u16, &u16)| (*to).clamp(from.saturating_sub(most), from.saturating_add(most));
            return SlotMap::new(ends.iter().zip(&goal.ends).map(near).collect(), pinned.layout.pins.clone());
        }
        let leaving = pins.iter().filter(|(slot, core)| target.core_of(*slot) != *core);
        target.pinning(leaving.skip(1).copied())
    }
}

/// Like `0-99=0,100=1,101-16383=0`.
impl fmt::Display for SlotMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (Range { start, end }, core) in self.runs() {
            write!(f, "{}{start}", if start == 0 { "" } else { "," })?;
            if end - start > 1 {
                write!(f, "-{}", end - 1)?;
            }
            write!(f, "={core}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn check(map: &SlotMap) {
        let mut next = 0;
        for core in 0..map.cores() {
            let range = map.range_of(core);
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
                        .contains(&map.range_of(core).len()))
            );
        }
        assert_eq!(SlotMap::with_counts(&[100, 16284]).map(|map| map.core_of(100)), Some(1));
        assert!(
            [&[16383][..], &[16384, 1], &[60000, 60000], &[]]
                .iter()
                .all(|counts| SlotMap::with_counts(counts).is_none())
        );
    }

    #[test]
    fn a_pinned_slot_leaves_its_range() {
        let map = SlotMap::even_over(1, 3).pinning([(100, 1), (100, 2), (7, 0)]);
        assert_eq!(map.to_string(), "0-99=0,100=1,101-16383=0");
        assert_eq!((map.isolates(100), map.isolates(7), map.cores_in_use()), (true, false, 2));
        assert_eq!((map.slots_of(0).len(), map.run_from(7)), (16383, (0, 100)));
    }

    fn any_map() -> impl Strategy<Value = SlotMap> {
        let slot = prop_oneof![Just(0), Just(SLOTS - 1), 127..130u16, 0..SLOTS];
        let pins = proptest::collection::vec((slot, 0..6usize), 0..4);
        (proptest::collection::vec(0..=SLOTS, 5), pins).prop_map(|(mut ends, pins)| {
            ends.sort_unstable();
            SlotMap::new(ends.into_iter().chain([SLOTS]).collect(), Vec::new()).pinning(pins)
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn maps_change_step_by_step(from in any_map(), target in any_map(), most in 1000..SLOTS) {
            let stays = |slot: &u16| from.core_of(*slot) == target.core_of(*slot);
            let pinned = from.layout.pins.iter().chain(&target.layout.pins);
            let staying: Vec<u16> = pinned.map(|(slot, _)| *slot).filter(stays).collect();
            let mut at = from.clone();
            for _ in 0..=SLOTS / most + 6 {
                let next = at.towards(&target, most);
                for core in 0..6 {
                    let handed = at.handovers(core, &next).into_iter().flat_map(|SlotHandover { slots, to }| slots.map(move |slot| (slot, to)));
                    let own = at.slots_of(core);
                    let leaving: Vec<_> = own.iter().map(|slot| (slot, next.core_of(slot))).filter(|(_, to)| *to != core).collect();
                    prop_assert!(leaving.len() <= 2 * usize::from(most));
                    prop_assert_eq!(handed.collect::<Vec<_>>(), leaving);
                }
                prop_assert!(staying.iter().all(|slot| next.core_of(*slot) == from.core_of(*slot)));
                at = next;
            }
            prop_assert_eq!(at, target);
        }
    }
}
