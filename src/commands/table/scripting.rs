//! Command table entries for the scripting and function commands.

use super::*;

const fn command(name: &'static str, arity: i16, server: Server) -> Command {
    Command::new(name, arity, Group::Scripting, Handler::Server(server)).flags(Flags::NOSCRIPT.or(Flags::BARRIER))
}

const RUN_FLAGS: Flags = Flags::STALE.or(Flags::SKIP_MONITOR).or(Flags::NO_MANDATORY_KEYS).or(Flags::MOVABLEKEYS);
const WRITTEN_KEYS: &[KeySpec] = &[KeySpec::counted(2, RW_ACCESS_UPDATE)];
const READ_KEYS: &[KeySpec] = &[KeySpec::counted(2, RO_ACCESS)];

const fn script_call_command(name: &'static str, server: Server) -> Command {
    command(name, -3, server).flags(RUN_FLAGS.or(Flags::MAY_REPLICATE)).keys(WRITTEN_KEYS)
}

const fn read_only_script_call_command(name: &'static str, server: Server) -> Command {
    command(name, -3, server).flags(RUN_FLAGS.or(READ)).keys(READ_KEYS)
}

const fn script(name: &'static str, arity: i16) -> Command {
    command(name, arity, Server::Script)
}

const fn function(name: &'static str, arity: i16) -> Command {
    command(name, arity, Server::Function)
}

const COMPLEXITY_DEPENDS_ON_SCRIPT: &str = "Depends on the script.";
const COMPLEXITY_BY_CODE_LENGTH: &str = "O(N) where N is the length of the code.";
const COMPLEXITY_BY_FUNCTIONS: &str = "O(N) where N is the number of functions.";
const COMPLEXITY_BY_SCRIPTS: &str = "O(N) where N is the number of scripts.";
const EVAL_SYNTAX: &str = "script numkeys [key [key ...]] [arg [arg ...]]";
const EVALSHA_SYNTAX: &str = "sha1 numkeys [key [key ...]] [arg [arg ...]]";
const FCALL_SYNTAX: &str = "function numkeys [key [key ...]] [arg [arg ...]]";
const TIPS_ALL_SHARDS_MUST_SUCCEED: &[&str] = &[TIP_ALL_SHARDS, TIP_ALL_SUCCEEDED];
const TIPS_ALL_NODES_MUST_SUCCEED: &[&str] = &[TIP_ALL_NODES, TIP_ALL_SUCCEEDED];
const TIPS_ONE_SHARD_MUST_SUCCEED: &[&str] = &[TIP_ALL_SHARDS, "response_policy:one_succeeded"];

