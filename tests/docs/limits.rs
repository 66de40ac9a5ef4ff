//! Generates the tables of limits from the constants in the code.

use basalt::acl::limits as acl;
use basalt::config::table;
use basalt::control::replication::replica::{apply, load};
use basalt::journal::log;
use basalt::keyspace::BACKLOG_BYTES;
use basalt::observe::hotkeys;
use basalt::persistence::aof_writer;
use basalt::resp::parser;
use basalt::runtime::limits as runtime;
use basalt::shard::limits as shard;
use basalt::tracking;

/// Formats a size in bytes, KiB or MiB.
fn bytes(count: usize) -> String {
    match count {
        _ if count.is_multiple_of(1 << 20) => format!("{} MiB", count >> 20),
        _ if count.is_multiple_of(1 << 10) => format!("{} KiB", count >> 10),
        _ => format!("{count} bytes"),
    }
}

/// A directive with its default.
fn directive(name: &str) -> String {
    let directive = table::find(name).unwrap_or_else(|| panic!("no directive {name}"));
    format!("`{name}`, default {}", directive.default)
}

fn table(rows: &[(&str, String, String)]) -> String {
    let mut text = "| what | limit | when it is reached |\n|---|---|---|\n".to_owned();
    for (what, limit, effect) in rows {
        text.push_str(&format!("| {what} | {limit} | {effect} |\n"));
    }
    text
}

