//! The directives that Basalt acts on, and the struct of their typed values.
//!
//! Each row gives the field, its type, and behind it: name in redis.conf, aliases, kind, default, when it may change, and
//! what it belongs to. The line above is its documentation, here and for users.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use super::events::KeyspaceEvents;
use super::fields::{
    AppendFsync, Balance, BindAddress, ChannelsDefault, DisklessLoad, EndpointType, Field, IoDriver, LogLevel,
    MaxmemoryPolicy, OomScoreAdj, OutputLimits, Permission, PrimaryAddress, PropagationErrors, SavePoints, Secret,
    ShutdownWords, Supervised, TlsAuthClients, TlsUserField,
};
use super::names::Name;
use super::parse::{SentinelLine, UserLine};
use super::table::Change::{Protected, Runtime, Start};
use super::table::{Directive, Feature, Slot};
use super::values::{Kind, MAX_SIGNED, Setting};
use crate::net::tls;
use crate::resp::parser::MAX_BULK_BYTES;

/// Background work runs at least and at most so often a second; Redis's limits.
pub(super) const MIN_HZ: u32 = 1;
pub(super) const MAX_HZ: u32 = 500;

/// The smallest backlog; Redis's limit.
pub(super) const MIN_BACKLOG_BYTES: u64 = 16 << 10;

/// Far more shards than any machine has CPUs, within the 16384 slots that they share.
pub const MAX_SHARDS: i64 = 1024;
const DEFAULT_CORE_PORT_OFFSET: u16 = 1000;
pub const BUS_PORT_OFFSET: u16 = 10_000;
const MIN_BUFFER_LIMIT: u64 = 1 << 20;
/// Messages between cores, and the write log, have 16 bits for a database or a number of them.
const MAX_DATABASES: i64 = u16::MAX as i64;

const INT: Kind = Kind::Number { min: 0, max: i32::MAX as i64 };
const POSITIVE_INT: Kind = Kind::Number { min: 1, max: i32::MAX as i64 };
const LONG: Kind = Kind::Number { min: 0, max: i64::MAX };
const THRESHOLD: Kind = Kind::Number { min: -1, max: i64::MAX };
const PORT: Kind = Kind::Number { min: 0, max: u16::MAX as i64 };
const SIZE: Kind = Kind::Bytes { min: 0, max: MAX_SIGNED };
const SIGNAL: Kind = Kind::Choices(&["default", "save", "nosave", "now", "force", "failover"]);

