//! XREAD and XREADGROUP: read the entries after an ID, optionally blocking until they arrive.

use std::ops::Range;
use std::sync::Arc;

use super::quota::{Limits, Quota};
use super::{
    GroupPropagator, Touched, event, mark_consumer_active, now_ms, parse_count, parse_id, parse_int_or, stream,
    stream_for_write, touch_consumer, write_entry, write_id, write_id_and_fields,
};
use crate::commands::blocking::{Block, TimeoutReply, WakeCondition, deadline_from_millis};
use crate::commands::error::c_string;
use crate::commands::keys::KeyRange;
use crate::commands::options::int;
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::Kind;
use crate::resp::{Args, OwnedArgs, Position, Proto, Writer};
use crate::types::stream::{ConsumerId, Entries, Entry, Group, Id, Log, MAX_ID_TEXT, Pending, Stream};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Command {
    Xread,
    Xreadgroup,
}

impl Command {
    fn name(self) -> &'static str {
        match self {
            Command::Xread => "xread",
            Command::Xreadgroup => "xreadgroup",
        }
    }
}

/// A group and the consumer that reads from it.
#[derive(Clone, Copy)]
struct Reader<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
}

/// The keyword of an option.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keyword {
    Block,
    Claim,
    Count,
    Group,
    MaxCount,
    MaxSize,
    NoAck,
    /// STREAMS, which is always the last option. All remaining arguments are keys and IDs.
    Streams,
}

impl Keyword {
    /// Returns the option at argument `i` and its minimum operand count, or `None` if it is unknown or lacks operands.
    fn at(args: &Args<'_>, i: usize) -> Option<(Keyword, usize)> {
        const WORDS: [(&str, Keyword, usize); 8] = [
            ("block", Keyword::Block, 1),
            ("count", Keyword::Count, 1),
            ("streams", Keyword::Streams, 1),
            ("group", Keyword::Group, 2),
            ("noack", Keyword::NoAck, 0),
            ("claim", Keyword::Claim, 1),
            ("maxcount", Keyword::MaxCount, 1),
            ("maxsize", Keyword::MaxSize, 1),
        ];
        let remaining = args.len() - i - 1;
        let found = WORDS.iter().find(|(name, _, operands)| remaining >= *operands && args.is(i, name));
        found.map(|(_, word, operands)| (*word, *operands))
    }
}

/// Returns the keys of XREAD and XREADGROUP, which follow the options.
pub(crate) fn streams(args: &Args<'_>) -> Option<KeyRange> {
    let mut i = 1;
    while i < args.len() {
        match Keyword::at(args, i)? {
            (Keyword::Streams, _) => return KeyRange::consecutive(stream_key_indices(args, i + 1)?),
            (_, operands) => i += 1 + operands,
        }
    }
    None
}

/// Returns whether XREAD or XREADGROUP has a COUNT of at most `max_count`, and no BLOCK.
pub(crate) fn is_short_read(args: &Args<'_>, max_count: i64) -> bool {
    let (mut i, mut is_short) = (1, false);
    while i < args.len() {
        match Keyword::at(args, i) {
            Some((Keyword::Streams, _)) => return is_short,
            Some((Keyword::Count, _)) => {
                is_short = int(args.get(i + 1)).is_ok_and(|count| (1..=max_count).contains(&count));
                i += 2;
            }
            Some((Keyword::Block, _)) | None => return false,
            Some((_, operands)) => i += 1 + operands,
        }
    }
    false
}

/// Returns the indices of the keys, which are the first half of the arguments from `first` on. Returns `None` if the
/// arguments cannot be split into equally many keys and IDs.
fn stream_key_indices(args: &Args<'_>, first: usize) -> Option<Range<usize>> {
    let count = args.len() - first;
    count.is_multiple_of(2).then_some(first..first + count / 2)
}

/// The parsed arguments of XREAD and XREADGROUP.
struct Options<'a> {
    limits: Limits,
    /// Set by BLOCK: the deadline, or `Some(None)` to wait forever.
    until_ms: Option<Option<u64>>,
    reader: Option<Reader<'a>>,
    no_ack: bool,
    /// Set by CLAIM: the idle time from which pending entries are delivered again.
    min_idle_ms: Option<i64>,
    /// Indices of the keys. The same number of IDs follows.
    keys: Range<usize>,
}

