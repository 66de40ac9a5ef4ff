//! Commands that copy or serialize values: COPY, DUMP, RESTORE (BUSYKEY).

use super::SAME_OBJECT_ERROR;
use crate::base::transit;
use crate::commands::options::{database, int};
use crate::commands::room::Room;
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::{DetachedValue, EventClass};
use crate::rdb::{self, Portable};
use crate::resp::Args;
use crate::types::value::Value;

/// The maximum number of bytes by which BITFIELD can make a string exceed the size limit. This happens when a field
/// starts just before the limit.
const MAX_BITFIELD_OVERHANG_BYTES: u64 = 8;

/// The limit on the key's length times the number of expiring fields, up to which a restored hash is propagated in a
/// portable form. That form repeats the key for each field. Above the limit, the client's payload is propagated.
const MAX_REPEATED_KEY_BYTES: usize = 32 << 20;

/// The policy for a destination key that already exists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfExists {
    Keep,
    /// The REPLACE option: overwrite the key.
    Replace,
}

/// COPY source destination [DB destination-db] [REPLACE]
pub(crate) fn copy(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (from, to) = (args.get(1), args.get(2));
    let (target, existing) = copy_options(ctx.keys.databases(), ctx.keys.db(), args)?;
    if target == ctx.keys.db() && from == to {
        return Err(SAME_OBJECT_ERROR);
    }
    let copies = ctx.keys.touch(from) && (ctx.keys.in_db(target).kind(to).is_none() || existing == IfExists::Replace);
    let copied = if copies { ctx.keys.try_copy(from)? } else { None };
    ctx.out.int(copied.is_some() as i64);
    if let Some(mut copied) = copied {
        let _room = Room::reserve(ctx, copied.value.heap_bytes())?;
        copied.value = copied.value.into_unshared().ok_or(Error::text("ERR internal error: the value is damaged"))?;
        let mut target = ctx.keys.in_db(target);
        let old = target.kind_to_replace(to);
        target.put(to, copied);
        target.event(to, EventClass::Generic, "copy_to");
        target.announce_replaced(to, old);
        ctx.changed(1);
    }
    Ok(())
}

/// Returns the destination database of a COPY that runs in database `db`.
pub(crate) fn copy_destination_db(args: &Args<'_>, db: usize) -> usize {
    copy_options(usize::MAX, db, args).map_or(db, |(target, _)| target)
}

fn copy_options(databases: usize, db: usize, args: &Args<'_>) -> Result<(usize, IfExists), Error> {
    let (mut target, mut existing) = (db, IfExists::Keep);
    let mut i = 3;
    while i < args.len() {
        if args.is(i, "replace") {
            existing = IfExists::Replace;
        } else if args.is(i, "db") && i + 1 < args.len() {
            target = database(databases, args.get(i + 1))?;
            i += 1;
        } else {
            return Err(Error::Syntax);
        }
        i += 1;
    }
    Ok((target, existing))
}

/// DUMP key
pub(crate) fn dump(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    let copied = if ctx.keys.touch(key) { ctx.keys.try_copy(key)? } else { None };
    match copied {
        Some(taken) if !transit::may_allocate(2 * taken.value.heap_bytes()) => return Err(Error::OutOfMemory),
        Some(taken) => ctx.out.bulk_owned(rdb::dump_in(ctx.dialect, taken.value.as_ref(), ctx.compression)),
        None => ctx.out.null(),
    }
    Ok(())
}

/// The access metadata (idle time or frequency) to give a restored key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Now,
    /// The IDLETIME option.
    IdleSeconds(u64),
    /// The FREQ option: the LFU counter.
    Frequency(u8),
}

struct RestoreOptions {
    existing: IfExists,
    /// ABSTTL: the TTL argument is a Unix time in milliseconds.
    ttl_is_absolute: bool,
    access: Access,
}

impl RestoreOptions {
    fn parse(args: &Args<'_>) -> Result<RestoreOptions, Error> {
        let mut options = RestoreOptions { existing: IfExists::Keep, ttl_is_absolute: false, access: Access::Now };
        let mut i = 4;
        while i < args.len() {
            i += options.parse_option(args, i)?;
        }
        Ok(options)
    }

    /// Parses the option at argument `i`. Returns the number of arguments it consumes.
    fn parse_option(&mut self, args: &Args<'_>, i: usize) -> Result<usize, Error> {
        let number = args.opt(i + 1);
        match (self.access, number) {
            _ if args.is(i, "replace") => self.existing = IfExists::Replace,
            _ if args.is(i, "absttl") => self.ttl_is_absolute = true,
            (Access::Now | Access::IdleSeconds(_), Some(number)) if args.is(i, "idletime") => {
                let seconds = u64::try_from(int(number)?);
                let seconds = seconds.map_err(|_| Error::text("ERR Invalid IDLETIME value, must be >= 0"))?;
                self.access = Access::IdleSeconds(seconds);
                return Ok(2);
            }
            (Access::Now | Access::Frequency(_), Some(number)) if args.is(i, "freq") => {
                let frequency = u8::try_from(int(number)?);
                let frequency =
                    frequency.map_err(|_| Error::text("ERR Invalid FREQ value, must be >= 0 and <= 255"))?;
                self.access = Access::Frequency(frequency);
                return Ok(2);
            }
            _ => return Err(Error::Syntax),
        }
        Ok(1)
    }

