//! Decides which slots move where. Groups are given by their index. Does no I/O.
//!
//! Invariants
//! - In one plan a slot moves at most once, and a group has at most one move to each other. Any order of them works.
//! - A group either gives or receives, so no fewer slots could move. Only levelling may exchange slots.

use std::collections::BTreeMap;

use super::level::Division;
use super::memory::Weights;
use super::view::View;
use crate::base::sort::IndirectSort;
use crate::cluster::groups::MAX_RANGES;
use crate::slots::{Ranges, SLOTS};

const ALL_SLOTS: usize = SLOTS as usize;

pub(super) struct Move {
    pub from: usize,
    pub to: usize,
    pub slots: Ranges,
    /// Whether the target already has the keys.
    pub keeps_keys: bool,
}

impl Move {
    pub(super) fn describe(&self, groups: &[View]) -> String {
        let (from, to) = (&groups[self.from].name, &groups[self.to].name);
        let note = if self.keeps_keys { ", which has their keys" } else { "" };
        format!("{} slots from '{from}' to '{to}'{note}:{}", self.slots.len(), self.slots)
    }
}

/// The slots of each group. A method that returns moves also applies them.
pub(super) struct Layout {
    names: Vec<String>,
    slots: Vec<Ranges>,
}

/// Whether `count` slots are an even share in a cluster of `groups`.
fn is_share(count: usize, groups: usize) -> bool {
    groups > 0 && (ALL_SLOTS / groups..=ALL_SLOTS.div_ceil(groups)).contains(&count)
}

impl Layout {
    pub(super) fn of(groups: &[View]) -> Layout {
        let slots = |group: &View| if group.is_in_cluster() { group.own.slots.clone() } else { Ranges::default() };
        Layout { names: groups.iter().map(|it| it.name.clone()).collect(), slots: groups.iter().map(slots).collect() }
    }

    pub(super) fn founded_by(mut self, first: usize) -> Layout {
        self.slots[first] = Ranges::all();
        self
    }

    pub(super) fn unowned(&self) -> usize {
        self.slots.iter().fold(Ranges::all(), |rest, slots| rest.without(slots)).len()
    }

    pub(super) fn is_even(&self) -> bool {
        self.slots.iter().all(|slots| is_share(slots.len(), self.slots.len()))
    }

    /// Whether a listed group has no slots, or has its part from only some groups of a cluster that was even without
    /// it. Any other uneven layout may be the operator's choice.
    pub(super) fn is_growing(&self, is_listed: impl Fn(usize) -> bool) -> bool {
        let (counts, groups) = (self.counts(), self.slots.len());
        let with_share = |among: usize| counts.iter().filter(|count| is_share(**count, among)).count();
        let lacks = |count: usize| {
            count == 0 || count < ALL_SLOTS / groups && with_share(groups) + with_share(groups - 1) == groups - 1
        };
        (0..groups).any(|group| is_listed(group) && lacks(counts[group]))
    }

    /// Brings the groups that may receive up to an even share, at the cost of the largest groups.
    pub(super) fn fill(&mut self, may_receive: impl Fn(usize) -> bool) -> Vec<Move> {
        let (mut counts, order) = (self.counts(), self.by_name());
        let sharers = order.iter().filter(|group| may_receive(**group) || counts[**group] > 0).count();
        while let Some(&to) = order.iter().filter(|group| may_receive(**group)).min_by_key(|group| counts[**group])
            && let Some(&from) = order.iter().max_by_key(|group| counts[**group])
            && counts[to] + 1 < counts[from]
            && counts[to] < ALL_SLOTS.div_ceil(sharers)
        {
            (counts[from], counts[to]) = (counts[from] - 1, counts[to] + 1);
        }
        self.resize(&counts)
    }

