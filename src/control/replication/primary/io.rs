//! Connects the primary's state machine to its executor: sockets, shard messages and the clock. Applies
//! `repl-disable-tcp-nodelay`.
//!
//! Invariants
//! - Every link of the state machine has exactly one socket here.
//! - The actions that an event causes are carried out in the same tick.

use std::os::fd::AsRawFd;
use std::sync::atomic::Ordering;
use std::time::Instant;

use tracing::{info, warn};

use super::link::Phase;
use super::screen::inquiry::Inquiries;
use super::spool::Spools;
use super::{Action, Event, FailoverRequest, LinkId, Primary, ReplicaHandshake, Settings, WaitFor};
use crate::base::clock;
use crate::base::shrinking::Map;
use crate::base::transit::{Headroom, SMALL_BYTES, Transit};
use crate::config::{Config, PrimaryAddress};
use crate::control::barriers::Barriers;
use crate::control::cut::{Cut, CutRequest};
use crate::control::shutdown::log_replica_lag;
use crate::control::{ControlExecutor, Env, order_all};
use crate::journal::backlog::Backlog;
use crate::net;
use crate::observe::replication::{Failover, Status};
use crate::runtime::{Event as SocketEvent, SocketId};
use crate::shard::barrier::BarrierWork;
use crate::shard::control::{Acknowledged, Durability, NamesAnswer};
use crate::shard::mesh::tasks::Answer;
use crate::shard::orders::Order;
use crate::shard::{Handover, Message, ShardIo, WritePauseReason};
use crate::snapshot::SnapshotFormat;
use crate::transaction::waiters::Waiter;

/// The least backlog of a group's member, unless that is more than `maxmemory` divided by the second number. It covers
/// what the socket buffers hold of a busy stream when the primary dies.
const GROUP_BACKLOG_BYTES: u64 = 16 << 20;
const GROUP_BACKLOG_MEMORY_DIVISOR: u64 = 16;

/// How long a reading of the headroom serves while the stream takes little of it.
const HEADROOM_MAX_AGE_MS: u64 = 100;
/// The reservations are also reviewed after this much of the stream. Between two timers, the data set can grow by more
/// than a backlog, and its old size would make a full sync look cheap.
const REVIEW_INTERVAL_BYTES: u64 = 256 << 10;

/// The party that waits for replica acknowledgements and receives the result.
pub(crate) enum WaitRequester {
    /// A slot import, identified by its task.
    Migration(u64),
    /// A client blocked in WAIT.
    Client(Waiter),
    /// A command that only needs the current number of replicas that have acknowledged, and does not block.
    Count(Answer<Option<Acknowledged>>),
    /// A shutdown that waits for replicas.
    Shutdown,
}

/// The primary's state machine and its sockets.
pub(crate) struct PrimarySide {
    pub machine: Primary,
    /// The stream beyond the backlog, and the buffers of slot migrations.
    transit: Transit,
    headroom: Headroom,
    headroom_read_ms: u64,
    /// The stream's offset at the last review of the reservations.
    reviewed_offset: u64,
    started: Instant,
    sockets: Map<SocketId, LinkId>,
    links: Map<LinkId, SocketId>,
    /// The links that have yet to come online.
    joining: Vec<LinkId>,
    inquiries: Inquiries,
    /// The pending waits for replica acknowledgements, by the ID that the state machine uses for them.
    waiting: Map<u64, WaitRequester>,
    next_wait: u64,
    /// The ID of the snapshot that has been requested but that the shards have not started yet.
    pending_cut: Option<u64>,
    outcome_after_cut: Option<Option<String>>,
    /// The snapshot of a repair beside a save, whose barrier holds all locks until it has this answer.
    pub names_answer: Option<(u64, NamesAnswer)>,

    /// Whether a FAILOVER has made this node a replica of the failover target.
    fails_over: bool,
    /// The number of additional snapshot bytes that each shard may produce. The shards have not been notified of these
    /// amounts yet.
    granted: Vec<usize>,
    granted_snapshot: u64,
    spools: Spools,
}

