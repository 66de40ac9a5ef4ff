//! Command table entries for the scripting and function commands.

use super::*;

const fn command(name: &'static str, arity: i16, server: Server) -> Command {
    Command::new(name, arity, Group::Scripting, Handler::Server(server)).flags(Flags::NOSCRIPT.or(Flags::BARRIER))
}

const RUN_FLAGS: Flags = Flags::STALE.or(Flags::SKIP_MONITOR).or(Flags::NO_MANDATORY_KEYS).or(Flags::MOVABLEKEYS);
const WRITTEN_KEYS: &[KeySpec] = &[KeySpec::counted(2, RW_ACCESS_UPDATE)];
const READ_KEYS: &[KeySpec] = &[KeySpec::counted(2, RO_ACCESS)];

const fn runs(name: &'static str, server: Server) -> Command {
    command(name, -3, server).flags(RUN_FLAGS.or(Flags::MAY_REPLICATE)).keys(WRITTEN_KEYS)
}

const fn runs_read_only(name: &'static str, server: Server) -> Command {
    command(name, -3, server).flags(RUN_FLAGS.or(READ)).keys(READ_KEYS)
}

const fn script(name: &'static str, arity: i16) -> Command {
    command(name, arity, Server::Script)
}

const fn function(name: &'static str, arity: i16) -> Command {
    command(name, arity, Server::Function)
}

const BY_SCRIPT: &str = "Depends on the script.";
const BY_CODE: &str = "O(N) where N is the length of the code.";
const BY_FUNCTIONS: &str = "O(N) where N is the number of functions.";
const BY_SCRIPTS: &str = "O(N) where N is the number of scripts.";
const WITH_BODY: &str = "script numkeys [key [key ...]] [arg [arg ...]]";
const WITH_SHA: &str = "sha1 numkeys [key [key ...]] [arg [arg ...]]";
const WITH_FUNCTION: &str = "function numkeys [key [key ...]] [arg [arg ...]]";
const EVERY_SHARD: &[&str] = &[ALL_SHARDS, ALL_SUCCEEDED];
const EVERY_NODE: &[&str] = &[ALL_NODES, ALL_SUCCEEDED];
const ANY_SHARD: &[&str] = &[ALL_SHARDS, "response_policy:one_succeeded"];

pub(super) const COMMANDS: &[Command] = &[
    runs("eval", Server::Eval).about("2.6.0", BY_SCRIPT, "Runs a Lua script atomically.").syntax(WITH_BODY),
    runs_read_only("eval_ro", Server::Eval)
        .about("7.0.0", BY_SCRIPT, "Runs a Lua script that may not write.")
        .syntax(WITH_BODY),
    runs("evalsha", Server::EvalSha).about("2.6.0", BY_SCRIPT, "Runs a cached Lua script.").syntax(WITH_SHA),
    runs_read_only("evalsha_ro", Server::EvalSha)
        .about("7.0.0", BY_SCRIPT, "Runs a cached Lua script that may not write.")
        .syntax(WITH_SHA),
    runs("fcall", Server::Fcall).about("7.0.0", BY_SCRIPT, "Runs a function atomically.").syntax(WITH_FUNCTION),
    runs_read_only("fcall_ro", Server::Fcall)
        .about("7.0.0", BY_SCRIPT, "Runs a function that may not write.")
        .syntax(WITH_FUNCTION),
    Command::new("function", -2, Group::Scripting, Handler::Container)
        .about("7.0.0", BY_SUBCOMMAND, "Manages libraries of functions.")
        .subcommands(&[
            function("delete", 3)
                .about("7.0.0", BY_FUNCTIONS, "Removes a library.")
                .syntax("library-name")
                .flags(WRITE)
                .tips(EVERY_SHARD),
            function("dump", 2).about("7.0.0", BY_CODE, "Returns all libraries in the format that RESTORE accepts."),
            function("flush", -2)
                .about("7.0.0", BY_FUNCTIONS, "Removes all libraries.")
                .syntax("[ASYNC | SYNC]")
                .flags(WRITE)
                .tips(EVERY_SHARD),
            function("kill", 2)
                .about("7.0.0", CONSTANT, "Ends running functions that have not written.")
                .flags(Flags::ALLOW_BUSY)
                .tips(ANY_SHARD),
            function("list", -2)
                .about("7.0.0", BY_FUNCTIONS, "Lists libraries and their functions.")
                .syntax("[LIBRARYNAME library-name-pattern] [WITHCODE]")
                .tips(&[RANDOM_ORDER]),
            function("load", -3)
                .about("7.0.0", BY_CODE, "Adds or replaces a library.")
                .syntax("[REPLACE] function-code")
                .flags(WRITE_OOM)
                .tips(EVERY_SHARD),
            function("restore", -3)
                .about("7.0.0", BY_CODE, "Loads the libraries that DUMP has returned.")
                .syntax("serialized-value [FLUSH | APPEND | REPLACE]")
                .flags(WRITE_OOM)
                .tips(EVERY_SHARD),
            function("stats", 2)
                .about("7.0.0", CONSTANT, "Returns the running function and the number of functions.")
                .flags(Flags::ALLOW_BUSY)
                .tips(&[RANDOM, ALL_SHARDS, SPECIAL_RESPONSE]),
            help(Group::Scripting, Handler::Server(Server::Function), "7.0.0"),
        ]),
    Command::new("script", -2, Group::Scripting, Handler::Container)
        .about("2.6.0", BY_SUBCOMMAND, "Manages cached Lua scripts.")
        .subcommands(&[
            script("debug", 3)
                .about("3.2.0", CONSTANT, "Accepts only NO: there is no debugger.")
                .syntax("<YES | SYNC | NO>"),
            script("exists", -3)
                .about("2.6.0", BY_SCRIPTS, "Returns whether scripts are cached.")
                .syntax("sha1 [sha1 ...]")
                .tips(&[ALL_SHARDS, "response_policy:agg_logical_and"]),
            script("flush", -2)
                .about("2.6.0", BY_SCRIPTS, "Empties the cache.")
                .syntax("[ASYNC | SYNC]")
                .tips(EVERY_NODE),
            script("kill", 2)
                .about("2.6.0", CONSTANT, "Ends running scripts that have not written.")
                .flags(Flags::ALLOW_BUSY)
                .tips(ANY_SHARD),
            script("load", 3)
                .about("2.6.0", BY_CODE, "Caches a script and returns its SHA-1.")
                .syntax("script")
                .flags(Flags::STALE)
                .tips(EVERY_NODE),
            script("show", 3).about("8.0.0", CONSTANT, "Returns the code of a cached script.").syntax("sha1"),
            help(Group::Scripting, Handler::Server(Server::Script), "5.0.0"),
        ]),
];
