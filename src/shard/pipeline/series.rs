//! A series: consecutive data commands of a pipeline that have one key each, and share one admission.
//!
//! While neither the client nor the shard is in a state that `admission/` would act on, such a command needs only the
//! right number of arguments. Any other command ends the series, and is admitted alone.

use super::call::{Call, DataHandler};
use super::lookahead::Lookahead;
use super::parse::Turn;
use crate::commands::Flags;
use crate::commands::clients::ReplyMode;
use crate::commands::lookup::CommandId;
use crate::keyspace::KeyHash;
use crate::resp::Args;
use crate::session::client::Client;
use crate::session::credit::Dropped;
use crate::shard::clients::credit::Need;
use crate::shard::{Shard, ShardIo};

/// A data command that has one key and the right number of arguments, and is no barrier.
#[derive(Clone, Copy)]
pub(in crate::shard) struct OneKey<'a> {
    pub id: CommandId,
    pub handler: DataHandler,
    pub flags: Flags,
    pub args: Args<'a>,
    pub hash: KeyHash,
    /// Whether this shard owns the key.
    pub is_here: bool,
}

impl Shard {
    /// Runs or sequences the series that begins at index `first` of the commands parsed from `bytes`. Returns its
    /// length, which is 0 if that command must wait or be admitted alone.
    #[inline]
    pub(super) fn execute_series(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        (ahead, bytes): (&Lookahead, &[u8]),
        first: usize,
        turn: Turn,
    ) -> usize {
        if !(ahead.begins_series(first) && is_ordinary(client) && self.admits_series()) {
            0
        } else if client.output.replies.is_sequenced() {
            self.sequence_series(io, client, ahead.series(first, bytes))
        } else if client.output.replies.is_empty() {
            self.run_series(io, client, ahead.series(first, bytes), turn)
        } else {
            0
        }
    }

    /// Returns whether the shard has no state that concerns the admission of a [`OneKey`] command.
    #[inline(always)]
    fn admits_series(&self) -> bool {
        !self.gates.concern_one_key_commands() && self.env.shared.blocked_moves.period().is_none()
    }

    /// Runs commands while their keys are on this shard. Returns their number.
    #[inline(never)]
    fn run_series<'a>(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        commands: impl Iterator<Item = OneKey<'a>>,
        turn: Turn,
    ) -> usize {
        let mut count = 0;
        for OneKey { id, handler, flags, args, hash, is_here } in commands {
            if self.gates.locks || !is_here {
                break;
            }
            client.traffic.last_command = Some(id);
            client.wrote |= flags.has(Flags::WRITE);
            let touches = client.touches(&self.env.commands, id);
            let call = Call {
                hash: Some(hash),
                may_wait: flags.has(Flags::READONLY),
                ..Call::of(client, id, handler, touches)
            };
            let response = match self.run_here(io, client, &call, &args) {
                Ok(response) => response,
                Err(Dropped { bytes }) => {
                    self.client_memory.pause_for_credit(&self.env, client, Need::Command, bytes);
                    break;
                }
            };
            self.metrics.record_run(&self.env, &mut self.clients, client, id, &args, &response);
            count += 1;
            // A command can change the shard's state, for example by filling the memory or by waking a blocked move.
            if !(turn.continues(client, &self.metrics) && self.admits_series()) {
                break;
            }
        }
        count
    }
}

/// Returns whether a client has no state that concerns the admission of a [`OneKey`] command. No such command
/// changes that.
#[inline(always)]
fn is_ordinary(client: &Client) -> bool {
    let session = &client.session;
    !(session.needs_acl_check()
        | session.modes.any()
        | (session.reply_mode != ReplyMode::On)
        | client.upstream.is_some()
        | client.tracking.is_some()
        | client.subscribed
        | client.is_subscribing
        | client.has_awaited_moves)
}
