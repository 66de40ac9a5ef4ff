//! JSON.DEL and JSON.CLEAR, which remove values or their contents.

use super::draft::{Change, Draft, keep_outermost};
use super::{Limits, NO_KEY, parse_path, path_or_root};
use crate::commands::{Ctx, Error, Outcome};
use crate::resp::Args;
use crate::types::json::{Document, Edits, Number, Type};

/// `JSON.DEL key [path]`, also named JSON.FORGET.
///
/// As in Redis, removing the last entry of the root removes the key.
pub(crate) fn del(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (key, limits) = (args.get(1), Limits::of(&ctx.keys, args));
    let Some(mut draft) = Draft::open(ctx, key, limits)? else {
        ctx.out.int(0);
        return Ok(());
    };
    let mut matches = draft.matches(&parse_path(path_or_root(args, 2))?, &mut draft.budget())?;
    keep_outermost(&mut matches);
    let (count, mut edits) = (matches.len(), Edits::default());
    for (_, location) in matches {
        if let Some((position, container)) = location.split_last() {
            edits.remove(container, *position as usize..*position as usize + 1);
        }
    }
    let is_whole = edits.is_empty();
    draft.apply(edits)?;
    let is_gone = count > 0 && (is_whole || draft.root().entries().next().is_none());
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
    let mut matches = draft.matches(&parse_path(path_or_root(args, 2))?, &mut draft.budget())?;
    matches.retain(|(value, _)| {
        value.entries().next().is_some() || value.as_number().is_some_and(|it| it.as_f64() != 0.0)
    });
    keep_outermost(&mut matches);
    let (array, object) = (Document::empty(Type::Array), Document::empty(Type::Object));
    let (count, mut edits) = (matches.len(), Edits::default());
    for (value, location) in matches {
        match value.kind() {
            Type::Array => edits.replace(&location, value, array.root()),
            Type::Object => edits.replace(&location, value, object.root()),
            _ => edits.set_number(&location, Number::Int(0)),
        }
    }
    draft.apply(edits)?;
    draft.finish().commit(ctx, key, "json.clear");
    ctx.out.int(count as i64);
    Ok(())
}
