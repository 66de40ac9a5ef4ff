//! Role changes: which primary the node is about to follow, and the queue of pending changes.
//! `shard/replication/role_change.rs` runs each change.
//!
//! A change has three steps, each requested by the shard that runs it. `begin_change` closes the link to the old
//! primary. `change_role` switches the control executor's role after the shards have switched theirs. `end_change`
//! starts the next queued change.
//!
//! Invariants
//! - One change runs at a time, and none while the node loads its files at start-up.
//! - A demoted primary follows its new primary only after all its own writes are in its replication stream.

use std::collections::VecDeque;

use super::ControlExecutor;
use super::replication::primary::Event as PrimaryEvent;
use super::replication::replica::io::ReplicaSide;
use super::replication::replica::link::Event as LinkEvent;
use crate::config::PrimaryAddress;
use crate::shard::ShardIo;
use crate::shard::mesh::tasks::Answer;

/// A queued role change: the primary to follow, and the handle for replying to the requester.
type RoleChange = (Option<PrimaryAddress>, Answer<Option<bool>>);

#[derive(Default)]
pub(super) struct Roles {
    /// Role changes queued after the one in progress; `None` if none is in progress.
    queued: Option<VecDeque<RoleChange>>,
    /// The primary to follow once all of this node's own writes are in its replication stream.
    next_target: Option<PrimaryAddress>,
    /// The number of the first journal batch after the shards last took the role of a replica.
    demoted_number: u64,
}

impl Roles {
    /// Returns the primary that the node follows or is about to follow.
    pub(super) fn target<'a>(&'a self, replica: &'a ReplicaSide) -> Option<&'a PrimaryAddress> {
        replica.target().or(self.next_target.as_ref())
    }

    /// Whether the node follows a primary or is about to.
    pub(super) fn is_replica(&self, replica: &ReplicaSide) -> bool {
        self.target(replica).is_some()
    }

    /// Whether the node follows a primary, and made no writes of its own from journal batch `number` on.
    pub(super) fn follows_at(&self, replica: &ReplicaSide, number: u64) -> bool {
        replica.target().is_some() && number >= self.demoted_number
    }

    pub(super) fn is_changing(&self) -> bool {
        self.queued.is_some()
    }

    /// Whether the node has become a replica, but some of its own writes are not in its stream yet.
    pub(super) fn awaits_demotion(&self) -> bool {
        self.next_target.is_some()
    }

    /// Makes role changes wait until [`ControlExecutor::end_change`].
    pub(super) fn defer_changes(&mut self) {
        self.queued = Some(VecDeque::new());
    }
}

impl ControlExecutor {
    /// Starts a role change, or queues it if another is in progress.
    pub(super) fn begin_change(
        &mut self,
        io: &mut ShardIo,
        target: Option<PrimaryAddress>,
        answer: Answer<Option<bool>>,
    ) {
        if let Some(waiting) = &mut self.roles.queued {
            return waiting.push_back((target, answer));
        }
        if self.roles.target(&self.replica) == target.as_ref() {
            return answer.send(io, None);
        }
        self.roles.defer_changes();
        self.roles.next_target = None;
        self.replica.request_close(answer);
        self.try_finish_closing_link(io);
    }

    /// Ends the current role change and starts any queued ones.
    pub(super) fn end_change(&mut self, io: &mut ShardIo) {
        for (target, answer) in self.roles.queued.take().into_iter().flatten() {
            self.begin_change(io, target, answer);
        }
    }

    /// Switches the control executor to the role that all shards have switched to. `number` is the number of the first
    /// journal batch after their switch.
    pub(super) fn change_role(&mut self, io: &mut ShardIo, target: Option<PrimaryAddress>, number: u64) {
        match target {
            Some(target) => {
                (self.roles.next_target, self.roles.demoted_number) = (Some(target), number);
                self.drive_primary(io, PrimaryEvent::Demoted { number });
            }
            None => {
                self.replica.mark_position_known();
                self.migrations.resume_inherited_removals(io, &mut self.replica, self.cluster.as_deref());
                self.drive_primary(io, PrimaryEvent::Promoted);
            }
        }
    }

    /// Starts following the pending primary, once the stream of the node's own writes has ended.
    pub(super) fn follow_pending_primary(&mut self, io: &mut ShardIo) {
        if let Some(target) = self.roles.next_target.take() {
            self.replica.follow(&self.env.config, &self.primary, target);
            self.drive_link(io, LinkEvent::Tick { applied: 0 });
        }
    }
}
