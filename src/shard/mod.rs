//! A shard: one part of the keyspace, its client connections, and the path of a command through both.
//!
//! [`Shard`] holds the parts and passes events between them. Each part owns its state and is lent what else it needs.
//! Work that needs several parts is a method of `Shard`. It belongs to a *view*, a struct that borrows those parts,
//! only if other views share it, or if it must be unable to run a command or close a client, like
//! [`transactions::Transactor`]. `src/reference.md` lists the views. To follow a command, start at `pipeline/mod.rs`.
//!
//! One tick (`impl Service for Shard`, below):
//! 1. `begin_tick` reads the clock, and resumes the clients and batches that waited for this tick.
//! 2. `on_event` and `on_message` handle socket events and messages from other executors. Most commands run here. Each
//!    first catches up with the [`sequenced`] commands that have taken effect.
//! 3. `end_tick` gives heavy clients their slice, finishes deferred work and closes the tick's log batch. Only then
//!    does it send replies, publications and batches.
//! 4. `after_tasks` closes the log batch of any writes that tasks have made.
//!
//! Invariants
//! - Replies are sent in command order. A connection's commands take effect in the order sent (`pipeline/route.rs`).
//! - A command that depends on all earlier ones (table flag BARRIER) starts only when they have been answered.
//! - A tick never blocks. Messages that another shard cannot take yet stay in an outbox, and the clients that feed it
//!   are not read.
//! - A client's memory is bounded: its input by `client-query-buffer-limit`, its output by
//!   `client-output-buffer-limit`. All clients also share the node's headroom.
//!
//! Knows the command table, the keyspace and the runtime's interface, but never another shard's data. Everything that
//! involves another shard goes through [`mesh`] or [`sequenced`].

mod clients;
pub(crate) mod cluster;
mod data;
mod env;
mod failover;
pub mod limits;
pub(crate) mod mesh;
mod node_clock;
pub(crate) mod pipeline;
pub(crate) mod push;
pub(crate) mod rebalance;
mod replication;
mod scripts;
mod sequenced;
mod server;
mod shared;
#[cfg(test)]
pub(crate) mod simulator;
mod transactions;
mod watchdog;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tracing::{error, warn};

pub(crate) use clients::accepting::{
    MAX_CLIENTS_ERROR_REPLY, PROTECTED_MODE_ERROR_REPLY, is_refused_by_protected_mode,
};
pub(crate) use clients::group_ports::GroupPorts;
pub(crate) use clients::in_process::{InProcess, PasswordlessAccess};
pub(crate) use clients::listeners;
pub(crate) use clients::pauses::{Pause, WritePauseReason};
pub(crate) use clients::tls::user_named_by;
pub(crate) use cluster::migration;
pub(crate) use data::loading;
pub(crate) use data::tier::TIER_POLL;
pub(crate) use env::Env;
pub(crate) use failover::{MemberView, PrimaryView, Window};
pub(crate) use mesh::message::{
    Arrival, Handover, HandoverPeer, Message, Notice, post_notice, post_notice_to_others, send_to_control,
};
pub(crate) use pipeline::admission::acl::{NOAUTH, subscriber_mode_error};
pub(crate) use pipeline::admission::is_http;
pub(crate) use pipeline::call::Route;
pub(crate) use replication::{barrier, control, orders, replay, role};
pub(crate) use sequenced::{FailedCommand, KeyFinder, Step, StepKind, Stretch, Wave};
pub(crate) use server::{NO_PASSWORD, NOT_THE_PRIMARY, WRONGPASS, is_allowed_in_subscriber_mode};
pub(crate) use shared::Shared;

use self::clients::{in_process, output};
use self::limits::IDLE_POLLS;
use self::mesh::{backpressure, slow_shards};
use self::pipeline::admission::Gates;
use self::pipeline::metrics::Metrics;
use self::transactions::ready_keys::Serving;
use crate::base::write_waits::WaitReason;
use crate::commands::lookup::Commands;
use crate::config::Config;
use crate::net::tls;
use crate::runtime::{Core, Event, ExecutorId, Io, Service, SocketId, tokens};
use crate::session::client::{Connection, PauseReason};
use crate::session::table::ClientTable;
use crate::slots::SlotMap;
use crate::types::lazy_free;

pub(crate) type ShardIo = Io<Message>;

tokens! {
    /// The descriptors that a shard watches. Its listeners are [`listeners::Listener`]s.
    enum Token {
        /// A connection from another thread of the node is waiting.
        InProcess,
        GroupPorts,
        /// The SSD tier's threads have finished a job.
        Tier,
        /// A name lookup for MIGRATE has finished.
        MigrateResolver,
        /// A name lookup for the link of a forwarded client has finished.
        PrimaryResolver,
    }
}

