//! Redis Cluster: the node table, the bus protocol and failover, as a state machine without sockets, files or a clock.
//! `control/cluster/mod.rs` drives it. This file applies the `cluster-announce-*` directives.
//!
//! [`Cluster`] takes events with the current time, and returns actions and its next deadline (`interface.rs`).
//! `README.md` describes the protocol.
//!
//! Invariants
//! - An election has at most one winner per epoch: a voter votes once per epoch, and saves the vote before sending it.
//! - On every node, the slot claim with the greater configuration epoch wins.
//! - A primary stops serving when a majority of the voters has been silent for the node timeout, and immediately after
//!   a stall of its own.
//! - A planned failover and the hand-over of a slot migration never overlap on one node.
//! - Each step is triggered by the event that enables it, not by polling.
//! - Between Basalt nodes, the cost of a heartbeat without changes is independent of the number of nodes and slots.

mod bus;
mod commands;
mod election;
mod failure;
mod fresh_claims;
mod gossip;
pub(crate) mod groups;
mod handover;
mod interface;
mod limits;
mod membership;
pub(crate) mod migration;
mod node;
mod nodes_conf;
mod ownership;

mod receive;
#[cfg(any(test, fuzzing))]
pub(crate) mod simulator;
mod slot_commands;
mod table;
mod views;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use tracing::info;

use crate::config::{Config, PrimaryAddress, Secret};
use crate::types::rng::Rng;
pub(crate) use interface::*;
use node::{Node, NodeId, OpenSlots, Profile, Role};
use table::{Key, MYSELF, Table};
use wire::Address;

/// The interval of periodic work: one gossip heartbeat, blacklist expiry and replica migration.
const ROUND_MS: u64 = 1000;
/// How long a restarted primary waits before serving, to learn whether it has been replaced.
const START_DELAY_MS: u64 = 2000;
/// The effective minimum of `cluster-node-timeout`. It matches Redis, which checks for silent nodes every 100 ms.
const MIN_NODE_TIMEOUT_MS: u64 = 100;
/// The effective maximum of `cluster-node-timeout`, about 24 days. Deadlines are multiples of the node timeout, and
/// must not overflow.
const MAX_NODE_TIMEOUT_MS: u64 = i32::MAX as u64;

/// Returns the effective node timeout.
pub(crate) fn node_timeout_ms(config: &Config) -> u64 {
    config.cluster_node_timeout.clamp(MIN_NODE_TIMEOUT_MS, MAX_NODE_TIMEOUT_MS)
}

/// Whether the node still has its data after SIGTERM and a restart.
fn keeps_data_on_sigterm(config: &Config) -> bool {
    let words = &config.shutdown_on_sigterm;
    config.appendonly || words.has("save") || !(words.has("nosave") || config.save.0.is_empty())
}

