//! How a write command changes a document: it checks all edits first, so that an error leaves the key as it was.

use super::selection::{Match, Selection, Values, cursor};
use super::{Limits, NO_KEY, PerMatch, key_error, parse_path};
use crate::commands::room::Room;
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::EventClass;
use crate::types::Growth;
use crate::types::json::path::{Budget, Path};
use crate::types::json::{Document, Edits, Json, Limit, MAX_DOCUMENT_BYTES};
use crate::types::value::CollectionMut;

/// The most passes over a document for a path that selects values twice, or within each other.
const MAX_PASSES: usize = 1024;
/// The edits that are applied together. Each takes about 80 bytes until then.
const BATCH_EDITS: usize = if cfg!(test) { 3 } else { 16 << 10 };
/// The batches that are kept from their check until they are applied: 10 MiB. Any others are decided twice.
const MAX_KEPT_BATCHES: usize = if cfg!(test) { 2 } else { 8 };

/// Decides on the edits for one selected value, given its [`Match::number`] and location. It may be called twice for a
/// value. It may change anything within the value, or else remove it with one edit.
type Decide<'d, 'e> = &'d mut dyn FnMut(usize, Json<'_>, &[u32], &mut Edits<'e>, &mut Budget) -> Outcome;

/// A document that a command is changing.
pub(super) struct Draft<'k> {
    state: State<'k>,
    is_changed: bool,
    pub limits: Limits,
    pub room: Room,
}

