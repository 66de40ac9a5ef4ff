//! The control executor: the thread beside the shards that owns node-wide state such as the replication stream.
//!
//! It merges the write logs of all shards, keeps the backlog, and owns the links to replicas, to a primary and to the
//! cluster. It also receives the termination signals, so that no shard has to poll for them.
//!
//! [`ControlExecutor`] holds the parts and fixes the order of one tick: events, messages, then `end_tick`.
//! - `requests` dispatches what shards ask for.
//! - `collector` lets the shards' log batches accumulate under load.
//! - `flow` slows writers for the readers of the stream.
//! - `barriers` queues work that all shards do at one moment, such as a snapshot's `cut`.
//! - `roles` queues role changes.
//! - [`replication`] has the links to replicas and to a primary.
//! - [`persistence`] saves and loads `dump.rdb` and the append-only file.
//! - [`cluster`] has the bus, slot migration, and the links between the groups of a cluster.
//! - `group` has the links to the other members, and lets the group choose the role.
//! - `shutdown` ends the process.
//!
//! A part owns its state and borrows the few other parts that it needs. A step that can start work in any other part,
//! such as an action of a state machine, is a method of [`ControlExecutor`] in the module of the part that it concerns.
//!
//! Knows shards only by their messages.

mod barriers;
pub mod cluster;
mod collector;
mod cut;
mod flow;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz_entries;
pub mod group;
pub(crate) mod persistence;
pub mod replication;
mod requests;
mod roles;
mod shutdown;

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::error;

pub use self::persistence::MAX_SYNCS_BEFORE_SAVE;
pub use self::replication::primary::repair::MAX_NAMES_BESIDE_SAVE;
pub use self::replication::replica::repair::MAX_PATCH_BYTES;
use crate::base::clock;
use crate::commands::lookup::Commands;
use crate::config::Config;
use crate::observe::daemon::Signals;
use crate::observe::replication::Status;
use crate::runtime::{Event, ExecutorId, Service, tokens};
use crate::shard::mesh::tasks::Answer;
use crate::shard::orders::Order;
use crate::shard::{HandoverPeer, Message, ShardIo, Shared};
use barriers::Barriers;
use cluster::{ClusterSide, GroupClusterSide, Migrations};
use collector::{Collector, Demand};
use group::GroupSide;
use group::verify::Verifier;
use persistence::{Files, StartupFiles};
use replication::primary::Event as PrimaryEvent;
use replication::primary::io::PrimarySide;
use replication::replica::apply::Applier;
use replication::replica::dispatch::Dispatcher;
use replication::replica::io::ReplicaSide;
use replication::replica::late_reads::LateReads;
use replication::status::Stats;
use roles::Roles;
use shutdown::ShutdownState;

tokens! {
    /// The descriptors that the control executor listens on or watches. A resolver signals finished name lookups.
    enum Token {
        Signals,
        FileThreads,
        PrimarySpools,
        ReplicaSpools,
        ReplicaResolver,
        InquiryResolver,
        GroupStateSaved,
        CatalogSaved,
        GroupResolver,
        /// SENTINEL FAILOVER on the group's Sentinel port.
        HandOverRequested,
        BusListener,
        /// Of the cluster bus, or of the links between groups, which replace it.
        BusResolver,
        NodesFileSaved,
        MigrationResolver,
    }
}

/// The interval of the control executor's periodic work.
const TIMER_INTERVAL: Duration = Duration::from_millis(100);
/// On a member of a group that work may be this much early or late, so that it shares the wake-up for a beacon.
const MEMBER_TIMER_SLACK: Duration = Duration::from_millis(8);

/// The shared state, configuration and command table, which every part of the control executor may read.
pub(crate) struct Env {
    shared: Arc<Shared>,
    config: Arc<Config>,
    commands: Arc<Commands>,
}

/// The descriptors and files that are opened for the control executor before any executor starts.
pub(crate) struct Opened {
    pub signals: Signals,
    pub found: StartupFiles,
    pub cluster: Option<Box<ClusterSide>>,
    pub group: Option<Box<GroupSide>>,
    pub group_cluster: Option<Box<GroupClusterSide>>,
}

