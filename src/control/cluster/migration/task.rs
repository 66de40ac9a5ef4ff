//! A running migration job with its link and buffers, and the work it does in each tick.

use super::framing::Incoming;
use super::link::Link;
use super::redis::{Channels, Progress};
use super::{Switch, send_migration_order};
use crate::base::transit;
use crate::cluster;
use crate::cluster::migration::requests::SlotRequest;
use crate::cluster::migration::{Feed, Input, Intake, Job, Phase, Protocol, Step, Subcommand};
use crate::config::Config;
use crate::control::cluster::{ClusterSide, Migrations};
use crate::control::replication::frames::ACCEPTED;
use crate::control::replication::primary::io::{PrimarySide, WaitRequester};
use crate::control::replication::replica::apply::origin;
use crate::control::replication::replica::io::ReplicaSide;
use crate::control::replication::replica::stream::{Stream, Unit};
use crate::control::{ControlExecutor, Env};
use crate::observe::replication::Counters;
use crate::resp::write_command;
use crate::script::dump_libraries;
use crate::shard::ShardIo;
use crate::shard::control::{Durability, WaitFor};
use crate::shard::migration::MigrationOrder;
use crate::slots::SlotMap;

/// An import stops reading from its link when this many received bytes are waiting for the shards.
const MAX_PENDING_INPUT_BYTES: usize = 1 << 20;

pub(super) struct Task {
    pub id: u64,
    pub job: Job,
    pub link: Link,
    /// The second connection of Redis's protocol, which carries the snapshot.
    pub snapshot_link: Link,
    pub side: Side,
    /// When the job's state is next logged for Redis replicas.
    pub announces_at_ms: u64,
    /// The job phase that started asynchronous operations, and the number of operations that have not completed.
    awaited: Option<(Phase, usize)>,
    /// The IDs of the pending waits for replica acknowledgements and for the append-only file.
    waits: Vec<u64>,
}

pub(super) enum Side {
    Export(Box<Export>),
    Import(Box<Import>),
    /// An import whose source node has not connected yet. The task's link carries the request to that node.
    Invitation(SlotRequest),
    /// Between groups: the last write has been sent or run.
    Copied,
}

pub(super) struct Export {
    pub feed: Feed,
    /// The command to send before the first key.
    pub functions: Vec<u8>,
    /// The time since which this export has needed client writes to be paused.
    repairs_since_ms: Option<u64>,
    /// Only used with Redis's protocol.
    pub progress: Progress,
}

impl Export {
    pub(super) fn new(env: &Env, job: &Job) -> Box<Export> {
        let feed = Feed::new(job.slots.clone(), job.protocol, env.commands.clone(), env.shared.sequencer.next());
        Box::new(Export { feed, functions: Vec::new(), repairs_since_ms: None, progress: Progress::default() })
    }
}

/// Appends the command that gives a target this node's libraries, if there are any.
pub(super) fn write_functions(env: &Env, out: &mut Vec<u8>) {
    let libraries = env.shared.scripting.registry.libraries();
    if libraries.codes().next().is_some() {
        let words: [&[u8]; 4] = [b"FUNCTION", b"RESTORE", &dump_libraries(&libraries), b"REPLACE"];
        write_command(out, words.len(), words.into_iter());
    }
}

pub(super) struct Import {
    /// Set if the source sends frames. They are decoded only as `stream` runs dry.
    pub frames: Option<Incoming>,
    pub stream: Stream,
    pub intake: Intake,
    /// A received SYNCSLOTS subcommand, which is handled only after the commands before it have run.
    pub word: Option<Subcommand>,
    /// Only used with Redis's protocol.
    pub channels: Channels,
}

impl Task {
    pub(super) fn new(id: u64, job: Job, link: Link, side: Side) -> Task {
        Task {
            id,
            job,
            link,
            snapshot_link: Link::default(),
            side,
            announces_at_ms: 0,
            awaited: None,
            waits: Vec::new(),
        }
    }

