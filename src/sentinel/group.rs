//! A monitored group: a primary, its replicas, and the Sentinels that watch it.

use std::collections::BTreeMap;

use super::claims::Correction;
use super::failover::Failover;
use super::hints::Hints;
use super::instance::Instance;

/// The configured settings of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Settings {
    /// How many Sentinels have to agree that the primary is down.
    pub quorum: u32,
    pub down_after_ms: u64,
    /// How long connections must be refused before the process counts as down.
    pub refused_after_ms: Option<u64>,
    pub failover_timeout_ms: u64,
    pub parallel_syncs: u32,
    pub auth_user: Option<String>,
    pub auth_pass: Option<String>,
    pub notification_script: Option<String>,
    pub client_reconfig_script: Option<String>,
    /// How long a restarted primary may take to answer PONG.
    pub reboot_down_after_ms: u64,
    /// Renamed commands, keyed by the standard name in upper case.
    pub renamed: BTreeMap<String, String>,
}

impl Settings {
    /// Returns the name of `command` on the group's nodes, after `rename-command`.
    pub(super) fn command_name<'a>(&'a self, command: &'a str) -> &'a str {
        self.renamed.get(command).map_or(command, String::as_str)
    }
}

pub(super) struct Group {
    pub name: String,
    pub settings: Settings,
    /// The epoch of the failover that chose the current primary.
    pub config_epoch: u64,
    pub primary: Instance,
    pub hints: Hints,
    pub correction: Option<Correction>,
    /// The known replicas, keyed by `ip:port`.
    pub replicas: BTreeMap<String, Instance>,
    /// The other Sentinels, keyed by run ID.
    pub sentinels: BTreeMap<String, Instance>,
    /// When a quorum of Sentinels agreed that the primary is down (ODOWN).
    pub agreed_down_since: Option<u64>,
    /// The ID of the Sentinel that received this Sentinel's vote in `vote_epoch`.
    pub vote: Option<String>,
    pub vote_epoch: u64,
    /// The epoch of this Sentinel's last vote that was saved to disk. A later vote is not sent to other Sentinels until
    /// it is saved.
    pub saved_vote_epoch: u64,
    pub failover: Failover,
}

impl Group {
    pub(super) fn instances(&mut self) -> impl Iterator<Item = &mut Instance> {
        std::iter::once(&mut self.primary).chain(self.replicas.values_mut()).chain(self.sentinels.values_mut())
    }

    /// Returns the votes needed to lead: a majority of all known Sentinels, and at least the quorum.
    pub(super) fn votes_needed(&self) -> usize {
        let voters = self.sentinels.len() + 1;
        (voters / 2 + 1).max(self.settings.quorum as usize)
    }

    /// Whether this Sentinel's last vote for a failover leader is on disk.
    pub(super) fn has_saved_vote(&self) -> bool {
        self.vote_epoch == self.saved_vote_epoch
    }

    pub(super) fn promoted(&self) -> Option<&Instance> {
        self.failover.promoted.as_ref().and_then(|name| self.replicas.get(name))
    }

    /// Drops the choice of a replica that has not become the primary.
    pub(super) fn forget_promotion(&mut self) {
        self.failover.hand_over = None;
        if let Some(promoted) = self.failover.promoted.take().and_then(|name| self.replicas.get_mut(&name)) {
            promoted.is_promoted = false;
        }
    }

    /// Returns the node to use as the primary. During a failover this is the chosen replica, once it has been promoted.
    pub(super) fn current_primary(&self) -> &Instance {
        self.promoted().filter(|_| self.failover.has_promoted()).unwrap_or(&self.primary)
    }
}
