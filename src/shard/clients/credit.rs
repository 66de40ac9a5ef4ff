//! Credit: a large request or reply reserves its part of the headroom before it is read or built.
//!
//! `intake.rs` asks for the credit of requests, and `replies.rs` for that of replies. [`Headroom`] decides. A client
//! without credit waits in its shard's queue. The reservation ends when the memory is allocated, which then counts as in
//! transit until it has left.
//!
//! The node has one *pass* for requests and one for replies. Each goes to the client that has waited longest of those
//! whose work fits, which then gets its credit from the last part of the headroom. So clients that each hold a part of a
//! request cannot deadlock, and work that does not fit delays no smaller work.
//!
//! Invariants
//! - A command that waits for credit holds no lock.
//! - The holder of the pass for replies needs no further input, so the two holders never wait for each other.
//! - Waiters do not wait for each other: if their own requests hold the headroom, the oldest goes first.
//! - A client that stalls loses its pass.
//! - A pass for the entries of keys covers no reply of more than twice their size. Its holder loses it to wait for that.
//! - A client is in the queue at most once for its input, once for a reply, and once per command on another shard.
//! - The stream from a primary needs no credit.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use tracing::warn;

use super::intake::request_bytes;
use super::memory::ClientMemory;
use super::stalls::is_stalled;
use crate::base::resident;
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::Headroom;
use crate::resp::SMALL_REPLY_BYTES;
use crate::runtime::limits::FIRST_RECEIVE_BYTES;
use crate::runtime::{ExecutorId, SocketId};
use crate::session::client::{Client, Connection, Input, PauseReason};
use crate::session::credit::ReplyCredit;
use crate::session::table::ClientTable;
use crate::shard::limits::{CLOSABLE_AFTER_MS, INPUT_POLL, MAX_VALUE_WAIT_MS, MIN_CREDIT_BYTES, STALLED_MS};
use crate::shard::mesh::batches::Batches;
use crate::shard::orders::Order;
use crate::shard::pipeline::admission::Gates;
use crate::shard::{Env, Message, Notice, ShardIo, post_notice};

/// The most credit for [`Need::Unrepeatable`] that does not wait for slow readers. KEYS and a client's first block with
/// an unbounded reply take all of it, so that few run at once.
pub(in crate::shard) const MAX_PROMPT_CREDIT_BYTES: usize = 32 << 20;

/// The purpose of credit.
#[derive(Clone, Copy)]
pub(in crate::shard) enum Need {
    /// To hold more unexecuted input, including a large value.
    Input { held_bytes: usize, allowed_bytes: usize, value_bytes: usize },
    /// To begin the client's next command, which cannot be repeated and has a reply of unknown size.
    Unrepeatable,
    /// The entries for the keys of its next command (`admission/many_keys.rs`).
    Entries,
    /// The entries for the keys of a split command that will begin anew as a transaction.
    EntriesInFlight,
    /// The reply to its next command.
    Command,
    /// The reply to its next deferred read, or to the command that will begin its transaction anew.
    InFlight,
    /// The reply to a command that this shard holds back.
    Remote(ExecutorId),
}

impl Need {
    /// Returns the value of [`Client::begun_requests`] once the request with this need has begun.
    fn request_of(self, client: &Client) -> u64 {
        client.begun_requests() + u64::from(!self.is_in_flight())
    }

    fn held_bytes(self) -> usize {
        if let Need::Input { held_bytes, .. } = self { held_bytes } else { 0 }
    }

    /// Returns whether a request has outgrown its first credit, half of which is for input.
    fn is_long_request(self) -> bool {
        self.held_bytes() >= threshold!(MIN_CREDIT_BYTES) / 2
    }

    pub(super) fn is_in_flight(self) -> bool {
        matches!(self, Need::EntriesInFlight | Need::InFlight | Need::Remote(_))
    }

    fn is_entries(self) -> bool {
        matches!(self, Need::Entries | Need::EntriesInFlight)
    }

    /// Returns whether `bytes` are granted without the pass.
    fn is_free(self, headroom: Headroom, bytes: usize) -> bool {
        match self {
            Need::Input { .. } | Need::Unrepeatable => headroom.grants(bytes),
            Need::EntriesInFlight if bytes <= MIN_CREDIT_BYTES => headroom.grants(bytes),
            _ => bytes <= headroom.room_for_reply(),
        }
    }
}

