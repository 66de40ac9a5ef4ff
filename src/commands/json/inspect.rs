//! The commands that describe values: their type, length, names and memory.

use super::reply::{write_count, write_each};
use super::{NO_ARRAY, NO_KEY, NO_PATH, NOT_A_STRING, Selected, path_or_root, query};
use crate::commands::{Ctx, Error, Outcome};
use crate::resp::{Args, Proto, Writer};
use crate::types::json::{Json, Type};

const NO_OBJECT: Error = Error::text("ERR Path does not exist or not an object");

/// A command that describes the values of one type, and its errors, which differ from command to command in Redis.
struct Description {
    kind: Type,
    /// For a JSONPath. A legacy path gives null.
    no_key: Error,
    /// For a legacy path. `None` stands for null.
    no_match: Option<Error>,
    wrong_type: Error,
    /// Returns the size of the description.
    reply_bytes: fn(Json<'_>) -> usize,
    write: fn(&mut Writer<'_>, Json<'_>),
}

impl Description {
    const fn length(kind: Type, no_key: Error, no_match: Option<Error>, wrong_type: Error) -> Description {
        let write = |out: &mut Writer<'_>, value: Json<'_>| write_count(out, value.len());
        Description { kind, no_key, no_match, wrong_type, reply_bytes: |_| 0, write }
    }

    fn run(self, ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
        let mut found = query(&mut ctx.keys, args, args.get(1), path_or_root(args, 2))?;
        found.check_reply_size(self.reply_bytes)?;
        let of_kind = |value: Json<'_>| value.kind() == self.kind;
        match found.selected {
            Selected::NoKey { is_legacy: false } => return Err(self.no_key),
            Selected::NoKey { is_legacy: true } => ctx.out.null(),
            Selected::First(None) => match self.no_match {
                Some(error) => return Err(error),
                None => ctx.out.null(),
            },
            Selected::First(Some(value)) if of_kind(value) => (self.write)(&mut ctx.out, value),
            Selected::First(Some(_)) => return Err(self.wrong_type),
            Selected::All(values) => {
                values.iter().try_for_each(|value| found.budget.spend_on_lookup(*value))?;
                write_each(&mut ctx.out, values.into_iter().map(|value| of_kind(value).then_some(value)), self.write);
            }
        }
        Ok(())
    }
}

/// `JSON.STRLEN key [path]`
pub(crate) fn strlen(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    Description::length(Type::String, NO_KEY, Some(NO_PATH), NOT_A_STRING).run(ctx, args)
}

/// `JSON.ARRLEN key [path]`
pub(crate) fn arrlen(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    Description::length(Type::Array, NO_KEY, Some(NO_PATH), NO_ARRAY).run(ctx, args)
}

/// `JSON.OBJLEN key [path]`
pub(crate) fn objlen(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let wrong_type = Error::text("WRONGTYPE wrong type of path value - expected object");
    Description::length(Type::Object, NO_OBJECT, None, wrong_type).run(ctx, args)
}

/// `JSON.OBJKEYS key [path]`
pub(crate) fn objkeys(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let write = |out: &mut Writer<'_>, object: Json<'_>| {
        out.array(object.len());
        object.entries().for_each(|(name, _)| out.bulk(&name.text()));
    };
    let reply_bytes = |value: Json<'_>| value.text_len();
    Description { kind: Type::Object, no_key: NO_KEY, no_match: None, wrong_type: NO_OBJECT, reply_bytes, write }
        .run(ctx, args)
}

/// `JSON.TYPE key [path]`
pub(crate) fn value_type(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let found = query(&mut ctx.keys, args, args.get(1), path_or_root(args, 2))?;
    let write = |out: &mut Writer<'_>, value: Json<'_>| out.bulk_str(value.kind().name());
    if ctx.out.proto() == Proto::Resp3 {
        ctx.out.array(1);
    }
    match found.selected {
        Selected::NoKey { .. } | Selected::First(None) => ctx.out.null(),
        Selected::First(Some(value)) => write(&mut ctx.out, value),
        Selected::All(values) => write_each(&mut ctx.out, values.into_iter().map(Some), write),
    }
    Ok(())
}

/// `JSON.DEBUG MEMORY key [path]`
pub(crate) fn debug_memory(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let write = |out: &mut Writer<'_>, value: Json<'_>| write_count(out, value.heap_bytes());
    match query(&mut ctx.keys, args, args.get(2), path_or_root(args, 3))?.selected {
        Selected::NoKey { is_legacy: true } => ctx.out.int(0),
        Selected::NoKey { is_legacy: false } => ctx.out.array(0),
        Selected::First(value) => write(&mut ctx.out, value.ok_or(NO_PATH)?),
        Selected::All(values) => write_each(&mut ctx.out, values.into_iter().map(Some), write),
    }
    Ok(())
}

/// `JSON.DEBUG HELP`
pub(crate) fn debug_help(ctx: &mut Ctx<'_>, _: &Args<'_>) -> Outcome {
    const LINES: [&str; 2] = ["MEMORY <key> [path] - reports memory usage", "HELP                - this message"];
    ctx.out.array(LINES.len());
    LINES.iter().for_each(|line| ctx.out.bulk_str(line));
    Ok(())
}
