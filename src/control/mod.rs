//! The control executor: the thread beside the shards that owns node-wide state such as the replication stream.
//!
//! It merges the write logs of all shards, keeps the backlog, and owns the links to replicas, to a primary and to the
//! cluster. It also receives the termination signals, so that no shard has to poll for them.
//!
//! Knows shards only by their messages.

pub mod cluster;
pub mod persistence;
pub mod replication;
pub mod requests;
mod shutdown;

use std::collections::VecDeque;
use std::mem;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::{error, warn};

use crate::base::clock;
use crate::commands::lookup::Commands;
use crate::config::{Config, PrimaryAddress};
use crate::observe::daemon::{Signal, Signals};
use crate::runtime::{Core, Event, ExecutorId, Service};
use crate::shard::barrier::BarrierWork;
use crate::shard::control::Shutdown;
use crate::shard::mesh::tasks::Answer;
use crate::shard::orders::Order;
use crate::shard::{Message, ShardIo, Shared};
use cluster::ClusterSide;
use persistence::{FILES, Files, StartupFiles};
use replication::primary::io::{PrimarySide, SPOOLS};
use replication::replica::apply::Applier;
use replication::replica::io::ReplicaSide;
use replication::replica::late_reads::LateReads;
use replication::status::Stats;
use shutdown::PendingShutdown;

/// A continuation that runs after a barrier. It receives the number of the first batch after the barrier.
type AfterBarrier = Box<dyn FnOnce(&mut Replication, &mut ShardIo, u64)>;

/// A queued role change: the primary to follow, and the requester's answer.
type RoleChange = (Option<PrimaryAddress>, Answer<Option<bool>>);

/// Token of the signal descriptor.
const SIGNALS: u32 = 0;

pub struct Replication {
    pub shared: Arc<Shared>,
    pub config: Arc<Config>,
    pub commands: Arc<Commands>,
    /// Role changes queued after the one in progress; `None` if none is in progress.
    changes: Option<VecDeque<RoleChange>>,
    /// Barriers that have not started yet.
    barriers: VecDeque<(BarrierWork, AfterBarrier)>,
    /// The continuation of the barrier in progress.
    after_barrier: Option<AfterBarrier>,
    pub primary: PrimarySide,
    stats: Stats,
    pub replica: ReplicaSide,
    late_reads: LateReads,
    /// The primary to follow once the node's own stream has ended.
    next_target: Option<PrimaryAddress>,
    /// The shutdown in progress, which waits for the replicas to catch up.
    shutdown: Option<PendingShutdown>,
    /// The number of shutdowns started so far.
    shutdown_count: u64,
    pub files: Files,
    cluster: Option<Box<ClusterSide>>,
    migrations: cluster::Migrations,
    signals: Signals,
    /// The signal descriptor is readable.
    signalled: bool,
    stop: bool,
}

/// The interval of the control executor's periodic work.
const TEND_INTERVAL: Duration = Duration::from_millis(100);

/// Starts the control executor's periodic task. Call it once the executor is set up.
pub fn start(core: &Rc<Core<Replication>>) {
    core.tasks.spawn(tend(core.clone()));
}

async fn tend(core: Rc<Core<Replication>>) {
    loop {
        core.tasks.sleep(TEND_INTERVAL).await;
        core.with(|replication, io| replication.tend(io));
    }
}

impl Service for Replication {
    type Message = Message;

    #[inline]
    fn on_event(&mut self, io: &mut ShardIo, event: Event<'_>) {
        self.on_event(io, event);
    }

    #[inline]
    fn on_message(&mut self, io: &mut ShardIo, from: ExecutorId, message: Message) {
        self.on_message(io, from, message);
    }

    #[inline]
    fn end_tick(&mut self, io: &mut ShardIo) {
        self.end_tick(io);
    }

    fn deadline(&self) -> Option<Instant> {
        self.cluster.as_ref()?.deadline()
    }

    fn stopping(&self) -> bool {
        self.stop
    }
}

