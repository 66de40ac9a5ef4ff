//! INFO and MEMORY: combines the reports of all shards into one view of the node. `observe/info_text.rs` formats the
//! fields of INFO, and `observe/memory.rs` the MEMORY replies.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::session::mode;
use super::{replication, sentinel, usage};
use crate::base::margin::Margin;
use crate::base::sort::IndirectSort;
use crate::base::version::VERSION;
use crate::base::{clock, memory, sys};
use crate::commands::Error;
use crate::commands::identity::Mode;
use crate::commands::lookup::{CommandId, Commands};
use crate::config::Config;
use crate::keyspace::CompressionTotals;
use crate::observe::info::BalanceInfo;
use crate::observe::info::{
    self, ClientsInfo, CpuInfo, DbInfo, Listener, NodeInfo, PersistenceInfo, ReplicationInfo, Section, Sections,
    ServerInfo, ShardInfo, SnapshotInfo, StatGauges,
};
use crate::observe::memory::{self as memory_report, DbOverhead, MemoryInfo, ThreadAllocations};
use crate::observe::replication::{LinkState, Status};
use crate::observe::stats::ShardStats;
use crate::pubsub::{Kind, Registry};
use crate::resp::{Args, Out};
use crate::runtime::DriverKind;
use crate::session::client::{Client, Connection, PauseReason};
use crate::shard::clients::memory::total_bytes;
use crate::shard::mesh::tasks::{TaskCall, build_reply};
use crate::shard::rebalance::client_moves::hold_moves;
use crate::shard::rebalance::tag_hint::TagHint;
use crate::shard::{Env, Shard, ShardIo};

/// The shards whose reports a reply needs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reporters {
    Own,
    Live,
    /// Also the dormant ones, for what they counted or allocated earlier.
    All,
}

impl Reporters {
    fn of(section: Section) -> Reporters {
        match section {
            Section::Server | Section::Replication | Section::Cluster | Section::Keysizes => Reporters::Own,
            Section::Clients | Section::Keyspace => Reporters::Live,
            _ => Reporters::All,
        }
    }
}

/// The statistics that one shard reports.
struct Report {
    slots: u64,
    stats: ShardStats,
    databases: Vec<DbInfo>,
    overhead: Vec<DbOverhead>,
    locks: usize,
    watched_keys: usize,
    cpu_us: u64,
    balance: BalanceInfo,
    tag_hint: TagHint,
    clients: usize,
    watching: usize,
    blocked: usize,
    with_timeout: usize,
    blocking_keys: usize,
    blocking_keys_on_nokey: usize,
    client_bytes: u64,
    max_input: u64,
    max_output: u64,
    stale_basis_points: u64,
    above_limit_ms: u64,
    /// The share of the time in percent, and the age, of a running compaction pass.
    compaction: Option<(u32, Duration)>,
    changes: u64,
    garbage: usize,
    snapshot: Option<SnapshotInfo>,
    last_snapshot_s: Option<u64>,
    subscribers: usize,
    tracking_clients: usize,
    tracked_keys: usize,
    tracked_items: usize,
    own_expiries: usize,
    lua_bytes: usize,
    migrate_links: usize,
}

impl Shard {
    /// Starts INFO. The calls of one tick that ask for the same sections share one report.
    pub(super) fn info_command(&mut self, client: &mut Client, id: CommandId, args: &Args<'_>) {
        let Some((core, _)) = self.env.executor().filter(|_| !client.session.modes.in_block) else {
            return self.start_call(client, id, args, info);
        };
        let sections = Sections::parse(args.iter_from(1));
        let leader = self.shared_calls.info.join(&core.tasks, sections.clone());
        self.start_call(client, id, args, move |call| async move {
            if let Some(leader) = leader {
                return match leader.await {
                    Some(text) => reply(&call, &text),
                    None => info(call).await,
                };
            }
            let followers = call.here(|shard, _| shard.shared_calls.info.close(&sections));
            let text = Rc::new(render(&call, &sections).await?);
            followers.into_iter().for_each(|follower| follower.send(text.clone()));
            reply(&call, &text)
        });
    }
}

/// Runs INFO with a report of its own.
pub(super) async fn info(call: Rc<TaskCall>) -> Result<Out, Error> {
    let sections = Sections::parse(call.args().iter_from(1));
    reply(&call, &render(&call, &sections).await?)
}

