//! Random set members: SPOP and SRANDMEMBER.

use std::collections::HashSet;

use super::expiry::change_expiries;
use super::{Ctx, Error, Outcome, event, expire_and_read, found, put, remove, write_member};
use crate::commands::options::int;
use crate::commands::random_repeats::write_repeated;
use crate::commands::scratch::with_scratch;
use crate::keyspace::{CollectionMut, Rng};
use crate::resp::{Args, Writer};
use crate::types::Collection;
use crate::types::lazy_free;
use crate::types::set::compact;
use crate::types::set::{Draft, Set, SetRef};

/// SPOP randomly picks the members to keep, instead of the members to remove, if `removed >= kept *
/// PICK_SURVIVORS_RATIO`. Redis does the same.
const PICK_SURVIVORS_RATIO: usize = 5;
/// If a request asks for more than `len / LIST_ALL_RATIO` members, they are picked from a list of all members instead
/// of by random draws.
const LIST_ALL_RATIO: usize = 3;
/// If fewer than `len / COPY_UNEXPIRED_RATIO` members are unexpired, repeated random draws use a copy of the unexpired
/// members.
const COPY_UNEXPIRED_RATIO: usize = 8;

/// SPOP key [count]
pub(crate) fn spop(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    const NEGATIVE_COUNT_ERROR: Error = Error::text("ERR value is out of range, must be positive");
    let key = args.get(1);
    ctx.keys.expire_fields(key, std::iter::empty());
    match args.len() {
        2 => pop_one(ctx, key),
        3 => {
            let count =
                int(args.get(2)).ok().and_then(|count| usize::try_from(count).ok()).ok_or(NEGATIVE_COUNT_ERROR)?;
            pop_many(ctx, key, count)
        }
        _ => Err(Error::Syntax),
    }
}

fn pop_one(ctx: &mut Ctx<'_>, key: &[u8]) -> Outcome {
    let mut rng = ctx.keys.rng();
    let now_ms = ctx.keys.fields_now_ms();
    let is_empty = with_scratch(|room| {
        let is_empty = match ctx.keys.collection_for_write::<Set>(key)? {
            None => {
                ctx.out.null();
                return Ok(false);
            }
            Some(CollectionMut::Full(set)) if set.earliest_expiry().is_some() => {
                let Some(member) = set.random_live(now_ms, || rng.next_u64()) else {
                    ctx.out.null();
                    return Ok(false);
                };
                room.extend_from_slice(member);
                ctx.out.bulk(room);
                ctx.propagate_as(&[b"SREM", key, room]);
                change_expiries(&mut ctx.keys, key, |set| set.remove(room) && set.is_empty())? == Some(true)
            }
            Some(CollectionMut::Full(set)) => {
                let member = set.pop_random(|| rng.next_u64());
                room.extend_from_slice(member.as_ref().map_or(b"", |member| member.name()));
                let is_empty = set.is_empty();
                ctx.out.bulk(room);
                ctx.propagate_as(&[b"SREM", key, room]);
                ctx.keys.changed(key);
                is_empty
            }
            Some(CollectionMut::Packed(bytes)) => {
                room.extend_from_slice(bytes);
                let index = rng.below(compact::len(room));
                if let Some(member) = compact::nth(room, index) {
                    write_member(&mut ctx.out, member);
                    ctx.propagate_as(&[b"SREM", key, member.text(&mut [0; _])]);
                }
                compact::remove_nth(room, index);
                let is_empty = compact::len(room) == 0;
                if !is_empty {
                    ctx.keys.set_packed::<Set>(key, room);
                }
                is_empty
            }
        };
        event(ctx, key, "spop");
        ctx.changed(1);
        Ok::<_, Error>(is_empty)
    })?;
    if is_empty {
        remove_key(ctx, key);
    }
    Ok(())
}

/// Deletes a key whose set has become empty.
fn remove_key(ctx: &mut Ctx<'_>, key: &[u8]) {
    ctx.keys.remove(key);
    ctx.event(key, "del");
}

