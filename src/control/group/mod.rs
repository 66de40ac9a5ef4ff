//! Drives a member's state machine ([`crate::group`]) on the control executor.
//!
//! - `links` carries the messages between members.
//! - `state_file` stores what must survive a restart.
//! - `data_files` sets damaged files aside, and `loss_keeper` keeps those with writes that the primary lacks.
//! - `data_plane` turns the machine's orders into role changes, acknowledgements and limits for the shards.
//! - `health` watches the shards and the disk.
//! - `ports` publishes the status for the Sentinel port and the primary port.
//! - `clients` directs the clients of a former primary.
//! - `catalog` replicates users and loaded scripts.
//! - `commit` tells the shards which writes a majority has.
//! - `verify` compares the members' data.
//!
//! The machine runs on the executor that also acknowledges and commits, so both stop in the same step that fences them.

mod catalog;
mod clients;
mod commit;
mod data_files;
mod data_plane;
mod health;
mod links;
mod loss_keeper;
mod ports;
mod state_file;
pub(super) mod verify;

use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::replication::primary::Primary;
use super::replication::replica::link::Event as LinkEvent;
use super::{ControlExecutor, Env, order_all};
use crate::acl::Change;
use crate::base::clock;
use crate::base::random::random_u64;
use crate::cluster::groups::GroupCluster;
use crate::commands::replication::FailoverRequest;
use crate::config::{Config, Durability, GroupLine, PrimaryAddress};
use crate::control::Token;
use crate::group::{Access, Group, Settings, digest_directives};
use crate::observe::group::GroupStatus;
use crate::runtime::Event;
use crate::shard::control::{CatalogRequest, GroupRequest};
use crate::shard::mesh::tasks::Answer;
use crate::shard::orders::Order;
use crate::shard::{Handover, ShardIo, Shared};
use catalog::CatalogSide;
use clients::ClientFeed;
use data_plane::DataPlane;
use links::MemberLinks;
pub(crate) use links::member_target;
use loss_keeper::LossKeeper;
use ports::PortFeed;
use state_file::StateFile;
pub(crate) use state_file::await_room;

pub use super::replication::primary::majority::{MAX_SYNC_BLOCK_MS, MIN_WINDOW_BYTES};
pub use crate::group::catalog::{MAJORITY_WAIT_MS, MAX_DELETED_USERS, MAX_DOCUMENT_BYTES, STRAGGLER_WAIT_MS};
pub use crate::group::{CHECK_INTERVAL_MS, HAND_OVER_MS, LEASE_MS, MAX_MEMBERS};
pub use crate::net::{LOOKUP_PATIENCE, MAX_KNOWN_NAMES};
pub use data_files::MAX_KEPT_COPIES;
pub use links::{MAX_BUFFER_BYTES, MAX_INCOMING};

/// How long a problem must last before it is logged. Most pass within an election.
const PROBLEM_LOG_DELAY_MS: u64 = 1000;

pub(crate) struct GroupSide {
    machine: Group,
    links: MemberLinks,
    file: StateFile,
    loss_keeper: LossKeeper,
    plane: DataPlane,
    ports: Option<PortFeed>,
    clients: ClientFeed,
    catalog: CatalogSide,
    /// The Sentinel port that is open. It does not follow a change of `port`.
    sentinel_port: u16,
    /// Whether the machine has input that it has not acted on.
    needs_step: bool,
    next_step: Instant,
    /// When a member is due to get the writes that have been held back for it.
    next_send: Option<Instant>,
    /// Whether the process is about to end. The machine then makes no further step.
    is_closed: bool,
    /// The reply to the pending change of the members.
    change_answer: Option<Answer<Result<(), String>>>,
    /// The current problem, and when to log it.
    problem: (String, Option<u64>),
}

impl GroupSide {
    /// Whether a reply or a hand-over may be waiting for the next log batch.
    pub(super) fn awaits_writes(&self, config: &Config) -> bool {
        config.durability == Durability::Quorum || self.machine.orders().pauses_writes
    }

