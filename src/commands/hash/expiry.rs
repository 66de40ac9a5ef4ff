//! Hash field expiry: the HEXPIRE and HTTL families, as in Redis 7.4.

use super::draft::{HashEditor, KeyEffect};
use super::{CollectionRef, Ctx, Outcome, compact};
use crate::commands::field_options::{
    CONDITION_NOT_MET, DELETED, EXPIRY_UPDATED, ExpireOptions, FIELDS, NO_EXPIRY, NO_FIELD, parse_field_expiry_ms,
};
use crate::commands::options::TimeForm;
use crate::resp::Args;
use crate::types::hash::{FieldState, Hash};

/// HEXPIRE key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
pub(crate) fn hexpire(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    set_expiry(ctx, args, TimeForm::Seconds, "hexpire")
}

/// HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
pub(crate) fn hpexpire(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    set_expiry(ctx, args, TimeForm::Millis, "hpexpire")
}

/// HEXPIREAT key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
pub(crate) fn hexpireat(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    set_expiry(ctx, args, TimeForm::AtSeconds, "hexpireat")
}

/// HPEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
pub(crate) fn hpexpireat(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    set_expiry(ctx, args, TimeForm::AtMillis, "hpexpireat")
}

fn set_expiry(ctx: &mut Ctx<'_>, args: &Args<'_>, form: TimeForm, command: &str) -> Outcome {
    let key = args.get(1);
    // The type is checked before the arguments.
    ctx.keys.exists_for_write::<Hash>(key)?;
    let at_ms = parse_field_expiry_ms(form, args.get(2), &ctx.keys, command)?;
    let options = ExpireOptions::parse(args, &FIELDS)?;
    let ends = FieldExpiry::at(ctx, at_ms);
    let mut touched = ChangedFields::new(ctx);
    let ((), effect) = ctx.change_hash(key, options.fields(), |hash, out| {
        out.array(options.fields().len());
        for field in options.fields() {
            let answer = expire_field(hash, field, at_ms, &options, ends);
            if answer == EXPIRY_UPDATED || answer == DELETED {
                touched.add(field);
            }
            out.int(answer);
        }
        Ok(())
    })?;
    ends.notify_and_propagate(ctx, key, &touched, effect);
    ctx.changed(touched.count);
    Ok(())
}

/// The fields that a command has changed.
pub(super) struct ChangedFields<'a> {
    pub count: u64,
    /// The changed fields. Only collected if propagation or a keyspace event needs them.
    pub fields: Vec<&'a [u8]>,
    collects_fields: bool,
}

impl<'a> ChangedFields<'a> {
    pub(super) fn new(ctx: &Ctx<'_>) -> Self {
        Self { count: 0, fields: Vec::new(), collects_fields: ctx.propagates() || ctx.keys.announces_fields() }
    }

    /// Creates the list for a command whose propagation does not need the fields.
    pub(super) fn for_events(ctx: &Ctx<'_>) -> Self {
        Self { count: 0, fields: Vec::new(), collects_fields: ctx.keys.announces_fields() }
    }

    pub(super) fn add(&mut self, field: &'a [u8]) {
        self.count += 1;
        if self.collects_fields {
            self.fields.push(field);
        }
    }
}

/// The expiry to apply to fields: delete them immediately, or expire them at a Unix time in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FieldExpiry {
    Now,
    At(u64),
}

impl FieldExpiry {
    pub(super) fn at(ctx: &Ctx<'_>, at_ms: u64) -> Self {
        if ctx.keys.is_past(at_ms) { FieldExpiry::Now } else { FieldExpiry::At(at_ms) }
    }

    /// Applies the expiry to an existing field.
    pub(super) fn apply(self, hash: &mut HashEditor<'_>, field: &[u8]) {
        match self {
            FieldExpiry::Now => drop(hash.delete(field)),
            FieldExpiry::At(at_ms) => drop(hash.set_expiry(field, Some(at_ms))),
        }
    }