async fn render(call: &TaskCall, sections: &Sections) -> Result<String, Error> {
    let mut node = gather(
        call,
        Section::ALL
            .into_iter()
            .filter(|section| sections.has(*section))
            .map(Reporters::of)
            .fold(Reporters::Own, Ord::max),
        sections.has(Section::Commandstats) || sections.has(Section::Latencystats),
    )
    .await?;
    if node.server.mode == Mode::Sentinel {
        node.sentinel = Some(sentinel::info(call).await?);
    } else if sections.has(Section::Keysizes) {
        node.key_sizes = usage::key_sizes(call).await?;
    }
    Ok(info::render(&node, sections))
}

fn reply(call: &TaskCall, text: &str) -> Result<Out, Error> {
    build_reply(call.proto, |out| {
        out.verbatim(text);
        Ok(())
    })
}

pub(super) async fn memory(call: Rc<TaskCall>, id: CommandId) -> Result<Out, Error> {
    let name = call.here(|shard, _| shard.env.commands.get(id).name);
    if name == "purge" {
        call.on_all(|shard, _| shard.data.purge_memory(&shard.env)).await;
        return call.ok();
    }
    let stats = gather(&call, Reporters::All, false).await?.memory;
    build_reply(call.proto, |out| {
        match name {
            "stats" => memory_report::write_stats(out, &stats),
            "doctor" => out.verbatim(&memory_report::doctor(&stats)),
            "malloc-stats" => out.verbatim(&memory_report::malloc_stats(&stats, &threads())),
            _ => return Err(Error::Syntax),
        }
        Ok(())
    })
}

/// The bytes that are allocated, and the part of them that counts towards `maxmemory`.
#[derive(Clone, Copy)]
struct UsedMemory {
    used: u64,
    data: u64,
}

/// Queries the shards, and combines their reports.
async fn gather(call: &TaskCall, reporters: Reporters, with_commands: bool) -> Result<NodeInfo, Error> {
    // Read memory use first, because the reports allocate: up to most of a megabyte for a shard that has seen many
    // kinds of commands.
    let used = UsedMemory { used: memory::used_bytes() as u64, data: memory::settled_data_bytes() as u64 };
    let status = replication::status(call).await?;
    let hold = if reporters == Reporters::Own { None } else { Some(hold_moves(&call.core).await) };
    let shards = match reporters {
        Reporters::Own => vec![call.here(|shard, _| shard.env.id)],
        Reporters::Live => call.live().to_vec(),
        Reporters::All => call.all(),
    };
    let mut reports = call.reports(&shards, move |shard, io| shard.report(io, with_commands)).await;
    drop(hold);
    Ok(call.here(|shard, io| {
        shard.pubsub.receive_announcements(&shard.env);
        node_info(
            &shard.env,
            shard.pubsub.registry(),
            shard.tracking.prefix_count(),
            io.driver(),
            used,
            &mut reports,
            status,
        )
    }))
}

