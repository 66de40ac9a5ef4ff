//! Connects the primary's state machine to its executor: sockets, shard messages and the clock.
//!
//! Invariants
//! - Every link of the state machine has exactly one socket here.
//! - The actions that an event causes are carried out in the same tick.

use std::collections::HashMap;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use tracing::{info, warn};

use super::spool::{Completion, Spools};
use super::{Action, Event, FailoverRequest, LinkId, Primary, ReplicaHandshake, Settings, WaitFor};
use crate::base::{clock, memory};
use crate::config::{Config, PrimaryAddress};
use crate::control::Replication;
use crate::control::requests::Continuation;
use crate::journal::log::LogBatch;
use crate::journal::stream::CutAt;
use crate::net;
use crate::observe::replication::{Failover, Status};
use crate::runtime::{Event as SocketEvent, SocketId};
use crate::shard::barrier::BarrierWork;
use crate::shard::control::{Acknowledged, Durability};
use crate::shard::mesh::tasks::Answer;
use crate::shard::orders::{CutStats, Order};
use crate::shard::{Handover, Hold, Message, ShardIo};
use crate::snapshot::{Chunk, SnapshotFormat, SnapshotHeader};
use crate::transaction::waiters::Waiter;

/// The position of a snapshot's cut, and metadata about the data set at that point.
pub struct Cut {
    pub at: CutAt,
    pub header: SnapshotHeader,
    /// The number of changes to the data since the process started.
    pub changes: u64,
}

/// A continuation that runs when a snapshot is cut.
pub type WhenCut = Box<dyn FnOnce(&mut Replication, &mut ShardIo, Cut)>;

/// The token of the descriptor that signals completions from the spool thread.
pub const SPOOLS: u32 = 16;

/// The receiver of a wait's result: the number of acknowledging replicas, or `None` if the node became a replica.
pub enum Waiting {
    /// A slot import, identified by its task.
    Migration(u64),
    /// A client blocked in WAIT.
    Client(Waiter),
    /// A command that only needs the current count.
    Count(Answer<Option<Acknowledged>>),
    /// A shutdown that waits for replicas.
    Shutdown,
}

/// The primary's state machine and its sockets.
pub struct PrimarySide {
    pub machine: Primary,
    started: Instant,
    sockets: HashMap<SocketId, LinkId>,
    links: HashMap<LinkId, SocketId>,
    /// Pending waits, by the number that the state machine uses for them.
    waiting: HashMap<u64, Waiting>,
    next_wait: u64,
    /// The snapshot whose cut is pending, and its outcome if it was abandoned before the cut arrived.
    pending_cut: Option<u64>,
    outcome_after_cut: Option<Option<String>>,
    /// Runs when the stream of a demoted primary has ended.
    when_demoted: Option<Continuation>,
    /// A failover has made this node a replica of its target.
    fails_over: bool,
    /// Snapshot credit per shard that has not been sent yet, and the ID of the snapshot that it is for.
    granted: Vec<usize>,
    granted_snapshot: u64,
    /// Created when the first replica needs a file.
    spools: Option<Spools>,
}

impl PrimarySide {
    pub fn new(config: &Config, id: String) -> PrimarySide {
        PrimarySide {
            machine: Primary::new(id, settings(config), 0),
            started: Instant::now(),
            sockets: HashMap::new(),
            links: HashMap::new(),
            waiting: HashMap::new(),
            next_wait: 0,
            pending_cut: None,
            outcome_after_cut: None,
            when_demoted: None,
            fails_over: false,
            granted: Vec::new(),
            granted_snapshot: 0,
            spools: None,
        }
    }

    pub fn set_config(&mut self, config: &Config) {
        let now_ms = self.now_ms();
        self.machine.set_settings(settings(config), now_ms);
    }

    /// Milliseconds since the executor started.
    pub(in crate::control) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Whether this is the socket of a replica.
    pub fn has(&self, socket: SocketId) -> bool {
        self.sockets.contains_key(&socket)
    }
}

fn settings(config: &Config) -> Settings {
    Settings {
        backlog_bytes: config.repl_backlog_size,
        backlog_ttl_s: config.repl_backlog_ttl,
        ping_period_s: config.repl_ping_replica_period.into(),
        timeout_s: config.repl_timeout.into(),
        diskless: config.repl_diskless_sync,
        diskless_delay_s: config.repl_diskless_sync_delay.into(),
        diskless_max_replicas: config.repl_diskless_sync_max_replicas as usize,
        min_replicas_max_lag_s: config.min_replicas_max_lag.into(),
        output_limit: config.client_output_buffer_limit.replica,
    }
}

