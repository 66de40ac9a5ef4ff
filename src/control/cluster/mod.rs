//! The driver of the cluster state machine: the bus, `nodes.conf`, the clock, and applying changes to the shards and
//! replication. Applies `cluster-config-file` and `cluster-port`.
//!
//! Invariants
//! - Shards get a new topology first, then the matching role. Only then do paused writes resume.
//! - Other nodes learn of a change once it is saved and applied here, or after [`MAX_BUS_DELAY_MS`] (a quarter of the
//!   node timeout for imported slots). A vote always waits for the disk.
//! - A command is answered once its change is saved and every shard has applied it.
//! - The bus starts after the node's files are loaded.

mod bus;
pub mod groups;
mod migration;
mod nodes_file;

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::error;

use super::barriers::Barriers;
use super::replication::primary::io::PrimarySide;
use super::replication::replica::io::ReplicaSide;
use super::{ControlExecutor, order_all};
use crate::base::clock;
use crate::base::random::random_u64;
use crate::cluster::{Action, Cluster, Event, ReplicationState, Request};
use crate::commands::Error;
use crate::config::{self, Config, PrimaryAddress};
use crate::control::Token;
use crate::observe::replication::{Status, SyncRefusal};
use crate::resp::Out;
use crate::runtime::Event as SocketEvent;
use crate::shard::barrier::BarrierWork;
use crate::shard::cluster::BusDeliveries;
use crate::shard::control::{ClusterCommand, ClusterControl};
use crate::shard::mesh::tasks::{Answer, build_reply};
use crate::shard::orders::Order;
use crate::shard::{Message, ShardIo, Shared, WritePauseReason};
use crate::slots::{CoreEndpoint, SlotMap, SlotSet, Topology};
use bus::Bus;
pub use bus::MAX_LINKS as MAX_BUS_LINKS;
pub(crate) use groups::GroupClusterSide;
pub(crate) use migration::Migrations;
use nodes_file::NodesFile;

/// How long bus messages wait for the disk or a role change. A longer silence could make other nodes suspect this one.
const MAX_BUS_DELAY_MS: u64 = 100;

pub(crate) struct ClusterSide {
    pub machine: Cluster,
    bus: Bus,
    deliveries: BusDeliveries,
    file: NodesFile,
    /// The state machine's clock: the Unix time at start-up, advanced by the monotonic clock.
    started: (Instant, u64),
    /// The number of shards that have not yet reported their non-empty slots, and the slots reported so far. `None`
    /// once the bus has started.
    loading: Option<(usize, SlotSet)>,
    /// The replication state last reported to the state machine.
    replication: ReplicationState,
    has_busy_script: bool,

    /// The topology last sent to the shards.
    topology: Arc<Topology>,
    /// The number of shards that have not confirmed the last topology. The next topology waits for them.
    unconfirmed: usize,
    has_new_topology: bool,
    /// The primary that the shards were last ordered to follow.
    primary: Option<PrimaryAddress>,
    is_changing_role: bool,
    /// The number of write pauses and resumes so far. A completed barrier compares it with the value at its request, to
    /// detect that its pause is outdated.
    pauses: u64,
    /// The number of the first journal batch after the write pause. Cleared when the pause is reported to the state
    /// machine.
    paused_at: Option<u64>,

    /// The state machine's actions that wait until a change has been saved to disk or applied by the shards.
    held: Vec<Action>,
    bus_held_since_ms: Option<u64>,
    /// The longest time for which outgoing bus messages may be held back while a change is being saved or applied.
    hold_ms: u64,
    /// Whether this node claimed imported slots while bus messages were being delayed. If so, the shards get the new
    /// topology only after it is saved. Otherwise a restart could lose the claim and delete keys that clients had
    /// written.
    is_claiming: bool,
    /// Delayed command replies. At most one per client.
    replies: Vec<HeldReply>,
    /// The pending [`ClusterControl::AwaitTopology`] requests, which are answered when all shards have applied the
    /// topology. There is at most one per client.
    awaiting_topology: Vec<Answer<()>>,
}

