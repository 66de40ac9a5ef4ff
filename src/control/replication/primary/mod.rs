//! The primary's side of replication: a state machine for all links to replicas, without sockets or a clock.
//!
//! Events go in with the time, and actions come out; [`io`] connects it to the executor. After the events of a tick,
//! one [`Primary::flush`] issues the sends.
//!
//! The timer pings replicas (`repl-ping-replica-period`), drops silent ones (`repl-timeout`), frees the backlog
//! (`repl-backlog-ttl`), and counts the replicas within `min-replicas-max-lag`.
//!
//! Invariants
//! - An accepted replica gets either the stream from its own offset, or a whole snapshot and the stream from its cut.
//!   There is never a gap.
//! - All replicas get the same stream bytes and offsets, except for commands that a replica lacks ([`screen`]).
//! - A slow replica uses memory up to its output buffer limit and is then disconnected ([`output_limit`]), unless a
//!   group needs it ([`majority`]).
//! - If this node is itself a replica, its replicas get the upstream primary's stream verbatim.
//!
//! Behaviour, names and texts follow Redis 7.2's replication.

mod absence;
mod copying_tools;
mod event;
mod failover;
mod framing;
mod full_sync;
pub(crate) mod io;
mod join;
mod link;
pub(crate) mod majority;
mod members;
mod output_limit;
mod pacing;
pub(in crate::control) mod repair;
mod saving;
mod screen;
mod spool;
#[cfg(test)]
mod tests;
mod turns;
mod verify;
mod wait;

use std::collections::BTreeMap;

use tracing::{info, warn};

pub(crate) use event::{Action, Event, LinkId, Reason, ReplicaHandshake, Settings};
use failover::{Failover, Successor};
use link::{Link, Phase, ReplicaCommand, Sources};
use wait::Waits;

use crate::commands::replication::FailoverRequest;
use crate::control::replication::frames::Encoder;
use crate::group::Epoch;
use crate::journal::log::LogBatch;
use crate::journal::stream::{Follower, Stream};
use crate::observe::replication::{BacklogStatus, Counters, ReplicaStatus};
use crate::resp::Out;
use crate::shard::control::WaitFor;
use crate::snapshot::SnapshotHeader;
use crate::snapshot::assembly::{Sink, Snapshot};

/// A ping in the stream.
const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

/// A request in the stream for an immediate acknowledgement.
const GETACK: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n";

/// The interval between keepalive newlines to waiting replicas.
const KEEP_ALIVE_MS: u64 = 1000;

/// This node's replication role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Primary,
    /// Becoming a replica, once all journal batches below `number` have been merged into the replication stream.
    Leaving {
        number: u64,
    },
    /// A replica; `up` is whether the link to its own primary is up.
    Replica {
        up: bool,
    },
}

pub(crate) struct Primary {
    settings: Settings,
    role: Role,
    stream: Stream,
    /// The registration of the slowest replica's read position with the stream, which keeps all later bytes in memory.
    replicas_follower: Option<Follower>,
    file_follower: Option<Follower>,
    absences: absence::Absences,
    majority: Option<majority::Majority>,
    links: BTreeMap<LinkId, Link>,
    snapshot: Option<Snapshot>,
    /// The consumer that writes the snapshot to a temporary file, if the snapshot is sent from one.
    spool_sink: Option<Sink>,
    /// The snapshot's header, kept until all journal batches that precede the snapshot have arrived.
    header: SnapshotHeader,
    next_snapshot: u64,
    start: turns::Start,
    waits: Waits,
    losses: screen::Losses,
    /// The highest offset at which a slot move has ended the stream of a copying tool.
    tools_stopped_at: Option<u64>,
    /// `repl-count-unverified`.
    counts_unverified: bool,
    /// Whether the next [`Primary::flush`] asks the replicas to acknowledge, with REPLCONF GETACK.
    wants_acks: bool,
    counters: Counters,
    writer_hold: output_limit::WriterHold,
    /// The further stream bytes for which the replicas have room.
    room_bytes: u64,
    /// The time since which there have been no replicas.
    no_replicas_since_ms: u64,
    pinged_ms: u64,
    kept_alive_ms: u64,
    /// The count last reported with [`Action::GoodReplicas`].
    good_replicas: usize,
    /// Whether the shards are in the process of turning their write logs off.
    is_log_turning_off: bool,
    /// The state of the snapshot that is being saved to `dump.rdb` or an AOF base file, if any.
    saving: saving::Saving,
    /// See [`Primary::fence`].
    pub is_fenced: bool,
    beside_save: saving::BesideSave,
    /// Whether a save goes before all full syncs but those that a group needs to take writes.
    pub save_goes_first: bool,
    /// Whether a restart would load the append-only file. Set by [`Primary::set_aof_synced_offset`].
    is_file_recoverable: bool,
    /// The offset up to which the stream may be sent to replicas.
    sendable: u64,
    /// Whether the node is shutting down. If so, no PING or GETACK is added to the replication stream.
    is_shutting_down: bool,
    /// Whether a failover of a cluster or a group has paused writes. If so, no PING or GETACK is added to the
    /// replication stream, so that a replica can reach its end.
    pub is_paused: bool,
    /// In a group: the epoch that the next promotion begins.
    pub next_epoch: Option<Epoch>,
    /// Whether the data may have writes that no stream shows. It is updated before a replica joins.
    may_have_local_writes: bool,
    /// The database that the stream from this node's own primary has selected. It is updated before a replica joins.
    upstream_database: u16,
    /// While this node catches up with its own primary: the offset at which it will have caught up.
    pub catch_up_offset: Option<u64>,
    failover: Failover,
    successor: Option<Successor>,
    encoder: Encoder,
    spare: Vec<Out>,
    actions: Vec<Action>,
}