impl<'a> Options<'a> {
    fn parse(args: &Args<'a>, command: Command, now_ms: u64) -> Result<Options<'a>, Error> {
        let mut options = Options {
            limits: Limits::default(),
            until_ms: None,
            reader: None,
            no_ack: false,
            min_idle_ms: None,
            keys: 0..0,
        };
        let mut i = 1;
        while i < args.len() {
            let (word, operands) = Keyword::at(args, i).ok_or(Error::Syntax)?;
            match word {
                Keyword::Block => options.until_ms = Some(deadline_from_millis(args.get(i + 1), now_ms)?),
                Keyword::Claim => {
                    require_xreadgroup(command, "CLAIM")?;
                    options.min_idle_ms = Some(parse_min_idle(args.get(i + 1))?);
                }
                Keyword::Count => options.limits.count = parse_count(args.get(i + 1))?,
                Keyword::MaxCount => options.limits.max_count = Limits::parse_total(args.get(i + 1), "MAXCOUNT")?,
                Keyword::MaxSize => options.limits.max_bytes = Limits::parse_total(args.get(i + 1), "MAXSIZE")?,
                Keyword::Group => {
                    options.reader = Some(Reader { group: args.get(i + 1), consumer: args.get(i + 2) });
                    require_xreadgroup(command, "GROUP")?;
                }
                Keyword::NoAck => {
                    options.no_ack = true;
                    require_xreadgroup(command, "NOACK")?;
                }
                Keyword::Streams => {
                    options.keys = stream_key_indices(args, i + 1).ok_or_else(|| unbalanced_streams_error(command))?;
                    break;
                }
            }
            i += 1 + operands;
        }
        if options.keys.is_empty() {
            return Err(Error::Syntax);
        }
        if command == Command::Xreadgroup && options.reader.is_none() {
            return Err(Error::text("ERR Missing GROUP option for XREADGROUP"));
        }
        options.limits.check().map(|()| options)
    }

    /// Returns the index of the ID argument for the key at index `key`.
    fn id_at(&self, key: usize) -> usize {
        key + self.keys.len()
    }
}

fn parse_min_idle(arg: &[u8]) -> Result<i64, Error> {
    let ms = parse_int_or(arg, "ERR min-idle-time is not an integer or out of range")?;
    if ms < 0 { Err(Error::text("ERR min-idle-time must be a positive integer")) } else { Ok(ms) }
}

fn unbalanced_streams_error(command: Command) -> Error {
    let (name, symbol) = (command.name(), if command == Command::Xread { '$' } else { '>' });
    Error::with(format!(
        "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{symbol}' must be specified."
    ))
}

fn require_xreadgroup(command: Command, option: &str) -> Outcome {
    if command == Command::Xreadgroup {
        return Ok(());
    }
    Err(Error::with(format!("ERR The {option} option is only supported by XREADGROUP. You called XREAD instead.")))
}

/// XREAD [COUNT count] [MAXCOUNT maxcount] [MAXSIZE maxsize] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]
pub(crate) fn xread(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let options = Options::parse(args, Command::Xread, ctx.keys.steady_ms())?;
    let wanted = ctx.candidates(options.keys.clone());
    for at in wanted.clone() {
        after(args.get(options.id_at(at)), stream(&mut ctx.keys, args.get(at))?)?;
    }
    let (mark, mut served) = (ctx.out.mark(), 0);
    let mut quota = Quota::new(options.limits, mark);
    for at in wanted {
        if !quota.next_stream() {
            break;
        }
        let key = args.get(at);
        let Some(stream) = stream(&mut ctx.keys, key)? else { continue };
        let after = after(args.get(options.id_at(at)), Some(stream))?;
        let log = stream.log();
        let Some(start) = after.next().filter(|_| log.last_live_id() > Some(after)) else { continue };
        begin_stream(&mut ctx.out, key);
        let (mut entries, first, room) = (log.range(start, Id::MAX), ctx.out.mark(), quota.left_in_stream());
        while quota.has_room()
            && let Some(entry) = entries.next()
        {
            write_entry(&mut ctx.out, &entry);
            quota.count_entry(&mut ctx.out);
        }
        ctx.out.array_from(first, room - quota.left_in_stream());
        served += 1;
    }
    if served > 0 {
        ctx.out.map_of_streams(mark, served);
        return Ok(());
    }
    let Some(until_ms) = options.until_ms else {
        ctx.out.null_array();
        return Ok(());
    };
    let after_ids = resolve(ctx, args, &options)?;
    let block = Block::on(options.keys.clone(), Kind::Stream, until_ms, TimeoutReply::NullArray);
    ctx.block_for(block.with_wake_conditions(after_ids.into_iter().map(WakeCondition::After).collect()));
    Ok(())
}

/// Resolves the ID after which XREAD reads.
fn after(id: &[u8], stream: Option<&Stream>) -> Result<Id, Error> {
    let last_id = || stream.map_or(Id::MIN, |stream| stream.log().last_id());
    match id {
        b"$" => Ok(last_id()),
        // `+` reads the stream's last entry or, if there is none, the next entry that is added.
        b"+" => Ok(stream.and_then(|stream| stream.log().last_live_id()).and_then(Id::prev).unwrap_or_else(last_id)),
        b">" => Err(Error::text(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        )),
        id => parse_id(id),
    }
}

/// Resolves the ID arguments of an XREAD that is about to block, so that `$` and `+` keep their current meaning when
/// the command runs again.
fn resolve(ctx: &mut Ctx<'_>, args: &Args<'_>, options: &Options<'_>) -> Result<Vec<Id>, Error> {
    let is_symbol = |id: &[u8]| matches!(id, b"$" | b"+");
    let mut after_ids = Vec::with_capacity(options.keys.len());
    for at in options.keys.clone() {
        let id = args.get(options.id_at(at));
        // Look up the stream only for `$` and `+`. When the handler runs again after blocking, only the ready key is
        // accessible, but by then these symbols have been replaced with IDs.
        let stream = if is_symbol(id) { stream(&mut ctx.keys, args.get(at))? } else { None };
        after_ids.push(after(id, stream)?);
    }
    if args.iter_from(options.keys.end).any(is_symbol) {
        let mut again = OwnedArgs::default();
        (0..options.keys.end).for_each(|i| again.push_from(args, i));
        after_ids.iter().for_each(|id| again.push(id.text(&mut [0; MAX_ID_TEXT])));
        ctx.call_again_with(again);
    }
    Ok(after_ids)
}

/// Writes the header that precedes the entries of a stream.
fn begin_stream(out: &mut Writer<'_>, key: &[u8]) {
    if out.proto() == Proto::Resp2 {
        out.array(2);
    }
    out.bulk(key);
}

impl Writer<'_> {
    /// Inserts the reply header at position `mark`, before the `streams` streams written since then: a map header in
    /// RESP3, an array header in RESP2.
    fn map_of_streams(&mut self, mark: Position, streams: usize) {
        match self.proto() {
            Proto::Resp2 => self.array_from(mark, streams),
            Proto::Resp3 => self.map_from(mark, streams),
        }
    }
}

