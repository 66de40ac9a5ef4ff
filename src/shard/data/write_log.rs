//! The write log of this core: what goes into it, and when it leaves.
//!
//! A command enters what it propagates as soon as it has run, a block when all of it has, under its locks. The log is closed right before anything
//! of a tick leaves this core (see [`crate::journal::log`]).

use super::Data;
use crate::commands::propagation::Propagated;
use crate::journal::log::LogBlock;
use crate::resp::Args;
use crate::runtime::REPLICATION;
use crate::shard::fanout::Call;
use crate::shard::{Message, Shard, ShardIo};

impl Data {
    /// Enters what a command has propagated. `changed`: it has changed data itself, and not only met what had to go.
    #[inline(never)]
    pub(super) fn log_write(&mut self, database: usize, args: &Args<'_>, changed: bool) {
        self.log_removals();
        if !changed || self.is_unlogged {
            return;
        }
        match self.propagation.form() {
            Propagated::Verbatim => self.log.enter(1, |batch| batch.command(database, args)),
            Propagated::Instead => {
                let (commands, count) = self.propagation.commands();
                self.log.enter(count, |batch| batch.append(database, commands));
            }
            Propagated::Nothing => {}
        }
    }

    /// What is entered from here on belongs to a block that has entered this already. A block is ordered by its end, perhaps ticks from now: keys that
    /// went before and were not entered yet do not belong to it, or replicas would lose what has come in their place meanwhile.
    pub(in crate::shard) fn begin_block(&mut self, block: LogBlock) {
        if self.log.is_on() {
            self.log_removals();
        }
        self.log.begin_block(block);
    }

    /// Whether everything that was written is in a batch that has its number, or is held until a cut is over.
    pub(in crate::shard) fn is_log_closed(&self) -> bool {
        let borrowed = self.borrowed.as_ref().map(|borrowed| &borrowed.removals);
        let has_removals =
            std::iter::once(&self.keyspace.removals).chain(borrowed).any(|removals| !removals.is_empty());
        !self.log.is_on() || !(self.log.is_waiting() || has_removals)
    }

    /// Says whether a slot migration needs the log.
    pub fn log_for_export(&mut self, on: bool) {
        self.logs_for_export = on;
        self.turn_log(self.logs_for_stream);
    }

    /// Says whether replicas or files need the log.
    pub fn turn_log(&mut self, on: bool) {
        self.logs_for_stream = on;
        let on = on || self.logs_for_export;
        self.log.turn(on);
        self.keyspace.log_removals(on);
    }

    /// Enters the keys, and the fields of hashes, that have expired or were evicted.
    fn log_removals(&mut self) {
        let borrowed = self.borrowed.as_mut().map(|borrowed| &mut borrowed.removals);
        for removals in std::iter::once(&mut self.keyspace.removals).chain(borrowed) {
            removals.for_each_command(|db, words| self.log.enter(1, |batch| batch.words(db, words)));
            removals.clear();
        }
    }
}

impl Shard {
    /// Enters a command that is not one over keys, on behalf of the client of this core whose it is.
    pub(in crate::shard) fn log_command(&mut self, database: usize, args: &Args<'_>) {
        if self.data.log.is_on() && !self.data.is_unlogged {
            // After SWAPDB they would be keys of another database.
            self.data.log_removals();
            self.data.log.enter(1, |batch| batch.command(database, args));
            self.note_unsaved();
        }
    }

    /// The same for one that a task has carried out.
    pub(in crate::shard) fn log_call(&mut self, call: &Call) {
        self.log_for_call(call, |shard| shard.log_command(call.database, &call.args()));
    }

    /// Enters what a task propagates of a command: in a block it belongs to that.
    pub(in crate::shard) fn log_for_call(&mut self, call: &Call, enter: impl Fn(&mut Shard)) {
        if !self.data.log.is_on() {
            return;
        }
        if let Some(log) = call.script_log.take() {
            self.data.begin_block(log);
            enter(self);
            return call.script_log.set(Some(self.data.log.leave_block()));
        }
        let entered = self.with_connection(call.socket, |shard, connection| {
            let Some(running) = connection.client.block.running.as_mut().filter(|_| call.locked) else { return false };
            shard.data.begin_block(std::mem::take(&mut running.log));
            enter(shard);
            running.log = shard.data.log.leave_block();
            true
        });
        if entered != Some(true) {
            enter(self);
        }
    }

    /// Hands over the invalidations and closes the log, before anything else that reveals a write leaves this shard.
    #[inline]
    pub fn close_log(&mut self, io: &mut ShardIo) {
        self.post_invalidations(io);
        if self.data.log.is_on() {
            self.send_log(io);
        }
    }

    fn send_log(&mut self, io: &mut ShardIo) {
        self.data.log_removals();
        let Some(batch) = self.data.log.close(&self.shared.sequencer) else { return };
        self.note_closed(batch.number);
        self.metrics.stats.counters.journal_batches += 1;
        self.metrics.stats.counters.journal_bytes += batch.bytes.len() as u64;
        io.post(REPLICATION, Message::Log(batch));
        // It leaves before the replies: replicas are to have the write before its client can ask them for it.
        io.flush_messages();
        if self.shared.sequencer.is_behind() {
            self.gates.behind = true;
        }
    }

    /// Whether writers have to wait on for the replication executor.
    pub(in crate::shard) fn is_log_behind(&mut self) -> bool {
        if self.gates.behind {
            self.gates.behind = self.shared.sequencer.wait_on() || self.snapshot_holds_writers();
        }
        self.gates.behind
    }
}