fn pop_many(ctx: &mut Ctx<'_>, key: &[u8], count: usize) -> Outcome {
    // Check the type with a lookup for writing, which counts no keyspace hit or miss.
    ctx.keys.collection_for_write::<Set>(key)?;
    let set = found(&ctx.keys, key).unwrap_or(SetRef::NONE);
    let len = set.len();
    if count == 0 || len == 0 {
        ctx.out.set(0);
        return Ok(());
    }
    if count >= len {
        ctx.out.set(len);
        set.iter().for_each(|member| write_member(&mut ctx.out, member));
        event(ctx, key, "spop");
        remove_key(ctx, key);
        ctx.propagate_as(&[b"DEL", key]);
        ctx.changed(len as u64);
        return Ok(());
    }
    ctx.out.set(count);
    match set {
        SetRef::Compact(_) => pop_from_compact(ctx, key, count)?,
        SetRef::Live(..) => pop_unexpired(ctx, key, count)?,
        SetRef::Full(_) if set.has_expiries() => pop_unexpired(ctx, key, count)?,
        SetRef::Full(_) if (len - count) * PICK_SURVIVORS_RATIO > count => pop_from_full(ctx, key, count)?,
        SetRef::Full(_) => pop_all_but(ctx, key, len - count)?,
    }
    event(ctx, key, "spop");
    ctx.changed(count as u64);
    Ok(())
}

/// Selection sampling: picks `wanted` of the `left` remaining items uniformly, in one pass.
struct SelectionSampler {
    wanted: usize,
    left: usize,
    rng: Rng,
}

impl SelectionSampler {
    /// Returns whether the next item is selected.
    fn should_select_next(&mut self) -> bool {
        let takes = self.rng.below(self.left.max(1)) < self.wanted;
        self.left = self.left.saturating_sub(1);
        self.wanted -= usize::from(takes);
        takes
    }
}

fn pop_from_compact(ctx: &mut Ctx<'_>, key: &[u8], count: usize) -> Outcome {
    let rng = ctx.keys.rng();
    with_scratch(|room| {
        if let Some(CollectionMut::Packed(bytes)) = ctx.keys.collection_for_write::<Set>(key)? {
            room.extend_from_slice(bytes);
        }
        let mut draw = SelectionSampler { wanted: count, left: compact::len(room), rng };
        let mut to_propagate = Vec::new();
        compact::retain(room, |member| {
            let is_popped = draw.should_select_next();
            if is_popped {
                write_member(&mut ctx.out, member);
                if ctx.propagation.is_some() {
                    to_propagate.push(member.to_vec());
                }
            }
            !is_popped
        });
        ctx.keys.set_packed::<Set>(key, room);
        ctx.propagate_in_chunks(&[b"SREM", key], to_propagate.iter().map(Vec::as_slice));
        Ok(())
    })
}

fn pop_from_full(ctx: &mut Ctx<'_>, key: &[u8], count: usize) -> Outcome {
    let mut rng = ctx.keys.rng();
    let Some(CollectionMut::Full(set)) = ctx.keys.collection_for_write::<Set>(key)? else { return Ok(()) };
    let mut to_propagate = Vec::new();
    for member in (0..count).map_while(|_| set.pop_random(|| rng.next_u64())) {
        ctx.out.bulk(member.name());
        if ctx.propagation.is_some() {
            to_propagate.push(member);
        }
    }
    ctx.keys.changed(key);
    ctx.propagate_in_chunks(&[b"SREM", key], to_propagate.iter().map(|member| member.name()));
    Ok(())
}

/// Pops `count` members from a set whose members can expire. The set must have more than `count` unexpired members.
fn pop_unexpired(ctx: &mut Ctx<'_>, key: &[u8], count: usize) -> Outcome {
    let (rng, now_ms) = (ctx.keys.rng(), ctx.keys.fields_now_ms());
    let Some(CollectionMut::Full(set)) = ctx.keys.collection_for_write::<Set>(key)? else { return Ok(()) };
    let mut popped = Vec::with_capacity(count);
    pick_distinct(set, now_ms, count, rng, |member| popped.push(member.to_vec()));
    popped.iter().for_each(|member| ctx.out.bulk(member));
    remove(&mut ctx.keys, key, popped.iter().map(Vec::as_slice))?;
    ctx.propagate_in_chunks(&[b"SREM", key], popped.iter());
    Ok(())
}

