//! The string commands.
//!
//! A string is stored as an integer, inline in its entry, or in an allocation that replies share ([`StrRef`]).
//! The keyspace decompresses a compressed string before a command sees it.
//! GET, SET and INCR make no allocations of their own.
//!
//! - this file: GET and its variants, and the multi-key commands
//! - `set`: SET and the commands it generalises
//! - `counters`: INCR and its variants
//! - `increx`: INCREX, a counter with bounds and an expiry
//! - `compare`: conditions on a value or its digest
//! - `range`: parts of strings
//! - `lcs`: the longest common subsequence

mod compare;
mod counters;
mod increx;
mod lcs;
mod range;
mod set;

pub(super) use compare::Comparison;
pub(crate) use compare::{delex, delifeq, digest};
pub(crate) use counters::{decr, decrby, incr, incrby, incrbyfloat};
pub(crate) use increx::increx;
pub(crate) use lcs::lcs;
pub(crate) use range::{append, getrange, setrange, setrange_length, strlen, substr};
pub(crate) use set::{msetex, psetex, set, setex, setnx};

use super::options::Lifetime;
use super::split::Split;
use super::{Ctx, Error, Outcome};
use crate::keyspace::{Expiry, Kind, NewStr, StrOrStub, StrRef};
use crate::resp::{Args, Writer};

/// Returns argument `i` as a value to store. A large argument keeps the allocation it was received in.
#[inline]
fn new_string<'a>(args: &Args<'a>, i: usize) -> NewStr<'a> {
    match args.separate(i) {
        Some(bytes) => NewStr::Take(bytes.clone()),
        None => NewStr::Copy(args.get(i)),
    }
}

/// Writes a stored string as a reply.
#[inline(always)]
fn write_string(out: &mut Writer<'_>, value: StrOrStub<'_>) {
    match value {
        StrOrStub::Str(StrRef::Int(n)) => out.bulk_int(n),
        StrOrStub::Str(StrRef::Inline(bytes)) => out.bulk(bytes),
        StrOrStub::Str(StrRef::Shared(bytes)) => out.bulk_shared(bytes),
        StrOrStub::Stub(stub) => out.bulk_cold(stub),
    }
}

/// Returns the bytes of a stored string. An integer is formatted into `digits`.
#[inline]
pub(super) fn bytes_of<'a>(value: StrRef<'a>, digits: &'a mut itoa::Buffer) -> &'a [u8] {
    match value {
        StrRef::Int(n) => digits.format(n).as_bytes(),
        StrRef::Inline(bytes) => bytes,
        StrRef::Shared(bytes) => bytes,
    }
}

/// Deletes a key and propagates DEL. Returns whether the key existed.
fn delete(ctx: &mut Ctx<'_>, key: &[u8]) -> bool {
    let deleted = ctx.keys.remove(key);
    if deleted {
        ctx.event(key, "del");
        ctx.changed(1);
        ctx.propagate_as(&[b"DEL", key]);
    }
    deleted
}

/// Replies with the string at `key`, or null. Returns whether the key exists.
#[inline(always)]
fn reply_with_string(ctx: &mut Ctx<'_>, key: &[u8]) -> Result<bool, Error> {
    match ctx.keys.string_or_stub(key)? {
        Some(value) => {
            write_string(&mut ctx.out, value);
            Ok(true)
        }
        None => {
            ctx.out.null();
            Ok(false)
        }
    }
}

/// GET key
pub(crate) fn get(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_string(ctx, args.get(1)).map(|_| ())
}

/// GETDEL key
pub(crate) fn getdel(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    if reply_with_string(ctx, key)? {
        delete(ctx, key);
    }
    Ok(())
}

/// Stores a string in place of any value, with the events of SET.
#[inline(always)]
fn overwrite(ctx: &mut Ctx<'_>, key: &[u8], value: NewStr<'_>, expiry: Expiry) {
    ctx.keys.announce_overwrite(key, Kind::String);
    ctx.keys.set_string(key, value, expiry);
    ctx.string_event(key, "set");
}

