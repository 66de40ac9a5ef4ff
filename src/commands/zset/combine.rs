//! Unions, intersections and differences of sets and sorted sets.
//!
//! Keys are processed one at a time: the first supplies the elements, and each later key updates them. Unions and
//! intersections take the smallest set first, as Redis does, so floating point sums match Redis bit for bit.

use std::ops::{ControlFlow, Range};

use super::combined::{self, Combined, Indexed};
use super::member_list::{MemberList, propagate_result, store};
use super::{ReplyShape, write_name};
use crate::commands::options::int;
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::{CollectionRef, Held, KeyView, Kind, ValueRef};
use crate::resp::{Args, Writer};
use crate::types::Object;
use crate::types::numbers::parse_f64;
use crate::types::packed::{Item, MAX_INTEGER_TEXT};
use crate::types::set::{Set, SetRef};
use crate::types::zset::{Direction, ScoreBound, Zset, ZsetRef};

/// Copying a member into a temporary index costs about as much as this many lookups.
const POOLING_COST: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Union,
    Inter,
    Diff,
}

/// How the result is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResultUsage {
    Reply,
    Store,
    Count,
}

/// The description of one union, intersection or difference command.
struct CombineCommand {
    name: &'static str,
    operation: Operation,
    purpose: ResultUsage,
}

/// AGGREGATE
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights of the keys that have the member. Scores are ignored.
    Count,
}

impl Aggregate {
    fn parse(word: &[u8]) -> Option<Aggregate> {
        [
            (&b"sum"[..], Aggregate::Sum),
            (b"min", Aggregate::Min),
            (b"max", Aggregate::Max),
            (b"count", Aggregate::Count),
        ]
        .into_iter()
        .find(|(known, _)| word.eq_ignore_ascii_case(known))
        .map(|(_, aggregate)| aggregate)
    }

    /// Returns what a member with this score in `source` contributes to the result.
    fn weighted(self, source: &Source<'_>, score: f64) -> f64 {
        if self == Aggregate::Count { source.weight } else { source.weight * score }
    }

    fn of(self, score: f64, other: f64) -> f64 {
        match self {
            Aggregate::Sum | Aggregate::Count => number_or_zero(score + other),
            Aggregate::Min if other < score => other,
            Aggregate::Max if other > score => other,
            Aggregate::Min | Aggregate::Max => score,
        }
    }
}

/// Replaces NaN with 0. NaN results from adding opposite infinities, or from 0 times infinity.
fn number_or_zero(value: f64) -> f64 {
    if value.is_nan() { 0.0 } else { value }
}

