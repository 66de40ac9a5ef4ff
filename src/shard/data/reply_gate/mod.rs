//! Holds output back until the writes that it reveals are durable, and on a group's primary until it has a lease.
//!
//! A write is durable once both sources of progress have passed it: the append-only file with `appendfsync always`
//! (`persistence/aof_writer.rs`), and a majority of the group (`control/group/commit.rs`).
//!
//! Code that writes a reply or a push adds a [`Hold`] to the client. `recent_writes.rs` chooses it for a command on
//! keys. The next flush turns the hold into a [`Release`], and `progress.rs` says when that is reached.
//!
//! Invariants
//! - No reply reveals a write before it is durable. On a group's primary, no push does either. An expiry or an eviction
//!   is a write. MONITOR shows requests, not their effects, and may show one before it has run on another shard.
//! - A reply that reveals only durable keys does not wait for writes, unless its command reads more than its own keys.
//! - A group's primary sends a reply that reveals data only if its lease ends after the reply was produced.
//!   `shard/failover/resigning.rs` explains the exception for a hand-over.
//! - A client's output leaves in order, and the reply to EXEC leaves only when the whole block has run.
//! - A client with waiting output is in [`ReplyGate::waiting`] or in the flush list.
//! - No output waits on a primary without a quorum. Its client is closed instead.

mod progress;
mod recent_writes;

use std::mem::{replace, take};

use super::Data;
use crate::resp::Out;
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::session::hold::{Hold, Release, UnloggedWrite, Withheld};
use crate::session::table::ClientTable;
use crate::shard::limits::SPARE_WITHHELD;
use crate::shard::orders::Order;
use crate::shard::pipeline::admission::Gates;
use crate::shard::transactions::Transactions;
use crate::shard::{Env, Message, Shard, ShardIo};

#[derive(Default)]
pub(crate) struct ReplyGate {
    /// A copy of [`Gates::holds_replies`].
    pub(super) is_on: bool,
    recent: recent_writes::RecentWrites,
    /// This shard's writes that are not in a numbered batch yet, with their serial numbers, oldest first.
    unlogged: Vec<(u64, UnloggedWrite)>,
    /// Covers the evictions that a barrier keeps in the open batch.
    held_batch: Option<UnloggedWrite>,
    /// Whether an entry has left `unlogged`, and the waiting shards have not been notified.
    has_logged: bool,
    /// The clients whose output waits for progress.
    waiting: Vec<SocketId>,
    #[allow(clippy::vec_box)] // clients keep these in boxes
    spare: Vec<Box<Withheld>>,
}

impl ReplyGate {
    /// Turns the gate on or off. A gate that is no longer configured stays on until its last client is released.
    pub(crate) fn set_gate(&mut self, env: &Env, gates: &mut Gates) {
        self.is_on = env.config.syncs_always() || env.leads_group() || !self.waiting.is_empty();
        gates.holds_replies = self.is_on;
    }

    /// Announces a write that will be logged in a later tick. Call this before any effect of the write leaves the
    /// shard. Returns `None` if the gate is off.
    pub(crate) fn begin_unlogged_write(&mut self, env: &Env) -> Option<UnloggedWrite> {
        if !self.is_on {
            return None;
        }
        let write = UnloggedWrite::default();
        self.unlogged.push((env.count_unlogged_write(), write.clone()));
        self.publish_oldest_unlogged(env);
        Some(write)
    }

    fn publish_oldest_unlogged(&self, env: &Env) {
        debug_assert!(self.unlogged.is_sorted_by_key(|(serial, _)| *serial), "the oldest unlogged write is not first");
        env.set_oldest_unlogged_write(self.unlogged.first().map(|(serial, _)| *serial));
    }

    /// Records that the shard has closed its log batch, if it had one. `is_held` means that a barrier keeps it open.
    #[inline]
    pub(super) fn note_log_closed(&mut self, env: &Env, is_held: bool) {
        if self.is_on | !self.unlogged.is_empty() {
            self.settle(env, is_held);
        }
    }

    fn settle(&mut self, env: &Env, is_held: bool) {
        if is_held {
            self.held_batch = self.held_batch.take().or_else(|| self.begin_unlogged_write(env));
            return;
        }
        self.held_batch = None;
        self.recent.number_open_writes(env);
        let before = self.unlogged.len();
        self.unlogged.retain(|(_, write)| !write.has_ended());
        if self.unlogged.len() < before {
            self.publish_oldest_unlogged(env);
            self.has_logged = true;
        }
    }