impl Shard {
    /// Collects this shard's statistics from its parts.
    fn report(&mut self, io: &mut ShardIo, with_commands: bool) -> Report {
        let now_ms = self.env.now.unix_ms;
        let above_limit = self.evictor().sample_time_above_limit();
        let mut stats = if with_commands { self.metrics.stats.clone() } else { self.metrics.stats.without_commands() };
        let keys = self.data.keyspace().stats();
        stats.counters.keyspace_hits += keys.hits;
        stats.counters.keyspace_misses += keys.misses;
        stats.counters.expired_keys += keys.expired;
        stats.counters.expired_fields += keys.expired_fields;
        stats.counters.evicted_keys += keys.evicted;
        stats.counters.dump_payload_sanitizations += keys.checked_payloads;
        stats.counters.ring_enters += io.counters.enters;
        stats.counters.parks += io.counters.parks;
        stats.counters.wakeups_sent += io.counters.wake_ups_sent;
        stats.counters.messages_sent += io.counters.messages_sent;
        let mut report = Report {
            slots: self.data.keyspace().slots().len() as u64,
            stats,
            databases: Vec::new(),
            overhead: Vec::new(),
            locks: self.transactions.lock_table().len(),
            watched_keys: self.transactions.watches().len(),
            cpu_us: sys::thread_cpu_time().map_or(0, |time| time.as_micros() as u64),
            balance: self.coordinator.balance_info().clone(),
            tag_hint: self.key_usage.hint().clone(),
            clients: 0,
            watching: 0,
            blocked: self.transactions.blocked().len(),
            with_timeout: self.transactions.blocked().count_with_timeout(),
            blocking_keys: self.transactions.waiters().keys(),
            blocking_keys_on_nokey: self.transactions.waiters().keys_woken_by_deletion(),
            client_bytes: 0,
            max_input: 0,
            max_output: 0,
            stale_basis_points: keys.expired_stale_basis_points,
            above_limit_ms: above_limit.as_millis() as u64,
            compaction: self.data.running_compaction(),
            changes: self.data.changes(),
            garbage: self.data.upkeep().pending_frees(),
            snapshot: self.data.snapshot_info(self.env.now.steady_ms),
            last_snapshot_s: self.data.snapshots().last_duration_seconds(),
            subscribers: self.pubsub.registry().clients(),
            tracking_clients: self.tracking.client_count(),
            tracked_keys: self.tracking.table().keys(),
            tracked_items: self.tracking.table().items(),
            migrate_links: self.migrate_pool.open_links(),
            lua_bytes: self.scripts.memory_bytes(),
            own_expiries: self.data.own_expiries().len(),
        };
        for db in 0..self.data.keyspace().used_databases() {
            let stats = self.data.keyspace().db_stats(db, now_ms);
            report.databases.push(DbInfo {
                db,
                keys: stats.keys as u64,
                expires: stats.expires as u64,
                avg_ttl_ms: stats.average_ttl_ms,
                subexpiry: stats.with_expiring_fields as u64,
            });
            if stats.keys > 0 {
                let table_bytes = self.data.keyspace().overhead_bytes(db) as u64;
                report.overhead.push(DbOverhead { db, table_bytes, expires_bytes: 8 * stats.expires as u64 });
            }
        }
        for Connection { input, client } in self.clients.iter() {
            let held = (input.bytes.capacity() + input.later.len() + input.parser.held_bytes()) as u64;
            let output = client.output_bytes() as u64;
            report.clients += 1;
            report.watching += usize::from(!client.block.watched.is_empty());
            report.blocked += usize::from(client.paused_by.has(PauseReason::PAUSE));
            report.client_bytes += total_bytes(self.pubsub.registry(), held as usize, client) as u64;
            report.max_input = report.max_input.max(held);
            report.max_output = report.max_output.max(output);
        }
        report
    }
}

/// Combines the reports. The subscriptions and the number of tracked `prefixes` are the same on every live shard.
fn node_info(
    env: &Env,
    registry: &Registry,
    prefixes: usize,
    driver: DriverKind,
    used: UsedMemory,
    reports: &mut [Report],
    status: Status,
) -> NodeInfo {
    let mut stats = ShardStats::default();
    reports.iter_mut().for_each(|report| stats.absorb(&mut report.stats));
    let reports = &*reports;
    let total = |of: fn(&Report) -> u64| reports.iter().map(of).sum::<u64>();
    let config: &Config = &env.config;
    NodeInfo {
        server: ServerInfo {
            shutdown_in_milliseconds: status.shutdown_in.map(|time| time.as_millis() as u64),
            ..server_info(env, driver)
        },
        clients: ClientsInfo {
            cluster_connections: status.bus_links as u64,
            // As in Redis, a primary is a client of its replica.
            connected: total(|report| report.clients as u64) + u64::from(has_primary(&status)),
            maxclients: config.maxclients.into(),
            pubsub: total(|report| report.subscribers as u64),
            recent_max_input_buffer: reports.iter().map(|report| report.max_input).max().unwrap_or(0),
            recent_max_output_buffer: reports.iter().map(|report| report.max_output).max().unwrap_or(0),
            tracking: total(|report| report.tracking_clients as u64),
            watching: total(|report| report.watching as u64),
            watched_keys: total(|report| report.watched_keys as u64),
            blocked: total(|report| report.blocked as u64),
            in_timeout_table: total(|report| report.with_timeout as u64),
            blocking_keys: total(|report| report.blocking_keys as u64),
            blocking_keys_on_nokey: total(|report| report.blocking_keys_on_nokey as u64),
        },
        memory: memory_info(env, used, reports, &status),
        persistence: PersistenceInfo {
            changes_since_last_save: total(|report| report.changes)
                .saturating_sub(env.shared.persistence.saved_changes.load(Ordering::Relaxed)),
            last_save_time: env.shared.persistence.last_save_s.load(Ordering::Relaxed),
            snapshot: reports.iter().filter_map(|report| report.snapshot).reduce(SnapshotInfo::merge),
            last_snapshot_s: reports.iter().filter_map(|report| report.last_snapshot_s).max(),
        },
        gauges: StatGauges {
            journal_pending_bytes: env.shared.sequencer.unmerged_bytes() as u64,
            expired_stale_percent: total(|report| report.stale_basis_points) as f64 / 100.0 / reports.len() as f64,
            pubsub_channels: registry.name_count(Kind::Channel) as u64,
            pubsub_patterns: registry.name_count(Kind::Pattern) as u64,
            pubsub_shard_channels: registry.name_count(Kind::ShardChannel) as u64,
            replica_expiring_keys: total(|report| report.own_expiries as u64),
            migrate_links: total(|report| report.migrate_links as u64),
            tracking_keys: total(|report| report.tracked_keys as u64),
            tracking_items: total(|report| report.tracked_items as u64),
            tracking_prefixes: prefixes as u64,
            miss_ratio: env.shared.memory.miss_ratio.estimate(),
            eviction_exceeded_ms: total(|report| report.above_limit_ms),
            defrag_ms: reports
                .iter()
                .filter_map(|report| Some(report.compaction?.1.as_millis() as u64))
                .max()
                .unwrap_or(0),
        },
        replication: replication_info(env, status),
        cpu: cpu_info(),
        command_names: used_command_names(&env.commands, &stats),
        latency_percentiles: config.latency_tracking_info_percentiles.clone(),
        databases: info::merge_databases(reports.iter().map(|report| report.databases.clone())),
        active_shards: env.shared.active_shards(),
        poll_interval_us: env.shared.shards.poll_interval_us.load(Ordering::Relaxed),
        balance: BalanceInfo {
            slot_map: env.slots.to_string(),
            implicit_tags: config.implicit_tags().join(" "),
            implicit_tag_hint: TagHint::best(reports.iter().map(|report| &report.tag_hint)),
            ..reports.first().map(|report| report.balance.clone()).unwrap_or_default()
        },
        shards: reports.iter().map(shard_info).collect(),
        sentinel: None,
        key_sizes: String::new(),
        stats,
    }
}

