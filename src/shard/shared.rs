//! The little that executors share: the node's identity, the code of scripts, and atomic counters.

use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Instant;

use bytes::Bytes;

use super::InProcess;
use super::clients::moves::Transit;
use super::growth::Request;
use super::processors::Processors;
use super::scripts::LongScripts;
use crate::base::clock;
use crate::base::random::random_hex;
use crate::config::{Config, MAX_SHARDS};
use crate::journal::log::Sequencer;
use crate::observe::commandlog;
use crate::script::Registry;
use crate::slots::SlotMap;
use crate::tracking::{Inbox, Routes};

/// What all executors may look at: identity, and a few counters that are written rarely.
pub struct Shared {
    /// Made when a shard is first named. How many there are, each executor knows for itself.
    per_shard: Box<[OnceLock<Box<PerShard>>]>,
    /// The first so many shards get connections; the others sleep.
    pub active: AtomicUsize,
    /// The shard that gets no new connections, as they would wait behind its hot slot; `usize::MAX` if there is none.
    pub avoided: AtomicUsize,
    pub(super) processors: Processors,
    /// What the executors of the start begin with.
    pub first_slots: SlotMap,
    pub run_id: String,
    pub replication_id: String,
    pub started: Instant,
    pub started_ms: u64,
    /// The sum of the shards' clients, which cannot be taken from the parts while clients move.
    all_clients: AtomicUsize,
    pub(super) transit: Transit,
    pub next_client_id: AtomicU64,
    /// By kind of command log.
    pub next_log_ids: [Arc<AtomicU64>; commandlog::Kind::COUNT],
    /// The order of all cores' writes.
    pub sequencer: Sequencer,
    /// Connections that have left the shards to be replicas.
    pub replicas: AtomicUsize,
    /// Replicas whose lag is within `min-replicas-max-lag`.
    pub good_replicas: AtomicUsize,
    /// The socket to the primary while its stream comes; else -1. It may be closed at any moment: only good to ask the kernel about.
    pub upstream_fd: AtomicI32,
    /// Bytes for replicas that `maxmemory` does not count.
    pub uncounted_bytes: AtomicUsize,
    /// Accepting has stopped: the process ends.
    pub stopping: AtomicBool,
    /// A core has slots moved.
    pub moves_slots: AtomicBool,
    /// Memory in use when the node began to serve, in bytes.
    pub startup_memory: AtomicUsize,
    /// Unix time of the last save, which is the start of the process until there is one.
    pub last_save_s: AtomicU64,
    /// How many of the [`Shared::changes`] the last save has.
    pub saved_changes: AtomicU64,
    /// All batches of the log below this number are in the append-only file. The highest number while no reply is to wait.
    pub(super) on_disk: AtomicU64,
    /// Why clients may not write: see [`DiskTrouble`].
    pub disk_trouble: AtomicU8,
    /// The code of scripts and functions. A core looks here only when it meets one for the first time.
    pub scripts: Arc<Registry>,
    /// Scripts that hold locks and have passed `busy-reply-threshold`.
    pub busy_scripts: AtomicUsize,
    pub long_scripts: LongScripts,
    /// The redirections of client-side caching.
    pub(super) routes: Routes,
    /// Where the HTTP server connects, if there is one.
    pub in_process: Option<Arc<InProcess>>,
    /// The main thread, which starts executors.
    pub starter: mpsc::Sender<Request>,
}

/// What others may look at of one shard, in cache lines of its own.
#[repr(align(128))]
#[derive(Default)]
pub(super) struct PerShard {
    /// What it is called as a core endpoint outside a cluster.
    pub node_id: String,
    /// A connection is counted where it is placed before it gets there.
    pub clients: AtomicUsize,
    /// Keys that eviction could take, as of its last look; kept only while `maxmemory` is set.
    pub evictable: AtomicUsize,
    /// Changes to its data, as of a moment ago.
    pub changes: AtomicU64,
    /// Replies wait there for more to be on disk.
    pub awaits_disk: AtomicBool,
    /// Invalidations for its clients.
    pub inbox: Inbox,
}

impl Shared {
    pub fn new(shards: usize, replication_id: String, starter: mpsc::Sender<Request>) -> Shared {
        let started_ms = clock::unix_ms();
        Shared {
            per_shard: (0..MAX_SHARDS).map(|_| OnceLock::new()).collect(),
            active: AtomicUsize::new(shards),
            avoided: AtomicUsize::new(usize::MAX),
            processors: Processors::of_process(),
            first_slots: SlotMap::even(shards),
            run_id: random_hex(),
            replication_id,
            started: Instant::now(),
            started_ms,
            all_clients: AtomicUsize::new(0),
            transit: Transit::default(),
            next_client_id: AtomicU64::new(1),
            next_log_ids: Default::default(),
            sequencer: Sequencer::default(),
            replicas: AtomicUsize::new(0),
            good_replicas: AtomicUsize::new(0),
            upstream_fd: AtomicI32::new(-1),
            uncounted_bytes: AtomicUsize::new(0),
            stopping: AtomicBool::new(false),
            moves_slots: AtomicBool::new(false),
            startup_memory: AtomicUsize::new(0),
            last_save_s: AtomicU64::new(started_ms / 1000),
            saved_changes: AtomicU64::new(0),
            on_disk: AtomicU64::new(0),
            disk_trouble: AtomicU8::new(0),
            starter,
            routes: Routes::default(),
            in_process: None,
            scripts: Arc::default(),
            busy_scripts: AtomicUsize::new(0),
            long_scripts: LongScripts::default(),
        }
    }

    #[inline]
    pub(super) fn of(&self, shard: usize) -> &PerShard {
        self.per_shard[shard].get_or_init(|| Box::new(PerShard { node_id: random_hex(), ..PerShard::default() }))
    }

    /// Changes to the data since the start, as of a moment ago.
    pub fn changes(&self) -> u64 {
        self.per_shard.iter().filter_map(OnceLock::get).map(|shard| shard.changes.load(Ordering::Relaxed)).sum()
    }

    pub fn active_shards(&self) -> usize {
        self.active.load(Ordering::Relaxed)
    }

    /// Lets the node begin on as few cores as it may, or on all that it may if it has data to load, from files or from a primary.
    pub fn choose_first_shards(&mut self, config: &Config, restores: bool) {
        let shards = self.first_slots.cores();
        let (least, most) = config.active_shards(shards).into_inner();
        let active = if restores || config.replicaof.is_some() { most } else { least };
        (self.active, self.first_slots) = (active.into(), SlotMap::even_over(active, shards));
    }

    /// The code of each library of functions.
    pub fn library_codes(&self) -> Vec<Bytes> {
        self.scripts.libraries().codes().map(Bytes::copy_from_slice).collect()
    }

    pub fn add_client(&self, shard: usize) {
        self.of(shard).clients.fetch_add(1, Ordering::Relaxed);
        self.all_clients.fetch_add(1, Ordering::Relaxed);
    }

    pub fn move_client(&self, from: usize, to: usize) {
        self.of(to).clients.fetch_add(1, Ordering::Relaxed);
        self.of(from).clients.fetch_sub(1, Ordering::Relaxed);
    }

    pub fn remove_client(&self, shard: usize) {
        self.of(shard).clients.fetch_sub(1, Ordering::Relaxed);
        self.all_clients.fetch_sub(1, Ordering::Relaxed);
    }

    /// What `maxclients` counts: clients and, as in Redis, replicas.
    pub fn client_count(&self) -> usize {
        self.all_clients.load(Ordering::Relaxed) + self.replicas.load(Ordering::Relaxed)
    }
}
