//! The locations of the values that a write changes. A path can select millions, so each takes only a few bytes.

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::{MAX_UNCOUNTED_MATCHES, PerMatch};
use crate::types::json::path::{Budget, Overrun, Path};
use crate::types::json::{Entries, Json, Location};

/// The [`Match::container`] of the root.
const NO_CONTAINER: u32 = u32::MAX;
/// The work for putting one value in document order.
const STEPS_PER_SORTED_MATCH: usize = 6;

/// A selected value.
#[derive(Clone, Copy)]
pub(super) struct Match {
    /// The offset in [`Containers`] of the array or object around the value.
    container: u32,
    position: u32,
    /// The number of values that were selected before this one.
    pub number: u32,
}

/// The locations of arrays and objects, each after its length. Consecutive matches in one container share its location.
#[derive(Default)]
struct Containers(SmallVec<u32, 8>);

impl Containers {
    /// Adds a location, and returns its offset.
    #[inline]
    fn add(&mut self, location: &[u32]) -> u32 {
        let offset = self.0.len() as u32;
        self.0.push(location.len() as u32);
        location.iter().for_each(|position| self.0.push(*position));
        offset
    }

    #[inline]
    fn around(&self, found: &Match) -> Option<&[u32]> {
        let (len, rest) = self.0.get(found.container as usize..)?.split_first()?;
        Some(&rest[..*len as usize])
    }

    fn positions(&self, found: &Match) -> impl Iterator<Item = u32> {
        let around = self.around(found);
        around.unwrap_or_default().iter().copied().chain(around.map(|_| found.position))
    }

    fn compare(&self, a: &Match, b: &Match) -> Ordering {
        if a.container == b.container { a.position.cmp(&b.position) } else { self.positions(a).cmp(self.positions(b)) }
    }

    /// Returns whether `inner` is the same value as `outer`, or lies within it.
    fn is_within(&self, inner: &Match, outer: &Match) -> bool {
        let mut inner = self.positions(inner);
        self.positions(outer).all(|position| inner.next() == Some(position))
    }
}

/// Selected values of one document.
#[derive(Default)]
pub(super) struct Selection {
    matches: PerMatch<Match>,
    containers: Containers,
    /// Whether a value was added that does not come after the end of the one before it. Most paths select none.
    is_tangled: bool,
}

/// The first selected values, by [`Match::number`]. They save a second lookup while the document is unchanged.
pub(super) type Values<'a> = PerMatch<Json<'a>>;

impl Selection {
    /// Returns the values that `path` selects and `is_wanted` accepts, in document order.
    #[inline]
    pub(super) fn of<'a>(
        path: &Path<'_>,
        root: Json<'a>,
        budget: &mut Budget,
        is_wanted: fn(Json<'_>) -> bool,
    ) -> Result<(Selection, Values<'a>), Overrun> {
        let (mut selection, mut values, mut count) = (Selection::default(), Values::new(), 0);
        let (mut latest_container, mut words) = (Location::new(), 0);
        path.select(root, budget, |value, location| {
            if is_wanted(value) {
                count += 1;
                let container = &location[..location.len().saturating_sub(1)];
                if count <= MAX_UNCOUNTED_MATCHES && selection.containers.0.len() <= MAX_UNCOUNTED_MATCHES {
                    selection.push(location);
                    values.push(value);
                } else if words == 0 || *container != *latest_container {
                    latest_container = Location::from(container);
                    words += location.len();
                }
            }
            true
        })?;
        if count > selection.matches.len() {
            words += selection.containers.0.len();
            budget.spend_on_memory(words * size_of::<u32>())?;
            if count.max(words) >= NO_CONTAINER as usize {
                return Err(Overrun::Matches);
            }
            let containers = Containers(SmallVec::with_capacity(words));
            selection = Selection { matches: PerMatch::with_capacity(count), containers, is_tangled: false };
            path.select(root, &mut { Budget::UNLIMITED }, |value, location| {
                if is_wanted(value) {
                    selection.push(location);
                }
                true
            })?;
        }
        selection.sort(budget)?;
        Ok((selection, values))
    }

    /// Adds a value. Call [`Selection::sort`] after the last one.
    #[inline]
    pub(super) fn push(&mut self, location: &[u32]) {
        let mut shared = None;
        if let Some(last) = self.matches.last() {
            let around = self.containers.around(last).unwrap_or_default();
            let common = around.iter().zip(location).take_while(|(a, b)| a == b).count();
            let follows = location.get(common) > around.get(common).or(Some(&last.position));
            self.is_tangled |= !follows || last.container == NO_CONTAINER;
            let is_sibling = common == around.len() && location.len() == common + 1 && last.container != NO_CONTAINER;
            shared = is_sibling.then_some(last.container);
        }
        let (container, position) = match location.split_last() {
            None => (NO_CONTAINER, 0),
            Some((position, around)) => (shared.unwrap_or_else(|| self.containers.add(around)), *position),
        };
        self.matches.push(Match { container, position, number: self.matches.len() as u32 });
    }

