//! Command table entries for the connection commands.

use super::*;

const fn command(name: &'static str, arity: i16, server: Server) -> Command {
    Command::new(name, arity, Group::Connection, Handler::Server(server)).acl(Acl::CONNECTION)
}

const fn client(name: &'static str, arity: i16) -> Command {
    command(name, arity, Server::Client).flags(NOSCRIPT_LOADING_STALE.or(Flags::BARRIER))
}

/// The flags of the commands that a client may send before it has authenticated.
const PRE_AUTH_FLAGS: Flags =
    NOSCRIPT_LOADING_STALE.or(Flags::FAST).or(Flags::NO_AUTH).or(Flags::ALLOW_BUSY).or(Flags::BARRIER);

const COMPLEXITY_BY_CLIENTS: &str = "O(N) where N is the number of connections.";

pub(super) const COMMANDS: &[Command] = &[
    command("auth", -2, Server::Auth)
        .about("1.0.0", "O(N) where N is the number of passwords of the user.", "Authenticates the connection.")
        .syntax("[username] password")
        .flags(PRE_AUTH_FLAGS),
    Command::new("client", -2, Group::Connection, Handler::Container)
        .about("2.4.0", COMPLEXITY_DEPENDS_ON_SUBCOMMAND, "Commands about client connections.")
        .subcommands(CLIENT),
    command("echo", 2, Server::Echo)
        .about("1.0.0", COMPLEXITY_O1, "Returns its argument.")
        .syntax("message")
        .flags(LOADING_STALE.or(Flags::FAST)),
    command("hello", -1, Server::Hello)
        .about(
            "6.0.0",
            COMPLEXITY_O1,
            "Chooses the protocol version, optionally authenticates, and describes the server.",
        )
        .syntax("[protover [AUTH username password] [SETNAME clientname]]")
        .flags(PRE_AUTH_FLAGS),
    command("ping", -1, Server::Ping)
        .about("1.0.0", COMPLEXITY_O1, "Answers PONG, or its argument.")
        .syntax("[message]")
        .flags(Flags::FAST)
        .tips(&[TIP_ALL_SHARDS, TIP_ALL_SUCCEEDED]),
    command("quit", -1, Server::Quit)
        .about("1.0.0", COMPLEXITY_O1, "Closes the connection.")
        .flags(PRE_AUTH_FLAGS)
        .deprecated("7.2.0", "just closing the connection"),
    command("reset", 1, Server::Reset)
        .about("6.2.0", COMPLEXITY_O1, "Resets the connection to its initial state.")
        .flags(PRE_AUTH_FLAGS),
    command("select", 2, Server::Select)
        .about("1.0.0", COMPLEXITY_O1, "Changes the database of the connection.")
        .syntax("index")
        .flags(LOADING_STALE.or(Flags::FAST).or(Flags::BARRIER)),
];