fn replication_info(env: &Env, status: Status) -> ReplicationInfo {
    let config: &Config = &env.config;
    let counts = config.min_replicas_to_write > 0 && config.min_replicas_max_lag > 0;
    ReplicationInfo {
        good_replicas: counts.then(|| env.shared.replication.good_replicas.load(Ordering::Relaxed) as u64),
        priority: config.replica_priority,
        read_only: config.replica_read_only,
        announced: config.replica_announced,
        backlog_size: config.repl_backlog_size,
        status,
    }
}

fn server_info(env: &Env, driver: DriverKind) -> ServerInfo {
    let config: &Config = &env.config;
    let now_us = clock::unix_us();
    let hz = u64::from(config.hz.clamp(1, 500));
    let mut listeners = Vec::new();
    for (name, port) in config.ports() {
        let bind = config.bind.iter().map(ToString::to_string).collect();
        listeners.push(Listener { name: name.into(), bind, port: Some(port) });
    }
    if !config.unixsocket.is_empty() {
        listeners.push(Listener {
            name: "unix".into(),
            bind: vec![config.unixsocket.display().to_string()],
            port: None,
        });
    }
    ServerInfo {
        basalt_version: VERSION.number.into(),
        git_sha1: VERSION.commit.into(),
        git_dirty: VERSION.is_dirty,
        mode: mode(config),
        os: sys::operating_system(),
        monotonic_clock: if cfg!(target_arch = "x86_64") { "X86 TSC" } else { "POSIX clock_gettime" }.into(),
        io_driver: driver.name(),
        process_id: std::process::id(),
        supervised: config.supervised.name().into(),
        run_id: env.shared.process.run_id.clone(),
        tcp_port: config.main_port(),
        certificates: config.tls.as_ref().map(|tls| tls.certificates().clone()),
        time_us: now_us,
        uptime_seconds: env.shared.process.started.elapsed().as_secs(),
        hz,
        configured_hz: config.hz.into(),
        lru_clock: (env.now.unix_ms / 1000) as u32 & 0x00ff_ffff,
        executable: std::env::current_exe().map(|path| path.display().to_string()).unwrap_or_default(),
        availability_zone: config.availability_zone.clone(),
        config_file: config.file.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
        listeners,
        ..ServerInfo::default()
    }
}

