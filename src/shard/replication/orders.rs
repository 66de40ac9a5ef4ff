//! Orders from the control executor to the shards, and their execution.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::{barrier, role_change};
use crate::config::PrimaryAddress;
use crate::pubsub::{Kind, SENTINEL_CHANNEL};
use crate::shard::barrier::BarrierWork;
use crate::shard::cluster::BusMessages;
use crate::shard::control::{Acknowledged, ClusterControl, ControlRequest};
use crate::shard::data::Data;
use crate::shard::loading::Parcel;
use crate::shard::migration::MigrationOrder;
use crate::shard::scripts::admin::start_adding_libraries;
use crate::shard::server::{group_events, group_users};
use crate::shard::transactions::blocking::record_wait_number;
use crate::shard::{Env, PrimaryView, Shard, ShardIo, Wave, WritePauseReason, send_to_control};
use crate::slots::{SlotSet, Topology};
use crate::transaction::waiters::Waiter;

pub(crate) enum Order {
    /// Shut down now.
    ShutDown,
    /// Pause writes for a shutdown that cannot wait for a barrier across all shards.
    HoldWritesForShutdown,
    /// Wakes the shard to recheck whatever it is waiting for.
    Wake,
    /// Show that this shard runs, without waiting for its periodic work.
    Pulse,
    /// Sets whether the link to the primary is up and the data is in sync.
    LinkIsUp(bool),
    /// Resume the reads that waited for the primary's stream.
    ReleaseLateReads,
    /// To the first shard: lock the keys of a diverted wave of the primary's stream, and place it.
    PlaceWave(Arc<Wave>),
    /// To the first shard, from the last owner to finish a diverted wave: release its locks.
    UnlockWave { wave: Arc<Wave>, transaction: usize },
    /// Report that all earlier orders have arrived.
    Confirm,
    /// More writes are logged or durable, or the lease has grown, and output is waiting for that.
    RepliesMayLeave,
    /// The data commands that the group allows have changed. If `closes_clients` is true, the primary has lost its
    /// quorum or its epoch.
    GroupAccessChanged { closes_clients: bool },
    /// The way to the group's primary has changed.
    PrimaryView(PrimaryView),
    /// This primary has resigned in favour of a successor, while it had its lease.
    HandedOver,
    /// Another member serves, and this one has yet to give up the primary's role.
    EndDeposedScripts,
    /// A disk failure has started or stopped blocking writes.
    DiskTroubleChanged,
    /// A sample for the latency monitor.
    ObserveLatency { event: &'static str, latency_ms: u64 },

    /// Publish a Sentinel event to its subscribers.
    Publish { channel: &'static str, message: String },

    /// Report the slots in which this shard has keys.
    FindUsedSlots,
    /// Work for an atomic slot migration.
    Migration(MigrationOrder),
    /// The cluster topology has changed.
    Topology(Arc<Topology>),
    /// Remove the keys of these slots. Sent to every shard after the topology update that takes the slots away from
    /// this node.
    DropSlots(SlotSet),
    /// To the first shard: messages published on other nodes.
    BusMessages(Arc<BusMessages>),

    /// The number assigned to a client's WAIT.
    WaitBegun { who: Waiter, number: u64 },
    /// A WAIT has ended. `acknowledged` is `None` if the node has become a replica.
    WaitEnded { who: Waiter, acknowledged: Option<Acknowledged> },

    /// To the first shard: change the role and, if `reports` is true, report completion.
    ChangeRole { target: Option<PrimaryAddress>, reports: bool },
    /// To the first shard: apply the users and logins of the group's catalog.
    AdoptUsers,
    /// To the first shard: apply the group's `notify-keyspace-events`.
    AdoptEvents,
    /// To the first shard: check and apply a merge with another group's users, which makes about these amendments.
    MergeUsers(Vec<u8>),
    /// To the first shard: load these function libraries of another group, except those that this one has.
    AddLibraries(Vec<Vec<u8>>),
    /// To the first shard: run this work on all shards at a barrier.
    PassBarrier(BarrierWork),

    /// Abort this snapshot, whether or not it has started.
    AbortSnapshot { id: u64 },
    /// The blocks of names for the snapshot of a repair.
    SelectKeys { id: u64, names: Arc<[Bytes]> },
    /// The consumer has processed `bytes` of this snapshot.
    GrantSnapshot { id: u64, bytes: usize },
    /// To the first shard: report whether Sentinels are subscribed on this node.
    LookForSentinels,
    /// Count the keys that a snapshot from the primary would replace.
    CountKeys { id: u64 },
    /// Load a part of the primary's snapshot.
    Load { id: u64, parcel: Parcel },
}

/// Statistics of the data at the moment a snapshot starts, summed over all shards.
pub(crate) struct CutStats {
    /// For each database, the number of keys and of keys with an expiry.
    pub databases: Vec<(AtomicU64, AtomicU64)>,
    /// Changes since the process started.
    pub changes: AtomicU64,
    /// The source code of each function library.
    pub libraries: OnceLock<Vec<Bytes>>,
}

impl CutStats {
    pub(crate) fn new(databases: usize) -> CutStats {
        CutStats {
            databases: (0..databases).map(|_| Default::default()).collect(),
            changes: AtomicU64::new(0),
            libraries: OnceLock::new(),
        }
    }

    /// Adds one shard's data.
    fn add(&self, env: &Env, data: &Data) {
        let keyspace = data.keyspace();
        for (db, (keys, expires)) in self.databases.iter().enumerate().filter(|(db, _)| !keyspace.is_empty(*db)) {
            let stats = keyspace.db_stats(db, env.now.unix_ms);
            keys.fetch_add(stats.keys as u64, Ordering::Relaxed);
            expires.fetch_add(stats.expires as u64, Ordering::Relaxed);
        }
        self.changes.fetch_add(data.changes(), Ordering::Relaxed);
        self.libraries.get_or_init(|| env.shared.library_codes());
    }

    /// Returns the number of keys, and of keys with an expiry, for each database.
    pub(crate) fn sizes(&self) -> Vec<(u64, u64)> {
        let read =
            |(keys, expires): &(AtomicU64, AtomicU64)| (keys.load(Ordering::Relaxed), expires.load(Ordering::Relaxed));
        self.databases.iter().map(read).collect()
    }
}

impl Shard {
    pub(in crate::shard) fn on_order(&mut self, io: &mut ShardIo, order: Order) {
        match order {
            Order::HoldWritesForShutdown => self.hold_writes(WritePauseReason::Shutdown, true),
            Order::ShutDown => self.shut_down(io),
            // Nothing to do: the shard rechecks whatever it is waiting for after every message anyway.
            Order::Wake => {}
            Order::Pulse => self.env.shared.pulse(self.env.id),
            Order::LinkIsUp(up) => self.set_link_up(up),
            Order::ReleaseLateReads => self.replication.late_reads.release(&self.env, &mut self.clients, io),
            Order::PlaceWave(wave) => wave.place_under_locks(&self.env),
            Order::UnlockWave { wave, transaction } => self.unlock_wave(io, &wave, transaction),
            Order::Confirm => send_to_control(io, ControlRequest::Confirmed),
            Order::RepliesMayLeave => self.on_gate_progress(),
            Order::GroupAccessChanged { closes_clients } => {
                if closes_clients && self.env.leads_group() {
                    self.close_clients_of_primary(io);
                }
                self.update_guard();
            }
            Order::PrimaryView(view) => {
                self.failover.set_view(view);
                self.failover.maintain(&self.env, &mut self.clients, io);
            }
            Order::HandedOver => self.failover.resignation.is_orderly = self.env.leads_group(),
            Order::EndDeposedScripts => self.scripts.end_deposed_scripts(&self.env),
            Order::DiskTroubleChanged => self.update_guard(),
            Order::ObserveLatency { event, latency_ms } => {
                self.metrics.latency.observe(event, crate::base::clock::unix_ms() / 1000, latency_ms)
            }
            Order::Publish { channel, message } => {
                self.pubsub.receive_announcements(&self.env);
                self.publisher().publish_now(io, Kind::Channel, channel.as_bytes(), message.as_bytes());
            }
            Order::FindUsedSlots => {
                let used = self.data.used_slots();
                send_to_control(io, ControlRequest::Cluster(ClusterControl::UsedSlots(used)));
            }
            Order::Migration(order) => self.cluster.on_migration_order(&self.env, &mut self.data, &self.pauses, order),
            Order::Topology(topology) => {
                self.take_topology(io, topology);
                send_to_control(io, ControlRequest::Cluster(ClusterControl::TopologyApplied));
            }
            Order::DropSlots(slots) => self.begin_removal(io, &slots),
            Order::BusMessages(messages) => self.on_bus_messages(io, &messages),
            Order::WaitBegun { who, number } => record_wait_number(&mut self.clients, io, who, number),
            Order::WaitEnded { who, acknowledged } => self.end_wait(io, who, acknowledged),
            Order::ChangeRole { target, reports } => role_change::start(&self.env, target, reports),
            Order::AdoptUsers => group_users::start_adoption(&self.env),
            Order::AdoptEvents => group_events::start_adoption(&self.env),
            Order::MergeUsers(list) => group_users::start_merge(&self.env, list),
            Order::AddLibraries(codes) => start_adding_libraries(&self.env, codes),
            Order::PassBarrier(work) => barrier::start_barrier(&self.env, work),
            Order::AbortSnapshot { id } => self.data.abort_snapshot(&self.env, &mut self.metrics.stats.counters, id),
            Order::SelectKeys { id, names } => self.data.select_keys(id, &names),
            Order::GrantSnapshot { id, bytes } => self.data.snapshots_mut().grant(id, bytes, self.env.now.steady_ms),
            Order::LookForSentinels => {
                self.pubsub.receive_announcements(&self.env);
                let sentinels = self.pubsub.registry().subscribers(Kind::Channel, SENTINEL_CHANNEL.as_bytes());
                send_to_control(io, ControlRequest::SentinelsFound(sentinels > 0));
            }
            Order::CountKeys { id } => {
                let keys = self.data.key_count();
                let expired = self.data.keyspace().estimate_due(crate::base::clock::unix_ms());
                send_to_control(io, ControlRequest::KeysCounted { id, keys, expired });
            }
            Order::Load { id, parcel } => self.data.on_parcel(&self.env, id, parcel),
        }
    }

    /// Runs this shard's part of a barrier, while all shards are locked.
    pub(super) fn at_barrier(&mut self, io: &mut ShardIo, work: &BarrierWork) {
        match *work {
            BarrierWork::BeginSnapshot { id, format, logs, ref stats, ref walks } => {
                if logs && !self.env.role.is_replica() {
                    self.data.log_for_stream(true);
                }
                stats.add(&self.env, &self.data);
                self.data.begin_snapshot(&self.env, &mut self.metrics.stats.counters, id, Some((format, walks)));
            }
            BarrierWork::CopyKeys { ref stats, .. } => stats.add(&self.env, &self.data),
            BarrierWork::BeginDigest { id, .. } => {
                self.data.begin_snapshot(&self.env, &mut self.metrics.stats.counters, id, None)
            }
            BarrierWork::LogForExport(on) => self.data.log_for_export(on && !self.env.role.is_replica()),
            BarrierWork::Drain { ref inspected } => {
                let used = self.data.sample_used_slots(inspected);
                send_to_control(io, ControlRequest::Cluster(ClusterControl::UsedSlots(used)));
            }
            BarrierWork::TurnLogOff => self.data.log_for_stream(false),
            BarrierWork::HoldWrites { why, hold } => self.hold_writes(why, hold),
            BarrierWork::BeginLoading { id, mode, flushes } => self.begin_loading(io, id, mode, flushes),
            BarrierWork::FinishLoading { id } => self.finish_loading(io, id),
            BarrierWork::FinishRepair { id, ref keys, .. } => {
                self.finish_repair(io, id);
                keys.fetch_add(self.data.key_count() as u64, Ordering::Relaxed);
            }
            BarrierWork::AbortLoading { id } => self.abort_loading(id),
            BarrierWork::Restored { logs } => self.begin_serving(io, logs),
        }
    }
}
