//! Idempotent producers: the IDMP and IDMPAUTO options of XADD, XIDMPRECORD and XCFGSET.
//!
//! Every node expires records by its own clock, so a replica may remember more or less than its primary. Whether a
//! message becomes an entry is therefore decided by the primary alone.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use super::{parse_id, stream_for_write};
use crate::commands::options::int;
use crate::commands::{Ctx, Error, Outcome};
use crate::resp::Args;
use crate::types::stream::{Id, IdempotencyLimits, MAX_ID_TEXT, NewId, Stream, automatic_iid};
use crate::types::{Collection, lazy_free};

/// The IDMP or IDMPAUTO option of XADD.
#[derive(Clone, Copy)]
pub(super) struct IdmpOption<'a> {
    producer: &'a [u8],
    /// `None` for IDMPAUTO.
    iid: Option<&'a [u8]>,
}

impl<'a> IdmpOption<'a> {
    /// Parses the option at argument `i` into `option`. Returns the number of arguments that it consumes, or `None` if
    /// it is another option.
    pub(super) fn parse(option: &mut Option<Self>, args: &Args<'a>, i: usize) -> Result<Option<usize>, Error> {
        let (name, iid) = match args.len() - i - 1 {
            1.. if args.is(i, "idmpauto") => ("IDMPAUTO", None),
            2.. if args.is(i, "idmp") => ("IDMP", Some(args.get(i + 2))),
            _ => return Ok(None),
        };
        let producer = args.get(i + 1);
        if option.replace(IdmpOption { producer, iid }).is_some() {
            return Err(Error::text("ERR syntax error, IDMP/IDMPAUTO specified multiple times"));
        }
        if producer.is_empty() {
            return Err(Error::with(format!("ERR syntax error, {name} requires a non-empty producer ID")));
        }
        if iid.is_some_and(<[u8]>::is_empty) {
            return Err(Error::text("ERR syntax error, IDMP requires a non-empty idempotent ID"));
        }
        Ok(Some(2 + usize::from(iid.is_some())))
    }

    pub(super) fn message(self, fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Message<'a> {
        let iid = self.iid.map_or_else(|| Cow::Owned(automatic_iid(fields).to_vec()), Cow::Borrowed);
        Message { producer: self.producer, iid }
    }
}

/// The identity of a message: its producer, and that producer's ID for it.
pub(super) struct Message<'a> {
    producer: &'a [u8],
    iid: Cow<'a, [u8]>,
}

impl Message<'_> {
    fn find(&self, stream: &Stream) -> Option<Id> {
        stream.idempotency().find(self.producer, &self.iid)
    }

    /// If the message is a duplicate, counts it, propagates that, and returns the ID of the original entry.
    pub(super) fn count_duplicate(&self, ctx: &mut Ctx<'_>, key: &[u8], new: NewId) -> Result<Option<Id>, Error> {
        let is_from_primary = ctx.keys.is_from_primary();
        let Some(stream) = stream_for_write(&mut ctx.keys, key)? else { return Ok(None) };
        let (found, last_id) = (self.find(stream), stream.log().last_id());
        // A primary sends a new entry with its ID. Redis sends a duplicate with `*`, and Basalt with the original ID.
        let original = match new {
            NewId::Given(id) if is_from_primary => Some(id).filter(|id| *id <= last_id),
            _ if is_from_primary => found.or(Some(last_id)),
            _ => found,
        };
        let Some(id) = original else { return Ok(None) };
        let state = stream.idempotency_mut();
        state.duplicates = state.duplicates.wrapping_add(1);
        ctx.keys.touch_modified(key);
        ctx.changed(1);
        if id > last_id {
            // XSETID has made the old ID valid again, so a replica would add an entry.
            ctx.propagate_nothing();
            return Ok(Some(id));
        }
        // A Redis replica that has forgotten the message refuses the old ID, so the fields are never stored.
        let mut text = [0; MAX_ID_TEXT];
        ctx.propagate_as(&[
            b"XADD",
            key,
            b"NOMKSTREAM",
            b"IDMP",
            self.producer,
            &self.iid,
            id.text(&mut text),
            b"",
            b"",
        ]);
        Ok(Some(id))
    }

    /// Remembers that the message became the entry `id` of the stream at `key`.
    pub(super) fn record(&self, ctx: &mut Ctx<'_>, key: &[u8], id: Id) -> Outcome {
        let now_ms = ctx.keys.now_ms();
        let state = stream_for_write(&mut ctx.keys, key)?.ok_or(Error::NoSuchKey)?.idempotency_mut();
        let before = state.next_check_ms();
        state.record(self.producer, &self.iid, id, now_ms);
        let after = state.next_check_ms();
        ctx.keys.producer_expiry_changed(key, before, after);
        Ok(())
    }

    /// Propagates the record, after its entry was propagated as a plain XADD. With XADD ... IDMP, a Redis replica that
    /// still remembers an expired message would drop the new entry.
    pub(super) fn propagate(&self, ctx: &mut Ctx<'_>, key: &[u8], id: Id) {
        if ctx.encodings.is_member
            && let Ok(Some(stream)) = stream_for_write(&mut ctx.keys, key)
            && stream.idempotency().records_len() == 1
        {
            let limits = stream.idempotency().limits();
            propagate_limits(ctx, key, limits);
        }
        ctx.propagate_as(&[b"XIDMPRECORD", key, self.producer, &self.iid, id.text(&mut [0; MAX_ID_TEXT])]);
    }
}

