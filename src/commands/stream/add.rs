//! XADD and XTRIM.

use super::delete::{Effects, ReferencePolicy};
use super::idempotency::{IdmpOption, Message};
use super::{INVALID_ID, event, parse_id, stream_for_write, write_id};
use crate::commands::options::int;
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::KeyView;
use crate::resp::Args;
use crate::types::stream::{AppendError, BlockLimits, Id, Keep, MAX_ID_TEXT, NewId, Precision, Stream};

/// An approximate trim without LIMIT removes at most as many entries as fit in this many stream blocks.
const BLOCKS_PER_TRIM: u64 = 100;
const DEFAULT_ENTRIES_PER_TRIM: u64 = 10_000;
const MAX_ENTRIES_PER_TRIM: u64 = 1_000_000;

#[derive(Clone, Copy)]
struct Trim {
    keep: Keep,
    precision: Precision,
    references: ReferencePolicy,
}

/// The result of a trim.
struct TrimResult {
    entries: u64,
    replay: TrimPropagation,
}

/// How a trim is propagated, so that a replica removes the same entries even if its stream blocks have different
/// boundaries.
enum TrimPropagation {
    Exactly(Keep),
    Effects(Effects),
}

impl TrimPropagation {
    /// Propagates the trim as commands of its own.
    fn propagate(&self, ctx: &mut Ctx<'_>, key: &[u8]) {
        match self {
            TrimPropagation::Effects(effects) => effects.propagate(ctx, key),
            TrimPropagation::Exactly(keep) => {
                let (mut number, mut text) = (itoa::Buffer::new(), [0; MAX_ID_TEXT]);
                let [word, operator, value] = exact_trim_args(*keep, &mut number, &mut text);
                ctx.propagate_as(&[b"XTRIM", key, word, operator, value]);
            }
        }
    }
}

impl Trim {
    fn run(self, stream: &mut Stream) -> TrimResult {
        if self.references != ReferencePolicy::Keep {
            let before = stream.len();
            let effects = Effects::of_trim(stream, self.keep, self.precision, self.references);
            return TrimResult { entries: before - stream.len(), replay: TrimPropagation::Effects(effects) };
        }
        let log = stream.log_mut();
        let entries = log.trim(self.keep, self.precision);
        let exactly = match self.keep {
            keep if self.is_exact() => keep,
            Keep::Last(_) => Keep::Last(log.len()),
            Keep::From(_) => Keep::From(log.first_block_id()),
        };
        TrimResult { entries, replay: TrimPropagation::Exactly(exactly) }
    }

    fn is_exact(self) -> bool {
        self.precision == Precision::Exact
    }
}

/// The trim options of XTRIM, which XADD accepts before its ID.
#[derive(Default)]
struct Options {
    keep: Option<Keep>,
    approximate: bool,
    limit: Option<u64>,
    references: Option<ReferencePolicy>,
    no_mkstream: bool,
}

impl Options {
    /// Parses the option at argument `i`. Returns the number of arguments it consumes, or `None` if it is not an
    /// option.
    fn parse_option(&mut self, args: &Args<'_>, i: usize) -> Result<Option<usize>, Error> {
        let remaining = args.len() - i - 1;
        let is_maxlen = args.is(i, "maxlen");
        if remaining > 0 && (is_maxlen || args.is(i, "minid")) {
            const MAXLEN_WITH_MINID_ERROR: Error =
                Error::text("ERR syntax error, MAXLEN and MINID options at the same time are not compatible");
            if self.keep.is_some() {
                return Err(MAXLEN_WITH_MINID_ERROR);
            }
            let operator = remaining >= 2 && matches!(args.get(i + 1), b"~" | b"=");
            self.approximate = operator && args.get(i + 1) == b"~";
            let at = i + 1 + usize::from(operator);
            self.keep = Some(if is_maxlen { maxlen(args.get(at))? } else { Keep::From(parse_id(args.get(at))?) });
            return Ok(Some(at + 1 - i));
        }
        if remaining > 0 && args.is(i, "limit") {
            let limit = int(args.get(i + 1))?;
            let limit = u64::try_from(limit).map_err(|_| Error::text("ERR The LIMIT argument must be >= 0."))?;
            self.limit = Some(limit);
            return Ok(Some(2));
        }
        if self.references.is_none() {
            self.references = ReferencePolicy::from_word(args.get(i));
            return Ok(self.references.map(|_| 1));
        }
        Ok(None)
    }

    /// Returns whether the options have the same effect on any replica and are supported by Redis 7.0.
    fn can_propagate_verbatim(&self) -> bool {
        !self.approximate && self.references.is_none()
    }

