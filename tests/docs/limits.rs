//! Generates the tables of limits from the constants in the code.

use std::fmt::Display;

use basalt::acl::limits as acl;
use basalt::config::table;
use basalt::control::replication::replica::{apply, inbound, load};
use basalt::control::{MAX_NAMES_BESIDE_SAVE, MAX_PATCH_BYTES, MAX_SYNCS_BEFORE_SAVE, group};
use basalt::journal::log;
use basalt::keyspace::{BACKLOG_BYTES, MAX_NAME_BYTES, MAX_NAME_SET_BYTES, MAX_UNDO_BYTES, usage};
use basalt::observe::hotkeys;
use basalt::persistence::aof_writer;
use basalt::ports::limits as ports;
use basalt::rdb::pieces;
use basalt::resp::parser;
use basalt::runtime::limits as runtime;
use basalt::shard::limits as shard;
use basalt::tier;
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

/// A table of limits in Markdown.
struct Table(String);

impl Table {
    fn new() -> Table {
        Table("| what | limit | when it is reached |\n|---|---|---|\n".to_owned())
    }

    fn row(mut self, what: &str, limit: impl Display, effect: impl Display) -> Table {
        self.0.push_str(&format!("| {what} | {limit} | {effect} |\n"));
        self
    }
}

/// Returns the limits that a node's users can reach, as one section per topic.
pub(crate) fn of_a_node() -> String {
    let sections = [
        ("Connections", connections()),
        ("Requests", requests()),
        ("Clients", clients()),
        ("Commands and scripts", commands_and_scripts()),
        ("Replication and persistence", replication_and_persistence()),
        ("The SSD tier", ssd_tier()),
        ("Groups", groups()),
        ("A cluster of groups", group_cluster()),
        ("The cluster bus", cluster_bus()),
        ("Sentinel", sentinel()),
        ("Users and logs", users_and_logs()),
    ];
    sections.map(|(title, table)| format!("## {title}\n\n{}", table.0)).join("\n")
}

fn connections() -> Table {
    Table::new()
        .row(
            "connections",
            directive("maxclients"),
            "A further connection gets `ERR max number of clients reached` and is closed. At the start the node raises \
             its limit of open files to fit, and logs a warning if the system allows too few.",
        )
        .row(
            "file descriptors of the process",
            "`ulimit -n`",
            format!(
                "Accepting pauses for {} ms and is then retried. Connections wait in the backlog (`tcp-backlog`).",
                runtime::ACCEPT_PAUSE_MS
            ),
        )
        .row(
            "time for a TLS handshake",
            format!("{} s", shard::HANDSHAKE_TIMEOUT_MS / 1000),
            "The connection is closed. Until then it counts towards `maxclients`.",
        )
        .row(
            "time for TLS handshakes in one tick of a shard",
            format!("{} µs", runtime::HANDSHAKE_TIME_PER_TICK.as_micros()),
            "Further handshakes wait until the connected clients have been served.",
        )
}

fn requests() -> Table {
    Table::new()
        .row(
            "an argument, and so a key or a value",
            directive("proto-max-bulk-len"),
            "`ERR Protocol error: invalid bulk length`, and the connection is closed. `APPEND` and `SETRANGE` answer \
             `ERR string exceeds maximum allowed size (proto-max-bulk-len)`. The ceiling is 4 GiB minus 1 KiB, \
             whatever the directive says.",
        )
        .row(
            "arguments of a command",
            parser::MAX_MULTIBULK,
            "`ERR Protocol error: invalid multibulk length`, and the connection is closed.",
        )
        .row(
            "an inline command",
            directive("proto-inline-max-size"),
            "`ERR Protocol error: too big inline request`, and the connection is closed.",
        )
        .row(
            "before `AUTH`: arguments of a command; size of an argument",
            format!(
                "{}; {}",
                parser::UNAUTHENTICATED_MAX_MULTIBULK,
                bytes(parser::UNAUTHENTICATED_MAX_BULK_BYTES as usize)
            ),
            "`ERR Protocol error: unauthenticated multibulk length` or `... bulk length`, and the connection is closed.",
        )
}

