//! Routing: sends an admitted command to the MULTI queue, to a server handler, or to the shards that own its keys.
//!
//! Applies `shards-pipeline-order`: a client has either one command in a batch or any number of sequenced ones in flight.

use super::admission::many_keys::Entries;
use super::call::{Call, Route};
use super::lookahead::LookaheadHints;
use super::{Dispatch, Request, Step};
use crate::commands::lookup::CommandId;
use crate::commands::sort::uses_pattern_keys;
use crate::commands::{Command, Error, Flags, Handler, Server, keys};
use crate::observe::stats::Counters;
use crate::resp::Args;
use crate::session::client::Client;
use crate::session::credit::Dropped;
use crate::shard::clients::credit::{MAX_PROMPT_CREDIT_BYTES, Need};
use crate::shard::clients::replies::credit_for_block;
use crate::shard::limits::OUTBOX_BATCHES;
use crate::shard::mesh::batches::BatchFill;
use crate::shard::push::tracking::announce_reads;
use crate::shard::role::Role;
use crate::shard::transactions::multi::NOT_ALLOWED_IN_MULTI_ERROR;
use crate::shard::{Env, Shard, ShardIo};
use crate::slots;

/// Where a command's keys are, for routing.
enum KeyLocation {
    /// The keys are on this shard, or the command has no keys.
    Here,
    There(usize),
    /// On several shards.
    Many,
    /// The keys are on this shard, and the command may block on them.
    Blocks,
    /// The keys depend on the stored data, as for SORT with BY or GET patterns.
    Elsewhere,
}

impl Shard {
    /// Executes or queues a command that has been admitted.
    #[inline(always)]
    pub(in crate::shard) fn execute_command(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        request: &Request<'_>,
    ) -> Step {
        let Request { id, command, args, known } = *request;
        client.traffic.last_command = Some(id);
        client.wrote |= command.flags.has(Flags::WRITE);
        if client.tracks {
            announce_reads(&self.env, command, args);
        }
        if client.session.modes.any()
            && let Some(step) = self.queue_in_multi(io, client, request)
        {
            return step;
        }
        match command.handler {
            Handler::Data(handler) => {
                let touches = client.touches(&self.env.commands, id);
                let call = Call {
                    hash: known.hash,
                    may_wait: self.dispatch.is_repeatable(id),
                    ..Call::of(client, id, handler, touches)
                };
                let may_be_held = self.gates.locks | self.gates.moving | client.output.replies.awaits_key_command();
                if known.is_here && !may_be_held && self.transactions.runs.current.is_none() {
                    debug_assert_eq!(known.slot.map(|slot| self.env.slots.shard_of(slot)), Some(self.env.id));
                    let outcome = self.execute_here(io, client, &call, args);
                    return self.step_after(client, outcome);
                }
                self.execute_data(io, client, &call, args, known)
            }
            Handler::Server(Server::Keys)
                if self.client_memory.delays_command(
                    &self.env,
                    client,
                    Need::Unrepeatable,
                    MAX_PROMPT_CREDIT_BYTES,
                ) =>
            {
                Step::Wait
            }
            Handler::Server(server) => {
                if let Some(step) = self.admit_entries(io, client, id, args) {
                    return step;
                }
                self.execute_server(io, client, id, server, args);
                Step::Done
            }
            // Unreachable in practice: a container command, such as CONFIG, fails the arity check without a subcommand.
            Handler::Container => self.reject(io, client, id, &Error::Syntax),
        }
    }

    /// Makes a command that has been dropped in its client's turn wait for credit.
    #[inline(always)]
    fn step_after(&mut self, client: &mut Client, outcome: Result<(), Dropped>) -> Step {
        let Err(Dropped { bytes }) = outcome else { return Step::Done };
        self.client_memory.pause_for_credit(&self.env, client, Need::Command, bytes);
        Step::Wait
    }

    /// Queues a command until EXEC if the client is in MULTI, or sequences the block. Returns `None` if the command
    /// should run now.
    #[inline(never)]
    fn queue_in_multi(&mut self, io: &mut ShardIo, client: &mut Client, request: &Request<'_>) -> Option<Step> {
        let Request { id, command, .. } = *request;
        if client.session.modes.in_multi && !bypasses_multi_queue(command) {
            let outcome = if command.flags.has(Flags::NO_MULTI) {
                Err(NOT_ALLOWED_IN_MULTI_ERROR)
            } else {
                self.enqueue(client, request)
            };
            if let Err(error) = outcome {
                return Some(self.reject(io, client, id, &error));
            }
            self.clients.reply(&mut self.metrics.stats, client, |out| {
                out.simple("QUEUED");
                Ok(())
            });
            return Some(Step::Queued);
        }
        if id == self.dispatch.exec_id {
            let entry_bytes = self.entry_bytes(client, Entries::OfBlock);
            let reply_bytes = credit_for_block(&self.env, &self.dispatch, client);
            let need = if entry_bytes > reply_bytes { Need::Entries } else { Need::Unrepeatable };
            if self.client_memory.delays_command(&self.env, client, need, entry_bytes.max(reply_bytes)) {
                return Some(Step::Wait);
            } else if self.sequence_block(io, client) {
                return Some(Step::Done);
            } else if !client.output.replies.is_empty() {
                return Some(Step::after_earlier_commands(client));
            } else if !self.has_room_for_entries(client, Entries::OfBlock, entry_bytes) {
                return Some(self.reject(io, client, id, &Error::OutOfMemory));
            }
        }
        None
    }