    /// Takes the output that may be sent to a client now. The log batch must be closed. Marks the client as
    /// disconnected if its output would wait for a quorum.
    pub(crate) fn take_output(&mut self, env: &Env, clients: &mut ClientTable, client: &mut Client) -> Option<Out> {
        let can_send = client.output.can_send();
        if let Some(mut release) = take_release(env, client) {
            if can_send && client.output.withheld.is_none() && env.reaches(&mut release) {
                return Some(take(&mut client.output.ready));
            }
            self.withhold(client, release);
        }
        let withheld = client.output.withheld.as_mut()?;
        let waits = release_parts(env, clients, withheld);
        let out = can_send.then(|| take(&mut withheld.released)).filter(|out| !out.is_empty());
        if waits && env.check_quorum().is_err() {
            client.disconnected = true;
        } else if waits && !replace(&mut withheld.is_listed, true) {
            self.waiting.push(client.socket);
        } else if !waits && withheld.released.is_empty() {
            withheld.is_listed = false;
            let is_wanted = self.spare.len() < SPARE_WITHHELD;
            self.spare.extend(client.output.withheld.take().filter(|_| is_wanted));
        }
        out
    }

    /// Takes the output that may still be sent to a client that is being closed. The log batch must be closed.
    pub(crate) fn take_last_output(&mut self, env: &Env, clients: &mut ClientTable, client: &mut Client) -> Out {
        if let Some(release) = take_release(env, client) {
            self.withhold(client, release);
        }
        let Some(mut withheld) = client.output.withheld.take() else { return Out::default() };
        release_parts(env, clients, &mut withheld);
        withheld.released
    }

    fn withhold(&mut self, client: &mut Client, release: Release) {
        debug_assert!(!client.session.modes.in_block, "a partial reply to EXEC gets a release");
        debug_assert!(
            self.spare.last_mut().is_none_or(|spare| spare.released.is_empty() && spare.next_release().is_none()),
            "a spare queue holds another client's output"
        );
        let withheld = client.output.withheld.get_or_insert_with(|| self.spare.pop().unwrap_or_default());
        withheld.push(release, &mut client.output.ready);
    }

    /// Forgets the waiting clients, which have been closed.
    pub(crate) fn forget_waiting_clients(&mut self) {
        self.waiting.clear();
    }

    /// Schedules a flush for each waiting client whose next output may leave. All clients must be in the table.
    fn flush_released_clients(&mut self, env: &Env, clients: &mut ClientTable) {
        self.waiting.retain(|&socket| {
            let connection = clients.get_mut(socket);
            let Some(withheld) = connection.and_then(|connection| connection.client.output.withheld.as_mut()) else {
                return false;
            };
            let waits = withheld.next_release().is_some_and(|release| !env.reaches_or_awaits(release));
            withheld.is_listed = waits;
            if !waits {
                clients.mark_socket_for_flush(socket);
            }
            waits
        });
    }
}

/// Returns the release for a client's ready output, or `None` if there is none or it ends in a partial reply to EXEC.
/// The writes of a running MULTI block have no batch number that the reply could wait for.
#[inline]
fn take_release(env: &Env, client: &mut Client) -> Option<Release> {
    let is_complete = !client.output.ready.is_empty() && !client.session.modes.in_block;
    is_complete.then(|| env.release_for(take(&mut client.output.hold)))
}

/// Releases the leading parts that may leave. Returns whether any part still waits.
fn release_parts(env: &Env, clients: &mut ClientTable, withheld: &mut Withheld) -> bool {
    while let Some(release) = withheld.next_release() {
        if !env.reaches_or_awaits(release) {
            return true;
        }
        if let Some(buffer) = withheld.release_next() {
            clients.recycle(buffer);
        }
    }
    false
}

impl Data {
    /// Returns what a reply that depends on the function libraries must wait for. All shards see a change to them at
    /// once, but the change has the whole-node lock, whose return counts as a write to any key.
    pub(in crate::shard) fn hold_for_libraries(&mut self, env: &Env, transactions: &Transactions) -> Hold {
        let reply_gate = &mut self.reply_gate;
        if !reply_gate.is_on {
            Hold::NONE
        } else if transactions.lock_table().is_shard_exclusive() {
            Hold::UNLOGGED
        } else if reply_gate.recent.includes_any_key(env) {
            Hold::WRITES
        } else {
            Hold::LEASE
        }
    }
}

impl Shard {
    /// Schedules the clients whose output may leave, after progress.
    pub(in crate::shard) fn on_gate_progress(&mut self) {
        self.data.reply_gate.flush_released_clients(&self.env, &mut self.clients);
        self.data.reply_gate.set_gate(&self.env, &mut self.gates);
    }

    /// Notifies the shards whose output may be waiting for an [`UnloggedWrite`] that has been logged.
    #[inline]
    pub(in crate::shard) fn announce_logged_writes(&mut self, io: &mut ShardIo) {
        if !take(&mut self.data.reply_gate.has_logged) {
            return;
        }
        let shared = self.env.shared.clone();
        for shard in shared.take_waiting_shards(self.env.shards()) {
            if shard == self.env.id {
                self.on_gate_progress();
            } else {
                io.post(shard, Message::order(Order::RepliesMayLeave));
            }
        }
    }
}
