//! A barrier over all cores: what a snapshot and a change of the node's role begin with.
//!
//! All of it runs on the first shard, as a task that locks every key of every core. Nobody changes anything then; should an eviction that had begun, it
//! enters the log as anybody; so the log is held meanwhile, and what it does counts as after the moment.

use std::rc::Rc;
use std::sync::Arc;

use crate::commands::Error;
use crate::commands::traits::Traits;
use crate::runtime::{Core, SocketId};
use crate::shard::control::Control;
use crate::shard::fanout::on_all;
use crate::shard::limits::BUSY_RETRY;
use crate::shard::orders::CutFigures;
use crate::shard::role::Loading;
use crate::shard::{Hold, Shard, ShardIo};
use crate::snapshot::SnapshotFormat;
use crate::transaction::locks::Mode;

/// The author of what no client has asked for.
pub const NOBODY: SocketId = SocketId { index: u32::MAX, generation: u32::MAX };

/// What the replication executor lets every core do at the moment.
pub enum BarrierWork {
    /// `logs`: the log is on from here, unless this is a replica.
    BeginSnapshot {
        id: u64,
        format: SnapshotFormat,
        logs: bool,
        figures: Arc<CutFigures>,
    },
    TurnLogOff,
    /// Whether a slot migration needs the log.
    LogForExport(bool),
    /// Clients that write wait, or no longer.
    HoldWrites {
        why: Hold,
        hold: bool,
    },
    /// A snapshot of the primary comes. `flushes`: the data go first.
    BeginLoading {
        id: u64,
        mode: Loading,
        flushes: bool,
    },
    /// What was loaded takes the place of the data.
    FinishLoading {
        id: u64,
    },
    /// What was loaded is dropped.
    AbortLoading {
        id: u64,
    },
    /// The data of the node's files are there: it serves, in the role that it is configured to have.
    Restored {
        logs: bool,
    },
}

impl Shard {
    /// Lets every core do something at one moment: no write is half done, and each batch of the log is wholly before or wholly behind it.
    pub fn pass_barrier(&mut self, work: BarrierWork) {
        let Some((core, tasks)) = self.executor() else {
            return; // the executor is ending
        };
        tasks.spawn(async move {
            // A script that does not end must not keep the process from ending. None of its writes is in the log.
            let locked = match work {
                BarrierWork::HoldWrites { why: Hold::Shutdown, .. } => lock_all_unless_busy(&core).await,
                _ => lock_all(&core).await.map(Ok),
            };
            let Some(lock) = locked else { return };
            let number = run_at_barrier(&core, move |shard, io| shard.at_barrier(io, &work)).await;
            core.with(|shard, io| {
                shard.tell_replication(io, Control::BarrierPassed { number });
                if let Ok(lock) = lock {
                    shard.end_transaction(io, lock);
                }
            });
        });
    }
}

/// Locks everything on all cores; the transaction to be ended then.
pub async fn lock_all(core: &Rc<Core<Shard>>) -> Option<usize> {
    loop {
        match lock_all_unless_busy(core).await? {
            Ok(lock) => return Some(lock),
            // To wait in line would hold up everybody behind it for as long as the script runs.
            Err(_) => core.tasks.sleep(BUSY_RETRY).await,
        }
    }
}

async fn lock_all_unless_busy(core: &Rc<Core<Shard>>) -> Option<Result<usize, Error>> {
    let (sender, receiver) = core.tasks.oneshot();
    core.with(|shard, io| shard.lock_all(io, NOBODY, Mode::Exclusive, Traits::default(), sender));
    receiver.await
}

/// Lets every core do something while all locks are held. The number that the first batch of the log behind it will have.
pub async fn run_at_barrier(
    core: &Rc<Core<Shard>>,
    work: impl Fn(&mut Shard, &mut ShardIo) + Send + Sync + 'static,
) -> u64 {
    let work = Arc::new(work);
    on_all(core, move |shard, io| {
        shard.close_log(io);
        shard.data.log.hold();
        work(shard, io);
    })
    .await;
    let number = core.with(|shard, _| shard.shared.sequencer.next());
    on_all(core, |shard, _| shard.data.log.release()).await;
    number
}
