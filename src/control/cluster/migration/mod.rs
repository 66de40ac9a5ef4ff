//! The driver of atomic slot migration (see [`crate::cluster::migration`]): links, timers, and the work sent to the
//! shards.
//!
//! Events only update a task's state. Once per tick each task advances as far as it can. Then the journal, the write
//! pause and the hidden slots are adjusted to the jobs' needs.
//!
//! Invariants
//! - Jobs see a topology only after all shards have applied it, so paused writers resume with MOVED.
//! - Jobs learn of a failover before their next step, and a failover pauses writes only after that.
//! - Slots do not move between shards during an import.

mod commands;
mod link;
mod task;

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::Instant;

use tracing::warn;

use crate::base::clock;
use crate::cluster::migration::{FLUSHED, Inherited, Input, Job, Timeouts};
use crate::cluster::{self, Drain};
use crate::control::Replication;
use crate::journal::log::LogBatch;
use crate::net::Links;
use crate::runtime::{Event, SocketId};
use crate::shard::barrier::BarrierWork;
use crate::shard::migration::{MigrationOrder, Report};
use crate::shard::orders::Order;
use crate::shard::{Hold, Message, ShardIo};
use crate::slots::{SlotSet, Topology};
use task::{Side, Task};

/// Token of the resolver's descriptor.
const RESOLVED: u32 = 24;
/// The pseudo task ID for removing the keys of inherited imports.
const INHERITED: u64 = 0;
/// The pseudo task ID for a planned failover's wait for all removals.
const DRAIN: u64 = u64::MAX;

/// The state of a planned failover's wait for the shards' key removals.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Removals {
    Unknown,
    Requested,
    Finished,
}

/// A setting that all shards turn on or off at a barrier.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Switch {
    Off,
    Turning,
    /// On since this journal batch.
    On(u64),
}

pub struct Migrations {
    /// The running migrations, oldest first. No two share a slot, which bounds their number.
    tasks: Vec<Task>,
    last_task: u64,
    /// The finished jobs, newest first. At most `cluster-slot-migration-log-max-len`.
    ended: VecDeque<Job>,
    links: Links,
    /// Connections to close once their error reply has been sent.
    refused: Vec<SocketId>,
    /// The slots of each import that was cancelled before its source connected, and the time until which the source is
    /// rejected.
    withdrawn: Vec<(SlotSet, u64)>,
    topology: Arc<Topology>,
    journal: Switch,
    pause: Switch,
    pub(super) inherited: Inherited,
    /// The slots of inherited imports whose keys are being removed.
    purging: Option<SlotSet>,
    removals: Removals,
    /// The slots that the shards hide. `hidden_is_outdated` requests a recomputation.
    hidden: SlotSet,
    hidden_is_outdated: bool,
    /// One task ID for each piece of awaited work that has completed.
    done: Vec<u64>,
    /// This and `prevents_failover` are set by DEBUG SLOTMIGRATION.
    prevents_pause: bool,
    prevents_failover: bool,
    /// The start time, in Unix milliseconds and on the monotonic clock.
    began: (u64, Instant),
}

impl Default for Migrations {
    fn default() -> Migrations {
        Migrations {
            tasks: Vec::new(),
            last_task: INHERITED,
            ended: VecDeque::new(),
            links: Links::new(RESOLVED),
            refused: Vec::new(),
            withdrawn: Vec::new(),
            topology: Arc::default(),
            journal: Switch::Off,
            pause: Switch::Off,
            inherited: Inherited::default(),
            purging: None,
            removals: Removals::Unknown,
            hidden: SlotSet::default(),
            hidden_is_outdated: false,
            done: Vec::new(),
            prevents_pause: false,
            prevents_failover: false,
            began: (clock::unix_ms(), Instant::now()),
        }
    }
}

impl Migrations {
    fn now_ms(&self) -> u64 {
        self.began.0 + self.began.1.elapsed().as_millis() as u64
    }

    fn side(&mut self, task: u64) -> Option<&mut Side> {
        self.tasks.iter_mut().find(|found| found.id == task).map(|task| &mut task.side)
    }

    pub fn is_importing(&self) -> bool {
        self.tasks.iter().any(|task| task.job.hides_keys())
    }