impl PrimarySide {
    pub(crate) fn new(config: &Config, id: String) -> PrimarySide {
        PrimarySide {
            machine: Primary::new(id, settings(config), 0),
            transit: Transit::default(),
            headroom: Headroom::now(),
            headroom_read_ms: 0,
            reviewed_offset: 0,
            started: Instant::now(),
            sockets: Map::default(),
            links: Map::default(),
            joining: Vec::new(),
            inquiries: Inquiries::new(),
            waiting: Map::default(),
            next_wait: 0,
            pending_cut: None,
            outcome_after_cut: None,
            names_answer: None,

            fails_over: false,
            granted: Vec::new(),
            granted_snapshot: 0,
            spools: Spools::new(),
        }
    }

    pub(crate) fn set_config(&mut self, config: &Config) {
        let now_ms = self.now_ms();
        self.machine.set_settings(settings(config), now_ms);
    }

    /// Milliseconds since the executor started.
    pub(in crate::control) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Whether the event belongs to a connection with a replica.
    pub(crate) fn owns(&self, event: &SocketEvent<'_>) -> bool {
        event.socket().is_some_and(|socket| self.sockets.contains_key(&socket)) || self.inquiries.owns(event)
    }

    /// Attaches a replica's connection. Returns the event that reports it, and the input that followed the request.
    fn accept(&mut self, io: &mut ShardIo, env: &Env, handover: Handover) -> (Event<'static>, Vec<u8>) {
        let Handover { connection, ends, client_id, name, user, connected_ms, capabilities, request, rest, .. } =
            handover;
        if env.config.repl_disable_tcp_nodelay
            && let Err(error) = net::disable_tcp_nodelay(&connection)
        {
            warn!("Disabling TCP_NODELAY for a replica failed: {error}");
        }
        if capabilities.filtered {
            self.machine.set_libraries(env.shared.library_codes());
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
        self.sockets.insert(socket, client_id);
        self.links.insert(client_id, socket);
        self.joining.push(client_id);
        io.start_receiving(socket);
        (Event::Joined { link: client_id, handshake: Box::new(handshake) }, rest)
    }

    /// Applies [`net::retransmit_often`] to the links that have come online. During a full sync, a lost connection would
    /// cost more than a long pause.
    pub(crate) fn tune_online_links(&mut self, io: &mut ShardIo) {
        let has_joined = |id: &mut LinkId| self.machine.links.get(id).is_none_or(|link| link.phase == Phase::Online);
        for socket in self.joining.extract_if(.., has_joined).filter_map(|id| self.links.get(&id)) {
            io.borrow_fd(*socket).iter().for_each(net::retransmit_often);
        }
    }

    /// Translates an event on a replica's socket for the state machine. [`Self::owns`] must be true for the event.
    pub(crate) fn on_socket_event<'a>(&mut self, io: &mut ShardIo, event: SocketEvent<'a>) -> Option<Event<'a>> {
        if self.inquiries.owns(&event) {
            return self.inquiries.on_event(io, event);
        }
        match event {
            SocketEvent::Received { socket, data } => {
                Some(Event::Received { link: *self.sockets.get(&socket)?, bytes: data })
            }
            SocketEvent::SentPart { socket, bytes, .. } => {
                Some(Event::Sent { link: *self.sockets.get(&socket)?, bytes })
            }
            SocketEvent::Sent { socket, bytes, buffer } => {
                self.machine.recycle(buffer);
                Some(Event::Sent { link: *self.sockets.get(&socket)?, bytes })
            }
            SocketEvent::Ended { socket, error } => self.on_replica_disconnected(io, socket, error),
            SocketEvent::SendFailed { socket, error } => self.on_replica_disconnected(io, socket, Some(error)),
            SocketEvent::Stopped { .. }
            | SocketEvent::ReceivedInto { .. }
            | SocketEvent::Accepted { .. }
            | SocketEvent::AcceptFailed { .. }
            | SocketEvent::Connected { .. }
            | SocketEvent::Readable { .. } => None,
        }
    }

    fn on_replica_disconnected(
        &mut self,
        io: &mut ShardIo,
        socket: SocketId,
        error: Option<std::io::Error>,
    ) -> Option<Event<'static>> {
        let link = self.sockets.remove(&socket)?;
        self.links.remove(&link);
        self.inquiries.cancel(io, link);
        io.close(socket);
        let why = error.map_or_else(|| "it was closed".to_owned(), |error| error.to_string());
        info!("Connection with replica {} lost: {why}.", self.machine.display(link));
        Some(Event::Closed { link })
    }

    /// Whether a wait from [`ControlExecutor::wait_for`] is still pending.
    pub(crate) fn is_waiting(&self, who: u64) -> bool {
        self.waiting.contains_key(&who)
    }

    /// Closes the replica links with these client IDs, for CLIENT KILL, and returns how many were closed. The caller
    /// must then run the state machine's actions.
    pub(crate) fn kill(&mut self, clients: &[u64]) -> usize {
        let now_ms = self.now_ms();
        clients.iter().filter(|id| self.machine.kill(**id, now_ms)).count()
    }

    /// Starts a FAILOVER, or aborts it if `request` is `None`. An error is the reply for the client. The caller must
    /// then run the state machine's actions.
    pub(crate) fn fail_over(&mut self, request: Option<FailoverRequest>) -> Result<(), &'static str> {
        let now_ms = self.now_ms();
        match request {
            Some(request) => self.machine.fail_over(request, now_ms),
            None => self.machine.abort_failover(),
        }
    }

    /// Whether there is a backlog from which replicas can resume.
    pub(crate) fn has_backlog(&self) -> bool {
        self.machine.stream().backlog().is_some()
    }

    /// Whether this node's next PSYNC must carry FAILOVER, which asks the receiving node to become the primary.
    pub(crate) fn fails_over(&self) -> bool {
        self.fails_over
    }

    /// Resumes client writes after a failover, unless another failover has begun.
    pub(crate) fn resume_writes_after_failover(&mut self, io: &mut ShardIo, barriers: &mut Barriers) {
        if self.machine.failover_status() != Failover::None {
            return;
        }
        self.fails_over = false;
        barriers.resume_writes(io, WritePauseReason::Failover);
    }

    /// Adds the stream, the backlog and the replicas to `status`.
    pub(crate) fn describe(&self, status: &mut Status) {
        let machine = &self.machine;
        let history = machine.stream().history();
        status.id = history.id().to_owned();
        status.second_id = history.second().map(|(id, offset)| (id.to_owned(), offset));
        status.offset = history.offset();
        status.backlog = machine.backlog_status();
        status.failover = machine.failover_status();
        status.replicas = machine.replicas(self.now_ms(), clock::steady_ms());
        let counters = machine.counters();
        status.counters.sync_full = counters.sync_full;
        status.counters.sync_partial_ok = counters.sync_partial_ok;
        status.counters.sync_partial_err = counters.sync_partial_err;
        status.counters.sync_repair = counters.sync_repair;
        status.counters.sync_repair_err = counters.sync_repair_err;
        status.counters.sync_repair_keys = counters.sync_repair_keys;
        status.counters.replica_disconnections = counters.replica_disconnections;
        status.counters.framed_output += counters.framed_output;
        status.counters.output_bytes = counters.output_bytes;
        status.counters.output_limit_disconnections = counters.output_limit_disconnections;
        status.replicas_bytes = machine.replicas_bytes();
    }

    /// Aborts a snapshot on all shards, and returns the event that reports its end. Returns `None` if the barrier that
    /// starts the snapshot is still pending. The event is then delivered after that barrier.
    pub(crate) fn abort_snapshot(
        &mut self,
        io: &mut ShardIo,
        id: u64,
        error: Option<String>,
    ) -> Option<Event<'static>> {
        // The order would also end the save, whose ID is lower.
        if !self.machine.on_abort_beside_save(id, error.is_some()) {
            order_all(io, || Order::AbortSnapshot { id });
        }
        if self.pending_cut == Some(id) {
            self.outcome_after_cut = Some(error);
            None
        } else {
            Some(Event::SnapshotOver { snapshot: id, error })
        }
    }

    /// Allows a shard to send `bytes` more bytes of snapshot `id`. The shard is notified at the end of the tick.
    pub(crate) fn grant_snapshot(&mut self, io: &mut ShardIo, id: u64, shard: usize, bytes: usize) {
        if self.granted_snapshot != id {
            self.flush_grants(io);
            self.granted_snapshot = id;
        }
        self.granted.resize(io.shards(), 0);
        self.granted[shard] += bytes;
    }

    /// Notifies each shard of how many more snapshot bytes it may send. Called once per tick.
    fn flush_grants(&mut self, io: &mut ShardIo) {
        let id = self.granted_snapshot;
        for (shard, granted) in self.granted.iter_mut().enumerate() {
            let bytes = std::mem::take(granted);
            if bytes > 0 {
                io.post(shard, Message::order(Order::GrantSnapshot { id, bytes }));
            }
        }
    }

    /// Takes the completed reads and writes of temporary snapshot files, as events for the state machine.
    pub(crate) fn spool_events(&self) -> Vec<Event<'static>> {
        self.spools.events()
    }
}

