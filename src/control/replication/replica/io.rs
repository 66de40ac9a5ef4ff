//! Connects the replica's state machines to the executor: the socket to the primary, shard messages and the clock.
//!
//! Invariants
//! - There is one socket at a time. Events from an earlier socket are ignored.
//! - Nothing is received until the previous input can be processed, which applies backpressure to the primary.
//! - Every stream byte handed to the shards is appended to this node's backlog in the same tick.
//! - A link has ended only when everything that it delivered is applied, and any snapshot is installed or dropped.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::error;

use super::apply::{Applier, Ready, Stop};
use super::guard::Guard;
use super::link::{Action, Event, Link, Settings};
use super::position_state::PositionState;
use super::stream::Stream;
use super::sync::Sync;
use crate::base::clock;
use crate::commands::identity::REPLICA_VERSION;
use crate::config::{Config, PrimaryAddress, PropagationErrors};
use crate::control::Replication;
use crate::control::replication::primary::Event as PrimaryEvent;
use crate::control::requests::Continuation;
use crate::net::{Links, Target};
use crate::observe::replication::{LinkState, LinkStatus, Status, SyncRefusal};
use crate::runtime::{Event as SocketEvent, SocketId};
use crate::session::batch::Batch;
use crate::shard::orders::Order;
use crate::shard::{Message, ShardIo};

/// The buffer size for one receive of snapshot data.
pub const RECEIVE_BYTES: usize = 256 * 1024;
/// The limit on unsent bytes to the primary. Further output is dropped, because the primary is not reading it anyway.
const UNSENT_BYTES: usize = 64 * 1024;
const REPORT_INTERVAL_MS: u64 = 1000;
/// The token of the descriptor that signals resolved host names.
const RESOLVED: u32 = 17;

/// The connection to the primary.
struct Connection {
    socket: SocketId,
    client_id: u64,
    connected_ms: u64,
    /// Set while a receive is in flight: the number of bytes already in its buffer.
    receiving: Option<usize>,
}

/// The replica's state on the control executor.
pub struct ReplicaSide {
    started: Instant,
    target: Option<PrimaryAddress>,
    pub(super) link: Option<Link>,
    connection: Option<Connection>,
    pub links: Links,
    /// Unprocessed input, before the stream begins.
    input: Vec<u8>,
    pub(in crate::control) stream: Stream,
    pub(in crate::control) applier: Applier,
    pub(super) sync: Option<Sync>,
    pub(in crate::control) next_sync: u64,
    /// The number of abandoned snapshots that the shards have yet to drop.
    pub(super) aborting: usize,
    pub(super) position_state: PositionState,
    pub(super) guard: Guard,
    /// A shard has yet to report whether Sentinels are connected.
    pub(super) looks_for_sentinels: bool,
    /// The stream has units that the shards are too busy to take.
    has_pending_units: bool,
    /// The number of [`Replication::hold_stream`] calls without a matching [`Replication::release_stream`]. The stream
    /// is paused while it is non-zero.
    holds: usize,
    /// Continuations that run once everything taken from the stream is applied.
    when_drained: Vec<Continuation>,
    /// Runs when the link has ended.
    when_closed: Option<Continuation>,
    /// A buffer for file reads.
    pub(in crate::control) scratch: Vec<u8>,
    actions: Vec<Action>,
    input_bytes: u64,
    /// The number of failed commands already checked against `propagation-error-behavior`.
    errors_seen: u64,
    reported_ms: u64,
    link_was_up: bool,
}

