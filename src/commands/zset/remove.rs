//! ZREM, and the removal of ranges.

use std::ops::Range;

use super::{bounds, event, range};
use crate::commands::options::int;
use crate::commands::scratch::with_scratch;
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::CollectionMut;
use crate::resp::{Args, Writer};
use crate::types::zset::{Direction, Zset, ZsetRef, compact};

/// ZREM key member [member ...]
pub(crate) fn zrem(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    let removed = with_scratch(|new| {
        let (removed, left) = match ctx.keys.collection_for_write::<Zset>(key)? {
            None => (0, true),
            Some(CollectionMut::Full(set)) => {
                let removed = args.iter_from(2).filter(|member| set.remove(member).is_some()).count();
                (removed, !set.is_empty())
            }
            Some(CollectionMut::Packed(run)) => {
                let removed = remove_from_compact(run, new, args.iter_from(2));
                if removed > 0 && !new.is_empty() {
                    ctx.keys.set_packed::<Zset>(key, new);
                    return Ok(finish_removal(ctx, key, removed, "zrem", Remaining::Stored));
                }
                (removed, removed == 0)
            }
        };
        Ok::<_, Error>(finish_removal(
            ctx,
            key,
            removed,
            "zrem",
            if left { Remaining::Changed } else { Remaining::Nothing },
        ))
    })?;
    ctx.out.int(removed as i64);
    Ok(())
}

/// Removes `members` from a compact set and returns how many were removed. If any were, writes the remaining set to
/// `new`.
fn remove_from_compact<'a>(run: &[u8], new: &mut Vec<u8>, members: impl Iterator<Item = &'a [u8]>) -> usize {
    let mut spare = Vec::new();
    let mut removed = 0;
    for member in members {
        if removed == 0 {
            removed += usize::from(compact::remove(run, member, new).is_some());
            continue;
        }
        spare.clear();
        if compact::remove(new, member, &mut spare).is_some() {
            std::mem::swap(new, &mut spare);
            removed += 1;
        }
    }
    removed
}

/// The state of a sorted set after a removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remaining {
    Nothing,
    /// The set was modified in place, so the caller must still report the change with `KeyView::changed`.
    Changed,
    Stored,
}

/// Finishes a removal: emits the events, counts the changes and deletes the key if the set is empty. Returns `removed`.
pub(super) fn finish_removal(
    ctx: &mut Ctx<'_>,
    key: &[u8],
    removed: usize,
    name: &'static str,
    left: Remaining,
) -> usize {
    if removed == 0 {
        return 0;
    }
    match left {
        Remaining::Nothing => {
            ctx.keys.remove(key);
        }
        Remaining::Changed => ctx.keys.changed(key),
        Remaining::Stored => {}
    }
    event(ctx, key, name);
    if left == Remaining::Nothing {
        ctx.event(key, "del");
    }
    ctx.changed(removed as u64);
    removed
}

/// Removes the elements whose ranks `find` returns; `find` may also write them to the reply. Returns their number, or
/// `None` if the key is missing.
pub(super) fn remove_ranks(
    ctx: &mut Ctx<'_>,
    key: &[u8],
    name: &'static str,
    find: impl FnOnce(ZsetRef<'_>, &mut Writer<'_>) -> Range<usize>,
) -> Result<Option<usize>, Error> {
    with_scratch(|new| {
        let (removed, left) = match ctx.keys.collection_for_write::<Zset>(key)? {
            None => return Ok(None),
            Some(CollectionMut::Full(set)) => {
                let ranks = find(ZsetRef::Full(set), &mut ctx.out);
                let removed = ranks.len();
                if removed == set.len() {
                    // All elements are removed, so delete the whole key instead, which allows the set to be freed in
                    // the background.
                    (removed, Remaining::Nothing)
                } else {
                    (set.remove_range(ranks, |_, _| {}), Remaining::Changed)
                }
            }
            Some(CollectionMut::Packed(run)) => {
                let ranks = find(ZsetRef::Compact(run), &mut ctx.out);
                let removed = if ranks.is_empty() { 0 } else { compact::remove_range(run, ranks, new) };
                if removed > 0 && !new.is_empty() {
                    ctx.keys.set_packed::<Zset>(key, new);
                    (removed, Remaining::Stored)
                } else {
                    (removed, Remaining::Nothing)
                }
            }
        };
        Ok(Some(finish_removal(ctx, key, removed, name, left)))
    })
}

/// ZREMRANGEBYRANK key start stop
pub(crate) fn zremrangebyrank(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (start, stop) = (int(args.get(2))?, int(args.get(3))?);
    remove_range(ctx, args, "zremrangebyrank", |set| range::ranks_between(start, stop, set.len()))
}

/// ZREMRANGEBYSCORE key min max
pub(crate) fn zremrangebyscore(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (min, max) = bounds::scores(args.get(2), args.get(3))?;
    remove_range(ctx, args, "zremrangebyscore", |set| set.score_range(min, max))
}

/// ZREMRANGEBYLEX key min max
pub(crate) fn zremrangebylex(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (min, max) = bounds::names(args.get(2), args.get(3))?;
    remove_range(ctx, args, "zremrangebylex", |set| set.lex_range(min, max, Direction::Ascending))
}

/// Returns the ranks that the command `name` would remove, or `None` if it is not a valid removal of a range.
pub(crate) fn ranks_to_remove(name: &str, args: &Args<'_>, set: &Zset) -> Option<Range<usize>> {
    let (set, from, to) = (ZsetRef::Full(set), args.opt(2)?, args.opt(3)?);
    match name {
        "zremrangebyrank" => Some(range::ranks_between(int(from).ok()?, int(to).ok()?, set.len())),
        "zremrangebyscore" => bounds::scores(from, to).ok().map(|(min, max)| set.score_range(min, max)),
        "zremrangebylex" => {
            bounds::names(from, to).ok().map(|(min, max)| set.lex_range(min, max, Direction::Ascending))
        }
        _ => None,
    }
}

fn remove_range(
    ctx: &mut Ctx<'_>,
    args: &Args<'_>,
    name: &'static str,
    find: impl FnOnce(ZsetRef<'_>) -> Range<usize>,
) -> Outcome {
    let removed = remove_ranks(ctx, args.get(1), name, |set, _| find(set))?;
    ctx.out.int(removed.unwrap_or(0) as i64);
    Ok(())
}
