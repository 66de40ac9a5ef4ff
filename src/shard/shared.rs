//! The state that executors share, grouped by owner. `src/reference.md` lists who writes each group, and when.

use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU8, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Instant;

use bytes::Bytes;

use super::clients::memory::ClientTotals;
use super::data::eviction::{Level, Report};
use super::data::tier::Overdraft;
use super::mesh::slow_shards::{BusySince, NoneSlowAt};
use super::node_clock::NodeClock;
use super::push::pubsub;
use super::rebalance::add_shards::Request;
use super::rebalance::client_moves::MoveExclusion;
use super::rebalance::coordinator::cpu_gauge::Processors;
use super::scripts::LongScripts;
use super::sequenced::{self, Tickets};
use super::{GroupPorts, InProcess};
use crate::base::clock;
use crate::base::random::random_hex;
use crate::base::write_waits::WriteWaits;
use crate::config::{Config, MAX_SHARDS};
use crate::journal::log::Sequencer;
use crate::keyspace::AdaptiveNode;
use crate::keyspace::miss_ratio::Estimator;
use crate::observe::commandlog;
use crate::pubsub::SharedDirectory;
use crate::runtime::SharedListeners;
use crate::script::Registry;
use crate::shard::data::compaction::Gauge;
use crate::slots::SlotMap;
use crate::tracking::{CachedKeys, Inbox, Roster, Routes};
use crate::transaction::blocked_moves::BlockedMoves;
use crate::transaction::summary::LockSummary;

/// State readable by all executors. Each group has its own cache lines, so writes to one do not slow reads of another.
pub(crate) struct Shared {
    pub process: Process,
    pub shards: Shards,
    pub clients: Clients,
    pub(super) tracking: Tracking,
    pub(super) subscriptions: SharedDirectory,
    pub memory: Memory,
    pub write_waits: WriteWaits,
    pub scripting: Scripting,
    pub replication: Replication,
    pub persistence: Persistence,
    pub(super) progress: Progress,
    pub counters: Counters,
    /// Orders the writes of all shards.
    pub sequencer: Sequencer,
    /// Orders the bundles of sequenced commands that are not logged.
    pub(super) tickets: Tickets,
    pub(super) clock: NodeClock,
    pub(super) none_slow_at: NoneSlowAt,
    pub(super) blocked_moves: BlockedMoves,
}

/// The identity of the process, and its links to threads that are not executors.
#[repr(align(128))]
pub(crate) struct Process {
    pub run_id: String,
    pub started: Instant,
    /// Whether the process is shutting down and has stopped accepting.
    pub stopping: AtomicBool,
    /// The channel to the main thread, which starts executors.
    pub starter: mpsc::Sender<Request>,
    /// The endpoint for the HTTP server's connections, if there is an HTTP server.
    pub in_process: Option<Arc<InProcess>>,
    /// The link to the thread of the Sentinel port and the primary port, on a member that has either.
    pub group_ports: Option<Arc<GroupPorts>>,
}

/// The shards, and the coordinator's decisions about them.
#[repr(align(128))]
pub(crate) struct Shards {
    /// Per-shard state, created on first use. Each executor tracks the shard count itself.
    per_shard: Box<[OnceLock<Box<PerShard>>]>,
    /// Number of active shards. The first `active` shards get connections, and the others sleep.
    pub active: AtomicUsize,
    /// The shard that gets no new connections, because commands on its hot slot would delay them. `usize::MAX` if there
    /// is no such shard.
    pub avoided: AtomicUsize,
    /// How long a shard with recent work sleeps between ticks, or 0 if it is woken. See [`crate::balance::polling`].
    pub poll_interval_us: AtomicU64,
    /// Whether a slot move between shards is in progress.
    pub moves_slots: AtomicBool,
    pub processors: Processors,
    /// The slot map at start-up.
    pub initial_slots: SlotMap,
}