    /// Converts `ttl_ms` to an absolute expiry. 0 means no expiry.
    fn expire_at_ms(&self, ttl_ms: u64, now_ms: u64) -> Option<u64> {
        match ttl_ms {
            0 => None,
            _ if self.ttl_is_absolute => Some(ttl_ms),
            // As in Redis, a sum that overflows counts as a time in the past.
            _ => Some(ttl_ms.checked_add(now_ms).filter(|at_ms| *at_ms <= i64::MAX as u64).unwrap_or(0)),
        }
    }
}

/// Propagates RESTORE with an absolute expiry, and with a payload that replicas of Redis and of Valkey accept.
fn propagate_restore(ctx: &mut Ctx<'_>, args: &Args<'_>, value: &Value, relative_expiry_at_ms: Option<u64>) {
    let is_affordable = |form: &Portable| form.field_expiries.len() * args.get(1).len() <= MAX_REPEATED_KEY_BYTES;
    let portable = Portable::of(value.as_ref(), args.get(3), ctx.compression).filter(is_affordable);
    if portable.is_none() && relative_expiry_at_ms.is_none() {
        return;
    }
    let mut digits = itoa::Buffer::new();
    let mut words: Vec<&[u8]> = args.iter_from(0).collect();
    if let Some(at_ms) = relative_expiry_at_ms {
        words[2] = digits.format(at_ms).as_bytes();
        words.push(b"ABSTTL");
    }
    if let Some(portable) = &portable {
        words[3] = &portable.payload;
    }
    ctx.propagate_as(&words);
    let mut expiries = portable.map_or_else(Vec::new, |portable| portable.field_expiries);
    expiries.sort_by_key(|(_, at_ms)| *at_ms);
    for same_time in expiries.chunk_by(|one, next| one.1 == next.1) {
        let (at_ms, count) = (same_time[0].1.to_string(), same_time.len().to_string());
        let mut words = vec![&b"HPEXPIREAT"[..], args.get(1), at_ms.as_bytes(), b"FIELDS", count.as_bytes()];
        words.extend(same_time.iter().map(|(field, _)| field.as_slice()));
        ctx.propagate_as(&words);
    }
}

/// RESTORE key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]
pub(crate) fn restore(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    let options = RestoreOptions::parse(args)?;
    if options.existing == IfExists::Keep && ctx.keys.kind(key).is_some() {
        return Err(Error::text("BUSYKEY Target key name already exists."));
    }
    let ttl_ms = u64::try_from(int(args.get(2))?).map_err(|_| Error::text("ERR Invalid TTL value, must be >= 0"))?;
    let longest = ctx.max_bulk_bytes + MAX_BITFIELD_OVERHANG_BYTES;
    let completed = if ctx.keys.is_from_primary() { rdb::add_missing_checksum(args.get(3)) } else { None };
    let payload = completed.as_deref().unwrap_or(args.get(3));
    ctx.keys.count_checked_payload();
    let value = rdb::restore(payload, longest, ctx.encodings).map_err(|error| Error::text(error.message()))?;
    let expire_at_ms = options.expire_at_ms(ttl_ms, ctx.keys.now_ms());
    if expire_at_ms.is_some_and(|at_ms| ctx.keys.is_past(at_ms)) {
        // The expiry has already passed, so the only effect is that REPLACE removes the old value.
        let removed = ctx.keys.discard(key);
        if removed {
            ctx.event(key, "del");
            ctx.propagate_as(&[b"DEL", key]);
        }
        ctx.changed(removed as u64);
    } else {
        Room::check_result(ctx, value.heap_bytes().saturating_sub(payload.len()))?;
        if ctx.propagates() {
            propagate_restore(ctx, args, &value, expire_at_ms.filter(|_| !options.ttl_is_absolute));
        }
        let old = ctx.keys.kind_to_replace(key);
        ctx.keys.put(key, DetachedValue { value, raw: false, expire_at_ms });
        match options.access {
            Access::Now => {}
            Access::IdleSeconds(seconds) => ctx.keys.set_idle_ms(key, seconds.saturating_mul(1000)),
            Access::Frequency(frequency) => ctx.keys.set_frequency(key, frequency),
        }
        ctx.event(key, "restore");
        ctx.keys.announce_replaced(key, old);
        ctx.changed(1);
    }
    ctx.out.ok();
    Ok(())
}
