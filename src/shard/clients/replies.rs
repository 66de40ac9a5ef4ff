//! Lets a large reply wait for [credit](super::credit). Its size is measured by running its command.
//!
//! A read that finds no room for its reply only counts the rest (`Writer::droppable_after`), and is *dropped*. So is a
//! script, whose writes are rolled back. It then waits for credit of that size, and runs again.
//!
//! | where it has run | where it waits |
//! |---|---|
//! | in its client's turn | in the client's input |
//! | in a batch, or as a script | on that shard (`mesh/held_back.rs`) |
//! | in a transaction, or split among shards | with its client, for a new transaction |
//! | as a woken reader | still blocked, for a transaction |
//! | in a pipeline's bundle | as a deferred read, on a copy of its key |
//!
//! A MULTI block and KEYS cannot be repeated. They hold credit while they run, which limits how many run at once.

use super::credit::{MAX_PROMPT_CREDIT_BYTES, Need};
use super::memory::ClientMemory;
use crate::base::swarm::rare_path;
use crate::base::transit::SMALL_BYTES;
use crate::commands::lookup::CommandId;
use crate::commands::split::Combine;
use crate::commands::{Command, Flags, Group};
use crate::resp::{ATTACH_MIN_BYTES, Args, SMALL_REPLY_BYTES};
use crate::session::batch::Origin;
use crate::session::client::{Client, PauseReason};
use crate::session::credit::{Dropped, ReplyCredit};
use crate::shard::Env;
use crate::shard::pipeline::Dispatch;
use crate::shard::scripts::is_script;

/// The credit that work holds while it runs, if nothing bounds its reply.
const UNBOUNDED_CREDIT_BYTES: usize = SMALL_BYTES;

/// Returns the credit for a client's MULTI block: the most that it can copy into its reply, as far as that has a bound.
/// Beyond that, more blocks may run at once for clients whose windows have opened.
pub(in crate::shard) fn credit_for_block(env: &Env, dispatch: &Dispatch, client: &Client) -> usize {
    let Some(block) = client.block.queued.as_ref().map(|multi| &multi.batch) else { return 0 };
    let mut values = 0;
    let mut is_unbounded = false;
    for request in &block.requests {
        let command = env.commands.get(request.command);
        match dispatch.split(request.command) {
            _ if !dispatch.is_repeatable(request.command) => {
                is_unbounded |= is_script(command) || is_stream_read(command)
            }
            Some(split) if split.combine != Combine::Values => {}
            None if !dispatch.cost(request.command).is_bounded() => is_unbounded = true,
            Some(_) | None => values += block.args(request).len() - 1,
        }
    }
    let has_had_small_replies = client.output.replies.window.room_after(1) > 0;
    let unbounded_bytes = if has_had_small_replies { UNBOUNDED_CREDIT_BYTES / 4 } else { MAX_PROMPT_CREDIT_BYTES };
    (values * ATTACH_MIN_BYTES).max(if is_unbounded { unbounded_bytes } else { 0 })
}

fn is_stream_read(command: &Command) -> bool {
    command.group == Group::Stream && command.flags.has(Flags::BLOCKING)
}

impl ClientMemory {
    /// Returns whether a client may build a reply of `bytes` now, because it has waited for credit or gets it at once.
    pub(in crate::shard) fn has_reply_credit(
        &mut self,
        env: &Env,
        client: &mut Client,
        need: Need,
        bytes: usize,
    ) -> bool {
        // Otherwise the credit is that of an earlier command.
        if need.is_in_flight() || !client.has_commands_in_flight() {
            // A reply that keeps growing must not wait for ever.
            let is_enough = client.credit.grant.as_ref().is_some_and(|grant| bytes / 2 <= grant.reply_bytes);
            if std::mem::take(&mut client.credit.reply).is_granted() && is_enough {
                return true;
            }
            client.credit.grant = None;
        }
        self.take_credit(env, client, need, bytes)
    }

    /// Returns whether a command must wait for `bytes` of credit before it begins, and pauses its client if so.
    #[inline]
    pub(in crate::shard) fn delays_command(
        &mut self,
        env: &Env,
        client: &mut Client,
        need: Need,
        bytes: usize,
    ) -> bool {
        let pipelined = client.output.replies.len() + 1;
        let waits = self.needs_credit(bytes, env.shared.client_count() * pipelined)
            && !client.session.modes.from_primary
            && !self.has_reply_credit(env, client, need, bytes);
        if waits {
            self.pause_for_credit(env, client, need, bytes);
        }
        waits
    }

    /// Fails if a read of streams must not begin. One entry can wake thousands of them, and XREADGROUP cannot be repeated.
    #[inline]
    pub(in crate::shard) fn admit_stream_read(
        &mut self,
        env: &Env,
        client: &Client,
        id: CommandId,
    ) -> Result<(), Dropped> {
        let command = env.commands.get(id);
        if !is_stream_read(command) || client.session.modes.from_primary {
            return Ok(());
        }
        self.follow_headroom();
        if !self.headroom.is_exhausted() || client.credit.reply.is_granted() {
            return Ok(());
        }
        Err(Dropped {
            bytes: if command.flags.has(Flags::READONLY) { SMALL_REPLY_BYTES } else { UNBOUNDED_CREDIT_BYTES },
        })
    }

    /// Pauses a client until its next command has credit.
    #[cold]
    pub(in crate::shard) fn pause_for_credit(&mut self, env: &Env, client: &mut Client, need: Need, bytes: usize) {
        if client.has_commands_in_flight() {
            // The pipeline's earlier commands are about to return their credit.
            return client.paused_by.add(PauseReason::BARRIER);
        }
        rare_path!("a reply waits for credit");
        client.paused_by.add(PauseReason::MEMORY);
        client.output.free_empty_buffer();
        self.await_credit(env, client.socket, need, bytes);
    }

    /// Keeps a client's only command in flight until it has credit. It then runs as a new transaction.
    #[cold]
    pub(in crate::shard) fn retry_with_credit(
        &mut self,
        env: &Env,
        client: &mut Client,
        (origin, id, args): (Origin, CommandId, &Args<'_>),
        need: Need,
        dropped: Dropped,
    ) {
        rare_path!("a transaction waits for credit");
        client.credit.retry.insert(Box::default()).push(origin, id, args, None);
        client.block.transaction = None;
        client.paused_by.add(PauseReason::TRANSACTION);
        self.await_credit_in_flight(env, client, need, dropped);
    }

    /// Queues a client for the credit of a command that has left its input.
    pub(in crate::shard) fn await_credit_in_flight(
        &mut self,
        env: &Env,
        client: &mut Client,
        need: Need,
        dropped: Dropped,
    ) {
        client.credit.reply = ReplyCredit::Awaited;
        client.output.free_empty_buffer();
        self.await_credit(env, client.socket, need, dropped.bytes);
    }
}
