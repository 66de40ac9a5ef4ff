//! Fair scheduling: heavy clients, which send long pipelines or slow commands ([`crate::session::usage`]), run in time
//! slices, so that light clients do not wait for them.
//!
//! All heavy work on a shard shares one slice per tick. That covers the input of its own clients, which waits in a run
//! queue, and batches from other shards, which wait in [`crate::shard::mesh::held_back`].
//!
//! Invariants
//! - Heavy clients delay a light client's command by about one slice on each shard that it visits. A command, MULTI
//!   block or script is never interrupted, nor is the remaining input of a broken connection.
//! - Sequenced commands run outside the slices. Each client's window holds about one slice of them.
//! - So do runs, of which heavy clients may have [`HEAVY_RUNS`] in flight beside light clients.
//! - Waiting heavy work otherwise gets a slice at least every second tick. On a saturated executor, it gets between 20%
//!   and 50% of the time.
//! - While many heavy clients wait, their replies are sent once per [`LONG_SLICE_NS`], however short the slices are.
//! - A client is in the run queue exactly while it has [`PauseReason::SLICE`].

use std::collections::VecDeque;

use super::metrics::Metrics;
use crate::base::clock;
use crate::runtime::SocketId;
use crate::session::client::{Client, PauseReason};
use crate::shard::limits::{
    GATHER_HEAVY_CLIENTS, HEAVY_RUNS, HEAVY_TURN_NS, LIGHT_CLIENTS_SEEN_MS, LONG_SLICE_NS, SLICE_NS,
};
use crate::shard::mesh::batches::Batches;
use crate::shard::transactions::Transactions;
use crate::shard::{Env, Shard, ShardIo};

/// The number of waiting heavy (low-priority) clients and batches at which they together get as much time as all other
/// work. Fewer waiters get proportionally less time.
const HEAVY_WAITERS_FOR_EQUAL_SHARE: u64 = 4;

#[derive(Default)]
pub(crate) struct Fairness {
    run_queue: VecDeque<SocketId>,
    /// How long the client at the head of the run queue has run since it reached the head.
    turn_ns: u64,
    /// The time that heavy (low-priority) clients may still use in this tick.
    slice_ns: u64,
    /// When the last time slice ended, in clock ticks. `None` if that slice left no work waiting.
    waiting_since: Option<u64>,
    /// When a light client was last served. `has_served_light` says whether that was in this tick.
    light_seen_ms: u64,
    has_served_light: bool,
    /// Whether the last tick skipped the time slice for heavy (low-priority) clients.
    has_skipped: bool,
    /// Whether batches from other shards run before local heavy clients. This alternates, so that neither starves the
    /// other.
    batches_first: bool,
    /// The deadline, in clock ticks, for sending the delayed replies of heavy (low-priority) clients. `gathers_replies`
    /// is true if they are delayed in the current event loop iteration.
    replies_due: u64,
    gathers_replies: bool,
    /// The runs of heavy clients that may still be in flight, and when they stop counting, in clock ticks.
    runs: usize,
    runs_due: u64,
}

impl Fairness {
    pub(crate) fn begin_tick(&mut self, now_ms: u64, has_heavy_work: bool) {
        // Stop timing the wait if no heavy work is left. The queues can also empty without a time slice having run.
        self.waiting_since = self.waiting_since.filter(|_| has_heavy_work);
        if std::mem::take(&mut self.has_served_light) {
            self.light_seen_ms = now_ms;
        }
        self.gathers_replies = false;
        self.slice_ns = if self.has_light_clients(now_ms) { SLICE_NS } else { LONG_SLICE_NS };
    }

    pub(crate) fn has_light_clients(&self, now_ms: u64) -> bool {
        now_ms.abs_diff(self.light_seen_ms) < LIGHT_CLIENTS_SEEN_MS
    }

    #[inline]
    pub(crate) fn note_light_client(&mut self) {
        self.has_served_light = true;
    }