struct HeldReply {
    answer: Answer<Result<Out, Error>>,
    reply: Result<Out, Error>,
    awaits_disk: bool,
    awaits_role: bool,
    /// Whether the command is CLUSTER SAVECONFIG, whose only effect is to write `nodes.conf`.
    only_saves: bool,
}

impl ClusterSide {
    /// Reads `nodes.conf`, binds the bus port, and adjusts `config` for cluster mode. The error is a message for the
    /// operator.
    pub(crate) fn open(config: &mut Config, shards: usize) -> Result<Option<Box<ClusterSide>>, String> {
        if !config.cluster_enabled || config.group.is_some() {
            return Ok(None);
        }
        check_config(config)?;
        let (file, saved) = NodesFile::open(&config.cluster_config_file, "This node does not vote until it can")?;
        let path = file.path.display();
        let saved = String::from_utf8(saved)
            .map_err(|error| format!("The cluster config file {path} cannot be used: {error}"))?;
        let bus = Bus::open(config)?;
        let started = (Instant::now(), clock::unix_ms());
        let machine = Cluster::new(config, Some(&saved), random_u64(), started.1).map_err(|error| {
            format!("Unrecoverable error: corrupted cluster config file {path}: {error}. Repair it, or remove it to start as a new node.")
        })?;
        config::replace(&file.path, machine.nodes_conf().as_bytes())
            .map_err(|error| format!("The cluster config file {path} cannot be written: {error}"))?;
        config.replicaof = machine.primary_address();
        config.databases = config.cluster_databases;
        let mut side = ClusterSide {
            topology: Arc::new(machine.topology()),
            machine,
            bus,
            deliveries: BusDeliveries::default(),
            file,
            started,
            loading: Some((shards, SlotSet::default())),
            replication: ReplicationState::default(),
            has_busy_script: false,
            unconfirmed: 0,
            has_new_topology: false,
            primary: config.replicaof.clone(),
            is_changing_role: false,
            pauses: 0,
            paused_at: None,
            held: Vec::new(),
            bus_held_since_ms: None,
            hold_ms: MAX_BUS_DELAY_MS,
            is_claiming: false,
            replies: Vec::new(),
            awaiting_topology: Vec::new(),
        };
        side.announce_shard_endpoints(config, &SlotMap::even_over(*config.active_shards(shards).end(), shards));
        Ok(Some(Box::new(side)))
    }

    fn now_ms(&self) -> u64 {
        self.started.1 + self.started.0.elapsed().as_millis() as u64
    }

    fn send_event(&mut self, event: Event<'_>) {
        let now_ms = self.now_ms();
        self.machine.handle(event, now_ms);
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let hold_ends_ms = self.bus_held_since_ms.map_or(u64::MAX, |since_ms| since_ms + self.hold_ms);
        let after_ms = self.machine.wakes_at().min(hold_ends_ms).saturating_sub(self.started.1);
        self.started.0.checked_add(Duration::from_millis(after_ms)).filter(|_| self.loading.is_none())
    }

    pub(super) fn configure(&mut self, config: &Config) {
        self.bus.configure(config);
        // Keep the bus port that was bound at start-up, even if the client port has changed.
        let mut config = config.clone();
        config.cluster_port = self.bus.port;
        let now_ms = self.now_ms();
        self.machine.configure(&config, now_ms);
    }

    pub(super) fn announce_shard_endpoints(&mut self, config: &Config, slots: &SlotMap) {
        if config.core_endpoints {
            self.send_event(Event::Cores(shard_endpoints(config, slots)));
        }
    }

    /// Starts handing this node's slots over to another node before a shutdown. Returns false if the node has not
    /// joined the cluster yet.
    pub(super) fn leave(&mut self) -> bool {
        self.loading.is_none().then(|| self.send_event(Event::Leave)).is_some()
    }

