//! Finds the values that a path selects, within a [`Budget`].

use std::cmp::Ordering;

use smallvec::SmallVec;

use super::budget::{Budget, Overrun};
use super::{Condition, Operand, Operator, Path, Segment, Selector};
use crate::types::json::{Json, Location, Type};

/// The deepest recursion. A path needs one level for each level of the document, and so does each filter in it.
const MAX_RECURSION: usize = 768;

/// The values of one side of a comparison that are kept in memory.
const MAX_KEPT_VALUES: usize = 16 << 10;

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

/// Receives each selected value, with the search that stands at it. Returns whether to continue.
type Found<'f, 'a> = &'f mut dyn FnMut(&mut Search<'a, '_>, Json<'a>) -> Result<bool, Overrun>;

impl Path<'_> {
    /// Calls `found` with each selected value and its location, in the order of Redis, while it returns true.
    pub(crate) fn select<'a>(
        &self,
        root: Json<'a>,
        budget: &mut Budget,
        mut found: impl FnMut(Json<'a>, &[u32]) -> bool,
    ) -> Result<(), Overrun> {
        select(&self.segments, root, budget, &mut |search, value| Ok(found(value, &search.location)))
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
    select(segments, root, budget, &mut |search, value| {
        first = Some((value, search.location.clone()));
        Ok(false)
    })?;
    Ok(first)
}

fn select<'a>(
    segments: &[Segment<'_>],
    root: Json<'a>,
    budget: &mut Budget,
    found: Found<'_, 'a>,
) -> Result<(), Overrun> {
    let mut search = Search { root, budget, location: Location::new(), filters: 0 };
    search.run(segments, root, found)
}

struct Search<'a, 'b> {
    root: Json<'a>,
    budget: &'b mut Budget,
    /// The location of the current value. Within a filter, only its length has a meaning.
    location: Location,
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
                self.budget.spend_on_match(self.location.len())?;
            }
            return if found(self, value)? { Ok(()) } else { Err(Stop::Enough) };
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
                let positions = self.position_of(*start, container)?..self.position_of(*end, container)?;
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
            self.budget.spend_on_text(name.escaped().len())?;
            if let Some((position, entry)) = container.member(name) {
                self.enter(position, entry, rest, found)?;
            }
        }
        for index in indexes {
            self.budget.spend_on_lookup(container)?;
            let position = self.position_of(*index, container)?;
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
            Condition::Exists(operand) => self.any(operand, value, |_, _| Ok(true)),
            // A comparison holds if it does for any two values of its operands, and `!=` is the negation of `==`.
            Condition::Compare(left, operator, right) => {
                let mut kept = SmallVec::<Json<'_>, 2>::new();
                let has_more = self.any(right, value, |_, b| {
                    kept.push(b);
                    Ok(kept.len() == MAX_KEPT_VALUES)
                })?;
                if has_more {
                    drop(kept);
                    return Ok(
                        self.holds_in_batches(left, *operator, right, value)? != (*operator == Operator::NotEqual)
                    );
                }
                let holds = self.any(left, value, |search, a| {
                    for b in &kept {
                        if search.holds(a, *operator, *b)? {
                            return Ok(true);
                        }
                    }
                    Ok(false)
                })?;
                Ok(holds != (*operator == Operator::NotEqual))
            }
        }
    }

    /// Compares with a right side that is too large to keep, and finds it again for each batch of the left side. The
    /// batches double, so that an early match stays cheap.
    #[cold]
    fn holds_in_batches(
        &mut self,
        left: &Operand<'_>,
        operator: Operator,
        right: &Operand<'_>,
        current: Json<'a>,
    ) -> Result<bool, Overrun> {
        let holds_for = |search: &mut Search<'a, '_>, batch: &[Json<'_>]| {
            search.any(right, current, |search, b| {
                for a in batch {
                    if search.holds(*a, operator, b)? {
                        return Ok(true);
                    }
                }
                Ok(false)
            })
        };
        let (mut batch, mut batch_len) = (Vec::new(), 1);
        let holds = self.any(left, current, |search, a| {
            batch.push(a);
            if batch.len() < batch_len {
                return Ok(false);
            }
            batch_len = MAX_KEPT_VALUES.min(2 * batch_len);
            holds_for(search, &std::mem::take(&mut batch))
        })?;
        Ok(holds || !batch.is_empty() && holds_for(self, &batch)?)
    }

    /// Returns whether `accepts` is true for any value of an operand in the test of `current`.
    fn any<'v>(
        &mut self,
        operand: &'v Operand<'_>,
        current: Json<'a>,
        mut accepts: impl FnMut(&mut Search<'a, '_>, Json<'v>) -> Result<bool, Overrun>,
    ) -> Result<bool, Overrun>
    where
        'a: 'v,
    {
        let (segments, start) = match operand {
            Operand::Literal(literal) => return accepts(self, literal.root()),
            Operand::Relative(segments) => (segments, current),
            Operand::Absolute(segments) => (segments, self.root),
        };
        let mut is_accepted = false;
        self.run(segments, start, &mut |search, value| {
            is_accepted = accepts(search, value)?;
            Ok(!is_accepted)
        })?;
        Ok(is_accepted)
    }

    /// Compares two values. For `!=`, it returns whether they are equal.
    fn holds(&mut self, a: Json<'_>, operator: Operator, b: Json<'_>) -> Result<bool, Overrun> {
        let is_text = (a.kind(), b.kind()) == (Type::String, Type::String);
        if is_text {
            self.budget.spend_on_text(a.text_len() + b.text_len())?;
        } else {
            self.budget.spend_on_comparison(a, b)?;
        }
        let order = || match (a.kind(), b.kind()) {
            (Type::Null, Type::Null) => Some(Ordering::Equal),
            (Type::Bool, Type::Bool) => a.as_bool().partial_cmp(&b.as_bool()),
            (Type::String, Type::String) => a.as_str().partial_cmp(&b.as_str()),
            _ => a.as_number()?.compare(b.as_number()?),
        };
        Ok(match operator {
            Operator::Equal | Operator::NotEqual if a.kind().is_container() => self.budget.equal(a, b)?,
            Operator::Equal | Operator::NotEqual => order() == Some(Ordering::Equal),
            Operator::Less => order().is_some_and(Ordering::is_lt),
            Operator::LessOrEqual => order().is_some_and(Ordering::is_le),
            Operator::Greater => order().is_some_and(Ordering::is_gt),
            Operator::GreaterOrEqual => order().is_some_and(Ordering::is_ge),
            Operator::Matches if !is_text => false,
            Operator::Matches => {
                let (text, pattern) = (a.as_str().unwrap_or_default(), b.as_str().unwrap_or_default());
                self.budget.is_match(&pattern, &text)?
            }
        })
    }

    /// Returns the position that an index names. A negative one counts from the end and, as in Redis, stops at the start.
    fn position_of(&mut self, index: i64, array: Json<'_>) -> Result<usize, Overrun> {
        if index >= 0 {
            return Ok(index as usize);
        }
        self.budget.spend_on_lookup(array)?;
        Ok(array.len().saturating_sub(index.unsigned_abs() as usize))
    }
}
