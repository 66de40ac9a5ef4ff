//! The two channels of a task that speaks Redis's protocol. [`crate::cluster::migration::redis`] describes it.
//!
//! Invariants
//! - An import runs no write of the main channel before the end of the snapshot.
//! - An import holds at most `client-output-buffer-limit replica` of such writes. Then it stops reading them.

use std::collections::VecDeque;

use super::Migrations;
use super::link::Link;
use super::task::{Import, Side, Task};
use crate::base::transit;
use crate::cluster::migration::redis::{self, Handshake};
use crate::cluster::migration::{Input, Phase, Subcommand};
use crate::config::Config;
use crate::control::replication::replica::stream::Stream;
use crate::shard::ShardIo;

/// The pause before an import asks a source again that has refused it.
const RETRY_MS: u64 = 200;
/// The interval of ACKs while an import waits for the source to pause or end its writes.
const ACK_INTERVAL_MS: u64 = 50;
/// The limit on an import's backlog if `client-output-buffer-limit replica` has no hard limit.
const DEFAULT_BACKLOG_BYTES: u64 = 256 << 20;

/// The source's view of the main channel.
#[derive(Default)]
pub(super) struct Progress {
    /// The number of bytes written to the link before offset 0.
    pub start: u64,
    /// The offset that the target has applied.
    acknowledged: Option<u64>,
}

/// The target's state of both channels.
#[derive(Default)]
pub(super) struct Channels {
    /// The handshake in progress. The one of the main channel ends before the snapshot channel is opened.
    handshake: Option<Handshake>,
    /// Whether the source has just refused the main channel's handshake.
    is_refused: bool,
    /// When the main channel is opened, if it is closed.
    connects_at_ms: u64,
    /// The input of the main channel that has not been passed to the parser.
    backlog: VecDeque<Vec<u8>>,
    backlog_bytes: usize,
    /// Whether the snapshot has ended, so that the parser reads the main channel.
    is_streaming: bool,
    /// The time and the offset of the last ACK that allowed a pause.
    acknowledged: (u64, u64),
}

impl Channels {
    pub(super) fn backlog_bytes(&self) -> usize {
        self.backlog_bytes
    }

    /// Passes the next piece of the main channel to the parser. Returns whether there was one.
    pub(super) fn refill(&mut self, stream: &mut Stream) -> bool {
        let Some(piece) = self.is_streaming.then(|| self.backlog.pop_front()).flatten() else { return false };
        self.backlog_bytes -= piece.len();
        stream.drain(|_| {});
        stream.feed(&piece);
        true
    }

    /// Switches the parser to the main channel, whose offsets start at 0.
    pub(super) fn end_snapshot(&mut self, stream: &mut Stream) {
        if !std::mem::replace(&mut self.is_streaming, true) {
            *stream = Stream::new(0, 0);
            stream.set_databases(1);
        }
    }

    fn hold(&mut self, data: &[u8]) {
        self.backlog_bytes += data.len();
        match self.backlog.back_mut() {
            // Merge small pieces, so that their overhead stays small.
            Some(last) if last.len() + data.len() <= 16 << 10 => last.extend_from_slice(data),
            _ => self.backlog.push_back(data.to_vec()),
        }
    }
}

impl Task {
    /// Handles input from a peer that speaks Redis's protocol.
    pub(super) fn receive_on_channel(&mut self, is_main: bool, data: &[u8], now_ms: u64) -> Result<(), String> {
        match &mut self.side {
            Side::Export(export) if is_main => {
                self.job.last_received_ms = now_ms;
                self.link.received.extend_from_slice(data);
                while let Some(command) = redis::take_command(&mut self.link.received)? {
                    let progress = &mut export.progress;
                    progress.acknowledged = progress.acknowledged.max(redis::acknowledged_offset(&command.args()));
                }
            }
            Side::Import(import) => {
                let Import { stream, channels, .. } = &mut **import;
                let link = if is_main { &mut self.link } else { &mut self.snapshot_link };
                let is_inviting = self.job.phase() == Phase::Inviting;
                // Writes on the main channel do not show that the snapshot makes progress.
                if !is_main || is_inviting || channels.is_streaming {
                    self.job.last_received_ms = now_ms;
                }
                let mut data = data;
                if let Some(handshake) = channels.handshake.as_mut().filter(|_| is_main == is_inviting) {
                    match handshake.read(data, &mut link.unsent) {
                        Ok(None) => return Ok(()),
                        Ok(Some(rest)) => data = rest,
                        Err(refusal) if is_main && self.job.retry_after(&refusal, now_ms) => {
                            (channels.is_refused, channels.connects_at_ms) = (true, now_ms + RETRY_MS);
                            return Ok(());
                        }
                        Err(refusal) => return Err(refusal),
                    }
                    channels.handshake = None;
                    let input = if is_main { Input::Established } else { Input::Received(Some(Subcommand::Ack)) };
                    self.job.handle(input, now_ms);
                }
                if is_main {
                    channels.hold(data);
                } else if !channels.is_streaming {
                    stream.feed(data);
                }
            }
            Side::Export(_) | Side::Invitation(_) | Side::Copied => {}
        }
        Ok(())
    }