/// Starts a role change. With `reports`, clients paused by a failover resume when it completes.
fn begin_change(io: &mut ShardIo, target: Option<PrimaryAddress>, reports: bool) {
    io.post(0, Message::order(Order::ChangeRole { target, reports }));
}

impl Replication {
    // Input

    /// Accepts a replica's connection that a shard has handed over.
    pub fn on_handover(&mut self, io: &mut ShardIo, handover: Handover) {
        let Handover { connection, ends, client_id, name, user, connected_ms, capabilities, request, rest, .. } =
            handover;
        if self.config.repl_disable_tcp_nodelay
            && let Err(error) = net::allow_delay(&connection)
        {
            warn!("Disabling TCP_NODELAY for a replica failed: {error}");
        }
        if capabilities.filtered {
            self.primary.machine.set_libraries(self.shared.library_codes());
        }
        let handshake = ReplicaHandshake {
            capabilities,
            request,
            peer: ends.peer,
            local: ends.local,
            name,
            user,
            fd: connection.as_raw_fd(),
            connected_ms,
        };
        let socket = io.attach(connection);
        self.primary.sockets.insert(socket, client_id);
        self.primary.links.insert(client_id, socket);
        io.start_receiving(socket);
        self.drive_primary(io, Event::Joined { link: client_id, handshake: Box::new(handshake) });
        if !rest.is_empty() {
            self.drive_primary(io, Event::Received { link: client_id, bytes: &rest });
        }
    }

    /// Handles a shard's batch of writes.
    pub fn on_log(&mut self, io: &mut ShardIo, batch: Box<LogBatch>) {
        self.migrations.on_log(&batch);
        self.drive_primary(io, Event::Log(batch));
    }

    /// As a replica: passes on bytes of the upstream primary's stream.
    pub fn on_stream(&mut self, io: &mut ShardIo, bytes: &[u8]) {
        self.drive_primary(io, Event::Stream(bytes));
    }

    /// Routes a snapshot chunk to the file or to the replicas.
    pub fn on_chunk(&mut self, io: &mut ShardIo, chunk: Box<Chunk>) {
        if self.files.is_saving_snapshot(chunk.id) {
            return self.save_chunk(io, *chunk);
        }
        self.drive_primary(io, Event::Chunk(chunk));
    }

    /// Handles an event on a replica's socket. [`PrimarySide::has`] must be true for the socket.
    pub fn on_replica_event(&mut self, io: &mut ShardIo, event: SocketEvent<'_>) {
        match event {
            SocketEvent::Received { socket, data } => {
                if let Some(link) = self.primary.sockets.get(&socket).copied() {
                    self.drive_primary(io, Event::Received { link, bytes: data });
                }
            }
            SocketEvent::SentPart { socket, bytes, .. } => self.on_replica_sent(io, socket, bytes),
            SocketEvent::Sent { socket, bytes, buffer } => {
                self.primary.machine.recycle(buffer);
                self.on_replica_sent(io, socket, bytes);
            }
            SocketEvent::Ended { socket, error } => self.lose_replica(io, socket, error),
            SocketEvent::SendFailed { socket, error } => self.lose_replica(io, socket, Some(error)),
            SocketEvent::Stopped { .. }
            | SocketEvent::ReceivedInto { .. }
            | SocketEvent::Accepted { .. }
            | SocketEvent::AcceptFailed { .. }
            | SocketEvent::Connected { .. }
            | SocketEvent::Readable { .. } => {}
        }
    }

    fn on_replica_sent(&mut self, io: &mut ShardIo, socket: SocketId, bytes: usize) {
        if let Some(link) = self.primary.sockets.get(&socket).copied() {
            self.drive_primary(io, Event::Sent { link, bytes });
        }
    }

    fn lose_replica(&mut self, io: &mut ShardIo, socket: SocketId, error: Option<std::io::Error>) {
        let Some(link) = self.primary.sockets.remove(&socket) else { return };
        self.primary.links.remove(&link);
        io.close(socket);
        let why = error.map_or_else(|| "it was closed".to_owned(), |error| error.to_string());
        info!("Connection with replica {} lost: {why}.", self.primary.machine.display(link));
        self.drive_primary(io, Event::Closed { link });
    }

    /// Runs the primary's periodic work, ten times per second.
    pub fn tend_primary(&mut self, io: &mut ShardIo) {
        self.drive_primary(io, Event::Tick);
    }

