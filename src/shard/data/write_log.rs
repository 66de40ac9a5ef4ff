//! This shard's write log: what is appended to it, and when it is sent to the control executor.
//! `commands/propagation/mod.rs` decides the form in which a command reaches replicas and the append-only file.
//!
//! A command is logged as soon as it has run. A MULTI block or script is logged when all of it has run, under its
//! locks. The open batch is closed just before any output of the tick leaves this shard (see [`crate::journal::log`]).

use super::Data;
use crate::base::swarm::threshold;
use crate::base::write_waits::WaitReason;
use crate::cluster::migration::Note;
use crate::commands::propagation::Propagated;
use crate::journal::log::{Log, LogBatch, LogBlock, LogMark};
use crate::resp::Args;
use crate::runtime::CONTROL;
use crate::session::table::ClientTable;
use crate::shard::control::WaitFor;
use crate::shard::mesh::tasks::TaskCall;
use crate::shard::pipeline::admission::Gates;
use crate::shard::{Env, Message, Shard, ShardIo};
use crate::slots::SlotSet;

/// The control executor is behind if this much waits for it, which is more than it collects on purpose. Shards
/// then copy and compress their batches for it.
const PACKING_LAG_BYTES: usize = 384 << 10;

impl Data {
    /// Logs what a command propagates. `changed` means that the command itself changed data, as opposed to only
    /// expiring or evicting keys.
    #[inline(never)]
    pub(super) fn log_write(&mut self, database: usize, args: &Args<'_>, changed: bool) {
        if self.has_removals() {
            self.log_removals();
        }
        if !changed || self.is_unlogged {
            return;
        }
        match self.propagation.form() {
            Propagated::Verbatim => self.log.enter(1, |batch| batch.command(database, args)),
            Propagated::Rewritten => {
                let (commands, count) = self.propagation.commands();
                self.log.enter(count, |batch| batch.append(database, commands));
                // A long copy would count as data, and cause evictions, until the shard's next command.
                self.propagation.clear();
            }
            Propagated::Nothing => {}
        }
    }

    /// Directs further log entries into `block`, which collects the writes of a MULTI block or script. Pending removals
    /// of expired or evicted keys are logged first, outside it. `block` joins the log only when it ends, possibly ticks
    /// later, so a removal inside it could delete a newer value of the key on replicas.
    #[inline]
    pub(crate) fn begin_block(&mut self, block: LogBlock) {
        if self.log.is_on() {
            self.log_removals();
        }
        self.log.begin_block(block);
    }

    /// Moves all writes and removals that no batch has yet to the end of `batch`.
    pub(crate) fn move_log_to(&mut self, batch: &mut LogBatch) {
        if self.log.is_on() {
            self.log_removals();
            self.log.move_open_to(batch);
        }
    }

    /// Logs the pending removals, and returns the end of the open batch.
    #[inline]
    pub(crate) fn log_end(&mut self) -> LogMark {
        if self.log.is_on() && self.has_removals() {
            self.log_removals();
        }
        self.log.open_end()
    }

    #[inline]
    fn has_removals(&self) -> bool {
        !self.keyspace.removals.is_empty() || self.borrowed.as_ref().is_some_and(|keys| !keys.removals.is_empty())
    }

    /// Returns whether no write is left in an open log batch, other than writes that the log is deliberately holding
    /// back.
    pub(crate) fn is_log_closed(&self) -> bool {
        !self.log.is_on() || !(self.log.is_waiting() || self.has_removals())
    }

    /// Sets whether a slot migration needs the log.
    pub(crate) fn log_for_export(&mut self, on: bool) {
        self.logs_for_export = on;
        self.log_for_stream(self.logs_for_stream);
    }

    /// Sets whether replicas or files need the log.
    pub(crate) fn log_for_stream(&mut self, on: bool) {
        self.logs_for_stream = on;
        let on = on || self.logs_for_export;
        self.log.set_enabled(on);
        self.keyspace.log_removals(on);
    }

    /// Logs a command on behalf of a client of this shard. If it has changed data, the caller must hold the locks.
    pub(crate) fn log_command(&mut self, database: usize, args: &Args<'_>) {
        if self.log.is_on() && !self.is_unlogged {
            // Log removals first: after a SWAPDB they would refer to another database.
            self.log_removals();
            self.log.enter(1, |batch| batch.command(database, args));
        }
    }

    /// Logs a command that a task has executed.
    pub(crate) fn log_call(&mut self, clients: &mut ClientTable, call: &TaskCall) {
        self.log_for_call(clients, call, |data| data.log_command(call.database, &call.args()));
    }

    /// Runs `enter` to log what a task propagates, as part of the enclosing MULTI block or script if there is one.
    pub(crate) fn log_for_call(&mut self, clients: &mut ClientTable, call: &TaskCall, enter: impl FnOnce(&mut Data)) {
        if !self.log.is_on() {
            return;
        }
        if let Some(log) = call.script_log.take() {
            self.begin_block(log);
            enter(self);
            return call.script_log.set(Some(self.log.leave_block()));
        }
        let running = clients.get_mut(call.socket).and_then(|connection| connection.client.block.running.as_mut());
        let Some(running) = running.filter(|_| call.locked) else { return enter(self) };
        self.begin_block(std::mem::take(&mut running.log));
        enter(self);
        running.log = self.log.leave_block();
    }

