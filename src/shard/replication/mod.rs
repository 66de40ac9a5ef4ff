//! A shard's side of replication and persistence: the node's role, messages to and from the control executor, and the
//! barrier across all shards. Links, PSYNC and files are in `crate::control`.

mod apply;
pub(crate) mod barrier;
pub(crate) mod control;
mod late_reads;
pub(crate) mod orders;
pub(crate) mod replay;
pub(crate) mod role;
pub(super) mod role_change;

use super::Env;
use crate::config::PrimaryAddress;

#[derive(Default)]
pub(super) struct Replication {
    /// The primary chosen by the last role change, if any. The configuration is updated only afterwards.
    pub primary: Option<PrimaryAddress>,
    /// Clients with a lower ID have been closed by a group's primary. One that was between two shards is closed when
    /// it arrives.
    pub first_current_client: u64,
    pub applier: apply::Applier,
    pub late_reads: late_reads::LateReads,
    /// The error of the first unsupported call in the script being replayed. One script is replayed at a time.
    failed_script_call: Option<Vec<u8>>,
}

impl Replication {
    /// Returns the primary that the node follows, or will follow once its files are loaded.
    pub(super) fn primary<'a>(&'a self, env: &'a Env) -> Option<&'a PrimaryAddress> {
        self.primary.as_ref().or(env.config.replicaof.as_ref()).filter(|_| env.role.is_replica())
    }

    #[cfg(test)]
    pub(super) fn is_applying(&self) -> bool {
        self.applier.is_busy
    }
}
