//! Decides how much [credit](super::credit) a reply needs before it is built.
//!
//! - A read of several keys, or a MULTI block, cannot wait once it has begun. It takes credit for its worst case.
//! - Any other read or script can wait on the shard that runs it. That shard expects the largest reply that the command
//!   has recently had there, as far as the key is that large. So a burst builds one reply per shard without credit.
//!
//! A reply needs no credit if it is small, or if the headroom has room for as many as could be built at once.

use super::credit::Need;
use super::memory::ClientMemory;
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::SMALL_BYTES;
use crate::commands::lookup::CommandId;
use crate::commands::split::Combine;
use crate::commands::{Flags, Handler, Server};
use crate::config::ValueCompression;
use crate::keyspace::{Keyspace, max_copied_bytes};
use crate::resp::{ATTACH_MIN_BYTES, Args};
use crate::session::batch::Response;
use crate::session::client::{Client, PauseReason};
use crate::session::credit::ReplyCredit;
use crate::shard::limits::MIN_CREDIT_BYTES;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::{Dispatch, Request};
use crate::shard::scripts::is_script;
use crate::shard::{Env, Route};

/// The commands that have recently had a large reply on this shard, each with the largest size.
#[derive(Default)]
pub(in crate::shard) struct LargeReplies(Vec<(CommandId, usize)>);

impl LargeReplies {
    pub(in crate::shard) fn any(&self) -> bool {
        !self.0.is_empty()
    }

    /// Halves the sizes, and forgets those that are no longer large.
    pub(super) fn decay(&mut self) {
        self.0.retain_mut(|(_, bytes)| {
            *bytes /= 2;
            *bytes > threshold!(MIN_CREDIT_BYTES)
        });
    }

    /// Returns the size of the buffer that the command's reply may need, as buffers grow by doubling.
    fn bytes_of(&self, id: CommandId) -> usize {
        self.0.iter().find(|(known, _)| *known == id).map_or(0, |(_, bytes)| 2 * bytes)
    }
}

impl ClientMemory {
    /// Records that a command has copied `bytes` into its reply.
    #[inline]
    pub(in crate::shard) fn note_reply(&mut self, gates: &mut Gates, id: CommandId, bytes: usize) {
        if bytes > threshold!(MIN_CREDIT_BYTES) {
            self.note_large_reply(gates, id, bytes);
        }
    }

    #[cold]
    fn note_large_reply(&mut self, gates: &mut Gates, id: CommandId, bytes: usize) {
        match self.large_replies.0.iter_mut().find(|(known, _)| *known == id) {
            Some((_, largest)) => *largest = bytes.max(*largest),
            None => self.large_replies.0.push((id, bytes)),
        }
        gates.large_replies = true;
        self.read_headroom();
    }

    /// Returns the credit that a command needs to run on this shard now, if any.
    #[cold]
    pub(in crate::shard) fn credit_to_run(
        &self,
        env: &Env,
        keyspace: &Keyspace,
        id: CommandId,
        database: usize,
        args: &Args<'_>,
    ) -> Option<usize> {
        let command = env.commands.get(id);
        let shards = env.shared.active_shards();
        let mut bytes = self.large_replies.bytes_of(id);
        if !self.needs_credit(bytes, shards) || !(command.flags.has(Flags::READONLY) || is_script(command)) {
            return None;
        }
        if command.cost().reads_one_value() {
            // Short elements take more bytes in a reply than in memory.
            bytes = bytes.min(4 * keyspace.bytes_of_key(database, args.get(1))?);
        }
        self.needs_credit(bytes, shards).then_some(bytes)
    }

    /// Returns the most that commands with these numbers of arguments copy into their replies. For all their reads of
    /// whole collections together, it includes one guess.
    fn worst_case_bytes(
        &self,
        env: &Env,
        dispatch: &Dispatch,
        commands: impl Iterator<Item = (CommandId, usize)>,
    ) -> usize {
        let mut bounded_bytes = 0;
        let mut guess = 0;
        for (id, arguments) in commands.filter(|(id, _)| env.commands.get(*id).flags.has(Flags::READONLY)) {
            match dispatch.split(id) {
                Some(split) if split.combine != Combine::Values => {}
                // The values are copied into the parts, and from there into the joined reply.
                Some(_) => bounded_bytes += (arguments - 1) * 2 * max_copied_bytes(),
                None if dispatch.cost(id).is_bounded() => {
                    bounded_bytes += arguments.saturating_sub(2).max(1) * ATTACH_MIN_BYTES
                }
                None => guess = guess.max(SMALL_BYTES.min(self.headroom.small_share())),
            }
            // Plain strings are copied only up to that size.
            if dispatch.split(id).is_none() || env.config.value_compression == ValueCompression::Lz4 {
                guess = guess.max(self.large_replies.bytes_of(id));
            }
        }
        bounded_bytes + guess
    }