    pub(super) fn cancel_leave(&mut self) {
        self.send_event(Event::Stay);
    }

    pub(super) fn role_changed(&mut self) {
        self.is_changing_role = false;
    }

    pub(super) fn on_timer(&mut self, io: &mut ShardIo) {
        self.bus.on_timer(io).into_iter().for_each(|event| self.send_event(event));
    }

    pub(super) fn describe(&self, status: &mut Status) {
        status.bus_links = self.bus.links().count();
        status.bus_bytes = self.bus.links().map(|link| self.bus.pending_bytes(link)).sum();
    }

    fn on_used_slots(&mut self, io: &mut ShardIo, slots: &SlotSet) {
        if let Some((shards, used)) = &mut self.loading {
            *shards -= 1;
            used.extend(slots.iter());
        }
        if let Some((_, used)) = self.loading.take_if(|(shards, _)| *shards == 0) {
            self.send_event(Event::Loaded(&used));
            self.file.watch(io);
            self.bus.listen(io);
        }
    }

    fn command(&mut self, command: &ClusterCommand, answer: Answer<Result<Out, Error>>) {
        let ClusterCommand { name, ref args, proto, viewer, has_keys, from_primary, holds_locks } = *command;
        self.note_changes();
        let (now_ms, primary) = (self.now_ms(), self.machine.primary_address());
        let unsent_bytes = &|link| self.bus.pending_bytes(link);
        let request = Request { name, args: args.args(), viewer, has_keys, from_primary, unsent_bytes };
        let reply = build_reply(proto, |out| self.machine.command(&request, now_ms, out));
        let awaits_disk = self.note_changes() && !from_primary;
        // A role change needs all key locks and waits for the primary's stream to end. If the command holds locks or
        // came from that stream, delaying its reply until the change would deadlock.
        let awaits_role = !holds_locks && !from_primary && primary != self.machine.primary_address();
        self.replies.push(HeldReply { answer, reply, awaits_disk, awaits_role, only_saves: name == "saveconfig" });
    }

    /// Collects the state machine's changes. Returns whether `nodes.conf` needs to be written.
    fn note_changes(&mut self) -> bool {
        self.has_new_topology |= self.machine.take_topology_changed();
        self.machine.take_unsaved().then(|| self.file.mark_stale()).is_some()
    }

    fn on_saved(&mut self) {
        self.note_changes();
        if let Some(is_saved) = self.file.take_result(self.now_ms()) {
            self.send_event(Event::Saved(is_saved));
        }
    }

    /// Returns the state machine's current topology, if all shards have applied it.
    fn settled_topology(&self) -> Option<&Arc<Topology>> {
        (self.loading.is_none() && self.unconfirmed == 0 && !self.has_new_topology).then_some(&self.topology)
    }

    fn claim(&mut self, slots: &SlotSet, node_timeout_ms: u64) {
        self.send_event(Event::ClaimSlots(slots));
        self.note_changes();
        // The source node deletes its keys when it learns that this node claims the slots. So hold bus messages back
        // for longer than usual, to let the claim reach the disk first.
        (self.hold_ms, self.is_claiming) = (self.hold_ms.max(node_timeout_ms / 4), true);
    }

    /// Sends the shards the next pending change: the topology first, then the role.
    fn update_shards(&mut self, io: &mut ShardIo) {
        if self.unconfirmed > 0 || (self.is_claiming && self.file.has_unsaved_changes()) {
            return;
        }
        if mem::take(&mut self.has_new_topology) {
            let topology = Arc::new(self.machine.topology());
            (0..io.shards()).for_each(|shard| io.post(shard, Message::order(Order::Topology(topology.clone()))));
            self.topology = topology;
            self.unconfirmed = io.shards();
        } else if !self.is_changing_role && !self.machine.has_primary_at(self.primary.as_ref()) {
            self.primary = self.machine.primary_address();
            self.is_changing_role = true;
            io.post(0, Message::order(Order::ChangeRole { target: self.primary.clone(), reports: true }));
        }
    }

