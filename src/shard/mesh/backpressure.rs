//! Backpressure between shards: pauses clients while an outbox is full, and makes other shards hold back the commands
//! of a client that is not reading its replies.

use super::batches::Batches;
use crate::base::clock;
use crate::base::swarm::threshold;
use crate::base::write_waits::WaitReason;
use crate::session::client::{Client, HeldBackOn, PauseReason};
use crate::session::table::ClientTable;
use crate::shard::cluster::is_bus_behind;
use crate::shard::data::Data;
use crate::shard::limits::{OUTBOX_BATCHES, OUTPUT_PER_TURN_BYTES};
use crate::shard::pipeline::admission::Gates;
use crate::shard::{Env, Notice, Shard, ShardIo, post_notice};

/// Pauses a client if the message queue to any shard is full, or if too many of the client's replies are outstanding.
pub(in crate::shard) fn apply(clients: &mut ClientTable, io: &ShardIo, client: &mut Client) {
    if !client.paused_by.has(PauseReason::OUTBOX) && is_outbox_full(io) {
        clients.throttle(client);
    }
    client.pause_if_too_much_in_flight();
}

/// Resumes the clients and command batches that backpressure has stopped, once the queues to other shards, the cluster
/// bus and the write log have caught up.
#[inline]
pub(in crate::shard) fn release(
    env: &Env,
    gates: &mut Gates,
    data: &mut Data,
    batches: &Batches,
    clients: &mut ClientTable,
    io: &mut ShardIo,
) {
    if !clients.has_throttled() && !batches.has_held_back() && gates.writers_wait.is_none() {
        return;
    }
    if io.longest_outbox() > OUTBOX_BATCHES / 2 || is_bus_behind(*gates, io) {
        // No event signals that the outbox has drained, so poll.
        io.poll_soon();
        return;
    }
    if data.must_writers_wait_for_log(env, gates) {
        return;
    }
    // Schedule another tick to run the batches that backpressure has held back. If they wait for eviction, that is
    // unnecessary, because eviction schedules its own ticks.
    if batches.has_held_back() && !gates.lacks_room {
        if batches.may_answer_held_back(io) { io.tick_again() } else { io.poll_soon() }
    }
    if gates.moving {
        return;
    }
    for socket in clients.take_throttled() {
        clients.resume_socket(&env.commands, socket, PauseReason::OUTBOX);
    }
}

impl Shard {
    /// Counts the time since the last tick if writers have waited, and notes whether they wait now.
    #[inline]
    pub(in crate::shard) fn time_write_waits(&mut self) {
        let reason = self.gates.writers_wait.filter(|_| self.clients.has_throttled() || self.batches.has_held_back());
        let reason = reason.or(self
            .data
            .has_writes_without_room()
            .then(|| if self.data.tier_makes_room(&self.env) { WaitReason::Tier } else { WaitReason::Eviction }));
        if reason.is_none() && self.write_wait.is_none() {
            return;
        }
        let now_us = clock::steady_us();
        if let Some((past, since_us)) = std::mem::replace(&mut self.write_wait, reason.map(|reason| (reason, now_us))) {
            self.metrics.stats.counters.write_wait_micros[past as usize] +=
                self.env.shared.write_waits.uncounted_us(past, since_us, now_us);
        }
    }
}

pub(super) fn is_outbox_full(io: &ShardIo) -> bool {
    io.longest_outbox() > OUTBOX_BATCHES
}

/// Returns whether commands from other shards may run. There must be room to queue their keyspace events and write log
/// entries.
#[inline]
pub(in crate::shard) fn may_run_remote_commands(env: &Env, gates: &Gates, io: &ShardIo) -> bool {
    let publishes = env.config.notify_keyspace_events.any();
    !(gates.writers_wait.is_some() || publishes && is_outbox_full(io))
}

/// Asks other shards to hold or resume a client's commands, depending on its unread output.
#[cold]
pub(in crate::shard) fn regulate_remote_commands(env: &Env, io: &mut ShardIo, client: &mut Client) {
    // A client may be postponed between any two turns, and with little output that is not worth the notices.
    let is_stalled =
        client.paused_by.has(PauseReason::OUTPUT) && client.output_bytes() > threshold!(OUTPUT_PER_TURN_BYTES);
    let held = if !is_stalled || client.output.replies.is_empty() {
        HeldBackOn::Nowhere
    } else if client.output.unread_bytes() > threshold!(OUTPUT_PER_TURN_BYTES) {
        HeldBackOn::Everywhere
    } else {
        // The client's queued output cannot be sent until the oldest missing reply arrives, so the shard that owes that
        // reply must not hold back the client's commands.
        client.output.replies.shard_of_oldest_pending_reply().map_or(HeldBackOn::Everywhere, HeldBackOn::NotOn)
    };
    let before = std::mem::replace(&mut client.output.held_back, held);
    let here = env.id;
    let socket = client.socket;
    for shard in (0..env.shards()).filter(|shard| *shard != here && before.is_on(*shard) != held.is_on(*shard)) {
        let notice = if held.is_on(shard) { Notice::StopsReading(socket) } else { Notice::ReadsAgain(socket) };
        post_notice(io, shard, notice);
    }
}
