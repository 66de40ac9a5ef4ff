//! The HyperLogLog commands, on string values in Redis's own format (see [`hll`]).
//!
//! As in Redis, PFCOUNT on a single key caches the estimate in the value. A PFCOUNT that updates this cache is
//! propagated, so that replicas keep byte-identical values.

use super::scratch::with_scratch;
use super::{Ctx, Error, Outcome};
use crate::keyspace::{EMBEDDED_BYTES, Expiry, NewStr, StrRef};
use crate::resp::Args;
use crate::types::hll::{self, Encoding, RegisterUpdate, Union};

impl From<hll::Error> for Error {
    fn from(error: hll::Error) -> Error {
        Error::text(error.message())
    }
}

/// Returns the bytes of a string that may be a HyperLogLog. An integer cannot be one.
fn bytes<'a>(value: StrRef<'a>) -> Result<&'a [u8], Error> {
    match value {
        StrRef::Int(_) => Err(hll::Error::NotHyperLogLog.into()),
        StrRef::Inline(bytes) => Ok(bytes),
        StrRef::Shared(bytes) => Ok(bytes),
    }
}

impl Ctx<'_> {
    /// Stores a HyperLogLog. As in Redis, it is never `embstr`, however short it is.
    fn set_hll(&mut self, key: &[u8], value: &[u8]) -> Outcome {
        self.keys.set_string(key, NewStr::Copy(value), Expiry::Keep);
        if value.len() <= EMBEDDED_BYTES {
            self.keys.string_bytes_mut(key, 0)?;
        }
        Ok(())
    }
}

/// PFADD key [element [element ...]]
pub(crate) fn pfadd(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    let sparse_max_bytes = ctx.encodings.hll_sparse_max_bytes;
    let changes = with_scratch(|scratch| {
        let Some(value) = ctx.keys.string_for_write(key)? else {
            let mut value = hll::create();
            let changes = 1 + add(&mut value, args, sparse_max_bytes)?;
            return ctx.set_hll(key, &value).map(|()| changes);
        };
        let value = bytes(value)?;
        if hll::validate(value)? == Encoding::Sparse {
            // A copy costs less than a second search for the register.
            scratch.extend_from_slice(value);
            let raised = add(scratch, args, sparse_max_bytes)?;
            return if raised > 0 { ctx.set_hll(key, scratch).map(|()| raised) } else { Ok(0) };
        }
        // Most elements change no register, and a write would copy a value that a snapshot or a reply shares.
        let mut updates = args.iter_from(2).map(RegisterUpdate::of);
        let Some(first) = updates.find(|update| update.would_change_dense(value)) else { return Ok(0) };
        let value = ctx.keys.string_bytes_mut(key, 0)?;
        let raised = std::iter::once(first).chain(updates).filter(|update| update.apply_to_dense(value)).count();
        hll::invalidate_cache(value);
        ctx.keys.changed(key);
        Ok(raised as u64)
    })?;
    if changes > 0 {
        ctx.string_event(key, "pfadd");
        ctx.changed(changes);
    }
    ctx.out.int((changes > 0) as i64);
    Ok(())
}

/// Adds the elements starting at argument 2. Returns how many changed a register.
fn add(value: &mut Vec<u8>, args: &Args<'_>, sparse_max_bytes: usize) -> Result<u64, Error> {
    let mut raised = 0;
    for element in args.iter_from(2) {
        raised += u64::from(hll::add(value, element, sparse_max_bytes)?);
    }
    hll::invalidate_cache(value);
    Ok(raised)
}

/// PFCOUNT key [key ...]
pub(crate) fn pfcount(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    if args.len() > 2 {
        let union = union_of(ctx, args)?;
        ctx.out.int(union.count() as i64);
        return Ok(());
    }
    let key = args.get(1);
    let Some(value) = ctx.keys.string(key)? else {
        ctx.out.int(0);
        return Ok(());
    };
    let value = bytes(value)?;
    hll::validate(value)?;
    let count = match hll::cached_count(value) {
        Some(count) => count,
        None => {
            let count = hll::count(value)?;
            if ctx.keys.may_modify_on_read(key) {
                hll::set_cached_count(ctx.keys.string_bytes_mut(key, 0)?, count);
                ctx.keys.changed(key);
                ctx.changed(1);
            }
            count
        }
    };
    ctx.out.int(count as i64);
    Ok(())
}

/// Returns the union of all keys, starting at argument 1.
fn union_of(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Result<Union, Error> {
    let mut union = Union::default();
    for key in args.iter_from(1) {
        if let Some(value) = ctx.keys.string(key)? {
            union.add(bytes(value)?)?;
        }
    }
    Ok(union)
}

/// PFMERGE destkey [sourcekey [sourcekey ...]]
pub(crate) fn pfmerge(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    let union = union_of(ctx, args)?;
    with_scratch(|scratch| {
        match ctx.keys.string_for_write(key)? {
            Some(value) => scratch.extend_from_slice(bytes(value)?),
            None => *scratch = hll::create(),
        }
        union.write_to(scratch, ctx.encodings.hll_sparse_max_bytes)?;
        ctx.set_hll(key, scratch)
    })?;
    ctx.string_event(key, "pfadd");
    ctx.changed(1);
    ctx.out.ok();
    Ok(())
}

/// PFDEBUG GETREG | DECODE | ENCODING | TODENSE key
pub(crate) fn pfdebug(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    const NO_KEY: Error = Error::text("ERR The specified key does not exist");
    let key = args.get(2);
    let value = ctx.keys.string_for_write(key)?.ok_or(NO_KEY)?;
    let value = bytes(value)?;
    let encoding = hll::validate(value)?;
    if args.is(1, "getreg") {
        let mut union = Union::default();
        union.add(value)?;
        make_dense(ctx, key)?;
        ctx.out.array(hll::REGISTERS);
        union.registers().iter().for_each(|register| ctx.out.int(i64::from(*register)));
    } else if args.is(1, "decode") {
        if encoding != Encoding::Sparse {
            return Err(Error::text("ERR HLL encoding is not sparse"));
        }
        let text = hll::decode(value)?;
        ctx.out.bulk_str(&text);
    } else if args.is(1, "encoding") {
        ctx.out.simple(encoding.name());
    } else if args.is(1, "todense") {
        let converted = make_dense(ctx, key)?;
        ctx.out.int(converted as i64);
    } else {
        return Err(Error::concat(&[b"ERR Unknown PFDEBUG subcommand '", super::error::c_string(args.get(1)), b"'"]));
    }
    Ok(())
}

/// Converts the value to the dense encoding. Returns whether it was sparse.
fn make_dense(ctx: &mut Ctx<'_>, key: &[u8]) -> Result<bool, Error> {
    let Some(value) = ctx.keys.string_for_write(key)? else { return Ok(false) };
    let mut dense = bytes(value)?.to_vec();
    if !hll::convert_to_dense(&mut dense)? {
        return Ok(false);
    }
    ctx.set_hll(key, &dense)?;
    ctx.changed(1);
    Ok(true)
}

/// PFSELFTEST
pub(crate) fn pfselftest(ctx: &mut Ctx<'_>, _: &Args<'_>) -> Outcome {
    match hll::self_test(ctx.keys.random_u64()) {
        Ok(()) => ctx.out.ok(),
        Err(what) => return Err(Error::with(format!("ERR TESTFAILED {what}"))),
    }
    Ok(())
}

#[cfg(test)]
mod tests;