/// The clients of all shards.
#[repr(align(128))]
pub(crate) struct Clients {
    /// Total number of clients. It cannot be summed from the shards while clients move.
    count: AtomicUsize,
    /// The connections beyond `maxclients` that are on their way to the first shard.
    pub(super) entering_reserve: AtomicUsize,
    /// Cloned for each closed client that has not received its last replies.
    pub(super) undelivered: Arc<()>,
    /// Cloned by each shard that has links for forwarded clients.
    pub(super) forwarding: Arc<()>,
    pub next_id: AtomicU64,
    pub(super) transit: MoveExclusion,
    /// The memory of all shards' clients.
    pub totals: ClientTotals,
}

/// Client-side caching.
#[repr(align(128))]
#[derive(Default)]
pub(super) struct Tracking {
    pub cached: CachedKeys,
    pub roster: Roster,
    /// The `CLIENT TRACKING ... REDIRECT` targets of all clients.
    pub routes: Routes,
}

/// The node-wide inputs of eviction and compaction.
#[repr(align(128))]
#[derive(Default)]
pub(crate) struct Memory {
    /// Memory in use when the node began to serve, in bytes.
    pub startup_bytes: AtomicUsize,
    pub(super) gauge: Gauge,
    pub(super) level: Level,
    /// The logical time and the weights of the adaptive eviction policies.
    pub(super) adaptive: AdaptiveNode,
    /// The simulation behind the miss ratio estimate. Shards feed it in batches, if its lock is free.
    pub miss_ratio: Arc<Estimator>,
    /// About when a request last needed a value of the SSD tier in memory, in steady time.
    pub(super) cold_need_ms: AtomicU64,
    pub(super) cold_overdraft: Arc<Overdraft>,
}

/// Scripts and functions.
#[repr(align(128))]
#[derive(Default)]
pub(crate) struct Scripting {
    /// The source code of scripts and functions. A shard reads it only on its first use of a script.
    pub registry: Arc<Registry>,
    /// Number of scripts that hold locks and have passed `busy-reply-threshold`.
    pub busy: AtomicUsize,
    pub long: LongScripts,
}

/// The state of replication, which the control executor publishes.
#[repr(align(128))]
pub(crate) struct Replication {
    pub initial_id: String,
    /// Number of connections handed over as replicas.
    pub replicas: AtomicUsize,
    /// Number of replicas whose lag is within `min-replicas-max-lag`.
    pub good_replicas: AtomicUsize,
    /// The socket to the primary while it is streaming, otherwise -1. It may be closed at any moment, so use it only to
    /// ask the kernel whether it has unread bytes.
    pub upstream_fd: AtomicI32,
    /// The running snapshot's [`Audience`](crate::snapshot::Audience).
    pub snapshot_audience: AtomicU8,
    /// The group's [`Access`](crate::group::Access).
    pub(super) group_access: AtomicU8,
    /// A digest of the users, if this member of a group keeps its own. The first shard writes it.
    pub users_digest: AtomicU16,
}

/// The state of the files, which the control executor publishes.
#[repr(align(128))]
pub(crate) struct Persistence {
    /// Unix time of the last save, or of the process start if there has been none.
    pub last_save_s: AtomicU64,
    /// The value of [`Shared::changes`] that the last save includes.
    pub saved_changes: AtomicU64,
    /// The [`DiskTrouble`] that blocks writes, or 0.
    pub disk_trouble: AtomicU8,
}

/// The progress that the reply gate waits for.
#[repr(align(128))]
#[derive(Default)]
pub(super) struct Progress {
    /// All write-log batches below this number are on disk in the append-only file. `u64::MAX` while replies need not
    /// wait for an fsync.
    pub on_disk: AtomicU64,
    /// On a group's primary: all write-log batches below this number are on a majority of the members.
    pub committed: AtomicU64,
    /// On a group's primary: the end of its lease, by [`clock::lease_us`].
    pub lease_until_us: AtomicU64,
    /// Number of [`UnloggedWrite`](crate::session::hold::UnloggedWrite)s that have begun.
    pub unlogged_writes: AtomicU64,
}

/// Counters that any shard advances.
#[repr(align(128))]
#[derive(Default)]
pub(crate) struct Counters {
    /// The next entry id for each kind of command log.
    pub next_log_ids: [Arc<AtomicU64>; commandlog::Kind::COUNT],
    /// The number of keys that background removals of slots have found, and that they have removed.
    pub slot_keys_found: AtomicU64,
    pub slot_keys_removed: AtomicU64,
    /// The number of shards that are writing their part of a snapshot.
    pub snapshot_parts: AtomicUsize,
}