impl Primary {
    /// Creates a primary without replicas, with replication ID `id`.
    pub(crate) fn new(id: String, settings: Settings, now_ms: u64) -> Primary {
        Primary {
            stream: Stream::new(id, settings.backlog_bytes),
            settings,
            role: Role::Primary,
            replicas_follower: None,
            file_follower: None,
            absences: absence::Absences::default(),
            majority: None,
            links: BTreeMap::new(),
            snapshot: None,
            spool_sink: None,
            header: SnapshotHeader::default(),
            next_snapshot: 1,
            start: turns::Start::default(),
            waits: Waits::default(),
            losses: screen::Losses::default(),
            tools_stopped_at: None,
            counts_unverified: false,
            wants_acks: false,
            counters: Counters::default(),
            writer_hold: Default::default(),
            room_bytes: u64::MAX,
            no_replicas_since_ms: now_ms,
            pinged_ms: now_ms,
            kept_alive_ms: now_ms,
            good_replicas: 0,
            is_log_turning_off: false,
            saving: saving::Saving::default(),
            is_fenced: false,
            beside_save: Default::default(),
            save_goes_first: false,
            is_file_recoverable: false,
            sendable: u64::MAX,
            is_shutting_down: false,
            is_paused: false,
            next_epoch: None,
            may_have_local_writes: false,
            upstream_database: 0,
            catch_up_offset: None,
            failover: Failover::None,
            successor: None,
            encoder: Encoder::default(),
            spare: Vec::new(),
            actions: Vec::new(),
        }
    }

    /// Applies changed settings.
    pub(crate) fn set_settings(&mut self, settings: Settings, now_ms: u64) {
        self.stream.set_backlog_bytes(settings.backlog_bytes);
        self.settings = settings;
        // A new `min-replicas-max-lag` must apply to the very next write.
        self.report_good_replicas(now_ms);
    }

    /// Returns the pending actions. Call it after each [`Primary::handle`] and [`Primary::flush`].
    pub(crate) fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// Keeps the buffer of a completed send for reuse.
    pub(crate) fn recycle(&mut self, mut out: Out) {
        const MAX_SPARE_BUFFERS: usize = 16;
        const MAX_SPARE_BUFFER_BYTES: usize = 1 << 20;
        if self.spare.len() < MAX_SPARE_BUFFERS && out.buf.capacity() <= MAX_SPARE_BUFFER_BYTES {
            out.clear();
            self.spare.push(out);
        }
    }

    pub(crate) fn stream(&self) -> &Stream {
        &self.stream
    }

    pub(crate) fn counters(&self) -> Counters {
        Counters { framed_output: self.encoder.sent(), ..self.counters }
    }

    pub(crate) fn backlog_status(&self) -> Option<BacklogStatus> {
        self.stream.backlog().map(|backlog| BacklogStatus {
            bytes: backlog.memory(),
            first_offset: backlog.start() + 1,
            length: backlog.histlen(),
        })
    }

