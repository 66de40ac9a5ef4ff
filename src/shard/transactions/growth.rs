//! MULTI blocks that may store much more than they carry, such as several copies of a large key. Such a block locks its
//! keys. Once its provisional data no longer fits in the headroom, it waits between its commands for eviction.
//!
//! Only a key's owner knows its size. So a block on the client's shard is measured, and one for other shards is judged by
//! what such writes have recently stored. If it turns out larger, it must fit in the free memory.

use crate::commands::{Command, Growth, room};
use crate::resp::Args;
use crate::session::batch::Batch;
use crate::session::client::{Client, Connection, PauseReason};
use crate::session::multi::{Multi, Needs, Running};
use crate::shard::data::Data;
use crate::shard::data::eviction::{Demand, wait_within_block};
use crate::shard::pipeline::Dispatch;
use crate::shard::pipeline::call::Route;
use crate::shard::{Env, Shard};
use crate::slots::slot_of;
use crate::transaction::checkout::for_each_claim;

impl Shard {
    /// Returns whether the block's next command has no room yet. A task then continues the block.
    #[cold]
    pub(super) fn pauses_for_room(&mut self, client: &mut Client, running: &mut Running) -> bool {
        let next = self.env.commands.get(running.batch.requests[running.next].command);
        let socket = client.socket;
        self.evictor().renew_ceiling(running.base_bytes);
        if next.growth.is_open_ended() {
            let bytes = self.data.next_growth(&self.env, running);
            if !self.evictor().is_below_ceiling(bytes) {
                running.log.count_growth();
            }
        }
        let waits =
            running.waits_for_room && next.growth.is_open_ended() && self.evictor().lacks_room(Demand::OPEN_ENDED);
        let Some((core, tasks)) = self.env.executor().filter(|_| waits) else { return false };
        client.paused_by.add(PauseReason::TASK);
        tasks.spawn(async move {
            let has_room = wait_within_block(&core).await;
            core.with(|shard, io| {
                shard.with_connection(socket, |shard, Connection { client, .. }| {
                    if let Some(running) = &mut client.block.running {
                        running.waits_for_room = has_room;
                    }
                    client.paused_by.remove(PauseReason::TASK);
                    shard.continue_block(io, client);
                })
            });
        });
        true
    }
}

impl Data {
    /// Returns about the most that a running block's next command stores.
    fn next_growth(&mut self, env: &Env, running: &Running) -> usize {
        let request = &running.batch.requests[running.next];
        let command = env.commands.get(request.command);
        let args = running.batch.args(request);
        let mut bytes = 0;
        match command.growth {
            Growth::Padded(length) => bytes = length(&args),
            Growth::NewValue => for_each_claim(command, &args, request.origin.database.into(), |database, key, _| {
                bytes += self.keyspace_with(slot_of(key)).bytes_of_key(database, key).unwrap_or(0);
            }),
            Growth::Carried | Growth::Appended | Growth::Unknown => {}
        }
        bytes.max(room::recent_growth_bytes())
    }

    /// Adds a command's growth to a block, and notes whether the earlier commands may have used up the room.
    pub(super) fn plan_for_growth(&mut self, env: &Env, multi: &mut Multi, command: &Command, args: &Args<'_>) {
        let allowance = self.growth_allowance(env);
        if multi.growth_bytes >= allowance {
            multi.needs = multi.needs.max(Needs::RemoteReplies);
        }
        let all_sources = self.bytes_of_node(env) + multi.bytes();
        multi.may_outgrow |=
            all_sources.saturating_mul(multi.new_values).saturating_add(multi.growth_bytes) >= allowance;
        multi.new_values += usize::from(matches!(command.growth, Growth::NewValue));
        let expected = self.expected_growth(env, command.growth, args);
        multi.growth_bytes = multi.growth_bytes.saturating_add(expected);
    }

    /// Returns whether a block on this shard's keys may use up the room. Each new value is made of what the block's keys
    /// hold and its commands add.
    pub(super) fn may_use_up_room(&mut self, env: &Env, dispatch: &Dispatch, block: &Batch) -> bool {
        let mut source_bytes = block.held_bytes();
        let mut new_values = 0;
        let mut add = |bytes: usize| source_bytes = source_bytes.saturating_add(bytes);
        for request in &block.requests {
            let command = env.commands.get(request.command);
            let args = block.args(request);
            // A command with one key makes no copy of it.
            if !matches!(dispatch.route(request.command), Route::One(_)) {
                for_each_claim(command, &args, request.origin.database.into(), |database, key, _| {
                    add(self.keyspace().bytes_of_key(database, key).unwrap_or(usize::MAX));
                });
            }
            match command.growth {
                Growth::Padded(length) => add(length(&args)),
                Growth::NewValue => new_values += 1,
                Growth::Carried | Growth::Appended | Growth::Unknown => {}
            }
        }
        source_bytes.saturating_mul(new_values) >= self.growth_allowance(env)
    }
}
