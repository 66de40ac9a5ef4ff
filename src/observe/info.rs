//! INFO: the data that it reports, and the selection of its sections.
//!
//! The INFO handler fills a [`NodeInfo`] from all shards and calls [`render`]. Field names and order match Redis 7.2.
//! Fields that do not apply to Basalt (forks, copy-on-write, I/O threads) have constant values,
//! because monitoring tools expect them. `basalt_version` and the `shards` section are Basalt extensions.

use super::info_text;
use super::memory::MemoryInfo;
use super::replication::Status;
use super::stats::ShardStats;
use crate::base::sort::IndirectSort;
use crate::commands::identity::Mode;
use crate::keyspace::miss_ratio::Estimate;
use crate::net::tls::Certificates;

/// All data that INFO reports.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeInfo {
    pub server: ServerInfo,
    pub clients: ClientsInfo,
    pub memory: MemoryInfo,
    pub persistence: PersistenceInfo,
    /// The counters of all shards, merged.
    pub stats: ShardStats,
    pub gauges: StatGauges,
    pub replication: ReplicationInfo,
    pub cpu: CpuInfo,
    /// Full command names (`config|get`), indexed by command ID. Those of unused commands may be empty.
    pub command_names: Vec<String>,
    /// `latency-tracking-info-percentiles`.
    pub latency_percentiles: Vec<f64>,
    /// The databases of all shards, merged by [`merge_databases`].
    pub databases: Vec<DbInfo>,
    /// Per-shard statistics, indexed by shard.
    pub shards: Vec<ShardInfo>,
    pub active_shards: usize,
    pub poll_interval_us: u64,
    pub balance: BalanceInfo,
    /// The text of the `sentinel` section, or `None` on a data node.
    pub sentinel: Option<String>,
    /// The text of the `keysizes` section, if it was requested.
    pub key_sizes: String,
}

/// Statistics on the rebalancing of slots between shards.
#[derive(Clone, Debug, Default)]
pub(crate) struct BalanceInfo {
    pub changes: u64,
    pub postponed: u64,
    /// A description of the latest rebalance that was completed or postponed, with its reason.
    pub last: String,
    /// The slot ranges and the shards that own them.
    pub slot_map: String,
    /// The patterns of the implicit tags in effect, separated by spaces.
    pub implicit_tags: String,
    /// A pattern that would save check-outs and fetches, or an empty string.
    pub implicit_tag_hint: String,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ServerInfo {
    pub basalt_version: String,
    pub git_sha1: String,
    pub git_dirty: bool,
    pub build_id: String,
    pub mode: Mode,
    /// `uname`: system name, release, machine.
    pub os: String,
    pub monotonic_clock: String,
    /// The I/O backend: `io_uring` or `epoll`.
    pub io_driver: &'static str,
    pub process_id: u32,
    /// The service manager that supervises the process, as INFO names it: `no`, `systemd`, ...
    pub supervised: String,
    /// The run ID: 40 hexadecimal digits, generated at every start.
    pub run_id: String,
    pub tcp_port: u16,
    pub time_us: u64,
    pub uptime_seconds: u64,
    pub hz: u64,
    pub configured_hz: u64,
    /// The LRU clock in seconds, modulo 2^24.
    pub lru_clock: u32,
    pub executable: String,
    pub config_file: String,
    pub availability_zone: String,
    /// The time left while a shutdown waits for replicas.
    pub shutdown_in_milliseconds: Option<u64>,
    pub listeners: Vec<Listener>,
    /// The certificates in use, or `None` without TLS.
    pub certificates: Option<Certificates>,
}

/// One `listenerN:` line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Listener {
    /// `tcp`, `unix`, `tls`.
    pub name: String,
    pub bind: Vec<String>,
    /// The port, or `None` for a Unix socket.
    pub port: Option<u16>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ClientsInfo {
    /// The number of connected clients, excluding replicas.
    pub connected: u64,
    pub cluster_connections: u64,
    pub maxclients: u64,
    pub recent_max_input_buffer: u64,
    pub recent_max_output_buffer: u64,
    pub blocked: u64,
    pub tracking: u64,
    pub pubsub: u64,
    pub watching: u64,
    pub watched_keys: u64,
    pub in_timeout_table: u64,
    pub blocking_keys: u64,
    pub blocking_keys_on_nokey: u64,
}

/// The progress of a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SnapshotInfo {
    pub running_s: u64,
    pub keys_written: u64,
    pub keys: u64,
}

