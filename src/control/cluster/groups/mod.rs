//! Drives a node's state machine in a cluster of groups ([`crate::cluster::groups`]) on the control executor.
//!
//! - `links` carries gossip and published messages between nodes.
//! - `chores` has the shards drain, commit, inspect and purge.
//! - `purged` keeps a replica from serving slots that its primary is deleting.
//! - `../migration/groups.rs` copies the keys of a transfer.
//!
//! Invariants
//! - The machine steps after every step of the group, in the same tick.
//! - A chore begins, and a request is answered, only when all shards have the current topology, and this node has
//!   tried to save the other groups' addresses. The two groups of a transfer need them after a restart.

mod chores;
pub(in crate::control) mod links;
mod purged;

use std::mem;
use std::sync::Arc;

use tracing::warn;

use super::nodes_file::NodesFile;
use super::shard_endpoints;
use crate::base::clock;
use crate::base::random::random_u64;
use crate::cluster::Request;
use crate::cluster::groups::{GroupCluster, NodeTable, Settings, encode_profile, parse_operation};
use crate::commands::Error;
use crate::config::Config;
use crate::control::Token;
use crate::control::{ControlExecutor, order_all};
use crate::group::Group;
use crate::observe::replication::Status;
use crate::resp::{Args, Out, OwnedArgs};
use crate::runtime::Event;
use crate::shard::cluster::BusDeliveries;
use crate::shard::control::{ClusterCommand, ClusterControl};
use crate::shard::mesh::tasks::{Answer, build_reply};
use crate::shard::orders::Order;
use crate::shard::{Handover, ShardIo};
use crate::slots::{CoreEndpoint, GroupRouting, Ranges, SlotMap, SlotSet, Topology};
use chores::Chores;
use links::NodeLinks;
use purged::Purged;

pub use crate::cluster::groups::{HOLD_MS, MAX_GROUPS, MAX_RANGES, REQUEST_TIMEOUT_MS, SILENCE_MS};
pub use links::{MAX_UNSENT_BYTES, PUBLICATION_TIMEOUT_MS};

const FILE_NAME: &str = "group.routes";
/// The delay before a directory without new addresses is saved. Its sync would slow those of a transfer's records.
const SAVE_DELAY_MS: u64 = 300;
/// How long requests and transfers wait for the save of new addresses. A hung disk must not block them.
pub const SAVE_WAIT_MS: u64 = 2000;
/// How long a node keeps redirecting clients between its hand-over and its exit.
const EXIT_DELAY_MS: u64 = 200;

type Reply = Answer<Result<Out, Error>>;

pub(crate) struct GroupClusterSide {
    pub(super) machine: GroupCluster,
    links: NodeLinks,
    pub(super) chores: Chores,
    deliveries: BusDeliveries,
    file: NodesFile,
    save_at_ms: Option<u64>,
    /// When to stop waiting for the save of new addresses.
    save_deadline_ms: Option<u64>,
    exit_at_ms: Option<u64>,
    cores: Vec<CoreEndpoint>,
    /// Whether the machine has input that it has not acted on.
    pub(in crate::control) needs_step: bool,
    table: NodeTable,
    purged: Purged,
    /// The current topology, whether the shards have yet to get it, and how many have not confirmed the last one.
    topology: Arc<Topology>,
    has_new_topology: bool,
    unconfirmed: usize,
    /// The reply to the pending request.
    answer: Option<Reply>,
    logged_problem: String,
}

fn settings(config: &Config, cores: &[CoreEndpoint]) -> Settings {
    Settings {
        name: config.group.as_ref().map(|line| line.name.clone()).unwrap_or_default(),
        profile: encode_profile(config, cores.to_vec()),
        pause_timeout_ms: config.cluster_manual_failover_timeout,
        shares_users: config.replicates_users(),
        replaces_lost: config.cluster_replace_lost,
    }
}

fn ok() -> Result<Out, Error> {
    Ok(Out::from(b"+OK\r\n".to_vec()))
}

