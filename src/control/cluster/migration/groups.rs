//! The copy in a transfer between two groups: an atomic slot migration up to the source's last write. The groups'
//! records take the place of its hand-over, its purges and its write pause (`cluster/groups/transfer.rs`).
//!
//! The source logs in as a replica would, and sends `REPLCONF cluster-copy GROUP for TRANSFER` in place of ESTABLISH.
//!
//! Invariants
//! - A transfer has at most one copy, and a node runs one copy at a time.
//! - Nothing is sent or run after the last write. The job then only waits for the transfer's outcome.
//! - The slots close only when the target has the copied keys on disk: in its append-only file, whatever `appendfsync`
//!   says, or else in a save if it has save points.
//!   A power loss can then cost recent writes, but not the old keys that the source has deleted.

use super::link::Link;
use super::task::{Export, Import, Side, Task};
use super::{GROUP_PURGE_TASK_ID, Migrations, Switch, send_migration_order};
use crate::acl::login::{LinkRequest, Login};
use crate::cluster::groups::{CopyOrder, CopyProgress, GroupCluster};
use crate::cluster::migration::{Direction, Input, Job, Phase, Step, Timeouts};
use crate::commands::Error;
use crate::config::PrimaryAddress;
use crate::control::cluster::GroupClusterSide;
use crate::control::replication::frames::ACCEPTED;
use crate::control::replication::primary::io::WaitRequester;
use crate::control::replication::replica::io::ReplicaSide;
use crate::control::{ControlExecutor, Env};
use crate::group::TransferStage;
use crate::shard::control::{Durability, WaitFor};
use crate::shard::migration::MigrationOrder;
use crate::shard::{Handover, ShardIo};
use crate::slots::SlotSet;

#[derive(Default)]
pub(super) struct GroupCopy {
    /// The serial number of the transfer that the task belongs to.
    serial: u64,
    /// On the target: the first journal batch after the snapshot, while that is not committed.
    uncommitted_below: Option<u64>,
    pub(super) disk: Option<DiskWait>,
}

/// A wait for the disk, after the copy's snapshot or a purge.
#[derive(Clone, Copy)]
pub(super) enum DiskWait {
    Due,
    Begun {
        id: u64,
    },
    /// For a save. The field is the state of [`Files::save_anew`](crate::control::persistence::Files::save_anew).
    Save(Option<u64>),
}

impl Migrations {
    #[inline]
    pub(in crate::control::cluster) fn is_copying(&self) -> bool {
        !self.tasks.is_empty()
    }

    /// Returns the number of slots whose keys the running export has sent.
    pub(crate) fn copied_slots(&self) -> usize {
        let copied = |task: &Task| match &task.side {
            Side::Export(export) => export.feed.copied_slots(),
            Side::Copied => task.job.slots.len(),
            Side::Import(_) | Side::Invitation(_) => 0,
        };
        self.tasks.iter().map(copied).sum()
    }

    pub(in crate::control::cluster) fn purge_for_group(&self, io: &mut ShardIo, slots: SlotSet) {
        send_migration_order(io, 0, MigrationOrder::Purge { task: GROUP_PURGE_TASK_ID, slots });
    }

    /// Makes [`Migrations::awaits_disk`] true until the node's files, if any, have all writes so far.
    pub(in crate::control::cluster) fn await_disk(&mut self, env: &Env) {
        let save = (!env.config.save.0.is_empty()).then_some(DiskWait::Save(None));
        self.copy.disk = env.config.appendonly.then_some(DiskWait::Due).or(save);
    }

    fn new_copy(&mut self, env: &Env, side: &mut GroupClusterSide, order: &CopyOrder, direction: Direction) -> Job {
        self.copy = GroupCopy { serial: order.transfer.serial, ..GroupCopy::default() };
        side.needs_step |= side.machine.on_copy_progress(self.copy.serial, CopyProgress::Running);
        let [own, peer] = side.machine.node_ids(&order.peer_name, &order.peer_address);
        let nodes = if direction == Direction::Export { [&*own, &*peer] } else { [&*peer, &*own] };
        let (name, slots) = (copy_name(&side.machine, order), (&order.transfer.slots).into());
        Job::new(direction, name, slots, nodes, Timeouts::of(&env.config), self.now_ms())
    }

