//! JSON.SET and JSON.MSET, which replace values or add a member.

use hashbrown::HashMap;

use super::draft::{Change, Draft};
use super::selection::Selection;
use super::{Limits, parse_path};
use crate::commands::options::keyword;
use crate::commands::room::Room;
use crate::commands::{Ctx, Error, Outcome};
use crate::resp::Args;
use crate::types::json::path::{Budget, Missing, Path};
use crate::types::json::{Document, Edits, Json, Location, Name, Precision, Type};

pub(super) const NOT_AT_ROOT: Error = Error::text("ERR new objects must be created at the root");

/// Which values a write may touch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Always,
    /// NX
    IfMissing,
    /// XX
    IfPresent,
}

pub(crate) fn is_root(path: &[u8]) -> bool {
    matches!(path, b"$" | b".")
}

/// Checks the word after FORMAT, which names the format of the value.
pub(super) fn check_value_format(word: &[u8]) -> Outcome {
    match keyword(word, &[(b"json", true), (b"string", true), (b"bson", false)]) {
        Some(true) => Ok(()),
        Some(false) => Err(Error::text("ERR FORMAT BSON is not supported, send the value as JSON text")),
        None => Err(Error::text("ERR wrong format")),
    }
}

fn parse_set_options(args: &Args<'_>) -> Result<(Condition, Option<Precision>), Error> {
    const PRECISIONS: [(&[u8], Precision); 4] =
        [(b"bf16", Precision::Bf16), (b"fp16", Precision::F16), (b"fp32", Precision::F32), (b"fp64", Precision::F64)];
    let (mut condition, mut precision) = (Condition::Always, None);
    let mut words = args.iter_from(4);
    while let Some(word) = words.next() {
        let is = |option: &str| word.eq_ignore_ascii_case(option.as_bytes());
        let mut value = || words.next().ok_or_else(|| Error::arity("json.set"));
        match condition {
            Condition::Always if is("nx") => condition = Condition::IfMissing,
            Condition::Always if is("xx") => condition = Condition::IfPresent,
            _ if is("format") => check_value_format(value()?)?,
            _ if is("fpha") => {
                precision = Some(keyword(value()?, &PRECISIONS).ok_or(Error::text("ERR invalid FPHA type"))?)
            }
            _ => return Err(Error::Syntax),
        }
    }
    Ok((condition, precision))
}

const MISSING_PARENT: Error = Error::text("ERR the path has no parent here (see 'json-auto-create-deep-paths')");

/// `JSON.SET key path value [NX | XX] [FPHA <BF16 | FP16 | FP32 | FP64>]`
pub(crate) fn set(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (key, path, limits) = (args.get(1), args.get(2), Limits::of(&ctx.keys, args));
    let (condition, precision) = parse_set_options(args)?;
    if is_root(path) {
        let exists = ctx.keys.exists_for_write::<Document>(key).map_err(super::key_error)?;
        let value = limits.parse(args.get(3), precision)?;
        let change = match (exists, condition) {
            (false, Condition::IfPresent) | (true, Condition::IfMissing) => Change::None,
            _ => Change::Store(value),
        };
        return reply_whether_changed(ctx, key, change, "json.set");
    }
    let draft = Draft::open(ctx, key, limits)?;
    let value = limits.parse(args.get(3), precision)?;
    let change = match (draft, condition) {
        (None, Condition::IfPresent) => Change::None,
        (None, _) => return Err(NOT_AT_ROOT),
        (Some(draft), _) => set_in(draft, &parse_path(path)?, value.root(), condition)?,
    };
    reply_whether_changed(ctx, key, change, "json.set")
}

pub(super) fn reply_whether_changed(ctx: &mut Ctx<'_>, key: &[u8], change: Change, event: &'static str) -> Outcome {
    if change.commit(ctx, key, event) {
        ctx.out.ok()
    } else {
        ctx.out.null()
    }
    Ok(())
}

/// Returns the function that replaces a selected value with `value`.
fn replace_with<'e>(value: Json<'e>, limits: Limits) -> impl FnMut(Json<'_>, &[u32], &mut Edits<'e>) -> Outcome {
    let mut depth = None;
    move |old, location, edits| {
        limits.check_depth(location.len(), *depth.get_or_insert_with(|| value.depth()))?;
        edits.replace(location, old, value);
        Ok(())
    }
}

/// Returns the object and the name of the member that `path` creates, if any.
fn new_member<'p>(
    root: Json<'_>,
    path: &'p Path<'_>,
    exists: bool,
    budget: &mut Budget,
) -> Result<Option<(Location, Name<'p>)>, Error> {
    match path.missing() {
        _ if path.is_root() => Ok(None),
        Missing::Unknown => Err(Error::text("Err wrong static path")),
        Missing::Element | Missing::Member(_) if exists => Ok(None),
        Missing::Element => Err(Error::text("ERR array index out of range")),
        Missing::Member(name) => {
            let object = path.parent(root, budget)?.filter(|(parent, _)| parent.kind() == Type::Object);
            Ok(object.map(|(_, location)| (location, name)))
        }
    }
}

