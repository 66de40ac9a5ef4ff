//! JSON.MERGE, which applies a merge patch (RFC 7396).

use super::draft::{Change, Draft};
use super::set::{Condition, NOT_AT_ROOT, check_value_format, is_root, reply_whether_changed, set_in};
use super::{Limits, parse_path};
use crate::commands::{Ctx, Error, Outcome};
use crate::resp::Args;
use crate::types::json::path::{Budget, Path};
use crate::types::json::{Document, Edits, Json, Location, Type};

/// The work for one edit.
const STEPS_PER_EDIT: usize = 8;

/// `JSON.MERGE key path value`
pub(crate) fn merge(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (key, path, limits) = (args.get(1), args.get(2), Limits::of(&ctx.keys, args));
    for at in (4..args.len()).step_by(2) {
        if !args.is(at, "format") {
            return Err(Error::Syntax);
        }
        check_value_format(args.opt(at + 1).ok_or_else(|| Error::arity("json.merge"))?)?;
    }
    let draft = Draft::open(ctx, key, limits)?;
    let patch = limits.parse(args.get(3), None)?;
    let change = match draft {
        None if is_root(path) => Change::Store(patch),
        None => return Err(NOT_AT_ROOT),
        Some(draft) => merge_into(draft, &parse_path(path)?, patch.root())?,
    };
    reply_whether_changed(ctx, key, change, "json.merge")
}

fn merge_into(mut draft: Draft<'_>, path: &Path<'_>, patch: Json<'_>) -> Result<Change, Error> {
    let (limits, depth, fresh) = (draft.limits, patch.depth(), Document::without_nulls(patch));
    let mut is_first = true;
    let results = draft.update_each(path, |old, location, edits, budget| {
        if std::mem::take(&mut is_first) {
            budget.allow_merge(patch);
        }
        limits.check_depth(location.len(), depth)?;
        edits.count_as_change();
        plan_merge(old, patch, fresh.root(), &mut Location::from(location), edits, budget).map(Some)
    })?;
    // As in Redis, a new member keeps the nulls of the patch.
    if results.is_empty() { set_in(draft, path, patch, Condition::IfMissing) } else { Ok(draft.finish()) }
}

/// Merges `patch` into `old`. `fresh` is the patch without its null members.
fn plan_merge<'e>(
    old: Json<'_>,
    patch: Json<'e>,
    fresh: Json<'e>,
    location: &mut Location,
    edits: &mut Edits<'e>,
    budget: &mut Budget,
) -> Outcome {
    if old.kind() != Type::Object || patch.kind() != Type::Object {
        edits.replace(location, old, fresh);
        return Ok(());
    }
    let mut fresh_members = fresh.entries();
    for (name, patch) in patch.entries() {
        budget.spend_on_lookup(old)?;
        budget.spend(STEPS_PER_EDIT)?;
        let fresh = if patch.kind() == Type::Null { None } else { fresh_members.next() };
        match (old.member(&name), fresh) {
            (None, None) => {}
            (None, Some((_, fresh))) => edits.add_member(location, name, fresh)?,
            (Some((position, _)), None) => edits.remove(location, position..position + 1),
            (Some((position, old)), Some((_, fresh))) => {
                location.push(position as u32);
                plan_merge(old, patch, fresh, location, edits, budget)?;
                location.pop();
            }
        }
    }
    Ok(())
}
