//! The slot map: which shard owns each slot.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use super::{SLOT_BITS, SLOTS, SlotSet, slot_of};
use crate::base::sort::IndirectSort;

/// Log2 of the number of slots that share one entry of the lookup table.
const GROUP_BITS: u32 = 7;
const GROUPS: usize = 1 << (SLOT_BITS - GROUP_BITS);

/// The assignment of slots to shards. It is the only source for routing a command, key or message to its shard.
///
/// Each shard owns one range of slots, possibly empty, that follows the ranges of the preceding shards. A few slots may
/// be *pinned* to a shard regardless of their range: a hot slot that has a shard to itself, or a slot that is too large
/// to move.
///
/// A map is immutable and is replaced as a whole (`shard::slot_moves`). Each shard has its own copy, so that shards
/// share no cache lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotMap {
    shards: usize,
    layout: Arc<Layout>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Layout {
    /// The exclusive end of each shard's range.
    ends: Vec<u16>,
    /// The pinned slots and their shards, in ascending order.
    pins: Vec<(u16, usize)>,
    /// The maximal runs of consecutive slots with one owner, each as its exclusive end and its shard. They are derived
    /// from `ends` and `pins`. `first_runs` is a lookup table: for each group of slots, the index of the run that
    /// contains the group's first slot.
    runs: Vec<(u16, u16)>,
    first_runs: [u16; GROUPS],
}

/// A range of slots that moves to another shard in the next map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotHandover {
    pub slots: Range<u16>,
    pub to: usize,
}

impl SlotMap {
    /// Returns a map that splits the slots evenly into consecutive ranges.
    pub fn even(shards: usize) -> SlotMap {
        SlotMap::even_over(shards, shards)
    }

    /// Returns a map that splits the slots evenly over the first `active` shards. The other shards get none.
    pub fn even_over(active: usize, shards: usize) -> SlotMap {
        let ends = (1..=shards).map(|shard| (shard.min(active) << SLOT_BITS).div_ceil(active) as u16);
        SlotMap::new(ends.collect(), Vec::new())
    }

    /// Returns a map with the given number of slots per shard, or `None` if the counts do not add up to [`SLOTS`].
    pub fn with_counts(counts: &[u16]) -> Option<SlotMap> {
        let mut end = 0u16;
        let ends: Option<Vec<u16>> =
            counts.iter().map(|count| end.checked_add(*count).inspect(|next| end = *next)).collect();
        ends.filter(|ends| ends.last() == Some(&SLOTS)).map(|ends| SlotMap::new(ends, Vec::new()))
    }

    /// Returns this map with additional pins, each a slot and the shard that it is assigned to. A new pin replaces an
    /// existing pin for the same slot. If `pins` repeats a slot, its first entry applies.
    pub fn with_pins(&self, pins: impl IntoIterator<Item = (u16, usize)>) -> SlotMap {
        let mut pins: Vec<_> = pins.into_iter().chain(self.layout.pins.iter().copied()).collect();
        assert!(pins.iter().all(|(slot, shard)| *slot < SLOTS && *shard < self.shards));
        pins.indirect_sort_by_key(|(slot, _)| *slot);
        pins.dedup_by_key(|(slot, _)| *slot);
        SlotMap::new(self.layout.ends.clone(), pins)
    }