impl GroupClusterSide {
    /// Reads the saved routes. The error is a message for the operator.
    pub(crate) fn open(config: &Config, shards: usize) -> Result<Option<Box<GroupClusterSide>>, String> {
        if !config.is_in_group_cluster() {
            return Ok(None);
        }
        let (file, saved) = NodesFile::open(FILE_NAME.as_ref(), "This node keeps the routes in memory")?;
        let cores = shard_endpoints(config, &SlotMap::even_over(*config.active_shards(shards).end(), shards));
        let machine = GroupCluster::new(
            settings(config, &cores),
            &String::from_utf8_lossy(&saved),
            random_u64(),
            clock::lease_ms(),
        );
        let waiting = GroupRouting {
            is_down: true,
            held: (&Ranges::all()).into(),
            closed: SlotSet::default(),
            has_left: false,
            fallback: None,
        };
        Ok(Some(Box::new(GroupClusterSide {
            table: machine.node_table(config, &[]),
            machine,
            links: NodeLinks::new(),
            chores: Chores::default(),
            deliveries: BusDeliveries::default(),
            file,
            save_at_ms: None,
            save_deadline_ms: None,
            exit_at_ms: None,
            cores,
            needs_step: true,
            purged: Purged::default(),
            topology: Arc::new(Topology { group: Some(waiting), ..Topology::default() }),
            has_new_topology: false,
            unconfirmed: 0,
            answer: None,
            logged_problem: String::new(),
        })))
    }

    /// Returns the current topology. Until the first step it makes all commands on keys wait.
    pub(crate) fn topology(&self) -> Arc<Topology> {
        self.topology.clone()
    }

    pub(in crate::control) fn start(&self, io: &mut ShardIo) {
        self.file.watch(io);
    }

    pub(in crate::control) fn configure(&mut self, config: &Config) {
        self.machine.configure(settings(config, &self.cores));
        self.needs_step = true;
    }

    pub(in crate::control) fn announce_shard_endpoints(&mut self, config: &Config, slots: &SlotMap) {
        self.cores = shard_endpoints(config, slots);
        self.configure(config);
    }

    pub(in crate::control) fn describe(&self, status: &mut Status, copied_slots: usize) {
        (status.bus_links, status.bus_bytes) = self.links.usage();
        let cluster = status.cluster.insert(self.machine.status());
        cluster.copied_slots = copied_slots;
        cluster.problem = format!("{} {}", cluster.problem, self.links.problem()).trim().to_owned();
    }

    pub(in crate::control) fn reset_stats(&mut self) {
        self.links.traffic = Default::default();
    }

    /// Returns whether clients have had time to learn of the successor. Call it once the hand-over has ended.
    pub(in crate::control) fn may_exit(&mut self, now_ms: u64) -> bool {
        self.exit_at_ms.get_or_insert(now_ms + EXIT_DELAY_MS);
        self.exit_at_ms.take_if(|at_ms| now_ms >= *at_ms).is_some()
    }