fn settings(config: &Config) -> Settings {
    // A group takes no writes while a majority waits for a full sync. It therefore keeps a larger backlog, never frees
    // it, which would also change the replication ID, and starts a full sync at once.
    let is_member = config.group.is_some();
    let affordable_bytes =
        if config.maxmemory == 0 { u64::MAX } else { config.maxmemory / GROUP_BACKLOG_MEMORY_DIVISOR };
    let min_backlog_bytes = if is_member { GROUP_BACKLOG_BYTES.min(affordable_bytes) } else { 0 };
    Settings {
        backlog_bytes: config.repl_backlog_size.max(min_backlog_bytes),
        backlog_ttl_s: if is_member { 0 } else { config.repl_backlog_ttl },
        backlog_grows: !config.is_set("repl-backlog-size"),
        reservation_ttl_s: config.repl_backlog_ttl,
        repairs: config.repl_repair,
        ping_period_s: config.repl_ping_replica_period.into(),
        timeout_s: config.repl_timeout.into(),
        compresses: config.repl_compression,
        diskless: config.repl_diskless_sync,
        diskless_delay_s: if is_member { 0 } else { config.repl_diskless_sync_delay.into() },
        may_sync_early: !config.is_set("repl-diskless-sync-delay") && config.repl_diskless_sync_max_replicas == 0,
        diskless_max_replicas: config.repl_diskless_sync_max_replicas as usize,
        file_dialect: config.rdb_dialect.into(),
        min_replicas_max_lag_s: config.min_replicas_max_lag.into(),
        output_limit: config.client_output_buffer_limit.replica,
    }
}

