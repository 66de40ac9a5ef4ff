//! Command table entries for the set commands.

use super::*;
use crate::commands::{Ctx, Outcome, set};
use crate::resp::Args;

const fn command(name: &'static str, arity: i16, run: fn(&mut Ctx<'_>, &Args<'_>) -> Outcome) -> Command {
    Command::new(name, arity, Group::Set, Handler::Data(run))
}

const COMPLEXITY_BY_MEMBERS: &str = "O(N) where N is the number of members named.";
const COMPLEXITY_BY_SET_SIZE: &str = "O(N) where N is the number of members of the set.";
const COMPLEXITY_BY_SMALLEST_SET: &str =
    "O(N*M) where N is the number of members of the smallest set and M the number of sets.";
const COMPLEXITY_BY_TOTAL_MEMBERS: &str = "O(N) where N is the number of members of all sets together.";
const COMPLEXITY_BY_COUNT: &str = "O(N) where N is the number of members returned.";

const RW_DELETE: KeyAccess = KeyAccess::RW.or(KeyAccess::DELETE);
const SOURCE_KEY_SPECS: &[KeySpec] = &[KeySpec::range(1, -1, 1, RO_ACCESS)];
const STORE_SOURCES_KEY_SPEC: KeySpec = KeySpec::range(2, -1, 1, RO_ACCESS);
const NUMKEYS_SOURCES_KEY_SPEC: KeySpec = KeySpec::counted(1, RO_ACCESS);