    /// Emits the keyspace events and propagates the change for the `touched` fields.
    pub(super) fn notify_and_propagate(
        self,
        ctx: &mut Ctx<'_>,
        key: &[u8],
        touched: &ChangedFields<'_>,
        effect: KeyEffect,
    ) {
        if touched.count == 0 {
            return;
        }
        match self {
            FieldExpiry::Now => {
                ctx.notify_hash_change(key, "hdel", &touched.fields, effect);
                ctx.propagate_fields(&[b"HDEL", key], &touched.fields);
            }
            FieldExpiry::At(at_ms) => {
                ctx.hash_event(key, "hexpire", touched.fields.iter().copied());
                ctx.propagate_field_expiry(key, at_ms, &touched.fields);
            }
        }
    }
}

fn expire_field(
    hash: &mut HashEditor<'_>,
    field: &[u8],
    at_ms: u64,
    options: &ExpireOptions<'_>,
    ends: FieldExpiry,
) -> i64 {
    let Some(prior) = hash.field_state(field) else { return NO_FIELD };
    if !options.conditions_hold(prior.expire_at_ms, at_ms) {
        return CONDITION_NOT_MET;
    }
    ends.apply(hash, field);
    if ends == FieldExpiry::Now { DELETED } else { EXPIRY_UPDATED }
}

/// HPERSIST key FIELDS numfields field [field ...]
pub(crate) fn hpersist(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    ctx.keys.exists_for_write::<Hash>(key)?;
    let first = FIELDS.first(args, 2)?;
    let mut touched = ChangedFields::for_events(ctx);
    let ((), effect) = ctx.change_hash(key, args.iter_from(first), |hash, out| {
        out.array(args.len() - first);
        for field in args.iter_from(first) {
            out.int(match hash.field_state(field) {
                None => NO_FIELD,
                Some(FieldState { expire_at_ms: None }) => NO_EXPIRY,
                Some(_) => {
                    hash.set_expiry(field, None);
                    touched.add(field);
                    EXPIRY_UPDATED
                }
            });
        }
        Ok(())
    })?;
    if effect != KeyEffect::Unchanged {
        ctx.hash_event(key, "hpersist", touched.fields);
        ctx.changed(1);
    }
    Ok(())
}

/// HTTL key FIELDS numfields field [field ...]
pub(crate) fn httl(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_expiry(ctx, args, |at_ms, now_ms| at_ms.saturating_sub(now_ms).div_ceil(1000))
}

/// HPTTL key FIELDS numfields field [field ...]
pub(crate) fn hpttl(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_expiry(ctx, args, |at_ms, now_ms| at_ms.saturating_sub(now_ms))
}

/// HEXPIRETIME key FIELDS numfields field [field ...]
pub(crate) fn hexpiretime(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_expiry(ctx, args, |at_ms, _| at_ms.div_ceil(1000))
}

/// HPEXPIRETIME key FIELDS numfields field [field ...]
pub(crate) fn hpexpiretime(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    reply_with_expiry(ctx, args, |at_ms, _| at_ms)
}

/// Replies with `convert(expiry, now)` for each field. Both inputs are Unix milliseconds.
fn reply_with_expiry(ctx: &mut Ctx<'_>, args: &Args<'_>, convert: fn(u64, u64) -> u64) -> Outcome {
    let key = args.get(1);
    // Parse the field list first, because the named fields must be expired before the lookup. Hold back a parse error,
    // because a type error takes precedence.
    let fields = FIELDS.first(args, 2);
    let first = fields.clone().unwrap_or(args.len());
    let (now_ms, live_ms) = (ctx.keys.now_ms(), ctx.keys.fields_now_ms());
    ctx.keys.expire_fields(key, args.iter_from(first));
    let hash = ctx.keys.collection::<Hash>(key)?;
    fields?;
    let cursor = compact::Cursor::default();
    ctx.out.array(args.len() - first);
    for field in args.iter_from(first) {
        let prior = match &hash {
            Some(CollectionRef::Packed(bytes)) => cursor.field_state(bytes, field),
            Some(CollectionRef::Full(full)) => full.field_state(field),
            None => None,
        };
        ctx.out.int(match prior.filter(|prior| prior.is_live(live_ms)) {
            None => NO_FIELD,
            Some(FieldState { expire_at_ms: None }) => NO_EXPIRY,
            Some(FieldState { expire_at_ms: Some(at_ms) }) => convert(at_ms, now_ms) as i64,
        });
    }
    Ok(())
}
