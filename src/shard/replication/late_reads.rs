//! On a replica, a client's read sees every write that had reached the node before it.
//!
//! Who writes to a primary and then reads from its replica finds the write there as soon as both processes have one thread each. Here another executor takes
//! the stream, and may still be waking up when the read has arrived. So a core that a client's read has woken looks whether there is something for that
//! executor, and if so, its clients' reads wait until it has handed that over.
//!
//! A core where several reads come in each tick does not look: they would wait for the stream again and again.

use std::sync::atomic::Ordering;

use crate::runtime::{self, REPLICATION, SocketId};
use crate::session::client::{Client, PauseReason};
use crate::shard::control::Control;
use crate::shard::{Shard, ShardIo};

#[derive(Default)]
pub struct LateReads {
    /// How often this core had slept when it looked last.
    sleeps: u64,
    /// So many reads have come in this tick.
    came: usize,
    /// The next read has to look, or to wait with those that do.
    due: bool,
    /// Those that wait for the answer that is under way.
    waiting: Vec<SocketId>,
    /// It was asked for in this tick, and so speaks for all reads of this tick.
    asked_now: bool,
    /// Those that came later: what they are to see may have, too. The next answer is theirs.
    later: Vec<SocketId>,
}

impl Shard {
    /// A tick begins with clients that have waited. They do not look again: of a stream that does not rest there is always more. Whether those that come
    /// behind them have to.
    pub(in crate::shard) fn rest_late_reads(&mut self, io: &ShardIo) -> bool {
        let is_replica = self.role().is_replica();
        let reads = &mut self.replication.late_reads;
        (reads.due, reads.asked_now) = (false, false);
        let slept = std::mem::replace(&mut reads.sleeps, io.counters.parks) != io.counters.parks;
        let is_busy = reads.came > 1 && !slept;
        is_replica && (!is_busy || !reads.waiting.is_empty())
    }

    /// Reads come that are new.
    pub(in crate::shard) fn expect_late_reads(&mut self, due: bool) {
        (self.replication.late_reads.due, self.replication.late_reads.came) = (due, 0);
    }

    /// Whether a read has to wait for what has come of the stream.
    pub(in crate::shard) fn waits_for_stream(&mut self, io: &mut ShardIo, client: &mut Client) -> bool {
        self.replication.late_reads.came += 1;
        if !self.replication.late_reads.due || client.session.modes.applies {
            return false;
        }
        if self.replication.late_reads.waiting.is_empty() {
            let fd = self.shared.upstream_fd.load(Ordering::Relaxed);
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
        self.tell_replication(io, Control::LateReads { shard: self.id });
    }

    /// What had come of the stream when it was asked for is here.
    pub fn release_late_reads(&mut self, io: &mut ShardIo) {
        let reads = &mut self.replication.late_reads;
        let later = std::mem::take(&mut reads.later);
        let waited = std::mem::replace(&mut reads.waiting, later);
        if !self.replication.late_reads.waiting.is_empty() {
            self.ask_for_stream(io);
        }
        for socket in waited {
            self.with_connection(socket, |shard, connection| {
                shard.release(&mut connection.client, PauseReason::STREAM)
            });
        }
        io.tick_again();
    }
}
