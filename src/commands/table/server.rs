//! Command table entries for the server administration commands.

use super::*;
use crate::commands::generic;

const fn command(name: &'static str, arity: i16, server: Server) -> Command {
    Command::new(name, arity, Group::Server, Handler::Server(server))
}

const fn container(name: &'static str) -> Command {
    Command::new(name, -2, Group::Server, Handler::Container)
}

const fn introspection(name: &'static str, arity: i16) -> Command {
    command(name, arity, Server::Command).flags(LOADING_STALE).acl(Acl::CONNECTION)
}

const fn acl(name: &'static str, arity: i16) -> Command {
    command(name, arity, Server::Acl).flags(NOSCRIPT_LOADING_STALE.or(Flags::BARRIER))
}

const fn acl_admin(name: &'static str, arity: i16) -> Command {
    command(name, arity, Server::Acl).flags(ADMIN.or(Flags::BARRIER))
}

const fn config(name: &'static str, arity: i16) -> Command {
    command(name, arity, Server::Config).flags(ADMIN.or(Flags::BARRIER))
}

const fn latency(name: &'static str, arity: i16) -> Command {
    command(name, arity, Server::Latency).flags(ADMIN.or(Flags::BARRIER)).tips(&[
        TIP_NONDETERMINISTIC_OUTPUT,
        TIP_ALL_NODES,
        TIP_SPECIAL_RESPONSE_POLICY,
    ])
}

const fn memory(name: &'static str, arity: i16) -> Command {
    command(name, arity, Server::Memory).flags(Flags::BARRIER).tips(&[
        TIP_NONDETERMINISTIC_OUTPUT,
        TIP_ALL_SHARDS,
        TIP_SPECIAL_RESPONSE_POLICY,
    ])
}

const fn slowlog(name: &'static str, arity: i16) -> Command {
    command(name, arity, Server::SlowLog).flags(LOADING_STALE.or(Flags::ADMIN).or(Flags::BARRIER))
}

const fn commandlog(name: &'static str, arity: i16) -> Command {
    command(name, arity, Server::CommandLog).flags(LOADING_STALE.or(Flags::ADMIN).or(Flags::BARRIER))
}

const fn group(name: &'static str, arity: i16) -> Command {
    command(name, arity, Server::Group).flags(ADMIN.or(Flags::NO_MULTI).or(Flags::BARRIER))
}

const fn hotkeys(name: &'static str, arity: i16) -> Command {
    command(name, arity, Server::HotKeys)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::BARRIER))
        .tips(&[TIP_SPECIAL_REQUEST_POLICY])
}

const fn flush(name: &'static str, server: Server) -> Command {
    command(name, -1, server)
        .syntax("[ASYNC | SYNC]")
        .flags(WRITE.or(Flags::BARRIER))
        .acl(Acl::KEYSPACE.or(Acl::DANGEROUS))
        .tips(&[TIP_ALL_SHARDS, TIP_ALL_SUCCEEDED])
}

const fn replicaof(name: &'static str) -> Command {
    command(name, 3, Server::ReplicaOf)
        .syntax("<host port | NO ONE>")
        .flags(ROLE_CHANGE_FLAGS.or(Flags::NO_ASYNC_LOADING))
}

/// The flags of commands that change the node's replication role. Commands that turn a connection into a replication
/// link use `SYNC_FLAGS` instead.
const ROLE_CHANGE_FLAGS: Flags = Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::STALE).or(Flags::BARRIER);
const SYNC_FLAGS: Flags = SAVE_FLAGS.or(Flags::NO_MULTI);

/// The flags of commands that start writing files.
const SAVE_FLAGS: Flags = Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_ASYNC_LOADING).or(Flags::BARRIER);

const COMPLEXITY_BY_USERS: &str = "O(N) where N is the number of users.";
const COMPLEXITY_BY_RULES: &str = "O(N) where N is the number of rules.";
const COMPLEXITY_BY_NAMES: &str = "O(N) where N is the number of names given.";
const COMPLEXITY_BY_ARGUMENTS: &str = "O(N) where N is the number of arguments of the command.";
const COMPLEXITY_BY_PARAMETERS: &str = "O(N) where N is the number of parameters given.";
const COMPLEXITY_DEPENDS_ON_MEMORY: &str = "Depends on how much memory is allocated; can be slow.";

