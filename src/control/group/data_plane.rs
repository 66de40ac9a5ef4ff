//! Connects the group's state machine to replication and the shards: describes their state as [`Data`], and carries out
//! the [`Orders`].
//!
//! Invariants
//! - Acknowledgements and commits stop in the step in which the orders say so. The role follows when the shards can.
//! - One role change runs at a time.

use std::sync::atomic::Ordering;

use tracing::warn;

use super::commit::CommitPoint;
use super::health;
use crate::base::clock;
use crate::config::{Durability, PrimaryAddress};
use crate::control::barriers::Barriers;
use crate::control::replication::primary::Primary;
use crate::control::replication::replica::io::ReplicaSide;
use crate::control::{ControlExecutor, Env, order_all, release_replies};
use crate::group::{Access, Data, Duty, EpochId, History, MemberId, Orders};
use crate::shard::barrier::BarrierWork;
use crate::shard::orders::Order;
use crate::shard::{Message, ShardIo, WritePauseReason};

/// The longest wait before a link to the primary that makes no progress is made again.
const MAX_STALL_MS: u64 = 60_000;
/// Within a large value the wait is longer by a millisecond for this many received bytes, up to a limit. The primary
/// may be waiting for its disk, and a new link would start the value again.
const PENDING_BYTES_PER_MS: u64 = 1 << 10;
const MAX_EXTRA_PATIENCE_MS: u64 = 10_000;

#[derive(Default)]
pub(super) struct DataPlane {
    /// The duty that the node has, or is changing to.
    duty: Duty,
    is_changing_role: bool,
    /// Whether the files found at the start are loaded.
    has_loaded: bool,
    /// On the primary.
    pub commit_point: Option<CommitPoint>,
    /// On a follower: the last offset that it has acknowledged on the current link.
    acknowledged: Option<u64>,
    lease_until_ms: u64,
    access: Access,
    pauses_writes: bool,
    /// The number of pauses so far, which tells the confirmation of the current one from that of an earlier one.
    pauses: u64,
    /// Once writes are paused: the number of the first batch after the last write.
    paused_below: Option<u64>,
    /// On a follower that is behind: its offset, since when it has not moved, and how long to wait for that.
    stall: Option<(u64, u64, u64)>,
}

impl DataPlane {
    /// Sends the acknowledgement or publishes the commit that is due. Returns whether there was one. Runs in every
    /// tick.
    #[inline]
    pub(super) fn advance(
        &mut self,
        io: &mut ShardIo,
        env: &Env,
        orders: &Orders,
        primary: &Primary,
        replica: &mut ReplicaSide,
    ) -> bool {
        if self.duty != orders.duty {
            return false;
        }
        if let Some(commit_point) = &mut self.commit_point {
            let Some(below) = commit_point.advance(primary, orders) else { return orders.pauses_writes };
            if env.config.durability == Durability::Quorum {
                env.shared.set_committed(below);
                release_replies(io, &env.shared);
            }
            return true;
        }
        if !replica.is_streaming() {
            return self.acknowledged.take().is_some();
        }
        let certain = replica.applier.uncertain_from().unwrap_or(u64::MAX).min(primary.stream().offset());
        let offset = orders.acknowledgeable(certain, primary.durable_offset());
        let is_new =
            offset.is_some_and(|offset| self.acknowledged != Some(offset) && replica.acknowledge_to_group(io, offset));
        if is_new {
            self.acknowledged = offset;
        }
        is_new
    }

    /// Publishes the lease and the commands that clients may use.
    pub(super) fn update_shards(&mut self, io: &mut ShardIo, env: &Env, orders: &Orders) {
        if std::mem::replace(&mut self.lease_until_ms, orders.lease_until_ms) != orders.lease_until_ms {
            env.shared.set_lease(orders.lease_until_ms);
            release_replies(io, &env.shared);
        }
        let before = std::mem::replace(&mut self.access, orders.access);
        if before != orders.access {
            env.shared.set_group_access(orders.access);
            order_all(io, || Order::GroupAccessChanged { closes_clients: before == Access::Open });
        }
    }

    pub(super) fn update_pause(&mut self, io: &mut ShardIo, barriers: &mut Barriers, orders: &Orders) {
        if std::mem::replace(&mut self.pauses_writes, orders.pauses_writes) == orders.pauses_writes {
            return;
        }
        (self.pauses, self.paused_below) = (self.pauses + 1, None);
        let (pause, hold) = (self.pauses, orders.pauses_writes);
        let confirm = move |executor: &mut ControlExecutor, _: &mut ShardIo, number| {
            if let Some(group) = executor.group.as_mut().filter(|group| hold && group.plane.pauses == pause) {
                (group.plane.paused_below, group.needs_step) = (Some(number), true);
            }
        };
        let work = || BarrierWork::HoldWrites { why: WritePauseReason::Failover, hold };
        if hold {
            // The confirmation can end the lease, which covers only replies that have entered the reply gate. A shard
            // may pass a barrier before it flushes the last replies, but it has flushed them by the next barrier.
            barriers.request(io, work(), Box::new(|_, _, _| ()));
        }
        barriers.request(io, work(), Box::new(confirm));
    }

