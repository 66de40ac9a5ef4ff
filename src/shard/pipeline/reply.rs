//! Replies that no command handler decides: muted replies (CLIENT REPLY), and the errors of refused commands.
//!
//! Handlers write straight into the client's output. `session/reply_queue.rs` keeps the replies in order, and
//! `clients/output.rs` sends them at the end of the tick.

use super::Step;
use super::lookahead::LookaheadHints;
use crate::commands::clients::ReplyMode;
use crate::commands::lookup::CommandId;
use crate::commands::{Error, Flags};
use crate::resp::Args;
use crate::session::client::{Client, PauseReason};
use crate::shard::transactions::multi::{execabort_error_for, forget_block};
use crate::shard::{Shard, ShardIo};

impl Shard {
    /// Executes a parsed command, and drops its reply if the client's CLIENT REPLY mode requires that.
    #[inline]
    pub(super) fn execute(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        args: &Args<'_>,
        known: LookaheadHints,
    ) -> Step {
        if client.upstream.is_some()
            && let Some(step) = self.failover.forward(&self.env, &mut self.scripts, client, args)
        {
            return step;
        }
        if client.session.reply_mode == ReplyMode::On {
            return self.check_and_execute(io, client, args, known);
        }
        self.execute_muted(io, client, args, known)
    }

    /// Executes a command and drops its reply, for CLIENT REPLY OFF or SKIP. Skips the reads of a client that has gone.
    #[cold]
    fn execute_muted(&mut self, io: &mut ShardIo, client: &mut Client, args: &Args<'_>, known: LookaheadHints) -> Step {
        let is_read = |id| self.env.commands.get(id).flags.has(Flags::READONLY);
        if client.output.is_broken && !client.session.modes.any() && self.env.commands.lookup(args).is_some_and(is_read)
        {
            client.session.clear_asking_flag();
            return Step::Done;
        }
        let start = client.reply_start();
        let mode = client.session.reply_mode;
        if mode == ReplyMode::Skip {
            client.session.reply_mode = ReplyMode::On;
        }
        client.output.muted = true;
        let step = self.check_and_execute(io, client, args, known);
        // CLIENT REPLY ON clears `muted` so that its own reply is kept. RESET does the same if replies were off.
        if client.output.muted {
            client.drop_reply(start);
            client.output.muted =
                client.paused_by.has(PauseReason::WORKING) || client.paused_by.has(PauseReason::BLOCKED);
            self.pubsub.flush_deferred(&mut self.clients, client);
            if matches!(step, Step::Wait) {
                client.session.reply_mode = mode;
            }
        }
        step
    }

    /// Refuses a command before it runs.
    #[cold]
    pub(in crate::shard) fn reject(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        error: &Error,
    ) -> Step {
        self.metrics.stats.record_rejected(id.index());
        self.refuse_command(io, client, Some(id), error);
        Step::Done
    }

    /// Refuses a command with a redirection.
    pub(in crate::shard) fn reject_with_redirect(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        error: &Error,
    ) -> Step {
        if id != self.dispatch.exec_id {
            return self.reject(io, client, id, error);
        }
        // Unlike other refusals, a redirection is not wrapped in EXECABORT, because the client has to recognise it.
        self.metrics.stats.record_rejected(id.index());
        forget_block(&mut self.batches, client);
        self.unwatch(io, client);
        self.clients.reply_error(&mut self.metrics.stats, client, error);
        Step::Done
    }

    /// Replies with an error to a refused command. Inside MULTI, this makes the later EXEC fail. If the refused command
    /// is EXEC, the queued commands are discarded.
    pub(super) fn refuse_command(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: Option<CommandId>,
        error: &Error,
    ) {
        client.session.clear_asking_flag();
        if let Some(multi) = &mut client.block.queued {
            multi.fail();
        }
        if id == Some(self.dispatch.exec_id) {
            forget_block(&mut self.batches, client);
            self.unwatch(io, client);
            let error = execabort_error_for(error);
            return self.clients.reply_error(&mut self.metrics.stats, client, &error);
        }
        self.clients.reply_error(&mut self.metrics.stats, client, error);
    }
}