fn clients() -> Table {
    const CLOSED: &str = "The node closes the connection and logs it.";
    Table::new()
        .row("input that is not a complete command yet", directive("client-query-buffer-limit"), CLOSED)
        .row(
            "input of a client that waits for the node",
            bytes(shard::STALLED_INPUT_BYTES),
            "Its socket is not read until it can resume, so TCP holds the sender back.",
        )
        .row(
            "unread replies and messages (`omem`), including data shared with other clients",
            directive("client-output-buffer-limit"),
            CLOSED,
        )
        .row(
            "unread replies, if `client-output-buffer-limit` and `maxmemory-clients` are off",
            format!("{} to {}", bytes(shard::MIN_OUTPUT_PAUSE_BYTES), bytes(shard::OUTPUT_PAUSE_BYTES)),
            "The client's further commands are postponed until it reads or closes. The limit grows by the bytes that \
             the client has sent since it last read, unless the headroom is used up.",
        )
        .row(
            "size of the commands that are postponed because of unread replies",
            directive("client-query-buffer-limit"),
            "The node runs them although the client has not read, so its unread replies grow.",
        )
        .row(
            "size of a request, once half of [the headroom](memory.md#headroom) is in use",
            bytes(runtime::FIRST_RECEIVE_BYTES),
            "A larger one must first reserve its memory (*credit*), and waits if it needs over half of the free \
             headroom. The client that has waited longest gets its credit as soon as it fits.",
        )
        .row(
            "size of a reply that needs over half of the free headroom",
            bytes(basalt::resp::SMALL_REPLY_BYTES),
            "A read or script with a larger reply is undone, waits for credit in the same way, and runs again.",
        )
        .row(
            "memory per key or channel of a command",
            format!(
                "{} bytes; {} if it may block; {} in a script on one shard; {} in `MSET`, `DEL` or `EXISTS`",
                shard::KEY_ENTRY_BYTES,
                shard::BLOCKED_KEY_BYTES,
                shard::SCRIPT_KEY_BYTES,
                shard::SPLIT_KEY_BYTES
            ),
            format!(
                "A command with over {} arguments that locks, watches or subscribes waits for credit. It gets OOM if \
                 the node cannot hold that much.",
                shard::FEW_ARGUMENTS
            ),
        )
        .row(
            "unfinished requests that wait for credit",
            "a quarter of the headroom",
            format!(
                "Commands and blocks above {} are received one at a time, so a slow sender delays the others.",
                bytes(shard::MIN_CREDIT_BYTES / 2)
            ),
        )
        .row(
            "time that a large incoming value waits for memory",
            format!("{} s", shard::MAX_VALUE_WAIT_MS / 1000),
            CLOSED,
        )
        .row(
            "time in which a client that holds memory makes no progress, while the headroom is short",
            format!("{} s", shard::CLOSABLE_AFTER_MS / 1000),
            format!(
                "The node closes the largest such clients and logs it. Up to {} pauses of the client's shard, of at least \
                 {} ms each, extend the time.",
                shard::MAX_COUNTED_PAUSES,
                shard::MIN_PAUSE_MS
            ),
        )
        .row(
            "memory in transit beyond the headroom",
            "1/16 of the memory",
            "The node closes the largest clients, even if they read, and logs it.",
        )
        .row(
            &format!("memory of all clients (`tot-mem`), at least {}", bytes(shard::MIN_MAXMEMORY_CLIENTS_BYTES)),
            directive("maxmemory-clients"),
            "The node closes the largest client and logs it.",
        )
        .row("unread replies before `AUTH`", bytes(shard::UNAUTHENTICATED_OUTPUT_BYTES), CLOSED)
        .row(
            "replies that one connection awaits from other shards; size of their requests",
            format!("{}; {}", shard::MAX_PENDING_REPLIES, bytes(shard::MAX_IN_FLIGHT_BYTES)),
            "Its further commands wait until half of the replies have arrived. With `maxmemory`, a connection may \
             await only one reply at first, and more if its replies are small.",
        )
        .row(
            "keys of one connection's [sequenced commands](shards.md#commands-over-several-shards) in flight",
            shard::SEQUENCED_KEYS_PER_CLIENT,
            "Its further commands wait for all replies. Other arguments count as keys too, and a slow command, such \
             as `LRANGE` or `SETRANGE`, counts as several extra keys. A `MULTI` block with a slow command reaches the \
             limit.",
        )
        .row(
            "batches (*bundles*) of sequenced commands that one shard has in flight; keys in one bundle",
            format!("{}; {}", shard::BUNDLES_IN_FLIGHT, shard::BUNDLE_KEYS),
            "Further commands over several shards take locks. A full bundle is followed by another.",
        )
        .row(
            "memory of tracked keys",
            "[the free part of `maxmemory`](memory.md#client-side-caching), or 1/64 of it in a full cache",
            "Random keys are invalidated.",
        )
        .row(
            "invalidations of client-side caching in transit to a shard",
            format!("{} per tick, {} in total", bytes(tracking::MESSAGE_BYTES), bytes(tracking::INBOX_BYTES)),
            "Each affected client gets one invalidation of all keys instead.",
        )
}

