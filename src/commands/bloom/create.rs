//! BF.RESERVE and BF.INSERT: the parameters of a new filter.

use super::{NO_MEMORY, Room, TOO_LARGE, add_items, filter_for_write};
use crate::commands::{Ctx, Error, Outcome};
use crate::resp::Args;
use crate::types::bloom::{
    Bloom, HEADER_ITERATOR, MAX_CAPACITY, MAX_ERROR_RATE, MAX_EXPANSION, Outline, Refusal, Settings,
};
use crate::types::numbers::{parse_f64, parse_i64};

/// The most arguments of BF.RESERVE, with its name.
const MAX_RESERVE_ARGUMENTS: usize = 7;

/// The parameters for a filter that a command may create.
#[derive(Clone, Copy)]
pub(super) struct Request {
    capacity: u64,
    error_rate: f64,
    expansion: u32,
    scales: bool,
}

impl Request {
    pub(super) fn new(settings: &Settings) -> Request {
        let Settings { capacity, error_rate, expansion, .. } = *settings;
        Request { capacity, error_rate, expansion, scales: expansion != 0 }
    }

    /// Returns the empty filter and logs its creation. The caller must store it under `key`.
    #[cold]
    pub(super) fn create(self, ctx: &mut Ctx<'_>, key: &[u8]) -> Result<Bloom, Error> {
        let (error_rate, scales) = (self.error_rate.min(MAX_ERROR_RATE), self.scales && self.expansion != 0);
        let room = Room::of(ctx);
        let filter = Outline::new(self.capacity, error_rate, self.expansion, scales)
            .and_then(|outline| Bloom::new(&outline, |growth| room.allows(growth)))
            .map_err(|refusal| match refusal {
                Refusal::Invalid | Refusal::Full => Error::text("ERR could not create filter"),
                Refusal::TooLarge => TOO_LARGE,
                Refusal::NoMemory => NO_MEMORY,
            })?;
        if ctx.propagates() {
            let mut digits = itoa::Buffer::new();
            let iterator = digits.format(HEADER_ITERATOR).as_bytes();
            ctx.propagate_as(&[b"BF.LOADCHUNK", key, iterator, &filter.outline().encode()]);
        }
        Ok(filter)
    }
}

/// BF.RESERVE key error_rate capacity [EXPANSION expansion] [NONSCALING]
pub(crate) fn reserve(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (key, request) = (args.get(1), parse_reserve(args, &ctx.encodings.bloom)?);
    if filter_for_write(&mut ctx.keys, key)?.is_some() {
        return Err(Error::text("ERR item exists"));
    }
    let filter = request.create(ctx, key)?;
    ctx.keys.set_full(key, filter);
    ctx.changed(1);
    ctx.out.ok();
    Ok(())
}

/// Parses the arguments of BF.RESERVE. As in Redis, unknown options are ignored.
fn parse_reserve(args: &Args<'_>, settings: &Settings) -> Result<Request, Error> {
    if args.len() > MAX_RESERVE_ARGUMENTS {
        return Err(Error::arity("bf.reserve"));
    }
    let mut request = Request::new(settings);
    let error_rate = parse_f64(args.get(2)).ok_or(Error::text("ERR bad error rate"))?;
    request.error_rate =
        valid_rate(error_rate).ok_or(Error::text("ERR error rate must be in the range (0.000000, 1.000000)"))?;
    let capacity = parse_i64(args.get(3)).ok_or(Error::text("ERR bad capacity"))?;
    request.capacity =
        valid_capacity(capacity).ok_or(Error::text("ERR capacity must be in the range [1, 1073741824]"))?;
    let find = |option: &str| (4..args.len()).find(|&at| args.is(at, option));
    request.scales &= find("nonscaling").is_none();
    if let Some(at) = find("expansion") {
        let expansion = args.opt(at + 1).ok_or(Error::text("ERR no expansion"))?;
        let expansion = parse_i64(expansion).ok_or(Error::text("ERR bad expansion"))?;
        if expansion != 0 && !request.scales {
            return Err(Error::text("Nonscaling filters cannot expand"));
        }
        request.expansion =
            valid_expansion(expansion).ok_or(Error::text("ERR expansion must be in the range [0, 32768]"))?;
    }
    Ok(request)
}

/// BF.INSERT key [CAPACITY capacity] [ERROR error] [EXPANSION expansion] [NOCREATE] [NONSCALING] ITEMS item [item ...]
///
/// As in Redis, the first letters of an option identify it.
pub(crate) fn insert(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (mut request, mut may_create) = (Request::new(&ctx.encodings.bloom), true);
    let mut words = args.iter_from(2);
    let mut next = || words.next().ok_or_else(|| Error::arity("bf.insert"));
    loop {
        let option = next()?;
        let starts = |with: &[u8]| option.get(..with.len()).is_some_and(|start| start.eq_ignore_ascii_case(with));
        if starts(b"i") {
            break;
        } else if starts(b"c") {
            request.capacity = parse_i64(next()?).and_then(valid_capacity).ok_or(Error::text("Bad capacity"))?;
        } else if starts(b"er") {
            request.error_rate = parse_f64(next()?).and_then(valid_rate).ok_or(Error::text("Bad error rate"))?;
        } else if starts(b"e") {
            request.expansion = parse_i64(next()?).and_then(valid_expansion).ok_or(Error::text("Bad expansion"))?;
        } else if starts(b"noc") {
            may_create = false;
        } else if starts(b"n") {
            request.scales = false;
        } else {
            return Err(Error::text("Unknown argument received"));
        }
    }
    if words.len() == 0 {
        return Err(Error::arity("bf.insert"));
    }
    add_items(ctx, args, args.len() - words.len(), may_create.then_some(request))
}

fn valid_rate(rate: f64) -> Option<f64> {
    (rate > 0.0 && rate < 1.0).then_some(rate)
}

fn valid_capacity(capacity: i64) -> Option<u64> {
    (1..=MAX_CAPACITY).contains(&capacity).then_some(capacity as u64)
}

fn valid_expansion(expansion: i64) -> Option<u32> {
    (0..=MAX_EXPANSION).contains(&expansion).then_some(expansion as u32)
}
