//! The replica's state on the control executor: the socket to the primary, the buffers, and the clock. Applies
//! `propagation-error-behavior`.
//!
//! Invariants
//! - There is one socket at a time. Events from an earlier socket are ignored.
//! - Nothing is received until the previous input can be processed, which applies backpressure to the primary.
//!
//! `driver` passes events to the state machines and carries out their actions.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::error;

use super::apply::Applier;
use super::dispatch::Dispatcher;
use super::guard::Guard;
use super::inbound::driver::FramedInput;
use super::link::{Action, Event, Link, Settings};
use super::position_state::PositionState;
use super::stream::Stream;
use super::sync::Sync;
use crate::acl::login::Credentials;
use crate::base::clock;
use crate::base::swarm::threshold;
use crate::commands::identity::REPLICA_VERSION;
use crate::config::{Config, PrimaryAddress, PropagationErrors};
use crate::control::Token;
use crate::control::barriers::Barriers;
use crate::control::replication::primary::io::PrimarySide;
use crate::control::replication::spools::SpoolSignal;
use crate::control::{ControlExecutor, Env, order_all};
use crate::net::{Links, Target};
use crate::observe::replication::{LinkState, LinkStatus, Status, SyncRefusal};
use crate::resp::write_command;
use crate::runtime::{self, SocketId};
use crate::shard::mesh::tasks::Answer;
use crate::shard::orders::Order;
use crate::shard::{ShardIo, Shared};

/// The buffer size for one receive of snapshot data.
pub(crate) const RECEIVE_BYTES: usize = 256 * 1024;
/// The limit on unsent bytes to the primary. Further output is dropped, because the primary is not reading it anyway.
const MAX_UNSENT_BYTES: usize = 64 * 1024;
const REPORT_INTERVAL_MS: u64 = 1000;

/// A callback that runs once the shards have applied all dispatched commands from the primary.
pub(crate) type StreamDrainedCallback = Box<dyn FnOnce(&mut ControlExecutor, &mut ShardIo)>;

/// The connection to the primary.
struct Connection {
    socket: SocketId,
    client_id: u64,
    connected_ms: u64,
    /// Set while a receive is in flight: the number of bytes already in its buffer.
    receiving: Option<usize>,
}

/// The replica's state on the control executor.
pub(crate) struct ReplicaSide {
    started: Instant,
    target: Option<PrimaryAddress>,
    pub(super) link: Option<Link>,
    connection: Option<Connection>,
    pub links: Links,
    /// Unprocessed input from the primary during the handshake and the snapshot transfer.
    pub(super) input: Vec<u8>,
    pub(super) framed: FramedInput,
    pub(in crate::control) stream: Stream,
    pub(in crate::control) applier: Applier,
    pub(in crate::control) dispatcher: Dispatcher,
    pub(super) sync: Option<Sync>,
    pub(super) spool_signal: SpoolSignal,
    /// The ID of the last load of a data set, either by a full sync or from files.
    last_load_id: u64,
    /// The number of abandoned snapshots that the shards have yet to drop.
    pub(super) aborting: usize,
    pub(super) position_state: PositionState,
    pub(super) guard: Guard,
    /// Whether the data may have changed on a writable or evicting replica since it was last copied from a primary.
    pub(in crate::control) may_have_local_writes: bool,
    /// Whether the node is in a cluster. The cluster then monitors it, so there is no need to look for Sentinels.
    pub(super) is_in_cluster: bool,
    /// In a group: what the next link announces with `REPLCONF group-member`.
    pub(in crate::control) group_member: Option<String>,
    /// Whether the node has got any keys or functions from its files or from a full sync.
    pub(in crate::control) has_loaded_data: bool,
    /// Why this member of a group has stopped copying its primary, as sentences for the operator.
    pub(in crate::control) obstacle: Option<String>,
    /// Whether shard 0 has been asked if Sentinels are connected, and has not answered yet.
    pub(super) looks_for_sentinels: bool,
    /// Whether commands from the primary are buffered because the shards cannot take them yet.
    pub(super) has_pending_units: bool,
    /// Whether the stream waits until the SSD tier has made room.
    pub(super) awaits_tier: bool,
    /// The earliest time of another full sync for values that the tier has lost.
    pub(super) next_tier_sync_ms: u64,
    /// The number of `hold_stream` calls without a matching `release_stream`. The stream is paused while it is
    /// non-zero.
    pub(super) holds: usize,
    /// Callbacks that run once the shards have applied all dispatched commands from the primary.
    pub(super) when_drained: Vec<StreamDrainedCallback>,
    /// The pending reply to a role change that waits for the link to close. The reply says whether the node has a
    /// backlog.
    when_closed: Option<Answer<Option<bool>>>,
    /// A buffer for file reads and acknowledgements.
    pub(in crate::control) scratch: Vec<u8>,
    pub(super) actions: Vec<Action>,
    input_bytes: u64,
    /// The number of failed commands already checked against `propagation-error-behavior`.
    errors_seen: u64,
    reported_ms: u64,
    link_was_up: bool,
}

