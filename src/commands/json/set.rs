//! JSON.SET and JSON.MSET, which replace values or add a member.

use hashbrown::HashMap;

use super::draft::{Change, Draft, Match, admit, keep_outermost};
use super::{Limits, PerMatch, parse_path};
use crate::commands::options::keyword;
use crate::commands::room::{Room, Tally};
use crate::commands::{Ctx, Error, Outcome};
use crate::resp::Args;
use crate::types::json::path::{Budget, Missing, Path};
use crate::types::json::{Edits, Json, Location, Name, Precision, Type};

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

pub(super) fn is_root(path: &[u8]) -> bool {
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

/// `JSON.SET key path value [NX | XX] [FPHA <BF16 | FP16 | FP32 | FP64>]`
pub(crate) fn set(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (key, path, limits) = (args.get(1), args.get(2), Limits::of(&ctx.keys, args));
    let (condition, precision) = parse_set_options(args)?;
    let draft = Draft::open(ctx, key, limits)?;
    let value = limits.parse(args.get(3), precision)?;
    let change = match (draft, condition) {
        (None, Condition::IfPresent) => Change::None,
        (Some(_), Condition::IfMissing) if is_root(path) => Change::None,
        _ if is_root(path) => Change::Store(value),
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

/// The places to which a value is written.
enum Target<'a, 'p> {
    /// The values to replace. There may be none.
    Values(PerMatch<Match<'a>>),
    /// A new member of an object.
    Member(Location, Name<'p>),
}

impl<'a, 'p> Target<'a, 'p> {
    const NONE: Self = Target::Values(PerMatch::new_const());

    fn find(
        draft: &'a Draft<'_>,
        path: &'p Path<'_>,
        condition: Condition,
        budget: &mut Budget,
    ) -> Result<Self, Error> {
        let mut matches = draft.matches(path, budget)?;
        if condition == Condition::IfPresent || (condition == Condition::Always && !matches.is_empty()) {
            keep_outermost(&mut matches);
            return Ok(Target::Values(matches));
        }
        match path.missing() {
            _ if path.is_root() => Ok(Target::NONE),
            Missing::Unknown => Err(Error::text("Err wrong static path")),
            Missing::Element | Missing::Member(_) if !matches.is_empty() => Ok(Target::NONE),
            Missing::Element => Err(Error::text("ERR array index out of range")),
            Missing::Member(name) => Ok(match path.parent(draft.root(), budget)? {
                Some((parent, location)) if parent.kind() == Type::Object => Target::Member(location, name),
                Some(_) | None => Target::NONE,
            }),
        }
    }

    /// Returns the places with the same names and indexes in `new`, as far as it still has them.
    fn moved<'n>(self, old: Json<'_>, new: Json<'n>, budget: &mut Budget) -> Result<Target<'n, 'p>, Error> {
        let mut follow = |location: &[u32]| {
            let (mut old, mut found) = (old, (new, Location::new()));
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
            Ok::<_, Error>(Some(found))
        };
        Ok(match self {
            Target::Values(matches) => {
                Target::Values(matches.iter().filter_map(|(_, at)| follow(at).transpose()).collect::<Result<_, _>>()?)
            }
            Target::Member(at, name) => match follow(&at)? {
                Some((object, at)) if object.kind() == Type::Object && object.member(&name).is_none() => {
                    Target::Member(at, name)
                }
                Some(_) | None => Target::NONE,
            },
        })
    }

    fn edits(self, value: Json<'p>, limits: Limits) -> Result<Edits<'p>, Error> {
        let (mut edits, depth) = (Edits::default(), value.depth());
        match self {
            Target::Values(matches) => {
                for (old, location) in matches {
                    limits.check_depth(location.len(), depth)?;
                    edits.replace(&location, old, value);
                }
            }
            Target::Member(object, name) => {
                limits.check_depth(object.len() + 1, depth)?;
                edits.add_member(&object, name, value)?;
            }
        }
        Ok(edits)
    }
}

/// Sets `path` to `value`.
pub(super) fn set_in(
    mut draft: Draft<'_>,
    path: &Path<'_>,
    value: Json<'_>,
    condition: Condition,
) -> Result<Change, Error> {
    let edits = Target::find(&draft, path, condition, &mut draft.budget())?.edits(value, draft.limits)?;
    draft.apply(edits)?;
    Ok(draft.finish())
}

/// `JSON.MSET key path value [key path value ...]`
///
/// As in Redis, every path selects from the document as it was before the command.
pub(crate) fn mset(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    if !(args.len() - 1).is_multiple_of(3) {
        return Err(Error::arity("json.mset"));
    }
    let limits = Limits::of(&ctx.keys, args);
    let (mut budget, mut tally) = (limits.budget(0), Tally::new(Room::of(ctx), limits.request_bytes));
    let mut drafts: HashMap<&[u8], Draft<'_>> = HashMap::new();
    let mut written = Vec::new();
    for first in (1..args.len()).step_by(3) {
        let (key, path) = (args.get(first), args.get(first + 1));
        let stored = Draft::open(ctx, key, limits)?;
        let value = limits.parse(args.get(first + 2), None)?;
        if is_root(path) {
            drafts.insert(key, Draft::new(value, limits));
            written.push(key);
            continue;
        }
        let (stored, path) = (stored.ok_or(NOT_AT_ROOT)?, parse_path(path)?);
        let is_untouched = !drafts.contains_key(key);
        let draft = drafts.entry(key).or_insert_with(|| {
            budget.allow(stored.root().text_len());
            tally.include(stored.root().text_len());
            Draft::new(stored.root().into(), limits)
        });
        budget.allow_lookups(&path);
        let target = Target::find(&stored, &path, Condition::Always, &mut budget)?;
        let target = if is_untouched { target } else { target.moved(stored.root(), draft.root(), &mut budget)? };
        let edits = target.edits(value.root(), limits)?;
        admit(&mut tally, &edits)?;
        written.extend((!edits.is_empty()).then_some(key));
        draft.apply(edits)?;
    }
    for key in written {
        drafts.remove(key).map_or(Change::InPlace, Draft::finish).commit(ctx, key, "json.mset");
    }
    ctx.out.ok();
    Ok(())
}
