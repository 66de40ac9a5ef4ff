//! Drives [`Inbound`] on the control executor: passes its output to the link and the stream, and runs its file jobs.

use std::io;
use std::sync::Arc;

use tracing::{info, warn};

use super::file::BlockFile;
use super::{Inbound, lots};
use crate::base::cgroup;
use crate::base::swarm::threshold;
use crate::base::transit::Headroom;
use crate::config::Config;
use crate::control::ControlExecutor;
use crate::control::replication::frames::Damage;
use crate::control::replication::primary::Event as PrimaryEvent;
use crate::control::replication::replica::apply::Section;
use crate::control::replication::replica::io::{RECEIVE_BYTES, ReplicaSide};
use crate::control::replication::replica::link::{Event, Link};
use crate::control::replication::replica::stream::{self, Stream};
use crate::control::replication::replica::waves;
use crate::observe::replication::{FramedBytes, Status};
use crate::runtime::Signal;
use crate::runtime::limits::MAILBOX_MESSAGES;
use crate::shard::control::ControlRequest;
use crate::shard::{Message, ShardIo, send_to_control};
use crate::slots::SLOTS;

/// The held stream may take this fraction of the memory, which is half of the least headroom. The current headroom is no
/// measure: the snapshot is about to fill it, and the disk may have no room for the stream then.
pub const MEMORY_DIVISOR: usize = 32;
/// The most stream bytes that are decoded in one step, so that the executor's other work continues.
const MAX_BYTES_PER_STEP: usize = 1 << 20;
/// A role change gives up the held stream if none of it could be applied for this long, as with a stuck disk.
pub const MAX_STALL_MS: u64 = 3000;
/// Frames are dealt while the socket has this much more. It exceeds a TLS record, so the next receive cannot wait.
const MIN_UNREAD_BYTES: usize = 32 << 10;
/// Lots go to the owners of slots that are this far apart. The golden ratio spreads them evenly.
const DEALING_STRIDE: u16 = 10_125;

/// The frames from the current primary, and the totals of all connections.
#[derive(Default)]
pub(in crate::control) struct FramedInput {
    /// `None` unless the primary has accepted frames.
    inbound: Option<Inbound>,
    /// Why the connection has ended. The link is notified after the held stream has been applied.
    ended: Option<String>,
    /// Whether the last attempt to decode the stream found no frame.
    is_dry: bool,
    /// While a role change waits: the held bytes, and since when their number has not changed.
    stall: Option<(u64, u64)>,
    file: BlockFile,
    /// The slot whose owner got the last lot.
    dealt_slot: u16,
    received: FramedBytes,
    damaged_frames: u64,
    peak_bytes: u64,
}

impl FramedInput {
    pub(in crate::control) fn is_on(&self) -> bool {
        self.inbound.is_some()
    }

    /// Starts reading frames. `early` has the bytes after the primary's acceptance.
    pub(in crate::control) fn start(&mut self, early: &[u8]) {
        self.inbound.insert(Inbound::default()).feed(early);
    }

    /// Discards everything that the connection has delivered.
    pub(in crate::control) fn stop(&mut self) {
        self.received += self.inbound.take().map(|inbound| inbound.received).unwrap_or_default();
        (self.ended, self.stall) = (None, None);
        self.file.close();
    }

    pub(in crate::control) fn held_bytes(&self) -> u64 {
        self.inbound.as_ref().map_or(0, Inbound::held_bytes)
    }

    /// Returns the offset at which the held stream ends.
    pub(in crate::control) fn held_to(&self) -> Option<u64> {
        Some(self.inbound.as_ref()?.reader.stream_position())
    }

    /// Whether frames of the stream may be ready without further input.
    pub(in crate::control) fn has_work(&self) -> bool {
        self.is_on() && !self.is_dry
    }

    /// Lends out a buffer for [`RECEIVE_BYTES`], if there is room for them.
    pub(in crate::control) fn lend(&mut self, awaits_snapshot: bool) -> Option<Vec<u8>> {
        Some(self.inbound.as_mut().filter(|inbound| inbound.has_room(awaits_snapshot))?.reader.lend(RECEIVE_BYTES))
    }

    pub(in crate::control) fn put_back(&mut self, buffer: Vec<u8>) {
        if let Some(inbound) = &mut self.inbound {
            inbound.put_back(buffer);
            self.is_dry = false;
        }
    }