impl ReplicaSide {
    pub(crate) fn new(applier: Applier, dispatcher: Dispatcher, is_in_cluster: bool) -> ReplicaSide {
        ReplicaSide {
            started: Instant::now(),
            target: None,
            link: None,
            connection: None,
            links: Links::new(Token::ReplicaResolver),
            input: Vec::new(),
            framed: FramedInput::default(),
            stream: Stream::new(0, 0),
            applier,
            dispatcher,
            sync: None,
            spool_signal: SpoolSignal::new(Token::ReplicaSpools),
            last_load_id: 0,
            aborting: 0,
            position_state: PositionState::default(),
            guard: Guard::default(),
            may_have_local_writes: false,
            is_in_cluster,
            group_member: None,
            has_loaded_data: false,
            obstacle: None,
            looks_for_sentinels: false,
            has_pending_units: false,
            awaits_tier: false,
            next_tier_sync_ms: 0,
            holds: 0,
            when_drained: Vec::new(),
            when_closed: None,
            scratch: Vec::new(),
            actions: Vec::new(),
            input_bytes: 0,
            errors_seen: 0,
            reported_ms: 0,
            link_was_up: false,
        }
    }

    /// Returns the primary that the node follows.
    pub(crate) fn target(&self) -> Option<&PrimaryAddress> {
        self.target.as_ref()
    }

    /// Whether this is the socket to the primary.
    pub(crate) fn owns_socket(&self, socket: SocketId) -> bool {
        self.connection.as_ref().is_some_and(|connection| connection.socket == socket)
    }

    pub(super) fn sync_of(&mut self, id: u64) -> Option<&mut Sync> {
        self.sync.as_mut().filter(|sync| sync.id() == id)
    }

    /// Whether commands from the primary are buffered because the shards cannot take them yet.
    pub(crate) fn has_pending_units(&self) -> bool {
        self.has_pending_units
    }

    /// Whether a full sync is in progress.
    pub(crate) fn is_synchronising(&self) -> bool {
        self.sync.is_some()
    }

    /// Whether the data was dropped to make room for a snapshot that has not been installed. The node's files then hold
    /// more data than its memory.
    pub(crate) fn has_dropped_data(&self) -> bool {
        matches!(self.position_state, PositionState::Dropped)
    }

    /// Records that the node starts from files last written `age` ago.
    pub(crate) fn note_age_of_files(&mut self, age: Duration) {
        self.guard.on_restored_from_files(age.as_millis() as u64, self.now_ms());
    }

    /// Why the replica does not copy its primary.
    pub(crate) fn sync_refusal(&self) -> Option<SyncRefusal> {
        self.guard.refusal(self.now_ms())
    }

    /// Whether a snapshot is being loaded in a way that makes the data set unusable meanwhile.
    pub(crate) fn is_loading(&self) -> bool {
        self.sync.as_ref().and_then(Sync::status).is_some_and(|status| !status.is_async)
    }

