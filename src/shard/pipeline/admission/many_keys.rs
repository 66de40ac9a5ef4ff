//! Admits a command with very many keys or channels. Its entries in the tables of locks, watchers or subscribers take
//! far more memory than its request. It holds credit for them while it runs, and gets OOM if they cannot fit at all.

use crate::base::transit::{self, SMALL_BYTES, Work};
use crate::commands::lookup::CommandId;
use crate::commands::split::Combine;
use crate::commands::{Error, Handler, Server, keys};
use crate::resp::Args;
use crate::session::client::Client;
use crate::shard::clients::credit::Need;
use crate::shard::limits::{BLOCKED_KEY_BYTES, FEW_ARGUMENTS, KEY_ENTRY_BYTES, SCRIPT_KEY_BYTES, SPLIT_KEY_BYTES};
use crate::shard::pipeline::Step;
use crate::shard::scripts::is_script;
use crate::shard::{Route, Shard, ShardIo};
use crate::types::dict::hash;

/// The commands whose keys or channels get entries at the same time.
#[derive(Clone, Copy)]
pub(in crate::shard) enum Entries<'a> {
    OfCommand(CommandId, &'a Args<'a>),
    /// Those of the client's MULTI block.
    OfBlock,
}

impl Shard {
    /// Returns the memory that the entries take beside the request, or 0 if they are few.
    #[inline]
    pub(in crate::shard) fn entry_bytes(&self, client: &Client, entries: Entries<'_>) -> usize {
        let mut count = 0;
        self.for_each_entry(client, entries, &mut |_| count += 1);
        if count == 0 { 0 } else { count * self.bytes_per_entry(entries) }
    }

    #[inline]
    fn for_each_entry(&self, client: &Client, entries: Entries<'_>, each: &mut impl FnMut(&[u8])) {
        let mut visit = |id, args: &Args<'_>| {
            if args.len() > FEW_ARGUMENTS {
                self.for_each_name(id, args, each);
            }
        };
        match (entries, &client.block.queued) {
            (Entries::OfCommand(id, args), _) => visit(id, args),
            // A block whose keys are all here borrows none.
            (Entries::OfBlock, Some(multi)) if !self.env.slots.owns_all_slots(self.env.id) => {
                multi.batch.commands().for_each(|(id, args)| visit(id, &args))
            }
            (Entries::OfBlock, _) => {}
        }
    }

    #[cold]
    fn for_each_name(&self, id: CommandId, args: &Args<'_>, each: &mut impl FnMut(&[u8])) {
        let command = self.env.commands.get(id);
        if let Handler::Server(Server::Subscribe | Server::Psubscribe | Server::Ssubscribe) = command.handler {
            return args.iter_from(1).for_each(each);
        }
        // The handler reports invalid keys.
        _ = keys::for_each_key(command, args, |index| each(args.get(index)));
    }

    fn bytes_per_entry(&self, entries: Entries<'_>) -> usize {
        let Entries::OfCommand(id, _) = entries else { return KEY_ENTRY_BYTES };
        if matches!(self.dispatch.route(id), Route::Blocking) {
            BLOCKED_KEY_BYTES
        } else if is_script(self.env.commands.get(id)) && self.env.slots.owns_all_slots(self.env.id) {
            SCRIPT_KEY_BYTES
        } else {
            KEY_ENTRY_BYTES
        }
    }

    /// Returns whether the node has memory for entries whose [`Self::entry_bytes`] are `bytes`.
    #[inline]
    pub(in crate::shard) fn has_room_for_entries(&self, client: &Client, entries: Entries<'_>, bytes: usize) -> bool {
        // The command has credit, so it need not leave a reserve for others.
        let work = |bytes| Work { bytes, transit_bytes: 0, overhead_bytes: 0 };
        let fits = |bytes| {
            !self.outlast_command(entries) && transit::fits_beside_data(bytes) || transit::may_allocate_for(work(bytes))
        };
        bytes <= SMALL_BYTES
            || client.session.modes.from_primary
            || fits(bytes)
            || fits(self.distinct_entry_bytes(client, entries))
    }

    /// Returns whether the entries stay after the command's credit has ended, so that those of many clients add up.
    fn outlast_command(&self, entries: Entries<'_>) -> bool {
        let Entries::OfCommand(id, _) = entries else { return false };
        let command = self.env.commands.get(id);
        matches!(self.dispatch.route(id), Route::Blocking)
            || matches!(command.handler, Handler::Server(_)) && !is_script(command)
    }

    /// Returns a closer figure than [`Self::entry_bytes`], in which a repeated name has only one entry.
    #[cold]
    fn distinct_entry_bytes(&self, client: &Client, entries: Entries<'_>) -> usize {
        let mut hashes = Vec::new();
        self.for_each_entry(client, entries, &mut |name| hashes.push(hash(name) as u32));
        let count = hashes.len();
        hashes.sort_unstable();
        hashes.dedup();
        hashes.len() * self.bytes_per_entry(entries) + (count - hashes.len()) * SPLIT_KEY_BYTES
    }

    /// Returns whether a command must wait before it is sequenced, and pauses its client if so. It then borrows no keys.
    #[inline]
    pub(in crate::shard) fn delays_split(&mut self, client: &mut Client, id: CommandId, args: &Args<'_>) -> bool {
        let Some(split) = self.dispatch.split(id).filter(|_| args.len() > FEW_ARGUMENTS) else { return false };
        // The credit also covers the part of a reply that is never dropped (`sequenced/fragments.rs`).
        let key_bytes = if split.combine == Combine::Values { KEY_ENTRY_BYTES } else { SPLIT_KEY_BYTES };
        self.client_memory.delays_command(&self.env, client, Need::Entries, args.len() / split.step * key_bytes)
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
        let entries = Entries::OfCommand(id, args);
        let bytes = self.entry_bytes(client, entries);
        if self.client_memory.delays_command(&self.env, client, Need::Entries, bytes) {
            return Some(Step::Wait);
        }
        (!self.has_room_for_entries(client, entries, bytes)).then(|| self.reject(io, client, id, &Error::OutOfMemory))
    }
}
