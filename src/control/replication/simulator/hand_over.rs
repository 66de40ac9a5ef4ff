//! FAILOVER on a simulated node, and the check that this planned switch of primaries loses no acknowledged write.

use super::node::{Mail, Node, Role, World};
use crate::commands::replication::FailoverRequest;
use crate::observe::replication::Failover;

/// The address of every node. Node `n` listens on port `n + 1`.
pub(super) const HOST: &str = "127.0.0.1";
const TIMEOUT_MS: u64 = 3000;

impl Node {
    /// Runs FAILOVER with node `to` as the target. Errors are ignored.
    pub(super) fn hand_over(&mut self, to: usize, world: &mut World) {
        let to = Some((HOST.to_owned(), to as i64 + 1));
        let request = FailoverRequest { to, timeout_ms: Some(TIMEOUT_MS), force: false };
        if self.role == Role::Primary && self.machine.fail_over(request, world.now_ms).is_ok() {
            self.flush(world);
        }
    }

    /// Whether a FAILOVER is in progress. REPLICAOF is refused during a FAILOVER.
    pub(super) fn is_handing_over(&self) -> bool {
        self.machine.failover_status() != Failover::None
    }

    pub(super) fn pause_writes(&mut self) {
        self.is_paused = true;
        let number = self.close_logs();
        self.mail[0].push_back(Mail::WritesPaused { number });
    }

    /// Becomes a replica of the target. Every write so far is acknowledged, so the next primary must have exactly this
    /// data.
    pub(super) fn follow_successor(&mut self, port: u16, world: &mut World) {
        world.handed_over.insert(self.id, self.all());
        self.asks_for_takeover = true;
        self.demote(usize::from(port) - 1, &mut world.truth);
    }

    /// Makes the node a primary again after an aborted FAILOVER.
    pub(super) fn revert_to_primary(&mut self, world: &mut World) {
        self.asks_for_takeover = false;
        self.is_paused = false;
        self.expected_data = world.handed_over.get(&self.id).cloned();
        match self.role {
            Role::Demoting { .. } => self.returns_when_demoted = true,
            Role::Primary | Role::Replica | Role::Promoting => self.promote(world),
        }
    }

    /// Checks that a node promoted by FAILOVER has every write that the old primary acknowledged.
    pub(super) fn check_hand_over(&mut self, world: &mut World) {
        if let Some(owed) = self.expected_data.take() {
            assert_eq!(self.all(), owed, "node {} lacks acknowledged writes after a hand-over", self.id);
            world.summary.hand_overs += 1;
        }
    }
}