    pub(crate) fn charge(&mut self, nanoseconds: u64) {
        self.slice_ns = self.slice_ns.saturating_sub(nanoseconds);
    }

    pub(crate) fn has_queued(&self) -> bool {
        !self.run_queue.is_empty()
    }

    pub(crate) fn queued_clients(&self) -> usize {
        self.run_queue.len()
    }

    /// Returns whether this client is at the head of the run queue, and so runs first in the next time slice.
    #[inline]
    pub(crate) fn is_next(&self, socket: SocketId) -> bool {
        self.run_queue.front() == Some(&socket)
    }

    /// Returns whether this client's replies are delayed so that they go out together with those of other heavy
    /// clients. Otherwise a peer with several connections would be woken once per connection, which costs this executor
    /// about a fifth of a time slice.
    #[inline]
    pub(crate) fn gathers_replies(&self, client: &Client) -> bool {
        self.gathers_replies && client.is_heavy()
    }

    /// Handles new input from an unpaused client: lets it run now, or queues a heavy client to wait for a time slice.
    #[inline]
    pub(in crate::shard) fn schedule_input(&mut self, batches: &Batches, now_ms: u64, client: &mut Client) {
        if !client.output.queued && client.output.replies.is_empty() {
            client.traffic.usage.begin_burst();
        }
        if !client.is_heavy() {
            self.note_light_client();
        } else if !self.may_run_heavy(batches, now_ms) {
            self.enqueue(client);
        }
    }

    /// Returns whether newly arrived commands of a heavy (low-priority) client may run at once, instead of at the end
    /// of the tick.
    pub(in crate::shard) fn may_run_heavy(&self, batches: &Batches, now_ms: u64) -> bool {
        self.has_slice_left() && !self.has_heavy_work(batches) && !self.has_light_clients(now_ms)
    }

    #[inline]
    pub(in crate::shard) fn has_heavy_work(&self, batches: &Batches) -> bool {
        self.has_queued() || batches.has_held_back()
    }

    /// Returns the time, in clock ticks, at which the remaining time slice ends if it starts with the current command.
    pub(crate) fn slice_end(&self, metrics: &Metrics) -> u64 {
        metrics.ticks_from_command(self.slice_ns)
    }

    #[inline]
    pub(crate) fn has_slice_left(&self) -> bool {
        self.slice_ns > 0
    }

    /// Adds a client to the run queue to wait for a time slice. A client that is already at the head stays there.
    pub(crate) fn enqueue(&mut self, client: &mut Client) {
        client.paused_by.add(PauseReason::SLICE);
        if !self.is_next(client.socket) {
            self.run_queue.push_back(client.socket);
        }
    }

    /// Removes a client that is about to leave this shard from the run queue.
    pub(crate) fn dequeue(&mut self, client: &mut Client) {
        if client.paused_by.has(PauseReason::SLICE) {
            client.paused_by.remove(PauseReason::SLICE);
            if self.is_next(client.socket) {
                self.turn_ns = 0;
            }
            self.run_queue.retain(|socket| *socket != client.socket);
        }
    }

    /// Returns whether the queued clients wait because of [`HEAVY_RUNS`].
    #[inline]
    pub(in crate::shard) fn awaits_heavy_runs(&self, env: &Env, transactions: &Transactions) -> bool {
        self.runs.min(transactions.runs.count()) >= HEAVY_RUNS
            && self.has_light_clients(env.now.steady_ms)
            && clock::ticks() < self.runs_due
    }
}