    /// Builds a map. `ends` must be ascending and end at [`SLOTS`].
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
        SlotMap { shards: layout.ends.len(), layout: Arc::new(layout) }
    }

    /// Returns a deep copy, for use by another shard.
    pub fn copy(&self) -> SlotMap {
        SlotMap { shards: self.shards, layout: Arc::new(Layout::clone(&self.layout)) }
    }

    /// Returns this map extended to `shards` shards. The additional shards have no slots.
    pub fn with_shard_count(&self, shards: usize) -> SlotMap {
        let ends = self.layout.ends.iter().copied().chain((self.shards..shards).map(|_| SLOTS));
        SlotMap::new(ends.collect(), self.layout.pins.clone())
    }

    pub fn shard_count(&self) -> usize {
        self.shards
    }

    /// Returns the number of slots on each shard.
    pub fn slot_counts(&self) -> Vec<usize> {
        (0..self.shard_count()).map(|shard| self.slots_of(shard).len()).collect()
    }

    /// Returns the number of shards up to and including the last one that owns a slot.
    pub fn shards_in_use(&self) -> usize {
        self.runs().map(|(_, shard)| shard + 1).max().unwrap_or(0)
    }

    /// Returns the shard that owns `slot`, and the next slot with a different owner, or [`SLOTS`].
    #[inline]
    pub fn run_from(&self, slot: u16) -> (usize, u16) {
        let mut at = usize::from(self.layout.first_runs[usize::from(slot >> GROUP_BITS)]);
        loop {
            let (end, shard) = self.layout.runs[at];
            if slot < end {
                return (shard.into(), end);
            }
            at += 1;
        }
    }

    #[inline]
    pub fn shard_of(&self, slot: u16) -> usize {
        self.run_from(slot).0
    }

    #[inline]
    pub fn shard_of_key(&self, key: &[u8]) -> usize {
        // With one shard, skip hashing the key.
        if self.shards == 1 { 0 } else { self.shard_of(slot_of(key)) }
    }

    #[inline]
    pub fn owns_all_slots(&self, shard: usize) -> bool {
        self.run_from(0) == (shard, SLOTS)
    }

    /// Returns the longest ranges of consecutive slots with one owner, each with its shard, in ascending order.
    pub fn runs(&self) -> impl Iterator<Item = (Range<u16>, usize)> {
        let mut start = 0;
        self.layout.runs.iter().map(move |&(end, shard)| (std::mem::replace(&mut start, end)..end, shard.into()))
    }

    /// Returns the slots for which [`SlotMap::shard_of`] returns this shard.
    pub fn slots_of(&self, shard: usize) -> SlotSet {
        self.runs().filter(|(_, owner)| *owner == shard).flat_map(|(slots, _)| slots).collect()
    }

    /// Returns the shard's slot range, ignoring pinned slots (those assigned to a shard individually).
    pub fn range_of(&self, shard: usize) -> Range<u16> {
        let ends = &self.layout.ends;
        shard.checked_sub(1).map_or(0, |before| ends[before])..ends[shard]
    }

    /// Returns whether the shard that owns `slot` has no slot range, and so owns only individually assigned (pinned)
    /// slots.
    pub fn isolates(&self, slot: u16) -> bool {
        self.range_of(self.shard_of(slot)).is_empty()
    }

    /// Returns the slots that `shard` must hand over to reach the map `next`.
    pub fn handovers(&self, shard: usize, next: &SlotMap) -> Vec<SlotHandover> {
        let mut handovers = Vec::new();
        for (mut rest, _) in self.runs().filter(|(_, owner)| *owner == shard) {
            while !rest.is_empty() {
                let (to, end) = next.run_from(rest.start);
                if to != shard {
                    handovers.push(SlotHandover { slots: rest.start..end.min(rest.end), to });
                }
                rest.start = end;
            }
        }
        handovers
    }

    /// Returns the next intermediate map towards `target`. Each step either moves one pinned slot, or moves every range
    /// boundary by at most `max_step` slots.
    ///
    /// Slots are pinned before the boundaries move and unpinned afterwards, so a slot with the same shard in both maps
    /// never moves.
    pub fn towards(&self, target: &SlotMap, max_step: u16) -> SlotMap {
        let (Layout { ends, pins, .. }, goal) = (&*self.layout, &*target.layout);
        let is_there = |&(slot, shard): &(u16, usize)| self.shard_of(slot) == shard;
        let pinned = self.with_pins(goal.pins.iter().copied().filter(is_there));
        if let Some(pin) = goal.pins.iter().find(|pin| !is_there(pin)) {
            return pinned.with_pins([*pin]);
        }
        if *ends != goal.ends {
            let near =
                |(from, to): (&u16, &u16)| (*to).clamp(from.saturating_sub(max_step), from.saturating_add(max_step));
            return SlotMap::new(ends.iter().zip(&goal.ends).map(near).collect(), pinned.layout.pins.clone());
        }
        let leaving = pins.iter().filter(|(slot, shard)| target.shard_of(*slot) != *shard);
        target.with_pins(leaving.skip(1).copied())
    }
}

