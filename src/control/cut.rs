//! Starts a snapshot on all shards at one logical moment (the cut), for a file or for replicas, and reports the cut's
//! position in the replication stream.
//!
//! Invariants
//! - On a replica, the primary's stream is paused and fully applied at the cut, so the cut has an exact offset.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::ControlExecutor;
use super::barriers::Barriers;
use crate::base::{clock, memory};
use crate::config::Config;
use crate::journal::stream::CutAt;
use crate::shard::ShardIo;
use crate::shard::barrier::BarrierWork;
use crate::shard::orders::CutStats;
use crate::snapshot::{SnapshotFormat, SnapshotHeader};

/// The snapshot to start.
pub(super) struct CutRequest {
    pub id: u64,
    pub format: SnapshotFormat,
    /// Whether the shards must log all writes that follow the snapshot.
    pub logs: bool,
    /// Whether this is a repair during a save.
    pub is_beside_save: bool,
}

/// The position of a snapshot's cut (the logical moment that it captures), and metadata about the data set at that
/// point.
pub(super) struct Cut {
    pub at: CutAt,
    pub header: SnapshotHeader,
    /// The number of changes to the data since the process started.
    pub changes: u64,
}

/// A callback that runs when all shards have started a snapshot.
type SnapshotStartedCallback = Box<dyn FnOnce(&mut ControlExecutor, &mut ShardIo, Cut)>;

impl CutRequest {
    /// Queues the barrier at which all shards start the snapshot.
    fn queue(self, io: &mut ShardIo, config: &Config, barriers: &mut Barriers, then: SnapshotStartedCallback) {
        let CutRequest { id, format, logs, is_beside_save } = self;
        let stats = Arc::new(CutStats::new(config.databases as usize));
        let begin = match is_beside_save {
            true => BarrierWork::CopyKeys { id, stats: stats.clone() },
            false => BarrierWork::BeginSnapshot { id, format, logs, stats: stats.clone(), walks: Default::default() },
        };
        let after = move |executor: &mut ControlExecutor, io: &mut ShardIo, number| {
            let at = if executor.roles.follows_at(&executor.replica, number) {
                let offset = executor.primary.machine.stream().offset();
                CutAt::Offset { offset, db: executor.replica.stream.database().into() }
            } else {
                CutAt::Number(number)
            };
            let header = SnapshotHeader {
                unix_s: clock::unix_ms() / 1000,
                used_memory: memory::used_bytes(),
                databases: executor.env.config.databases,
                shards: io.shards() as u32,
                sizes: stats.sizes(),
                libraries: stats.libraries.get().cloned().unwrap_or_default(),
                may_have_local_writes: executor.replica.may_have_local_writes,
            };
            then(executor, io, Cut { at, header, changes: stats.changes.load(Ordering::Relaxed) });
        };
        barriers.request(io, begin, Box::new(after));
    }
}

impl ControlExecutor {
    /// Starts a snapshot on all shards. It first pauses the stream from a primary, and waits until the shards have
    /// applied all commands already sent to them. Even a primary may have such a stream by the time of the cut.
    pub(super) fn take_snapshot(&mut self, io: &mut ShardIo, request: CutRequest, then: SnapshotStartedCallback) {
        let then: SnapshotStartedCallback = Box::new(move |executor, io, cut| {
            then(executor, io, cut);
            executor.release_stream(io);
        });
        self.hold_stream(
            io,
            Box::new(move |executor, io| request.queue(io, &executor.env.config, &mut executor.barriers, then)),
        );
    }
}