    /// Reads the state file, and makes the node start as a replica without a primary. The error is a message for the
    /// operator.
    pub(crate) fn open(config: &mut Config) -> Result<Option<Box<GroupSide>>, String> {
        let Some(line) = config.group.clone() else {
            if config.group_primary_port != 0 || config.group_sentinel_port > 0 {
                warn!("'group-primary-port' and 'group-sentinel-port' have no effect without a 'group' directive.");
            }
            if config.sentinel.is_none() {
                state_file::set_aside();
            }
            return Ok(None);
        };
        check_config(config)?;
        let (file, saved, committed) = StateFile::open(config, &settings(config, &line))?;
        let is_outside =
            |primary: &PrimaryAddress| saved.raft.is_none() && !line.addresses.contains(&primary.to_member());
        let configured = config.replicaof.replace(PrimaryAddress::unknown());
        config.imports_from = configured.clone().filter(is_outside);
        if configured != config.imports_from {
            info!("Group: 'replicaof' is ignored, because the group chooses the primary.");
        }
        if config.cluster_enabled {
            // Members compare this setting, from their first beacon on.
            config.databases = config.cluster_databases;
        }
        let mut machine = Group::new(settings(config, &line), saved, random_u64(), clock::lease_ms());
        let loss_keeper = LossKeeper::start(committed, machine.losses()).map_err(state_file::unusable_bounds)?;
        if machine.is_member() && !machine.addresses().iter().all(|address| line.addresses.iter().any(|a| a == address))
        {
            warn!(
                "Group: the members in {} differ from the 'group' directive, and count instead.",
                state_file::FILE_NAME
            );
        }
        Ok(Some(Box::new(GroupSide {
            catalog: CatalogSide::open(config, &mut machine)?,
            machine,
            links: MemberLinks::new(),
            file,
            loss_keeper,
            plane: DataPlane::default(),
            ports: None,
            clients: ClientFeed::default(),
            sentinel_port: config.sentinel_port_of_group().unwrap_or(0),
            needs_step: true,
            next_step: Instant::now(),
            next_send: None,
            is_closed: false,
            change_answer: None,
            problem: Default::default(),
        })))
    }

    /// Returns the group's users, with which the shards must start, in the form of `acl/list.rs`.
    pub(crate) fn users(&self) -> Option<&[u8]> {
        self.catalog.users()
    }

    /// Sets the state that the shards start with.
    pub(crate) fn prepare(&mut self, config: &Config, shared: &Shared, users: &Change) {
        self.catalog.set_first_users(config, users);
        self.ports = shared.process.group_ports.clone().map(PortFeed::new);
        shared.set_group_access(Access::default());
        if config.durability == Durability::Async {
            shared.set_committed(u64::MAX);
        }
    }

    pub(super) fn start(&self, io: &mut ShardIo) {
        self.file.watch(io);
        self.ports.iter().for_each(|ports| ports.watch(io));
        self.catalog.start(io);
    }

    pub(super) fn configure(&mut self, config: &Config) {
        self.catalog.configure(config);
        if let Some(line) = &config.group {
            self.machine.configure(Settings { sentinel_port: self.sentinel_port, ..settings(config, line) });
            self.needs_step = true;
        }
    }

    /// Lends the state machine to the cluster, which calls [`GroupSide::step_soon`] after a request.
    pub(super) fn machine(&mut self) -> &mut Group {
        &mut self.machine
    }

    /// Exchanges users and scripts with the other groups. Call it before each step of `cluster`.
    pub(super) fn share_catalog(&mut self, io: &mut ShardIo, env: &Env, cluster: &mut GroupCluster) {
        if self.catalog.share(io, &env.shared, &self.machine, cluster) {
            self.step_soon(io);
        }
    }

    pub(super) fn step_soon(&mut self, io: &mut ShardIo) {
        self.needs_step = true;
        io.tick_again();
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        (!self.is_closed).then(|| self.next_step.min(self.next_send.unwrap_or(self.next_step)))
    }

