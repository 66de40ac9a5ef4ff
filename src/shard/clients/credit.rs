//! Credit: a large request or reply reserves its part of the headroom before it is read or built.
//!
//! `intake.rs` asks for the credit of requests, and `large_replies.rs` for that of replies. [`Headroom::grants`] decides.
//! A client without credit waits in its shard's queue. The reservation ends when the reply is built, which then counts
//! as memory in transit until it has left.
//!
//! The node has one *pass*, which goes to the client that has waited longest. Its holder gets any credit for one
//! request. So clients that each hold a part of a request cannot deadlock, and a node without headroom builds one
//! large reply at a time.
//!
//! Invariants
//! - A command that waits for credit holds no lock.
//! - While the headroom is exhausted, the pass moves on only when its holder's reply has left, or the holder has
//!   stalled. Otherwise it moves on after [`CLOSABLE_AFTER_MS`] at the latest.
//! - A client is in the queue at most once for its input, once for a reply, and once per command on another shard.
//! - The stream from a primary needs no credit.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use super::evicting::is_stalled;
use super::intake::request_bytes;
use super::memory::ClientMemory;
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::Headroom;
use crate::runtime::{ExecutorId, SocketId};
use crate::session::client::{Client, Connection, PauseReason};
use crate::session::credit::ReplyCredit;
use crate::session::table::ClientTable;
use crate::shard::limits::{CLOSABLE_AFTER_MS, INPUT_POLL, MIN_CREDIT_BYTES};
use crate::shard::{Env, Notice, ShardIo, post_notice};

/// The purpose of credit.
#[derive(Clone, Copy)]
pub(in crate::shard) enum Need {
    /// To hold this many bytes of unexecuted input.
    Input(usize),
    /// The reply to the client's next command.
    Command,
    /// The reply to its next deferred read.
    DeferredRead,
    /// The reply to a command that this shard holds back.
    Remote(ExecutorId),
}

impl Need {
    /// Returns the value of [`Client::begun_requests`] once the request with this need has begun.
    fn request_of(self, client: &Client) -> u64 {
        client.begun_requests() + u64::from(!self.is_in_flight())
    }

    fn is_in_flight(self) -> bool {
        matches!(self, Need::DeferredRead | Need::Remote(_))
    }
}

struct Waiter {
    socket: SocketId,
    need: Need,
    bytes: usize,
    since_ms: u64,
}

struct PassHolder {
    socket: SocketId,
    /// The request that the pass is for, by [`Need::request_of`].
    request: u64,
    since_ms: u64,
}

/// The node's pass.
#[derive(Default)]
pub(super) struct Pass {
    is_taken: AtomicBool,
    /// The highest claim of any shard, or 0. Shards renew their claims in each tick.
    claim: AtomicU64,
}

/// One shard's clients that wait for credit.
#[derive(Default)]
pub(super) struct CreditQueue {
    waiters: VecDeque<Waiter>,
    holder: Option<PassHolder>,
    /// This shard's claim on the pass, or 0. It is the higher, the longer the first waiter has waited.
    claim: u64,
    /// The headroom that stalled clients must give up, because others have waited for [`CLOSABLE_AFTER_MS`].
    pub overdue_bytes: usize,
}

