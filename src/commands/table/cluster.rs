//! Command table entries for the cluster commands.

use super::*;

const fn cluster(name: &'static str, arity: i16) -> Command {
    Command::new(name, arity, Group::Cluster, Handler::Server(Server::Cluster)).flags(Flags::STALE.or(Flags::BARRIER))
}

const fn admin(name: &'static str, arity: i16) -> Command {
    cluster(name, arity).flags(Flags::ADMIN)
}

/// Returns the entry of a CLUSTER subcommand that changes the table of cluster nodes.
const fn change(name: &'static str, arity: i16) -> Command {
    admin(name, arity).flags(Flags::NO_ASYNC_LOADING)
}

const fn migration(name: &'static str, arity: i16) -> Command {
    Command::new(name, arity, Group::Cluster, Handler::Server(Server::SlotMigration))
        .flags(Flags::STALE.or(Flags::BARRIER).or(Flags::ADMIN).or(Flags::NO_ASYNC_LOADING).or(Flags::NOSCRIPT))
}

const fn read_mode_command(name: &'static str) -> Command {
    Command::new(name, 1, Group::Cluster, Handler::Server(Server::Client))
        .flags(LOADING_STALE.or(Flags::FAST).or(Flags::BARRIER))
        .acl(Acl::CONNECTION)
}

const SLOT_RANGES: &str = "start-slot end-slot [start-slot end-slot ...]";
const COMPLEXITY_BY_SLOTS: &str = "O(N) where N is the number of slots.";
const COMPLEXITY_BY_JOBS: &str = "O(N) where N is the number of migrations.";
const COMPLEXITY_BY_NODES: &str = "O(N) where N is the number of nodes.";