macro_rules! directives {
    ($(
        #[doc = $doc:literal]
        $field:ident: $type:ty = ($name:literal, $aliases:expr, $kind:expr, $default:literal, $change:ident, $feature:ident),
    )*) => {
        /// The configuration of the node. Each executor holds its own reference to one; a change makes a new one.
        #[derive(Clone, Debug, PartialEq)]
        pub struct Config {
            /// The file that the server was started with: where CONFIG REWRITE writes.
            pub file: Option<PathBuf>,
            /// The working directory at the start, which relative paths in that file build on.
            pub(super) start_dir: PathBuf,
            /// Accepted lines that are probably mistakes, for the log.
            pub warnings: Vec<String>,
            /// `rename-command` lines in order: old name, new name (empty: the command is removed).
            pub rename_command: Vec<(Vec<u8>, Vec<u8>)>,
            /// `user` lines in order, as they were at the start.
            pub users: Vec<UserLine>,
            /// The lines that a rewrite puts in their place; `None` leaves them as they are.
            pub rewritten_users: Option<Vec<String>>,
            /// Of a Sentinel: its own directives, in order.
            pub sentinel: Option<Vec<SentinelLine>>,
            /// Certificates and keys, wherever the directives turn TLS on. Whoever changes those calls [`Config::load_tls`].
            pub tls: Option<tls::Context>,
            /// [`Config::has_tls_core_endpoints`] before the last CONFIG SET.
            pub(super) had_tls_core_endpoints: bool,
            /// There was a line `save`: others add to it.
            pub(super) has_save_points: bool,
            /// Values of directives that change nothing, where they are not the default.
            pub(super) kept: BTreeMap<&'static str, Setting>,
            $(#[doc = $doc] pub $field: $type,)*
        }

        pub(super) static WORKING: &[Directive] = &[$(Directive {
            name: $name,
            aliases: &$aliases,
            kind: $kind,
            default: $default,
            change: $change,
            feature: Feature::$feature,
            doc: $doc.trim_ascii(),
            slot: Slot::Field {
                store: |config| Field::store(&config.$field),
                load: |config, setting| Field::load(&mut config.$field, setting),
            },
        },)*];

        impl Default for Config {
            /// What an empty configuration file gives.
            fn default() -> Config {
                let mut config = Config {
                    file: None,
                    start_dir: PathBuf::new(),
                    warnings: Vec::new(),
                    rename_command: Vec::new(),
                    users: Vec::new(),
                    rewritten_users: None,
                    sentinel: None,
                    tls: None,
                    had_tls_core_endpoints: false,
                    has_save_points: false,
                    kept: BTreeMap::new(),
                    $($field: Default::default(),)*
                };
                for directive in WORKING {
                    if let Slot::Field { load, .. } = directive.slot {
                        load(&mut config, &directive.default_value());
                    }
                }
                config
            }
        }
    };
}

directives! {
    /// The most cores that serve, one shard each; 0 is one less than there are CPUs for the process, by its affinity mask and its control group, and one at least; of two CPUs both, if shards follow the load.
    shards: u32 = ("shards", [], Kind::Number { min: 0, max: MAX_SHARDS }, "0", Runtime, Threads),
    /// How many of the shards serve; 0 leaves that to `shards-balance`.
    shards_active: u32 = ("shards-active", [], Kind::Number { min: 0, max: MAX_SHARDS }, "0", Runtime, Threads),
    /// Whether shards are taken and given back, and slots and connections move, as the load asks. With no, or with `core-endpoints`, all serve equal shares. shuffle moves everything at random, for tests.
    shards_balance: Balance = ("shards-balance", [], Kind::Choice(Balance::NAMES), "yes", Runtime, Threads),
    /// Whether each shard's executor is bound to one CPU. Only where nothing else runs on these CPUs.
    pin: bool = ("pin", [], Kind::YesNo, "no", Start, Threads),
    /// How cores reach the kernel: auto is io_uring where the kernel is new enough (Linux 6.1) and allows it, and epoll elsewhere.
    io_driver: IoDriver = ("io-driver", [], Kind::Choice(IoDriver::NAMES), "auto", Start, Threads),
    /// Whether every shard also listens on a port of its own, which CLUSTER SLOTS and SHARDS then name, so that cluster clients reach the owning core directly.
    core_endpoints: bool = ("core-endpoints", [], Kind::YesNo, "no", Start, Threads),
    /// Port of the first shard's own endpoint, the others follow; 0 is `port` + 1000, or `tls-port` + 1000 where that is the only port.
    core_port_base: u16 = ("core-port-base", [], PORT, "0", Start, Threads),

    /// Addresses to listen on.
    bind: Vec<BindAddress> = ("bind", [], Kind::Addresses, "* -::*", Runtime, Network),
    /// TCP port; 0 listens on no TCP port.
    port: u16 = ("port", [], PORT, "6379", Runtime, Network),
    /// Path of a Unix socket to listen on as well; empty for none.
    unixsocket: OsString = ("unixsocket", [], Kind::Text, "", Start, Network),
    /// Permissions of the Unix socket; 0 leaves what the umask gives.
    unixsocketperm: u32 = ("unixsocketperm", [], Kind::Octal { max: 0o777 }, "0", Start, Network),
    /// Whether, as long as no password is set, only clients of this machine are served.
    protected_mode: bool = ("protected-mode", [], Kind::YesNo, "yes", Runtime, Network),
    /// Connections that may wait to be accepted, on each listening socket.
    tcp_backlog: u32 = ("tcp-backlog", [], INT, "511", Start, Network),
    /// Address that the link to a primary comes from; empty lets the kernel choose.
    bind_source_addr: String = ("bind-source-addr", [], Kind::IpAddress, "", Runtime, Network),
    /// Seconds without traffic after which the kernel asks whether a client is still there; 0 never, more than 32767 counts as that.
    tcp_keepalive: u32 = ("tcp-keepalive", [], INT, "300", Runtime, Network),

    /// Seconds after which an idle client is disconnected; 0 never.
    timeout: u32 = ("timeout", [], INT, "0", Runtime, Clients),
    /// Connected clients at most.
    maxclients: u32 = ("maxclients", [], Kind::Number { min: 1, max: u32::MAX as i64 }, "10000", Runtime, Clients),
    /// Replies waiting for a client that does not read them: hard limit, and soft limit with the seconds it may be passed, by class; 0 is no limit.
    client_output_buffer_limit: OutputLimits =
        ("client-output-buffer-limit", [], Kind::OutputLimits, "normal 0 0 0 replica 256mb 64mb 60 pubsub 32mb 8mb 60", Runtime, Clients),
    /// Bytes of commands that may be buffered for one client.
    client_query_buffer_limit: u64 =
        ("client-query-buffer-limit", [], Kind::Bytes { min: MIN_BUFFER_LIMIT, max: MAX_SIGNED }, "1gb", Runtime, Clients),
    /// Bytes of one argument of a command, and so of a value, at most.
    proto_max_bulk_len: u64 =
        ("proto-max-bulk-len", [], Kind::Bytes { min: MIN_BUFFER_LIMIT, max: MAX_SIGNED }, "512mb", Runtime, Clients),
    /// Bytes of an inline command, or of a length line of the protocol, at most.
    proto_inline_max_size: u64 =
        ("proto-inline-max-size", [], Kind::Bytes { min: 1 << 10, max: 1 << 30 }, "64kb", Runtime, Clients),

    /// Password of the default user, which clients give with AUTH or HELLO. At the start, a declaration of the user `default` overrides it.
    requirepass: Secret = ("requirepass", [], Kind::Secret, "", Runtime, Security),
    /// Whether DEBUG may be used: local means by clients of this machine.
    enable_debug_command: Permission =
        ("enable-debug-command", [], Kind::Choice(Permission::NAMES), "no", Start, Security),
    /// Whether CONFIG SET may change dir and dbfilename: local means by clients of this machine.
    enable_protected_configs: Permission =
        ("enable-protected-configs", [], Kind::Choice(Permission::NAMES), "no", Start, Security),

    /// File with a `user` line for each user: read at the start and by ACL LOAD, written by ACL SAVE.
    aclfile: OsString = ("aclfile", [], Kind::Text, "", Start, Acl),
    /// Entries that ACL LOG keeps.
    acllog_max_len: u64 = ("acllog-max-len", [], LONG, "128", Runtime, Acl),
    /// Whether a new user or selector begins with all channels or with none.
    acl_pubsub_default: ChannelsDefault =
        ("acl-pubsub-default", [], Kind::Choice(ChannelsDefault::NAMES), "resetchannels", Runtime, Acl),

    /// Bytes of memory for the whole node before keys are evicted or writes refused; 0 is no limit.
    maxmemory: u64 = ("maxmemory", [], Kind::Bytes { min: 0, max: u64::MAX }, "0", Runtime, Memory),
    /// Which keys are evicted when maxmemory is reached.
    maxmemory_policy: MaxmemoryPolicy =
        ("maxmemory-policy", [], Kind::Choice(MaxmemoryPolicy::NAMES), "noeviction", Runtime, Memory),
    /// Keys that an eviction compares: more is more exact and slower.
    maxmemory_samples: u32 =
        ("maxmemory-samples", [], Kind::Number { min: 1, max: i32::MAX as i64 }, "5", Runtime, Memory),
    /// No effect yet. How long one eviction run may hold up commands: 0 is least, 100 is without end.
    maxmemory_eviction_tenacity: u32 =
        ("maxmemory-eviction-tenacity", [], Kind::Number { min: 0, max: 100 }, "10", Runtime, Memory),
    /// How many hits it takes to raise the LFU counter: the higher, the more it can tell apart.
    lfu_log_factor: u32 = ("lfu-log-factor", [], INT, "10", Runtime, Memory),
    /// Minutes after which the LFU counter falls by one; 0 never.
    lfu_decay_time: u32 = ("lfu-decay-time", [], INT, "1", Runtime, Memory),
    /// No effect yet. Whether evicted values are freed in the background.
    lazyfree_lazy_eviction: bool = ("lazyfree-lazy-eviction", [], Kind::YesNo, "no", Runtime, Memory),
    /// No effect yet. Whether expired values are freed in the background.
    lazyfree_lazy_expire: bool = ("lazyfree-lazy-expire", [], Kind::YesNo, "no", Runtime, Memory),
    /// No effect yet. Whether overwritten values, as by RENAME, are freed in the background.
    lazyfree_lazy_server_del: bool = ("lazyfree-lazy-server-del", [], Kind::YesNo, "no", Runtime, Memory),
    /// No effect yet. Whether DEL frees in the background, as UNLINK does.
    lazyfree_lazy_user_del: bool = ("lazyfree-lazy-user-del", [], Kind::YesNo, "no", Runtime, Memory),
    /// Whether FLUSHALL and FLUSHDB without SYNC or ASYNC free in the background.
    lazyfree_lazy_user_flush: bool = ("lazyfree-lazy-user-flush", [], Kind::YesNo, "no", Runtime, Memory),
    /// No effect yet. How the process is rated for the kernel's out-of-memory killer: relative to its score at start (yes is the same), or absolute.
    oom_score_adj: OomScoreAdj = ("oom-score-adj", [], Kind::Choice(OomScoreAdj::NAMES), "no", Runtime, Memory),
    /// No effect yet. Out-of-memory scores of a master, a replica and a background child.
    oom_score_adj_values: [i32; 3] = ("oom-score-adj-values", [], Kind::OomScores, "0 200 800", Runtime, Memory),

    /// Keys that the table of client-side caching remembers on the whole node; 0 is no limit.
    tracking_table_max_keys: u64 = ("tracking-table-max-keys", [], LONG, "1000000", Runtime, Notifications),

    /// Background runs a second; what is below 1 or above 500 is taken as that.
    hz: u32 = ("hz", [], INT, "10", Runtime, Expiry),
    /// No effect yet. Whether background runs become more frequent with many clients.
    dynamic_hz: bool = ("dynamic-hz", [], Kind::YesNo, "yes", Runtime, Expiry),
    /// How hard expired keys are searched for, from 1 to 10.
    active_expire_effort: u32 =
        ("active-expire-effort", [], Kind::Number { min: 1, max: 10 }, "1", Runtime, Expiry),

    /// Databases that SELECT can choose from.
    databases: u32 = ("databases", [], Kind::Number { min: 1, max: MAX_DATABASES }, "16", Start, Encodings),
    /// Fields of a hash in compact form at most.
    hash_max_listpack_entries: u64 =
        ("hash-max-listpack-entries", ["hash-max-ziplist-entries"], LONG, "512", Runtime, Encodings),
    /// Bytes of a field or value of a hash in compact form at most.
    hash_max_listpack_value: u64 =
        ("hash-max-listpack-value", ["hash-max-ziplist-value"], SIZE, "64", Runtime, Encodings),
    /// Entries of a list node; -1 to -5 is 4, 8, 16, 32 or 64 KiB.
    list_max_listpack_size: i32 =
        ("list-max-listpack-size", ["list-max-ziplist-size"], Kind::Number { min: i32::MIN as i64, max: i32::MAX as i64 }, "-2", Runtime, Encodings),
    /// Nodes at either end of a list that stay uncompressed; 0 compresses none. (Redis: 0. What is far from both ends is cold here.)
    list_compress_depth: u32 = ("list-compress-depth", [], INT, "16", Runtime, Encodings),
    /// Members of a set of integers in compact form at most.
    set_max_intset_entries: u64 = ("set-max-intset-entries", [], LONG, "512", Runtime, Encodings),
    /// Members of another set in compact form at most.
    set_max_listpack_entries: u64 = ("set-max-listpack-entries", [], LONG, "128", Runtime, Encodings),
    /// Bytes of a member of a set in compact form at most.
    set_max_listpack_value: u64 = ("set-max-listpack-value", [], SIZE, "64", Runtime, Encodings),
    /// Members of a sorted set in compact form at most.
    zset_max_listpack_entries: u64 =
        ("zset-max-listpack-entries", ["zset-max-ziplist-entries"], LONG, "128", Runtime, Encodings),
    /// Bytes of a member of a sorted set in compact form at most.
    zset_max_listpack_value: u64 =
        ("zset-max-listpack-value", ["zset-max-ziplist-value"], SIZE, "64", Runtime, Encodings),
    /// Bytes of a HyperLogLog in sparse form at most.
    hll_sparse_max_bytes: u64 = ("hll-sparse-max-bytes", [], SIZE, "3000", Runtime, Encodings),
    /// Bytes of a stream node at most; 0 is no limit.
    stream_node_max_bytes: u64 = ("stream-node-max-bytes", [], SIZE, "4096", Runtime, Encodings),
    /// Entries of a stream node at most; 0 is no limit.
    stream_node_max_entries: u64 = ("stream-node-max-entries", [], LONG, "100", Runtime, Encodings),

    /// The least important lines that are logged.
    loglevel: LogLevel = ("loglevel", [], Kind::Choice(LogLevel::NAMES), "notice", Runtime, Observability),
    /// File that the log is appended to; empty is standard output.
    logfile: OsString = ("logfile", [], Kind::Text, "", Start, Observability),
    /// No effect yet. Whether the logo is printed even where standard output is no terminal.
    always_show_logo: bool = ("always-show-logo", [], Kind::YesNo, "no", Start, Observability),
    /// Microseconds from which on a command is kept in the slow log; 0 keeps all, -1 none.
    slowlog_log_slower_than: i64 =
        ("slowlog-log-slower-than", ["commandlog-execution-slower-than"], THRESHOLD, "10000", Runtime, Observability),
    /// Entries of the slow log at most.
    slowlog_max_len: u64 =
        ("slowlog-max-len", ["commandlog-slow-execution-max-len"], LONG, "128", Runtime, Observability),
    /// Bytes of a request from which on its command is kept for COMMANDLOG; 0 keeps all, -1 none. Valkey's default is 1048576.
    commandlog_request_larger_than: i64 =
        ("commandlog-request-larger-than", [], THRESHOLD, "-1", Runtime, Observability),
    /// Entries of the large-request log at most.
    commandlog_large_request_max_len: u64 =
        ("commandlog-large-request-max-len", [], LONG, "128", Runtime, Observability),
    /// Bytes of a reply from which on its command is kept for COMMANDLOG; 0 keeps all, -1 none. Valkey's default is 1048576.
    commandlog_reply_larger_than: i64 =
        ("commandlog-reply-larger-than", [], THRESHOLD, "-1", Runtime, Observability),
    /// Entries of the large-reply log at most.
    commandlog_large_reply_max_len: u64 =
        ("commandlog-large-reply-max-len", [], LONG, "128", Runtime, Observability),
    /// Events of keys that are published: K, E or both for the channels they go to, and the classes that do, of Ag$lshzxetdmn.
    notify_keyspace_events: KeyspaceEvents =
        ("notify-keyspace-events", [], Kind::KeyspaceEvents, "", Runtime, Notifications),

    /// Milliseconds from which on an event is kept for LATENCY; 0 turns it off.
    latency_monitor_threshold: u64 = ("latency-monitor-threshold", [], LONG, "0", Runtime, Observability),
    /// Whether latencies are recorded by command.
    latency_tracking: bool = ("latency-tracking", [], Kind::YesNo, "yes", Runtime, Observability),
    /// Percentiles that INFO latencystats prints.
    latency_tracking_info_percentiles: Vec<f64> =
        ("latency-tracking-info-percentiles", [], Kind::Percentiles, "50 99 99.9", Runtime, Observability),
    /// HTTP port for Prometheus (`/metrics`) and the console, at the addresses that `bind` has at start; 0 for none. Requests log in as the node's users.
    metrics_port: u16 = ("metrics-port", [], PORT, "0", Start, Observability),
    /// Whether `metrics-port` speaks HTTPS, with the node's certificate and `tls-auth-clients`.
    metrics_tls: bool = ("metrics-tls", [], Kind::YesNo, "no", Start, Observability),
    /// Whether `metrics-port` also serves the console, a page that shows cores, clients, hot keys and slow commands.
    metrics_console: bool = ("metrics-console", [], Kind::YesNo, "no", Runtime, Observability),

    /// Whether the server goes into the background.
    daemonize: bool = ("daemonize", [], Kind::YesNo, "no", Start, Process),
    /// The service manager to tell about start and stop.
    supervised: Supervised = ("supervised", [], Kind::Choice(Supervised::NAMES), "no", Start, Process),
    /// File that holds the process id while the server runs; empty is /var/run/basalt.pid with daemonize, else none.
    pidfile: OsString = ("pidfile", [], Kind::Text, "", Start, Process),
    /// Working directory.
    dir: PathBuf = ("dir", [], Kind::Directory, ".", Protected, Process),
    /// No effect yet. Whether the process title names address and mode.
    set_proc_title: bool = ("set-proc-title", [], Kind::YesNo, "yes", Start, Process),
    /// No effect yet. The process title.
    proc_title_template: String =
        ("proc-title-template", [], Kind::TitleTemplate, "{title} {listen-addr} {server-mode}", Runtime, Process),
    /// What SIGINT does beside ending the node: default saves as `save` says, or any of save, nosave, now, force, as for SHUTDOWN.
    shutdown_on_sigint: ShutdownWords = ("shutdown-on-sigint", [], SIGNAL, "default", Runtime, Process),
    /// The same of SIGTERM.
    shutdown_on_sigterm: ShutdownWords = ("shutdown-on-sigterm", [], SIGNAL, "default", Runtime, Process),
    /// Seconds that a shutdown waits for replicas to catch up.
    shutdown_timeout: u32 = ("shutdown-timeout", [], INT, "10", Runtime, Process),

    /// Milliseconds after which commands that wait for a running script's keys are answered with BUSY; 0 never.
    busy_reply_threshold: u64 = ("busy-reply-threshold", ["lua-time-limit"], LONG, "5000", Runtime, Scripting),
    /// Bytes that the Lua interpreter of one core may use, and that the writes of one script may take in the replication log. Beyond, scripts fail.
    script_max_memory: u64 = ("script-max-memory", [], Kind::Bytes { min: MIN_BUFFER_LIMIT, max: MAX_SIGNED }, "1gb", Runtime, Scripting),

    /// Name of the snapshot file in `dir`.
    dbfilename: OsString = ("dbfilename", [], Kind::FileName, "dump.rdb", Protected, Persistence),
    /// Whether strings are compressed in snapshots and by DUMP.
    rdbcompression: bool = ("rdbcompression", [], Kind::YesNo, "yes", Runtime, Persistence),
    /// Whether snapshots carry a checksum.
    rdbchecksum: bool = ("rdbchecksum", [], Kind::YesNo, "yes", Start, Persistence),
    /// When a snapshot is saved: after so many seconds, if there were at least so many changes. Several pairs, or \"\" for never. Also whether SHUTDOWN saves one.
    save: SavePoints = ("save", [], Kind::SavePoints, "3600 1 300 100 60 10000", Runtime, Persistence),
    /// Whether clients may no longer write while the last snapshot could not be saved.
    stop_writes_on_bgsave_error: bool = ("stop-writes-on-bgsave-error", [], Kind::YesNo, "yes", Runtime, Persistence),
    /// Whether a file is written to disk as it grows, in place of all at its end.
    rdb_save_incremental_fsync: bool = ("rdb-save-incremental-fsync", [], Kind::YesNo, "yes", Runtime, Persistence),
    /// For tests: microseconds that saving a key takes longer.
    rdb_key_save_delay: i32 =
        ("rdb-key-save-delay", [], Kind::Number { min: i32::MIN as i64, max: i32::MAX as i64 }, "0", Runtime, Persistence),
    /// For tests: microseconds that loading a key of a snapshot takes longer.
    key_load_delay: i32 =
        ("key-load-delay", [], Kind::Number { min: i32::MIN as i64, max: i32::MAX as i64 }, "0", Runtime, Persistence),
    /// Whether every write is appended to a file, from which a node that starts has everything back.
    appendonly: bool = ("appendonly", [], Kind::YesNo, "no", Runtime, Persistence),
    /// What the names of the append-only file's parts begin with.
    appendfilename: OsString = ("appendfilename", [], Kind::FileName, "appendonly.aof", Start, Persistence),
    /// Folder in `dir` that they are in.
    appenddirname: OsString = ("appenddirname", [], Kind::FileName, "appendonlydir", Start, Persistence),
    /// When what was appended is forced to disk: everysec loses at most a second if the machine fails; always loses nothing that a client was told of; no leaves it to the kernel, for half a minute at most.
    appendfsync: AppendFsync = ("appendfsync", [], Kind::Choice(AppendFsync::NAMES), "everysec", Runtime, Persistence),
    /// Whether everysec leaves out its syncs while a snapshot is written.
    no_appendfsync_on_rewrite: bool = ("no-appendfsync-on-rewrite", [], Kind::YesNo, "no", Runtime, Persistence),
    /// How much the append-only file may grow until it is written anew, in percent; 0 never.
    auto_aof_rewrite_percentage: u32 = ("auto-aof-rewrite-percentage", [], INT, "100", Runtime, Persistence),
    /// Bytes below which it is not.
    auto_aof_rewrite_min_size: u64 = ("auto-aof-rewrite-min-size", [], SIZE, "64mb", Runtime, Persistence),
    /// Whether a node starts from an append-only file whose end is torn, without that end.
    aof_load_truncated: bool = ("aof-load-truncated", [], Kind::YesNo, "yes", Runtime, Persistence),
    /// Whether a node starts from an append-only file with commands that fail here, without their writes.
    aof_load_skip_failed: bool = ("aof-load-skip-failed", [], Kind::YesNo, "no", Runtime, Persistence),
    /// Whether times are noted in the append-only file, so that it can be cut back to one of them.
    aof_timestamp_enabled: bool = ("aof-timestamp-enabled", [], Kind::YesNo, "no", Runtime, Persistence),

    /// Host and port of the primary to be a replica of. REPLICAOF changes it at run time, and CONFIG REWRITE writes it.
    replicaof: Option<PrimaryAddress> = ("replicaof", ["slaveof"], Kind::Master, "no one", Start, Replication),
    /// Password for the primary.
    masterauth: Secret = ("masterauth", ["primaryauth"], Kind::Secret, "", Runtime, Replication),
    /// User for the primary; empty is its default user.
    masteruser: OsString = ("masteruser", ["primaryuser"], Kind::Text, "", Runtime, Replication),
    /// Whether a replica without a link to its primary, or that takes its first snapshot, serves the data it has; else it answers with MASTERDOWN.
    replica_serve_stale_data: bool =
        ("replica-serve-stale-data", ["slave-serve-stale-data"], Kind::YesNo, "yes", Runtime, Replication),
    /// Whether a replica refuses writes of its clients.
    replica_read_only: bool = ("replica-read-only", ["slave-read-only"], Kind::YesNo, "yes", Runtime, Replication),
    /// No effect: what a new snapshot replaces is always freed in the background.
    replica_lazy_flush: bool = ("replica-lazy-flush", ["slave-lazy-flush"], Kind::YesNo, "no", Runtime, Replication),
    /// How willing Sentinel is to promote this replica: the lower the better, 0 is never.
    replica_priority: u32 = ("replica-priority", ["slave-priority"], INT, "100", Runtime, Replication),
    /// Whether Sentinel lists this replica to others.
    replica_announced: bool = ("replica-announced", [], Kind::YesNo, "yes", Runtime, Replication),
    /// Address that a replica gives its primary for others to reach it by; empty is the one that it connects from.
    replica_announce_ip: String =
        ("replica-announce-ip", ["slave-announce-ip"], Kind::Text, "", Runtime, Replication),
    /// Port that a replica gives its primary for others to reach it by; 0 is `port`.
    replica_announce_port: u16 =
        ("replica-announce-port", ["slave-announce-port"], PORT, "0", Runtime, Replication),
    /// Whether a replica leaves eviction to its primary.
    replica_ignore_maxmemory: bool =
        ("replica-ignore-maxmemory", ["slave-ignore-maxmemory"], Kind::YesNo, "yes", Runtime, Replication),
    /// No effect yet. Whether a replica goes on when it cannot write to disk.
    replica_ignore_disk_write_errors: bool =
        ("replica-ignore-disk-write-errors", [], Kind::YesNo, "no", Runtime, Replication),
    /// What happens when a command of the primary fails here: the link ends and everything is taken anew, or the process ends (panic: in Redis, on a bad append-only file as well).
    propagation_error_behavior: PropagationErrors =
        ("propagation-error-behavior", [], Kind::Choice(PropagationErrors::NAMES), "ignore", Runtime, Replication),
    /// Whether a snapshot goes to replicas as it is made; else, and to replicas that take no end mark, through a temporary file.
    repl_diskless_sync: bool = ("repl-diskless-sync", [], Kind::YesNo, "yes", Runtime, Replication),
    /// Seconds that a snapshot for replicas waits for more of them.
    repl_diskless_sync_delay: u32 = ("repl-diskless-sync-delay", [], INT, "5", Runtime, Replication),
    /// Replicas that end that wait when they are there; 0 is the whole time.
    repl_diskless_sync_max_replicas: u32 =
        ("repl-diskless-sync-max-replicas", [], INT, "0", Runtime, Replication),
    /// How a replica loads a snapshot: disabled writes it to a file first; on-empty-db loads from the socket where there is no data; swapdb always does, and serves the old data meanwhile.
    repl_diskless_load: DisklessLoad =
        ("repl-diskless-load", [], Kind::Choice(DisklessLoad::NAMES), "on-empty-db", Runtime, Replication),
    /// Whether what goes to replicas may wait to fill packets.
    repl_disable_tcp_nodelay: bool = ("repl-disable-tcp-nodelay", [], Kind::YesNo, "no", Runtime, Replication),
    /// Seconds between the pings that a primary sends its replicas.
    repl_ping_replica_period: u32 =
        ("repl-ping-replica-period", ["repl-ping-slave-period"], POSITIVE_INT, "10", Runtime, Replication),
    /// Seconds without a sign of the other side after which a link counts as broken.
    repl_timeout: u32 = ("repl-timeout", [], POSITIVE_INT, "60", Runtime, Replication),
    /// Bytes of the stream that are kept for replicas that come back; what is below 16384 is taken as that.
    repl_backlog_size: u64 =
        ("repl-backlog-size", [], Kind::Bytes { min: 1, max: MAX_SIGNED }, "1mb", Runtime, Replication),
    /// Seconds after which a primary without replicas gives up the backlog; 0 never.
    repl_backlog_ttl: u64 = ("repl-backlog-ttl", [], LONG, "3600", Runtime, Replication),
    /// Replicas without which a primary refuses writes; 0 is none.
    min_replicas_to_write: u32 =
        ("min-replicas-to-write", ["min-slaves-to-write"], INT, "0", Runtime, Replication),
    /// Seconds since its last acknowledgement up to which a replica counts for that; 0 turns it off.
    min_replicas_max_lag: u32 =
        ("min-replicas-max-lag", ["min-slaves-max-lag"], INT, "10", Runtime, Replication),

    /// Port for TLS connections; 0 for none. With `port 0` it is the only one.
    tls_port: u16 = ("tls-port", [], PORT, "0", Runtime, Tls),
    /// PEM file with the certificate of this server, followed by any intermediate certificates.
    tls_cert_file: OsString = ("tls-cert-file", [], Kind::Text, "", Runtime, Tls),
    /// PEM file with its private key: RSA of 2048 to 4096 bits, P-256, P-384 or Ed25519.
    tls_key_file: OsString = ("tls-key-file", [], Kind::Text, "", Runtime, Tls),
    /// Passphrase of that key, if it is encrypted (PKCS#8 with AES).
    tls_key_file_pass: Secret = ("tls-key-file-pass", [], Kind::Secret, "", Runtime, Tls),
    /// Certificate for outgoing links; without it and its key, `tls-cert-file` is used.
    tls_client_cert_file: OsString = ("tls-client-cert-file", [], Kind::Text, "", Runtime, Tls),
    /// Private key of that certificate.
    tls_client_key_file: OsString = ("tls-client-key-file", [], Kind::Text, "", Runtime, Tls),
    /// Passphrase of that key, if it is encrypted.
    tls_client_key_file_pass: Secret = ("tls-client-key-file-pass", [], Kind::Secret, "", Runtime, Tls),
    /// PEM file with the authorities that certificates of clients and of other servers are verified with.
    tls_ca_cert_file: OsString = ("tls-ca-cert-file", [], Kind::Text, "", Runtime, Tls),
    /// Directory with such certificates, prepared with `openssl rehash`.
    tls_ca_cert_dir: OsString = ("tls-ca-cert-dir", [], Kind::Text, "", Runtime, Tls),
    /// Whether clients need a certificate; with optional, one that is presented must be valid.
    tls_auth_clients: TlsAuthClients =
        ("tls-auth-clients", [], Kind::Choice(TlsAuthClients::NAMES), "yes", Runtime, Tls),
    /// Field of a client's certificate that logs it in as the user of that name, without a password: the common name, or a URI among the alternative names.
    tls_auth_clients_user: TlsUserField =
        ("tls-auth-clients-user", [], Kind::Choice(TlsUserField::NAMES), "off", Runtime, Tls),
    /// Whether a replica or a Sentinel uses TLS for its links, and announces `tls-port`.
    tls_replication: bool = ("tls-replication", [], Kind::YesNo, "no", Runtime, Tls),
    /// Whether the cluster bus, MIGRATE and the core endpoints use TLS; the core endpoints always do where `tls-port` is the only port.
    tls_cluster: bool = ("tls-cluster", [], Kind::YesNo, "no", Runtime, Tls),
    /// Versions to allow, of TLSv1.2 and TLSv1.3; empty is both.
    tls_protocols: String = ("tls-protocols", [], Kind::Text, "", Runtime, Tls),
    /// Ciphers for TLS 1.2, in OpenSSL's syntax; empty is all that there are: ECDHE with AES-GCM or ChaCha20-Poly1305.
    tls_ciphers: String = ("tls-ciphers", [], Kind::Text, "", Runtime, Tls),
    /// Cipher suites for TLS 1.3, separated by colons; empty is all that there are: AES-GCM and ChaCha20-Poly1305.
    tls_ciphersuites: String = ("tls-ciphersuites", [], Kind::Text, "", Runtime, Tls),
    /// Whether the order of these lists decides, instead of the client's.
    tls_prefer_server_ciphers: bool = ("tls-prefer-server-ciphers", [], Kind::YesNo, "no", Runtime, Tls),
    /// Whether clients may resume sessions.
    tls_session_caching: bool = ("tls-session-caching", [], Kind::YesNo, "yes", Runtime, Tls),
    /// Sessions of TLS 1.2 that are kept for clients without tickets; 0 is 1048576.
    tls_session_cache_size: u32 = ("tls-session-cache-size", [], INT, "20480", Runtime, Tls),
    /// Seconds for which a session can be resumed.
    tls_session_cache_timeout: u32 = ("tls-session-cache-timeout", [], INT, "300", Runtime, Tls),
    /// Seconds between checks whether the files of certificates and keys have changed; 0 reads them again only on CONFIG SET of a TLS directive.
    tls_auto_reload_interval: u32 = ("tls-auto-reload-interval", [], INT, "0", Runtime, Tls),

    /// Whether this node is part of a cluster.
    cluster_enabled: bool = ("cluster-enabled", [], Kind::YesNo, "no", Start, Cluster),
    /// Where the node keeps its table of the cluster, relative to `dir`. Each node needs its own.
    cluster_config_file: OsString = ("cluster-config-file", [], Kind::Text, "nodes.conf", Start, Cluster),
    /// Port of the cluster bus; 0 is the port for clients + 10000.
    cluster_port: u16 = ("cluster-port", [], PORT, "0", Start, Cluster),
    /// Number of databases in cluster mode. More than one only if no node of the cluster is older than Valkey 9.
    cluster_databases: u32 =
        ("cluster-databases", [], Kind::Number { min: 1, max: MAX_DATABASES }, "1", Start, Cluster),
    /// Milliseconds of silence after which a node is suspected to have failed. Values act as at least 100 and at most 2147483647.
    cluster_node_timeout: u64 = ("cluster-node-timeout", [], LONG, "15000", Runtime, Cluster),
    /// Milliseconds of refused connections after which a node is suspected to have failed; 0 waits for `cluster-node-timeout`.
    cluster_refused_after: u64 = ("cluster-refused-after", [], INT, "0", Runtime, Cluster),
    /// Milliseconds between pings to each node; 0 derives it from `cluster-node-timeout`.
    cluster_ping_interval: u64 = ("cluster-ping-interval", [], INT, "0", Runtime, Cluster),
    /// Milliseconds after which a manual failover is given up.
    cluster_manual_failover_timeout: u64 =
        ("cluster-manual-failover-timeout", [], POSITIVE_INT, "5000", Runtime, Cluster),
    /// How many ended slot migrations CLUSTER GETSLOTMIGRATIONS and CLUSTER MIGRATION STATUS list.
    cluster_slot_migration_log_max_len: u32 =
        ("cluster-slot-migration-log-max-len", ["cluster-slot-migration-max-archived-tasks"], INT, "1000", Runtime, Cluster),
    /// Bytes that may still wait to be sent when a slot migration pauses writes for its hand-over; -1 for any number.
    slot_migration_max_failover_repl_bytes: i64 =
        ("slot-migration-max-failover-repl-bytes", [], Kind::Number { min: -1, max: i64::MAX }, "0", Runtime, Cluster),
    /// Whether a primary hands its slots to a replica before SIGTERM ends it.
    cluster_failover_on_sigterm: bool = ("cluster-failover-on-sigterm", [], Kind::YesNo, "yes", Runtime, Cluster),
    /// Seconds for which a node stays forgotten after CLUSTER FORGET.
    cluster_blacklist_ttl: u64 = ("cluster-blacklist-ttl", [], LONG, "60", Runtime, Cluster),
    /// A replica that has had no link to its primary for this many node timeouts does not take over by itself; 0 for no limit.
    cluster_replica_validity_factor: u32 =
        ("cluster-replica-validity-factor", ["cluster-slave-validity-factor"], INT, "10", Runtime, Cluster),
    /// Whether this replica takes over only by CLUSTER FAILOVER.
    cluster_replica_no_failover: bool =
        ("cluster-replica-no-failover", ["cluster-slave-no-failover"], Kind::YesNo, "no", Runtime, Cluster),
    /// Replicas that a primary keeps when one of its replicas moves to a primary that has none.
    cluster_migration_barrier: u32 = ("cluster-migration-barrier", [], INT, "1", Runtime, Cluster),
    /// Whether replicas move to primaries that have none, and a primary that loses its last slot becomes a replica.
    cluster_allow_replica_migration: bool =
        ("cluster-allow-replica-migration", [], Kind::YesNo, "yes", Runtime, Cluster),
    /// Whether the cluster is down while any slot has no working primary.
    cluster_require_full_coverage: bool = ("cluster-require-full-coverage", [], Kind::YesNo, "yes", Runtime, Cluster),
    /// Whether this node serves reads of its slots while the cluster is down.
    cluster_allow_reads_when_down: bool = ("cluster-allow-reads-when-down", [], Kind::YesNo, "no", Runtime, Cluster),
    /// Whether this node serves the shard channels of its slots while the cluster is down.
    cluster_allow_pubsubshard_when_down: bool =
        ("cluster-allow-pubsubshard-when-down", [], Kind::YesNo, "yes", Runtime, Cluster),
    /// A bus link is closed when more than this waits to be sent on it; 0 is 1gb.
    cluster_link_sendbuf_limit: u64 =
        ("cluster-link-sendbuf-limit", [], Kind::Bytes { min: 0, max: u64::MAX }, "0", Runtime, Cluster),
    /// Whether CLUSTER SLOT-STATS also counts processor time and network bytes.
    cluster_slot_stats_enabled: bool = ("cluster-slot-stats-enabled", [], Kind::YesNo, "no", Runtime, Cluster),
    /// How nodes are named in redirections and in CLUSTER SLOTS.
    cluster_preferred_endpoint_type: EndpointType =
        ("cluster-preferred-endpoint-type", [], Kind::Choice(EndpointType::NAMES), "ip", Runtime, Cluster),
    /// Address announced to nodes and clients, also for the core endpoints; empty is the one that they connect to.
    cluster_announce_ip: String = ("cluster-announce-ip", [], Kind::Name(Name::Address), "", Runtime, Cluster),
    /// Port announced in place of `port`; 0 for none.
    cluster_announce_port: u16 = ("cluster-announce-port", [], PORT, "0", Runtime, Cluster),
    /// Port announced in place of `tls-port`; 0 for none.
    cluster_announce_tls_port: u16 = ("cluster-announce-tls-port", [], PORT, "0", Runtime, Cluster),
    /// Port announced in place of `cluster-port`; 0 for none.
    cluster_announce_bus_port: u16 = ("cluster-announce-bus-port", [], PORT, "0", Runtime, Cluster),
    /// Host name announced to clients. Basalt nodes also look it up when this node no longer answers at its address.
    cluster_announce_hostname: String = ("cluster-announce-hostname", [], Kind::Name(Name::Host), "", Runtime, Cluster),
    /// Name of this node in the logs of the others.
    cluster_announce_human_nodename: String =
        ("cluster-announce-human-nodename", [], Kind::Name(Name::Label), "", Runtime, Cluster),
    /// Address announced to IPv4 clients, where it differs from the one for nodes.
    cluster_announce_client_ipv4: String =
        ("cluster-announce-client-ipv4", [], Kind::Name(Name::Ipv4), "", Runtime, Cluster),
    /// Address announced to IPv6 clients, where it differs from the one for nodes.
    cluster_announce_client_ipv6: String =
        ("cluster-announce-client-ipv6", [], Kind::Name(Name::Ipv6), "", Runtime, Cluster),
    /// Port announced to clients, where it differs from the one for nodes.
    cluster_announce_client_port: u16 = ("cluster-announce-client-port", [], PORT, "0", Runtime, Cluster),
    /// TLS port announced to clients, where it differs from the one for nodes.
    cluster_announce_client_tls_port: u16 = ("cluster-announce-client-tls-port", [], PORT, "0", Runtime, Cluster),
    /// The zone of this node, which INFO, HELLO and CLUSTER SHARDS tell clients that prefer a near replica.
    availability_zone: String = ("availability-zone", [], Kind::Name(Name::Label), "", Runtime, Cluster),
}

const DEFAULT_PIDFILE: &str = "/var/run/basalt.pid";

impl Config {
    /// Bytes of a string at most: `proto-max-bulk-len`, as far as lengths here go.
    #[inline]
    pub fn max_bulk_bytes(&self) -> u64 {
        self.proto_max_bulk_len.min(MAX_BULK_BYTES)
    }

    /// Whether clients are answered only when what they were told of is on disk.
    #[inline]
    pub fn syncs_always(&self) -> bool {
        self.appendonly && self.appendfsync == AppendFsync::Always
    }

    /// `shards-balance` as it takes effect. Clients of core endpoints are not told when a slot changes its core.
    pub fn balance(&self) -> Balance {
        if self.core_endpoints { Balance::No } else { self.shards_balance }
    }

    /// How many shards may serve, of those that the process has started.
    pub fn active_shards(&self, started: usize) -> RangeInclusive<usize> {
        let bounded = |count: u32, most: usize| if count == 0 { most } else { most.min(count as usize) };
        let most = bounded(self.shards_active, bounded(self.shards, started));
        if self.shards_active == 0 && self.balance() == Balance::Yes { 1..=most } else { most..=most }
    }

    /// The port of the endpoint of `shard`, or `None` when it would lie above 65535.
    pub fn core_port(&self, shard: u32) -> Option<u16> {
        let base = match self.core_port_base {
            0 => self.main_port().checked_add(DEFAULT_CORE_PORT_OFFSET)?,
            base => base,
        };
        base.checked_add(u16::try_from(shard).ok()?)
    }

    /// The port of the cluster bus, or `None` when it would lie above 65535.
    pub fn bus_port(&self) -> Option<u16> {
        match self.cluster_port {
            0 => if self.tls_cluster { self.tls_port } else { self.port }.checked_add(BUS_PORT_OFFSET),
            port => Some(port),
        }
    }

    /// Where the process id goes, if anywhere. `in_background`: the process has been daemonized.
    pub fn pidfile_path(&self, in_background: bool) -> Option<PathBuf> {
        match (self.pidfile.is_empty(), in_background) {
            (true, false) => None,
            (true, true) => Some(PathBuf::from(DEFAULT_PIDFILE)),
            (false, _) => Some(PathBuf::from(&self.pidfile)),
        }
    }

    /// Whether the configuration gives any address at all to listen on.
    pub fn listens_anywhere(&self) -> bool {
        (self.main_port() != 0 && !self.bind.is_empty()) || !self.unixsocket.is_empty()
    }

    /// Whether the right that `permission` describes belongs to a client that comes from `origin`.
    pub fn permits(permission: Permission, origin: Origin) -> bool {
        match permission {
            Permission::No => false,
            Permission::Yes => true,
            Permission::Local => origin == Origin::Local,
        }
    }
}

/// Where a client is connected from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// This machine: a loopback address or the Unix socket.
    Local,
    Remote,
}