    pub(crate) fn replicas(&self, now_ms: u64, steady_ms: u64) -> Vec<ReplicaStatus> {
        let end = self.stream.offset();
        self.links
            .values()
            .filter(|link| link.phase != Phase::Leaving)
            .map(|link| ReplicaStatus {
                transfer: self.transfer_to(link, now_ms),
                ..link.status(end, now_ms, steady_ms)
            })
            .collect()
    }

    /// Returns the memory held for lagging replicas beyond the configured backlog size.
    pub(crate) fn replicas_bytes(&self) -> usize {
        self.stream.bytes().map_or(0, |backlog| backlog.memory().saturating_sub(backlog.size() as usize))
    }

    /// CLIENT KILL: closes a link and returns whether it existed.
    pub(crate) fn kill(&mut self, id: LinkId, now_ms: u64) -> bool {
        let there = self.links.contains_key(&id);
        self.close(id, Reason::Killed, now_ms);
        there
    }

    /// Handles one event.
    pub(crate) fn handle(&mut self, event: Event<'_>, now_ms: u64) {
        match event {
            Event::Joined { link, handshake } => self.join(link, *handshake, now_ms),
            Event::Received { link, bytes } => self.on_received(link, bytes, now_ms),
            Event::Sent { link, bytes } => self.on_sent(link, bytes, now_ms),
            Event::Closed { link } => self.on_link_closed(link, now_ms),
            Event::Commands { link, answer } => self.on_commands(link, answer.as_deref()),
            Event::Log(batch) => self.log(batch, now_ms),
            Event::Stream(bytes) => self.stream.append(bytes),
            Event::StreamBlock(bytes) => self.stream.append_owned(bytes),
            Event::StreamValue(bytes) => self.stream.append_borrowed(bytes),
            Event::Cut { snapshot, at, header } => self.on_snapshot_cut(snapshot, at, header, now_ms),
            Event::Chunk(chunk) => self.on_snapshot_chunk(*chunk, now_ms),
            Event::SnapshotOver { snapshot, error } => self.on_snapshot_aborted(snapshot, error, now_ms),
            Event::SpoolWritten { spool, result } => self.on_spool_written(spool, result, now_ms),
            Event::SpoolRead { spool, link, result } => self.on_spool_read(spool, link, result, now_ms),
            Event::LogIsOff => {
                self.is_log_turning_off = false;
                self.start_snapshot(now_ms);
            }
            Event::Wait { who, replicas, place, target, deadline_ms } => {
                self.wait(who, replicas, place, target, deadline_ms, now_ms);
            }
            Event::WaitOver { who } => self.waits.remove(who),
            Event::Demoted { number } => self.demote(number, now_ms),
            Event::Promoted => self.on_promoted(now_ms),
            Event::Upstream { up } => self.set_upstream_state(up),
            Event::NewHistory { id, offset } => {
                self.drop_all(Reason::Resync, now_ms);
                self.absences.clear();
                self.stream.adopt(id, offset);
            }
            Event::Continued { id, offset } => {
                if self.stream.follow(&id, offset) {
                    self.absences.forget_replicas();
                    // The replication ID has changed. Disconnect the replicas, which learn the new ID when they
                    // reconnect with a partial resync.
                    self.drop_all(Reason::Resync, now_ms);
                }
            }
            Event::WritesPaused { number } => self.on_writes_paused(number, now_ms),
            Event::FailoverAnswered { accepted } => self.on_failover_answered(accepted),
            Event::Tick => self.tick(now_ms),
        }
    }

    /// Requests the sends of all pending output to replicas. Call it after the events of a tick.
    pub(crate) fn flush(&mut self, now_ms: u64) {
        if self.may_add_to_stream() && std::mem::take(&mut self.wants_acks) {
            self.stream.append(GETACK);
        }
        let merged = self.stream.take_merged();
        if merged > 0 {
            self.actions.push(Action::Merged { bytes: merged });
        }
        self.note_catching_up();
        self.check_output_limits(now_ms);
        self.send_all();
        self.stop_tools(now_ms);
        self.ask_for_commands(now_ms);
        let needed = self
            .links
            .values()
            .flat_map(|link| [link.position, link.repair.as_ref().map(|repair| repair.offset())])
            .flatten();
        let needed = needed.chain(self.reserved_offset(now_ms)).min();
        self.stream.update_follower(&mut self.replicas_follower, needed);
        self.stream.trim();
    }