pub(super) const COMMANDS: &[Command] = &[
    Command::new("asking", 1, Group::Cluster, Handler::Server(Server::Client))
        .flags(Flags::FAST.or(Flags::BARRIER))
        .acl(Acl::CONNECTION)
        .about("3.0.0", COMPLEXITY_O1, "Allows the next command to use a hash slot that this node is importing."),
    Command::new("cluster", -2, Group::Cluster, Handler::Container)
        .about("3.0.0", COMPLEXITY_DEPENDS_ON_SUBCOMMAND, "Commands about hash slots and the nodes that serve them.")
        .subcommands(&[
            change("addslots", -3)
                .about("3.0.0", COMPLEXITY_BY_SLOTS, "Assigns hash slots to this node.")
                .syntax("slot [slot ...]"),
            change("addslotsrange", -4)
                .about("7.0.0", COMPLEXITY_BY_SLOTS, "Assigns ranges of hash slots to this node.")
                .syntax(SLOT_RANGES),
            change("bumpepoch", 2)
                .about("3.0.0", COMPLEXITY_O1, "Gives this node the greatest configuration epoch.")
                .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
            migration("cancelslotmigrations", 2).about(
                "9.0.0",
                COMPLEXITY_BY_JOBS,
                "Cancels the migrations of slots from this node.",
            ),
            admin("count-failure-reports", 3)
                .about("3.0.0", COMPLEXITY_BY_NODES, "Counts the primaries that suspect a node.")
                .syntax("node-id")
                .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
            cluster("countkeysinslot", 3)
                .about("3.0.0", COMPLEXITY_O1, "Counts the keys of a hash slot.")
                .syntax("slot"),
            change("delslots", -3)
                .about("3.0.0", COMPLEXITY_BY_SLOTS, "Marks hash slots as unassigned.")
                .syntax("slot [slot ...]"),
            change("delslotsrange", -4)
                .about("7.0.0", COMPLEXITY_BY_SLOTS, "Marks ranges of hash slots as unassigned.")
                .syntax(SLOT_RANGES),
            change("failover", -2)
                .about("3.0.0", COMPLEXITY_O1, "Starts a manual failover to this replica.")
                .syntax("[FORCE | TAKEOVER]"),
            Command::new("flushslot", -3, Group::Cluster, Handler::Server(Server::Cluster))
                .flags(Flags::WRITE.or(Flags::ADMIN).or(Flags::NO_ASYNC_LOADING).or(Flags::BARRIER))
                .acl(Acl::KEYSPACE)
                .about("9.0.0", "O(N) where N is the number of keys in the slot.", "Removes all keys of a hash slot.")
                .syntax("slot [ASYNC|SYNC]"),
            change("flushslots", 2).about("3.0.0", COMPLEXITY_O1, "Gives up all hash slots of this node."),
            change("forget", 3).about("3.0.0", COMPLEXITY_O1, "Removes a node from the node table.").syntax("node-id"),
            cluster("getkeysinslot", 4)
                .about("3.0.0", "O(N) where N is the number of keys asked for.", "Returns keys of a hash slot.")
                .syntax("slot count")
                .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
            migration("getslotmigrations", 2)
                .about("9.0.0", COMPLEXITY_BY_JOBS, "Lists running and recent slot migrations.")
                .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
            migration("groups", -3)
                .flags(Flags::NO_MULTI)
                .about("8.8.0", COMPLEXITY_BY_SLOTS, "Changes the groups of a cluster of groups, or moves slots between them.")
                .syntax("<CREATE | JOIN host:port [KEEPKEYS] | MOVE group start-slot end-slot [KEEPKEYS] | CANCEL | LEAVE | REPLACE | FORGET group [WITHOUT group] [FORCE] | SIZES cursor>"),
            cluster("info", 2)
                .flags(Flags::LOADING)
                .about("3.0.0", COMPLEXITY_O1, "Describes the state of the cluster.")
                .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
            cluster("keyslot", 3)
                .about("3.0.0", "O(N) where N is the length of the key.", "Returns the hash slot of a key.")
                .syntax("key"),
            cluster("links", 2)
                .about("7.0.0", COMPLEXITY_BY_NODES, "Lists the connections of the cluster bus.")
                .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
            change("meet", -4)
                .about("3.0.0", COMPLEXITY_O1, "Introduces this node to another.")
                .syntax("ip port [cluster-bus-port]"),
            migration("migrateslots", -4)
                .about("9.0.0", COMPLEXITY_BY_SLOTS, "Moves hash slots from this node to others, atomically.")
                .syntax("SLOTSRANGE start-slot end-slot [start-slot end-slot ...] NODE node-id"),
            migration("migration", -4)
                .about("8.4.0", COMPLEXITY_BY_SLOTS, "Begins, lists or cancels atomic imports of hash slots.")
                .syntax("<IMPORT start-slot end-slot | CANCEL <ID task-id | ALL> | STATUS <ID task-id | ALL>>"),
            cluster("myid", 2).flags(Flags::LOADING).about(
                "3.0.0",
                COMPLEXITY_O1,
                "Returns the identifier of this node.",
            ),
            cluster("myshardid", 2)
                .flags(Flags::LOADING)
                .about("7.2.0", COMPLEXITY_O1, "Returns the identifier of this node's shard.")
                .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
            cluster("nodes", 2)
                .flags(Flags::LOADING)
                .about("3.0.0", COMPLEXITY_BY_NODES, "Lists the nodes in the format of the configuration file.")
                .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
            admin("replicas", 3)
                .about("5.0.0", COMPLEXITY_BY_NODES, "Lists the replicas of a primary.")
                .syntax("node-id")
                .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
            change("replicate", -3)
                .about("3.0.0", COMPLEXITY_O1, "Makes this node a replica of a primary, or of none.")
                .syntax("<node-id | NO ONE>"),
            admin("reset", -2)
                .about("3.0.0", COMPLEXITY_BY_NODES, "Forgets all other nodes and all hash slots.")
                .syntax("[HARD | SOFT]")
                .flags(Flags::NOSCRIPT),
            change("saveconfig", 2).about("3.0.0", COMPLEXITY_BY_NODES, "Writes the node table to disk."),
            change("set-config-epoch", 3)
                .about("3.0.0", COMPLEXITY_O1, "Sets the configuration epoch of a new node.")
                .syntax("config-epoch"),
            change("setslot", -4)
                .about("3.0.0", COMPLEXITY_O1, "Begins or ends the move of a hash slot.")
                .syntax("slot <IMPORTING node-id | MIGRATING node-id | NODE node-id | STABLE> [TIMEOUT timeout]"),
            cluster("shards", 2)
                .about("7.0.0", COMPLEXITY_BY_NODES, "Lists the shards with their hash slots and nodes.")
                .flags(Flags::LOADING)
                .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
            admin("slaves", 3)
                .about("3.0.0", COMPLEXITY_BY_NODES, "Lists the replicas of a primary.")
                .syntax("node-id")
                .tips(&[TIP_NONDETERMINISTIC_OUTPUT])
                .deprecated("5.0.0", "`CLUSTER REPLICAS`"),
            cluster("slot-stats", -4)
                .about(
                    "8.0.0",
                    "O(N*log(N)) where N is the number of slots.",
                    "Returns the keys and the usage of hash slots.",
                )
                .syntax("<SLOTSRANGE start-slot end-slot | ORDERBY metric [LIMIT limit] [ASC | DESC]>")
                .flags(Flags::LOADING)
                .tips(&[TIP_NONDETERMINISTIC_OUTPUT, TIP_ALL_SHARDS]),
            cluster("slots", 2)
                .about("3.0.0", COMPLEXITY_BY_NODES, "Lists the ranges of hash slots with the nodes that serve them.")
                .flags(Flags::LOADING)
                .tips(&[TIP_NONDETERMINISTIC_OUTPUT])
                .deprecated("7.0.0", "`CLUSTER SHARDS`"),
            migration("syncslots", -3)
                .about("9.0.0", COMPLEXITY_BY_SLOTS, "An internal command that nodes exchange during a slot migration.")
                .syntax("step [argument [argument ...]]")
                .flags(Flags::NO_MULTI),
            help(Group::Cluster, Handler::Server(Server::Cluster), "5.0.0"),
        ]),
    Command::new("clusterscan", -2, Group::Cluster, Handler::Server(Server::ClusterScan))
        .about(
            "9.1.0",
            "O(1) per call, O(N) for all N keys of the cluster.",
            "Iterates incrementally over the keys of all nodes.",
        )
        .syntax("cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]")
        .flags(READ.or(Flags::BARRIER))
        .acl(Acl::KEYSPACE)
        .keys(&[first(KeyAccess::NOT_KEY)])
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT, TIP_SPECIAL_REQUEST_POLICY, TIP_SPECIAL_RESPONSE_POLICY]),
    read_mode_command("readonly").about(
        "3.0.0",
        COMPLEXITY_O1,
        "Allows this connection to read from a replica without a redirect.",
    ),
    read_mode_command("readwrite").about("3.0.0", COMPLEXITY_O1, "Disables the READONLY mode of this connection."),
    Command::new("trimslots", -5, Group::Cluster, Handler::Server(Server::TrimSlots))
        .about(
            "8.4.0",
            "O(N) where N is the number of keys in the slots.",
            "Removes the keys of hash slots that this node does not serve.",
        )
        .syntax("RANGES numranges start-slot end-slot [start-slot end-slot ...]")
        .flags(Flags::WRITE.or(Flags::BARRIER).or(Flags::NOSCRIPT))
        .acl(Acl::KEYSPACE.or(Acl::DANGEROUS)),
];