    /// Evens out the groups' bytes. The moves to the emptiest groups come first, so that the others gain room.
    pub(super) fn level(&mut self, weights: &Weights) -> Vec<Move> {
        let (before, order) = (self.division(weights), self.by_name());
        let loads: Vec<u64> = self.slots.iter().map(|slots| weights.of(slots)).collect();
        let mut after = before.clone();
        after.level();
        let mut pieces: BTreeMap<(usize, usize), Ranges> = BTreeMap::new();
        for (slot, (from, to)) in (0..SLOTS).zip(before.owners().iter().zip(after.owners())) {
            if from != to {
                pieces.entry((order[*from], order[*to])).or_default().insert(slot);
            }
        }
        let mut moves = Vec::new();
        for ((from, to), slots) in pieces {
            self.apply(&mut moves, Move { from, to, slots, keeps_keys: false });
        }
        moves.indirect_sort_by_key(|it| loads[it.to]);
        moves
    }

    /// Returns the slot that keeps a levelled layout from being even.
    pub(super) fn obstacle(&self, weights: &Weights) -> Option<u16> {
        self.division(weights).obstacle().map(|slot| slot as u16)
    }

    /// The result numbers the groups in the order of their names.
    fn division<'a>(&self, weights: &'a Weights) -> Division<'a> {
        let mut owners = vec![0; ALL_SLOTS];
        for (rank, group) in self.by_name().into_iter().enumerate() {
            self.slots[group].iter().for_each(|slot| owners[usize::from(slot)] = rank);
        }
        Division::new(weights.by_slot(), owners, self.slots.len())
    }

    /// Gives all slots of a group to the smallest other groups.
    pub(super) fn drain(&mut self, leaver: usize) -> Vec<Move> {
        let (mut counts, order) = (self.counts(), self.by_name());
        while counts[leaver] > 0
            && let Some(&to) = order.iter().filter(|group| **group != leaver).min_by_key(|group| counts[**group])
        {
            (counts[leaver], counts[to]) = (counts[leaver] - 1, counts[to] + 1);
        }
        self.resize(&counts)
    }

    /// Gives each group the slots in which it has keys, together with the empty slots after them.
    pub(super) fn follow_keys(&mut self, used: &[Ranges]) -> Result<Vec<Move>, String> {
        let mut wanted = vec![Ranges::default(); used.len()];
        let mut holder = (0..used.len()).min_by_key(|group| used[*group].iter().next().unwrap_or(SLOTS)).unwrap_or(0);
        for slot in 0..SLOTS {
            let mut holders = (0..used.len()).filter(|group| used[*group].contains(slot));
            holder = holders.next().unwrap_or(holder);
            if let Some(second) = holders.next() {
                let (a, b) = (&self.names[holder], &self.names[second]);
                return Err(format!(
                    "Groups '{a}' and '{b}' both have keys in slot {slot}. CLUSTER GETKEYSINSLOT lists them"
                ));
            }
            wanted[holder].insert(slot);
        }
        let mut moves = Vec::new();
        for (to, wanted) in wanted.iter().enumerate() {
            if !used[to].without(&self.slots[to]).is_empty() {
                for from in (0..used.len()).filter(|from| *from != to) {
                    let slots = wanted.intersection(&self.slots[from]);
                    self.apply(&mut moves, Move { from, to, slots, keeps_keys: true });
                }
            }
            if self.slots.iter().any(|slots| slots.pairs().len() > MAX_RANGES) {
                return Err(format!(
                    "The keys are too scattered: a group may have at most {MAX_RANGES} ranges of slots"
                ));
            }
        }
        Ok(moves)
    }

    fn counts(&self) -> Vec<usize> {
        self.slots.iter().map(Ranges::len).collect()
    }

    /// Ties are broken in this order, so that a plan does not depend on the node that the operator has named.
    fn by_name(&self) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.names.len()).collect();
        order.indirect_sort_by_key(|group| &self.names[*group]);
        order
    }

    fn resize(&mut self, wanted: &[usize]) -> Vec<Move> {
        let mut moves = Vec::new();
        while let Some(piece) = self.best_piece(wanted) {
            self.apply(&mut moves, piece);
        }
        moves
    }

    /// Returns the end of a range whose move towards the `wanted` counts leaves the fewest ranges.
    fn best_piece(&self, wanted: &[usize]) -> Option<Move> {
        let (counts, order) = (self.counts(), self.by_name());
        let mut best = None;
        for &from in order.iter().filter(|group| counts[**group] > wanted[**group]) {
            for &to in order.iter().rev().filter(|group| counts[**group] < wanted[**group]) {
                let most = (counts[from] - wanted[from]).min(wanted[to] - counts[to]) as u16;
                for &(start, end) in self.slots[from].pairs() {
                    let span = (end - start).min(most - 1);
                    for (first, last) in [(end - span, end), (start, start + span)] {
                        let neighbours = [first.wrapping_sub(1), last + 1].into_iter();
                        let joints = neighbours.filter(|slot| self.slots[to].contains(*slot)).count();
                        let score = (joints + usize::from(span == end - start), joints);
                        if best.is_none_or(|(highest, _, _, _)| score > highest) {
                            best = Some((score, from, to, (first, last)));
                        }
                    }
                }
            }
        }
        let (_, from, to, pair) = best?;
        Some(Move { from, to, slots: Ranges::from_valid_pairs(vec![pair])?, keeps_keys: false })
    }

    fn apply(&mut self, moves: &mut Vec<Move>, piece: Move) {
        self.slots[piece.from] = self.slots[piece.from].without(&piece.slots);
        self.slots[piece.to] = self.slots[piece.to].union(&piece.slots);
        match moves.iter_mut().find(|it| (it.from, it.to) == (piece.from, piece.to)) {
            Some(earlier) => earlier.slots = earlier.slots.union(&piece.slots),
            None if piece.slots.is_empty() => {}
            None => moves.push(piece),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges(pairs: &[(u16, u16)]) -> Ranges {
        Ranges::from_valid_pairs(pairs.to_vec()).unwrap()
    }

    fn founded(groups: usize) -> Layout {
        let names = (0..groups).map(|group| format!("g{group:03}")).collect();
        Layout { names, slots: vec![Ranges::default(); groups] }.founded_by(0)
    }

    fn even_and_one_new(groups: usize) -> Layout {
        let mut layout = founded(groups + 1);
        layout.fill(|group| group < groups);
        layout
    }

    #[test]
    fn a_new_cluster_has_one_range_per_group() {
        for groups in [1, 2, 3, 5, 7, 100] {
            let mut layout = founded(groups);
            assert_eq!(layout.fill(|_| true).len(), groups - 1);
            assert!(layout.is_even() && layout.unowned() == 0 && !layout.is_growing(|_| true));
            assert!(layout.slots.iter().all(|slots| slots.pairs().len() == 1));
            assert!(layout.fill(|_| true).is_empty());
        }
    }

    #[test]
    fn growing_moves_one_share_and_shrinking_restores_the_ranges() {
        for groups in 1..12 {
            let mut layout = even_and_one_new(groups);
            let before = layout.slots.clone();
            let moves = layout.fill(|group| group == groups);
            assert_eq!(moves.iter().map(|it| it.slots.len()).sum::<usize>(), ALL_SLOTS / (groups + 1));
            assert!(layout.is_even());
            layout.drain(groups);
            assert_eq!(layout.slots, before);
        }
    }

    #[test]
    fn an_interrupted_growth_differs_from_chosen_shares() {
        let mut layout = even_and_one_new(3);
        for piece in even_and_one_new(3).fill(|_| true) {
            assert!(layout.is_growing(|_| true) && !layout.is_growing(|group| group < 3));
            layout.apply(&mut Vec::new(), piece);
        }
        let slots = [(0, 8191), (8192, 12287), (12288, 16383)].map(|pair| ranges(&[pair])).to_vec();
        assert!(!Layout { slots, ..founded(3) }.is_growing(|_| true));
    }

    #[test]
    fn slots_follow_their_keys() {
        let (mut layout, used) = (founded(2), [ranges(&[(100, 100), (900, 900)]), ranges(&[(5, 7), (200, 200)])]);
        assert_eq!(layout.follow_keys(&used).unwrap().len(), 1);
        assert_eq!(layout.slots[1], ranges(&[(0, 99), (200, 899)]));
        assert!(layout.follow_keys(&used).unwrap().is_empty());
        let alternate = |first: u16| ranges(&(first..SLOTS).step_by(2).map(|slot| (slot, slot)).collect::<Vec<_>>());
        assert!(founded(2).follow_keys(&[alternate(0), alternate(1)]).is_err_and(|why| why.contains("scattered")));
    }
}