    /// Validates the options and returns the requested trim. LIMIT is ignored in a command from a primary: the primary
    /// has already applied the limit, and only repeats its client's argument.
    fn trim(&self, keys: &KeyView<'_>, limits: BlockLimits) -> Result<Option<Trim>, Error> {
        if self.keep.is_none() && self.limit.is_some_and(|limit| limit > 0) {
            return Err(Error::text("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"));
        }
        let is_from_primary = keys.is_from_primary();
        if self.limit.is_some() && !self.approximate && !is_from_primary {
            return Err(Error::text("ERR syntax error, LIMIT cannot be used without the special ~ option"));
        }
        let Some(keep) = self.keep else { return Ok(None) };
        let precision = match (self.approximate, self.limit) {
            (false, _) => Precision::Exact,
            (true, _) if is_from_primary => Precision::WholeBlocks { limit: 0 },
            (true, Some(limit)) => Precision::WholeBlocks { limit },
            (true, None) => Precision::WholeBlocks { limit: default_limit(limits) },
        };
        Ok(Some(Trim { keep, precision, references: self.references.unwrap_or(ReferencePolicy::Keep) }))
    }
}

fn maxlen(arg: &[u8]) -> Result<Keep, Error> {
    let entries = u64::try_from(int(arg)?).map_err(|_| Error::text("ERR The MAXLEN argument must be >= 0."))?;
    Ok(Keep::Last(entries))
}

fn default_limit(limits: BlockLimits) -> u64 {
    match BLOCKS_PER_TRIM * u64::from(limits.max_entries) {
        0 => DEFAULT_ENTRIES_PER_TRIM,
        entries => entries.min(MAX_ENTRIES_PER_TRIM),
    }
}

/// The parsed arguments of XADD.
struct AddRequest<'a> {
    new: NewId,
    id_at: usize,
    options: Options,
    trim: Option<Trim>,
    idmp: Option<IdmpOption<'a>>,
    args: Args<'a>,
}

impl<'a> AddRequest<'a> {
    fn parse(args: &Args<'a>, keys: &KeyView<'_>, limits: BlockLimits) -> Result<AddRequest<'a>, Error> {
        let mut options = Options::default();
        let mut i = 2;
        let (mut new, mut idmp) = (None, None);
        while i < args.len() && new.is_none() {
            if args.get(i) == b"*" {
                new = Some(NewId::Auto);
            } else if let Some(taken) = options.parse_option(args, i)? {
                i += taken;
            } else if args.is(i, "nomkstream") {
                options.no_mkstream = true;
                i += 1;
            } else if let Some(taken) = IdmpOption::parse(&mut idmp, args, i)? {
                i += taken;
            } else {
                new = Some(NewId::parse(args.get(i)).ok_or(INVALID_ID)?);
                if idmp.is_some() && !keys.is_from_primary() {
                    return Err(Error::text(
                        "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
                    ));
                }
            }
        }
        let trim = options.trim(keys, limits)?;
        let texts = args.len().saturating_sub(i + 1);
        let Some(new) = new.filter(|_| texts >= 2 && texts.is_multiple_of(2)) else {
            return Err(Error::arity("xadd"));
        };
        if new == NewId::Given(Id::MIN) {
            return Err(Error::text("ERR The ID specified in XADD must be greater than 0-0"));
        }
        Ok(AddRequest { new, id_at: i, options, trim, idmp, args: *args })
    }

    fn fields(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone + use<'a> {
        let args = self.args;
        (self.id_at + 1..args.len()).step_by(2).map(move |i| (args.get(i), args.get(i + 1)))
    }

    fn run(&self, stream: &mut Stream, now_ms: u64, limits: BlockLimits) -> Result<(Id, Option<TrimResult>), Error> {
        let log = stream.log_mut();
        let id = log.append(self.new, now_ms, self.fields(), limits).map_err(|error| match error {
            AppendError::Exhausted => {
                Error::text("ERR The stream has exhausted the last possible ID, unable to add more items")
            }
            AppendError::NotGreater => {
                Error::text("ERR The ID specified in XADD is equal or smaller than the target stream top item")
            }
            AppendError::TooLarge => Error::text("ERR Elements are too large to be stored"),
        })?;
        Ok((id, self.trim.map(|trim| trim.run(stream))))
    }

    /// Propagates XADD with the assigned ID, and with its trim rewritten to remove the same entries on a replica. A
    /// command that needs neither rewrite is propagated verbatim.
    fn propagate(&self, ctx: &mut Ctx<'_>, id: Id, message: Option<&Message<'_>>, trimmed: Option<TrimResult>) {
        let Some(propagation) = &mut ctx.propagation else { return };
        if matches!(self.new, NewId::Given(_)) && self.options.can_propagate_verbatim() {
            return;
        }
        let (mut number, mut text) = (itoa::Buffer::new(), [0; MAX_ID_TEXT]);
        let trim = match trimmed.as_ref().map(|trimmed| &trimmed.replay) {
            // XIDMPRECORD needs the entry, so the trim must follow it.
            Some(TrimPropagation::Exactly(keep)) if message.is_none() => {
                Some(exact_trim_args(*keep, &mut number, &mut text))
            }
            Some(_) | None => None,
        };
        let (key, texts) = (self.args.get(1), self.args.iter_from(self.id_at + 1));
        let no_mkstream: &[&[u8]] = if self.options.no_mkstream { &[b"NOMKSTREAM"] } else { &[] };
        let trim = trim.as_ref().map_or(&[][..], |words| words);
        let count = 3 + no_mkstream.len() + trim.len() + (self.args.len() - self.id_at - 1);
        let mut id_text = [0; MAX_ID_TEXT];
        let words = [&b"XADD"[..], key].into_iter().chain(no_mkstream.iter().copied());
        let words = words.chain(trim.iter().copied()).chain([id.text(&mut id_text)]);
        propagation.push_all(count, words.chain(texts));
        if let Some(message) = message {
            message.propagate(ctx, key, id);
        }
        if let Some(trimmed) = trimmed.filter(|trimmed| trim.is_empty() && trimmed.entries > 0) {
            trimmed.replay.propagate(ctx, key);
        }
    }
}

