//! LMOVE, RPOPLPUSH, and the blocking BLMOVE and BRPOPLPUSH.

use super::pop::{finish_pop, pop};
use super::push::push;
use super::{event, len_for_write, parse_side, pop_event, push_event, with_scratch, write_item};
use crate::commands::blocking::{Block, TimeoutReply, deadline_from_seconds};
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::{CollectionMut, Kind};
use crate::resp::Args;
use crate::types::list::{List, Side, compact};
use crate::types::packed::Item;

/// Argument indices of the source and destination keys.
pub(super) const SOURCE: usize = 1;
pub(super) const DESTINATION: usize = 2;

/// The end of the source to pop from, and the end of the destination to push to.
#[derive(Clone, Copy)]
pub(super) struct MoveSides {
    pub from: Side,
    pub to: Side,
}

const RIGHT_TO_LEFT: MoveSides = MoveSides { from: Side::Back, to: Side::Front };

impl MoveSides {
    pub(super) fn of(args: &Args<'_>) -> Result<MoveSides, Error> {
        Ok(MoveSides { from: parse_side(args.get(3))?, to: parse_side(args.get(4))? })
    }
}

/// Moves an element and replies with it. Returns false if the source does not exist.
fn transfer(ctx: &mut Ctx<'_>, args: &Args<'_>, ends: MoveSides) -> Result<bool, Error> {
    let (source, destination) = (args.get(SOURCE), args.get(DESTINATION));
    if len_for_write(ctx, source)?.is_none() {
        return Ok(false);
    }
    len_for_write(ctx, destination)?;
    if source == destination {
        rotate(ctx, source, ends)?;
        return Ok(true);
    }
    with_scratch(|element| {
        let left = pop(ctx, source, ends.from, 1, |out, item| {
            element.extend_from_slice(item.text(&mut [0; _]));
            write_item(out, item);
        })?;
        push(ctx, destination, ends.to, std::iter::once(element.as_slice()))?;
        finish_pop(ctx, source, ends.from, 1, left)
    })?;
    Ok(true)
}

/// Moves an element within one list, to the same or the other end.
fn rotate(ctx: &mut Ctx<'_>, key: &[u8], ends: MoveSides) -> Outcome {
    let Ctx { keys, out, .. } = ctx;
    with_scratch(|element| {
        with_scratch(|kept| {
            with_scratch(|turned| {
                let take = |item: Item<'_>| {
                    element.extend_from_slice(item.text(&mut [0; _]));
                    write_item(out, item);
                };
                match keys.collection_for_write::<List>(key)? {
                    None => {}
                    Some(CollectionMut::Packed(packed)) => {
                        compact::range(packed, ends.from, 0, 1, take);
                        let len = compact::len(packed);
                        let rest = if ends.from == Side::Front { 1..len } else { 0..len - 1 };
                        compact::trim(packed, rest, kept);
                        compact::push(kept, ends.to, [element.as_slice()], turned);
                        keys.set_packed::<List>(key, turned);
                    }
                    Some(CollectionMut::Full(list)) => {
                        list.pop(ends.from, take);
                        list.push(ends.to, element);
                        keys.changed(key);
                    }
                }
                Ok::<(), Error>(())
            })
        })
    })?;
    event(ctx, key, push_event(ends.to));
    event(ctx, key, pop_event(ends.from));
    ctx.changed(1);
    Ok(())
}

/// LMOVE source destination <LEFT | RIGHT> <LEFT | RIGHT>
pub(crate) fn lmove(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let ends = MoveSides::of(args)?;
    if !transfer(ctx, args, ends)? {
        ctx.out.null();
    }
    Ok(())
}

/// RPOPLPUSH source destination
pub(crate) fn rpoplpush(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    if !transfer(ctx, args, RIGHT_TO_LEFT)? {
        ctx.out.null();
    }
    Ok(())
}

/// Blocks the client until the source has an element. As in Redis, the reply is a null array on timeout, but a plain
/// null where blocking is not allowed.
fn block_on_source(ctx: &mut Ctx<'_>, until_ms: Option<u64>) {
    if ctx.blocking.is_none() {
        return ctx.out.null();
    }
    let keys = SOURCE..SOURCE + 1;
    ctx.block_for(Block::on(keys, Kind::List, until_ms, TimeoutReply::NullArray).extra_key(DESTINATION));
}

/// BLMOVE source destination <LEFT | RIGHT> <LEFT | RIGHT> timeout
pub(crate) fn blmove(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let ends = MoveSides::of(args)?;
    let until_ms = deadline_from_seconds(args.get(5), ctx.keys.steady_ms())?;
    if transfer(ctx, args, ends)? {
        let (source, destination) = (args.get(SOURCE), args.get(DESTINATION));
        ctx.propagate_as(&[b"LMOVE", source, destination, args.get(3), args.get(4)]);
    } else {
        block_on_source(ctx, until_ms);
    }
    Ok(())
}

/// BRPOPLPUSH source destination timeout
pub(crate) fn brpoplpush(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let until_ms = deadline_from_seconds(args.get(3), ctx.keys.steady_ms())?;
    if transfer(ctx, args, RIGHT_TO_LEFT)? {
        ctx.propagate_as(&[b"RPOPLPUSH", args.get(SOURCE), args.get(DESTINATION)]);
    } else {
        block_on_source(ctx, until_ms);
    }
    Ok(())
}
