//! MULTI blocks that may store much more than they carry, such as several copies of a large key. Such a block locks its
//! keys, and waits between its commands while other keys are evicted.

use crate::commands::keys::for_each_key;
use crate::commands::{Command, Growth};
use crate::resp::Args;
use crate::session::client::{Client, Connection, PauseReason};
use crate::session::multi::{Multi, Needs, Running};
use crate::shard::Shard;
use crate::shard::data::eviction::{Demand, wait_within_block};

impl Shard {
    /// Adds a command's growth to a block. The block takes locks if its earlier commands may have used up the room.
    pub(super) fn plan_for_growth(&mut self, multi: &mut Multi, command: &Command, args: &Args<'_>) {
        if multi.growth_bytes >= self.data.growth_allowance(&self.env) {
            multi.needs = multi.needs.max(Needs::RemoteReplies);
        }
        let copied = match command.growth {
            Growth::NewValue if multi.has_other_writes => self.data.bytes_of_node(&self.env),
            // A source may be the result of an earlier command.
            Growth::NewValue => self.source_bytes(multi.database, command, args).saturating_add(multi.growth_bytes),
            Growth::Carried | Growth::Appended | Growth::Padded(_) | Growth::Unknown => 0,
        };
        let expected = self.data.expected_growth(&self.env, command.growth, args);
        multi.growth_bytes = multi.growth_bytes.saturating_add(copied.max(expected));
    }

    /// Returns the size of a command's keys. Half a block is worse than a slow one, so a key whose size this shard
    /// cannot see counts as all data.
    fn source_bytes(&mut self, database: usize, command: &Command, args: &Args<'_>) -> usize {
        let (all, mut sum) = (self.data.bytes_of_node(&self.env), 0);
        // Invalid arguments store nothing.
        _ = for_each_key(command, args, |index| {
            sum += self.data.keyspace().bytes_of_key(database, args.get(index)).unwrap_or(all);
        });
        sum
    }

    /// Returns whether the block's next command has no room yet. A task then continues the block.
    #[cold]
    pub(super) fn pauses_for_room(&mut self, client: &mut Client, running: &Running) -> bool {
        let (next, socket) = (self.env.commands.get(running.batch.requests[running.next].command), client.socket);
        self.evictor().renew_ceiling(running.base_bytes);
        let waits =
            running.waits_for_room && next.growth.is_open_ended() && self.evictor().lacks_room(Demand::OPEN_ENDED);
        let Some((core, tasks)) = self.env.executor().filter(|_| waits) else { return false };
        client.paused_by.add(PauseReason::TASK);
        tasks.spawn(async move {
            let has_room = wait_within_block(&core).await;
            core.with(|shard, io| {
                shard.with_connection(socket, |shard, Connection { client, .. }| {
                    client.block.running.iter_mut().for_each(|running| running.waits_for_room = has_room);
                    client.paused_by.remove(PauseReason::TASK);
                    shard.continue_block(io, client);
                })
            });
        });
        true
    }
}