pub(super) const COMMANDS: &[Command] = &[
    script_call_command("eval", Server::Eval)
        .about("2.6.0", COMPLEXITY_DEPENDS_ON_SCRIPT, "Runs a Lua script atomically.")
        .syntax(EVAL_SYNTAX),
    read_only_script_call_command("eval_ro", Server::Eval)
        .about("7.0.0", COMPLEXITY_DEPENDS_ON_SCRIPT, "Runs a Lua script that may not write.")
        .syntax(EVAL_SYNTAX),
    script_call_command("evalsha", Server::EvalSha)
        .about("2.6.0", COMPLEXITY_DEPENDS_ON_SCRIPT, "Runs a cached Lua script.")
        .syntax(EVALSHA_SYNTAX),
    read_only_script_call_command("evalsha_ro", Server::EvalSha)
        .about("7.0.0", COMPLEXITY_DEPENDS_ON_SCRIPT, "Runs a cached Lua script that may not write.")
        .syntax(EVALSHA_SYNTAX),
    script_call_command("fcall", Server::Fcall)
        .about("7.0.0", COMPLEXITY_DEPENDS_ON_SCRIPT, "Runs a function atomically.")
        .syntax(FCALL_SYNTAX),
    read_only_script_call_command("fcall_ro", Server::Fcall)
        .about("7.0.0", COMPLEXITY_DEPENDS_ON_SCRIPT, "Runs a function that may not write.")
        .syntax(FCALL_SYNTAX),
    Command::new("function", -2, Group::Scripting, Handler::Container)
        .about("7.0.0", COMPLEXITY_DEPENDS_ON_SUBCOMMAND, "Manages libraries of functions.")
        .subcommands(&[
            function("delete", 3)
                .about("7.0.0", COMPLEXITY_BY_FUNCTIONS, "Removes a library.")
                .syntax("library-name")
                .flags(WRITE)
                .tips(TIPS_ALL_SHARDS_MUST_SUCCEED),
            function("dump", 2).about(
                "7.0.0",
                COMPLEXITY_BY_CODE_LENGTH,
                "Returns all libraries in the format that RESTORE accepts.",
            ),
            function("flush", -2)
                .about("7.0.0", COMPLEXITY_BY_FUNCTIONS, "Removes all libraries.")
                .syntax("[ASYNC | SYNC]")
                .flags(WRITE)
                .tips(TIPS_ALL_SHARDS_MUST_SUCCEED),
            function("kill", 2)
                .about("7.0.0", COMPLEXITY_O1, "Ends running functions that have not written.")
                .flags(Flags::ALLOW_BUSY)
                .tips(TIPS_ONE_SHARD_MUST_SUCCEED),
            function("list", -2)
                .about("7.0.0", COMPLEXITY_BY_FUNCTIONS, "Lists libraries and their functions.")
                .syntax("[LIBRARYNAME library-name-pattern] [WITHCODE]")
                .tips(&[TIP_NONDETERMINISTIC_ORDER]),
            function("load", -3)
                .about("7.0.0", COMPLEXITY_BY_CODE_LENGTH, "Adds or replaces a library.")
                .syntax("[REPLACE] function-code")
                .flags(WRITE_OOM)
                .tips(TIPS_ALL_SHARDS_MUST_SUCCEED),
            function("restore", -3)
                .about("7.0.0", COMPLEXITY_BY_CODE_LENGTH, "Loads the libraries that DUMP has returned.")
                .syntax("serialized-value [FLUSH | APPEND | REPLACE]")
                .flags(WRITE_OOM)
                .tips(TIPS_ALL_SHARDS_MUST_SUCCEED),
            function("stats", 2)
                .about("7.0.0", COMPLEXITY_O1, "Returns the running function and the number of functions.")
                .flags(Flags::ALLOW_BUSY)
                .tips(&[TIP_NONDETERMINISTIC_OUTPUT, TIP_ALL_SHARDS, TIP_SPECIAL_RESPONSE_POLICY]),
            help(Group::Scripting, Handler::Server(Server::Function), "7.0.0"),
        ]),
    Command::new("script", -2, Group::Scripting, Handler::Container)
        .about("2.6.0", COMPLEXITY_DEPENDS_ON_SUBCOMMAND, "Manages cached Lua scripts.")
        .subcommands(&[
            script("debug", 3)
                .about("3.2.0", COMPLEXITY_O1, "Accepts only NO: there is no debugger.")
                .syntax("<YES | SYNC | NO>"),
            script("exists", -3)
                .about("2.6.0", COMPLEXITY_BY_SCRIPTS, "Returns whether scripts are cached.")
                .syntax("sha1 [sha1 ...]")
                .tips(&[TIP_ALL_SHARDS, "response_policy:agg_logical_and"]),
            script("flush", -2)
                .about("2.6.0", COMPLEXITY_BY_SCRIPTS, "Empties the cache.")
                .syntax("[ASYNC | SYNC]")
                .tips(TIPS_ALL_NODES_MUST_SUCCEED),
            script("kill", 2)
                .about("2.6.0", COMPLEXITY_O1, "Ends running scripts that have not written.")
                .flags(Flags::ALLOW_BUSY)
                .tips(TIPS_ONE_SHARD_MUST_SUCCEED),
            script("load", 3)
                .about("2.6.0", COMPLEXITY_BY_CODE_LENGTH, "Caches a script and returns its SHA-1.")
                .syntax("script")
                .flags(Flags::STALE)
                .tips(TIPS_ALL_NODES_MUST_SUCCEED),
            script("show", 3).about("8.0.0", COMPLEXITY_O1, "Returns the code of a cached script.").syntax("sha1"),
            help(Group::Scripting, Handler::Server(Server::Script), "5.0.0"),
        ]),
];