impl SnapshotInfo {
    pub(crate) fn percent_written(self) -> f64 {
        100.0 * self.keys_written.min(self.keys) as f64 / self.keys.max(1) as f64
    }

    /// Combines the progress of two shards.
    pub(crate) fn merge(self, other: SnapshotInfo) -> SnapshotInfo {
        SnapshotInfo {
            running_s: self.running_s.max(other.running_s),
            keys_written: self.keys_written + other.keys_written,
            keys: self.keys + other.keys,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct PersistenceInfo {
    /// The progress of the running snapshot, if there is one.
    pub snapshot: Option<SnapshotInfo>,
    /// The duration of the last snapshot, in seconds.
    pub last_snapshot_s: Option<u64>,
    pub changes_since_last_save: u64,
    pub last_save_time: u64,
}

/// The gauges of the `stats` section. Its other fields are counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct StatGauges {
    /// The bytes of logged writes that the control executor has not yet merged into the replication stream.
    pub journal_pending_bytes: u64,
    /// The estimated percentage of keys that have expired but are not deleted yet.
    pub expired_stale_percent: f64,
    /// How long memory use has currently been above `maxmemory`.
    pub eviction_exceeded_ms: u64,
    pub miss_ratio: Estimate,
    /// The age of the oldest running compaction pass.
    pub defrag_ms: u64,
    pub pubsub_channels: u64,
    pub pubsub_patterns: u64,
    pub pubsub_shard_channels: u64,
    /// On a writable replica, the number of keys with an expiry that were written by the replica's own clients instead
    /// of its primary. The replica expires these keys itself.
    pub replica_expiring_keys: u64,
    /// The number of open connections to MIGRATE targets.
    pub migrate_links: u64,
    /// The number of keys tracked for client-side caching. `tracking_items` counts the readers of those keys, and
    /// `tracking_prefixes` counts the broadcast prefixes.
    pub tracking_keys: u64,
    pub tracking_items: u64,
    pub tracking_prefixes: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ReplicationInfo {
    pub status: Status,
    /// The number of replicas within the allowed lag, or `None` if `min-replicas-to-write` is off.
    pub good_replicas: Option<u64>,
    /// The value of `replica-priority`. The following fields hold `replica-read-only`, `replica-announced` and
    /// `repl-backlog-size`.
    pub priority: u32,
    pub read_only: bool,
    pub announced: bool,
    pub backlog_size: u64,
}

/// The CPU times from `getrusage`, in microseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct CpuInfo {
    pub sys_us: u64,
    pub user_us: u64,
    pub children_sys_us: u64,
    pub children_user_us: u64,
    /// The system CPU time of all shard threads. INFO reports it as `used_cpu_sys_main_thread`.
    pub executors_sys_us: u64,
    pub executors_user_us: u64,
}

/// One `dbN:` line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DbInfo {
    pub db: usize,
    pub keys: u64,
    pub expires: u64,
    /// The mean TTL of the keys that have an expiry.
    pub avg_ttl_ms: u64,
    /// The number of hashes and sets with an expiring field or member.
    pub subexpiry: u64,
}

/// One `shardN:` line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardInfo {
    pub slots: u64,
    pub keys: u64,
    pub expires: u64,
    pub connections: u64,
    pub used_memory: u64,
    pub ops_per_second: u64,
    /// The number of requests that hold or wait for locks on this shard.
    pub locks: u64,
    /// The number of this shard's keys that clients watch.
    pub watched_keys: u64,
    /// The CPU time of the shard's executor.
    pub cpu_us: u64,
    /// The shard's counters, which supply the remaining fields.
    pub counters: super::stats::Counters,
}

