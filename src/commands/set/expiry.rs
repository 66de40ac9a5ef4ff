//! Set member expiry: the SEXPIRE and STTL families and SADDEX, with the syntax and replies of Redis 8.12.
//!
//! These commands are propagated as unconditional SADD, SREM, SPEXPIREAT and SPERSIST.

use std::collections::BTreeSet;

use super::{add, event, expire_and_read, found, notify_removed, remove};
use crate::commands::field_options::{
    AddOptions, CONDITION_NOT_MET, DELETED, EXPIRY_UPDATED, ExpireOptions, Lifetime, MEMBERS, NO_EXPIRY, NO_FIELD,
    parse_field_expiry_ms,
};
use crate::commands::options::TimeForm;
use crate::commands::{Ctx, Outcome};
use crate::keyspace::{CollectionMut, KeyView, ValueError};
use crate::resp::Args;
use crate::types::set::{Set, SetRef};

/// Runs `change` on the set at `key`, if it exists, and updates the keyspace's index of member expiries. A compact set
/// is first converted to a hash table.
pub(super) fn change_expiries<R>(
    keys: &mut KeyView<'_>,
    key: &[u8],
    change: impl FnOnce(&mut Set) -> R,
) -> Result<Option<R>, ValueError> {
    Ok(match keys.collection_for_write::<Set>(key)? {
        None => None,
        Some(CollectionMut::Packed(bytes)) => {
            let mut set = Set::from_compact(bytes);
            let result = change(&mut set);
            keys.set_full(key, set);
            Some(result)
        }
        Some(CollectionMut::Full(set)) => {
            let before = set.earliest_expiry();
            let result = change(set);
            let after = set.earliest_expiry();
            keys.field_expiry_changed(key, before, after);
            keys.changed(key);
            Some(result)
        }
    })
}

/// SEXPIRE key seconds [NX | XX | GT | LT] MEMBERS nummembers member [member ...]
pub(crate) fn sexpire(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    set_expiry(ctx, args, TimeForm::Seconds, "sexpire")
}

/// SPEXPIRE key milliseconds [NX | XX | GT | LT] MEMBERS nummembers member [member ...]
pub(crate) fn spexpire(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    set_expiry(ctx, args, TimeForm::Millis, "spexpire")
}

/// SEXPIREAT key unix-time-seconds [NX | XX | GT | LT] MEMBERS nummembers member [member ...]
pub(crate) fn sexpireat(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    set_expiry(ctx, args, TimeForm::AtSeconds, "sexpireat")
}

/// SPEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT] MEMBERS nummembers member [member ...]
pub(crate) fn spexpireat(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    set_expiry(ctx, args, TimeForm::AtMillis, "spexpireat")
}

fn set_expiry(ctx: &mut Ctx<'_>, args: &Args<'_>, form: TimeForm, command: &str) -> Outcome {
    let key = args.get(1);
    // The type is checked before the arguments.
    ctx.keys.collection_for_write::<Set>(key)?;
    let at_ms = parse_field_expiry_ms(form, args.get(2), &ctx.keys, command)?;
    let options = ExpireOptions::parse(args, &MEMBERS)?;
    ctx.keys.expire_fields(key, options.fields());
    let is_past = ctx.keys.is_past(at_ms);
    let set = found(&ctx.keys, key).unwrap_or(SetRef::NONE);
    let mut chosen = BTreeSet::new();
    ctx.out.array(options.fields().len());
    for member in options.fields() {
        // If a member is named twice, its second occurrence sees the expiry that the first occurrence set.
        let is_chosen = chosen.contains(member);
        let old_ms = if is_chosen { Some(at_ms) } else { set.expiry(member) };
        ctx.out.int(if !set.contains(member) || (is_chosen && is_past) {
            NO_FIELD
        } else if options.conditions_hold(old_ms, at_ms) {
            chosen.insert(member);
            if is_past { DELETED } else { EXPIRY_UPDATED }
        } else {
            CONDITION_NOT_MET
        });
    }
    if is_past { delete(ctx, key, &chosen) } else { expire_at(ctx, key, &chosen, at_ms) }
}

/// SPERSIST key MEMBERS nummembers member [member ...]
pub(crate) fn spersist(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    ctx.keys.collection_for_write::<Set>(key)?;
    let first = MEMBERS.first(args, 2)?;
    ctx.keys.expire_fields(key, args.iter_from(first));
    let set = found(&ctx.keys, key).unwrap_or(SetRef::NONE);
    let mut chosen = BTreeSet::new();
    ctx.out.array(args.len() - first);
    for member in args.iter_from(first) {
        ctx.out.int(if !set.contains(member) {
            NO_FIELD
        } else if set.expiry(member).is_some() && chosen.insert(member) {
            EXPIRY_UPDATED
        } else {
            NO_EXPIRY
        });
    }
    persist(ctx, key, &chosen)?;
    if !chosen.is_empty() {
        event(ctx, key, "spersist");
    }
    Ok(())
}