    /// Starts sending on both links. Returns whether a send has begun.
    pub(super) fn flush(&mut self, migrations: &mut Migrations, io: &mut ShardIo, config: &Config) -> bool {
        self.link.flush_framed(migrations, io, config.repl_compression)
            | self.snapshot_link.flush(&mut migrations.links, io)
    }

    pub(super) fn awaits_replicas_or_aof(&self) -> bool {
        !self.waits.is_empty()
    }

    pub(super) fn pauses_writes(&self) -> bool {
        self.job.pauses_writes() || matches!(&self.side, Side::Export(export) if export.feed.needs_pause())
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.link.unsent.len()
            + self.snapshot_link.unsent.len()
            + if let Side::Export(export) = &self.side { export.feed.held_bytes() } else { 0 }
    }

    /// Removes this task's completed operations from `done` and counts them. Returns the IDs of the replication waits
    /// that the caller must cancel.
    fn collect_done(&mut self, done: &mut Vec<u64>, primary: &PrimarySide) -> Vec<u64> {
        let Some((phase, pieces)) = &mut self.awaited else { return Vec::new() };
        *pieces -= done.extract_if(.., |done| *done == self.id).count();
        self.waits.retain(|wait| primary.is_waiting(*wait));
        if *phase == self.job.phase() {
            return Vec::new();
        }
        // The job left the phase early, which means that it has failed. Its waits may never complete, so stop counting
        // them.
        *pieces -= self.waits.len();
        std::mem::take(&mut self.waits)
    }
}

impl Migrations {
    /// Whether the jobs have seen the effect of every event sent to the cluster state machine.
    pub(super) fn jobs_have_current_topology(&self, cluster: &ClusterSide) -> bool {
        cluster.settled_topology().is_some_and(|topology| std::sync::Arc::ptr_eq(topology, &self.topology))
    }

    /// Advances the job once all the work that it awaits is complete.
    fn advance_job_if_ready(&self, cluster: &ClusterSide, task: &mut Task, now_ms: u64) {
        let Some((phase, pieces)) = &task.awaited else { return };
        let file = &cluster.file;
        let awaits_disk = matches!(phase, Phase::Reclaiming | Phase::ReplicatingSnapshot) && file.has_unsaved_changes();
        if *pieces == 0 && !awaits_disk && self.jobs_have_current_topology(cluster) {
            // Fail the import if `nodes.conf` cannot be saved. If this node restarted without its claim to the slots on
            // disk, it would remove the imported keys, which the source has already deleted.
            if let (Phase::ReplicatingSnapshot | Phase::ReplicatingRest, Some(error)) = (*phase, file.error()) {
                task.job.handle(Input::Fail(format!("The cluster config file cannot be saved: {error}")), now_ms);
            } else if *phase == task.job.phase() {
                task.job.handle(Input::Done, now_ms);
            }
            task.awaited = None;
        }
    }

