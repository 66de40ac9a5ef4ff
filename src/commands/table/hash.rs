//! Command table entries for the hash commands.

use super::*;
use crate::commands::{Ctx, Outcome, hash};
use crate::resp::Args;

const fn command(name: &'static str, arity: i16, run: fn(&mut Ctx<'_>, &Args<'_>) -> Outcome) -> Command {
    Command::new(name, arity, Group::Hash, Handler::Data(run))
}

const COMPLEXITY_BY_SIZE: &str = "O(N) where N is the size of the hash.";
const COMPLEXITY_BY_FIELDS: &str = "O(N) where N is the number of fields named.";

pub(super) const COMMANDS: &[Command] = &[
    command("hdel", -3, hash::hdel)
        .about("2.0.0", COMPLEXITY_BY_FIELDS, "Removes fields from a hash, and the key when none is left.")
        .syntax("key field [field ...]")
        .flags(WRITE_FAST)
        .keys(&[first(KeyAccess::RW.or(KeyAccess::DELETE))]),
    command("hexists", 3, hash::hexists)
        .about("2.0.0", COMPLEXITY_O1, "Returns whether a hash has a field.")
        .syntax("key field")
        .flags(READ_FAST).deferrable()
        .keys(&[first(RO)]),
    command("hexpire", -6, hash::hexpire)
        .about("7.4.0", COMPLEXITY_BY_FIELDS, "Sets the time to live of fields in seconds.")
        .syntax("key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]")
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_UPDATE)]),
    command("hexpireat", -6, hash::hexpireat)
        .about("7.4.0", COMPLEXITY_BY_FIELDS, "Sets the expiry of fields to a Unix time in seconds.")
        .syntax("key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]")
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_UPDATE)]),
    command("hexpiretime", -5, hash::hexpiretime)
        .about("7.4.0", COMPLEXITY_BY_FIELDS, "Returns when fields expire, as Unix times in seconds.")
        .syntax("key FIELDS numfields field [field ...]")
        .flags(READ_FAST).deferrable()
        .keys(&[first(RO_ACCESS)]),
    command("hget", 3, hash::hget)
        .about("2.0.0", COMPLEXITY_O1, "Returns the value of a field.")
        .syntax("key field")
        .flags(READ_FAST).deferrable()
        .keys(&[first(RO_ACCESS)]),
    command("hgetall", 2, hash::hgetall)
        .about("2.0.0", COMPLEXITY_BY_SIZE, "Returns all fields of a hash with their values.")
        .syntax("key")
        .flags(READ).deferrable()
        .keys(&[first(RO_ACCESS)])
        .tips(&[TIP_NONDETERMINISTIC_ORDER]),
    command("hgetdel", -5, hash::hgetdel)
        .about("8.0.0", COMPLEXITY_BY_FIELDS, "Returns the values of fields and removes these fields.")
        .syntax("key FIELDS numfields field [field ...]")
        .flags(WRITE_FAST)
        .keys(&[first(RW_ACCESS_DELETE)]),
    command("hgetex", -5, hash::hgetex)
        .about("8.0.0", COMPLEXITY_BY_FIELDS, "Returns the values of fields and sets or clears their expiry.")
        .syntax(
            "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] FIELDS numfields field [field ...]",
        )
        .flags(WRITE_FAST)
        .keys(&[first(RW_ACCESS_UPDATE).notes("A change of an expiry counts as an update.")]),
    command("hincrby", 4, hash::hincrby)
        .about("2.0.0", COMPLEXITY_O1, "Adds a number to an integer in a field; a missing field counts as 0.")
        .syntax("key field increment")
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_ACCESS_UPDATE)]),
    command("hincrbyfloat", 4, hash::hincrbyfloat)
        .about("2.6.0", COMPLEXITY_O1, "Adds a floating point number to a number in a field; a missing field counts as 0.")
        .syntax("key field increment")
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_ACCESS_UPDATE)]),
    command("hkeys", 2, hash::hkeys)
        .about("2.0.0", COMPLEXITY_BY_SIZE, "Returns the names of all fields of a hash.")
        .syntax("key")
        .flags(READ).deferrable()
        .keys(&[first(RO_ACCESS)])
        .tips(&[TIP_NONDETERMINISTIC_ORDER]),
    command("hlen", 2, hash::hlen)
        .about("2.0.0", COMPLEXITY_O1, "Returns how many fields a hash has.")
        .syntax("key")
        .flags(READ_FAST).deferrable()
        .keys(&[first(RO)]),
    command("hmget", -3, hash::hmget)
        .about("2.0.0", COMPLEXITY_BY_FIELDS, "Returns the values of several fields.")
        .syntax("key field [field ...]")
        .flags(READ_FAST).deferrable()
        .keys(&[first(RO_ACCESS)]),
    command("hmset", -4, hash::hmset)
        .about("2.0.0", COMPLEXITY_BY_FIELDS, "Sets several fields of a hash.")
        .syntax("key field value [field value ...]")
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_UPDATE)])
        .deprecated("4.0.0", "`HSET` with multiple field-value pairs"),
    command("hpersist", -5, hash::hpersist)
        .about("7.4.0", COMPLEXITY_BY_FIELDS, "Removes the expiry of fields.")
        .syntax("key FIELDS numfields field [field ...]")
        .flags(WRITE_FAST)
        .keys(&[first(RW_UPDATE)]),
    command("hpexpire", -6, hash::hpexpire)
        .about("7.4.0", COMPLEXITY_BY_FIELDS, "Sets the time to live of fields in milliseconds.")
        .syntax("key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]")
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_UPDATE)]),
    command("hpexpireat", -6, hash::hpexpireat)
        .about("7.4.0", COMPLEXITY_BY_FIELDS, "Sets the expiry of fields to a Unix time in milliseconds.")
        .syntax("key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]")
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_UPDATE)]),
    command("hpexpiretime", -5, hash::hpexpiretime)
        .about("7.4.0", COMPLEXITY_BY_FIELDS, "Returns when fields expire, as Unix times in milliseconds.")
        .syntax("key FIELDS numfields field [field ...]")
        .flags(READ_FAST).deferrable()
        .keys(&[first(RO_ACCESS)]),
    command("hpttl", -5, hash::hpttl)
        .about("7.4.0", COMPLEXITY_BY_FIELDS, "Returns the time to live of fields in milliseconds.")
        .syntax("key FIELDS numfields field [field ...]")
        .flags(READ_FAST).deferrable()
        .keys(&[first(RO_ACCESS)])
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    // Not deferrable: it needs the shard's random numbers, and its reply may be endless.
    command("hrandfield", -2, hash::hrandfield)
        .about("6.2.0", "O(N) where N is the number of fields returned.", "Returns random fields of a hash.")
        .syntax("key [count [WITHVALUES]]")
        .flags(READ)
        .keys(&[first(RO_ACCESS)])
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    command("hscan", -3, hash::hscan)
        .about("2.8.0", "O(1) per call, O(N) for all N fields.", "Iterates incrementally over the fields of a hash.")
        .syntax("key cursor [MATCH pattern] [COUNT count] [NOVALUES]")
        .flags(READ).deferrable()
        .keys(&[first(RO_ACCESS)])
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    command("hset", -4, hash::hset)
        .about("2.0.0", COMPLEXITY_BY_FIELDS, "Sets fields of a hash, creating the key if it is missing.")
        .syntax("key field value [field value ...]")
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_UPDATE)]),
    command("hsetex", -6, hash::hsetex)
        .about("8.0.0", COMPLEXITY_BY_FIELDS, "Sets fields of a hash and their expiry.")
        .syntax(
            "key [NX | XX] [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields field value [field value ...]",
        )
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_UPDATE)]),
    command("hsetnx", 4, hash::hsetnx)
        .about("2.0.0", COMPLEXITY_O1, "Sets a field of a hash, if the hash does not have it.")
        .syntax("key field value")
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_INSERT)]),
    command("hstrlen", 3, hash::hstrlen)
        .about("3.2.0", COMPLEXITY_O1, "Returns the length of a field's value in bytes.")
        .syntax("key field")
        .flags(READ_FAST).deferrable()
        .keys(&[first(RO)]),
    command("httl", -5, hash::httl)
        .about("7.4.0", COMPLEXITY_BY_FIELDS, "Returns the time to live of fields in seconds.")
        .syntax("key FIELDS numfields field [field ...]")
        .flags(READ_FAST).deferrable()
        .keys(&[first(RO_ACCESS)])
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    command("hvals", 2, hash::hvals)
        .about("2.0.0", COMPLEXITY_BY_SIZE, "Returns the values of all fields of a hash.")
        .syntax("key")
        .flags(READ).deferrable()
        .keys(&[first(RO_ACCESS)])
        .tips(&[TIP_NONDETERMINISTIC_ORDER]),
];
