//! ZRANDMEMBER and ZSCAN.

use std::ops::ControlFlow;

use hashbrown::HashSet;

use super::{ReplyShape, lookup, write_name};
use crate::commands::options::int;
use crate::commands::random_repeats::write_repeated;
use crate::commands::scan_options::{self, ScanOptions, ScanPayload};
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::Rng;
use crate::resp::{Args, DoubleText, Writer};
use crate::types::numbers::with_general_17;
use crate::types::packed::Item;
use crate::types::zset::{Direction, ScoreBound, ZsetRef, compact};

/// ZRANDMEMBER key [count [WITHSCORES]]
pub(crate) fn zrandmember(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    if args.len() > 2 {
        return reply_with_count(ctx, args);
    }
    let mut rng = ctx.keys.rng();
    let Some(set) = lookup(&mut ctx.keys, args.get(1))? else {
        ctx.out.null();
        return Ok(());
    };
    match pick(set, &mut rng) {
        Some((name, _)) => write_name(&mut ctx.out, name),
        None => ctx.out.null(),
    }
    Ok(())
}

fn pick<'a>(set: ZsetRef<'a>, rng: &mut Rng) -> Option<(Item<'a>, f64)> {
    match set {
        ZsetRef::Compact(run) => set.get(rng.below(compact::len(run).max(1))),
        ZsetRef::Full(full) => {
            full.random(|| rng.next_u64()).map(|element| (Item::Str(element.borrow().name()), element.score()))
        }
    }
}

fn reply_with_count(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    const OUT_OF_RANGE: Error =
        Error::text("ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807");
    let count = int(args.get(2))?;
    if count == i64::MIN {
        return Err(OUT_OF_RANGE);
    }
    if args.len() > 4 || args.opt(3).is_some_and(|word| !word.eq_ignore_ascii_case(b"withscores")) {
        return Err(Error::Syntax);
    }
    let with_scores = args.len() == 4;
    if with_scores && count.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(Error::text("ERR value is out of range"));
    }
    let mut rng = ctx.keys.rng();
    let out = &mut ctx.out;
    let set = lookup(&mut ctx.keys, args.get(1))?;
    let Some(set) = set.filter(|_| count != 0) else {
        out.array(0);
        return Ok(());
    };
    let shape = ReplyShape::with_scores(with_scores, out.proto());
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if count < 0 {
        shape.begin(out, wanted);
        write_with_repeats(out, set, wanted, shape, rng);
    } else {
        write_distinct(out, set, wanted, shape, &mut rng);
    }
    Ok(())
}

/// Writes `wanted` random elements, which may repeat.
fn write_with_repeats(out: &mut Writer<'_>, set: ZsetRef<'_>, wanted: usize, shape: ReplyShape, rng: Rng) {
    let draw = |out: &mut Writer<'_>, rng: &mut Rng| {
        if let Some((name, score)) = pick(set, rng) {
            shape.write(out, name, score);
        }
    };
    write_repeated(out, wanted as u64, rng, draw, |pool| {
        set.for_each_from(ScoreBound::Included(f64::NEG_INFINITY), |name, score| {
            pool.add(|out| shape.write(out, name, score));
            if pool.is_full() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
    });
}

/// Writes up to `wanted` distinct random elements.
fn write_distinct(out: &mut Writer<'_>, set: ZsetRef<'_>, wanted: usize, shape: ReplyShape, rng: &mut Rng) {
    let len = set.len();
    shape.begin(out, wanted.min(len));
    if wanted >= len {
        return set.for_each(0..len, Direction::Ascending, |name, score| shape.write(out, name, score));
    }
    // Floyd's sampling algorithm: each step adds one rank, and all subsets are equally likely.
    let mut chosen = HashSet::with_capacity(wanted);
    for last in len - wanted..len {
        let rank = rng.below(last + 1);
        let rank = if chosen.insert(rank) { rank } else { last };
        chosen.insert(rank);
        if let Some((name, score)) = set.get(rank) {
            shape.write(out, name, score);
        }
    }
}

/// ZSCAN key cursor [MATCH pattern] [COUNT count] [NOSCORES]
pub(crate) fn zscan(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let cursor = scan_options::cursor(args)?;
    let out = &mut ctx.out;
    let Some(set) = lookup(&mut ctx.keys, args.get(1))? else {
        scan_options::reply_empty(out);
        return Ok(());
    };
    let options = ScanOptions::parse(args, ScanPayload::Score)?;
    scan_options::reply(out, |found| match set {
        ZsetRef::Compact(run) => {
            for entry in compact::entries(run) {
                let mut room = [0; _];
                let name = entry.name.text(&mut room);
                if options.matches(name) {
                    found.push(name);
                    if !options.names_only {
                        // Adding zero turns -0 into 0, as Redis does for a small sorted set.
                        found.push(DoubleText::of(entry.score + 0.0).as_bytes());
                    }
                }
            }
            0
        }
        // As in Redis, a large set prints scores with 17 digits.
        ZsetRef::Full(full) => full.scan(cursor, options.count, |name, score| {
            if options.matches(name) {
                found.push(name);
                if !options.names_only {
                    with_general_17(score, |text| found.push(text));
                }
            }
        }),
    });
    Ok(())
}
