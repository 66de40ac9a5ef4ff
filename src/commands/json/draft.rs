//! How a write command changes a document: it decides on all edits first, so that an error leaves the key as it was.

use std::cmp::Reverse;

use super::{Limits, NO_KEY, PerMatch, WRONG_KEY_TYPE, parse_path};
use crate::commands::room::{Room, Tally};
use crate::commands::{Ctx, Error};
use crate::keyspace::{EventClass, WrongType};
use crate::types::json::path::{Budget, Path};
use crate::types::json::{Document, Edits, Json, Location};
use crate::types::value::CollectionMut;

/// The most passes over a document for a path that selects values twice, or within each other.
const MAX_PASSES: usize = 1024;

/// A selected value with its location.
pub(super) type Match<'a> = (Json<'a>, Location);

/// A document that a command is changing.
pub(super) struct Draft<'k> {
    state: State<'k>,
    is_changed: bool,
    pub limits: Limits,
    tally: Tally,
}

enum State<'k> {
    /// The stored value, if it is packed. An edit copies it.
    Packed(&'k [u8]),
    /// The stored value, if it is large. An edit changes it in place.
    Stored(&'k mut Document),
    /// A copy that replaces the stored value if the command succeeds.
    Copy(Document),
}

/// What remains to be done for a [`Draft`], once it no longer borrows the keyspace.
#[must_use]
pub(super) enum Change {
    None,
    InPlace,
    Store(Document),
    Remove,
}

impl<'k> Draft<'k> {
    /// Returns the document at `key`, if there is one.
    pub(super) fn open(ctx: &'k mut Ctx<'_>, key: &[u8], limits: Limits) -> Result<Option<Draft<'k>>, Error> {
        let tally = Tally::new(Room::of(ctx), limits.request_bytes);
        let stored = ctx.keys.collection_for_write::<Document>(key).map_err(|WrongType| WRONG_KEY_TYPE)?;
        let state = stored.map(|stored| match stored {
            CollectionMut::Packed(bytes) => State::Packed(bytes),
            CollectionMut::Full(document) => State::Stored(document),
        });
        Ok(state.map(|state| {
            let mut draft = Draft { state, is_changed: false, limits, tally };
            draft.tally.include(draft.root().text_len());
            draft
        }))
    }

    /// Returns a draft that replaces the stored value with `document`. The caller must [`admit`] its edits.
    pub(super) fn new(document: Document, limits: Limits) -> Draft<'static> {
        Draft { state: State::Copy(document), is_changed: true, limits, tally: Tally::new(Room::Unlimited, 0) }
    }

    pub(super) fn root(&self) -> Json<'_> {
        match &self.state {
            State::Packed(bytes) => Json::Packed(bytes),
            State::Stored(document) => document.root(),
            State::Copy(document) => document.root(),
        }
    }

    pub(super) fn budget(&self) -> Budget {
        self.limits.budget(self.root().text_len())
    }

    /// Applies edits. Only a copy may take more than one call, because the stored value cannot be restored.
    pub(super) fn apply(&mut self, edits: Edits<'_>) -> Result<(), Error> {
        if edits.is_empty() {
            return Ok(());
        }
        admit(&mut self.tally, &edits)?;
        match &mut self.state {
            State::Stored(document) => edits.apply(document)?,
            State::Copy(document) => edits.apply(document)?,
            State::Packed(bytes) => self.state = State::Copy(edits.applied_to(bytes)?),
        }
        self.is_changed = true;
        Ok(())
    }

    pub(super) fn finish(self) -> Change {
        match self.state {
            _ if !self.is_changed => Change::None,
            State::Packed(_) => Change::None,
            State::Stored(document) if document.as_packed().is_some() => Change::Store(document.clone()),
            State::Stored(_) => Change::InPlace,
            State::Copy(document) => Change::Store(document),
        }
    }

    /// Returns the values that `path` selects.
    pub(super) fn matches(&self, path: &Path<'_>, budget: &mut Budget) -> Result<PerMatch<Match<'_>>, Error> {
        let mut matches = PerMatch::new();
        path.select(self.root(), budget, |value, location| {
            matches.push((value, Location::from_slice(location)));
            true
        })?;
        Ok(matches)
    }

    /// Calls `decide` for each value that `path` selects, applies its edits, and returns its results. Returns `None` for
    /// a value that it left out.
    pub(super) fn update_each<'e, R>(
        &mut self,
        path: &Path<'_>,
        mut decide: impl FnMut(Json<'_>, &[u32], &mut Edits<'e>, &mut Budget) -> Result<Option<R>, Error>,
    ) -> Result<PerMatch<Option<R>>, Error> {
        let mut budget = self.budget();
        let matches = self.matches(path, &mut budget)?;
        let Some(order) = order_of_passes(&matches) else {
            let mut edits = Edits::default();
            let results =
                matches.into_iter().map(|(value, location)| decide(value, &location, &mut edits, &mut budget));
            let results = results.collect::<Result<_, _>>()?;
            return self.apply(edits).map(|()| results);
        };

        let locations: Vec<Location> = matches.into_iter().map(|(_, location)| location).collect();
        let passes = || order.chunk_by(|a, b| a.0 == b.0);
        if passes().count() > MAX_PASSES && !self.limits.is_from_primary {
            return Err(Error::text("ERR the path selects the same value too many times"));
        }
        self.state = State::Copy(self.root().into());
        let mut results: PerMatch<_> = locations.iter().map(|_| None).collect();
        for pass in passes() {
            let mut edits = Edits::default();
            for &(_, number) in pass {
                let mut value = Some(self.root());
                for position in &locations[number] {
                    value.into_iter().try_for_each(|container| budget.spend_on_lookup(container))?;
                    value = value.and_then(|container| container.at(*position as usize));
                }
                if let Some(value) = value {
                    results[number] = decide(value, &locations[number], &mut edits, &mut budget)?;
                }
            }
            self.apply(edits)?;
        }
        Ok(results)
    }
}