/// Returns the table of limits that a node's users can reach.
pub fn of_a_node() -> String {
    let effect = str::to_owned;
    table(&[
        (
            "connections",
            directive("maxclients"),
            effect(
                "A further one is answered `ERR max number of clients reached` and closed. At start the limit of open files is raised to fit, as far as the system allows; the log says if that is not far enough.",
            ),
        ),
        (
            "messages from other nodes of a cluster that wait for the cores",
            bytes(shard::UNDELIVERED_BUS_BYTES),
            effect("Further ones are dropped until half is delivered; the log says how many."),
        ),
        (
            "links of the cluster bus",
            basalt::control::cluster::MAX_BUS_LINKS.to_string(),
            effect("Further incoming ones are closed."),
        ),
        (
            "what waits to be sent on one of them",
            effect("`cluster-link-sendbuf-limit`, or 1 GiB"),
            effect("The link is closed and made anew; published messages on it are lost."),
        ),
        (
            "time for a TLS handshake",
            format!("{} s", shard::HANDSHAKE_TIMEOUT_MS / 1000),
            effect("The connection is closed. Until then it counts for `maxclients`."),
        ),
        (
            "TLS handshakes in one tick of a core",
            format!("{} µs", runtime::HANDSHAKE_TIME_A_TICK.as_micros()),
            effect("Further ones wait until the connected clients have been served."),
        ),
        (
            "file descriptors of the process",
            effect("`ulimit -n`"),
            format!(
                "Accepting pauses for {} ms and tries again; connections wait in the backlog (`tcp-backlog`).",
                runtime::ACCEPT_PAUSE_MS
            ),
        ),
        (
            "memory",
            directive("maxmemory"),
            format!(
                "Keys are evicted by `maxmemory-policy`, some {} of a core for one command, and more beside the commands; those that need memory wait for that when it is 1 MiB above the limit. When no core has a key left that may go, commands that need memory answer `OOM command not allowed when used memory > 'maxmemory'.`",
                shard::EVICTIONS_A_COMMAND
            ),
        ),
        (
            "an argument, and so a key or a value",
            directive("proto-max-bulk-len"),
            effect(
                "`ERR Protocol error: invalid bulk length`, and the connection is closed. `APPEND` and `SETRANGE` beyond it answer `ERR string exceeds maximum allowed size (proto-max-bulk-len)`. More than 4 GiB less 1 KiB is never taken.",
            ),
        ),
        (
            "arguments of a command",
            parser::MAX_MULTIBULK.to_string(),
            effect("`ERR Protocol error: invalid multibulk length`, and the connection is closed."),
        ),
        (
            "an inline command",
            directive("proto-inline-max-size"),
            effect("`ERR Protocol error: too big inline request`, and the connection is closed."),
        ),
        (
            "before `AUTH`: arguments, and bytes of one",
            format!(
                "{}, {}",
                parser::UNAUTHENTICATED_MAX_MULTIBULK,
                bytes(parser::UNAUTHENTICATED_MAX_BULK_BYTES as usize)
            ),
            effect(
                "`ERR Protocol error: unauthenticated multibulk length` or `... bulk length`, and the connection is closed.",
            ),
        ),
        (
            "before `AUTH`: replies that are not read",
            bytes(shard::UNAUTHENTICATED_OUTPUT_BYTES),
            effect("The connection is closed; a line in the log."),
        ),
        (
            "users, rules of one, and the ACL file",
            format!("{}, {}, {}", acl::MAX_USERS, acl::MAX_RULES, bytes(acl::MAX_FILE_BYTES as usize)),
            effect("An error, and nothing changes."),
        ),
        ("a name in `ACL LOG`", bytes(acl::LOGGED_NAME_BYTES), effect("It is cut.")),
        (
            "input that is not a whole command yet",
            directive("client-query-buffer-limit"),
            effect("The connection is closed; a line in the log."),
        ),
        (
            "input of a client that has to wait",
            bytes(shard::STALLED_INPUT_BYTES),
            effect("Its socket is not read until it can go on: TCP holds the sender back."),
        ),
        (
            "replies that a client does not read",
            directive("client-output-buffer-limit"),
            effect("Beyond the limit of class `normal` the connection is closed; a line in the log."),
        ),
        (
            "the same, where that limit is off or higher",
            bytes(shard::OUTPUT_PAUSE_BYTES),
            effect("The client's further commands wait until it has read half."),
        ),
        (
            "invalidations of client-side caching on their way to a shard",
            format!("{} per tick, {} in all", bytes(tracking::MESSAGE_BYTES), bytes(tracking::INBOX_BYTES)),
            effect("Each of the clients gets one invalidation of all keys instead."),
        ),
        (
            "stream that a replica has not taken",
            effect("`client-output-buffer-limit`, class `replica`, but not below `repl-backlog-size`"),
            effect(
                "The replica is disconnected, and comes back by the backlog or a full synchronisation; a line in the log.",
            ),
        ),
        (
            "writes of all cores that the replication executor has not taken",
            bytes(log::BEHIND_BYTES),
            effect("Clients that write wait until half of it is taken."),
        ),
        (
            "writes that the append-only file has not taken",
            bytes(aof_writer::MOST_WAITING_BYTES as usize),
            effect(
                "Clients that write wait, and also while a write or a sync takes more than two seconds; a line in the log.",
            ),
        ),
        (
            "records of a snapshot that writers of one core are ahead with",
            bytes(BACKLOG_BYTES),
            effect(
                "Clients that write wait, as long as the replicas take something now and then. Beyond their output buffer limit the snapshot is given up, and asked for again.",
            ),
        ),
        (
            "a string of the primary, or a `MULTI` block in its stream",
            bytes(shard::MAX_STRING_BYTES as usize),
            effect(
                "The link ends, and in a minute everything is taken anew; a line in the log. `proto-max-bulk-len` and `client-query-buffer-limit` do not count here.",
            ),
        ),
        (
            "commands of a primary's stream that cores have not executed",
            format!("{}, {}", apply::IN_FLIGHT_UNITS, bytes(apply::IN_FLIGHT_BYTES)),
            effect("Its socket is not read until half are executed."),
        ),
        (
            "a snapshot's bytes that cores have not loaded",
            bytes(load::IN_FLIGHT_BYTES),
            effect("Its socket or file is not read until they have."),
        ),
        (
            "keys with an expiry that clients of a writable replica have written, for each core",
            shard::OWN_EXPIRIES.to_string(),
            effect(
                "Further ones do not go by themselves when their time has passed, but when a client writes to them.",
            ),
        ),
        (
            "time that a script runs in one go",
            format!("{} ms", shard::SCRIPT_SLICE.as_millis()),
            effect("It locks its keys, and the core serves others before it goes on."),
        ),
        (
            "keys of one script; its fetches from other cores; messages and events that it holds back",
            format!("{}; {}; {}", shard::SCRIPT_KEYS, shard::SCRIPT_FETCHES, bytes(shard::SCRIPT_UNTOLD_BYTES)),
            effect("It runs under the whole-node lock."),
        ),
        (
            "commands of one connection in one turn",
            shard::COMMANDS_A_TURN.to_string(),
            effect("The others of its core have their turn before it goes on."),
        ),
        (
            "command time of all heavy clients in one tick: beside light ones; alone",
            format!("{} µs; {} µs", shard::SLICE_NS / 1000, shard::LONG_SLICE_NS / 1000),
            effect(
                "The same, when the command that passes it is done. On a saturated core they get a fifth to a half of the time.",
            ),
        ),
        (
            "replies to commands of one connection in one turn",
            bytes(shard::OUTPUT_A_TURN_BYTES),
            effect("The same, when the command that passes it is done."),
        ),
        (
            "replies of one connection that other cores owe, and bytes of the commands that they answer",
            format!("{}, {}", shard::MAX_PENDING_REPLIES, bytes(shard::MAX_IN_FLIGHT_BYTES)),
            effect("Its further commands wait until half of them have come."),
        ),
        (
            "batches waiting for one core to take them",
            shard::OUTBOX_BATCHES.to_string(),
            effect("Clients that have commands for that core wait until half of them have gone."),
        ),
        ("slow log", directive("slowlog-max-len"), effect("The oldest entries go.")),
        (
            "logs of large requests and replies",
            format!(
                "{}; {}",
                directive("commandlog-large-request-max-len"),
                directive("commandlog-large-reply-max-len")
            ),
            effect("The oldest entries go."),
        ),
        (
            "keys that `HOTKEYS` counts on one core for one metric, and what it keeps of a name",
            format!("{}, {}", hotkeys::MAX_KEYS, bytes(hotkeys::MAX_KEY_BYTES)),
            effect("The lighter half is dropped. A longer name is shown shortened."),
        ),
    ])
}