fn memory_info(env: &Env, UsedMemory { used, data }: UsedMemory, reports: &[Report], status: &Status) -> MemoryInfo {
    let rss = memory::resident_bytes().unwrap_or(0) as u64;
    let mut databases: Vec<DbOverhead> = Vec::new();
    for part in reports.iter().flat_map(|report| &report.overhead) {
        match databases.iter_mut().find(|known| known.db == part.db) {
            Some(known) => {
                known.table_bytes += part.table_bytes;
                known.expires_bytes += part.expires_bytes;
            }
            None => databases.push(*part),
        }
    }
    databases.indirect_sort_by_key(|database| database.db);
    // The backlog, the append-only file and the replicas share one buffer. Report each byte under only one of them.
    let beyond_backlog = status.replicas_bytes as u64;
    let stream = status.backlog.map_or(0, |backlog| backlog.bytes as u64).max(beyond_backlog);
    let aof_buffer = status.files.log.map_or(0, |log| log.waiting_bytes).min(beyond_backlog);
    MemoryInfo {
        used,
        rss,
        lua: reports.iter().map(|report| report.lua_bytes as u64).sum(),
        scripts: env.shared.scripting.registry.stats(),
        peak: memory::peak_bytes() as u64,
        startup: env.shared.memory.startup_bytes.load(Ordering::Relaxed) as u64,
        allocator_allocated: used,
        allocator_active: rss,
        allocator_resident: rss,
        total_system: sys::total_system_bytes(),
        maxmemory: env.config.maxmemory,
        effective_maxmemory: Margin::now().effective_maxmemory(env.config.maxmemory as usize) as u64,
        maxmemory_policy: env.config.maxmemory_policy.name(),
        allocator: "mimalloc",
        cluster_links: status.bus_bytes as u64,
        cluster_slot_import: status.slot_import_bytes as u64,
        cluster_slot_export: status.slot_export_bytes as u64,
        aof_buffer,
        replication_backlog: stream - beyond_backlog,
        replication_buffers: stream - aof_buffer,
        clients_replicas: beyond_backlog - aof_buffer,
        not_counted_for_evict: used.saturating_sub(data),
        replicas: status.replicas.len() as u64,
        clients_normal: reports.iter().map(|report| report.client_bytes).sum(),
        defrag_cpu_percent: reports.iter().filter_map(|report| Some(report.compaction?.0)).max().unwrap_or(0),
        lazyfree_pending_objects: reports.iter().map(|report| report.garbage as u64).sum(),
        lazyfreed_objects: reports.iter().map(|report| report.stats.counters.lazyfreed_objects).sum(),
        compression: CompressionTotals::current(),
        keys: reports.iter().flat_map(|report| &report.databases).map(|database| database.keys).sum(),
        databases,
        clients: reports.iter().map(|report| report.clients as u64).sum(),
    }
}

/// Returns the full command names, indexed by id.
pub(super) fn command_names(commands: &Commands) -> Vec<String> {
    (0..commands.count()).map(|id| commands.full_name(CommandId(id as u16)).to_owned()).collect()
}

/// Returns the full command names, indexed by id, and leaves those of unused commands empty.
fn used_command_names(commands: &Commands, stats: &ShardStats) -> Vec<String> {
    let name = |id, is_used| if is_used { commands.full_name(CommandId(id)).to_owned() } else { String::new() };
    (0..).zip(stats.commands()).map(|(id, command)| name(id, command.is_used())).collect()
}

fn has_primary(status: &Status) -> bool {
    status.link.as_ref().is_some_and(|link| link.state == LinkState::Connected)
}

fn shard_info(report: &Report) -> ShardInfo {
    ShardInfo {
        slots: report.slots,
        keys: report.databases.iter().map(|database| database.keys).sum(),
        expires: report.databases.iter().map(|database| database.expires).sum(),
        connections: report.clients as u64,
        used_memory: report.overhead.iter().map(|database| database.table_bytes).sum(),
        ops_per_second: report.stats.rates.commands.per_second(),
        locks: report.locks as u64,
        watched_keys: report.watched_keys as u64,
        cpu_us: report.cpu_us,
        counters: report.stats.counters.clone(),
    }
}

fn threads() -> Vec<ThreadAllocations> {
    memory::by_thread()
        .into_iter()
        .enumerate()
        .map(|(number, bytes)| ThreadAllocations { thread: format!("thread{number}"), net_bytes: bytes })
        .collect()
}

fn cpu_info() -> CpuInfo {
    let sys::CpuTime { sys_us, user_us } = sys::CpuTime::of_process();
    let sys::CpuTime { sys_us: children_sys_us, user_us: children_user_us } = sys::CpuTime::of_children();
    CpuInfo { sys_us, user_us, children_sys_us, children_user_us, executors_sys_us: sys_us, executors_user_us: user_us }
}
