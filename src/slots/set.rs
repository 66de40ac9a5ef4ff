//! A set of slots, as a bitmap.

use std::fmt;
use std::ops::{Range, RangeInclusive};

use super::SLOTS;

const WORDS: usize = SLOTS as usize / 64;

/// A bitmap of slots. Every slot passed to its methods must be below [`SLOTS`].
#[derive(Clone, PartialEq, Eq)]
pub struct SlotSet(Box<[u64; WORDS]>);

impl Default for SlotSet {
    fn default() -> SlotSet {
        SlotSet(Box::new([0; WORDS]))
    }
}

impl SlotSet {
    #[inline]
    pub fn contains(&self, slot: u16) -> bool {
        self.0[usize::from(slot / 64)] >> (slot % 64) & 1 == 1
    }

    pub fn insert(&mut self, slot: u16) {
        self.0[usize::from(slot / 64)] |= 1 << (slot % 64);
    }

    /// Inserts the slots from `first` to `last`.
    pub(crate) fn insert_range(&mut self, first: u16, last: u16) {
        for word in first / 64..=last / 64 {
            let (low, high) = (first.max(word * 64) % 64, last.min(word * 64 + 63) % 64);
            self.0[usize::from(word)] |= u64::MAX << low & u64::MAX >> (63 - high);
        }
    }

    pub fn remove(&mut self, slot: u16) {
        self.0[usize::from(slot / 64)] &= !(1 << (slot % 64));
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    /// Returns the range from the first slot to the last, including any gaps.
    pub fn span(&self) -> Range<u16> {
        let used = || (0..SLOTS).step_by(64).zip(self.0.iter()).filter(|(_, word)| **word != 0);
        let start = used().next().map_or(0, |(first, word)| first + word.trailing_zeros() as u16);
        start..used().next_back().map_or(0, |(first, word)| first + 64 - word.leading_zeros() as u16)
    }

    /// Returns the first slot at or after `slot` that is not in the set, or [`SLOTS`].
    pub fn end_of_run(&self, slot: u16) -> u16 {
        let mut end = slot;
        while end < SLOTS && self.contains(end) {
            end += (self.0[usize::from(end / 64)] >> (end % 64)).trailing_ones() as u16;
        }
        end
    }

    pub fn union(&self, other: &SlotSet) -> SlotSet {
        SlotSet(Box::new(std::array::from_fn(|at| self.0[at] | other.0[at])))
    }

    pub fn intersection(&self, other: &SlotSet) -> SlotSet {
        SlotSet(Box::new(std::array::from_fn(|at| self.0[at] & other.0[at])))
    }

    pub fn difference(&self, other: &SlotSet) -> SlotSet {
        SlotSet(Box::new(std::array::from_fn(|at| self.0[at] & !other.0[at])))
    }

    /// Iterates over the slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        let used = (0..SLOTS).step_by(64).zip(self.0.iter()).filter(|(_, word)| **word != 0);
        used.flat_map(|(first, _)| first..first + 64).filter(|slot| self.contains(*slot))
    }

    /// Returns the maximal runs of consecutive slots, in ascending order.
    pub fn ranges(&self) -> impl Iterator<Item = RangeInclusive<u16>> {
        let mut next = 0;
        std::iter::from_fn(move || {
            while next < SLOTS && !self.contains(next) {
                next += ((self.0[usize::from(next / 64)] >> (next % 64)).trailing_zeros() as u16).min(64 - next % 64);
            }
            let first = next;
            next = self.end_of_run(first);
            (first < SLOTS).then(|| first..=next - 1)
        })
    }
}

impl Extend<u16> for SlotSet {
    fn extend<I: IntoIterator<Item = u16>>(&mut self, slots: I) {
        slots.into_iter().for_each(|slot| self.insert(slot));
    }
}

impl FromIterator<u16> for SlotSet {
    fn from_iter<I: IntoIterator<Item = u16>>(slots: I) -> SlotSet {
        let mut set = SlotSet::default();
        set.extend(slots);
        set
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.ranges()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_cross_words_and_reach_the_last_slot() {
        let mut set: SlotSet = (60..200).chain([0, SLOTS - 1]).collect();
        set.remove(128);
        assert_eq!(set.ranges().collect::<Vec<_>>(), [0..=0, 60..=127, 129..=199, 16383..=16383]);
        assert_eq!(set.len(), 141);
        assert_eq!([0, 1, 60, 130, 16383].map(|slot| set.end_of_run(slot)), [1, 1, 128, 200, SLOTS]);
        let ends: SlotSet = [0, SLOTS - 1].into_iter().collect();
        assert_eq!((set.span(), set.difference(&ends).span(), SlotSet::default().span()), (0..SLOTS, 60..200, 0..0));
        assert_eq!(set.difference(&ends).union(&ends), set);
    }
}
