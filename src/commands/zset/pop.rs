//! ZPOPMIN, ZPOPMAX, ZMPOP and their blocking variants.
//!
//! They are propagated as a ZPOPMIN or ZPOPMAX on the key that was popped, with a count if one was requested.

use std::ops::Range;

use super::ReplyShape;
use super::remove::remove_ranks;
use crate::commands::blocking::{TimeoutReply, deadline_from_seconds};
use crate::commands::options::int;
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::Kind;
use crate::resp::Args;
use crate::types::zset::Direction;

/// The end to pop elements from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Min,
    Max,
}

impl End {
    fn parse(word: &[u8]) -> Option<End> {
        [(&b"min"[..], End::Min), (b"max", End::Max)]
            .into_iter()
            .find(|(known, _)| word.eq_ignore_ascii_case(known))
            .map(|(_, end)| end)
    }

    fn event(self) -> &'static str {
        match self {
            End::Min => "zpopmin",
            End::Max => "zpopmax",
        }
    }

    /// Returns the name of the command to propagate.
    fn command(self) -> &'static [u8] {
        match self {
            End::Min => b"ZPOPMIN",
            End::Max => b"ZPOPMAX",
        }
    }

    fn direction(self) -> Direction {
        match self {
            End::Min => Direction::Ascending,
            End::Max => Direction::Descending,
        }
    }

    /// Returns the ranks of the first `count` of `len` elements from this end.
    fn ranks(self, count: usize, len: usize) -> Range<usize> {
        match self {
            End::Min => 0..count.min(len),
            End::Max => len.saturating_sub(count)..len,
        }
    }
}

/// The reply format for popped elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PopReply {
    /// Members and scores.
    Plain(ReplyShape),
    /// One flat array: the key, then members and scores.
    KeyFirst,
    /// The key, and an array of members with their scores.
    KeyAndArray,
}

/// Pops elements from a sorted set and replies with them. Returns their number, or `None` without a reply if the key is
/// missing.
fn take(ctx: &mut Ctx<'_>, key: &[u8], end: End, count: usize, form: PopReply) -> Result<Option<usize>, Error> {
    remove_ranks(ctx, key, end.event(), |set, out| {
        let ranks = end.ranks(count, set.len());
        let shape = match form {
            PopReply::Plain(shape) => {
                shape.begin(out, ranks.len());
                shape
            }
            PopReply::KeyFirst => {
                out.array(1 + 2 * ranks.len());
                out.bulk(key);
                ReplyShape::Flat
            }
            PopReply::KeyAndArray => {
                out.array(2);
                out.bulk(key);
                out.array(ranks.len());
                ReplyShape::Nested
            }
        };
        set.for_each(ranks.clone(), end.direction(), |name, score| shape.write(out, name, score));
        ranks
    })
}

/// Parses an element count of at least `least`. Every failure has the same error text.
fn count(arg: &[u8], least: i64, error: &'static str) -> Result<usize, Error> {
    let count = int(arg).ok().filter(|count| *count >= least);
    count.and_then(|count| usize::try_from(count).ok()).ok_or(Error::text(error))
}

/// ZPOPMIN key [count]
pub(crate) fn zpopmin(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    pop(ctx, args, End::Min)
}

/// ZPOPMAX key [count]
pub(crate) fn zpopmax(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    pop(ctx, args, End::Max)
}

fn pop(ctx: &mut Ctx<'_>, args: &Args<'_>, end: End) -> Outcome {
    if args.len() > 3 {
        return Err(Error::Syntax);
    }
    let (count, shape) = match args.opt(2) {
        None => (1, ReplyShape::Flat),
        Some(arg) => {
            let count = count(arg, 0, "ERR value is out of range, must be positive")?;
            (count, ReplyShape::with_scores(true, ctx.out.proto()))
        }
    };
    if take(ctx, args.get(1), end, count, PopReply::Plain(shape))?.is_none() {
        ctx.out.array(0);
    }
    Ok(())
}

/// The parsed arguments of ZMPOP and BZMPOP.
struct Request {
    /// Indices of the key arguments.
    keys: Range<usize>,
    end: End,
    count: usize,
}

impl Request {
    /// Parses the arguments. `numkeys` is the index of the key count.
    fn parse(args: &Args<'_>, numkeys: usize) -> Result<Request, Error> {
        let keys = count(args.get(numkeys), 1, "ERR numkeys should be greater than 0")?;
        let first = numkeys + 1;
        let keys_end = first.saturating_add(keys);
        let end = args.opt(keys_end).and_then(End::parse).ok_or(Error::Syntax)?;
        let mut asked = None;
        let mut at = keys_end + 1;
        while at < args.len() {
            let amount = args.opt(at + 1).filter(|_| asked.is_none() && args.is(at, "count")).ok_or(Error::Syntax)?;
            asked = Some(count(amount, 1, "ERR count should be greater than 0")?);
            at += 2;
        }
        Ok(Request { keys: first..keys_end, end, count: asked.unwrap_or(1) })
    }

    /// Pops elements from one key. Returns whether the key existed.
    fn take(&self, ctx: &mut Ctx<'_>, key: &[u8]) -> Result<bool, Error> {
        let Some(taken) = take(ctx, key, self.end, self.count, PopReply::KeyAndArray)? else { return Ok(false) };
        ctx.propagate_with_number(&[self.end.command(), key], taken as u64);
        Ok(true)
    }
}

/// ZMPOP numkeys key [key ...] MIN | MAX [COUNT count]
pub(crate) fn zmpop(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let request = Request::parse(args, 1)?;
    for at in request.keys.clone() {
        if request.take(ctx, args.get(at))? {
            return Ok(());
        }
    }
    ctx.out.null_array();
    Ok(())
}

/// BZMPOP timeout numkeys key [key ...] MIN | MAX [COUNT count]
pub(crate) fn bzmpop(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let request = Request::parse(args, 2)?;
    let until_ms = deadline_from_seconds(args.get(1), ctx.keys.steady_ms())?;
    for at in ctx.candidates(request.keys.clone()) {
        if request.take(ctx, args.get(at))? {
            return Ok(());
        }
    }
    ctx.block(request.keys, Kind::Zset, until_ms, TimeoutReply::NullArray);
    Ok(())
}

/// BZPOPMIN key [key ...] timeout
pub(crate) fn bzpopmin(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    pop_or_wait(ctx, args, End::Min)
}

/// BZPOPMAX key [key ...] timeout
pub(crate) fn bzpopmax(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    pop_or_wait(ctx, args, End::Max)
}

fn pop_or_wait(ctx: &mut Ctx<'_>, args: &Args<'_>, end: End) -> Outcome {
    let keys = 1..args.len() - 1;
    let until_ms = deadline_from_seconds(args.get(keys.end), ctx.keys.steady_ms())?;
    for at in ctx.candidates(keys.clone()) {
        let key = args.get(at);
        if take(ctx, key, end, 1, PopReply::KeyFirst)?.is_some() {
            ctx.propagate_as(&[end.command(), key]);
            return Ok(());
        }
    }
    ctx.block(keys, Kind::Zset, until_ms, TimeoutReply::NullArray);
    Ok(())
}