impl ReplicaSide {
    pub fn new(applier: Applier) -> ReplicaSide {
        ReplicaSide {
            started: Instant::now(),
            target: None,
            link: None,
            connection: None,
            links: Links::new(RESOLVED),
            input: Vec::new(),
            stream: Stream::new(0, 0),
            applier,
            sync: None,
            next_sync: 0,
            aborting: 0,
            position_state: PositionState::default(),
            guard: Guard::default(),
            looks_for_sentinels: false,
            has_pending_units: false,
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
    pub fn target(&self) -> Option<&PrimaryAddress> {
        self.target.as_ref()
    }

    /// Whether this is the socket to the primary.
    pub fn has(&self, socket: SocketId) -> bool {
        self.connection.as_ref().is_some_and(|connection| connection.socket == socket)
    }

    pub(super) fn sync_of(&mut self, id: u64) -> Option<&mut Sync> {
        self.sync.as_mut().filter(|sync| sync.id() == id)
    }

    /// Whether the stream has units that the shards are too busy to take.
    pub fn has_pending_units(&self) -> bool {
        self.has_pending_units
    }

    /// Whether a full sync is in progress.
    pub fn is_synchronising(&self) -> bool {
        self.sync.is_some()
    }

    /// Whether the data were dropped for a snapshot that has not been installed. The node's files then hold more
    /// than its memory.
    pub fn has_dropped_data(&self) -> bool {
        matches!(self.position_state, PositionState::Dropped)
    }

    /// Records that the node starts from files last written `age` ago.
    pub fn note_age_of_files(&mut self, age: Duration) {
        self.guard.restored(age.as_millis() as u64, self.now_ms());
    }

    /// Why the replica does not copy its primary.
    pub fn sync_refusal(&self) -> Option<SyncRefusal> {
        self.guard.refusal(self.now_ms())
    }

    /// Whether a snapshot is being loaded in a way that makes the data set unusable meanwhile.
    pub fn is_loading(&self) -> bool {
        self.sync.as_ref().and_then(Sync::status).is_some_and(|status| !status.is_async)
    }

    /// Returns the applied offset and the milliseconds since the primary last sent anything. `None` while the data is
    /// not the current primary's.
    pub fn progress(&self) -> Option<(u64, u64)> {
        let link = self.link.as_ref().filter(|_| self.position_state.is_known())?;
        let heard_ms = if link.is_streaming() { link.last_io_ms() } else { link.down_since_ms? };
        Some((self.applier.applied(), self.now_ms().saturating_sub(heard_ms)))
    }

    /// Whether the node has given up its data for a snapshot that has arrived whole, which may be the only copy.
    fn must_finish_load(&self) -> bool {
        !self.position_state.is_known() && self.sync.as_ref().is_some_and(Sync::is_whole_and_loading)
    }

    pub(super) fn note_in_sync(&mut self) {
        self.guard.in_sync(self.now_ms());
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    pub fn is_streaming(&self) -> bool {
        self.link.as_ref().is_some_and(Link::is_streaming)
    }
}

fn settings(config: &Config) -> Settings {
    let password = config.masterauth.is_set().then(|| config.masterauth.expose().to_vec());
    Settings {
        timeout_ms: u64::from(config.repl_timeout) * 1000,
        user: config.masteruser.clone().into_encoded_bytes(),
        password,
        listening_port: if config.replica_announce_port > 0 {
            config.replica_announce_port
        } else {
            config.replication_port()
        },
        announce_ip: config.replica_announce_ip.clone(),
        frames: true,
        version: REPLICA_VERSION.to_owned(),
    }
}

impl Replication {
    // Choosing the primary

    /// Starts following a primary. Any previous link must be closed with [`Replication::close_link`] first. During a
    /// failover the target is asked to take over.
    pub fn follow(&mut self, io: &mut ShardIo, target: PrimaryAddress) {
        let now_ms = self.replica.now_ms();
        let mut link = Link::new(target.host.clone(), target.port, settings(&self.config), None, now_ms);
        link.failover = self.fails_over();
        link.is_synced = self.primary.machine.is_successor_synced();
        self.replica.target = Some(target);
        self.replica.link = Some(link);
        self.replica.guard.follow(now_ms);
        // A former primary has moved on since it last applied a stream.
        self.reset_stream_to(self.primary.machine.stream().offset(), self.replica.stream.database());
        self.update_resume_position();
        self.drive_link(io, Event::Tick { applied: 0 });
    }

    /// Closes the link to the primary, if any. `then` runs once everything received is applied, including a complete
    /// snapshot for which the node has already dropped its data.
    pub fn close_link(&mut self, io: &mut ShardIo, then: Continuation) {
        self.replica.when_closed = Some(then);
        self.try_finish_closing_link(io);
    }

    /// Marks the position as known, because a primary's data always matches its own history.
    pub fn mark_position_known(&mut self) {
        self.replica.position_state = PositionState::Known;
    }

    /// Handles the failure of a stream command run by the virtual client.
    pub fn on_applied_error(&mut self, command: &str, error: &[u8]) {
        self.on_replay_error("a script or a command over several shards", error);
        self.replica.applier.failed(error, command);
    }

    pub(super) fn try_finish_closing_link(&mut self, io: &mut ShardIo) {
        if self.replica.when_closed.is_none() || self.replica.must_finish_load() {
            return;
        }
        if self.replica.link.take().is_some() {
            self.replica.target = None;
            self.disconnect(io);
            self.note_link_state(io);
        }
        if self.replica.applier.is_idle()
            && self.replica.aborting == 0
            && let Some(then) = self.replica.when_closed.take()
        {
            then(self, io);
        }
    }

    /// Applies a changed configuration.
    pub fn configure_replica(&mut self) {
        if let Some(link) = &mut self.replica.link {
            link.settings = settings(&self.config);
        }
        self.configure_stream();
    }

    fn configure_stream(&mut self) {
        self.replica.stream.set_databases(u16::try_from(self.config.databases).unwrap_or(u16::MAX));
    }

    /// Updates the position from which the link requests a partial resync.
    pub(super) fn update_resume_position(&mut self) {
        let position = self.replica.position_state.resume(self.primary.machine.stream());
        if let Some(link) = &mut self.replica.link {
            link.resume = position;
        }
    }

    // Time

    /// Runs the replica's periodic work, ten times per second.
    pub fn tend_replica(&mut self, io: &mut ShardIo) {
        let now_ms = self.replica.now_ms();
        if now_ms.saturating_sub(self.replica.reported_ms) >= REPORT_INTERVAL_MS {
            self.replica.reported_ms = now_ms;
            self.replica.applier.report_errors();
            if self.replica.link.is_some() {
                self.look_for_watchers(io);
            }
        }
        if self.replica.is_streaming() {
            self.replica.note_in_sync();
        }
        self.replica.applier.shrink_spares();
        self.replica.links.check_timeouts(io, Instant::now());
        let Some(link) = &mut self.replica.link else { return };
        let may_listen = matches!(link.state(), LinkState::Sync | LinkState::Connected);
        if may_listen && self.replica.connection.as_ref().is_some_and(|connection| connection.receiving.is_none()) {
            // This node is not receiving, so the silence must not count as a timeout.
            link.record_activity(now_ms);
        }
        let applied = self.replica.applier.applied();
        link.saved_to = self.primary.machine.on_disk();
        self.drive_link(io, Event::Tick { applied });
    }

    // The link

    /// Passes an event to the link and carries out the resulting actions.
    pub(super) fn drive_link(&mut self, io: &mut ShardIo, event: Event<'_>) {
        let now_ms = self.replica.now_ms();
        let Some(link) = &mut self.replica.link else { return };
        let mut actions = std::mem::take(&mut self.replica.actions);
        link.handle(event, now_ms, &mut actions);
        self.run_link_actions(io, &mut actions, &[]);
    }

    fn run_link_actions(&mut self, io: &mut ShardIo, actions: &mut Vec<Action>, input: &[u8]) {
        for action in actions.drain(..) {
            match action {
                Action::Connect => self.connect(io),
                Action::Send(bytes) => {
                    if let Some(connection) = &self.replica.connection {
                        self.replica.links.send(io, connection.socket, &bytes);
                    }
                }
                Action::Close => self.disconnect(io),
                Action::HangUp => self.hang_up(io),
                Action::Continue { new_id } => self.continue_stream(io, new_id),
                Action::FullResync(position) => self.on_sync_announced(position),
                Action::Begin { size } => self.on_payload_start(io, size),
                Action::Payload(range) => self.sync_payload(io, &input[range]),
                Action::End => self.on_payload_end(io),
                Action::Failover { accepted } => self.drive_primary(io, PrimaryEvent::FailoverAnswered { accepted }),
            }
        }
        self.replica.actions = std::mem::take(actions);
        self.note_link_state(io);
    }

    /// Notifies the shards and the primary's state machine when the link goes up or down.
    fn note_link_state(&mut self, io: &mut ShardIo) {
        let up = self.replica.is_streaming();
        if up == std::mem::replace(&mut self.replica.link_was_up, up) {
            return;
        }
        let socket = self.replica.connection.as_ref().filter(|_| up).map(|connection| connection.socket);
        self.shared.upstream_fd.store(socket.and_then(|socket| io.fd(socket)).unwrap_or(-1), Ordering::Relaxed);
        self.order_all(io, || Order::LinkIsUp(up));
        self.drive_primary(io, PrimaryEvent::Upstream { up });
    }

    fn connect(&mut self, io: &mut ShardIo) {
        let Some(PrimaryAddress { host, port }) = &self.replica.target else { return };
        let target = Target {
            host: host.clone(),
            port: *port,
            from: self.config.bind_source_addr.parse().ok(),
            keepalive: Duration::from_secs(self.config.repl_timeout.into()),
            max_unsent_bytes: UNSENT_BYTES,
            tls: self.config.replication_tls(),
        };
        self.replica.connection = Some(Connection {
            socket: self.replica.links.open(io, target),
            client_id: self.shared.next_client_id.fetch_add(1, Ordering::Relaxed),
            connected_ms: clock::unix_ms(),
            receiving: None,
        });
    }

    fn hang_up(&mut self, io: &mut ShardIo) {
        if let Some(connection) = self.replica.connection.take() {
            self.replica.links.close(io, connection.socket);
        }
    }

    /// Closes the connection and discards partly received data.
    fn disconnect(&mut self, io: &mut ShardIo) {
        self.hang_up(io);
        self.replica.input = Vec::new();
        self.replica.applier.forget_acknowledgement();
        let (offset, database) = (self.replica.stream.offset(), self.replica.stream.database());
        self.replica.stream = Stream::new(offset, database);
        self.configure_stream();
        self.sync_abort(io);
        self.update_resume_position();
    }

    // Socket events

    /// Handles an event on the primary's socket. [`ReplicaSide::has`] must be true for the socket.
    pub fn on_primary_event(&mut self, io: &mut ShardIo, event: SocketEvent<'_>) {
        match event {
            SocketEvent::Connected { error: None, .. } => {
                self.drive_link(io, Event::Connected);
                self.receive(io);
            }
            SocketEvent::Connected { error: Some(error), .. } => {
                self.drive_link(io, Event::ConnectFailed(&error.to_string()));
            }
            SocketEvent::ReceivedInto { buffer, .. } => self.received(io, buffer),
            SocketEvent::Ended { error, .. } => {
                let error = error.map(|error| error.to_string());
                self.drive_link(io, Event::Ended(error.as_deref()));
            }
            SocketEvent::SendFailed { error, .. } => self.drive_link(io, Event::Ended(Some(&error.to_string()))),
            SocketEvent::Sent { .. }
            | SocketEvent::SentPart { .. }
            | SocketEvent::Received { .. }
            | SocketEvent::Stopped { .. }
            | SocketEvent::Accepted { .. }
            | SocketEvent::AcceptFailed { .. }
            | SocketEvent::Readable { .. } => {}
        }
    }

    /// Receives more, if there is room for it.
    pub(super) fn receive(&mut self, io: &mut ShardIo) {
        let Some(Connection { socket, receiving: None, .. }) = self.replica.connection else { return };
        let Some(link) = &self.replica.link else { return };
        let (buffer, max) = if link.is_streaming() {
            if self.replica.has_pending_units {
                return;
            }
            self.replica.stream.lend()
        } else {
            let wanted = link.takes_input() && self.replica.sync.as_ref().is_none_or(Sync::wants_bytes);
            if !wanted {
                return;
            }
            let mut buffer = std::mem::take(&mut self.replica.input);
            buffer.reserve(RECEIVE_BYTES);
            (buffer, RECEIVE_BYTES)
        };
        if let Some(connection) = &mut self.replica.connection {
            connection.receiving = Some(buffer.len());
        }
        io.receive_into(socket, buffer, max);
    }

    fn received(&mut self, io: &mut ShardIo, buffer: Vec<u8>) {
        let held = self.replica.connection.as_mut().and_then(|connection| connection.receiving.take());
        self.replica.input_bytes += (buffer.len() - held.unwrap_or(0)) as u64;
        let now_ms = self.replica.now_ms();
        if self.replica.is_streaming() {
            self.replica.stream.put_back(buffer);
            if let Some(link) = &mut self.replica.link {
                link.record_activity(now_ms);
            }
            self.apply_stream(io);
        } else {
            self.take_input(io, buffer);
        }
        self.receive(io);
    }

    /// Feeds the link the input that precedes the stream.
    fn take_input(&mut self, io: &mut ShardIo, mut input: Vec<u8>) {
        let now_ms = self.replica.now_ms();
        let mut start = 0;
        while let Some(link) = &mut self.replica.link
            && link.takes_input()
        {
            let mut actions = std::mem::take(&mut self.replica.actions);
            let consumed = link.handle(Event::Input(&input[start..]), now_ms, &mut actions);
            let had_actions = !actions.is_empty();
            self.run_link_actions(io, &mut actions, &input[start..]);
            start += consumed;
            if consumed == 0 && !had_actions {
                break;
            }
            if self.replica.connection.is_none() {
                return; // the link closed the connection
            }
        }
        input.drain(..start);
        if self.replica.is_streaming() {
            self.replica.stream.feed(&input);
            self.apply_stream(io);
        } else {
            self.replica.input = input;
        }
    }

    // The stream

    /// Resumes the stream after a successful partial resync.
    fn continue_stream(&mut self, io: &mut ShardIo, new_id: Option<String>) {
        let history = self.primary.machine.stream().history();
        let (id, offset) = (new_id.unwrap_or_else(|| history.id().to_owned()), history.offset());
        let database = self.replica.stream.database();
        if id == history.id() {
            self.forget_inherited_removals();
        } else {
            self.forget_inherited();
        }
        self.drive_primary(io, PrimaryEvent::Continued { id, offset });
        self.stream_begins(offset, database);
        self.replica.note_in_sync();
    }

    /// Resets the stream parser and the applier to `offset`.
    pub(in crate::control) fn reset_stream_to(&mut self, offset: u64, database: u16) {
        self.replica.stream = Stream::new(offset, database);
        self.configure_stream();
        if self.replica.applier.is_idle() {
            self.replica.applier.begin_at(offset);
        }
    }

    /// Starts the stream at `offset`, including any bytes already received.
    fn stream_begins(&mut self, offset: u64, database: u16) {
        self.reset_stream_to(offset, database);
        self.take_early_stream();
    }

    /// Moves the bytes that followed the PSYNC reply or the snapshot into the stream.
    pub(super) fn take_early_stream(&mut self) {
        let input = std::mem::take(&mut self.replica.input);
        self.replica.stream.feed(&input);
    }

    /// Pauses the stream. `then` runs once everything taken from it is applied.
    pub fn hold_stream(&mut self, io: &mut ShardIo, then: Continuation) {
        self.replica.holds += 1;
        self.replica.when_drained.push(then);
        self.run_if_drained(io);
    }

    fn run_if_drained(&mut self, io: &mut ShardIo) {
        if self.replica.applier.is_idle() {
            std::mem::take(&mut self.replica.when_drained).into_iter().for_each(|then| then(self, io));
        }
    }

    pub fn is_held(&self) -> bool {
        self.replica.holds > 0
    }

    /// Undoes one [`Replication::hold_stream`].
    pub fn release_stream(&mut self, io: &mut ShardIo) {
        self.replica.holds -= 1;
        if !self.is_held() {
            self.catch_up(io);
        }
    }

    /// Returns the offset and database of a replica's stream while it is paused.
    pub fn paused_position(&self) -> Option<(u64, u16)> {
        let still = self.is_held() && self.target().is_some();
        still.then(|| (self.primary.machine.stream().offset(), self.replica.stream.database()))
    }

    /// Resumes applying the units that were left in the stream.
    pub(in crate::control) fn catch_up(&mut self, io: &mut ShardIo) {
        if self.replica.has_pending_units && self.replica.is_streaming() {
            self.apply_stream(io);
            self.receive(io);
        }
    }

    /// Hands the available units to the shards.
    pub(in crate::control) fn apply_stream(&mut self, io: &mut ShardIo) {
        if self.is_held() || self.files.is_disk_lagging {
            self.replica.has_pending_units = true;
            return;
        }
        let replica = &mut self.replica;
        let result = replica.applier.take(&mut replica.stream);
        replica.has_pending_units = matches!(result, Ok(Stop::Busy));
        let mut stream = std::mem::replace(&mut self.replica.stream, Stream::new(0, 0));
        stream.drain(|piece| self.on_stream(io, piece));
        self.replica.stream = stream;
        while let Some(ready) = self.replica.applier.ready.pop_front() {
            match ready {
                Ready::Batch(shard, batch) => io.post(shard, Message::Requests(batch)),
                Ready::Apply(bytes) => io.post(0, Message::Apply { bytes }),
            }
        }
        self.acknowledge_if_due(io);
        match result {
            Err(error) if self.is_restoring() => self.cannot_restore(&error),
            Err(error) => self.drive_link(io, Event::Refused(&error.to_string())),
            Ok(_) => {}
        }
    }

    /// Handles a shard's answers to stream commands.
    pub fn on_applied_batch(&mut self, io: &mut ShardIo, batch: Box<Batch>) {
        if self.is_restoring() {
            self.check_replayed(&batch);
        }
        self.replica.applier.on_answers(batch);
        self.applied(io);
    }

    /// Handles the virtual client's completion of its units.
    pub fn on_applied_alone(&mut self, io: &mut ShardIo) {
        self.replica.applier.applied_alone();
        self.applied(io);
    }

    /// Resumes everything that waited for more of the stream to be applied.
    fn applied(&mut self, io: &mut ShardIo) {
        self.acknowledge_if_due(io);
        self.catch_up(io);
        if self.replica.applier.is_idle() {
            self.run_if_drained(io);
            self.sync_decide(io);
            self.try_finish_closing_link(io);
        }
        if self.is_restoring() {
            if self.replica.has_pending_units {
                self.apply_stream(io);
            }
            self.continue_restore(io);
        }
    }

    /// Sends a requested acknowledgement once its offset is applied, and handles failed commands.
    fn acknowledge_if_due(&mut self, io: &mut ShardIo) {
        if self.replica.applier.take_acknowledgement() {
            let applied = self.replica.applier.applied();
            self.drive_link(io, Event::Acknowledge { applied });
        }
        let errors = self.replica.applier.errors;
        let more = errors > std::mem::replace(&mut self.replica.errors_seen, errors);
        if more && self.config.propagation_error_behavior != PropagationErrors::Ignore {
            error!("A command of the primary has failed, and propagation-error-behavior is panic: aborting");
            std::process::abort();
        }
        // On a writable replica, local writes can make commands fail and the data differs anyway. As in Redis, the
        // stream continues.
        if let Some(failure) = self.replica.applier.take_failure()
            && (self.config.replica_read_only || !failure.may_depend_on_data())
            // Failures of a load were judged when they were reported.
            && !self.is_restoring()
        {
            // The data has diverged.
            self.forget_position(io, PositionState::Diverged);
            self.drive_link(io, Event::Refused(&failure.to_string()));
        }
    }

    /// CLIENT KILL: drops the connection to the primary if it has one of these client IDs, and returns whether it did.
    /// The link reconnects.
    pub fn kill_primary(&mut self, io: &mut ShardIo, clients: &[u64]) -> bool {
        let connection = self.replica.connection.as_ref();
        let killed = connection.is_some_and(|connection| clients.contains(&connection.client_id));
        if killed {
            self.drive_link(io, Event::Ended(Some("killed by a client")));
        }
        killed
    }

    // Status

    /// Adds the state of the link to the primary to `status`.
    pub fn describe_replica(&self, status: &mut Status) {
        let replica = &self.replica;
        status.counters.input_bytes = replica.input_bytes;
        status.counters.unexpected_errors = replica.applier.errors;
        status.loading = replica.sync.as_ref().and_then(Sync::status);
        let (Some(link), Some(target)) = (&replica.link, &replica.target) else { return };
        let now_ms = replica.now_ms();
        let seconds_since = |ms: u64| (now_ms.saturating_sub(ms) / 1000) as i64;
        let connection = replica.connection.as_ref();
        let ends = connection.and_then(|connection| replica.links.endpoints(connection.socket));
        let idle_ms = now_ms.saturating_sub(link.last_io_ms());
        status.link = Some(LinkStatus {
            host: target.host.clone(),
            port: target.port,
            state: link.state(),
            refused: link.refused.clone(),
            sync_refusal: replica.sync_refusal(),
            last_io_s: if link.is_streaming() { seconds_since(link.last_io_ms()) } else { -1 },
            sync: link.sync_progress().map(|(size, received)| (size, received, seconds_since(link.last_io_ms()))),
            down_since_s: link.down_since_ms.map_or(-1, seconds_since),
            read_offset: replica.position_state.reported(replica.stream.received_offset()),
            applied_offset: replica.position_state.reported(replica.applier.applied()),
            client_id: connection.map_or(0, |connection| connection.client_id),
            peer: ends.and_then(|ends| ends.peer),
            local: ends.and_then(|ends| ends.local),
            connected_ms: connection.map_or(0, |connection| connection.connected_ms),
            active_ms: clock::unix_ms().saturating_sub(idle_ms),
        });
    }
}
