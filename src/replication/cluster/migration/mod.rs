//! The driver of atomic slot migration (see [`crate::cluster::migration`]): links, timers, and the work that it gives to the cores.
//!
//! Events only change a task's state. Once a tick, each task does what it can, and then the journal, the pause and the hidden slots are brought to
//! what the jobs need.
//!
//! Invariants
//! - jobs see a topology only when all cores go by it, so paused writers are released into MOVED
//! - jobs learn of a failover before they take their next step, and a failover pauses writes only after that
//! - slots do not change their core during an import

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
use crate::journal::log::LogBatch;
use crate::net::Links;
use crate::replication::Replication;
use crate::runtime::{Event, SocketId};
use crate::shard::barrier::BarrierWork;
use crate::shard::migration::{MigrationOrder, Report};
use crate::shard::orders::Order;
use crate::shard::{Hold, Message, ShardIo};
use crate::slots::{SlotSet, Topology};
use task::{Side, Task};

/// Token of the resolver's descriptor.
const RESOLVED: u32 = 24;
/// Stands for a task in the removal of inherited imports.
const INHERITED: u64 = 0;
/// Stands for a task in the wait of a planned failover for all removals.
const DRAIN: u64 = u64::MAX;

/// Whether the cores have finished their removals, as far as a planned failover has asked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Removals {
    Unknown,
    Asked,
    Finished,
}

/// Something that all cores turn on or off at a barrier.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Switch {
    Off,
    Turning,
    /// Since that batch of the journal.
    On(u64),
}

pub struct Migrations {
    /// Oldest first. No two have a slot in common, which bounds their number.
    tasks: Vec<Task>,
    last_task: u64,
    /// Newest first; at most `cluster-slot-migration-log-max-len`.
    ended: VecDeque<Job>,
    links: Links,
    /// Connections that are closed once their error reply has left.
    refused: Vec<SocketId>,
    /// The slots of each import that was cancelled before its source connected, and until when the source is turned away.
    withdrawn: Vec<(SlotSet, u64)>,
    topology: Arc<Topology>,
    journal: Switch,
    pause: Switch,
    pub(super) inherited: Inherited,
    /// The slots of inherited imports whose keys are being removed.
    purging: Option<SlotSet>,
    removals: Removals,
    /// What the cores hide, and whether that has to be looked at.
    hidden: SlotSet,
    hidden_is_outdated: bool,
    /// Tasks of which one piece of awaited work is done.
    done: Vec<u64>,
    /// DEBUG SLOTMIGRATION.
    prevents_pause: bool,
    prevents_failover: bool,
    /// The start in Unix milliseconds and by a clock that does not jump.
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

    /// Whether the append-only file is to be synced at once, whatever `appendfsync` says.
    pub fn awaits_disk(&self) -> bool {
        self.tasks.iter().any(Task::awaits_copies)
    }

    /// What waits to be sent. Evicting keys for it would only add to it.
    pub fn buffered_bytes(&self) -> usize {
        self.tasks.iter().map(Task::buffered_bytes).sum()
    }

    /// What waits for the cores.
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

    /// Something that a task has waited for is done.
    pub fn on_done(&mut self, io: &mut ShardIo, task: u64) {
        self.done.push(task);
        io.tick_again();
    }
}

impl Replication {
    pub(in crate::replication) fn on_migration_report(&mut self, io: &mut ShardIo, report: Report) {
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

    /// Takes the events of the migrations' sockets, and returns the others.
    pub(in crate::replication) fn on_migration_event<'a>(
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

    /// Ten times a second.
    pub(in crate::replication) fn tend_migrations(&mut self, io: &mut ShardIo) {
        self.migrations.ended.truncate(self.config.cluster_slot_migration_log_max_len as usize);
        if self.migrations.tasks.is_empty() {
            return;
        }
        let cluster_is_down = !self.follow_topology() || self.migrations.topology.is_down;
        let now_ms = self.migrations.now_ms();
        self.migrations.links.tend(io, Instant::now());
        for task in &mut self.migrations.tasks {
            task.job.timeouts = Timeouts::of(&self.config);
            task.job.handle(Input::Tick { cluster_is_down }, now_ms);
        }
        self.drive_migrations(io);
    }

    /// At the end of each tick.
    pub(in crate::replication) fn drive_migrations(&mut self, io: &mut ShardIo) {
        self.read_slot_notes();
        if self.cluster.is_none() {
            return;
        }
        self.follow_topology();
        self.follow_failovers();
        self.purge_inherited(io);
        // Before any imported key arrives.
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
        self.turn(io, |all| &mut all.pause, hold, BarrierWork::HoldWrites { why: Hold::Migration, hold });
        self.turn(io, |all| &mut all.journal, logs, BarrierWork::LogForExport(logs));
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
    pub(in crate::replication) fn forget_inherited_removals(&mut self) {
        self.read_slot_notes();
        self.migrations.inherited.take_removals();
    }

    /// Forgets the primary's imports and removals, after a full sync or a change of the replication ID.
    pub(in crate::replication) fn forget_inherited(&mut self) {
        self.forget_inherited_removals();
        self.migrations.inherited.forget_imports();
        self.migrations.hidden_is_outdated = true;
    }

    /// Finishes the removals that the former primary had begun. Slots that accept writes here keep their keys.
    ///
    /// Must be called during the promotion, when the old stream is fully applied and all keys are still locked.
    pub(in crate::replication) fn resume_inherited_removals(&mut self, io: &mut ShardIo) {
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
        if cluster.machine.is_failing_over() || self.ending.is_some() {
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
            (None, _) | (Some(Drain::Removals), Removals::Asked) => {}
            (Some(Drain::Removals), Removals::Unknown) => {
                self.migrations.removals = Removals::Asked;
                // It ends after all earlier removals.
                self.purge(io, DRAIN, std::iter::empty());
            }
            (Some(Drain::HandOvers), _) | (Some(Drain::Removals), Removals::Finished) => {
                if let Some(cluster) = &mut self.cluster {
                    cluster.tell(cluster::Event::Drained);
                    io.tick_again();
                }
            }
        }
    }

    /// Shows the jobs a topology that has changed. Returns whether they know the machine's present one.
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

    fn turn(&mut self, io: &mut ShardIo, switch: fn(&mut Migrations) -> &mut Switch, on: bool, work: BarrierWork) {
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

    /// A node that has become a primary removes what imports have left that nobody will complete.
    fn purge_inherited(&mut self, io: &mut ShardIo) {
        let Migrations { inherited, purging, topology, .. } = &self.migrations;
        if inherited.is_empty() || purging.is_some() || topology.primary.is_some() {
            return;
        }
        if self.is_restoring() || self.target().is_some() || self.changes.is_some() || !self.follow_topology() {
            return;
        }
        let inherited = mem::take(&mut self.migrations.inherited);
        // A replica may have missed the end of an import. Keys that MIGRATE has brought since then exist nowhere else.
        let by_hand = &self.migrations.topology.importing;
        let slots = self.purge(io, INHERITED, inherited.slots().filter(|slot| !by_hand.contains_key(slot)));
        if !slots.is_empty() {
            warn!("The import of {} slots was interrupted: their keys are removed.", slots.len());
        }
        self.migrations.purging = Some(slots);
    }

    /// Has the keys removed of those slots that are not this node's, and returns them.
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
