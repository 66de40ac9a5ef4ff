//! What one core runs: its part of the keyspace, its connections, and the way of a command through both.
//!
//! [`Shard`] holds the parts side by side and hands what follows from one to the next. Begin with `dispatch.rs`.
//!
//! Guarantees
//! - replies leave in the order of their commands; commands on one key take effect in the order one connection sent them
//! - a command that needs all earlier ones (table flag BARRIER) starts only when they have answered
//! - a tick never waits: what another core is not ready for stays in an outbox, and the clients that feed it are not read
//! - memory for a client is bounded: its input by `client-query-buffer-limit`, its output by `client-output-buffer-limit`
//!
//! Knows the command table, the keyspace and the runtime's interface; never another core's data. What concerns several cores
//! goes through [`fanout`].

mod access;
mod balancing;
mod call;
mod clients;
pub mod cluster;
mod configuration;
mod data;
mod dispatch;
mod fairness;
pub mod fanout;
mod gates;
pub mod growth;
pub mod held_back;
mod key_changes;
pub mod limits;
mod lookahead;
mod message;
mod metrics;
mod processors;
pub mod refusals;
mod remote;
mod replication;
mod scripts;
mod server;
mod shared;
#[cfg(test)]
pub(crate) mod simulator;
pub mod slot_moves;
mod transactions;
mod watchdog;

use std::any::Any;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use slab::Slab;

pub use call::Route;
pub use clients::in_process::{InProcess, OpenNode};
pub use clients::listeners;
pub use clients::pauses::{Hold, Pause};
pub use cluster::migration;
pub use data::{loading, snapshot};
pub use message::{Arrival, Handover, Message, Notice};
pub use replication::{barrier, control, orders, replay, role};
pub use shared::Shared;

use crate::base::clock;
use crate::commands::lookup::Commands;
use crate::config::Config;
use crate::runtime::{Core, Event, ExecutorId, Io, Service, SocketId, task};
use crate::session::client::Connection;
use crate::session::table::ClientTable;
use crate::slots::SlotMap;

pub type ShardIo = Io<Message>;

pub struct Shard {
    // What every part goes by
    pub id: ExecutorId,
    pub shared: Arc<Shared>,
    core: Weak<Core<Shard>>,
    pub config: Arc<Config>,
    commands: Arc<Commands>,
    /// Which core has which slot: this core's own copy.
    slots: SlotMap,
    gates: gates::Gates,
    now_ms: u64,
    stop: bool,

    // The parts
    dispatch: dispatch::Dispatch,
    data: data::Data,
    transactions: transactions::Transactions,
    scripts: scripts::Scripts,
    clients: ClientTable,
    fairness: fairness::Fairness,
    access: access::Access,
    moves: clients::moves::Moves,
    pauses: clients::pauses::Pauses,
    pubsub: clients::publish::PubSub,
    caching: clients::caching::Caching,
    monitors: server::Monitors,
    migrate_pool: server::MigratePool,
    replication: replication::Replication,
    cluster: cluster::ClusterPart,
    metrics: metrics::Metrics,

    // Under way with other cores
    batches: remote::Batches,
    /// Who waits for a [`Message::Answer`].
    questions: Slab<task::Sender<Box<dyn Any + Send>>>,
    slot_moves: slot_moves::SlotMoves,
    balancing: balancing::Balancing,
    /// Shards that are yet to join; only the first one has any.
    newcomers: Option<growth::Newcomers>,
    /// Who changes the configuration; only the first shard is asked.
    configuring: configuration::Turns,
}

/// Starts the tasks of a shard, once it has its place.
pub fn start(core: &Rc<Core<Shard>>) {
    introduce(core);
    data::upkeep::start(core);
    if core.with(|shard, _| shard.id) == 0 {
        core.tasks.spawn(watchdog::feed(core.clone()));
        if core.with(|shard, _| shard.shards()) > 1 {
            balancing::start(core);
        }
    }
}

/// Tells a shard where its tasks run.
fn introduce(core: &Rc<Core<Shard>>) {
    core.with(|shard, _| shard.core = Rc::downgrade(core));
}

impl Service for Shard {
    type Message = Message;