pub(super) const COMMANDS: &[Command] = &[
    container("acl")
        .about("6.0.0", COMPLEXITY_DEPENDS_ON_SUBCOMMAND, "Commands about users and their permissions.")
        .subcommands(ACL),
    introspection("command", -1)
        .about("2.8.13", "O(N) where N is the number of commands.", "Describes all commands.")
        .tips(&[TIP_NONDETERMINISTIC_ORDER])
        .subcommands(COMMAND),
    container("commandlog")
        .about(
            "8.1.0",
            COMPLEXITY_DEPENDS_ON_SUBCOMMAND,
            "Commands about the logs of slow commands, large requests and large replies.",
        )
        .subcommands(COMMANDLOG),
    container("config")
        .about("2.0.0", COMPLEXITY_DEPENDS_ON_SUBCOMMAND, "Commands about configuration parameters.")
        .subcommands(CONFIG),
    command("bgrewriteaof", 1, Server::BgRewriteAof)
        .about("1.0.0", COMPLEXITY_O1, "Rewrites the append-only file in the background.")
        .flags(SAVE_FLAGS),
    command("bgsave", -1, Server::BgSave)
        .about("1.0.0", COMPLEXITY_O1, "Saves a snapshot in the background, or cancels that.")
        .syntax("[SCHEDULE | CANCEL]")
        .flags(SAVE_FLAGS),
    command("dbsize", 1, Server::DbSize)
        .about("1.0.0", COMPLEXITY_O1, "Counts the keys of the database.")
        .flags(READ_FAST.or(Flags::BARRIER))
        .acl(Acl::KEYSPACE)
        .tips(&[TIP_ALL_SHARDS, TIP_SUM_REPLIES]),
    command("debug", -2, Server::Debug)
        .about("1.0.0", COMPLEXITY_DEPENDS_ON_SUBCOMMAND, "Commands for tests and for developers of the server.")
        .flags(ADMIN.or(Flags::BARRIER).or(Flags::SYSCMD)),
    command("failover", -1, Server::Failover)
        .about("6.2.0", COMPLEXITY_O1, "Hands the primary role over to a replica.")
        .syntax("[TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]")
        .flags(ROLE_CHANGE_FLAGS),
    flush("flushall", Server::FlushAll).about(
        "1.0.0",
        "O(N) where N is the number of keys in all databases.",
        "Deletes the keys of all databases.",
    ),
    flush("flushdb", Server::FlushDb).about(
        "1.0.0",
        "O(N) where N is the number of keys in the database.",
        "Deletes the keys of the database.",
    ),
    container("group")
        .about("8.8.0", COMPLEXITY_DEPENDS_ON_SUBCOMMAND, "Commands about the group that this node is a member of.")
        .subcommands(GROUP),
    container("hotkeys")
        .about(
            "8.6.0",
            COMPLEXITY_DEPENDS_ON_SUBCOMMAND,
            "Commands about the keys that take the most time and traffic.",
        )
        .subcommands(HOTKEYS),
    command("info", -1, Server::Info)
        .about("1.0.0", COMPLEXITY_O1, "Returns statistics about the server, all or by section.")
        .syntax("[section [section ...]]")
        .flags(LOADING_STALE.or(Flags::BARRIER))
        .acl(Acl::DANGEROUS)
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT, TIP_ALL_SHARDS, TIP_SPECIAL_RESPONSE_POLICY]),
    command("lastsave", 1, Server::LastSave)
        .about("1.0.0", COMPLEXITY_O1, "Returns the Unix time of the last successful save.")
        .flags(LOADING_STALE.or(Flags::FAST).or(Flags::BARRIER))
        .acl(Acl::ADMIN.or(Acl::DANGEROUS))
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    container("latency")
        .about("2.8.13", COMPLEXITY_DEPENDS_ON_SUBCOMMAND, "Commands about latency and its peaks.")
        .subcommands(LATENCY),
    command("lolwut", -1, Server::Lolwut)
        .about("5.0.0", "", "Shows the version of the server, with a picture.")
        .syntax("[VERSION version]")
        .flags(READ_FAST),
    container("memory")
        .about("4.0.0", COMPLEXITY_DEPENDS_ON_SUBCOMMAND, "Commands about the use of memory.")
        .subcommands(MEMORY),
    container("module").about("4.0.0", COMPLEXITY_DEPENDS_ON_SUBCOMMAND, "Commands about modules.").subcommands(MODULE),
    command("monitor", 1, Server::Monitor)
        .about("1.0.0", "", "Shows every command that the server executes from now on.")
        .flags(ADMIN.or(Flags::BARRIER)),
    command("psync", -3, Server::Psync)
        .about("2.8.0", "", "Starts replication on this connection, resuming from an offset.")
        .syntax("replicationid offset")
        .flags(SYNC_FLAGS),
    command("replconf", -1, Server::ReplConf)
        .about("3.0.0", COMPLEXITY_O1, "An internal command with which a replica configures its link.")
        .flags(ADMIN.or(Flags::ALLOW_BUSY).or(Flags::BARRIER)),
    replicaof("replicaof").about("5.0.0", COMPLEXITY_O1, "Makes the server a replica of another, or a primary."),
    command("role", 1, Server::Role)
        .about("2.8.12", COMPLEXITY_O1, "Returns the role of the server in replication.")
        .flags(NOSCRIPT_LOADING_STALE.or(Flags::FAST).or(Flags::BARRIER))
        .acl(Acl::ADMIN.or(Acl::DANGEROUS)),
    command("save", 1, Server::Save)
        .about("1.0.0", "O(N) where N is the number of keys.", "Saves a snapshot and replies when it is complete.")
        .flags(SYNC_FLAGS),
    command("shutdown", -1, Server::Shutdown)
        .about("1.0.0", "O(N) when saving, where N is the number of keys; otherwise O(1).", "Shuts down the server.")
        .syntax("[NOSAVE | SAVE] [NOW] [FORCE] [ABORT] [SAFE] [FAILOVER]")
        .flags(ADMIN.or(Flags::NO_MULTI).or(Flags::ALLOW_BUSY).or(Flags::BARRIER)),
    replicaof("slaveof")
        .about("1.0.0", COMPLEXITY_O1, "Makes the server a replica of another, or a primary.")
        .deprecated("5.0.0", "`REPLICAOF`"),
    container("slowlog")
        .about("2.2.12", COMPLEXITY_DEPENDS_ON_SUBCOMMAND, "Commands about the log of slow commands.")
        .subcommands(SLOWLOG),
    command("swapdb", 3, Server::SwapDb)
        .about(
            "4.0.0",
            "O(N) where N is the number of clients that watch or wait for keys of the databases.",
            "Exchanges two databases.",
        )
        .syntax("index1 index2")
        .flags(WRITE_FAST.or(Flags::BARRIER))
        .acl(Acl::KEYSPACE.or(Acl::DANGEROUS)),
    command("sync", 1, Server::Psync)
        .about("1.0.0", "", "Starts replication on this connection with a full sync.")
        .flags(SYNC_FLAGS),
    command("time", 1, Server::Time)
        .about("2.6.0", COMPLEXITY_O1, "Returns the time of the server.")
        .flags(LOADING_STALE.or(Flags::FAST))
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
];

