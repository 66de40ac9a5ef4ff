//! LPOP, RPOP, LMPOP, and the blocking BLPOP, BRPOP and BLMPOP.
//!
//! LMPOP and the blocking commands are propagated as the LPOP or RPOP that they performed.

use std::ops::Range;

use super::{Remaining, after_shrinking, len_for_write, parse_side, pop_event, with_scratch, write_item};
use crate::commands::blocking::{TimeoutReply, deadline_from_seconds};
use crate::commands::options::int;
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::{CollectionMut, Kind, ValueError};
use crate::resp::{Args, Writer};
use crate::types::list::{List, Side, compact};
use crate::types::packed::Item;

const NEGATIVE_COUNT: Error = Error::text("ERR value is out of range, must be positive");
const INVALID_NUMKEYS_ERROR: Error = Error::text("ERR numkeys should be greater than 0");
pub(super) const INVALID_COUNT_ERROR: Error = Error::text("ERR count should be greater than 0");

/// Pops `count` elements from the list at `key` and passes them to `take` in pop order. `count` must not exceed the
/// length. The caller must then call [`finish_pop`].
pub(super) fn pop(
    ctx: &mut Ctx<'_>,
    key: &[u8],
    side: Side,
    count: u64,
    mut take: impl FnMut(&mut Writer<'_>, Item<'_>),
) -> Result<Remaining, ValueError> {
    let Ctx { keys, out, .. } = ctx;
    with_scratch(|kept| match keys.collection_for_write::<List>(key)? {
        None => Ok(Remaining::Some),
        Some(CollectionMut::Packed(packed)) => {
            let (len, count) = (compact::len(packed), count as usize);
            compact::range(packed, side, 0, count, |item| take(out, item));
            if count == len {
                return Ok(Remaining::Nothing);
            }
            let keep = match side {
                Side::Front => count..len,
                Side::Back => 0..len - count,
            };
            compact::trim(packed, keep, kept);
            keys.set_packed::<List>(key, kept);
            Ok(Remaining::Some)
        }
        Some(CollectionMut::Full(list)) => {
            for _ in 0..count {
                list.pop(side, |item| take(out, item));
            }
            Ok(if list.is_empty() { Remaining::Nothing } else { Remaining::Some })
        }
    })
}

/// Emits the pop event, counts the changes and deletes the list if it is empty.
pub(super) fn finish_pop(ctx: &mut Ctx<'_>, key: &[u8], side: Side, count: u64, left: Remaining) -> Outcome {
    after_shrinking(ctx, key, pop_event(side), left)?;
    ctx.changed(count);
    Ok(())
}

/// Pops `count` elements, writes them to the reply and calls [`finish_pop`].
fn reply_popped(ctx: &mut Ctx<'_>, key: &[u8], side: Side, count: u64) -> Outcome {
    let left = pop(ctx, key, side, count, write_item)?;
    finish_pop(ctx, key, side, count, left)
}

fn pop_command(ctx: &mut Ctx<'_>, args: &Args<'_>, side: Side, name: &str) -> Outcome {
    if args.len() > 3 {
        return Err(Error::arity(name));
    }
    let key = args.get(1);
    let count = args.opt(2).map(|arg| int(arg).map_err(|_| NEGATIVE_COUNT));
    let count = match count.transpose()? {
        Some(count) => Some(u64::try_from(count).map_err(|_| NEGATIVE_COUNT)?),
        None => None,
    };
    let Some(len) = len_for_write(ctx, key)? else {
        match count {
            Some(_) => ctx.out.null_array(),
            None => ctx.out.null(),
        }
        return Ok(());
    };
    match count {
        None => reply_popped(ctx, key, side, 1),
        Some(0) => {
            ctx.out.array(0);
            Ok(())
        }
        Some(count) => {
            let count = count.min(len);
            ctx.out.array(count as usize);
            reply_popped(ctx, key, side, count)
        }
    }
}

/// LPOP key [count]
pub(crate) fn lpop(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    pop_command(ctx, args, Side::Front, "lpop")
}

/// RPOP key [count]
pub(crate) fn rpop(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    pop_command(ctx, args, Side::Back, "rpop")
}

