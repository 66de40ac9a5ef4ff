//! Command table entries for the JSON commands. `since` is the version of RedisJSON.

use super::*;
use crate::commands::{Ctx, Outcome, json};
use crate::resp::Args;

const fn command(name: &'static str, arity: i16, run: fn(&mut Ctx<'_>, &Args<'_>) -> Outcome) -> Command {
    Command::new(name, arity, Group::Json, Handler::Data(run)).flags(Flags::MODULE)
}

const fn read(name: &'static str, arity: i16, run: fn(&mut Ctx<'_>, &Args<'_>) -> Outcome) -> Command {
    command(name, arity, run).flags(READ).keys(const { &[first(RO_ACCESS)] })
}

/// A command that changes values and replies with something about them.
const fn update(name: &'static str, arity: i16, run: fn(&mut Ctx<'_>, &Args<'_>) -> Outcome) -> Command {
    command(name, arity, run).flags(WRITE).keys(const { &[first(RW_ACCESS_UPDATE)] })
}

/// A command that stores values.
const fn write(name: &'static str, arity: i16, run: fn(&mut Ctx<'_>, &Args<'_>) -> Outcome) -> Command {
    command(name, arity, run).grows(Growth::Unknown).flags(WRITE_OOM).keys(const { &[first(RW_UPDATE)] })
}

const fn delete(name: &'static str, run: fn(&mut Ctx<'_>, &Args<'_>) -> Outcome) -> Command {
    command(name, -2, run)
        .syntax("key [path]")
        .flags(WRITE)
        .keys(const { &[first(KeyAccess::RW.or(KeyAccess::DELETE))] })
}

const PER_VALUE: &str = "O(N) for the N values that the path visits.";
const PER_BYTE: &str = "O(N+M) for the N values that the path visits and M bytes of JSON text.";

pub(super) const COMMANDS: &[Command] = &[
    write("json.arrappend", -3, json::arrappend)
        .about("1.0.0", PER_BYTE, "Appends values to JSON arrays.")
        .syntax("key path value [value ...]"),
    read("json.arrindex", -4, json::arrindex)
        .deferrable()
        .about("1.0.0", "O(N) for N elements.", "Returns the first index of a value in JSON arrays.")
        .syntax("key path value [start [stop]]"),
    write("json.arrinsert", -5, json::arrinsert)
        .about("1.0.0", PER_BYTE, "Inserts values into JSON arrays.")
        .syntax("key path index value [value ...]"),
    read("json.arrlen", -2, json::arrlen)
        .deferrable()
        .about("1.0.0", PER_VALUE, "Returns the lengths of JSON arrays.")
        .syntax("key [path]"),
    update("json.arrpop", -2, json::arrpop)
        .about("1.0.0", PER_BYTE, "Removes and returns an element of JSON arrays.")
        .syntax("key [FORMAT <STRINGS | EXPAND1 | EXPAND>] [path [index]]"),
    update("json.arrtrim", 5, json::arrtrim)
        .about("1.0.0", PER_VALUE, "Trims JSON arrays to a range.")
        .syntax("key path start stop"),
    delete("json.clear", json::clear).about(
        "2.0.0",
        PER_VALUE,
        "Empties JSON arrays and objects, and sets numbers to 0.",
    ),
    Command::new("json.debug", -2, Group::Json, Handler::Container)
        .about("1.0.0", COMPLEXITY_DEPENDS_ON_SUBCOMMAND, "Commands about the internals of JSON documents.")
        .flags(Flags::MODULE)
        .subcommands(DEBUG),
    delete("json.del", json::del).about("1.0.0", PER_VALUE, "Deletes JSON values."),
    delete("json.forget", json::del).about("1.0.0", PER_VALUE, "Deletes JSON values, like JSON.DEL."),
    read("json.get", -2, json::get).deferrable().about("1.0.0", PER_BYTE, "Returns JSON values as text.").syntax(
        "key [INDENT indent] [NEWLINE newline] [SPACE space] [FORMAT <STRING | EXPAND1 | EXPAND>] [path [path ...]]",
    ),
    write("json.merge", -4, json::merge)
        .about("2.6.0", PER_BYTE, "Applies a merge patch to JSON values.")
        .syntax("key path value"),
    read("json.mget", -3, json::mget)
        .about("1.0.0", PER_BYTE, "Returns the values at a path in several JSON documents.")
        .syntax("key [key ...] path")
        .keys(&[KeySpec::range(1, -2, 1, RO_ACCESS)]),
    write("json.mset", -4, json::mset)
        .about("2.6.0", PER_BYTE, "Sets values in several JSON documents atomically.")
        .syntax("key path value [key path value ...]")
        .keys(&[KeySpec::range(1, -1, 3, RW_UPDATE)]),
    update("json.numincrby", 4, json::numincrby)
        .about("1.0.0", PER_VALUE, "Adds to JSON numbers.")
        .syntax("key path value"),
    update("json.nummultby", 4, json::nummultby)
        .about("1.0.0", PER_VALUE, "Multiplies JSON numbers.")
        .syntax("key path value"),
    update("json.numpowby", 4, json::numpowby)
        .about("1.0.0", PER_VALUE, "Raises JSON numbers to a power.")
        .syntax("key path value"),
    read("json.objkeys", -2, json::objkeys)
        .deferrable()
        .about("1.0.0", "O(N) for N members.", "Returns the names in JSON objects.")
        .syntax("key [path]"),
    read("json.objlen", -2, json::objlen)
        .deferrable()
        .about("1.0.0", PER_VALUE, "Returns the numbers of members in JSON objects.")
        .syntax("key [path]"),
    read("json.resp", -2, json::resp)
        .deferrable()
        .about("1.0.0", PER_BYTE, "Returns JSON values as nested replies.")
        .syntax("key [path]"),
    write("json.set", -4, json::set)
        .about("1.0.0", PER_BYTE, "Sets JSON values, or creates a document.")
        .syntax("key path value [NX | XX] [FPHA <BF16 | FP16 | FP32 | FP64>]"),
    write("json.strappend", -3, json::strappend)
        .about("1.0.0", PER_BYTE, "Appends to JSON strings.")
        .syntax("key [path] value"),
    read("json.strlen", -2, json::strlen)
        .deferrable()
        .about("1.0.0", PER_VALUE, "Returns the lengths of JSON strings in bytes.")
        .syntax("key [path]"),
    update("json.toggle", 3, json::toggle).about("2.0.0", PER_VALUE, "Negates JSON booleans.").syntax("key path"),
    read("json.type", -2, json::value_type)
        .deferrable()
        .about("1.0.0", PER_VALUE, "Returns the types of JSON values.")
        .syntax("key [path]"),
];

const DEBUG: &[Command] = &[
    read("memory", -3, json::debug_memory)
        .about("1.0.0", PER_VALUE, "Returns the memory of JSON values in bytes.")
        .syntax("key [path]")
        .keys(&[KeySpec::one(2, RO)]),
    help(Group::Json, Handler::Data(json::debug_help), "1.0.0").flags(Flags::MODULE),
];