    pub(super) fn send_export(
        &self,
        io: &mut ShardIo,
        config: &Config,
        replica: &ReplicaSide,
        task: &mut Task,
        now_ms: u64,
    ) -> Result<(), String> {
        let Task { id, job, link, snapshot_link, side: Side::Export(export), .. } = task else { return Ok(()) };
        let link =
            if job.protocol == Protocol::Redis && job.phase() == Phase::Snapshotting { snapshot_link } else { link };
        if link.is_lost {
            job.handle(Input::LinkLost, now_ms);
            return Ok(());
        }
        let limit = config.client_output_buffer_limit.replica.hard_bytes;
        let buffered = export.feed.held_bytes() + link.unsent.len().saturating_sub(export.feed.snapshot_allowance());
        if limit > 0 && buffered as u64 > limit {
            return Err("The target is behind by more than 'client-output-buffer-limit replica' allows".to_owned());
        }
        if job.phase() == Phase::Establishing || !matches!(self.journal, Switch::On(_)) {
            return Ok(());
        }
        link.unsent.append(&mut export.functions);
        let backlog = link.unsent.len();
        if let Some(wanted) = export.feed.produce(&mut link.unsent)? {
            send_migration_order(
                io,
                replica.applier.slots().shard_of(wanted.slot()),
                MigrationOrder::Read { task: *id, wanted },
            );
        }
        export.feed.check_storable()?;
        // The feed has now dropped the writes to other slots, and the target has had no time to take the new ones.
        if !transit::may_queue(export.feed.held_bytes() + backlog.saturating_sub(export.feed.snapshot_allowance())) {
            return Err("The target is behind by more than the source's headroom allows".to_owned());
        }
        export.repairs_since_ms = export.feed.needs_pause().then(|| export.repairs_since_ms.unwrap_or(now_ms));
        if export.repairs_since_ms.is_some_and(|since_ms| now_ms - since_ms > job.timeouts.pause_ms) {
            return Err("Timed out before streaming completed".to_owned());
        }
        let is_done = match (job.phase(), self.pause) {
            (Phase::Snapshotting, _) => export.feed.is_synced(),
            (Phase::WaitingToPause, _) => {
                let max_backlog = usize::try_from(config.slot_migration_max_failover_repl_bytes).unwrap_or(usize::MAX);
                backlog <= max_backlog && !self.prevents_pause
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

    /// Passes received commands to the shards. `is_current` is the result of [`Self::jobs_have_current_topology`].
    pub(super) fn run_import(
        &mut self,
        io: &mut ShardIo,
        config: &Config,
        replica: &ReplicaSide,
        task: &mut Task,
        is_current: bool,
        now_ms: u64,
    ) -> Result<(), String> {
        let Task { id, job, link, snapshot_link, side: Side::Import(import), .. } = task else { return Ok(()) };
        let is_starved = loop {
            if import.intake.is_full() {
                post_batches(io, *id, &mut import.intake);
            }
            if import.intake.is_full() || !job.needs_link() || matches!(job.phase(), Phase::Preparing | Phase::Claiming)
            {
                break false;
            }
            if let Some(word) = import.word {
                let is_prevented = word == Subcommand::FailoverGranted && self.prevents_failover;
                if !import.intake.is_idle() || !is_current || is_prevented {
                    break false;
                }
                job.handle(Input::Received(import.word.take()), now_ms);
            } else if !import.take_unit(job, replica.applier.slots(), now_ms)? && !import.refill(&mut self.counters)? {
                break true;
            }
        };
        import.stream.drain(|_| {});
        post_batches(io, *id, &mut import.intake);
        if is_starved && import.stream.pending_bytes() as u64 > config.client_query_buffer_limit {
            return Err("The source sent a command larger than 'client-query-buffer-limit'".to_owned());
        }
        let framed_bytes = import.frames.as_ref().map_or(0, |frames| frames.reader.pending_bytes());
        let has_room = is_starved || import.stream.pending_bytes() + framed_bytes < MAX_PENDING_INPUT_BYTES;
        match (job.protocol, job.phase()) {
            (Protocol::Valkey, _) => link.set_receiving(io, has_room),
            // A Redis source closes the snapshot channel after its last byte, which may not have been parsed yet.
            (Protocol::Redis, Phase::AwaitingAck | Phase::Receiving) if snapshot_link.is_lost && is_starved => {
                job.handle(Input::LinkLost, now_ms);
            }
            (Protocol::Redis, Phase::Receiving) => snapshot_link.set_receiving(io, has_room),
            (Protocol::Redis, _) => {}
        }
        Ok(())
    }
}

impl Import {
    pub(super) fn new(env: &Env, job: &Job, shards: usize) -> Box<Import> {
        let mut stream = Stream::new(0, 0);
        stream.set_databases(u16::try_from(env.config.databases).unwrap_or(u16::MAX));
        let takes_functions = job.has_functions || job.protocol == Protocol::Redis;
        let intake = Intake::new(env.commands.clone(), job.slots.clone(), takes_functions, shards);
        Box::new(Import { frames: None, stream, intake, word: None, channels: Channels::default() })
    }

    pub(super) fn receive(&mut self, bytes: &[u8]) {
        match &mut self.frames {
            Some(frames) => frames.reader.feed(bytes),
            None => self.stream.feed(bytes),
        }
    }

    /// Feeds the stream input that has been waiting. Returns whether there was any.
    fn refill(&mut self, counters: &mut Counters) -> Result<bool, String> {
        match &mut self.frames {
            Some(frames) => frames.refill(&mut self.stream, counters),
            None => Ok(self.channels.refill(&mut self.stream)),
        }
    }

    /// Processes the next complete command or MULTI block. Returns whether there was one.
    fn take_unit(&mut self, job: &mut Job, slot_map: &SlotMap, now_ms: u64) -> Result<bool, String> {
        let Import { stream, intake, word, channels, .. } = self;
        match stream.unit().map_err(|error| format!("The source cannot be followed: {error}"))? {
            None => return Ok(false),
            Some(Unit::Nothing | Unit::GetAck | Unit::Marker(_)) => {}
            Some(Unit::Command { args, database }) => intake.push(&args, origin(0, database), slot_map)?,
            Some(Unit::Block(block)) => {
                block.commands().try_for_each(|(args, database)| intake.push(&args, origin(0, database), slot_map))?
            }
        }
        stream.consume();
        for note in stream.migration_notes.drain(..) {
            let name = note.args().opt(2).unwrap_or_default();
            *word = match job.protocol {
                Protocol::Valkey => Subcommand::parse(name),
                // CONF SLOT-INFO gives the size of a slot, which Redis uses to size its tables.
                Protocol::Redis if name.eq_ignore_ascii_case(b"conf") => continue,
                Protocol::Redis if name.eq_ignore_ascii_case(b"stream-eof") => Some(Subcommand::Paused),
                Protocol::Redis => Subcommand::parse(name).filter(|word| *word == Subcommand::SnapshotEof),
            };
            if word.is_none() {
                job.handle(Input::Received(None), now_ms);
            }
        }
        if *word == Some(Subcommand::SnapshotEof) && job.protocol == Protocol::Redis {
            channels.end_snapshot(stream);
        } else if *word == Some(Subcommand::SnapshotEof) {
            // After its snapshot, a Valkey source sends writes for database 0 without a SELECT, even if the snapshot
            // ended in another database.
            stream.select(0);
        }
        Ok(true)
    }
}

impl ControlExecutor {
    pub(super) fn drive_task(&mut self, io: &mut ShardIo, task: &mut Task) {
        let now_ms = self.migrations.now_ms();
        for wait in task.collect_done(&mut self.migrations.done, &self.primary) {
            self.cancel_wait(io, wait);
        }
        if let Some(cluster) = &self.cluster {
            self.migrations.advance_job_if_ready(cluster, task, now_ms);
        }
        self.run_job_steps(io, task);
        task.flush(&mut self.migrations, io, &self.env.config);
        task.follow_acknowledgements(&self.env.config, now_ms);
        let is_current =
            self.cluster.as_ref().is_some_and(|cluster| self.migrations.jobs_have_current_topology(cluster));
        let (migrations, config) = (&mut self.migrations, &self.env.config);
        if task.job.needs_link()
            && let Err(message) = migrations
                .send_export(io, config, &self.replica, task, now_ms)
                .and_then(|()| migrations.run_import(io, config, &self.replica, task, is_current, now_ms))
        {
            task.job.handle(Input::Fail(message), now_ms);
        }
        if task.job.protocol == Protocol::Redis && task.job.needs_link() {
            self.migrations.drive_channels(io, &self.env.config, task, now_ms);
        }
        if task.link.is_lost {
            task.job.handle(Input::LinkLost, now_ms);
        }
        self.run_job_steps(io, task);
        if task.link.is_lost || !task.job.needs_link() {
            task.link.close(&mut self.migrations.links, io);
        }
        if !task.job.needs_link() {
            task.snapshot_link.close(&mut self.migrations.links, io);
        }
        if task.flush(&mut self.migrations, io, &self.env.config) {
            // The send has emptied the link's buffer, so run another tick to produce more output.
            io.tick_again();
        }
    }

    fn run_job_steps(&mut self, io: &mut ShardIo, task: &mut Task) {
        let is_busy =
            task.awaited.is_some() || matches!(&task.side, Side::Import(import) if import.intake.is_running());
        // Take the job's steps in order. A purge step waits until no work is in flight.
        while let Some(cluster) = &mut self.cluster
            && let Some(&step) = task.job.steps.front()
            && (step != Step::Purge || !is_busy && self.migrations.jobs_have_current_topology(cluster))
        {
            task.job.steps.pop_front();
            let phase = task.job.phase();
            let is_redis = task.job.protocol == Protocol::Redis;
            match step {
                Step::Send(word) if is_redis => {
                    task.send_on_channel(word);
                    io.tick_again();
                }
                Step::Accept if is_redis => {
                    let now_ms = self.migrations.now_ms();
                    self.migrations.open_channel(io, &self.env.config, task, now_ms);
                }
                Step::Send(word) => word.write(&mut task.link.unsent),
                Step::Accept if matches!(&task.side, Side::Import(import) if import.frames.is_some()) => {
                    task.link.unsent.extend(ACCEPTED.bytes().chain(*b"\r\n"));
                }
                Step::Accept => task.link.unsent.extend_from_slice(b"+OK\r\n"),
                Step::Purge => {
                    // An import from Redis starts to hide its slots here, before it asks for their keys.
                    self.migrations.hidden_is_outdated = true;
                    self.migrations.purge(io, task.id, task.job.slots.iter());
                    task.awaited = Some((phase, 1));
                }
                Step::Replicate { timeout_ms } => {
                    if phase == Phase::ReplicatingSnapshot {
                        // Rewrite `nodes.conf` as a trial, to check that the claim to the slots can be saved later.
                        cluster.file.mark_stale();
                        io.tick_again();
                    }
                    task.waits = self.wait_for_replicas_and_aof(io, task.id, timeout_ms);
                    task.awaited = Some((phase, task.waits.len()));
                }
                Step::Claim => {
                    cluster.claim(&task.job.slots, cluster::node_timeout_ms(&self.env.config));
                    if is_redis && phase == Phase::Reclaiming {
                        cluster
                            .send_event(cluster::Event::Reclaimed { slots: &task.job.slots, target: &task.job.target });
                    }
                    task.awaited = Some((phase, 0));
                    io.tick_again();
                }
            }
        }
    }

    /// Starts waiting for the replicas and the append-only file. Returns the IDs of the waits.
    fn wait_for_replicas_and_aof(&mut self, io: &mut ShardIo, task: u64, timeout_ms: Option<u64>) -> Vec<u64> {
        let target = WaitFor::Number(self.env.shared.sequencer.next());
        let timeout_ms = timeout_ms.unwrap_or(0);
        let mut waits =
            vec![self.wait_for(io, None, Durability::Memory, target, timeout_ms, WaitRequester::Migration(task))];
        if self.env.config.appendonly {
            let on_disk = Durability::Disk { local: true };
            waits.push(self.wait_for(io, Some(0), on_disk, target, 0, WaitRequester::Migration(task)));
        }
        waits
    }
}

fn post_batches(io: &mut ShardIo, task: u64, intake: &mut Intake) {
    intake
        .take_batches()
        .for_each(|(shard, batch)| send_migration_order(io, shard, MigrationOrder::Run { task, batch }));
}