/// The state of one shard that others may read, in its own cache lines.
#[repr(align(128))]
#[derive(Default)]
pub(super) struct PerShard {
    /// The shard's node id when `core-endpoints` presents each shard as a node, outside cluster mode.
    pub node_id: String,
    /// Number of the shard's clients, including those assigned to the shard but still in transit.
    pub clients: AtomicUsize,
    /// How many keys the shard can evict, and how cold they are.
    pub eviction: Report,
    /// The report for eviction from the SSD tier's file.
    pub file_eviction: Report,
    /// The last round of the tier's reclaiming for which the shard has moved its values.
    pub reclaimed_round: AtomicU64,
    /// Number of changes to the shard's data. May be slightly stale.
    pub changes: AtomicU64,
    /// When the shard last showed that it runs, by [`clock::lease_ms`]. 0 until it has started.
    pulse_ms: AtomicU64,
    pub busy_since: BusySince,
    /// The shard's listeners, once it has started.
    pub listeners: OnceLock<SharedListeners>,
    /// Whether the shard has replies that wait in its reply gate.
    pub has_withheld_replies: AtomicBool,
    /// Whether the shard has clients that wait for due moves, such as BLMOVE.
    pub awaits_moves: AtomicBool,
    /// The serial number of the shard's oldest write that is not logged yet, or 0.
    pub oldest_unlogged_write: AtomicU64,
    /// Tracking invalidations waiting for delivery to the shard's clients.
    pub inbox: Inbox,
    /// The published messages that are on their way to the shard.
    pub publications: pubsub::Inbox,
    /// The bundles of sequenced commands that have been offered to the shard.
    pub bundles: Arc<sequenced::Inbox>,
    pub lock_summary: Arc<LockSummary>,
}

impl Shared {
    pub(crate) fn has_tracking_clients(&self) -> bool {
        self.tracking.cached.has_clients()
    }

    pub(crate) fn new(shards: usize, replication_id: String, starter: mpsc::Sender<Request>) -> Shared {
        Shared {
            process: Process {
                run_id: random_hex(),
                started: Instant::now(),
                stopping: AtomicBool::new(false),
                starter,
                in_process: None,
                group_ports: None,
            },
            shards: Shards {
                per_shard: (0..MAX_SHARDS).map(|_| OnceLock::new()).collect(),
                active: AtomicUsize::new(shards),
                avoided: AtomicUsize::new(usize::MAX),
                poll_interval_us: AtomicU64::new(0),
                moves_slots: AtomicBool::new(false),
                processors: Processors::of_process(),
                initial_slots: SlotMap::even(shards),
            },
            clients: Clients {
                count: AtomicUsize::new(0),
                entering_reserve: AtomicUsize::new(0),
                undelivered: Arc::default(),
                forwarding: Arc::default(),
                next_id: AtomicU64::new(1),
                transit: MoveExclusion::default(),
                totals: ClientTotals::default(),
            },
            tracking: Tracking::default(),
            subscriptions: SharedDirectory::default(),
            memory: Memory::default(),
            write_waits: WriteWaits::default(),
            scripting: Scripting::default(),
            replication: Replication {
                initial_id: replication_id,
                replicas: AtomicUsize::new(0),
                good_replicas: AtomicUsize::new(0),
                upstream_fd: AtomicI32::new(-1),
                snapshot_audience: AtomicU8::new(0),
                group_access: AtomicU8::new(0),
                users_digest: AtomicU16::new(0),
            },
            persistence: Persistence {
                last_save_s: AtomicU64::new(clock::unix_ms() / 1000),
                saved_changes: AtomicU64::new(0),
                disk_trouble: AtomicU8::new(0),
            },
            progress: Progress::default(),
            counters: Counters::default(),
            sequencer: Sequencer::default(),
            tickets: Tickets::default(),
            clock: NodeClock::default(),
            none_slow_at: NoneSlowAt::default(),
            blocked_moves: BlockedMoves::default(),
        }
    }

