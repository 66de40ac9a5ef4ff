//! HGETDEL, HGETEX and HSETEX, which combine field access with deletion or expiry, as in Redis 8.0.

use super::draft::{HashEditor, KeyEffect};
use super::expiry::{ChangedFields, FieldExpiry};
use super::{Ctx, Outcome};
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
    ctx.keys.collection_for_write::<Hash>(key)?;
    let first = FIELDS.first(args, 2)?;
    let (deleted, effect) = ctx.change_hash(key, args.iter_from(first), |hash, out| {
        out.array(args.len() - first);
        let mut deleted = 0;
        for field in args.iter_from(first) {
            write_field(hash, out, field);
            deleted += u64::from(hash.delete(field));
        }
        Ok(deleted)
    })?;
    if deleted > 0 {
        ctx.notify_hash_change(key, "hdel", effect);
        ctx.propagate_fields(&[b"HDEL", key], &args.iter_from(first).collect::<Vec<_>>());
        ctx.changed(deleted);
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

/// HGETEX key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST]
/// FIELDS numfields field [field ...]
pub(crate) fn hgetex(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    ctx.keys.collection_for_write::<Hash>(key)?;
    let (then, at) = match TimeForm::from_word(args.get(2)) {
        Some(form) => {
            let at_ms = parse_field_expiry_ms(form, args.get(3), ctx.keys.now_ms(), "hgetex")?;
            (AfterRead::Expire(FieldExpiry::at(ctx, at_ms)), 4)
        }
        None if args.is(2, "persist") => (AfterRead::Persist, 3),
        None => (AfterRead::Nothing, 2),
    };
    let first = FIELDS.first(args, at)?;
    let mut touched = ChangedFields::new(ctx);
    let ((), effect) = ctx.change_hash(key, args.iter_from(first), |hash, out| {
        out.array(args.len() - first);
        for field in args.iter_from(first) {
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
            ctx.hash_event(key, "hpersist");
            let mut count = itoa::Buffer::new();
            let count = count.format(touched.fields.len()).as_bytes();
            ctx.propagate_fields(&[b"HPERSIST", key, b"FIELDS", count], &touched.fields);
        }
        AfterRead::Expire(ending) => ending.notify_and_propagate(ctx, key, &touched, effect),
    }
    ctx.changed(touched.count);
    Ok(())
}

/// HSETEX key [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds |
/// KEEPTTL] FIELDS numfields field value [field value ...]
pub(crate) fn hsetex(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    let options = AddOptions::parse(args, &FIELDS, ctx.keys.now_ms())?;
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
    ctx.hash_event(key, "hset");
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