fn commands_and_scripts() -> Table {
    Table::new()
        .row(
            "memory",
            directive("maxmemory"),
            format!(
                "A shard [evicts keys](memory.md#set-a-limit): about {} per write, and more between commands.",
                shard::EVICTIONS_PER_COMMAND
            ),
        )
        .row(
            "commands of one connection in one tick",
            shard::COMMANDS_PER_TURN,
            "The shard serves its other clients before this one resumes.",
        )
        .row(
            "replies to one connection without a break",
            bytes(shard::OUTPUT_PER_TURN_BYTES),
            "The current command finishes, and the shard then serves its other clients.",
        )
        .row(
            "command time of all [heavy clients](shards.md#heavy-clients-and-slow-commands) in one tick: if the shard \
             also has light clients; if it has none",
            format!("{} µs; {} µs", shard::SLICE_NS / 1000, shard::LONG_SLICE_NS / 1000),
            "The current command finishes, and the shard then serves its other clients. On a saturated shard, heavy \
             clients get a fifth to a half of the time.",
        )
        .row(
            "batches of commands that wait to be sent to one shard",
            shard::OUTBOX_BATCHES,
            "Clients with commands for that shard wait until half of the batches are sent.",
        )
        .row(
            "time that a script runs without a break",
            format!("{} ms", shard::SCRIPT_SLICE.as_millis()),
            "The script locks its keys, and the shard serves other clients before it resumes.",
        )
        .row(
            "old parts of values that one script saves for a rollback",
            bytes(MAX_UNDO_BYTES),
            "The script keeps copy-on-write versions of whole values instead.",
        )
        .row(
            "keys of one script; its fetches from other shards; messages and events that it holds back",
            format!("{}; {}; {}", shard::SCRIPT_KEYS, shard::SCRIPT_FETCHES, bytes(shard::SCRIPT_DEFERRED_BYTES)),
            "The script locks the whole node. If it already has that lock, it sends the messages and events, returns \
             the fetched keys to their shards, and continues.",
        )
        .row(
            "undeclared keys that a script locks after a conflict; their names; conflicts of one call",
            format!(
                "{}; {}; {}",
                shard::SCRIPT_EXPECTED_KEYS,
                bytes(shard::SCRIPT_EXPECTED_KEY_BYTES),
                shard::SCRIPT_CONFLICTS
            ),
            "The script locks the whole node.",
        )
        .row(
            "commands that share one fetch of locked keys; their keys; their input; their time",
            format!(
                "{}; {}; {}; {} ms",
                shard::RUN_COMMANDS,
                shard::RUN_KEYS,
                bytes(shard::RUN_INPUT_BYTES),
                shard::RUN_NS / 1_000_000
            ),
            "The keys return to their shards, and the next command requests them again.",
        )
}

