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

mod callers;
mod commands;
mod framing;
mod groups;
mod inherited;
mod link;
mod redis;
mod task;
mod trims;

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::Instant;

use super::ClusterSide;
use crate::base::clock;
use crate::cluster::migration::redis::task_note;
use crate::cluster::migration::{FLUSHED, Inherited, Input, Job, Timeouts};
use crate::cluster::{self, Drain};
use crate::config::Config;
use crate::control::ControlExecutor;
use crate::control::Token;
use crate::control::barriers::Barriers;
use crate::journal::log::LogBatch;
use crate::net::Links;
use crate::observe::replication::Counters;
use crate::resp::Args;
use crate::runtime::{Event, SocketId};
use crate::shard::barrier::BarrierWork;
use crate::shard::mesh::tasks::build_reply;
use crate::shard::migration::{MigrationOrder, Report};
use crate::shard::orders::Order;
use crate::shard::{Message, ShardIo, WritePauseReason};
use crate::slots::{SlotSet, Topology};
use task::{Side, Task};

/// The reserved task ID for removing the keys of imports that a former primary left unfinished.
const INHERITED_PURGE_TASK_ID: u64 = 0;
/// The reserved task ID that a planned failover uses to wait until the shards have finished removing the keys of slots.
const FAILOVER_DRAIN_TASK_ID: u64 = u64::MAX;
/// The reserved task ID that reports the end of a removal of lost slots.
const TRIM_TASK_ID: u64 = u64::MAX - 1;
/// The reserved task ID of a purge that a group's record calls for.
const GROUP_PURGE_TASK_ID: u64 = u64::MAX - 2;
/// How often the state of a running job is logged again, for Redis replicas that have connected since.
const ANNOUNCE_INTERVAL_MS: u64 = 1000;

/// Whether the shards have finished the key removals that a planned failover waits for.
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
    /// The setting has been on since the journal batch with this number.
    On(u64),
}

pub(crate) struct Migrations {
    /// Whether the node runs in cluster mode. If not, the slot migration entries in the primary's stream are ignored.
    is_in_cluster: bool,
    /// The running migrations, oldest first. No two share a slot, so there are at most as many migrations as slots.
    tasks: Vec<Task>,
    last_task: u64,
    /// The finished jobs, newest first. At most `cluster-slot-migration-log-max-len`.
    ended: VecDeque<Job>,
    links: Links,
    /// Only the counts of frames are used.
    counters: Counters,
    callers: Vec<callers::Caller>,
    trims: trims::Trims,
    copy: groups::GroupCopy,
    /// Connections to close once their error reply has been sent.
    refused: Vec<SocketId>,
    /// The imports that were cancelled before their source node connected. Each entry has the slots and the time until
    /// which the source is rejected.
    withdrawn: Vec<(SlotSet, u64)>,
    topology: Arc<Topology>,
    journal: Switch,
    pause: Switch,
    pub(super) inherited: Inherited,
    /// The slots whose keys are being removed because a former primary left their import unfinished.
    purging: Option<SlotSet>,
    removals: Removals,
    /// The slots whose keys the shards hide from clients, because their import is incomplete.
    hidden: SlotSet,
    hidden_is_outdated: bool,
    /// The IDs of the tasks whose asynchronous operations have completed, with one entry per operation.
    done: Vec<u64>,
    /// Whether DEBUG SLOTMIGRATION prevents exports from pausing writes.
    prevents_pause: bool,
    prevents_failover: bool,
    /// The start time, in Unix milliseconds and on the monotonic clock.
    began: (u64, Instant),
}

