//! A primary with its replicas, and the Sentinels that watch it.

use std::collections::BTreeMap;

use super::failover::Failover;
use super::instance::Instance;

/// What the operator has said of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// How many Sentinels have to agree that the primary is down.
    pub quorum: u32,
    pub down_after_ms: u64,
    /// How long connections are refused until the process counts as gone.
    pub refused_after_ms: Option<u64>,
    pub failover_timeout_ms: u64,
    pub parallel_syncs: u32,
    pub auth_user: Option<String>,
    pub auth_pass: Option<String>,
    pub notification_script: Option<String>,
    pub client_reconfig_script: Option<String>,
    /// How long a primary that was started anew may take until it answers well.
    pub reboot_down_after_ms: u64,
    /// What the nodes call a command, by its usual name in capitals.
    pub renamed: BTreeMap<String, String>,
}

impl Settings {
    /// What the nodes call a command.
    pub fn word<'a>(&'a self, command: &'a str) -> &'a str {
        self.renamed.get(command).map_or(command, String::as_str)
    }
}

pub struct Group {
    pub name: String,
    pub settings: Settings,
    /// Of the configuration with this primary.
    pub config_epoch: u64,
    pub primary: Instance,
    /// By `ip:port`.
    pub replicas: BTreeMap<String, Instance>,
    /// The others, by run ID.
    pub sentinels: BTreeMap<String, Instance>,
    /// Enough Sentinels have found the primary down, since then.
    pub agreed_down_since: Option<u64>,
    /// Whom this Sentinel has voted for, and in which epoch.
    pub vote: Option<String>,
    pub vote_epoch: u64,
    /// The epoch of the last vote that is on disk. Nobody hears of a later one.
    pub saved_vote_epoch: u64,
    pub failover: Failover,
}

impl Group {
    pub fn instances(&mut self) -> impl Iterator<Item = &mut Instance> {
        std::iter::once(&mut self.primary).chain(self.replicas.values_mut()).chain(self.sentinels.values_mut())
    }

    /// How many votes make a leader: a majority of all known Sentinels, and no fewer than the quorum.
    pub fn votes_needed(&self) -> usize {
        let voters = self.sentinels.len() + 1;
        (voters / 2 + 1).max(self.settings.quorum as usize)
    }

    /// Whether the last vote is on disk.
    pub fn has_saved_vote(&self) -> bool {
        self.vote_epoch == self.saved_vote_epoch
    }

    pub fn promoted(&self) -> Option<&Instance> {
        self.failover.promoted.as_ref().and_then(|name| self.replicas.get(name))
    }

    /// Drops the choice of a replica that has not become the primary.
    pub fn forget_promotion(&mut self) {
        self.failover.hand_over = None;
        if let Some(promoted) = self.failover.promoted.take().and_then(|name| self.replicas.get_mut(&name)) {
            promoted.is_promoted = false;
        }
    }

    /// Who is to be used as the primary: in a failover, the promoted replica as soon as it is one.
    pub fn current(&self) -> &Instance {
        self.promoted().filter(|_| self.failover.has_promoted()).unwrap_or(&self.primary)
    }
}