/// A read-only view of a set or a sorted set.
#[derive(Clone, Copy)]
enum Members<'a> {
    Plain(SetRef<'a>),
    Sorted(ZsetRef<'a>),
}

impl<'a> Members<'a> {
    fn of(held: Held<'a>, now_ms: u64) -> Result<Members<'a>, Error> {
        // Sets and sorted sets are never cold.
        let Held::Warm(value) = held else { return Err(Error::WrongType) };
        match value {
            ValueRef::Packed(Kind::Set, set) => Ok(Members::Plain(SetRef::Compact(set))),
            ValueRef::Packed(Kind::Zset, run) => Ok(Members::Sorted(ZsetRef::Compact(run))),
            ValueRef::Object(Object::Set(set)) => Ok(Members::Plain(SetRef::at(set, now_ms))),
            ValueRef::Object(Object::Zset(set)) => Ok(Members::Sorted(ZsetRef::Full(set))),
            ValueRef::Str(_) | ValueRef::Compressed(_) | ValueRef::Packed(..) | ValueRef::Object(_) => {
                Err(Error::WrongType)
            }
        }
    }

    /// Returns the members at a key that was already looked up. It borrows the keyspace immutably, so a command can
    /// read several keys at once.
    fn found(keys: &'a KeyView<'_>, key: &[u8]) -> Option<Members<'a>> {
        let sorted = keys.peek_collection::<Zset>(key).map(|held| match held {
            CollectionRef::Packed(run) => Members::Sorted(ZsetRef::Compact(run)),
            CollectionRef::Full(set) => Members::Sorted(ZsetRef::Full(set)),
        });
        sorted.or_else(|| {
            keys.peek_collection::<Set>(key).map(|held| match held {
                CollectionRef::Packed(set) => Members::Plain(SetRef::Compact(set)),
                CollectionRef::Full(set) => Members::Plain(SetRef::at(set, keys.fields_now_ms())),
            })
        })
    }

    fn len(self) -> usize {
        match self {
            Members::Plain(set) => set.len(),
            Members::Sorted(set) => set.len(),
        }
    }

    /// Returns the score of a member. Members of plain sets have a score of 1.
    fn score(self, name: &[u8]) -> Option<f64> {
        match self {
            Members::Plain(set) => set.contains(name).then_some(1.0),
            Members::Sorted(set) => set.score(name),
        }
    }

    fn for_each(self, mut each: impl FnMut(Item<'a>, f64)) {
        match self {
            Members::Plain(set) => set.iter().for_each(|name| each(name, 1.0)),
            Members::Sorted(set) => set.for_each(0..set.len(), Direction::Ascending, each),
        }
    }

    /// Passes each member name to `each` until it returns `Break`.
    fn try_for_each_name(self, mut each: impl FnMut(Item<'a>) -> ControlFlow<()>) {
        match self {
            Members::Plain(set) => {
                // It does not matter whether the iteration stopped early.
                let (ControlFlow::Continue(()) | ControlFlow::Break(())) = set.iter().try_for_each(each);
            }
            Members::Sorted(set) => set.for_each_from(ScoreBound::Included(f64::NEG_INFINITY), |name, _| each(name)),
        }
    }
}

/// A key to be combined.
#[derive(Clone, Copy)]
struct Source<'a> {
    key: &'a [u8],
    len: usize,
    weight: f64,
    /// Whether the key is a set with expiring members.
    has_expiries: bool,
}

impl Source<'_> {
    /// Returns the members, or `None` if there are none.
    fn members<'k>(&self, keys: &'k KeyView<'_>) -> Option<Members<'k>> {
        if self.len == 0 { None } else { Members::found(keys, self.key) }
    }
}

/// The parsed arguments of a command.
struct Request<'a> {
    sources: Vec<Source<'a>>,
    aggregate: Aggregate,
    with_scores: bool,
    /// The LIMIT of ZINTERCARD, at which counting stops.
    limit: usize,
}

impl<'a> Request<'a> {
    /// Parses the arguments. Argument `at` is the number of keys.
    fn parse(ctx: &mut Ctx<'_>, args: &Args<'a>, at: usize, form: &CombineCommand) -> Result<Request<'a>, Error> {
        let count = int(args.get(at))?;
        if count < 1 {
            let text = format!("ERR at least 1 input key is needed for '{}' command", form.name);
            return Err(Error::with(text));
        }
        let keys = at + 1;
        let count = usize::try_from(count).ok().filter(|count| *count <= args.len() - keys).ok_or(Error::Syntax)?;
        let sources = sources(ctx, args, keys..keys + count)?;
        let mut request = Request { sources, aggregate: Aggregate::Sum, with_scores: false, limit: usize::MAX };
        let mut at = keys + count;
        while at < args.len() {
            at += request.parse_option(args, at, form)?;
        }
        Ok(request)
    }

    /// Parses the option at `at`. Returns the number of arguments it consumes.
    fn parse_option(&mut self, args: &Args<'a>, at: usize, form: &CombineCommand) -> Result<usize, Error> {
        const NOT_A_WEIGHT: Error = Error::text("ERR weight value is not a float");
        const NEGATIVE_LIMIT_ERROR: Error = Error::text("ERR LIMIT can't be negative");
        let aggregates = form.operation != Operation::Diff && form.purpose != ResultUsage::Count;
        let left = args.len() - at;
        if aggregates && left > self.sources.len() && args.is(at, "weights") {
            for (source, weight) in self.sources.iter_mut().zip(args.iter_from(at + 1)) {
                source.weight = parse_f64(weight).ok_or(NOT_A_WEIGHT)?;
            }
            Ok(1 + self.sources.len())
        } else if aggregates && left >= 2 && args.is(at, "aggregate") {
            self.aggregate = Aggregate::parse(args.get(at + 1)).ok_or(Error::Syntax)?;
            Ok(2)
        } else if form.purpose == ResultUsage::Reply && args.is(at, "withscores") {
            self.with_scores = true;
            Ok(1)
        } else if form.purpose == ResultUsage::Count && left >= 2 && args.is(at, "limit") {
            let limit =
                int(args.get(at + 1)).ok().and_then(|limit| usize::try_from(limit).ok()).ok_or(NEGATIVE_LIMIT_ERROR)?;
            self.limit = if limit == 0 { usize::MAX } else { limit };
            Ok(2)
        } else {
            Err(Error::Syntax)
        }
    }
}