const ACL: &[Command] = &[
    acl("cat", -2)
        .about("6.0.0", "O(N) where N is the number of commands.", "Lists the categories, or the commands of one.")
        .syntax("[category]"),
    acl_admin("deluser", -3)
        .about("6.0.0", COMPLEXITY_BY_NAMES, "Removes users and closes their connections.")
        .syntax("username [username ...]")
        .tips(&[TIP_ALL_NODES, TIP_ALL_SUCCEEDED]),
    acl_admin("dryrun", -4)
        .about("7.0.0", COMPLEXITY_BY_RULES, "Returns whether a user may run a command, without running it.")
        .syntax("username command [arg [arg ...]]"),
    acl("genpass", -2).about("6.0.0", COMPLEXITY_O1, "Returns a random password.").syntax("[bits]"),
    acl_admin("getuser", 3).about("6.0.0", COMPLEXITY_BY_RULES, "Describes a user.").syntax("username"),
    acl_admin("list", 2).about("6.0.0", COMPLEXITY_BY_USERS, "Returns all users as lines of an ACL file."),
    acl_admin("load", 2).about("6.0.0", COMPLEXITY_BY_USERS, "Reloads all users from the ACL file."),
    acl_admin("log", -2)
        .about("6.0.0", "O(N) where N is the number of entries.", "Returns or clears the log of recent denials.")
        .syntax("[count | RESET]"),
    acl_admin("save", 2)
        .about("6.0.0", COMPLEXITY_BY_USERS, "Writes all users to the ACL file.")
        .tips(&[TIP_ALL_NODES, TIP_ALL_SUCCEEDED]),
    acl_admin("setuser", -3)
        .about("6.0.0", COMPLEXITY_BY_RULES, "Applies rules to a user, creating the user if needed.")
        .syntax("username [rule [rule ...]]")
        .tips(&[TIP_ALL_NODES, TIP_ALL_SUCCEEDED]),
    acl_admin("users", 2).about("6.0.0", COMPLEXITY_BY_USERS, "Returns the names of all users."),
    acl("whoami", 2).about("6.0.0", COMPLEXITY_O1, "Returns the name of the connection's user."),
    help(Group::Server, Handler::Server(Server::Acl), "6.0.0"),
];