pub(crate) struct Shard {
    pub env: Env,
    gates: pipeline::admission::Gates,
    stop: bool,

    // Components of the shard
    /// Routes and limits of the command pipeline.
    dispatch: pipeline::Dispatch,
    /// The keyspace, with expiry, eviction, the write log and snapshots.
    data: data::Data,
    /// Key locks, keys lent to or borrowed from other shards, MULTI, WATCH and blocked clients.
    transactions: transactions::Transactions,
    scripts: scripts::Scripts,
    clients: ClientTable,
    client_memory: clients::memory::ClientMemory,
    /// Time slices for heavy clients.
    fairness: pipeline::fairness::Fairness,
    /// ACL users and the ACL log.
    access: pipeline::admission::acl::Access,
    /// Clients that are moving to another shard.
    moves: rebalance::client_moves::ClientMoves,
    pauses: clients::pauses::Pauses,
    reserve: clients::reserve::Reserve,
    pubsub: push::pubsub::PubSub,
    /// Client-side caching (CLIENT TRACKING).
    tracking: push::tracking::Tracking,
    monitors: push::monitor::Monitors,
    /// Connections that MIGRATE keeps open.
    migrate_pool: server::MigratePool,
    replication: replication::Replication,
    /// The clients of a group's former primary.
    failover: failover::Failover,
    cluster: cluster::ClusterPart,
    metrics: pipeline::metrics::Metrics,
    short_load: clients::short_load::ShortLoad,

    // Work in progress with other shards
    /// Commands on their way to or from other shards.
    batches: mesh::batches::Batches,
    /// Multi-shard commands and blocks that run without locks.
    sequenced: sequenced::Sequenced,
    /// Why writers waited at the end of the last tick, and its steady time in microseconds.
    write_wait: Option<(WaitReason, u64)>,
    questions: mesh::tasks::Questions,
    shared_calls: server::SharedCalls,
    slot_moves: rebalance::slot_moves::SlotMoves,
    key_usage: rebalance::key_usage::KeyUsage,
    load_meter: rebalance::load_meter::LoadMeter,
    coordinator: rebalance::coordinator::Coordinator,
}