fn sources<'a>(ctx: &mut Ctx<'_>, args: &Args<'a>, keys: Range<usize>) -> Result<Vec<Source<'a>>, Error> {
    let mut sources = Vec::with_capacity(keys.len());
    keys.clone().for_each(|at| ctx.keys.expire_fields(args.get(at), std::iter::empty()));
    for key in keys.map(|at| args.get(at)) {
        let members = if ctx.keys.touch(key) { members(ctx, key)? } else { None };
        let has_expiries = matches!(members, Some(Members::Plain(set)) if set.has_expiries());
        sources.push(Source { key, len: members.map_or(0, Members::len), weight: 1.0, has_expiries });
    }
    Ok(sources)
}

/// Returns the members at `key` without counting a keyspace hit or miss again.
fn members<'k>(ctx: &'k mut Ctx<'_>, key: &[u8]) -> Result<Option<Members<'k>>, Error> {
    let now_ms = ctx.keys.fields_now_ms();
    ctx.keys.value(key).map(|value| Members::of(value, now_ms)).transpose()
}

/// Computes the result, in sorted set order.
fn combine<'k>(keys: &'k KeyView<'_>, mut request: Request<'_>, operation: Operation) -> Combined<'k> {
    if operation != Operation::Diff {
        request.sources.sort_by_key(|source| source.len);
    }
    let mut result = match operation {
        Operation::Union => union(keys, &request),
        Operation::Inter => inter(keys, &request),
        Operation::Diff => diff(keys, &request),
    };
    combined::sort(&mut result);
    result
}

/// Returns the elements of one source, with its weight applied.
fn collect<'k>(keys: &'k KeyView<'_>, source: &Source<'_>, aggregate: Aggregate) -> Combined<'k> {
    let mut all = Vec::with_capacity(source.len);
    if let Some(members) = source.members(keys) {
        members.for_each(|name, score| all.push((name, number_or_zero(aggregate.weighted(source, score)))));
    }
    all
}

fn union<'k>(keys: &'k KeyView<'_>, request: &Request<'_>) -> Combined<'k> {
    let aggregate = request.aggregate;
    if let Some(last) = request.sources.last()
        && request.sources.iter().filter(|source| source.len > 0).count() == 1
    {
        return collect(keys, last, aggregate);
    }
    // Room for the two largest sources is at most twice what the result needs.
    let mut all = Indexed::with_capacity(request.sources.iter().rev().take(2).map(|source| source.len).sum());
    for source in &request.sources {
        let Some(members) = source.members(keys) else { continue };
        members.for_each(|name, score| {
            all.merge(name, number_or_zero(aggregate.weighted(source, score)), |a, b| aggregate.of(a, b))
        });
    }
    all.into_members()
}

fn inter<'k>(keys: &'k KeyView<'_>, request: &Request<'_>) -> Combined<'k> {
    let Some((first, others)) = request.sources.split_first() else { return Vec::new() };
    let aggregate = request.aggregate;
    let mut all = collect(keys, first, aggregate);
    for source in others {
        let Some(members) = source.members(keys) else { return Vec::new() };
        all.retain_mut(|(name, score)| {
            let Some(other) = members.score(name.text(&mut [0; _])) else { return false };
            *score = aggregate.of(*score, aggregate.weighted(source, other));
            true
        });
    }
    all
}