const COMMAND: &[Command] = &[
    introspection("count", 2).about("2.8.13", COMPLEXITY_O1, "Counts the commands."),
    introspection("docs", -2)
        .about("7.0.0", COMPLEXITY_BY_NAMES, "Returns the documentation of all or the named commands.")
        .syntax("[command-name [command-name ...]]")
        .tips(&[TIP_NONDETERMINISTIC_ORDER]),
    introspection("getkeys", -3)
        .about("2.8.13", COMPLEXITY_BY_ARGUMENTS, "Returns the keys in a command line.")
        .syntax("command [arg [arg ...]]"),
    introspection("getkeysandflags", -3)
        .about("7.0.0", COMPLEXITY_BY_ARGUMENTS, "Returns the keys in a command line and their access flags.")
        .syntax("command [arg [arg ...]]"),
    introspection("info", -2)
        .about("2.8.13", COMPLEXITY_BY_NAMES, "Describes all or the named commands.")
        .syntax("[command-name [command-name ...]]")
        .tips(&[TIP_NONDETERMINISTIC_ORDER]),
    introspection("list", -2)
        .about(
            "7.0.0",
            "O(N) where N is the number of commands.",
            "Returns the names of all commands, or those that pass a filter.",
        )
        .syntax("[FILTERBY <MODULE module-name | ACLCAT category | PATTERN pattern>]")
        .tips(&[TIP_NONDETERMINISTIC_ORDER]),
    help(Group::Server, Handler::Server(Server::Command), "5.0.0").acl(Acl::CONNECTION),
];

const COMMANDLOG: &[Command] = &[
    commandlog("get", 4)
        .about("8.1.0", "O(N) where N is the number of entries.", "Returns the latest entries of a log; -1 for all.")
        .syntax("count <SLOW | LARGE-REQUEST | LARGE-REPLY>")
        .tips(&[TIP_ALL_NODES, TIP_NONDETERMINISTIC_OUTPUT]),
    commandlog("len", 3)
        .about("8.1.0", "O(N) where N is the number of entries.", "Counts the entries of a log.")
        .syntax("<SLOW | LARGE-REQUEST | LARGE-REPLY>")
        .tips(&[TIP_ALL_NODES, TIP_SUM_REPLIES, TIP_NONDETERMINISTIC_OUTPUT]),
    commandlog("reset", 3)
        .about("8.1.0", "O(N) where N is the number of entries.", "Empties a log.")
        .syntax("<SLOW | LARGE-REQUEST | LARGE-REPLY>")
        .tips(&[TIP_ALL_NODES, TIP_ALL_SUCCEEDED]),
    help(Group::Server, Handler::Server(Server::CommandLog), "8.1.0"),
];