    /// Returns the applied offset and the milliseconds since the primary last sent anything. Returns `None` if the
    /// local data does not come from the current primary.
    pub(crate) fn progress(&self) -> Option<(u64, u64)> {
        let link = self.link.as_ref().filter(|_| self.position_state.is_known())?;
        let heard_ms = if link.is_streaming() { link.last_io_ms() } else { link.down_since_ms? };
        Some((self.applier.applied_offset(), self.now_ms().saturating_sub(heard_ms)))
    }

    /// Whether the node has dropped its old data for a snapshot that has been fully received. That snapshot may be the
    /// only copy of the data, so it must be loaded.
    fn must_finish_load(&self) -> bool {
        !self.position_state.is_known() && self.sync.as_ref().is_some_and(Sync::is_whole_and_loading)
    }

    /// Whether the data matches the end of the node's own stream.
    pub(crate) fn has_position(&self) -> bool {
        self.position_state.is_known()
    }

    /// Whether the link has waited this long for an answer or for the stream. A full sync has its own timeout.
    pub(crate) fn has_been_silent_for(&self, duration_ms: u64) -> bool {
        let waits = |link: &&Link| !matches!(link.state(), LinkState::Connect | LinkState::Sync);
        self.link.as_ref().filter(waits).is_some_and(|link| self.now_ms() >= link.last_io_ms() + duration_ms)
    }

    /// Tells the group's primary that this member has the stream up to `offset`. Returns false if it cannot now.
    pub(crate) fn acknowledge_to_group(&mut self, io: &mut ShardIo, offset: u64) -> bool {
        self.report_to_group(io, b"GROUP-ACK", itoa::Buffer::new().format(offset).as_bytes())
    }

    /// Sends the group's primary a REPLCONF about this member's data. Returns false if it cannot now.
    pub(crate) fn report_to_group(&mut self, io: &mut ShardIo, option: &[u8], value: &[u8]) -> bool {
        let Some(connection) = self.connection.as_ref().filter(|_| self.position_state.is_known()) else {
            return false;
        };
        self.scratch.clear();
        write_command(&mut self.scratch, 3, [b"REPLCONF", option, value].into_iter());
        self.links.send(io, connection.socket, &self.scratch)
    }

    pub(super) fn note_in_sync(&mut self) {
        self.guard.mark_in_sync(self.now_ms());
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    pub(crate) fn is_streaming(&self) -> bool {
        self.link.as_ref().is_some_and(Link::is_streaming)
    }

    /// Whether the stream flows, and some of the writes that the replica missed are not applied yet.
    pub(super) fn is_catching_up(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.catch_up_offset().is_some())
    }

    /// Whether clients may take the data for current.
    pub(crate) fn is_link_up(&self) -> bool {
        self.is_streaming() && !self.is_catching_up()
    }

    /// Whether the node is still waiting for its primary's data set. An append-only file started in this state would be
    /// outdated or empty.
    pub(crate) fn awaits_data(&self) -> bool {
        self.is_synchronising() || self.has_dropped_data()
    }

