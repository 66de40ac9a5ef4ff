//! Delays the commands that follow a push until the blocked moves (BLMOVE, BRPOPLPUSH, BLMOVEM) that it wakes have run.
//!
//! A round locks only the source. The destination may be on another shard, locked, or the source of another move. So
//! while any move of the node is *due*, admission delays each command that may use a key of any blocked move.
//!
//! Invariants
//! - A move is due from the push to its source until the source's round has ended. The source's owner has a hold on the
//!   node's [`Period`] meanwhile. A push to a borrowed key adds a hold too, which returns to the owner with the key.
//! - A move pushes before its own round ends, so a chain of moves lies within one period.
//! - A delayed command holds no locks, and admitted work is never delayed, so there is no deadlock.
//! - New pushes to sources are delayed too, so each period ends. A command does not wait for the period after that.
//! - Nothing is delayed during a client pause or while a script is busy, because a move may then wait indefinitely.

use std::mem::take;
use std::sync::atomic::Ordering::SeqCst;

use super::Transactions;
use crate::base::shrinking::Set;
use crate::base::swarm::rare_path;
use crate::commands::{Command, Handler, Server};
use crate::keyspace::{ChangeKind, Hasher, KeyHash, Keyspace};
use crate::resp::Args;
use crate::runtime::SocketId;
use crate::session::client::{Blocked, Client, PauseReason};
use crate::session::multi::Needs;
use crate::session::table::ClientTable;
use crate::shard::clients::pauses::Pauses;
use crate::shard::pipeline::{Dispatch, Request};
use crate::shard::{Env, Notice, ShardIo, post_notice};
use crate::transaction::blocked_moves::Period;
use crate::transaction::checkout::{CheckOut, for_each_claim};
use crate::transaction::waiters::KeyId;

/// One shard's due moves, and its clients that wait for those of any shard.
#[derive(Default)]
pub(super) struct DueMoves {
    /// This shard's keys that are the sources of due moves.
    sources: Set<KeyId>,
    /// The holds that this shard releases once `sources` is empty.
    holds: u32,
    /// The delayed clients, each with the period whose end it awaits.
    delayed: Vec<(SocketId, Period)>,
}

impl DueMoves {
    /// Makes the moves from a key due, if there are any, because the key is about to get a round.
    pub(super) fn on_ready(&mut self, env: &Env, name: KeyId) {
        if env.shared.blocked_moves.is_source(name.key_hash()) && self.sources.insert(name) && self.holds == 0 {
            env.shared.blocked_moves.add_hold();
            self.holds = 1;
        }
    }

    /// Takes over the hold that returns with borrowed keys, if there is one.
    pub(super) fn on_check_in(&mut self, checkout: &CheckOut) {
        self.holds += u32::from(checkout.has_due_move);
    }

    fn resume_clients(&mut self, env: &Env, clients: &mut ClientTable, pauses: &Pauses) {
        // Set the flag first: either this shard sees the period's end, or the shard that ends it sees the flag.
        let awaits_moves = &env.shared.of(env.id).awaits_moves;
        awaits_moves.store(true, SeqCst);
        let current = pauses.period_to_await(env);
        let delayed = &mut self.delayed;
        for (socket, _) in delayed.extract_if(.., |(_, period)| Some(*period) != current) {
            if let Some(connection) = clients.get_mut(socket) {
                connection.client.has_awaited_moves = true;
                clients.resume_socket(&env.commands, socket, PauseReason::DUE_MOVES);
            }
        }
        if delayed.is_empty() {
            awaits_moves.store(false, SeqCst);
        }
    }
}

/// Returns whether a change to a key may wake a blocked move.
#[inline]
pub(super) fn may_wake_move(env: &Env, key: KeyHash, change: ChangeKind) -> bool {
    env.shared.blocked_moves.is_source(key) && matches!(change, ChangeKind::Modified | ChangeKind::Ready)
}

/// Keeps moves due until borrowed keys have reached their owner, because the writer's reply may be faster.
pub(super) fn hold_until_check_in(env: &Env, checkout: &mut CheckOut) {
    if !std::mem::replace(&mut checkout.has_due_move, true) {
        env.shared.blocked_moves.add_hold();
    }
}