/// XREADGROUP GROUP group consumer [COUNT count] [MAXCOUNT maxcount] [MAXSIZE maxsize] [BLOCK milliseconds]
/// [CLAIM min-idle-time] [NOACK] STREAMS key [key ...] id [id ...]
pub(crate) fn xreadgroup(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let mut options = Options::parse(args, Command::Xreadgroup, ctx.keys.steady_ms())?;
    let Some(reader) = options.reader else { return Err(Error::Syntax) };
    let wanted = ctx.candidates(options.keys.clone());
    for at in wanted.clone() {
        let key = args.get(at);
        if stream(&mut ctx.keys, key)?.and_then(|stream| stream.group(reader.group)).is_none() {
            return Err(xreadgroup_no_group_error(key, reader.group));
        }
        ReadFrom::parse(args.get(options.id_at(at)))?;
    }
    ctx.propagate_nothing();
    let (mark, mut served) = (ctx.out.mark(), 0);
    let mut quota = Quota::new(options.limits, mark);
    for at in wanted {
        if !quota.next_stream() {
            break;
        }
        let from = ReadFrom::parse(args.get(options.id_at(at)))?;
        served += usize::from(read_for_group(ctx, args.get(at), reader, from, &options, &mut quota)?);
        // As in Redis, reading the history of one stream turns CLAIM off for the streams after it.
        if matches!(from, ReadFrom::History(_)) {
            options.min_idle_ms = None;
        }
    }
    if served > 0 {
        ctx.out.map_of_streams(mark, served);
        return Ok(());
    }
    let Some(until_ms) = options.until_ms else {
        ctx.out.null_array();
        return Ok(());
    };
    let condition = match options.min_idle_ms {
        Some(min_idle_ms) => WakeCondition::ForClaim(Arc::from(reader.group), min_idle_ms),
        None => WakeCondition::ForGroup(Arc::from(reader.group)),
    };
    let conditions = vec![condition; options.keys.len()];
    let block = Block::on(options.keys.clone(), Kind::Stream, until_ms, TimeoutReply::NullArray);
    // Also wake the client if the stream is deleted. That deletes the group, so no entry could ever arrive for it.
    ctx.block_for(block.with_wake_conditions(conditions).waking_on_delete());
    Ok(())
}