    /// Starts a wait until `replicas` replicas, or all if `None`, have the target writes. The result goes to `waiting`.
    /// Returns the number with which to cancel the wait.
    pub fn wait_for(
        &mut self,
        io: &mut ShardIo,
        replicas: Option<usize>,
        place: Durability,
        target: WaitFor,
        timeout_ms: u64,
        waiting: Waiting,
    ) -> u64 {
        let who = self.primary.next_wait;
        self.primary.next_wait += 1;
        self.primary.waiting.insert(who, waiting);
        let deadline_ms = (timeout_ms > 0).then(|| self.primary.now_ms().saturating_add(timeout_ms));
        self.drive_primary(io, Event::Wait { who, replicas, place, target, deadline_ms });
        who
    }

    /// Whether a wait from [`Replication::wait_for`] is still pending.
    pub fn is_waiting(&self, who: u64) -> bool {
        self.primary.waiting.contains_key(&who)
    }

    /// Cancels a wait.
    pub fn cancel_wait(&mut self, io: &mut ShardIo, who: u64) {
        self.primary.waiting.remove(&who);
        self.drive_primary(io, Event::WaitOver { who });
    }

    /// CLIENT KILL: closes the links of these clients and returns their number.
    pub fn kill_replicas(&mut self, io: &mut ShardIo, clients: &[u64]) -> usize {
        let now_ms = self.primary.now_ms();
        let killed = clients.iter().filter(|id| self.primary.machine.kill(**id, now_ms)).count();
        self.run_primary_actions(io);
        killed
    }

    /// Passes an event to the state machine and carries out the resulting actions.
    pub fn drive_primary(&mut self, io: &mut ShardIo, event: Event<'_>) {
        let now_ms = self.primary.now_ms();
        self.primary.machine.handle(event, now_ms);
        self.run_primary_actions(io);
    }

    /// Issues the sends of this tick.
    pub fn flush_primary(&mut self, io: &mut ShardIo) {
        let now_ms = self.primary.now_ms();
        self.primary.machine.flush(now_ms);
        self.shared
            .uncounted_bytes
            .store(self.primary.machine.replicas_bytes() + self.migrations.buffered_bytes(), Ordering::Relaxed);
        self.shared.replicas.store(self.primary.links.len(), Ordering::Relaxed);
        self.run_primary_actions(io);
        self.flush_grants(io);
    }

    /// Adds the stream, the backlog and the replicas to `status`.
    pub fn describe_primary(&self, status: &mut Status) {
        let machine = &self.primary.machine;
        let history = machine.stream().history();
        status.id = history.id().to_owned();
        status.second_id = history.second().map(|(id, offset)| (id.to_owned(), offset));
        status.offset = history.offset();
        status.backlog = machine.backlog_status();
        status.failover = machine.failover_status();
        status.replicas = machine.replicas(self.primary.now_ms(), clock::unix_ms());
        let counters = machine.counters();
        status.counters.sync_full = counters.sync_full;
        status.counters.sync_partial_ok = counters.sync_partial_ok;
        status.counters.sync_partial_err = counters.sync_partial_err;
        status.counters.output_bytes = counters.output_bytes;
        status.counters.output_limit_disconnections = counters.output_limit_disconnections;
        status.replicas_bytes = machine.replicas_bytes();
    }

    // Output

    pub(in crate::control) fn run_primary_actions(&mut self, io: &mut ShardIo) {
        for action in self.primary.machine.take_actions() {
            self.run_primary_action(io, action);
        }
    }