/// Returns the source and the destination of a blocked command, if it is a move.
pub(super) fn keys_of_move(hasher: &Hasher, blocked: &Blocked) -> Option<[KeyHash; 2]> {
    Some([blocked.keys.start, blocked.extra_key?].map(|at| hasher.hash(blocked.args.args().get(at))))
}

fn may_observe_move(
    env: &Env,
    dispatch: &Dispatch,
    keyspace: &Keyspace,
    client: &Client,
    request: &Request<'_>,
) -> bool {
    let hasher = keyspace.hasher();
    match client.block.queued.as_ref().map(|multi| &multi.batch) {
        None => may_use_key_of_move(env, hasher, request.command, request.args),
        Some(batch) if request.id == dispatch.exec_id => {
            let mut commands = batch.requests.iter().map(|each| (env.commands.get(each.command), batch.args(each)));
            !client.block.watched.is_empty()
                || commands.any(|(command, args)| may_use_key_of_move(env, hasher, command, &args))
        }
        Some(_) => false,
    }
}

impl Pauses {
    fn period_to_await(&self, env: &Env) -> Option<Period> {
        let shared = &env.shared;
        shared.blocked_moves.period().filter(|_| !self.is_paused() && shared.scripting.long.busy_kind().is_none())
    }
}

impl Transactions {
    fn release_holds(&mut self, env: &Env, io: &mut ShardIo) {
        let Transactions { due_moves, ready_keys, waiters, .. } = self;
        due_moves.sources.retain(|name| ready_keys.awaits_lock(*name) || waiters.has_round(*name));
        if due_moves.sources.is_empty() && env.shared.blocked_moves.release(take(&mut due_moves.holds)) {
            for &shard in env.live.iter().filter(|shard| **shard != env.id) {
                if env.shared.of(shard).awaits_moves.load(SeqCst) {
                    post_notice(io, shard, Notice::MovesServed);
                }
            }
        }
    }

    /// Pauses a client if its command must wait for due moves, and returns whether it did.
    #[cold]
    pub(in crate::shard) fn delay_for_due_moves(
        &mut self,
        env: &Env,
        dispatch: &Dispatch,
        keyspace: &Keyspace,
        pauses: &Pauses,
        client: &mut Client,
        request: &Request<'_>,
    ) -> bool {
        rare_path!("a command meets a woken move");
        if take(&mut client.has_awaited_moves) || client.session.modes.from_primary {
            return false;
        }
        let Some(period) =
            pauses.period_to_await(env).filter(|_| may_observe_move(env, dispatch, keyspace, client, request))
        else {
            return false;
        };
        if client.output.replies.is_empty() {
            client.paused_by.add(PauseReason::DUE_MOVES);
            self.due_moves.delayed.push((client.socket, period));
        } else {
            // An earlier command may be a push that runs only after this period.
            client.paused_by.add(PauseReason::BARRIER);
        }
        true
    }

    /// Releases this shard's holds if its due moves have run, and resumes the clients whose period has ended.
    #[inline]
    pub(in crate::shard) fn finish_due_moves(
        &mut self,
        env: &Env,
        clients: &mut ClientTable,
        pauses: &Pauses,
        io: &mut ShardIo,
    ) {
        if self.due_moves.holds > 0 {
            self.release_holds(env, io);
        }
        if !self.due_moves.delayed.is_empty() {
            self.due_moves.resume_clients(env, clients, pauses);
        }
    }
}

fn may_use_key_of_move(env: &Env, hasher: &Hasher, command: &Command, args: &Args<'_>) -> bool {
    // Monitoring and FUNCTION KILL must work while a move waits for a long script.
    if matches!(command.handler, Handler::Server(Server::Cluster | Server::Function | Server::Info)) {
        return false;
    }
    let mut may_use = Needs::of(command, args) == Needs::Everything;
    for_each_claim(command, args, 0, |_, key, _| {
        may_use = may_use || env.shared.blocked_moves.is_source_or_destination(hasher.hash(key));
    });
    may_use
}
