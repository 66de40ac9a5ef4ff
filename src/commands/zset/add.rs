//! ZADD and ZINCRBY, and the ZADD logic that GEOADD reuses.

use super::event;
use crate::commands::scratch::with_scratch;
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::CollectionMut;
use crate::resp::Args;
use crate::types::numbers::{parse_f64, parse_i64};
use crate::types::zset::compact::{self, Limits, Update};
use crate::types::zset::{Change, Zset};

const NOT_A_NUMBER: Error = Error::text("ERR resulting score is not a number (NaN)");
/// Integers of up to this many characters convert to a double exactly.
const MAX_EXACT_INTEGER_CHARS: usize = 15;

/// The options of ZADD, which precede the scores.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Conditions {
    /// NX
    pub if_absent: bool,
    /// XX
    pub if_present: bool,
    /// GT
    if_greater: bool,
    /// LT
    if_less: bool,
    /// CH
    pub counts_changes: bool,
    /// INCR
    increments: bool,
}

impl Conditions {
    /// Accepts `word` if it is one of the options.
    fn parse_option(&mut self, word: &[u8]) -> bool {
        let words: [(&[u8], &mut bool); 6] = [
            (b"nx", &mut self.if_absent),
            (b"xx", &mut self.if_present),
            (b"ch", &mut self.counts_changes),
            (b"incr", &mut self.increments),
            (b"gt", &mut self.if_greater),
            (b"lt", &mut self.if_less),
        ];
        let found = words.into_iter().find(|(known, _)| word.eq_ignore_ascii_case(known));
        found.map(|(_, condition)| *condition = true).is_some()
    }

    fn check(&self, pairs: usize) -> Outcome {
        let both = |a: bool, b: bool| a && b;
        if both(self.if_absent, self.if_present) {
            return Err(Error::text("ERR XX and NX options at the same time are not compatible"));
        }
        if both(self.if_greater, self.if_absent)
            || both(self.if_less, self.if_absent)
            || both(self.if_greater, self.if_less)
        {
            return Err(Error::text("ERR GT, LT, and/or NX options at the same time are not compatible"));
        }
        if self.increments && pairs > 1 {
            return Err(Error::text("ERR INCR option supports a single increment-element pair"));
        }
        Ok(())
    }

    /// Returns the member's new score, or `None` to leave it unchanged.
    #[inline]
    fn new_score(&self, current: Option<f64>, given: f64) -> Result<Option<f64>, Error> {
        let Some(current) = current else { return Ok((!self.if_present).then_some(given)) };
        if self.if_absent {
            return Ok(None);
        }
        let score = if self.increments { current + given } else { given };
        if score.is_nan() {
            return Err(NOT_A_NUMBER);
        }
        let refused = self.if_less && score >= current || self.if_greater && score <= current;
        Ok((!refused).then_some(score))
    }
}

/// The parsed scores, and the argument positions of their members.
#[derive(Clone, Copy)]
pub(crate) struct Pairs<'a> {
    pub args: Args<'a>,
    pub scores: &'a [f64],
    /// Index of the first member. The others follow at intervals of `step`.
    pub first: usize,
    pub step: usize,
}

impl<'a> Pairs<'a> {
    fn iter(&self) -> impl Iterator<Item = (f64, &'a [u8])> {
        let Pairs { args, first, step, .. } = *self;
        self.scores.iter().enumerate().map(move |(at, score)| (*score, args.get(first + at * step)))
    }
}

/// The combined result of all score-member pairs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AddSummary {
    pub added: u64,
    pub updated: u64,
    /// The last new score that the NX, XX, GT and LT conditions allowed, for the reply to INCR.
    score: Option<f64>,
}

impl AddSummary {
    pub(crate) fn changes(&self) -> u64 {
        self.added + self.updated
    }

    fn count(&mut self, change: Change, decided: Option<f64>) {
        match change {
            Change::Added(_) => self.added += 1,
            Change::Moved { .. } => self.updated += 1,
            Change::None(_) => {}
        }
        self.score = decided.or(self.score);
    }
}

/// ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]
pub(crate) fn zadd(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    zadd_with(ctx, args, Conditions::default())
}

/// ZINCRBY key increment member
pub(crate) fn zincrby(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    zadd_with(ctx, args, Conditions { increments: true, ..Conditions::default() })
}

fn zadd_with(ctx: &mut Ctx<'_>, args: &Args<'_>, mut conditions: Conditions) -> Outcome {
    let mut at = 2;
    while at < args.len() && conditions.parse_option(args.get(at)) {
        at += 1;
    }
    let rest = args.len() - at;
    if rest == 0 || !rest.is_multiple_of(2) {
        return Err(Error::Syntax);
    }
    conditions.check(rest / 2)?;
    if rest == 2 {
        let scores = [score(args.get(at))?];
        return finish(ctx, conditions, &Pairs { args: *args, scores: &scores, first: at + 1, step: 2 });
    }
    let scores = args.iter_from(at).step_by(2).map(score).collect::<Result<Vec<f64>, Error>>()?;
    finish(ctx, conditions, &Pairs { args: *args, scores: &scores, first: at + 1, step: 2 })
}

