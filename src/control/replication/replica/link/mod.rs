//! The replica's link to its primary: connecting, the [`handshake`], snapshot transfer, streaming with REPLCONF ACK,
//! and reconnecting.
//!
//! Invariants
//! - There is one connection at a time. All input belongs to it, and is ignored after `Action::Close`.
//! - A partial resync is requested only from the position in `resume`, up to which all bytes are or will be applied.
//! - A resumed link counts as up only once the writes that it missed are applied. Their end is the fixed offset after
//!   `+CONTINUE <id>`, so later writes cannot prolong that. Without that offset, as from Redis, the link is up at once.
//! - A completely received snapshot outlives its connection. The next connection is made after it is installed.
//! - Input that a call does not consume is presented again, together with the bytes that follow.
//! - Every state that waits for the primary ends within `repl-timeout` if the primary is silent.
//! - A stream that cannot be applied is not requested again, because it would fail again. Only a snapshot gets past it.
//!   That is requested after a pause ([`REFUSED_PAUSE_MS`]), which grows as long as no stream outlasts the preceding
//!   pause.
//! - The pause after a snapshot that could not be loaded doubles each time, because each one is expensive for the primary.
//!
//! No sockets, clock or threads: events come in with the time in milliseconds, and actions go out. The messages, their
//! order and the log lines follow Redis 7.2 (replication.c), so any primary with that protocol works.

mod handshake;
mod repair;

use std::ops::Range;

use tracing::{error, info, warn};

use super::payload::{MARK_BYTES, Payload};
use crate::acl::login::Credentials;
use crate::acl::member;
use crate::control::replication::frames::{ACCEPTED, PAUSE_OPTION};
use crate::observe::replication::LinkState;
use crate::resp::write_command;
use handshake::Step;

/// The delay before the next attempt after a failure.
pub(crate) const RETRY_MS: u64 = 1000;
/// The delay before the next attempt of a member of a group, whose primary may need it for a majority. After
/// [`MEMBER_QUICK_RETRIES`] failures in a row the cause is a lasting one, and quick attempts would only flood the log.
pub(crate) const MEMBER_RETRY_MS: u64 = 100;
pub(crate) const MEMBER_QUICK_RETRIES: u32 = 20;
/// The longest delay after a snapshot that could not be loaded, as a multiple of the first: 64 s, or 6.4 s in a group.
const MAX_SNAPSHOT_BACKOFF: u64 = 64;
/// The delay before requesting a full sync after the primary's stream could not be applied. It is long because a full
/// sync is expensive for the primary.
pub(crate) const REFUSED_PAUSE_MS: u64 = 60_000;
/// The longest delay before requesting a full sync after the primary's stream could not be applied.
pub(crate) const MAX_REFUSED_PAUSE_MS: u64 = 3_600_000;
/// The first such pause of a group's member, which the majority may need. It grows to [`REFUSED_PAUSE_MS`].
const MEMBER_REFUSED_PAUSE_MS: u64 = 1000;
/// The interval between acknowledgements, and between keepalive newlines while loading.
pub(crate) const ACK_INTERVAL_MS: u64 = 1000;
/// The longest line that a primary may answer with. Redis's error lines are far shorter.
const MAX_LINE_BYTES: usize = 16 * 1024;

/// A position in a history of writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub id: String,
    /// The replication offset: the number of stream bytes before this position.
    pub offset: u64,
}

/// The settings that the link uses.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    pub timeout_ms: u64,
    pub credentials: Option<Credentials>,
    /// The port, and optionally the address, that this node announces to the primary.
    pub listening_port: u16,
    pub announce_ip: String,
    /// Whether to accept a snapshot in the frame format.
    pub frames: bool,
    /// `repl-repair`.
    pub repairs: bool,
    /// Whether to offer frames for the whole connection.
    pub framed: bool,
    pub version: String,
}

