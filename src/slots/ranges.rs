//! A set of slots as a list of ranges: a few bytes for the usual node, where a bitmap takes 2 KB.
//!
//! Invariant: the ranges are sorted, lie below [`SLOTS`], and neither overlap nor touch. Equal sets are therefore equal
//! lists.

use super::{SLOTS, SlotSet};

const BITMAP_BYTES: usize = SLOTS as usize / 8;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ranges(Vec<(u16, u16)>);

impl Ranges {
    pub(crate) fn all() -> Ranges {
        Ranges(vec![(0, SLOTS - 1)])
    }

    /// Builds a set from pairs of first and last slot. Returns `None` unless the ranges are sorted, lie below
    /// [`SLOTS`], and neither overlap nor touch.
    pub(crate) fn from_valid_pairs(pairs: Vec<(u16, u16)>) -> Option<Ranges> {
        let is_valid = pairs.iter().all(|&(first, last)| first <= last && last < SLOTS)
            && pairs.windows(2).all(|two| two[0].1 + 1 < two[1].0);
        is_valid.then_some(Ranges(pairs))
    }

    /// Reads words of the form `SLOT` or `FIRST-LAST`, in any order.
    pub(crate) fn parse<'a>(words: impl IntoIterator<Item = &'a str>) -> Option<Ranges> {
        let mut slots = SlotSet::default();
        for word in words {
            let (first, last) = word.split_once('-').unwrap_or((word, word));
            let (first, last) = (first.parse().ok()?, last.parse().ok()?);
            (first <= last && last < SLOTS).then(|| slots.insert_range(first, last))?;
        }
        Some((&slots).into())
    }

    pub(crate) fn from_bitmap(bitmap: &[u8; BITMAP_BYTES]) -> Ranges {
        let mut pairs = Vec::new();
        let mut open = None;
        for (word, base) in bitmap.as_chunks::<8>().0.iter().zip((0..SLOTS).step_by(64)) {
            let word = u64::from_le_bytes(*word);
            // A bit for each slot that differs from the slot before it.
            let mut edges = word ^ (word << 1 | u64::from(open.is_some()));
            while edges != 0 {
                let slot = base + edges.trailing_zeros() as u16;
                match open.take() {
                    Some(first) => pairs.push((first, slot - 1)),
                    None => open = Some(slot),
                }
                edges &= edges - 1;
            }
        }
        pairs.extend(open.map(|first| (first, SLOTS - 1)));
        Ranges(pairs)
    }

    pub(crate) fn bitmap(&self) -> [u8; BITMAP_BYTES] {
        let mut bitmap = [0; BITMAP_BYTES];
        for &(first, last) in &self.0 {
            let (from, to) = (usize::from(first / 8), usize::from(last / 8));
            let (head, tail) = (0xff << (first % 8), 0xff >> (7 - last % 8));
            if from == to {
                bitmap[from] |= head & tail;
            } else {
                bitmap[from] |= head;
                bitmap[from + 1..to].fill(0xff);
                bitmap[to] |= tail;
            }
        }
        bitmap
    }

    /// Returns the first and last slot of each range.
    pub(crate) fn pairs(&self) -> &[(u16, u16)] {
        &self.0
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u16> + '_ {
        self.0.iter().flat_map(|&(first, last)| first..last + 1)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(|(first, last)| usize::from(last - first) + 1).sum()
    }

    /// Returns the index of the range that contains `slot`, or else of the first range after it.
    fn search(&self, slot: u16) -> Result<usize, usize> {
        let at = self.0.partition_point(|range| range.1 < slot);
        if self.0.get(at).is_some_and(|range| range.0 <= slot) { Ok(at) } else { Err(at) }
    }

    pub(crate) fn contains(&self, slot: u16) -> bool {
        self.search(slot).is_ok()
    }

    pub(crate) fn insert(&mut self, slot: u16) {
        debug_assert!(slot < SLOTS);
        let Err(at) = self.search(slot) else { return };
        let joins_previous = at > 0 && self.0[at - 1].1 + 1 == slot;
        let joins_next = self.0.get(at).is_some_and(|next| next.0 == slot + 1);
        match (joins_previous, joins_next) {
            (true, true) => self.0[at - 1].1 = self.0.remove(at).1,
            (true, false) => self.0[at - 1].1 = slot,
            (false, true) => self.0[at].0 = slot,
            (false, false) => self.0.insert(at, (slot, slot)),
        }
    }

    pub(crate) fn remove(&mut self, slot: u16) {
        let Ok(at) = self.search(slot) else { return };
        let (first, last) = self.0[at];
        match (first == slot, last == slot) {
            (true, true) => drop(self.0.remove(at)),
            (true, false) => self.0[at].0 += 1,
            (false, true) => self.0[at].1 -= 1,
            (false, false) => {
                self.0[at].1 = slot - 1;
                self.0.insert(at + 1, (slot + 1, last));
            }
        }
    }

    pub(crate) fn within(&self, bounds: &std::ops::Range<u16>) -> Ranges {
        let cut = self.0.iter().map(|&(first, last)| first.max(bounds.start)..(last + 1).min(bounds.end));
        Ranges(cut.filter(|range| !range.is_empty()).map(|range| (range.start, range.end - 1)).collect())
    }

    /// Returns the slots that are not in `other`. The cost depends on the number of ranges, not of slots.
    pub(crate) fn without(&self, other: &Ranges) -> Ranges {
        let mut rest = Vec::new();
        for &(mut first, last) in &self.0 {
            let (Ok(at) | Err(at)) = other.search(first);
            for hole in other.0[at..].iter().take_while(|hole| hole.0 <= last) {
                if first < hole.0 {
                    rest.push((first, hole.0 - 1));
                }
                first = hole.1 + 1;
            }
            if first <= last {
                rest.push((first, last));
            }
        }
        Ranges(rest)
    }

    pub(crate) fn intersection(&self, other: &Ranges) -> Ranges {
        self.without(&self.without(other))
    }

    pub(crate) fn union(&self, other: &Ranges) -> Ranges {
        Ranges::all().without(&Ranges::all().without(self).without(other))
    }
}