    #[inline]
    pub(super) fn sort(&mut self, budget: &mut Budget) -> Result<(), Overrun> {
        if self.is_tangled && !self.matches.is_sorted_by(|a, b| self.containers.compare(a, b).is_le()) {
            budget.spend(self.matches.len() * STEPS_PER_SORTED_MATCH)?;
            self.matches.sort_by(|a, b| self.containers.compare(a, b));
        }
        Ok(())
    }

    #[inline]
    pub(super) fn matches(&self) -> &[Match] {
        &self.matches
    }

    #[inline(always)]
    pub(super) fn location(&self, found: &Match) -> Location {
        let mut location = Location::new();
        if let Some(around) = self.containers.around(found) {
            around.iter().for_each(|position| location.push(*position));
            location.push(found.position);
        }
        location
    }

    /// Removes the values that repeat another one or lie within it.
    pub(super) fn keep_outermost(&mut self) {
        if self.is_tangled {
            self.matches.dedup_by(|later, earlier| self.containers.is_within(later, earlier));
        }
    }

    /// Returns whether a value repeats another one or lies within it.
    pub(super) fn overlaps(&self) -> bool {
        self.is_tangled && self.matches.windows(2).any(|pair| self.containers.is_within(&pair[1], &pair[0]))
    }

    /// Divides the values into passes without overlaps, or returns `None` if that takes more than `max_passes`. As in
    /// Redis, a value is changed before those around it, and once for each time that it is selected.
    pub(super) fn passes(&self, max_passes: usize) -> Option<impl Iterator<Item = Vec<Match>>> {
        let mut passes: BTreeMap<_, Vec<Match>> = BTreeMap::new();
        for same in self.matches.chunk_by(|a, b| self.containers.compare(a, b).is_eq()) {
            let depth = self.containers.positions(&same[0]).count();
            for (repetition, found) in same.iter().enumerate() {
                passes.entry((Reverse(depth), repetition)).or_default().push(*found);
                if passes.len() > max_passes {
                    return None;
                }
            }
        }
        Some(passes.into_values())
    }
}

/// Returns a function that finds the values at ascending locations, in one pass over `root`.
pub(super) fn cursor<'a>(root: Json<'a>) -> impl FnMut(&[u32]) -> Option<Json<'a>> {
    /// Beyond this distance, searching for an entry is faster than passing over those before it.
    const MAX_PASSED_ENTRIES: u32 = 256;
    // For each level of the latest location: the position, the value there, and the entries after it.
    let mut levels: SmallVec<(u32, Json<'a>, Entries<'a>), 4> = SmallVec::new();
    move |location| {
        let mut value = root;
        for (depth, &position) in location.iter().enumerate() {
            value = match levels.get_mut(depth) {
                Some((latest, entry, _)) if *latest == position => *entry,
                Some((latest, entry, entries)) if position.wrapping_sub(*latest) <= MAX_PASSED_ENTRIES => {
                    let next = entries.nth((position - *latest - 1) as usize)?.1;
                    (*latest, *entry) = (position, next);
                    levels.truncate(depth + 1);
                    next
                }
                Some(_) | None => {
                    let mut entries = value.entries_from(position as usize);
                    let entry = entries.next()?.1;
                    levels.truncate(depth);
                    levels.push((position, entry, entries));
                    entry
                }
            };
        }
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_tangled_locations_need_sorting(mut locations in vec(vec(0..3u32, 0..4), 0..5)) {
            let mut selection = Selection::default();
            locations.iter().for_each(|location| selection.push(location));
            prop_assert_eq!(selection.is_tangled, !locations.is_sorted_by(|a, b| a < b && !b.starts_with(a)));

            selection.sort(&mut { Budget::UNLIMITED }).unwrap();
            locations.sort();
            prop_assert_eq!(selection.overlaps(), locations.windows(2).any(|pair| pair[1].starts_with(&pair[0])));

            selection.keep_outermost();
            locations.dedup_by(|later, earlier| later.starts_with(earlier));
            let kept: Vec<_> = selection.matches().iter().map(|found| selection.location(found).to_vec()).collect();
            prop_assert_eq!(kept, locations);
        }
    }
}