    /// Returns whether a client's next deferred read may run. If not, the read waits for credit.
    pub(in crate::shard) fn admits_deferred_read(&mut self, env: &Env, client: &mut Client, id: CommandId) -> bool {
        let bytes = self.large_replies.bytes_of(id);
        if std::mem::take(&mut client.credit.reply) == ReplyCredit::Granted {
            return true;
        }
        // All earlier replies of the client are built.
        client.credit.grant = None;
        let has_credit = !self.needs_credit(bytes, env.shared.active_shards())
            || self.take_credit(env, client, Need::DeferredRead, bytes);
        if !has_credit {
            rare_path!("a deferred read waits for credit");
            client.credit.reply = ReplyCredit::Awaited;
            self.await_credit(env, client.socket, Need::DeferredRead, bytes);
        }
        has_credit
    }

    /// Takes credit for the reply to a client's next command, or pauses the client and returns false.
    #[cold]
    fn admits_command(&mut self, env: &Env, client: &mut Client, bytes: usize) -> bool {
        if client.has_commands_in_flight() {
            // Only free credit goes to a pipeline, and its earlier commands are about to return theirs.
            let has_credit = self.headroom.grants(bytes) && self.take_credit(env, client, Need::Command, bytes);
            if !has_credit {
                client.paused_by.add(PauseReason::BARRIER);
            }
            return has_credit;
        }
        if std::mem::take(&mut client.credit.reply) == ReplyCredit::Granted {
            return true;
        }
        client.credit.grant = None;
        if self.take_credit(env, client, Need::Command, bytes) {
            return true;
        }
        rare_path!("a reply waits for credit");
        client.paused_by.add(PauseReason::MEMORY);
        self.await_credit(env, client.socket, Need::Command, bytes);
        false
    }

    /// Records a reply that another shard has built for a block, so that later blocks need not guess.
    #[inline]
    pub(in crate::shard) fn note_remote_reply(
        &mut self,
        gates: &mut Gates,
        dispatch: &Dispatch,
        id: CommandId,
        response: &Response,
    ) {
        if !dispatch.cost(id).is_bounded() {
            self.note_reply(gates, id, response.reply_bytes as usize);
        }
    }

    #[inline(never)]
    fn credit_for_reply(
        &self,
        env: &Env,
        gates: &Gates,
        dispatch: &Dispatch,
        keyspace: &Keyspace,
        client: &Client,
        request: &Request<'_>,
    ) -> Option<usize> {
        let Request { id, command, args, .. } = *request;
        let worst_case = || self.worst_case_bytes(env, dispatch, std::iter::once((id, args.len())));
        let bytes = match (&client.block.queued, command.handler) {
            _ if client.session.modes.from_primary => return None,
            (Some(multi), Handler::Server(Server::Exec)) => {
                let commands =
                    multi.batch.requests.iter().map(|queued| (queued.command, multi.batch.args(queued).len()));
                self.worst_case_bytes(env, dispatch, commands)
            }
            (None, Handler::Server(Server::Keys)) => worst_case(),
            (None, Handler::Data(_)) if matches!(dispatch.route(id), Route::Many) => worst_case(),
            (None, _) if gates.large_replies => {
                return self.credit_to_run(env, keyspace, id, client.session.database, args);
            }
            _ => return None,
        };
        let pipelined = client.output.replies.len() + 1;
        self.needs_credit(bytes, env.shared.client_count() * pipelined).then_some(bytes)
    }

    /// Returns whether a command must wait for the credit for its reply, and pauses the client if so.
    #[inline]
    pub(in crate::shard) fn waits_for_credit(
        &mut self,
        env: &Env,
        gates: &Gates,
        dispatch: &Dispatch,
        keyspace: &Keyspace,
        client: &mut Client,
        request: &Request<'_>,
    ) -> bool {
        (gates.large_replies || !matches!(dispatch.route(request.id), Route::One(_)))
            && self
                .credit_for_reply(env, gates, dispatch, keyspace, client, request)
                .is_some_and(|bytes| !self.admits_command(env, client, bytes))
    }
}
