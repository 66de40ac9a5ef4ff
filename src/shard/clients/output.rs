//! Client output: sends replies and pushes at the end of the tick, and enforces `client-output-buffer-limit`.
//!
//! The limit for replicas is in `control/replication/primary/output_limit.rs`.

use std::time::{Duration, Instant};

use tracing::warn;

use super::credit::return_spent_credit;
use super::memory::ClientMemory;
use super::{Disposition, handover};
use crate::base::swarm::threshold;
use crate::commands::Flags;
use crate::config::{Config, OutputLimit};
use crate::resp::{ColdOutput, Out, Overflow};
use crate::runtime::SocketId;
use crate::session::client::{Client, Connection, HeldBackOn, PauseReason};
use crate::session::table::ClientTable;
use crate::session::upstream::Path;
use crate::shard::data::Data;
use crate::shard::failover::Failover;
use crate::shard::limits::{COALESCE_BYTES, COALESCE_MS, OUTPUT_PAUSE_BYTES, UNAUTHENTICATED_OUTPUT_BYTES};
use crate::shard::mesh::backpressure;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::fairness::Fairness;
use crate::shard::pipeline::metrics::Metrics;
use crate::shard::push::pubsub::PubSub;
use crate::shard::push::tracking::send_missed_invalidations;
use crate::shard::transactions::multi::holds_tentative_reply;
use crate::shard::{Env, Shard, ShardIo};

/// Sends a client's output within its limits. It closes no connection itself, but returns a [`Disposition`].
struct OutputSender<'a> {
    env: &'a Env,
    gates: &'a Gates,
    data: &'a mut Data,
    clients: &'a mut ClientTable,
    client_memory: &'a mut ClientMemory,
    fairness: &'a Fairness,
    pubsub: &'a PubSub,
    failover: &'a mut Failover,
    metrics: &'a mut Metrics,
}

impl OutputSender<'_> {
    /// Submits a client's output and enforces its output limits.
    fn send(&mut self, io: &mut ShardIo, connection: &mut Connection) -> Disposition {
        let client = &mut connection.client;
        if client.disconnected {
            return Disposition::Close;
        }
        if handover::is_ready(io, client) {
            return Disposition::HandOver;
        }
        let pending = client.output_bytes();
        let working = client.paused_by.has(PauseReason::WORKING) || !client.output.replies.is_empty();
        if client.paused_by.has(PauseReason::ENDING) && pending == 0 && !working && !client.awaits_upstream() {
            // The relaying member may have ended the input, unknown to the client. A dismissal empties its cache.
            let has_cache = connection.input.ended && client.identity.path != Path::Direct && client.tracking.is_some();
            // A dismissed client is left to that close too, which lingers.
            if has_cache || client.paused_by.has(PauseReason::DISMISSED) {
                self.failover.dismiss(client);
                io.tick_again();
                return Disposition::Keep;
            }
            return Disposition::Close;
        }
        if client.output.overflow == Overflow::Headroom {
            self.client_memory.report_oversized(
                self.env,
                self.pubsub.registry(),
                &mut self.metrics.stats.counters,
                io,
                connection,
            );
            return Disposition::Close;
        }
        if exceeds_output_limit(&self.env.config, client, pending) {
            self.metrics.stats.counters.output_buffer_limit_disconnections += 1;
            return Disposition::Close;
        }
        if self.client_memory.exceeds_maxmemory_clients(
            self.env,
            self.pubsub.registry(),
            &mut self.metrics.stats.counters,
            io,
            connection,
        ) {
            return Disposition::Close;
        }
        let client = &mut connection.client;
        client.output.ready.count();
        client.output.replies.count();
        if client.output.sending_bytes > 0 && !client.may_drop_reply() {
            client.output.ready.close_block();
        }
        if client.output.missed_invalidations && pending < threshold!(OUTPUT_PAUSE_BYTES) / 2 {
            send_missed_invalidations(self.env, self.clients, client);
        }
        // Send only after the output limit check above. Output that overflowed the limit is truncated and must not be
        // sent.
        let has_output = (!client.output.ready.is_empty() || client.output.withheld.is_some())
            && !(client.session.modes.in_block && holds_tentative_reply(client));
        // A write pause may end in a hand-over, and the lease covers only replies that have entered the gate.
        let may_wait = has_output && !(self.gates.paused && self.gates.holds_replies);
        if may_wait && self.fairness.gathers_replies(client) {
            self.clients.mark_for_flush(client);
            io.poll_soon();
        } else if may_wait && let Some(left_ms) = wait_for_rest_of_pipeline(self.env, self.fairness, client) {
            self.clients.mark_for_flush(client);
            io.wake_within(Duration::from_millis(left_ms));
        } else if has_output && let Some(out) = self.take_output(io, client) {
            if out.has_cold_replies() {
                client.output.cold = Some(Box::new(ColdOutput::new(out)));
            } else {
                self.begin_send(io, client, out);
            }
        }
        if client.output.cold.is_some()
            && let Some(piece) = self.data.take_cold_piece(self.env, io, client)
        {
            self.begin_send(io, client, piece);
        }
        self.client_memory.postpone_or_resume(self.env, self.clients, connection, pending);
        self.client_memory.trim(connection);
        return_spent_credit(connection);
        let client = &mut connection.client;
        if client.output.replies.window.has_news() {
            self.client_memory.adjust_window(client);
        }
        if client.paused_by.has(PauseReason::OUTPUT) | (client.output.held_back != HeldBackOn::Nowhere) {
            backpressure::regulate_remote_commands(self.env, io, client);
            client.output.replies.shrink();
            if !io.is_receiving(client.socket) {
                self.client_memory.unread.add(client);
            }
        }
        // Ask for the send's completion only if something waits for it: a paused client, a soft limit, or more output.
        // The send may have started several ticks ago, with more output queued since.
        let waits =
            client.paused_by.any() || client.output.over_soft_limit.is_some() || client.output.has_more_to_send();
        if client.output.sending_bytes > 0 && waits {
            io.await_sent(client.socket);
        }
        Disposition::Keep
    }

    #[inline]
    fn begin_send(&mut self, io: &mut ShardIo, client: &mut Client, out: Out) {
        debug_assert!(self.data.is_log_closed(), "a reply would be sent before its tick's log batch is numbered");
        if client.output.is_broken {
            self.clients.mark_for_flush(client);
            return io.tick_again();
        }
        client.output.sending_bytes = out.len();
        client.output.sent_ms = self.env.now.steady_ms;
        client.output.send_began_ms = self.env.now.steady_ms;
        self.metrics.stats.counters.writes_processed += 1;
        io.send_quietly(client.socket, out);
        if client.paused_by.has(PauseReason::ENDING) {
            // Close right after the last reply, so that a connection pool does not mistake this connection for a live
            // one.
            io.tick_again();
        }
    }

    /// Takes the output that may be sent now.
    #[inline]
    fn take_output(&mut self, io: &mut ShardIo, client: &mut Client) -> Option<Out> {
        if !self.gates.holds_replies && client.output.withheld.is_none() {
            return client.output.can_send().then(|| std::mem::take(&mut client.output.ready));
        }
        let out = self.data.reply_gate_mut().take_output(self.env, self.clients, client);
        if client.disconnected {
            self.clients.mark_for_flush(client);
            io.tick_again();
        }
        out
    }
}