/// Merges the databases of several shards, omitting empty databases.
pub(crate) fn merge_databases(per_shard: impl IntoIterator<Item = Vec<DbInfo>>) -> Vec<DbInfo> {
    let mut merged: Vec<DbInfo> = Vec::new();
    for info in per_shard.into_iter().flatten().filter(|info| info.keys > 0) {
        match merged.iter_mut().find(|known| known.db == info.db) {
            None => merged.push(info),
            Some(known) => {
                let total_ms = u128::from(known.avg_ttl_ms) * u128::from(known.expires)
                    + u128::from(info.avg_ttl_ms) * u128::from(info.expires);
                known.keys += info.keys;
                known.subexpiry += info.subexpiry;
                known.expires += info.expires;
                known.avg_ttl_ms = total_ms.checked_div(u128::from(known.expires)).unwrap_or(0) as u64;
            }
        }
    }
    merged.indirect_sort_by_key(|info| info.db);
    merged
}

/// An INFO section. The variants are in output order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Section {
    Server,
    Tls,
    Clients,
    Memory,
    Persistence,
    Stats,
    Replication,
    Group,
    Cpu,
    Modules,
    Commandstats,
    Errorstats,
    Latencystats,
    Cluster,
    Keyspace,
    /// Needs a pass over all keys, so only its name selects it.
    Keysizes,
    Shards,
    Sentinel,
}

impl Section {
    pub(crate) const ALL: [Section; 18] = [
        Section::Server,
        Section::Tls,
        Section::Clients,
        Section::Memory,
        Section::Persistence,
        Section::Stats,
        Section::Replication,
        Section::Group,
        Section::Cpu,
        Section::Modules,
        Section::Commandstats,
        Section::Errorstats,
        Section::Latencystats,
        Section::Cluster,
        Section::Keyspace,
        Section::Keysizes,
        Section::Shards,
        Section::Sentinel,
    ];

    fn names(self) -> &'static [&'static str] {
        match self {
            Section::Server => &["server"],
            Section::Tls => &["tls"],
            Section::Clients => &["clients"],
            Section::Memory => &["memory"],
            Section::Persistence => &["persistence"],
            Section::Stats => &["stats"],
            Section::Replication => &["replication"],
            Section::Group => &["group"],
            Section::Cpu => &["cpu"],
            Section::Modules => &["modules", "module_list"],
            Section::Commandstats => &["commandstats"],
            Section::Errorstats => &["errorstats"],
            Section::Latencystats => &["latencystats"],
            Section::Cluster => &["cluster"],
            Section::Keyspace => &["keyspace"],
            Section::Keysizes => &["keysizes"],
            Section::Shards => &["shards"],
            Section::Sentinel => &["sentinel"],
        }
    }

    /// Returns whether this process has the section. A Sentinel has no sections about data.
    fn applies_to(self, node: &NodeInfo) -> bool {
        use Section::{Clients, Cpu, Sentinel, Server, Stats};
        match node.sentinel {
            _ if self == Section::Tls => node.server.certificates.is_some(),
            _ if self == Section::Group => node.replication.status.group.is_some(),
            Some(_) => matches!(self, Server | Clients | Stats | Cpu | Sentinel),
            None => self != Sentinel,
        }
    }

    fn is_in_default_set(self) -> bool {
        !matches!(self, Section::Commandstats | Section::Latencystats | Section::Keysizes)
    }
}

/// The sections that an INFO command requests, indexed like [`Section::ALL`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Sections([bool; Section::ALL.len()]);

