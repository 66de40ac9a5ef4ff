//! Carries out a [`Chore`]: a purge if it has one, a barrier, and a wait for the commit.
//!
//! Invariants
//! - The shards work on one chore at a time. One that is no longer due ends when they have reported.
//! - Every shard reports at the barrier, so its earlier reports, such as that of a flush, have arrived too.
//! - A purge ends only when the node's files have its deletions, because the record that follows survives a crash.

use super::GroupClusterSide;
use crate::cluster::groups::Chore;
use crate::control::barriers::Barriers;
use crate::control::cluster::Migrations;
use crate::control::{ControlExecutor, Env};
use crate::shard::ShardIo;
use crate::shard::barrier::BarrierWork;
use crate::slots::SlotSet;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Idle,
    Purging,
    Purged,
    Draining,
    Drained,
}

#[derive(Default)]
pub(in crate::control::cluster) struct Chores {
    ticket: u64,
    stage: Stage,
    /// The number of shards that have yet to report at the barrier, and the slots in which the others have keys.
    unreported: usize,
    used: SlotSet,
    /// The number of the first journal batch after the last barrier.
    drained_below: u64,
}

impl Chores {
    pub(in crate::control::cluster) fn drained_below(&self) -> u64 {
        self.drained_below
    }

    pub(in crate::control::cluster) fn on_purged(&mut self) {
        self.stage = Stage::Purged;
    }

    pub(super) fn on_shard_report(&mut self, used: &SlotSet) {
        (self.unreported, self.used) = (self.unreported.saturating_sub(1), self.used.union(used));
    }

    fn drain(&mut self, io: &mut ShardIo, barriers: &mut Barriers, chore: &Chore) {
        let inspected = if let Chore::Inspect(slots) = chore { slots.clone() } else { Default::default() };
        let has_purged = self.stage == Stage::Purged;
        (self.stage, self.unreported, self.used) = (Stage::Draining, io.shards(), SlotSet::default());
        let after = move |executor: &mut ControlExecutor, _: &mut ShardIo, number| {
            if has_purged {
                executor.migrations.await_disk(&executor.env);
            }
            if let Some(side) = &mut executor.group_cluster {
                (side.chores.stage, side.chores.drained_below) = (Stage::Drained, number);
            }
        };
        barriers.request(io, BarrierWork::Drain { inspected }, Box::new(after));
    }
}

impl GroupClusterSide {
    pub(super) fn advance_chore(
        &mut self,
        io: &mut ShardIo,
        env: &Env,
        migrations: &Migrations,
        barriers: &mut Barriers,
    ) {
        let may_begin = !self.needs_step && self.is_settled();
        let (Some((ticket, chore)), chores) = (self.machine.chore(), &mut self.chores) else { return };
        let is_committed = env.shared.committed() >= chores.drained_below && !migrations.awaits_disk();
        match (chores.stage, chore) {
            (Stage::Purging | Stage::Draining, _) => {}
            (Stage::Drained, _) if chores.unreported > 0 => {}
            (Stage::Drained, _) if chores.ticket == *ticket => {
                if is_committed || *chore == Chore::Drain {
                    (chores.stage, self.needs_step) = (Stage::Idle, true);
                    self.machine.on_chore_done(chores.ticket, (&chores.used).into());
                }
            }
            (Stage::Purged, _) if chores.ticket == *ticket => chores.drain(io, barriers, chore),
            _ if !may_begin => {}
            (_, Chore::Purge(_)) if migrations.is_importing() => {}
            (_, Chore::Purge(slots)) => {
                (chores.ticket, chores.stage) = (*ticket, Stage::Purging);
                migrations.purge_for_group(io, slots.into());
            }
            (_, Chore::Drain | Chore::Commit | Chore::Inspect(_)) => {
                chores.ticket = *ticket;
                chores.drain(io, barriers, chore);
            }
        }
    }
}