/// Counts the intersection up to the limit, without collecting it. With LIMIT 1, even large sets are only scanned up to
/// their first common member.
fn count_intersection(keys: &KeyView<'_>, request: &Request<'_>) -> usize {
    if request.sources.iter().any(|source| source.len == 0) {
        return 0;
    }
    let mut sets: Vec<_> = request.sources.iter().filter_map(|source| source.members(keys)).collect();
    sets.sort_by_key(|set| set.len());
    let Some((smallest, others)) = sets.split_first() else { return 0 };
    let mut count = 0;
    smallest.try_for_each_name(|name| {
        let mut room = [0; MAX_INTEGER_TEXT];
        let name = name.text(&mut room);
        count += usize::from(others.iter().all(|set| set.score(name).is_some()));
        if count < request.limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    count
}

/// Takes time proportional to the total size of the sources: a large one gets its own pass over the result, and the
/// small ones share a pass.
fn diff<'k>(keys: &'k KeyView<'_>, request: &Request<'_>) -> Combined<'k> {
    let Some((first, others)) = request.sources.split_first() else { return Vec::new() };
    if others.iter().any(|source| source.key == first.key) {
        return Vec::new();
    }
    let mut all = collect(keys, first, request.aggregate);
    let mut pooled = Indexed::with_capacity(0);
    for source in others {
        let Some(members) = source.members(keys) else { continue };
        if others.len() > 1 && source.len * POOLING_COST < all.len() {
            members.for_each(|name, score| pooled.merge(name, score, |kept, _| kept));
        } else {
            all.retain(|(name, _)| members.score(name.text(&mut [0; _])).is_none());
        }
    }
    if !pooled.is_empty() {
        all.retain(|(name, _)| !pooled.contains(*name));
    }
    all
}

fn run(ctx: &mut Ctx<'_>, args: &Args<'_>, form: &CombineCommand) -> Outcome {
    let numkeys = if form.purpose == ResultUsage::Store { 2 } else { 1 };
    let request = Request::parse(ctx, args, numkeys, form)?;
    match form.purpose {
        ResultUsage::Count => ctx.out.int(count_intersection(&ctx.keys, &request) as i64),
        ResultUsage::Store => {
            // Only Redis 8.8 has COUNT, and a replica still sees expired members that are not yet removed.
            let logs_result =
                request.aggregate == Aggregate::Count || request.sources.iter().any(|source| source.has_expiries);
            let mut result = MemberList::default();
            combine(&ctx.keys, request, form.operation).into_iter().for_each(|(name, score)| result.push(name, score));
            store(ctx, args.get(1), &result, form.name, 1)?;
            if logs_result {
                propagate_result(ctx, args.get(1), &result);
            }
        }
        ResultUsage::Reply => {
            let with_scores = request.with_scores;
            reply(&mut ctx.out, &combine(&ctx.keys, request, form.operation), with_scores);
        }
    }
    Ok(())
}

fn reply(out: &mut Writer<'_>, result: &Combined<'_>, with_scores: bool) {
    let shape = ReplyShape::with_scores(with_scores, out.proto());
    shape.begin(out, result.len());
    result.iter().for_each(|&(name, score)| match shape {
        ReplyShape::Names => write_name(out, name),
        ReplyShape::Flat | ReplyShape::Nested => shape.write(out, name, score),
    });
}

/// ZUNION numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM | MIN | MAX | COUNT] [WITHSCORES]
pub(crate) fn zunion(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    run(ctx, args, &CombineCommand { name: "zunion", operation: Operation::Union, purpose: ResultUsage::Reply })
}

/// ZINTER numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM | MIN | MAX | COUNT] [WITHSCORES]
pub(crate) fn zinter(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    run(ctx, args, &CombineCommand { name: "zinter", operation: Operation::Inter, purpose: ResultUsage::Reply })
}

/// ZDIFF numkeys key [key ...] [WITHSCORES]
pub(crate) fn zdiff(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    run(ctx, args, &CombineCommand { name: "zdiff", operation: Operation::Diff, purpose: ResultUsage::Reply })
}

/// ZUNIONSTORE destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM | MIN | MAX | COUNT]
pub(crate) fn zunionstore(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    run(ctx, args, &CombineCommand { name: "zunionstore", operation: Operation::Union, purpose: ResultUsage::Store })
}

/// ZINTERSTORE destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM | MIN | MAX | COUNT]
pub(crate) fn zinterstore(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    run(ctx, args, &CombineCommand { name: "zinterstore", operation: Operation::Inter, purpose: ResultUsage::Store })
}

/// ZDIFFSTORE destination numkeys key [key ...]
pub(crate) fn zdiffstore(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    run(ctx, args, &CombineCommand { name: "zdiffstore", operation: Operation::Diff, purpose: ResultUsage::Store })
}

/// ZINTERCARD numkeys key [key ...] [LIMIT limit]
pub(crate) fn zintercard(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    run(ctx, args, &CombineCommand { name: "zintercard", operation: Operation::Inter, purpose: ResultUsage::Count })
}
