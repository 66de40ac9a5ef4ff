//! XRANGE and XREVRANGE.

use super::{count_to_limit, parse_count, parse_end, parse_start, stream, write_entries};
use crate::commands::{Ctx, Error, Outcome};
use crate::resp::Args;

/// XRANGE key start end [COUNT count]
pub(crate) fn xrange(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    range(ctx, args, Direction::Forward)
}

/// XREVRANGE key end start [COUNT count]
pub(crate) fn xrevrange(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    range(ctx, args, Direction::Reverse)
}

#[derive(Clone, Copy)]
enum Direction {
    Forward,
    Reverse,
}

fn range(ctx: &mut Ctx<'_>, args: &Args<'_>, direction: Direction) -> Outcome {
    let (start, end) = match direction {
        Direction::Forward => (args.get(2), args.get(3)),
        Direction::Reverse => (args.get(3), args.get(2)),
    };
    let (start, end) = (parse_start(start)?, parse_end(end)?);
    let mut count = None;
    for i in (4..args.len()).step_by(2) {
        let value = args.opt(i + 1).filter(|_| args.is(i, "count")).ok_or(Error::Syntax)?;
        count = Some(parse_count(value)?);
    }
    let Some(stream) = stream(&mut ctx.keys, args.get(1))? else {
        ctx.out.array(0);
        return Ok(());
    };
    let log = stream.log();
    match (count, direction) {
        (Some(0), _) => ctx.out.null_array(),
        (count, Direction::Forward) => {
            write_entries(&mut ctx.out, log.range(start, end), count_to_limit(count.unwrap_or(0)));
        }
        (count, Direction::Reverse) => {
            write_entries(&mut ctx.out, log.range_reversed(start, end), count_to_limit(count.unwrap_or(0)));
        }
    }
    Ok(())
}