impl Shard {
    /// Runs the waiting commands of heavy (low-priority) clients for the rest of this tick's time slice.
    pub(in crate::shard) fn run_heavy_work(&mut self, io: &mut ShardIo) {
        let fairness = &mut self.fairness;
        // If light clients were served in this tick, skip the time slice so that their replies are sent first. Never
        // skip twice in a row.
        fairness.has_skipped = fairness.has_served_light && !fairness.has_skipped;
        if !fairness.has_skipped {
            let waiting = (fairness.run_queue.len() + self.batches.held_back_len()) as u64;
            let waited_ns = fairness.waiting_since.map_or(0, |since| self.metrics.nanoseconds_since(since));
            let share_ns = waited_ns / HEAVY_WAITERS_FOR_EQUAL_SHARE * waiting.min(HEAVY_WAITERS_FOR_EQUAL_SHARE);
            let slice_ns = fairness.slice_ns.max(share_ns);
            fairness.slice_ns = slice_ns;
            fairness.batches_first ^= true;
            if fairness.batches_first {
                self.run_heavy_batches(io);
            }
            self.run_queued_clients(io);
            self.run_heavy_batches(io);
            self.metrics.stats.counters.heavy_slices += u64::from(self.fairness.slice_ns < slice_ns);
            let is_cut_short = !self.fairness.has_slice_left() && self.fairness.has_heavy_work(&self.batches);
            self.fairness.waiting_since = is_cut_short.then(clock::ticks);
        }
        let fairness = &mut self.fairness;
        fairness.gathers_replies =
            fairness.run_queue.len() >= GATHER_HEAVY_CLIENTS && self.metrics.command_began() < fairness.replies_due;
        if !fairness.gathers_replies {
            fairness.replies_due = self.metrics.ticks_from_command(LONG_SLICE_NS);
        }
    }

    fn run_queued_clients(&mut self, io: &mut ShardIo) {
        while self.fairness.has_slice_left()
            && !self.fairness.awaits_heavy_runs(&self.env, &self.transactions)
            && let Some(&socket) = self.fairness.run_queue.front()
        {
            let began = clock::ticks();
            let runs_before = self.transactions.runs.count();
            self.serve(io, socket, |shard, io, connection| {
                connection.client.paused_by.remove(PauseReason::SLICE);
                shard.receive(io, connection, &[]);
            });
            let has_more = self.clients.get(socket).is_some_and(|client| client.paused_by.has(PauseReason::SLICE));
            let fairness = &mut self.fairness;
            if self.transactions.runs.count() > runs_before {
                fairness.runs = 1 + if began < fairness.runs_due { fairness.runs.min(runs_before) } else { 0 };
                fairness.runs_due = self.metrics.ticks_from_command(LONG_SLICE_NS);
            }
            fairness.turn_ns += self.metrics.nanoseconds_since(began);
            if !has_more || fairness.turn_ns >= HEAVY_TURN_NS {
                fairness.turn_ns = 0;
                fairness.run_queue.pop_front();
                fairness.run_queue.extend(has_more.then_some(socket));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::client::tests::client;

    #[test]
    fn heavy_work_waits_while_light_clients_are_recent() {
        let (mut fairness, batches) = (Fairness::default(), Batches::default());
        let now_ms = 10 * LIGHT_CLIENTS_SEEN_MS;
        fairness.begin_tick(now_ms, false);
        assert!(fairness.may_run_heavy(&batches, now_ms));
        fairness.schedule_input(&batches, now_ms, &mut client(0));
        fairness.begin_tick(now_ms, false);
        assert!(!fairness.may_run_heavy(&batches, now_ms));
        assert!(fairness.may_run_heavy(&batches, now_ms + LIGHT_CLIENTS_SEEN_MS));
    }

    #[test]
    fn the_first_client_keeps_its_place_until_it_leaves() {
        let (mut fairness, mut first, mut second) = (Fairness::default(), client(0), client(1));
        fairness.enqueue(&mut first);
        fairness.enqueue(&mut second);
        fairness.enqueue(&mut first);
        assert!(fairness.is_next(first.socket));
        fairness.dequeue(&mut first);
        assert!(fairness.is_next(second.socket) && !first.paused_by.any());
    }
}
