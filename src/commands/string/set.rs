//! SET, the older commands that it generalises, and MSETEX, which shares its options.

use super::{Comparison, new_string, overwrite, reply_with_string};
use crate::commands::options::{Lifetime, TimeArg, TimeForm, int};
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::Expiry;
use crate::resp::Args;

/// SET key value [NX | XX | IFEQ ifeq-value | IFNE ifne-value | IFDEQ ifdeq-digest | IFDNE ifdne-digest] [GET]
/// [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]
pub(crate) fn set(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    if args.len() > 3 {
        return set_with_options(ctx, args);
    }
    let key = args.get(1);
    overwrite(ctx, key, new_string(args, 2), Expiry::None);
    ctx.changed(1);
    ctx.out.ok();
    Ok(())
}

/// SETNX key value
pub(crate) fn setnx(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    let free = ctx.keys.kind(key).is_none();
    if free {
        ctx.keys.set_string(key, new_string(args, 2), Expiry::None);
        ctx.string_event(key, "set");
        ctx.changed(1);
    }
    ctx.out.int(free as i64);
    Ok(())
}

/// SETEX key seconds value
pub(crate) fn setex(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    set_with_expiry(ctx, args, TimeForm::Seconds, "setex")
}

/// PSETEX key milliseconds value
pub(crate) fn psetex(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    set_with_expiry(ctx, args, TimeForm::Millis, "psetex")
}

fn set_with_expiry(ctx: &mut Ctx<'_>, args: &Args<'_>, form: TimeForm, command: &str) -> Outcome {
    let at_ms = TimeArg { form, amount: args.get(2) }.at_ms(ctx.keys.now_ms(), command)?;
    let key = args.get(1);
    overwrite(ctx, key, new_string(args, 3), Expiry::AtMs(at_ms));
    ctx.event(key, "expire");
    ctx.changed(1);
    ctx.propagate_with_number(&[b"SET", key, args.get(3), b"PXAT"], at_ms);
    ctx.out.ok();
    Ok(())
}

/// The existence condition of SET.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Always,
    /// NX
    IfAbsent,
    /// XX
    IfPresent,
}

impl Condition {
    fn holds(self, ctx: &mut Ctx<'_>, key: &[u8]) -> bool {
        match self {
            Condition::Always => true,
            Condition::IfAbsent => ctx.keys.kind(key).is_none(),
            Condition::IfPresent => ctx.keys.kind(key).is_some(),
        }
    }
}

/// The kind of reply that SET returns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reply {
    /// OK, or null when the condition did not hold.
    Done,
    /// GET: the previous value, whether or not the key was set.
    OldValue,
}

struct Options<'a> {
    condition: Condition,
    /// The IFEQ, IFNE, IFDEQ or IFDNE option and its operand. As in Redis, NX or XX may follow this option but may not
    /// precede it.
    comparison: Option<(Comparison, &'a [u8])>,
    reply: Reply,
    lifetime: Lifetime<'a>,
}

