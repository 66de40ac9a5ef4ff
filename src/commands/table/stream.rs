//! Command table entries for the stream commands.

use super::*;
use crate::commands::{BeginSearch, Ctx, FindKeys, Outcome, stream};
use crate::resp::Args;

const fn command(name: &'static str, arity: i16, run: fn(&mut Ctx<'_>, &Args<'_>) -> Outcome) -> Command {
    Command::new(name, arity, Group::Stream, Handler::Data(run))
}

const fn container(name: &'static str) -> Command {
    Command::new(name, -2, Group::Stream, Handler::Container)
}

/// Returns the specification of the keys after STREAMS: the first half of the remaining arguments. The search starts at
/// `from`.
const fn streams(from: i8, access: KeyAccess) -> KeySpec {
    let first_half = FindKeys::Range { last: -1, step: 1, limit: 2 };
    KeySpec::new(BeginSearch::Keyword("STREAMS", from), first_half, access).found_by(stream::streams)
}

const RW_DELETE: KeyAccess = KeyAccess::RW.or(KeyAccess::DELETE);
const XREAD_FLAGS: Flags = READ.or(Flags::BLOCKING).or(Flags::MOVABLEKEYS).or(Flags::BARRIER);
const XREADGROUP_FLAGS: Flags = WRITE.or(Flags::BLOCKING).or(Flags::MOVABLEKEYS).or(Flags::BARRIER);

const COMPLEXITY_BY_IDS: &str = "O(1) per ID.";
const COMPLEXITY_BY_RETURNED_ENTRIES: &str = "O(N) where N is the number of returned entries.";
const COMPLEXITY_BY_PENDING_ENTRIES: &str = "O(N) where N is the number of pending entries removed.";
const COMPLEXITY_BY_TRIMMED_ENTRIES: &str =
    "O(N) where N is the number of trimmed entries; whole blocks are removed at once.";