    /// Returns a new ID for a full sync or a load from files. The shards include the ID in their messages about that
    /// load.
    pub(crate) fn next_load_id(&mut self) -> u64 {
        self.last_load_id += 1;
        self.last_load_id
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// Whether the connection to the primary has one of these client IDs.
    pub(crate) fn has_client_id_in(&self, clients: &[u64]) -> bool {
        self.connection.as_ref().is_some_and(|connection| clients.contains(&connection.client_id))
    }

    /// Creates the link to the primary `target`. The link connects at its first tick, and any previous link must have
    /// ended. During a FAILOVER, the link asks `target` to become the primary.
    pub(crate) fn follow(&mut self, config: &Config, primary: &PrimarySide, target: PrimaryAddress) {
        let now_ms = self.now_ms();
        let mut link = Link::new(target.host.clone(), target.port, settings(config), None, now_ms);
        link.failover = primary.fails_over();
        link.is_synced = primary.machine.is_successor_synced();
        link.group_member.clone_from(&self.group_member);
        if target.is_unknown() {
            link.never_connect();
        }
        self.target = Some(target);
        self.link = Some(link);
        self.guard.on_link_created(now_ms);
        // Start at the end of the node's own stream: if the node was a primary, its offset has advanced since it last
        // applied a stream.
        self.reset_stream_to(config, primary.machine.stream().offset(), self.stream.database());
        self.update_resume_position(primary);
    }

    /// Asks for the link to be closed, if there is one. `answer` is sent once everything received is applied, including
    /// a complete snapshot for which the node has already dropped its data.
    pub(crate) fn request_close(&mut self, answer: Answer<Option<bool>>) {
        self.when_closed = Some(answer);
    }

    /// Whether a role change has asked to close the link, and no snapshot must finish loading first.
    pub(super) fn may_close(&self) -> bool {
        self.when_closed.is_some() && !self.must_finish_load()
    }

    /// Stops following the primary. Returns whether there was a link.
    pub(super) fn drop_link(
        &mut self,
        io: &mut ShardIo,
        config: &Config,
        primary: &PrimarySide,
        barriers: &mut Barriers,
    ) -> bool {
        let had_link = self.link.take().is_some();
        if had_link {
            self.target = None;
            self.disconnect(io, config, primary, barriers);
        }
        had_link
    }

    /// Answers the waiting role change if the shards have finished with everything that the link delivered.
    pub(super) fn confirm_close(&mut self, io: &mut ShardIo, has_backlog: bool) {
        if self.applier.is_idle()
            && self.aborting == 0
            && let Some(answer) = self.when_closed.take()
        {
            answer.send(io, Some(has_backlog));
        }
    }

    /// Records that the data matches the end of this node's own replication stream, as it always does on a primary.
    pub(crate) fn mark_position_known(&mut self) {
        self.position_state = PositionState::Known;
    }

    /// Applies a changed configuration.
    pub(crate) fn configure(&mut self, config: &Config) {
        if let Some(link) = &mut self.link {
            link.settings = settings(config);
        }
        self.configure_stream(config);
    }

    fn configure_stream(&mut self, config: &Config) {
        self.applier.failures.needs_all_writes = config.group.is_some();
        self.note_local_writes(config);
        self.stream.set_databases(u16::try_from(config.databases).unwrap_or(u16::MAX));
    }

    /// Updates the position from which the link requests a partial resync.
    pub(super) fn update_resume_position(&mut self, primary: &PrimarySide) {
        let position = self.position_state.resume_position(primary.machine.stream());
        if let Some(link) = &mut self.link {
            link.resume = position;
            link.repair.set_history((!self.may_have_local_writes).then(|| primary.machine.stream().history()));
        }
    }

    /// Runs the replica's periodic work, ten times per second. Returns the tick for the link, if there is a link.
    pub(crate) fn on_timer(&mut self, io: &mut ShardIo) -> Option<Event<'static>> {
        let now_ms = self.now_ms();
        if now_ms.saturating_sub(self.reported_ms) >= REPORT_INTERVAL_MS {
            self.reported_ms = now_ms;
            self.applier.failures.report();
            if self.link.is_some() {
                self.check_for_sentinels_or_cluster(io);
            }
        }
        if self.is_streaming() {
            self.note_in_sync();
        }
        self.applier.shrink_spares();
        self.links.check_timeouts(io, Instant::now());
        let link = self.link.as_mut()?;
        let may_listen = matches!(link.state(), LinkState::Sync | LinkState::Connected);
        if may_listen && self.connection.as_ref().is_none_or(|connection| connection.receiving.is_none()) {
            // This node has paused reading from the socket, so the primary's apparent silence must not count towards
            // the timeout.
            link.record_activity(now_ms);
        }
        let applied = self.applier.applied_offset();
        Some(Event::Tick { applied })
    }