/// Starts a role change. If `reports` is true, the clients that a failover has paused resume when the change completes.
fn begin_role_change(io: &mut ShardIo, target: Option<PrimaryAddress>, reports: bool) {
    io.post(0, Message::order(Order::ChangeRole { target, reports }));
}

impl ControlExecutor {
    /// Accepts a replica's connection that a shard has handed over.
    pub(crate) fn on_handover(&mut self, io: &mut ShardIo, handover: Handover) {
        self.primary.machine.may_have_local_writes = self.replica.may_have_local_writes;
        self.primary.machine.upstream_database = self.replica.stream.database();
        let link = handover.client_id;
        let (joined, rest) = self.primary.accept(io, &self.env, handover);
        self.drive_primary(io, joined);
        if !rest.is_empty() {
            self.drive_primary(io, Event::Received { link, bytes: &rest });
        }
    }

    /// Starts a wait until `replicas` replicas (all replicas, if `None`) have acknowledged the writes up to `target`.
    /// The result is sent to `waiting`. Returns the ID with which to cancel the wait.
    pub(crate) fn wait_for(
        &mut self,
        io: &mut ShardIo,
        replicas: Option<usize>,
        place: Durability,
        target: WaitFor,
        timeout_ms: u64,
        waiting: WaitRequester,
    ) -> u64 {
        let who = self.primary.next_wait;
        self.primary.next_wait += 1;
        self.primary.waiting.insert(who, waiting);
        let deadline_ms = (timeout_ms > 0).then(|| self.primary.now_ms().saturating_add(timeout_ms));
        self.drive_primary(io, Event::Wait { who, replicas, place, target, deadline_ms });
        who
    }