    /// Returns the number of further stream bytes that the window admits, if there is a window now.
    pub(super) fn room(&self, primary: &Primary) -> Option<u64> {
        let commits = &self.plane.commit_point.as_ref()?.commits;
        self.machine.orders().room(commits, primary.stream().offset(), primary.window_bytes())
    }

    pub(super) fn status(&self) -> GroupStatus {
        let commit_lag_ms = self.plane.commit_point.as_ref().map_or(0, |point| point.lag_ms());
        GroupStatus { commit_lag_ms, ..self.machine.status() }
    }

    /// Handles an event if it concerns the group, and returns it otherwise.
    #[inline]
    pub(super) fn on_event<'a>(&mut self, io: &mut ShardIo, event: Event<'a>) -> Option<Event<'a>> {
        if self.links.owns(&event) {
            self.needs_step |= self.links.on_event(io, &mut self.machine, event, clock::lease_ms());
        } else if event.is_readable(Token::GroupStateSaved) {
            self.file.take_result().into_iter().for_each(|result| self.machine.on_saved(result));
            self.needs_step = true;
        } else if event.is_readable(Token::CatalogSaved) {
            self.catalog.on_saved();
            self.needs_step = true;
        } else if event.is_readable(Token::HandOverRequested) {
            self.ports.iter_mut().for_each(|ports| ports.on_request(&mut self.machine));
            self.needs_step = true;
        } else {
            return Some(event);
        }
        None
    }

    pub(super) fn accept_link(&mut self, io: &mut ShardIo, env: &Env, handover: Handover) {
        self.links.accept(io, &env.config, &self.machine, handover, clock::lease_ms());
        self.needs_step = true;
    }

    pub(super) fn on_request(&mut self, io: &mut ShardIo, request: GroupRequest, answer: Answer<Result<(), String>>) {
        self.needs_step = true;
        let result = match request {
            GroupRequest::Change(change) => match self.machine.request_change(change) {
                Ok(()) => return self.change_answer = Some(answer),
                refused => refused,
            },
            GroupRequest::FailOver(Some(request)) => self.fail_over(request),
            GroupRequest::FailOver(None) => self.machine.abort_hand_over().map_err(|reason| format!("ERR {reason}")),
            GroupRequest::Form => self.machine.cut_over(),
            GroupRequest::Recover { is_forced } => self.machine.recover(is_forced),
        };
        answer.send(io, result);
    }

    pub(super) fn on_catalog_request(&mut self, io: &mut ShardIo, env: &Env, request: CatalogRequest) {
        self.catalog.on_request(io, &env.shared.scripting.registry, &self.machine, request);
        self.needs_step = true;
    }

    fn fail_over(&mut self, request: FailoverRequest) -> Result<(), String> {
        if request.force {
            return Err("ERR FAILOVER FORCE not allowed in a group, because it can lose writes.".into());
        }
        let to = request.to.map(|(host, port)| PrimaryAddress { host, port: port.try_into().unwrap_or(0) }.to_member());
        self.machine.fail_over(to.as_deref(), request.timeout_ms)
    }

    /// Handles an outside primary's request that this node take over. The error is the reply.
    pub(super) fn take_over(&mut self) -> Result<(), String> {
        self.needs_step = true;
        self.machine.cut_over()
    }

    /// Announces a shutdown. Returns whether it must wait for a hand-over, or for the clients after one.
    pub(super) fn begin_exit(&mut self, env: &Env, hands_over: bool) -> bool {
        self.needs_step = true;
        self.machine.begin_exit(hands_over);
        !self.machine.may_exit()
            || hands_over && (self.clients.is_forwarding(env) || self.clients.awaits_relayed_clients(env))
    }

    pub(super) fn cancel_exit(&mut self) {
        self.machine.cancel_exit();
    }

    pub(super) fn may_leave_for_sync(&self) -> bool {
        self.machine.may_leave_for_sync()
    }

    /// Logs a problem once it has lasted.
    fn log_problem(&mut self, problem: &str, now_ms: u64) {
        if self.problem.0 != problem {
            self.problem = (problem.to_owned(), (!problem.is_empty()).then_some(now_ms + PROBLEM_LOG_DELAY_MS));
        } else if self.problem.1.take_if(|due_ms| now_ms >= *due_ms).is_some() {
            warn!("Group: {problem}");
        }
    }
}

