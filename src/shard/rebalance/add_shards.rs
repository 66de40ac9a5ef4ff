//! Adds shards to a running node (`CONFIG SET shards`).
//!
//! The main thread starts the new executors, which then wait. They join while the node is quiesced as for a slot move,
//! with no call in progress. The control executor links to them first, then every shard. They are
//! [dormant](super::dormancy) until the balancer needs them.
//!
//! Invariants
//! - A new shard has all node-wide state. Anything broadcast before it joined is in its [`NodeState`], and later
//!   messages wait in its mailboxes until it has applied that. An order from the control executor may be in both, so
//!   orders must be idempotent.
//! - When a shard links to the new shards, it announces its monitors to them.
//! - Executors that never join exit when their [`PendingShards`] value is dropped.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, TryRecvError};

use super::dormancy::revive;
use crate::acl;
use crate::base::random::random_u64;
use crate::config::{Config, PrimaryAddress};
use crate::observe::hotkeys::HotKeys;
use crate::runtime::{Core, Executors, Links, Members};
use crate::shard::control::ControlRequest;
use crate::shard::limits::THREAD_POLL;
use crate::shard::mesh::tasks::{ask, ask_control};
use crate::shard::role::Role;
use crate::shard::{Message, Shard, ShardIo, WritePauseReason, data};
use crate::slots::{SlotMap, Topology};

const SHUTTING_DOWN_MESSAGE: &str = "the server is shutting down";

/// A request to the main thread.
pub(crate) enum Request {
    /// Start the shards that this configuration adds to `members`, if any. The error text is meant for the operator.
    Start { config: Arc<Config>, members: Members<Message>, reply: mpsc::Sender<Result<Option<PendingShards>, String>> },
    /// Adds these executors to those that the main thread waits for when the process exits.
    Joined(Executors),
    /// Wait for all executors to exit.
    End,
}

/// Running executors that wait to join the node.
pub(crate) struct PendingShards {
    pub executors: Executors,
    /// The control executor's links to the new shards. `shard_links` has those of each existing shard.
    pub control_links: Links<Message>,
    pub shard_links: Vec<Links<Message>>,
    /// The channel on which each new shard waits for its initial state.
    pub admissions: Vec<mpsc::Sender<NodeState>>,
    /// The CPUs for the control executor once the new shards have joined, if executors are pinned.
    pub control_cpus: Option<Vec<usize>>,
}

impl PendingShards {
    /// Returns the node's shard count including the new shards.
    pub(in crate::shard) fn shards(&self) -> usize {
        self.shard_links.len() + self.admissions.len()
    }
}

/// The state that is identical on every shard, excluding the transient state of operations in progress.
pub(crate) struct NodeState {
    config: Arc<Config>,
    slots: SlotMap,
    live: Vec<usize>,
    users: acl::Change,
    role: Role,
    primary: Option<PrimaryAddress>,
    data: data::Settings,
    /// Whether writes are paused for shutdown. No other write pause can begin while all keys are locked, so no other
    /// needs copying.
    is_shutting_down: bool,
    topology: Arc<Topology>,
    hot_keys: Option<HotKeys>,
    scripts_may_debug: bool,
}

/// Asks the main thread to start the shards that a configuration adds, if any.
pub(in crate::shard) async fn start(core: &Core<Shard>, config: &Config) -> Result<Option<PendingShards>, String> {
    let (reply, started) = mpsc::channel();
    let config = Arc::new(config.clone());
    core.with(|shard, io| {
        shard.env.shared.process.starter.send(Request::Start { config, members: io.members(), reply })
    })
    .map_err(|_| SHUTTING_DOWN_MESSAGE)?;
    loop {
        match started.try_recv() {
            Ok(result) => return result,
            Err(TryRecvError::Empty) => core.tasks.sleep(THREAD_POLL).await,
            Err(TryRecvError::Disconnected) => return Err(SHUTTING_DOWN_MESSAGE.into()),
        }
    }
}

/// Adds the pending shards to the node. Runs on the first shard while the node is quiesced.
pub(in crate::shard) async fn admit(core: &Rc<Core<Shard>>) {
    let Some(pending) = core.with(|shard, _| shard.coordinator.take_pending_shards()) else { return };
    let slots = core.with(|shard, _| shard.env.slots.with_shard_count(pending.shards()));
    let PendingShards { executors, control_links: links, shard_links, admissions, control_cpus: cpus } = pending;
    // Awaiting this answer also ensures that this shard has received every order that the control executor sent before
    // it knew the new shards.
    ask_control(core, |answer| ControlRequest::AddShards { links, slots: slots.copy(), cpus, answer }).await;
    // Do not admit shards during a shutdown, because they would miss the order to stop.
    if core.with(|shard, _| shard.env.shared.process.stopping.load(Ordering::SeqCst)) {
        return;
    }
    let link = |(id, links)| {
        let slots = slots.copy();
        ask(core, id, move |shard, io| shard.add_shards(io, links, slots))
    };
    // `ask` runs at once for the current shard. It therefore links to the new shards here, and nothing runs between
    // that and the copy of its state below.
    let linked: Vec<_> = shard_links.into_iter().enumerate().map(link).collect();
    core.with(|shard, _| {
        // These sends cannot fail: the new shards are waiting, and the main thread's receiver outlives this executor.
        admissions.iter().for_each(|admission| drop(admission.send(shard.node_state())));
        drop(shard.env.shared.process.starter.send(Request::Joined(executors)));
    });
    for linked in linked {
        linked.await;
    }
    if core.with(|shard, _| shard.env.config.core_endpoints) {
        revive(core, slots.shard_count()).await;
    }
}

/// Blocks a new shard's thread until the shard is admitted to the node, then starts its tasks. Runs before its first
/// tick. Returns false if it will never be admitted.
pub(crate) fn join(core: &Rc<Core<Shard>>, admission: &mpsc::Receiver<NodeState>) -> bool {
    let Ok(state) = admission.recv() else { return false };
    crate::shard::start(core);
    core.with(|shard, io| shard.apply_node_state(io, state));
    true
}

impl Shard {
    fn add_shards(&mut self, io: &mut ShardIo, links: Links<Message>, slots: SlotMap) {
        io.add_links(links);
        self.env.slots = slots;
        self.resize_per_shard_state();
        self.announce_monitors(io);
    }

    fn node_state(&self) -> NodeState {
        NodeState {
            config: self.env.config.clone(),
            slots: self.env.slots.copy(),
            live: self.env.live.to_vec(),
            users: acl::Change { set: self.access.users.iter().cloned().collect(), removed: Vec::new() },
            role: self.env.role,
            primary: self.replication.primary.clone(),
            data: self.data.settings(),
            is_shutting_down: self.pauses.is_held_for(WritePauseReason::Shutdown),
            topology: self.cluster.topology().clone(),
            hot_keys: self.metrics.hot_keys().map(|hot_keys| hot_keys.for_another_shard(random_u64())),
            scripts_may_debug: self.scripts.may_debug,
        }
    }

    fn apply_node_state(&mut self, io: &mut ShardIo, state: NodeState) {
        self.env.slots = state.slots;
        self.env.live = state.live.into();
        self.set_config(state.config);
        self.change_users(io, &state.users, None);
        self.replication.primary = state.primary;
        self.data.apply_settings(state.data);
        self.scripts.may_debug = state.scripts_may_debug;
        self.metrics.set_hot_keys(state.hot_keys);
        self.take_topology(io, state.topology);
        self.set_role(state.role);
        self.hold_writes(WritePauseReason::Shutdown, state.is_shutting_down);
    }
}
