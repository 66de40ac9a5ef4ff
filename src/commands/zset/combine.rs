//! Unions, intersections and differences of sets and sorted sets.
//!
//! Keys are processed one at a time: the first supplies the elements, and each later key updates them. Unions and
//! intersections take the smallest set first, as Redis does, so floating point sums match Redis bit for bit.

use std::ops::{ControlFlow, Range};

use super::member_list::{Index, MemberList, propagate_result, store};
use super::{ReplyShape, write_name};
use crate::commands::options::int;
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::{CollectionRef, Held, KeyView, Kind, ValueRef};
use crate::resp::Args;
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

    fn heap_bytes(self) -> usize {
        match self {
            Members::Plain(set) => set.heap_bytes(),
            Members::Sorted(ZsetRef::Compact(run)) => run.len(),
            Members::Sorted(ZsetRef::Full(set)) => set.heap_bytes(),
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
    heap_bytes: usize,
    weight: f64,
    /// Whether the key is a set with expiring members.
    has_expiries: bool,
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

    /// Returns the size of the sources that [`combine`] copies.
    fn copied_bytes(&self, operation: Operation) -> usize {
        let sources = self.sources.iter();
        match operation {
            Operation::Union => sources.map(|source| source.heap_bytes).sum(),
            Operation::Inter => sources.min_by_key(|source| source.len).map_or(0, |source| source.heap_bytes),
            Operation::Diff => self.sources.first().map_or(0, |source| source.heap_bytes),
        }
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
        let heap_bytes = members.map_or(0, Members::heap_bytes);
        sources.push(Source { key, len: members.map_or(0, Members::len), heap_bytes, weight: 1.0, has_expiries });
    }
    Ok(sources)
}

/// Returns the members at `key` without counting a keyspace hit or miss again.
fn members<'k>(ctx: &'k mut Ctx<'_>, key: &[u8]) -> Result<Option<Members<'k>>, Error> {
    let now_ms = ctx.keys.fields_now_ms();
    ctx.keys.value(key).map(|value| Members::of(value, now_ms)).transpose()
}

/// Computes the result, in sorted set order.
fn combine(ctx: &mut Ctx<'_>, mut request: Request<'_>, operation: Operation) -> Result<MemberList, Error> {
    if operation != Operation::Diff {
        request.sources.sort_by_key(|source| source.len);
    }
    let mut result = match operation {
        Operation::Union => union(ctx, &request),
        Operation::Inter => inter(ctx, &request),
        Operation::Diff => diff(ctx, &request),
    }?;
    result.sort();
    Ok(result)
}

/// Returns the elements of one source, with its weight applied.
fn collect(ctx: &mut Ctx<'_>, source: &Source<'_>, aggregate: Aggregate) -> Result<MemberList, Error> {
    let mut all = MemberList::default();
    if let Some(members) = members(ctx, source.key)? {
        members.for_each(|name, score| all.push(name, number_or_zero(aggregate.weighted(source, score))));
    }
    Ok(all)
}

fn union(ctx: &mut Ctx<'_>, request: &Request<'_>) -> Result<MemberList, Error> {
    let mut sources = request.sources.iter().filter(|source| source.len > 0);
    let aggregate = request.aggregate;
    if let Some(last) = request.sources.last()
        && sources.clone().count() == 1
    {
        return collect(ctx, last, aggregate);
    }
    // Room for the two largest sources is at most twice what the result needs.
    let expected = request.sources.iter().rev().take(2).map(|source| source.len).sum();
    let (mut all, mut index) = (MemberList::default(), Index::with_capacity(expected));
    sources.try_for_each(|source| {
        if let Some(members) = members(ctx, source.key)? {
            members.for_each(|name, score| {
                index.merge(&mut all, name, number_or_zero(aggregate.weighted(source, score)), |a, b| {
                    aggregate.of(a, b)
                });
            });
        }
        Ok::<_, Error>(())
    })?;
    Ok(all)
}

fn inter(ctx: &mut Ctx<'_>, request: &Request<'_>) -> Result<MemberList, Error> {
    let Some((first, others)) = request.sources.split_first() else { return Ok(MemberList::default()) };
    if first.len == 0 {
        return Ok(MemberList::default());
    }
    let mut all = collect(ctx, first, request.aggregate)?;
    for source in others {
        let Some(members) = members(ctx, source.key)? else { return Ok(MemberList::default()) };
        let aggregate = request.aggregate;
        all.retain(|name, score| Some(aggregate.of(score, aggregate.weighted(source, members.score(name)?))));
    }
    Ok(all)
}

/// Counts the intersection up to the limit, without collecting it. With LIMIT 1, even large sets are only scanned up to
/// their first common member.
fn count_intersection(keys: &KeyView<'_>, request: &Request<'_>) -> usize {
    if request.sources.iter().any(|source| source.len == 0) {
        return 0;
    }
    let mut sets: Vec<_> = request.sources.iter().filter_map(|source| Members::found(keys, source.key)).collect();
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
fn diff(ctx: &mut Ctx<'_>, request: &Request<'_>) -> Result<MemberList, Error> {
    let Some((first, others)) = request.sources.split_first() else { return Ok(MemberList::default()) };
    if others.iter().any(|source| source.key == first.key) {
        return Ok(MemberList::default());
    }
    let mut all = collect(ctx, first, request.aggregate)?;
    let (mut pooled, mut index) = (MemberList::default(), Index::with_capacity(0));
    for source in others {
        let Some(members) = members(ctx, source.key)? else { continue };
        if others.len() > 1 && source.len * POOLING_COST < all.len() {
            members.for_each(|name, score| index.merge(&mut pooled, name, score, |kept, _| kept));
        } else {
            all.retain(|name, score| members.score(name).is_none().then_some(score));
        }
    }
    if pooled.len() > 0 {
        all.retain(|name, score| (!index.contains(&pooled, name)).then_some(score));
    }
    Ok(all)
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
            let result = combine(ctx, request, form.operation)?;
            store(ctx, args.get(1), &result, form.name, 1)?;
            if logs_result {
                propagate_result(ctx, args.get(1), &result);
            }
        }
        ResultUsage::Reply if ctx.out.drops_for_copy(request.copied_bytes(form.operation)) => {}
        ResultUsage::Reply => {
            let with_scores = request.with_scores;
            let result = combine(ctx, request, form.operation)?;
            reply(ctx, &result, with_scores);
        }
    }
    Ok(())
}

fn reply(ctx: &mut Ctx<'_>, result: &MemberList, with_scores: bool) {
    let shape = ReplyShape::with_scores(with_scores, ctx.out.proto());
    shape.begin(&mut ctx.out, result.len());
    result.iter().for_each(|(name, score)| match shape {
        ReplyShape::Names => write_name(&mut ctx.out, Item::Str(name)),
        ReplyShape::Flat | ReplyShape::Nested => shape.write(&mut ctx.out, Item::Str(name), score),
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