/// Starts a shard's background tasks once it is installed on its executor.
pub(crate) fn start(core: &Rc<Core<Shard>>) {
    attach_executor(core);
    core.with(|shard, io| _ = shard.env.shared.of(shard.env.id).listeners.set(io.shared_listeners()));
    core.with(|shard, io| shard.data.start_tier(io));
    data::background::start(core);
    clients::short_load::start_timeout(core);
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

/// One tick, in the order in which the executor calls these methods.
impl Service for Shard {
    type Message = Message;

    fn begin_tick(&mut self, io: &mut ShardIo) {
        self.read_clock();
        self.prepare_tick(io);
    }

    fn on_event(&mut self, io: &mut ShardIo, event: Event<'_>) {
        self.read_inboxes(io);
        match event {
            _ if self.migrate_pool.owns(&event) => self.migrate_pool.on_event(io, event),
            _ if self.failover.links.owns(&event) => self.on_client_link_event(io, event),
            Event::Received { socket, data } => self.on_received(io, socket, data),
            Event::SentPart { socket, bytes, held } => {
                self.metrics.stats.counters.net_output_bytes += bytes as u64;
                output::on_sent_part(&mut self.clients, self.env.now.steady_ms, socket, bytes, held);
            }
            Event::Sent { socket, buffer, bytes } => {
                self.metrics.stats.counters.net_output_bytes += bytes as u64;
                output::on_sent(&mut self.clients, self.env.now.steady_ms, socket, buffer, bytes);
            }
            Event::ReceivedInto { socket, buffer } => self.on_received_into(io, socket, buffer),
            Event::Stopped { socket } => self.serve(io, socket, |_, _, _| ()),
            // Commands already received are still executed and answered, as the client may keep reading.
            Event::Ended { socket, error: None } => {
                self.serve(io, socket, |_, _, connection| connection.input.ended = true)
            }
            Event::Ended { socket, error: Some(error) } if tls::is_failure(&error) => self.fail_tls(io, socket, error),
            Event::Ended { socket, error: Some(_) } | Event::SendFailed { socket, .. } => self.on_broken(io, socket),
            Event::Accepted { listener, fd } => self.accept(io, Arrival::accepted(fd, listener.into())),
            Event::AcceptFailed { error, .. } => {
                warn!("Accepting a connection failed: {error}. Raise the limit of open files if there are too many.");
            }
            Event::Connected { socket, .. } => self.on_handshake_done(io, socket),
            Event::Readable { token } => match Token::from(token) {
                Token::InProcess => {
                    let users = &self.access.users;
                    let counters = &mut self.metrics.stats.counters;
                    for arrival in in_process::accept(&self.env, users, counters, io) {
                        self.on_arrival(io, arrival);
                    }
                }
                Token::GroupPorts => self.on_group_ports_signal(io),
                Token::Tier => self.data.on_tier_signal(),
                Token::MigrateResolver => self.migrate_pool.on_event(io, event),
                Token::PrimaryResolver => self.on_client_link_event(io, event),
            },
        }
    }

    fn on_message(&mut self, io: &mut ShardIo, from: ExecutorId, message: Message) {
        self.read_inboxes(io);
        match message {
            Message::Requests(batch) => self.on_requests(io, from, batch),
            Message::Replies(batch) => self.deliver_replies(io, batch),
            Message::BundlesPending => self.transactions.locks.incoming.on_notification(),
            Message::BundleFinished(bundle) => self.on_bundle_finished(io, bundle),
            Message::CheckOut(checkout) => self.transactor().on_check_out(io, from, checkout),
            Message::CheckedOut(checkout) => {
                let whole_node = self.transactor().on_checked_out(io, from, checkout);
                self.pass_on_whole_node(io, whole_node);
            }
            Message::CheckIn(checkout) => self.observed_keys().on_check_in(io, checkout),
            Message::PublicationsPending => self.publisher().on_publications_pending(io, from),
            Message::Published(batch) => self.pubsub.on_published(&self.env, &mut self.clients, batch),
            Message::InvalidationsPending => {}
            Message::ReadyKey(offer) => self.take_turn(io, Serving::of(offer)),
            Message::ReadyKeyBack(offer) => self.on_ready_key_back(io, *offer),
            Message::Connection(arrival) => self.on_arrival(io, *arrival),
            Message::MovedClient(moved) => self.on_moved_client(io, *moved),
            Message::Notice(notice) => self.on_notice(io, from, *notice),
            Message::Question(job) => job(self, io),
            Message::Answer { token, value } => self.questions.deliver(token, value),
            Message::Order(order) => self.on_order(io, *order),
            Message::Apply { bytes, merged_blocks } => {
                self.metrics.count_blocks(&self.dispatch, merged_blocks.into());
                self.apply_pieces(io, &bytes);
            }
            Message::Log(_) | Message::Handover(_) | Message::Chunk(_) | Message::Control(_) => {
                error!("A shard received a message meant for the control executor.");
            }
            Message::Stop => self.stop_serving(io),
        }
        self.run_granted(io);
    }

    /// Ends the tick: finishes deferred work, closes the log batch, and sends replies and batches.
    fn end_tick(&mut self, io: &mut ShardIo) {
        self.run_bundles(io);
        if self.sequenced.has_deferred_reads() {
            self.responder().run_deferred_reads();
        }
        self.continue_pipelines(io);
        let has_heavy_work = self.fairness.has_heavy_work(&self.batches);
        if has_heavy_work {
            self.run_heavy_work(io);
        }
        self.end_tier_tick(io);
        if self.failover.has_due_clients() {
            self.end_failover_tick(io);
        }
        self.publish_effects(io);
        if self.place_bundles(io) {
            // A tick of its own costs more than a light part. A heavy part would delay the sends and the wake-ups.
            if has_heavy_work {
                io.tick_again();
            } else {
                self.run_bundles(io);
                self.publish_effects(io);
            }
        }
        self.flush_clients(io);
        // Post publications first, so that they reach subscribers before the publisher's later commands run.
        self.post_publications(io);
        self.cluster.post_committed(&self.env, &mut self.clients, io);
        self.pubsub.exchange.fill_inboxes(&self.env);
        let polling = poll_interval(&self.env, &self.gates, &self.metrics);
        self.batches.post_all(&mut self.metrics.stats.counters, io, polling);
        if self.moves.has_pending() {
            self.advance_moves(io);
        }
        self.transactions.finish_due_moves(&self.env, &mut self.clients, &self.pauses, io);
        // Buffers that come and go leave free pages too.
        if self.data.has_written_under_maxmemory() || self.client_memory.is_tight() {
            self.data.compact_after_writes(&self.env, &mut self.metrics.stats.counters, self.env.now.steady_ms);
        }
        debug_assert!(self.data.is_log_closed(), "a write was logged after the tick's batch was closed");
        self.debug_assert_gates();
        self.metrics.end_tick();
        self.time_write_waits();
        self.data.schedule_eviction(&self.env, io);
        self.data.start_cold_reads(&self.env, io);
        let has_turns = self.clients.has_runnable()
            || self.sequenced.is_deferred_read_due(&self.env, &self.clients, &self.client_memory);
        if has_turns || self.fairness.has_queued() {
            // A bundle that returns wakes this shard, and so do the keys of a run.
            let waits = self.sequenced.has_enough_reads(&self.env, &self.client_memory)
                || !has_turns && self.fairness.awaits_heavy_runs(&self.env, &self.transactions);
            if waits { io.poll_soon() } else { io.tick_again() }
        }
        if self.sequenced.has_ready() {
            io.tick_again();
        }
        if let Some(interval) = polling {
            io.poll_after(interval);
        }
        if self.env.had_slow_shards() && (self.transactions.awaits_whole_node() || self.env.accepts_for_slow_shards()) {
            // No event signals the end of a slow command, or a connection at another shard's listener.
            io.wake_within(slow_shards::POLL_INTERVAL);
        }
    }

    fn after_tasks(&mut self, io: &mut ShardIo) {
        self.close_log(io);
    }

    fn stopping(&self) -> bool {
        self.stop
    }
}

impl Shard {
    /// Creates a shard. It starts serving after [`Shard::set_initial_role`], or once it has
    /// [joined](rebalance::add_shards::join) a running node.
    pub(crate) fn new(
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
            dispatch: pipeline::Dispatch::new(&commands, &config),
            data: data::Data::new(slots.range_of(id), &config, seed),
            transactions: transactions::Transactions::new(id, &shared),
            scripts: scripts::Scripts::new(shared.scripting.registry.clone(), &config),
            clients: Default::default(),
            client_memory: clients::memory::ClientMemory::new(&config),
            access: pipeline::admission::acl::Access::new(&config),
            fairness: Default::default(),
            moves: Default::default(),
            pauses: Default::default(),
            reserve: Default::default(),
            pubsub: push::pubsub::PubSub::new(id),
            tracking: push::tracking::Tracking::new(seed),
            migrate_pool: Default::default(),
            monitors: Default::default(),
            replication: Default::default(),
            failover: Default::default(),
            cluster: Default::default(),
            metrics: pipeline::metrics::Metrics::new(&shared, &config, commands.count()),
            batches: Default::default(),
            sequenced: Default::default(),
            write_wait: None,
            questions: Default::default(),
            shared_calls: Default::default(),
            slot_moves: Default::default(),
            key_usage: Default::default(),
            short_load: Default::default(),
            load_meter: Default::default(),
            coordinator: Default::default(),
            env: Env::new(id, slots, shared, config, commands),
        };
        shard.resize_per_shard_state();
        shard
    }

    /// Sets the role at start-up. `file_bytes` is the size of the files to load before clients are served, if any.
    pub(crate) fn set_initial_role(&mut self, file_bytes: Option<u64>) {
        if let Some(file_bytes) = file_bytes {
            self.short_load.begin_if_small(file_bytes);
            self.set_role(role::Role::Restoring);
            self.set_loading(role::Loading::Blocking);
        } else {
            // Writes that arrive before the control executor has started must be logged too.
            let role = role::Role::of(&self.env.config);
            self.data.log_for_stream(self.env.config.appendonly && role == role::Role::Primary);
            self.set_role(role);
        }
    }

    /// Resizes the parts that keep per-shard state.
    fn resize_per_shard_state(&mut self) {
        let shards = self.env.shards();
        self.batches.set_shards(shards);
        self.sequenced.set_shards(&self.env);
        self.pubsub.set_shards(shards);
        self.tracking.set_shards(shards);
        self.monitors.set_shards(shards);
        self.metrics.set_shards(shards);
    }

    /// Applies a changed configuration.
    pub(crate) fn set_config(&mut self, config: Arc<Config>) {
        self.dispatch.configure(&config);
        self.data.configure(&config);
        self.scripts.configure(&config);
        self.metrics.configure(&config);
        self.access.configure(&mut self.clients, &self.env, &config);
        if let Some(in_process) = &self.env.shared.process.in_process {
            in_process.set_config(config.clone());
        }
        if let Some(ports) = self.env.group_ports() {
            ports.publish(|news| news.config = Some(config.clone()));
        }
        let previous = std::mem::replace(&mut self.env.config, config);
        self.client_memory.configure(&self.env.config, &mut self.clients);
        self.data.update_miss_ratio(&self.env);
        if previous.import_mode != self.env.config.import_mode {
            self.data.reset_expiry_mode(&self.env, &self.gates);
        }
        self.follow_config_and_role();
        self.evictor().on_reconfigured(&previous);
    }

    /// Runs `f` with mutable access to both a connection and the shard. Returns `None` if the client has disconnected.
    fn with_connection<R>(&mut self, socket: SocketId, f: impl FnOnce(&mut Shard, &mut Connection) -> R) -> Option<R> {
        let mut connection = self.clients.remove(socket)?;
        let result = f(self, &mut connection);
        self.clients.insert(connection);
        Some(result)
    }

    #[inline]
    fn prepare_tick(&mut self, io: &mut ShardIo) {
        if self.env.check_slow_shards(&self.metrics) {
            self.accept_for_slow_shards(io);
        }
        self.data.begin_eviction_tick(&self.env, &mut self.gates);
        self.resume_waiting(io);
    }

    /// Resumes the clients and batches that are scheduled for this tick.
    fn resume_waiting(&mut self, io: &mut ShardIo) {
        self.fairness.begin_tick(self.env.now.steady_ms, self.fairness.has_heavy_work(&self.batches));
        self.client_memory.begin_tick();
        let is_stream_check_due = self.replication.late_reads.suspend_check(&self.env, io);
        // A task may have ended a pause.
        self.resume_after_pause(io);
        if self.batches.has_held_back() {
            self.run_held_back(io);
        }
        for socket in self.clients.take_runnable() {
            if let Some(connection) = self.clients.get_mut(socket) {
                connection.client.paused_by.remove(PauseReason::TURN);
                self.resume_input(io, socket);
            }
        }
        self.continue_pipelines(io);
        self.replication.late_reads.set_check(is_stream_check_due);
    }

    /// Does the work that follows from this tick's commands, closes the log batch, and reports the finished parts.
    fn publish_effects(&mut self, io: &mut ShardIo) {
        self.end_eviction_tick(io);
        if !self.data.keyspace().changes.is_empty() {
            // Changes made by expiry and eviction outside commands.
            self.observed_keys().process_key_changes(io, None);
        }
        self.end_tracking_tick(io);
        if !lazy_free::is_empty() {
            self.data.upkeep_mut().free_in_background(&self.env);
        }
        if self.data.snapshots().is_running() {
            self.data.check_snapshot_backlog(&self.env, &mut self.gates, &mut self.metrics.stats.counters, io);
        }
        if self.cluster.removal.is_running() {
            self.advance_removal(io);
        }
        self.run_granted(io);
        self.data.send_own_expiries(&self.env, io);
        if self.pubsub.has_deferred() {
            self.pubsub.flush_all_deferred(&self.env, &mut self.clients);
        }
        // Nothing below writes data. Number the batch before any invalidation reaches another shard's inbox, because
        // that shard's reply gate waits only for numbered batches.
        let batch = self.close_log_batch();
        self.invalidator().end_tick(io);
        backpressure::release(&self.env, &mut self.gates, &mut self.data, &self.batches, &mut self.clients, io);
        self.pubsub.flush_subscribers(&mut self.clients, io);
        // A send can leave as soon as it is queued, because a full submission queue is submitted at once.
        self.send_log_batch(io, batch);
        self.announce_logged_writes(io);
        self.publish_write_refusal(io);
        self.finish_parts(io);
        self.pubsub.exchange.fill_inboxes(&self.env);
    }

    /// Resumes the clients whose next command has waited for their earlier ones.
    #[inline]
    fn continue_pipelines(&mut self, io: &mut ShardIo) {
        while let Some(socket) = self.clients.next_continuing() {
            self.resume_input(io, socket);
        }
    }

    /// Sets the time that the following commands see, and starts timing the tick.
    fn read_clock(&mut self) {
        self.env.now = self.env.shared.clock.read();
        self.metrics.begin_tick();
    }
}

/// Returns the interval after which this shard polls for its next tick, or `None` if it is woken.
#[inline]
fn poll_interval(env: &Env, gates: &Gates, metrics: &Metrics) -> Option<Duration> {
    let interval_us = env.shared.shards.poll_interval_us.load(Ordering::Relaxed);
    // All clients wait for a slot move, which takes many round trips.
    let polls = interval_us > 0 && !gates.moving && metrics.idle_nanoseconds() < IDLE_POLLS * interval_us * 1000;
    polls.then(|| Duration::from_micros(interval_us))
}