pub(crate) struct Cluster {
    config: Config,
    table: Table,
    current_epoch: u64,
    /// The slots that are being migrated or imported key by key. On a replica, these are the slots of its primary.
    open_slots: OpenSlots,
    fresh_imports: Vec<fresh_claims::FreshImport>,
    /// Events that abort migrations and have not been taken by the driver. At most two per node.
    interruptions: BTreeSet<Interruption>,
    /// The secret of DEBUG ASSUME-INTERNAL-SECRET, for the nodes that announce none.
    assumed_secret: Option<Secret>,
    /// The driver's fields for CLUSTER INFO.
    migration_fields: Vec<(&'static str, u64)>,
    /// The blacklist: nodes that gossip must not add again, each with its expiry time.
    forgotten: BTreeMap<NodeId, u64>,
    bus: bus::Bus,
    state: failure::State,
    voter: election::Voter,
    election: Option<election::Election>,
    handover: handover::Handover,
    /// The orphaned primary (one without working replicas) that this replica may migrate to, and when it was first seen
    /// in that state.
    orphan: Option<(NodeId, u64)>,
    replication: ReplicationState,
    has_busy_script: bool,
    /// Whether this node must sync from its primary even if that primary is empty. See [`Cluster::has_chosen_primary`].
    has_chosen_primary: bool,
    /// This node's values for the [`wire::Mark`] in its messages: a random ID of this process, and a counter of state
    /// changes.
    incarnation: u32,
    revision: u32,
    pending_pushes: PendingPushes,
    clock: Clock,
    rng: Rng,
    is_unsaved: bool,
    has_topology_changed: bool,
    actions: Vec<Action>,
}

/// Changes to push to peers at the end of the current event.
#[derive(Default)]
struct PendingPushes {
    /// `for_all` is set if this node has changed in a way that all nodes must learn, and `for_replicas` if only its
    /// replicas must.
    for_all: bool,
    for_replicas: bool,
    /// Nodes that have joined the cluster through this node.
    joined: Vec<Key>,
    /// Nodes that this node has started or stopped suspecting.
    health: BTreeSet<Key>,
}

struct Clock {
    now_ms: u64,
    started_ms: u64,
    round_ms: u64,
    /// The earliest deadline other than the per-node timers.
    wake_ms: u64,
}

impl Clock {
    /// Returns whether `at_ms` has been reached. If not, schedules a wake-up for that time.
    fn is_due(&mut self, at_ms: u64) -> bool {
        if at_ms > self.now_ms {
            self.wake_ms = self.wake_ms.min(at_ms);
        }
        at_ms <= self.now_ms
    }
}

impl Cluster {
    /// Creates the state machine from `saved`, the text of nodes.conf, or explains why that text is invalid. `seed`
    /// must be random, because a new node's ID is derived from it.
    pub(crate) fn new(config: &Config, saved: Option<&str>, seed: u64, now_ms: u64) -> Result<Cluster, String> {
        let mut rng = Rng::new(seed);
        let mut myself = Node::new(NodeId::random(&mut rng), Role::Primary, Address::default(), now_ms);
        myself.shard = NodeId::random(&mut rng);
        let mut cluster = Cluster {
            config: config.clone(),
            table: Table::new(myself),
            current_epoch: 0,
            open_slots: OpenSlots::new(),
            fresh_imports: Vec::new(),
            interruptions: BTreeSet::new(),
            assumed_secret: None,
            migration_fields: Vec::new(),
            forgotten: BTreeMap::new(),
            bus: bus::Bus::default(),
            state: failure::State::default(),
            voter: election::Voter::default(),
            election: None,
            handover: handover::Handover::default(),
            orphan: None,
            replication: ReplicationState::default(),
            has_busy_script: false,
            has_chosen_primary: false,
            incarnation: rng.next_u64() as u32,
            revision: 0,
            pending_pushes: PendingPushes::default(),
            clock: Clock { now_ms, started_ms: now_ms, round_ms: now_ms + ROUND_MS, wake_ms: now_ms },
            rng,
            is_unsaved: true,
            has_topology_changed: true,
            actions: Vec::new(),
        };
        if let Some(text) = saved.filter(|text| !text.trim().is_empty()) {
            cluster.load(text)?;
            info!("Node configuration loaded, I'm {}", cluster.myself().id);
        } else {
            info!("No cluster configuration found, I'm {}", cluster.myself().id);
        }
        if cluster.table.len() > 1 && cluster.myself().is_voter() {
            cluster.state.serves_from_ms = now_ms + START_DELAY_MS;
        }
        cluster.configure(config, now_ms);
        Ok(cluster)
    }

