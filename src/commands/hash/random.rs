//! HRANDFIELD.

use std::collections::HashSet;

use super::{Ctx, Error, HashView, Outcome, Value, unexpired_field_count, unexpired_fields, write_value};
use crate::commands::options::int;
use crate::commands::random_repeats::write_repeated;
use crate::keyspace::{CollectionRef, Rng};
use crate::resp::{Args, Proto, Writer};
use crate::types::hash::{Hash, compact};

/// If a request for distinct fields asks for at least `len / SINGLE_PASS_RATIO` of them, one pass over the hash is
/// cheaper than random draws.
const SINGLE_PASS_RATIO: usize = 3;

/// The content of the reply for each field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReplyContent {
    Field,
    /// The field and its value (WITHVALUES).
    Both,
}

impl ReplyContent {
    fn write_array_header(self, out: &mut Writer<'_>, fields: usize) {
        let flat = self == ReplyContent::Both && out.proto() == Proto::Resp2;
        out.array(if flat { 2 * fields } else { fields });
    }

    fn write(self, out: &mut Writer<'_>, field: Value<'_>, value: Value<'_>) {
        if self == ReplyContent::Field {
            return field.write(out);
        }
        if out.proto() == Proto::Resp3 {
            out.array(2);
        }
        field.write(out);
        value.write(out);
    }
}

/// HRANDFIELD key [count [WITHVALUES]]
pub(crate) fn hrandfield(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    if args.len() > 2 {
        return reply_with_count(ctx, args);
    }
    let mut rng = ctx.keys.rng();
    let now_ms = ctx.keys.fields_now_ms();
    ctx.keys.expire_fields(key, std::iter::empty());
    let found = match ctx.keys.collection::<Hash>(key)? {
        None => None,
        Some(hash) => pick_random_field(&hash, now_ms, &mut rng),
    };
    write_value(&mut ctx.out, found.map(|(field, _)| field));
    Ok(())
}

/// Returns a random field and its value.
fn pick_random_field<'a>(hash: &HashView<'a>, now_ms: u64, rng: &mut Rng) -> Option<(Value<'a>, Value<'a>)> {
    match hash {
        CollectionRef::Packed(bytes) => compact::random(bytes, rng.next_u64(), now_ms)
            .map(|field| (Value::Item(field.name), Value::Item(field.value))),
        CollectionRef::Full(full) => {
            full.random(now_ms, || rng.next_u64()).map(|pair| (Value::Text(pair.field()), Value::Text(pair.value())))
        }
    }
}

fn reply_with_count(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    const NOT_A_COUNT: Error =
        Error::text("ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807");
    const OUT_OF_RANGE: Error = Error::text("ERR value is out of range");
    let count = int(args.get(2))?;
    if count == i64::MIN {
        return Err(NOT_A_COUNT);
    }
    let content = match args.len() {
        3 => ReplyContent::Field,
        4 if args.is(3, "withvalues") => ReplyContent::Both,
        _ => return Err(Error::Syntax),
    };
    if content == ReplyContent::Both && count.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(OUT_OF_RANGE);
    }
    let mut rng = ctx.keys.rng();
    let now_ms = ctx.keys.fields_now_ms();
    ctx.keys.expire_fields(args.get(1), std::iter::empty());
    let hash = ctx.keys.collection::<Hash>(args.get(1))?;
    let out = &mut ctx.out;
    let Some(hash) = hash.filter(|_| count != 0) else {
        out.array(0);
        return Ok(());
    };
    let len = unexpired_field_count(&hash, now_ms);
    if count < 0 {
        // `len` can be 0, because a replica keeps a hash whose fields have all expired until its primary removes it.
        let count = if len == 0 { 0 } else { count.unsigned_abs() };
        content.write_array_header(out, count as usize);
        write_with_repeats(out, content, &hash, now_ms, count, rng);
    } else {
        write_distinct(out, content, &hash, now_ms, (len, len.min(count as usize)), &mut rng);
    }
    Ok(())
}

/// Writes `count` random fields, which may repeat.
fn write_with_repeats(
    out: &mut Writer<'_>,
    content: ReplyContent,
    hash: &HashView<'_>,
    now_ms: u64,
    count: u64,
    rng: Rng,
) {
    let mut fields = Vec::new();
    // Collect the fields of a packed hash once, instead of scanning the hash for each pick. For a full hash, the list
    // is filled only if a random draw finds nothing but expired fields.
    if let CollectionRef::Packed(_) = hash {
        fields.extend(unexpired_fields(hash, now_ms));
    }
    let draw = |out: &mut Writer<'_>, rng: &mut Rng| {
        let found = if fields.is_empty() { pick_random_field(hash, now_ms, rng) } else { None };
        let (field, value) = found.unwrap_or_else(|| {
            if fields.is_empty() {
                fields.extend(unexpired_fields(hash, now_ms));
            }
            fields[rng.below(fields.len())]
        });
        content.write(out, field, value);
    };
    write_repeated(out, count, rng, draw, |pool| {
        for (field, value) in unexpired_fields(hash, now_ms) {
            pool.add(|out| content.write(out, field, value));
            if pool.is_full() {
                break;
            }
        }
    });
}

/// Writes `count` distinct random fields out of `len`.
fn write_distinct(
    out: &mut Writer<'_>,
    content: ReplyContent,
    hash: &HashView<'_>,
    now_ms: u64,
    (len, count): (usize, usize),
    rng: &mut Rng,
) {
    content.write_array_header(out, count);
    if let CollectionRef::Full(full) = hash
        && full.len() == len
        && count < len / SINGLE_PASS_RATIO
    {
        let mut seen = HashSet::with_capacity(count);
        while seen.len() < count {
            match full.random(now_ms, || rng.next_u64()) {
                Some(pair) if seen.insert(pair.field().as_ptr()) => {
                    content.write(out, Value::Text(pair.field()), Value::Text(pair.value()));
                }
                Some(_) => {}
                None => unreachable!("the hash is not empty and has no expired fields"),
            }
        }
        return;
    }
    // Selection sampling: taking each field with probability `wanted / left` yields a uniform sample of the exact size.
    let (mut left, mut wanted) = (len, count);
    for (field, value) in unexpired_fields(hash, now_ms) {
        if rng.below(left) < wanted {
            content.write(out, field, value);
            wanted -= 1;
        }
        left -= 1;
    }
}
