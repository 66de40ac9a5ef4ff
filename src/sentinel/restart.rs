//! Detects a primary that has restarted without its data. It looks healthy, and its replicas would copy the loss. A
//! replica's own protection is `control/replication/replica/guard/mod.rs`.
//!
//! The signs are a new run ID with no keys loaded, or a Basalt replica that reports
//! `master_sync_refused:empty-primary`. The leader prefers such a replica, and checks its data again after the
//! promotion.
//!
//! Invariants
//! - Such a primary counts as down while a promotable node still has the data.
//! - During that time only a node with the data is promoted, and no node is pointed at the primary.

use super::Sentinel;
use super::group::Group;
use super::history::History;
use super::info::Role;
use super::instance::Instance;
use super::link::Link;

/// How long Sentinel looks for a node that still has the data after the primary has restarted empty. The other nodes
/// may be restarting too.
const LOST_DATA_SEARCH_MS: u64 = 10_000;

/// The number of `failover-timeout` periods to wait before making a node with data replicate an empty primary. This
/// applies if this Sentinel did not see the primary restart. Another Sentinel that did see the restart may need two
/// periods before it can start a failover.
const EMPTY_PRIMARY_WAIT_PERIODS: u64 = 3;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Restart {
    #[default]
    None,
    /// The node has restarted, and has not finished loading its files.
    Loading,
    Empty {
        since_ms: u64,
    },
}

impl Instance {
    /// Updates `history` and `restart` from a new INFO reply.
    pub(super) fn track_history(&mut self, is_rebooted: bool, now_ms: u64) {
        if is_rebooted {
            self.restart = Restart::Loading;
        }
        if self.report.is_loading {
            return;
        }
        if self.role == Role::Replica {
            self.restart = Restart::None;
        } else if self.restart == Restart::Loading {
            self.restart = if self.report.started_empty { Restart::Empty { since_ms: now_ms } } else { Restart::None };
        }
        if self.restart == Restart::None {
            self.accept_history();
        }
    }

    /// Accepts the node's current replication history as valid, even if a restart lost data.
    pub(super) fn accept_history(&mut self) {
        self.restart = Restart::None;
        self.history = Some(self.report.history.clone());
    }

    pub(super) fn has_restarted_empty(&self) -> bool {
        matches!(self.restart, Restart::Empty { .. })
    }

    /// Whether this node has data that `primary` lost in its restart, and may be promoted.
    pub(super) fn has_data_lost_by(&self, primary: &Instance) -> bool {
        let report = &self.report;
        let is_related = |lost: &History| report.history.shared_offset(lost).is_some();
        let has_more = report.has_keys == Some(true)
            && primary.history.as_ref().is_some_and(is_related)
            && !primary.report.history.contains(&report.history);
        (report.refuses_sync || has_more) && self.down_since.is_none() && !report.is_loading && self.priority != Some(0)
    }
}

impl Group {
    /// Whether the primary has restarted empty, and another node still has its data.
    pub(super) fn has_primary_lost_data(&self) -> bool {
        self.primary.has_restarted_empty() && self.replicas.values().any(|node| node.has_data_lost_by(&self.primary))
    }

    /// Returns whether the replica chosen for promotion has lost its data since it was chosen. Either it has restarted
    /// empty, or it has synced from the empty primary while another node still has the data.
    pub(super) fn has_chosen_replica_lost_data(&self, chosen: &Instance) -> bool {
        chosen.has_restarted_empty() || self.has_primary_lost_data() && !chosen.has_data_lost_by(&self.primary)
    }
}

impl Sentinel {
    /// Marks the primary as restarted without its data if the replica refuses to sync from it. This catches restarts
    /// that this Sentinel has missed.
    pub(super) fn note_refused_sync(&mut self, group: &mut Group, name: &str) {
        let (replica, primary) = (&group.replicas[name], &group.primary);
        if !replica.report.refuses_sync || primary.has_restarted_empty() || !replica.has_data_lost_by(primary) {
            return;
        }
        let follows = replica.report.primary.as_ref().is_some_and(|of| self.names.same_address(of, &primary.address));
        // The replica may know the primary by another address.
        if follows || would_be_emptied(replica, primary) {
            group.primary.history = Some(replica.report.history.clone());
            group.primary.restart = Restart::Empty { since_ms: self.clock.now_ms };
        }
    }

    /// Accepts the new replication history of a primary that restarted empty, once no node has the old data.
    pub(super) fn expire_empty_restart(&mut self, group: &mut Group) {
        if let Restart::Empty { since_ms } = group.primary.restart
            && self.clock.is_due(since_ms + LOST_DATA_SEARCH_MS)
            && !group.has_primary_lost_data()
        {
            group.primary.accept_history();
        }
    }

    /// Returns whether other nodes may sync from `primary`. This requires an INFO reply on the current connection, and
    /// that the primary has not lost its data in a restart.
    pub(super) fn is_safe_to_sync_from(&self, primary: &Instance) -> bool {
        let is_current = |link: &Link| link.up_since().is_some_and(|since_ms| primary.info_ms >= Some(since_ms));
        self.links.get(&primary.link).is_some_and(is_current) && primary.restart == Restart::None
    }

    /// Returns whether `node` may have the only copy of the data, and so must not be pointed at the primary yet.
    pub(super) fn may_have_only_copy(&self, group: &Group, node: &Instance) -> bool {
        let until_ms = node.follows_since + EMPTY_PRIMARY_WAIT_PERIODS * group.settings.failover_timeout_ms;
        would_be_emptied(node, &group.primary) && self.clock.now_ms < until_ms
    }
}

fn would_be_emptied(node: &Instance, primary: &Instance) -> bool {
    node.report.has_keys == Some(true)
        && primary.report.has_keys == Some(false)
        && node.report.history.shared_offset(&primary.report.history).is_none()
}