impl Shard {
    /// Sends the output of every client in the flush list, and closes or hands over those that are finished.
    #[inline]
    pub(in crate::shard) fn flush_clients(&mut self, io: &mut ShardIo) {
        self.client_memory.follow_headroom();
        let to_flush = self.clients.begin_flush();
        for &socket in &to_flush {
            let disposition = self.with_connection(socket, |shard, connection| {
                connection.client.output.queued = false;
                if connection.client.session.modes.from_primary {
                    shard.replication.applier.report_progress(&shard.env, io, connection);
                    return Disposition::Keep;
                }
                shard.output_sender().send(io, connection)
            });
            match disposition {
                Some(Disposition::Close) => self.close(io, socket),
                Some(Disposition::HandOver) => {
                    if let Some(connection) = self.remove_connection(io, socket)
                        && let Some(forwarded) = handover::finish(&self.env, &self.failover, io, *connection)
                    {
                        self.accept(io, forwarded);
                    }
                }
                Some(Disposition::Keep) | None => {}
            }
        }
        self.clients.end_flush(to_flush);
        if self.client_memory.is_tight() {
            self.trim_spare_buffers();
            self.client_memory.check_intake(&self.env, &mut self.clients, io);
        }
        self.client_memory.distribute_credit(&self.env, &self.gates, &mut self.clients, &mut self.batches, io);
        self.client_memory.enforce_limits(&self.env);
        self.client_memory.poll_unread_sockets(&self.env, &mut self.clients, io);
    }

    #[inline]
    fn output_sender(&mut self) -> OutputSender<'_> {
        let Shard { env, gates, data, clients, client_memory, fairness, pubsub, failover, metrics, .. } = self;
        OutputSender { env, gates, data, clients, client_memory, fairness, pubsub, failover, metrics }
    }
}