/// SADDEX key [MNX | MXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds |
/// KEEPTTL] MEMBERS nummembers member [member ...]
pub(crate) fn saddex(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    let options = AddOptions::parse(args, &MEMBERS, &ctx.keys)?;
    ctx.keys.expire_fields(key, options.fields());
    ctx.keys.collection_for_write::<Set>(key)?;
    let set = found(&ctx.keys, key).unwrap_or(SetRef::NONE);
    if !options.conditions_hold(|member| set.contains(member)) {
        ctx.out.int(0);
        return Ok(());
    }
    match options.lifetime {
        Lifetime::At(at_ms) if ctx.keys.is_past(at_ms) => delete(ctx, key, &options.fields().collect())?,
        Lifetime::At(at_ms) => {
            add_all(ctx, key, &options)?;
            expire_at(ctx, key, &options.fields().collect(), at_ms)?;
        }
        Lifetime::Keep => add_all(ctx, key, &options)?,
        Lifetime::Unspecified => {
            let expiring = options.fields().filter(|member| set.expiry(member).is_some()).collect();
            add_all(ctx, key, &options)?;
            persist(ctx, key, &expiring)?;
        }
    }
    ctx.out.int(1);
    Ok(())
}

fn add_all(ctx: &mut Ctx<'_>, key: &[u8], options: &AddOptions<'_>) -> Outcome {
    let added = add(&mut ctx.keys, &ctx.encodings.set, key, options.fields())?;
    event(ctx, key, "sadd");
    if added > 0 {
        ctx.changed(added);
        ctx.propagate_in_chunks(&[b"SADD", key], options.fields());
    }
    Ok(())
}

fn delete(ctx: &mut Ctx<'_>, key: &[u8], members: &BTreeSet<&[u8]>) -> Outcome {
    let removed = remove(&mut ctx.keys, key, members.iter().copied())?;
    notify_removed(ctx, key, removed);
    ctx.changed(removed.count);
    ctx.propagate_in_chunks(&[b"SREM", key], members.iter());
    Ok(())
}

fn expire_at(ctx: &mut Ctx<'_>, key: &[u8], members: &BTreeSet<&[u8]>, at_ms: u64) -> Outcome {
    if !members.is_empty() {
        change_expiries(&mut ctx.keys, key, |set| members.iter().for_each(|member| set.set_expiry(member, at_ms)))?;
        event(ctx, key, "sexpire");
        count_and_propagate(ctx, &[b"SPEXPIREAT", key, itoa::Buffer::new().format(at_ms).as_bytes()], members);
    }
    Ok(())
}

fn persist(ctx: &mut Ctx<'_>, key: &[u8], members: &BTreeSet<&[u8]>) -> Outcome {
    if !members.is_empty() {
        change_expiries(&mut ctx.keys, key, |set| {
            for member in members {
                set.persist(member);
            }
        })?;
        count_and_propagate(ctx, &[b"SPERSIST", key], members);
    }
    Ok(())
}

/// Counts the members as changed, and propagates `head MEMBERS nummembers member...`.
fn count_and_propagate(ctx: &mut Ctx<'_>, head: &[&[u8]], members: &BTreeSet<&[u8]>) {
    ctx.changed(members.len() as u64);
    if let Some(propagation) = &mut ctx.propagation {
        let mut count = itoa::Buffer::new();
        let words = head.iter().copied().chain([&b"MEMBERS"[..], count.format(members.len()).as_bytes()]);
        propagation.push_all(head.len() + 2 + members.len(), words.chain(members.iter().copied()));
    }
}

/// STTL key MEMBERS nummembers member [member ...]
pub(crate) fn sttl(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_expiry(ctx, args, |at_ms, now_ms| at_ms.saturating_sub(now_ms).div_ceil(1000))
}

/// SPTTL key MEMBERS nummembers member [member ...]
pub(crate) fn spttl(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_expiry(ctx, args, |at_ms, now_ms| at_ms.saturating_sub(now_ms))
}

/// SEXPIRETIME key MEMBERS nummembers member [member ...]
pub(crate) fn sexpiretime(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_expiry(ctx, args, |at_ms, _| at_ms.div_ceil(1000))
}

/// SPEXPIRETIME key MEMBERS nummembers member [member ...]
pub(crate) fn spexpiretime(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_expiry(ctx, args, |at_ms, _| at_ms)
}

/// Replies with `convert(expiry, now)` for each member. Both inputs are Unix milliseconds.
fn reply_with_expiry(ctx: &mut Ctx<'_>, args: &Args<'_>, convert: fn(u64, u64) -> u64) -> Outcome {
    let now_ms = ctx.keys.now_ms();
    let set = expire_and_read(&mut ctx.keys, args.get(1))?.unwrap_or(SetRef::NONE);
    let first = MEMBERS.first(args, 2)?;
    ctx.out.array(args.len() - first);
    for member in args.iter_from(first) {
        let reply = set.expiry(member).map_or(NO_EXPIRY, |at_ms| convert(at_ms, now_ms) as i64);
        ctx.out.int(if set.contains(member) { reply } else { NO_FIELD });
    }
    Ok(())
}
