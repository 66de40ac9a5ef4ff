//! The commands that work on keys of any type.
//!
//! - this file: existence, type, removal, renaming and moving, OBJECT, MEMORY USAGE
//! - `expire`: the EXPIRE and TTL families
//! - `transfer`: COPY, DUMP, RESTORE
//! - `migrate`: the arguments of MIGRATE

mod expire;
pub(crate) mod migrate;
mod transfer;

pub(crate) use expire::{expire, expireat, expiretime, persist, pexpire, pexpireat, pexpiretime, pttl, ttl};
pub(crate) use transfer::{copy, copy_destination_db, dump, restore};

use super::options::{database, int};
use super::split::Split;
use super::{Ctx, Error, Outcome, introspect, table};
use crate::keyspace::{EventClass, Meta};
use crate::resp::Args;

/// The error for MOVE or COPY with identical source and destination.
const SAME_OBJECT_ERROR: Error = Error::text("ERR source and destination objects are the same");

/// DEL key [key ...]
pub(crate) fn del(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    Split::DEL.run(ctx, args)
}

#[inline]
pub(super) fn delete_one(ctx: &mut Ctx<'_>, args: &Args<'_>, index: usize) -> bool {
    let key = args.get(index);
    let existed = ctx.keys.remove(key);
    if existed {
        ctx.event(key, "del");
        ctx.changed(1);
    }
    existed
}

/// UNLINK key [key ...]
pub(crate) fn unlink(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    del(ctx, args)
}

/// EXISTS key [key ...]
pub(crate) fn exists(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    Split::EXISTS.run(ctx, args)
}

#[inline]
pub(super) fn find_one(ctx: &mut Ctx<'_>, args: &Args<'_>, index: usize) -> bool {
    ctx.keys.exists(args.get(index))
}

/// TOUCH key [key ...]
pub(crate) fn touch(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    Split::TOUCH.run(ctx, args)
}

#[inline]
pub(super) fn touch_one(ctx: &mut Ctx<'_>, args: &Args<'_>, index: usize) -> bool {
    ctx.keys.touch(args.get(index))
}

/// TYPE key
pub(crate) fn type_(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    // `exists` counts a keyspace hit or miss, which `kind` does not.
    let kind = if ctx.keys.exists(key) { ctx.keys.kind(key) } else { None };
    ctx.out.simple(kind.map_or("none", |kind| kind.name()));
    Ok(())
}

/// RENAME key newkey
pub(crate) fn rename(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (from, to) = (args.get(1), args.get(2));
    require_key(ctx, from)?;
    // The lookup removes the destination key if it has expired.
    ctx.keys.kind(to);
    move_value(ctx, from, to);
    ctx.out.ok();
    Ok(())
}

/// RENAMENX key newkey
pub(crate) fn renamenx(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (from, to) = (args.get(1), args.get(2));
    require_key(ctx, from)?;
    let free = ctx.keys.kind(to).is_none();
    if free {
        move_value(ctx, from, to);
    }
    ctx.out.int(free as i64);
    Ok(())
}

fn require_key(ctx: &mut Ctx<'_>, key: &[u8]) -> Outcome {
    ctx.keys.kind(key).map(|_| ()).ok_or(Error::NoSuchKey)
}

/// Moves the value and expiry of `from` to `to`. Does nothing if both are the same key.
fn move_value(ctx: &mut Ctx<'_>, from: &[u8], to: &[u8]) {
    if from == to {
        return;
    }
    if let Some(taken) = ctx.keys.take_moving(from) {
        let old = ctx.keys.kind_to_replace(to);
        ctx.keys.put_moving(to, taken);
        ctx.event(from, "rename_from");
        ctx.event(to, "rename_to");
        ctx.keys.announce_replaced(to, old);
        ctx.changed(1);
    }
}

/// Returns the destination database of a MOVE.
pub(crate) fn move_destination_db(args: &Args<'_>) -> Option<usize> {
    database(usize::MAX, args.get(2)).ok()
}

