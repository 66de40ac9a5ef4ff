//! Divides slots among groups so that all have about the same bytes. Groups are given by their index. Does no I/O.
//!
//! Large slots are spread first, one by one. Runs of small slots then fill the groups up to a common level.
//!
//! Invariants
//! - The fullest group of the result has no more than the fullest before, and the emptiest has no less.
//! - Levelling the result changes nothing.
//! - Every step lowers a sum of squared bytes per group, so every loop ends.

use std::cmp::Reverse;

use crate::base::sort::IndirectSort;

/// Slots move only if a group is further than this from the mean.
const TRIGGER_PERCENT: u64 = 5;
/// A division counts as even if no group is further than this from the mean.
pub(super) const EVEN_PERCENT: u64 = 10;
/// The precision, as a share of the mean. A slot with more bytes is *large*.
const GRAIN_PERCENT: u64 = 2;

#[derive(Clone)]
pub(super) struct Division<'a> {
    /// The bytes and the group of each slot.
    bytes: &'a [u64],
    owners: Vec<usize>,
    /// The bytes of each group.
    loads: Vec<u64>,
    mean: u64,
    grain: u64,
}

impl<'a> Division<'a> {
    pub(super) fn new(bytes: &'a [u64], owners: Vec<usize>, groups: usize) -> Division<'a> {
        let mut loads = vec![0; groups];
        for (owner, bytes) in owners.iter().zip(bytes) {
            loads[*owner] += bytes;
        }
        let mean = bytes.iter().sum::<u64>() / groups as u64;
        Division { bytes, owners, loads, mean, grain: mean * GRAIN_PERCENT / 100 }
    }

    pub(super) fn owners(&self) -> &[usize] {
        &self.owners
    }

    /// Returns `None` if the division is even, or else the largest slot of the group with the most in large slots.
    pub(super) fn obstacle(&self) -> Option<usize> {
        let slots = self.large_slots().into_iter().max_by_key(|slots| self.sum(slots))?;
        slots.into_iter().max_by_key(|slot| self.bytes[*slot]).filter(|_| !self.is_within(EVEN_PERCENT))
    }

    pub(super) fn level(&mut self) {
        while !self.is_within(TRIGGER_PERCENT) {
            let candidates = [self.clone().spread_large().pour_small(), self.clone().pour_small()];
            let Some(better) = candidates.into_iter().find(|it| it.improves_on(self)) else { return };
            *self = better;
        }
    }

    fn is_within(&self, percent: u64) -> bool {
        self.loads.iter().all(|load| load.abs_diff(self.mean) * 100 <= self.mean * percent)
    }

    /// Whether this division is no worse at either end, and better by enough to be worth a transfer.
    fn improves_on(&self, other: &Division<'_>) -> bool {
        let sorted = |it: &Division<'_>| it.by_load().into_iter().map(|group| it.loads[group]).collect::<Vec<_>>();
        let squares = |loads: &[u64]| loads.iter().map(|load| u128::from(*load).pow(2)).sum::<u128>();
        let (new, old) = (sorted(self), sorted(other));
        new.first() >= old.first()
            && new.last() <= old.last()
            && squares(&new) < squares(&old)
            && new.iter().zip(&old).any(|(new, old)| new.abs_diff(*old) > self.grain)
    }

    /// Relieves the groups whose large slots alone exceed the level.
    fn spread_large(mut self) -> Self {
        loop {
            let (large, order) = (self.large_slots(), self.by_load());
            let limit = self.common_level(&large) + self.grain;
            let sources = order.iter().rev().filter(|group| self.sum(&large[**group]) > limit);
            let mut pairs = sources.flat_map(|from| order.iter().map(move |to| (*from, *to)));
            let found = pairs.find_map(|(from, to)| Some((from, to, self.exchange(&large[from], &large[to])?)));
            let Some((from, to, (given, taken))) = found else { return self };
            self.give(given, to);
            if let Some(taken) = taken {
                self.give(taken, from);
            }
        }
    }

    /// Returns the slot of `more` whose move to `less` best narrows their gap, or else the best two slots to swap.
    fn exchange(&self, more: &[usize], less: &[usize]) -> Option<(usize, Option<usize>)> {
        let gap = self.sum(more).checked_sub(self.sum(less))?;
        let gain = |&(given, taken): &(usize, Option<usize>)| {
            let net = self.bytes[given].saturating_sub(taken.map_or(0, |slot| self.bytes[slot]));
            net.min(gap.saturating_sub(net))
        };
        let is_useful = |exchange: &(usize, Option<usize>)| gain(exchange) > self.grain / 2;
        let moves = more.iter().map(|given| (*given, None));
        let swaps = more.iter().flat_map(|given| less.iter().map(move |taken| (*given, Some(*taken))));
        moves.filter(is_useful).max_by_key(gain).or_else(|| swaps.filter(is_useful).max_by_key(gain))
    }

    /// Moves runs of small slots from the fullest group that has any to the emptiest, until those are a grain apart.
    fn pour_small(mut self) -> Self {
        let large = self.large_slots();
        let level = self.common_level(&large);
        while let order = self.by_load()
            && let Some(&from) = order.iter().rfind(|group| self.loads[**group] > self.sum(&large[**group]))
            && let Some(&to) = order.first()
            && self.loads[from] > self.loads[to] + self.grain
        {
            let floor = level.max(self.sum(&large[from]));
            let mut due = self.loads[from].saturating_sub(floor).min(level.saturating_sub(self.loads[to])).max(1);
            for (slot, &bytes) in self.bytes.iter().enumerate() {
                if self.owners[slot] != from || bytes > self.grain {
                    continue;
                } else if due == 0 || self.loads[to] + bytes >= self.loads[from] {
                    break;
                }
                self.give(slot, to);
                due = due.saturating_sub(bytes);
            }
        }
        self
    }

    /// Returns the bytes up to which the small slots can fill all groups, if the `large` ones stay.
    fn common_level(&self, large: &[Vec<usize>]) -> u64 {
        let mut fixed: Vec<u64> = large.iter().map(|slots| self.sum(slots)).collect();
        fixed.indirect_sort_by_key(|bytes| Reverse(*bytes));
        let mut rest: u64 = self.loads.iter().sum();
        let mut sharers = fixed.len() as u64;
        for bytes in fixed {
            if bytes > rest / sharers {
                rest -= bytes;
                sharers -= 1;
            }
        }
        rest / sharers
    }

    /// Returns the large slots of each group.
    fn large_slots(&self) -> Vec<Vec<usize>> {
        let mut large = vec![Vec::new(); self.loads.len()];
        for slot in (0..self.bytes.len()).filter(|slot| self.bytes[*slot] > self.grain) {
            large[self.owners[slot]].push(slot);
        }
        large
    }

    /// Returns the groups, the emptiest first.
    fn by_load(&self) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.loads.len()).collect();
        order.indirect_sort_by_key(|group| self.loads[*group]);
        order
    }

    fn sum(&self, slots: &[usize]) -> u64 {
        slots.iter().map(|slot| self.bytes[*slot]).sum()
    }

    fn give(&mut self, slot: usize, to: usize) {
        self.loads[self.owners[slot]] -= self.bytes[slot];
        self.loads[to] += self.bytes[slot];
        self.owners[slot] = to;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::groups::MAX_RANGES;
    use crate::types::rng::Rng;

    const SLOTS: usize = crate::slots::SLOTS as usize;

    /// Returns the slots' bytes for plain keys, hash tags and large keys. Each kind may be absent or crowded together.
    fn random_bytes(rng: &mut Rng) -> Vec<u64> {
        let mut bytes = vec![0; SLOTS];
        for (max_count, max_bytes) in [(30_000, 2000), (300, 500_000), (20, 20_000_000)] {
            let (first, span) = (rng.below(SLOTS), SLOTS >> rng.below(4));
            for _ in 0..rng.below(max_count) * rng.below(3) {
                bytes[(first + rng.below(span)) % SLOTS] += 1 + rng.below(max_bytes) as u64;
            }
        }
        bytes
    }

    #[test]
    fn random_layouts_end_even_or_name_a_slot_and_then_stay() {
        for seed in 0..100 {
            let mut rng = Rng::new(seed);
            let (groups, bytes) = (2 + rng.below(7), random_bytes(&mut rng));
            let runs: Vec<usize> = (0..1 + rng.below(30)).map(|_| rng.below(groups)).collect();
            let before =
                Division::new(&bytes, (0..SLOTS).map(|slot| runs[slot * runs.len() / SLOTS]).collect(), groups);
            let mut planned = before.clone();
            planned.level();

            let mut after = Division::new(&bytes, planned.owners.clone(), groups);
            let (least, most) = (*after.loads.iter().min().unwrap(), *after.loads.iter().max().unwrap());
            assert!(before.loads.iter().any(|load| *load >= most), "seed {seed}");
            assert!(before.loads.iter().any(|load| *load <= least), "seed {seed}");
            match after.obstacle() {
                None => assert!(after.is_within(EVEN_PERCENT), "seed {seed}"),
                Some(slot) => assert!(least + bytes[slot] + 2 * after.grain >= most, "seed {seed}: {slot} could move"),
            }
            assert!(after.owners.chunk_by(|a, b| a == b).count() < MAX_RANGES, "seed {seed}");
            after.level();
            assert!(after.owners == planned.owners, "seed {seed}");
        }
    }

    #[test]
    fn small_slots_make_room_for_a_large_one() {
        let bytes = [vec![600, 600], vec![1; 800]].concat();
        let mut division = Division::new(&bytes, [vec![0; 2], vec![1; 800]].concat(), 2);
        division.level();
        assert_eq!(division.loads, [1000, 1000]);
    }

    #[test]
    fn a_slot_above_the_mean_stays_and_the_other_groups_share_the_rest() {
        let bytes = [vec![1; 400], vec![900]].concat();
        let mut division = Division::new(&bytes, vec![0; 401], 3);
        division.level();
        assert_eq!((division.obstacle(), division.loads), (Some(400), vec![900, 200, 200]));
    }
}
