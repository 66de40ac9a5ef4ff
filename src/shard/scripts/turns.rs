//! Shares a shard's time among the scripts that need another time slice.
//!
//! Every second slice goes to the oldest script. Thresholds apply to a script's own running time, so with equal shares
//! `n` endless scripts would take `n` times as long to make the node busy. The other slices go alternately to the script
//! that has run least, so that a short one ends soon, and to the one that has waited longest.
//!
//! Invariants
//! - The oldest script gets at least every second slice, and no script starves.
//! - Other clients wait for about one slice, however many scripts are queued.

use std::collections::{BTreeMap, BTreeSet};

use super::{Attempt, Job, Scripts};
use crate::base::clock;
use crate::shard::limits::SCRIPT_SLICE;
use crate::shard::{Env, Shard, ShardIo};

#[derive(Default)]
pub(super) struct Turns {
    /// The waiting scripts by ticket. Tickets rise in the order of arrival.
    queue: BTreeMap<u64, (Box<Job>, Attempt)>,
    /// The start and the ticket of each script in `queue`.
    by_start: BTreeSet<(u64, u64)>,
    /// The running time and the ticket of each script in `queue`.
    by_running_time: BTreeSet<(u64, u64)>,
    last_ticket: u64,
    slices: u64,
    is_scheduled: bool,
}

impl Turns {
    fn push(&mut self, job: Box<Job>, attempt: Attempt) {
        self.last_ticket += 1;
        self.by_start.insert((job.started(), self.last_ticket));
        self.by_running_time.insert((job.running_ticks(), self.last_ticket));
        self.queue.insert(self.last_ticket, (job, attempt));
    }

    fn pop(&mut self) -> Option<(Box<Job>, Attempt)> {
        let ticket = match self.slices % 4 {
            0 => *self.queue.first_key_value()?.0,
            2 => self.by_running_time.first()?.1,
            _ => self.by_start.first()?.1,
        };
        let (job, attempt) = self.queue.remove(&ticket)?;
        self.by_start.remove(&(job.started(), ticket));
        self.by_running_time.remove(&(job.running_ticks(), ticket));
        Some((job, attempt))
    }
}

impl Shard {
    /// Resumes queued scripts until they have used up a slice.
    fn run_script_turn(&mut self, io: &mut ShardIo) {
        let turns = &mut self.scripts.turns;
        turns.is_scheduled = false;
        turns.slices += 1;
        let began = clock::ticks();
        for _ in 0..turns.queue.len() {
            let Some((mut job, attempt)) = self.scripts.turns.pop() else { break };
            job.end_wait();
            let progress = self.resume_script(io, &job, attempt);
            self.continue_script(io, job, progress);
            if u128::from(self.metrics.nanoseconds_since(began)) >= SCRIPT_SLICE.as_nanos() {
                break;
            }
        }
        self.scripts.schedule_script_turn(&self.env);
    }
}

impl Scripts {
    fn schedule_script_turn(&mut self, env: &Env) {
        let turns = &mut self.turns;
        if turns.is_scheduled || turns.queue.is_empty() {
            return;
        }
        let Some((core, tasks)) = env.executor() else { return };
        turns.is_scheduled = true;
        tasks.spawn(async move {
            core.tasks.turn().await;
            core.with(Shard::run_script_turn);
        });
    }

    pub(super) fn queue_for_turn(&mut self, env: &Env, job: Box<Job>, attempt: Attempt) {
        // The first slices of a burst all run in one tick, which a group must not take for a hang.
        env.shared.pulse(env.id);
        self.turns.push(job, attempt);
        self.schedule_script_turn(env);
    }
}