/// MOVE key db [REPLACE]
pub(crate) fn move_(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    let target = database(ctx.keys.databases(), args.get(2))?;
    if target == ctx.keys.db() {
        return Err(SAME_OBJECT_ERROR);
    }
    let replaces = args.len() > 3;
    let exists = ctx.keys.kind(key).is_some();
    let is_taken = exists && ctx.keys.in_db(target).kind(key).is_some();
    let moves = exists && (replaces || !is_taken);
    let taken = if moves { ctx.keys.take_moving(key) } else { None };
    ctx.out.int(taken.is_some() as i64);
    if let Some(taken) = taken {
        // Only Valkey 9.2 knows REPLACE.
        if is_taken {
            ctx.propagate_as(&[b"COPY", key, key, b"DB", args.get(2), b"REPLACE"]);
            ctx.propagate_as(&[b"DEL", key]);
        } else if replaces {
            ctx.propagate_as(&[b"MOVE", key, args.get(2)]);
        }
        let old = ctx.keys.in_db(target).kind_to_replace(key);
        ctx.keys.in_db(target).put_moving(key, taken);
        ctx.event(key, "move_from");
        ctx.keys.in_db(target).event(key, EventClass::Generic, "move_to");
        ctx.keys.in_db(target).announce_replaced(key, old);
        ctx.changed(1);
    }
    Ok(())
}

/// Replies with the value that `reply` derives from the key's metadata, or null if the key does not exist.
fn reply_with_metadata(
    ctx: &mut Ctx<'_>,
    args: &Args<'_>,
    reply: impl FnOnce(&mut Ctx<'_>, Meta) -> Outcome,
) -> Outcome {
    match ctx.keys.meta(args.get(2)) {
        Some(meta) => reply(ctx, meta),
        None => {
            ctx.out.null();
            Ok(())
        }
    }
}

/// OBJECT ENCODING key
pub(crate) fn object_encoding(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_metadata(ctx, args, |ctx, meta| {
        ctx.out.bulk_str(meta.encoding);
        Ok(())
    })
}

/// OBJECT FREQ key
pub(crate) fn object_freq(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_metadata(ctx, args, |ctx, meta| {
        if !ctx.keys.is_lfu() {
            return Err(Error::text(
                "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching \
                 between policies at runtime LRU and LFU data will take some time to adjust.",
            ));
        }
        ctx.out.int(i64::from(meta.frequency));
        Ok(())
    })
}

/// OBJECT IDLETIME key
pub(crate) fn object_idletime(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_metadata(ctx, args, |ctx, meta| {
        if ctx.keys.is_lfu() {
            return Err(Error::text(
                "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between \
                 policies at runtime LRU and LFU data will take some time to adjust.",
            ));
        }
        ctx.out.int((meta.idle_ms / 1000) as i64);
        Ok(())
    })
}

/// OBJECT REFCOUNT key. Always replies 1, because keys never share values.
pub(crate) fn object_refcount(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_metadata(ctx, args, |ctx, _| {
        ctx.out.int(1);
        Ok(())
    })
}

/// OBJECT HELP
pub(crate) fn object_help(ctx: &mut Ctx<'_>, _args: &Args<'_>) -> Outcome {
    let object = table::find("object").ok_or(Error::Syntax)?;
    introspect::write_help(object, &mut ctx.out);
    Ok(())
}

/// MEMORY USAGE key [SAMPLES count]. The size is not estimated from samples, so the count is validated and then
/// ignored.
pub(crate) fn memory_usage(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    for i in (3..args.len()).step_by(2) {
        let samples = args.opt(i + 1).filter(|_| args.is(i, "samples")).ok_or(Error::Syntax)?;
        if int(samples)? < 0 {
            return Err(Error::Syntax);
        }
    }
    reply_with_metadata(ctx, args, |ctx, meta| {
        ctx.out.int(meta.bytes as i64);
        Ok(())
    })
}

#[cfg(test)]
mod tests;
