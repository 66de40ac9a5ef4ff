//! Commands on pending entries: XACK, XPENDING, XCLAIM and XAUTOCLAIM.

use super::{
    GroupPropagator, Touched, count_to_limit, event, mark_consumer_active, no_key_or_group_error, now_ms, parse_count,
    parse_end, parse_id, parse_int_or, parse_start, stream, stream_for_write, touch_consumer, write_entry, write_id,
};
use crate::commands::options::int;
use crate::commands::{Ctx, Error, Outcome};
use crate::resp::{Args, Writer};
use crate::types::numbers::parse_i64;
use crate::types::stream::{Consumer, ConsumerId, Entries, Group, Id, Log, Pending};

/// XACK key group id [id ...]
pub(crate) fn xack(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(1);
    let mut acknowledged = 0;
    if let Some(group) = stream_for_write(&mut ctx.keys, key)?.and_then(|stream| stream.group_mut(args.get(2))) {
        // Validate all IDs before acknowledging any.
        args.iter_from(3).try_for_each(|id| parse_id(id).map(drop))?;
        for id in args.iter_from(3) {
            acknowledged += u64::from(group.acknowledge(parse_id(id)?));
        }
    }
    if acknowledged > 0 {
        ctx.keys.touch_modified(key);
    }
    ctx.changed(acknowledged);
    ctx.out.int(acknowledged as i64);
    Ok(())
}

/// The arguments of the extended form of XPENDING.
struct ExtendedXpendingArgs<'a> {
    min_idle: i64,
    start: Id,
    end: Id,
    count: u64,
    consumer: Option<&'a [u8]>,
}

impl<'a> ExtendedXpendingArgs<'a> {
    fn parse(args: &Args<'a>) -> Result<ExtendedXpendingArgs<'a>, Error> {
        let (mut at, mut min_idle) = (3, 0);
        if args.is(3, "idle") {
            min_idle = int(args.get(4))?;
            at = 5;
            if args.len() < 8 {
                return Err(Error::Syntax);
            }
        }
        let count = parse_count(args.get(at + 2))?;
        let (start, end) = (parse_start(args.get(at))?, parse_end(args.get(at + 1))?);
        Ok(ExtendedXpendingArgs { min_idle, start, end, count, consumer: args.opt(at + 3) })
    }

    fn write(&self, out: &mut Writer<'_>, group: &Group, now_ms: i64) {
        let owner = self.consumer.map(|name| group.find_consumer(name));
        if owner == Some(None) || self.count == 0 {
            return out.array(0);
        }
        let (mark, mut written) = (out.mark(), 0);
        let mut write = |(id, pending): (Id, Pending)| {
            out.array(4);
            write_id(out, id);
            out.bulk(group.consumer(pending.owner).map_or(&[][..], Consumer::name));
            out.int(if pending.is_released() { -1 } else { pending.idle_ms(now_ms) });
            out.int(pending.deliveries);
            written += 1;
        };
        let long_enough =
            |(_, pending): &(Id, Pending)| self.min_idle == 0 || has_idled(pending, self.min_idle, now_ms);
        let count = count_to_limit(self.count);
        match owner.flatten() {
            Some(owner) => {
                group.pending_of(owner, self.start, self.end).filter(long_enough).take(count).for_each(&mut write);
            }
            None => group.pending(self.start, self.end).filter(long_enough).take(count).for_each(&mut write),
        }
        out.array_from(mark, written);
    }
}

/// Returns whether an entry passes a minimum idle time. A released entry passes any.
fn has_idled(pending: &Pending, min_idle: i64, now_ms: i64) -> bool {
    pending.is_released() || pending.idle_ms(now_ms) >= min_idle
}

/// XPENDING key group [[IDLE min-idle-time] start end count [consumer]]
pub(crate) fn xpending(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let listing = match args.len() {
        3 => None,
        6..=9 => Some(ExtendedXpendingArgs::parse(args)?),
        _ => return Err(Error::Syntax),
    };
    let now_ms = now_ms(&ctx.keys);
    let (key, name) = (args.get(1), args.get(2));
    let group = stream(&mut ctx.keys, key)?.and_then(|stream| stream.group(name));
    let group = group.ok_or_else(|| no_key_or_group_error(key, name))?;
    match listing {
        Some(listing) => listing.write(&mut ctx.out, group, now_ms),
        None => write_summary(&mut ctx.out, group),
    }
    Ok(())
}

fn write_summary(out: &mut Writer<'_>, group: &Group) {
    out.array(4);
    out.int(group.pending_len() as i64);
    let Some((first, last)) = group.pending_bounds() else {
        out.null();
        out.null();
        return out.null_array();
    };
    write_id(out, first);
    write_id(out, last);
    let (mark, mut written) = (out.mark(), 0);
    for consumer in group.consumers().filter(|consumer| consumer.pending_len() > 0) {
        out.array(2);
        out.bulk(consumer.name());
        out.bulk_int(consumer.pending_len() as i64);
        written += 1;
    }
    out.array_from(mark, written);
}

/// The options for claiming an entry.
#[derive(Clone, Copy)]
struct Claim {
    /// The time of the command. If it is replayed, this is the time at which it ran on the primary.
    now_ms: i64,
    min_idle: i64,
    delivered_ms: i64,
    /// The delivery count to set. `None` increments it, except with JUSTID.
    deliveries: Option<i64>,
    /// Whether an entry that is not pending may be claimed.
    force: bool,
    just_id: bool,
    last_id: Id,
    /// Whether this replays a read of the consumer's own pending entries, which does not make the consumer active.
    is_redelivery: bool,
}

impl Claim {
    fn new(now_ms: i64, min_idle: i64) -> Claim {
        Claim {
            now_ms,
            min_idle,
            delivered_ms: now_ms,
            deliveries: None,
            force: false,
            just_id: false,
            last_id: Id::MIN,
            is_redelivery: false,
        }
    }