    /// Handles an event if it concerns the cluster, and returns it otherwise.
    pub(in crate::control) fn on_event<'a>(&mut self, io: &mut ShardIo, event: Event<'a>) -> Option<Event<'a>> {
        if event.is_readable(Token::NodesFileSaved) {
            // A failure is logged and retried. It does not stop the operator from moving slots off a full disk.
            if self.file.take_result(clock::lease_ms()).is_some() {
                self.save_deadline_ms = None;
            }
            self.needs_step = true;
        } else if self.links.owns(&event) {
            self.needs_step |= self.links.on_event(io, &mut self.machine, event);
            self.deliveries.deliver(io, self.links.take_publications());
        } else {
            return Some(event);
        }
        None
    }

    /// Runs the periodic work, ten times per second.
    pub(in crate::control) fn on_timer(&mut self, io: &mut ShardIo) {
        let now_ms = clock::lease_ms();
        self.links.close_stalled(io, &mut self.machine, now_ms);
        if self.machine.take_unsaved() {
            self.save_at_ms.get_or_insert(now_ms + SAVE_DELAY_MS);
        }
        if self.save_at_ms.take_if(|at_ms| now_ms >= *at_ms).is_some() {
            self.file.mark_stale();
        }
        self.file.write(now_ms, || self.machine.directory_text());
        if self.save_deadline_ms.take_if(|at_ms| now_ms >= *at_ms).is_some() {
            warn!(
                "Cluster: {FILE_NAME} is still being written after {SAVE_WAIT_MS} ms. This node continues without it."
            );
        }
        let problem = self.machine.problem();
        if problem != self.logged_problem && !problem.is_empty() {
            warn!("Cluster: {problem}");
        }
        self.logged_problem = problem;
    }

    /// Steps the machine and sends its messages. Returns whether the group must step again.
    fn step(&mut self, io: &mut ShardIo, config: &Config, group: &mut Group) -> bool {
        let has_request = self.machine.step(group, clock::lease_ms());
        self.machine
            .take_messages()
            .iter()
            .for_each(|(address, message)| self.links.send(io, config, address, message));
        if self.machine.take_new_addresses() {
            self.save_deadline_ms.get_or_insert(clock::lease_ms() + SAVE_WAIT_MS);
            self.file.mark_stale();
        }
        self.file.write(clock::lease_ms(), || self.machine.directory_text());
        // Without its primary, a replica cannot know whether its record is current.
        let has_reopened = !self.machine.routing().is_group_down && self.purged.expire(clock::lease_ms());
        if self.machine.take_routing_changed() || has_reopened {
            self.table = self.machine.node_table(config, &group.member_offsets());
            self.set_topology(self.machine.topology(config, &self.table));
        }
        if self.unconfirmed == 0 {
            self.send_new_topology(io);
        }
        if self.is_settled()
            && let Some(outcome) = self.machine.take_outcome()
            && let Some(answer) = self.answer.take()
        {
            answer.send(io, outcome.map_err(Error::with).and_then(|()| ok()));
        }
        has_request
    }

    fn is_settled(&self) -> bool {
        self.unconfirmed == 0 && self.save_deadline_ms.is_none()
    }

    /// Acts on the slot notes in the primary's stream. Call it before the shards get the commands that follow them.
    pub(super) fn read_slot_notes(&mut self, io: &mut ShardIo, notes: &[OwnedArgs]) {
        if !notes.is_empty() {
            self.purged.read(notes, clock::lease_ms());
            self.set_topology(Topology::clone(&self.topology));
            self.send_new_topology(io);
        }
    }

    fn set_topology(&mut self, topology: Topology) {
        let topology = self.purged.close_in(topology);
        if topology != *self.topology {
            (self.topology, self.has_new_topology) = (Arc::new(topology), true);
        }
    }

    fn send_new_topology(&mut self, io: &mut ShardIo) {
        if mem::take(&mut self.has_new_topology) {
            order_all(io, || Order::Topology(self.topology.clone()));
            self.unconfirmed += io.shards();
        }
    }
}

impl Drop for GroupClusterSide {
    fn drop(&mut self) {
        if self.machine.take_unsaved() || self.save_at_ms.is_some() {
            self.file.mark_stale();
        }
        self.file.write(0, || self.machine.directory_text());
    }
}