impl Replication {
    pub fn new(
        io: &mut ShardIo,
        signals: Signals,
        shared: Arc<Shared>,
        config: Arc<Config>,
        commands: Arc<Commands>,
        found: StartupFiles,
        cluster: Option<Box<ClusterSide>>,
    ) -> Replication {
        io.watch(SIGNALS, signals.fd());
        let primary = PrimarySide::new(&config, shared.replication_id.clone());
        let replica = ReplicaSide::new(Applier::new(commands.clone(), shared.initial_slots.copy()));
        let mut replication = Replication {
            primary,
            replica,
            late_reads: LateReads::default(),
            next_target: None,
            shared,
            config,
            commands,
            changes: None,
            barriers: VecDeque::new(),
            after_barrier: None,
            stats: Stats::default(),
            shutdown: None,
            shutdown_count: 0,
            files: Files::default(),
            migrations: Default::default(),
            cluster,
            signals,
            signalled: false,
            stop: false,
        };
        let restores = found.has_data();
        replication.start_from_files(io, found);
        if let Some(target) = replication.config.replicaof.clone().filter(|_| !restores) {
            // The shards start in that role too.
            replication.change_role(io, Some(target), 0);
        }
        if !restores {
            replication.join_cluster(io);
        }
        replication
    }

    /// Applies a changed configuration.
    pub fn set_config(&mut self, io: &mut ShardIo, config: Arc<Config>) {
        self.primary.set_config(&config);
        if let Some(cluster) = &mut self.cluster {
            cluster.configure(&config);
        }
        self.config = config;
        self.configure_replica();
        self.configure_files(io);
    }

    /// CLIENT KILL: closes the links with these client IDs and returns their number.
    pub fn kill(&mut self, io: &mut ShardIo, clients: &[u64]) -> usize {
        self.kill_replicas(io, clients) + usize::from(self.kill_primary(io, clients))
    }

    // Barriers across all shards

    /// Runs `work` on all shards at one logical moment, then calls `after` with the number of the first batch after it.
    /// Barriers run in request order.
    pub fn barrier(&mut self, io: &mut ShardIo, work: BarrierWork, after: AfterBarrier) {
        self.barriers.push_back((work, after));
        self.next_barrier(io);
    }

    fn next_barrier(&mut self, io: &mut ShardIo) {
        if self.after_barrier.is_none()
            && let Some((work, after)) = self.barriers.pop_front()
        {
            self.after_barrier = Some(after);
            io.post(0, Message::order(Order::PassBarrier(work)));
        }
    }

    fn barrier_passed(&mut self, io: &mut ShardIo, number: u64) {
        if let Some(after) = self.after_barrier.take() {
            after(self, io, number);
        }
        self.next_barrier(io);
    }

    // Role changes

    /// Starts a role change, or queues it if another is in progress.
    fn begin_change(&mut self, io: &mut ShardIo, target: Option<PrimaryAddress>, answer: Answer<Option<bool>>) {
        if let Some(waiting) = &mut self.changes {
            return waiting.push_back((target, answer));
        }
        if self.target() == target.as_ref() {
            return answer.send(io, None);
        }
        self.changes = Some(VecDeque::new());
        self.next_target = None;
        self.close_link(io, Box::new(|replication, io| answer.send(io, Some(replication.has_backlog()))));
    }

    /// Ends the current role change and starts any queued ones.
    fn end_change(&mut self, io: &mut ShardIo) {
        for (target, answer) in self.changes.take().into_iter().flatten() {
            self.begin_change(io, target, answer);
        }
    }

    /// Returns the primary that the node follows or is about to follow.
    pub fn target(&self) -> Option<&PrimaryAddress> {
        self.replica.target().or(self.next_target.as_ref())
    }

    /// Whether there is a backlog from which replicas can resume.
    fn has_backlog(&self) -> bool {
        self.primary.machine.stream().backlog().is_some()
    }

    /// Takes the role that all shards have switched to. `number` is the first batch after the switch.
    pub fn change_role(&mut self, io: &mut ShardIo, target: Option<PrimaryAddress>, number: u64) {
        match target {
            Some(target) => {
                self.next_target = Some(target);
                self.end_stream(io, number, Box::new(Replication::follow_next));
            }
            None => {
                self.mark_position_known();
                self.resume_inherited_removals(io);
                self.drive_primary(io, replication::primary::Event::Promoted);
            }
        }
    }