/// The arguments of LMPOP and BLMPOP after the command name and timeout.
struct MultiPop {
    keys: Range<usize>,
    side: Side,
    count: u64,
}

/// Parses `numkeys key [key ...] <LEFT | RIGHT> [COUNT count]`, starting at argument `at`.
fn parse_multi_pop(args: &Args<'_>, at: usize) -> Result<MultiPop, Error> {
    let number = |arg: &[u8], error: Error| int(arg).ok().filter(|number| *number > 0).ok_or(error);
    let keys = number(args.get(at), INVALID_NUMKEYS_ERROR)?;
    let keys_end = usize::try_from(keys).ok().and_then(|keys| keys.checked_add(at + 1));
    let keys_end = keys_end.filter(|keys_end| *keys_end < args.len()).ok_or(Error::Syntax)?;
    let side = parse_side(args.get(keys_end))?;
    let mut count = None;
    let mut i = keys_end + 1;
    while i < args.len() {
        if count.is_some() || !args.is(i, "count") || i + 1 == args.len() {
            return Err(Error::Syntax);
        }
        count = Some(number(args.get(i + 1), INVALID_COUNT_ERROR)? as u64);
        i += 2;
    }
    Ok(MultiPop { keys: at + 1..keys_end, side, count: count.unwrap_or(1) })
}

/// Pops from the first of `keys` that holds a list, and replies with the key and the elements. Returns whether a list
/// was found.
fn pop_from_first_existing_list(
    ctx: &mut Ctx<'_>,
    args: &Args<'_>,
    wanted: &MultiPop,
    keys: Range<usize>,
) -> Result<bool, Error> {
    for at in keys {
        let key = args.get(at);
        let Some(len) = len_for_write(ctx, key)? else { continue };
        let count = wanted.count.min(len);
        ctx.out.array(2);
        ctx.out.bulk(key);
        ctx.out.array(count as usize);
        reply_popped(ctx, key, wanted.side, count)?;
        ctx.propagate_with_number(&[pop_command_name(wanted.side), key], count);
        return Ok(true);
    }
    Ok(false)
}

/// Returns the name of the command that pops from `side`.
fn pop_command_name(side: Side) -> &'static [u8] {
    match side {
        Side::Front => b"LPOP",
        Side::Back => b"RPOP",
    }
}

/// LMPOP numkeys key [key ...] <LEFT | RIGHT> [COUNT count]
pub(crate) fn lmpop(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let wanted = parse_multi_pop(args, 1)?;
    if !pop_from_first_existing_list(ctx, args, &wanted, wanted.keys.clone())? {
        ctx.out.null_array();
    }
    Ok(())
}

/// BLMPOP timeout numkeys key [key ...] <LEFT | RIGHT> [COUNT count]
pub(crate) fn blmpop(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let wanted = parse_multi_pop(args, 2)?;
    let until_ms = deadline_from_seconds(args.get(1), ctx.keys.steady_ms())?;
    let candidates = ctx.candidates(wanted.keys.clone());
    if !pop_from_first_existing_list(ctx, args, &wanted, candidates)? {
        ctx.block(wanted.keys, Kind::List, until_ms, TimeoutReply::NullArray);
    }
    Ok(())
}

fn blocking_pop(ctx: &mut Ctx<'_>, args: &Args<'_>, side: Side) -> Outcome {
    let keys = 1..args.len() - 1;
    let until_ms = deadline_from_seconds(args.get(keys.end), ctx.keys.steady_ms())?;
    for at in ctx.candidates(keys.clone()) {
        let key = args.get(at);
        if len_for_write(ctx, key)?.is_none() {
            continue;
        }
        ctx.out.array(2);
        ctx.out.bulk(key);
        reply_popped(ctx, key, side, 1)?;
        ctx.propagate_as(&[pop_command_name(side), key]);
        return Ok(());
    }
    ctx.block(keys, Kind::List, until_ms, TimeoutReply::NullArray);
    Ok(())
}

/// BLPOP key [key ...] timeout
pub(crate) fn blpop(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    blocking_pop(ctx, args, Side::Front)
}

/// BRPOP key [key ...] timeout
pub(crate) fn brpop(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    blocking_pop(ctx, args, Side::Back)
}