const CLIENT: &[Command] = &[
    client("caching", 3)
        .about("6.0.0", COMPLEXITY_O1, "Overrides whether the keys of the next command are tracked.")
        .syntax("<YES | NO>"),
    client("capa", -3)
        .about(
            "8.0.0",
            COMPLEXITY_O1,
            "Declares client capabilities. With redirect, a replica redirects it to the primary.",
        )
        .syntax("capability [capability ...]")
        .flags(Flags::ALLOW_BUSY),
    client("getname", 2).about("2.6.9", COMPLEXITY_O1, "Returns the name of this connection."),
    client("getredir", 2).about(
        "6.0.0",
        COMPLEXITY_O1,
        "Returns the ID of the client that receives this connection's invalidation messages.",
    ),
    client("id", 2).about("5.0.0", COMPLEXITY_O1, "Returns the ID of this connection."),
    client("import-source", 3)
        .about("8.1.0", COMPLEXITY_O1, "Lets this connection see expired keys while the server is in import mode.")
        .syntax("<ON | OFF>"),
    client("info", 2).about("6.2.0", COMPLEXITY_O1, "Describes this connection.").tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    client("kill", -3)
        .about("2.4.0", COMPLEXITY_BY_CLIENTS, "Closes the connections that match an address or all of the filters.")
        .syntax(
            "<ip:port | <[ID client-id [client-id ...]] | \
             [TYPE <NORMAL | MASTER | PRIMARY | SLAVE | REPLICA | PUBSUB>] | [USER username] | [ADDR ip:port] | \
             [LADDR ip:port] | [SKIPME <YES | NO>] | [MAXAGE maxage] | [IDLE idle] | [NAME name] | [FLAGS flags] | \
             [LIB-NAME lib-name] | [LIB-VER lib-ver] | [DB db] | [CAPA capa] | [IP ip] | \
             [NOT-ID client-id [client-id ...]] | [NOT-TYPE <NORMAL | MASTER | PRIMARY | SLAVE | REPLICA | PUBSUB>] \
             | [NOT-USER username] | [NOT-ADDR ip:port] | [NOT-LADDR ip:port] | [NOT-NAME name] | [NOT-FLAGS flags] \
             | [NOT-LIB-NAME lib-name] | [NOT-LIB-VER lib-ver] | [NOT-DB db] | [NOT-CAPA capa] | [NOT-IP ip]> ...>",
        )
        .flags(Flags::ADMIN),
    client("list", -2)
        .about("2.4.0", COMPLEXITY_BY_CLIENTS, "Describes all connections, or those that match all of the filters.")
        .syntax(
            "[ID client-id [client-id ...]] [TYPE <NORMAL | MASTER | PRIMARY | SLAVE | REPLICA | PUBSUB>] \
             [USER username] [ADDR ip:port] [LADDR ip:port] [SKIPME <YES | NO>] [MAXAGE maxage] [IDLE idle] \
             [NAME name] [FLAGS flags] [LIB-NAME lib-name] [LIB-VER lib-ver] [DB db] [CAPA capa] [IP ip] \
             [NOT-ID client-id [client-id ...]] [NOT-TYPE <NORMAL | MASTER | PRIMARY | SLAVE | REPLICA | PUBSUB>] \
             [NOT-USER username] [NOT-ADDR ip:port] [NOT-LADDR ip:port] [NOT-NAME name] [NOT-FLAGS flags] \
             [NOT-LIB-NAME lib-name] [NOT-LIB-VER lib-ver] [NOT-DB db] [NOT-CAPA capa] [NOT-IP ip]",
        )
        .flags(Flags::ADMIN)
        .tips(&[TIP_NONDETERMINISTIC_OUTPUT]),
    client("maint_notifications", -3)
        .about("8.0.0", COMPLEXITY_O1, "Asks for a notice before a planned event closes this connection.")
        .syntax("<ON | OFF> [MOVING-ENDPOINT-TYPE type]")
        // Libraries send it unasked, so it needs no permission. Notices need HELLO, and with that a login.
        .flags(Flags::NO_AUTH),
    client("no-evict", 3)
        .about("7.0.0", COMPLEXITY_O1, "Exempts this connection from being closed to save memory.")
        .syntax("<ON | OFF>")
        .flags(Flags::ADMIN),
    client("no-touch", 3)
        .about("7.2.0", COMPLEXITY_O1, "Chooses whether the commands of this connection count as use of their keys.")
        .syntax("<ON | OFF>"),
    client("pause", -3)
        .about(
            "3.0.0",
            COMPLEXITY_O1,
            "Suspends all commands, or only writes, of all clients for a number of milliseconds.",
        )
        .syntax("timeout [WRITE | ALL]")
        .flags(Flags::ADMIN),
    client("reply", 3)
        .about("3.2.0", COMPLEXITY_O1, "Chooses whether this connection gets replies.")
        .syntax("<ON | OFF | SKIP>"),
    client("setinfo", 4)
        .about("7.2.0", COMPLEXITY_O1, "Sets the name or version of the client library.")
        .syntax("<LIB-NAME libname | LIB-VER libver>")
        .tips(&[TIP_ALL_NODES, TIP_ALL_SUCCEEDED]),
    client("setname", 3)
        .about("2.6.9", COMPLEXITY_O1, "Names this connection.")
        .syntax("connection-name")
        .tips(&[TIP_ALL_NODES, TIP_ALL_SUCCEEDED]),
    client("tracking", -3)
        .about(
            "6.0.0",
            "O(1). Some options may introduce additional complexity.",
            "Switches messages about changed keys on or off, for clients that cache values.",
        )
        .syntax(
            "<ON | OFF> [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
        ),
    client("trackinginfo", 2).about("6.2.0", COMPLEXITY_O1, "Describes the tracking of this connection's keys."),
    client("unblock", -3)
        .about(
            "5.0.0",
            "O(log N) where N is the number of connections.",
            "Unblocks a connection that is in a blocking command.",
        )
        .syntax("client-id [TIMEOUT | ERROR]")
        .flags(Flags::ADMIN),
    client("unpause", 2)
        .about("6.2.0", "O(N) where N is the number of paused clients.", "Ends a pause of the clients.")
        .flags(Flags::ADMIN),
    help(Group::Connection, Handler::Server(Server::Client), "5.0.0").acl(Acl::CONNECTION),
];
