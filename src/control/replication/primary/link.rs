//! The primary's connection to one replica: its phase, its output, and the parsing of its input.
//!
//! Invariants
//! - One [`Action::Send`](super::Action::Send) is in flight at a time.
//! - The output is, in order: replies to the request, the snapshot, and the replication stream. The stream starts at
//!   the snapshot's offset, or at the requested offset in a partial resync, and has no gaps.
//! - A link with frames also carries the stream from the cut until the snapshot is loaded (`framing.rs`).
//! - An online replica sends only REPLCONF ACK and newlines. A command that would need a reply closes the link, as in
//!   Redis.

use std::time::Instant;

use super::copying_tools::ToolGuard;
use super::framing::{Framing, STREAM_SHARE};
use super::repair::Repair;
use super::screen::Screen;
use super::{LinkId, ReplicaHandshake};
use crate::base::swarm::threshold;
use crate::control::group::verify::Report;
use crate::control::replication::frames::{ACCEPTED, Encoder, PAUSE_OPTION};
use crate::group::MemberId;
use crate::journal::stream::Stream;
use crate::observe::replication::{ReplicaState, ReplicaStatus};
use crate::resp::parser::{Limits, Parsed, Parser};
use crate::resp::{Args, Out};
use crate::snapshot::assembly::Snapshot;
use crate::types::numbers::parse_i64;

/// The maximum size of one send: enough to keep a socket busy, yet small enough to observe a slow replica's progress.
const MAX_SEND_BYTES: usize = 512 << 10;

/// Parser limits for a replica's commands, which are always short.
const LIMITS: Limits =
    Limits { max_bulk_bytes: 8 << 10, max_inline_bytes: 16 << 10, max_multibulk: 32, authenticated: true };

/// The most unparsed input that is buffered. No valid command is longer.
const MAX_INPUT_BYTES: usize = 512 << 10;

/// A replica's progress through synchronisation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Waiting for the next snapshot.
    Waiting { since_ms: u64 },
    /// The replica's snapshot has been requested from the shards, or is still being written to a temporary file.
    AwaitingSnapshot,
    /// Receiving a snapshot as it is produced; `taken` bytes have been queued for sending.
    Snapshot { taken: u64 },
    /// Receiving a snapshot from a file.
    File { spool: u64, taken: u64, len: u64, asked: bool },
    /// A snapshot with an EOF mark has been sent. Without frames, nothing may follow until the replica acknowledges,
    /// which shows that it found the mark.
    Loading,
    /// Receiving the stream.
    Online,
    /// The link closes once its last reply has been sent.
    Leaving,
}

/// The send in flight.
#[derive(Clone, Copy, Debug, Default)]
struct InFlightSend {
    /// The bytes of the stream and of the snapshot that it carries, before framing. The snapshot's come last.
    stream_bytes: usize,
    snapshot_bytes: usize,
    left: usize,
}

/// The sources of the replicas' output.
pub(super) struct Sources<'a> {
    pub stream: &'a Stream,
    /// The offset up to which the stream may be sent.
    pub sendable: u64,
    pub snapshot: Option<&'a Snapshot>,
    pub encoder: &'a mut Encoder,
    /// `repl-compression`.
    pub compresses: bool,
    /// The unsent bytes from which the stream goes before a snapshot.
    pub lag_bytes: u64,
}

/// A message received from a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ReplicaCommand {
    /// A newline: the replica is alive but busy.
    Alive,
    Ack {
        offset: u64,
        fsynced: Option<u64>,
    },
    /// A member of the group has the stream up to `offset`, and no command in it can fail there any more.
    GroupAck {
        offset: u64,
    },
    GroupVerify(Report),
    /// A block with the names of keys that the replica has written, and the end of those blocks.
    RepairKeys(Vec<u8>),
    RepairEnd {
        checksum: Option<u64>,
    },
    /// The replica has no room for more of the stream until it has loaded its snapshot.
    PauseStream,
    /// A command that is ignored.
    Nothing,
    /// The name of a command that a replica must not send.
    Unexpected(String),
    /// A protocol error.
    ProtocolError(String),
}

