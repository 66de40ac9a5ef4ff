//! Refuses commands because of the node's role, data state or replicas: MISCONF (a failed save or append-only file),
//! BUSY, NOREPLICAS (`min-replicas-to-write`), READONLY (`replica-read-only`), MASTERDOWN (`replica-serve-stale-data`)
//! and LOADING; in a group also NOQUORUM.
//!
//! A command is checked twice: on arrival, so that it fails fast, and when it runs, on the executing shard and under
//! its locks. In between it may have waited for a lock, another shard or a key, while the node changed role or began
//! loading.
//!
//! The checks run only while one of them can fail (`Gates::guarded`), in the same order as in Redis. Commands from the
//! primary are never refused, since they have already happened.

use std::sync::atomic::Ordering;

use crate::commands::traits::CombinedFlags;
use crate::commands::{Error, Flags, Outcome};
use crate::config::Config;
use crate::group::Access;
use crate::session::batch::Request;
use crate::shard::role::{Loading, Role};
use crate::shard::{Env, Shared};

const NO_REPLICAS: Error = Error::text("NOREPLICAS Not enough good replicas to write.");
pub(crate) const READ_ONLY: Error = Error::text("READONLY You can't write against a read only replica.");
const PRIMARY_DOWN: Error =
    Error::text("MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.");
pub(crate) const NO_QUORUM: Error =
    Error::text("NOQUORUM The group has no primary with a majority of its members. GROUP STATUS says why.");
const NOT_CAUGHT_UP: Error = Error::text("MASTERDOWN This member has not caught up with the group's primary.");
const LOADING: Error = Error::text("LOADING Redis is loading the dataset in memory");

const SNAPSHOT_FAILED_ERROR: Error = Error::text(
    "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. Commands that may modify the data set are disabled, because this instance is configured to report errors during writes if RDB snapshotting fails (stop-writes-on-bgsave-error option). Please check the Redis logs for details about the RDB error.",
);
const AOF_WRITE_FAILED_ERROR: Error =
    Error::text("MISCONF Errors writing to the AOF file: the disk does not take it; the log says why");

/// A disk failure that prevents clients from writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum DiskTrouble {
    /// The last snapshot could not be saved, and `stop-writes-on-bgsave-error` is set.
    Snapshot = 1,
    /// The append-only file cannot be written.
    AppendOnly = 2,
    /// The rewrite after a synchronisation has failed. That stops only a primary.
    Rewrite = 3,
}

impl DiskTrouble {
    pub(crate) fn of(shared: &Shared) -> Option<DiskTrouble> {
        match shared.persistence.disk_trouble.load(Ordering::Relaxed) {
            0 => None,
            1 => Some(DiskTrouble::Snapshot),
            2 => Some(DiskTrouble::AppendOnly),
            _ => Some(DiskTrouble::Rewrite),
        }
    }
}

impl Shared {
    fn group_access(&self) -> Access {
        Access::ALL[usize::from(self.replication.group_access.load(Ordering::Relaxed))]
    }

    /// Publishes which data commands the group allows. Each shard must then update `Gates::guarded`.
    pub(crate) fn set_group_access(&self, access: Access) {
        self.replication.group_access.store(access as u8, Ordering::Relaxed);
    }
}

/// Returns whether a primary accepts writes only while it has enough replicas.
fn requires_replicas(config: &Config) -> bool {
    config.min_replicas_to_write > 0 && config.min_replicas_max_lag > 0
}

impl Env {
    /// Returns whether the node's state could cause any command to be refused.
    pub(crate) fn may_refuse_commands(&self) -> bool {
        self.role.is_replica()
            || self.loading != Loading::No
            || self.shared.group_access() != Access::Open
            || requires_replicas(&self.config)
            || DiskTrouble::of(&self.shared).is_some()
            || self.shared.scripting.long.busy_kind().is_some()
    }

    /// Checks that the node's state allows commands with the flags in `traits` to run or be queued. `in_script` is true
    /// if a script calls them.
    #[inline(never)]
    pub(crate) fn check_node_state(&self, traits: CombinedFlags, in_script: bool) -> Outcome {
        let (has, lacks) = (traits.flags(), traits.missing_flags());
        let writes = has.has(Flags::WRITE);
        // A blocking load refuses data commands with LOADING. The old data of any other load is still in use.
        if self.config.group.is_some() && self.loading != Loading::Blocking {
            self.check_group(writes, has.has(Flags::READONLY))?;
            if traits.may_propagate() {
                self.check_quorum()?;
            }
        }
        if writes && self.role == Role::Primary {
            self.check_can_persist()?;
            // Skip this BUSY check for a script's commands. `Rules::check_call` does it for them, and exempts the busy
            // script itself.
            if !in_script {
                self.shared.scripting.long.check_writes(self.role)?;
            }
        }
        match self.role {
            Role::Primary if writes && !self.has_good_replicas() => return Err(NO_REPLICAS),
            Role::Replica { .. } if writes && self.config.replica_read_only => return Err(READ_ONLY),
            Role::Replica { .. } if self.refuses_stale_data() && lacks.has(Flags::STALE) => {
                return Err(PRIMARY_DOWN);
            }
            Role::Primary | Role::Replica { .. } | Role::Restoring => {}
        }
        match self.loading {
            Loading::Blocking if lacks.has(Flags::LOADING) => Err(LOADING),
            Loading::Async if has.has(Flags::NO_ASYNC_LOADING) => Err(LOADING),
            Loading::No | Loading::Blocking | Loading::Async => Ok(()),
        }
    }

