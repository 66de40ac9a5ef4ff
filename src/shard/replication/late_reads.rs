//! Read ordering on a replica: a client's read sees every write that reached the node before it.
//!
//! With single-threaded servers, a client that writes to a primary and then reads from its replica sees the write. Here
//! the control executor receives the stream, and may still be waking up when the read arrives. A shard woken by a read
//! therefore checks whether the control executor has pending input. If so, reads wait until that input has been passed
//! on.
//!
//! A shard that receives several reads per tick skips the check, since they would wait for the stream constantly.

use std::sync::atomic::Ordering;

use crate::runtime::{self, REPLICATION, SocketId};
use crate::session::client::{Client, PauseReason};
use crate::shard::control::Control;
use crate::shard::{Shard, ShardIo, send_to_control};

#[derive(Default)]
pub struct LateReads {
    /// The executor's park count at the last check.
    sleeps: u64,
    /// Number of reads in this tick.
    reads_this_tick: usize,
    /// Whether the next read must check the stream, or wait with the reads that did.
    due: bool,
    /// Clients waiting for the outstanding answer.
    waiting: Vec<SocketId>,
    /// Whether the request was sent in this tick, and so covers all reads of this tick.
    asked_now: bool,
    /// Clients whose reads arrived after the request, possibly after newer writes. They wait for the next answer.
    later: Vec<SocketId>,
}

impl Shard {
    /// Suspends the check while waiting clients resume at the start of a tick: a busy stream always has more input, so
    /// they must not check again. Returns whether new reads in this tick must check.
    pub(in crate::shard) fn suspend_stream_check(&mut self, io: &ShardIo) -> bool {
        let is_replica = self.env.role.is_replica();
        let reads = &mut self.replication.late_reads;
        (reads.due, reads.asked_now) = (false, false);
        let slept = std::mem::replace(&mut reads.sleeps, io.counters.parks) != io.counters.parks;
        let is_busy = reads.reads_this_tick > 1 && !slept;
        is_replica && (!is_busy || !reads.waiting.is_empty())
    }

    /// Sets whether the new reads of this tick must check the stream.
    pub(in crate::shard) fn set_stream_check(&mut self, due: bool) {
        (self.replication.late_reads.due, self.replication.late_reads.reads_this_tick) = (due, 0);
    }

    /// Parks the client and returns true if its read must wait for stream input that has already arrived.
    pub(in crate::shard) fn waits_for_stream(&mut self, io: &mut ShardIo, client: &mut Client) -> bool {
        self.replication.late_reads.reads_this_tick += 1;
        if !self.replication.late_reads.due || client.session.modes.from_primary {
            return false;
        }
        if self.replication.late_reads.waiting.is_empty() {
            let fd = self.env.shared.upstream_fd.load(Ordering::Relaxed);
            if fd < 0 || (runtime::unread_bytes(fd) == 0 && io.is_quiet(REPLICATION)) {
                self.replication.late_reads.due = false;
                return false;
            }
            self.ask_for_stream(io);
        }
        client.paused_by.add(PauseReason::STREAM);
        let reads = &mut self.replication.late_reads;
        if reads.asked_now { &mut reads.waiting } else { &mut reads.later }.push(client.socket);
        true
    }

    fn ask_for_stream(&mut self, io: &mut ShardIo) {
        self.replication.late_reads.asked_now = true;
        send_to_control(io, Control::LateReads { shard: self.env.id });
    }

    /// Resumes waiting reads, because the stream input that preceded the request has arrived here.
    pub fn release_late_reads(&mut self, io: &mut ShardIo) {
        let reads = &mut self.replication.late_reads;
        let later = std::mem::take(&mut reads.later);
        let waited = std::mem::replace(&mut reads.waiting, later);
        if !self.replication.late_reads.waiting.is_empty() {
            self.ask_for_stream(io);
        }
        for socket in waited {
            self.with_connection(socket, |shard, connection| {
                shard.resume_client(&mut connection.client, PauseReason::STREAM)
            });
        }
        io.tick_again();
    }
}
