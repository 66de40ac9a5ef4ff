//! Read ordering on a replica: a client's read sees every write that reached the node before it. The control executor's
//! side is `control/replication/replica/late_reads.rs`.
//!
//! With single-threaded servers, a client that writes to a primary and then reads from its replica sees the write. In
//! this server the control executor receives the stream, and may still be waking up when the read arrives. A shard
//! woken by a read therefore checks whether the control executor has pending input. If so, reads wait until that input
//! has been passed on.
//!
//! A shard that receives several reads per tick skips the check, since they would wait for the stream constantly.

use std::sync::atomic::Ordering;

use crate::runtime::{self, CONTROL, SocketId};
use crate::session::client::{Client, PauseReason};
use crate::session::table::ClientTable;
use crate::shard::control::ControlRequest;
use crate::shard::{Env, ShardIo, send_to_control};

#[derive(Default)]
pub(crate) struct LateReads {
    /// How many times this executor had gone to sleep as of the previous tick. A change means that it has just woken
    /// up.
    sleeps: u64,
    /// Number of reads in this tick.
    reads_this_tick: usize,
    /// Whether the next read must check for pending input from the primary, or join the reads that are already waiting
    /// for that input.
    due: bool,
    /// Clients whose reads wait for the control executor to answer the outstanding request.
    waiting: Vec<SocketId>,
    /// Whether this shard asked the control executor for the pending stream input in this tick. If so, the answer
    /// covers all reads of this tick.
    asked_now: bool,
    /// Clients whose reads arrived after this shard asked for the pending stream input, and so possibly after newer
    /// writes. They wait for the next answer.
    later: Vec<SocketId>,
}

impl LateReads {
    /// Turns off the check for pending input from the primary at the start of a tick, while clients that have already
    /// waited are resumed. A busy stream always has more input, so those clients would wait forever if they checked
    /// again. Returns whether new reads in this tick need the check.
    pub(crate) fn suspend_check(&mut self, env: &Env, io: &ShardIo) -> bool {
        let is_replica = env.role.is_replica();
        (self.due, self.asked_now) = (false, false);
        let slept = std::mem::replace(&mut self.sleeps, io.counters.parks) != io.counters.parks;
        let is_busy = self.reads_this_tick > 1 && !slept;
        is_replica && (!is_busy || !self.waiting.is_empty())
    }

    /// Sets whether the new reads of this tick must check for pending input from the primary.
    pub(crate) fn set_check(&mut self, due: bool) {
        (self.due, self.reads_this_tick) = (due, 0);
    }

    /// Parks the client and returns true if its read must wait for stream input that has already arrived.
    pub(crate) fn park_if_stream_has_input(&mut self, env: &Env, io: &mut ShardIo, client: &mut Client) -> bool {
        self.reads_this_tick += 1;
        if !self.due || client.session.modes.from_primary {
            return false;
        }
        if self.waiting.is_empty() {
            let fd = env.shared.replication.upstream_fd.load(Ordering::Relaxed);
            if fd < 0 || (runtime::unread_bytes(fd) == 0 && io.is_quiet(CONTROL)) {
                self.due = false;
                return false;
            }
            self.ask_for_stream(env, io);
        }
        client.paused_by.add(PauseReason::STREAM);
        if self.asked_now { &mut self.waiting } else { &mut self.later }.push(client.socket);
        true
    }

    fn ask_for_stream(&mut self, env: &Env, io: &mut ShardIo) {
        self.asked_now = true;
        send_to_control(io, ControlRequest::LateReads { shard: env.id });
    }

    /// Resumes the clients whose reads may run now that the control executor has answered. Sends a new request for the
    /// clients whose reads arrived after the previous request.
    pub(crate) fn release(&mut self, env: &Env, clients: &mut ClientTable, io: &mut ShardIo) {
        let released = std::mem::replace(&mut self.waiting, std::mem::take(&mut self.later));
        if !self.waiting.is_empty() {
            self.ask_for_stream(env, io);
        }
        for socket in released {
            clients.resume_socket(&env.commands, socket, PauseReason::STREAM);
        }
        io.tick_again();
    }
}