impl Migrations {
    pub(crate) fn new(is_in_cluster: bool) -> Migrations {
        Migrations {
            is_in_cluster,
            tasks: Vec::new(),
            last_task: INHERITED_PURGE_TASK_ID,
            ended: VecDeque::new(),
            links: Links::new(Token::MigrationResolver),
            counters: Counters::default(),
            callers: Vec::new(),
            trims: trims::Trims::default(),
            copy: groups::GroupCopy::default(),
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

    fn now_ms(&self) -> u64 {
        self.began.0 + self.began.1.elapsed().as_millis() as u64
    }

    fn side(&mut self, task: u64) -> Option<&mut Side> {
        self.tasks.iter_mut().find(|found| found.id == task).map(|task| &mut task.side)
    }

    pub(crate) fn is_importing(&self) -> bool {
        self.tasks.iter().any(|task| task.job.hides_keys())
    }

    /// Whether a slot import is waiting for its data to be durable, so that the append-only file must be synced
    /// immediately, regardless of `appendfsync`.
    pub(crate) fn awaits_disk(&self) -> bool {
        self.copy.disk.is_some() || self.tasks.iter().any(Task::awaits_replicas_or_aof)
    }

    /// Returns the number of bytes that migrations have buffered for sending. These bytes must not cause eviction,
    /// because evicting keys would add to the buffers.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.tasks.iter().map(Task::buffered_bytes).sum()
    }

    /// Returns the number of bytes that imports have received but not yet passed to the shards.
    pub(crate) fn received_bytes(&self) -> usize {
        let received = |task: &Task| match &task.side {
            Side::Import(import) => import.stream.pending_bytes() + import.channels.backlog_bytes(),
            Side::Export(_) | Side::Invitation(_) | Side::Copied => 0,
        };
        self.tasks.iter().map(received).sum()
    }

    /// Adds the frames of all migrations so far to `counters`.
    pub(crate) fn count_frames(&self, counters: &mut Counters) {
        counters.framed_input += self.counters.framed_input;
        counters.framed_output += self.counters.framed_output;
        counters.damaged_frames += self.counters.damaged_frames;
    }

    pub(crate) fn on_log(&mut self, batch: &LogBatch) {
        for task in &mut self.tasks {
            if let Side::Export(export) = &mut task.side {
                export.feed.take_batch(batch);
            }
        }
    }

    /// Records that one of the asynchronous operations that `task` waits for has completed.
    pub(crate) fn on_done(&mut self, io: &mut ShardIo, task: u64) {
        self.done.push(task);
        io.tick_again();
    }

    /// Handles events of the migration sockets, and returns all other events.
    pub(crate) fn on_event<'a>(&mut self, io: &mut ShardIo, event: Event<'a>) -> Option<Event<'a>> {
        let event = self.links.on_event(io, event)?;
        let Some(socket) = event.socket() else { return Some(event) };
        if let Some(at) = self.refused.iter().position(|refused| *refused == socket) {
            io.close(self.refused.swap_remove(at));
            return None;
        }
        if let Some(caller) = self.callers.iter_mut().find(|caller| caller.link.socket == Some(socket)) {
            caller.on_event(&event);
            return None;
        }
        let has_socket = |task: &Task| [task.link.socket, task.snapshot_link.socket].contains(&Some(socket));
        let Some(at) = self.tasks.iter().position(has_socket) else {
            return Some(event);
        };
        let now_ms = self.now_ms();
        self.tasks[at].on_event(io, event, now_ms);
        None
    }

    /// Runs the migration timers, ten times per second. Returns whether there are tasks to drive.
    pub(crate) fn on_timer(&mut self, io: &mut ShardIo, config: &Config, cluster: Option<&mut ClusterSide>) -> bool {
        self.ended.truncate(config.cluster_slot_migration_log_max_len as usize);
        if self.tasks.is_empty() {
            return !self.callers.is_empty();
        }
        let cluster_is_down = !cluster.is_some_and(|cluster| self.update_topology(cluster)) || self.topology.is_down;
        let now_ms = self.now_ms();
        self.links.check_timeouts(io, Instant::now());
        for task in self.tasks.iter_mut().filter(|task| !matches!(task.side, Side::Copied)) {
            task.job.timeouts = Timeouts::with(task.job.protocol, config);
            task.job.handle(Input::Tick { cluster_is_down }, now_ms);
        }
        true
    }

    /// Stores `tasks` again after they have been advanced, and moves the finished ones to the log of ended jobs. Then
    /// updates the hidden slots, the write pause and the journal for the tasks that remain.
    fn finish_task_round(&mut self, io: &mut ShardIo, barriers: &mut Barriers, mut tasks: Vec<Task>) {
        for task in tasks.extract_if(.., |task| task.job.has_ended()) {
            self.ended.push_front(task.job);
            self.hidden_is_outdated = true;
        }
        let logs = tasks.iter().any(|task| matches!(task.side, Side::Export(_)));
        let hold = tasks.iter().any(Task::pauses_writes);
        self.tasks = tasks;
        self.hide_importing_slots(io);
        let pause = BarrierWork::HoldWrites { why: WritePauseReason::Migration, hold };
        self.set_switch(io, barriers, |all| &mut all.pause, hold, pause);
        self.set_switch(io, barriers, |all| &mut all.journal, logs, BarrierWork::LogForExport(logs));
    }

    /// Logs the state of the jobs for Redis replicas, which then remove the keys that a failover leaves behind.
    fn announce(&self, io: &mut ShardIo, cluster: &ClusterSide, tasks: &mut [Task]) {
        let now_ms = self.now_ms();
        for task in tasks.iter_mut().filter(|task| task.announces_at_ms <= now_ms || task.job.has_ended()) {
            task.announces_at_ms = now_ms + ANNOUNCE_INTERVAL_MS;
            if cluster.machine.replicas_take_task_notes() {
                send_migration_order(io, 0, MigrationOrder::Announce(task_note(&task.job)));
            }
        }
    }

    /// Aborts the jobs that a failover or a shutdown makes unsafe.
    fn abort_jobs_on_failover(&mut self, cluster: &mut ClusterSide, is_shutting_down: bool) {
        let interruptions = cluster.machine.take_interruptions();
        if self.tasks.is_empty() {
            return;
        }
        let (now_ms, tasks) = (self.now_ms(), &mut self.tasks);
        for interruption in interruptions {
            tasks.iter_mut().for_each(|task| task.job.handle(Input::Interrupted(&interruption), now_ms));
        }
        if cluster.machine.is_failing_over() || is_shutting_down {
            tasks.iter_mut().for_each(|task| task.job.handle(Input::SteppingDown, now_ms));
        }
    }

    /// Lets a planned failover continue once the migrations and removals that it waits for have ended.
    fn drain_for_failover(&mut self, io: &mut ShardIo, cluster: &mut ClusterSide) {
        let drain = cluster.machine.wanted_drain();
        let is_delayed = |drain: &Drain| self.tasks.iter().any(|task| task.job.delays_failover(*drain));
        let drain = drain.filter(|drain| !is_delayed(drain) && self.jobs_have_current_topology(cluster));
        match (drain, self.removals) {
            (None, Removals::Finished) => self.removals = Removals::Unknown,
            (None, _) | (Some(Drain::Removals), Removals::Requested) => {}
            (Some(Drain::Removals), Removals::Unknown) => {
                self.removals = Removals::Requested;
                // Request a purge of no slots. It completes only after all earlier key removals, so its report shows
                // that they have finished.
                self.purge(io, FAILOVER_DRAIN_TASK_ID, std::iter::empty());
            }
            (Some(Drain::HandOvers), _) | (Some(Drain::Removals), Removals::Finished) => {
                cluster.send_event(cluster::Event::Drained);
                io.tick_again();
            }
        }
    }

    /// Passes the topology to the jobs if it has changed. Returns whether the jobs have the current topology of the
    /// cluster state machine.
    fn update_topology(&mut self, cluster: &mut ClusterSide) -> bool {
        cluster.note_changes();
        let Some(topology) = cluster.settled_topology() else { return false };
        if !Arc::ptr_eq(topology, &self.topology) {
            let now_ms = self.now_ms();
            self.tasks.iter_mut().for_each(|task| task.job.handle(Input::Topology(topology), now_ms));
            self.topology = topology.clone();
            self.hidden_is_outdated = true;
        }
        true
    }

    fn set_switch(
        &mut self,
        io: &mut ShardIo,
        barriers: &mut Barriers,
        switch: fn(&mut Migrations) -> &mut Switch,
        on: bool,
        work: BarrierWork,
    ) {
        let state = switch(self);
        if matches!((*state, on), (Switch::Off, true) | (Switch::On(_), false)) {
            *state = Switch::Turning;
            let after = move |executor: &mut ControlExecutor, _: &mut ShardIo, number| {
                *switch(&mut executor.migrations) = if on { Switch::On(number) } else { Switch::Off };
            };
            barriers.request(io, work, Box::new(after));
        }
    }

    fn hide_importing_slots(&mut self, io: &mut ShardIo) {
        let Migrations { tasks, topology, inherited, purging, hidden_is_outdated, .. } = self;
        if !mem::take(hidden_is_outdated) {
            return;
        }
        if let Some(slots) = inherited.take_grown_removals() {
            (0..io.shards()).for_each(|to| send_migration_order(io, to, MigrationOrder::HideRemoved(slots.clone())));
        }
        let own = tasks.iter().filter(|task| task.job.hides_keys()).map(|task| &task.job.slots);
        let slots = own.chain(purging.as_ref()).flat_map(SlotSet::iter).chain(inherited.slots());
        let owner = topology.primary.unwrap_or(Topology::MYSELF);
        let slots: SlotSet = slots.filter(|slot| topology.owner(*slot) != Some(owner)).collect();
        self.hide(io, slots);
    }

    /// Sets the slots whose keys the shards hide from clients.
    pub(super) fn hide(&mut self, io: &mut ShardIo, slots: SlotSet) {
        if slots != self.hidden {
            (0..io.shards()).for_each(|shard| send_migration_order(io, shard, MigrationOrder::Hide(slots.clone())));
            self.hidden = slots;
        }
    }

    /// Starts removing the keys in `slots`, except in slots that this node owns. Returns the slots that are being
    /// emptied.
    fn purge(&self, io: &mut ShardIo, task: u64, slots: impl Iterator<Item = u16>) -> SlotSet {
        let topology = &self.topology;
        let slots: SlotSet = slots.filter(|slot| topology.owner(*slot) != Some(Topology::MYSELF)).collect();
        send_migration_order(io, 0, MigrationOrder::Purge { task, slots: slots.clone() });
        slots
    }
}

