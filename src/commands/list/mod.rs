//! The list commands.
//!
//! A small list is packed into its keyspace entry; a large one is a separate [`List`]. The functions in this file
//! choose the encoding, based on `list-max-listpack-size` and on practical size limits. Elements that are read or
//! popped are written directly to the reply.
//!
//! - this file: shared helpers, LLEN, LINDEX and LRANGE
//! - `push`: LPUSH and its variants
//! - `pop`: LPOP, LMPOP and their variants, including the blocking ones
//! - `transfer`: LMOVE and its variants
//! - `transfer_many`: LMOVEM and BLMOVEM
//! - `edit`: LSET, LINSERT, LREM, LTRIM
//! - `search`: LPOS

mod edit;
mod pop;
mod push;
mod search;
mod transfer;
mod transfer_many;

pub(crate) use edit::{linsert, lrem, lset, ltrim};
pub(crate) use pop::{blmpop, blpop, brpop, lmpop, lpop, rpop};
pub(crate) use push::{lpush, lpushx, rpush, rpushx};
pub(crate) use search::lpos;
pub(crate) use transfer::{blmove, brpoplpush, lmove, rpoplpush};
pub(crate) use transfer_many::{blmovem, lmovem};

use std::ops::Range;

use super::options::int;
use super::scratch::with_scratch;
use super::{Ctx, Error, Outcome};
use crate::keyspace::{CollectionMut, CollectionRef, EventClass, KeyView, ValueError};
use crate::resp::{Args, Writer};
use crate::types::Encodings;
use crate::types::list::{List, Side, compact};
use crate::types::packed::Item;

/// A read-only view of a list in either encoding.
type ListRef<'a> = CollectionRef<'a, List>;

fn len_of(list: &ListRef<'_>) -> u64 {
    match list {
        CollectionRef::Packed(bytes) => compact::len(bytes) as u64,
        CollectionRef::Full(list) => list.len(),
    }
}

/// Looks up the list at `key` for writing and returns its length, or `None` if it does not exist.
fn len_for_write(ctx: &mut Ctx<'_>, key: &[u8]) -> Result<Option<u64>, ValueError> {
    Ok(ctx.keys.collection_for_write::<List>(key)?.map(|list| match list {
        CollectionMut::Packed(bytes) => compact::len(bytes) as u64,
        CollectionMut::Full(list) => list.len(),
    }))
}

#[inline]
fn write_item(out: &mut Writer<'_>, item: Item<'_>) {
    match item {
        Item::Int(number) => out.bulk_int(number),
        Item::Str(text) => out.bulk(text),
    }
}

/// Converts an index to a position from the front. A negative index counts from the end.
fn position(index: i64, len: u64) -> Option<u64> {
    let position = if index < 0 { len.checked_sub(index.unsigned_abs())? } else { index as u64 };
    (position < len).then_some(position)
}

/// Returns the positions that LRANGE and LTRIM select. The range may be empty.
fn clamp_index_range(start: i64, end: i64, len: u64) -> Range<u64> {
    let first = if start < 0 { len.saturating_sub(start.unsigned_abs()) } else { start as u64 };
    let past_last = match end {
        0.. => len.min(end as u64 + 1),
        _ => (len + 1).saturating_sub(end.unsigned_abs()),
    };
    if first < past_last { first..past_last } else { 0..0 }
}

fn parse_side(word: &[u8]) -> Result<Side, Error> {
    match word {
        _ if word.eq_ignore_ascii_case(b"left") => Ok(Side::Front),
        _ if word.eq_ignore_ascii_case(b"right") => Ok(Side::Back),
        _ => Err(Error::Syntax),
    }
}

fn push_event(side: Side) -> &'static str {
    match side {
        Side::Front => "lpush",
        Side::Back => "rpush",
    }
}

fn pop_event(side: Side) -> &'static str {
    match side {
        Side::Front => "lpop",
        Side::Back => "rpop",
    }
}

fn event(ctx: &mut Ctx<'_>, key: &[u8], name: &'static str) {
    ctx.keys.event(key, EventClass::List, name);
}

