//! HRANDFIELD.

use std::collections::HashSet;

use super::{Ctx, Error, HeldHash, Outcome, Value, live, live_len, write_value};
use crate::commands::options::int;
use crate::commands::repeated::write_repeated;
use crate::keyspace::{Dice, Held};
use crate::resp::{Args, Proto, Writer};
use crate::types::hash::{Hash, compact};

/// To pick at least one in this many distinct fields of a hash, a single pass is cheaper than random draws.
const MANY: usize = 3;

/// The content of the reply for each field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Told {
    Field,
    /// WITHVALUES
    Both,
}

impl Told {
    fn head(self, out: &mut Writer<'_>, fields: usize) {
        let flat = self == Told::Both && out.proto() == Proto::Resp2;
        out.array(if flat { 2 * fields } else { fields });
    }

    fn write(self, out: &mut Writer<'_>, field: Value<'_>, value: Value<'_>) {
        if self == Told::Field {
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
pub fn hrandfield(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    if args.len() > 2 {
        return several(ctx, args);
    }
    let mut dice = ctx.keys.dice();
    let now_ms = ctx.keys.fields_now_ms();
    ctx.keys.expire_fields(key, std::iter::empty());
    let found = match ctx.keys.collection::<Hash>(key)? {
        None => None,
        Some(hash) => pick(&hash, now_ms, &mut dice),
    };
    write_value(&mut ctx.out, found.map(|(field, _)| field));
    Ok(())
}

/// Returns a random field and its value.
fn pick<'a>(hash: &HeldHash<'a>, now_ms: u64, dice: &mut Dice) -> Option<(Value<'a>, Value<'a>)> {
    match hash {
        Held::Packed(bytes) => {
            compact::random(bytes, dice.roll(), now_ms).map(|field| (Value::Item(field.name), Value::Item(field.value)))
        }
        Held::Full(full) => {
            full.random(now_ms, || dice.roll()).map(|pair| (Value::Text(pair.field()), Value::Text(pair.value())))
        }
    }
}

fn several(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    const NOT_A_COUNT: Error =
        Error::text("ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807");
    const OUT_OF_RANGE: Error = Error::text("ERR value is out of range");
    let count = int(args.get(2))?;
    if count == i64::MIN {
        return Err(NOT_A_COUNT);
    }
    let content = match args.len() {
        3 => Told::Field,
        4 if args.is(3, "withvalues") => Told::Both,
        _ => return Err(Error::Syntax),
    };
    if content == Told::Both && count.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(OUT_OF_RANGE);
    }
    let mut dice = ctx.keys.dice();
    let now_ms = ctx.keys.fields_now_ms();
    ctx.keys.expire_fields(args.get(1), std::iter::empty());
    let hash = ctx.keys.collection::<Hash>(args.get(1))?;
    let out = &mut ctx.out;
    let Some(hash) = hash.filter(|_| count != 0) else {
        out.array(0);
        return Ok(());
    };
    let len = live_len(&hash, now_ms);
    if count < 0 {
        // A replica keeps a hash whose fields have all expired until its primary removes it.
        let count = if len == 0 { 0 } else { count.unsigned_abs() };
        content.head(out, count as usize);
        repeated(out, content, &hash, now_ms, count, dice);
    } else {
        different(out, content, &hash, now_ms, (len, len.min(count as usize)), &mut dice);
    }
    Ok(())
}

/// Writes `count` random fields, which may repeat.
fn repeated(out: &mut Writer<'_>, content: Told, hash: &HeldHash<'_>, now_ms: u64, count: u64, dice: Dice) {
    let mut fields = Vec::new();
    // Scan a packed hash once instead of once per pick. The list is also the fallback when a random draw from a table
    // finds only expired fields.
    if let Held::Packed(_) = hash {
        fields.extend(live(hash, now_ms));
    }
    let draw = |out: &mut Writer<'_>, dice: &mut Dice| {
        let found = if fields.is_empty() { pick(hash, now_ms, dice) } else { None };
        let (field, value) = found.unwrap_or_else(|| {
            if fields.is_empty() {
                fields.extend(live(hash, now_ms));
            }
            fields[dice.below(fields.len())]
        });
        content.write(out, field, value);
    };
    write_repeated(out, count, dice, draw, |pool| {
        for (field, value) in live(hash, now_ms) {
            pool.add(|out| content.write(out, field, value));
            if pool.is_full() {
                break;
            }
        }
    });
}

/// Writes `count` distinct random fields out of `len`.
fn different(
    out: &mut Writer<'_>,
    content: Told,
    hash: &HeldHash<'_>,
    now_ms: u64,
    (len, count): (usize, usize),
    dice: &mut Dice,
) {
    content.head(out, count);
    if let Held::Full(full) = hash
        && full.len() == len
        && count < len / MANY
    {
        let mut seen = HashSet::with_capacity(count);
        while seen.len() < count {
            match full.random(now_ms, || dice.roll()) {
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
    for (field, value) in live(hash, now_ms) {
        if dice.below(left) < wanted {
            content.write(out, field, value);
            wanted -= 1;
        }
        left -= 1;
    }
}