    #[inline]
    pub(super) fn of(&self, shard: usize) -> &PerShard {
        self.shards.per_shard[shard].get_or_init(|| {
            Box::new(PerShard {
                node_id: random_hex(),
                bundles: Arc::new(sequenced::Inbox::new(shard)),
                ..PerShard::default()
            })
        })
    }

    /// Returns the number of changes to the data since start-up. May be slightly stale.
    pub(crate) fn changes(&self) -> u64 {
        self.shards.per_shard.iter().filter_map(OnceLock::get).map(|shard| shard.changes.load(Ordering::Relaxed)).sum()
    }

    /// Records that a shard runs.
    pub(super) fn pulse(&self, shard: usize) {
        self.of(shard).pulse_ms.store(clock::lease_ms(), Ordering::Relaxed);
    }

    /// Returns the last pulse of the shard that has been silent longest.
    pub(crate) fn oldest_pulse_ms(&self) -> Option<u64> {
        let shards = self.shards.per_shard.iter().map_while(OnceLock::get);
        shards.map(|shard| shard.pulse_ms.load(Ordering::Relaxed)).filter(|pulse_ms| *pulse_ms > 0).min()
    }

    pub(crate) fn active_shards(&self) -> usize {
        self.shards.active.load(Ordering::Relaxed)
    }

    /// Chooses the number of active shards at start-up: the minimum allowed, or the maximum if the node has data to
    /// load from files or a primary.
    pub(crate) fn choose_initial_shards(&mut self, config: &Config, restores: bool) {
        let shards = self.shards.initial_slots.shard_count();
        let (least, most) = config.active_shards(shards).into_inner();
        let active = if restores || config.replicaof.is_some() { most } else { least };
        (self.shards.active, self.shards.initial_slots) = (active.into(), SlotMap::even_over(active, shards));
    }

    /// Returns the source code of each function library.
    pub(crate) fn library_codes(&self) -> Vec<Bytes> {
        self.scripting.registry.libraries().codes().map(Bytes::copy_from_slice).collect()
    }

    pub(crate) fn client_count(&self) -> usize {
        self.clients.count.load(Ordering::Relaxed)
    }

    /// Returns the number of clients that an exit would cut off, including closed ones.
    pub(crate) fn unfinished_client_count(&self) -> usize {
        self.client_count() + Arc::strong_count(&self.clients.undelivered) - 1
    }

    pub(crate) fn has_forwarded_clients(&self) -> bool {
        Arc::strong_count(&self.clients.forwarding) > 1
    }

    pub(crate) fn add_client(&self, shard: usize) {
        self.of(shard).clients.fetch_add(1, Ordering::Relaxed);
        self.clients.count.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a new client if `maxclients` leaves room, and returns whether it did. As in Redis, replicas count too.
    pub(crate) fn try_add_client(&self, shard: usize, maxclients: usize) -> bool {
        let replicas = self.replication.replicas.load(Ordering::Relaxed);
        let add = |count| (count + replicas < maxclients).then_some(count + 1);
        let is_added = self.clients.count.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok();
        if is_added {
            self.of(shard).clients.fetch_add(1, Ordering::Relaxed);
        }
        is_added
    }

    pub(crate) fn move_client(&self, from: usize, to: usize) {
        self.of(to).clients.fetch_add(1, Ordering::Relaxed);
        self.of(from).clients.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn remove_client(&self, shard: usize) {
        self.of(shard).clients.fetch_sub(1, Ordering::Relaxed);
        self.clients.count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_that_accept_at_once_stay_within_maxclients() {
        let shared = &Shared::new(2, String::new(), mpsc::channel().0);
        std::thread::scope(|scope| {
            for shard in 0..2 {
                scope.spawn(move || {
                    for _ in 0..200_000 {
                        if shared.try_add_client(shard, 1) {
                            assert_eq!(shared.clients.count.load(Ordering::Relaxed), 1);
                            shared.remove_client(shard);
                        }
                    }
                });
            }
        });
        assert!(shared.try_add_client(0, 1) && !shared.try_add_client(1, 1));
    }
}