pub(super) struct Link {
    pub id: LinkId,
    pub handshake: ReplicaHandshake,
    pub phase: Phase,
    /// Whether the replica used SYNC instead of PSYNC. Such a replica may never send acknowledgements.
    pub uses_sync: bool,
    /// The offset up to which the stream has been queued for sending. The backlog keeps all later bytes. `None` until
    /// the replica's starting offset is known.
    pub position: Option<u64>,
    /// The highest offsets that the replica has reported as applied, and as synced to disk. Having reported 0 matters:
    /// writes from before the stream began have that offset.
    pub ack: Option<u64>,
    pub fsynced: Option<u64>,
    /// The lag from an absence that the replica has yet to make up. It counts towards no limit.
    pub missed_bytes: u64,
    /// For a member of the group: its last report for GROUP VERIFY.
    pub verify_report: Option<Report>,
    /// For a replica that would skip a command that it lacks.
    pub screen: Option<Box<Screen>>,
    pub tool: Option<ToolGuard>,
    pub repair: Option<Box<Repair>>,
    /// For a member of the group: its acknowledgement, whether the next flush leaves it out, and when one last did not.
    pub group_ack: u64,
    pub is_held: bool,
    pub paced_at: Option<Instant>,
    /// The last time when a member acknowledged more of the stream, or had all of it.
    pub group_ack_ms: u64,
    /// The time of the last acknowledgement or newline.
    pub ack_ms: u64,
    /// The time when bytes of a snapshot or the stream were last sent.
    pub progress_ms: u64,
    /// The time when the transfer of a snapshot began.
    pub transfer_began_ms: u64,
    /// The time when the output first exceeded the soft limit.
    pub soft_since_ms: Option<u64>,
    /// The time of the last I/O in either direction.
    pub active_ms: u64,
    /// The total number of bytes sent.
    sent_bytes: u64,
    replies: Vec<u8>,
    /// Bytes read from the temporary snapshot file and not yet sent.
    file_part: Option<bytes::Bytes>,
    in_flight: Option<InFlightSend>,
    framing: Option<Framing>,
    parser: Parser,
    input: Vec<u8>,
}

impl Link {
    pub(super) fn new(id: LinkId, handshake: ReplicaHandshake, old: bool, now_ms: u64) -> Link {
        Link {
            id,
            tool: ToolGuard::of(&handshake.capabilities).filter(|_| !old),
            handshake,
            phase: Phase::Waiting { since_ms: now_ms },
            uses_sync: old,
            position: None,
            ack: None,
            fsynced: None,
            missed_bytes: 0,
            verify_report: None,
            screen: None,
            repair: None,
            group_ack: 0,
            group_ack_ms: now_ms,
            is_held: false,
            paced_at: None,
            ack_ms: now_ms,
            progress_ms: now_ms,
            transfer_began_ms: now_ms,
            soft_since_ms: None,
            active_ms: now_ms,
            sent_bytes: 0,
            replies: Vec::new(),
            file_part: None,
            in_flight: None,
            framing: None,
            parser: Parser::default(),
            input: Vec::new(),
        }
    }

    /// Returns the replica's name for log lines.
    pub(super) fn display(&self) -> String {
        match (self.ip(), self.handshake.capabilities.listening_port) {
            (None, _) => format!("client id #{}", self.id),
            (Some(ip), 0) => format!("{ip}:<unknown-replica-port>"),
            (Some(ip), port) if ip.contains(':') => format!("[{ip}]:{port}"),
            (Some(ip), port) => format!("{ip}:{port}"),
        }
    }

    /// Returns the announced IP address, or else the peer's.
    pub(super) fn ip(&self) -> Option<String> {
        let announced = &self.handshake.capabilities.ip_address;
        if !announced.is_empty() {
            return Some(announced.clone());
        }
        self.handshake.peer.map(|peer| peer.ip().to_string())
    }

    /// Whether the replica counts as online, by Redis's definition.
    pub(super) fn is_online(&self) -> bool {
        matches!(self.phase, Phase::Online | Phase::Loading)
    }

    /// Returns the replica's ID in the group, if it is a member.
    pub(super) fn member(&self) -> Option<MemberId> {
        self.handshake.capabilities.group_member.as_ref().map(|(_, id)| *id)
    }