#[inline]
fn score(arg: &[u8]) -> Result<f64, Error> {
    if arg.len() <= MAX_EXACT_INTEGER_CHARS
        && let Some(number) = parse_i64(arg)
    {
        return Ok(number as f64);
    }
    parse_f64(arg).ok_or(Error::NotFloat)
}

fn finish(ctx: &mut Ctx<'_>, conditions: Conditions, pairs: &Pairs<'_>) -> Outcome {
    let tally = add(ctx, conditions, pairs)?;
    match (conditions.increments, tally.score) {
        (true, Some(score)) => ctx.out.double(score),
        (true, None) => ctx.out.null(),
        (false, _) if conditions.counts_changes => ctx.out.int(tally.changes() as i64),
        (false, _) => ctx.out.int(tally.added as i64),
    }
    Ok(())
}

/// Sets scores in the sorted set at argument 1, emits the event and counts the changes. Does not write the reply.
pub(crate) fn add(ctx: &mut Ctx<'_>, conditions: Conditions, pairs: &Pairs<'_>) -> Result<AddSummary, Error> {
    let key = pairs.args.get(1);
    let tally = with_scratch(|new| {
        let held = ctx.keys.collection_for_write::<Zset>(key)?;
        let run = match held {
            Some(CollectionMut::Full(set)) => {
                let mut tally = AddSummary::default();
                add_to_full(set, conditions, pairs.iter(), &mut tally)?;
                if tally.changes() > 0 {
                    ctx.keys.changed(key);
                }
                return Ok(tally);
            }
            Some(CollectionMut::Packed(run)) => run,
            None if conditions.if_present => return Ok(AddSummary::default()),
            None => &[],
        };
        let mut tally = AddSummary::default();
        let full = add_to_compact(run, new, conditions, pairs, ctx.encodings.zset, &mut tally)?;
        if tally.changes() > 0 {
            match full {
                Some(full) => ctx.keys.set_full(key, full),
                None => ctx.keys.set_packed::<Zset>(key, new),
            }
        }
        Ok::<_, Error>(tally)
    })?;
    if tally.changes() > 0 {
        event(ctx, key, if conditions.increments { "zincr" } else { "zadd" });
        ctx.changed(tally.changes());
    }
    Ok(tally)
}

fn add_to_full<'a>(
    set: &mut Zset,
    conditions: Conditions,
    pairs: impl Iterator<Item = (f64, &'a [u8])>,
    tally: &mut AddSummary,
) -> Outcome {
    for (score, member) in pairs {
        let mut decided = Ok(None);
        let change = set.update(member, |current| {
            decided = conditions.new_score(current, score);
            decided.as_ref().ok().copied().flatten()
        });
        tally.count(change, decided?);
    }
    Ok(())
}

/// Writes the modified compact set to `new`, or returns the full set if it outgrew the compact encoding.
fn add_to_compact(
    run: &[u8],
    new: &mut Vec<u8>,
    conditions: Conditions,
    pairs: &Pairs<'_>,
    limits: Limits,
    tally: &mut AddSummary,
) -> Result<Option<Zset>, Error> {
    let mut walk = pairs.iter();
    // Convert up front if there are too many pairs for the compact encoding, even though some members may already
    // exist.
    let mut full = (pairs.scores.len() > limits.entries).then(|| Zset::from_compact(run));
    let mut spare = Vec::new();
    while full.is_none() {
        let Some((score, member)) = walk.next() else { return Ok(None) };
        let mut decided = Ok(None);
        let decide = |current| {
            decided = conditions.new_score(current, score);
            decided.as_ref().ok().copied().flatten()
        };
        let unchanged = tally.changes() == 0;
        let update = if unchanged {
            compact::update(run, member, limits, decide, new)
        } else {
            spare.clear();
            compact::update(new, member, limits, decide, &mut spare)
        };
        let decided = decided?;
        match update {
            Update::Done(change) => {
                if !unchanged && !matches!(change, Change::None(_)) {
                    std::mem::swap(new, &mut spare);
                }
                tally.count(change, decided);
            }
            Update::NeedsFull => {
                let mut set = Zset::from_compact(if unchanged { run } else { new });
                tally.count(set.insert(score, member), decided);
                full = Some(set);
            }
        }
    }
    if let Some(set) = &mut full {
        add_to_full(set, conditions, walk, tally)?;
    }
    Ok(full)
}