    fn release_replies(&mut self, io: &mut ShardIo) {
        if self.unconfirmed == 0 {
            self.awaiting_topology.drain(..).for_each(|answer| answer.send(io, ()));
        }
        let is_ready = |held: &mut HeldReply| {
            !(self.unconfirmed > 0
                || held.awaits_disk && self.file.has_unsaved_changes()
                || held.awaits_role && self.is_changing_role)
        };
        for held in self.replies.extract_if(.., is_ready) {
            let failure = self.file.error().filter(|_| held.only_saves || held.awaits_disk && held.reply.is_ok());
            let effect = if held.only_saves { "" } else { ". The command took effect, but a restart would undo it" };
            let failure =
                failure.map(|error| Error::with(format!("ERR error saving the cluster node config: {error}{effect}")));
            held.answer.send(io, failure.map_or(held.reply, Err));
        }
    }

    /// Removes and returns the state machine's actions that no longer have to wait for the disk or the shards.
    fn take_due_actions(&mut self, now_ms: u64) -> Vec<Action> {
        self.held.append(&mut self.machine.take_actions());
        let are_shards_behind = self.unconfirmed > 0 || self.is_changing_role;
        let is_behind = are_shards_behind || self.file.has_unsaved_changes();
        let since_ms = self.bus_held_since_ms.unwrap_or(now_ms);
        let holds_bus = is_behind && now_ms < since_ms + self.hold_ms;
        self.bus_held_since_ms = holds_bus.then_some(since_ms);
        if !holds_bus {
            (self.hold_ms, self.is_claiming) = (MAX_BUS_DELAY_MS, false);
        }
        let is_due = |action: &mut Action| match action {
            Action::Connect { .. } | Action::Send { .. } | Action::Close { .. } => !holds_bus,
            Action::PauseWrites | Action::ResumeWrites => !are_shards_behind,
            // Order the removal of the keys directly after the shards are sent the topology without these slots. The
            // order then arrives before any later topology that gives the slots back.
            Action::DropSlots(_) => !self.has_new_topology,
            Action::MayLeave => !is_behind,
            Action::Deliver(_) => true,
        };
        self.held.extract_if(.., is_due).collect()
    }

    /// Reports the current replication state to the state machine, if it has changed.
    fn report_replication(&mut self, shared: &Shared, primary: &PrimarySide, replica: &ReplicaSide, is_loading: bool) {
        let progress = replica.progress().filter(|_| !self.is_changing_role);
        let is_primary_empty = replica.sync_refusal() == Some(SyncRefusal::EmptyPrimary);
        let offset = match self.primary {
            None => primary.machine.stream().offset(),
            // A replica that refuses to copy an empty primary still reports its own offset, even after a start from
            // files, when the link has never been up.
            Some(_) if is_primary_empty => replica.applier.applied_offset(),
            Some(_) => progress.map_or(0, |(applied, _)| applied),
        };
        let primary_heard_ms = progress.map(|(_, silent_ms)| self.now_ms().saturating_sub(silent_ms));
        let is_link_down = !replica.is_streaming();
        let synced_offset = primary.machine.durable_offset();
        let state =
            ReplicationState { offset, primary_heard_ms, synced_offset, is_loading, is_link_down, is_primary_empty };
        if state != mem::replace(&mut self.replication, state) {
            self.send_event(Event::Replication(state));
        }
        let has_busy_script = shared.scripting.busy.load(Ordering::Relaxed) > 0;
        if has_busy_script != mem::replace(&mut self.has_busy_script, has_busy_script) {
            self.send_event(Event::BusyScript(has_busy_script));
        }
    }

