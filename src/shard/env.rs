//! The facts that every part of a shard reads: identity, configuration, command table, slot map, role and time.

use std::rc::{Rc, Weak};
use std::sync::Arc;

use super::mesh::slow_shards::SlowShards;
use super::role::{Loading, Role};
use super::{Shard, Shared};
use crate::acl;
use crate::base::clock::Now;
use crate::commands::lookup::{CommandId, Commands};
use crate::config::Config;
use crate::resp::Args;
use crate::runtime::task::Tasks;
use crate::runtime::{Core, ExecutorId};
use crate::session::Routing;
use crate::slots::SlotMap;

/// A shard's view of the node. It changes between commands. [`Shard`] lends it to its parts, which only read it.
pub(crate) struct Env {
    pub id: ExecutorId,
    pub shared: Arc<Shared>,
    pub config: Arc<Config>,
    pub commands: Arc<Commands>,
    /// This shard's copy of the map from slots to shards.
    pub slots: SlotMap,
    /// The shards that may have slots or clients, in ascending order. The others are
    /// [dormant](super::rebalance::dormancy).
    pub live: Arc<[usize]>,
    pub role: Role,
    pub loading: Loading,
    /// The start of the tick. The Unix time also follows [other shards](super::node_clock), and is frozen at the start
    /// of a script or a bundle while that runs.
    pub now: Now,
    pub(super) slow: SlowShards,
    pub(super) core: Weak<Core<Shard>>,
}

impl Env {
    /// Returns whether `import-mode` is in effect, which it is only on a primary.
    pub(crate) fn is_in_import_mode(&self) -> bool {
        self.config.import_mode && !self.role.is_replica()
    }

    /// Returns whether a client with these flags sees expired keys.
    pub(crate) fn shows_expired_to(&self, client: Routing) -> bool {
        client.has(Routing::IMPORT_SOURCE) && self.is_in_import_mode()
    }

    /// Returns the time at which a key must be unexpired to be listed for a client with these flags.
    pub(crate) fn listing_ms(&self, client: Routing) -> u64 {
        if self.shows_expired_to(client) { 0 } else { self.now.unix_ms }
    }

    /// Returns the environment of a primary that is not yet installed on an executor.
    pub(crate) fn new(
        id: ExecutorId,
        slots: SlotMap,
        shared: Arc<Shared>,
        config: Arc<Config>,
        commands: Arc<Commands>,
    ) -> Env {
        let (role, loading) = (Role::Primary, Loading::No);
        let live = (0..if config.core_endpoints { slots.shard_count() } else { slots.shards_in_use() }).collect();
        Env {
            id,
            shared,
            config,
            commands,
            slots,
            live,
            role,
            loading,
            now: Now::read(),
            slow: SlowShards::default(),
            core: Weak::new(),
        }
    }

    /// Returns the environment of a node with one shard and the default configuration.
    #[cfg(test)]
    pub(crate) fn for_tests() -> Env {
        let shared = Shared::new(1, String::new(), std::sync::mpsc::channel().0);
        Env::new(0, SlotMap::even(1), Arc::new(shared), Arc::default(), Arc::new(Commands::new()))
    }

    /// Returns the number of shards in the node, active or not.
    #[inline]
    pub(crate) fn shards(&self) -> usize {
        self.slots.shard_count()
    }

    /// Returns whether one shard has all slots and all clients. Any command then runs on that shard.
    #[inline]
    pub(crate) fn is_alone(&self) -> bool {
        self.live.len() == 1
    }

    /// Whether this node is the primary of a group.
    #[inline]
    pub(crate) fn leads_group(&self) -> bool {
        self.role == Role::Primary && self.config.group.is_some()
    }

    /// Describes a command for a permission check.
    pub(crate) fn acl_request<'a>(&'a self, id: CommandId, args: &Args<'a>, database: usize) -> acl::Request<'a> {
        acl::Request { commands: &self.commands, id, args: *args, database }
    }

    /// Returns this shard's executor and task spawner, or `None` if the executor is stopping.
    pub(crate) fn executor(&self) -> Option<(Rc<Core<Shard>>, Tasks)> {
        self.core.upgrade().map(|core| (core.clone(), core.tasks.clone()))
    }
}