    /// Parses the options of XCLAIM, starting at argument `i`.
    fn parse(args: &Args<'_>, mut i: usize, min_idle: i64, now_ms: i64, is_from_primary: bool) -> Result<Claim, Error> {
        let (mut claim, mut first_time_ms) = (Claim::new(now_ms, min_idle), None);
        while i < args.len() {
            let value = args.opt(i + 1);
            i += 1;
            match value {
                _ if args.is(i - 1, "force") => claim.force = true,
                _ if args.is(i - 1, "justid") => claim.just_id = true,
                Some(value) if args.is(i - 1, "idle") => {
                    let idle = parse_int_or(value, "ERR Invalid IDLE option argument for XCLAIM")?;
                    claim.delivered_ms = now_ms.wrapping_sub(idle);
                    i += 1;
                }
                Some(value) if args.is(i - 1, "time") => {
                    claim.delivered_ms = parse_int_or(value, "ERR Invalid TIME option argument for XCLAIM")?;
                    i += 1;
                    // Before RETRYCOUNT, it is only a delivery time. See `GroupPropagator`.
                    if i == args.len() || !args.is(i, "retrycount") {
                        first_time_ms.get_or_insert(claim.delivered_ms);
                    }
                }
                Some(value) if args.is(i - 1, "retrycount") => {
                    let count = parse_int_or(value, "ERR Invalid RETRYCOUNT option argument for XCLAIM")?;
                    claim.deliveries = Some(count).filter(|count| *count >= 0);
                    i += 1;
                }
                Some(value) if args.is(i - 1, "lastid") => {
                    claim.last_id = parse_id(value)?;
                    i += 1;
                }
                Some(_) | None => {
                    let word = crate::commands::error::c_string(args.get(i - 1));
                    return Err(Error::concat(&[b"ERR Unrecognized XCLAIM option '", word, b"'"]));
                }
            }
        }
        // Replace a negative or future delivery time with the current time, because clients compute the time from their
        // own clocks. A primary's time stands, even if this node's clock is slower.
        if claim.delivered_ms < 0 || claim.delivered_ms > now_ms && !is_from_primary {
            claim.delivered_ms = now_ms;
        }
        if let Some(time_ms) = first_time_ms.filter(|time_ms| is_from_primary && *time_ms >= 0) {
            claim.now_ms = time_ms;
            claim.is_redelivery = !claim.force;
        }
        Ok(claim)
    }
}

/// The outcome of claiming one entry.
enum ClaimOutcome {
    Taken,
    /// The entry was deleted from the stream, so it was removed from the pending list.
    Gone,
    /// The entry is not pending, or has not been idle for long enough.
    Skipped,
}

/// Claims an entry for a consumer.
fn claim_one(
    log: &Log,
    group: &mut Group,
    owner: ConsumerId,
    id: Id,
    claim: Claim,
    propagator: &mut GroupPropagator<'_, '_>,
) -> ClaimOutcome {
    let found = group.get_pending(id);
    if !log.contains(id) {
        if !group.acknowledge(id) {
            return ClaimOutcome::Skipped;
        }
        propagator.gone(id);
        return ClaimOutcome::Gone;
    }
    let before = match found {
        Some(pending) if claim.min_idle > 0 && !has_idled(&pending, claim.min_idle, claim.now_ms) => {
            return ClaimOutcome::Skipped;
        }
        Some(pending) => pending.deliveries,
        // With FORCE, an entry that is not pending is treated as if it had just been delivered once.
        None if claim.force => 1,
        None => return ClaimOutcome::Skipped,
    };
    let deliveries = claim.deliveries.unwrap_or(before.saturating_add(i64::from(!claim.just_id)));
    let pending = Pending { delivered_ms: claim.delivered_ms, owner, deliveries };
    group.set_pending(id, pending);
    propagator.claim(group, id, pending);
    ClaimOutcome::Taken
}

fn write_claimed(out: &mut Writer<'_>, log: &Log, id: Id, claim: Claim) {
    if claim.just_id {
        return write_id(out, id);
    }
    if let Some(entry) = log.range(id, id).next() {
        write_entry(out, &entry);
    }
}

/// XCLAIM key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count]
/// [FORCE] [JUSTID] [LASTID lastid]
pub(crate) fn xclaim(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let now_ms = now_ms(&ctx.keys);
    let (key, name) = (args.get(1), args.get(2));
    let (is_member, is_from_primary) = (ctx.encodings.is_member, ctx.keys.is_from_primary());
    let Ctx { keys, out, propagation, .. } = ctx;
    let parts = stream_for_write(keys, key)?.and_then(|stream| stream.parts_mut(name));
    let (log, group) = parts.ok_or_else(|| no_key_or_group_error(key, name))?;
    let min_idle = parse_int_or(args.get(4), "ERR Invalid min-idle-time argument for XCLAIM")?;
    let ids = args.iter_from(5).take_while(|id| Id::parse(id, 0).is_some()).count();
    let claim = Claim::parse(args, 5 + ids, min_idle, now_ms, is_from_primary)?;
    let now_ms = claim.now_ms;

    let mut propagator =
        GroupPropagator { propagation: propagation.as_deref_mut(), key, group: name, is_member, now_ms };
    propagator.suppress_original();
    let mut must_propagate_position = claim.last_id > group.last_id;
    if must_propagate_position {
        group.last_id = claim.last_id;
    }
    let Touched { owner, is_new, mut changes } = touch_consumer(group, args.get(3), &mut propagator);
    let (mark, mut taken) = (out.mark(), 0);
    for id in args.iter_from(5).take(ids) {
        let id = parse_id(id)?;
        match claim_one(log, group, owner, id, claim, &mut propagator) {
            ClaimOutcome::Skipped => continue,
            ClaimOutcome::Gone => {}
            ClaimOutcome::Taken => {
                write_claimed(out, log, id, claim);
                taken += 1;
                // The propagated XCLAIM carries the group's last delivered ID, so no separate XGROUP SETID is needed.
                must_propagate_position = false;
            }
        }
        changes += 1;
    }
    out.array_from(mark, taken);
    if taken > 0 && !claim.is_redelivery {
        mark_consumer_active(group, owner, now_ms);
    }
    if must_propagate_position {
        propagator.position(log, group);
        changes += 1;
    }
    if is_new {
        event(keys, key, "xgroup-createconsumer");
    }
    keys.touch_modified(key);
    ctx.changed(changes);
    Ok(())
}

/// XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]
pub(crate) fn xautoclaim(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    /// XAUTOCLAIM examines at most COUNT times this many pending entries.
    const ATTEMPTS_PER_ENTRY: u64 = 10;
    let now_ms = now_ms(&ctx.keys);
    let min_idle = parse_int_or(args.get(4), "ERR Invalid min-idle-time argument for XAUTOCLAIM")?;
    let start = parse_start(args.get(5))?;
    let mut count = 100;
    let mut just_id = false;
    let mut i = 6;
    while i < args.len() {
        if args.is(i, "justid") {
            just_id = true;
            i += 1;
            continue;
        }
        let value = args.opt(i + 1).filter(|_| args.is(i, "count")).ok_or(Error::Syntax)?;
        count = parse_autoclaim_count(value)?;
        i += 2;
    }
    let (key, name) = (args.get(1), args.get(2));
    let is_member = ctx.encodings.is_member;
    let Ctx { keys, out, propagation, .. } = ctx;
    let parts = stream_for_write(keys, key)?.and_then(|stream| stream.parts_mut(name));
    let (log, group) = parts.ok_or_else(|| no_key_or_group_error(key, name))?;

    let mut propagator =
        GroupPropagator { propagation: propagation.as_deref_mut(), key, group: name, is_member, now_ms };
    propagator.suppress_original();
    let Touched { owner, is_new, mut changes } = touch_consumer(group, args.get(3), &mut propagator);
    let claim = Claim { just_id, ..Claim::new(now_ms, min_idle) };
    let (mark, mut taken) = (out.mark(), 0);
    let mut gone = Vec::new();
    let mut attempts = count * ATTEMPTS_PER_ENTRY;
    let mut next = Some(start);
    let following = |group: &Group, from: Option<Id>| Some(group.pending(from?, Id::MAX).next()?.0);
    while attempts > 0
        && count > 0
        && let Some(id) = following(group, next)
    {
        attempts -= 1;
        next = id.next();
        match claim_one(log, group, owner, id, claim, &mut propagator) {
            ClaimOutcome::Skipped => continue,
            ClaimOutcome::Gone => gone.push(id),
            ClaimOutcome::Taken => {
                write_claimed(out, log, id, claim);
                taken += 1;
            }
        }
        count -= 1;
        changes += 1;
    }
    if taken > 0 {
        mark_consumer_active(group, owner, now_ms);
    }
    out.array_from(mark, taken);
    out.insert(mark, |out| {
        out.array(3);
        write_id(out, following(group, next).unwrap_or(Id::MIN));
    });
    out.array(gone.len());
    gone.iter().for_each(|id| write_id(out, *id));
    if is_new {
        event(keys, key, "xgroup-createconsumer");
    }
    keys.touch_modified(key);
    ctx.changed(changes);
    Ok(())
}

/// Parses the COUNT of XAUTOCLAIM.
fn parse_autoclaim_count(arg: &[u8]) -> Result<u64, Error> {
    /// A larger count would overflow in Redis.
    const MAX_COUNT: i64 = i64::MAX / 16;
    let count = parse_i64(arg).filter(|count| (1..=MAX_COUNT).contains(count));
    count.map(|count| count as u64).ok_or(Error::text("ERR COUNT must be > 0"))
}
