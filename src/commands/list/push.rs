//! LPUSH, RPUSH, LPUSHX, RPUSHX.

use super::{before_growing, event, push_event, with_scratch};
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::CollectionMut;
use crate::resp::Args;
use crate::types::list::{List, Side, compact};

/// Whether to create a missing key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfMissing {
    Create,
    Leave,
}

/// Pushes `texts` in order to the list at `key`, creating it if needed, and emits the event. Returns the new length.
pub(super) fn push<'a, T>(ctx: &mut Ctx<'_>, key: &[u8], side: Side, texts: T) -> Result<u64, Error>
where
    T: DoubleEndedIterator<Item = &'a [u8]> + ExactSizeIterator + Clone,
{
    let (bytes, count) = (texts.clone().map(<[u8]>::len).sum(), texts.len());
    before_growing(ctx, key, bytes, count)?;
    let encodings = ctx.encodings;
    let len = with_scratch(|out| {
        let list = match ctx.keys.collection_for_write::<List>(key)? {
            Some(CollectionMut::Full(list)) => {
                texts.for_each(|text| list.push(side, text));
                let len = list.len();
                ctx.keys.changed(key);
                return Ok::<u64, Error>(len);
            }
            Some(CollectionMut::Packed(packed)) => Some(packed),
            None if compact::fits(&compact::EMPTY, encodings.list, bytes, count) => Some(&compact::EMPTY[..]),
            None => None,
        };
        if let Some(packed) = list {
            compact::push(packed, side, texts, out);
            ctx.keys.set_packed::<List>(key, out);
            return Ok(compact::len(out) as u64);
        }
        let mut list = List::new(encodings.list_compress_depth);
        list.before_growing(encodings.list, bytes as u64, count as u64);
        texts.for_each(|text| list.push(side, text));
        ctx.keys.set_full(key, list);
        Ok(count as u64)
    })?;
    event(ctx, key, push_event(side));
    Ok(len)
}

fn push_all(ctx: &mut Ctx<'_>, args: &Args<'_>, side: Side, missing: IfMissing) -> Outcome {
    let key = args.get(1);
    if missing == IfMissing::Leave && ctx.keys.collection_for_write::<List>(key)?.is_none() {
        ctx.out.int(0);
        return Ok(());
    }
    let len = push(ctx, key, side, (2..args.len()).map(|i| args.get(i)))?;
    ctx.changed(args.len() as u64 - 2);
    ctx.out.int(len as i64);
    Ok(())
}

/// LPUSH key element [element ...]
pub(crate) fn lpush(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    push_all(ctx, args, Side::Front, IfMissing::Create)
}

/// RPUSH key element [element ...]
pub(crate) fn rpush(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    push_all(ctx, args, Side::Back, IfMissing::Create)
}

/// LPUSHX key element [element ...]
pub(crate) fn lpushx(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    push_all(ctx, args, Side::Front, IfMissing::Leave)
}

/// RPUSHX key element [element ...]
pub(crate) fn rpushx(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    push_all(ctx, args, Side::Back, IfMissing::Leave)
}