impl Sections {
    /// Parses INFO's arguments, ignoring case. Unknown names are ignored as in Redis, where modules may add sections.
    pub(crate) fn parse<'a>(args: impl IntoIterator<Item = &'a [u8]>) -> Sections {
        let mut wanted = Sections::default();
        let mut none = true;
        for arg in args {
            none = false;
            let is = |name: &str| arg.eq_ignore_ascii_case(name.as_bytes());
            if is("all") || is("everything") {
                wanted.add(|section| section != Section::Keysizes);
            } else if is("default") {
                wanted.add(Section::is_in_default_set);
            } else {
                wanted.add(|section| section.names().iter().any(|name| is(name)));
            }
        }
        if none {
            wanted.add(Section::is_in_default_set);
        }
        wanted
    }

    fn add(&mut self, chosen: impl Fn(Section) -> bool) {
        Section::ALL.into_iter().filter(|section| chosen(*section)).for_each(|section| self.0[section as usize] = true);
    }

    pub(crate) fn has(&self, section: Section) -> bool {
        self.0[section as usize]
    }
}

/// Renders the requested sections, separated by blank lines.
pub(crate) fn render(node: &NodeInfo, sections: &Sections) -> String {
    let mut text = String::with_capacity(8 * 1024);
    for section in Section::ALL.into_iter().filter(|section| sections.has(*section) && section.applies_to(node)) {
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        info_text::section(&mut text, node, section);
    }
    text
}

