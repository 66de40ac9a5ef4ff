//! Redis directives that Basalt accepts but does not implement.
//!
//! - `kept`: tunes something that Basalt does differently or not at all. Any valid value is accepted, reported and
//!   rewritten. A value other than the default is logged with the row's reason (`no_effect.rs`).
//! - `off`: controls a feature that Basalt lacks, and whose absence would weaken security or lose data. Only a value
//!   that disables the feature is accepted.
//! - `obsolete`: like `kept`, but only for files, because Redis's CONFIG GET does not have the directive.
//! - `line`: has no stored value.

use super::table::Change::{Protected, Runtime, Start};
use super::table::Feature::*;
use super::table::{Change, Directive, Feature, Off, Storage};
use super::values::Kind;

const YES_NO: Kind = Kind::YesNo;
const TEXT: Kind = Kind::Text;
const INT: Kind = Kind::Number { min: 0, max: i32::MAX as i64 };
const LONG: Kind = Kind::Number { min: 0, max: i64::MAX };
const SIZE: Kind = Kind::ByteCount { min: 0, max: i64::MAX };

type Names = &'static [&'static str];

/// Defines a directive that is stored but has no effect. `names` is the name followed by its aliases.
const fn kept(
    names: Names,
    kind: Kind,
    default: &'static str,
    change: Change,
    feature: Feature,
    doc: &'static str,
) -> Directive {
    row(names, kind, default, change, feature, doc, Storage::Kept)
}

/// Defines a directive for an unsupported feature. The default value disables the feature. `needs` completes the error
/// message "needs ..., which this version does not have".
const fn off(
    names: Names,
    kind: Kind,
    values: &'static [&'static str],
    change: Change,
    feature: Feature,
    needs: &'static str,
) -> Directive {
    row(names, kind, values[0], change, feature, needs, Storage::Off(Off { values, needs }))
}

/// Defines a directive that is accepted only in files. `default` is the value that they have by default.
const fn obsolete(names: Names, default: &'static str, feature: Feature, doc: &'static str) -> Directive {
    row(names, TEXT, default, Start, feature, doc, Storage::Obsolete)
}

const fn line(names: Names, syntax: &'static str, feature: Feature, doc: &'static str) -> Directive {
    row(names, Kind::Line(syntax), "", Start, feature, doc, Storage::Line)
}

const fn row(
    names: Names,
    kind: Kind,
    default: &'static str,
    change: Change,
    feature: Feature,
    doc: &'static str,
    slot: Storage,
) -> Directive {
    let Some((&name, aliases)) = names.split_first() else { panic!("a directive without a name") };
    Directive { name, aliases, kind, default, change, feature, doc, storage: slot }
}

