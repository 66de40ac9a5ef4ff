//! A shard: one part of the keyspace, its client connections, and the path of a command through both.
//!
//! [`Shard`] holds these components and passes events between them. Start reading at `dispatch.rs`.
//!
//! Invariants
//! - Replies are sent in command order. One connection's commands on one key take effect in the order sent.
//! - A command that depends on all earlier ones (table flag BARRIER) starts only when they have been answered.
//! - A tick never blocks. Messages that another shard cannot take yet stay in an outbox, and the clients that feed it
//!   are not read.
//! - A client's memory is bounded: its input by `client-query-buffer-limit`, its output by
//!   `client-output-buffer-limit`.
//!
//! Knows the command table, the keyspace and the runtime's interface, but never another shard's data. Commands that
//! query several shards go through [`fanout`].

mod clients;
pub mod cluster;
mod data;
mod env;
mod forwarders;
pub mod limits;
pub mod mesh;
pub mod pipeline;
pub mod push;
pub mod rebalance;
mod replication;
mod scripts;
mod server;
mod shared;
#[cfg(test)]
pub(crate) mod simulator;
mod transactions;
mod watchdog;

use std::any::Any;
use std::rc::Rc;
use std::sync::Arc;

use slab::Slab;

pub use clients::in_process::{InProcess, OpenNode};
pub use clients::listeners;
pub use clients::pauses::{Hold, Pause};
pub use cluster::migration;
pub use data::{loading, snapshot};
pub use env::Env;
pub use mesh::message::{Arrival, Handover, Message, Notice, post_notice, post_notice_to_others, send_to_control};
pub use pipeline::call::Route;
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
    pub env: Env,
    gates: pipeline::admission::Gates,
    stop: bool,

    // Components
    dispatch: pipeline::dispatch::Dispatch,
    data: data::Data,
    transactions: transactions::Transactions,
    scripts: scripts::Scripts,
    clients: ClientTable,
    fairness: pipeline::fairness::Fairness,
    access: pipeline::admission::acl::Access,
    moves: rebalance::client_moves::Moves,
    pauses: clients::pauses::Pauses,
    pubsub: push::pubsub::PubSub,
    caching: push::tracking::Caching,
    monitors: push::monitor::Monitors,
    migrate_pool: server::MigratePool,
    replication: replication::Replication,
    cluster: cluster::ClusterPart,
    metrics: pipeline::metrics::Metrics,

    // Work in progress with other shards
    batches: mesh::batches::Batches,
    /// Tasks waiting for a [`Message::Answer`].
    questions: Slab<task::Sender<Box<dyn Any + Send>>>,
    slot_moves: rebalance::slot_moves::SlotMoves,
    load_meter: rebalance::load_meter::LoadMeter,
    coordinator: rebalance::coordinator::Coordinator,
}

/// Starts a shard's background tasks once it is installed on its executor.
pub fn start(core: &Rc<Core<Shard>>) {
    attach_executor(core);
    data::background::start(core);
    if core.with(|shard, _| shard.env.id) == 0 {
        core.tasks.spawn(watchdog::feed(core.clone()));
        if core.with(|shard, _| shard.env.shards()) > 1 {
            rebalance::coordinator::balancing::start(core);
        }
    }
}

/// Gives a shard a handle to its executor.
fn attach_executor(core: &Rc<Core<Shard>>) {
    core.with(|shard, _| shard.env.core = Rc::downgrade(core));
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
    /// Creates a shard. It starts serving after [`Shard::set_initial_role`], or once it has [joined](rebalance::add_shards::join) a
    /// running node.
    pub fn new(
        id: ExecutorId,
        slots: SlotMap,
        shared: Arc<Shared>,
        config: Arc<Config>,
        commands: Arc<Commands>,
        seed: u64,
    ) -> Shard {
        let mut shard = Shard {
            gates: Default::default(),
            stop: false,
            dispatch: pipeline::dispatch::Dispatch::new(&commands, &config),
            data: data::Data::new(slots.range_of(id), &config, seed),
            transactions: Default::default(),
            scripts: scripts::Scripts::new(shared.scripts.clone(), &config),
            clients: Default::default(),
            access: pipeline::admission::acl::Access::new(&config),
            fairness: Default::default(),
            moves: Default::default(),
            pauses: Default::default(),
            pubsub: push::pubsub::PubSub::new(id),
            caching: push::tracking::Caching::new(seed),
            migrate_pool: Default::default(),
            monitors: Default::default(),
            replication: Default::default(),
            cluster: Default::default(),
            metrics: pipeline::metrics::Metrics::new(&shared, &config, commands.count()),
            batches: Default::default(),
            questions: Slab::new(),
            slot_moves: Default::default(),
            load_meter: Default::default(),
            coordinator: Default::default(),
            env: Env::new(id, slots, shared, config, commands),
        };
        shard.resize_per_shard_state();
        shard
    }

    /// Sets the role at start-up. `restores` means that data must be loaded from disk before clients are served.
    pub fn set_initial_role(&mut self, restores: bool) {
        if restores {
            self.set_role(role::Role::Restoring);
            self.set_loading(role::Loading::Blocking);
        } else {
            // Writes that arrive before the control executor has started must be logged too.
            let role = role::Role::of(&self.env.config);
            self.data.log_for_stream(self.env.config.appendonly && role == role::Role::Primary);
            self.set_role(role);
        }
    }

    /// Resizes the components that keep per-shard state.
    fn resize_per_shard_state(&mut self) {
        let shards = self.env.shards();
        self.batches.set_shards(shards);
        self.pubsub.set_shards(shards);
        self.caching.set_shards(shards);
        self.monitors.set_shards(shards);
        self.metrics.set_shards(shards);
    }

    /// Applies a changed configuration.
    pub fn set_config(&mut self, config: Arc<Config>) {
        self.dispatch.configure(&config);
        self.data.configure(&config);
        self.scripts.configure(&config);
        self.metrics.configure(&config);
        self.configure_access(&config);
        if let Some(in_process) = &self.env.shared.in_process {
            in_process.set_config(config.clone());
        }
        self.env.config = config;
        self.set_gates();
        self.enforce_maxmemory();
    }

    /// Runs `f` with mutable access to both a connection and the shard. Returns `None` if the client is gone.
    fn with_connection<R>(&mut self, socket: SocketId, f: impl FnOnce(&mut Shard, &mut Connection) -> R) -> Option<R> {
        let mut connection = self.clients.remove(socket)?;
        let result = f(self, &mut connection);
        self.clients.insert(connection);
        Some(result)
    }

    pub fn begin_tick(&mut self) {
        self.env.now_ms = clock::unix_ms();
        self.metrics.begin_tick();
    }

    /// Stops the executor after this tick.
    pub fn stop(&mut self) {
        self.stop = true;
    }
}