/// Formats a size like INFO's `_human` fields, for example `967.66K`.
pub(crate) fn bytes_to_human(bytes: u64) -> String {
    const UNITS: [char; 5] = ['K', 'M', 'G', 'T', 'P'];
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    for (index, unit) in UNITS.into_iter().enumerate() {
        let shift = 10 * (index as u32 + 1);
        if bytes >> shift < 1024 {
            return format!("{:.2}{unit}", bytes as f64 / (1u64 << shift) as f64);
        }
    }
    format!("{bytes}B")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::stats::CallResult;

    fn parse(args: &[&str]) -> Sections {
        Sections::parse(args.iter().map(|arg| arg.as_bytes()))
    }

    fn node() -> NodeInfo {
        let mut stats = ShardStats::new(3);
        stats.record_call(0, 269_000, CallResult::Ok);
        stats.record_call(1, 6_000, CallResult::Ok);
        stats.record_call(1, 20_000, CallResult::Failed);
        stats.record_rejected(2);
        stats.record_error(b"ERR unknown command");
        NodeInfo {
            server: ServerInfo { basalt_version: "0.1.0".into(), run_id: "a".repeat(40), ..ServerInfo::default() },
            stats,
            command_names: vec!["config|get".into(), "set".into(), "get".into()],
            latency_percentiles: vec![50.0, 99.0, 99.9],
            databases: vec![DbInfo { db: 0, keys: 2, subexpiry: 1, ..DbInfo::default() }],
            shards: vec![ShardInfo { keys: 2, connections: 1, ..ShardInfo::default() }],
            ..NodeInfo::default()
        }
    }

    fn headers(text: &str) -> Vec<&str> {
        text.lines().filter(|line| line.starts_with('#')).collect()
    }

    #[test]
    fn sections_are_selected_as_redis_selects_them() {
        assert_eq!(parse(&[]), parse(&["default"]));
        assert_eq!(parse(&["all"]), parse(&["EVERYTHING"]));
        assert_eq!(parse(&["Default", "commandstats", "latencystats"]), parse(&["all"]));
        assert_eq!(parse(&["module_list"]), parse(&["modules"]));
        assert!(!parse(&[]).has(Section::Commandstats) && parse(&[]).has(Section::Errorstats));
        assert_eq!(render(&node(), &parse(&["nope"])), "");
        let two = render(&node(), &parse(&["keyspace", "cluster", "cluster"]));
        assert_eq!(
            two,
            "# Cluster\r\ncluster_enabled:0\r\n\r\n# Keyspace\r\ndb0:keys=2,expires=0,avg_ttl=0,subexpiry=1\r\n"
        );
    }

    #[test]
    fn headers_come_in_redis_order() {
        let text = render(&node(), &parse(&["all"]));
        let order = [
            "# Server",
            "# Clients",
            "# Memory",
            "# Persistence",
            "# Stats",
            "# Replication",
            "# CPU",
            "# Modules",
            "# Commandstats",
            "# Errorstats",
            "# Latencystats",
            "# Cluster",
            "# Keyspace",
            "# Shards",
        ];
        assert_eq!(headers(&text), order);
        assert!(text.split("\r\n").all(|line| line.is_empty() || line.starts_with("# ") || line.contains(':')));
        assert!(text.ends_with("\r\n") && !text.ends_with("\r\n\r\n") && !text.contains("\r\n\r\n\r\n"));
    }

    #[test]
    fn command_statistics_use_the_redis_format() {
        assert_eq!(
            render(&node(), &parse(&["commandstats", "errorstats", "latencystats"])),
            "# Commandstats\r\n\
             cmdstat_config|get:calls=1,usec=269,usec_per_call=269.00,rejected_calls=0,failed_calls=0\r\n\
             cmdstat_set:calls=2,usec=26,usec_per_call=13.00,rejected_calls=0,failed_calls=1\r\n\
             cmdstat_get:calls=0,usec=0,usec_per_call=0.00,rejected_calls=1,failed_calls=0\r\n\r\n\
             # Errorstats\r\nerrorstat_ERR:count=1\r\n\r\n\
             # Latencystats\r\n\
             latency_percentiles_usec_config|get:p50=270.335,p99=270.335,p99.9=270.335\r\n\
             latency_percentiles_usec_set:p50=6.015,p99=20.095,p99.9=20.095\r\n"
        );
    }

    /// Every field of redis-server 7.0.15 is present, in the same order. Redis 7.2 and Basalt only add fields.
    #[test]
    fn fields_and_their_order_match_redis() {
        let text = render(&node(), &parse(&["all"]));
        let ours: Vec<&str> =
            text.split("\r\n").filter_map(|line| line.split_once(':')).map(|(name, _)| name).collect();
        let mut rest = ours.iter();
        for name in include_str!("info_fields_7.0.15.txt").lines() {
            assert!(rest.any(|our| *our == name), "{name} is missing or out of order");
        }
        // As in Redis, each module has a line with the same name.
        let ours: Vec<&str> = ours.into_iter().filter(|name| *name != "module").collect();
        assert_eq!(ours.len(), ours.iter().collect::<std::collections::BTreeSet<_>>().len(), "a field is there twice");
    }

    #[test]
    fn the_server_section_shows_listeners_and_versions() {
        let mut node = node();
        node.server.tcp_port = 6379;
        node.server.listeners = vec![
            Listener { name: "tcp".into(), bind: vec!["127.0.0.1".into(), "-::1".into()], port: Some(6379) },
            Listener { name: "unix".into(), bind: vec!["/run/basalt.sock".into()], port: None },
        ];
        let text = render(&node, &parse(&["server"]));
        assert!(text.starts_with("# Server\r\nredis_version:7.4.6\r\nbasalt_version:0.1.0\r\n"));
        assert!(text.ends_with(
            "listener0:name=tcp,bind=127.0.0.1,bind=-::1,port=6379\r\nlistener1:name=unix,bind=/run/basalt.sock\r\n"
        ));
    }

    #[test]
    fn databases_of_shards_are_merged() {
        let core = |keys, expires, avg_ttl_ms| {
            vec![DbInfo { db: 1, keys, expires, avg_ttl_ms, subexpiry: keys }, DbInfo::default()]
        };
        let merged = merge_databases([core(10, 1, 100), core(5, 3, 500), core(1, 0, 0)]);
        assert_eq!(merged, [DbInfo { db: 1, keys: 16, expires: 4, avg_ttl_ms: 400, subexpiry: 16 }]);
    }

    #[test]
    fn sizes_are_formatted_with_units() {
        for (bytes, text) in
            [(0, "0B"), (1023, "1023B"), (990_888, "967.66K"), (7_135_232, "6.80M"), (25_276_502_016, "23.54G")]
        {
            assert_eq!(bytes_to_human(bytes), text);
        }
    }
}
