//! The set commands.
//!
//! A small set is read in place and modified in a copy of its bytes; a large set is modified in place. [`Draft`]
//! decides when to convert between the encodings.
//!
//! Each command begins with [`KeyView::expire_fields`], which removes a bounded number of expired members, plus any
//! that a write names. Reads skip the remaining expired members.
//!
//! - this file: commands on the members of one set, and SMOVE
//! - `combine`: intersections, unions, differences
//! - `expiry`: the SEXPIRE and STTL families, SADDEX
//! - `random`: SPOP and SRANDMEMBER

mod combine;
mod expiry;
mod random;

pub(crate) use combine::{
    sdiff, sdiffcard, sdiffstore, sinter, sintercard, sinterstore, smembers, sunion, sunioncard, sunionstore,
};
pub(crate) use expiry::{
    saddex, sexpire, sexpireat, sexpiretime, spersist, spexpire, spexpireat, spexpiretime, spttl, sttl,
};
pub(crate) use random::{spop, srandmember};

use super::scan_options::{self, ScanOptions, ScanPayload};
use super::scratch::with_scratch;
use super::{Ctx, Error, Outcome};
use crate::keyspace::{CollectionMut, CollectionRef, EventClass, KeyView, ValueError};
use crate::resp::{Args, Writer};
use crate::types::packed::Item;
use crate::types::set::compact::{self, Limits};
use crate::types::set::{Draft, Set, SetRef};

/// Returns a view of a set in either encoding that hides expired members.
fn set_of(held: CollectionRef<'_, Set>, now_ms: u64) -> SetRef<'_> {
    match held {
        CollectionRef::Packed(bytes) => SetRef::Compact(bytes),
        CollectionRef::Full(set) => SetRef::at(set, now_ms),
    }
}

/// Looks up the set at `key` for reading.
#[inline]
fn read<'k>(keys: &'k mut KeyView<'_>, key: &[u8]) -> Result<Option<SetRef<'k>>, ValueError> {
    let now_ms = keys.fields_now_ms();
    Ok(keys.collection(key)?.map(|held| set_of(held, now_ms)))
}

/// Removes expired members, then looks up the set for reading. Use it for a command's first access.
#[inline]
fn expire_and_read<'k>(keys: &'k mut KeyView<'_>, key: &[u8]) -> Result<Option<SetRef<'k>>, ValueError> {
    keys.expire_fields(key, std::iter::empty());
    read(keys, key)
}

/// Returns the set at a key that was already looked up.
fn found<'k>(keys: &'k KeyView<'_>, key: &[u8]) -> Option<SetRef<'k>> {
    keys.peek_collection(key).map(|held| set_of(held, keys.fields_now_ms()))
}

#[inline]
fn write_member(out: &mut Writer<'_>, member: Item<'_>) {
    match member {
        Item::Int(number) => out.bulk_int(number),
        Item::Str(text) => out.bulk(text),
    }
}

/// Emits a keyspace event of the set class.
fn event(ctx: &mut Ctx<'_>, key: &[u8], name: &'static str) {
    ctx.keys.event(key, EventClass::Set, name);
}

/// Stores a set at `key`, keeping the expiry of any existing value. Returns the byte buffer of a compact `draft` for
/// reuse.
fn put(keys: &mut KeyView<'_>, key: &[u8], draft: Draft) -> Vec<u8> {
    match draft {
        Draft::Compact(bytes) => {
            keys.set_packed::<Set>(key, &bytes);
            bytes
        }
        Draft::Full(set) => {
            keys.set_full(key, set);
            Vec::new()
        }
    }
}

/// Adds members to the set at `key`, creating it if needed. Returns the number of new members.
fn add<'m>(
    keys: &mut KeyView<'_>,
    limits: &Limits,
    key: &[u8],
    members: impl ExactSizeIterator<Item = &'m [u8]>,
) -> Result<u64, ValueError> {
    let (count, mut members) = (members.len(), members.peekable());
    let Some(&first) = members.peek() else { return Ok(0) };
    with_scratch(|room| {
        let mut draft = match keys.collection_for_write::<Set>(key)? {
            Some(CollectionMut::Full(set)) => {
                let added = members.filter(|member| set.add(member)).count();
                if added > 0 {
                    keys.changed(key);
                }
                return Ok(added as u64);
            }
            Some(CollectionMut::Packed(bytes)) => {
                if count == 1 && compact::contains(bytes, Item::of(first)) {
                    return Ok(0);
                }
                room.extend_from_slice(bytes);
                let mut draft = Draft::Compact(std::mem::take(room));
                draft.prepare_for(count, limits);
                draft
            }
            None => Draft::new_for_members(std::mem::take(room), first, count, limits),
        };
        let added = members.filter(|member| draft.add(member, limits)).count();
        if added > 0 {
            *room = put(keys, key, draft);
        }
        Ok(added as u64)
    })
}

/// The result of removing members from a set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Removed {
    count: u64,
    /// Whether the set became empty and its key was deleted.
    key_deleted: bool,
}