#[derive(Clone, Copy)]
struct Waiter {
    socket: SocketId,
    need: Need,
    bytes: usize,
    since_ms: u64,
}

impl Waiter {
    /// Returns whether the pass would let the work finish without endangering the node.
    fn fits(&self, env: &Env, pass: &Pass, headroom: Headroom) -> bool {
        let fits = match self.need {
            // An unfinished request frees its memory only by finishing.
            Need::Input { value_bytes, .. } if value_bytes == 0 || self.need.is_long_request() => true,
            // Its reply is probably small, so it waits for readers only after one such reply was not.
            Need::Unrepeatable if self.bytes <= MAX_PROMPT_CREDIT_BYTES => {
                !headroom.is_critical() || !headroom.is_fatal() && !is_recent(env, &pass.large_unmeasured_ms)
            }
            // Most entries are freed when their command ends, so they do not wait for slow readers either.
            Need::Entries | Need::EntriesInFlight if headroom.admits_value(self.bytes) => true,
            _ => headroom.admits_oldest(self.bytes),
        };
        let waiting_bytes = env.shared.clients.totals.waiting_bytes.load(Relaxed);
        fits || headroom.admits_beside_waiters(self.bytes, waiting_bytes) || self.has_timed_out(env)
    }

    fn has_timed_out(&self, env: &Env) -> bool {
        env.now.steady_ms.abs_diff(self.since_ms) >= MAX_VALUE_WAIT_MS
    }
}

struct PassHolder {
    socket: SocketId,
    need: Need,
    /// The request that the pass is for, by [`Need::request_of`].
    request: u64,
    since_ms: u64,
}

impl PassHolder {
    /// Returns whether the client still needs the pass, and need not give way.
    fn keeps_pass(
        &self,
        connection: &mut Connection,
        headroom: Headroom,
        io: &mut ShardIo,
        now_ms: u64,
        is_paused: bool,
    ) -> bool {
        let Connection { input, client } = connection;
        let held_ms = now_ms.abs_diff(self.since_ms);
        if held_ms >= CLOSABLE_AFTER_MS && is_stalled(io, client, now_ms, CLOSABLE_AFTER_MS) {
            return false;
        }
        let is_unfinished = is_unanswered(input, client, self.request);
        if let Need::Input { .. } = self.need {
            // A lone value has all its memory from the first byte on.
            let value_bytes = input.parser.large().map_or(0, |value| value.reserved_bytes());
            let is_lone_value = value_bytes > 0 && request_bytes(input, client) - value_bytes < FIRST_RECEIVE_BYTES;
            let gives_way = if is_lone_value {
                held_ms >= CLOSABLE_AFTER_MS
            } else {
                held_ms >= MAX_VALUE_WAIT_MS && headroom.shortage(value_bytes) == 0
            };
            return is_unfinished && !gives_way;
        }
        if is_paused && held_ms >= STALLED_MS {
            // The command probably waits for the end of the pause.
            client.credit.grant.iter_mut().for_each(|grant| grant.reservation.release(usize::MAX));
            return false;
        }
        is_unfinished && (held_ms < CLOSABLE_AFTER_MS || headroom.is_exhausted())
    }
}

#[derive(Default)]
pub(super) struct Pass {
    is_taken: AtomicBool,
    /// The highest claim of any shard, or 0. Shards renew their claims in each tick.
    claim: AtomicU64,
    /// When a holder's unmeasured reply last turned out to be large.
    large_unmeasured_ms: AtomicU64,
    /// When a client was last found to have waited [`CLOSABLE_AFTER_MS`] for the least credit.
    starved_ms: AtomicU64,
}

fn is_recent(env: &Env, time_ms: &AtomicU64) -> bool {
    env.now.steady_ms.abs_diff(time_ms.load(Relaxed)) < CLOSABLE_AFTER_MS
}

impl Pass {
    /// Returns whether even the least credit has recently been overdue.
    pub(super) fn is_starved(&self, env: &Env) -> bool {
        is_recent(env, &self.starved_ms)
    }

    fn shard_of_oldest_waiter(&self) -> Option<ExecutorId> {
        let claim = self.claim.load(Relaxed);
        (claim > 0).then_some(usize::from(!claim as u16))
    }
}