pub(crate) struct ControlExecutor {
    env: Env,
    collector: Collector,
    /// The requests of this tick and of the previous one for INFO or ROLE. They wait for a whole pass over the
    /// mailboxes, so that the offset includes every batch that was sent before them.
    status_requests: Vec<Answer<Status>>,
    due_status_requests: Vec<Answer<Status>>,
    barriers: Barriers,
    roles: Roles,
    primary: PrimarySide,
    replica: ReplicaSide,
    late_reads: LateReads,
    stats: Stats,
    files: Files,
    cluster: Option<Box<ClusterSide>>,
    migrations: Migrations,
    group: Option<Box<GroupSide>>,
    /// Takes the place of `cluster` if the node has a group too.
    group_cluster: Option<Box<GroupClusterSide>>,
    verifier: Verifier,
    shutdown: ShutdownState,
    signals: Signals,
    /// Whether the signal descriptor has become readable during this tick.
    signalled: bool,
    /// When the periodic work is due.
    timer_due: Instant,
    stop: bool,
}

impl ControlExecutor {
    pub(crate) fn new(
        io: &mut ShardIo,
        opened: Opened,
        shared: Arc<Shared>,
        config: Arc<Config>,
        commands: Arc<Commands>,
        hash_seed: u64,
    ) -> ControlExecutor {
        let Opened { signals, found, cluster, group, group_cluster } = opened;
        group_cluster.iter().for_each(|cluster| cluster.start(io));
        group.iter().for_each(|group| group.start(io));
        io.watch(Token::Signals, signals.fd());
        let mut primary = PrimarySide::new(&config, shared.replication.initial_id.clone());
        primary.machine.set_counts_unverified(config.repl_count_unverified);
        let applier = Applier::new(commands.clone(), shared.shards.initial_slots.copy());
        let dispatcher = Dispatcher::new(commands.clone(), hash_seed);
        let replica = ReplicaSide::new(applier, dispatcher, cluster.is_some());
        let mut executor = ControlExecutor {
            env: Env { shared, config, commands },
            collector: Collector::new(Instant::now()),
            status_requests: Vec::new(),
            due_status_requests: Vec::new(),
            barriers: Barriers::default(),
            roles: Roles::default(),
            primary,
            replica,
            late_reads: LateReads::default(),
            stats: Stats::default(),
            files: Files::default(),
            migrations: Migrations::new(cluster.is_some()),
            cluster,
            group,
            group_cluster,
            verifier: Verifier::default(),
            shutdown: ShutdownState::default(),
            signals,
            signalled: false,
            timer_due: Instant::now() + TIMER_INTERVAL,
            stop: false,
        };
        let restores = found.has_data();
        executor.start_from_files(io, found);
        if let Some(target) = executor.env.config.replicaof.clone().filter(|_| !restores) {
            // The shards already start as replicas, so only the control executor has to take the role.
            executor.change_role(io, Some(target), 0);
        }
        if !restores {
            executor.join_cluster(io);
        }
        executor
    }

    /// Applies a changed configuration.
    fn set_config(&mut self, io: &mut ShardIo, config: Arc<Config>) {
        self.primary.set_config(&config);
        self.primary.machine.set_counts_unverified(config.repl_count_unverified);
        if let Some(cluster) = &mut self.cluster {
            cluster.configure(&config);
        }
        self.group.iter_mut().for_each(|group| group.configure(&config));
        self.group_cluster.iter_mut().for_each(|cluster| cluster.configure(&config));
        self.env.config = config;
        self.replica.configure(&self.env.config);
        self.configure_files(io);
    }

    /// Returns how soon replicas, the append-only file and their waiting clients need new writes.
    fn demand(&self) -> Demand {
        let group_waits = self.group.as_ref().is_some_and(|group| group.awaits_writes(&self.env.config));
        if group_waits || self.primary.machine.awaits_writes() {
            return Demand::Immediate;
        }
        match self.files.demand(&self.env.config, self.primary.machine.stream()) {
            Demand::Background if !self.primary.machine.has_replicas() => Demand::FileOnly,
            demand => demand,
        }
    }