    fn run_primary_action(&mut self, io: &mut ShardIo, action: Action) {
        match action {
            Action::Send { link, out } => {
                if let Some(socket) = self.primary.links.get(&link) {
                    io.send(*socket, out);
                }
            }
            Action::Close { link, .. } => {
                if let Some(socket) = self.primary.links.remove(&link) {
                    self.primary.sockets.remove(&socket);
                    io.close(socket);
                }
            }
            Action::Merged { bytes } => {
                if self.shared.sequencer.merged(bytes) {
                    self.order_all(io, || Order::Wake);
                }
            }
            Action::GoodReplicas(count) => self.shared.good_replicas.store(count, Ordering::Relaxed),
            Action::Answer { who, acknowledged } => match self.primary.waiting.remove(&who) {
                Some(Waiting::Client(who)) => {
                    io.post(who.shard, Message::order(Order::WaitEnded { who, acknowledged }));
                }
                Some(Waiting::Migration(task)) => self.migrations.on_done(io, task),
                Some(Waiting::Count(answer)) => answer.send(io, acknowledged),
                Some(Waiting::Shutdown) => {
                    self.on_shutdown_wait_ended(io, acknowledged.map(|acknowledged| acknowledged.replicas));
                }
                None => {}
            },
            Action::StartSnapshot { id, format } => self.start_snapshot(io, id, format),
            Action::AbortSnapshot { id } => self.abort_snapshot(io, id, None),
            Action::Grant { snapshot, shard, bytes } => self.grant_snapshot(io, snapshot, shard, bytes),
            Action::TurnLogOff => self.barrier(
                io,
                BarrierWork::TurnLogOff,
                Box::new(|replication, io, _| replication.drive_primary(io, Event::LogIsOff)),
            ),
            Action::SpoolOpen { .. }
            | Action::SpoolWrite { .. }
            | Action::SpoolRead { .. }
            | Action::SpoolClose { .. } => self.spool(io, action),
            Action::Demoted => {
                if let Some(then) = self.primary.when_demoted.take() {
                    then(self, io);
                }
            }
            Action::PauseWrites => self.barrier(
                io,
                BarrierWork::HoldWrites { why: Hold::Failover, hold: true },
                Box::new(|replication, io, number| replication.drive_primary(io, Event::WritesPaused { number })),
            ),
            Action::ResumeWrites => self.end_hold(io),
            Action::FollowTarget { host, port } => {
                self.primary.fails_over = true;
                begin_change(io, Some(PrimaryAddress { host, port }), false);
            }
            Action::RevertToPrimary => {
                self.primary.fails_over = false;
                begin_change(io, None, true);
            }
            Action::PromoteSelf => begin_change(io, None, false),
            Action::SavedAt { offset } => self.on_save_cut_offset(io, offset),
            Action::MaySave => self.start_scheduled_save(io),
        }
    }

    /// Resumes client writes after a failover, unless another failover has begun.
    pub(in crate::control) fn end_hold(&mut self, io: &mut ShardIo) {
        if self.primary.machine.failover_status() != Failover::None {
            return;
        }
        self.primary.fails_over = false;
        self.barrier(io, BarrierWork::HoldWrites { why: Hold::Failover, hold: false }, Box::new(|_, _, _| ()));
    }

    /// Demotes the node. Its stream ends once all batches below `number` are merged, and then `then` runs.
    pub fn end_stream(&mut self, io: &mut ShardIo, number: u64, then: Continuation) {
        self.primary.when_demoted = Some(then);
        self.drive_primary(io, Event::Demoted { number });
    }