/// Returns how many more milliseconds ready replies may wait for later replies from other shards or from the next time
/// slice. A second send costs more than waiting for the rest of a short pipeline. A light client that sends more
/// commands before it has its replies is not delayed, since its reply queue may never empty.
#[inline]
fn wait_for_rest_of_pipeline(env: &Env, fairness: &Fairness, client: &Client) -> Option<u64> {
    let output = &client.output;
    let awaits_replies = !client.paused_by.any() || client.paused_by == PauseReason::BARRIER;
    let awaits_keys = client.paused_by == PauseReason::TRANSACTION && client.block.running.is_none();
    let is_more_coming = if awaits_replies {
        output.replies.awaits_key_command()
    } else if client.paused_by == PauseReason::TASK {
        // A read such as SCAN takes a round trip. Other tasks may take long, or end the process.
        client.traffic.last_command.is_some_and(|id| env.commands.get(id).flags.has(Flags::READONLY))
    } else {
        awaits_keys || fairness.is_next(client.socket)
    };
    let began = output.pipeline_began_ms.filter(|_| is_more_coming && output.ready.len() <= COALESCE_BYTES)?;
    COALESCE_MS.checked_sub(env.now.steady_ms.abs_diff(began)).filter(|left| *left > 0)
}

/// Returns the `client-output-buffer-limit` of a client's class.
#[inline]
pub(in crate::shard) fn output_limit(config: &Config, client: &Client) -> OutputLimit {
    let limits = &config.client_output_buffer_limit;
    if client.subscribed { limits.pubsub } else { limits.normal }
}

/// Returns whether a client with `pending` bytes of output must be closed, and logs the reason.
#[inline]
fn exceeds_output_limit(config: &Config, client: &mut Client, pending: usize) -> bool {
    let limit = output_limit(config, client);
    let over_unauthenticated_limit = !client.session.is_authenticated() && pending > UNAUTHENTICATED_OUTPUT_BYTES;
    if client.output.overflow.is_some()
        || over_unauthenticated_limit
        || over_limit(limit, pending, &mut client.output.over_soft_limit)
    {
        // `pending` understates an overflow, because output beyond the hard limit was never buffered.
        let more = if client.output.overflow.is_some() { ", and more was to come" } else { "" };
        warn!(
            "Client id={} addr={} closed for overcoming of output buffer limits: {pending} bytes wait for it{more}.",
            client.id,
            client.address()
        );
        return true;
    }
    false
}

/// Returns whether `pending` bytes of output exceed the hard limit, or have exceeded the soft limit for too long.
fn over_limit(limit: OutputLimit, pending: usize, over_since: &mut Option<Instant>) -> bool {
    if limit.hard_bytes > 0 && pending as u64 > limit.hard_bytes {
        return true;
    }
    if limit.soft_bytes == 0 || pending as u64 <= limit.soft_bytes {
        *over_since = None;
        return false;
    }
    let since = *over_since.get_or_insert_with(Instant::now);
    since.elapsed() > Duration::from_secs(limit.soft_seconds.into())
}

/// Handles a partial send of `bytes` bytes. The output that is still unsent occupies `held` bytes.
pub(in crate::shard) fn on_sent_part(
    clients: &mut ClientTable,
    now_ms: u64,
    socket: SocketId,
    bytes: usize,
    held: usize,
) {
    let Some(connection) = clients.get_mut(socket) else { return };
    let client = &mut connection.client;
    client.output.sending_bytes = held;
    client.output.written_bytes = 0;
    client.traffic.sent_bytes += bytes as u64;
    client.traffic.active_ms = now_ms;
    client.output.sent_ms = now_ms;
    let needs_flush =
        client.paused_by.any() || client.output.over_soft_limit.is_some() || client.output.charged_bytes > 0;
    if needs_flush {
        clients.mark_socket_for_flush(socket);
    }
}

/// Handles a completed send, and recycles its buffer.
#[inline]
pub(in crate::shard) fn on_sent(clients: &mut ClientTable, now_ms: u64, socket: SocketId, buffer: Out, bytes: usize) {
    let Some(connection) = clients.get_mut(socket) else { return };
    let client = &mut connection.client;
    client.output.sending_bytes = 0;
    client.output.written_bytes = 0;
    client.traffic.sent_bytes += bytes as u64;
    client.traffic.active_ms = now_ms;
    let needs_flush = client.output.has_more_to_send() || client.paused_by.any() || client.output.charged_bytes > 0;
    if needs_flush {
        clients.mark_socket_for_flush(socket);
    }
    clients.recycle(buffer);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_counts_only_uninterrupted_time() {
        let limit = OutputLimit { hard_bytes: 100, soft_bytes: 10, soft_seconds: 60 };
        let mut since = None;
        assert!(over_limit(limit, 101, &mut since));
        assert!(!over_limit(limit, 11, &mut since) && since.is_some());
        assert!(!over_limit(limit, 10, &mut since) && since.is_none());
    }
}
