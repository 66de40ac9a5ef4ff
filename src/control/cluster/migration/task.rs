//! A running migration job with its link and buffers, and the work it does in each tick.

use super::link::Link;
use super::{Switch, order};
use crate::cluster;
use crate::cluster::migration::{Feed, Input, Intake, Job, Phase, Step, Subcommand};
use crate::control::Replication;
use crate::control::replication::primary::io::Waiting;
use crate::control::replication::replica::apply::origin;
use crate::control::replication::replica::stream::{Stream, Unit};
use crate::shard::ShardIo;
use crate::shard::control::{Durability, WaitFor};
use crate::shard::migration::MigrationOrder;

/// The number of received bytes waiting for the shards at which reading from the link stops.
const RECEIVED_BYTES: usize = 256 << 10;

pub struct Task {
    pub id: u64,
    pub job: Job,
    pub link: Link,
    pub side: Side,
    /// The phase that has work in flight, and the number of outstanding pieces.
    awaited: Option<(Phase, usize)>,
    /// The IDs of the outstanding waits for the replicas and the disk.
    waits: Vec<u64>,
}

pub enum Side {
    Export(Box<Export>),
    Import(Box<Import>),
    /// An import whose source has not connected yet. The link carries the request to the source.
    Invitation,
}

pub struct Export {
    pub feed: Feed,
    /// When the feed began to require a write pause.
    pub repairs_since_ms: Option<u64>,
}

pub struct Import {
    pub stream: Stream,
    pub intake: Intake,
    /// A SYNCSLOTS subcommand that waits until the commands before it have run.
    pub word: Option<Subcommand>,
}

impl Task {
    pub fn new(id: u64, job: Job, link: Link, side: Side) -> Task {
        Task { id, job, link, side, awaited: None, waits: Vec::new() }
    }

    pub fn awaits_copies(&self) -> bool {
        !self.waits.is_empty()
    }

    pub fn pauses_writes(&self) -> bool {
        self.job.pauses_writes() || matches!(&self.side, Side::Export(export) if export.feed.needs_pause())
    }

    pub fn buffered_bytes(&self) -> usize {
        self.link.unsent.len() + if let Side::Export(export) = &self.side { export.feed.held_bytes() } else { 0 }
    }
}

impl Replication {
    pub(super) fn drive_task(&mut self, io: &mut ShardIo, task: &mut Task) {
        let now_ms = self.migrations.now_ms();
        self.finish_awaited(io, task, now_ms);
        self.take_steps(io, task);
        task.link.flush(&mut self.migrations.links, io);
        if task.job.needs_link()
            && let Err(message) = self.send_export(io, task, now_ms).and_then(|()| self.run_import(io, task, now_ms))
        {
            task.job.handle(Input::Fail(message), now_ms);
        }
        if task.link.is_lost {
            task.job.handle(Input::LinkLost, now_ms);
        }
        self.take_steps(io, task);
        if task.link.is_lost || !task.job.needs_link() {
            task.link.close(&mut self.migrations.links, io);
        }
        if task.link.flush(&mut self.migrations.links, io) {
            // The buffer has room for more output.
            io.tick_again();
        }
    }

    /// Whether the jobs have seen the effect of every event sent to the cluster state machine.
    pub(super) fn jobs_are_current(&self) -> bool {
        let settled = self.cluster.as_ref().and_then(|cluster| cluster.settled_topology());
        settled.is_some_and(|topology| std::sync::Arc::ptr_eq(topology, &self.migrations.topology))
    }

