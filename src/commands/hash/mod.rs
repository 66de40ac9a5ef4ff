//! The hash commands.
//!
//! A small hash is packed into its keyspace entry; a large one is a separate [`Hash`]. On a node that removes expired
//! data itself (not a replica), a command first removes a bounded number of expired fields, and any that it names.
//! Reads skip the remaining expired fields.
//!
//! - this file: the read-only commands
//! - `draft`: a mutable view of a hash in either encoding
//! - `write`: HSET and the other basic writes
//! - `random`: HRANDFIELD
//! - `expiry`: the HEXPIRE and HTTL families
//! - `getset`: HGETDEL, HGETEX and HSETEX

mod draft;
mod expiry;
mod getset;
mod random;
mod write;

pub(crate) use expiry::{hexpire, hexpireat, hexpiretime, hpersist, hpexpire, hpexpireat, hpexpiretime, hpttl, httl};
pub(crate) use getset::{hgetdel, hgetex, hsetex};
pub(crate) use random::hrandfield;
pub(crate) use write::{hdel, hincrby, hincrbyfloat, hmset, hset, hsetnx};

use super::scan_options::{self, ScanOptions, ScanPayload};
use super::{Ctx, Error, Outcome};
use crate::keyspace::{CollectionRef, EventClass};
use crate::resp::{Args, Writer};
use crate::types::hash::{Hash, compact, is_live};
use crate::types::packed::Item;

/// A read-only view of a hash in either encoding.
type HashView<'a> = CollectionRef<'a, Hash>;

impl Ctx<'_> {
    /// Emits a keyspace event of the hash class, about `fields`.
    #[inline]
    fn hash_event<'f>(&mut self, key: &[u8], name: &'static str, fields: impl IntoIterator<Item = &'f [u8]>) {
        self.keys.announce_fields(key, fields);
        self.keys.event(key, EventClass::Hash, name);
    }
}

/// A borrowed field name or value, in its stored form.
#[derive(Clone, Copy)]
enum Value<'a> {
    Item(Item<'a>),
    Text(&'a [u8]),
}

impl<'a> Value<'a> {
    #[inline]
    fn write(self, out: &mut Writer<'_>) {
        match self {
            Value::Item(Item::Int(number)) => out.bulk_int(number),
            Value::Item(Item::Str(text)) | Value::Text(text) => out.bulk(text),
        }
    }

    fn len(self) -> usize {
        match self {
            Value::Item(item) => item.text_len(),
            Value::Text(text) => text.len(),
        }
    }
}

/// Returns the value of a field, unless it has expired.
#[inline]
fn value_of<'a>(hash: &HashView<'a>, cursor: &compact::Cursor, field: &[u8], now_ms: u64) -> Option<Value<'a>> {
    match hash {
        CollectionRef::Packed(bytes) => cursor.get(bytes, field, now_ms).map(Value::Item),
        CollectionRef::Full(full) => full.get(field, now_ms).map(Value::Text),
    }
}

#[inline]
fn prefetch_fields(hash: &HashView<'_>) {
    if let CollectionRef::Full(full) = hash {
        full.prefetch_if_small();
    }
}

/// Returns the number of unexpired fields.
fn unexpired_field_count(hash: &HashView<'_>, now_ms: u64) -> usize {
    match hash {
        CollectionRef::Packed(bytes) if is_live(compact::earliest_expiry(bytes), now_ms) => compact::len(bytes),
        CollectionRef::Packed(bytes) => compact::fields(bytes).filter(|field| field.is_live(now_ms)).count(),
        CollectionRef::Full(full) if is_live(full.earliest_expiry(), now_ms) => full.len(),
        CollectionRef::Full(full) => full.iter().filter(|pair| is_live(pair.expire_at_ms(), now_ms)).count(),
    }
}

/// Iterates over the unexpired fields and their values.
fn unexpired_fields<'a>(hash: &HashView<'a>, now_ms: u64) -> impl Iterator<Item = (Value<'a>, Value<'a>)> {
    let (small, full) = match hash {
        CollectionRef::Packed(bytes) => (Some(compact::fields(bytes)), None),
        CollectionRef::Full(full) => (None, Some(full.iter())),
    };
    let small = small.into_iter().flatten().filter(move |field| field.is_live(now_ms));
    let full = full.into_iter().flatten().filter(move |pair| is_live(pair.expire_at_ms(), now_ms));
    small
        .map(|field| (Value::Item(field.name), Value::Item(field.value)))
        .chain(full.map(|pair| (Value::Text(pair.field()), Value::Text(pair.value()))))
}