    /// Sends the message of Redis's protocol that stands for `word`, if there is one.
    pub(super) fn send_on_channel(&mut self, word: Subcommand) {
        let phase = self.job.phase();
        let (link, message) = match (&mut self.side, word) {
            (Side::Import(import), Subcommand::Ack) if import.channels.is_streaming => {
                (&mut self.link, redis::ack(import.stream.offset(), false))
            }
            // STREAM-EOF was also the grant.
            (Side::Import(import), Subcommand::RequestFailover) => {
                import.word = Some(Subcommand::FailoverGranted);
                return;
            }
            (Side::Export(_), Subcommand::Ack) => match phase {
                Phase::Snapshotting => (&mut self.snapshot_link, redis::command(&["PING"])),
                Phase::Streaming | Phase::WaitingToPause => (&mut self.link, redis::command(&["PING"])),
                _ => return,
            },
            (_, Subcommand::SnapshotEof) => (&mut self.snapshot_link, redis::syncslots(&[word.name()])),
            (_, Subcommand::FailoverGranted) => (&mut self.link, redis::syncslots(&["STREAM-EOF"])),
            _ => return,
        };
        link.unsent.extend_from_slice(&message);
    }

    /// Turns the target's acknowledgements into its requests for the pause and for the slots.
    pub(super) fn follow_acknowledgements(&mut self, config: &Config, now_ms: u64) {
        let (Side::Export(export), false) = (&self.side, self.link.is_lost) else { return };
        let Progress { start, acknowledged } = export.progress;
        let lag = acknowledged.map(|offset| self.link.written().saturating_sub(start.saturating_add(offset)));
        let word = match (self.job.phase(), lag) {
            (Phase::Streaming, Some(lag)) if lag <= config.cluster_slot_migration_handoff_max_lag_bytes => {
                Subcommand::RequestPause
            }
            (Phase::Paused, Some(0)) => Subcommand::RequestFailover,
            _ => return,
        };
        self.job.handle(Input::Received(Some(word)), now_ms);
    }
}

impl Migrations {
    /// Opens a channel to the source of an import, at the address and with the secret that it has last announced.
    pub(super) fn open_channel(&mut self, io: &mut ShardIo, config: &Config, task: &mut Task, now_ms: u64) {
        let Task { job, link, snapshot_link, side: Side::Import(import), .. } = task else { return };
        let source = self.topology.nodes.iter().find(|node| node.id == job.source);
        let Some((node, secret)) = source.and_then(|node| Some((node, node.secret.as_ref()?))) else {
            return job.handle(Input::Fail("The source is no longer a Redis node".to_owned()), now_ms);
        };
        let mut opened = Link::connect(&mut self.links, io, node, config);
        if job.phase() == Phase::Inviting {
            import.channels.handshake = Some(Handshake::main(job, secret, &mut opened.unsent));
            *link = opened;
        } else {
            import.channels.handshake = Some(Handshake::snapshot(job, secret, &mut opened.unsent));
            *snapshot_link = opened;
        }
    }

    /// Does an import's work on its channels, after its commands have been passed to the shards.
    pub(super) fn drive_channels(&mut self, io: &mut ShardIo, config: &Config, task: &mut Task, now_ms: u64) {
        let Task { job, link, snapshot_link, side: Side::Import(import), .. } = task else { return };
        let Import { stream, channels, .. } = &mut **import;
        let offset = stream.offset();
        match job.phase() {
            Phase::Inviting => {
                if std::mem::take(&mut channels.is_refused) {
                    link.close(&mut self.links, io);
                } else if link.socket.is_none() && channels.connects_at_ms <= now_ms {
                    self.open_channel(io, config, task, now_ms);
                }
                return;
            }
            // A large command that is still arriving is not a backlog.
            Phase::CatchingUp
                if channels.backlog_bytes as u64 <= config.cluster_slot_migration_handoff_max_lag_bytes =>
            {
                job.handle(Input::Done, now_ms);
            }
            Phase::AwaitingPause => {
                let (at_ms, reported) = channels.acknowledged;
                let has_drained = offset != reported && stream.pending_bytes() + channels.backlog_bytes == 0;
                if (has_drained || now_ms - at_ms >= ACK_INTERVAL_MS) && link.unsent.is_empty() {
                    link.unsent = redis::ack(offset, true);
                    channels.acknowledged = (now_ms, offset);
                }
            }
            _ => {}
        }
        if channels.is_streaming {
            snapshot_link.close(&mut self.links, io);
        }
        let limit = Some(config.client_output_buffer_limit.replica.hard_bytes).filter(|limit| *limit > 0);
        let is_below_limit = (channels.backlog_bytes as u64) < limit.unwrap_or(DEFAULT_BACKLOG_BYTES);
        link.set_receiving(io, is_below_limit && transit::may_queue(channels.backlog_bytes));
    }
}