fn replication_and_persistence() -> Table {
    Table::new()
        .row(
            "[stream for absent replicas](replication.md#after-an-absence)",
            "the size of the data, half of the headroom, and 64 replicas",
            "The replica needs a full synchronisation.",
        )
        .row(
            "a repair during a save",
            format!(
                "{MAX_NAMES_BESIDE_SAVE} keys, and {} per shard within the headroom",
                bytes(shard::MAX_COPIED_BYTES)
            ),
            "A larger repair [interrupts the save or waits for it](persistence.md#snapshots), like a full \
             synchronisation.",
        )
        .row(
            "data that a repair adds to the append-only file",
            format!(
                "{} or half of the headroom, and {} per step",
                bytes(MAX_PATCH_BYTES),
                bytes(shard::MAX_LOGGED_BYTES_PER_STEP)
            ),
            "The file is complete only after its rewrite.",
        )
        .row(
            "[a repair](replication.md#repair)",
            format!(
                "{} of key names, {} per name, a million arguments per command, values of half the replica's \
                 headroom, 5 attempts",
                bytes(MAX_NAME_SET_BYTES),
                bytes(MAX_NAME_BYTES)
            ),
            "A full synchronisation follows.",
        )
        .row(
            "stream that a replica has not received",
            "`client-output-buffer-limit`, class `replica`, but at least `repl-backlog-size`",
            "The node disconnects the replica and logs it. The replica returns through the backlog or a full \
             synchronisation.",
        )
        .row(
            "writes of all shards that the control executor has not merged",
            bytes(log::BACKPRESSURE_BYTES),
            "Clients that write [wait](waiting-writers.md) until half is merged.",
        )
        .row(
            "writes that are not in the append-only file yet",
            bytes(aof_writer::MAX_PENDING_BYTES as usize),
            "Clients that write [wait](waiting-writers.md), and the node logs it.",
        )
        .row(
            "unsent snapshot records that one shard made early because their keys were about to change",
            format!("its share of half the headroom, at least {}", bytes(BACKLOG_BYTES)),
            "Clients that write [wait](waiting-writers.md).",
        )
        .row(
            "full synchronisations that interrupt one background save or rewrite",
            MAX_SYNCS_BEFORE_SAVE,
            "Further replicas wait for the save, unless a group needs them for its majority.",
        )
        .row(
            "a string or a `MULTI` block from the primary",
            bytes(shard::MAX_STRING_BYTES as usize),
            "The replica closes the link, logs it, and starts a full synchronisation after a minute. \
             `proto-max-bulk-len` and `client-query-buffer-limit` do not apply here.",
        )
        .row(
            "commands from the primary that shards have not executed; their size",
            format!("{}; {}", apply::IN_FLIGHT_UNITS, queue_bytes(apply::IN_FLIGHT_BYTES)),
            format!(
                "The link is not read until half are executed. Each key of `MSET`, `DEL` or `UNLINK` counts as a \
                 command. Reads wait for these commands, so slow ones weigh more: a command whose arguments do not \
                 bound its cost counts {} times, and one like `ZUNIONSTORE` {} times.",
                apply::UNBOUNDED_STEPS,
                apply::NEW_VALUE_STEPS
            ),
        )
        .row(
            "*waves* (batches of the primary's commands, which a replica's shards apply in parallel) that are not \
             applied yet; commands in one wave",
            format!("{}; {}", apply::MAX_UNAPPLIED_WAVES, apply::MAX_WAVE_STEPS),
            "Further commands wait and form larger waves. A full wave is followed by another, but no block is divided.",
        )
        .row(
            "commands in all waves, while the replica writes a snapshot or enforces `maxmemory`",
            apply::MAX_WAVE_WEIGHT,
            "The next wave waits until they are executed. `APPEND` and the like count as several commands.",
        )
        .row(
            "arguments of the primary's commands that lock keys on several shards together",
            apply::MAX_SHARED_BLOCK_ARGS,
            "The next command or block takes its own locks.",
        )
        .row(
            "batches of the primary's `PUBLISH` messages and `MONITOR` lines that a shard has not taken",
            shard::OUTBOX_BATCHES,
            "The shard that sends them gets no further wave until there is room.",
        )
        .row(
            "snapshot data that a replica has not written to its temporary file",
            bytes(basalt::persistence::spool::MAX_UNWRITTEN_BYTES),
            "The socket is not read until the disk catches up. A full disk ends the synchronisation, and the replica \
             keeps its data.",
        )
        .row(
            "a record of an RDB snapshot that is loaded in one step; an uncompressed string",
            format!("{}; {}", bytes(pieces::MIN_SPLIT_BYTES), bytes(pieces::MIN_SPLIT_STRING_BYTES)),
            "A larger one is decoded in pieces while it arrives. Each single element is still decoded whole.",
        )
        .row(
            "large records that one shard decodes at once",
            pieces::MAX_OPEN_RECORDS,
            "The synchronisation fails. A primary sends one per shard at most.",
        )
        .row(
            "at start-up, commands wait for a short load: size of its files; time that they wait",
            format!("{}; {} s", bytes(shard::SHORT_LOAD_BYTES), shard::SHORT_LOAD_TIMEOUT.as_secs()),
            "Commands get `LOADING` until the load ends.",
        )
        .row(
            "snapshot data that shards have not loaded",
            queue_bytes(load::IN_FLIGHT_BYTES),
            "The socket or file is not read until they catch up.",
        )
        .row(
            "one frame between Basalt nodes",
            bytes(basalt::control::replication::frames::MAX_FRAME_BYTES),
            "The data continues in the next frame.",
        )
        .row(
            "writes that a replica holds in memory during a full synchronisation",
            format!("1/{} of the memory", inbound::driver::MEMORY_DIVISOR),
            "They go to a temporary file, which takes at most half of the free disk space.",
        )
        .row(
            "those writes in memory and on disk",
            directive("replica-full-sync-buffer-limit"),
            format!(
                "The primary keeps the further writes. If it ignores the request to pause and sends another {}, the \
                 synchronisation fails.",
                bytes(inbound::MAX_BYTES_AFTER_PAUSE as usize)
            ),
        )
        .row(
            "time in which none of those writes can be applied while a change of role waits",
            format!("{} s", inbound::driver::MAX_STALL_MS / 1000),
            "The replica discards the remaining writes and changes its role.",
        )
        .row(
            "keys with an expiry that clients wrote to a writable replica, per shard",
            shard::MAX_OWN_EXPIRIES,
            "Further keys are not removed when they expire, but only when a client writes to them.",
        )
}

