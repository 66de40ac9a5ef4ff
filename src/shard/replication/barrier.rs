//! A barrier across all shards, used to start a snapshot or change the node's role. `control/barriers.rs` queues the
//! requests.
//!
//! It runs on the first shard, as a task that locks every key on every shard, so no command changes data meanwhile. An
//! eviction already in progress could still write to the log. Each shard therefore holds back its log batch during the
//! barrier, so that such writes are ordered after it.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use crate::commands::Error;
use crate::commands::traits::CombinedFlags;
use crate::runtime::{Core, SocketId};
use crate::shard::control::ControlRequest;
use crate::shard::data::repair_copy::copy_for_repair;
use crate::shard::failover::resigning;
use crate::shard::limits::BUSY_RETRY;
use crate::shard::loading::install_repair;
use crate::shard::mesh::tasks::{ask_control, on_all};
use crate::shard::orders::CutStats;
use crate::shard::role::Loading;
use crate::shard::{Env, Shard, ShardIo, WritePauseReason, send_to_control};
use crate::slots::Ranges;
use crate::snapshot::SnapshotFormat;
use crate::snapshot::walks::Walks;
use crate::transaction::locks::Mode;

/// The socket id for work that no client requested.
pub(crate) const NO_CLIENT: SocketId = SocketId { index: u32::MAX, generation: u32::MAX };

/// How often a load checks whether the old data is freed.
const FREEING_POLL: Duration = Duration::from_millis(1);

/// The work that every shard performs at a barrier, as ordered by the control executor.
pub(crate) enum BarrierWork {
    /// Start a snapshot. If `logs` is true, also turn the write log on, unless this node is a replica.
    BeginSnapshot {
        id: u64,
        format: SnapshotFormat,
        logs: bool,
        stats: Arc<CutStats>,
        walks: Walks,
    },
    /// Make the cut of a repair during a save, and keep the locks until its keys are copied.
    CopyKeys {
        id: u64,
        stats: Arc<CutStats>,
    },
    /// Start a digest for GROUP VERIFY. A primary logs `marker` at exactly this place in its stream.
    BeginDigest {
        id: u64,
        marker: Option<String>,
    },
    TurnLogOff,
    /// Report that all earlier commands have run, and a slot with keys for each range of `inspected` that has any.
    Drain {
        inspected: Ranges,
    },
    /// Set whether a slot migration needs the write log.
    LogForExport(bool),
    /// Pause or resume writing clients.
    HoldWrites {
        why: WritePauseReason,
        hold: bool,
    },
    /// Start loading a snapshot from the primary. If `flushes` is true, delete and free the current data first.
    BeginLoading {
        id: u64,
        mode: Loading,
        flushes: bool,
    },
    /// Replace the current data with the loaded data.
    FinishLoading {
        id: u64,
    },
    /// Merge the loaded data into the current data, and add the resulting number of keys to `keys`.
    FinishRepair {
        id: u64,
        keys: Arc<AtomicU64>,
        /// Whether the append-only file needs the changes as commands.
        logs: bool,
    },
    /// Drop the partly loaded data.
    AbortLoading {
        id: u64,
    },
    /// The node's files are loaded: start serving in the configured role.
    Restored {
        logs: bool,
    },
}

/// Runs `work` on every shard at one logical moment: no write is half done, and each log batch is entirely before
/// or after it.
pub(super) fn start_barrier(env: &Env, work: BarrierWork) {
    let Some((core, tasks)) = env.executor() else {
        return; // the executor is stopping
    };
    tasks.spawn(async move {
        if let BarrierWork::HoldWrites { why: WritePauseReason::Failover, hold: true } = work {
            resigning::drain(&core).await;
        }
        // An endless script must not prevent shutdown, so the shutdown barrier proceeds without the locks if a script
        // is busy. That is safe, because none of the script's writes is in the log.
        let locked = match work {
            BarrierWork::HoldWrites { why: WritePauseReason::Shutdown, .. } => lock_all_unless_busy(&core).await,
            _ => lock_all(&core).await.map(Ok),
        };
        let Some(lock) = locked else { return };
        if let BarrierWork::FinishRepair { id, logs, .. } = work {
            install_repair(&core, id, logs).await;
        }
        let marker = if let BarrierWork::BeginDigest { marker, .. } = &work { marker.clone() } else { None };
        let copy = match work {
            BarrierWork::CopyKeys { id, .. } => {
                Some((id, ask_control(&core, move |answer| ControlRequest::RepairNames { id, answer })))
            }
            _ => None,
        };
        let flushes = matches!(work, BarrierWork::BeginLoading { flushes: true, .. });
        hold_logs(&core, move |shard, io| shard.at_barrier(io, &work)).await;
        if let Some(marker) = marker {
            core.with(|shard, io| shard.log_marker(io, &marker));
        }
        let number = release_logs(&core).await;
        let report = |_: &mut Shard, io: &mut ShardIo| send_to_control(io, ControlRequest::BarrierPassed { number });
        if !flushes {
            core.with(report);
        }
        if let Some((id, names)) = copy
            && let Some(names) = names.await.flatten()
        {
            copy_for_repair(&core, id, names).await;
        }
        if let Ok(lock) = lock {
            core.with(|shard, io| shard.end_transaction(io, lock));
        }
        if flushes {
            await_freed_data(&core).await;
            core.with(report);
        }
    });
}

/// Waits until all shards have freed the deleted data. A load would outrun that, and need memory for both data sets.
async fn await_freed_data(core: &Rc<Core<Shard>>) {
    while on_all(core, |shard, _| shard.data.upkeep().pending_frees() > 0).await.contains(&true) {
        core.tasks.sleep(FREEING_POLL).await;
    }
}

/// Locks all keys on all shards. Returns the transaction that the caller must end.
pub(crate) async fn lock_all(core: &Rc<Core<Shard>>) -> Option<usize> {
    loop {
        match lock_all_unless_busy(core).await? {
            Ok(lock) => return Some(lock),
            // Waiting in the lock queue would block every later command for as long as the script runs.
            Err(_) => core.tasks.sleep(BUSY_RETRY).await,
        }
    }
}

async fn lock_all_unless_busy(core: &Rc<Core<Shard>>) -> Option<Result<usize, Error>> {
    let (sender, receiver) = core.tasks.oneshot();
    let shards: Vec<usize> = (0..core.with(|shard, _| shard.env.shards())).collect();
    core.with(|shard, io| {
        shard.transactor().lock_all(io, &shards, NO_CLIENT, Mode::Exclusive, CombinedFlags::default(), sender)
    });
    receiver.await
}

/// Runs `work` on every shard while all locks are held. Returns the number of the first log batch after the barrier.
pub(crate) async fn run_at_barrier(
    core: &Rc<Core<Shard>>,
    work: impl Fn(&mut Shard, &mut ShardIo) + Send + Sync + 'static,
) -> u64 {
    hold_logs(core, work).await;
    release_logs(core).await
}

/// Makes every shard send its writes so far, hold back later ones, and run `work`.
async fn hold_logs(core: &Rc<Core<Shard>>, work: impl Fn(&mut Shard, &mut ShardIo) + Send + Sync + 'static) {
    let work = Arc::new(work);
    on_all(core, move |shard, io| {
        shard.close_log(io);
        shard.data.log_mut().hold();
        work(shard, io);
    })
    .await;
}

/// Lets the shards send their writes again. Returns the number of the next batch.
async fn release_logs(core: &Rc<Core<Shard>>) -> u64 {
    let number = core.with(|shard, _| shard.env.shared.sequencer.next());
    on_all(core, |shard, _| shard.data.log_mut().release()).await;
    number
}
