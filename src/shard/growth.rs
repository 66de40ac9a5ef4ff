//! Shards that are added while the node serves (`CONFIG SET shards`).
//!
//! The main thread starts their executors, which then wait. They join while the node stands still as for a move of slots, and no call is under way:
//! first the replication executor takes its links to them, then every shard. They have no slots until the balancer gives them some.
//!
//! Invariants
//! - a new shard has all that is the same on every core: what was sent to all before it joined is in its [`NodeState`], and what is sent later waits in
//!   its mailboxes until it has taken that. An order of the replication executor may be in both, so each must bear being repeated
//! - what a shard has announced of its own clients it announces to the new ones when it takes its links
//! - executors that never join end when their [`Newcomers`] are dropped

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, TryRecvError};

use super::control::Control;
use super::fanout::{ask, ask_replication};
use super::limits::THREAD_POLL;
use super::role::Role;
use super::{Hold, Message, Notice, Shard, ShardIo};
use crate::acl;
use crate::base::random::random_u64;
use crate::config::{Config, PrimaryAddress};
use crate::observe::hotkeys::HotKeys;
use crate::pubsub::{Change, Kind};
use crate::runtime::{Core, Executors, Links, Members};
use crate::slots::{SlotMap, SlotSet, Topology};
use crate::tracking::Mode;

const ENDING: &str = "the server is shutting down";

/// What the main thread is asked for.
pub enum Request {
    /// To start the shards that this configuration has beyond the members, if any. The error is for the operator.
    Start { config: Arc<Config>, members: Members<Message>, reply: mpsc::Sender<Result<Option<Newcomers>, String>> },
    /// To wait for these, too, when the process ends.
    Joined(Executors),
    /// To wait for all executors to end.
    End,
}

/// Executors that run, and wait to join the node.
pub struct Newcomers {
    pub executors: Executors,
    /// The links to them, for the replication executor and for each shard.
    pub replication_links: Links<Message>,
    pub shard_links: Vec<Links<Message>>,
    /// Where each of them waits.
    pub admissions: Vec<mpsc::Sender<NodeState>>,
    /// Where the replication executor is to run from then on, if executors are pinned.
    pub replication_cpus: Option<Vec<usize>>,
}

impl Newcomers {
    /// How many shards the node has with them.
    pub(super) fn shards(&self) -> usize {
        self.shard_links.len() + self.admissions.len()
    }
}

/// What is the same on every core, but for what is only there while something is under way.
pub struct NodeState {
    config: Arc<Config>,
    slots: SlotMap,
    users: acl::Change,
    role: Role,
    primary: Option<PrimaryAddress>,
    logs_for_stream: bool,
    logs_for_export: bool,
    aborted_snapshot: Option<u64>,
    /// The one hold that can begin while all keys are locked.
    is_shutting_down: bool,
    topology: Arc<Topology>,
    importing: Option<SlotSet>,
    hot_keys: Option<HotKeys>,
    scripts_may_debug: bool,
    leaves_expired: bool,
}

/// Has the shards started that a configuration adds, if any.
pub(super) async fn start(core: &Core<Shard>, config: &Config) -> Result<Option<Newcomers>, String> {
    let (reply, started) = mpsc::channel();
    let config = Arc::new(config.clone());
    core.with(|shard, io| shard.shared.starter.send(Request::Start { config, members: io.members(), reply }))
        .map_err(|_| ENDING)?;
    loop {
        match started.try_recv() {
            Ok(result) => return result,
            Err(TryRecvError::Empty) => core.tasks.sleep(THREAD_POLL).await,
            Err(TryRecvError::Disconnected) => return Err(ENDING.into()),
        }
    }
}