/// GETSET key value
pub(crate) fn getset(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    reply_with_string(ctx, key)?;
    overwrite(ctx, key, new_string(args, 2), Expiry::None);
    ctx.changed(1);
    ctx.propagate_as(&[b"SET", key, args.get(2)]);
    Ok(())
}

/// GETEX key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST]
pub(crate) fn getex(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let lifetime = getex_lifetime(args)?;
    let key = args.get(1);
    let now_ms = ctx.keys.now_ms();
    let Some(value) = ctx.keys.string_or_stub(key)? else {
        ctx.out.null();
        return Ok(());
    };
    match lifetime {
        Lifetime::At(time) => {
            let at_ms = time.at_ms(now_ms, "getex")?;
            write_string(&mut ctx.out, value);
            if ctx.keys.is_past(at_ms) {
                ctx.keys.remove(key);
                ctx.event(key, "del");
                ctx.propagate_as(&[b"DEL", key]);
            } else {
                ctx.keys.set_expire_at_ms(key, Some(at_ms));
                ctx.event(key, "expire");
                ctx.propagate_with_number(&[b"PEXPIREAT", key], at_ms);
            }
            ctx.changed(1);
        }
        Lifetime::Persist => {
            write_string(&mut ctx.out, value);
            if let Some(Some(_)) = ctx.keys.expire_at_ms(key) {
                ctx.keys.set_expire_at_ms(key, None);
                ctx.event(key, "persist");
                ctx.changed(1);
                ctx.propagate_as(&[b"PERSIST", key]);
            }
        }
        Lifetime::Unspecified | Lifetime::Keep => write_string(&mut ctx.out, value),
    }
    Ok(())
}

fn getex_lifetime<'a>(args: &Args<'a>) -> Result<Lifetime<'a>, Error> {
    let mut lifetime = Lifetime::Unspecified;
    let mut i = 2;
    while i < args.len() {
        if lifetime.accept_time_option(args, i) {
            i += 2;
        } else if args.is(i, "persist") && lifetime.accept_keepttl_or_persist(Lifetime::Persist) {
            i += 1;
        } else {
            return Err(Error::Syntax);
        }
    }
    Ok(lifetime)
}

/// MGET key [key ...]
pub(crate) fn mget(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    Split::MGET.run(ctx, args)
}

#[inline]
pub(super) fn get_one(ctx: &mut Ctx<'_>, args: &Args<'_>, index: usize) -> bool {
    match ctx.keys.string_or_stub(args.get(index)) {
        Ok(Some(value)) => write_string(&mut ctx.out, value),
        // A key of another type counts as missing, so that the other keys can still be read.
        Ok(None) | Err(_) => ctx.out.null(),
    }
    true
}

/// MSET key value [key value ...]
pub(crate) fn mset(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    check_pairs(args, "mset")?;
    Split::MSET.run(ctx, args)
}

/// MSETNX key value [key value ...]
pub(crate) fn msetnx(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    check_pairs(args, "msetnx")?;
    let free = args.iter_from(1).step_by(2).all(|key| ctx.keys.kind(key).is_none());
    if free {
        Split::MSET.run_keys(ctx, args);
    }
    ctx.out.int(free as i64);
    Ok(())
}

fn check_pairs(args: &Args<'_>, command: &str) -> Outcome {
    if args.len().is_multiple_of(2) { Err(Error::arity(command)) } else { Ok(()) }
}

#[inline]
pub(super) fn set_one(ctx: &mut Ctx<'_>, args: &Args<'_>, index: usize) -> bool {
    let key = args.get(index);
    overwrite(ctx, key, new_string(args, index + 1), Expiry::None);
    ctx.changed(1);
    true
}

#[cfg(test)]
mod tests;
