//! JSON.DEL and JSON.CLEAR, which remove values or their contents.

use super::draft::{Change, Draft};
use super::{Limits, NO_KEY, parse_path, path_or_root};
use crate::commands::{Ctx, Error, Outcome};
use crate::resp::Args;
use crate::types::json::{Document, Json, Number, Type};

/// `JSON.DEL key [path]`, also named JSON.FORGET.
///
/// As in Redis, removing the last entry of the root removes the key.
pub(crate) fn del(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (key, limits) = (args.get(1), Limits::of(&ctx.keys, args));
    if super::set::is_root(path_or_root(args, 2)) && ctx.keys.exists_for_write::<Document>(key) == Ok(true) {
        Change::Remove.commit(ctx, key, "json.del");
        ctx.out.int(1);
        return Ok(());
    }
    let Some(mut draft) = Draft::open(ctx, key, limits)? else {
        ctx.out.int(0);
        return Ok(());
    };
    let path = parse_path(path_or_root(args, 2))?;
    let count = draft.overwrite_each(
        &path,
        &mut draft.budget(),
        |_| true,
        |_, location, edits| {
            if let Some((position, container)) = location.split_last() {
                edits.remove(container, *position as usize..*position as usize + 1);
            }
            Ok(())
        },
    )?;
    let is_gone = count > 0 && (path.is_root() || draft.root().entries().next().is_none());
    let change = if is_gone { Change::Remove } else { draft.finish() };
    change.commit(ctx, key, "json.del");
    ctx.out.int(count as i64);
    Ok(())
}

/// `JSON.CLEAR key [path]`
pub(crate) fn clear(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(Error::arity("json.clear"));
    }
    let (key, limits) = (args.get(1), Limits::of(&ctx.keys, args));
    let mut draft = Draft::open(ctx, key, limits)?.ok_or(NO_KEY)?;
    let has_content =
        |value: Json<'_>| value.entries().next().is_some() || value.as_number().is_some_and(|it| it.as_f64() != 0.0);
    let (array, object) = (Document::empty(Type::Array), Document::empty(Type::Object));
    let path = parse_path(path_or_root(args, 2))?;
    let count = draft.overwrite_each(&path, &mut draft.budget(), has_content, |value, location, edits| {
        match value.kind() {
            Type::Array => edits.replace(location, value, array.root()),
            Type::Object => edits.replace(location, value, object.root()),
            _ => edits.set_number(location, value, Number::Int(0)),
        }
        Ok(())
    })?;
    draft.finish().commit(ctx, key, "json.clear");
    ctx.out.int(count as i64);
    Ok(())
}
