//! The commands that search and change arrays.

use std::ops::Range;

use super::draft::update;
use super::reply::{Format, write_count, write_each};
use super::{Limits, NO_ARRAY, NO_PATH, PerMatch, Selected, integer, path_or_root, query, with_code};
use crate::commands::{Ctx, Error, Outcome};
use crate::resp::Args;
use crate::types::json::path::{self, Budget};
use crate::types::json::{Document, END, Json, Layout, Type};
use crate::types::numbers::parse_i64;

fn array_len(value: Json<'_>) -> Option<usize> {
    (value.kind() == Type::Array).then(|| value.len())
}

/// Returns the position of the element that is nearest to `index`, which counts from the end if it is negative.
fn nearest_position(index: i64, len: usize) -> usize {
    if index < 0 {
        len.saturating_sub(index.unsigned_abs() as usize)
    } else {
        (index as usize).min(len.saturating_sub(1))
    }
}

/// `JSON.ARRAPPEND key path value [value ...]`
pub(crate) fn arrappend(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    if args.len() < 4 {
        return Err(Error::arity("json.arrappend"));
    }
    insert(ctx, args, 3, "json.arrappend", |_| Some(END))
}

/// `JSON.ARRINSERT key path index value [value ...]`
pub(crate) fn arrinsert(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let index = integer(args.get(3))?;
    insert(ctx, args, 4, "json.arrinsert", |len| {
        let position = if index < 0 { len.checked_sub(index.unsigned_abs() as usize)? } else { index as usize };
        if position == len { Some(END) } else { (position < len).then_some(position) }
    })
}

/// Inserts the values from argument `first` on into each selected array, at the position that `place` finds from its
/// length.
fn insert(
    ctx: &mut Ctx<'_>,
    args: &Args<'_>,
    first: usize,
    event: &'static str,
    place: impl Fn(usize) -> Option<usize>,
) -> Outcome {
    let limits = Limits::of(&ctx.keys, args);
    let values = args.iter_from(first).map(|text| limits.parse(text, None)).collect::<Result<PerMatch<_>, _>>()?;
    let (count, elements) = (values.len(), Document::array(values.iter().map(Document::root)));
    drop(values);
    let depth = elements.root().depth() - 1;
    let updated = update(ctx, (args.get(1), args.get(2)), limits, event, |value, location, edits, _| {
        let Some(len) = array_len(value) else { return Ok(None) };
        limits.check_depth(location.len() + 1, depth)?;
        edits.insert(location, place(len).ok_or(Error::text("ERR index out of bounds"))?, elements.root());
        Ok(Some(len + count))
    })?;
    updated.reply(&mut ctx.out, NO_ARRAY, write_count)
}

/// `JSON.ARRPOP key [FORMAT format] [path [index]]`
pub(crate) fn arrpop(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let has_format = args.len() > 3 && args.is(2, "format");
    // Earlier versions of Basalt log the FORMAT of a RESP3 client, although a replay runs in RESP2.
    let needs_format = has_format && !ctx.keys.is_from_primary();
    let format =
        if needs_format { Format::parse(args.opt(3), Format::Strings, ctx.out.proto())? } else { Format::Strings };
    let path_at = if has_format { 4 } else { 2 };
    let path = path_or_root(args, path_at);
    if format != Format::Strings && path::is_legacy(path) {
        return Err(Error::text("Legacy paths are supported only with FORMAT STRINGS"));
    }
    // As in Redis, an index that is no integer means the last element.
    let index = args.opt(path_at + 1).and_then(parse_i64).unwrap_or(-1);
    let limits = Limits::of(&ctx.keys, args);
    let updated = update(ctx, (args.get(1), path), limits, "json.arrpop", |value, location, edits, _| {
        Ok(array_len(value).map(|len| {
            let position = nearest_position(index, len);
            value.at(position).inspect(|_| edits.remove(location, position..position + 1)).map(Document::from)
        }))
    })?;
    if has_format {
        propagate_without_format(ctx, args.get(1), path, index);
    }
    updated.reply(&mut ctx.out, NO_ARRAY, |out, popped| match popped {
        Some(popped) => {
            format.write(out, popped.root(), &Layout::default());
            popped.free_later();
        }
        None => out.null(),
    })
}