    /// Starts the role change that the orders call for, unless one is in progress.
    pub(super) fn update_role(
        &mut self,
        io: &mut ShardIo,
        orders: &Orders,
        id: MemberId,
        primary: &mut Primary,
        replica: &mut ReplicaSide,
    ) {
        if self.duty == orders.duty || self.is_changing_role {
            return;
        }
        (self.duty, self.is_changing_role) = (orders.duty.clone(), true);
        (self.commit_point, self.acknowledged, self.stall, replica.group_member) = (None, None, None, None);
        let target = match &self.duty {
            Duty::Idle => Some(PrimaryAddress::unknown()),
            Duty::Import(outside) => Some(outside.clone()),
            Duty::Follow { epoch, address } => {
                primary.refuse_takeover("ERR Another member of the group has become the primary.");
                replica.group_member = Some(format!("{}:{id}", EpochId::prefix(epoch.tag, epoch.number)));
                Some(PrimaryAddress::of_member(address).unwrap_or_else(PrimaryAddress::unknown))
            }
            Duty::Lead(epoch) => {
                primary.next_epoch = Some(*epoch);
                None
            }
        };
        io.post(0, Message::order(Order::ChangeRole { target, reports: true }));
    }

    pub(super) fn on_role_changed(&mut self, primary: &Primary) {
        self.is_changing_role = false;
        if let Duty::Lead(epoch) = self.duty {
            self.commit_point =
                EpochId::parse(primary.stream().history().id(), epoch.tag).map(|id| CommitPoint::new(id.start));
        }
    }

    /// Returns whether the link to the primary should be made again, because the primary is up but nothing arrives.
    /// After a partition, TCP alone can take minutes to notice that the path works again.
    pub(super) fn has_stalled(
        &mut self,
        replica: &ReplicaSide,
        offset: u64,
        is_behind: bool,
        timeout_ms: u64,
        now_ms: u64,
    ) -> bool {
        if !is_behind || !matches!(self.duty, Duty::Follow { .. }) {
            self.stall = None;
            return false;
        }
        let stall = self.stall.filter(|(at, ..)| *at == offset).unwrap_or((offset, now_ms, timeout_ms));
        let (_, since_ms, patience_ms) = *self.stall.insert(stall);
        let extra_ms = (replica.stream.pending_bytes() as u64 / PENDING_BYTES_PER_MS).min(MAX_EXTRA_PATIENCE_MS);
        let has_stalled = now_ms >= since_ms + patience_ms && replica.has_been_silent_for(patience_ms + extra_ms);
        if has_stalled {
            warn!(
                "Group: nothing has arrived from the primary for {patience_ms} ms, although it is up. Connecting again."
            );
            self.stall = Some((offset, now_ms, (2 * patience_ms).min(MAX_STALL_MS)));
        }
        has_stalled
    }
}

impl ControlExecutor {
    /// Describes the data plane for the group's state machine.
    pub(super) fn group_data(&mut self) -> Data {
        let Some(group) = &mut self.group else { return Data::default() };
        let (plane, stream) = (&mut group.plane, self.primary.machine.stream());
        // DEBUG RELOAD loads files too, but leaves the data and the role as they are.
        plane.has_loaded |= !self.files.is_restoring() && !self.roles.is_changing();
        let is_settled = plane.has_loaded && !plane.is_changing_role && !self.roles.awaits_demotion();
        let history = stream.history();
        let (previous_id, previous_end) = history.second().map_or(("", 0), |(id, next_byte)| (id, next_byte - 1));
        Data {
            duty: is_settled.then(|| plane.duty.clone()),
            history: (plane.has_loaded && self.replica.has_position()).then(|| History {
                id: history.id().to_owned(),
                offset: history.offset(),
                previous_id: previous_id.to_owned(),
                previous_end,
                has_data: history.offset() > 0 || self.replica.has_loaded_data,
            }),
            synced_offset: self.primary.machine.durable_offset(),
            error: health::disk_error(&self.env, &self.files),
            longest_wait: health::longest_wait(&self.env, &self.files),
            clock_origin_ms: clock::unix_ms().checked_sub(clock::lease_ms()),
            users_digest: self.env.shared.replication.users_digest.load(Ordering::Relaxed),
            member_links: self.primary.machine.links_to(&group.machine.orders().voters),
            is_streaming: self.replica.is_streaming(),
            commits: plane.commit_point.as_ref().map(|point| point.commits.clone()).unwrap_or_default(),
            paused_at: plane.paused_below.filter(|below| stream.next_number() >= *below).map(|_| stream.offset()),
        }
    }
}