impl ControlExecutor {
    pub(in crate::control) fn on_migration_report(&mut self, io: &mut ShardIo, report: Report) {
        let (now_ms, migrations) = (self.migrations.now_ms(), &mut self.migrations);
        match report {
            Report::Command { name, args, answer, .. }
                if self.group_cluster.is_some() && moves_slots(name, &args.args()) =>
            {
                self.begin_operation(io, name, &args.args(), answer);
            }
            Report::Command { name, args, proto, answer } => {
                self.drive_migrations(io);
                let cluster = self.cluster.as_deref_mut();
                let reply =
                    build_reply(proto, |out| self.migrations.command(io, &self.env, cluster, name, &args.args(), out));
                answer.send(io, reply);
            }
            Report::Purged { task: INHERITED_PURGE_TASK_ID } => {
                (migrations.purging, migrations.hidden_is_outdated) = (None, true)
            }
            Report::Purged { task: FAILOVER_DRAIN_TASK_ID } => migrations.removals = Removals::Finished,
            Report::Purged { task: TRIM_TASK_ID } => migrations.trims.finish(self.roles.is_replica(&self.replica)),
            Report::Purged { task: GROUP_PURGE_TASK_ID } => {
                self.group_cluster.iter_mut().for_each(|side| side.chores.on_purged())
            }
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

    /// Advances all migrations. Called at the end of each tick.
    pub(in crate::control) fn drive_migrations(&mut self, io: &mut ShardIo) {
        if let Some(side) = &mut self.group_cluster {
            side.read_slot_notes(io, &self.replica.applier.migration_notes);
        }
        self.migrations.read_slot_notes(&mut self.replica);
        let Some(cluster) = &mut self.cluster else { return };
        self.migrations.update_topology(cluster);
        self.migrations.serve_callers(io, &self.env, cluster);
        self.migrations.abort_jobs_on_failover(cluster, self.shutdown.is_pending());
        if !self.files.is_restoring() && !self.roles.is_replica(&self.replica) && !self.roles.is_changing() {
            self.migrations.purge_inherited(io, cluster);
        }
        // Hide the importing slots from clients before any imported key arrives.
        self.migrations.hide_importing_slots(io);
        let mut tasks = mem::take(&mut self.migrations.tasks);
        tasks.iter_mut().for_each(|task| self.drive_task(io, task));
        if let Some(cluster) = &self.cluster {
            self.migrations.announce(io, cluster, &mut tasks);
        }
        self.migrations.finish_task_round(io, &mut self.barriers, tasks);
        if let Some(cluster) = &mut self.cluster {
            self.migrations.drain_for_failover(io, cluster);
        }
    }
}

/// Whether a subcommand starts or stops a move of slots. In a cluster of groups, only the records may do that.
fn moves_slots(name: &str, args: &Args<'_>) -> bool {
    !(matches!(name, "getslotmigrations" | "slotmigration") || name == "migration" && args.is(2, "status"))
}

fn send_migration_order(io: &mut ShardIo, shard: usize, order: MigrationOrder) {
    io.post(shard, Message::order(Order::Migration(order)));
}