    /// Handles the cluster's socket events, and returns all others.
    pub(super) fn on_event<'a>(&mut self, io: &mut ShardIo, event: SocketEvent<'a>) -> Option<SocketEvent<'a>> {
        if event.is_readable(Token::NodesFileSaved) {
            self.on_saved();
        } else if !self.bus.owns(&event) {
            return Some(event);
        } else if let Some(event) = self.bus.on_event(io, event) {
            self.send_event(event);
        }
        None
    }

    /// Saves `nodes.conf`, updates the shards and releases replies. Returns the actions that are due.
    ///
    /// `offset` is the end of the node's replication stream. The stream contains all batches numbered below
    /// `next_number`.
    fn apply_pending_changes(&mut self, io: &mut ShardIo, next_number: u64, offset: u64) -> Vec<Action> {
        // Report the write pause only when the replication stream has every journal batch from before it. The barrier's
        // notification alone is not enough, because it can overtake another shard's last batch.
        if self.paused_at.take_if(|number| *number <= next_number).is_some() {
            self.send_event(Event::WritesPaused { offset });
        }
        let now_ms = self.now_ms();
        if self.machine.wakes_at() <= now_ms {
            self.send_event(Event::Woken);
        }
        self.note_changes();
        self.file.write(now_ms, || self.machine.nodes_conf());
        self.update_shards(io);
        self.release_replies(io);
        self.take_due_actions(now_ms)
    }

    /// Pauses or resumes writes for a manual failover.
    fn set_failover_write_pause(
        &mut self,
        io: &mut ShardIo,
        primary: &mut PrimarySide,
        barriers: &mut Barriers,
        hold: bool,
    ) {
        self.pauses += 1;
        self.paused_at = None;
        primary.machine.is_paused = hold;
        let pause = self.pauses;
        let after = move |executor: &mut ControlExecutor, _: &mut ShardIo, number| {
            if let Some(cluster) = executor.cluster.as_mut().filter(|cluster| hold && cluster.pauses == pause) {
                cluster.paused_at = Some(number);
            }
        };
        barriers.request(io, BarrierWork::HoldWrites { why: WritePauseReason::Failover, hold }, Box::new(after));
    }
}

/// Returns the ports and slots of this node's shards, if `core-endpoints` is on.
fn shard_endpoints(config: &Config, slots: &SlotMap) -> Vec<CoreEndpoint> {
    let endpoint = |shard| Some(CoreEndpoint { port: config.core_port(shard as u32)?, slots: slots.range_of(shard) });
    (0..slots.shard_count()).filter(|_| config.core_endpoints).filter_map(endpoint).collect()
}

/// Checks that the other directives are compatible with cluster mode.
pub(crate) fn check_config(config: &Config) -> Result<(), &'static str> {
    if config.sentinel.is_some() {
        Err("A Sentinel cannot be a node of a cluster: remove 'cluster-enabled yes'.")
    } else if config.replicaof.is_some() {
        Err("replicaof directive not allowed in cluster mode: remove it, and use CLUSTER REPLICATE.")
    } else if (if config.tls_cluster { config.tls_port } else { config.port }) == 0 {
        Err("A node of a cluster needs a 'port', or a 'tls-port' together with 'tls-cluster yes'.")
    } else {
        bus::port(config).map(drop)
    }
}

impl ControlExecutor {
    /// Called once the data is loaded. The bus starts as soon as the shards have reported which slots have keys.
    pub(super) fn join_cluster(&mut self, io: &mut ShardIo) {
        if self.roles.is_replica(&self.replica) {
            // If a restart of the primary interrupted an import, the append-only file never records the end of that
            // import.
            self.migrations.forget_inherited(&mut self.replica);
        } else {
            self.migrations.forget_inherited_removals(&mut self.replica);
        }
        if self.cluster.is_some() {
            order_all(io, || Order::FindUsedSlots);
        }
    }