    /// Ends the input, but keeps the held stream.
    pub(in crate::control) fn end(&mut self, reason: String) {
        self.inbound.iter_mut().for_each(|inbound| (inbound.reader, inbound.lots) = Default::default());
        self.ended = Some(reason);
    }

    /// Ends the input for a role change. Returns whether the change must wait for the held stream.
    pub(in crate::control) fn drain(&mut self, now_ms: u64) -> bool {
        let bytes = self.held_bytes();
        if bytes > 0 && self.ended.is_none() {
            self.end("the role changes".to_owned());
        }
        self.stall.take_if(|(before, _)| *before != bytes);
        self.ended.is_some() && now_ms - self.stall.get_or_insert((bytes, now_ms)).1 < MAX_STALL_MS
    }

    /// Runs one read. Damage ends the input, and counts as nothing read.
    fn read<T: Default>(&mut self, read: impl FnOnce(&mut Inbound) -> Result<T, Damage>) -> T {
        let result = self.inbound.as_mut().map_or_else(|| Ok(T::default()), read);
        result.unwrap_or_else(|damage| {
            warn!("Closing the link to the MASTER: {damage}. Nothing of that frame is applied.");
            self.damaged_frames += 1;
            self.end(damage.to_string());
            T::default()
        })
    }

    /// Decodes about one receive of the stream, and returns its length.
    fn decode_into(&mut self, stream: &mut Stream) -> usize {
        let mut bytes = 0;
        while bytes < stream::RECEIVE_BYTES
            && let Some(len) = self.read(|inbound| inbound.read_stream(|plain| deliver(stream, plain)))
        {
            bytes += len;
        }
        bytes
    }

    /// Applies the limits to the held stream, and moves its blocks to and from the file.
    fn run_file_jobs(&mut self, config: &Config, signal: impl FnOnce() -> io::Result<Arc<Signal>>) {
        let Some(inbound) = self.inbound.as_mut().filter(|inbound| inbound.held.is_some()) else {
            return self.file.close();
        };
        let limit_bytes = Some(config.replica_full_sync_buffer_limit).filter(|bytes| *bytes > 0);
        inbound.set_limits(cgroup::available_bytes() as usize / MEMORY_DIVISOR, limit_bytes);
        let Some(held) = &mut inbound.held else { return };
        match self.file.serve(&mut held.buffer, signal) {
            Ok(has_progressed) => self.is_dry &= !has_progressed,
            Err(error) => {
                warn!("The temporary file with the writes made during the full sync cannot be read: {error}");
                inbound.held = None;
                self.end(error.to_string());
            }
        }
    }

    pub(in crate::control) fn describe(&self, status: &mut Status) {
        status.counters.framed_input += self.received;
        self.inbound.iter().for_each(|inbound| status.counters.framed_input += inbound.received);
        status.counters.damaged_frames += self.damaged_frames;
        (status.sync_buffer_bytes, status.sync_buffer_peak_bytes) = (self.held_bytes(), self.peak_bytes);
    }
}

impl ControlExecutor {
    /// Processes the primary's frames as far as possible. It runs after each receive, and once per tick.
    pub(in crate::control) fn pump_frames(&mut self, io: &mut ShardIo) {
        if !self.replica.framed.is_on() {
            return;
        }
        self.separate_frames(io);
        self.apply_frames(io);
        let awaits_snapshot = self.replica.link.as_ref().is_some_and(Link::takes_input);
        let is_applying = self.replica.is_streaming() && self.replica.has_pending_units();
        let framed = &mut self.replica.framed;
        framed.run_file_jobs(&self.env.config, || self.replica.spool_signal.get(io));
        if let Some(reason) = framed.ended.clone() {
            if awaits_snapshot || framed.held_bytes() == 0 && !is_applying {
                framed.stop();
                self.try_finish_closing_link(io);
                return self.drive_link(io, Event::Ended(Some(&reason)));
            }
            self.replica.hang_up(io);
            self.try_finish_closing_link(io);
        } else if awaits_snapshot && framed.inbound.as_mut().is_some_and(Inbound::take_pause_request) {
            info!(
                "Replication buffer limit has been reached, stopped buffering replication stream. Further accumulation may occur on master side."
            );
            self.drive_link(io, Event::BufferFull);
        }
        self.replica.receive(io);
    }

