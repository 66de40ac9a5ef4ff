//! The sorted set commands.
//!
//! A small sorted set is packed into its keyspace entry; a large one is a [`Zset`]. Handlers read both through
//! [`ZsetRef`]. A packed set is modified by writing the new version to a scratch buffer and storing that. ZADD, ZSCORE,
//! ZRANK and ZRANGE allocate nothing beyond the data.
//!
//! - this file: shared helpers, and the commands that return a score, rank or count
//! - `add`: ZADD and ZINCRBY
//! - `remove`: ZREM and range removal
//! - `pop`: the commands that remove and return elements, including the blocking ones
//! - `range`: ZRANGE and its variants, ZRANGESTORE
//! - `bounds`: parsing of range bounds
//! - `combine`, `combined`: unions, intersections and differences, and their results
//! - `member_list`: temporary member lists, and storing them as a sorted set
//! - `random_scan`: ZRANDMEMBER and ZSCAN

mod add;
mod bounds;
mod combine;
mod combined;
mod member_list;
mod pop;
mod random_scan;
mod range;
mod remove;

pub(super) use add::{Conditions, Pairs, add};
pub(crate) use add::{zadd, zincrby};
pub(crate) use combine::{zdiff, zdiffstore, zinter, zintercard, zinterstore, zunion, zunionstore};
pub(super) use member_list::{MemberList, propagate_result, store};
pub(crate) use pop::{bzmpop, bzpopmax, bzpopmin, zmpop, zpopmax, zpopmin};
pub(crate) use random_scan::{zrandmember, zscan};
pub(crate) use range::{zrange, zrangebylex, zrangebyscore, zrangestore, zrevrange, zrevrangebylex, zrevrangebyscore};
pub(super) use remove::ranks_to_remove;
pub(crate) use remove::{zrem, zremrangebylex, zremrangebyrank, zremrangebyscore};

use super::{Ctx, Error, Outcome};
use crate::keyspace::{CollectionRef, EventClass, KeyView, ValueError};
use crate::resp::{Args, Proto, Writer};
use crate::types::packed::Item;
use crate::types::zset::{Direction, Zset, ZsetRef};

/// Looks up the sorted set at `key` for reading.
#[inline]
pub(super) fn lookup<'k>(keys: &'k mut KeyView<'_>, key: &[u8]) -> Result<Option<ZsetRef<'k>>, ValueError> {
    Ok(keys.collection::<Zset>(key)?.map(|held| match held {
        CollectionRef::Packed(run) => ZsetRef::Compact(run),
        CollectionRef::Full(set) => ZsetRef::Full(set),
    }))
}

/// Writes a member.
#[inline]
pub(super) fn write_name(out: &mut Writer<'_>, name: Item<'_>) {
    match name {
        Item::Str(text) => out.bulk(text),
        Item::Int(number) => out.bulk_int(number),
    }
}

/// The layout of members and scores in a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplyShape {
    Names,
    /// Member, score, member, score.
    Flat,
    /// An array for each member and its score.
    Nested,
}

impl ReplyShape {
    /// Returns the layout for a reply with or without WITHSCORES.
    fn with_scores(asked: bool, proto: Proto) -> ReplyShape {
        match (asked, proto) {
            (false, _) => ReplyShape::Names,
            (true, Proto::Resp2) => ReplyShape::Flat,
            (true, Proto::Resp3) => ReplyShape::Nested,
        }
    }

    /// Writes the array header for `len` elements.
    fn begin(self, out: &mut Writer<'_>, len: usize) {
        out.array(if self == ReplyShape::Flat { 2 * len } else { len });
    }

    #[inline]
    fn write(self, out: &mut Writer<'_>, name: Item<'_>, score: f64) {
        if self == ReplyShape::Nested {
            out.array(2);
        }
        write_name(out, name);
        if self != ReplyShape::Names {
            out.double(score);
        }
    }
}

/// Emits a keyspace event of the sorted set class.
pub(super) fn event(ctx: &mut Ctx<'_>, key: &[u8], name: &'static str) {
    ctx.keys.event(key, EventClass::SortedSet, name);
}

/// ZCARD key
pub(crate) fn zcard(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let len = lookup(&mut ctx.keys, args.get(1))?.map_or(0, ZsetRef::len);
    ctx.out.int(len as i64);
    Ok(())
}

/// ZSCORE key member
pub(crate) fn zscore(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    match lookup(&mut ctx.keys, args.get(1))?.and_then(|set| set.score(args.get(2))) {
        Some(score) => ctx.out.double(score),
        None => ctx.out.null(),
    }
    Ok(())
}

/// ZMSCORE key member [member ...]
pub(crate) fn zmscore(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let set = lookup(&mut ctx.keys, args.get(1))?;
    ctx.out.array(args.len() - 2);
    for member in args.iter_from(2) {
        match set.and_then(|set| set.score(member)) {
            Some(score) => ctx.out.double(score),
            None => ctx.out.null(),
        }
    }
    Ok(())
}

/// ZRANK key member [WITHSCORE]
pub(crate) fn zrank(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    rank(ctx, args, Direction::Ascending)
}

/// ZREVRANK key member [WITHSCORE]
pub(crate) fn zrevrank(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    rank(ctx, args, Direction::Descending)
}

fn rank(ctx: &mut Ctx<'_>, args: &Args<'_>, direction: Direction) -> Outcome {
    let with_score = args.len() > 3;
    if args.len() > 4 {
        let name = if direction == Direction::Ascending { "zrank" } else { "zrevrank" };
        return Err(Error::arity(name));
    }
    if with_score && !args.is(3, "withscore") {
        return Err(Error::Syntax);
    }
    let set = lookup(&mut ctx.keys, args.get(1))?;
    let Some((set, (rank, score))) = set.and_then(|set| Some((set, set.rank(args.get(2))?))) else {
        if with_score {
            ctx.out.null_array();
        } else {
            ctx.out.null();
        }
        return Ok(());
    };
    let rank = match direction {
        Direction::Ascending => rank,
        Direction::Descending => set.len() - 1 - rank,
    };
    if with_score {
        ctx.out.array(2);
    }
    ctx.out.int(rank as i64);
    if with_score {
        ctx.out.double(score);
    }
    Ok(())
}

/// ZCOUNT key min max
pub(crate) fn zcount(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (min, max) = bounds::scores(args.get(2), args.get(3))?;
    let set = lookup(&mut ctx.keys, args.get(1))?;
    ctx.out.int(set.map_or(0, |set| set.score_range(min, max).len()) as i64);
    Ok(())
}

/// ZLEXCOUNT key min max
pub(crate) fn zlexcount(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (min, max) = bounds::names(args.get(2), args.get(3))?;
    let set = lookup(&mut ctx.keys, args.get(1))?;
    ctx.out.int(set.map_or(0, |set| set.lex_range(min, max, Direction::Ascending).len()) as i64);
    Ok(())
}

#[cfg(test)]
mod tests;