/// Propagates both limits of a stream, which another member of the group may have taken from other directives.
fn propagate_limits(ctx: &mut Ctx<'_>, key: &[u8], limits: IdempotencyLimits) {
    let mut digits = itoa::Buffer::new();
    let duration = digits.format(limits.duration_s).as_bytes();
    ctx.propagate_with_number(&[b"XCFGSET", key, b"IDMP-DURATION", duration, b"IDMP-MAXSIZE"], limits.max_size.into());
}

/// XIDMPRECORD key pid iid stream-id
pub(crate) fn xidmprecord(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (key, id) = (args.get(1), parse_id(args.get(4))?);
    let message = Message { producer: args.get(2), iid: args.get(3).into() };
    if message.producer.is_empty() {
        return Err(Error::text("ERR producer ID must be non-empty"));
    }
    if message.iid.is_empty() {
        return Err(Error::text("ERR idempotent ID must be non-empty"));
    }
    let is_from_primary = ctx.keys.is_from_primary();
    let stream = stream_for_write(&mut ctx.keys, key)?.ok_or(Error::NoSuchKey)?;
    if !is_from_primary && !stream.log().contains(id) {
        return Err(Error::text("ERR No such message in stream"));
    }
    match message.find(stream) {
        Some(known) if known == id => {}
        Some(_) if !is_from_primary => {
            return Err(Error::text("ERR IID already exists for this producer with a different stream ID"));
        }
        Some(_) | None => {
            message.record(ctx, key, id)?;
            message.propagate(ctx, key, id);
            ctx.keys.touch_modified(key);
            ctx.changed(1);
        }
    }
    ctx.out.ok();
    Ok(())
}

/// XCFGSET key [IDMP-DURATION idmp-duration] [IDMP-MAXSIZE idmp-maxsize]
pub(crate) fn xcfgset(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    let stream = stream_for_write(&mut ctx.keys, key)?.ok_or(Error::NoSuchKey)?;
    let old = stream.idempotency();
    let (limits, check_ms) = (parse_limits(args, old.limits())?, old.next_check_ms());
    let is_new = limits != old.limits();
    if is_new {
        let forgotten = stream.replace_idempotency(old.with_limits(limits));
        lazy_free::free_later(Box::new(forgotten.into_object()));
        ctx.keys.producer_expiry_changed(key, check_ms, None);
    }
    if ctx.encodings.is_member {
        propagate_limits(ctx, key, limits);
    }
    if is_new || ctx.encodings.is_member {
        ctx.keys.touch_modified(key);
        ctx.changed(1);
    }
    ctx.out.ok();
    Ok(())
}

/// Parses the options of XCFGSET, and returns `old` with their changes.
fn parse_limits(args: &Args<'_>, old: IdempotencyLimits) -> Result<IdempotencyLimits, Error> {
    if args.len() == 2 {
        return Err(Error::text("ERR At least one parameter must be specified"));
    }
    let (mut duration_s, mut max_size) = (None, None);
    for i in (2..args.len()).step_by(2) {
        let value = args.opt(i + 1).ok_or(Error::Syntax)?;
        if args.is(i, "idmp-duration") {
            parse_limit(&mut duration_s, value, "IDMP-DURATION", IdempotencyLimits::DURATIONS_S, "seconds")?;
        } else if args.is(i, "idmp-maxsize") {
            parse_limit(&mut max_size, value, "IDMP-MAXSIZE", IdempotencyLimits::MAX_SIZES, "entries")?;
        } else {
            return Err(Error::Syntax);
        }
    }
    Ok(IdempotencyLimits {
        duration_s: duration_s.unwrap_or(old.duration_s),
        max_size: max_size.unwrap_or(old.max_size),
    })
}

fn parse_limit(limit: &mut Option<u32>, value: &[u8], name: &str, range: RangeInclusive<u32>, unit: &str) -> Outcome {
    if limit.is_some() {
        return Err(Error::with(format!("ERR {name} specified multiple times")));
    }
    *limit = u32::try_from(int(value)?).ok().filter(|value| range.contains(value));
    if limit.is_none() {
        return Err(Error::with(format!("ERR {name} must be between {} and {} {unit}", range.start(), range.end())));
    }
    Ok(())
}