impl ControlExecutor {
    /// Advances the copy and the chore, and steps the machine if it has input. Runs after the group's part of a tick.
    #[inline]
    pub(in crate::control) fn end_group_cluster_tick(&mut self, io: &mut ShardIo) {
        let Some((side, group)) = self.group_cluster.as_deref_mut().zip(self.group.as_deref_mut()) else { return };
        if !side.needs_step && !self.migrations.is_copying() && side.machine.chore().is_none() {
            return;
        }
        // A flush makes a copy invalid. Report that first, because a finished chore can advance the transfer.
        self.migrations.drive_copy(io, &self.env, &self.replica, side);
        side.advance_chore(io, &self.env, &self.migrations, &mut self.barriers);
        if mem::take(&mut side.needs_step) {
            let (config, was_moving) = (&self.env.config, !side.machine.routing().hidden.is_empty());
            group.share_catalog(io, &self.env, &mut side.machine);
            let has_request = side.step(io, config, group.machine());
            let has_moved = was_moving && side.machine.routing().hidden.is_empty();
            if has_moved && !config.appendonly && !config.save.0.is_empty() && self.roles.is_replica(&self.replica) {
                // The primary has saved during the transfer, but a recovery may have to use this member's files.
                self.files.schedule_save();
            }
            self.migrations.hide(io, (&side.machine.routing().hidden).into());
            self.migrations.drive_copy(io, &self.env, &self.replica, side);
            side.advance_chore(io, &self.env, &self.migrations, &mut self.barriers);
            if has_request || side.needs_step {
                group.step_soon(io);
            }
        }
        self.drive_disk_wait(io);
    }

    /// Takes over a connection that has sent `REPLCONF cluster-link` or `REPLCONF cluster-copy`.
    pub(in crate::control) fn accept_node(&mut self, io: &mut ShardIo, handover: Handover) {
        let Some(side) = self.group_cluster.as_deref_mut() else { return };
        if handover.request.args().is(1, "cluster-link") {
            side.links.accept(io, &self.env.config, side.machine.address(), handover);
        } else {
            self.migrations.accept_copy(io, &self.env, side, handover);
        }
    }

    pub(super) fn on_group_cluster_control(&mut self, io: &mut ShardIo, control: ClusterControl) {
        let Some(side) = self.group_cluster.as_deref_mut() else { return };
        match control {
            ClusterControl::Command { command, answer } => self.group_cluster_command(io, &command, answer),
            // Only the commands that are refused here ask for this.
            ClusterControl::AwaitTopology(answer) => answer.send(io, ()),
            ClusterControl::TopologyApplied => {
                side.unconfirmed -= 1;
                side.needs_step |= side.unconfirmed == 0;
            }
            ClusterControl::UsedSlots(slots) => side.chores.on_shard_report(&slots),
            ClusterControl::Publish(publications) => {
                side.links.publish(io, &self.env.config, &side.machine, &publications)
            }
        }
    }

    fn group_cluster_command(&mut self, io: &mut ShardIo, command: &ClusterCommand, answer: Reply) {
        let Some((side, group)) = self.group_cluster.as_deref_mut().zip(self.group.as_deref_mut()) else { return };
        let ClusterCommand { name, ref args, proto, viewer, has_keys, from_primary, .. } = *command;
        let (config, args) = (&self.env.config, args.args());
        match name {
            // The slots are in the group's record, which is saved before it takes effect.
            "saveconfig" => return answer.send(io, ok()),
            "shards" => side.table = side.machine.node_table(config, &group.machine().member_offsets()),
            _ => {}
        }
        let request = Request { name, args, viewer, has_keys, from_primary, unsent_bytes: &|_| 0 };
        let (fields, mut is_view) = (self.migrations.info_fields(&self.env.shared), true);
        let reply = build_reply(proto, |out| {
            side.table.answer(config, &side.links.traffic, &fields, &request, out).map(|answered| is_view = answered)
        });
        if is_view { answer.send(io, reply) } else { self.begin_operation(io, name, &args, answer) }
    }

    /// Starts a subcommand that changes the cluster, or refuses it.
    pub(super) fn begin_operation(&mut self, io: &mut ShardIo, name: &str, args: &Args<'_>, answer: Reply) {
        let Some((side, group)) = self.group_cluster.as_deref_mut().zip(self.group.as_deref_mut()) else { return };
        let begun = parse_operation(&side.machine, &side.topology, name, args).and_then(|operation| {
            side.machine.request(group.machine(), operation, clock::lease_ms()).map_err(Error::with)
        });
        group.step_soon(io);
        match begun {
            Ok(()) => side.answer = Some(answer),
            Err(error) => answer.send(io, Err(error)),
        }
    }
}