/// Formats the map like `0-99=0,100=1,101-16383=0`.
impl fmt::Display for SlotMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (Range { start, end }, shard) in self.runs() {
            write!(f, "{}{start}", if start == 0 { "" } else { "," })?;
            if end - start > 1 {
                write!(f, "-{}", end - 1)?;
            }
            write!(f, "={shard}")?;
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
        for shard in 0..map.shard_count() {
            let range = map.range_of(shard);
            assert_eq!(range.start, next);
            for slot in range.clone() {
                assert_eq!(map.shard_of(slot), shard);
            }
            next = range.end;
        }
        assert_eq!(next, SLOTS);
    }

    #[test]
    fn every_slot_has_one_shard() {
        for shards in (1..=130).chain([1000, 16384]) {
            let map = SlotMap::even(shards);
            check(&map);
            assert!((0..shards).all(|shard| {
                (SLOTS as usize / shards..=SLOTS as usize / shards + 1).contains(&map.range_of(shard).len())
            }));
        }
        assert_eq!(SlotMap::with_counts(&[100, 16284]).map(|map| map.shard_of(100)), Some(1));
        assert!(
            [&[16383][..], &[16384, 1], &[60000, 60000], &[]]
                .iter()
                .all(|counts| SlotMap::with_counts(counts).is_none())
        );
    }

    #[test]
    fn a_pinned_slot_leaves_its_range() {
        let map = SlotMap::even_over(1, 3).with_pins([(100, 1), (100, 2), (7, 0)]);
        assert_eq!(map.to_string(), "0-99=0,100=1,101-16383=0");
        assert_eq!((map.isolates(100), map.isolates(7), map.shards_in_use()), (true, false, 2));
        assert_eq!((map.slots_of(0).len(), map.run_from(7)), (16383, (0, 100)));
    }

    fn any_map() -> impl Strategy<Value = SlotMap> {
        let slot = prop_oneof![Just(0), Just(SLOTS - 1), 127..130u16, 0..SLOTS];
        let pins = proptest::collection::vec((slot, 0..6usize), 0..4);
        (proptest::collection::vec(0..=SLOTS, 5), pins).prop_map(|(mut ends, pins)| {
            ends.sort_unstable();
            SlotMap::new(ends.into_iter().chain([SLOTS]).collect(), Vec::new()).with_pins(pins)
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn maps_change_step_by_step(from in any_map(), target in any_map(), max_step in 1000..SLOTS) {
            let stays = |slot: &u16| from.shard_of(*slot) == target.shard_of(*slot);
            let pinned = from.layout.pins.iter().chain(&target.layout.pins);
            let staying: Vec<u16> = pinned.map(|(slot, _)| *slot).filter(stays).collect();
            let mut at = from.clone();
            for _ in 0..=SLOTS / max_step + 6 {
                let next = at.towards(&target, max_step);
                for shard in 0..6 {
                    let handed = at.handovers(shard, &next).into_iter().flat_map(|SlotHandover { slots, to }| slots.map(move |slot| (slot, to)));
                    let own = at.slots_of(shard);
                    let leaving: Vec<_> = own.iter().map(|slot| (slot, next.shard_of(slot))).filter(|(_, to)| *to != shard).collect();
                    prop_assert!(leaving.len() <= 2 * usize::from(max_step));
                    prop_assert_eq!(handed.collect::<Vec<_>>(), leaving);
                }
                prop_assert!(staying.iter().all(|slot| next.shard_of(*slot) == from.shard_of(*slot)));
                at = next;
            }
            prop_assert_eq!(at, target);
        }
    }
}