    /// Logs that these slots are being imported, being removed or removed, for replicas and the append-only file. The
    /// note travels as the argument of a PING.
    pub(crate) fn log_slot_note(&mut self, note: Note, slots: &SlotSet) {
        if self.log.is_on() {
            self.log.enter(1, |batch| batch.words(0, &[b"PING", note.message(slots).as_bytes()]));
        }
    }

    #[inline]
    fn close_batch(&mut self, env: &Env) -> Option<Box<LogBatch>> {
        let batch = if self.log.is_on() {
            self.log_removals();
            self.log.close(&env.shared.sequencer)
        } else {
            None
        };
        self.reply_gate.note_log_closed(env, self.log.is_held());
        batch
    }

    /// Returns whether throttled writers must keep waiting for the control executor or a snapshot.
    pub(crate) fn must_writers_wait_for_log(&self, env: &Env, gates: &mut Gates) -> bool {
        if gates.writers_wait.is_some() {
            let for_stream = env.shared.sequencer.must_keep_waiting().then(|| env.shared.write_waits.bottleneck());
            gates.writers_wait = for_stream.or(self.snapshot_holds_writers().then_some(WaitReason::Snapshot));
        }
        gates.writers_wait.is_some()
    }

    /// Logs the keys and hash fields that expired or were evicted.
    pub(super) fn log_removals(&mut self) {
        if self.reply_gate.is_on {
            self.note_removals();
        }
        let borrowed = self.borrowed.as_mut().map(|borrowed| &mut borrowed.removals);
        for removals in std::iter::once(&mut self.keyspace.removals).chain(borrowed) {
            removals.for_each_command(|db, words| self.log.enter(1, |batch| batch.words(db, words)));
            removals.clear();
        }
    }
}

impl Shard {
    /// Sends the pending tracking invalidations and closes the log batch. Must be called before this shard sends any
    /// other message or reply that reveals a write.
    #[inline]
    pub(in crate::shard) fn close_log(&mut self, io: &mut ShardIo) {
        // Number the batch first: the shard that delivers an invalidation holds it until the numbered batches commit.
        let batch = self.close_log_batch();
        self.send_log_batch(io, batch);
    }

    /// Logs a PING with `marker` in a batch of its own, before the writes that a barrier holds back.
    pub(in crate::shard) fn log_marker(&mut self, io: &mut ShardIo, marker: &str) {
        if self.env.leads_group() {
            let mut log = Log::default();
            log.set_enabled(true);
            log.enter(1, |batch| batch.words(0, &[b"PING", marker.as_bytes()]));
            let batch = log.close(&self.env.shared.sequencer);
            self.send_log_batch(io, batch);
        }
    }

    /// Closes the open batch, if it has entries, and gives it its number. Pass the result to [`Self::send_log_batch`].
    #[inline]
    pub(in crate::shard) fn close_log_batch(&mut self) -> Option<Box<LogBatch>> {
        let mut batch = self.data.close_batch(&self.env)?;
        self.transactions.locks.incoming.keep_writes_before_bundles(&self.env, &mut batch);
        Some(batch)
    }

    /// Sends the pending tracking invalidations and publications, and then a closed log batch to the control executor.
    #[inline]
    pub(in crate::shard) fn send_log_batch(&mut self, io: &mut ShardIo, batch: Option<Box<LogBatch>>) {
        self.invalidator().post(io);
        self.pubsub.exchange.fill_inboxes(&self.env);
        let Some(mut batch) = batch else { return };
        batch.clients = self.clients.flush_count();
        batch.first_client = self.clients.first_to_flush().unwrap_or(0);
        let counters = &mut self.metrics.stats.counters;
        counters.journal_batches += 1;
        counters.journal_bytes += batch.bytes.len() as u64;
        let sequencer = &self.env.shared.sequencer;
        if sequencer.unmerged_bytes() >= batch.bytes.len() + threshold!(PACKING_LAG_BYTES) {
            batch.prepare(sequencer.wants_packed());
        }
        if sequencer.is_merge_due() {
            io.post(CONTROL, Message::Log(batch));
        } else {
            io.post_lazily(CONTROL, Message::Log(batch));
        }
        // Send the batch before the replies, so that replicas usually get the write before its client can read from
        // them. Under load, `control/collector.rs` gives that up.
        io.flush_messages();
        if self.env.shared.sequencer.must_pause_writers() {
            self.gates.writers_wait = Some(self.env.shared.write_waits.bottleneck());
        }
    }

    /// Returns the write-log position for WAIT that covers all writes so far on any shard. It includes the client's own
    /// writes, since they have been answered.
    pub(in crate::shard) fn wait_target_for_all_writes(&mut self, io: &mut ShardIo) -> WaitFor {
        self.close_log(io);
        WaitFor::Number(self.env.shared.sequencer.next())
    }
}