    /// Runs a data command where its keys are.
    #[inline]
    fn execute_data(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        call: &Call,
        args: &Args<'_>,
        LookaheadHints { slot, is_last, .. }: LookaheadHints,
    ) -> Step {
        if client.output.replies.awaits_key_command() {
            let is_sequenced = client.output.replies.is_sequenced();
            if is_sequenced && self.sequence_command(io, client, call, args) {
                return Step::Done;
            } else if is_sequenced || keeps_order(&self.env, call) {
                return Step::after_earlier_commands(client);
            }
        }
        let is_locked =
            || !self.transactions.locks.are_free(self.env.commands.get(call.id), args, self.data.keyspace().hasher());
        let mut outcome = Ok(());
        match locate(&self.env, &self.dispatch, &mut self.metrics.stats.counters, call.id, args, slot) {
            _ if self.transactions.runs.current.is_some() => {
                outcome = self.execute_here(io, client, &Call { visiting: true, ..*call }, args)
            }
            KeyLocation::Here if self.gates.locks && is_locked() => self.defer_here(client, call, args),
            KeyLocation::Here => outcome = self.execute_here(io, client, call, args),
            KeyLocation::There(shard) => {
                let begins_sequence = !is_last && keeps_order(&self.env, call) && client.output.replies.is_empty();
                if begins_sequence && self.sequence_command(io, client, call, args) {
                    return Step::Done;
                }
                let counters = &mut self.metrics.stats.counters;
                counters.remote_commands_sent += 1;
                if self.batches.gather(shard, client, call, args, slot) == BatchFill::Full {
                    self.batches.post(counters, io, shard);
                }
                if io.outbox_len(shard) > OUTBOX_BATCHES {
                    self.clients.throttle(client);
                }
                client.pause_if_too_much_in_flight();
            }
            KeyLocation::Many => return self.execute_cross_shard(io, client, call, args),
            KeyLocation::Elsewhere => self.sort_across_shards(client, call.id, args),
            KeyLocation::Blocks if self.gates.locks => return self.execute_cross_shard(io, client, call, args),
            KeyLocation::Blocks => {
                if let Some(step) = self.admit_entries(io, client, call.id, args) {
                    return step;
                }
                let call = Call { blocks: true, ..*call };
                outcome = self.execute_blocking(io, client, &call, args);
            }
        }
        self.step_after(client, outcome)
    }
}

/// Returns whether a command must take effect after its client's earlier commands on other keys. A primary's
/// commands must, unless they come from the node's files, when no client can read.
#[inline]
fn keeps_order(env: &Env, call: &Call) -> bool {
    if call.applied { env.role != Role::Restoring } else { env.config.shards_pipeline_order }
}

/// Finds the shard that owns a command's keys. `slot` is the slot of its single key, if already computed.
#[inline]
fn locate(
    env: &Env,
    dispatch: &Dispatch,
    counters: &mut Counters,
    id: CommandId,
    args: &Args<'_>,
    slot: Option<u16>,
) -> KeyLocation {
    let slots = &env.slots;
    if slots.shard_count() == 1 {
        return if matches!(dispatch.route(id), Route::Blocking) { KeyLocation::Blocks } else { KeyLocation::Here };
    }
    let at = |shard: usize| if shard == env.id { KeyLocation::Here } else { KeyLocation::There(shard) };
    match dispatch.route(id) {
        Route::Keyless => KeyLocation::Here,
        Route::One(index) => {
            let slot = slot.unwrap_or_else(|| slots::slot_of(args.get(index.into())));
            at(slots.shard_of(slot))
        }
        Route::Many if uses_pattern_keys(env.commands.get(id).name, args) => KeyLocation::Elsewhere,
        route @ (Route::Many | Route::Blocking) => {
            let mut first = None;
            let mut several = false;
            let mut first_slot = None;
            let mut several_slots = false;
            let has_all = slots.owns_all_slots(env.id);
            let found = keys::for_each_key(env.commands.get(id), args, |index| {
                if several || has_all && several_slots {
                    return;
                }
                let slot = slots::slot_of(args.get(index));
                let shard = slots.shard_of(slot);
                several_slots |= *first_slot.get_or_insert(slot) != slot;
                several |= *first.get_or_insert(shard) != shard;
            });
            if several_slots {
                counters.coordinated_commands += 1;
                match dispatch.split(id) {
                    Some(split) => counters.extra_split_keys += ((args.len() - 2) / split.step) as u64,
                    None => counters.check_out_commands += 1,
                }
            }
            match (found, several) {
                (Ok(()), true) => KeyLocation::Many,
                // A command may block only on its client's shard.
                (Ok(()), false) if matches!(route, Route::Blocking) => match first.map_or(KeyLocation::Here, at) {
                    KeyLocation::There(_) => KeyLocation::Many,
                    _ => KeyLocation::Blocks,
                },
                // If the keys cannot be extracted, the handler reports the error.
                (Ok(()), false) | (Err(_), _) => first.map_or(KeyLocation::Here, at),
            }
        }
    }
}

/// Returns whether a command runs immediately inside MULTI instead of being queued.
fn bypasses_multi_queue(command: &Command) -> bool {
    use crate::commands::Server::{Discard, Exec, Multi, Quit, Reset, Watch};
    matches!(command.handler, Handler::Server(Discard | Exec | Multi | Quit | Reset | Watch))
}
