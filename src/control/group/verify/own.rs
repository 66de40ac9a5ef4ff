//! This member's digest for GROUP VERIFY, on the primary and on a replica alike.
//!
//! Invariants
//! - The shards run one snapshot at a time, so the digest holds that turn from its preparation to its end.
//! - Save points and automatic rewrites wait for it. It gives way to every snapshot that a client, a replica or a
//!   shutdown waits for.

use super::wire::{Progress, Report};
use crate::control::{ControlExecutor, order_all};
use crate::keyspace::DataDigest;
use crate::shard::ShardIo;
use crate::shard::barrier::BarrierWork;
use crate::shard::orders::Order;

pub(super) struct OwnDigest {
    pub report: Report,
    /// The last report that the primary was sent.
    pub sent: Option<Report>,
    turn: Option<Turn>,
}

/// The digest's turn among the node's snapshots.
#[derive(Default)]
struct Turn {
    snapshot: u64,
    /// The end of the node's stream when the cut was requested.
    offset: Option<u64>,
    /// The number of shards, once all have passed the cut.
    shards: Option<usize>,
    finished_shards: usize,
    digest: DataDigest,
}

impl ControlExecutor {
    pub(super) fn prepare_digest(&mut self, io: &mut ShardIo, round: u64) {
        self.drop_digest(io);
        self.verifier.own =
            Some(OwnDigest { report: Report { round, progress: Progress::Busy }, sent: None, turn: None });
    }

    /// Takes the turn when it is free, and returns it when the digest is complete or a snapshot needs it.
    pub(super) fn step_digest(&mut self, io: &mut ShardIo) {
        let Some(own) = &mut self.verifier.own else { return };
        let machine = &mut self.primary.machine;
        let must_give_way = machine.has_waiting_replicas()
            || self.shutdown.is_pending()
            || self.files.awaits_snapshot(&self.env.config)
            || self.files.is_loading(&self.replica);
        match own.turn {
            Some(Turn { offset: Some(offset), shards, finished_shards, digest, .. })
                if shards == Some(finished_shards) =>
            {
                self.end_digest(io, Progress::Done { offset, digest });
            }
            Some(_) if must_give_way => {
                self.interrupt_digest(io);
                self.start_scheduled_save(io);
            }
            None if own.report.progress == Progress::Busy && !must_give_way && machine.may_save() => {
                own.turn = Some(Turn { snapshot: machine.begin_saving(false), ..Turn::default() });
                own.report.progress = Progress::Ready;
            }
            Some(_) | None => {}
        }
    }

    /// Starts the digest on all shards. The primary logs `marker` at the cut. A replica has just reached that marker,
    /// and takes nothing more from its stream until the cut.
    pub(super) fn cut_digest(&mut self, io: &mut ShardIo, marker: Option<String>) {
        let offset = self.primary.machine.stream().offset();
        let Some(turn) = self.turn().filter(|turn| turn.offset.is_none()) else { return };
        turn.offset = Some(offset);
        let id = turn.snapshot;
        let after = move |executor: &mut ControlExecutor, io: &mut ShardIo, _| {
            if let Some(turn) = executor.turn().filter(|turn| turn.snapshot == id) {
                turn.shards = Some(io.shards());
            }
            executor.release_stream(io);
        };
        let begin = move |executor: &mut ControlExecutor, io: &mut ShardIo| {
            executor.barriers.request(io, BarrierWork::BeginDigest { id, marker }, Box::new(after));
        };
        self.hold_stream(io, Box::new(begin));
    }

    pub(in crate::control) fn on_shard_digested(&mut self, id: u64, digest: DataDigest) {
        if let Some(turn) = self.turn().filter(|turn| turn.snapshot == id) {
            turn.digest.join(digest);
            turn.finished_shards += 1;
        }
    }

    pub(in crate::control) fn is_digesting(&mut self, id: u64) -> bool {
        self.turn().is_some_and(|turn| turn.snapshot == id)
    }

    /// Makes room for a snapshot, if a digest holds the turn.
    pub(in crate::control) fn interrupt_digest(&mut self, io: &mut ShardIo) {
        self.end_digest(io, Progress::Interrupted);
    }

    pub(super) fn drop_digest(&mut self, io: &mut ShardIo) {
        self.interrupt_digest(io);
        self.verifier.own = None;
    }

    fn end_digest(&mut self, io: &mut ShardIo, progress: Progress) {
        let Some(own) = &mut self.verifier.own else { return };
        let Some(Turn { snapshot: id, .. }) = own.turn.take() else { return };
        own.report.progress = progress;
        order_all(io, || Order::AbortSnapshot { id });
        let now_ms = self.primary.now_ms();
        self.primary.machine.end_saving(now_ms);
        self.run_primary_actions(io);
    }

    fn turn(&mut self) -> Option<&mut Turn> {
        self.verifier.own.as_mut()?.turn.as_mut()
    }
}