/// Looks up the field named by argument 2 and passes its value, or `None`, to `write` for the reply.
#[inline]
fn reply_with_value(ctx: &mut Ctx<'_>, args: &Args<'_>, write: fn(&mut Writer<'_>, Option<Value<'_>>)) -> Outcome {
    let (key, field) = (args.get(1), args.get(2));
    let now_ms = ctx.keys.fields_now_ms();
    ctx.keys.expire_fields(key, std::iter::once(field));
    let value =
        ctx.keys.collection::<Hash>(key)?.and_then(|hash| value_of(&hash, &compact::Cursor::default(), field, now_ms));
    write(&mut ctx.out, value);
    Ok(())
}

#[inline]
fn write_value(out: &mut Writer<'_>, value: Option<Value<'_>>) {
    match value {
        Some(value) => value.write(out),
        None => out.null(),
    }
}

/// HGET key field
pub(crate) fn hget(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_value(ctx, args, write_value)
}

/// HEXISTS key field
pub(crate) fn hexists(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_value(ctx, args, |out, value| out.int(value.is_some() as i64))
}

/// HSTRLEN key field
pub(crate) fn hstrlen(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_value(ctx, args, |out, value| out.int(value.map_or(0, Value::len) as i64))
}

/// HMGET key field [field ...]
pub(crate) fn hmget(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let now_ms = ctx.keys.fields_now_ms();
    ctx.keys.expire_fields(args.get(1), args.iter_from(2));
    let hash = ctx.keys.collection::<Hash>(args.get(1))?;
    hash.iter().for_each(prefetch_fields);
    ctx.out.array(args.len() - 2);
    let cursor = compact::Cursor::default();
    for field in args.iter_from(2) {
        write_value(&mut ctx.out, hash.as_ref().and_then(|hash| value_of(hash, &cursor, field, now_ms)));
    }
    Ok(())
}

/// HLEN key
pub(crate) fn hlen(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    ctx.keys.expire_fields(args.get(1), std::iter::empty());
    let len = match ctx.keys.collection::<Hash>(args.get(1))? {
        None => 0,
        Some(CollectionRef::Packed(bytes)) => compact::len(bytes),
        Some(CollectionRef::Full(full)) => full.len(),
    };
    ctx.out.int(len as i64);
    Ok(())
}

/// HGETALL key
pub(crate) fn hgetall(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_all(
        ctx,
        args,
        |out, fields| out.map(fields),
        |out, field, value| {
            field.write(out);
            value.write(out);
        },
    )
}

/// HKEYS key
pub(crate) fn hkeys(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_all(ctx, args, |out, fields| out.array(fields), |out, field, _| field.write(out))
}

/// HVALS key
pub(crate) fn hvals(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_all(ctx, args, |out, fields| out.array(fields), |out, _, value| value.write(out))
}

fn reply_with_all(
    ctx: &mut Ctx<'_>,
    args: &Args<'_>,
    head: fn(&mut Writer<'_>, usize),
    write: fn(&mut Writer<'_>, Value<'_>, Value<'_>),
) -> Outcome {
    let now_ms = ctx.keys.fields_now_ms();
    ctx.keys.expire_fields(args.get(1), std::iter::empty());
    let Some(hash) = ctx.keys.collection::<Hash>(args.get(1))? else {
        head(&mut ctx.out, 0);
        return Ok(());
    };
    prefetch_fields(&hash);
    head(&mut ctx.out, unexpired_field_count(&hash, now_ms));
    unexpired_fields(&hash, now_ms).for_each(|(field, value)| write(&mut ctx.out, field, value));
    Ok(())
}

/// HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]
pub(crate) fn hscan(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let cursor = scan_options::cursor(args)?;
    let now_ms = ctx.keys.fields_now_ms();
    ctx.keys.expire_fields(args.get(1), std::iter::empty());
    let Some(hash) = ctx.keys.collection::<Hash>(args.get(1))? else {
        scan_options::reply_empty(&mut ctx.out);
        return Ok(());
    };
    let options = ScanOptions::parse(args, ScanPayload::Value)?;
    scan_options::reply(&mut ctx.out, |found| match hash {
        CollectionRef::Packed(bytes) => {
            for field in compact::fields(bytes).filter(|field| field.is_live(now_ms)) {
                let mut room = [0; _];
                let name = field.name.text(&mut room);
                if options.matches(name) {
                    found.push(name);
                    if !options.names_only {
                        found.push(field.value.text(&mut [0; _]));
                    }
                }
            }
            0
        }
        CollectionRef::Full(full) => full.scan(cursor, options.count, now_ms, |pair| {
            if options.matches(pair.field()) {
                found.push(pair.field());
                if !options.names_only {
                    found.push(pair.value());
                }
            }
        }),
    });
    Ok(())
}

#[cfg(test)]
mod tests;