impl<'a> Options<'a> {
    /// Parses the options, starting at argument `first`. Of two times in an MSETEX, Redis and Valkey make only the last
    /// one absolute for their replicas, so from a primary the last time counts whatever its form.
    fn parse(args: &Args<'a>, first: usize, is_from_primary: bool) -> Result<Options<'a>, Error> {
        let mut options = Options {
            condition: Condition::Always,
            comparison: None,
            reply: Reply::Done,
            lifetime: Lifetime::Unspecified,
        };
        let mut i = first;
        while i < args.len() {
            if is_from_primary && TimeForm::from_word(args.get(i)).is_some() {
                options.lifetime = Lifetime::Unspecified;
            }
            i += options.parse_option(args, i).ok_or(Error::Syntax)?;
        }
        Ok(options)
    }

    /// Parses the option at argument `i`. Returns the number of arguments it consumes, or `None` if it is unknown,
    /// incomplete or conflicts with an earlier one.
    fn parse_option(&mut self, args: &Args<'a>, i: usize) -> Option<usize> {
        if self.lifetime.accept_time_option(args, i) {
            Some(2)
        } else if args.is(i, "nx") {
            self.require(Condition::IfAbsent)
        } else if args.is(i, "xx") {
            self.require(Condition::IfPresent)
        } else if args.is(i, "get") {
            self.reply = Reply::OldValue;
            Some(1)
        } else if args.is(i, "keepttl") {
            self.lifetime.accept_keepttl_or_persist(Lifetime::Keep).then_some(1)
        } else {
            let comparison = Comparison::from_word(args.get(i))?;
            if self.condition != Condition::Always || self.comparison.is_some_and(|(earlier, _)| earlier != comparison)
            {
                return None;
            }
            self.comparison = Some((comparison, args.opt(i + 1)?));
            Some(2)
        }
    }

    /// Returns true if SET has neither GET nor a comparison such as IFEQ, so it does not need the old value.
    fn is_plain(&self) -> bool {
        self.reply == Reply::Done && self.comparison.is_none()
    }

    fn require(&mut self, condition: Condition) -> Option<usize> {
        if self.condition != Condition::Always && self.condition != condition {
            return None;
        }
        self.condition = condition;
        Some(1)
    }
}

fn set_with_options(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let options = Options::parse(args, 3, ctx.keys.is_from_primary())?;
    let expiry = options.lifetime.expiry(ctx.keys.now_ms(), "set")?;
    let key = args.get(1);
    // Evaluate the conditions before writing any reply, because a comparison may return an error.
    let sets = options.condition.holds(ctx, key)
        && options
            .comparison
            .map_or(Ok(true), |(comparison, operand)| comparison.holds(ctx.keys.string_for_write(key)?, operand))?;
    if options.reply == Reply::OldValue {
        reply_with_string(ctx, key)?;
    }
    if sets {
        store(ctx, args, 1, expiry);
        // Rewrite a SET that has GET, a comparison or an expiry time. Any other SET is propagated verbatim, because an
        // NX or XX condition that held on this node also holds on a replica.
        if !options.is_plain() || matches!(expiry, Expiry::AtMs(_)) {
            propagate(ctx, key, args.get(2), expiry);
        }
    }
    match (options.reply, sets) {
        (Reply::OldValue, _) => {}
        (Reply::Done, true) => ctx.out.ok(),
        (Reply::Done, false) => ctx.out.null(),
    }
    Ok(())
}

/// MSETEX numkeys key value [key value ...] [NX | XX]
/// [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]
pub(crate) fn msetex(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let count = int(args.get(1)).ok().filter(|count| (1..=i64::from(i32::MAX)).contains(count));
    let end = 2 + 2 * count.ok_or(Error::text("ERR invalid numkeys value"))? as usize;
    if end > args.len() {
        return Err(Error::text("ERR wrong number of key-value pairs"));
    }
    let options = Options::parse(args, end, ctx.keys.is_from_primary())?;
    if !options.is_plain() {
        return Err(Error::Syntax);
    }
    let expiry = options.lifetime.expiry(ctx.keys.now_ms(), "msetex")?;
    let keys = (2..end).step_by(2);
    for i in keys.clone() {
        if !options.condition.holds(ctx, args.get(i)) {
            ctx.out.int(0);
            return Ok(());
        }
    }
    for i in keys {
        store(ctx, args, i, expiry);
        propagate(ctx, args.get(i), args.get(i + 1), expiry);
    }
    ctx.out.int(1);
    Ok(())
}

/// Sets the key at argument `i` to the value at argument `i + 1`.
#[inline]
fn store(ctx: &mut Ctx<'_>, args: &Args<'_>, i: usize, expiry: Expiry) {
    let key = args.get(i);
    overwrite(ctx, key, new_string(args, i + 1), expiry);
    if let Expiry::AtMs(_) = expiry {
        ctx.event(key, "expire");
    }
    ctx.changed(1);
}

/// Propagates a SET that Redis 7.0 supports: without conditions, and with an absolute time.
pub(super) fn propagate(ctx: &mut Ctx<'_>, key: &[u8], value: &[u8], expiry: Expiry) {
    match expiry {
        Expiry::AtMs(at_ms) => ctx.propagate_with_number(&[b"SET", key, value, b"PXAT"], at_ms),
        Expiry::None => ctx.propagate_as(&[b"SET", key, value]),
        Expiry::Keep => ctx.propagate_as(&[b"SET", key, value, b"KEEPTTL"]),
    }
}