    /// Notifies the shards if the link has gone up or down, and returns whether it is up. Returns `None` if the state
    /// has not changed.
    pub(super) fn publish_link_state(&mut self, io: &mut ShardIo, shared: &Shared) -> Option<bool> {
        let socket = self.connection.as_ref().filter(|_| self.is_streaming()).map(|connection| connection.socket);
        let fd = socket.and_then(|socket| io.fd(socket)).unwrap_or(-1);
        // Reads load this cache line, so it is written only for a change.
        if shared.replication.upstream_fd.load(Ordering::Relaxed) != fd {
            shared.replication.upstream_fd.store(fd, Ordering::Relaxed);
        }
        self.link.iter_mut().for_each(|link| link.note_applied(self.applier.applied_offset()));
        let up = self.is_link_up();
        if up == std::mem::replace(&mut self.link_was_up, up) {
            return None;
        }
        order_all(io, || Order::LinkIsUp(up));
        Some(up)
    }

    pub(super) fn connect(&mut self, io: &mut ShardIo, env: &Env) {
        let Some(PrimaryAddress { host, port }) = &self.target else { return };
        let target = Target {
            host: host.clone(),
            port: *port,
            from: env.config.bind_source_addr.parse().ok(),
            keepalive: Duration::from_secs(env.config.repl_timeout.into()),
            max_unsent_bytes: MAX_UNSENT_BYTES,
            tls: env.config.replication_tls(),
        };
        self.connection = Some(Connection {
            socket: self.links.open(io, target),
            client_id: env.shared.clients.next_id.fetch_add(1, Ordering::Relaxed),
            connected_ms: clock::steady_ms(),
            receiving: None,
        });
    }

    pub(super) fn send(&mut self, io: &mut ShardIo, bytes: &[u8]) {
        if let Some(connection) = &self.connection {
            self.links.send(io, connection.socket, bytes);
        }
    }

    /// Returns the number of bytes from the primary that wait in the socket.
    pub(super) fn unread_bytes(&self, io: &mut ShardIo) -> usize {
        self.connection.as_ref().and_then(|connection| io.fd(connection.socket)).map_or(0, runtime::unread_bytes)
    }

    pub(super) fn is_sending(&self) -> bool {
        self.connection.as_ref().is_some_and(|connection| self.links.pending_bytes(connection.socket) > 0)
    }

    pub(super) fn hang_up(&mut self, io: &mut ShardIo) {
        if let Some(connection) = self.connection.take() {
            self.links.close(io, connection.socket);
        }
    }

    /// Closes the connection and discards partly received data.
    pub(super) fn disconnect(
        &mut self,
        io: &mut ShardIo,
        config: &Config,
        primary: &PrimarySide,
        barriers: &mut Barriers,
    ) {
        self.hang_up(io);
        self.input = Vec::new();
        self.framed.stop();
        self.applier.forget_acknowledgement();
        let (offset, database) = (self.stream.offset(), self.stream.database());
        self.stream = Stream::new(offset, database);
        self.configure_stream(config);
        self.abort_sync(io, barriers);
        self.update_resume_position(primary);
    }

    /// Starts the next read from the primary's socket, if more input can be processed.
    pub(super) fn receive(&mut self, io: &mut ShardIo) {
        if self.framed.has_work() && self.is_streaming() && !self.has_pending_units {
            io.tick_again();
        }
        let Some(Connection { socket, receiving: None, .. }) = self.connection else { return };
        let Some(link) = &self.link else { return };
        let wants_snapshot = || self.sync.as_ref().is_none_or(Sync::wants_bytes);
        let (buffer, max) = if self.framed.is_on() {
            let is_busy = link.is_streaming() && self.has_pending_units && self.framed.held_bytes() == 0;
            if is_busy || link.takes_input() && !wants_snapshot() {
                return;
            }
            let Some(buffer) = self.framed.lend(link.takes_input()) else { return };
            (buffer, threshold!(RECEIVE_BYTES))
        } else if link.is_streaming() {
            if self.has_pending_units {
                return;
            }
            self.stream.lend()
        } else {
            if !link.takes_input() || !wants_snapshot() {
                return;
            }
            let mut buffer = std::mem::take(&mut self.input);
            buffer.reserve(RECEIVE_BYTES);
            (buffer, RECEIVE_BYTES)
        };
        if let Some(connection) = &mut self.connection {
            connection.receiving = Some(buffer.len());
        }
        io.receive_into(socket, buffer, max);
    }