    /// Whether the append-only file must be synced immediately, regardless of `appendfsync`.
    pub fn awaits_disk(&self) -> bool {
        self.tasks.iter().any(Task::awaits_copies)
    }

    /// Returns the bytes waiting to be sent. Evicting keys to make room for them would only add more.
    pub fn buffered_bytes(&self) -> usize {
        self.tasks.iter().map(Task::buffered_bytes).sum()
    }

    /// Returns the received bytes that wait for the shards.
    pub fn received_bytes(&self) -> usize {
        let received =
            |task: &Task| if let Side::Import(import) = &task.side { import.stream.pending_bytes() } else { 0 };
        self.tasks.iter().map(received).sum()
    }

    pub fn on_log(&mut self, batch: &LogBatch) {
        for task in &mut self.tasks {
            if let Side::Export(export) = &mut task.side {
                export.feed.take_batch(batch);
            }
        }
    }

    /// Records that one piece of a task's awaited work has completed.
    pub fn on_done(&mut self, io: &mut ShardIo, task: u64) {
        self.done.push(task);
        io.tick_again();
    }
}

impl Replication {
    pub(in crate::control) fn on_migration_report(&mut self, io: &mut ShardIo, report: Report) {
        let (now_ms, migrations) = (self.migrations.now_ms(), &mut self.migrations);
        match report {
            Report::Command { name, args, proto, answer } => {
                let reply = self.migration_command(io, name, &args.args(), proto);
                answer.send(io, reply);
            }
            Report::Purged { task: INHERITED } => (migrations.purging, migrations.hidden_is_outdated) = (None, true),
            Report::Purged { task: DRAIN } => migrations.removals = Removals::Finished,
            Report::Purged { task } => migrations.on_done(io, task),
            Report::Read { task, part } => {
                if let Some(Side::Export(export)) = migrations.side(task) {
                    export.feed.take_part(part);
                }
            }
            Report::Ran { task, core, result } => {
                if let Some(Task { side: Side::Import(import), job, .. }) =
                    migrations.tasks.iter_mut().find(|found| found.id == task)
                {
                    import.intake.finish(core);
                    if let Err(message) = result {
                        job.handle(Input::Fail(message), now_ms);
                    }
                }
            }
            Report::Flushed => {
                let imports = migrations.tasks.iter_mut().filter(|task| task.job.hides_keys());
                imports.for_each(|task| task.job.handle(Input::Fail(FLUSHED.to_owned()), now_ms));
            }
        }
    }