/// Pops all but `staying` members. The survivors go into a new set, which starts with the compact encoding.
fn pop_all_but(ctx: &mut Ctx<'_>, key: &[u8], staying: usize) -> Outcome {
    let mut rng = ctx.keys.rng();
    let Some(CollectionMut::Full(set)) = ctx.keys.collection_for_write::<Set>(key)? else { return Ok(()) };
    let mut rest = Draft::Compact(compact::list());
    for member in (0..staying).map_while(|_| set.pop_random(|| rng.next_u64())) {
        rest.add(member.name(), &ctx.encodings.set);
    }
    let gone = std::mem::take(set);
    gone.iter().for_each(|member| ctx.out.bulk(member));
    put(&mut ctx.keys, key, rest);
    ctx.propagate_in_chunks(&[b"SREM", key], gone.iter());
    lazy_free::free_later(Box::new(gone.into_object()));
    Ok(())
}

/// SRANDMEMBER key [count]
pub(crate) fn srandmember(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    let mut rng = ctx.keys.rng();
    match args.len() {
        2 => {
            match expire_and_read(&mut ctx.keys, key)?.and_then(|set| set.random(|| rng.next_u64())) {
                Some(member) => write_member(&mut ctx.out, member),
                None => ctx.out.null(),
            }
            Ok(())
        }
        3 => {
            const COUNT_OUT_OF_RANGE_ERROR: Error = Error::text(
                "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
            );
            let wanted = int(args.get(2))?;
            if wanted == i64::MIN {
                return Err(COUNT_OUT_OF_RANGE_ERROR);
            }
            let set = expire_and_read(&mut ctx.keys, key)?.unwrap_or(SetRef::NONE);
            write_random(&mut ctx.out, set, wanted, rng);
            Ok(())
        }
        _ => Err(Error::Syntax),
    }
}

/// Writes random members to the reply. If `wanted` is negative, writes `-wanted` members, which may repeat. Otherwise
/// writes up to `wanted` distinct members.
fn write_random(out: &mut Writer<'_>, set: SetRef<'_>, wanted: i64, rng: Rng) {
    let (len, count) = (set.len(), wanted.unsigned_abs() as usize);
    if len == 0 {
        out.array(0);
    } else if let SetRef::Live(all, now_ms) = set
        && wanted < -1
        && len * COPY_UNEXPIRED_RATIO < all.len()
    {
        let mut live = Set::new();
        all.live(now_ms).for_each(|member| live.push(member));
        write_random(out, SetRef::Full(&live), wanted, rng);
    } else if wanted < 0 || count == 1 {
        out.array(count);
        let draw = |out: &mut Writer<'_>, rng: &mut Rng| {
            if let Some(member) = set.random(|| rng.next_u64()) {
                write_member(out, member);
            }
        };
        write_repeated(out, count as u64, rng, draw, |pool| {
            for member in set.iter() {
                if pool.is_full() {
                    return;
                }
                pool.add(|out| write_member(out, member));
            }
        });
    } else if count >= len {
        out.array(len);
        set.iter().for_each(|member| write_member(out, member));
    } else {
        out.array(count);
        match set {
            SetRef::Compact(bytes) => {
                let mut draw = SelectionSampler { wanted: count, left: len, rng };
                compact::members(bytes)
                    .filter(|_| draw.should_select_next())
                    .for_each(|member| write_member(out, member));
            }
            SetRef::Full(set) => pick_distinct(set, 0, count, rng, |member| out.bulk(member)),
            SetRef::Live(set, now_ms) => pick_distinct(set, now_ms, count, rng, |member| out.bulk(member)),
        }
    }
}

/// Picks `count` distinct unexpired members. The set must have more than `count` of them.
fn pick_distinct(set: &Set, now_ms: u64, count: usize, mut rng: Rng, mut pick: impl FnMut(&[u8])) {
    let len = set.live_len(now_ms);
    if count * LIST_ALL_RATIO > len || len * COPY_UNEXPIRED_RATIO < set.len() {
        let mut all: Vec<&[u8]> = set.live(now_ms).collect();
        for i in 0..count {
            let other = i + rng.below(all.len() - i);
            all.swap(i, other);
            pick(all[i]);
        }
        return;
    }
    let mut seen = HashSet::with_capacity(count);
    while seen.len() < count {
        let Some(member) = set.random_live(now_ms, || rng.next_u64()) else { return };
        if seen.insert(member.as_ptr()) {
            pick(member);
        }
    }
}
