//! Shares a shard's time among the scripts that need another time slice.
//!
//! Slices go alternately to the oldest script and to the next one in the queue. Thresholds apply to a script's own
//! running time, so with equal shares `n` endless scripts would take `n` times as long to make the node busy.
//!
//! Invariants
//! - The oldest script gets at least every second slice, and no script starves.
//! - Other clients wait for about one slice, however many scripts are queued.

use std::collections::VecDeque;

use super::{Attempt, Job};
use crate::base::clock;
use crate::shard::limits::SCRIPT_SLICE;
use crate::shard::{Shard, ShardIo};

#[derive(Default)]
pub(super) struct Turns {
    queue: VecDeque<(Box<Job>, Attempt)>,
    favours_oldest: bool,
    is_scheduled: bool,
}

impl Turns {
    fn pop(&mut self) -> Option<(Box<Job>, Attempt)> {
        if !self.favours_oldest {
            return self.queue.pop_front();
        }
        let (oldest, _) = self.queue.iter().enumerate().min_by_key(|(_, (job, _))| job.started())?;
        self.queue.remove(oldest)
    }
}

impl Shard {
    pub(super) fn queue_for_turn(&mut self, job: Box<Job>, attempt: Attempt) {
        self.scripts.turns.queue.push_back((job, attempt));
        self.schedule_script_turn();
    }

    fn schedule_script_turn(&mut self) {
        let turns = &mut self.scripts.turns;
        if turns.is_scheduled || turns.queue.is_empty() {
            return;
        }
        let Some((core, tasks)) = self.env.executor() else { return };
        turns.is_scheduled = true;
        tasks.spawn(async move {
            core.tasks.turn().await;
            core.with(Shard::run_script_turn);
        });
    }

    /// Resumes queued scripts until they have used up a slice.
    fn run_script_turn(&mut self, io: &mut ShardIo) {
        let turns = &mut self.scripts.turns;
        (turns.is_scheduled, turns.favours_oldest) = (false, !turns.favours_oldest);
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
        self.schedule_script_turn();
    }
}