impl From<&SlotSet> for Ranges {
    fn from(slots: &SlotSet) -> Ranges {
        Ranges(slots.ranges().map(|range| range.into_inner()).collect())
    }
}

impl From<&Ranges> for SlotSet {
    fn from(ranges: &Ranges) -> SlotSet {
        let mut slots = SlotSet::default();
        ranges.0.iter().for_each(|&(first, last)| slots.insert_range(first, last));
        slots
    }
}

/// Formats the ranges as in CLUSTER NODES, each preceded by a space.
impl std::fmt::Display for Ranges {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(
            |(first, last)| if first == last { write!(f, " {first}") } else { write!(f, " {first}-{last}") },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::Topology;
    use crate::types::rng::Rng;

    /// Returns a set whose ranges begin and end around the bounds of words, in both forms.
    fn random_set(rng: &mut Rng) -> (Ranges, SlotSet) {
        const BOUNDS: [u16; 11] = [0, 1, 63, 64, 65, 127, 128, 320, SLOTS - 64, SLOTS - 1, SLOTS];
        let set: SlotSet = BOUNDS.windows(2).filter(|_| rng.below(2) == 0).flat_map(|two| two[0]..two[1]).collect();
        let mut ranges = Ranges::default();
        set.iter().for_each(|slot| ranges.insert(slot));
        (ranges, set)
    }

    #[test]
    fn ranges_bitmaps_and_topologies_agree() {
        let mut rng = Rng::new(1);
        for _ in 0..200 {
            let ((a, a_set), (b, b_set)) = (random_set(&mut rng), random_set(&mut rng));
            assert_eq!((&Ranges::from(&a_set), &SlotSet::from(&a), a.len()), (&a, &a_set, a_set.len()));
            assert_eq!(a.union(&b), Ranges::from(&a_set.union(&b_set)));
            assert_eq!(a.intersection(&b), Ranges::from(&a_set.intersection(&b_set)));
            assert_eq!(a.without(&b), Ranges::from(&a_set.difference(&b_set)));
            let owners = (0..SLOTS).map(|slot| u16::from(a_set.contains(slot))).collect();
            assert_eq!(Topology { owners, ..Topology::default() }.slots_of(1), a_set);
        }
    }
}
