//! The little that executors share: the node's identity, the code of scripts, and atomic counters.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use bytes::Bytes;

use super::InProcess;
use super::clients::moves::Transit;
use super::data::fsync_gate::OnDisk;
use super::processors::Processors;
use crate::base::clock;
use crate::base::random::random_hex;
use crate::config::Config;
use crate::journal::log::Sequencer;
use crate::observe::commandlog;
use crate::script::Registry;
use crate::slots::SlotMap;

/// What all executors may look at: identity, and a few counters that are written rarely.
pub struct Shared {
    shards: usize,
    /// The first so many shards get connections; the others sleep.
    pub active: AtomicUsize,
    /// The shard that gets no new connections, as they would wait behind its hot slot; `usize::MAX` if there is none.
    pub avoided: AtomicUsize,
    pub(super) processors: Processors,
    /// What every executor begins with.
    pub first_slots: SlotMap,
    pub run_id: String,
    pub replication_id: String,
    pub node_ids: Vec<String>,
    pub started: Instant,
    pub started_ms: u64,
    /// Clients of each shard; a connection is counted where it is placed before it gets there.
    pub clients: Vec<PaddedCount>,
    /// Their sum, which cannot be taken from the parts while clients move.
    all_clients: AtomicUsize,
    pub(super) transit: Transit,
    /// Keys of each shard that eviction could take, as of its last look; kept only while `maxmemory` is set.
    pub evictable: Vec<PaddedCount>,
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
    /// Changes to the data of each shard, as of a moment ago, and how many of them all the last save has.
    pub changes: Vec<PaddedCount>,
    pub saved_changes: AtomicU64,
    pub on_disk: OnDisk,
    /// Why clients may not write: see [`DiskTrouble`].
    pub disk_trouble: AtomicU8,
    /// There are data to be loaded before anybody is served.
    pub restores: bool,
    /// The code of scripts and functions. A core looks here only when it meets one for the first time.
    pub scripts: Arc<Registry>,
    /// Scripts that hold locks and have passed `busy-reply-threshold`.
    pub busy_scripts: AtomicUsize,
    /// Where the HTTP server connects, if there is one.
    pub in_process: Option<Arc<InProcess>>,
}

/// A counter with a cache line of its own.
#[repr(align(128))]
#[derive(Default)]
pub struct PaddedCount(pub AtomicUsize);

impl Shared {
    pub fn new(shards: usize, replication_id: String, restores: bool) -> Shared {
        let started_ms = clock::unix_ms();
        Shared {
            shards,
            active: AtomicUsize::new(shards),
            avoided: AtomicUsize::new(usize::MAX),
            processors: Processors::of_process(),
            first_slots: SlotMap::even(shards),
            run_id: random_hex(),
            replication_id,
            node_ids: (0..shards).map(|_| random_hex()).collect(),
            started: Instant::now(),
            started_ms,
            clients: (0..shards).map(|_| PaddedCount::default()).collect(),
            all_clients: AtomicUsize::new(0),
            transit: Transit::default(),
            evictable: (0..shards).map(|_| PaddedCount::default()).collect(),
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
            changes: (0..shards).map(|_| PaddedCount::default()).collect(),
            saved_changes: AtomicU64::new(0),
            on_disk: OnDisk::new(shards),
            disk_trouble: AtomicU8::new(0),
            restores,
            in_process: None,
            scripts: Arc::default(),
            busy_scripts: AtomicUsize::new(0),
        }
    }

    pub fn shards(&self) -> usize {
        self.shards
    }

    pub fn active_shards(&self) -> usize {
        self.active.load(Ordering::Relaxed)
    }

    /// Lets the node begin on as few cores as it may, or on all that it may if it has data to load, from files or from a primary.
    pub fn choose_first_shards(&mut self, config: &Config) {
        let (least, most) = config.active_shards(self.shards).into_inner();
        let active = if self.restores || config.replicaof.is_some() { most } else { least };
        (self.active, self.first_slots) = (active.into(), SlotMap::even_over(active, self.shards));
    }

    /// The code of each library of functions.
    pub fn library_codes(&self) -> Vec<Bytes> {
        self.scripts.libraries().codes().map(Bytes::copy_from_slice).collect()
    }

    pub fn add_client(&self, shard: usize) {
        self.clients[shard].0.fetch_add(1, Ordering::Relaxed);
        self.all_clients.fetch_add(1, Ordering::Relaxed);
    }

    pub fn move_client(&self, from: usize, to: usize) {
        self.clients[to].0.fetch_add(1, Ordering::Relaxed);
        self.clients[from].0.fetch_sub(1, Ordering::Relaxed);
    }

    pub fn remove_client(&self, shard: usize) {
        self.clients[shard].0.fetch_sub(1, Ordering::Relaxed);
        self.all_clients.fetch_sub(1, Ordering::Relaxed);
    }

    /// What `maxclients` counts: clients and, as in Redis, replicas.
    pub fn client_count(&self) -> usize {
        self.all_clients.load(Ordering::Relaxed) + self.replicas.load(Ordering::Relaxed)
    }
}