/// Logs a JSON.ARRPOP in a form that is valid in RESP2.
fn propagate_without_format(ctx: &mut Ctx<'_>, key: &[u8], path: &[u8], index: i64) {
    // The legacy path `format` would be taken for the option.
    let dotted = path.eq_ignore_ascii_case(b"format").then(|| [b".", path].concat());
    let path = dotted.as_deref().unwrap_or(path);
    ctx.propagate_as(&[b"JSON.ARRPOP", key, path, itoa::Buffer::new().format(index).as_bytes()]);
}

/// `JSON.ARRTRIM key path start stop`
pub(crate) fn arrtrim(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (start, stop) = (integer(args.get(3))?, integer(args.get(4))?);
    let limits = Limits::of(&ctx.keys, args);
    let updated = update(ctx, (args.get(1), args.get(2)), limits, "json.arrtrim", |value, location, edits, _| {
        let Some(len) = array_len(value) else { return Ok(None) };
        let start = if start < 0 { nearest_position(start, len) } else { start as usize };
        let kept =
            Some(start..len.min(nearest_position(stop, len) + 1)).filter(|kept| !kept.is_empty()).unwrap_or(0..0);
        edits.remove(location, 0..kept.start);
        edits.remove(location, kept.end..len);
        edits.count_as_change();
        Ok(Some(kept.len()))
    })?;
    updated.reply(&mut ctx.out, NO_ARRAY, write_count)
}

/// `JSON.ARRINDEX key path value [start [stop]]`
pub(crate) fn arrindex(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let wanted = Limits::of(&ctx.keys, args).parse(args.get(3), None).map_err(with_code)?;
    let (start, stop) = (args.opt(4).map_or(Ok(0), integer)?, args.opt(5).map_or(Ok(0), integer)?);
    if args.len() > 6 {
        return Err(Error::arity("json.arrindex"));
    }
    let mut found = query(&mut ctx.keys, args, args.get(1), args.get(2))?;
    let mut search = |value: Json<'_>| {
        found.budget.spend_on_lookup(value)?;
        let positions = array_len(value).map(|len| searched_positions(start, stop, len));
        positions.map(|positions| find(value, positions, wanted.root(), &mut found.budget)).transpose()
    };
    match found.selected {
        Selected::NoKey { .. } | Selected::First(None) => return Err(NO_PATH),
        Selected::First(Some(value)) => {
            ctx.out.int(search(value)?.ok_or(Error::text("WRONGTYPE wrong type of path value - expected array"))?);
        }
        Selected::All(values) => {
            let results = values.into_iter().map(search).collect::<Result<PerMatch<_>, Error>>()?;
            write_each(&mut ctx.out, results.into_iter(), |out, position| out.int(position));
        }
    }
    Ok(())
}

/// Returns the range of JSON.ARRINDEX. A `stop` of 0 is the end of the array.
fn searched_positions(start: i64, stop: i64, len: usize) -> Range<usize> {
    let end = match stop {
        0 => len,
        ..0 => nearest_position(stop, len),
        1.. => len.min(stop as usize),
    };
    nearest_position(start, len)..end
}

/// Returns the first of `positions` that holds `wanted`, or -1.
fn find(array: Json<'_>, positions: Range<usize>, wanted: Json<'_>, budget: &mut Budget) -> Result<i64, Error> {
    for (position, (_, element)) in positions.clone().zip(array.entries_from(positions.start)) {
        if budget.equal(element, wanted)? {
            return Ok(position as i64);
        }
    }
    Ok(-1)
}