fn add_member(draft: &mut Draft<'_>, object: &[u32], name: Name<'_>, value: Json<'_>) -> Outcome {
    draft.limits.check_depth(object.len() + 1, value.depth())?;
    let mut edits = Edits::default();
    edits.add_member(object, name, value)?;
    draft.apply(edits)
}

/// Sets `path` to `value`.
pub(super) fn set_in(
    mut draft: Draft<'_>,
    path: &Path<'_>,
    value: Json<'_>,
    condition: Condition,
) -> Result<Change, Error> {
    let mut budget = draft.budget();
    let (exists, member) = if condition == Condition::IfMissing {
        let exists = path.first(draft.root(), &mut budget)?.is_some();
        (exists, new_member(draft.root(), path, exists, &mut budget)?)
    } else {
        let replaced = draft.overwrite_each(path, &mut draft.budget(), |_| true, replace_with(value, draft.limits))?;
        let creates = replaced == 0 && condition == Condition::Always;
        (replaced > 0, if creates { new_member(draft.root(), path, false, &mut budget)? } else { None })
    };
    match member {
        Some((object, name)) => add_member(&mut draft, &object, name, value)?,
        // A primary propagates only a write that has succeeded, so it has created the parent.
        None if draft.limits.is_from_primary && !exists && condition != Condition::IfPresent => {
            return Err(MISSING_PARENT);
        }
        None => {}
    }
    Ok(draft.finish())
}

/// Returns the value in `new` that has the same names and indexes as `location` in `old`, with its location.
fn follow<'n>(
    mut old: Json<'_>,
    new: Json<'n>,
    location: &[u32],
    budget: &mut Budget,
) -> Result<Option<(Json<'n>, Location)>, Error> {
    let mut found = (new, Location::new());
    for &position in location {
        budget.spend_on_lookup(old)?;
        let Some((name, child)) = old.entries_from(position as usize).next() else { return Ok(None) };
        let entry = match (old.kind(), found.0.kind()) {
            (Type::Array, Type::Array) => found.0.at(position as usize).map(|value| (position as usize, value)),
            (Type::Object, _) => found.0.member(&name),
            _ => None,
        };
        let Some((position, value)) = entry else { return Ok(None) };
        (old, found.0) = (child, value);
        found.1.push(position as u32);
    }
    Ok(Some(found))
}

/// Sets `path` to `value`, and returns whether that changed anything. If the command has already changed the draft, the
/// path selects from the document `before` it.
fn set_for_mset(
    draft: &mut Draft<'_>,
    before: Option<Json<'_>>,
    path: &Path<'_>,
    value: Json<'_>,
    budget: &mut Budget,
) -> Result<bool, Error> {
    if let Some(old) = before {
        let (mut earlier, _) = Selection::of(path, old, budget, |_| true)?;
        if !earlier.matches().is_empty() {
            earlier.keep_outermost();
            let mut selection = Selection::default();
            for found in earlier.matches() {
                if let Some((_, location)) = follow(old, draft.root(), &earlier.location(found), budget)? {
                    selection.push(&location);
                }
            }
            drop(earlier);
            selection.sort(budget)?;
            return Ok(draft.overwrite(selection, replace_with(value, draft.limits))? > 0);
        }
    } else if draft.overwrite_each(path, budget, |_| true, replace_with(value, draft.limits))? > 0 {
        return Ok(true);
    }
    let old = before.unwrap_or(draft.root());
    let Some((object, name)) = new_member(old, path, false, budget)? else { return Ok(false) };
    match follow(old, draft.root(), &object, budget)? {
        Some((object, location)) if object.kind() == Type::Object && object.member(&name).is_none() => {
            add_member(draft, &location, name, value).map(|()| true)
        }
        Some(_) | None => Ok(false),
    }
}

/// `JSON.MSET key path value [key path value ...]`
///
/// As in Redis, every path selects from the document as it was before the command.
pub(crate) fn mset(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    if !(args.len() - 1).is_multiple_of(3) {
        return Err(Error::arity("json.mset"));
    }
    let limits = Limits::of(&ctx.keys, args);
    let (mut budget, mut room) = (limits.budget(0), Room::beyond(ctx, limits.request_bytes));
    let mut documents: HashMap<&[u8], Document> = HashMap::new();
    let mut written = Vec::new();
    for first in (1..args.len()).step_by(3) {
        let (key, path) = (args.get(first), args.get(first + 1));
        let stored = Draft::open(ctx, key, limits)?;
        let value = limits.parse(args.get(first + 2), None)?;
        if is_root(path) {
            documents.insert(key, value);
            written.push(key);
            continue;
        }
        let (stored, path) = (stored.ok_or(NOT_AT_ROOT)?, parse_path(path)?);
        let before = documents.contains_key(key).then(|| stored.root());
        let document = documents.entry(key).or_insert_with(|| {
            budget.allow(stored.root().text_len());
            stored.root().into()
        });
        budget.allow_lookups(&path);
        let mut draft = Draft::new(document, limits, room);
        written.extend(set_for_mset(&mut draft, before, &path, value.root(), &mut budget)?.then_some(key));
        room = draft.room;
    }
    for key in written {
        documents.remove(key).map_or(Change::InPlace, Change::Store).commit(ctx, key, "json.mset");
    }
    ctx.out.ok();
    Ok(())
}
