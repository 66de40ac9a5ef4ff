//! The BF.* commands, with the replies of RedisBloom 8.8.
//!
//! Invariants
//! - A new filter is logged as BF.LOADCHUNK with its outline, so no replica applies its own `bf-*` settings.
//! - Items that this node refused are not logged, so a replica with more memory does not add them.
//! - As in Redis, these commands emit no keyspace event of their own.

mod chunks;
mod create;
mod describe;

pub(crate) use chunks::{loadchunk, scandump};
pub(crate) use create::{insert, reserve};
pub(crate) use describe::{card, debug, info};

use super::room::Room;
use super::{Ctx, Error, Outcome};
use crate::keyspace::{KeyView, ValueError};
use crate::resp::{Args, Writer};
use crate::types::bloom::{Bloom, Refusal};
use crate::types::value::{CollectionMut, CollectionRef};
use create::Request;

const NOT_FOUND: Error = Error::text("ERR not found");
const TOO_LARGE: Error = Error::text("ERR filter would exceed the maximum size of 4000000000 bytes");
const NO_MEMORY: Error = Error::text("OOM filter would not fit in 'maxmemory'");

/// BF.ADD key item
pub(crate) fn add(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (key, item) = (args.get(1), args.get(2));
    let room = Room::of(ctx);
    let is_new = match filter_for_write(&mut ctx.keys, key)? {
        Some(filter) => match filter.add(item, |growth| room.allows(growth)) {
            Ok(is_new) => is_new,
            // Redis propagates the command even if the filter has refused the item.
            Err(Refusal::Full | Refusal::Invalid) if ctx.keys.is_from_primary() => false,
            Err(refusal) => return Err(add_error(refusal)),
        },
        None => {
            let mut filter = Request::new(&ctx.encodings.bloom).create(ctx, key)?;
            // An empty filter has room for one item.
            let is_new = filter.add(item, |_| false) == Ok(true);
            ctx.keys.set_full(key, filter);
            ctx.propagate_as(&[b"BF.ADD", key, item]);
            is_new
        }
    };
    if is_new {
        ctx.keys.changed(key);
        ctx.changed(1);
    }
    ctx.out.bool(is_new);
    Ok(())
}

/// BF.MADD key item [item ...]
pub(crate) fn madd(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    add_items(ctx, args, 2, Some(Request::new(&ctx.encodings.bloom)))
}

/// Adds the arguments from index `first`. A missing filter is created from `request`, if there is one.
fn add_items(ctx: &mut Ctx<'_>, args: &Args<'_>, first: usize, request: Option<Request>) -> Outcome {
    let (key, room) = (args.get(1), Room::of(ctx));
    let (added, is_created) = match filter_for_write(&mut ctx.keys, key)? {
        Some(filter) => (add_each(filter, args.iter_from(first), room, &mut ctx.out), false),
        None => {
            let mut filter = request.ok_or(NOT_FOUND)?.create(ctx, key)?;
            let added = add_each(&mut filter, args.iter_from(first), room, &mut ctx.out);
            ctx.keys.set_full(key, filter);
            (added, true)
        }
    };
    if added.new_items == 0 {
        return Ok(());
    }
    ctx.keys.changed(key);
    ctx.changed(added.new_items);
    if is_created || added.before_refusal.is_some() {
        let items = args.iter_from(first).take(added.before_refusal.unwrap_or(usize::MAX));
        ctx.propagate_in_chunks(&[b"BF.MADD", key], items);
    }
    Ok(())
}

struct Added {
    new_items: u64,
    /// The number of items before the first one that was refused. No later item has changed the filter.
    before_refusal: Option<usize>,
}

/// Adds items, and writes the array of their results. As in Redis, it ends with the first item that finds a
/// non-scaling filter full.
fn add_each<'a>(
    filter: &mut Bloom,
    items: impl ExactSizeIterator<Item = &'a [u8]>,
    room: Room,
    out: &mut Writer<'_>,
) -> Added {
    let mut added = Added { new_items: 0, before_refusal: None };
    let (mark, mut replies) = (out.mark(), items.len());
    for (index, item) in items.enumerate() {
        match filter.add(item, |growth| added.before_refusal.is_none() && room.allows(growth)) {
            Ok(is_new) => {
                added.new_items += u64::from(is_new);
                out.bool(is_new);
            }
            Err(refusal) => {
                added.before_refusal.get_or_insert(index);
                out.error(add_error(refusal).message());
                if refusal == Refusal::Full {
                    replies = index + 1;
                    break;
                }
            }
        }
    }
    out.array_from(mark, replies);
    added
}

fn add_error(refusal: Refusal) -> Error {
    match refusal {
        Refusal::Full => Error::text("ERR non scaling filter is full"),
        Refusal::Invalid => Error::text("ERR problem inserting into filter"),
        Refusal::TooLarge => TOO_LARGE,
        Refusal::NoMemory => NO_MEMORY,
    }
}

/// BF.EXISTS key item. As in Redis, a key of another type contains nothing.
pub(crate) fn exists(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let filter = filter(&mut ctx.keys, args.get(1)).unwrap_or(None);
    ctx.out.bool(filter.is_some_and(|filter| filter.contains(args.get(2))));
    Ok(())
}

/// BF.MEXISTS key item [item ...]
pub(crate) fn mexists(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let filter = filter(&mut ctx.keys, args.get(1)).unwrap_or(None);
    ctx.out.array(args.len() - 2);
    for item in args.iter_from(2) {
        ctx.out.bool(filter.is_some_and(|filter| filter.contains(item)));
    }
    Ok(())
}

#[inline]
fn filter<'k>(keys: &'k mut KeyView<'_>, key: &[u8]) -> Result<Option<&'k Bloom>, ValueError> {
    match keys.collection::<Bloom>(key)? {
        Some(CollectionRef::Full(filter)) => Ok(Some(filter)),
        Some(CollectionRef::Packed(_)) => Err(ValueError::WrongType),
        None => Ok(None),
    }
}

#[inline]
fn filter_for_write<'k>(keys: &'k mut KeyView<'_>, key: &[u8]) -> Result<Option<&'k mut Bloom>, ValueError> {
    match keys.collection_for_write::<Bloom>(key)? {
        Some(CollectionMut::Full(filter)) => Ok(Some(filter)),
        Some(CollectionMut::Packed(_)) => Err(ValueError::WrongType),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests;