fn ssd_tier() -> Table {
    Table::new()
        .row(
            "a value that can move to the disk",
            format!(
                "{} to {}; at most 1/64 of the file, and above 1 MiB 1/256 of the container",
                bytes(tier::MIN_COLD_BYTES),
                bytes(tier::MAX_VALUE_BYTES)
            ),
            "A shorter or longer value stays in memory.",
        )
        .row(
            "fields of a `hashtable` that can move to the disk",
            tier::MAX_COLD_FIELDS,
            "A larger hash stays in memory.",
        )
        .row(
            "live values in the file of a cache",
            format!("{} %", tier::LIVE_PERCENT),
            "Keys are evicted in the background.",
        )
        .row(
            "live values in a part of the file whose free space can be reclaimed",
            format!("{} %", tier::MAX_DRAINED_PERCENT),
            "If all parts are fuller, the file is full.",
        )
        .row(
            "the file",
            format!("`tier-size`, at least {}", bytes(tier::MIN_SIZE_BYTES as usize)),
            "The node [evicts or answers `OOM`](tier.md#when-the-disk-is-full-or-fails) at `maxmemory`.",
        )
        .row(
            "values that wait to be written",
            queue_bytes(tier::MAX_UNWRITTEN_EXTENTS * tier::EXTENT_BYTES),
            "Further values stay in memory. At `maxmemory`, clients that write [wait](waiting-writers.md).",
        )
        .row(
            "memory that one block or script takes to edit cold values of other shards",
            format!("1/{} of the container", shard::BORROWED_WARMED_DIVISOR),
            "While memory is short, a further value returns to the disk after its first edit.",
        )
        .row(
            "time in which the disk finishes no write, or no read",
            format!("{} s", tier::WRITE_STALL_MS / 1000),
            "The tier counts as failing, and writers stop waiting for it.",
        )
        .row(
            "cold values that one shard reads at once",
            queue_bytes(tier::MAX_FETCHING_BYTES),
            "Further reads wait in their order.",
        )
        .row(
            "size of a disk read that a shard submits to its own io_uring ring; such reads at once",
            format!("{} KiB; {}", tier::MAX_SHORT_FETCH_BYTES >> 10, runtime::MAX_RING_READS),
            "The tier's threads read instead.",
        )
        .row("retries of an interrupted or short read or write", tier::MAX_IO_RETRIES, "It counts as failed.")
        .row(
            "unapplied commands, from a primary or a file, that can create large values, such as `SETBIT`",
            apply::MAX_GROWING_COMMANDS,
            "Replication or loading pauses until the shards catch up.",
        )
}

fn queue_bytes(most_bytes: usize) -> String {
    format!("{}, and at most 1/{} of the container", bytes(most_bytes), basalt::base::margin::QUEUE_DIVISOR)
}

