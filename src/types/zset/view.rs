//! A read-only view of a sorted set in either encoding.

use std::ops::{ControlFlow, Range};

use super::{LexBound, ScoreBound, Zset, compact};
use crate::types::packed::Item;

/// The order of iteration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Ascending,
    Descending,
}

/// A borrowed sorted set in either encoding. Ranks always count from the lowest element, whatever the direction.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ZsetRef<'a> {
    Compact(&'a [u8]),
    Full(&'a Zset),
}

impl<'a> ZsetRef<'a> {
    #[inline]
    pub(crate) fn len(self) -> usize {
        match self {
            Self::Compact(run) => compact::len(run),
            Self::Full(set) => set.len(),
        }
    }

    #[inline]
    pub(crate) fn score(self, name: &[u8]) -> Option<f64> {
        match self {
            Self::Compact(run) => compact::find(run, name).map(|(_, score)| score),
            Self::Full(set) => set.score(name),
        }
    }

    /// Returns the rank and score of `name`.
    #[inline]
    pub(crate) fn rank(self, name: &[u8]) -> Option<(usize, f64)> {
        match self {
            Self::Compact(run) => compact::find(run, name),
            Self::Full(set) => set.rank(name),
        }
    }

    /// Returns the name and score at `rank`.
    pub(crate) fn get(self, rank: usize) -> Option<(Item<'a>, f64)> {
        match self {
            Self::Compact(run) => compact::get(run, rank).map(|entry| (entry.name, entry.score)),
            Self::Full(set) => set.get(rank).map(|element| (Item::Str(element.name()), element.score())),
        }
    }

    /// Returns the ranks of the elements between two scores.
    pub(crate) fn score_range(self, min: ScoreBound, max: ScoreBound) -> Range<usize> {
        match self {
            Self::Compact(run) => compact::score_range(run, min, max),
            Self::Full(set) => set.score_range(min, max),
        }
    }

    /// Returns the ranks of the elements between two names. `direction` matters only if scores differ.
    pub(crate) fn lex_range(self, min: LexBound<'_>, max: LexBound<'_>, direction: Direction) -> Range<usize> {
        match (self, direction) {
            (Self::Compact(run), Direction::Ascending) => compact::lex_range(run, min, max),
            (Self::Compact(run), Direction::Descending) => compact::lex_range_reversed(run, min, max),
            (Self::Full(set), _) => set.lex_range(min, max),
        }
    }

    /// Calls `each` with the name and score of the elements in `ranks`, ignoring ranks beyond the end. In the full
    /// encoding, every name is passed as `Item::Str`, including numeric names.
    pub(crate) fn for_each(self, ranks: Range<usize>, direction: Direction, mut each: impl FnMut(Item<'a>, f64)) {
        match (self, direction) {
            (Self::Compact(run), Direction::Ascending) => {
                compact::ascending(run, ranks).for_each(|entry| each(entry.name, entry.score));
            }
            (Self::Compact(run), Direction::Descending) => {
                compact::descending(run, ranks).for_each(|entry| each(entry.name, entry.score));
            }
            (Self::Full(set), Direction::Ascending) => {
                set.ascending(ranks).for_each(|element| each(Item::Str(element.name()), element.score()));
            }
            (Self::Full(set), Direction::Descending) => {
                set.descending(ranks).for_each(|element| each(Item::Str(element.name()), element.score()));
            }
        }
    }

    /// Calls `each` with names and scores in ascending order, starting at the score `min`, until `each` returns
    /// `Break`.
    pub(crate) fn for_each_from(self, min: ScoreBound, mut each: impl FnMut(Item<'a>, f64) -> ControlFlow<()>) {
        let ended = match self {
            Self::Compact(run) => {
                let ranks = compact::score_range(run, min, ScoreBound::Included(f64::INFINITY));
                compact::ascending(run, ranks).try_for_each(|entry| each(entry.name, entry.score))
            }
            Self::Full(set) => {
                set.ascending_from(min).try_for_each(|element| each(Item::Str(element.name()), element.score()))
            }
        };
        // It does not matter whether `each` stopped early or the elements ran out.
        let (ControlFlow::Continue(()) | ControlFlow::Break(())) = ended;
    }
}