    fn send_all(&mut self) {
        self.encoder.begin_round(self.links.len());
        let mut sources = Sources {
            lag_bytes: framing::LAG_BYTES.min(self.hard_limit_bytes() / 8),
            stream: &self.stream,
            sendable: self.sendable,
            snapshot: self.snapshot.as_ref(),
            encoder: &mut self.encoder,
            compresses: self.settings.compresses,
        };
        let mut out = self.spare.pop().unwrap_or_default();
        for link in self.links.values_mut() {
            if std::mem::take(&mut link.is_held) {
                continue;
            }
            link.take(&mut sources, &mut out);
            if !out.is_empty() {
                let next = self.spare.pop().unwrap_or_default();
                self.actions.push(Action::Send { link: link.id, out: std::mem::replace(&mut out, next) });
            }
            if let Phase::File { spool, .. } = link.phase
                && let Some((offset, len)) = link.next_file_read()
            {
                self.actions.push(Action::SpoolRead { spool, link: link.id, offset, len });
            }
        }
        self.spare.push(out);
        let unsent = self.links.values().filter_map(|link| link.position).min();
        self.encoder.drop_packed(unsent.unwrap_or(u64::MAX), self.stream.offset());
    }

    /// Returns whether a replica would use the batches that shards compress.
    pub(crate) fn wants_packed(&self) -> bool {
        !self.links.is_empty() && self.encoder.wants_packed(self.stream.offset())
    }

    /// Applies `repl-count-unverified`, also to the clients that are waiting.
    pub(crate) fn set_counts_unverified(&mut self, counts: bool) {
        self.counts_unverified = counts;
        self.links
            .values_mut()
            .flat_map(|link| &mut link.screen)
            .for_each(|screen| screen.set_counts_unverified(counts));
        self.answer_waits();
    }

    fn ask_for_commands(&mut self, now_ms: u64) {
        for link in self.links.values_mut() {
            if link.screen.as_mut().is_some_and(|screen| screen.take_question(now_ms)) {
                match (link.ip(), link.handshake.capabilities.listening_port) {
                    (Some(host), port @ 1..) => {
                        self.actions.push(Action::AskCommands { link: link.id, address: (host, port) })
                    }
                    _ => link.screen.iter_mut().for_each(|screen| screen.on_answer(None)),
                }
            }
        }
    }

    fn on_commands(&mut self, id: LinkId, answer: Option<&screen::inquiry::Answer>) {
        // If several replicas announce one address, any of them may have answered.
        let name = self.display(id);
        let is_unique = self.links.values().filter(|link| link.display() == name).count() == 1;
        let history = self.stream.history().id();
        let commands = answer.filter(|_| is_unique).and_then(|answer| answer.commands_if_following(history));
        if let Some(screen) = self.links.get_mut(&id).and_then(|link| link.screen.as_mut()) {
            screen.on_answer(commands);
            self.answer_waits();
        }
    }

    // The stream

    fn log(&mut self, batch: Box<LogBatch>, now_ms: u64) {
        let before = self.stream.offset();
        let cut = self.stream.push(batch);
        self.encoder.add_packed(self.stream.take_packed());
        self.note_batch(self.stream.offset() - before);
        if let Some(offset) = cut {
            if self.saving.awaits_cut() {
                self.actions.push(Action::SavedAt { offset });
            } else {
                self.begin_snapshot(offset, 0, now_ms);
            }
        }
        if self.resolve_waits() {
            // After an empty batch, no further sync or acknowledgement may come.
            self.answer_waits();
        }
        self.finish_demotion();
    }

    /// Whether a client, a change of role or a shutdown may be waiting for the next journal batch.
    pub(crate) fn awaits_writes(&self) -> bool {
        !self.is_primary() || self.stands_still() || !self.waits.is_empty()
    }

    pub(crate) fn is_primary(&self) -> bool {
        self.role == Role::Primary
    }

    fn demote(&mut self, number: u64, now_ms: u64) {
        self.role = Role::Leaving { number };
        // This node's data may be replaced by its new primary's, so replicas that are still syncing must retry later.
        self.close_syncing_links(now_ms);
        for who in self.waits.clear() {
            self.actions.push(Action::Answer { who, acknowledged: None });
        }
        self.finish_demotion();
    }

    fn finish_demotion(&mut self) {
        if let Role::Leaving { number } = self.role
            && self.stream.next_number() >= number
        {
            self.role = Role::Replica { up: false };
            self.actions.push(Action::Demoted);
        }
    }

