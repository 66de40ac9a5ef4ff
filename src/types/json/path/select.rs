//! Finds the values that a path selects, within a budget.
//!
//! The budget counts steps of some tens of nanoseconds. It depends only on the path and on the document's text, so a
//! query that passes on one node passes on all.

use std::cmp::Ordering;

use smallvec::SmallVec;

use super::pattern::Patterns;
use super::{Condition, Operand, Operator, Path, Segment, Selector};
use crate::types::json::packed::TREE_FROM_BYTES;
use crate::types::json::{Json, Location, MAX_DEPTH, Type};

/// The steps that a command may take on any document: a few tenths of a second.
const BASE_STEPS: usize = 20_000_000;
/// The further steps per byte of the document, which allow several passes over it.
const STEPS_PER_BYTE: usize = 4;
/// The bytes that one step searches.
const SEARCHED_BYTES_PER_STEP: usize = 32;
/// The most values that a path may select. It bounds the memory of a command.
const MAX_MATCHES: usize = 5_000_000;
/// The deepest recursion. A path needs one level for each level of the document, and so does each filter in it.
const MAX_RECURSION: usize = 768;

/// The limit that a query exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overrun {
    Steps,
    Matches,
    Pattern,
}

impl std::fmt::Display for Overrun {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Overrun::Steps => f.write_str("the path needs too much work for a document of this size"),
            Overrun::Matches => write!(f, "a path may select at most {MAX_MATCHES} values"),
            Overrun::Pattern => f.write_str("the regular expression in the path is too large"),
        }
    }
}

/// The work that one command may still do on a document.
pub(crate) struct Budget {
    steps: usize,
    matches: usize,
}

impl Budget {
    /// For a command from a primary, which may have had no limit.
    pub(crate) const UNLIMITED: Budget = Budget { steps: usize::MAX, matches: usize::MAX };

    /// Returns the budget for a document and arguments that have `text_bytes` together.
    pub(crate) fn new(text_bytes: usize) -> Budget {
        Budget { steps: BASE_STEPS + STEPS_PER_BYTE * text_bytes, matches: MAX_MATCHES }
    }

    /// Extends the budget by one more document.
    pub(crate) fn allow(&mut self, text_bytes: usize) {
        self.steps = self.steps.saturating_add(STEPS_PER_BYTE * text_bytes);
    }

    /// Extends the budget by one more path, which is followed a few times to a single value.
    pub(crate) fn allow_lookups(&mut self, path: &Path<'_>) {
        self.allow(path.segments.len().min(MAX_DEPTH) * (2 + TREE_FROM_BYTES / SEARCHED_BYTES_PER_STEP));
    }

    #[inline]
    pub(crate) fn spend(&mut self, steps: usize) -> Result<(), Overrun> {
        self.steps = self.steps.checked_sub(steps).ok_or(Overrun::Steps)?;
        Ok(())
    }

    /// Pays for finding or counting the entries of `container`, which passes over one packed value or run.
    #[inline]
    pub(crate) fn spend_on_lookup(&mut self, container: Json<'_>) -> Result<(), Overrun> {
        self.spend(1 + container.text_len().min(TREE_FROM_BYTES) / SEARCHED_BYTES_PER_STEP)
    }

    /// Pays for comparing two values.
    pub(crate) fn spend_on_comparison(&mut self, a: Json<'_>, b: Json<'_>) -> Result<(), Overrun> {
        let (shorter, longer) = (a.text_len().min(b.text_len()), a.text_len().max(b.text_len()));
        self.spend(match a.kind() {
            kind if kind != b.kind() => 1,
            // Each member of one object is looked up in the other.
            Type::Array | Type::Object => shorter + longer.min(TREE_FROM_BYTES) / SEARCHED_BYTES_PER_STEP,
            _ => 1 + longer / SEARCHED_BYTES_PER_STEP,
        })
    }
}

/// Why a search ends early.
enum Stop {
    /// The caller needs no more values.
    Enough,
    Overrun(Overrun),
}

impl From<Overrun> for Stop {
    fn from(overrun: Overrun) -> Stop {
        Stop::Overrun(overrun)
    }
}

/// Receives each selected value and its location. Returns whether to continue.
type Found<'f, 'a> = &'f mut dyn FnMut(Json<'a>, &[u32]) -> bool;