/// Checks that the other directives allow the node to be a member of a group.
pub(crate) fn check_config(config: &Config) -> Result<(), &'static str> {
    if config.sentinel.is_some() {
        Err("The 'group' directive is not allowed in Sentinel mode.")
    } else if config.cluster_enabled && config.durability == Durability::Async {
        Err("A group in a cluster needs 'durability quorum', or a failover could undo a move of slots.")
    } else {
        Ok(())
    }
}

fn settings(config: &Config, line: &GroupLine) -> Settings {
    Settings {
        name: line.name.clone(),
        listed: line.addresses.clone(),
        timeout_ms: config.group_timeout,
        stall_timeout_ms: config.group_stall_timeout,
        digests: digest_directives(|name| config.as_written(name)),
        min_replicas: if config.min_replicas_max_lag > 0 { config.min_replicas_to_write as usize } else { 0 },
        replicates_users: config.replicates_users(),
        is_async: config.durability == Durability::Async,
        is_in_cluster: config.cluster_enabled,
        priority: config.replica_priority.into(),
        sentinel_port: config.sentinel_port_of_group().unwrap_or(0),
        syncs_always: config.syncs_always(),
        import_from: config.imports_from.clone(),
        #[cfg(any(test, feature = "omit-rules"))]
        omitted: crate::group::Rule::from_environment(),
    }
}

impl ControlExecutor {
    /// Acknowledges or commits the tick's writes, and steps the state machine if it has input or is due.
    #[inline]
    pub(super) fn end_group_tick(&mut self, io: &mut ShardIo) {
        let Some(group) = self.group.as_deref_mut().filter(|group| !group.is_closed) else { return };
        let has_advanced =
            group.plane.advance(io, &self.env, group.machine.orders(), &self.primary.machine, &mut self.replica);
        let (orders, now) = (group.machine.orders(), Instant::now());
        let paces = !orders.voters.is_empty() && !orders.pauses_writes;
        group.next_send = if paces { self.primary.machine.pace_members(&orders.voters, now) } else { None };
        if group.needs_step || has_advanced && !group.machine.is_steady() || now >= group.next_step {
            self.step_group(io);
        }
        let Some(group) = self.group.as_deref() else { return };
        let state = group.plane.commit_point.as_ref().map(|point| (&group.machine.orders().voters[..], &point.commits));
        let now_ms = self.primary.now_ms();
        self.primary.machine.set_majority(state, now_ms);
    }

