//! Parts of strings: APPEND, GETRANGE, SETRANGE, STRLEN.

use super::{bytes_of, new_string};
use crate::commands::options::{check_string_length, clamp_range_unless_reversed, int};
use crate::commands::room::Room;
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::{Expiry, StrPart, StrRef};
use crate::resp::Args;
use crate::types::numbers::parse_i64;

/// STRLEN key
pub(crate) fn strlen(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let len = ctx.keys.string_len(args.get(1))?.unwrap_or(0);
    ctx.out.int(len as i64);
    Ok(())
}

/// APPEND key value
pub(crate) fn append(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (key, tail) = (args.get(1), args.get(2));
    let new_len = match ctx.keys.string_len_for_write(key)? {
        None => {
            ctx.keys.set_string(key, new_string(args, 2), Expiry::None);
            tail.len()
        }
        Some(old_len) => {
            let new_len = old_len + tail.len();
            check_string_length(ctx, new_len as u64)?;
            ctx.keys.string_bytes_mut(key, new_len)?[old_len..].copy_from_slice(tail);
            ctx.keys.changed(key);
            new_len
        }
    };
    ctx.string_event(key, "append");
    ctx.changed(1);
    ctx.out.int(new_len as i64);
    Ok(())
}

/// Returns the length to which SETRANGE pads its string.
pub(crate) fn setrange_length(args: &Args<'_>) -> usize {
    parse_i64(args.get(2)).map_or(0, |offset| offset.unsigned_abs() as usize)
}

/// SETRANGE key offset value
pub(crate) fn setrange(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (key, part) = (args.get(1), args.get(3));
    let offset = u64::try_from(int(args.get(2))?).map_err(|_| Error::text("ERR offset is out of range"))?;
    let old_len = ctx.keys.string_len_for_write(key)?.unwrap_or(0);
    if part.is_empty() {
        ctx.out.int(old_len as i64);
        return Ok(());
    }
    // This cannot overflow: the offset fits in an i64, and the length is that of an argument.
    let end = offset + part.len() as u64;
    check_string_length(ctx, end)?;
    let _room = Room::reserve(ctx, (offset as usize).saturating_sub(old_len))?;
    let bytes = ctx.keys.string_bytes_mut(key, end as usize)?;
    bytes[offset as usize..end as usize].copy_from_slice(part);
    let new_len = bytes.len();
    ctx.keys.changed(key);
    ctx.string_event(key, "setrange");
    ctx.changed(1);
    ctx.out.int(new_len as i64);
    Ok(())
}

/// GETRANGE key start end
pub(crate) fn getrange(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (start, end) = (int(args.get(2))?, int(args.get(3))?);
    let choose = |len: usize| {
        clamp_range_unless_reversed(start, end, len as u64)
            .map_or(0..0, |range| range.start as usize..range.end as usize)
    };
    let Some(StrPart { bytes: value, range }) = ctx.keys.string_part(args.get(1), choose)? else {
        ctx.out.bulk(b"");
        return Ok(());
    };
    match value {
        // Copy the range if it is less than half of the value. A shared slice would keep the whole value allocated
        // until the client reads the reply, even if the key is deleted.
        StrRef::Shared(bytes) if range.len() < bytes.len() / 2 => {
            ctx.out.bulk_owned(bytes[range].to_vec());
        }
        StrRef::Shared(bytes) => ctx.out.bulk_shared(&bytes.slice(range)),
        StrRef::Int(_) | StrRef::Inline(_) => ctx.out.bulk(&bytes_of(value, &mut itoa::Buffer::new())[range]),
    }
    Ok(())
}

/// SUBSTR key start end
pub(crate) fn substr(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    getrange(ctx, args)
}