pub(super) const COMMANDS: &[Command] = &[
    command("xack", -4, stream::xack)
        .about("5.0.0", COMPLEXITY_BY_IDS, "Acknowledges entries, removing them from a group's pending list.")
        .syntax("key group id [id ...]")
        .flags(WRITE_FAST)
        .keys(&[first(RW_UPDATE)]),
    command("xackdel", -6, stream::xackdel)
        .about("8.2.0", COMPLEXITY_BY_IDS, "Acknowledges entries in a group and deletes them from the stream.")
        .syntax("key group [KEEPREF | DELREF | ACKED] IDS <numids id [id ...]>")
        .flags(WRITE_FAST)
        .keys(&[first(RW_UPDATE.or(KeyAccess::DELETE))]),
    command("xadd", -5, stream::xadd)
        .about("5.0.0", "O(1), and O(N) for N trimmed entries.", "Appends an entry to a stream, creating the key if it is missing.")
        .syntax("key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO pid | IDMP <pid iid>] [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] <* | id> field value [field value ...]")
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_UPDATE).notes("Options may trim the stream, so this is more than an insertion.")])
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    command("xautoclaim", -6, stream::xautoclaim)
        .costs(Cost::Unbounded)
        .about("6.2.0", "O(1) with a small COUNT.", "Transfers pending entries that have been idle too long to a consumer.")
        .syntax("key group consumer min-idle-time start [COUNT count] [JUSTID]")
        .flags(WRITE_FAST)
        .keys(&[first(RW_DELETE)])
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    command("xcfgset", -2, stream::xcfgset)
        .about("8.6.0", COMPLEXITY_O1, "Sets how long and how many messages of idempotent producers a stream remembers.")
        .syntax("key [IDMP-DURATION idmp-duration] [IDMP-MAXSIZE idmp-maxsize]")
        .flags(WRITE_FAST)
        .keys(&[first(RW_UPDATE)]),
    command("xclaim", -6, stream::xclaim)
        .about("5.0.0", "O(log N) per ID where N is the number of pending entries.", "Transfers specific pending entries to a consumer.")
        .syntax("key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]")
        .flags(WRITE_FAST)
        .keys(&[first(RW_UPDATE)])
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    command("xdel", -3, stream::xdel)
        .about("5.0.0", COMPLEXITY_BY_IDS, "Deletes entries from a stream and counts them.")
        .syntax("key id [id ...]")
        .flags(WRITE_FAST)
        .keys(&[first(RW_DELETE)]),
    command("xdelex", -5, stream::xdelex)
        .about("8.2.0", COMPLEXITY_BY_IDS, "Deletes entries, with a policy for entries that groups still reference.")
        .syntax("key [KEEPREF | DELREF | ACKED] IDS <numids id [id ...]>")
        .flags(WRITE_FAST)
        .keys(&[first(RW_DELETE)]),
    container("xgroup")
        .about("5.0.0", COMPLEXITY_DEPENDS_ON_SUBCOMMAND, "Commands that manage consumer groups.")
        .subcommands(&[
            command("create", -5, stream::xgroup_create)
                .about("5.0.0", COMPLEXITY_O1, "Creates a group that starts reading after an ID.")
                .syntax("key group <id | $> [MKSTREAM] [ENTRIESREAD entriesread]")
                .flags(WRITE_OOM)
                .keys(&[KeySpec::one(2, RW_INSERT)]),
            command("createconsumer", 5, stream::xgroup_createconsumer)
                .about("6.2.0", COMPLEXITY_O1, "Creates a consumer of a group.")
                .syntax("key group consumer")
                .flags(WRITE_OOM)
                .keys(&[KeySpec::one(2, RW_INSERT)]),
            command("delconsumer", 5, stream::xgroup_delconsumer)
                .about("5.0.0", COMPLEXITY_BY_PENDING_ENTRIES, "Deletes a consumer and its pending entries.")
                .syntax("key group consumer")
                .flags(WRITE)
                .keys(&[KeySpec::one(2, RW_DELETE)]),
            command("destroy", 4, stream::xgroup_destroy)
                .about("5.0.0", COMPLEXITY_BY_PENDING_ENTRIES, "Deletes a group with its consumers and pending entries.")
                .syntax("key group")
                .flags(WRITE)
                .keys(&[KeySpec::one(2, RW_DELETE)]),
            command("setid", -5, stream::xgroup_setid)
                .about("5.0.0", COMPLEXITY_O1, "Sets the last delivered ID of a group.")
                .syntax("key group <id | $> [ENTRIESREAD entriesread]")
                .flags(WRITE)
                .keys(&[KeySpec::one(2, RW_UPDATE)]),
            help(Group::Stream, Handler::Data(stream::xgroup_help), "5.0.0").acl(Acl::STREAM),
        ]),
    command("xidmprecord", 5, stream::xidmprecord)
        .about("8.6.2", COMPLEXITY_O1, "Records an existing entry as a message of an idempotent producer.")
        .syntax("key pid iid stream-id")
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_UPDATE)]),
    container("xinfo")
        .about("5.0.0", COMPLEXITY_DEPENDS_ON_SUBCOMMAND, "Commands that inspect streams, groups and consumers.")
        .subcommands(&[
            command("consumers", 4, stream::xinfo_consumers)
                .about("5.0.0", "O(N) where N is the number of consumers.", "Lists the consumers of a group.")
                .syntax("key group")
                .flags(READ)
                .keys(&[KeySpec::one(2, RO_ACCESS)])
                .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
            command("groups", 3, stream::xinfo_groups)
                .about("5.0.0", "O(N) where N is the number of groups.", "Lists the groups of a stream.")
                .syntax("key")
                .flags(READ)
                .keys(&[KeySpec::one(2, RO_ACCESS)]),
            command("stream", -3, stream::xinfo_stream)
                .about("5.0.0", "O(N) where N is the number of blocks and of elements shown.", "Returns the counters of a stream, its ends, or all of it.")
                .syntax("key [FULL [COUNT count]]")
                .flags(READ)
                .keys(&[KeySpec::one(2, RO_ACCESS)]),
            help(Group::Stream, Handler::Data(stream::xinfo_help), "5.0.0").acl(Acl::STREAM),
        ]),
    command("xlen", 2, stream::xlen)
        .about("5.0.0", COMPLEXITY_O1, "Returns the number of entries in a stream.")
        .syntax("key")
        .flags(READ_FAST)
        .keys(&[first(RO)]),
    command("xnack", -7, stream::xnack)
        .about("8.8.0", COMPLEXITY_BY_IDS, "Releases pending entries, so that any consumer can claim them at once.")
        .syntax("key group <SILENT | FAIL | FATAL> IDS <numids id [id ...]> [RETRYCOUNT count] [FORCE]")
        .flags(WRITE_FAST)
        .keys(&[first(RW_UPDATE)]),
    command("xpending", -3, stream::xpending)
        .about("5.0.0", "O(N) where N is the number of returned elements, or passed over for IDLE.", "Summarizes or lists the pending entries of a group.")
        .syntax("key group [[IDLE min-idle-time] start end count [consumer]]")
        .flags(READ)
        .keys(&[first(RO_ACCESS)])
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    command("xrange", -4, stream::xrange)
        .about("5.0.0", COMPLEXITY_BY_RETURNED_ENTRIES, "Returns the entries between two IDs.")
        .syntax("key start end [COUNT count]")
        .flags(READ)
        .keys(&[first(RO_ACCESS)]),
    command("xread", -4, stream::xread)
        .about("5.0.0", COMPLEXITY_BY_RETURNED_ENTRIES, "Returns the entries of streams after given IDs, or waits for new ones.")
        .syntax("[COUNT count] [MAXCOUNT maxcount] [MAXSIZE maxsize] [BLOCK milliseconds] STREAMS <key [key ...] id [id ...]>")
        .flags(XREAD_FLAGS)
        .keys(&[streams(1, RO_ACCESS)]),
    command("xreadgroup", -7, stream::xreadgroup)
        .about("5.0.0", COMPLEXITY_BY_RETURNED_ENTRIES, "Delivers a group's new entries to a consumer, or returns its pending entries.")
        .syntax("GROUP group consumer [COUNT count] [MAXCOUNT maxcount] [MAXSIZE maxsize] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] STREAMS <key [key ...] id [id ...]>")
        .flags(XREADGROUP_FLAGS)
        .keys(&[streams(4, RO_ACCESS.or(KeyAccess::CHANGED))]),
    command("xrevrange", -4, stream::xrevrange)
        .about("5.0.0", COMPLEXITY_BY_RETURNED_ENTRIES, "Returns the entries between two IDs, the last one first.")
        .syntax("key end start [COUNT count]")
        .flags(READ)
        .keys(&[first(RO_ACCESS)]),
    command("xsetid", -3, stream::xsetid)
        .about("5.0.0", COMPLEXITY_O1, "Sets the last ID of a stream.")
        .syntax("key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]")
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_UPDATE)]),
    command("xtrim", -4, stream::xtrim)
        .about("5.0.0", COMPLEXITY_BY_TRIMMED_ENTRIES, "Removes the first entries of a stream, down to a length or up to an ID.")
        .syntax("key <<MAXLEN | MINID> [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]>")
        .flags(WRITE)
        .keys(&[first(RW_DELETE)])
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
];