    fn step_group(&mut self, io: &mut ShardIo) {
        let (data, now_ms) = (self.group_data(), clock::lease_ms());
        let Some(group) = self.group.as_deref_mut() else { return };
        let GroupSide { machine, links, file, plane, .. } = group;
        links.maintain(io, &self.env.config, machine, now_ms);
        machine.step(data, now_ms);
        self.group_cluster.iter_mut().for_each(|cluster| cluster.needs_step = true);
        group.loss_keeper.step(&self.env.config, &mut self.files, machine.losses(), now_ms);
        let orders = machine.orders();
        plane.update_shards(io, &self.env, orders);
        let status = machine.status();
        group.clients.publish(io, &self.env, orders, &status, self.shutdown.is_pending());
        plane.update_pause(io, &mut self.barriers, orders);
        if group.catalog.step(io, &self.env.shared.scripting.registry, machine, links, now_ms) {
            plane.update_role(io, orders, machine.id(), &mut self.primary.machine, &mut self.replica);
        }
        // New orders may allow an acknowledgement that was waiting, and there may be no further event.
        group.needs_step =
            plane.advance(io, &self.env, orders, &self.primary.machine, &mut self.replica) && !orders.pauses_writes;
        // A ping that no member receives would be an uncommitted tail, and cost a repair after the failover.
        self.primary.machine.is_paused = orders.pauses_writes || orders.lease_until_ms <= now_ms;
        group.needs_step |= machine.set_saved_users(group.catalog.saved_users());
        machine.take_messages().iter().for_each(|(address, message)| links.send(io, address, message));
        machine.take_save().inspect(|saved| file.write(saved));
        if let Some(addresses) = machine.take_check() {
            order_all(io, || Order::Pulse);
            links.probe(io, &self.env.config, addresses);
        }
        if let Some(ports) = &mut group.ports {
            ports.publish(status, now_ms);
        }
        let wait_ms = if group.needs_step { 0 } else { machine.deadline_ms().saturating_sub(now_ms).max(1) };
        group.next_step = Instant::now() + Duration::from_millis(wait_ms);
        if let Some(outcome) = machine.take_change_outcome()
            && let Some(answer) = group.change_answer.take()
        {
            answer.send(io, outcome);
        }
        if self.shutdown.is_pending()
            && machine.may_exit()
            && !(group.clients.is_forwarding(&self.env)
                && self.shutdown.lingers_for(self.env.shared.unfinished_client_count()))
            && !(group.clients.awaits_relayed_clients(&self.env) && self.shutdown.may_linger())
            && self.group_cluster.as_mut().is_none_or(|cluster| cluster.may_exit(now_ms))
            && self.shutdown.end_hand_over()
        {
            self.stop_writers(io);
        }
    }

    /// Runs the group's periodic work, ten times per second.
    pub(super) fn on_group_timer(&mut self, io: &mut ShardIo) {
        let Some(group) = self.group.as_deref_mut() else { return };
        let (status, now_ms) = (group.status(), clock::lease_ms());
        group.log_problem(&status.problem, now_ms);
        let scripts = &self.env.shared.scripting.long;
        if (scripts.is_any_blocking() || scripts.busy_kind().is_some())
            && group.machine.is_deposed()
            && !self.roles.is_replica(&self.replica)
        {
            // Neither a replica nor a client may see the writes of half a script.
            let primary_ms = self.primary.now_ms();
            self.primary.machine.fence(primary_ms);
            group.machine.expect_tail();
            group.needs_step = true;
            order_all(io, || Order::EndDeposedScripts);
        }
        if let Some(own) = status.members.iter().find(|member| member.address == status.address) {
            let primary_ms = self.primary.now_ms();
            self.primary.machine.reserve_for_members(own, &status.members, primary_ms);
        }
        let offset = self.primary.machine.stream().offset();
        let primary = status.members.iter().find(|member| member.is_primary && member.is_up);
        let is_behind = primary.is_some_and(|primary| primary.offset > offset || !self.replica.is_streaming());
        if group.plane.has_stalled(&self.replica, offset, is_behind, status.timeout_ms, now_ms) {
            self.drive_link(io, LinkEvent::Ended(Some("no progress")));
        }
    }

    /// Continues after the role change that the group has ordered.
    pub(super) fn on_group_role_changed(&mut self) {
        if let Some(group) = &mut self.group {
            self.primary.machine.is_fenced = false;
            group.plane.on_role_changed(&self.primary.machine);
            group.needs_step = true;
        }
    }

    /// Ends all acknowledgements, and records what the data files must hold for this member to count after a restart.
    /// Then closes the member's ports.
    pub(super) fn close_group(&mut self) {
        let data = self.group_data();
        let Some(group) = self.group.as_deref_mut().filter(|group| !group.is_closed) else { return };
        group.is_closed = true;
        if let Err(error) = group.file.close(&group.machine.close(data)) {
            warn!(
                "Group: {} cannot be written: {error}. After a restart this member must catch up first.",
                state_file::FILE_NAME
            );
        }
        group.catalog.close();
        if let Some(ports) = &group.ports {
            ports.close();
        }
    }
}