impl CreditQueue {
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.waiters.is_empty() && self.holder.is_none()
    }

    /// Returns whether a client holds the pass for a request that has begun, so that it may begin no other.
    pub(super) fn has_used_pass(&self, client: &Client) -> bool {
        self.holder.as_ref().is_some_and(|it| it.socket == client.socket && client.begun_requests() >= it.request)
    }

    fn holds_pass(&self, socket: SocketId) -> bool {
        self.holder.as_ref().is_some_and(|holder| holder.socket == socket)
    }

    fn grant(&self, headroom: Headroom, client: &mut Client, need: Need, bytes: usize) -> bool {
        if !need.is_in_flight() && self.has_used_pass(client) {
            return false;
        }
        let overdraft = || self.holds_pass(client.socket).then(|| headroom.reserve_up_to(bytes));
        let Some(reservation) = headroom.reserve(bytes).or_else(overdraft) else { return false };
        let request = need.request_of(client);
        let grant = client.credit.grant.get_or_insert_default();
        grant.reservation.merge(reservation);
        grant.until_request = grant.until_request.max(request);
        if let Need::Input(input_bytes) = need {
            grant.input_bytes = input_bytes;
        }
        true
    }

    /// Returns the pass if its holder no longer needs it, or must give way.
    fn review_pass(&mut self, env: &Env, headroom: Headroom, clients: &mut ClientTable, io: &mut ShardIo) {
        let Some(holder) = &self.holder else { return };
        let now_ms = env.now.steady_ms;
        let is_due = now_ms.abs_diff(holder.since_ms) >= CLOSABLE_AFTER_MS;
        let keeps = clients.get_mut(holder.socket).is_some_and(|connection| {
            return_spent_credit(connection);
            let client = &mut connection.client;
            let is_sending = headroom.is_tight() && client.output_bytes() >= threshold!(MIN_CREDIT_BYTES);
            let gives_way = is_due && (!headroom.is_exhausted() || is_stalled(io, client, now_ms));
            (client.credit.grant.is_some() || is_sending) && !gives_way
        });
        if !keeps {
            self.holder = None;
            env.shared.clients.totals.pass.is_taken.store(false, Release);
        }
    }

    /// Renews this shard's claim, and returns whether its first waiter is the node's oldest.
    fn claim_pass(&mut self, env: &Env) -> bool {
        let highest = &env.shared.clients.totals.pass.claim;
        let claim = self.waiters.front().map_or(0, |first| !(first.since_ms << u16::BITS | env.id as u64));
        if claim != self.claim {
            _ = highest.compare_exchange(self.claim, 0, Relaxed, Relaxed);
            self.claim = claim;
        }
        claim > 0 && highest.fetch_max(claim, Relaxed) <= claim
    }

    fn take_pass(&mut self, env: &Env, clients: &ClientTable) {
        if self.claim_pass(env)
            && let Some(first) = self.waiters.front()
            && !env.shared.clients.totals.pass.is_taken.swap(true, Acquire)
        {
            rare_path!("the oldest waiter gets the pass");
            let request = clients.get(first.socket).map_or(0, |client| first.need.request_of(client));
            self.holder = Some(PassHolder { socket: first.socket, request, since_ms: env.now.steady_ms });
        }
    }

    /// Resumes the waiters that get credit now, oldest first.
    fn resume_waiters(&mut self, env: &Env, headroom: Headroom, clients: &mut ClientTable, io: &mut ShardIo) {
        let mut waiters = std::mem::take(&mut self.waiters);
        waiters.retain(|&Waiter { socket, need, bytes, .. }| {
            if !headroom.grants(bytes) && !self.holds_pass(socket) && clients.get(socket).is_some() {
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
            if let Need::Remote(shard) = need {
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
        Need::Input(_) => {
            client.credit.awaits_input = false;
            clients.schedule(client.socket);
        }
        Need::Command => {
            client.credit.reply = ReplyCredit::Granted;
            clients.resume(&env.commands, client, PauseReason::MEMORY);
        }
        Need::DeferredRead => client.credit.reply = ReplyCredit::Granted,
        Need::Remote(_) => {}
    }
}

/// Ends a client's reservation once its request has been answered.
#[inline]
pub(super) fn return_spent_credit(Connection { input, client }: &mut Connection) {
    if let Some(grant) = &client.credit.grant
        && !client.has_commands_in_flight()
        && (client.begun_requests() >= grant.until_request || request_bytes(input, client) == 0)
    {
        client.credit.grant = None;
        if client.credit.reply == ReplyCredit::Granted {
            client.credit.reply = ReplyCredit::None;
        }
    }
}

impl ClientMemory {
    /// Gives a client `bytes` of credit if they are free. Returns whether it did.
    pub(super) fn take_credit(&mut self, env: &Env, client: &mut Client, need: Need, bytes: usize) -> bool {
        self.refresh_headroom(env.now.steady_ms);
        self.credit.grant(self.headroom, client, need, bytes)
    }

    /// Queues a client for credit. The caller must keep it from doing the work meanwhile.
    pub(in crate::shard) fn await_credit(&mut self, env: &Env, socket: SocketId, need: Need, bytes: usize) {
        self.credit.waiters.push_back(Waiter { socket, need, bytes, since_ms: env.now.steady_ms });
    }

    /// Passes free credit on to the waiting clients. Runs at the end of each tick.
    #[inline]
    pub(super) fn distribute_credit(&mut self, env: &Env, clients: &mut ClientTable, io: &mut ShardIo) {
        if !self.credit.is_idle() {
            self.serve_credit_queue(env, clients, io);
        }
    }

    #[cold]
    fn serve_credit_queue(&mut self, env: &Env, clients: &mut ClientTable, io: &mut ShardIo) {
        self.refresh_headroom(env.now.steady_ms);
        let headroom = self.headroom;
        let queue = &mut self.credit;
        queue.review_pass(env, headroom, clients, io);
        queue.take_pass(env, clients);
        queue.resume_waiters(env, headroom, clients, io);
        queue.claim_pass(env);
        let overdue =
            queue.waiters.iter().take_while(|it| env.now.steady_ms.abs_diff(it.since_ms) >= CLOSABLE_AFTER_MS);
        queue.overdue_bytes = overdue.map(|waiter| 2 * waiter.bytes).sum::<usize>().min(headroom.half());
        // No event reports the memory that other shards free.
        io.wake_within(INPUT_POLL);
    }
}
