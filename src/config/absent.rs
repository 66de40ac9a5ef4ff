//! Redis directives that Basalt accepts but does not implement.
//!
//! - `kept`: tunes something that Basalt does differently or not at all. Any valid value is accepted, reported and
//!   rewritten.
//! - `off`: controls a feature that Basalt lacks. Only a value that disables the feature is accepted.
//! - `line`: has no stored value.

use super::table::Change::{Runtime, Start};
use super::table::Feature::*;
use super::table::{Change, Directive, Feature, Off, Storage};
use super::values::Kind;

const YES_NO: Kind = Kind::YesNo;
const TEXT: Kind = Kind::Text;
const INT: Kind = Kind::Number { min: 0, max: i32::MAX as i64 };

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
    line(&["loadmodule"], "loadmodule PATH ARGUMENT...", Modules, "Rejected: modules are not supported."),
    line(&["sentinel"], "sentinel ...", Sentinel, "Configures what a Sentinel monitors. Valid only with `basalt --sentinel`."),

    line(&["list-max-ziplist-entries"], "list-max-ziplist-entries COUNT", Encodings, "No effect: Redis 3.2 dropped it."),
    line(&["list-max-ziplist-value"], "list-max-ziplist-value BYTES", Encodings, "No effect: Redis 3.2 dropped it."),
    line(&["lua-replicate-commands"], "lua-replicate-commands yes|no", Scripting, "No effect: the effects of scripts are always replicated."),

    kept(&["array-slice-size"], INT, "4096", Runtime, Encodings, "No effect: there is no array type."),
    kept(&["array-sparse-kmax"], INT, "10", Runtime, Encodings, "No effect: there is no array type."),
    kept(&["array-sparse-kmin"], INT, "5", Runtime, Encodings, "No effect: there is no array type."),

    kept(&["io-threads"], Kind::Number { min: 1, max: 128 }, "1", Start, Threads, "No effect: use `shards` instead."),
    kept(&["events-per-io-thread"], INT, "2", Runtime, Threads, "No effect."),
    kept(&["io-threads-do-reads"], YES_NO, "no", Start, Threads, "No effect: every shard does its own I/O."),
    off(&["server_cpulist"], TEXT, &[""], Start, Threads, "CPU lists (use taskset instead: shards run on the CPUs of the affinity mask)"),
    off(&["bio_cpulist"], TEXT, &[""], Start, Threads, "background I/O threads"),
    off(&["aof_rewrite_cpulist"], TEXT, &[""], Start, Threads, "a child process that rewrites the append-only file"),
    off(&["bgsave_cpulist"], TEXT, &[""], Start, Threads, "a child process that saves"),

    off(&["socket-mark-id"], Kind::Number { min: 0, max: u32::MAX as i64 }, &["0"], Start, Network, "marks on sockets"),

    kept(&["activerehashing"], YES_NO, "yes", Runtime, Memory, "No effect: tables grow by segments and never rehash."),
    kept(&["active-defrag-max-scan-fields"], Kind::Number { min: 1, max: i64::MAX }, "1000", Runtime, Memory, "No effect: compaction visits every collection in steps."),
    kept(&["jemalloc-bg-thread"], YES_NO, "yes", Runtime, Memory, "No effect: Basalt does not use jemalloc."),
    kept(&["disable-thp"], YES_NO, "yes", Start, Memory, "No effect: Basalt does not fork for snapshots, so huge pages cause no copy-on-write cost."),

    off(&["syslog-enabled"], YES_NO, &["no"], Start, Observability, "logging to syslog"),
    kept(&["syslog-ident"], TEXT, "basalt", Start, Observability, "No effect."),
    kept(&["syslog-facility"], Kind::Choice(&["user", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7"]), "local0", Start, Observability, "No effect."),
    kept(&["crash-log-enabled"], YES_NO, "yes", Runtime, Observability, "No effect: a panic is always reported."),
    kept(&["crash-memcheck-enabled"], YES_NO, "yes", Runtime, Observability, "No effect."),
    kept(&["ignore-warnings"], TEXT, "", Runtime, Observability, "No effect."),
    kept(&["enable-debug-assert"], YES_NO, "no", Start, Observability, "No effect."),
    kept(&["use-exit-on-panic"], YES_NO, "no", Runtime, Observability, "No effect."),
    kept(&["hide-user-data-from-log"], YES_NO, "yes", Runtime, Observability, "No effect: no keys or values are logged."),

    off(&["locale-collate"], TEXT, &[""], Runtime, Process, "collation by locale"),

    kept(&["loading-process-events-interval-bytes"], Kind::Bytes { min: 1024, max: i32::MAX as u64 }, "2mb", Runtime, Persistence, "No effect."),
    kept(&["rdb-del-sync-files"], YES_NO, "no", Runtime, Persistence, "No effect."),
    kept(&["sanitize-dump-payload"], Kind::Choice(&["no", "yes", "clients"]), "no", Runtime, Persistence, "No effect: payloads are always checked."),
    kept(&["aof-use-rdb-preamble"], YES_NO, "yes", Runtime, Persistence, "No effect: the append-only file always begins with RDB data."),
    kept(&["aof-rewrite-incremental-fsync"], YES_NO, "yes", Runtime, Persistence, "No effect: `rdb-save-incremental-fsync` applies instead."),
    kept(&["aof-disable-auto-gc"], YES_NO, "no", Runtime, Persistence, "No effect."),

    kept(&["dual-channel-replication-enabled"], YES_NO, "no", Runtime, Replication, "No effect: a full sync needs no second connection."),
    kept(&["repl-diskless-sync-period"], INT, "0", Runtime, Replication, "No effect: use `repl-diskless-sync-delay` instead."),

    kept(&["cluster-compatibility-sample-ratio"], Kind::Number { min: 0, max: 100 }, "0", Runtime, Cluster, "No effect."),
    kept(&["cluster-config-save-behavior"], Kind::Choice(&["sync", "best-effort"]), "sync", Runtime, Cluster, "No effect: a node that cannot save its node table keeps serving, and does not vote."),

    kept(&["enable-module-command"], Kind::Choice(&["no", "yes", "local"]), "no", Start, Modules, "No effect: modules are not supported."),

    kept(&["tls-dh-params-file"], TEXT, "", Runtime, Tls, "No effect: keys are exchanged over elliptic curves only."),
    kept(&["max-new-tls-connections-per-cycle"], Kind::Number { min: 1, max: 1000 }, "1", Runtime, Tls, "No effect: handshakes are limited by a time budget per tick."),
];