    fn begin_copy(&mut self, io: &mut ShardIo, env: &Env, side: &mut GroupClusterSide, order: &CopyOrder) {
        let job = self.new_copy(env, side, order, Direction::Export);
        let address = PrimaryAddress::of_member(&order.peer_address).unwrap_or_else(PrimaryAddress::unknown);
        let login = Login::as_member(&env.config, LinkRequest::Copy { transfer: &job.name });
        let link = Link::dial(&mut self.links, io, address, &env.config).with_login(login);
        // A group's primary always logs its writes.
        self.journal = Switch::On(0);
        let export = Export::new(env, &job);
        self.add(job, link, Side::Export(export));
    }

    /// Takes over the connection of a source, if the record has its transfer.
    pub(in crate::control::cluster) fn accept_copy(
        &mut self,
        io: &mut ShardIo,
        env: &Env,
        side: &mut GroupClusterSide,
        handover: Handover,
    ) {
        let socket = io.attach(handover.connection);
        let order = side.machine.copy_order().filter(|order| {
            let is_named = copy_name(&side.machine, order).as_bytes() == handover.request.args().get(4);
            is_named && order.may_start && order.transfer.stage == TransferStage::Importing && self.tasks.is_empty()
        });
        let Some(order) = order else {
            return self.refuse(io, socket, &Error::text("ERR This node does not expect that transfer"));
        };
        let mut job = self.new_copy(env, side, &order, Direction::Import);
        job.handle(Input::Established, self.now_ms());
        let mut import = Import::new(env, &job, io.shards());
        import.frames = Some(Default::default());
        self.add(job, Link::accepted(socket), Side::Import(import));
    }

    /// Starts, advances or ends the copy, as the machine's order says, and reports its progress.
    pub(in crate::control::cluster) fn drive_copy(
        &mut self,
        io: &mut ShardIo,
        env: &Env,
        replica: &ReplicaSide,
        side: &mut GroupClusterSide,
    ) {
        let (order, now_ms) = (side.machine.copy_order(), self.now_ms());
        if let Some(mut task) = self.tasks.pop() {
            match order.as_ref().filter(|order| order.transfer.serial == self.copy.serial) {
                Some(order) => {
                    self.pause = if order.may_finish { Switch::On(side.chores.drained_below()) } else { Switch::Off };
                    self.advance_copy(io, env, replica, &mut task, order.transfer.keeps_keys);
                }
                None => task.job.handle(Input::Decided(side.machine.copy_outcome()), now_ms),
            }
            self.run_copy_steps(io, env, replica, &mut task);
            side.needs_step |= side.machine.on_copy_progress(self.copy.serial, self.progress_of(&task));
            if task.job.has_ended() { self.ended.push_front(task.job) } else { self.tasks.push(task) }
        }
        if let Some(order) = order.filter(|order| order.may_start && order.transfer.stage == TransferStage::Exporting)
            && self.tasks.is_empty()
        {
            self.begin_copy(io, env, side, &order);
        }
    }

    fn advance_copy(&mut self, io: &mut ShardIo, env: &Env, replica: &ReplicaSide, task: &mut Task, keeps_keys: bool) {
        let (config, now_ms) = (&env.config, self.now_ms());
        if matches!(task.side, Side::Copied) || !task.job.needs_link() {
            return;
        }
        let committed = env.shared.committed();
        if self.copy.disk.is_none() && self.copy.uncommitted_below.take_if(|below| committed >= *below).is_some() {
            task.job.handle(Input::Done, now_ms);
        }
        self.run_copy_steps(io, env, replica, task);
        let result = self
            .send_export(io, config, replica, task, now_ms)
            .and_then(|()| self.run_import(io, config, replica, task, true, now_ms));
        if let Err(message) = result {
            task.job.handle(Input::Fail(message), now_ms);
        } else if keeps_keys && matches!(&task.side, Side::Export(export) if export.feed.has_keys()) {
            // The link is closed before the keys leave.
            task.job.handle(Input::Fail("KEEPKEYS needs slots in which the source has no keys".into()), now_ms);
        } else if matches!(task.job.phase(), Phase::Paused | Phase::ReplicatingRest) {
            task.side = Side::Copied;
        } else if task.link.is_lost {
            task.job.handle(Input::LinkLost, now_ms);
        }
    }

