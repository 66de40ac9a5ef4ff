//! BUSY errors: refuses work that waits for a lock of a script that has passed `busy-reply-threshold`.
//!
//! The primary's stream and blocked clients that are being served cannot be refused, and keep waiting. Work that waits
//! for their locks is refused in turn.

use std::sync::atomic::Ordering;

use super::cross_shard::{Waiter, Work};
use super::multi::aborted_by;
use crate::commands::{Error, Outcome};
use crate::observe::stats::CallResult;
use crate::resp::Writer;
use crate::session::batch::{Batch, Response, Verdict};
use crate::session::client::PauseReason;
use crate::shard::limits::BUSY_LOCKS;
use crate::shard::{Notice, Shard, ShardIo};
use crate::transaction::locks::Ticket;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptKind {
    Eval,
    Function,
}

impl ScriptKind {
    /// Returns the command whose KILL subcommand ends such a script.
    pub fn container(self) -> &'static str {
        match self {
            ScriptKind::Eval => "SCRIPT",
            ScriptKind::Function => "FUNCTION",
        }
    }

    pub fn busy(self) -> Error {
        let container = self.container();
        Error::with(format!(
            "BUSY Redis is busy running a script. You can only call {container} KILL or SHUTDOWN NOSAVE."
        ))
    }
}

impl Shard {
    /// Marks a lock on this shard as held by a busy script, until it is released.
    pub(in crate::shard) fn mark_busy(&mut self, ticket: Ticket, kind: ScriptKind) {
        self.transactions.busy.insert(ticket, kind);
    }

    /// Fails with BUSY if a busy script holds locks. For commands such as SAVE, which need the whole node and cannot be
    /// refused later.
    pub(in crate::shard) fn check_no_busy_script(&self) -> Outcome {
        if self.env.shared.busy_scripts.load(Ordering::Relaxed) > 0 { Err(ScriptKind::Eval.busy()) } else { Ok(()) }
    }

    #[cold]
    pub(super) fn refuse_waiters(&mut self, io: &mut ShardIo) {
        let locks = &self.transactions.locks;
        self.transactions.busy.retain(|ticket, _| locks.contains(*ticket));
        if locks.waiting() == 0 && self.transactions.in_progress.waiting_whole.is_empty() {
            return;
        }
        for (busy, kind) in self.transactions.busy.clone() {
            self.propagate_busy(io, busy, kind);
            let waiting = self.transactions.locks.waiting_for(busy).filter(|(_, waiter)| can_be_refused(waiter));
            for ticket in waiting.map(|(ticket, _)| ticket).collect::<Vec<_>>() {
                if let Some(waiter) = self.transactions.locks.cancel(ticket, &mut self.transactions.in_progress.granted)
                {
                    self.refuse_waiter(io, waiter, kind.busy());
                }
            }
            // These have not requested their locks yet, and may be queued after the script itself.
            for (parts, work) in std::mem::take(&mut self.transactions.in_progress.waiting_whole) {
                if self.can_refuse(&work) {
                    self.transactions.in_progress.refused.push((work, kind.busy()));
                } else {
                    self.transactions.in_progress.waiting_whole.push_back((parts, work));
                }
            }
        }
    }

    /// Marks as busy the waiters for a busy lock that cannot be refused.
    fn propagate_busy(&mut self, io: &mut ShardIo, busy: Ticket, kind: ScriptKind) {
        let mut stuck = Vec::new();
        for (ticket, waiter) in self.transactions.locks.waiting_for(busy).filter(|(_, waiter)| !can_be_refused(waiter))
        {
            if self.transactions.busy.len() < BUSY_LOCKS && self.transactions.busy.insert(ticket, kind).is_none() {
                io.tick_again();
                if let Waiter::CheckOut { from, checkout } = waiter {
                    stuck.push((*from, checkout.transaction));
                }
            }
        }
        for (core, transaction) in stuck {
            self.notify(io, core, Notice::TransactionIsStuck(transaction, kind));
        }
    }

    /// Marks a transaction's locks on all shards as busy, because it waits for a busy script.
    pub(in crate::shard) fn on_stuck(&mut self, io: &mut ShardIo, transaction: usize, kind: ScriptKind) {
        for (core, ticket) in self.tickets_of(transaction).collect::<Vec<_>>() {
            self.notify(io, core, Notice::LockIsBusy(ticket, kind));
        }
    }

    fn refuse_waiter(&mut self, io: &mut ShardIo, waiter: Waiter, error: Error) {
        match waiter {
            Waiter::Commands { from, mut batch } => {
                self.refuse_batch(&mut batch, &error);
                self.answer_batch(io, from, batch);
            }
            Waiter::CheckOut { from, mut checkout } => {
                self.transactions.in_progress.waiting.remove(&(from, checkout.transaction));
                checkout.refusal = Some(error);
                self.answer_check_out(io, from, checkout);
            }
            Waiter::Job(job) => job(self, io, Err(error)),
            Waiter::Round(_) | Waiter::SlotRemoval => unreachable!("this kind of work is never refused"),
        }
    }

    fn refuse_batch(&mut self, batch: &mut Batch, error: &Error) {
        if let Some(block) = &mut batch.block {
            block.watched.iter().for_each(|watched| self.unwatch_here(watched));
            block.verdict = Verdict::Refused(aborted_by(error));
            return;
        }
        batch.execute(0..batch.requests.len(), |request, _, out| {
            Writer::new(out, request.origin.proto).error(error.message());
            self.metrics.stats.record_error(error.message());
            Response { end: out.end(), result: CallResult::Rejected, ..Response::default() }
        });
    }

    pub(super) fn can_refuse(&self, work: &Work) -> bool {
        match work {
            Work::Command { socket, .. } | Work::Block { socket } | Work::Task { socket, .. } => {
                !self.is_applier(*socket)
            }
            Work::Script(job) => !job.is_from_primary(),
            Work::Step { .. } | Work::Serve { .. } => false,
        }
    }

    /// Fails the work of a transaction that ended without its locks.
    pub(super) fn refuse_work(&mut self, io: &mut ShardIo, work: Work, error: Error) {
        match work {
            Work::Command { socket, batch } => {
                self.metrics.stats.record_rejected(batch.requests[0].command.index());
                self.with_connection(socket, |shard, connection| {
                    let client = &mut connection.client;
                    if !std::mem::take(&mut client.output.muted) {
                        shard.reply_error(client, &error);
                    }
                    shard.resume_client(client, PauseReason::TRANSACTION);
                });
            }
            Work::Block { socket } => {
                let verdict = Verdict::Refused(aborted_by(&error));
                self.with_connection(socket, |shard, connection| shard.run_block(io, &mut connection.client, &verdict));
            }
            Work::Task { sender, .. } => sender.send(Err(error)),
            Work::Script(job) => self.on_script_transaction(io, job, Err(error)),
            Work::Step { .. } | Work::Serve { .. } => unreachable!("this kind of work is never refused"),
        }
    }
}

fn can_be_refused(waiter: &Waiter) -> bool {
    match waiter {
        Waiter::Commands { batch, .. } => !batch.requests.iter().any(|request| request.origin.from_primary),
        Waiter::CheckOut { checkout, .. } => checkout.can_be_refused,
        Waiter::Job(_) => true,
        Waiter::Round(_) | Waiter::SlotRemoval => false,
    }
}