fn groups() -> Table {
    Table::new()
        .row("members", group::MAX_MEMBERS, "`GROUP ADD` fails and changes nothing.")
        .row(
            "folders with a member's damaged files, and with lost writes",
            format!("{} each", group::MAX_KEPT_COPIES),
            "The member removes the oldest `damaged.N` if it has copied a primary since it created the newest. \
             Otherwise it does not start. A member that needs a further `lost-writes.N` does not follow the primary \
             until you move one of them away.",
        )
        .row(
            "time that the primary is without a majority",
            directive("group-timeout"),
            "It closes its clients, and answers `NOQUORUM` until a majority follows it again.",
        )
        .row(
            "age of the primary's lease",
            format!("{} ms", group::LEASE_MS),
            "Replies wait until a majority has renewed the lease.",
        )
        .row(
            "time that a hand-over pauses writes",
            format!("`TIMEOUT` of `FAILOVER`, or {} s", group::HAND_OVER_MS / 1000),
            "The hand-over is called off, and writes resume.",
        )
        .row(
            "time that a primary [forwards](group-operations.md#what-clients-see) after its hand-over",
            format!(
                "{}; at most {} s on the ordinary port, and {} s before an exit",
                directive("group-forwarding-time"),
                shard::FORWARDING_MS / 1000,
                shard::EXIT_FORWARDING_MS / 1000
            ),
            "Idle clients are closed. A second later, busy and blocked ones are closed after their outstanding replies. \
             Subscribers, and clients that track with `BCAST` or `REDIRECT`, count as those of the ordinary port. \
             Other clients that [a member with 0.5.0](upgrade.md#from-050) relays have no limit, except before an exit.",
        )
        .row(
            "time after a hand-over in which forwarded commands wait",
            format!(
                "{} ms on the ordinary port, or {} ms for node-redis; {} ms for a publisher on a primary port",
                shard::SWITCH_NOTICE_MS,
                shard::SLOW_SWITCH_NOTICE_MS,
                shard::RESUBSCRIPTION_MS
            ),
            "They are sent to the successor, unless their client has left.",
        )
        .row(
            "time for a client's last replies after a change of role: without progress; with progress; before an exit",
            format!(
                "{} s; {} s, and as long again if they are forwarded; until about a second after forwarding ends",
                shard::LINGER_TIMEOUT.as_secs(),
                shard::DRAIN_TIMEOUT.as_secs()
            ),
            "The client is closed without the rest. Its unanswered commands may have run. A primary cannot see a relayed \
             client's progress, and always allows it the longer time. Progress is what TCP reports, so a client \
             that reads under 30 kB/s, or has a large receive buffer, can count as stalled.",
        )
        .row(
            "time that a stopping member stays for the clients that it relays",
            format!("{} s, with `group-client-notices yes`", shard::EXIT_FORWARDING_MS / 1000),
            "They are closed after their outstanding replies.",
        )
        .row(
            "ranges of slots in a [notice](clients.md#notices)",
            shard::MAX_REPORTED_RANGES,
            "The transfer is not reported, and clients follow redirections.",
        )
        .row(
            "unfinished scans of a forwarded client",
            shard::MAX_OPEN_CURSORS,
            "The oldest cursor is forgotten. Continuing that scan closes the client.",
        )
        .row(
            "time that a shard or the disk makes no progress; a script's own running time, without its waits",
            directive("group-stall-timeout"),
            "A primary [gives up its role](group-operations.md#a-primary-that-cannot-serve). A stalled replica is not \
             chosen for a hand-over.",
        )
        .row(
            "time until a member finds that its disk or its login has stopped working",
            format!("{} s", group::CHECK_INTERVAL_MS / 1000),
            "`problem` names the fault.",
        )
        .row(
            "time of `GROUP VERIFY`; calls at once",
            format!("its `TIMEOUT`, or {} s; 1", shard::VERIFY_TIMEOUT_MS / 1000),
            "Unfinished members are `unchecked`. A further call fails.",
        )
        .row(
            "uncommitted writes (the window)",
            format!("a quarter of the backlog, at least {}", bytes(group::MIN_WINDOW_BYTES as usize)),
            "Clients that write [wait](waiting-writers.md).",
        )
        .row(
            "time that a stalled replica delays a member's full synchronisation",
            format!("{} s", group::MAX_SYNC_BLOCK_MS / 1000),
            "The stalled replica is disconnected.",
        )
        .row("links from other nodes", group::MAX_INCOMING, "The link that has been silent longest is closed.")
        .row(
            "time that a link waits for the name service, also outside a group",
            format!("{} ms", group::LOOKUP_PATIENCE.as_millis()),
            "The link uses the address to which the name last resolved, if there is one.",
        )
        .row(
            "host names whose last address is remembered",
            group::MAX_KNOWN_NAMES,
            "The oldest without a connection is forgotten.",
        )
        .row(
            "connections beyond `maxclients`, for the members' links and TLS handshakes",
            format!("{}, for {} s each", shard::RESERVED_CONNECTIONS, shard::RESERVE_TIMEOUT_MS / 1000),
            "The oldest connection is refused, silent ones first. An ordinary client on such a connection is refused \
             at its first command.",
        )
        .row("replicated users", bytes(group::MAX_DOCUMENT_BYTES), "The change fails and has no effect.")
        .row(
            "replicated scripts",
            bytes(group::MAX_DOCUMENT_BYTES),
            "`SCRIPT LOAD` caches further scripts only on the primary, which logs a warning.",
        )
        .row("time that `CONFIG SET notify-keyspace-events` waits for a stuck member", format!("{} s", group::STRAGGLER_WAIT_MS / 1000), "The command succeeds. The member takes the value later.")
        .row(
            "time that a change of users waits for a stuck member",
            format!("{} s", group::STRAGGLER_WAIT_MS / 1000),
            "A majority is enough. Later changes do not wait for that member until it has caught up.",
        )
        .row(
            "time that a change of users waits for a majority",
            format!("{} s", group::MAJORITY_WAIT_MS / 1000),
            "The command fails. The change may still take effect.",
        )
        .row(
            "time that `SCRIPT LOAD` or `SCRIPT FLUSH` waits for a majority",
            format!("{} s", group::MAJORITY_WAIT_MS / 1000),
            "The command fails. The change may still take effect.",
        )
        .row("a message between members", bytes(group::MAX_BUFFER_BYTES), "The link is closed.")
        .row(
            "connections to the Sentinel port; to the primary port",
            "`maxclients` each",
            "A further connection is closed. A relayed one also counts towards the primary's `maxclients`.",
        )
        .row(
            "Sentinel port: a request; unread events; idle time without a subscription",
            format!(
                "{}; {}; {} s",
                bytes(ports::MAX_REQUEST_BYTES),
                bytes(ports::MAX_OUTPUT_BYTES),
                ports::IDLE_TIMEOUT.as_secs()
            ),
            "The connection is closed.",
        )
        .row(
            "Sentinel port: subscriptions or tracking prefixes of one client",
            ports::MAX_SUBSCRIPTIONS,
            "The command fails.",
        )
        .row(
            "Sentinel port: time that an election may last",
            format!("`group-timeout` plus {} s", ports::ELECTION_MARGIN.as_secs()),
            "Clients are sent to the next Sentinel.",
        )
        .row(
            "primary port: time that a new connection waits for a primary; that time if the client has closed its \
             sending side",
            format!(
                "`group-timeout` plus {} s; {} s",
                ports::PRIMARY_WAIT_MARGIN.as_secs(),
                ports::HALF_CLOSED_WAIT.as_secs()
            ),
            "It gets `NOQUORUM`, and is closed.",
        )
        .row(
            "primary port: relayed bytes that one side has not read",
            bytes(ports::RELAY_PAUSE_BYTES),
            "The other side is not read, so TCP holds it back.",
        )
        .row(
            "primary port: time that a relayed client receives nothing, if the primary has closed it; that time once the \
             kernel has all its replies",
            format!("{} s; {} s", ports::RELAY_STALL_SECONDS, shard::LINGER_TIMEOUT.as_secs()),
            "The client is closed. The kernel still delivers its part, unless the client sends more. If the primary's \
             close waits behind unsent data, the member notices it only through `tcp-keepalive`.",
        )
        .row(
            "primary port: time for a relay to end when its member exits; when it leads to a removed member",
            format!("{} s; {} s", shard::RELAY_EXIT_GRACE.as_secs(), ports::REMOVAL_GRACE.as_secs()),
            "The client is closed without its last replies, and its cache is not emptied.",
        )
}