/// One shard's clients that wait for the credit for a request, or those that wait for that for a reply.
#[derive(Default)]
pub(super) struct CreditQueue {
    waiters: VecDeque<Waiter>,
    holder: Option<PassHolder>,
    /// This shard's claim on the pass, or 0. It is the higher, the longer the first waiter that fits has waited.
    claim: u64,
    /// The headroom that stalled clients must give up, because others have waited for [`CLOSABLE_AFTER_MS`].
    overdue_bytes: usize,
    /// Whether unfinished requests hold this shard's part of a quarter of a tight headroom. A request that has outgrown
    /// its first credit then needs the pass. Otherwise all would grow in small steps until none could finish.
    is_crowded: bool,
    /// The time from which another wait of [`MAX_VALUE_WAIT_MS`] is logged.
    next_warning_ms: u64,
}

impl CreditQueue {
    #[inline]
    fn is_idle(&self) -> bool {
        self.waiters.is_empty() && self.holder.is_none()
    }

    /// Returns whether a client holds the pass for a request that has begun, so that it may begin no other.
    pub(super) fn has_used_pass(&self, client: &Client) -> bool {
        self.holder.as_ref().is_some_and(|it| it.socket == client.socket && client.begun_requests() >= it.request)
    }

    /// Returns whether a client has held the pass for less than [`CLOSABLE_AFTER_MS`].
    pub(super) fn has_new_pass(&self, socket: SocketId, now_ms: u64) -> bool {
        self.holder.as_ref().is_some_and(|it| it.socket == socket && now_ms.abs_diff(it.since_ms) < CLOSABLE_AFTER_MS)
    }

    fn holds_pass(&self, socket: SocketId) -> bool {
        self.holder.as_ref().is_some_and(|holder| holder.socket == socket)
    }

    fn grant(&self, headroom: Headroom, client: &mut Client, need: Need, bytes: usize) -> bool {
        if !need.is_in_flight() && self.has_used_pass(client) {
            return false;
        }
        if self.is_crowded && need.is_long_request() && !self.holds_pass(client.socket) {
            return false;
        }
        let covers = |it: &PassHolder| it.socket == client.socket && (need.is_entries() || !it.need.is_entries());
        let overdraft = || self.holder.as_ref().is_some_and(covers).then(|| headroom.reserve_up_to(bytes));
        let free = need.is_free(headroom, bytes).then(|| headroom.reserve(bytes)).flatten();
        let Some(reservation) = free.or_else(overdraft) else { return false };
        let request = need.request_of(client);
        let grant = client.credit.grant.get_or_insert_default();
        grant.reservation.merge(reservation);
        grant.until_request = grant.until_request.max(request);
        if let Need::Input { allowed_bytes, value_bytes, .. } = need {
            grant.input_bytes = allowed_bytes;
            grant.value_bytes = value_bytes;
        } else {
            grant.reply_bytes = bytes;
        }
        true
    }

    /// Ends the pass of a holder that no longer needs it, or must give way.
    fn review_pass(
        &mut self,
        env: &Env,
        pass: &Pass,
        headroom: Headroom,
        clients: &mut ClientTable,
        io: &mut ShardIo,
        is_paused: bool,
    ) {
        let is_done = |holder: &mut PassHolder| {
            holder.need.is_entries() && self.waiters.iter().any(|waiter| waiter.socket == holder.socket)
                || !clients
                    .get_mut(holder.socket)
                    .is_some_and(|it| holder.keeps_pass(it, headroom, io, env.now.steady_ms, is_paused))
        };
        if let Some(PassHolder { socket, need, .. }) = self.holder.take_if(is_done) {
            let has_large_reply = clients.get(socket).is_some_and(|client| client.output_bytes() > SMALL_REPLY_BYTES);
            if has_large_reply && matches!(need, Need::Unrepeatable) {
                pass.large_unmeasured_ms.store(env.now.steady_ms, Relaxed);
            }
            pass.is_taken.store(false, Release);
            if let Some(shard) = pass.shard_of_oldest_waiter().filter(|shard| *shard != env.id && *shard < env.shards())
            {
                io.post(shard, Message::order(Order::Wake));
            }
        }
    }

