//! HGETDEL, HGETEX and HSETEX, which combine field access with deletion or expiry, as in Redis 8.0.

use std::ops::Range;

use super::draft::{HashEditor, KeyEffect};
use super::expiry::{ChangedFields, FieldExpiry};
use super::{Ctx, Outcome};
use crate::commands::Error;
use crate::commands::field_options::{AddOptions, FIELDS, Lifetime, parse_field_expiry_ms};
use crate::commands::options::TimeForm;
use crate::resp::{Args, Writer};
use crate::types::hash::{Hash, Ttl};

fn write_field(hash: &HashEditor<'_>, out: &mut Writer<'_>, field: &[u8]) {
    hash.value(field, |value| match value {
        Some(value) => out.bulk(value),
        None => out.null(),
    });
}

/// HGETDEL key FIELDS numfields field [field ...]
pub(crate) fn hgetdel(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    ctx.keys.exists_for_write::<Hash>(key)?;
    let first = FIELDS.first(args, 2)?;
    let mut deleted = ChangedFields::for_events(ctx);
    let ((), effect) = ctx.change_hash(key, args.iter_from(first), |hash, out| {
        out.array(args.len() - first);
        for field in args.iter_from(first) {
            write_field(hash, out, field);
            if hash.delete(field) {
                deleted.add(field);
            }
        }
        Ok(())
    })?;
    if deleted.count > 0 {
        ctx.notify_hash_change(key, "hdel", &deleted.fields, effect);
        ctx.propagate_fields(&[b"HDEL", key], &args.iter_from(first).collect::<Vec<_>>());
        ctx.changed(deleted.count);
    }
    Ok(())
}

/// What HGETEX does to the fields that it reads.
#[derive(Clone, Copy)]
enum AfterRead {
    Nothing,
    Persist,
    Expire(FieldExpiry),
}

impl AfterRead {
    /// Parses the option at argument `at`, if there is one. Also returns the index of the argument after it.
    fn parse(ctx: &Ctx<'_>, args: &Args<'_>, at: usize) -> Result<(AfterRead, usize), Error> {
        match (args.opt(at).and_then(TimeForm::from_word), args.opt(at + 1)) {
            (Some(form), Some(amount)) => {
                let at_ms = parse_field_expiry_ms(form, amount, &ctx.keys, "hgetex")?;
                Ok((AfterRead::Expire(FieldExpiry::at(ctx, at_ms)), at + 2))
            }
            _ if at < args.len() && args.is(at, "persist") => Ok((AfterRead::Persist, at + 1)),
            _ => Ok((AfterRead::Nothing, at)),
        }
    }
}

/// Returns the option of HGETEX, which may precede or follow the fields, and the arguments that are fields.
fn parse_hgetex(ctx: &Ctx<'_>, args: &Args<'_>) -> Result<(AfterRead, Range<usize>), Error> {
    let (then, at) = AfterRead::parse(ctx, args, 2)?;
    if let (AfterRead::Nothing, Some(count)) = (then, FIELDS.count(args, at)?) {
        let fields = at + 2..at + 2 + count;
        let (then, end) = AfterRead::parse(ctx, args, fields.end)?;
        if end == args.len() {
            return Ok((then, fields));
        }
    }
    Ok((then, FIELDS.first(args, at)?..args.len()))
}

/// HGETEX key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST]
/// FIELDS numfields field [field ...]
pub(crate) fn hgetex(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    ctx.keys.exists_for_write::<Hash>(key)?;
    let (then, listed) = parse_hgetex(ctx, args)?;
    let fields = || args.iter_from(listed.start).take(listed.len());
    let mut touched = ChangedFields::new(ctx);
    let ((), effect) = ctx.change_hash(key, fields(), |hash, out| {
        out.array(listed.len());
        for field in fields() {
            write_field(hash, out, field);
            let Some(prior) = hash.field_state(field) else { continue };
            match then {
                AfterRead::Nothing => continue,
                AfterRead::Persist if prior.expire_at_ms.is_none() => continue,
                AfterRead::Persist => drop(hash.set_expiry(field, None)),
                AfterRead::Expire(ending) => ending.apply(hash, field),
            }
            touched.add(field);
        }
        Ok(())
    })?;
    if effect == KeyEffect::Unchanged {
        return Ok(());
    }
    match then {
        AfterRead::Nothing => {}
        AfterRead::Persist => {
            ctx.hash_event(key, "hpersist", touched.fields.iter().copied());
            let mut count = itoa::Buffer::new();
            let count = count.format(touched.fields.len()).as_bytes();
            ctx.propagate_fields(&[b"HPERSIST", key, b"FIELDS", count], &touched.fields);
        }
        AfterRead::Expire(ending) => ending.notify_and_propagate(ctx, key, &touched, effect),
    }
    ctx.changed(touched.count);
    Ok(())
}

/// HSETEX key [NX | XX] [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds |
/// PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields field value [field value ...]
pub(crate) fn hsetex(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    let options = AddOptions::parse(args, &FIELDS, &ctx.keys)?;
    if let Some(must_exist) = options.key_must_exist {
        ctx.keys.expire_fields(key, options.fields());
        if ctx.keys.exists_for_write::<Hash>(key)? != must_exist {
            ctx.out.int(0);
            return Ok(());
        }
    }
    let ending = match options.lifetime {
        Lifetime::At(at_ms) => Some(FieldExpiry::at(ctx, at_ms)),
        Lifetime::Unspecified | Lifetime::Keep => None,
    };
    let ttl = if options.lifetime == Lifetime::Unspecified { Ttl::Drop } else { Ttl::Keep };
    let mut touched = ChangedFields::new(ctx);
    // `kept` collects the fields whose expiry KEEPTTL preserves. The propagated HSET clears these expiries, so they are
    // propagated again.
    let (propagates, mut kept) = (ctx.propagates(), Vec::new());
    let (sets, effect) = ctx.change_hash(key, options.fields(), |hash, _| {
        if !options.conditions_hold(|field| hash.field_state(field).is_some()) {
            return Ok(false);
        }
        hash.reserve(options.fields().len(), options.data());
        for (field, value) in options.fields().zip(options.data().skip(1).step_by(2)) {
            let prior = hash.set(field, value, ttl);
            touched.add(field);
            match (ending, prior.and_then(|prior| prior.expire_at_ms)) {
                (Some(ending), _) => ending.apply(hash, field),
                (None, Some(at_ms)) if propagates && ttl == Ttl::Keep => kept.push((at_ms, field)),
                (None, _) => {}
            }
        }
        Ok(true)
    })?;
    ctx.out.int(sets as i64);
    if !sets {
        return Ok(());
    }
    ctx.hash_event(key, "hset", options.fields());
    // Propagate HSET and an expiry command instead of HSETEX, which older replicas lack. Fields that expired
    // immediately need no HSET.
    if propagates && ending != Some(FieldExpiry::Now) {
        ctx.propagate_fields(&[b"HSET", key], &options.data().collect::<Vec<_>>());
    }
    if let Some(ending) = ending {
        ending.notify_and_propagate(ctx, key, &touched, effect);
    }
    kept.into_iter().for_each(|(at_ms, field)| ctx.propagate_field_expiry(key, at_ms, &[field]));
    ctx.changed(touched.count);
    Ok(())
}