enum State<'k> {
    /// The stored value, if it is packed. An edit copies it.
    Packed(&'k [u8]),
    /// The stored value, if it is large. An edit changes it in place.
    Stored(&'k mut Document),
    /// A copy that replaces the stored value if the command succeeds.
    Copy(Document),
}

/// Edits that have passed all checks.
struct Plan<'s, 'e> {
    kept: Vec<Edits<'e>>,
    selection: &'s Selection,
    /// The values whose edits must be decided again.
    rest: &'s [Match],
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
        let room = Room::beyond(ctx, limits.request_bytes);
        let stored = ctx.keys.collection_for_write::<Document>(key).map_err(key_error)?;
        let state = stored.map(|stored| match stored {
            CollectionMut::Packed(bytes) => State::Packed(bytes),
            CollectionMut::Full(document) => State::Stored(document),
        });
        Ok(state.map(|state| Draft { state, is_changed: false, limits, room }))
    }

    /// Returns a draft that changes `document` in place.
    pub(super) fn new(document: &'k mut Document, limits: Limits, room: Room) -> Draft<'k> {
        Draft { state: State::Stored(document), is_changed: false, limits, room }
    }

    #[inline]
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
    #[inline]
    pub(super) fn apply(&mut self, edits: Edits<'_>) -> Outcome {
        self.admit(edits.memory_growth())?;
        self.apply_admitted(edits)
    }

    /// Checks that the document may take `growth` more bytes of memory.
    #[inline]
    fn admit(&self, growth: isize) -> Outcome {
        let added_bytes = growth.max(0) as usize;
        let fits = self.room.allows(Growth { added_bytes, total_bytes: self.root().text_len() + added_bytes });
        if fits { Ok(()) } else { Err(Error::text("OOM document would not fit in 'maxmemory'")) }
    }

    fn apply_admitted(&mut self, edits: Edits<'_>) -> Outcome {
        if edits.is_empty() {
            return Ok(());
        }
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

    /// Calls `decide` for each value that `path` selects, applies its edits, and returns its results. Returns `None` for
    /// a value that it left out.
    pub(super) fn update_each<'e, R>(
        &mut self,
        path: &Path<'_>,
        mut decide: impl FnMut(Json<'_>, &[u32], &mut Edits<'e>, &mut Budget) -> Result<Option<R>, Error>,
    ) -> Result<PerMatch<Option<R>>, Error> {
        let mut budget = self.budget();
        let (selection, values) = Selection::of(path, self.root(), &mut budget, |_| true)?;
        if let [value] = values[..] {
            drop(values);
            let mut edits = Edits::default();
            let result = decide(value, &selection.location(&selection.matches()[0]), &mut edits, &mut budget)?;
            return self.apply(edits).map(|()| PerMatch::from([result]));
        }
        let max_passes = if self.limits.is_from_primary { usize::MAX } else { MAX_PASSES };
        let too_often = Error::text("ERR the path selects the same value too many times");
        let passes = selection.overlaps().then(|| selection.passes(max_passes).ok_or(too_often)).transpose()?;
        let mut results = PerMatch::with_capacity(selection.matches().len());
        results.resize_with(selection.matches().len(), || None);
        let decide: Decide<'_, 'e> = &mut |number, value, location, edits, budget| {
            decide(value, location, edits, budget).map(|result| results[number] = result)
        };
        let Some(passes) = passes else {
            let plan = self.plan(&selection, selection.matches(), values, &mut budget, decide)?;
            return self.edit(plan, decide).map(|()| results);
        };
        drop(values);
        self.state = State::Copy(self.root().into());
        for pass in passes {
            // Each pass can rewrite the same parts of the document again.
            let mut find = cursor(self.root());
            for location in pass.iter().map(|found| selection.location(found)) {
                let mut values = (0..=location.len()).filter_map(|depth| find(&location[..depth]));
                values.try_for_each(|value| budget.spend_on_lookup(value))?;
            }
            drop(find);
            let plan = self.plan(&selection, &pass, Values::new(), &mut budget, decide)?;
            self.edit(plan, decide)?;
        }
        Ok(results)
    }

    /// Calls `decide` for each value that `path` selects and `is_wanted` accepts, unless it repeats another one or lies
    /// within it, and applies its edits. Returns the number of these values.
    pub(super) fn overwrite_each<'e>(
        &mut self,
        path: &Path<'_>,
        budget: &mut Budget,
        is_wanted: fn(Json<'_>) -> bool,
        mut decide: impl FnMut(Json<'_>, &[u32], &mut Edits<'e>) -> Outcome,
    ) -> Result<usize, Error> {
        let (mut selection, values) = Selection::of(path, self.root(), budget, is_wanted)?;
        match values[..] {
            [] => Ok(0),
            [value] => {
                drop(values);
                let mut edits = Edits::default();
                decide(value, &selection.location(&selection.matches()[0]), &mut edits)?;
                self.apply(edits).map(|()| 1)
            }
            [_, _, ..] => {
                selection.keep_outermost();
                let decide: Decide<'_, 'e> = &mut |_, value, location, edits, _| decide(value, location, edits);
                let plan = self.plan(&selection, selection.matches(), values, &mut { Budget::UNLIMITED }, decide)?;
                self.edit(plan, decide).map(|()| selection.matches().len())
            }
        }
    }

    /// Calls `decide` for the outermost values of `selection` and applies its edits. Returns the number of these values.
    pub(super) fn overwrite<'e>(
        &mut self,
        mut selection: Selection,
        mut decide: impl FnMut(Json<'_>, &[u32], &mut Edits<'e>) -> Outcome,
    ) -> Result<usize, Error> {
        selection.keep_outermost();
        let decide: Decide<'_, 'e> = &mut |_, value, location, edits, _| decide(value, location, edits);
        let plan = self.plan(&selection, selection.matches(), Values::new(), &mut { Budget::UNLIMITED }, decide)?;
        self.edit(plan, decide).map(|()| selection.matches().len())
    }

    /// Decides on the edits for values that are in document order and do not overlap, and finds any error in them.
    fn plan<'s, 'e>(
        &self,
        selection: &'s Selection,
        matches: &'s [Match],
        values: Values<'_>,
        budget: &mut Budget,
        decide: Decide<'_, 'e>,
    ) -> Result<Plan<'s, 'e>, Error> {
        let (mut text_bytes, mut growth) = (self.root().text_len(), 0);
        let mut plan = Plan { kept: Vec::new(), selection, rest: matches };
        for (index, chunk) in matches.rchunks(BATCH_EDITS).enumerate() {
            let mut rest = chunk;
            while !rest.is_empty() {
                let is_first = rest.len() == chunk.len();
                let edits = self.next_batch(selection, &mut rest, &values, budget, decide)?;
                growth += edits.memory_growth();
                text_bytes = text_bytes.saturating_add_signed(edits.text_growth());
                if text_bytes > MAX_DOCUMENT_BYTES {
                    return self.admit(growth).and(Err(Limit::DocumentBytes.into()));
                }
                if is_first && rest.is_empty() && index == plan.kept.len() && index < MAX_KEPT_BATCHES {
                    plan.kept.push(edits);
                    plan.rest = &plan.rest[..plan.rest.len() - chunk.len()];
                }
            }
        }
        self.admit(growth).map(|()| plan)
    }

    /// Applies a plan. The batches go from the end of the document, so that a removal moves no value of a later one.
    fn edit<'e>(&mut self, plan: Plan<'_, 'e>, decide: Decide<'_, 'e>) -> Outcome {
        plan.kept.into_iter().try_for_each(|edits| self.apply_admitted(edits))?;
        for mut rest in plan.rest.rchunks(BATCH_EDITS) {
            while !rest.is_empty() {
                let edits = self.next_batch(plan.selection, &mut rest, &[], &mut { Budget::UNLIMITED }, decide)?;
                self.apply_admitted(edits)?;
            }
        }
        Ok(())
    }

    /// Takes values from the start of `matches` until their edits fill a batch.
    fn next_batch<'e>(
        &self,
        selection: &Selection,
        matches: &mut &[Match],
        values: &[Json<'_>],
        budget: &mut Budget,
        decide: Decide<'_, 'e>,
    ) -> Result<Edits<'e>, Error> {
        let (mut edits, mut find) = (Edits::with_capacity(matches.len()), cursor(self.root()));
        while edits.len() < BATCH_EDITS
            && let Some(found) = matches.split_off_first()
        {
            let location = selection.location(found);
            if let Some(value) = values.get(found.number as usize).copied().or_else(|| find(&location)) {
                decide(found.number as usize, value, &location, &mut edits, budget)?;
            }
        }
        Ok(edits)
    }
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
