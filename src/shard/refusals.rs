//! What a node may refuse because of its role, the state of its data, or the replicas it has: READONLY, MISCONF, MASTERDOWN, LOADING and NOREPLICAS.
//!
//! Asked twice: when a command arrives, so that it is refused at once, and when it runs, on the core that runs it and under its locks. In between it
//! may have waited for a lock, for another core or for a key, and all cores have taken another role or begun to load.
//!
//! Looked at only while one of them can come up (`Gates::guarded`). What the primary of a replica sends is never refused: it has happened already.
//! The order of the checks is Redis's.

use std::sync::atomic::Ordering;

use super::role::{Loading, Role};
use super::{Shard, Shared};
use crate::commands::lookup::CommandId;
use crate::commands::traits::Traits;
use crate::commands::{Command, Error, Flags, Outcome};
use crate::config::Config;
use crate::resp::Args;
use crate::session::batch::Request;
use crate::session::client::Client;

const NO_REPLICAS: Error = Error::text("NOREPLICAS Not enough good replicas to write.");
const READ_ONLY: Error = Error::text("READONLY You can't write against a read only replica.");
const PRIMARY_DOWN: Error =
    Error::text("MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.");
const LOADING: Error = Error::text("LOADING Redis is loading the dataset in memory");

const NO_SNAPSHOT: Error = Error::text(
    "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. Commands that may modify the data set are disabled, because this instance is configured to report errors during writes if RDB snapshotting fails (stop-writes-on-bgsave-error option). Please check the Redis logs for details about the RDB error.",
);
const NO_APPEND: Error =
    Error::text("MISCONF Errors writing to the AOF file: the disk does not take it; the log says why");

/// What keeps clients from writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum DiskTrouble {
    /// The last snapshot could not be saved, and `stop-writes-on-bgsave-error` is set.
    Snapshot = 1,
    /// The append-only file cannot be written.
    AppendOnly = 2,
}

impl DiskTrouble {
    fn of(shared: &Shared) -> Option<DiskTrouble> {
        match shared.disk_trouble.load(Ordering::Relaxed) {
            0 => None,
            1 => Some(DiskTrouble::Snapshot),
            _ => Some(DiskTrouble::AppendOnly),
        }
    }
}

/// Whether a primary takes writes only while it has enough replicas.
fn demands_replicas(config: &Config) -> bool {
    config.min_replicas_to_write > 0 && config.min_replicas_max_lag > 0
}

impl Shard {
    /// Whether any command may have to be refused.
    pub(super) fn is_guarded(&self) -> bool {
        self.role().is_replica()
            || self.loading() != Loading::No
            || demands_replicas(&self.config)
            || DiskTrouble::of(&self.shared).is_some()
            || self.shared.long_scripts.busy_kind().is_some()
    }

    /// What is to be looked at of a client's command. EXEC stands for all that its block does.
    pub(super) fn traits(&mut self, client: &Client, id: CommandId, command: &Command, args: &Args<'_>) -> Traits {
        match &client.block.queued {
            _ if client.session.modes.applies => Traits::default(),
            Some(multi) if id == self.dispatch.exec_id => multi.traits(),
            _ => self.scripts.traits(command, args),
        }
    }

    /// The same of commands that are under way.
    pub(super) fn traits_of(&self, requests: &[Request]) -> Traits {
        let requests = requests.iter().filter(|request| !request.origin.applied);
        requests.fold(Traits::default(), |all, request| all.and(Traits::of(self.commands.get(request.command))))
    }

    /// Whether the node's state lets commands run, or be queued.
    #[inline(never)]
    pub(super) fn guard(&self, traits: Traits) -> Outcome {
        let (has, lacks) = (traits.flags(), traits.lacking());
        let writes = has.has(Flags::WRITE);
        if writes && self.role() == Role::Primary {
            self.disk_trouble()?;
            // The calls of a script are checked in `may_call`, which exempts the busy script itself.
            if !self.data.in_script {
                self.may_write_beside_scripts()?;
            }
        }
        match self.role() {
            Role::Primary if writes && !self.has_good_replicas() => return Err(NO_REPLICAS),
            Role::Replica { .. } if writes && self.config.replica_read_only => return Err(READ_ONLY),
            Role::Replica { .. } if self.refuses_stale_data() && lacks.has(Flags::STALE) => {
                return Err(PRIMARY_DOWN);
            }
            Role::Primary | Role::Replica { .. } | Role::Restoring => {}
        }
        match self.loading() {
            Loading::Blocking if lacks.has(Flags::LOADING) => Err(LOADING),
            Loading::Async if has.has(Flags::NO_ASYNC_LOADING) => Err(LOADING),
            Loading::No | Loading::Blocking | Loading::Async => Ok(()),
        }
    }

    /// Whether this is a replica without its link that is not to serve what it has.
    pub(super) fn refuses_stale_data(&self) -> bool {
        self.role() == (Role::Replica { link_up: false }) && !self.config.replica_serve_stale_data
    }

    /// The error where the disk does not take what clients write.
    pub(super) fn disk_trouble(&self) -> Outcome {
        match DiskTrouble::of(&self.shared) {
            None => Ok(()),
            Some(DiskTrouble::Snapshot) => Err(NO_SNAPSHOT),
            Some(DiskTrouble::AppendOnly) => Err(NO_APPEND),
        }
    }

    fn has_good_replicas(&self) -> bool {
        let wanted = self.config.min_replicas_to_write as usize;
        !demands_replicas(&self.config) || self.shared.good_replicas.load(Ordering::Relaxed) >= wanted
    }
}
