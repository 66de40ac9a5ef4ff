//! Lets a MULTI block keep the tables that its scripts have borrowed ([`loans`](super::loans)), so that its further
//! scripts and data commands need no round trip each.
//!
//! Invariants
//! - Only the block that holds the whole-node lock has tables. It fetches no single keys meanwhile.
//! - The tables return before a command that involves other shards, at the block's end, and once their keys have been
//!   used [`COMMANDS_PER_FETCH`] times. While a snapshot waits for their old values, they return after each use.

use super::loans::TableId;
use crate::base::swarm::threshold;
use crate::commands::Handler;
use crate::session::client::{Client, PauseReason};
use crate::session::hold::Hold;
use crate::session::multi::{Needs, Running};
use crate::shard::limits::COMMANDS_PER_FETCH;
use crate::shard::scripts::is_script;
use crate::shard::{Shard, ShardIo};
use crate::transaction::checkout::for_each_claim;

impl Shard {
    /// Takes the keys of the block's next command from its tables, if it has and may keep any. Returns whether further
    /// tables are needed first. A task then continues the block.
    pub(super) fn pauses_for_tables(&mut self, io: &mut ShardIo, client: &mut Client, running: &Running) -> bool {
        let loans = &mut self.transactions.block_loans;
        if loans.is_empty() {
            return false;
        }
        let request = &running.batch.requests[running.next];
        let command = self.env.commands.get(request.command);
        let args = running.batch.args(request);
        let needs_owners = !is_script(command) && Needs::of(command, &args) > Needs::HomeShard;
        if needs_owners || loans.delays_snapshot() || loans.uses() > threshold!(COMMANDS_PER_FETCH) {
            loans.return_tables(&mut self.data, &mut self.tracking, io);
            return false;
        }
        if !matches!(command.handler, Handler::Data(_)) {
            return false;
        }
        if self.gates.holds_replies && !client.session.modes.from_primary {
            // Only a table's owner knows which of its keys have writes that are not durable yet.
            client.output.hold |= Hold::WRITES;
        }
        let mut missing = Vec::new();
        for_each_claim(command, &args, client.session.database, |db, key, _| {
            let hash = self.data.keyspace().hasher().hash(key);
            let id = TableId { owner: self.env.slots.shard_of(hash.slot), db };
            let is_remote = id.owner != self.env.id && db < self.data.keyspace().databases();
            if is_remote && !loans.check_out(&mut self.data, id, hash, key) && !missing.contains(&id) {
                missing.push(id);
            }
        });
        if missing.is_empty() {
            return false;
        }
        loans.check_in_all(&mut self.data);
        self.borrow_for_block(client, missing);
        true
    }

    fn borrow_for_block(&mut self, client: &mut Client, tables: Vec<TableId>) {
        client.paused_by.add(PauseReason::TASK);
        let Some((core, tasks)) = self.env.executor() else { return };
        let mut loans = std::mem::take(&mut self.transactions.block_loans);
        let socket = client.socket;
        tasks.spawn(async move {
            let Some(()) = loans.borrow(&core, &tables).await else { return };
            core.with(|shard, io| {
                shard.transactions.block_loans = loans;
                let client = shard.with_connection(socket, |shard, connection| {
                    connection.client.paused_by.remove(PauseReason::TASK);
                    shard.continue_block(io, &mut connection.client);
                });
                debug_assert!(client.is_some(), "a client stays until its block has run");
            });
        });
    }
}