fn group_cluster() -> Table {
    use basalt::control::cluster::groups as cluster;
    Table::new()
        .row("groups", cluster::MAX_GROUPS, "A further group cannot join.")
        .row("slot ranges of a group or a transfer", cluster::MAX_RANGES, "The move is refused.")
        .row("plans in one run of `rebalance --by-memory`", 3, "The tool exits with 1.")
        .row("transfers of a group at once", 1, "`TRYAGAIN`.")
        .row(
            "time that commands wait for an election or for moving slots",
            format!("{} ms", cluster::HOLD_MS),
            "They get `CLUSTERDOWN` or `TRYAGAIN`, and have not run.",
        )
        .row(
            "time that a transfer pauses commands on its slots before the source gives the slots away",
            directive("cluster-manual-failover-timeout"),
            "The transfer is aborted, and the source serves again.",
        )
        .row(
            "time that an otherwise unused connection stays open after its `SSUBSCRIBE` channel was lost or refused",
            format!("{} ms", shard::STRANDED_SUBSCRIBER_MS),
            "It is closed at the next check of idle clients, so that the client subscribes again.",
        )
        .row(
            "silence of a group's primary",
            format!("{} s", cluster::SILENCE_MS / 1000),
            "The group is shown as down, and a transfer that is still copying is aborted.",
        )
        .row(
            "time that a request or transfer waits until new addresses are saved in `group.routes`",
            format!("{} s", cluster::SAVE_WAIT_MS / 1000),
            "It continues, and the log warns.",
        )
        .row(
            "time that a change of users waits for the other groups",
            format!("{} s", group::MAJORITY_WAIT_MS / 1000),
            "An error. The change reaches them later.",
        )
        .row(
            "deleted users that the cluster remembers",
            group::MAX_DELETED_USERS,
            "A group that has missed more deletions can bring the oldest back.",
        )
        .row(
            "time of `CLUSTER GROUPS`",
            format!("{} s", cluster::REQUEST_TIMEOUT_MS / 1000),
            "An error. The change may still take effect.",
        )
        .row(
            "a shard's published messages that wait for a commit",
            bytes(shard::WITHHELD_BUS_BYTES),
            "Publishers wait.",
        )
        .row(
            "time that a node takes to confirm published messages",
            format!("{} s", cluster::PUBLICATION_TIMEOUT_MS / 1000),
            "The link is closed, its messages are lost, and the log warns.",
        )
        .row(
            "unsent bytes for one node",
            format!("`cluster-link-sendbuf-limit`, or {}", bytes(cluster::MAX_UNSENT_BYTES)),
            "The link is closed, and its published messages are lost.",
        )
}

