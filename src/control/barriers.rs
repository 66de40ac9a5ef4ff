//! The queue of barriers: work that all shards do at one logical moment. `shard/replication/barrier.rs` runs each one.
//!
//! Invariants
//! - One barrier runs at a time, in request order.
//! - A continuation runs only when shard 0 reports that its barrier has passed, never during the request.

use std::collections::VecDeque;

use super::ControlExecutor;
use crate::observe::replication::LoadingStatus;
use crate::shard::barrier::BarrierWork;
use crate::shard::orders::Order;
use crate::shard::{Message, ShardIo, WritePauseReason};

/// A continuation that runs after a barrier (work that all shards do at one logical moment). It receives the number of
/// the first journal batch after the barrier.
type AfterBarrier = Box<dyn FnOnce(&mut ControlExecutor, &mut ShardIo, u64)>;

#[derive(Default)]
pub(crate) struct Barriers {
    /// Barriers that have not started yet.
    queued: VecDeque<(BarrierWork, AfterBarrier)>,
    /// The continuation of the barrier in progress.
    running: Option<AfterBarrier>,
    /// The final status of each load that a queued or running barrier ends.
    ending_loads: VecDeque<LoadingStatus>,
}

impl Barriers {
    /// Runs `work` on all shards at one logical moment, then calls `after` with the number of the first journal batch
    /// after that moment.
    pub(crate) fn request(&mut self, io: &mut ShardIo, work: BarrierWork, after: AfterBarrier) {
        self.queued.push_back((work, after));
        self.start_next(io);
    }

    /// Requests a barrier that ends a load. Shards answer LOADING until it has passed, so INFO shows `load` meanwhile.
    pub(crate) fn end_load(&mut self, io: &mut ShardIo, load: LoadingStatus, work: BarrierWork, after: AfterBarrier) {
        self.ending_loads.push_back(load);
        let after = move |executor: &mut ControlExecutor, io: &mut ShardIo, number| {
            executor.barriers.ending_loads.pop_front();
            after(executor, io, number);
        };
        self.request(io, work, Box::new(after));
    }

    pub(crate) fn ending_load(&self) -> Option<LoadingStatus> {
        self.ending_loads.front().copied()
    }

    /// Ends a pause of client writes. This is queued as a barrier, so that it cannot overtake the barrier that starts
    /// the pause.
    pub(crate) fn resume_writes(&mut self, io: &mut ShardIo, why: WritePauseReason) {
        self.request(io, BarrierWork::HoldWrites { why, hold: false }, Box::new(|_, _, _| ()));
    }

    /// Ends the barrier in progress and returns its continuation. The caller must run the continuation and then call
    /// [`Self::start_next`].
    pub(crate) fn finish(&mut self) -> Option<AfterBarrier> {
        self.running.take()
    }

    /// Starts the oldest queued barrier, unless a barrier is in progress.
    pub(crate) fn start_next(&mut self, io: &mut ShardIo) {
        if self.running.is_none()
            && let Some((work, after)) = self.queued.pop_front()
        {
            self.running = Some(after);
            io.post(0, Message::order(Order::PassBarrier(work)));
        }
    }
}