    fn on_promoted(&mut self, now_ms: u64) {
        if !self.is_primary() && self.next_epoch.is_none() {
            self.reserve_for_former_peers(now_ms);
        }
        self.role = Role::Primary;
        match self.next_epoch.take() {
            Some(epoch) => self.begin_epoch(epoch),
            None => self.stream.promote(),
        }
        let history = self.stream.history();
        if let Some((second, valid_to)) = history.second() {
            info!(
                "Setting secondary replication ID to {second}, valid up to offset: {valid_to}. New replication ID is {}",
                history.id()
            );
        }
        self.drop_all(Reason::Resync, now_ms);
        self.no_replicas_since_ms = now_ms;
        if let Some((link, mut handshake)) = self.successor.take() {
            // This node is now the primary. Admit the former primary as an ordinary replica, by replaying its PSYNC
            // without the FAILOVER argument.
            handshake.request = handshake.request.args().iter_from(0).take(3).collect();
            self.join(link, handshake, now_ms);
        }
    }

    fn set_upstream_state(&mut self, up: bool) {
        if let Role::Replica { up: was } = &mut self.role {
            *was = up;
        }
    }

    // Links

    fn on_received(&mut self, id: LinkId, bytes: &[u8], now_ms: u64) {
        let Some(mut link) = self.links.remove(&id) else { return };
        let mut bad = None;
        link.on_received(bytes, now_ms, |link, said| match said {
            ReplicaCommand::Alive => {
                link.ack_ms = now_ms;
                true
            }
            ReplicaCommand::Nothing => true,
            ReplicaCommand::PauseStream => {
                link.pause_stream();
                true
            }
            ReplicaCommand::GroupAck { offset } => {
                (link.group_ack, link.group_ack_ms) = (offset, now_ms);
                true
            }
            ReplicaCommand::Ack { offset, fsynced } => {
                link.ack = link.ack.max(Some(offset));
                link.fsynced = link.fsynced.max(fsynced);
                link.ack_ms = now_ms;
                if link.phase == Phase::Loading {
                    link.phase = Phase::Online;
                }
                true
            }
            ReplicaCommand::RepairKeys(block) => {
                link.repair.iter_mut().for_each(|repair| repair.on_names(&block, now_ms));
                true
            }
            ReplicaCommand::RepairEnd { checksum } => {
                link.repair.iter_mut().for_each(|repair| repair.on_end_of_names(checksum));
                true
            }
            ReplicaCommand::GroupVerify(report) => {
                link.verify_report = Some(report);
                true
            }
            ReplicaCommand::Unexpected(command) => {
                bad = Some(format!("Replica generated a reply to command '{command}'"));
                false
            }
            ReplicaCommand::ProtocolError(error) => {
                bad = Some(format!("Protocol error from replica: {error}"));
                false
            }
        });
        self.links.insert(id, link);
        if let Some(what) = bad {
            warn!("{what}, disconnecting it: {}", self.display(id));
            self.close(id, Reason::Protocol, now_ms);
        }
        self.answer_waits();
    }

    fn on_sent(&mut self, id: LinkId, bytes: usize, now_ms: u64) {
        let Some(link) = self.links.get_mut(&id) else { return };
        link.on_sent(bytes, now_ms);
        self.counters.output_bytes += bytes as u64;
        match link.phase {
            Phase::Snapshot { .. } => self.on_snapshot_bytes_sent(now_ms),
            Phase::File { .. } if link.has_sent_file() => self.on_spool_file_sent(id, now_ms),
            Phase::Leaving if link.is_drained() => self.close(id, Reason::Done, now_ms),
            _ => {}
        }
    }

    /// Returns a link's name for log lines.
    pub(crate) fn display(&self, id: LinkId) -> String {
        self.links.get(&id).map_or_else(|| format!("client id #{id}"), Link::display)
    }

    /// Closes a link from this side.
    pub(in crate::control) fn close(&mut self, id: LinkId, reason: Reason, now_ms: u64) {
        if self.links.contains_key(&id) {
            self.actions.push(Action::Close { link: id, reason });
            self.on_link_closed(id, now_ms);
        }
    }