const CONFIG: &[Command] = &[
    config("get", -3)
        .about("2.0.0", COMPLEXITY_BY_PARAMETERS, "Returns the parameters that match the patterns, with their values.")
        .syntax("parameter [parameter ...]"),
    config("resetstat", 2)
        .about("2.0.0", COMPLEXITY_O1, "Sets the counters that INFO shows to zero.")
        .tips(&[TIP_ALL_NODES, TIP_ALL_SUCCEEDED]),
    config("rewrite", 2)
        .about("2.8.0", COMPLEXITY_O1, "Writes the current configuration to the configuration file.")
        .tips(&[TIP_ALL_NODES, TIP_ALL_SUCCEEDED]),
    config("set", -4)
        .about("2.0.0", COMPLEXITY_BY_PARAMETERS, "Changes parameters of the running server.")
        .syntax("parameter value [parameter value ...]")
        .tips(&[TIP_ALL_NODES, TIP_ALL_SUCCEEDED]),
    help(Group::Server, Handler::Server(Server::Config), "5.0.0"),
];

/// GROUP is Basalt's own. Clients read `since` as a Redis version, so it names the latest one that Basalt follows.
const GROUP: &[Command] = &[
    group("add", 3)
        .about("8.8.0", COMPLEXITY_O1, "Adds a member, which votes once it has caught up.")
        .syntax("host:port"),
    group("form", 2).about("8.8.0", COMPLEXITY_O1, "Forms the group from replicas of an outside primary."),
    group("recover", -2)
        .about(
            "8.8.0",
            COMPLEXITY_O1,
            "Says what a group without a majority may lose, or continues with this member's data.",
        )
        .syntax("[FORCE]"),
    group("remove", 3).about("8.8.0", COMPLEXITY_O1, "Removes a member.").syntax("host:port"),
    group("replace", 4)
        .about("8.8.0", COMPLEXITY_O1, "Adds a member, and removes another once the new one has caught up.")
        .syntax("old-host:port new-host:port"),
    group("status", 2).about("8.8.0", COMPLEXITY_O1, "Returns the state of the group and of each member."),
    group("verify", -2)
        .about("8.8.0", "O(N) where N is the size of the data.", "Compares the data of all members at one offset.")
        .syntax("[TIMEOUT milliseconds]"),
    help(Group::Server, Handler::Server(Server::Group), "8.8.0"),
];

const HOTKEYS: &[Command] = &[
    hotkeys("get", 2)
        .about("8.6.0", "O(N) where N is the number of shards.", "Returns the hottest keys by each metric.")
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT, TIP_SPECIAL_REQUEST_POLICY, TIP_SPECIAL_RESPONSE_POLICY]),
    hotkeys("reset", 2).about("8.6.0", COMPLEXITY_O1, "Frees the results, once tracking has stopped."),
    hotkeys("start", -2)
        .about("8.6.0", COMPLEXITY_O1, "Starts tracking keys by CPU time, network traffic or both.")
        .syntax(
            "METRICS <count [CPU] [NET]> [COUNT k] [DURATION seconds] [SAMPLE ratio] [SLOTS <count slot [slot ...]>] [BACKGROUND]",
        ),
    hotkeys("stop", 2).about("8.6.0", COMPLEXITY_O1, "Ends tracking, and keeps the results."),
    help(Group::Server, Handler::Server(Server::HotKeys), "8.6.1"),
];

const LATENCY: &[Command] = &[
    latency("doctor", 2).about("2.8.13", COMPLEXITY_O1, "Explains the recorded latency peaks in words."),
    latency("graph", 3).about("2.8.13", COMPLEXITY_O1, "Draws the latency peaks of an event.").syntax("event"),
    latency("histogram", -2)
        .about(
            "7.0.0",
            "O(N) where N is the number of commands shown.",
            "Returns how the latencies of commands are distributed.",
        )
        .syntax("[command [command ...]]"),
    latency("history", 3).about("2.8.13", COMPLEXITY_O1, "Returns the latency peaks of an event.").syntax("event"),
    latency("latest", 2).about("2.8.13", COMPLEXITY_O1, "Returns the last latency peak of every event."),
    latency("reset", -2)
        .about("2.8.13", COMPLEXITY_O1, "Forgets the latency peaks of all or the named events.")
        .syntax("[event [event ...]]")
        .tips(&[TIP_ALL_NODES, TIP_SUM_REPLIES]),
    help(Group::Server, Handler::Server(Server::Latency), "2.8.13"),
];