    /// Checks that the group allows reads or writes on this member. A member never takes writes as a replica, whatever
    /// `replica-read-only` says, because it may become the primary.
    fn check_group(&self, writes: bool, reads: bool) -> Outcome {
        match self.shared.group_access() {
            _ if !writes && !reads => Ok(()),
            Access::NoQuorum => Err(self.no_quorum()),
            Access::NoQuorumForWrites if writes => Err(self.no_quorum()),
            // A deposed primary gets here until its shards have the topology that redirects.
            Access::NotCaughtUp if self.config.cluster_enabled => Err(self.no_quorum()),
            Access::NotCaughtUp => Err(if writes { READ_ONLY } else { NOT_CAUGHT_UP }),
            Access::Open if writes && self.role.is_replica() => Err(READ_ONLY),
            Access::Open | Access::NoQuorumForWrites => Ok(()),
        }
    }

    /// Returns the error for a group without a quorum, with a code that the node's clients know.
    fn no_quorum(&self) -> Error {
        if self.config.cluster_enabled { Error::text("CLUSTERDOWN The cluster is down") } else { NO_QUORUM }
    }

    /// Returns whether this is a replica in a group that it has not caught up with.
    pub(crate) fn is_catching_up(&self) -> bool {
        !self.leads_group() && matches!(self.shared.group_access(), Access::NotCaughtUp | Access::NoQuorum)
    }

    /// Returns whether this is a group's primary, and has its quorum.
    pub(crate) fn serves_as_primary(&self) -> bool {
        self.leads_group() && self.shared.group_access() != Access::NoQuorum
    }

    /// Returns whether this member answers NOQUORUM to commands with the flags in `traits`.
    pub(crate) fn lacks_quorum_for(&self, traits: CombinedFlags) -> bool {
        let writes = traits.flags().has(Flags::WRITE) || traits.may_propagate() && self.leads_group();
        match self.shared.group_access() {
            _ if self.loading == Loading::Blocking => false,
            Access::NoQuorum => writes || traits.flags().has(Flags::READONLY),
            Access::NoQuorumForWrites => writes,
            Access::Open | Access::NotCaughtUp => false,
        }
    }

    /// Fails with NOQUORUM on a group's primary that has lost its quorum.
    pub(crate) fn check_quorum(&self) -> Outcome {
        if self.leads_group() && self.shared.group_access() == Access::NoQuorum {
            Err(self.no_quorum())
        } else {
            Ok(())
        }
    }

    /// Returns whether this is a disconnected replica that must not serve stale data.
    pub(crate) fn refuses_stale_data(&self) -> bool {
        self.role == (Role::Replica { link_up: false }) && !self.config.replica_serve_stale_data
    }

    /// Fails with MISCONF if the node cannot persist writes.
    pub(crate) fn check_can_persist(&self) -> Outcome {
        match DiskTrouble::of(&self.shared) {
            None => Ok(()),
            Some(DiskTrouble::Snapshot) => Err(SNAPSHOT_FAILED_ERROR),
            Some(DiskTrouble::Rewrite) if self.role != Role::Primary => Ok(()),
            Some(DiskTrouble::AppendOnly | DiskTrouble::Rewrite) => Err(AOF_WRITE_FAILED_ERROR),
        }
    }

    fn has_good_replicas(&self) -> bool {
        let wanted = self.config.min_replicas_to_write as usize;
        !requires_replicas(&self.config) || self.shared.replication.good_replicas.load(Ordering::Relaxed) >= wanted
    }
}

/// Returns the combined command flags of batched requests, excluding requests from the primary.
pub(crate) fn traits_of(env: &Env, requests: &[Request]) -> CombinedFlags {
    let requests = requests.iter().filter(|request| !request.origin.from_primary);
    requests
        .fold(CombinedFlags::default(), |all, request| all.and(CombinedFlags::of(env.commands.get(request.command))))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::config::GroupLine;

    #[test]
    fn the_rules_of_a_group_apply_while_a_member_loads_beside_its_old_data() {
        let mut config = Config::default();
        config.group = Some(GroupLine { name: "g".to_owned(), addresses: Vec::new() });
        config.replica_read_only = false;
        let mut env = Env::for_tests();
        (env.config, env.role, env.loading) = (Arc::new(config), Role::Replica { link_up: false }, Loading::Async);
        let refusal = |name: &str| {
            let command = env.commands.get(env.commands.find(name.as_bytes()).expect("a command"));
            env.check_node_state(CombinedFlags::of(command), false).err().map(|error| error.message().to_vec())
        };
        env.shared.set_group_access(Access::Open);
        assert_eq!((refusal("set"), refusal("get")), (Some(READ_ONLY.message().to_vec()), None));
        env.shared.set_group_access(Access::NotCaughtUp);
        assert_eq!(refusal("get"), Some(NOT_CAUGHT_UP.message().to_vec()));
    }
}