    /// Passes the collected log batches to slot migrations and the replication stream.
    fn merge_batches(&mut self, io: &mut ShardIo) {
        while let Some(batch) = self.collector.pop() {
            self.migrations.on_log(&batch);
            self.drive_primary(io, PrimaryEvent::Log(batch));
        }
    }

    /// Merges the collected log batches and expects the next ones without delay. Call this before handling a message or
    /// a signal, which may depend on batches that have arrived or are on their way.
    fn stop_collecting(&mut self, io: &mut ShardIo) {
        self.collector.interrupt();
        self.merge_batches(io);
    }

    /// Naps after this tick if log batches are being collected.
    fn plan_nap(&mut self, io: &mut ShardIo) {
        match self.collector.nap(self.demand(), Instant::now()) {
            Some(nap) => {
                self.env.shared.sequencer.set_merge_threshold(nap.bytes);
                io.nap_until(nap.end);
            }
            None if self.collector.is_empty() => {}
            None => io.tick_again(),
        }
    }

    /// Runs the periodic work, ten times per second.
    fn on_timer(&mut self, io: &mut ShardIo) {
        let counters = self.raw_status().counters;
        self.stats.sample(clock::steady_us(), &counters);
        self.review_reservations();
        self.drive_primary(io, PrimaryEvent::Tick);
        self.primary.tune_online_links(io);
        if let Some(tick) = self.replica.on_timer(io) {
            self.drive_link(io, tick);
        }
        self.on_files_timer(io);
        if self.migrations.on_timer(io, &self.env.config, self.cluster.as_deref_mut()) {
            self.drive_migrations(io);
        }
        if let Some(cluster) = &mut self.cluster {
            cluster.on_timer(io);
        }
        self.on_group_timer(io);
        self.group_cluster.iter_mut().for_each(|cluster| cluster.on_timer(io));
    }

    fn timer_slack(&self) -> Duration {
        if self.group.is_some() { MEMBER_TIMER_SLACK } else { Duration::ZERO }
    }
}

impl Service for ControlExecutor {
    type Message = Message;

    #[inline]
    fn on_event(&mut self, io: &mut ShardIo, event: Event<'_>) {
        if self.primary.owns(&event) {
            if let Some(event) = self.primary.on_socket_event(io, event) {
                self.drive_primary(io, event);
            }
            return;
        }
        let Some(event) = self.replica.links.on_event(io, event) else { return };
        if event.socket().is_some_and(|socket| self.replica.owns_socket(socket)) {
            return self.on_primary_event(io, event);
        }
        let event = match &mut self.group {
            Some(group) => group.on_event(io, event),
            None => Some(event),
        };
        let Some(event) = event.and_then(|event| self.migrations.on_event(io, event)) else { return };
        let event = if let Some(cluster) = self.updated_cluster() {
            cluster.on_event(io, event)
        } else if let Some(cluster) = &mut self.group_cluster {
            cluster.on_event(io, event)
        } else {
            Some(event)
        };
        let Some(Event::Readable { token }) = event else { return };
        match Token::from(token) {
            Token::ReplicaSpools => self.on_replica_spools(io),
            Token::PrimarySpools => {
                for event in self.primary.spool_events() {
                    self.drive_primary(io, event);
                }
            }
            Token::FileThreads => self.on_file_completions(io),
            Token::Signals => self.signalled = true,
            // The parts above have taken their own tokens.
            Token::ReplicaResolver
            | Token::InquiryResolver
            | Token::GroupStateSaved
            | Token::CatalogSaved
            | Token::GroupResolver
            | Token::HandOverRequested
            | Token::BusListener
            | Token::BusResolver
            | Token::NodesFileSaved
            | Token::MigrationResolver => {}
        }
    }