    /// Records that a receive has completed. `len` is the buffer's total length, including the bytes that it held
    /// before.
    pub(super) fn note_received(&mut self, len: usize) {
        let held = self.connection.as_mut().and_then(|connection| connection.receiving.take());
        self.input_bytes += (len - held.unwrap_or(0)) as u64;
    }

    /// Resets the stream parser and the applier to `offset`.
    pub(crate) fn reset_stream_to(&mut self, config: &Config, offset: u64, database: u16) {
        self.stream = Stream::new(offset, database);
        self.configure_stream(config);
        if self.applier.is_idle() {
            self.applier.begin_at(offset);
        }
    }

    /// Moves the bytes that followed the PSYNC reply or the snapshot into the stream.
    pub(super) fn take_early_stream(&mut self) {
        let input = std::mem::take(&mut self.input);
        self.stream.feed(&input);
    }

    pub(crate) fn is_stream_paused(&self) -> bool {
        self.holds > 0
    }

    /// Aborts the process if another command has failed and `propagation-error-behavior` says so.
    pub(super) fn check_propagation_errors(&mut self, config: &Config) {
        let errors = self.applier.failures.count;
        let more = errors > std::mem::replace(&mut self.errors_seen, errors);
        if more && config.propagation_error_behavior != PropagationErrors::Ignore {
            error!("A command of the primary has failed, and propagation-error-behavior is panic: aborting");
            std::process::abort();
        }
    }

    /// Adds the state of the link to the primary to `status`, which has the offset of the node's own stream.
    pub(crate) fn describe(&self, status: &mut Status) {
        self.framed.describe(status);
        status.counters.input_bytes = self.input_bytes;
        status.counters.unexpected_errors = self.applier.failures.count;
        status.loading = self.sync.as_ref().and_then(Sync::status);
        let (Some(link), Some(target)) = (&self.link, &self.target) else { return };
        let now_ms = self.now_ms();
        let seconds_since = |ms: u64| (now_ms.saturating_sub(ms) / 1000) as i64;
        let connection = self.connection.as_ref();
        let ends = connection.and_then(|connection| self.links.endpoints(connection.socket));
        let idle_ms = now_ms.saturating_sub(link.last_io_ms());
        if !self.applier.is_idle() {
            // The node's own stream already has the commands that the shards have yet to run.
            status.offset = status.offset.min(self.applier.applied_offset());
        }
        status.link = Some(LinkStatus {
            host: target.host.clone(),
            port: target.port,
            state: link.state(),
            refused: link.refused.clone(),
            sync_refusal: self.sync_refusal(),
            last_io_s: if link.is_streaming() { seconds_since(link.last_io_ms()) } else { -1 },
            sync: link.sync_progress().map(|(size, received)| (size, received, seconds_since(link.last_io_ms()))),
            transfer: self.sync.as_ref().map(Sync::transfer).unwrap_or_default(),
            catch_up_bytes: link.catch_up_offset().map(|end| end.saturating_sub(status.offset)),
            // Sentinels do not promote a replica whose link has been down for long, and this one may be the best.
            down_since_s: if link.is_streaming() { 0 } else { link.down_since_ms.map_or(-1, seconds_since) },
            read_offset: self.position_state.offset_to_report(self.stream.received_offset()),
            client_id: connection.map_or(0, |connection| connection.client_id),
            peer: ends.and_then(|ends| ends.peer),
            local: ends.and_then(|ends| ends.local),
            connected_ms: connection.map_or(0, |connection| connection.connected_ms),
            active_ms: clock::steady_ms().saturating_sub(idle_ms),
        });
    }
}

fn settings(config: &Config) -> Settings {
    Settings {
        timeout_ms: u64::from(config.repl_timeout) * 1000,
        credentials: Credentials::of(config),
        listening_port: if config.replica_announce_port > 0 {
            config.replica_announce_port
        } else {
            config.replication_port()
        },
        announce_ip: config.replica_announce_ip.clone(),
        frames: true,
        repairs: config.repl_repair,
        framed: true,
        version: REPLICA_VERSION.to_owned(),
    }
}