impl Path<'_> {
    /// Calls `found` with each selected value and its location, in the order of Redis, while it returns true.
    pub(crate) fn select<'a>(
        &self,
        root: Json<'a>,
        budget: &mut Budget,
        mut found: impl FnMut(Json<'a>, &[u32]) -> bool,
    ) -> Result<(), Overrun> {
        select(&self.segments, root, budget, &mut found)
    }

    /// Returns the first selected value.
    pub(crate) fn first<'a>(&self, root: Json<'a>, budget: &mut Budget) -> Result<Option<Json<'a>>, Overrun> {
        Ok(first(&self.segments, root, budget)?.map(|(value, _)| value))
    }

    /// Returns the first value that the path selects without its last segment.
    pub(crate) fn parent<'a>(
        &self,
        root: Json<'a>,
        budget: &mut Budget,
    ) -> Result<Option<(Json<'a>, Location)>, Overrun> {
        first(&self.segments[..self.segments.len().saturating_sub(1)], root, budget)
    }
}

fn first<'a>(
    segments: &[Segment<'_>],
    root: Json<'a>,
    budget: &mut Budget,
) -> Result<Option<(Json<'a>, Location)>, Overrun> {
    let mut first = None;
    select(segments, root, budget, &mut |value, location| {
        first = Some((value, Location::from_slice(location)));
        false
    })?;
    Ok(first)
}

fn select<'a>(
    segments: &[Segment<'_>],
    root: Json<'a>,
    budget: &mut Budget,
    found: Found<'_, 'a>,
) -> Result<(), Overrun> {
    let mut search = Search { root, budget, location: Location::new(), patterns: Patterns::default(), filters: 0 };
    search.run(segments, root, found)
}

struct Search<'a, 'b> {
    root: Json<'a>,
    budget: &'b mut Budget,
    /// The location of the current value. Within a filter, only its length has a meaning.
    location: Location,
    patterns: Patterns,
    /// The number of filters that are being evaluated.
    filters: usize,
}