    /// Whether the replica has lost, or may have lost, a write before `offset`.
    pub(super) fn has_gap_before(&self, offset: u64) -> bool {
        self.screen.as_ref().and_then(|screen| screen.first_gap()).is_some_and(|gap| gap < offset)
    }

    /// Returns the seconds since the last acknowledgement.
    pub(super) fn lag_s(&self, now_ms: u64) -> u64 {
        if self.is_online() { now_ms.saturating_sub(self.ack_ms) / 1000 } else { 0 }
    }

    /// Returns the number of stream bytes not yet sent to the replica.
    pub(super) fn unsent_stream_bytes(&self, end: u64) -> u64 {
        let in_flight = self.in_flight.map_or(0, |flight| flight.left.min(flight.stream_bytes));
        self.position.map_or(0, |position| end - position) + in_flight as u64
    }

    pub(super) fn status(&self, end: u64, now_ms: u64, steady_ms: u64) -> ReplicaStatus {
        ReplicaStatus {
            client_id: self.id,
            ip: self.ip().unwrap_or_default(),
            port: self.handshake.capabilities.listening_port,
            state: match self.phase {
                Phase::Waiting { .. } | Phase::AwaitingSnapshot | Phase::Leaving => ReplicaState::Waiting,
                Phase::Snapshot { .. } | Phase::File { .. } => ReplicaState::Sending,
                Phase::Loading | Phase::Online => ReplicaState::Online,
            },
            offset: self.ack.unwrap_or(0),
            transfer: None,
            lag_s: self.lag_s(now_ms),
            peer: self.handshake.peer,
            local: self.handshake.local,
            name: self.handshake.name.clone(),
            user: self.handshake.user.clone(),
            fd: self.handshake.fd,
            connected_ms: self.handshake.connected_ms,
            active_ms: steady_ms.saturating_sub(now_ms.saturating_sub(self.active_ms)),
            output_bytes: self.unsent_stream_bytes(end),
            sent_bytes: self.sent_bytes,
        }
    }

    // Output

    /// Queues a reply, ahead of any other output that is not yet in flight.
    pub(super) fn reply(&mut self, text: &str) {
        self.replies.extend_from_slice(text.as_bytes());
    }

    pub(super) fn reply_bytes(&mut self, bytes: &[u8]) {
        self.replies.extend_from_slice(bytes);
    }

    /// Queues a keepalive newline for a waiting replica, unless earlier output is still pending.
    pub(super) fn keep_alive(&mut self) {
        if self.in_flight.is_none() && self.replies.is_empty() {
            self.reply("\n");
        }
    }

    /// Whether all replies have been sent and no send is in flight.
    pub(super) fn is_drained(&self) -> bool {
        self.in_flight.is_none() && self.replies.is_empty()
    }