const MEMORY: &[Command] = &[
    memory("doctor", 2).about("4.0.0", COMPLEXITY_O1, "Explains the use of memory in words."),
    memory("malloc-stats", 2).about("4.0.0", COMPLEXITY_DEPENDS_ON_MEMORY, "Returns the statistics of the allocator."),
    memory("prefixes", -2)
        .flags(Flags::NOSCRIPT.or(Flags::NO_MULTI).or(Flags::SKIP_SLOWLOG))
        .acl(Acl::KEYSPACE.or(Acl::DANGEROUS))
        .about(
            "8.8.0",
            "O(N) where N is the number of keys.",
            "Returns the memory by key prefix, and the largest keys.",
        )
        .syntax("[STEP]"),
    memory("purge", 2)
        .about("4.0.0", COMPLEXITY_DEPENDS_ON_MEMORY, "Gives unused memory back to the system.")
        .tips(&[TIP_ALL_SHARDS, TIP_ALL_SUCCEEDED]),
    memory("stats", 2).about("4.0.0", COMPLEXITY_O1, "Returns what the memory is used for."),
    Command::new("usage", -3, Group::Server, Handler::Data(generic::memory_usage))
        .about("4.0.0", "O(N) where N is the number of samples.", "Returns the bytes that a key and its value take.")
        .syntax("key [SAMPLES count]")
        .flags(READ)
        .keys(&[KeySpec::one(2, RO)]),
    help(Group::Server, Handler::Server(Server::Memory), "4.0.0"),
];

const MODULES_UNSUPPORTED_SUMMARY: &str = "Fails, since modules can be neither loaded nor unloaded.";

const fn module_change_subcommand(name: &'static str, arity: i16) -> Command {
    command(name, arity, Server::Modules)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_ASYNC_LOADING).or(Flags::BARRIER))
}

const MODULE: &[Command] = &[
    command("list", 2, Server::Modules)
        .about("4.0.0", "O(N) where N is the number of modules.", "Returns the modules whose commands are built in.")
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::BARRIER))
        .tips(&[TIP_NONDETERMINISTIC_ORDER]),
    module_change_subcommand("load", -3)
        .about("4.0.0", COMPLEXITY_O1, MODULES_UNSUPPORTED_SUMMARY)
        .syntax("path [arg [arg ...]]"),
    module_change_subcommand("loadex", -3)
        .about("7.0.0", COMPLEXITY_O1, MODULES_UNSUPPORTED_SUMMARY)
        .syntax("path [CONFIG name value [CONFIG name value ...]] [ARGS args [args ...]]"),
    module_change_subcommand("unload", 3).about("4.0.0", COMPLEXITY_O1, MODULES_UNSUPPORTED_SUMMARY).syntax("name"),
    help(Group::Server, Handler::Server(Server::Modules), "5.0.0"),
];

const SLOWLOG: &[Command] = &[
    slowlog("get", -2)
        .about("2.2.12", "O(N) where N is the number of entries returned.", "Returns the latest slow commands.")
        .syntax("[count]")
        .tips(&[TIP_ALL_NODES, TIP_NONDETERMINISTIC_OUTPUT]),
    slowlog("len", 2).about("2.2.12", COMPLEXITY_O1, "Counts the entries of the slow log.").tips(&[
        TIP_ALL_NODES,
        TIP_SUM_REPLIES,
        TIP_NONDETERMINISTIC_OUTPUT,
    ]),
    slowlog("reset", 2)
        .about("2.2.12", "O(N) where N is the number of entries.", "Empties the slow log.")
        .tips(&[TIP_ALL_NODES, TIP_ALL_SUCCEEDED]),
    help(Group::Server, Handler::Server(Server::SlowLog), "6.2.0"),
];
