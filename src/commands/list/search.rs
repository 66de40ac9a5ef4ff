//! LPOS.

use std::ops::ControlFlow;

use super::len_of;
use crate::commands::options::int;
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::CollectionRef;
use crate::resp::Args;
use crate::types::list::{List, Side, compact};

const ZERO_RANK_ERROR: Error = Error::text(
    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
);
const RANK_OUT_OF_RANGE_ERROR: Error =
    Error::text("ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807");
const NEGATIVE_COUNT: Error = Error::text("ERR COUNT can't be negative");
const NEGATIVE_MAXLEN: Error = Error::text("ERR MAXLEN can't be negative");

/// The parsed options of LPOS.
struct LposOptions {
    side: Side,
    /// Number of matches to skip.
    skip: u64,
    /// COUNT: reply with an array of at most this many matches. 0 means all.
    count: Option<u64>,
    /// Maximum number of elements to compare.
    max_compared: u64,
}

fn parse_search(args: &Args<'_>) -> Result<LposOptions, Error> {
    let not_negative = |arg: &[u8], error: Error| int(arg).ok().and_then(|n| u64::try_from(n).ok()).ok_or(error);
    let mut search = LposOptions { side: Side::Front, skip: 0, count: None, max_compared: u64::MAX };
    let mut i = 3;
    while i < args.len() {
        let value = args.opt(i + 1).ok_or(Error::Syntax)?;
        if args.is(i, "rank") {
            let rank = int(value)?;
            match rank {
                i64::MIN => return Err(RANK_OUT_OF_RANGE_ERROR),
                0 => return Err(ZERO_RANK_ERROR),
                _ => {}
            }
            search.side = if rank < 0 { Side::Back } else { Side::Front };
            search.skip = rank.unsigned_abs() - 1;
        } else if args.is(i, "count") {
            search.count = Some(not_negative(value, NEGATIVE_COUNT)?);
        } else if args.is(i, "maxlen") {
            let max = not_negative(value, NEGATIVE_MAXLEN)?;
            search.max_compared = if max == 0 { u64::MAX } else { max };
        } else {
            return Err(Error::Syntax);
        }
        i += 2;
    }
    Ok(search)
}

/// LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len]
pub(crate) fn lpos(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let search = parse_search(args)?;
    let text = args.get(2);
    let Some(list) = ctx.keys.collection::<List>(args.get(1))? else {
        match search.count {
            Some(_) => ctx.out.array(0),
            None => ctx.out.null(),
        }
        return Ok(());
    };
    let max = match search.count {
        Some(0) => u64::MAX,
        Some(count) => count,
        None => 1,
    };
    let (mut passed, mut found) = (0, Vec::new());
    let mut each = |index: u64| {
        passed += 1;
        if passed > search.skip {
            found.push(index);
        }
        if found.len() as u64 == max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    // Cap MAXLEN at the length of the list.
    let max_compared = search.max_compared.min(len_of(&list));
    let _ = match list {
        CollectionRef::Packed(bytes) => {
            compact::matches(bytes, text, search.side, max_compared as usize, |index| each(index as u64))
        }
        CollectionRef::Full(list) => list.matches(text, search.side, max_compared, each),
    };
    match (search.count, found.first()) {
        (Some(_), _) => {
            ctx.out.array(found.len());
            found.iter().for_each(|index| ctx.out.int(*index as i64));
        }
        (None, Some(index)) => ctx.out.int(*index as i64),
        (None, None) => ctx.out.null(),
    }
    Ok(())
}