    /// Starts following the pending primary, once the stream of the node's own writes has ended.
    fn follow_next(&mut self, io: &mut ShardIo) {
        if let Some(target) = self.next_target.take() {
            self.follow(io, target);
        }
    }

    fn order_all(&self, io: &mut ShardIo, order: impl Fn() -> Order) {
        (0..io.shards()).for_each(|shard| io.post(shard, Message::order(order())));
    }

    /// Runs the periodic work, ten times per second.
    pub fn tend(&mut self, io: &mut ShardIo) {
        let counters = self.raw_status().counters;
        self.stats.sample(clock::unix_us(), &counters);
        self.tend_primary(io);
        self.tend_replica(io);
        self.tend_files(io);
        self.tend_migrations(io);
        if let Some(cluster) = &mut self.cluster {
            cluster.tend(io);
        }
        self.flush_primary(io);
    }

    /// Finishes a tick after all its events and messages have been handled.
    pub fn end_tick(&mut self, io: &mut ShardIo) {
        // Handle signals after the messages, which carry the writes acknowledged before the signal. Replicas must get
        // those.
        if mem::take(&mut self.signalled) {
            self.handle_signals(io);
        }
        self.end_cluster_tick(io);
        self.drive_migrations(io);
        self.pump_aof(io);
        self.flush_primary(io);
        self.answer_late_reads(io);
    }

    pub fn on_event(&mut self, io: &mut ShardIo, event: Event<'_>) {
        if event.socket().is_some_and(|socket| self.primary.has(socket)) {
            return self.on_replica_event(io, event);
        }
        let Some(event) = self.replica.links.on_event(io, event) else { return };
        if event.socket().is_some_and(|socket| self.replica.has(socket)) {
            return self.on_primary_event(io, event);
        }
        let Some(event) = self.on_migration_event(io, event) else { return };
        let Some(event) = self.on_cluster_event(io, event) else { return };
        if let Event::Readable { token: SPOOLS } = event {
            return self.on_spools(io);
        }
        if let Event::Readable { token: FILES } = event {
            return self.on_files(io);
        }
        if let Event::Readable { token: SIGNALS } = event {
            self.signalled = true;
        }
    }

    fn handle_signals(&mut self, io: &mut ShardIo) {
        while let Some(signal) = self.signals.next() {
            warn!("Received {} scheduling shutdown...", signal.name());
            if signal == Signal::Interrupt && self.shutdown.is_some() {
                warn!("You insist... exiting now.");
                self.end_process(io);
            }
            let words = match signal {
                Signal::Interrupt => &self.config.shutdown_on_sigint,
                Signal::Terminate => &self.config.shutdown_on_sigterm,
            };
            let saves = words.has("save").then_some(true).or(words.has("nosave").then_some(false));
            let now = words.has("now");
            let by_default = signal == Signal::Terminate && self.config.cluster_failover_on_sigterm && !now;
            let is_safe = || self.cluster.as_ref().is_none_or(|cluster| cluster.machine.has_durable_successor());
            let how = Shutdown {
                saves,
                now,
                force: words.has("force"),
                fails_over: words.has("failover") || (by_default && is_safe()),
            };
            self.shut_down(io, how, None);
        }
    }

    pub fn on_message(&mut self, io: &mut ShardIo, _from: ExecutorId, message: Message) {
        match message {
            Message::Stop => self.stop = true,
            Message::Control(control) => self.on_control(io, *control),
            Message::Log(batch) => self.on_log(io, batch),
            Message::Handover(handover) if handover.imports_slots => self.accept_import(io, *handover),
            Message::Handover(handover) => self.on_handover(io, *handover),
            Message::Chunk(chunk) => self.on_chunk(io, chunk),
            Message::Replies(batch) => self.on_applied_batch(io, batch),
            Message::Apply { .. }
            | Message::Requests(_)
            | Message::CheckOut(_)
            | Message::CheckedOut(_)
            | Message::CheckIn(_)
            | Message::Publications(_)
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
}