fn xreadgroup_no_group_error(key: &[u8], group: &[u8]) -> Error {
    Error::concat(&[
        b"NOGROUP No such key '",
        c_string(key),
        b"' or consumer group '",
        c_string(group),
        b"' in XREADGROUP with GROUP option",
    ])
}

/// The position from which a consumer reads.
#[derive(Clone, Copy)]
enum ReadFrom {
    /// `>`: entries not yet delivered to any consumer of the group, preceded by idle ones with CLAIM.
    New,
    /// The consumer's own pending entries after this ID.
    History(Id),
}

impl ReadFrom {
    fn parse(id: &[u8]) -> Result<ReadFrom, Error> {
        let meaningless = |id: char| {
            Error::with(format!(
                "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The {id} ID would just return an empty result set."
            ))
        };
        match id {
            b">" => Ok(ReadFrom::New),
            b"$" => Err(meaningless('$')),
            b"+" => Err(meaningless('+')),
            id => Ok(match parse_id(id)? {
                // No entry can follow the maximum ID, and Redis treats it as `>`.
                Id::MAX => ReadFrom::New,
                id => ReadFrom::History(id),
            }),
        }
    }
}

/// Reads one stream for a consumer. Returns whether the stream appears in the reply, possibly with no entries.
fn read_for_group(
    ctx: &mut Ctx<'_>,
    key: &[u8],
    reader: Reader<'_>,
    from: ReadFrom,
    options: &Options<'_>,
    quota: &mut Quota,
) -> Result<bool, Error> {
    let (now_ms, is_member) = (now_ms(&ctx.keys), ctx.encodings.is_member);
    let Ctx { keys, out, propagation, .. } = ctx;
    let parts = stream_for_write(keys, key)?.and_then(|stream| stream.parts_mut(reader.group));
    let (log, group) = parts.ok_or_else(|| xreadgroup_no_group_error(key, reader.group))?;
    let mut propagator =
        GroupPropagator { propagation: propagation.as_deref_mut(), key, group: reader.group, is_member, now_ms };
    let Touched { owner, is_new, changes } = touch_consumer(group, reader.consumer, &mut propagator);
    let acknowledged = if options.no_ack { AckMode::Immediately } else { AckMode::Later };
    let delivery = Delivery { log, owner, now_ms, acknowledged, claims: options.min_idle_ms.is_some() };
    let room = quota.left_in_stream();
    let served = match from {
        ReadFrom::History(id) => {
            begin_stream(out, key);
            delivery.write_history(out, group, id, quota, &mut propagator);
            true
        }
        ReadFrom::New => {
            let mut claimed = Vec::new();
            if let Some(min_idle_ms) = options.min_idle_ms {
                group.order_by_time();
                claimed.extend(group.claimable(log, min_idle_ms, now_ms).take(room));
            }
            let has_entries = !claimed.is_empty() || log.last_live_id() > Some(group.last_id);
            if has_entries {
                begin_stream(out, key);
                let mark = out.mark();
                delivery.write_claimed(out, group, &claimed, quota, &mut propagator);
                delivery.write_new(out, group, quota, &mut propagator);
                out.array_from(mark, room - quota.left_in_stream());
            }
            has_entries
        }
    };
    if is_new {
        event(keys, key, "xgroup-createconsumer");
    }
    if changes > 0 || served {
        keys.touch_modified(key);
    }
    ctx.changed(changes + u64::from(served));
    Ok(served)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum AckMode {
    /// NOACK: delivered entries do not become pending.
    Immediately,
    Later,
}

/// The delivery of a group's entries to one of its consumers.
struct Delivery<'l> {
    log: &'l Log,
    owner: ConsumerId,
    now_ms: i64,
    acknowledged: AckMode,
    /// Whether the command has CLAIM, with which the reply has an idle time and a delivery count for each entry.
    claims: bool,
}