/// Checks that `edits` fit in `maxmemory`, together with the command's earlier ones.
pub(super) fn admit(tally: &mut Tally, edits: &Edits<'_>) -> Result<(), Error> {
    if tally.admits(edits.growth()) { Ok(()) } else { Err(Error::text("OOM document would not fit in 'maxmemory'")) }
}

/// A depth and a repetition. As in Redis, a value is changed before those around it, and once for each time that it is
/// selected.
type Pass = (Reverse<usize>, usize);

/// Returns the number of each match with its pass, in the order of the passes, or `None` if one pass is enough.
fn order_of_passes(matches: &[Match<'_>]) -> Option<Vec<(Pass, usize)>> {
    let location = |number: usize| &matches[number].1;
    if matches.is_sorted_by(|(_, a), (_, b)| a < b && !b.starts_with(a)) {
        return None;
    }
    let mut numbers: Vec<usize> = (0..matches.len()).collect();
    numbers.sort_by_key(|number| location(*number));
    if numbers.is_sorted_by(|a, b| !location(*b).starts_with(location(*a))) {
        return None;
    }
    let repeated = numbers.chunk_by(|a, b| location(*a) == location(*b)).flat_map(|same| same.iter().enumerate());
    let mut order: Vec<_> =
        repeated.map(|(repetition, number)| ((Reverse(location(*number).len()), repetition), *number)).collect();
    order.sort_by_key(|(pass, _)| *pass);
    Some(order)
}

/// Removes the matches that repeat another one or lie within it, for a command that overwrites whole values.
pub(super) fn keep_outermost(matches: &mut PerMatch<Match<'_>>) {
    matches.sort_by(|(_, a), (_, b)| a.cmp(b));
    matches.dedup_by(|(_, later), (_, earlier)| later.starts_with(earlier));
}

impl Change {
    /// Completes the change of `key`, and emits the keyspace event `event`. Returns whether there was a change.
    pub(super) fn commit(self, ctx: &mut Ctx<'_>, key: &[u8], event: &'static str) -> bool {
        match self {
            Change::None => return false,
            Change::InPlace => ctx.keys.changed(key),
            Change::Store(document) => match document.as_packed() {
                Some(bytes) => ctx.keys.set_packed::<Document>(key, bytes),
                None => ctx.keys.set_full(key, document),
            },
            Change::Remove => drop(ctx.keys.remove(key)),
        }
        ctx.keys.event(key, EventClass::Module, event);
        ctx.changed(1);
        true
    }
}

/// The results of a command that changes each selected value.
pub(super) struct Updated<R> {
    pub results: PerMatch<Option<R>>,
    pub is_legacy: bool,
}

/// Runs [`Draft::update_each`] on the document at `key`, which must exist.
pub(super) fn update<'e, R>(
    ctx: &mut Ctx<'_>,
    (key, path): (&[u8], &[u8]),
    limits: Limits,
    event: &'static str,
    decide: impl FnMut(Json<'_>, &[u32], &mut Edits<'e>, &mut Budget) -> Result<Option<R>, Error>,
) -> Result<Updated<R>, Error> {
    let mut draft = Draft::open(ctx, key, limits)?.ok_or(NO_KEY)?;
    let path = parse_path(path)?;
    let results = draft.update_each(&path, decide)?;
    draft.finish().commit(ctx, key, event);
    Ok(Updated { results, is_legacy: path.is_legacy() })
}