/// Returns the table of resources that the runtime reserves per executor.
pub fn of_the_runtime() -> String {
    let effect = str::to_owned;
    table(&[
        (
            "submission queue entries",
            runtime::RING_ENTRIES.to_string(),
            effect(
                "The tick submits what there is with an `io_uring_enter` of its own and goes on. Counted in `ring_enters`.",
            ),
        ),
        (
            "completion queue entries",
            runtime::COMPLETION_ENTRIES.to_string(),
            effect("The kernel keeps what overflows in a list, and hands it over later, at a cost; nothing is lost."),
        ),
        (
            "receive buffers",
            format!("{} of {}", runtime::RECEIVE_BUFFERS, bytes(runtime::RECEIVE_BUFFER_BYTES)),
            format!(
                "A receive that finds none ends with `ENOBUFS`; such receives are armed again in turn, {} a tick. The bytes stay in the socket meanwhile.",
                runtime::RECEIVE_BUFFERS / 2
            ),
        ),
        (
            "epoll: buffer of a receive",
            bytes(runtime::SHARED_BUFFER_BYTES),
            effect("The socket is read again in the next tick, after the others."),
        ),
        (
            "epoll: events, and connections accepted at one listener, in a tick",
            format!("{}, {}", runtime::READY_EVENTS, runtime::ACCEPTS_A_TICK),
            effect("The next tick follows without sleep."),
        ),
        (
            "messages in one mailbox",
            runtime::MAILBOX_MESSAGES.to_string(),
            format!(
                "The rest waits in the sender's outbox, and the sender does not sleep until it is empty. From {} messages on, clients that feed it are stalled.",
                shard::OUTBOX_BATCHES + 1
            ),
        ),
        (
            "messages taken from one mailbox in a tick",
            runtime::MESSAGES_A_TICK.to_string(),
            effect("The next tick follows without sleep."),
        ),
        (
            "commands, or bytes of arguments, in one batch",
            format!("{}, {}", shard::BATCH_COMMANDS, bytes(shard::BATCH_BYTES)),
            effect("The batch is posted, and the tick begins another one."),
        ),
        (
            "pieces, and bytes, of one send",
            format!("{}, {}", runtime::SEND_PIECES, bytes(runtime::SEND_BYTES)),
            effect("The rest is sent when these have left."),
        ),
        (
            "pause of accepting",
            format!("{} ms", runtime::ACCEPT_PAUSE_MS),
            effect(
                "After an accept that failed, as it does without file descriptors; connections wait in the backlog.",
            ),
        ),
    ])
}