/// Returns the arguments of an exact trim.
fn exact_trim_args<'t>(keep: Keep, number: &'t mut itoa::Buffer, text: &'t mut [u8; MAX_ID_TEXT]) -> [&'t [u8]; 3] {
    match keep {
        Keep::Last(entries) => [b"MAXLEN", b"=", number.format(entries).as_bytes()],
        Keep::From(id) => [b"MINID", b"=", id.text(text)],
    }
}

/// XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO pid | IDMP pid iid]
/// [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] <* | id> field value [field value ...]
pub(crate) fn xadd(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let limits = ctx.encodings.stream;
    let addition = AddRequest::parse(args, &ctx.keys, limits)?;
    let (key, now_ms) = (args.get(1), ctx.keys.now_ms());
    let message = addition.idmp.map(|option| option.message(addition.fields()));
    if let Some(message) = &message
        && let Some(original) = message.count_duplicate(ctx, key, addition.new)?
    {
        write_id(&mut ctx.out, original);
        return Ok(());
    }
    let (id, trimmed) = match stream_for_write(&mut ctx.keys, key)? {
        Some(stream) => {
            let done = addition.run(stream, now_ms, limits)?;
            ctx.keys.changed(key);
            done
        }
        None if addition.options.no_mkstream => {
            ctx.out.null();
            return Ok(());
        }
        None => {
            let mut stream = Stream::with_directives(ctx.encodings.stream_idempotency);
            let done = addition.run(&mut stream, now_ms, limits)?;
            ctx.keys.set_full(key, stream);
            done
        }
    };
    if let Some(message) = &message {
        message.record(ctx, key, id)?;
    }
    write_id(&mut ctx.out, id);
    event(&mut ctx.keys, key, "xadd");
    if trimmed.as_ref().is_some_and(|trimmed| trimmed.entries > 0) {
        event(&mut ctx.keys, key, "xtrim");
    }
    ctx.changed(1);
    addition.propagate(ctx, id, message.as_ref(), trimmed);
    Ok(())
}

/// XTRIM key <MAXLEN | MINID> [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]
pub(crate) fn xtrim(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let mut options = Options::default();
    let mut i = 2;
    while i < args.len() {
        i += options.parse_option(args, i)?.ok_or(Error::Syntax)?;
    }
    const MISSING_TRIM_STRATEGY_ERROR: Error =
        Error::text("ERR syntax error, XTRIM must be called with a trimming strategy");
    // If XTRIM lacks both MAXLEN/MINID and the `~` that LIMIT requires, the missing MAXLEN/MINID is reported first.
    if options.keep.is_none() && options.limit == Some(0) {
        return Err(MISSING_TRIM_STRATEGY_ERROR);
    }
    let trim = options.trim(&ctx.keys, ctx.encodings.stream)?.ok_or(MISSING_TRIM_STRATEGY_ERROR)?;
    let key = args.get(1);
    let trimmed = stream_for_write(&mut ctx.keys, key)?.map(|stream| trim.run(stream));
    let entries = trimmed.as_ref().map_or(0, |trimmed| trimmed.entries);
    ctx.out.int(entries as i64);
    if let Some(trimmed) = trimmed.filter(|_| entries > 0) {
        ctx.keys.changed(key);
        event(&mut ctx.keys, key, "xtrim");
        ctx.changed(entries);
        if !options.can_propagate_verbatim() {
            trimmed.replay.propagate(ctx, key);
        }
    }
    Ok(())
}