    /// Reports the current replication state to the cluster state machine, and returns the cluster's driver. Returns
    /// `None` outside cluster mode.
    pub(super) fn updated_cluster(&mut self) -> Option<&mut ClusterSide> {
        let cluster = self.cluster.as_deref_mut()?;
        let is_loading = self.files.is_loading(&self.replica);
        cluster.report_replication(&self.env.shared, &self.primary, &self.replica, is_loading);
        Some(cluster)
    }

    pub(super) fn on_cluster_control(&mut self, io: &mut ShardIo, mut control: ClusterControl) {
        if self.group_cluster.is_some() {
            return self.on_group_cluster_control(io, control);
        }
        if let ClusterControl::UsedSlots(slots) = &mut control {
            // Do not count the slots of a former primary's unfinished imports as used, because their keys are about to
            // be removed.
            self.migrations.inherited.slots().for_each(|slot| slots.remove(slot));
        }
        if let (ClusterControl::Command { command, .. }, Some(cluster)) = (&control, &mut self.cluster)
            && command.name == "info"
        {
            cluster.machine.set_migration_fields(self.migrations.info_fields(&self.env.shared));
        }
        let Some(cluster) = self.updated_cluster() else {
            return error!("Received a cluster message from a shard, but cluster mode is off.");
        };
        match control {
            ClusterControl::Command { command, answer } => cluster.command(&command, answer),
            ClusterControl::AwaitTopology(answer) => cluster.awaiting_topology.push(answer),
            ClusterControl::TopologyApplied => cluster.unconfirmed -= 1,
            ClusterControl::UsedSlots(slots) => cluster.on_used_slots(io, &slots),
            ClusterControl::Publish(publications) => {
                publications.into_iter().for_each(|publication| cluster.send_event(Event::Publish(publication)));
            }
        }
    }

    /// Applies the results of this tick: saves `nodes.conf`, updates the shards, and releases replies and actions.
    pub(super) fn end_cluster_tick(&mut self, io: &mut ShardIo) {
        let stream = self.primary.machine.stream();
        let (next_number, offset) = (stream.next_number(), stream.offset());
        let Some(cluster) = self.updated_cluster() else { return };
        if cluster.loading.is_some() {
            return cluster.release_replies(io);
        }
        let actions = cluster.apply_pending_changes(io, next_number, offset);
        let follows_primary = !cluster.is_changing_role && cluster.machine.has_primary_at(cluster.primary.as_ref());
        if follows_primary && cluster.machine.take_chosen_primary() {
            self.replica.allow_sync_from_empty_primary();
        }
        self.run_cluster_actions(io, actions);
    }

    fn run_cluster_actions(&mut self, io: &mut ShardIo, actions: Vec<Action>) {
        let mut publications = Vec::new();
        for action in actions {
            let Some(cluster) = &mut self.cluster else { return };
            match action {
                Action::Connect { link, host, port } => cluster.bus.connect(io, link, host, port),
                Action::Send { link, bytes } => {
                    if let Some(event) = cluster.bus.send(io, link, &bytes) {
                        cluster.send_event(event);
                        io.tick_again();
                    }
                }
                Action::Close { link } => cluster.bus.close(io, link),
                Action::PauseWrites => {
                    cluster.set_failover_write_pause(io, &mut self.primary, &mut self.barriers, true)
                }
                Action::ResumeWrites => {
                    cluster.set_failover_write_pause(io, &mut self.primary, &mut self.barriers, false)
                }
                Action::DropSlots(slots) => self
                    .migrations
                    .count_trim(io, &self.env.shared, |io| order_all(io, || Order::DropSlots(slots.clone()))),
                Action::Deliver(publication) => publications.push(publication),
                Action::MayLeave => {
                    if self.shutdown.end_hand_over() {
                        self.stop_writers(io);
                    }
                }
            }
        }
        if let Some(cluster) = &mut self.cluster {
            cluster.deliveries.deliver(io, publications);
        }
    }
}
