//! What stands between the machines of a replica and its executor: the socket to the primary, the shards' messages, the clock.
//!
//! Invariants
//! - one socket at a time; events of an earlier one are ignored
//! - nothing is received while what was received last cannot be dealt with: the primary's sends are what waits then
//! - every byte of the stream that is handed to shards goes to the own backlog in the same tick
//! - a link has ended only when everything that it has brought is applied, and a snapshot is either installed or dropped

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::error;

use super::apply::{Applier, Ready, Stop};
use super::guard::Guard;
use super::link::{Action, Event, Link, Settings};
use super::standing::Standing;
use super::stream::Stream;
use super::sync::Sync;
use crate::base::clock;
use crate::commands::identity::REPLICA_VERSION;
use crate::config::{Config, PrimaryAddress, PropagationErrors};
use crate::net::{Links, Target};
use crate::observe::replication::{LinkState, LinkStatus, Status, SyncRefusal};
use crate::replication::Replication;
use crate::replication::control::Then;
use crate::replication::primary::Event as PrimaryEvent;
use crate::runtime::{Event as SocketEvent, SocketId};
use crate::session::batch::Batch;
use crate::shard::orders::Order;
use crate::shard::{Message, ShardIo};

/// Room for one receive of a snapshot.
pub const RECEIVE_BYTES: usize = 256 * 1024;
/// Bytes for the primary that may wait to be sent. Beyond, nothing more is said to it: what is left out, it would not have read.
const UNSENT_BYTES: usize = 64 * 1024;
const REPORT_INTERVAL_MS: u64 = 1000;
/// Token of the descriptor that tells of resolved names.
const RESOLVED: u32 = 17;

/// The connection to the primary.
struct Connection {
    socket: SocketId,
    client_id: u64,
    connected_ms: u64,
    /// A receive is under way, into memory that holds so many bytes already.
    receiving: Option<usize>,
}