    fn finish_awaited(&mut self, io: &mut ShardIo, task: &mut Task, now_ms: u64) {
        let Some((phase, pieces)) = &mut task.awaited else { return };
        *pieces -= self.migrations.done.extract_if(.., |done| *done == task.id).count();
        task.waits.retain(|wait| self.is_waiting(*wait));
        if *phase != task.job.phase() {
            // The job has failed, possibly because these waits never complete.
            *pieces -= task.waits.len();
            task.waits.drain(..).for_each(|wait| self.cancel_wait(io, wait));
        }
        let Some(file) = self.cluster.as_ref().map(|cluster| &cluster.file) else { return };
        let awaits_disk = matches!(phase, Phase::Reclaiming | Phase::ReplicatingSnapshot) && file.is_behind();
        if *pieces == 0 && !awaits_disk && self.jobs_are_current() {
            // After a restart without its claim, the target would remove keys that the source has already deleted.
            if let (Phase::ReplicatingSnapshot | Phase::ReplicatingRest, Some(error)) = (*phase, file.error()) {
                task.job.handle(Input::Fail(format!("The cluster config file cannot be saved: {error}")), now_ms);
            } else if *phase == task.job.phase() {
                task.job.handle(Input::Done, now_ms);
            }
            task.awaited = None;
        }
    }

    fn take_steps(&mut self, io: &mut ShardIo, task: &mut Task) {
        let is_busy =
            task.awaited.is_some() || matches!(&task.side, Side::Import(import) if import.intake.is_running());
        // A purge waits for all work in flight.
        while let Some(step) =
            task.job.steps.front().copied().filter(|step| *step != Step::Purge || !is_busy && self.jobs_are_current())
        {
            task.job.steps.pop_front();
            let phase = task.job.phase();
            match step {
                Step::Send(word) => word.write(&mut task.link.unsent),
                Step::Accept => task.link.unsent.extend_from_slice(b"+OK\r\n"),
                Step::Purge => {
                    self.purge(io, task.id, task.job.slots.iter());
                    task.awaited = Some((phase, 1));
                }
                Step::Replicate { timeout_ms } => {
                    if let (Phase::ReplicatingSnapshot, Some(cluster)) = (phase, &mut self.cluster) {
                        // A trial write, to check that the claim can be saved later.
                        cluster.file.mark_stale();
                        io.tick_again();
                    }
                    task.waits = self.await_copies(io, task.id, timeout_ms);
                    task.awaited = Some((phase, task.waits.len()));
                }
                Step::Claim => {
                    if let Some(cluster) = &mut self.cluster {
                        cluster.claim(&task.job.slots, cluster::node_timeout_ms(&self.config));
                    }
                    task.awaited = Some((phase, 0));
                    io.tick_again();
                }
            }
        }
    }

    /// Starts waiting for the replicas and the append-only file. Returns the IDs of the waits.
    fn await_copies(&mut self, io: &mut ShardIo, task: u64, timeout_ms: Option<u64>) -> Vec<u64> {
        let target = WaitFor::Number(self.shared.sequencer.next());
        let timeout_ms = timeout_ms.unwrap_or(0);
        let mut waits = vec![self.wait_for(io, None, Durability::Memory, target, timeout_ms, Waiting::Migration(task))];
        if self.config.appendonly {
            let on_disk = Durability::Disk { local: true };
            waits.push(self.wait_for(io, Some(0), on_disk, target, 0, Waiting::Migration(task)));
        }
        waits
    }

