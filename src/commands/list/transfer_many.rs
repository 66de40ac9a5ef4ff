//! LMOVEM and BLMOVEM of Redis 8.10. They are propagated as a pop and a push, which every replica knows.

use super::pop::{INVALID_COUNT_ERROR, finish_pop, pop};
use super::push::push;
use super::transfer::{DESTINATION, MoveSides, SOURCE};
use super::{len_for_write, pop_event, push_event};
use crate::commands::blocking::{Block, TimeoutReply, WakeCondition, deadline_from_seconds};
use crate::commands::options::{int, keyword};
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::{CollectionMut, Kind};
use crate::resp::Args;
use crate::types::list::{List, Side, compact};
use crate::types::packed::Item;

/// How many elements move, and in which order they arrive.
#[derive(Clone, Copy)]
struct Amount {
    min: u64,
    max: u64,
    /// BULK: the elements keep their order. With OBO, they are pushed in the order in which they were popped.
    keeps_order: bool,
}

impl Amount {
    /// Parses the arguments from index `at` on.
    fn parse(args: &Args<'_>, at: usize) -> Result<Amount, Error> {
        match args.len() - at {
            0 => Ok(Amount { min: 1, max: 1, keeps_order: true }),
            3 => {
                let is_exact = keyword(args.get(at), &[(b"count", false), (b"exactly", true)]).ok_or(Error::Syntax)?;
                let max = int(args.get(at + 1)).ok().filter(|count| *count > 0).ok_or(INVALID_COUNT_ERROR)? as u64;
                let keeps_order =
                    keyword(args.get(at + 2), &[(b"obo", false), (b"bulk", true)]).ok_or(Error::Syntax)?;
                Ok(Amount { min: if is_exact { max } else { 1 }, max, keeps_order })
            }
            _ => Err(Error::Syntax),
        }
    }
}

/// Moves elements and replies with them in their new order. Returns false if the source has too few.
fn transfer(ctx: &mut Ctx<'_>, args: &Args<'_>, ends: MoveSides, amount: Amount) -> Result<bool, Error> {
    let (source, destination) = (args.get(SOURCE), args.get(DESTINATION));
    let Some(len) = len_for_write(ctx, source)?.filter(|len| *len >= amount.min) else { return Ok(false) };
    len_for_write(ctx, destination)?;
    let count = len.min(amount.max);
    let (mut bytes, mut spans) = (Vec::new(), Vec::new());
    let copy = |item: Item<'_>| {
        let start = bytes.len();
        bytes.extend_from_slice(item.text(&mut [0; _]));
        spans.push(start..bytes.len());
    };
    match ctx.keys.collection_for_write::<List>(source)? {
        Some(CollectionMut::Packed(packed)) => compact::range(packed, ends.from, 0, count as usize, copy),
        Some(CollectionMut::Full(list)) => list.range(ends.from, 0, count, copy),
        None => return Ok(false),
    }
    if amount.keeps_order && ends.from == ends.to {
        spans.reverse();
    }
    let elements = spans.iter().map(|span| &bytes[span.clone()]);
    let add = |ctx: &mut Ctx<'_>| {
        ctx.propagate_in_chunks(&[push_event(ends.to).as_bytes(), destination], elements.clone());
        push(ctx, destination, ends.to, elements.clone())
    };
    let remove = |ctx: &mut Ctx<'_>, side| {
        ctx.propagate_with_number(&[pop_event(side).as_bytes(), source], count);
        pop(ctx, source, side, count, |_, _| {})
    };
    let left = if source == destination && count == len {
        // A list that became empty in between would lose its expiry.
        add(ctx)?;
        remove(ctx, if ends.to == Side::Front { Side::Back } else { Side::Front })?
    } else {
        let left = remove(ctx, ends.from)?;
        add(ctx)?;
        left
    };
    finish_pop(ctx, source, ends.from, count, left)?;
    ctx.out.array(count as usize);
    match ends.to {
        Side::Front => elements.rev().for_each(|element| ctx.out.bulk(element)),
        Side::Back => elements.for_each(|element| ctx.out.bulk(element)),
    }
    Ok(true)
}

/// LMOVEM source destination <LEFT | RIGHT> <LEFT | RIGHT> [<COUNT count | EXACTLY exactly> <OBO | BULK>]
pub(crate) fn lmovem(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    if !transfer(ctx, args, MoveSides::of(args)?, Amount::parse(args, 5)?)? {
        ctx.out.null_array();
    }
    Ok(())
}

/// BLMOVEM source destination <LEFT | RIGHT> <LEFT | RIGHT> timeout [<COUNT count | EXACTLY exactly> <OBO | BULK>]
pub(crate) fn blmovem(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let ends = MoveSides::of(args)?;
    let until_ms = deadline_from_seconds(args.get(5), ctx.keys.steady_ms())?;
    let amount = Amount::parse(args, 6)?;
    if !transfer(ctx, args, ends, amount)? {
        let block = Block::on(SOURCE..SOURCE + 1, Kind::List, until_ms, TimeoutReply::NullArray).extra_key(DESTINATION);
        ctx.block_for(block.with_wake_conditions(vec![WakeCondition::Length(amount.min)]));
    }
    Ok(())
}
