//! BF.CARD, BF.INFO and BF.DEBUG.

use super::{NOT_FOUND, filter};
use crate::commands::{Ctx, Error, Outcome};
use crate::resp::{Args, Proto};
use crate::types::bloom::Bloom;
use crate::types::numbers::general;

/// What Redis adds to the bits in BF.INFO's size, per filter and per layer. MEMORY USAGE has Basalt's own figure.
const REPORTED_FILTER_BYTES: usize = 32;
const REPORTED_LAYER_BYTES: usize = 64;
/// The significant digits of an error rate in BF.DEBUG.
const RATE_DIGITS: i32 = 6;

/// BF.CARD key
pub(crate) fn card(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let items = filter(&mut ctx.keys, args.get(1))?.map_or(0, Bloom::items);
    ctx.out.int(items as i64);
    Ok(())
}

/// BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]
pub(crate) fn info(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(Error::arity("bf.info"));
    }
    let filter = filter(&mut ctx.keys, args.get(1))?.ok_or(NOT_FOUND)?;
    let size = filter.bytes() + REPORTED_FILTER_BYTES + filter.len() * REPORTED_LAYER_BYTES;
    let all = [
        ("capacity", "Capacity", Some(filter.layers().map(|(shape, _)| shape.capacity).sum())),
        ("size", "Size", Some(size as u64)),
        ("filters", "Number of filters", Some(filter.len() as u64)),
        ("items", "Number of items inserted", Some(filter.items())),
        ("expansion", "Expansion rate", filter.options().scales().then_some(filter.expansion().into())),
    ];
    let fields = if args.len() == 2 {
        &all[..]
    } else {
        let field = all.iter().find(|(option, ..)| args.is(2, option));
        std::slice::from_ref(field.ok_or(Error::text("Invalid information value"))?)
    };
    let has_titles = args.len() == 2 || ctx.out.proto() == Proto::Resp3;
    if has_titles {
        ctx.out.map(fields.len());
    } else {
        ctx.out.array(fields.len());
    }
    for (_, title, value) in fields {
        if has_titles {
            ctx.out.simple(title);
        }
        match value {
            Some(value) => ctx.out.int(*value as i64),
            None => ctx.out.null(),
        }
    }
    Ok(())
}

/// BF.DEBUG key
pub(crate) fn debug(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    if args.len() != 2 {
        return Err(Error::arity("bf.debug"));
    }
    let filter = filter(&mut ctx.keys, args.get(1))?.ok_or(NOT_FOUND)?;
    ctx.out.array(1 + filter.len());
    ctx.out.bulk_str(&format!("size:{}", filter.items()));
    for (shape, items) in filter.layers() {
        ctx.out.bulk_str(&format!(
            "bytes:{} bits:{} hashes:{} hashwidth:{} capacity:{} size:{items} ratio:{}",
            shape.bytes(),
            shape.bits,
            shape.hashes,
            filter.options().hash_width(),
            shape.capacity,
            general(shape.error_rate, RATE_DIGITS),
        ));
    }
    Ok(())
}