impl<'a> Search<'a, '_> {
    fn run(&mut self, segments: &[Segment<'_>], value: Json<'a>, found: Found<'_, 'a>) -> Result<(), Overrun> {
        match self.follow(segments, value, found) {
            Ok(()) | Err(Stop::Enough) => Ok(()),
            Err(Stop::Overrun(overrun)) => Err(overrun),
        }
    }

    /// Applies `segments` to `value`.
    fn follow(&mut self, segments: &[Segment<'_>], value: Json<'a>, found: Found<'_, 'a>) -> Result<(), Stop> {
        let Some((segment, rest)) = segments.split_first() else {
            if self.filters == 0 {
                self.budget.matches = self.budget.matches.checked_sub(1).ok_or(Overrun::Matches)?;
                self.budget.spend(self.location.len())?;
            }
            return if found(value, &self.location) { Ok(()) } else { Err(Stop::Enough) };
        };
        if !value.kind().is_container() {
            return Ok(());
        }
        self.apply(&segment.selector, rest, value, found)?;
        if segment.descends {
            for (position, (_, child)) in value.entries().enumerate() {
                self.enter(position, child, segments, found)?;
            }
        }
        Ok(())
    }

    /// Applies `segments` to the entry at `position` of the current value.
    #[inline]
    fn enter(
        &mut self,
        position: usize,
        entry: Json<'a>,
        segments: &[Segment<'_>],
        found: Found<'_, 'a>,
    ) -> Result<(), Stop> {
        self.budget.spend(1)?;
        if self.location.len() == MAX_RECURSION {
            return Err(Overrun::Steps.into());
        }
        self.location.push(position as u32);
        let result = self.follow(segments, entry, found);
        self.location.pop();
        result
    }

    /// Applies `rest` to the entries of `container` that `selector` selects.
    fn apply(
        &mut self,
        selector: &Selector<'_>,
        rest: &[Segment<'_>],
        container: Json<'a>,
        found: Found<'_, 'a>,
    ) -> Result<(), Stop> {
        let (names, indexes) = match (selector, container.kind()) {
            (Selector::Name(name), Type::Object) => (std::slice::from_ref(name), &[][..]),
            (Selector::Names(names), Type::Object) => (&names[..], &[][..]),
            (Selector::Index(index), Type::Array) => (&[][..], std::slice::from_ref(index)),
            (Selector::Indexes(indexes), Type::Array) => (&[][..], &indexes[..]),
            (Selector::Slice { start, end, step }, Type::Array) => {
                self.budget.spend_on_lookup(container)?;
                let positions = position_of(*start, container)..position_of(*end, container);
                for (position, (_, entry)) in positions.clone().zip(container.entries_from(positions.start)) {
                    self.budget.spend(1)?;
                    if (position - positions.start) % *step == 0 {
                        self.enter(position, entry, rest, found)?;
                    }
                }
                return Ok(());
            }
            (Selector::All | Selector::Filter(_), _) => {
                for (position, (_, entry)) in container.entries().enumerate() {
                    if !matches!(selector, Selector::Filter(condition) if !self.passes(condition, entry)?) {
                        self.enter(position, entry, rest, found)?;
                    }
                }
                return Ok(());
            }
            _ => return Ok(()),
        };
        for name in names {
            self.budget.spend_on_lookup(container)?;
            self.budget.spend(name.escaped().len() / SEARCHED_BYTES_PER_STEP)?;
            if let Some((position, entry)) = container.member(name) {
                self.enter(position, entry, rest, found)?;
            }
        }
        for index in indexes {
            self.budget.spend_on_lookup(container)?;
            let position = position_of(*index, container);
            if let Some(entry) = container.at(position) {
                self.enter(position, entry, rest, found)?;
            }
        }
        Ok(())
    }

    fn passes(&mut self, condition: &Condition<'_>, value: Json<'a>) -> Result<bool, Overrun> {
        self.filters += 1;
        let passes = self.test(condition, value);
        self.filters -= 1;
        passes
    }

    fn test(&mut self, condition: &Condition<'_>, value: Json<'a>) -> Result<bool, Overrun> {
        self.budget.spend(1)?;
        match condition {
            Condition::Any(parts) | Condition::All(parts) => {
                let decisive = matches!(condition, Condition::Any(_));
                for part in parts {
                    if self.test(part, value)? == decisive {
                        return Ok(decisive);
                    }
                }
                Ok(!decisive)
            }
            Condition::Exists(operand) => Ok(!self.values(operand, value, 1)?.is_empty()),
            // A comparison holds if it does for any two values of its operands, and `!=` is the negation of `==`.
            Condition::Compare(left, operator, right) => {
                let (left, right) = (self.values(left, value, MAX_MATCHES)?, self.values(right, value, MAX_MATCHES)?);
                for (a, b) in left.iter().flat_map(|a| right.iter().map(move |b| (*a, *b))) {
                    if self.holds(a, *operator, b)? {
                        return Ok(*operator != Operator::NotEqual);
                    }
                }
                if left.len().max(right.len()) == MAX_MATCHES {
                    return Err(Overrun::Matches);
                }
                Ok(*operator == Operator::NotEqual)
            }
        }
    }

    /// Returns up to `max` values of an operand in the test of `current`.
    fn values<'v>(
        &mut self,
        operand: &'v Operand<'_>,
        current: Json<'a>,
        max: usize,
    ) -> Result<SmallVec<[Json<'v>; 2]>, Overrun>
    where
        'a: 'v,
    {
        let mut values = SmallVec::new();
        let (segments, start) = match operand {
            Operand::Literal(literal) => return Ok(smallvec::smallvec![literal.root()]),
            Operand::Relative(segments) => (segments, current),
            Operand::Absolute(segments) => (segments, self.root),
        };
        self.run(segments, start, &mut |value, _| {
            values.push(value);
            values.len() < max
        })?;
        Ok(values)
    }

    /// Compares two values. For `!=`, it returns whether they are equal.
    fn holds(&mut self, a: Json<'_>, operator: Operator, b: Json<'_>) -> Result<bool, Overrun> {
        self.budget.spend_on_comparison(a, b)?;
        let order = || match (a.kind(), b.kind()) {
            (Type::Null, Type::Null) => Some(Ordering::Equal),
            (Type::Bool, Type::Bool) => a.as_bool().partial_cmp(&b.as_bool()),
            (Type::String, Type::String) => a.as_str().partial_cmp(&b.as_str()),
            _ => a.as_number()?.compare(b.as_number()?),
        };
        Ok(match operator {
            Operator::Equal | Operator::NotEqual if a.kind().is_container() => a.equals(b),
            Operator::Equal | Operator::NotEqual => order() == Some(Ordering::Equal),
            Operator::Less => order().is_some_and(Ordering::is_lt),
            Operator::LessOrEqual => order().is_some_and(Ordering::is_le),
            Operator::Greater => order().is_some_and(Ordering::is_gt),
            Operator::GreaterOrEqual => order().is_some_and(Ordering::is_ge),
            Operator::Matches if (a.kind(), b.kind()) != (Type::String, Type::String) => false,
            Operator::Matches => {
                let (text, pattern) = (a.as_str().unwrap_or_default(), b.as_str().unwrap_or_default());
                self.patterns.is_match(&pattern, &text, self.budget)?
            }
        })
    }
}

/// Returns the position that an index names. A negative one counts from the end and, as in Redis, stops at the start.
fn position_of(index: i64, array: Json<'_>) -> usize {
    if index < 0 { array.len().saturating_sub(index.unsigned_abs() as usize) } else { index as usize }
}
