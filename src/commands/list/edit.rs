//! LSET, LINSERT, LREM, LTRIM.

use std::ops::Range;

use super::{
    Remaining, after_shrinking, before_growing, clamp_index_range, event, len_for_write, position, with_scratch,
};
use crate::commands::options::int;
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::CollectionMut;
use crate::resp::Args;
use crate::types::lazy_free;
use crate::types::list::{List, Side, compact};

/// LSET key index element
pub(crate) fn lset(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (key, text) = (args.get(1), args.get(3));
    let len = len_for_write(ctx, key)?.ok_or(Error::NoSuchKey)?;
    let index = int(args.get(2))?;
    before_growing(ctx, key, text.len(), 1)?;
    // Redis 8 and Valkey use only the low 32 bits of the index, but propagate all of it.
    let truncated = || position(i64::from(index as i32), len).filter(|_| ctx.keys.is_from_primary());
    let index = position(index, len).or_else(truncated).ok_or(Error::OutOfRange)?;
    with_scratch(|out| {
        match ctx.keys.collection_for_write::<List>(key)? {
            None => {}
            Some(CollectionMut::Packed(packed)) => {
                compact::set(packed, index as usize, text, out);
                ctx.keys.set_packed::<List>(key, out);
            }
            Some(CollectionMut::Full(list)) => {
                list.set(index, text);
            }
        }
        Ok::<(), Error>(())
    })?;
    after_shrinking(ctx, key, "lset", Remaining::Some)?;
    ctx.changed(1);
    ctx.out.ok();
    Ok(())
}

/// LINSERT key <BEFORE | AFTER> pivot element
pub(crate) fn linsert(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let pivot_offset = match args.get(2) {
        word if word.eq_ignore_ascii_case(b"after") => 1,
        word if word.eq_ignore_ascii_case(b"before") => 0,
        _ => return Err(Error::Syntax),
    };
    let (key, pivot, text) = (args.get(1), args.get(3), args.get(4));
    let Some(len) = len_for_write(ctx, key)? else {
        ctx.out.int(0);
        return Ok(());
    };
    before_growing(ctx, key, text.len(), 1)?;
    let inserted = with_scratch(|out| {
        Ok::<bool, Error>(match ctx.keys.collection_for_write::<List>(key)? {
            None => false,
            Some(CollectionMut::Packed(packed)) => match compact::find(packed, pivot, Side::Front) {
                None => false,
                Some(at) => {
                    compact::insert(packed, at + pivot_offset, text, out);
                    ctx.keys.set_packed::<List>(key, out);
                    true
                }
            },
            Some(CollectionMut::Full(list)) => match list.find(pivot, Side::Front) {
                None => false,
                Some(at) => list.insert(at + pivot_offset as u64, text),
            },
        })
    })?;
    if !inserted {
        ctx.out.int(-1);
        return Ok(());
    }
    ctx.keys.changed(key);
    event(ctx, key, "linsert");
    ctx.changed(1);
    ctx.out.int(len as i64 + 1);
    Ok(())
}

/// LREM key count element
pub(crate) fn lrem(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let count = int(args.get(2))?;
    let (key, text) = (args.get(1), args.get(3));
    let side = if count < 0 { Side::Back } else { Side::Front };
    let max = if count == 0 { u64::MAX } else { count.unsigned_abs() };
    let (removed, left) = with_scratch(|out| {
        Ok::<(u64, u64), Error>(match ctx.keys.collection_for_write::<List>(key)? {
            None => (0, 0),
            Some(CollectionMut::Packed(packed)) => {
                let max = usize::try_from(max).unwrap_or(usize::MAX);
                let removed = compact::remove(packed, text, side, max, out);
                let left = compact::len(out);
                if removed > 0 && left > 0 {
                    ctx.keys.set_packed::<List>(key, out);
                }
                (removed as u64, left as u64)
            }
            Some(CollectionMut::Full(list)) => (list.remove(text, side, max), list.len()),
        })
    })?;
    if removed > 0 {
        after_shrinking(ctx, key, "lrem", if left == 0 { Remaining::Nothing } else { Remaining::Some })?;
        ctx.changed(removed);
    }
    ctx.out.int(removed as i64);
    Ok(())
}

/// LTRIM key start stop
pub(crate) fn ltrim(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (start, end) = (int(args.get(2))?, int(args.get(3))?);
    let key = args.get(1);
    if let Some(len) = len_for_write(ctx, key)? {
        let keep = clamp_index_range(start, end, len);
        let kept = keep.end - keep.start;
        // An empty result needs no trim, because `after_shrinking` below deletes the whole key.
        if kept > 0 && kept < len {
            trim_to(ctx, key, keep)?;
        }
        // As in Redis, the `ltrim` event is emitted even if no element was removed.
        after_shrinking(ctx, key, "ltrim", if kept == 0 { Remaining::Nothing } else { Remaining::Some })?;
        ctx.changed(len - kept);
    }
    ctx.out.ok();
    Ok(())
}

/// Trims the list at `key` to the range `keep`, which must be neither empty nor the whole list.
fn trim_to(ctx: &mut Ctx<'_>, key: &[u8], keep: Range<u64>) -> Outcome {
    with_scratch(|out| {
        match ctx.keys.collection_for_write::<List>(key)? {
            None => {}
            Some(CollectionMut::Packed(packed)) => {
                compact::trim(packed, keep.start as usize..keep.end as usize, out);
                ctx.keys.set_packed::<List>(key, out);
            }
            Some(CollectionMut::Full(list)) => lazy_free::free_trimmed_later(list.trim(keep)),
        }
        Ok(())
    })
}
