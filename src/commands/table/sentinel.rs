//! Command table entries for the Sentinel commands.

use super::*;

const fn command(name: &'static str, arity: i16) -> Command {
    Command::new(name, arity, Group::Sentinel, Handler::Server(Server::Sentinel)).flags(ADMIN.or(Flags::BARRIER))
}

const fn primary_subcommand(name: &'static str) -> Command {
    command(name, 3).syntax("primary-name")
}

const COMPLEXITY_BY_PRIMARIES: &str = "O(N) where N is the number of primaries.";
const COMPLEXITY_BY_REPLICAS: &str = "O(N) where N is the number of replicas.";
const MASTER_DEPRECATED_SINCE: &str = "8.0.0";

/// Available only in Sentinel mode.
pub(super) const COMMANDS: &[Command] = &[Command::new("sentinel", -2, Group::Sentinel, Handler::Container)
    .about("2.8.4", COMPLEXITY_DEPENDS_ON_SUBCOMMAND, "Commands about the groups that a Sentinel watches.")
    .subcommands(SENTINEL)];

const SENTINEL: &[Command] = &[
    primary_subcommand("ckquorum").about(
        "2.8.4",
        COMPLEXITY_O1,
        "Checks whether enough Sentinels are reachable for a failover.",
    ),
    command("config", -4)
        .about("6.2.0", "O(N) where N is the number of parameters.", "Shows or changes the global Sentinel settings.")
        .syntax("<GET parameter [parameter ...] | SET parameter value [parameter value ...]>"),
    command("debug", -2)
        .about("7.0.0", "O(N) where N is the number of parameters.", "Shows or changes the timing parameters.")
        .syntax("[parameter value [parameter value ...]]"),
    command("failover", -3)
        .about("2.8.4", COMPLEXITY_O1, "Starts a failover without the agreement of other Sentinels.")
        .syntax("primary-name [COORDINATED | FORCE]"),
    command("flushconfig", 2).about("2.8.4", COMPLEXITY_O1, "Rewrites the configuration file."),
    primary_subcommand("get-master-addr-by-name")
        .about("2.8.4", COMPLEXITY_O1, "Returns the address of the named primary.")
        .deprecated(MASTER_DEPRECATED_SINCE, "`SENTINEL GET-PRIMARY-ADDR-BY-NAME`"),
    primary_subcommand("get-primary-addr-by-name").about(
        "8.0.0",
        COMPLEXITY_O1,
        "Returns the address of the named primary.",
    ),
    command("info-cache", -3)
        .about("3.2.0", "O(N) where N is the number of instances.", "Returns the cached INFO replies of nodes.")
        .syntax("primary-name [primary-name ...]"),
    is_down_by_addr_subcommand("is-master-down-by-addr", "2.8.4")
        .deprecated(MASTER_DEPRECATED_SINCE, "`SENTINEL IS-PRIMARY-DOWN-BY-ADDR`"),
    is_down_by_addr_subcommand("is-primary-down-by-addr", "8.0.0"),
    primary_subcommand("master")
        .about("2.8.4", COMPLEXITY_O1, "Returns the state of a primary.")
        .deprecated(MASTER_DEPRECATED_SINCE, "`SENTINEL PRIMARY`"),
    command("masters", 2)
        .about("2.8.4", COMPLEXITY_BY_PRIMARIES, "Returns the state of all primaries.")
        .deprecated(MASTER_DEPRECATED_SINCE, "`SENTINEL PRIMARIES`"),
    command("monitor", 6).about("2.8.4", COMPLEXITY_O1, "Watches another primary.").syntax("name ip port quorum"),
    command("myid", 2).about("6.2.0", COMPLEXITY_O1, "Returns the ID of this Sentinel."),
    command("pending-scripts", 2).about("2.8.4", COMPLEXITY_O1, "Returns the scripts that run or wait."),
    command("primaries", 2).about("8.0.0", COMPLEXITY_BY_PRIMARIES, "Returns the state of all primaries."),
    primary_subcommand("primary").about("8.0.0", COMPLEXITY_O1, "Returns the state of a primary."),
    primary_subcommand("remove").about("2.8.4", COMPLEXITY_O1, "Stops monitoring a primary."),
    primary_subcommand("replicas").about("5.0.0", COMPLEXITY_BY_REPLICAS, "Returns the state of a primary's replicas."),
    command("reset", 3)
        .about("2.8.4", COMPLEXITY_BY_PRIMARIES, "Forgets replicas and Sentinels of primaries, and rediscovers them.")
        .syntax("pattern"),
    primary_subcommand("sentinels").about(
        "2.8.4",
        "O(N) where N is the number of Sentinels.",
        "Returns the state of the other Sentinels of a primary.",
    ),
    command("set", -5)
        .about("2.8.4", COMPLEXITY_O1, "Changes how a primary is watched.")
        .syntax("primary-name option value [option value ...]"),
    command("simulate-failure", -3)
        .about("3.2.0", COMPLEXITY_O1, "Makes this Sentinel crash in its next failover.")
        .syntax("[CRASH-AFTER-ELECTION] [CRASH-AFTER-PROMOTION] [HELP]"),
    primary_subcommand("slaves")
        .about("2.8.0", COMPLEXITY_BY_REPLICAS, "Returns the state of a primary's replicas.")
        .deprecated("5.0.0", "`SENTINEL REPLICAS`"),
    help(Group::Sentinel, Handler::Server(Server::Sentinel), "6.2.0"),
];

const fn is_down_by_addr_subcommand(name: &'static str, since: &'static str) -> Command {
    command(name, 6)
        .about(since, COMPLEXITY_O1, "Reports to another Sentinel whether a primary seems down, and votes.")
        .syntax("ip port current-epoch runid")
}