    /// Handles events of the migration sockets, and returns all other events.
    pub(in crate::control) fn on_migration_event<'a>(
        &mut self,
        io: &mut ShardIo,
        event: Event<'a>,
    ) -> Option<Event<'a>> {
        let migrations = &mut self.migrations;
        let event = migrations.links.on_event(io, event)?;
        let Some(socket) = event.socket() else { return Some(event) };
        if let Some(at) = migrations.refused.iter().position(|refused| *refused == socket) {
            io.close(migrations.refused.swap_remove(at));
            return None;
        }
        let Some(at) = migrations.tasks.iter().position(|task| task.link.socket == Some(socket)) else {
            return Some(event);
        };
        let now_ms = migrations.now_ms();
        migrations.tasks[at].on_event(io, event, now_ms);
        None
    }

    /// Runs the migration timers. Called ten times per second.
    pub(in crate::control) fn tend_migrations(&mut self, io: &mut ShardIo) {
        self.migrations.ended.truncate(self.config.cluster_slot_migration_log_max_len as usize);
        if self.migrations.tasks.is_empty() {
            return;
        }
        let cluster_is_down = !self.follow_topology() || self.migrations.topology.is_down;
        let now_ms = self.migrations.now_ms();
        self.migrations.links.check_timeouts(io, Instant::now());
        for task in &mut self.migrations.tasks {
            task.job.timeouts = Timeouts::of(&self.config);
            task.job.handle(Input::Tick { cluster_is_down }, now_ms);
        }
        self.drive_migrations(io);
    }

    /// Advances all migrations. Called at the end of each tick.
    pub(in crate::control) fn drive_migrations(&mut self, io: &mut ShardIo) {
        self.read_slot_notes();
        if self.cluster.is_none() {
            return;
        }
        self.follow_topology();
        self.follow_failovers();
        self.purge_inherited(io);
        // Hide the slots before any imported key arrives.
        self.hide_importing(io);
        let mut tasks = mem::take(&mut self.migrations.tasks);
        tasks.iter_mut().for_each(|task| self.drive_task(io, task));
        for task in tasks.extract_if(.., |task| task.job.has_ended()) {
            self.migrations.ended.push_front(task.job);
            self.migrations.hidden_is_outdated = true;
        }
        let logs = tasks.iter().any(|task| matches!(task.side, Side::Export(_)));
        let hold = tasks.iter().any(Task::pauses_writes);
        self.migrations.tasks = tasks;
        self.hide_importing(io);
        self.set_switch(io, |all| &mut all.pause, hold, BarrierWork::HoldWrites { why: Hold::Migration, hold });
        self.set_switch(io, |all| &mut all.journal, logs, BarrierWork::LogForExport(logs));
        self.drain_for_failover(io);
    }

    /// Applies the slot notes that have been read from the primary's stream or the append-only file.
    fn read_slot_notes(&mut self) {
        let notes = mem::take(&mut self.replica.applier.migration_notes);
        for note in notes.iter().filter(|_| self.cluster.is_some()) {
            self.migrations.inherited.take_note(&note.args());
            self.migrations.hidden_is_outdated = true;
        }
    }

    /// Forgets the primary's unfinished removals, because the notes that end them may never arrive.
    ///
    /// A restarted primary, for example, does not log the end of a removal from its previous run. A removal that is
    /// still running is announced again.
    pub(in crate::control) fn forget_inherited_removals(&mut self) {
        self.read_slot_notes();
        self.migrations.inherited.take_removals();
    }

    /// Forgets the primary's imports and removals, after a full sync or a change of the replication ID.
    pub(in crate::control) fn forget_inherited(&mut self) {
        self.forget_inherited_removals();
        self.migrations.inherited.forget_imports();
        self.migrations.hidden_is_outdated = true;
    }

    /// Finishes the removals that the former primary had begun. Slots that accept writes here keep their keys.
    ///
    /// Must be called during the promotion, when the old stream is fully applied and all keys are still locked.
    pub(in crate::control) fn resume_inherited_removals(&mut self, io: &mut ShardIo) {
        self.read_slot_notes();
        let slots = self.migrations.inherited.take_removals();
        let Some(cluster) = self.cluster.as_ref().filter(|_| !slots.is_empty()) else { return };
        let topology = cluster.machine.topology();
        let is_foreign = |slot: &u16| topology.owner(*slot).is_some_and(|owner| owner != Topology::MYSELF);
        let slots: SlotSet =
            slots.iter().filter(is_foreign).filter(|slot| !topology.importing.contains_key(slot)).collect();
        self.order_all(io, || Order::DropSlots(slots.clone()));
    }

    /// Aborts the jobs that a failover or a shutdown makes unsafe.
    fn follow_failovers(&mut self) {
        let Some(cluster) = &mut self.cluster else { return };
        let interruptions = cluster.machine.take_interruptions();
        if self.migrations.tasks.is_empty() {
            return;
        }
        let (now_ms, tasks) = (self.migrations.now_ms(), &mut self.migrations.tasks);
        for interruption in interruptions {
            tasks.iter_mut().for_each(|task| task.job.handle(Input::Interrupted(&interruption), now_ms));
        }
        if cluster.machine.is_failing_over() || self.shutdown.is_some() {
            tasks.iter_mut().for_each(|task| task.job.handle(Input::SteppingDown, now_ms));
        }
    }

    /// Lets a planned failover continue once the migrations and removals that it waits for have ended.
    fn drain_for_failover(&mut self, io: &mut ShardIo) {
        let drain = self.cluster.as_ref().and_then(|cluster| cluster.machine.wanted_drain());
        let is_delayed = |drain: &Drain| self.migrations.tasks.iter().any(|task| task.job.delays(*drain));
        let drain = drain.filter(|drain| !is_delayed(drain) && self.jobs_are_current());
        match (drain, self.migrations.removals) {
            (None, Removals::Finished) => self.migrations.removals = Removals::Unknown,
            (None, _) | (Some(Drain::Removals), Removals::Requested) => {}
            (Some(Drain::Removals), Removals::Unknown) => {
                self.migrations.removals = Removals::Requested;
                // An empty purge completes after all earlier removals.
                self.purge(io, DRAIN, std::iter::empty());
            }
            (Some(Drain::HandOvers), _) | (Some(Drain::Removals), Removals::Finished) => {
                if let Some(cluster) = &mut self.cluster {
                    cluster.send_event(cluster::Event::Drained);
                    io.tick_again();
                }
            }
        }
    }

    /// Passes a changed topology to the jobs. Returns whether they have the state machine's current topology.
    fn follow_topology(&mut self) -> bool {
        let Some(cluster) = &mut self.cluster else { return false };
        cluster.note_changes();
        let Some(topology) = cluster.settled_topology() else { return false };
        let migrations = &mut self.migrations;
        if !Arc::ptr_eq(topology, &migrations.topology) {
            let now_ms = migrations.now_ms();
            migrations.tasks.iter_mut().for_each(|task| task.job.handle(Input::Topology(topology), now_ms));
            migrations.topology = topology.clone();
            migrations.hidden_is_outdated = true;
        }
        true
    }

    fn set_switch(
        &mut self,
        io: &mut ShardIo,
        switch: fn(&mut Migrations) -> &mut Switch,
        on: bool,
        work: BarrierWork,
    ) {
        let state = switch(&mut self.migrations);
        if matches!((*state, on), (Switch::Off, true) | (Switch::On(_), false)) {
            *state = Switch::Turning;
            let after = move |replication: &mut Replication, _: &mut ShardIo, number| {
                *switch(&mut replication.migrations) = if on { Switch::On(number) } else { Switch::Off };
            };
            self.barrier(io, work, Box::new(after));
        }
    }

    fn hide_importing(&mut self, io: &mut ShardIo) {
        let Migrations { tasks, topology, inherited, purging, hidden, hidden_is_outdated, .. } = &mut self.migrations;
        if !mem::take(hidden_is_outdated) {
            return;
        }
        let own = tasks.iter().filter(|task| task.job.hides_keys()).map(|task| &task.job.slots);
        let slots = own.chain(purging.as_ref()).flat_map(SlotSet::iter).chain(inherited.slots());
        let shard = topology.primary.unwrap_or(Topology::MYSELF);
        let slots: SlotSet = slots.filter(|slot| topology.owner(*slot) != Some(shard)).collect();
        if slots != *hidden {
            (0..io.shards()).for_each(|core| order(io, core, MigrationOrder::Hide(slots.clone())));
            *hidden = slots;
        }
    }

    /// On a node that has become a primary, removes the keys of inherited imports, which can never complete.
    fn purge_inherited(&mut self, io: &mut ShardIo) {
        let Migrations { inherited, purging, topology, .. } = &self.migrations;
        if inherited.is_empty() || purging.is_some() || topology.primary.is_some() {
            return;
        }
        if self.is_restoring() || self.target().is_some() || self.changes.is_some() || !self.follow_topology() {
            return;
        }
        let inherited = mem::take(&mut self.migrations.inherited);
        // Keep slots that are being imported key by key. Keys that MIGRATE has moved exist nowhere else.
        let manual_imports = &self.migrations.topology.importing;
        let slots = self.purge(io, INHERITED, inherited.slots().filter(|slot| !manual_imports.contains_key(slot)));
        if !slots.is_empty() {
            warn!("The import of {} slots was interrupted: their keys are removed.", slots.len());
        }
        self.migrations.purging = Some(slots);
    }

    /// Starts removing the keys of those `slots` that this node does not own. Returns those slots.
    fn purge(&self, io: &mut ShardIo, task: u64, slots: impl Iterator<Item = u16>) -> SlotSet {
        let topology = &self.migrations.topology;
        let slots: SlotSet = slots.filter(|slot| topology.owner(*slot) != Some(Topology::MYSELF)).collect();
        order(io, 0, MigrationOrder::Purge { task, slots: slots.clone() });
        slots
    }
}

fn order(io: &mut ShardIo, core: usize, order: MigrationOrder) {
    io.post(core, Message::order(Order::Migration(order)));
}