#[rustfmt::skip]
pub(super) static ABSENT: &[Directive] = &[
    line(&["include"], "include PATH", Files, "Reads another file, or all files that match a glob pattern, at this point."),
    line(&["rename-command"], "rename-command OLD NEW", Security, "Renames a command. An empty new name (\"\") disables it."),
    line(&["user"], "user NAME RULE...", Acl, "Declares a user, with the rules of ACL SETUSER. Cannot be combined with `aclfile`."),
    line(&["loadmodule"], "loadmodule PATH ARGUMENT...", Modules, "Accepted for rejson.so, libjson.so and redisbloom.so, because JSON and Bloom filters are built in. No file is loaded. The other modules that come with Redis or Valkey, and their directives, only log a warning. Any further module is rejected."),
    line(&["sentinel"], "sentinel ...", Sentinel, "Configures what a Sentinel monitors. Valid only with `basalt --sentinel`."),

    obsolete(&["list-max-ziplist-entries"], "512", Encodings, "No effect: Redis 3.2 dropped it."),
    obsolete(&["list-max-ziplist-value"], "64", Encodings, "No effect: Redis 3.2 dropped it."),
    obsolete(&["lua-replicate-commands"], "yes", Scripting, "No effect: the effects of scripts are always replicated."),

    kept(&["array-slice-size"], INT, "4096", Runtime, Encodings, "No effect: there is no array type."),
    kept(&["array-sparse-kmax"], INT, "10", Runtime, Encodings, "No effect: there is no array type."),
    kept(&["array-sparse-kmin"], INT, "5", Runtime, Encodings, "No effect: there is no array type."),
    kept(&["hash-min-template-entries"], LONG, "0", Runtime, Encodings, "No effect: hashes do not share their field names."),
    kept(&["hash-max-template-entries"], LONG, "0", Runtime, Encodings, "No effect: hashes do not share their field names."),
    kept(&["hash-rdb-load-min-template-entries"], LONG, "0", Runtime, Encodings, "No effect: hashes do not share their field names."),
    kept(&["hash-rdb-load-max-template-entries"], LONG, "0", Runtime, Encodings, "No effect: hashes do not share their field names."),
    kept(&["hash-rdb-load-template-disassembly-threshold"], LONG, "0", Runtime, Encodings, "No effect: hashes do not share their field names."),
    kept(&["bitmap-default-roaring"], YES_NO, "no", Runtime, Encodings, "No effect: a bitmap is always a string."),
    kept(&["vset-force-single-threaded-execution"], YES_NO, "no", Runtime, Encodings, "No effect: there is no vector set type."),

    kept(&["io-threads"], Kind::Number { min: 1, max: 256 }, "1", Runtime, Threads, "No effect: use `shards` instead."),
    kept(&["io-threads-always-active"], YES_NO, "no", Runtime, Threads, "No effect: use `shards-active` instead."),
    kept(&["min-io-threads-avoid-copy-reply"], INT, "7", Runtime, Threads, "No effect: every shard does its own I/O."),
    kept(&["min-string-size-avoid-copy-reply"], SIZE, "16384", Runtime, Threads, "No effect: the size from which replies are not copied is fixed."),
    kept(&["min-string-size-avoid-copy-reply-threaded"], SIZE, "65536", Runtime, Threads, "No effect: every shard does its own I/O."),
    kept(&["prefetch-batch-max-size"], Kind::Number { min: 0, max: 128 }, "16", Runtime, Threads, "No effect: prefetching needs no tuning."),
    kept(&["lookahead"], Kind::Number { min: 1, max: i32::MAX as i64 }, "16", Runtime, Threads, "No effect: prefetching needs no tuning."),
    kept(&["priority-preemptive-poll-interval-us"], INT, "2000", Runtime, Threads, "No effect: replication and the cluster bus have their own thread."),
    kept(&["events-per-io-thread"], INT, "2", Runtime, Threads, "No effect: every shard does its own I/O."),
    kept(&["io-threads-do-reads"], YES_NO, "no", Start, Threads, "No effect: every shard does its own I/O."),
    kept(&["bio-cpulist", "bio_cpulist"], TEXT, "", Start, Threads, "No effect: `server-cpulist` applies to all threads."),
    kept(&["aof-rewrite-cpulist", "aof_rewrite_cpulist"], TEXT, "", Start, Threads, "No effect: no child process rewrites the append-only file."),
    kept(&["bgsave-cpulist", "bgsave_cpulist"], TEXT, "", Start, Threads, "No effect: no child process saves snapshots."),

    off(&["socket-mark-id"], Kind::Number { min: 0, max: u32::MAX as i64 }, &["0"], Start, Network, "marks on sockets"),
    kept(&["rdma-port"], Kind::Number { min: 0, max: u16::MAX as i64 }, "0", Runtime, Network, "No effect: there is no RDMA."),
    kept(&["rdma-bind"], Kind::Addresses, "", Runtime, Network, "No effect: there is no RDMA."),
    kept(&["rdma-rx-size"], Kind::ByteCount { min: 64 << 10, max: 16 << 20 }, "1048576", Start, Network, "No effect: there is no RDMA."),
    kept(&["rdma-completion-vector"], Kind::Number { min: -1, max: 1024 }, "-1", Start, Network, "No effect: there is no RDMA."),
    kept(&["mptcp"], YES_NO, "no", Start, Network, "No effect: clients that offer Multipath TCP fall back to TCP."),
    kept(&["max-new-connections-per-cycle"], Kind::Number { min: 1, max: 1000 }, "10", Runtime, Network, "No effect: how many connections are accepted at once is not configurable."),
    kept(&["maxclients-reserved"], INT, "0", Runtime, Clients, "No effect: no connections are reserved for administrators."),
    kept(&["priority-subnets"], Kind::Addresses, "", Runtime, Clients, "No effect: no client has priority by its address."),
    kept(&["extended-redis-compatibility"], YES_NO, "no", Runtime, Clients, "No effect: replies always use the names that Redis uses."),

    kept(&["activerehashing"], YES_NO, "yes", Runtime, Memory, "No effect: tables grow by segments and never rehash."),
    kept(&["active-defrag-max-scan-fields"], Kind::Number { min: 1, max: i64::MAX }, "1000", Runtime, Memory, "No effect: compaction visits every collection in steps."),
    kept(&["active-defrag-cycle-us"], Kind::Number { min: 0, max: 100_000 }, "500", Runtime, Memory, "No effect: a step of compaction has a fixed length."),
    kept(&["hash-seed"], TEXT, "", Start, Memory, "No effect: the seed is random, so a SCAN cursor is valid on one node only."),
    kept(&["key-memory-histograms"], YES_NO, "no", Runtime, Memory, "No effect: INFO has no histograms of key sizes in bytes."),
    kept(&["lazyexpire-nested-arbitrary-keys"], YES_NO, "yes", Runtime, Expiry, "No effect: it is not configurable which commands remove expired keys."),
    kept(&["jemalloc-bg-thread"], YES_NO, "yes", Runtime, Memory, "No effect: Basalt does not use jemalloc."),
    kept(&["disable-thp"], YES_NO, "yes", Start, Memory, "No effect: Basalt does not fork for snapshots, so huge pages cause no copy-on-write cost."),

    kept(&["crash-log-enabled"], YES_NO, "yes", Runtime, Observability, "No effect: a crash is always reported."),
    kept(&["crash-memcheck-enabled"], YES_NO, "yes", Runtime, Observability, "No effect: memory is not tested after a crash."),
    kept(&["ignore-warnings"], TEXT, "", Runtime, Observability, "No effect: no warning stops the start."),
    kept(&["enable-debug-assert"], YES_NO, "no", Start, Observability, "No effect: assertions are chosen when the program is built."),
    kept(&["use-exit-on-panic"], YES_NO, "no", Runtime, Observability, "No effect: a panic always aborts the process."),
    kept(&["hide-user-data-from-log"], YES_NO, "yes", Runtime, Observability, "No effect: no keys or values are logged."),
    kept(&["watchdog-period"], INT, "0", Runtime, Observability, "No effect: use `latency-monitor-threshold`, or the watchdog of systemd."),
    kept(&["off-cpu-tracking"], YES_NO, "yes", Runtime, Observability, "No effect: SLOWLOG does not report CPU time."),
    kept(&["stream-stats"], YES_NO, "no", Runtime, Observability, "No effect: INFO has no histograms of streams."),
    kept(&["hotkeys-top-k"], Kind::Number { min: 0, max: 1000 }, "0", Runtime, Observability, "No effect: use `HOTKEYS START` instead."),
    kept(&["hotkeys-sampling-percentage"], Kind::Number { min: 1, max: 100 }, "1", Runtime, Observability, "No effect: use `HOTKEYS START` instead."),
    kept(&["hotkeys-window-seconds"], Kind::Number { min: 1, max: 300 }, "1", Runtime, Observability, "No effect: use `HOTKEYS START` instead."),
    kept(&["debug-context"], TEXT, "", Runtime, Observability, "No effect: a crash report has no context."),

    obsolete(&["maxmemory-scripts"], "0", Scripting, "No effect: the limit of the script cache is fixed."),
    kept(&["lua-enable-insecure-api", "lua-enable-deprecated-api"], YES_NO, "no", Protected, Scripting, "No effect: scripts never have getfenv, setfenv or newproxy."),

    kept(&["loading-process-events-interval-bytes"], Kind::Bytes { min: 1024, max: i32::MAX as u64 }, "2mb", Runtime, Persistence, "No effect: clients are answered throughout a long load."),
    kept(&["rdb-del-sync-files"], YES_NO, "no", Runtime, Persistence, "No effect: the temporary files of a full sync are always removed."),
    kept(&["sanitize-dump-payload"], Kind::Choice(&["no", "yes", "clients"]), "no", Runtime, Persistence, "No effect: payloads are always checked."),
    kept(&["aof-use-rdb-preamble"], YES_NO, "yes", Runtime, Persistence, "No effect: the append-only file always begins with RDB data."),
    kept(&["aof-rewrite-incremental-fsync"], YES_NO, "yes", Runtime, Persistence, "No effect: `rdb-save-incremental-fsync` applies instead."),
    kept(&["aof-disable-auto-gc"], YES_NO, "no", Runtime, Persistence, "No effect: replaced parts of the append-only file are always removed."),
    kept(&["aof-load-corrupt-tail-max-size"], SIZE, "0", Runtime, Persistence, "No effect: a damaged file stops the start until `basalt check-aof --fix` has cut it."),
    kept(&["backupdirname"], TEXT, "backupdir", Start, Persistence, "No effect: there is no BACKUP command."),
    kept(&["backup-sealed-ttl"], LONG, "0", Runtime, Persistence, "No effect: there is no BACKUP command."),
    off(&["preload-file"], TEXT, &[""], Start, Persistence, "a start from a backup set"),
    kept(&["forkless-infrastructure-enabled"], YES_NO, "no", Start, Persistence, "No effect: snapshots never fork."),
    kept(&["forkless-policy"], Kind::Choice(&["require-fork", "prefer-forkless", "require-forkless"]), "require-fork", Runtime, Persistence, "No effect: snapshots never fork."),
    kept(&["rdb-version-check"], Kind::Choice(&["strict", "relaxed"]), "strict", Runtime, Persistence, "No effect: a newer version loads if all its records are known and its checksum holds."),

    kept(&["dual-channel-replication-enabled"], YES_NO, "no", Runtime, Replication, "No effect: a full sync needs no second connection."),
    kept(&["repl-rdb-channel"], YES_NO, "yes", Runtime, Replication, "No effect: a full sync needs no second connection."),
    kept(&["repl-throttling-enabled"], YES_NO, "no", Runtime, Replication, "No effect: clients are not slowed for a replica that lags."),
    obsolete(&["repl-compression-max-latency"], "100", Replication, "No effect: a frame is sent in the tick that fills it."),
    kept(&["repl-mptcp"], YES_NO, "no", Start, Replication, "No effect: replication uses TCP."),
    kept(&["repl-diskless-sync-period"], INT, "0", Runtime, Replication, "No effect: use `repl-diskless-sync-delay` instead."),

    kept(&["cluster-compatibility-sample-ratio"], Kind::Number { min: 0, max: 100 }, "0", Runtime, Cluster, "No effect: commands are not sampled for their use of slots."),
    kept(&["cluster-config-save-behavior"], Kind::Choice(&["sync", "best-effort"]), "sync", Runtime, Cluster, "No effect: a node that cannot save its node table keeps serving, and does not vote."),
    kept(&["cluster-replica-priority"], LONG, "0", Runtime, Cluster, "No effect: replicas are ranked by their offsets."),
    off(&["cluster-bus-port-protected-mode"], YES_NO, &["no"], Runtime, Cluster, "a check at start-up that `tls-cluster` is on"),
    kept(&["cluster-message-gossip-perc"], Kind::Number { min: 1, max: 100 }, "10", Runtime, Cluster, "No effect: the amount of gossip in a message is fixed."),

    kept(&["enable-module-command"], Kind::Choice(&["no", "yes", "local"]), "no", Start, Modules, "No effect: modules cannot be loaded."),
    kept(&["json-auto-create-deep-paths"], YES_NO, "no", Start, Modules, "No effect: JSON.SET creates no missing parents, and returns nil instead."),
    kept(&["cf-bucket-size"], Kind::Number { min: 1, max: 255 }, "2", Runtime, Modules, "No effect: cuckoo filters are not supported."),
    kept(&["cf-initial-size"], Kind::Number { min: 2, max: 1 << 30 }, "1024", Runtime, Modules, "No effect: cuckoo filters are not supported."),
    kept(&["cf-max-iterations"], Kind::Number { min: 1, max: 65_535 }, "20", Runtime, Modules, "No effect: cuckoo filters are not supported."),
    kept(&["cf-expansion-factor"], Kind::Number { min: 0, max: 32_768 }, "1", Runtime, Modules, "No effect: cuckoo filters are not supported."),
    kept(&["cf-max-expansions"], Kind::Number { min: 1, max: 65_536 }, "32", Runtime, Modules, "No effect: cuckoo filters are not supported."),

    kept(&["tls-dh-params-file"], TEXT, "", Runtime, Tls, "No effect: keys are exchanged over elliptic curves only."),
    off(&["tls-groups"], TEXT, &[""], Runtime, Tls, "a choice of key exchange groups"),
    kept(&["tls-alt-cert-file"], TEXT, "", Runtime, Tls, "No effect: all clients get the certificate of `tls-cert-file`."),
    kept(&["tls-alt-key-file"], TEXT, "", Runtime, Tls, "No effect: all clients get the certificate of `tls-cert-file`."),
    obsolete(&["tls-alt-key-file-pass"], "", Tls, "No effect: all clients get the certificate of `tls-cert-file`."),
    kept(&["max-new-tls-connections-per-cycle"], Kind::Number { min: 1, max: 1000 }, "1", Runtime, Tls, "No effect: handshakes are limited by a time budget per tick."),
];
