//! The node's role, primary or replica, as one shard sees it.
//!
//! The control executor decides the role. All shards change at the same moment (see
//! [`barrier`](crate::shard::barrier)), so no command sees two roles.

use std::sync::atomic::Ordering;

use crate::config::Config;
use crate::observe::{logging, oom_score};
use crate::runtime::time_slice;
use crate::runtime::time_slice::Work;
use crate::session::client::Client;
use crate::session::hold::Hold;
use crate::shard::{Shard, ShardIo};

/// The role of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Role {
    #[default]
    Primary,
    Replica {
        /// The link to the primary is up: the data is not stale.
        link_up: bool,
    },
    /// The node is replaying its own files as if they came from a primary. Clients see the configured role.
    Restoring,
}

impl Role {
    /// Returns the role that a node starts with.
    pub(crate) fn of(config: &Config) -> Role {
        if config.replicaof.is_some() { Role::Replica { link_up: false } } else { Role::Primary }
    }

    pub(crate) fn is_replica(self) -> bool {
        matches!(self, Role::Replica { .. } | Role::Restoring)
    }
}

/// Whether a snapshot is being loaded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Loading {
    #[default]
    No,
    /// No data is served meanwhile.
    Blocking,
    /// The old data is served meanwhile.
    Async,
}

impl Shard {
    /// Records whether the link to the primary is up.
    pub(in crate::shard) fn set_link_up(&mut self, link_up: bool) {
        if matches!(self.env.role, Role::Replica { .. }) {
            self.set_role(Role::Replica { link_up });
        }
    }

    pub(in crate::shard) fn set_loading(&mut self, loading: Loading) {
        self.env.loading = loading;
        self.update_guard();
        // While loading, use the kernel's default scheduling slice, so as to give way to other processes on this CPU,
        // which may include the primary.
        let work = if loading == Loading::Blocking { Work::Background } else { Work::Serving };
        if let Err(error) = time_slice::set(work) {
            tracing::debug!("sched_setattr: {error}");
        }
    }

    pub(in crate::shard) fn set_role(&mut self, role: Role) {
        self.env.role = role;
        self.failover.resignation.is_orderly = false;
        self.failover.resignation.release(&self.env, &mut self.clients);
        if self.env.config.sentinel.is_none() {
            let is_replica = if role == Role::Restoring { Role::of(&self.env.config) } else { role }.is_replica();
            logging::set_role(if is_replica { logging::Role::Replica } else { logging::Role::Master });
            if self.env.id == 0 {
                oom_score::set_role(is_replica);
            }
        }
        self.data.reset_expiry_mode(&self.env, &self.gates);
        self.follow_config_and_role();
        self.lock_for_removal();
        self.cluster.release_held(&self.env, &mut self.clients);
        self.data.update_miss_ratio(&self.env);
        // A replica may hold more than its own `maxmemory`, which applies from here on.
        self.evictor().enforce_maxmemory();
    }

    /// Makes this shard a replica. Outside a group, blocked clients are redirected, or get an error and are closed.
    pub(crate) fn become_replica(&mut self, io: &mut ShardIo) {
        if self.env.leads_group() {
            if !self.keep_clients_of_primary(io) {
                self.close_clients_of_primary(io);
            }
        } else if !self.env.role.is_replica() {
            self.unblock_all(io);
        }
        self.data.log_for_export(false);
        self.data.log_for_stream(false);
        self.set_role(Role::Replica { link_up: false });
    }

    /// Closes the clients of a group's primary that no longer serves. An error reply would not do: a write that has run
    /// may still commit, and clients retry after an error. Idle clients must look for the primary too, or they would
    /// read stale data.
    pub(crate) fn close_clients_of_primary(&mut self, io: &mut ShardIo) {
        self.replication.first_current_client = self.env.shared.clients.next_id.load(Ordering::Relaxed);
        let clients = self.clients.iter().map(|connection| &connection.client);
        let is_ungated = |client: &Client| client.output.withheld.is_none() && client.output.hold == Hold::NONE;
        let closed = clients.filter(|client| !(client.replica_handover.is_some() && is_ungated(client)));
        let sockets = closed.map(|client| client.socket).collect();
        self.close_after_released_output(io, sockets);
        self.data.reply_gate_mut().forget_waiting_clients();
        self.cluster.post_committed(&self.env, &mut self.clients, io);
        self.cluster.drop_uncommitted();
    }

    /// Makes this shard a primary. `logs` is true if writes must be logged from now on, for a replication backlog and
    /// any replicas.
    pub(crate) fn become_primary(&mut self, io: &mut ShardIo, logs: bool) {
        self.forget_applier(io);
        self.data.own_expiries_mut().clear();
        self.data.log_for_stream(logs);
        self.set_role(Role::Primary);
    }

    /// Starts serving once the node's files are loaded.
    pub(crate) fn begin_serving(&mut self, io: &mut ShardIo, logs: bool) {
        self.forget_applier(io);
        let role = Role::of(&self.env.config);
        self.data.log_for_stream(logs && role == Role::Primary);
        self.set_role(role);
        self.set_loading(Loading::No);
        self.short_load.end(&self.env, &mut self.clients);
    }
}
