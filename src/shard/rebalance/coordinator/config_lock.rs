//! The lock that makes changes to node-wide settings (configuration, users, hot keys) run one at a time, on the first
//! shard, in arrival order.

use std::collections::VecDeque;
use std::rc::Rc;

use crate::runtime::Core;
use crate::runtime::task::{Receiver, Sender, Tasks};
use crate::shard::Shard;
use crate::shard::mesh::tasks::ask_task;

/// A FIFO lock that serialises configuration changes. Each waiter is a client command or a role change, so their number
/// is bounded.
#[derive(Default)]
pub(super) struct ConfigLock {
    taken: bool,
    waiting: VecDeque<Sender<()>>,
}

impl ConfigLock {
    /// Acquires the lock, or returns a receiver that resolves once the caller holds it.
    fn take(&mut self, tasks: &Tasks) -> Option<Receiver<()>> {
        if !std::mem::replace(&mut self.taken, true) {
            return None;
        }
        let (sender, receiver) = tasks.oneshot();
        self.waiting.push_back(sender);
        Some(receiver)
    }

    fn release(&mut self) {
        match self.waiting.pop_front() {
            Some(next) => next.send(()),
            None => self.taken = false,
        }
    }
}

/// Runs `work` on the first shard under the configuration lock. Returns `None` only if the process exits first.
pub(in crate::shard) async fn with_config_lock<R, W>(
    core: &Rc<Core<Shard>>,
    work: impl FnOnce(Rc<Core<Shard>>) -> W + Send + 'static,
) -> Option<R>
where
    R: Send + 'static,
    W: Future<Output = R> + 'static,
{
    let task = move |core: Rc<Core<Shard>>| async move {
        if let Some(turn) = core.with(|shard, _| shard.coordinator.config_lock.take(&core.tasks)) {
            turn.await;
        }
        let result = work(core.clone()).await;
        core.with(|shard, _| shard.coordinator.config_lock.release());
        result
    };
    ask_task(core, 0, task).await
}