    /// Cancels a wait.
    pub(crate) fn cancel_wait(&mut self, io: &mut ShardIo, who: u64) {
        self.primary.waiting.remove(&who);
        self.drive_primary(io, Event::WaitOver { who });
    }

    /// Passes an event to the state machine and carries out the resulting actions.
    pub(crate) fn drive_primary(&mut self, io: &mut ShardIo, event: Event<'_>) {
        let now_ms = self.primary.now_ms();
        self.primary.machine.handle(event, now_ms);
        self.run_primary_actions(io);
    }

    /// Decides anew how much of the stream is kept for absent nodes.
    pub(crate) fn review_reservations(&mut self) {
        let data_bytes = crate::base::memory::data_bytes() + crate::tier::plain_bytes();
        self.primary.reviewed_offset = self.primary.machine.stream().offset();
        self.primary.machine.review_reservations(data_bytes, Headroom::now(), self.primary.now_ms());
    }

    /// Sends the output that has accumulated for replicas during this tick.
    pub(crate) fn flush_primary(&mut self, io: &mut ShardIo) {
        let offset = self.primary.machine.stream().offset();
        if offset.abs_diff(self.primary.reviewed_offset) >= REVIEW_INTERVAL_BYTES {
            self.review_reservations();
        }
        let now_ms = self.primary.now_ms();
        let (machine, shared) = (&mut self.primary.machine, &self.env.shared);
        machine.flush(now_ms);
        // A new GETACK is sent only after the append-only file has it, and this tick has already served the file.
        if machine.stream().offset() > offset && self.env.config.appendonly {
            io.tick_again();
        }
        let borrowed_bytes = machine.stream().bytes().map_or(0, Backlog::borrowed_bytes);
        if machine.stream().bytes().is_some_and(Backlog::is_copying) || machine.is_compression_behind() {
            io.tick_again();
        }
        let migration_bytes = self.migrations.buffered_bytes() + self.migrations.received_bytes();
        let stream_bytes = machine.replicas_bytes().saturating_sub(borrowed_bytes) + migration_bytes;
        self.primary.transit.set(stream_bytes);
        let is_large = stream_bytes + borrowed_bytes > SMALL_BYTES || machine.holds_writers();
        if is_large || now_ms - self.primary.headroom_read_ms >= HEADROOM_MAX_AGE_MS {
            (self.primary.headroom, self.primary.headroom_read_ms) = (Headroom::now(), now_ms);
        }
        if is_large {
            let wanted_bytes = shared.clients.totals.wanted_bytes.load(Ordering::Relaxed);
            machine.check_headroom(self.primary.headroom, wanted_bytes, now_ms);
        } else {
            let max_bytes = machine.settings.backlog_bytes.saturating_add(SMALL_BYTES as u64);
            machine.update_room(machine.affordable_bytes(self.primary.headroom).max(max_bytes), now_ms);
        }
        let audience = machine.snapshot_audience(now_ms) as u8;
        if shared.replication.snapshot_audience.load(Ordering::Relaxed) != audience {
            shared.replication.snapshot_audience.store(audience, Ordering::Relaxed);
            order_all(io, || Order::Wake);
        }
        // The room must shrink before the actions report the merged bytes, or the shards could use it twice.
        if is_large {
            self.regulate_writers(io)
        } else {
            self.publish_room(io)
        }
        self.env.shared.replication.replicas.store(self.primary.links.len(), Ordering::Relaxed);
        self.run_primary_actions(io);
        self.primary.flush_grants(io);
        if let Some((_, answer)) = self.primary.names_answer.take_if(|(id, _)| !self.primary.machine.awaits_names(*id))
        {
            answer.send(io, None);
        }
    }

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
            Action::AskCommands { link, address } => self.primary.inquiries.ask(io, &self.env.config, link, address),
            Action::Close { link, .. } => {
                self.primary.inquiries.cancel(io, link);
                if let Some(socket) = self.primary.links.remove(&link) {
                    self.primary.sockets.remove(&socket);
                    io.close(socket);
                }
            }
            Action::Merged { bytes } => {
                if self.env.shared.sequencer.merged(bytes) {
                    order_all(io, || Order::Wake);
                }
            }
            Action::GoodReplicas(count) => self.env.shared.replication.good_replicas.store(count, Ordering::Relaxed),
            Action::Answer { who, acknowledged } => match self.primary.waiting.remove(&who) {
                Some(WaitRequester::Client(who)) => {
                    io.post(who.shard, Message::order(Order::WaitEnded { who, acknowledged }));
                }
                Some(WaitRequester::Migration(task)) => self.migrations.on_done(io, task),
                Some(WaitRequester::Count(answer)) => answer.send(io, acknowledged),
                Some(WaitRequester::Shutdown) => {
                    log_replica_lag(&self.status(), acknowledged.map(|acknowledged| acknowledged.replicas));
                    self.write_final_files(io);
                }
                None => {}
            },
            Action::StartSnapshot { id, format } => self.start_snapshot(io, id, format),
            Action::AbortSnapshot { id } => {
                if let Some(over) = self.primary.abort_snapshot(io, id, None) {
                    self.drive_primary(io, over);
                }
            }
            Action::SelectKeys { id, names } => match self.primary.names_answer.take_if(|(of, _)| *of == id) {
                Some((_, answer)) => answer.send(io, Some(names)),
                None => order_all(io, || Order::SelectKeys { id, names: names.clone() }),
            },
            Action::Grant { snapshot, shard, bytes } => self.primary.grant_snapshot(io, snapshot, shard, bytes),
            Action::TurnLogOff => self.barriers.request(
                io,
                BarrierWork::TurnLogOff,
                Box::new(|executor, io, _| executor.drive_primary(io, Event::LogIsOff)),
            ),
            Action::SpoolOpen { .. }
            | Action::SpoolWrite { .. }
            | Action::SpoolRead { .. }
            | Action::SpoolClose { .. } => {
                if let Some(failed) = self.primary.spools.run(io, action) {
                    self.drive_primary(io, failed);
                }
            }
            Action::Demoted => self.follow_pending_primary(io),
            Action::PauseWrites => self.barriers.request(
                io,
                BarrierWork::HoldWrites { why: WritePauseReason::Failover, hold: true },
                Box::new(|executor, io, number| executor.drive_primary(io, Event::WritesPaused { number })),
            ),
            Action::ResumeWrites => self.primary.resume_writes_after_failover(io, &mut self.barriers),
            Action::FollowTarget { host, port } => {
                self.primary.fails_over = true;
                begin_role_change(io, Some(PrimaryAddress { host, port }), false);
            }
            Action::RevertToPrimary => {
                self.primary.fails_over = false;
                begin_role_change(io, None, true);
            }
            Action::PromoteSelf => match self.group.as_mut().map(|group| group.take_over()) {
                Some(Ok(())) => {}
                Some(Err(error)) => self.primary.machine.refuse_takeover(&error),
                None => begin_role_change(io, None, false),
            },
            Action::SavedAt { offset } => self.on_save_cut_offset(io, offset),
            Action::MaySave => self.start_scheduled_save(io),
        }
    }

    /// Starts a snapshot for replicas on all shards.
    fn start_snapshot(&mut self, io: &mut ShardIo, id: u64, format: SnapshotFormat) {
        self.primary.pending_cut = Some(id);
        let is_beside_save = self.primary.machine.is_beside_save(id);
        if !is_beside_save {
            self.count_sync_before_save();
        }
        let then = move |executor: &mut ControlExecutor, io: &mut ShardIo, cut: Cut| {
            executor.primary.pending_cut = None;
            executor.drive_primary(io, Event::Cut { snapshot: id, at: cut.at, header: cut.header });
            if let Some(error) = executor.primary.outcome_after_cut.take() {
                executor.drive_primary(io, Event::SnapshotOver { snapshot: id, error });
            }
        };
        self.take_snapshot(io, CutRequest { id, format, logs: true, is_beside_save }, Box::new(then));
    }
}