pub(super) const COMMANDS: &[Command] = &[
    command("sadd", -3, set::sadd)
        .about("1.0.0", COMPLEXITY_BY_MEMBERS, "Adds members to a set, creating the key if it is missing.")
        .syntax("key member [member ...]")
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_INSERT)]),
    command("saddex", -5, set::saddex)
        .about("8.12.0", COMPLEXITY_BY_MEMBERS, "Adds members to a set, and sets or clears their expiry.")
        .syntax("key [MNX | MXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] MEMBERS <nummembers member [member ...]>")
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_UPDATE)]),
    command("scard", 2, set::scard)
        .about("1.0.0", COMPLEXITY_O1, "Returns how many members a set has.")
        .syntax("key")
        .flags(READ_FAST)
        .keys(&[first(RO)]),
    command("sdiff", -2, set::sdiff)
        .about("1.0.0", COMPLEXITY_BY_TOTAL_MEMBERS, "Returns the members of the first set that are in none of the others.")
        .syntax("key [key ...]")
        .flags(READ)
        .keys(SOURCE_KEY_SPECS)
        .tips(&[TIP_NONDETERMINISTIC_ORDER]),
    command("sdiffcard", -3, set::sdiffcard)
        .about("8.10.0", COMPLEXITY_BY_TOTAL_MEMBERS, "Counts the members that only the first set has, up to a limit.")
        .syntax("numkeys key [key ...] [LIMIT limit]")
        .flags(READ.or(Flags::MOVABLEKEYS))
        .keys(&[NUMKEYS_SOURCES_KEY_SPEC]),
    command("sdiffstore", -3, set::sdiffstore)
        .grows(Growth::NewValue)
        .about("1.0.0", COMPLEXITY_BY_TOTAL_MEMBERS, "Stores the members of the first set that are in none of the others.")
        .syntax("destination key [key ...]")
        .flags(WRITE_OOM)
        .keys(&[first(OW_UPDATE), STORE_SOURCES_KEY_SPEC]),
    command("sexpire", -6, set::sexpire)
        .about("8.12.0", COMPLEXITY_BY_MEMBERS, "Sets the time to live of members in seconds.")
        .syntax("key seconds [NX | XX | GT | LT] MEMBERS <nummembers member [member ...]>")
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_UPDATE)]),
    command("sexpireat", -6, set::sexpireat)
        .about("8.12.0", COMPLEXITY_BY_MEMBERS, "Sets the expiry of members to a Unix time in seconds.")
        .syntax("key unix-time-seconds [NX | XX | GT | LT] MEMBERS <nummembers member [member ...]>")
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_UPDATE)]),
    command("sexpiretime", -5, set::sexpiretime)
        .about("8.12.0", COMPLEXITY_BY_MEMBERS, "Returns when members expire, as Unix times in seconds.")
        .syntax("key MEMBERS <nummembers member [member ...]>")
        .flags(READ_FAST)
        .keys(&[first(RO_ACCESS)]),
    command("sinter", -2, set::sinter)
        .about("1.0.0", COMPLEXITY_BY_SMALLEST_SET, "Returns the members that all sets have in common.")
        .syntax("key [key ...]")
        .flags(READ)
        .keys(SOURCE_KEY_SPECS)
        .tips(&[TIP_NONDETERMINISTIC_ORDER]),
    command("sintercard", -3, set::sintercard)
        .about("7.0.0", COMPLEXITY_BY_SMALLEST_SET, "Counts the members that all sets have in common, up to a limit.")
        .syntax("numkeys key [key ...] [LIMIT limit]")
        .flags(READ.or(Flags::MOVABLEKEYS))
        .keys(&[NUMKEYS_SOURCES_KEY_SPEC]),
    command("sinterstore", -3, set::sinterstore)
        .grows(Growth::NewValue)
        .about("1.0.0", COMPLEXITY_BY_SMALLEST_SET, "Stores the members that all sets have in common.")
        .syntax("destination key [key ...]")
        .flags(WRITE_OOM)
        .keys(&[first(RW_UPDATE), STORE_SOURCES_KEY_SPEC]),
    command("sismember", 3, set::sismember)
        .about("1.0.0", COMPLEXITY_O1, "Returns whether a set has a member.")
        .syntax("key member [XX]")
        .flags(READ_FAST)
        .keys(&[first(RO)]),
    command("smembers", 2, set::smembers)
        .about("1.0.0", COMPLEXITY_BY_SET_SIZE, "Returns all members of a set.")
        .syntax("key")
        .flags(READ)
        .keys(&[first(RO_ACCESS)])
        .tips(&[TIP_NONDETERMINISTIC_ORDER]),
    command("smismember", -3, set::smismember)
        .about("6.2.0", COMPLEXITY_BY_MEMBERS, "Returns whether a set contains each of several members.")
        .syntax("key member [member ...]")
        .flags(READ_FAST)
        .keys(&[first(RO_ACCESS)]),
    command("smove", 4, set::smove)
        .about("1.0.0", COMPLEXITY_O1, "Moves a member from one set to another.")
        .syntax("source destination member")
        .flags(WRITE_FAST)
        .keys(&[first(RW_ACCESS_DELETE), KeySpec::one(2, RW_INSERT)]),
    command("spersist", -5, set::spersist)
        .about("8.12.0", COMPLEXITY_BY_MEMBERS, "Removes the expiry of members.")
        .syntax("key MEMBERS <nummembers member [member ...]>")
        .flags(WRITE_FAST)
        .keys(&[first(RW_UPDATE)]),
    command("spexpire", -6, set::spexpire)
        .about("8.12.0", COMPLEXITY_BY_MEMBERS, "Sets the time to live of members in milliseconds.")
        .syntax("key milliseconds [NX | XX | GT | LT] MEMBERS <nummembers member [member ...]>")
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_UPDATE)]),
    command("spexpireat", -6, set::spexpireat)
        .about("8.12.0", COMPLEXITY_BY_MEMBERS, "Sets the expiry of members to a Unix time in milliseconds.")
        .syntax("key unix-time-milliseconds [NX | XX | GT | LT] MEMBERS <nummembers member [member ...]>")
        .flags(WRITE_OOM_FAST)
        .keys(&[first(RW_UPDATE)]),
    command("spexpiretime", -5, set::spexpiretime)
        .about("8.12.0", COMPLEXITY_BY_MEMBERS, "Returns when members expire, as Unix times in milliseconds.")
        .syntax("key MEMBERS <nummembers member [member ...]>")
        .flags(READ_FAST)
        .keys(&[first(RO_ACCESS)]),
    command("spop", -2, set::spop)
        .about("1.0.0", COMPLEXITY_BY_COUNT, "Removes members from a set, picked at random, and returns them.")
        .syntax("key [count]")
        .flags(WRITE_FAST)
        .keys(&[first(RW_ACCESS_DELETE)])
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    command("spttl", -5, set::spttl)
        .about("8.12.0", COMPLEXITY_BY_MEMBERS, "Returns the time to live of members in milliseconds.")
        .syntax("key MEMBERS <nummembers member [member ...]>")
        .flags(READ_FAST)
        .keys(&[first(RO_ACCESS)])
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    command("srandmember", -2, set::srandmember)
        .about("1.0.0", COMPLEXITY_BY_COUNT, "Returns members of a set, picked at random.")
        .syntax("key [count]")
        .flags(READ)
        .keys(&[first(RO_ACCESS)])
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    command("srem", -3, set::srem)
        .about("1.0.0", COMPLEXITY_BY_MEMBERS, "Removes members from a set, and the key with the last one.")
        .syntax("key member [member ...]")
        .flags(WRITE_FAST)
        .keys(&[first(RW_DELETE)]),
    command("sscan", -3, set::sscan)
        .about("2.8.0", "O(1) per call, O(N) for all N members.", "Iterates incrementally over the members of a set.")
        .syntax("key cursor [MATCH pattern] [COUNT count]")
        .flags(READ)
        .keys(&[first(RO_ACCESS)])
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    command("sttl", -5, set::sttl)
        .about("8.12.0", COMPLEXITY_BY_MEMBERS, "Returns the time to live of members in seconds.")
        .syntax("key MEMBERS <nummembers member [member ...]>")
        .flags(READ_FAST)
        .keys(&[first(RO_ACCESS)])
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    command("sunion", -2, set::sunion)
        .about("1.0.0", COMPLEXITY_BY_TOTAL_MEMBERS, "Returns the union of several sets.")
        .syntax("key [key ...]")
        .flags(READ)
        .keys(SOURCE_KEY_SPECS)
        .tips(&[TIP_NONDETERMINISTIC_ORDER]),
    command("sunioncard", -3, set::sunioncard)
        .about("8.10.0", COMPLEXITY_BY_TOTAL_MEMBERS, "Counts the members of the union of several sets, up to a limit.")
        .syntax("numkeys key [key ...] [APPROX] [LIMIT limit]")
        .flags(READ.or(Flags::MOVABLEKEYS))
        .keys(&[NUMKEYS_SOURCES_KEY_SPEC]),
    command("sunionstore", -3, set::sunionstore)
        .grows(Growth::NewValue)
        .about("1.0.0", COMPLEXITY_BY_TOTAL_MEMBERS, "Stores the union of several sets.")
        .syntax("destination key [key ...]")
        .flags(WRITE_OOM)
        .keys(&[first(OW_UPDATE), STORE_SOURCES_KEY_SPEC]),
];