/// Removes members from the set at `key`, and deletes the key if the set becomes empty.
fn remove<'m>(
    keys: &mut KeyView<'_>,
    key: &[u8],
    members: impl Iterator<Item = &'m [u8]>,
) -> Result<Removed, ValueError> {
    let mut count = 0;
    let with_key = with_scratch(|room| match keys.collection_for_write::<Set>(key)? {
        None => Ok(false),
        Some(CollectionMut::Full(set)) => {
            let before = set.earliest_expiry();
            count = members.filter(|member| set.remove(member)).count() as u64;
            let (after, is_empty) = (set.earliest_expiry(), set.is_empty());
            if before != after {
                keys.field_expiry_changed(key, before, after);
            }
            if count > 0 && !is_empty {
                keys.changed(key);
            }
            Ok(is_empty)
        }
        Some(CollectionMut::Packed(bytes)) => {
            room.extend_from_slice(bytes);
            for member in members {
                count += u64::from(compact::remove(room, Item::of(member)));
                if compact::len(room) == 0 {
                    return Ok(true);
                }
            }
            if count > 0 {
                keys.set_packed::<Set>(key, room);
            }
            Ok(false)
        }
    })?;
    if with_key {
        keys.remove(key);
    }
    Ok(Removed { count, key_deleted: with_key })
}

/// SADD key member [member ...]
pub(crate) fn sadd(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    ctx.keys.expire_fields(key, args.iter_from(2));
    let added = add(&mut ctx.keys, &ctx.encodings.set, key, args.iter_from(2))?;
    if added > 0 {
        event(ctx, key, "sadd");
        ctx.changed(added);
    }
    ctx.out.int(added as i64);
    Ok(())
}

/// SREM key member [member ...]
pub(crate) fn srem(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    ctx.keys.expire_fields(key, args.iter_from(2));
    let removed = remove(&mut ctx.keys, key, args.iter_from(2))?;
    notify_removed(ctx, key, removed);
    ctx.changed(removed.count);
    ctx.out.int(removed.count as i64);
    Ok(())
}

/// Emits the keyspace events for removed members.
fn notify_removed(ctx: &mut Ctx<'_>, key: &[u8], removed: Removed) {
    if removed.count > 0 {
        event(ctx, key, "srem");
    }
    if removed.key_deleted {
        ctx.event(key, "del");
    }
}

/// SMOVE source destination member
pub(crate) fn smove(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    const MEMBER: usize = 3;
    let (source, destination) = (args.get(1), args.get(2));
    ctx.keys.expire_fields(source, args.iter_from(MEMBER));
    ctx.keys.expire_fields(destination, args.iter_from(MEMBER));
    let expire_at_ms = match ctx.keys.collection_for_write::<Set>(source)? {
        None => {
            ctx.out.int(0);
            return Ok(());
        }
        Some(CollectionMut::Packed(_)) => None,
        Some(CollectionMut::Full(set)) => set.expiry(args.get(MEMBER)),
    };
    ctx.keys.collection_for_write::<Set>(destination)?;
    if source == destination {
        let is_member = found(&ctx.keys, source).is_some_and(|set| set.contains(args.get(MEMBER)));
        ctx.out.int(is_member.into());
        return Ok(());
    }
    let removed = remove(&mut ctx.keys, source, args.iter_from(MEMBER))?;
    notify_removed(ctx, source, removed);
    if removed.count > 0 {
        let added = add(&mut ctx.keys, &ctx.encodings.set, destination, args.iter_from(MEMBER))?;
        if added > 0 {
            if let Some(at_ms) = expire_at_ms {
                expiry::change_expiries(&mut ctx.keys, destination, |set| set.set_expiry(args.get(MEMBER), at_ms))?;
            }
            event(ctx, destination, "sadd");
        }
        ctx.changed(1 + added);
    }
    ctx.out.int(removed.count as i64);
    Ok(())
}

/// SCARD key
pub(crate) fn scard(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let len = expire_and_read(&mut ctx.keys, args.get(1))?.map_or(0, SetRef::len);
    ctx.out.int(len as i64);
    Ok(())
}

/// SISMEMBER key member [XX]
pub(crate) fn sismember(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let is_member = expire_and_read(&mut ctx.keys, args.get(1))?.map(|set| set.contains(args.get(2)));
    let if_missing = if args.len() > 3 { -1 } else { 0 };
    ctx.out.int(is_member.map_or(if_missing, i64::from));
    Ok(())
}

/// SMISMEMBER key member [member ...]
pub(crate) fn smismember(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let set = expire_and_read(&mut ctx.keys, args.get(1))?;
    ctx.out.array(args.len() - 2);
    for member in args.iter_from(2) {
        ctx.out.int(set.is_some_and(|set| set.contains(member)).into());
    }
    Ok(())
}

/// SSCAN key cursor [MATCH pattern] [COUNT count]
pub(crate) fn sscan(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let cursor = scan_options::cursor(args)?;
    let Some(set) = expire_and_read(&mut ctx.keys, args.get(1))? else {
        scan_options::reply_empty(&mut ctx.out);
        return Ok(());
    };
    let options = ScanOptions::parse(args, ScanPayload::Nothing)?;
    scan_options::reply(&mut ctx.out, |found| {
        let mut emit = |member: &[u8]| {
            if options.matches(member) {
                found.push(member);
            }
        };
        match set {
            SetRef::Compact(bytes) => {
                compact::members(bytes).for_each(|member| emit(member.text(&mut [0; _])));
                0
            }
            SetRef::Full(set) => set.scan(cursor, options.count, emit),
            SetRef::Live(set, now_ms) => set.scan(cursor, options.count, |member| {
                if !set.has_expired(member, now_ms) {
                    emit(member);
                }
            }),
        }
    });
    Ok(())
}

#[cfg(test)]
mod tests;