    /// Takes the job's steps, and sends its output or closes its link.
    fn run_copy_steps(&mut self, io: &mut ShardIo, env: &Env, replica: &ReplicaSide, task: &mut Task) {
        // An import neither begins while slots move between shards, nor ends while its commands run.
        let is_running =
            replica.applier.is_paused || matches!(&task.side, Side::Import(import) if import.intake.is_running());
        while let Some(&step) = task.job.steps.front().filter(|step| **step != Step::Purge || !is_running) {
            task.job.steps.pop_front();
            match step {
                Step::Send(word) => word.write(&mut task.link.unsent),
                Step::Accept => task.link.unsent.extend(ACCEPTED.bytes().chain(*b"\r\n")),
                Step::Purge => task.job.handle(Input::Done, self.now_ms()),
                Step::Replicate { .. } if task.job.phase() == Phase::ReplicatingSnapshot => {
                    self.copy.uncommitted_below = Some(env.shared.sequencer.next());
                    self.await_disk(env);
                }
                Step::Replicate { .. } | Step::Claim => {}
            }
            io.tick_again();
        }
        if !task.job.needs_link() {
            task.link.close(&mut self.links, io);
        } else if task.flush(self, io, &env.config) {
            io.tick_again();
        }
    }

    fn progress_of(&self, task: &Task) -> CopyProgress {
        match &task.side {
            _ if !task.job.needs_link() => CopyProgress::Failed(task.job.message().to_owned()),
            Side::Copied if task.job.direction == Direction::Import && self.prevents_failover => CopyProgress::Running,
            Side::Copied => CopyProgress::Complete,
            _ if task.pauses_writes() => CopyProgress::CaughtUp,
            _ => CopyProgress::Running,
        }
    }
}

impl ControlExecutor {
    /// Begins or ends the wait for the disk.
    pub(in crate::control::cluster) fn drive_disk_wait(&mut self, io: &mut ShardIo) {
        let has_chore = self.group_cluster.as_ref().is_some_and(|side| side.machine.chore().is_some());
        let task = self.migrations.tasks.first().map(|task| task.id).or(has_chore.then_some(GROUP_PURGE_TASK_ID));
        self.migrations.copy.disk = match (self.migrations.copy.disk, task) {
            (None, _) => return,
            (Some(DiskWait::Due | DiskWait::Save(_)), None) => None,
            (Some(DiskWait::Save(mut state)), Some(_)) => {
                let (outcome, now_ms) = (self.files.save_anew(&mut state), self.migrations.now_ms());
                self.start_scheduled_save(io);
                // A purge ends even if its save fails, so that slots can leave a full disk.
                for task in &mut self.migrations.tasks {
                    match outcome {
                        Some(false) => task.job.handle(Input::Fail("The copied keys cannot be saved".into()), now_ms),
                        Some(true) | None => task.job.extend_wait(now_ms),
                    }
                }
                if outcome.is_none() {
                    return self.migrations.copy.disk = Some(DiskWait::Save(state));
                }
                None
            }
            (Some(DiskWait::Due), Some(task)) => {
                let (place, all) =
                    (Durability::Disk { local: true }, WaitFor::Number(self.env.shared.sequencer.next()));
                Some(DiskWait::Begun { id: self.wait_for(io, Some(0), place, all, 0, WaitRequester::Migration(task)) })
            }
            (Some(DiskWait::Begun { id }), Some(_)) if self.primary.is_waiting(id) => return,
            (Some(DiskWait::Begun { id }), _) => {
                self.cancel_wait(io, id);
                self.migrations.done.clear();
                None
            }
        };
        io.tick_again();
    }
}

/// Returns the name of a transfer, which is the same in both groups.
fn copy_name(machine: &GroupCluster, CopyOrder { transfer, .. }: &CopyOrder) -> String {
    let (source, serial) = match transfer.stage {
        TransferStage::Exporting => (machine.group_id(), transfer.serial),
        _ => (transfer.peer, transfer.peer_serial),
    };
    format!("{source:016x}{serial:024x}")
}