/// The replica's part of the replication executor.
pub struct ReplicaSide {
    started: Instant,
    target: Option<PrimaryAddress>,
    pub(super) link: Option<Link>,
    connection: Option<Connection>,
    pub links: Links,
    /// Received and not dealt with, before the stream begins.
    input: Vec<u8>,
    pub(in crate::replication) stream: Stream,
    pub(in crate::replication) applier: Applier,
    pub(super) sync: Option<Sync>,
    pub(in crate::replication) next_sync: u64,
    /// Snapshots that were given up and that shards are still to drop.
    pub(super) aborting: usize,
    pub(super) standing: Standing,
    pub(super) guard: Guard,
    /// A shard has yet to report whether Sentinels are connected.
    pub(super) looks_for_sentinels: bool,
    /// There are units of the stream that shards are too busy for.
    behind: bool,
    /// Nothing is taken from the stream, until each [`Replication::hold_stream`] has had its [`Replication::release_stream`].
    holds: usize,
    /// What happens when everything that was taken is applied.
    when_still: Vec<Then>,
    /// Who is told when the link has ended.
    ending: Option<Then>,
    /// Memory for files.
    pub(in crate::replication) scratch: Vec<u8>,
    actions: Vec<Action>,
    input_bytes: u64,
    /// Failed commands that `propagation-error-behavior` was asked about.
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
            standing: Standing::default(),
            guard: Guard::default(),
            looks_for_sentinels: false,
            behind: false,
            holds: 0,
            when_still: Vec::new(),
            ending: None,
            scratch: Vec::new(),
            actions: Vec::new(),
            input_bytes: 0,
            errors_seen: 0,
            reported_ms: 0,
            link_was_up: false,
        }
    }

    /// Whom the node follows.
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

    /// Whether shards are too busy for more of the stream.
    pub fn is_behind(&self) -> bool {
        self.behind
    }

    /// Whether a snapshot of the primary is under way.
    pub fn is_synchronising(&self) -> bool {
        self.sync.is_some()
    }

    /// Whether the data were dropped for a snapshot that has not been installed. The node's files then hold more
    /// than its memory.
    pub fn has_dropped_data(&self) -> bool {
        matches!(self.standing, Standing::Dropped)
    }

    /// The node starts from files that were last written `age` ago.
    pub fn note_age_of_files(&mut self, age: Duration) {
        self.guard.restored(age.as_millis() as u64, self.now_ms());
    }

    /// Why the replica does not copy its primary.
    pub fn sync_refusal(&self) -> Option<SyncRefusal> {
        self.guard.refusal(self.now_ms())
    }

    /// Whether that snapshot is being loaded, and the data set cannot be used meanwhile.
    pub fn is_loading(&self) -> bool {
        self.sync.as_ref().and_then(Sync::status).is_some_and(|status| !status.is_async)
    }

    /// What is applied of the present primary's stream, and for how many milliseconds nothing has come. `None` while the data are not that primary's.
    pub fn progress(&self) -> Option<(u64, u64)> {
        let link = self.link.as_ref().filter(|_| self.standing.is_known())?;
        let heard_ms = if link.is_streaming() { link.last_io_ms() } else { link.down_since_ms? };
        Some((self.applier.applied(), self.now_ms().saturating_sub(heard_ms)))
    }

    /// Whether the node has given up its data for a snapshot that has arrived whole, which may be the only copy.
    fn must_finish_load(&self) -> bool {
        !self.standing.is_known() && self.sync.as_ref().is_some_and(Sync::is_whole_and_loading)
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
    // Whom to follow

    /// Follows a primary. Only while no link is there: [`Replication::close_link`] comes before. In a failover it is asked to take over.
    pub fn follow(&mut self, io: &mut ShardIo, target: PrimaryAddress) {
        let now_ms = self.replica.now_ms();
        let mut link = Link::new(target.host.clone(), target.port, settings(&self.config), None, now_ms);
        link.failover = self.fails_over();
        link.is_synced = self.primary.machine.is_successor_synced();
        self.replica.target = Some(target);
        self.replica.link = Some(link);
        self.replica.guard.follow(now_ms);
        // A former primary has moved on since it last applied a stream.
        self.stand_at(self.primary.machine.stream().offset(), self.replica.stream.database());
        self.resume_from_here();
        self.tell_link(io, Event::Tick { applied: 0 });
    }

    /// Ends the link to the primary, if there is one. `then` runs when everything that it has brought is applied,
    /// including a whole snapshot for which the node has given up its data.
    pub fn close_link(&mut self, io: &mut ShardIo, then: Then) {
        self.replica.ending = Some(then);
        self.link_may_have_ended(io);
    }

    /// The node is a primary: what it has is where its own history stands.
    pub fn owns_position(&mut self) {
        self.replica.standing = Standing::Known;
    }

    /// A command of the stream has failed that the virtual client has run.
    pub fn on_applied_error(&mut self, command: &str, error: &[u8]) {
        self.on_replay_error("a script or a command over several shards", error);
        self.replica.applier.failed(error, command);
    }

    pub(super) fn link_may_have_ended(&mut self, io: &mut ShardIo) {
        if self.replica.ending.is_none() || self.replica.must_finish_load() {
            return;
        }
        if self.replica.link.take().is_some() {
            self.replica.target = None;
            self.disconnect(io);
            self.note_link_state(io);
        }
        if self.replica.applier.is_idle()
            && self.replica.aborting == 0
            && let Some(then) = self.replica.ending.take()
        {
            then(self, io);
        }
    }

    /// Takes over a changed configuration.
    pub fn configure_replica(&mut self) {
        if let Some(link) = &mut self.replica.link {
            link.settings = settings(&self.config);
        }
        self.configure_stream();
    }

    fn configure_stream(&mut self) {
        self.replica.stream.set_databases(u16::try_from(self.config.databases).unwrap_or(u16::MAX));
    }

    /// Tells the link from where the stream can go on.
    pub(super) fn resume_from_here(&mut self) {
        let position = self.replica.standing.resume(self.primary.machine.stream());
        if let Some(link) = &mut self.replica.link {
            link.resume = position;
        }
    }

    // Time

    /// Ten times a second.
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
        self.replica.applier.relax();
        self.replica.links.tend(io, Instant::now());
        let Some(link) = &mut self.replica.link else { return };
        let may_listen = matches!(link.state(), LinkState::Sync | LinkState::Connected);
        if may_listen && self.replica.connection.as_ref().is_some_and(|connection| connection.receiving.is_none()) {
            // It is we who do not listen.
            link.heard(now_ms);
        }
        let applied = self.replica.applier.applied();
        link.saved_to = self.primary.machine.on_disk();
        self.tell_link(io, Event::Tick { applied });
    }

    // The link

    /// Lets the link know of an event, and does what it says.
    pub(super) fn tell_link(&mut self, io: &mut ShardIo, event: Event<'_>) {
        let now_ms = self.replica.now_ms();
        let Some(link) = &mut self.replica.link else { return };
        let mut actions = std::mem::take(&mut self.replica.actions);
        link.handle(event, now_ms, &mut actions);
        self.act_for_link(io, &mut actions, &[]);
    }

    fn act_for_link(&mut self, io: &mut ShardIo, actions: &mut Vec<Action>, input: &[u8]) {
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
                Action::FullResync(position) => self.sync_asked(position),
                Action::Begin { size } => self.sync_begins(io, size),
                Action::Payload(range) => self.sync_payload(io, &input[range]),
                Action::End => self.sync_ended(io),
                Action::Failover { accepted } => self.tell_primary(io, PrimaryEvent::FailoverAnswered { accepted }),
            }
        }
        self.replica.actions = std::mem::take(actions);
        self.note_link_state(io);
    }

    /// Tells everybody when the link has come up or gone down.
    fn note_link_state(&mut self, io: &mut ShardIo) {
        let up = self.replica.is_streaming();
        if up == std::mem::replace(&mut self.replica.link_was_up, up) {
            return;
        }
        let socket = self.replica.connection.as_ref().filter(|_| up).map(|connection| connection.socket);
        self.shared.upstream_fd.store(socket.and_then(|socket| io.fd(socket)).unwrap_or(-1), Ordering::Relaxed);
        self.order_all(io, || Order::LinkIsUp(up));
        self.tell_primary(io, PrimaryEvent::Upstream { up });
    }

    fn connect(&mut self, io: &mut ShardIo) {
        let Some(PrimaryAddress { host, port }) = &self.replica.target else { return };
        let target = Target {
            host: host.clone(),
            port: *port,
            from: self.config.bind_source_addr.parse().ok(),
            keepalive: Duration::from_secs(self.config.repl_timeout.into()),
            unsent_bytes: UNSENT_BYTES,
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

    /// Gives up the connection, and what it has brought only in part.
    fn disconnect(&mut self, io: &mut ShardIo) {
        self.hang_up(io);
        self.replica.input = Vec::new();
        self.replica.applier.forget_acknowledgement();
        let (offset, database) = (self.replica.stream.offset(), self.replica.stream.database());
        self.replica.stream = Stream::new(offset, database);
        self.configure_stream();
        self.sync_abort(io);
        self.resume_from_here();
    }

    // Events of the socket

    /// Takes an event of the primary's socket; only for one that [`ReplicaSide::has`].
    pub fn on_primary_event(&mut self, io: &mut ShardIo, event: SocketEvent<'_>) {
        match event {
            SocketEvent::Connected { error: None, .. } => {
                self.tell_link(io, Event::Connected);
                self.receive(io);
            }
            SocketEvent::Connected { error: Some(error), .. } => {
                self.tell_link(io, Event::ConnectFailed(&error.to_string()));
            }
            SocketEvent::ReceivedInto { buffer, .. } => self.received(io, buffer),
            SocketEvent::Ended { error, .. } => {
                let error = error.map(|error| error.to_string());
                self.tell_link(io, Event::Ended(error.as_deref()));
            }
            SocketEvent::SendFailed { error, .. } => self.tell_link(io, Event::Ended(Some(&error.to_string()))),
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
            if self.replica.behind {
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
                link.heard(now_ms);
            }
            self.apply_stream(io);
        } else {
            self.take_input(io, buffer);
        }
        self.receive(io);
    }

    /// Gives the link what has come before the stream begins.
    fn take_input(&mut self, io: &mut ShardIo, mut input: Vec<u8>) {
        let now_ms = self.replica.now_ms();
        let mut start = 0;
        while let Some(link) = &mut self.replica.link
            && link.takes_input()
        {
            let mut actions = std::mem::take(&mut self.replica.actions);
            let consumed = link.handle(Event::Input(&input[start..]), now_ms, &mut actions);
            let had_actions = !actions.is_empty();
            self.act_for_link(io, &mut actions, &input[start..]);
            start += consumed;
            if consumed == 0 && !had_actions {
                break;
            }
            if self.replica.connection.is_none() {
                return; // it was given up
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

    /// The primary goes on with the stream where we are.
    fn continue_stream(&mut self, io: &mut ShardIo, new_id: Option<String>) {
        let history = self.primary.machine.stream().history();
        let (id, offset) = (new_id.unwrap_or_else(|| history.id().to_owned()), history.offset());
        let database = self.replica.stream.database();
        self.tell_primary(io, PrimaryEvent::Continued { id, offset });
        self.stream_begins(offset, database);
        self.replica.note_in_sync();
    }

    /// The data are now those at this offset.
    pub(in crate::replication) fn stand_at(&mut self, offset: u64, database: u16) {
        self.replica.stream = Stream::new(offset, database);
        self.configure_stream();
        if self.replica.applier.is_idle() {
            self.replica.applier.begin_at(offset);
        }
    }

    /// The stream goes on from this offset; what of it is here already is taken.
    fn stream_begins(&mut self, offset: u64, database: u16) {
        self.stand_at(offset, database);
        self.take_early_stream();
    }

    /// What came behind the answer to PSYNC, or behind the snapshot, is the stream's.
    pub(super) fn take_early_stream(&mut self) {
        let input = std::mem::take(&mut self.replica.input);
        self.replica.stream.feed(&input);
    }

    /// Lets the stream stand still. `then` runs when everything that was taken from it is applied.
    pub fn hold_stream(&mut self, io: &mut ShardIo, then: Then) {
        self.replica.holds += 1;
        self.replica.when_still.push(then);
        self.stream_may_be_still(io);
    }

    fn stream_may_be_still(&mut self, io: &mut ShardIo) {
        if self.replica.applier.is_idle() {
            std::mem::take(&mut self.replica.when_still).into_iter().for_each(|then| then(self, io));
        }
    }

    pub fn is_held(&self) -> bool {
        self.replica.holds > 0
    }

    /// Lets the stream go on.
    pub fn release_stream(&mut self, io: &mut ShardIo) {
        self.replica.holds -= 1;
        if !self.is_held() {
            self.catch_up(io);
        }
    }

    /// While the stream stands still on a replica: at which offset, and in which database it goes on.
    pub fn stands_at(&self) -> Option<(u64, u16)> {
        let still = self.is_held() && self.target().is_some();
        still.then(|| (self.primary.machine.stream().offset(), self.replica.stream.database()))
    }

    /// Goes on with units that were left in the stream.
    pub(in crate::replication) fn catch_up(&mut self, io: &mut ShardIo) {
        if self.replica.behind && self.replica.is_streaming() {
            self.apply_stream(io);
            self.receive(io);
        }
    }

    /// Hands the units that are here to the shards.
    pub(in crate::replication) fn apply_stream(&mut self, io: &mut ShardIo) {
        if self.is_held() || self.files.is_late {
            self.replica.behind = true;
            return;
        }
        let replica = &mut self.replica;
        let result = replica.applier.take(&mut replica.stream);
        replica.behind = matches!(result, Ok(Stop::Busy));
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
            Err(error) => self.tell_link(io, Event::Refused(&error.to_string())),
            Ok(_) => {}
        }
    }

    /// A shard has executed commands of the stream.
    pub fn on_applied_batch(&mut self, io: &mut ShardIo, batch: Box<Batch>) {
        if self.is_restoring() {
            self.check_replayed(&batch);
        }
        self.replica.applier.answered(batch);
        self.applied(io);
    }

    /// The virtual client has run what it was given.
    pub fn on_applied_alone(&mut self, io: &mut ShardIo) {
        self.replica.applier.applied_alone();
        self.applied(io);
    }

    /// More of the stream is applied: what waited for that goes on.
    fn applied(&mut self, io: &mut ShardIo) {
        self.acknowledge_if_due(io);
        self.catch_up(io);
        if self.replica.applier.is_idle() {
            self.stream_may_be_still(io);
            self.sync_decide(io);
            self.link_may_have_ended(io);
        }
        if self.is_restoring() {
            if self.replica.behind {
                self.apply_stream(io);
            }
            self.go_on_restoring(io);
        }
    }

    /// Tells the primary how far we are, if it wants to know and we are that far.
    fn acknowledge_if_due(&mut self, io: &mut ShardIo) {
        if self.replica.applier.take_acknowledgement() {
            let applied = self.replica.applier.applied();
            self.tell_link(io, Event::Acknowledge { applied });
        }
        let errors = self.replica.applier.errors;
        let more = errors > std::mem::replace(&mut self.replica.errors_seen, errors);
        if more && self.config.propagation_error_behavior != PropagationErrors::Ignore {
            error!("A command of the primary has failed, and propagation-error-behavior is panic: the process ends");
            std::process::abort();
        }
        // Where clients may write, what they have written may get in the way, and the data differ anyhow: as in Redis, the stream goes on.
        if let Some(failure) = self.replica.applier.take_failure()
            && (self.config.replica_read_only || !failure.may_depend_on_data())
            // Failures of a load were judged when they were reported.
            && !self.is_restoring()
        {
            // From here on they differ.
            self.forget_position(io, Standing::Differs);
            self.tell_link(io, Event::Refused(&failure.to_string()));
        }
    }

    /// Ends the connection to the primary if it has one of these client IDs (CLIENT KILL); it is made anew. Whether it has.
    pub fn kill_primary(&mut self, io: &mut ShardIo, clients: &[u64]) -> bool {
        let connection = self.replica.connection.as_ref();
        let killed = connection.is_some_and(|connection| clients.contains(&connection.client_id));
        if killed {
            self.tell_link(io, Event::Ended(Some("killed by a client")));
        }
        killed
    }

    // What is told of it

    /// Adds what is known of the link to a primary to the status.
    pub fn describe_replica(&self, status: &mut Status) {
        let replica = &self.replica;
        status.counters.input_bytes = replica.input_bytes;
        status.counters.unexpected_errors = replica.applier.errors;
        status.loading = replica.sync.as_ref().and_then(Sync::status);
        let (Some(link), Some(target)) = (&replica.link, &replica.target) else { return };
        let now_ms = replica.now_ms();
        let seconds_since = |ms: u64| (now_ms.saturating_sub(ms) / 1000) as i64;
        let connection = replica.connection.as_ref();
        let ends = connection.and_then(|connection| replica.links.ends(connection.socket));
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
            read_offset: replica.standing.reported(replica.stream.received_offset()),
            applied_offset: replica.standing.reported(replica.applier.applied()),
            client_id: connection.map_or(0, |connection| connection.client_id),
            peer: ends.and_then(|ends| ends.peer),
            local: ends.and_then(|ends| ends.local),
            connected_ms: connection.map_or(0, |connection| connection.connected_ms),
            active_ms: clock::unix_ms().saturating_sub(idle_ms),
        });
    }
}