    pub(crate) fn configure(&mut self, config: &Config, now_ms: u64) {
        self.advance_clock(now_ms);
        let announced_or = |announced, port| if announced != 0 { announced } else { port };
        let plain = announced_or(config.cluster_announce_port, config.port);
        let tls = announced_or(config.cluster_announce_tls_port, config.tls_port);
        let (port, second_port) = if config.tls_cluster { (tls, plain) } else { (plain, tls) };
        let bus_port = announced_or(config.cluster_announce_bus_port, config.bus_port().unwrap_or(0));
        let myself = &mut self.table[MYSELF];
        let is_learned = config.cluster_announce_ip.is_empty() && self.config.cluster_announce_ip.is_empty();
        let ip = if is_learned { &myself.address.ip } else { &config.cluster_announce_ip }.clone();
        let address = Address { ip, port, second_port, bus_port };
        let profile = Profile {
            cores: myself.profile().cores.clone(),
            is_volatile: !keeps_data_on_sigterm(config),
            ..Profile::announced(config)
        };
        let no_failover = config.cluster_replica_no_failover;
        if myself.set_profile(&profile) || myself.address != address || myself.no_failover != no_failover {
            (myself.address, myself.no_failover) = (address, no_failover);
            self.announce();
        }
        self.config = config.clone();
        self.state.is_current = false;
        self.table.peers().into_iter().for_each(|key| self.schedule(key));
        self.advance_all();
    }

    pub(crate) fn handle(&mut self, event: Event<'_>, now_ms: u64) {
        self.advance_clock(now_ms);
        match event {
            Event::Woken => self.on_timer(),
            Event::Connected { link, own_ip, peer_ip } => self.on_connected(link, own_ip, peer_ip),
            Event::Received { link, bytes } => self.on_received(link, bytes),
            Event::Lost { link, reason } => self.on_link_lost(link, reason),
            Event::Saved(true) => self.send_saved_vote(),
            Event::Saved(false) => {}
            Event::Replication(state) => {
                // Notify all nodes when this replica gains or loses its data, because CLUSTER SLOTS lists a replica
                // only when it has data.
                self.pending_pushes.for_all |=
                    self.myself().is_replica() && (state.offset == 0) != (self.myself().offset == 0);
                self.table[MYSELF].offset = state.offset;
                self.replication = state;
            }
            Event::BusyScript(is_busy) => self.has_busy_script = is_busy,
            Event::WritesPaused { offset } => self.on_writes_paused(offset),
            Event::Publish(publication) => self.publish(&publication),
            Event::Cores(cores) => {
                let profile = Profile { cores, ..self.myself().profile().clone() };
                if self.table[MYSELF].set_profile(&profile) {
                    self.pending_pushes.for_all = true;
                    self.record_transient_change();
                }
            }
            Event::Loaded(slots) => {
                // The bus starts only after the data set is loaded, so restart the delay before this primary serves.
                if self.state.serves_from_ms != 0 {
                    self.stop_serving_for(START_DELAY_MS);
                }
                self.reconcile_with_data(slots);
            }
            Event::ClaimSlots(slots) => self.claim_import(slots),
            Event::Exporting(slots) => self.forget_imports(slots),
            Event::Reclaimed { slots, target } => self.defend_reclaim(slots, target),
            Event::Drained => self.on_drained(),
            Event::Leave => self.begin_shutdown_handover(),
            Event::Stay => self.cancel_shutdown_handover(),
        }
        self.advance_all();
    }

    /// Sets the current time. A primary that was suspended for about the node timeout stops serving briefly, because it
    /// may have been replaced.
    fn advance_clock(&mut self, now_ms: u64) {
        let late_ms = now_ms.saturating_sub(self.wakes_at().max(self.now()));
        self.clock.now_ms = now_ms;
        let has_heir = || self.table.members().any(|(key, node)| key != MYSELF && node.shard == self.myself().shard);
        if late_ms > self.node_timeout() / 4 * 3 && self.myself().is_voter() && has_heir() {
            info!("This node did not run for {late_ms} ms: checking whether it has been replaced");
            self.stop_serving_for(START_DELAY_MS.min(self.node_timeout()));
        }
    }

    fn on_timer(&mut self) {
        self.run_timers();
        if self.clock.round_ms <= self.now() {
            self.clock.round_ms = self.now() + ROUND_MS;
            self.forgotten.retain(|_, until_ms| *until_ms > self.clock.now_ms);
            self.close_silent_links();
            self.gossip_round();
            self.migrate_to_orphan();
        }
    }