fn cluster_bus() -> Table {
    Table::new()
        .row("links", basalt::control::cluster::MAX_BUS_LINKS, "Further incoming links are closed.")
        .row(
            "unsent data on one link",
            "`cluster-link-sendbuf-limit`, or 1 GiB",
            "The link is closed and reopened. Published messages on it are lost.",
        )
        .row(
            "messages from other nodes that wait for the shards",
            bytes(shard::UNDELIVERED_BUS_BYTES),
            "Further messages are dropped until half is delivered. The log says how many.",
        )
}

fn sentinel() -> Table {
    use basalt::sentinel::{CANDIDATE_LIFETIME_MS, MAX_CANDIDATES};
    Table::new().row(
        "announced addresses that are dialled without `sentinel peers`",
        format!("{MAX_CANDIDATES} per group in {} s", CANDIDATE_LIFETIME_MS / 1000),
        "A further address is ignored until its Sentinel announces it again.",
    )
}

fn users_and_logs() -> Table {
    const DROPPED: &str = "The oldest entries are dropped.";
    Table::new()
        .row(
            "users; rules of one user; size of the ACL file",
            format!("{}; {}; {}", acl::MAX_USERS, acl::MAX_RULES, bytes(acl::MAX_FILE_BYTES as usize)),
            "The command fails and changes nothing.",
        )
        .row("a name in `ACL LOG`", bytes(acl::LOGGED_NAME_BYTES), "The name is truncated.")
        .row("slow log", directive("slowlog-max-len"), DROPPED)
        .row("log of large requests", directive("commandlog-large-request-max-len"), DROPPED)
        .row("log of large replies", directive("commandlog-large-reply-max-len"), DROPPED)
        .row("keys that `HOTKEYS` counts, per shard and metric", hotkeys::MAX_KEYS, "The colder half is dropped.")
        .row(
            "prefixes in `MEMORY PREFIXES`; their levels; their length",
            format!("{}; {}; {}", usage::MAX_LISTED_PREFIXES, usage::MAX_PREFIX_LEVELS, bytes(usage::MAX_PREFIX_BYTES)),
            "Keys count under a shorter prefix.",
        )
        .row(
            "largest keys in `MEMORY PREFIXES`; length of their names",
            format!("{}; {}", usage::MAX_LARGE_KEYS, bytes(usage::MAX_LARGE_KEY_BYTES)),
            "The rest is left out.",
        )
        .row("a key name in `HOTKEYS`", bytes(hotkeys::MAX_KEY_BYTES), "The name is truncated.")
}

/// Returns the table of resources that the runtime reserves per executor.
pub(crate) fn of_the_runtime() -> String {
    const NO_SLEEP: &str = "The next tick follows without a sleep.";
    let table = Table::new()
        .row(
            "submission queue entries",
            runtime::RING_ENTRIES,
            "The tick submits them with an extra `io_uring_enter`, which counts in `ring_enters`, and continues.",
        )
        .row(
            "completion queue entries",
            runtime::COMPLETION_ENTRIES,
            "The kernel keeps the overflow in a list and delivers it later. That is slower, but loses nothing.",
        )
        .row(
            "receive buffers",
            format!("{} of {}", runtime::RECEIVE_BUFFERS, bytes(runtime::RECEIVE_BUFFER_BYTES)),
            format!(
                "A receive that finds none ends with `ENOBUFS`, and its bytes stay in the socket. Such receives are \
                 armed again in order, {} per tick.",
                runtime::RECEIVE_BUFFERS / 2
            ),
        )
        .row(
            "epoll: size of one receive",
            bytes(runtime::SHARED_BUFFER_BYTES),
            "The socket is read again in the next tick, after the others.",
        )
        .row(
            "epoll: events per tick; connections accepted per listener and tick",
            format!("{}; {}", runtime::READY_EVENTS, runtime::ACCEPTS_PER_TICK),
            NO_SLEEP,
        )
        .row(
            "messages in one mailbox",
            runtime::MAILBOX_MESSAGES,
            format!(
                "The rest waits in the sender's outbox, and the sender [polls for room](#mailboxes). With more than \
                 {} messages in the outbox, the clients that feed it are stalled.",
                shard::OUTBOX_BATCHES
            ),
        )
        .row("messages taken from one mailbox per tick", runtime::MESSAGES_PER_TICK, NO_SLEEP)
        .row(
            "commands in one batch; size of their arguments",
            format!("{}; {}", shard::BATCH_COMMANDS, bytes(shard::BATCH_BYTES)),
            "The batch is posted, and the tick begins another.",
        )
        .row(
            "buffers in one send; its size",
            format!("{}; {}", runtime::SEND_PIECES, bytes(runtime::SEND_BYTES)),
            "The rest is sent when this send completes.",
        )
        .row(
            "pause after a failed accept",
            format!("{} ms", runtime::ACCEPT_PAUSE_MS),
            "Accepting is retried. Connections wait in the backlog meanwhile.",
        );
    table.0
}
