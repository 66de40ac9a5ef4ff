//! BUSY errors: refuses work that waits for a lock of a script that has passed `busy-reply-threshold`.
//!
//! The primary's stream and blocked clients that are being served cannot be refused, and keep waiting. Other work that
//! waits for their locks is then refused too.

use std::sync::{Arc, Weak};

use super::Transactions;
use super::in_progress::Work;
use super::locks::Waiter;
use super::multi::execabort_error_for;
use crate::commands::Error;
use crate::observe::stats::{CallResult, ShardStats};
use crate::resp::Writer;
use crate::session::batch::{Batch, Response, Verdict};
use crate::session::client::PauseReason;
use crate::shard::{Env, Notice, Shard, ShardIo, post_notice};
use crate::transaction::locks::Ticket;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScriptKind {
    Eval,
    Function,
}

impl ScriptKind {
    /// Returns the command whose KILL subcommand ends such a script.
    pub(crate) fn container(self) -> &'static str {
        match self {
            ScriptKind::Eval => "SCRIPT",
            ScriptKind::Function => "FUNCTION",
        }
    }

    pub(crate) fn busy(self) -> Error {
        let container = self.container();
        Error::with(format!(
            "BUSY Redis is busy running a script. You can only call {container} KILL or SHUTDOWN NOSAVE."
        ))
    }
}

/// The busy script for which a lock is marked. Every shard sees the script's end without a message, which the script's
/// reply could overtake.
#[derive(Clone)]
pub(crate) struct BusyScript {
    kind: ScriptKind,
    token: Weak<()>,
}

impl BusyScript {
    /// Names a script that is busy until it drops `token`.
    pub(crate) fn new(kind: ScriptKind, token: &Arc<()>) -> BusyScript {
        BusyScript { kind, token: Arc::downgrade(token) }
    }

    pub(super) fn is_running(&self) -> bool {
        self.token.strong_count() > 0
    }
}

impl PartialEq for BusyScript {
    fn eq(&self, other: &BusyScript) -> bool {
        self.token.ptr_eq(&other.token)
    }
}

impl Transactions {
    /// Marks a lock on any shard as held by a busy script.
    pub(in crate::shard) fn mark_lock_busy(
        &mut self,
        env: &Env,
        io: &mut ShardIo,
        shard: usize,
        ticket: Ticket,
        script: &BusyScript,
    ) {
        if shard == env.id {
            self.locks.mark_busy(ticket, script);
        } else {
            post_notice(io, shard, Notice::LockIsBusy(ticket, script.clone()));
        }
    }

    /// Marks a transaction's locks on all shards as busy, because it waits for a busy script.
    pub(in crate::shard) fn on_blocked_by_script(
        &mut self,
        env: &Env,
        io: &mut ShardIo,
        transaction: usize,
        script: &BusyScript,
    ) {
        for (shard, ticket) in self.in_progress.tickets_of(transaction).collect::<Vec<_>>() {
            self.mark_lock_busy(env, io, shard, ticket, script);
        }
    }
}

impl Shard {
    /// Refuses the work that waits for the locks of busy scripts.
    #[cold]
    pub(super) fn refuse_waiters(&mut self, io: &mut ShardIo) {
        self.transactions.locks.prune_busy();
        if self.transactions.lock_table().waiting() == 0 && !self.transactions.whole_node.has_waiting() {
            return;
        }
        for (busy, script) in self.transactions.locks.busy() {
            for (shard, transaction) in self.transactions.locks.propagate_busy(io, busy, &script) {
                self.notify(io, shard, Notice::TransactionIsStuck(transaction, script.clone()));
            }
            for ticket in self.transactions.locks.refusable_waiters(busy) {
                if let Some(waiter) = self.transactions.locks.cancel(&mut self.gates, ticket) {
                    self.refuse_waiter(io, waiter, script.kind.busy());
                }
            }
            // Also refuse the queued requests to lock all keys of the node. They are not in the lock table yet, and may
            // be queued after the script's own request.
            let Transactions { whole_node, in_progress, .. } = &mut self.transactions;
            whole_node.refuse_waiting(&self.replication, |work| in_progress.refuse(work, script.kind.busy()));
        }
    }

    fn refuse_waiter(&mut self, io: &mut ShardIo, waiter: Waiter, error: Error) {
        match waiter {
            Waiter::Commands { from, mut batch } => {
                match &mut batch.block {
                    Some(block) => {
                        block.watched.iter().for_each(|watched| self.unwatch_here(watched));
                        block.verdict = Verdict::Refused(execabort_error_for(&error));
                    }
                    None => refuse_commands(&mut self.metrics.stats, &mut batch, &error),
                }
                self.answer_batch(io, from, batch);
            }
            Waiter::CheckOut { from, mut checkout } => {
                self.transactions.locks.forget_check_out(from, checkout.transaction);
                checkout.refusal = Some(error);
                let whole_node = self.transactor().answer_check_out(io, from, checkout);
                self.pass_on_whole_node(io, whole_node);
            }
            Waiter::Job(job) => job(self, io, Err(error)),
            Waiter::Round(_) | Waiter::SlotRemoval => unreachable!("this kind of work is never refused"),
        }
    }

    /// Replies with `error` to the command, MULTI block, task or script whose transaction could not get its locks.
    pub(super) fn refuse_work(&mut self, io: &mut ShardIo, work: Work, error: Error) {
        match work {
            Work::Command { socket, batch } => {
                self.metrics.stats.record_rejected(batch.requests[0].command.index());
                self.with_connection(socket, |shard, connection| {
                    let client = &mut connection.client;
                    if !std::mem::take(&mut client.output.muted) {
                        shard.clients.reply_error(&mut shard.metrics.stats, client, &error);
                    }
                    shard.clients.resume(&shard.env.commands, client, PauseReason::TRANSACTION);
                });
            }
            Work::Block { socket } => {
                let verdict = Verdict::Refused(execabort_error_for(&error));
                self.with_connection(socket, |shard, connection| shard.run_block(io, &mut connection.client, &verdict));
            }
            Work::Task { sender, .. } => sender.send(Err(error)),
            Work::Script(job) => self.on_script_transaction(io, job, Err(error)),
            Work::Sequenced { bundles, .. } => self.on_bundle_locked(*bundles, Err(error)),
            Work::Step { .. } | Work::Serve { .. } | Work::ServeDropped(_) => {
                unreachable!("this kind of work is never refused")
            }
        }
    }
}

/// Answers every command of a batch with `error`.
fn refuse_commands(stats: &mut ShardStats, batch: &mut Batch, error: &Error) {
    batch.execute(0..batch.requests.len(), |request, _, out| {
        Writer::new(out, request.origin.proto).error(error.message());
        stats.record_error(error.message());
        Response { end: out.end(), result: CallResult::Rejected, ..Response::default() }
    });
}