    fn send_export(&mut self, io: &mut ShardIo, task: &mut Task, now_ms: u64) -> Result<(), String> {
        let Task { id, job, link, side: Side::Export(export), .. } = task else { return Ok(()) };
        let limit = self.config.client_output_buffer_limit.replica.hard_bytes;
        let buffered = export.feed.held_bytes() + link.unsent.len().saturating_sub(export.feed.snapshot_allowance());
        if limit > 0 && buffered as u64 > limit {
            return Err("The target is behind by more than 'client-output-buffer-limit replica' allows".to_owned());
        }
        if job.phase() == Phase::Establishing || !matches!(self.migrations.journal, Switch::On(_)) {
            return Ok(());
        }
        let backlog = link.unsent.len();
        if let Some(wanted) = export.feed.produce(&mut link.unsent)? {
            order(io, self.replica.applier.slots().shard_of(wanted.slot()), MigrationOrder::Read { task: *id, wanted });
        }
        export.repairs_since_ms = export.feed.needs_pause().then(|| export.repairs_since_ms.unwrap_or(now_ms));
        if export.repairs_since_ms.is_some_and(|since_ms| now_ms - since_ms > job.timeouts.pause_ms) {
            return Err("Timed out before streaming completed".to_owned());
        }
        let is_done = match (job.phase(), self.migrations.pause) {
            (Phase::Snapshotting, _) => export.feed.is_synced(),
            (Phase::WaitingToPause, _) => {
                let max_backlog =
                    usize::try_from(self.config.slot_migration_max_failover_repl_bytes).unwrap_or(usize::MAX);
                backlog <= max_backlog && !self.migrations.prevents_pause
            }
            (Phase::Pausing, Switch::On(number)) => export.feed.has_reached(number),
            _ => false,
        };
        if is_done {
            export.feed.force_select();
            job.handle(Input::Done, now_ms);
            io.tick_again();
        }
        Ok(())
    }

    fn run_import(&mut self, io: &mut ShardIo, task: &mut Task, now_ms: u64) -> Result<(), String> {
        let Task { id, job, link, side: Side::Import(import), .. } = task else { return Ok(()) };
        let is_starved = loop {
            if import.intake.is_full() {
                post_batches(io, *id, &mut import.intake);
            }
            if import.intake.is_full() || !job.needs_link() || matches!(job.phase(), Phase::Preparing | Phase::Claiming)
            {
                break false;
            }
            if let Some(word) = import.word {
                let is_prevented = word == Subcommand::FailoverGranted && self.migrations.prevents_failover;
                if !import.intake.is_idle() || !self.jobs_are_current() || is_prevented {
                    break false;
                }
                job.handle(Input::Received(import.word.take()), now_ms);
            } else if !self.take_unit(import, job, now_ms)? {
                break true;
            }
        };
        import.stream.drain(|_| {});
        post_batches(io, *id, &mut import.intake);
        if is_starved && import.stream.pending_bytes() as u64 > self.config.client_query_buffer_limit {
            return Err("The source sent a command larger than 'client-query-buffer-limit'".to_owned());
        }
        match link.socket.filter(|_| !link.is_lost) {
            Some(socket) if is_starved || import.stream.pending_bytes() < RECEIVED_BYTES => io.start_receiving(socket),
            Some(socket) => io.stop_receiving(socket),
            None => {}
        }
        Ok(())
    }

    /// Processes the next complete command or MULTI block. Returns whether there was one.
    fn take_unit(&self, import: &mut Import, job: &mut Job, now_ms: u64) -> Result<bool, String> {
        let Import { stream, intake, word } = import;
        let slot_map = self.replica.applier.slots();
        match stream.unit().map_err(|error| format!("The source cannot be followed: {error}"))? {
            None => return Ok(false),
            Some(Unit::Nothing | Unit::GetAck) => {}
            Some(Unit::Command { args, database }) => intake.push(&args, origin(0, database), slot_map)?,
            Some(Unit::Block(block)) => {
                block.commands().try_for_each(|(args, database)| intake.push(&args, origin(0, database), slot_map))?
            }
        }
        stream.consume();
        for note in stream.migration_notes.drain(..) {
            *word = note.args().opt(2).and_then(Subcommand::parse);
            if word.is_none() {
                job.handle(Input::Received(None), now_ms);
            }
        }
        if *word == Some(Subcommand::SnapshotEof) {
            // Valkey's writes begin in database 0 without a SELECT, whichever database its snapshot ended in.
            stream.select(0);
        }
        Ok(true)
    }
}

fn post_batches(io: &mut ShardIo, task: u64, intake: &mut Intake) {
    intake.take_batches().for_each(|(core, batch)| order(io, core, MigrationOrder::Run { task, batch }));
}