/// Converts the existing compact list at `key` to a full one, before adding `count` elements totalling `text_bytes`.
fn convert_to_full_list(
    keys: &mut KeyView<'_>,
    encodings: &Encodings,
    key: &[u8],
    text_bytes: usize,
    count: usize,
) -> Outcome {
    let Some(CollectionMut::Packed(bytes)) = keys.collection_for_write::<List>(key)? else { return Ok(()) };
    let mut list = List::from_compact(bytes, encodings.list_compress_depth);
    list.before_growing(encodings.list, text_bytes as u64, count as u64);
    keys.set_full(key, list);
    Ok(())
}

/// Prepares the list at `key` for adding `count` elements totalling `text_bytes`. Does nothing if the key is missing.
fn before_growing(ctx: &mut Ctx<'_>, key: &[u8], text_bytes: usize, count: usize) -> Outcome {
    match ctx.keys.collection_for_write::<List>(key)? {
        Some(CollectionMut::Packed(bytes)) if compact::fits(bytes, ctx.encodings.list, text_bytes, count) => Ok(()),
        Some(CollectionMut::Packed(_)) => convert_to_full_list(&mut ctx.keys, ctx.encodings, key, text_bytes, count),
        Some(CollectionMut::Full(list)) => {
            list.set_compress_depth(ctx.encodings.list_compress_depth);
            list.before_growing(ctx.encodings.list, text_bytes as u64, count as u64);
            Ok(())
        }
        None => Ok(()),
    }
}

/// Whether a list still has elements after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Remaining {
    Some,
    /// The list is empty. Its key still exists and must be deleted.
    Nothing,
}

/// Finishes a removal or replacement of elements. Emits the keyspace event `what`, then deletes the list if it is
/// empty, or converts it to the compact encoding if it has become small.
fn after_shrinking(ctx: &mut Ctx<'_>, key: &[u8], what: &'static str, left: Remaining) -> Outcome {
    ctx.keys.changed(key);
    event(ctx, key, what);
    if left == Remaining::Nothing {
        ctx.keys.remove(key);
        ctx.event(key, "del");
        return Ok(());
    }
    pack_if_small(&mut ctx.keys, ctx.encodings, key)
}

fn pack_if_small(keys: &mut KeyView<'_>, encodings: &Encodings, key: &[u8]) -> Outcome {
    with_scratch(|packed| {
        let Some(CollectionMut::Full(list)) = keys.collection_for_write::<List>(key)? else { return Ok(()) };
        list.after_shrinking(encodings.list);
        if list.may_be_compact() {
            list.write_compact(packed);
            keys.set_packed::<List>(key, packed);
        }
        Ok(())
    })
}

/// LLEN key
pub(crate) fn llen(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let len = ctx.keys.collection::<List>(args.get(1))?.map_or(0, |list| len_of(&list));
    ctx.out.int(len as i64);
    Ok(())
}

/// LINDEX key index
pub(crate) fn lindex(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let Some(list) = ctx.keys.collection::<List>(args.get(1))? else {
        ctx.out.null();
        return Ok(());
    };
    let at = position(int(args.get(2))?, len_of(&list));
    let out = &mut ctx.out;
    let found = at.and_then(|at| match list {
        CollectionRef::Packed(bytes) => compact::get(bytes, at as usize).map(|item| write_item(out, item)),
        CollectionRef::Full(list) => list.get(at, |item| write_item(out, item)),
    });
    if found.is_none() {
        out.null();
    }
    Ok(())
}

/// LRANGE key start stop
pub(crate) fn lrange(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (start, end) = (int(args.get(2))?, int(args.get(3))?);
    let Some(list) = ctx.keys.collection::<List>(args.get(1))? else {
        ctx.out.array(0);
        return Ok(());
    };
    let range = clamp_index_range(start, end, len_of(&list));
    let count = range.end - range.start;
    let out = &mut ctx.out;
    out.array(count as usize);
    match list {
        CollectionRef::Packed(bytes) => {
            compact::range(bytes, Side::Front, range.start as usize, count as usize, |item| write_item(out, item));
        }
        CollectionRef::Full(list) => list.range(Side::Front, range.start, count, |item| write_item(out, item)),
    }
    Ok(())
}

#[cfg(test)]
mod tests;
