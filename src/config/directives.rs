//! The directives that Basalt implements, and the `Config` struct that holds their typed values.
//!
//! Each row gives the field and its type, followed by the name in redis.conf, aliases, kind, default, when it may
//! change, and feature. A row's doc comment is also its user documentation in `deploy/basalt.conf`. It must be a single
//! paragraph, and must begin with "No effect: " and the reason if no code reads the field.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::PathBuf;

use super::events::KeyspaceEvents;
use super::fields::{
    AppendFsync, Balance, BindAddress, ChannelsDefault, DisklessLoad, Durability, EndpointType, Field, Flags, IoDriver,
    LogFormat, LogLevel, LogTimestamp, MaxmemoryPolicy, OomScoreAdj, OutputLimits, Permission, PrimaryAddress,
    PropagationErrors, RdbDialect, SavePoints, Secret, Supervised, SyslogFacility, TlsAuthClients, TlsUserField,
    ValueCompression,
};
use super::group::GroupLine;
use super::memory::BytesOrPercent;
use super::names::Name;
use super::parse::{SentinelLine, UserLine};
use super::table::Change::{Protected, Runtime, Start};
use super::table::{Directive, Feature, Storage};
use super::values::{Kind, MAX_SIGNED_SIZE, Setting};
use crate::net::tls;
use crate::types::bloom;

/// The bounds of `hz`, as in Redis.
pub(super) const MIN_HZ: u32 = 1;
pub(super) const MAX_HZ: u32 = 500;

/// The minimum of `repl-backlog-size`, as in Redis.
pub(super) const MIN_BACKLOG_BYTES: u64 = 16 << 10;

/// The maximum number of shards: far more than the CPUs of a machine, and well below the 16384 slots that they share.
pub const MAX_SHARDS: i64 = 1024;
const MIN_BUFFER_LIMIT: u64 = 1 << 20;
/// The maximum number of databases. Cross-shard messages and the journal store database numbers in 16 bits.
const MAX_DATABASES: i64 = u16::MAX as i64;

const INT: Kind = Kind::Number { min: 0, max: i32::MAX as i64 };
const POSITIVE_INT: Kind = Kind::Number { min: 1, max: i32::MAX as i64 };
const LONG: Kind = Kind::Number { min: 0, max: i64::MAX };
const THRESHOLD: Kind = Kind::Number { min: -1, max: i64::MAX };
const PORT: Kind = Kind::Number { min: 0, max: u16::MAX as i64 };
const SIZE: Kind = Kind::Bytes { min: 0, max: MAX_SIGNED_SIZE };
const MAXMEMORY_CLIENTS: Kind =
    Kind::BytesOrPercent { min_percent: 0, malformed: "argument must be a memory or percent value" };
/// `0%` is refused, because it would turn the limit off.
const MAXMEMORY: Kind = Kind::BytesOrPercent { min_percent: 1, malformed: "argument must be a memory value" };
const SIGNAL: Kind = Kind::Choices(&["default", "save", "nosave", "now", "force", "safe", "failover"]);
const SLOT_STATS: Kind = Kind::Choices(&["no", "yes", "cpu", "net", "mem"]);