/// On the first shard, while the node stands still: those that wait become its shards.
pub(super) async fn admit(core: &Rc<Core<Shard>>) {
    let Some(newcomers) = core.with(|shard, _| shard.newcomers.take()) else { return };
    let slots = core.with(|shard, _| shard.slots.with_cores(newcomers.shards()));
    let Newcomers { executors, replication_links: links, shard_links, admissions, replication_cpus: cpus } = newcomers;
    // Its answer comes behind all orders that it has given to the old shards only.
    ask_replication(core, |answer| Control::AddShards { links, slots: slots.copy(), cpus, answer }).await;
    // They would not be told to stop.
    if core.with(|shard, _| shard.shared.stopping.load(Ordering::SeqCst)) {
        return;
    }
    let link = |(id, links)| {
        let slots = slots.copy();
        ask(core, id, move |shard, io| shard.add_shards(io, links, slots))
    };
    // This shard takes its links at once, and nothing runs between that and the copy of its state.
    let linked: Vec<_> = shard_links.into_iter().enumerate().map(link).collect();
    core.with(|shard, _| {
        // Their receivers wait for this, and the main thread's lives as long as this executor.
        admissions.iter().for_each(|admission| drop(admission.send(shard.node_state())));
        drop(shard.shared.starter.send(Request::Joined(executors)));
    });
    for linked in linked {
        linked.await;
    }
}

/// On a new shard, before its first tick: blocks until it is admitted, and starts its tasks. False if it never will be.
pub fn join(core: &Rc<Core<Shard>>, admission: &mpsc::Receiver<NodeState>) -> bool {
    let Ok(state) = admission.recv() else { return false };
    super::start(core);
    core.with(|shard, io| shard.take_node_state(io, state));
    true
}

impl Shard {
    fn add_shards(&mut self, io: &mut ShardIo, links: Links<Message>, slots: SlotMap) {
        let new = self.shards()..slots.cores();
        io.add_links(links);
        self.slots = slots;
        self.fit_to_shards();
        self.announce_monitors(io);
        for kind in Kind::ALL {
            let names: Arc<[_]> = self.pubsub.registry.all_subscriptions(kind).cloned().collect();
            let notice = || Notice::Subscriptions { kind, names: names.clone(), change: Change::Joined };
            new.clone().for_each(|shard| self.notify(io, shard, notice()));
        }
        for client in self.clients.iter().map(|connection| &connection.client) {
            let Some(settings) = client.tracking.as_deref().filter(|settings| settings.mode == Mode::Broadcast) else {
                continue;
            };
            let notice = || Message::Notice(Box::new(Notice::TracksPrefixes(client.socket, settings.clone())));
            new.clone().for_each(|shard| io.post(shard, notice()));
        }
    }

    fn node_state(&self) -> NodeState {
        NodeState {
            config: self.config.clone(),
            slots: self.slots.copy(),
            users: acl::Change { set: self.access.users.iter().cloned().collect(), removed: Vec::new() },
            role: self.role(),
            primary: self.replication.primary.clone(),
            logs_for_stream: self.data.logs_for_stream,
            logs_for_export: self.data.logs_for_export,
            aborted_snapshot: self.data.snapshots.aborted,
            is_shutting_down: self.pauses.is_held_for(Hold::Shutdown),
            topology: self.cluster.topology().clone(),
            importing: self.data.importing.slots.clone(),
            hot_keys: self.metrics.hot_keys().map(|hot_keys| hot_keys.for_another_core(random_u64())),
            scripts_may_debug: self.scripts.may_debug,
            leaves_expired: self.data.upkeep.leaves_expired,
        }
    }

    fn take_node_state(&mut self, io: &mut ShardIo, state: NodeState) {
        self.slots = state.slots;
        self.set_config(state.config);
        self.change_users(io, &state.users, None);
        self.replication.primary = state.primary;
        self.data.turn_log(state.logs_for_stream);
        self.data.log_for_export(state.logs_for_export);
        self.data.snapshots.aborted = state.aborted_snapshot;
        self.data.importing.slots = state.importing;
        self.data.upkeep.leaves_expired = state.leaves_expired;
        self.scripts.may_debug = state.scripts_may_debug;
        self.metrics.set_hot_keys(state.hot_keys);
        self.take_topology(io, state.topology);
        self.set_role(state.role);
        self.hold_writes(Hold::Shutdown, state.is_shutting_down);
    }
}