    /// Starts a FAILOVER, or returns the error reply.
    pub fn fail_over(&mut self, io: &mut ShardIo, request: FailoverRequest) -> Result<(), &'static str> {
        let now_ms = self.primary.now_ms();
        let result = self.primary.machine.fail_over(request, now_ms);
        self.run_primary_actions(io);
        result
    }

    /// Handles FAILOVER ABORT. Returns the error reply if there is nothing to abort.
    pub fn abort_failover(&mut self, io: &mut ShardIo) -> Result<(), &'static str> {
        let result = self.primary.machine.abort_failover();
        self.run_primary_actions(io);
        result
    }

    /// Whether the next PSYNC asks the primary to take over.
    pub fn fails_over(&self) -> bool {
        self.primary.fails_over
    }

    /// Starts a snapshot for replicas on all shards.
    fn start_snapshot(&mut self, io: &mut ShardIo, id: u64, format: SnapshotFormat) {
        self.primary.pending_cut = Some(id);
        let then = move |replication: &mut Replication, io: &mut ShardIo, cut: Cut| {
            replication.primary.pending_cut = None;
            replication.drive_primary(io, Event::Cut { snapshot: id, at: cut.at, header: cut.header });
            if let Some(error) = replication.primary.outcome_after_cut.take() {
                replication.drive_primary(io, Event::SnapshotOver { snapshot: id, error });
            }
        };
        self.take_snapshot(io, id, format, true, Box::new(then));
    }

    /// Starts a snapshot on all shards at one logical moment. With `logs`, the shards log writes from then on. A
    /// replica first pauses its primary's stream and waits until everything is applied.
    pub(in crate::control) fn take_snapshot(
        &mut self,
        io: &mut ShardIo,
        id: u64,
        format: SnapshotFormat,
        logs: bool,
        then: WhenCut,
    ) {
        if self.target().is_some() {
            let then: WhenCut = Box::new(move |replication, io, cut| {
                then(replication, io, cut);
                replication.release_stream(io);
            });
            self.hold_stream(io, Box::new(move |replication, io| replication.cut_snapshot(io, id, format, logs, then)));
        } else {
            self.cut_snapshot(io, id, format, logs, then);
        }
    }

    fn cut_snapshot(&mut self, io: &mut ShardIo, id: u64, format: SnapshotFormat, logs: bool, then: WhenCut) {
        let stats = Arc::new(CutStats::new(self.config.databases as usize));
        let begin = BarrierWork::BeginSnapshot { id, format, logs, stats: stats.clone() };
        let after = move |replication: &mut Replication, io: &mut ShardIo, number| {
            let at = match replication.paused_position() {
                Some((offset, db)) => CutAt::Offset { offset, db: db.into() },
                None => CutAt::Number(number),
            };
            let header = SnapshotHeader {
                unix_s: clock::unix_ms() / 1000,
                used_memory: memory::used_bytes(),
                databases: replication.config.databases,
                shards: io.shards() as u32,
                sizes: stats.sizes(),
                libraries: stats.libraries.get().cloned().unwrap_or_default(),
            };
            then(replication, io, Cut { at, header, changes: stats.changes.load(Ordering::Relaxed) });
        };
        self.barrier(io, begin, Box::new(after));
    }

    /// Aborts a snapshot on all shards. One that has not started never starts, but its cut is still reported.
    fn abort_snapshot(&mut self, io: &mut ShardIo, id: u64, error: Option<String>) {
        self.order_all(io, || Order::AbortSnapshot { id });
        if self.primary.pending_cut == Some(id) {
            self.primary.outcome_after_cut = Some(error);
        } else {
            self.drive_primary(io, Event::SnapshotOver { snapshot: id, error });
        }
    }

    /// Handles a shard's report that it cannot continue a snapshot.
    pub fn on_snapshot_failed(&mut self, io: &mut ShardIo, id: u64, error: String) {
        if self.files.is_saving_snapshot(id) {
            return self.saving_failed(io, &error);
        }
        self.abort_snapshot(io, id, Some(error));
    }

    /// Grants a shard credit for `bytes` more bytes of a snapshot. The grant is sent at the end of the tick.
    pub(in crate::control) fn grant_snapshot(&mut self, io: &mut ShardIo, id: u64, shard: usize, bytes: usize) {
        if self.primary.granted_snapshot != id {
            self.flush_grants(io);
            self.primary.granted_snapshot = id;
        }
        self.primary.granted.resize(io.shards(), 0);
        self.primary.granted[shard] += bytes;
    }

    /// Sends the accumulated snapshot credit to the shards, once per tick.
    fn flush_grants(&mut self, io: &mut ShardIo) {
        let id = self.primary.granted_snapshot;
        for (shard, granted) in self.primary.granted.iter_mut().enumerate() {
            let bytes = std::mem::take(granted);
            if bytes > 0 {
                io.post(shard, Message::order(Order::GrantSnapshot { id, bytes }));
            }
        }
    }

    fn spool(&mut self, io: &mut ShardIo, action: Action) {
        let spools = match &mut self.primary.spools {
            Some(spools) => spools,
            none => match Spools::new() {
                Ok(spools) => {
                    io.watch(SPOOLS, spools.fd());
                    none.insert(spools)
                }
                Err(error) => {
                    if let Action::SpoolWrite { spool, .. } = action {
                        let result = Err(error.to_string());
                        self.drive_primary(io, Event::SpoolWritten { spool, result });
                    }
                    return;
                }
            },
        };
        match action {
            Action::SpoolOpen { spool } => spools.open(spool),
            Action::SpoolWrite { spool, bytes } => spools.write(spool, bytes),
            Action::SpoolRead { spool, link, offset, len } => spools.read(spool, link, offset, len),
            Action::SpoolClose { spool } => spools.close(spool),
            _ => {}
        }
    }

    /// Handles completions from the spool threads.
    pub fn on_spools(&mut self, io: &mut ShardIo) {
        let Some(spools) = &mut self.primary.spools else { return };
        for done in spools.completions() {
            let event = match done {
                Completion::Written { spool, result } => Event::SpoolWritten { spool, result },
                Completion::Read { spool, link, result } => Event::SpoolRead { spool, link, result },
            };
            self.drive_primary(io, event);
        }
    }
}