    fn begin_tick(&mut self, io: &mut ShardIo) {
        self.begin_tick();
        self.resume_waiting(io);
    }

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

    fn after_tasks(&mut self, io: &mut ShardIo) {
        self.close_log(io);
    }

    fn stopping(&self) -> bool {
        self.stop
    }
}

impl Shard {
    /// It serves after [`Shard::take_first_role`], or once it has [joined](growth::join) a running node.
    pub fn new(
        id: ExecutorId,
        slots: SlotMap,
        shared: Arc<Shared>,
        config: Arc<Config>,
        commands: Arc<Commands>,
        seed: u64,
    ) -> Shard {
        let mut shard = Shard {
            id,
            core: Weak::new(),
            gates: Default::default(),
            now_ms: clock::unix_ms(),
            stop: false,
            dispatch: dispatch::Dispatch::new(&commands, &config),
            data: data::Data::new(slots.range_of(id), &config, seed),
            transactions: Default::default(),
            scripts: scripts::Scripts::new(shared.scripts.clone(), &config),
            clients: Default::default(),
            access: access::Access::new(&config),
            fairness: Default::default(),
            moves: Default::default(),
            pauses: Default::default(),
            pubsub: clients::publish::PubSub::new(id),
            caching: clients::caching::Caching::new(seed),
            migrate_pool: Default::default(),
            monitors: Default::default(),
            replication: Default::default(),
            cluster: Default::default(),
            metrics: metrics::Metrics::new(&shared, &config, commands.count()),
            batches: Default::default(),
            questions: Slab::new(),
            slot_moves: Default::default(),
            balancing: Default::default(),
            newcomers: None,
            configuring: Default::default(),
            slots,
            shared,
            config,
            commands,
        };
        shard.fit_to_shards();
        shard
    }

    /// The role at the start of the node. `restores`: there are data to be loaded before anybody is served.
    pub fn take_first_role(&mut self, restores: bool) {
        if restores {
            self.set_role(role::Role::Restoring);
            self.set_loading(role::Loading::Blocking);
        } else {
            // Writes that come before the replication executor is there are in the log, too.
            let role = role::Role::of(&self.config);
            self.data.turn_log(self.config.appendonly && role == role::Role::Primary);
            self.set_role(role);
        }
    }

    /// How many shards the node has, whether they serve or not.
    #[inline]
    pub fn shards(&self) -> usize {
        self.slots.cores()
    }

    /// Gives each shard its place in the parts that keep something for each.
    fn fit_to_shards(&mut self) {
        let shards = self.shards();
        self.batches.set_shards(shards);
        self.pubsub.set_shards(shards);
        self.caching.set_shards(shards);
        self.monitors.set_shards(shards);
        self.metrics.set_shards(shards);
    }

    /// Takes over a changed configuration.
    pub fn set_config(&mut self, config: Arc<Config>) {
        self.dispatch.configure(&config);
        self.data.configure(&config);
        self.scripts.configure(&config);
        self.metrics.configure(&config);
        self.configure_access(&config);
        if let Some(in_process) = &self.shared.in_process {
            in_process.set_config(config.clone());
        }
        self.config = config;
        self.set_gates();
        self.meet_limit();
    }

    /// Lets `f` work on a client and the shard at once. Returns `None` when the client is gone.
    fn with_connection<R>(&mut self, socket: SocketId, f: impl FnOnce(&mut Shard, &mut Connection) -> R) -> Option<R> {
        let mut connection = self.clients.remove(socket)?;
        let result = f(self, &mut connection);
        self.clients.insert(connection);
        Some(result)
    }

    /// Where this shard's tasks run. `None` when the executor is ending.
    fn executor(&self) -> Option<(Rc<Core<Shard>>, task::Tasks)> {
        self.core.upgrade().map(|core| (core.clone(), core.tasks.clone()))
    }

    pub fn now(&self) -> u64 {
        self.now_ms
    }

    pub fn begin_tick(&mut self) {
        self.now_ms = clock::unix_ms();
        self.metrics.begin_tick();
    }

    /// The executor is to end after this tick.
    pub fn stop(&mut self) {
        self.stop = true;
    }
}
