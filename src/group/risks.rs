//! What would make the next failover fail or surprise, although all members are up. None of it changes a member's role
//! or readiness.

use super::Group;
use super::message::Beacon;
use super::record::{Member, Record};

/// The directives whose difference clients or the operator would notice only after a failover. Beacons carry a digest
/// of each in this order, so a new one goes at the end.
const COMPARED_DIRECTIVES: &[&str] = &[
    "group-timeout",
    "group-stall-timeout",
    "appendonly",
    "appendfsync",
    "maxmemory",
    "maxmemory-policy",
    "maxclients",
    "timeout",
    "databases",
    "notify-keyspace-events",
    "min-replicas-to-write",
    "proto-max-bulk-len",
    "client-query-buffer-limit",
    "client-output-buffer-limit",
    "busy-reply-threshold",
    "protected-mode",
    "tls-auth-clients",
    "rename-command",
    "group-replicate-acl",
    "tier-size",
    "tier-collections",
];
const DIGEST_DIGITS: usize = 4;

/// The largest difference between two clocks that is not reported. Keys expire that much earlier after a failover.
const MAX_CLOCK_DIFFERENCE_MS: u64 = 1000;

/// Returns a digest that shows a difference, and is too short to identify a password.
pub(crate) fn short_digest(bytes: &[u8]) -> u16 {
    xxhash_rust::xxh3::xxh3_64(bytes) as u16
}

/// Returns the digests of the [`COMPARED_DIRECTIVES`], given the value of each.
pub(crate) fn digest_directives(value: impl Fn(&str) -> String) -> String {
    let digest = |name: &&str| short_digest(value(name).as_bytes());
    COMPARED_DIRECTIVES.iter().map(|name| format!("{:0DIGEST_DIGITS$x}", digest(name))).collect()
}

impl Group {
    /// Adds a clause for each risk that concerns `member`.
    pub(super) fn add_risks(&self, member: &Member, clauses: &mut Vec<String>) {
        let Some(beacon @ Beacon { address, health, .. }) = self.beacon_of(member) else { return };
        for to in &health.refused_by {
            let reason = self.check.refusal(to).filter(|_| member.id == self.id);
            let reason = reason.map_or(String::new(), |reason| format!(": {}", reason.trim_end_matches('.')));
            clauses.push(format!("{address} cannot open a new link to {to}{reason}"));
        }
        if member.id == self.id {
            return;
        }
        let [own, theirs] = [&self.settings.digests, &health.settings].map(|all| all.as_bytes().chunks(DIGEST_DIGITS));
        let differing = COMPARED_DIRECTIVES.iter().zip(own.zip(theirs)).filter(|(_, (own, theirs))| own != theirs);
        let names: Vec<String> = differing.map(|(name, _)| format!("'{name}'")).collect();
        if !names.is_empty() {
            clauses.push(format!("{address} has another {}", names.join(" and ")));
        }
        if beacon.users_digest != self.data.users_digest && beacon.users_digest.min(self.data.users_digest) > 0 {
            clauses.push(format!("{address} has other users or passwords"));
        }
        if self.settings.replicates_users && health.passed_check.is_none() {
            clauses.push(format!("{address} has an earlier version and keeps its own users"));
        }
        let lead_ms = self.data.clock_origin_ms.and_then(|origin_ms| self.peers.get(address)?.clock_lead_ms(origin_ms));
        if let Some(lead_ms) = lead_ms.filter(|lead_ms| lead_ms.unsigned_abs() > MAX_CLOCK_DIFFERENCE_MS.into()) {
            let direction = if lead_ms > 0 { "ahead of" } else { "behind" };
            clauses.push(format!("the clock of {address} is more than a second {direction} this member's"));
        }
    }

    /// Returns a clause if writes need so many replicas that the loss of one member would stop them.
    pub(super) fn min_replicas_risk(&self, record: &Record) -> Option<String> {
        let needs_all = self.settings.min_replicas > 0 && self.settings.min_replicas + 1 >= record.members.len();
        needs_all.then(|| "with this 'min-replicas-to-write' writes need every member".to_owned())
    }

    /// Whether the group would keep serving if it lost any one member now.
    pub(super) fn is_redundant(&self, record: &Record) -> bool {
        let is_ready =
            |beacon: &&Beacon| beacon.is_caught_up && beacon.can_lead() && beacon.health.refused_by.is_empty();
        let ready = record.voters().filter_map(|member| self.beacon_of(member)).filter(is_ready);
        let can_spare = |lost: &Member| self.is_raft_majority(|m| m.id != lost.id && self.beacon_of(m).is_some());
        self.serving_primary().is_some()
            && ready.count() > record.majority().max(self.settings.min_replicas + 1)
            && record.voters().all(can_spare)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{self, Config};

    #[test]
    fn each_compared_directive_exists() {
        let config = Config::default();
        for name in COMPARED_DIRECTIVES {
            assert!(!config.as_written(name).is_empty() || config::get(&config, &[name]).len() == 1, "{name}");
        }
    }
}