    #[inline]
    fn on_message(&mut self, io: &mut ShardIo, _from: ExecutorId, message: Message) {
        if !matches!(message, Message::Log(_)) {
            self.stop_collecting(io);
            self.collect_waves(io);
        }
        match message {
            Message::Stop => self.stop = true,
            Message::Control(control) => self.on_control(io, *control),
            Message::Log(batch) => self.collector.push(batch, Instant::now()),
            Message::Handover(handover) => match handover.peer {
                HandoverPeer::Replica => self.on_handover(io, *handover),
                HandoverPeer::SlotSource => {
                    self.drive_migrations(io);
                    self.migrations.accept_import(io, &self.env, *handover);
                }
                HandoverPeer::SlotTarget => self.migrations.accept_caller(io, *handover),
                HandoverPeer::Node => self.accept_node(io, *handover),
                HandoverPeer::Member => {
                    if let Some(group) = &mut self.group {
                        group.accept_link(io, &self.env, *handover);
                    }
                }
            },
            Message::Chunk(chunk) if self.files.is_saving_snapshot(chunk.id) => {
                self.files.save_chunk(io, &mut self.primary, *chunk)
            }
            Message::Chunk(chunk) => self.drive_primary(io, PrimaryEvent::Chunk(chunk)),
            Message::Apply { .. }
            | Message::Requests(_)
            | Message::Replies(_)
            | Message::BundlesPending
            | Message::BundleFinished(_)
            | Message::CheckOut(_)
            | Message::CheckedOut(_)
            | Message::CheckIn(_)
            | Message::PublicationsPending
            | Message::Published(_)
            | Message::ReadyKey(_)
            | Message::ReadyKeyBack(_)
            | Message::Connection(_)
            | Message::MovedClient(_)
            | Message::InvalidationsPending
            | Message::Notice(_)
            | Message::Question(_)
            | Message::Order(_)
            | Message::Answer { .. } => error!("The control executor received a message meant for a shard."),
        }
    }

    /// Finishes a tick after all its events and messages have been handled.
    #[inline]
    fn end_tick(&mut self, io: &mut ShardIo) {
        self.follow_tier(io);
        self.collect_waves(io);
        // Handle signals after messages. The messages carry writes that were acknowledged before the signal, and
        // replicas must receive these writes before a shutdown.
        if mem::take(&mut self.signalled) {
            self.stop_collecting(io);
            self.handle_signals(io);
        }
        self.pump_frames(io);
        let now = Instant::now();
        if !self.due_status_requests.is_empty() || self.collector.releases(self.demand(), now) {
            self.merge_batches(io);
        }
        if now + self.timer_slack() >= self.timer_due {
            self.timer_due = now + TIMER_INTERVAL;
            self.on_timer(io);
        }
        if !self.status_requests.is_empty() {
            io.tick_again();
        }
        for answer in mem::replace(&mut self.due_status_requests, mem::take(&mut self.status_requests)) {
            answer.send(io, self.status());
        }
        self.advance_repairs(io);
        self.end_verification_tick(io);
        self.end_cluster_tick(io);
        self.drive_migrations(io);
        self.replica.dispatcher.end_tick(io);
        self.pump_aof(io);
        self.report_saved_offset(io);
        self.end_group_tick(io);
        self.end_group_cluster_tick(io);
        self.flush_primary(io);
        self.watch_waves(io);
        self.late_reads.release(io);
        self.plan_nap(io);
    }

    fn deadline(&self) -> Option<Instant> {
        let own = match &self.group {
            Some(group) => group.deadline(),
            None => self.cluster.as_ref().and_then(|cluster| cluster.deadline()),
        };
        own.into_iter().chain([self.timer_due + self.timer_slack()]).min()
    }

    fn stopping(&self) -> bool {
        self.stop
    }
}

/// Posts an order to every shard.
fn order_all(io: &mut ShardIo, order: impl Fn() -> Order) {
    (0..io.shards()).for_each(|shard| io.post(shard, Message::order(order())));
}

/// Notifies the shards whose replies wait that more writes are durable, or that the lease has grown.
fn release_replies(io: &mut ShardIo, shared: &Shared) {
    shared.take_waiting_shards(io.shards()).for_each(|shard| io.post(shard, Message::order(Order::RepliesMayLeave)));
}