    /// Cleans up after a link has closed.
    fn on_link_closed(&mut self, id: LinkId, now_ms: u64) {
        self.successor.take_if(|(successor, _)| *successor == id);
        let Some(link) = self.links.remove(&id) else { return };
        self.reserve_for_replica(&link, now_ms);
        if let Some(screen) = &link.screen {
            self.losses.remember(screen);
        }
        if self.links.is_empty() {
            self.stream.update_follower(&mut self.replicas_follower, None);
            self.no_replicas_since_ms = now_ms;
        }
        if let Phase::File { spool, .. } = link.phase {
            self.close_spool_if_unused(spool);
        }
        self.on_snapshot_reader_closed(now_ms);
        self.report_good_replicas(now_ms);
        // A wait for all replicas may be satisfied by the remaining ones.
        self.answer_waits();
    }

    fn drop_all(&mut self, reason: Reason, now_ms: u64) {
        for id in self.links.keys().copied().collect::<Vec<_>>() {
            self.close(id, reason.clone(), now_ms);
        }
    }

    /// Closes the links that are not online yet.
    fn close_syncing_links(&mut self, now_ms: u64) {
        let apart = self.links.values().filter(|link| !link.is_online()).map(|link| link.id);
        for id in apart.collect::<Vec<_>>() {
            self.close(id, Reason::Resync, now_ms);
        }
    }

    // Time

    fn tick(&mut self, now_ms: u64) {
        self.close_timed_out(now_ms);
        self.displace_readers(now_ms);
        self.unblock_full_syncs(now_ms);
        if self.may_add_to_stream() && now_ms - self.pinged_ms >= self.settings.ping_period_s * 1000 {
            self.pinged_ms = now_ms;
            self.stream.append(PING);
        }
        if now_ms - self.kept_alive_ms >= KEEP_ALIVE_MS {
            self.kept_alive_ms = now_ms;
            self.keep_alive();
        }
        self.advance_failover(now_ms);
        self.free_backlog(now_ms);
        self.start_snapshot(now_ms);
        self.expire_waits(now_ms);
        self.report_good_replicas(now_ms);
    }

    /// Whether PING and GETACK may be appended. During a failover they would move the offset that a replica must reach.
    fn may_add_to_stream(&self) -> bool {
        self.is_primary() && !self.stands_still() && !self.links.is_empty()
    }

    /// Whether a failover or a shutdown is bringing the stream to an end.
    fn stands_still(&self) -> bool {
        self.failover != Failover::None || self.is_paused || self.is_shutting_down
    }

    /// Sends keepalive newlines to waiting replicas. Online replicas get none, because every byte counts towards their
    /// offset.
    fn keep_alive(&mut self) {
        for link in self.links.values_mut() {
            if matches!(link.phase, Phase::Waiting { .. } | Phase::AwaitingSnapshot) {
                link.keep_alive();
            }
        }
    }

    fn close_timed_out(&mut self, now_ms: u64) {
        let timeout_ms = self.settings.timeout_s * 1000;
        let mut late = Vec::new();
        for link in self.links.values() {
            let what = match link.phase {
                Phase::Online | Phase::Loading if !link.uses_sync && now_ms - link.ack_ms > timeout_ms => {
                    "streaming sync"
                }
                Phase::Snapshot { .. } | Phase::File { .. }
                    if link.is_sending() && now_ms - link.progress_ms > timeout_ms =>
                {
                    "full sync"
                }
                _ => continue,
            };
            late.push((link.id, what));
        }
        for (id, what) in late {
            warn!("Disconnecting timedout replica ({what}): {}", self.display(id));
            self.close(id, Reason::TimedOut, now_ms);
        }
    }

    fn free_backlog(&mut self, now_ms: u64) {
        let ttl_s = self.settings.backlog_ttl_s;
        let idle = self.is_primary() && self.links.is_empty() && self.snapshot.is_none();
        if !idle
            || ttl_s == 0
            || self.stream.is_followed()
            || self.stream.backlog().is_none()
            || now_ms - self.no_replicas_since_ms <= ttl_s * 1000
        {
            return;
        }
        self.stream.free();
        self.is_log_turning_off = true;
        self.actions.push(Action::TurnLogOff);
        info!("Replication backlog freed after {ttl_s} seconds without connected replicas.");
    }

    fn report_good_replicas(&mut self, now_ms: u64) {
        let max_lag_s = self.settings.min_replicas_max_lag_s;
        let good = self.links.values().filter(|link| link.is_online() && link.lag_s(now_ms) <= max_lag_s).count();
        if good != self.good_replicas {
            self.good_replicas = good;
            self.actions.push(Action::GoodReplicas(good));
        }
    }
}