    /// Whether a send is in flight.
    pub(super) fn is_sending(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Stores a part of the temporary snapshot file that has been read for this replica, until it can be sent.
    pub(super) fn file_part(&mut self, part: bytes::Bytes) {
        if let Phase::File { asked, .. } = &mut self.phase {
            *asked = false;
            self.file_part = Some(part);
        }
    }

    /// Returns the offset and length of the next read from the temporary snapshot file, if one is needed, and marks the
    /// read as requested.
    pub(super) fn next_file_read(&mut self) -> Option<(u64, usize)> {
        let Phase::File { taken, len, asked, .. } = &mut self.phase else { return None };
        if *asked || self.file_part.is_some() || taken == len {
            return None;
        }
        *asked = true;
        Some((*taken, (*len - *taken).min(threshold!(MAX_SEND_BYTES) as u64) as usize))
    }

    /// Whether the replica is being sent the stream, after its snapshot or beside it.
    pub(super) fn takes_stream(&self) -> bool {
        match self.phase {
            Phase::Online => true,
            Phase::AwaitingSnapshot | Phase::Snapshot { .. } | Phase::File { .. } | Phase::Loading => {
                self.framing.as_ref().is_some_and(|framing| !framing.is_paused)
            }
            Phase::Waiting { .. } | Phase::Leaving => false,
        }
    }

    /// Whether writers have outrun the compression for this replica.
    pub(super) fn holds_writers(&self) -> bool {
        self.framing.as_ref().is_some_and(Framing::holds_writers)
    }

    /// Stops sending the stream beside the snapshot.
    pub(super) fn pause_stream(&mut self) {
        self.framing.iter_mut().for_each(|framing| framing.is_paused = true);
    }

    /// Fills `out` with the replica's next output. Leaves it empty if there is nothing to send or a send is in flight.
    pub(super) fn take(&mut self, sources: &mut Sources<'_>, out: &mut Out) {
        self.framing.iter_mut().for_each(Framing::begin_flush);
        if self.in_flight.is_some() {
            return;
        }
        let mut send = InFlightSend::default();
        if self.replies.is_empty() {
            send.stream_bytes = self.take_stream(sources, out);
            let is_behind = send.stream_bytes > threshold!(MAX_SEND_BYTES)
                && self.unsent_stream_bytes(sources.stream.offset()) > sources.lag_bytes;
            let max = if is_behind { out.len().div_ceil(STREAM_SHARE) } else { threshold!(MAX_SEND_BYTES) };
            send.snapshot_bytes = self.take_snapshot(sources.snapshot, max, out);
        } else {
            self.take_replies(out);
        }
        if !out.is_empty() {
            out.count();
            self.in_flight = Some(InFlightSend { left: out.len(), ..send });
        }
    }

    fn take_replies(&mut self, out: &mut Out) {
        if self.sent_bytes == 0 && self.handshake.capabilities.framed && !self.uses_sync && self.screen.is_none() {
            out.buf.extend(ACCEPTED.bytes().chain(*b"\r\n"));
            self.framing = Some(Framing::default());
        }
        match &mut self.framing {
            Some(framing) => {
                framing.write_sync(self.replies.len(), out, |len, out| out.buf.extend(self.replies.drain(..len)));
            }
            None => out.buf.append(&mut self.replies),
        }
    }

    /// Appends the next part of the stream, and returns its length before framing.
    fn take_stream(&mut self, sources: &mut Sources<'_>, out: &mut Out) -> usize {
        let (Some(from), Some(backlog)) = (self.position, sources.stream.bytes()) else { return 0 };
        let end = backlog.end().min(sources.sendable);
        if !self.takes_stream() || from >= end {
            return 0;
        }
        let len = (end - from).min(threshold!(MAX_SEND_BYTES) as u64);
        let len = self.tool.as_mut().map_or(len, |tool| tool.clear(backlog, from..from + len) - from);
        if len == 0 {
            return 0;
        }
        let to = match (&mut self.framing, &mut self.screen) {
            (Some(framing), _) => {
                let compresses = sources.compresses || self.phase != Phase::Online;
                framing.write_stream(sources.encoder, backlog, from..end, compresses, out)
            }
            (None, Some(screen)) => screen.read(backlog, from..from + len, out),
            (None, None) => from + backlog.read(from, len as usize, out) as u64,
        };
        self.position = Some(to);
        (to - from) as usize
    }

    /// Appends up to `max` bytes of the snapshot, and returns their number.
    fn take_snapshot(&mut self, snapshot: Option<&Snapshot>, max: usize, out: &mut Out) -> usize {
        let snapshot = snapshot.filter(|_| matches!(self.phase, Phase::Snapshot { .. }));
        let (Phase::Snapshot { taken } | Phase::File { taken, .. }) = &mut self.phase else { return 0 };
        let before = *taken;
        let mut read = |max: usize, out: &mut Out| {
            if let Some(snapshot) = snapshot {
                *taken += snapshot.read(*taken, max, out) as u64;
            } else if let Some(mut rest) = self.file_part.take() {
                let part = rest.split_to(max.min(rest.len()));
                *taken += part.len() as u64;
                out.attach(part);
                self.file_part = Some(rest).filter(|rest| !rest.is_empty());
            }
        };
        match &mut self.framing {
            Some(framing) => framing.write_sync(max, out, read),
            None => read(max, out),
        }
        (*taken - before) as usize
    }

    /// Records that `bytes` bytes have been sent.
    pub(super) fn on_sent(&mut self, bytes: usize, now_ms: u64) {
        self.active_ms = now_ms;
        self.sent_bytes += bytes as u64;
        let Some(flight) = &mut self.in_flight else { return };
        debug_assert!(bytes <= flight.left);
        flight.left = flight.left.saturating_sub(bytes);
        self.framing.iter_mut().for_each(|framing| framing.on_sent(flight.left > 0));
        if flight.stream_bytes + flight.snapshot_bytes > 0 {
            self.progress_ms = now_ms;
        }
        if flight.left == 0 {
            self.in_flight = None;
        }
    }

    /// Whether the replica depends on the current snapshot.
    pub(super) fn wants_snapshot(&self) -> bool {
        matches!(self.phase, Phase::AwaitingSnapshot | Phase::Snapshot { .. })
    }

    /// Returns how many bytes of a diskless snapshot have been sent.
    pub(super) fn snapshot_bytes_sent(&self) -> Option<u64> {
        let Phase::Snapshot { taken } = self.phase else { return None };
        let in_flight = self.in_flight.map_or(0, |flight| flight.left.min(flight.snapshot_bytes));
        Some(taken - in_flight as u64)
    }

    /// Whether the whole temporary snapshot file has been sent to the replica.
    pub(super) fn has_sent_file(&self) -> bool {
        matches!(self.phase, Phase::File { taken, len, .. } if taken == len) && self.is_drained()
    }

    // Input

    /// Parses received bytes and passes each message to `on_command` until it returns false.
    pub(super) fn on_received(
        &mut self,
        bytes: &[u8],
        now_ms: u64,
        mut on_command: impl FnMut(&mut Link, ReplicaCommand) -> bool,
    ) {
        self.active_ms = now_ms;
        self.input.extend_from_slice(bytes);
        let input = std::mem::take(&mut self.input);
        let mut at = 0;
        while at < input.len() {
            let (consumed, said) = match self.parser.parse(&input[at..], &LIMITS) {
                Ok(Parsed::Nothing { consumed }) => (consumed, ReplicaCommand::Alive),
                Ok(Parsed::Command { consumed }) => (consumed, classify(&self.parser.args(&input[at..]))),
                Ok(Parsed::Incomplete) if input.len() - at <= MAX_INPUT_BYTES => break,
                Ok(Parsed::Incomplete | Parsed::Large { .. }) => {
                    (0, ReplicaCommand::ProtocolError("command too long".into()))
                }
                Err(error) => (0, ReplicaCommand::ProtocolError(error.to_string())),
            };
            at += consumed;
            let over = matches!(said, ReplicaCommand::ProtocolError(_));
            if !on_command(self, said) || over {
                return;
            }
        }
        self.input = input;
        self.input.drain(..at);
    }
}

/// Classifies a replica's command.
fn classify(args: &Args<'_>) -> ReplicaCommand {
    if args.is(0, "sync") || args.is(0, "psync") {
        return ReplicaCommand::Nothing; // Redis also ignores these from an existing replica
    }
    let rogue =
        || ReplicaCommand::Unexpected(String::from_utf8_lossy(&args.get(0)[..args.get(0).len().min(64)]).into_owned());
    if !args.is(0, "replconf") || args.len() < 3 || args.len().is_multiple_of(2) {
        return rogue();
    }
    if args.is(1, "getack") {
        return ReplicaCommand::Nothing;
    }
    let offset = |i: usize| args.opt(i).and_then(parse_i64).and_then(|offset| u64::try_from(offset).ok());
    if args.is(1, "group-ack") {
        return offset(2).map_or(ReplicaCommand::Nothing, |offset| ReplicaCommand::GroupAck { offset });
    }
    if args.is(1, "repair-keys") {
        return ReplicaCommand::RepairKeys(args.get(2).to_vec());
    }
    if args.is(1, "repair-end") {
        return ReplicaCommand::RepairEnd { checksum: String::from_utf8_lossy(args.get(2)).parse().ok() };
    }
    if args.is(1, PAUSE_OPTION) {
        return ReplicaCommand::PauseStream;
    }
    if args.is(1, "group-verify") {
        return Report::parse(args.get(2)).map_or(ReplicaCommand::Nothing, ReplicaCommand::GroupVerify);
    }
    if !args.is(1, "ack") {
        return rogue();
    }
    let Some(acknowledged) = offset(2) else { return ReplicaCommand::Nothing };
    let fsynced = if args.len() > 4 && args.is(3, "fack") { offset(4) } else { None };
    ReplicaCommand::Ack { offset: acknowledged, fsynced }
}