    #[cold]
    fn serve(
        &mut self,
        env: &Env,
        pass: &Pass,
        headroom: Headroom,
        clients: &mut ClientTable,
        batches: &mut Batches,
        io: &mut ShardIo,
    ) {
        let now_ms = env.now.steady_ms;
        if self.waiters.front().is_some_and(|oldest| oldest.has_timed_out(env)) && now_ms >= self.next_warning_ms {
            self.next_warning_ms = now_ms + MAX_VALUE_WAIT_MS;
            warn!("A client has waited for memory for {} s. Leave more above 'maxmemory'.", MAX_VALUE_WAIT_MS / 1000);
        }
        self.take_pass(env, pass, headroom, clients);
        self.resume_waiters(env, headroom, clients, batches, io);
        self.claim_pass(env, pass, headroom);
        let overdue = self.waiters.iter().take_while(|waiter| now_ms.abs_diff(waiter.since_ms) >= CLOSABLE_AFTER_MS);
        if overdue.clone().any(|waiter| waiter.bytes <= MIN_CREDIT_BYTES) {
            pass.starved_ms.store(now_ms, Relaxed);
        }
        let oldest_bytes = overdue.clone().next().map_or(0, |waiter| waiter.bytes.min(headroom.bytes));
        self.overdue_bytes =
            overdue.map(|waiter| 2 * waiter.bytes).sum::<usize>().min(headroom.half()).max(oldest_bytes);
    }

    /// Decides whether the queue is crowded, given the size of this shard's unfinished requests.
    pub(super) fn note_held_bytes(&mut self, env: &Env, headroom: Headroom, bytes: usize) {
        self.is_crowded = headroom.is_tight() && bytes > headroom.half() / 2 / env.shared.active_shards();
    }

    /// Renews this shard's claim. Returns its first waiter that fits, if no other shard has an older one.
    fn claim_pass(&mut self, env: &Env, pass: &Pass, headroom: Headroom) -> Option<Waiter> {
        let first = self.waiters.iter().find(|waiter| waiter.fits(env, pass, headroom)).copied();
        let claim = first.map_or(0, |first| !(first.since_ms << u16::BITS | env.id as u64));
        if claim != self.claim {
            _ = pass.claim.compare_exchange(self.claim, 0, Relaxed, Relaxed);
            self.claim = claim;
        }
        first.filter(|_| pass.claim.fetch_max(claim, Relaxed) <= claim)
    }

    fn take_pass(&mut self, env: &Env, pass: &Pass, headroom: Headroom, clients: &ClientTable) {
        if let Some(Waiter { socket, need, .. }) = self.claim_pass(env, pass, headroom)
            && !pass.is_taken.swap(true, Acquire)
        {
            rare_path!("the oldest waiter gets the pass");
            let request = clients.get(socket).map_or(0, |client| need.request_of(client));
            self.holder = Some(PassHolder { socket, need, request, since_ms: env.now.steady_ms });
        }
    }

    /// Resumes the waiters that get credit now, oldest first.
    fn resume_waiters(
        &mut self,
        env: &Env,
        headroom: Headroom,
        clients: &mut ClientTable,
        batches: &mut Batches,
        io: &mut ShardIo,
    ) {
        let mut waiters = std::mem::take(&mut self.waiters);
        waiters.retain(|&Waiter { socket, need, bytes, .. }| {
            if !need.is_free(headroom, bytes) && !self.holds_pass(socket) && clients.get(socket).is_some() {
                return true;
            }
            let is_granted = clients.with_client(socket, |clients, client| {
                let is_granted = self.grant(headroom, client, need, bytes);
                if is_granted {
                    resume(env, clients, client, need);
                }
                is_granted
            });
            if is_granted == Some(false) {
                return true;
            }
            let Need::Remote(shard) = need else { return false };
            if shard == env.id {
                batches.release_commands_of((shard, socket));
                io.tick_again();
            } else if !clients.get(socket).is_some_and(|client| client.output.held_back.is_on(shard)) {
                // A client that does not read is released when it reads again.
                post_notice(io, shard, Notice::ReadsAgain(socket));
            }
            false
        });
        self.waiters = waiters;
    }
}

fn resume(env: &Env, clients: &mut ClientTable, client: &mut Client, need: Need) {
    client.output.held_ms = env.now.steady_ms;
    match need {
        Need::Input { .. } => {
            client.credit.awaits_input = false;
            clients.schedule(client.socket);
        }
        Need::Unrepeatable | Need::Entries | Need::Command => {
            client.credit.reply = ReplyCredit::Granted;
            clients.resume(&env.commands, client, PauseReason::MEMORY);
        }
        Need::EntriesInFlight | Need::InFlight => {
            client.credit.reply = ReplyCredit::Granted;
            clients.schedule(client.socket);
        }
        Need::Remote(_) => {}
    }
}

/// Returns whether a client's request with this number is still being received, waiting or running.
fn is_unanswered(input: &Input, client: &Client, request: u64) -> bool {
    client.has_commands_in_flight()
        || client.is_dropped_reader()
        || client.begun_requests() < request && request_bytes(input, client) > 0
}