    /// Takes all steps that an event or a command has enabled. Each step registers its next deadline again.
    fn advance_all(&mut self) {
        self.clock.wake_ms = self.clock.round_ms;
        self.advance_handover();
        self.advance_election();
        self.update_state();
        self.send_pending_pushes();
        self.advance_shutdown_handover();
    }

    /// Returns the time at which the driver must send [`Event::Woken`].
    pub(crate) fn wakes_at(&self) -> u64 {
        self.clock.wake_ms.min(self.bus.next_timer_ms())
    }

    pub(crate) fn take_actions(&mut self) -> Vec<Action> {
        take(&mut self.actions)
    }

    /// Whether [`Cluster::nodes_conf`] must be saved. The driver replies with [`Event::Saved`].
    pub(crate) fn take_unsaved(&mut self) -> bool {
        take(&mut self.is_unsaved)
    }

    /// Whether [`Cluster::topology`] or [`Cluster::primary_address`] may have changed.
    pub(crate) fn take_topology_changed(&mut self) -> bool {
        take(&mut self.has_topology_changed)
    }

    /// Returns the address to replicate from, if this node is a replica.
    pub(crate) fn primary_address(&self) -> Option<PrimaryAddress> {
        self.primary_endpoint().map(|(host, port)| PrimaryAddress { host: host.to_owned(), port })
    }

    /// Returns whether `address` equals [`Self::primary_address`], without allocating.
    pub(crate) fn has_primary_at(&self, address: Option<&PrimaryAddress>) -> bool {
        self.primary_endpoint() == address.map(|address| (address.host.as_str(), address.port))
    }

    /// Whether this node must sync from its primary even if that primary is empty. That is the case after it has
    /// changed its role or its primary, or after CLUSTER REPLICATE has named the primary again. A new address of the
    /// same primary does not count, nor does a manual failover in which this node steps down.
    pub(crate) fn has_chosen_primary(&self) -> bool {
        self.has_chosen_primary
    }

    /// Returns and resets [`Self::has_chosen_primary`]. Called once replication follows the chosen primary.
    pub(crate) fn take_chosen_primary(&mut self) -> bool {
        self.replication.is_primary_empty &= !self.has_chosen_primary;
        take(&mut self.has_chosen_primary)
    }

    fn primary_endpoint(&self) -> Option<(&str, u16)> {
        let primary = &self.table[self.myself().primary()?];
        Some((&primary.address.ip, self.views().reachable_port(primary, self.config.tls_replication)))
    }

    pub(crate) fn set_migration_fields(&mut self, fields: Vec<(&'static str, u64)>) {
        self.migration_fields = fields;
    }

    /// Whether to log `CLUSTER SYNCSLOTS CONF ASM-TASK`: a replica is Redis 8, and none is Valkey or an older Redis.
    pub(crate) fn replicas_take_task_notes(&self) -> bool {
        let replicas = || self.myself().replicas.iter().map(|key| &self.table[*key]);
        replicas().any(|node| node.secret.is_some())
            && replicas().all(|node| node.secret.is_some() || node.mark.is_some())
    }

    pub(crate) fn reset_stats(&mut self) {
        self.bus.stats = bus::Stats::default();
    }

    fn myself(&self) -> &Node {
        &self.table[MYSELF]
    }

    fn now(&self) -> u64 {
        self.clock.now_ms
    }

    fn node_timeout(&self) -> u64 {
        node_timeout_ms(&self.config)
    }

    /// Records a change that is not stored in nodes.conf.
    fn record_transient_change(&mut self) {
        self.revision = self.revision.wrapping_add(1);
        self.has_topology_changed = true;
        self.state.is_current = false;
    }

    /// Records a change that must be saved to nodes.conf.
    fn record_persistent_change(&mut self) {
        self.is_unsaved = true;
        self.record_transient_change();
    }

    /// Records a change that must be saved and pushed to all peers immediately.
    fn announce(&mut self) {
        self.pending_pushes.for_all = true;
        self.record_persistent_change();
    }
}
