//! Admits a command with very many keys or channels. Its entries in the tables of locks, watchers or subscribers take
//! far more memory than its request. It holds credit for them while it runs, and gets OOM if they cannot fit at all.

use crate::base::transit::{self, SMALL_BYTES, Work};
use crate::commands::lookup::CommandId;
use crate::commands::{Error, Handler, Server, keys};
use crate::resp::Args;
use crate::session::client::Client;
use crate::shard::clients::credit::Need;
use crate::shard::limits::{BLOCKED_KEY_BYTES, FEW_ARGUMENTS, KEY_ENTRY_BYTES, SCRIPT_KEY_BYTES};
use crate::shard::pipeline::Step;
use crate::shard::scripts::is_script;
use crate::shard::{Route, Shard, ShardIo};

/// Returns whether the node has memory for a client's entries of `bytes`.
pub(in crate::shard) fn has_room_for_entries(client: &Client, bytes: usize) -> bool {
    // The command has credit, so it need not leave a reserve for others.
    let work = Work { bytes, transit_bytes: 0, overhead_bytes: 0 };
    bytes <= SMALL_BYTES || client.session.modes.from_primary || transit::may_allocate_for(work)
}

impl Shard {
    /// Returns the memory that a command's keys or channels take beside its request, or 0 if they are few.
    #[inline]
    pub(in crate::shard) fn entry_bytes(&self, id: CommandId, args: &Args<'_>) -> usize {
        if args.len() <= FEW_ARGUMENTS { 0 } else { self.count_entry_bytes(id, args) }
    }

    #[cold]
    fn count_entry_bytes(&self, id: CommandId, args: &Args<'_>) -> usize {
        let command = self.env.commands.get(id);
        if let Handler::Server(Server::Subscribe | Server::Psubscribe | Server::Ssubscribe) = command.handler {
            return args.len() * KEY_ENTRY_BYTES;
        }
        let mut count = 0;
        // The handler reports invalid keys.
        _ = keys::for_each_key(command, args, |_| count += 1);
        match self.dispatch.route(id) {
            Route::Blocking => count * BLOCKED_KEY_BYTES,
            _ if is_script(command) && self.env.slots.owns_all_slots(self.env.id) => count * SCRIPT_KEY_BYTES,
            Route::Keyless | Route::One(_) | Route::Many => count * KEY_ENTRY_BYTES,
        }
    }

    /// Returns the sum of [`Self::entry_bytes`] over a client's block, if that has to borrow keys.
    pub(in crate::shard) fn entry_bytes_of_block(&self, client: &Client) -> usize {
        let borrowing = client.block.queued.as_ref().filter(|_| !self.env.slots.owns_all_slots(self.env.id));
        borrowing.map_or(0, |multi| multi.batch.commands().map(|(id, args)| self.entry_bytes(id, &args)).sum())
    }

    /// Returns whether a command must wait for the credit for entries of `bytes`, and pauses its client if so.
    #[inline]
    pub(in crate::shard) fn delays_entries(&mut self, client: &mut Client, bytes: usize) -> bool {
        self.client_memory.delays_command(&self.env, client, Need::Entries, bytes)
    }

    /// Refuses a command whose entries of `bytes` do not fit. Returns `None` if it may run.
    #[inline]
    pub(in crate::shard) fn refuse_entries(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        bytes: usize,
    ) -> Option<Step> {
        if has_room_for_entries(client, bytes) {
            return None;
        }
        Some(self.reject(io, client, id, &Error::OutOfMemory))
    }

    /// Delays or refuses a command for its entries. Returns `None` if it may run.
    #[inline]
    pub(in crate::shard) fn admit_entries(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
    ) -> Option<Step> {
        let bytes = self.entry_bytes(id, args);
        if self.delays_entries(client, bytes) { Some(Step::Wait) } else { self.refuse_entries(io, client, id, bytes) }
    }
}