/// Ends a client's reservation once its request has been answered, and the part for a value once that has its buffer.
#[inline]
pub(super) fn return_spent_credit(Connection { input, client }: &mut Connection) {
    let Some(until_request) = client.credit.grant.as_ref().map(|grant| grant.until_request) else { return };
    if !is_unanswered(input, client, until_request) {
        client.credit.grant = None;
        if client.credit.reply.is_granted() {
            client.credit.reply = ReplyCredit::None;
        }
    } else if let (Some(grant), Some(value)) = (&mut client.credit.grant, input.parser.large())
        && value.reserved_bytes() >= grant.value_bytes
    {
        grant.reservation.release(std::mem::take(&mut grant.value_bytes));
    }
}

impl ClientMemory {
    fn queue_for(&mut self, need: Need) -> &mut CreditQueue {
        if let Need::Input { .. } = need { &mut self.requests } else { &mut self.replies }
    }

    /// Returns whether a client of this shard waits for credit or holds a pass.
    #[inline]
    pub(in crate::shard) fn has_credit_work(&self) -> bool {
        !(self.requests.is_idle() && self.replies.is_idle())
    }

    /// Returns the headroom that stalled clients must give up for this shard's waiting clients.
    #[inline]
    pub(super) fn wanted_bytes(&self) -> usize {
        self.unread.wanted_bytes.max(self.requests.overdue_bytes).max(self.replies.overdue_bytes)
    }

    /// Returns whether work of `bytes` needs credit, if `count` times as much may begin at once.
    pub(super) fn needs_credit(&self, bytes: usize, count: usize) -> bool {
        bytes > threshold!(MIN_CREDIT_BYTES)
            && self.headroom.used_bytes.saturating_add(bytes.saturating_mul(count)) > self.headroom.half()
    }

    /// Gives a client `bytes` of credit if they are free. Returns whether it did.
    pub(super) fn take_credit(&mut self, env: &Env, client: &mut Client, need: Need, bytes: usize) -> bool {
        self.refresh_headroom(env.now.steady_ms);
        let headroom = self.headroom;
        self.queue_for(need).grant(headroom, client, need, bytes)
    }

    /// Queues a client for credit. The caller must keep it from doing the work meanwhile.
    pub(in crate::shard) fn await_credit(&mut self, env: &Env, socket: SocketId, need: Need, bytes: usize) {
        // The buffer of a reply or of a long request passes through many sizes, whose pages would stay resident.
        if !matches!(need, Need::Input { .. }) || need.is_long_request() {
            resident::note_shortage();
        }
        self.queue_for(need).waiters.push_back(Waiter { socket, need, bytes, since_ms: env.now.steady_ms });
    }

    /// Passes free credit on to the waiting clients. Runs at the end of each tick.
    #[inline]
    pub(super) fn distribute_credit(
        &mut self,
        env: &Env,
        gates: &Gates,
        clients: &mut ClientTable,
        batches: &mut Batches,
        io: &mut ShardIo,
    ) {
        if self.has_credit_work() {
            self.refresh_headroom(env.now.steady_ms);
            self.count_waiting_bytes(env, clients);
            let totals = &env.shared.clients.totals;
            for (queue, pass) in [(&mut self.requests, &totals.request_pass), (&mut self.replies, &totals.reply_pass)] {
                queue.review_pass(env, pass, self.headroom, clients, io, gates.paused);
                queue.serve(env, pass, self.headroom, clients, batches, io);
            }
            if !self.has_credit_work() {
                self.count_waiting_bytes(env, clients);
            }
            // No event reports the memory that other shards free.
            io.wake_within(INPUT_POLL);
        }
    }

    /// Publishes the memory that the requests of this shard's waiters hold.
    #[cold]
    fn count_waiting_bytes(&mut self, env: &Env, clients: &mut ClientTable) {
        let waiters = self.requests.waiters.iter().chain(&self.replies.waiters);
        let bytes = waiters.filter_map(|waiter| Some(clients.get_mut(waiter.socket)?.request_memory_bytes())).sum();
        let before = std::mem::replace(&mut self.waiting_bytes, bytes);
        env.shared.clients.totals.waiting_bytes.fetch_add(bytes.wrapping_sub(before), Relaxed);
        self.requests.note_held_bytes(env, self.headroom, bytes);
    }
}