    /// Passes the replies and the snapshot to the link, and holds the stream that cannot be applied yet.
    fn separate_frames(&mut self, io: &mut ShardIo) {
        while let Some(link) = &self.replica.link
            && (!link.is_streaming() || self.replica.framed.held_bytes() > 0)
        {
            let (framed, input) = (&mut self.replica.framed, link.takes_input().then_some(&mut self.replica.input));
            let has_input = framed.read(|inbound| inbound.read_sync(input));
            framed.peak_bytes = framed.peak_bytes.max(framed.held_bytes());
            if !has_input {
                return;
            }
            let input = std::mem::take(&mut self.replica.input);
            self.take_input(io, input);
            self.choose_sync_destination(io);
        }
    }

    /// Decodes and applies the stream until the shards are busy.
    fn apply_frames(&mut self, io: &mut ShardIo) {
        let mut step_bytes = 0;
        while step_bytes < MAX_BYTES_PER_STEP && self.replica.is_streaming() && !self.replica.has_pending_units() {
            self.replica.deal_frames(io);
            let bytes = match self.replica.framed.inbound.as_mut().and_then(Inbound::next_section) {
                Some(section) => self.add_section(io, section),
                None => self.replica.framed.decode_into(&mut self.replica.stream),
            };
            self.replica.framed.is_dry = bytes == 0;
            if bytes == 0 {
                // This frees the memory of a large command now, instead of at the next frame.
                return self.replica.stream.feed(&[]);
            }
            step_bytes += bytes;
            self.apply_stream(io);
        }
    }

    /// Passes a section to the applier and the backlog, or else to the parser. Returns its length.
    fn add_section(&mut self, io: &mut ShardIo, Section { text, precut }: Section) -> usize {
        let (precut, replica) = (precut.filter(|_| !self.must_hold_stream()), &mut self.replica);
        replica.applier.conditions = waves::conditions(&self.env);
        match precut.and_then(|precut| replica.applier.adopt(&mut replica.stream, precut)) {
            Some(blocks) => {
                blocks.into_iter().for_each(|block| self.drive_primary(io, PrimaryEvent::StreamBlock(block)))
            }
            None => deliver(&mut replica.stream, &text),
        }
        text.len()
    }
}

impl ReplicaSide {
    /// Sends the received frames to the shards, if both they and more input wait for this executor.
    fn deal_frames(&mut self, io: &mut ShardIo) {
        let is_behind = self.framed.inbound.as_ref().is_some_and(Inbound::may_deal)
            && self.applier.has_underfed_shards()
            && self.unread_bytes(io) >= threshold!(MIN_UNREAD_BYTES)
            && lots::fit_into(Headroom::now());
        while is_behind && let Some(job) = self.framed.inbound.as_mut().and_then(Inbound::deal) {
            self.framed.dealt_slot = (self.framed.dealt_slot + DEALING_STRIDE) % SLOTS;
            let cutter = self.applier.precutter(&self.stream);
            let prepare = Message::Question(Box::new(move |_, io| {
                if job.run(cutter) {
                    send_to_control(io, ControlRequest::LotPrepared);
                }
            }));
            // A stuck shard must not collect jobs. The lot of a dropped job returns.
            let shard = self.applier.slots().shard_of(self.framed.dealt_slot);
            if io.untaken(shard) < MAILBOX_MESSAGES {
                io.post(shard, prepare);
            }
        }
    }
}

/// Adds `bytes` to the stream as a receive would, so that a large value is allocated only once.
fn deliver(stream: &mut Stream, mut bytes: &[u8]) {
    while !bytes.is_empty() {
        let (mut buffer, max) = stream.lend();
        let (now, rest) = bytes.split_at(bytes.len().min(max).min(buffer.capacity() - buffer.len()));
        buffer.extend_from_slice(now);
        stream.put_back(buffer);
        bytes = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::replication::frames::tests::framed;

    #[test]
    fn a_role_change_waits_only_while_the_held_stream_shrinks() {
        let mut input = FramedInput::default();
        assert!(!input.drain(0));
        input.start(&framed(&[vec![1], vec![2]]).concat());
        input.read(|inbound| inbound.read_sync(None));
        assert!(input.drain(0));
        input.read(|inbound| inbound.read_stream(|_| {}));
        assert_eq!([1, 2].map(|stalls| input.drain(stalls * MAX_STALL_MS)), [true, false]);
    }
}