macro_rules! directives {
    ($(
        $(#[doc = $doc:literal])+
        $field:ident: $type:ty = ($name:literal, $aliases:expr, $kind:expr, $default:literal, $change:ident, $feature:ident),
    )*) => {
        /// The node's configuration. Each executor holds its own reference, and a change creates a new `Config`.
        #[derive(Clone, Debug, PartialEq)]
        pub struct Config {
            /// The configuration file that the server was started with, and that CONFIG REWRITE updates.
            pub file: Option<PathBuf>,
            /// The working directory at start-up, against which relative paths in the configuration file are resolved.
            pub(super) start_dir: PathBuf,
            /// Warnings to log about lines that were accepted but are probably mistakes.
            pub warnings: Vec<String>,
            /// `rename-command` lines in order: old name, new name (empty: the command is removed).
            pub rename_command: Vec<(Vec<u8>, Vec<u8>)>,
            /// In a trial load for `check-aof`, the parts of the append-only file.
            pub trial_parts: Vec<PathBuf>,
            /// The `user` lines read at start-up, in order.
            pub users: Vec<UserLine>,
            /// The `user` lines for CONFIG REWRITE to write. `None` leaves the existing lines unchanged.
            pub rewritten_users: Option<Vec<String>>,
            /// The `sentinel` directives in order, or `None` if this process is not a Sentinel.
            pub sentinel: Option<Vec<SentinelLine>>,
            /// The loaded certificates and keys, if TLS is enabled. Call [`Config::load_tls`] after changing a TLS
            /// directive.
            pub tls: Option<tls::Context>,
            /// In a group, the outside primary that `replicaof` named at the start. The `replicaof` field then holds
            /// whichever primary the member follows.
            pub imports_from: Option<PrimaryAddress>,
            /// With `group-replicate-acl yes`, the digests of the logins that the members use.
            pub member_logins: Vec<String>,
            /// The node's memory limit in bytes, or 0 for none: `maxmemory_setting` with a percentage resolved.
            pub maxmemory: u64,
            /// [`Config::has_tls_core_endpoints`] before the last CONFIG SET.
            pub(super) had_tls_core_endpoints: bool,
            /// Whether the environment has made `no` the default of `protected-mode`.
            pub(super) is_open_by_default: bool,
            /// Whether a `save` line has been read. Later `save` lines add to it instead of replacing it.
            pub(super) has_save_points: bool,
            /// The directives for which [`Config::is_set`] is true.
            pub(super) explicit: BTreeSet<&'static str>,
            /// The explicitly set values of directives that have no effect.
            pub(super) kept: BTreeMap<&'static str, Setting>,
            $($(#[doc = $doc])+ pub $field: $type,)*
        }

        pub(super) static WORKING: &[Directive] = &[$(Directive {
            name: $name,
            aliases: &$aliases,
            kind: $kind,
            default: $default,
            change: $change,
            feature: Feature::$feature,
            doc: concat!($($doc),+).trim_ascii(),
            storage: Storage::Field {
                store: |config| Field::store(&config.$field),
                load: |config, setting| Field::load(&mut config.$field, setting),
            },
        },)*];

        impl Default for Config {
            /// Returns the configuration that an empty file produces.
            fn default() -> Config {
                let mut config = Config {
                    file: None,
                    start_dir: PathBuf::new(),
                    warnings: Vec::new(),
                    rename_command: Vec::new(),
                    trial_parts: Vec::new(),
                    users: Vec::new(),
                    rewritten_users: None,
                    sentinel: None,
                    tls: None,
                    imports_from: None,
                    member_logins: Vec::new(),
                    maxmemory: 0,
                    had_tls_core_endpoints: false,
                    is_open_by_default: false,
                    has_save_points: false,
                    explicit: BTreeSet::new(),
                    kept: BTreeMap::new(),
                    $($field: Default::default(),)*
                };
                for directive in WORKING {
                    if let Storage::Field { load, .. } = directive.storage {
                        load(&mut config, &directive.default_value());
                    }
                }
                config
            }
        }
    };
}

directives! {
    /// Maximum number of shards, each run by its own thread. 0 means the number of available CPUs minus one, at least
    /// 1; with 2 CPUs and `shards-balance yes` it means 2. The affinity mask and the cgroup determine the available
    /// CPUs.
    shards: u32 = ("shards", [], Kind::Number { min: 0, max: MAX_SHARDS }, "0", Runtime, Threads),
    /// Number of shards that are active. 0 lets `shards-balance` decide.
    shards_active: u32 = ("shards-active", [], Kind::Number { min: 0, max: MAX_SHARDS }, "0", Runtime, Threads),
    /// Whether to activate and deactivate shards, and move slots and connections between them, according to load. With
    /// no, or with `core-endpoints`, every shard serves an equal share. shuffle moves everything at random and is meant
    /// for tests.
    shards_balance: Balance = ("shards-balance", [], Kind::Choice(Balance::NAMES), "yes", Runtime, Threads),
    /// Key prefixes that keep their keys on one shard, as a `{tag}` does, which makes scripts and transactions on them
    /// cheaper. The default covers common job queue libraries. Ignored with `cluster-enabled` or `core-endpoints`.
    shards_implicit_tags: Vec<String> = ("shards-implicit-tags", [], Kind::KeyPrefixes, "bull:*: dramatiq: rq: celery%06 unacked_", Start, Threads),
    /// While several shards are active and no CPU is idle, shards check for work at an interval instead of being woken,
    /// which saves CPU time. This is the longest interval, in microseconds. 0 means that shards are always woken.
    shards_max_poll_interval: u32 = ("shards-max-poll-interval", [], Kind::Number { min: 0, max: 10_000 }, "1500", Runtime, Threads),
    /// Whether pipelined commands on keys of different shards take effect in the order sent, as in Redis. With no, only
    /// commands on the same key do, and pipelines cost less CPU time.
    shards_pipeline_order: bool = ("shards-pipeline-order", [], Kind::YesNo, "yes", Runtime, Threads),
    /// Whether to pin each shard's thread to one CPU. Use it only if nothing else runs on those CPUs.
    pin: bool = ("pin", [], Kind::YesNo, "no", Start, Threads),
    /// CPUs on which all threads of the process run, such as 0-3,8 or 0-7:2 for every second one. The default of
    /// `shards` follows their number. Empty means the CPUs of the affinity mask.
    server_cpulist: String = ("server-cpulist", ["server_cpulist"], Kind::CpuList, "", Start, Threads),
    /// The I/O backend. auto selects io_uring if the kernel is Linux 6.1 or later and permits it, and epoll otherwise.
    io_driver: IoDriver = ("io-driver", [], Kind::Choice(IoDriver::NAMES), "auto", Start, Threads),
    /// Whether every shard also listens on its own port (a core endpoint). CLUSTER SLOTS and CLUSTER SHARDS advertise
    /// these ports, so cluster clients connect directly to the shard that owns a key.
    core_endpoints: bool = ("core-endpoints", [], Kind::YesNo, "no", Start, Threads),
    /// Port of the first shard's core endpoint; the other shards use the following ports. 0 means `port` + 1000, or
    /// `tls-port` + 1000 if that is the only port.
    core_port_base: u16 = ("core-port-base", [], PORT, "0", Start, Threads),

    /// Addresses to listen on.
    bind: Vec<BindAddress> = ("bind", [], Kind::Addresses, "* -::*", Runtime, Network),
    /// TCP port to listen on. 0 disables it.
    port: u16 = ("port", [], PORT, "6379", Runtime, Network),
    /// Path of an additional Unix socket to listen on. Empty means none.
    unixsocket: OsString = ("unixsocket", [], Kind::Text, "", Start, Network),
    /// File permissions of the Unix socket. 0 leaves them to the umask.
    unixsocketperm: u32 = ("unixsocketperm", [], Kind::Octal { max: 0o777 }, "0", Start, Network),
    /// Group that owns the Unix socket, by name or number. Empty means the group of the process.
    unixsocketgroup: OsString = ("unixsocketgroup", [], Kind::Text, "", Start, Network),
    /// Whether to accept only local clients while no password is set.
    protected_mode: bool = ("protected-mode", [], Kind::YesNo, "yes", Runtime, Network),
    /// Maximum number of connections waiting to be accepted, per listening socket.
    tcp_backlog: u32 = ("tcp-backlog", [], INT, "511", Start, Network),
    /// Source address of a replica's connection to its primary. Empty lets the kernel choose.
    bind_source_addr: String = ("bind-source-addr", [], Kind::IpAddress, "", Runtime, Network),
    /// Idle time in seconds before TCP keepalive probes are sent to a client. 0 disables them. Values above 32767 are
    /// treated as 32767.
    tcp_keepalive: u32 = ("tcp-keepalive", [], INT, "300", Runtime, Network),

    /// Seconds after which an idle client is disconnected. 0 disables the timeout.
    timeout: u32 = ("timeout", [], INT, "0", Runtime, Clients),
    /// Maximum number of connected clients.
    maxclients: u32 = ("maxclients", [], Kind::Number { min: 1, max: u32::MAX as i64 }, "10000", Runtime, Clients),
    /// Memory of all clients together, above which the largest are closed. A percentage refers to `maxmemory`. With 0,
    /// only the headroom limits them.
    maxmemory_clients: BytesOrPercent = ("maxmemory-clients", [], MAXMEMORY_CLIENTS, "0", Runtime, Clients),
    /// Limits on a client's unread replies, per client class: a hard limit, a soft limit, and the number of seconds for
    /// which the soft limit may be exceeded. 0 means no limit.
    client_output_buffer_limit: OutputLimits =
        ("client-output-buffer-limit", [], Kind::OutputLimits, "normal 0 0 0 replica 256mb 64mb 60 pubsub 32mb 8mb 60", Runtime, Clients),
    /// Maximum size of the buffered commands of one client.
    client_query_buffer_limit: u64 =
        ("client-query-buffer-limit", [], Kind::Bytes { min: MIN_BUFFER_LIMIT, max: MAX_SIGNED_SIZE }, "1gb", Runtime, Clients),
    /// Maximum size of one command argument, and therefore of a value.
    proto_max_bulk_len: u64 =
        ("proto-max-bulk-len", [], Kind::Bytes { min: MIN_BUFFER_LIMIT, max: MAX_SIGNED_SIZE }, "512mb", Runtime, Clients),
    /// Maximum size of an inline command or of a RESP length line.
    proto_inline_max_size: u64 =
        ("proto-inline-max-size", [], Kind::Bytes { min: 1 << 10, max: 1 << 30 }, "64kb", Runtime, Clients),

    /// Password of the default user, which clients send with AUTH or HELLO. At start-up, an ACL declaration of the user
    /// `default` overrides it.
    requirepass: Secret = ("requirepass", [], Kind::Secret, "", Runtime, Security),
    /// Whether clients may run DEBUG. local allows it for local clients only.
    enable_debug_command: Permission =
        ("enable-debug-command", [], Kind::Choice(Permission::NAMES), "no", Start, Security),
    /// Whether CONFIG SET may change `dir` and `dbfilename`. local allows it for local clients only.
    enable_protected_configs: Permission =
        ("enable-protected-configs", [], Kind::Choice(Permission::NAMES), "no", Start, Security),

    /// File with one `user` line per user. It is read at start-up and by ACL LOAD, and written by ACL SAVE.
    aclfile: OsString = ("aclfile", [], Kind::Text, "", Start, Acl),
    /// Maximum number of entries in ACL LOG.
    acllog_max_len: u64 = ("acllog-max-len", [], LONG, "128", Runtime, Acl),
    /// Whether a new user or selector starts with access to all channels or to none.
    acl_pubsub_default: ChannelsDefault =
        ("acl-pubsub-default", [], Kind::Choice(ChannelsDefault::NAMES), "resetchannels", Runtime, Acl),

    /// Memory limit for the whole node, above which keys are evicted or writes are rejected. 0 means no limit. A
    /// percentage, such as 75%, is that share of the container's memory limit, or else of the machine's memory.
    maxmemory_setting: BytesOrPercent = ("maxmemory", [], MAXMEMORY, "0", Runtime, Memory),
    /// Which keys are evicted when maxmemory is reached. For a cache, allkeys-adaptive usually misses least.
    maxmemory_policy: MaxmemoryPolicy =
        ("maxmemory-policy", [], Kind::Choice(MaxmemoryPolicy::NAMES), "noeviction", Runtime, Memory),
    /// Number of keys sampled per eviction, which the adaptive policies double. Higher values are more accurate but
    /// slower.
    maxmemory_samples: u32 =
        ("maxmemory-samples", [], Kind::Number { min: 1, max: i32::MAX as i64 }, "5", Runtime, Memory),
    /// No effect: the time for which eviction may delay commands is fixed.
    maxmemory_eviction_tenacity: u32 =
        ("maxmemory-eviction-tenacity", [], Kind::Number { min: 0, max: 100 }, "10", Runtime, Memory),
    /// Whether a node that has maxmemory and an eviction policy estimates its miss ratio at half and at twice that
    /// memory. INFO stats shows the result. A node with an SSD tier makes no estimate.
    miss_ratio_estimate: bool = ("miss-ratio-estimate", [], Kind::YesNo, "yes", Runtime, Memory),
    /// Controls how many hits it takes to increment the LFU counter. Higher values distinguish higher access rates.
    lfu_log_factor: u32 = ("lfu-log-factor", [], INT, "10", Runtime, Memory),
    /// Minutes after which the LFU counter is decremented. 0 disables decay.
    lfu_decay_time: u32 = ("lfu-decay-time", [], INT, "1", Runtime, Memory),
    /// With lz4, strings of 512 bytes to 1 MiB are stored compressed while they are rarely read. Clients, files and
    /// replicas see the original bytes. off and none mean no.
    value_compression: ValueCompression =
        ("value-compression", [], Kind::Choice(ValueCompression::NAMES), "no", Runtime, Memory),
    /// Folder on an SSD, to which cold values move when the data nears `maxmemory`. Empty means no tier.
    tier_dir: OsString = ("tier-dir", [], Kind::Text, "", Start, Memory),
    /// Size of the file in `tier-dir`. Cold values can count on three quarters of it.
    tier_size: u64 = ("tier-size", [], SIZE, "0", Start, Memory),
    /// Whether hashes and small JSON documents move to the tier too. Editing a cold one reads all of it.
    tier_collections: bool = ("tier-collections", [], Kind::YesNo, "no", Runtime, Memory),
    /// Whether memory is compacted, so that resident memory stays close to used memory.
    activedefrag: bool = ("activedefrag", [], Kind::YesNo, "yes", Runtime, Memory),
    /// Compaction starts only if resident memory exceeds used memory by this much. Unless you set this, 4mb applies
    /// instead, so that small nodes are compacted too.
    active_defrag_ignore_bytes: u64 =
        ("active-defrag-ignore-bytes", [], Kind::Bytes { min: 1, max: MAX_SIGNED_SIZE }, "100mb", Runtime, Memory),
    /// Compaction starts only if resident memory exceeds used memory by this percentage.
    active_defrag_threshold_lower: u32 =
        ("active-defrag-threshold-lower", [], Kind::Number { min: 0, max: 1000 }, "10", Runtime, Memory),
    /// Compaction uses its maximum effort if resident memory exceeds used memory by this percentage.
    active_defrag_threshold_upper: u32 =
        ("active-defrag-threshold-upper", [], Kind::Number { min: 0, max: 1000 }, "100", Runtime, Memory),
    /// Percentage of a shard's time for background compaction at the lower threshold.
    active_defrag_cycle_min: u32 = ("active-defrag-cycle-min", [], Kind::Number { min: 1, max: 99 }, "1", Runtime, Memory),
    /// Percentage of a shard's time for background compaction at the upper threshold.
    active_defrag_cycle_max: u32 =
        ("active-defrag-cycle-max", [], Kind::Number { min: 1, max: 99 }, "25", Runtime, Memory),
    /// No effect: how evicted values are freed is not configurable.
    lazyfree_lazy_eviction: bool = ("lazyfree-lazy-eviction", [], Kind::YesNo, "no", Runtime, Memory),
    /// No effect: how expired values are freed is not configurable.
    lazyfree_lazy_expire: bool = ("lazyfree-lazy-expire", [], Kind::YesNo, "no", Runtime, Memory),
    /// No effect: how overwritten values are freed is not configurable.
    lazyfree_lazy_server_del: bool = ("lazyfree-lazy-server-del", [], Kind::YesNo, "no", Runtime, Memory),
    /// No effect: how DEL frees values is not configurable.
    lazyfree_lazy_user_del: bool = ("lazyfree-lazy-user-del", [], Kind::YesNo, "no", Runtime, Memory),
    /// Whether FLUSHALL and FLUSHDB free memory in the background if neither SYNC nor ASYNC is given.
    lazyfree_lazy_user_flush: bool = ("lazyfree-lazy-user-flush", [], Kind::YesNo, "no", Runtime, Memory),
    /// Whether `oom-score-adj-values` sets the process's score for the OOM killer, relative to its initial score
    /// (relative or yes) or as an absolute value. Lowering the score below the initial one needs CAP_SYS_RESOURCE.
    oom_score_adj: OomScoreAdj = ("oom-score-adj", [], Kind::Choice(OomScoreAdj::NAMES), "no", Runtime, Memory),
    /// OOM killer scores of a primary, a replica and a background child process. The third is unused, because no child
    /// process saves data.
    oom_score_adj_values: [i32; 3] = ("oom-score-adj-values", [], Kind::OomScores, "0 200 800", Runtime, Memory),

    /// Maximum number of keys tracked for client-side caching on the whole node. 0 means no limit.
    tracking_table_max_keys: u64 = ("tracking-table-max-keys", [], LONG, "1000000", Runtime, Notifications),

    /// Number of times per second that background tasks run. The value is clamped to between 1 and 500.
    hz: u32 = ("hz", [], INT, "10", Runtime, Expiry),
    /// No effect: background tasks always run `hz` times per second.
    dynamic_hz: bool = ("dynamic-hz", [], Kind::YesNo, "yes", Runtime, Expiry),
    /// Effort spent on finding expired keys, from 1 (lowest) to 10.
    active_expire_effort: u32 =
        ("active-expire-effort", [], Kind::Number { min: 1, max: 10 }, "1", Runtime, Expiry),

    /// Number of databases available to SELECT.
    databases: u32 = ("databases", [], Kind::Number { min: 1, max: MAX_DATABASES }, "16", Start, Encodings),
    /// Maximum number of fields in a hash with the listpack encoding.
    hash_max_listpack_entries: u64 =
        ("hash-max-listpack-entries", ["hash-max-ziplist-entries"], LONG, "512", Runtime, Encodings),
    /// Maximum size of a field or value in a hash with the listpack encoding.
    hash_max_listpack_value: u64 =
        ("hash-max-listpack-value", ["hash-max-ziplist-value"], SIZE, "64", Runtime, Encodings),
    /// Maximum number of entries per list node. The values -1 to -5 limit its size instead, to 4, 8, 16, 32 or 64 KiB.
    list_max_listpack_size: i32 =
        ("list-max-listpack-size", ["list-max-ziplist-size"], Kind::Number { min: i32::MIN as i64, max: i32::MAX as i64 }, "-2", Runtime, Encodings),
    /// Number of nodes at each end of a list that stay uncompressed. 0 disables compression and is Redis's default;
    /// Basalt treats nodes far from both ends as cold.
    list_compress_depth: u32 = ("list-compress-depth", [], INT, "16", Runtime, Encodings),
    /// Maximum number of members in a set with the intset encoding.
    set_max_intset_entries: u64 = ("set-max-intset-entries", [], LONG, "512", Runtime, Encodings),
    /// Maximum number of members in a set with the listpack encoding.
    set_max_listpack_entries: u64 = ("set-max-listpack-entries", [], LONG, "128", Runtime, Encodings),
    /// Maximum size of a member in a set with the listpack encoding.
    set_max_listpack_value: u64 = ("set-max-listpack-value", [], SIZE, "64", Runtime, Encodings),
    /// Maximum number of members in a sorted set with the listpack encoding.
    zset_max_listpack_entries: u64 =
        ("zset-max-listpack-entries", ["zset-max-ziplist-entries"], LONG, "128", Runtime, Encodings),
    /// Maximum size of a member in a sorted set with the listpack encoding.
    zset_max_listpack_value: u64 =
        ("zset-max-listpack-value", ["zset-max-ziplist-value"], SIZE, "64", Runtime, Encodings),
    /// Maximum size of a HyperLogLog with the sparse encoding.
    hll_sparse_max_bytes: u64 = ("hll-sparse-max-bytes", [], SIZE, "3000", Runtime, Encodings),
    /// Maximum size of a stream node. 0 means no limit.
    stream_node_max_bytes: u64 = ("stream-node-max-bytes", [], SIZE, "4096", Runtime, Encodings),
    /// Maximum number of entries in a stream node. 0 means no limit.
    stream_node_max_entries: u64 = ("stream-node-max-entries", [], LONG, "100", Runtime, Encodings),
    /// Seconds for which a new stream remembers a message of `XADD ... IDMP`. `XCFGSET` changes it for one stream.
    stream_idmp_duration: u32 = ("stream-idmp-duration", [], Kind::Number { min: 1, max: 86_400 }, "100", Runtime, Encodings),
    /// Number of messages of `XADD ... IDMP` that a new stream remembers per producer.
    stream_idmp_maxsize: u32 = ("stream-idmp-maxsize", [], Kind::Number { min: 1, max: 10_000 }, "100", Runtime, Encodings),

    /// False positive rate of a Bloom filter whose command gives none. A value above 0.25 counts as 0.25.
    bf_error_rate: f64 = ("bf-error-rate", [], Kind::Rate { cap: bloom::MAX_ERROR_RATE }, "0.01", Runtime, Modules),
    /// Capacity of a Bloom filter whose command gives none.
    bf_initial_size: u64 = ("bf-initial-size", [], Kind::Number { min: 1, max: bloom::MAX_CAPACITY }, "100", Runtime, Modules),
    /// Capacity of each further sub-filter of a new Bloom filter, as a multiple of the previous one. 0 means that new
    /// filters do not scale.
    bf_expansion_factor: u32 =
        ("bf-expansion-factor", [], Kind::Number { min: 0, max: bloom::MAX_EXPANSION }, "2", Runtime, Modules),

    /// Minimum severity of the messages that are logged.
    loglevel: LogLevel = ("loglevel", [], Kind::Choice(LogLevel::NAMES), "notice", Runtime, Observability),
    /// File to append the log to. Empty means standard output.
    logfile: OsString = ("logfile", [], Kind::Text, "", Start, Observability),
    /// Format of a log line: legacy is that of Redis, and logfmt and json have the fields of Valkey.
    log_format: LogFormat = ("log-format", [], Kind::Choice(LogFormat::NAMES), "legacy", Runtime, Observability),
    /// Format of the time in a log line. milliseconds is Unix time; the others are in the machine's time zone.
    log_timestamp_format: LogTimestamp =
        ("log-timestamp-format", [], Kind::Choice(LogTimestamp::NAMES), "legacy", Runtime, Observability),
    /// Whether the log also goes to the system logger at /dev/log.
    syslog_enabled: bool = ("syslog-enabled", [], Kind::YesNo, "no", Start, Observability),
    /// Program name in messages to the system logger.
    syslog_ident: String = ("syslog-ident", [], Kind::Text, "basalt", Start, Observability),
    /// Facility of messages to the system logger.
    syslog_facility: SyslogFacility =
        ("syslog-facility", [], Kind::Choice(SyslogFacility::NAMES), "local0", Start, Observability),
    /// No effect: there is no logo.
    always_show_logo: bool = ("always-show-logo", [], Kind::YesNo, "no", Start, Observability),
    /// Execution time in microseconds at or above which a command enters the slow log. 0 logs every command; -1
    /// disables the log.
    slowlog_log_slower_than: i64 =
        ("slowlog-log-slower-than", ["commandlog-execution-slower-than"], THRESHOLD, "10000", Runtime, Observability),
    /// Maximum number of entries in the slow log.
    slowlog_max_len: u64 =
        ("slowlog-max-len", ["commandlog-slow-execution-max-len"], LONG, "128", Runtime, Observability),
    /// Maximum number of arguments in an entry of the slow log or of COMMANDLOG, including the note on omitted ones.
    slowlog_entry_max_argc: u32 =
        ("slowlog-entry-max-argc", [], Kind::Number { min: 2, max: i32::MAX as i64 }, "32", Runtime, Observability),
    /// Length in bytes at which an argument is cut in an entry of the slow log or of COMMANDLOG.
    slowlog_entry_max_string_len: u64 =
        ("slowlog-entry-max-string-len", [], Kind::ByteCount { min: 1, max: i64::MAX }, "128", Runtime, Observability),
    /// Request size in bytes at or above which a command enters COMMANDLOG. 0 logs every command; -1 disables the log.
    /// Valkey's default is 1048576.
    commandlog_request_larger_than: i64 =
        ("commandlog-request-larger-than", [], Kind::ByteCount { min: -1, max: i64::MAX }, "-1", Runtime, Observability),
    /// Maximum number of entries in the large-request log.
    commandlog_large_request_max_len: u64 =
        ("commandlog-large-request-max-len", [], LONG, "128", Runtime, Observability),
    /// Reply size in bytes at or above which a command enters COMMANDLOG. 0 logs every command; -1 disables the log.
    /// Valkey's default is 1048576.
    commandlog_reply_larger_than: i64 =
        ("commandlog-reply-larger-than", [], Kind::ByteCount { min: -1, max: i64::MAX }, "-1", Runtime, Observability),
    /// Maximum number of entries in the large-reply log.
    commandlog_large_reply_max_len: u64 =
        ("commandlog-large-reply-max-len", [], LONG, "128", Runtime, Observability),
    /// Keyspace notifications to publish. K selects keyspace channels, E keyevent channels, and S, T, I and V the subkey
    /// channels, which name the fields of a hash. The letters Ag$lshzxetdamnoc select the event classes.
    notify_keyspace_events: KeyspaceEvents =
        ("notify-keyspace-events", [], Kind::KeyspaceEvents, "", Runtime, Notifications),

    /// Duration in milliseconds at or above which an event is recorded for LATENCY. 0 disables the latency monitor.
    latency_monitor_threshold: u64 = ("latency-monitor-threshold", [], LONG, "0", Runtime, Observability),
    /// Whether to record a latency histogram per command.
    latency_tracking: bool = ("latency-tracking", [], Kind::YesNo, "yes", Runtime, Observability),
    /// Percentiles that INFO latencystats reports.
    latency_tracking_info_percentiles: Vec<f64> =
        ("latency-tracking-info-percentiles", [], Kind::Percentiles, "50 99 99.9", Runtime, Observability),
    /// HTTP port for Prometheus (`/metrics`) and the console. 0 disables it. It listens on the `bind` addresses in
    /// effect at start-up, and requests authenticate as ACL users.
    metrics_port: u16 = ("metrics-port", [], PORT, "0", Start, Observability),
    /// Whether `metrics-port` uses HTTPS, with the node's certificate and `tls-auth-clients` setting.
    metrics_tls: bool = ("metrics-tls", [], Kind::YesNo, "no", Start, Observability),
    /// Whether `metrics-port` also serves the console, a web page that shows shards, clients, hot keys and slow
    /// commands.
    metrics_console: bool = ("metrics-console", [], Kind::YesNo, "no", Runtime, Observability),

    /// Whether the server runs in the background as a daemon.
    daemonize: bool = ("daemonize", [], Kind::YesNo, "no", Start, Process),
    /// Service manager to notify of start-up and shutdown.
    supervised: Supervised = ("supervised", [], Kind::Choice(Supervised::NAMES), "no", Start, Process),
    /// File that holds the process ID while the server runs. Empty means /var/run/basalt.pid with `daemonize yes`, and
    /// no file otherwise.
    pidfile: OsString = ("pidfile", [], Kind::Text, "", Start, Process),
    /// Working directory.
    dir: PathBuf = ("dir", [], Kind::Directory, ".", Protected, Process),
    /// No effect: the process title is always the command line, without its passwords.
    set_proc_title: bool = ("set-proc-title", [], Kind::YesNo, "yes", Start, Process),
    /// No effect: the process title is always the command line, without its passwords.
    proc_title_template: String =
        ("proc-title-template", [], Kind::TitleTemplate, "{title} {listen-addr} {server-mode}", Runtime, Process),
    /// Redis version that HELLO, INFO and scripts report. Some clients refuse to send the commands of a later version.
    /// It changes neither commands nor files.
    reported_redis_version: String = ("reported-redis-version", [], Kind::Name(Name::Version), "8.8.0", Start, Process),
    /// Locale in which SORT and scripts compare strings. They always compare bytes, as the locales C, POSIX and C.UTF-8
    /// do; any other locale has no effect.
    locale_collate: String = ("locale-collate", [], Kind::Name(Name::Locale), "", Runtime, Process),
    /// How the node shuts down on SIGINT. default saves a snapshot if `save` is configured; the other values mean the
    /// same as for SHUTDOWN. With safe, a primary that has slots in a cluster keeps running.
    shutdown_on_sigint: Flags = ("shutdown-on-sigint", [], SIGNAL, "default", Runtime, Process),
    /// How the node shuts down on SIGTERM. The values are the same as for `shutdown-on-sigint`.
    shutdown_on_sigterm: Flags = ("shutdown-on-sigterm", [], SIGNAL, "default", Runtime, Process),
    /// Seconds that a shutdown waits for replicas to catch up.
    shutdown_timeout: u32 = ("shutdown-timeout", [], INT, "10", Runtime, Process),

    /// Milliseconds that a script may run before commands waiting for its keys get a BUSY error. 0 disables the error.
    busy_reply_threshold: u64 = ("busy-reply-threshold", ["lua-time-limit"], LONG, "5000", Runtime, Scripting),
    /// Memory limit for each shard's Lua interpreter, and for the writes of one script in the replication log. A script
    /// that exceeds it fails.
    script_max_memory: u64 = ("script-max-memory", [], Kind::Bytes { min: MIN_BUFFER_LIMIT, max: MAX_SIGNED_SIZE }, "1gb", Runtime, Scripting),

    /// Name of the snapshot file in `dir`.
    dbfilename: OsString = ("dbfilename", [], Kind::FileName, "dump.rdb", Protected, Persistence),
    /// Whether strings are compressed in snapshots and DUMP payloads.
    rdbcompression: bool = ("rdbcompression", [], Kind::Compression { takes_level: false }, "yes", Runtime, Persistence),
    /// The server whose format is used in snapshot files, the base of the append-only file and DUMP payloads. Set
    /// valkey before you return to Valkey 9 with Basalt's files. Streams then lose their idempotent producers, XCFGSET
    /// settings and XNACK releases, also when Basalt restarts from these files. A member of a group always writes its
    /// own files in Redis's format.
    rdb_dialect: RdbDialect = ("rdb-dialect", [], Kind::Choice(RdbDialect::NAMES), "redis", Runtime, Persistence),
    /// Whether files, snapshots and payloads are written for Redis before 8.8, Valkey before 9.1 and earlier Basalt
    /// versions. Set no if only later servers read them. These cannot otherwise read a stream value of exactly 16378
    /// bytes, or of two larger sizes, and may lose the active times of consumers.
    rdb_older_readers: bool = ("rdb-older-readers", [], Kind::YesNo, "yes", Runtime, Persistence),
    /// Whether snapshots carry a checksum.
    rdbchecksum: bool = ("rdbchecksum", [], Kind::YesNo, "yes", Start, Persistence),
    /// Save points: a snapshot is saved when SECONDS have passed and at least CHANGES changes were made. Give one or
    /// more pairs, or an empty string to disable automatic snapshots. SHUTDOWN saves a snapshot by default only if
    /// there is a save point.
    save: SavePoints = ("save", [], Kind::SavePoints, "3600 1 300 100 60 10000", Runtime, Persistence),
    /// Whether to reject writes after a snapshot has failed, until one succeeds.
    stop_writes_on_bgsave_error: bool = ("stop-writes-on-bgsave-error", [], Kind::YesNo, "yes", Runtime, Persistence),
    /// Whether a snapshot file is flushed to disk incrementally, instead of once at the end.
    rdb_save_incremental_fsync: bool = ("rdb-save-incremental-fsync", [], Kind::YesNo, "yes", Runtime, Persistence),
    /// For tests: extra delay in microseconds per key when saving a snapshot.
    rdb_key_save_delay: i32 =
        ("rdb-key-save-delay", [], Kind::Number { min: i32::MIN as i64, max: i32::MAX as i64 }, "0", Runtime, Persistence),
    /// For tests: extra delay in microseconds per key when loading a snapshot.
    key_load_delay: i32 =
        ("key-load-delay", [], Kind::Number { min: i32::MIN as i64, max: i32::MAX as i64 }, "0", Runtime, Persistence),
    /// Whether to log every write to an append-only file, from which the data is restored at start-up.
    appendonly: bool = ("appendonly", [], Kind::YesNo, "no", Runtime, Persistence),
    /// Name prefix of the files that make up the append-only file.
    appendfilename: OsString = ("appendfilename", [], Kind::FileName, "appendonly.aof", Start, Persistence),
    /// Directory inside `dir` that holds the parts of the append-only file.
    appenddirname: OsString = ("appenddirname", [], Kind::FileName, "appendonlydir", Start, Persistence),
    /// When the append-only file is synced to disk. everysec loses about one second of writes if the machine fails.
    /// always loses no acknowledged write. no leaves flushing to the kernel, for at most 30 seconds.
    appendfsync: AppendFsync = ("appendfsync", [], Kind::Choice(AppendFsync::NAMES), "everysec", Runtime, Persistence),
    /// Whether `appendfsync everysec` skips its syncs while a snapshot is being written.
    no_appendfsync_on_rewrite: bool = ("no-appendfsync-on-rewrite", [], Kind::YesNo, "no", Runtime, Persistence),
    /// Growth of the append-only file, in percent, that triggers a rewrite. 0 disables automatic rewrites.
    auto_aof_rewrite_percentage: u32 = ("auto-aof-rewrite-percentage", [], INT, "100", Runtime, Persistence),
    /// Minimum size of the append-only file for an automatic rewrite.
    auto_aof_rewrite_min_size: u64 = ("auto-aof-rewrite-min-size", [], SIZE, "64mb", Runtime, Persistence),
    /// Whether to load an append-only file that ends in an incomplete write, discarding that write.
    aof_load_truncated: bool = ("aof-load-truncated", [], Kind::YesNo, "yes", Runtime, Persistence),
    /// Whether to load an append-only file that contains failing commands, skipping their writes. A member of a group
    /// never does.
    aof_load_skip_failed: bool = ("aof-load-skip-failed", [], Kind::YesNo, "no", Runtime, Persistence),
    /// Whether to write timestamps to the append-only file, so that it can be truncated to a point in time.
    aof_timestamp_enabled: bool = ("aof-timestamp-enabled", [], Kind::YesNo, "no", Runtime, Persistence),

    /// Host and port of the primary to replicate. REPLICAOF changes it at run time, and CONFIG REWRITE saves it.
    replicaof: Option<PrimaryAddress> = ("replicaof", ["slaveof"], Kind::Master, "no one", Start, Replication),
    /// Password with which a replica authenticates to its primary.
    masterauth: Secret = ("masterauth", ["primaryauth"], Kind::Secret, "", Runtime, Replication),
    /// User as which a replica authenticates to its primary. Empty means the default user.
    masteruser: OsString = ("masteruser", ["primaryuser"], Kind::Text, "", Runtime, Replication),
    /// Whether a replica serves possibly stale data while its link to the primary is down, its first sync is in
    /// progress, or it is catching up after an absence. With no, it replies with MASTERDOWN.
    replica_serve_stale_data: bool =
        ("replica-serve-stale-data", ["slave-serve-stale-data"], Kind::YesNo, "yes", Runtime, Replication),
    /// Whether a replica rejects writes from clients.
    replica_read_only: bool = ("replica-read-only", ["slave-read-only"], Kind::YesNo, "yes", Runtime, Replication),
    /// No effect: the data that a full sync replaces is always freed in the background.
    replica_lazy_flush: bool = ("replica-lazy-flush", ["slave-lazy-flush"], Kind::YesNo, "no", Runtime, Replication),
    /// Priority of this replica for promotion by Sentinel. Lower values are preferred; 0 means never promote.
    replica_priority: u32 = ("replica-priority", ["slave-priority"], INT, "100", Runtime, Replication),
    /// Whether Sentinel includes this replica in the replica lists that it reports.
    replica_announced: bool = ("replica-announced", [], Kind::YesNo, "yes", Runtime, Replication),
    /// Address that a replica announces to its primary. Empty means the source address of its connection.
    replica_announce_ip: String =
        ("replica-announce-ip", ["slave-announce-ip"], Kind::Text, "", Runtime, Replication),
    /// Port that a replica announces to its primary. 0 means `port`.
    replica_announce_port: u16 =
        ("replica-announce-port", ["slave-announce-port"], PORT, "0", Runtime, Replication),
    /// Whether a primary suspends expiry and eviction, while a tool copies another server's data into it. Expired keys
    /// stay hidden, except from a connection that has sent `CLIENT IMPORT-SOURCE ON`.
    import_mode: bool = ("import-mode", [], Kind::YesNo, "no", Runtime, Replication),
    /// Whether a replica ignores `maxmemory` and leaves eviction to its primary. A member of a group always does.
    replica_ignore_maxmemory: bool =
        ("replica-ignore-maxmemory", ["slave-ignore-maxmemory"], Kind::YesNo, "yes", Runtime, Replication),
    /// No effect: what a replica does when it cannot write to disk is not configurable.
    replica_ignore_disk_write_errors: bool =
        ("replica-ignore-disk-write-errors", [], Kind::YesNo, "no", Runtime, Replication),
    /// What a replica does when a replicated command fails: ignore drops the link and performs a full sync; the other
    /// values terminate the process. In Redis, panic also applies to errors in the append-only file.
    propagation_error_behavior: PropagationErrors =
        ("propagation-error-behavior", [], Kind::Choice(PropagationErrors::NAMES), "ignore", Runtime, Replication),
    /// Whether to stream a snapshot to replicas while it is created. With no, and for replicas that do not support the
    /// EOF marker, it is written to a temporary file first.
    repl_diskless_sync: bool = ("repl-diskless-sync", [], Kind::YesNo, "yes", Runtime, Replication),
    /// Seconds to wait for more replicas before starting a snapshot for a full sync. Unless this directive or
    /// `repl-diskless-sync-max-replicas` is set, Basalt replicas wait only for a quarter of a second.
    repl_diskless_sync_delay: u32 = ("repl-diskless-sync-delay", [], INT, "5", Runtime, Replication),
    /// Number of waiting replicas that ends `repl-diskless-sync-delay` early. 0 always waits for the whole delay.
    repl_diskless_sync_max_replicas: u32 =
        ("repl-diskless-sync-max-replicas", [], INT, "0", Runtime, Replication),
    /// How a replica loads a snapshot. disabled writes it to a file first. on-empty-db loads it directly from the
    /// socket if the replica has no data. swapdb always loads it from the socket, and keeps the old data until it is
    /// done. flushdb, or flush-before-load, deletes the old data and then loads it from the socket.
    repl_diskless_load: DisklessLoad =
        ("repl-diskless-load", [], Kind::Choice(DisklessLoad::NAMES), "on-empty-db", Runtime, Replication),
    /// Whether WAIT, WAITAOF and FAILOVER count a Redis or Valkey replica that was sent a command that Redis 7.0 lacks,
    /// and cannot be asked whether it has that command. Set yes if you know that such replicas have all the commands
    /// that your clients use.
    repl_count_unverified: bool = ("repl-count-unverified", [], Kind::YesNo, "no", Runtime, Replication),
    /// Whether to compress the writes that this node sends to Basalt replicas, members and targets of slot migrations.
    /// Set yes where the link is slow or its traffic is billed. A full sync is compressed in either case.
    repl_compression: bool = ("repl-compression", [], Kind::Compression { takes_level: true }, "no", Runtime, Replication),
    /// The most compressed bytes that a replica keeps, in memory and on disk, of the writes that a Basalt primary sends
    /// during a full sync. The primary keeps the rest. With 0, only the headroom and the disk limit them.
    replica_full_sync_buffer_limit: u64 =
        ("replica-full-sync-buffer-limit", [], Kind::Bytes { min: 0, max: i64::MAX as u64 }, "0", Runtime, Replication),
    /// Whether to disable TCP_NODELAY on replica links, so that data may be delayed to fill packets.
    repl_disable_tcp_nodelay: bool = ("repl-disable-tcp-nodelay", [], Kind::YesNo, "no", Runtime, Replication),
    /// Seconds between the pings that a primary sends its replicas.
    repl_ping_replica_period: u32 =
        ("repl-ping-replica-period", ["repl-ping-slave-period"], POSITIVE_INT, "10", Runtime, Replication),
    /// Seconds without traffic from the peer after which a replication link is considered broken.
    repl_timeout: u32 = ("repl-timeout", [], POSITIVE_INT, "60", Runtime, Replication),
    /// Size of the replication backlog, from which a reconnecting replica can resume without a full sync. Values below
    /// 16384 are treated as 16384. Unless this is set, the backlog grows while a replica is away.
    repl_backlog_size: u64 =
        ("repl-backlog-size", [], Kind::Bytes { min: 1, max: MAX_SIGNED_SIZE }, "1mb", Runtime, Replication),
    /// Whether a replica that has diverged from its primary, such as a former primary, gets only the keys that differ
    /// instead of a full sync. Both nodes must allow it.
    repl_repair: bool = ("repl-repair", [], Kind::YesNo, "yes", Runtime, Replication),
    /// Seconds after which a primary without replicas frees the backlog. 0 keeps it forever.
    repl_backlog_ttl: u64 = ("repl-backlog-ttl", [], LONG, "3600", Runtime, Replication),
    /// Minimum number of replicas that a primary needs to accept writes. 0 disables the check.
    min_replicas_to_write: u32 =
        ("min-replicas-to-write", ["min-slaves-to-write"], INT, "0", Runtime, Replication),
    /// Maximum seconds since a replica's last acknowledgement for it to count towards `min-replicas-to-write`. 0
    /// disables the check.
    min_replicas_max_lag: u32 =
        ("min-replicas-max-lag", ["min-slaves-max-lag"], INT, "10", Runtime, Replication),

    /// Makes this node a member of a group, which elects its primary by itself. Give the same name and the same three
    /// or five client addresses to all members. Once the group has formed, its members are those in `group.state`.
    group: Option<GroupLine> = ("group", [], Kind::Group, "", Start, Group),
    /// Whether a group's primary acknowledges a write only once a majority has it. With async it does not wait, and a
    /// failover can lose the latest writes. All members need the same value.
    durability: Durability = ("durability", [], Kind::Choice(Durability::NAMES), "quorum", Start, Group),
    /// Milliseconds for which a silent primary keeps its role. A refused connection ends it sooner.
    group_timeout: u64 = ("group-timeout", [], Kind::Number { min: 200, max: 3_600_000 }, "1000", Runtime, Group),
    /// Milliseconds for which a primary keeps its role while a shard, a script or its disk makes no progress.
    group_stall_timeout: u64 =
        ("group-stall-timeout", [], Kind::Number { min: 500, max: 86_400_000 }, "10000", Runtime, Group),
    /// Port on which a member answers the Sentinel protocol. -1 means `port` + 20000, and 0 disables it.
    group_sentinel_port: i64 =
        ("group-sentinel-port", [], Kind::Number { min: -1, max: u16::MAX as i64 }, "-1", Start, Group),
    /// Port on which any member leads to the current primary. Connections close if that one fails. 0 disables it.
    group_primary_port: u16 = ("group-primary-port", [], PORT, "0", Start, Group),
    /// Milliseconds for which a primary forwards its clients after a hand-over, before it closes them. More than 7000
    /// applies only to clients of `group-primary-port`.
    group_forwarding_time: u64 =
        ("group-forwarding-time", [], Kind::Number { min: 0, max: 315_360_000_000 }, "7000", Runtime, Group),
    /// Whether a group notifies client libraries before a planned close, and after a transfer of slots. Only those that
    /// have sent CLIENT MAINT_NOTIFICATIONS are notified.
    group_client_notices: bool = ("group-client-notices", [], Kind::YesNo, "yes", Runtime, Group),
    /// Whether a change of users on a group's primary reaches all members, and in a cluster all groups. After the first
    /// change, the group's users replace those of the configuration. All members need the same value.
    group_replicate_acl: bool = ("group-replicate-acl", [], Kind::YesNo, "no", Start, Group),
    /// Whether a group whose members have all lost their files takes its slots in a cluster back by itself, without their
    /// keys. Use it only for a cache.
    cluster_replace_lost: bool = ("cluster-replace-lost", [], Kind::YesNo, "no", Runtime, Group),

    /// Port for TLS connections. 0 disables it. Set `port 0` to allow only TLS.
    tls_port: u16 = ("tls-port", [], PORT, "0", Runtime, Tls),
    /// PEM file with the certificate of this server, followed by any intermediate certificates.
    tls_cert_file: OsString = ("tls-cert-file", [], Kind::Text, "", Runtime, Tls),
    /// PEM file with the private key for `tls-cert-file`: RSA of 2048 to 4096 bits, P-256, P-384 or Ed25519.
    tls_key_file: OsString = ("tls-key-file", [], Kind::Text, "", Runtime, Tls),
    /// Passphrase for `tls-key-file`, if the key is encrypted (PKCS#8 with AES).
    tls_key_file_pass: Secret = ("tls-key-file-pass", [], Kind::Secret, "", Runtime, Tls),
    /// Certificate for outgoing connections. Unless both this and `tls-client-key-file` are set, `tls-cert-file` is
    /// used.
    tls_client_cert_file: OsString = ("tls-client-cert-file", [], Kind::Text, "", Runtime, Tls),
    /// Private key for `tls-client-cert-file`.
    tls_client_key_file: OsString = ("tls-client-key-file", [], Kind::Text, "", Runtime, Tls),
    /// Passphrase for `tls-client-key-file`, if the key is encrypted.
    tls_client_key_file_pass: Secret = ("tls-client-key-file-pass", [], Kind::Secret, "", Runtime, Tls),
    /// PEM file with the CA certificates used to verify clients and other servers.
    tls_ca_cert_file: OsString = ("tls-ca-cert-file", [], Kind::Text, "", Runtime, Tls),
    /// Directory of CA certificates, prepared with `openssl rehash`.
    tls_ca_cert_dir: OsString = ("tls-ca-cert-dir", [], Kind::Text, "", Runtime, Tls),
    /// Whether clients must present a certificate. With optional, a certificate is not required but must be valid if
    /// presented.
    tls_auth_clients: TlsAuthClients =
        ("tls-auth-clients", [], Kind::Choice(TlsAuthClients::NAMES), "yes", Runtime, Tls),
    /// Certificate field that names the ACL user as which a client is logged in without a password: CN for the common
    /// name, or URI for a URI in the subject alternative names.
    tls_auth_clients_user: TlsUserField =
        ("tls-auth-clients-user", [], Kind::Choice(TlsUserField::NAMES), "off", Runtime, Tls),
    /// Whether a replica or a Sentinel uses TLS for its links, and announces `tls-port`.
    tls_replication: bool = ("tls-replication", [], Kind::YesNo, "no", Runtime, Tls),
    /// Whether the cluster bus, MIGRATE and the core endpoints use TLS. The core endpoints always use TLS if `tls-port`
    /// is the only port.
    tls_cluster: bool = ("tls-cluster", [], Kind::YesNo, "no", Runtime, Tls),
    /// Allowed protocol versions: TLSv1.2, TLSv1.3 or both. Empty means both.
    tls_protocols: String = ("tls-protocols", [], Kind::Text, "", Runtime, Tls),
    /// Ciphers for TLS 1.2, in OpenSSL syntax. Empty means all supported ciphers: ECDHE with AES-GCM or
    /// ChaCha20-Poly1305.
    tls_ciphers: String = ("tls-ciphers", [], Kind::Text, "", Runtime, Tls),
    /// Cipher suites for TLS 1.3, separated by colons. Empty means all supported suites: AES-GCM and ChaCha20-Poly1305.
    tls_ciphersuites: String = ("tls-ciphersuites", [], Kind::Text, "", Runtime, Tls),
    /// Names separated by spaces. The certificate of a node that this one dials, or that connects to its cluster bus,
    /// must have one of them. A name that begins with a dot stands for all its subdomains.
    tls_expected_peer_name: String = ("tls-expected-peer-name", [], Kind::Name(Name::Peers), "", Runtime, Tls),
    /// Whether the server's cipher order takes precedence over the client's.
    tls_prefer_server_ciphers: bool = ("tls-prefer-server-ciphers", [], Kind::YesNo, "no", Runtime, Tls),
    /// Whether clients may resume TLS sessions.
    tls_session_caching: bool = ("tls-session-caching", [], Kind::YesNo, "yes", Runtime, Tls),
    /// Maximum number of TLS 1.2 sessions cached for clients that do not use tickets. 0 means 1048576.
    tls_session_cache_size: u32 = ("tls-session-cache-size", [], INT, "20480", Runtime, Tls),
    /// Seconds for which a session can be resumed.
    tls_session_cache_timeout: u32 = ("tls-session-cache-timeout", [], INT, "300", Runtime, Tls),
    /// Seconds between checks for changed certificate and key files. With 0, the files are reloaded only when CONFIG
    /// SET changes a TLS directive.
    tls_auto_reload_interval: u32 = ("tls-auto-reload-interval", [], INT, "0", Runtime, Tls),

    /// Whether this node is part of a cluster. With a `group` line, its group is one shard of a cluster of groups.
    cluster_enabled: bool = ("cluster-enabled", [], Kind::YesNo, "no", Start, Cluster),
    /// File in which the node stores the cluster state, relative to `dir`. Each node needs its own file.
    cluster_config_file: OsString = ("cluster-config-file", [], Kind::Text, "nodes.conf", Start, Cluster),
    /// Port of the cluster bus. 0 means the client port + 10000.
    cluster_port: u16 = ("cluster-port", [], PORT, "0", Start, Cluster),
    /// Number of databases in cluster mode. Use more than one only if no node in the cluster is older than Valkey 9.
    cluster_databases: u32 =
        ("cluster-databases", [], Kind::Number { min: 1, max: MAX_DATABASES }, "1", Start, Cluster),
    /// Milliseconds without a response after which a node is suspected of failure. The value is clamped to between 100
    /// and 2147483647.
    cluster_node_timeout: u64 = ("cluster-node-timeout", [], LONG, "15000", Runtime, Cluster),
    /// Milliseconds of refused connections after which a node is suspected of failure. 0 waits for
    /// `cluster-node-timeout`.
    cluster_refused_after: u64 = ("cluster-refused-after", [], INT, "0", Runtime, Cluster),
    /// Milliseconds between pings to each node. 0 derives the interval from `cluster-node-timeout`.
    cluster_ping_interval: u64 = ("cluster-ping-interval", [], INT, "0", Runtime, Cluster),
    /// Milliseconds after which a manual failover is aborted.
    cluster_manual_failover_timeout: u64 =
        ("cluster-manual-failover-timeout", [], POSITIVE_INT, "5000", Runtime, Cluster),
    /// Maximum number of finished slot migrations that CLUSTER GETSLOTMIGRATIONS and CLUSTER MIGRATION STATUS list.
    cluster_slot_migration_log_max_len: u32 =
        ("cluster-slot-migration-log-max-len", ["cluster-slot-migration-max-archived-tasks"], INT, "1000", Runtime, Cluster),
    /// Maximum number of bytes by which the target of a slot migration to or from Redis may lag when writes are paused.
    cluster_slot_migration_handoff_max_lag_bytes: u64 =
        ("cluster-slot-migration-handoff-max-lag-bytes", [], SIZE, "1mb", Runtime, Cluster),
    /// Milliseconds for which a slot migration to or from Redis may pause writes before the hand-over. Use the same
    /// value on all nodes.
    cluster_slot_migration_write_pause_timeout: u64 =
        ("cluster-slot-migration-write-pause-timeout", [], LONG, "10000", Runtime, Cluster),
    /// Milliseconds in which the target of a slot migration to or from Redis must catch up after the snapshot. It gets
    /// at least twice the duration of the snapshot.
    cluster_slot_migration_sync_buffer_drain_timeout: u64 =
        ("cluster-slot-migration-sync-buffer-drain-timeout", [], LONG, "60000", Runtime, Cluster),
    /// Maximum number of unsent bytes at which a slot migration may pause writes and transfer ownership. -1 means no
    /// limit.
    slot_migration_max_failover_repl_bytes: i64 =
        ("slot-migration-max-failover-repl-bytes", [], Kind::BytesOrUnlimited, "0", Runtime, Cluster),
    /// Whether a primary fails over to a replica before it shuts down on SIGTERM.
    cluster_failover_on_sigterm: bool = ("cluster-failover-on-sigterm", [], Kind::YesNo, "yes", Runtime, Cluster),
    /// Seconds for which a node cannot rejoin after CLUSTER FORGET.
    cluster_blacklist_ttl: u64 = ("cluster-blacklist-ttl", [], LONG, "60", Runtime, Cluster),
    /// Number of node timeouts for which a replica may be disconnected from its primary and still fail over
    /// automatically. 0 means no limit.
    cluster_replica_validity_factor: u32 =
        ("cluster-replica-validity-factor", ["cluster-slave-validity-factor"], INT, "10", Runtime, Cluster),
    /// Whether to disable automatic failover for this replica. CLUSTER FAILOVER still works.
    cluster_replica_no_failover: bool =
        ("cluster-replica-no-failover", ["cluster-slave-no-failover"], Kind::YesNo, "no", Runtime, Cluster),
    /// Minimum number of replicas that a primary must keep when one of them migrates to a primary without replicas.
    cluster_migration_barrier: u32 = ("cluster-migration-barrier", [], INT, "1", Runtime, Cluster),
    /// Whether replicas migrate to primaries without replicas, and whether a primary that loses its last slot becomes a
    /// replica.
    cluster_allow_replica_migration: bool =
        ("cluster-allow-replica-migration", [], Kind::YesNo, "yes", Runtime, Cluster),
    /// Whether Redis 8 nodes may import slots from this node although the default user has a password or limited
    /// rights. They log in with a secret from the cluster bus, so any host that reaches the bus can then take all keys.
    cluster_allow_internal_login: bool = ("cluster-allow-internal-login", [], Kind::YesNo, "no", Runtime, Cluster),
    /// Whether the cluster is down while any slot has no working primary.
    cluster_require_full_coverage: bool = ("cluster-require-full-coverage", [], Kind::YesNo, "yes", Runtime, Cluster),
    /// Whether this node serves reads for its slots while the cluster is down.
    cluster_allow_reads_when_down: bool = ("cluster-allow-reads-when-down", [], Kind::YesNo, "no", Runtime, Cluster),
    /// Whether this node serves sharded Pub/Sub for its slots while the cluster is down.
    cluster_allow_pubsubshard_when_down: bool =
        ("cluster-allow-pubsubshard-when-down", [], Kind::YesNo, "yes", Runtime, Cluster),
    /// Maximum size of a cluster bus link's send buffer, above which the link is closed. 0 means 1gb.
    cluster_link_sendbuf_limit: u64 =
        ("cluster-link-sendbuf-limit", [], Kind::Bytes { min: 0, max: u64::MAX }, "0", Runtime, Cluster),
    /// Whether CLUSTER SLOT-STATS also counts CPU time and network bytes. cpu and net each turn on both; mem has no
    /// effect.
    cluster_slot_stats_enabled: Flags = ("cluster-slot-stats-enabled", [], SLOT_STATS, "no", Runtime, Cluster),
    /// Type of address that identifies nodes in redirections and CLUSTER SLOTS.
    cluster_preferred_endpoint_type: EndpointType =
        ("cluster-preferred-endpoint-type", [], Kind::Choice(EndpointType::NAMES), "ip", Runtime, Cluster),
    /// Address announced to nodes and clients, including for the core endpoints. Empty means the address that they
    /// connect to.
    cluster_announce_ip: String = ("cluster-announce-ip", [], Kind::Name(Name::Address), "", Runtime, Cluster),
    /// Port announced instead of `port`. 0 means no override.
    cluster_announce_port: u16 = ("cluster-announce-port", [], PORT, "0", Runtime, Cluster),
    /// Port announced instead of `tls-port`. 0 means no override.
    cluster_announce_tls_port: u16 = ("cluster-announce-tls-port", [], PORT, "0", Runtime, Cluster),
    /// Port announced instead of `cluster-port`. 0 means no override.
    cluster_announce_bus_port: u16 = ("cluster-announce-bus-port", [], PORT, "0", Runtime, Cluster),
    /// Host name announced to clients. Other Basalt nodes also resolve it if this node stops responding at its address.
    cluster_announce_hostname: String = ("cluster-announce-hostname", [], Kind::Name(Name::Host), "", Runtime, Cluster),
    /// Name of this node in the logs of other nodes.
    cluster_announce_human_nodename: String =
        ("cluster-announce-human-nodename", [], Kind::Name(Name::Label), "", Runtime, Cluster),
    /// Address announced to IPv4 clients, if it differs from the address announced to nodes.
    cluster_announce_client_ipv4: String =
        ("cluster-announce-client-ipv4", [], Kind::Name(Name::Ipv4), "", Runtime, Cluster),
    /// Address announced to IPv6 clients, if it differs from the address announced to nodes.
    cluster_announce_client_ipv6: String =
        ("cluster-announce-client-ipv6", [], Kind::Name(Name::Ipv6), "", Runtime, Cluster),
    /// Port announced to clients, if it differs from the port announced to nodes.
    cluster_announce_client_port: u16 = ("cluster-announce-client-port", [], PORT, "0", Runtime, Cluster),
    /// TLS port announced to clients, if it differs from the TLS port announced to nodes.
    cluster_announce_client_tls_port: u16 = ("cluster-announce-client-tls-port", [], PORT, "0", Runtime, Cluster),
    /// Availability zone of this node. INFO, HELLO and CLUSTER SHARDS report it, so that clients can prefer a nearby
    /// replica.
    availability_zone: String = ("availability-zone", [], Kind::Name(Name::Label), "", Runtime, Cluster),
}
