//! Defends the slot claim that ends an atomic migration, until the source has accepted it.
//!
//! The source may take a new epoch at the same moment, for example when it imports other slots. Its heartbeats still
//! list the slots that it has handed over, and would win them back. For one node timeout, during which the source is
//! certain to be paused, the target therefore answers such a claim with an even greater epoch.
//!
//! A source that restarts has forgotten its grant. The target does not claim the slots once it has received a message
//! from the new process. The source does not serve until every primary has answered it or the grant has expired.
//!
//! A Redis target acts on a grant however late it reads it, for example after a stall. A source that has reclaimed the
//! slots and accepted writes again defends them in the same way, until one node timeout after the target's next
//! message.

use tracing::info;

use super::migration::Timeouts;
use super::node::{Node, NodeId};
use super::table::{Key, MYSELF};
use super::{Cluster, Interruption};
use crate::slots::Ranges;
use crate::slots::SlotSet;

/// A slot import whose slots this node has recently claimed. No two entries share a slot, which bounds the number of
/// entries.
pub(super) struct FreshImport {
    source: NodeId,
    slots: SlotSet,
    until_ms: u64,
    /// Whether the slots were reclaimed from an export instead. `source` is then its target.
    is_reclaim: bool,
}

impl Cluster {
    pub(super) fn claim_import(&mut self, slots: &SlotSet) {
        let source = slots.iter().next().and_then(|slot| self.table.owner(slot)).filter(|key| *key != MYSELF);
        self.forget_imports(slots);
        self.claim_slots(slots);
        if let Some(key) = source {
            let until_ms = self.now() + self.node_timeout();
            self.fresh_imports.push(FreshImport {
                source: self.table[key].id,
                slots: slots.clone(),
                until_ms,
                is_reclaim: false,
            });
            // Ping the source: its reply shows whether it has accepted the claim.
            self.ping(key, Vec::new());
        }
    }

    pub(super) fn defend_reclaim(&mut self, slots: &SlotSet, target: &str) {
        self.forget_imports(slots);
        let defence = |source| FreshImport { source, slots: slots.clone(), until_ms: u64::MAX, is_reclaim: true };
        self.fresh_imports.extend(NodeId::parse(target.as_bytes()).map(defence));
    }

    /// Takes the pending events that make slot migrations unsafe (elections and restarts of other nodes). The driver
    /// passes them to all migration jobs before any job takes a step.
    pub(crate) fn take_interruptions(&mut self) -> impl Iterator<Item = Interruption> + use<> {
        std::mem::take(&mut self.interruptions).into_iter()
    }

    /// Returns whether a permission that this node gave before its restart could still be used by a node that has not
    /// answered since. Another primary could claim migrated slots, or this node's replica could complete a manual
    /// failover.
    pub(super) fn may_have_outstanding_grant(&mut self) -> bool {
        let is_silent = |(key, node): (Key, &Node)| {
            let may_act = node.is_primary() || node.primary() == Some(MYSELF);
            key != MYSELF && may_act && node.pong_received_ms == 0 && !node.has_failed()
        };
        let expires_ms = self.clock.started_ms + Timeouts::of(&self.config).grant_ms();
        self.now() < expires_ms && self.table.members().any(is_silent) && !self.clock.is_due(expires_ms)
    }

    /// Returns whether the source of a recent slot import could still claim the slots back from this node.
    pub(super) fn has_contestable_import(&self) -> bool {
        let is_primary = |id| self.table.find(id).is_some_and(|key| self.table[key].is_primary());
        self.fresh_imports
            .iter()
            .any(|import| !import.is_reclaim && import.until_ms > self.now() && is_primary(&import.source))
    }

    pub(super) fn forget_imports(&mut self, slots: &SlotSet) {
        self.fresh_imports.retain(|import| !import.slots.iter().any(|slot| slots.contains(slot)));
    }

    /// Returns the slots in `claimed` that node `key` has just migrated to this node and must not win back. Call this
    /// before applying the slot claim of that node.
    pub(super) fn contested_imports(&mut self, key: Key, claimed: &Ranges) -> Ranges {
        let (id, now_ms, mut contested) = (self.table[key].id, self.now(), Ranges::default());
        let until_ms = now_ms + self.node_timeout();
        for import in self.fresh_imports.iter_mut().filter(|import| import.is_reclaim && import.source == id) {
            import.until_ms = import.until_ms.min(until_ms);
        }
        let is_contested = |slot: &u16| {
            claimed.contains(*slot) && self.table.owner(*slot) == Some(MYSELF) && !self.open_slots.contains_key(slot)
        };
        self.fresh_imports.retain(|import| {
            import.until_ms > now_ms
                && (import.source != id || import.is_reclaim || import.slots.iter().any(|slot| is_contested(&slot)))
        });
        for import in self.fresh_imports.iter().filter(|import| import.source == id) {
            import.slots.iter().filter(is_contested).for_each(|slot| contested.insert(slot));
        }
        contested
    }

    /// Raises this node's configuration epoch above that of the migration source, unless it is already higher.
    pub(super) fn raise_epoch_above(&mut self, source: Key) {
        if self.table[source].config_epoch < self.myself().config_epoch {
            return;
        }
        // The node with the greater ID skips an epoch, so that two nodes that import from each other do not keep
        // choosing the same one.
        if self.myself().id > self.table[source].id {
            self.next_epoch();
        }
        self.table[MYSELF].config_epoch = self.next_epoch();
        info!(
            "Node {} still claims slots that it has handed over: configEpoch set to {}",
            self.table[source], self.current_epoch
        );
        self.announce();
    }
}