impl Delivery<'_> {
    fn write_entry(&self, out: &mut Writer<'_>, entry: &Entry<'_>, idle_ms: i64, deliveries: i64) {
        out.array(if self.claims { 4 } else { 2 });
        write_id_and_fields(out, entry);
        if self.claims {
            out.int(idle_ms);
            out.int(deliveries);
        }
    }

    /// Redelivers a consumer's pending entries after `id` and writes them to the reply.
    fn write_history(
        &self,
        out: &mut Writer<'_>,
        group: &mut Group,
        id: Id,
        quota: &mut Quota,
        propagator: &mut GroupPropagator<'_, '_>,
    ) {
        let (mark, mut written) = (out.mark(), 0);
        let mut next = id.next();
        let mut redelivered = Vec::new();
        let following =
            |group: &Group, from: Option<Id>| group.consumer(self.owner)?.pending_ids(from?, Id::MAX).next();
        while quota.has_room()
            && let Some(id) = following(group, next)
        {
            match self.log.range(id, id).next() {
                Some(entry) => {
                    write_entry(out, &entry);
                    group.redeliver(id, self.now_ms);
                    // Redis does not replicate this delivery, so its replicas keep an older count and time.
                    if propagator.propagation.is_some() {
                        redelivered.extend(group.get_pending(id).map(|pending| (id, pending.deliveries)));
                    }
                }
                // The entry was deleted. The consumer can still acknowledge it.
                None => {
                    out.array(2);
                    write_id(out, id);
                    out.null_array();
                }
            }
            written += 1;
            quota.count_entry(out);
            next = id.next();
        }
        propagator.redelivered(group, self.owner, &redelivered);
        out.array_from(mark, written);
    }

    /// Transfers pending entries to the consumer. They stay pending even with NOACK.
    fn write_claimed(
        &self,
        out: &mut Writer<'_>,
        group: &mut Group,
        claimed: &[(Id, Pending)],
        quota: &mut Quota,
        propagator: &mut GroupPropagator<'_, '_>,
    ) {
        for &(id, before) in claimed {
            if !quota.has_room() {
                break;
            }
            if let Some(entry) = self.log.range(id, id).next() {
                self.write_entry(out, &entry, before.idle_ms(self.now_ms), before.deliveries);
                quota.count_entry(out);
            }
            let deliveries = before.deliveries.saturating_add(1);
            let pending = Pending { delivered_ms: self.now_ms, owner: self.owner, deliveries };
            group.set_pending(id, pending);
            propagator.claim(group, id, pending);
        }
        if !claimed.is_empty() {
            mark_consumer_active(group, self.owner, self.now_ms);
        }
    }

    /// Delivers entries that are new to the group.
    fn write_new(
        &self,
        out: &mut Writer<'_>,
        group: &mut Group,
        quota: &mut Quota,
        propagator: &mut GroupPropagator<'_, '_>,
    ) {
        let mut written = 0;
        let Some(start) = group.last_id.next() else { return };
        let mut entries = self.log.range(start, Id::MAX);
        while quota.has_room()
            && let Some(entry) = entries.next()
        {
            group.advance(self.log, entry.id);
            self.write_entry(out, &entry, 0, 0);
            if self.acknowledged == AckMode::Later {
                group.deliver(entry.id, self.owner, self.now_ms);
                if let Some(pending) = group.get_pending(entry.id) {
                    propagator.claim(group, entry.id, pending);
                }
            }
            written += 1;
            quota.count_entry(out);
        }
        if written > 0 {
            propagator.position(self.log, group);
            if self.acknowledged == AckMode::Later {
                mark_consumer_active(group, self.owner, self.now_ms);
            }
        }
    }
}