/// An input to the link's state machine.
#[derive(Debug)]
pub(crate) enum Event<'a> {
    /// [`Action::Connect`] has succeeded.
    Connected,
    ConnectFailed(&'a str),
    /// All received bytes that have not been consumed yet. While the link is streaming or installing a snapshot, the
    /// driver calls [`Link::record_activity`] instead of sending this event.
    Input(&'a [u8]),
    /// The connection has ended, with the error unless it was closed cleanly.
    Ended(Option<&'a str>),
    /// The periodic timer, about ten times per second. `applied` is the offset that may be acknowledged.
    Tick {
        applied: u64,
    },
    /// There is no room for more of the stream that arrives beside the snapshot.
    BufferFull,
    /// The snapshot is installed: the stream begins. It has already arrived up to the offset `held_to`.
    Installed {
        held_to: Option<u64>,
    },
    /// The snapshot could not be loaded. The error is already logged.
    Failed,
    /// The snapshot is not wanted; the next attempt is made after the pause.
    Declined {
        pause_ms: u64,
    },
    /// The stream cannot be followed any further, for this reason.
    Refused(&'a str),
    /// Send the acknowledgement that the primary requested.
    Acknowledge {
        applied: u64,
    },
    /// The offset up to which the append-only file is synced has changed.
    Saved {
        applied: u64,
        saved_to: Option<u64>,
    },
}

/// An output of the link, for its driver to carry out.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Connect,
    Send(Vec<u8>),
    /// Close the connection if it is open, and discard received data that is not applied.
    Close,
    /// Close the connection, but finish loading the snapshot that it has delivered.
    HangUp,
    /// The primary has accepted a partial resync from [`Link::resume`]. `new_id` is its replication ID, if that has
    /// changed.
    Continue {
        new_id: Option<String>,
    },
    /// A snapshot for this position will follow; `None` if the primary reported no position.
    FullResync(Option<Position>),
    /// The snapshot's bytes begin. `size` is their number, if the primary announced it.
    Begin {
        size: Option<u64>,
    },
    /// This range of the input is part of the snapshot.
    Payload(Range<usize>),
    /// The snapshot has been received completely. The driver responds with [`Event::Installed`] or [`Event::Failed`].
    End,
    /// The outcome of PSYNC with FAILOVER.
    Failover {
        accepted: bool,
    },
}

enum State {
    /// Waiting until `retry_ms` to connect.
    Waiting {
        retry_ms: u64,
    },
    Connecting,
    /// The expected replies, in reverse order.
    Handshake(Vec<Step>),
    /// Waiting for the line that precedes the snapshot and gives its length or EOF mark.
    Announcement,
    Payload(Payload),
    /// The snapshot has been received completely and is being loaded.
    Installing {
        size: Option<u64>,
        received: u64,
        is_connected: bool,
    },
    Stream,
}

/// The link to one primary.
pub(crate) struct Link {
    pub host: String,
    pub port: u16,
    pub settings: Settings,
    /// The position from which to request a partial resync. It includes all commands that were dispatched to the
    /// shards. The driver updates it while the link is down.
    pub resume: Option<Position>,
    /// Whether the next attempt leaves that position out.
    pub wants_snapshot: bool,
    pub repair: repair::Repair,
    /// The position of the incoming snapshot.
    incoming: Option<Position>,
    /// Whether that snapshot comes from a replica that may have changed its data.
    pub brings_local_writes: bool,
    /// Whether PSYNC carries FAILOVER, which asks the receiving node to take over as primary from this node.
    pub failover: bool,
    /// Whether the failover target has acknowledged every write, as opposed to a forced failover. If so, PSYNC carries
    /// the argument `SYNCED`, and the target refuses to take over if it has lost writes since. Redis and Valkey ignore
    /// that argument.
    pub is_synced: bool,
    /// The epoch and the member ID to announce, if the primary leads this node's group.
    pub group_member: Option<String>,
    /// When the link went down after it had been up.
    pub down_since_ms: Option<u64>,
    /// The number of failed attempts since the link was last up.
    failures: u32,
    /// The factor for the delay after the next snapshot that cannot be loaded.
    snapshot_backoff: u64,
    state: State,
    /// The time of the last input or state change.
    last_io_ms: u64,
    last_ack_ms: u64,
    /// The offset up to which the local append-only file is synced, if there is one.
    pub saved_to: Option<u64>,
    /// The offset of the last requested acknowledgement. WAITAOF may be waiting for it, so each sync of the file is
    /// acknowledged until one reaches it.
    requested_to: u64,
    /// Whether the primary has reported a replication position. If it has not, as with a primary without PSYNC, it is
    /// sent no acknowledgements.
    knows_positions: bool,
    is_framed: bool,
    /// Why the last stream could not be applied. Cleared when a snapshot is installed.
    pub refused: Option<String>,
    /// The delay before the full sync that was scheduled the last time that the primary's stream could not be applied.
    refused_pause_ms: u64,
    stream_since_ms: u64,
    /// The primary's offset when this stream resumed or its snapshot ended, until the shards have applied that much.
    missed_to: Option<u64>,
}

impl Link {
    /// Creates a link that connects at the next tick.
    pub(crate) fn new(host: String, port: u16, settings: Settings, resume: Option<Position>, now_ms: u64) -> Link {
        Link {
            host,
            port,
            settings,
            resume,
            wants_snapshot: false,
            repair: repair::Repair::default(),
            incoming: None,
            brings_local_writes: false,
            failover: false,
            is_synced: false,
            group_member: None,
            down_since_ms: None,
            failures: 0,
            snapshot_backoff: 1,
            state: State::Waiting { retry_ms: now_ms },
            last_io_ms: now_ms,
            saved_to: None,
            requested_to: 0,
            last_ack_ms: now_ms,
            knows_positions: true,
            is_framed: false,
            refused: None,
            refused_pause_ms: 0,
            stream_since_ms: now_ms,
            missed_to: None,
        }
    }

    /// Returns the state that ROLE reports.
    pub(crate) fn state(&self) -> LinkState {
        match self.state {
            State::Waiting { .. } => LinkState::Connect,
            State::Connecting => LinkState::Connecting,
            State::Handshake(_) => LinkState::Handshake,
            State::Announcement | State::Payload(_) | State::Installing { .. } => LinkState::Sync,
            State::Stream => LinkState::Connected,
        }
    }

    /// Whether received bytes must be passed as [`Event::Input`].
    pub(crate) fn takes_input(&self) -> bool {
        matches!(self.state, State::Handshake(_) | State::Announcement | State::Payload(_))
    }

    /// Whether the primary has accepted frames. The call that finds this out consumes no further input, and later input
    /// must be the content of the frames.
    pub(crate) fn is_framed(&self) -> bool {
        self.is_framed
    }

    pub(crate) fn is_streaming(&self) -> bool {
        matches!(self.state, State::Stream)
    }

    /// Returns the offset that the stream has yet to reach before the link counts as up.
    pub(crate) fn catch_up_offset(&self) -> Option<u64> {
        self.missed_to.filter(|_| self.is_streaming())
    }

    /// Ends the catching up if the shards have applied all that the replica has missed.
    pub(crate) fn note_applied(&mut self, offset: u64) {
        self.missed_to.take_if(|end| *end <= offset);
    }

    pub(crate) fn last_io_ms(&self) -> u64 {
        self.last_io_ms
    }

    /// Returns the size of the incoming snapshot and the number of bytes received. The size is -1 until the primary
    /// starts the transfer, and 0 if the primary did not send a length.
    pub(crate) fn sync_progress(&self) -> Option<(i64, u64)> {
        let (size, received) = match &self.state {
            State::Announcement => return Some((-1, 0)),
            State::Payload(payload) => (payload.size, payload.received),
            State::Installing { size, received, .. } => (*size, *received),
            _ => return None,
        };
        Some((size.map_or(0, |size| i64::try_from(size).unwrap_or(i64::MAX)), received))
    }

    /// Resets the timeout, because stream data has arrived or this node has not been reading.
    #[inline]
    pub(crate) fn record_activity(&mut self, now_ms: u64) {
        self.last_io_ms = now_ms;
    }

    /// Handles one event. Returns the number of input bytes consumed.
    pub(crate) fn handle(&mut self, event: Event<'_>, now_ms: u64, actions: &mut Vec<Action>) -> usize {
        match event {
            Event::Connected if matches!(self.state, State::Connecting) => {
                info!("Non blocking connect for SYNC fired the event.");
                actions.push(send(&[if self.group_member.is_some() { member::PING } else { b"PING" }]));
                self.enter(State::Handshake(vec![Step::Ping]), now_ms);
            }
            Event::ConnectFailed(error) if matches!(self.state, State::Connecting) => {
                warn!("Error condition on socket for SYNC: {error}");
                self.fail_attempt(now_ms, actions);
            }
            Event::Input(input) => return self.input(input, now_ms, actions),
            Event::Ended(reason) => self.on_connection_ended(reason, now_ms, actions),
            Event::Tick { applied } => self.tick(applied, now_ms, actions),
            Event::BufferFull => actions.push(send(&[b"REPLCONF", PAUSE_OPTION.as_bytes(), b"1"])),
            Event::Installed { held_to } => self.on_snapshot_installed(held_to, now_ms, actions),
            Event::Failed => self.on_snapshot_failed(now_ms, actions),
            Event::Declined { pause_ms } => {
                self.fail_attempt(now_ms, actions);
                self.enter(State::Waiting { retry_ms: now_ms + pause_ms }, now_ms);
            }
            Event::Refused(reason) => self.refuse(reason, now_ms, actions),
            Event::Acknowledge { applied } if self.is_streaming() => {
                self.requested_to = applied;
                self.acknowledge(applied, now_ms, actions);
            }
            Event::Saved { applied, saved_to } => {
                let is_awaited = self.saved_to.unwrap_or(0) < self.requested_to;
                self.saved_to = saved_to;
                if is_awaited && self.is_streaming() {
                    self.acknowledge(applied, now_ms, actions);
                }
            }
            // Stale events from a connection that has been closed.
            Event::Connected | Event::ConnectFailed(_) | Event::Acknowledge { .. } => {}
        }
        0
    }

    /// Makes the link wait for ever, because there is no primary to connect to.
    pub(crate) fn never_connect(&mut self) {
        self.state = State::Waiting { retry_ms: u64::MAX };
    }

    /// Cuts the pause before the next attempt short.
    pub(crate) fn retry_now(&mut self, now_ms: u64) {
        if let State::Waiting { retry_ms } = &mut self.state {
            *retry_ms = now_ms;
        }
    }

    fn on_snapshot_installed(&mut self, held_to: Option<u64>, now_ms: u64, actions: &mut Vec<Action>) {
        let State::Installing { is_connected, .. } = self.state else { return };
        info!("MASTER <-> REPLICA sync: Finished with success");
        self.refused = None;
        self.begin_stream(now_ms);
        self.catch_up_to(held_to);
        self.resume = self.incoming.take();
        if is_connected {
            // The first acknowledgement puts this replica online on the primary.
            let offset = self.resume.as_ref().map_or(0, |position| position.offset);
            self.acknowledge(offset, now_ms, actions);
        } else {
            self.on_link_lost(now_ms, actions);
        }
    }

    fn enter(&mut self, state: State, now_ms: u64) {
        self.state = state;
        self.last_io_ms = now_ms;
    }

    fn begin_stream(&mut self, now_ms: u64) {
        self.repair.on_in_sync();
        self.requested_to = 0;
        self.wants_snapshot = false;
        (self.stream_since_ms, self.snapshot_backoff, self.missed_to) = (now_ms, 1, None);
        self.enter(State::Stream, now_ms);
    }

    fn catch_up_to(&mut self, offset: Option<u64>) {
        // A group has its own rule for when a member has caught up.
        self.missed_to = offset.filter(|_| self.group_member.is_none());
    }

    /// Returns the position from which to request a partial resync, if any.
    fn position(&self) -> Option<&Position> {
        self.resume.as_ref().filter(|_| self.refused.is_none() && !self.wants_snapshot)
    }

    // Time

    fn tick(&mut self, applied: u64, now_ms: u64, actions: &mut Vec<Action>) {
        let silent = now_ms.saturating_sub(self.last_io_ms) > self.settings.timeout_ms;
        match &self.state {
            State::Waiting { retry_ms } if now_ms >= *retry_ms => self.connect(now_ms, actions),
            State::Waiting { .. } => {}
            State::Connecting | State::Handshake(_) if silent => {
                warn!("Timeout connecting to the MASTER...");
                self.fail_attempt(now_ms, actions);
            }
            State::Announcement | State::Payload(_) if silent => {
                warn!(
                    "Timeout receiving bulk data from MASTER... If the problem persists try to set the 'repl-timeout' parameter to a larger value."
                );
                self.fail_attempt(now_ms, actions);
            }
            State::Stream if silent => {
                warn!("MASTER timeout: no data nor PING received...");
                self.on_link_lost(now_ms, actions);
            }
            State::Connecting | State::Handshake(_) | State::Announcement => {}
            State::Payload(_) | State::Installing { is_connected: true, .. } if self.ack_is_due(now_ms) => {
                // A newline shows the primary that this replica is alive while it loads.
                self.last_ack_ms = now_ms;
                actions.push(Action::Send(b"\n".to_vec()));
            }
            State::Payload(_) | State::Installing { .. } => {}
            State::Stream if self.ack_is_due(now_ms) => self.acknowledge(applied, now_ms, actions),
            State::Stream => {}
        }
    }

    fn ack_is_due(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.last_ack_ms) >= ACK_INTERVAL_MS
    }

    fn acknowledge(&mut self, applied: u64, now_ms: u64, actions: &mut Vec<Action>) {
        self.last_ack_ms = now_ms;
        if self.knows_positions {
            // Commands reach the file before they run, and WAITAOF must not count one that then fails.
            let saved = self.saved_to.map(|offset| offset.min(applied).to_string());
            let applied = applied.to_string();
            match saved {
                Some(saved) => {
                    actions.push(send(&[b"REPLCONF", b"ACK", applied.as_bytes(), b"FACK", saved.as_bytes()]));
                }
                None => actions.push(send(&[b"REPLCONF", b"ACK", applied.as_bytes()])),
            }
        }
    }

    fn connect(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        info!("Connecting to MASTER {}:{}", self.host, self.port);
        info!("MASTER <-> REPLICA sync started");
        self.repair.on_connect();
        self.enter(State::Connecting, now_ms);
        self.is_framed = false;
        actions.push(Action::Connect);
    }

    // Disconnection

    fn on_connection_ended(&mut self, reason: Option<&str>, now_ms: u64, actions: &mut Vec<Action>) {
        let reason = reason.unwrap_or("connection lost");
        match &mut self.state {
            State::Waiting { .. } => {}
            State::Connecting | State::Handshake(_) => {
                warn!("Master did not respond to command during SYNC handshake: {reason}");
                self.fail_attempt(now_ms, actions);
            }
            State::Installing { is_connected, .. } => {
                warn!("Connection with master lost: {reason}. Its snapshot has arrived whole, and loading continues.");
                *is_connected = false;
                actions.push(Action::HangUp);
            }
            State::Announcement | State::Payload(_) => {
                warn!("I/O error trying to sync with MASTER: {reason}");
                self.fail_attempt(now_ms, actions);
            }
            State::Stream => self.on_link_lost(now_ms, actions),
        }
    }

    /// Ends a failed attempt and schedules the next one.
    fn fail_attempt(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        if matches!(self.state, State::Waiting { .. }) {
            return;
        }
        if self.is_streaming() {
            (self.down_since_ms, self.failures) = (Some(now_ms), 0);
        }
        if matches!(&self.state, State::Handshake(steps) if steps.contains(&Step::Psync)) {
            self.refuse_failover(actions);
        }
        actions.push(Action::Close);
        self.failures = self.failures.saturating_add(1);
        self.wants_snapshot = false;
        let is_urgent = self.group_member.is_some() && self.failures <= MEMBER_QUICK_RETRIES;
        let pause_ms = if is_urgent { MEMBER_RETRY_MS } else { RETRY_MS };
        self.enter(State::Waiting { retry_ms: now_ms + pause_ms }, now_ms);
    }

    fn on_snapshot_failed(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        if matches!(self.state, State::Waiting { .. }) {
            return;
        }
        self.fail_attempt(now_ms, actions);
        self.repair.on_load_failed();
        let pause_ms = self.snapshot_backoff * if self.group_member.is_some() { MEMBER_RETRY_MS } else { RETRY_MS };
        self.snapshot_backoff = (self.snapshot_backoff * 2).min(MAX_SNAPSHOT_BACKOFF);
        info!("The next synchronization will be tried in {} s.", pause_ms as f64 / 1000.0);
        self.enter(State::Waiting { retry_ms: now_ms + pause_ms }, now_ms);
    }

    /// Closes a stream that cannot be applied and schedules a full sync.
    fn refuse(&mut self, reason: &str, now_ms: u64, actions: &mut Vec<Action>) {
        let waits = matches!(self.state, State::Waiting { .. }) && self.refused.is_some();
        if waits || matches!(self.state, State::Announcement | State::Payload(_) | State::Installing { .. }) {
            return; // a snapshot is already arriving or scheduled
        }
        let lasted_ms = now_ms.saturating_sub(self.stream_since_ms);
        let longer_ms =
            if lasted_ms > self.refused_pause_ms.max(REFUSED_PAUSE_MS) { 0 } else { self.refused_pause_ms * 2 };
        self.refused_pause_ms = match self.group_member {
            Some(_) => longer_ms.clamp(MEMBER_REFUSED_PAUSE_MS, REFUSED_PAUSE_MS),
            None => longer_ms.clamp(REFUSED_PAUSE_MS, MAX_REFUSED_PAUSE_MS),
        };
        error!(
            "The master cannot be followed any further: {reason}. The link is closed, so that the data cannot diverge unnoticed. In {} seconds a full \
             synchronization will be tried, which includes the command's effect. If this recurs, keep clients from using the command, or upgrade this \
             node.",
            self.refused_pause_ms / 1000
        );
        self.refused = Some(reason.to_owned());
        self.fail_attempt(now_ms, actions);
        self.enter(State::Waiting { retry_ms: now_ms + self.refused_pause_ms }, now_ms);
    }

    fn refuse_failover(&mut self, actions: &mut Vec<Action>) {
        if std::mem::take(&mut self.failover) {
            actions.push(Action::Failover { accepted: false });
        }
    }

    /// Handles the loss of an established link. Reconnects at once, while the primary's backlog still has the missing
    /// bytes.
    fn on_link_lost(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        warn!("Connection with master lost.");
        info!("Caching the disconnected master state.");
        (self.down_since_ms, self.failures) = (Some(now_ms), 0);
        actions.push(Action::Close);
        self.connect(now_ms, actions);
    }

    // Input

    fn input(&mut self, input: &[u8], now_ms: u64, actions: &mut Vec<Action>) -> usize {
        self.last_io_ms = now_ms;
        let mut consumed = 0;
        loop {
            let rest = &input[consumed..];
            match &mut self.state {
                State::Payload(payload) => {
                    let taken = payload.take(rest);
                    if taken.payload > 0 {
                        actions.push(Action::Payload(consumed..consumed + taken.payload));
                    }
                    if taken.ended {
                        let (size, received) = (payload.size, payload.received);
                        actions.push(Action::End);
                        self.enter(State::Installing { size, received, is_connected: true }, now_ms);
                    }
                    return consumed + taken.consumed;
                }
                State::Handshake(_) | State::Announcement => {}
                // The remaining input belongs to the stream or is discarded.
                State::Waiting { .. } | State::Connecting | State::Installing { .. } | State::Stream => {
                    return consumed;
                }
            }
            let Some(end) = rest.iter().position(|byte| *byte == b'\n') else {
                if rest.len() > MAX_LINE_BYTES {
                    warn!("Bad protocol from MASTER: an answer of more than {MAX_LINE_BYTES} bytes without a line end");
                    self.fail_attempt(now_ms, actions);
                }
                return consumed;
            };
            let line = rest[..end].strip_suffix(b"\r").unwrap_or(&rest[..end]);
            consumed += end + 1;
            if self.settings.framed && !self.is_framed && line == ACCEPTED.as_bytes() {
                self.is_framed = true;
                return consumed;
            }
            // An empty line is only a keepalive.
            if !line.is_empty() {
                self.on_reply_line(line, now_ms, actions);
            }
        }
    }

    fn on_reply_line(&mut self, line: &[u8], now_ms: u64, actions: &mut Vec<Action>) {
        match &mut self.state {
            State::Announcement => self.on_payload_header(line, now_ms, actions),
            State::Handshake(steps) => {
                let Some(step) = steps.pop() else { return };
                self.on_handshake_reply(step, line, now_ms, actions);
            }
            _ => {}
        }
    }

    /// Parses the line that precedes the snapshot and gives its length or EOF mark.
    fn on_payload_header(&mut self, line: &[u8], now_ms: u64, actions: &mut Vec<Action>) {
        let text = String::from_utf8_lossy(line);
        let payload = match line {
            [b'-', ..] => {
                warn!("MASTER aborted replication with an error: {}", &text[1..]);
                return self.fail_attempt(now_ms, actions);
            }
            [b'$', b'E', b'O', b'F', b':', mark @ ..] => {
                mark.first_chunk::<MARK_BYTES>().map(|mark| Payload::until_mark(*mark))
            }
            [b'$', ..] => text[1..].parse().ok().map(Payload::of_length),
            _ => None,
        };
        let Some(payload) = payload else {
            warn!(
                "Bad protocol from MASTER, the first byte is not '$' (we received '{text}'), are you sure the host and port are right?"
            );
            return self.fail_attempt(now_ms, actions);
        };
        actions.push(Action::Begin { size: payload.size });
        self.enter(State::Payload(payload), now_ms);
    }
}

fn send(words: &[&[u8]]) -> Action {
    let mut out = Vec::new();
    write_command(&mut out, words.len(), words.iter().copied());
    Action::Send(out)
}

#[cfg(test)]
mod tests;
